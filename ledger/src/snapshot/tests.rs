//! Tests that a snapshot contains the whole state, and that the decoder refuses damaged or foreign ones.

mod story;

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, Epoch, GroupId, Slot, TxnId};
use drachma_protocol::message::command::{Cancel, Command, Entry, EntryContent, FORMAT};
use drachma_protocol::message::operator::{AccountsCall, KeysCall, PageCall};
use drachma_protocol::model::{Grant, Key, LIST_LIMIT, List, ListOf, Operation, Put, Transaction, VALUE_LIMIT, Value};
use drachma_protocol::rng::{Rng, test_rounds};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;

use super::encode::SnapshotChunk;
use super::{CHUNK_BYTES, CHUNK_LIMIT, LinkedRows, Snapshot, SnapshotDecodeError, SnapshotDecoder};
use crate::lsm::attribute_index::SEARCH_BUDGET;
use crate::lsm::file::reads;
use crate::lsm::{MemoryDevice, TaskPriority};
use crate::output::ApplyOutput;
use crate::testing::flushed_fixture;
use crate::tests::keys::{CrossGroupTxn, command, transaction_of};
use crate::tests::{G1, G2, LedgerFixture, genesis, move_money, transfers};
use crate::{Ledger, LedgerLimits};
use story::RandomHistory;

fn chunks(snapshot: Snapshot) -> Vec<Vec<u8>> {
    let mut encoder = snapshot.encoder();
    std::iter::from_fn(|| encoder.next_chunk()).collect()
}

fn load(limits: LedgerLimits, seed: u64, chunks: &[Vec<u8>]) -> Result<Ledger, SnapshotDecodeError> {
    let mut loader = SnapshotDecoder::with_parts(seed, &genesis(G1, limits), 8);
    chunks.iter().try_for_each(|chunk| loader.push(chunk))?;
    loader.finish()
}

/// Compares all queryable data of two ledgers, except for versions, which are not replicated.
fn assert_alike(one: &Ledger, two: &Ledger, what: &str) {
    assert_eq!(one.view().totals(), two.view().totals(), "{what}");
    assert_eq!(one.view().in_doubt_page(), two.view().in_doubt_page(), "{what}");
    assert_eq!(
        (one.view().coordinated(), one.view().in_doubt()),
        (two.view().coordinated(), two.view().in_doubt()),
        "{what}"
    );
    let accounts = AccountsCall { from: 0, limit: 8190, changed: false, reserved: true };
    assert_eq!(one.view().accounts_page(&accounts), two.view().accounts_page(&accounts), "{what}");
    let all = PageCall { from: 0, limit: 8190 };
    assert_eq!(one.view().posted_page(&all), two.view().posted_page(&all), "{what}");
    let keys = KeysCall { shard: drachma_protocol::ids::ShardId(0), from: None, limit: 8190 };
    assert_eq!(one.view().keys_page(&keys), two.view().keys_page(&keys), "{what}");
    assert_eq!(one.view().pending_transfers(), two.view().pending_transfers(), "{what}");
    for of in lists() {
        for newest in [false, true] {
            let list = List { of, newest, since: None, until: None, from: None, limit: LIST_LIMIT };
            let page = |ledger: &Ledger| ledger.view().list(&list, &Grant::UNRESTRICTED, &mut SEARCH_BUDGET.clone());
            assert_eq!(page(one), page(two), "{what}: {of:?}");
        }
    }
    assert_eq!(
        (one.time(), one.view().leader(), one.view().members()),
        (two.time(), two.view().leader(), two.view().members()),
        "{what}"
    );
    assert_eq!((one.view().map().epoch, one.view().next_expiry()), (two.view().map().epoch, two.view().next_expiry()));
}

/// Every list that a random history can contain.
fn lists() -> Vec<ListOf> {
    let accounts = [1, 2, 3, 11, 12, 13].into_iter().chain(101..=110).map(AccountId);
    let of_accounts =
        accounts.flat_map(|account| [ListOf::Account(account), ListOf::Pending(account), ListOf::Balances(account)]);
    let others = [ListOf::Code(1), ListOf::UserData64(1), ListOf::UserData64(2), ListOf::UserData32(1)];
    of_accounts.chain(others).collect()
}

fn apply(ledger: &mut Ledger, entry: &[u8], budget: usize) -> Vec<ApplyOutput> {
    let mut outputs = Vec::new();
    ledger.begin(ledger.applied(), entry.to_vec());
    while !ledger.apply(budget, &mut outputs) {}
    outputs
}

