//! Waits for leaders and for replicas that catch up, by polling the nodes. All of this must be called from the same
//! runtime, because the connection is kept.

use std::time::{Duration, Instant};

use drachma_client::{Client, Options};
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::client::NodeAddress;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, ReplicaStatus};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::quorum::Quorum;

use super::{LocalCluster, LocalError};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Timeout of a response, so that a paused node (SIGSTOP) does not hold up the others for longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The longest wait for the placement group, which no request needs.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);

impl LocalCluster {
    /// Formats and starts every node, and waits until all of them serve requests and every group has a leader.
    ///
    /// # Errors
    /// If a node does not start, or this takes too long.
    pub async fn start_fresh(&mut self, timeout: Duration) -> Result<(), LocalError> {
        self.format_all()?;
        self.start_all()?;
        let nodes: Vec<NodeId> = self.settings().nodes().iter().map(|node| node.id).collect();
        self.wait_all_ready(&nodes, timeout).await?;
        let groups: Vec<GroupId> = self.settings().groups().iter().map(|group| group.id).collect();
        if self.wait_leaders(&groups, timeout).await {
            self.wait_placement(None, timeout).await;
            return Ok(());
        }
        Err(LocalError::State(format!("not every group has a leader after {} s", timeout.as_secs())))
    }

    /// Waits until each of the groups has a leader that serves requests; false after `timeout`.
    pub async fn wait_leaders(&mut self, groups: &[GroupId], timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        for group in groups {
            while self.leader_of(*group).await.is_none() {
                if Instant::now() >= deadline {
                    return false;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        true
    }

    /// Waits briefly until the placement group's running voters, or `only` one of them, have caught up with its leader.
    /// Returns false as [`LocalCluster::wait_caught_up`] does.
    pub async fn wait_placement(&mut self, only: Option<NodeId>, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout.min(PLACEMENT_TIMEOUT);
        let Some(fact) = self.settings().cluster_map().placement_group().cloned() else { return false };
        let mut all_caught_up = self.has_majority(fact.group);
        for node in fact.voters.into_iter().filter(|node| only.is_none_or(|only| only == *node)) {
            all_caught_up &= !self.is_running(node) || self.group_caught_up(node, fact.group, deadline).await;
        }
        all_caught_up
    }

    /// Waits until every data replica of the node has applied what its group's leader knew to be chosen at the time of
    /// the call, and votes if it should. Returns false after `timeout`, or as soon as it is clear that this is
    /// impossible: fewer than a majority of a group are running, or the node's directory is not the one that was
    /// admitted. Even then the other replicas are waited for.
    pub async fn wait_caught_up(&mut self, node: NodeId, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut all_caught_up = true;
        self.reload();
        let is_member = |fact: &&GroupFact| fact.voters.contains(&node) || fact.read_only.contains(&node);
        let groups: Vec<GroupId> =
            self.settings().cluster_map().data_groups().filter(is_member).map(|fact| fact.group).collect();
        for group in groups {
            all_caught_up &= self.group_caught_up(node, group, deadline).await;
        }
        all_caught_up
    }

    async fn group_caught_up(&mut self, node: NodeId, group: GroupId, deadline: Instant) -> bool {
        let is_voter = self.settings().cluster_map().group(group).is_some_and(|fact| fact.voters.contains(&node));
        let has_reached = |status: &ReplicaStatus, target: Slot| {
            let reached = if status.witness { status.length } else { status.applied };
            reached >= target && (!is_voter || status.is_voting())
        };
        let mut target = None;
        loop {
            if !self.has_majority(group) || !self.is_running(node) {
                return false;
            }
            // The target is fixed once: under load, a follower never reaches the leader's newest entry.
            if target.is_none() {
                target = self.chosen_by_leader(group).await;
            }
            let status = self.replica_status(node, group).await;
            match (target, status) {
                (_, Some(status)) if is_voter && status.foreign => return false,
                (Some(target), Some(status)) if has_reached(&status, target) => return true,
                _ if Instant::now() >= deadline => return false,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// The node that leads the group and serves requests, if any.
    pub async fn leader_of(&mut self, group: GroupId) -> Option<NodeId> {
        self.client().await?.leader(group, RESPONSE_TIMEOUT).await.map(|(node, _)| node)
    }

    /// Whether a majority of the group's nodes is running.
    pub fn has_majority(&mut self, group: GroupId) -> bool {
        let Some(nodes) = self.settings().cluster_map().group(group).map(|fact| fact.voters.clone()) else {
            return false;
        };
        let running = self.running();
        Quorum::new(nodes.len()).is_quorum(nodes.iter().filter(|node| running.contains(node)).count())
    }

    /// Checks that no group has lost its majority to a node that has ended by itself. Waiting for a leader would then
    /// be in vain.
    pub(crate) fn require_no_fatal_exit(&mut self) -> Result<(), LocalError> {
        let groups: Vec<GroupFact> = self.settings().cluster_map().data_groups().cloned().collect();
        for fact in groups {
            if !self.has_majority(fact.group) {
                self.require_no_exit(&fact.voters)?;
            }
        }
        Ok(())
    }

    async fn chosen_by_leader(&mut self, group: GroupId) -> Option<Slot> {
        let leader = self.leader_of(group).await?;
        self.replica_status(leader, group).await.map(|status| status.chosen)
    }

    async fn replica_status(&mut self, node: NodeId, group: GroupId) -> Option<ReplicaStatus> {
        match self.call(node, group, OperatorCall::ReplicaStatus(NoArguments {})).await? {
            OperatorAnswer::ReplicaStatus(status) => Some(*status),
            _ => None,
        }
    }

    async fn call(&mut self, node: NodeId, group: GroupId, call: OperatorCall) -> Option<OperatorAnswer> {
        let client = self.client().await?;
        client.operator(node, group, call, RESPONSE_TIMEOUT).await.ok()
    }

    async fn client(&mut self) -> Option<Client> {
        // Its map may be from just before a node started at another address.
        let is_stale = |known: &NodeAddress| {
            self.is_ready(known.node) && self.settings().node_address(known.node) != Some(&known.address)
        };
        if self.client.as_ref().is_none_or(|client| client.map().nodes.iter().any(is_stale)) {
            let running = self.running();
            let endpoints: Vec<String> =
                running.iter().filter_map(|node| self.settings().node_address(*node)).map(str::to_owned).collect();
            let options = Options { endpoints, ..self.client_options(Some(RESPONSE_TIMEOUT)) };
            self.client = Client::connect(options).await.ok();
        }
        self.client.clone()
    }
}
