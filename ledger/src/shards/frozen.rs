//! The accounts as of one moment, for snapshots and scans.
//!
//! A frozen copy shares its chunks with the shard. Transfers between random accounts change every chunk within seconds,
//! long before a large snapshot is written, so copying each chunk would double the memory. Instead the shard *packs*
//! the frozen copy's chunk before the first change, and keeps the rows. A packed row has only the bytes that differ
//! from the row before.
//!
//! A reader gets the same accounts from either form, so no result depends on when a chunk is packed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use drachma_protocol::ids::ShardId;
use drachma_protocol::wire::codec::Encode;

use super::Shard;
use super::accounts::{self, AccountRow, CHUNK, WORDS};
use super::controls::ControlsTable;
use crate::digest::DigestSum;
use crate::section::SectionRows;

const WORD: usize = size_of::<u128>();

/// A chunk of a frozen copy.
#[derive(Clone)]
enum FrozenChunk {
    Shared(Arc<Vec<AccountRow>>),
    /// For each row: a byte with a bit for each word that differs from the row before; then, for each of those, the
    /// length and the lower bytes of the XOR.
    Packed(Arc<[u8]>),
}

impl FrozenChunk {
    fn packed(rows: &[AccountRow]) -> FrozenChunk {
        let mut bytes = [0; CHUNK * (1 + WORDS * (1 + WORD))];
        let mut end = 0;
        let mut before = [0; WORDS];
        for words in rows.iter().map(AccountRow::words) {
            let mask = end;
            end += 1;
            for at in (0..WORDS).filter(|at| words[*at] != before[*at]) {
                let change = words[at] ^ before[at];
                let len = WORD - change.leading_zeros() as usize / 8;
                bytes[mask] |= 1 << at;
                bytes[end] = len as u8;
                // A copy of fixed length is faster. The surplus is zeros, which the next bytes replace.
                bytes[end + 1..][..WORD].copy_from_slice(&change.to_le_bytes());
                end += 1 + len;
            }
            before = words;
        }
        FrozenChunk::Packed(bytes[..end].into())
    }

    fn into_rows(self) -> Arc<Vec<AccountRow>> {
        let bytes = match self {
            FrozenChunk::Shared(rows) => return rows,
            FrozenChunk::Packed(bytes) => bytes,
        };
        let mut rows = Vec::with_capacity(CHUNK);
        let mut words = [0; WORDS];
        let mut end = 0;
        while let Some(mask) = bytes.get(end) {
            end += 1;
            for at in (0..WORDS).filter(|at| (mask >> at) & 1 == 1) {
                let len = usize::from(bytes[end]);
                let change = bytes[end + 1..][..len].iter().rfold(0, |word, byte| (word << 8) | u128::from(*byte));
                words[at] ^= change;
                end += 1 + len;
            }
            rows.push(AccountRow::from_words(words));
        }
        Arc::new(rows)
    }
}

/// The chunks of a shard's frozen copy.
type Chunks = Mutex<Vec<FrozenChunk>>;

fn lock(chunks: &Chunks) -> MutexGuard<'_, Vec<FrozenChunk>> {
    chunks.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The frozen copies that may share a shard's chunks.
#[derive(Clone, Default)]
pub(super) struct FrozenCopies(Vec<Weak<Chunks>>);

impl FrozenCopies {
    /// Packs the chunk with the row at `position` in all copies, so that the shard can change its own in place.
    #[cold]
    pub(super) fn pack(&self, position: usize) {
        for chunks in self.0.iter().filter_map(Weak::upgrade) {
            // Never wait for the snapshot thread, which has a low priority. The shard then copies this one chunk.
            let Ok(mut chunks) = chunks.try_lock() else { continue };
            let Some(form) = chunks.get_mut(position / CHUNK) else { continue };
            if let FrozenChunk::Shared(rows) = form {
                *form = FrozenChunk::packed(rows);
            }
        }
    }
}

/// The frozen copy of a shard's accounts. Clones share the chunks, so each counts those that it has not removed.
#[derive(Clone)]
struct FrozenShard {
    shard: ShardId,
    chunks: Arc<Chunks>,
    len: usize,
    controls: ControlsTable,
}

