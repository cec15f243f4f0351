//! Counts of every kind of fault, message, refusal, transition, timer and event, so that a hunt can show that each of
//! them has occurred.
//!
//! The lists are derived from the types. For a type that does not list its variants, the macro `names` does, and a
//! missing variant does not compile. Names of events are strings; the world reports an event that is not listed as a
//! failure.

use std::fmt;

use drachma_actors::coordinator::RECOVERY_ROWS;
use drachma_actors::role::{Event, LocalMessage, Timer};
use drachma_ledger::commit::table::Row;
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::members::{CloseResult, MembersResult};
use drachma_protocol::message::moves::{CopyState, DeparturePhase, MoveCommand, OrderResult};
use drachma_protocol::message::operator::{LeaderHandoverResult, ReplaceDiskResult};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::message::{PaxosMessage, TxnMessage};

use crate::faults::{DamageKind, DamageSite, FaultKind, TrapPoint};
use crate::shop::{CALL_EVENTS, COMMITS};

/// Defines a list of the names of an enum's variants and a function from variant to name. It is exhaustive because the
/// match is.
macro_rules! names {
    ($($list:ident, $function:ident of $type:ident: { $($variant:ident $(($field:pat))?),+ $(,)? })+) => {$(
        const $list: &[&str] = &[$(stringify!($variant)),+];

        /// The variant's name in the counts.
        pub fn $function(value: $type) -> &'static str {
            match value { $($type::$variant $(($field))? => stringify!($variant)),+ }
        }
    )+};
}
names! {
    WHYS, why of RefusalReason: {
        NotLeader, NoQuorum, Overloaded, Moved, Expired, Malformed, WrongNode, Lagging, Level, Denied, Deposed,
    }
    VOTES, vote of VoteKind: { Yes, No(_), Blocked, InProgress, Expired, TimedOut(_), AlreadyCommitted, Moved, Denied }
    LEADER_HANDOVERS, leader_handover of LeaderHandoverResult: {
        Moved, Already, NotMember, Down, Lagging, NotTaken, Busy
    }
    ADMISSIONS, admission of ReplaceDiskResult: { Admitted, Already, NotMember, Down, NoQuorum, Busy }
    ORDERS, order of OrderResult: {
        Accepted, Outdated, SameGroup, NoSuchGroup, OtherTarget, TooMany, NotMoving, Invalid, TargetDown, TooManyMovedAccounts,
    }
    MEMBER_ORDERS, member_order of MembersResult: {
        Ordered, Outdated, Busy, AlreadyMember, NotMember, Invalid, TooMany, Even, NoState, NoQuorum, HasHole,
    }
    CLOSES, close of CloseResult: { Closed, HasShards, Busy }
    COPIES, copy of CopyState: { Partial, Complete, DatesDiffer, Differs, NoRoom, DiskFull, LevelsDiffer }
    COMMANDS, command of CommandKind: {
        Transfers, TransfersAcross, CreateAccounts, Transaction, TransactionAcross, TransfersAtOnce,
        TransactionsAtOnce, TransfersAcrossAtOnce, TransactionsAcrossAtOnce,
    }
    WIRES, wire of Wire: {
        Lost, Doubled, Straggled, Truncated, Corrupted, Swallowed, Reset, Misdirected, Mangled, Echoed,
        Late, AskedAround, Broken, BrokenAfterHealing,
    }
}

/// What can happen to a single frame or connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Wire {
    Lost,
    /// A frame arrived twice.
    Doubled,
    /// A frame was delayed by more than a whole transaction.
    Straggled,
    /// A connection broke in the middle of a frame.
    Truncated,
    /// A corrupted frame was rejected.
    Corrupted,
    /// A corrupted length made the receiver wait for bytes that never came.
    Swallowed,
    /// Frames in flight were lost with their connection.
    Reset,
    /// A copy of a frame was delivered to the wrong role.
    Misdirected,
    /// A role's proposal to its leader was delivered again, much later.
    Echoed,
    /// A copy of a frame carried invalid log entries under a valid checksum.
    Mangled,
    /// A Begin reached its leader after later proposals.
    Late,
    /// An inquiry about a transaction in doubt was sent to all nodes of the group at once, instead of one after the
    /// other.
    AskedAround,
    /// A single link between two nodes broke.
    Broken,
    /// The cluster had to recover while it stayed broken.
    BrokenAfterHealing,
}

