//! Tests closing an accounting period and reporting on it, with scripted answers.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::ControlFlow::{Break, Continue};

use drachma_types::ids::{AccountId, GroupId, ShardGeneration, ShardId, TransferId};
use drachma_types::message::cut::{CutAnswer, CutRequest, FenceRefusal, GroupPosition};
use drachma_types::model::{
    Account, AccountControls, AccountSelector, AccountType, Chart, ChartLine, ClosingTotals, GroupBy, LineKey,
    LineSums, ListCursor, Operation, PeriodFence, Put, Reason, Status, Turnover, Value,
};
use drachma_types::placement::map::{MovedAccountTally, Ownership};
use drachma_types::stream::report::ReportSums;
use drachma_types::time::{Date, DateBasis, Moment, Timestamp};

use super::ledgers;
use crate::{
    Code, PeriodAnswer, PeriodCloser, PeriodMachine, PeriodQuestion, PeriodStep, Report, ReportMachine, ReportRequest,
    TotalsWriter,
};

const OCTOBER: PeriodFence = PeriodFence { ledger: 978, before: Date(50) };
const COMMITTED: PeriodAnswer = PeriodAnswer::Transacted(Status::Committed);

/// The ledger's own account, which says that all dates before this one are closed.
fn closed(before: u64) -> PeriodAnswer {
    let controls = AccountControls { closed_before: Date(before), ..AccountControls::default() };
    PeriodAnswer::Account(Some(Account { controls, ..Account::default() }))
}

