//! Snapshots of the ledger, as a replica that has fallen behind receives them from another one.

use drachma_ledger::Ledger;
use drachma_ledger::snapshot::{SnapshotDecodeError, SnapshotDecoder};
use drachma_protocol::ids::{Ballot, ReplicaId};
use drachma_protocol::message::command::{Entry, EntryContent, FORMAT, LeaderStart};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::{Decode, Encode, Reader, encode_array_len, encode_bin, to_vec};
use xxhash_rust::xxh3::Xxh3;

use crate::input::FuzzInput;
use crate::ledger::apply;
use crate::values::genesis;
use crate::{Checked, with_peak_memory};

/// Maximum number of entries before the snapshot, so that a run takes milliseconds.
const ENTRIES: u8 = 40;

/// Loads the snapshot of a random state and continues as with the original ledger. Then its chunks are changed, with
/// their old checksums or new ones: that causes neither a panic nor disproportionate memory use, and every loaded state
/// has the expected digest.
pub fn ledger_snapshot(data: &[u8]) -> Checked {
    let mut draw = FuzzInput::new(data);
    let mut ledger = Ledger::with_parts(1, &genesis(), 1);
    let mut leader = Ballot { round: 1, replica: ReplicaId(1) };
    let first = EntryContent::LeaderStart(LeaderStart {
        ballot: leader,
        members: Some(Vec::new()),
        capacity: drachma_protocol::message::command::Capacity::default(),
    });
    apply(&mut ledger, &to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content: first }), usize::MAX);
    let mut step = |draw: &mut FuzzInput<'_>| {
        let mut entry = draw.entry(leader);
        if let EntryContent::LeaderStart(start) = &mut entry.content {
            leader.round += 1;
            start.ballot = leader;
        }
        to_vec(&entry)
    };
    for _ in 0..draw.below(ENTRIES) {
        apply(&mut ledger, &step(&mut draw), usize::MAX);
    }
    let snapshot = ledger.snapshot();
    assert_eq!(snapshot.digest(), ledger.view().totals().digest, "a snapshot has the digest of its ledger");
    let mut encoder = snapshot.encoder();
    let chunks: Vec<Vec<u8>> = std::iter::from_fn(|| encoder.next_chunk()).collect();
    let digest = ledger.view().totals().digest;
    let mut loaded = load(&chunks).expect("a snapshot can be loaded");
    assert_eq!(loaded.view().totals(), ledger.view().totals(), "the loaded state is equal");

    // Both ledgers must react to further entries in the same way.
    for _ in 0..draw.below(8) {
        let entry = step(&mut draw);
        assert_eq!(
            apply(&mut loaded, &entry, 1),
            apply(&mut ledger, &entry, usize::MAX),
            "it continues in the same way"
        );
        assert_eq!(loaded.view().totals(), ledger.view().totals(), "it continues in the same way");
    }

    // A damaged snapshot is either refused or loads the original state.
    let (changed, size) = corrupt(&mut draw, chunks);
    let (result, memory) = with_peak_memory(|| load(&changed));
    // The first row of a table allocates memory for thousands; a row also has index entries.
    assert!(memory < (4 << 20) + 400 * size, "{memory} bytes of memory for {size} bytes");
    if let Ok(other) = result {
        assert_eq!(other.view().totals().digest, digest, "the loaded state is the original one");
    }
    Checked::Fully
}

fn load(chunks: &[Vec<u8>]) -> Result<Ledger, SnapshotDecodeError> {
    let mut loader = SnapshotDecoder::with_parts(2, &genesis(), 1);
    chunks.iter().try_for_each(|chunk| loader.push(chunk))?;
    loader.finish()
}

/// Changes the rows of some chunks, or the order of the chunks, with or without new checksums.
fn corrupt(draw: &mut FuzzInput<'_>, mut chunks: Vec<Vec<u8>>) -> (Vec<Vec<u8>>, usize) {
    for _ in 0..draw.below(4) {
        let index = usize::from(draw.byte()) % chunks.len();
        let other = usize::from(draw.byte()) % chunks.len();
        match draw.below(8) {
            0 => chunks.swap(index, other),
            1 => chunks.insert(index, chunks[other].clone()),
            2 if chunks.len() > 1 => drop(chunks.remove(index)),
            _ => {
                let Some((number, section, rows)) = parse(&chunks[index]) else { continue };
                let mut rows = rows.to_vec();
                let at = draw.number() as usize % (rows.len() + 1);
                let until = rows.len().min(at + usize::from(draw.below(4)));
                let new = draw.bytes();
                rows.splice(at..until, new);
                chunks[index] = sealed(number, section, 0, &rows).0;
            }
        }
    }
    // Usually recompute the chain of checksums, so that the damage reaches the row decoders.
    if !draw.once_in(8) {
        let mut before = 0;
        for chunk in &mut chunks {
            let Some((number, section, rows)) = parse(chunk) else { continue };
            (*chunk, before) = sealed(number, section, before, rows);
        }
    }
    let size = chunks.iter().map(Vec::len).sum();
    (chunks, size)
}

/// Returns a chunk's number, section and rows, and skips its checksum.
fn parse(chunk: &[u8]) -> Option<(u32, u64, &[u8])> {
    let mut reader = Reader::new(chunk);
    reader.array_of(4).ok()?;
    let number = u32::decode(&mut reader).ok()?;
    let section = reader.uint().ok()?;
    reader.uint().ok()?;
    Some((number, section, reader.bin().ok()?))
}

/// Encodes a chunk, and returns it with its checksum. `before` is the checksum of the previous chunk.
fn sealed(number: u32, section: u64, before: u64, rows: &[u8]) -> (Vec<u8>, u64) {
    let mut hash = Xxh3::with_seed(before);
    hash.update(&to_vec(&(number, section)));
    hash.update(rows);
    let checksum = hash.digest();
    let mut out = Vec::new();
    encode_array_len(&mut out, 4);
    number.encode(&mut out);
    section.encode(&mut out);
    checksum.encode(&mut out);
    encode_bin(&mut out, rows);
    (out, checksum)
}
