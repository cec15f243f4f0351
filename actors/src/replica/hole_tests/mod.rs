//! Tests holes in the history, which are damaged or missing parts of its files: what readers get, and how replicas
//! repair them.

mod copies;
mod group;

use bytes::Bytes;
use drachma_ledger::lsm::{FileContent, MemoryFile, RowDevice, RowFile, TaskPriority};
use drachma_ledger::recover::Collector;
use drachma_ledger::snapshot::HistoryLog;
use drachma_ledger::testing::moving::{MoveDriver, S0, move_quickly};
use drachma_ledger::testing::*;
use drachma_ledger::{Ledger, LedgerLimits};
use drachma_ledger::{MoveExport, SharedScan};
use drachma_protocol::ids::{
    Ballot, Epoch, GroupId, Incarnation, NodeId, ReplicaId, ShardGeneration, Slot, TransferId, TxnId,
};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, RecordsRequest, RowsRequest};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::command::{Capacity, Command, EntryContent, FORMAT, LeaderStart, Verdict};
use drachma_protocol::message::level::ReplicaReadCall;
use drachma_protocol::message::moves::{Destination, MoveAction, MoveCommand, MoveOrder, PieceRequest};
use drachma_protocol::message::operator::{OperatorCall, PageCall};
use drachma_protocol::message::paxos::{ChosenEntries, FetchRows, HistoryRows};
use drachma_protocol::message::report::{PostingsPass, ReportCall, ReportPageRequest, ReportPass};
use drachma_protocol::model::{ChangeFilter, GroupBy, Grouping, Member, Operation, RecordFilter};
use drachma_protocol::model::{Grant, Transfer};
use drachma_protocol::model::{LIST_LIMIT, List, ListOf, Naming, Transaction, TxnName};
use drachma_protocol::time::{Date, Span};
use drachma_protocol::time::{DateBasis, Time, Timestamp};
use drachma_protocol::wire::codec::to_vec;

use crate::role::Input;
use group::{Disk, Group, PARTS};

/// All postings.
const ALL: List = List { of: ListOf::Code(1), newest: false, since: None, until: None, from: None, limit: LIST_LIMIT };
/// Enough for eight runs of ids, which are merged.
const ROWS: u128 = 1_050;
/// The length of the log after the entry that posts all rows.
const PAID: usize = 2;
/// The length of the log after the next entry, which retries them all.
const RETRIED: usize = 3;

/// The transfer at a position. The ids are out of order.
fn payment(position: u128) -> Transfer {
    move_money(position * 389 % 1_051 + 1, 1 + position % 2, 2 - position % 2, 1)
}

/// A group of three members that has posted all payments, and then got each again.
fn new_fixture() -> LedgerFixture {
    let ledger = Ledger::with_parts(7, &genesis(G1, LedgerLimits::default()), PARTS);
    let mut fixture = LedgerFixture { ledger, time: 1, log: Vec::new() };
    let member = |n: u16| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation: Incarnation(n.into()) };
    let ballot = Ballot { round: 1, replica: ReplicaId(1) };
    let members = Some((1..=3).map(member).collect());
    fixture.entry(EntryContent::LeaderStart(LeaderStart { ballot, members, capacity: Capacity::default() }));
    let all = transfers(&(0..ROWS).map(payment).collect::<Vec<_>>());
    fixture.run_one(all.clone());
    fixture.run_one(all);
    fixture
}

/// Replicas that have posted all payments, and taken a snapshot.
fn paid(fixture: &LedgerFixture) -> Group {
    let mut group = Group::new(fixture);
    group.choose(0..3, PAID);
    for node in 0..3 {
        group.deliver(node, Input::SnapshotDue);
    }
    group
}

fn rows(batch: usize) -> impl Fn(FileContent) -> bool {
    move |part| part == FileContent::Rows(batch)
}

fn is_run(part: FileContent) -> bool {
    matches!(part, FileContent::Run(_))
}

fn read(operation: Operation) -> Call {
    let operations = vec![operation];
    let deadline = Span(0);
    Call::ReplicaRead(ReplicaReadCall { operations, after: Slot(0), settled: true, deadline, epoch: Epoch(1) })
}

fn stream(ledger: &Ledger) -> Call {
    let since = Timestamp(0);
    let until = ledger.timeline().watermark().timestamp;
    let filter = ChangeFilter::LEDGER;
    let question = RowsRequest { epoch: Epoch(1), since, until, filter, position: None, needs_all_rights: false };
    Call::Changes(ChangesCall::Rows(question))
}

