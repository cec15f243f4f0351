//! Joins the copies of a transaction's rows, and derives the rows that no survivor has.
//!
//! The result is a *draft*: a transaction that the merge has yet to keep or leave out. Nothing is invented: a derived
//! row follows from a surviving row or from the transaction's own operations. The rows of a draft stay in the order of
//! the change stream.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, GroupId, TransferId, TxnId};
use drachma_protocol::model::{
    AccountClosure, Change, ChangeContent, ContentDigest, Decision, Flags, Key, KeyEntry, Label, Operation, Outcome,
    OutcomeChange, PendingRef, PendingState, PendingTransfer, PlaceHold, Posting, PostingKind, Record, Sides,
    Transaction, Transfer, Transition, UserName,
};
use drachma_protocol::stream::rank;
use drachma_protocol::time::Moment;
use drachma_protocol::wire::codec::to_vec;

use super::finding::OmissionCause;
use crate::backup::Replay;
use crate::history::footprint::{Footprint, LocalEffects};
use crate::salvage::SalvagedRow;

/// The evidence that a row is real, ordered from strongest to weakest.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum RowProof {
    /// A chosen entry has written it.
    Chosen,
    /// It comes from an entry that may not be chosen.
    Accepted,
}

/// Where a row was found.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct RowSource {
    pub(super) source: usize,
    /// Whether the source's tail has written it.
    pub(super) is_tail: bool,
}

/// One source's copy of a row.
pub(super) struct RowCopy {
    pub(super) proof: RowProof,
    pub(super) origin: RowSource,
    pub(super) row: SalvagedRow,
}

pub(super) struct KeyWrite {
    pub(super) entry: Option<KeyEntry>,
    /// Where the write was found. Empty if it was derived from the transaction's operations.
    pub(super) origins: Vec<RowSource>,
}

/// A transaction as reassembled from the surviving rows, before the merge keeps it or leaves it out.
pub(super) struct DraftTransaction {
    pub(super) at: Moment,
    pub(super) txn: TxnId,
    by: Option<UserName>,
    pub(super) proof: RowProof,
    pub(super) origins: BTreeSet<RowSource>,
    /// Each row once, without those of keys.
    pub(super) rows: Vec<ChangeContent>,
    pub(super) writes: BTreeMap<Key, KeyWrite>,
    /// The accounts that the transaction closes or opens, but that are already in that state.
    pub(super) unchanged: Vec<AccountId>,
    pub(super) footprint: Option<Footprint>,
    /// From the footprints of all groups whose outcomes have survived.
    pub(super) local: BTreeMap<GroupId, LocalEffects>,
}

pub(super) fn transition_of(row: &ChangeContent) -> Option<&Transition> {
    if let ChangeContent::Transition(transition) = row { Some(transition) } else { None }
}

/// The transfer of a posting that is an operation of a transaction.
fn posted_within(row: &ChangeContent) -> Option<Transfer> {
    if let ChangeContent::Posted(Posting { transfer, kind: PostingKind::Within, .. }) = row {
        Some(*transfer)
    } else {
        None
    }
}

/// The outcome that a row gives its transaction, and the digest of the content.
fn verdict(txn: TxnId, row: &ChangeContent) -> Option<(Outcome, Option<ContentDigest>)> {
    match row {
        ChangeContent::Outcome(decided) if decided.id == txn => Some((decided.outcome, decided.digest)),
        ChangeContent::Posted(posting) if posting.kind != PostingKind::Within => {
            Some((Outcome::Committed, Some(posting.transfer.digest())))
        }
        _ => None,
    }
}

/// The postings that a row's record lists, if the row commits a payment whose transfers have no ids of their own.
fn recorded_postings(txn: TxnId, row: &ChangeContent) -> Option<Vec<Transfer>> {
    let ChangeContent::Outcome(decided) = row else { return None };
    if decided.id != txn || decided.outcome != Outcome::Committed {
        return None;
    }
    let posted = |(index, operation): &(u32, Operation)| match operation {
        Operation::Transfer(transfer) if transfer.id == TransferId(0) => {
            Some(Transfer { id: txn.posting_id(*index as usize), ..*transfer })
        }
        _ => None,
    };
    decided.decode_record()?.operations.iter().map(posted).collect()
}

