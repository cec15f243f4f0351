//! Tests the `Payer` and `Lookup` state machines with scripted responses.

use std::borrow::Cow;

use drachma_protocol::model::{
    FIRST_PROTECTED_SLOT, OPEN_SLOTS, PendingTransfer, RecordReply, Sides, Status, reversal_id,
};

use super::*;

pub(super) const CONFLICT: DriverResponse =
    DriverResponse::Transacted { status: Status::IdConflict(None), replayed: false, decision: None };
const UNKNOWN: Error = Error::Unknown(Status::Unknown);

pub(super) fn euros() -> DriverResponse {
    DriverResponse::Ledger(ledgers(&["EUR"]).0.remove(0))
}

pub(super) fn found(stored: &VerifiedRecord) -> DriverResponse {
    DriverResponse::Record(RecordReply::Found(Box::new(stored.record.clone()), None))
}

pub(super) fn ended(outcome: Outcome) -> DriverResponse {
    let decision = Some(Decision { outcome, blame: None, at: Date(7) });
    DriverResponse::Transacted { status: outcome.into(), replayed: false, decision }
}

pub(super) fn balance(cents: u128, rule: Rule) -> DriverResponse {
    DriverResponse::Accounts(vec![account("bob", rule, cents, 0)])
}

/// A payer that has taken these answers without ending.
pub(super) fn payer(name: &str, payment: Payment, answers: impl IntoIterator<Item = DriverResponse>) -> Payer<'static> {
    let mut payer = Payer::new(&parse(name), Cow::Owned(payment), Date::LAST).unwrap();
    for answer in answers {
        assert_eq!(payer.on_answer(Ok(answer)), None);
    }
    payer
}

/// The transaction that the payer wants to send next. Panics if it requests anything else.
pub(super) fn sending(payer: &Payer<'_>) -> Transaction {
    let DriverRequest::Transact(transaction) = payer.question() else { panic!("{:?}", payer.question()) };
    transaction.clone()
}

/// Gives the payer its last response and returns the result.
pub(super) fn end(mut payer: Payer<'_>, answer: DriverResponse) -> Result<Receipt, Error> {
    payer.on_answer(Ok(answer)).unwrap()
}

/// The record of the slot (the transfer id) that a reversal has used.
pub(super) fn taken(reversal: &Transaction) -> Option<IdRecord> {
    let transaction = Some(TxnId { id: reversal.id, first: AccountId::name_home(ShardId(0)) });
    Some(IdRecord { transaction, is_reversal: true, ..used(Outcome::Committed, reversal.transfers().next().copied()) })
}

#[test]
fn a_payment_asks_once_for_each_ledger_and_sends_one_transaction() {
    let mut payer = payer("p", pay("alice bob 20.00, bob fees 1.00"), []);
    assert_eq!(payer.question(), DriverRequest::Ledger(parse("EUR")));
    assert_eq!(payer.on_answer(Ok(euros())), None);
    let expected = receipt(stored(&sending(&payer)));
    assert_eq!(end(payer, ended(Outcome::Committed)), Ok(expected));
}

#[test]
fn a_retry_that_a_full_group_refuses_ends_with_the_record_of_its_name() {
    let retry = |legs| payer("p", pay(legs), [euros()]);
    let first = stored(&sending(&retry("alice bob 20.00")));
    assert!(end(retry("alice bob 20.00"), found(&first)).unwrap().replayed);
    assert!(matches!(end(retry("alice bob 21.00"), found(&first)), Err(Error::Conflict(_))));
    assert_eq!(end(retry("alice bob 20.00"), DriverResponse::Record(RecordReply::Absent)), Err(UNKNOWN));
}

#[test]
fn a_missing_ledger_or_original_payment_is_refused() {
    let mut missing = payer("p", everything(), [euros()]);
    let refused = missing.on_answer(Err(Error::refused(Code::NoSuchLedger, ""))).unwrap();
    assert_eq!(refusal(refused), "no_such_ledger /transfers/3/ledger");
    for reply in [RecordReply::Absent, RecordReply::Hidden] {
        assert_eq!(
            refusal(end(payer("r", reverse("p", ""), []), DriverResponse::Record(reply))),
            "no_such_transaction "
        );
    }
}

