//! Derives a node's problems from its state. Has no I/O.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::gossip::access::AccessLag;
use drachma_actors::role::FreeSpace;
use drachma_config::{MemorySettings, sharing_groups};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::message::erasure::ErasureStatus;
use drachma_protocol::message::memory::{HoldsStatus, LedgersStatus, MemoryStatus, is_near_limit};
use drachma_protocol::message::operator::{ClocksStatus, LeaderPhase, LeaderStatus, MovePhase, ReplicaStatus};
use drachma_protocol::model::LEDGERS_LIMIT;
use drachma_protocol::model::UserName;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::quorum::Quorum;
use drachma_protocol::time::{Span, Timestamp};

use super::kinds::{self, ProblemKind};
use crate::monitor::disk;
use crate::monitor::group_view::{GroupView, MAX_READY_LAG, has_leader, oldest_in_doubt};
use crate::storage::DiskSpace;

/// A disk that has completed nothing for this long is stalled. That is twice the slowest supported sync.
const STALLED_AFTER: Span = Span::from_millis(2_000);
/// A transaction is normally in doubt for milliseconds, and during an election for less than a second. Even with round
/// trips and syncs of 1 s each, it takes less than this.
const LONG_IN_DOUBT: Span = Span::from_millis(10_000);
/// Maximum number of certificates and tokens that a problem names.
const NAMED_CREDENTIALS: usize = 5;

/// The state of a node, apart from its groups.
#[derive(Debug, Default)]
pub(crate) struct NodeHealth {
    pub(crate) space: Option<DiskSpace>,
    pub(crate) memory: Option<MemoryStatus>,
    /// The settings from which its groups' limits are derived.
    pub(crate) settings: MemorySettings,
    /// How long the disk has completed nothing.
    pub(crate) stalled: Span,
    /// How long the log's syncs take, if they keep being slow.
    pub(crate) slow_syncs: Option<Span>,
    /// The damage of the files that belong to no single replica.
    pub(crate) damage: DamageStatus,
    /// For each peer, whether the open links of all threads are up. In a large cluster, most peers have none.
    pub(crate) links: Vec<(NodeId, bool)>,
    /// Seconds until the node's certificate expires; `None` without TLS.
    pub(crate) certificate_expires: Option<u64>,
    /// A warning for each certificate or token that is due for renewal, the node's own first.
    pub(crate) certificate_due: Vec<String>,
    /// The issuer of the certificate for HTTPS, if it should be a CA that the node trusts, and is not.
    pub(crate) untrusted_https: Option<String>,
    /// The peers to which a link keeps losing packets, each with the percentage of those that were resent.
    pub(crate) lossy_links: BTreeMap<NodeId, u64>,
    /// The peers that run, but to which a link is down because of a certificate, each with the reason.
    pub(crate) refusals: BTreeMap<NodeId, String>,
    /// Whether the node's own certificate is revoked.
    pub(crate) is_revoked: bool,
    /// Whether log lines were dropped recently.
    pub(crate) has_lost_lines: bool,
    /// Whether the identity file or `access.toml` cannot be reloaded.
    pub(crate) reload_fails: bool,
    /// Whether a node or group has appeared twice under one id recently.
    pub(crate) has_duplicates: bool,
    /// Whether a message was too large to be sent recently.
    pub(crate) has_oversized: bool,
    /// The groups about which a peer keeps claiming what the node cannot verify, each with that peer.
    pub(crate) unverified: Vec<(GroupId, NodeId)>,
    /// Why the node's access list is not the cluster's.
    pub(crate) access_lag: Option<AccessLag>,
    /// The users whom its `access.toml` admits beside the access list.
    pub(crate) rescuers: Vec<UserName>,
    /// Whether a replica was stopped recently, and its files kept.
    pub(crate) has_kept_replica: bool,
    /// The timestamp of a row that a reader of the change stream could not get past.
    pub(crate) unreadable: Option<Timestamp>,
    /// How far it has erased old values, if it does.
    pub(crate) erasure: Option<ErasureStatus>,
}

/// A problem that exists at this moment.
#[derive(Debug)]
pub(super) struct DetectedProblem {
    pub(super) kind: &'static ProblemKind,
    pub(super) group: Option<GroupId>,
    pub(super) peer: Option<NodeId>,
    pub(super) text: String,
}

/// Collects the findings for the node, or for one of its groups.
struct Findings {
    group: Option<GroupId>,
    all: Vec<DetectedProblem>,
}

impl Findings {
    fn add(&mut self, kind: &'static ProblemKind, text: impl Into<String>) {
        self.all.push(DetectedProblem { kind, group: self.group, peer: None, text: text.into() });
    }

