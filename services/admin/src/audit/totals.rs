//! Checks the totals reported by the replicas. Has no I/O.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{LedgerTotals, Totals};

use super::report::AuditReport;

/// One replica's totals; nothing if it did not respond.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ReplicaView {
    pub(super) node: NodeId,
    pub(super) totals: Option<Totals>,
}

/// A group with the totals of its replicas.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct GroupView {
    pub(super) group: GroupId,
    pub(super) replicas: Vec<ReplicaView>,
}

impl GroupView {
    /// The replicas that responded.
    pub(super) fn responding(&self) -> impl Iterator<Item = (NodeId, &Totals)> {
        self.replicas.iter().filter_map(|replica| Some((replica.node, replica.totals.as_ref()?)))
    }

    /// The sum over all replicas of the entries that they have not applied yet but another one has.
    pub(super) fn lag(&self) -> u64 {
        let most = self.responding().map(|(_, totals)| totals.applied.0).max().unwrap_or_default();
        self.responding().map(|(_, totals)| most - totals.applied.0).sum()
    }

    /// The replica that the others are compared with: one that the most others agree with; among those the one that has
    /// applied the most, then the first.
    pub(super) fn reference(&self) -> Option<(NodeId, &Totals)> {
        let alike = |totals: &Totals| {
            self.responding()
                .filter(|(_, other)| (other.applied, other.digest) == (totals.applied, totals.digest))
                .count()
        };
        self.responding().max_by_key(|(node, totals)| (alike(totals), totals.applied, std::cmp::Reverse(*node)))
    }

    /// Whether every replica responded, all at the same position, with no transaction in progress.
    fn is_quiet(&self) -> bool {
        let idle = |totals: &Totals| totals.in_doubt == 0 && totals.waiting == 0;
        let first = self.responding().next().map(|(_, totals)| totals.applied);
        self.responding().count() == self.replicas.len()
            && self.responding().all(|(_, totals)| Some(totals.applied) == first && idle(totals))
    }
}

/// Whether in every group all replicas responded, at the same position, with no transaction in progress.
pub(super) fn is_quiet(groups: &[GroupView]) -> bool {
    groups.iter().all(GroupView::is_quiet)
}

/// Checks each group, and all of them together if they did not change during the requests (`is_stable`); otherwise
/// their sums belong to different moments.
pub(super) fn check(groups: &[GroupView], is_stable: bool, report: &mut AuditReport) {
    for group in groups {
        report.replicas += group.responding().count() as u64;
        check_visibility(group, report);
        check_digests(group, report);
        for (node, totals) in group.responding() {
            check_replica(group.group, node, totals, report);
        }
        let in_doubt = group.responding().map(|(_, totals)| totals.in_doubt).max().unwrap_or(0);
        if in_doubt > 0 {
            report.in_doubt += in_doubt;
            report.incomplete(format!("{}: {} in doubt", group.group, transactions_are(in_doubt)));
        }
        let waiting = group.responding().map(|(_, totals)| totals.waiting).max().unwrap_or(0);
        if waiting > 0 && in_doubt == 0 {
            report.incomplete(format!("{}: {} waiting to be prepared", group.group, transactions_are(waiting)));
        }
    }
    if is_stable {
        check_sums(groups, report);
    } else {
        report.skipped("the groups kept changing, so their sums were not compared");
    }
}

fn transactions_are(count: u64) -> String {
    if count == 1 { "1 transaction is".to_owned() } else { format!("{count} transactions are") }
}

fn check_visibility(group: &GroupView, report: &mut AuditReport) {
    for replica in group.replicas.iter().filter(|replica| replica.totals.is_none()) {
        report.incomplete(format!("{}: {} does not respond", group.group, replica.node));
    }
    let positions: BTreeMap<_, Vec<String>> =
        group.responding().fold(BTreeMap::new(), |mut positions, (node, totals)| {
            positions.entry(totals.applied).or_insert_with(Vec::new).push(node.to_string());
            positions
        });
    if positions.len() > 1 {
        let list: Vec<String> = positions.iter().map(|(at, nodes)| format!("{} at {at}", nodes.join(", "))).collect();
        report.incomplete(format!("{}: the replicas are at different positions: {}", group.group, list.join("; ")));
    }
}

