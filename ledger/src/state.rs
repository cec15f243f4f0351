//! A group's state: its data and its clocks.

use std::sync::Arc;

use drachma_protocol::format::{NEXT, OLDEST};
use drachma_protocol::ids::{Ballot, Epoch, Slot, TxnId};
use drachma_protocol::log::lineage::Lineage;
use drachma_protocol::message::command::Capacity;
use drachma_protocol::model::{Members, Revision};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, LogTime, Moment, Timestamp};
use drachma_protocol::wire::codec::wire_struct;

use crate::admission::Admission;
use crate::catalog::Catalog;
use crate::commit::CommitRecords;
use crate::digest::DigestSum;
use crate::genesis::{Genesis, LedgerLimits};
use crate::history::History;
use crate::moves::Moves;
use crate::replies::ReplyCache;
use crate::shards::Shards;
use crate::users::{Stamp, UserNumber, Users};

/// The group's clocks, current leader and members, according to its log.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerClock {
    /// The number of fully applied entries.
    pub(crate) applied: Slot,
    /// The replicated log time.
    pub(crate) time: LogTime,
    /// The replicated date.
    pub(crate) date: Date,
    /// The greatest timestamp that the group has issued or applied. With the date, it forms a hybrid logical clock
    /// (Kulkarni et al., "Logical Physical Clocks", 2014).
    pub(crate) last: Timestamp,
    /// The ballot of the last applied `LeaderStart`.
    pub(crate) leader: Ballot,
    /// The last applied `LeaderStart`s.
    pub(crate) lineage: Lineage,
    /// `None` before the first entry.
    pub(crate) members: Option<Members>,
    /// The timestamp of the last move from or to the group. It proves to a recovery that no data has moved since.
    pub(crate) moved: Timestamp,
    pub(crate) ancestry: Ancestry,
}

/// The restores from which a cluster descends, as far as the revisions of keys depend on them.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Ancestry {
    restores: u64,
    /// The cut of the last restore.
    cut: Timestamp,
}
wire_struct!(Ancestry { restores, cut });

impl Ancestry {
    fn of(genesis: &Genesis) -> Ancestry {
        let cut = genesis.ancestors.last().map(|(_, cut)| *cut).unwrap_or_default();
        Ancestry { restores: genesis.ancestors.len() as u64, cut }
    }

    /// The revision of a write in this cluster.
    pub(crate) fn revision(self, timestamp: Timestamp) -> Revision {
        Revision::of(timestamp, self.restores as usize)
    }

    /// The revision of an earlier write, unless it was restored. A backup does not say which cluster made it.
    pub(crate) fn past_revision(self, timestamp: Timestamp) -> Option<Revision> {
        (timestamp >= self.cut).then(|| self.revision(timestamp))
    }
}

impl LedgerClock {
    /// The group's format version. All version-dependent behaviour must check this, so that different builds apply an
    /// entry identically.
    pub(crate) fn format_version(&self) -> u8 {
        self.members.as_ref().map_or(OLDEST, |members| members.format_version)
    }

    /// Whether the group uses the [format version reserved for tests](NEXT).
    pub(crate) fn has_test_version(&self) -> bool {
        self.format_version() == NEXT
    }

    /// Adds the clocks to a digest, with the other numbers that are in no table.
    pub(crate) fn digest(&self, arrivals: u64, capacity: Capacity, epoch: Epoch, sum: &mut DigestSum) {
        let LedgerClock { applied, time, date, last, leader, lineage, members, moved, ancestry } = self;
        sum.row(b'g', &[applied, time, date, last, moved, &arrivals, leader, lineage, members, &capacity, &epoch]);
        sum.row(b'g', &[ancestry]);
    }

    /// The moment that [`LedgerClock::tick`] would return. It never goes back.
    pub(crate) fn peek(&self) -> Moment {
        let today = Moment::from(self.date);
        planted!(
            Bug::DatesAsTimestamps => today,
            else Moment { timestamp: today.timestamp.max(self.last.next()), ..today }
        )
    }

