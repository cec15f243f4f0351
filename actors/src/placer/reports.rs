//! Tracks the requests of an event's steps: sends and retries them, and keeps their latest responses.

use std::collections::BTreeMap;

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::operator::{LeaderPhase, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Span, Time};

/// A call without a response is sent again after this long and the allowance for responses, to the next node if it
/// is for a leader.
const CALL_TIMEOUT: Span = Span::from_millis(500);
/// The longest response time that is measured: an order's round trip and commit, with round trips and syncs of 1 s.
const SLOWEST_RESPONSE: Span = Span::from_millis(4_000);
/// An answered call is repeated after a tenth of the time since it was first sent, within these limits.
const SHORTEST_POLL: Span = Span::from_millis(10);
const LONGEST_POLL: Span = Span::from_millis(250);

/// A request that a step needs answered: an order, or a question about its progress.
#[derive(Clone, Debug, PartialEq)]
pub struct StepRequest {
    /// The node; `None` for the group's leader.
    pub node: Option<NodeId>,
    /// The group; [`GroupId::NONE`] for the node itself.
    pub group: GroupId,
    pub call: OperatorCall,
}

/// A request to send. Its response goes to [`EventDriver::on_response`](super::EventDriver::on_response).
#[derive(Clone, Debug, PartialEq)]
pub struct OutgoingCall {
    pub node: NodeId,
    /// The group; [`GroupId::NONE`] for the node itself.
    pub group: GroupId,
    /// Identifies the request. Repetitions have the same number.
    pub number: u64,
    pub call: OperatorCall,
}

#[derive(Clone, Debug, PartialEq)]
pub enum RequestState {
    /// Its first call is on its way.
    Pending,
    /// Its last call has timed out, or has reached a node that does not lead.
    Silent,
    /// The node has rejected it as malformed, so a retry does not help.
    Rejected,
    /// The last response.
    Answer(OperatorAnswer),
}

#[derive(Clone, Debug)]
struct TrackedRequest {
    request: StepRequest,
    number: u64,
    state: RequestState,
    since: Time,
    due: Time,
    /// The node that has not responded to the last call yet.
    awaited: Option<NodeId>,
    /// When each node got its first call since its last response.
    unanswered: BTreeMap<NodeId, Time>,
    /// The number of calls since the last answer.
    misses: u32,
}

/// The requests of one event, with their latest responses.
///
/// The answer to a question is never older than the last change of the event. So a step cannot mistake the state before
/// its order for the state after it.
#[derive(Clone, Debug, Default)]
pub struct RequestTracker {
    entries: Vec<TrackedRequest>,
    /// The response time of the nodes, including late responses.
    response_time: DelayEstimate,
    /// How long each step has waited for silent nodes without interruption, under this placer.
    pub(super) silences: BTreeMap<u32, Span>,
}

impl RequestTracker {
    pub fn get(&self, request: &StepRequest) -> &RequestState {
        self.entries.iter().find(|entry| entry.request == *request).map_or(&RequestState::Pending, |entry| &entry.state)
    }

    /// Discards the answers to queries, because the event has changed. The answers to orders remain valid.
    pub(super) fn expire(&mut self) {
        self.entries.retain(|entry| entry.request.call.is_change());
    }

    /// Keeps exactly these requests. New ones take their numbers from `number`.
    pub(super) fn track_only(&mut self, requests: Vec<StepRequest>, now: Time, number: &mut u64) {
        self.entries.retain(|entry| requests.contains(&entry.request));
        for request in requests {
            if self.entries.iter().all(|entry| entry.request != request) {
                *number = number.wrapping_add(1);
                let number = *number;
                self.entries.push(TrackedRequest {
                    request,
                    number,
                    state: RequestState::Pending,
                    since: now,
                    due: now,
                    awaited: None,
                    unanswered: BTreeMap::new(),
                    misses: 0,
                });
            }
        }
    }

    pub(super) fn time_out(&mut self, now: Time, routes: &mut Routes) {
        for entry in self.entries.iter_mut().filter(|entry| entry.due <= now) {
            let Some(node) = entry.awaited.take() else { continue };
            entry.state = RequestState::Silent;
            if entry.request.node.is_none() && routes.target(entry.request.group) == Some(node) {
                routes.on_timeout(entry.request.group);
            }
        }
    }