/// What step batches contain: the steps that roles propose, and what participants report.
const BATCHED: &[&str] = &["Begin", "Decide", "Prepare", "Resolve", "several users", "Vote", "Resolved", "waiting"];

/// The kinds of stalls within a node, and their consequences.
const STALLS: &[&str] = &[
    "single role",
    "transaction thread",
    "group thread",
    "beyond the leader timeout",
    "late delivery",
    "delivery after an election",
    "link of one thread",
];

/// What can happen to a disk, and the consequences.
const DAMAGES: &[&str] = &[
    "bit flipped",
    "file truncated",
    "write misdirected",
    "directory wiped",
    "directory formatted anew",
    "disk about to fail",
    "stopped by its disk",
    "crash while it starts",
    "refuses its disk",
    "disk replaced",
    "good disk taken out",
    "old disk put back",
    "disk copied",
    "old copy put back",
    "state changed",
    "admitted again",
    "machine lost",
];

/// When bit rot strikes, and what follows. Each location and type of damage has a count, too.
const BIT_ROT: &[&str] = &[
    "while it runs",
    "while it is stopped",
    "found by a scrubber",
    "votes again",
    "seeds with a damaged majority",
    "seeds with a destroyed unit",
    "loss reported",
    "saved from memory",
];

/// The steps by which members and groups change.
const GROWTH: &[&str] = &[
    "change ordered",
    "change cancelled",
    "voters exchanged",
    "voters exchanged in part",
    "group grown",
    "group shrunk",
    "one voter left",
    "witness admitted",
    "retired voters released",
    "read-only member added",
    "read-only member removed",
    "replica created",
    "witness created",
    "replica deleted",
    "group created",
    "group closed",
    "founder late",
    "founder emptied",
    "founder lost",
    "node joined",
    "node removed",
    "map forged",
    "entry forged",
    "map adopted",
    "event done",
    "placer moves shards",
    "placer moves a leader",
    "placer replaces a node",
    "zone refused",
    "disk refused",
    "event failed",
    "event cancelled",
    "deposed placer orders",
    "placement group replaced",
    "access list stored",
    "move blocked by a format version",
    "erasure checked",
    "erasure had no deadline",
    "accounts moved",
    "node upgraded",
    "node downgraded",
    "downgraded too late",
    "upgrade finalized",
];

/// The steps of backups and restores.
const BACKUPS: &[&str] = &[
    "object stored",
    "writer resumed",
    "keys trimmed",
    "page of keys",
    "scan finished",
    "check stored",
    "restored",
    "restored without keys",
    "restore killed",
    "restore continued",
    "leader crashed after a restore",
    "retry after a restore",
    "revision after a restore",
];

/// The kinds of the bookkeeper's questions. Only answers that are not empty count.
pub const READINGS: &[&str] = &["report", "sorted accounts", "list", "events"];
/// What else the bookkeeper meets.
const BOOKS: &[&str] = &[
    "complete report",
    "report of a closed period",
    "empty page before the end",
    "read after a restore",
    "stranger denied",
];

/// What clients do with revisions, lifetimes and lists of keys.
const KEYS: &[&str] = &[
    "put with a lifetime",
    "current revision",
    "stale revision",
    "unrecorded write",
    "unrecorded write repeated",
    "payment under a lock",
    "payment of a deposed holder",
    "list",
    "list during a move",
];

