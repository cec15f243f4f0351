//! Lists of keys in any range. Unlike a [`Scan`](super::Scan), a list takes no locks, and may span all groups.
//!
//! Each group returns a page of its own keys, and the client [merges](KeyPage::merge) them. The next page begins at a
//! key, so a list stays valid when shards move.

use bytes::Bytes;

use super::key::{KEY_LIMIT, Key};
use super::key_entry::KeyEntry;
use super::operation::SCAN_LIMIT;
use super::reply::ScanRows;
use crate::planted::planted;
use crate::wire::codec::wire_struct;

/// Requests a page of the keys in a range, in the order of their bytes. It omits the [reserved](Key::is_reserved) keys,
/// and those that the user may not read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeyList {
    /// The start of the range, inclusive; `None` for the first key.
    pub from: Option<Key>,
    /// The end of the range, exclusive; `None` for no end.
    pub to: Option<Key>,
    /// Maximum number of rows, from 1 to [`SCAN_LIMIT`]. A page of large values has fewer.
    pub limit: u32,
}
wire_struct!(KeyList { from, to, limit });

impl KeyList {
    /// The first page of the keys that begin with a prefix, which may be empty. `None` if the prefix is longer than any
    /// key.
    pub fn with_prefix(prefix: &[u8], limit: u32) -> Option<KeyList> {
        if prefix.len() > KEY_LIMIT {
            return None;
        }
        // The range ends at the first key after all with this prefix. No key follows a prefix of bytes 0xff alone.
        let mut end = prefix.to_vec();
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        Some(KeyList { from: Key::new(Bytes::copy_from_slice(prefix)), to: Key::new(end), limit })
    }

    /// Whether the range contains a key.
    pub fn covers(&self, key: &Key) -> bool {
        self.from.as_ref().is_none_or(|from| key >= from) && self.to.as_ref().is_none_or(|to| key < to)
    }

    /// The start of the range, if all its keys begin with the same [part](Key::part) and a `/`. One group then has them
    /// all, and each page is a snapshot.
    pub fn within_part(&self) -> Option<&Key> {
        let from = self.from.as_ref().filter(|from| from.part().len() < from.as_bytes().len())?;
        let to = self.to.as_ref()?.as_bytes();
        // The digit 0 is the byte after `/`.
        let is_within = to.strip_prefix(from.part()).is_some_and(|rest| rest.starts_with(b"/") || rest == b"0");
        is_within.then_some(from)
    }

    /// The number of rows at which a page ends.
    pub fn max_rows(&self) -> usize {
        self.limit.clamp(1, SCAN_LIMIT) as usize
    }
}

/// One group's page of a [`KeyList`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeyPage {
    pub found: ScanRows,
    /// The [checksum](crate::message::changes::ownership_checksum) of the shards that the group had.
    pub ownership_checksum: u64,
}
wire_struct!(KeyPage { found, ownership_checksum });

impl KeyPage {
    /// Merges the pages of a list: that of the owner if it is [within a part](KeyList::within_part), and otherwise
    /// those of all data groups. Returns `None` if they do not have each shard exactly once, because one was moving.
    /// Ask again then, with a newer map. `all_shards` is the [checksum of the
    /// layout](crate::message::changes::full_ownership_checksum).
    pub fn merge(list: &KeyList, pages: Vec<KeyPage>, all_shards: u64) -> Option<ScanRows> {
        let checksum = pages.iter().fold(0, |sum: u64, page| sum.wrapping_add(page.ownership_checksum));
        let is_complete = planted!(Bug::ListMissesShard => true, else checksum == all_shards);
        if list.within_part().is_none() && !is_complete {
            return None;
        }
        // Beyond the end of the shortest page, that group's keys are unknown.
        let end = pages.iter().filter_map(|page| page.found.next.clone()).min();
        let mut rows: Vec<(Key, KeyEntry)> = pages.into_iter().flat_map(|page| page.found.rows).collect();
        rows.retain(|(key, _)| end.as_ref().is_none_or(|end| key < end));
        rows.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        let mut merged = ScanRows::page(rows.iter().map(|(key, entry)| (key, entry)), list.max_rows());
        merged.next = merged.next.or(end);
        Some(merged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Value;

    fn key(bytes: &[u8]) -> Key {
        Key::new(bytes.to_vec()).unwrap()
    }

    #[test]
    fn the_range_of_a_prefix_has_exactly_the_keys_that_begin_with_it() {
        let bytes = [0, b'.', b'/', b'0', 0xfe, 0xff];
        let mut texts = vec![Vec::new()];
        for _ in 0..3 {
            let longer = texts.iter().flat_map(|text| bytes.map(|byte| [&text[..], &[byte]].concat()));
            texts = longer.chain([Vec::new()]).collect();
        }
        for prefix in &texts {
            let list = KeyList::with_prefix(prefix, 1).unwrap();
            assert_eq!(list.within_part().is_some(), prefix.contains(&b'/'), "{prefix:?}");
            for text in texts.iter().filter(|text| !text.is_empty()) {
                assert_eq!(list.covers(&key(text)), text.starts_with(prefix), "{prefix:?} and {text:?}");
            }
        }
        assert_eq!(KeyList::with_prefix(&[0; KEY_LIMIT + 1], 1), None);
    }

    #[test]
    fn a_merged_page_ends_where_the_shortest_does_and_needs_every_shard_once() {
        let page = |keys: &[u8], next: Option<u8>, ownership_checksum| {
            let rows = keys.iter().map(|byte| (key(&[*byte]), Value::default().into())).collect();
            KeyPage { found: ScanRows { rows, next: next.map(|byte| key(&[byte])) }, ownership_checksum }
        };
        let merged = |limit, checksum| {
            let pages = vec![page(b"ad", Some(b'e'), checksum), page(b"bf", None, 3)];
            KeyPage::merge(&KeyList::with_prefix(b"", limit).unwrap(), pages, 10)
        };
        assert_eq!(merged(9, 7), Some(page(b"abd", Some(b'e'), 0).found));
        assert_eq!(merged(2, 7), Some(page(b"ab", Some(b'd'), 0).found));
        assert_eq!(merged(9, 0), None);
    }
}
