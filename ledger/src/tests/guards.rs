//! Tests that a failed guard leaves a name free. Every account begins with 10.

use drachma_protocol::model::{
    AccountName, Balance, BalanceCondition, Condition, Flags, Label, Naming, Operation, Permission, Transaction,
    UserRole,
};

use super::keys::{CrossGroupTxn, at_least, pair, pay, transaction_of, voted};
use super::names::{map, name, named, run, send, user};
use super::*;

fn available(account: AccountId, amount: u128) -> BalanceCondition {
    BalanceCondition { account, balance: Balance::of(amount, 0) }
}

fn floor(account: u128, amount: u128) -> Condition {
    Condition::AvailableAtLeast(available(AccountId(account), amount))
}

fn ceiling(account: u128, amount: u128) -> Condition {
    Condition::AvailableAtMost(available(AccountId(account), amount))
}

/// A transaction of ledger 1 whose last condition is a guard.
fn guarded(number: usize, conditions: &[Condition], operations: &[Operation]) -> Transaction {
    named(&name(number), conditions, operations).named(Naming { ledgers: vec![1], guards: 1, ..name(number).into() })
}

#[test]
fn a_failed_guard_outranks_every_rejection_and_leaves_the_name_free() {
    let mut fixture = LedgerFixture::new(G1);
    for stale in [
        guarded(0, &[floor(1, 11)], &[pay(1, 2, 1)]),
        guarded(0, &[floor(1, 11)], &[pay(1, 2, 11)]),
        guarded(0, &[ceiling(1, 9)], &[pay(1, 2, 9), pay(3, 2, 11)]),
        guarded(0, &[at_least(2, 11), floor(1, 11)], &[pay(1, 2, 1)]),
        guarded(0, &[floor(1, 11)], &[pay(1, 1, 1)]),
    ] {
        assert_eq!(run(&mut fixture, &stale).result, rejected(Reason::IdConflict), "{stale:?}");
    }
    let fresh = guarded(0, &[floor(1, 10)], &[pay(1, 2, 10)]);
    assert_eq!(run(&mut fixture, &fresh).result, COMMITTED);
    assert!(run(&mut fixture, &fresh).replayed, "a retry gets its outcome, although the guard fails by now");
}

#[test]
fn a_rejection_is_recorded_while_the_guards_hold() {
    let mut fixture = LedgerFixture::new(G1);
    for (transaction, reason) in [
        (guarded(0, &[ceiling(1, 10)], &[pay(1, 2, 10), pay(3, 2, 11)]), Reason::ExceedsCredits),
        (guarded(1, &[at_least(2, 11), floor(1, 10)], &[pay(1, 2, 10)]), Reason::Condition),
    ] {
        let done = run(&mut fixture, &transaction);
        assert!(done.result == rejected(reason) && done.decision.is_some(), "{done:?}");
    }
}

#[test]
fn both_groups_vote_for_a_conflict_if_their_guard_fails() {
    let (mut home, mut other) = pair();
    let conflict = VoteKind::No(Reason::IdConflict.into());
    let at_home = CrossGroupTxn::new(guarded(0, &[floor(1, 11)], &[pay(1, 11, 11)]), 1);
    assert_eq!(voted(&home.run_one(at_home.begin())).0, conflict);
    let elsewhere = CrossGroupTxn::new(guarded(1, &[floor(11, 11)], &[pay(11, 1, 11)]), 2);
    assert_eq!(voted(&other.run_one(elsewhere.prepare())).0, conflict);
}

#[test]
fn nothing_is_rejected_while_money_is_on_its_way_to_an_emptied_source() {
    let mut fixture = LedgerFixture::new(G1);
    let top_up = CrossGroupTxn::new(transaction_of(7, &[pay(2, 12, 1), pay(11, 1, 5)]), 1);
    assert_eq!(voted(&fixture.run_one(top_up.begin())).0, VoteKind::Yes);
    let short = guarded(0, &[ceiling(1, 10)], &[pay(1, 4, 10), pay(3, 4, 11)]);
    assert_eq!(run(&mut fixture, &short).result, rejected(Reason::IdConflict));
}

#[test]
fn a_guard_sees_an_account_that_its_transaction_creates_as_empty() {
    let mut fixture = LedgerFixture::new(G1);
    let create = || Operation::Create(NewAccount::new(AccountId(101), 1));
    let unmet = guarded(0, &[floor(101, 1)], &[create()]);
    assert_eq!(run(&mut fixture, &unmet).result, rejected(Reason::NoSuchAccount));
    let skipping = |number| guarded(number, &[ceiling(101, 0)], &[create(), pay(1, 101, 1)]);
    assert_eq!(run(&mut fixture, &skipping(1)).result, COMMITTED);
    assert_eq!(run(&mut fixture, &skipping(2)).result, rejected(Reason::IdConflict), "another has filled it");
}

#[test]
fn a_guard_reveals_no_balance_of_another_ledger() {
    let mut fixture = LedgerFixture::new(G1);
    let secret: AccountName = "secret".parse().unwrap();
    let ledger = (2..).find(|ledger| map().owner_of(secret.account(*ledger)) == Some(G1)).unwrap();
    let create = Operation::Create(NewAccount::new(secret.account(ledger), ledger));
    let labels = vec![Label::Account { ledger, name: secret.clone() }];
    let creation = Transaction { labels, ..Transaction::new(TransferId(0), Vec::new(), vec![create]) };
    assert_eq!(run(&mut fixture, &creation.named(name(0))).result, COMMITTED);
    let probe = guarded(1, &[Condition::AvailableAtLeast(available(secret.account(ledger), 1))], &[]);
    let tenant = user(&[UserRole::Poster], Some(1), None);
    assert_eq!(send(&mut fixture, &tenant, &probe).result, rejected(Reason::NoSuchAccount));
}

#[test]
fn a_guard_needs_the_right_to_debit_its_account() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[NewAccount { flags: Flags::NONE, ..NewAccount::new(AccountId(101), 1) }]);
    let spender = user(&[UserRole::Only(Permission::Pay)], None, None);
    let mut ask = |source| send(&mut fixture, &spender, &guarded(0, &[floor(source, 0)], &[pay(1, 2, 1)])).result;
    assert_eq!([ask(101), ask(3)], [TransferResult::Denied, COMMITTED]);
}

#[test]
fn guards_are_the_last_conditions_and_bound_available_amounts() {
    for conditions in [&[][..], &[at_least(1, 1)], &[floor(1, 1), at_least(1, 1)]] {
        assert!(guarded(0, conditions, &[pay(1, 2, 1)]).validation_error().is_some(), "{conditions:?}");
    }
}
