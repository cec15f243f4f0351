//! Tests reports on closed periods, against a small firm's books.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};

use drachma_protocol::model::AccountType::{Asset, Equity, Expense, Income};
use drachma_protocol::model::{
    Account, AccountControls, AccountSelector, Chart, ChartLine, GroupBy, LineKey, LineSums, PeriodFence, Turnover,
};
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::stream::report::{ReportSums, SumsRequest};
use drachma_protocol::time::{Date, DateBasis, Timestamp};

use super::ledgers;
use crate::{Code, Error, Figures, PeriodAnswer, PeriodMachine, PeriodQuestion, Report, ReportMachine, ReportRequest};

// Each account has a code of its own.
const BANK: u16 = 1;
const RETAINED: u16 = 2;
const SALES: u16 = 3;
const RENT: u16 = 4;
const CLOSING_CODE: u16 = 99;

/// Effective date, debit, credit, amount and code. Each is posted 5 later, and the first year ends at 20.
const TRANSFERS: [(u64, u16, u16, u128, u16); 6] = [
    (5, BANK, SALES, 90_000, 1),
    (12, RENT, BANK, 35_000, 1),
    (19, SALES, RETAINED, 90_000, CLOSING_CODE),
    (19, RETAINED, RENT, 35_000, CLOSING_CODE),
    (30, BANK, SALES, 4_000, 1),
    (55, BANK, SALES, 100, 1),
];

/// A chart with the accounts of its asset, equity, income and expense line.
fn chart(codes: [u16; 4]) -> Option<Chart> {
    let line = |(code, kind): (u16, _)| ChartLine {
        label: code.to_string(),
        kind,
        selector: AccountSelector { pattern: None, code: Some(code) },
    };
    let lines = codes.into_iter().zip([Asset, Equity, Income, Expense]).map(line).collect();
    Chart::new(lines).unwrap().with_closing_code(Some(CLOSING_CODE)).ok()
}

fn sums(request: &SumsRequest) -> BTreeMap<LineKey, LineSums> {
    let mut lines = BTreeMap::<LineKey, LineSums>::new();
    for (effective, debit, credit, amount, code) in TRANSFERS {
        let date = Date(if request.dated == DateBasis::Posted { effective + 5 } else { effective });
        let is_before = Some(date) < request.since;
        if request.until.is_some_and(|until| until <= date) || (is_before && !request.balances) {
            continue;
        }
        for (account, debits, credits) in [(debit, amount, 0), (credit, 0, amount)] {
            let Some(key) = request.grouping.line_of(None, account) else { continue };
            let line = lines.entry(key.owned()).or_default();
            let turnover = Turnover { debits: debits.into(), credits: credits.into() };
            *(if is_before { &mut line.before } else { &mut line.during }) += turnover;
            if !is_before && request.closing_code == Some(code) {
                line.closing_entries += turnover;
            }
        }
    }
    lines
}

struct Firm {
    chart: Option<Chart>,
    closings: Vec<KeptClosing>,
    /// The sums that the last report has asked for.
    asked: Vec<SumsRequest>,
}

impl Firm {
    fn closed_at(dates: &[u64]) -> Firm {
        let mut firm = Firm { chart: chart([BANK, RETAINED, SALES, RENT]), closings: Vec::new(), asked: Vec::new() };
        for date in dates {
            firm.close(*date);
        }
        firm
    }

    fn close(&mut self, before: u64) {
        let mut kept = KeptClosing::new(PeriodFence { ledger: 978, before: Date(before) }, self.chart.clone());
        for request in kept.requests() {
            kept.keep(&request, &sums(&request));
        }
        self.closings.push(kept);
    }

    fn answer(&mut self, question: PeriodQuestion) -> PeriodAnswer {
        match question {
            PeriodQuestion::Account(_) => {
                let closed_before = self.closings.last().map_or(Date(0), |kept| kept.fence.before);
                let controls = AccountControls { closed_before, ..AccountControls::default() };
                PeriodAnswer::Account(Some(Account { controls, ..Account::default() }))
            }
            PeriodQuestion::Keys(_) => PeriodAnswer::Keys(vec![self.chart.as_ref().map(Chart::to_value)]),
            PeriodQuestion::Scan(scan) => {
                let found = self.closings.iter().map(KeptClosing::put).find(|put| scan.covers(&put.key));
                PeriodAnswer::Scanned(found.into_iter().map(|put| (put.key, put.value)).collect())
            }
            PeriodQuestion::Sums(request) => {
                let lines = sums(&request);
                self.asked.push(request);
                PeriodAnswer::Sums(ReportSums { cut: Timestamp(1), is_complete: false, lines })
            }
            other => panic!("{other:?}"),
        }
    }

