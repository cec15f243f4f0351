//! Property 1: leaders are elected. Before a leader sends its first message, a majority has promised with intact logs,
//! or every replica has promised (hazard S28). A promise only counts with the directory that the group admitted last
//! (hazard S24). A leader synchronises no other directory (hazard S25), except for a replaced one, if the leader has
//! not applied the replacement.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, Slot};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::command::Content;
use drachma_protocol::message::paxos::Promise;
use drachma_protocol::message::{Message, PaxosMessage};

use super::{Applied, Checker, Chosen, Restarted, Sent, Verdict};
use crate::faults::Swarm;

/// See the module.
#[derive(Default)]
pub struct Elections {
    members: BTreeMap<GroupId, Vec<NodeId>>,
    // The members of a group after each change, as far as any replica has applied them.
    admitted: BTreeMap<GroupId, Vec<Admitted>>,
    // The applied length of each replica.
    applied: BTreeMap<(GroupId, NodeId), Slot>,
    promised: BTreeMap<(GroupId, Ballot), BTreeSet<Promised>>,
    led: BTreeSet<(GroupId, Ballot)>,
}

/// The directory admitted by an entry.
struct Admitted {
    slot: Slot,
    // The highest ballot that had led when the entry was first applied. It was chosen under this ballot or an older
    // one.
    ballot: Ballot,
    incarnations: BTreeMap<NodeId, Incarnation>,
}

/// A complete promise.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Promised {
    node: NodeId,
    incarnation: Incarnation,
    maybe_truncated: bool,
}

impl Checker for Elections {
    fn name(&self) -> &'static str {
        "elections"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.members = swarm.shape.groups.iter().cloned().collect();
    }

    fn on_entry(&mut self, chosen: &Chosen<'_>) -> Verdict {
        let voters = match &chosen.entry.content {
            Content::LeaderStart(start) if chosen.slot == Slot(0) => start.members.as_deref().unwrap_or_default(),
            Content::Members(members) => &members.voters,
            _ => return Ok(()),
        };
        let incarnations = voters.iter().map(|member| (member.node, member.incarnation)).collect();
        let led = self.led.range(..(GroupId(chosen.group.0 + 1), Ballot::default())).next_back();
        let ballot = led.filter(|(group, _)| *group == chosen.group).map_or(Ballot::default(), |(_, ballot)| *ballot);
        self.admitted.entry(chosen.group).or_default().push(Admitted { slot: chosen.slot, ballot, incarnations });
        Ok(())
    }

    fn on_applied(&mut self, applied: &Applied<'_>) -> Verdict {
        self.applied.insert((applied.group, applied.node), applied.until);
        Ok(())
    }

    fn on_restart(&mut self, restarted: &Restarted<'_>) -> Verdict {
        self.applied.remove(&(restarted.group, restarted.node));
        Ok(())
    }

    fn on_message(&mut self, sent: &Sent<'_>) -> Verdict {
        let Message::Paxos(message) = sent.message else { return Ok(()) };
        let (node, group) = (sent.from.node, sent.from.group);
        match (sent.from.role, message) {
            (RoleKind::Replica, PaxosMessage::Promise(promise)) if promise.get().last => {
                let Promise { ballot, incarnation, maybe_truncated, .. } = *promise.get();
                self.promised.entry((group, ballot)).or_default().insert(Promised {
                    node,
                    incarnation,
                    maybe_truncated,
                });
                Ok(())
            }
            (RoleKind::Leader, PaxosMessage::Synchronise(message)) => {
                let text = |text| format!("{node} leads {group} under {}, and {text}", message.ballot);
                self.leads((group, message.ballot), node, sent.to.node).map_err(text)
            }
            _ => Ok(()),
        }
    }
}

impl Elections {
    /// A leader synchronises a replica.
    fn leads(&mut self, (group, ballot): (GroupId, Ballot), leader: NodeId, to: NodeId) -> Verdict {
        let promised: Vec<Promised> = self.promised.get(&(group, ballot)).into_iter().flatten().copied().collect();
        let admitted = self.admitted.get(&group).map_or(&[][..], Vec::as_slice);
        let applied = self.applied.get(&(group, leader)).copied().unwrap_or_default();
        let known = admitted.partition_point(|of| of.slot < applied).saturating_sub(1);
        let is_of =
            |promised: &Promised, of: &Admitted| of.incarnations.get(&promised.node) == Some(&promised.incarnation);
        // A new group accepts all directories.
        let belongs =
            |promised: &Promised| admitted.is_empty() || admitted[known..].iter().any(|of| is_of(promised, of));
        if !promised.iter().any(|promised| promised.node == to && belongs(promised)) {
            return Err(format!("makes {to} part of it, which has not promised with an admitted directory"));
        }
        if !self.led.insert((group, ballot)) {
            return Ok(());
        }
        let size = self.members.get(&group).map_or(0, Vec::len);
        let counting = |of: &Admitted| promised.iter().filter(|promised| is_of(promised, of)).copied().collect();
        let newest: Vec<Promised> = admitted.last().map_or_else(|| promised.clone(), counting);
        // A change chosen under a later ballot need not be known to this leader (hazard S24).
        let known: Vec<Promised> =
            admitted.iter().rfind(|of| of.ballot <= ballot).map_or_else(|| newest.clone(), counting);
        if is_enough(&newest, size) || is_enough(&known, size) {
            return Ok(());
        }
        Err(format!("only these of {size} have promised: {newest:?}"))
    }
}

/// Whether these promises suffice to lead a group of `size` replicas.
fn is_enough(promises: &[Promised], size: usize) -> bool {
    let heard: BTreeSet<NodeId> = promises.iter().map(|promised| promised.node).collect();
    let sure: BTreeSet<NodeId> = promises.iter().filter(|p| !p.maybe_truncated).map(|p| p.node).collect();
    sure.len() * 2 > size || heard.len() >= size
}
