//! Tests the transitions and records in the history, their reads and lists, and that ended pending transfers leave
//! memory.

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::ShardId;
use drachma_protocol::message::client::VersionedReply;
use drachma_protocol::message::moves::{CopyState, MOVED_HOLDS_LIMIT};
use drachma_protocol::model::{
    AccountName, Flags, IdRecord, Label, LedgerDefinition, List, ListOf, ListedRows, Naming, Operation, PendingState,
    PendingTransfer, PlaceHold, RECORD_LIMIT, Record, RecordReply, Reply, Sides, Transaction, Transition, UserRole,
};
use drachma_protocol::wire::codec::Nothing;

use super::account_moves::move_accounts;
use super::keys::{CrossGroupTxn, command, pair, pay, transaction_of};
use super::lists::ALL;
use super::moving::{MoveDriver, S0, move_quickly, move_shard, reloaded};
use super::names::{decide_both, map, name, name_in, named, run};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::LedgerQueryResult;
use crate::lsm::FileContent;
use crate::lsm::attribute_index::SEARCH_BUDGET;

const S1: ShardId = ShardId(1);

fn txn(id: u128, first: u128) -> TxnId {
    TxnId { id: TransferId(id), first: AccountId(first) }
}

fn reader(ledger: u32) -> Grant {
    Grant::new("r".parse().unwrap(), &[UserRole::Reader], Some(vec![ledger]), None).unwrap()
}

/// A group with tables so small that its rows are in files after a few hundred.
fn small(group: GroupId) -> LedgerFixture {
    with_parts(group, 1)
}

fn with_parts(group: GroupId, parts: usize) -> LedgerFixture {
    let ledger = Ledger::with_parts(3, &genesis(group, LedgerLimits::default()), parts);
    LedgerFixture::bootstrap(FORMAT, ledger)
}

fn replies(fixture: &LedgerFixture, reads: &[Operation], by: &Grant) -> Vec<Reply> {
    match fixture.ledger.query(reads, by) {
        LedgerQueryResult::Ready(found) => found.into_iter().map(|found| found.reply).collect(),
        other => panic!("{other:?}"),
    }
}

fn reply(fixture: &LedgerFixture, read: Operation) -> Reply {
    replies(fixture, &[read], &Grant::UNRESTRICTED).remove(0)
}

fn hold(fixture: &LedgerFixture, id: u128, debit: u128) -> Option<PendingTransfer> {
    let Reply::Hold(hold) = reply(fixture, Operation::ReadHold(txn(id, debit))) else { panic!("no hold") };
    hold.map(|hold| *hold)
}

fn record(fixture: &LedgerFixture, transaction: &Transaction) -> Option<Record> {
    match reply(fixture, Operation::Record(transaction.txn(&map()))) {
        Reply::Record(RecordReply::Found(record, _)) => Some(*record),
        _ => None,
    }
}

/// All pages of a list, each read with a budget.
pub(super) fn pages(fixture: &LedgerFixture, mut list: List, by: &Grant, budget: usize) -> Vec<ListedRows> {
    let mut pages = Vec::new();
    loop {
        let page = fixture.ledger.view().list(&list, by, &mut budget.clone()).expect("a cursor of its own");
        assert!(page.next.is_none() || page.next != list.from, "a page goes on");
        pages.push(page.rows);
        list.from = page.next;
        if list.from.is_none() {
            return pages;
        }
    }
}

fn holds(fixture: &LedgerFixture, list: List, by: &Grant) -> Vec<(u128, PendingState)> {
    let rows = |page| if let ListedRows::Pending(rows) = page { rows } else { panic!("{page:?}") };
    pages(fixture, list, by, SEARCH_BUDGET)
        .into_iter()
        .flat_map(rows)
        .map(|hold| (hold.transfer.id.0, hold.state))
        .collect()
}

fn open_rows(fixture: &LedgerFixture) -> u64 {
    fixture.ledger.shards.own().pending().map(|rows| rows.len()).sum()
}

fn result(fixture: &mut LedgerFixture, transaction: &Transaction) -> TransferResult {
    run(fixture, transaction).result
}

