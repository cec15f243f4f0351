//! Tests operator queries.

use drachma_protocol::message::operator::{AccountsCall, PageCall};
use drachma_protocol::model::Sides;

use super::*;

fn pages(fixture: &LedgerFixture, limit: u32, changed: bool, reserved: bool) -> Vec<u128> {
    let mut from = 0;
    let mut found = Vec::new();
    loop {
        let page = fixture.ledger.view().accounts_page(&AccountsCall { from, limit, changed, reserved });
        found.extend(page.accounts.iter().map(|account| account.id.0));
        match page.next {
            Some(next) => from = next,
            None => return found,
        }
    }
}

#[test]
fn accounts_come_in_pages_over_all_shards() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[NewAccount { id: AccountId(105), ledger: 1, code: 1, ..NewAccount::default() }]);
    // The two highest ids are the reserved accounts of g1's shards.
    let all: Vec<u128> = (1..=10).chain([u128::MAX, u128::MAX - 2, 105]).collect();
    let listed: Vec<u128> = (1..=10).chain([105]).collect();
    for limit in [1, 2, 3, 100, u32::MAX] {
        assert_eq!(pages(&fixture, limit, false, true), all);
        assert_eq!(pages(&fixture, limit, false, false), listed);
        assert_eq!(pages(&fixture, limit, true, true), [0; 0]);
    }
    fixture.transfer(move_money(1, 3, 105, 1));
    assert_eq!(pages(&fixture, 1, true, true), [3, 105]);
    let call = AccountsCall { from: u64::MAX, limit: 5, changed: false, reserved: false };
    assert_eq!(fixture.ledger.view().accounts_page(&call).accounts, []);
}

#[test]
fn posted_transfers_have_their_order_and_their_sides() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.transfer(move_money(1, 1, 2, 1));
    fixture.begin(move_money(2, 1, 11, 1), 1);
    fixture.decide(move_money(2, 1, 11, 1), 1, Verdict::Commit);
    fixture.prepare(move_money(3, 11, 2, 1), 1);
    fixture.resolve(move_money(3, 11, 2, 1), 1, Verdict::Commit);
    fixture.transfer(move_money(4, 1, 2, 1));
    let page = fixture.ledger.view().posted_page(&PageCall { from: 0, limit: 10 });
    let sides: Vec<(u128, Sides)> = page.rows.iter().map(|row| (row.transfer.id.0, row.sides)).collect();
    assert_eq!(sides, [(1, Sides::Both), (2, Sides::Debit), (3, Sides::Credit), (4, Sides::Both)]);
    let page = fixture.ledger.view().posted_page(&PageCall { from: 3, limit: u32::MAX });
    assert_eq!((page.rows.len(), page.total), (1, 4));
    assert_eq!(fixture.ledger.view().posted_page(&PageCall { from: u64::MAX, limit: 1 }).rows, []);
}

#[test]
fn the_digest_of_a_range_depends_on_its_rows_and_their_order() {
    let fixture = |ids: &[u128]| {
        let mut fixture = LedgerFixture::new(G1);
        for id in ids {
            assert_eq!(fixture.transfer(move_money(*id, 1, 2, 1)), Some(COMMITTED));
        }
        fixture
    };
    let digest = |fixture: &LedgerFixture, from, limit| fixture.ledger.view().posted_digest(&PageCall { from, limit });
    let a = fixture(&[1, 2, 3]);
    let b = fixture(&[1, 3, 2]);
    assert_eq!(digest(&a, 0, 1), digest(&b, 0, 1));
    assert_ne!(digest(&a, 1, 2).digest, digest(&b, 1, 2).digest);
    assert_eq!((digest(&a, 2, 10).rows, digest(&a, 2, 10).total), (1, 3));
    assert_ne!(a.ledger.view().totals().digest, b.ledger.view().totals().digest);
}

#[test]
fn every_part_of_the_state_is_in_the_digest() {
    let mut fixture = LedgerFixture::new(G1);
    let mut seen = vec![fixture.ledger.view().totals().digest];
    let mut fresh = |fixture: &LedgerFixture, what: &str| {
        // The digest covers the applied length, which is the same after each of these.
        let digest = fixture.ledger.view().totals().digest;
        assert!(!seen.contains(&digest), "{what}");
        seen.push(digest);
    };
    let with = |what: &str, command: Command, fresh: &mut dyn FnMut(&LedgerFixture, &str)| {
        let mut fixture = LedgerFixture::new(G1);
        fixture.begin(move_money(900, 1, 11, 5), 1);
        fixture.run_one(command);
        fresh(&fixture, what);
    };
    with("nothing", transfers(&[]), &mut fresh);
    with("posted", transfers(&[move_money(1, 3, 2, 1)]), &mut fresh);
    with("posted other", transfers(&[move_money(2, 3, 2, 1)]), &mut fresh);
    with("rejected", transfers(&[move_money(1, 3, 2, 0)]), &mut fresh);
    with("cancelled", cancel(move_money(1, 3, 2, 0)), &mut fresh);
    with("waiting", transfers(&[move_money(1, 1, 2, 6)]), &mut fresh);
    with("waiting other", transfers(&[move_money(1, 1, 2, 7)]), &mut fresh);
    with("waiting twice", transfers(&[move_money(1, 1, 2, 6), move_money(1, 1, 2, 6)]), &mut fresh);
    with("read", read(1), &mut fresh);
    with("prepared", prepare(move_money(1, 11, 2, 1), 1), &mut fresh);
    with("prepared again", prepare(move_money(1, 11, 2, 1), 2), &mut fresh);
    with("begun", begin(move_money(1, 2, 11, 1), 1), &mut fresh);
    with("decided", decide(move_money(900, 1, 11, 5), 1, Verdict::Commit), &mut fresh);
    with("aborted", decide(move_money(900, 1, 11, 5), 1, Verdict::Abort), &mut fresh);
    fixture.lead(3);
    fresh(&fixture, "leader");
}

#[test]
fn the_in_doubt_page_lists_prepared_and_waiting_transactions() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.time = 5;
    fixture.begin(move_money(1, 1, 11, 8), 1);
    fixture.prepare(move_money(2, 11, 3, 8), 4);
    fixture.begin(move_money(3, 1, 11, 8), 1);
    let page = fixture.ledger.view().in_doubt_page();
    assert_eq!((page.total, page.waiting, page.date), (3, 1, Date(5)));
    let rows: Vec<_> = page.rows.iter().map(|row| (row.txn.id.0, row.attempt.home, row.since.0, row.waiting)).collect();
    assert_eq!(rows, [(1, G1, 5, false), (2, G2, 5, false), (3, G1, 5, true)]);
    assert_eq!(page.rows[1].attempt, attempt_at(G2, 4));
}
