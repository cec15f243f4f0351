//! Tests read and write permissions, and that the history records the right user.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::bundle::{Bundle, BundleDecide, BundleGrants, BundleRefusal};
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::operator::PageCall;
use drachma_protocol::model::UserRole::{self, Manager, Operator, Poster, Reader};
use drachma_protocol::model::{
    Add, Balance, BalanceCondition, CaptureHold, Condition, CreateResult, Key, KeyCondition, List, ListFilter, ListOf,
    ListPage, Operation, PlaceHold, Put, ReleaseHold, Reply, Scan, Swap, Transaction, UserName, Value,
};
use drachma_protocol::wire::codec::Nothing;

use super::keys::CrossGroupTxn;
use super::*;
use crate::LedgerQueryResult;

/// A user with these roles in one ledger, and for these parts of keys.
fn user(name: &str, roles: &[UserRole], ledger: u32, keys: &[&Key]) -> Grant {
    let keys = keys.iter().map(|key| String::from_utf8_lossy(key.part()).into_owned()).collect();
    Grant::new(name.parse().unwrap(), roles, Some(vec![ledger]), Some(keys)).unwrap()
}

fn alice() -> Grant {
    user("alice", &[Manager], 1, &[])
}

fn mallory() -> Grant {
    user("mallory", &[Manager], 2, &[])
}

fn account(id: u128, ledger: u32) -> NewAccount {
    NewAccount { id: AccountId(id), ledger, code: 1, ..NewAccount::default() }
}

/// g1, where 101 and 102 are accounts of ledger 2.
fn new_fixture() -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[account(101, 2), account(102, 2)]);
    fixture
}

/// A key in the given shard of g1.
fn key(shard: u16, name: &str) -> Key {
    let map = genesis(G1, LedgerLimits::default()).map;
    (0..).filter_map(|part| Key::new(format!("p{part}/{name}"))).find(|key| map.shard_of_key(key).0 == shard).unwrap()
}

fn result(fixture: &mut LedgerFixture, by: &Grant, command: Command) -> CommandResult {
    match &fixture.run_one(sent_by(by, command))[..] {
        [ApplyOutput::Client(output)] => output.result.clone(),
        other => panic!("{other:?}"),
    }
}

fn pay(fixture: &mut LedgerFixture, by: &Grant, transfer: Transfer) -> TransferResult {
    let CommandResult::Transfers { items, .. } = result(fixture, by, transfers(&[transfer])) else {
        panic!("no results")
    };
    items.first().map_or(COMMITTED, |item| item.result)
}

fn transaction(id: u128, operations: &[Operation]) -> Transaction {
    Transaction::new(TransferId(id), Vec::new(), operations.to_vec())
}

fn transact(fixture: &mut LedgerFixture, by: &Grant, transaction: &Transaction) -> TransferResult {
    let CommandResult::Transaction(done) = result(fixture, by, keys::command(transaction)) else { panic!("no result") };
    done.result
}

fn names(by: &[Option<UserName>]) -> Vec<&str> {
    by.iter().map(|user| user.as_ref().map_or("-", UserName::as_str)).collect()
}

fn posted_by(fixture: &LedgerFixture) -> String {
    names(&fixture.ledger.view().posted_page(&PageCall { from: 0, limit: 100 }).by).join(" ")
}