    pub(super) fn send(&mut self, now: Time, routes: &Routes, calls: &mut Vec<OutgoingCall>) {
        for entry in self.entries.iter_mut().filter(|entry| entry.due <= now) {
            let StepRequest { node, group, call } = &entry.request;
            entry.awaited = node.or_else(|| routes.target(*group));
            entry.due = now + CALL_TIMEOUT + self.response_time.allowance();
            match entry.awaited {
                Some(node) => {
                    entry.unanswered.entry(node).or_insert(now);
                    calls.push(OutgoingCall { node, group: *group, number: entry.number, call: call.clone() })
                }
                None => entry.state = RequestState::Silent,
            }
        }
    }

    pub(super) fn request(&self, number: u64) -> Option<&StepRequest> {
        self.entries.iter().find(|entry| entry.number == number).map(|entry| &entry.request)
    }

    /// Records a response. The caller has checked that this node may answer the request.
    pub(super) fn on_response(
        &mut self,
        now: Time,
        node: NodeId,
        number: u64,
        response: Response,
        routes: &mut Routes,
    ) {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.number == number) else { return };
        // A response after a longer time follows an outage, and probably belongs to a later call.
        let took = entry.unanswered.remove(&node).map(|sent| now.since(sent));
        if let Some(took) = took.filter(|took| *took <= SLOWEST_RESPONSE) {
            self.response_time.record(took);
        }
        let group = entry.request.group;
        let is_for_leader = entry.request.node.is_none();
        // What a node that does not serve says about its group.
        let mut leader = None;
        let mut no_quorum = false;
        let new_state = match response {
            Response::Operator(OperatorAnswer::LeaderStatus(status)) if status.phase != LeaderPhase::Serving => {
                leader = status.leader;
                no_quorum = status.no_quorum;
                RequestState::Silent
            }
            Response::Operator(answer) => RequestState::Answer(answer),
            Response::Refused(refused) if refused.why == RefusalReason::Malformed => RequestState::Rejected,
            Response::Refused(refused) => {
                leader = refused.leader;
                no_quorum = refused.why == RefusalReason::NoQuorum;
                RequestState::Silent
            }
            _ => RequestState::Silent,
        };
        let is_miss = new_state == RequestState::Silent;
        // A late refusal says nothing about the node that is being asked now.
        if is_miss && entry.awaited != Some(node) {
            return;
        }
        if is_for_leader && is_miss {
            routes.redirect(group, node, leader, no_quorum);
        } else if is_for_leader {
            routes.confirm(group, node);
        }
        entry.misses = if is_miss { entry.misses.saturating_add(1) } else { 0 };

        // The first redirect is followed at once, and does not count as silence.
        let is_first_redirect = is_for_leader && entry.misses == 1 && leader.is_some();
        let pause = Span(now.since(entry.since).0 / 10).clamp(SHORTEST_POLL, LONGEST_POLL);
        entry.awaited = None;
        entry.due = if is_first_redirect { now } else { now + pause };
        if !is_first_redirect {
            entry.state = new_state;
        }
    }

    /// When the next call is due, or times out.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.entries.iter().map(|entry| entry.due).min()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::operator::NoArguments;

    use super::*;

    #[test]
    fn a_late_response_prolongs_the_next_call() {
        let group = GroupId(1);
        let mut routes = Routes::new([(group, vec![NodeId(1), NodeId(2)])]);
        let request = StepRequest { node: None, group, call: OperatorCall::LeaderStatus(NoArguments {}) };
        let mut tracker = RequestTracker::default();
        tracker.track_only(vec![request], Time(0), &mut 0);
        let mut calls = Vec::new();
        for now in [0, 500, 1_000].map(|millis| Time(0) + Span::from_millis(millis)) {
            if calls.len() == 2 {
                tracker.on_response(now, NodeId(1), 1, Response::refused(RefusalReason::NotLeader), &mut routes);
            }
            tracker.time_out(now, &mut routes);
            tracker.send(now, &routes, &mut calls);
        }
        assert_eq!(tracker.deadline(), Some(Time(0) + Span::from_millis(3_500)));
    }
}
