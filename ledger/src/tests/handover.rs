//! Tests the handover of a shard, its failure modes, and move orders.

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::ShardId;
use drachma_protocol::message::bundle::BundleRefusal;
use drachma_protocol::message::client::{RefusalReason, VersionedReply};
use drachma_protocol::message::moves::{
    CancelReason, CopyState, DeparturePhase, Destination, MoveAction, MoveCommand, MoveEnd, MoveOffer, MoveOrder,
    MoveOutput, MovePiece, OrderResult,
};
use drachma_protocol::message::operator::PageCall;
use drachma_protocol::model::{Flags, Key, List, ListOf, ListedRows, Operation, PendingState, Reply, Sides};
use drachma_protocol::wire::codec::Nothing;

use super::keys::{CrossGroupTxn, pay, put, transaction_of};
use super::lists::{ALL, ids, listed};
use super::moving::{MoveDriver, S0, move_shard, moves, progress, reloaded};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::LedgerQueryResult;

const G3: GroupId = GroupId(3);
const S1: ShardId = ShardId(1);
const COPYING: DeparturePhase = DeparturePhase::Copying(Nothing {});
const CANCEL: MoveAction = MoveAction::Cancel(Nothing {});
const RETRY: Option<TransferResult> = Some(TransferResult::Retry);

fn to(group: GroupId) -> MoveAction {
    MoveAction::Start(Destination::new(group))
}

/// g1 with account 101, which is in its other shard, and g2.
fn pair() -> (LedgerFixture, LedgerFixture) {
    let mut g1 = LedgerFixture::new(G1);
    g1.create(&[NewAccount { id: AccountId(101), ledger: 1, code: 1, ..NewAccount::default() }]);
    (g1, LedgerFixture::new(G2))
}

/// Keys of the shard that moves.
fn keys() -> impl Iterator<Item = Key> {
    let map = genesis(G1, LedgerLimits::default()).map;
    (0..).map(|n| Key::new(format!("k{n}")).expect("a key")).filter(move |key| map.shard_of_key(key) == S0)
}

fn found(fixture: &LedgerFixture, operation: Operation) -> VersionedReply {
    match fixture.ledger.query(&[operation], &Grant::UNRESTRICTED) {
        LedgerQueryResult::Ready(mut found) => found.remove(0),
        other => panic!("{other:?}"),
    }
}

fn txn(id: u128, first: u128) -> TxnId {
    TxnId { id: TransferId(id), first: AccountId(first) }
}

#[test]
fn orders_that_do_not_fit_change_nothing() {
    let (mut g1, mut g2) = pair();
    assert_eq!(g1.order(S0, to(G1)), OrderResult::SameGroup);
    assert_eq!(g1.order(S1, to(G3)), OrderResult::Outdated);
    assert_eq!(
        g1.order_at(MoveOrder { shard: ShardId(77), generation: ShardGeneration(1), action: to(G2) }),
        OrderResult::Outdated
    );
    assert_eq!(g1.order(S0, CANCEL), OrderResult::NotMoving);
    move_shard(S0, &mut g1, &mut g2);
    move_shard(S0, &mut g2, &mut g1);
    assert_eq!(
        g1.order_at(MoveOrder { shard: S0, generation: ShardGeneration(1), action: to(G2) }),
        OrderResult::Outdated,
        "the order is for an earlier generation"
    );
    assert_eq!(g1.ledger.view().departures(), []);
}

#[test]
fn a_paused_move_opens_its_shard_and_continues_when_it_is_ordered_again() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    moving.round(&mut g1, &mut g2);
    assert_eq!(g1.order(S0, MoveAction::Pause(Nothing {})), OrderResult::Accepted);
    assert_eq!((moving.commit(&mut g1, 1), g1.transfer(move_money(1, 1, 2, 4))), (None, Some(COMMITTED)));
    assert_eq!(moves(g1.step(MoveCommand::Drain(moving.attempt(2)))), []);
    assert_eq!((g1.order(S0, to(G2)), moving.phase(&g1)), (OrderResult::Accepted, COPYING));
    moving.finish(&mut g1, &mut g2);
    assert_eq!(g2.balance(2), 14);
}

