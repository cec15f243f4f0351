//! Tests overdraft limits, freezes and forced debits.
//!
//! An account's *floor* is the lowest balance that its rule and its overdraft limit allow.

use drachma_protocol::ids::ShardId;
use drachma_protocol::model::UserRole::{self, Forcer, Importer, Manager, Operator, Poster, Reader};
use drachma_protocol::model::{
    AccountControls, Flags, Freeze, List, ListOf, ListedRows, Operation, PeriodFence, Reply, Transaction, Update,
    UpdateRecord,
};

use super::account_moves::move_accounts;
use super::bundles::{decision, end, id, raw, results, reversed, yes};
use super::keys::{CrossGroupTxn, done, pair, pay, transaction_of};
use super::lists::{ALL, listed};
use super::moving::{MoveDriver, S0, reloaded};
use super::names::named;
use super::names::{send, user};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::LedgerQueryResult;

const FROZEN: TransferResult = rejected(Reason::Frozen);
const EXCEEDS: TransferResult = rejected(Reason::ExceedsCredits);

fn update(account: u128) -> Update {
    Update::of(AccountId(account), 1)
}

pub(super) fn limit(account: u128, limit: u128) -> Operation {
    Operation::Update(Update { overdraft_limit: Some(limit), ..update(account) })
}

pub(super) fn freeze(account: u128, frozen: Freeze) -> Operation {
    Operation::Update(Update { frozen: Some(frozen), ..update(account) })
}

pub(super) fn force(account: u128) -> Operation {
    Operation::Update(Update { forced: true, ..update(account) })
}

fn only(transaction: Transaction) -> Operation {
    transaction.operations[0].clone()
}

/// Runs operations under a new id.
fn run(fixture: &mut LedgerFixture, operations: &[Operation]) -> TransferResult {
    fixture.result(&transaction_of(1_000 + fixture.log.len() as u128, operations))
}

fn outcome(fixture: &LedgerFixture, id: u128, first: u128) -> Option<Outcome> {
    fixture.ledger.view().outcome(TxnId { id: TransferId(id), first: AccountId(first) })
}

fn updates(fixture: &LedgerFixture, account: u128, by: &Grant) -> Vec<UpdateRecord> {
    let list = Operation::List(List { of: ListOf::Updates(AccountId(account)), ..ALL });
    let LedgerQueryResult::Ready(mut found) = fixture.ledger.query(&[list], by) else { panic!("it may be read") };
    let Reply::Listed(page) = found.remove(0).reply else { panic!("the account exists") };
    let ListedRows::Updates(rows) = page.rows else { panic!("{:?}", page.rows) };
    rows
}

#[test]
fn a_limit_is_exact_and_counts_holds() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(run(&mut fixture, &[limit(1, 5), pay(1, 2, 11)]), EXCEEDS, "the previous controls apply");
    assert_eq!(run(&mut fixture, &[limit(1, 5)]), COMMITTED);
    assert_eq!(fixture.result(&create_hold(1, 1, 2, 4, None)), COMMITTED);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 12)), Some(EXCEEDS));
    assert_eq!(run(&mut fixture, &[limit(1, 0), pay(1, 2, 11)]), COMMITTED);
    let account = fixture.account(1);
    assert_eq!((account.overdraft(), account.spendable().to_string()), (5, "-5".to_owned()));

    assert_eq!(run(&mut fixture, &[limit(1, u128::MAX)]), COMMITTED);
    assert_eq!(fixture.transfer(move_money(3, 1, 2, 1 << 127)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(4, 1, 3, 1 << 127)), Some(rejected(Reason::Overflow)));
}