    fn add_if(&mut self, exists: bool, kind: &'static ProblemKind, text: &str) {
        if exists {
            self.add(kind, text);
        }
    }

    fn add_for(&mut self, peer: NodeId, kind: &'static ProblemKind, text: String) {
        self.all.push(DetectedProblem { kind, group: self.group, peer: Some(peer), text });
    }
}

/// All problems of `node`; at most one for each cause, group and peer.
pub(super) fn all(
    node: NodeId,
    map: &ClusterMap,
    health: &NodeHealth,
    views: &BTreeMap<GroupId, GroupView>,
) -> Vec<DetectedProblem> {
    let mut found = Findings { group: None, all: Vec::new() };
    check_node(health, &mut found);
    check_slow_links(health, views, &mut found);
    if let Some(zone) = map.preferred_zones().iter().find(|zone| !map.has_zone(zone)) {
        found.add(&kinds::EMPTY_LEADER_ZONE, format!("leader_zones names `{zone}`, but no node is in that zone"));
    }
    check_placement(node, map, health, views, &mut found);
    let silent = GroupView::default();
    let capacity = health.settings.capacity(sharing_groups(map, Some(node)));
    for fact in map.open_groups().filter(|fact| fact.nodes().any(|member| member == node)) {
        found.group = Some(fact.group);
        let view = views.get(&fact.group).unwrap_or(&silent);
        check_group(node, fact, view, &mut found);
        if let (Some(_), Some(replica)) = (&view.leader, &view.replica) {
            let may_lead = fact.is_data() && fact.voters.contains(&node) && !fact.witnesses.contains(&node);
            let own = if may_lead { capacity } else { Capacity::ZERO };
            if let Some(text) = near_limits(replica, own) {
                found.add(&kinds::NEAR_LIMIT, text);
            }
        }
        check_placer(view, &mut found);
        if view.leader.as_ref().is_some_and(|leader| leader.phase == LeaderPhase::Serving) {
            check_zones(map, fact, &mut found);
        }
    }
    // A peer whose certificate is refused is not down, and starting it would not help.
    found.all.retain(|problem| {
        let is_down = [&kinds::LINK_DOWN, &kinds::MEMBER_DOWN].iter().any(|kind| kind.name == problem.kind.name);
        !(is_down && problem.peer.is_some_and(|peer| health.refusals.contains_key(&peer)))
    });
    found.all
}

fn check_node(health: &NodeHealth, found: &mut Findings) {
    if health.stalled >= STALLED_AFTER {
        found.add(&kinds::DISK_STALLED, format!("the disk has not responded for {} s", health.stalled.0 / 1_000_000));
    } else if let Some(time) = health.slow_syncs {
        found.add(&kinds::SLOW_DISK, format!("slow disk: a sync takes {} ms", time.as_millis()));
    }
    if let Some(space) = health.space.filter(|space| disk::is_low(*space)) {
        let DiskSpace { free, total, reserve, .. } = space;
        let describe = |needed: u64| match free {
            // The storage also reports a lack of inodes, and a refused write, as zero bytes.
            0 => "out of space, inodes or quota".to_owned(),
            _ => format!("{} of {} MiB free, should have {} MiB", free >> 20, total >> 20, needed.div_ceil(1 << 20)),
        };
        if (FreeSpace { free, reserve }).pressure().is_full() {
            found.add(&kinds::DISK_FULL, format!("its groups may refuse writes: disk full: {}", describe(reserve)));
        }
        found.add(&kinds::DISK_LOW, format!("disk nearly full: {}", describe(disk::low_threshold(space))));
    }
    if let Some(memory) = &health.memory {
        check_memory(memory, found);
    }

    for (peer, _) in health.links.iter().filter(|(_, is_up)| !is_up) {
        found.add_for(*peer, &kinds::LINK_DOWN, format!("cannot reach {peer}"));
    }

    check_certificates(health, found);
    found.add_if(health.has_lost_lines, &kinds::LOG_LINES_LOST, "log lines are lost");
    found.add_if(health.reload_fails, &kinds::RELOAD_FAILED, "cannot reload access.toml or the certificate");
    if let Some(lag) = health.access_lag {
        let text = match lag {
            AccessLag::Missing => "has no access list, and admits no users".to_owned(),
            AccessLag::Behind(peer, version) => {
                format!("lacks access list {version}, which {peer} has: revoked users may get in")
            }
            AccessLag::Outdated(peer, version) => {
                format!("lacks access list {version}, which {peer} has, and serves no users until it gets it")
            }
            AccessLag::Orphaned(group) => {
                format!("the placement group {group} has no access list, so users cannot be changed")
            }
        };
        found.add(&kinds::ACCESS_STALE, text);
    }
    if !health.rescuers.is_empty() {
        found.add(
            &kinds::ACCESS_RESCUE,
            format!("access.toml admits {} beside the access list", list(&health.rescuers)),
        );
    }

    found.add_if(health.has_duplicates, &kinds::DUPLICATE_ID, "two nodes or groups use the same id");
    found.add_if(health.has_oversized, &kinds::OVERSIZED_MESSAGE, "dropped a message that fits no frame");
    found.add_if(health.has_kept_replica, &kinds::REPLICA_KEPT, "stopped a replica, and kept its files");
    if let Some(erasure) = health.erasure.as_ref().filter(|erasure| erasure.is_late) {
        found.add(&kinds::ERASURE_STALLED, format!("old values of keys are not erased in time: {}", erasure.cause));
    }
    if let Some(Timestamp(at)) = health.unreadable {
        let text = format!("readers of the change stream and backups stop at the transaction with timestamp {at}");
        found.add(&kinds::UNREADABLE_CHANGE, text);
    }
    if let Some((group, peer)) = health.unverified.first() {
        let text = format!("{peer} says that {group} has changed, but no member known to this node confirms it");
        found.add_for(*peer, &kinds::MAP_UNVERIFIED, text);
    }
}