#[test]
fn only_a_decision_is_final() {
    let result = |answer| end(payer("p", pay("alice bob 20.00"), [euros()]), answer);
    let without = |status| result(DriverResponse::Transacted { status, replayed: false, decision: None });
    assert_eq!(refusal(without(Status::Denied)), "denied ");
    assert_eq!(refusal(without(Status::Rejected(Reason::TooLarge))), "invalid ");
    assert_eq!(without(Status::Unavailable), Err(Error::Unknown(Status::Unavailable)));
    assert_eq!(without(Status::Committed), Err(UNKNOWN));
    let Err(Error::Rejected(cancelled)) = result(ended(Outcome::Rejected(Reason::Cancelled))) else { panic!() };
    assert_eq!((cancelled.kind, cancelled.transfers), (ReceiptKind::Other, Vec::new()));
}

#[test]
fn the_record_tells_a_replay_from_a_reused_name() {
    let sweep = |cents| payer("s", pay("bob bank sweep"), [euros(), balance(cents, Rule::NoOverdraft)]);
    let conflicted = || {
        let mut payer = sweep(0);
        assert_eq!(payer.on_answer(Ok(CONFLICT)), None);
        assert_eq!(payer.question(), DriverRequest::ExistingRecord(&parse("s")));
        payer
    };
    let replay = end(conflicted(), found(&stored(&sending(&sweep(500))))).unwrap();
    assert!(replay.replayed && replay.transfers[0].amount == parse("5.00"));
    let other = made("s", &pay("bob bank 5.00"), None);
    assert!(matches!(end(conflicted(), found(&other)), Err(Error::Conflict(Some(_)))));
    assert_eq!(end(conflicted(), DriverResponse::Record(RecordReply::Hidden)), Err(Error::Conflict(None)));
    let cancelled = Record::cancelled(parse("s"), Date(7)).into();
    assert!(matches!(end(conflicted(), found(&cancelled)), Err(Error::Rejected(_))));
    assert_eq!(conflicted().on_answer(Err(Status::Denied.into())), Some(Err(UNKNOWN)), "an earlier copy may have paid");
    // The conflicting payment's ledger is only needed for its receipt. If that lookup fails, the result is still a
    // conflict.
    let mut foreign = conflicted();
    assert_eq!(foreign.on_answer(Ok(found(&made("s", &everything(), None)))), None);
    assert_eq!(foreign.question(), DriverRequest::Ledger(LedgerRef::Number(392)));
    assert_eq!(foreign.on_answer(Err(UNKNOWN)), Some(Err(Error::Conflict(None))));
}

#[test]
fn a_sweep_is_only_refused_if_its_name_is_free() {
    let refused = || payer("s", pay("bob bank sweep"), [euros(), balance(500, Rule::None)]);
    assert_eq!(
        refusal(end(refused(), DriverResponse::Record(RecordReply::Absent))),
        "invalid_amount /transfers/0/amount"
    );
    // An earlier request with this name was rejected because the account did not exist yet. That outcome stands.
    let early = stored(&sending(&payer("s", pay("bob bank sweep"), [euros(), DriverResponse::Accounts(vec![None])])));
    assert!(matches!(end(refused(), found(&early)), Err(Error::Rejected(_))));
}

#[test]
fn a_reversal_that_loses_its_slot_reads_on_and_takes_the_rest() {
    let paid = made("p", &pay("alice bob 20.00"), None);
    let start = |name, amounts| {
        payer(name, reverse("p", amounts), [found(&paid), euros(), DriverResponse::Outcomes(vec![None; 2])])
    };
    let winner = sending(&start("r1", "15.00"));
    let mut loser = start("r2", "");
    // A conflict without a record under the payer's own name means that another reversal took the slot.
    for answer in [CONFLICT, DriverResponse::Record(RecordReply::Absent)] {
        assert_eq!(loser.on_answer(Ok(answer)), None);
    }
    assert_eq!(loser.question(), DriverRequest::Pause);
    let cancelled = Some(used(Outcome::Rejected(Reason::Cancelled), None));
    for answer in [DriverResponse::Paused(7), DriverResponse::Outcomes(vec![taken(&winner), cancelled])] {
        assert_eq!(loser.on_answer(Ok(answer)), None);
    }
    assert!(
        matches!(loser.question(), DriverRequest::Outcomes(ids) if ids.len() == 8),
        "all were taken, so it reads more"
    );
    assert_eq!(loser.on_answer(Ok(DriverResponse::Outcomes(vec![None; 8]))), None);
    assert_eq!(shown(stored(&sending(&loser))), "Reversed bob alice 5.00");
}

