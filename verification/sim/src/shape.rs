//! The shape of a simulated cluster: its nodes, groups and shards.

use drachma_ledger::{Genesis, LedgerLimits};
use drachma_protocol::ids::{AccountId, ClusterId, GroupId, NodeId};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::layout::{AccountRange, HashLayout, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Span, Timestamp};

use crate::draw::{between, pick};

/// In range mode, the number of ids per group beyond the initial accounts, where clients create accounts.
const FRESH_IDS_PER_GROUP: u64 = 4_000_000;
/// In hash mode, any group owns at least one of this many consecutive ids.
const STRIDE: u64 = 256;

/// A cluster before its first start.
#[derive(Clone, Debug)]
pub struct ClusterShape {
    /// Every data group with its nodes.
    pub groups: Vec<(GroupId, Vec<NodeId>)>,
    /// Whether it is bootstrapped with a placement group.
    pub has_placement: bool,
    /// The number of zones, over which the first nodes are spread in turn; 0 for none.
    pub zones: u16,
    /// The zone that is preferred for leaders. Only a [`Plan`](crate::plan::Plan) draws it.
    pub leader_zone: Option<u16>,
    /// 1 if the last node of each group of three or more is a witness, otherwise 0.
    pub witnesses: usize,
    /// Nodes that begin without a replica. The last one must join first.
    pub spares: Vec<NodeId>,
    /// The owner of each account and key.
    pub map: ShardMap,
    /// Accounts 1 to this number exist from the start.
    pub accounts: u64,
    /// Their initial balance.
    pub initial_balance: u128,
    /// The clusters from whose backups it is restored; see [`Genesis::ancestors`].
    pub ancestors: Vec<(ClusterId, Timestamp)>,
    /// The limits used by apply.
    pub limits: LedgerLimits,
    /// Heartbeat interval of a leader.
    pub heartbeat: Span,
    /// Time without a heartbeat after which a leader is suspected.
    pub leader_timeout: Span,
    /// How long a group that owes another one a response may be silent before it is probed.
    pub probe_after: Span,
    /// Time after which a participant inquires about a transaction in doubt.
    pub inquire_after: Span,
    /// Log growth between two snapshots of a replica, in bytes.
    pub snapshot_every: u64,
    /// The base limit of open holds, or 0 for no limit. Each leader enforces one, two or three times this number.
    pub holds: u64,
    /// The percent of the time in which a node lacks memory, until the faults end. Its disk is full half as often.
    pub lacks_memory: u64,
    /// The age at which old values of keys are erased, in seconds; 0 for never.
    pub erasure: u64,
    /// The number of parts into which a ledger splits each table; a file of rows has one page per part. It is small
    /// here, because a run has few rows, and a thousand empty parts would only slow down each start of a replica.
    pub parts: usize,
}

impl ClusterShape {
    /// A cluster of `groups` groups with three or five replicas each, on separate or shared nodes.
    pub fn draw(rng: &mut Rng, groups: u16) -> ClusterShape {
        let replicas = pick(rng, &[3, 3, 3, 5]);
        // Each group on its own nodes; all groups on the same nodes; or something in between.
        let nodes = pick(rng, &[groups * replicas, groups * replicas, replicas, replicas + 2]);
        let members = |group: u16| (0..replicas).map(|n| NodeId((group * replicas + n) % nodes + 1)).collect();
        let accounts = between(rng, 12, 60);
        let heartbeat = between(rng, 30, 80);
        ClusterShape {
            groups: (0..groups).map(|group| (GroupId(group + 1), members(group))).collect(),
            has_placement: false,
            zones: 0,
            leader_zone: None,
            witnesses: 0,
            spares: Vec::new(),
            map: shard_map(rng, groups, accounts),
            accounts,
            initial_balance: u128::from(between(rng, 5, 200)),
            ancestors: Vec::new(),
            limits: limits(rng),
            heartbeat: Span::from_millis(heartbeat),
            leader_timeout: Span::from_millis(heartbeat * between(rng, 4, 7)),
            probe_after: Span::from_millis(between(rng, 20, 300)),
            // Either early enough to reach a paused leader that does not know of its successor, or as late as in
            // production.
            inquire_after: Span::from_millis(if rng.chance(30) {
                between(rng, 20, 100)
            } else {
                between(rng, 100, 1000)
            }),
            snapshot_every: pick(rng, &[2 << 10, 8 << 10, 32 << 10, 128 << 10, u64::MAX]),
            holds: 0,
            lacks_memory: 0,
            erasure: 0,
            parts: 1,
        }
    }

    /// Keeps only this many groups, with this many replicas each; the remaining groups take over the shards of the
    /// others.
    pub fn restrict(&mut self, groups: usize, replicas: usize) {
        let left = groups.clamp(1, self.groups.len());
        self.groups.truncate(left);
        for (_, nodes) in &mut self.groups {
            nodes.truncate(replicas.max(1));
        }
        for owner in &mut self.map.owners {
            *owner = self.groups[usize::from(owner.0 - 1) % left].0;
        }
    }

    /// Every node once, in order.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.groups.iter().flat_map(|(_, nodes)| nodes.iter().copied()).collect();
        nodes.extend(&self.spares);
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    pub fn groups_on(&self, node: NodeId) -> Vec<GroupId> {
        self.groups.iter().filter(|(_, nodes)| nodes.contains(&node)).map(|(group, _)| *group).collect()
    }

