//! The coordinator: begins, decides and completes transactions whose first account or key its group owns.
//!
//! Inputs: clients' commands across groups; `Serve`, `Follow` and `Events` from its own
//! node; `Vote`, `Resolved`, `Inquire`, `ProbeReply` and `Redirect` from other groups. Outputs: `Propose` to the
//! leader, once per turn; `Prepare`, `Resolve` and `Probe` to participants; responses to clients.
//!
//! All of its state can be rebuilt from the group's log. After a crash its successor gets the records in
//! [`Serve`](crate::message::local::Serve); see the table in [`recovery`](super::recovery).

mod attempt;
mod bundles;
mod decisions;
mod expiry;
mod intake;
mod large;
mod peers;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod probes;
mod queues;
mod requests;
mod serving;

use super::role::GroupRole;
use serving::ServingCoordinator;

#[cfg(test)]
pub(crate) use attempt::merge_replies;
pub(crate) use bundles::bundle_verdicts;
#[cfg(test)]
pub(crate) use serving::owns_left_key;

/// The coordinator of a group, on one node. Active only while its node leads the group.
pub type Coordinator = GroupRole<ServingCoordinator>;
