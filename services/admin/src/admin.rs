//! The connection that all operations use.

use std::time::Duration;

use drachma_client::{Client, ClientError};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{GroupNodes, MapDone};
use drachma_protocol::message::operator::{LeaderStatus, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::ClusterMap;
use tokio::time::{Instant, sleep};

/// The longest wait for a group to elect a leader.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between requests to a group without a leader.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A client whose user is an operator, with the timeout for each response. Cheap to clone.
#[derive(Clone)]
pub struct Admin {
    pub(crate) client: Client,
    pub(crate) timeout: Duration,
}

impl Admin {
    /// `timeout` limits the wait for one response, and for the confirmation of one order; not a whole operation.
    pub fn new(client: Client, timeout: Duration) -> Admin {
        Admin { client, timeout }
    }

    /// The client. Operations start from its map, which may be five seconds old: see [`Client::refresh_map`].
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The group's serving leader, with its status. Waits for an election: at most for the timeout, and at most 5 s,
    /// plus the [network's allowance](Client::network_allowance).
    pub async fn await_leader(&self, group: GroupId) -> Option<(NodeId, LeaderStatus)> {
        let deadline = Instant::now() + self.timeout.min(ELECTION_TIMEOUT) + self.client.network_allowance();
        loop {
            let found = self.leader(group).await;
            if found.is_some() || Instant::now() >= deadline {
                return found;
            }
            sleep(RETRY_PAUSE).await;
            // The group may have other members by now.
            self.client.refresh_map(self.timeout).await;
        }
    }

    pub(crate) async fn leader(&self, group: GroupId) -> Option<(NodeId, LeaderStatus)> {
        self.client.leader(group, self.timeout).await
    }

    /// The cluster's nodes and groups, with their format versions.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn cluster_map(&self) -> Result<ClusterMap, ClientError> {
        self.client.cluster_map(self.timeout).await
    }

    pub(crate) async fn ask(
        &self,
        node: NodeId,
        group: GroupId,
        call: OperatorCall,
    ) -> Result<OperatorAnswer, ClientError> {
        self.client.operator(node, group, call, self.timeout).await
    }

    /// Sends the same request to several replicas in parallel; returns one response each, in their order.
    pub(crate) async fn ask_replicas(
        &self,
        replicas: &[(NodeId, GroupId)],
        call: OperatorCall,
    ) -> Vec<Result<OperatorAnswer, ClientError>> {
        let calls = replicas.iter().map(|(node, group)| (*node, *group, call.clone())).collect();
        self.client.operators(calls, self.timeout).await
    }

    /// Sends the same request to several nodes in parallel; returns the responses that arrive.
    pub(crate) async fn ask_nodes(&self, nodes: Vec<NodeId>, call: OperatorCall) -> Vec<(NodeId, OperatorAnswer)> {
        let targets: Vec<_> = nodes.iter().map(|node| (*node, GroupId::NONE)).collect();
        let answers = self.ask_replicas(&targets, call).await;
        nodes.into_iter().zip(answers).filter_map(|(node, answer)| Some((node, answer.ok()?))).collect()
    }

    /// The nodes in the client's map.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.client.map().nodes.iter().map(|known| known.node).collect()
    }

    /// The full replicas of some groups, according to the client's map.
    pub(crate) fn full_replicas(&self, is_wanted: impl Fn(GroupId) -> bool) -> Vec<(NodeId, GroupId)> {
        let groups = FullReplicas::from_map(&self.client.map()).into_iter().filter(|group| is_wanted(group.id));
        groups.flat_map(|FullReplicas { id, nodes }| nodes.into_iter().map(move |node| (node, id))).collect()
    }
}

/// The replicas that have a group's state: voters and read-only members, but no witnesses or learners.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FullReplicas {
    pub id: GroupId,
    /// Their nodes, the voters first.
    pub nodes: Vec<NodeId>,
}

impl FullReplicas {
    /// The full replicas of every open group, ordered by group id.
    pub fn from_map(map: &MapDone) -> Vec<FullReplicas> {
        let full = |group: &GroupNodes| {
            let voters = group.nodes.iter().filter(|node| !group.witnesses.contains(node));
            FullReplicas { id: group.group, nodes: voters.chain(&group.read_only).copied().collect() }
        };
        let mut groups: Vec<FullReplicas> = map.groups.iter().map(full).collect();
        groups.sort_by_key(|group| group.id);
        groups
    }
}