#[test]
fn a_full_target_takes_no_copy() {
    let (mut g1, mut g2) = pair();
    g2.lead_with(2, Capacity { accounts: 19, ..Capacity::default() });
    let moving = MoveDriver::start(S0, &mut g1, &mut g2);
    assert_eq!(progress(g2.step(MoveCommand::Expect(moving.offer))).map(|copy| copy.state), Some(CopyState::NoRoom));
    assert_eq!(g2.ledger.view().arrivals(), []);
    g1.step(MoveCommand::GiveUp((moving.id, CancelReason::TargetFull)));
    assert_eq!(moving.phase(&g1), DeparturePhase::Cancelled(CancelReason::TargetFull));
}

#[test]
fn a_target_that_has_lost_its_room_meanwhile_confirms_no_copy() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    g2.lead_with(2, Capacity { accounts: 19, ..Capacity::default() });
    moving.freeze(&mut g1, 1);
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::NoRoom);
}

#[test]
fn shards_that_move_towards_each_other_drain_because_decisions_pass() {
    let (mut g1, mut g2) = pair();
    let east = move_money(1, 1, 11, 4);
    let west = move_money(2, 12, 2, 3);
    assert_eq!([g1.begin(east, 1), g2.prepare(east, 1), g2.begin(west, 1)], [[VoteKind::Yes]; 3]);
    let out = MoveDriver::start(S0, &mut g1, &mut g2);
    let back = MoveDriver::start(S1, &mut g2, &mut g1);
    g1.step(MoveCommand::Drain(out.attempt(1)));
    g2.step(MoveCommand::Drain(back.attempt(1)));
    assert_eq!(g1.prepare(west, 1), [VoteKind::Expired], "a new prepare does not wait");
    assert!(matches!(g1.run_one(begin(move_money(3, 3, 13, 1), 1))[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]));
    let votes = bundles::refusals(&g2.run_one(bundles::bundle(bundles::id(1, 1), &[move_money(4, 3, 13, 1)])));
    assert_eq!(votes, Some(vec![(0, BundleRefusal::Later)]));
    assert_eq!(g1.transfer(move_money(5, 3, 4, 1)), Some(COMMITTED), "what needs no other group passes");
    assert_eq!([out.phase(&g1), back.phase(&g2)], [DeparturePhase::Draining(1); 2]);
    g1.decide(east, 1, Verdict::Commit);
    g2.decide(west, 1, Verdict::Abort);
    assert_eq!([out.phase(&g1), back.phase(&g2)], [DeparturePhase::Frozen(1), DeparturePhase::Draining(1)]);
    g2.resolve(east, 1, Verdict::Commit);
    assert_eq!(back.phase(&g2), DeparturePhase::Frozen(1));
}

#[test]
fn draining_a_shard_expires_its_waiting_prepares() {
    let (mut g1, mut g2) = pair();
    g1.begin(move_money(1, 1, 11, 10), 1);
    assert_eq!(g1.begin(move_money(3, 1, 12, 1), 1), []);
    let moving = MoveDriver::start(S0, &mut g1, &mut g2);
    let outputs = g1.step(MoveCommand::Drain(moving.attempt(1)));
    assert_eq!(votes(&outputs), [VoteKind::Expired]);
    assert_eq!((g1.transfer(move_money(2, 1, 101, 1)), g1.ledger.view().totals().waiting), (RETRY, 0));
    g1.decide(move_money(1, 1, 11, 10), 1, Verdict::Abort);
    assert_eq!(moving.phase(&g1), DeparturePhase::Draining(1), "an undecided id may still get an outcome");
    g1.decide(move_money(3, 1, 12, 1), 1, Verdict::Abort);
    assert_eq!(moving.phase(&g1), DeparturePhase::Frozen(1));
}

#[test]
fn a_write_that_waits_keeps_its_place_and_the_shard_open() {
    let (mut g1, mut g2) = pair();
    // The in-doubt transfer is in the shard that stays.
    let held = move_money(1, 1, 11, 10);
    let waiting = move_money(2, 1, 101, 1);
    g1.begin(held, 1);
    assert_eq!(g1.transfer(waiting), None);
    let shard = g1.ledger.view().map().shard_of(waiting.credit).unwrap();
    let moving = MoveDriver::start(shard, &mut g1, &mut g2);
    assert_eq!(late(&g1.step(MoveCommand::Drain(moving.attempt(1)))), []);
    assert_eq!(moving.phase(&g1), DeparturePhase::Draining(1));
    g1.decide(held, 1, Verdict::Abort);
    assert_eq!((moving.phase(&g1), g1.balance(101)), (DeparturePhase::Frozen(1), 1));
}

