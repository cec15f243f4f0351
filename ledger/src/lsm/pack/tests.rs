//! Tests that packing is exact and frozen, and that a page which unpacks wrongly is a hole.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{to_vec, wire_struct};

use super::super::attribute_index::Indexed;
use super::super::file::{PagedFile, is_whole, make_page_unpack_wrongly};
use super::super::repair::CopyOutcome;
use super::super::row_log::{ROWS_PER_PAGE, RowLog, encode_page};
use super::super::{MemoryDevice, MemoryFile, RowFile, Unreadable, catch_holes};
use super::*;

fn page_of(row: impl FnMut(u64) -> Vec<u8>) -> Vec<u8> {
    let rows: Vec<Vec<u8>> = (0..ROWS_PER_PAGE as u64).map(row).collect();
    let mut page = Vec::new();
    encode_page(rows.iter().map(Vec::as_slice), &mut page);
    page
}

fn packed(page: &[u8], packing: Packing) -> Vec<u8> {
    let mut out = Vec::new();
    pack(page, packing, &mut out);
    out
}

fn random_bytes(len: u64, rng: &mut Rng) -> Vec<u8> {
    (0..len).map(|_| rng.next_u64() as u8).collect()
}

/// Inserts, removes or changes a byte.
fn change(bytes: &mut Vec<u8>, rng: &mut Rng) {
    let at = rng.below(bytes.len() as u64 + 1) as usize;
    match rng.below(3) {
        0 if at < bytes.len() => drop(bytes.remove(at)),
        1 if at < bytes.len() => bytes[at] ^= 1 << rng.below(8),
        _ => bytes.insert(at, rng.next_u64() as u8),
    }
}

/// A row with the kinds of fields that postings and records have.
fn random_row(position: u64, rng: &mut Rng) -> Vec<u8> {
    let txn = TxnId { id: TransferId(rng.next_u128()), first: AccountId(u128::MAX - u128::from(rng.below(64))) };
    let hex = format!("{:032x}", rng.next_u128());
    let uuid = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
    let text = format!("customer:{}", rng.next_u128() >> rng.below(128));
    let amounts: Vec<u64> = (0..rng.below(3)).map(|_| rng.next_u64() >> rng.below(64)).collect();
    let note = Bytes::from(to_vec(&(uuid, text, amounts)));
    to_vec(&(txn.posting_id(rng.below(6) as usize), (note, position, 1_000 - position), txn))
}

fn random_entries(rng: &mut Rng) -> Vec<u8> {
    let mask = if rng.chance(50) { u64::MAX } else { 0x0300_003f_0000_3fff };
    let mut entries: Vec<u64> = (0..rng.below(513)).map(|_| rng.next_u64() & mask).collect();
    entries.sort_unstable();
    entries.into_iter().flat_map(u64::to_be_bytes).collect()
}

#[test]
fn rows_of_any_bytes_are_stored_by_columns_and_unpacked_exactly() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let page = page_of(|position| {
            let mut row = random_row(position, &mut rng);
            match rng.below(64) * (seed % 4) {
                1 => row.truncate(rng.below(row.len() as u64) as usize),
                2 => row = random_bytes(rng.below(1_000), &mut rng),
                3..30 => change(&mut row, &mut rng),
                _ => {}
            }
            row
        });
        assert_eq!(columns::unpack(&columns::pack(&page).unwrap()).unwrap(), page, "seed {seed}");
    }
}

#[test]
fn rows_at_the_limits_are_stored_by_columns() {
    let nested = (0..300).fold(vec![0x90; 40], |inner, _| to_vec(&[Bytes::from(inner)][..]));
    let pages = [
        page_of(|_| Vec::new()),
        page_of(|position| nested[..1_000 - position as usize].to_vec()),
        // More fields than a row may have, all of which differ.
        page_of(|position| vec![position as u8; 1_023]),
        page_of(|position| vec![0xa0; if position == 7 { u16::MAX.into() } else { 0 }]),
        // Numbers and texts with longer headers than they need.
        page_of(|position| vec![0xcd, 0, position as u8, 0xd9, position as u8 % 2, b'x']),
    ];
    for (case, page) in pages.into_iter().enumerate() {
        assert!(columns::unpack(&columns::pack(&page).unwrap()).unwrap() == page, "case {case}");
    }
}

#[test]
fn sorted_entries_are_stored_as_differences_and_unpacked_exactly() {
    for seed in 0..100 {
        let page = random_entries(&mut Rng::new(seed));
        assert_eq!(entries::unpack(&entries::pack(&page).unwrap()).unwrap(), page, "seed {seed}");
    }
}