/// A snapshot must leave nothing out.
#[test]
fn a_loaded_ledger_behaves_like_the_original() {
    let limits = LedgerLimits { waiting: 20, in_doubt_per_group: 12 };
    let mut seen = story::Coverage::default();
    for seed in 0..test_rounds(150) {
        let mut story = RandomHistory::new(seed, limits);
        let mut rng = Rng::new(seed ^ 0xabcd);
        let mut copies: Vec<Ledger> = Vec::new();
        for step in 0..120 {
            let what = format!("seed {seed}, step {step}");
            let outputs = story.step();
            for copy in &mut copies {
                assert_eq!(apply(copy, story.last_entry(), 1 + rng.below(9) as usize), outputs, "{what}");
            }
            if rng.chance(8) {
                let snapshot = story.fixture.ledger.snapshot();
                assert_eq!(snapshot.digest(), story.fixture.ledger.view().totals().digest, "{what}");
                let bytes = chunks(snapshot);
                for copy in &mut copies {
                    assert_eq!(chunks(copy.snapshot()), bytes, "{what}: snapshots at one slot are equal");
                }
                let copy = load(limits, rng.next_u64(), &bytes).expect("a snapshot can be loaded");
                assert_alike(&copy, &story.fixture.ledger, &what);
                copies.truncate(1);
                copies.push(copy);
            }
        }
        for copy in &copies {
            assert_alike(copy, &story.fixture.ledger, &format!("seed {seed}"));
        }
        seen.add(&story);
    }
    seen.check();
}

#[test]
fn a_totals_scan_shows_the_moment_when_it_began() {
    for seed in 0..20 {
        let mut story = RandomHistory::new(seed, LedgerLimits::default());
        for _ in 0..30 {
            drop(story.step());
        }
        for _ in 0..20 {
            let totals = story.fixture.ledger.view().totals();
            let mut scan = story.fixture.ledger.scan_totals();
            let scanned = loop {
                match scan.step(3) {
                    Ok(scanned) => break scanned,
                    Err(rest) => scan = rest,
                }
                story.step();
            };
            assert_eq!(scanned, totals, "seed {seed}");
            assert_ne!(scanned, story.fixture.ledger.view().totals(), "seed {seed}: the ledger went on");
        }
    }
}

#[test]
fn linked_history_files_are_reopened_or_copied_row_by_row() {
    let (mut fixture, ids) = flushed_fixture();
    let ledger = &mut fixture.ledger;
    let snapshot = ledger.snapshot();
    let files: BTreeMap<u64, _> = snapshot.files().map(|file| (file.number(), file.clone())).collect();
    let digest = ledger.view().totals().digest;
    let chunks = chunks(snapshot);
    assert!(files.len() > 8, "{} files", files.len());
    for (seed, by_rows) in [(5, false), (6, true)] {
        let mut loader = SnapshotDecoder::with_parts(seed, &genesis(G1, LedgerLimits::default()), 1);
        let mut gathered = Vec::new();
        for chunk in &chunks {
            LinkedRows::gather(chunk, &mut gathered);
            loader.push(chunk).unwrap();
            if !by_rows {
                loader.open_linked(&mut |number| files.get(&number).cloned()).unwrap();
            }
            while let Some(at) = loader.next_missing_row() {
                assert!(by_rows && loader.clone().push(&chunks[2]).is_err(), "the next chunk has to wait");
                let rows =
                    LinkedRows::new(&gathered).unwrap().read(at, &mut |number| files.get(&number).cloned()).bytes;
                loader.push_rows(&rows).unwrap();
            }
        }
        let mut loaded = loader.finish().unwrap();
        assert_eq!(loaded.view().totals().digest, digest);
        assert_alike(&loaded, ledger, "loaded");
        for txn in &ids {
            assert!(
                loaded.view().outcome(*txn).is_some() && loaded.view().outcome(*txn) == ledger.view().outcome(*txn),
                "{txn}"
            );
        }
        assert_eq!(loaded.snapshot().files().count() > 0, !by_rows, "what was opened is linked again");
    }
}

/// Applies an entry with these commands, and returns how often it waited for pages. Applying must not read any page
/// itself.
fn apply_and_wait(fixture: &mut LedgerFixture, commands: Vec<Command>) -> usize {
    let content = EntryContent::Commands(commands);
    let entry = to_vec(&Entry { format: FORMAT, time: LogTime(fixture.time), date: Date(fixture.time), content });
    let ledger = &mut fixture.ledger;
    let mut outputs = Vec::new();
    let mut waits = 0;
    ledger.begin(ledger.applied(), entry);
    let before = reads();
    while !ledger.apply(64, &mut outputs) {
        if ledger.is_reading() {
            assert!(!ledger.apply(64, &mut outputs), "nothing continues before the pages are read");
            let task = ledger.next_task().expect("there is a task for reading them");
            assert_eq!(task.priority(), TaskPriority::Urgent);
            let Ok(()) = task.execute(&mut MemoryDevice::default());
            waits += 1;
        }
    }
    assert_eq!(reads(), before, "applying reads no page");
    waits
}