impl FrozenShard {
    fn of(id: ShardId, shard: &mut Shard) -> FrozenShard {
        let forms: Vec<FrozenChunk> = shard.accounts.freeze().into_chunks().map(FrozenChunk::Shared).collect();
        let len = forms.len();
        let chunks = Arc::new(Mutex::new(forms));
        shard.frozen_copies.0.retain(|copy| copy.strong_count() > 0);
        shard.frozen_copies.0.push(Arc::downgrade(&chunks));
        FrozenShard { shard: id, chunks, len, controls: shard.controls.clone() }
    }

    fn rows(&self, chunk: usize) -> Arc<Vec<AccountRow>> {
        // A statement of its own, so that the lock is free while the rows are unpacked.
        let form = lock(&self.chunks)[chunk].clone();
        form.into_rows()
    }
}

/// The accounts in a snapshot. Only the replicated fields of its rows are valid: not `busy`, `is_updated` and
/// `version`.
#[derive(Clone)]
pub(crate) struct AccountsSnapshot(Vec<FrozenShard>);

/// Consecutive accounts of one shard.
pub(crate) struct AccountsChunk {
    pub(crate) shard: ShardId,
    /// The position of the first account in its shard.
    pub(crate) first: usize,
    pub(crate) rows: Arc<Vec<AccountRow>>,
    /// Those of the whole shard, by position.
    pub(crate) controls: ControlsTable,
}

impl AccountsSnapshot {
    pub(super) fn new(shards: &mut [Option<Shard>]) -> AccountsSnapshot {
        let parts =
            shards.iter_mut().zip(0..).filter_map(|(shard, id)| Some(FrozenShard::of(ShardId(id), shard.as_mut()?)));
        AccountsSnapshot(parts.collect())
    }

    /// Removes and returns the last chunk of accounts.
    pub(crate) fn pop(&mut self) -> Option<AccountsChunk> {
        while self.0.pop_if(|part| part.len == 0).is_some() {}
        let part = self.0.last_mut()?;
        part.len -= 1;
        let rows = part.rows(part.len);
        if Arc::strong_count(&part.chunks) == 1 {
            lock(&part.chunks).truncate(part.len);
        }
        Some(AccountsChunk { shard: part.shard, first: part.len * CHUNK, rows, controls: part.controls.clone() })
    }
}

