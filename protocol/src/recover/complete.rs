//! Joins the copies of a transaction's rows, and derives the rows that no survivor has (rule 2).

use std::collections::BTreeMap;

use super::contest::{Place, accounts};
use crate::ids::{AccountId, TransferId, TxnId};
use crate::ledger::salvage::Doubt;
use crate::model::{
    Change, Changed, ContentDigest, Decided, Decision, Flags, Key, Label, Operation, Outcome, Pend, PendingRef,
    PendingState, PendingTransfer, Posting, PostingKind, Record, Sides, Subject, Switch, Transaction, Transfer,
    Transition, UserName, Value,
};
use crate::stream::{Replay, rank};
use crate::time::Moment;
use crate::wire::codec::to_vec;

/// A transaction on its way into the merged history.
pub(super) struct Draft {
    pub(super) at: Moment,
    pub(super) txn: TxnId,
    pub(super) by: Option<UserName>,
    /// Each row once, without those of keys.
    pub(super) rows: Vec<Changed>,
    /// The writes of keys from uncertain tails, each with its source.
    pub(super) keys: Vec<(usize, (Key, Option<Value>))>,
    /// All keys that it is known to write.
    pub(super) written: Vec<Key>,
    /// Whether a row, or a side of one, was derived.
    pub(super) is_completed: bool,
}

pub(super) fn transition(transition: Transition) -> Changed {
    Changed::Transition(Box::new(transition))
}

pub(super) fn switch_of(row: &Changed) -> Option<Switch> {
    let Changed::Transition(it) = row else { return None };
    if let Transition::Switched(switch) = **it { Some(switch) } else { None }
}

/// The transfer of a posting that is an operation of a transaction.
fn posted_within(row: &Changed) -> Option<&Transfer> {
    if let Changed::Posted(Posting { transfer, kind: PostingKind::Within, .. }) = row { Some(transfer) } else { None }
}

/// The outcome that some rows give their transaction, and the digest of its content.
pub(super) fn verdict<'a>(
    txn: TxnId,
    rows: impl Iterator<Item = &'a Changed> + Clone,
) -> Option<(Outcome, Option<ContentDigest>)> {
    let recorded = rows.clone().find_map(|row| match row {
        Changed::Outcome(it) if it.id == txn => Some((it.outcome, it.digest)),
        _ => None,
    });
    recorded.or_else(|| {
        rows.into_iter().find_map(|row| match row {
            Changed::Posted(it) if it.kind != PostingKind::Within => {
                Some((Outcome::Committed, Some(it.transfer.digest())))
            }
            _ => None,
        })
    })
}

/// Whether an operation can have made a posting or a transition. `derived` is the id of its posting if it has none of its own.
fn makes(operation: &Operation, derived: TransferId, row: &Changed) -> bool {
    let with_id = |it: Transfer| if it.id == TransferId(0) { Transfer { id: derived, ..it } } else { it };
    let ends = |state| {
        row.hold().is_some_and(|it| it.state == state && operation.pending() == Some(TxnId::from(&it.transfer)))
    };
    let switches =
        |account, is_closed| switch_of(row).is_some_and(|it| (it.account, it.is_closed) == (account, is_closed));
    match (operation, row) {
        (Operation::Transfer(own), Changed::Posted(it)) => with_id(*own) == it.transfer,
        (Operation::Post(post), Changed::Posted(it)) => {
            with_id(post.posted(&Transfer { debit: post.debit, credit: post.credit, ..it.transfer })) == it.transfer
        }
        (Operation::Post(_), _) => ends(PendingState::Posted),
        (Operation::Void(_), _) => ends(PendingState::Voided),
        (Operation::Pend(pend), _) => row
            .hold()
            .is_some_and(|it| (it.state, it.transfer, it.timeout) == (PendingState::Open, pend.transfer, pend.timeout)),
        (Operation::Create(own), Changed::Transition(it)) => {
            matches!(&**it, Transition::Created((new, _)) if new == own)
        }
        (Operation::Close(account), _) => switches(*account, true),
        (Operation::Open(account), _) => switches(*account, false),
        (Operation::Update(update), _) => row.updated().is_some_and(|it| update.applied_to(it.before) == *it),
        _ => false,
    }
}

/// Adds what another copy of the same row knows.
fn absorb(row: &mut Changed, other: &Changed) {
    let joined = |one: Sides, other: Sides| if one == other { one } else { Sides::Both };
    match (row, other) {
        (Changed::Posted(it), Changed::Posted(other)) => it.sides = joined(it.sides, other.sides),
        (Changed::Outcome(it), Changed::Outcome(other)) if it.record.is_none() => it.record.clone_from(&other.record),
        (Changed::Transition(it), other) => {
            if let (Transition::Hold(hold), Some(other)) = (&mut **it, other.hold()) {
                (hold.sides, hold.expires_at) = (joined(hold.sides, other.sides), hold.expires_at.or(other.expires_at));
            }
        }
        _ => {}
    }
}

