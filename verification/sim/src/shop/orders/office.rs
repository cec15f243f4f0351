//! The shop's back office: it freezes wallets, grants limits, forces debits and books late. Payments race each of
//! these, and others follow its receipt at once, while a group may still have it in doubt.

use drachma_payments::{AccountUpdate, Leg, Payment, Quantity, Receipt};
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Action, CaptureHold, Freeze, Operation, PlaceHold, Transaction, Transfer};
use drachma_protocol::time::{Date, Span};

use super::{BANK, FEES, LEDGER, Order, Orders, WALLETS, account, cents, creations, ledger, leg};
use crate::client::names;
use crate::client::pending_accounts::LONGEST_TIMEOUT;
use crate::draw::{between, exponential, pick};

/// A limit that no wallet reaches by ordinary payments.
const HIGH_LIMIT: u64 = 100_000;
/// The mean time until a freeze ends, a limit is withdrawn or a debt is repaid, in microseconds.
const MEAN_UNDO_DELAY: u64 = 300_000;

fn update(name: &str, change: impl FnOnce(&mut AccountUpdate)) -> Payment {
    let mut update = AccountUpdate::new((&ledger()).into(), account(name));
    change(&mut update);
    Payment { update: vec![update], ..Payment::default() }
}

fn freeze(wallet: &str, frozen: Freeze) -> Payment {
    update(wallet, |change| change.frozen = Some(frozen))
}

fn limit(wallet: &str, amount: u64) -> Payment {
    update(wallet, |change| change.overdraft_limit = Some(cents(amount)))
}

fn pay(from: &str, to: &str, amount: u64) -> Payment {
    Payment::of([leg(from, to, cents(amount))])
}

fn forced(wallet: &str, to: &str, amount: impl Into<Quantity>) -> Payment {
    Payment::of([Leg { force: true, ..leg(wallet, to, amount) }])
}

impl Orders {
    pub(in crate::shop) fn draw_case(&mut self) -> Vec<Order> {
        let wallet = pick(&mut self.rng, &WALLETS);
        match self.rng.below(100) {
            _ if !self.is_open => self.issue(0, Payment { create: creations(), ..limit(wallet, 20) }),
            0..35 => {
                let frozen = pick(&mut self.rng, &[Freeze::Debits, Freeze::Debits, Freeze::All]);
                self.race(wallet, freeze(wallet, frozen));
                // The call may give up, and then nothing follows its receipt.
                self.issue(4 * MEAN_UNDO_DELAY, freeze(wallet, Freeze::No));
            }
            35..60 => {
                let mut payment = limit(wallet, pick(&mut self.rng, &[0, 20, 100, HIGH_LIMIT, HIGH_LIMIT]));
                // This transfer is still subject to the old limit.
                payment.transfers.extend(self.rng.chance(20).then(|| leg(wallet, FEES, cents(150))));
                self.race(wallet, payment);
            }
            60..82 => {
                let amount = cents(pick(&mut self.rng, &[5, 100, 600]));
                self.race(wallet, forced(wallet, FEES, amount));
            }
            82..92 => {
                let key = pick(&mut self.rng, &["tier", "mail"]);
                let value = pick(&mut self.rng, &["gold", "blue", ""]);
                self.issue(0, update(wallet, |change| _ = change.metadata.insert(key.to_owned(), value.to_owned())));
            }
            92..96 => self.issue(0, limit(BANK, 20)),
            _ => {
                let update = WALLETS.into_iter().flat_map(|wallet| freeze(wallet, Freeze::No).update).collect();
                self.issue(0, Payment { update, ..Payment::default() });
            }
        }
        std::mem::take(&mut self.drawn)
    }