/// The answers of the leaders of groups with one shard each. `lasts` has each group's latest timestamp.
fn leaders(lasts: &[u64]) -> PeriodAnswer {
    let now = |(shard, last): (u16, &u64)| {
        let tally = MovedAccountTally { count: 0, crossings: 0 };
        let shards = vec![Ownership {
            shard: ShardId(shard),
            generation: ShardGeneration(1),
            owner: GroupId(shard + 1),
            moved_accounts: tally,
        }];
        CutAnswer::Now(GroupPosition { last: Timestamp(*last), shards, bookmark: ListCursor::new(&[0]).unwrap() })
    };
    PeriodAnswer::Leaders((0..).zip(lasts).map(now).collect())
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

/// Closes the EUR ledger before this date, in a cluster of two shards whose current date is 100.
fn closer(before: u64) -> PeriodCloser {
    PeriodCloser::new(2, 978, Date(before), Date(100), TransferId(7))
}

#[test]
fn a_closing_is_recorded_after_all_earlier_votes_and_their_decisions() {
    let reach =
        |at| Continue(PeriodQuestion::Leaders(CutRequest::Reach(Moment { timestamp: Timestamp(at), date: Date(0) })));
    let fence = Continue(PeriodQuestion::Leaders(CutRequest::Fence(OCTOBER)));
    let mut closer = closer(50);
    assert_eq!(after(&mut closer, [COMMITTED, leaders(&[1, 1]), closed(0), leaders(&[1, 1])]), fence);
    assert_eq!(closer.on_answer(leaders(&[70])), Continue(PeriodQuestion::Remap), "a shard is on its way");
    assert_eq!(closer.on_answer(PeriodAnswer::Remapped), fence);
    // Once all groups are fenced, they must twice pass the highest timestamp: first for earlier votes, then for their
    // decisions.
    assert_eq!(closer.on_answer(leaders(&[70, 60])), reach(71));
    assert_eq!(closer.on_answer(leaders(&[75, 90])), reach(91));
    assert_eq!(closer.on_answer(leaders(&[91, 91])), Continue(PeriodQuestion::Transact(OCTOBER.record(TransferId(7)))));
    let overtaken = closer.clone().on_answer(PeriodAnswer::Transacted(Status::Rejected(Reason::PeriodClosed)));
    assert_eq!((closer.on_answer(COMMITTED), code(overtaken)), (Break(Ok(true)), Some(Code::AlreadyClosed)));
}

#[test]
fn a_closing_that_is_refused_or_repeated_sets_no_fence() {
    // A fence at date 0 blocks nothing. It only checks that every group would accept a fence.
    let probe = Continue(PeriodQuestion::Leaders(CutRequest::Fence(PeriodFence { before: Date(0), ..OCTOBER })));
    assert_eq!(after(&mut closer(50), [COMMITTED]), probe);
    let ends = |before| after(&mut closer(before), [COMMITTED, leaders(&[1, 1]), closed(50)]);
    assert_eq!(ends(50), Break(Ok(false)));
    assert_eq!(
        [0, 49, 101].map(|before| code(ends(before))),
        [Code::Invalid, Code::AlreadyClosed, Code::Invalid].map(Some)
    );
    let full_group = PeriodAnswer::Leaders(vec![CutAnswer::Unfenced(FenceRefusal::Full)]);
    for (answers, expected) in [
        (vec![COMMITTED, full_group], Code::Invalid),
        (vec![PeriodAnswer::Transacted(Status::Rejected(Reason::NoSuchAccount))], Code::NoSuchLedger),
        (vec![PeriodAnswer::Transacted(Status::Denied)], Code::Denied),
    ] {
        assert_eq!(code(after(&mut closer(50), answers)), Some(expected));
    }
}

fn chart() -> PeriodAnswer {
    let selector = AccountSelector { pattern: None, code: Some(1) };
    let chart = Chart::new(vec![ChartLine { label: "Cash".to_owned(), kind: AccountType::Asset, selector }]).unwrap();
    PeriodAnswer::Keys(vec![Some(chart.to_value())])
}

/// The sums after `Cash` has paid an amount to an account outside the chart.
fn paid(amount: u128) -> PeriodAnswer {
    let line = |debits: u128, credits: u128| LineSums {
        during: Turnover { debits: debits.into(), credits: credits.into() },
        ..LineSums::default()
    };
    let lines = BTreeMap::from([(LineKey::Chart(0), line(amount, 0)), (LineKey::Unassigned, line(0, amount))]);
    PeriodAnswer::Sums(ReportSums { cut: Timestamp(1), is_complete: false, lines })
}

/// The write that stores the totals of a closing.
fn kept(before: u64, amount: u128) -> Put {
    let step = after(&mut TotalsWriter::new(978, TransferId(7)), [closed(before), chart(), paid(amount)]);
    let Continue(PeriodQuestion::Transact(transaction)) = step else { panic!("{step:?}") };
    let [Operation::Put(put)] = &transaction.operations[..] else { panic!("{transaction:?}") };
    assert_eq!(ClosingTotals::closing_of(&put.key), Some(PeriodFence { ledger: 978, before: Date(before) }));
    put.clone()
}

fn october(recompute: bool) -> ReportMachine {
    let since = Some(Date(20));
    let until = Some(OCTOBER.before);
    let dates = DateBasis::Effective;
    let request = ReportRequest { since, until, dates, recompute, ..ReportRequest::new(GroupBy::Chart) };
    ReportMachine::new(ledgers(&["EUR"]).0.remove(0), request)
}

fn report(step: PeriodStep<Report>) -> Report {
    step.break_value().expect("it has ended").unwrap()
}

#[test]
fn only_a_closing_from_before_the_cut_makes_a_report_complete() {
    assert_eq!(october(true).begin(), Continue(PeriodQuestion::Account(AccountId::of_ledger(978))));
    let is_complete = |before| report(after(&mut october(true), [closed(before), chart(), paid(1)])).complete;
    assert_eq!([0, 49, 50, 51].map(is_complete), [false, false, true, true]);
}

#[test]
fn a_report_between_two_closings_reads_their_totals_unless_these_are_missing_or_wrong() {
    let start = kept(20, 300);
    let end = kept(50, 1_000);
    let keys = PeriodQuestion::Keys(vec![end.key.clone(), start.key.clone()]);
    assert_eq!(after(&mut october(false), [closed(50), chart()]), Continue(keys));
    let with = |values: [Option<&Value>; 2]| {
        after(&mut october(false), [closed(50), chart(), PeriodAnswer::Keys(values.map(|value| value.cloned()).into())])
    };
    let found = report(with([Some(&end.value), Some(&start.value)]));
    let cash = found.lines[0].figures;
    let amounts = [cash.opening, Some(cash.change), cash.closing].map(|sum| sum.unwrap().to_string());
    assert_eq!((found.complete, amounts.join(" ")), (true, "3.00 7.00 10.00".to_owned()));

    // The report is recomputed if totals are missing, swapped or malformed.
    let nonsense = Value::from(7);
    for values in
        [[Some(&end.value), None], [Some(&start.value), Some(&end.value)], [Some(&nonsense), Some(&start.value)]]
    {
        assert!(matches!(with(values), Continue(PeriodQuestion::Sums(_))), "{values:?}");
    }
    let open = after(&mut october(false), [closed(20), chart()]);
    assert!(matches!(open, Continue(PeriodQuestion::Sums(_))), "a key alone proves no closing");
}

#[test]
fn no_totals_are_kept_without_a_closing_or_a_chart() {
    for answers in [vec![closed(0)], vec![closed(50), PeriodAnswer::Keys(vec![None])]] {
        assert_eq!(after(&mut TotalsWriter::new(978, TransferId(7)), answers), Break(Ok(false)));
    }
}
