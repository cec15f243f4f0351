//! Restores the rows of one group into two fresh ones.

use super::controls::{force, freeze, limit};
use super::keys::{key_of, pay, put, transaction_of};
use super::lists::{ALL, listed};
use super::moving::{moves, progress};
use super::names::{found, name, named, record, run};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::format::FORMAT;
use crate::ids::{ClusterId, ShardId};
use crate::ledger::Restore;
use crate::ledger::snapshot::SnapshotDecoder;
use crate::message::changes::StreamOrigin;
use crate::message::client::Response;
use crate::message::moves::{CopyState, MoveCommand, MoveOutput};
use crate::model::{ChangeFilter, Flags, Freeze, List, ListOf};
use crate::stream::{ChangeWindow, ReaderStep, Replay, StreamReader, StreamRequest};
use crate::time::Timestamp;

const CUT: Timestamp = Timestamp(50_000);

fn bootstrapped(group: GroupId, owners: [GroupId; 3], is_restored: bool) -> (LedgerFixture, Genesis) {
    let usual = genesis(group, LedgerLimits::default());
    let ancestors: Vec<_> = is_restored.then_some((ClusterId(1), CUT)).into_iter().collect();
    let genesis = Genesis { map: ShardMap::new(usual.map.layout.clone(), owners.to_vec()), ancestors, ..usual };
    let fixture = LedgerFixture::bootstrap(FORMAT, Ledger::new(7, &genesis));
    (fixture, genesis)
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

fn reload((fixture, genesis): &mut (LedgerFixture, Genesis)) {
    let mut encoder = fixture.ledger.snapshot().encoder();
    let mut decoder = SnapshotDecoder::new(5, genesis);
    while let Some(chunk) = encoder.next_chunk() {
        decoder.push(&chunk).unwrap();
    }
    fixture.ledger = decoder.finish().unwrap();
}

#[test]
fn a_restored_cluster_has_the_same_rows_balances_and_answers() {
    // The old cluster has one group, with every kind of row.
    let mut old = [bootstrapped(G1, [G1; 3], false)];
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

    // Turn its change stream into the pieces of a move for each shard.
    let layout = old[0].1.map.layout.clone();
    let origin = StreamOrigin { layout: layout.clone(), accounts: 20, initial_balance: 10, ancestors: Vec::new() };
    let mut books = Replay::new(&origin);
    let mut restore = Restore::new(&layout, CUT);
    for transaction in window.transactions() {
        books.apply(transaction).unwrap();
        restore.add(transaction, &books);
    }
    for tables in restore.tables(&books) {
        restore.seal(tables).unwrap();
    }

    // Import the pieces into a new cluster of two groups.
    let mut new = [G1, G2].map(|group| bootstrapped(group, [G1, G2, G2], true));
    // One shard has more holds than this capacity, which must not stop a restore.
    new[0].0.lead_with(2, Capacity { holds: 1, ..Capacity::default() });
    let owner = |shard: ShardId| usize::from(shard.0 > 0);
    for piece in restore.pieces() {
        let shard = piece.stream.id.shard;
        let fixture = &mut new[owner(shard)].0;
        fixture.run_one(Command::Move(MoveCommand::Expect(Restore::offer(shard))));
        let copy = progress(fixture.run_one(Command::Move(MoveCommand::Import(piece.clone())))).unwrap();
        assert_eq!((copy.state, copy.history), (CopyState::Complete, piece.history));
    }
    for group in &mut new {
        reload(group);
    }
    assert_eq!(new[0].0.transfer(move_money(20, 7, 8, 1)), Some(TransferResult::Moved), "a copy does not serve");
    for shard in (0..3).map(ShardId) {
        let fixture = &mut new[owner(shard)].0;
        let end = restore.end(shard);
        assert_eq!(moves(fixture.run_one(Command::Move(MoveCommand::End(end)))), [MoveOutput::Ended(end.id)]);
        assert_eq!(
            moves(fixture.run_one(Command::Move(MoveCommand::Expect(Restore::offer(shard))))),
            [],
            "it is in use"
        );
    }
    for group in &mut new {
        reload(group);
    }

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
