//! Tests names with an explicit home account, which they follow when it moves.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::moves::{DeparturePhase, MoveCommand};
use drachma_protocol::model::UserRole::{Poster, Reader};
use drachma_protocol::model::{Condition, Operation, Reply, Transaction, TxnName};
use drachma_protocol::wire::codec::Nothing;

use super::account_moves::{move_accounts, start};
use super::keys::{CrossGroupTxn, pair, pay};
use super::moving::{S0, move_shard, reloaded};
use super::names::{cancel_of, found, map, name, named, record, result, run, send, user};
use super::*;
use crate::LedgerQueryResult;

const S1: ShardId = ShardId(1);
const ANYONE: &Grant = &Grant::UNRESTRICTED;

fn parse(text: &str) -> TxnName {
    text.parse().unwrap()
}

fn payment(text: &str, debit: u128, credit: u128, amount: u128) -> Transaction {
    named(&parse(text), &[], &[pay(debit, credit, amount)])
}

/// Asserts that a group sends every request about a name elsewhere.
fn assert_elsewhere(fixture: &mut LedgerFixture, text: &str) {
    let name = parse(text);
    let txn = parse(text).txn(&map());
    assert_eq!(run(fixture, &named(&name, &[], &[])).result, TransferResult::Moved);
    assert_eq!(result(fixture, ANYONE, cancel_of(&name)), CommandResult::Refused(RefusalReason::Moved));
    assert_eq!(fixture.ledger.outcome_for(txn, Some(&name), ANYONE), Err(RefusalReason::Moved));
    assert_eq!(fixture.ledger.query(&[Operation::Record(txn)], ANYONE), LedgerQueryResult::Moved);
}

#[test]
fn names_follow_their_home_to_a_host_with_the_host_and_back() {
    let (mut g1, mut g2) = pair();
    let mut g3 = LedgerFixture::new(GroupId(3));
    let paid = payment("a@~1", 1, 2, 3);
    let failed = payment("b@~1", 3, 2, 99);
    let stays = payment("a@~2", 2, 3, 1);
    let mut decided = Vec::from([paid, failed].map(|payment| (run(&mut g1, &payment).decision, payment)));
    g1.run_one(cancel_of(&parse("c@~1")));
    assert_eq!(run(&mut g1, &stays).result, COMMITTED);
    let assert_here = |fixture: &mut LedgerFixture, decided: &[(_, Transaction)]| {
        fixture.ledger = reloaded(fixture);
        for (decision, transaction) in decided {
            let again = run(fixture, transaction);
            assert_eq!((again.replayed, again.decision), (true, *decision));
            assert_eq!(record(fixture, transaction.name().unwrap(), ANYONE), found(transaction, *decision));
        }
        assert_eq!(run(fixture, &payment("a@~1", 1, 11, 3)).result, rejected(Reason::IdConflict));
        assert_eq!(run(fixture, &payment("c@~1", 1, 11, 3)).result, rejected(Reason::Cancelled));
    };

    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert_elsewhere(&mut g1, "a@~1");
    assert_elsewhere(&mut g2, "a@~2");
    assert!(run(&mut g1, &stays).replayed);
    let local = payment("d@~1", 1, 11, 2);
    let done = run(&mut g2, &local);
    assert_eq!(done.result, COMMITTED, "it needs no other group");
    decided.push((done.decision, local));
    assert_here(&mut g2, &decided);

    move_shard(S1, &mut g2, &mut g3);
    assert_elsewhere(&mut g2, "d@~1");
    assert_here(&mut g3, &decided);

    move_accounts(&[1], S0, &mut g3, &mut g1);
    assert_elsewhere(&mut g3, "d@~1");
    assert_here(&mut g1, &decided);
    assert_eq!([&g1, &g2, &g3].map(|fixture| fixture.ledger.view().names().len()), [5, 0, 0], "each row counts once");

    move_shard(S0, &mut g1, &mut g2);
    assert_here(&mut g2, &decided);
    assert_eq!(g2.balance(1), 5);
}

#[test]
fn a_home_that_is_created_later_takes_its_earlier_names_along() {
    let (mut g1, mut g2) = pair();
    let early = payment("a@~101", 1, 2, 3);
    let first = run(&mut g1, &early);
    assert_eq!(first.result, COMMITTED);
    g1.create(&[NewAccount::new(AccountId(101), 1)]);
    move_accounts(&[101], S1, &mut g1, &mut g2);
    assert_elsewhere(&mut g1, "a@~101");
    assert_eq!(record(&g2, &parse("a@~101"), ANYONE), found(&early, first.decision));
}

#[test]
fn one_group_answers_for_a_home_outside_all_ranges() {
    let (mut g1, mut g2) = pair();
    assert_elsewhere(&mut g1, "a@~31");
    let typo = payment("a@~31", 31, 11, 1);
    let done = run(&mut g2, &typo);
    assert_eq!(done.result, rejected(Reason::NoSuchAccount));
    assert_eq!(record(&g2, &parse("a@~31"), ANYONE), found(&typo, done.decision));
}

