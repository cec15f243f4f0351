//! Manages the placement group: its settings, the marks that operators put on nodes (such as "spare"), its numbered
//! configurations, and its replacement if it is lost.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
pub use drachma_protocol::message::load::PlacementStatus;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
pub use drachma_protocol::message::placer::PlacementPage;
use drachma_protocol::message::placer::{EventSummary, EventsCall, PlacementCall};
pub use drachma_protocol::placement::catalog::NodeMarker;
use drachma_protocol::placement::catalog::{CatalogOrder, CatalogResult};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupStage};
pub use drachma_protocol::placement::policy::Setting;
use drachma_protocol::quorum::Quorum;
use tokio::time::{Instant, sleep};

use crate::admin::RETRY_PAUSE;
use crate::event::{self, ClusterEventKind, EventWatcher, FollowUntil, Goal};
use crate::node::order_all;
use crate::placement_client::PlacementClient;
use crate::{Admin, Error, access, checks};

/// A handover of leadership works without the placement group, and must not wait long for it.
const KEEP_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time within which a node learns of a change to the cluster map from its peers.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(5);
/// Successors take their ids from here on, and leave the small ones to data groups.
const FIRST_SUCCESSOR: u16 = 1000;

/// The settings, the marks, and the configuration with this number, or else the newest.
///
/// # Errors
/// If the placement group is down, or does not keep that configuration.
pub async fn show(admin: &Admin, number: Option<u64>) -> Result<PlacementPage, Error> {
    match (
        PlacementClient::find(admin).await?.ask(admin, OperatorCall::Placement(PlacementCall { number })).await?,
        number,
    ) {
        (OperatorAnswer::Placement(page), Some(number)) if page.configuration.is_none() || number == 0 => {
            Err(Error::NoSuchConfiguration { number, oldest: page.oldest.max(1), newest: page.newest })
        }
        (OperatorAnswer::Placement(page), _) => Ok(*page),
        (other, _) => Err(Error::unexpected(&other)),
    }
}

/// The state of the placement group, without a configuration.
#[derive(Clone, Debug)]
pub struct PlacementOverview {
    /// The settings, the marks, and the placer's conclusions.
    pub page: PlacementPage,
    /// The open events, the newest first.
    pub events: Vec<EventSummary>,
}

impl PlacementOverview {
    /// Asks the placement group's nodes once; `None` if none of them leads.
    pub async fn take(admin: &Admin) -> Option<PlacementOverview> {
        let group = admin.client.map().placement?.group;
        let (leader, _) = admin.leader(group).await?;
        let ask = |call| admin.ask(leader, group, call);
        // Configurations are numbered from 1, so 0 asks for none.
        let placement = OperatorCall::Placement(PlacementCall { number: Some(0) });
        let events = OperatorCall::Events(EventsCall { ended: 0 });
        match tokio::join!(ask(placement), ask(events)) {
            (Ok(OperatorAnswer::Placement(page)), Ok(OperatorAnswer::Events(open))) => {
                Some(PlacementOverview { page: *page, events: open.events })
            }
            _ => None,
        }
    }
}

/// Makes balancing leave a group's leader alone for `rest_for`.
///
/// # Errors
/// If the placement group has no leader, for which it waits at most a second.
pub async fn keep_leader(admin: &Admin, group: GroupId) -> Result<(), Error> {
    let quick = Admin::new(admin.client.clone(), admin.timeout.min(KEEP_LEADER_TIMEOUT));
    change(&quick, CatalogOrder::KeepLeader(group)).await
}

/// Changes settings: all of them, or none. Each value is in its setting's [unit](Setting::unit).
///
/// # Errors
/// If the placement group is down, or a value is not allowed.
pub async fn set(admin: &Admin, values: Vec<(Setting, u64)>) -> Result<(), Error> {
    change(admin, CatalogOrder::Set(values)).await
}

/// Changes the zones that are preferred for leaders, as the next change after those in `map`. The nodes pass it on, so
/// the placement group may be down.
///
/// # Errors
/// If no node takes the change.
pub async fn prefer_zones(admin: &Admin, map: &ClusterMap, zones: Vec<String>) -> Result<(), Error> {
    let members = map.open_groups().flat_map(GroupFact::nodes).collect();
    let results = order_all(admin, &members, ClusterOrder::PreferZones(map.next_leader_zones(zones))).await;
    let is_taken = results.iter().any(|result| matches!(result, ClusterResult::Done(_)));
    if is_taken { Ok(()) } else { Err(Error::SettingInvalid) }
}

