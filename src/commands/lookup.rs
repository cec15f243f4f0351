//! `drachma lookup`: shows an id's outcome, or cancels the id.

use clap::Args;
use drachma_client::{LookupError, Status};
use drachma_formats::bytes;
use drachma_formats::json::{Found, Lookup, Verdict};
use drachma_formats::literals::read;
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Key, Outcome as Settled, Reason};
use drachma_protocol::placement::map::ShardMap;

use super::{Context, balance, transfer};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

/// `drachma lookup`.
#[derive(Args, Clone, Debug)]
#[command(group = clap::ArgGroup::new("where"))]
pub struct LookupArgs {
    /// The id of the transfer or transaction
    pub id: TransferId,
    /// Only under this account: the debit account of a transfer, or the first account of a transaction
    #[arg(long, value_name = "ACCOUNT", value_parser = read::<AccountId>, group = "where")]
    pub at: Option<AccountId>,
    /// Only under this key: the first key of a transaction, if no account comes before it
    #[arg(long, value_name = "KEY", value_parser = bytes::key, allow_hyphen_values = true, group = "where")]
    pub key: Option<Key>,
    /// Force a final outcome: cancels the transfer or transaction if it has not committed
    #[arg(long, requires = "where")]
    pub cancel: bool,
}

/// Shows the outcome of a transfer or transaction. With `--cancel` the outcome is final.
///
/// # Errors
/// Exit status 3 if there is no response in time, 2 if the id has committed under a different account. The exit status
/// is 0 if it committed, 1 if it was rejected or is not found.
pub async fn lookup(context: &Context, args: &LookupArgs) -> Outcome {
    let map = context.client.map().map;
    // The id of a transaction that begins with a key belongs to the reserved account of the key's shard.
    let of_key = args.key.as_ref().map(|key| ShardMap::reserved(map.shard_of_key(key)));
    match args.at.or(of_key) {
        Some(first) => lookup_at(context, args, &map, first).await,
        None => lookup_everywhere(context, args.id, &map).await,
    }
}

fn silent(id: TransferId) -> Failure {
    Failure::unavailable(format!("not every group has responded in time about {id}; try again"))
        .hint("`drachma status` shows why")
}

async fn lookup_everywhere(context: &Context, id: TransferId, map: &ShardMap) -> Outcome {
    let found = context.client.find(id, Some(context.timeout)).await.map_err(|_| silent(id))?;
    if found.is_empty() {
        return show(context, id, None);
    }
    let rows = found.iter().map(|record| Found::new(record, &transfer::verdict(record.outcome.into()), map));
    output::print_rows(context.format, rows)?;
    let is_committed = found.iter().any(|record| record.outcome == Settled::Committed);
    Ok(if is_committed { Exit::Done } else { Exit::Failed })
}

/// Whether the transaction with this account in its id began with a key.
fn is_reserved(account: AccountId, map: &ShardMap) -> bool {
    map.shard_of(account).map(ShardMap::reserved) == Some(account)
}

async fn lookup_at(context: &Context, args: &LookupArgs, map: &ShardMap, first: AccountId) -> Outcome {
    let (id, txn, timeout) = (args.id, TxnId { id: args.id, first }, Some(context.timeout));
    let settled = if args.cancel {
        context.client.cancel(txn, timeout).await.map(Some)
    } else {
        context.client.lookup(txn, timeout).await
    };
    let settled = settled.map_err(|error| match error {
        LookupError::OtherAccount(other) if is_reserved(other, map) => {
            Failure::usage(format!("{id} has committed, in a transaction that begins with a key"))
                .hint(format!("`drachma lookup {id}` shows it"))
        }
        LookupError::OtherAccount(other) => Failure::usage(format!("{id} has committed: it debited account {other}"))
            .hint(format!("--at takes the debit account: `drachma lookup {id} --at {other}`")),
        LookupError::NotFinal(_) => silent(id),
        LookupError::Denied => super::rights::denied(if args.cancel { "cancel this id" } else { "look up this id" }),
    })?;
    // An id is only known at its own account, so the request names the wrong one if that does not exist. The ids of
    // keys belong to a reserved account.
    let own = args.at.filter(|account| !is_reserved(*account, map));
    if let (None | Some(Settled::Rejected(Reason::Cancelled | Reason::NoSuchAccount)), Some(account)) = (settled, own)
        && context.client.read(account, timeout).await.account == Ok(None)
    {
        return Err(balance::no_account(account).hint("--at takes the debit account of the transfer"));
    }
    let exit = show(context, id, settled)?;
    if let (Some(Settled::Rejected(Reason::Cancelled)), Some(account)) = (settled, args.at) {
        output::remark(format!(
            "{id} can never debit account {account}. With another debit account, the same id is another transfer"
        ));
    }
    Ok(exit)
}

fn show(context: &Context, id: TransferId, settled: Option<Settled>) -> Outcome {
    let status = settled.map(Status::from);
    let verdict = status.map_or(Verdict { outcome: "not_found", reason: None }, transfer::verdict);
    output::print_rows(context.format, [Lookup { id, verdict }])?;
    if settled.is_none() {
        output::remark("Not found yet; it may still arrive. Add `--at ACCOUNT --cancel` to block it permanently");
    }
    Ok(status.map_or(Exit::Failed, transfer::exit))
}
