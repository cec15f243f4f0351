//! Tests named transactions and accounts, definitions of ledgers, the causes of rejections, and conditions on holds.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::client::{RefusalReason, TransactionDone};
use drachma_protocol::model::UserRole::{self, Importer, Manager, Operator, Poster, Reader};
use drachma_protocol::model::{
    AccountName, Balance, BalanceCondition, Condition, CreateResult, Decision, Flags, HeldCondition, Label,
    LedgerDefinition, Naming, Operation, PlaceHold, RECORD_LIMIT, Record, RecordReply, Rejection, RejectionCause,
    ReleaseHold, Reply, Transaction, TxnName,
};
use drachma_protocol::wire::codec::{Nothing, from_slice};

use super::keys::{
    CrossGroupTxn, all_done, at_least, at_once, command, done, key_of, pair, pay, put, transaction_of, when,
};
use super::*;
use crate::LedgerQueryResult;

pub(super) fn map() -> ShardMap {
    genesis(G1, LedgerLimits::default()).map
}

/// The `number`th name with this prefix whose home is a group.
pub(super) fn name_in(group: GroupId, prefix: &str, number: usize) -> TxnName {
    let map = map();
    let names = (0..).map(|n| format!("{prefix}:{n}").parse::<TxnName>().unwrap());
    names.filter(|name| map.owner_of(name.txn(&map).first) == Some(group)).nth(number).unwrap()
}

/// A name of g1.
pub(super) fn name(number: usize) -> TxnName {
    name_in(G1, "shop", number)
}

pub(super) fn named(name: &TxnName, conditions: &[Condition], operations: &[Operation]) -> Transaction {
    let ledgers: Vec<_> = operations.iter().any(Operation::lacks_ledger).then_some(1).into_iter().collect();
    let naming = Naming { ledgers, ..name.clone().into() };
    let transaction = Transaction::new(TransferId(0), conditions.to_vec(), operations.to_vec()).named(naming);
    assert_eq!(transaction.validation_error(), None);
    transaction
}

pub(super) fn user(roles: &[UserRole], ledger: Option<u32>, prefix: Option<&str>) -> Grant {
    let grant = Grant::new("u".parse().unwrap(), roles, ledger.map(|ledger| vec![ledger]), None).unwrap();
    grant.with_names(prefix.map(|prefix| vec![prefix.to_owned()])).unwrap()
}

pub(super) fn send(fixture: &mut LedgerFixture, by: &Grant, transaction: &Transaction) -> TransactionDone {
    done(&fixture.run_one(sent_by(by, command(transaction)))).expect("it does not wait").clone()
}

pub(super) fn run(fixture: &mut LedgerFixture, transaction: &Transaction) -> TransactionDone {
    send(fixture, &Grant::UNRESTRICTED, transaction)
}

pub(super) fn cancel_of(name: &TxnName) -> Command {
    Command::Cancel(Cancel { txn: name.txn(&map()), by: Grant::UNRESTRICTED, name: Some(name.clone()) })
}

/// The result of the last command of a client.
pub(super) fn result(fixture: &mut LedgerFixture, by: &Grant, command: Command) -> CommandResult {
    match fixture.run_one(sent_by(by, command)).pop() {
        Some(ApplyOutput::Client(output)) => output.result,
        other => panic!("{other:?}"),
    }
}

/// The record of a name, as a user gets it.
pub(super) fn record(fixture: &LedgerFixture, name: &TxnName, by: &Grant) -> RecordReply {
    match fixture.ledger.query(&[Operation::Record(name.txn(&map()))], by) {
        LedgerQueryResult::Ready(ref found) if let Reply::Record(record) = &found[0].reply => record.clone(),
        other => panic!("{other:?}"),
    }
}

/// What a caller without a user finds for a transaction with this decision.
pub(super) fn found(transaction: &Transaction, decision: Option<Decision>) -> RecordReply {
    RecordReply::Found(Box::new(Record::of(transaction, decision.unwrap()).unwrap()), None)
}

fn blame(fixture: &LedgerFixture, txn: TxnId) -> Option<RejectionCause> {
    fixture.ledger.history.decision(txn).expect("it has an outcome").blame
}

