//! Computes account statements for a period.
//!
//! Rows are in the order of posting, and a transfer across groups is posted some time after its date. So a stored balance
//! may include a transfer with a later date, and lack one with an earlier date. A statement therefore computes the balance
//! at one end of its period, and adds up the listed changes from there.
//!
//! **The balance at a date** is the stored one before the account's first row of that date or later, plus the later rows
//! with earlier dates. The index skips the runs without such dates, so only rows near the date are read. If that takes
//! more than one request, the cursor carries the sum.

use super::cursor::{AccountRows, Place, wanted};
use crate::ledger::history::balances::{AccountTotals, BalanceRow};
use crate::lsm::attribute_index::Wanted;
use crate::model::{BalancesAt, List};
use crate::time::Date;
use crate::wire::codec::{wire_struct, wire_tags};

/// What a statement does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Step {
    /// Searches for the first row of the date or later.
    FindFirst,
    /// Adds the rows after it with earlier dates.
    AddLate,
    /// There is no such first row: searches for the account's last row.
    FindLast,
    /// Lists the rows of the period.
    List,
}
wire_tags!(Step { 1 => FindFirst, 2 => AddLate, 3 => FindLast, 4 => List });

/// The cursor of a statement.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    step: Step,
    place: Place,
    /// The sum so far. While listing, the totals between the last row and the next.
    totals: AccountTotals,
}
wire_struct!(Progress { step, place, totals });

/// A page of a statement, and where the next one begins.
pub(super) fn page(
    rows: &AccountRows<'_, BalanceRow>,
    list: &List,
    from: Option<Progress>,
    looks: &mut usize,
) -> (Vec<BalancesAt>, Option<Progress>) {
    let start = Place { term: rows.term, position: rows.all.start, is_seeking: false, last: 0 };
    let start = Progress { step: Step::FindFirst, place: start, totals: AccountTotals::default() };
    // Before the first row was returned, a move makes the statement begin again.
    let mut progress = from.filter(|from| from.place.term == rows.term || from.place.last != 0).unwrap_or(start);
    while progress.step != Step::List {
        let before = progress.step;
        let Some(next) = search(rows, list, progress, looks) else { return (Vec::new(), None) };
        if next.step == before {
            return (Vec::new(), Some(next));
        }
        progress = next;
    }
    let (found, next) = rows.page(list, Some(progress.place), |_| true, looks);
    let totals = &mut progress.totals;
    let shown = found.iter().map(|row| {
        let after = if list.newest { *totals } else { totals.with(&row.change) };
        *totals = if list.newest { after.without(&row.change) } else { after };
        after.in_row(row.after)
    });
    (shown.collect(), next.map(|place| Progress { place, ..progress }))
}

/// Continues to compute the balance at the date where the list begins. Stays at its step if the budget ends; returns
/// `None` if the period has no rows.
fn search(rows: &AccountRows<'_, BalanceRow>, list: &List, from: Progress, looks: &mut usize) -> Option<Progress> {
    let (all, position) = (rows.all.clone(), from.place.position);
    let date = if list.newest { list.until.unwrap_or(Date(u64::MAX)) } else { list.since.unwrap_or_default() };
    let (since, until, newest) = match from.step {
        Step::FindFirst => (Some(date), None, false),
        Step::AddLate => (None, Some(date), false),
        Step::FindLast | Step::List => (None, None, true),
    };
    let among = List { since, until, newest, from: None, ..*list };
    let search = Wanted { limit: usize::MAX, ..wanted(&among, rows.of, all.clone(), Some(position)) };
    let at = |step, position, totals| Some(Progress { step, place: Place { position, ..from.place }, totals });
    if from.step == Step::AddLate {
        let found = rows.index.find(search, looks, |position| rows.at(position));
        let totals = found.rows.iter().fold(from.totals, |totals, late| totals.with(&late.row.change));
        return match found.next {
            Some(next) => at(Step::AddLate, next, totals),
            // Rows that are added from now on are not in the sum, so a list of the newest rows must not see them.
            None => at(Step::List, if list.newest { all.end.checked_sub(1)? } else { all.start }, totals),
        };
    }
    match (rows.index.first(search, looks, |position| rows.at(position)), from.step) {
        (Err(next), step) => at(step, next, from.totals),
        (Ok(Some(first)), Step::FindFirst) => {
            at(Step::AddLate, first.position, AccountTotals::of(&first.row.after).without(&first.row.change))
        }
        (Ok(None), Step::FindFirst) if list.newest => at(Step::FindLast, all.end.checked_sub(1)?, from.totals),
        (Ok(Some(last)), _) => at(Step::List, last.position, AccountTotals::of(&last.row.after)),
        (Ok(None), _) => None,
    }
}
