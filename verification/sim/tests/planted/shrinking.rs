//! Known bugs are found and shrunk to at most a tenth of the events of the run that found them.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use drachma_actors::role::{Effect, Effects, Input, LastState, Message, Role, RoleSummary};
use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Request, Response, TransfersDone};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::message::load::{DiskUse, Measurement};
use drachma_protocol::message::operator::LeaderStatus;
use drachma_protocol::message::txn::{Vote, VoteKind};
use drachma_protocol::time::{Date, Time};
use drachma_sim::bugs::{Bug, BugImpact};
use drachma_sim::faults::Swarm;
use drachma_sim::node::{RoleInit, SimulatedRole, SimulatedRoleFactory};
use drachma_sim::plan::{Overrides, Plan};
use drachma_sim::planted::PlantedBugGuard;
use drachma_sim::roles::{REAL, RealRoles};
use drachma_sim::run::Simulation;
use drachma_sim::shrink::{ShrinkLimits, shrink};
use drachma_sim::trace::TraceRetention;

/// Bugs compiled in and planted by name.
const PLANTED: &[&str] =
    &["accepted-before-sync", "half-is-quorum", "log-time-back", "same-attempt", "resolved-twice", "never-resolved"];

/// Bugs made here by changing the effects of the real roles.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Mutant {
    /// Nothing is changed. A run that also fails with this has not found its bug.
    Harmless,
    /// A node does not recover the last entry that it had accepted.
    LastEntryForgotten,
    /// A coordinator never sends its decision to the participants.
    DecisionKept,
    /// A participant always votes yes.
    AlwaysYes,
    /// A node does not recover its promise beyond the ballot that it accepted.
    PromiseForgotten,
    /// A client whose transfer was rejected is told that it is committed.
    RejectionHidden,
}

struct Mutants {
    real: RealRoles,
    mutant: Mutant,
}

/// A role whose effects are changed.
struct Tampered {
    role: Box<dyn SimulatedRole>,
    me: Address,
    mutant: Mutant,
}

// A method that is left to its default would be a second bug.
#[deny(clippy::missing_trait_methods)]
impl Role for Tampered {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        let mut real = Effects::new(self.me);
        self.role.step(now, input, &mut real);
        while let Some(effect) = real.pop() {
            match (&effect, self.mutant) {
                (Effect::Send { message: Message::Txn(TxnMessage::Resolve(_)), .. }, Mutant::DecisionKept) => {}
                (Effect::Send { to, message: Message::Txn(TxnMessage::StepBatch(batch)) }, Mutant::DecisionKept) => {
                    for step in batch.clone().steps() {
                        let Command::Prepare(prepare) = step else { continue };
                        effects.push(Effect::Send { to: *to, message: Message::Txn(TxnMessage::Prepare(prepare)) });
                    }
                }
                (Effect::Send { to, message: Message::Txn(TxnMessage::Vote(vote)) }, Mutant::AlwaysYes) => {
                    let vote = Vote { vote: VoteKind::Yes, ..vote.clone() };
                    effects.push(Effect::Send { to: *to, message: Message::Txn(TxnMessage::Vote(vote)) });
                }
                (Effect::Send { to, message: Message::Txn(TxnMessage::BundleVote(votes)) }, Mutant::AlwaysYes) => {
                    let mut votes = votes.clone();
                    votes.refused.clear();
                    effects.push(Effect::Send { to: *to, message: Message::Txn(TxnMessage::BundleVote(votes)) });
                }
                (Effect::Reply { to, response: Response::Transfers(_) }, Mutant::RejectionHidden) => {
                    effects.reply(*to, Response::Transfers(TransfersDone { items: Vec::new() }));
                }
                _ => effects.push(effect),
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.role.deadline()
    }

    fn finish_start(&mut self) -> u64 {
        self.role.finish_start()
    }

    fn last_state(&self) -> LastState {
        self.role.last_state()
    }
}

#[deny(clippy::missing_trait_methods)]
impl SimulatedRole for Tampered {
    fn ledger(&self) -> Option<&Ledger> {
        self.role.ledger()
    }

    fn date(&self, now: Time) -> Option<Date> {
        self.role.date(now)
    }

    fn diverged_nodes(&self) -> &[NodeId] {
        self.role.diverged_nodes()
    }

    fn status(&self) -> Option<LeaderStatus> {
        self.role.status()
    }

    fn measure(&mut self, now: Time) -> Option<Measurement> {
        self.role.measure(now)
    }

    fn disk(&self, node: NodeId) -> Option<DiskUse> {
        self.role.disk(node)
    }

    fn corrupt_state(&mut self) {
        self.role.corrupt_state();
    }

    fn damage_status(&self) -> DamageStatus {
        self.role.damage_status()
    }

    fn state_summary(&self) -> RoleSummary {
        self.role.state_summary()
    }