fn vote(outputs: &[ApplyOutput]) -> VoteKind {
    let vote = |output: &ApplyOutput| {
        if let ApplyOutput::Txn(TxnOutput::Voted { vote, .. }) = output { Some(*vote) } else { None }
    };
    outputs.iter().find_map(vote).expect("a vote")
}

/// Prepares in both groups, and applies the verdict in both with the home's moment.
pub(super) fn decide_both(cross_txn: &CrossGroupTxn, home: &mut LedgerFixture, other: &mut LedgerFixture) -> Verdict {
    let votes = [vote(&home.run_one(cross_txn.begin())), vote(&other.run_one(cross_txn.prepare()))];
    let no = votes.into_iter().find_map(|vote| if let VoteKind::No(rejection) = vote { Some(rejection) } else { None });
    assert!(no.is_some() || votes == [VoteKind::Yes; 2], "{votes:?}");
    let verdict = no.map_or(Verdict::Commit, Verdict::Reject);
    let operations = match cross_txn.action.transaction() {
        Some(transaction) if no.is_none() => transaction.operations.len(),
        _ => 0,
    };
    let outputs = home.run_one(cross_txn.decide(verdict, vec![Reply::Done(Nothing {}); operations]));
    let [ApplyOutput::Txn(TxnOutput::Decided { at, .. })] = outputs[..] else { panic!("{outputs:?}") };
    let Command::Resolve(resolve) = cross_txn.resolve(verdict, Vec::new()) else { unreachable!("it is one") };
    assert!(is_resolved(&other.run_one(Command::Resolve(Resolve { at, ..resolve }))));
    verdict
}

const CANCELLED: Outcome = Outcome::Rejected(Reason::Cancelled);

#[test]
fn a_name_pays_once_whatever_its_legs_and_payers() {
    let (mut g1, mut g2) = pair();
    g1.time = 50;
    let order = named(&name(0), &[], &[pay(1, 2, 3), pay(3, 2, 1)]);
    let first = run(&mut g1, &order);
    assert_eq!((first.result, first.replayed, first.decision), (COMMITTED, false, Some(Decision::of(None, Date(50)))));
    g1.time = 90;
    let again = run(&mut g1, &order);
    assert_eq!((again.result, again.replayed, again.decision), (COMMITTED, true, first.decision));
    for legs in [&[pay(3, 2, 1), pay(1, 2, 3)][..], &[pay(4, 2, 3)], &[]] {
        assert_eq!(run(&mut g1, &named(&name(0), &[], legs)), rejected(Reason::IdConflict).into());
    }
    // The payer's group does not take it, and the home begins nothing.
    let elsewhere = named(&name(0), &[], &[pay(11, 12, 3)]);
    assert_eq!(run(&mut g2, &elsewhere).result, TransferResult::Moved);
    let outputs = g1.run_one(CrossGroupTxn::new(elsewhere, 1).begin());
    let conflict = Outcome::Rejected(Reason::IdConflict);
    assert!(matches!(
        outputs[..],
        [ApplyOutput::Txn(TxnOutput::Known { outcome, decision: None, .. })] if outcome == conflict
    ));
    assert_eq!(record(&g1, &name(0), &Grant::UNRESTRICTED), found(&order, first.decision));
    assert_eq!([g1.balance(1), g1.balance(2), g1.balance(4), g2.balance(11)], [7, 14, 10, 10]);
}

#[test]
fn a_home_without_any_account_of_the_transaction_decides_it_and_repeats_the_decision() {
    for (amount, reason) in [(3, None), (30, Some(Reason::ExceedsCredits))] {
        let (mut g1, mut g2) = pair();
        g1.time = 50;
        g2.time = 20;
        let cross_txn = CrossGroupTxn::new(named(&name(0), &[], &[pay(11, 12, 1), pay(13, 12, amount)]), 1);
        let rejection = reason.map(|reason| Rejection::new(reason).or(RejectionCause::Account(AccountId(13))));
        assert_eq!(decide_both(&cross_txn, &mut g1, &mut g2).rejection(), rejection);
        let decision = Some(Decision::of(rejection, Date(50)));
        assert_eq!(g2.balance(12), if reason.is_none() { 14 } else { 10 });
        g1.time = 90;
        let outputs = g1.run_one(CrossGroupTxn { number: 2, ..CrossGroupTxn::of(cross_txn.action.clone(), 1) }.begin());
        assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Known { decision: it, .. })] if it == decision));
        assert_eq!(
            record(&g1, &name(0), &Grant::UNRESTRICTED),
            found(cross_txn.action.transaction().unwrap(), decision)
        );
        // If g2 has stored the decision too, it must be the same: g2 would answer from it if the name's shard moved
        // there.
        assert!(g2.ledger.history.decision(cross_txn.txn).is_none_or(|pinned| Some(pinned) == decision));
    }
}

