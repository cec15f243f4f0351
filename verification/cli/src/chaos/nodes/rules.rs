//! Translates the faults of links and syncs into per-node requests.

use std::collections::BTreeSet;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::time::Span;
use drachma_sim::network::{Endpoint, Link, LinkFaultRates};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum LinkFault {
    /// All frames are lost.
    Cut,
    /// Frames are held back and then delivered at once.
    Held,
    /// Some frames are lost or damaged, or all are slow.
    Unreliable(LinkFaultRates),
}

#[derive(Clone, Debug)]
pub(super) struct Rule {
    pub(super) number: u64,
    pub(super) fault: RuleFault,
}

#[derive(Clone, Debug)]
pub(super) enum RuleFault {
    Links(BTreeSet<Link>, LinkFault),
    SlowSyncs(NodeId, Span),
}

pub(super) fn links_of(nodes: &[NodeId], node: NodeId) -> BTreeSet<Link> {
    let others = nodes.iter().copied().filter(|other| *other != node).map(Endpoint::Node);
    others.flat_map(|other| [(Endpoint::Node(node), other), (other, Endpoint::Node(node))]).collect()
}

/// The faults that a node must inject under these rules. A fault of one client's link applies to all clients.
pub(super) fn call(rules: &[Rule], node: NodeId) -> FaultsCall {
    let mut call = FaultsCall::default();
    for rule in rules {
        let (links, fault) = match &rule.fault {
            RuleFault::Links(links, fault) => (links, *fault),
            RuleFault::SlowSyncs(slow, time) => {
                if *slow == node {
                    call.sync_time = call.sync_time.max(*time);
                }
                continue;
            }
        };
        for (from, to) in links {
            match (from, to) {
                (Endpoint::Node(from), Endpoint::Node(to)) if *from == node => add(&mut call.links, *to, fault),
                (Endpoint::Node(from), Endpoint::Client(_)) if *from == node => call.answers_lost = true,
                (Endpoint::Client(_), Endpoint::Node(to)) if *to == node => call.requests_lost = true,
                _ => {}
            }
        }
    }
    call
}

fn add(links: &mut Vec<LinkFaults>, to: NodeId, fault: LinkFault) {
    let index = links.iter().position(|link| link.to == to).unwrap_or_else(|| {
        links.push(LinkFaults { to, ..LinkFaults::default() });
        links.len() - 1
    });
    let link = &mut links[index];
    match fault {
        LinkFault::Cut => link.cut = true,
        LinkFault::Held => link.held = true,
        LinkFault::Unreliable(faults) => {
            link.delay = Span(link.delay.0.max(faults.delay));
            link.latency = link.latency.max(Span(faults.latency));
            let earlier = Some(link.bandwidth).filter(|bandwidth| *bandwidth > 0);
            link.bandwidth = earlier.into_iter().chain(faults.bandwidth).min().unwrap_or(0);
            link.lost = link.lost.max(faults.loss);
            link.doubled = link.doubled.max(faults.duplicate);
            link.corrupted = link.corrupted.max(faults.corrupt);
            link.broken = link.broken.max(faults.truncate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(from: u16, to: u16) -> Link {
        (Endpoint::Node(NodeId(from)), Endpoint::Node(NodeId(to)))
    }

    #[test]
    fn link_faults_are_merged_and_assigned_to_the_sending_node() {
        let unreliable =
            |loss, delay| LinkFault::Unreliable(LinkFaultRates { loss, delay, ..LinkFaultRates::default() });
        let links = BTreeSet::from([link(1, 2), link(2, 1)]);
        let client = (Endpoint::Client(3), Endpoint::Node(NodeId(1)));
        let rules = [
            Rule { number: 1, fault: RuleFault::Links(links.clone(), unreliable(10, 500)) },
            Rule { number: 2, fault: RuleFault::Links(links, unreliable(40, 0)) },
            Rule { number: 3, fault: RuleFault::Links(BTreeSet::from([link(3, 1), client]), LinkFault::Cut) },
        ];
        let to_second = LinkFaults { to: NodeId(2), lost: 40, delay: Span(500), ..LinkFaults::default() };
        let first = FaultsCall { links: vec![to_second], requests_lost: true, ..FaultsCall::default() };
        assert_eq!(call(&rules, NodeId(1)), first);
        let to_first = LinkFaults { to: NodeId(1), cut: true, ..LinkFaults::default() };
        assert_eq!(call(&rules, NodeId(3)), FaultsCall { links: vec![to_first], ..FaultsCall::default() });
        assert_eq!(call(&rules, NodeId(4)), FaultsCall::default());
    }

    #[test]
    fn the_longest_times_and_the_lowest_bandwidth_apply() {
        let slow = |latency, bandwidth| {
            let faults = LinkFaultRates { latency, bandwidth, ..LinkFaultRates::default() };
            RuleFault::Links(BTreeSet::from([link(1, 2)]), LinkFault::Unreliable(faults))
        };
        let syncs = |node, time| RuleFault::SlowSyncs(NodeId(node), Span(time));
        let faults = [slow(0, Some(100)), slow(70, None), slow(15, Some(900)), syncs(1, 8), syncs(1, 2), syncs(2, 50)];
        let rules = faults.map(|fault| Rule { number: 1, fault });
        let to_second = LinkFaults { to: NodeId(2), latency: Span(70), bandwidth: 100, ..LinkFaults::default() };
        let expected = FaultsCall { links: vec![to_second], sync_time: Span(8), ..FaultsCall::default() };
        assert_eq!(call(&rules, NodeId(1)), expected);
    }

    #[test]
    fn a_node_has_links_both_ways() {
        let nodes = [1, 2, 3].map(NodeId);
        assert_eq!(links_of(&nodes, NodeId(2)), BTreeSet::from([link(2, 1), link(1, 2), link(2, 3), link(3, 2)]));
    }
}
