//! The coordinator: begins, decides and completes transactions whose first account or key its group owns.
//!
//! Inputs: clients' commands across groups; `Serve`, `Follow` and `Events` from its own
//! node; `Vote`, `Resolved`, `Inquire`, `ProbeReply` and `Redirect` from other groups. Outputs: `Propose` to the
//! leader, once per turn; `Prepare`, `Resolve` and `Probe` to participants; responses to clients.
//!
//! All of its state can be rebuilt from the group's log. After a crash its successor gets the records in
//! [`Serve`](crate::role::local::Serve); see the tables in [`recovery`].
//!
//! A request enters through [`intake`], and waits in [`requests`] for its results. [`serving`] begins its attempts,
//! [`asking`] requests their votes, [`votes`] counts them, and [`decisions`] announces the verdicts. Raw transfers
//! and plain payments usually go in [`bundles`].

mod asking;
mod bundle_builder;
mod bundles;
mod decisions;
mod expiry;
mod intake;
mod lanes;
mod large;
mod peers;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod probes;
mod queues;
mod recovery;
mod requests;
mod serving;
mod votes;

use crate::two_phase_commit::role::GroupRole;
use serving::ServingCoordinator;

pub use recovery::ROWS as RECOVERY_ROWS;

/// The coordinator of a group, on one node. Active only while its node leads the group.
pub type Coordinator = GroupRole<ServingCoordinator>;
