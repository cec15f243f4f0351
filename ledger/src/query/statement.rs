//! Computes account statements for a period.
//!
//! Rows are in the order of posting, and a transfer across groups is posted some time after its date. So a stored
//! balance may include a transfer with a later date, and lack one with an earlier date. A statement therefore computes
//! the balance at one end of its period, and adds up the listed changes from there.
//!
//! **The balance at a date** is the stored one before the account's first row of that date or later, plus the later
//! rows with earlier dates. The index skips the runs without such dates, so only rows near the date are read. If that
//! takes more than one request, the cursor carries the sum. The same works with effective dates.
//!
//! An account that is no longer used has no such first row, and all later history would be searched for it. So a long
//! search also goes back to the last row with an earlier date, and subtracts the earlier rows with later dates.
//!
//! **An account that does not store its balances** has its postings instead. Its balance at a date is the present one,
//! less the postings of that date or later; or the initial one, plus the earlier postings. A statement takes the side
//! with less history.

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{BalancesAt, Flags, List, ListOf, ListedRows, PostedTransfer, StatementEntry};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{wire_struct, wire_tags};

use super::cursor::{
    AccountCursor, AccountRows, ForeignCursor, ListedAccount, PageWithUsers, decode_cursor, encode_cursor, fingerprint,
    index_query,
};
use crate::history::attribute::Attribute;
use crate::history::balances::{AccountTotals, BalanceCause, BalanceChange, BalanceRow};
use crate::history::posted::{PostedRow, with_sides};
use crate::lsm::attribute_index::RowQuery;
use crate::shards::accounts::{AccountLookup, initial_credits};
use crate::state::LedgerState;

/// What a statement does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum StatementPhase {
    /// Searches for the first row of the date or later.
    FindFirst,
    /// Adds the following rows with earlier dates.
    AddLate,
    /// There is no such first row: searches for the account's last row.
    FindLast,
    /// Lists the rows of the period.
    List,
    /// Subtracts the preceding rows of the date or later, the newest first.
    TakeLater,
}
wire_tags!(StatementPhase { 1 => FindFirst, 2 => AddLate, 3 => FindLast, 4 => List, 5 => TakeLater });

#[derive(Clone, Copy)]
struct StatementCursor {
    step: StatementPhase,
    place: AccountCursor,
    /// The sum so far. While listing, the totals between the last row and the next.
    totals: AccountTotals,
    /// No row after this position had an earlier date when the statement began. At first, the end of the log.
    newest: u64,
}
wire_struct!(StatementCursor { step, place, totals, newest });

/// A row of `account` without totals.
fn blank(account: AccountId, transfer: TransferId, at: Date) -> BalancesAt {
    BalancesAt { account, transfer, at, debits_pending: 0, debits_posted: 0, credits_pending: 0, credits_posted: 0 }
}

/// What a posting does to one of its accounts, as a row without totals.
fn change_by(row: &PostedRow, account: AccountId) -> Option<BalanceRow> {
    let PostedTransfer { transfer, posted_at, transaction, .. } = with_sides(row.posted, |other| other == account)?;
    let is_debit = transfer.debit == account;
    let change = BalanceChange { is_debit, reserved: 0, released: 0, posted: transfer.amount };
    let after = blank(account, transfer.id, posted_at);
    let cause = BalanceCause::of(&transfer, is_debit, transaction);
    Some(BalanceRow { after, change, cause, period: row.period, lead: row.lead })
}

fn entry(BalanceRow { after, change, cause, .. }: &BalanceRow) -> StatementEntry {
    let BalancesAt { at, transfer, debits_posted, credits_posted, .. } = *after;
    let BalanceCause { other, code, transaction, effective_at } = *cause;
    let BalanceChange { is_debit, posted: amount, .. } = *change;
    StatementEntry {
        at,
        effective_at,
        transfer,
        transaction,
        other,
        is_debit,
        amount,
        code,
        debits_posted,
        credits_posted,
    }
}