#[test]
fn a_name_without_operations_gets_an_outcome_and_a_batch_lists_every_decision() {
    let mut fixture = LedgerFixture::new(G1);
    let never = [at_least(77, 1), Condition::Never(Reason::NotAHold)];
    let batch =
        [named(&name(0), &[], &[]), transaction_of(9, &[pay(1, 2, 1)]), named(&name(1), &never, &[pay(1, 1, 0)])];
    let outputs = fixture.run_one(at_once(&batch));
    let decisions: Vec<_> = all_done(&outputs).iter().map(|item| (item.index, item.done.decision)).collect();
    let not_a_hold = Rejection::new(Reason::NotAHold).or(RejectionCause::Condition(1));
    assert_eq!(decisions, [(0, Some(Decision::of(None, Date(0)))), (2, Some(Decision::of(Some(not_a_hold), Date(0))))]);
    assert!(batch.iter().all(|request| run(&mut fixture, request).replayed));
}

#[test]
fn a_cancelled_name_answers_every_content_whether_it_was_new_waiting_or_in_doubt() {
    let mut fixture = LedgerFixture::new(G1);
    let in_doubt = CrossGroupTxn::new(named(&name(1), &[], &[pay(1, 11, 10)]), 1);
    assert_eq!(vote(&fixture.run_one(in_doubt.begin())), VoteKind::Yes);
    assert_eq!(fixture.transact(&named(&name(2), &[], &[pay(1, 2, 5)])), None);
    fixture.time = 7;
    let decision = Some(Decision::of(Some(Reason::Cancelled.into()), Date(7)));
    assert_eq!(done(&fixture.run_one(cancel_of(&name(2)))).map(|done| done.decision), Some(decision));
    for number in 0..3 {
        assert_eq!(
            result(&mut fixture, &Grant::UNRESTRICTED, cancel_of(&name(number))),
            CommandResult::Outcome(CANCELLED)
        );
        assert_eq!(run(&mut fixture, &named(&name(number), &[], &[pay(3, 4, 1)])).decision, decision);
        let only_the_name = Box::new(Record::cancelled(name(number), Date(7)));
        assert_eq!(record(&fixture, &name(number), &Grant::UNRESTRICTED), RecordReply::Found(only_the_name, None));
    }
    assert_eq!([1, 2, 3].map(|account| fixture.balance(account)), [10; 3]);
}

#[test]
fn no_call_without_the_name_can_use_up_its_identity() {
    let (mut g1, mut g2) = pair();
    let txn = name(0).txn(&map());
    let all = Grant::UNRESTRICTED;
    let within = Transfer { id: txn.id, debit: txn.first, ..move_money(0, 0, 2, 1) };
    let across = Transfer { credit: AccountId(11), ..within };
    assert_eq!(g1.transfer(within), Some(TransferResult::Denied));
    assert!(matches!(g1.run_one(begin(across, 1))[..], [ApplyOutput::Txn(TxnOutput::Denied { .. })]));
    assert_eq!(g2.prepare(across, 1), [VoteKind::Denied]);
    let release = ReleaseHold { id: txn.id, pending: TransferId(1), debit: txn.first, credit: AccountId(2) };
    for raw in [
        when(txn.id.0, &[at_least(txn.first.0, 0)], &[pay(1, 2, 1)]),
        transaction_of(5, &[pay(1, 2, 1), Operation::Transfer(within)]),
        transaction_of(txn.id.0, &[Operation::Release(release)]),
        named(&name(1), &[], &[Operation::Transfer(within)]),
    ] {
        assert_eq!(run(&mut g1, &raw).result, TransferResult::Denied, "{raw:?}");
    }
    for name in [None, Some(name(1))] {
        let cancel = Command::Cancel(Cancel { txn, by: all.clone(), name });
        assert_eq!(result(&mut g1, &all, cancel), CommandResult::Refused(RefusalReason::Denied));
    }
    // A raw transaction that begins with a condition on the name has another identity.
    let after = when(txn.id.0, &[Condition::Committed(name(0))], &[pay(1, 2, 1)]);
    assert_eq!(run(&mut g1, &after).result, rejected(Reason::Condition));
    assert_eq!(g1.ledger.view().outcome(txn), None);
    assert_eq!(run(&mut g1, &named(&name(0), &[], &[pay(1, 2, 1)])).result, COMMITTED);
}