    pub fn members(&self, group: GroupId) -> &[NodeId] {
        self.groups.iter().find(|(g, _)| *g == group).map_or(&[], |(_, nodes)| nodes)
    }

    /// The cluster map with which all nodes begin.
    pub fn cluster(&self) -> ClusterMap {
        let bootstrap_fact = |(group, nodes): &(GroupId, Vec<NodeId>)| {
            let full = nodes.len() - self.witnesses.min(nodes.len().saturating_sub(1) / 2);
            GroupFact::bootstrap(*group, nodes.clone(), nodes[full..].to_vec())
        };
        let mut map = ClusterMap::bootstrap(
            self.nodes()
                .into_iter()
                .filter(|node| Some(node) != self.spares.last())
                .map(|node| (node, node.to_string())),
            self.groups.iter().map(bootstrap_fact),
        );
        for fact in &mut map.nodes {
            fact.zone = self.zone(fact.node);
        }
        if let Some(zone) = self.leader_zone {
            map.record_configured_zones(&[format!("z{zone}")]);
        }
        if self.has_placement { map.with_placement_group() } else { map }
    }

    /// The zone of a node. Only founders have one.
    pub fn zone(&self, node: NodeId) -> Option<String> {
        let is_founder = Some(&node) != self.spares.last() && self.nodes().contains(&node);
        let zone = node.0.checked_rem(self.zones).filter(|_| is_founder)?;
        Some(format!("z{zone}"))
    }

    /// The initial state of a group.
    pub fn genesis(&self, group: GroupId) -> Genesis {
        Genesis {
            group,
            map: self.map.clone(),
            accounts: self.accounts,
            initial_balance: self.initial_balance,
            limits: self.limits,
            ancestors: self.ancestors.clone(),
        }
    }

    /// An id beyond the initial accounts that belongs to a group, different for each `number` below 15,000.
    pub fn fresh_account(&self, group: GroupId, number: u64) -> AccountId {
        let index = self.groups.iter().position(|(g, _)| *g == group).unwrap_or(0) as u64;
        let first = u128::from(self.accounts + FRESH_IDS_PER_GROUP * index + 1 + number * STRIDE);
        let mut ids = (first..first + u128::from(STRIDE)).map(AccountId);
        ids.find(|id| self.map.owner_of(*id) == Some(group)).unwrap_or(AccountId(first))
    }
}

/// Usually the default limits; sometimes so small that clients reach them.
fn limits(rng: &mut Rng) -> LedgerLimits {
    let mut limits = LedgerLimits::default();
    if rng.chance(30) {
        limits.waiting = pick(rng, &[2, 8, 64]);
    }
    if rng.chance(30) {
        limits.in_doubt_per_group = pick(rng, &[1, 4, 32]);
    }
    limits
}

fn shard_map(rng: &mut Rng, groups: u16, accounts: u64) -> ShardMap {
    let hash = rng.chance(30);
    // In range mode, every shard has an account.
    let most = if hash { 64 } else { accounts.min(64) };
    let shards = pick(rng, &[u64::from(groups), u64::from(groups) * 2, most]) as u16;
    let mut owners: Vec<GroupId> = (0..shards).map(|shard| GroupId(shard % groups + 1)).collect();
    if hash {
        return ShardMap::new(Layout::Hash(HashLayout { shards, locality_bits: pick(rng, &[0, 0, 1, 2]) }), owners);
    }
    let bound = |shard: u16| u128::from(accounts * u64::from(shard) / u64::from(shards));
    let range = |shard| AccountRange { first: AccountId(bound(shard) + 1), last: AccountId(bound(shard + 1)) };
    let mut ranges: Vec<AccountRange> = (0..shards).map(range).collect();
    for group in 0..groups {
        let first = u128::from(accounts + FRESH_IDS_PER_GROUP * u64::from(group) + 1);
        ranges.push(AccountRange {
            first: AccountId(first),
            last: AccountId(first + u128::from(FRESH_IDS_PER_GROUP) - 1),
        });
        owners.push(GroupId(group + 1));
    }
    ShardMap::new(Layout::Range(ranges), owners)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_account_has_an_owner_and_every_group_its_nodes() {
        for seed in 0..50 {
            let shape = ClusterShape::draw(&mut Rng::new(seed), 3);
            assert_eq!(shape.groups.len(), 3);
            for (group, nodes) in &shape.groups {
                assert!([3, 5].contains(&nodes.len()));
                assert!(nodes.iter().all(|node| shape.groups_on(*node).contains(group)));
            }
            for account in 1..=shape.accounts {
                let owner = shape.map.owner_of(AccountId(u128::from(account)));
                assert!(owner.is_some_and(|group| !shape.members(group).is_empty()), "account {account}, seed {seed}");
            }
            assert!(shape.leader_timeout >= Span(shape.heartbeat.0 * 3));
        }
    }

    #[test]
    fn a_restricted_shape_has_an_owner_for_every_account() {
        let mut shape = ClusterShape::draw(&mut Rng::new(4), 3);
        shape.restrict(2, 2);
        assert_eq!(shape.groups.iter().map(|(_, nodes)| nodes.len()).collect::<Vec<_>>(), [2, 2]);
        for account in 1..=shape.accounts {
            let owner = shape.map.owner_of(AccountId(u128::from(account)));
            assert!(owner.is_some_and(|group| !shape.members(group).is_empty()), "account {account}");
        }
    }
}
