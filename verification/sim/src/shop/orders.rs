//! What the shop asks for, and what it does about a receipt. Most orders race each other.

mod office;

use drachma_payments::{
    AccountRef, Action, Amount, Amounts, Create, Effect, Hold, Ledger, Leg, Payment, Quantity, Receipt, ReceiptKind,
    Rule, with_home,
};
use drachma_protocol::model::{self, NewAccount, Outcome, TxnName};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;

use crate::client::names::PREFIXES;
use crate::client::pending_accounts::LONGEST_TIMEOUT;
use crate::clock::EPOCH;
use crate::draw::{between, exponential, pick};
use crate::history::ShopRequest;

/// The code of the shop's accounts and transfers; no other has it.
pub const CODE: u16 = 80;
/// The ledger of most other accounts, so that the same rights and trial balances cover these.
pub const LEDGER: u32 = 1;
const SCALE: u8 = 2;
const SECOND: u64 = 1_000_000;

const BANK: &str = "till:bank";
const FEES: &str = "till:fees";
/// The accounts without overdraft.
const WALLETS: [&str; 3] = ["till:ann", "till:ben", "till:seller"];

/// The shop's ledger. Its clients have the definition in their caches.
pub fn ledger() -> Ledger {
    Ledger { name: Some("DRA".parse().expect("a valid name")), number: LEDGER, scale: SCALE }
}

pub fn accounts() -> Vec<NewAccount> {
    creations().iter().map(|create| create.in_ledger(LEDGER)).collect()
}

fn account(name: &str) -> AccountRef {
    name.parse().expect("a valid name")
}

fn creations() -> Vec<Create> {
    let rules =
        [BANK, FEES].map(|name| (name, Rule::None)).into_iter().chain(WALLETS.map(|name| (name, Rule::NoOverdraft)));
    rules.map(|(name, rule)| Create { rule, code: CODE, ..Create::new((&ledger()).into(), account(name)) }).collect()
}

fn cents(cents: u64) -> Amount {
    Amount::of(cents.into(), SCALE)
}

fn leg(from: &str, to: &str, amount: impl Into<Quantity>) -> Leg {
    let from = account(from);
    let to = account(to);
    Leg { ledger: (&ledger()).into(), from, fallbacks: Vec::new(), to, amount: amount.into(), code: CODE, force: false }
}

#[derive(Clone, Debug)]
pub struct Order {
    /// Its delay in microseconds.
    pub(super) after: u64,
    pub(super) name: TxnName,
    pub(super) asked: ShopRequest,
}

pub(super) struct Orders {
    rng: Rng,
    /// The first request under each name so far.
    issued: Vec<(TxnName, Payment)>,
    /// Whether the accounts are known to exist.
    is_open: bool,
    drawn: Vec<Order>,
    /// Requests without a name that go with the last orders, each with its delay.
    pub(super) raw: Vec<(u64, model::Action)>,
}

impl Orders {
    pub(super) fn new(rng: Rng) -> Orders {
        Orders { rng, issued: Vec::new(), is_open: false, drawn: Vec::new(), raw: Vec::new() }
    }

    pub(super) fn draw(&mut self) -> Vec<Order> {
        match if self.is_open { self.rng.below(100) } else { 0 } {
            0..12 => {
                let deposits = WALLETS.map(|wallet| leg(BANK, wallet, cents(between(&mut self.rng, 50, 200))));
                self.issue(0, Payment { create: creations(), ..Payment::of(deposits) });
            }
            12..30 => {
                let payment = self.purchase();
                self.issue(0, payment);
            }
            30..54 => {
                let hold = pick(
                    &mut self.rng,
                    &[Hold::Forever, Hold::Seconds(1), Hold::Seconds((LONGEST_TIMEOUT / SECOND) as u32)],
                );
                let payment = Payment { hold: Some(hold), ..self.purchase() };
                self.issue(0, payment);
            }
            54..72 => self.sweep(),
            72..87 => self.draw_on_sources(),
            _ => self.reuse_old_name(),
        }
        std::mem::take(&mut self.drawn)
    }

    /// The orders that follow the first receipt of a name.
    pub(super) fn follow(&mut self, receipt: &Receipt) -> Vec<Order> {
        let amounts = |effects: &[Effect]| {
            let lines = receipt.transfers.iter().filter(|line| effects.contains(&line.effect));
            lines.map(|line| line.amount.digits() as u64).collect::<Vec<_>>()
        };
        let held = amounts(&[Effect::Held]);
        let posted = amounts(&[Effect::Posted, Effect::Captured]);
        let of = || receipt.name.clone();
        if receipt.outcome == Outcome::Committed && !matches!(receipt.kind, ReceiptKind::Reversal(_)) {
            self.is_open = true;
            self.follow_case(receipt);
            if held.iter().any(|amount| *amount > 0) {
                self.end_hold(receipt, &held);
            }
            if !posted.is_empty() && receipt.created.is_empty() && self.rng.chance(50) {
                self.refund(&receipt.name, &posted);
            }
        }
        // Whatever it is: most of these must be rejected.
        match self.rng.below(if held.is_empty() { 60 } else { 15 }) {
            0 => self.issue(0, Action::Capture { of: of(), amounts: Amounts::Full }.into()),
            1 | 2 => self.issue(0, Action::Reverse { of: of(), amounts: Amounts::Full }.into()),
            _ => {}
        }
        std::mem::take(&mut self.drawn)
    }

