//! Audits a cluster's consistency across all replicas.
//!
//! First, all replicas must reach the same position: the totals of all replicas are requested until two rounds are
//! equal and no transaction is in progress, or until the timeout. What two equal rounds have returned was true at every
//! moment between them, so the sums over all groups form a consistent cut. Then:
//!
//! - Replicas at the same position must have the same digest, and each must conserve money: debits minus credits are
//!   what was sent to other groups minus what was received, modulo 2^128. Over all groups these cancel out.
//! - The postings of each replica are compared with those of a reference (a replica that most others agree with) by
//!   digests of ranges. From the first different range on, the postings themselves are compared, and missing, duplicate
//!   and different ones are reported. The accounts of a replica with a different digest are recomputed from its
//!   postings.
//! - Every transfer that was answered `committed` must be known as committed by every replica of its debit account's
//!   group. The credit account's group records the outcome, too, but a move takes outcomes along only with the debit
//!   account. So that group is checked only if no move has affected it, or none has affected the shards of the two
//!   accounts.
//! - If there are at most [`MATCH_LIMIT`] postings, or if the sums do not agree, the postings of all groups are
//!   matched: nothing twice, and both sides of every transfer. With more postings, the counts and sums must suffice,
//!   and a finding says so.
//!
//! All this counts only if each shard and each account is in exactly one group, and none moves meanwhile. Otherwise the
//! audit begins again.
//!
//! Replicas that have all lost the same writes agree with each other, so the audit also asks whether a group has
//! stopped, or may have lost data. Last, it recomputes the totals that closings keep.
//!
//! The verdict is `incomplete` if something could not be checked, and `violated` if something is wrong.

mod closings;
mod fetch;
mod findings;
mod placement;
mod postings;
mod report;
#[cfg(test)]
mod tests;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{Epoch, GroupId, NodeId, TxnId};
use drachma_protocol::message::client::MapDone;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, Totals};
use drachma_protocol::model::{Outcome, PostedTransfer, Transfer};
use drachma_protocol::progress::fraction;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub use fetch::{ReplicaError, ReplicaReader};
pub use postings::OpeningBalances;
pub use report::{AuditReport, AuditVerdict, FINDINGS_LIMIT};

use crate::Admin;
use crate::health::ProblemReports;
use crate::names::{self, AccountNames};
use findings::AuditFindings;
use placement::Placement;
use postings::{Comparison, PostingMatcher, RecomputedTotals};
use totals::GroupView;

/// Maximum number of postings that are matched individually between groups.
pub const MATCH_LIMIT: u64 = 200_000;
/// The higher limit that applies if the sums do not agree. More postings would not fit in memory.
const MISMATCH_SEARCH_LIMIT: u64 = 10_000_000;
/// Number of acknowledged transfers per request: a replica does nothing else while it reads their rows.
pub(crate) const OUTCOMES_PER_REQUEST: usize = 512;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the replicas may take without getting closer to the same position.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of times that the audit begins, if shards or accounts move meanwhile.
const MAX_PASSES: u32 = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// Audits every replica that has state: voters and read-only members, but not witnesses or learners.
///
/// Without the `opening` balances, accounts are not recomputed. `acknowledged` are transfers that were answered
/// `committed`. The audit stops waiting for the replicas to reach the same position if they get no closer within
/// `settle`.
pub async fn audit(
    client: &Client,
    opening: Option<OpeningBalances>,
    acknowledged: impl Iterator<Item = Transfer>,
    settle: Duration,
) -> AuditReport {
    audit_with_progress(client, opening, acknowledged, settle, &AuditProgress::default()).await
}

/// How many postings an audit has compared, counted on each replica.
#[derive(Debug, Default)]
pub struct AuditProgress {
    compared: AtomicU64,
    total: AtomicU64,
}

impl AuditProgress {
    /// The completed fraction, while the audit compares postings. [`Client::report_progress`] has that of closings.
    pub fn postings(&self) -> Option<f64> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| fraction(self.compared.load(Ordering::Relaxed), total))
    }

    fn reset(&self, total: u64) {
        self.compared.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    fn add(&self, rows: u32) {
        self.compared.fetch_add(rows.into(), Ordering::Relaxed);
    }
}

