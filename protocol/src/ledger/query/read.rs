//! Reads outside the log, and the status of transactions in progress.

use super::{lists, rows};
use crate::ids::{AccountId, Attempt, Epoch, Slot, TxnId};
use crate::ledger::admission::locks::Lock;
use crate::ledger::commit::bundles::Bundles;
use crate::ledger::history::outcomes::Known;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::evaluate::replies_to;
use crate::ledger::shards::scope::seen;
use crate::ledger::shards::{AccountRef, Shards, keys};
use crate::ledger::state::{LedgerState, View};
use crate::lsm::attribute_index::LOOKS;
use crate::lsm::effort;
use crate::message::client::Found;
use crate::message::output::{Coordinated, InDoubt};
use crate::message::txn::VoteKind;
use crate::model::{
    Account, ContentDigest, Flags, Grant, List, ListOf, Operation, Outcome, REPLIES_LIMIT, Reply, Scan,
};

use crate::planted::{Bug, planted};
use crate::time::Date;
use crate::wire::codec::Nothing;

/// Comparisons with locks that take as long as examining a row.
const COMPARISONS_PER_ROW: usize = 32;

/// The result of reading an account.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadState {
    /// The account, with nothing in doubt; `None` if it does not exist.
    Ready(Option<Account>),
    /// A transaction there is in doubt: wait, or read through the log.
    InDoubt,
    /// Another group owns the account.
    Moved,
}

/// The result of several reads.
#[derive(Clone, Debug, PartialEq)]
pub enum QueryState {
    /// The results, with nothing in doubt.
    Ready(Vec<Found>),
    /// Some data is in doubt, or the result exceeds the size limit: read through the log.
    InDoubt,
    /// Another group owns some of the data.
    Moved,
    /// The user may not read some of the data.
    Denied,
    /// The cursor of a list is not one of that kind of list.
    BadCursor,
}

impl View<'_> {
    /// Reads an account.
    pub fn read(self, account: AccountId) -> ReadState {
        match self.state.shards.lookup(account) {
            Lookup::Local(place) if self.state.is_in_doubt(place) => {
                planted!(Bug::ReadInDoubt => ReadState::Ready(self.posted_account(account)), else ReadState::InDoubt)
            }
            Lookup::Local(place) => ReadState::Ready(Some(self.state.shards.scope(None).account(place))),
            Lookup::NotFound if self.state.is_being_created(account) => ReadState::InDoubt,
            Lookup::NotFound | Lookup::Unowned => ReadState::Ready(None),
            Lookup::Remote => ReadState::Moved,
        }
    }

    /// Reads several keys and accounts. The caller must have checked the user's rights.
    ///
    /// Without `requested_at`, in-doubt transactions are ignored. With it, the query is refused if one affects the
    /// result. For lists, only those count that were prepared by then.
    pub(crate) fn look(self, operations: &[Operation], by: &Grant, requested_at: Option<Date>) -> QueryState {
        let settled = requested_at.is_some();
        let mut compared = 0;
        let mut is_locked = |lock: Lock| settled && is_locked(self.state, &lock, &mut compared);
        let mut found = Vec::with_capacity(operations.len());
        let mut bytes = 0;
        let mut row_budget = LOOKS;
        for operation in operations {
            let one = match operation {
                Operation::Get(key) if self.state.shards.owns(key) && !is_locked(Lock::Shared(key.clone())) => Found {
                    reply: Reply::Value(self.state.shards.value(key).cloned()),
                    version: self.state.shards.versions().of_key(key),
                },
                Operation::Scan(scan)
                    if self.state.shards.owns(&scan.from) && !is_locked(Lock::Range(scan.clone())) =>
                {
                    let rows = keys::scan(&self.state.shards, scan);
                    Found { reply: Reply::Rows(rows), version: self.state.shards.versions().of_part(&scan.from) }
                }
                Operation::Read(account) => match lookup(self.state, by, *account) {
                    Lookup::Local(place) if settled && self.state.is_in_doubt(place) => return QueryState::InDoubt,
                    Lookup::Local(place) => {
                        let reply = Reply::Account(self.state.shards.scope(None).account(place));
                        Found { reply, version: self.state.shards.row(place).version }
                    }
                    Lookup::NotFound if settled && self.state.is_being_created(*account) => return QueryState::InDoubt,
                    Lookup::NotFound | Lookup::Unowned => Found { reply: Reply::Done(Nothing {}), version: Slot(0) },
                    Lookup::Remote => return QueryState::Moved,
                },
                Operation::List(list) => match page(self, list, (by, requested_at), &mut row_budget) {
                    Ok(found) => found,
                    Err(state) => return state,
                },
                // Rows never change, and a pending transfer never returns to a state, so the reply is its own version.
                _ if operation.is_query_only() => {
                    match rows::read(self, operation, (by, settled), (&mut row_budget, bytes)) {
                        Ok(reply) => Found { reply, version: Slot(0) },
                        Err(state) => return state,
                    }
                }
                Operation::Get(key) | Operation::Scan(Scan { from: key, .. }) if self.state.shards.owns(key) => {
                    return QueryState::InDoubt;
                }
                _ => return QueryState::Moved,
            };

            let size = one.reply.bytes();
            effort::spend(effort::ROW + size);
            bytes += size;
            if bytes > REPLIES_LIMIT {
                return QueryState::InDoubt;
            }
            found.push(in_term(one, operation, &self.state.shards));
        }
        QueryState::Ready(found)
    }

    /// The outcome of an id, according to the applied entries.
    pub fn outcome(self, txn: TxnId) -> Option<Outcome> {
        self.state.history.outcome(txn)
    }

    /// Whether an id is known, with this content or another one.
    pub(crate) fn known(self, txn: TxnId, digest: ContentDigest) -> Known {
        self.state.history.known(txn, digest)
    }

    /// All transactions coordinated by this group, in a fixed order.
    pub fn coordinated(self) -> Vec<Coordinated> {
        let values = |record: &Coordinated| match (record.vote, record.verdict) {
            (Some(VoteKind::Yes), None) => {
                let listed = record.participants.share(self.state.shards.group());
                replies_to(self.state.shards.scope(Some(listed)), &record.action)
            }
            _ => Vec::new(),
        };
        self.state
            .commits
            .all_coordinated()
            .map(|record| Coordinated { values: values(record), ..record.clone() })
            .collect()
    }

    /// All transactions in doubt or waiting here that another group decides, in a fixed order.
    pub fn in_doubt(self) -> Vec<InDoubt> {
        self.state.commits.in_doubt().filter(|row| row.attempt.home != self.state.shards.group()).collect()
    }

    /// One attempt that this group coordinates.
    pub fn coordinated_one(self, txn: TxnId, attempt: Attempt) -> Option<Coordinated> {
        self.state.commits.record(txn).filter(|record| record.attempt == attempt).cloned()
    }
}