    /// Up to three transfers from one account, some of them of zero.
    fn purchase(&mut self) -> Payment {
        let rng = &mut self.rng;
        let from = pick(rng, &[BANK, WALLETS[0], WALLETS[1]]);
        let payees = [WALLETS[2], FEES, WALLETS[2]].into_iter().take(pick(rng, &[1, 1, 2, 3]));
        Payment::of(payees.map(|to| leg(from, to, cents(if rng.chance(10) { 0 } else { between(rng, 1, 30) }))))
    }

    /// Empties an account, perhaps twice at once. A later retry finds another amount.
    fn sweep(&mut self) {
        let wallet = pick(&mut self.rng, &WALLETS);
        for _ in 0..pick(&mut self.rng, &[1, 1, 2]) {
            let fee = self.rng.chance(30).then(|| leg(wallet, FEES, cents(1)));
            self.issue(0, Payment::of(fee.into_iter().chain([leg(wallet, BANK, Quantity::Sweep)])));
            self.repeat_last();
        }
        let after = exponential(&mut self.rng, 300_000);
        let amount = cents(between(&mut self.rng, 50, 200));
        self.issue(after, Payment::of([leg(BANK, wallet, amount)]));
    }

    /// Pays from the same sources several times at once, while money arrives in the first.
    fn draw_on_sources(&mut self) {
        let [ann, ben, seller] = WALLETS;
        let lists: [&[&str]; 5] = [&[ann, ben], &[ben, ann], &[ann, ben, BANK], &[ben, BANK], &[ann]];
        let sources = pick(&mut self.rng, &lists);
        let fallbacks: Vec<_> = sources[1..].iter().copied().map(account).collect();
        let from_sources = |to, amount: Quantity| Leg { fallbacks: fallbacks.clone(), ..leg(sources[0], to, amount) };
        for _ in 0..between(&mut self.rng, 1, 3) {
            let limit = cents(between(&mut self.rng, 1, 250));
            let amount = match self.rng.below(10) {
                _ if sources.contains(&BANK) => Quantity::Exactly(limit),
                0 => Quantity::Sweep,
                1..5 => Quantity::UpTo(limit),
                _ => Quantity::Exactly(limit),
            };
            let fee = self.rng.chance(25).then(|| from_sources(FEES, cents(3).into()));
            let hold = self.rng.chance(25).then_some(Hold::Seconds(1));
            self.issue(0, Payment { hold, ..Payment::of(fee.into_iter().chain([from_sources(seller, amount)])) });
            self.repeat_last();
        }
        let payer = pick(&mut self.rng, &[BANK, sources[sources.len() - 1]]);
        let payer = if payer == sources[0] { BANK } else { payer };
        let after = exponential(&mut self.rng, 2_000);
        let amount = cents(between(&mut self.rng, 10, 100));
        self.issue(after, Payment::of([leg(payer, sources[0], amount)]));
    }

    /// Now and then retries the last payment so late that it finds other balances.
    fn repeat_last(&mut self) {
        let (name, payment) = self.issued[self.issued.len() - 1].clone();
        if self.rng.chance(40) {
            self.soon(500_000, &name, ShopRequest::Pay(Box::new(payment)));
        }
    }

    /// Uses a name again after a long time, so that its home may have moved.
    fn reuse_old_name(&mut self) {
        let (name, payment) = self.issued[self.rng.below(self.issued.len() as u64) as usize].clone();
        let asked = match self.rng.below(3) {
            0 => ShopRequest::Pay(Box::new(payment)),
            1 => ShopRequest::Pay(Box::new(self.vary(payment))),
            _ => ShopRequest::Lookup,
        };
        self.soon(0, &name, asked);
    }

