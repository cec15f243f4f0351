//! Checks the controls of accounts (floors, freezes and closings), in the order of all changes.
//!
//! - Every transaction obeys the floors and freezes from before it, unless it is forced, and posts nothing into a
//!   closed period.
//! - A payment comes after every update of its accounts that was acknowledged before it was sent.
//! - A rejection for a floor or a freeze was true at some moment of its request, and one for a closed period needs a
//!   closing.
//! - A source that gives what it has never draws on the overdraft limit, and is empty before a later one pays.
//!
//! It shares no code with the ledger or the verifier of backups.

use std::collections::{BTreeMap, BTreeSet};

use drachma_payments::{Leg, Quantity, STRICT_ATTEMPTS};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{
    Account, AppliedUpdate, ChangeContent, Flags, Freeze, Operation, Outcome, PendingState, PlaceHold, Reason, Record,
    RejectionCause, Sides,
};
use drachma_protocol::time::Date;

use crate::checkers::Verdict;
use crate::history::{History, ShopRequest};
use crate::shop::{CODE, LEDGER};

/// The debits with those of holds.
fn total_debits(account: &Account) -> u128 {
    account.debits_posted.saturating_add(account.debits_pending)
}

fn is_below_floor(account: &Account, used: u128) -> bool {
    account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS)
        && used > account.credits_posted.saturating_add(account.controls.overdraft_limit)
}

/// Checks what the rows of one transaction have done to an account.
pub(super) fn check_controls(before: &Account, after: &Account, rows: &[ChangeContent]) -> Verdict {
    let is_forced =
        rows.iter().filter_map(ChangeContent::updated).any(|update| update.account == after.id && update.forced);
    let mut debited = 0_u128;
    let mut captured = 0_u128;
    let mut credited = 0_u128;
    for row in rows {
        let ended = row.hold().filter(|hold| hold.state != PendingState::Open);
        match (row.transfer_and_sides(), ended) {
            (Some((transfer, Sides::Debit)), None) if transfer.debit == after.id => {
                debited = debited.saturating_add(transfer.amount)
            }
            (Some((transfer, Sides::Debit)), Some(hold)) if transfer.debit == after.id => captured += hold.posted,
            (Some((transfer, Sides::Credit)), None) if transfer.credit == after.id => {
                credited = credited.saturating_add(transfer.amount);
            }
            _ => {}
        }
    }
    let is_frozen = match before.controls.frozen {
        Freeze::No => false,
        Freeze::Debits => debited > captured && !is_forced,
        Freeze::All if is_forced => credited > debited || after.credits_pending > before.credits_pending,
        Freeze::All => debited > 0 || credited > 0,
    };
    let takes = total_debits(after).saturating_sub(total_debits(before)) > after.credits_posted - before.credits_posted;
    let breaks_floor =
        takes && !is_forced && is_below_floor(&Account { controls: before.controls, ..*after }, total_debits(after));
    let credits = after.credits_posted.saturating_add(after.credits_pending);
    let breaks_ceiling = after.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) && credits > after.debits_posted;
    if is_frozen {
        return Err(format!("it passes a freeze: {before:?} becomes {after:?}"));
    }
    if breaks_floor || breaks_ceiling {
        return Err(format!("beyond its limit: {before:?} becomes {after:?}"));
    }
    Ok(())
}

/// Checks an update of an account in a transaction with this date.
pub(super) fn check_update(account: &Account, update: &AppliedUpdate, date: Date) -> Verdict {
    let AppliedUpdate { before, after, .. } = *update;
    let has_floor = account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
    let is_right = before == account.controls
        && (has_floor || after.overdraft_limit == 0)
        && (before.closed_before..=date).contains(&after.closed_before);
    if is_right { Ok(()) } else { Err(format!("{account:?} cannot get {update:?} at {date:?}")) }
}

/// When the first call under a name began, and when the first one had its receipt.
#[derive(Clone, Copy)]
struct CallTimes {
    invoked: u64,
    known: u64,
}

/// An account after a transaction.
struct Stage {
    account: Account,
    /// The transaction, if it has a name of the shop.
    times: Option<(TxnId, CallTimes)>,
    is_update: bool,
}

