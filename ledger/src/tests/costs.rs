//! Tests that no request makes a response too large, an entry too long, or the state too big.
//!
//! Work is counted in *steps*. Once a user has spent `STEPS_PER_USER` (4,096) steps in an entry, its further costly
//! transactions get `Retry`.

use drachma_protocol::format::FORMAT;
use drachma_protocol::message::client::{Response, TransactionsDone};
use drachma_protocol::model::{
    Add, CreateResult, Key, Operation, Put, Scan, Transaction, UserRole, VALUE_LIMIT, Value,
};
use drachma_protocol::wire::frame::LIMIT_CLIENT;

use super::keys::{CrossGroupTxn, all_done, at_once, command, done, key_of, put, transaction_of, voted};
use super::*;

const RETRY: TransferResult = TransferResult::Retry;

fn user(name: &str) -> Grant {
    Grant::new(name.parse().unwrap(), &[UserRole::Manager], None, None).unwrap()
}

/// The key with this suffix in a part of g1.
fn key(suffix: impl std::fmt::Display) -> Key {
    Key::new([key_of(G1, 0).as_bytes(), format!("/{suffix}").as_bytes()].concat()).unwrap()
}

fn put_of_size(key: Key, bytes: usize) -> Put {
    Put::new(key, Value::new(vec![b'v'; bytes]).unwrap())
}

fn scan(limit: u32) -> Operation {
    Operation::Scan(Scan { from: key(""), to: None, limit })
}

/// A fixture in which these keys have values of the maximum size.
fn with_long_values(keys: std::ops::Range<u32>) -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    let puts: Vec<_> = keys.map(|n| Operation::Put(put_of_size(key(n), VALUE_LIMIT))).collect();
    fixture.committed(&transaction_of(1, &puts));
    fixture
}

/// Applies an entry; returns its outputs, and the number of its steps.
pub(super) fn run_counting_steps(fixture: &mut LedgerFixture, commands: Vec<Command>) -> (Vec<ApplyOutput>, usize) {
    let content = EntryContent::Commands(commands);
    let entry = to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content });
    fixture.ledger.begin(fixture.ledger.applied(), entry);
    let mut outputs = Vec::new();
    assert!(fixture.ledger.apply(usize::MAX, &mut outputs));
    (outputs, fixture.ledger.last_work())
}

fn result(output: &ApplyOutput) -> TransferResult {
    done(std::slice::from_ref(output)).expect("the result of a transaction").result
}

#[test]
fn the_keys_at_which_scans_continue_count_towards_the_size_of_a_response() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.committed(&transaction_of(1, &[put(&key("x".repeat(1000)), "")]));
    let batch: Vec<_> = (2..10).map(|id| transaction_of(id, &vec![scan(0); 1024])).collect();
    let items = all_done(&fixture.run_one(at_once(&batch))).to_vec();
    assert_eq!((items[0].done.result, items[7].done.result), (COMMITTED, RETRY));
    assert!(to_vec(&Response::Transactions(TransactionsDone { items })).len() < LIMIT_CLIENT);
}

#[test]
fn rejected_and_read_only_transactions_use_up_the_budget_of_their_user_alone() {
    let append = Operation::Append(put_of_size(key(0), 0));
    let rejected_late = [append, Operation::Add(Add { key: key(0), delta: 1 })];
    for operations in [&rejected_late[..], &vec![scan(1024); 3], &[Operation::Get(key(0))]] {
        let mut fixture = with_long_values(0..4);
        let from = |name, id, operations: &[Operation]| sent_by(&user(name), command(&transaction_of(id, operations)));
        let mut commands: Vec<_> = (10..40).map(|id| from("greedy", id, operations)).collect();
        commands.extend([from("modest", 40, operations), from("greedy", 41, &[put(&key("small"), "")])]);
        let (outputs, steps) = run_counting_steps(&mut fixture, commands);
        let results: Vec<_> = outputs.iter().map(result).collect();
        assert!(results[0].is_outcome() && results[8..30].iter().all(|result| *result == RETRY), "{results:?}");
        assert_eq!((results[30], results[31]), (results[0], COMMITTED), "others, and what is cheap, still run");
        // The greedy user spends a whole budget. The upper bound allows for its overshoot and for the other user.
        assert!((4096..12_000).contains(&steps), "the work is counted in steps: {steps}");
        assert_eq!(result(&fixture.run_one(from("greedy", 39, operations))[0]), results[0], "the next entry has room");
    }
}