/// What disasters take, and the kinds of findings of their recoveries.
const DISASTERS: &[&str] = &[
    "all healthy",
    "majority lost",
    "shard lost",
    "entry stopped",
    "backup merged",
    "current survivor",
    "went back",
    "old copy recognised",
    "old copy unnoticed",
    "undecided",
    "incomplete",
    "dependent",
    "rule",
    "open_period",
    "lost_key",
    "order",
];

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum CoverageKind {
    /// Faults with a duration.
    Fault,
    /// Crashes at a chosen point.
    Point,
    /// Stalls of single threads.
    Stall,
    /// Damage to frames and connections.
    Wire,
    /// Damage to disks, and the consequences.
    Damage,
    /// Damage that nodes must repair.
    BitRot,
    /// Transitions of two-phase commit at apply, on every replica.
    Row,
    /// Transitions of inquiries and takeovers.
    Recovery,
    /// Messages within a group.
    Paxos,
    /// Messages between groups.
    Txn,
    /// Messages between the roles of a node.
    Local,
    /// Votes as sent.
    Vote,
    /// The contents of step batches.
    Batched,
    /// Requests.
    Call,
    /// The commands among the requests.
    Command,
    /// Responses to clients.
    Response,
    /// The refusals among the responses.
    Refusal,
    /// Results of handovers of leadership.
    LeaderHandover,
    /// Results of replacing lost disks.
    Admission,
    /// Results of orders to move shards or accounts.
    Order,
    /// The commands of moves that leaders propose. `Drain` begins an attempt, and `Reopen` gives it up.
    MoveCommand,
    /// The phases that moves enter at their sources.
    MovePhase,
    /// The states of copies that targets report.
    Copy,
    /// Results of orders to change members.
    MemberOrder,
    /// Results of orders to close groups.
    Close,
    /// Changes of members and groups.
    Growth,
    Backup,
    /// Disasters, and what their recoveries have found.
    Disaster,
    /// What the shop has committed, and how its other calls have ended.
    Payment,
    /// The runs in which the shop has committed each kind of payment.
    PaymentSeeds,
    /// What the bookkeeper has read.
    Books,
    /// The runs in which it has read each kind.
    BooksSeeds,
    /// What clients have done with revisions, lifetimes and lists of keys.
    Key,
    /// Timers that fired.
    Timer,
    /// Events logged by roles.
    Event,
}

impl CoverageKind {
    /// Every kind, in the order of the report.
    pub const ALL: [CoverageKind; 35] = [
        CoverageKind::Fault,
        CoverageKind::Point,
        CoverageKind::Stall,
        CoverageKind::Wire,
        CoverageKind::Damage,
        CoverageKind::BitRot,
        CoverageKind::Row,
        CoverageKind::Recovery,
        CoverageKind::Paxos,
        CoverageKind::Txn,
        CoverageKind::Local,
        CoverageKind::Vote,
        CoverageKind::Batched,
        CoverageKind::Call,
        CoverageKind::Command,
        CoverageKind::Response,
        CoverageKind::Refusal,
        CoverageKind::LeaderHandover,
        CoverageKind::Admission,
        CoverageKind::Order,
        CoverageKind::MoveCommand,
        CoverageKind::MovePhase,
        CoverageKind::Copy,
        CoverageKind::MemberOrder,
        CoverageKind::Close,
        CoverageKind::Growth,
        CoverageKind::Backup,
        CoverageKind::Disaster,
        CoverageKind::Payment,
        CoverageKind::PaymentSeeds,
        CoverageKind::Books,
        CoverageKind::BooksSeeds,
        CoverageKind::Key,
        CoverageKind::Timer,
        CoverageKind::Event,
    ];