impl Draft {
    /// A transaction of the recovery's own.
    pub(super) fn new(at: Moment, txn: TxnId, rows: Vec<Changed>) -> Draft {
        Draft { at, txn, by: None, rows, keys: Vec::new(), written: Vec::new(), is_completed: false }
    }

    /// Joins the rows of a transaction, each with its source, whether it is a write that the source's keys lack, and the
    /// number of equal postings before it. Those of one source must be in its order.
    pub(super) fn join(at: Moment, txn: TxnId, found: impl Iterator<Item = (usize, bool, u32, Change)>) -> Draft {
        let (mut draft, mut switchers, mut rows) = (Draft::new(at, txn, Vec::new()), BTreeMap::new(), Vec::new());
        for (source, is_write, repeat, Change { by, what, .. }) in found {
            draft.by = draft.by.max(by);
            match what {
                Changed::Key(write) => {
                    draft.written.push(write.0.clone());
                    draft.keys.extend(is_write.then_some((source, write)));
                }
                // A transaction may close an account twice, so these rows have no identity. One source has them all.
                _ if switch_of(&what).is_some_and(|it| *switchers.entry(it.account).or_insert(source) != source) => {}
                _ => rows.push((what, repeat)),
            }
        }
        // In rows of an old backup, a transaction may have several postings under one id (hazard B28).
        let identity = |(row, repeat): &(Changed, u32)| (rank(row), posted_within(row).copied(), *repeat);
        rows.sort_by_key(identity);
        rows.dedup_by(|other, row| {
            let is_copy = identity(other) == identity(row) && switch_of(&row.0).is_none();
            is_copy.then(|| absorb(&mut row.0, &other.0)).is_some()
        });
        draft.rows.extend(rows.into_iter().map(|(row, _)| row));
        draft
    }

    pub(super) fn place(&self) -> Place {
        (self.at.timestamp, self.txn)
    }

    pub(super) fn verdict(&self) -> Option<(Outcome, Option<ContentDigest>)> {
        verdict(self.txn, self.rows.iter())
    }

    /// The ids that it gives an outcome.
    pub(super) fn decided(&self) -> impl Iterator<Item = TxnId> {
        self.rows.iter().filter_map(|row| match row {
            Changed::Outcome(it) => Some(it.id),
            Changed::Posted(it) if it.kind == PostingKind::Alone => Some(self.txn),
            _ => None,
        })
    }

    /// Whether it is the commit of an attempt's content. Rows that have moved with an account or a key may have no outcome beside them.
    pub(super) fn commits(&self, doubt: &Doubt) -> bool {
        // A participant votes without knowing that the home has committed the id long ago.
        if doubt.since.is_some_and(|since| since.timestamp > self.at.timestamp) {
            return false;
        }
        // An expiry within a group has no outcome, so a client may have a transaction under its id.
        let expires = self.rows.iter().filter_map(Changed::hold).any(|hold| hold.state == PendingState::Expired);
        if expires && doubt.transaction.is_some() {
            return false;
        }
        if let Some(verdict) = self.verdict() {
            return verdict == (Outcome::Committed, Some(doubt.digest));
        }
        // The home may have given up on the attempt, and committed another content under its id. So it must explain every row.
        let operations = doubt.transaction.as_ref().map_or(&[][..], |it| &it.operations[..]);
        let is_made = |row: &Changed| {
            matches!(row, Changed::Outcome(_))
                || operations.iter().enumerate().any(|(index, it)| makes(it, self.txn.posting(index), row))
        };
        let is_written = |key: &Key| {
            let subjects = operations.iter().filter(|it| it.writes()).flat_map(Operation::subjects);
            subjects.flatten().any(|it| it == Subject::Key(key))
        };
        self.rows.iter().all(is_made) && self.written.iter().all(is_written)
    }

    /// Whether it is a committed transaction, as opposed to a single transfer, an expiry or a new account.
    pub(super) fn may_have_operations(&self) -> bool {
        // A hold expires within a group, and an account is created outside a transaction, without an outcome.
        let is_plain = |row: &Changed| match row {
            Changed::Posted(it) => it.kind != PostingKind::Within,
            Changed::Outcome(it) => it.outcome != Outcome::Committed,
            _ => row.hold().is_some_and(|hold| hold.state == PendingState::Expired),
        };
        self.txn.id != TransferId(0) && !self.rows.iter().any(is_plain)
    }

    /// Gives such rows their outcome, so that a retry does not repeat them. Without a digest it answers every content.
    pub(super) fn add_outcome(&mut self, digest: Option<ContentDigest>) {
        if self.verdict().is_none() && self.may_have_operations() {
            self.add_commit(self.txn, digest);
        }
    }

