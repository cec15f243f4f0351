//! Limits disk faults to those that the cluster guarantees to repair: every unit (a page of rows, an entry, or a
//! snapshot) keeps a good copy.
//!
//! Each fault records the most that its node may have lost. For each such unit, a full voter must *hold* it: it has the
//! unit on its disk, whether or not it restarts. A copy counts again when the damaged file is gone, which means that
//! its repair is durable. Wiped disks and changes of members have to leave a holder, too.
//!
//! Faults that may destroy a node's votes are limited to a minority, as in [`damage`]. A replica
//! is *in doubt* if its log may have lost its tail.

use std::ops::Range;

use drachma_ledger::snapshot::HistoryLog;
use drachma_ledger::wal::segment::SEGMENT_HEADER_BYTES;
use drachma_protocol::ids::{GroupId, NodeId, Slot};

use crate::disk::device::File;
use crate::disk::faults::{DiskFault, FaultEffect, FaultTarget, PossibleLoss, VoteRisk};
use crate::node::Node;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::faults::damage;

/// What a replica may lack.
#[derive(Debug, Default)]
struct MissingData {
    /// Ranges of rows, each with a slot by which the rows existed.
    rows: Vec<(HistoryLog, Range<u64>, Slot)>,
    entries: Vec<Range<Slot>>,
    /// The slot of its snapshot, if that is lost.
    state: Option<Slot>,
}

impl MissingData {
    fn on_node(host: &Node, group: GroupId) -> MissingData {
        let mut missing = MissingData::default();
        let start = host.disk.acknowledged(group).map_or(Slot(0), |state| state.start);
        for (_, fault) in host.disk_faults() {
            match fault.loss {
                PossibleLoss::Rows(owner, log, rows, slot) if owner == group => missing.rows.push((log, rows, slot)),
                PossibleLoss::Entries(all) => {
                    let own = all.into_iter().filter(|(owner, slots)| *owner == group && slots.end > start);
                    missing.entries.extend(own.map(|(_, slots)| slots.start.max(start)..slots.end));
                }
                PossibleLoss::State(owner, slot) if owner == group && slot >= start => missing.state = Some(slot),
                _ => {}
            }
        }
        missing.entries.extend(missing.state.map(|slot| Slot(0)..slot));
        missing
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.entries.is_empty()
    }

    fn spares_rows(&self, log: HistoryLog, rows: &Range<u64>) -> bool {
        self.state.is_none() && !self.rows.iter().any(|(own, lost, _)| *own == log && overlap(lost, rows))
    }

    fn spares_entries(&self, slots: &Range<Slot>) -> bool {
        !self.entries.iter().any(|lost| overlap(lost, slots))
    }
}

fn overlap<T: Ord>(one: &Range<T>, other: &Range<T>) -> bool {
    one.start < other.end && other.start < one.end
}

/// Whether a disk fault that was just added to a node is within the budget.
pub(crate) fn allows(ctx: &Context<'_>, cluster: &Cluster, node: usize, fault: &DiskFault) -> bool {
    let host = &cluster.nodes[node];
    let faults = cluster.nodes[node].disk_faults();
    let has =
        |wanted: &dyn Fn(&DiskFault) -> bool| faults.iter().any(|(_, other)| other.id != fault.id && wanted(other));
    // Promises have no copy on other nodes, so the end of the log must not be in doubt while one is damaged.
    let keeps_promises = match fault.loss {
        PossibleLoss::Promise => !is_doubtful(host) && !host.is_at_risk && !host.disk.device().may_tear(),
        _ => fault.risk == VoteRisk::None || !has(&|other| other.loss == PossibleLoss::Promise),
    };
    let keeps_votes = match fault.risk {
        VoteRisk::None => true,
        // An election may then need every replica.
        VoteRisk::Doubt => !damage::has_damaged_group(cluster, node),
        VoteRisk::Loss => {
            !host.is_at_risk && damage::may_damage(ctx, cluster, node) && is_detectable(host, fault, &faults)
        }
    };
    // The log of a node that is at risk gets no more damage: the last vote that it can recover may be older than it
    // seems.
    let is_log = matches!(fault.loss, PossibleLoss::Entries(_));
    let keeps_copies = || {
        cluster
            .memberships
            .open_groups()
            .filter(|membership| affects_group(fault, membership.id()))
            .all(|membership| keeps_copies(ctx, cluster, membership, None))
    };
    let keeps_node = fault.loss != PossibleLoss::Node && keeps_vote_bound(host, &faults);
    keeps_node && !(is_log && host.is_at_risk) && keeps_promises && keeps_votes && keeps_copies()
}

/// Whether the node can still recover a lower bound of its votes. That bound is stored twice: in the log's summary, and
/// in the base records at the beginning of the last segment. Without both, a log may have no record left.
fn keeps_vote_bound(host: &Node, faults: &[(FaultTarget, DiskFault)]) -> bool {
    let takes_bases = |(location, fault): &(FaultTarget, DiskFault)| {
        matches!(location, FaultTarget::File(File::Segment(segment)) if host.disk.is_last(*segment))
            && fault.effect.range(usize::MAX).start <= SEGMENT_HEADER_BYTES as usize
    };
    !(faults.iter().any(|(location, _)| *location == FaultTarget::File(File::Summary))
        && faults.iter().any(takes_bases))
}

