//! Inspects, changes and audits a running Drachma cluster. The administrative commands of `drachma` are built on it.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use drachma_admin::health::Health;
//! use drachma_admin::{Admin, member, shard};
//! use drachma_client::Client;
//! use drachma_protocol::ids::NodeId;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // The client's user needs the role `operator`.
//! let admin = Admin::new(Client::connect("127.0.0.1:7101").await?, Duration::from_secs(2));
//!
//! for finding in Health::take(&admin).await.findings() {
//!     println!("{}: {}", finding.kind, finding.detail);
//! }
//!
//! // Replace n3 with n10 in all its groups.
//! let mut plan = member::Plan::replace(&admin, NodeId(3), NodeId(10)).await?;
//! plan.execute(&admin, |waiting| println!("{waiting}")).await?;
//!
//! // Give all groups the same number of shards.
//! let mut plan = shard::Plan::balance(&admin, &[]).await?;
//! println!("{} shards will move", plan.steps().len());
//! plan.execute(&admin, shard::Pace::default(), |_| {}).await?;
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | see replicas, leaders and problems | [`replicas`], [`health`] |
//! | list or move shards | [`shard`] |
//! | move accounts that pay each other together | [`reshard`] |
//! | add, remove or replace replicas; drain a node; replace a disk | [`member`] |
//! | add or remove a group; end a quarantine | [`group`] |
//! | list or remove nodes | [`node`] |
//! | transfer a leadership | [`leader`] |
//! | check that replicas agree and money is conserved | [`audit`] |
//! | read a log as transaction records | [`replay`] |
//!
//! # Plan, then execute
//!
//! Planning only reads, so a plan that is not executed is a dry run. It refuses what cannot work before anything has changed.
//! Executing sends the orders, and waits until the cluster has completed them. It has no deadline, because copying can take
//! hours; a callback reports the progress several times a second.
//!
//! # Cancellation
//!
//! Any future may be dropped at any time. Orders that were sent still take effect, and the plan's steps show how far it got.
//! To continue, also after an error or in another process, plan again with the same arguments: the new plan contains only the
//! remaining work.
//!
//! # Errors
//!
//! [`Error`] has a variant for each cause. [`Error::kind`] tells whether the request was invalid or refused, or the cluster
//! unavailable. Surveys such as [`Health::take`](health::Health::take) do not fail: they report what the nodes that respond know.
//!
//! # Runtime
//!
//! Call everything in the client's tokio runtime. All futures are [`Send`] if their callbacks are, so they can be spawned.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod admin;
pub mod audit;
mod checks;
mod error;
mod estimate;
pub mod group;
mod guests;
pub mod health;
pub mod leader;
pub mod member;
pub mod node;
pub mod replay;
pub mod replicas;
pub mod reshard;
pub mod shard;
mod standing;
mod text;
mod waiting;

pub use admin::{Admin, FullReplicas};
pub use error::{Error, ErrorKind};
pub use standing::{Role, Standing};
pub use waiting::{CatchUp, Waiting};

#[cfg(test)]
mod tests;
