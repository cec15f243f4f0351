//! Plans and executes moves of single accounts.
//!
//! To make a plan, pass [`current_placement`] and a [`sample()`] to the
//! [planner](drachma_actors::placer::plan::reshard). To apply one, [`check`] it, take a [`PlanReview`], and submit
//! its [event](PlanReview::event). The next review shows what has moved, and why the rest has not.

mod review;
mod sample;
mod stop;

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::client::MapDone;
use drachma_protocol::placement::plan::{CurrentPlacement, PlannedMove};

pub use review::{PlanReview, StayReason};
pub use sample::sample;
pub use stop::{stop, stop_waiting};

use crate::shard::ShardSurvey;
use crate::text::list;
use crate::{Admin, Error, account_locations};

/// Where all accounts are.
///
/// # Errors
/// If a group with shards has no leader.
pub async fn current_placement(admin: &Admin) -> Result<CurrentPlacement, Error> {
    let mut survey = ShardSurvey::take(admin).await;
    let owners = survey.map().owners.iter().copied().collect();
    survey.await_leaders(admin, owners).await.map_err(Error::NoLeader)?;
    locate(admin, &survey).await
}

/// The locations of all accounts, except for those that have moved into a group without a leader.
pub(crate) async fn locate(admin: &Admin, survey: &ShardSurvey) -> Result<CurrentPlacement, Error> {
    let map = survey.map().clone();
    let mut lists = Vec::new();
    let hosting =
        map.owners.iter().zip(&map.moved_accounts).filter(|(_, tally)| tally.count > 0).map(|(group, _)| *group);
    for group in hosting.collect::<BTreeSet<_>>() {
        if let Some(leader) = survey.leader(group) {
            lists.extend(account_locations::lists(&admin.client, leader, group, admin.timeout).await?);
        }
    }
    Ok(CurrentPlacement { hosts: account_locations::hosts(&map, lists), map })
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MoveField {
    Account,
    /// Its present group.
    From,
    /// Its new group.
    To,
    /// Its new shard.
    Host,
}

/// A move that cannot work in this cluster, wherever its account is.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidMove {
    pub index: usize,
    pub field: MoveField,
    pub message: String,
}

/// Checks that the accounts, groups and shards of a plan can exist in the cluster of this map.
///
/// # Errors
/// The first mistake.
pub fn check(map: &MapDone, moves: &[PlannedMove]) -> Result<(), InvalidMove> {
    let groups: BTreeSet<GroupId> = map.groups.iter().map(|members| members.group).collect();
    let shards = &map.map;
    let owners: BTreeSet<_> = map.map.owners.iter().collect();
    let unknown = |group| format!("there is no group {group} with accounts; the groups are {}", list(&groups));
    for (index, PlannedMove { account, from, to, host }) in moves.iter().copied().enumerate() {
        let (field, message) = match host {
            _ if shards.shard_of(account).is_none() => {
                (MoveField::Account, format!("{account} is outside the configured ranges"))
            }
            _ if shards.layout.is_reserved(account) => {
                (MoveField::Account, "a shard's reserved account cannot move".to_owned())
            }
            _ if !groups.contains(&to) => (MoveField::To, unknown(to)),
            // A source that was removed only makes the line stale.
            _ if !groups.contains(&from) && !map.closed.contains(&from) => (MoveField::From, unknown(from)),
            _ if !owners.contains(&to) => {
                (MoveField::To, format!("{to} has no shard that could take an account; move one there first"))
            }
            Some(host) if shards.ownership(host).is_none() => {
                let last = ShardId(shards.owners.len() as u16 - 1);
                (MoveField::Host, Error::NoSuchShard { shard: host, last }.to_string())
            }
            _ => continue,
        };
        return Err(InvalidMove { index, field, message });
    }
    Ok(())
}