#[test]
fn a_name_is_only_used_cancelled_and_looked_up_within_the_users_prefixes() {
    let mut fixture = LedgerFixture::new(G1);
    let order = named(&name(0), &[], &[pay(1, 2, 1)]);
    let txn = name(0).txn(&map());
    let after = named(&name_in(G1, "sho", 0), &[Condition::Committed(name(0))], &[]);
    let stranger = user(&[Manager], None, Some("sho"));
    for by in [&stranger, &user(&[Reader], None, None), &user(&[Operator], None, None)] {
        for transaction in [&order, &named(&name(0), &[], &[]), &after] {
            assert_eq!(send(&mut fixture, by, transaction).result, TransferResult::Denied, "{by:?}");
        }
        let cross_txn = CrossGroupTxn::new(named(&name(0), &[], &[pay(1, 11, 1)]), 1);
        assert!(matches!(
            fixture.run_one(sent_by(by, cross_txn.begin()))[..],
            [ApplyOutput::Txn(TxnOutput::Denied { .. })]
        ));
        assert_eq!(result(&mut fixture, by, cancel_of(&name(0))), CommandResult::Refused(RefusalReason::Denied));
    }
    let declared = order.clone().named(Naming { ledgers: vec![2], ..name(0).into() });
    let shop = user(&[Poster], Some(1), Some("shop"));
    assert_eq!(send(&mut fixture, &shop, &declared).result, TransferResult::Denied);
    assert_eq!(send(&mut fixture, &shop, &order).result, COMMITTED);
    assert_eq!(send(&mut fixture, &stranger, &order).result, TransferResult::Denied, "nor is it repeated");

    // Lookups and records obey the same prefixes.
    let look_up = |name: Option<&TxnName>, by: &Grant| fixture.ledger.outcome_for(txn, name, by);
    assert_eq!(
        [look_up(Some(&name(0)), &stranger), look_up(None, &stranger), look_up(None, &shop)],
        [Err(RefusalReason::Denied); 3]
    );
    let operator = user(&[Operator], Some(2), Some("other"));
    let shown = [&stranger, &user(&[Reader], Some(2), None), &shop, &operator].map(|by| record(&fixture, &name(0), by));
    use RecordReply::{Absent, Found, Hidden};
    assert!(matches!(shown, [Absent, Hidden, Found(_, None), Found(_, Some(_))]), "{shown:?}");
    assert_eq!([look_up(Some(&name(0)), &shop), look_up(None, &operator)], [Ok(Some(Outcome::Committed)); 2]);
    let sees_outcome = |by: &Grant| match fixture.ledger.query(&[Operation::Outcome(txn)], by) {
        LedgerQueryResult::Ready(found) => matches!(found[0].reply, Reply::Recorded(Some(_))),
        _ => false,
    };
    assert_eq!([sees_outcome(&stranger), sees_outcome(&Grant::UNRESTRICTED)], [false, true]);
}