/// Reports each peer with lost packets or slow round trips once, however many groups have measured them.
fn check_slow_links(health: &NodeHealth, views: &BTreeMap<GroupId, GroupView>, found: &mut Findings) {
    for (peer, percent) in &health.lossy_links {
        found.add_for(*peer, &kinds::SLOW_LINK, format!("slow link to {peer}: {percent} % of the packets are lost"));
    }
    let links = views.values().flat_map(|view| &view.leader).flat_map(|leader| &leader.latency.links);
    let slow = links.filter(|link| link.is_slow && !health.lossy_links.contains_key(&link.node));
    let slow: BTreeMap<_, _> = slow.map(|link| (link.node, link)).collect();
    for (peer, link) in slow {
        let [now, usual] = [link.round_trip, link.usual].map(|time| time.0.div_ceil(1_000));
        found.add_for(peer, &kinds::SLOW_LINK, format!("slow link to {peer}: {now} ms, usually {usual} ms"));
    }
}

fn check_certificates(health: &NodeHealth, found: &mut Findings) {
    found.add_if(health.is_revoked, &kinds::CERTIFICATE_REVOKED, "its certificate is revoked, so its peers refuse it");
    let mut due = list(&health.certificate_due[..health.certificate_due.len().min(NAMED_CREDENTIALS)]);
    if health.certificate_due.len() > NAMED_CREDENTIALS {
        due += &format!(", and {} more are due", health.certificate_due.len() - NAMED_CREDENTIALS);
    }
    if health.certificate_expires == Some(0) {
        found.add(&kinds::CERTIFICATE_EXPIRED, format!("new connections fail: {due}"));
    } else {
        found.add_if(!due.is_empty(), &kinds::CERTIFICATE_DUE, &due);
    }
    if let Some(issuer) = &health.untrusted_https {
        let text = format!("applications that trust ca.pem refuse its HTTPS certificate, which is from {issuer}");
        found.add(&kinds::HTTPS_UNTRUSTED, text);
    }
    for (peer, why) in &health.refusals {
        found.add_for(*peer, &kinds::CERTIFICATE_REFUSED, format!("{peer} runs, but the link to it is refused: {why}"));
    }
}

/// Reports if the placement service is down. Its voters know that; other nodes decide by their links, in case all
/// voters are down.
fn check_placement(
    node: NodeId,
    map: &ClusterMap,
    health: &NodeHealth,
    views: &BTreeMap<GroupId, GroupView>,
    found: &mut Findings,
) {
    let Some(fact) = map.placement_group() else {
        let was_closed = map.groups.iter().any(|fact| !fact.is_data());
        return found.add_if(was_closed, &kinds::PLACEMENT_DOWN, "the cluster has no placement group");
    };
    let is_down = match views.get(&fact.group).and_then(|view| view.leader.as_ref()) {
        Some(leader) if fact.voters.contains(&node) => leader.no_quorum || !has_leader(leader),
        _ => {
            let reached = fact.voters.iter().filter(|voter| !health.links.contains(&(**voter, false)));
            !Quorum::new(fact.voters.len()).is_quorum(reached.count())
        }
    };
    found.group = Some(fact.group);
    found.add_if(is_down, &kinds::PLACEMENT_DOWN, "the placement group has no leader; requests are not affected");
}

