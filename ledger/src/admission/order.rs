//! The order of waiting operations, and the points at which they wait.

use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct, wire_tags};

use crate::shards::AccountRef;

/// A position in a group's queue. Smaller is earlier.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct QueuePosition {
    /// False for freezes, and for reads of an account, which go to the front.
    pub(crate) is_ordinary: bool,
    /// A sequence number, in the order of arrival.
    pub(crate) arrival: u64,
}

wire_struct!(QueuePosition { is_ordinary, arrival });

impl QueuePosition {
    /// Behind all waiting operations.
    pub(crate) const BACK: QueuePosition = QueuePosition { is_ordinary: true, arrival: u64::MAX };
    /// Ahead of all ordinary operations.
    pub(crate) const FRONT: QueuePosition = QueuePosition { is_ordinary: false, arrival: u64::MAX };
}

/// Determines the waiting operations that an operation may not overtake. Without this rule, a stream of small debits
/// could starve a large one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// Its position, or the one that it would get.
    pub(crate) position: QueuePosition,
    /// Whether it would stay in doubt. An operation within the group ends at once, so it cannot delay a waiting read.
    pub(crate) reserves: bool,
}

impl Turn {
    /// A new operation within this group.
    pub(crate) const LOCAL: Turn = Turn { position: QueuePosition::BACK, reserves: false };
    /// A new prepare, or a target's sides of a bundled item.
    pub(crate) const PREPARE: Turn = Turn { position: QueuePosition::BACK, reserves: true };

    pub(crate) fn at(self, position: QueuePosition) -> Turn {
        Turn { position, ..self }
    }
}

/// Why an operation waits at an account. Each reason has its own line, so that a credit does not wait behind a debit
/// that lacks funds.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Obstacle {
    /// It needs the account's lock, and so an account with nothing in doubt.
    InDoubt,
    /// The account is locked, or an earlier operation waits for a lock on it.
    Locked,
    /// A balance rule or an overflow depends on transactions in doubt, or on earlier operations.
    Headroom,
    /// One of its conditions depends on transactions in doubt.
    Condition,
    /// It could break the condition of a transaction in doubt.
    Floor,
}

wire_tags!(Obstacle { 1 => InDoubt, 2 => Locked, 3 => Headroom, 4 => Condition, 5 => Floor });

/// Where an operation waits. Keys or parts with the same hash share a line, which only makes an operation wait for an
/// earlier one.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum WaitPoint {
    Account(AccountRef, Obstacle),
    /// The hash of a key.
    Key(u64),
    /// The hash of a part: for conflicts with a range, and for holds and new accounts.
    Part(u64),
}

impl WaitPoint {
    pub(super) fn of_account(place: AccountRef) -> [WaitPoint; 5] {
        [Obstacle::InDoubt, Obstacle::Locked, Obstacle::Headroom, Obstacle::Condition, Obstacle::Floor]
            .map(|obstacle| WaitPoint::Account(place, obstacle))
    }

    /// Whether an operation waits here because of a bound on this account.
    pub(super) fn is_bound_on(self, account: AccountRef) -> bool {
        matches!(self, WaitPoint::Account(place, Obstacle::Condition | Obstacle::Floor) if place == account)
    }
}

impl Encode for WaitPoint {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            WaitPoint::Account(place, obstacle) => (1u8, (place, obstacle)).encode(out),
            WaitPoint::Key(hash) => (2u8, hash).encode(out),
            WaitPoint::Part(hash) => (3u8, hash).encode(out),
        }
    }
}

impl Decode for WaitPoint {
    fn decode(reader: &mut Reader<'_>) -> Result<WaitPoint, DecodeError> {
        reader.array_of(2)?;
        match reader.uint()? {
            1 => Decode::decode(reader).map(|(place, obstacle)| WaitPoint::Account(place, obstacle)),
            2 => u64::decode(reader).map(WaitPoint::Key),
            3 => u64::decode(reader).map(WaitPoint::Part),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}
