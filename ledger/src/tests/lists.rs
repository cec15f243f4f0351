//! Tests lists: order, pages, dates, and contents.

use drachma_protocol::model::{
    BalancesAt, CaptureHold, Flags, Grant, LIST_LIMIT, List, ListCursor, ListFilter, ListOf, ListPage, ListedRows,
    Operation, PendingState, PlaceHold, Reply,
};
use drachma_protocol::wire::codec::Nothing;

use super::keys::{pair, transaction_of};
use super::*;
use crate::LedgerQueryResult;

pub(super) const ALL: List =
    List { of: ListOf::Code(1), newest: false, since: None, until: None, from: None, limit: LIST_LIMIT };

pub(super) fn listed(fixture: &LedgerFixture, list: List) -> Option<ListPage> {
    match fixture.ledger.query(&[Operation::List(list)], &Grant::UNRESTRICTED) {
        LedgerQueryResult::Ready(found) => match &found[0].reply {
            Reply::Listed(listed) => Some(listed.clone()),
            other => panic!("{other:?}"),
        },
        LedgerQueryResult::InDoubt => None,
        other => panic!("{other:?}"),
    }
}

/// The ids of a page of postings, and where the next page begins.
pub(super) fn ids(fixture: &LedgerFixture, list: List) -> (Vec<u128>, Option<ListCursor>) {
    let listed = listed(fixture, list).expect("nothing is in doubt");
    let ListedRows::Posted(rows) = listed.rows else { panic!("{:?}", listed.rows) };
    (rows.iter().map(|row| row.transfer.id.0).collect(), listed.next)
}

/// Nine transfers of 1, at dates 10 to 90, alternately from 1 and from 2, to 3. Every third has user data.
fn new_fixture() -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    for id in 1..=9u128 {
        fixture.time = id as u64 * 10;
        let data = u128::from(id % 3 == 0);
        let transfer = Transfer {
            code: if id < 5 { 1 } else { 2 },
            user_data_128: data * 7,
            user_data_64: data as u64 * 8,
            user_data_32: data as u32 * 9,
            ..move_money(id, 1 + id % 2, 3, 1)
        };
        assert_eq!(fixture.transfer(transfer), Some(COMMITTED));
    }
    fixture
}