fn report(ledger: &Ledger) -> Call {
    let cut = ledger.timeline().watermark().timestamp;
    let bookmark = ledger.timeline().now().bookmark;
    let grouping = Grouping { by: GroupBy::Code, pattern: None, chart: Vec::new(), only: None };
    let pass =
        PostingsPass { grouping, dated: DateBasis::Posted, since: Date(0), until: None, with_later: true, code: None };
    let question = ReportPageRequest { ledger: 1, cut, bookmark, pass: ReportPass::Postings(pass), from: 0 };
    Call::Report(ReportCall::Page(Box::new(question)))
}

#[test]
fn three_replicas_wait_for_each_others_pages_and_pay_nothing_twice() {
    let fixture = new_fixture();
    let mut group = paid(&fixture);
    for (node, page) in [0, 1, 0].into_iter().enumerate() {
        group.flip(node, rows(3 + node / 2), page);
        group.nodes[node].is_cut_off = true;
        group.nodes[node].holds = &["ids", "sweep"];
    }
    group.choose(0..3, RETRIED);
    group.run(1_000);
    assert!((0..3).all(|node| group.ledger(node).is_busy() && group.ledger(node).files().awaited_file().is_some()));
    assert_eq!(group.holes(1), ["rows of postings 448 to 511"], "silent replicas may have them");
    for node in &mut group.nodes[..3] {
        node.is_cut_off = false;
    }
    group.run(2_000);
    let counts = group.nodes[0].replica.damage();
    assert_eq!((counts.found, counts.repaired, counts.relapses), (1, 1, 0));
    let copied: usize = group.sent.iter().map(|(_, bytes)| bytes).sum();
    assert!(copied < 3 * 64 * 60, "one page for each, not {copied} bytes");
    group.assert_healed(&fixture);
}

#[test]
fn every_reader_gets_lagging_at_a_hole_and_the_right_answer_after_the_repair() {
    let fixture = new_fixture();
    let mut group = paid(&fixture);
    let page = PageCall { from: 0, limit: 100 };
    let txn = TxnId::from(&payment(5));
    let calls = [
        read(Operation::Outcome(txn)),
        read(Operation::List(ALL)),
        stream(group.ledger(0)),
        report(group.ledger(0)),
        Call::Operator(OperatorCall::Posted(page)),
        Call::Operator(OperatorCall::PostedDigest(page)),
    ];
    group.flip(0, rows(0), 0);
    group.nodes[0].is_cut_off = true;
    for call in &calls {
        assert_eq!(group.ask(0, call.clone()), Response::refused(RefusalReason::Lagging), "{call:?}");
    }
    let elsewhere = read(Operation::Outcome(TxnId::from(&payment(64))));
    assert_eq!(group.ask(0, elsewhere.clone()), group.ask(1, elsewhere));
    group.nodes[0].is_cut_off = false;
    group.run(1_000);
    for call in &calls {
        assert_eq!(group.ask(0, call.clone()), group.ask(1, call.clone()), "{call:?}");
    }
    // The scrubber finds the new file damaged, too, although all of its pages can be read.
    let file = group.file(0, rows(0)).number;
    group.deliver(0, Input::HistoryDamaged { file });
    let counts = group.nodes[0].replica.damage();
    assert_eq!((counts.found, counts.repaired, counts.relapses), (2, 2, 1));
    assert_ne!(group.file(0, rows(0)).number, file);
    // A repair is reported until a snapshot has made it durable. None is taken for a second after an offer to a peer.
    let fetch = FetchRows { log: 0, first: 0, mark: None, snapshot: Some(Slot(1)) };
    let file = group.flip(0, rows(1), 0);
    group.receive(0, 1, PaxosMessage::FetchRows(fetch));
    group.deliver(0, Input::HistoryDamaged { file });
    assert_eq!(group.holes(0), ["the snapshot's files of the history"]);
    group.run(1_000);
    group.deliver(0, Input::Turn);
    assert_eq!(group.holes(0), [""; 0]);
}