/// Whether some rows at one timestamp come from another decision on their id than the `proven` rows there.
pub(super) fn contradict(proven: &[RowCopy], others: &[RowCopy]) -> bool {
    let verdict_of = |copy: &RowCopy| verdict(copy.row.change.txn, &copy.row.change.what);
    let Some((other, claimed)) = others.iter().find_map(|copy| Some((&copy.row.change, verdict_of(copy)?))) else {
        return false;
    };
    if let Some(known) = proven.iter().find_map(verdict_of) {
        return known != claimed;
    }
    // The target of a bundle stores no outcome, but its postings show that the payment has committed, and how.
    let (outcome, _) = claimed;
    let recorded = recorded_postings(other.txn, &other.what);
    proven.iter().any(|copy| {
        let Some(posted) = posted_within(&copy.row.change.what) else { return false };
        outcome != Outcome::Committed
            || copy.row.change.at != other.at
            || recorded.as_ref().is_some_and(|recorded| !recorded.contains(&posted))
    })
}

/// Merges another copy of a row into it. Each group stores only its own side of a transfer or hold.
fn absorb(row: &mut ChangeContent, copy: &ChangeContent) {
    let joined = |one: Sides, other: Sides| if one == other { one } else { Sides::Both };
    match (row, copy) {
        (ChangeContent::Posted(posting), ChangeContent::Posted(copy)) => {
            posting.sides = joined(posting.sides, copy.sides)
        }
        (ChangeContent::Outcome(decided), ChangeContent::Outcome(copy)) if decided.record.is_none() => {
            decided.record.clone_from(&copy.record);
        }
        (ChangeContent::Transition(transition), copy) => {
            if let (Transition::Hold(hold), Some(copy)) = (&mut **transition, copy.hold()) {
                hold.sides = joined(hold.sides, copy.sides);
                hold.expires_at = hold.expires_at.or(copy.expires_at);
            }
        }
        _ => {}
    }
}

impl DraftTransaction {
    /// Joins the rows of one transaction, which must be sorted by their proofs. Returns `None` if there are none.
    pub(super) fn join(copies: Vec<RowCopy>) -> Option<DraftTransaction> {
        assert!(copies.is_sorted_by_key(|copy| copy.proof), "the copy with the strongest proof comes first");
        let first = copies.first()?;
        let mut draft = DraftTransaction {
            at: first.row.change.at,
            txn: first.row.change.txn,
            by: None,
            proof: first.proof,
            origins: BTreeSet::new(),
            rows: Vec::new(),
            writes: BTreeMap::new(),
            unchanged: Vec::new(),
            footprint: None,
            local: BTreeMap::new(),
        };

        let mut rows = BTreeMap::new();
        for RowCopy { origin, row: SalvagedRow { change, footprint, repeat }, .. } in copies {
            assert!(change.txn == draft.txn && change.at.timestamp == draft.at.timestamp, "rows of two transactions");
            draft.origins.insert(origin);
            draft.by = draft.by.max(change.by);
            if let Some(mut footprint) = footprint {
                draft.local.extend(footprint.local.take().map(|local| (local.group, local)));
                draft.footprint = Some(footprint);
            }
            match change.what {
                ChangeContent::Key((key, entry)) => {
                    draft.writes.entry(key).or_insert(KeyWrite { entry, origins: Vec::new() }).origins.push(origin);
                }
                row => {
                    // In the rows of an old backup, a transaction may have several postings under one id.
                    let identity = (rank(&row), posted_within(&row), repeat);
                    rows.entry(identity).and_modify(|known| absorb(known, &row)).or_insert(row);
                }
            }
        }
        draft.rows = rows.into_values().collect();
        Some(draft)
    }

    pub(super) fn is_from(&self, source: usize) -> bool {
        self.origins.iter().any(|origin| origin.source == source)
    }

