//! Orders operations by age and queue position.

use drachma_protocol::ids::{Age, TxnId};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

/// The age of an operation; smaller is older. The transaction's identity makes it unique.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct TxnAge {
    /// Assigned once, and kept in retries.
    pub(crate) age: Age,
    /// Breaks ties.
    pub(crate) txn: TxnId,
}

wire_struct!(TxnAge { age, txn });

/// The kind of a waiting operation, which determines its priority.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) enum PriorityClass {
    /// A read, which waits until nothing in its account is in doubt.
    Read,
    Prepare,
    /// An operation within this group.
    Local,
}

impl Encode for PriorityClass {
    fn encode(&self, out: &mut Vec<u8>) {
        (*self as u8).encode(out);
    }
}

impl Decode for PriorityClass {
    fn decode(reader: &mut Reader<'_>) -> Result<PriorityClass, DecodeError> {
        match reader.uint()? {
            0 => Ok(PriorityClass::Read),
            1 => Ok(PriorityClass::Prepare),
            2 => Ok(PriorityClass::Local),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct QueuePosition {
    pub(crate) class: PriorityClass,
    /// A sequence number, in the order of arrival.
    pub(crate) arrival: u64,
}

wire_struct!(QueuePosition { class, arrival });

/// The waiting operations that an operation may not overtake. Without this rule, a stream of small debits could starve
/// a large one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitersAhead {
    /// All: for a new operation within this group.
    All,
    /// All prepares, and older operations within this group: for a new prepare.
    Older(TxnAge),
    /// The operations before this position in the queue: for an operation that is itself waiting.
    Before(QueuePosition),
}
