//! Tests balance histories: at a date, within a period, and between the legs of a transaction.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, RowsRequest};
use drachma_protocol::model::{
    BalancesAt, CaptureHold, ChangeFilter, Flags, List, ListFilter, ListOf, ListedRows, Operation, PlaceHold,
    ReleaseHold, StatementEntry,
};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{DateBasis, Timestamp};

use super::keys::{pair, pay, transaction_of};
use super::lists::ALL;
use super::*;
use crate::lsm::attribute_index::SEARCH_BUDGET;
use crate::lsm::effort;

/// The account that stores its balance after each change.
const WITH_HISTORY: AccountId = AccountId(101);
const HISTORY: List = List { of: ListOf::Balances(WITH_HISTORY), ..ALL };

fn new_fixture(rule: Flags) -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    let with_history = NewAccount { flags: rule, ..NewAccount::new(WITH_HISTORY, 1) }.with(Flags::HISTORY);
    fixture.create(&[with_history, NewAccount { flags: Flags::NONE, ..NewAccount::new(AccountId(102), 1) }]);
    fixture
}

/// Reads a page with a budget, and advances the list's cursor.
fn page(fixture: &LedgerFixture, list: &mut List, budget: usize) -> Vec<BalancesAt> {
    let page = fixture.ledger.view().list(list, &Grant::UNRESTRICTED, &mut budget.clone()).unwrap();
    assert!(page.next.is_none() || page.next != list.from, "a page goes on");
    list.from = page.next;
    let ListedRows::Balances(rows) = page.rows else { panic!("{:?}", page.rows) };
    rows
}

fn all_rows(fixture: &LedgerFixture, mut list: List, budget: usize) -> Vec<BalancesAt> {
    let mut rows = page(fixture, &mut list, budget);
    while list.from.is_some() {
        rows.extend(page(fixture, &mut list, budget));
    }
    rows
}

fn balance(row: &BalancesAt) -> i128 {
    row.credits_posted as i128 - row.debits_posted as i128
}

