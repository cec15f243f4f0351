//! Readmits a node that has lost its disk.
//!
//! Call [`groups`] and [`check_dispensable`] before you discard the old disk, start the node from an empty data
//! directory, and then [`admit`] it to each of these groups, and to its [`placement_group`].

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{
    NoArguments, OperatorAnswer, OperatorCall, ReplaceDiskCall, ReplaceDiskDone, ReplaceDiskResult,
};
use tokio::time::{Instant, sleep, timeout};

use crate::health::{self, Health};
use crate::replicas::{self, SurveyedGroup};
use crate::{Admin, Error, checks};

/// Interval between requests to a group that is not ready.
const PAUSE: Duration = Duration::from_millis(20);
/// How long a reachable node may take to contact its leader.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an admitted node may take to hear from its leader that it counts.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// The data groups in which the node votes. Its other replicas need no admission: they copy the state by themselves.
///
/// # Errors
/// If the node does not exist, or one of these groups has no leader and so may need the old disk.
pub async fn groups(admin: &Admin, node: NodeId) -> Result<Vec<GroupId>, Error> {
    let map = admin.cluster_map().await?;
    checks::nodes(&map, &[node])?;
    let mut groups: Vec<GroupId> =
        map.data_groups().filter(|fact| fact.voters.contains(&node)).map(|fact| fact.group).collect();
    if groups.is_empty() {
        // The map may not have the last change of members yet.
        let all = replicas::of_all_groups(admin).await;
        let votes =
            |group: &&SurveyedGroup| group.members.as_ref().is_some_and(|members| members.voter(node).is_some());
        groups = all.iter().filter(votes).map(|group| group.id).collect();
    }
    for group in &groups {
        admin.await_leader(*group).await.ok_or(Error::DiskNeeded { node, group: *group })?;
    }
    Ok(groups)
}

/// Checks that every group has a working majority without the node's disk. A leader does not prove that, because it
/// takes a moment to notice that it has lost its majority.
///
/// # Errors
/// If a group still needs the disk after the timeout.
pub async fn check_dispensable(admin: &Admin, node: NodeId) -> Result<(), Error> {
    let deadline = Instant::now() + admin.timeout;
    loop {
        let survey = Health::take(admin).await;
        let needs_disk = |group: &&SurveyedGroup| {
            // Ignore the problems that the other voters report: discarding this disk may be what solves them.
            let followers = group.leader().into_iter().flat_map(|(_, leader)| &leader.followers);
            let mut others: Vec<NodeId> = followers.filter(|other| other.votes).map(|other| other.node).collect();
            others.retain(|other| *other != node && survey.reports.0.contains_key(other));
            health::voters(group).any(|voter| voter == node) && !health::can_serve(group, &others)
        };
        match survey.groups.iter().chain(&survey.placement).find(needs_disk) {
            None => return Ok(()),
            Some(group) if Instant::now() >= deadline => return Err(Error::DiskNeeded { node, group: group.id }),
            Some(_) => sleep(PAUSE).await,
        }
    }
}

/// The placement group, if the node votes in it. Admit the node there last: without a leader it must not hold up the
/// data groups.
pub fn placement_group(admin: &Admin, node: NodeId) -> Option<GroupId> {
    admin.client.map().placement.filter(|known| known.nodes.contains(&node)).map(|known| known.group)
}

/// Admits the node's new disk to a group, and waits until it has copied the state and votes.
///
/// # Errors
/// If the node is too old for the group, that has not happened by the deadline, or the leader has not heard from the
/// node for 5 s.
pub async fn admit(admin: &Admin, group: GroupId, node: NodeId, deadline: Instant) -> Result<ReplaceDiskDone, Error> {
    let version = admin.cluster_map().await?.group(group).map_or(0, |fact| fact.format_version);
    checks::require_format_version(admin, &[node], version).await?;
    // The leader that does not hear the node, and since when. A new leader needs time, too.
    let mut unheard = None;
    let mut last_error = Error::NoLeader(group);
    while Instant::now() < deadline {
        if let Some((leader, _)) = admin.leader(group).await {
            let call = OperatorCall::ReplaceDisk(ReplaceDiskCall { node });
            let left = deadline.saturating_duration_since(Instant::now());
            match admin.client.operator(leader, group, call, left).await {
                Ok(OperatorAnswer::ReplaceDisk(done)) if done.end.is_member() => {
                    await_voting(admin, group, node).await;
                    return Ok(done);
                }
                Ok(OperatorAnswer::ReplaceDisk(done)) => {
                    last_error = Error::DiskNotAdmitted { node, group, result: done.end };
                    let same = unheard.filter(|(before, _)| *before == leader);
                    unheard = (done.end == ReplaceDiskResult::Down).then(|| same.unwrap_or((leader, Instant::now())));
                    if unheard.is_some_and(|(_, since)| since.elapsed() >= CONTACT_TIMEOUT) {
                        break;
                    }
                }
                Ok(other) => return Err(Error::unexpected(&other)),
                Err(error) => last_error = Error::Client(error),
            }
        }
        sleep(PAUSE).await;
    }
    Err(last_error)
}

/// Waits briefly for the heartbeat that tells an admitted node of its vote, so that its next probe finds it ready.
async fn await_voting(admin: &Admin, group: GroupId, node: NodeId) {
    let polling = async {
        while let Ok(OperatorAnswer::ReplicaStatus(status)) =
            admin.ask(node, group, OperatorCall::ReplicaStatus(NoArguments {})).await
            && !status.is_voting()
        {
            sleep(PAUSE).await;
        }
    };
    // The admission holds, whether or not the node has heard that.
    let _ = timeout(HEARTBEAT_TIMEOUT + admin.client.network_allowance(), polling).await;
}