#[test]
fn a_transaction_that_requires_a_commit_comes_after_it_although_its_group_is_behind() {
    let (mut g1, mut g2) = pair();
    g1.time = 5000;
    let refund = |number: usize| {
        let transaction = named(&name_in(G2, "refund", number), &[Condition::Committed(name(0))], &[pay(12, 11, 1)]);
        CrossGroupTxn::new(transaction, 9 + number as u64)
    };
    let payment = CrossGroupTxn::new(named(&name(0), &[], &[pay(11, 12, 3)]), 1);
    let replies = payment.prepare_both(&mut g1, &mut g2);
    let early = Rejection::new(Reason::Condition).or(RejectionCause::Condition(0));
    assert_eq!(decide_both(&refund(0), &mut g2, &mut g1), Verdict::Reject(early));
    let outputs = g1.run_one(payment.decide(Verdict::Commit, replies));
    let [ApplyOutput::Txn(TxnOutput::Decided { at: paid, .. })] = outputs[..] else { panic!("{outputs:?}") };
    // The payment's decision has not reached g2, so only the vote of its home orders the two.
    let outputs = g1.run_one(refund(1).prepare());
    let [ApplyOutput::Txn(TxnOutput::Voted { vote, at, .. })] = outputs[..] else { panic!("{outputs:?}") };
    assert!(vote == VoteKind::Yes && at.timestamp > paid.timestamp);
    run(&mut g1, &named(&name(1), &[], &[pay(1, 2, 99)]));
    let after_rejection = named(&name(2), &[Condition::Committed(name(1))], &[]);
    assert_eq!(run(&mut g1, &after_rejection).decision, Some(Decision::of(Some(early), Date(5000))));
    let elsewhere = named(&name(3), &[Condition::Committed(name_in(G2, "refund", 0))], &[]);
    assert_eq!(run(&mut g1, &elsewhere).result, TransferResult::Moved);
}

#[test]
fn a_conflict_of_a_transfers_own_id_leaves_the_name_free() {
    let mut fixture = LedgerFixture::new(G1);
    let leg_with_id = |id| [Operation::Transfer(move_money(id, 2, 1, 1))];
    assert_eq!(run(&mut fixture, &named(&name(0), &[], &leg_with_id(7))).result, COMMITTED);
    assert_eq!(run(&mut fixture, &named(&name(1), &[], &leg_with_id(7))), rejected(Reason::IdConflict).into());
    assert_eq!(run(&mut fixture, &named(&name(1), &[], &leg_with_id(8))).result, COMMITTED);
}

#[test]
fn a_rejection_names_its_account_condition_or_operation() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[NewAccount::new(AccountId(101), 2)]);
    fixture.committed(&transaction_of(1, &[Operation::Close(AccountId(9))]));
    let account = |id| Some(RejectionCause::Account(AccountId(id)));
    let release = ReleaseHold { id: TransferId(0), pending: TransferId(5), debit: AccountId(1), credit: AccountId(2) };
    let add = Operation::Add(drachma_protocol::model::Add { key: key_of(G1, 0), delta: 1 });
    let cases = [
        (vec![], vec![pay(3, 2, 11)], Reason::ExceedsCredits, account(3)),
        (vec![], vec![pay(3, 2, 11), pay(4, 9, 1)], Reason::Closed, account(9)),
        (vec![], vec![pay(3, 102, 1)], Reason::NoSuchAccount, account(102)),
        (vec![], vec![pay(3, 101, 1)], Reason::LedgerMismatch, account(101)),
        (vec![], vec![Operation::Create(NewAccount::new(AccountId(101), 1))], Reason::ExistsDifferent, account(101)),
        (vec![], vec![pay(3, 3, 1)], Reason::SameAccount, Some(RejectionCause::Operation(1))),
        (vec![], vec![Operation::Release(release)], Reason::PendingNotFound, Some(RejectionCause::Operation(1))),
        (vec![], vec![put(&key_of(G1, 0), "x"), add], Reason::NotANumber, Some(RejectionCause::Operation(2))),
        (vec![at_least(1, 1), at_least(2, 11)], vec![], Reason::Condition, Some(RejectionCause::Condition(1))),
        (vec![at_least(102, 0)], vec![], Reason::NoSuchAccount, Some(RejectionCause::Condition(0))),
    ];
    for (number, (conditions, operations, reason, blame)) in cases.into_iter().enumerate() {
        let transaction = named(&name(number), &conditions, &[vec![pay(1, 2, 1)], operations].concat());
        let decision = Some(Decision::of(Some(Rejection { reason, blame }), Date(0)));
        assert_eq!([(); 2].map(|()| run(&mut fixture, &transaction).decision), [decision; 2], "{transaction:?}");
    }
    for (raw, cause) in [(move_money(1, 1, 9, 1), 9), (move_money(2, 1, 102, 1), 102), (move_money(3, 1, 2, 11), 1)] {
        fixture.transfer(raw);
        assert_eq!(blame(&fixture, TxnId::from(&raw)), account(cause));
    }
}

