//! The properties that every run must have, one per file. A checker sees the requests and responses of clients, all
//! messages, the contents of the disks, and the state of each replica's ledger as an operator can query it: accounts,
//! postings, totals and digest. It does not see the internal state of the roles.
//!
//! - Ballots never go back and have one leader; claims are on disk ([`ballots`])
//! - A leader has a majority of valid promises ([`elections`])
//! - One sequence per ballot, one value per slot, chosen by a majority of disks ([`agreement`])
//! - A group is bootstrapped once; no replica is deleted too soon; witnesses never lead, and keep what others lack
//!   ([`members`])
//! - The committed prefix never changes ([`prefix`])
//! - Replicas have equal states at equal positions; log time and date never go back ([`digests`])
//! - Reads of an account are linearizable ([`reads`])
//! - A read includes everything that was applied anywhere before it was sent ([`freshness`])
//! - Rejections are justified observations ([`rejections`])
//! - Transfers and reads are strictly serializable across all groups ([`serializable`])
//! - Transactions and queries over keys have a serial order, and nothing is lost or duplicated ([`keys`])
//! - No money is created or lost ([`conservation`])
//! - No account violates its balance rules at any posting ([`limits`])
//! - An id takes effect at most once, and outcomes are final ([`exactly_once`])
//! - Of several contents under one id, at most one has its own outcome ([`id_conflicts`])
//! - A name has one decision and one record, and pays once; its conditions and blame are true ([`names`])
//! - Lookups return the same outcome as all other answers ([`lookups`])
//! - Transactions commit in every group or in none, and leave nothing behind ([`atomicity`])
//! - Pending transfers end once, and in the same way in both groups; chains are atomic; closed accounts stay closed
//!   ([`pending`])
//! - No operation ends a pending transfer after it has expired ([`expiry`])
//! - Every account has one owner, and only that group posts to it ([`ownership`])
//! - A shard has one owner at a time, and moves only as ordered and decided; it does not change while frozen; no copy
//!   differs ([`moves`])
//! - An account is in one shard, or in one committed move; its generation grows; crossings cancel only if it is seen
//!   once ([`account_moves`])
//! - The pages of an account's list have no gaps or repetitions, even across moves ([`lists`])
//! - Reads of a client or session never go back, and include its own writes ([`levels`])
//! - Reads from replicas meet their consistency level, and are not older than reported ([`replicas`])
//! - Accounts are as they were created, and as reported ([`accounts`])
//! - Malformed and misrouted requests are refused and change nothing ([`refusals`])
//! - Users do and see only what their rights allow, and the history names them ([`grants`])
//! - The invariants of the workloads hold ([`workloads`])
//! - Timestamps order all changes; watermarks, trial balances and complete periods hold; no change of a key is lost
//!   unnoticed ([`cut`])
//! - Revisions rise, and reads and lists of keys are linearizable with them; keys expire only when due ([`cut`])
//! - Reports, sorted accounts, lists of transactions and events equal a replay ([`cut`])
//! - A recovery after a lost majority keeps its promises ([`cut::recovery`])
//! - No cycle of waits forms, and a request is blocked at most once ([`cut`])
//! - Dates are right, and the same in all groups ([`dates`])
//! - Once faults are healed, everything completes ([`liveness`])
//! - A group that has lost nothing never stops for lost writes ([`stops`])
//! - Memory, log and messages are bounded ([`bounds`])
//! - The history replays to the state; names have their records; lists and statements agree with both ([`rows`])
//! - A payment has one receipt, which the ledger bears out; reversals are capped; a hold has one end ([`payments`])
//! - A stolen id changes no payment; the ledger refuses duplicate postings, and dates beyond the calendar ([`hostile`])
//!
//! [`logs`], [`owners`] and [`versions`] model the disks, the shards and the accounts for several checkers. [`graph`]
//! finds cycles.