#[test]
fn a_chargeback_outruns_any_writer_and_counts_the_reversals_of_an_old_backup() {
    let paid = made("p", &pay("alice bob 20.00"), None);
    let id = |slot| reversal_id(&parse("p"), 0, slot);
    // A writer has cancelled every id that he can. Version 0.4.0 may have left a refund of 15.00 behind some of them.
    let chargeback = |old_slot: Option<u32>| {
        let imported: Vec<_> = old_slot.iter().flat_map(|last| 0..=*last).map(id).collect();
        let outcome = |txn: &TxnId| {
            let credit = parse::<AccountName>("alice").account(978);
            let refund = Transfer { id: txn.id, debit: txn.first, credit, amount: 1500, ..Transfer::default() };
            let record = if imported.last() == Some(&txn.id) {
                IdRecord { is_reversal: true, ..used(Outcome::Committed, Some(refund)) }
            } else {
                used(Outcome::Rejected(Reason::Cancelled), None)
            };
            (!txn.id.is_protected()).then_some(IdRecord { is_imported: imported.contains(&txn.id), ..record })
        };
        let mut payer = payer("r", Payment { force: true, ..reverse("p", "") }, [found(&paid), euros()]);
        for _ in 0..10 {
            let DriverRequest::Outcomes(ids) = payer.question() else { break };
            assert_eq!(payer.on_answer(Ok(DriverResponse::Outcomes(ids.iter().map(outcome).collect()))), None);
        }
        sending(&payer)
    };
    for (old_slot, left) in [(None, "20.00"), (Some(3), "5.00"), (Some(OPEN_SLOTS), "5.00"), (Some(1100), "5.00")] {
        let sent = chargeback(old_slot);
        assert_eq!(shown(stored(&sent)), format!("Reversed bob alice {left}"));
        assert_eq!(sent.transfers().next().unwrap().id, id(FIRST_PROTECTED_SLOT));
        assert!(sent.refund_proof().is_some());
        let record = Record::of(&sent, Decision::of(None, Date(7))).unwrap();
        assert!(record.earlier_reversals().iter().map(|slot| slot.id).eq((0..OPEN_SLOTS).rev().map(id)));
    }
}

#[test]
fn the_amount_of_a_reversal_is_never_assumed() {
    let paid = made("p", &pay("alice bob 20.00"), None);
    let unread = IdRecord { is_reversal: true, ..used(Outcome::Committed, None) };
    let payer = payer("r", reverse("p", ""), [found(&paid), euros()]);
    assert_eq!(end(payer, DriverResponse::Outcomes(vec![Some(unread), None])), Err(UNKNOWN));
}

#[test]
fn a_date_after_9998_is_refused_unless_the_name_has_its_outcome() {
    let dated = |date: Date| Payment { effective_at: Some(date.into()), ..pay("alice bob 1.00") };
    assert_eq!(sending(&payer("p", dated(Date::LAST), [euros()])).transfers().count(), 1);
    let late = dated(Date(Date::LAST.0 + 1));
    let end = |answer| payer("p", late.clone(), [euros()]).on_answer(Ok(answer)).unwrap();
    assert!(matches!(end(DriverResponse::Record(RecordReply::Absent)), Err(Error::Refused(_))));
    assert!(end(found(&made("p", &late, None))).is_ok_and(|receipt| receipt.replayed));
}

