//! Restores the rows of one group into two fresh ones.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{ClusterId, ShardId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::client::Response;
use drachma_protocol::model::{
    AccountControls, Change, ChangeContent, ChangeFilter, Flags, Freeze, List, ListOf, Operation, Reply, Transition,
    Update,
};
use drachma_protocol::stream::{ChangeWindow, ReaderStep, StreamReader, StreamRequest};
use drachma_protocol::time::Timestamp;

use super::controls::{force, freeze, limit};
use super::keys::{key_of, pay, put, transaction_of};
use super::lists::{ALL, listed};
use super::moving::{S0, move_shard, move_to_busy_group};
use super::names::{found, name, named, record, run};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::backup::Replay;
use crate::lsm::{MemoryDevice, MemoryFile, RowFile};
use crate::restore::{
    GroupBuilder, RestoreError, RestoreFault, RestoreManifest, RestoreTarget, RestoredGroup, RowSplitter, UNFOUNDED,
    check_outcomes,
};
use crate::snapshot::file::{self, LedgerSetup, SnapshotDevice, SnapshotName};
use crate::snapshot::mirror::SnapshotCopy;
use crate::{LedgerQueryResult, RESTORED_SLOT};

const CUT: Timestamp = Timestamp(50_000);
/// A file has 128 rows.
const PARTS: usize = 2;
const OWNERS: [GroupId; 3] = [G1, G2, G2];

fn genesis_with(group: GroupId, owners: [GroupId; 3]) -> Genesis {
    let usual = genesis(group, LedgerLimits::default());
    Genesis { map: ShardMap::new(usual.map.layout.clone(), owners.to_vec()), ..usual }
}