#[test]
fn a_copy_serves_nothing_until_the_source_has_decided() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    let transfer = move_money(1, 1, 2, 4);
    assert_eq!(g2.transfer(transfer), Some(TransferResult::Moved), "not `no_such_account`");
    moving.freeze(&mut g1, 1);
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Complete);
    assert_eq!((g2.transfer(transfer), g2.ledger.view().totals().accounts), (Some(TransferResult::Moved), 11));
    assert_eq!(g2.ledger.outcome_for(txn(1, 1), None, &Grant::UNRESTRICTED), Err(RefusalReason::Moved));
    let end = moving.commit(&mut g1, 1).unwrap();
    g2.step(MoveCommand::End(end));
    assert_eq!((g1.transfer(transfer), g2.transfer(transfer)), (Some(TransferResult::Moved), Some(COMMITTED)));
}

#[test]
fn a_new_leader_opens_a_frozen_shard_and_continues_the_history() {
    let (mut g1, mut g2) = pair();
    g1.transfer(move_money(1, 1, 2, 4));
    let mut first = MoveDriver::start(S0, &mut g1, &mut g2);
    first.freeze(&mut g1, 1);
    first.round(&mut g1, &mut g2);
    g1.lead(2);
    assert_eq!((first.commit(&mut g1, 1), g1.transfer(move_money(2, 1, 2, 1))), (None, Some(COMMITTED)));
    MoveDriver::resume(S0, &g1, &mut g2).finish(&mut g1, &mut g2);
    assert_eq!((g2.balance(2), g2.ledger.view().totals().posted), (15, 2));
}

#[test]
fn the_commit_of_an_earlier_attempt_has_no_effect() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Complete);
    g1.step(MoveCommand::Reopen(moving.attempt(1)));
    assert_eq!(g1.transfer(move_money(1, 1, 2, 4)), Some(COMMITTED));
    moving.freeze(&mut g1, 2);
    g1.step(MoveCommand::Reopen(moving.attempt(1)));
    assert_eq!((moving.commit(&mut g1, 1), moving.phase(&g1)), (None, DeparturePhase::Frozen(2)));
}

#[test]
fn a_shard_has_one_target_and_a_cancelled_move_never_commits() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    assert_eq!(g1.order(S0, to(G3)), OrderResult::OtherTarget);
    moving.freeze(&mut g1, 1);
    moving.round(&mut g1, &mut g2);
    assert_eq!((g1.order(S0, CANCEL), moving.commit(&mut g1, 1)), (OrderResult::Accepted, None));
    g2.step(MoveCommand::End(MoveEnd { id: moving.id, committed: None, generation: ShardGeneration(0) }));
    assert_eq!((moves(g2.step(MoveCommand::Expect(moving.offer))), g2.ledger.view().arrivals()), (vec![], vec![]));
    let end = MoveEnd { id: moving.id, committed: Some(Date(0).into()), generation: ShardGeneration(0) };
    assert_eq!(moves(g2.step(MoveCommand::End(end))), [], "no commit is acknowledged without its copy");
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(
        g1.order_at(MoveOrder { shard: S0, generation: ShardGeneration(1), action: CANCEL }),
        OrderResult::Outdated
    );
}

#[test]
fn late_messages_of_a_move_do_not_bring_a_shard_that_has_left_again() {
    let (mut g1, mut g2) = pair();
    let moving = MoveDriver::start(S0, &mut g1, &mut g2);
    let offer = moving.offer;
    let end = moving.finish(&mut g1, &mut g2);
    move_shard(S0, &mut g2, &mut g1);
    assert_eq!(moves(g2.step(MoveCommand::Expect(offer))), []);
    assert_eq!(moves(g2.step(MoveCommand::End(end))), [MoveOutput::Ended(end.id)]);
    assert_eq!(g2.transfer(move_money(1, 1, 2, 1)), Some(TransferResult::Moved));
}