fn list(fixture: &LedgerFixture, by: &Grant, of: ListOf) -> Option<ListPage> {
    let list = List { of, newest: false, since: None, until: None, from: None, limit: 100 };
    match fixture.ledger.query(&[Operation::List(list)], by) {
        LedgerQueryResult::Denied => None,
        LedgerQueryResult::Ready(ref found) if let Reply::Listed(listed) = &found[0].reply => Some(listed.clone()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_operation_needs_its_role_in_its_ledger_or_for_its_keys() {
    let own = key(0, "a");
    let other = key(2, "a");
    let debit = AccountId(1);
    let credit = AccountId(2);
    let pending = TransferId(7);
    let mut before = new_fixture();
    let new_hold = |id| Operation::Hold(PlaceHold { transfer: move_money(id, 1, 2, 1), timeout: None });
    assert_eq!(transact(&mut before, &alice(), &transaction(7, &[new_hold(7)])), COMMITTED);
    let put = Put::new(own.clone(), Value::from(1));
    let operations = [
        (Reader, Operation::Read(debit)),
        (Reader, Operation::Get(own.clone())),
        (Reader, Operation::Scan(Scan { from: own.clone(), to: None, limit: 1 })),
        (Poster, Operation::Transfer(move_money(8, 1, 2, 1))),
        (Poster, new_hold(8)),
        (Poster, Operation::Capture(Box::new(CaptureHold { pending, debit, credit, ..CaptureHold::default() }))),
        (Poster, Operation::Release(ReleaseHold { pending, debit, credit, ..ReleaseHold::default() })),
        (Poster, Operation::Put(put.clone())),
        (Poster, Operation::Append(put)),
        (Poster, Operation::Delete(own.clone())),
        (Poster, Operation::Add(Add { key: own.clone(), delta: 1 })),
        (Poster, Operation::Swap(Swap { left: own.clone(), right: key(0, "b") })),
        (Manager, Operation::Close(debit)),
        (Manager, Operation::Open(debit)),
        (Manager, Operation::Create(account(103, 1))),
    ];
    let conditions = [
        Condition::AtLeast(BalanceCondition { account: debit, balance: Balance { negative: false, magnitude: 0 } }),
        Condition::Is(KeyCondition { key: own.clone(), value: None }),
    ];
    let conditions =
        conditions.map(|condition| (Reader, Transaction { conditions: vec![condition], ..transaction(9, &[]) }));
    for (needed, asked) in
        operations.map(|(role, operation)| (role, transaction(9, &[operation]))).into_iter().chain(conditions)
    {
        for (role, is_within) in UserRole::DATA_ROLES.into_iter().flat_map(|role| [(role, true), (role, false)]) {
            let by = if is_within { user("u", &[role], 1, &[&own]) } else { user("u", &[role], 2, &[&other]) };
            let role = if matches!(role, UserRole::Importer | UserRole::Forcer) { Poster } else { role };
            let is_allowed = if role == Operator { needed == Reader } else { is_within && role >= needed };
            let mut fixture = before.clone();
            let expected = if is_allowed { COMMITTED } else { TransferResult::Denied };
            assert_eq!(transact(&mut fixture, &by, &asked), expected, "{asked:?} by {by:?}");
            assert!(is_allowed || fixture.ledger.view().totals().ids == 1, "a denial is not recorded");
        }
    }
}

#[test]
fn one_forbidden_operation_denies_the_whole_chain() {
    let mut fixture = new_fixture();
    let own = Operation::Transfer(Transfer { ledger: 2, ..move_money(1, 101, 102, 5) });
    for other in
        [Operation::Transfer(move_money(2, 1, 2, 5)), Operation::Read(AccountId(1)), Operation::Get(key(0, "a"))]
    {
        assert_eq!(transact(&mut fixture, &mallory(), &transaction(9, &[own.clone(), other])), TransferResult::Denied);
    }
    assert_eq!(transact(&mut fixture, &mallory(), &transaction(9, &[own])), COMMITTED);
    assert_eq!((fixture.balance(102), posted_by(&fixture).as_str()), (5, "mallory"));
}

#[test]
fn no_user_uses_up_the_ids_of_another_ledger() {
    // An account of ledger 1, one that does not exist yet, and the ids of keys.
    for first in [1, 103, ShardMap::reserved(ShardId(0)).0] {
        let mut fixture = new_fixture();
        let honest = move_money(5, first, 2, 1);
        let claimed = Transfer { ledger: 2, credit: AccountId(101), ..honest };
        for transfer in [honest, claimed, Transfer { amount: 0, ..claimed }] {
            assert_eq!(pay(&mut fixture, &mallory(), transfer), TransferResult::Denied, "{transfer:?}");
        }
        assert_eq!(result(&mut fixture, &mallory(), cancel(honest)), CommandResult::Refused(RefusalReason::Denied));
        let behind_a_read = transaction(5, &[Operation::Read(honest.debit), Operation::Close(AccountId(101))]);
        assert_eq!(transact(&mut fixture, &mallory(), &behind_a_read), TransferResult::Denied);
        let across = Transfer { credit: AccountId(11), ..claimed };
        let outputs = fixture.run_one(sent_by(&mallory(), begin(across, 1)));
        assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Denied { .. })]), "{outputs:?}");
        assert_eq!(fixture.ledger.view().totals().ids, 0);
        assert_eq!(fixture.ledger.outcome_for(TxnId::from(&honest), None, &mallory()), Err(RefusalReason::Denied));
    }
}

