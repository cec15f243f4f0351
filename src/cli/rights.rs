//! The messages for a user who lacks a right.

use std::time::Duration;

use drachma_client::{Client, Status};
use drachma_protocol::model::{Grant, Operation, Permission, Transaction};

use super::Context;
use super::advice::RIGHTS_HINT as HINT;
use super::exit::Failure;
use super::output;

/// Checks for the role `operator` before a command asks the nodes, whose refusals would look like outages.
///
/// # Errors
/// Exit status 1 without that role. If no node responds, the command reports that itself.
pub async fn require_operator(context: &Context) -> Result<(), Failure> {
    require_operator_of(&context.client, context.timeout).await
}

/// Like `require_operator`, for a client without a context.
pub(crate) async fn require_operator_of(client: &Client, timeout: Duration) -> Result<(), Failure> {
    match client.grant(timeout).await {
        Ok(grant) if !grant.has(Permission::Operate) => {
            Err(Failure::failed(format!("{} may not do this: it needs the permission operate", name(&grant)))
                .hint(HINT))
        }
        _ => Ok(()),
    }
}

pub(crate) fn denied(action: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("denied: you may not {action}")).hint(HINT)
}

/// If these operations were denied, says why on standard error.
pub(crate) async fn explain(context: &Context, status: Status, operations: &[Operation]) {
    if status != Status::Denied {
        return;
    }
    let transaction = Transaction { operations: operations.to_vec(), ..Transaction::default() };
    if let Some(reason) = context.books.explain_denial(&transaction, Some(context.timeout)).await {
        output::remark(format!("{reason}\nhint: {HINT}"));
    }
}

fn name(grant: &Grant) -> &str {
    grant.user().map_or("this user", |user| user.as_str())
}
