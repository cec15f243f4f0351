//! Reads and replaces the cluster's access list, and finds out where it is in force. Changes need the role `admin`.
//!
//! The list is the text of an `access.toml`. To change it, take an [`AccessSurvey`], edit its
//! [current](AccessSurvey::current) list, [`submit`] that, and wait until it is [in force](wait_in_force).

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::access::{AccessCall, CertificateReport, DenyCall, SetAccessCall};
use drachma_protocol::message::client::{Call, GroupNodes, RefusalReason, Request, Response};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::placement::catalog::CatalogResult;
use tokio::time::{Instant, sleep};

pub use drachma_protocol::message::access::AccessPage;
pub use drachma_protocol::placement::access::{AccessList, AccessVersion};

use crate::admin::RETRY_PAUSE;
use crate::placement_client::unconfirmed;
use crate::{Admin, Error};

/// How long a change waits for nodes that do not respond at all.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct AccessSurvey {
    /// Every node, with its response if there was one.
    pub nodes: BTreeMap<NodeId, Option<AccessPage>>,
    /// The placement group, with its full voters.
    placement: Option<(GroupId, Vec<NodeId>)>,
}

impl AccessSurvey {
    /// Asks all nodes. Any user may, but only some roles get the texts.
    pub async fn take(admin: &Admin, with_text: bool) -> AccessSurvey {
        admin.client.refresh_map(admin.timeout).await;
        let placement = admin.client.map().placement.map(|group| {
            (group.group, group.nodes.iter().copied().filter(|node| !group.witnesses.contains(node)).collect())
        });
        AccessSurvey { nodes: fetch_pages(admin, admin.nodes(), with_text).await, placement }
    }

    /// The nodes that have responded.
    pub fn pages(&self) -> impl Iterator<Item = (NodeId, &AccessPage)> {
        self.nodes.iter().filter_map(|(node, page)| Some((*node, page.as_ref()?)))
    }

    /// Whether a node knows that the cluster has a list.
    pub fn has_list(&self) -> bool {
        self.pages().any(|(_, page)| page.has_list)
    }

    /// The newest list that a voter of the placement group has from that group; `None` if they have none.
    ///
    /// # Errors
    /// If no majority of the voters has responded: the others may have a newer one.
    pub fn current(&self) -> Result<Option<AccessList>, Error> {
        let (group, voters) = self.placement.as_ref().ok_or(Error::NoPlacementGroup)?;
        let pages: Vec<_> = self.pages().filter(|(node, _)| voters.contains(node)).collect();
        if 2 * pages.len() <= voters.len() {
            return Err(Error::PlacementDown(*group));
        }
        let lists = pages.into_iter().filter_map(|(_, page)| list_of(page));
        Ok(lists.filter(|list| list.version.group == *group).max_by_key(|list| list.version.number))
    }

    /// The [current](AccessSurvey::current) list, or else the one on which the nodes [agree](AccessSurvey::agreed).
    ///
    /// # Errors
    /// If there is neither.
    pub fn newest(&self) -> Result<AccessList, Error> {
        self.current().ok().flatten().map_or_else(|| self.agreed(), Ok)
    }

    /// The list of one node.
    pub fn list_on(&self, node: NodeId) -> Option<AccessList> {
        list_of(self.nodes.get(&node)?.as_ref()?)
    }

    /// The list of a cluster whose placement group is lost. A higher number proves nothing then, because any node can
    /// claim one. So a majority of all nodes must have the list, and no node that responds may have a different one.
    ///
    /// # Errors
    /// If that is not so.
    pub fn agreed(&self) -> Result<AccessList, Error> {
        let lists: Vec<_> = self.pages().filter_map(|(node, page)| Some((node, list_of(page)?))).collect();
        match lists.first() {
            Some((_, first)) if 2 * lists.len() > self.nodes.len() && lists.iter().all(|(_, list)| list == first) => {
                Ok(first.clone())
            }
            _ => Err(Error::AccessListsDiffer(
                lists.iter().map(|(node, list)| format!("{node}: {}", list.version)).collect(),
            )),
        }
    }
}

/// Asks all nodes in the client's map on which CAs they and their users depend; `None` for one that does not say.
pub async fn certificate_reports(admin: &Admin) -> BTreeMap<NodeId, Option<CertificateReport>> {
    let mut reports: BTreeMap<_, _> = admin.nodes().into_iter().map(|node| (node, None)).collect();
    let call = OperatorCall::Access(AccessCall { with_text: false, with_certificates: true });
    for (node, answer) in admin.ask_nodes(admin.nodes(), call).await {
        if let OperatorAnswer::Access(page) = answer {
            reports.insert(node, page.certificates.map(|report| *report));
        }
    }
    reports
}