pub mod account_moves;
pub mod accounts;
pub mod agreement;
pub mod atomicity;
pub mod ballots;
pub mod bounds;
pub mod canary;
pub mod conservation;
pub mod cut;
pub mod dates;
pub mod digests;
pub mod elections;
pub mod exactly_once;
pub mod expiry;
pub mod freshness;
pub mod grants;
pub mod graph;
pub mod hostile;
pub mod id_conflicts;
pub mod keys;
pub mod levels;
pub mod limits;
pub mod lists;
pub mod liveness;
#[cfg(test)]
mod load_tests;
pub mod logs;
pub mod lookups;
pub mod members;
pub mod moves;
pub mod names;
pub mod owners;
pub mod ownership;
pub mod payments;
pub mod pending;
pub(crate) mod plans;
pub mod prefix;
pub mod reads;
pub mod refusals;
pub mod rejections;
pub mod replicas;
pub mod rows;
pub mod serializable;
pub mod stops;
#[cfg(test)]
mod tests;
pub mod versions;
pub mod workloads;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use drachma_actors::role::Message;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{AccountId, Ballot, GroupId, Incarnation, MoveId, NodeId, Origin, ShardId, Slot, TxnId};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::{Request, Response};
use drachma_protocol::message::command::{Command, Entry, EntryContent};
use drachma_protocol::message::moves::{Departure, MoveCommand};
use drachma_protocol::message::operator::Totals;
use drachma_protocol::model::{Account, Key, Member, PendingTransfer, PostedTransfer, Sides, UserName, Value};
use drachma_protocol::placement::account_locations::AccountLocator;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime, Time};
use drachma_protocol::wire::codec::from_slice;

use crate::faults::Swarm;
use crate::history::{History, ReadRecord, TransferRecord};
use crate::shape::ClusterShape;
use crate::users::Rights;
use cut::recovery::{Disaster, OldCopyRecovery};
use versions::Versions;

/// The kind of property that was violated.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ViolationClass {
    /// Something happened that must never happen.
    Safety,
    /// Something did not happen in time.
    Liveness,
    /// A role's own assertion failed.
    Crash,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Violation {
    pub checker: &'static str,
    /// The kind of property that was violated.
    pub class: ViolationClass,
    pub text: String,
}

/// `Ok`, or a description of the violation.
pub type Verdict = Result<(), String>;

/// A replica has written to its log.
pub struct LogWrite<'a> {
    pub node: NodeId,
    pub group: GroupId,
    /// The token, which is repeated in [`Checker::on_durable`].
    pub token: PersistToken,
    /// The records, not durable yet.
    pub records: &'a [WalRecord],
}

/// A replica has started with this recovered state: with its node, or because the node has just created it.
pub struct ReplicaStart<'a> {
    pub node: NodeId,
    pub group: GroupId,
    /// The recovered state, which is durable.
    pub recovered: &'a RecoveredLog,
    /// Whether the disk was damaged, so that written data may be missing.
    pub damaged: bool,
}

/// A node begins to delete a replica.
pub struct ReplicaDeletion {
    pub node: NodeId,
    pub group: GroupId,
    pub incarnation: Incarnation,
    /// Whether some replica has applied the end of the group.
    pub is_closed: bool,
}

/// A role has sent a message, on the same node or to another.
pub struct SentMessage<'a> {
    pub from: Address,
    pub to: Address,
    pub message: &'a Message,
    /// Its encoded size in bytes; zero on the same node.
    pub bytes: usize,
    /// The simulated time in microseconds.
    pub at: u64,
}

/// A role has responded to a copy of a request.
pub struct SentReply<'a> {
    pub from: Address,
    /// The copy of the request.
    pub to: Origin,
    pub response: &'a Response,
    /// The applied length of the replica on that node.
    pub applied: Slot,
    /// The monotonic clock of that node.
    pub clock: Time,
}

