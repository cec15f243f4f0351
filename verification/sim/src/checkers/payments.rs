//! Named payments keep their rules, as the [shop](crate::shop) sees them.
//!
//! - A name has one receipt, which every replay and lookup repeats. It answers one request, and the others get
//!   conflicts.
//! - The ledger has done what the receipts say, and nothing else.
//! - A hold has one end, which ends all its transfers.
//! - The reversals of a transfer never exceed it, forced or not, and none is rejected while it fits.
//! - Each source gives what was available when the sources were read, in turn, and a lost race is never recorded.
//!
//! The checker uses only requests, results and the ledger's rows. It does not decode the notes that the payments
//! library stores, so it shares no code with the rules that it checks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use drachma_payments::{
    AccountUpdate, Action, Amount, Amounts, Cancellation, Code, Details, Effect, Error, Leg, Line, Payment, Quantity,
    Receipt, ReceiptKind,
};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Account, Outcome, PendingState, PendingTransfer, Reason, Sides, Transfer, TxnName};

use super::{Checker, FinalState, Verdict};
use crate::history::{CallRecord, History, ShopRequest, ShopResult};
use crate::shop::{CODE, LEDGER};

/// Checks the shop's receipts against each other and against the ledger.
pub struct Payments;

/// A debit account, a credit account and an amount.
type Movement = (AccountId, AccountId, u128);

struct NameHistory<'a> {
    calls: Vec<&'a CallRecord>,
    receipt: &'a Receipt,
    /// When a call first returned the receipt.
    known: u64,
    outcome: Option<Outcome>,
    posted: Vec<Movement>,
    held: Vec<&'a PendingTransfer>,
}

struct Books<'a>(BTreeMap<TransferId, NameHistory<'a>>);

fn require(is_right: bool, otherwise: impl FnOnce() -> String) -> Verdict {
    if is_right { Ok(()) } else { Err(otherwise()) }
}

fn movement(transfer: &Transfer) -> Movement {
    (transfer.debit, transfer.credit, transfer.amount)
}

fn units(line: &Line) -> u128 {
    line.amount.digits()
}

impl Checker for Payments {
    fn name(&self) -> &'static str {
        "payments"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let books = Books::of(end)?;
        for name in books.0.values() {
            let checked = books
                .check_ledger(name)
                .and_then(|()| books.check_hold(name))
                .and_then(|()| books.check_reversals(name));
            checked.map_err(|text| format!("{}: {text}; its receipt is {:?}", name.receipt.name, name.receipt))?;
            for call in &name.calls {
                let checked = books.check_call(name, call, end.history);
                checked
                    .map_err(|text| format!("{}: {text}: {call:?}; its receipt is {:?}", call.name, name.receipt))?;
            }
        }
        Ok(())
    }
}

impl NameHistory<'_> {
    fn has_committed(&self) -> bool {
        self.receipt.outcome == Outcome::Committed
    }

    fn is_rejected(&self, reason: Reason) -> bool {
        self.receipt.outcome == Outcome::Rejected(reason)
    }

    /// Whether it was rejected only because a source had changed since it was read. The shop sets no conditions of its
    /// own, and a source that only gives what it has cannot lack the money.
    fn has_lost_race(&self) -> bool {
        let culprit = self.receipt.culprit.account.as_ref();
        let pays_rest = |leg: &Leg| matches!(leg.amount, Quantity::Exactly(_)) && leg.sources().last() == culprit;
        let only_gives = |payment: &Payment| !payment.transfers.iter().any(pays_rest);
        let is_short = self.is_rejected(Reason::ExceedsCredits) && self.owners().any(only_gives);
        self.receipt.kind == ReceiptKind::Payment && (is_short || self.is_rejected(Reason::Condition))
    }

    /// Its transfers with these effects, if it has committed.
    fn lines(&self, effects: &[Effect]) -> Vec<&Line> {
        self.receipt.transfers.iter().filter(|line| self.has_committed() && effects.contains(&line.effect)).collect()
    }

    /// The transfers that a capture or release ends.
    fn holds(&self) -> Vec<&Line> {
        let held = self.lines(&[Effect::Held]);
        if held.iter().any(|line| units(line) > 0) { held } else { Vec::new() }
    }

    /// The transfers that a reversal pays back. Only posted ones count, or both a hold and its capture could be
    /// reversed.
    fn reversible(&self) -> Vec<&Line> {
        let is_reversal = matches!(self.receipt.kind, ReceiptKind::Reversal(_));
        self.lines(if is_reversal { &[] } else { &[Effect::Posted, Effect::Captured] })
    }

    /// The requests under it, each with its call.
    fn requests(&self) -> impl Iterator<Item = (&Payment, &CallRecord)> {
        self.calls.iter().filter_map(|call| {
            if let ShopRequest::Pay(payment) = &call.request { Some((&**payment, *call)) } else { None }
        })
    }

    /// The requests that were given the receipt as their own.
    fn owners(&self) -> impl Iterator<Item = &Payment> {
        let is_own = |call: &CallRecord| {
            matches!(call.ended, Some((_, ShopResult::Paid(_) | ShopResult::Failed(Error::Rejected(_)))))
        };
        self.requests().filter(move |(_, call)| is_own(call)).map(|(payment, _)| payment)
    }
}

