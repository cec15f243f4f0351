//! Tests where prepares may wait, the order and cost of the queue, and conditions as bounds.

use drachma_protocol::model::{Balance, BalanceCondition, Condition, Freeze, Operation, Update, UserRole};

use super::costs::run_counting_steps;
use super::keys::{CrossGroupTxn, at_least, done, key_of, pay, put, transaction_of, when};
use super::moving::reloaded;
use super::phases::create_hold;
use super::*;

const YES: [VoteKind; 1] = [VoteKind::Yes];

/// Writes the same key in each group.
fn writer(id: u128) -> CrossGroupTxn {
    CrossGroupTxn::new(transaction_of(id, &[put(&key_of(G1, 0), "v"), put(&key_of(G2, 0), "v")]), 1)
}

fn abort(txn: &CrossGroupTxn) -> Command {
    txn.decide(Verdict::Abort, Vec::new())
}

/// The ids of the transactions that vote.
fn voters(outputs: &[ApplyOutput]) -> Vec<u128> {
    let voter = |output: &ApplyOutput| match output {
        ApplyOutput::Txn(TxnOutput::Voted { txn, .. }) => Some(txn.id.0),
        _ => None,
    };
    outputs.iter().filter_map(voter).collect()
}

#[test]
fn a_first_attempt_waits_only_in_its_highest_group() {
    let mut lower = LedgerFixture::new(G1);
    assert_eq!(votes(&lower.run_one(unordered(writer(1).begin()))), YES);
    assert_eq!(votes(&lower.run_one(unordered(writer(2).begin()))), [VoteKind::Blocked]);
    assert_eq!(votes(&lower.run_one(writer(3).begin())), [], "an ordered attempt waits");

    let mut higher = LedgerFixture::new(G2);
    assert_eq!(votes(&higher.run_one(unordered(writer(1).prepare()))), YES);
    assert_eq!(votes(&higher.run_one(unordered(writer(2).prepare()))), []);
}

#[test]
fn prepares_and_local_operations_get_a_lock_in_the_order_of_their_arrival() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.run([writer(1).begin(), writer(2).begin()]);
    assert_eq!(fixture.transact(&transaction_of(3, &[put(&key_of(G1, 0), "local")])), None);
    fixture.run_one(writer(4).begin());
    fixture.ledger = reloaded(&mut fixture);

    let outputs = fixture.run_one(abort(&writer(1)));
    assert_eq!((voters(&outputs), done(&outputs)), (vec![2], None));
    let outputs = fixture.run_one(abort(&writer(2)));
    assert_eq!((voters(&outputs), done(&outputs).map(|done| done.result)), (vec![4], Some(COMMITTED)));
}

#[test]
fn a_release_does_not_reconsider_the_whole_queue() {
    let mut fixture = LedgerFixture::new(G1);
    let key = key_of(G1, 0);
    let payer = |id| CrossGroupTxn::new(transaction_of(id, &[pay(1, 11, 1), put(&key, "v")]), 1);
    fixture.run((1..=1000).map(|id| payer(id).begin()).collect::<Vec<_>>());
    let contended = fixture.ledger.view().in_doubt_page().contended;
    let expected = format!("key {}", key.as_bytes().escape_ascii());
    assert_eq!(contended.iter().map(|one| (&one.subject, one.waiting)).collect::<Vec<_>>(), [(&expected, 999)]);

    let (outputs, steps) = run_counting_steps(&mut fixture, vec![abort(&payer(1))]);
    assert!(steps < 50, "{steps}");
    assert_eq!(voters(&outputs), [2]);
}

#[test]
fn readers_and_writers_of_an_account_that_take_turns_do_not_move_its_line() {
    let mut fixture = LedgerFixture::new(G1);
    let txn = |id| {
        let second = if id % 2 == 0 { pay(11, 1, 1) } else { Operation::Read(AccountId(11)) };
        CrossGroupTxn::new(transaction_of(id, &[Operation::Read(AccountId(1)), second]), 1)
    };
    fixture.run((1..=1000).map(|id| txn(id).begin()).collect::<Vec<_>>());
    for id in 1..=3 {
        let (outputs, steps) = run_counting_steps(&mut fixture, vec![abort(&txn(id))]);
        assert!(steps < 50, "{steps}");
        assert_eq!(voters(&outputs), [id + 1]);
    }
}