/// Like [`audit`], and keeps `progress` up to date.
pub async fn audit_with_progress(
    client: &Client,
    opening: Option<OpeningBalances>,
    acknowledged: impl Iterator<Item = Transfer>,
    settle: Duration,
    progress: &AuditProgress,
) -> AuditReport {
    let reader = ReplicaReader::new(client.clone(), RESPONSE_TIMEOUT);
    let audit = Audit { reader, map: client.map(), opening, progress };
    let mut passes = 1;
    let (round, mut findings) = loop {
        let round = audit.settle(settle).await;
        let findings = audit.check(&round).await;
        let Some(group) = audit.moved_since(&round).await else { break (round, findings) };
        if passes == MAX_PASSES {
            let mut findings = AuditFindings::default();
            findings.report.incomplete(keeps_moving(group));
            totals::check(&round.groups, false, &mut findings.report);
            break (round, findings);
        }
        passes += 1;
    };
    check_problems(client, &round.groups, &mut findings.report).await;
    audit.check_acknowledged(round, acknowledged, settle, &mut findings).await;
    Box::pin(closings::check(client, &mut findings.report)).await;
    let mut report = findings.finish();
    Box::pin(add_names(client, &mut report)).await;
    report
}

/// Adds the names of the accounts that the findings mention.
async fn add_names(client: &Client, report: &mut AuditReport) {
    let accounts: Vec<_> = report.findings.iter().flat_map(|finding| names::accounts_in(finding)).collect();
    let names = AccountNames::of(&Admin::new(client.clone(), RESPONSE_TIMEOUT), accounts).await;
    for finding in &mut report.findings {
        *finding = names.annotate(finding);
    }
}

/// Reports the groups that their own nodes know to be wrong.
async fn check_problems(client: &Client, groups: &[GroupView], report: &mut AuditReport) {
    let admin = Admin::new(client.clone(), SETTLE_TIMEOUT);
    let nodes: BTreeSet<NodeId> = groups.iter().flat_map(|view| view.responding()).map(|(node, _)| node).collect();
    let problems = ProblemReports::fetch_from(&admin, nodes.into_iter().collect()).await;
    for view in groups.iter().filter(|view| view.reference().is_some()) {
        let group = view.group;
        let targets: Vec<_> = view.responding().map(|(node, _)| (node, group)).collect();
        let (replica_answers, leader_answers) = tokio::join!(
            admin.ask_replicas(&targets, OperatorCall::ReplicaStatus(NoArguments {})),
            admin.ask_replicas(&targets, OperatorCall::LeaderStatus(NoArguments {}))
        );
        let mut replicas = Vec::new();
        let mut leaders = Vec::new();
        for answer in replica_answers.into_iter().chain(leader_answers).flatten() {
            match answer {
                OperatorAnswer::ReplicaStatus(status) => replicas.push(*status),
                OperatorAnswer::LeaderStatus(status) => leaders.push(status),
                _ => {}
            }
        }
        let finding = |text: &str| format!("{group}: {text}; follow docs/operations/runbook.md#data-at-risk");
        if replicas.iter().any(|replica| !replica.claims.stopped_by().is_empty()) {
            report.violated(finding("the group has lost acknowledged writes"));
        } else if leaders.iter().any(|leader| !leader.differ.is_empty()) {
            report.violated(finding("the group has stopped because its replicas differ"));
        } else if leaders.iter().any(|leader| !leader.forked.is_empty()) {
            // A fork alone does not prove that an acknowledged write is lost.
            report.incomplete(finding("the replicas' logs contradict each other"));
        } else {
            for text in problems.possible_losses(group) {
                report.incomplete(finding(text));
            }
        }
        if replicas.is_empty() || leaders.is_empty() {
            report.incomplete(format!("{group}: no replica has reported whether the group is stopped"));
        }
    }
}