/// A replica has applied more entries.
pub struct AppliedEntries<'a> {
    pub node: NodeId,
    pub group: GroupId,
    /// The position of the first new entry.
    pub from: Slot,
    /// The position after the last fully applied entry.
    pub until: Slot,
    /// The position after the last entry that has begun. The replica may have applied it partly, with consequences.
    pub begun: Slot,
    /// The entries that have begun, from its log.
    pub entries: &'a [Bytes],
    /// The transfers that it has posted before any other replica. Rows that are copied with a shard are not among them.
    pub posted: &'a [PostedTransfer],
    /// The state after the last entry; `None` within an entry.
    pub state: Option<AppliedState<'a>>,
}

/// A replica's state between two entries.
#[derive(Clone, Copy)]
pub struct AppliedState<'a> {
    pub totals: &'a Totals,
    pub time: LogTime,
    pub date: Date,
}

/// An entry that is applied for the first time by any replica. The entries of a group arrive in order.
pub struct ChosenEntry<'a> {
    pub group: GroupId,
    pub slot: Slot,
    pub entry: &'a Entry,
}

impl ChosenEntry<'_> {
    /// The voters from now on, if it lists them.
    fn voters(&self) -> Option<&[Member]> {
        match &self.entry.content {
            EntryContent::LeaderStart(start) if self.slot == Slot(0) => start.members.as_deref(),
            EntryContent::Members(members) => Some(&members.voters),
            _ => None,
        }
    }

    /// Its commands, with the steps of each step batch in its place.
    fn steps(&self) -> impl Iterator<Item = Command> {
        let commands = if let EntryContent::Commands(commands) = &self.entry.content { &commands[..] } else { &[] };
        commands.iter().flat_map(Command::steps)
    }

    /// Its date, or that of a move that it ends, if that is later.
    fn date(&self) -> Date {
        let EntryContent::Commands(commands) = &self.entry.content else { return self.entry.date };
        let committed = |command: &Command| match command {
            Command::Move(MoveCommand::End(end)) => end.committed.map(|at| at.date),
            _ => None,
        };
        commands.iter().filter_map(committed).fold(self.entry.date, Date::max)
    }
}

/// The shards or moves of a group have changed, on a replica that no other one is ahead of.
pub struct ShardsUpdate<'a> {
    pub group: GroupId,
    /// The map according to its log.
    pub map: &'a ShardMap,
    /// The moves of which it is the source.
    pub departures: &'a [Departure],
    /// Its frozen accounts, with their moves.
    pub frozen: &'a [(MoveId, Account)],
    /// Each account that an order has named so far, with its shard if it belongs to this group.
    pub account_shards: &'a BTreeMap<AccountId, Option<ShardId>>,
    /// The ballot of the last leader in its log.
    pub leader: Ballot,
    /// The simulated time in microseconds.
    pub at: u64,
}

/// The accounts of a replica at some moment.
pub struct AccountSample<'a> {
    pub node: NodeId,
    pub group: GroupId,
    /// All accounts, including reserved ones.
    pub accounts: &'a [Account],
    /// The map according to the entries that it has applied.
    pub map: &'a ShardMap,
    /// The accounts that have moved into its shards, each with its present shard.
    pub moved_accounts: &'a BTreeMap<AccountId, ShardId>,
}

/// A client has received a final answer, the last one in `record`.
pub struct TransferAnswer<'a> {
    pub client: u32,
    /// Everything known about the transfer.
    pub record: &'a TransferRecord,
}

/// The state of a replica at the end of a run.
#[derive(Clone, Debug)]
pub struct ReplicaView {
    pub node: NodeId,
    pub totals: Totals,
    /// Every posted transfer with its sides in the shards of the group, in the order of posting or copying.
    pub posted: Vec<PostedTransfer>,
    /// The user of each.
    pub posted_by: Vec<Option<UserName>>,
    /// All accounts, including reserved ones.
    pub accounts: Vec<Account>,
    /// All keys of the clients, with their values.
    pub keys: BTreeMap<Key, Value>,
    /// All pending transfers, including those that have ended, by date.
    pub pending: Vec<PendingTransfer>,
    /// The rest of its history; `None` if it is within an entry.
    pub stored: Option<rows::StoredHistory>,
}

