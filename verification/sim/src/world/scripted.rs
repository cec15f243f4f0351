//! Runs a fault script on a simulated cluster: the script's director sees the state of the world, and the world carries
//! out its actions.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::{LeaderTransferCall, OperatorCall};
use drachma_protocol::placement::cluster::GroupFact;

use super::census::Group;
use super::{Event, Outcome, World};
use crate::node::Node;
use crate::script::{Director, Seen};
use crate::trace_event::TraceEvent;

/// Interval at which the director checks the cluster, in microseconds.
const LOOK_EVERY: u64 = 5_000;

/// The actions of a script.
#[derive(Clone, Debug, Default)]
pub struct Performed {
    /// Start and duration in microseconds, and a description.
    pub done: Vec<(u64, u64, String)>,
    /// The steps that were never due, counted from 1.
    pub missed: Vec<usize>,
}

/// A running script.
pub(super) struct Scripted {
    director: Director,
    /// The number of `committed` responses to clients.
    pub(super) committed: u64,
    /// Start and duration in microseconds, and a description.
    done: Vec<(u64, u64, String)>,
}

impl World<'_> {
    /// Runs to the end with a script instead of drawn faults.
    pub fn run_script(mut self, director: Director) -> (Outcome, Performed) {
        self.scripted = Some(Scripted { director, committed: 0, done: Vec::new() });
        self.at(0, Event::Look);
        self.play();
        let scripted = self.scripted.take();
        let performed = scripted.map(|Scripted { director, done, .. }| Performed { done, missed: director.missed() });
        (self.outcome(), performed.unwrap_or_default())
    }

    pub(super) fn on_look(&mut self) {
        if self.healed {
            return;
        }
        self.at(self.now + LOOK_EVERY, Event::Look);
        let are = |paused| move |node: &&Node| node.is_up() && node.paused == paused;
        let running: Vec<NodeId> = self.nodes.iter().filter(are(false)).map(|node| node.id).collect();
        let paused: Vec<NodeId> = self.nodes.iter().filter(are(true)).map(|node| node.id).collect();
        let groups: Vec<GroupFact> = self.census.data().map(Group::fact).collect();
        let Some(scripted) = &mut self.scripted else { return };
        let seen = Seen {
            groups: &groups,
            leaders: &self.leaders,
            running: &running,
            paused: &paused,
            committed: scripted.committed,
        };
        let cues = scripted.director.due(self.now, &seen);
        scripted.done.extend(cues.iter().map(|cue| (self.now, cue.length, cue.text.clone())));
        for cue in cues {
            self.trace.event(self.now, b"cue", || TraceEvent::World("SCRIPT", cue.text.clone()));
            for act in cue.acts {
                self.befall(act);
            }
        }
    }

    /// An operator asks the leader of a group to transfer its leadership.
    pub(super) fn leader_transfer(&mut self, group: GroupId) {
        let Some(leader) = self.leaders.get(&group).copied() else { return };
        let call = Call::Operator(OperatorCall::LeaderTransfer(LeaderTransferCall { target: None }));
        let correlation = self.rng.next_u64();
        self.ask(self.swarm.client_count + 1, leader, correlation, &Request { group, call });
    }
}
