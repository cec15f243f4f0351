//! Reads outside the log, and the status of transactions in progress.

use drachma_protocol::ids::{AccountId, Epoch, Slot, TxnId};
use drachma_protocol::message::client::VersionedReply;
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{
    Account, ContentDigest, Flags, Grant, List, ListOf, Operation, Outcome, REPLIES_LIMIT, Reply, Scan,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::Nothing;

use super::{key_list, lists, rows};
use crate::admission::locks::Lock;
use crate::commit::bundles::Bundles;
use crate::history::outcomes::PriorOutcome;
use crate::lsm::attribute_index::SEARCH_BUDGET;
use crate::lsm::effort;
use crate::output::{CoordinatedTxn, InDoubt};
use crate::shards::accounts::AccountLookup;
use crate::shards::evaluate::vote_replies;
use crate::shards::scope::visible_to;
use crate::shards::{AccountRef, Shards, keys};
use crate::state::{LedgerState, LedgerView};

/// Comparisons with locks that take as long as examining a row.
const COMPARISONS_PER_ROW: usize = 32;

#[derive(Clone, Debug, PartialEq)]
pub enum AccountReadResult {
    /// The account, with nothing in doubt; `None` if it does not exist.
    Ready(Option<Account>),
    /// A transaction there is in doubt: wait, or read through the log.
    InDoubt,
    /// Another group owns the account.
    Moved,
}

#[derive(Clone, Debug, PartialEq)]
pub enum LedgerQueryResult {
    /// The results, with nothing in doubt.
    Ready(Vec<VersionedReply>),
    /// Some data is in doubt, or the result exceeds the size limit: read through the log.
    InDoubt,
    /// Another group owns some of the data.
    Moved,
    /// The user may not read some of the data.
    Denied,
    /// The cursor of a list is not one of that kind of list.
    BadCursor,
}

impl LedgerView<'_> {
    pub fn read(self, account: AccountId) -> AccountReadResult {
        match self.state.shards.lookup(account) {
            AccountLookup::Local(place) if self.state.is_in_doubt(place) => {
                planted!(
                    Bug::ReadInDoubt => AccountReadResult::Ready(self.posted_account(account)),
                    else AccountReadResult::InDoubt
                )
            }
            AccountLookup::Local(place) => AccountReadResult::Ready(Some(self.state.shards.scope(None).account(place))),
            AccountLookup::NotFound if self.state.is_being_created(account) => AccountReadResult::InDoubt,
            AccountLookup::NotFound | AccountLookup::Unowned => AccountReadResult::Ready(None),
            AccountLookup::Remote => AccountReadResult::Moved,
        }
    }

    /// Reads several keys and accounts. The caller must have checked the user's rights.
    ///
    /// Without `requested_at`, in-doubt transactions are ignored. With it, the query is refused if one affects the
    /// result. For lists, only those count that were prepared by then.
    pub(crate) fn run_query(
        self,
        operations: &[Operation],
        by: &Grant,
        requested_at: Option<Date>,
    ) -> LedgerQueryResult {
        let settled = requested_at.is_some();
        let mut compared = 0;
        let mut is_locked = |lock: Lock| settled && is_locked(self.state, &lock, &mut compared);
        let mut found = Vec::with_capacity(operations.len());
        let mut bytes = 0;
        let mut row_budget = SEARCH_BUDGET;
        for operation in operations {
            let one = match operation {
                Operation::Get(key) if self.state.shards.owns(key) && !is_locked(Lock::Shared(key.clone())) => {
                    VersionedReply {
                        reply: Reply::Value(self.state.shards.entry(key).cloned()),
                        version: self.state.shards.versions().of_key(key),
                    }
                }
                Operation::Scan(scan)
                    if self.state.shards.owns(&scan.from) && !is_locked(Lock::Range(scan.clone())) =>
                {
                    let rows = keys::scan(&self.state.shards, scan);
                    VersionedReply {
                        reply: Reply::Rows(rows),
                        version: self.state.shards.versions().of_part(&scan.from),
                    }
                }
                Operation::Read(account) => match lookup(self.state, by, *account) {
                    AccountLookup::Local(place) if settled && self.state.is_in_doubt(place) => {
                        return LedgerQueryResult::InDoubt;
                    }
                    AccountLookup::Local(place) => {
                        let reply = Reply::Account(self.state.shards.scope(None).account(place));
                        VersionedReply { reply, version: self.state.shards.row(place).version }
                    }
                    AccountLookup::NotFound if settled && self.state.is_being_created(*account) => {
                        return LedgerQueryResult::InDoubt;
                    }
                    AccountLookup::NotFound | AccountLookup::Unowned => {
                        VersionedReply { reply: Reply::Done(Nothing {}), version: Slot(0) }
                    }
                    AccountLookup::Remote => return LedgerQueryResult::Moved,
                },
                Operation::List(list) => match page(self, list, by, requested_at, &mut row_budget) {
                    Ok(found) => found,
                    Err(state) => return state,
                },
                Operation::Keys(list) => match key_list::page(self.state, list, by, requested_at) {
                    Ok(page) => VersionedReply { reply: Reply::Keys(page), version: self.state.applied() },
                    Err(state) => return state,
                },
                // Rows never change, and a pending transfer never returns to a state, so the reply is its own version.
                _ if operation.is_query_only() => {
                    match rows::read(self, operation, by, settled, &mut row_budget, bytes) {
                        Ok(reply) => VersionedReply { reply, version: Slot(0) },
                        Err(state) => return state,
                    }
                }
                Operation::Get(key) | Operation::Scan(Scan { from: key, .. }) if self.state.shards.owns(key) => {
                    return LedgerQueryResult::InDoubt;
                }
                _ => return LedgerQueryResult::Moved,
            };

            let size = one.reply.bytes();
            effort::spend(effort::ROW + size);
            bytes += size;
            if bytes > REPLIES_LIMIT {
                return LedgerQueryResult::InDoubt;
            }
            found.push(with_generation(one, operation, &self.state.shards));
        }
        LedgerQueryResult::Ready(found)
    }

    /// The outcome of an id, according to the applied entries.
    pub fn outcome(self, txn: TxnId) -> Option<Outcome> {
        self.state.history.outcome(txn)
    }

    /// Whether an id is known, with this content or another one.
    pub(crate) fn prior_outcome(self, txn: TxnId, digest: ContentDigest) -> PriorOutcome {
        self.state.history.prior_outcome(txn, digest)
    }

    /// All transactions coordinated by this group, in a fixed order.
    pub fn coordinated(self) -> Vec<CoordinatedTxn> {
        let values = |record: &CoordinatedTxn| match (record.vote, record.verdict) {
            (Some(VoteKind::Yes), None) => {
                let listed = record.participants.share(self.state.shards.group());
                vote_replies(self.state.shards.scope(Some(listed)), &record.action)
            }
            _ => Vec::new(),
        };
        self.state
            .commits
            .all_coordinated()
            .map(|record| CoordinatedTxn { values: values(record), ..record.clone() })
            .collect()
    }

    /// All transactions in doubt or waiting here that another group decides, in a fixed order.
    pub fn in_doubt(self) -> Vec<InDoubt> {
        self.state.commits.in_doubt().filter(|row| row.attempt.home != self.state.shards.group()).collect()
    }
}

