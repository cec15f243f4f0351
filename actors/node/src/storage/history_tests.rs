//! Tests the history with real files.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use drachma_ledger::Ledger;
use drachma_ledger::lsm::{StorageTask, Unreadable, catch_holes};
use drachma_ledger::snapshot::file::{self, LedgerSetup, SnapshotName, SnapshotReader};
use drachma_protocol::ids::{AccountId, Slot, TransferId, TxnId};
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Entry, EntryContent, FORMAT};
use drachma_protocol::model::{Grant, Outcome, Transfer};
use drachma_protocol::time::{Date, LogTime, Span};
use drachma_protocol::wire::codec::to_vec;

use super::files::{DataLayout, rows_file};
use super::map_tests::make_unreadable;
use super::snapshot_files::SnapshotFiles;
use super::snapshot_tests::genesis;
use super::tests::{CLUSTER, Directory, G1, Log, flip};
use super::{LogEvent, NodeStorage, StorageError};
use crate::testing::TIMEOUT;

const ACCOUNTS: u64 = 10;
/// Enough for three batches of a ledger with single-part tables.
const TRANSFERS: u128 = 200;

fn transfer(number: u128) -> Transfer {
    let account = |number: u128| AccountId(number % u128::from(ACCOUNTS) + 1);
    let debit = account(number);
    let credit = account(number + 1);
    // Scrambled, so that the transfers do not arrive in the order of their ids.
    let id = TransferId(number * 77 % 211 + 1);
    Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
}

/// The state after the transfers.
pub(super) fn ledger() -> Ledger {
    let mut ledger = Ledger::with_parts(3, &genesis(ACCOUNTS), 1);
    apply(&mut ledger, &(0..TRANSFERS).map(transfer).collect::<Vec<_>>());
    ledger
}

pub(super) fn apply(ledger: &mut Ledger, transfers: &[Transfer]) {
    let command = ClientCommand {
        kind: CommandKind::Transfers,
        deadline: Span::from_millis(1_000),
        epoch: genesis(ACCOUNTS).map.epoch,
        count: transfers.len() as u32,
        body: to_vec(&transfers.to_vec()).into(),
    };
    let content = EntryContent::Commands([Command::client(command, Grant::UNRESTRICTED)].into());
    ledger.begin(ledger.applied(), to_vec(&Entry { format: FORMAT, time: LogTime(1), date: Date(1), content }));
    while !ledger.apply(512, &mut Vec::new()) {}
}

/// Checks that every transfer is found, whether its row is in memory or in a file.
pub(super) fn check(ledger: &Ledger) {
    assert_eq!(u128::from(ledger.view().totals().posted), TRANSFERS);
    for transfer in (0..TRANSFERS).map(transfer) {
        assert_eq!(ledger.view().outcome(TxnId::from(&transfer)), Some(Outcome::Committed), "{:?}", transfer.id);
    }
    assert_eq!(ledger.view().outcome(TxnId { id: TransferId(9_999), first: AccountId(1) }), None);
}

impl Log {
    /// Runs all pending tasks, and returns their number.
    pub(super) fn run_task(&self, ledger: &mut Ledger) -> usize {
        let mut count = 0;
        while let Some(task) = ledger.next_task() {
            self.handle.run_task(G1, task);
            while !matches!(self.event(), LogEvent::TaskDone(G1)) {}
            ledger.collect_finished();
            count += 1;
        }
        count
    }
}

#[test]
fn flushed_history_is_read_from_files_that_are_deleted_with_the_ledger() {
    let directory = Directory::formatted();
    let log = Log::start(directory.open().unwrap());
    let mut ledger = ledger();
    assert_eq!(log.run_task(&mut ledger), 6, "three batches, and the ids of each");
    assert_eq!(directory.files("history").len(), 9, "rows, attributes and ids of each batch");
    check(&ledger);
    drop(ledger);
    log.handle.close();
    assert_eq!(directory.files("history"), [""; 0]);
}

#[test]
fn a_panic_while_decoding_ahead_is_left_to_the_replica() {
    let directory = Directory::formatted();
    let log = Log::start(directory.open().unwrap());
    let (began, has_begun) = std::sync::mpsc::channel();
    let fail = move |_: usize| {
        began.send(()).unwrap();
        panic!("this entry cannot be decoded");
    };
    log.handle.run_task(G1, StorageTask::decode(fail));
    has_begun.recv().unwrap();
    let mut ledger = ledger();
    assert_eq!(log.run_task(&mut ledger), 6, "the other threads go on");
    log.handle.close();
}

#[test]
fn closing_the_log_abandons_history_tasks_without_losing_rows() {
    let directory = Directory::formatted();
    let log = Log::start(directory.open().unwrap());
    let mut ledger = ledger();
    let task = ledger.next_task().unwrap();
    log.handle.run_task(G1, task.clone());
    log.handle.close();
    log.handle.run_task(G1, task);
    ledger.collect_finished();
    check(&ledger);
}

#[test]
fn startup_removes_the_history_files_of_the_previous_process() {
    let directory = Directory::formatted();
    let log = Log::start(directory.open().unwrap());
    let mut ledger = ledger();
    log.run_task(&mut ledger);
    log.handle.crash();
    fs::write(directory.0.join("history/notes"), "not ours").unwrap();
    assert!(directory.files("history").len() > 1);
    drop(directory.open().unwrap());
    assert_eq!(directory.files("history"), ["notes"]);
    // Works even though the ledger's own files are deleted.
    drop(ledger);
}

