//! Records when each node led a group, was down or was paused, on a simulated or a real cluster.

use drachma_protocol::ids::{GroupId, NodeId};

use super::DirectorView;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NodeState {
    Leads(GroupId),
    Down,
    Paused,
}

/// A time in which a node was in one state, in microseconds since the script's start.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NodeSpan {
    pub node: NodeId,
    pub state: NodeState,
    pub from: u64,
    pub to: u64,
}

/// The spans of a run. They are as exact as the interval between observations.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    ended: Vec<NodeSpan>,
    open: Vec<NodeSpan>,
}

impl Timeline {
    /// Notes the state of `nodes` at `now`. `serving` has the leaders that serve requests, whereas the view keeps a
    /// group's last leader until it has another.
    pub fn observe(&mut self, now: u64, nodes: &[NodeId], view: &DirectorView<'_>, serving: &[(GroupId, NodeId)]) {
        let mut states = Vec::new();
        for &node in nodes {
            if view.paused.contains(&node) {
                states.push((node, NodeState::Paused));
            } else if view.running.contains(&node) {
                let led = serving.iter().filter(|(_, leader)| *leader == node);
                states.extend(led.map(|(group, _)| (node, NodeState::Leads(*group))));
            } else {
                states.push((node, NodeState::Down));
            }
        }
        for span in &mut self.open {
            span.to = now;
        }
        self.ended.extend(self.open.extract_if(.., |span| !states.contains(&(span.node, span.state))));
        for (node, state) in states {
            if !self.open.iter().any(|span| span.node == node && span.state == state) {
                self.open.push(NodeSpan { node, state, from: now, to: now });
            }
        }
    }

    /// All spans, by their start. Those that have not ended last until the latest observation.
    pub fn spans(&self) -> Vec<NodeSpan> {
        let mut spans = [&self.ended[..], &self.open[..]].concat();
        spans.sort_by_key(|span| span.from);
        spans
    }
}