    fn report(&mut self, request: ReportRequest) -> Result<Report, Error> {
        self.asked.clear();
        let mut machine = ReportMachine::new(ledgers(&["EUR"]).0.remove(0), request);
        let mut step = machine.begin();
        loop {
            match step {
                Continue(question) => step = machine.on_answer(self.answer(question)),
                Break(result) => return result,
            }
        }
    }
}

fn period(since: u64, until: u64) -> ReportRequest {
    let all = ReportRequest::new(GroupBy::Chart);
    ReportRequest { since: Some(Date(since)), until: Some(Date(until)), dates: DateBasis::Effective, ..all }
}

#[test]
fn only_a_closing_from_before_the_cut_makes_a_report_complete() {
    let mut machine = ReportMachine::new(ledgers(&["EUR"]).0.remove(0), period(20, 50));
    assert!(matches!(machine.begin(), Continue(PeriodQuestion::Account(_))));
    let is_complete = |before| Firm::closed_at(&[before]).report(period(20, 50)).unwrap().complete;
    assert_eq!([0, 49, 50, 51].map(is_complete), [false, false, true, true]);
}

#[test]
fn kept_totals_give_the_recomputed_figures_and_spare_the_accounts_and_later_postings() {
    let mut firm = Firm::closed_at(&[20, 50]);
    firm.chart = chart([SALES, RENT, BANK, RETAINED]);
    firm.close(60);
    let kinds = [GroupBy::Chart, GroupBy::Code].map(|by| [(by, DateBasis::Effective), (by, DateBasis::Posted)]);
    for (since, until) in [(0, 0), (0, 20), (20, 50), (0, 15), (10, 20), (20, 40), (11, 33), (20, 20), (50, 60)] {
        for (by, dates) in kinds.concat() {
            for balances in [true, false] {
                let request = ReportRequest { by, dates, balances, ..period(since, until) };
                let recomputed = firm.report(ReportRequest { recompute: true, ..request.clone() }).unwrap();
                assert_eq!(firm.asked.len(), 1);
                assert_eq!(firm.report(request.clone()).unwrap(), recomputed, "{request:?}");
                assert!(firm.asked.iter().all(|sums| !sums.balances), "{request:?}");
                if matches!((since, until), (0 | 20, 20 | 50)) {
                    assert_eq!(firm.asked, [], "{request:?}");
                }
            }
        }
    }
}

#[test]
fn every_period_has_the_recomputed_figures_and_one_cut_whatever_charts_are_kept() {
    let charts = [None, chart([BANK, RETAINED, SALES, RENT]), chart([SALES, RENT, BANK, RETAINED])];
    let dates = [None].into_iter().chain([0, 6, 10, 13, 20, 24, 31, 40, 56, 70].map(|date| Some(Date(date))));
    let periods: Vec<_> = dates.clone().flat_map(|since| dates.clone().map(move |until| (since, until))).collect();
    let kinds = [GroupBy::Chart, GroupBy::Code].map(|by| [(by, DateBasis::Effective), (by, DateBasis::Posted)]);
    for kept in [[1, 1, 1], [1, 2, 1], [0, 0, 1], [1, 1, 2], [0, 0, 0]] {
        let mut firm = Firm::closed_at(&[]);
        for (index, before) in kept.into_iter().zip([10, 20, 40]) {
            firm.chart.clone_from(&charts[index]);
            firm.close(before);
        }
        firm.chart.clone_from(&charts[1]);
        for &(since, until) in &periods {
            for (by, dates) in kinds.concat() {
                for balances in [true, false] {
                    let request = ReportRequest { since, until, dates, balances, ..ReportRequest::new(by) };
                    let recomputed = firm.report(ReportRequest { recompute: true, ..request.clone() });
                    assert_eq!(firm.report(request.clone()), recomputed, "{kept:?} {request:?}");
                    let open = firm.asked.iter().filter(|sums| sums.until.is_none_or(|until| until > Date(40)));
                    assert!(open.count() <= 1, "{kept:?} {request:?}");
                }
            }
        }
    }
}