    pub(super) fn verdict(&self) -> Option<(Outcome, Option<ContentDigest>)> {
        self.rows.iter().rev().find_map(|row| verdict(self.txn, row))
    }

    /// The row of its own outcome, if it has one.
    pub(super) fn outcome(&self) -> Option<&OutcomeChange> {
        self.rows.iter().find_map(|row| match row {
            ChangeContent::Outcome(decided) if decided.id == self.txn => Some(&**decided),
            _ => None,
        })
    }

    /// The ids that it gives an outcome.
    pub(super) fn decided_ids(&self) -> impl Iterator<Item = TxnId> {
        self.rows.iter().filter_map(|row| match row {
            ChangeContent::Outcome(decided) => Some(decided.id),
            ChangeContent::Posted(posting) if posting.kind != PostingKind::Within => Some(self.txn),
            _ => None,
        })
    }

    /// The accounts that its rows change; they may repeat.
    pub(super) fn accounts(&self) -> impl Iterator<Item = AccountId> {
        self.rows.iter().filter_map(ChangeContent::accounts).flatten()
    }

    /// The postings that its record lists, if it is a payment that a bundle may have committed.
    pub(super) fn recorded_postings(&self) -> Option<Vec<Transfer>> {
        self.rows.iter().find_map(|row| recorded_postings(self.txn, row))
    }

    /// The accounts whose owners must each have a row of it, or still hold their vote; they may repeat.
    ///
    /// The groups of a bundled payment share no row: the home may have only the record, and a target has only
    /// postings. So each of them names the others. Likewise, only the record may show that a group has a part in any
    /// other named transaction.
    pub(super) fn witnesses(&self) -> Vec<AccountId> {
        let mut accounts: Vec<_> = self.accounts().chain(self.decided_ids().map(|id| id.first)).collect();
        if self.txn.first.is_name_home() {
            accounts.push(self.txn.first);
            let commit = self.outcome().filter(|own| own.outcome == Outcome::Committed);
            for (_, operation) in commit.and_then(OutcomeChange::decode_record).iter().flat_map(|own| &own.operations) {
                match operation {
                    Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => {
                        accounts.extend([transfer.debit, transfer.credit]);
                    }
                    Operation::Capture(capture) => accounts.extend([capture.debit, capture.credit]),
                    Operation::Release(release) => accounts.extend([release.debit, release.credit]),
                    Operation::Update(update) if update.closed_before.is_none() => accounts.push(update.account),
                    // The others may have changed nothing.
                    _ => {}
                }
            }
        }
        accounts
    }

    /// Whether it may be the commit of a bundled item with these transfers.
    pub(super) fn may_post(&self, transfers: &[Transfer]) -> bool {
        if !self.txn.first.is_name_home() {
            let digest = transfers.first().map(Transfer::digest);
            return self.verdict() == Some((Outcome::Committed, digest));
        }
        if self.outcome().is_some_and(|own| own.outcome != Outcome::Committed || own.record.is_some()) {
            let recorded = self.recorded_postings().unwrap_or_default();
            return transfers.iter().all(|transfer| recorded.contains(transfer));
        }
        // Without the record, only the postings of other groups can differ.
        let mut posted = self.rows.iter().filter_map(posted_within);
        posted.all(|posted| transfers.iter().all(|transfer| transfer.id != posted.id || *transfer == posted))
    }

    /// Whether it is the expiry of a key or an unrecorded write, which have no outcome and so no footprint.
    pub(super) fn is_unrecorded(&self) -> bool {
        self.txn.is_unrecorded() && self.rows.is_empty()
    }

    pub(super) fn is_key_expiry(&self) -> bool {
        self.is_unrecorded()
            && self.writes.iter().all(|(key, write)| write.entry.is_none() && key.expiry_id() == self.txn.id)
    }

