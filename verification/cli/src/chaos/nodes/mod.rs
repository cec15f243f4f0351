//! Executes a script's actions on real processes: kills and pauses them by signals, damages their
//! files, and makes the nodes themselves drop, delay and damage frames.
//!
//! [`Nodes::tick`] is called repeatedly: it ends expired faults, notices which nodes have ended or are paused, and
//! repairs disks as an operator would (`looks`).

mod disks;
mod looks;
mod obedience;
mod rot;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::{Failpoint, FailpointStep};
use drachma_protocol::message::moves::{Destination, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{
    LeaderTransferCall, LeaderTransferEnd, MoveCall, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::rng::Rng;
use drachma_sim::faults::{Act, Harm, Point};
use drachma_sim::network::Link;
use drachma_sim::script::{FOR_EVER, USUAL_STEP};
use tokio::task::JoinSet;

use obedience::Obedience;
use rot::Rot;
use rules::{Rule, What};

use super::effects::Effect;
use super::growth::Growth;
use super::leaders::Leaders;
use drachma::cli::exit::Failure;
use drachma::cli::output::list;
use drachma::local::{LocalCluster, data};

/// Timeout of a leadership transfer, and of an order to move a shard.
const MOVES: Duration = Duration::from_secs(2);
/// The file size limit of a node with a full disk, in bytes.
const FULL: u64 = 4096;

/// A scheduled action.
#[derive(Debug)]
enum Later {
    Start(NodeId),
    Resume(NodeId),
    Hasten(NodeId),
    Mend(u64),
    /// Stall all links of a node until then.
    Clog(NodeId, Instant),
}

impl Later {
    /// The node whose process it concerns.
    fn node(&self) -> Option<NodeId> {
        match self {
            Later::Start(node) | Later::Resume(node) | Later::Hasten(node) => Some(*node),
            Later::Mend(_) | Later::Clog(..) => None,
        }
    }
}

/// A trap, and how long the node that triggers it stays down or paused.
#[derive(Clone, Copy, Debug)]
struct Set {
    node: NodeId,
    trap: Failpoint,
    length: u64,
}

/// The processes and their faults.
pub(super) struct Nodes {
    /// The processes.
    pub(super) local: LocalCluster,
    /// Their groups, and changes to them.
    pub(super) growth: Growth,
    client: Client,
    leaders: Leaders,
    /// Each action with its due time and, if it concerns a process, that process's incarnation.
    later: Vec<(Instant, u64, Later)>,
    /// Counts each node's exits and starts, so that an action meant for an earlier process is dropped.
    lives: BTreeMap<NodeId, u64>,
    rules: Vec<Rule>,
    last_rule: u64,
    trap: Option<Set>,
    /// Nodes that may still trigger an earlier trap.
    armed: BTreeMap<NodeId, Set>,
    effects: BTreeSet<Effect>,
    /// Orders to move a leader or a shard, each with its effect if it succeeds.
    orders: JoinSet<Option<Effect>>,
    obedience: Obedience,
    /// Nodes that are down or paused on purpose.
    down: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    /// Nodes with a full disk, and how long each will be down after it has ended because of that.
    ending: BTreeMap<NodeId, u64>,
    /// The slowdown factor of each slow node, which runs for one tick in that many.
    slow: BTreeMap<NodeId, u64>,
    beat: u64,
    /// Nodes whose disk was damaged and is not repaired yet.
    hurt: BTreeSet<NodeId>,
    /// The bits that were flipped under running nodes.
    pub(super) rot: Rot,
    /// Nodes that were started and do not serve requests yet.
    starting: BTreeSet<NodeId>,
    admissions: JoinSet<(NodeId, u64)>,
    rng: Rng,
    /// Events that are not in the script.
    pub(super) notes: Vec<String>,
    /// Descriptions of unexpected exits, which fail the run.
    pub(super) flaws: Vec<String>,
}

impl Nodes {
    /// Running nodes without faults.
    pub(super) fn new(local: LocalCluster, client: Client, leaders: Leaders, topology: Growth, rng: Rng) -> Nodes {
        let delivery = Obedience::new(client.clone());
        Nodes {
            local,
            growth: topology,
            client,
            leaders,
            later: Vec::new(),
            lives: BTreeMap::new(),
            rules: Vec::new(),
            last_rule: 0,
            trap: None,
            armed: BTreeMap::new(),
            effects: BTreeSet::new(),
            orders: JoinSet::new(),
            obedience: delivery,
            down: BTreeSet::new(),
            paused: BTreeSet::new(),
            ending: BTreeMap::new(),
            slow: BTreeMap::new(),
            beat: 0,
            hurt: BTreeSet::new(),
            rot: Rot::default(),
            starting: BTreeSet::new(),
            admissions: JoinSet::new(),
            rng,
            notes: Vec::new(),
            flaws: Vec::new(),
        }
    }

    fn all(&self) -> Vec<NodeId> {
        self.local.settings().nodes().iter().map(|node| node.id).collect()
    }

    /// The nodes that are running and not paused.
    pub(super) fn running(&self) -> Vec<NodeId> {
        let is_up = |node: &NodeId| !self.down.contains(node) && !self.paused.contains(node);
        self.all().into_iter().filter(is_up).collect()
    }

    /// The paused nodes.
    pub(super) fn paused(&self) -> Vec<NodeId> {
        self.paused.iter().copied().collect()
    }

    /// The effects of all faults so far. Waits for the responses to open orders.
    pub(super) async fn effects(&mut self) -> BTreeSet<Effect> {
        self.effects.extend(std::mem::take(&mut self.orders).join_all().await.into_iter().flatten());
        self.effects.extend(self.obedience.has_confirmed_link_fault.then_some(Effect::LinksFaulty));
        self.effects.extend(&self.growth.effects);
        self.effects.clone()
    }

    /// Carries out an action.
    ///
    /// # Errors
    /// If a system call fails.
    pub(super) fn befall(&mut self, act: Act) -> Result<(), Failure> {
        match act {
            Act::Cut(links, length) => self.rule(links, What::Cut, length),
            Act::Weather(links, faults, length) => self.rule(links, What::Weather(faults), length),
            Act::Clog(clogs) => {
                let mut by_length: BTreeMap<u64, BTreeSet<Link>> = BTreeMap::new();
                for (link, length) in clogs {
                    by_length.entry(length).or_default().insert(link);
                }
                for (length, links) in by_length {
                    self.rule(links, What::Held, length);
                }
            }
            Act::Swizzle(stops) => {
                for (node, from, until) in stops {
                    let until = Instant::now() + Duration::from_micros(until);
                    self.after(from, Later::Clog(node, until));
                }
            }
            Act::Crash(node, _, length) => self.kill(&[(node, length)])?,
            Act::Blackout(_, nodes) => self.kill(&nodes)?,
            Act::CrashAt(node, point, _, _, length) => self.set_trap(node, point, false, length),
            Act::PauseAt(node, point, _, length) => self.set_trap(node, point, true, length),
            Act::Pause(node, length) => self.pause(node, length)?,
            Act::Resume(node) => self.resume(node)?,
            Act::Restart(node) => {
                self.kill(&[(node, FOR_EVER)])?;
                self.start(node)?;
            }
            Act::Slow(node, step, length) if !self.down.contains(&node) => {
                self.slow.insert(node, (step / USUAL_STEP).max(2));
                self.after(length, Later::Hasten(node));
            }
            Act::Damage(node, Harm::Fill, length) if !self.down.contains(&node) => {
                self.local.limit_files(node, FULL)?;
                self.ending.insert(node, length);
            }
            Act::Damage(node, harm, length) => self.damage(node, harm, length)?,
            Act::Rot(node) => self.flip(node),
            Act::LeaderTransfer(group) => self.leader_transfer(group),
            Act::MoveShard(source, target, number) => self.move_shard(source, target, number),
            Act::ChangeMembers(group, call) => self.growth.change_members(group, call),
            Act::AddGroup(fact) => self.growth.add_group(fact),
            Act::RemoveGroup(group) => self.growth.remove_group(group),
            // These only exist in the simulator; the parser has refused such scripts.
            Act::Slow(..) | Act::CrashLoop(..) | Act::ClockJump(..) | Act::ClockDrift(..) | Act::WallClock => {}
        }
        Ok(())
    }

    fn life(&self, node: NodeId) -> u64 {
        self.lives.get(&node).copied().unwrap_or(0)
    }

    fn after(&mut self, delay: u64, action: Later) {
        if delay < FOR_EVER {
            let incarnation = action.node().map_or(0, |node| self.life(node));
            self.later.push((Instant::now() + Duration::from_micros(delay), incarnation, action));
        }
    }

    fn rule(&mut self, links: BTreeSet<Link>, fault: What, length: u64) {
        self.last_rule += 1;
        self.rules.push(Rule { number: self.last_rule, links, what: fault });
        self.after(length, Later::Mend(self.last_rule));
    }

    /// Makes a node end or pause at a point of its work. Without a given node, one that will reach it soon is chosen.
    fn set_trap(&mut self, node: Option<NodeId>, point: Point, pause: bool, length: u64) {
        let Some((step, before)) = point.step() else { return };
        let leaders = self.leaders.known();
        let is_follower = matches!(step, FailpointStep::Promise | FailpointStep::Accepted);
        let mut all = self.running();
        all.retain(|node| leaders.values().any(|leader| leader == node) != is_follower);
        let drawn = if all.is_empty() { None } else { Some(all[self.rng.below(all.len() as u64) as usize]) };
        self.trap = node.or(drawn).map(|node| Set { node, trap: Failpoint { step, before, pause }, length });
        self.armed.extend(self.trap.map(|set| (set.node, set)));
    }

    fn sprung(&mut self, set: Set) {
        let name = |point: &Point| point.step() == Some((set.trap.step, set.trap.before));
        let point = Point::all().into_iter().find(name).map(Point::name);
        self.effects.extend(point.map(if set.trap.pause { Effect::PausedAt } else { Effect::KilledAt }));
        self.armed.remove(&set.node);
        self.trap = self.trap.filter(|trap| trap.node != set.node);
    }

    fn kill(&mut self, nodes: &[(NodeId, u64)]) -> Result<(), Failure> {
        let up: Vec<(NodeId, u64)> = nodes.iter().copied().filter(|(node, _)| !self.down.contains(node)).collect();
        self.local.kill_all(&up.iter().map(|(node, _)| *node).collect::<Vec<_>>())?;
        for (node, length) in up {
            self.is_down(node, length);
        }
        Ok(())
    }

    /// A node has ended and will be restarted after a while.
    fn is_down(&mut self, node: NodeId, length: u64) {
        *self.lives.entry(node).or_default() += 1;
        self.down.insert(node);
        self.paused.remove(&node);
        self.starting.remove(&node);
        self.ending.remove(&node);
        self.slow.remove(&node);
        self.armed.remove(&node);
        self.after(length, Later::Start(node));
    }

    fn start(&mut self, node: NodeId) -> Result<(), Failure> {
        if self.down.remove(&node) {
            *self.lives.entry(node).or_default() += 1;
            self.local.start(node)?;
            self.starting.insert(node);
            self.obedience.forget(node);
        }
        Ok(())
    }

    fn pause(&mut self, node: NodeId, length: u64) -> Result<(), Failure> {
        if !self.down.contains(&node) && self.paused.insert(node) {
            self.local.pause(node)?;
            self.after(length, Later::Resume(node));
        }
        Ok(())
    }

    fn resume(&mut self, node: NodeId) -> Result<(), Failure> {
        if self.paused.remove(&node) {
            self.local.resume(node)?;
        }
        Ok(())
    }

    fn leader_transfer(&mut self, group: GroupId) {
        let Some(leader) = self.leaders.known().get(&group).copied() else { return };
        let client = self.client.clone();
        self.orders.spawn(async move {
            let call = OperatorCall::LeaderTransfer(LeaderTransferCall { target: None });
            let answer = client.operator(leader, group, call, MOVES).await;
            let Ok(OperatorAnswer::LeaderTransfer(done)) = answer else { return None };
            (done.end == LeaderTransferEnd::Moved).then_some(Effect::LeaderMoved)
        });
    }

    /// Orders the move of one of a group's shards, if it has any. The order is lost if the leader is.
    fn move_shard(&mut self, source: GroupId, target: GroupId, number: usize) {
        let Some(leader) = self.leaders.known().get(&source).copied() else { return };
        let client = self.client.clone();
        self.orders.spawn(async move {
            let shards = client.operator(leader, source, OperatorCall::Shards(NoArguments {}), MOVES).await;
            let Ok(OperatorAnswer::Shards(page)) = shards else { return None };
            let shard = page.shards[number.checked_rem(page.shards.len())?];
            let action = MoveAction::Start(Destination::new(target));
            let order = MoveOrder { shard: shard.shard, term: shard.term, action };
            let answer = client.operator(leader, source, OperatorCall::Move(MoveCall { order }), MOVES).await;
            let Ok(OperatorAnswer::Move(done)) = answer else { return None };
            (done.result == OrderResult::Accepted).then_some(Effect::ShardMoving)
        });
    }

    /// Whether no other node of its groups has a damaged disk, since a majority must always have all data.
    fn may_damage(&self, node: NodeId) -> bool {
        let groups = self.growth.groups_of(node);
        !self
            .hurt
            .iter()
            .any(|other| *other == node || self.growth.groups_of(*other).iter().any(|g| groups.contains(g)))
    }

    fn damage(&mut self, node: NodeId, harm: Harm, length: u64) -> Result<(), Failure> {
        if !self.may_damage(node) {
            self.notes.push(format!("skipped {node}: another disk of its group is already damaged"));
            return Ok(());
        }
        self.kill(&[(node, length)])?;
        let directory = data::directory(self.local.data(), node);
        let done = match harm {
            Harm::Rot => disks::flip(&directory, &mut self.rng)?,
            Harm::Misdirect => disks::misplace(&directory, &mut self.rng)?,
            Harm::Truncate => disks::truncate(&directory, &mut self.rng)?,
            Harm::Wipe { .. } => {
                self.renew(node)?;
                Some("its disk was replaced by an empty one".to_owned())
            }
            Harm::Fill | Harm::Misread | Harm::FailSync => return Ok(()),
        };
        match done {
            Some(done) => {
                self.hurt.insert(node);
                self.effects.insert(Effect::DiskDamaged);
                self.notes.push(format!("{node}: {done}"));
            }
            None => self.notes.push(format!("skipped {node}: there is too little data on its disk")),
        }
        Ok(())
    }

    /// Flips a bit in a file of a running node.
    fn flip(&mut self, node: NodeId) {
        let groups = self.growth.groups().into_iter().filter(|fact| fact.voters.contains(&node));
        let peers: Vec<_> =
            groups.map(|fact| fact.voters.into_iter().filter(|voter| *voter != node).collect()).collect();
        let directory = data::directory(self.local.data(), node);
        self.notes.push(match self.rot.flip(node, &directory, &peers, &mut self.rng) {
            Some(done) => {
                self.effects.insert(Effect::DiskDamaged);
                format!("{node}: {done}")
            }
            None => format!("skipped {node}: a unit would lose its last good copy"),
        });
    }

    /// Gives a node that is down an empty disk.
    fn renew(&mut self, node: NodeId) -> Result<(), Failure> {
        data::wipe(self.local.data(), node)?;
        data::format(self.local.settings(), self.local.data(), node)?;
        Ok(())
    }

    /// Ends all faults.
    ///
    /// # Errors
    /// If a system call fails.
    pub(super) fn heal(&mut self) -> Result<(), Failure> {
        self.rules.clear();
        self.later.clear();
        self.slow.clear();
        self.paused.clear();
        self.trap = None;
        let full: Vec<(NodeId, u64)> = self.ending.keys().map(|node| (*node, FOR_EVER)).collect();
        self.kill(&full)?;
        for node in self.all() {
            // A node paused by a trap may not have been noticed yet.
            self.local.resume(node)?;
            self.start(node)?;
        }
        Ok(())
    }

    /// Whether every node serves requests on an intact disk, without any faults, and every change is complete.
    pub(super) fn is_well(&mut self) -> bool {
        let all = self.all();
        self.down.is_empty()
            && self.paused.is_empty()
            && self.starting.is_empty()
            && self.hurt.is_empty()
            && self.rot.unrepaired().is_empty()
            && self.growth.open() == 0
            && all.into_iter().all(|node| self.obedience.is_calm(node))
    }

    /// Describes why the cluster is not healthy.
    pub(super) fn complaint(&mut self) -> String {
        let changes = self.growth.open();
        format!(
            "down: [{}], paused: [{}], starting: [{}], disk not recovered: [{}], bits not repaired: [{}], links not restored: [{}], \
             changes of members or groups not complete: {changes}",
            list(&self.down),
            list(&self.paused),
            list(&self.starting),
            list(&self.hurt),
            list(self.rot.unrepaired()),
            list(self.all().into_iter().filter(|node| !self.obedience.is_calm(*node)))
        )
    }
}