/// Whether recovery can notice the fault. Writes after the last summary that vanish without a trace look like writes
/// never made.
fn is_detectable(host: &Node, fault: &DiskFault, faults: &[(FaultTarget, DiskFault)]) -> bool {
    let Some((location, _)) = faults.iter().find(|(_, other)| other.id == fault.id) else { return false };
    match (location, &fault.effect) {
        (FaultTarget::File(File::Segment(_)), FaultEffect::Bytes(at, bytes)) => {
            let mut after = host.disk.written(*location).into_iter().skip(at + bytes.len());
            bytes.last() != Some(&0) || after.any(|byte| byte != 0)
        }
        // An older summary makes older records the last ones.
        (_, FaultEffect::Stale(_)) => !faults.iter().any(|(_, other)| matches!(other.loss, PossibleLoss::Entries(_))),
        _ => true,
    }
}

fn affects_group(fault: &DiskFault, group: GroupId) -> bool {
    match &fault.loss {
        PossibleLoss::Rows(owner, ..) | PossibleLoss::State(owner, _) => *owner == group,
        PossibleLoss::Entries(all) => all.iter().any(|(owner, _)| *owner == group),
        PossibleLoss::Nothing | PossibleLoss::Promise | PossibleLoss::Node => false,
    }
}

/// Whether a node's replicas are in doubt, or may be after its next start.
pub(crate) fn is_doubtful(host: &Node) -> bool {
    host.disk.is_maybe_truncated() || host.disk_faults().iter().any(|(_, fault)| fault.risk > VoteRisk::None)
}

/// Whether one copy of a promise is damaged, so that a torn write could destroy the only other one.
pub(crate) fn has_single_promise(host: &Node) -> bool {
    host.disk_faults().iter().any(|(_, fault)| fault.loss == PossibleLoss::Promise)
}

/// Whether a replica of a group may need another one for a repair.
pub(crate) fn needs_peers(nodes: &Nodes, group: GroupId) -> bool {
    nodes.iter().any(|host| !MissingData::on_node(host, group).is_empty() || host.damage(group).open > 0)
}

/// Whether each unit that a replica of a group may lack has a holder, also without the node that is `gone`, and
/// whichever voters the group ends up with.
pub(crate) fn keeps_copies(ctx: &Context<'_>, cluster: &Cluster, group: &Membership, gone: Option<NodeId>) -> bool {
    let id = group.id();
    let hosts = cluster.nodes.iter().filter(|host| host.disk.incarnation(id).is_some());
    let replicas: Vec<_> = hosts.map(|host| (host, MissingData::on_node(host, id))).collect();
    let is_sound = |host: &Node| Some(host.id) != gone && !host.damaged && !host.is_at_risk && !host.lost;
    let is_full = |host: &Node| host.disk.incarnation(id).is_some_and(|replica| !replica.is_witness());
    let chosen = |host: &Node| host.disk.acknowledged(id).map_or(Slot(0), |state| state.chosen);
    let voters = group.voters();

    // `spares`: a replica's faults leave the unit alone. `has`: the replica has the unit in the first place.
    let is_held = |spares: &dyn Fn(&MissingData) -> bool, has: &dyn Fn(&Node, &MissingData) -> bool| {
        let may_hold = |host: &Node| is_sound(host) && is_full(host) && cluster.admits(id, host.id);
        let holders = replicas.iter().filter(|(host, missing)| may_hold(host) && spares(missing) && has(host, missing));
        let holders: Vec<_> = holders.map(|(host, _)| host.id).collect();
        // A full replica is only admitted once it has caught up, so it can take the place of a holder.
        let will_hold = |node: &NodeId| {
            let is_spared = replicas.iter().all(|(host, missing)| host.id != *node || spares(missing));
            is_spared && cluster.nodes.index_of(*node).is_some_and(|index| is_sound(&cluster.nodes[index]))
        };
        let is_exchange = |set: &[NodeId]| {
            let mut new = set.iter().filter(|node| !voters.contains(node));
            !ctx.swarm.witnesses && set.len() >= voters.len() && new.all(will_hold)
        };
        !holders.is_empty()
            && group.target_sets().all(|set| set.iter().any(|node| holders.contains(node)) || is_exchange(&set))
    };
    let has_rows = |(log, rows, slot): &(HistoryLog, Range<u64>, Slot)| {
        // Without a link it needs the log to get them back, and perhaps earlier rows to apply it.
        let has = |host: &Node, missing: &MissingData| {
            host.disk.links_rows(id, *log, rows.start) || (missing.is_empty() && chosen(host) >= *slot)
        };
        is_held(&|missing| missing.spares_rows(*log, rows), &has)
    };
    let has_entries =
        |slots: &Range<Slot>| is_held(&|missing| missing.spares_entries(slots), &|host, _| chosen(host) >= slots.end);
    replicas.iter().all(|(_, missing)| missing.rows.iter().all(has_rows) && missing.entries.iter().all(has_entries))
}
