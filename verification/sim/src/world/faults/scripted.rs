//! Runs a fault script on a simulated cluster: the script's director sees the state of the world, and the world carries
//! out its actions.

use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::cluster::GroupFact;

use crate::script::{Director, DirectorView};
use crate::trace_event::TraceEvent;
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
    pub text: String,
}

#[derive(Clone, Debug, Default)]
pub struct ScriptLog {
    pub done: Vec<InjectedFault>,
    /// The steps that were never due, counted from 1.
    pub missed: Vec<usize>,
}

pub(crate) struct ScriptRunner {
    director: Director,
    done: Vec<InjectedFault>,
}

impl World<'_> {
    /// Runs to the end with a script instead of drawn faults.
    pub fn run_script(mut self, director: Director) -> (RunOutcome, ScriptLog) {
        self.script = Some(ScriptRunner { director, done: Vec::new() });
        self.ctx.is_scripted = true;
        self.ctx.schedule_at(0, Event::PollScript);
        self.run_catching_panics();
        let scripted = self.script.take();
        let performed =
            scripted.map(|ScriptRunner { director, done, .. }| ScriptLog { done, missed: director.missed() });
        (self.outcome(), performed.unwrap_or_default())
    }
}

impl ScriptRunner {
    /// Shows the director the cluster and the number of commits so far, and injects the faults that are due.
    pub(crate) fn poll(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, committed: u64) {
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

        let cues = self.director.due(ctx.now, &view);
        for cue in cues {
            self.done.push(InjectedFault { at: ctx.now, length: cue.length, text: cue.text.clone() });
            ctx.record(b"cue", || TraceEvent::World("SCRIPT", cue.text.clone()));
            for action in cue.actions {
                super::inject(ctx, cluster, runtime, action);
            }
        }
    }
}
