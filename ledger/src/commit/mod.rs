//! Two-phase commit records. [`table`] defines their transitions.
//!
//! This is two-phase commit (Gray, "Notes on Data Base Operating Systems", 1978) in which the coordinator and each
//! participant are replicated groups, as in Spanner (Corbett et al., 2012). The records are replicated state, so a new
//! leader continues where the old one stopped.
//!
//! # Invariants
//!
//! - A participant holds at most one attempt per transaction id. The attempt is either prepared, or waiting in the
//!   queue.
//! - Only a decision releases a prepared attempt. No timeout or failover does, because the coordinator may have
//!   committed it.
//! - A coordinator keeps its record from `Begin` until every participant has acknowledged the decision, or a newer
//!   attempt replaces an aborted one. It prepares its own part like any participant.
//! - The first decision on an attempt is final.
//! - No new attempt is prepared under an id that has an outcome.
//!
//! Raw transfers and plain payments usually go in [`bundles`], which need none of these records.

pub(crate) mod bundles;
pub mod table;
pub mod votes;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use drachma_protocol::ids::{Attempt, GroupId, TransferId, TxnId};
use drachma_protocol::message::command::Verdict;
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{Action, ContentDigest, Operation, OperationReply, REQUESTERS_LIMIT};
use drachma_protocol::placement::{ParticipantShare, Participants};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Moment};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

use crate::admission::lock_set::LockSet;
use crate::admission::order::QueuePosition;
use crate::admission::queue::{Requester, WaitQueue};
use crate::collections::table::Table;
use crate::collections::usage::UsageByUser;
use crate::digest::DigestSum;
use crate::history::records::EncodedRecord;
use crate::output::{CoordinatedTxn, InDoubt};
use crate::section::{InvalidRow, SectionRow};
use crate::shards::Shards;
use crate::shards::evaluate::nested_ids;
use crate::shards::moves::MovePayload;
use crate::shards::reserve::added_sides;
use crate::shards::scope::ShardScope;
use crate::users::UserNumber;
use bundles::{Bundles, LocalLeg};
use table::{HeldAttempt, RecordState, RowCounts};

/// An attempt that is prepared or waits to be prepared.
#[derive(Clone, Debug)]
pub(crate) struct Participation {
    pub(crate) txn: TxnId,
    pub(crate) attempt: Attempt,
    /// All participating groups, the coordinator first.
    pub(crate) participants: Participants,
    pub(crate) action: Action,
    pub(crate) digest: ContentDigest,
    pub(crate) needs: LockSet,
    /// The moment of its yes vote, which is a lower bound for the commit timestamp. While it waits, the moment of its
    /// arrival.
    pub(crate) since: Moment,
    /// Its position in the queue; `None` once it has voted yes.
    pub(crate) waiting: Option<QueuePosition>,
    pub(crate) by: UserNumber,
    pub(crate) claim: CapacityClaim,
}
wire_struct!(Participation { txn, attempt, participants, action, digest, needs, since, waiting, by; claim });

/// The storage capacity that a yes vote has reserved. It is stored because it depends on the state at the time of the
/// vote. The capacity for holds can be recomputed from the transaction.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct CapacityClaim {
    /// The growth of the keys' memory.
    pub(crate) key_bytes: u32,
    /// The ledger of each new account.
    pub(crate) accounts: Vec<u32>,
}
wire_struct!(CapacityClaim { key_bytes, accounts });

/// The total capacity that the prepared attempts will use here if they commit.
#[derive(Clone, Default)]
pub(crate) struct CapacityClaims {
    pub(crate) key_bytes: UsageByUser<UserNumber>,
    pub(crate) hold_sides: UsageByUser<UserNumber>,
    /// By ledger.
    pub(crate) accounts: UsageByUser<u32>,
}