    /// Whether a single row describes the whole transaction. That is true of a rejection, a single transfer, an expiry,
    /// an unrecorded write, and an account that is created outside a transaction.
    pub(super) fn is_single_row(&self) -> bool {
        self.is_unrecorded()
            || self.rows.iter().any(|row| match row {
                ChangeContent::Posted(posting) => posting.kind != PostingKind::Within,
                ChangeContent::Outcome(decided) => decided.outcome != Outcome::Committed,
                _ => self.txn.id == TransferId(0) || row.hold().is_some_and(|hold| hold.state == PendingState::Expired),
            })
    }

    /// Whether it has its outcome, and all other permanent rows that its footprint counts.
    pub(super) fn has_all_rows(&self) -> bool {
        let unchanged: usize = self.local.values().map(|local| local.unchanged as usize).sum();
        self.footprint.as_ref().is_some_and(|footprint| self.rows.len() + unchanged == 1 + footprint.rows as usize)
    }

    pub(super) fn changes(&self) -> Vec<Change> {
        let change =
            |what: &ChangeContent| Change { at: self.at, txn: self.txn, by: self.by.clone(), what: what.clone() };
        self.rows.iter().map(change).collect()
    }

    fn add(&mut self, row: ChangeContent) {
        if let Err(index) = self.rows.binary_search_by_key(&rank(&row), rank) {
            self.rows.insert(index, row);
        }
    }

    fn add_transition(&mut self, transition: Transition) {
        self.add(ChangeContent::Transition(Box::new(transition)));
    }

    /// Adds the commit of an operation with an id of its own, so that it cannot be repeated outside the transaction.
    fn add_commit(&mut self, operation: &Operation) {
        let Some(id) = operation.own_id().filter(|id| *id != self.txn) else { return };
        let digest = Some(operation.digest());
        let decided = OutcomeChange { id, outcome: Outcome::Committed, digest, blame: None, record: None };
        self.add(ChangeContent::Outcome(Box::new(decided)));
    }

    /// Gives every transfer and hold both sides, so that debits equal credits even if only one group survives.
    ///
    /// An operation's own outcome is stored with its debit side, so it is restored too if only the credit side is left.
    pub(super) fn add_sides(&mut self, books: &Replay) {
        let single_kind = if self.outcome().is_some() { PostingKind::Recorded } else { PostingKind::Alone };
        // The posting of a capture looks like a transfer, but its id has the digest of the capture.
        let has_capture =
            self.rows.iter().filter_map(ChangeContent::hold).any(|hold| hold.state == PendingState::Posted);
        let mut operations = Vec::new();
        for row in &mut self.rows {
            match row {
                ChangeContent::Posted(posting) => {
                    if posting.kind != PostingKind::Within {
                        posting.kind = single_kind;
                    } else if posting.sides == Sides::Credit && !has_capture && !self.txn.derives(posting.transfer.id) {
                        operations.push(Operation::Transfer(posting.transfer));
                    }
                    posting.sides = Sides::Both;
                }
                ChangeContent::Transition(transition) => {
                    let Transition::Hold(hold) = &mut **transition else { continue };
                    if hold.sides == Sides::Credit && hold.state == PendingState::Open {
                        hold.expires_at = hold.timeout.map(|timeout| hold.made_at + timeout);
                        operations.push(Operation::Hold(PlaceHold { transfer: hold.transfer, timeout: hold.timeout }));
                    } else if hold.sides == Sides::Credit {
                        hold.expires_at = books.open_hold(TxnId::from(&hold.transfer)).and_then(|open| open.expires_at);
                    }
                    hold.sides = Sides::Both;
                }
                ChangeContent::Outcome(_) | ChangeContent::Key(_) => {}
            }
        }
        for operation in &operations {
            self.add_commit(operation);
        }
    }

    /// Gives a committed name its record, which only its home had.
    pub(super) fn add_record(&mut self, transaction: &Transaction) {
        for row in &mut self.rows {
            if let ChangeContent::Outcome(decided) = row
                && decided.id == self.txn
                && decided.record.is_none()
            {
                let record = Record::of(transaction, Decision::of(None, self.at.date));
                decided.record = record.map(|record| to_vec(&record).into());
            }
        }
    }

