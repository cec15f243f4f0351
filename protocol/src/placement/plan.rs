//! Plans that move accounts between groups. `actors/src/placer/plan/` computes them.

use std::collections::BTreeMap;

use super::account_locations::{AccountLocator, MOVED_PER_CLUSTER_LIMIT};
use super::map::ShardMap;
use crate::ids::{AccountId, GroupId, ShardId};

/// Maximum number of moves in a plan.
pub const PLAN_LIMIT: usize = MOVED_PER_CLUSTER_LIMIT;

/// One line of a plan.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PlannedMove {
    pub account: AccountId,
    /// The group that it is expected in.
    pub from: GroupId,
    /// The group that gets it.
    pub to: GroupId,
    /// The shard of that group that takes it; `None` leaves the choice until the plan is applied.
    pub host: Option<ShardId>,
}

/// Where accounts are now.
#[derive(Clone, Debug)]
pub struct CurrentPlacement {
    pub map: ShardMap,
    /// The shard of each account that is not in its birth shard.
    pub hosts: BTreeMap<AccountId, ShardId>,
}

impl CurrentPlacement {
    /// A cluster in which no account has moved.
    pub fn new(map: ShardMap) -> CurrentPlacement {
        CurrentPlacement { map, hosts: BTreeMap::new() }
    }

    /// The group of an account; `None` if the id is outside all ranges.
    pub fn group_of(&self, account: AccountId) -> Option<GroupId> {
        self.hosts.owner_of(&self.map, account)
    }
}