#[test]
fn an_update_needs_its_account_and_a_limit_needs_a_floor() {
    let mut fixture = LedgerFixture::new(G1);
    let create = |id, flags| Operation::Create(NewAccount { flags, ..NewAccount::new(AccountId(id), 1) });
    assert_eq!(run(&mut fixture, &[limit(101, 1)]), rejected(Reason::NoSuchAccount));
    let foreign = Operation::Update(Update { ledger: 2, ..update(1) });
    assert_eq!(run(&mut fixture, &[foreign]), rejected(Reason::LedgerMismatch));
    assert_eq!(run(&mut fixture, &[create(101, Flags::NONE), limit(101, 1)]), rejected(Reason::NoFloor));
    assert_eq!(run(&mut fixture, &[create(101, Flags::CLOSED), freeze(101, Freeze::All)]), COMMITTED);
    assert_eq!(run(&mut fixture, &[limit(101, 0)]), rejected(Reason::NoFloor));
    assert_eq!(run(&mut fixture, &[freeze(101, Freeze::Debits)]), COMMITTED, "although it is closed");

    let floor = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
    assert_eq!(run(&mut fixture, &[create(102, floor), limit(102, 5), pay(102, 1, 1)]), EXCEEDS);
    assert_eq!(run(&mut fixture, &[create(102, floor), force(102), pay(102, 1, 1)]), COMMITTED);
    assert_eq!(fixture.balance(102), -1);

    assert_eq!(run(&mut fixture, &[create(103, floor.with(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS))]), COMMITTED);
    assert_eq!(run(&mut fixture, &[limit(103, 5)]), rejected(Reason::NoFloor), "it must stay at zero");
}

#[test]
fn some_updates_are_invalid_in_any_state() {
    let is_invalid = |operations: &[Operation]| {
        Transaction::new(TransferId(9), vec![], operations.to_vec()).validation_error().is_some()
    };
    let closing = Update { closed_before: Some(Date(1)), ..Update::of(AccountId::of_ledger(1), 1) };
    assert!(
        !is_invalid(&[Operation::Update(closing)]) && !is_invalid(&[force(2), only(create_hold(1, 1, 2, 1, None))])
    );
    assert!(is_invalid(&[force(1), only(create_hold(1, 1, 2, 1, None))]) && is_invalid(&[force(1), limit(1, 1)]));
    for wrong in [
        Update { ledger: 2, ..closing },
        Update { account: AccountId(1), ..closing },
        Update { forced: true, ..closing },
        Update { closed_before: None, ..closing },
    ] {
        assert!(is_invalid(&[Operation::Update(wrong)]), "{wrong:?}");
    }
}

#[test]
fn each_freeze_rejects_its_operations_and_force_overrides_it_for_debits() {
    // The operations, and whether they commit under `Freeze::Debits` and under `Freeze::All`.
    let cases = [
        (vec![pay(1, 2, 1)], [false, false]),
        (vec![only(create_hold(3, 1, 2, 1, None))], [false, false]),
        (vec![pay(2, 1, 1)], [true, false]),
        (vec![only(create_hold(3, 2, 1, 1, None))], [true, false]),
        (vec![only(capture_hold(3, (1, 1, 2), None))], [true, false]),
        (vec![only(capture_hold(3, (2, 2, 1), None))], [true, false]),
        (vec![only(release_hold(3, (1, 1, 2))), only(release_hold(4, (2, 2, 1)))], [true, true]),
        (vec![force(1), pay(1, 2, 99), only(capture_hold(3, (1, 1, 2), None))], [true, true]),
        (vec![force(1), pay(1, 2, 1), pay(2, 1, 1)], [true, true]),
        (vec![force(1), pay(1, 2, 1), pay(2, 1, 2)], [true, false]),
        (vec![force(1), pay(1, 2, 1), only(create_hold(3, 2, 1, 1, None))], [true, false]),
        (vec![force(1), only(capture_hold(3, (2, 2, 1), None))], [true, false]),
        (vec![force(2), pay(2, 1, 1)], [true, false]),
        (vec![freeze(1, Freeze::No), pay(1, 2, 1)], [false, false]),
    ];
    for (index, frozen) in [Freeze::Debits, Freeze::All].into_iter().enumerate() {
        let mut fixture = LedgerFixture::new(G1);
        fixture.committed(&create_hold(1, 1, 2, 2, Span(50)));
        fixture.committed(&create_hold(2, 2, 1, 2, Span(50)));
        assert_eq!(run(&mut fixture, &[freeze(1, frozen)]), COMMITTED);
        for (operations, passes) in &cases {
            let expected = if passes[index] { COMMITTED } else { FROZEN };
            assert_eq!(run(&mut fixture.clone(), operations), expected, "{operations:?} under {frozen}");
        }
        assert_eq!(fixture.transfer(move_money(5, 1, 2, 99)), Some(FROZEN));
        assert_eq!(fixture.begin(move_money(6, 1, 11, 1), 1), [VoteKind::No(Reason::Frozen.into())]);
        let decided =
            fixture.decide_bundle(decision(id(1, 1), &raw(&[move_money(7, 1, 11, 1)]), Some(yes(id(1, 1), 1))));
        assert_eq!(results(&decided), [Some(FROZEN)], "a bundle passes {frozen}");
        fixture.time = 50;
        fixture.run([]);
        assert_eq!(fixture.totals_of(1), [0, 0, 0, 10], "holds expire");
        assert_eq!(run(&mut fixture, &[Operation::Close(AccountId(1))]), COMMITTED);
        assert_eq!(run(&mut fixture, &[force(1), pay(1, 2, 1)]), rejected(Reason::Closed));
    }
}

