//! Selects the nodes of other groups to contact.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::delay::MAX_TIMEOUT;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::txn::Redirect;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Span, Time};

use super::paths::Paths;

/// Routes to other groups, and how long each has not responded.
#[derive(Clone, Debug)]
pub(crate) struct LeaderTracker {
    routes: Routes,
    // The nodes of each open group that have a replica, voters or not. The map may be outdated, so any of them may
    // lead.
    hosts: BTreeMap<GroupId, Vec<NodeId>>,
    closed: BTreeSet<GroupId>,
    format_versions: BTreeMap<GroupId, u8>,
    contacts: BTreeMap<GroupId, Contact>,
    timeout: Span,
    pub(crate) paths: Paths,
}

#[derive(Clone, Debug, Default)]
struct Contact {
    // When the first message without any later response was sent.
    asked: Option<Time>,
    // The node contacted last. The route may have changed since.
    last: Option<NodeId>,
    // The node that last spoke for the group, and when.
    heard: Option<(NodeId, Time)>,
    // The earliest time at which a redirection may cause everything for the group to be resent.
    next_resend: Time,
    // The number of such resends since the group's leader last responded.
    resends: u32,
    // Whether the timeout has run out since the last response, so that the next hint is not followed.
    timed_out: bool,
    // Counts the nodes contacted against the hints.
    turn: usize,
    // The least timeout, for a role whose responses wait for the group's log.
    patience: Span,
}

/// Minimum interval between resends after a redirection. It doubles each time until the group's leader responds.
/// Otherwise two nodes that consider each other the leader, or that name an unreachable one, could keep us resending
/// forever.
const RESEND_INTERVAL: Span = Span::from_millis(5);
/// A group that has not responded for longer, plus a round trip, counts as not responding.
const RECENT: Span = Span::from_millis(1_000);
/// How often [`RESEND_INTERVAL`] doubles.
const DOUBLINGS: u32 = 6;

impl LeaderTracker {
    /// A group that has not responded for `timeout` and two round trips is contacted at another node.
    pub(crate) fn new(routes: Routes, timeout: Span, paths: Paths) -> LeaderTracker {
        let hosts = routes.groups().map(|group| (group, routes.voters(group).collect())).collect();
        LeaderTracker {
            routes,
            hosts,
            closed: BTreeSet::new(),
            format_versions: BTreeMap::new(),
            contacts: BTreeMap::new(),
            timeout,
            paths,
        }
    }

    /// Takes in a group of the node's cluster map.
    pub(crate) fn update(&mut self, fact: &GroupFact) {
        let group = fact.group;
        match fact.stage {
            GroupStage::Open if !self.is_closed(group) => {
                self.routes.set(group, &fact.voters, &fact.witnesses);
                self.hosts.insert(group, fact.nodes().collect());
                self.format_versions.insert(group, fact.format_version);
            }
            GroupStage::Closed => {
                self.routes.remove(group);
                self.hosts.remove(&group);
                self.contacts.remove(&group);
                self.format_versions.remove(&group);
                self.closed.insert(group);
            }
            GroupStage::Open | GroupStage::Reserved => {}
        }
        self.paths.retain(group, self.hosts.get(&group).map_or(&[], Vec::as_slice));
    }

    /// Whether all open groups are known to have at least this format version.
    pub(crate) fn all_have_format(&self, version: u8) -> bool {
        self.hosts.keys().all(|group| self.format_versions.get(group).is_some_and(|has| *has >= version))
    }

    pub(crate) fn is_closed(&self, group: GroupId) -> bool {
        self.closed.contains(&group)
    }

    /// The time to allow for a round trip to a group's probable leader; zero on a fast network.
    pub(crate) fn allowance(&self, group: GroupId) -> Span {
        if !self.paths.has_distant_nodes() {
            return Span(0);
        }
        self.routes.target(group).map_or(Span(0), |node| self.paths.allowance(node))
    }

    /// How long a group may be silent before another node is contacted. It allows for a redirection, and for the
    /// leader's response after it.
    fn timeout(&self, group: GroupId) -> Span {
        let patience = self.contacts.get(&group).map_or(Span(0), |contact| contact.patience);
        Span(self.timeout.0 + 2 * self.allowance(group).0).max(patience)
    }

    /// Lets a group that has responded be silent for at least this long, up to [`MAX_TIMEOUT`]. Round trips do not
    /// show how long its commits take.
    pub(crate) fn set_patience(&mut self, group: GroupId, patience: Span) {
        if let Some(contact) = self.contacts.get_mut(&group) {
            contact.patience = patience.min(MAX_TIMEOUT);
        }
    }