#[test]
fn an_entry_waits_for_pages_and_reads_none_itself() {
    let (mut fixture, _) = flushed_fixture();
    // First use the ids under account 3, where they are new. Then repeat them under account 1, where they exist.
    let again = |n: u128, debit| move_money(n * 77 % 1009, debit, 2, u128::from(!n.is_multiple_of(3)));
    for debit in [3, 1] {
        let posted = fixture.ledger.view().totals().posted;
        let waits =
            apply_and_wait(&mut fixture, vec![transfers(&(1..=400).map(|n| again(n, debit)).collect::<Vec<_>>())]);
        assert!(waits > 0 || debit == 3, "{waits} waits");
        assert_eq!(fixture.ledger.view().totals().posted == posted, debit == 1, "what is known is not posted again");
    }
}

#[test]
fn transactions_wait_for_the_pages_of_their_own_ids_and_of_those_within() {
    for within in [false, true] {
        let (mut fixture, ids) = flushed_fixture();
        let posted = fixture.ledger.view().totals().posted;
        let transaction = |(n, txn): (usize, &TxnId)| {
            let named = |id| Operation::Transfer(move_money(id, 1, 2, 1));
            let fresh = 10_000 + n as u128;
            if within { transaction_of(fresh, &[named(txn.id.0)]) } else { transaction_of(txn.id.0, &[named(fresh)]) }
        };
        let waits =
            apply_and_wait(&mut fixture, ids.iter().enumerate().map(transaction).map(|t| command(&t)).collect());
        assert!(waits > 0, "within: {within}");
        assert_eq!(fixture.ledger.view().totals().posted, posted, "what is known is not done again");
    }
    let (mut fixture, ids) = flushed_fixture();
    let begin_cross_group = |txn: &TxnId| {
        let operations = [move_money(txn.id.0, 1, 2, 1), move_money(0, 1, 11, 1)].map(Operation::Transfer);
        CrossGroupTxn::new(transaction_of(20_000 + txn.id.0, &operations), 1).begin()
    };
    let waits = apply_and_wait(&mut fixture, ids.iter().map(begin_cross_group).collect());
    assert!(waits > 0, "over groups");
    assert_eq!(fixture.ledger.view().totals().in_doubt, 0, "each has an id that is known");
}

#[test]
fn commands_of_one_entry_wait_for_their_pages_together() {
    let (mut fixture, ids) = flushed_fixture();
    let waits = apply_and_wait(
        &mut fixture,
        ids.iter().map(|&txn| Command::Cancel(Cancel { txn, by: Grant::UNRESTRICTED, name: None })).collect(),
    );
    assert!((1..=2 * ids.len() / 64 + 2).contains(&waits), "{waits} waits for {} ids", ids.len());
}

#[test]
fn a_replica_with_the_first_rows_fetches_only_the_rest() {
    let (fixture, ids) = flushed_fixture();
    let limits = LedgerLimits::default();
    let mut ledger = fixture.ledger;
    let files: BTreeMap<u64, _> = ledger.snapshot().files().map(|file| (file.number(), file.clone())).collect();
    let chunks = chunks(ledger.snapshot());
    let mut fetched_bytes = Vec::new();
    // With no rows, rows up to the middle of a file, and more rows than in files.
    for entries in 0..=fixture.log.len() {
        let mut known = Ledger::with_parts(4, &genesis(G1, limits), 1);
        for entry in &fixture.log[..entries] {
            drop(apply(&mut known, entry, 512));
        }
        let mut loader = SnapshotDecoder::with_parts(9, &genesis(G1, limits), 1);
        loader.reuse_rows(known.view().known_rows());
        let mut gathered = Vec::new();
        let mut rows = 0;
        for chunk in &chunks {
            LinkedRows::gather(chunk, &mut gathered);
            loader.push(chunk).unwrap();
            while let Some(at) = loader.next_missing_row() {
                let more =
                    LinkedRows::new(&gathered).unwrap().read(at, &mut |number| files.get(&number).cloned()).bytes;
                loader.push_rows(&more).unwrap();
                rows += more.len();
            }
        }
        let loaded = loader.finish().unwrap();
        assert_alike(&loaded, &ledger, &format!("after {entries} entries"));
        assert!(ids.iter().all(|txn| loaded.view().outcome(*txn) == ledger.view().outcome(*txn)));
        fetched_bytes.push(rows);
    }
    assert!(fetched_bytes.is_sorted_by(|more, less| more >= less) && fetched_bytes[0] > 0, "{fetched_bytes:?}");
    assert_eq!(fetched_bytes.last(), Some(&0), "it has all rows");
}

