//! Tests balance histories: at a date, within a period, and between the legs of a transaction.

use super::keys::{of, pair, pay};
use super::lists::ALL;
use super::*;
use crate::ids::ShardId;
use crate::lsm::attribute_index::LOOKS;
use crate::model::{BalancesAt, Flags, List, ListOf, ListedRows, Operation, Pend, PostPending, VoidPending};
use crate::rng::Rng;

const KEPT: AccountId = AccountId(101);
const HISTORY: List = List { of: ListOf::Balances(KEPT), ..ALL };

fn world(rule: Flags) -> World {
    let mut world = World::new(G1);
    let kept = NewAccount { flags: rule, ..NewAccount::new(KEPT, 1) }.with(Flags::HISTORY);
    world.create(&[kept, NewAccount { flags: Flags::NONE, ..NewAccount::new(AccountId(102), 1) }]);
    world
}

/// Reads a page with a budget, and advances the list's cursor.
fn page(world: &World, list: &mut List, looks: usize) -> Vec<BalancesAt> {
    let page = world.ledger.view().list(list, &Grant::UNRESTRICTED, &mut looks.clone()).unwrap();
    assert!(page.next.is_none() || page.next != list.from, "a page goes on");
    list.from = page.next;
    let ListedRows::Balances(rows) = page.rows else { panic!("{:?}", page.rows) };
    rows
}

fn rows(world: &World, mut list: List, looks: usize) -> Vec<BalancesAt> {
    let mut rows = page(world, &mut list, looks);
    while list.from.is_some() {
        rows.extend(page(world, &mut list, looks));
    }
    rows
}

fn balance(row: &BalancesAt) -> i128 {
    row.credits_posted as i128 - row.debits_posted as i128
}

/// Posts a transfer that g2 has decided at `date`.
fn decided_elsewhere(world: &mut World, transfer: Transfer, date: u64) {
    let Command::Prepare(mut prepare) = prepare(transfer, 1, 1) else { unreachable!("it is a prepare") };
    prepare.attempt.home = G2;
    let (txn, attempt) = (prepare.txn, prepare.attempt);
    assert_eq!(votes(&world.one(Command::Prepare(prepare))), [VoteKind::Yes]);
    let (verdict, at) = (Verdict::Commit, Date(date).into());
    world.one(Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
}

/// Transfers whose dates go back and forth, each with its date and what it adds to the balance, in the order of posting.
fn disordered(world: &mut World) -> Vec<(u64, i128)> {
    let mut rng = Rng::new(5);
    let one = |id: u128| {
        world.time = 10 + id as u64;
        if rng.chance(50) {
            assert_eq!(world.transfer(move_money(id, 101, 102, id)), Some(COMMITTED));
            return (world.time, -(id as i128));
        }
        let date = world.time + rng.below(12) - 8;
        decided_elsewhere(world, move_money(id, 11, 101, id), date);
        (date, id as i128)
    };
    (1..=40).map(one).collect()
}

/// The balances that the statement of a period must have, the oldest first.
fn statement(changes: &[(u64, i128)], since: u64, until: u64) -> Vec<i128> {
    let mut sum: i128 = changes.iter().filter(|(date, _)| *date < since).map(|(_, amount)| amount).sum();
    let within = changes.iter().filter(|(date, _)| (since..until).contains(date));
    let add = |(_, amount): &(u64, i128)| {
        sum += amount;
        sum
    };
    within.map(add).collect()
}

#[test]
fn a_statement_begins_and_ends_with_the_balances_at_its_dates() {
    let mut world = world(Flags::NONE);
    let changes = disordered(&mut world);
    let dates = || (0..60).step_by(3).map(Some).chain([None]);
    for (since, until) in dates().flat_map(|since| dates().map(move |until| (since, until))) {
        let mut expected = statement(&changes, since.unwrap_or(0), until.unwrap_or(u64::MAX));
        for newest in [false, true] {
            // With the small budget, every step takes several requests.
            for (limit, looks) in [(1024, LOOKS), (2, 4)] {
                let list = List { since: since.map(Date), until: until.map(Date), newest, limit, ..HISTORY };
                let found: Vec<i128> = rows(&world, list, looks).iter().map(balance).collect();
                assert_eq!(found, expected, "from {since:?} to {until:?}, newest first: {newest}, {looks} looks");
            }
            expected.reverse();
        }
    }
}

#[test]
fn a_statement_continues_wherever_the_shard_is() {
    for (newest, moves_after) in [false, true].into_iter().flat_map(|newest| [1, 3, 6].map(|after| (newest, after))) {
        let (mut g1, mut g2) = (world(Flags::NONE), pair().1);
        let mut expected = statement(&disordered(&mut g1), 20, 40);
        g2.time = g1.time;
        let mut list = List { since: Some(Date(20)), until: Some(Date(40)), newest, limit: 2, ..HISTORY };
        let mut found: Vec<BalancesAt> = (0..moves_after).flat_map(|_| page(&g1, &mut list, 16)).collect();
        assert!(list.from.is_some());
        moving::move_shard(ShardId(2), &mut g1, &mut g2);
        found.extend(rows(&g2, list, 16));
        if newest {
            expected.reverse();
        }
        assert_eq!(found.iter().map(balance).collect::<Vec<_>>(), expected, "{newest}, {moves_after}");
    }
}

#[test]
fn every_row_of_a_transaction_obeys_the_accounts_rule() {
    // The same transactions for both rules, with the sides exchanged.
    for (rule, [from, to]) in
        [(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS, [101, 102]), (Flags::CREDITS_MUST_NOT_EXCEED_DEBITS, [102, 101])]
    {
        let (mut world, debit, credit) = (world(rule), AccountId(from), AccountId(to));
        let (spend, earn) = (|amount| pay(from, to, amount), |amount| pay(to, from, amount));
        let hold = |id, amount| Operation::Pend(Pend { transfer: move_money(id, from, to, amount), timeout: None });
        let void = Operation::Void(VoidPending { pending: TransferId(20), debit, credit, ..VoidPending::default() });
        let post = PostPending { pending: TransferId(21), debit, credit, amount: Some(2), ..PostPending::default() };
        world.committed(&of(1, &[spend(5), earn(5)]));
        world.committed(&of(2, &[hold(20, 7), earn(7)]));
        world.committed(&of(3, &[hold(21, 7), void]));
        world.committed(&of(4, &[spend(5), Operation::Post(post)]));
        // What is held, spent and earned.
        let sides = |row: &BalancesAt| match from {
            101 => (row.debits_pending, row.debits_posted, row.credits_posted),
            _ => (row.credits_pending, row.credits_posted, row.debits_posted),
        };
        let expected = [(0, 0, 5), (0, 5, 5), (0, 5, 12), (7, 5, 12), (0, 5, 12), (7, 5, 12), (0, 7, 12), (0, 12, 12)];
        for since in [None, Some(Date(0))] {
            assert_eq!(rows(&world, List { since, ..HISTORY }, LOOKS).iter().map(sides).collect::<Vec<_>>(), expected);
        }
    }
}