/// The successive states of the shop's accounts.
pub(super) struct AccountHistories<'a> {
    history: &'a History,
    call_times: BTreeMap<TransferId, CallTimes>,
    /// The transfers of the first request under each name. Those of its rivals differ only in their amounts.
    legs: BTreeMap<TransferId, &'a [Leg]>,
    /// The payments that have used up their [`STRICT_ATTEMPTS`], and so may leave new money in a source. The checker
    /// `payments` still compares their amounts with what they have read.
    relaxed: BTreeSet<TransferId>,
    stages: BTreeMap<AccountId, Vec<Stage>>,
    records: Vec<(Record, CallTimes)>,
}

impl<'a> AccountHistories<'a> {
    pub(super) fn new(history: &'a History) -> AccountHistories<'a> {
        let mut call_times = BTreeMap::new();
        let mut legs = BTreeMap::new();
        for call in &history.calls {
            // The calls are in the order in which they began.
            let times =
                call_times.entry(call.name.id()).or_insert(CallTimes { invoked: call.invoked, known: u64::MAX });
            if let Some((at, _)) = call.ended.as_ref().filter(|(_, ended)| ended.receipt().is_some()) {
                times.known = times.known.min(*at);
            }
            let ShopRequest::Pay(payment) = &call.request else { continue };
            legs.entry(call.name.id()).or_insert(&payment.transfers[..]);
        }
        let relaxed = history.calls.iter().filter(|call| call.read.len() > STRICT_ATTEMPTS as usize);
        let relaxed = relaxed.map(|call| call.name.id()).collect();
        AccountHistories { history, call_times, legs, relaxed, stages: BTreeMap::new(), records: Vec::new() }
    }

    /// Records a transaction, with the accounts that it has changed.
    pub(super) fn add(&mut self, txn: TxnId, rows: &[ChangeContent], changed: &[Account]) -> Verdict {
        let times = self.call_times.get(&txn.id).copied();
        for account in changed.iter().filter(|account| account.code == CODE) {
            let is_update = rows.iter().filter_map(ChangeContent::updated).any(|update| update.account == account.id);
            let stage = Stage { account: *account, times: times.map(|times| (txn, times)), is_update };
            self.stages.entry(account.id).or_default().push(stage);
        }
        for leg in self.legs.get(&txn.id).copied().unwrap_or_default() {
            self.check_sources(txn.id, leg, rows)?;
        }
        let records = rows
            .iter()
            .filter_map(|row| if let ChangeContent::Outcome(decided) = row { decided.decode_record() } else { None });
        self.records.extend(records.zip(times));
        Ok(())
    }

    /// Checks the state in which the last transaction has left the sources of one of its transfers.
    fn check_sources(&self, id: TransferId, leg: &Leg, rows: &[ChangeContent]) -> Verdict {
        let has_paid = |source: &AccountId| {
            let mut transfers = rows.iter().filter_map(ChangeContent::transfer_and_sides);
            transfers.any(|(transfer, _)| (transfer.debit, transfer.credit) == (*source, leg.to.id(LEDGER)))
        };
        let sources: Vec<_> = leg.sources().map(|source| source.id(LEDGER)).collect();
        for (index, source) in sources.iter().enumerate() {
            let Some(Stage { account, .. }) = self.stages.get(source).and_then(|stages| stages.last()) else {
                continue;
            };
            let later = &sources[index + 1..];
            let pays_rest = matches!(leg.amount, Quantity::Exactly(_)) && later.is_empty();
            if !pays_rest && has_paid(source) && total_debits(account) > account.credits_posted {
                return Err(format!("a source gives more than is available, and is left as {account:?}"));
            }
            let is_skipped = leg.amount != Quantity::Sweep && later.iter().any(has_paid);
            if is_skipped && !self.relaxed.contains(&id) && total_debits(account) < account.credits_posted {
                return Err(format!("a later source pays, although {account:?} is not empty"));
            }
        }
        Ok(())
    }

    /// Compares the order with what the shop knew, after the last transaction.
    pub(super) fn check(&self) -> Verdict {
        for stages in self.stages.values() {
            let mut latest: Option<(TxnId, CallTimes)> = None;
            for (stage, (txn, own)) in stages.iter().filter_map(|stage| Some((stage, stage.times?))) {
                if let Some((early, _)) = latest.filter(|(_, other)| stage.is_update && own.known < other.invoked) {
                    return Err(format!("{early} was sent after the update {txn} was known, but comes before it"));
                }
                latest = latest.filter(|(_, other)| other.invoked > own.invoked).or(Some((txn, own)));
            }
        }
        match self.records.iter().find(|(record, times)| !self.is_justified(record, *times)) {
            Some((record, CallTimes { invoked, known })) => {
                Err(format!("at no time from {invoked} to {known} us is {record:?} true"))
            }
            None => Ok(()),
        }
    }

    /// The states of an account that a request may have seen. Only updates bound them exactly, because they lock their
    /// account.
    fn possible_states(&self, account: AccountId, times: CallTimes) -> impl Iterator<Item = &Account> {
        let stages = self.stages.get(&account).map_or(&[][..], Vec::as_slice);
        let update = |stage: &Stage| stage.times.filter(|_| stage.is_update).map(|(_, times)| times);
        let first = stages
            .iter()
            .rposition(|stage| update(stage).is_some_and(|other| other.known < times.invoked))
            .unwrap_or(0);
        let is_early = move |stage: &&Stage| update(stage).is_none_or(|other| other.invoked <= times.known);
        stages[first..].iter().take_while(is_early).map(|stage| &stage.account)
    }

    /// Whether a decision can follow from the controls and the closings.
    fn is_justified(&self, record: &Record, times: CallTimes) -> bool {
        let operations = || record.operations.iter().map(|(_, operation)| operation);
        let transfers = || {
            operations().filter_map(|operation| match operation {
                Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => Some(transfer),
                _ => None,
            })
        };
        let date = |operation: &Operation| match operation {
            Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => transfer.effective_at,
            Operation::Capture(capture) => capture.effective_at,
            _ => Date(0),
        };
        let is_late = |before: Date| operations().map(date).any(|date| date > Date(0) && date < before);
        let mut closings = self.history.closings.iter().filter(|closing| is_late(closing.before));
        let (reason, id) = match (record.decision.outcome, record.decision.blame) {
            (Outcome::Committed, _) => {
                return !closings.any(|closing| closing.closed.is_some_and(|at| at < times.invoked));
            }
            (Outcome::Rejected(Reason::PeriodClosed), _) => {
                return closings.any(|closing| closing.invoked <= times.known);
            }
            (Outcome::Rejected(reason), Some(RejectionCause::Account(id))) => (reason, id),
            (Outcome::Rejected(reason), _) => return reason != Reason::Frozen,
        };
        let is_forced = operations().any(|operation| match operation {
            Operation::Update(update) => update.account == id && update.forced,
            _ => false,
        });
        let taken: u128 =
            transfers().filter(|transfer| transfer.debit == id && !is_forced).map(|transfer| transfer.amount).sum();
        let captures = operations().any(|operation| match operation {
            Operation::Capture(capture) => [capture.debit, capture.credit].contains(&id),
            _ => false,
        });
        let moves = taken > 0 || captures || transfers().any(|transfer| transfer.credit == id);
        let mut states = self.possible_states(id, times);
        match reason {
            Reason::ExceedsCredits => {
                taken > 0 && states.any(|account| is_below_floor(account, total_debits(account) + taken))
            }
            Reason::Frozen => states.any(|account| match account.controls.frozen {
                Freeze::No => false,
                Freeze::Debits => taken > 0,
                Freeze::All => moves,
            }),
            Reason::NoFloor => states.all(|account| !account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS)),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::{
        AccountControls, Decision, Posting, PostingKind, Transaction, Transfer, Transition, TxnName, Update,
    };

    use super::*;
    use crate::history::ClosingRecord;

    const WALLET: AccountId = AccountId(1);

    fn wallet(debits_posted: u128, credits_posted: u128, overdraft_limit: u128, frozen: Freeze) -> Account {
        let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
        let controls = AccountControls { overdraft_limit, frozen, ..AccountControls::default() };
        Account { id: WALLET, code: CODE, flags, debits_posted, credits_posted, controls, ..Account::default() }
    }

    fn debit(amount: u128) -> Transfer {
        Transfer { debit: WALLET, credit: AccountId(2), amount, ..Transfer::default() }
    }

    /// Whether an account may pay and receive these amounts in one transaction.
    fn passes(before: Account, [paid, received]: [u128; 2], forced: bool) -> bool {
        let credit = Transfer { debit: AccountId(2), credit: WALLET, ..debit(received) };
        let sides = [(debit(paid), Sides::Debit), (credit, Sides::Credit)]
            .into_iter()
            .filter(|(transfer, _)| transfer.amount > 0);
        let mut rows: Vec<_> = sides
            .map(|(transfer, sides)| ChangeContent::Posted(Posting { transfer, sides, kind: PostingKind::Within }))
            .collect();
        let updated = Update { forced, ..Update::of(WALLET, 0) }.applied_to(before.controls);
        rows.push(ChangeContent::Transition(Box::new(Transition::Updated(updated))));
        let debits_posted = before.debits_posted + paid;
        let credits_posted = before.credits_posted + received;
        check_controls(&before, &Account { debits_posted, credits_posted, ..before }, &rows).is_ok()
    }

    #[test]
    fn only_an_unforced_transaction_that_takes_is_bound_by_the_floor() {
        let full = wallet(0, 100, 50, Freeze::No);
        let overdrawn = wallet(200, 100, 50, Freeze::No);
        assert!(passes(full, [150, 0], false) && !passes(full, [151, 0], false) && passes(full, [151, 0], true));
        assert!(passes(overdrawn, [0, 10], false) && passes(overdrawn, [10, 10], false));
        assert!(!passes(overdrawn, [11, 10], false));
    }

    #[test]
    fn a_freeze_applies_to_gross_amounts() {
        let [debits, all] = [Freeze::Debits, Freeze::All].map(|frozen| wallet(0, 100, 0, frozen));
        assert!(passes(debits, [0, 10], false) && !passes(debits, [10, 10], false) && passes(debits, [10, 10], true));
        assert!(passes(all, [10, 0], true) && !passes(all, [10, 0], false) && !passes(all, [0, 10], true));
        assert!(passes(all, [10, 10], true) && !passes(all, [10, 11], true) && !passes(all, [10, 10], false));
    }

    fn record(transfer: Transfer, outcome: Outcome) -> Record {
        let name: TxnName = "a:1".parse().unwrap();
        let transaction = Transaction::new(TransferId(0), Vec::new(), vec![Operation::Transfer(transfer)]).named(name);
        Record::of(&transaction, Decision { outcome, blame: Some(RejectionCause::Account(WALLET)), at: Date(1) })
            .unwrap()
    }

    #[test]
    fn a_rejection_by_controls_that_were_known_to_be_replaced_is_found() {
        let history = History::default();
        let mut histories = AccountHistories::new(&history);
        let update = Some((TxnId::default(), CallTimes { invoked: 10, known: 20 }));
        let stages = vec![
            Stage { account: wallet(0, 100, 0, Freeze::Debits), times: None, is_update: false },
            Stage { account: wallet(0, 100, 500, Freeze::No), times: update, is_update: true },
        ];
        histories.stages.insert(WALLET, stages);
        let is_true = |amount, reason, invoked| {
            histories.is_justified(&record(debit(amount), Outcome::Rejected(reason)), CallTimes { invoked, known: 30 })
        };
        for reason in [Reason::ExceedsCredits, Reason::Frozen] {
            assert!(is_true(600, reason, 19) && !is_true(600, reason, 21), "{reason}");
        }
        assert!(is_true(601, Reason::ExceedsCredits, 21) && !is_true(100, Reason::ExceedsCredits, 19));
    }

    #[test]
    fn a_late_booking_after_its_closing_or_a_rejection_before_it_is_found() {
        let closings = vec![ClosingRecord { before: Date(100), invoked: 10, closed: Some(20) }];
        let history = History { closings, ..History::default() };
        let is_true = |effective, outcome, invoked| {
            let record = record(Transfer { effective_at: Date(effective), ..debit(1) }, outcome);
            AccountHistories::new(&history).is_justified(&record, CallTimes { invoked, known: invoked + 5 })
        };
        let committed = Outcome::Committed;
        let late = Outcome::Rejected(Reason::PeriodClosed);
        assert!(is_true(99, committed, 19) && !is_true(99, committed, 21) && is_true(100, committed, 21));
        assert!(is_true(99, late, 5) && !is_true(99, late, 4) && !is_true(100, late, 21));
    }
}
