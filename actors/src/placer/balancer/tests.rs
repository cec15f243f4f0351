//! Runs the policies against a model of a cluster, in which events take effect at once.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::ids::{AccountId, Ballot, ReplicaId, ShardGeneration};
use drachma_protocol::message::load::{DiskUse, GroupLoad, GroupReport, NodeReport, PAIRS_LIMIT, ShardSize};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::rng::Rng;

use super::*;
use crate::placer::plan::capacity::{COST_OF_SINGLES, Traffic};

const SECOND: u64 = 1_000_000;
const MINUTE: u64 = 60;
const HOUR: u64 = 3_600;
const GIB: u64 = 1 << 30;
const SHARDS: u16 = 64;
/// The operations per second that keep a thread busy.
const CAPACITY: f64 = 1_000.0;

const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);
const G3: GroupId = GroupId(3);

fn ids(nodes: impl IntoIterator<Item = u16>) -> Vec<NodeId> {
    nodes.into_iter().map(NodeId).collect()
}

/// Three groups of three, g0 on n3, n6 and n9, and n10 and n11 in no group. Shard s belongs to group s % 3 + 1.
struct Cluster {
    /// The current time.
    seconds: u64,
    policy: Policy,
    map: ClusterMap,
    shards: ShardMap,
    /// Each group's leader, with the round of its ballot.
    leaders: BTreeMap<GroupId, (NodeId, u64)>,
    /// Transfers per second between two shards.
    traffic: Vec<(u16, u16, f64)>,
    hottest: Option<(AccountId, u32)>,
    /// The second at which a node last started, if not 0.
    started: BTreeMap<NodeId, u64>,
    /// Nodes that nothing hears, and those that only the placer or only the leaders do not hear.
    down: Vec<NodeId>,
    cut_from_placer: Vec<NodeId>,
    cut_from_leaders: Vec<NodeId>,
    /// The voters that the leaders report as slow, or as outside the preferred zones.
    avoided: Vec<NodeId>,
    /// Used GiB of 100; a shard has 1 GiB.
    disks: BTreeMap<NodeId, u64>,
    spares: Vec<NodeId>,
    /// Nodes that do not support the format version `NEXT`.
    old: Vec<NodeId>,
    failing: Vec<NodeId>,
    maintenance: Vec<NodeId>,
    replaced: Vec<NodeId>,
    unfinished: BTreeSet<(NodeId, NodeId)>,
    has_events: bool,
    cooldowns: BTreeMap<ShardId, Cooldown>,
    leader_moves: BTreeMap<GroupId, Date>,
    observer: LoadObserver,
    status: PlacementStatus,
    /// The events, with their second.
    done: Vec<(u64, BalancerProposal)>,
    /// Maximum size of a report's sample.
    sample: usize,
    rng: Rng,
}

impl Cluster {
    fn with_groups(groups: &[[u16; 3]]) -> Cluster {
        let facts = (1..).zip(groups).map(|(id, nodes)| GroupFact::bootstrap(GroupId(id), ids(*nodes), Vec::new()));
        let map = ClusterMap::bootstrap((1..=11).map(|node| (NodeId(node), format!("host:{node}"))), facts);
        let map = map.with_placement_group();
        let mut policy = Policy::default();
        policy.set(Setting::Balance, 2); // 0 is off, 1 only advises, 2 is on.
        let owners = (0..SHARDS).map(|shard| GroupId(shard % groups.len() as u16 + 1)).collect();
        Cluster {
            seconds: HOUR,
            policy,
            leaders: map.open_groups().map(|fact| (fact.group, (fact.voters[0], 1))).collect(),
            map,
            shards: ShardMap::new(Layout::hash(SHARDS), owners),
            traffic: Vec::new(),
            hottest: None,
            started: BTreeMap::new(),
            down: Vec::new(),
            cut_from_placer: Vec::new(),
            cut_from_leaders: Vec::new(),
            avoided: Vec::new(),
            disks: BTreeMap::new(),
            spares: ids([10, 11]),
            old: Vec::new(),
            failing: Vec::new(),
            maintenance: Vec::new(),
            replaced: Vec::new(),
            unfinished: BTreeSet::new(),
            has_events: false,
            cooldowns: BTreeMap::new(),
            leader_moves: BTreeMap::new(),
            observer: LoadObserver::default(),
            status: PlacementStatus::default(),
            done: Vec::new(),
            sample: PAIRS_LIMIT / 2,
            rng: Rng::new(7),
        }
    }

    fn new() -> Cluster {
        Cluster::with_groups(&[[1, 2, 3], [4, 5, 6], [7, 8, 9]])
    }