/// The date of a group according to its leader.
pub struct LeaderDate {
    pub group: GroupId,
    pub date: Date,
    /// The actual date at the same moment.
    pub now: Date,
}

/// The end of a run.
pub struct FinalState<'a> {
    /// The configuration of the cluster, with the map from before all moves.
    pub shape: &'a ClusterShape,
    /// The map after all moves.
    pub map: &'a ShardMap,
    /// The final shards of the accounts that may have moved.
    pub account_shards: BTreeMap<AccountId, ShardId>,
    /// The transfers that one group has posted as a whole. A move may have separated their sides since.
    pub local_transfers: Option<&'a BTreeSet<TxnId>>,
    /// The requests and responses of the clients.
    pub history: &'a History,
    /// All running replicas, by group.
    pub groups: &'a BTreeMap<GroupId, Vec<ReplicaView>>,
    /// The open groups with their final members.
    pub facts: Vec<GroupFact>,
    /// What has not completed, long after all faults were healed.
    pub stuck: Option<&'a str>,
    /// One for each group that has a leader.
    pub dates: Vec<LeaderDate>,
    // Computed when a checker first needs it.
    posted: OnceCell<PostedById>,
    versions: OnceCell<BTreeMap<AccountId, Versions>>,
}

/// The posted transfers of each group, by id. Two sides that have come together by a move are one row.
pub type PostedById = BTreeMap<GroupId, BTreeMap<TxnId, PostedTransfer>>;

impl<'a> FinalState<'a> {
    /// The end of a run. `stuck` describes what has not completed, if anything.
    pub fn new(
        shape: &'a ClusterShape,
        history: &'a History,
        groups: &'a BTreeMap<GroupId, Vec<ReplicaView>>,
        stuck: Option<&'a str>,
    ) -> FinalState<'a> {
        let posted = OnceCell::new();
        let versions = OnceCell::new();
        let facts = shape.cluster().groups;
        FinalState {
            shape,
            map: &shape.map,
            account_shards: BTreeMap::new(),
            local_transfers: None,
            history,
            groups,
            facts,
            stuck,
            dates: Vec::new(),
            posted,
            versions,
        }
    }

    /// The group that has an account after all moves.
    pub fn owner_of(&self, account: AccountId) -> Option<GroupId> {
        self.account_shards.owner_of(self.map, account)
    }

    /// For each group, the replica that has applied the most.
    pub fn furthest(&self) -> impl Iterator<Item = (GroupId, &'a ReplicaView)> + use<'a> {
        let furthest = |replicas: &'_ [ReplicaView]| {
            let last = replicas.iter().map(|replica| replica.totals.applied).max()?;
            replicas.iter().position(|replica| replica.totals.applied == last)
        };
        let groups = self.groups;
        groups.iter().filter_map(move |(group, replicas)| Some((*group, &replicas[furthest(replicas)?])))
    }

    /// The posted transfers of each group, by id.
    pub fn posted(&self) -> &PostedById {
        self.posted.get_or_init(|| {
            let by_id = |replica: &'a ReplicaView| {
                let mut rows: BTreeMap<TxnId, PostedTransfer> = BTreeMap::new();
                for row in &replica.posted {
                    let known = rows.entry(hostile::identity(row)).or_insert(*row);
                    known.sides = if known.sides == row.sides { row.sides } else { Sides::Both };
                }
                rows
            };
            self.furthest().map(|(group, replica)| (group, by_id(replica))).collect()
        })
    }

    pub fn versions(&self) -> &BTreeMap<AccountId, Versions> {
        self.versions.get_or_init(|| versions::versions(self))
    }
}