impl<'a> Books<'a> {
    fn of(end: &FinalState<'a>) -> Result<Books<'a>, String> {
        let mut names = BTreeMap::new();
        for call in &end.history.calls {
            let Some((at, receipt)) = call.ended.as_ref().and_then(|(at, result)| Some((*at, result.receipt()?)))
            else {
                continue;
            };
            let (calls, posted, held) = Default::default();
            let name = names.entry(call.name.id()).or_insert(NameHistory {
                calls,
                receipt,
                known: at,
                outcome: None,
                posted,
                held,
            });
            name.known = name.known.min(at);
        }
        let unknown = |subject: String| format!("no receipt explains {subject}");
        for call in &end.history.calls {
            names.get_mut(&call.name.id()).ok_or_else(|| unknown(format!("{call:?}")))?.calls.push(call);
        }
        for (_, replica) in end.furthest() {
            for (txn, outcome, _) in replica.stored.iter().flat_map(|stored| &stored.names) {
                names.entry(txn.id).and_modify(|name| name.outcome = Some(*outcome));
            }
            for row in replica.posted.iter().filter(|row| row.transfer.code == CODE && row.sides != Sides::Credit) {
                let name = row.transaction.and_then(|txn| names.get_mut(&txn.id));
                name.ok_or_else(|| unknown(format!("{row:?}")))?.posted.push(movement(&row.transfer));
            }
            for row in replica.pending.iter().filter(|row| row.transfer.code == CODE && row.sides != Sides::Credit) {
                names.get_mut(&row.begun_by.id).ok_or_else(|| unknown(format!("{row:?}")))?.held.push(row);
            }
        }
        Ok(Books(names))
    }

    /// The names whose receipts are of one of these kinds.
    fn of_kind<const N: usize>(&self, kinds: [ReceiptKind; N]) -> impl Iterator<Item = &NameHistory<'a>> {
        self.0.values().filter(move |name| kinds.contains(&name.receipt.kind))
    }

