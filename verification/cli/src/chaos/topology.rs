//! Changes members and groups of a cluster of processes, as an operator would. Faults may lose any request, so each is
//! repeated until the nodes' maps show its effect.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{ClusterCall, MembersCall};
use drachma_protocol::message::moves::{Destination, MoveAction, MoveOrder};
use drachma_protocol::message::operator::{MoveCall, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupStage};
use tokio::task::JoinSet;

use super::effects::FaultEvidence;
use super::leaders::Leaders;

/// Interval at which each node is asked for its map.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before a request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct TopologyChanges {
    operator: Operator,
    // Each ends when its change is in the map.
    tasks: JoinSet<FaultEvidence>,
    /// The effects of the tasks that have ended.
    pub(super) effects: BTreeSet<FaultEvidence>,
    // Dropping it ends the polling.
    polls: JoinSet<()>,
}

#[derive(Clone)]
struct Operator {
    client: Client,
    leaders: Leaders,
    /// The cluster maps of all nodes, merged.
    map: Arc<Mutex<ClusterMap>>,
}

impl TopologyChanges {
    /// Starts from the map that the cluster was bootstrapped with.
    pub(super) fn new(initial_map: ClusterMap, client: Client, leaders: Leaders) -> TopologyChanges {
        let operator = Operator { client, leaders, map: Arc::new(Mutex::new(initial_map)) };
        TopologyChanges { operator, tasks: JoinSet::new(), effects: BTreeSet::new(), polls: JoinSet::new() }
    }

    /// Begins to follow the maps of all nodes.
    pub(super) fn watch(&mut self) {
        for node in self.operator.nodes() {
            self.polls.spawn(self.operator.clone().poll(node));
        }
    }

    /// The open data groups.
    pub(super) fn groups(&self) -> Vec<GroupFact> {
        self.operator.map().data_groups().cloned().collect()
    }

    /// The open groups that name a node, the placement group last.
    pub(super) fn groups_of(&self, node: NodeId) -> Vec<GroupId> {
        self.operator.map().groups_on(&[node]).map(|fact| fact.group).collect()
    }

    pub(super) fn pending_count(&mut self) -> usize {
        while let Some(ended) = self.tasks.try_join_next() {
            self.effects.extend(ended.ok());
        }
        let is_changing = |fact: &&GroupFact| !fact.joining.is_empty() || !fact.retired.is_empty();
        self.tasks.len() + self.groups().iter().filter(is_changing).count()
    }

    pub(super) fn change_members(&mut self, group: GroupId, call: MembersCall) {
        self.tasks.spawn(self.operator.clone().change_members(group, call));
    }

    pub(super) fn add_group(&mut self, fact: GroupFact) {
        self.tasks.spawn(self.operator.clone().add_group(fact));
    }

    pub(super) fn remove_group(&mut self, group: GroupId) {
        self.tasks.spawn(self.operator.clone().remove_group(group));
    }
}

impl Operator {
    fn map(&self) -> ClusterMap {
        self.map.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.map().nodes.iter().map(|fact| fact.node).collect()
    }

    /// What is known about a group while it is open.
    fn open_group(&self, group: GroupId) -> Option<GroupFact> {
        self.map().group(group).filter(|fact| fact.stage == GroupStage::Open).cloned()
    }

    async fn poll(self, node: NodeId) {
        loop {
            let request =
                self.client.operator(node, GroupId::NONE, OperatorCall::Cluster(NoArguments {}), RESPONSE_TIMEOUT);
            if let Ok(OperatorAnswer::Cluster(page)) = request.await {
                self.map.lock().unwrap_or_else(PoisonError::into_inner).merge(&page.map);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask_leader(&self, group: GroupId, call: OperatorCall) -> Option<OperatorAnswer> {
        let leader = self.leaders.known().get(&group).copied()?;
        self.client.operator(leader, group, call, RESPONSE_TIMEOUT).await.ok()
    }

    /// Gives an order to all nodes at once; returns how many have carried it out.
    async fn order_all(&self, order: ClusterOrder) -> usize {
        let mut requests = JoinSet::new();
        for node in self.nodes() {
            let client = self.client.clone();
            let call = OperatorCall::ChangeCluster(ClusterCall { order: order.clone() });
            requests.spawn(async move { client.operator(node, GroupId::NONE, call, RESPONSE_TIMEOUT).await.ok() });
        }
        let is_done = |answer: &&OperatorAnswer| match answer {
            OperatorAnswer::ChangeCluster(done) => matches!(done.result, ClusterResult::Done(_)),
            _ => false,
        };
        requests.join_all().await.iter().flatten().filter(is_done).count()
    }

    async fn change_members(self, group: GroupId, call: MembersCall) -> FaultEvidence {
        while self.open_group(group).is_some_and(|fact| fact.version == call.after) {
            self.ask_leader(group, OperatorCall::ChangeMembers(call.clone())).await;
            tokio::time::sleep(RETRY_DELAY).await;
        }
        FaultEvidence::MembersChanged
    }

    async fn add_group(self, fact: GroupFact) -> FaultEvidence {
        // A majority of the nodes must reserve the group's id before it is bootstrapped.
        while 2 * self.order_all(ClusterOrder::ReserveGroup(fact.clone())).await <= self.nodes().len() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.leaders.watch(&self.client, fact.group);
        while self.map().group(fact.group).is_none_or(GroupFact::may_bootstrap) {
            self.order_all(ClusterOrder::BootstrapGroup(fact.clone())).await;
            tokio::time::sleep(RETRY_DELAY).await;
        }
        FaultEvidence::GroupAdded
    }

    async fn remove_group(self, group: GroupId) -> FaultEvidence {
        while self.open_group(group).is_some() {
            let others: Vec<GroupId> =
                self.map().data_groups().map(|fact| fact.group).filter(|other| *other != group).collect();
            if let Some(OperatorAnswer::Shards(page)) =
                self.ask_leader(group, OperatorCall::Shards(NoArguments {})).await
            {
                for (shard, target) in page.shards.iter().zip(others.iter().cycle()) {
                    let action = MoveAction::Start(Destination::new(*target));
                    let order = MoveOrder { shard: shard.shard, generation: shard.generation, action };
                    self.ask_leader(group, OperatorCall::Move(MoveCall { order })).await;
                }
            }
            // The group refuses to close until it is empty.
            self.ask_leader(group, OperatorCall::Close(NoArguments {})).await;
            tokio::time::sleep(RETRY_DELAY).await;
        }
        FaultEvidence::GroupRemoved
    }
}