#[test]
fn a_passing_lock_does_not_move_the_line_of_those_that_lack_funds() {
    let mut fixture = LedgerFixture::new(G1);
    let payer = |id, amount| CrossGroupTxn::new(transaction_of(id, &[pay(1, 11, amount)]), 1);
    fixture.run([payer(1, 1).begin(), payer(2, 9).begin()]);
    fixture.run((3..=1000).map(|id| payer(id, 5).begin()).collect::<Vec<_>>());
    fixture.run_one(freeze_across(1001).begin());
    let (outputs, steps) = run_counting_steps(&mut fixture, vec![abort(&payer(1, 1))]);
    assert!(steps < 50 && voters(&outputs).is_empty(), "{steps}");
}

#[test]
fn a_large_transaction_that_is_evicted_takes_no_line_with_it() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[NewAccount { id: AccountId(101), ledger: 1, code: 1, ..NewAccount::default() }]);
    fixture.prepare(move_money(1, 11, 1, 1_000), 1);
    assert_eq!(fixture.transact(&transaction_of(2, &vec![pay(1, 2, 1); 1_000])), None);
    fixture.run((10..20).map(|id| writer(id).begin()).collect::<Vec<_>>());

    let credits: Vec<_> = (100..200).map(|id| move_money(id, 101, 1, 1)).collect();
    let outputs = fixture.run([transfers(&credits), abort(&writer(10))]);
    assert_eq!(done(&outputs).map(|done| done.result), Some(TransferResult::Retry));
    assert_eq!(voters(&outputs), [11]);
}

#[test]
fn later_readers_do_not_starve_a_writer() {
    let mut fixture = LedgerFixture::new(G1);
    let reads = [1, 11].map(|account| Operation::Read(AccountId(account)));
    let reader = |id| CrossGroupTxn::new(transaction_of(id, &reads), 1);
    assert_eq!(votes(&fixture.run_one(reader(1).begin())), YES);
    assert_eq!(fixture.begin(move_money(2, 1, 11, 1), 1), []);
    assert_eq!(votes(&fixture.run_one(reader(3).begin())), []);
    assert_eq!(voters(&fixture.run_one(abort(&reader(1)))), [2]);
}

fn freeze(account: u128) -> Operation {
    Operation::Update(Update { frozen: Some(Freeze::Debits), ..Update::of(AccountId(account), 1) })
}

/// Freezes an account in each group.
fn freeze_across(id: u128) -> CrossGroupTxn {
    CrossGroupTxn::new(transaction_of(id, &[freeze(1), freeze(11)]), 1)
}

#[test]
fn a_freeze_across_groups_goes_first_but_keeps_the_order_of_groups() {
    let mut fixture = LedgerFixture::new(G1);
    let payer = |id| CrossGroupTxn::new(transaction_of(id, &[pay(1, 11, 10)]), 1);
    fixture.run([payer(1).begin(), payer(2).begin()]);
    assert_eq!(votes(&fixture.run_one(unordered(freeze_across(3).begin()))), [VoteKind::Blocked]);
    assert_eq!(votes(&fixture.run_one(freeze_across(4).begin())), []);
    assert_eq!(voters(&fixture.run_one(abort(&payer(1)))), [4]);
}

#[test]
fn other_work_does_not_go_first_with_a_freeze() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.run([writer(1).begin(), writer(2).begin()]);
    assert_eq!(fixture.transact(&transaction_of(3, &[freeze(1), Operation::Delete(key_of(G1, 0))])), None);
    let outputs = fixture.run_one(abort(&writer(1)));
    assert_eq!((voters(&outputs), done(&outputs)), (vec![2], None));
}

#[test]
fn a_freeze_goes_to_the_front() {
    let mut fixture = LedgerFixture::new(G1);
    let holder = move_money(1, 1, 11, 10);
    fixture.begin(holder, 1);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 10)), None);
    assert_eq!(fixture.transact(&transaction_of(3, &[freeze(1)])), None);
    assert_eq!(late(&fixture.decide(holder, 1, Verdict::Abort))[0].2, rejected(Reason::Frozen));
}

#[test]
fn a_wait_that_reaches_its_deadline_names_its_subject() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.run_one(writer(1).begin());
    let operations = [put(&key_of(G1, 1), "free"), put(&key_of(G1, 0), "locked"), put(&key_of(G2, 0), "")];
    fixture.run_one(CrossGroupTxn::new(transaction_of(2, &operations), 1).begin());
    assert_eq!(fixture.transact(&transaction_of(3, &[pay(1, 2, 1), operations[1].clone()])), None);
    fixture.time = LONG.0;
    let outputs = fixture.run([]);
    assert_eq!(votes(&outputs), [VoteKind::TimedOut(1)]);
    assert_eq!(done(&outputs).map(|done| (done.result, done.waited_for)), Some((TransferResult::Retry, Some(2))));
}