/// The transactions of all pages of a list; or the first refusal.
fn listed(group: &mut Group, node: usize) -> Result<Vec<TxnId>, RefusalReason> {
    let since = Timestamp(0);
    let until = group.ledger(node).timeline().watermark().timestamp;
    let filter = RecordFilter::default();
    let mut question = RecordsRequest { epoch: Epoch(1), since, until, filter, limit: 1_000, position: None };
    let mut found = Vec::new();
    loop {
        let page = match group.ask(node, Call::Changes(ChangesCall::Records(question.clone()))) {
            Response::Changes(ChangesAnswer::Records(page)) => page,
            Response::Refused(refused) => return Err(refused.why),
            other => panic!("{other:?}"),
        };
        found.extend(page.rows.iter().map(|row| row.txn));
        question.position = page.position;
        if question.position.is_none() {
            return Ok(found);
        }
    }
}

#[test]
fn a_list_of_transactions_never_skips_a_hole() {
    let mut fixture = new_fixture();
    let payment = |number| {
        let name: TxnName = format!("n{number}@~1").parse().unwrap();
        let transfer = Operation::Transfer(move_money(0, 1, 2, 1));
        transaction_command(&Transaction::new(TransferId(0), Vec::new(), vec![transfer]).named(Naming::from(name)))
    };
    fixture.run((0..300).map(payment).collect::<Vec<_>>());
    for log in [HistoryLog::Records, HistoryLog::Ids] {
        let mut group = Group::new(&fixture);
        group.choose(0..3, fixture.log.len());
        for node in 0..3 {
            group.deliver(node, Input::SnapshotDue);
        }
        let whole = listed(&mut group, 1).unwrap();
        assert_eq!(whole.len(), 300);
        group.flip_in(log, 0, rows(0), 0);
        group.nodes[0].is_cut_off = true;
        assert_eq!(listed(&mut group, 0), Err(RefusalReason::Lagging), "{log:?}");
        group.nodes[0].is_cut_off = false;
        group.run(1_000);
        assert_eq!(listed(&mut group, 0), Ok(whole), "{log:?}");
    }
}

#[test]
fn an_operation_never_meets_a_hole_whenever_the_disk_fails() {
    let mut fixture = LedgerFixture::bootstrap(FORMAT, Ledger::with_parts(7, &genesis(G1, LedgerLimits::default()), 1));
    fixture.run_one(transfers(&(0..200).map(payment).collect::<Vec<_>>()));
    // The transaction waits for the decision, and then checks the id of its operation again, which is by then in a
    // file.
    let in_doubt = move_money(5_000, 3, 11, 10);
    let late = move_money(5_001, 3, 4, 1);
    fixture.begin(in_doubt, 1);
    fixture.run_one(transaction_command(&Transaction::new(
        TransferId(5_002),
        Vec::new(),
        vec![Operation::Transfer(late)],
    )));
    let mut batch = vec![Transfer { amount: 0, ..late }];
    batch.extend((0..140).flat_map(|at| [payment(200 + at), payment(at * 37 % 200)]));
    let commands = vec![transfers(&batch), decide(in_doubt, 1, Verdict::Abort)];
    let before = fixture.ledger.clone();
    let expected = fixture.run(commands);
    let mut waits = 0;
    let entry = fixture.log.last().unwrap();

    // Apply that entry again and again, and empty all files at a later step each time.
    for last_good in (0..).step_by(7) {
        let mut ledger = before.clone();
        let mut disk = Disk::default();
        let mut outputs = Vec::new();
        ledger.begin(ledger.applied(), entry.clone());
        let ended = (0..).find(|step| {
            while let Some(task) = ledger.next_task() {
                task.execute(&mut disk).unwrap();
                ledger.collect_finished();
            }
            if *step >= last_good {
                for file in disk.files.values() {
                    file.overwrite(&[]);
                }
            }
            ledger.files().awaited_file().is_some() || ledger.apply(1, &mut outputs)
        });
        assert!(expected.starts_with(&outputs), "after {last_good} steps");
        waits += usize::from(ledger.is_busy());
        if ended < Some(last_good) {
            break;
        }
    }
    assert!(waits > 30, "{waits}");
}

/// The same group after its shard has left.
fn moved() -> LedgerFixture {
    let mut fixture = new_fixture();
    move_quickly(S0, &mut fixture, &mut LedgerFixture::new(G2));
    fixture
}

