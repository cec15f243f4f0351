//! Tests the capacity limits for in-memory data, which the leader's configuration sets.

use drachma_protocol::format::NEXT;
use drachma_protocol::ids::ShardId;
use drachma_protocol::message::memory::HoldsStatus;
use drachma_protocol::message::moves::{CopyState, MoveCommand};
use drachma_protocol::model::{CreateResult, Key, Operation, Put, Swap, Transaction, Value};

use super::keys::{CrossGroupTxn, key_of, pair, pay, put, transaction_of, voted};
use super::moving::{MoveDriver, progress, reloaded};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::shards::keys::KEY_OVERHEAD;

const ACCOUNTS_LIMIT: TransferResult = rejected(Reason::AccountsLimit);
const HOLDS_LIMIT: TransferResult = rejected(Reason::HoldsLimit);
const KEY_BYTES_LIMIT: TransferResult = rejected(Reason::KeyBytesLimit);

fn new(id: u128) -> NewAccount {
    NewAccount { id: AccountId(id), ledger: 1, code: 1, ..NewAccount::default() }
}

fn result(fixture: &mut LedgerFixture, transaction: &Transaction) -> TransferResult {
    fixture.transact(transaction).expect("it does not wait").result
}

/// Puts a value of this length.
fn long(key: &Key, length: usize) -> Operation {
    Operation::Put(Put::new(key.clone(), Value::new(vec![b'x'; length]).expect("a value")))
}

#[test]
fn accounts_are_created_up_to_the_limit_and_more_when_it_is_raised() {
    let mut fixture = LedgerFixture::new(G1);
    let capacity = |accounts| Capacity { accounts, ..Capacity::default() };
    fixture.lead_with(2, capacity(12));
    assert_eq!(fixture.ledger.view().used().accounts, 10, "reserved ones do not count");
    let outputs = fixture.run_one(create(&[new(101), new(102), new(103), new(101)]));
    let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
    let expected = [CreateResult::Created, CreateResult::Created, CreateResult::Limit, CreateResult::Exists];
    assert_eq!(output.result, CommandResult::Created(expected.to_vec()));
    assert_eq!(result(&mut fixture, &transaction_of(1, &[Operation::Create(new(103)), pay(1, 2, 1)])), ACCOUNTS_LIMIT);
    assert_eq!(result(&mut fixture, &transaction_of(2, &[Operation::Create(new(102)), pay(1, 2, 1)])), COMMITTED);
    fixture.lead_with(3, capacity(13));
    assert_eq!(
        result(&mut fixture, &transaction_of(3, &[Operation::Create(new(103)), Operation::Create(new(104))])),
        ACCOUNTS_LIMIT
    );
    assert_eq!(result(&mut fixture, &transaction_of(4, &[Operation::Create(new(103))])), COMMITTED);
    assert_eq!((fixture.ledger.view().used().accounts, fixture.ledger.view().capacity()), (13, capacity(13)));
}

#[test]
fn keys_grow_up_to_the_limit_and_can_still_be_changed_and_removed() {
    let mut fixture = LedgerFixture::new(G1);
    let [second, first] = [0, 1].map(|number| key_of(G1, number)); // The first key has at least the same length.
    let key_bytes = (KEY_OVERHEAD + first.as_bytes().len()) as u64 + 100;
    fixture.lead_with(2, Capacity { key_bytes, ..Capacity::default() });
    assert_eq!(result(&mut fixture, &transaction_of(1, &[long(&first, 101)])), KEY_BYTES_LIMIT);
    assert_eq!(result(&mut fixture, &transaction_of(2, &[long(&first, 100)])), COMMITTED);
    assert_eq!(fixture.ledger.view().used().key_bytes, key_bytes);
    assert_eq!(result(&mut fixture, &transaction_of(3, &[put(&second, "")])), KEY_BYTES_LIMIT);
    let append = Operation::Append(Put::new(first.clone(), Value::new("x").expect("a value")));
    assert_eq!(result(&mut fixture, &transaction_of(4, &[append])), KEY_BYTES_LIMIT);
    assert_eq!(result(&mut fixture, &transaction_of(5, &[long(&first, 100)])), COMMITTED);
    assert_eq!(result(&mut fixture, &transaction_of(6, &[pay(1, 2, 1), Operation::Get(first.clone())])), COMMITTED);
    let swap = Operation::Swap(Swap { left: first.clone(), right: second.clone() });
    assert_eq!(result(&mut fixture, &transaction_of(7, &[swap])), COMMITTED, "it moves what there is");
    assert_eq!(result(&mut fixture, &transaction_of(8, &[Operation::Delete(second), put(&first, "a")])), COMMITTED);
}

