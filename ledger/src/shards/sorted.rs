//! A map of keys in the order of their bytes, in copy-on-write pieces.
//!
//! A tree with shared inner nodes would copy the path from the root to the leaf at each write after a freeze, and count
//! references along the path at every write. Here only the pieces are shared, and a piece is reference-counted only
//! once it was shared. Freezing costs a few instructions per piece.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use drachma_protocol::model::{Key, KeyEntry};

use crate::collections::chunk::Chunk;
use crate::users::UserNumber;

/// Maximum number of rows in a piece.
pub(super) const PIECE: usize = 64;

#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) key: Key,
    pub(crate) entry: KeyEntry,
    /// The user who wrote it last.
    pub(crate) by: UserNumber,
}

/// Rows in order.
pub(crate) type Piece = Vec<Row>;

#[derive(Clone, Default)]
pub(crate) struct SortedKeys {
    // Indexed by the lower bound of each piece's keys. A key below all bounds starts a piece with the empty bound.
    pieces: BTreeMap<Box<[u8]>, Chunk<Row>>,
}

impl SortedKeys {
    pub(crate) fn get(&self, key: &Key) -> Option<&KeyEntry> {
        self.row(key).map(|row| &row.entry)
    }

    pub(super) fn row(&self, key: &Key) -> Option<&Row> {
        let rows = self.piece_of(key)?.1.rows();
        find(rows, key).ok().map(|index| &rows[index])
    }

    /// Sets the entry of a key, and returns the previous one with its user. Copies the key if it is new.
    pub(crate) fn insert(&mut self, key: &Key, entry: KeyEntry, by: UserNumber) -> Option<(KeyEntry, UserNumber)> {
        let Some((_, piece)) = self.piece_mut(key) else {
            self.pieces.insert(Box::default(), Chunk::Owned(vec![Row { key: key.detached(), entry, by }]));
            return None;
        };
        let rows = piece.make_mut();
        let index = match find(rows, key) {
            Ok(index) => {
                let row = &mut rows[index];
                return Some((std::mem::replace(&mut row.entry, entry), std::mem::replace(&mut row.by, by)));
            }
            Err(index) => index,
        };
        let row = Row { key: key.detached(), entry, by };
        if rows.len() < PIECE {
            rows.insert(index, row);
        } else if index == rows.len() {
            // Start a new piece, so that keys inserted in ascending order leave full pieces.
            self.pieces.insert(bound_of(&row), Chunk::Owned(vec![row]));
        } else {
            let mut upper = rows.split_off(PIECE / 2);
            if index <= rows.len() {
                rows.insert(index, row)
            } else {
                upper.insert(index - PIECE / 2, row)
            }
            self.pieces.insert(bound_of(&upper[0]), Chunk::Owned(upper));
        }
        None
    }

    /// Removes a key, and returns its entry and user. Frees its memory, because no limit counts that any more.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<(KeyEntry, UserNumber)> {
        let (bound, piece) = self.piece_mut(key)?;
        let index = find(piece.rows(), key).ok()?;
        let rows = piece.make_mut();
        let row = rows.remove(index);
        if rows.len() * 2 < rows.capacity() {
            rows.shrink_to(rows.len() * 3 / 2);
        }
        if rows.is_empty() || bound == key.as_bytes() {
            let new_bound = rows.first().map(bound_of);
            let old_bound = bound.to_vec();
            let piece = self.pieces.remove(&old_bound[..]);
            self.pieces.extend(new_bound.zip(piece));
        }
        Some((row.entry, row.by))
    }

    /// The rows from a key on, or all.
    pub(crate) fn from<'a>(&'a self, key: Option<&Key>) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> + use<'a> {
        let bound = key.and_then(|key| self.piece_of(key));
        let bound = bound.map_or(Bound::Unbounded, |(bound, _)| Bound::Included(bound));
        let mut pieces = self.pieces.range::<[u8], _>((bound, Bound::Unbounded)).map(|(_, piece)| piece.rows());
        let first = pieces.next().unwrap_or_default();
        let start = key.map_or(0, |key| first.partition_point(|row| row.key < *key));
        first[start..].iter().chain(pieces.flatten()).map(|row| (&row.key, &row.entry))
    }

    /// Whether a key comes after all others.
    pub(crate) fn ends_before(&self, key: &Key) -> bool {
        let last = self.pieces.last_key_value().and_then(|(_, piece)| piece.rows().last());
        last.is_none_or(|last| last.key < *key)
    }

    /// Returns the current rows in pieces, which are shared.
    pub(crate) fn freeze(&mut self) -> impl Iterator<Item = Arc<Piece>> {
        self.pieces.values_mut().map(Chunk::share)
    }

    /// The piece that contains a key, or would, with its bound.
    fn piece_of(&self, key: &Key) -> Option<(&[u8], &Chunk<Row>)> {
        let mut before = self.pieces.range::<[u8], _>((Bound::Unbounded, Bound::Included(key.as_bytes())));
        before.next_back().map(|(bound, piece)| (&**bound, piece))
    }

    /// As [`SortedKeys::piece_of`], for changing it.
    fn piece_mut(&mut self, key: &Key) -> Option<(&[u8], &mut Chunk<Row>)> {
        let mut before = self.pieces.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key.as_bytes())));
        before.next_back().map(|(bound, piece)| (&**bound, piece))
    }
}

