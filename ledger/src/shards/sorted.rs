//! A sorted key-value map, in copy-on-write pieces.
//!
//! Keys are in the order of their bytes if they have the same part before the first `/`. The parts are in the order of
//! their hashes: comparing two numbers costs less than reading two keys, which are somewhere in memory.
//!
//! A tree with shared inner nodes would copy the path from the root to the leaf at each write after a freeze, and count
//! references along the path at every write. Here only the pieces are shared, and a piece is reference-counted only
//! once it was shared. Freezing costs a few instructions per piece.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::model::{Key, Value};

use crate::collections::chunk::Chunk;
use crate::users::UserNumber;

/// Maximum number of rows in a piece.
pub(super) const PIECE: usize = 64;

#[derive(Clone)]
pub(crate) struct Row {
    hash: u64,
    pub(crate) key: Key,
    pub(crate) value: Value,
    /// The user who wrote it last.
    pub(crate) by: UserNumber,
}

/// Rows in order.
pub(crate) type Piece = Vec<Row>;

/// A value that can be ordered among the keys.
trait SortKey {
    /// The hash of a key's part, and the key.
    fn sort_key(&self) -> (u64, &[u8]);
}

impl SortKey for Row {
    fn sort_key(&self) -> (u64, &[u8]) {
        (self.hash, self.key.as_bytes())
    }
}

impl SortKey for (u64, &Key) {
    fn sort_key(&self) -> (u64, &[u8]) {
        (self.0, self.1.as_bytes())
    }
}

/// The lower bound of a piece's keys.
#[derive(Clone, Default)]
struct LowerBound {
    hash: u64,
    key: Bytes,
}

impl SortKey for LowerBound {
    fn sort_key(&self) -> (u64, &[u8]) {
        (self.hash, &self.key)
    }
}

impl<'a> Borrow<dyn SortKey + 'a> for LowerBound {
    fn borrow(&self) -> &(dyn SortKey + 'a) {
        self
    }
}

fn compare(left: &(impl SortKey + ?Sized), right: &(impl SortKey + ?Sized)) -> Ordering {
    left.sort_key().cmp(&right.sort_key())
}

