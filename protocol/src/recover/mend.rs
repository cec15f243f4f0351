//! Makes a transaction fit the books when something before it is lost (rules 4 and 5).

use std::collections::{BTreeMap, BTreeSet};

use super::complete::{Draft, switch_of, transition};
use super::contest::accounts;
use super::merge::{Finding, MergeError, Merged, Repair};
use super::room::{HUGE, Turnover, largest_total, overflows};
use crate::ids::{AccountId, ShardId, TransferId, TxnId};
use crate::message::changes::StreamOrigin;
use crate::model::{
    Account, AccountName, Change, Changed, Flags, KeyParts, Label, NewAccount, Operation, Pend, PendingState,
    PendingTransfer, Posting, PostingKind, Sides, Switch, Transfer, Transition, TxnName, Update,
};
use crate::stream::Replay;
use crate::stream::chain::{Part, Stretch};
use crate::time::{Date, Moment, Timestamp};
use crate::wire::codec::to_vec;

/// The size of a part's rows in memory, in bytes.
const PART_BYTES: usize = 4 << 20;

/// The first thing that keeps a transaction out of the books.
#[derive(Clone, Copy)]
enum Need {
    /// One of its accounts is in another ledger.
    Ledger,
    /// Another hold is open under the id of one of its own.
    Void(PendingTransfer),
    /// It ends this hold, which has not begun.
    Begin(PendingTransfer),
    /// This account, of this ledger, is closed.
    Reopen(AccountId, u32),
    /// This transfer with the suspense account, whose id is still 0, makes up for a shortfall.
    Funds(Transfer),
    /// This account, of this ledger, does not exist.
    Account(AccountId, u32),
}

/// The totals of a transaction's accounts after it. Accounts that do not exist are left out.
fn totals_after(draft: &Draft, books: &Replay) -> BTreeMap<AccountId, Account> {
    let mut after = BTreeMap::new();
    for row in &draft.rows {
        let Some((transfer, _)) = row.sided() else { continue };
        for id in [transfer.debit, transfer.credit] {
            let Some((ledger, flags)) = draft.account(id, books) else { continue };
            let before = || books.account(id).copied().unwrap_or(Account { id, ledger, flags, ..Account::default() });
            let it = after.entry(id).or_insert_with(before);
            let (posted, pending) = match id == transfer.debit {
                true => (&mut it.debits_posted, &mut it.debits_pending),
                false => (&mut it.credits_posted, &mut it.credits_pending),
            };
            match row.hold().map(|hold| hold.state) {
                None => *posted = posted.saturating_add(transfer.amount),
                Some(PendingState::Open) => *pending = pending.saturating_add(transfer.amount),
                Some(_) => *pending = pending.saturating_sub(transfer.amount),
            }
        }
    }
    after
}

/// The transfer that makes an account obey its rule again. `it` is the account after the transaction.
fn shortfall(it: &Account, draft: &Draft, books: &Replay) -> Option<Transfer> {
    let is_forced = || draft.rows.iter().filter_map(Changed::updated).any(|row| row.forced && row.account == it.id);
    // An account may stay below its floor (hazard R16).
    let sinks = it.overdraft() > books.account(it.id).map_or(0, Account::greatest_overdraft) && !is_forced();
    let debits = sinks.then(|| it.overdraft() - it.terms.overdraft_limit);
    let excess = it.credits_posted.saturating_add(it.credits_pending).saturating_sub(it.debits_posted);
    let credits = (it.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) && excess > 0).then_some(excess);
    let transfer = Transfer { ledger: it.ledger, code: 1, ..Transfer::default() };
    let deposit = debits.map(|amount| Transfer { credit: it.id, amount, ..transfer });
    deposit.or(credits.map(|amount| Transfer { debit: it.id, amount, ..transfer }))
}

fn need(draft: &Draft, books: &Replay) -> Option<Need> {
    let touched = || draft.rows.iter().filter_map(accounts).flat_map(|(ids, ledger)| ids.map(|id| (id, ledger)));
    if touched().any(|(id, ledger)| draft.account(id, books).is_some_and(|(found, _)| found != ledger)) {
        return Some(Need::Ledger);
    }
    for hold in draft.rows.iter().filter_map(Changed::hold) {
        let id = TxnId::from(&hold.transfer);
        match books.open_hold(id) {
            Some(open) if hold.state == PendingState::Open || open.transfer != hold.transfer => {
                return Some(Need::Void(*open));
            }
            None if draft.hold(id, true).is_none() => return Some(Need::Begin(*hold)),
            _ => {}
        }
    }
    let is_closed = |id| books.account(id).is_some_and(|it| it.flags.has(Flags::CLOSED));
    let switches = |id| draft.rows.iter().filter_map(switch_of).any(|it| it.account == id);
    let postings = draft.rows.iter().filter(|row| matches!(row, Changed::Posted(_))).filter_map(accounts);
    let mut posted = postings.flat_map(|(ids, ledger)| ids.map(|id| (id, ledger)));
    if let Some((id, ledger)) = posted.find(|(id, _)| is_closed(*id) && !switches(*id)) {
        return Some(Need::Reopen(id, ledger));
    }
    if let Some((it, transfer)) =
        totals_after(draft, books).into_values().find_map(|it| Some((it, shortfall(&it, draft, books)?)))
    {
        return Some(if is_closed(it.id) { Need::Reopen(it.id, it.ledger) } else { Need::Funds(transfer) });
    }
    touched().find(|(id, _)| draft.account(*id, books).is_none()).map(|(id, ledger)| Need::Account(id, ledger))
}

