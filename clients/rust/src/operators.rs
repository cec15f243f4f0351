//! Operator requests to a specific node or replica.
//!
//! A `timeout` here is the time that a node may take. The [network's time](Client::network_allowance) is added to it.

use std::time::Duration;

use drachma_protocol::ids::{Ballot, GroupId, NodeId};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Grant;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::quorum::Quorum;
use drachma_protocol::wire::codec::Nothing;
use tokio::time::Instant;

use crate::connection::SendError;
use crate::link::Link;
use crate::race::{first_completed, race, within};
use crate::request::deadline_in;
use crate::{Client, ClientError};

/// Once more than half of several nodes have responded, the others have this much time left.
const GRACE: Duration = Duration::from_millis(500);

impl Client {
    /// The time that the network may add to a request: a few round trips to the most distant node so far, as they are
    /// needed for a new connection. It is added to the timeout of [`Client::connect`] and of operators' requests, but
    /// not to the deadline of other requests.
    pub fn network_allowance(&self) -> Duration {
        self.inner.router.network_allowance()
    }

    /// Asks all known nodes for their maps, so that [`Client::map`] has the nodes, groups, members and owners that they
    /// know. Waits only briefly for the others once one has responded, and does nothing if none does within `timeout`.
    /// Requests do not need this, because the client follows changes by itself.
    pub async fn refresh_map(&self, timeout: Duration) {
        within(deadline_in(timeout.checked_add(self.network_allowance())), self.inner.router.learn_from_all()).await;
    }

    /// Sends an operator's request to one node, once, over a separate connection. [`GroupId::NONE`]
    /// is the node itself.
    ///
    /// # Errors
    /// If the node does not respond within `timeout`, refuses, or is not in the cluster.
    pub async fn operator(
        &self,
        node: NodeId,
        group: GroupId,
        call: OperatorCall,
        timeout: Duration,
    ) -> Result<OperatorAnswer, ClientError> {
        match self.request(node, &Request { group, call: Call::Operator(call) }, timeout).await? {
            Response::Operator(answer) => Ok(answer),
            Response::Refused(refused) if refused.why == RefusalReason::Denied => {
                Err(ClientError::Protocol(format!("{node}: denied: this needs the permission operate")))
            }
            Response::Refused(refused) => Err(ClientError::Protocol(format!("{node}: refused: {:?}", refused.why))),
            _ => Err(ClientError::Protocol(format!("{node}: unexpected response"))),
        }
    }

    /// Why the last attempt to connect to a node for an operator's request has failed, if one side has refused the
    /// other's identity.
    pub fn refusal_of(&self, node: NodeId) -> Option<String> {
        self.inner.router.operator_link(node)?.refusal()
    }

    /// Sends any request to one node, once, over the same separate connection, and returns its first response. For
    /// tools that choose nodes and build requests themselves.
    ///
    /// # Errors
    /// If the node does not respond within `timeout`, or is not in the cluster.
    pub async fn request(&self, node: NodeId, request: &Request, timeout: Duration) -> Result<Response, ClientError> {
        let unknown = || ClientError::Protocol(format!("the cluster has no node {node}"));
        let router = &self.inner.router;
        if router.link(node).is_none() {
            // The node may have joined a moment ago.
            self.refresh_map(timeout).await;
        }
        let link = router.operator_link(node).ok_or_else(unknown)?;
        router.dialer.round_trips.within(timeout, ask(&link, node, request)).await.ok_or_else(|| silent(node))?
    }

    /// The cluster maps of all nodes that respond, [gathered](ClusterMap::gather). Afterwards this client can reach
    /// every node in it.
    ///
    /// # Errors
    /// If no node responds within `timeout`.
    pub async fn cluster_map(&self, timeout: Duration) -> Result<ClusterMap, ClientError> {
        let nodes: Vec<NodeId> = self.map().nodes.iter().map(|known| known.node).collect();
        let call = |node: &NodeId| (*node, GroupId::NONE, OperatorCall::Cluster(NoArguments {}));
        let answers = self.operators(nodes.iter().map(call).collect(), timeout).await;
        let valid = |(node, answer)| match answer {
            Ok(OperatorAnswer::Cluster(page)) if page.map.check().is_ok() => Some((node, page.map)),
            _ => None,
        };
        let (merged, sources) =
            ClusterMap::gather(&nodes.into_iter().zip(answers).filter_map(valid).collect::<Vec<_>>());
        for node in sources {
            self.inner.router.learn_from(node).await;
        }
        if merged.nodes.is_empty() {
            Err(ClientError::Unreachable("cannot get the cluster map".to_owned()))
        } else {
            Ok(merged)
        }
    }