impl CapacityClaims {
    fn add(&mut self, held: &Participation, shards: &Shards) {
        let sides = held.added_sides(shards) as usize;
        if sides > 0 || held.claim.key_bytes > 0 {
            self.key_bytes.add(held.by.owner(), held.claim.key_bytes as usize);
            self.hold_sides.add(held.by.owner(), sides);
        }
        for ledger in &held.claim.accounts {
            self.accounts.add(Some(ledger), 1);
        }
    }

    fn remove(&mut self, held: &Participation, shards: &Shards) {
        let sides = held.added_sides(shards) as usize;
        if sides > 0 || held.claim.key_bytes > 0 {
            self.key_bytes.remove(held.by.owner(), held.claim.key_bytes as usize);
            self.hold_sides.remove(held.by.owner(), sides);
        }
        for ledger in &held.claim.accounts {
            self.accounts.remove(Some(ledger), 1);
        }
    }

    fn is_empty(&self) -> bool {
        self.key_bytes.total() + self.hold_sides.total() + self.accounts.total() == 0
    }
}

impl Participation {
    /// The shards that the attempt assigns to this group. The group executes the attempt only on these, even if it has
    /// acquired more since. Otherwise it could post a side that another group also posts.
    pub(crate) fn listed(&self, shards: &Shards) -> ParticipantShare<'_> {
        self.participants.share(shards.group())
    }

    /// The data on which this group carries out the attempt.
    pub(crate) fn scope<'a>(&'a self, shards: &'a Shards) -> ShardScope<'a> {
        shards.scope(Some(self.listed(shards)))
    }

    fn added_sides(&self, shards: &Shards) -> u64 {
        self.action.transaction().map_or(0, |transaction| added_sides(self.scope(shards), transaction))
    }

    /// Whether a client may already know a record of this id that this group lacks, because another group decides it.
    /// Not the case for a single transfer: the deciding group has its complete record, so a search for the id need not
    /// wait for this group.
    pub(crate) fn withholds(&self, id: TransferId, here: GroupId) -> bool {
        let Action::Transaction(transaction) = &self.action else { return false };
        let within = |operation: &Operation| operation.own_id().into_iter().chain(operation.pending());
        let mut ids = transaction.operations.iter().flat_map(within).chain([self.txn]);
        self.attempt.home != here && ids.any(|txn| txn.id == id)
    }
}

/// A transaction that this group coordinates.
#[derive(Clone)]
pub(crate) struct CoordinatorRecord {
    pub(crate) record: CoordinatedTxn,
    pub(crate) digest: ContentDigest,
    /// Clients that sent the same transfer as one within this group, and get the result of the decision.
    pub(crate) requesters: Vec<Requester>,
    /// Until the decision: the record of its name, if that was encoded ahead. Replicas differ in this, so it is neither
    /// stored nor part of the digest.
    pub(crate) cached: Option<Arc<EncodedRecord>>,
}

/// What the coordinator needs to carry out its decision.
pub(crate) struct DecidedAttempt {
    pub(crate) attempt: Attempt,
    pub(crate) digest: ContentDigest,
    /// The clients to answer, which the record no longer has.
    pub(crate) requesters: Vec<Requester>,
    pub(crate) cached: Option<Arc<EncodedRecord>>,
}

impl Encode for CoordinatorRecord {
    fn encode(&self, out: &mut Vec<u8>) {
        (&self.record, &self.digest, &self.requesters).encode(out);
    }
}

impl Decode for CoordinatorRecord {
    fn decode(reader: &mut Reader<'_>) -> Result<CoordinatorRecord, DecodeError> {
        let (record, digest, requesters) = Decode::decode(reader)?;
        Ok(CoordinatorRecord { record, digest, requesters, cached: None })
    }
}

