//! `drachma lookup`: shows the outcome of a name or an id, or cancels it.

use clap::Args;
use drachma_client::{LookupError, Status};
use drachma_formats::bytes;
use drachma_formats::json::{Blame, Found, Lookup, Verdict};
use drachma_formats::literals::{name_argument, not_an_option, read};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Key, Outcome as Settled, Reason, TxnName};
use drachma_protocol::placement::map::ShardMap;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::verdict::{blame, exit, verdict};
use crate::cli::{Context, advice, output, payment};

/// `drachma lookup`.
#[derive(Args, Clone, Debug)]
#[command(group = clap::ArgGroup::new("where"))]
pub struct LookupArgs {
    /// The name of a transaction, or the id of a raw transfer or transaction
    #[arg(value_name = "NAME|ID", required_unless_present = "name", value_parser = not_an_option, allow_hyphen_values = true)]
    pub word: Option<String>,
    /// The name of a transaction. Needed to cancel a name that looks like an id, such as a UUID
    #[arg(long, value_parser = name_argument, allow_hyphen_values = true, group = "where", conflicts_with = "word")]
    pub name: Option<TxnName>,
    /// Only under this account: the debit account of a transfer, or the first account of a transaction
    #[arg(long, value_name = "ACCOUNT", value_parser = read::<AccountId>, group = "where")]
    pub at: Option<AccountId>,
    /// Only under this key: the first key of a transaction, if no account comes before it
    #[arg(long, value_name = "KEY", value_parser = bytes::key, allow_hyphen_values = true, group = "where")]
    pub key: Option<Key>,
    /// Force a final outcome: cancels the transfer or transaction if it has not committed
    #[arg(long)]
    pub cancel: bool,
}

/// What to look up.
enum Wanted {
    Name(TxnName),
    /// An id, with the name that is written the same way.
    Id(TransferId, Option<TxnName>),
}

impl LookupArgs {
    /// Checks its words.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(&self) -> Result<(), String> {
        self.wanted().map(drop)
    }

    fn wanted(&self) -> Result<Wanted, String> {
        let word = match &self.name {
            Some(name) => return Ok(Wanted::Name(name.clone())),
            None => self.word.as_deref().unwrap_or_default(),
        };
        let is_placed = self.at.is_some() || self.key.is_some();
        match (word.parse::<TransferId>(), word.parse::<TxnName>()) {
            // To cancel the wrong one would look like a final answer for the right one.
            (Ok(_), _) if self.cancel && !is_placed => Err(format!(
                "`{word}` may be an id or a name: cancel an id with `--at ACCOUNT` or `--key KEY`, and a name with `--name {word}`"
            )),
            (Ok(id), name) => Ok(Wanted::Id(id, name.ok())),
            (Err(error), _) if is_placed => {
                Err(format!("invalid value '{word}': {error}; a name needs neither --at nor --key"))
            }
            (Err(_), name) => name.map(Wanted::Name).map_err(|error| format!("invalid value '{word}': {error}")),
        }
    }
}

/// Shows the outcome of a transfer or transaction. With `--cancel` the outcome is final.
///
/// # Errors
/// Exit status 3 if there is no response in time, 2 if the id has committed under a different account. The exit status
/// is 0 if it committed, 1 if it was rejected or is not found.
pub async fn lookup(context: &Context, args: &LookupArgs) -> Outcome {
    let (id, name) = match args.wanted().map_err(Failure::usage)? {
        Wanted::Name(name) if args.cancel => return payment::cancel(context, &name).await,
        Wanted::Name(name) => return payment::lookup(context, &name).await,
        Wanted::Id(id, name) => (id, name),
    };
    let map = context.client.map().map;
    // The id of a transaction that begins with a key belongs to the reserved account of the key's shard.
    let of_key = args.key.as_ref().map(|key| ShardMap::reserved(map.shard_of_key(key)));
    match args.at.or(of_key) {
        Some(first) => lookup_at(context, args, &map, TxnId { id, first }).await,
        None => lookup_everywhere(context, id, name, &map).await,
    }
}

fn silent(id: TransferId) -> Failure {
    Failure::unavailable(format!("not every group has responded in time about {id}; try again"))
        .hint("`drachma status` shows why")
}

async fn lookup_everywhere(context: &Context, id: TransferId, name: Option<TxnName>, map: &ShardMap) -> Outcome {
    let found = context.client.find(id, Some(context.timeout)).await.map_err(|_| silent(id))?;
    let is_committed = found.iter().any(|record| record.outcome == Settled::Committed);
    // A UUID is also a name. "Not found" would be misread as "not paid".
    let named = match name.filter(|_| !is_committed) {
        Some(name) => payment::find(context, &name).await?,
        None => None,
    };
    if !found.is_empty() {
        let rows = found.iter().map(|record| Found::new(record, &verdict(record.outcome.into()), map));
        output::print_rows(context.format, rows)?;
    }
    match named {
        Some(details) => payment::show(context, &details),
        None if found.is_empty() => show(context, id, None, Blame::default()),
        None => Ok(if is_committed { Exit::Done } else { Exit::Failed }),
    }
}

/// Whether the transaction with this account in its id began with a key.
fn is_reserved(account: AccountId, map: &ShardMap) -> bool {
    map.shard_of(account).map(ShardMap::reserved) == Some(account)
}

async fn lookup_at(context: &Context, args: &LookupArgs, map: &ShardMap, txn: TxnId) -> Outcome {
    let (id, timeout) = (txn.id, Some(context.timeout));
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
        LookupError::Denied => {
            crate::cli::rights::denied(if args.cancel { "cancel this id" } else { "look up this id" })
        }
    })?;
    // An id is only known at its own account, so the request names the wrong one if that does not exist. The ids of
    // keys belong to a reserved account.
    let own = args.at.filter(|account| !is_reserved(*account, map));
    if let (None | Some(Settled::Rejected(Reason::Cancelled | Reason::NoSuchAccount)), Some(account)) = (settled, own)
        && context.client.read(account, timeout).await.account == Ok(None)
    {
        let is_cancelled = matches!(settled, Some(Settled::Rejected(Reason::Cancelled)));
        let effect =
            if is_cancelled { format!("; {id} is cancelled only for account {account}") } else { String::new() };
        return Err(advice::no_account(account).hint(format!("--at takes the debit account of the transfer{effect}")));
    }
    let exit = show(context, id, settled, blame(context, txn, settled.map_or(Status::Unknown, Status::from)).await)?;
    if let (Some(Settled::Rejected(Reason::Cancelled)), Some(account)) = (settled, args.at) {
        output::remark(format!(
            "{id} can never debit account {account}. With another debit account, the same id is another transfer"
        ));
    }
    Ok(exit)
}

fn show(context: &Context, id: TransferId, settled: Option<Settled>, blame: Blame) -> Outcome {
    let status = settled.map(Status::from);
    let verdict = status.map_or(Verdict { outcome: "not_found", reason: None }, verdict);
    output::print_rows(context.format, [Lookup { id, verdict, blame }])?;
    if settled.is_none() {
        output::remark("Not found yet; it may still arrive. Add `--at ACCOUNT --cancel` to block it permanently");
    }
    Ok(status.map_or(Exit::Failed, exit))
}