#[test]
fn a_users_prepares_get_half_of_the_queue() {
    let mut fixture = LedgerFixture::with(G1, LedgerLimits { waiting: 16, ..LedgerLimits::default() });
    fixture.run_one(writer(1).begin());
    let mut waits = |user: &str, id| {
        let Command::Begin(begin) = writer(id).begin() else { unreachable!("it is a `Begin`") };
        let by = Grant::new(user.parse().unwrap(), &[UserRole::Manager], None, None).unwrap();
        votes(&fixture.run_one(Command::Begin(Begin { by, ..begin }))).is_empty()
    };
    assert_eq!((100..200).take_while(|id| waits("greedy", *id)).count(), 8);
    assert!(waits("modest", 200));
}

fn compared(account: u128, magnitude: u128) -> BalanceCondition {
    BalanceCondition { account: AccountId(account), balance: Balance { negative: false, magnitude } }
}

#[test]
fn payments_whose_conditions_hold_in_every_order_are_prepared_side_by_side() {
    let mut fixture = LedgerFixture::new(G1);
    let payment = |id| CrossGroupTxn::new(when(id, &[at_least(1, 8)], &[pay(1, 11, 1)]), 1);
    for id in 1..=3 {
        assert_eq!(votes(&fixture.run_one(payment(id).begin())), YES, "the last of three finds 8 of the 10");
    }
    assert_eq!(votes(&fixture.run_one(payment(4).begin())), []);
    assert_eq!(votes(&fixture.run_one(abort(&payment(2)))), YES);
}

#[test]
fn a_change_waits_only_if_it_could_break_a_prepared_condition() {
    let mut fixture = LedgerFixture::new(G1);
    let conditions = [at_least(1, 7), Condition::AtMost(compared(1, 12))];
    let holder = CrossGroupTxn::new(when(1, &conditions, &[pay(2, 11, 1)]), 1);
    assert_eq!(votes(&fixture.run_one(holder.begin())), YES);
    fixture.ledger = reloaded(&mut fixture);
    assert_eq!(fixture.transfer(move_money(2, 1, 3, 3)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(3, 3, 1, 5)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(4, 4, 1, 1)), None, "above the ceiling");
    assert_eq!(fixture.transfer(move_money(5, 1, 5, 6)), None, "below the floor");
    assert_eq!(late(&fixture.run_one(abort(&holder))).len(), 2);
}

#[test]
fn a_change_that_waits_for_a_floor_is_not_behind_an_unsettled_condition() {
    let mut fixture = LedgerFixture::new(G1);
    let holder = CrossGroupTxn::new(when(1, &[at_least(1, 10)], &[pay(2, 11, 1)]), 1);
    fixture.run_one(holder.begin());
    fixture.prepare(move_money(2, 11, 1, 5), 1);
    assert_eq!(fixture.transact(&when(3, &[at_least(1, 12)], &[pay(2, 3, 1)])), None);
    assert_eq!(fixture.transfer(move_money(4, 1, 3, 1)), None);
    assert_eq!(late(&fixture.run_one(abort(&holder)))[0].2, COMMITTED);
}

#[test]
fn a_hold_counts_for_a_bound_on_the_available_amount_only() {
    for (condition, waits) in [(at_least(1, 8), false), (Condition::AvailableAtLeast(compared(1, 8)), true)] {
        let mut fixture = LedgerFixture::new(G1);
        fixture.run_one(CrossGroupTxn::new(when(1, &[condition], &[pay(2, 11, 1)]), 1).begin());
        assert_eq!(fixture.transact(&create_hold(2, 1, 3, 3, None)).is_none(), waits);
    }
}

#[test]
fn a_condition_waits_only_while_the_range_disagrees_and_then_keeps_it_from_growing() {
    let mut fixture = LedgerFixture::new(G1);
    let credit = move_money(1, 11, 1, 5);
    fixture.prepare(credit, 1);
    let mut result =
        |id, least| fixture.transact(&when(id, &[at_least(1, least)], &[pay(2, 3, 1)])).map(|done| done.result);
    assert_eq!(
        [result(2, 10), result(3, 16), result(4, 15)],
        [Some(COMMITTED), Some(rejected(Reason::Condition)), None]
    );
    assert_eq!(fixture.prepare(move_money(5, 12, 1, 5), 1), []);
    let outputs = fixture.resolve(credit, 1, Verdict::Commit);
    assert_eq!((done(&outputs).map(|done| done.result), votes(&outputs)), (Some(COMMITTED), YES.to_vec()));
}