    pub const fn title(self) -> &'static str {
        match self {
            CoverageKind::Fault => "faults",
            CoverageKind::Point => "crash and pause points",
            CoverageKind::Stall => "stalls of threads",
            CoverageKind::Wire => "frames and connections",
            CoverageKind::Damage => "damage to disks",
            CoverageKind::BitRot => "damage to be repaired",
            CoverageKind::Row => "rows at apply",
            CoverageKind::Recovery => "rows of recovery",
            CoverageKind::Paxos => "messages within a group",
            CoverageKind::Txn => "messages between groups",
            CoverageKind::Local => "messages on a node",
            CoverageKind::Vote => "votes",
            CoverageKind::Batched => "in step batches",
            CoverageKind::Call => "requests",
            CoverageKind::Command => "commands of clients",
            CoverageKind::Response => "answers",
            CoverageKind::Refusal => "refusals",
            CoverageKind::LeaderHandover => "ends of leader handovers",
            CoverageKind::Admission => "ends of admissions",
            CoverageKind::Order => "results of orders to move",
            CoverageKind::MoveCommand => "commands of moves",
            CoverageKind::MovePhase => "phases of moves",
            CoverageKind::Copy => "states of copies",
            CoverageKind::MemberOrder => "results of orders to change members",
            CoverageKind::Close => "results of orders to close",
            CoverageKind::Growth => "members and groups",
            CoverageKind::Backup => "backups and restores",
            CoverageKind::Disaster => "disasters and repairs",
            CoverageKind::Payment => "named payments",
            CoverageKind::PaymentSeeds => "seeds with a committed",
            CoverageKind::Books => "reports, lists and events",
            CoverageKind::BooksSeeds => "seeds that have read",
            CoverageKind::Key => "revisions, lifetimes and lists of keys",
            CoverageKind::Timer => "timers",
            CoverageKind::Event => "events",
        }
    }

    fn names(self) -> Vec<&'static str> {
        let first = |kinds: &'static [(&'static str, u64)]| kinds.iter().map(|(name, _)| *name).collect();
        match self {
            CoverageKind::Fault => FaultKind::ALL.iter().map(|kind| kind.name()).collect(),
            CoverageKind::Point => TrapPoint::all().into_iter().map(TrapPoint::name).collect(),
            CoverageKind::Stall => STALLS.to_vec(),
            CoverageKind::Wire => WIRES.to_vec(),
            CoverageKind::Damage => DAMAGES.to_vec(),
            CoverageKind::BitRot => {
                [&DamageSite::ALL.map(|(_, name)| name)[..], &DamageKind::ALL.map(|(_, name)| name), BIT_ROT].concat()
            }
            CoverageKind::Row => Row::ALL.iter().map(|row| row.name()).collect(),
            CoverageKind::Recovery => RECOVERY_ROWS.to_vec(),
            CoverageKind::Paxos => first(PaxosMessage::KINDS),
            CoverageKind::Txn => first(TxnMessage::KINDS),
            CoverageKind::Local => LocalMessage::KINDS.to_vec(),
            CoverageKind::Vote => VOTES.to_vec(),
            CoverageKind::Batched => BATCHED.to_vec(),
            CoverageKind::Call => first(Call::KINDS),
            CoverageKind::Command => COMMANDS.to_vec(),
            CoverageKind::Response => first(Response::KINDS),
            CoverageKind::Refusal => WHYS.to_vec(),
            CoverageKind::LeaderHandover => LEADER_HANDOVERS.to_vec(),
            CoverageKind::Admission => ADMISSIONS.to_vec(),
            CoverageKind::Order => ORDERS.to_vec(),
            CoverageKind::MoveCommand => first(MoveCommand::KINDS),
            CoverageKind::MovePhase => first(DeparturePhase::KINDS),
            CoverageKind::Copy => COPIES.to_vec(),
            CoverageKind::MemberOrder => MEMBER_ORDERS.to_vec(),
            CoverageKind::Close => CLOSES.to_vec(),
            CoverageKind::Growth => GROWTH.to_vec(),
            CoverageKind::Backup => BACKUPS.to_vec(),
            CoverageKind::Disaster => DISASTERS.to_vec(),
            CoverageKind::Payment => [COMMITS, CALL_EVENTS].concat(),
            CoverageKind::PaymentSeeds => COMMITS.to_vec(),
            CoverageKind::Books => [READINGS, BOOKS].concat(),
            CoverageKind::BooksSeeds => READINGS.to_vec(),
            CoverageKind::Key => KEYS.to_vec(),
            CoverageKind::Timer => Timer::ALL.iter().map(|timer| timer.name()).collect(),
            CoverageKind::Event => Event::ALL.iter().map(|event| event.name()).collect(),
        }
    }
}