#[test]
fn a_snapshot_does_not_change_after_it_was_taken() {
    for seed in 0..40 {
        let mut story = RandomHistory::new(seed, LedgerLimits::default());
        for _ in 0..60 {
            drop(story.step());
        }
        let snapshot = story.fixture.ledger.snapshot();
        let slot = snapshot.slot();
        let digest = story.fixture.ledger.view().totals().digest;
        let before = chunks(snapshot.clone());
        let mut slow = snapshot.clone().encoder();
        let mut after = Vec::new();
        for _ in 0..60 {
            story.step();
            after.extend(slow.next_chunk());
        }
        after.extend(std::iter::from_fn(|| slow.next_chunk()));
        assert_eq!(after, before, "seed {seed}");
        assert_eq!((snapshot.slot(), snapshot.digest(), slow.digest()), (slot, digest, Some(digest)), "seed {seed}");
        assert_ne!(story.fixture.ledger.view().totals().digest, digest, "seed {seed}: the ledger went on");
    }
}

/// The snapshot of a random history, in many small chunks of all its sections.
fn sample() -> (LedgerLimits, Vec<Vec<u8>>) {
    let mut story = RandomHistory::new(4, LedgerLimits::default());
    for _ in 0..150 {
        drop(story.step());
    }
    (LedgerLimits::default(), chunks(story.fixture.ledger.snapshot()))
}

#[test]
fn a_chunk_that_is_damaged_is_refused_and_the_right_one_is_still_taken() {
    let (limits, chunks) = sample();
    let mut loader = SnapshotDecoder::with_parts(1, &genesis(G1, limits), 8);
    let mut rng = Rng::new(11);
    for chunk in &chunks {
        for _ in 0..200 {
            let mut bad = chunk.clone();
            if rng.chance(30) {
                bad.truncate(rng.below(bad.len() as u64) as usize);
            } else {
                let at = rng.below(bad.len() as u64) as usize;
                bad[at] ^= 1 << rng.below(8);
            }
            assert!(loader.push(&bad).is_err());
        }
        loader.push(chunk).expect("it is the next chunk");
    }
    loader.finish().expect("the snapshot is complete");
}

#[test]
fn a_chunk_left_out_doubled_or_out_of_place_is_refused() {
    let (limits, chunks) = sample();
    let of_another = {
        let snapshot = |seed| {
            let mut story = RandomHistory::new(seed, limits);
            for _ in 0..150 {
                drop(story.step());
            }
            super::tests::chunks(story.fixture.ledger.snapshot())
        };
        (5..).map(snapshot).find(|others| others.len() >= chunks.len()).expect("stories never end")
    };
    assert!(chunks.len() > 8, "there are {} chunks", chunks.len());
    for at in 0..chunks.len() {
        let mut left_out = chunks.clone();
        left_out.remove(at);
        assert!(load(limits, 1, &left_out).is_err(), "{at}");
        let mut doubled = chunks.clone();
        doubled.insert(at, chunks[at].clone());
        assert!(load(limits, 1, &doubled).is_err(), "{at}");
        let mut swapped = chunks.clone();
        swapped.swap(at, (at + 1) % chunks.len());
        assert!(load(limits, 1, &swapped).is_err(), "{at}");
        let mut mixed = chunks.clone();
        mixed[at] = of_another[at].clone();
        assert!(load(limits, 1, &mixed).is_err(), "{at}");
    }
    assert_eq!(load(limits, 1, &chunks[..chunks.len() - 1]).err(), Some(SnapshotDecodeError::Incomplete));
}