fn old_cluster() -> [(LedgerFixture, Genesis); 1] {
    let genesis = genesis_with(G1, [G1; 3]);
    [(LedgerFixture::bootstrap(FORMAT, Ledger::new(7, &genesis)), genesis)]
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct DiskFull;

impl From<Infallible> for DiskFull {
    fn from(never: Infallible) -> DiskFull {
        match never {}
    }
}

/// The durable state of a run: finished snapshots, the files that they link, and the manifest.
#[derive(Clone, Default)]
struct Disk {
    snapshots: BTreeMap<(GroupId, Slot), Vec<u8>>,
    linked: BTreeMap<u64, MemoryFile>,
    manifest: Option<Bytes>,
    unfinished: Vec<u8>,
    /// The number of snapshots that it still has space for; `None` for any number.
    space: Option<usize>,
}

impl SnapshotDevice for Disk {
    type Error = DiskFull;

    fn begin_snapshot(&mut self, _: GroupId) -> Result<(), DiskFull> {
        self.unfinished.clear();
        Ok(())
    }

    fn link(&mut self, _: GroupId, _: Slot, file: &dyn RowFile) -> Result<u64, DiskFull> {
        let mut bytes = vec![0; file.size() as usize];
        file.read(0, &mut bytes);
        self.linked.insert(file.number(), MemoryFile { number: file.number(), bytes });
        Ok(0)
    }

    fn open_linked(&mut self, _: GroupId, _: Slot, number: u64) -> Result<Option<Arc<dyn RowFile>>, DiskFull> {
        Ok(self.linked.get(&number).map(|file| Arc::new(file.clone()) as Arc<dyn RowFile>))
    }

    fn append_snapshot(&mut self, _: GroupId, bytes: &[u8]) -> Result<(), DiskFull> {
        self.unfinished.extend_from_slice(bytes);
        Ok(())
    }

    fn finish_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), DiskFull> {
        if let Some(space) = &mut self.space {
            *space = space.checked_sub(1).ok_or(DiskFull)?;
        }
        self.snapshots.insert((group, slot), std::mem::take(&mut self.unfinished));
        Ok(())
    }

    fn read_snapshot(
        &mut self,
        (group, slot, _): (GroupId, Slot, SnapshotCopy),
        at: u64,
        into: &mut [u8],
    ) -> Result<usize, DiskFull> {
        let rest = self.snapshots.get(&(group, slot)).and_then(|bytes| bytes.get(at as usize..)).unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn record_damaged(&mut self, _: GroupId, _: Slot) {}
}

type Attempted<T> = Result<T, RestoreError<DiskFull>>;

#[derive(Clone)]
struct Machine {
    target: RestoreTarget,
    capacity: Capacity,
    today: Option<Date>,
    disk: Disk,
    files: MemoryDevice,
    seed: u64,
}

impl Machine {
    fn new(owners: [GroupId; 3], groups: &[GroupId]) -> Machine {
        let map = genesis_with(G1, owners).map;
        Machine {
            target: RestoreTarget { backup: 1, map, groups: groups.to_vec(), parts: PARTS },
            // One shard has more holds than this capacity, which must not stop a restore.
            capacity: Capacity { holds: 1, ..Capacity::default() },
            today: None,
            disk: Disk::default(),
            files: MemoryDevice::default(),
            seed: 0,
        }
    }

    fn genesis(&self, group: GroupId) -> Genesis {
        let map = self.target.map.clone();
        Genesis { map, ancestors: vec![(ClusterId(1), CUT)], ..genesis(group, LedgerLimits::default()) }
    }

    /// Continues to the end of `rows`, and takes a checkpoint there.
    fn standby(&mut self, rows: &[Change]) -> Attempted<(Vec<GroupBuilder>, Replay)> {
        let end = rows.last().unwrap().at.timestamp.next();
        let mut manifest = match self.disk.manifest.clone() {
            Some(bytes) => RestoreManifest::resume(bytes, &self.target, end)?,
            None => RestoreManifest::new(self.target.clone()),
        };
        let mut builders = Vec::new();
        for group in &self.target.groups {
            self.seed += 1;
            builders.push(GroupBuilder::open(&mut self.disk, &mut self.files, &manifest, *group, self.seed)?);
        }
        let layout = self.target.map.layout.clone();
        let mut books = Replay::new(&StreamOrigin { layout, accounts: 20, initial_balance: 10, ancestors: Vec::new() });
        let mut splitter = RowSplitter::new(&self.target);
        for transaction in rows.chunk_by(|one, next| (one.at, one.txn) == (next.at, next.txn)) {
            books.apply(transaction).unwrap();
            if transaction[0].at.timestamp >= manifest.end() {
                splitter.add(transaction, &books);
            }
        }
        let mut checkpoints = Vec::new();
        for (builder, rows) in builders.iter_mut().zip(splitter.take()) {
            if let Err(RestoreError::Fault(fault)) = builder.add(&mut self.files, rows) {
                return Err(fault.into());
            }
            checkpoints.push(builder.checkpoint(&mut self.disk, manifest.next_slot())?);
        }
        manifest.advance(checkpoints, end, Bytes::from_static(b"books"));
        self.disk.manifest = Some(manifest.to_bytes().into());
        Ok((builders, books))
    }

    fn restore(&mut self, rows: &[Change]) -> Attempted<Vec<RestoredGroup>> {
        let (builders, books) = self.standby(rows)?;
        let mut restored = Vec::new();
        for (mut builder, group) in builders.into_iter().zip(&self.target.groups) {
            if let Some(today) = self.today {
                builder.limit_date(today, &books);
            }
            let genesis = self.genesis(*group);
            restored.push(builder.finish(&mut self.disk, &mut self.files, &genesis, self.capacity, &books)?);
        }
        check_outcomes(&self.target, &books, &restored)?;
        Ok(restored)
    }

    /// Starts both restored groups, on nodes whose clocks are at 0.
    fn start(&mut self) -> [(LedgerFixture, Genesis); 2] {
        [G1, G2].map(|group| {
            let genesis = self.genesis(group);
            let name = SnapshotName { cluster: UNFOUNDED, group, slot: RESTORED_SLOT };
            let ledger = file::load(
                &mut self.disk,
                &mut self.files,
                name,
                LedgerSetup { seed: 5, genesis: &genesis, parts: PARTS },
                FORMAT,
            )
            .unwrap();
            (LedgerFixture::bootstrap(FORMAT, ledger), genesis)
        })
    }
}

fn restored(owners: [GroupId; 3], rows: &[Change]) -> [(LedgerFixture, Genesis); 2] {
    let mut machine = Machine::new(owners, &[G1, G2]);
    machine.restore(rows).unwrap();
    machine.start()
}

/// The only group of a cluster that is restored from the backup of another one, which has done `work`.
pub(super) fn restored_after(work: impl FnOnce(&mut LedgerFixture)) -> LedgerFixture {
    let mut old = old_cluster();
    work(&mut old[0].0);
    let [(g1, _), _] = restored([G1; 3], &read(&mut old, ChangeFilter::ALL).rows);
    g1
}

/// Transfers with scattered ids, within g1 and between both groups. Every fifth is rejected.
fn traffic(count: usize) -> Vec<Transfer> {
    let legs = [(1, 2, 1), (2, 3, 1), (3, 11, 1), (11, 1, 1), (4, 5, 99)].into_iter().cycle().take(count);
    let transfer =
        |(number, (debit, credit, amount)): (u128, _)| move_money(number * 7_919 % 10_007, debit, credit, amount);
    (1..).zip(legs).map(transfer).collect()
}

/// The changes that [`traffic`] makes: one for each transfer.
fn backup_of(count: usize) -> Vec<Change> {
    let mut old = old_cluster();
    for transfer in traffic(count) {
        old[0].0.transfer(transfer);
    }
    read(&mut old, ChangeFilter::ALL).rows
}

/// All changes below the cut.
fn read(groups: &mut [(LedgerFixture, Genesis)], filter: ChangeFilter) -> ChangeWindow {
    for (fixture, _) in groups.iter_mut() {
        fixture.time = 100;
        fixture.run([]);
    }
    let mut reader = StreamReader::new(&groups[0].1.map.layout, Timestamp(1), filter, 1 << 30);
    reader.stop_at(Some(CUT));
    let ids: Vec<_> = groups.iter().map(|(_, genesis)| genesis.group).collect();
    let answer = |(group, question): (GroupId, StreamRequest)| {
        let (fixture, genesis) = &groups[usize::from(group.0) - 1];
        let StreamRequest::Replica(call) = question else { panic!("all marks are beyond the cut") };
        Some(Response::Changes(fixture.ledger.changes(&call, &Grant::UNRESTRICTED, genesis, 10_000).unwrap()))
    };
    let mut step = reader.begin(&ids);
    let mut all = ChangeWindow::default();
    loop {
        step = match step {
            ReaderStep::Ask(questions) => reader.on_answers(questions.into_iter().map(answer).collect()).unwrap(),
            ReaderStep::Deliver(window) => {
                all.rows.extend(window.rows);
                all.trimmed = all.trimmed.max(window.trimmed);
                if window.until == CUT {
                    return all;
                }
                reader.begin(&ids)
            }
            _ => panic!("every shard is there"),
        };
    }
}

/// Whether an id of account 1 is a reversal whose amount is known.
fn is_reversal(fixture: &LedgerFixture, id: u128) -> bool {
    let read = Operation::Outcome(TxnId { id: TransferId(id), first: AccountId(1) });
    let LedgerQueryResult::Ready(found) = fixture.ledger.query(&[read], &Grant::UNRESTRICTED) else { panic!() };
    let Reply::Recorded(Some(record)) = &found[0].reply else { panic!("{id} has no outcome") };
    record.is_reversal && record.transfer.is_some()
}

#[test]
fn restored_reversals_keep_their_amounts_in_a_move_to_a_busy_group() {
    let mut old = old_cluster();
    let map = old[0].1.map.clone();
    let names = (0..).map(name).filter(|name| map.shard_of(name.txn(&map).first) == Some(S0));
    // The greatest ids sort after the names.
    let ids: Vec<u128> = (0..24).map(|number| u128::MAX - 1 - number).collect();
    for (id, name) in ids.iter().zip(names) {
        let there_and_back = [Operation::Transfer(move_money(*id, 1, 2, 1)), pay(2, 1, 1)];
        old[0].0.committed(&named(&name, &[], &there_and_back));
    }
    let [(mut g1, _), (mut g2, _)] = restored(OWNERS, &read(&mut old, ChangeFilter::ALL).rows);

    let mut id = 0;
    move_to_busy_group(S0, &mut g1, &mut g2, |target| {
        id += 1;
        let [debit, credit] = if id % 2 == 0 { [11, 12] } else { [12, 11] };
        assert_eq!(target.transfer(move_money(id, debit, credit, 1)), Some(COMMITTED));
    });
    let lost: Vec<_> = ids.iter().filter(|id| !is_reversal(&g2, **id)).collect();
    assert!(lost.is_empty(), "{lost:?}");
}

#[test]
fn a_restore_tells_reversals_from_other_uses_of_an_id() {
    let mut old = old_cluster();
    let own = |id| Operation::Transfer(move_money(id, 1, 11, 1));
    let ends = [capture_hold(4, (2, 1, 11), None), release_hold(5, (3, 1, 11))].map(|end| end.operations[0].clone());
    for transaction in [
        create_hold(2, 1, 11, 1, None),
        create_hold(3, 1, 11, 1, None),
        named(&name(0), &[], &[own(1), ends[0].clone(), ends[1].clone()]),
        transaction_of(9, &[own(6)]),
    ] {
        old[0].0.committed(&transaction);
    }
    let new = restored(OWNERS, &read(&mut old, ChangeFilter::ALL).rows);
    for fixture in [&old[0].0, &new[0].0] {
        assert_eq!([1, 2, 3, 4, 5, 6].map(|id| is_reversal(fixture, id)), [true, false, false, false, false, false]);
    }
}

#[test]
fn a_restored_cluster_has_the_same_rows_balances_and_answers() {
    // The old cluster has one group, with every kind of row.
    let mut old = old_cluster();
    let source = &mut old[0].0;
    source.create(&[NewAccount { flags: Flags::HISTORY, ..NewAccount::new(AccountId(101), 1) }]);
    let paid = move_money(1, 1, 101, 4);
    let failed = move_money(2, 1, 2, 99);
    let cancelled = move_money(3, 1, 2, 1);
    let results = [source.transfer(paid), source.transfer(failed), Some(rejected(Reason::Cancelled))];
    source.run_one(cancel(cancelled));
    let payment = named(&name(0), &[], &[pay(101, 11, 2), pay(2, 101, 1)]);
    let at_homes = ["a@~1", "a@~101", "a@~31"].map(|text| named(&text.parse().unwrap(), &[], &[pay(7, 8, 1)]));
    let decisions = at_homes.each_ref().map(|payment| run(source, payment).decision);
    for transaction in [
        payment.clone(),
        transaction_of(4, &[put(&key_of(G1, 0), "a")]),
        create_hold(5, 3, 101, 4, None),
        capture_hold(6, (5, 3, 101), Some(3)),
        create_hold(7, 101, 12, 1, None),
        release_hold(8, (7, 101, 12)),
        create_hold(9, 4, 5, 2, Span(1_000)),
        create_hold(10, 6, 101, 2, None),
        transaction_of(11, &[limit(13, 5), freeze(14, Freeze::All), force(15), pay(15, 16, 12)]),
    ] {
        source.committed(&transaction);
    }
    let window = read(&mut old, ChangeFilter::ALL);
    let mut new = restored(OWNERS, &window.rows);

    // Shards that share rows can still part.
    let mut moved = restored([G1, G2, G1], &window.rows);
    let [(from, _), (to, _)] = &mut moved;
    move_shard(ShardId(2), from, to);
    assert_eq!(read(&mut moved, ChangeFilter::LEDGER).rows, read(&mut old, ChangeFilter::LEDGER).rows);

    // The new cluster has the same rows, balances, outcomes and holds.
    assert_eq!(read(&mut new, ChangeFilter::LEDGER).rows, read(&mut old, ChangeFilter::LEDGER).rows);
    assert_eq!(read(&mut new, ChangeFilter::ALL).trimmed, Some(Timestamp(CUT.0 - 1)));
    let [(g1, _), (g2, _)] = &mut new;
    let source = &mut old[0].0;
    assert_eq!([paid, failed, cancelled].map(|transfer| g1.transfer(transfer)), results);
    assert_eq!([g1.balance(1), g2.balance(11), g2.balance(101)], [1, 11, 101].map(|id| source.balance(id)));
    assert_eq!([13, 14, 15].map(|id| g2.account(id)), [13, 14, 15].map(|id| source.account(id)));
    let home = if payment.txn(&old[0].1.map).first == AccountId::name_home(ShardId(0)) { &mut *g1 } else { &mut *g2 };
    let again = run(home, &payment);
    assert_eq!((again.result, again.replayed), (COMMITTED, true));
    for (index, (transaction, decision)) in at_homes.iter().zip(decisions).enumerate() {
        let home = if index == 0 { &mut *g1 } else { &mut *g2 };
        assert_eq!(record(home, transaction.name().unwrap(), &Grant::UNRESTRICTED), found(transaction, decision));
        assert!(run(home, transaction).replayed);
    }
    let balances =
        |fixture: &LedgerFixture| listed(fixture, List { of: ListOf::Balances(AccountId(101)), ..ALL }).unwrap().rows;
    assert_eq!(balances(g2), balances(&old[0].0));
    let held = |fixture: &LedgerFixture| fixture.ledger.shards.own().pending().map(|rows| rows.len()).sum::<u64>();
    assert_eq!((held(g1), held(g2)), (2, 1));
    g1.time = 1_000;
    g1.run([]);
    assert_eq!(held(g1), 1, "a hold keeps its expiry date");
}

#[test]
fn every_id_keeps_its_outcome_in_a_restore_that_was_continued() {
    let rows = backup_of(1_600);
    let mut machine = Machine::new(OWNERS, &[G1, G2]);
    for end in [1, 700, 700, 1_300] {
        machine.standby(&rows[..end]).unwrap();
    }
    machine.restore(&rows).unwrap();
    let mut new = machine.start();
    assert_eq!(read(&mut new, ChangeFilter::LEDGER).rows, rows);
    let [(g1, _), (g2, _)] = &mut new;
    assert_eq!([&g1, &g2].map(|group| group.ledger.history.posted().len()), [1_280, 640]);
    assert_eq!(g1.ledger.history.rows_of(ShardId(0)), 1_600);
    for transfer in traffic(1_600) {
        let home = if transfer.debit == AccountId(11) { &g2 } else { &g1 };
        let (outcome, is_replayed) = home.ledger.history.prior_transfer_outcome(&transfer).answer().unwrap();
        assert_eq!((outcome == Outcome::Committed, is_replayed), (transfer.amount == 1, true), "{transfer:?}");
    }
}

#[test]
fn a_restore_that_stops_at_any_snapshot_continues_to_the_same_digests() {
    let rows = backup_of(400);
    let expected = [G1, G2].map(|group| Machine::new(OWNERS, &[group]).restore(&rows).unwrap()[0]);
    for space in 0..6 {
        let mut machine = Machine::new(OWNERS, &[G1, G2]);
        machine.disk.space = Some(space);
        let stopped = machine.standby(&rows[..250]).and_then(|_| machine.restore(&rows));
        assert_eq!(stopped, Err(RestoreError::Device(DiskFull)));
        machine.disk.space = None;
        assert_eq!(machine.restore(&rows).unwrap(), expected, "after {space} snapshots");
    }
    // An author is only in the history.
    let mut other = rows;
    other[0].by = Some("alice".parse().unwrap());
    assert_ne!(Machine::new(OWNERS, &[G1]).restore(&other).unwrap()[0].digest, expected[0].digest);
}

#[test]
fn a_history_that_does_not_lead_to_the_books_is_refused() {
    let whole = backup_of(10);
    for (lost, part) in [(0, "postings and transitions"), (4, "outcomes")] {
        let mut incomplete = whole.clone();
        incomplete.remove(lost);
        let mut machine = Machine::new(OWNERS, &[G1, G2]);
        machine.standby(&incomplete).unwrap();
        assert_eq!(machine.restore(&whole), Err(RestoreFault::Differs(part).into()));
    }
}

#[test]
fn a_restored_group_keeps_its_clocks_and_fences_although_its_nodes_clocks_are_behind() {
    let definition = AccountId::of_ledger(1);
    let closing = Update { closed_before: Some(Date(20)), ..Update::of(definition, 1) };
    let transitions = [
        Transition::Created((NewAccount::new(definition, 1), None)),
        Transition::Updated(closing.applied_to(AccountControls::default())),
    ];
    let rows = transitions.map(|transition| Change {
        at: Date(30).into(),
        txn: TxnId { id: TransferId(1), first: definition },
        by: None,
        what: ChangeContent::Transition(Box::new(transition)),
    });
    // Only one of the groups has these rows.
    for ((mut group, _), debit) in restored(OWNERS, &rows).into_iter().zip([1, 11]) {
        let next = group.ledger.timeline().next();
        assert_eq!((next.date, next.timestamp > CUT), (Date(30), true));
        let late = Transfer { effective_at: Date(19), ..move_money(2, debit, debit + 1, 1) };
        assert_eq!(group.transfer(late), Some(rejected(Reason::PeriodClosed)));
    }
}

/// Restores a backup at the date 10. It has a hold that ends at 25, and rows of a clock that was ahead, at 40.
fn restored_from_the_future(closed_before: Option<Date>) -> [(LedgerFixture, Genesis); 2] {
    let mut old = old_cluster();
    old[0].0.committed(&create_hold(1, 11, 12, 3, Span(25)));
    let mut rows = read(&mut old, ChangeFilter::ALL).rows;
    let definition = AccountId::of_ledger(1);
    let update = Update { closed_before, ..Update::of(definition, 1) };
    let transitions = [
        Transition::Created((NewAccount::new(definition, 1), None)),
        Transition::Updated(update.applied_to(AccountControls::default())),
    ];
    rows.extend(transitions.map(|transition| Change {
        at: Date(40).into(),
        txn: TxnId { id: TransferId(1), first: definition },
        by: None,
        what: ChangeContent::Transition(Box::new(transition)),
    }));
    let mut machine = Machine { today: Some(Date(10)), ..Machine::new(OWNERS, &[G1, G2]) };
    machine.restore(&rows).unwrap();
    machine.start()
}

#[test]
fn dates_in_the_future_do_not_end_holds_early() {
    let [_, (mut g2, _)] = restored_from_the_future(None);
    let next = g2.ledger.timeline().next();
    assert_eq!((next.date, next.timestamp > CUT), (Date(10), true));
    for (time, held) in [(24, 3), (25, 0)] {
        g2.time = time;
        g2.run([]);
        assert_eq!(g2.totals_of(11)[0], held, "at {time}");
    }
}

#[test]
fn a_period_that_was_closed_in_the_future_stays_closed() {
    for ((mut group, _), debit) in restored_from_the_future(Some(Date(20))).into_iter().zip([1, 11]) {
        assert_eq!(group.ledger.date(), Date(20));
        let late = Transfer { effective_at: Date(19), ..move_money(2, debit, debit + 1, 1) };
        assert_eq!(group.transfer(late), Some(rejected(Reason::PeriodClosed)));
    }
}

#[test]
fn only_the_same_restore_continues_and_never_backwards() {
    let mut machine = Machine::new(OWNERS, &[G1, G2]);
    let rows = backup_of(5);
    machine.standby(&rows).unwrap();
    let bytes = machine.disk.manifest.clone().unwrap();
    let target = &machine.target;
    let last = rows[4].at.timestamp;
    let fewer = RestoreTarget { groups: vec![G2], ..target.clone() };
    let resumed = RestoreManifest::resume(bytes.clone(), &fewer, last.next()).unwrap();
    assert_eq!(resumed.target(), target);
    assert_eq!(resumed.verifier().unwrap(), "books");
    assert_eq!(RestoreManifest::resume(bytes.clone(), target, last).err(), Some(RestoreFault::BeyondCut));
    for other in [
        RestoreTarget { backup: 2, ..target.clone() },
        RestoreTarget { map: genesis_with(G1, [G1, G1, G2]).map, ..target.clone() },
        RestoreTarget { groups: vec![G1, GroupId(3)], ..target.clone() },
        RestoreTarget { parts: 2 * PARTS, ..target.clone() },
    ] {
        assert!(matches!(RestoreManifest::resume(bytes.clone(), &other, CUT), Err(RestoreFault::OtherRestore(_))));
    }
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        for damaged in [flipped.into(), bytes.slice(..at)] {
            assert_eq!(RestoreManifest::resume(damaged, target, CUT).err(), Some(RestoreFault::DamagedManifest));
        }
    }

    let mut other = Machine::new(OWNERS, &[G1, G2]);
    other.standby(&rows[..1]).unwrap();
    machine.disk.snapshots = other.disk.snapshots;
    assert_eq!(machine.restore(&rows), Err(RestoreFault::OtherSnapshot(G1).into()));
    machine.disk.snapshots.clear();
    assert!(matches!(machine.restore(&rows), Err(RestoreError::Fault(RestoreFault::DamagedSnapshot(G1, _)))));
}