    /// The user of this client and its rights, according to the first node that responds. Every user may ask.
    ///
    /// # Errors
    /// If no node responds within `timeout`.
    pub async fn grant(&self, timeout: Duration) -> Result<Grant, ClientError> {
        let router = &self.inner.router;
        let request = &Request { group: GroupId::NONE, call: Call::Grant(Nothing {}) };
        let requests = self.map().nodes.into_iter().map(|known| async move {
            match ask(&*router.operator_link(known.node)?, known.node, request).await {
                Ok(Response::Grant(grant)) => Some(grant),
                _ => None,
            }
        });
        let found = router.dialer.round_trips.within(timeout, race(requests.collect(), router.hedge_delay())).await;
        found.flatten().ok_or_else(|| ClientError::Unreachable("cannot get the user's rights".to_owned()))
    }

    /// Sends requests to several nodes concurrently, each as [`Client::operator`] does. Returns one response for each,
    /// in order. As long as more than half of the nodes respond, a hanging node delays the result only by half a second
    /// instead of the whole `timeout`.
    pub async fn operators(
        &self,
        calls: Vec<(NodeId, GroupId, OperatorCall)>,
        timeout: Duration,
    ) -> Vec<Result<OperatorAnswer, ClientError>> {
        let count = calls.len();
        let mut answers: Vec<_> = calls.iter().map(|(node, ..)| Err(silent(*node))).collect();
        let ask =
            |(index, (node, group, call))| async move { (index, self.operator(node, group, call, timeout).await) };
        let mut running: Vec<_> = calls.into_iter().enumerate().map(ask).map(Box::pin).collect();
        let mut end = Instant::now() + timeout;
        while !running.is_empty() {
            let next = self.inner.router.dialer.round_trips.until(end, first_completed(&mut running));
            let Some((index, answer)) = next.await else { break };
            answers[index] = answer;
            if (count - running.len()) == count / 2 + 1 {
                end = end.min(Instant::now() + GRACE);
            }
        }
        answers
    }

    /// The serving leader of a group, with its status; `None` if no node reports to be that within `timeout`. Does not
    /// wait for hanging nodes once a majority knows of no later leader.
    pub async fn leader(&self, group: GroupId, timeout: Duration) -> Option<(NodeId, LeaderStatus)> {
        let router = &self.inner.router;
        let until = Instant::now() + timeout;
        let voters = router.voters(group);
        if let Some(found) = self.leader_among(voters.clone(), group, timeout).await {
            return Some(found);
        }
        // The group may be new, or have other members.
        router.dialer.round_trips.until(until, router.probe_map(group)).await?;
        let new_voters = router.voters(group);
        if new_voters == voters {
            return None;
        }
        self.leader_among(new_voters, group, until.saturating_duration_since(Instant::now())).await
    }

    async fn leader_among(
        &self,
        nodes: Vec<NodeId>,
        group: GroupId,
        timeout: Duration,
    ) -> Option<(NodeId, LeaderStatus)> {
        let quorum = Quorum::new(nodes.len().max(1));
        let ask = |node| async move {
            let call = OperatorCall::LeaderStatus(NoArguments {});
            (node, self.operator(node, group, call, timeout).await)
        };
        let mut running: Vec<_> = nodes.into_iter().map(ask).map(Box::pin).collect();
        let mut best = None::<(NodeId, LeaderStatus)>;
        let mut highest = Ballot::default();
        let mut answered = 0;
        while !running.is_empty() {
            let (node, Ok(OperatorAnswer::LeaderStatus(status))) = first_completed(&mut running).await else {
                continue;
            };
            answered += 1;
            highest = highest.max(status.ballot);
            if status.phase == LeaderPhase::Serving && best.as_ref().is_none_or(|(_, best)| best.ballot < status.ballot)
            {
                best = Some((node, status));
            }
            if quorum.is_quorum(answered) && best.as_ref().is_some_and(|(_, best)| best.ballot == highest) {
                break;
            }
        }
        best
    }
}

fn silent(node: NodeId) -> ClientError {
    ClientError::Unreachable(format!("{node}: timed out"))
}

async fn ask(link: &Link, node: NodeId, request: &Request) -> Result<Response, ClientError> {
    let lost = || ClientError::Unreachable(format!("{node}: connection lost"));
    let (connection, _) = link.connect_now().await?;
    let answer = match connection.send(request).await {
        Ok(answer) => answer.await,
        Err(SendError::TooLarge) => return Err(ClientError::Protocol("the request is larger than a frame".into())),
        Err(SendError::Closed | SendError::Congested) => return Err(lost()),
    };
    answer.ok_or_else(lost)
}