#[test]
fn a_replica_that_needs_collected_rows_installs_a_snapshot_and_repairs_then() {
    let fixture = moved();
    let mut group = paid(&fixture);
    group.choose(1..3, fixture.log.len());
    group.run(5_000);
    assert!(group.ledger(1).view().posted_page(&PageCall { from: 0, limit: 100 }).rows.is_empty());
    group.flip(0, rows(2), 1);
    group.choose(0..1, fixture.log.len());
    assert_eq!((group.ledger(0).applied(), group.holes(0).len()), (Slot(PAID as u64), 1), "the gaps are not used");
    group.run(5_000);
    assert!(group.sent.iter().any(|(kind, _)| *kind == "FetchSnapshot"));
    group.assert_healed(&fixture);
}

#[test]
fn a_repair_leaves_the_file_of_the_last_snapshot_as_it_is() {
    let fixture = moved();
    let mut group = paid(&fixture);
    group.nodes[0].holds = &["sweep"];
    group.choose(0..3, fixture.log.len());
    let old = group.nodes[0].disk.snapshot.clone();
    assert_eq!(old.0, Slot(PAID as u64));
    group.run(5_000);
    let file = group.flip(0, rows(2), 1);
    group.deliver(0, Input::HistoryDamaged { file });
    assert_eq!(group.holes(0), [""; 0], "it has taken the gaps");
    // A crash loses the next snapshot, so the retries are applied again.
    group.release(0);
    group.nodes[0].disk.snapshot = old;
    group.restart(0);
    assert_eq!(group.holes(0), ["rows of postings 320 to 383"]);
    group.run(5_000);
    group.assert_healed(&fixture);
}

#[test]
fn rows_without_their_attribute_file_stay_in_the_stream_until_it_is_rebuilt() {
    let fixture = new_fixture();
    let mut group = paid(&fixture);
    let number = group.file(0, |part| part == FileContent::Attributes(0)).number;
    let call = stream(group.ledger(0));
    group.nodes[0].disk.files.remove(&number);
    group.nodes[0].is_cut_off = true;
    group.nodes[0].holds = &["repair"];
    group.restart(0);
    assert_eq!(group.holes(0), ["an index of attributes of postings"]);
    assert_eq!(group.ask(0, call.clone()), group.ask(1, call));
    assert_eq!(group.ask(0, read(Operation::List(ALL))), Response::refused(RefusalReason::Lagging));
    group.release(0);
    group.restart(1);
    assert_eq!(group.ask(0, read(Operation::List(ALL))), group.ask(1, read(Operation::List(ALL))));
    group.choose(0..3, RETRIED);
    group.assert_healed(&fixture);
}

#[test]
fn runs_are_rebuilt_from_all_rows_or_not_yet() {
    let fixture = new_fixture();
    for is_missing in [false, true] {
        let mut group = paid(&fixture);
        group.nodes[0].is_cut_off = true;
        group.flip(0, rows(6), 0);
        let run = group.flip(0, is_run, 0);
        if is_missing {
            group.nodes[0].disk.files.remove(&run);
        }
        group.restart(0);
        group.choose(0..3, RETRIED);
        assert_eq!(group.holes(0), ["rows of postings 768 to 831", "the index of ids of postings"]);
        assert_eq!(group.ledger(0).files().awaited_file(), Some(run));
        group.nodes[0].is_cut_off = false;
        group.run(1_000);
        group.assert_healed(&fixture);
    }
}

#[test]
fn a_collector_rebuilds_runs_on_its_callers_device_and_reports_a_full_one() {
    struct Full;
    impl RowDevice for Full {
        type Error = ();
        type File = MemoryFile;

        fn create(&mut self) -> Result<MemoryFile, ()> {
            Err(())
        }

        fn append(&mut self, _: &mut MemoryFile, _: &[u8]) -> Result<(), ()> {
            Err(())
        }
    }
    let mut fixture = new_fixture();
    let mut disk = Disk::default();
    let mut ledger = fixture.ledger.clone();
    fixture.run_one(transfers(&(0..ROWS).map(payment).collect::<Vec<_>>()));
    while let Some(task) = ledger.next_task() {
        task.execute(&mut disk).unwrap();
        ledger.collect_finished();
    }
    let runs = |ledger: &Ledger| {
        ledger
            .files()
            .layout()
            .into_iter()
            .filter(|file| is_run(file.layout.part))
            .map(|file| file.layout.number)
            .collect::<Vec<_>>()
    };
    let old = runs(&ledger);
    let retry = fixture.log.last().unwrap();
    disk.files[&old[0]].overwrite(&[]);
    assert_eq!(Collector::new(ledger.clone(), Slot(0), None).apply(retry.clone().into(), &mut Full), Err(()));
    let mut collector = Collector::new(ledger, Slot(0), None);
    collector.apply(retry.clone().into(), &mut disk).unwrap();
    assert_eq!(collector.ledger().view().totals(), fixture.ledger.view().totals());
    let new = runs(collector.ledger());
    assert!(!new.is_empty() && new.iter().all(|number| !old.contains(number) && disk.files.contains_key(number)));
}

