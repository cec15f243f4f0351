//! Pages of an account's history, with cursors that stay valid when its shard moves (hazard G28).
//!
//! A position only means something in one group. So a cursor also names the shard's term, and has a fingerprint of the last
//! row that was returned. In another term, the list is searched for that row, and continues after it: a move keeps the order
//! of an account's rows.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use crate::ids::Term;
use crate::ledger::history::attribute::Attribute;
use crate::lsm::attribute_index::{Indexed, Wanted};
use crate::lsm::row_log::RowLog;
use crate::model::{LIST_LIMIT, List};
use crate::time::Date;
use crate::wire::codec::{Decode, Encode, to_vec};

/// A row with its position.
pub(super) struct At<T> {
    pub(super) position: u64,
    pub(super) row: T,
}

impl<T: Indexed> Indexed for At<T> {
    type Attribute = T::Attribute;

    fn attributes(&self) -> impl Iterator<Item = T::Attribute> {
        self.row.attributes()
    }

    fn date(&self) -> Date {
        self.row.date()
    }
}

/// The parts of a cursor. From the lowest bit: 63 for the position, 1 for `is_seeking`, 16 for `moves`, 48 for `last`.
#[derive(Clone, Copy, Default)]
struct Cursor {
    position: u64,
    /// Whether the search for the last row continues at the position.
    is_seeking: bool,
    /// The number of the shard's moves, modulo 2^16.
    moves: u16,
    /// The fingerprint of the last row; 0 before the first.
    last: u64,
}

impl Cursor {
    fn of(number: u128) -> Cursor {
        let (position, is_seeking) = (number as u64 & (u64::MAX >> 1), number >> 63 & 1 == 1);
        Cursor { position, is_seeking, moves: (number >> 64) as u16, last: (number >> 80) as u64 }
    }

    fn number(self) -> u128 {
        let low = self.position | u64::from(self.is_seeking) << 63;
        u128::from(low) | u128::from(self.moves) << 64 | u128::from(self.last) << 80
    }
}

/// The fingerprint of a row's content: 48 bits, never 0.
pub(super) fn fingerprint(content: &impl Encode) -> u64 {
    (xxh3_64(&to_vec(content)) >> 16).max(1)
}

/// The search for a page among the rows at `all` positions, which begins at `from`.
pub(super) fn wanted(list: &List, of: Attribute, all: Range<u64>, from: Option<u64>) -> Wanted<Attribute> {
    let positions = match from {
        Some(from) if list.newest => all.start..all.end.min(from.saturating_add(1)),
        Some(from) => all.start.max(from)..all.end,
        None => all,
    };
    let until = list.until.map_or(Some(Date(u64::MAX)), |until| until.0.checked_sub(1).map(Date));
    let positions = if until.is_some() { positions } else { 0..0 };
    let dates = list.since.unwrap_or_default()..=until.unwrap_or_default();
    Wanted { of, positions, dates, newest: list.newest, limit: list.limit.min(LIST_LIMIT) as usize }
}

/// A page of an account's rows, and the cursor of the next one. The shard is here at `term`, and its rows begin at `since`.
pub(super) fn page<T: Encode + Decode + Indexed<Attribute = Attribute>>(
    log: &RowLog<T>,
    (list, of): (&List, Attribute),
    (term, since): (Term, u64),
    fingerprint: impl Fn(&T) -> u64,
    looks: &mut usize,
) -> (Vec<T>, Option<u128>) {
    let (moves, cursor) = ((term.0 - 1) as u16, list.from.map(Cursor::of).unwrap_or_default());
    let is_own = list.from.is_some() && cursor.moves == moves;
    let mut search = wanted(list, of, since..log.len(), is_own.then_some(cursor.position));
    let row = |position| At { position, row: log.at(position) };
    let next = |position, is_seeking, last| Cursor { position, is_seeking, moves, last }.number();
    if cursor.last != 0 && (cursor.is_seeking || !is_own) {
        let found = log.index().find(Wanted { limit: LIST_LIMIT as usize, ..search.clone() }, looks, row);
        match found.rows.iter().find(|at| fingerprint(&at.row) == cursor.last) {
            Some(last) if list.newest => search.positions.end = last.position,
            Some(last) => search.positions.start = last.position + 1,
            None => return (Vec::new(), found.next.map(|position| next(position, true, cursor.last))),
        }
    }
    let found = log.index().find(search, looks, row);
    let last = found.rows.last().map_or(cursor.last, |at| fingerprint(&at.row));
    (found.rows.into_iter().map(|at| at.row).collect(), found.next.map(|position| next(position, false, last)))
}