    /// Orders that book around the end of a period, in every way that an effective date can reach a posting.
    pub(in crate::shop) fn draw_imports(&mut self, before: Date) -> Vec<Order> {
        let effective_at = Date(before.0 + 1 - pick(&mut self.rng, &[0, 1, 2, 2, 2, 100_000]));
        let from = pick(&mut self.rng, &[BANK, BANK, WALLETS[0]]);
        let to = pick(&mut self.rng, &[FEES, WALLETS[1], WALLETS[2]]);
        match self.rng.below(10) {
            _ if !self.is_open => {}
            0..4 => self.issue(0, Payment { effective_at: Some(effective_at.into()), ..pay(from, to, 7) }),
            4..8 => {
                let transfer = Transfer { effective_at, ..self.raw_transfer(from, to, 7) };
                self.raw.push((0, Action::Transfer(transfer.into())));
            }
            _ => {
                let transfer = Transfer { effective_at, ..self.raw_transfer(from, to, 7) };
                let Transfer { id: pending, debit, credit, .. } = transfer;
                let id = TransferId(self.rng.next_u128());
                let hold = Operation::Hold(PlaceHold { transfer, timeout: Some(Span(LONGEST_TIMEOUT)) });
                let effective_at = pick(&mut self.rng, &[Date(0), Date(0), Date(before.0 - 1), before]);
                let capture = CaptureHold { id, pending, debit, credit, effective_at, ..CaptureHold::default() };
                let capture = Operation::Capture(capture.into());
                for (after, id, operation) in
                    [(0, pending, hold), (exponential(&mut self.rng, MEAN_UNDO_DELAY), id, capture)]
                {
                    self.raw
                        .push((after, Action::Transaction(Transaction::new(id, Vec::new(), vec![operation]).into())));
                }
            }
        }
        std::mem::take(&mut self.drawn)
    }

    /// Adds what follows a committed update or forced debit.
    pub(super) fn follow_case(&mut self, receipt: &Receipt) {
        let forced_line = receipt.transfers.iter().find(|line| line.forced);
        let subject = receipt.updated.first().map(|change| &change.account).or(forced_line.map(|line| &line.from));
        let Some(wallet) = WALLETS.into_iter().find(|wallet| subject == Some(&account(wallet))) else { return };
        let (frozen, granted) =
            receipt.updated.first().map_or((None, None), |change| (change.frozen, change.overdraft_limit));
        let later = exponential(&mut self.rng, MEAN_UNDO_DELAY);
        match (frozen, granted.map(|amount| amount.digits() as u64), forced_line) {
            (Some(Freeze::No), ..) => self.issue(0, pay(wallet, FEES, 1)),
            (Some(_), ..) => {
                // Its net effect is zero, but a freeze applies to gross amounts.
                let through = Payment::of([leg(BANK, wallet, cents(10)), leg(wallet, FEES, cents(10))]);
                let seizure = forced(wallet, BANK, Quantity::Sweep);
                for payment in [through, seizure, pay(wallet, FEES, 1), pay(BANK, wallet, 1)] {
                    if self.rng.chance(50) {
                        self.issue(0, payment);
                    }
                }
                self.issue(later, freeze(wallet, Freeze::No));
            }
            (_, Some(HIGH_LIMIT), _) => {
                if self.rng.chance(50) {
                    // Only the new limit allows it.
                    self.issue(0, pay(wallet, FEES, HIGH_LIMIT / 10));
                    self.issue(later, pay(BANK, wallet, HIGH_LIMIT / 10));
                } else {
                    // The overdraft limit would let both sweeps pay the same balance; only one may.
                    for _ in 0..2 {
                        self.issue(0, Payment::of([leg(wallet, BANK, Quantity::Sweep)]));
                    }
                    self.issue(later, pay(BANK, wallet, 100));
                }
                let after = exponential(&mut self.rng, MEAN_UNDO_DELAY);
                self.issue(after, limit(wallet, 0));
            }
            // The first may leave the wallet below its floor.
            (.., Some(line)) => {
                self.issue(0, pay(BANK, wallet, 10));
                self.issue(later, pay(BANK, wallet, line.amount.digits() as u64));
            }
            _ => {}
        }
    }

    /// Orders an update together with debits of its wallet: named ones, and raw ones, which travel in bundles.
    fn race(&mut self, wallet: &str, payment: Payment) {
        for _ in 0..self.rng.below(5) {
            let to = pick(&mut self.rng, &[BANK, FEES]);
            let amount = between(&mut self.rng, 1, 40);
            let after = exponential(&mut self.rng, 2_000);
            if self.rng.chance(50) {
                self.issue(after, pay(wallet, to, amount));
            } else {
                let transfer = self.raw_transfer(wallet, to, amount);
                self.raw.push((after, Action::Transfer(transfer.into())));
            }
        }
        let after = exponential(&mut self.rng, 4_000);
        self.issue(after, payment);
    }

    /// No receipt explains it, so it must not have the shop's code.
    fn raw_transfer(&mut self, from: &str, to: &str, amount: u64) -> Transfer {
        let id = TransferId(self.rng.next_u128());
        let [debit, credit] = [from, to].map(|name| account(name).id(LEDGER));
        Transfer { id, debit, credit, amount: amount.into(), ledger: LEDGER, code: names::CODE, ..Transfer::default() }
    }
}