/// Lets a transaction through the freezes that forbid it, and makes its updates begin with the terms of the books (hazard R31).
/// Returns those accounts. They stay frozen: the transaction may have been forced, and then no unfreezing is lost.
fn fit_terms(draft: &mut Draft, books: &Replay) -> BTreeSet<AccountId> {
    let frozen = books.frozen_against(draft.rows.iter());
    for it in frozen.iter().filter_map(|id| books.account(*id)) {
        draft.add(transition(Transition::Updated(Update::of(it.id, it.ledger).applied_to(it.terms))));
    }
    for index in 0..draft.rows.len() {
        let Some(mut row) = draft.rows[index].updated().copied() else { continue };
        row.before = books.account(row.account).map(|it| it.terms).unwrap_or_default();
        row.after.closed_before = row.after.closed_before.max(row.before.closed_before);
        row.forced |= frozen.contains(&row.account);
        // An account that was recreated has no rule.
        if !draft.account(row.account, books).is_some_and(|(_, it)| it.allows_limit()) {
            row.after.overdraft_limit = 0;
        }
        draft.rows[index] = transition(Transition::Updated(row));
    }
    frozen
}

fn created(row: &Changed) -> Option<NewAccount> {
    let Changed::Transition(it) = row else { return None };
    if let Transition::Created((new, _)) = **it { Some(new) } else { None }
}

/// The merged history so far.
pub(super) struct Journal {
    pub(super) books: Replay,
    pub(super) suspense: BTreeMap<u32, AccountId>,
    /// For each ledger without a suspense account: the amount that needs one.
    pub(super) lacking: BTreeMap<u32, u128>,
    /// The ids of damaged shards that have got outcomes since the mark. No group has checked them against each other.
    pub(super) decided: BTreeSet<TxnId>,
    pub(super) turnover: Turnover,
    /// The rows of the next part, and their size.
    rows: Vec<Change>,
    bytes: usize,
    /// What is added to timestamps. A repair takes one of its own, right before the transaction that needs it.
    shift: u64,
    /// The end of the surviving history. It is part of the ids of repairs, so that no client can have used them (hazard B28).
    end: Timestamp,
    pub(super) last: Timestamp,
    pub(super) ready: Vec<Merged>,
}

impl Journal {
    pub(super) fn new(origin: &StreamOrigin, suspense: BTreeMap<u32, AccountId>, end: Timestamp) -> Journal {
        let (lacking, decided, turnover, rows, ready) = Default::default();
        Journal {
            books: Replay::new(origin),
            suspense,
            lacking,
            decided,
            turnover,
            rows,
            bytes: 0,
            shift: 0,
            end,
            last: Timestamp(0),
            ready,
        }
    }

    /// Whether a transaction fits the books, but for accounts that were created in a lost entry of another group.
    pub(super) fn fits(&self, draft: &Draft) -> bool {
        matches!(need(draft, &self.books), None | Some(Need::Account(..)))
            && self.books.frozen_against(draft.rows.iter()).is_empty()
            && !self.books.is_late(draft.rows.iter(), draft.at.date)
    }

    /// Whether a transaction changes the totals of an account that may run out of room.
    pub(super) fn is_tight(&self, draft: &Draft) -> bool {
        let mut accounts = draft.rows.iter().filter_map(Changed::sided).flat_map(|(it, _)| [it.debit, it.credit]);
        accounts.any(|id| self.turnover.is_tight(id, &self.books))
    }

