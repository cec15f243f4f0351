//! Watches a simulated or real cluster, and decides which script steps are due.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::rng::Rng;

use super::describe::{self, Subject};
use super::topology::TopologyChanges;
use super::{NodeSelector, Script, ScriptStep, Trigger, Verb};
use crate::clock::Drift;
use crate::disk::Crash;
use crate::draw::pick;
use crate::faults::{Direction, DiskDamage, FaultAction, between_sides, bridge, client_links, swizzle};
use crate::network::{Endpoint, Link, LinkFaultRates};

/// The visible state of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct DirectorView<'a> {
    pub groups: &'a [GroupFact],
    /// The leader of each group, as far as known.
    pub leaders: &'a BTreeMap<GroupId, NodeId>,
    /// The nodes that are up and not paused.
    pub running: &'a [NodeId],
    pub paused: &'a [NodeId],
    /// The number of `committed` responses to clients.
    pub committed: u64,
}

/// A step of a script that is due now, with its targets chosen.
#[derive(Clone, Debug, PartialEq)]
pub struct DueStep {
    pub verb: Verb,
    /// The fault in plain words.
    pub text: String,
    /// Its targets; none if it concerns the whole cluster, or the first node that reaches a point.
    pub nodes: Vec<NodeId>,
    /// Duration in microseconds; zero if the verb has none.
    pub length: u64,
    /// The actions, in the order in which they must be carried out.
    pub actions: Vec<FaultAction>,
}

struct StepState {
    step: ScriptStep,
    /// Not before this time; nothing if the step is finished.
    next: Option<u64>,
    /// The leader whose election triggered it last.
    elected: Option<NodeId>,
    /// The number of commits when it was last due.
    committed: u64,
    /// The number of removed voters when it was last due.
    removals: usize,
    was_due: bool,
}

/// Turns the steps of a script into actions when they are due.
pub struct Director {
    steps: Vec<StepState>,
    /// The open groups with their voters.
    groups: Vec<(GroupId, Vec<NodeId>)>,
    /// The number of voters that they have lost.
    removals: usize,
    topology: TopologyChanges,
    nodes: Vec<NodeId>,
    clients: u32,
    rng: Rng,
}

impl Director {
    /// The director of a script on a cluster with these groups. Everything that the script leaves open is drawn from
    /// the seed.
    pub fn new(script: &Script, groups: Vec<(GroupId, Vec<NodeId>)>, seed: u64) -> Director {
        let nodes: BTreeSet<NodeId> = groups.iter().flat_map(|(_, nodes)| nodes).copied().collect();
        let initial_state = |step: &ScriptStep| StepState {
            step: step.clone(),
            next: Some(step.at),
            elected: None,
            committed: 0,
            removals: 0,
            was_due: false,
        };
        let steps = script.steps.iter().map(initial_state).collect();
        let topology = TopologyChanges::new(groups.iter().map(|(group, _)| *group));
        Director {
            steps,
            groups,
            removals: 0,
            topology,
            nodes: nodes.into_iter().collect(),
            clients: script.clients,
            rng: Rng::new(seed),
        }
    }

    /// What is due at `now`, in microseconds since the beginning. A step without a possible target waits for one.
    pub fn due(&mut self, now: u64, view: &DirectorView<'_>) -> Vec<DueStep> {
        let mut due_steps = Vec::new();
        self.update_voters(view.groups);
        for number in 0..self.steps.len() {
            let state = &self.steps[number];
            if state.next.is_none_or(|next| now < next) || !state.is_triggered(view, self.removals) {
                continue;
            }
            let step = state.step.clone();
            let Some(due_step) = self.resolve(&step, view) else { continue };
            due_steps.push(due_step);
            let state = &mut self.steps[number];
            state.next = step.every.map(|every| now + every);
            state.committed = view.committed;
            state.removals = self.removals;
            state.was_due = true;
            if let Some(Trigger::Elected(group)) = step.on {
                state.elected = view.leaders.get(&group).copied();
            }
        }
        due_steps
    }

