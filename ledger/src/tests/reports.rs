//! Tests reports and sorted lists: a real reporter on real ledgers, in the smallest pages, against a replay of the
//! postings.

use std::collections::BTreeMap;

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::cut::{CutAnswer, CutRequest};
use drachma_protocol::message::report::{PageLine, ReportAnswer, ReportCall, ReportPass};
use drachma_protocol::model::{
    AccountName, AccountSelector, ChangeContent, GroupBy, Grouping, LINES_LIMIT, Label, LineKey, LineSums, Operation,
    Reply, Sides, Transaction, Transition, Turnover,
};
use drachma_protocol::stream::report::{
    ReportError, ReportSums, Reporter, ReporterRequest, ReporterStep, SortedRequest, SumsRequest,
};
use drachma_protocol::time::{DateBasis, Timestamp};
use drachma_protocol::wire::codec::Nothing;

use super::account_moves::move_accounts;
use super::keys::{CrossGroupTxn, transaction_of};
use super::moving::{S0, move_quickly, reloaded};
use super::*;
use crate::AccountNameCache;
use crate::users::{Stamp, UserNumber};

const LEDGER: u32 = 2;
const CLOSING_CODE: u16 = 99;
/// The driver's date.
const TODAY: Date = Date(1_000);

/// Two groups, each with its cache of account names.
struct Bank {
    fixtures: [LedgerFixture; 2],
    names: [AccountNameCache; 2],
    /// The accounts that were born in each group, with their names and codes.
    accounts: [Vec<(AccountId, AccountName, u16)>; 2],
    ids: u128,
    /// The number of pages requested so far.
    pages: usize,
    /// Changes each page.
    alter: fn(&mut ReportAnswer),
    /// The number of further names in the first group's totals. Their postings follow every period.
    latecomers: usize,
}

impl Bank {
    fn opened(fixtures: [LedgerFixture; 2], customers: usize) -> Bank {
        let names = [1, 2].map(|seed| AccountNameCache::new(LEDGER, seed));
        let mut bank =
            Bank { fixtures, names, accounts: Default::default(), ids: 0, pages: 0, alter: |_| {}, latecomers: 0 };
        for number in 0..customers {
            bank.open(&format!("{}:{number}", ["customer", "shop:fees"][number % 2]), (number % 3) as u16 + 1);
        }
        bank
    }

    /// A bank with short runs of rows in files, and a hundred payments from date 10 to date 1,000. Every fifth is
    /// booked for an earlier date, and every seventh goes to the other group.
    fn new(customers: usize) -> Bank {
        let groups = [G1, G2].map(|group| {
            LedgerFixture::bootstrap(FORMAT, Ledger::with_parts(7, &genesis(group, LedgerLimits::default()), 1))
        });
        let mut bank = Bank::opened(groups, customers);
        for step in 1..=100u64 {
            for fixture in &mut bank.fixtures {
                fixture.time = 10 * step;
            }
            let effective_at = Date(if step.is_multiple_of(5) { step } else { 0 });
            match step % 7 {
                0 => bank.pay_across(),
                _ => bank.pay(step as usize % 2, effective_at),
            }
        }
        for fixture in &mut bank.fixtures {
            fixture.run_tasks();
        }
        bank
    }

    fn open(&mut self, name: &str, code: u16) {
        let name: AccountName = name.parse().unwrap();
        let new = NewAccount { id: name.account(LEDGER), ledger: LEDGER, code, ..NewAccount::default() };
        let at = usize::from(names::map().owner_of(new.id) == Some(G2));
        let labels = vec![Label::Account { ledger: LEDGER, name: name.clone() }];
        self.ids += 1;
        let creation = Transaction::new(TransferId(self.ids), Vec::new(), vec![Operation::Create(new)]);
        self.fixtures[at].committed(&Transaction { labels, ..creation });
        self.accounts[at].push((new.id, name, code));
    }

    /// A new transfer between accounts of two groups.
    fn transfer(&mut self, from: usize, to: usize) -> Transfer {
        self.ids += 1;
        let pick = |group: usize, offset: usize| {
            self.accounts[group][(self.ids as usize + offset) % self.accounts[group].len()].0
        };
        let code = if self.ids.is_multiple_of(11) { CLOSING_CODE } else { 1 };
        Transfer { ledger: LEDGER, code, ..move_money(self.ids, pick(from, 0).0, pick(to, 1).0, self.ids) }
    }

