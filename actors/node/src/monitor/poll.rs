//! A poll of the roles: asks each for its status, with the calls that operators use, and collects the responses.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, Origin};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::{EventsCall, PlacementCall};

use super::group_view::GroupView;

pub(super) struct StatusPoll {
    // The number of missing responses.
    outstanding: usize,
    pub(super) views: BTreeMap<GroupId, GroupView>,
    /// The requests for a load report that it answers.
    pub(super) load_requests: Vec<Origin>,
}

impl StatusPoll {
    /// A new poll, and those of its requests that a role on this node serves.
    pub(super) fn begin(
        groups: &[GroupId],
        load_requests: Vec<Origin>,
        is_served: impl Fn(&Request) -> bool,
    ) -> (StatusPoll, Vec<Request>) {
        use OperatorCall::{InDoubt, LeaderStatus, Moves, ReplicaStatus, Shards};
        let mut calls = [LeaderStatus, ReplicaStatus, InDoubt, Shards, Moves].map(|call| call(NoArguments {})).to_vec();
        // Ask for configuration 0, which does not exist, so that the response carries only the status.
        calls.push(OperatorCall::Placement(PlacementCall { number: Some(0) }));
        calls.push(OperatorCall::Events(EventsCall { ended: 0 }));
        if !load_requests.is_empty() {
            calls.push(OperatorCall::Measure(NoArguments {}));
        }

        let of_group = |&group| calls.iter().map(move |call| Request { group, call: Call::Operator(call.clone()) });
        let requests: Vec<Request> = groups.iter().flat_map(of_group).filter(is_served).collect();
        (StatusPoll { outstanding: requests.len(), views: BTreeMap::new(), load_requests }, requests)
    }

    /// Returns whether this was the last missing response.
    pub(super) fn on_response(&mut self, group: GroupId, response: &Response) -> bool {
        let view = self.views.entry(group).or_default();
        match response {
            Response::Operator(OperatorAnswer::LeaderStatus(status)) => view.leader = Some(status.clone()),
            Response::Operator(OperatorAnswer::ReplicaStatus(status)) => view.replica = Some((**status).clone()),
            Response::Operator(OperatorAnswer::InDoubt(page)) => view.in_doubt = Some(page.clone()),
            Response::Operator(OperatorAnswer::Shards(page)) => view.shards.clone_from(&page.shards),
            Response::Operator(OperatorAnswer::Moves(page)) => {
                view.moves = page.moves.clone();
                view.account_moves = page.accounts.clone();
                view.stuck_closings.clone_from(&page.stuck_closings);
            }
            Response::Operator(OperatorAnswer::Measure(load)) => view.load = Some(load.clone()),
            Response::Operator(OperatorAnswer::Placement(page)) => view.placement = Some(page.clone()),
            Response::Operator(OperatorAnswer::Events(page)) => view.events = Some(page.clone()),
            _ => {}
        }
        self.outstanding -= 1;
        self.outstanding == 0
    }
}