/// One replica's response about some of the transfers in a batch.
struct ReplicaOutcomes {
    group: GroupId,
    node: NodeId,
    /// The positions in the batch of the transfers that the replica was asked about.
    indexes: Vec<usize>,
    /// The outcome of each of these transfers; `None` if the replica does not know it.
    outcomes: Result<Vec<Option<Outcome>>, ReplicaError>,
}

fn keeps_moving(group: GroupId) -> String {
    format!("{group}: shards or accounts keep moving; audit when the moves have ended")
}

fn no_response(error: &ReplicaError) -> String {
    format!("{}: {} does not respond: {}", error.group, error.node, error.reason)
}

/// A replica that has restarted since it reported its totals may not have applied all its postings again.
fn fewer_postings(node: NodeId, group: GroupId, read: u64, reported: u64) -> ReplicaError {
    ReplicaError { node, group, reason: format!("it returned only {read} of its {reported} postings") }
}

/// Consecutive postings of a replica.
#[derive(Clone, Copy)]
struct PostingRange {
    from: u64,
    rows: u32,
    digest: u128,
}

struct Audit<'a> {
    progress: &'a AuditProgress,
    reader: ReplicaReader,
    map: MapDone,
    opening: Option<OpeningBalances>,
}

/// The last round of requests for totals.
struct Round {
    groups: Vec<GroupView>,
    /// Whether the round before was the same.
    is_stable: bool,
    placement: Placement,
}

