//! Tests the `payments` checker: takes the final state of a real run, and falsifies one detail at a time.

use drachma_payments::{Amount, Cancellation, Error, ReceiptKind};
use drachma_protocol::model::PendingState;

use super::*;
use crate::history::{CallRecord, ShopResult};
use crate::plan::Plan;
use crate::roles::REAL;
use crate::run::Simulation;
use crate::shop::CODE;
use crate::trace::TraceRetention;

/// Falsifies a call's result or a replica's state, or returns `None` if this lie does not apply to it.
enum Lie {
    Call(fn(&mut ShopResult) -> Option<()>),
    Ledger(fn(&mut ReplicaView) -> Option<()>),
}

const LIES: [(&str, Lie); 8] = [
    (
        "a replay with another date",
        Lie::Call(|ended| {
            let ShopResult::Paid(receipt) = ended else { return None };
            (receipt.replayed && receipt.at > Date(1)).then(|| receipt.at = Date(1))
        }),
    ),
    (
        "a replay as a conflict",
        Lie::Call(|ended| {
            let ShopResult::Paid(receipt) = ended.clone() else { return None };
            receipt.replayed.then(|| *ended = ShopResult::Failed(Error::Conflict(Some(receipt))))
        }),
    ),
    (
        "a conflict as a replay",
        Lie::Call(|ended| {
            let ShopResult::Failed(Error::Conflict(Some(receipt))) = ended.clone() else { return None };
            (receipt.outcome == Outcome::Committed).then(|| *ended = ShopResult::Paid(receipt))
        }),
    ),
    (
        "a cancel that misses a commit",
        Lie::Call(|ended| {
            matches!(ended, ShopResult::Settled(Cancellation::AlreadyCommitted))
                .then(|| *ended = ShopResult::Settled(Cancellation::Never(Reason::Cancelled)))
        }),
    ),
    (
        "a lookup with too much reversed",
        Lie::Call(|ended| {
            let ShopResult::Found(details) = ended else { return None };
            let is_payment = details.receipt.kind == ReceiptKind::Payment;
            details.reversed.iter_mut().flatten().find(|_| is_payment).map(|amount| *amount = Amount::of(1_000_000, 2))
        }),
    ),
    (
        "a posting of another amount",
        Lie::Ledger(|view| {
            view.posted.iter_mut().find(|row| row.transfer.code == CODE).map(|row| row.transfer.amount += 1)
        }),
    ),
    (
        "a posting without a name",
        Lie::Ledger(|view| {
            view.posted.iter_mut().find(|row| row.transfer.code == CODE).map(|row| row.transaction = None)
        }),
    ),
    (
        "a captured hold that stays open",
        Lie::Ledger(|view| {
            let row = view.pending.iter_mut().find(|row| row.transfer.code == CODE && row.ended_by.is_some());
            row.map(|row| {
                row.state = PendingState::Open;
                row.ended_by = None;
            })
        }),
    ),
];

/// Runs the real checker on the true state, and then once per lie. It reports success as a violation too, so that the
/// test knows that it ran.
struct Liar;

impl Checker for Liar {
    fn name(&self) -> &'static str {
        "liar"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        use crate::checkers::payments::Payments;
        Payments.at_end(end)?;
        for (description, lie) in LIES {
            let mut history = end.history.clone();
            let mut groups = end.groups.clone();
            let lies = match lie {
                Lie::Call(lie) => {
                    history.calls.iter_mut().filter_map(|CallRecord { ended, .. }| lie(&mut ended.as_mut()?.1)).count()
                }
                Lie::Ledger(lie) => groups.values_mut().flatten().filter_map(lie).count(),
            };
            if lies == 0 || Payments.at_end(&FinalState::new(end.shape, &history, &groups, None)).is_ok() {
                return Err(format!("{description} passes, in {lies} places"));
            }
        }
        Err("all were found".to_owned())
    }
}

#[test]
fn every_lie_about_a_payment_is_found() {
    let checkers = || Checkers { checkers: vec![Box::new(Liar)], ..Checkers::none() };
    let calm =
        "groups=1,kinds=none,loss=0,members=0,shard-moves=0,upgrade=0,rights=0,stream=0,disasters=0,operations=0";
    let with = format!("{calm},delays=0,payments=30000,controls=0,safety=3s").parse().unwrap();
    let outcome =
        Simulation { checkers: &checkers, ..REAL }.run_plan(&Plan { seed: 1, with }, TraceRetention::NOTHING, u64::MAX);
    assert_eq!(outcome.verdict.violation().unwrap().text, "all were found");
}
