//! Surveys versions and format levels, and finishes an upgrade by raising the levels of all groups.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_client::{ChangesError, KeysQuestion, Status};
use drachma_protocol::format::SECOND;
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::members::{RaiseCall, RaiseDone, RaiseResult};
use drachma_protocol::message::memory::{MemoryStatus, is_near};
use drachma_protocol::message::operator::{NoArguments, NodeStatus, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Key;
use drachma_protocol::time::Timestamp;
use tokio::time::{Instant, sleep};

use crate::{Admin, Error, node};

/// Interval between attempts while something is in the way.
const PAUSE: Duration = Duration::from_millis(100);
/// The least time to wait for the next step: a snapshot of a large group takes a while.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The versions of all nodes, and the levels of all open groups.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The status of each node; `None` if it does not respond.
    pub nodes: BTreeMap<NodeId, Option<NodeStatus>>,
    /// The groups, including the placement group.
    pub groups: BTreeMap<GroupId, GroupLevel>,
}

/// The format level of a group.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupLevel {
    /// The highest level that a replica has applied.
    pub level: u8,
    /// The replicas that have no snapshot of that level yet, or do not respond.
    pub behind: Vec<NodeId>,
    /// The limits that format level 2 would derive from the memory of its nodes, and that it has nearly reached.
    pub crowded: Vec<NearLimit>,
}

/// A limit that a group would nearly have reached after the raise.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NearLimit {
    /// The node whose memory gives the limit.
    pub node: NodeId,
    /// Its name in `[limits]`.
    pub setting: String,
    /// What the group has.
    pub used: u64,
    /// The limit.
    pub limit: u64,
}

impl Survey {
    /// Asks all nodes and replicas.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn take(admin: &Admin) -> Result<Survey, Error> {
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
        let mut groups: BTreeMap<GroupId, GroupLevel> = map
            .open_groups()
            .map(|fact| (fact.group, GroupLevel { level: fact.level, behind: Vec::new(), crowded: Vec::new() }))
            .collect();
        // The map lags behind the logs.
        for ((_, group), answer) in replicas.iter().zip(leaders) {
            if let (Ok(OperatorAnswer::LeaderStatus(status)), Some(group)) = (answer, groups.get_mut(group)) {
                group.level = status.members.map_or(group.level, |members| members.level.max(group.level));
            }
        }
        for ((node, group), answer) in replicas.iter().zip(stored) {
            let (Some(group), answer) = (groups.get_mut(group), answer.ok()) else { continue };
            if !has_snapshot(answer.as_ref(), group.level) {
                group.behind.push(*node);
            }
            if let (Some(OperatorAnswer::ReplicaStatus(replica)), Some(Some(status))) = (answer, nodes.get(node))
                && group.level < SECOND
            {
                let used = Capacity { holds: replica.holds.open, ..*replica.used };
                group.crowded.extend(near_limits(used, *node, &status.memory));
            }
        }
        Ok(Survey { nodes, groups })
    }

    /// The level that [`finish`] aims at: the highest that a responding node knows, or a group has.
    pub fn target(&self) -> u8 {
        let known = self.nodes.values().flatten().map(|status| status.known_level);
        known.chain(self.groups.values().map(|group| group.level)).max().unwrap_or_default()
    }

    /// Checks that every node responds, and knows the [target](Survey::target).
    ///
    /// # Errors
    /// The nodes that are in the way.
    pub fn check_nodes(&self) -> Result<(), Error> {
        let level = self.target();
        let is_old = |status: &&NodeStatus| status.known_level < level;
        let nodes: Vec<NodeId> = self.nodes.values().flatten().filter(is_old).map(|status| status.node).collect();
        if !nodes.is_empty() {
            return Err(Error::NotUpgraded { nodes, level });
        }
        let silent = self.nodes.iter().find(|(_, status)| status.is_none());
        silent.map_or(Ok(()), |(node, _)| Err(Error::UpgradeNeedsNode(*node)))
    }

    /// Checks that no group would soon reject requests because of a limit that no operator has chosen.
    ///
    /// # Errors
    /// The first such limit.
    pub fn check_limits(&self) -> Result<(), Error> {
        let first = self.groups.iter().find_map(|(group, known)| Some((*group, known.crowded.first()?.clone())));
        first.map_or(Ok(()), |(group, near)| Err(Error::UpgradeNearLimit { group, near }))
    }
}

/// Checks that no group below format level 2 has a reserved key. Any user could have written it, and it would become a ledger's
/// chart (hazard R20). Upgraded leaders let no new one in, so one look is enough.
async fn check_keys(admin: &Admin, survey: &Survey) -> Result<(), Error> {
    let mut old = Vec::from_iter((0..=u16::MAX).map(ShardId).zip(admin.client.map().map.owners));
    old.retain(|(_, group)| survey.groups.get(group).is_none_or(|it| it.level < SECOND));
    if old.is_empty() {
        return Ok(());
    }
    let timeout = Some(admin.timeout);
    // Any replica answers, so it must have passed a cut. Finding the cursor at that cut advances the groups to it.
    let cut = admin.client.cut(None, timeout).await.map_err(|status| match status {
        Status::Denied => search_error(ChangesError::Denied),
        _ => Error::UpgradeKeysUnread,
    })?;
    let cursor = admin.client.cursor_at(cut, timeout).await.map_err(search_error)?;
    let mark = if cursor.needs_proof() { cut } else { Timestamp(0) };
    for (shard, _) in old {
        // A shard orders its keys by the hashes of their parts, so reserved ones may be anywhere.
        let mut from = None;
        loop {
            let page =
                admin.client.shard_keys(KeysQuestion { shard, from, mark }, timeout).await.map_err(search_error)?;
            if let Some(key) = page.rows.into_iter().map(|(key, _)| key).find(Key::is_reserved) {
                return Err(Error::UpgradeReservedKey(key));
            }
            from = page.next;
            if from.is_none() {
                break;
            }
        }
    }
    Ok(())
}