impl Audit<'_> {
    /// Checks everything but the acknowledged transfers.
    async fn check(&self, Round { groups, is_stable, placement }: &Round) -> AuditFindings {
        let mut findings = AuditFindings::default();
        // The totals of a single group are always those of one moment.
        let is_cut = placement.is_consistent() && (*is_stable || groups.len() == 1);
        placement.check(*is_stable && totals::is_quiet(groups), &mut findings.report);
        if !placement.is_consistent() && totals::is_quiet(groups) {
            findings.report.skipped("not every group has listed its shards");
        }
        totals::check(groups, is_cut, &mut findings.report);
        let postings = groups.iter().flat_map(|view| view.responding()).map(|(_, totals)| totals.posted);
        self.progress.reset(postings.fold(0, u64::saturating_add));
        for group in groups {
            if let Err(error) = self.compare_group(group, &mut findings).await {
                findings.report.incomplete(no_response(&error));
            }
        }
        self.progress.reset(0);
        if !is_cut || !totals::is_quiet(groups) {
            findings.report.skipped("the groups did not come to rest, so their postings were not matched");
        } else if let Err(error) = self.match_groups(groups, &mut findings).await {
            findings.report.incomplete(no_response(&error));
        }
        findings
    }

    /// The shards of the reference of each group, when it reported these totals.
    async fn placement(&self, groups: &[GroupView]) -> Placement {
        let mut listed = Vec::new();
        for view in groups {
            let page = match view.reference() {
                Some((node, totals)) => self.reader.shard_listing(node, view.group, totals.epoch).await,
                None => None,
            };
            listed.push((view.group, page));
        }
        Placement::new(&self.map.map, listed)
    }

    /// A group that has got or lost a shard or an account since a round.
    async fn moved_since(&self, round: &Round) -> Option<GroupId> {
        for view in &round.groups {
            for (node, totals) in view.responding() {
                if self.reader.shards(node, view.group).await.is_ok_and(|page| page.map.epoch != totals.epoch) {
                    return Some(view.group);
                }
            }
        }
        None
    }

    /// Requests the totals of all replicas, until two rounds are equal and no transaction is in progress. The timeout
    /// begins again whenever the lag shrinks, so that a replica that is far behind gets the time it needs.
    async fn settle(&self, timeout: Duration) -> Round {
        let mut deadline = Instant::now() + timeout;
        let mut least_lag = u64::MAX;
        let mut last: Option<Vec<GroupView>> = None;
        loop {
            let groups = self.reader.totals(&self.reader.groups().await).await;
            let lag = groups.iter().map(GroupView::lag).sum();
            // The lag of a group without any response is unknown.
            if lag < least_lag && groups.iter().all(|group| group.responding().next().is_some()) {
                deadline = Instant::now() + timeout;
                least_lag = lag;
            }
            let is_stable = last.as_ref() == Some(&groups);
            let has_timed_out = Instant::now() >= deadline;
            if (is_stable && totals::is_quiet(&groups)) || has_timed_out {
                let placement = self.placement(&groups).await;
                if placement.is_consistent() || has_timed_out {
                    return Round { groups, is_stable, placement };
                }
            }
            last = Some(groups);
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Compares the postings of a group's replicas, and recomputes the accounts of those that differ.
    async fn compare_group(&self, view: &GroupView, findings: &mut AuditFindings) -> Result<(), ReplicaError> {
        let Some((reference, expected)) = view.reference() else { return Ok(()) };
        let ranges = self.ranges(reference, view.group, expected.posted).await?;
        let mut suspects = BTreeSet::new();
        for (node, totals) in view.responding().filter(|(node, _)| *node != reference) {
            let same = totals.applied == expected.applied && totals.digest == expected.digest;
            let from = self.first_difference(node, view.group, &ranges, totals, expected).await?;
            match from {
                Some(from) if totals.applied == expected.applied => {
                    let reference_postings = from..expected.posted;
                    self.report_differences(
                        view.group,
                        reference,
                        reference_postings,
                        node,
                        from..totals.posted,
                        findings,
                    )
                    .await?;
                }
                // Postings that a lagging replica has not applied yet are not missing.
                Some(from) => findings.report.violated(format!(
                    "{}: the postings of {node} differ from those of {reference} from number {from} on",
                    view.group
                )),
                None => {}
            }
            // Either of the two may be wrong, so the accounts of both are recomputed.
            if from.is_some() || (totals.applied == expected.applied && !same) {
                suspects.extend([reference, node]);
            }
        }
        for node in suspects {
            self.recompute(node, view.group, findings).await?;
        }
        Ok(())
    }

    /// The digests of the reference's first `total` postings.
    async fn ranges(&self, node: NodeId, group: GroupId, total: u64) -> Result<Vec<PostingRange>, ReplicaError> {
        let mut ranges = Vec::new();
        let mut from = 0;
        while from < total {
            let limit = u32::try_from(total - from).unwrap_or(u32::MAX).min(POSTINGS_PER_RANGE);
            let digest = self.reader.digest(node, group, from, limit).await?;
            let rows = u32::try_from(digest.rows).unwrap_or(u32::MAX).min(limit);
            if rows == 0 {
                return Err(fewer_postings(node, group, from, total));
            }
            ranges.push(PostingRange { from, rows, digest: digest.digest });
            from += u64::from(rows);
            self.progress.add(rows);
        }
        Ok(ranges)
    }

    /// The index from which the postings of a replica differ from the reference's. A lagging replica has a shorter
    /// list.
    async fn first_difference(
        &self,
        node: NodeId,
        group: GroupId,
        ranges: &[PostingRange],
        totals: &Totals,
        expected: &Totals,
    ) -> Result<Option<u64>, ReplicaError> {
        if totals.applied != expected.applied && totals.epoch != expected.epoch {
            // Only one of the two has applied a move, which adds or removes postings, so their lists are not
            // comparable.
            return Ok(None);
        }
        for PostingRange { from, rows, digest } in ranges.iter().copied() {
            let end = from + u64::from(rows);
            if totals.posted < end && totals.applied < expected.applied {
                return Ok(None);
            }
            let found = self.reader.digest(node, group, from, rows).await?;
            self.progress.add(rows);
            if found.rows != u64::from(rows) || found.digest != digest {
                return Ok(Some(from));
            }
        }
        // The ranges cover only the postings of the reference, so the replica may still have further ones.
        let longer = totals.applied == expected.applied && totals.posted != expected.posted;
        Ok(longer.then_some(expected.posted.min(totals.posted)))
    }

    /// Reports the postings in these ranges that only one of two replicas at the same position has.
    async fn report_differences(
        &self,
        group: GroupId,
        reference: NodeId,
        mut unread: Range<u64>,
        other: NodeId,
        mut other_unread: Range<u64>,
        findings: &mut AuditFindings,
    ) -> Result<(), ReplicaError> {
        let mut comparison = Comparison::default();
        let start = unread.start;
        loop {
            let (rows, next) = self.reader.posted(reference, group, unread.clone()).await?;
            let (others, other_next) = self.reader.posted(other, group, other_unread.clone()).await?;
            if (next, other_next) == (unread.start, other_unread.start) {
                break;
            }
            unread.start = next;
            other_unread.start = other_next;
            for row in rows {
                comparison.add_reference(row);
            }
            for row in others {
                comparison.add_other(row);
            }
            // The differences of a whole history would not fit in memory.
            if comparison.unmatched() > MATCH_LIMIT {
                findings.report.violated(format!(
                    "{group}: more than {MATCH_LIMIT} postings of {other} differ from those of {reference}, from \
                     number {start} on"
                ));
                return Ok(());
            }
        }
        let differences = comparison.differences();
        if differences.is_empty() {
            findings.report.violated(format!(
                "{group}: {other} has posted the same transfers as {reference}, but from number {start} on in a \
                 different order or at different times"
            ));
        }
        findings.add_differences(group, reference, other, differences);
        Ok(())
    }

    async fn recompute(&self, node: NodeId, group: GroupId, findings: &mut AuditFindings) -> Result<(), ReplicaError> {
        let Some(opening) = self.opening else { return Ok(()) };
        let mut recomputed = RecomputedTotals::default();
        let end = self.each_posting(node, group, u64::MAX, |row| recomputed.add(&row)).await?;
        let changed = self.reader.changed_accounts(node, group).await?;
        // The accounts were read after the postings, so they are comparable only if no posting has been added since.
        if self.reader.digest(node, group, end, 1).await?.rows > 0 {
            findings.report.incomplete(format!("{group}: {node} kept posting, so its accounts were not recomputed"));
            return Ok(());
        }
        for contradiction in recomputed.contradictions(opening, &changed) {
            findings.report.violated(format!("{group}: {node}: {contradiction}"));
        }
        Ok(())
    }

    /// Visits the postings before the position `end`, and returns the position after the last one.
    async fn each_posting(
        &self,
        node: NodeId,
        group: GroupId,
        end: u64,
        mut visit: impl FnMut(PostedTransfer),
    ) -> Result<u64, ReplicaError> {
        let mut from = 0;
        loop {
            let (rows, next) = self.reader.posted(node, group, from..end).await?;
            if next == from {
                return Ok(from);
            }
            from = next;
            for row in rows {
                visit(row);
            }
        }
    }

    /// Matches the postings of all groups with each other. Their totals must be of one moment without transactions in
    /// progress. Later postings are left out, because a group that is read earlier would lack their other sides.
    async fn match_groups(&self, groups: &[GroupView], findings: &mut AuditFindings) -> Result<(), ReplicaError> {
        let total: u64 = groups.iter().filter_map(GroupView::reference).map(|(_, totals)| totals.posted).sum();
        let limit = if totals::sums_differ(groups) { MISMATCH_SEARCH_LIMIT } else { MATCH_LIMIT };
        if total > limit {
            findings.report.add_finding(format!(
                "{total} postings are too many to match one by one, so only their digests and sums were compared"
            ));
            return Ok(());
        }
        let mut matcher = PostingMatcher::default();
        for view in groups {
            let Some((node, totals)) = view.reference() else { continue };
            let read = self.each_posting(node, view.group, totals.posted, |row| matcher.add(view.group, row)).await?;
            if read < totals.posted {
                return Err(fewer_postings(node, view.group, read, totals.posted));
            }
        }
        matcher.report(findings);
        Ok(())
    }

    /// Checks that every replica that must have an acknowledged transfer has it.
    async fn check_acknowledged(
        &self,
        mut round: Round,
        mut acknowledged: impl Iterator<Item = Transfer>,
        settle: Duration,
        findings: &mut AuditFindings,
    ) {
        let mut passes = 1;
        loop {
            let batch: Vec<Transfer> = acknowledged.by_ref().take(OUTCOMES_PER_REQUEST).collect();
            if batch.is_empty() {
                return;
            }
            let answers = loop {
                let answers = self.outcomes(&round, &batch).await;
                // A group forgets the ids of a shard or account that leaves.
                let lacks_outcome = answers
                    .iter()
                    .any(|answer| answer.outcomes.as_ref().is_ok_and(|outcomes| outcomes.contains(&None)));
                let moved = if lacks_outcome { self.moved_since(&round).await } else { None };
                let Some(group) = moved else { break answers };
                if passes == MAX_PASSES {
                    return findings.report.incomplete(keeps_moving(group));
                }
                round = self.settle(settle).await;
                passes += 1;
                // The rest of the report rests on an earlier round, so a replica that is missing from this one would be
                // skipped without a finding.
                let is_silent = |view: &GroupView| view.responding().count() < view.replicas.len();
                if !round.placement.is_consistent() || round.groups.iter().any(is_silent) {
                    return findings.report.incomplete(keeps_moving(group));
                }
            };
            let mut checked = BTreeSet::new();
            for ReplicaOutcomes { group, node, indexes, outcomes } in answers {
                match outcomes {
                    Ok(outcomes) => {
                        checked.extend(indexes.iter().copied());
                        let found = indexes.into_iter().zip(outcomes);
                        findings.check_outcomes(group, node, &batch, found);
                    }
                    Err(error) => findings.report.incomplete(no_response(&error)),
                }
            }
            findings.report.acknowledged += checked.len() as u64;
            if checked.len() < batch.len() {
                findings.report.skipped("no group has the accounts of some acknowledged transfers");
            }
        }
    }

    /// Asks for the outcomes of a batch, all replicas in parallel.
    async fn outcomes(&self, round: &Round, batch: &[Transfer]) -> Vec<ReplicaOutcomes> {
        let mut requests = JoinSet::new();
        let by_group = Self::indexes_by_group(round, batch);
        let replicas = round.groups.iter().flat_map(|view| view.responding().map(|(node, _)| (view.group, node)));
        for (group, node) in replicas {
            let Some(indexes) = by_group.get(&group).cloned() else { continue };
            let ids = indexes.iter().map(|index| TxnId::from(&batch[*index])).collect();
            let reader = self.reader.clone();
            requests.spawn(async move {
                let outcomes = reader.outcomes(node, group, ids).await;
                ReplicaOutcomes { group, node, indexes, outcomes }
            });
        }
        requests.join_all().await
    }

    /// The positions in a batch of the transfers that each group must know.
    fn indexes_by_group(round: &Round, batch: &[Transfer]) -> BTreeMap<GroupId, Vec<usize>> {
        let mut indexes: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        // The credit account's group keeps an outcome only if no move can have taken the account elsewhere.
        let is_unmoved = |view: &&GroupView| view.responding().all(|(_, totals)| totals.epoch == Epoch(1));
        let unmoved: BTreeSet<GroupId> = round.groups.iter().filter(is_unmoved).map(|view| view.group).collect();
        let groups_of = |account| round.placement.groups_of(account).iter().copied();
        for (index, transfer) in batch.iter().enumerate() {
            let has_stayed =
                round.placement.has_never_moved(transfer.debit) && round.placement.has_never_moved(transfer.credit);
            let of_credit = groups_of(transfer.credit).filter(|group| has_stayed || unmoved.contains(group));
            let owners: BTreeSet<GroupId> = groups_of(transfer.debit).chain(of_credit).collect();
            for group in owners {
                indexes.entry(group).or_default().push(index);
            }
        }
        indexes
    }
}

/// Postings per range; a node may return fewer.
const POSTINGS_PER_RANGE: u32 = 65_536;