/// All transactions across groups that are in progress.
#[derive(Clone)]
pub(crate) struct CommitRecords {
    pub(crate) bundles: Bundles,
    // In `Arc`s, because snapshots share them.
    /// Attempts that are prepared here or wait to be prepared.
    participations: Table<TxnId, Arc<Participation>>,
    coordinated: Table<TxnId, Arc<CoordinatorRecord>>,
    /// The number of attempts prepared here, by home. Limits apply per group, so an unreachable group cannot use up the
    /// capacity for the others.
    prepared: BTreeMap<GroupId, usize>,
    /// The number of records that await an acknowledgement, by participating group.
    unacknowledged: BTreeMap<GroupId, usize>,
    /// The ids of transfers inside prepared transactions, as far as this group is responsible for them.
    nested: Table<TxnId, ()>,
    pub(crate) claims: CapacityClaims,
    /// The total number of requesters in `coordinated`.
    attached: usize,
    row_counts: RowCounts,
}

/// Parts of each table. Only thousands of transactions are in progress at a time.
const PARTS: usize = 16;

fn increment(counts: &mut BTreeMap<GroupId, usize>, group: GroupId) {
    *counts.entry(group).or_default() += 1;
}

/// Removes a count that reaches zero, so that an empty map means that nothing is counted.
fn decrement(counts: &mut BTreeMap<GroupId, usize>, group: GroupId) {
    let count = counts.entry(group).or_default();
    *count = count.checked_sub(1).expect("every attempt that ends was counted");
    if *count == 0 {
        counts.remove(&group);
    }
}

impl CommitRecords {
    /// No transactions. `seed` is for the hash tables.
    pub(crate) fn new(seed: u64) -> CommitRecords {
        CommitRecords {
            bundles: Bundles::default(),
            participations: Table::new(seed, PARTS),
            coordinated: Table::new(seed, PARTS),
            prepared: BTreeMap::new(),
            unacknowledged: BTreeMap::new(),
            nested: Table::new(seed, PARTS),
            claims: CapacityClaims::default(),
            attached: 0,
            row_counts: RowCounts::default(),
        }
    }

    pub(crate) fn all_coordinated(&self) -> impl Iterator<Item = &CoordinatedTxn> {
        self.coordinated.sorted().map(|coordination| &coordination.record)
    }

    /// All attempts that are prepared or wait to be prepared, by id.
    pub(crate) fn participations(&self) -> impl Iterator<Item = &Participation> {
        self.participations.sorted().map(|held| &**held)
    }

    /// Summaries of all held attempts, for the roles.
    pub(crate) fn in_doubt(&self) -> impl Iterator<Item = InDoubt> {
        self.participations().map(|held| InDoubt {
            txn: held.txn,
            attempt: held.attempt,
            since: held.since,
            waiting: held.waiting.is_some(),
            has_values: held.action.transaction().is_some(),
        })
    }

    /// Whether an attempt that `matches` was prepared by `requested_at`, and may still commit with a date before
    /// `until`.
    pub(crate) fn is_any_held(
        &self,
        until: Option<Date>,
        requested_at: Date,
        matches: impl Fn(&Participation) -> bool,
    ) -> bool {
        let in_time =
            |held: &Participation| held.since.date <= requested_at && until.is_none_or(|until| held.since.date < until);
        self.participations.unsorted().any(|held| held.waiting.is_none() && in_time(held) && matches(held))
    }

    /// The earliest date and the lowest timestamp of the votes whose decisions are not yet applied here.
    ///
    /// The watermark must not pass it, because those decisions can still add rows from that moment on.
    pub(crate) fn earliest_vote(&self) -> Option<Moment> {
        let prepared = self.participations.unsorted().filter(|held| held.waiting.is_none());
        let prepared = prepared.filter(|_| planted!(Bug::MarkPassesVote => false, else true)).map(|held| held.since);
        let bundles = self.bundles.all_open().filter(|_| planted!(Bug::MarkPassesBundle => false, else true));
        prepared.chain(bundles.map(|open| open.vote.at)).reduce(Moment::earliest)
    }