#[test]
fn every_change_of_an_account_or_hold_has_one_row_with_its_transaction() {
    let mut fixture = LedgerFixture::new(G1);
    let new = NewAccount::new(AccountId(101), 1);
    fixture.create(&[new]);
    let close = Operation::Close(new.id);
    let open = Operation::Open(new.id);
    fixture.committed(&transaction_of(1, &[Operation::Create(new)]));
    for (id, switch) in (2..).zip([&close, &close, &open, &open]) {
        fixture.committed(&transaction_of(id, std::slice::from_ref(switch)));
    }
    for transaction in
        [create_hold(6, 1, 101, 4, None), capture_hold(7, (6, 1, 101), Some(3)), create_hold(8, 1, 2, 1, Span(5))]
    {
        fixture.committed(&transaction);
    }
    assert_eq!(result(&mut fixture, &create_hold(9, 1, 2, 99, None)), rejected(Reason::ExceedsCredits));
    fixture.time = 5;
    fixture.run([]);
    let rows: Vec<_> = fixture.ledger.history.transitions().rows(0..u64::MAX).map(|(_, row)| row).collect();
    let shown = rows.iter().map(|row| match &row.transition {
        Transition::Created((created, None)) if *created == new => "created".to_owned(),
        Transition::Switched(switch) => format!("closed: {}", switch.is_closed),
        Transition::Hold(hold) if hold.sides == Sides::Both => format!("{} {}", hold.state, hold.posted),
        other => panic!("{other:?}"),
    });
    assert!(shown.eq(["created", "closed: true", "closed: false", "pending 0", "posted 3", "pending 0", "expired 0"]));
    assert!(rows.iter().map(|row| row.stamp.txn.id.0).take(6).eq([0, 2, 4, 6, 7, 8]));
    assert!(rows.is_sorted_by(|one, next| one.stamp.timestamp < next.stamp.timestamp));
    let ends = [6, 8].map(|id| hold(&fixture, id, 1).map(|hold| (hold.begun_by, hold.ended_by)));
    assert_eq!(ends, [Some((txn(6, 1), Some(txn(7, 1)))), Some((txn(8, 1), None))]);
}

#[test]
fn ended_holds_leave_memory_and_answer_late_attempts_from_files_and_after_moves() {
    let mut g1 = small(G1);
    let mut g2 = small(G2);
    g1.create(&[NewAccount { flags: Flags::NONE, ..NewAccount::new(AccountId(101), 1) }]);
    for id in 1..=300 {
        g1.committed(&create_hold(id, 101, 1, 2, (id % 3 == 2).then_some(Span(1))));
        match id % 3 {
            0 => drop(g1.committed(&capture_hold(1000 + id, (id, 101, 1), Some(1)))),
            1 => drop(g1.committed(&release_hold(1000 + id, (id, 101, 1)))),
            _ => g1.time += 1,
        }
        g1.run_tasks();
    }
    assert_eq!(open_rows(&g1), 0);
    assert!(g1.ledger.history.transitions().stored().first_in_memory() > 500, "the ends are in files");
    let reasons = [Reason::PendingAlreadyPosted, Reason::PendingAlreadyVoided, Reason::PendingExpired];
    for id in 1..=9 {
        assert_eq!(result(&mut g1, &capture_hold(2000 + id, (id, 101, 1), None)), rejected(reasons[id as usize % 3]));
        assert_eq!(result(&mut g1, &release_hold(3000 + id, (id, 101, 2))), rejected(Reason::PendingDifferentAccounts));
        assert_eq!(result(&mut g1, &create_hold(id, 101, 2, 1, None)), rejected(Reason::IdConflict));
    }
    // The credit account leaves: each group knows its side.
    g2.time = g1.time;
    let before = hold(&g1, 3, 101).expect("it has ended");
    move_quickly(S0, &mut g1, &mut g2);
    assert_eq!(hold(&g1, 3, 101), Some(before.with_sides(Sides::Debit)));
    assert_eq!(g2.ledger.view().pending(txn(3, 101)), Some(before.with_sides(Sides::Credit)));
    let late = CrossGroupTxn::new(capture_hold(4000, (3, 101, 1), None), 1);
    let Command::Prepare(mut prepare) = late.prepare() else { unreachable!("it is one") };
    prepare.participants = late.action.participants(g2.ledger.view().map());
    let found = votes(&g2.run_one(Command::Prepare(prepare)));
    assert!(matches!(found[..], [VoteKind::No(it)] if it.reason == Reason::PendingAlreadyPosted), "{found:?}");
}

