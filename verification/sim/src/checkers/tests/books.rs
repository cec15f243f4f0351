//! Tests the `cut` checker: takes the bookkeeper's reads from a real run, and falsifies one detail at a time.

use drachma_payments::EventContent;

use super::*;
use crate::checkers::cut::Cut;
use crate::faults::Swarm;
use crate::history::BooksRead;
use crate::plan::Plan;
use crate::roles::REAL;
use crate::run::Simulation;
use crate::trace::TraceRetention;

/// Falsifies a read, or returns `None` if this lie does not apply to it.
type Lie = fn(&mut BooksRead) -> Option<()>;

const LIES: [(&str, Lie); 10] = [
    ("a report without a line", |reading| {
        let BooksRead::Report(_, sums) = reading else { return None };
        sums.lines.pop_first().map(drop)
    }),
    ("a complete report of an open period", |reading| {
        let BooksRead::Report(_, sums) = reading else { return None };
        (!sums.is_complete).then(|| sums.is_complete = true)
    }),
    ("a closed period without a line", |reading| {
        let BooksRead::Period { report, .. } = reading else { return None };
        report.lines.pop().map(drop)
    }),
    ("a closed period that is not complete", |reading| {
        let BooksRead::Period { report, .. } = reading else { return None };
        report.complete.then(|| report.complete = false)
    }),
    ("sorted accounts without the first", |reading| {
        let BooksRead::Accounts(_, page) = reading else { return None };
        (!page.accounts.is_empty()).then(|| _ = page.accounts.remove(0))
    }),
    ("a list in the wrong order", |reading| {
        let BooksRead::Transactions { pages, .. } = reading else { return None };
        pages.iter_mut().find(|page| page.rows.len() > 1).map(|page| page.rows.swap(0, 1))
    }),
    ("a list that ends early", |reading| {
        let BooksRead::Transactions { pages, .. } = reading else { return None };
        pages.last_mut().filter(|page| !page.has_next)?.rows.pop().map(drop)
    }),
    ("a lost event", |reading| {
        let BooksRead::Events(_, events) = reading else { return None };
        events.pop().map(drop)
    }),
    ("two events with one id", |reading| {
        let BooksRead::Events(_, events) = reading else { return None };
        (events.len() > 1).then(|| events[1].id = events[0].id)
    }),
    ("an event without its transfers", |reading| {
        let BooksRead::Events(_, events) = reading else { return None };
        for event in events.iter_mut() {
            if let EventContent::Named(receipt) = &mut event.what {
                receipt.transfers.clear();
            }
        }
        Some(())
    }),
];

/// Runs the real checker on the true history, and then once per lie. It reports success as a violation too, so that the
/// test knows that it ran.
struct Liar(Cut);

impl Checker for Liar {
    fn name(&self) -> &'static str {
        "liar"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.0.on_begin(swarm);
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        self.0.on_entry(chosen)
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        self.0.at_end(end)?;
        for (description, lie) in LIES {
            let mut history = end.history.clone();
            let lies = history.books.iter_mut().filter_map(|record| lie(&mut record.reading)).count();
            if self.0.at_end(&FinalState::new(end.shape, &history, end.groups, None)).is_ok() {
                return Err(format!("{description} passes, in {lies} places"));
            }
        }
        Err("all were found".to_owned())
    }
}

#[test]
fn every_lie_about_the_books_is_found() {
    let checkers = || Checkers { checkers: vec![Box::new(Liar(Cut::default()))], ..Checkers::none() };
    let calm =
        "groups=1,kinds=none,loss=0,members=0,shard-moves=0,upgrade=0,stream=0,disasters=0,operations=0,damage=0";
    let with = format!("{calm},delays=0,payments=100000,controls=100000,books=2000,safety=3s").parse().unwrap();
    let outcome =
        Simulation { checkers: &checkers, ..REAL }.run_plan(&Plan { seed: 2, with }, TraceRetention::NOTHING, u64::MAX);
    assert_eq!(outcome.verdict.violation().unwrap().text, "all were found");
}