#[test]
fn a_merge_that_meets_a_hole_ends_and_a_readable_run_is_only_copied() {
    let fixture = new_fixture();
    let mut group = paid(&fixture);
    let file = group.file(0, is_run).number;
    let before = group.nodes[0].disk.files.len();
    group.deliver(0, Input::HistoryDamaged { file });
    assert_eq!((group.holes(0).len(), group.nodes[0].disk.files.len()), (0, before + 1));

    let mut ledger = fixture.ledger.clone();
    let mut disk = Disk::default();
    while let Some(task) = ledger.next_task() {
        if task.priority() == TaskPriority::Background && disk.files.len() == 24 {
            disk.files.values().next_back().unwrap().overwrite(&[]);
        }
        task.execute(&mut disk).unwrap();
        ledger.collect_finished();
    }
    assert_eq!((ledger.files().holes().len(), disk.files.len()), (0, 24 + 1 + 8 + 1), "merged, rebuilt, merged");
    assert!((0..ROWS).all(|at| ledger.view().outcome(TxnId::from(&payment(at))).is_some()));
}

#[test]
fn lost_rows_are_named_and_stop_only_what_needs_them() {
    let mut fixture = new_fixture();
    fixture.log.truncate(PAID);
    fixture.run_one(transfers(&[move_money(5_000, 3, 4, 1)]));
    fixture.run_one(transfers(&[payment(130)]));
    let mut group = paid(&fixture);
    let files = [0, 1, 2].map(|node| group.flip(node, rows(1), 0));
    group.flip(0, rows(1), 1);
    group.deliver(0, Input::HistoryDamaged { file: files[0] });
    group.run(1_000);
    let lost = ["rows of postings 128 to 191!"];
    assert!((0..3).all(|node| group.holes(node) == lost), "the other page is repaired: {:?}", group.holes(0));
    group.choose(0..3, PAID + 1);
    group.deliver(0, Input::SnapshotDue);
    assert_eq!(group.nodes[0].disk.snapshot.0, Slot(PAID as u64 + 1), "the log is still cut");
    group.restart(0);
    group.choose(0..3, PAID + 2);
    group.run(30_000);
    assert!((0..3).all(|node| group.ledger(node).is_busy() && group.holes(node) == lost), "nothing is guessed");
    // Flipping the bit back makes the page readable again on one disk.
    group.flip(2, rows(1), 0);
    group.run(10_000);
    assert!((0..3).all(|node| group.holes(node).is_empty()));
    assert_eq!(u128::from(group.ledger(0).view().totals().posted), ROWS + 1);
}

#[test]
fn a_snapshot_that_contains_rows_of_a_hole_is_taken_after_the_repair() {
    let fixture = new_fixture();
    let mut group = Group::new(&fixture);
    group.nodes[0].is_cut_off = true;
    group.nodes[0].holds = &["ids"];
    group.choose(0..3, PAID);
    let before = group.nodes[0].disk.snapshot.0;
    group.flip(0, rows(4), 1);
    for node in 0..3 {
        group.deliver(node, Input::SnapshotDue);
    }
    assert_eq!((group.nodes[0].disk.snapshot.0, group.holes(0).len()), (before, 1));
    group.nodes[0].is_cut_off = false;
    group.run(1_000);
    assert_eq!(group.nodes[0].disk.snapshot.0, Slot(PAID as u64));
    group.release(0);
    group.choose(0..3, RETRIED);
    group.assert_healed(&fixture);
}

#[test]
fn a_new_replica_gets_a_snapshot_although_both_others_have_holes() {
    let fixture = new_fixture();
    let mut group = Group::new(&fixture);
    group.choose(1..3, RETRIED);
    for node in 1..3 {
        group.deliver(node, Input::SnapshotDue);
        group.restart(node);
        group.flip(node, rows(node), 1);
    }
    let hint = ChosenEntries { start: Slot(0), entries: Vec::new(), chosen: Slot(RETRIED as u64) };
    group.receive(0, 1, PaxosMessage::ChosenEntries(hint));
    group.run(5_000);
    assert_eq!(group.ledger(0).view().totals(), fixture.ledger.view().totals());
    assert!(group.ledger(0).files().verify_sums() && group.nodes[1].replica.damage().repaired == 1);
}