    /// Until when the response to a message that went to `node` at `sent` may still be on its way. `None` if the group
    /// now has another probable leader, or a short round trip.
    pub(crate) fn awaited_until(&self, group: GroupId, node: NodeId, sent: Time) -> Option<Time> {
        let is_distant = self.allowance(group) > Span(0) && self.routes.target(group) == Some(node);
        // After two such waits in vain, the next message goes to another node.
        is_distant.then(|| sent + Span(self.timeout(group).0.div_ceil(2)))
    }

    /// The node of a group that was contacted last.
    pub(crate) fn last_contact(&self, group: GroupId) -> Option<NodeId> {
        self.contacts.get(&group)?.last
    }

    /// The node to send a message to; `None` if the group is unknown. A response is expected from now on. If the group
    /// has not responded for too long, this selects another node, for any message: a single transaction may end before
    /// `timeout` does, and the next one would contact the same silent node. A node that was named meanwhile and not
    /// contacted yet comes first.
    pub(crate) fn next_contact(&mut self, group: GroupId, now: Time) -> Option<NodeId> {
        let timeout = self.timeout(group);
        let contact = self.contacts.entry(group).or_default();
        let asked = *contact.asked.get_or_insert(now);
        if now.since(asked) >= timeout {
            contact.asked = Some(now);
            contact.timed_out = true;
            if contact.last == self.routes.target(group) {
                self.routes.advance(group);
            }
        }
        contact.last = self.routes.target(group);
        contact.last
    }

    /// Whether a group is known, and open.
    pub(crate) fn has(&self, group: GroupId) -> bool {
        !self.routes.nodes(group).is_empty()
    }

    /// Whether a message is allowed from this sender: only roles of an open group, on nodes with its replicas, may
    /// speak for it.
    pub(crate) fn is_valid_sender(&self, from: Address, message: &TxnMessage) -> bool {
        message.sender_group() == from.group && self.hosts(from)
    }

    /// Whether a role's group is open, and has a replica on its node.
    pub(crate) fn hosts(&self, role: Address) -> bool {
        self.hosts.get(&role.group).is_some_and(|nodes| nodes.contains(&role.node))
    }