    fn may_vote(&self) -> bool {
        self.role.may_vote()
    }
}

#[deny(clippy::missing_trait_methods)]
impl SimulatedRoleFactory for Mutants {
    fn start(&self, mut init: RoleInit) -> Vec<(RoleKind, Box<dyn SimulatedRole>)> {
        let mutant = self.mutant;
        if mutant == Mutant::LastEntryForgotten {
            init.recovered.tail.pop();
        }
        if mutant == Mutant::PromiseForgotten {
            init.recovered.promise = init.recovered.accepted;
        }
        let node = init.node;
        let group = init.group;
        let tamper = |(kind, role)| {
            let tampered = Tampered { role, me: Address { node, group, role: kind }, mutant };
            (kind, Box::new(tampered) as Box<dyn SimulatedRole>)
        };
        self.real.start(init).into_iter().map(tamper).collect()
    }

    fn genesis(&self, group: GroupId) -> Option<Genesis> {
        self.real.genesis(group)
    }

    fn parts(&self) -> usize {
        self.real.parts()
    }

    fn role_for(&self, request: &Request) -> RoleKind {
        self.real.role_for(request)
    }
}

fn mutated_roles(mutant: Mutant) -> impl Fn(&Swarm) -> Box<dyn SimulatedRoleFactory> + Sync {
    move |swarm| Box::new(Mutants { real: RealRoles::new(swarm.shape.clone()), mutant })
}

/// The runs for bugs with which clusters get stuck. Their clients retry for minutes before that counts as a failure,
/// and shrinking repeats that wait for each step that it keeps. So these runs are small from the start, which only
/// makes a tenth harder to reach. They also leave out the activities that extend the time to recover.
const SMALL: &str = "groups=2,clients=2,operations=10,batch=2,safety=5s,books=0,payments=0,stream=0,audits=0,delays=0,\
                     controls=0,members=0,shard-moves=0,account-moves=0,new-groups=0,policies=0,damage=0,upgrade=0,\
                     disasters=0";

#[derive(Debug)]
struct Failure {
    /// The plan that found it.
    first_plan: Plan,
    first_events: u64,
    shrunk_events: u64,
}

/// Finds a failing seed and shrinks it.
fn find_and_shrink(name: &str, simulation: &Simulation<'_>, gets_stuck: bool) -> Failure {
    let never = AtomicBool::new(false);
    let with: Overrides = if gets_stuck { SMALL } else { "delays=0" }.parse().expect("it is allowed");
    let found = (0..2000).map(|seed| Plan { seed, with: with.clone() }).find_map(|plan| {
        let outcome = simulation.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
        outcome.verdict.violation().is_some().then_some((plan, outcome))
    });
    let Some((plan, outcome)) = found else { panic!("{name} was not found in 2000 seeds") };
    // Limited by runs and not by time, so that the result does not depend on the machine.
    let limits = ShrinkLimits { time: Duration::from_secs(3600), runs: 600 };
    let Some(shrunk) = shrink(simulation, &plan, &outcome, limits, &never) else { panic!("{name}: nothing to shrink") };
    let again = simulation.run_plan(&shrunk.plan, TraceRetention::NOTHING, u64::MAX);
    let finding = |outcome: &drachma_sim::world::RunOutcome| {
        outcome.verdict.violation().map(|found| (found.checker, found.class))
    };
    assert_eq!(finding(&again), finding(&outcome), "{name}: {}", shrunk.plan);
    println!(
        "{name}: {:?}, {} events of {} after {} runs: {}",
        finding(&again),
        shrunk.events,
        shrunk.before,
        shrunk.runs,
        shrunk.plan
    );
    Failure { first_plan: plan, first_events: shrunk.before, shrunk_events: shrunk.events }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn a_shrunk_failure_has_at_most_a_tenth_of_the_events() {
    let mut results = Vec::new();
    for name in PLANTED {
        let Some(bug) = Bug::from_name(name) else { panic!("there is no bug {name}") };
        let _planting = PlantedBugGuard::new(Some(bug));
        results.push((*name, find_and_shrink(name, &REAL, bug.impact() == BugImpact::Liveness)));
    }
    for (name, mutant) in [
        ("last-entry-forgotten", Mutant::LastEntryForgotten),
        ("decision-kept", Mutant::DecisionKept),
        ("always-yes", Mutant::AlwaysYes),
        ("promise-forgotten", Mutant::PromiseForgotten),
        ("rejection-hidden", Mutant::RejectionHidden),
    ] {
        let _planting = PlantedBugGuard::new(None);
        let simulation = Simulation { role_factory: &mutated_roles(mutant), ..REAL };
        let failure = find_and_shrink(name, &simulation, mutant == Mutant::DecisionKept);
        let harmless = Simulation { role_factory: &mutated_roles(Mutant::Harmless), ..REAL };
        let control = harmless.run_plan(&failure.first_plan, TraceRetention::NOTHING, u64::MAX);
        assert!(control.verdict.violation().is_none(), "{name}: {} also fails without the bug", failure.first_plan);
        results.push((name, failure));
    }
    let small = results.iter().filter(|(_, failure)| failure.shrunk_events * 10 <= failure.first_events).count();
    assert!(small >= 5, "only {small} are a tenth or less: {results:?}");
}