#[test]
fn the_source_serves_reads_until_the_commit_and_none_after_it() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    moving.round(&mut g1, &mut g2);
    let read = |fixture: &LedgerFixture| fixture.ledger.query(&[Operation::Read(AccountId(1))], &Grant::UNRESTRICTED);
    assert!(matches!(read(&g1), LedgerQueryResult::Ready(_)));
    moving.commit(&mut g1, 1).unwrap();
    assert_eq!([read(&g1), read(&g2)], [LedgerQueryResult::Moved, LedgerQueryResult::Moved]);
}

#[test]
fn versions_of_two_generations_differ() {
    let (mut g1, mut g2) = pair();
    let key = keys().next().unwrap();
    g1.committed(&transaction_of(1, &[put(&key, "old")]));
    let version = found(&g1, Operation::Get(key.clone())).version;
    // Both groups have changed the key's bucket at the same slot.
    g2.ledger.state.shards.touch_key(&key, Slot(version.0 - 1));
    g1.committed(&transaction_of(2, &[put(&key, "new")]));
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(g2.ledger.shards.versions().of_key(&key), version);
    assert_ne!(found(&g2, Operation::Get(key)).version, version);
}

#[test]
fn nothing_that_is_applied_behind_the_freeze_changes_the_shard() {
    let (mut g1, mut g2) = pair();
    let done = move_money(9, 1, 2, 1);
    g1.transfer(done);
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    let before = g1.ledger.view().totals();
    let key = keys().next().unwrap();
    for transfer in [move_money(1, 1, 2, 1), move_money(2, 101, 1, 1), move_money(3, 1, 2, 0), move_money(4, 1, 2, 99)]
    {
        assert_eq!(g1.transfer(transfer), RETRY, "{transfer:?}");
    }
    assert_eq!(g1.transact(&transaction_of(5, &[put(&key, "v")])).map(|done| done.result), RETRY);
    let new = NewAccount { id: AccountId(1), ledger: 1, code: 1, ..NewAccount::default() };
    for command in [cancel(move_money(6, 1, 2, 1)), create(&[new])] {
        let outputs = g1.run_one(command);
        assert!(matches!(
            &outputs[..],
            [ApplyOutput::Client(it)] if it.result == CommandResult::Refused(RefusalReason::Overloaded)
        ));
    }
    assert_eq!(g1.transfer(done), Some(COMMITTED), "a retry is answered");
    let after = g1.ledger.view().totals();
    assert_eq!((after.ids, after.keys, after.ledgers), (before.ids, before.keys, before.ledgers));
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Complete);
}

#[test]
fn a_piece_applies_once_in_its_order_and_only_for_the_newest_stream() {
    let (mut g1, mut g2) = pair();
    for id in 1..=160 {
        g1.transfer(move_money(id, 1 + id % 2, 2 - id % 2, 1));
    }
    let mut old = MoveDriver::start(S0, &mut g1, &mut g2);
    let pieces = old.pieces(&mut g1);
    let import =
        |to: &mut LedgerFixture, at: usize| progress(to.step(MoveCommand::Import(pieces[at].clone()))).unwrap().pieces;
    // Only the next piece in sequence raises the count of imported pieces.
    assert_eq!([1, 0, 0, 2].map(|at| import(&mut g2, at)), [0, 1, 1, 1]);
    g1.lead(2);
    let new = MoveDriver::resume(S0, &g1, &mut g2);
    assert_eq!((import(&mut g2, 0), moves(g2.step(MoveCommand::Expect(old.offer)))), (0, vec![]));
    new.finish(&mut g1, &mut g2);
    assert_eq!(ids(&g2, ALL).0, (1..=160).collect::<Vec<_>>());
}