#[test]
fn garbage_collection_waits_for_the_repair_of_a_batch() {
    let fixture = moved();
    let mut group = paid(&fixture);
    group.choose(0..3, RETRIED);
    group.flip(0, rows(2), 0);
    group.nodes[0].is_cut_off = true;
    group.choose(0..1, fixture.log.len());
    group.run(3_000);
    assert!(group.ledger(0).needs_gc() && group.holes(0) == ["rows of postings 256 to 319"]);
    group.nodes[0].is_cut_off = false;
    group.choose(1..3, fixture.log.len());
    group.run(10_000);
    assert!(!group.ledger(0).needs_gc());
    group.assert_healed(&fixture);
}

#[test]
fn a_move_reads_a_slice_with_a_hole_again_and_sends_every_row() {
    let mut fixture = new_fixture();
    let mut disk = Disk::default();
    while let Some(task) = fixture.ledger.next_task() {
        task.execute(&mut disk).unwrap();
        fixture.ledger.collect_finished();
    }
    let action = MoveAction::Start(Destination::new(G2));
    fixture.run_one(Command::Move(MoveCommand::Order((
        1,
        MoveOrder { shard: S0, generation: ShardGeneration(1), action },
    ))));
    let mut alone = MoveDriver::offered(S0, &fixture, Default::default());
    let expected: Vec<u8> = alone.pieces(&mut fixture).iter().flat_map(|piece| piece.rows.to_vec()).collect();
    let number = fixture.ledger.files().layout()[3].layout.number;
    let good = std::mem::take(&mut *disk.files[&number].1.lock().unwrap());
    let mut export = MoveExport::new(PieceRequest { stream: alone.offer.stream, history: Default::default() }, 1);
    let ledger = &mut fixture.ledger;
    let mut pass = SharedScan::default();
    let mut sent = Vec::new();
    ledger.begin_round(&mut export);
    let ended = (0..1_000).find(|step| {
        // The emptied file is repaired at step 100, and the round must not end before that.
        if *step == 100 {
            disk.files[&number].overwrite(&good);
            let (task, read) = ledger.files().begin_repair(HistoryLog::Posted, 3);
            task.execute(&mut disk).unwrap();
            let (task, patching) = read.get().unwrap().clone().unwrap().finish(&Default::default()).unwrap();
            task.execute(&mut disk).unwrap();
            ledger.repairs().end_repair(HistoryLog::Posted, patching);
        }
        pass.distribute(ledger, [export.backlog()].into_iter(), 0);
        let task = pass.next_task(ledger, [export.backlog()].into_iter(), 1, Time(step * 10_000));
        for task in task.into_iter().flatten() {
            task.execute(&mut disk).unwrap();
        }
        sent.extend(export.next_piece(ledger, usize::MAX).into_iter().flat_map(|pulled| pulled.piece.rows));
        !export.is_in_round()
    });
    assert!(ended > Some(100) && sent == expected, "{ended:?}: {} of {} bytes", sent.len(), expected.len());
}

#[test]
fn requests_and_responses_that_make_no_sense_change_nothing() {
    let fixture = new_fixture();
    let mut group = paid(&fixture);
    for (log, first) in [(9, 0), (0, 3), (0, u64::MAX), (0, u64::MAX - 63), (4, 0), (0, 1_024)] {
        let fetch = FetchRows { log, first, mark: None, snapshot: Some(Slot(u64::MAX)) };
        group.receive(0, 1, PaxosMessage::FetchRows(fetch));
    }
    assert!(group.sent.iter().all(|(_, bytes)| *bytes < 20), "{:?}", group.sent);
    group.nodes[0].is_cut_off = true;
    let file = group.flip(0, rows(0), 0);
    group.deliver(0, Input::HistoryDamaged { file });
    let ends: Vec<_> = (1..=64u16).flat_map(u16::to_be_bytes).collect();
    for page in [vec![1], vec![0; 128], vec![0xff; 200], [ends.clone(), vec![0xc1; 64]].concat(), ends] {
        let rows = HistoryRows { log: 0, first: 0, pages: vec![page.into()], collected_at: Slot(0) };
        group.receive(0, 2, PaxosMessage::HistoryRows(rows));
    }
    assert_eq!(group.holes(0), ["rows of postings 0 to 63"]);
}