/// Changes rows and recomputes the checksums. Whatever loads then matches the digest at the end, and nothing panics.
#[test]
fn rows_that_were_changed_under_right_checksums_never_become_another_state() {
    let (limits, chunks) = sample();
    let digest = load(limits, 1, &chunks).expect("it is whole").view().totals().digest;
    let mut rng = Rng::new(12);
    let mut loaded = 0;
    let all = test_rounds(6000);
    for _ in 0..all {
        let target = rng.below(chunks.len() as u64) as usize;
        let mut before = 0;
        let mut forged = Vec::new();
        for (number, chunk) in chunks.iter().enumerate() {
            let chunk = SnapshotChunk::from_bytes(chunk).expect("the bytes are a chunk");
            let mut rows = chunk.rows.to_vec();
            if number == target {
                let at = rng.below(rows.len() as u64) as usize;
                match rng.below(4) {
                    0 => rows.truncate(at),
                    1 => rows[at] = rng.next_u64() as u8,
                    2 => rows[at] ^= 1 << rng.below(8),
                    _ => {
                        let again = rows[at..].to_vec();
                        rows.extend(again);
                    }
                }
            }
            let chunk = SnapshotChunk::new(chunk.number, chunk.section, before, &rows);
            before = chunk.checksum;
            forged.push(chunk.to_bytes());
        }
        if let Ok(ledger) = load(limits, 2, &forged) {
            assert_eq!(ledger.view().totals().digest, digest);
            loaded += 1;
        }
    }
    println!("{loaded} of {all} were loaded");
    assert!(loaded < all / 2, "most changes are noticed: {loaded}");
}

#[test]
fn snapshots_of_another_group_or_configuration_are_refused() {
    let (limits, chunks) = sample();
    let refused = |genesis: &crate::Genesis| SnapshotDecoder::new(1, genesis).push(&chunks[0]);
    assert_eq!(refused(&genesis(G1, limits)), Ok(()));
    assert_eq!(refused(&genesis(G2, limits)), Err(SnapshotDecodeError::Group { expected: G2, found: G1 }));
    let other = LedgerLimits { waiting: 7, ..limits };
    assert_eq!(refused(&genesis(G1, other)), Err(SnapshotDecodeError::ConfigMismatch("limits")));
    let mut other = genesis(G1, limits);
    other.map.owners[2] = GroupId(9);
    assert_eq!(refused(&other), Err(SnapshotDecodeError::ConfigMismatch("shards")));
    let mut other = genesis(G1, limits);
    other.map.epoch = Epoch(2);
    assert_eq!(refused(&other), Err(SnapshotDecodeError::ConfigMismatch("shards")));
    let mut loader = SnapshotDecoder::new(1, &genesis(G1, limits));
    assert_eq!(loader.push(&chunks[1]), Err(SnapshotDecodeError::Order { expected: 0, found: 1 }));
    assert_eq!(loader.finish().err(), Some(SnapshotDecodeError::Incomplete));
}

#[test]
fn chunks_stay_within_their_limit_however_large_the_rows() {
    let mut fixture = LedgerFixture::new(G1);
    let map = genesis(G1, LedgerLimits::default()).map;
    let keys = (0..).filter_map(|n: u32| Key::new(format!("k{n}"))).filter(|key| map.owner_of_key(key) == G1);
    // Large values, small ones, and a waiting transaction of 3 MiB.
    let put = |key: Key, bytes: usize| Operation::Put(Put::new(key, Value::new(vec![7; bytes]).expect("it fits")));
    let operations: Vec<Operation> = keys.take(12).map(|key| put(key, VALUE_LIMIT)).collect();
    let transaction = |id, operations: &[Operation]| {
        Transaction::new(drachma_protocol::ids::TransferId(id), Vec::new(), operations.to_vec())
    };
    story::run_transaction(&mut fixture, &transaction(1, &operations));
    let batch: Vec<_> = (0..8190).map(|id| move_money(10 + id, 1 + id % 2, 2 - id % 2, 1)).collect();
    fixture.run_one(transfers(&batch));
    let lock = story::begin_cross_group(2, vec![operations[0].clone(), story::put_elsewhere(&map)]);
    fixture.run_one(lock);
    story::run_transaction(&mut fixture, &transaction(3, &operations));
    assert_eq!((fixture.ledger.view().totals().in_doubt, fixture.ledger.view().totals().waiting), (1, 1));
    let chunks = chunks(fixture.ledger.snapshot());
    let sizes: Vec<usize> = chunks.iter().map(Vec::len).collect();
    assert!(sizes.iter().all(|size| *size <= CHUNK_LIMIT), "{sizes:?}");
    let full = sizes.iter().filter(|size| **size > CHUNK_BYTES).count();
    assert!(full >= 24, "{full} chunks are full: {sizes:?}");
    let loaded = load(LedgerLimits::default(), 5, &chunks).expect("it is whole");
    assert_eq!(loaded.view().totals(), fixture.ledger.view().totals());
    assert_eq!((loaded.applied(), Slot(sizes.len() as u64).0 > 24), (fixture.ledger.applied(), true));
    let mut loader = SnapshotDecoder::new(1, &genesis(G1, LedgerLimits::default()));
    assert!(matches!(loader.push(&vec![0x94; CHUNK_LIMIT + 1]), Err(SnapshotDecodeError::Chunk(_))));
}
