//! Decides whether an uncertain transaction can have happened (rule 3).

use std::collections::{BTreeMap, BTreeSet};

use super::complete::Draft;
use super::plan::Owners;
use crate::ids::{AccountId, TxnId};
use crate::model::{
    Change, Changed, ContentDigest, Operation, Outcome, PendingState, PostingKind, Subject, Transaction, Transition,
};
use crate::time::Timestamp;

/// A transaction's place in the history.
pub(super) type Place = (Timestamp, TxnId);

/// Something that only one transaction can do.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Claim {
    /// Give an id its outcome.
    Id(TxnId),
    /// Create an account.
    Account(AccountId),
    /// End a hold.
    End(TxnId),
}

/// Whether a row is a posting under an id that its transaction derives. Any other transaction may use that id, too (hazard B28).
fn is_derived(txn: TxnId, row: &Changed) -> bool {
    matches!(row, Changed::Posted(it) if it.kind == PostingKind::Within && txn.derives(it.transfer.id))
}

fn claim(row: &Changed) -> Option<Claim> {
    Some(match row {
        Changed::Posted(it) => Claim::Id(TxnId::from(&it.transfer)),
        Changed::Outcome(it) => Claim::Id(it.id),
        Changed::Transition(it) => match &**it {
            Transition::Created((new, _)) => Claim::Account(new.id),
            Transition::Hold(hold) if hold.state == PendingState::Open => Claim::Id(TxnId::from(&hold.transfer)),
            Transition::Hold(hold) => Claim::End(TxnId::from(&hold.transfer)),
            Transition::Switched(_) | Transition::Updated(_) => return None,
        },
        Changed::Key(_) => return None,
    })
}

/// The accounts of a row, and their ledger.
pub(super) fn accounts(row: &Changed) -> Option<([AccountId; 2], u32)> {
    match row {
        Changed::Posted(it) => Some(([it.transfer.debit, it.transfer.credit], it.transfer.ledger)),
        Changed::Transition(it) => Some((it.accounts(), it.ledger())),
        Changed::Outcome(_) | Changed::Key(_) => None,
    }
}

/// What the uncertain transactions compete for. It only grows with them, not with the history.
#[derive(Default)]
pub(super) struct Contest {
    /// Their claims, each with the transaction that has won it.
    claims: BTreeMap<Claim, Option<Place>>,
    /// The ledgers of the accounts that they create.
    ledgers: BTreeMap<AccountId, u32>,
    /// The votes of the healthy sources: when they were given, and on which content.
    pub(super) votes: BTreeMap<(usize, TxnId), Vec<(Timestamp, ContentDigest)>>,
    /// The sources whose tails have turned out not to be chosen.
    pub(super) forked: BTreeSet<usize>,
}

impl Contest {
    /// Notes an uncertain row.
    pub(super) fn enter(&mut self, row: &Changed) {
        let Some(claim) = claim(row) else { return };
        self.claims.insert(claim, None);
        if let (Claim::Account(account), Some((_, ledger))) = (claim, accounts(row)) {
            self.ledgers.insert(account, ledger);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Gives the claims of a row to its transaction.
    pub(super) fn award(&mut self, row: &Change) {
        let own = claim(&row.what).filter(|claim| self.claims.contains_key(claim) && !is_derived(row.txn, &row.what));
        let mut won = Vec::from_iter(own);
        if let Some((accounts, ledger)) = accounts(&row.what) {
            let is_other = |account: &AccountId| self.ledgers.get(account).is_some_and(|it| *it != ledger);
            won.extend(accounts.into_iter().filter(is_other).map(Claim::Account));
        } else if let Changed::Outcome(it) = &row.what
            && let Some(record) = it.decoded().filter(|_| it.outcome == Outcome::Committed)
        {
            let operations = record.operations.iter().map(|(_, operation)| operation);
            won.extend(operations.clone().filter_map(Operation::named).map(Claim::Id));
            let ends = operations.filter(|it| !matches!(it, Operation::Pend(_)));
            won.extend(ends.filter_map(Operation::pending).map(Claim::End));
        }
        for claim in won {
            if let Some(winner) = self.claims.get_mut(&claim) {
                winner.get_or_insert((row.at.timestamp, row.txn));
            }
        }
    }

    /// Whether another transaction has won a claim.
    pub(super) fn is_lost(&self, claim: Claim, place: Place) -> bool {
        self.claims.get(&claim).copied().flatten().is_some_and(|winner| winner != place)
    }

    /// Whether nothing that is certain contradicts a transaction. `action` is its content, if that is known.
    pub(super) fn admits(&self, draft: &Draft, action: Option<&Transaction>, owners: &Owners<'_>) -> bool {
        let (place, digest) = (draft.place(), draft.verdict().and_then(|(_, digest)| digest));
        let ids =
            draft.rows.iter().filter_map(|row| if let Changed::Outcome(it) = row { Some(it.id.first) } else { None });
        let touched = draft.rows.iter().filter_map(accounts).flat_map(|(accounts, _)| accounts).chain(ids);
        let keys = draft.keys.iter().map(|(_, (key, _))| Subject::Key(key));
        let subjects =
            touched.map(Subject::Account).chain(keys).chain(action.into_iter().flat_map(Transaction::subjects));
        // A later vote is for another attempt, and the group's rows in between did not reckon with this one.
        let has_voted = |owner| {
            let mut votes = self.votes.get(&(owner, draft.txn)).into_iter().flatten();
            votes.any(|(since, content)| *since <= place.0 && digest.is_none_or(|digest| digest == *content))
        };
        let has_lost = |row| claim(row).is_some_and(|claim| self.is_lost(claim, place)) && !is_derived(draft.txn, row);
        !draft.rows.iter().any(has_lost) && subjects.filter_map(|subject| owners.of(subject)).all(has_voted)
    }
}
