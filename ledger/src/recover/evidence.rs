//! Decides whether a transaction can have happened although no chosen entry proves it.
//!
//! Such a transaction never takes an id, a new account or the end of a hold from a proven one, even if that comes
//! later. The state here grows with the unproven transactions and those in doubt, not with the history.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::message::command::{Bundle, Verdict};
use drachma_protocol::message::txn::BundleVote;
use drachma_protocol::model::{
    Change, ChangeContent, ContentDigest, Decision, Operation, Outcome, OutcomeChange, PendingState, Posting,
    PostingKind, Record, Sides, Subject, Transaction, Transfer, Transition,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::from_slice;

use super::draft::{DraftTransaction, RowCopy, RowProof, RowSource};
use super::plan::{SalvageSource, SourceOwners};
use crate::commit::votes::bundle_verdicts;
use crate::salvage::SalvagedAttempt;

/// Something that only one transaction can do.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum ExclusiveAction {
    Decide(TxnId),
    Create(AccountId),
    EndHold(TxnId),
}

fn exclusive_action(row: &ChangeContent) -> Option<ExclusiveAction> {
    Some(match row {
        ChangeContent::Posted(posting) => ExclusiveAction::Decide(TxnId::from(&posting.transfer)),
        ChangeContent::Outcome(decided) => ExclusiveAction::Decide(decided.id),
        ChangeContent::Transition(transition) => match &**transition {
            Transition::Created((new, _)) => ExclusiveAction::Create(new.id),
            Transition::Hold(hold) if hold.state == PendingState::Open => {
                ExclusiveAction::Decide(TxnId::from(&hold.transfer))
            }
            Transition::Hold(hold) => ExclusiveAction::EndHold(TxnId::from(&hold.transfer)),
            Transition::Switched(_) | Transition::Updated(_) => return None,
        },
        ChangeContent::Key(_) => return None,
    })
}

/// Whether a row is a posting under an id that its transaction derives. Any other transaction may use that id, too.
fn has_derived_id(txn: TxnId, row: &ChangeContent) -> bool {
    matches!(
        row,
        ChangeContent::Posted(posting) if posting.kind == PostingKind::Within && txn.derives(posting.transfer.id)
    )
}

/// A source's vote on a transaction.
struct Vote {
    source: usize,
    at: Timestamp,
    digest: ContentDigest,
}

/// The votes and conflicting rows that can refute an unproven transaction.
#[derive(Default)]
pub(super) struct Evidence<'a> {
    /// The attempts that the sources have prepared or just committed.
    attempts: BTreeMap<TxnId, Vec<FoundAttempt<'a>>>,
    votes: BTreeMap<TxnId, Vec<Vote>>,
    /// The exclusive actions of unproven rows, each with whether a proven row performs it too.
    contested: BTreeMap<ExclusiveAction, bool>,
    /// The sources whose tails have turned out not to be chosen.
    refuted_tails: BTreeSet<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct FoundAttempt<'a> {
    /// The index of the source that has it.
    pub(super) source: usize,
    pub(super) attempt: &'a SalvagedAttempt,
}

