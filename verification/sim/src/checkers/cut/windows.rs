//! Compares the windows of the change stream with the order of all changes, and replays them into [`Books`].

use std::collections::BTreeMap;

use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::cut::Check;
use drachma_protocol::model::{Change, Changed, Sides};
use drachma_protocol::stream::{Books, Window};
use drachma_protocol::time::Timestamp;

use super::replay::Order;
use crate::checkers::{End, Verdict};
use crate::history::WindowRecord;

pub(super) fn judge(order: &Order, end: &End<'_>) -> Verdict {
    if end.history.windows.is_empty() {
        return Ok(());
    }
    let all = order.changes();
    for record @ WindowRecord { filter, window, .. } in &end.history.windows {
        let Window { since, until, .. } = window;
        is_exact(&all, record)
            .map_err(|text| format!("the window from {since:?} to {until:?} of {filter:?}: {text}"))?;
    }
    keep_books(&all, end)
}

/// The changes from a timestamp on.
fn from(all: &[Change], since: Timestamp) -> &[Change] {
    &all[all.partition_point(|row| row.at.timestamp < since)..]
}

fn order_of(rows: impl IntoIterator<Item = Change>) -> Result<Order, String> {
    let mut order = Order::default();
    rows.into_iter().try_for_each(|row| order.add(row))?;
    Ok(order)
}

/// A window has its part of the order and nothing else. It may lack changes of keys only if it says so (hazard B9).
fn is_exact(all: &[Change], WindowRecord { filter, window, .. }: &WindowRecord) -> Verdict {
    if !window.rows.is_sorted_by_key(|row| (row.at.timestamp, row.txn)) {
        return Err("its rows are out of order".to_owned());
    }
    if let Some(row) = window.rows.iter().find(|row| row.what.sided().is_some_and(|(_, sides)| sides != Sides::Both)) {
        return Err(format!("{row:?} has one side"));
    }
    if let Some(row) = from(all, window.until).iter().find(|row| row.at.date < window.complete) {
        return Err(format!("it is complete up to {:?}, but {row:?} follows", window.complete));
    }
    let is_excused = |row: &Change| {
        let mut peers =
            from(&window.rows, row.at.timestamp).iter().take_while(|it| it.at.timestamp == row.at.timestamp);
        matches!(row.what, Changed::Key(_))
            && window.trimmed.is_some_and(|trimmed| row.at.timestamp <= trimmed)
            && !peers.any(|it| it.txn == row.txn && it.what == row.what)
    };
    let part = from(all, window.since).iter().take_while(|row| row.at.timestamp < window.until);
    let mut expected = Window { rows: part.filter(|row| !is_excused(row)).cloned().collect(), ..*window };
    // The filter expects outcomes last.
    expected.rows.sort_by_key(|row| (row.at.timestamp, row.txn, matches!(row.what, Changed::Outcome(_))));
    expected.retain(filter);
    order_of(expected.rows)?.equals(&order_of(window.rows.iter().cloned())?)
}

/// The books take every window, and agree with the cluster at the cut of each check that the windows reach.
fn keep_books(all: &[Change], end: &End<'_>) -> Verdict {
    let (shape, layout) = (end.shape, end.shape.map.layout.clone());
    let origin = StreamOrigin {
        layout,
        accounts: shape.accounts,
        initial_balance: shape.initial_balance,
        ancestors: Vec::new(),
    };
    let (mut books, mut is_trimmed) = (Books::new(&origin), false);
    let mut checks = Vec::from_iter(&end.history.checks);
    checks.sort_by_key(|check| std::cmp::Reverse(check.cut));
    let (mut keys, mut rest) = (BTreeMap::new(), all.iter().peekable());
    let mut compare = |books: &mut Books, check: &Check, is_trimmed: bool| {
        while let Some(row) = rest.next_if(|row| row.at.timestamp < check.cut) {
            match &row.what {
                Changed::Key((key, Some(value))) => _ = keys.insert(key.clone(), value.clone()),
                Changed::Key((key, None)) => _ = keys.remove(key),
                _ => {}
            }
        }
        // A backup would scan the keys.
        if is_trimmed {
            books.keys.clone_from(&keys);
        }
        books.check(check, true).map_err(|error| format!("the check at {:?} fails: {error}", check.cut))
    };
    for WindowRecord { window, .. } in end.history.windows.iter().filter(|record| !record.is_again) {
        is_trimmed |= window.trimmed.is_some();
        for rows in window.transactions() {
            while let Some(check) = checks.pop_if(|check| check.cut <= rows[0].at.timestamp) {
                compare(&mut books, check, is_trimmed)?;
            }
            books.apply(rows).map_err(|error| format!("the books refuse {rows:?}: {error}"))?;
        }
        while let Some(check) = checks.pop_if(|check| check.cut <= window.until) {
            compare(&mut books, check, is_trimmed)?;
        }
    }
    Ok(())
}