    /// The captures and releases of a name, also the rejected ones.
    fn ends(&self, of: &TxnName) -> impl Iterator<Item = &NameHistory<'a>> {
        self.of_kind([ReceiptKind::Capture(of.clone()), ReceiptKind::Release(of.clone())])
    }

    /// The sum for one transfer of the committed reversals that were known before a time.
    fn reversed(&self, of: &TxnName, index: usize, before: u64) -> u128 {
        let known = self.of_kind([ReceiptKind::Reversal(of.clone())]).filter(|name| name.known < before);
        known.filter_map(|name| name.lines(&[Effect::Reversed]).get(index).copied().map(units)).sum()
    }

    /// Checks that the ledger has the receipt's outcome, postings and pending transfers.
    fn check_ledger(&self, name: &NameHistory<'_>) -> Verdict {
        require(!name.has_lost_race(), || "a lost race is recorded".to_owned())?;
        require(name.outcome == Some(name.receipt.outcome), || {
            format!("the ledger has the outcome {:?}", name.outcome)
        })?;
        let held = name.held.iter().map(|row| movement(&row.transfer)).collect();
        let posting = [Effect::Posted, Effect::Captured, Effect::Reversed];
        for (verb, effects, mut found) in
            [("posted", &posting[..], name.posted.clone()), ("held", &[Effect::Held], held)]
        {
            let movement_of =
                |line: &Line| (line.from.id(line.ledger.number), line.to.id(line.ledger.number), units(line));
            let mut expected: Vec<_> =
                name.lines(effects).into_iter().map(movement_of).filter(|(_, _, amount)| *amount > 0).collect();
            expected.sort_unstable();
            found.sort_unstable();
            require(expected == found, || format!("the ledger has {verb} {found:?}"))?;
        }
        Ok(())
    }

    /// Checks that at most one capture or release has committed, that it has ended every transfer, and that the others
    /// were given a true reason.
    fn check_hold(&self, name: &NameHistory<'_>) -> Verdict {
        let of = &name.receipt.name;
        let ends: Vec<_> = self.ends(of).filter(|end| end.has_committed()).map(|end| end.receipt).collect();
        require(ends.len() <= 1, || format!("it has several ends: {ends:?}"))?;
        for row in &name.held {
            let is_right = row.ended_by.map(|txn| txn.id) == ends.first().map(|end| end.name.id());
            require(is_right, || format!("its end is {ends:?}, but the ledger has {row:?}"))?;
        }
        let has = |state| name.held.iter().any(|row| row.state == state);
        let is_true = |end: &&NameHistory<'_>| match end.receipt.outcome {
            Outcome::Rejected(Reason::NotAHold) => name.holds().is_empty(),
            _ if name.holds().is_empty() => false,
            Outcome::Rejected(Reason::PendingAlreadyPosted) => has(PendingState::Posted),
            Outcome::Rejected(Reason::PendingAlreadyVoided) => has(PendingState::Voided),
            Outcome::Rejected(Reason::PendingExpired) => has(PendingState::Expired),
            Outcome::Rejected(Reason::PendingNotFound) => false,
            // A capture or release may also begin holds of its own.
            Outcome::Rejected(Reason::HoldsLimit | Reason::Other) => {
                end.receipt.transfers.iter().any(|line| line.effect == Effect::Held)
            }
            _ => true,
        };
        self.ends(of).find(|end| !is_true(end)).map_or(Ok(()), |end| Err(format!("it cannot get {:?}", end.receipt)))
    }

    /// Checks that the reversals of a transfer do not exceed it, that a full reversal leaves nothing, and that
    /// rejections are justified.
    fn check_reversals(&self, name: &NameHistory<'_>) -> Verdict {
        let of = &name.receipt.name;
        let mut left = Vec::new();
        for (index, line) in name.reversible().into_iter().enumerate() {
            let reversed = self.reversed(of, index, u64::MAX);
            left.push(units(line).checked_sub(reversed).ok_or_else(|| format!("{reversed} of {line:?} are reversed"))?);
        }
        let is_spent = left.iter().all(|left| *left == 0);
        for reversal in self.of_kind([ReceiptKind::Reversal(of.clone())]) {
            let is_full = reversal
                .owners()
                .any(|payment| matches!(payment.action, Action::Reverse { amounts: Amounts::Full, .. }));
            let is_true = match reversal.receipt.outcome {
                Outcome::Rejected(Reason::NotReversible) => left.is_empty(),
                _ if left.is_empty() => false,
                Outcome::Rejected(Reason::ExceedsReversible) => {
                    is_spent || reversal.receipt.transfers.iter().zip(&left).any(|(line, left)| units(line) > *left)
                }
                Outcome::Committed => is_spent || !is_full,
                Outcome::Rejected(_) => true,
            };
            require(is_true, || format!("{left:?} are left, so it cannot get {:?}", reversal.receipt))?;
        }
        Ok(())
    }

    fn check_call(&self, name: &NameHistory<'_>, call: &CallRecord, history: &History) -> Verdict {
        let Some((end, ended)) = &call.ended else { return Err("it has not ended".to_owned()) };
        let has_users = history.has_users;
        let during = call.invoked..=*end;
        let is_same =
            |receipt: &Receipt| Receipt { replayed: name.receipt.replayed, ..receipt.clone() } == *name.receipt;
        require(ended.receipt().is_none_or(is_same), || "it has another receipt".to_owned())?;
        require(has_users || !call.misses_account, || "an account that exists was missing".to_owned())?;
        let is_cancelled = name.is_rejected(Reason::Cancelled);
        let (is_right, otherwise) = match (&call.request, ended) {
            (ShopRequest::Pay(_), ShopResult::Paid(_)) if !name.has_committed() => {
                (false, "a rejection counts as paid")
            }
            (ShopRequest::Pay(_), ShopResult::Failed(Error::Rejected(_))) if name.has_committed() => {
                (false, "a commit is an error")
            }
            (ShopRequest::Pay(payment), ShopResult::Paid(_) | ShopResult::Failed(Error::Rejected(_))) => {
                let is_own = self.receipt_matches(name, payment) && name.owners().all(|owner| owner == &**payment);
                (is_cancelled || is_own, "the receipt is not that of this request")
            }
            // The user has lost a right since it sent the transaction, so the record may even be its own.
            (ShopRequest::Pay(_), ShopResult::Failed(Error::Conflict(None))) if call.is_hidden => {
                (has_users, "a record is hidden")
            }
            (ShopRequest::Pay(payment), ShopResult::Failed(Error::Conflict(_))) => {
                let has_rival =
                    name.requests().any(|(other, _)| other != &**payment && self.receipt_matches(name, other))
                        || name.calls.iter().any(|call| call.is_forged) && name.receipt.updated.is_empty();
                (has_rival && name.owners().all(|owner| owner != &**payment), "no other request has the name")
            }
            (_, ShopResult::Settled(cancellation)) => {
                (*cancellation == Cancellation::from(name.receipt.outcome), "the cancel has found another outcome")
            }
            (_, ShopResult::Found(details)) => {
                (self.details_are_correct(name, details, &during, history), "the details are not true")
            }
            (_, ShopResult::Failed(Error::Unknown(_))) => (true, ""),
            (asked, ShopResult::Failed(Error::Refused(refusal))) => {
                let wanted = if let ShopRequest::Pay(payment) = asked { payment.action.of() } else { Some(&call.name) };
                let was_known =
                    wanted.and_then(|wanted| self.0.get(&wanted.id())).is_some_and(|other| other.known < call.invoked);
                let is_right = match refusal.code {
                    Code::NoSuchTransaction => has_users || !was_known,
                    code => has_users && code == Code::Denied,
                };
                (is_right, "it is refused without a reason")
            }
            _ => (false, "this is no result of such a call"),
        };
        require(is_right, || otherwise.to_owned())
    }

    /// Whether the receipt of a name can be that of a request.
    fn receipt_matches(&self, name: &NameHistory<'_>, payment: &Payment) -> bool {
        let receipt = name.receipt;
        let original = payment.action.of().and_then(|of| self.0.get(&of.id()));
        let (holds, reversible) =
            original.map(|original| (original.holds(), original.reversible())).unwrap_or_default();
        let (kind, effect, earlier, amounts) = match &payment.action {
            Action::Pay => (ReceiptKind::Payment, Effect::Posted, Vec::new(), &Amounts::Full),
            Action::Capture { of, amounts } => (ReceiptKind::Capture(of.clone()), Effect::Captured, holds, amounts),
            Action::Release { of } => (ReceiptKind::Release(of.clone()), Effect::Released, holds, &Amounts::Full),
            Action::Reverse { of, amounts } => {
                (ReceiptKind::Reversal(of.clone()), Effect::Reversed, reversible, amounts)
            }
        };
        let Some((derived, own)) = receipt.transfers.split_at_checked(earlier.len()) else { return false };
        let follows = |(index, (line, earlier)): (usize, (&Line, &Line))| {
            let asked = amounts.each().and_then(|amounts| amounts.get(index).copied());
            let (from, to, amount) = match effect {
                Effect::Reversed => (&earlier.to, &earlier.from, asked.unwrap_or(line.amount)),
                _ => (&earlier.from, &earlier.to, asked.unwrap_or(earlier.amount)),
            };
            (line.effect, &line.from, &line.to, line.amount) == (effect, from, to, amount)
                && (line.forced == payment.force || units(line) == 0 || !name.has_committed())
        };
        let own_effect = if payment.hold.is_some() { Effect::Held } else { Effect::Posted };
        let sources = || payment.transfers.iter().flat_map(|leg| leg.sources().map(move |source| (leg, source)));
        let recorded = |update: &AccountUpdate| AccountUpdate { metadata: BTreeMap::new(), ..update.clone() };
        let mut metadata = original.map(|original| original.receipt.metadata.clone()).unwrap_or_default();
        metadata.extend(payment.metadata.clone());
        (&receipt.kind, receipt.hold, &receipt.metadata) == (&kind, payment.hold, &metadata)
            && derived.iter().zip(earlier).enumerate().all(follows)
            && receipt.updated.iter().cloned().eq(payment.update.iter().map(recorded))
            && own.len() == sources().count()
            && own.iter().zip(sources()).all(|(line, (leg, source))| {
                (line.forced == leg.force || units(line) == 0)
                    && (line.effect, &line.from, &line.to) == (own_effect, source, &leg.to)
            })
            && is_split_of_a_read(name, payment, own)
    }

    /// Whether a lookup shows all that was known when it began, and nothing that never happened. Its parts need not be
    /// from the same instant.
    fn details_are_correct(
        &self,
        name: &NameHistory<'_>,
        details: &Details,
        during: &RangeInclusive<u64>,
        history: &History,
    ) -> bool {
        let of = &name.receipt.name;
        let invoked = *during.start();
        let lines = name.reversible();
        let reversed: Vec<_> = details.reversed.iter().flatten().map(|amount| amount.digits()).collect();
        let is_between = |(index, amount): (usize, &u128)| {
            let is_hidden = lines.get(index).is_some_and(|line| hides_reversals(history, line, during));
            let least = if is_hidden { 0 } else { self.reversed(of, index, invoked) };
            (least..=self.reversed(of, index, u64::MAX)).contains(amount)
        };
        let is_reversal = |listed: &TxnName| {
            self.0.get(&listed.id()).is_some_and(|reversal| {
                reversal.has_committed() && reversal.receipt.kind == ReceiptKind::Reversal(of.clone())
            })
        };
        let end = self.ends(of).find(|end| end.has_committed());
        let (taken, has_ended) =
            end.map(|end| (end.lines(&[Effect::Captured]), end.known < invoked)).unwrap_or_default();
        let is_taken = |(index, amount): (usize, &Amount)| {
            amount.digits() == taken.get(index).copied().map_or(0, units) || (amount.digits() == 0 && !has_ended)
        };
        let is_state = details.hold.as_ref().map_or(name.holds().is_empty(), |hold| {
            let is_open = hold.state == PendingState::Open;
            hold.ended_by.as_ref().is_none_or(|by| end.is_some_and(|end| end.receipt.name == *by))
                && if is_open { !has_ended } else { name.held.iter().any(|row| row.state == hold.state) }
        });
        reversed.len() == lines.len()
            && reversed.iter().enumerate().all(is_between)
            && details.reversals.iter().all(is_reversal)
            && details.captured.iter().flatten().count() == name.holds().len()
            && details.captured.iter().flatten().enumerate().all(is_taken)
            && is_state
    }
}