    /// The operations that block a move: those prepared or waiting on the moving data, and undecided ones under its
    /// ids. Yields the start date of each, and the group that it waits for.
    pub(crate) fn in_progress_at<'a>(
        &'a self,
        shards: &'a Shards,
        payload: MovePayload<'a>,
    ) -> impl Iterator<Item = (Date, GroupId)> + use<'a> {
        let here = shards.group();
        let is_in = move |txn: TxnId| payload.has(shards, txn.first);
        let awaited = move |all: &Participants| all.groups().find(|group| *group != here).unwrap_or(here);
        let held =
            self.participations.unsorted().filter(move |held| payload.is_used_by(held.listed(shards), &held.action));
        let held = held.map(move |held| (held.since.date, awaited(&held.participants)));

        // After its own refusal, a record holds nothing, but may still give the id an outcome.
        let records = self.coordinated.unsorted().map(|coordination| &coordination.record);
        let live = records.filter(move |record| record.verdict.is_none() && is_in(record.txn));
        let live = live.map(move |record| (Date(u64::MAX), awaited(&record.participants)));

        let uses = move |leg: &LocalLeg| leg.places().any(|place| payload.has(shards, shards.row(place).id));
        let bundles = self.bundles.all_open().filter(move |open| open.legs().any(uses));
        let bundles = bundles.map(|open| (open.vote.at.date, open.bundle.id.home));
        held.chain(live).chain(bundles)
    }

    /// The number of attempts that have voted yes and are not resolved.
    pub(crate) fn prepared_len(&self) -> usize {
        self.prepared.values().sum()
    }

    /// The number of attempts that are prepared or wait to be prepared.
    pub(crate) fn held_len(&self) -> usize {
        self.participations.len()
    }

    /// The number of coordinated transactions.
    pub(crate) fn records_len(&self) -> usize {
        self.coordinated.len()
    }

    pub(crate) fn record(&self, txn: TxnId) -> Option<&CoordinatedTxn> {
        self.coordination(txn).map(|coordination| &coordination.record)
    }

    /// The same record, with this group's bookkeeping for it.
    pub(crate) fn coordination(&self, txn: TxnId) -> Option<&CoordinatorRecord> {
        self.coordinated.get(&txn).map(|coordination| &**coordination)
    }

    /// Whether this group coordinates an undecided attempt.
    pub(crate) fn is_undecided(&self, txn: TxnId) -> bool {
        self.record(txn).is_some_and(|record| record.verdict.is_none())
    }

    /// Whether any operation under an id is prepared, waiting or undecided.
    pub(crate) fn is_in_progress(&self, txn: TxnId) -> bool {
        self.participations.get(&txn).is_some() || self.is_undecided(txn) || self.is_nested(txn)
    }

    /// Whether the id belongs to a transfer inside a prepared transaction.
    pub(crate) fn is_nested(&self, txn: TxnId) -> bool {
        !self.nested.is_empty() && self.nested.get(&txn).is_some()
    }

    /// Compares the record of a transaction with an attempt.
    pub(crate) fn compare_record(&self, txn: TxnId, attempt: Attempt) -> RecordState {
        let Some(record) = self.record(txn) else { return RecordState::Nothing };
        match (record.verdict, record.attempt.cmp(&attempt)) {
            (None, Ordering::Equal) => RecordState::Live,
            (None, _) => RecordState::LiveOther,
            (Some(_), Ordering::Equal) => RecordState::Ended,
            (Some(_), Ordering::Less) => RecordState::EndedOlder,
            (Some(_), Ordering::Greater) => RecordState::EndedNewer,
        }
    }

    /// Compares the attempt held under an id with another one.
    pub(crate) fn compare_held(&self, txn: TxnId, attempt: Attempt) -> HeldAttempt {
        let Some(held) = self.participations.get(&txn) else { return HeldAttempt::Nothing };
        let waiting = held.waiting.is_some();
        match held.attempt.cmp(&attempt) {
            Ordering::Equal => HeldAttempt::This { waiting },
            Ordering::Less => HeldAttempt::Older { waiting },
            Ordering::Greater => HeldAttempt::Newer,
        }
    }

    /// Adds a client that will get the result of an undecided transaction. Returns false if there is none with this
    /// content, or too many clients are waiting.
    pub(crate) fn attach(&mut self, txn: TxnId, digest: ContentDigest, requester: Requester, limit: usize) -> bool {
        let Some(coordination) = self.coordinated.get_mut(&txn) else { return false };
        let live = coordination.record.verdict.is_none();
        let is_crowded =
            coordination.record.action.transaction().is_some() && coordination.requesters.len() >= REQUESTERS_LIMIT;
        if !live || coordination.digest != digest || self.attached >= limit || is_crowded {
            return false;
        }
        self.attached += 1;
        Arc::make_mut(coordination).requesters.push(requester);
        true
    }

    /// How often this replica has used each row of the decision tables. Not part of the replicated state.
    pub(crate) fn row_counts(&self) -> &RowCounts {
        &self.row_counts
    }

    pub(crate) fn count_row(&mut self, row: table::Row) {
        self.row_counts.add(row);
    }

    /// The attempt that is prepared or waits to be prepared under an id.
    pub(crate) fn held(&self, txn: TxnId) -> Option<&Participation> {
        self.participations.get(&txn).map(|held| &**held)
    }

    /// Whether no more attempts of a home may be prepared here.
    pub(crate) fn is_full_for(&self, home: GroupId, limit: usize) -> bool {
        self.prepared.get(&home).copied().unwrap_or(0) >= limit
    }

    /// Whether a participating group has too many unacknowledged decisions.
    pub(crate) fn has_too_many_unacknowledged(&self, participants: &Participants, limit: usize) -> bool {
        participants.groups().any(|peer| self.unacknowledged.get(&peer).copied().unwrap_or(0) >= limit)
    }

    pub(crate) fn insert_waiting(&mut self, held: Participation) {
        assert!(held.waiting.is_some(), "a waiting prepare has a position in the queue");
        self.insert_held(held);
    }

    /// Adds an attempt that votes yes: from now on only the coordinator's group decides.
    pub(crate) fn insert_prepared(&mut self, held: Participation, shards: &Shards) {
        assert!(held.waiting.is_none(), "a prepared attempt does not wait");
        for nested in nested_ids(held.scope(shards), held.txn, &held.action) {
            assert!(self.nested.insert(nested, ()).is_none(), "only one attempt is prepared under an id");
        }
        increment(&mut self.prepared, held.attempt.home);
        self.claims.add(&held, shards);
        self.insert_held(held);
    }

    fn insert_held(&mut self, held: Participation) {
        let before = self.participations.insert(held.txn, Arc::new(held));
        assert!(before.is_none(), "at most one attempt is held under an id");
    }

    /// Removes the attempt held under an id. The caller must remove it from the queue, or release its effects.
    pub(crate) fn remove_held(&mut self, txn: TxnId, shards: &Shards) -> Option<Arc<Participation>> {
        let held = self.participations.remove(&txn)?;
        if held.waiting.is_none() {
            for nested in nested_ids(held.scope(shards), held.txn, &held.action) {
                assert!(self.nested.remove(&nested).is_some(), "a prepared attempt holds the ids of its transfers");
            }
            decrement(&mut self.prepared, held.attempt.home);
            self.claims.remove(&held, shards);
        }
        Some(held)
    }

    /// Stores this group's own vote on a transaction that it coordinates, because a new leader has no other source for
    /// it.
    pub(crate) fn keep_own_vote(&mut self, txn: TxnId, vote: VoteKind) {
        let coordination = self.coordinated.get_mut(&txn).expect("a coordinator's own part has a record");
        let record = &mut Arc::make_mut(coordination).record;
        assert!(record.verdict.is_none(), "a group votes before it decides");
        assert!(record.vote.replace(vote).is_none(), "the coordinator's group votes once on each attempt");
    }

    /// Records the decision on a live record. Returns the attempt, the digest of its content, the clients that get
    /// the result, and the cached record of its name.
    pub(crate) fn decide(
        &mut self,
        txn: TxnId,
        verdict: Verdict,
        at: Moment,
        swapped: Vec<OperationReply>,
    ) -> DecidedAttempt {
        let coordination = Arc::make_mut(self.coordinated.get_mut(&txn).expect("only a live record can be decided"));
        assert!(coordination.record.verdict.is_none(), "only the first decision counts");
        coordination.record.verdict = Some(verdict);
        coordination.record.at = at;
        coordination.record.swapped = swapped;
        let requesters = std::mem::take(&mut coordination.requesters);
        self.attached -= requesters.len();
        let cached = coordination.cached.take();
        DecidedAttempt { attempt: coordination.record.attempt, digest: coordination.digest, requesters, cached }
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert!(self.prepared_len() <= self.participations.len(), "every prepared attempt is held");
        assert!(self.unacknowledged.is_empty() || !self.coordinated.is_empty(), "only records await acknowledgements");
        assert!(self.claims.is_empty() || !self.prepared.is_empty(), "only prepared attempts claim room");
        assert!(self.attached == 0 || !self.coordinated.is_empty(), "only undecided records have requesters");
        self.bundles.check();
    }

    /// Adds the record of a transaction that this group coordinates.
    pub(crate) fn insert_record(&mut self, coordination: CoordinatorRecord, group: GroupId) {
        for peer in coordination.record.participants.groups().filter(|peer| *peer != group) {
            increment(&mut self.unacknowledged, peer);
        }
        if let Some(before) = self.coordinated.insert(coordination.record.txn, Arc::new(coordination)) {
            self.uncount_record(&before, group);
        }
    }

    fn uncount_record(&mut self, gone: &CoordinatorRecord, group: GroupId) {
        assert!(gone.record.verdict.is_some() && gone.requesters.is_empty(), "only decided records are replaced");
        for peer in gone.record.participants.groups().filter(|peer| *peer != group) {
            decrement(&mut self.unacknowledged, peer);
        }
    }

    /// Removes a decided record, after every participant has acknowledged it. Ignores all others.
    pub(crate) fn forget(&mut self, txn: TxnId, attempt: Attempt, group: GroupId) {
        if self.compare_record(txn, attempt) == RecordState::Ended {
            let gone = self.coordinated.remove(&txn).expect("the record was just compared");
            self.uncount_record(&gone, group);
        }
    }

    /// Attempts coordinated by other groups that voted yes at least `timeout` ago.
    #[cfg(any(feature = "planted", debug_assertions))]
    pub(crate) fn prepared_for_others(
        &self,
        group: GroupId,
        now: Date,
        timeout: drachma_protocol::time::Span,
    ) -> Vec<TxnId> {
        let old = |held: &&Arc<Participation>| {
            held.waiting.is_none() && held.attempt.home != group && held.since.date + timeout <= now
        };
        self.participations.sorted().filter(old).map(|held| held.txn).collect()
    }

    /// The effects of all attempts that have voted yes.
    #[cfg(any(feature = "planted", debug_assertions))]
    pub(crate) fn prepared_effects(&self) -> impl Iterator<Item = (TxnId, crate::admission::lock_set::AccountEffect)> {
        let prepared = self.participations.sorted().filter(|held| held.waiting.is_none());
        prepared.flat_map(|held| held.needs.effects.as_slice().iter().map(|effect| (held.txn, *effect)))
    }

    pub(crate) fn digest(&self, sum: &mut DigestSum) {
        for held in self.participations.unsorted() {
            held.digest(sum);
        }
        for coordination in self.coordinated.unsorted() {
            coordination.digest(sum);
        }
        self.bundles.digest(sum);
    }
}