/// Marks nodes; `None` clears their marks.
///
/// # Errors
/// If the placement group is down, a node that gets a mark does not exist, or a spare is too old for the groups.
pub async fn mark(admin: &Admin, nodes: &[NodeId], mark: Option<NodeMarker>) -> Result<(), Error> {
    if mark.is_some() {
        let map = admin.cluster_map().await?;
        checks::nodes(&map, nodes)?;
        if mark == Some(NodeMarker::Spare) {
            checks::require_format_version(admin, nodes, checks::highest_format_version(&map)).await?;
        }
    }
    change(admin, CatalogOrder::Mark(nodes.iter().map(|node| (*node, mark)).collect())).await
}

async fn change(admin: &Admin, order: CatalogOrder) -> Result<(), Error> {
    match PlacementClient::find(admin).await?.order(admin, order).await? {
        CatalogResult::Done(_) => Ok(()),
        _ => Err(Error::SettingInvalid),
    }
}

/// The plan for replacing a lost placement group. Its events, settings, marks and configurations are lost with it.
#[derive(Debug)]
pub struct ResetPlan {
    /// The groups to close. After an interrupted reset, some nodes may still take an earlier one for open.
    pub lost: Vec<GroupId>,
    /// The new group. It has a new id, because the old one's replicas may return.
    pub successor: GroupFact,
    /// The nodes that are down.
    pub silent: Vec<NodeId>,
    up: BTreeSet<NodeId>,
}

impl ResetPlan {
    /// Plans a successor on nodes that are up, and not too old for it.
    ///
    /// # Errors
    /// If the placement group has a leader, or no majority of all nodes responds.
    pub async fn plan(admin: &Admin) -> Result<ResetPlan, Error> {
        let map = admin.cluster_map().await?;
        if let Some(fact) = map.placement_group()
            && let Some((leader, _)) = admin.await_leader(fact.group).await
        {
            return Err(Error::PlacementAlive { group: fact.group, leader });
        }
        let free = (FIRST_SUCCESSOR..GroupId::NONE.0).map(GroupId).find(|group| map.group(*group).is_none());
        let group = free.expect("a map has fewer groups than there are ids");
        let up = checks::require_majority(admin, &map, group).await?;
        let eligible: Vec<_> = checks::eligible_nodes(admin, &map, &up).await.into_iter().collect();
        let mut founders = map.placement_founders(&eligible);
        // Prefer nodes with a current access list, because a leader with a stale one would refuse the new group's first
        // list.
        let current = map.placement_founders(&access::without_stale(admin, eligible).await);
        if current.len() == founders.len() {
            founders = current;
        }
        let lost = map.groups.iter().filter(|fact| !fact.is_data() && fact.stage != GroupStage::Reserved);
        Ok(ResetPlan {
            lost: lost.map(|fact| fact.group).collect(),
            successor: GroupFact::bootstrap_placement(group, founders),
            silent: checks::present_nodes(&map).difference(&up).copied().collect(),
            up,
        })
    }

    /// Closes the lost group, bootstraps the successor, and waits for its first leader.
    ///
    /// # Errors
    /// If no majority of all nodes agrees.
    pub async fn execute(&self, admin: &Admin, progress: impl FnMut(&EventWatcher)) -> Result<(), Error> {
        for lost in &self.lost {
            self.close(admin, *lost).await?;
        }
        let goals = vec![Goal::Bootstrap(Box::new(self.successor.clone()))];
        let request = event::request(ClusterEventKind::ScaleUp, self.successor.group.to_string(), goals);
        EventWatcher::direct(admin, request).await?.follow(admin, FollowUntil::Ended, progress).await
    }

    /// Repeats the order, because a node that has missed a reset learns of that successor only after it has closed the
    /// old group.
    async fn close(&self, admin: &Admin, lost: GroupId) -> Result<(), Error> {
        let nodes = self.up.len() + self.silent.len();
        let deadline = Instant::now() + admin.timeout.max(GOSSIP_TIMEOUT);
        loop {
            let results = order_all(admin, &self.up, ClusterOrder::AbandonGroup(lost)).await;
            let agreed = results.iter().filter(|result| matches!(result, ClusterResult::Done(_))).count();
            if Quorum::new(nodes).is_quorum(agreed) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Error::NoMajority { group: self.successor.group, up: agreed, nodes });
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