#[test]
fn values_that_come_back_and_deleted_keys_reach_the_copy() {
    let (mut g1, mut g2) = pair();
    let keys: Vec<Key> = keys().take(300).collect();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    let mut rng = drachma_protocol::rng::Rng::new(3);
    for id in 1..=12 {
        let change = |key: &Key| match rng.below(if id % 3 == 0 { 300 } else { 6 }) {
            0 => Some(Operation::Delete(key.clone())),
            1 | 2 => Some(put(key, ["a", "b"][rng.below(2) as usize])),
            _ => None,
        };
        let operations: Vec<Operation> =
            keys.iter().filter_map(change).chain([pay(1 + id % 2, 2 - id % 2, 5)]).collect();
        g1.committed(&transaction_of(id, &operations));
        moving.round(&mut g1, &mut g2);
    }
    let values = |fixture: &LedgerFixture| {
        keys.iter().map(|key| found(fixture, Operation::Get(key.clone())).reply).collect::<Vec<_>>()
    };
    let before = values(&g1);
    moving.finish(&mut g1, &mut g2);
    assert_eq!((values(&g2), g2.balance(1), g1.ledger.view().totals().keys), (before, 10, 0));
}

#[test]
fn a_copy_that_differs_from_its_seal_is_never_complete() {
    for is_malformed in [false, true] {
        let (mut g1, mut g2) = pair();
        let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
        moving.round(&mut g1, &mut g2);
        g1.transfer(move_money(1, 1, 2, 4));
        moving.freeze(&mut g1, 1);
        let rows = if is_malformed { Bytes::from_static(b"\xc1") } else { Bytes::new() };
        let piece = MovePiece { rows, ..moving.pieces(&mut g1).remove(0) };
        assert_eq!(progress(g2.step(MoveCommand::Import(piece))).unwrap().state, CopyState::Differs);
        let again = MoveOffer {
            stream: drachma_protocol::message::moves::StreamId { number: 2, ..moving.offer.stream },
            ..moving.offer
        };
        assert_eq!(progress(g2.step(MoveCommand::Expect(again))).unwrap().state, CopyState::Differs);
    }
}

#[test]
fn a_round_only_examines_the_chunks_that_have_changed() {
    let large = |group| {
        let map = ShardMap::new(Layout::hash(2), vec![G1, G2]);
        let genesis = Genesis { map, accounts: 100_000, ..genesis(group, LedgerLimits::default()) };
        LedgerFixture::bootstrap(FORMAT, Ledger::new(7, &genesis))
    };
    let mut g1 = large(G1);
    g1.run_one(Command::Move(MoveCommand::Order((
        1,
        MoveOrder { shard: S0, generation: ShardGeneration(1), action: to(G2) },
    ))));
    let mut moving = MoveDriver::offered(S0, &g1, Default::default());
    assert!(moving.slices(&mut g1) > 45_000);
    moving.pieces(&mut g1);
    let own: Vec<u128> = (1..).filter(|id| g1.ledger.shards.lookup(AccountId(*id)).is_own()).take(2).collect();
    assert_eq!(g1.transfer(move_money(1, own[0], own[1], 1)), Some(COMMITTED));
    assert!(moving.slices(&mut g1) < 100);
}

#[test]
fn nothing_expires_while_frozen_and_dates_do_not_go_back() {
    let (mut g1, mut g2) = pair();
    g1.committed(&create_hold(1, 1, 101, 4, Span(1_500_000)));
    g1.committed(&create_hold(2, 101, 2, 3, Span(1_500_000)));
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    g1.time = 2_000_000;
    g1.run([]);
    assert_eq!((g1.totals_of(1), g1.totals_of(2)), ([4, 0, 0, 10], [0, 0, 3, 10]));
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::DatesDiffer);
    g2.time = 1_200_000;
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Complete);
    let end = moving.commit(&mut g1, 1).unwrap();
    g2.step(MoveCommand::End(end));
    assert_eq!(g2.ledger.date(), Date(2_000_000));
    assert!(matches!(g2.run([])[..], [ApplyOutput::Txn(TxnOutput::Due(expire))] if expire.pending == TransferId(1)));
}