pub(super) fn load(directory: &Directory) -> Result<Ledger, StorageError> {
    let name = SnapshotName { cluster: CLUSTER, group: G1, slot: Slot(1) };
    super::load(&directory.0, name, LedgerSetup { seed: 9, genesis: &genesis(ACCOUNTS), parts: 1 }, FORMAT)
}

/// A node with a snapshot of G1 whose history is in files.
pub(super) fn with_snapshot(directory: &Directory) -> (Log, Ledger) {
    let mut log = Log::start(directory.open().unwrap());
    let mut ledger = ledger();
    log.run_task(&mut ledger);
    log.fill(G1, 0, 5);
    log.snapshot(G1, &mut ledger);
    (log, ledger)
}

/// Six files of rows and attributes, and three of ids.
pub(super) const LINKED: usize = 9;

#[test]
fn a_snapshot_links_files_that_are_opened_again_and_linked_by_the_next_one() {
    let directory = Directory::formatted();
    let (log, ledger) = with_snapshot(&directory);
    assert_eq!(directory.files("snapshots"), ["g1-1.history", "g1-1.snapshot"]);
    assert_eq!(directory.files("snapshots/g1-1.history"), directory.files("history"));
    // Another replica receives the rows, and creates as many files.
    let mut loader = SnapshotReader::new(Slot(1), 5, &genesis(ACCOUNTS), 1);
    let loaded = loop {
        let piece = log.piece(1, loader.offset()).expect("the piece exists");
        if let Some(ledger) = loader.push(&piece).unwrap() {
            break ledger;
        }
    };
    check(&loaded);
    assert_eq!((loaded.view().totals(), directory.files("history").len()), (ledger.view().totals(), LINKED));
    drop((ledger, loaded));
    log.handle.crash();

    // After a restart, the files come back from the snapshot's links.
    let opened = directory.open().unwrap();
    assert_eq!(directory.files("history"), [""; 0]);
    let mut ledger = load(&directory).unwrap();
    check(&ledger);
    assert_eq!(directory.files("history").len(), LINKED, "only the missing rows were read");
    let mut log = Log::start(opened);
    // A snapshot of the same slot replaces the existing one.
    log.snapshot(G1, &mut ledger);
    assert_eq!(directory.files("snapshots"), ["g1-1.history", "g1-1.snapshot"]);

    // Later snapshots link the same files, and the older snapshots are deleted in the background.
    for slot in [2, 3] {
        apply(&mut ledger, &[]);
        log.snapshot(G1, &mut ledger);
        assert_eq!(directory.files(&format!("snapshots/g1-{slot}.history")).len(), LINKED);
    }
    let end = std::time::Instant::now() + TIMEOUT;
    while directory.files("snapshots") != ["g1-3.history", "g1-3.snapshot"] {
        assert!(
            std::time::Instant::now() < end,
            "the files of older snapshots stay: {:?}",
            directory.files("snapshots")
        );
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    check(&ledger);
}

#[test]
fn a_snapshot_of_the_same_slot_frees_the_files_that_it_no_longer_links() {
    let directory = Directory::formatted();
    let (mut log, _old) = with_snapshot(&directory);
    // The same rows in other files, as after garbage collection.
    let mut rewritten = ledger();
    log.run_task(&mut rewritten);
    log.snapshot(G1, &mut rewritten);
    assert_eq!(directory.files("snapshots/g1-1.history").len(), LINKED);
    check(&load(&directory).unwrap());
}

#[test]
fn damaged_missing_and_unreadable_files_become_holes_and_are_linked_as_they_are() {
    let faults: [fn(&Path); 5] = [
        |path| flip(path, 20),
        |path| flip(path, fs::metadata(path).unwrap().len() - 1),
        |path| fs::File::options().write(true).open(path).unwrap().set_len(30).unwrap(),
        |path| fs::remove_file(path).unwrap(),
        make_unreadable,
    ];
    for (case, fault) in faults.into_iter().enumerate() {
        let directory = Directory::formatted();
        let (log, ledger) = with_snapshot(&directory);
        let files = ledger.files().layout();
        drop(ledger);
        log.handle.crash();
        let mut log = Log::start(directory.open().unwrap());
        fault(&directory.0.join("snapshots/g1-1.history").join(rows_file(files[0].layout.number)));
        let mut files = SnapshotFiles::new(DataLayout::new(&directory.0));
        assert_eq!(file::read(&mut files, G1, Slot(1), 1 << 63).unwrap(), None, "case {case}: a peer gets no rows");
        // The second round loads the snapshot that the first one wrote with the hole in it.
        for _ in 0..2 {
            let mut ledger = load(&directory).unwrap();
            let outcome = |number| catch_holes(|| ledger.view().outcome(TxnId::from(&transfer(number))));
            assert_eq!([outcome(0), outcome(64)], [Err(Unreadable), Ok(Some(Outcome::Committed))], "case {case}");
            assert_eq!(
                ledger.files().holes().into_iter().map(|(_, hole)| hole.rows).collect::<Vec<_>>(),
                vec![0..64; 1]
            );
            log.snapshot(G1, &mut ledger);
        }
    }
}

#[test]
fn deleted_history_files_are_restored_from_the_snapshots_links() {
    let directory = Directory::formatted();
    let (mut log, mut ledger) = with_snapshot(&directory);
    fs::remove_dir_all(directory.0.join("history")).unwrap();
    apply(&mut ledger, &[]);
    log.snapshot(G1, &mut ledger);
    assert_eq!(directory.files("snapshots/g1-2.history").len(), LINKED);
    check(&ledger);
}