    /// The row of its own outcome, if it has one.
    pub(super) fn outcome(&mut self) -> Option<&mut Decided> {
        self.rows.iter_mut().find_map(|row| match row {
            Changed::Outcome(it) if it.id == self.txn => Some(&mut **it),
            _ => None,
        })
    }

    /// Adds a row, unless it is there.
    pub(super) fn add(&mut self, row: Changed) {
        if let Err(place) = self.rows.binary_search_by_key(&rank(&row), rank) {
            self.rows.insert(place, row);
            self.is_completed = true;
        }
    }

    /// Adds the commit of an operation with an id of its own, so that it cannot be repeated outside the transaction.
    pub(super) fn add_commit(&mut self, id: TxnId, digest: Option<ContentDigest>) {
        self.add(Changed::Outcome(Box::new(Decided {
            id,
            outcome: Outcome::Committed,
            digest,
            blame: None,
            record: None,
        })));
    }

    /// The row with which it begins a hold, or that with which it ends one.
    pub(super) fn hold(&self, id: TxnId, begins: bool) -> Option<&PendingTransfer> {
        let mut holds = self.rows.iter().filter_map(Changed::hold);
        holds.find(|hold| TxnId::from(&hold.transfer) == id && (hold.state == PendingState::Open) == begins)
    }