    /// Updates the voters, and counts those that were removed.
    fn update_voters(&mut self, groups: &[GroupFact]) {
        for (group, before) in &self.groups {
            let now = groups.iter().find(|fact| fact.group == *group);
            self.removals += now.map_or(0, |fact| before.iter().filter(|node| !fact.voters.contains(node)).count());
        }
        self.groups = groups.iter().map(|fact| (fact.group, fact.voters.clone())).collect();
    }

    /// The steps that were never due, counted from 1.
    pub fn missed(&self) -> Vec<usize> {
        (1..).zip(&self.steps).filter(|(_, state)| !state.was_due).map(|(number, _)| number).collect()
    }

    fn resolve(&mut self, step: &ScriptStep, view: &DirectorView<'_>) -> Option<DueStep> {
        let verb = pick(&mut self.rng, &step.verbs);
        let targets = self.select_nodes(&step.selector, verb, view)?;
        if verb.changes_topology() {
            let (text, action) = self.topology.act(verb, &step.selector, &targets, &self.nodes, view, &mut self.rng)?;
            return Some(DueStep { verb, text, nodes: Vec::new(), length: 0, actions: vec![action] });
        }
        let point = match step.on {
            Some(Trigger::Point(point)) => Some(point),
            _ => None,
        };
        // If any node may reach the point first, no target is chosen.
        let is_any_node = point.is_some() && step.selector == NodeSelector::Any;
        let peers = match &step.peers {
            Some(selector) => self.select_nodes(selector, verb, view)?,
            None => self.nodes.clone(),
        };
        if step.peers.is_some() && links_between(&targets, &peers).is_empty() {
            return None;
        }
        let peers_name = step.peers.as_ref().map(|selector| self.subject(selector, &peers, view).name);
        let text = match point {
            Some(point) => describe::fault_at(verb, step, targets.first().copied().filter(|_| !is_any_node), point),
            None => describe::fault(verb, step, &self.subject(&step.selector, &targets, view), peers_name.as_deref()),
        };
        let actions = self.actions(step, verb, &targets, &peers, is_any_node);
        let is_general = is_any_node || step.selector == NodeSelector::All || verb == Verb::SetClocks;
        let nodes = if is_general { Vec::new() } else { targets };
        Some(DueStep { verb, text, nodes, length: if verb.has_length() { step.length } else { 0 }, actions })
    }

    fn subject(&self, selector: &NodeSelector, targets: &[NodeId], view: &DirectorView<'_>) -> Subject {
        let names = describe::list(targets);
        let is_plural = targets.len() > 1;
        let name = match selector {
            NodeSelector::Zone { .. } => return Subject { name: selector.to_string(), is_plural: false },
            NodeSelector::Leader(_) => {
                let led = view.leaders.iter().filter(|(_, leader)| targets.contains(leader));
                let groups: Vec<GroupId> = led.map(|(group, _)| *group).collect();
                format!("{names} (leader of {})", describe::list(&groups))
            }
            _ if is_plural && targets == self.nodes => "all nodes".to_owned(),
            _ => names,
        };
        Subject { name, is_plural }
    }

    /// The current targets; nothing if there are none.
    fn select_nodes(&mut self, selector: &NodeSelector, verb: Verb, view: &DirectorView<'_>) -> Option<Vec<NodeId>> {
        let led_by = |node: &NodeId, group: Option<GroupId>| {
            let led = view.leaders.iter().filter(|(led, _)| group.is_none_or(|group| group == **led));
            led.into_iter().any(|(_, leader)| leader == node)
        };
        let members = |group: Option<GroupId>| {
            let groups = self.groups.iter().filter(move |(known, _)| group.is_none_or(|group| group == *known));
            groups.flat_map(|(_, nodes)| nodes).copied()
        };
        let fits = |node: &NodeId| match verb {
            Verb::Resume => view.paused.contains(node),
            Verb::Restart => !view.paused.contains(node),
            Verb::Replace => true,
            _ => view.running.contains(node),
        };
        let choice: Vec<NodeId> = match selector {
            NodeSelector::Nodes(nodes) | NodeSelector::Zone { nodes, .. } => return Some(nodes.clone()),
            NodeSelector::All => return Some(self.nodes.clone()),
            NodeSelector::Group(group) => return Some(members(Some(*group)).collect()),
            NodeSelector::Leader(group) => members(*group).filter(|node| led_by(node, *group) && fits(node)).collect(),
            NodeSelector::Follower(group) => {
                members(*group).filter(|node| !led_by(node, *group) && fits(node)).collect()
            }
            NodeSelector::Any => self.nodes.iter().copied().filter(fits).collect(),
        };
        if choice.is_empty() { None } else { Some(vec![pick(&mut self.rng, &choice)]) }
    }