#[test]
fn a_home_drains_and_freezes_with_its_names_although_it_is_no_leg() {
    let (mut g1, mut g2) = pair();
    let cross_txn = CrossGroupTxn::new(payment("a@~1", 11, 12, 1), 1);
    assert_eq!(votes(&g1.run_one(cross_txn.begin())), [VoteKind::Yes]);
    let moving = start(&[1], S1, &mut g1, &mut g2);
    g1.step(MoveCommand::Drain(moving.attempt(1)));
    assert_eq!(moving.phase(&g1), DeparturePhase::Draining(1));
    assert_eq!(votes(&g1.run_one(CrossGroupTxn::new(payment("b@~1", 11, 12, 1), 2).begin())), [], "nothing new begins");
    g1.run_one(cross_txn.decide(Verdict::Commit, vec![Reply::Done(Nothing {})]));
    assert_eq!(moving.phase(&g1), DeparturePhase::Frozen(1));
    assert_eq!(run(&mut g1, &payment("b@~1", 2, 3, 1)).result, TransferResult::Retry);
    assert_eq!(result(&mut g1, ANYONE, cancel_of(&parse("b@~1"))), CommandResult::Refused(RefusalReason::Overloaded));
    assert_eq!(run(&mut g1, &payment("b@~2", 2, 3, 1)).result, COMMITTED);
}

#[test]
fn a_condition_on_a_name_is_checked_only_at_its_home() {
    let (mut g1, mut g2) = pair();
    assert_eq!(run(&mut g2, &payment("a@~11", 13, 12, 1)).result, COMMITTED);
    let [paid, unpaid] = ["a@~11", "b@~11"].map(|text| [Condition::Committed(parse(text))]);
    let stale = CrossGroupTxn::new(named(&name(0), &paid, &[pay(1, 12, 1)]), 1);
    assert_eq!(votes(&g2.clone().run_one(stale.prepare())), [VoteKind::Yes]);
    move_accounts(&[11], S0, &mut g2, &mut g1);
    assert_eq!(votes(&g2.run_one(stale.prepare())), [VoteKind::Moved], "no group would judge the condition");
    assert_eq!(run(&mut g1, &named(&name(1), &paid, &[pay(1, 2, 1)])).result, COMMITTED);
    assert_eq!(run(&mut g1, &named(&name(2), &unpaid, &[pay(1, 2, 1)])).result, rejected(Reason::Condition));
    assert!(Transaction::new(TransferId(1), paid.to_vec(), vec![pay(1, 2, 1)]).validation_error().is_some());
}

#[test]
fn no_raw_call_uses_up_a_name_at_its_home() {
    let mut fixture = LedgerFixture::new(G1);
    let name = parse("a@~1");
    let txn = name.txn(&map());
    assert_eq!(fixture.transfer(move_money(txn.id.0, txn.first.0, 2, 1)), Some(TransferResult::Denied));
    assert_eq!(fixture.transfer(move_money(1, 2, txn.first.0, 1)), Some(rejected(Reason::NoSuchAccount)));
    let nameless = Command::Cancel(Cancel { txn, by: Grant::UNRESTRICTED, name: None });
    assert_eq!(result(&mut fixture, ANYONE, nameless), CommandResult::Refused(RefusalReason::Denied));
    assert_eq!(fixture.transfer(move_money(txn.id.0, 1, 2, 1)), Some(COMMITTED), "the account's own ids are others");
    let done = run(&mut fixture, &payment("a@~1", 1, 2, 1));
    assert_eq!((done.result, done.replayed, fixture.balance(1)), (COMMITTED, false, 8));
}

#[test]
fn only_posters_of_its_ledger_give_an_account_a_name() {
    let mut fixture = LedgerFixture::new(G1);
    let [own, other] = [1, 2].map(|ledger| user(&[Poster], Some(ledger), None));
    let is_here = |name: &TxnName| map().owner_of(name.txn(&map()).first) == Some(G1);
    let at_named = (0..).map(|number| parse(&format!("a@1:seller:{number}"))).find(is_here).unwrap();
    // A raw account that is missing may still get any ledger.
    for (name, by) in [(&parse("a@~1"), &other), (&at_named, &other), (&parse("a@~102"), &own)] {
        assert_eq!(send(&mut fixture, by, &named(name, &[], &[])).result, TransferResult::Denied, "{name}");
        assert_eq!(result(&mut fixture, by, cancel_of(name)), CommandResult::Refused(RefusalReason::Denied), "{name}");
    }
    for name in [parse("a@~1"), at_named] {
        assert_eq!(send(&mut fixture, &own, &named(&name, &[], &[])).result, COMMITTED, "{name}");
        let outcome = fixture.ledger.outcome_for(name.txn(&map()), Some(&name), &user(&[Reader], Some(2), None));
        assert_eq!(outcome, Ok(Some(Outcome::Committed)));
    }
}
