//! A group's changes in the cluster-wide order of timestamps, and its watermark. `docs/internals/change-stream.md`
//! explains how timestamps are assigned.

use std::collections::BTreeMap;
use std::ops::Range;

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::cut::{CompletenessRequest, GroupPosition};
use drachma_protocol::message::moves::{DeparturePhase, HistoryCursor};
use drachma_protocol::model::{
    Change, ClosingRequest, Grant, Key, KeyParts, PeriodFence, Permission, Scan, Subject, UserName, Value,
};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::planted::planted;
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::time::{Date, Moment, Timestamp};

use super::changes::{self, ChangeScan, ScanBudget};
use super::cursor::encode_cursor;
use crate::Ledger;
use crate::access::AccessCheck;
use crate::commit::Participation;
use crate::shards::accounts::AccountLookup;
use crate::shards::key_changes::{self, ChangeQueue};
use crate::shards::keys;
use crate::state::LedgerState;

/// A closing that a group has to finish.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UnfinishedClosing {
    pub request: ClosingRequest,
    /// The key and value of an earlier closing of its ledger, if that is nearer to its date than the present is.
    pub earlier: Option<(Key, Value)>,
}

/// The maximum number of a ledger's closings that are passed to find its last one. An earlier one serves, too.
const PASSED_CLOSINGS_LIMIT: u32 = 4_096;

/// Answers which changes a group has, and which it may still get.
#[derive(Clone, Copy)]
pub struct Timeline<'a> {
    state: &'a LedgerState,
}

impl Ledger {
    /// The group's changes, by their timestamps.
    pub fn timeline(&self) -> Timeline<'_> {
        Timeline { state: &self.state }
    }
}

impl<'a> Timeline<'a> {
    /// The greatest timestamp that the group has given or applied.
    pub fn last(self) -> Timestamp {
        self.state.clock.last
    }

    /// The date and timestamp that the next change within the group would get.
    pub fn next(self) -> Moment {
        self.state.clock.peek()
    }

    /// The watermark: the shards and accounts that are here will never get another row with a lower timestamp or an
    /// earlier date, in this group or a later one.
    ///
    /// A future row comes either from a new operation, which takes at least the next moment, or from the decision on an
    /// open vote, which is not below that vote. Both bounds follow from applied entries, so the watermark is true on
    /// any replica, however stale. It is only valid between two entries.
    pub fn watermark(self) -> Moment {
        self.state.commits.earliest_vote().into_iter().fold(self.next(), Moment::earliest)
    }

    /// The positions after the last rows of the history.
    pub fn end(self) -> HistoryCursor {
        self.state.history.end()
    }

    /// The shards that the watermark covers.
    pub(super) fn shards(self) -> Vec<Ownership> {
        let map = self.state.shards.map();
        let group = self.state.shards.group();
        map.shards_of(group).into_iter().filter_map(|shard| map.ownership(shard)).collect()
    }

    /// The group's latest timestamp, its shards, and a bookmark at the end of its history.
    pub fn now(self) -> GroupPosition {
        let map = self.state.shards.map();
        let shards = self.shards();
        let last = planted!(Bug::NowFromMarks => Timestamp(self.watermark().timestamp.0 - 1), else self.last());
        GroupPosition { last, shards, bookmark: encode_cursor(&(map.epoch, self.end())) }
    }

    /// Whether an account will never get another row that is dated before `until`. Unlike the watermark, this ignores
    /// transactions that are in doubt at other accounts.
    ///
    /// # Errors
    /// If the account belongs to another group, or the user may not read it.
    pub fn is_complete(
        self,
        CompletenessRequest { account, until }: CompletenessRequest,
        by: &Grant,
    ) -> Result<bool, RefusalReason> {
        let state = self.state;
        let found = super::read::lookup(self.state, by, account);
        if found == AccountLookup::Remote {
            return Err(RefusalReason::Moved);
        }
        AccessCheck::single_group(state, by).subject(Permission::Read, Subject::Account(account))?;
        let is_in_doubt = match found {
            AccountLookup::Local(place) => {
                let touches =
                    |held: &Participation| held.needs.effects.as_slice().iter().any(|effect| effect.place == place);
                state.commits.is_any_held(Some(until), Date(u64::MAX), touches)
                    || state.commits.bundles.is_any_held(Some(until), Date(u64::MAX), |leg| leg.touches(place))
            }
            _ => state.is_being_created(account),
        };
        Ok(until <= state.clock.date && planted!(Bug::CompleteInDoubt => true, else !is_in_doubt))
    }