/// Whether the reversals of a transfer were read without the right to its ledger. A user may lose that right after its
/// lookup has got the record, and a node must then answer as if they did not exist. That cannot pay back twice, because
/// their ids are taken.
fn hides_reversals(history: &History, line: &Line, during: &RangeInclusive<u64>) -> bool {
    let own = line.ledger.number;
    let payer = line.to.id(line.ledger.number);
    history.bounded_reads.iter().any(|(at, account, ledger)| during.contains(at) && *account == payer && *ledger != own)
}

/// Whether the amounts of a request's own transfers follow from one read of its calls, or need none.
fn is_split_of_a_read(name: &NameHistory<'_>, payment: &Payment, own: &[Line]) -> bool {
    let calls = || name.requests().filter(|(other, _)| *other == payment).map(|(_, call)| call);
    let follows = |read: &[Account]| split(payment, read).into_iter().eq(own.iter().map(units));
    // A user that lacked the ledger during its read has found no account. That must end in a rejection, never in a
    // commit of nothing.
    let is_missed = name.is_rejected(Reason::NoSuchAccount) && calls().any(|call| call.misses_account);
    let needs_no_read = payment.transfers.iter().all(is_fixed);
    ((needs_no_read || is_missed) && follows(&[])) || calls().flat_map(|call| &call.read).any(|read| follows(read))
}