#[test]
fn a_retry_after_the_loss_of_a_right_is_denied_and_never_called_rejected() {
    let mut fixture = new_fixture();
    let transfer = move_money(5, 1, 2, 1);
    let demoted = user("alice", &[Poster], 2, &[]);
    let results = [&demoted, &alice(), &demoted, &alice()].map(|by| pay(&mut fixture, by, transfer));
    assert_eq!(results, [TransferResult::Denied, COMMITTED, TransferResult::Denied, COMMITTED]);
    assert_eq!(fixture.balance(2), 11);
}

#[test]
fn max_amount_bounds_every_transfer_hold_and_capture() {
    let debit = AccountId(1);
    let credit = AccountId(2);
    let pending = TransferId(7);
    let hold =
        |id, credit, amount| Operation::Hold(PlaceHold { transfer: move_money(id, 1, credit, amount), timeout: None });
    let capture =
        |amount| Operation::Capture(Box::new(CaptureHold { pending, debit, credit, amount, ..CaptureHold::default() }));
    let legs =
        |last| [(1, 2, 3), (2, 1, last)].map(|(from, to, amount)| Operation::Transfer(move_money(0, from, to, amount)));
    let mut before = new_fixture();
    assert_eq!(transact(&mut before, &alice(), &transaction(7, &[hold(7, 2, 4)])), COMMITTED);
    let everywhere = Grant::new("owner".parse().unwrap(), &[Manager], None, None).unwrap();
    for (user, most) in [alice(), everywhere].iter().flat_map(|user| [(user, 3), (user, 4)]) {
        let by = user.clone().with_max_amount(Some(most));
        let expected = if most < 4 { TransferResult::Denied } else { COMMITTED };
        assert_eq!(pay(&mut before.clone(), &by, move_money(9, 1, 2, 4)), expected);
        for operations in [&legs(4)[..], &[hold(8, 2, 4)], &[capture(Some(4))], &[capture(None)]] {
            assert_eq!(transact(&mut before.clone(), &by, &transaction(9, operations)), expected, "{operations:?}");
        }
        let release = Operation::Release(ReleaseHold { pending, debit, credit, ..ReleaseHold::default() });
        for operations in [&legs(3)[..], &[capture(Some(3))], &[release]] {
            assert_eq!(transact(&mut before.clone(), &by, &transaction(9, operations)), COMMITTED, "{operations:?}");
        }
        let vote = if most < 4 { VoteKind::Denied } else { VoteKind::Yes };
        assert_eq!(votes(&LedgerFixture::new(G2).run_one(sent_by(&by, prepare(move_money(6, 1, 11, 4), 1)))), [vote]);
    }

    // The capture would wait for a hold in doubt, whose amount is not known yet.
    let mut fixture = new_fixture();
    let across = move_money(7, 1, 11, 4);
    let Command::Begin(begun) = begin(across, 1) else { panic!("no begin") };
    let action = Action::from(transaction(7, &[hold(7, 11, 4)])).into();
    assert_eq!(votes(&fixture.run_one(Command::Begin(Begin { action, ..begun }))), [VoteKind::Yes]);
    let by = alice().with_max_amount(Some(3));
    assert_eq!(transact(&mut fixture, &by, &transaction(9, &[capture(None)])), TransferResult::Retry);
}

