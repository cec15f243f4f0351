//! Compares the windows of the change stream with the order of all changes.

use drachma_protocol::model::{Change, ChangeContent, Sides};
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::time::Timestamp;

use super::replay::SerialOrder;
use crate::checkers::{FinalState, Verdict};
use crate::history::WindowRecord;

pub(super) fn check(all: &[Change], end: &FinalState<'_>) -> Verdict {
    for record @ WindowRecord { filter, window } in &end.history.windows {
        let ChangeWindow { since, until, .. } = window;
        check_rows(all, record)
            .and_then(|()| check_cursors(all, window))
            .map_err(|text| format!("the window from {since:?} to {until:?} of {filter:?}: {text}"))?;
    }
    Ok(())
}

/// Checks that the cursor of a window rests on the last of its rows that the cluster keeps for good. Such a row
/// lets a reader detect that the cluster was rolled back.
fn check_cursors(all: &[Change], window: &ChangeWindow) -> Verdict {
    let is_kept = |row: &&Change| !matches!(row.what, ChangeContent::Key(_));
    let kept =
        |at: Timestamp| changes_since(all, at).iter().take_while(move |row| row.at.timestamp == at).filter(is_kept);
    let lacks_proof =
        |row: &&Change| !row.is_unrecorded() && kept(row.at.timestamp).all(|permanent| permanent.txn != row.txn);
    if let Some(row) = window.rows.iter().find(lacks_proof) {
        return Err(format!("no permanent row proves a cursor after {row:?}"));
    }
    let newest = window.newest;
    let last = window.rows.iter().rfind(is_kept).map(|row| row.at.timestamp);
    let is_real = (window.since..window.until).contains(&newest) && kept(newest).next().is_some();
    if last > Some(newest) || newest > Timestamp(0) && !is_real {
        return Err(format!("it has no last transaction at {newest:?}"));
    }
    Ok(())
}

fn changes_since(all: &[Change], since: Timestamp) -> &[Change] {
    &all[all.partition_point(|row| row.at.timestamp < since)..]
}

pub(super) fn order_of(rows: impl IntoIterator<Item = Change>) -> Result<SerialOrder, String> {
    let mut order = SerialOrder::default();
    rows.into_iter().try_for_each(|row| order.add(row))?;
    Ok(order)
}

/// A window has its part of the order and nothing else. It may lack changes of keys only if it says so.
pub(super) fn check_rows(all: &[Change], WindowRecord { filter, window }: &WindowRecord) -> Verdict {
    if !window.rows.is_sorted_by_key(|row| (row.at.timestamp, row.txn)) {
        return Err("its rows are out of order".to_owned());
    }
    if let Some(row) =
        window.rows.iter().find(|row| row.what.transfer_and_sides().is_some_and(|(_, sides)| sides != Sides::Both))
    {
        return Err(format!("{row:?} has one side"));
    }
    if let Some(row) = changes_since(all, window.until).iter().find(|row| row.at.date < window.complete) {
        return Err(format!("it is complete up to {:?}, but {row:?} follows", window.complete));
    }
    let may_be_missing = |row: &Change| {
        let mut peers = changes_since(&window.rows, row.at.timestamp)
            .iter()
            .take_while(|peer| peer.at.timestamp == row.at.timestamp);
        matches!(&row.what, ChangeContent::Key((key, _)) if window.lost.has(key))
            && window.trimmed.is_some_and(|trimmed| row.at.timestamp <= trimmed)
            && !peers.any(|peer| peer.txn == row.txn && peer.what == row.what)
    };
    let part = changes_since(all, window.since).iter().take_while(|row| row.at.timestamp < window.until);
    let mut expected =
        ChangeWindow { rows: part.filter(|row| !may_be_missing(row)).cloned().collect(), ..ChangeWindow::default() };
    // The filter expects outcomes last.
    expected.rows.sort_by_key(|row| (row.at.timestamp, row.txn, matches!(row.what, ChangeContent::Outcome(_))));
    expected.retain(filter);
    order_of(expected.rows)?.check_equal(&order_of(window.rows.iter().cloned())?)
}
