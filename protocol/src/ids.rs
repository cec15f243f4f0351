//! Newtypes for ids and counters, so that mixing them up does not compile.

use std::fmt;
use std::str::FromStr;

use crate::wire::codec::{wire_newtype, wire_struct};
use crate::wire::tolerant::strict_field;

macro_rules! number {
    ($($(#[$doc:meta])* $name:ident($inner:ty) $prefix:literal),+ $(,)?) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<$name, IdError> {
                let digits = text.strip_prefix($prefix).unwrap_or("");
                let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
                let plain = digits.bytes().all(|byte| byte.is_ascii_digit()) && !has_leading_zero;
                match digits.parse() {
                    Ok(number) if plain => Ok($name(number)),
                    _ if $prefix.is_empty() => Err(IdError { text: text.to_owned(), form: "a whole number" }),
                    _ => Err(IdError { text: text.to_owned(), form: concat!("an id such as ", $prefix, "1") }),
                }
            }
        }

        wire_newtype!($name);
        strict_field!($name);
    )+};
}

number! {
    /// One process, with a data directory and a listening address. Written `n1`.
    NodeId(u16) "n",
    /// A set of replicas that runs Multi-Paxos over one log. Written `g1`.
    GroupId(u16) "g",
    /// A replica of a group. Each admission gives a new id, so that ballots are never reused.
    ReplicaId(u32) "r",
    /// The unit of placement: a part of the keyspace that one group owns at an epoch.
    ShardId(u16) "s",
    /// A version of the shard map. It starts at 1, and grows by as much as the generation of any shard does.
    Epoch(u64) "e",
    /// The version of a shard's placement, from 1. It grows when the shard moves, and when accounts move to or from it.
    /// Written `t1`.
    ShardGeneration(u64) "t",
    /// A position in a group's log, from 0. Also used as a length: the number of entries before it.
    Slot(u64) "",
    /// An account of the ledger.
    AccountId(u128) "",
}

/// A text that is not a valid id.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("expected {form}, got `{text}`")]
pub struct IdError {
    text: String,
    form: &'static str,
}

impl GroupId {
    /// No group. Stands for the node itself in requests, and for the whole node in its log, status and metrics. Every
    /// other number can be a group's.
    pub const NONE: GroupId = GroupId(u16::MAX);
}

impl ShardId {
    /// No shard. Stands for the accounts of an account move, which may come from many.
    pub const NONE: ShardId = ShardId(u16::MAX);
}

impl Slot {
    /// The position after this one.
    pub fn next(self) -> Slot {
        Slot(self.0.saturating_add(1))
    }

    /// The position `count` after this one.
    pub fn plus(self, count: usize) -> Slot {
        Slot(self.0.saturating_add(count as u64))
    }

    /// The number of entries between `start` and this position; zero if it is before `start`.
    pub fn distance_from(self, start: Slot) -> usize {
        usize::try_from(self.0.saturating_sub(start.0)).unwrap_or(usize::MAX)
    }
}

/// Whether a text has its hyphens at the positions of a UUID's.
fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

macro_rules! hex_id {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:x})"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<$name, IdError> {
                let wrong = || IdError { text: text.to_owned(), form: "1 to 32 hexadecimal digits, or a UUID" };
                let digits = if is_uuid(text) { text.replace('-', "") } else { text.to_owned() };
                if digits.is_empty() || digits.len() > 32 || digits.starts_with('+') {
                    return Err(wrong());
                }
                u128::from_str_radix(&digits, 16).map($name).map_err(|_| wrong())
            }
        }

        wire_newtype!($name);
        strict_field!($name);
    )+};
}

hex_id! {
    /// The id of a transfer, chosen by the client; permanently unique per debit account. Written in hexadecimal.
    TransferId,
    /// The id of a cluster, decided when it is bootstrapped. Nodes, directories and clients of other clusters are
    /// refused.
    ClusterId,
    /// The random id of a data directory, generated when it is formatted.
    DirectoryId,
    /// The random id of a node's process, generated when it starts.
    ProcessId,
    /// The random id of a replica in a data directory, generated when it is created. If the directory gives up a group
    /// and takes it up again later, the new replica is not taken for the old one.
    Incarnation,
}

impl ClusterId {
    /// The fixed bits of every id that `cluster init` chooses, like the version of a UUID.
    const TAG: u128 = 0xd4ac_0004 << 64;
    const TAG_MASK: u128 = 0xffff_ffff << 64;

    /// The id of a new cluster, from a random number, of which it keeps 96 bits.
    pub const fn tagged(random: u128) -> ClusterId {
        ClusterId((random & !ClusterId::TAG_MASK) | ClusterId::TAG)
    }

    /// Whether it has the fixed bits. The clusters of version 0.3.0 and earlier lack them, and so does the id under
    /// which a recovery writes its backup.
    pub fn is_tagged(self) -> bool {
        self.0 & ClusterId::TAG_MASK == ClusterId::TAG
    }
}

impl Incarnation {
    // The highest bit marks a witness. A replica never changes its kind, so the kind can be part of its id.
    const WITNESS: u128 = 1 << 127;