#[test]
fn replayed_replies_use_up_the_budget() {
    let mut fixture = with_long_values(0..1);
    let transaction = transaction_of(2, &[put(&key("small"), ""), Operation::Get(key(0))]);
    let outputs = fixture.run(vec![command(&transaction); 20]);
    assert_eq!((result(&outputs[1]), result(&outputs[19])), (COMMITTED, RETRY));
}

#[test]
fn prepares_use_up_the_budget() {
    let mut fixture = with_long_values(0..1);
    let cross_group = |id| {
        CrossGroupTxn::new(transaction_of(id, &[Operation::Get(key(0)), Operation::Get(key_of(G2, 0))]), id as u64)
    };
    let votes = votes(&fixture.run((10..30).map(|id| cross_group(id).begin()).collect::<Vec<_>>()));
    assert_eq!((votes[0], votes[19]), (VoteKind::Yes, VoteKind::Expired));
}

#[test]
fn a_batch_of_long_transactions_runs_in_part() {
    let mut fixture = LedgerFixture::new(G1);
    let batch: Vec<_> = (1..=100).map(|id| transaction_of(id, &vec![Operation::Delete(key(0)); 1024])).collect();
    let (outputs, steps) = run_counting_steps(&mut fixture, vec![at_once(&batch)]);
    let results: Vec<_> = all_done(&outputs).iter().map(|item| (item.index, item.done.result)).collect();
    // The first 16 transactions use up the user's steps.
    let expected = (0..100).map(|index| (index, if index < 16 { COMMITTED } else { RETRY }));
    assert_eq!(results, expected.collect::<Vec<_>>());
    assert!(steps < 10_000, "{steps}");
}

#[test]
fn each_value_that_is_appended_to_counts_once_towards_the_size_of_a_transaction() {
    let mut fixture = with_long_values(0..8);
    let append = |number| Operation::Append(put_of_size(key(number), 0));
    fixture.committed(&transaction_of(2, &(0..1024).map(|n| append(n % 7)).collect::<Vec<_>>()));
    let too_many = transaction_of(3, &(0..8).map(append).collect::<Vec<_>>());
    assert_eq!(fixture.transact(&too_many).unwrap().result, rejected(Reason::TooLarge));
}

#[test]
fn credits_to_an_account_do_not_each_reconsider_all_that_wait_there() {
    let mut fixture = LedgerFixture::new(G1);
    let new = |id| NewAccount { id: AccountId(id), ledger: 1, code: 1, ..NewAccount::default() };
    fixture.create(&[new(101)]);
    assert_eq!(fixture.transfer(move_money(1, 101, 1, 1_000_000)), Some(COMMITTED));
    fixture.begin(move_money(2, 1, 11, 1_000_000), 1);
    fixture.run_one(transfers(&(1000..2000).map(|id| move_money(id, 1, 2, 500_000)).collect::<Vec<_>>()));
    let credits: Vec<_> = (2000..2200).map(|id| move_money(id, 101, 1, 1)).collect();
    let (outputs, steps) = run_counting_steps(&mut fixture, vec![transfers(&credits)]);
    assert!(steps < 1000, "{steps}");
    assert_eq!(late(&outputs), [], "all keep their places");
    assert_eq!(fixture.balance(1), 1_000_210, "every credit is posted");
}

#[test]
fn many_keys_are_not_compared_with_many_locked_ranges() {
    let mut fixture = LedgerFixture::new(G1);
    let unrelated_scan = |n| Operation::Scan(Scan { from: key(format!("z{n}")), to: None, limit: 1 });
    let operations: Vec<_> = (0..1000).map(unrelated_scan).chain([Operation::Get(key_of(G2, 0))]).collect();
    assert_eq!(voted(&fixture.run_one(CrossGroupTxn::new(transaction_of(1, &operations), 1).begin())).0, VoteKind::Yes);
    let puts = |id, count| transaction_of(id, &(0..count).map(|n| put(&key(n), "")).collect::<Vec<_>>());
    assert_eq!(
        [puts(2, 1000), puts(3, 100)].map(|request| fixture.transact(&request).unwrap().result),
        [RETRY, COMMITTED]
    );
}