impl<'a> Evidence<'a> {
    pub(super) fn new(sources: &[SalvageSource<'a>]) -> Evidence<'a> {
        let mut evidence = Evidence::default();
        for (source, salvaged) in sources.iter().enumerate() {
            for summary in salvaged.summaries() {
                for attempt in &summary.attempts {
                    evidence.attempts.entry(attempt.txn).or_default().push(FoundAttempt { source, attempt });
                    let vote = attempt.since.map(|since| Vote { source, at: since.timestamp, digest: attempt.digest });
                    evidence.votes.entry(attempt.txn).or_default().extend(vote);
                }
                for (bundle, vote) in &summary.bundles {
                    for transfer in transfers_of(bundle) {
                        let vote = Vote { source, at: vote.at.timestamp, digest: transfer.digest() };
                        evidence.votes.entry(TxnId::from(&transfer)).or_default().push(vote);
                    }
                }
            }
        }
        evidence
    }

    /// The prepared attempts that match a committed transaction.
    pub(super) fn attempts_of(&self, draft: &DraftTransaction) -> Vec<FoundAttempt<'a>> {
        let mut attempts = self.attempts.get(&draft.txn).cloned().unwrap_or_default();
        // A participant may vote without knowing that the home has committed the id long ago.
        attempts.retain(|FoundAttempt { attempt, .. }| {
            attempt.since.is_none_or(|since| since.timestamp <= draft.at.timestamp)
                && draft.verdict() == Some((Outcome::Committed, Some(attempt.digest)))
        });
        attempts
    }

    /// The records that the attempts under an id would leave with a commit, apart from their dates.
    pub(super) fn prepared_records(&self, id: TxnId) -> impl Iterator<Item = Record> {
        let attempts = self.attempts.get(&id).into_iter().flatten();
        attempts.filter_map(|found| Record::of(found.attempt.transaction.as_ref()?, Decision::of(None, Date(0))))
    }

    /// Whether a source still waits for the decision on a transaction. A later vote is for another attempt.
    pub(super) fn has_voted(&self, source: usize, draft: &DraftTransaction) -> bool {
        self.votes.get(&draft.txn).into_iter().flatten().any(|vote| {
            let digest = draft.verdict().and_then(|(_, digest)| digest);
            vote.source == source && vote.at <= draft.at.timestamp && digest.is_none_or(|digest| digest == vote.digest)
        })
    }

    /// Whether an id is in doubt, or an unproven row decides it.
    pub(super) fn is_open(&self, id: TxnId) -> bool {
        self.votes.contains_key(&id) || self.contested.contains_key(&ExclusiveAction::Decide(id))
    }

    /// Records the exclusive actions of a row. All unproven rows must be recorded before the proven ones, because only
    /// conflicts with a known unproven row are remembered.
    pub(super) fn record(&mut self, proof: RowProof, row: &Change) {
        let own = exclusive_action(&row.what);
        if proof != RowProof::Chosen {
            self.contested.extend(own.map(|action| (action, false)));
            return;
        }

        let own = own.filter(|action| self.contested.contains_key(action) && !has_derived_id(row.txn, &row.what));
        let mut taken: Vec<ExclusiveAction> = own.into_iter().collect();
        if row.what.hold().is_none_or(|hold| hold.state != PendingState::Expired) {
            taken.push(ExclusiveAction::Decide(row.txn));
        }
        if let ChangeContent::Outcome(decided) = &row.what
            && decided.outcome == Outcome::Committed
            && let Some(record) = decided.decode_record()
        {
            for (_, operation) in &record.operations {
                taken.extend(operation.own_id().map(ExclusiveAction::Decide));
                if !matches!(operation, Operation::Hold(_)) {
                    taken.extend(operation.pending().map(ExclusiveAction::EndHold));
                }
            }
        }
        for action in taken {
            self.contested.entry(action).and_modify(|is_taken| *is_taken = true);
        }
    }

    /// Whether something shows that an unproven transaction has not happened. `transaction` is its content, if that is
    /// known.
    pub(super) fn refutes(
        &self,
        draft: &DraftTransaction,
        transaction: Option<&Transaction>,
        owners: &SourceOwners<'_>,
    ) -> bool {
        let is_refuted = |origin: &RowSource| self.refuted_tails.contains(&origin.source);
        let is_taken = |row: &ChangeContent| {
            exclusive_action(row).is_some_and(|action| self.contested.get(&action) == Some(&true))
                && !has_derived_id(draft.txn, row)
        };
        let accounts = draft.accounts().chain(draft.decided_ids().map(|id| id.first)).map(Subject::Account);
        let keys = draft.writes.keys().map(Subject::Key);
        let subjects = accounts.chain(keys).chain(transaction.into_iter().flat_map(Transaction::subjects));

        // Chosen entries are a prefix of the log, so nothing after a refuted entry of the same tail was chosen.
        let follows_refuted_entry = draft.proof == RowProof::Accepted && draft.origins.iter().any(is_refuted);
        if follows_refuted_entry || draft.rows.iter().any(is_taken) {
            return true;
        }

        // A healthy group that took part would have a proven row, or would still hold its vote.
        subjects.filter_map(|subject| owners.of_subject(subject)).any(|owner| !self.has_voted(owner, draft))
    }

    /// Records that a transaction never happened, which shows that the tails that contain it were not chosen.
    pub(super) fn refute_tails(&mut self, draft: &DraftTransaction) {
        self.refuted_tails.extend(draft.origins.iter().filter(|origin| origin.is_tail).map(|origin| origin.source));
    }
}

pub(super) fn transfers_of(bundle: &Bundle) -> Vec<Transfer> {
    from_slice(&bundle.body).unwrap_or_default()
}

/// Derives the rows of the bundles whose two votes both survive.
///
/// The votes alone decide a bundle, so its clients may have their answers although no group has written a row. Aborting
/// it would lose acknowledged transfers.
pub(super) fn decided_bundle_rows(sources: &[SalvageSource<'_>]) -> Vec<RowCopy> {
    // For each bundle, find the vote of its home (index 0) and the vote of its target (index 1).
    let mut bundles = BTreeMap::<_, (&Bundle, [Option<((RowProof, usize), &BundleVote)>; 2])>::new();
    for (index, source) in sources.iter().enumerate() {
        let of_tail = if source.is_tail_chosen { RowProof::Votes } else { RowProof::Accepted };
        for (summary, proof) in source.summaries().zip([RowProof::Votes, of_tail]) {
            for (bundle, vote) in &summary.bundles {
                let (_, votes) = bundles.entry(bundle.id).or_insert((bundle, [None; 2]));
                votes[usize::from(source.group != Some(bundle.id.home))].get_or_insert(((proof, index), vote));
            }
        }
    }

    let mut rows = Vec::new();
    for (bundle, votes) in bundles.into_values().filter(|_| !planted!(Bug::RecoverAbortsBundles)) {
        let [Some((home_proof, home)), Some((target_proof, target))] = votes else { continue };
        // The outcome is only as certain as the weaker of the two votes.
        let (proof, source) = home_proof.max(target_proof);
        // A vote may be chosen although its bundle never took effect, so these rows never refute a tail.
        let origin = RowSource { source, is_tail: false };
        let verdicts: BTreeMap<_, _> = bundle_verdicts(bundle, &home.refused, &target.refused).into_iter().collect();
        for (index, transfer) in (0..).zip(transfers_of(bundle)) {
            if let Some(what) = row_for_verdict(transfer, verdicts.get(&index).copied().unwrap_or(Verdict::Commit)) {
                let by = bundle.by.of(index).user().cloned();
                let change = Change { at: home.at.latest(target.at), txn: TxnId::from(&transfer), by, what };
                rows.push(RowCopy { proof, origin, row: change.into() });
            }
        }
    }
    rows
}

/// The row that the end of its bundle gives a transfer.
fn row_for_verdict(transfer: Transfer, verdict: Verdict) -> Option<ChangeContent> {
    let outcome = verdict.outcome().filter(|_| verdict.is_final())?;
    Some(match verdict.rejection() {
        None => ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone }),
        Some(rejection) => ChangeContent::Outcome(Box::new(OutcomeChange {
            id: TxnId::from(&transfer),
            outcome,
            digest: Some(transfer.digest()),
            blame: rejection.blame,
            record: None,
        })),
    })
}
