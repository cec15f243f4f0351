//! `drachma access whoami`: shows the user and its rights.

use drachma_client::books::LedgerRef;
use drachma_http::json::responses::Whoami;
use drachma_protocol::model::Permission;

use crate::cli::Context;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell, Format};

/// Shows the user and its rights, as a node sees them.
///
/// # Errors
/// Exit status 3 if no node responds.
pub(crate) async fn whoami(context: &Context) -> Outcome {
    fn list<T: ToString>(items: Option<&[T]>) -> Cell {
        match items {
            None => Cell::text("all"),
            Some([]) => Cell::text("none"),
            Some(items) => Cell::text(items.iter().map(T::to_string).collect::<Vec<_>>().join(",")),
        }
    }
    let grant = context.client.grant(context.timeout).await?;
    if context.format == Format::Json {
        output::json_line(&Whoami::new(&grant, context.client.cluster().to_string(), false))?;
        return Ok(Exit::Done);
    }
    let ledgers = ledger_names(context, grant.ledgers().unwrap_or_default()).await;
    let ledgers = list(grant.ledgers().and(Some(&ledgers[..])));
    let row = vec![Cell::maybe(grant.user()), list(Some(&grant.roles())), ledgers, list(grant.keys())];
    output::print(context.format, &["user", "roles", "ledgers", "keys"], &[row])?;
    let permissions: Vec<_> = grant.permissions().iter().map(Permission::as_str).collect();
    output::remark(format!("Permissions: {}", permissions.join(", ")));
    if let Some(most) = grant.max_amount() {
        output::remark(format!("One transfer may move or hold at most {most} smallest units"));
    }
    if grant.user().is_none() {
        output::remark("This connection has no TLS, so it has no user and every right");
    } else if grant.has(Permission::Operate) && grant.keys().is_some() {
        output::remark("An operator may read all keys");
    }
    Ok(Exit::Done)
}

/// Looks up the ledgers' names. After a failed lookup the rest keep their numbers, so that the command also works in an
/// outage.
async fn ledger_names(context: &Context, numbers: &[u32]) -> Vec<LedgerRef> {
    let mut ledgers: Vec<LedgerRef> = numbers.iter().copied().map(LedgerRef::Number).collect();
    for ledger in &mut ledgers {
        let Ok(found) = context.books.ledger(ledger, Some(context.timeout)).await else { break };
        *ledger = LedgerRef::from(&found);
    }
    ledgers
}