#[test]
fn a_participant_checks_its_own_accounts() {
    let mut g2 = LedgerFixture::new(G2);
    let transfer = Transfer { ledger: 2, ..move_money(5, 101, 11, 1) };
    assert_eq!(votes(&g2.run_one(sent_by(&mallory(), prepare(transfer, 1)))), [VoteKind::Denied]);
    let honest = move_money(6, 1, 11, 1);
    assert_eq!(votes(&g2.run_one(sent_by(&alice(), prepare(honest, 2)))), [VoteKind::Yes]);
    g2.resolve(honest, 2, Verdict::Commit);
    assert_eq!(posted_by(&g2), "alice");
}

#[test]
fn each_transfer_of_a_bundle_has_its_own_user() {
    let all = [1, 2, 3, 4].map(|id| move_money(id, id, 11, 1));
    let mut by = BundleGrants::default();
    assert!(
        (0..).zip([alice(), mallory(), user("bob", &[Poster], 1, &[]), alice()]).all(|(at, grant)| by.set(at, &grant))
    );
    let id = bundles::id(1, 1);
    let items = bundles::raw(&all);
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let asked = g2.run_one(Command::Bundle(Bundle { by: by.clone(), ..bundles::part(id, &items) }));
    assert_eq!(bundles::refusals(&asked), Some(vec![(1, BundleRefusal::Denied)]));
    let decide = bundles::decision(id, &items, Some(bundles::yes(id, 4)));
    g2.end_bundle(id, &g1.decide_bundle(BundleDecide { by: by.clone(), ..decide }));
    for fixture in [g1, g2] {
        assert_eq!((posted_by(&fixture).as_str(), fixture.ledger.view().totals().ids), ("alice bob alice", 3));
    }
    let more = (4..).take_while(|at| by.set(*at, &user("u", &[Poster], *at, &[]))).count();
    assert_eq!(3 + more, 64, "the grants of a bundle are limited");
}

#[test]
fn a_transfer_that_waited_keeps_its_user() {
    let mut fixture = new_fixture();
    let across = move_money(1, 1, 11, 8);
    fixture.run_one(sent_by(&user("bob", &[Poster], 1, &[]), begin(across, 1)));
    fixture.run_one(sent_by(&alice(), transfers(&[move_money(2, 1, 2, 8)])));
    assert_eq!(posted_by(&fixture), "");
    fixture.run_one(sent_by(&user("carol", &[Poster], 1, &[]), cancel(across)));
    assert_eq!(posted_by(&fixture), "alice");
    assert_eq!(names(&fixture.ledger.view().outcomes_page(&[TxnId::from(&across)]).by), ["carol"]);
}

#[test]
fn lists_show_only_the_own_ledgers_and_only_operators_see_users() {
    let mut fixture = new_fixture();
    pay(&mut fixture, &alice(), move_money(5, 1, 2, 1));
    pay(&mut fixture, &alice(), move_money(5, 3, 2, 99));
    pay(&mut fixture, &mallory(), Transfer { ledger: 2, ..move_money(5, 101, 102, 1) });
    for of in [ListOf::Account, ListOf::Pending, ListOf::Balances] {
        assert_eq!(list(&fixture, &mallory(), of(AccountId(1))), None);
    }
    let operator = user("ops", &[Operator], 9, &[]);
    let rows = |of| [&alice(), &mallory(), &operator].map(|by| list(&fixture, by, of).unwrap().rows.len());
    assert_eq!((rows(ListOf::Code(1)), rows(ListOf::Id(TransferId(5)))), ([1, 1, 2], [2, 1, 3]));
    assert_eq!(list(&fixture, &alice(), ListOf::Code(1)).unwrap().by, []);
    assert_eq!(names(&list(&fixture, &operator, ListOf::Code(1)).unwrap().by), ["alice", "mallory"]);
}