#[test]
fn a_hold_takes_another_id_in_each_round_but_not_for_ever() {
    let mut payer = payer("h", hold("alice bob 1.00"), [euros()]);
    let mut ids = std::collections::BTreeSet::new();
    let result = loop {
        assert!(ids.insert(sending(&payer).operations[0].own_id()));
        let answers = [CONFLICT, DriverResponse::Record(RecordReply::Absent), DriverResponse::Paused(ids.len() as u32)];
        if let Some(result) = answers.into_iter().find_map(|answer| payer.on_answer(Ok(answer))) {
            break result;
        }
    };
    assert_eq!((result, ids.len()), (Err(UNKNOWN), REVERSALS_LIMIT as usize + 1));
}

#[test]
fn a_reversal_under_the_name_of_its_payment_sends_nothing() {
    let own = payer("p", reverse("p", ""), [found(&made("p", &pay("alice bob 20.00"), None))]);
    assert!(matches!(end(own, euros()), Err(Error::Conflict(Some(_)))));
    let cancelled = Record::cancelled(parse("p"), Date(7)).into();
    assert!(matches!(end(payer("p", reverse("p", ""), []), found(&cancelled)), Err(Error::Rejected(_))));
}

#[test]
fn a_raw_account_in_a_condition_must_be_in_its_ledger() {
    let bound = |account| {
        let ledger = parse("EUR");
        let amount = parse("1.00");
        Check::AtLeast(Bound { ledger, account: parse(account), measure: Measure::Balance, amount })
    };
    let payment = Payment { conditions: ["~7", "alice", "~8"].map(bound).to_vec(), ..pay("alice bob 1.00") };
    let payer = payer("p", payment, [euros(), balance(0, Rule::None)]);
    assert_eq!(payer.question(), DriverRequest::Accounts(vec![AccountId(8)]));
    let foreign = DriverResponse::Accounts(vec![Some(model::Account { ledger: 392, ..Default::default() })]);
    assert_eq!(refusal(end(payer, foreign)), "invalid /conditions/2/account");
}

#[test]
fn an_unexpected_response_leaves_the_outcome_unknown() {
    assert_eq!(end(payer("p", pay("a b 1.00"), []), ended(Outcome::Committed)), Err(UNKNOWN));
    assert_eq!(end(payer("s", pay("a b sweep"), [euros()]), DriverResponse::Accounts(Vec::new())), Err(UNKNOWN));
    let reversal = payer("r", reverse("p", ""), [found(&made("p", &pay("a b 1.00"), None)), euros()]);
    assert_eq!(end(reversal, DriverResponse::Outcomes(Vec::new())), Err(UNKNOWN));
    assert_eq!(Lookup::new(&parse("p")).on_answer(Ok(DriverResponse::Paused(7))), Some(Err(UNKNOWN)));
}

#[test]
fn a_lookup_shows_what_was_reversed_and_captured_of_each_transfer() {
    // `c` captures 5.00 of `h` and holds 10.00 again. `r` reverses 2.00 of the capture, and `d` captures 4.00 of the
    // new hold.
    let held = made("h", &hold("alice bob 15.00"), None);
    let again = Payment { action: capture("h", "5.00").action, ..hold("alice tip 0.00, alice bob 10.00") };
    let first = made("c", &again, Some(&held));
    let reversal = sent(&plan("r", &reverse("c", "2.00"), Some(&first)), |_| {});
    let slot = taken(&reversal);
    let last = TxnId { id: TransferId(9), first: AccountId::name_home(ShardId(0)) };
    let pending = PendingTransfer {
        transfer: Transfer::default(),
        sides: Sides::Both,
        made_at: Date(7),
        timeout: None,
        expires_at: Some(Date(9)),
        state: PendingState::Posted,
        ended_at: Some(Date(8)),
        posted: 400,
        begun_by: TxnId::default(),
        ended_by: Some(last),
    };
    let title = |name| Title { name: parse(name), reference: None, metadata: BTreeMap::new(), forced: Vec::new() };
    let titles = Titles::from([(slot.unwrap().transaction.unwrap(), title("r")), (last, title("d"))]);
    let mut lookup = Lookup::new(&parse("c"));
    for answer in
        [found(&first), DriverResponse::Outcomes(vec![slot, None]), DriverResponse::Holds(vec![Some(pending)])]
    {
        assert_eq!(lookup.on_answer(Ok(answer)), None);
    }
    assert!(matches!(
        lookup.question(),
        DriverRequest::Titles(ids) if ids.len() == 2 && ids.iter().all(|id| titles.contains_key(id))
    ));
    assert_eq!(lookup.on_answer(Ok(DriverResponse::Titles(titles))), None);
    let Details { hold, captured, reversed, reversals, .. } = lookup.on_answer(Ok(euros())).unwrap().unwrap();
    let state = HoldState { state: PendingState::Posted, expires_at: Some(Date(9)), ended_by: Some(parse("d")) };
    assert_eq!((hold, reversals), (Some(state), vec![parse("r")]));
    assert_eq!(captured, [None, Some(parse("0.00")), Some(parse("4.00"))]);
    assert_eq!(reversed, [Some(parse("2.00")), None, None]);
}

