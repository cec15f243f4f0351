//! Tests the capacity limits for in-memory data, which the leader's configuration sets.

use super::keys::{Over, key_of, of, pair, pay, put, voted};
use super::*;
use crate::model::{CreateResult, Key, Operation, Put, Swap, Transaction, Value};

const ACCOUNTS_LIMIT: TransferResult = rejected(Reason::AccountsLimit);
const KEY_BYTES_LIMIT: TransferResult = rejected(Reason::KeyBytesLimit);

fn new(id: u128) -> NewAccount {
    NewAccount { id: AccountId(id), ledger: 1, code: 1, ..NewAccount::default() }
}

fn result(world: &mut World, transaction: &Transaction) -> TransferResult {
    world.transact(transaction).expect("it does not wait").result
}

fn long(key: &Key, length: usize) -> Operation {
    Operation::Put(Put { key: key.clone(), value: Value::new(vec![b'x'; length]).expect("a value") })
}

#[test]
fn accounts_are_created_up_to_the_limit_and_more_when_it_is_raised() {
    let mut world = World::new(G1);
    let capacity = |accounts| Capacity { accounts, ..Capacity::default() };
    world.lead_with(2, capacity(12));
    assert_eq!(world.ledger.view().used().accounts, 10, "reserved ones do not count");
    let session = world.register(5);
    let outputs = world.one(create(session, 1, &[new(101), new(102), new(103), new(101)]));
    let [Output::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
    let expected = [CreateResult::Created, CreateResult::Created, CreateResult::Limit, CreateResult::Exists];
    assert_eq!(output.result, CommandResult::Created(expected.to_vec()));
    assert_eq!(result(&mut world, &of(1, &[Operation::Create(new(103)), pay(1, 2, 1)])), ACCOUNTS_LIMIT);
    assert_eq!(result(&mut world, &of(2, &[Operation::Create(new(102)), pay(1, 2, 1)])), COMMITTED);
    world.lead_with(3, capacity(13));
    assert_eq!(result(&mut world, &of(3, &[Operation::Create(new(103)), Operation::Create(new(104))])), ACCOUNTS_LIMIT);
    assert_eq!(result(&mut world, &of(4, &[Operation::Create(new(103))])), COMMITTED);
    assert_eq!((world.ledger.view().used().accounts, world.ledger.view().capacity()), (13, capacity(13)));
}

#[test]
fn keys_grow_up_to_the_limit_and_can_still_be_changed_and_removed() {
    let mut world = World::new(G1);
    let [second, first] = [0, 1].map(|number| key_of(G1, number)); // The first key has at least the same length.
    let key_bytes = first.as_bytes().len() as u64 + 100;
    world.lead_with(2, Capacity { key_bytes, ..Capacity::default() });
    assert_eq!(result(&mut world, &of(1, &[long(&first, 101)])), KEY_BYTES_LIMIT);
    assert_eq!(result(&mut world, &of(2, &[long(&first, 100)])), COMMITTED);
    assert_eq!(world.ledger.view().used().key_bytes, key_bytes);
    assert_eq!(result(&mut world, &of(3, &[put(&second, "")])), KEY_BYTES_LIMIT);
    let append = Operation::Append(Put { key: first.clone(), value: Value::new("x").expect("a value") });
    assert_eq!(result(&mut world, &of(4, &[append])), KEY_BYTES_LIMIT);
    assert_eq!(result(&mut world, &of(5, &[long(&first, 100)])), COMMITTED);
    assert_eq!(result(&mut world, &of(6, &[pay(1, 2, 1), Operation::Get(first.clone())])), COMMITTED);
    let swap = Operation::Swap(Swap { left: first.clone(), right: second.clone() });
    assert_eq!(result(&mut world, &of(7, &[swap])), COMMITTED, "it moves what there is");
    assert_eq!(result(&mut world, &of(8, &[Operation::Delete(second), put(&first, "a")])), COMMITTED);
}

#[test]
fn across_groups_each_group_checks_its_own_capacity() {
    let (mut g1, mut g2) = pair();
    g2.lead_with(2, Capacity { accounts: 10, key_bytes: 100, ..Capacity::default() });
    let [here, there] = [G1, G2].map(|group| key_of(group, 0));
    let swap = Operation::Swap(Swap { left: here.clone(), right: there.clone() });
    for (counter, operations, vote) in [
        (1, vec![put(&here, "a"), long(&there, 200)], VoteKind::No(Reason::KeyBytesLimit.into())),
        // The value from the other group may have the maximum size.
        (2, vec![put(&key_of(G1, 1), "a"), swap], VoteKind::No(Reason::KeyBytesLimit.into())),
        (3, vec![put(&here, "a"), long(&there, 50)], VoteKind::Yes),
    ] {
        let over = Over::new(of(counter.into(), &operations), counter);
        assert_eq!(voted(&g2.one(over.prepare())).0, vote, "{operations:?}");
    }
    assert_eq!(g1.ledger.view().capacity(), Capacity::default());
    assert_eq!(result(&mut g1, &of(9, &[long(&here, 200)])), COMMITTED);
}
