//! Tests requesting the closing of an accounting period, with scripted answers.

use std::fmt::Debug;
use std::ops::ControlFlow::{Break, Continue};

use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Account, AccountControls, ClosingRequest, PeriodFence, Reason, Status, Value};
use drachma_protocol::time::Date;

use crate::{ClosingRequester, Code, PeriodAnswer, PeriodMachine, PeriodQuestion, PeriodStep};

const OCTOBER: PeriodFence = PeriodFence { ledger: 978, before: Date(50) };
const COMMITTED: PeriodAnswer = PeriodAnswer::Transacted(Status::Committed);

/// The ledger's own account, which says that all dates before this one are closed.
fn closed(before: u64) -> PeriodAnswer {
    let controls = AccountControls { closed_before: Date(before), ..AccountControls::default() };
    PeriodAnswer::Account(Some(Account { controls, ..Account::default() }))
}

/// The step after these answers, none of which may end the machine early.
fn after<M: PeriodMachine>(machine: &mut M, answers: impl IntoIterator<Item = PeriodAnswer>) -> PeriodStep<M::Output> {
    let first = machine.begin();
    answers.into_iter().fold(first, |step, answer| {
        assert!(step.is_continue(), "it has ended before {answer:?}");
        machine.on_answer(answer)
    })
}

fn code<T: Debug>(step: PeriodStep<T>) -> Option<Code> {
    step.break_value().expect("it has ended").unwrap_err().code()
}

/// Closes the EUR ledger before this date. The current date is 100.
fn requester(before: u64) -> ClosingRequester {
    ClosingRequester::new(PeriodFence { before: Date(before), ..OCTOBER }, None, Date(100), TransferId(7))
}

/// The keys of a ledger without a chart, perhaps with an unfinished closing before this date.
fn unfinished(before: Option<u64>) -> PeriodAnswer {
    let value = |before| {
        let request = ClosingRequest { fence: PeriodFence { before: Date(before), ..OCTOBER }, by: None, chart: None };
        Value::new(drachma_protocol::wire::codec::to_vec(&request))
    };
    PeriodAnswer::Keys(vec![before.and_then(value), None])
}

#[test]
fn a_closing_waits_for_an_earlier_one_and_ends_only_when_the_period_is_closed() {
    let request = ClosingRequest { fence: OCTOBER, by: None, chart: None };
    let mut requester = requester(50);
    assert_eq!(after(&mut requester, [unfinished(Some(20)), closed(0)]), Continue(PeriodQuestion::Pause));
    let submit = Continue(PeriodQuestion::Transact(request.transaction(TransferId(8))));
    assert_eq!(after(&mut requester, [unfinished(None), closed(20)]), submit);
    assert_eq!(requester.on_answer(COMMITTED), Continue(PeriodQuestion::Pause));
    assert_eq!(after(&mut requester, [unfinished(Some(50)), closed(20)]), Continue(PeriodQuestion::Pause));
    assert_eq!(after(&mut requester, [unfinished(None), closed(50)]), Break(Ok(true)));
}

#[test]
fn a_closing_that_is_refused_or_repeated_submits_nothing() {
    let ends = |before| after(&mut requester(before), [unfinished(None), closed(50)]);
    assert_eq!(ends(50), Break(Ok(false)));
    assert_eq!(
        [0, 49, 101].map(|before| code(ends(before))),
        [Code::Invalid, Code::AlreadyClosed, Code::Invalid].map(Some)
    );
    let submitted = |status| vec![unfinished(None), closed(0), PeriodAnswer::Transacted(status)];
    for (answers, expected) in [
        (vec![unfinished(Some(60)), closed(0)], Code::AlreadyClosed),
        (vec![unfinished(None), PeriodAnswer::Account(None)], Code::NoSuchLedger),
        (submitted(Status::Rejected(Reason::AccountsLimit)), Code::Invalid),
        (submitted(Status::Denied), Code::Denied),
    ] {
        assert_eq!(code(after(&mut requester(50), answers)), Some(expected));
    }
}