    /// The voters of a group, including witnesses.
    pub(crate) fn voters(&self, group: GroupId) -> impl Iterator<Item = NodeId> + use<'_> {
        self.routes.voters(group)
    }

    /// The node for the `turn`-th attempt: the probable leader, then each reachable node of the group in turn, whatever
    /// the hints say.
    pub(crate) fn rotate(&self, group: GroupId, turn: u32) -> Option<NodeId> {
        if turn == 0 {
            return self.routes.target(group);
        }
        let nodes = self.routes.nodes(group);
        let reachable: Vec<NodeId> = nodes.iter().copied().filter(|node| self.paths.reaches(*node)).collect();
        let nodes = if reachable.is_empty() { nodes } else { &reachable };
        nodes.get(turn as usize % nodes.len().max(1)).copied()
    }

    /// The node for the `turn`-th inquiry: the leader if it has spoken `since` the previous one, or else the next in
    /// turn.
    pub(crate) fn inquire_at(&self, group: GroupId, turn: u32, since: Time) -> Option<NodeId> {
        let heard = self.contacts.get(&group).and_then(|contact| contact.heard);
        let speaker = heard.filter(|(node, at)| turn > 0 && *at > since && self.paths.reaches(*node));
        speaker.map(|(node, _)| node).or_else(|| self.rotate(group, turn))
    }

    /// Records a message from the leader of a group. Returns whether another node spoke for the group before, so that
    /// messages may be lost.
    pub(crate) fn heard(&mut self, group: GroupId, node: NodeId, now: Time) -> bool {
        let contact = self.contacts.entry(group).or_default();
        contact.asked = None;
        contact.timed_out = false;
        contact.resends = 0;
        let before = contact.heard.replace((node, now));
        self.routes.confirm(group, node);
        before.is_some_and(|(before, _)| before != node)
    }

    /// Whether this node was the last one to speak for the group, less than `timeout` and a round trip ago.
    pub(crate) fn is_active_leader(&self, group: GroupId, node: Option<NodeId>, timeout: Span, now: Time) -> bool {
        let heard = self.contacts.get(&group).and_then(|contact| contact.heard);
        heard.is_some_and(|(speaker, at)| Some(speaker) == node && now < at + timeout + self.allowance(group))
    }

    /// Whether the group has responded recently. The answers in place of a closed one always come.
    pub(crate) fn responds(&self, group: GroupId, now: Time) -> bool {
        let heard = self.contacts.get(&group).and_then(|contact| contact.heard);
        let is_recent = heard.is_some_and(|(_, at)| now <= at + RECENT + self.allowance(group));
        self.is_closed(group) || (is_recent && !self.unavailable(group))
    }

    pub(crate) fn has_asked(&self, group: GroupId, node: NodeId) -> bool {
        self.last_contact(group) == Some(node)
    }

    /// Records that a node does not lead its group. Returns whether everything that waits for the group should be
    /// resent at once.
    ///
    /// Hints are followed until `timeout` runs out. Then all nodes are tried in turn, because two nodes that consider
    /// each other the leader would keep us from the third.
    pub(crate) fn redirected(&mut self, from: NodeId, redirect: &Redirect, now: Time) -> bool {
        if self.routes.nodes(redirect.group).is_empty() {
            return false;
        }
        let timeout = self.timeout(redirect.group);
        let allowance = self.paths.allowance(from);
        let contact = self.contacts.entry(redirect.group).or_default();
        let timed_out = contact.asked.is_some_and(|asked| now.since(asked) >= timeout);
        let timed_out = std::mem::take(&mut contact.timed_out) || timed_out;
        let mut hint = redirect.leader;
        if timed_out {
            contact.turn += 1;
            let nodes = self.routes.nodes(redirect.group);
            hint = nodes.get(contact.turn % nodes.len()).copied();
        }
        if timed_out || contact.asked.is_none() {
            contact.asked = Some(now);
        }
        self.routes.redirect(redirect.group, from, hint, redirect.no_quorum);
        if now < contact.next_resend {
            return false;
        }
        contact.next_resend = now + Span(RESEND_INTERVAL.0 << contact.resends.min(DOUBLINGS)) + allowance;
        contact.resends += 1;
        true
    }

    /// Records that a connection was made or lost.
    pub(crate) fn link(&mut self, node: NodeId, up: bool) {
        for node in self.paths.link(node, up).into_iter().chain([node]) {
            self.update_reachability(node);
        }
    }

    /// Handles a change of the path to a node. The node counts as reachable while it has a relay.
    pub(crate) fn update_reachability(&mut self, node: NodeId) {
        self.routes.on_link_change(node, self.paths.reaches(node));
    }

    pub(crate) fn unavailable(&self, group: GroupId) -> bool {
        !self.is_closed(group) && self.routes.unavailable(group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaders() -> LeaderTracker {
        let routes = Routes::new([(GroupId(2), vec![NodeId(4), NodeId(5), NodeId(6)])]);
        LeaderTracker::new(routes, Span::from_millis(100), Paths::default())
    }

    fn at(millis: u64) -> Time {
        Time(0) + Span::from_millis(millis)
    }

    #[test]
    fn a_silent_node_is_left_only_after_the_timeout() {
        let mut leaders = leaders();
        let g = GroupId(2);
        assert_eq!(leaders.next_contact(g, at(0)), Some(NodeId(4)));
        assert_eq!(leaders.next_contact(g, at(99)), Some(NodeId(4)));
        assert_eq!(leaders.next_contact(g, at(100)), Some(NodeId(5)));
        assert_eq!(leaders.next_contact(g, at(150)), Some(NodeId(5)));
        leaders.heard(g, NodeId(5), at(160));
        assert_eq!(leaders.next_contact(g, at(1000)), Some(NodeId(5)));
    }

    #[test]
    fn a_leader_with_slow_commits_is_left_only_after_its_patience() {
        let mut leaders = leaders();
        let g = GroupId(2);
        leaders.heard(g, NodeId(4), at(0));
        leaders.set_patience(g, Span::from_millis(3_000));
        assert_eq!([0, 2_999, 3_000].map(|now| leaders.next_contact(g, at(now)).unwrap().0), [4, 4, 5]);
        leaders.heard(g, NodeId(5), at(4_000));
        leaders.set_patience(g, Span::from_millis(3));
        assert_eq!([4_000, 4_099, 4_100].map(|now| leaders.next_contact(g, at(now)).unwrap().0), [5, 5, 6]);
    }

    #[test]
    fn resends_after_redirections_are_rate_limited() {
        let mut leaders = leaders();
        let g = GroupId(2);
        let redirect = |leader| Redirect { group: g, leader: Some(NodeId(leader)), no_quorum: false };
        leaders.next_contact(g, at(0));
        assert!(leaders.redirected(NodeId(4), &redirect(6), at(1)));
        assert_eq!(leaders.next_contact(g, at(1)), Some(NodeId(6)));
        assert!(!leaders.redirected(NodeId(6), &redirect(4), at(2)));
        assert_eq!(leaders.next_contact(g, at(2)), Some(NodeId(4)), "the hint is still followed");
        assert!(leaders.redirected(NodeId(4), &redirect(6), at(6)));
    }

    #[test]
    fn two_nodes_that_name_each_other_do_not_keep_us_from_the_third() {
        let mut leaders = leaders();
        let g = GroupId(2);
        let asked = (0..20).map(|round| {
            let node = leaders.next_contact(g, at(round * 50)).expect("the group has nodes");
            // Nodes 4 and 5 name each other.
            let redirect = Redirect { group: g, leader: Some(NodeId(9 - node.0)), no_quorum: false };
            leaders.redirected(node, &redirect, at(round * 50 + 5));
            node
        });
        assert!(asked.collect::<Vec<NodeId>>().contains(&NodeId(6)));
    }

    #[test]
    fn resends_to_an_unreachable_leader_back_off() {
        let mut leaders = leaders();
        let g = GroupId(2);
        let redirect = Redirect { group: g, leader: Some(NodeId(6)), no_quorum: false };
        let mut resends = |from, until| {
            (from..until).filter(|now| leaders.redirected(NodeId(4 + *now as u16 % 2), &redirect, at(*now))).count()
        };
        // Resends at 0, 5, 15, 35 and 75 ms, then at 155, 315, 635 and 955 ms.
        assert_eq!((resends(0, 100), resends(100, 1_100)), (5, 4));
        leaders.heard(g, NodeId(6), at(1_100));
        let resends = (1_500..1_600).filter(|now| leaders.redirected(NodeId(4), &redirect, at(*now))).count();
        assert_eq!(resends, 5, "a response of the leader resets the interval");
    }

    #[test]
    fn a_hint_received_during_the_backoff_is_followed_next() {
        let mut leaders = leaders();
        let g = GroupId(2);
        let redirect = |leader| Redirect { group: g, leader, no_quorum: false };
        assert_eq!(leaders.next_contact(g, at(0)), Some(NodeId(4)));
        assert!(leaders.redirected(NodeId(4), &redirect(None), at(1)));
        assert_eq!(leaders.next_contact(g, at(1)), Some(NodeId(5)));
        assert!(!leaders.redirected(NodeId(5), &redirect(Some(NodeId(6))), at(2)), "nothing is resent so soon");
        assert_eq!(leaders.next_contact(g, at(3000)), Some(NodeId(6)));
        assert_eq!(leaders.next_contact(g, at(6000)), Some(NodeId(4)));
    }

    #[test]
    fn a_group_that_does_not_exist_takes_no_memory() {
        let mut leaders = leaders();
        let redirect = Redirect { group: GroupId(9), leader: None, no_quorum: true };
        assert!(!leaders.redirected(NodeId(4), &redirect, at(0)));
        assert!(leaders.contacts.is_empty());
    }

    #[test]
    fn two_nodes_that_name_each_other_do_not_hide_the_third() {
        let mut leaders = leaders();
        let g = GroupId(2);
        let mut target = leaders.next_contact(g, at(0)).unwrap();
        for now in 0..400 {
            if target == NodeId(6) {
                return;
            }
            // Nodes 4 and 5 name each other.
            let leader = Some(NodeId(9 - target.0));
            leaders.redirected(target, &Redirect { group: g, leader, no_quorum: false }, at(now));
            target = leaders.next_contact(g, at(now)).unwrap();
        }
        panic!("the third node was never contacted");
    }

    #[test]
    fn all_nodes_are_asked_in_turn() {
        let mut leaders = leaders();
        let asked =
            |leaders: &LeaderTracker| [0, 1, 2, 3].map(|turn| leaders.inquire_at(GroupId(2), turn, at(5)).unwrap().0);
        assert_eq!(asked(&leaders), [4, 5, 6, 4]);
        assert_eq!(leaders.rotate(GroupId(9), 0), None);
        leaders.link(NodeId(5), false);
        assert_eq!(asked(&leaders), [4, 6, 4, 6], "except for those that are down");
        leaders.heard(GroupId(2), NodeId(6), at(6));
        assert_eq!(asked(&leaders), [6; 4], "unless the leader has spoken");
    }
}