fn check_group(node: NodeId, fact: &GroupFact, view: &GroupView, found: &mut Findings) {
    let (Some(leader), Some(replica)) = (&view.leader, &view.replica) else {
        return found.add(&kinds::GROUP_HANGS, "the group's thread does not respond");
    };
    // Learners and retired voters are not expected to vote, or to hear a leader.
    let is_voter = fact.voters.contains(&node);
    let sources = replica.claims.stopped_by();
    if !sources.is_empty() {
        let text = format!("stopped: the group went back in time, and lacks writes known to {}", list(&sources));
        found.add(&kinds::WRITES_LOST, text);
    } else if fact.format_version > replica.supported_format {
        let version = fact.format_version;
        let known = replica.supported_format;
        found.add(
            &kinds::LEVEL_UNKNOWN,
            format!("the group has format version {version}, but this build only supports {known}; not voting"),
        );
    } else if let Some(slot) = replica.quarantined {
        found.add(&kinds::QUARANTINED, format!("quarantined: the entry at slot {slot} panics, so it is not applied"));
    } else if is_voter && replica.foreign {
        found.add(&kinds::NOT_ADMITTED, "data directory not admitted (new, or an old copy), not voting");
    } else if is_voter && replica.maybe_truncated {
        found.add(&kinds::LOG_TAIL_LOST, "log tail may be lost, not voting");
    } else if is_voter && leader.no_quorum && fact.is_data() {
        found.add(&kinds::NO_QUORUM, "no quorum");
    } else if is_voter || fact.read_only.contains(&node) {
        found.add_if(fact.is_data() && !has_leader(leader), &kinds::NO_LEADER, "no leader");
    }

    check_old_copies(fact, leader, found);
    if !leader.forked.is_empty() {
        found.add(&kinds::LOG_FORKED, format!("the log contradicts that of {}", list(&leader.forked)));
    }
    if !leader.differ.is_empty() {
        found.add(&kinds::WRITING_STOPPED, format!("writing stopped: the state of {} differs", list(&leader.differ)));
    }
    if replica.lacks_space > 0 {
        let lacks = replica.lacks_space.div_ceil(1 << 20);
        found.add(
            &kinds::NO_ROOM_FOR_COPY,
            format!("not copying the group: needs at least {lacks} MiB more disk space"),
        );
    }
    if let Some(reason) = leader.lack_of_date() {
        found.add(&kinds::NO_DATE, reason);
    } else if let Some(text) = leader.clocks.as_deref().and_then(ClocksStatus::fault) {
        found.add(&kinds::WRONG_CLOCK, text);
    }
    if leader.phase == LeaderPhase::Serving {
        check_leader(fact, leader, view, found);
    }
}

/// Reports the voters that this node has found on old copies of their disks, which may include itself.
fn check_old_copies(fact: &GroupFact, leader: &LeaderStatus, found: &mut Findings) {
    let mut copies: BTreeSet<NodeId> = leader.old_copies.iter().copied().collect();
    if has_leader(leader) && Quorum::new(fact.voters.len()).is_quorum(copies.len()) {
        let nodes = list(&leader.old_copies);
        let text =
            format!("acknowledged writes may be lost: the group has continued on old copies of the disks of {nodes}");
        found.add(&kinds::OLD_DISKS_RESUMED, text);
        copies.clear();
    }
    // A dismissed voter cannot report itself while it is down, or if it is a witness.
    if leader.phase == LeaderPhase::Serving {
        let voters = leader.members.iter().flat_map(|members| &members.voters);
        copies.extend(voters.filter(|voter| voter.incarnation.is_vacant()).map(|voter| voter.node));
    }
    for peer in copies {
        found.add_for(peer, &kinds::OLD_DISK, format!("{peer} has started on an old copy of its disk, not voting"));
    }
}