/// Posts a transfer that g2 has decided at `date`.
fn decided_elsewhere(fixture: &mut LedgerFixture, transfer: Transfer, date: u64) {
    let Command::Prepare(mut prepare) = prepare(transfer, 1) else { unreachable!("it is a prepare") };
    prepare.attempt.home = G2;
    let txn = prepare.txn;
    let attempt = prepare.attempt;
    assert_eq!(votes(&fixture.run_one(Command::Prepare(prepare))), [VoteKind::Yes]);
    let verdict = Verdict::Commit;
    let at = Date(date).into();
    fixture.run_one(Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
}

/// Transfers whose dates go back and forth, each with its date and what it adds to the balance, in the order of
/// posting.
fn disordered(fixture: &mut LedgerFixture) -> Vec<(u64, i128)> {
    let mut rng = Rng::new(5);
    let one = |id: u128| {
        fixture.time = 10 + id as u64;
        if rng.chance(50) {
            assert_eq!(fixture.transfer(move_money(id, 101, 102, id)), Some(COMMITTED));
            return (fixture.time, -(id as i128));
        }
        let date = fixture.time + rng.below(12) - 8;
        decided_elsewhere(fixture, move_money(id, 11, 101, id), date);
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
    let mut fixture = new_fixture(Flags::NONE);
    let changes = disordered(&mut fixture);
    let dates = || (0..60).step_by(3).map(Some).chain([None]);
    for (since, until) in dates().flat_map(|since| dates().map(move |until| (since, until))) {
        let mut expected = statement(&changes, since.unwrap_or(0), until.unwrap_or(u64::MAX));
        for newest in [false, true] {
            // With the small budget, every step takes several requests.
            for (limit, budget) in [(1024, SEARCH_BUDGET), (2, 4)] {
                let list = List { since: since.map(Date), until: until.map(Date), newest, limit, ..HISTORY };
                let found: Vec<i128> = all_rows(&fixture, list, budget).iter().map(balance).collect();
                assert_eq!(found, expected, "from {since:?} to {until:?}, newest first: {newest}, budget {budget}");
            }
            expected.reverse();
        }
    }
}

#[test]
fn a_statement_continues_wherever_the_shard_is() {
    for (newest, moves_after) in [false, true].into_iter().flat_map(|newest| [1, 3, 6].map(|after| (newest, after))) {
        let mut g1 = new_fixture(Flags::NONE);
        let mut g2 = pair().1;
        let mut expected = statement(&disordered(&mut g1), 20, 40);
        g2.time = g1.time;
        let mut list = List { since: Some(Date(20)), until: Some(Date(40)), newest, limit: 2, ..HISTORY };
        let mut found: Vec<BalancesAt> = (0..moves_after).flat_map(|_| page(&g1, &mut list, 16)).collect();
        assert!(list.from.is_some());
        moving::move_shard(ShardId(2), &mut g1, &mut g2);
        found.extend(all_rows(&g2, list, 16));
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
        let mut fixture = new_fixture(rule);
        let debit = AccountId(from);
        let credit = AccountId(to);
        let spend = |amount| pay(from, to, amount);
        let earn = |amount| pay(to, from, amount);
        let hold =
            |id, amount| Operation::Hold(PlaceHold { transfer: move_money(id, from, to, amount), timeout: None });
        let release =
            Operation::Release(ReleaseHold { pending: TransferId(20), debit, credit, ..ReleaseHold::default() });
        let capture = CaptureHold { pending: TransferId(21), debit, credit, amount: Some(2), ..CaptureHold::default() };
        fixture.committed(&transaction_of(1, &[spend(5), earn(5)]));
        fixture.committed(&transaction_of(2, &[hold(20, 7), earn(7)]));
        fixture.committed(&transaction_of(3, &[hold(21, 7), release]));
        fixture.committed(&transaction_of(4, &[spend(5), Operation::Capture(capture.into())]));
        // What is held, spent and earned.
        let sides = |row: &BalancesAt| match from {
            101 => (row.debits_pending, row.debits_posted, row.credits_posted),
            _ => (row.credits_pending, row.credits_posted, row.debits_posted),
        };
        let expected = [(0, 0, 5), (0, 5, 5), (0, 5, 12), (7, 5, 12), (0, 5, 12), (7, 5, 12), (0, 7, 12), (0, 12, 12)];
        for since in [None, Some(Date(0))] {
            assert_eq!(
                all_rows(&fixture, List { since, ..HISTORY }, SEARCH_BUDGET).iter().map(sides).collect::<Vec<_>>(),
                expected
            );
        }
    }
}

fn entries(fixture: &LedgerFixture, list: List, budget: usize) -> Vec<StatementEntry> {
    let entries_of = |page| if let ListedRows::Entries(rows) = page { rows } else { panic!("{page:?}") };
    rows::pages(fixture, list, &Grant::UNRESTRICTED, budget).into_iter().flat_map(entries_of).collect()
}

fn balance_at(fixture: &LedgerFixture, of: (AccountId, DateBasis), date: Option<u64>, budget: usize) -> i128 {
    let list = List { of: ListOf::BalanceAt(of), until: date.map(Date), ..ALL };
    let [row] = all_rows(fixture, list, budget)[..] else { panic!("not one row") };
    balance(&row)
}

#[test]
fn entries_and_balances_at_dates_agree_by_either_date_with_or_without_stored_balances() {
    let mut fixture = new_fixture(Flags::NONE);
    let mut rng = Rng::new(9);
    // The (date, amount) of each change: first by posting date, then by effective date.
    let mut changes = [Vec::new(), Vec::new()];
    for id in 1..=30 {
        fixture.time = 10 + id as u64;
        let effective_at = Date(if rng.chance(50) { 1 + rng.below(50) } else { 0 });
        let (transfer, amount) = if rng.chance(50) {
            (move_money(id, 101, 102, id), -(id as i128))
        } else {
            (move_money(id, 102, 101, id), id as i128)
        };
        assert_eq!(fixture.transfer(Transfer { effective_at, ..transfer }), Some(COMMITTED));
        changes[0].push((fixture.time, amount));
        changes[1].push((if effective_at == Date(0) { fixture.time } else { effective_at.0 }, amount));
    }
    let dates = || (0..60).step_by(11).map(Some).chain([None]);
    let cases = [DateBasis::Posted, DateBasis::Effective].into_iter().zip(&changes);
    // Account 102 has the opposite changes, and stores no balances.
    for ((dated, changes), (account, sign)) in
        cases.flat_map(|case| [(case, (WITH_HISTORY, 1)), (case, (AccountId(102), -1))])
    {
        for (since, budget) in dates().flat_map(|since| [(since, SEARCH_BUDGET), (since, 4)]) {
            let before = statement(changes, 0, since.unwrap_or(u64::MAX)).last().copied().unwrap_or(0);
            assert_eq!(sign * balance_at(&fixture, (account, dated), since, budget), before, "{account} at {since:?}");
            for (until, newest) in dates().flat_map(|until| [(until, false), (until, true)]) {
                let of = ListOf::Entries((account, dated));
                let list = List { of, since: since.map(Date), until: until.map(Date), newest, limit: 3, from: None };
                let found = entries(&fixture, list.clone(), budget);
                let mut found: Vec<i128> = found
                    .iter()
                    .map(|entry| sign * (entry.credits_posted as i128 - entry.debits_posted as i128))
                    .collect();
                if newest {
                    found.reverse();
                }
                assert_eq!(found, statement(changes, since.unwrap_or(0), until.unwrap_or(u64::MAX)), "{list:?}");
            }
        }
    }

    // Transfers can be listed by effective date too.
    let of = ListOf::Effective(ListFilter { code: Some(1), ..ListFilter::default() });
    let (found, _) = lists::ids(&fixture, List { of, since: Some(Date(5)), until: Some(Date(20)), ..ALL });
    let [_, by_effective_date] = &changes;
    let effective_date = |id: usize| by_effective_date[id - 1].0;
    assert!(found.into_iter().eq((1..=30).filter(|id| (5..20).contains(&effective_date(*id as usize)))));
}

#[test]
fn an_entry_leads_to_its_transfer_and_money_arrives_before_it_leaves() {
    let mut fixture = new_fixture(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
    fixture.time = 7;
    let spent = Transfer { code: 9, effective_at: Date(3), ..move_money(20, 101, 1, 5) };
    let hold = Operation::Hold(PlaceHold { transfer: move_money(21, 101, 2, 1), timeout: None });
    let transaction = transaction_of(1, &[Operation::Transfer(spent), hold, pay(102, 101, 6)]);
    fixture.committed(&transaction);
    let txn = TxnId { id: TransferId(1), first: WITH_HISTORY };
    let earned = StatementEntry {
        at: Date(7),
        effective_at: Date(0),
        transfer: txn.posting_id(2),
        transaction: Some(txn),
        other: AccountId(102),
        is_debit: false,
        amount: 6,
        code: 1,
        debits_posted: 0,
        credits_posted: 6,
    };
    let effective_at = Date(3);
    let transfer = spent.id;
    let other = AccountId(1);
    let spent = StatementEntry {
        effective_at,
        transfer,
        other,
        is_debit: true,
        amount: 5,
        code: 9,
        debits_posted: 5,
        ..earned
    };
    assert_eq!(
        entries(&fixture, List { of: ListOf::Entries((WITH_HISTORY, DateBasis::Posted)), ..ALL }, SEARCH_BUDGET),
        [earned, spent]
    );
    // An opening balance is before every date.
    assert_eq!(
        [Some(0), None].map(|date| balance_at(&fixture, (other, DateBasis::Posted), date, SEARCH_BUDGET)),
        [10, 15]
    );
}

/// A fixture with runs of four rows, and with the accounts for [`age`].
fn small_fixture() -> LedgerFixture {
    let mut fixture = LedgerFixture::bootstrap(FORMAT, Ledger::with_parts(3, &genesis(G1, LedgerLimits::default()), 1));
    let new = |(id, flags)| NewAccount { flags, ..NewAccount::new(AccountId(id), 1) };
    fixture.create(&[(101, Flags::HISTORY), (102, Flags::NONE), (103, Flags::HISTORY), (104, Flags::NONE)].map(new));
    fixture
}

/// Posts and flushes hundreds of transfers between two other accounts.
fn age(fixture: &mut LedgerFixture, hundreds: usize) {
    for _ in 0..hundreds {
        fixture.time += 100;
        let first = u128::from(fixture.time);
        fixture.run_one(transfers(&(first..first + 100).map(|id| move_money(id, 103, 104, 1)).collect::<Vec<_>>()));
        fixture.run_tasks();
    }
}

#[test]
fn a_search_that_goes_back_subtracts_the_earlier_rows_with_later_dates() {
    let mut fixture = small_fixture();
    // These rows keep the search forward busy.
    age(&mut fixture, 20);
    for (amount, date) in [(1, 3), (2, 8), (4, 4)] {
        let transfer = Transfer { effective_at: Date(date), ..move_money(amount, 102, 101, amount) };
        assert_eq!(fixture.transfer(transfer), Some(COMMITTED));
    }
    let of = (WITH_HISTORY, DateBasis::Effective);
    assert_eq!([2, 4, 5, 9].map(|date| balance_at(&fixture, of, Some(date), 64)), [0, 1, 5, 7]);
    for (since, until, expected) in [(None, Some(Date(5)), vec![5, 1]), (Some(Date(4)), None, vec![3, 7])] {
        let list = List { of: ListOf::Entries(of), since, until, newest: since.is_none(), ..ALL };
        assert!(entries(&fixture, list, 64).iter().map(|entry| entry.credits_posted).eq(expected));
    }
}

#[test]
fn an_old_statement_and_an_old_window_of_the_stream_cost_the_same_at_any_age() {
    let mut fixture = small_fixture();
    for (date, debit, credit) in [(10, 102, 101), (20, 101, 1), (30, 102, 101)] {
        fixture.time = date;
        assert_eq!(fixture.transfer(move_money(date.into(), debit, credit, date.into())), Some(COMMITTED));
    }
    let until = fixture.ledger.timeline().watermark().timestamp;
    // An account with stored balances that is no longer used, one without, and one with an initial balance.
    let [young, old] = [30, 120].map(|hundreds| {
        age(&mut fixture, hundreds);
        [(101, 20), (102, -40), (1, 30)].map(|(account, closing)| {
            let of = (AccountId(account), DateBasis::Posted);
            let list = List { of: ListOf::Entries(of), since: Some(Date(15)), until: Some(Date(50)), ..ALL };
            let read = || (entries(&fixture, list, SEARCH_BUDGET), balance_at(&fixture, of, Some(50), SEARCH_BUDGET));
            let ((rows, balance), spent) = effort::measure(read);
            let last = rows.last().map(|entry| entry.credits_posted as i128 - entry.debits_posted as i128);
            assert_eq!((last, balance), (Some(closing), closing));
            spent
        })
    });
    // At another age, other pages are cached.
    let slack = 40 * effort::ROW;
    assert!(young.iter().zip(old).all(|(young, old)| old <= young + young / 2 + slack), "{young:?}, then {old:?}");

    let epoch = fixture.ledger.view().map().epoch;
    let filter = ChangeFilter::NONE;
    let request = RowsRequest { epoch, since: Timestamp(0), until, filter, position: None, needs_all_rights: false };
    let origin = genesis(G1, LedgerLimits::default());
    let answer = fixture.ledger.changes(&ChangesCall::Rows(request), &Grant::UNRESTRICTED, &origin, 20);
    assert!(matches!(answer, Ok(ChangesAnswer::Rows(page)) if page.is_last), "one small page passes all later runs");
}