#[test]
fn a_mistaken_date_is_refused_unless_the_name_has_an_outcome() {
    const DAY: u64 = 86_400_000_000;
    let dated = |payment, day| Payment { effective_at: Some(Date(day * DAY).into()), ..payment };
    let paid = made("p", &pay("a b 1.00"), None);
    let imported = made("p", &dated(pay("a b 1.00"), 50), None);
    let paid = VerifiedRecord::from(Record {
        decision: Decision { at: Date(90 * DAY), ..paid.record.decision },
        ..paid.record
    });
    let start = |payment: &Payment, original: Option<&VerifiedRecord>| {
        let mut payer = Payer::new(&parse("n"), Cow::Owned(payment.clone()), Date(100 * DAY)).unwrap();
        for answer in original.map(found).into_iter().chain([euros()]) {
            assert_eq!(payer.on_answer(Ok(answer)), None);
        }
        payer
    };
    // Today is day 100. A date may be at most 366 days ahead, and a reversal may not be dated before its payment.
    for (payment, original, [right, wrong]) in [
        (pay("a b 1.00"), None, [466, 467]),
        (reverse("p", "1.00"), Some(&paid), [90, 89]),
        (reverse("p", "1.00"), Some(&imported), [50, 49]),
    ] {
        let mut payer = start(&dated(payment.clone(), right), original);
        if original.is_some() {
            assert_eq!(payer.on_answer(Ok(DriverResponse::Outcomes(vec![None; 2]))), None);
        }
        sending(&payer);
        let wrong = dated(payment, wrong);
        for reply in [RecordReply::Absent, RecordReply::Hidden] {
            assert_eq!(refusal(end(start(&wrong, original), DriverResponse::Record(reply))), "invalid /effective_at");
        }
        assert!(end(start(&wrong, original), found(&made("n", &wrong, original))).unwrap().replayed);
    }

    // Without a date, a reversal would count today.
    let tomorrow = made("p", &dated(pay("a b 1.00"), 101), None);
    let undated = reverse("p", "1.00");
    let answer = |response| end(start(&undated, Some(&tomorrow)), response);
    assert_eq!(refusal(answer(DriverResponse::Record(RecordReply::Absent))), "invalid /effective_at");
    assert!(answer(found(&made("n", &undated, Some(&tomorrow)))).unwrap().replayed);
}

#[test]
fn a_condition_on_the_held_amount_checks_pending_debits() {
    let bound = Bound { ledger: parse("EUR"), account: parse("bob"), measure: Measure::Held, amount: parse("0.00") };
    let payment = Payment { conditions: vec![Check::AtMost(bound)], ..hold("bob shop 7.00") };
    let start = |answers: Vec<DriverResponse>| payer("h", payment.clone(), [euros()].into_iter().chain(answers));
    assert!(matches!(sending(&start(vec![])).conditions[..], [Condition::PendingDebitsAtMost(_)]));

    // A record from an old backup may use `HeldAtMost` instead. It still counts as the same payment.
    let old = sent(&plan("h", &payment, None), |_| {});
    assert!(matches!(old.conditions[..], [Condition::HeldAtMost(_)]));
    assert!(end(start(vec![CONFLICT]), found(&stored(&old))).unwrap().replayed);
}