fn list_of(page: &AccessPage) -> Option<AccessList> {
    page.version.map(|version| AccessList { version, text: page.text.clone() })
}

async fn fetch_pages(admin: &Admin, nodes: Vec<NodeId>, with_text: bool) -> BTreeMap<NodeId, Option<AccessPage>> {
    let mut pages: BTreeMap<_, _> = nodes.iter().map(|node| (*node, None)).collect();
    for (node, answer) in
        admin.ask_nodes(nodes, OperatorCall::Access(AccessCall { with_text, with_certificates: false })).await
    {
        if let OperatorAnswer::Access(page) = answer {
            pages.insert(node, Some(page));
        }
    }
    pages
}

/// These nodes, except those whose list is older than that of a majority of them.
pub(crate) async fn without_stale(admin: &Admin, nodes: Vec<NodeId>) -> Vec<NodeId> {
    up_to_date(&fetch_pages(admin, nodes, false).await)
}

/// The nodes whose list is at least as new as the median. Taking only those with the newest list would let a node that
/// forges a high version become the only voter.
fn up_to_date(pages: &BTreeMap<NodeId, Option<AccessPage>>) -> Vec<NodeId> {
    let rank = |page: &Option<AccessPage>| page.as_ref().and_then(|page| page.version).map(AccessVersion::rank);
    let mut ranks: Vec<_> = pages.values().map(rank).collect();
    ranks.sort_unstable();
    let median = ranks.get(ranks.len().saturating_sub(1) / 2).copied().flatten();
    pages.iter().filter(|(_, page)| rank(page) >= median).map(|(node, _)| *node).collect()
}

