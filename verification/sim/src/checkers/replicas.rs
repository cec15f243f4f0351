//! Reads meet their consistency level, as observed at the replicas.
//!
//! - A read of a session is served by a replica that has applied everything the session knows.
//! - The age of a state counts from a read-index request of its replica, and the state includes everything that was
//!   applied anywhere by then. So no age compares the clocks of two nodes.
//! - Answers for the same position are the same on all replicas.
//! - A reported position includes everything applied anywhere before the request.
//! - An entry that is reported to be on every replica really is.

use std::collections::BTreeMap;

use drachma_actors::role::Message;
use drachma_protocol::ids::{AccountId, Ballot, GroupId, NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::level::{Level, ReplicaReadDone};
use drachma_protocol::model::{Operation, Reply};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::Time;

use super::{Checker, ChosenEntry, ReplicaStart, SentMessage, SentReply, Verdict};

/// Checks reads from replicas, reported positions, and writes at level `all`.
#[derive(Default)]
pub struct Replicas {
    // The nodes of the full (not witness) voters after each entry that lists them, with its slot.
    members: BTreeMap<GroupId, Vec<(Slot, Vec<NodeId>)>>,
    // The greatest applied length of each group.
    applied: BTreeMap<GroupId, Slot>,
    // By client and number of the copy.
    requests: BTreeMap<(u64, u64), TrackedRequest>,
    // The group's greatest applied length at each read-index request of a replica, by the time on the replica's clock.
    read_index_requests: BTreeMap<(NodeId, GroupId), BTreeMap<Time, Slot>>,
    // Posted debits and credits.
    reported_totals: BTreeMap<(GroupId, Slot, AccountId), (u128, u128)>,
    accepted: BTreeMap<(GroupId, Ballot), BTreeMap<NodeId, Slot>>,
}

enum TrackedRequest {
    Read(Vec<Operation>, Slot),
    Position { applied: Slot, everywhere: bool },
    WriteAll,
}

impl Replicas {
    fn is_everywhere(&self, group: GroupId, slot: Slot) -> bool {
        let sets = self.members.get(&group).map_or(&[][..], Vec::as_slice);
        let since = &sets[sets.partition_point(|(listed, _)| *listed < slot).saturating_sub(1)..];
        self.accepted.iter().filter(|((of, _), _)| *of == group).any(|(_, lengths)| {
            let has = |node: &NodeId| lengths.get(node).is_some_and(|length| *length >= slot);
            since.iter().any(|(_, members)| members.iter().all(has))
        })
    }

    fn check_age(&self, reply: &SentReply<'_>, done: &ReplicaReadDone) -> Verdict {
        let Some(age) = done.age else { return Ok(()) };
        let node = reply.from.node;
        let group = reply.from.group;
        let since = Time(reply.clock.0.saturating_sub(age.0));
        let applied_then = self.read_index_requests.get(&(node, group)).and_then(|questions| questions.get(&since));
        match applied_then {
            None => Err(format!("{group} on {node} tells an age from {since:?}, when it did not ask: {done:?}")),
            Some(least) if done.slot < *least => Err(format!(
                "{group} on {node} tells an age from {since:?}, when {least} entries had been applied: {done:?}"
            )),
            Some(_) => Ok(()),
        }
    }

    fn check_content(&mut self, reply: &SentReply<'_>, done: &ReplicaReadDone) -> Verdict {
        for found in done.found.iter().flatten() {
            let Reply::Account(account) = &found.reply else { continue };
            let totals = (account.debits_posted, account.credits_posted);
            let known = *self.reported_totals.entry((reply.from.group, done.slot, account.id)).or_insert(totals);
            if known != totals {
                return Err(format!(
                    "{:?} tells {account:?} at {}, where {known:?} was told before",
                    reply.from, done.slot
                ));
            }
        }
        Ok(())
    }
}

impl Checker for Replicas {
    fn name(&self) -> &'static str {
        "replicas"
    }

    fn on_bootstrap(&mut self, fact: &GroupFact) {
        let full = fact.founders.iter().copied().filter(|node| !fact.witnesses.contains(node));
        self.members.insert(fact.group, vec![(Slot(0), full.collect())]);
    }

    fn on_restart(&mut self, restarted: &ReplicaStart<'_>) -> Verdict {
        self.read_index_requests.remove(&(restarted.node, restarted.group));
        Ok(())
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        self.applied.insert(chosen.group, chosen.slot.next());
        if let Some(voters) = chosen.voters() {
            let full = voters.iter().filter(|member| !member.incarnation.is_witness()).map(|member| member.node);
            self.members.entry(chosen.group).or_default().push((chosen.slot, full.collect()));
        }
        Ok(())
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        let node = sent.from.node;
        let group = sent.from.group;
        match sent.message {
            Message::Paxos(PaxosMessage::ReadIndex(question)) => {
                let applied = self.applied.get(&group).copied().unwrap_or_default();
                self.read_index_requests.entry((node, group)).or_default().insert(question.sent_at, applied);
            }
            Message::Paxos(PaxosMessage::Accepted(accepted)) => {
                let accepted = accepted.get();
                let length = self.accepted.entry((group, accepted.ballot)).or_default().entry(node).or_default();
                *length = accepted.length.max(*length);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_request_copy(&mut self, client: u32, correlation: u64, request: &Request) -> Verdict {
        let applied = self.applied.get(&request.group).copied().unwrap_or_default();
        let tracked = match &request.call {
            Call::ReplicaRead(call) => TrackedRequest::Read(call.operations.clone(), call.after),
            Call::Position(call) => TrackedRequest::Position { applied, everywhere: call.everywhere },
            Call::Write(write) if write.level == Level::All => TrackedRequest::WriteAll,
            _ => return Ok(()),
        };
        self.requests.entry((client.into(), correlation)).or_insert(tracked);
        Ok(())
    }

    fn on_reply(&mut self, reply: &SentReply<'_>) -> Verdict {
        let node = reply.from.node;
        let group = reply.from.group;
        let Some(request) = self.requests.get(&(reply.to.connection, reply.to.correlation)) else { return Ok(()) };
        match (reply.response, request) {
            (Response::ReplicaRead(done), TrackedRequest::Read(operations, after)) => {
                if done.slot < *after || done.slot > reply.applied.next() {
                    return Err(format!("{group} on {node} reads {operations:?} at {}, after {after}", done.slot));
                }
                self.check_age(reply, done)?;
                self.check_content(reply, done)
            }
            (Response::Position(done), TrackedRequest::Position { applied, everywhere }) => {
                if done.slot < *applied {
                    return Err(format!("{group} on {node} is at {}, and {applied} were applied before", done.slot));
                }
                if done.everywhere && (!everywhere || !self.is_everywhere(group, done.slot)) {
                    return Err(format!("{group} on {node} says that {} is everywhere", done.slot));
                }
                Ok(())
            }
            (Response::Written(done), TrackedRequest::WriteAll)
                if done.level_met && !self.is_everywhere(group, done.slot) =>
            {
                Err(format!("{group} on {node} says that a command is on every replica: {done:?}"))
            }
            _ => Ok(()),
        }
    }
}