/// The accounts that a row is posted to, each with whether it is debited.
fn sides_of(row: &PostedTransfer) -> impl Iterator<Item = (AccountId, bool)> + use<> {
    let debit = (row.sides != Sides::Credit).then_some((row.transfer.debit, true));
    debit.into_iter().chain((row.sides != Sides::Debit).then_some((row.transfer.credit, false)))
}

/// Checks one property. Each method may return a violation with a description.
///
/// # Errors
/// All methods: the property is violated.
pub trait Checker {
    /// Its name in reports.
    fn name(&self) -> &'static str;

    fn class(&self) -> ViolationClass {
        ViolationClass::Safety
    }

    fn on_begin(&mut self, _swarm: &Swarm) {}

    /// A group is bootstrapped: one of the first ones, after [`Checker::on_begin`], or a later one.
    fn on_bootstrap(&mut self, _fact: &GroupFact) {}

    /// A node begins to delete a replica.
    fn on_replica_deletion(&mut self, _deletion: &ReplicaDeletion) -> Verdict {
        Ok(())
    }

    /// A replica has started.
    fn on_restart(&mut self, _restarted: &ReplicaStart<'_>) -> Verdict {
        Ok(())
    }

    /// A replica has written to its log.
    fn on_persist(&mut self, _persisted: &LogWrite<'_>) -> Verdict {
        Ok(())
    }

    /// Everything that a replica has written up to this token is durable, and no other role knows it yet.
    fn on_durable(&mut self, _node: NodeId, _group: GroupId, _token: PersistToken) -> Verdict {
        Ok(())
    }

    fn on_message(&mut self, _sent: &SentMessage<'_>) -> Verdict {
        Ok(())
    }

    /// A client sends a copy of a request. See also `on_request_copy`, which has the correlation id.
    fn on_request(&mut self, _client: u32, _request: &Request) -> Verdict {
        Ok(())
    }

    /// A client sends a copy of a request, with the correlation id that its response will repeat.
    fn on_request_copy(&mut self, _client: u32, _correlation: u64, _request: &Request) -> Verdict {
        Ok(())
    }

    /// A copy of a request arrives at a node on which its user has these rights. Only in runs with users.
    fn on_arrival(&mut self, _origin: Origin, _request: &Request, _rights: &Rights) -> Verdict {
        Ok(())
    }

    /// A role has responded to a client; the response is not on its way yet.
    fn on_reply(&mut self, _reply: &SentReply<'_>) -> Verdict {
        Ok(())
    }

    /// A replica has applied more entries, and no other role knows it yet.
    fn on_applied(&mut self, _applied: &AppliedEntries<'_>) -> Verdict {
        Ok(())
    }

    /// An entry was applied for the first time. Called before [`Checker::on_applied`].
    fn on_entry(&mut self, _chosen: &ChosenEntry<'_>) -> Verdict {
        Ok(())
    }

    /// The shards or moves of a group have changed. Called before the entries that did it are shown.
    fn on_shards(&mut self, _shards: &ShardsUpdate<'_>) -> Verdict {
        Ok(())
    }

    /// The accounts of a replica were sampled.
    fn on_sample(&mut self, _sample: &AccountSample<'_>) -> Verdict {
        Ok(())
    }

    /// A client has received a final answer about a transfer.
    fn on_answer(&mut self, _answered: &TransferAnswer<'_>) -> Verdict {
        Ok(())
    }

    /// A client has received the response to a read.
    fn on_read(&mut self, _client: u32, _read: &ReadRecord) -> Verdict {
        Ok(())
    }

    /// A recovery has merged the disks that would survive a simulated loss of a majority. The run itself continues
    /// unharmed.
    fn on_disaster(&mut self, _disaster: &Disaster<'_>) -> Verdict {
        Ok(())
    }

    /// The same for disks of which some are old copies.
    fn on_old_copies(&mut self, _recovery: &OldCopyRecovery<'_>) -> Verdict {
        Ok(())
    }

    fn at_end(&mut self, _end: &FinalState<'_>) -> Verdict {
        Ok(())
    }
}

