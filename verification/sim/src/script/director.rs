//! Watches a simulated or real cluster, and decides which script steps are due.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::rng::Rng;

use super::growth::Growth;
use super::{Moment, Script, Step, Verb, Whom};
use crate::clock::Drift;
use crate::disk::Crash;
use crate::draw::pick;
use crate::faults::{Act, Harm, between_sides, bridge, swizzle};
use crate::network::{Endpoint, Link, Weather};

/// The visible state of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The open groups.
    pub groups: &'a [GroupFact],
    /// The leader of each group, as far as known.
    pub leaders: &'a BTreeMap<GroupId, NodeId>,
    /// The nodes that are up and not paused.
    pub running: &'a [NodeId],
    /// The paused nodes.
    pub paused: &'a [NodeId],
    /// The number of `committed` responses to clients.
    pub committed: u64,
}

/// A step of a script that is due now, with its targets chosen.
#[derive(Clone, Debug, PartialEq)]
pub struct Cue {
    /// A description for reports.
    pub text: String,
    /// Duration in microseconds.
    pub length: u64,
    /// The actions, in the order in which they must be carried out.
    pub acts: Vec<Act>,
}

/// A step with its progress.
struct Open {
    step: Step,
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
    steps: Vec<Open>,
    /// The open groups with their voters.
    groups: Vec<(GroupId, Vec<NodeId>)>,
    /// The number of voters that they have lost.
    removals: usize,
    growth: Growth,
    nodes: Vec<NodeId>,
    clients: u32,
    rng: Rng,
}

impl Director {
    /// The director of a script on a cluster with these groups. Everything that the script leaves open is drawn from
    /// the seed.
    pub fn new(script: &Script, groups: Vec<(GroupId, Vec<NodeId>)>, seed: u64) -> Director {
        let nodes: BTreeSet<NodeId> = groups.iter().flat_map(|(_, nodes)| nodes).copied().collect();
        let open = |step: &Step| Open {
            step: step.clone(),
            next: Some(step.at),
            elected: None,
            committed: 0,
            removals: 0,
            was_due: false,
        };
        let steps = script.steps.iter().map(open).collect();
        let growth = Growth::new(groups.iter().map(|(group, _)| *group));
        Director {
            steps,
            groups,
            removals: 0,
            growth,
            nodes: nodes.into_iter().collect(),
            clients: script.clients,
            rng: Rng::new(seed),
        }
    }

    /// What is due at `now`, in microseconds since the beginning. A step without a possible target waits for one.
    pub fn due(&mut self, now: u64, view: &Seen<'_>) -> Vec<Cue> {
        let mut cues = Vec::new();
        self.follow(view.groups);
        for number in 0..self.steps.len() {
            let state = &self.steps[number];
            if state.next.is_none_or(|next| now < next) || !state.is_moment(view, self.removals) {
                continue;
            }
            let step = state.step.clone();
            let Some(cue) = self.cue(&step, view) else { continue };
            cues.push(cue);
            let state = &mut self.steps[number];
            state.next = step.every.map(|every| now + every);
            state.committed = view.committed;
            state.removals = self.removals;
            state.was_due = true;
            if let Some(Moment::Elected(group)) = step.on {
                state.elected = view.leaders.get(&group).copied();
            }
        }
        cues
    }

    /// Updates the voters, and counts those that were removed.
    fn follow(&mut self, groups: &[GroupFact]) {
        for (group, before) in &self.groups {
            let now = groups.iter().find(|fact| fact.group == *group);
            self.removals += now.map_or(0, |fact| before.iter().filter(|node| !fact.voters.contains(node)).count());
        }
        self.groups = groups.iter().map(|fact| (fact.group, fact.voters.clone())).collect();
    }

    /// The steps that were never due, counted from 1.
    pub fn missed(&self) -> Vec<usize> {
        (1..).zip(&self.steps).filter(|(_, open)| !open.was_due).map(|(number, _)| number).collect()
    }