impl LedgerState {
    /// Whether a pending decision may change an account.
    pub(crate) fn is_in_doubt(&self, place: AccountRef) -> bool {
        self.admission.is_in_doubt(&self.shards, place)
    }

    /// The bundles in progress.
    pub fn bundles(&self) -> &Bundles {
        &self.commits.bundles
    }

    /// Whether an operation under this id is in doubt or waits.
    pub fn is_under_way(&self, txn: TxnId) -> bool {
        self.admission.queue().named(txn).is_some() || self.commits.is_under_way(txn)
    }
}

/// Looks up an account for a user.
pub(super) fn lookup(state: &LedgerState, by: &Grant, account: AccountId) -> Lookup {
    seen(&state.shards, Some(by), account, state.shards.lookup(account))
}

/// Reads a page of a list, as [`View::look`] does.
fn page(
    view: View<'_>,
    list: &List,
    (by, requested_at): (&Grant, Option<Date>),
    row_budget: &mut usize,
) -> Result<Found, QueryState> {
    let state = view.state;
    match list.of.account().map(|account| (account, lookup(state, by, account))) {
        Some((_, Lookup::Remote)) => Err(QueryState::Moved),
        Some((account, Lookup::NotFound)) if requested_at.is_some() && state.is_being_created(account) => {
            Err(QueryState::InDoubt)
        }
        // Return `Done`, because an empty page would mean that the account exists.
        Some((_, Lookup::NotFound | Lookup::Unowned)) => Ok(Found { reply: Reply::Done(Nothing {}), version: Slot(0) }),
        // Return the account itself, because an empty page would mean that it stores its balances.
        Some((_, Lookup::Local(place))) if lacks_history(state, list, place) => {
            let reply = Reply::Account(state.shards.scope(None).account(place));
            Ok(Found { reply, version: state.shards.row(place).version })
        }
        _ if requested_at.is_some_and(|requested_at| lists::awaits(view.state, list, by, requested_at)) => {
            Err(QueryState::InDoubt)
        }
        _ => {
            let page = view.list(list, by, row_budget).ok_or(QueryState::BadCursor)?;
            Ok(Found { reply: Reply::Listed(page), version: state.applied() })
        }
    }
}

/// Puts the shard's generation into the upper 16 bits of a version. Otherwise a value that has moved and changed could
/// have the same slot, and so the same version, in its new group.
fn in_term(found: Found, operation: &Operation, shards: &Shards) -> Found {
    let map = shards.map();
    if map.epoch == Epoch(1) {
        return found;
    }
    let shard = match operation {
        Operation::Get(key) | Operation::Scan(Scan { from: key, .. }) => Some(map.shard_of_key(key)),
        Operation::Read(account) => shards.locate(*account),
        Operation::List(list) => list.of.account().and_then(|account| shards.locate(account)),
        _ => None,
    };
    let moves = shard.and_then(|shard| map.ownership(shard)).map_or(0, |ownership| ownership.term.0 - 1);
    Found { version: Slot(moves << 48 | found.version.0), ..found }
}

/// Whether balances are requested of an account that does not store them.
fn lacks_history(state: &LedgerState, list: &List, place: AccountRef) -> bool {
    matches!(list.of, ListOf::Balances(_)) && !state.shards.row(place).flags.has(Flags::HISTORY)
}

fn is_locked(state: &LedgerState, lock: &Lock, compared: &mut usize) -> bool {
    let before = *compared;
    let is_locked = planted!(Bug::QueryInDoubt => false, else state.admission.seems_locked(lock, compared));
    effort::spend((*compared - before) * effort::ROW / COMPARISONS_PER_ROW);
    is_locked
}