/// A fixture in which a transaction in doubt has locked `key(0)`.
fn with_locked_key() -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    fixture.run_one(CrossGroupTxn::new(transaction_of(1, &[put(&key(0), ""), put(&key_of(G2, 0), "")]), 1).begin());
    fixture
}

#[test]
fn waiting_transactions_are_limited_in_bytes_and_a_user_gets_half() {
    let mut fixture = with_locked_key();
    let large = |id| Transaction {
        id: TransferId(id),
        ..transaction_of(2, &[Operation::Put(put_of_size(key(0), VALUE_LIMIT))])
    };
    let mut waits = |name, id| fixture.run_one(sent_by(&user(name), command(&large(id)))).is_empty();
    // Half of the queue's 32 MiB would fit 64 such values, but each transaction also has some overhead.
    assert_eq!((100..200).take_while(|id| waits("greedy", *id)).count(), 63);
    assert!(waits("modest", 200));
    fixture.time = LONG.0;
    assert_eq!(fixture.run([]).len(), 64, "they expire");
    assert_eq!(fixture.transact(&large(201)), None, "there is room again");
}

#[test]
fn few_requests_wait_for_the_same_transaction() {
    let mut fixture = with_locked_key();
    let transaction = transaction_of(2, &[Operation::Get(key(0))]);
    // `REQUESTERS_LIMIT` is 16, both for a queued transaction and for one that this group coordinates.
    assert_eq!((0..100).take_while(|_| fixture.transact(&transaction).is_none()).count(), 16);
    let coordinated = transaction_of(1, &[put(&key(0), ""), put(&key_of(G2, 0), "")]);
    assert_eq!((0..100).take_while(|_| fixture.transact(&coordinated).is_none()).count(), 16);
}

#[test]
fn a_group_has_no_more_ledgers_than_its_totals_have_room_for() {
    let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
    let map = ShardMap::new(Layout::Range(vec![range(1, 10), range(11, 20), range(101, 100_000)]), vec![G1, G2, G1]);
    let ledger = Ledger::new(7, &Genesis { map, ..genesis(G1, LedgerLimits::default()) });
    let mut fixture = LedgerFixture::bootstrap(FORMAT, ledger);
    let new = |id: u32, ledger| NewAccount { id: AccountId(id.into()), ledger, code: 1, ..NewAccount::default() };
    // One ledger less than the limit.
    let all: Vec<_> = (1..16_384).map(|ledger| new(1000 + ledger, ledger)).collect();
    for accounts in all.chunks(8000) {
        fixture.create(accounts);
    }
    let last = transaction_of(1, &[Operation::Create(new(101, 20_000)), put(&key_of(G2, 0), "")]);
    assert_eq!(
        voted(&fixture.run_one(CrossGroupTxn::new(last, 1).begin())).0,
        VoteKind::Yes,
        "in doubt, it counts already"
    );
    let beyond = transaction_of(2, &[Operation::Create(new(102, 20_001))]);
    assert_eq!(fixture.transact(&beyond).unwrap().result, rejected(Reason::AccountsLimit));
    let outputs = fixture.run_one(create(&[new(103, 20_001), new(104, 7)]));
    let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(output.result, CommandResult::Created(vec![CreateResult::Limit, CreateResult::Created]));
    let mut totals = fixture.ledger.view().totals();
    for row in &mut totals.ledgers {
        row.debits = u128::MAX;
        row.credits = u128::MAX;
        row.sent = u128::MAX;
        row.received = u128::MAX;
        row.debits_pending = u128::MAX;
        row.credits_pending = u128::MAX;
    }
    assert!(to_vec(&totals).len() < LIMIT_CLIENT / 2);
}