#[test]
fn rows_that_stay_behind_do_not_count() {
    let (mut g1, mut g2) = pair();
    let flags = Flags::HISTORY;
    g1.create(&[NewAccount { id: AccountId(102), ledger: 1, code: 1, flags, ..NewAccount::default() }]);
    g1.transfer(move_money(1, 102, 101, 1));
    g1.transfer(move_money(2, 1, 102, 1));
    let sides = |fixture: &LedgerFixture| {
        let page = fixture.ledger.view().posted_page(&PageCall { from: 0, limit: 100 });
        assert_eq!(ids(fixture, ALL).0.len(), page.rows.len());
        page.rows.iter().map(|row| (row.transfer.id.0, row.sides)).collect::<Vec<_>>()
    };
    let moved = ShardId(2);
    let mut cancelled = MoveDriver::start(ShardId(2), &mut g1, &mut g2);
    cancelled.round(&mut g1, &mut g2);
    assert_eq!((sides(&g2), g1.order(moved, CANCEL)), (vec![], OrderResult::Accepted));
    move_shard(moved, &mut g1, &mut g2);
    assert_eq!((sides(&g1), sides(&g2)), (vec![(2, Sides::Debit)], vec![(1, Sides::Both), (2, Sides::Credit)]));
    move_shard(moved, &mut g2, &mut g1);
    g1.ledger = reloaded(&mut g1);
    assert_eq!((sides(&g1), sides(&g2)), (vec![(2, Sides::Debit), (1, Sides::Both), (2, Sides::Credit)], vec![]));
    assert_eq!(ids(&g1, List { of: ListOf::Account(AccountId(102)), ..ALL }).0, [1, 2]);
    assert_eq!(listed(&g1, List { of: ListOf::Balances(AccountId(102)), ..ALL }).unwrap().rows.len(), 2);
}

#[test]
fn a_pending_transfer_whose_accounts_part_and_meet_ends_on_both_sides() {
    let (mut g1, mut g2) = pair();
    g1.committed(&create_hold(1, 1, 101, 4, Span(500)));
    g1.committed(&create_hold(2, 1, 101, 3, None));
    move_shard(S0, &mut g1, &mut g2);
    let sides = |fixture: &LedgerFixture| fixture.ledger.view().pending(txn(1, 1)).map(|hold| (hold.sides, hold.state));
    assert_eq!([sides(&g1), sides(&g2)], [Sides::Credit, Sides::Debit].map(|side| Some((side, PendingState::Open))));
    g1.time = 600;
    g2.time = 600;
    assert_eq!(g1.run([]), [], "the debit account's group decides");
    assert!(matches!(g2.run([])[..], [ApplyOutput::Txn(TxnOutput::Due(_))]));
    move_shard(ShardId(2), &mut g1, &mut g2);
    g2.time = 2_000_000;
    g2.committed(&capture_hold(3, (2, 1, 101), Some(2)));
    assert_eq!((sides(&g2), sides(&g1)), (Some((Sides::Both, PendingState::Expired)), None));
    assert_eq!((g2.totals_of(1), g2.totals_of(101)), ([0, 2, 0, 10], [0, 0, 0, 2]));
}

#[test]
fn one_row_arrives_ended_while_the_other_awaits_the_decision() {
    let (mut g1, mut g2) = pair();
    let begun = CrossGroupTxn::new(create_hold(1, 1, 11, 4, None), 1);
    let replies = begun.prepare_both(&mut g1, &mut g2);
    begun.commit(&mut g1, &mut g2, replies);
    let posted = CrossGroupTxn::new(capture_hold(2, (1, 1, 11), None), 2);
    let replies = posted.prepare_both(&mut g1, &mut g2);
    g1.run_one(posted.decide(Verdict::Commit, replies));
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(g2.transact(&release_hold(3, (1, 1, 11))), None, "it waits for the lock");
    assert!(is_resolved(&g2.run_one(posted.resolve(Verdict::Commit, Vec::new()))));
    assert_eq!((g2.totals_of(1), g2.totals_of(11)), ([0, 4, 0, 10], [0, 0, 0, 14]));
    assert_eq!(g2.ledger.view().outcome(txn(3, 1)), Some(Outcome::Rejected(Reason::PendingAlreadyPosted)));
}

#[test]
fn the_money_that_a_shard_has_sent_counts_in_both_groups() {
    let (mut g1, mut g2) = pair();
    g1.transfer(move_money(1, 1, 101, 4));
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(g2.transfer(move_money(2, 1, 11, 1)), Some(COMMITTED));
    let [source, target] = [&g1, &g2].map(|fixture| fixture.ledger.view().totals().ledgers[0]);
    assert_eq!((source.credits - source.debits, source.received, source.sent), (4, 4, 0));
    assert_eq!((target.debits - target.credits, target.received, target.sent), (4, 0, 4));
}