    fn actions(
        &mut self,
        step: &ScriptStep,
        verb: Verb,
        targets: &[NodeId],
        peers: &[NodeId],
        is_any_node: bool,
    ) -> Vec<FaultAction> {
        let length = step.length;
        if let Some(Trigger::Point(point)) = step.on {
            let node = targets.first().copied().filter(|_| !is_any_node);
            return vec![match verb {
                Verb::Pause => FaultAction::PauseAt(node, point, 0, length),
                verb => FaultAction::CrashAt(node, point, 0, crash(verb), length),
            }];
        }
        let others: Vec<NodeId> = peers.iter().copied().filter(|node| !targets.contains(node)).collect();
        let each = |action: &dyn Fn(NodeId) -> FaultAction| targets.iter().map(|node| action(*node)).collect();
        // Damage is found at the next start.
        let damage = |disk_damage| {
            let damage_and_kill = |node: &NodeId| {
                [FaultAction::Damage(*node, disk_damage, length), FaultAction::Crash(*node, Crash::Kill, length)]
            };
            targets.iter().flat_map(damage_and_kill).collect()
        };
        match verb {
            Verb::Lose
            | Verb::Duplicate
            | Verb::Delay
            | Verb::Latency
            | Verb::Throttle
            | Verb::Corrupt
            | Verb::Break => {
                vec![FaultAction::LinkFaults(links_between(targets, peers), link_faults(step, verb), length)]
            }
            Verb::Partition => vec![FaultAction::Cut(between_sides(targets, &others, Direction::Both), length)],
            Verb::Mute => vec![FaultAction::Cut(between_sides(targets, &others, Direction::Forward), length)],
            Verb::Deafen => vec![FaultAction::Cut(between_sides(targets, &others, Direction::Backward), length)],
            Verb::Bridge => {
                let has_target = |(_, nodes): &&(GroupId, Vec<NodeId>)| targets.iter().any(|node| nodes.contains(node));
                let groups: Vec<&Vec<NodeId>> = self.groups.iter().filter(has_target).map(|(_, nodes)| nodes).collect();
                let members = if groups.is_empty() { &self.nodes } else { pick(&mut self.rng, &groups) };
                vec![FaultAction::Cut(bridge(&mut self.rng, members, &self.nodes), length)]
            }
            Verb::Clog => {
                vec![FaultAction::Clog(links_between(targets, peers).into_iter().map(|link| (link, length)).collect())]
            }
            Verb::Swizzle => vec![FaultAction::Swizzle(swizzle(&mut self.rng, targets, length))],
            Verb::CutClients => vec![FaultAction::Cut(client_links(self.clients, targets, Direction::Both), length)],
            Verb::LoseRequests => {
                vec![FaultAction::Cut(client_links(self.clients, targets, Direction::Forward), length)]
            }
            Verb::LoseAnswers => {
                vec![FaultAction::Cut(client_links(self.clients, targets, Direction::Backward), length)]
            }
            Verb::Kill | Verb::PowerLoss => {
                vec![FaultAction::Blackout(crash(verb), targets.iter().map(|node| (*node, length)).collect())]
            }
            Verb::Restart => each(&FaultAction::Restart),
            Verb::Pause => each(&|node| FaultAction::Pause(node, length)),
            Verb::Resume => each(&FaultAction::Resume),
            Verb::Slow => each(&|node| FaultAction::Slow(node, u64::from(step.factor) * USUAL_STEP, length)),
            Verb::SlowSync => each(&|node| FaultAction::SlowSyncs { node, time: step.sync_time, length }),
            Verb::Flip => damage(DiskDamage::Rot),
            Verb::Rot => each(&FaultAction::Rot),
            Verb::Misplace => damage(DiskDamage::Misdirect),
            Verb::Truncate => damage(DiskDamage::Truncate),
            Verb::Misread => each(&|node| FaultAction::Damage(node, DiskDamage::Misread, length)),
            Verb::Fill => each(&|node| FaultAction::Damage(node, DiskDamage::Fill, length)),
            Verb::FailSync => each(&|node| FaultAction::Damage(node, DiskDamage::FailSync, length)),
            Verb::Wipe => each(&|node| FaultAction::Damage(node, DiskDamage::Wipe { formatted: true }, length)),
            Verb::Move => {
                let groups = self.groups.iter().filter(|(_, nodes)| targets.iter().any(|node| nodes.contains(node)));
                groups.map(|(group, _)| FaultAction::LeaderHandover(*group)).collect()
            }
            Verb::MoveShard => self.move_shard(targets).into_iter().collect(),
            Verb::Replace | Verb::Grow | Verb::Shrink | Verb::Relocate | Verb::AddGroup | Verb::RemoveGroup => {
                Vec::new()
            }
            Verb::JumpClock => each(&|node| FaultAction::ClockJump(node, step.by)),
            Verb::DriftClock => {
                targets.iter().map(|node| FaultAction::ClockDrift(*node, Drift::Usual.draw(&mut self.rng))).collect()
            }
            Verb::SetClocks => vec![FaultAction::WallClock],
        }
    }