#[test]
fn a_freeze_waits_for_a_bundle_and_force_waits_for_a_debit_in_doubt() {
    let mut g1 = LedgerFixture::new(G1);
    let payment = |name: &str| [named(&name.parse().unwrap(), &[], &[pay(1, 11, 4)]).into()];
    assert_eq!(g1.vote(reversed(id(1, 1)), &payment("a@~11")).refused, []);
    assert_eq!(g1.transact(&transaction_of(2, &[freeze(1, Freeze::Debits)])), None);
    assert!(!g1.vote(reversed(id(1, 2)), &payment("b@~11")).holds_any(), "new bundles must not starve the freeze");
    let outputs = g1.run_one(end(reversed(id(1, 1)), &[0]));
    assert_eq!((done(&outputs).map(|done| done.result), g1.balance(1)), (Some(COMMITTED), 6));

    let debit = move_money(4, 2, 11, 8);
    assert_eq!(g1.begin(debit, 1), [VoteKind::Yes]);
    assert_eq!(g1.transact(&transaction_of(5, &[force(2), pay(2, 3, 5)])), None);
    g1.ledger = reloaded(&mut g1);
    g1.decide(debit, 1, Verdict::Commit);
    assert_eq!((outcome(&g1, 5, 2), g1.balance(2)), (Some(Outcome::Committed), -3));
}

#[test]
fn nothing_is_rejected_by_controls_that_an_update_in_doubt_may_replace() {
    let cases = [
        (limit(1, 0), limit(1, 5), Reason::ExceedsCredits),
        (
            Operation::Update(Update { frozen: Some(Freeze::All), overdraft_limit: Some(5), ..update(1) }),
            freeze(1, Freeze::No),
            Reason::Frozen,
        ),
    ];
    for (before, change, reason) in cases {
        let (mut g1, mut g2) = pair();
        assert_eq!(run(&mut g1, &[before]), COMMITTED);
        let cross_txn = CrossGroupTxn::new(transaction_of(1, &[change, pay(11, 12, 1)]), 1);
        let replies = cross_txn.prepare_both(&mut g1, &mut g2);
        g1.ledger = reloaded(&mut g1);
        assert_eq!(g1.transfer(move_money(2, 1, 2, 13)), None);
        let mut aborted = g1.clone();
        aborted.run_one(cross_txn.decide(Verdict::Reject(Reason::Condition.into()), Vec::new()));
        assert_eq!(outcome(&aborted, 2, 1), Some(Outcome::Rejected(reason)));
        cross_txn.commit(&mut g1, &mut g2, replies);
        assert_eq!(outcome(&g1, 2, 1), Some(Outcome::Committed));
    }
}