#[test]
fn a_report_reads_only_the_postings_between_its_dates_and_the_nearest_closings() {
    let ends: Vec<u64> = (1..=60).map(|month| month * 30).collect();
    let mut firm = Firm::closed_at(&ends);
    let mut read = |request| -> Vec<_> {
        firm.report(request).unwrap();
        assert!(firm.asked.iter().all(|sums| !sums.balances));
        firm.asked.iter().map(|sums| (sums.since.unwrap().0, sums.until.map(|until| until.0))).collect()
    };
    for end in ends {
        for by in [GroupBy::Chart, GroupBy::Code] {
            for dates in [DateBasis::Effective, DateBasis::Posted] {
                assert_eq!(read(ReportRequest { by, dates, ..period(end - 30, end) }), []);
            }
        }
    }
    assert_eq!(read(period(0, 62)), [(60, Some(62))]);
    assert_eq!(read(period(33, 899)), [(30, Some(33)), (899, Some(900))]);
    assert_eq!(read(period(40, 41)), [(30, Some(40)), (40, Some(41))]);
    assert_eq!(read(ReportRequest { balances: false, ..period(40, 41) }), [(40, Some(41))]);
    assert_eq!(read(period(30, 1_810)), [(1_800, Some(1_810))]);
    assert_eq!(read(ReportRequest { until: None, ..period(30, 30) }), [(1_800, None)]);
}

#[test]
fn a_new_chart_regroups_only_open_periods() {
    let mut firm = Firm::closed_at(&[20]);
    let of_line = ReportRequest { by: GroupBy::Code, line: Some(SALES.to_string()), ..period(0, 20) };
    let closed = [period(0, 20), period(6, 15), ReportRequest { recompute: true, ..period(0, 20) }, of_line];
    let signed = closed.clone().map(|request| firm.report(request).unwrap());
    let open = firm.report(period(0, 21)).unwrap();
    firm.chart = chart([SALES, RENT, BANK, RETAINED]);
    assert_ne!(firm.report(period(0, 21)).unwrap(), open);
    firm.close(50);
    assert_eq!(closed.map(|request| firm.report(request).unwrap()), signed);
}

#[test]
fn a_report_by_chart_is_final_only_once_a_closing_has_kept_a_chart() {
    let mut firm = Firm::closed_at(&[]);
    let chart = firm.chart.take();
    firm.close(20);
    assert_eq!(firm.report(period(0, 20)).unwrap_err().code(), Some(Code::NoSuchChart));
    assert!(firm.report(ReportRequest { by: GroupBy::Code, ..period(0, 20) }).unwrap().complete);
    firm.chart = chart;
    let provisional = firm.report(period(0, 20)).unwrap();
    assert!(!provisional.complete);
    firm.close(50);
    assert_eq!(firm.report(period(0, 20)).unwrap(), Report { complete: true, ..provisional });
}

#[test]
fn missing_totals_are_recomputed_and_contradictory_ones_fail() {
    let mut firm = Firm::closed_at(&[20, 50]);
    let signed = firm.report(period(20, 50)).unwrap();
    for index in 0..2 {
        firm.closings[index] = KeptClosing::new(firm.closings[index].fence, firm.chart.clone());
        assert_eq!(firm.report(period(20, 50)).unwrap(), signed);
    }
    for request in firm.closings[1].requests() {
        firm.closings[1].keep(&request, &BTreeMap::new());
    }
    assert_eq!(firm.report(period(20, 50)).unwrap_err().code(), Some(Code::ReportFailed));
}

#[test]
fn closing_entries_move_balances_but_leave_the_profit() {
    let show = |row: Figures| format!("{} {} {}", row.change, row.closing_entries.unwrap(), row.closing.unwrap());
    for closings in [&[][..], &[20], &[20, 50]] {
        let mut firm = Firm::closed_at(closings);
        let year = firm.report(period(0, 20)).unwrap();
        assert_eq!(show(year.earnings.unwrap()), "550.00 -550.00 0.00");
        assert_eq!(show(year.lines[1].figures), "0.00 550.00 550.00");
        assert_eq!(show(year.all), "0.00 0.00 0.00");
        assert_eq!(show(firm.report(period(20, 50)).unwrap().earnings.unwrap()), "40.00 0.00 40.00");
        assert_eq!(show(firm.report(period(0, 50)).unwrap().earnings.unwrap()), "590.00 -550.00 40.00");
        let of_line = ReportRequest { by: GroupBy::Code, line: Some(RENT.to_string()), ..period(0, 20) };
        assert_eq!(show(firm.report(of_line).unwrap().all), "350.00 -350.00 0.00");
    }
}
