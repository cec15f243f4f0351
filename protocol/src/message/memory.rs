//! Memory and disk pressure of nodes and groups, as reported to leaders and operators.

use serde::{Deserialize, Serialize};

use crate::model::{Operation, Transaction};
use crate::wire::codec::{Encode, wire_tags};

/// The most bytes of name, note and labels with which a transaction may use a reserve. A capture or a freeze with all
/// the metadata that HTTP allows has less.
const RESERVE_RECORD_LIMIT: usize = 32 * 1024;

/// How short a node or a group is of memory or disk space.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum Pressure {
    /// It has enough of both.
    #[default]
    None,
    /// It refuses new work, but still accepts the writes that free space.
    Full,
    /// Even those would use up a disk. The rest is kept for elections, backups, operators and freezes.
    Exhausted,
}
wire_tags!(Pressure { 1 => None, 2 => Full, 3 => Exhausted });

impl Pressure {
    /// Whether new work is refused.
    pub fn is_full(self) -> bool {
        self >= Pressure::Full
    }

    /// Whether a transaction must wait until there is capacity. The others are charged to their user's share of the
    /// reserve.
    pub fn refuses(self, transaction: &Transaction) -> bool {
        match self {
            Pressure::None => false,
            _ if transaction.naming.encoded_len() + transaction.labels.encoded_len() > RESERVE_RECORD_LIMIT => true,
            Pressure::Full => transaction.takes_memory(),
            Pressure::Exhausted => {
                // Each further account or deleted key would take space, too.
                let others = transaction.operations.iter().filter(|operation| !matches!(operation, Operation::Put(_)));
                !transaction.is_freeze() || others.count() > 4
            }
        }
    }
}

/// Whether an amount has reached four fifths of its limit, where operators are warned.
pub fn is_near_limit(used: u64, limit: u64) -> bool {
    u128::from(used) * 5 >= u128::from(limit) * 4
}

/// A group's open holds. One between two groups counts half in each.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HoldsStatus {
    /// Their number.
    pub open: u64,
    /// `[limits] holds`; 0 for no limit.
    pub limit: u64,
    /// The ledger with the most, while the group [is near](is_near_limit) its limit.
    pub ledger: Option<u32>,
}

/// The numbers of a group's ledgers that count towards [`LEDGERS_LIMIT`](crate::model::LEDGERS_LIMIT). They never fall.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct LedgersStatus {
    /// Those in which it has ever had an account.
    pub with_accounts: u64,
    /// Those with closed periods, in the whole cluster.
    pub with_closings: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct MemoryStatus {
    /// Its budget in bytes.
    pub budget: u64,
    /// Its resident bytes, without the page cache.
    pub resident: u64,
    /// Whether it has asked its groups to refuse writes that take memory.
    pub is_full: bool,
}
