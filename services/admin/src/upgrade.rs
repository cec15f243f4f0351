//! Surveys software and format versions, and finalizes an upgrade by moving all groups to the newest format version.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{FinalizeUpgradeCall, FinalizeUpgradeDone, FinalizeUpgradeResult};
use drachma_protocol::message::operator::{NoArguments, NodeStatus, OperatorAnswer, OperatorCall};
use tokio::time::{Instant, sleep};

use crate::{Admin, Error, node};

/// Interval between attempts while something is in the way.
const PAUSE: Duration = Duration::from_millis(100);
/// The least time to wait for the next step: a snapshot of a large group takes a while.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The versions of all nodes, and the format versions of all open groups.
#[derive(Clone, Debug)]
pub struct FormatSurvey {
    /// The status of each node; `None` if it does not respond.
    pub nodes: BTreeMap<NodeId, Option<NodeStatus>>,
    pub groups: BTreeMap<GroupId, GroupFormat>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupFormat {
    /// The highest format version that a replica has applied.
    pub format_version: u8,
    /// The replicas that have no snapshot in that version yet, or do not respond.
    pub behind: Vec<NodeId>,
}

impl FormatSurvey {
    /// Asks all nodes and replicas.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn take(admin: &Admin) -> Result<FormatSurvey, Error> {
        let map = admin.cluster_map().await?;
        let replicas: Vec<(NodeId, GroupId)> =
            map.open_groups().flat_map(|fact| fact.nodes().map(move |node| (node, fact.group))).collect();
        let (mut statuses, leaders, stored) = tokio::join!(
            node::statuses(admin),
            admin.ask_replicas(&replicas, OperatorCall::LeaderStatus(NoArguments {})),
            admin.ask_replicas(&replicas, OperatorCall::ReplicaStatus(NoArguments {})),
        );
        let nodes: BTreeMap<NodeId, Option<NodeStatus>> =
            map.present_nodes().map(|fact| (fact.node, statuses.remove(&fact.node))).collect();
        let mut groups: BTreeMap<GroupId, GroupFormat> = map
            .open_groups()
            .map(|fact| (fact.group, GroupFormat { format_version: fact.format_version, behind: Vec::new() }))
            .collect();
        // The map lags behind the logs.
        for ((_, group), answer) in replicas.iter().zip(leaders) {
            if let (Ok(OperatorAnswer::LeaderStatus(status)), Some(group)) = (answer, groups.get_mut(group)) {
                group.format_version = status
                    .members
                    .map_or(group.format_version, |members| members.format_version.max(group.format_version));
            }
        }
        for ((node, group), answer) in replicas.iter().zip(stored) {
            let Some(group) = groups.get_mut(group) else { continue };
            if !has_snapshot(answer.as_ref().ok(), group.format_version) {
                group.behind.push(*node);
            }
        }
        Ok(FormatSurvey { nodes, groups })
    }

    /// The format version that [`finalize`] aims at: the highest that a responding node supports, or a group has.
    pub fn target(&self) -> u8 {
        let known = self.nodes.values().flatten().map(|status| status.supported_format);
        known.chain(self.groups.values().map(|group| group.format_version)).max().unwrap_or_default()
    }

    /// Checks that every node responds, and knows the [target](FormatSurvey::target).
    ///
    /// # Errors
    /// The nodes that are in the way.
    pub fn check_nodes(&self) -> Result<(), Error> {
        let version = self.target();
        let is_old = |status: &&NodeStatus| status.supported_format < version;
        let nodes: Vec<NodeId> = self.nodes.values().flatten().filter(is_old).map(|status| status.node).collect();
        if !nodes.is_empty() {
            return Err(Error::NotUpgraded { nodes, version });
        }
        let silent = self.nodes.iter().find(|(_, status)| status.is_none());
        silent.map_or(Ok(()), |(node, _)| Err(Error::UpgradeNeedsNode(*node)))
    }
}

/// Whether a replica's answer shows a snapshot in this format version. A missing answer does not, because the replica
/// may hang while its node responds.
fn has_snapshot(answer: Option<&OperatorAnswer>, version: u8) -> bool {
    matches!(answer, Some(OperatorAnswer::ReplicaStatus(status)) if status.snapshot_format >= version)
}

/// Moves all groups to the highest format version that the nodes support, and returns it once every replica has a
/// snapshot in that version. Calls `finalized` with each group and its new version. Once the first group has moved, no
/// node can be downgraded.
///
/// # Errors
/// At once if a node is down or has an older version; otherwise if a group makes no progress for a minute, or for the
/// timeout if that is longer. Call it again to continue.
pub async fn finalize(admin: &Admin, mut finalized: impl FnMut(GroupId, u8)) -> Result<u8, Error> {
    let limit = admin.timeout.max(STEP_TIMEOUT);
    let mut deadline = Instant::now() + limit;
    loop {
        // Survey again in each round, because a group may be bootstrapped with the old format version meanwhile.
        let survey = FormatSurvey::take(admin).await?;
        survey.check_nodes()?;
        let target = survey.target();
        let mut obstacle = None;
        let mut is_done = true;
        for (group, known) in survey.groups {
            if known.format_version < target {
                is_done = false;
                match finalize_group(admin, group, target).await {
                    Ok(version) => {
                        finalized(group, version);
                        deadline = Instant::now() + limit;
                    }
                    Err(error) => obstacle = Some(error),
                }
            } else if let Some(node) = known.behind.first() {
                is_done = false;
                obstacle = Some(Error::NoSnapshotSinceUpgrade { node: *node, group });
            }
        }
        match obstacle {
            None if is_done => return Ok(target),
            Some(error) if Instant::now() >= deadline => return Err(error),
            _ => sleep(PAUSE).await,
        }
    }
}

/// Orders one group to finalize its upgrade; returns its format version afterwards.
async fn finalize_group(admin: &Admin, group: GroupId, version: u8) -> Result<u8, Error> {
    let (leader, _) = admin.await_leader(group).await.ok_or(Error::NoLeader(group))?;
    match admin
        .ask(leader, group, OperatorCall::FinalizeUpgrade(FinalizeUpgradeCall { format_version: version }))
        .await?
    {
        OperatorAnswer::FinalizeUpgrade(FinalizeUpgradeDone { result, format_version: present, node }) => {
            match (result, node) {
                (FinalizeUpgradeResult::Finalized, _) => Ok(present),
                (FinalizeUpgradeResult::Down, Some(node)) => Err(Error::UpgradeNeedsNode(node)),
                (FinalizeUpgradeResult::OldBuild, Some(node)) => Err(Error::NotUpgraded { nodes: vec![node], version }),
                (FinalizeUpgradeResult::NoSnapshot, Some(node)) => Err(Error::NoSnapshotSinceUpgrade { node, group }),
                _ => Err(Error::FinalizeBusy(group)),
            }
        }
        other => Err(Error::unexpected(&other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_without_a_status_is_behind() {
        assert!(!has_snapshot(None, 2));
        assert!(!has_snapshot(Some(&OperatorAnswer::Claims(NoArguments {})), 2));
    }
}
