//! One value is chosen for each slot. All logs accepted under one ballot are prefixes of one sequence. What a majority
//! has on disk under a ballot is chosen, and the logs of all later ballots contain it. No replica considers anything
//! else chosen, acknowledges what is not on its disk, or applies what is not chosen. Beyond the prefix with which it
//! was elected, a leader only reports entries as chosen that a majority has under its own ballot.
//!
//! The voters of a slot are those listed by the chosen entries before it, each identified by its incarnation. An entry
//! that changes the voters also needs a majority of the new ones.

use std::collections::BTreeMap;

use drachma_actors::role::Message;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Ballot, GroupId, NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::placement::cluster::GroupFact;

use super::logs::Logs;
use super::{AppliedEntries, Checker, LogWrite, ReplicaStart, SentMessage, Verdict};

/// Checks that replicas agree on every slot, against a model of all logs.
#[derive(Default)]
pub struct Agreement {
    groups: BTreeMap<GroupId, Logs>,
    // The chosen length when each leader began.
    elected: BTreeMap<(GroupId, Ballot), Slot>,
}

impl Agreement {
    fn logs(&mut self, group: GroupId) -> &mut Logs {
        self.groups.entry(group).or_default()
    }

    /// Handles a chosen length reported by a leader. The first one is what it was elected with.
    fn check_reported_chosen(&mut self, group: GroupId, ballot: Ballot, chosen: Slot) -> Verdict {
        let elected = *self.elected.entry((group, ballot)).or_insert(chosen);
        let held = self.logs(group).quorum_length(ballot);
        if chosen > elected.max(held) {
            return Err(format!("says that {chosen} are chosen; a majority has {held} under {ballot}"));
        }
        Ok(())
    }
}

/// The chosen length in a message, if a leader sends it.
fn reported_chosen(message: &PaxosMessage) -> Option<(Ballot, Slot)> {
    match message {
        PaxosMessage::Synchronise(message) => Some((message.ballot, message.chosen)),
        PaxosMessage::Accept(message) => Some((message.ballot, message.chosen)),
        PaxosMessage::Commit(message) => Some((message.ballot, message.chosen)),
        PaxosMessage::Heartbeat(message) => Some((message.ballot, message.chosen)),
        _ => None,
    }
}

impl Checker for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn on_bootstrap(&mut self, fact: &GroupFact) {
        self.groups.insert(fact.group, Logs::new(fact.founders.clone()));
    }

    fn on_restart(&mut self, restarted: &ReplicaStart<'_>) -> Verdict {
        let ReplicaStart { node, group, recovered, damaged } = *restarted;
        self.logs(group).restart(node, recovered, damaged).map_err(|text| format!("{group} on {node} {text}"))
    }

    fn on_persist(&mut self, persisted: &LogWrite<'_>) -> Verdict {
        let LogWrite { node, group, token, records } = *persisted;
        self.logs(group).write(node, token, records).map_err(|text| format!("{group} on {node} {text}"))
    }

    fn on_durable(&mut self, node: NodeId, group: GroupId, token: PersistToken) -> Verdict {
        self.logs(group).durable(node, token).map_err(|text| format!("{group} on {node}: {text}"))
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        let Message::Paxos(message) = sent.message else { return Ok(()) };
        let node = sent.from.node;
        let group = sent.from.group;
        if let Some((ballot, chosen)) = reported_chosen(message) {
            return self
                .check_reported_chosen(group, ballot, chosen)
                .map_err(|text| format!("{node} leads {group}, and {text}"));
        }
        let PaxosMessage::Accepted(accepted) = message else { return Ok(()) };
        let accepted = accepted.get();
        let length = self.logs(group).durable_length(node, accepted.ballot);
        if length >= accepted.length.0 {
            return Ok(());
        }
        let ballot = accepted.ballot;
        let reported = accepted.length;
        Err(format!("{group} on {node} tells of {reported} entries accepted under {ballot}; on its disk are {length}"))
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        let AppliedEntries { node, group, until, .. } = *applied;
        self.logs(group).check_chosen(node, until).map_err(|text| format!("{group} on {node} applies, and {text}"))
    }
}