/// A named account of g1 in a ledger, with its label.
fn labelled(ledger: u32) -> (NewAccount, Label) {
    let names = (0..).map(|number| format!("seller:{number}").parse::<AccountName>().unwrap());
    let name = { names }.find(|name| map().owner_of(name.account(ledger)) == Some(G1)).unwrap();
    (NewAccount::new(name.account(ledger), ledger), Label::Account { ledger, name })
}

#[test]
fn a_number_that_is_derived_from_a_name_is_only_created_with_that_name_in_its_ledger() {
    let mut fixture = LedgerFixture::new(G1);
    let (bob, label) = labelled(1);
    let mallory = user(&[Manager], Some(2), None);
    let creation = |id, new, labels: &[&Label]| Transaction {
        labels: labels.iter().copied().cloned().collect(),
        ..Transaction::new(TransferId(id), Vec::new(), vec![Operation::Create(new)])
    };
    let taken = NewAccount { ledger: 2, ..bob };
    for wrong in [creation(1, taken, &[]), creation(1, taken, &[&label]), creation(1, taken, &[&labelled(2).1])] {
        assert_eq!(result(&mut fixture, &mallory, command(&wrong)), CommandResult::Refused(RefusalReason::Malformed));
    }
    assert_eq!(send(&mut fixture, &mallory, &creation(1, bob, &[&label])).result, TransferResult::Denied);
    let home = NewAccount::new(AccountId::name_home(ShardId(0)), 1);
    let created = result(&mut fixture, &Grant::UNRESTRICTED, create(&[taken, bob, home]));
    assert_eq!(created, CommandResult::Created(vec![CreateResult::Moved; 3]));
    assert_eq!(send(&mut fixture, &user(&[Manager], Some(1), None), &creation(1, bob, &[&label])).result, COMMITTED);
    assert_eq!(fixture.transfer(Transfer { credit: bob.id, ..move_money(1, 1, 0, 4) }), Some(COMMITTED));
}

#[test]
fn a_ledgers_name_and_number_have_one_immutable_definition() {
    let mut fixture = LedgerFixture::new(G1);
    let is_here = |account| map().owner_of(account) == Some(G1);
    let names = (0..).map(|n| format!("L{n}").parse::<drachma_protocol::model::LedgerName>().unwrap());
    let names: Vec<_> = names.filter(|name| is_here(name.account())).take(2).collect();
    let numbers: Vec<_> = (5..).filter(|number| is_here(AccountId::of_ledger(*number))).take(2).collect();
    let definition = |name: usize, number: usize, scale| LedgerDefinition {
        name: names[name].clone(),
        number: numbers[number],
        scale,
    };
    let define = |id, definition| Transaction::define(TransferId(id), definition);
    let euro = definition(0, 0, 2);
    let bounded = user(&[Manager], Some(euro.number), None);
    assert_eq!(send(&mut fixture, &bounded, &define(1, euro.clone())).result, TransferResult::Denied);
    // The same definition may be repeated, but not with another scale, number or name.
    assert_eq!([1, 2].map(|id| run(&mut fixture, &define(id, euro.clone())).result), [COMMITTED; 2]);
    for (id, other) in (3..).zip([definition(0, 0, 3), definition(0, 1, 2), definition(1, 0, 2)]) {
        assert_eq!(run(&mut fixture, &define(id, other)).result, rejected(Reason::ExistsDifferent));
    }
    assert_eq!(run(&mut fixture, &define(9, definition(1, 1, 0))).result, COMMITTED, "a rejection took neither");

    // The definition is stored in two accounts, which can be read but are closed to transfers.
    let [by_name, by_number] = euro.accounts();
    let replies = send(
        &mut fixture,
        &user(&[Reader], Some(euro.number), None),
        &transaction_of(9, &[Operation::Read(by_name.id)]),
    )
    .replies;
    let Some([Reply::Account(account)]) = replies.as_deref() else { panic!("{replies:?}") };
    assert_eq!([0, 1].map(|name| LedgerDefinition::in_account(&names[name], account)), [Some(euro.clone()), None]);
    let between = Transfer { debit: by_name.id, credit: by_number.id, ledger: euro.number, ..move_money(20, 0, 0, 1) };
    assert_eq!(fixture.transfer(between), Some(rejected(Reason::Closed)));

    // No other transaction may create or open these accounts.
    let open = NewAccount { flags: Flags::NONE, ..by_name };
    for operations in [
        vec![Operation::Create(by_name)],
        vec![Operation::Create(open), Operation::Create(by_number)],
        vec![Operation::Open(by_number.id)],
    ] {
        assert!(Transaction { operations: operations.clone(), ..define(1, euro.clone()) }.validation_error().is_some());
        assert!(Transaction::new(TransferId(1), Vec::new(), operations).validation_error().is_some());
    }
    assert!(define(1, definition(0, 0, 39)).validation_error().is_some());
}