    /// Adds those postings of operations, each with its index, that are not there. Several may have one id.
    fn add_postings(&mut self, postings: Vec<(u32, Transfer)>) {
        let mut wanted = BTreeMap::<TxnId, Vec<Transfer>>::new();
        for (index, transfer) in postings {
            let id = if transfer.id == TransferId(0) { self.txn.posting(index as usize) } else { transfer.id };
            wanted.entry(TxnId { id, first: transfer.debit }).or_default().push(Transfer { id, ..transfer });
        }
        for row in &self.rows {
            let Changed::Posted(Posting { transfer, .. }) = row else { continue };
            if let Some(missing) = wanted.get_mut(&TxnId::from(transfer)).filter(|missing| !missing.is_empty()) {
                missing.remove(missing.iter().position(|it| it == transfer).unwrap_or(0));
            }
        }
        for transfer in wanted.into_values().flatten() {
            let row = Changed::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Within });
            let place = self.rows.partition_point(|it| (rank(it), posted_within(it)) <= (rank(&row), Some(&transfer)));
            self.rows.insert(place, row);
            self.is_completed = true;
        }
    }

    /// Ends a hold, and returns its transfer; `None` if the hold is lost altogether.
    fn end_hold(&mut self, named: PendingRef, end: (PendingState, Option<u128>), books: &Replay) -> Option<Transfer> {
        let own = self.hold(named.txn, false).or(self.hold(named.txn, true));
        let hold = *own.or(books.open_hold(named.txn)).filter(|it| it.transfer.credit == named.credit)?;
        let (state, posted) = (end.0, end.1.unwrap_or(hold.transfer.amount));
        let (ended_at, ended_by) = (Some(self.at.date), Some(self.txn));
        let ended = PendingTransfer { sides: Sides::Both, state, posted, ended_at, ended_by, ..hold };
        (posted <= hold.transfer.amount).then(|| self.add(transition(Transition::Hold(ended))))?;
        Some(hold.transfer)
    }

    /// Adds the rows of a committed transaction's operations, each with its index. Returns whether all could be derived.
    pub(super) fn execute(&mut self, operations: &[(u32, Operation)], labels: &[Label], books: &Replay) -> bool {
        let (mut is_whole, mut closed, mut postings) = (true, BTreeMap::new(), Vec::new());
        for (index, operation) in operations {
            let mut is_done = true;
            match operation {
                Operation::Create(new) if books.account(new.id).is_none() => {
                    let label = labels.iter().find(|label| label.accounts().any(|it| it == new.id));
                    self.add(transition(Transition::Created((*new, label.cloned()))));
                }
                Operation::Transfer(transfer) => postings.push((*index, *transfer)),
                Operation::Pend(pend) => self.add(transition(Transition::Hold(begun(pend, self.at, self.txn)))),
                Operation::Post(post) => {
                    let held = self.end_hold(post.named(), (PendingState::Posted, post.amount), books);
                    is_done = held.map(|held| postings.push((*index, post.posted(&held)))).is_some();
                }
                Operation::Void(it) => {
                    is_done = self.end_hold(it.named(), (PendingState::Voided, Some(0)), books).is_some()
                }
                Operation::Close(account) => _ = closed.insert(*account, true),
                Operation::Open(account) => _ = closed.insert(*account, false),
                Operation::Update(update) => {
                    let before = books.account(update.account).map(|it| it.terms).unwrap_or_default();
                    self.add(transition(Transition::Updated(update.applied_to(before))));
                }
                _ => {}
            }
            if let Some(id) = operation.named().filter(|id| is_done && *id != self.txn) {
                self.add_commit(id, Some(operation.digest()));
            }
            is_whole &= is_done;
        }
        self.add_postings(postings);
        for (account, is_closed) in closed {
            match self.account(account, books) {
                Some((ledger, flags)) if flags.has(Flags::CLOSED) != is_closed => {
                    self.add(transition(Transition::Switched(Switch { account, ledger, is_closed })));
                }
                found => is_whole &= found.is_some(),
            }
        }
        is_whole
    }

    /// The ledger and flags of an account before the transaction, or as it creates it.
    pub(super) fn account(&self, id: AccountId, books: &Replay) -> Option<(u32, Flags)> {
        let created = |row: &Changed| match row {
            Changed::Transition(it) => match &**it {
                Transition::Created((new, _)) if new.id == id => Some((new.ledger, new.flags)),
                _ => None,
            },
            _ => None,
        };
        books.account(id).map(|it| (it.ledger, it.flags)).or_else(|| self.rows.iter().find_map(created))
    }

    /// Gives every transfer and hold both sides. An operation's own outcome was beside its debit side.
    pub(super) fn add_sides(&mut self, books: &Replay) {
        let is_recorded = self.outcome().is_some();
        let has_capture = self.rows.iter().filter_map(Changed::hold).any(|hold| hold.state == PendingState::Posted);
        let (txn, mut commits) = (self.txn, Vec::new());
        for row in &mut self.rows {
            let sides = row.sided().map_or(Sides::Both, |(_, sides)| sides);
            self.is_completed |= sides != Sides::Both;
            match row {
                Changed::Posted(it) => {
                    if it.kind != PostingKind::Within {
                        it.kind = if is_recorded { PostingKind::Recorded } else { PostingKind::Alone };
                    } else if sides == Sides::Credit && !txn.derives(it.transfer.id) {
                        // The content of a capture is not in its rows.
                        commits.push((TxnId::from(&it.transfer), (!has_capture).then(|| it.transfer.digest())));
                    }
                    it.sides = Sides::Both;
                }
                Changed::Transition(it) => {
                    let Transition::Hold(hold) = &mut **it else { continue };
                    let (id, pend) =
                        (TxnId::from(&hold.transfer), Pend { transfer: hold.transfer, timeout: hold.timeout });
                    if sides == Sides::Credit {
                        let expiry = hold.timeout.map(|timeout| hold.made_at + timeout);
                        hold.expires_at = books.open_hold(id).and_then(|open| open.expires_at).or(expiry);
                        commits.extend(
                            (hold.state == PendingState::Open).then(|| (id, Some(Operation::Pend(pend).digest()))),
                        );
                    }
                    hold.sides = Sides::Both;
                }
                Changed::Outcome(_) | Changed::Key(_) => {}
            }
        }
        commits.into_iter().for_each(|(id, digest)| self.add_commit(id, digest));
    }

    /// Gives a committed name its record if that is lost. Without the transaction, the record can only list the postings, and the
    /// name is unknown, too: then it returns true.
    pub(super) fn add_record(&mut self, transaction: Option<&Transaction>) -> bool {
        if !self.txn.first.is_name_home() || self.outcome().is_none_or(|it| it.record.is_some()) {
            return false;
        }
        let postings =
            self.rows.iter().filter_map(|row| if let Changed::Posted(it) = row { Some(it.transfer) } else { None });
        let operations = Vec::from_iter((0..).zip(postings.map(Operation::Transfer)));
        let mut ledgers = Vec::from_iter(self.rows.iter().filter_map(accounts).map(|(_, it)| it));
        ledgers.sort_unstable();
        ledgers.dedup();
        let (name, at) =
            (format!("incomplete:{}", self.txn.id.0).parse().expect("digits may be in a name"), self.at.date);
        self.is_completed = true;
        let Some(outcome) = self.outcome() else { return false };
        let decision = Decision { outcome: outcome.outcome, blame: outcome.blame, at };
        let known = transaction.and_then(|it| Record::of(it, decision));
        let is_rebuilt = known.is_none();
        let record = known.unwrap_or(Record { decision, ledgers, operations, ..Record::cancelled(name, at) });
        outcome.record = Some(to_vec(&record).into());
        is_rebuilt
    }
}

fn begun(&Pend { transfer, timeout }: &Pend, at: Moment, begun_by: TxnId) -> PendingTransfer {
    let (sides, made_at, state, expires_at) =
        (Sides::Both, at.date, PendingState::Open, timeout.map(|it| at.date + it));
    PendingTransfer {
        transfer,
        sides,
        made_at,
        timeout,
        expires_at,
        state,
        ended_at: None,
        posted: 0,
        begun_by,
        ended_by: None,
    }
}
