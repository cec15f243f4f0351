//! Runs a fault script on a simulated cluster: the script's director sees the state of the world, and the world carries
//! out its actions.

use std::ops::ControlFlow;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::LeaderPhase;
use drachma_protocol::placement::cluster::GroupFact;

use crate::history::History;
use crate::script::{Director, DirectorView, Timeline, Verb};
use crate::trace_event::{FaultStage, TraceEvent};
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::runtime::Runtime;
use crate::world::{RunOutcome, World};

/// Interval at which the director checks the cluster, in microseconds.
const POLL_EVERY: u64 = 5_000;

/// A step of a script that was carried out. Times are in microseconds.
#[derive(Clone, Debug)]
pub struct InjectedFault {
    pub at: u64,
    pub length: u64,
    pub verb: Verb,
    pub text: String,
    pub nodes: Vec<NodeId>,
}

#[derive(Clone, Debug, Default)]
pub struct ScriptLog {
    pub done: Vec<InjectedFault>,
    /// The steps that were never due, counted from 1.
    pub missed: Vec<usize>,
    pub timeline: Timeline,
    /// The time and the description of each crash or pause at a point in the protocol, which comes after its step.
    pub triggered: Vec<(u64, String)>,
}

/// Follows a run while its faults last. It gets the time in microseconds, the history and the faults so far, and may
/// end the run, which then has no verdict.
pub type ScriptObserver = Box<dyn FnMut(u64, &History, &ScriptLog) -> ControlFlow<()>>;

pub(crate) struct ScriptRunner {
    director: Director,
    observer: ScriptObserver,
    log: ScriptLog,
}

impl World<'_> {
    /// Runs to the end with a script instead of drawn faults.
    pub fn run_script(mut self, director: Director, observer: ScriptObserver) -> (RunOutcome, ScriptLog) {
        self.script = Some(ScriptRunner { director, observer, log: ScriptLog::default() });
        self.ctx.is_scripted = true;
        self.ctx.schedule_at(0, Event::PollScript);
        self.run_catching_panics();
        let scripted = self.script.take();
        let performed =
            scripted.map(|ScriptRunner { director, log, .. }| ScriptLog { missed: director.missed(), ..log });
        (self.outcome(), performed.unwrap_or_default())
    }
}

impl ScriptRunner {
    /// Shows the director the cluster and the number of commits so far, and injects the faults that are due.
    pub(crate) fn poll(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, committed: u64) {
        if let Some((at, trap)) = cluster.traps.fired.take() {
            let fate = if trap.crash.is_some() { "killed" } else { "paused" };
            self.log.triggered.push((at, format!("{} was {fate}", cluster.nodes[trap.node].id)));
        }
        if ctx.healed {
            return;
        }
        ctx.schedule_in(POLL_EVERY, Event::PollScript);

        let up = || cluster.nodes.iter().filter(|node| node.is_up());
        let running: Vec<NodeId> = up().filter(|node| !node.paused).map(|node| node.id).collect();
        let paused: Vec<NodeId> = up().filter(|node| node.paused).map(|node| node.id).collect();
        let groups: Vec<GroupFact> = cluster.memberships.data_groups().map(Membership::fact).collect();
        let view =
            DirectorView { groups: &groups, leaders: &cluster.leaders, running: &running, paused: &paused, committed };

        let nodes: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        self.log.timeline.observe(ctx.now, &nodes, &view, &serving_leaders(cluster));
        if (self.observer)(ctx.now, &ctx.history, &self.log).is_break() {
            ctx.max_events = 0;
            return;
        }

        let cues = self.director.due(ctx.now, &view);
        for cue in cues {
            let text = cue.text.clone();
            self.log.done.push(InjectedFault {
                at: ctx.now,
                length: cue.length,
                verb: cue.verb,
                text,
                nodes: cue.nodes,
            });
            ctx.record(b"cue", || TraceEvent::Fault(FaultStage::of(&cue.actions), cue.text.clone()));
            for action in cue.actions {
                super::inject(ctx, cluster, runtime, action);
            }
        }
    }
}

fn serving_leaders(cluster: &Cluster) -> Vec<(GroupId, NodeId)> {
    let roles = cluster.nodes.iter().flat_map(|node| &node.role_slots);
    let serving = roles.filter(|slot| slot.role.status().is_some_and(|status| status.phase == LeaderPhase::Serving));
    serving.map(|slot| (slot.address.group, slot.address.node)).collect()
}