macro_rules! ordered {
    ($($place:ty),+) => {$(
        impl Ord for $place {
            fn cmp(&self, other: &Self) -> Ordering {
                compare(self, other)
            }
        }

        impl PartialOrd for $place {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $place {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl Eq for $place {}
    )+};
}
ordered!(dyn SortKey + '_, LowerBound);

#[derive(Clone, Default)]
pub(crate) struct SortedKeys {
    // Indexed by the lower bound of each piece's keys. A key below all bounds starts a piece with the empty bound.
    pieces: BTreeMap<LowerBound, Chunk<Row>>,
}

impl SortedKeys {
    pub(crate) fn get(&self, key: &Key) -> Option<&Value> {
        self.row(key).map(|row| &row.value)
    }

    pub(super) fn row(&self, key: &Key) -> Option<&Row> {
        let hash = key.part_hash();
        let rows = self.piece_of((hash, key))?.1.rows();
        find(rows, (hash, key)).ok().map(|index| &rows[index])
    }

    /// Sets the value of a key, and returns the previous one with its user. Copies the key if it is new.
    pub(crate) fn insert(&mut self, key: &Key, value: Value, by: UserNumber) -> Option<(Value, UserNumber)> {
        let hash = key.part_hash();
        let Some((_, piece)) = self.piece_mut((hash, key)) else {
            self.pieces.insert(LowerBound::default(), Chunk::Owned(vec![Row { hash, key: key.detached(), value, by }]));
            return None;
        };
        let rows = piece.make_mut();
        let index = match find(rows, (hash, key)) {
            Ok(index) => {
                let row = &mut rows[index];
                return Some((std::mem::replace(&mut row.value, value), std::mem::replace(&mut row.by, by)));
            }
            Err(index) => index,
        };
        let row = Row { hash, key: key.detached(), value, by };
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

    /// Removes a key, and returns its value and user. Frees its memory, because no limit counts that any more.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<(Value, UserNumber)> {
        let hash = key.part_hash();
        let (bound, piece) = self.piece_mut((hash, key))?;
        let index = find(piece.rows(), (hash, key)).ok()?;
        let rows = piece.make_mut();
        let row = rows.remove(index);
        if rows.len() * 2 < rows.capacity() {
            rows.shrink_to(rows.len() * 3 / 2);
        }
        if rows.is_empty() || bound.key == key.as_bytes() {
            let new_bound = rows.first().map(bound_of);
            let old_bound = bound.clone();
            let piece = self.pieces.remove(&old_bound);
            self.pieces.extend(new_bound.zip(piece));
        }
        Some((row.value, row.by))
    }

    /// The rows from a key on, or all.
    pub(crate) fn from<'a>(&'a self, key: Option<&Key>) -> impl Iterator<Item = (&'a Key, &'a Value)> + use<'a> {
        let place = key.map(|key| (key.part_hash(), key));
        let bound = place.and_then(|place| self.piece_of(place));
        let bound = bound.map_or(Bound::Unbounded, |(bound, _)| Bound::Included(bound));
        let mut pieces = self.pieces.range::<LowerBound, _>((bound, Bound::Unbounded)).map(|(_, piece)| piece.rows());
        let first = pieces.next().unwrap_or_default();
        let start = place.map_or(0, |place| first.partition_point(|row| compare(row, &place).is_lt()));
        first[start..].iter().chain(pieces.flatten()).map(|row| (&row.key, &row.value))
    }

    /// Whether a key comes after all others.
    pub(crate) fn ends_before(&self, key: &Key) -> bool {
        let last = self.pieces.last_key_value().and_then(|(_, piece)| piece.rows().last());
        last.is_none_or(|last| compare(last, &(key.part_hash(), key)).is_lt())
    }

    /// Returns the current rows in pieces, which are shared.
    pub(crate) fn freeze(&mut self) -> impl Iterator<Item = Arc<Piece>> {
        self.pieces.values_mut().map(Chunk::share)
    }

    /// The piece that contains a key, or would, with its bound.
    fn piece_of(&self, place: (u64, &Key)) -> Option<(&LowerBound, &Chunk<Row>)> {
        let place: &dyn SortKey = &place;
        self.pieces.range::<dyn SortKey, _>((Bound::Unbounded, Bound::Included(place))).next_back()
    }

    /// As [`SortedKeys::piece_of`], for changing it.
    fn piece_mut(&mut self, place: (u64, &Key)) -> Option<(&LowerBound, &mut Chunk<Row>)> {
        let place: &dyn SortKey = &place;
        self.pieces.range_mut::<dyn SortKey, _>((Bound::Unbounded, Bound::Included(place))).next_back()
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
        (Some(before), Some(after)) => compare(before, after),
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

fn bound_of(row: &Row) -> LowerBound {
    LowerBound { hash: row.hash, key: Bytes::copy_from_slice(row.key.as_bytes()) }
}

/// The index of a key, or the one at which it belongs. Hashes are spread evenly, so an interpolation search starts only
/// a few rows off, and reads less memory than a binary search.
fn find(rows: &[Row], place: (u64, &Key)) -> Result<usize, usize> {
    let first = rows.first().map_or(0, |row| row.hash);
    let last = rows.last().map_or(0, |row| row.hash);
    if first == last {
        return rows.binary_search_by(|row| compare(row, &place));
    }

    let share = place.0.saturating_sub(first) as f64 / (last - first) as f64;
    let guess = ((rows.len() as f64 * share) as usize).min(rows.len() - 1);

    // Widen the range exponentially until it contains the key, then bisect it.
    let mut from = guess;
    let mut to = guess;
    let mut step = 2;
    while from > 0 && compare(&rows[from], &place).is_gt() {
        to = from;
        from = from.saturating_sub(step);
        step *= 2;
    }
    step = 2;
    while to < rows.len() && compare(&rows[to], &place).is_lt() {
        from = to;
        to += step;
        step *= 2;
    }
    let to = rows.len().min(to + 1);
    rows[from..to].binary_search_by(|row| compare(row, &place)).map(|at| from + at).map_err(|at| from + at)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use drachma_protocol::model::{Key, Value};
    use drachma_protocol::rng::Rng;

    use super::{PIECE, SortedKeys, UserNumber};

    /// Keys of a few parts, each of which has many.
    fn key(number: u64) -> Key {
        Key::new(format!("{}/{number:05}", number % 7)).expect("a key")
    }

    fn in_order(map: &BTreeMap<Key, Value>) -> Vec<(&Key, &Value)> {
        let mut rows: Vec<(&Key, &Value)> = map.iter().collect();
        rows.sort_by_key(|(key, _)| (key.part_hash(), *key));
        rows
    }

    #[test]
    fn deleted_keys_leave_no_memory_behind() {
        let mut sorted = SortedKeys::default();
        for number in 0..4_000 {
            sorted.insert(&key(number), Value::default(), UserNumber::NONE);
        }
        for number in (0..4_000).filter(|number| number % 61 != 0) {
            sorted.remove(&key(number));
        }
        for (bound, piece) in &mut sorted.pieces {
            let rows = piece.make_mut();
            assert!(rows.capacity() <= 2 * rows.len());
            assert!(bound.key.is_empty() || bound.key == rows[0].key.as_bytes());
        }
    }

    #[test]
    fn sorted_keys_behave_like_a_map_and_frozen_copies_never_change() {
        for seed in 0..30 {
            let mut rng = Rng::new(seed);
            let (mut sorted, mut map): (SortedKeys, BTreeMap<Key, Value>) = Default::default();
            let mut snapshots = Vec::new();
            // Some seeds insert in order, others at random; all delete at the end.
            for step in 0..4000u64 {
                let removes = rng.chance(if step < 2500 { 20 } else { 80 });
                let at = key(if seed % 3 == 0 && !removes { step } else { rng.below(1500) });
                let value = Value::from(step as i64);
                if removes {
                    assert_eq!(sorted.remove(&at).map(|(value, _)| value), map.remove(&at), "seed {seed}, step {step}");
                } else {
                    let before = sorted.insert(&at, value.clone(), UserNumber::NONE);
                    assert_eq!(before.map(|(value, _)| value), map.insert(at, value), "seed {seed}, step {step}");
                }
                let at = key(rng.below(1500));
                assert_eq!(sorted.get(&at), map.get(&at));
                if step % 50 == 0 {
                    let rest = in_order(&map)
                        .into_iter()
                        .skip_while(|(key, _)| (key.part_hash(), *key) < (at.part_hash(), &at));
                    assert!(sorted.from(Some(&at)).eq(rest), "seed {seed}, step {step}");
                }
                if step % 500 == 0 {
                    snapshots.push((sorted.freeze().collect::<Vec<_>>(), map.clone()));
                    assert!(sorted.from(None).eq(in_order(&map)), "seed {seed}, step {step}");
                    assert!(in_order(&map).last().is_none_or(|(last, _)| !sorted.ends_before(last)));
                }
            }
            for (pieces, map) in &snapshots {
                assert!(pieces.iter().all(|piece| (1..=PIECE).contains(&piece.len())));
                assert!(
                    pieces.iter().flat_map(|piece| piece.iter()).map(|row| (&row.key, &row.value)).eq(in_order(map)),
                    "seed {seed}"
                );
            }
        }
    }
}