/// An item is a whole chunk, because packed rows can only be read in order. It is encoded as its
/// [rows](super::accounts::SnapshotRow), one after the other.
impl SectionRows for AccountsSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        self.0[part].len
    }

    fn encode(&self, part: usize, chunk: usize, out: &mut Vec<u8>) {
        let part = &self.0[part];
        for (row, position) in part.rows(chunk).iter().zip(chunk * CHUNK..) {
            let (account, status) = part.controls.stored(position, row);
            (part.shard, account, status).encode(out);
        }
    }

    fn digest(&self, part: usize, chunk: usize, sum: &mut DigestSum) {
        let part = &self.0[part];
        for (row, position) in part.rows(chunk).iter().zip(chunk * CHUNK..) {
            accounts::digest(part.shard, position as u32, &part.controls.stored(position, row), sum);
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, Slot};
    use drachma_protocol::model::{Account, AccountControls, Flags};
    use drachma_protocol::rng::Rng;

    use super::super::AccountRef;
    use super::super::accounts::{Residence, row_mut};
    use super::*;
    use crate::history::row_owners::OwnershipPeriod;

    /// Three chunks, the last one not full.
    const ROWS: usize = 2 * CHUNK + 5;

    type Content = (Account, bool, Residence);

    fn content(row: &AccountRow) -> Content {
        (row.account(AccountControls::default()), row.has_posted, row.residence)
    }

    /// A row whose numbers have any length.
    fn random(rng: &mut Rng) -> AccountRow {
        let mut number = || {
            let bits = (u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64());
            bits.checked_shr(rng.below(160) as u32).unwrap_or(0)
        };
        let account = Account {
            id: AccountId(number()),
            ledger: number() as u32,
            code: number() as u16,
            flags: Flags::from_bits(number() as u8 % 16),
            user_data_128: number(),
            user_data_64: number() as u64,
            user_data_32: number() as u32,
            debits_pending: number(),
            debits_posted: number(),
            credits_pending: number(),
            credits_posted: number(),
            controls: AccountControls::default(),
        };
        let mut row = AccountRow::new(account, Slot(0));
        row.has_posted = rng.chance(50);
        row.residence = [Residence::Native, Residence::MovedIn, Residence::Departed][rng.below(3) as usize];
        row
    }

    fn shards(rng: &mut Rng) -> [Option<Shard>; 1] {
        let mut shard = Shard::new(1, OwnershipPeriod::default());
        for position in 0..ROWS {
            assert_eq!(shard.accounts.push(random(rng)), position);
        }
        [Some(shard)]
    }

    fn change(shards: &mut [Option<Shard>], position: usize) -> &mut AccountRow {
        row_mut(shards, AccountRef { shard: ShardId(0), position: position as u32 })
    }

    fn live(shards: &[Option<Shard>]) -> Vec<Content> {
        shards.iter().flatten().flat_map(|shard| shard.accounts.from(0)).map(content).collect()
    }

    fn drain(mut copy: AccountsSnapshot) -> Vec<Content> {
        let chunks: Vec<_> = std::iter::from_fn(|| copy.pop()).collect();
        assert!(chunks.iter().map(|chunk| chunk.first).eq([2 * CHUNK, CHUNK, 0]));
        chunks.iter().rev().flat_map(|chunk| chunk.rows.iter().map(content)).collect()
    }

    #[test]
    fn frozen_copies_and_their_clones_keep_their_accounts_while_the_shard_changes() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut shards = shards(&mut rng);
            let mut copies = Vec::new();
            for _ in 0..4 {
                copies.push((AccountsSnapshot::new(&mut shards), live(&shards)));
                for _ in 0..rng.below(4) {
                    let row = random(&mut rng);
                    *change(&mut shards, rng.below(ROWS as u64) as usize) = row;
                }
            }
            for (copy, expected) in copies {
                assert_eq!(drain(copy.clone()), expected, "seed {seed}");
                change(&mut shards, 0).has_posted ^= true;
                assert_eq!(drain(copy), expected, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_change_copies_no_rows_unless_a_reader_is_in_the_way() {
        let mut shards = shards(&mut Rng::new(1));
        let addresses = [0, CHUNK].map(|position| std::ptr::from_ref(change(&mut shards, position)));
        let copy = AccountsSnapshot::new(&mut shards);
        let expected = live(&shards);
        assert!(std::ptr::eq(change(&mut shards, 0), addresses[0]));
        let reader = lock(&copy.0[0].chunks);
        change(&mut shards, CHUNK).has_posted ^= true;
        assert!(!std::ptr::eq(change(&mut shards, CHUNK), addresses[1]));
        assert!(matches!(reader[..], [FrozenChunk::Packed(_), FrozenChunk::Shared(_), FrozenChunk::Shared(_)]));
        drop(reader);
        assert_eq!(drain(copy), expected);
    }

    #[test]
    fn similar_rows_take_a_few_bytes_and_opposite_ones_fit() {
        let size = |rows: &[AccountRow]| match FrozenChunk::packed(rows) {
            FrozenChunk::Packed(bytes) => bytes.len() / CHUNK,
            FrozenChunk::Shared(_) => usize::MAX,
        };
        let similar = |at: u128| {
            let id = AccountId(5_000_000 + 61 * at);
            let debits_posted = 999 * at;
            let credits_posted = (1 << 50) + 777 * at;
            AccountRow::new(Account { id, ledger: 1, debits_posted, credits_posted, ..Account::default() }, Slot(0))
        };
        assert!(size(&(0..CHUNK as u128).map(similar).collect::<Vec<_>>()) <= 10);
        let opposite = |at: usize| {
            let mut words = [if at.is_multiple_of(2) { u128::MAX } else { 0 }; WORDS];
            words[WORDS - 1] = 0;
            AccountRow::from_words(words)
        };
        assert!(size(&(0..CHUNK).map(opposite).collect::<Vec<_>>()) < size_of::<AccountRow>());
    }
}
