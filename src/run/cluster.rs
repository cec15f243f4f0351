//! A run's cluster: embedded, or already running.

use std::time::{Duration, Instant};

use drachma_client::{Client, ClientError, Identity};
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::quorum::Quorum;

use tempfile::TempDir;

use super::plan::RunPlan;
use crate::cli::exit::Failure;
use crate::cli::globals::Globals;
use crate::cli::{connect, identity, output};
use crate::local::{LocalCluster, LocalOptions, data, temporary_directory};

/// The longest time for a node to start or to catch up, and for a group to elect a leader.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The cluster that a scenario runs on: how to reach it, and its processes if this run can control them.
pub(super) struct RunCluster {
    // Declared before the directory, so that the nodes end before their files are deleted.
    local: Option<LocalCluster>,
    settings: Settings,
    endpoints: Vec<String>,
    // For nodes that this process does not control.
    identity: Identity,
    keeps_data: bool,
    _directory: Option<TempDir>,
}

impl RunCluster {
    /// The cluster that a plan needs. No node is started yet.
    ///
    /// # Errors
    /// If the plan stops nodes but this process cannot stop those of the cluster, or if a new cluster cannot be
    /// created.
    pub(super) fn open(plan: &RunPlan) -> Result<RunCluster, Failure> {
        if plan.embedded { RunCluster::embedded(plan) } else { RunCluster::attach(plan) }
    }

    fn embedded(plan: &RunPlan) -> Result<RunCluster, Failure> {
        let directory = if plan.data().is_none() { Some(temporary_directory()?) } else { None };
        let path = directory.as_ref().map(|directory| directory.path().to_owned()).or(plan.data()).unwrap_or_default();
        let local = LocalCluster::create(plan.settings.clone(), path, LocalOptions::embedded())?;
        let settings = local.settings().clone();
        let endpoints = local.endpoints();
        Ok(RunCluster {
            local: Some(local),
            settings,
            endpoints,
            identity: Identity::None,
            keeps_data: directory.is_none(),
            _directory: directory,
        })
    }