#[test]
fn a_standby_finds_rotten_files_and_never_takes_an_old_id_for_new() {
    let rows = backup_of(200);
    let mut intact = Machine::new(OWNERS, &[G1]);
    intact.standby(&rows).unwrap();
    let with_repeated = |index: usize| {
        let at = Moment { date: Date(0), timestamp: Timestamp(1_000) };
        [&rows[..], &[Change { at, ..rows[index].clone() }]].concat()
    };
    // A posting in a file, one in memory, and a rejection.
    for index in [0, 195, 4] {
        let fault = RestoreFault::SecondOutcome(rows[index].txn);
        assert_eq!(intact.clone().restore(&with_repeated(index)), Err(fault.into()));
    }

    let damaged = Some(RestoreFault::DamagedHistory(G1).into());
    assert_eq!(intact.disk.linked.len(), 3, "rows, attributes and ids");
    for number in intact.disk.linked.keys() {
        let mut machine = intact.clone();
        machine.disk.linked.remove(number);
        assert_eq!(machine.standby(&rows).err(), damaged);

        let mut machine = intact.clone();
        machine.disk.linked.get_mut(number).unwrap().bytes[0] ^= 1;
        assert!(machine.clone().restore(&with_repeated(0)).is_err());
        assert_eq!((0..30).find_map(|_| machine.standby(&rows).err()), damaged);
    }
}

#[test]
fn a_group_with_too_many_accounts_is_finished_once_its_limit_is_raised() {
    let rows = backup_of(5);
    let mut machine = Machine::new(OWNERS, &[G1]);
    machine.capacity.accounts = 9;
    let fault = RestoreFault::OverCapacity { group: G1, setting: "accounts", needed: 10 };
    assert_eq!(machine.restore(&rows), Err(fault.into()));
    machine.capacity.accounts = 10;
    machine.restore(&rows).unwrap();
}
