//! Detects groups that have lost acknowledged writes. For each group, the backup stores a *mark*: a position that the
//! group's log has reached. If the log no longer includes that mark, the writer reports this to the group (a *claim*),
//! which then stops.
//!
//! A mark is only replaced by that of a log which includes it, or after an operator has dismissed it. So a cluster that
//! runs on old disks cannot erase the evidence in its backup.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::GroupId;
use drachma_protocol::log::claim::{Claim, ClaimSource};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::message::members::ClaimsCall;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, ReplicaStatus};

/// The time between two comparisons, and the timeout of their requests.
const PERIOD: Duration = Duration::from_secs(1);

/// The newest marks, shared by the writer and the task that renews them.
#[derive(Clone, Default)]
pub(crate) struct LogMarks(Arc<Mutex<BTreeMap<GroupId, LogMark>>>);

impl LogMarks {
    pub(crate) fn new(stored: &[(GroupId, LogMark)]) -> LogMarks {
        LogMarks(Arc::new(Mutex::new(stored.iter().copied().collect())))
    }

    pub(crate) fn to_vec(&self) -> Vec<(GroupId, LogMark)> {
        self.lock().iter().map(|(group, mark)| (*group, *mark)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, LogMark>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares until a group has confirmed a loss.
    pub(crate) async fn watch(&self, client: &Client) {
        loop {
            tokio::time::sleep(PERIOD).await;
            if self.compare(client).await {
                return;
            }
        }
    }

    /// Compares the marks with the voters' logs. A mark that some log includes is advanced, and any other is reported
    /// to its group as a claim. Returns whether a group has confirmed that it lacks one. The client's user must be an
    /// operator.
    pub(crate) async fn compare(&self, client: &Client) -> bool {
        let mut calls = Vec::new();
        for group in client.map().groups {
            let full = group.nodes.iter().filter(|node| !group.witnesses.contains(node));
            calls.extend(full.map(|node| (*node, group.group, OperatorCall::ReplicaStatus(NoArguments {}))));
        }
        let answers = client.operators(calls.clone(), PERIOD).await;

        let mut unmet = self.lock().clone();
        let mut reached = Vec::new();
        let mut is_lost = false;
        for ((node, group, _), answer) in calls.into_iter().zip(answers) {
            let Ok(OperatorAnswer::ReplicaStatus(status)) = answer else { continue };
            reached.push((node, group));
            // Ignore a mark that an operator has dismissed, since a voter may have forged it. Whether the backup can
            // continue then depends only on the comparison of the change stream.
            let dismissed = status.claims.dismissed_marks();
            let known =
                self.lock().get(&group).copied().filter(|known| !dismissed.iter().any(|mark| mark.includes(*known)));
            if let Some(known) = known.filter(|known| !status.lineage.has(status.applied, *known)) {
                is_lost |= has_lost(&status, known);
            } else if let Some(mark) = status.lineage.mark(status.applied) {
                self.lock().insert(group, status.lineage.last_write(mark));
                unmet.remove(&group);
            }
        }

        let claims = reached.into_iter().filter_map(|(node, group)| {
            let call = ClaimsCall { of_backup: Some(*unmet.get(&group)?), ..ClaimsCall::default() };
            Some((node, group, OperatorCall::Claims(call)))
        });
        client.operators(claims.collect(), PERIOD).await;
        is_lost
    }
}

/// Whether a replica knows that its group lacks the entries of a backup's mark.
fn has_lost(status: &ReplicaStatus, mark: LogMark) -> bool {
    let is_own = |claim: &&Claim| claim.source == ClaimSource::BACKUP && claim.mark.includes(mark);
    // The claim of another backup may reach further, while this replica only lags behind this one's mark.
    let is_lacked = |claim: &Claim| claim.mark == mark || status.lineage.contradicts(status.applied, mark);
    status.claims.open().filter(is_own).any(|claim| claim.is_confirmed && is_lacked(claim))
}
