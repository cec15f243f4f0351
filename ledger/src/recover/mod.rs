//! Recovers a cluster after a group has lost its majority, has been rolled back, or cannot apply an entry. The result
//! is a backup.
//!
//! A survivor is never forced to continue: it may lack entries on which other groups have acted, so presumed abort
//! would deny its own commits, and a shard that has left would have two owners. All nodes stop instead. A
//! [`Collector`] turns each surviving replica into a [`Salvage`], and a [`Merge`] turns these into one history. Rows
//! never change, and have the same timestamp in all groups, so the merge sees one transaction after the other. It keeps
//! each of them whole, or leaves it out:
//!
//! 1. A group is *healthy* if its collected replicas could elect one that has every entry known to be chosen,
//!    without the votes of recognised old copies. The lowest watermark of the other groups is the *cut*, unless a
//!    backup reaches further. Everything below the cut is kept (`plan`).
//! 2. One side of a transfer gives the other. The record of a name, or a transaction that a group has prepared, gives
//!    its other rows (`draft`). The targets of a bundle only have their own sides, so the record also completes a
//!    payment that one of them still holds, even below the cut. Votes alone decide nothing.
//! 3. A later commit is kept if it has all the effects that its footprint counts, if the names that it requires and the
//!    values that it builds on are kept, and if the accounts' rules allow it. Its other conditions are not checked
//!    again. Rejections and cancellations stay (`merge`).
//! 4. An entry that a survivor has only accepted was probably chosen, and acknowledged. It counts unless something
//!    shows that it was not, and then that replica's later entries do not count either (`evidence`).
//! 5. The keys of a shard come from its newest copy, without the writes of the transactions that are left out. A key
//!    whose earlier value is unknown is removed (`keys`).
//! 6. Damage is never guessed at. A replica counts up to its first hole in the log, or the first entry that needs a
//!    lost row. Its unreadable rows must be in a backup (`collect`).
//!
//! # Invariants
//!
//! - Nothing is invented: every row of the result has survived, or follows from data that has.
//! - Everything before the safe date that the merge returns is kept, even if all disks are old copies.
//! - Debits equal credits, because every kept transfer has both sides.
//! - A transaction that is left out has no outcome, so its client can send it again. It is reported as a
//!   [`RecoveryFinding`].
//!
//! Salvages come from damaged disks, so contradictions in them are errors. Assertions only check the merge's own logic.

mod collect;
mod draft;
mod evidence;
mod finding;
mod keys;
mod merge;
mod plan;

pub use crate::salvage::{LostRows, SalvagedRow};
pub use collect::{
    ApplyStep, BackupCollector, Collector, KnownLogMarks, ReplicaLog, Salvage, SalvageBlock, SalvagedState,
};
pub use finding::{NamedAccount, OmissionCause, OmittedTransaction, RecoveryFinding};
pub use merge::{Merge, MergeError, MergeOutput, ResendDates};
pub use plan::{GroupPlan, GroupRollback, RecoveryPlan};