    /// Issues a timestamp above all that the group has issued or applied.
    pub(crate) fn tick(&mut self) -> Moment {
        let now = self.peek();
        self.last = now.timestamp;
        now
    }

    /// Observes another group's timestamp, so that all later ones are greater. The date is unchanged, so a wrong clock
    /// there cannot misdate anything here.
    pub(crate) fn observe(&mut self, timestamp: Timestamp) {
        self.last = self.last.max(timestamp);
    }

    /// Stamps a single-group transaction with a new timestamp, so that it sorts after everything it may have read.
    pub(crate) fn stamp(&mut self, by: UserNumber, txn: TxnId) -> Stamp {
        Stamp::new(self.tick(), by, txn)
    }

    /// Stamps a cross-group transaction with the moment of its decision, which is the same in all groups. The clock
    /// observes it, so that later transactions, which may depend on this one, sort after it.
    pub(crate) fn stamp_decided(&mut self, at: Moment, by: UserNumber, txn: TxnId) -> Stamp {
        planted!(Bug::DecisionNotRaised => {}, else self.observe(at.timestamp));
        Stamp::new(at, by, txn)
    }
}

/// The state of a group's accounts, keys, ids, queues and transactions.
///
/// Only `apply` and the decoder of snapshots change it.
#[derive(Clone)]
pub struct LedgerState {
    pub(crate) clock: LedgerClock,
    pub(crate) limits: LedgerLimits,
    pub(crate) capacity: Capacity,
    pub(crate) users: Users,
    pub(crate) shards: Shards,
    pub(crate) history: History,
    pub(crate) admission: Admission,
    pub(crate) commits: CommitRecords,
    pub(crate) replies: ReplyCache,
    pub(crate) moves: Moves,
    pub(crate) catalog: Arc<Catalog>,
}

/// Read access to the state from outside `apply`.
#[derive(Clone, Copy)]
pub struct LedgerView<'a> {
    pub(crate) state: &'a LedgerState,
}

impl LedgerState {
    /// A state with these shards and no other data.
    pub(crate) fn new(seed: u64, limits: LedgerLimits, shards: Shards, parts: usize) -> LedgerState {
        LedgerState {
            clock: LedgerClock::default(),
            limits,
            capacity: Capacity::default(),
            users: Users::default(),
            history: History::new(seed, parts, Moves::default().row_owners(&shards)),
            shards,
            admission: Admission::new(seed, planted!(Bug::QueueUnbounded => 1 << 20, else limits.waiting)),
            commits: CommitRecords::new(seed),
            replies: ReplyCache::new(seed),
            moves: Moves::default(),
            catalog: Arc::default(),
        }
    }

    /// The state before the first entry.
    pub(crate) fn initial(seed: u64, genesis: &Genesis, parts: usize) -> LedgerState {
        let mut state = LedgerState::new(seed, genesis.limits, Shards::new(seed, genesis, parts), parts);
        state.clock.ancestry = Ancestry::of(genesis);
        state
    }

    pub fn view(&self) -> LedgerView<'_> {
        LedgerView { state: self }
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        self.shards.check();
        self.history.check();
        self.admission.check();
        self.commits.check();
        self.replies.check();
        self.moves.check(&self.shards);
        let waiting = self.commits.held_len() - self.commits.prepared_len();
        assert_eq!(self.admission.queue().prepares_len(), waiting, "a held attempt has voted yes, or is in the queue");
    }

    /// Whether the current entry waits for history pages. It continues once the
    /// [tasks](crate::Ledger::next_task) for them are complete, or [their
    /// file](crate::HistoryFileSet::awaited_file) is repaired.
    pub fn is_reading(&self) -> bool {
        self.history.is_reading()
    }

    /// Whether too many history rows are waiting to be flushed. No further entry may be applied until some of them are
    /// on disk.
    pub fn flush_lags(&self) -> bool {
        self.history.flush_lags()
    }

    /// The number of completely applied entries.
    pub fn applied(&self) -> Slot {
        self.clock.applied
    }

    pub fn time(&self) -> LogTime {
        self.clock.time
    }

    pub fn date(&self) -> Date {
        self.clock.date
    }
}