#[test]
fn conditions_on_pending_debits_ignore_the_rule() {
    let mut fixture = LedgerFixture::new(G1);
    let account = AccountId(101);
    let flags = Flags::CREDITS_MUST_NOT_EXCEED_DEBITS;
    fixture.create(&[NewAccount { id: account, ledger: 1, code: 1, flags, ..NewAccount::default() }]);
    let hold = transaction_of(7, &[Operation::Hold(PlaceHold { transfer: move_money(7, 101, 2, 4), timeout: None })]);
    assert_eq!(run(&mut fixture, &hold).result, COMMITTED);
    let held = |amount| HeldCondition { account, amount };
    for (condition, expected) in [
        (Condition::HeldAtMost(held(0)), COMMITTED),
        (Condition::PendingDebitsAtMost(held(4)), COMMITTED),
        (Condition::PendingDebitsAtMost(held(3)), rejected(Reason::Condition)),
        (Condition::PendingDebitsAtLeast(held(4)), COMMITTED),
        (Condition::PendingDebitsAtLeast(held(5)), rejected(Reason::Condition)),
    ] {
        assert_eq!(
            run(&mut fixture, &when(9, std::slice::from_ref(&condition), &[])).result,
            expected,
            "{condition:?}"
        );
    }
}

#[test]
fn conditions_on_available_and_held_amounts_count_holds() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.committed(&transaction_of(
        7,
        &[Operation::Hold(PlaceHold { transfer: move_money(7, 1, 2, 4), timeout: None })],
    ));
    let account = AccountId(1);
    let is = |magnitude| BalanceCondition { account, balance: Balance { negative: false, magnitude } };
    let held = |amount| HeldCondition { account, amount };
    let cases = [
        (Condition::AvailableAtLeast(is(6)), Condition::AvailableAtLeast(is(7))),
        (Condition::AvailableAtMost(is(6)), Condition::AvailableAtMost(is(5))),
        (Condition::HeldAtLeast(held(4)), Condition::HeldAtLeast(held(5))),
        (Condition::HeldAtMost(held(4)), Condition::HeldAtMost(held(3))),
        (Condition::NoHolds(AccountId(3)), Condition::NoHolds(account)),
        (Condition::AtLeast(is(10)), Condition::NoHolds(AccountId(2))),
    ];
    for (holds, fails) in cases {
        let results =
            [&holds, &fails].map(|condition| run(&mut fixture, &when(9, std::slice::from_ref(condition), &[])).result);
        assert_eq!(results, [COMMITTED, rejected(Reason::Condition)], "{holds:?}");
    }
    // A hold in doubt may still come.
    let hold = CrossGroupTxn::new(
        transaction_of(8, &[Operation::Hold(PlaceHold { transfer: move_money(8, 3, 11, 4), timeout: None })]),
        1,
    );
    assert_eq!(vote(&fixture.run_one(hold.begin())), VoteKind::Yes);
    assert_eq!(fixture.transact(&when(9, &[Condition::NoHolds(AccountId(3))], &[])), None);
}