fn search_error(error: ChangesError) -> Error {
    match error {
        ChangesError::Waiting(_) => Error::UpgradeKeysUnread,
        error => Error::UpgradeKeysUnreadable(error),
    }
}

/// The limits that a node derives from its memory, and that a group with this much data has nearly reached.
fn near_limits(used: Capacity, node: NodeId, memory: &MemoryStatus) -> Vec<NearLimit> {
    let used = [("accounts", used.accounts), ("key_bytes", used.key_bytes), ("holds", used.holds)];
    let near = |(setting, limit): &(String, u64)| {
        let (_, used) = used.into_iter().find(|(name, used)| *name == setting.as_str() && is_near(*used, *limit))?;
        Some(NearLimit { node, setting: setting.clone(), used, limit: *limit })
    };
    memory.derived.iter().filter_map(near).collect()
}

/// Whether a replica's answer shows a snapshot of this level. Its node may respond while the replica hangs, so silence does not.
fn has_snapshot(answer: Option<&OperatorAnswer>, level: u8) -> bool {
    matches!(answer, Some(OperatorAnswer::ReplicaStatus(status)) if status.stored_level >= level)
}

/// Raises all groups to the highest level that the nodes know, and returns it once every replica has a snapshot of that level.
/// Calls `raised` with each group and its new level. From the first raise on, no node can go back to its old version.
///
/// # Errors
/// At once if a node is down or has an older version, or a group is near a new default limit or has a reserved key; otherwise if a group makes no progress for a minute, or for the timeout if
/// that is longer. Call it again to continue.
pub async fn finish(admin: &Admin, mut raised: impl FnMut(GroupId, u8)) -> Result<u8, Error> {
    let limit = admin.timeout.max(STEP_TIMEOUT);
    let (mut deadline, mut has_checked_keys) = (Instant::now() + limit, false);
    loop {
        // Again each time, because a group may be founded at the old level meanwhile.
        let survey = Survey::take(admin).await?;
        survey.check_nodes()?;
        survey.check_limits()?;
        if !has_checked_keys && survey.target() >= SECOND {
            check_keys(admin, &survey).await?;
            (deadline, has_checked_keys) = (Instant::now() + limit, true);
        }
        let (target, mut obstacle, mut is_done) = (survey.target(), None, true);
        for (group, known) in survey.groups {
            if known.level < target {
                is_done = false;
                match raise(admin, group, target).await {
                    Ok(level) => {
                        raised(group, level);
                        deadline = Instant::now() + limit;
                    }
                    Err(error) => obstacle = Some(error),
                }
            } else if let Some(node) = known.behind.first() {
                (is_done, obstacle) = (false, Some(Error::NoSnapshotSinceRaise { node: *node, group }));
            }
        }
        match obstacle {
            None if is_done => return Ok(target),
            Some(error) if Instant::now() >= deadline => return Err(error),
            _ => sleep(PAUSE).await,
        }
    }
}

/// Orders one raise; returns the group's level after it.
async fn raise(admin: &Admin, group: GroupId, level: u8) -> Result<u8, Error> {
    let (leader, _) = admin.elected(group).await.ok_or(Error::NoLeader(group))?;
    match admin.ask(leader, group, OperatorCall::Raise(RaiseCall { level })).await? {
        OperatorAnswer::Raise(RaiseDone { result, level: present, node }) => match (result, node) {
            (RaiseResult::Raised, _) => Ok(present),
            (RaiseResult::Down, Some(node)) => Err(Error::UpgradeNeedsNode(node)),
            (RaiseResult::OldBuild, Some(node)) => Err(Error::NotUpgraded { nodes: vec![node], level }),
            (RaiseResult::NoSnapshot, Some(node)) => Err(Error::NoSnapshotSinceRaise { node, group }),
            _ => Err(Error::RaiseBusy(group)),
        },
        other => Err(Error::unexpected(&other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn a_group_near_a_derived_limit_is_not_raised() {
        let check = |holds| {
            let memory = MemoryStatus { derived: vec![("holds".to_owned(), 100)], ..MemoryStatus::default() };
            let crowded = near_limits(Capacity { accounts: 1 << 30, holds, ..Capacity::ZERO }, NodeId(2), &memory);
            let groups = [(GroupId(1), GroupLevel { level: 1, behind: Vec::new(), crowded })].into();
            Survey { nodes: BTreeMap::new(), groups }.check_limits().map_err(|error| error.to_string())
        };
        assert_eq!(check(79), Ok(()));
        assert_eq!(
            check(80).unwrap_err(),
            "g1 has 80, and by the memory of n2 format level 2 would set [limits] holds to 100"
        );
    }

    #[test]
    fn only_a_search_that_has_waited_is_called_a_timeout() {
        let waited = search_error(ChangesError::Waiting(vec![GroupId(2)]));
        assert!(waited.kind() == ErrorKind::Unavailable && waited.to_string().contains("timed out"), "{waited}");
        let denied = search_error(ChangesError::Denied);
        assert_eq!(denied.kind(), ErrorKind::Refused);
        assert_eq!(denied.to_string(), "cannot search for reserved keys: the user may not read these changes");
    }

    #[test]
    fn a_replica_without_a_status_is_behind() {
        assert!(!has_snapshot(None, 2));
        assert!(!has_snapshot(Some(&OperatorAnswer::AcceptLoss(NoArguments {})), 2));
    }
}