    /// Releases holds whose ends may be lost, the largest first, while a transaction finds no room or no funds at their account.
    fn make_room(
        &mut self,
        draft: &mut Draft,
        name: Option<&TxnName>,
        is_damaged: &dyn Fn(AccountId) -> bool,
    ) -> Result<(), MergeError> {
        if !self.is_tight(draft) {
            return Ok(());
        }
        for id in totals_after(draft, &self.books).into_keys() {
            let is_strained = |books: &Replay, draft: &Draft| {
                books.account(id).is_some_and(|it| overflows(draft, it))
                    || shortfall(&totals_after(draft, books)[&id], draft, books).is_some()
            };
            if !self.turnover.is_tight(id, &self.books) || !is_strained(&self.books, draft) {
                continue;
            }
            let is_doubtful = |hold: &PendingTransfer| {
                let accounts = [hold.transfer.debit, hold.transfer.credit];
                let is_ended_here = draft.hold(TxnId::from(&hold.transfer), false).is_some();
                accounts.contains(&id) && accounts.into_iter().all(is_damaged) && !is_ended_here
            };
            let mut holds = Vec::from_iter(self.books.holds().map(|(hold, _)| *hold).filter(is_doubtful));
            holds.sort_by_key(|hold| hold.transfer.amount);
            while let Some(hold) = holds.pop().filter(|_| is_strained(&self.books, draft)) {
                // If it was open after all, its end begins it again, and must not decide its id again.
                self.decided.insert(TxnId::from(&hold.transfer));
                self.supply(Need::Void(hold), draft)?.into_iter().for_each(|what| self.report(draft, name, what));
            }
        }
        Ok(())
    }

    fn shifted(&self, at: Moment) -> Moment {
        Moment { timestamp: Timestamp(at.timestamp.0.saturating_add(self.shift)), ..at }
    }

    pub(super) fn report(&mut self, draft: &Draft, name: Option<&TxnName>, what: Repair) {
        self.ready.push(Merged::Finding(Finding {
            at: self.shifted(draft.at),
            txn: draft.txn,
            name: name.cloned(),
            what,
        }));
    }

    /// Appends a transaction, after the repairs that it needs. `is_damaged` tells the accounts that no healthy group has.
    pub(super) fn append(
        &mut self,
        draft: &mut Draft,
        name: Option<&TxnName>,
        is_damaged: &dyn Fn(AccountId) -> bool,
    ) -> Result<(), MergeError> {
        // Each repair removes its need. The limit only guards against rules that no balance can obey.
        for _ in 0..8 * (draft.rows.len() + 1) {
            self.make_room(draft, name, is_damaged)?;
            match need(draft, &self.books) {
                None | Some(Need::Ledger) => break,
                Some(need) => self.supply(need, draft)?.into_iter().for_each(|what| self.report(draft, name, what)),
            }
        }
        for new in draft.rows.iter().filter_map(created).filter(|new| self.suspense.get(&new.ledger) == Some(&new.id)) {
            if self.books.account(new.id).is_some_and(|found| !new.is(found)) {
                return Err(MergeError::Suspense(new.id, "is created after the first shortfall"));
            }
        }
        draft.rows.retain(|row| created(row).is_none_or(|new| self.books.account(new.id).is_none()));
        let flags = |it: Switch| Some((it.account, draft.account(it.account, &self.books)?.1.has(Flags::CLOSED)));
        let mut closed = BTreeMap::from_iter(draft.rows.iter().filter_map(switch_of).filter_map(flags));
        draft.rows.retain(|row| {
            switch_of(row).is_none_or(|it| closed.insert(it.account, it.is_closed) != Some(it.is_closed))
        });
        fit_terms(draft, &self.books).into_iter().for_each(|id| self.report(draft, name, Repair::FreezePassed(id)));
        self.put(draft)
    }

    /// Makes one repair, and returns what must be reported.
    fn supply(&mut self, need: Need, draft: &mut Draft) -> Result<Option<Repair>, MergeError> {
        let (at, cause) = (draft.at, (draft.txn, self.shift, self.end));
        let id = TransferId(xxhash_rust::xxh3::xxh3_128(&to_vec(&cause)));
        let (first, row, what) = match need {
            Need::Ledger => return Ok(None),
            Need::Account(id, ledger) => {
                self.create(at, NewAccount { id, ledger, code: 1, ..NewAccount::default() }, None)?;
                return Ok(Some(Repair::AccountRecreated(id)));
            }
            Need::Begin(hold) => return Ok(Some(self.begin(hold, draft))),
            Need::Void(open) => {
                let ended = PendingTransfer { state: PendingState::Expired, ended_at: Some(at.date), ..open };
                (
                    open.transfer.debit,
                    transition(Transition::Hold(ended)),
                    Repair::HoldVoided(TxnId::from(&open.transfer)),
                )
            }
            Need::Reopen(account, ledger) => {
                let row = transition(Transition::Switched(Switch { account, ledger, is_closed: false }));
                (account, row, Repair::AccountReopened(account))
            }
            Need::Funds(transfer) => {
                let (account, suspense) = (transfer.debit.max(transfer.credit), self.suspense_for(at, &transfer)?);
                // The transaction itself may create the account.
                if let Some(row) = draft.rows.iter().find(|row| created(row).is_some_and(|new| new.id == account))
                    && self.books.account(account).is_none()
                {
                    self.put_repair(at, TxnId { id: TransferId(0), first: account }, row.clone())?;
                }
                let (debit, credit) =
                    if transfer.credit == account { (suspense, account) } else { (account, suspense) };
                let (transfer, sides, kind) =
                    (Transfer { id, debit, credit, ..transfer }, Sides::Both, PostingKind::Alone);
                (debit, Changed::Posted(Posting { transfer, sides, kind }), Repair::Suspense(transfer))
            }
        };
        self.put_repair(at, TxnId { id, first }, row)?;
        Ok(Some(what))
    }

