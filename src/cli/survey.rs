//! Asks all nodes for the cluster map, and one for the settings that the cluster was created with.

use std::time::Duration;

use drachma_client::Client;
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{BootstrapInfo, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::ClusterMap;

use super::context::unexpected;
use super::exit::Failure;

/// How error messages name the source of these settings.
const ORIGIN: &str = "the running cluster";

/// What a running cluster says about itself.
pub(crate) struct ClusterSurvey {
    /// The merged maps of the nodes that have responded.
    pub(crate) map: ClusterMap,
    pub(crate) bootstrap: BootstrapInfo,
    pub(crate) responded: Vec<NodeId>,
    /// The responding node with the lowest id. If two nodes join under the same id at once, both ask this node, so only
    /// one of them gets the id.
    pub(crate) first: NodeId,
}

impl ClusterSurvey {
    pub(crate) async fn take(client: &Client, timeout: Duration) -> Result<ClusterSurvey, Failure> {
        let mut nodes: Vec<NodeId> = client.map().nodes.iter().map(|known| known.node).collect();
        nodes.sort_unstable();
        let calls = nodes.iter().map(|node| (*node, GroupId::NONE, OperatorCall::Cluster(NoArguments {}))).collect();
        let mut maps = Vec::new();
        let mut last_error = String::new();
        for (node, answer) in nodes.iter().zip(client.operators(calls, timeout).await) {
            match answer.map_err(Failure::unavailable).and_then(valid_map) {
                Ok(theirs) => maps.push((*node, theirs)),
                Err(failure) => last_error = failure.message,
            }
        }
        let (map, _) = ClusterMap::gather(&maps);
        let responded: Vec<NodeId> = maps.iter().map(|(node, _)| *node).collect();
        let first = *responded
            .first()
            .ok_or_else(|| Failure::unavailable(format!("no node has sent its cluster map: {last_error}")))?;
        match call_node(client, first, OperatorCall::Bootstrap(NoArguments {}), timeout).await? {
            OperatorAnswer::Bootstrap(bootstrap) => Ok(ClusterSurvey { map, bootstrap, responded, first }),
            other => Err(unexpected(&other)),
        }
    }

    /// The settings for this cluster; without a configuration, those of the node that was asked.
    pub(crate) fn settings(&self, own: Option<Settings>, client: &Client) -> Result<Settings, Failure> {
        let own = own.map_or_else(|| Settings::adopted(&self.bootstrap.settings, ORIGIN), Ok)?;
        Ok(own.for_existing_cluster(client.cluster(), &self.bootstrap.configuration, self.map.clone(), ORIGIN)?)
    }
}

pub(crate) async fn call_node(
    client: &Client,
    node: NodeId,
    call: OperatorCall,
    timeout: Duration,
) -> Result<OperatorAnswer, Failure> {
    let answer = client.operator(node, GroupId::NONE, call, timeout).await;
    answer.map_err(|error| Failure::unavailable(error).hint("repeat the command; it continues where it stopped"))
}

pub(crate) fn valid_map(answer: OperatorAnswer) -> Result<ClusterMap, Failure> {
    let OperatorAnswer::Cluster(page) = answer else { return Err(unexpected(&answer)) };
    page.map
        .check()
        .map_err(|reason| Failure::unavailable(format!("a node has sent an invalid cluster map: {reason}")))?;
    Ok(page.map)
}