#[test]
fn only_an_importer_sets_an_effective_date() {
    let mut fixture = LedgerFixture::new(G1);
    let dated = |id| Transfer { effective_at: Date(5), ..move_money(id, 1, 2, 1) };
    let users = [(&[Manager, Operator][..], None), (&[Importer], Some(2)), (&[Importer], Some(1))];
    for ((roles, ledger), expected) in
        users.into_iter().zip([TransferResult::Denied, TransferResult::Denied, COMMITTED])
    {
        let by = user(roles, ledger, None);
        let outputs = fixture.run_one(sent_by(&by, transfers(&[dated(1)])));
        let (items, _) = transfers_done(&outputs[0]).unwrap();
        assert_eq!(items.first().map_or(COMMITTED, |item| item.result), expected);
        let hold = Operation::Hold(PlaceHold { transfer: dated(3), timeout: None });
        for transaction in [transaction_of(2, &[Operation::Transfer(dated(0))]), transaction_of(3, &[hold])] {
            assert_eq!(send(&mut fixture, &by, &transaction).result, expected);
        }
    }
    assert_eq!(fixture.transfer(move_money(1, 1, 2, 1)), Some(rejected(Reason::IdConflict)));
}

#[test]
fn a_named_transaction_is_only_decoded_with_its_own_id_its_ledgers_and_a_bounded_record() {
    let noted = |bytes| named(&name(0), &[], &[]).named(Naming { note: vec![0; bytes].into(), ..name(0).into() });
    let never = |reason| Transaction { conditions: vec![Condition::Never(reason)], ..noted(0) };
    for wrong in [
        Transaction { id: name(1).id(), ..noted(0) },
        noted(RECORD_LIMIT),
        Transaction { operations: vec![Operation::Close(AccountId(1))], ..noted(0) },
        Transaction {
            operations: [vec![pay(1, 2, 1)], phases::release_hold(9, (7, 1, 2)).operations].concat(),
            ..noted(0)
        },
        never(Reason::Cancelled),
        never(Reason::IdConflict),
        Transaction { naming: None, ..never(Reason::NotAHold) },
    ] {
        assert!(from_slice::<Transaction>(&to_vec(&wrong)).is_err());
    }
    let largest = noted(RECORD_LIMIT - 100);
    assert_eq!(from_slice(&to_vec(&largest)), Ok(largest));
}

#[test]
fn a_condition_is_not_met_by_a_name_that_the_user_cannot_read() {
    let most: Vec<u32> = (0..63).map(|number| u32::MAX - number).chain([1]).collect();
    let wide = Grant::new("u".parse().unwrap(), &[Poster], Some(most.clone()), None).unwrap();
    let narrow = user(&[Poster], Some(1), None);
    let unbounded = user(&[Poster], None, None);
    for (ledgers, by, is_met) in [
        (vec![1], &narrow, true),
        (vec![], &narrow, true),
        (vec![2], &narrow, false),
        (vec![1, 2], &narrow, false),
        (vec![2], &unbounded, true),
        (most.clone(), &wide, true),
        (most, &narrow, false),
    ] {
        let mut fixture = LedgerFixture::new(G1);
        let required = name_in(G1, &"long".repeat(63), 0);
        let naming = Naming { name: required.clone(), ledgers, note: vec![0; 2_000].into(), refund: None, guards: 0 };
        assert_eq!(run(&mut fixture, &Transaction::default().named(naming)).result, COMMITTED);
        assert_eq!(matches!(record(&fixture, &required, by), RecordReply::Found(..)), is_met);

        let conditions = [Condition::Committed(required)];
        let expected = if is_met { COMMITTED } else { rejected(Reason::Condition) };
        assert_eq!(send(&mut fixture, by, &named(&name(0), &conditions, &[pay(1, 2, 1)])).result, expected);
        assert_eq!(send(&mut fixture, by, &when(7, &conditions, &[pay(1, 2, 1)])).result, expected);
        let across = CrossGroupTxn::new(named(&name_in(G2, "shop", 0), &conditions, &[pay(11, 12, 1)]), 1);
        assert_eq!(votes(&fixture.run_one(sent_by(by, across.prepare()))) == [VoteKind::Yes], is_met);
    }
}
