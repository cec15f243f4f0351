//! Tests plans, notes and receipts, without a cluster.
//!
//! A plan turns a payment request into a transaction. The note is the client's description of the request, which is
//! stored in the transaction's record. The receipt is built from that record.

mod calendars;
mod deliveries;
mod events;
mod follow_ups;
mod kept_totals;
mod lists;
mod local_reads;
mod machines;
mod periods;
mod sources;
mod updates;

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, ShardId, TransferId, TxnId};
use drachma_protocol::model::{
    self, AccountName, Add, Condition, Decision, IdRecord, Key, KeyCondition, Operation, Outcome, PendingState, Reason,
    Record, RejectionCause, Transaction, Transfer, TxnName,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{from_slice, to_vec};
use drachma_protocol::wire::hex::to_hex;
use serde_json::json;

use crate::note::Note;
use crate::plan::{self, PaymentPlan, PlanInputs};
use crate::*;

fn parse<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

/// The named ones of the two test ledgers: EUR (number 978, two decimals) and JPY (number 392, no decimals).
fn ledgers(names: &[&str]) -> Ledgers {
    let all = [("EUR", 978, 2), ("JPY", 392, 0)].into_iter().filter(|ledger| names.contains(&ledger.0));
    Ledgers(all.map(|(name, number, scale)| Ledger { name: Some(parse(name)), number, scale }).collect())
}

/// Transfers in EUR, such as `alice bob 20.00, alice fees sweep, promo+cash shop ..5.00`. The last one has two
/// sources, and takes up to 5.00.
fn legs(text: &str) -> Vec<Leg> {
    let leg = |text: &str| {
        let words: Vec<_> = text.split(' ').collect();
        let mut sources = words[0].split('+');
        let from = sources.next().unwrap();
        let leg = match (words[2], words[2].strip_prefix("..")) {
            ("sweep", _) => Leg::sweep("EUR", from, words[1]),
            (_, Some(limit)) => Leg::up_to("EUR", from, words[1], limit),
            (amount, None) => Leg::parse("EUR", from, words[1], amount),
        };
        sources.try_fold(leg.unwrap(), Leg::then_from).unwrap()
    };
    text.split(", ").map(leg).collect()
}

fn pay(text: &str) -> Payment {
    Payment::of(legs(text))
}

fn hold(text: &str) -> Payment {
    Payment { hold: Some(Hold::Seconds(60)), ..pay(text) }
}

/// Parses amounts that are separated by spaces, one for each transfer. An empty text means the full amounts.
fn amounts(text: &str) -> Amounts {
    if text.is_empty() { Amounts::Full } else { Amounts::Each(text.split(' ').map(parse).collect()) }
}

fn capture(of: &str, text: &str) -> Payment {
    Action::Capture { of: parse(of), amounts: amounts(text) }.into()
}

fn reverse(of: &str, text: &str) -> Payment {
    Action::Reverse { of: parse(of), amounts: amounts(text) }.into()
}

fn try_plan(name: &str, payment: &Payment, original: Option<&VerifiedRecord>) -> Result<PaymentPlan, Error> {
    let has_yen = payment.ledgers().any(|named| *named.ledger == parse("JPY"));
    plan::check(&parse(name), payment)?;
    PaymentPlan::new(&parse(name), payment, &ledgers(if has_yen { &["EUR", "JPY"] } else { &["EUR"] }), original)
}

fn plan(name: &str, payment: &Payment, original: Option<&VerifiedRecord>) -> PaymentPlan {
    try_plan(name, payment, original).unwrap()
}

/// The transaction of a plan, as a node decodes it. `fill_inputs` supplies what a client would read from the cluster.
fn sent(plan: &PaymentPlan, fill_inputs: impl FnOnce(&mut PlanInputs)) -> Transaction {
    let mut inputs = plan.initial_inputs();
    fill_inputs(&mut inputs);
    let (transaction, note) = plan.transaction(&inputs).unwrap();
    assert_eq!(from_slice::<Note>(&transaction.naming.as_ref().unwrap().note), Ok(note));
    from_slice(&to_vec(&transaction)).unwrap()
}

fn decided(transaction: &Transaction, outcome: Outcome, blame: Option<RejectionCause>) -> VerifiedRecord {
    Record::of(transaction, Decision { outcome, blame, at: Date(7) }).unwrap().into()
}

/// The record of a transaction: committed, or rejected if its only condition is `Never`.
fn stored(transaction: &Transaction) -> VerifiedRecord {
    match transaction.conditions[..] {
        [Condition::Never(reason)] => {
            decided(transaction, Outcome::Rejected(reason), Some(RejectionCause::Condition(0)))
        }
        _ => decided(transaction, Outcome::Committed, None),
    }
}

/// Plans a payment and returns its record. `original` is the record that a capture, release or reversal refers to.
fn made(name: &str, payment: &Payment, original: Option<&VerifiedRecord>) -> VerifiedRecord {
    stored(&sent(&plan(name, payment, original), |_| {}))
}

fn receipt(stored: VerifiedRecord) -> Receipt {
    stored.receipt(&ledgers(&["EUR", "JPY"]), false)
}

/// The outcome and the transfers of a record, as text.
fn shown(stored: VerifiedRecord) -> String {
    let Receipt { outcome, transfers, culprit, .. } = receipt(stored);
    match outcome {
        Outcome::Committed => transfers
            .iter()
            .map(|line| format!("{:?} {} {} {}", line.effect, line.from, line.to, line.amount))
            .collect::<Vec<_>>()
            .join(", "),
        Outcome::Rejected(reason) => {
            let account = culprit.account.map(|name| name.to_string());
            [Some(reason.to_string()), culprit.field, account].into_iter().flatten().collect::<Vec<_>>().join(" ")
        }
    }
}

fn account(name: &str, rule: Rule, balance: u128, held: u128) -> Option<model::Account> {
    let new = Create { rule, ..Create::new(parse("EUR"), parse(name)) }.in_ledger(978);
    Some(model::Account { credits_posted: balance, debits_pending: held, ..new.into() })
}

fn by_id(accounts: impl IntoIterator<Item = Option<model::Account>>) -> BTreeMap<AccountId, model::Account> {
    accounts.into_iter().flatten().map(|account| (account.id, account)).collect()
}

/// A sweep as old backups have it. Its guard is missing, or in version 0.4.0 an ordinary condition: the note has the
/// index of a condition for the first step, and those for the steps before the sweep always hold.
fn old_sweep(mut transaction: Transaction, has_condition: bool) -> Transaction {
    let Some(Condition::AvailableAtLeast(guard)) = transaction.conditions.pop() else { panic!("it has one guard") };
    let naming = transaction.naming.as_mut().unwrap();
    naming.guards = 0;
    if has_condition {
        let note = Note { culprit: Some(transaction.conditions.len() as u32), ..from_slice(&naming.note).unwrap() };
        let least = model::BalanceCondition { balance: model::Balance::of(0, u128::MAX), ..guard };
        transaction.conditions.extend(vec![Condition::AvailableAtLeast(least); note.steps.len() - 1]);
        transaction.conditions.push(Condition::AvailableAtLeast(guard));
        naming.note = to_vec(&note).into();
    }
    transaction
}

/// Adds the transfers of an earlier reversal to the inputs of a new one. Each occupies a slot: one of the sequence of
/// transfer ids that all reversals of a transfer compete for.
fn see(inputs: &mut PlanInputs, earlier: &Transaction) {
    let transaction = Some(TxnId { id: earlier.id, first: AccountId::name_home(ShardId(0)) });
    for transfer in earlier.transfers() {
        let slots = inputs.slots.iter_mut().find(|leg| leg.id(leg.next) == transfer.into()).unwrap();
        let record = Record::of(earlier, Decision::of(None, Date(7))).unwrap();
        assert!((0..slots.next).all(|slot| record.earlier_reversals().contains(&slots.id(slot))));
        slots.take(&IdRecord { transaction, is_reversal: true, ..used(Outcome::Committed, Some(*transfer)) });
    }
}

/// The record of a transfer id that has been used.
fn used(outcome: Outcome, transfer: Option<Transfer>) -> IdRecord {
    let txn = TxnId { id: TransferId(1), first: AccountId(1) };
    IdRecord {
        txn,
        outcome,
        at: Date(7),
        transfer,
        state: None,
        blame: None,
        transaction: None,
        is_reversal: false,
        is_imported: false,
    }
}

/// The code and the field of a refusal, as text. Panics on any other result.
fn refusal<T>(result: Result<T, Error>) -> String {
    match result.err() {
        Some(Error::Refused(refusal)) => format!("{} {}", refusal.code.name(), refusal.field.unwrap_or_default()),
        other => panic!("{other:?}"),
    }
}

/// An amount, a scale, and its smallest units unless it is refused.
const AMOUNTS: [(&str, u8, Option<u128>); 21] = [
    ("50.00", 2, Some(5000)),
    ("50.0", 2, Some(5000)),
    ("0.01", 2, Some(1)),
    ("0.00", 2, Some(0)),
    ("5000", 0, Some(5000)),
    ("340282366920938463463374607431768211455", 0, Some(u128::MAX)),
    ("3.40282366920938463463374607431768211455", 38, Some(u128::MAX)),
    ("340282366920938463463374607431768211456", 0, None),
    ("3.5", 38, None),
    ("5000", 2, None),
    ("0", 2, None),
    ("50.0", 0, None),
    ("0.001", 2, None),
    ("1.000", 2, None),
    ("-1.00", 2, None),
    ("+1.00", 2, None),
    ("1e2", 0, None),
    ("1.", 2, None),
    (".5", 2, None),
    ("1,00", 2, None),
    ("١", 0, None),
];

#[test]
fn no_amount_is_guessed_or_rounded() {
    for (text, scale, units) in AMOUNTS {
        assert_eq!(text.parse().and_then(|amount: Amount| amount.units(scale)).ok(), units, "{text}");
        if let Some(units) = &units {
            assert_eq!(parse::<Amount>(&Amount::of(*units, scale).to_string()).units(scale), Ok(*units))
        }
    }
    assert_eq!([parse::<Amount>("-0.50"), parse("-0.00")].map(|amount| amount.to_string()), ["-0.50", "0.00"]);
    let shown = [(0, 0), (10, 0), (5, 3), (1205, 2), (u128::MAX, 38)]
        .map(|(units, scale)| Amount::of(units, scale).to_string());
    assert_eq!(shown, ["0", "10", "0.005", "12.05", "3.40282366920938463463374607431768211455"]);
    let longest = Amount::signed(model::Balance { negative: true, magnitude: 1 }, u8::MAX);
    assert_eq!(longest.to_string(), format!("-0.{:0255}", 1));
    assert_eq!(refusal(try_plan("a", &pay("a b 1.00, a b 5000"), None)), "invalid_amount /transfers/1/amount");
}

#[test]
fn digits_are_a_name_and_each_number_has_one_spelling() {
    let ids = ["7", "007", "~7"].map(|text| parse::<AccountRef>(text).id(978));
    assert!(ids[0] != ids[1] && ids[0] != ids[2] && ids[2] == AccountId(7));
    assert!(["~007", "~+7", "~", "~a", "a?b"].iter().all(|text| text.parse::<AccountRef>().is_err()));
}

/// A payment with every part.
fn everything() -> Payment {
    let key = |text: &'static str| Key::new(text).unwrap();
    let bound =
        |measure, amount| Bound { ledger: parse("EUR"), account: parse("guarantor"), measure, amount: parse(amount) };
    let mut transfers = legs("alice bob 20.00, alice ~7 0.00, bob fees 0.2");
    transfers.push(Leg { code: 9, ..Leg::parse("JPY", "bob", "a@b.example", "300").unwrap() });
    Payment {
        create: vec![Create { rule: Rule::None, code: 4, ..Create::new(parse("EUR"), parse("fees")) }],
        conditions: vec![
            Check::AtLeast(bound(Measure::Available, "-5.00")),
            Check::AtMost(bound(Measure::Held, "0.00")),
            Check::Is(KeyCondition { key: key("order/1"), value: None }),
            Check::Committed(parse("kyc-1")),
        ],
        writes: vec![Write::Add(Add { key: key("stock/apple"), delta: -1 }), Write::Delete(key("cart/1"))],
        reference: Some("inv-88".to_owned()),
        metadata: BTreeMap::from([("ü", "1"), ("basket", "b7")].map(|(key, value)| (key.to_owned(), value.to_owned()))),
        effective_at: Some(Date(1_700_000_000_000_000).into()),
        ..Payment::of(transfers)
    }
}

#[test]
fn a_receipt_names_each_of_many_created_accounts() {
    let new = |number| Create::new(parse("EUR"), parse(&format!("customer:{number}")));
    let payment = Payment { create: (0..LEGS_LIMIT).map(new).collect(), ..Payment::default() };
    assert_eq!(receipt(made("a", &payment, None)).created, payment.create);
}

#[test]
fn a_receipt_shows_the_request_with_the_scale_of_each_ledger() {
    let payment = everything();
    let record = || made("a", &everything(), None);
    assert_eq!(record().record.operations.len(), 4, "a transfer of zero is not sent");
    assert_eq!(
        shown(record()),
        "Posted alice bob 20.00, Posted alice ~7 0.00, Posted bob fees 0.20, Posted bob a@b.example 300"
    );
    let Receipt { created, reference, metadata, effective_at, .. } = receipt(record());
    assert_eq!(
        (created, reference, metadata, effective_at.map(Into::into)),
        (payment.create, payment.reference, payment.metadata, payment.effective_at)
    );
}

#[test]
fn every_spelling_is_a_replay_and_every_other_change_a_conflict() {
    let first = made("a", &everything(), None);
    let is_replay = |change: &dyn Fn(&mut Payment)| {
        let mut payment = everything();
        change(&mut payment);
        plan("a", &payment, None).is_answered_by(&first)
    };
    assert!(is_replay(&|payment| payment.transfers[0].amount = parse::<Amount>("20.0").into()));
    assert!(is_replay(&|payment| payment.transfers[0] = Leg::parse("978", "alice", "bob", "2000").unwrap()));
    let changes: [&dyn Fn(&mut Payment); 12] = [
        &|payment| payment.transfers.swap(0, 2),
        &|payment| payment.transfers[0].amount = parse::<Amount>("20.01").into(),
        &|payment| payment.transfers[0].amount = Quantity::Sweep,
        &|payment| payment.transfers[1].to = parse("7"),
        &|payment| payment.transfers[3].code = 1,
        &|payment| payment.create[0].history = false,
        &|payment| drop(payment.conditions.pop()),
        &|payment| drop(payment.writes.pop()),
        &|payment| payment.reference = None,
        &|payment| payment.metadata.clear(),
        &|payment| payment.effective_at = None,
        &|payment| {
            payment.effective_at = None;
            payment.hold = Some(Hold::Forever);
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        assert!(!is_replay(change), "change {index}");
    }
}

#[test]
fn a_forged_note_counts_for_nothing() {
    let honest = plan("a", &pay("alice bob 20.00"), None);
    let genuine = sent(&honest, |_| {});
    // The genuine note on other operations, or on none.
    for operations in [sent(&plan("a", &pay("alice mallory 20.00"), None), |_| {}).operations, Vec::new()] {
        let forged = stored(&Transaction { operations, ..genuine.clone() });
        assert!(!honest.is_answered_by(&forged) && forged.reversible_steps().next().is_none());
        assert!(!shown(forged).contains("bob"));
    }
    // The genuine digest in a note that is true otherwise.
    let digest = stored(&genuine).note.unwrap().digest;
    for other in ["alice bob 0.01", "alice mallory 20.00", "alice bob 20.00, bob mallory 20.00"] {
        let mut forged = made("a", &pay(other), None);
        forged.note.as_mut().unwrap().digest = digest;
        assert!(!honest.is_answered_by(&forged), "{other}");
    }
    // A committed record whose note claims that the payment was sent only to be rejected, without operations.
    let mut forged = Transaction { operations: Vec::new(), ..genuine.clone() };
    forged.naming.as_mut().unwrap().note = to_vec(&Note { is_doomed: true, ..stored(&genuine).note.unwrap() }).into();
    assert!(stored(&forged).note.is_none());
}

#[test]
fn no_damaged_note_panics() {
    let record = made("a", &everything(), None).record;
    // In MessagePack these bytes are 0, 3, an empty array, nil and true.
    for (offset, byte) in (0..record.note.len()).flat_map(|offset| [0, 3, 0x90, 0xc0, 0xc3].map(|byte| (offset, byte)))
    {
        let mut note = record.note.to_vec();
        note[offset] = byte;
        let decision = Decision {
            outcome: Outcome::Rejected(Reason::Closed),
            blame: Some(RejectionCause::Operation(2)),
            at: Date(7),
        };
        receipt(Record { note: note.into(), decision, ..record.clone() }.into());
    }
}

#[test]
fn a_sweep_takes_what_is_available_and_is_replayed_with_its_first_amount() {
    let plan = plan("a", &pay("bob fees 1.00, bob bank sweep, alice bob 5.00"), None);
    let sweep = |account| stored(&sent(&plan, |inputs| inputs.sources = by_id([account])));
    let swept =
        |balance, held| receipt(sweep(account("bob", Rule::NoOverdraft, balance, held))).transfers[1].amount.digits();
    // 7400 is the balance of 10,000, less 2500 held and the fee of 100.
    assert_eq!([swept(10_000, 2500), swept(100, 0), swept(50, 0)], [7400, 0, 0]);
    assert!(plan.is_answered_by(&sweep(account("bob", Rule::NoOverdraft, 10_000, 0))));
    assert_eq!(shown(sweep(None)), "no_such_account /transfers/1 bob");
    let overdraft = PlanInputs { sources: by_id([account("bob", Rule::None, 10_000, 0)]), ..plan.initial_inputs() };
    assert_eq!(refusal(plan.transaction(&overdraft)), "invalid_amount /transfers/1/amount");
    assert_eq!(refusal(try_plan("a", &pay("bob a sweep, bob b sweep"), None)), "invalid_amount /transfers/1/amount");
}

#[test]
fn a_capture_ends_every_transfer_of_a_hold() {
    let held = made("h", &hold("alice bob 15.00, alice fees 1.00, alice tip 0.00"), None);
    let end = |payment: &Payment| made("c", payment, Some(&held));
    assert_eq!(
        shown(end(&capture("h", ""))),
        "Captured alice bob 15.00, Captured alice fees 1.00, Captured alice tip 0.00"
    );
    let partial = end(&capture("h", "12.00 0.00 0.00")).record.operations;
    let ids: Vec<_> = held.record.operations.iter().map(|(_, operation)| operation.own_id().unwrap().id).collect();
    assert!(matches!(&partial[..], [(_, Operation::Capture(captured)), (_, Operation::Release(released))]
        if (captured.pending, captured.amount, released.pending) == (ids[0], Some(1200), ids[1])));
    assert_eq!(shown(end(&capture("h", "1.00 1.00 1.00"))), "exceeds_pending_amount /amounts/2");
    assert_eq!(refusal(try_plan("c", &capture("h", "1.00"), Some(&held))), "invalid /amounts");
    assert_eq!(refusal(try_plan("c", &capture("h", "1.00 1 0.00"), Some(&held))), "invalid_amount /amounts/1");
    // In parts: the rest is held again, and only that can be captured next.
    let first = end(&Payment { action: capture("h", "5.00 1.00 0.00").action, ..hold("alice bob 10.00") });
    assert_eq!(shown(made("d", &capture("c", "4.00"), Some(&first))), "Captured alice bob 4.00");
    for other in [pay("a b 1.00"), hold("a b 0.00")] {
        assert_eq!(shown(made("c", &capture("p", "1.00"), Some(&made("p", &other, None)))), "not_a_hold");
    }
}

#[test]
fn reversals_share_slots_and_never_exceed_their_payment() {
    let paid =
        made("p", &Payment { reference: Some("inv-88".to_owned()), ..pay("alice bob 20.00, alice fees 0.20") }, None);
    let reversal_after = |name, amounts, earlier: &[&Transaction]| {
        sent(&plan(name, &reverse("p", amounts), Some(&paid)), |inputs| {
            for reversal in earlier {
                see(inputs, reversal);
            }
        })
    };
    let first = reversal_after("r1", "15.00 0.00", &[]);
    let racing = reversal_after("r2", "15.00 0.00", &[]);
    assert_eq!(first.operations, racing.operations, "both want the same slot");
    assert_eq!(first.conditions, [Condition::Committed(parse("p"))]);
    assert_eq!(receipt(stored(&first)).reference.as_deref(), Some("inv-88"));
    assert_eq!(shown(stored(&reversal_after("r2", "5.01 0.00", &[&first]))), "exceeds_reversible /amounts/0");
    let rest = reversal_after("r3", "", &[&first]);
    assert_eq!(shown(stored(&rest)), "Reversed bob alice 5.00, Reversed fees alice 0.20");
    assert_eq!(shown(stored(&reversal_after("r4", "", &[&first, &rest]))), "exceeds_reversible");
    assert!(plan("r3", &reverse("p", ""), Some(&paid)).is_answered_by(&stored(&rest)));
    assert!(!plan("r1", &reverse("p", ""), Some(&paid)).is_answered_by(&stored(&first)));
}

#[test]
fn a_slot_that_holds_no_reversal_is_skipped() {
    let plan = plan("r", &reverse("p", ""), Some(&made("p", &pay("alice bob 20.00"), None)));
    let genuine = *sent(&plan, |_| {}).transfers().next().unwrap();
    let transaction = Some(TxnId { id: TransferId(2), first: AccountId::name_home(ShardId(0)) });
    let in_named = |transfer| IdRecord { transaction, ..used(Outcome::Committed, transfer) };
    for other in [
        used(Outcome::Rejected(Reason::Cancelled), None),
        used(Outcome::Committed, None),
        used(Outcome::Committed, Some(genuine)),
        // A release, a capture and a hold.
        in_named(None),
        in_named(Some(genuine)),
        IdRecord { state: Some(PendingState::Open), ..in_named(Some(genuine)) },
        IdRecord { is_reversal: true, ..in_named(Some(Transfer { credit: AccountId(9), ..genuine })) },
    ] {
        let next = *sent(&plan, |inputs| inputs.slots[0].take(&other)).transfers().next().unwrap();
        assert!(next.id != genuine.id && next.amount == 2000);
    }
}

#[test]
fn no_number_of_taken_slots_blocks_a_chargeback() {
    let paid = made("p", &pay("alice bob 20.00"), None);
    // Every slot up to the limit is cancelled, or has a refund of one cent.
    let after = |is_reversal: bool, payment: Payment| {
        let transaction = sent(&plan("r", &payment, Some(&paid)), |inputs| {
            let slots = &mut inputs.slots[0];
            for slot in 0..REVERSALS_LIMIT {
                let TxnId { id, first: debit } = slots.id(slot);
                let credit = parse::<AccountName>("alice").account(978);
                let cent = Transfer { id, debit, credit, amount: 1, ..Transfer::default() };
                let refund = IdRecord { is_reversal, ..used(Outcome::Committed, Some(cent)) };
                slots.take(&if is_reversal { refund } else { used(Outcome::Rejected(Reason::Cancelled), None) });
            }
            assert!(slots.is_open(), "later slots may have reversals, too");
        });
        shown(stored(&transaction))
    };
    assert_eq!(after(false, reverse("p", "1.00")), "Reversed bob alice 1.00");
    assert_eq!(after(true, reverse("p", "1.00")), "too_large /amounts/0");
    assert_eq!(after(true, Payment { force: true, ..reverse("p", "1.00") }), "Reversed bob alice 1.00");
    assert_eq!(after(true, reverse("p", "")), "Reversed bob alice 10.00");
    assert_eq!(after(true, Payment { force: true, ..reverse("p", "10.01") }), "exceeds_reversible /amounts/0");
}

#[test]
fn only_posted_transfers_are_reversed() {
    let held = made("h", &hold("alice bob 15.00"), None);
    let captured = made("c", &capture("h", "12.00"), Some(&held));
    let reversal = made("r", &reverse("c", ""), Some(&captured));
    let rejected = decided(&sent(&plan("p", &pay("a b 1.00"), None), |_| {}), Outcome::Rejected(Reason::Closed), None);
    let released = made("e", &Action::Release { of: parse("h") }.into(), Some(&held));
    for original in [&held, &reversal, &rejected, &released] {
        assert_eq!(shown(made("x", &reverse(original.record.name.as_str(), ""), Some(original))), "not_reversible");
    }
    assert_eq!(shown(reversal), "Reversed bob alice 12.00");
}

#[test]
fn a_rejection_points_at_its_part_of_the_request() {
    let transaction = sent(&plan("a", &everything(), None), |_| {});
    let id = |name| parse::<AccountName>(name).account(978);
    for (reason, blame, expected) in [
        (Reason::ExceedsCredits, RejectionCause::Account(id("bob")), "exceeds_credits /transfers/2 bob"),
        (Reason::Closed, RejectionCause::Account(id("bob")), "closed /transfers/0 bob"),
        (Reason::ExistsDifferent, RejectionCause::Account(id("fees")), "exists_different /create/0 fees"),
        (Reason::ExistsDifferent, RejectionCause::Operation(0), "exists_different /create/0 fees"),
        (Reason::NoSuchAccount, RejectionCause::Account(id("guarantor")), "no_such_account guarantor"),
        (Reason::Condition, RejectionCause::Condition(3), "condition /conditions/3"),
        (Reason::SameAccount, RejectionCause::Operation(2), "same_account /transfers/2"),
        (Reason::NotANumber, RejectionCause::Operation(4), "not_a_number /writes/0"),
    ] {
        assert_eq!(shown(decided(&transaction, Outcome::Rejected(reason), Some(blame))), expected);
    }
}

#[test]
fn limits_are_refused_with_their_field_and_the_largest_payments_fit() {
    let metadata = |bytes| BTreeMap::from([(String::new(), "m".repeat(bytes))]);
    let plain = || pay("a b 1.00");
    for (payment, field) in [
        (Payment::default(), "/transfers"),
        (Payment::of(vec![legs("a b 1.00").remove(0); LEGS_LIMIT + 1]), "/transfers"),
        (Payment { hold: Some(Hold::Seconds(0)), ..plain() }, "/hold/seconds"),
        (Payment { effective_at: Some(Date(1).into()), ..hold("a b 1.00") }, "/effective_at"),
        (Payment { reference: Some("r".repeat(REFERENCE_LIMIT + 1)), ..plain() }, "/reference"),
        (Payment { metadata: metadata(METADATA_LIMIT + 1), ..plain() }, "/metadata"),
        (Payment { conditions: vec![Check::Committed(parse("a"))], ..plain() }, "/conditions/0"),
        (Payment { create: vec![Create::new(parse("EUR"), parse("a")); 2], ..plain() }, "/create/1"),
    ] {
        assert_eq!(refusal(try_plan("a", &payment, None)), format!("invalid {field}"));
    }

    // The largest payment is a reversal with transfers of its own, of a capture that also had some.
    let long = |index| format!("{index:0255}");
    let large = |action, hold| Payment {
        action,
        hold,
        create: (0..LEGS_LIMIT).map(|index| Create::new(parse("EUR"), parse(&long(index)))).collect(),
        metadata: metadata(METADATA_LIMIT),
        ..Payment::of((0..LEGS_LIMIT).map(|index| Leg::parse("EUR", &long(index), &long(index + 1), "1.00").unwrap()))
    };
    let held = made("h", &large(Action::Pay, Some(Hold::Forever)), None);
    let captured = made("c", &large(capture("h", "").action, None), Some(&held));
    assert_eq!(
        receipt(made("r", &large(reverse("c", "").action, None), Some(&captured))).transfers.len(),
        3 * LEGS_LIMIT
    );
}

#[test]
fn a_cursor_is_only_accepted_whole_and_by_its_list() {
    let text = Cursor::new(CursorKind::Search, &"r".repeat(REFERENCE_LIMIT), &7u8).to_string();
    assert_eq!(parse::<Cursor>(&text).open(CursorKind::Search), Some(("r".repeat(REFERENCE_LIMIT), 7u8)));
    assert_eq!(parse::<Cursor>(&text).open::<String, u8>(CursorKind::Holds), None);
    // The last case changes each `r` (hexadecimal 72) to an `s`.
    assert!(["", "00", &text[2..], &text.replace("72", "73")].iter().all(|text| text.parse::<Cursor>().is_err()));
}

/// Records are kept for good, and other clients must replay them. So no existing vector may ever change.
#[test]
fn the_vectors_are_current() {
    let mut records = BTreeMap::<&str, VerifiedRecord>::new();
    let mut transactions = Vec::new();
    let mut earlier = None;
    let release = Payment { action: Action::Release { of: parse("capture") }, ..pay("alice fees 0.50") };
    let alice = AccountUpdate {
        frozen: Some(model::Freeze::Debits),
        overdraft_limit: Some(parse("500.00")),
        metadata: BTreeMap::from(
            [("address", ""), ("tier", "gold")].map(|(key, value)| (key.to_owned(), value.to_owned())),
        ),
        ..AccountUpdate::new(parse("EUR"), parse("alice"))
    };
    let forced = |text: &str| Payment::of(legs(text).into_iter().map(|leg| Leg { force: true, ..leg }));
    for (name, what, payment) in [
        ("plain", "EUR (978, scale 2): alice pays bob 20.00", pay("alice bob 20.00")),
        ("everything", "every part of a request; JPY is 392, scale 0", everything()),
        (
            "sweep",
            "bob pays fees 1.00 and bank all, with 100.00 of which 25.00 are held",
            pay("bob fees 1.00, bob bank sweep"),
        ),
        ("hold", "alice holds 15.00 for bob and 0.00 for tip, for 60 s", hold("alice bob 15.00, alice tip 0.00")),
        (
            "capture",
            "12.0 and 0.00 of it, and 3.00 held again",
            Payment { action: capture("hold", "12.0 0.00").action, ..hold("alice bob 3.00") },
        ),
        ("release", "of that new hold, with a fee of 0.50", release),
        ("part", "a reversal of 5.00 of plain", reverse("plain", "5.00")),
        ("rest", "then one of the rest", reverse("plain", "")),
        ("excess", "or one of 15.01", reverse("plain", "15.01")),
        (
            "update",
            "alice: frozen debits, limit 500.00, address deleted, tier gold; carol and alice are forced to pay bob 1.00",
            Payment { update: vec![alice], ..forced("carol bob 1.00, alice bob 1.00") },
        ),
        ("seizure", "the transfers of sweep, forced and with guards", forced("bob fees 1.00, bob bank sweep")),
        ("proven", "the transfer of rest, with the proof that it is a refund", reverse("plain", "")),
        (
            "guarded",
            "the transfers of sweep, with a guard that leaves the name free",
            pay("bob fees 1.00, bob bank sweep"),
        ),
        ("sources", "promo, which has 3.00, and then bob pay shop 20.00", pay("promo+bob shop 20.00")),
        ("limited", "promo pays shop up to 20.00", pay("promo shop ..20.00")),
    ] {
        let plan = plan(name, &payment, payment.action.of().map(|of| &records[of.as_str()]));
        let mut transaction = sent(&plan, |inputs| {
            inputs.sources =
                by_id([account("bob", Rule::NoOverdraft, 10_000, 2500), account("promo", Rule::NoOverdraft, 300, 0)]);
            if let (Some(partial_reversal), Some(_)) = (&earlier, payment.action.of()) {
                see(inputs, partial_reversal);
            }
        });
        if ["sweep", "seizure"].contains(&name) {
            transaction = old_sweep(transaction, name == "seizure");
        }
        // The reversals in old backups have no proofs, and their other bytes must stay the same.
        if name != "proven" {
            transaction.naming.as_mut().unwrap().refund = None;
        }
        transactions.push(json!({ "name": name, "what": what, "hex": to_hex(&transaction) }));
        records.insert(name, stored(&transaction));
        earlier = earlier.or((name == "part").then_some(transaction));
    }
    let amount = |(text, scale, units): (&str, u8, Option<u128>)| {
        let units = units.map(|units| units.to_string());
        json!({ "text": text, "scale": scale, "units": units })
    };
    let text = format!("{:#}\n", json!({ "amounts": AMOUNTS.map(amount), "transactions": transactions }));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/named-vectors.json");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), text, "UPDATE_GOLDEN=1 rewrites it");
}

#[test]
fn every_client_forms_the_same_names_with_a_home() {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/tests/names.json")).unwrap();
    let vectors: serde_json::Value = serde_json::from_str(&text).unwrap();
    for case in vectors["formed"].as_array().unwrap() {
        let name = case["name"].as_str().unwrap().parse();
        let account = case["account"].as_str().unwrap().parse();
        let ledger = u32::try_from(case["ledger"].as_u64().unwrap()).unwrap();
        let formed = name.ok().zip(account.ok()).and_then(|(name, account)| with_home(&name, ledger, &account).ok());
        assert_eq!(formed.as_ref().map(TxnName::as_str), case["result"].as_str(), "{case}");
    }
    for text in vectors["malformed"].as_array().unwrap() {
        assert!(text.as_str().unwrap().parse::<TxnName>().is_err(), "{text}");
    }
}