    /// The id of a new replica, from a random number.
    pub fn new(random: u128, is_witness: bool) -> Incarnation {
        let kind = if is_witness { Incarnation::WITNESS } else { 0 };
        Incarnation((random & !Incarnation::WITNESS).max(1) | kind)
    }

    /// Whether the replica is a witness: it votes and keeps the newest entries, but has no state.
    pub fn is_witness(self) -> bool {
        self.0 & Incarnation::WITNESS != 0
    }

    /// A placeholder for a replica of the same kind that is no longer trusted. No real replica has this id.
    pub fn vacated(self) -> Incarnation {
        Incarnation(self.0 & Incarnation::WITNESS)
    }

    /// Whether this id is a [placeholder](Incarnation::vacated).
    pub fn is_vacant(self) -> bool {
        self == self.vacated()
    }
}

/// A Paxos ballot number. Ballots are ordered by round and then by replica, so no two replicas use the same one.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Ballot {
    /// Grows with each election.
    pub round: u64,
    /// The replica that leads with it, so that no two candidates have the same ballot.
    pub replica: ReplicaId,
}
wire_struct!(Ballot { round, replica });

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.replica)
    }
}

/// A transaction's identity: its id, and its first account as the client wrote it. The same in every retry.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TxnId {
    /// Chosen by the client.
    pub id: TransferId,
    /// The account (a transfer's debit account) under which the id is unique; its group coordinates.
    pub first: AccountId,
}
wire_struct!(TxnId { id, first });

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.first)
    }
}

/// One attempt to commit a transaction. Contains the ballot of the leader that began it, so that a retry never has the
/// identity of an aborted attempt.
///
/// The attempts of one transaction are ordered from oldest to newest. If the shard of its first account moves, another
/// group begins the next attempts, and the ballots of different groups cannot be compared. So the shard's generation is
/// compared first.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Attempt {
    /// The generation of the shard of the transaction's first account.
    pub generation: ShardGeneration,
    /// The group that coordinates the attempt. Votes, acknowledgements and inquiries go there, even if the shard has
    /// moved since.
    pub home: GroupId,
    /// The ballot of the home's leader.
    pub ballot: Ballot,
    /// The number of the attempt among those of that leader.
    pub number: u64,
}
wire_struct!(Attempt { generation, home, ballot, number });
strict_field!(Ballot, TxnId, Attempt);

/// One target's part of a bundle. The parts of a bundle differ only in their target.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct BundleId {
    /// The group that owns the ids of the items, decides them, and answers the clients.
    pub home: GroupId,
    /// The group that reserves and posts the sides in this part.
    pub target: GroupId,
    /// The ballot of the home's leader.
    pub ballot: Ballot,
    /// The number of the bundle among those of that leader.
    pub number: u64,
}
wire_struct!(BundleId { home, target, ballot, number });

impl BundleId {
    /// Represents the bundle as an attempt, for lists of the transactions in progress.
    pub fn as_attempt(self) -> Attempt {
        Attempt { generation: ShardGeneration(0), home: self.home, ballot: self.ballot, number: self.number }
    }
}

impl fmt::Display for BundleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}->{} {}#{}", self.home, self.target, self.ballot, self.number)
    }
}

/// A move of a shard, or of some accounts, to another group.
///
/// Only the owner of a shard begins a move, so the ids of a shard's moves sort in the order in which they began.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct MoveId {
    /// The shard; [`ShardId::NONE`] for a move of accounts.
    pub shard: ShardId,
    /// The shard's generation before the move; 0 for a move of accounts.
    pub generation: ShardGeneration,
    /// The group that the data leaves. It decides whether the move commits.
    pub source: GroupId,
    /// The slot of the order in that group's log.
    pub slot: Slot,
    /// For a move of accounts: the number of its order; otherwise 0.
    pub order: u64,
}
wire_struct!(MoveId { shard, generation, source, slot, order });

impl MoveId {
    /// Whether it moves accounts, instead of a shard.
    pub fn is_account_move(self) -> bool {
        self.shard == ShardId::NONE
    }
}

impl fmt::Display for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_account_move() {
            write!(f, "accounts of order {} of {}#{}", self.order, self.source, self.slot)
        } else {
            write!(f, "{} {} of {}#{}", self.shard, self.generation, self.source, self.slot)
        }
    }
}

/// The destination of a response: a connection of the gateway, and the request on it. Only valid on its own node.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Origin {
    pub connection: u64,
    /// The client's correlation id.
    pub correlation: u64,
}

/// The position of a command in the log.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct CommandRef {
    pub slot: Slot,
    /// The index of the command in the entry, from 0.
    pub index: u32,
}
wire_struct!(CommandRef { slot, index });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_as_digits_or_as_a_uuid() {
        let read = |text: &str| text.parse::<TransferId>().ok();
        let id = TransferId(0x01a2_9a9f_e29c_de22_9e3c_f568_8bc6_991d);
        assert_eq!(read("01a29a9f-e29c-de22-9e3c-f5688bc6991d"), Some(id));
        assert_eq!((read(&id.to_string()), read("2A")), (Some(id), Some(TransferId(42))));
        for wrong in
            ["", "+1", "-", "2-a", "01a29a9fe29c-de22-9e3c-f5688bc6991d", "+1a29a9f-e29c-de22-9e3c-f5688bc6991d"]
        {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
