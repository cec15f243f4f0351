//! Tests what a `Payer` does with the answers of a replica that may lag.

use drachma_protocol::model::{Account, Flags, RecordReply, Status};

use super::machines::{CONFLICT, end, ended, euros, found, payer, sending, taken};
use super::*;

const ABSENT: DriverResponse = DriverResponse::Record(RecordReply::Absent);

fn free_slots() -> DriverResponse {
    DriverResponse::Outcomes(vec![None; 2])
}

fn credited(flags: Flags) -> DriverResponse {
    DriverResponse::Accounts(vec![Some(Account { flags, ..Account::default() })])
}

fn answer_locally(payer: &mut Payer<'_>, answer: DriverResponse) {
    assert!(payer.accepts_local_read(|| true), "{:?}", payer.question());
    assert_eq!(payer.on_local_answer(answer), None);
}

/// A payer that has got the record of the earlier payment from a local read.
fn follow_up(payment: Payment, original: &VerifiedRecord) -> Payer<'static> {
    let mut payer = payer("r", payment, []);
    answer_locally(&mut payer, found(original));
    assert_eq!(payer.on_answer(Ok(euros())), None);
    payer
}

#[track_caller]
fn assert_begins_again(payer: &Payer<'_>) {
    assert_eq!(payer.question(), DriverRequest::Record(&parse("p")));
    assert!(!payer.accepts_local_read(|| true));
}

#[test]
fn captures_and_reversals_commit_without_a_confirmed_read() {
    let capturing = follow_up(capture("p", "5.00"), &made("p", &hold("alice bob 20.00"), None));
    assert!(end(capturing, ended(Outcome::Committed)).is_ok());
    let mut reversing = follow_up(reverse("p", ""), &made("p", &pay("alice bob 20.00"), None));
    answer_locally(&mut reversing, free_slots());
    answer_locally(&mut reversing, credited(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS));
    assert!(end(reversing, ended(Outcome::Committed)).is_ok());
}

/// The driver believes in one group, but the credited account may have moved to a second one.
#[test]
fn a_full_reversal_is_confirmed_if_too_large_an_amount_could_be_rejected() {
    for answer in [credited(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS), DriverResponse::Accounts(vec![None])] {
        let mut reversing = follow_up(reverse("p", ""), &made("p", &pay("alice bob 20.00"), None));
        answer_locally(&mut reversing, free_slots());
        answer_locally(&mut reversing, answer);
        assert_begins_again(&reversing);
    }
}

#[test]
fn a_missing_record_is_read_again_with_confirmation() {
    for reply in [RecordReply::Absent, RecordReply::Hidden] {
        let mut payer = payer("r", reverse("p", ""), []);
        answer_locally(&mut payer, DriverResponse::Record(reply));
        assert_begins_again(&payer);
        assert_eq!(refusal(end(payer, ABSENT)), "no_such_transaction ");
    }
}

#[test]
fn nothing_is_refused_or_rejected_because_of_a_local_read() {
    let paid = made("p", &pay("alice bob 20.00"), None);
    assert_begins_again(&follow_up(capture("p", ""), &paid));
    assert_begins_again(&follow_up(reverse("p", "1.001"), &paid));
    assert_begins_again(&follow_up(Payment { effective_at: Some(Date(1).into()), ..reverse("p", "") }, &paid));

    let mut too_large = follow_up(reverse("p", "21.00"), &paid);
    answer_locally(&mut too_large, free_slots());
    assert_begins_again(&too_large);

    let mut denied = follow_up(reverse("p", ""), &paid);
    answer_locally(&mut denied, free_slots());
    let denial = DriverResponse::Transacted { status: Status::Denied, replayed: false, decision: None };
    assert_eq!(denied.on_answer(Ok(denial)), None);
    assert_begins_again(&denied);
}

#[test]
fn a_transaction_that_may_commit_does_not_begin_again() {
    let mut payer = follow_up(capture("p", ""), &made("p", &hold("alice bob 20.00"), None));
    let unknown = Error::Unknown(Status::Unknown);
    assert_eq!(payer.on_answer(Err(unknown.clone())), Some(Err(unknown)));
}

#[test]
fn stale_slots_cause_a_conflict_and_then_a_confirmed_read() {
    let paid = made("p", &pay("alice bob 20.00"), None);
    let earlier = sending(&payer("r1", reverse("p", "15.00"), [found(&paid), euros(), free_slots()]));
    let mut stale = follow_up(reverse("p", ""), &paid);
    answer_locally(&mut stale, free_slots());
    answer_locally(&mut stale, credited(Flags::default()));
    for answer in [CONFLICT, ABSENT, DriverResponse::Paused(7), DriverResponse::Outcomes(vec![taken(&earlier), None])] {
        assert!(!stale.accepts_local_read(|| true));
        assert_eq!(stale.on_answer(Ok(answer)), None);
    }
    assert_eq!(shown(stored(&sending(&stale))), "Reversed bob alice 5.00");
}

#[test]
fn a_read_is_confirmed_if_staleness_might_cause_no_conflict() {
    let paid = made("p", &pay("alice bob 20.00"), None);
    assert!(follow_up(reverse("p", "1.00"), &paid).accepts_local_read(|| false));
    assert!(!follow_up(reverse("p", ""), &paid).accepts_local_read(|| false));
    let dated = Payment { effective_at: Some(Date::LAST.into()), ..reverse("p", "") };
    assert!(!follow_up(dated, &paid).accepts_local_read(|| true));
    assert!(!payer("s", pay("bob bank sweep"), [euros()]).accepts_local_read(|| true));

    // The fifth read would go beyond the open slots.
    let mut blocked = follow_up(reverse("p", "1.00"), &paid);
    for count in [2, 8, 32, 128] {
        let cancelled = Some(used(Outcome::Rejected(Reason::Cancelled), None));
        answer_locally(&mut blocked, DriverResponse::Outcomes(vec![cancelled; count]));
    }
    assert!(!blocked.accepts_local_read(|| true));
}
