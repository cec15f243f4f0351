//! The names of a ledger's accounts in memory, for reports and sorted lists. They are not part of the replicated state.
//!
//! A table has the labels of the ledger's creation rows, in the order of their log, whether the rows count or not. A
//! name hashes to its account, so it stays true whatever moves, and an arriving account brings its row to the end of
//! the log.

use std::fmt;

use drachma_protocol::ids::AccountId;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::model::{Label, MAX_NAME_LENGTH, Transition};
use drachma_protocol::time::{Date, DateBasis};

use super::cursor::Positioned;
use crate::collections::index::HashIndex;
use crate::history::attribute::Attribute;
use crate::lsm::attribute_index::RowQuery;
use crate::lsm::catch_holes;
use crate::state::LedgerState;

/// The names in a chunk.
const CHUNK: usize = 256;
const _: () = assert!(CHUNK * MAX_NAME_LENGTH <= u16::MAX as usize);
/// The parts of the index. Each grows on its own, so no single step takes long.
const PARTS: usize = 256;
/// The bytes that a name takes besides its text: its entry, and two words of the index.
const OVERHEAD: usize = size_of::<(Hash, u16)>() + 2 * size_of::<u64>();
/// With a smaller budget, a search could end before its first row.
const MIN_ROW_BUDGET: usize = 128;

/// The lower 96 bits of a named account. The others are the same for all.
type Hash = [u8; 12];

fn hash(account: AccountId) -> Hash {
    let [_, _, _, _, hash @ ..] = account.0.to_be_bytes();
    hash
}

/// Consecutive names.
#[derive(Clone)]
pub(super) struct NameChunk {
    /// The position of the first one's row.
    pub(super) first: u64,
    text: String,
    entries: Vec<NameEntry>,
}

#[derive(Clone)]
struct NameEntry {
    /// Identifies the account.
    hash: Hash,
    /// The end of its name in the chunk's text.
    end: u16,
}

impl NameChunk {
    fn name(&self, at: usize) -> &str {
        let start = at.checked_sub(1).map_or(0, |before| self.entries[before].end);
        &self.text[usize::from(start)..usize::from(self.entries[at].end)]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, AccountId)> {
        let all = self.entries.iter().enumerate().map(|(at, entry)| (self.name(at), AccountId::named(entry.hash)));
        all.filter(|(name, _)| !name.is_empty())
    }
}

#[derive(Clone)]
pub struct AccountNameCache {
    ledger: u32,
    index: HashIndex<32>,
    chunks: Vec<NameChunk>,
    bytes: usize,
    /// The position of the first transition that is not read yet.
    next: u64,
}

impl AccountNameCache {
    /// An empty table. `seed` is for its index.
    pub fn new(ledger: u32, seed: u64) -> AccountNameCache {
        AccountNameCache { ledger, index: HashIndex::new(seed, PARTS), chunks: Vec::new(), bytes: 0, next: 0 }
    }

    /// About how much memory its names take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reads about `rows` more creations. Returns whether it has all names now.
    ///
    /// # Errors
    /// `Lagging` at a hole. The table is then unchanged: skipping a name would put its money on the wrong line of a
    /// report.
    pub(crate) fn load(&mut self, state: &LedgerState, rows: usize) -> Result<bool, RefusalReason> {
        let log = state.history.transitions();
        let wanted = RowQuery {
            attribute: Attribute::Creation,
            ledgers: Some(vec![self.ledger]),
            positions: self.next..log.len(),
            dates: Date(0)..=Date(u64::MAX),
            dated: DateBasis::Posted,
            newest_first: false,
            limit: usize::MAX,
        };
        let row = |position| Some(Positioned { position, row: log.at(position)? });
        let found = catch_holes(|| log.index().find(wanted, &mut rows.max(MIN_ROW_BUDGET), row))
            .map_err(|_| RefusalReason::Lagging)?;
        for Positioned { position, row } in found.rows {
            if let Transition::Created((new, label)) = &row.transition
                && new.id.is_named()
            {
                let name = if let Some(Label::Account { name, .. }) = label { name.as_str() } else { "" };
                self.push(position, hash(new.id), name);
            }
        }
        self.next = found.next.unwrap_or(log.len()).max(self.next);
        Ok(found.next.is_none())
    }

    fn push(&mut self, position: u64, hash: Hash, name: &str) {
        if self.chunks.last().is_none_or(|last| last.entries.len() == CHUNK) {
            self.chunks.push(NameChunk { first: position, text: String::new(), entries: Vec::new() });
        }
        let last = self.chunks.len() - 1;
        let chunk = &mut self.chunks[last];
        self.index.insert(&hash, (last * CHUNK + chunk.entries.len()) as u64);
        chunk.text.push_str(name);
        chunk.entries.push(NameEntry { hash, end: chunk.text.len() as u16 });
        if chunk.entries.len() == CHUNK {
            chunk.text.shrink_to_fit();
        }
        self.bytes += OVERHEAD + name.len();
    }

    /// The name of a named account; an empty one if a recovery by 0.3.0 has created the account again without knowing
    /// its name.
    pub(super) fn get(&self, account: AccountId) -> Option<&str> {
        let hash = hash(account);
        let place = |number: u64| (&self.chunks[number as usize / CHUNK], number as usize % CHUNK);
        let is_match = |number| {
            let (chunk, at) = place(number);
            chunk.entries[at].hash == hash
        };
        let (chunk, at) = place(self.index.find(&hash, is_match)?);
        Some(chunk.name(at))
    }

    /// The chunks with the names of all rows from a position on. Positions are the same on all replicas, but chunks are
    /// not, because garbage collection may have removed rows before they were loaded.
    pub(super) fn from(&self, position: u64) -> &[NameChunk] {
        &self.chunks[self.chunks.partition_point(|chunk| chunk.first <= position).saturating_sub(1)..]
    }
}

impl fmt::Debug for AccountNameCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").field("ledger", &self.ledger).field("next", &self.next).finish_non_exhaustive()
    }
}