#[test]
fn any_bytes_survive_any_packing() {
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let mut page = match seed % 4 {
            0 => page_of(|position| random_row(position, &mut rng)),
            1 => random_entries(&mut rng),
            2 => vec![0; 8 * rng.below(20_000) as usize],
            _ => random_bytes(rng.below(300), &mut rng),
        };
        for _ in 0..rng.below(3) {
            change(&mut page, &mut rng);
        }
        for packing in Packing::ALL {
            assert!(unpack(&packed(&page, packing)).unwrap() == page, "seed {seed}, {packing:?}");
        }
    }
}

#[test]
fn a_damaged_or_forged_page_gives_an_error_or_the_same_bytes() {
    let mut rng = Rng::new(1);
    let rows = page_of(|position| random_row(position, &mut rng));
    for (page, packing) in
        [(rows, Packing::Columns), (vector_rows(), Packing::Columns), (random_entries(&mut rng), Packing::Entries)]
    {
        let intact = packed(&page, packing);
        let rearranged = packing.apply(&page).unwrap();
        for round in 0..1_000 {
            let mut damaged = intact.clone();
            change(&mut damaged, &mut rng);
            // Valid LZ4 lets the change reach the steps and the entries.
            let mut forged = rearranged.clone();
            change(&mut forged, &mut rng);
            let forged = [&intact[..9], &compress_prepend_size(&forged)].concat();
            for bytes in [&damaged, &forged, &intact[..round % intact.len()]] {
                assert!(unpack(bytes).is_none_or(|again| again == page), "{packing:?}, round {round}");
            }
        }
    }
}

#[test]
fn a_small_forged_page_cannot_unpack_to_a_large_one() {
    let plain = [&[0; 9][..], &u32::MAX.to_le_bytes(), &[0; 100]].concat();
    assert_eq!(unpack(&plain), None);
    assert_eq!(entries::unpack(&[0; 4_097]), None);
    // A literal of 1,024 bytes in each row, and one step more than a row may have.
    let long_literal = [&[0; 64][..], &[0, 0x80, 8], &[7; 1_024]].concat();
    let many_steps = [&[0; 64][..], &[1, 0, 0, 0].repeat(257), &[0, 0]].concat();
    assert_eq!([long_literal, many_steps].map(|bytes| columns::unpack(&bytes)), [None, None]);
}

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Gaps, and four rows that need every coding and both kinds of list. Spelled out, so that no encoder can change them.
fn vector_rows() -> Vec<u8> {
    let rows = [
        "95c410533602c341622a79580ce9aaf8fb135505ce000186a0a26e3192c4101111111111111111111111111111118007",
        "95c410f68e81be6fe127095f9e1d5690b48108cd012cce000182b8a36e326692c410111111111111111111111111111111a507",
        "95c410f85ed345bbc2be1bfea5c16969b49103ce00011170ce00017ed1a46e61306292c410111111111111111111111111111111ca07",
        "95c410a7dba734565178768a1b22fa1396de9bcf0000010000000000ce00017ae8d9206e303030303030303030303030303030303030\
         3030303030303030303030303092c410111111111111111111111111111111ef07",
    ];
    page_of(|position| from_hex(if position % 16 == 3 { rows[position as usize / 16] } else { "c0c0" }))
}

/// Files outlive builds, so these vectors must never be changed. A better packer may write other bytes.
#[test]
fn stored_pages_unpack_to_the_same_bytes_forever() {
    let entries = [0x0000_0010_0000_0005, 0x0000_0010_0000_0105, 0x0000_0013_0000_0001, 0xabcd_ef1f_1234_5fff];
    let entries = entries.map(u64::to_be_bytes);
    for (stored, page) in [
        (
            "d9339b193763286500260000008f6120706167652c2008000560612070616765",
            &b"a page, a page, a page, a page, a page"[..],
        ),
        ("131d07541ad3684f0212000000f0030505008004f8bb01c3f7cdd702ffff452301", entries.as_flattened()),
        (
            "adb2ed8cfe0bb95c01b40000005a000000010001000f10001bf11202c0c00501950180a850000100010300050500276bfb00\
             0111ff000001ff0000000400f00a0300ffa08d0601cd0f020004040001020001021e02016e010109003a12fa0b82008a0000\
             011292c41011010090000180a5caef000107",
            &vector_rows(),
        ),
    ] {
        assert_eq!(unpack(&from_hex(stored)).as_deref(), Some(page));
    }
}

