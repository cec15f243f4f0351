//! Recovers a cluster after a group has lost its majority, or cannot apply an entry. The result is a backup.
//!
//! A survivor is never forced to continue: it may lack entries on which other groups have acted, so presumed abort would deny its
//! own commits, and a shard that has left would have two owners (hazard B17). All nodes stop instead. A [`Collector`] turns each
//! surviving replica into a [`Salvage`], and a [`Merge`] turns these into one history. Rows never change, and have the same timestamp
//! in all groups, so that is a set union with these rules:
//!
//! 1. A group is *healthy* if one of its collected replicas could be elected by the collected ones. Its log then has everything that
//!    was chosen, and counts as a whole. Of any other group, only the entries that a replica knows to be chosen are certain.
//! 2. A transaction with a committed row anywhere is committed everywhere. One side of a transfer gives the other; the record of a
//!    name, or the action that a group has prepared, gives the rest. A bundle with both votes known ends by them (hazard B25).
//!    Everything else in doubt is aborted, and its id stays free.
//! 3. The entries that a survivor has only accepted were probably chosen, and acknowledged. Their changes are adopted, unless
//!    something shows that they were not: an id has another outcome, a healthy group is touched and has not prepared it, or the
//!    change does not fit the books. That change and the replica's later ones are dropped.
//! 4. A certain change may depend on a lost one. The missing account or hold is then recreated, a closed account is reopened, a
//!    change that a freeze forbids is marked as forced, and a shortfall is posted from the ledger's suspense account.
//! 5. No guess may take the room that a certain change needs. If an account's totals may come near 2^128, none of its changes is
//!    adopted, and its holds whose ends may be lost are released before it overflows or gets funds.
//! 6. The keys of a shard come from its newest copy, with the writes of the transactions that were completed.
//! 7. Damage is never guessed at. A replica counts up to its first hole in the log, or the first entry that needs a lost row. Its
//!    unreadable rows must be in a backup.
//! 8. A closing is dropped unless the history before it is complete, and so are its kept totals.
//!
//! So nothing that a healthy group has is lost, every ledger balances, and every limit holds. Below [`Plan::exact_until`], the
//! history is that of the old cluster. Every use of the rules 2 to 5 and 8 is a [`Finding`].

mod collect;
mod complete;
mod contest;
mod keys;
mod mend;
mod merge;
mod plan;
mod room;

pub use crate::ledger::salvage::LostRows;
pub use collect::{BackupCollector, Block, Collector, Contents, ReplicaLog, Salvage, Step};
pub use merge::{Finding, Merge, MergeError, Merged, Repair};
pub use plan::{GroupPlan, Plan};
