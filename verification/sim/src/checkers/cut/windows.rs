//! Compares the windows of the change stream with the order of all changes.

use drachma_protocol::model::{Change, Changed, Sides};
use drachma_protocol::stream::Window;
use drachma_protocol::time::Timestamp;

use super::replay::Order;
use crate::checkers::{End, Verdict};
use crate::history::WindowRecord;

pub(super) fn judge(all: &[Change], end: &End<'_>) -> Verdict {
    for record @ WindowRecord { filter, window } in &end.history.windows {
        let Window { since, until, .. } = window;
        is_exact(all, record)
            .and_then(|()| gives_proofs(all, window))
            .map_err(|text| format!("the window from {since:?} to {until:?} of {filter:?}: {text}"))?;
    }
    Ok(())
}

/// Checks that the cursors of a window pass all its rows, and rest on rows that the cluster keeps for good. Such a row
/// lets a reader detect that the cluster was rolled back.
fn gives_proofs(all: &[Change], window: &Window) -> Verdict {
    let is_kept = |row: &&Change| !matches!(row.what, Changed::Key(_));
    let kept = |at: Timestamp| from(all, at).iter().take_while(move |row| row.at.timestamp == at).filter(is_kept);
    if let Some(row) = window.rows.iter().find(|row| kept(row.at.timestamp).all(|permanent| permanent.txn != row.txn)) {
        return Err(format!("no permanent row proves a cursor after {row:?}"));
    }
    let newest = window.newest;
    let last = window.rows.last().map(|row| row.at.timestamp);
    let is_real = (window.since..window.until).contains(&newest) && kept(newest).next().is_some();
    if last > Some(newest) || newest > Timestamp(0) && !is_real {
        return Err(format!("it has no last transaction at {newest:?}"));
    }
    Ok(())
}

/// The changes from a timestamp on.
fn from(all: &[Change], since: Timestamp) -> &[Change] {
    &all[all.partition_point(|row| row.at.timestamp < since)..]
}

pub(super) fn order_of(rows: impl IntoIterator<Item = Change>) -> Result<Order, String> {
    let mut order = Order::default();
    rows.into_iter().try_for_each(|row| order.add(row))?;
    Ok(order)
}

/// A window has its part of the order and nothing else. It may lack changes of keys only if it says so.
pub(super) fn is_exact(all: &[Change], WindowRecord { filter, window }: &WindowRecord) -> Verdict {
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
            from(&window.rows, row.at.timestamp).iter().take_while(|peer| peer.at.timestamp == row.at.timestamp);
        matches!(&row.what, Changed::Key((key, _)) if window.lost.has(key))
            && window.trimmed.is_some_and(|trimmed| row.at.timestamp <= trimmed)
            && !peers.any(|peer| peer.txn == row.txn && peer.what == row.what)
    };
    let part = from(all, window.since).iter().take_while(|row| row.at.timestamp < window.until);
    let mut expected = Window { rows: part.filter(|row| !is_excused(row)).cloned().collect(), ..Window::default() };
    // The filter expects outcomes last.
    expected.rows.sort_by_key(|row| (row.at.timestamp, row.txn, matches!(row.what, Changed::Outcome(_))));
    expected.retain(filter);
    order_of(expected.rows)?.equals(&order_of(window.rows.iter().cloned())?)
}
