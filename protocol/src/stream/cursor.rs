//! Positions in the change stream.

use std::fmt;
use std::str::FromStr;

use super::ChangeWindow;
use crate::ids::{AccountId, ClusterId, TransferId, TxnId};
use crate::message::changes::StreamOrigin;
use crate::model::Change;
use crate::planted::planted;
use crate::time::Timestamp;

/// A position between two transactions of the change stream. It survives failovers and moves. Store it in the same
/// transaction as the results of the changes before it, and each change takes effect exactly once.
///
/// A cursor with a `txn` is also a proof: the stream has a transaction at its timestamp. A cluster whose disks were set
/// back lacks that transaction, and refuses the cursor. So a reader's cursor stays at the last transaction, however far
/// it has read.
///
/// The expiry of a key and an unrecorded write leave no permanent row, so they prove nothing. A cursor beyond them has an
/// `anchor` instead.
///
/// Its text has hexadecimal digits and hyphens, and at most 115 characters.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ChangeCursor {
    pub cluster: ClusterId,
    /// All changes below this timestamp are before the cursor.
    pub timestamp: Timestamp,
    /// So are those with this very timestamp, up to and including this transaction.
    pub txn: Option<TxnId>,
    /// Only without `txn`: the timestamp of an earlier transaction that serves as its proof.
    pub anchor: Option<Timestamp>,
}

/// Sorts after every other transaction of a timestamp.
const LAST: TxnId = TxnId { id: TransferId(u128::MAX), first: AccountId(u128::MAX) };

/// Why a cursor cannot be used.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CursorError {
    /// The text is not a cursor.
    #[error("this is not a cursor of the change stream; pass one exactly as it was returned")]
    Malformed,
    /// It belongs to an unrelated cluster.
    #[error("the cursor belongs to another cluster, {0}; read this one from the start")]
    Foreign(ClusterId),
    /// It belongs to a cluster from whose backup this one was restored, and is beyond the restored cut.
    #[error(
        "the cursor is beyond the cut to which this cluster was restored; undo what came after {0}, and continue from there"
    )]
    Diverged(ChangeCursor),
    /// The transaction before it is not in the stream.
    #[error(
        "the transaction before this cursor is not in the history, as after a return to old disks; reconcile what you have processed, \
         and read again from the start"
    )]
    Lost,
}

impl ChangeCursor {
    /// The position before everything, even before the opening accounts.
    pub fn start(cluster: ClusterId) -> ChangeCursor {
        ChangeCursor::before(cluster, Timestamp(0))
    }

    /// The position after all changes below a timestamp.
    pub fn before(cluster: ClusterId, timestamp: Timestamp) -> ChangeCursor {
        ChangeCursor { cluster, timestamp, txn: None, anchor: None }
    }

    /// The position after the transaction of a row.
    pub fn after(cluster: ClusterId, row: &Change) -> ChangeCursor {
        ChangeCursor { cluster, timestamp: row.at.timestamp, txn: Some(row.txn), anchor: None }
    }

    /// The position after all transactions with a timestamp. There must be one.
    pub fn through(cluster: ClusterId, timestamp: Timestamp) -> ChangeCursor {
        ChangeCursor { cluster, timestamp, txn: Some(LAST), anchor: None }
    }

    /// The position after all changes below a timestamp, unless this cursor is further. It keeps this one's proof, if
    /// that is of a whole timestamp.
    #[must_use]
    pub fn advanced_to(self, timestamp: Timestamp) -> ChangeCursor {
        if timestamp.0 <= self.timestamp.0.saturating_add(self.is_through().into()) {
            return self;
        }
        let anchor = self.anchor.or((self.is_through() && self.needs_proof()).then_some(self.timestamp));
        ChangeCursor { anchor, ..ChangeCursor::before(self.cluster, timestamp) }
    }

    /// The cursor directly after the transaction that must be found to prove this one.
    #[must_use]
    pub fn claim(self) -> ChangeCursor {
        self.anchor.map_or(self, |anchor| ChangeCursor::through(self.cluster, anchor))
    }

    /// The position after a window that continues from this cursor. It names its transaction if it can, which proves
    /// more. A reader of keys must pass the whole timestamp instead, or a dropped change of that timestamp would look
    /// like a gap.
    #[must_use]
    pub fn past(self, window: &ChangeWindow, has_keys: bool) -> ChangeCursor {
        let last = window.rows.last().map(|row| ChangeCursor::after(self.cluster, row));
        let is_beyond =
            window.newest > Timestamp(0) && last.is_none_or(|cursor| has_keys || cursor.timestamp < window.newest);
        let whole = is_beyond.then(|| ChangeCursor::through(self.cluster, window.newest));
        let furthest = |cursors: [Option<ChangeCursor>; 2]| {
            let all = cursors.into_iter().flatten().chain([self]);
            all.max_by_key(|cursor| (cursor.timestamp, cursor.txn)).unwrap_or(self)
        };
        // Rows beyond `newest` are changes of keys that may have no permanent row.
        match last.filter(|last| window.newest < last.timestamp && last.timestamp < window.until) {
            Some(last) => furthest([None, whole]).advanced_to(last.timestamp.next()),
            None => furthest([last, whole]),
        }
    }

    /// Whether the cursor names a transaction that must be found in the stream. Those at timestamp 0, which create the
    /// opening accounts, always exist.
    pub fn needs_proof(&self) -> bool {
        self.anchor.is_some() || (self.txn.is_some() && self.timestamp > Timestamp(0))
    }

    /// Whether it is after all transactions of its timestamp.
    pub fn is_through(&self) -> bool {
        self.txn == Some(LAST)
    }