/// What cannot occur, with the reason. If one of these counts is not 0, the reason is wrong.
pub const UNREACHABLE: &[(CoverageKind, &str, &str)] = &[
    (CoverageKind::Call, "Grant", "the gateway's, which is no role"),
    (CoverageKind::Response, "Grant", "the gateway's, which is no role"),
    (
        CoverageKind::Row,
        "decide-4",
        "a coordinator proposes a commit on its own yes only, which nothing but a decision takes back",
    ),
    (
        CoverageKind::Row,
        "begin-3",
        "a coordinator proposes each attempt once, and its leader once; late ones come once, too",
    ),
    (
        CoverageKind::Row,
        "begin-5",
        "each attempt is proposed once, and the next of its ballot after its end; of older ballots it is begin-1",
    ),
    (CoverageKind::Row, "resolve-4", "a commit needs this group's yes to that attempt, after which it does not wait"),
    (
        CoverageKind::Row,
        "resolve-11",
        "a commit needs this group's yes to that attempt, which no other attempt replaces (row prepare-10)",
    ),
    (CoverageKind::Row, "bundle-4", "a participant refuses such a bundle before it reaches the log"),
    (CoverageKind::Row, "bundle-end-3", "a commit needs this group's yes, which it keeps until the end"),
    (
        CoverageKind::Row,
        "bundle-end-4",
        "a commit needs this group's yes, and the votes of an open bundle never change",
    ),
    (
        CoverageKind::Event,
        "committed_without_record",
        "a participant never takes effect before its coordinator has decided",
    ),
    (
        CoverageKind::Event,
        "ignore_accepted",
        "a leader asks for a promise first, and nobody accepts more than it has sent",
    ),
    (
        CoverageKind::Event,
        "ignore_non_member",
        "no role sends to another group's replicas, or in the name of another node",
    ),
    (CoverageKind::Event, "ignore_short_sync", "every leader's log begins with what is chosen"),
    (CoverageKind::Copy, "Differs", "a copy equals its shard, which the checker `moves` demands"),
    (CoverageKind::Order, "TooManyMovedAccounts", "the gateway's, which is no role"),
    (CoverageKind::Event, "no_ballot_left", "rounds begin at 0, and each candidacy takes the next one: there are 2^64"),
    (
        CoverageKind::Event,
        "ignore_snapshot",
        "a piece is checked where it is read and on the wire, and a slot has one state",
    ),
    (CoverageKind::Event, "claim_dismissed", "no claim is confirmed, which the checker `stops` demands"),
    (CoverageKind::Event, "fork", "an old copy is only put back if every other voter knows better"),
    (CoverageKind::Event, "no_route", "every group has nodes"),
];

#[derive(Clone, Debug)]
pub struct Coverage {
    counts: Vec<Vec<(&'static str, u64)>>,
}

impl Default for Coverage {
    fn default() -> Coverage {
        let zero = |kind: &CoverageKind| kind.names().into_iter().map(|name| (name, 0)).collect();
        Coverage { counts: CoverageKind::ALL.iter().map(zero).collect() }
    }
}

impl Coverage {
    /// Adds one occurrence.
    ///
    /// # Errors
    /// If the name is unknown: the lists are incomplete.
    pub fn add(&mut self, kind: CoverageKind, name: &str) -> Result<(), String> {
        self.add_many(kind, name, 1)
    }

