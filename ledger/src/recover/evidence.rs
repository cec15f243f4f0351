//! Decides whether a transaction can have happened although no chosen entry proves it.
//!
//! Such a transaction never takes an id, a new account or the end of a hold from a proven one, even if that comes
//! later. The state here grows with the unproven transactions and those in doubt, not with the history.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{
    Change, ChangeContent, ContentDigest, Decision, Operation, Outcome, PendingState, PostingKind, Record, Subject,
    Transaction, Transfer, Transition,
};
use drachma_protocol::time::{Date, Timestamp};

use super::draft::{DraftTransaction, RowProof, RowSource};
use super::plan::{SalvageSource, SourceOwners};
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

/// A source's yes vote on a transaction.
struct Vote<'a> {
    source: usize,
    at: Timestamp,
    content: VotedContent<'a>,
}

enum VotedContent<'a> {
    /// An attempt, of which the source has the whole transaction.
    Attempt(ContentDigest),
    /// An item of a bundle, of which it has only the transfers at its own accounts.
    Item(&'a [Transfer]),
}

impl Vote<'_> {
    /// Whether a transaction may have been decided with this vote. A later vote is for a retry.
    fn is_for(&self, draft: &DraftTransaction) -> bool {
        self.at <= draft.at.timestamp
            && match self.content {
                VotedContent::Attempt(voted) => {
                    draft.verdict().and_then(|(_, digest)| digest).is_none_or(|digest| digest == voted)
                }
                VotedContent::Item(transfers) => draft.may_post(transfers),
            }
    }
}

/// The votes and conflicting rows that can refute an unproven transaction.
#[derive(Default)]
pub(super) struct Evidence<'a> {
    /// The attempts that the sources have prepared or just committed.
    attempts: BTreeMap<TxnId, Vec<FoundAttempt<'a>>>,
    votes: BTreeMap<TxnId, Vec<Vote<'a>>>,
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
                    let content = VotedContent::Attempt(attempt.digest);
                    let vote = attempt.since.map(|since| Vote { source, at: since.timestamp, content });
                    evidence.votes.entry(attempt.txn).or_default().extend(vote);
                }
                for item in &summary.bundled {
                    let vote = Vote { source, at: item.since.timestamp, content: VotedContent::Item(&item.transfers) };
                    evidence.votes.entry(item.txn).or_default().push(vote);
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

    /// Whether a source still waits for the decision on a transaction.
    pub(super) fn has_voted(&self, source: usize, draft: &DraftTransaction) -> bool {
        self.votes.get(&draft.txn).into_iter().flatten().any(|vote| vote.source == source && vote.is_for(draft))
    }

    /// Whether a source still holds sides of a transaction for a bundle.
    pub(super) fn has_open_item(&self, draft: &DraftTransaction) -> bool {
        let mut votes = self.votes.get(&draft.txn).into_iter().flatten();
        votes.any(|vote| matches!(vote.content, VotedContent::Item(_)) && vote.is_for(draft))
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
        let accounts = draft.witnesses().into_iter().map(Subject::Account);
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
