//! Tests groups that start empty, and closing groups.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::bundle::BundleRefusal;
use drachma_protocol::message::command::Forget;
use drachma_protocol::message::members::CloseResult;
use drachma_protocol::message::moves::{
    CopyState, Destination, HistoryCursor, MoveAction, MoveCommand, MoveEnd, MoveOutput, OrderResult,
};

use super::bundles::{bundle, decision, end, id, raw, refusals, reversed, yes};
use super::moving::{MoveDriver, S0, move_shard, moves, reloaded};
use super::*;

const G3: GroupId = GroupId(3);
/// The only shard of g2, with the accounts 11 to 20.
const S1: ShardId = ShardId(1);

fn close(fixture: &mut LedgerFixture) -> CloseResult {
    let [MoveOutput::Closed(1, result)] = moves(fixture.step(MoveCommand::Close(1)))[..] else { panic!("no result") };
    assert_eq!(fixture.ledger.is_closed(), result == CloseResult::Closed);
    result
}

#[test]
fn a_group_without_shards_takes_some_and_serves_them() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(G3);
    assert_eq!(g3.transfer(move_money(1, 1, 11, 4)), Some(TransferResult::Moved));
    // s0 has moved before, which the new group does not know.
    move_shard(S0, &mut g1, &mut g2);
    move_shard(S0, &mut g2, &mut g3);
    move_shard(S1, &mut g2, &mut g3);
    assert_eq!(g3.transfer(move_money(1, 1, 11, 4)), Some(COMMITTED));
    assert_eq!((g3.balance(1), g3.balance(11)), (6, 14));
}

#[test]
fn a_group_with_a_shard_or_a_copy_does_not_close() {
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(G3);
    assert_eq!(close(&mut g2), CloseResult::HasShards);
    let moving = MoveDriver::start(S1, &mut g2, &mut g3);
    assert_eq!(close(&mut g3), CloseResult::HasShards);
    g3.step(MoveCommand::End(MoveEnd { id: moving.id, committed: None, generation: ShardGeneration(0) }));
    assert_eq!(close(&mut g3), CloseResult::Closed);
}

#[test]
fn a_group_keeps_the_record_of_a_move_until_it_is_acknowledged() {
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(G3);
    let mut moving = MoveDriver::start(S1, &mut g2, &mut g3);
    moving.freeze(&mut g2, 1);
    assert_eq!(moving.round(&mut g2, &mut g3), CopyState::Complete);
    moving.commit(&mut g2, 1).expect("it commits");
    assert_eq!(close(&mut g2), CloseResult::Busy);
    g2.step(MoveCommand::Forget(moving.id));
    assert_eq!(close(&mut g2), CloseResult::Closed);
}

#[test]
fn a_group_keeps_a_decision_until_it_is_acknowledged() {
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(G3);
    let transfer = move_money(1, 11, 1, 4);
    g2.begin(transfer, 1);
    g2.decide(transfer, 1, Verdict::Commit);
    move_shard(S1, &mut g2, &mut g3);
    assert_eq!(close(&mut g2), CloseResult::Busy);
    g2.run_one(Command::Forget(Forget {
        ended: vec![(TxnId::from(&transfer), attempt_at(G2, 1))],
        bundles: Vec::new(),
    }));
    assert_eq!(close(&mut g2), CloseResult::Closed);
}

#[test]
fn a_group_keeps_the_end_of_a_bundle_until_it_is_acknowledged() {
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(G3);
    let id = reversed(id(1, 1));
    let all = [move_money(1, 11, 1, 4)];
    g2.decide_bundle(decision(id, &raw(&all), Some(yes(id, 1))));
    move_shard(S1, &mut g2, &mut g3);
    assert_eq!(close(&mut g2), CloseResult::Busy);
    g2.run_one(Command::Forget(Forget { ended: Vec::new(), bundles: vec![id] }));
    assert_eq!(close(&mut g2), CloseResult::Closed);
}

#[test]
fn neither_a_mark_nor_a_refused_bundle_keeps_a_group_from_closing() {
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(G3);
    let all = [move_money(1, 1, 11, 4)];
    g2.run([bundle(id(1, 1), &all), end(id(1, 1), &[0])]);
    move_shard(S1, &mut g2, &mut g3);
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 2), &all))), Some(vec![(0, BundleRefusal::Moved)]));
    assert_eq!(close(&mut g2), CloseResult::Closed);
}

#[test]
fn a_closed_group_takes_nothing_on() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    move_shard(S1, &mut g2, &mut g1);
    assert_eq!(close(&mut g2), CloseResult::Closed);
    g2.ledger = reloaded(&mut g2);
    assert_eq!(g1.order(S0, MoveAction::Start(Destination::new(G2))), OrderResult::Accepted);
    assert_eq!(g2.step(MoveCommand::Expect(MoveDriver::offered(S0, &g1, HistoryCursor::default()).offer)), []);
    assert_eq!(g2.prepare(move_money(1, 1, 11, 4), 1), [VoteKind::Moved]);
    assert_eq!(
        refusals(&g2.run_one(bundle(id(1, 1), &[move_money(2, 1, 11, 4)]))),
        Some(vec![(0, BundleRefusal::Moved)])
    );
    assert!(matches!(g2.run_one(begin(move_money(3, 11, 1, 4), 1))[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]));
    assert_eq!(g2.transfer(move_money(4, 11, 12, 4)), Some(TransferResult::Moved));
    assert_eq!(close(&mut g2), CloseResult::Closed, "it still has nothing");
}

#[test]
fn the_digest_shows_that_a_group_is_closed() {
    let mut open = LedgerFixture::new(G3);
    let mut closed = LedgerFixture::new(G3);
    open.run([]);
    close(&mut closed);
    assert_ne!(open.ledger.view().totals().digest, closed.ledger.view().totals().digest);
}
