//! The messages for a user who lacks a right.

use std::time::Duration;

use drachma_client::{Client, Status};
use drachma_protocol::model::{Grant, Operation, Subject, UserRole};

use super::Context;
use super::advice::RIGHTS_HINT as HINT;
use super::exit::Failure;
use super::output::{self, printable_bytes};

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
        Ok(grant) if !grant.has(UserRole::Operator) => {
            Err(Failure::failed(format!("{} may not do this: it needs the role operator", name(&grant))).hint(HINT))
        }
        _ => Ok(()),
    }
}

/// The failure of a read that was denied.
pub(crate) fn denied(action: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("denied: you may not {action}")).hint(HINT)
}

/// If these operations were denied, says why on standard error.
pub(crate) async fn explain(context: &Context, status: Status, operations: &[Operation]) {
    if status == Status::Denied
        && let Ok(grant) = context.client.grant(context.timeout).await
    {
        // The grant alone may not explain the denial. Then the message names the possible causes.
        let possible_causes = || match operations {
            [Operation::Create(new)] => format!("create account {}: that number is taken in another ledger", new.id),
            [Operation::Capture(capture)] if capture.amount.is_none() && grant.max_amount().is_some() => {
                "use one of these accounts, or post more than its max_amount".to_owned()
            }
            _ => "use one of these accounts or keys, or debit an account that does not exist".to_owned(),
        };
        let action =
            operations.iter().find_map(|operation| missing_right(&grant, operation)).unwrap_or_else(possible_causes);
        output::remark(format!("{} may not {action}\nhint: {HINT}", name(&grant)));
    }
}

fn name(grant: &Grant) -> &str {
    grant.user().map_or("this user", |user| user.as_str())
}

/// The right that the user lacks for an operation, as far as that is known without the accounts.
fn missing_right(grant: &Grant, operation: &Operation) -> Option<String> {
    let role = operation.missing_role(grant).unwrap_or_else(|| operation.role());
    let verb = match role {
        UserRole::Manager => "create, update, close or open accounts",
        UserRole::Poster if matches!(operation.subjects()[0], Some(Subject::Key(_))) => "write",
        UserRole::Poster => "post",
        UserRole::Forcer => "force transfers",
        UserRole::Importer => "set effective dates",
        UserRole::Reader | UserRole::Operator | UserRole::Admin | UserRole::Backup => "read",
    };
    if !grant.has(role) {
        return Some(format!("{verb}: it needs the role {role}"));
    }
    if let Some(ledger) = operation.ledger().filter(|ledger| !grant.has_in_ledger(role, *ledger)) {
        return Some(format!("{verb} in ledger {ledger}"));
    }
    if let Some((amount, most)) = operation.amount().zip(grant.max_amount()).filter(|(amount, most)| amount > most) {
        return Some(format!("move {amount} at once: its max_amount is {most}"));
    }
    operation.subjects().into_iter().flatten().find_map(|subject| match subject {
        Subject::Key(key) if !grant.has_for_key(role, key) => {
            Some(format!("{verb} keys of `{}`", printable_bytes(key.part())))
        }
        _ => None,
    })
}