impl SectionRow for Participation {
    fn digest(&self, sum: &mut DigestSum) {
        // The action has its own digest, and the needs are derived from it.
        let Participation { txn, attempt, participants, action: _, digest, needs: _, since, waiting, by, claim } = self;
        let arrival = waiting.map_or(0, |position| position.arrival);
        let names: [&dyn Encode; 3] = [txn, attempt, participants];
        let rest: [&dyn Encode; 5] = [digest, since, &arrival, by, claim];
        sum.row(b'd', &[&names[..], &rest[..]].concat());
    }
}

impl SectionRow for CoordinatorRecord {
    fn digest(&self, sum: &mut DigestSum) {
        let CoordinatorRecord { record, digest, requesters, cached: _ } = self;
        // The action has its own digest, and the values are computed on request.
        let CoordinatedTxn {
            txn,
            attempt,
            is_ordered,
            participants,
            action: _,
            deadline,
            vote,
            values: _,
            verdict,
            at,
            swapped,
            by,
        } = record;
        let requester_count = requesters.len() as u64;
        let names: [&dyn Encode; 5] = [txn, attempt, is_ordered, participants, by];
        let rest: [&dyn Encode; 7] = [digest, deadline, vote, verdict, at, swapped, &requester_count];
        sum.row(b'c', &[&names[..], &rest[..]].concat());
    }
}