#[test]
fn a_copy_follows_holds_that_end_and_begin_at_the_same_positions() {
    let (mut g1, mut g2) = pair();
    for id in 1..=5 {
        drop(g1.committed(&create_hold(id, 1, 2, 1, None)));
    }
    g1.committed(&release_hold(11, (2, 1, 2)));
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Partial);
    // The table shrinks, one position is used again, and one stays vacant.
    for id in [1, 4, 5] {
        drop(g1.committed(&release_hold(20 + id, (id, 1, 2))));
    }
    g1.committed(&create_hold(6, 2, 3, 1, None));
    let before = g1.ledger.view().pending_transfers();
    moving.finish(&mut g1, &mut g2);
    assert_eq!((g2.ledger.view().pending_transfers(), open_rows(&g2)), (before, 2));
    g2.committed(&create_hold(7, 2, 3, 1, None));
    g2.committed(&capture_hold(8, (3, 1, 2), None));
    assert_eq!(reloaded(&mut g2).view().totals(), g2.ledger.view().totals());
}

#[test]
fn ended_holds_do_not_keep_an_account_from_moving() {
    let mut g1 = LedgerFixture::new(G1);
    let ids = 1..=MOVED_HOLDS_LIMIT as u128 + 1;
    let pairs = ids.flat_map(|id| [create_hold(id, 1, 2, 1, None), release_hold(10_000 + id, (id, 1, 2))]);
    g1.run(pairs.map(|pair| command(&pair)).collect::<Vec<_>>());
    let whereabouts = g1.ledger.locations().locate_accounts(&[AccountId(1)]).accounts;
    assert_eq!((whereabouts[0].holds, whereabouts[0].obstacle), (0, None));
    assert_eq!(hold(&g1, MOVED_HOLDS_LIMIT as u128 + 1, 1).map(|hold| hold.state), Some(PendingState::Voided));
}

#[test]
fn holds_are_listed_by_account_by_state_and_by_user_data() {
    let (mut g1, mut g2) = pair();
    for id in 1..=6 {
        g1.time = 10 * id as u64;
        let (debit, credit) = if id % 2 == 0 { (1, 2) } else { (2, 1) };
        // Ids fall while dates rise.
        let transfer = Transfer { user_data_128: 7 + id % 2, ..move_money(7 - id, debit, credit, 1) };
        g1.committed(&transaction_of(7 - id, &[Operation::Hold(PlaceHold { transfer, timeout: None })]));
    }
    g1.committed(&release_hold(20, (5, 1, 2)));
    let everybody = Grant::UNRESTRICTED;
    let open = List { of: ListOf::Open(AccountId(1)), limit: 2, ..ALL };
    let ids =
        |fixture: &LedgerFixture, list| holds(fixture, list, &everybody).iter().map(|hold| hold.0).collect::<Vec<_>>();
    assert_eq!(ids(&g1, open.clone()), [6, 4, 3, 2, 1]);
    assert_eq!(
        ids(&g1, List { newest: true, since: Some(Date(30)), until: Some(Date(60)), ..open.clone() }),
        [2, 3, 4]
    );
    assert_eq!(ids(&g1, List { since: Some(Date(50)), until: Some(Date(20)), ..open.clone() }), []);
    let with = List { of: ListOf::PendingWith(7), limit: 1, ..ALL };
    let expected = [(5, PendingState::Voided), (3, PendingState::Open), (1, PendingState::Open)];
    assert_eq!((holds(&g1, with.clone(), &reader(1)), holds(&g1, with, &reader(2))), (expected.to_vec(), vec![]));
    // The cursors of an account's lists survive its move.
    let all = List { of: ListOf::Pending(AccountId(1)), ..open.clone() };
    let next = |list: &List| List { from: lists::listed(&g1, list.clone()).unwrap().next, ..list.clone() };
    let open = next(&open);
    let all = next(&all);
    g2.time = g1.time;
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert_eq!((ids(&g2, open), ids(&g2, all)), (vec![3, 2, 1], vec![4, 3, 2, 1]));
}