    /// g1 has 80 % of the load.
    fn skewed() -> Cluster {
        let mut cluster = Cluster::new();
        cluster.heat(G1, 0.8);
        cluster
    }

    /// Gives a share of 1,000 transfers per second to the present shards of a group. No transfer leaves its shard.
    fn heat(&mut self, group: GroupId, share: f64) {
        let hot = self.shards.shards_of(group);
        let rate = |shard| {
            if hot.contains(&ShardId(shard)) {
                share / hot.len() as f64
            } else {
                (1.0 - share) / (usize::from(SHARDS) - hot.len()) as f64
            }
        };
        self.traffic = (0..SHARDS).map(|shard| (shard, shard, 1_000.0 * rate(shard))).collect();
    }

    /// Assigns a zone to each node: one letter per node, starting at n1.
    fn set_zones(&mut self, zones: &str) {
        for (fact, zone) in self.map.nodes.iter_mut().zip(zones.chars()) {
            fact.zone = Some(zone.to_string());
        }
    }

    /// A group's transfers, with its own shard first.
    fn transfers_of(&self, group: GroupId) -> Vec<(ShardId, ShardId, f64)> {
        let own = |(one, two, rate): &(u16, u16, f64)| {
            let ways = [(ShardId(*one), ShardId(*two), *rate), (ShardId(*two), ShardId(*one), *rate)];
            ways.into_iter().find(|(own, ..)| self.shards.owner(*own) == group)
        };
        self.traffic.iter().filter_map(own).collect()
    }

    fn load(&self, group: GroupId) -> f64 {
        let cost = |other| if self.shards.owner(other) == group { 1.0 } else { COST_OF_SINGLES / 2.0 };
        self.transfers_of(group).into_iter().map(|(_, other, rate)| rate * cost(other)).sum()
    }

    /// The load of the busiest group, relative to the mean.
    fn skew(&self) -> f64 {
        let loads: Vec<f64> = self.map.data_groups().map(|fact| self.load(fact.group)).collect();
        loads.iter().copied().fold(0.0, f64::max) * loads.len() as f64 / loads.iter().sum::<f64>()
    }

    fn group_report(&mut self, group: GroupId) -> GroupReport {
        let transfers = self.transfers_of(group);
        // Sample the transfers in proportion to their rates, by drawing points in the cumulative sums.
        let mut sum = 0.0;
        let add = |(.., rate): &(ShardId, ShardId, f64)| {
            sum += rate;
            sum
        };
        let sums: Vec<f64> = transfers.iter().map(add).collect();
        let span = self.policy.span(Setting::ReportEvery);
        let operations = (sum * span.0 as f64 / 1e6) as u64;
        let draw = |_| {
            let point = self.rng.below(1 << 30) as f64 / f64::from(1 << 30) * sum;
            let (own, other, _) = transfers[sums.partition_point(|sum| *sum <= point)];
            (own, other)
        };
        let pairs = (0..self.sample.min(operations as usize)).map(draw).collect();
        let size =
            |shard: ShardId| ShardSize { shard, generation: self.shards.generations[usize::from(shard.0)], bytes: GIB };
        let shards = self.shards.shards_of(group).into_iter().map(size).collect();
        GroupReport {
            group,
            ballot: Ballot { round: self.leaders[&group].1, replica: ReplicaId(1) },
            silent: [&self.down[..], &self.cut_from_leaders].concat(),
            busy: (100.0 * self.load(group) / CAPACITY) as u8,
            load: GroupLoad { span, operations, pairs, hottest: self.hottest, shards },
            avoided: self.avoided.clone(),
        }
    }

    fn report(&mut self, node: NodeId) -> NodeReport {
        let led: Vec<GroupId> =
            self.leaders.iter().filter(|(_, leader)| leader.0 == node).map(|(group, _)| *group).collect();
        let used = self.disks.get(&node).copied().unwrap_or(30);
        NodeReport {
            uptime: Span((self.seconds - self.started.get(&node).unwrap_or(&0)) * SECOND),
            disk: Some(DiskUse { free: (100 - used) * GIB, total: 100 * GIB }),
            groups: led.into_iter().map(|group| self.group_report(group)).collect(),
            supported_format: if self.old.contains(&node) { FORMAT } else { NEXT },
            is_disk_failing: self.failing.contains(&node),
        }
    }