    /// The earliest effective date that the group admits in a ledger; 0 if it has no fence.
    pub fn fence(self, ledger: u32) -> Date {
        self.state.admission.fences.of(ledger)
    }

    /// The dates of the unfinished closings whose requests this group stores, by ledger.
    pub fn closing_dates(self) -> &'a BTreeMap<u32, Date> {
        keys::closing_dates(&self.state.shards)
    }

    pub fn closings(self) -> Vec<ClosingRequest> {
        let keys = self.closing_dates().keys().map(|ledger| ClosingRequest::key(*ledger));
        keys.filter_map(|key| ClosingRequest::from_entry(&key, self.state.shards.value(&key)?)).collect()
    }

    /// A request with the closing that it can continue. All keys of a ledger are in one shard.
    pub fn with_earlier_closing(self, request: ClosingRequest) -> UnfinishedClosing {
        let fence = request.fence;
        let nearer = KeptClosing::first_nearer(fence.ledger, fence.before, self.state.clock.date);
        let scan = Scan { to: Some(fence.key()), limit: PASSED_CLOSINGS_LIMIT, ..nearer };
        UnfinishedClosing { request, earlier: keys::last(&self.state.shards, &scan) }
    }

    /// Whether the shards that are here will never admit another transfer that counts before a fence, in this group or
    /// a later one. That is false while a shard is frozen: it may have been sealed before the fence was set, and would
    /// leave without it.
    pub fn is_fenced(self, fence: PeriodFence) -> bool {
        let LedgerState { clock, moves, .. } = self.state;
        let is_sealed = moves.undecided().any(|departure| matches!(departure.phase, DeparturePhase::Frozen(_)));
        fence.before <= self.fence(fence.ledger).min(clock.date) && !is_sealed
    }

    /// The rows of the history from a position on that count for this group, log by log. For checkers.
    pub fn changes(self, from: HistoryCursor) -> Vec<Change> {
        let mut scan =
            ChangeScan { wanted: Timestamp(0)..Timestamp(u64::MAX), bookmark: from, next: from, end: self.end() };
        let mut changes = Vec::new();
        while !scan.step(self.state, &mut ScanBudget::for_rows(usize::MAX), &mut changes) {}
        changes
    }

    /// The queues with the recent changes of a shard's keys, if the shard is in this group.
    pub fn key_queues(self, shard: ShardId) -> Option<impl Iterator<Item = KeyQueue<'a>>> {
        let queues = key_changes::of(&self.state.shards, shard)?.queues();
        Some(queues.map(move |(user, queue)| KeyQueue { user: self.state.users.name(user), state: self.state, queue }))
    }
}

/// The recent changes of keys that a shard keeps of one user.
#[derive(Clone, Copy)]
pub struct KeyQueue<'a> {
    /// The user; `None` for the changes without one.
    pub user: Option<&'a UserName>,
    state: &'a LedgerState,
    queue: &'a ChangeQueue,
}

impl<'a> KeyQueue<'a> {
    /// The numbers of the changes that it keeps.
    pub fn numbers(self) -> Range<u64> {
        self.queue.numbers()
    }

    /// The greatest timestamp among the changes that it has dropped, and the keys that they may have had.
    pub fn dropped(self) -> (Timestamp, &'a KeyParts) {
        (self.queue.dropped(), self.queue.lost())
    }

    /// The changes from a number on; none if that one is dropped.
    pub fn changes(self, from: u64) -> impl Iterator<Item = Change> {
        (from..).map_while(move |number| Some(changes::change_of_key(self.state, self.queue.get(number)?)))
    }
}