    fn pay(&mut self, group: usize, effective_at: Date) {
        let transfer = Transfer { effective_at, ..self.transfer(group, group) };
        assert_eq!(self.fixtures[group].transfer(transfer), Some(COMMITTED));
    }

    fn pay_across(&mut self) {
        let transfer = Transfer { id: TransferId(0), ..self.transfer(0, 1) };
        let cross_txn = CrossGroupTxn::new(transaction_of(self.ids, &[Operation::Transfer(transfer)]), 1);
        let [g1, g2] = &mut self.fixtures;
        g1.run_one(cross_txn.begin());
        g2.run_one(cross_txn.prepare());
        let txn = cross_txn.txn;
        let attempt = attempt(1);
        let verdict = Verdict::Commit;
        let at = g2.ledger.timeline().watermark();
        let outputs =
            g1.run_one(Command::Decide(Decide { txn, attempt, verdict, at, replies: vec![Reply::Done(Nothing {})] }));
        let [ApplyOutput::Txn(TxnOutput::Decided { at, .. })] = outputs[..] else { panic!("{outputs:?}") };
        g2.run_one(Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
    }

    fn answer(&mut self, group: GroupId, question: ReporterRequest) -> Option<Response> {
        let fixture = &mut self.fixtures[usize::from(group == G2)];
        let names = &mut self.names[usize::from(group == G2)];
        match question {
            ReporterRequest::Replica(call) => {
                self.pages += usize::from(matches!(call, ReportCall::Page(_)));
                let answer = fixture.ledger.answer_report(&call, call.needs_names().then_some(names), 1);
                let mut answer = answer.inspect_err(|why| assert_eq!(*why, RefusalReason::Moved)).ok()?;
                (self.alter)(&mut answer);
                if let (ReportCall::Page(asked), ReportAnswer::Lines(page)) = (&call, &mut answer)
                    && (group, asked.from) == (G1, 0)
                    && match &asked.pass {
                        ReportPass::Postings(pass) => pass.with_later,
                        other => matches!(other, ReportPass::Accounts(_)),
                    }
                {
                    let all = Turnover { debits: 1.into(), credits: 1.into() };
                    let during = Turnover::default();
                    let line = |number| PageLine { key: LineKey::Name(format!("late:{number}")), all, during };
                    page.lines.extend((0..self.latecomers).map(line));
                }
                Some(Response::Report(answer))
            }
            ReporterRequest::Leader(CutRequest::Reach(wanted)) => {
                fixture.time = fixture.time.max(wanted.date.0);
                fixture.run_one(Command::Advance(Timestamp(wanted.timestamp.0.saturating_sub(1))));
                Some(Response::Cut(CutAnswer::Now(fixture.ledger.timeline().now())))
            }
            ReporterRequest::Leader(other) => panic!("{other:?}"),
        }
    }

    /// Runs a reporter to its result. `meanwhile` is called before each round, with the round's number.
    fn run(
        &mut self,
        mut reporter: Reporter,
        mut meanwhile: impl FnMut(&mut Bank, usize),
    ) -> Result<ReporterStep, ReportError> {
        let mut step = ReporterStep::Remap;
        for round in 0..5_000 {
            meanwhile(self, round);
            step = match step {
                ReporterStep::Ask(all) => {
                    reporter.on_answers(all.into_iter().map(|(to, question)| self.answer(to, question)).collect())?
                }
                ReporterStep::Remap => reporter.begin(&[G1, G2]),
                result => return Ok(result),
            };
        }
        panic!("it does not end")
    }

    fn report(
        &mut self,
        request: &SumsRequest,
        meanwhile: impl FnMut(&mut Bank, usize),
    ) -> Result<ReportSums, ReportError> {
        match self.run(Reporter::sums(3, request.clone(), TODAY), meanwhile)? {
            ReporterStep::Summed(summed) => Ok(summed),
            other => panic!("{other:?}"),
        }
    }

    /// Computes the expected lines directly from the postings before `cut`.
    fn replay(&self, request: &SumsRequest, cut: Timestamp) -> BTreeMap<LineKey, LineSums> {
        let mut lines = BTreeMap::<LineKey, LineSums>::new();
        for row in self.fixtures.iter().flat_map(|fixture| fixture.ledger.timeline().changes(Default::default())) {
            let ChangeContent::Posted(posting) = row.what else { continue };
            let transfer = posting.transfer;
            let none = Turnover::default();
            let is_effective = request.dated == DateBasis::Effective && transfer.effective_at != Date(0);
            let date = if is_effective { transfer.effective_at } else { row.at.date };
            let is_before = Some(date) < request.since;
            if row.at.timestamp >= cut
                || request.until.is_some_and(|until| until <= date)
                || (is_before && !request.balances)
            {
                continue;
            }
            let debit = (transfer.debit, Sides::Credit, Turnover { debits: transfer.amount.into(), ..none });
            let credit = (transfer.credit, Sides::Debit, Turnover { credits: transfer.amount.into(), ..none });
            for (account, _, sums) in [debit, credit].into_iter().filter(|(_, other, _)| posting.sides != *other) {
                let Some((_, name, code)) = self.accounts.iter().flatten().find(|known| known.0 == account) else {
                    continue;
                };
                if let Some(key) = request.grouping.line_of(Some(name.as_str()), *code) {
                    let line = lines.entry(key.owned()).or_default();
                    *(if is_before { &mut line.before } else { &mut line.during }) += sums;
                    if !is_before && request.closing_code == Some(transfer.code) && transfer.effective_at > Date(0) {
                        line.closing_entries += sums;
                    }
                }
            }
        }
        lines
    }

    #[track_caller]
    fn check(&mut self, request: &SumsRequest, meanwhile: impl FnMut(&mut Bank, usize)) -> ReportSums {
        let summed = self.report(request, meanwhile).unwrap();
        assert_eq!(summed.lines, self.replay(request, summed.cut), "{request:?}");
        assert!(!summed.lines.is_empty(), "{request:?}");
        summed
    }
}

fn idle(_: &mut Bank, _: usize) {}

fn selector(pattern: &str, code: Option<u16>) -> AccountSelector {
    AccountSelector { pattern: pattern.parse().ok(), code }
}

/// A report from the date 300 to the date 700.
fn month(by: GroupBy) -> SumsRequest {
    let chart =
        if by == GroupBy::Chart { vec![selector("customer:*", Some(1)), selector("shop:*", None)] } else { Vec::new() };
    let grouping = Grouping { by, pattern: None, chart, only: None };
    let since = Some(Date(300));
    let until = Some(Date(700));
    SumsRequest { ledger: LEDGER, grouping, since, until, dated: DateBasis::Posted, balances: true, closing_code: None }
}

#[test]
fn a_report_is_that_of_its_cut_whatever_is_posted_between_its_pages() {
    let narrow = Grouping { pattern: "shop:*".parse().ok(), ..month(GroupBy::Code).grouping };
    for request in [
        month(GroupBy::Name(255)),
        SumsRequest { since: None, ..month(GroupBy::Chart) },
        SumsRequest { until: None, ..month(GroupBy::Code) },
        SumsRequest { since: None, until: None, ..month(GroupBy::Name(2)) },
        SumsRequest { until: None, balances: false, ..month(GroupBy::Name(1)) },
        SumsRequest { dated: DateBasis::Effective, grouping: narrow, ..month(GroupBy::Code) },
    ] {
        let mut bank = Bank::new(16);
        bank.check(&request, |bank, round| {
            bank.pay(round % 2, Date(if round.is_multiple_of(3) { 400 } else { 0 }));
            if round.is_multiple_of(9) {
                bank.open(&format!("customer:new:{round}"), 1);
                bank.pay_across();
            }
        });
    }
}

#[test]
fn closing_entries_are_summed_at_the_same_cut() {
    let month = SumsRequest { closing_code: Some(CLOSING_CODE), ..month(GroupBy::Chart) };
    for request in [
        SumsRequest { since: None, until: None, ..month.clone() },
        SumsRequest { dated: DateBasis::Effective, balances: false, ..month.clone() },
        month,
    ] {
        let mut bank = Bank::new(16);
        // One of these has the code. Most earlier transfers with it have no effective date, and do not count.
        for _ in 0..11 {
            bank.pay(0, Date(400));
        }
        let summed = bank.check(&request, |bank, round| bank.pay(round % 2, Date(400)));
        assert!(summed.lines.values().any(|sums| !sums.closing_entries.is_zero()), "{request:?}");
    }
}

#[test]
fn a_move_restarts_a_report_and_another_replica_continues_it() {
    let mut bank = Bank::new(16);
    let request = month(GroupBy::Name(255));
    let before = bank.check(&request, idle).lines;
    let moved = bank.check(&request, |bank, round| {
        let [g1, g2] = &mut bank.fixtures;
        match round {
            8 => _ = move_quickly(S0, g1, g2),
            20 => _ = move_quickly(S0, g2, g1),
            _ if round.is_multiple_of(5) => bank.names[round % 2] = AccountNameCache::new(LEDGER, round as u64),
            _ => {}
        }
    });
    assert_eq!(moved.lines, before);

    // The same with the move of one account, and with restarts.
    let mut bank = Bank::opened([G1, G2].map(LedgerFixture::new), 16);
    let moved_account = bank.accounts[1][0].0;
    for number in 0..20 {
        bank.pay(number % 2, Date(0));
    }
    bank.check(&SumsRequest { since: None, until: None, ..request }, |bank, round| {
        let [g1, g2] = &mut bank.fixtures;
        match round {
            6 => _ = move_accounts(&[moved_account.0], ShardId(2), g2, g1),
            _ => g1.ledger = reloaded(g1),
        }
    });
}

#[test]
fn a_late_booking_counts_at_its_effective_date_and_other_runs_are_skipped() {
    let mut bank = Bank::new(16);
    // The bookings with effective dates up to 100 were posted until 1,000. This one counts long after it was posted.
    bank.pay(0, Date(5_000));
    let effective = SumsRequest { dated: DateBasis::Effective, ..month(GroupBy::Code) };
    for (since, until) in [(20, 90), (300, 700), (4_000, 6_000)] {
        for balances in [true, false] {
            bank.check(
                &SumsRequest { since: Some(Date(since)), until: Some(Date(until)), balances, ..effective.clone() },
                idle,
            );
        }
    }
    let mut pages = |since| {
        bank.pages = 0;
        bank.check(&SumsRequest { since: Some(Date(since)), until: None, balances: false, ..effective.clone() }, idle);
        bank.pages
    };
    assert!(2 * pages(4_000) < pages(1));
}

#[test]
fn a_complete_report_never_changes() {
    let mut bank = Bank::new(16);
    let request = SumsRequest { until: Some(Date(2_000)), ..month(GroupBy::Name(255)) };
    assert!(!bank.check(&request, idle).is_complete);
    let run = |bank: &mut Bank, request: &SumsRequest| match bank
        .run(Reporter::sums(3, request.clone(), Date(2_000)), idle)
    {
        Ok(ReporterStep::Summed(summed)) => (summed.is_complete, summed.lines),
        other => panic!("{other:?}"),
    };
    // The clocks of both groups are behind the driver's.
    let first = run(&mut bank, &request);
    for number in 0..16 {
        bank.open(&format!("late:{number}"), 9);
    }
    for number in 0..40 {
        bank.pay(number % 2, Date(0));
    }
    assert!(first.0);
    assert_eq!(run(&mut bank, &request), first);
    assert!(!run(&mut bank, &SumsRequest { dated: DateBasis::Effective, ..request }).0);
}

#[test]
fn opening_accounts_count_before_every_period() {
    let mut bank = Bank::new(16);
    assert_eq!(bank.fixtures[0].transfer(move_money(9_000, 1, 2, 3)), Some(COMMITTED));
    let mut total = |since, until| {
        let request = SumsRequest { ledger: 1, since, until, balances: true, ..month(GroupBy::Code) };
        let lines = bank.report(&request, idle).unwrap().lines;
        lines.values().fold((0, 0), |sum, line| (sum.0 + line.before.credits.low, sum.1 + line.during.credits.low))
    };
    assert_eq!([total(None, None), total(Some(Date(1)), None)], [(0, 203), (200, 3)]);
    assert_eq!([total(None, Some(Date(1))), total(None, Some(Date(0)))], [(0, 200), (0, 0)]);
}

#[test]
fn a_missing_name_or_posting_fails_a_report() {
    let mut bank = Bank::new(16);
    bank.alter = |answer| {
        if let ReportAnswer::Lines(page) = answer {
            page.lines.retain(|line| line.during.credits.low % 5 != 1);
        }
    };
    assert_eq!(bank.report(&month(GroupBy::Name(255)), idle), Err(ReportError::Unbalanced));
    bank.alter = |_| {};
    bank.names[1] = AccountNameCache::new(LEDGER + 1, 0);
    assert!(matches!(bank.report(&month(GroupBy::Chart), idle), Err(ReportError::Missing(_))));
    bank.check(&month(GroupBy::Code), idle);
}

#[test]
fn an_account_whose_name_a_recovery_has_lost_counts_as_unnamed() {
    let mut bank = Bank::opened([G1, G2].map(LedgerFixture::new), 16);
    let mut ids = (0..).map(|number| format!("lost:{number}").parse::<AccountName>().unwrap().account(LEDGER));
    let id = ids.find(|id| names::map().owner_of(*id) == Some(G1)).unwrap();
    let new = NewAccount { id, ledger: LEDGER, code: 1, ..NewAccount::default() };
    let ledger = &mut bank.fixtures[0].ledger;
    let stamp = Stamp::new(ledger.timeline().next(), UserNumber(0), TxnId { id: TransferId(0), first: id });
    ledger.state.shards.create(new.into(), Slot(0));
    ledger.state.history.add_transition(Transition::Created((new, None)), stamp);
    let transfer = Transfer { credit: id, ..bank.transfer(0, 0) };
    assert_eq!(bank.fixtures[0].transfer(transfer), Some(COMMITTED));
    let lines = bank.report(&SumsRequest { since: None, ..month(GroupBy::Name(1)) }, idle).unwrap().lines;
    assert_eq!(lines[&LineKey::Unassigned].during.credits.low, transfer.amount);
    let all = SortedRequest { ledger: LEDGER, selector: AccountSelector::default(), after: None, limit: 15 };
    let Ok(ReporterStep::Sorted(page)) = bank.run(Reporter::sorted(3, all), idle) else { panic!("no page") };
    assert_eq!((page.accounts.len(), page.has_more), (15, true));
}

#[test]
fn a_report_has_a_limited_number_of_lines() {
    fn with_lines<const MORE: usize>(answer: &mut ReportAnswer) {
        if let ReportAnswer::Lines(page) = answer {
            let during = Turnover { debits: 1.into(), credits: 1.into() };
            let line = |code: usize| PageLine { key: LineKey::Code(code as u16), all: during, during };
            page.lines = (0..LINES_LIMIT + MORE).map(line).collect();
            page.next = None;
        }
    }
    let mut bank = Bank::new(16);
    let request = SumsRequest { balances: false, ..month(GroupBy::Code) };
    bank.alter = with_lines::<0>;
    assert_eq!(bank.report(&request, idle).map(|report| report.lines.len()), Ok(LINES_LIMIT));
    bank.alter = with_lines::<1>;
    assert_eq!(bank.report(&request, idle), Err(ReportError::TooManyLines));
}

#[test]
fn names_that_appear_after_the_period_do_not_count_towards_the_limit() {
    let mut bank = Bank::new(16);
    let request = month(GroupBy::Name(255));
    let opening = SumsRequest { ledger: 1, ..request.clone() };
    let opened = bank.report(&opening, idle).unwrap().lines;
    bank.latecomers = 4 * LINES_LIMIT + 1;
    assert!(!opened.is_empty() && bank.report(&opening, idle).unwrap().lines == opened);
    for since in [request.since, None] {
        bank.check(&SumsRequest { since, dated: DateBasis::Effective, ..request.clone() }, |bank, round| {
            if round < 40 {
                bank.pay(round % 2, Date(400));
            }
        });
    }
    assert_eq!(bank.report(&SumsRequest { until: None, ..request }, idle), Err(ReportError::TooManyLines));
}

#[test]
fn sorted_pages_have_each_account_once_whatever_moves() {
    let mut bank = Bank::new(600);
    for (selector, limit) in [(selector("", None), 250), (selector("shop:fees:1*", Some(2)), 7)] {
        let all = bank.accounts.iter().flatten().filter(|(_, name, code)| selector.selects(Some(name.as_str()), *code));
        let mut expected: Vec<_> = all.map(|(id, name, _)| (name.clone(), *id)).collect();
        expected.sort();
        let mut found: Vec<(AccountName, AccountId)> = Vec::new();
        loop {
            let after = found.last().map(|(name, _)| name.clone());
            let reporter =
                Reporter::sorted(3, SortedRequest { ledger: LEDGER, selector: selector.clone(), after, limit });
            let Ok(ReporterStep::Sorted(page)) = bank.run(reporter, idle) else { panic!("no page") };
            assert!(page.accounts.len() == limit as usize || !page.has_more);
            if found.is_empty() {
                let [g1, g2] = &mut bank.fixtures;
                if limit == 250 {
                    move_quickly(S0, g1, g2)
                } else {
                    move_quickly(S0, g2, g1)
                };
            }
            found.extend(page.accounts.into_iter().map(|(name, account)| (name, account.id)));
            if !page.has_more {
                break;
            }
        }
        assert!(expected.len() > limit as usize);
        assert_eq!(found, expected);
    }
}