#[test]
fn a_shard_brings_the_names_of_its_users_along() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let transfer = move_money(5, 1, 2, 1);
    pay(&mut g1, &alice(), transfer);
    pay(&mut g2, &user("bob", &[Poster], 1, &[]), move_money(5, 11, 12, 1));
    moving::move_shard(ShardId(0), &mut g1, &mut g2);
    assert_eq!(names(&g2.ledger.view().outcomes_page(&[TxnId::from(&transfer)]).by), ["alice"]);
}

#[test]
fn each_new_account_needs_the_right_to_its_ledger() {
    let mut fixture = new_fixture();
    let created = result(&mut fixture, &alice(), create(&[account(103, 1), account(104, 2), account(101, 1)]));
    assert_eq!(
        created,
        CommandResult::Created(vec![CreateResult::Created, CreateResult::Denied, CreateResult::Denied])
    );
}

#[test]
fn a_prepare_that_waited_holds_the_account_that_was_created_meanwhile() {
    let mut fixture = new_fixture();
    let create = Operation::Create(account(103, 2));
    let other_group = Operation::Close(AccountId(11));
    let credit = |id, debit, amount| Transfer { ledger: 2, ..move_money(id, debit, 103, amount) };
    let first = CrossGroupTxn::new(transaction(1, &[create.clone(), other_group.clone()]), 2);
    let second = CrossGroupTxn::new(transaction(2, &[create, Operation::Transfer(credit(0, 101, 5)), other_group]), 1);
    let commit = |cross_txn: &CrossGroupTxn, operations| {
        cross_txn.decide(Verdict::Commit, vec![Reply::Done(Nothing {}); operations])
    };
    assert_eq!(votes(&fixture.run_one(first.begin())), [VoteKind::Yes]);
    assert_eq!(votes(&fixture.run_one(second.begin())), []);
    assert_eq!(votes(&fixture.run_one(commit(&first, 2))), [VoteKind::Yes]);
    fixture.run_one(transfers(&[credit(3, 102, u128::MAX)]));
    fixture.run_one(commit(&second, 3));
    assert_eq!(fixture.balance(103), 5, "the credit that would overflow has waited, and is rejected");
}

#[test]
fn the_reads_of_a_reader_displace_no_stored_replies() {
    let cross_txn = CrossGroupTxn::new(transaction(1, &[1, 11].map(|id| Operation::Read(AccountId(id)))), 1);
    let replies = cross_txn.prepare_both(&mut new_fixture(), &mut LedgerFixture::new(G2));
    for (by, is_kept) in [(Grant::UNRESTRICTED, true), (user("reader", &[Reader], 1, &[]), false)] {
        let mut fixture = new_fixture();
        fixture.run_one(sent_by(&by, cross_txn.begin()));
        assert_eq!(
            decided(&fixture.run_one(cross_txn.decide(Verdict::Commit, replies.clone()))),
            Some(Verdict::Commit)
        );
        assert_eq!(fixture.ledger.replies.get(cross_txn.txn).is_some(), is_kept);
    }
}

/// Every page that mallory gets for a list, for each small budget and limit.
fn pages_of_mallory(fixture: &LedgerFixture, of: ListOf) -> Vec<(usize, bool)> {
    let page = |(limit, budget): (u32, usize)| {
        let list = List { of, newest: false, since: None, until: None, from: None, limit };
        let page = fixture.ledger.view().list(&list, &mallory(), &mut budget.clone()).unwrap();
        (page.rows.len(), page.next.is_some())
    };
    (0..3).flat_map(|limit| (0..8).map(move |budget| (limit, budget))).map(page).collect()
}