#[test]
fn an_account_a_code_and_user_data_have_their_lists() {
    let fixture = new_fixture();
    let of = |of| ids(&fixture, List { of, ..ALL }).0;
    assert_eq!(of(ListOf::Account(AccountId(1))), [2, 4, 6, 8]);
    assert_eq!(of(ListOf::Account(AccountId(3))), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!((of(ListOf::Code(1)), of(ListOf::Code(2))), (vec![1, 2, 3, 4], vec![5, 6, 7, 8, 9]));
    for data in [ListOf::UserData128(7), ListOf::UserData64(8), ListOf::UserData32(9)] {
        assert_eq!(of(data), [3, 6, 9]);
    }
    for none in [ListOf::UserData128(0), ListOf::UserData64(7), ListOf::Code(9)] {
        assert!(of(none).is_empty(), "{none:?}");
    }
    let elsewhere = Operation::List(List { of: ListOf::Account(AccountId(11)), ..ALL });
    assert_eq!(fixture.ledger.query(&[elsewhere], &Grant::UNRESTRICTED), LedgerQueryResult::Moved);
}

#[test]
fn pages_follow_each_other_in_both_directions_and_within_times() {
    let fixture = new_fixture();
    let all = List { of: ListOf::Account(AccountId(3)), limit: 4, ..ALL };
    for newest in [false, true] {
        let mut found = Vec::new();
        let mut from = None;
        loop {
            let (page, next) = ids(&fixture, List { newest, from, ..all });
            found.extend(page);
            from = next;
            if from.is_none() {
                break;
            }
        }
        let mut wanted: Vec<u128> = (1..=9).collect();
        if newest {
            wanted.reverse();
        }
        assert_eq!(found, wanted);
    }
    let within = |since, until, newest| {
        ids(
            &fixture,
            List { since: Some(Date(since)), until: Some(Date(until)), newest, from: None, limit: 100, ..all },
        )
        .0
    };
    assert_eq!(within(30, 60, false), [3, 4, 5], "the first time is included, the last is not");
    assert_eq!(within(31, 61, true), [6, 5, 4]);
    assert!(within(60, 30, false).is_empty() && within(91, 1000, true).is_empty());
    let (none, first) = ids(&fixture, List { limit: 0, from: None, ..all });
    assert_eq!((none, ids(&fixture, List { from: first, ..all }).0), (vec![], vec![1, 2, 3, 4]));
    // A cursor is an array of four (0x94): the generation, the position, whether it seeks, and the fingerprint of the
    // last row.
    let forged = |generation: u64, last: u64| {
        ListCursor::new(&[&[0x94][..], &to_vec(&(generation, u64::MAX, false))[1..], &to_vec(&last)].concat())
    };
    assert_eq!(ids(&fixture, List { from: forged(1, 0), ..all }), (vec![], None));
    assert_eq!(ids(&fixture, List { from: forged(1, 0), newest: true, limit: 1, ..all }).0, [9]);
    assert_eq!(ids(&fixture, List { from: forged(2, 5), ..all }), (vec![], None), "its last row is not found");
    let of_code = Operation::List(List { from: forged(1, 0), ..ALL });
    assert_eq!(fixture.ledger.query(&[of_code], &Grant::UNRESTRICTED), LedgerQueryResult::BadCursor);
}

#[test]
fn conditions_combine_and_pages_are_full() {
    let fixture = new_fixture();
    let any = ListFilter::default();
    let account = |id| Some(AccountId(id));
    for (filter, expected) in [
        (ListFilter { account: account(1), code: Some(2), ..any }, &[6, 8][..]),
        (ListFilter { account: account(2), user_data_64: 8, ..any }, &[3, 9]),
        (ListFilter { code: Some(2), user_data_128: 7, user_data_32: 9, ..any }, &[6, 9]),
        (ListFilter { code: Some(1), ledger: Some(1), ..any }, &[1, 2, 3, 4]),
        (ListFilter { code: Some(1), ledger: Some(2), ..any }, &[]),
        (ListFilter { account: account(1), ledger: Some(2), ..any }, &[]),
        (ListFilter { user_data_64: 8, user_data_32: 1, ..any }, &[]),
    ] {
        let mut pages = Vec::new();
        let mut from = None;
        while pages.is_empty() || from.is_some() {
            let (page, next) = ids(&fixture, List { of: ListOf::Matching(filter), from, limit: 1, ..ALL });
            pages.push(page);
            from = next;
        }
        assert_eq!((&pages.concat()[..], pages.len()), (expected, expected.len().max(1)), "{filter:?}");
    }
    assert!(
        drachma_protocol::wire::codec::from_slice::<ListFilter>(&to_vec(&ListFilter { ledger: Some(1), ..any }))
            .is_err()
    );
}

#[test]
fn a_list_of_an_account_waits_for_what_is_in_doubt() {
    let (mut g1, mut g2) = pair();
    let transfer = move_money(1, 1, 11, 4);
    g1.begin(transfer, 1);
    g2.prepare(transfer, 1);
    let of = |account| List { of: ListOf::Account(AccountId(account)), ..ALL };
    assert_eq!((listed(&g1, of(1)), listed(&g2, of(11))), (None, None));
    g1.decide(transfer, 1, Verdict::Commit);
    g2.resolve(transfer, 1, Verdict::Commit);
    assert_eq!((ids(&g1, of(1)).0, ids(&g2, of(11)).0), (vec![1], vec![1]));
}

#[test]
fn a_list_waits_only_for_matching_transactions_in_doubt_at_its_request() {
    let (mut g1, mut g2) = pair();
    let transfer = |id: u128| Transfer { code: 7, user_data_64: 8, ..move_money(id, 1, 11, 1) };
    g1.time = 100;
    g2.time = 200;
    g2.prepare(transfer(1), 1);
    let ready = |fixture: &LedgerFixture, list: List, asked: u64| {
        let operations = [Operation::List(list)];
        matches!(
            fixture.ledger.query_as_of(&operations, &Grant::UNRESTRICTED, Date(asked)),
            LedgerQueryResult::Ready(_)
        )
    };
    let of = |of, until: Option<u64>| List { of, until: until.map(Date), ..ALL };
    for what in [ListOf::Account(AccountId(11)), ListOf::Code(7), ListOf::UserData64(8)] {
        assert!(!ready(&g2, of(what, None), 200), "{what:?}: it may take effect yet");
        assert!(!ready(&g2, of(what, Some(201)), 300), "{what:?}: and get a date before this");
        assert!(ready(&g2, of(what, Some(200)), 300), "{what:?}: but none before its vote");
        assert!(ready(&g2, of(what, None), 199), "{what:?}: it was not in doubt at the time of the request");
    }
    assert!(ready(&g2, of(ListOf::Code(1), None), 300) && ready(&g2, of(ListOf::Account(AccountId(12)), None), 300));
    // Both sides have one date: the latest in the votes.
    g1.begin(transfer(1), 1);
    let txn = TxnId::from(&transfer(1));
    let attempt = attempt(1);
    let verdict = Verdict::Commit;
    let decide = Decide { txn, attempt, verdict, at: Date(200).into(), replies: Vec::new() };
    let outputs = g1.run_one(Command::Decide(decide));
    let decided = outputs.iter().find_map(|output| match output {
        ApplyOutput::Txn(TxnOutput::Decided { at, .. }) => Some(at.date),
        _ => None,
    });
    assert_eq!(
        (decided, g1.ledger.date()),
        (Some(Date(200)), Date(100)),
        "the group's own date is not moved by another's"
    );
    g2.time = 900;
    g2.run_one(Command::Resolve(Resolve { txn, attempt, verdict, at: Date(200).into(), values: Vec::new() }));
    for (fixture, account) in [(&g1, 1), (&g2, 11)] {
        let ListedRows::Posted(rows) = listed(fixture, of(ListOf::Account(AccountId(account)), None)).unwrap().rows
        else {
            panic!("postings")
        };
        assert_eq!(rows.iter().map(|row| row.posted_at).collect::<Vec<_>>(), [Date(200)]);
    }
}

#[test]
fn dates_that_go_back_and_forth_are_filtered_and_pages_go_on_by_position() {
    let (_, mut g2) = pair();
    // Posted at g2 in this order, each with the date of its decision.
    for (id, date) in [(1, 50), (2, 30), (3, 30), (4, 90), (5, 30), (6, 10)] {
        let transfer = move_money(id, 1, 11, 1);
        g2.prepare(transfer, 1);
        let txn = TxnId::from(&transfer);
        let attempt = attempt(1);
        let verdict = Verdict::Commit;
        g2.run_one(Command::Resolve(Resolve { txn, attempt, verdict, at: Date(date).into(), values: Vec::new() }));
    }
    let all = List { of: ListOf::Account(AccountId(11)), limit: 1, ..ALL };
    for (since, until, mut expected) in [
        (None, None, vec![1, 2, 3, 4, 5, 6]),
        (Some(30), Some(31), vec![2, 3, 5]),
        (Some(31), None, vec![1, 4]),
        (None, Some(30), vec![6]),
        (None, Some(0), vec![]),
        (Some(u64::MAX), None, vec![]),
    ] {
        for newest in [false, true] {
            let mut found = Vec::new();
            let mut from = None;
            loop {
                let list = List { since: since.map(Date), until: until.map(Date), newest, from, ..all };
                let (page, next) = ids(&g2, list);
                found.extend(page);
                from = next;
                if from.is_none() {
                    break;
                }
            }
            assert_eq!(found, expected, "from {since:?} to {until:?}, newest first: {newest}");
            expected.reverse();
        }
    }
}

#[test]
fn pending_transfers_and_histories_of_balances_are_listed() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[NewAccount {
        id: AccountId(101),
        ledger: 1,
        code: 1,
        flags: Flags::HISTORY,
        ..NewAccount::default()
    }]);
    let debit = AccountId(1);
    let credit = AccountId(101);
    let mut step = |time, id, operation| {
        fixture.time = time;
        assert_eq!(fixture.transact(&transaction_of(id, &[operation])).map(|done| done.result), Some(COMMITTED));
    };
    let new_hold = |id| PlaceHold { transfer: move_money(id, 1, 101, 5), timeout: Some(Span(100)) };
    step(10, 1, Operation::Hold(new_hold(1)));
    step(20, 2, Operation::Hold(new_hold(2)));
    let id = TransferId(3);
    let pending = TransferId(1);
    let amount = Some(3);
    step(
        30,
        3,
        Operation::Capture(Box::new(CaptureHold { id, pending, debit, credit, amount, ..CaptureHold::default() })),
    );
    fixture.time = 120;
    fixture.run([]);
    let ListedRows::Pending(rows) = listed(&fixture, List { of: ListOf::Pending(credit), ..ALL }).expect("quiet").rows
    else {
        panic!("pending transfers")
    };
    let states: Vec<_> = rows.iter().map(|row| (row.transfer.id.0, row.state, row.posted, row.ended_at)).collect();
    assert_eq!(states, [(1, PendingState::Posted, 3, Some(Date(30))), (2, PendingState::Expired, 0, Some(Date(120)))]);
    let newest = List { of: ListOf::Balances(credit), newest: true, ..ALL };
    let ListedRows::Balances(rows) = listed(&fixture, newest).expect("quiet").rows else { panic!("balances") };
    let summarise = |row: &BalancesAt| (row.transfer.0, row.at.0, row.credits_pending, row.credits_posted);
    let rows: Vec<_> = rows.iter().map(summarise).collect();
    assert_eq!(rows, [(2, 120, 0, 3), (3, 30, 5, 3), (2, 20, 10, 0), (1, 10, 5, 0)]);
}

#[test]
fn a_missing_account_or_history_differs_from_an_empty_list() {
    let fixture = new_fixture();
    let reply = |of| match fixture.ledger.query(&[Operation::List(List { of, ..ALL })], &Grant::UNRESTRICTED) {
        LedgerQueryResult::Ready(mut found) => found.remove(0).reply,
        other => panic!("{of:?}: {other:?}"),
    };
    for of in [ListOf::Account, ListOf::Pending, ListOf::Balances] {
        assert_eq!(reply(of(AccountId(105))), Reply::Done(Nothing {}), "no such account");
    }
    let Reply::Account(account) = reply(ListOf::Balances(AccountId(1))) else { panic!("it stores no balances") };
    assert_eq!(account.id, AccountId(1));
    assert!(matches!(reply(ListOf::Pending(AccountId(1))), Reply::Listed(_)), "an empty list is an answer");
}

#[test]
fn a_transaction_has_no_lists() {
    let transaction = drachma_protocol::model::Transaction::new(TransferId(1), Vec::new(), vec![Operation::List(ALL)]);
    assert!(transaction.validation_error().is_some());
}
