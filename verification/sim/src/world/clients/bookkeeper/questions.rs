//! Draws what the bookkeeper asks. Dates and texts come from real payments, so that filters match and periods end
//! exactly at postings.

use drachma_payments::{Amount, Ledger, LedgerRef, Outcomes, Receipt, ReceiptKind, TransactionFilter};
use drachma_protocol::model::{AccountSelector, GroupBy, Grouping, Pattern};
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::report::{SortedRequest, SumsRequest};
use drachma_protocol::time::{Date, DateBasis};
use drachma_workload::hostile;

use crate::client::names;
use crate::clock::EPOCH;
use crate::draw::{between, pick};
use crate::shop;
use crate::world::context::Context;

/// The ledger of a filter, which gives it by its number.
pub(crate) fn ledger(ledger: &LedgerRef) -> Ledger {
    let LedgerRef::Number(number) = *ledger else { unreachable!("no filter has the name of a ledger") };
    Ledger { name: None, number, scale: 0 }
}

fn draw_ledger(ctx: &Context<'_>, rng: &mut Rng, is_tenant: bool) -> u32 {
    match rng.below(8) {
        _ if is_tenant => 1,
        0 => 2,
        1 | 2 if ctx.swarm.clients.hostile > 0 => hostile::LEDGER,
        _ => 1,
    }
}

fn receipt<'a>(ctx: &'a Context<'_>, rng: &mut Rng) -> Option<&'a Receipt> {
    let calls = &ctx.history.calls;
    calls[rng.below(calls.len() as u64 + 1) as usize..].iter().find_map(|call| call.ended.as_ref()?.1.receipt())
}

/// A moment of the run so far.
pub(crate) fn past_date(ctx: &Context<'_>, rng: &mut Rng) -> Date {
    let paid = receipt(ctx, rng).map(|receipt| receipt.at).filter(|at| at.0 < EPOCH + ctx.now && rng.chance(60));
    Date(paid.map_or(EPOCH + rng.below(ctx.now + 1), |at| at.0 + rng.below(2)))
}

/// A start and an end, both optional. Some are among the effective dates that clients use.
fn period(ctx: &Context<'_>, rng: &mut Rng, today: Date) -> [Option<Date>; 2] {
    let mut dates = [(); 2].map(|()| match rng.below(12) {
        0..3 => None,
        3..5 => Some(today),
        5 => Some(Date(pick(rng, &[0, 1, 2, 1 << 50, today.0 + 20_000_000, Date::LAST.0]))),
        _ => Some(past_date(ctx, rng)),
    });
    if dates.iter().all(Option::is_some) {
        dates.sort_unstable();
    }
    dates
}

fn pattern(rng: &mut Rng) -> Pattern {
    pick(rng, &["*", "till:*", "till:b*", "*bank", "customer:*", "bank", "t*s", "1*"]).parse().expect("a valid pattern")
}

fn selector(rng: &mut Rng) -> AccountSelector {
    let code = rng.chance(35).then(|| pick(rng, &[0, 1, names::CODE, shop::CODE]));
    AccountSelector { pattern: rng.chance(70).then(|| pattern(rng)), code }
}

/// A report. `today` is the bookkeeper's date.
pub(crate) fn report(ctx: &Context<'_>, rng: &mut Rng, is_tenant: bool, today: Date) -> SumsRequest {
    let by = pick(rng, &[GroupBy::Chart, GroupBy::Chart, GroupBy::Code, GroupBy::Name(1), GroupBy::Name(u8::MAX)]);
    let lines = if by == GroupBy::Chart || rng.chance(10) { between(rng, 1, 4) } else { 0 };
    let chart = (0..lines).map(|_| selector(rng)).collect();
    let only = (lines > 0 && (by != GroupBy::Chart || rng.chance(10))).then(|| rng.below(lines + 1) as u8);
    let grouping = Grouping { by, pattern: rng.chance(15).then(|| pattern(rng)), chart, only };
    let [since, until] = period(ctx, rng, today);
    let dated = pick(rng, &[DateBasis::Posted, DateBasis::Effective]);
    let closing_code = rng.chance(30).then(|| pick(rng, &[1, names::CODE, shop::CODE]));
    SumsRequest {
        closing_code,
        ledger: draw_ledger(ctx, rng, is_tenant),
        grouping,
        since,
        until,
        dated,
        balances: rng.chance(70),
    }
}

pub(crate) fn accounts(ctx: &Context<'_>, rng: &mut Rng, is_tenant: bool) -> SortedRequest {
    let after = rng.chance(40).then(|| pick(rng, &["3", "bank", "till:b", "till:ben"]).parse().expect("a valid name"));
    let ledger = draw_ledger(ctx, rng, is_tenant);
    let selector = selector(rng);
    SortedRequest { ledger, selector, after, limit: pick(rng, &[1, 2, 5, 100]) }
}

pub(crate) fn filter(ctx: &Context<'_>, rng: &mut Rng, is_tenant: bool) -> TransactionFilter {
    let outcome = pick(rng, &[None, Some(Outcomes::Rejected), Some(Outcomes::Any), Some(Outcomes::Any)]);
    let ledger = rng.chance(60).then(|| LedgerRef::Number(draw_ledger(ctx, rng, is_tenant)));
    let mut filter = TransactionFilter { outcome, ledger, ..TransactionFilter::default() };
    if rng.chance(35) {
        [filter.since, filter.until] = period(ctx, rng, Date(EPOCH + ctx.now));
        filter.effective = rng.chance(50);
    }
    if filter.ledger.is_some() && rng.chance(40) {
        let account = pick(rng, &["till:ann", "till:fees", "till:seller", "wallet", "nobody", "1", "~1", "~2"]);
        filter.account = Some(account.parse().expect("a valid name"));
    }
    if filter.ledger.is_some() && rng.chance(15) {
        let least = rng.below(20);
        filter.min_amount = rng.chance(70).then(|| Amount::of(least.into(), 0));
        filter.max_amount = Some(Amount::of((least + pick(rng, &[0, 10])).into(), 0));
    }
    let Some(receipt) = receipt(ctx, rng) else { return filter };
    let name = match &receipt.kind {
        ReceiptKind::Capture(of) | ReceiptKind::Release(of) | ReceiptKind::Reversal(of) => of.as_str(),
        ReceiptKind::Payment | ReceiptKind::Other => receipt.name.as_str(),
    };
    match rng.below(12) {
        0 => filter.text = Some(name.to_owned()),
        1 => filter.text = name.split('@').next().map(str::to_ascii_uppercase),
        2 => filter.text = receipt.metadata.values().chain(&receipt.reference).next().cloned(),
        3 => filter.reference.clone_from(&receipt.reference),
        4 => filter.metadata.clone_from(&receipt.metadata),
        _ => {}
    }
    filter
}