    /// The move of a shard from a group of these nodes to another group, if there is one.
    fn move_shard(&mut self, selected: &[NodeId]) -> Option<FaultAction> {
        let meant = self.groups.iter().filter(|(_, nodes)| selected.iter().any(|node| nodes.contains(node)));
        let sources: Vec<GroupId> = meant.map(|(group, _)| *group).collect();
        let source = (!sources.is_empty()).then(|| pick(&mut self.rng, &sources))?;
        let targets: Vec<GroupId> =
            self.groups.iter().map(|(group, _)| *group).filter(|group| *group != source).collect();
        let target = (!targets.is_empty()).then(|| pick(&mut self.rng, &targets))?;
        Some(FaultAction::MoveShard(source, target, self.rng.below(1 << 16) as usize))
    }
}

/// Both directions of every link from a target to a peer. A node may be among both.
fn links_between(targets: &[NodeId], peers: &[NodeId]) -> BTreeSet<Link> {
    let pairs = targets.iter().flat_map(|a| peers.iter().flat_map(move |b| [(*a, *b), (*b, *a)]));
    pairs.filter(|(a, b)| a != b).map(|(a, b)| (Endpoint::Node(a), Endpoint::Node(b))).collect()
}

/// Approximate duration of a role's step that nothing slows down, in microseconds.
pub const USUAL_STEP: u64 = 20;

fn crash(verb: Verb) -> Crash {
    if verb == Verb::PowerLoss { Crash::PowerLoss { torn: 500 } } else { Crash::Kill }
}

fn link_faults(step: &ScriptStep, verb: Verb) -> LinkFaultRates {
    let calm = LinkFaultRates::default();
    match verb {
        Verb::Lose => LinkFaultRates { loss: step.share, ..calm },
        Verb::Duplicate => LinkFaultRates { duplicate: step.share, ..calm },
        Verb::Corrupt => LinkFaultRates { corrupt: step.share, ..calm },
        Verb::Break => LinkFaultRates { truncate: step.share, ..calm },
        Verb::Latency => LinkFaultRates { latency: step.round_trip / 2, ..calm },
        Verb::Throttle => LinkFaultRates { bandwidth: Some(step.bandwidth), ..calm },
        _ => LinkFaultRates { delay: step.by, ..calm },
    }
}

impl StepState {
    fn is_triggered(&self, view: &DirectorView<'_>, removals: usize) -> bool {
        match self.step.on {
            None | Some(Trigger::Point(_)) => true,
            Some(Trigger::Committed(count)) => view.committed >= self.committed + count,
            Some(Trigger::Removed) => removals > self.removals,
            Some(Trigger::Elected(group)) => {
                view.leaders.get(&group).is_some_and(|leader| self.elected != Some(*leader))
            }
        }
    }
}