/// A position in the pieces of a frozen copy.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyCursor {
    pub(crate) piece: usize,
    row: usize,
}

impl KeyCursor {
    fn row<'a>(&self, pieces: &'a [Arc<Piece>]) -> Option<&'a Row> {
        pieces.get(self.piece).map(|piece| &piece[self.row])
    }

    fn advance(&mut self, pieces: &[Arc<Piece>]) {
        self.row += 1;
        if self.row == pieces[self.piece].len() {
            *self = KeyCursor { piece: self.piece + 1, row: 0 };
        }
    }
}

/// Passes the next key of two frozen copies, or a piece that they share. Returns the key's rows in the old and the new
/// copy; `None` after the last key.
pub(crate) fn next_pair<'a>(
    old: &'a [Arc<Piece>],
    at_old: &mut KeyCursor,
    new: &'a [Arc<Piece>],
    at_new: &mut KeyCursor,
) -> Option<[Option<&'a Row>; 2]> {
    let before = at_old.row(old);
    let after = at_new.row(new);
    let order = match (before, after) {
        (None, None) => return None,
        (Some(before), Some(after)) if std::ptr::eq(before, after) => {
            *at_old = KeyCursor { piece: at_old.piece + 1, row: 0 };
            *at_new = KeyCursor { piece: at_new.piece + 1, row: 0 };
            return Some([None; 2]);
        }
        (Some(before), Some(after)) => before.key.cmp(&after.key),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
    };
    if order.is_le() {
        at_old.advance(old);
    }
    if order.is_ge() {
        at_new.advance(new);
    }
    Some([before.filter(|_| order.is_le()), after.filter(|_| order.is_ge())])
}

fn bound_of(row: &Row) -> Box<[u8]> {
    row.key.as_bytes().into()
}

/// The index of a key, or the one at which it belongs.
fn find(rows: &[Row], key: &Key) -> Result<usize, usize> {
    rows.binary_search_by(|row| row.key.cmp(key))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use drachma_protocol::model::{Key, KeyEntry, Value};
    use drachma_protocol::rng::Rng;

    use super::{PIECE, SortedKeys, UserNumber};

    /// Keys of a few parts, each of which has many.
    fn key(number: u64) -> Key {
        Key::new(format!("{}/{number:05}", number % 7)).expect("a key")
    }

    #[test]
    fn deleted_keys_leave_no_memory_behind() {
        let mut sorted = SortedKeys::default();
        for number in 0..4_000 {
            sorted.insert(&key(number), Value::default().into(), UserNumber::NONE);
        }
        for number in (0..4_000).filter(|number| number % 61 != 0) {
            sorted.remove(&key(number));
        }
        for (bound, piece) in &mut sorted.pieces {
            let rows = piece.make_mut();
            assert!(rows.capacity() <= 2 * rows.len());
            assert!(bound.is_empty() || **bound == *rows[0].key.as_bytes());
        }
    }

    #[test]
    fn sorted_keys_behave_like_a_map_and_frozen_copies_never_change() {
        for seed in 0..30 {
            let mut rng = Rng::new(seed);
            let (mut sorted, mut map): (SortedKeys, BTreeMap<Key, KeyEntry>) = Default::default();
            let mut snapshots = Vec::new();
            // Some seeds insert in order, others at random; all delete at the end.
            for step in 0..4000u64 {
                let removes = rng.chance(if step < 2500 { 20 } else { 80 });
                let at = key(if seed % 3 == 0 && !removes { step } else { rng.below(1500) });
                let value = KeyEntry::from(Value::from(step as i64));
                if removes {
                    assert_eq!(sorted.remove(&at).map(|(value, _)| value), map.remove(&at), "seed {seed}, step {step}");
                } else {
                    let before = sorted.insert(&at, value.clone(), UserNumber::NONE);
                    assert_eq!(before.map(|(value, _)| value), map.insert(at, value), "seed {seed}, step {step}");
                }
                let at = key(rng.below(1500));
                assert_eq!(sorted.get(&at), map.get(&at));
                if step % 50 == 0 {
                    assert!(sorted.from(Some(&at)).eq(map.range(&at..)), "seed {seed}, step {step}");
                }
                if step % 500 == 0 {
                    snapshots.push((sorted.freeze().collect::<Vec<_>>(), map.clone()));
                    assert!(sorted.from(None).eq(&map), "seed {seed}, step {step}");
                    assert!(map.last_key_value().is_none_or(|(last, _)| !sorted.ends_before(last)));
                }
            }
            for (pieces, map) in &snapshots {
                assert!(pieces.iter().all(|piece| (1..=PIECE).contains(&piece.len())));
                assert!(
                    pieces.iter().flat_map(|piece| piece.iter()).map(|row| (&row.key, &row.entry)).eq(map),
                    "seed {seed}"
                );
            }
        }
    }
}