    fn cue(&mut self, step: &Step, view: &Seen<'_>) -> Option<Cue> {
        let verb = pick(&mut self.rng, &step.verbs);
        let targets = self.whom(&step.whom, verb, view)?;
        if verb.is_growth() {
            let (text, act) = self.growth.act(verb, (&step.whom, &targets), &self.nodes, view, &mut self.rng)?;
            return Some(Cue { text: format!("{} {text}", verb.word()), length: 0, acts: vec![act] });
        }
        let names: Vec<String> = targets.iter().map(NodeId::to_string).collect();
        let point = match step.on {
            Some(Moment::Point(point)) => format!(", {}", point.name()),
            _ => String::new(),
        };
        // If any node may reach the point first, no target is chosen.
        let is_any_node = !point.is_empty() && step.whom == Whom::Any;
        let names = match targets.len() {
            _ if is_any_node => "whoever comes first".to_owned(),
            all if all == self.nodes.len() => "all".to_owned(),
            _ => names.join(", "),
        };
        let text = format!("{} {names}{point}", verb.word());
        let acts = self.acts(step, verb, &targets, is_any_node);
        Some(Cue { text, length: if verb == Verb::Rot { 0 } else { step.length }, acts })
    }

    /// The current targets; nothing if there are none.
    fn whom(&mut self, selector: &Whom, verb: Verb, view: &Seen<'_>) -> Option<Vec<NodeId>> {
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
            Whom::Nodes(nodes) => return Some(nodes.clone()),
            Whom::All => return Some(self.nodes.clone()),
            Whom::Group(group) => return Some(members(Some(*group)).collect()),
            Whom::Leader(group) => members(*group).filter(|node| led_by(node, *group) && fits(node)).collect(),
            Whom::Follower(group) => members(*group).filter(|node| !led_by(node, *group) && fits(node)).collect(),
            Whom::Any => self.nodes.iter().copied().filter(fits).collect(),
        };
        if choice.is_empty() { None } else { Some(vec![pick(&mut self.rng, &choice)]) }
    }

    fn acts(&mut self, step: &Step, verb: Verb, targets: &[NodeId], is_any_node: bool) -> Vec<Act> {
        let length = step.length;
        if let Some(Moment::Point(point)) = step.on {
            let node = targets.first().copied().filter(|_| !is_any_node);
            return vec![match verb {
                Verb::Pause => Act::PauseAt(node, point, 0, length),
                verb => Act::CrashAt(node, point, 0, crash(verb), length),
            }];
        }
        let others: Vec<NodeId> = self.nodes.iter().copied().filter(|node| !targets.contains(node)).collect();
        let each = |act: &dyn Fn(NodeId) -> Act| targets.iter().map(|node| act(*node)).collect();
        // Damage is found at the next start.
        let damage = |harm| {
            let hurt = |node: &NodeId| [Act::Damage(*node, harm, length), Act::Crash(*node, Crash::Kill, length)];
            targets.iter().flat_map(hurt).collect()
        };
        match verb {
            Verb::Lose | Verb::Duplicate | Verb::Delay | Verb::Corrupt | Verb::Break => {
                vec![Act::Weather(self.around(targets), weather(step, verb), length)]
            }
            Verb::Partition => vec![Act::Cut(between_sides(targets, &others, true), length)],
            Verb::Mute => vec![Act::Cut(between_sides(targets, &others, false), length)],
            Verb::Deafen => vec![Act::Cut(between_sides(&others, targets, false), length)],
            Verb::Bridge => {
                let is_meant = |(_, nodes): &&(GroupId, Vec<NodeId>)| targets.iter().any(|node| nodes.contains(node));
                let groups: Vec<&Vec<NodeId>> = self.groups.iter().filter(is_meant).map(|(_, nodes)| nodes).collect();
                let members = if groups.is_empty() { &self.nodes } else { pick(&mut self.rng, &groups) };
                vec![Act::Cut(bridge(&mut self.rng, members, &self.nodes), length)]
            }
            Verb::Clog => vec![Act::Clog(self.around(targets).into_iter().map(|link| (link, length)).collect())],
            Verb::Swizzle => vec![Act::Swizzle(swizzle(&mut self.rng, targets, length))],
            Verb::CutClients => vec![Act::Cut(self.clients_of(targets, true, true), length)],
            Verb::LoseRequests => vec![Act::Cut(self.clients_of(targets, true, false), length)],
            Verb::LoseAnswers => vec![Act::Cut(self.clients_of(targets, false, true), length)],
            Verb::Kill | Verb::PowerLoss => {
                vec![Act::Blackout(crash(verb), targets.iter().map(|node| (*node, length)).collect())]
            }
            Verb::Restart => each(&Act::Restart),
            Verb::Pause => each(&|node| Act::Pause(node, length)),
            Verb::Resume => each(&Act::Resume),
            Verb::Slow => each(&|node| Act::Slow(node, u64::from(step.factor) * USUAL_STEP, length)),
            Verb::Flip => damage(Harm::Rot),
            Verb::Rot => each(&Act::Rot),
            Verb::Misplace => damage(Harm::Misdirect),
            Verb::Truncate => damage(Harm::Truncate),
            Verb::Misread => each(&|node| Act::Damage(node, Harm::Misread, length)),
            Verb::Fill => each(&|node| Act::Damage(node, Harm::Fill, length)),
            Verb::FailSync => each(&|node| Act::Damage(node, Harm::FailSync, length)),
            Verb::Wipe => each(&|node| Act::Damage(node, Harm::Wipe { formatted: true }, length)),
            Verb::Move => {
                let groups = self.groups.iter().filter(|(_, nodes)| targets.iter().any(|node| nodes.contains(node)));
                groups.map(|(group, _)| Act::LeaderTransfer(*group)).collect()
            }
            Verb::MoveShard => self.move_shard(targets).into_iter().collect(),
            Verb::Replace | Verb::Grow | Verb::Shrink | Verb::Relocate | Verb::AddGroup | Verb::RemoveGroup => {
                Vec::new()
            }
            Verb::JumpClock => each(&|node| Act::ClockJump(node, step.by)),
            Verb::DriftClock => {
                targets.iter().map(|node| Act::ClockDrift(*node, Drift::Usual.draw(&mut self.rng))).collect()
            }
            Verb::SetClocks => vec![Act::WallClock],
        }
    }

    /// The move of a shard from a group of these nodes to another group, if there is one.
    fn move_shard(&mut self, selected: &[NodeId]) -> Option<Act> {
        let meant = self.groups.iter().filter(|(_, nodes)| selected.iter().any(|node| nodes.contains(node)));
        let sources: Vec<GroupId> = meant.map(|(group, _)| *group).collect();
        let source = (!sources.is_empty()).then(|| pick(&mut self.rng, &sources))?;
        let targets: Vec<GroupId> =
            self.groups.iter().map(|(group, _)| *group).filter(|group| *group != source).collect();
        let target = (!targets.is_empty()).then(|| pick(&mut self.rng, &targets))?;
        Some(Act::MoveShard(source, target, self.rng.below(1 << 16) as usize))
    }

    /// Every link between nodes that starts or ends at one of these.
    fn around(&self, targets: &[NodeId]) -> BTreeSet<Link> {
        let pairs = self.nodes.iter().flat_map(|a| self.nodes.iter().map(move |b| (*a, *b)));
        let meant = pairs.filter(|(a, b)| a != b && (targets.contains(a) || targets.contains(b)));
        meant.map(|(a, b)| (Endpoint::Node(a), Endpoint::Node(b))).collect()
    }

    fn clients_of(&self, targets: &[NodeId], requests: bool, answers: bool) -> BTreeSet<Link> {
        let mut links = BTreeSet::new();
        for node in targets.iter().map(|node| Endpoint::Node(*node)) {
            for client in (0..self.clients).map(Endpoint::Client) {
                links.extend(requests.then_some((client, node)));
                links.extend(answers.then_some((node, client)));
            }
        }
        links
    }
}

/// Approximate duration of a role's step that nothing slows down, in microseconds.
pub const USUAL_STEP: u64 = 20;

fn crash(verb: Verb) -> Crash {
    if verb == Verb::PowerLoss { Crash::PowerLoss { torn: 500 } } else { Crash::Kill }
}

fn weather(step: &Step, verb: Verb) -> Weather {
    let calm = Weather::default();
    match verb {
        Verb::Lose => Weather { loss: step.share, ..calm },
        Verb::Duplicate => Weather { duplicate: step.share, ..calm },
        Verb::Corrupt => Weather { corrupt: step.share, ..calm },
        Verb::Break => Weather { truncate: step.share, ..calm },
        _ => Weather { delay: step.by, ..calm },
    }
}

impl Open {
    fn is_moment(&self, view: &Seen<'_>, removals: usize) -> bool {
        match self.step.on {
            None | Some(Moment::Point(_)) => true,
            Some(Moment::Committed(count)) => view.committed >= self.committed + count,
            Some(Moment::Removed) => removals > self.removals,
            Some(Moment::Elected(group)) => {
                view.leaders.get(&group).is_some_and(|leader| self.elected != Some(*leader))
            }
        }
    }
}