    /// Adds `times` occurrences.
    ///
    /// # Errors
    /// If the name is unknown: the lists are incomplete.
    pub fn add_many(&mut self, kind: CoverageKind, name: &str, times: u64) -> Result<(), String> {
        let found = self.counts[kind as usize].iter_mut().find(|(other, _)| *other == name);
        let (_, count) = found.ok_or_else(|| format!("`{name}` is not listed among the {}", kind.title()))?;
        *count += times;
        Ok(())
    }

    pub fn merge(&mut self, other: &Coverage) {
        for (own, others) in self.counts.iter_mut().zip(&other.counts) {
            for ((_, count), (_, more)) in own.iter_mut().zip(others) {
                *count += more;
            }
        }
    }

    pub fn count(&self, kind: CoverageKind, name: &str) -> u64 {
        self.counts[kind as usize].iter().find(|(other, _)| *other == name).map_or(0, |(_, count)| *count)
    }

    /// All counts, in the order of the report.
    pub fn iter(&self) -> impl Iterator<Item = (CoverageKind, &'static str, u64)> {
        let rows = CoverageKind::ALL.iter().zip(&self.counts);
        rows.flat_map(|(kind, names)| names.iter().map(|(name, count)| (*kind, *name, *count)))
    }

    /// What can occur but never has.
    pub fn zeros(&self) -> Vec<(CoverageKind, &'static str)> {
        let is_unreachable = |kind, name| UNREACHABLE.iter().any(|(k, n, _)| (*k, *n) == (kind, name));
        self.iter()
            .filter(|(kind, name, count)| *count == 0 && !is_unreachable(*kind, *name))
            .map(|(k, n, _)| (k, n))
            .collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for kind in CoverageKind::ALL {
            writeln!(f, "{}", kind.title())?;
            for (name, count) in &self.counts[kind as usize] {
                let reason = UNREACHABLE.iter().find(|(k, n, _)| (*k, *n) == (kind, name)).map(|(.., why)| *why);
                match reason {
                    Some(why) if *count == 0 => writeln!(f, "{:>14}  {name}: {why}", "-")?,
                    _ => writeln!(f, "{count:>14}  {name}{}", if *count == 0 { "   <- never" } else { "" })?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_added_is_counted_and_what_is_not_is_a_zero() {
        let mut coverage = Coverage::default();
        coverage.add(CoverageKind::Row, "prepare-1").unwrap();
        let mut other = Coverage::default();
        other.add_many(CoverageKind::Row, "prepare-1", 2).unwrap();
        coverage.merge(&other);
        assert_eq!(coverage.count(CoverageKind::Row, "prepare-1"), 3);
        assert!(!coverage.zeros().contains(&(CoverageKind::Row, "prepare-1")));
        assert!(coverage.zeros().contains(&(CoverageKind::Row, "prepare-2")));
        let table = coverage.to_string();
        assert!(table.contains("             3  prepare-1\n") && table.contains("prepare-2   <- never"), "{table}");
    }

    #[test]
    fn a_name_that_is_not_listed_is_an_error() {
        assert!(Coverage::default().add(CoverageKind::Event, "no such event").is_err());
    }

    #[test]
    fn no_list_has_a_name_twice_or_is_empty() {
        for kind in CoverageKind::ALL {
            let names: std::collections::BTreeSet<&str> = kind.names().into_iter().collect();
            assert_eq!(names.len(), kind.names().len(), "{kind:?}");
            assert!(!names.is_empty(), "{kind:?}");
            assert_eq!(CoverageKind::ALL[kind as usize], kind);
        }
    }

    #[test]
    fn every_count_listed_as_unreachable_exists() {
        for (kind, name, _) in UNREACHABLE {
            assert!(kind.names().contains(name), "{kind:?} {name}");
        }
    }
}