#[test]
fn an_account_below_its_floor_may_rise_or_stay_but_not_sink() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.committed(&create_hold(1, 1, 2, 3, None));
    fixture.committed(&create_hold(2, 1, 2, 3, None));
    assert_eq!(run(&mut fixture, &[force(1), pay(1, 2, 54)]), COMMITTED);
    // The account has no controls, so after a reload only its balance shows that a debit was forced.
    fixture.ledger = reloaded(&mut fixture);
    assert_eq!(fixture.transfer(move_money(3, 2, 1, 10)), Some(COMMITTED));
    assert_eq!(fixture.result(&capture_hold(4, (1, 1, 2), None)), COMMITTED);
    assert_eq!(run(&mut fixture, &[only(release_hold(5, (2, 1, 2))), pay(1, 3, 3)]), COMMITTED);
    assert_eq!(run(&mut fixture, &[pay(2, 1, 5), pay(1, 3, 5)]), COMMITTED);
    assert_eq!(run(&mut fixture, &[pay(2, 1, 5), pay(1, 3, 6)]), EXCEEDS);
    assert_eq!(fixture.transfer(move_money(6, 1, 2, 1)), Some(EXCEEDS));
    assert_eq!(fixture.balance(1), -40);
}

#[test]
fn a_release_hides_no_payment_from_a_freeze() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.committed(&create_hold(1, 1, 2, 10, None));
    assert_eq!(run(&mut fixture, &[freeze(1, Freeze::Debits)]), COMMITTED);
    assert_eq!(run(&mut fixture, &[only(release_hold(2, (1, 1, 2))), pay(1, 3, 10)]), FROZEN);
    assert_eq!(run(&mut fixture, &[pay(2, 1, 5), pay(1, 3, 5)]), FROZEN);
}

#[test]
fn controls_that_change_during_a_move_arrive() {
    let (mut g1, mut g2) = pair();
    assert_eq!(run(&mut g1, &[limit(1, 5), freeze(2, Freeze::All)]), COMMITTED);
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    moving.round(&mut g1, &mut g2);
    assert_eq!(run(&mut g1, &[limit(1, 7), freeze(2, Freeze::No)]), COMMITTED);
    moving.finish(&mut g1, &mut g2);
    let controls = AccountControls { overdraft_limit: 7, ..AccountControls::default() };
    assert_eq!([1, 2].map(|id| g2.account(id).controls), [controls, AccountControls::default()]);
    assert_eq!([18, 17].map(|amount| g2.transfer(move_money(amount, 1, 2, amount))), [EXCEEDS, COMMITTED].map(Some));
}

#[test]
fn an_account_takes_along_its_controls_and_their_history_and_leaves_none_behind() {
    let (mut g1, mut g2) = pair();
    assert_eq!(run(&mut g1, &[limit(1, 5)]), COMMITTED);
    move_accounts(&[1], ShardId(1), &mut g1, &mut g2);
    assert_eq!(g2.transfer(move_money(1, 1, 11, 15)), Some(COMMITTED));
    assert_eq!(run(&mut g2, &[limit(1, 0)]), COMMITTED);
    move_accounts(&[1], S0, &mut g2, &mut g1);
    assert_eq!((g1.account(1).controls, g1.balance(1)), (AccountControls::default(), -5));
    assert_eq!(g1.transfer(move_money(2, 2, 1, 1)), Some(COMMITTED));
    let rows = updates(&g1, 1, &Grant::UNRESTRICTED);
    assert!(rows.iter().map(|row| row.updated.after.overdraft_limit).eq([5, 0]), "{rows:?}");
}

