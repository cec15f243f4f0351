//! Every leader was elected. Before a leader sends its first message, a majority of the voters has promised with intact
//! logs, or every voter has promised. A promise only counts with the incarnation that the group admitted last. A leader
//! synchronises only replicas that have promised, whether they vote or not.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::role::Message;
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::paxos::Promise;
use drachma_protocol::placement::cluster::GroupFact;

use super::{Checker, ChosenEntry, SentMessage, Verdict};

/// Checks that every leader has a quorum of promises.
#[derive(Default)]
pub struct Elections {
    founders: BTreeMap<GroupId, Vec<NodeId>>,
    // The members of a group after each change, as far as any replica has applied them.
    admitted: BTreeMap<GroupId, Vec<VoterSet>>,
    promised: BTreeMap<(GroupId, Ballot), BTreeSet<PromiseRecord>>,
    led: BTreeSet<(GroupId, Ballot)>,
}

/// The voters that an entry lists.
struct VoterSet {
    // The highest ballot that had led when the entry was first applied. It was chosen under this ballot or an older
    // one.
    ballot: Ballot,
    incarnations: BTreeMap<NodeId, Incarnation>,
}

/// A complete promise.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct PromiseRecord {
    node: NodeId,
    incarnation: Incarnation,
    maybe_truncated: bool,
    lost_tail: bool,
}

impl Checker for Elections {
    fn name(&self) -> &'static str {
        "elections"
    }

    fn on_bootstrap(&mut self, fact: &GroupFact) {
        self.founders.insert(fact.group, fact.founders.clone());
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        let Some(voters) = chosen.voters() else { return Ok(()) };
        let incarnations = voters.iter().map(|member| (member.node, member.incarnation)).collect();
        let led = self.led.range(..(GroupId(chosen.group.0 + 1), Ballot::default())).next_back();
        let ballot = led.filter(|(group, _)| *group == chosen.group).map_or(Ballot::default(), |(_, ballot)| *ballot);
        self.admitted.entry(chosen.group).or_default().push(VoterSet { ballot, incarnations });
        Ok(())
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        let Message::Paxos(message) = sent.message else { return Ok(()) };
        let node = sent.from.node;
        let group = sent.from.group;
        match (sent.from.role, message) {
            (RoleKind::Replica, PaxosMessage::Promise(promise)) if promise.get().last => {
                let Promise { ballot, incarnation, maybe_truncated, lost_tail, .. } = *promise.get();
                self.promised.entry((group, ballot)).or_default().insert(PromiseRecord {
                    node,
                    incarnation,
                    maybe_truncated,
                    lost_tail,
                });
                Ok(())
            }
            (RoleKind::Leader, PaxosMessage::Synchronise(message)) => {
                let text = |text| format!("{node} leads {group} under {}, and {text}", message.ballot);
                self.check_leader(group, message.ballot, sent.to.node).map_err(text)
            }
            _ => Ok(()),
        }
    }
}

impl Elections {
    /// Checks a leader that synchronises node `to`: that node has promised, and so has a quorum.
    fn check_leader(&mut self, group: GroupId, ballot: Ballot, to: NodeId) -> Verdict {
        let promised: Vec<PromiseRecord> = self.promised.get(&(group, ballot)).into_iter().flatten().copied().collect();
        if !promised.iter().any(|promised| promised.node == to) {
            return Err(format!("makes {to} part of it, which has not promised"));
        }
        if !self.led.insert((group, ballot)) {
            return Ok(());
        }
        let admitted = self.admitted.get(&group).map_or(&[][..], Vec::as_slice);
        let elects = |voters: &VoterSet| {
            let counts =
                |promised: &&PromiseRecord| voters.incarnations.get(&promised.node) == Some(&promised.incarnation);
            is_quorum(&promised.iter().filter(counts).copied().collect::<Vec<_>>(), voters.incarnations.len())
        };
        // A new group accepts all replicas of its founders.
        let is_bootstrap = admitted.is_empty() && is_quorum(&promised, self.founders.get(&group).map_or(0, Vec::len));
        // A change chosen under a later ballot need not be known to this leader.
        let known = admitted.iter().rfind(|voters| voters.ballot <= ballot).or(admitted.first());
        if is_bootstrap || admitted.last().into_iter().chain(known).any(elects) {
            return Ok(());
        }
        Err(format!(
            "only these have promised: {promised:?}; the voters are {:?}",
            admitted.last().map(|voters| &voters.incarnations)
        ))
    }
}

/// Whether these promises suffice to lead a group of `size` replicas.
fn is_quorum(promises: &[PromiseRecord], size: usize) -> bool {
    let heard: BTreeSet<NodeId> = promises.iter().map(|promised| promised.node).collect();
    let intact: BTreeSet<NodeId> =
        promises.iter().filter(|promise| !promise.maybe_truncated).map(|promise| promise.node).collect();
    // A later process of a replica may have promised again, with its log restored.
    let with_tail: BTreeSet<NodeId> =
        promises.iter().filter(|promise| !promise.lost_tail).map(|promise| promise.node).collect();
    intact.len() * 2 > size || heard.len() >= size && (heard.len() - with_tail.len()) * 2 <= size
}