fn check_leader(fact: &GroupFact, leader: &LeaderStatus, view: &GroupView, found: &mut Findings) {
    for follower in leader.followers.iter().filter(|follower| !fact.retired.contains(&follower.node)) {
        let peer = follower.node;
        if !follower.is_heard {
            found.add_for(peer, &kinds::MEMBER_DOWN, format!("{peer} does not respond"));
        } else if follower.votes && follower.lag > MAX_READY_LAG {
            found.add_for(peer, &kinds::MEMBER_LAGS, format!("{peer} is {} entries behind", follower.lag));
        }
    }
    let oldest = oldest_in_doubt(view);
    if oldest >= LONG_IN_DOUBT {
        found.add(&kinds::IN_DOUBT, format!("a transaction has been in doubt for {} s", oldest.0 / 1_000_000));
    }
    let is_stuck = |phase| matches!(phase, MovePhase::Waiting | MovePhase::DatesDiffer | MovePhase::Committed);
    let shards = view.moves.iter().filter(|status| is_stuck(status.phase)).map(|status| status.shard.to_string());
    let orders = view.account_moves.iter().filter(|order| is_stuck(order.progress.phase));
    let stuck: Vec<_> =
        shards.chain(orders.map(|order| format!("{} accounts to {}", order.accounts, order.progress.target))).collect();
    found.add_if(!stuck.is_empty(), &kinds::MOVE_STUCK, &format!("the move of {} cannot continue", list(&stuck)));
    if let Some(closing) = view.stuck_closings.first() {
        let text = format!("the closing of ledger {} cannot finish: {}", closing.ledger, closing.reason);
        found.add(&kinds::CLOSING_STUCK, text);
    }
}

fn check_memory(memory: &MemoryStatus, found: &mut Findings) {
    let used = memory.resident >> 20;
    let budget = memory.budget >> 20;
    if memory.is_full {
        found.add(&kinds::MEMORY_FULL, format!("its groups may refuse writes: {used} of {budget} MiB of memory used"));
    }
    if is_near_limit(memory.resident, memory.budget) {
        found.add(&kinds::MEMORY_LOW, format!("memory nearly full: {used} of {budget} MiB used"));
    } else if memory.budget < MemorySettings::RECOMMENDED {
        let least = MemorySettings::RECOMMENDED >> 20;
        found.add(&kinds::MEMORY_LOW, format!("only {budget} MiB of memory; a busy node needs {least}"));
    }
}

fn check_placer(view: &GroupView, found: &mut Findings) {
    for dead in view.placement.iter().flat_map(|page| &page.status.dead) {
        if let Some(text) = dead.dead_node_message() {
            // It concerns all groups of that node, and not the placement group.
            found.all.push(DetectedProblem { kind: &kinds::NODE_DEAD, group: None, peer: Some(dead.node), text });
        }
    }
    if let Some(event) = view.events.iter().flat_map(|page| &page.events).find(|event| event.is_stuck()) {
        found.add(&kinds::EVENT_STUCK, format!("event {} ({}) is stuck: {}", event.number, event.kind, event.detail));
    }
}

/// Reports a majority in one zone, unless there are fewer than three zones, where that is unavoidable.
fn check_zones(map: &ClusterMap, fact: &GroupFact, found: &mut Findings) {
    let zones = || map.present_nodes().filter_map(|node| node.zone.as_deref()).collect::<BTreeSet<_>>().len();
    if let Some(zone) = map.majority_zone(&fact.voters).filter(|_| zones() >= 3) {
        found.add(&kinds::ZONE_MAJORITY, format!("a majority of the voters is in zone {zone}"));
    }
}

/// Resources used to at least four fifths of `[limits]`: of those in force, or else of the lower ones that this node
/// would set as the leader, at the latest after a restart. Rejections are final, so the warning must come before the
/// limit drops.
fn near_limits(replica: &ReplicaStatus, own: Capacity) -> Option<String> {
    let used = &replica.used;
    let maximum = &replica.capacity;
    let HoldsStatus { open, limit, ledger } = *replica.holds;
    let holds = ledger.map_or("holds".to_owned(), |ledger| format!("holds (most are in ledger {ledger})"));
    let parts = [
        ("accounts", used.accounts, maximum.accounts, own.accounts),
        ("key_bytes", used.key_bytes, maximum.key_bytes, own.key_bytes),
        (&*holds, open, limit, own.holds),
    ];
    let text = |(name, used, maximum, own): (&str, u64, u64, u64)| {
        let limits = [(maximum, ""), (own.min(maximum), " once this node restarts or leads")];
        let (limit, when) = limits.into_iter().find(|(limit, _)| *limit > 0 && is_near_limit(used, *limit))?;
        Some(format!("{}% of [limits] {name}{when}", u128::from(used) * 100 / u128::from(limit)))
    };
    let LedgersStatus { with_accounts, with_closings } = *replica.ledgers;
    let ledgers = [(with_accounts, "accounts"), (with_closings, "closed periods")]
        .into_iter()
        .filter(|(used, _)| is_near_limit(*used, LEDGERS_LIMIT as u64))
        .map(|(used, what)| format!("{used} of {LEDGERS_LIMIT} ledgers with {what} (a fixed limit)"));
    let texts: Vec<String> = parts.into_iter().filter_map(text).chain(ledgers).collect();
    (!texts.is_empty()).then(|| list(&texts))
}

fn list(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