/// A page of an account's balances or entries, or its balance at a date.
pub(super) fn page(
    state: &LedgerState,
    list: &List,
    owner: ListedAccount,
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    let ListedAccount { account, generation, period } = owner;
    let AccountLookup::Local(place) = state.shards.lookup(account) else {
        return Ok(PageWithUsers::anonymous(list.of.no_rows(), None));
    };

    // Read the stored balances if the account has them, and otherwise derive rows from its postings.
    let live = state.shards.row(place);
    let balances = state.history.balances();
    let posted = state.history.posted();
    let stored = |at| balances.at(at).filter(|row| period.has(row.origin(at)));
    let derived = |at| change_by(&posted.at(at).filter(|row| period.has(row.origin(at)))?, account);
    let of = Attribute::Account(account);
    let fingerprint = |row: &BalanceRow| fingerprint(&(row.after, row.change, row.cause));
    let is_stored = live.flags.has(Flags::HISTORY) || matches!(list.of, ListOf::Balances(_));
    let (index, all, row): (_, _, &dyn Fn(u64) -> Option<BalanceRow>) = if is_stored {
        (balances.index(), period.since.balances..balances.len(), &stored)
    } else {
        (posted.index(), period.since.posted..posted.len(), &derived)
    };
    let rows = AccountRows { index, all, row, attribute: of, generation, fingerprint };

    // Without a period, the stored balances can be listed as they are.
    if matches!(list.of, ListOf::Balances(_)) && list.since.is_none() && list.until.is_none() {
        let (rows, next) = rows.page(list, decode_cursor(list)?, |_| true, row_budget);
        let rows = rows.iter().map(|row| row.after).collect();
        return Ok(PageWithUsers::anonymous(ListedRows::Balances(rows), next.as_ref().map(encode_cursor)));
    }

    let newest = rows.all.end.saturating_sub(1);
    let is_backwards = list.newest || matches!(list.of, ListOf::BalanceAt(_));
    let date = if is_backwards { list.until } else { Some(list.since.unwrap_or_default()) };
    let (step, position, totals) = if is_stored {
        (StatementPhase::FindFirst, rows.all.start, AccountTotals::default())
    } else if date.is_some_and(|date| index.dates().has_fewer_before(&rows.all, date, list.of.date_basis())) {
        (StatementPhase::AddLate, rows.all.start, AccountTotals::posted(0, initial_credits(&state.shards, account)))
    } else {
        (
            StatementPhase::TakeLater,
            newest,
            AccountTotals::posted(live.balances.debits_posted, live.balances.credits_posted),
        )
    };
    let start = StatementCursor {
        step,
        place: AccountCursor { generation, position, is_seeking: false, last: 0 },
        totals,
        newest,
    };
    // Before the first row was returned, a move makes the statement begin again.
    let from = decode_cursor::<StatementCursor>(list)?
        .filter(|from| from.place.generation == generation || from.place.last != 0);
    let (rows, next) = match list.of {
        ListOf::BalanceAt(_) => {
            let at = blank(account, TransferId(0), list.until.unwrap_or(state.clock.date));
            match starting_balance(
                &rows,
                &List { newest: true, from: None, ..*list },
                from.unwrap_or(start),
                row_budget,
            ) {
                Ok(found) => {
                    (ListedRows::Balances(vec![found.map_or(at, |progress| progress.totals.in_row(at))]), None)
                }
                Err(next) => (list.of.no_rows(), Some(next)),
            }
        }
        _ => list_period(&rows, list, from.unwrap_or(start), row_budget),
    };
    Ok(PageWithUsers::anonymous(rows, next.as_ref().map(encode_cursor)))
}

/// The next rows of the period, each with the totals after it, and where to continue.
fn list_period(
    rows: &AccountRows<'_, BalanceRow>,
    list: &List,
    from: StatementCursor,
    row_budget: &mut usize,
) -> (ListedRows, Option<StatementCursor>) {
    let mut progress = match starting_balance(rows, list, from, row_budget) {
        Ok(Some(progress)) => progress,
        ended => return (list.of.no_rows(), ended.err()),
    };
    let are_entries = matches!(list.of, ListOf::Entries(_));
    let (mut found, next) =
        rows.page(list, Some(progress.place), |row| !are_entries || row.change.posted > 0, row_budget);
    let totals = &mut progress.totals;
    for row in &mut found {
        let after = if list.newest { *totals } else { totals.with(&row.change) };
        *totals = if list.newest { after.without(&row.change) } else { after };
        row.after = after.in_row(row.after);
    }
    let shown = if are_entries {
        ListedRows::Entries(found.iter().map(entry).collect())
    } else {
        ListedRows::Balances(found.iter().map(|row| row.after).collect())
    };
    (shown, next.map(|place| StatementCursor { place, ..progress }))
}