#[test]
fn no_cursor_depends_on_the_transfers_of_other_ledgers() {
    let marked = |id, mark: u16| Transfer {
        code: mark,
        user_data_128: mark.into(),
        user_data_64: mark.into(),
        user_data_32: mark.into(),
        ..move_money(id, 1, 2, 1)
    };
    // Mallory has one transfer whose id, code and user data are 7. Alice uses 7 too in one state, and 8 in the other.
    let [with, without] = [7, 8].map(|mark| {
        let mut fixture = new_fixture();
        let own = Transfer { debit: AccountId(101), credit: AccountId(102), ledger: 2, ..marked(7, 7) };
        pay(&mut fixture, &alice(), marked(mark.into(), mark));
        pay(&mut fixture, &mallory(), own);
        pay(&mut fixture, &alice(), marked(9, mark));
        pay(&mut fixture, &alice(), Transfer { debit: AccountId(3), amount: 99, ..marked(mark.into(), mark) });
        fixture
    });
    let filter =
        |ledger| ListOf::Matching(ListFilter { ledger, code: Some(7), user_data_32: 7, ..ListFilter::default() });
    let by_data = [ListOf::UserData128(7), ListOf::UserData64(7), ListOf::UserData32(7)];
    for of in [ListOf::Code(7), ListOf::Id(TransferId(7)), filter(None), filter(Some(1))].into_iter().chain(by_data) {
        assert_eq!(pages_of_mallory(&with, of), pages_of_mallory(&without, of), "{of:?}");
        assert_eq!(list(&with, &mallory(), of).unwrap().rows.len(), usize::from(of != filter(Some(1))), "{of:?}");
    }
}

#[test]
fn no_list_waits_for_the_transfers_of_other_ledgers() {
    let mut g2 = LedgerFixture::new(G2);
    let hold = Operation::Hold(PlaceHold { transfer: move_money(6, 1, 12, 1), timeout: None });
    g2.prepare(Transfer { user_data_32: 9, ..move_money(5, 1, 11, 1) }, 1);
    g2.run_one(CrossGroupTxn::new(transaction(6, &[hold]), 2).prepare());
    for of in [ListOf::Code(1), ListOf::UserData32(9), ListOf::Id(TransferId(6))] {
        let asked = [Operation::List(List { of, ..lists::ALL })];
        assert_eq!(
            [alice(), mallory()].map(|by| g2.ledger.view().must_wait(&asked, &by, Date(0))),
            [true, false],
            "{of:?}"
        );
    }
}

#[test]
fn no_vote_depends_on_the_pending_transfers_of_other_ledgers() {
    // Alice's hold from 11, in g2, to 103, in the shard of mallory's account.
    let mut fixture = new_fixture();
    fixture.create(&[account(103, 1)]);
    let debit = AccountId(11);
    let credit = AccountId(101);
    let new_hold = |transfer| Operation::Hold(PlaceHold { transfer, timeout: None });
    let hold =
        CrossGroupTxn::new(transaction(1, &[Operation::Close(AccountId(1)), new_hold(move_money(50, 11, 103, 5))]), 1);
    assert_eq!(votes(&fixture.run_one(hold.begin())), [VoteKind::Yes]);
    fixture.run_one(hold.decide(Verdict::Commit, vec![Reply::Done(Nothing {}); 2]));
    let probes = |id| {
        let pending = TransferId(id);
        let probes = [
            Operation::Release(ReleaseHold { pending, debit, credit, ..ReleaseHold::default() }),
            Operation::Capture(Box::new(CaptureHold { pending, debit, credit, ..CaptureHold::default() })),
            new_hold(Transfer { ledger: 2, ..move_money(id, 11, 101, 1) }),
        ];
        probes.map(|probe| {
            let asked = CrossGroupTxn::new(transaction(2, &[Operation::Read(credit), probe]), 2);
            votes(&fixture.clone().run_one(sent_by(&mallory(), asked.begin())))
        })
    };
    assert_eq!(probes(50), probes(51));
    assert_eq!(probes(50)[0], [VoteKind::No(Reason::PendingNotFound.into())]);
}