impl CommitRecords {
    /// The coordinator's records, and the attempts held here, each sorted by id.
    pub(crate) fn snapshot(&self) -> (Vec<Arc<CoordinatorRecord>>, Vec<Arc<Participation>>) {
        // The counts are derived from the rows.
        let CommitRecords {
            bundles: _, // See `Bundles::snapshot`.
            participations,
            coordinated,
            prepared: _,
            unacknowledged: _,
            nested: _,
            claims: _,
            attached: _,
            row_counts: _,
        } = self;
        (coordinated.sorted().cloned().collect(), participations.sorted().cloned().collect())
    }

    pub(crate) fn load_record(&mut self, coordination: CoordinatorRecord, group: GroupId) -> Result<(), InvalidRow> {
        let CoordinatorRecord { record, requesters, .. } = &coordination;
        let decided = record.verdict.is_some();
        if self.coordinated.get(&record.txn).is_some() || (decided && !requesters.is_empty()) {
            return Err("a coordinator's record twice, or with a recipient that was already notified");
        }
        self.attached += requesters.len();
        self.insert_record(coordination, group);
        Ok(())
    }

    /// Whether a prepare waits under an id at a position in the queue.
    pub(crate) fn waits_at(&self, txn: TxnId, position: QueuePosition) -> bool {
        self.participations.get(&txn).is_some_and(|held| held.waiting == Some(position))
    }

    /// Loads the next held attempt of a snapshot. Its effects are already in place, unless it waits.
    pub(crate) fn load_held(&mut self, held: Participation, shards: &Shards) -> Result<(), InvalidRow> {
        if held.waiting.is_none() {
            for nested in nested_ids(held.scope(shards), held.txn, &held.action) {
                if self.nested.insert(nested, ()).is_some() {
                    return Err("an id prepared twice");
                }
            }
            increment(&mut self.prepared, held.attempt.home);
            self.claims.add(&held, shards);
        }
        self.insert_held(held);
        Ok(())
    }

    /// Whether the waiting prepares are exactly those in the queue, at the same positions.
    pub(crate) fn agrees_with_queue(&self, queue: &WaitQueue) -> bool {
        let waiting = self.participations.unsorted().filter(|held| held.waiting.is_some()).count();
        let queued: Vec<(QueuePosition, TxnId)> = queue.prepares().collect();
        queued.len() == waiting && queued.iter().all(|(position, txn)| self.waits_at(*txn, *position))
    }
}