    /// Whether a window contains the transaction that the cursor claims. `false` only refutes the cursor if the window
    /// has all rows of that timestamp.
    pub fn is_proved_by(&self, window: &ChangeWindow) -> bool {
        let claim = self.claim();
        let is_own =
            |row: &Change| row.at.timestamp == claim.timestamp && (claim.is_through() || claim.txn == Some(row.txn));
        !claim.needs_proof()
            || (claim.is_through() && window.newest == claim.timestamp)
            || window.rows.iter().any(is_own)
    }

    /// Whether a row is before it.
    pub fn has_passed(&self, row: &Change) -> bool {
        (row.at.timestamp, Some(row.txn)) <= (self.timestamp, self.txn)
    }

    /// The same position in the stream of a cluster with this origin.
    ///
    /// # Errors
    /// If that stream does not have it.
    pub fn in_stream(self, cluster: ClusterId, origin: &StreamOrigin) -> Result<ChangeCursor, CursorError> {
        if self.cluster != cluster {
            let ancestor = origin.ancestors.iter().find(|(ancestor, _)| *ancestor == self.cluster);
            let (_, cut) = ancestor.ok_or(CursorError::Foreign(self.cluster))?;
            if planted!(Bug::OldCursorAccepted => false, else (self.timestamp, self.txn) > (*cut, None)) {
                return Err(CursorError::Diverged(ChangeCursor::before(cluster, *cut)));
            }
        }
        Ok(ChangeCursor { cluster, ..self })
    }
}

impl fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}-{:016x}", self.cluster.0, self.timestamp.0)?;
        match (self.txn, self.anchor) {
            (Some(txn), _) => write!(f, "-{:x}-{:x}", txn.id.0, txn.first.0),
            (None, Some(anchor)) => write!(f, "-{:016x}", anchor.0),
            (None, None) => Ok(()),
        }
    }
}

impl FromStr for ChangeCursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<ChangeCursor, CursorError> {
        let numbers: Option<Vec<u128>> =
            text.splitn(4, '-').map(|digits| u128::from_str_radix(digits, 16).ok()).collect();
        let Some(&[cluster, timestamp, ref rest @ ..]) = numbers.as_deref() else { return Err(CursorError::Malformed) };
        let mut cursor = ChangeCursor::before(ClusterId(cluster), Timestamp(timestamp as u64));
        match *rest {
            [] => {}
            [anchor] if (1..timestamp).contains(&anchor) => cursor.anchor = Some(Timestamp(anchor as u64)),
            [id, first] => cursor.txn = Some(TxnId { id: TransferId(id), first: AccountId(first) }),
            _ => return Err(CursorError::Malformed),
        }
        // Only one text for each cursor, so that a truncated timestamp is not taken for an earlier one.
        if cursor.to_string() == text { Ok(cursor) } else { Err(CursorError::Malformed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{ChangeContent, Key};
    use crate::placement::layout::Layout;
    use crate::time::Moment;

    const TXN: Option<TxnId> = Some(TxnId { id: TransferId(u128::MAX), first: AccountId(7) });

    #[test]
    fn a_cursor_has_one_text() {
        for txn in [None, TXN] {
            let cursor = ChangeCursor { txn, ..ChangeCursor::before(ClusterId(5), Timestamp(1 << 60)) };
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        let text = ChangeCursor::start(ClusterId(5)).to_string();
        for bad in ["", "start", &text[..text.len() - 1], &format!("{text}-1"), &format!("{text}-1-2-3")] {
            assert_eq!(bad.parse::<ChangeCursor>(), Err(CursorError::Malformed), "{bad}");
        }
    }

    #[test]
    fn a_cursor_beyond_changes_of_keys_keeps_the_proof_of_the_last_permanent_row() {
        let cluster = ClusterId(5);
        let window = |newest, timestamp| {
            let at = Moment { timestamp: Timestamp(timestamp), ..Moment::default() };
            let what = ChangeContent::Key((Key::new("k").unwrap(), None));
            let rows = vec![Change { at, txn: TXN.unwrap(), by: None, what }];
            ChangeWindow { until: Timestamp(99), newest: Timestamp(newest), rows, ..ChangeWindow::default() }
        };
        let recorded = ChangeCursor::start(cluster).past(&window(10, 10), true);
        assert_eq!(recorded, ChangeCursor::through(cluster, Timestamp(10)));
        let expired = recorded.past(&window(0, 20), true).past(&window(0, 30), true);
        assert_eq!((expired.timestamp, expired.txn, expired.claim()), (Timestamp(31), None, recorded));
        assert_eq!(expired.to_string().parse(), Ok(expired));
        assert!(expired.is_proved_by(&window(10, 10)) && !expired.is_proved_by(&window(0, 30)));
        assert_eq!(expired.past(&window(40, 50), true).claim().timestamp, Timestamp(40));
    }

    #[test]
    fn a_cursor_of_the_old_cluster_is_valid_up_to_the_restored_cut() {
        let old = ClusterId(1);
        let new = ClusterId(2);
        let ancestors = vec![(ClusterId(1), Timestamp(10))];
        let origin = StreamOrigin { layout: Layout::hash(1), accounts: 0, initial_balance: 0, ancestors };
        let at = |cluster, timestamp, txn| ChangeCursor { txn, ..ChangeCursor::before(cluster, Timestamp(timestamp)) };
        assert_eq!(at(old, 9, TXN).in_stream(new, &origin), Ok(at(new, 9, TXN)));
        assert_eq!(at(old, 10, None).in_stream(new, &origin), Ok(at(new, 10, None)));
        assert_eq!(at(old, 10, TXN).in_stream(new, &origin), Err(CursorError::Diverged(at(new, 10, None))));
        assert_eq!(at(ClusterId(3), 0, None).in_stream(new, &origin), Err(CursorError::Foreign(ClusterId(3))));
    }
}
