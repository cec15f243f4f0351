//! Splits a transfer among its sources, given their balances.
//!
//! A *draw* is a transfer whose amounts depend on balances: it has several sources, accepts less than its limit, or is a
//! sweep, which has no limit. Each source is one step of the note, even if it gives nothing.
//!
//! The balances may be out of date when the transaction arrives, so it carries *guards*: the weakest conditions under
//! which the split is still right. If one fails, the engine records nothing, and the payer reads again.
//!
//! The sources are read one by one, and so are the groups' votes cast. Money that moves between two sources could be
//! missed in both. So a payment is only left to be rejected for insufficient funds if its sources were short at one
//! moment, which two reads can [prove](most_between).

use std::collections::BTreeMap;
use std::ops::Range;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, Balance, BalanceCondition, Condition, Flags, NewAccount, Reason};
use drachma_protocol::planted::planted;

use crate::error::{Code, Error};
use crate::note::NoteStep;
use crate::plan::{ClientRejection, invalid};
use crate::view::Effect;

/// The attempts of a payment that fail if money arrives in a source that they empty or skip. Later ones leave such
/// money there, or a steady income could starve them. They still use all that was there when the call began.
pub const STRICT_ATTEMPTS: u32 = 3;

/// How much a draw takes, in smallest units.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Demand {
    /// The last source pays the rest, if its rule allows that.
    Exactly(u128),
    UpTo(u128),
    Everything,
}

impl Demand {
    pub(crate) fn limit(self) -> Option<u128> {
        match self {
            Demand::Exactly(limit) | Demand::UpTo(limit) => Some(limit),
            Demand::Everything => None,
        }
    }
}

pub(crate) struct Draw {
    /// Its index in the request's transfers.
    pub(crate) transfer: usize,
    /// The steps of its sources, in order.
    pub(crate) steps: Range<usize>,
    pub(crate) demand: Demand,
}

impl Draw {
    /// Whether it sweeps a single account. Such requests exist in old records, so their digest and their errors stay.
    pub(crate) fn is_plain_sweep(&self) -> bool {
        self.demand == Demand::Everything && self.steps.len() == 1
    }

    /// Whether some balances could have led to the amounts in a recorded note. Only the digest has the request's limit.
    pub(crate) fn allows(&self, recorded: &[NoteStep]) -> bool {
        let sum = recorded[self.steps.clone()].iter().try_fold(0u128, |sum, step| sum.checked_add(step.amount));
        match self.demand {
            Demand::Exactly(amount) => sum == Some(amount),
            Demand::UpTo(limit) => sum.is_some_and(|sum| sum <= limit),
            Demand::Everything => true,
        }
    }

    /// The place of a step's source in the request.
    pub(crate) fn pointer(&self, step: usize) -> String {
        match self.steps.len() {
            1 => format!("/transfers/{}/from", self.transfer),
            _ => format!("/transfers/{}/from/{}", self.transfer, step - self.steps.start),
        }
    }
}

/// Gives the steps of a payment's draws their amounts.
pub(crate) struct Splitter<'a> {
    /// The sources that existed when they were read.
    accounts: &'a BTreeMap<AccountId, Account>,
    creations: &'a [NewAccount],
    /// Whether it is one of the [`STRICT_ATTEMPTS`].
    is_strict: bool,
    pub(crate) guards: Vec<Condition>,
    /// Whether the last source of an exact amount cannot pay the rest.
    pub(crate) is_short: bool,
    pub(crate) rejection: Option<ClientRejection>,
}