fn with_note(number: usize, bytes: usize, operations: &[Operation]) -> Transaction {
    let note = (0..bytes).map(|at| (at + number) as u8).collect();
    Transaction::new(TransferId(0), Vec::new(), operations.to_vec()).named(Naming { note, ..name(number).into() })
}

#[test]
fn records_of_any_size_are_read_back_from_files_and_move_in_small_pieces() {
    let mut g1 = small(G1);
    let mut g2 = small(G2);
    let sizes = [0, 400, 511, 512, 5_000, RECORD_LIMIT - 200, 9];
    // All but the first are rejected, so that no posting is between their outcomes.
    let all: Vec<_> =
        (0..21).map(|at| with_note(at, sizes[at % 7], &[pay(1, 2, if at == 0 { 1 } else { 99 })])).collect();
    let expected: Vec<_> =
        all.iter().map(|request| Record::of(request, run(&mut g1, request).decision.expect("it has a name"))).collect();
    g1.run_tasks();
    assert!(all.iter().map(|request| record(&g1, request)).eq(expected.iter().cloned()));
    for shard in [S0, ShardId(2)] {
        let largest = move_quickly(shard, &mut g1, &mut g2);
        assert!(largest < RECORD_LIMIT + 8_000, "a piece of {largest} bytes");
    }
    assert!(all.iter().map(|request| record(&g2, request)).eq(expected.iter().cloned()));
    assert_eq!(
        g1.ledger.query(&[Operation::Record(all[0].txn(&map()))], &Grant::UNRESTRICTED),
        LedgerQueryResult::Moved
    );
}

#[test]
fn a_record_arrives_at_a_group_that_knows_the_name_as_a_participant() {
    let (mut g1, mut g2) = pair();
    let name = name_in(G1, "shop", 0);
    let payment = named(&name, &[], &[pay(11, 12, 3)]);
    decide_both(&CrossGroupTxn::new(payment.clone(), 1), &mut g1, &mut g2);
    let before = record(&g1, &payment).expect("the home has it");
    move_shard(map().layout.shard_of_name(&name), &mut g1, &mut g2);
    assert_eq!(record(&g2, &payment), Some(before));
}

#[test]
fn a_query_leaves_the_rows_beyond_its_budget_for_later() {
    let mut fixture = LedgerFixture::new(G1);
    let large = with_note(0, RECORD_LIMIT - 200, &[]);
    run(&mut fixture, &large);
    let found = replies(&fixture, &vec![Operation::Record(large.txn(&map())); 1024], &Grant::UNRESTRICTED);
    let answered = found.iter().take_while(|reply| matches!(reply, Reply::Record(RecordReply::Found(..)))).count();
    assert!((1..8).contains(&answered), "{answered} records");
    assert!(found[answered..].iter().all(|reply| *reply == Reply::Later(Nothing {})));
    // Page reads count towards the budget too. The file must have several pages, because a single one would stay in
    // memory.
    let mut fixture = with_parts(G1, 4);
    for id in 1..=400 {
        fixture.run([command(&create_hold(id, 1, 2, 1, None)), command(&release_hold(1000 + id, (id, 1, 2)))]);
    }
    fixture.run_tasks();
    let reads: Vec<_> = (0..1024).map(|at| Operation::ReadHold(txn(1 + at * 67 % 400, 1))).collect();
    let found = replies(&fixture, &reads, &Grant::UNRESTRICTED);
    assert!(matches!(found[0], Reply::Hold(Some(_))) && found[1023] == Reply::Later(Nothing {}));
}