#[test]
fn a_cursor_continues_after_its_last_row_wherever_the_shard_is() {
    for newest in [false, true] {
        let (mut g1, mut g2) = pair();
        // More rows than one search examines.
        let batch: Vec<Transfer> = (1..=2_600).map(|id| move_money(id, 1 + id % 2, 2 - id % 2, 1)).collect();
        g1.run_one(transfers(&batch));
        g2.transfer(move_money(1, 11, 12, 1));
        let mut all = Vec::new();
        let mut from = None;
        for page in 0.. {
            let (rows, next) = ids(&g1, List { of: ListOf::Account(AccountId(1)), newest, from, limit: 700, ..ALL });
            all.extend(rows);
            from = next;
            if from.is_none() {
                break;
            }
            if page < 3 {
                let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
                for piece in moving.pieces(&mut g1) {
                    drop(g2.run_one(Command::Move(MoveCommand::Import(piece))));
                }
                moving.finish(&mut g1, &mut g2);
                std::mem::swap(&mut g1, &mut g2);
            }
        }
        if newest {
            all.reverse();
        }
        assert_eq!(all, (1..=2_600).collect::<Vec<_>>());
    }
}

#[test]
fn importing_reads_no_page() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::bootstrap(FORMAT, Ledger::with_parts(7, &genesis(G2, LedgerLimits::default()), 1));
    // The multiplication scatters the ids, so that those of the two groups interleave.
    let id = |n: u128| n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    let batch =
        |first: u128| (1..=2_000).map(move |n| move_money(id(n + first * 10_000), first + n % 2, first + 1 - n % 2, 1));
    g1.run_one(transfers(&batch(1).collect::<Vec<_>>()));
    g2.run_one(transfers(&batch(11).collect::<Vec<_>>()));
    g2.run_tasks();
    let reads = crate::lsm::file::reads;
    let before = reads();
    assert!(g2.ledger.view().outcome(txn(id(110_001), 12)).is_some() && reads() > before, "its own ids are on disk");
    g1.order(S0, to(G2));
    let mut moving = MoveDriver::offered(S0, &g1, Default::default());
    g2.run_one(Command::Move(MoveCommand::Expect(moving.offer)));
    let pieces = moving.pieces(&mut g1);
    let before = reads();
    for piece in pieces {
        drop(g2.run_one(Command::Move(MoveCommand::Import(piece))));
    }
    assert_eq!(g2.ledger.view().totals().posted, 4_000);
    assert_eq!(reads(), before);
}

#[test]
fn the_record_of_a_move_outlives_its_leader() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    assert_eq!(moves(g1.step(MoveCommand::Forget(moving.id))), [], "it is undecided");
    moving.freeze(&mut g1, 1);
    moving.round(&mut g1, &mut g2);
    moving.commit(&mut g1, 1).unwrap();
    g1.lead(2);
    assert!(
        matches!(reloaded(&mut g1).view().departures()[..], [it] if matches!(it.phase, DeparturePhase::Committed(_)))
    );
}

#[test]
fn replies_and_the_records_of_ids_move_with_their_shard() {
    let (mut g1, mut g2) = pair();
    let key = keys().next().unwrap();
    let transaction = transaction_of(7, &[Operation::Read(AccountId(1)), pay(1, 2, 4), pay(2, 3, 1), put(&key, "v")]);
    let replies: Vec<Reply> = g1.committed(&transaction);
    g1.run_one(cancel(move_money(8, 1, 2, 1)));
    let records =
        |fixture: &LedgerFixture| listed(fixture, List { of: ListOf::Id(TransferId(7)), ..ALL }).unwrap().rows;
    let before = records(&g1);
    assert!(matches!(&before, ListedRows::Recorded(rows) if rows.len() == 2));
    g2.transfer(move_money(1, 11, 12, 1));
    move_shard(S0, &mut g1, &mut g2);
    let again = g2.transact(&transaction).unwrap();
    assert_eq!((again.replayed, again.replies, records(&g2)), (true, Some(replies), before));
    assert_eq!(g2.transfer(move_money(8, 1, 2, 1)), Some(rejected(Reason::Cancelled)));
}