    /// Captures and releases a hold at once, often just as it expires.
    fn end_hold(&mut self, receipt: &Receipt, held: &[u64]) {
        let expiry = receipt.hold.and_then(Hold::seconds).filter(|_| self.rng.chance(35));
        let after = expiry.map_or(0, |seconds| u64::from(seconds) * SECOND - self.rng.below(100_000));
        let of = || receipt.name.clone();
        for _ in 0..between(&mut self.rng, 1, 3) {
            let payment = match self.rng.below(10) {
                0 => Payment { force: true, ..Action::Capture { of: of(), amounts: Amounts::Full }.into() },
                1..3 => Action::Capture { of: of(), amounts: Amounts::Full }.into(),
                3..7 => Action::Capture { of: of(), amounts: Amounts::Each(self.parts(held)) }.into(),
                // In parts: something is held again.
                7 => Payment {
                    action: Action::Capture { of: of(), amounts: Amounts::Each(self.parts(held)) },
                    hold: receipt.hold,
                    ..self.purchase()
                },
                _ => Action::Release { of: of() }.into(),
            };
            self.issue(after, payment);
        }
        if self.rng.chance(30) {
            self.soon(after + 50_000, &receipt.name, ShopRequest::Lookup);
        }
    }

    /// Reverses a payment several times at once, and perhaps again later. Refunds race chargebacks, and together they
    /// often ask for too much.
    fn refund(&mut self, of: &TxnName, posted: &[u64]) {
        let later = exponential(&mut self.rng, 500_000);
        for after in [0, 0, later, 0].into_iter().take(between(&mut self.rng, 1, 4) as usize) {
            let amounts = if self.rng.chance(70) { Amounts::Each(self.parts(posted)) } else { Amounts::Full };
            let force = self.rng.chance(30);
            self.issue(after, Payment { force, ..Action::Reverse { of: of.clone(), amounts }.into() });
        }
        if self.rng.chance(40) {
            self.soon(later, of, ShopRequest::Lookup);
        }
    }

    /// A part of each amount: mostly up to two thirds, sometimes nothing, and rarely too much.
    fn parts(&mut self, whole: &[u64]) -> Vec<Amount> {
        let part = |whole: &u64| match self.rng.below(20) {
            0 => whole + 1,
            1..4 => 0,
            _ => between(&mut self.rng, whole.div_ceil(6), (2 * whole).div_ceil(3)),
        };
        whole.iter().map(part).map(cents).collect()
    }

    /// Another request that differs as little as possible.
    fn vary(&mut self, mut payment: Payment) -> Payment {
        match payment.transfers.first_mut().map(|leg| &mut leg.amount) {
            Some(Quantity::Exactly(amount) | Quantity::UpTo(amount)) if self.rng.chance(70) => {
                *amount = cents(amount.digits() as u64 + 1)
            }
            _ => _ = payment.metadata.insert("basket".to_owned(), self.rng.below(2).to_string()),
        }
        payment
    }

    /// Adds what lists and reports go by. Some texts differ only in their case or after an `@`, so that they share a
    /// tag. An effective date may be before the run, during it, or after it.
    fn describe(&mut self, mut payment: Payment) -> Payment {
        let rng = &mut self.rng;
        let text = |rng: &mut Rng| pick(rng, &["Aurora", "aurora", "dana@one", "dana@two", "stay-30"]).to_owned();
        payment.reference = rng.chance(25).then(|| text(rng));
        payment.metadata.extend(rng.chance(35).then(|| (pick(rng, &["merchant", "guest"]).to_owned(), text(rng))));
        let is_capture = matches!(payment.action, Action::Capture { .. });
        let takes_any_date = is_capture || (payment.action == Action::Pay && payment.hold.is_none());
        if takes_any_date && payment.effective_at.is_none() && rng.chance(30) {
            payment.effective_at = Some(Date(EPOCH - 10 * SECOND + rng.below(90 * SECOND)).into());
        }
        payment
    }

    /// Orders a payment under a new name. Other calls may use that name at about the same time.
    fn issue(&mut self, after: u64, payment: Payment) {
        let payment = self.describe(payment);
        let name = format!("{}:order-{}", pick(&mut self.rng, &PREFIXES), self.issued.len());
        let mut name: TxnName = name.parse().expect("a valid name");
        if self.rng.chance(50) {
            let home = payment.transfers.first().map_or_else(|| account(WALLETS[2]), |leg| leg.from.clone());
            name = with_home(&name, LEDGER, &home).expect("a valid name");
        }
        let pay = |payment: &Payment| ShopRequest::Pay(Box::new(payment.clone()));
        let mut calls = vec![pay(&payment); pick(&mut self.rng, &[1, 1, 1, 1, 1, 2, 2, 3])];
        if self.rng.chance(10) {
            calls.push(pay(&self.vary(payment.clone())));
        }
        calls.extend(self.rng.chance(6).then_some(ShopRequest::Cancel));
        for asked in calls {
            let mean = pick(&mut self.rng, &[0, 0, 0, 2_000, 30_000]);
            self.drawn.push(Order { after: after + exponential(&mut self.rng, mean), name: name.clone(), asked });
        }
        self.issued.push((name, payment));
    }

    /// Orders a call with this mean delay.
    fn soon(&mut self, mean: u64, name: &TxnName, asked: ShopRequest) {
        self.drawn.push(Order { after: exponential(&mut self.rng, mean), name: name.clone(), asked });
    }
}
