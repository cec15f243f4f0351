//! Sends one call to each of several groups, and repeats it until a suitable node has responded.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, MapDone, RefusalReason, Response};
use drachma_protocol::message::placer::{InternalAnswer, InternalCall};
use drachma_protocol::message::report::ReportAnswer;
use drachma_protocol::model::UserName;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Span, Time};

use crate::role::Effects;

/// A call without a response goes to the next node after this long, plus the allowance for responses. A late
/// response still counts.
const CALL_TIMEOUT: Span = Span::from_millis(500);
/// A round is given up after this long and two allowances, because its groups or their members may have changed.
const ROUND_TIMEOUT: Span = Span::from_millis(5_000);
/// The pause before a refused call is repeated grows by this much each time.
const RETRY_STEP: Span = Span::from_millis(5);
/// How often a replica may refuse a call before the next one is asked, which has to load the ledger's names first.
const REFUSALS_PER_REPLICA: u64 = 8;

/// The nodes to ask in each group.
#[derive(Clone, Debug)]
pub(super) struct Contacts {
    leaders: Routes,
    /// The replicas with a state; the first one is asked.
    readers: BTreeMap<GroupId, Vec<NodeId>>,
    /// The response time of the groups, including late responses.
    response_time: DelayEstimate,
}

impl Default for Contacts {
    fn default() -> Contacts {
        Contacts { leaders: Routes::new([]), readers: BTreeMap::new(), response_time: DelayEstimate::default() }
    }
}

impl Contacts {
    fn learn(&mut self, map: &MapDone) {
        for group in &map.groups {
            self.leaders.set(group.group, &group.nodes, &group.witnesses);
            // Read-only members come first, and the first voter last, because it usually leads.
            let voters = self.leaders.nodes(group.group).iter().rev();
            let mut readers: Vec<_> = group.read_only.iter().chain(voters).copied().collect();
            let current = readers.iter().position(|node| Some(*node) == self.reader(group.group));
            readers.rotate_left(current.unwrap_or(0));
            self.readers.insert(group.group, readers);
        }
    }

    fn reader(&self, group: GroupId) -> Option<NodeId> {
        self.readers.get(&group)?.first().copied()
    }

    fn skip_reader(&mut self, group: GroupId) {
        if let Some(readers) = self.readers.get_mut(&group)
            && !readers.is_empty()
        {
            readers.rotate_left(1);
        }
    }
}

#[derive(Clone, Debug)]
struct OpenCall {
    group: GroupId,
    call: Call,
    /// Random, so that no response to another round or closer is mistaken for its own.
    number: u64,
    due: Time,
    /// The node that has not responded to the last copy yet.
    awaited: Option<NodeId>,
    asked: BTreeSet<NodeId>,
    /// When each node got its first copy since its last response.
    unanswered: BTreeMap<NodeId, Time>,
    refusals: u64,
    response: Option<Response>,
}

impl OpenCall {
    fn is_for_any_replica(&self) -> bool {
        matches!(self.call, Call::Report(_))
    }

    fn on_response(&mut self, node: NodeId, response: &Response, contacts: &mut Contacts, now: Time) {
        let group = self.group;
        if let Some(sent) = self.unanswered.remove(&node) {
            contacts.response_time.record(now.since(sent));
        }
        let has_other_reader = contacts.readers.get(&group).is_some_and(|readers| readers.len() > self.asked.len());
        let refused = match response {
            Response::Refused(refused) if refused.why != RefusalReason::Moved => Some(refused),
            Response::Report(ReportAnswer::NoMemory(_)) if has_other_reader => None,
            _ => {
                match response {
                    Response::Map(map) => contacts.learn(map),
                    Response::Cut(_) | Response::Transaction(_) => contacts.leaders.confirm(group, node),
                    _ => {}
                }
                self.response = Some(response.clone());
                return;
            }
        };
        // A late refusal says nothing about the node that is being asked now.
        if self.awaited != Some(node) {
            return;
        }
        self.awaited = None;
        self.refusals += 1;
        self.due = now + Span(RETRY_STEP.0 * self.refusals);
        match refused {
            Some(refused) if !self.is_for_any_replica() => {
                contacts.leaders.redirect(group, node, refused.leader, refused.why == RefusalReason::NoQuorum);
            }
            Some(_) if !self.refusals.is_multiple_of(REFUSALS_PER_REPLICA) => {}
            _ => contacts.skip_reader(group),
        }
    }
}