impl<'a> Splitter<'a> {
    /// A splitter for the attempt after `round` lost races.
    pub(crate) fn new(
        accounts: &'a BTreeMap<AccountId, Account>,
        creations: &'a [NewAccount],
        round: u32,
    ) -> Splitter<'a> {
        Splitter {
            accounts,
            creations,
            is_strict: round < STRICT_ATTEMPTS,
            guards: Vec::new(),
            is_short: false,
            rejection: None,
        }
    }

    /// Splits one draw. It gets what the other steps leave, and those of later draws are still zero.
    pub(crate) fn split(&mut self, draw: &Draw, steps: &mut [NoteStep]) -> Result<(), Error> {
        let mut rest = draw.demand.limit();
        for index in draw.steps.clone() {
            let pays_rest = matches!(draw.demand, Demand::Exactly(_)) && index + 1 == draw.steps.end;
            let source = self.source(draw, index, &steps[index], pays_rest)?;
            let amount = match source {
                Some(account) if pays_rest => self.take_rest(&account, steps, rest.unwrap_or(0)),
                None if pays_rest => rest.unwrap_or(0),
                Some(account) => self.take(draw, &account, steps, rest),
                None => 0,
            };
            // An unused source is in no transfer. This guard always holds, but needs the right to debit its account.
            if let Some(account) = source.filter(|account| amount == 0 && !has_floor(account)) {
                self.guard(Condition::AvailableAtLeast, &account, Balance { negative: true, magnitude: u128::MAX });
            }
            steps[index].amount = amount;
            rest = rest.map(|rest| rest - amount);
        }
        Ok(())
    }

    /// The account of a step, if the payment can use it. The engine would not notice a bad source that gives nothing,
    /// because a transfer of zero is not sent.
    fn source(
        &mut self,
        draw: &Draw,
        index: usize,
        step: &NoteStep,
        pays_rest: bool,
    ) -> Result<Option<Account>, Error> {
        let created = || self.creations.iter().find(|new| new.id == step.from.id).map(|new| Account::from(*new));
        let name = &step.from.name;
        let reason = match self.accounts.get(&step.from.id).copied().or_else(created) {
            None => Reason::NoSuchAccount,
            Some(account) if account.ledger != step.ledger && draw.is_plain_sweep() => Reason::LedgerMismatch,
            Some(account) if account.ledger != step.ledger => {
                return Err(invalid(draw.pointer(index), format!("{name} is not in the ledger of this transfer")));
            }
            Some(account) if pays_rest || has_floor(&account) => return Ok(Some(account)),
            Some(_) if draw.is_plain_sweep() => {
                let detail = format!("a sweep needs an account with the rule `no_overdraft`, which {name} lacks");
                let field = format!("/transfers/{}/amount", draw.transfer);
                return Err(Error::refused(Code::InvalidAmount, detail).at(field));
            }
            Some(_) => {
                let detail = format!(
                    "{name} never runs out, because it lacks the rule `no_overdraft`; such an account can only be the \
                     last source of an exact amount"
                );
                return Err(invalid(draw.pointer(index), detail));
            }
        };
        self.rejection.get_or_insert(ClientRejection { reason, step: Some(index) });
        Ok(None)
    }

    /// What an account gives towards the `rest` of a draw's limit.
    fn take(&mut self, draw: &Draw, account: &Account, steps: &[NoteStep], rest: Option<u128>) -> u128 {
        let used = used_by(steps, account);
        let held = planted!(Bug::SweepIgnoresHolds => 0, else account.debits_pending);
        let available = account.credits_posted.saturating_sub(account.debits_posted).saturating_sub(held);
        let amount = available.saturating_sub(used).min(rest.unwrap_or(u128::MAX));
        let needed = Balance::of(used + amount, 0);

        // The account's rule is not enough: with an overdraft limit or a forced debit, two draws would both pay.
        if amount > 0 && planted!(Bug::SweepUnguarded => false, else true) {
            let needed = planted!(Bug::SweepIgnoresHolds => account.available(), else needed);
            self.guard(Condition::AvailableAtLeast, account, needed);
        }
        // Money that arrives here meanwhile must be spent before that of later sources. Without an order to keep, it
        // simply stays, so that a steady income cannot starve a sweep.
        let is_exhausted = rest.is_some_and(|rest| amount < rest);
        if is_exhausted && draw.steps.len() > 1 && planted!(Bug::SourceSkipped => false, else self.is_strict) {
            self.guard(Condition::AvailableAtMost, account, needed);
        }
        amount
    }

    /// Takes the `rest` of an exact amount from its last source. The account's rule decides whether it can pay, but
    /// only while it has no less than was read: otherwise the money may have gone to an earlier source.
    fn take_rest(&mut self, account: &Account, steps: &[NoteStep], rest: u128) -> u128 {
        if rest > 0 && has_floor(account) {
            let needed = Balance::of(used_by(steps, account).saturating_add(rest), account.controls.overdraft_limit);
            let is_enough = account.available().is_at_least(needed);
            self.is_short |= !is_enough;
            self.guard(Condition::AvailableAtLeast, account, if is_enough { needed } else { account.available() });
        }
        rest
    }

    fn guard(&mut self, bound: fn(BalanceCondition) -> Condition, account: &Account, balance: Balance) {
        self.guards.push(bound(BalanceCondition { account: account.id, balance }));
    }
}

/// What the steps take from an account so far. Captures and releases do not count, because their amounts are held
/// already.
fn used_by(steps: &[NoteStep], account: &Account) -> u128 {
    let uses_funds =
        |step: &&NoteStep| step.from.id == account.id && !matches!(step.effect, Effect::Captured | Effect::Released);
    steps.iter().filter(uses_funds).fold(0, |sum, step| sum.saturating_add(step.amount))
}

/// The accounts with the most that each had at any moment between two reads, because posted totals only grow. Only an
/// amount that was released and held again in between is missed. An account that was not read `earlier` was empty once.
pub(crate) fn most_between(
    earlier: &BTreeMap<AccountId, Account>,
    later: &BTreeMap<AccountId, Account>,
) -> BTreeMap<AccountId, Account> {
    let mut most = later.clone();
    for account in most.values_mut() {
        let before = earlier.get(&account.id).copied().unwrap_or_default();
        account.debits_posted = before.debits_posted;
        account.debits_pending = account.debits_pending.min(before.debits_pending);
    }
    most
}

fn has_floor(account: &Account) -> bool {
    account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS)
}