    /// Lets a transaction begin the hold that it ends. Rules only hold between transactions, so it needs no funds.
    fn begin(&mut self, ended: PendingTransfer, draft: &mut Draft) -> Repair {
        let open = PendingTransfer { state: PendingState::Open, ended_at: None, ended_by: None, posted: 0, ..ended };
        let (id, pend) = (TxnId::from(&open.transfer), Pend { transfer: open.transfer, timeout: open.timeout });
        draft.add(transition(Transition::Hold(open)));
        if self.decided.insert(id) {
            // As a transaction of its own, it had a digest that cannot be derived.
            draft.add_commit(id, (open.begun_by != id).then(|| Operation::Pend(pend).digest()));
        }
        Repair::HoldRecreated(id)
    }

    /// The suspense account for a shortfall, which exists afterwards.
    fn suspense_for(&mut self, at: Moment, shortfall: &Transfer) -> Result<AccountId, MergeError> {
        let &Transfer { debit, credit, ledger, amount, .. } = shortfall;
        // Without one, the merge continues with a number that no account can have, so that its error names all ledgers.
        let absent = AccountId(AccountId::name_home(ShardId(0)).0 | 1 << 64 | u128::from(ledger));
        let id = self.suspense.get(&ledger).copied().unwrap_or(absent);
        if amount >= HUGE || self.books.account(id).map_or(0, largest_total).checked_add(amount).is_none() {
            // One account cannot pay for several such shortfalls, but it can for those of one account.
            let name: AccountName = format!("suspense:{}:{}", self.end.0, debit.max(credit).0).parse().expect("a name");
            let new = NewAccount { id: name.account(ledger), ledger, code: 1, ..NewAccount::default() };
            if self.books.account(new.id).is_none() {
                self.create(at, new, Some(Label::Account { ledger, name }))?;
            }
            return Ok(new.id);
        }
        if id == absent {
            let sum = self.lacking.entry(ledger).or_default();
            *sum = sum.saturating_add(amount);
        }
        match self.books.account(id) {
            None => self.create(at, NewAccount { id, ledger, code: 1, ..NewAccount::default() }, None)?,
            Some(it) if it.ledger != ledger => return Err(MergeError::Suspense(id, "is in another ledger")),
            Some(it) if it.flags.without(Flags::HISTORY) != Flags::NONE => {
                return Err(MergeError::Suspense(id, "has a rule, or is closed"));
            }
            Some(_) => {}
        }
        Ok(id)
    }

    fn create(&mut self, at: Moment, new: NewAccount, label: Option<Label>) -> Result<(), MergeError> {
        self.put_repair(at, TxnId { id: TransferId(0), first: new.id }, transition(Transition::Created((new, label))))
    }

    fn put_repair(&mut self, at: Moment, txn: TxnId, row: Changed) -> Result<(), MergeError> {
        self.shift += 1;
        let mut repair = Draft::new(at, txn, vec![row]);
        fit_terms(&mut repair, &self.books);
        self.put(&mut repair)?;
        self.shift += 1;
        Ok(())
    }

    fn put(&mut self, draft: &mut Draft) -> Result<(), MergeError> {
        let at = self.shifted(draft.at);
        if self.bytes >= PART_BYTES && at.timestamp > self.last {
            self.end_part(at.timestamp, Date(0));
        }
        let first = self.rows.len();
        self.rows.extend(draft.rows.drain(..).map(|what| Change { at, txn: draft.txn, by: draft.by.clone(), what }));
        self.bytes += self.rows[first..].iter().map(Change::bytes).sum::<usize>();
        self.last = at.timestamp;
        Ok(self.books.apply(&self.rows[first..])?)
    }

    /// Hands out the rows so far. The changes of keys are not among them, so the backup needs a scan.
    pub(super) fn end_part(&mut self, until: Timestamp, complete: Date) {
        let (rows, trimmed) = (std::mem::take(&mut self.rows), Some(Timestamp(until.0 - 1)));
        self.ready.push(Merged::Part(Part::Changes(Stretch {
            until,
            complete,
            trimmed,
            rows,
            lost: KeyParts::default(),
        })));
        self.bytes = 0;
    }
}
