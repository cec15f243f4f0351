//! Shows and cancels transfers and transactions that have an id instead of a name.

use drachma_client::{LookupError, Status};
use drachma_formats::json::{Blame, FoundTransaction, Lookup, Verdict};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Key, Outcome as Settled, Reason};
use drachma_protocol::placement::map::ShardMap;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::verdict::{blame, exit, verdict};
use crate::cli::{Context, advice, output, rights};

/// The first account or key of a request. With another one, the same id is another request.
pub(super) enum IdOwner {
    Account(AccountId),
    Key(Key),
}

impl IdOwner {
    fn txn(&self, context: &Context, id: TransferId) -> TxnId {
        let first = match self {
            IdOwner::Account(account) => *account,
            IdOwner::Key(key) => ShardMap::reserved(context.client.map().map.shard_of_key(key)),
        };
        TxnId { id, first }
    }
}

/// Shows the records of an id in all groups. The exit status is 0 if one of them has committed.
pub(super) async fn search(context: &Context, id: TransferId) -> Outcome {
    let records = context.client.find(id, Some(context.timeout)).await.map_err(|_| unanswered(id))?;
    if records.is_empty() {
        return not_found(context, id);
    }
    let map = context.client.map().map;
    let rows = records.iter().map(|record| FoundTransaction::new(record, &verdict(record.outcome.into()), &map));
    output::print_rows(context.format, rows)?;
    Ok(if records.iter().any(|record| record.outcome == Settled::Committed) { Exit::Done } else { Exit::Failed })
}

/// Shows the outcome of an id. The exit status is 0 if it has committed, and 2 if it has under another owner.
pub(super) async fn show(context: &Context, id: TransferId, owner: &IdOwner) -> Outcome {
    let txn = owner.txn(context, id);
    let found = context.client.lookup(txn, Some(context.timeout)).await;
    let settled = found.map_err(|error| failure(context, id, error, "look up this id"))?;
    require_account(context, txn, settled).await?;
    let Some(settled) = settled else { return not_found(context, id) };
    print(context, txn, settled).await?;
    Ok(exit(settled.into()))
}

/// Forces a final outcome. The exit status is 0 only if the id will never commit.
pub(super) async fn cancel(context: &Context, id: TransferId, owner: &IdOwner) -> Outcome {
    let txn = owner.txn(context, id);
    let cancelled = context.client.cancel(txn, Some(context.timeout)).await;
    let settled = cancelled.map_err(|error| failure(context, id, error, "cancel this id"))?;
    require_account(context, txn, Some(settled)).await?;
    print(context, txn, settled).await?;
    if settled == Settled::Committed {
        output::remark("It has committed, and nothing was undone");
        return Ok(Exit::Failed);
    }
    if let IdOwner::Account(account) = owner {
        output::remark(format!(
            "{id} can never debit account {account}. With another debit account, the same id is another transfer"
        ));
    }
    Ok(Exit::Done)
}

async fn print(context: &Context, txn: TxnId, settled: Settled) -> Result<(), Failure> {
    let status = Status::from(settled);
    let row = Lookup { id: txn.id, verdict: verdict(status), blame: blame(context, txn, status).await };
    Ok(output::print_outcome(context.format, [row])?)
}

fn not_found(context: &Context, id: TransferId) -> Outcome {
    let verdict = Verdict { outcome: "not_found", code: None };
    output::print_rows(context.format, [Lookup { id, verdict, blame: Blame::default() }])?;
    output::remark("Not found yet; it may still arrive. `drachma txn cancel` blocks it permanently");
    Ok(Exit::Failed)
}

/// Fails if an id was not found or was rejected under an account that does not exist.
///
/// An id is only known at its own account, so the user has named the wrong one if that does not exist.
async fn require_account(context: &Context, txn: TxnId, settled: Option<Settled>) -> Result<(), Failure> {
    let TxnId { id, first: account } = txn;
    let effect = match settled {
        Some(Settled::Rejected(Reason::Cancelled)) => format!("; {id} is cancelled only for account {account}"),
        None | Some(Settled::Rejected(Reason::NoSuchAccount)) => String::new(),
        Some(_) => return Ok(()),
    };
    if stands_for_keys(context, account)
        || context.client.read(account, Some(context.timeout)).await.account != Ok(None)
    {
        return Ok(());
    }
    Err(advice::no_account(account).hint(format!("--account takes the debit account of the transfer{effect}")))
}

/// Whether this is a shard's reserved account, to which the ids of its keys belong.
fn stands_for_keys(context: &Context, account: AccountId) -> bool {
    context.client.map().map.shard_of(account).map(ShardMap::reserved) == Some(account)
}

fn failure(context: &Context, id: TransferId, error: LookupError, action: &str) -> Failure {
    match error {
        LookupError::OtherAccount(other) if stands_for_keys(context, other) => {
            Failure::usage(format!("{id} has committed, in a transaction that begins with a key"))
                .hint(format!("`drachma txn show --id {id}` shows it"))
        }
        LookupError::OtherAccount(other) => Failure::usage(format!("{id} has committed: it debited account {other}"))
            .hint(format!("--account takes the debit account: `drachma txn show --id {id} --account {other}`")),
        LookupError::NotFinal(_) => unanswered(id),
        LookupError::Denied => rights::denied(format!(
            "{action}: in its ledger, a lookup needs the permission `read`, and a cancel `write`"
        )),
    }
}

fn unanswered(id: TransferId) -> Failure {
    Failure::unavailable(format!("not every group has responded in time about {id}; try again"))
        .hint("`drachma status` shows why")
}