    /// Makes the rows of a committed transaction from its operations, each with its index.
    pub(super) fn execute<'a>(
        &mut self,
        operations: impl Iterator<Item = (u32, &'a Operation)>,
        labels: &[Label],
        books: &Replay,
    ) -> Result<(), OmissionCause> {
        let mut postings = Vec::new();
        let mut switches = Vec::new();
        for (index, operation) in operations {
            match operation {
                Operation::Create(new) => {
                    let label = labels.iter().rfind(|label| label.accounts().any(|account| account == new.id));
                    self.add_transition(Transition::Created((*new, label.cloned())));
                }
                Operation::Transfer(transfer) => postings.push((index, *transfer)),
                Operation::Hold(hold) => self.begin_hold(hold),
                Operation::Capture(capture) => {
                    let held = self.end_hold(capture.named(), PendingState::Posted, capture.amount, books)?;
                    postings.push((index, capture.posted(&held)));
                }
                Operation::Release(release) => {
                    _ = self.end_hold(release.named(), PendingState::Voided, Some(0), books)?
                }
                Operation::Close(account) => switches.push((*account, true)),
                Operation::Open(account) => switches.push((*account, false)),
                Operation::Update(update) => {
                    // The surviving row may build on the controls of an update that is left out, so compute it again.
                    self.rows.retain(|row| row.updated().is_none_or(|updated| updated.account != update.account));
                    let before = books.account(update.account).map(|account| account.controls).unwrap_or_default();
                    self.add_transition(Transition::Updated(update.applied_to(before)));
                }
                _ => {}
            }
            self.add_commit(operation);
        }

        for (account, is_closed) in switches {
            let ledger = books.account(account).ok_or(OmissionCause::Rule)?.ledger;
            self.add_transition(Transition::Switched(AccountClosure { account, ledger, is_closed }));
        }

        // Replace the surviving postings with the complete list, so that none is missing or doubled.
        self.rows.retain(|row| posted_within(row).is_none());
        for (index, mut transfer) in postings {
            if transfer.id == TransferId(0) {
                transfer.id = self.txn.posting_id(index as usize);
            }
            self.rows.push(ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Within }));
        }
        self.rows.sort_by_key(|row| (rank(row), posted_within(row)));
        Ok(())
    }

    fn begin_hold(&mut self, hold: &PlaceHold) {
        self.add_transition(Transition::Hold(PendingTransfer {
            transfer: hold.transfer,
            sides: Sides::Both,
            made_at: self.at.date,
            timeout: hold.timeout,
            expires_at: hold.timeout.map(|timeout| self.at.date + timeout),
            state: PendingState::Open,
            ended_at: None,
            posted: 0,
            begun_by: self.txn,
            ended_by: None,
        }));
    }

    /// Ends a hold, and returns its transfer. `posted` is `None` for the whole amount.
    fn end_hold(
        &mut self,
        named: PendingRef,
        state: PendingState,
        posted: Option<u128>,
        books: &Replay,
    ) -> Result<Transfer, OmissionCause> {
        let open = books.open_hold(named.txn).filter(|open| open.transfer.credit == named.credit);
        let open = *open.ok_or(OmissionCause::Dependent)?;
        self.add_transition(Transition::Hold(PendingTransfer {
            state,
            posted: posted.unwrap_or(open.transfer.amount),
            ended_at: Some(self.at.date),
            ended_by: Some(self.txn),
            ..open
        }));
        Ok(open.transfer)
    }

    /// Removes the rows that create, close or open an account which is already in that state. The ledger writes no rows
    /// for those operations either.
    pub(super) fn remove_unchanged(&mut self, books: &Replay) {
        self.rows.retain(|row| match transition_of(row) {
            Some(Transition::Created((new, _))) => books.account(new.id).is_none_or(|account| !new.matches(account)),
            Some(Transition::Switched(switch)) => {
                let is_closed = books.account(switch.account).map(|account| account.flags.has(Flags::CLOSED));
                let is_change = is_closed != Some(switch.is_closed);
                if !is_change {
                    self.unchanged.push(switch.account);
                }
                is_change
            }
            _ => true,
        });
    }
}