/// The calls of one step.
#[derive(Clone, Debug)]
pub(super) struct Round {
    calls: Vec<OpenCall>,
    begun: Time,
}

impl Round {
    pub(super) fn new(calls: Vec<(GroupId, Call)>, now: Time, rng: &mut Rng) -> Round {
        let open = |(group, call)| OpenCall {
            group,
            call,
            number: rng.next_u64(),
            due: now,
            awaited: None,
            asked: BTreeSet::new(),
            unanswered: BTreeMap::new(),
            refusals: 0,
            response: None,
        };
        Round { calls: calls.into_iter().map(open).collect(), begun: now }
    }

    fn unanswered(&self) -> impl Iterator<Item = &OpenCall> {
        self.calls.iter().filter(|open| open.response.is_none())
    }

    /// When the next call is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.unanswered().map(|open| open.due).min()
    }

    /// A group that has not answered, if the round's time is over.
    pub(super) fn overdue_group(&self, contacts: &Contacts, now: Time) -> Option<GroupId> {
        let allowance = contacts.response_time.allowance();
        if now < self.begun + ROUND_TIMEOUT + allowance + allowance {
            None
        } else {
            self.unanswered().map(|open| open.group).next()
        }
    }

    /// Sends the calls that are due. Only a write is made in the name of the closing's author, so that the reads do not
    /// depend on that user's shares.
    pub(super) fn send(
        &mut self,
        me: Address,
        author: Option<&UserName>,
        contacts: &mut Contacts,
        now: Time,
        effects: &mut Effects,
    ) {
        let allowance = contacts.response_time.allowance();
        for open in self.calls.iter_mut().filter(|open| open.response.is_none() && open.due <= now) {
            let group = open.group;
            let has_timed_out = open.awaited.is_some();
            open.due = now + CALL_TIMEOUT + allowance;
            open.awaited = if group == GroupId::NONE {
                Some(me.node)
            } else if open.is_for_any_replica() {
                if has_timed_out {
                    contacts.skip_reader(group);
                }
                contacts.reader(group)
            } else {
                if has_timed_out {
                    contacts.leaders.on_timeout(group);
                }
                contacts.leaders.target(group)
            };
            let Some(node) = open.awaited else { continue };
            open.asked.insert(node);
            open.unanswered.entry(node).or_insert(now);
            let mut call = InternalCall { group: me.group, number: open.number, call: open.call.clone(), by: None };
            if matches!(call.call, Call::Command(_)) {
                call.by = author.cloned();
            }
            effects.send_txn(Address { node, group, role: RoleKind::Placer }, TxnMessage::Call(Box::new(call)));
        }
    }

    /// Takes a node's response, and returns all responses once the round is complete.
    pub(super) fn on_answer(
        &mut self,
        node: NodeId,
        answer: &InternalAnswer,
        contacts: &mut Contacts,
        now: Time,
    ) -> Option<Vec<Response>> {
        let open = self.calls.iter_mut().find(|open| open.number == answer.number && open.asked.contains(&node))?;
        open.on_response(node, &answer.response, contacts, now);
        if self.unanswered().next().is_some() {
            return None;
        }
        self.calls.drain(..).map(|open| open.response).collect()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::client::MapCall;

    use super::*;

    #[test]
    fn a_slow_response_prolongs_the_calls_and_the_round() {
        let me = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Mover };
        let at = |millis| Time(0) + Span::from_millis(millis);
        let mut contacts = Contacts::default();
        let mut round = Round::new(vec![(GroupId::NONE, Call::Map(MapCall::default()))], at(0), &mut Rng::new(1));
        round.send(me, None, &mut contacts, at(0), &mut Effects::new(me));
        assert_eq!(round.deadline(), Some(at(500)));

        let response = Response::refused(RefusalReason::Overloaded);
        let answer = InternalAnswer { group: GroupId::NONE, number: round.calls[0].number, response };
        round.on_answer(me.node, &answer, &mut contacts, at(1_000));
        round.send(me, None, &mut contacts, at(1_100), &mut Effects::new(me));
        assert_eq!(round.deadline(), Some(at(3_600)));
        assert_eq!(round.overdue_group(&contacts, at(8_000)), None);
    }
}
