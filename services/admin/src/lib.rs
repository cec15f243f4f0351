//! Inspects, changes and audits a running Drachma cluster. The administrative commands of `drachma` are built on it.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use drachma_admin::event::{EventWatcher, FollowUntil};
//! use drachma_admin::health::Health;
//! use drachma_admin::{Admin, member, shard};
//! use drachma_client::Client;
//! use drachma_protocol::ids::NodeId;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // The client's user needs the permission `operate`.
//! let admin = Admin::new(Client::connect("127.0.0.1:7101").await?, Duration::from_secs(2));
//!
//! for finding in Health::take(&admin).await.findings() {
//!     println!("{}: {}", finding.kind, finding.detail);
//! }
//!
//! // Replace n3 with n10 in all its groups.
//! if let Some(request) = member::MembershipPlan::replace(&admin, NodeId(3), NodeId(10)).await?.event() {
//!     let mut watcher = EventWatcher::submit(&admin, request).await?;
//!     watcher.follow(&admin, FollowUntil::Ended, |now| println!("{} groups have changed", now.event().done())).await?;
//! }
//!
//! // Give all groups the same number of shards, and do not wait for that.
//! if let Some(request) = shard::ShardMovePlan::balance(&admin, &[]).await?.event() {
//!     println!("event {}", EventWatcher::submit(&admin, request).await?.event().number);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | see replicas, leaders and problems | [`replicas`], [`health`] |
//! | see what transactions across groups wait for | [`in_doubt`] |
//! | list or move shards | [`shard`] |
//! | move accounts that pay each other together | [`reshard`] |
//! | add, remove or replace replicas; drain a node; replace a disk | [`member`] |
//! | add or remove a group; end a quarantine | [`group`] |
//! | submit, follow, pause or cancel such a change | [`event`] |
//! | change settings; mark nodes; replace a lost placement group | [`placement`] |
//! | list or remove nodes; see their rates and latencies | [`node`] |
//! | read or change the access list | [`access`] |
//! | hand over a leadership | [`leader`] |
//! | see software and format versions; finalize an upgrade | [`upgrade`] |
//! | restart nodes one at a time | [`restart`] |
//! | check that replicas agree and money is conserved | [`audit`] |
//! | read a log as transaction records | [`replay`] |
//! | find the names of accounts by their numbers | [`names`] |
//!
//! # Plan, then submit
//!
//! Planning only reads, so a plan that is not submitted is a dry run. It refuses what cannot work before anything has
//! changed. A plan yields an [event], which the cluster's placement group executes. Following it has no deadline,
//! because copying can take hours; a callback reports the progress several times a second.
//!
//! # Cancellation
//!
//! Any future may be dropped at any time. A submitted event continues. To follow it again, also in another process, use
//! its number, or plan again with the same arguments: the submission then finds the open event, or begins one for the
//! remaining work.
//!
//! # Errors
//!
//! [`Error`] has a variant for each cause. [`Error::kind`] tells whether the request was invalid or refused, or the
//! cluster unavailable. Surveys such as [`Health::take`](health::Health::take) do not fail: they report what the nodes
//! that respond know.
//!
//! # Runtime
//!
//! Call everything in the client's tokio runtime. All futures are [`Send`] if their callbacks are, so they can be
//! spawned.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod access;
mod account_locations;
mod admin;
pub mod audit;
mod checks;
mod error;
mod estimate;
pub mod event;
pub mod group;
pub mod health;
pub mod in_doubt;
pub mod leader;
pub mod member;
pub mod names;
pub mod node;
pub mod placement;
mod placement_client;
pub mod replay;
pub mod replicas;
pub mod reshard;
pub mod restart;
pub mod shard;
mod text;
pub mod upgrade;

pub use admin::{Admin, FullReplicas};
pub use drachma_protocol::model::{MemberRole as Role, MemberState};
pub use error::{Error, ErrorKind};
pub use text::{bytes, count, list};

#[cfg(test)]
mod tests;