#[test]
fn an_id_within_a_transaction_leads_to_its_transfer_and_transaction() {
    let (mut g1, mut g2) = pair();
    let leg = move_money(7, 1, 2, 3);
    let alone = move_money(8, 1, 2, 1);
    g1.committed(&transaction_of(5, &[pay(3, 4, 1), Operation::Transfer(leg), pay(4, 3, 1)]));
    g1.transfer(alone);
    g1.run_one(cancel(move_money(9, 1, 2, 1)));
    let read = |fixture: &LedgerFixture, id, first| match reply(fixture, Operation::Outcome(txn(id, first))) {
        Reply::Recorded(found) => found.map(|row: Box<IdRecord>| (row.outcome, row.transfer, row.transaction)),
        other => panic!("{other:?}"),
    };
    let expected = [
        Some((Outcome::Committed, Some(leg), Some(txn(5, 3)))),
        Some((Outcome::Committed, Some(alone), None)),
        Some((Outcome::Rejected(Reason::Cancelled), None, None)),
        None,
    ];
    assert_eq!([7, 8, 9, 10].map(|id| read(&g1, id, 1)), expected);
    assert_eq!(g1.ledger.query(&[Operation::Outcome(txn(7, 1))], &reader(2)), LedgerQueryResult::Denied);
    // The home may already have acknowledged a transaction that is only prepared here.
    let cross_txn =
        CrossGroupTxn::new(transaction_of(6, &[pay(1, 11, 1), Operation::Transfer(move_money(7, 11, 12, 1))]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    assert_eq!(g2.ledger.query(&[Operation::Outcome(txn(7, 11))], &Grant::UNRESTRICTED), LedgerQueryResult::InDoubt);
    cross_txn.commit(&mut g1, &mut g2, replies);
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert_eq!([7, 8, 9, 10].map(|id| read(&g2, id, 1)), expected);
}

/// The first names whose accounts in a ledger belong to g1.
fn labelled(ledger: u32, count: usize) -> Vec<(NewAccount, Label)> {
    let names = (0..).map(|number| format!("customer:{number}").parse::<AccountName>().unwrap());
    let names = names.filter(|name| map().owner_of(name.account(ledger)) == Some(G1)).take(count);
    let new = |(code, name): (u16, AccountName)| {
        (
            NewAccount { code: code % 2, ..NewAccount::new(name.account(ledger), ledger) },
            Label::Account { ledger, name },
        )
    };
    (0..).zip(names).map(new).collect()
}

fn create_labelled(fixture: &mut LedgerFixture, accounts: &[(NewAccount, Label)]) {
    let creations: Vec<_> = accounts.iter().map(|(new, _)| Operation::Create(*new)).collect();
    let labels = accounts.iter().map(|(_, label)| label.clone()).collect();
    fixture.committed(&Transaction { labels, ..Transaction::new(TransferId(1), Vec::new(), creations) });
}

fn accounts(
    fixture: &LedgerFixture,
    of: (u32, Option<u16>),
    limit: u32,
    budget: usize,
) -> Vec<(AccountId, Option<Label>)> {
    let rows = |page| if let ListedRows::Accounts(rows) = page { rows } else { panic!("{page:?}") };
    let pages = pages(fixture, List { of: ListOf::Accounts(of), limit, ..ALL }, &reader(of.0), budget);
    assert!(pages.iter().all(|page| page.len() <= limit as usize));
    pages.into_iter().flat_map(rows).map(|(account, label)| (account.id, label)).collect()
}

#[test]
fn accounts_are_listed_by_ledger_and_code_with_their_labels_wherever_they_are() {
    let (mut g1, mut g2) = pair();
    let ones = labelled(1, 4);
    let twos = labelled(2, 3);
    for all in [&ones, &twos] {
        create_labelled(&mut g1, all);
    }
    let shown = |(new, label): &(NewAccount, Label)| (new.id, Some(label.clone()));
    let opening = || (1..=10).map(|id| (AccountId(id), None));
    for (limit, budget) in [(1024, SEARCH_BUDGET), (1, SEARCH_BUDGET), (5, SEARCH_BUDGET), (3, 2)] {
        assert!(accounts(&g1, (1, None), limit, budget).into_iter().eq(opening().chain(ones.iter().map(shown))));
        assert!(
            accounts(&g1, (1, Some(1)), limit, budget)
                .into_iter()
                .eq(opening().chain([1, 3].map(|at| shown(&ones[at]))))
        );
        assert_eq!(accounts(&g1, (2, Some(0)), limit, budget), [shown(&twos[0]), shown(&twos[2])]);
    }
    let list = Operation::List(List { of: ListOf::Accounts((2, None)), ..ALL });
    let (moved, label) = shown(&twos[1]);
    assert_eq!(g1.ledger.query(&[list], &reader(1)), LedgerQueryResult::Denied);
    let missing = VersionedReply { reply: Reply::Label(None), version: Slot(0) };
    assert_eq!(g1.ledger.query(&[Operation::Label(moved)], &reader(1)), LedgerQueryResult::Ready(vec![missing]));
    move_accounts(&[moved.0, 3], S1, &mut g1, &mut g2);
    g2.ledger = reloaded(&mut g2);
    assert_eq!(reply(&g2, Operation::Label(moved)), Reply::Label(label));
    assert_eq!(
        (accounts(&g1, (2, None), 9, SEARCH_BUDGET).len(), accounts(&g2, (2, None), 9, SEARCH_BUDGET)),
        (2, vec![shown(&twos[1])])
    );
    assert_eq!(
        (accounts(&g1, (1, None), 9, SEARCH_BUDGET).len(), accounts(&g2, (1, None), 9, SEARCH_BUDGET).len()),
        (13, 11)
    );
}

#[test]
fn each_ledger_is_listed_once_to_its_readers_and_its_definition_is_no_account() {
    let mut fixture = LedgerFixture::new(G1);
    let define = |number| LedgerDefinition { name: format!("L{number}").parse().unwrap(), number, scale: 2 };
    let is_here =
        |definition: &LedgerDefinition| definition.accounts().iter().all(|new| map().owner_of(new.id) == Some(G1));
    let all: Vec<_> = (2..).map(define).filter(is_here).take(3).collect();
    for defined in &all {
        drop(fixture.committed(&Transaction::define(TransferId(1), defined.clone())));
    }
    let ledgers = |by: &Grant| {
        let rows = |page| if let ListedRows::Ledgers(rows) = page { rows } else { panic!("{page:?}") };
        pages(&fixture, List { of: ListOf::Ledgers(Nothing {}), limit: 2, ..ALL }, by, SEARCH_BUDGET)
            .into_iter()
            .flat_map(rows)
    };
    assert!(ledgers(&Grant::UNRESTRICTED).eq(all.clone()) && ledgers(&reader(all[1].number)).eq([all[1].clone()]));
    assert_eq!([None, Some(0)].map(|code| accounts(&fixture, (all[0].number, code), 9, SEARCH_BUDGET)), [[], []]);
    let label = reply(&fixture, Operation::Label(all[0].name.account()));
    assert_eq!(label, Reply::Label(Some(Label::Ledger(all[0].clone()))));
}

#[test]
fn postings_are_packed_where_most_belong_to_transactions_and_the_ids_of_raw_transfers_never() {
    // How many of each batch's 64 postings belong to transactions. The last batch is not flushed.
    const WITHIN: [u128; 6] = [0, 8, 56, 64, 0, 0];
    let is_within = |row: u128| row % 64 < WITHIN[row as usize / 64];
    let raw = |row: u128| move_money(1 + row, 1 + row % 2, 2 - row % 2, 1);
    let mut fixture = small(G1);
    let rows = 0..5 * 64 + 1;
    for row in rows.clone() {
        if is_within(row) {
            fixture.committed(&transaction_of(1 + row, &[pay(1 + row % 2, 2 - row % 2, 1)]));
        } else {
            assert_eq!(fixture.transfer(raw(row)), Some(COMMITTED));
        }
    }
    fixture.run_tasks();
    let log = fixture.ledger.history.posted();
    let packed = |is_wanted: fn(FileContent) -> bool| -> Vec<bool> {
        log.layout().iter().filter(|file| is_wanted(file.part)).map(|file| file.is_compressed).collect()
    };
    assert_eq!(packed(|part| matches!(part, FileContent::Rows(_))), [false, false, true, true, false]);
    assert_eq!(packed(|part| matches!(part, FileContent::Attributes(_))), [false, false, true, true, false]);
    let runs = packed(|part| matches!(part, FileContent::Run(_)));
    assert!(!runs.is_empty() && !runs.contains(&true), "{runs:?}");
    let found = log.rows(0..u64::MAX).map(|(_, row)| row.posted.transaction.is_some());
    assert!(found.eq(rows.clone().map(is_within)));
    for row in rows.filter(|row| !is_within(*row)) {
        let found = log.find(TxnId::from(&raw(row)), |_, _| true);
        assert_eq!(found.map(|row| row.posted.transfer), Some(raw(row)));
    }
}