    fn with<T>(&mut self, work: impl FnOnce(&mut LoadObserver, &BalancerInput<'_>) -> T) -> T {
        let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
        let input = BalancerInput {
            now: Time(self.seconds * SECOND),
            date: Date(self.seconds * SECOND),
            policy: &self.policy,
            map: &self.map,
            shards: &self.shards,
            spares: set(&self.spares),
            maintenance: set(&self.maintenance),
            cooldowns: &self.cooldowns,
            leader_moves: &self.leader_moves,
            has_events: self.has_events,
            unfinished: self.unfinished.clone(),
            replaced: self.replaced.iter().map(|node| (*node, EventState::Running)).collect(),
        };
        work(&mut self.observer, &input)
    }

    /// Lets time pass. Returns the actions of that time.
    fn run(&mut self, seconds: u64) -> Vec<BalancerAction> {
        let end = self.seconds + seconds;
        let before = self.done.len();
        while self.seconds < end {
            self.seconds += self.policy.get(Setting::ReportEvery) / SECOND;
            for node in self.with(|observer, input| observer.poll(input)) {
                if !self.down.contains(&node) && !self.cut_from_placer.contains(&node) {
                    let report = self.report(node);
                    self.with(|observer, input| observer.on_report(node, &report, input));
                }
            }
            let proposal;
            Assessment { status: self.status, proposal } = self.with(|observer, input| assess(observer, input));
            if let Some(proposal) = proposal {
                self.execute(proposal);
            }
        }
        self.done[before..].iter().map(|(_, proposal)| proposal.action.clone()).collect()
    }

    fn execute(&mut self, proposal: BalancerProposal) {
        let date = Date(self.seconds * SECOND);
        match &proposal.action {
            BalancerAction::MoveShards(moves) => {
                for (shard, to) in moves.iter().copied() {
                    let way = (self.shards.owner(shard), to);
                    self.cooldowns
                        .insert(shard, Cooldown::after(self.cooldowns.get(&shard).copied(), way, date, &self.policy));
                    self.move_shard(shard, to);
                }
            }
            BalancerAction::MoveLeader(group, node) => {
                self.leaders.insert(*group, (*node, self.leaders[group].1 + 1));
                self.leader_moves.insert(*group, date);
            }
            BalancerAction::Replace { dead, spare } => {
                let voters = self.map.groups.iter_mut().flat_map(|fact| &mut fact.voters);
                for node in voters.filter(|node| *node == dead) {
                    *node = *spare;
                }
            }
        }
        self.observer.restart_periods();
        self.done.push((self.seconds, proposal));
    }

    fn move_shard(&mut self, shard: ShardId, to: GroupId) {
        let at = usize::from(shard.0);
        self.shards.owners[at] = to;
        self.shards.generations[at] = ShardGeneration(self.shards.generations[at].0 + 1);
    }

    /// The shards of all events, each with its second and its target.
    fn moves(&self) -> Vec<(u64, ShardId, GroupId)> {
        let moves = |(second, proposal): &(u64, BalancerProposal)| match &proposal.action {
            BalancerAction::MoveShards(moves) => moves.iter().map(|(shard, to)| (*second, *shard, *to)).collect(),
            _ => Vec::new(),
        };
        self.done.iter().flat_map(moves).collect()
    }

    fn obstacle(&self) -> &str {
        self.status.obstacle.as_deref().unwrap_or_default()
    }

    /// The dead nodes, each with the reason why it is not being replaced, or an empty string.
    fn dead(&self) -> Vec<(u16, &str)> {
        self.status.dead.iter().map(|dead| (dead.node.0, dead.obstacle.as_deref().unwrap_or_default())).collect()
    }
}

fn replace(dead: u16, spare: u16) -> Vec<BalancerAction> {
    vec![BalancerAction::Replace { dead: NodeId(dead), spare: NodeId(spare) }]
}

#[test]
fn a_group_with_80_percent_of_the_load_is_relieved_within_three_periods() {
    let mut cluster = Cluster::skewed();
    assert!(cluster.run(MINUTE).is_empty() && cluster.skew() > 2.39);
    cluster.run(2 * MINUTE);
    assert!(cluster.skew() <= 1.25, "{} after {:?}", cluster.skew(), cluster.done);
    assert!(cluster.done[0].1.reason.starts_with("g1 is 80 % busy, 2.4 x mean; busiest afterwards "));
    assert!(cluster.done[0].1.reason.ends_with(" %; copies 8.0 GiB"));
    let to_g2 = cluster.moves()[..8].iter().filter(|(.., to)| *to == G2).count();
    assert!((3..=5).contains(&to_g2), "the idle groups share the load: {:?}", cluster.done);
    cluster.sample = 16;
    assert_eq!(cluster.run(3 * HOUR), [], "steady load moves nothing more");
}

#[test]
fn a_group_with_most_shards_is_relieved_although_partners_are_random() {
    let mut cluster = Cluster::new();
    for shard in 0..SHARDS {
        cluster.shards.owners[usize::from(shard)] = if shard < 50 { G1 } else { [G2, G3][usize::from(shard % 2)] }
    }
    cluster.traffic = (0..SHARDS).flat_map(|one| (0..SHARDS).map(move |two| (one, two, 0.2))).collect();
    assert!(cluster.skew() > 1.9, "{}", cluster.skew());
    cluster.run(3 * MINUTE);
    assert!(cluster.skew() <= 1.25, "{} after {:?}; {}", cluster.skew(), cluster.done, cluster.obstacle());
    assert_eq!(cluster.run(10 * MINUTE), []);
}

#[test]
fn advisory_mode_reports_the_same_moves_without_executing_them() {
    let mut on = Cluster::skewed();
    let mut advised = Cluster::skewed();
    let mut off = Cluster::skewed();
    advised.policy.set(Setting::Balance, 1);
    off.policy.set(Setting::Balance, 0);
    let actions = on.run(MINUTE + 5);
    assert!(advised.run(MINUTE + 5).is_empty() && off.run(MINUTE + 5).is_empty());
    let advice = advised.status.advice.unwrap();
    assert_eq!((&advice.commands, &advice.reason), (&actions[0].commands(), &on.done[0].1.reason));
    assert!(advice.commands[0].starts_with("drachma shard move s") && advice.commands[0].ends_with(" g2"));
    assert_eq!((advised.status.overloaded, off.status.advice), (Some(G1), None));
    assert_eq!(off.status.groups.iter().map(|figures| figures.of_mean).collect::<Vec<_>>(), [240, 30, 30]);
}

#[test]
fn the_predicted_load_agrees_with_the_capacity_model() {
    let mut cluster = Cluster::new();
    // The shards of g1 form pairs that pay each other, and also pay a shard of g2 and one of g3.
    let pair = |at: u16| [(6 * at, 6 * at + 3, 70.0), (6 * at, 1, 5.0), (6 * at + 3, 2, 5.0)];
    cluster.traffic = (0..10).flat_map(pair).collect();
    cluster.run(MINUTE + 5);
    let moves: BTreeMap<u16, GroupId> = cluster.moves().into_iter().map(|(_, shard, to)| (shard.0, to)).collect();
    let partner = |shard: u16| if shard.is_multiple_of(6) { shard + 3 } else { shard - 3 };
    assert!(moves.len() == 8 && moves.iter().all(|(shard, to)| moves.get(&partner(*shard)) == Some(to)), "{moves:?}");
    let pairs = cluster.traffic.iter().flat_map(|flow| vec![(ShardId(flow.0), ShardId(flow.1)); flow.2 as usize]);
    let capacity = Traffic::Sampled(pairs.collect()).load(&cluster.shards.owners).capacity(COST_OF_SINGLES);
    // The reason ends with "busiest afterwards N %; copies 8.0 GiB". Extract N.
    let promised = cluster.done[0].1.reason.split(' ').rev().nth(4).unwrap().parse::<f64>().unwrap();
    assert!((promised - 80.0 / capacity).abs() < 4.0, "{promised} % promised, capacity {capacity}");
}

#[test]
fn a_load_that_changes_sides_moves_shards_ever_more_rarely() {
    let mut cluster = Cluster::with_groups(&[[1, 2, 3], [4, 5, 6]]);
    cluster.sample = 64;
    cluster.policy.set(Setting::ReportEvery, 60 * SECOND);
    // The worst case: every ten minutes, the load goes to whichever shards the other group has then.
    for turn in 0..32 * 6 {
        cluster.heat([G1, G2][turn % 2], 0.9);
        cluster.run(10 * MINUTE);
    }
    let moves = cluster.moves();
    let per_hour = |from: u64, to: u64| {
        moves.iter().filter(|(at, ..)| (from..to).contains(&(at / HOUR - 1))).count() as f64 / (to - from) as f64
    };
    let rates = [per_hour(0, 2), per_hour(2, 8), per_hour(8, 32)];
    assert!(rates[0] > 1.5 * rates[1] && rates[1] > 1.5 * rates[2] && rates[2] > 0.0, "{rates:?}");
    // A shard's cooldown doubles each time that it moves back.
    for shard in (0..SHARDS).map(ShardId) {
        let times: Vec<u64> = moves.iter().filter(|moved| moved.1 == shard).map(|moved| moved.0).collect();
        assert!(times.windows(2).zip(0..).all(|(two, returns)| two[1] - two[0] >= HOUR << returns), "{times:?}");
    }
}

#[test]
fn bursts_idle_groups_and_small_gains_move_nothing() {
    // Each burst is shorter than the period of one minute.
    let mut bursts = Cluster::new();
    for turn in 0..20 {
        bursts.heat(G1, [0.9, 0.3][turn % 2]);
        assert_eq!(bursts.run(45), []);
    }

    // The load is skewed, but even g1 is only 40 % busy.
    let mut idle = Cluster::skewed();
    for flow in &mut idle.traffic {
        flow.2 /= 2.0;
    }
    assert!(idle.run(5 * MINUTE).is_empty() && idle.status.overloaded.is_none());
    // All shards of g1 pay each other, so their transfers would cross groups.
    let mut tangled = Cluster::new();
    tangled.traffic = (0..22 * 22).map(|at| (at / 22 * 3, at % 22 * 3, 1.5)).collect();
    for fact in tangled.map.groups.iter_mut().filter(|fact| fact.group == G3) {
        fact.voters.truncate(1);
    }
    assert!(tangled.run(2 * MINUTE).is_empty() && tangled.status.overloaded == Some(G1));
}

#[test]
fn a_hot_account_is_named_and_not_passed_around() {
    let mut cluster = Cluster::new();
    cluster.traffic = vec![(0, 0, 900.0), (3, 3, 20.0)];
    cluster.hottest = Some((AccountId(42), 384));
    assert_eq!(cluster.run(5 * MINUTE), []);
    assert_eq!(cluster.obstacle(), "account 42 is in 75 % of the operations of g1, which no move divides");
}

#[test]
fn only_load_counts_and_not_the_number_of_shards() {
    let mut cluster = Cluster::new();
    for shard in 3..SHARDS {
        cluster.move_shard(ShardId(shard), G1);
    }
    cluster.traffic = vec![(0, 0, 300.0), (3, 3, 300.0), (1, 1, 600.0), (2, 2, 600.0)];
    assert_eq!(cluster.run(5 * MINUTE), []);
    // Two equally busy groups are relieved in turn, although neither step alone lowers the cluster's maximum.
    let mut cluster = Cluster::new();
    cluster.traffic = (0..SHARDS).filter(|shard| shard % 3 != 2).map(|shard| (shard, shard, 40.0)).collect();
    cluster.run(5 * MINUTE);
    assert!(cluster.skew() <= 1.25 && cluster.moves().iter().all(|(.., to)| *to == G3), "{:?}", cluster.done);
}

#[test]
fn a_new_leader_a_move_or_an_event_begins_the_period_again() {
    let changes: [fn(&mut Cluster); 4] = [
        |cluster| _ = cluster.leaders.insert(G2, (NodeId(5), 2)),
        |cluster| cluster.move_shard(ShardId(1), G3),
        |cluster| cluster.observer = LoadObserver::default(),
        |cluster| {
            cluster.has_events = true;
            assert_eq!(cluster.run(5 * MINUTE), []);
            cluster.has_events = false;
        },
    ];
    for change in changes {
        let mut cluster = Cluster::skewed();
        cluster.run(55);
        change(&mut cluster);
        assert_eq!((cluster.run(55).len(), cluster.run(10).len()), (0, 1));
    }
}

#[test]
fn a_missing_report_is_not_a_load_of_zero() {
    let mut cluster = Cluster::new();
    cluster.traffic = (0..SHARDS).map(|shard| (shard, shard, 40.0)).collect();
    cluster.run(2 * MINUTE);
    cluster.cut_from_placer = ids([7]);
    assert!(cluster.run(5 * MINUTE).is_empty() && cluster.status.overloaded.is_none());
    assert_eq!(cluster.status.groups.iter().map(|figures| figures.group).collect::<Vec<_>>(), [G1, G2]);
}

#[test]
fn no_copy_fills_a_disk() {
    let mut cluster = Cluster::skewed();
    // With a limit of 80 %, g2 (n5) has space for one shard, and g3 (n9) for none.
    cluster.disks = [(NodeId(5), 79), (NodeId(9), 81)].into();
    assert_eq!(cluster.run(2 * MINUTE), [], "one shard gains too little");
    assert_eq!(
        cluster.obstacle().split_once(" would be").map(|parts| parts.0.starts_with("the disk of n")),
        Some(true)
    );

    // Now g2 has space for five shards.
    cluster.disks.insert(NodeId(5), 75);
    cluster.run(5);
    assert_eq!(cluster.moves().iter().map(|(.., to)| *to).collect::<Vec<_>>(), [G2; 5]);

    // `disk_limit` prevents new copies, and `disk_cancel` ends running ones.
    let check = |cluster: &mut Cluster| cluster.with(|observer, input| observer.check_copy(&ids([8, 9]), 0, input));
    assert_eq!(check(&mut cluster), Err("the disk of n9 would be 81 % full; disk_limit is 80 %".into()));
    cluster.policy.set(Setting::DiskLimit, 85);
    assert_eq!(check(&mut cluster), Ok(()));
    let overflows = [90, 91].map(|used| {
        cluster.disks.insert(NodeId(9), used);
        cluster.run(5);
        cluster.with(|observer, input| observer.overflow(&ids([8, 9]), input))
    });
    assert_eq!(overflows, [None, Some("the disk of n9 is 91 % full; disk_cancel is 90 %".to_owned())]);
    cluster.observer = LoadObserver::default();
    cluster.down = ids([9]);
    cluster.run(5);
    let now = Time(cluster.seconds * SECOND);
    let awaited = [now, now + Span(SECOND)].map(|now| cluster.observer.first_report_deadline(now).is_some());
    assert_eq!(awaited, [true, false], "a new placer waits a second for the disks");
}

#[test]
fn no_shard_goes_to_a_group_with_a_dead_new_or_flapping_node() {
    let faults: [fn(&mut Cluster); 4] = [
        |cluster| cluster.down = ids([6]),
        |cluster| cluster.maintenance = ids([6]),
        |cluster| _ = cluster.started.insert(NodeId(6), cluster.seconds),
        |cluster| {
            cluster.cut_from_placer = ids([6]);
            cluster.run(30);
            cluster.cut_from_placer.clear();
        },
    ];
    for fault in faults {
        let mut cluster = Cluster::new();
        cluster.run(MINUTE);
        fault(&mut cluster);
        cluster.heat(G1, 0.8);
        cluster.run(3 * MINUTE);
        assert!(!cluster.done.is_empty() && cluster.moves().iter().all(|(.., to)| *to == G3), "{:?}", cluster.done);
    }
}

#[test]
fn leaders_are_spread_before_shards_move_unless_an_operator_has_chosen_them() {
    let mut cluster = Cluster::with_groups(&[[1, 2, 3]; 3]);
    cluster.heat(G1, 0.8);
    cluster.leader_moves.insert(G1, Date(cluster.seconds * SECOND));
    let actions = cluster.run(4 * MINUTE);
    assert_eq!(actions[..2], [BalancerAction::MoveLeader(G2, NodeId(2)), BalancerAction::MoveLeader(G3, NodeId(3))]);
    assert!(matches!(actions[2..], [BalancerAction::MoveShards(_)]));
    assert_eq!(cluster.done[0].1.reason, "n1 leads 3 groups, n2 leads 0");
    let mut cluster = Cluster::with_groups(&[[1, 2, 3]; 2]);
    cluster.leader_moves = [G1, G2].map(|group| (group, Date(cluster.seconds * SECOND))).into();
    assert_eq!((cluster.run(HOUR - 5).len(), cluster.run(HOUR).len()), (0, 1));
}

#[test]
fn leaders_are_only_spread_over_the_voters_that_should_lead() {
    let mut cluster = Cluster::with_groups(&[[1, 2, 3]; 3]);
    cluster.avoided = ids([2, 3]);
    assert_eq!(cluster.run(2 * HOUR), []);
    cluster.avoided = ids([2]);
    assert!(matches!(cluster.run(2 * HOUR)[..], [BalancerAction::MoveLeader(_, NodeId(3))]));
}

#[test]
fn a_dead_node_is_replaced_in_all_its_groups_after_dead_after() {
    let mut cluster = Cluster::new();
    cluster.run(MINUTE);
    cluster.disks.insert(NodeId(10), 40);
    cluster.down = ids([6]);
    assert_eq!((cluster.run(10 * MINUTE), cluster.run(5)), (vec![], replace(6, 11)));
    assert_eq!(cluster.done[0].1.reason, "n6 silent for 10 min; spare n11");
    // The replaced node is still silent, and does not count as a second one.
    cluster.down.push(NodeId(2));
    assert_eq!(cluster.run(11 * MINUTE), replace(2, 10));
    cluster.down.push(NodeId(8));
    assert_eq!(cluster.run(11 * MINUTE), []);
    assert_eq!(cluster.dead(), [(8, "no spare is free, and has been up for 5 min")]);
}

#[test]
fn a_spare_must_know_the_format_version_of_its_groups() {
    let repair = |version, old| {
        let mut cluster = Cluster::new();
        for fact in &mut cluster.map.groups {
            fact.format_version = version;
        }
        cluster.disks.insert(NodeId(10), 40);
        cluster.down = ids([6]);
        cluster.old = old;
        (cluster.run(11 * MINUTE), cluster)
    };
    assert_eq!(repair(FORMAT, ids([10, 11])).0, replace(6, 11));
    assert_eq!(repair(NEXT, ids([11])).0, replace(6, 10));
    let (actions, mut cluster) = repair(NEXT, ids([10, 11]));
    assert_eq!((actions, cluster.dead()), (vec![], vec![(6, "spare n11 runs a version that is too old for g0")]));
    cluster.old.clear();
    assert_eq!(cluster.run(MINUTE), replace(6, 11));
}

#[test]
fn a_repair_that_cannot_begin_says_why() {
    type Change = fn(&mut Cluster);
    let cases: [(Change, &str); 5] = [
        (|cluster| cluster.spares.clear(), "there is no spare"),
        (|cluster| _ = cluster.policy.set(Setting::Repair, 0), "repair is off"),
        (|cluster| cluster.down.extend(ids([10, 11])), "no spare is free, and has been up for 5 min"),
        (|cluster| cluster.cut_from_placer = ids([4]), "2 of 9 nodes are silent, which looks like an outage"),
        (
            |cluster| cluster.disks = [(NodeId(10), 60), (NodeId(11), 70)].into(),
            "the disk of n10 would be 81 % full; disk_limit is 80 %",
        ),
    ];
    for (change, why) in cases {
        let mut cluster = Cluster::new();
        cluster.down = ids([5]);
        change(&mut cluster);
        assert_eq!(cluster.run(11 * MINUTE), []);
        assert!(cluster.dead().contains(&(5, why)), "{:?}", cluster.dead());
    }
}

#[test]
fn a_partly_reachable_rebooting_or_maintained_node_is_not_declared_dead() {
    let faults: [fn(&mut Cluster); 4] = [
        |cluster| cluster.cut_from_placer = ids([5]),
        |cluster| cluster.cut_from_leaders = ids([5]),
        |cluster| {
            cluster.down = ids([5]);
            cluster.maintenance = ids([5]);
        },
        |cluster| {
            for down in [ids([5]), Vec::new(), ids([5]), Vec::new()] {
                cluster.down = down;
                cluster.run(if cluster.down.is_empty() { 5 } else { 9 * MINUTE });
            }
        },
    ];
    for fault in faults {
        let mut cluster = Cluster::new();
        fault(&mut cluster);
        cluster.run(30 * MINUTE);
        assert!(cluster.done.is_empty() && cluster.dead().is_empty(), "{:?}", cluster.done);
    }
}

#[test]
fn a_new_or_stalled_placer_waits_a_full_dead_after() {
    let changes: [fn(&mut Cluster); 2] =
        [|cluster| cluster.observer = LoadObserver::default(), |cluster| cluster.seconds += 20 * MINUTE];
    for change in changes {
        let mut cluster = Cluster::new();
        cluster.down = ids([5]);
        cluster.run(9 * MINUTE);
        change(&mut cluster);
        assert_eq!((cluster.run(10 * MINUTE), cluster.run(10)), (vec![], replace(5, 10)));
    }
}

#[test]
fn the_outage_of_a_zone_is_not_repaired() {
    let mut cluster = Cluster::new();
    cluster.down = ids([2, 5, 8]);
    assert_eq!(cluster.run(HOUR), []);
    assert_eq!(cluster.dead()[0], (2, "3 of 9 nodes are silent, which looks like an outage"));
    cluster.down = ids([8]);
    assert_eq!(cluster.run(10), replace(8, 10));
}

#[test]
fn no_step_puts_a_majority_into_one_zone() {
    let after = |zones: &str| {
        let mut cluster = Cluster::new();
        cluster.set_zones(zones);
        cluster.down = ids([5]);
        (cluster.run(11 * MINUTE), cluster.dead().first().map(|dead| dead.1.to_owned()))
    };
    assert_eq!(after("abcabcabcdb").0, replace(5, 11), "the same zone is best");
    assert_eq!(after("abcabcabcad").0, replace(5, 11));
    let refusal = "with spare n10, a majority of g2 would be in zone a".to_owned();
    assert_eq!(after("abcabcabcac"), (vec![], Some(refusal)));
    let mut cluster = Cluster::new();
    cluster.set_zones("aaabbc");
    let allows = |before: &[u16], after: &[u16]| {
        check_zones(&cluster.map, G1, &ids(before.iter().copied()), &ids(after.iter().copied())).is_ok()
    };
    assert!(allows(&[], &[1, 4, 6]) && allows(&[1, 2, 4], &[1, 3, 4]) && allows(&[1, 2, 3], &[1, 2, 4]));
    assert!(!allows(&[], &[1, 2, 6]) && !allows(&[1, 2, 4], &[1, 2, 3]) && !allows(&[1, 2, 4], &[1, 5, 4]));
    assert!(allows(&[1, 4, 6], &[1]) && allows(&[], &[7, 8, 9]));
}

#[test]
fn repair_neither_waits_for_other_events_nor_shares_the_switch_of_balancing() {
    let mut cluster = Cluster::new();
    cluster.policy.set(Setting::Balance, 0);
    cluster.down = ids([5]);
    cluster.has_events = true;
    assert_eq!(cluster.run(11 * MINUTE), replace(5, 10));
    let mut cluster = Cluster::skewed();
    cluster.policy.set(Setting::Repair, 0);
    assert_eq!(cluster.run(MINUTE + 5).len(), 1);
}

#[test]
fn a_failing_disk_is_replaced_at_once_by_the_rules_for_dead_nodes() {
    let run = |change: fn(&mut Cluster)| {
        let mut cluster = Cluster::new();
        cluster.run(11 * MINUTE);
        cluster.failing = ids([5]);
        change(&mut cluster);
        let actions = cluster.run(20).into_iter().take(1).collect::<Vec<_>>();
        (actions, cluster.status.failing.iter().filter_map(|failing| failing.obstacle.clone()).collect::<String>())
    };
    assert_eq!(run(|_| {}), (replace(5, 10), String::new()));
    assert_eq!(run(|cluster| cluster.maintenance = ids([5])), (vec![], String::new()));
    assert_eq!(run(|cluster| cluster.replaced = ids([4])), (vec![], String::new()), "one at a time");
    assert_eq!(run(|cluster| _ = cluster.policy.set(Setting::Repair, 0)), (vec![], "repair is off".to_owned()));
    let (actions, why) = run(|cluster| cluster.failing.extend(cluster.spares.clone()));
    assert!(actions.is_empty() && why.starts_with("no spare is free"), "a failing spare is not used: {why}");
}

#[test]
fn a_repair_is_not_submitted_twice_nor_at_once_after_it_was_cancelled() {
    let mut cluster = Cluster::new();
    cluster.down = ids([5]);
    cluster.replaced = ids([5]);
    assert!(cluster.run(20 * MINUTE).is_empty() && cluster.dead() == [(5, "")]);
    cluster.replaced.clear();
    assert_eq!((cluster.run(9 * MINUTE), cluster.run(2 * MINUTE)), (vec![], replace(5, 10)));
}

#[test]
fn a_repair_that_has_failed_halfway_continues_with_its_spare() {
    let mut cluster = Cluster::new();
    cluster.down = ids([6]);
    cluster.spares = ids([11]);
    for fact in cluster.map.groups.iter_mut().filter(|fact| fact.group == G2) {
        fact.voters = ids([4, 5, 11]);
    }
    assert_eq!(cluster.run(11 * MINUTE), [], "n11 is in use");
    cluster.unfinished.insert((NodeId(6), NodeId(11)));
    assert_eq!(cluster.run(5), replace(6, 11));
}

#[test]
fn only_a_full_voter_is_believed_about_a_group_and_no_report_panics() {
    let mut cluster = Cluster::new();
    cluster.heat(G1, 0.3);
    cluster.run(10);
    let honest = cluster.group_report(G1);
    let wild = |pairs, shards| {
        let load =
            GroupLoad { span: Span(1), operations: u64::MAX, pairs, shards, hottest: Some((AccountId(1), u32::MAX)) };
        GroupReport { ballot: Ballot { round: u64::MAX, ..honest.ballot }, busy: 255, load, ..honest.clone() }
    };
    let huge: Vec<ShardSize> = honest.load.shards.iter().map(|size| ShardSize { bytes: u64::MAX, ..*size }).collect();
    let reports = [
        wild(vec![(ShardId(0), ShardId(u16::MAX))], huge.clone()),
        wild(vec![(ShardId(0), ShardId(0)); PAIRS_LIMIT + 1], huge.clone()),
        wild(Vec::new(), vec![huge[0]; 5_000]),
        wild(Vec::new(), huge.clone()),
        wild(vec![(ShardId(u16::MAX), ShardId(0)), (ShardId(0), ShardId(0)), (ShardId(3), ShardId(3))], huge),
    ];
    // n4 is not in g1 and n99 is unknown, so n1 stays the leader. n2 is a voter, and is believed.
    for (from, leader) in [(4, 1), (99, 1), (2, 2)] {
        for report in reports.iter().flat_map(|report| [report; 14]) {
            let disk = Some(DiskUse { free: u64::MAX, total: 0 });
            let report = NodeReport {
                uptime: Span(u64::MAX),
                disk,
                groups: vec![report.clone()],
                supported_format: u8::MAX,
                is_disk_failing: false,
            };
            cluster.with(|observer, input| observer.on_report(NodeId(from), &report, input));
            assert_eq!(cluster.run(5), []);
            let believed = cluster.with(|observer, input| observer.group(G1, input).map(|state| state.leader));
            assert_eq!(believed, Some(NodeId(leader)));
        }
    }
}