fn is_fixed(leg: &Leg) -> bool {
    matches!(leg.amount, Quantity::Exactly(_)) && leg.fallbacks.is_empty()
}

/// What each source of each transfer gives if the accounts are like this. The shop lists fixed amounts first and sweeps
/// last, so each transfer gets what the earlier ones leave.
fn split(payment: &Payment, read: &[Account]) -> Vec<u128> {
    let available =
        |account: &Account| account.credits_posted.saturating_sub(account.debits_posted + account.debits_pending);
    let mut left: BTreeMap<AccountId, u128> = read.iter().map(|account| (account.id, available(account))).collect();
    let mut amounts = Vec::new();
    for leg in &payment.transfers {
        let mut rest = match leg.amount {
            Quantity::Exactly(limit) | Quantity::UpTo(limit) => limit.digits(),
            Quantity::Sweep => u128::MAX,
        };
        for (index, source) in leg.sources().enumerate() {
            let left = left.entry(source.id(LEDGER)).or_default();
            let pays_rest = matches!(leg.amount, Quantity::Exactly(_)) && index == leg.fallbacks.len();
            let amount = if pays_rest { rest } else { rest.min(*left) };
            *left = left.saturating_sub(amount);
            rest -= amount;
            amounts.push(amount);
        }
    }
    amounts
}
