//! Detects groups that have lost acknowledged writes. For each group, the backup stores a *mark*: a position that the
//! group's log has reached. If the log no longer includes that mark, the writer reports this to the group (a *claim*),
//! which then stops. A group believes an operator. Any other writer shows each voter the [proof](MarkProof) that this
//! voter has given it.
//!
//! A mark is only replaced by that of a log which includes it, or after an operator has dismissed it. So a cluster that
//! runs on old disks cannot erase the evidence in its backup.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::log::claim::{Claim, ClaimSource};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::log::proof::MarkProof;
use drachma_protocol::message::members::ClaimsCall;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, ReplicaStatus};

use crate::read::ChainPosition;

/// The time between two comparisons, and the timeout of their requests.
const PERIOD: Duration = Duration::from_secs(1);
/// The proofs that are kept for a group. Those of former voters count, too, because old disks bring these back.
const PROOFS_LIMIT: usize = 16;

/// What a backup knows of the groups' logs.
#[derive(Default)]
struct Evidence {
    marks: BTreeMap<GroupId, LogMark>,
    proofs: BTreeMap<GroupId, BTreeMap<NodeId, MarkProof>>,
}

impl Evidence {
    /// Takes a voter's new proof, unless its log lacks the entries of its earlier one. Then it returns that.
    fn renew_proof(&mut self, group: GroupId, node: NodeId, status: &ReplicaStatus) -> Option<MarkProof> {
        let proofs = self.proofs.entry(group).or_default();
        if let Some(earlier) = proofs.get(&node).filter(|earlier| lacks(status, earlier.mark)) {
            return Some(*earlier);
        }
        proofs.extend(status.proof.as_deref().map(|proof| (node, *proof)));
        if proofs.len() > PROOFS_LIMIT
            && let Some(oldest) = proofs.iter().min_by_key(|(_, proof)| proof.mark.length).map(|(node, _)| *node)
        {
            proofs.remove(&oldest);
        }
        None
    }
}

/// The newest marks and proofs, shared by the writer and the task that renews them.
#[derive(Clone, Default)]
pub(crate) struct LogMarks(Arc<Mutex<Evidence>>);

impl LogMarks {
    pub(crate) fn new(stored: &ChainPosition) -> LogMarks {
        let mut evidence = Evidence { marks: stored.marks.iter().copied().collect(), proofs: BTreeMap::new() };
        for &(group, node, proof) in &stored.proofs {
            evidence.proofs.entry(group).or_default().insert(node, proof);
        }
        LogMarks(Arc::new(Mutex::new(evidence)))
    }

    pub(crate) fn marks(&self) -> Vec<(GroupId, LogMark)> {
        self.lock().marks.iter().map(|(group, mark)| (*group, *mark)).collect()
    }

    pub(crate) fn proofs(&self) -> Vec<(GroupId, NodeId, MarkProof)> {
        let mut all = Vec::new();
        for (group, proofs) in &self.lock().proofs {
            all.extend(proofs.iter().map(|(node, proof)| (*group, *node, *proof)));
        }
        all
    }

    fn lock(&self) -> MutexGuard<'_, Evidence> {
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
    /// to its group as a claim. Returns whether a group has confirmed that it lacks one.
    pub(crate) async fn compare(&self, client: &Client) -> bool {
        let mut calls = Vec::new();
        for group in client.map().groups {
            let full = group.nodes.iter().filter(|node| !group.witnesses.contains(node));
            calls.extend(full.map(|node| (*node, group.group, OperatorCall::ReplicaStatus(NoArguments {}))));
        }
        let answers = client.operators(calls.clone(), PERIOD).await;

        let mut unmet = self.lock().marks.clone();
        let mut reached = Vec::new();
        let mut is_lost = false;
        for ((node, group, _), answer) in calls.into_iter().zip(answers) {
            let Ok(OperatorAnswer::ReplicaStatus(status)) = answer else { continue };
            let mut evidence = self.lock();
            let proof = evidence.renew_proof(group, node, &status);
            is_lost |= proof.is_some_and(|proof| has_lost(&status, proof.mark));
            reached.push((node, group, proof));
            if let Some(known) = evidence.marks.get(&group).copied().filter(|known| lacks(&status, *known)) {
                is_lost |= has_lost(&status, known);
            } else if let Some(mark) = status.lineage.mark(status.applied) {
                evidence.marks.insert(group, status.lineage.last_write(mark));
                unmet.remove(&group);
            }
        }

        let claims = reached.into_iter().filter_map(|(node, group, proof)| {
            let of_backup = Some(*unmet.get(&group)?);
            let call = ClaimsCall { of_backup, proof: proof.map(Box::new), ..ClaimsCall::default() };
            Some((node, group, OperatorCall::Claims(call)))
        });
        client.operators(claims.collect(), PERIOD).await;
        is_lost
    }
}

/// Whether a replica lacks the entries of a mark. A mark that an operator has dismissed is ignored, since a voter may
/// have forged it. Whether the backup can continue then depends only on the comparison of the change stream.
fn lacks(status: &ReplicaStatus, mark: LogMark) -> bool {
    let is_dismissed = status.claims.dismissed_marks().iter().any(|dismissed| dismissed.includes(mark));
    !is_dismissed && !status.lineage.has(status.applied, mark)
}

/// Whether a replica knows that its group lacks the entries of a backup's mark.
fn has_lost(status: &ReplicaStatus, mark: LogMark) -> bool {
    let is_own = |claim: &&Claim| claim.source == ClaimSource::BACKUP && claim.mark.includes(mark);
    // The claim of another backup may reach further, while this replica only lags behind this one's mark.
    let is_lacked = |claim: &Claim| claim.mark == mark || status.lineage.contradicts(status.applied, mark);
    status.claims.open().filter(is_own).any(|claim| claim.is_confirmed && is_lacked(claim))
}