#[test]
fn the_ids_of_postings_take_no_space() {
    let size = |id: fn(TxnId, usize) -> TransferId| {
        let mut rng = Rng::new(1);
        let page = page_of(|position| {
            let txn = TxnId { id: TransferId(rng.next_u128()), first: AccountId(7) };
            to_vec(&(id(txn, position as usize), txn, 0u8))
        });
        packed(&page, Packing::Columns).len() / ROWS_PER_PAGE
    };
    assert_eq!([size(TxnId::posting_id), size(|txn, _| txn.posting_id(100))], [16, 32]);
}

#[test]
fn the_two_balance_rows_of_a_transfer_store_its_ids_once() {
    let page = page_of(|position| {
        let mut rng = Rng::new(position / 2);
        let [debit, credit, txn] = [(); 3].map(|()| rng.next_u128());
        let is_debit = position % 2 == 0;
        to_vec(&(if is_debit { (debit, credit) } else { (credit, debit) }, is_debit, txn))
    });
    let per_transfer = packed(&page, Packing::Columns).len() / (ROWS_PER_PAGE / 2);
    assert!(per_transfer < 3 * 16 + 5, "{per_transfer} bytes");
}

#[derive(Clone, Debug, PartialEq)]
struct Outcome {
    txn: TxnId,
}
wire_struct!(Outcome { txn });

impl Indexed for Outcome {
    type Attribute = u64;

    fn attributes(&self) -> impl Iterator<Item = u64> {
        std::iter::empty()
    }

    fn date(&self) -> Date {
        Date(0)
    }

    fn id(&self) -> Option<TxnId> {
        Some(self.txn)
    }
}

fn outcome(position: u64) -> Outcome {
    Outcome { txn: TxnId { id: TransferId(position.into()), first: AccountId(1) } }
}

/// A log whose first batch, of two pages, is in a file.
fn flushed_log() -> RowLog<Outcome> {
    let mut log = RowLog::new(1, 2);
    let mut device = MemoryDevice::default();
    for position in 0..200 {
        log.push(&outcome(position), position.into());
    }
    while let Some(task) = log.next_task() {
        task.execute(&mut device).unwrap();
        log.collect_finished();
    }
    log
}

/// The file of [`flushed_log`], in which the second page has its stored bytes right, but unpacks wrongly.
pub(crate) fn file_that_unpacks_wrongly() -> MemoryFile {
    let pages = flushed_log().stored.flushed[0].clone();
    let mut file = MemoryFile { number: pages.file().number(), bytes: vec![0; pages.bytes() as usize] };
    pages.file().read(0, &mut file.bytes);
    assert!(is_whole(&file));
    make_page_unpack_wrongly(&mut file, 1, pages.ends()[0] as usize..pages.ends()[1] as usize);
    file
}

#[test]
fn a_page_that_unpacks_wrongly_hides_no_outcome_and_is_repaired_from_a_peer() {
    let file: Arc<dyn RowFile> = Arc::new(file_that_unpacks_wrongly());
    assert!(!is_whole(&*file), "a new replica refuses a copy of it");
    let mut log = flushed_log();
    let read = log.snapshot().links.read(0, usize::MAX, &mut |_| Some(file.clone()), &mut Vec::new());
    assert_eq!(read, 64, "the rows of a snapshot end before it");

    log.stored.flushed.replace(0, Arc::new(PagedFile::open::<u64>(file).unwrap().0));
    let find = |log: &RowLog<Outcome>, position| catch_holes(|| log.find(outcome(position).txn, |_, _| true));
    assert_eq!([find(&log, 63), find(&log, 64)], [Ok(Some(outcome(63))), Err(Unreadable)]);

    let mut device = MemoryDevice::after(100);
    let (read, repair) = log.begin_repair(0);
    let (read_for_peer, copy) = flushed_log().stored().read_for_peer(64);
    for task in [read, read_for_peer] {
        task.execute(&mut device).unwrap();
    }
    let mut repair = repair.get().unwrap().clone().unwrap();
    let copy = copy.get().unwrap().clone().unwrap();
    assert_eq!(repair.chunks_with_holes(), [64]);
    assert_eq!(copy, [page_of(|row| to_vec(&outcome(64 + row)))], "the peer sends an unpacked page");
    assert_eq!(repair.offer(64, &copy, false), Some(CopyOutcome::Filled));
    let (write, pending) = repair.finish(&BTreeSet::new()).unwrap();
    write.execute(&mut device).unwrap();
    log.end_repair(pending);
    assert_eq!(find(&log, 64), Ok(Some(outcome(64))));
}