/// Replicas at the same position must have the same state.
fn check_digests(group: &GroupView, report: &mut AuditReport) {
    let Some((reference, expected)) = group.reference() else { return };
    for (node, totals) in group.responding() {
        if totals.applied == expected.applied && totals.digest != expected.digest {
            report.violated(format!(
                "{}: {node} differs from {reference} after {} entries: digest {:032x}, not {:032x}",
                group.group, totals.applied, totals.digest, expected.digest
            ));
        }
    }
}

fn check_replica(group: GroupId, node: NodeId, totals: &Totals, report: &mut AuditReport) {
    if totals.reserved_moved > 0 {
        report.conserved = Some(false);
        report.violated(format!(
            "{group}: {node} has moved money to or from {} reserved accounts, which only owe the opening balances",
            totals.reserved_moved
        ));
    }
    for ledger in &totals.ledgers {
        let LedgerTotals { ledger, debits, credits, sent, received, .. } = *ledger;
        if debits.wrapping_sub(credits) != sent.wrapping_sub(received) {
            report.conserved = Some(false);
            report.violated(format!(
                "{group}: {node} does not conserve ledger {ledger}: debits {debits} less credits {credits} is not \
                 sent {sent} less received {received}"
            ));
        }
    }
}

/// Everything sent must have been received, if all groups responded and no transaction between them is in progress.
fn check_sums(groups: &[GroupView], report: &mut AuditReport) {
    if !has_sums(groups) {
        return report.skipped("not every group has final sums, so they were not compared");
    }
    for (ledger, (sent, received)) in sums(groups) {
        if sent != received {
            report.conserved = Some(false);
            report.violated(format!("ledger {ledger}: {sent} were sent between groups, but {received} were received"));
        }
    }
    let pending = sums_of(groups, |ledger| (ledger.debits_pending, ledger.credits_pending));
    for (ledger, (debits, credits)) in pending.into_iter().filter(|(_, (debits, credits))| debits != credits) {
        report.conserved = Some(false);
        report.violated(format!("ledger {ledger}: {debits} are pending as debits, but {credits} as credits"));
    }
}

/// Whether the sums over all groups are meaningful. A decided transaction that is not applied everywhere is in doubt at
/// a participant; a record that a coordinator has not forgotten yet changes no balance any more.
fn has_sums(groups: &[GroupView]) -> bool {
    groups.iter().all(|group| group.reference().is_some_and(|(_, totals)| totals.in_doubt == 0))
}

/// Whether received and sent amounts differ, if that can be determined.
pub(super) fn sums_differ(groups: &[GroupView]) -> bool {
    has_sums(groups) && sums(groups).values().any(|(sent, received)| sent != received)
}

fn sums(groups: &[GroupView]) -> BTreeMap<u32, (u128, u128)> {
    sums_of(groups, |ledger| (ledger.sent, ledger.received))
}

/// Two sums by ledger over all groups, modulo 2^128.
fn sums_of(groups: &[GroupView], amounts_of: impl Fn(&LedgerTotals) -> (u128, u128)) -> BTreeMap<u32, (u128, u128)> {
    let mut sums: BTreeMap<u32, (u128, u128)> = BTreeMap::new();
    for (_, totals) in groups.iter().filter_map(GroupView::reference) {
        for ledger in &totals.ledgers {
            let (left, right) = sums.entry(ledger.ledger).or_default();
            let (more_left, more_right) = amounts_of(ledger);
            *left = left.wrapping_add(more_left);
            *right = right.wrapping_add(more_right);
        }
    }
    sums
}