#[test]
fn changing_needs_a_manager_and_forcing_needs_a_forcer() {
    let both = Operation::Update(Update { forced: true, metadata: true, ..update(1) });
    // The roles, and whether they may set a limit, force a debit, and both force and change metadata.
    let cases: [(&[UserRole], [bool; 3]); 5] = [
        (&[Poster, Importer, Operator], [false; 3]),
        (&[Manager], [true, false, false]),
        (&[Forcer], [false, true, false]),
        (&[Manager, Forcer], [true; 3]),
        (&[Reader], [false; 3]),
    ];
    for (roles, allowed) in cases {
        for (operation, is_allowed) in [limit(1, 5), force(1), both.clone()].into_iter().zip(allowed) {
            let transaction = transaction_of(1, &[operation, pay(1, 2, 1)]);
            for ledger in [None, Some(1), Some(2)] {
                let by = user(roles, ledger, None);
                let is_allowed = is_allowed && ledger != Some(2);
                let expected = if is_allowed { COMMITTED } else { TransferResult::Denied };
                assert_eq!(
                    send(&mut LedgerFixture::new(G1), &by, &transaction).result,
                    expected,
                    "{transaction:?} by {by:?}"
                );
                assert_eq!(transaction.is_allowed_by(&by), is_allowed);
            }
        }
    }
    let claimed = transaction_of(1, &[Operation::Update(Update { ledger: 2, frozen: Some(Freeze::All), ..update(1) })]);
    assert_eq!(
        send(&mut LedgerFixture::new(G1), &user(&[Manager], Some(2), None), &claimed).result,
        TransferResult::Denied
    );
}

#[test]
fn the_list_of_updates_names_their_authors_to_managers_and_a_retry_may_have_another() {
    let mut fixture = LedgerFixture::new(G1);
    let manager = user(&[Manager], Some(1), None);
    let freezing = transaction_of(1, &[freeze(1, Freeze::Debits)]);
    fixture.time = 10;
    assert_eq!(send(&mut fixture, &manager, &freezing).result, COMMITTED);
    assert!(send(&mut fixture, &Grant::UNRESTRICTED, &freezing).replayed);
    fixture.time = 20;
    assert_eq!(run(&mut fixture, &[force(1), pay(1, 2, 1), limit(2, 1)]), COMMITTED);
    assert_eq!(run(&mut fixture, &[limit(1, 5)]), COMMITTED);

    let rows = updates(&fixture, 1, &manager);
    assert_eq!(
        rows.iter().map(|row| (row.at.0, row.by.as_ref())).collect::<Vec<_>>(),
        [(10, manager.user()), (20, None)]
    );
    assert_eq!((rows[0].transaction.id, rows[1].updated.before), (TransferId(1), rows[0].updated.after));
    assert_eq!(updates(&fixture, 1, &user(&[Reader], None, None)), rows);
    assert_eq!(updates(&fixture, 1, &user(&[Poster], Some(1), None))[0].by, None);
    let newest = List { of: ListOf::Updates(AccountId(1)), newest: true, limit: 1, ..ALL };
    let from = listed(&fixture, newest.clone()).unwrap().next;
    assert_eq!(listed(&fixture, List { from, ..newest }).unwrap().rows, ListedRows::Updates(rows[..1].to_vec()));
}

#[test]
fn a_closing_date_only_rises_and_never_passes_the_fence() {
    let mut fixture = periods::with_ledger();
    let account = AccountId::of_ledger(978);
    fixture.fence(PeriodFence { ledger: 978, before: Date(60) });
    let results = [(2, 61), (3, 50), (4, 50), (5, 49)].map(|(id, date)| {
        fixture.record_closing(&PeriodFence { ledger: 978, before: Date(date) }.record(TransferId(id)))
    });
    let closed = rejected(Reason::PeriodClosed);
    assert_eq!(results, [rejected(Reason::Overflow), COMMITTED, closed, closed]);
    assert_eq!(fixture.account(account.0).controls.closed_before, Date(50));
}

#[test]
fn an_account_without_controls_keeps_the_fields_that_old_backups_have() {
    // The header of a MessagePack array with 11 fields.
    assert_eq!(to_vec(&LedgerFixture::new(G1).account(1))[0], 0x90 + 11);
}
