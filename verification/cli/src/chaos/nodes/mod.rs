//! Executes a script's actions on real processes: kills and pauses them by signals, damages their
//! files, and makes the nodes themselves drop, delay and damage frames, and prolong their syncs.
//!
//! [`Nodes::tick`] is called repeatedly: it ends expired faults, notices which nodes have ended or are paused, and
//! repairs disks as an operator would (`monitor`).

mod bit_rot;
mod disks;
mod failpoint;
mod fault_delivery;
mod monitor;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::Failpoint;
use drachma_protocol::message::moves::{Destination, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{
    LeaderHandoverCall, LeaderHandoverResult, MoveCall, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_sim::faults::{DiskDamage, FaultAction, TrapPoint};
use drachma_sim::network::Link;
use drachma_sim::script::{FOREVER, USUAL_STEP};
use tokio::task::JoinSet;

use bit_rot::BitRot;
use failpoint::ArmedFailpoint;
use fault_delivery::FaultDelivery;
use rules::{LinkFault, Rule, RuleFault};

use super::effects::FaultEvidence;
use super::leaders::Leaders;
use super::topology::TopologyChanges;
use drachma::cli::exit::Failure;
use drachma::cli::output::list;
use drachma::local::{LocalCluster, data};

/// Timeout of a handover of leadership, and of an order to move a shard.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The file size limit of a node with a full disk, in bytes.
const FULL_DISK_FILE_LIMIT: u64 = 4096;

#[derive(Debug)]
enum ScheduledAction {
    Start(NodeId),
    Resume(NodeId),
    EndSlowdown(NodeId),
    /// Stop expecting a node to trigger a withdrawn failpoint.
    Disarm(NodeId),
    RemoveRule(u64),
    /// Stall all links of a node until then.
    Clog(NodeId, Instant),
}

impl ScheduledAction {
    /// The node whose process it concerns.
    fn node(&self) -> Option<NodeId> {
        match self {
            ScheduledAction::Start(node)
            | ScheduledAction::Resume(node)
            | ScheduledAction::EndSlowdown(node)
            | ScheduledAction::Disarm(node) => Some(*node),
            ScheduledAction::RemoveRule(_) | ScheduledAction::Clog(..) => None,
        }
    }
}

/// The processes and their faults.
pub(super) struct Nodes {
    pub(super) local: LocalCluster,
    /// Their groups, and changes to them.
    pub(super) topology: TopologyChanges,
    client: Client,
    leaders: Leaders,
    /// Each action with its due time and, if it concerns a process, that process's incarnation.
    scheduled: Vec<(Instant, u64, ScheduledAction)>,
    /// Counts each node's exits and starts, so that an action meant for an earlier process is dropped.
    incarnations: BTreeMap<NodeId, u64>,
    rules: Vec<Rule>,
    last_rule: u64,
    failpoint: Option<ArmedFailpoint>,
    /// Nodes that may still trigger an earlier failpoint.
    armed: BTreeMap<NodeId, ArmedFailpoint>,
    effects: BTreeSet<FaultEvidence>,
    /// Orders to move a leader or a shard, each with its effect if it succeeds.
    orders: JoinSet<Option<FaultEvidence>>,
    delivery: FaultDelivery,
    /// Nodes that are down or paused on purpose.
    down: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    /// Nodes with a full disk, and how long each will be down after it has ended because of that.
    full_disks: BTreeMap<NodeId, u64>,
    /// The slowdown factor of each slow node, which runs for one tick in that many.
    slow: BTreeMap<NodeId, u64>,
    ticks: u64,
    /// Nodes whose disk was damaged and is not repaired yet.
    damaged: BTreeSet<NodeId>,
    /// The bits that were flipped under running nodes.
    pub(super) rot: BitRot,
    /// Nodes that were started and do not serve requests yet.
    starting: BTreeSet<NodeId>,
    /// Tasks that wait until a damaged node is a full member again. Each returns the node and its incarnation.
    admissions: JoinSet<(NodeId, u64)>,
    rng: Rng,
    /// Events that are not in the script.
    pub(super) notes: Vec<String>,
    /// Descriptions of unexpected exits, which fail the run.
    pub(super) failures: Vec<String>,
}

impl Nodes {
    /// Running nodes without faults.
    pub(super) fn new(
        local: LocalCluster,
        client: Client,
        leaders: Leaders,
        topology: TopologyChanges,
        rng: Rng,
    ) -> Nodes {
        let delivery = FaultDelivery::new(client.clone());
        Nodes {
            local,
            topology,
            client,
            leaders,
            scheduled: Vec::new(),
            incarnations: BTreeMap::new(),
            rules: Vec::new(),
            last_rule: 0,
            failpoint: None,
            armed: BTreeMap::new(),
            effects: BTreeSet::new(),
            orders: JoinSet::new(),
            delivery,
            down: BTreeSet::new(),
            paused: BTreeSet::new(),
            full_disks: BTreeMap::new(),
            slow: BTreeMap::new(),
            ticks: 0,
            damaged: BTreeSet::new(),
            rot: BitRot::default(),
            starting: BTreeSet::new(),
            admissions: JoinSet::new(),
            rng,
            notes: Vec::new(),
            failures: Vec::new(),
        }
    }

    fn all(&self) -> Vec<NodeId> {
        self.local.settings().nodes().iter().map(|node| node.id).collect()
    }

    pub(super) fn running(&self) -> Vec<NodeId> {
        let is_up = |node: &NodeId| !self.down.contains(node) && !self.paused.contains(node);
        self.all().into_iter().filter(is_up).collect()
    }

    pub(super) fn paused(&self) -> Vec<NodeId> {
        self.paused.iter().copied().collect()
    }

    /// The effects of all faults so far. Waits for the responses to open orders.
    pub(super) async fn effects(&mut self) -> BTreeSet<FaultEvidence> {
        self.effects.extend(std::mem::take(&mut self.orders).join_all().await.into_iter().flatten());
        self.effects.extend(&self.delivery.effects);
        self.effects.extend(&self.topology.effects);
        self.effects.clone()
    }

    /// Carries out an action.
    ///
    /// # Errors
    /// If a system call fails.
    pub(super) fn inject(&mut self, action: FaultAction) -> Result<(), Failure> {
        match action {
            FaultAction::Cut(links, length) => self.add_rule(RuleFault::Links(links, LinkFault::Cut), length),
            FaultAction::LinkFaults(links, faults, length) => {
                self.add_rule(RuleFault::Links(links, LinkFault::Unreliable(faults)), length)
            }
            FaultAction::SlowSyncs { node, time, length } => {
                self.add_rule(RuleFault::SlowSyncs(node, Span(time)), length)
            }
            FaultAction::Clog(clogs) => {
                let mut by_length: BTreeMap<u64, BTreeSet<Link>> = BTreeMap::new();
                for (link, length) in clogs {
                    by_length.entry(length).or_default().insert(link);
                }
                for (length, links) in by_length {
                    self.add_rule(RuleFault::Links(links, LinkFault::Held), length);
                }
            }
            FaultAction::Swizzle(stops) => {
                for (node, from, until) in stops {
                    let until = Instant::now() + Duration::from_micros(until);
                    self.schedule(from, ScheduledAction::Clog(node, until));
                }
            }
            FaultAction::Crash(node, _, length) => self.kill(&[(node, length)])?,
            FaultAction::Blackout(_, nodes) => self.kill(&nodes)?,
            FaultAction::CrashAt(node, point, _, _, length) => self.arm_failpoint(node, point, false, length),
            FaultAction::PauseAt(node, point, _, length) => self.arm_failpoint(node, point, true, length),
            FaultAction::Pause(node, length) => self.pause(node, length)?,
            FaultAction::Resume(node) => self.resume(node)?,
            FaultAction::Restart(node) => {
                self.kill(&[(node, FOREVER)])?;
                self.start(node)?;
            }
            FaultAction::Slow(node, step, length) if !self.down.contains(&node) => {
                self.slow.insert(node, (step / USUAL_STEP).max(2));
                self.schedule(length, ScheduledAction::EndSlowdown(node));
            }
            FaultAction::Damage(node, DiskDamage::Fill, length) if !self.down.contains(&node) => {
                self.local.limit_files(node, FULL_DISK_FILE_LIMIT)?;
                self.full_disks.insert(node, length);
            }
            FaultAction::Damage(node, damage, length) => self.damage(node, damage, length)?,
            FaultAction::Rot(node) => self.flip(node),
            FaultAction::LeaderHandover(group) => self.leader_handover(group),
            FaultAction::MoveShard(source, target, number) => self.move_shard(source, target, number),
            FaultAction::ChangeMembers(group, call) => self.topology.change_members(group, call),
            FaultAction::AddGroup(fact) => self.topology.add_group(fact),
            FaultAction::RemoveGroup(group) => self.topology.remove_group(group),
            // A node that is down cannot be slowed. The other actions exist only in the simulator, and the parser has
            // refused such scripts.
            FaultAction::Slow(..)
            | FaultAction::CrashLoop(..)
            | FaultAction::ClockJump(..)
            | FaultAction::ClockDrift(..)
            | FaultAction::WallClock => {}
        }
        Ok(())
    }

    fn incarnation(&self, node: NodeId) -> u64 {
        self.incarnations.get(&node).copied().unwrap_or(0)
    }

    fn schedule(&mut self, delay: u64, action: ScheduledAction) {
        if delay < FOREVER {
            let incarnation = action.node().map_or(0, |node| self.incarnation(node));
            self.scheduled.push((Instant::now() + Duration::from_micros(delay), incarnation, action));
        }
    }

    fn add_rule(&mut self, fault: RuleFault, length: u64) {
        self.last_rule += 1;
        self.rules.push(Rule { number: self.last_rule, fault });
        self.schedule(length, ScheduledAction::RemoveRule(self.last_rule));
    }

    /// Makes a node end or pause at a point of its work. Without a given node, each tick corrects the choice.
    fn arm_failpoint(&mut self, node: Option<NodeId>, point: TrapPoint, pause: bool, length: u64) {
        let Some((step, before)) = point.step() else { return };
        let all = self.all();
        self.failpoint = Some(ArmedFailpoint {
            node: node.unwrap_or_else(|| all[self.rng.below(all.len() as u64) as usize]),
            is_for_any_node: node.is_none(),
            failpoint: Failpoint { step, before, pause },
            length,
        });
    }

    fn on_failpoint_triggered(&mut self, triggered: ArmedFailpoint) {
        let is_same_point =
            |point: &TrapPoint| point.step() == Some((triggered.failpoint.step, triggered.failpoint.before));
        let point = TrapPoint::all().into_iter().find(is_same_point).map(TrapPoint::name);
        self.effects.extend(point.map(if triggered.failpoint.pause {
            FaultEvidence::PausedAt
        } else {
            FaultEvidence::KilledAt
        }));
        self.armed.remove(&triggered.node);
        self.failpoint = self.failpoint.filter(|armed| armed.node != triggered.node);
    }

    /// Kills nodes at once, each for its number of microseconds.
    fn kill(&mut self, nodes: &[(NodeId, u64)]) -> Result<(), Failure> {
        let up: Vec<(NodeId, u64)> = nodes.iter().copied().filter(|(node, _)| !self.down.contains(node)).collect();
        self.local.kill_all(&up.iter().map(|(node, _)| *node).collect::<Vec<_>>())?;
        for (node, length) in up {
            self.mark_down(node, length);
        }
        Ok(())
    }

    /// A node has ended and will be restarted after a while.
    fn mark_down(&mut self, node: NodeId, length: u64) {
        *self.incarnations.entry(node).or_default() += 1;
        self.down.insert(node);
        self.paused.remove(&node);
        self.starting.remove(&node);
        self.full_disks.remove(&node);
        self.slow.remove(&node);
        self.armed.remove(&node);
        self.schedule(length, ScheduledAction::Start(node));
    }

    fn start(&mut self, node: NodeId) -> Result<(), Failure> {
        if self.down.remove(&node) {
            *self.incarnations.entry(node).or_default() += 1;
            self.local.start(node)?;
            self.starting.insert(node);
            self.delivery.forget(node);
        }
        Ok(())
    }

    fn pause(&mut self, node: NodeId, length: u64) -> Result<(), Failure> {
        if !self.down.contains(&node) && self.paused.insert(node) {
            self.local.pause(node)?;
            self.schedule(length, ScheduledAction::Resume(node));
        }
        Ok(())
    }

    fn resume(&mut self, node: NodeId) -> Result<(), Failure> {
        if self.paused.remove(&node) {
            self.local.resume(node)?;
        }
        Ok(())
    }

    fn leader_handover(&mut self, group: GroupId) {
        let Some(leader) = self.leaders.known().get(&group).copied() else { return };
        let client = self.client.clone();
        self.orders.spawn(async move {
            let call = OperatorCall::LeaderHandover(LeaderHandoverCall { target: None });
            let answer = client.operator(leader, group, call, MOVE_TIMEOUT).await;
            let Ok(OperatorAnswer::LeaderHandover(done)) = answer else { return None };
            (done.end == LeaderHandoverResult::Moved).then_some(FaultEvidence::LeaderMoved)
        });
    }

    /// Asks a group's leader to move one of its shards, if it has any. The request is not repeated if the leader fails.
    fn move_shard(&mut self, source: GroupId, target: GroupId, number: usize) {
        let Some(leader) = self.leaders.known().get(&source).copied() else { return };
        let client = self.client.clone();
        self.orders.spawn(async move {
            let shards = client.operator(leader, source, OperatorCall::Shards(NoArguments {}), MOVE_TIMEOUT).await;
            let Ok(OperatorAnswer::Shards(page)) = shards else { return None };
            let shard = page.shards[number.checked_rem(page.shards.len())?];
            let action = MoveAction::Start(Destination::new(target));
            let order = MoveOrder { shard: shard.shard, generation: shard.generation, action };
            let answer = client.operator(leader, source, OperatorCall::Move(MoveCall { order }), MOVE_TIMEOUT).await;
            let Ok(OperatorAnswer::Move(done)) = answer else { return None };
            (done.result == OrderResult::Accepted).then_some(FaultEvidence::ShardMoving)
        });
    }

    /// Whether no other node of its groups has a damaged disk, since a majority must always have all data.
    fn may_damage(&self, node: NodeId) -> bool {
        let groups = self.topology.groups_of(node);
        !self
            .damaged
            .iter()
            .any(|other| *other == node || self.topology.groups_of(*other).iter().any(|g| groups.contains(g)))
    }

    fn damage(&mut self, node: NodeId, damage: DiskDamage, length: u64) -> Result<(), Failure> {
        if !self.may_damage(node) {
            self.notes.push(format!("skipped {node}: another disk of its group is already damaged"));
            return Ok(());
        }
        self.kill(&[(node, length)])?;
        let directory = data::directory(self.local.data(), node);
        let description = match damage {
            DiskDamage::Rot => disks::flip(&directory, &mut self.rng)?,
            DiskDamage::Misdirect => disks::misplace(&directory, &mut self.rng)?,
            DiskDamage::Truncate => disks::truncate(&directory, &mut self.rng)?,
            DiskDamage::Wipe { .. } => {
                self.replace_disk(node)?;
                Some("its disk was replaced by an empty one".to_owned())
            }
            DiskDamage::Fill | DiskDamage::Misread | DiskDamage::FailSync => return Ok(()),
        };
        match description {
            Some(description) => {
                self.damaged.insert(node);
                self.effects.insert(FaultEvidence::DiskDamaged);
                self.notes.push(format!("{node}: {description}"));
            }
            None => self.notes.push(format!("skipped {node}: there is too little data on its disk")),
        }
        Ok(())
    }

    /// Flips a bit in a file of a running node.
    fn flip(&mut self, node: NodeId) {
        let groups = self.topology.groups().into_iter().filter(|group| group.voters.contains(&node));
        let peers: Vec<_> =
            groups.map(|group| group.voters.into_iter().filter(|voter| *voter != node).collect()).collect();
        let directory = data::directory(self.local.data(), node);
        self.notes.push(match self.rot.flip(node, &directory, &peers, &mut self.rng) {
            Some(description) => {
                self.effects.insert(FaultEvidence::DiskDamaged);
                format!("{node}: {description}")
            }
            None => format!("skipped {node}: the flip would destroy the last good copy of some data"),
        });
    }

    /// Gives a node that is down an empty disk.
    fn replace_disk(&mut self, node: NodeId) -> Result<(), Failure> {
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
        self.scheduled.clear();
        self.slow.clear();
        self.paused.clear();
        self.failpoint = None;
        let full: Vec<(NodeId, u64)> = self.full_disks.keys().map(|node| (*node, FOREVER)).collect();
        self.kill(&full)?;
        for node in self.all() {
            // A node paused by a failpoint may not have been noticed yet.
            self.local.resume(node)?;
            self.start(node)?;
        }
        Ok(())
    }

    /// Whether every node serves requests on an intact disk, without any faults, and every change is complete.
    pub(super) fn is_healthy(&mut self) -> bool {
        let all = self.all();
        self.down.is_empty()
            && self.paused.is_empty()
            && self.starting.is_empty()
            && self.damaged.is_empty()
            && self.rot.unrepaired().is_empty()
            && self.topology.pending_count() == 0
            && all.into_iter().all(|node| self.delivery.is_fault_free(node))
    }

    /// Describes why the cluster is not healthy.
    pub(super) fn describe_problems(&mut self) -> String {
        let changes = self.topology.pending_count();
        format!(
            "down: [{}], paused: [{}], starting: [{}], disk not recovered: [{}], bits not repaired: [{}], links not restored: [{}], \
             changes of members or groups not complete: {changes}",
            list(&self.down),
            list(&self.paused),
            list(&self.starting),
            list(&self.damaged),
            list(self.rot.unrepaired()),
            list(self.all().into_iter().filter(|node| !self.delivery.is_fault_free(*node)))
        )
    }
}