/// Replaces the list with the number `after`, which is 0 if the placement group has none. Returns the new version, or
/// `None` if the leader has another list: take a new survey then, which may show this very text.
///
/// # Errors
/// If the list is refused, or the placement group does not confirm it.
pub async fn submit(admin: &Admin, after: u64, text: &str) -> Result<Option<AccessVersion>, Error> {
    let call = Call::Operator(OperatorCall::SetAccess(SetAccessCall { after, text: text.to_owned() }));
    let deadline = Instant::now() + 2 * admin.timeout;
    let mut leader = None;
    let mut may_be_proposed = false;
    // Try the voters in turn: asking for the leader needs the permission `operate`, which an admin may lack.
    let mut turn = 0;
    let mut patience = admin.timeout.min(SILENT_NODE_TIMEOUT);
    loop {
        turn += 1;
        let voters = admin.client.map().placement.ok_or(Error::NoPlacementGroup)?;
        let group = voters.group;
        let next = voters.nodes.get(turn % voters.nodes.len().max(1)).copied();
        let Some(node) = leader.take().or(next).filter(|_| Instant::now() < deadline) else {
            return Err(if may_be_proposed { unconfirmed(admin, group).await } else { Error::PlacementDown(group) });
        };
        let request = Request { group, call: call.clone() };
        match admin.client.request(node, &request, patience).await {
            Ok(Response::Operator(OperatorAnswer::Catalog(done))) => {
                let CatalogResult::Submitted(number) = done.result else { return Ok(None) };
                return Ok(Some(AccessVersion { group, number }));
            }
            Ok(Response::Operator(OperatorAnswer::AccessRefused(refusal))) => {
                return Err(Error::AccessRefused(refusal.why));
            }
            Ok(Response::Refused(refused)) if refused.why == RefusalReason::Denied => return Err(Error::NotAdmin),
            // A leader that steps down refuses what it has proposed, too.
            Ok(Response::Refused(refused)) => {
                leader = refused.leader.filter(|hint| *hint != node);
                may_be_proposed = true;
            }
            // Slow disks may need longer for the commit.
            _ => patience = admin.timeout.min(2 * patience),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Where a change is in force.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Coverage {
    pub nodes: usize,
    /// The nodes that have not confirmed the change, each with the reason.
    pub lacking: BTreeMap<NodeId, String>,
}

const NO_RESPONSE: &str = "no response";

impl Coverage {
    /// The nodes that respond, but lack the change.
    pub fn stale(&self) -> Vec<NodeId> {
        self.lacking.iter().filter(|(_, reason)| *reason != NO_RESPONSE).map(|(node, _)| *node).collect()
    }
}

/// Whether revoking the certificates of the nodes `revoked` leaves a group unable to serve, if only `working` count
/// now.
pub fn costs_majority(group: &GroupNodes, working: &[NodeId], revoked: &[NodeId]) -> bool {
    let left: Vec<_> = group.nodes.iter().filter(|node| working.contains(node) && !revoked.contains(node)).collect();
    let can_serve = 2 * left.len() > group.nodes.len() && left.iter().any(|node| !group.witnesses.contains(node));
    group.nodes.iter().any(|node| revoked.contains(node)) && !can_serve
}

/// Waits until every node has a list in force and on its disk, or a later one. Waits two seconds for nodes that do not
/// respond, and for the others as long as the timeout.
pub async fn wait_in_force(admin: &Admin, version: AccessVersion) -> Coverage {
    let started_at = Instant::now();
    let mut nodes = admin.nodes();
    let count = nodes.len();
    let quick = Admin { timeout: admin.timeout.min(SILENT_NODE_TIMEOUT), ..admin.clone() };
    loop {
        let mut pages = fetch_pages(&quick, nodes, false).await;
        // Keep only the nodes that still lack the list. The next round asks only those.
        pages.retain(|_, page| {
            !page.as_ref().and_then(|page| page.version).is_some_and(|current| current.includes(version))
        });
        let wait_limit = if pages.values().any(Option::is_some) { admin.timeout } else { quick.timeout };
        if pages.is_empty() || started_at.elapsed() >= wait_limit {
            let reason = |page: AccessPage| {
                page.version.map_or("has no list".to_owned(), |current| format!("has list {current}"))
            };
            let lacking = pages.into_iter().map(|(node, page)| (node, page.map_or(NO_RESPONSE.to_owned(), reason)));
            return Coverage { nodes: count, lacking: lacking.collect() };
        }
        nodes = pages.into_keys().collect();
        sleep(RETRY_PAUSE).await;
    }
}

/// Makes these nodes refuse `token ID` or `certificate SERIAL` forever. It needs no placement group.
///
/// # Errors
/// If a node refuses it, and none has taken it.
pub async fn deny(admin: &Admin, nodes: &[NodeId], denial: String) -> Result<Coverage, Error> {
    let call = Call::Operator(OperatorCall::Deny(DenyCall { denial }));
    // Each node gets the whole timeout, because it writes to its disk.
    let requests = nodes.iter().map(|node| {
        let admin = admin.clone();
        let node = *node;
        let request = Request { group: GroupId::NONE, call: call.clone() };
        async move { (node, admin.client.request(node, &request, admin.timeout).await) }
    });
    let mut lacking = BTreeMap::new();
    let mut refusal = None;
    for (node, response) in requests.collect::<tokio::task::JoinSet<_>>().join_all().await {
        let error = match response {
            Ok(Response::Operator(OperatorAnswer::Access(_))) => continue,
            Ok(Response::Operator(OperatorAnswer::AccessRefused(answer))) => Some(Error::AccessRefused(answer.why)),
            Ok(Response::Refused(refused)) if refused.why == RefusalReason::Denied => Some(Error::NotAdmin),
            _ => None,
        };
        lacking.insert(node, error.as_ref().map_or(NO_RESPONSE.to_owned(), ToString::to_string));
        refusal = error.or(refusal);
    }
    match refusal {
        Some(error) if lacking.len() == nodes.len() => Err(error),
        _ => Ok(Coverage { nodes: nodes.len(), lacking }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// n1 to n3 are the voters of g0. Each node has a list `(group, number, text)`, or does not respond.
    fn survey(lists: [Option<(u16, u64, &str)>; 5]) -> AccessSurvey {
        let page = |(group, number, text): (u16, u64, &str)| AccessPage {
            version: Some(AccessVersion { group: GroupId(group), number }),
            text: text.to_owned(),
            ..AccessPage::default()
        };
        let nodes = (1..).map(NodeId).zip(lists.map(|list| list.map(page))).collect();
        AccessSurvey { nodes, placement: Some((GroupId(0), [1, 2, 3].map(NodeId).to_vec())) }
    }

    #[test]
    fn no_node_passes_off_its_own_list_as_the_newest() {
        let [old, new, forged] = [(0, 4, "old"), (0, 5, "new"), (0, 99, "forged")].map(Some);
        assert_eq!(survey([old, new, None, forged, new]).current().unwrap().unwrap().text, "new");
        assert!(survey([old, None, None, new, new]).current().is_err());
        assert_eq!(survey([Some((7, 9, "replaced")); 5]).current().unwrap(), None);

        assert_eq!(up_to_date(&survey([old, new, None, forged, new]).nodes), [2, 4, 5].map(NodeId));
        assert_eq!(up_to_date(&survey([None; 5]).nodes).len(), 5);

        assert_eq!(survey([new, None, None, new, new]).agreed().unwrap().text, "new");
        for other in [old, forged, Some((0, 5, "forged")), None] {
            assert!(survey([new, None, None, new, other]).agreed().is_err(), "{other:?}");
        }
    }
}