/// Computes the balance at the date where the list begins; `None` if there is no row on the listed side of that date.
/// The error is where to continue after the budget has ended.
fn starting_balance(
    rows: &AccountRows<'_, BalanceRow>,
    list: &List,
    mut progress: StatementCursor,
    row_budget: &mut usize,
) -> Result<Option<StatementCursor>, StatementCursor> {
    while progress.step != StatementPhase::List {
        let goes_both_ways = progress.step == StatementPhase::FindFirst && progress.newest > rows.all.start;
        // The search forward needs at least a run and a row to get anywhere.
        let reserved = if goes_both_ways && *row_budget >= 4 { *row_budget / 2 } else { 0 };
        *row_budget -= reserved;
        let next = search(rows, list, progress, row_budget);
        *row_budget += reserved;
        let Some(mut next) = next else { return Ok(None) };
        if goes_both_ways && next.step == StatementPhase::FindFirst {
            next = search_back(rows, list, next, row_budget);
        }
        if next.step == progress.step {
            return Err(next);
        }
        progress = next;
    }
    Ok(Some(progress))
}

fn starting_date(list: &List) -> Date {
    if list.newest { list.until.unwrap_or(Date(u64::MAX)) } else { list.since.unwrap_or_default() }
}

/// Continues the search for the last row with an earlier date than that where the list begins.
fn search_back(
    rows: &AccountRows<'_, BalanceRow>,
    list: &List,
    from: StatementCursor,
    row_budget: &mut usize,
) -> StatementCursor {
    let earlier = List { since: None, until: Some(starting_date(list)), newest: true, from: None, ..*list };
    let search = index_query(&earlier, rows.attribute, rows.all.clone(), Some(from.newest));
    match rows.index.first(search, row_budget, |position| rows.at(position)) {
        Err(newest) => StatementCursor { newest, ..from },
        Ok(None) => StatementCursor { newest: rows.all.start, ..from },
        Ok(Some(last)) => StatementCursor {
            step: StatementPhase::TakeLater,
            place: AccountCursor { position: last.position, ..from.place },
            totals: AccountTotals::of(&last.row.after),
            newest: last.position,
        },
    }
}

/// Continues the current phase of [`starting_balance`]. The returned cursor is in the same phase if the budget runs
/// out.
fn search(
    rows: &AccountRows<'_, BalanceRow>,
    list: &List,
    from: StatementCursor,
    row_budget: &mut usize,
) -> Option<StatementCursor> {
    let all = rows.all.clone();
    let position = from.place.position;
    let date = starting_date(list);
    let (since, until, newest) = match from.step {
        StatementPhase::FindFirst => (Some(date), None, false),
        StatementPhase::AddLate => (None, Some(date), false),
        StatementPhase::TakeLater => (Some(date), None, true),
        StatementPhase::FindLast | StatementPhase::List => (None, None, true),
    };
    let among = List { since, until, newest, from: None, ..*list };
    let mut search = RowQuery { limit: usize::MAX, ..index_query(&among, rows.attribute, all.clone(), Some(position)) };
    // No row is after a period without an end, not even one with the greatest effective date.
    if since.is_some() && list.newest && list.until.is_none() {
        search.positions = 0..0;
    }

    let at = |step, position, totals| {
        Some(StatementCursor { step, place: AccountCursor { position, ..from.place }, totals, ..from })
    };
    if let StatementPhase::AddLate | StatementPhase::TakeLater = from.step {
        let found = rows.index.find(search, row_budget, |position| rows.at(position));
        let totals = found.rows.iter().fold(from.totals, |totals, found| match from.step {
            StatementPhase::AddLate => planted!(Bug::LateEntriesLeftOut => totals, else totals.with(&found.row.change)),
            _ => totals.without(&found.row.change),
        });
        // Newer rows are not in the sum, so a list of the newest rows must not see them.
        let newest = if from.step == StatementPhase::AddLate { all.end.saturating_sub(1) } else { from.newest };
        return match found.next {
            Some(next) => at(from.step, next, totals),
            None => at(StatementPhase::List, if list.newest { newest } else { all.start }, totals),
        };
    }

    match (rows.index.first(search, row_budget, |position| rows.at(position)), from.step) {
        (Err(next), step) => at(step, next, from.totals),
        (Ok(Some(first)), StatementPhase::FindFirst) => {
            at(StatementPhase::AddLate, first.position, AccountTotals::of(&first.row.after).without(&first.row.change))
        }
        (Ok(None), StatementPhase::FindFirst) if list.newest => {
            at(StatementPhase::FindLast, all.end.checked_sub(1)?, from.totals)
        }
        (Ok(Some(last)), _) => at(StatementPhase::List, last.position, AccountTotals::of(&last.row.after)),
        (Ok(None), _) => None,
    }
}