#[test]
fn across_groups_each_group_checks_its_own_capacity() {
    let (mut g1, mut g2) = pair();
    g2.lead_with(2, Capacity { accounts: 10, key_bytes: KEY_OVERHEAD as u64 + 100, ..Capacity::default() });
    let [here, there] = [G1, G2].map(|group| key_of(group, 0));
    let swap = Operation::Swap(Swap { left: here.clone(), right: there.clone() });
    for (counter, operations, vote) in [
        (1, vec![put(&here, "a"), long(&there, 200)], VoteKind::No(Reason::KeyBytesLimit.into())),
        // The value from the other group may have the maximum size.
        (2, vec![put(&key_of(G1, 1), "a"), swap], VoteKind::No(Reason::KeyBytesLimit.into())),
        (3, vec![put(&here, "a"), long(&there, 50)], VoteKind::Yes),
    ] {
        let cross_txn = CrossGroupTxn::new(transaction_of(counter.into(), &operations), counter);
        assert_eq!(voted(&g2.run_one(cross_txn.prepare())).0, vote, "{operations:?}");
    }
    assert_eq!(g1.ledger.view().capacity(), Capacity::default());
    assert_eq!(result(&mut g1, &transaction_of(9, &[long(&here, 200)])), COMMITTED);
}

fn with_holds(holds: u64) -> Capacity {
    Capacity { holds, ..Capacity::default() }
}

#[test]
fn a_full_group_rejects_new_holds_and_ends_old_ones() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.lead_with(2, with_holds(3));
    let results = [1, 2, 3, 4].map(|id| result(&mut fixture, &create_hold(id, id, 9, 2, None)));
    assert_eq!(results, [COMMITTED, COMMITTED, COMMITTED, HOLDS_LIMIT]);
    assert_eq!(fixture.ledger.view().holds_status(), HoldsStatus { open: 3, limit: 3, ledger: Some(1) });

    // Even above the limit, transactions commit unless they increase the number of holds.
    fixture.lead_with(3, with_holds(1));
    let exchange =
        [release_hold(6, (1, 1, 9)), create_hold(7, 1, 9, 1, None)].map(|request| request.operations[0].clone());
    for passes in [
        transaction_of(5, &exchange),
        capture_hold(8, (2, 2, 9), Some(1)),
        release_hold(9, (3, 3, 9)),
        transaction_of(10, &[pay(1, 2, 1)]),
    ] {
        assert_eq!(result(&mut fixture, &passes), COMMITTED, "{passes:?}");
    }
    assert_eq!(result(&mut fixture, &create_hold(11, 1, 9, 1, None)), HOLDS_LIMIT);

    // After the limit is raised, the rejected id keeps its outcome, and a new id commits.
    fixture.lead_with(4, with_holds(2));
    assert_eq!([11, 12].map(|id| result(&mut fixture, &create_hold(id, 1, 9, 1, None))), [HOLDS_LIMIT, COMMITTED]);
}

#[test]
fn a_hold_counts_from_its_vote_on_whatever_memory_a_replica_has() {
    let (_, mut g2) = pair();
    g2.lead_with(2, with_holds(1));
    let mut other = LedgerFixture { ledger: reloaded(&mut g2), time: 0, log: Vec::new() };
    other.ledger.limit_backlog(Some(0));
    let holds = [1, 2, 3, 4].map(|id| CrossGroupTxn::new(create_hold(id.into(), 1, 10 + u128::from(id), 1, None), id));
    let full = VoteKind::No(Reason::HoldsLimit.into());
    for fixture in [&mut g2, &mut other] {
        let vote = |fixture: &mut LedgerFixture, index: usize| voted(&fixture.run_one(holds[index].prepare())).0;
        assert_eq!([0, 1].map(|index| vote(fixture, index)), [VoteKind::Yes; 2], "each counts half");
        fixture.run_one(holds[0].resolve(Verdict::Commit, Vec::new()));
        fixture.ledger = reloaded(fixture);
        assert_eq!(vote(fixture, 2), full);
        fixture.run_one(holds[1].resolve(Verdict::Abort, Vec::new()));
        assert_eq!(vote(fixture, 3), VoteKind::Yes);
    }
}

#[test]
fn the_test_version_has_another_reason_for_too_many_holds() {
    let mut fixture = LedgerFixture::at_format(NEXT, G1, LedgerLimits::default());
    fixture.lead_with(2, with_holds(1));
    assert_eq!(
        [1, 2].map(|id| result(&mut fixture, &create_hold(id, 1, 2, 1, None))),
        [COMMITTED, rejected(Reason::Other)]
    );
}

#[test]
fn a_shard_takes_its_holds_along_if_the_target_has_room() {
    let (mut g1, mut g2) = pair();
    for id in 1..=2 {
        drop(g1.committed(&create_hold(id, 1, 2, 1, None)));
    }
    g1.lead_with(2, with_holds(1));
    g2.lead_with(2, with_holds(1));
    let moving = MoveDriver::start(ShardId(0), &mut g1, &mut g2);
    assert_eq!(progress(g2.step(MoveCommand::Expect(moving.offer))).map(|copy| copy.state), Some(CopyState::NoRoom));
    g2.lead_with(3, with_holds(2));
    MoveDriver::resume(ShardId(0), &g1, &mut g2).finish(&mut g1, &mut g2);
    assert_eq!([&g1, &g2].map(|fixture| fixture.ledger.view().used().holds), [0, 2]);
}