    fn attach(plan: &RunPlan) -> Result<RunCluster, Failure> {
        let settings = plan.settings.clone();
        let data = plan.data().unwrap_or_else(|| settings.data_dir().to_owned());
        let has_endpoints = !plan.globals.endpoints.is_empty();
        let local = if has_endpoints {
            Err("nodes given with --endpoints cannot be stopped or started from here".to_owned())
        } else if data.is_dir() {
            LocalCluster::attach(settings.clone(), data).map_err(|error| error.to_string())
        } else {
            Err(format!("`drachma up` has not started a cluster in {}", data.display()))
        };
        let local = match local {
            Err(reason) if plan.scenario.needs_control() => {
                return Err(Failure::usage(format!("the file stops or starts nodes, but {reason}"))
                    .hint("with --embedded, the run starts its own cluster"));
            }
            local => local.ok().map(|local| local.with_identity(plan.globals.identity.clone())),
        };
        let endpoints = match &local {
            _ if has_endpoints => plan.globals.endpoints.clone(),
            Some(local) => local.endpoints(),
            None => settings.endpoints(),
        };
        let settings = local.as_ref().map_or(settings, |local| local.settings().clone());
        let identity = identity(&plan.globals, &settings);
        Ok(RunCluster { local, settings, endpoints, identity, keeps_data: true, _directory: None })
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The global options for commands on this cluster.
    pub(super) fn globals(&self, plan: &RunPlan) -> Globals {
        match &self.local {
            Some(local) if plan.embedded => Globals {
                config: Some(local.data().join("cluster.toml")),
                data: Some(local.data().to_owned()),
                endpoints: self.endpoints.clone(),
                identity: self.identity().file(),
                ..plan.globals.clone()
            },
            _ => plan.globals.clone(),
        }
    }

    /// The nodes, if this process can stop and start them.
    pub(super) fn local(&mut self) -> Option<&mut LocalCluster> {
        self.local.as_mut()
    }

    /// The nodes that are known not to be running.
    pub(super) fn stopped_nodes(&mut self) -> Vec<NodeId> {
        let Some(local) = &mut self.local else { return Vec::new() };
        let running = local.running();
        local.local_nodes().into_iter().filter(|node| !running.contains(node)).collect()
    }

    /// Whether a group is known to lack a majority of running nodes.
    pub(super) fn has_outage(&mut self) -> bool {
        let Some(local) = &mut self.local else { return false };
        self.settings.groups().iter().any(|group| !local.has_majority(group.id))
    }

    fn identity(&self) -> Identity {
        self.local.as_ref().map_or_else(|| self.identity.clone(), LocalCluster::identity)
    }

    /// A new client, without a default deadline for its requests. Formatting deletes sessions, so each new cluster
    /// needs its own client.
    pub(super) async fn connect(&self) -> Result<Client, Failure> {
        connect(&self.settings, self.endpoints.clone(), self.identity(), None).await.map_err(|error| match error {
            ClientError::Waiting(_) => Failure::unavailable(error),
            ClientError::Unreachable(_) => Failure::unavailable(format!(
                "no cluster: {error}\nstart one with `drachma up`, or run with --embedded"
            )),
            ClientError::Identity(_) => Failure::usage(error),
            ClientError::Protocol(_) => {
                let origin = self.settings.origin();
                Failure::usage(error).hint(format!("check that {origin} describes this cluster, or pass --config"))
            }
        })
    }

    /// Starts every node. Formats the directories first if all of them are empty.
    pub(super) async fn start(&mut self) -> Result<(), Failure> {
        let Some(local) = &mut self.local else { return Ok(()) };
        let mut inventory = data::inspect(&self.settings, local.data())?;
        inventory.empty.retain(|node| data::is_local(&self.settings, local.data(), *node));
        match (inventory.empty.as_slice(), inventory.non_empty.is_empty()) {
            (_, true) => local.initialize()?,
            ([], false) => local.adopt_stored_settings()?,
            ([node, ..], false) => {
                let directory = local.data().display();
                return Err(Failure::usage(format!(
                    "{directory} has data of other nodes, but not of {node}: delete it to start over"
                )));
            }
        }
        self.settings = local.settings().clone();
        self.start_all().await
    }

    /// Kills every node, deletes its data, and starts a new cluster with only the initial accounts.
    pub(super) async fn recreate(&mut self) -> Result<(), Failure> {
        if let Some(local) = &mut self.local {
            for node in local.running() {
                local.kill(node)?;
            }
            local.format_all()?;
            self.settings = local.settings().clone();
        }
        self.start_all().await
    }

    async fn start_all(&mut self) -> Result<(), Failure> {
        let Some(local) = &mut self.local else { return Ok(()) };
        // Nodes and groups may have come and gone since the run began.
        local.reload();
        let nodes = local.local_nodes();
        self.settings = local.settings().clone();
        self.start_nodes(&nodes).await?;
        let groups: Vec<GroupId> = self.settings.groups().iter().map(|group| group.id).collect();
        self.wait_leaders(&groups).await
    }

    async fn start_nodes(&mut self, nodes: &[NodeId]) -> Result<(), Failure> {
        let Some(local) = &mut self.local else { return Ok(()) };
        let missing: Vec<NodeId> = nodes.iter().copied().filter(|node| !local.is_running(*node)).collect();
        missing.iter().try_for_each(|node| local.start(*node))?;
        Ok(local.wait_all_ready(&missing, START_TIMEOUT).await?)
    }

    async fn wait_leaders(&mut self, groups: &[GroupId]) -> Result<(), Failure> {
        let Some(local) = &mut self.local else { return Ok(()) };
        if local.wait_leaders(groups, START_TIMEOUT).await {
            return Ok(());
        }
        let seconds = START_TIMEOUT.as_secs();
        Err(Failure::unavailable(format!(
            "a group with a majority of running nodes did not elect a leader within {seconds} s"
        )))
    }

    /// Makes exactly these nodes run, and waits until every group with a majority among them has a leader.
    pub(super) async fn set_live_nodes(&mut self, live: &[NodeId]) -> Result<(), Failure> {
        let Some(local) = &mut self.local else { return Ok(()) };
        for node in local.running().into_iter().filter(|node| !live.contains(node)) {
            local.kill(node)?;
        }
        self.start_nodes(live).await?;
        let groups = groups_with_majority(&self.settings, live);
        self.wait_leaders(&groups).await
    }

    /// Kills a node and waits for the end of its process.
    pub(super) fn kill(&mut self, node: NodeId) -> Result<(), Failure> {
        self.local.as_mut().map_or(Ok(()), |local| local.kill(node).map_err(Failure::from))
    }

    /// Kills the leader of the first group, if it has one or may elect one soon.
    pub(super) async fn fail_leader(&mut self) -> Result<Option<NodeId>, Failure> {
        let (Some(local), Some(first)) = (&mut self.local, self.settings.groups().first()) else { return Ok(None) };
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(leader) = local.leader_of(first.id).await {
                local.kill(leader)?;
                return Ok(Some(leader));
            }
            if !local.has_majority(first.id) || Instant::now() >= deadline {
                return Ok(None);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Starts a node, and waits until its replicas have caught up or it is clear that they cannot.
    pub(super) async fn recover(&mut self, node: NodeId) -> Result<(), Failure> {
        self.start_nodes(&[node]).await?;
        if let Some(local) = &mut self.local {
            local.wait_caught_up(node, START_TIMEOUT).await;
        }
        Ok(())
    }

    /// Starts all nodes and waits until they have caught up. The audit reports those that take too long.
    pub(super) async fn recover_all(&mut self) -> Result<(), Failure> {
        self.start_all().await?;
        let Some(local) = &mut self.local else { return Ok(()) };
        for node in self.settings.nodes() {
            local.wait_caught_up(node.id, START_TIMEOUT).await;
        }
        Ok(())
    }

    /// Whether a node is running. If this process does not control the cluster, all are assumed to be.
    pub(super) fn is_running(&mut self, node: NodeId) -> bool {
        self.local.as_mut().is_none_or(|local| local.is_running(node))
    }

    /// Stops an embedded cluster: gracefully if its data is kept, and otherwise by dropping it.
    pub(super) fn shut_down(mut self, embedded: bool) {
        if embedded
            && self.keeps_data
            && let Some(local) = &mut self.local
            && let Err(error) = local.stop_all()
        {
            output::remark(format!("warning: {error}"));
        }
    }
}

/// The groups that have a majority among these nodes.
fn groups_with_majority(settings: &Settings, live: &[NodeId]) -> Vec<GroupId> {
    let has_majority =
        |nodes: &[NodeId]| Quorum::new(nodes.len()).is_quorum(nodes.iter().filter(|node| live.contains(node)).count());
    settings.groups().iter().filter(|group| has_majority(&group.nodes)).map(|group| group.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_with_a_listed_majority_can_find_a_leader() {
        let settings = Settings::sample();
        let live = [1, 2, 4, 5, 7].map(NodeId);
        assert_eq!(groups_with_majority(&settings, &live), [GroupId(1), GroupId(2)]);
        assert_eq!(groups_with_majority(&settings, &[]), []);
    }
}
