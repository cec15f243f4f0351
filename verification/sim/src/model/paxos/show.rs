//! Descriptions of the model's steps.

use bytes::Bytes;

use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_trace::Description;

use super::node::Node;
use super::{Action, Packet, PaxosModel, State, node_at};
use crate::model::explore::{Describe, Sometimes};

impl Describe for PaxosModel {
    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Deliver(packet) => show_packet(packet, "gets"),
            Action::Duplicate(packet) => show_packet(packet, "gets a copy of"),
            Action::Drop(packet) => show_packet(packet, "never gets"),
            Action::Sync(index) => format!("{}'s disk syncs", node_at(*index)),
            Action::Crash(index) => format!("{} crashes and comes back", node_at(*index)),
            Action::Rot(index) => {
                format!("{} crashes; its last record is damaged, and it comes back in doubt", node_at(*index))
            }
            Action::Campaign(index) => format!("{} has lost its leader and campaigns", node_at(*index)),
            Action::Move(index, target) => format!("{} is to hand over to {}", node_at(*index), node_at(*target)),
            Action::Submit(index, command) => format!("a client sends transfer {} to {}", command + 1, node_at(*index)),
            Action::Heartbeats(index) => format!("{} sends heartbeats, and all answer at once", node_at(*index)),
            Action::Timer(index) => format!("{}'s clock reaches its next deadline", node_at(*index)),
        }
    }

    fn sometimes(&self) -> Vec<Sometimes<PaxosModel>> {
        if self.options.exchanged > 0 {
            super::members::sometimes(&self.options)
        } else {
            super::sometimes(&self.options)
        }
    }

    fn changes(&self, before: &State, after: &State) -> Vec<String> {
        let mut lines = Vec::new();
        for (index, (old, new)) in before.nodes.iter().zip(&after.nodes).enumerate() {
            let old = show_node(old);
            let new = show_node(new);
            if old != new {
                lines.push(format!("{}: {new}", node_at(index)));
            }
        }
        for packet in after.network.iter().filter(|packet| before.network.iter().all(|other| other != *packet)) {
            lines.push(format!("{} sends {} {}", packet.from.node, packet.to.node, show(&packet.message)));
        }
        if after.chosen.len() > before.chosen.len() {
            lines.push(format!("{} entries are known to be chosen", after.chosen.len()));
        }
        for command in (0..8).filter(|command| after.usage.answered & !before.usage.answered & (1 << command) != 0) {
            lines.push(format!("the client is told that transfer {} is committed", command + 1));
        }
        if after.is_released && !before.is_released {
            lines.push("the removed replicas are deleted".to_owned());
        }
        if let Some(broken) = &after.violation {
            lines.push(format!("BROKEN: {}: {}", broken.rule, broken.text));
        }
        lines
    }
}

fn show_packet(packet: &Packet, verb: &str) -> String {
    let role = if packet.to.role == RoleKind::Leader { "leader" } else { "replica" };
    format!("{}'s {role} {verb} {} from {}", packet.to.node, show(&packet.message), packet.from.node)
}

fn show_node(node: &Node) -> String {
    let entries = node.disk.log().iter().map(|entry| show_entry(entry)).collect::<Vec<_>>().join(", ");
    let promise = node.replica.promise();
    let accepted = node.replica.accepted();
    let chosen = node.chosen().len();
    let applied = node.applied().len();
    let doubt = if node.disk.is_in_doubt() { ", in doubt" } else { "" };
    let unsynced = if node.disk.is_dirty() { ", unsynced" } else { "" };
    let leads = match node.leader.ballot() {
        None => String::new(),
        Some(ballot) if node.leader.is_serving() => format!(", serves with {ballot}"),
        Some(ballot) => format!(", campaigns or leads with {ballot}"),
    };
    format!(
        "promise {promise}, log of {accepted} [{entries}], chosen {chosen}, applied {applied}{unsynced}{doubt}{leads}"
    )
}

fn show_entry(entry: &Bytes) -> String {
    Description::of_entries(std::slice::from_ref(entry)).text
}

fn show(message: &PaxosMessage) -> String {
    format!("{} {}", message.kind(), Description::of_paxos(message).text)
}