/// All checkers. The first violation ends the run.
pub struct Checkers {
    checkers: Vec<Box<dyn Checker>>,
    // The greatest applied length of each group.
    applied: BTreeMap<GroupId, u64>,
}

impl Checkers {
    /// All checkers. Those before [`liveness`] are also valid for runs that never completed; those after it assume that
    /// everything did.
    pub fn all() -> Checkers {
        let mut checkers = Checkers::none();
        checkers.checkers = vec![
            Box::new(ballots::Ballots::default()),
            Box::new(elections::Elections::default()),
            Box::new(stops::FalseStops),
            Box::new(agreement::Agreement::default()),
            Box::new(members::Members::default()),
            Box::new(prefix::Prefix::default()),
            Box::new(digests::Digests::default()),
            Box::new(grants::Grants::default()),
            Box::new(liveness::Liveness),
            Box::new(moves::Moves::default()),
            Box::new(account_moves::AccountMoves::default()),
            Box::new(ownership::Ownership::default()),
            Box::new(limits::Limits::default()),
            Box::new(exactly_once::ExactlyOnce::default()),
            Box::new(atomicity::Atomicity::default()),
            Box::new(conservation::Conservation),
            Box::new(levels::Levels::default()),
            Box::new(replicas::Replicas::default()),
            Box::new(expiry::Expiry::default()),
            Box::new(dates::Dates::default()),
            Box::new(freshness::Freshness::default()),
            Box::new(reads::Reads),
            Box::new(rejections::Rejections::default()),
            Box::new(serializable::Serializable),
            Box::new(keys::Keys),
            Box::new(bounds::Bounds::default()),
            Box::new(accounts::Accounts::default()),
            Box::new(lists::Lists),
            Box::new(pending::Pending),
            Box::new(names::Names::default()),
            Box::new(rows::Rows::default()),
            Box::new(payments::Payments),
            Box::new(hostile::Hostile::default()),
            Box::new(lookups::Lookups),
            Box::new(id_conflicts::IdConflicts),
            Box::new(refusals::Refusals),
            Box::new(workloads::Workloads::default()),
            Box::new(cut::Cut::default()),
        ];
        checkers
    }

    pub fn names(&self) -> Vec<&'static str> {
        self.checkers.iter().map(|checker| checker.name()).collect()
    }

    pub fn none() -> Checkers {
        Checkers { checkers: Vec::new(), applied: BTreeMap::new() }
    }

    pub fn add(&mut self, checker: Box<dyn Checker>) {
        self.checkers.push(checker);
    }

    /// Calls each checker in turn.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_each(&mut self, mut check: impl FnMut(&mut dyn Checker) -> Verdict) -> Result<(), Violation> {
        for checker in &mut self.checkers {
            if let Err(text) = check(checker.as_mut()) {
                return Err(Violation { checker: checker.name(), class: checker.class(), text });
            }
        }
        Ok(())
    }

    /// Handles a replica's progress: shows all checkers first the entries that no replica had applied before, then
    /// everything new on this replica.
    ///
    /// # Errors
    /// The first violation.
    pub fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Result<(), Violation> {
        if self.checkers.is_empty() {
            return Ok(());
        }
        let group = applied.group;
        for (slot, bytes) in (applied.from.0..).zip(applied.entries) {
            let known = self.applied.entry(group).or_default();
            if slot != *known {
                continue; // Seen before. The checker of the prefix finds replicas that are too far ahead.
            }
            *known += 1;
            let entry: Entry = from_slice(bytes).map_err(|error| Violation {
                checker: "wire",
                class: ViolationClass::Safety,
                text: format!("{group} applied an invalid entry at {slot}: {error}"),
            })?;
            let chosen = ChosenEntry { group, slot: Slot(slot), entry: &entry };
            self.check_each(|checker| checker.on_entry(&chosen))?;
        }
        self.check_each(|checker| checker.on_applied(applied))
    }
}