impl LedgerState {
    /// Whether a pending decision may change an account.
    pub(crate) fn is_in_doubt(&self, place: AccountRef) -> bool {
        self.admission.is_in_doubt(&self.shards, place)
    }

    pub fn bundles(&self) -> &Bundles {
        &self.commits.bundles
    }

    /// Whether an operation under this id is in doubt or waits.
    pub fn is_in_progress(&self, txn: TxnId) -> bool {
        self.admission.queue().position_of(txn).is_some() || self.commits.is_in_progress(txn)
    }
}

/// Looks up an account for a user.
pub(super) fn lookup(state: &LedgerState, by: &Grant, account: AccountId) -> AccountLookup {
    visible_to(&state.shards, Some(by), account, state.shards.lookup(account))
}

/// Reads a page of a list, as [`LedgerView::run_query`] does.
fn page(
    view: LedgerView<'_>,
    list: &List,
    by: &Grant,
    requested_at: Option<Date>,
    row_budget: &mut usize,
) -> Result<VersionedReply, LedgerQueryResult> {
    let state = view.state;
    match list.of.account().map(|account| (account, lookup(state, by, account))) {
        Some((_, AccountLookup::Remote)) => Err(LedgerQueryResult::Moved),
        Some((account, AccountLookup::NotFound)) if requested_at.is_some() && state.is_being_created(account) => {
            Err(LedgerQueryResult::InDoubt)
        }
        // Return `Done`, because an empty page would mean that the account exists.
        Some((_, AccountLookup::NotFound | AccountLookup::Unowned)) => {
            Ok(VersionedReply { reply: Reply::Done(Nothing {}), version: Slot(0) })
        }
        // Return the account itself, because an empty page would mean that it stores its balances.
        Some((_, AccountLookup::Local(place))) if lacks_history(state, list, place) => {
            let reply = Reply::Account(state.shards.scope(None).account(place));
            Ok(VersionedReply { reply, version: state.shards.row(place).version })
        }
        _ if requested_at.is_some_and(|requested_at| lists::awaits_decision(view.state, list, by, requested_at)) => {
            Err(LedgerQueryResult::InDoubt)
        }
        _ => {
            let page = view.list(list, by, row_budget).ok_or(LedgerQueryResult::BadCursor)?;
            Ok(VersionedReply { reply: Reply::Listed(page), version: state.applied() })
        }
    }
}

/// Puts the shard's generation into the upper 16 bits of a version. Otherwise a value that has moved and changed could
/// have the same slot, and so the same version, in its new group.
fn with_generation(found: VersionedReply, operation: &Operation, shards: &Shards) -> VersionedReply {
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
    let moves = shard.and_then(|shard| map.ownership(shard)).map_or(0, |ownership| ownership.generation.0 - 1);
    VersionedReply { version: Slot(moves << 48 | found.version.0), ..found }
}

/// Whether balances are requested of an account that does not store them.
fn lacks_history(state: &LedgerState, list: &List, place: AccountRef) -> bool {
    matches!(list.of, ListOf::Balances(_)) && !state.shards.row(place).flags.has(Flags::HISTORY)
}

fn is_locked(state: &LedgerState, lock: &Lock, compared: &mut usize) -> bool {
    let before = *compared;
    let is_locked = planted!(Bug::QueryInDoubt => false, else state.admission.may_be_locked(lock, compared));
    effort::spend((*compared - before) * effort::ROW / COMPARISONS_PER_ROW);
    is_locked
}
