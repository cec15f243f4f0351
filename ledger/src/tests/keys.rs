//! Tests keys, conditions and transactions, within one group and between two.

use drachma_protocol::message::client::{TransactionDone, TransactionItem};
use drachma_protocol::model::{
    Action, Add, Balance, BalanceCondition, Condition, Flags, Grant, Key, KeyCondition, KeyEntry, Operation,
    OperationReply, Put, Reply, Scan, ScanRows, Swap, SwappedValues, Transaction, VALUE_LIMIT, Value,
};
use drachma_protocol::placement::Participants;
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::Nothing;

use super::*;
use crate::LedgerQueryResult;
use crate::commit::votes::{add_group_replies, owns_left_key};
use crate::output::ClientOutput;
pub(crate) use crate::testing::transaction_command as command;

/// The `number`th key of a group, each in a separate part.
pub(super) fn key_of(group: GroupId, number: usize) -> Key {
    let map = genesis(group, LedgerLimits::default()).map;
    let keys = (0..).map(|n| Key::new(format!("k{n}")).expect("a key"));
    keys.filter(|key| map.owner_of_key(key) == group).nth(number).expect("there is always another one")
}

pub(super) fn value(text: &str) -> Value {
    Value::new(text.to_owned()).expect("a value")
}

pub(super) fn put(key: &Key, text: &str) -> Operation {
    Operation::Put(Put::new(key.clone(), value(text)))
}

pub(super) fn get(key: &Key) -> Operation {
    Operation::Get(key.clone())
}

pub(super) fn swap(left: &Key, right: &Key) -> Operation {
    Operation::Swap(Swap { left: left.clone(), right: right.clone() })
}

pub(super) fn is(key: &Key, text: Option<&str>) -> Condition {
    Condition::Is(KeyCondition { key: key.clone(), value: text.map(value) })
}

pub(super) fn at_least(account: u128, magnitude: u128) -> Condition {
    Condition::AtLeast(BalanceCondition {
        account: AccountId(account),
        balance: Balance { negative: false, magnitude },
    })
}

pub(super) fn pay(debit: u128, credit: u128, amount: u128) -> Operation {
    Operation::Transfer(move_money(0, debit, credit, amount))
}

pub(crate) fn transaction_of(id: u128, operations: &[Operation]) -> Transaction {
    when(id, &[], operations)
}

pub(super) fn when(id: u128, conditions: &[Condition], operations: &[Operation]) -> Transaction {
    let transaction = Transaction::new(TransferId(id), conditions.to_vec(), operations.to_vec());
    assert_eq!(transaction.validation_error(), None);
    transaction
}

pub(super) fn at_once(batch: &[Transaction]) -> Command {
    let Command::Client(one) = command(&batch[0]) else { unreachable!("it is a client's") };
    let kind = CommandKind::TransactionsAtOnce;
    let count = batch.len() as u32;
    let body = to_vec(&batch.to_vec()).into();
    Command::client(ClientCommand { kind, count, body, ..one.command }, Grant::UNRESTRICTED)
}

/// The results of such a command.
pub(super) fn all_done(outputs: &[ApplyOutput]) -> &[TransactionItem] {
    let found = outputs.iter().find_map(|output| match output {
        ApplyOutput::Client(ClientOutput { result: CommandResult::Transactions(items), .. }) => Some(&items[..]),
        _ => None,
    });
    found.expect("they are answered")
}

pub(super) fn done(outputs: &[ApplyOutput]) -> Option<&TransactionDone> {
    outputs.iter().find_map(|output| match output {
        ApplyOutput::Client(output) => match &output.result {
            CommandResult::Transaction(result) => Some(result),
            _ => None,
        },
        _ => None,
    })
}

impl LedgerFixture {
    /// Executes a transaction within this group; returns `None` if it waits.
    pub(super) fn transact(&mut self, transaction: &Transaction) -> Option<TransactionDone> {
        done(&self.run_one(command(transaction))).cloned()
    }

    pub(super) fn committed(&mut self, transaction: &Transaction) -> Vec<Reply> {
        let result = self.transact(transaction).expect("it does not wait");
        assert_eq!(result.result, COMMITTED);
        result.replies.expect("a commit says what it has yielded")
    }

    fn value(&self, key: &Key) -> Option<Value> {
        self.key_entry(key).map(|entry| entry.value)
    }

    pub(super) fn key_entry(&self, key: &Key) -> Option<KeyEntry> {
        match self.ledger.query(&[get(key)], &Grant::UNRESTRICTED) {
            LedgerQueryResult::Ready(found) => match &found[0].reply {
                Reply::Value(entry) => entry.clone(),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    fn holds(&self, key: &Key, text: Option<&str>) -> bool {
        self.value(key) == text.map(value)
    }
}

/// A transaction between the two groups, coordinated by the first.
pub(crate) struct CrossGroupTxn {
    pub(super) txn: TxnId,
    pub(super) participants: Participants,
    pub(super) action: Action,
    pub(super) number: u64,
}

impl CrossGroupTxn {
    pub(crate) fn new(transaction: Transaction, number: u64) -> CrossGroupTxn {
        CrossGroupTxn::of(Action::from(transaction), number)
    }

    pub(super) fn of(action: Action, number: u64) -> CrossGroupTxn {
        let map = genesis(G1, LedgerLimits::default()).map;
        CrossGroupTxn { txn: action.txn(&map), participants: action.participants(&map), action, number }
    }

    fn attempt(&self) -> Attempt {
        attempt_at(self.participants.coordinator().expect("a transaction has a coordinator"), self.number)
    }

    pub(crate) fn begin(&self) -> Command {
        let txn = self.txn;
        let attempt = self.attempt();
        let participants = self.participants.clone();
        let action = self.action.clone();
        Command::Begin(Begin {
            txn,
            attempt,
            is_ordered: true,
            participants,
            action: action.into(),
            deadline: LONG,
            by: Grant::UNRESTRICTED,
        })
    }

    pub(super) fn prepare(&self) -> Command {
        let txn = self.txn;
        let attempt = self.attempt();
        let participants = self.participants.clone();
        let action = self.action.clone();
        Command::Prepare(Prepare {
            txn,
            attempt,
            is_ordered: true,
            participants,
            action: action.into(),
            deadline: LONG,
            by: Grant::UNRESTRICTED,
        })
    }

    pub(super) fn decide(&self, verdict: Verdict, replies: Vec<Reply>) -> Command {
        Command::Decide(Decide { txn: self.txn, attempt: self.attempt(), verdict, at: Date(0).into(), replies })
    }

    pub(super) fn resolve(&self, verdict: Verdict, values: Vec<OperationReply>) -> Command {
        Command::Resolve(Resolve { txn: self.txn, attempt: self.attempt(), verdict, at: Date(0).into(), values })
    }

    /// Prepares with yes votes of both groups; returns the replies.
    pub(super) fn prepare_both(&self, first: &mut LedgerFixture, second: &mut LedgerFixture) -> Vec<Reply> {
        let one = voted(&first.run_one(self.begin()));
        let other = voted(&second.run_one(self.prepare()));
        assert_eq!([one.0, other.0], [VoteKind::Yes, VoteKind::Yes]);
        let map = genesis(G1, LedgerLimits::default()).map;
        if self.action.transaction().is_none() {
            return Vec::new();
        }
        merged_replies(&self.action, &self.participants, [one.1, other.1], &map)
    }

    pub(super) fn commit(&self, first: &mut LedgerFixture, second: &mut LedgerFixture, replies: Vec<Reply>) {
        let values = crate::swap_replies(&replies);
        assert_eq!(decided(&first.run_one(self.decide(Verdict::Commit, replies))), Some(Verdict::Commit));
        assert!(is_resolved(&second.run_one(self.resolve(Verdict::Commit, values))));
    }
}

/// Merges the participants' replies as the coordinator does.
fn merged_replies(
    action: &Action,
    participants: &Participants,
    answers: [Vec<OperationReply>; 2],
    map: &ShardMap,
) -> Vec<Reply> {
    let mut all = Vec::new();
    for (group, answers) in participants.groups().zip(answers) {
        let shards = participants.shards_of(group);
        add_group_replies(&mut all, answers, |operation| owns_left_key(action, operation, shards, map));
    }
    crate::merge_replies(action.transaction().expect("a transaction"), all)
}

/// The first vote among the outputs, with the values that it carries.
pub(super) fn voted(outputs: &[ApplyOutput]) -> (VoteKind, Vec<OperationReply>) {
    let found = outputs.iter().find_map(|output| match output {
        ApplyOutput::Txn(TxnOutput::Voted { vote, values, .. }) => Some((unblamed(*vote), values.clone())),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("no vote in {outputs:?}"))
}

pub(super) fn pair() -> (LedgerFixture, LedgerFixture) {
    (LedgerFixture::new(G1), LedgerFixture::new(G2))
}

#[test]
fn key_operations_return_their_results() {
    let mut fixture = LedgerFixture::new(G1);
    let a = key_of(G1, 0);
    let b = key_of(G1, 1);
    let append = |text: &str| Operation::Append(Put::new(a.clone(), value(text)));
    let add = |delta| Operation::Add(Add { key: b.clone(), delta });
    let done = Reply::Done(Nothing {});
    assert_eq!(fixture.committed(&transaction_of(1, &[put(&a, "x"), add(5)])), [done.clone(), Reply::Number(5)]);
    let revision = fixture.key_entry(&a).expect("it was put").revision;
    let replies = fixture.committed(&transaction_of(2, &[append("yz"), append("!"), add(-7), get(&a), get(&b)]));
    let before = |text| Reply::Value(Some(KeyEntry { value: value(text), revision, expires_at: None }));
    // Reads see the state before the transaction; writes happen in order.
    assert_eq!(replies, [Reply::Length(3), Reply::Length(4), Reply::Number(-2), before("x"), before("5")]);
    assert!(fixture.holds(&a, Some("xyz!")) && fixture.holds(&b, Some("-2")));
    let left = Some(value("xyz!"));
    let right = Some(value("-2"));
    assert_eq!(fixture.committed(&transaction_of(3, &[swap(&a, &b)])), [Reply::Swapped(SwappedValues { left, right })]);
    assert!(fixture.holds(&a, Some("-2")) && fixture.holds(&b, Some("xyz!")));
    assert_eq!(
        fixture.committed(&transaction_of(4, &[Operation::Delete(a.clone()), put(&b, "")])),
        [done.clone(), done]
    );
    assert!(fixture.holds(&a, None) && fixture.holds(&b, Some("")));
    let swapped = Reply::Swapped(SwappedValues { left: None, right: Some(value("")) });
    assert_eq!(fixture.committed(&transaction_of(5, &[swap(&a, &b)])), [swapped]);
    assert!(fixture.holds(&a, Some("")) && fixture.holds(&b, None), "an absent key is swapped, too");
}

#[test]
fn a_failing_operation_rejects_the_whole_transaction() {
    let mut fixture = LedgerFixture::new(G1);
    let a = key_of(G1, 0);
    let b = key_of(G1, 1);
    let long = Value::new(vec![b'x'; VALUE_LIMIT]).expect("at the limit");
    fixture.committed(&transaction_of(1, &[put(&a, "no number"), Operation::Put(Put::new(b.clone(), long))]));
    let add = |key: &Key, delta| Operation::Add(Add { key: key.clone(), delta });
    let c = key_of(G1, 2);
    let cases = [
        (vec![put(&c, "1"), add(&a, 1)], Reason::NotANumber),
        (vec![put(&c, "1"), Operation::Append(Put::new(b.clone(), value("x")))], Reason::TooLarge),
        (vec![add(&c, i64::MAX), add(&c, 1)], Reason::Overflow),
        (vec![put(&c, "1"), pay(1, 2, 11)], Reason::ExceedsCredits),
        (vec![put(&c, "1"), pay(1, 3, 0)], Reason::ZeroAmount),
        (vec![put(&c, "1"), pay(1, 1, 1)], Reason::SameAccount),
        (vec![put(&c, "1"), pay(1, 105, 1)], Reason::NoSuchAccount),
        (vec![put(&c, "1"), Operation::Read(AccountId(105))], Reason::NoSuchAccount),
    ];
    for (id, (operations, reason)) in cases.iter().enumerate() {
        let transaction = transaction_of(10 + id as u128, operations);
        let result = fixture.transact(&transaction).expect("it does not wait");
        assert_eq!((result.result, result.replayed), (rejected(*reason), false), "{operations:?}");
        assert!(fixture.holds(&c, None), "{operations:?}: all or nothing");
        let again = fixture.transact(&transaction).expect("it does not wait");
        assert_eq!((again.result, again.replayed), (rejected(*reason), true), "a rejection is recorded");
    }
}

/// A retry must get the results of the first request.
#[test]
fn a_transaction_takes_effect_once_and_a_copy_gets_the_same_replies() {
    let mut fixture = LedgerFixture::new(G1);
    let a = key_of(G1, 0);
    let add = transaction_of(1, &[Operation::Add(Add { key: a.clone(), delta: 1 })]);
    assert_eq!(fixture.committed(&add), [Reply::Number(1)]);
    let revision = fixture.key_entry(&a).map(|entry| entry.revision);
    fixture.committed(&transaction_of(2, &[Operation::Add(Add { key: a.clone(), delta: 1 })]));
    let again = fixture.transact(&add).expect("it does not wait");
    let replies = Some(vec![Reply::Number(1)]);
    assert_eq!(again, TransactionDone { replayed: true, replies, revision, ..COMMITTED.into() });
    let other = fixture.transact(&transaction_of(1, &[put(&a, "x")])).expect("it does not wait");
    assert_eq!(other.result, rejected(Reason::IdConflict));
    assert!(fixture.holds(&a, Some("2")));
}

#[test]
fn conditions_see_keys_and_balances_as_they_were() {
    let mut fixture = LedgerFixture::new(G1);
    let a = key_of(G1, 0);
    let attempt = |fixture: &mut LedgerFixture, id, conditions: &[Condition]| {
        let result = fixture.transact(&when(id, conditions, &[put(&a, "set"), pay(1, 2, 4)]));
        result.expect("it does not wait").result
    };
    assert_eq!(attempt(&mut fixture, 1, &[is(&a, Some("x"))]), rejected(Reason::Condition));
    assert_eq!(attempt(&mut fixture, 2, &[is(&a, None), at_least(1, 11)]), rejected(Reason::Condition));
    assert_eq!(attempt(&mut fixture, 3, &[is(&a, None), at_least(1, 10)]), COMMITTED);
    let not = |text: Option<&str>| Condition::IsNot(KeyCondition { key: a.clone(), value: text.map(value) });
    assert_eq!(attempt(&mut fixture, 4, &[not(Some("set"))]), rejected(Reason::Condition));
    let below = Balance { negative: false, magnitude: 5 };
    let at_most = Condition::AtMost(BalanceCondition { account: AccountId(1), balance: below });
    assert_eq!(attempt(&mut fixture, 5, &[not(None), at_most.clone()]), rejected(Reason::Condition));
    assert_eq!(attempt(&mut fixture, 6, &[not(None), at_least(1, 6)]), COMMITTED);
    assert_eq!(fixture.balance(1), 2);
    assert_eq!(fixture.transact(&when(7, &[at_most], &[])).expect("it does not wait").result, COMMITTED);
}

#[test]
fn an_account_can_spend_a_credit_of_the_same_transaction() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[NewAccount {
        id: AccountId(101),
        ledger: 1,
        code: 1,
        flags: Flags::DEBITS_MUST_NOT_EXCEED_CREDITS,
        ..NewAccount::default()
    }]);
    fixture.committed(&transaction_of(1, &[pay(101, 2, 7), pay(1, 101, 7)]));
    assert_eq!((fixture.balance(101), fixture.balance(1), fixture.balance(2)), (0, 3, 17));
    let short = fixture.transact(&transaction_of(2, &[pay(101, 2, 3), pay(1, 101, 2)])).expect("it does not wait");
    assert_eq!(short.result, rejected(Reason::ExceedsCredits));
}

#[test]
fn an_account_can_spend_a_credit_of_the_same_cross_group_transaction() {
    let (mut g1, mut g2) = pair();
    let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
    g1.create(&[NewAccount { id: AccountId(101), ledger: 1, code: 1, flags, ..NewAccount::default() }]);
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[pay(1, 101, 10), pay(101, 11, 10)]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    let debit = move_money(2, 101, 2, 1);
    assert_eq!(g1.transfer(debit), Some(rejected(Reason::ExceedsCredits)), "it keeps nothing, whatever the decision");
    cross_txn.commit(&mut g1, &mut g2, replies);
    assert_eq!((g1.balance(1), g1.balance(101), g2.balance(11)), (0, 0, 20));
}

#[test]
fn a_scan_reads_its_part_in_order_and_returns_the_next_key() {
    let mut fixture = LedgerFixture::new(G1);
    let map = genesis(G1, LedgerLimits::default()).map;
    let part =
        (0..).map(|n| format!("p{n}")).find(|part| map.owner_of_key(&Key::new(part.clone()).expect("a key")) == G1);
    let part = part.expect("some part is g1's");
    let key = |rest: &str| Key::new(format!("{part}{rest}")).expect("a key");
    let rows: Vec<Operation> = ["", "/b", "/a", "/c/d"].iter().map(|rest| put(&key(rest), rest)).collect();
    fixture.committed(&transaction_of(1, &rows));
    let scan = |from: &str, to: Option<&str>, limit| Operation::Scan(Scan { from: key(from), to: to.map(key), limit });
    let found =
        |fixture: &mut LedgerFixture, scan: Operation| match fixture.committed(&transaction_of(9, &[scan])).remove(0) {
            Reply::Rows(ScanRows { rows, next }) => {
                let texts = rows.iter().map(|(_, entry)| String::from_utf8_lossy(entry.value.as_bytes()).into_owned());
                (texts.collect::<Vec<_>>(), next)
            }
            other => panic!("{other:?}"),
        };
    assert_eq!(found(&mut fixture, scan("", None, 10)).0, ["", "/a", "/b", "/c/d"]);
    assert_eq!(found(&mut fixture, scan("/a", Some("/c"), 10)).0, ["/a", "/b"]);
    let (texts, next) = found(&mut fixture, scan("", None, 2));
    assert_eq!((texts.len(), next), (2, Some(key("/b"))));
    assert_eq!(found(&mut fixture, scan("/b", None, 2)), (vec!["/b".to_owned(), "/c/d".to_owned()], None));
}

#[test]
fn a_swap_between_groups_writes_what_was_read_under_its_locks() {
    let (mut g1, mut g2) = pair();
    let a = key_of(G1, 0);
    let x = key_of(G2, 0);
    g1.committed(&transaction_of(1, &[put(&a, "of g1")]));
    g2.committed(&transaction_of(2, &[put(&x, "of g2")]));
    let cross_txn = CrossGroupTxn::new(transaction_of(3, &[swap(&a, &x)]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.transact(&transaction_of(4, &[put(&a, "lost")])), None, "the key is locked from prepare to resolve");
    cross_txn.commit(&mut g1, &mut g2, replies);
    assert!(g2.holds(&x, Some("of g1")));
    assert!(g1.holds(&a, Some("lost")), "the put follows the swap");
}

#[test]
fn a_decision_without_the_values_to_write_is_not_acknowledged() {
    let (mut g1, mut g2) = pair();
    let a = key_of(G1, 0);
    let x = key_of(G2, 0);
    let cross_txn = CrossGroupTxn::new(transaction_of(3, &[swap(&a, &x)]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    assert!(!is_resolved(&g2.run_one(cross_txn.resolve(Verdict::Commit, Vec::new()))));
    cross_txn.commit(&mut g1, &mut g2, replies);
}

#[test]
fn a_condition_on_a_balance_holds_until_the_decision() {
    let (mut g1, mut g2) = pair();
    // Two transactions, each of which would be rejected after the other.
    let ta = CrossGroupTxn::new(when(1, &[at_least(1, 10)], &[pay(11, 12, 10)]), 1);
    let replies = ta.prepare_both(&mut g1, &mut g2);
    // A debit that would break the condition must wait, and so must a condition that the transaction could break.
    assert_eq!(g1.transfer(move_money(9, 1, 2, 10)), None);
    let tb = CrossGroupTxn::new(when(2, &[at_least(11, 10)], &[pay(1, 2, 10)]), 2);
    assert_eq!(votes(&g2.run_one(tb.begin())), []);
    // Transactions with other accounts go on meanwhile.
    let tc = CrossGroupTxn::new(when(3, &[at_least(3, 1)], &[pay(13, 14, 1)]), 3);
    let more = tc.prepare_both(&mut g1, &mut g2);
    tc.commit(&mut g1, &mut g2, more);
    assert_eq!(g1.balance(1), 10);
    ta.commit(&mut g1, &mut g2, replies);
    assert_eq!((g1.balance(1), g2.balance(11)), (0, 0), "the debit follows the decision");
}

#[test]
fn a_condition_locks_the_key_that_it_has_read_until_the_decision() {
    let (mut g1, mut g2) = pair();
    let a = key_of(G1, 0);
    let x = key_of(G2, 0);
    // Write skew: each may only write if the other has not.
    let ta = CrossGroupTxn::new(when(1, &[is(&a, None)], &[put(&x, "ta")]), 1);
    let tb = CrossGroupTxn::new(when(2, &[is(&x, None)], &[put(&a, "tb")]), 2);
    let replies = ta.prepare_both(&mut g1, &mut g2);
    assert_eq!(voted(&g1.run_one(unordered(tb.prepare()))).0, VoteKind::Blocked);
    assert_eq!(
        g1.transact(&transaction_of(3, &[put(&a, "late")])),
        None,
        "nor does a write of one group go before the decision"
    );
    assert!(g1.holds(&a, None), "it may be read meanwhile");
    ta.commit(&mut g1, &mut g2, replies);
    assert!(g1.holds(&a, Some("late")) && g2.holds(&x, Some("ta")));
}

#[test]
fn a_read_of_accounts_in_two_groups_sees_no_mixture() {
    let (mut g1, mut g2) = pair();
    let read = |account| Operation::Read(AccountId(account));
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[read(1), read(11)]), 5);
    // A transfer is in doubt at g2.
    assert_eq!(g2.prepare(move_money(7, 2, 11, 3), 7), [VoteKind::Yes]);
    assert_eq!(voted(&g1.run_one(cross_txn.begin())).0, VoteKind::Yes);
    let second = CrossGroupTxn::new(transaction_of(2, &[read(1), read(11)]), 0);
    assert_eq!(voted(&g1.run_one(second.begin())).0, VoteKind::Yes, "two may read it at once");
    assert!(votes(&g2.run_one(second.prepare())).is_empty(), "it waits for the transfer");
    let outputs = g2.resolve(move_money(7, 2, 11, 3), 7, Verdict::Commit);
    let (vote, values) = voted(&outputs);
    assert_eq!(vote, VoteKind::Yes);
    let Reply::Account(account) = &values[0].reply else { panic!("{values:?}") };
    assert_eq!(account.credits_posted, 13);
}

#[test]
fn a_prepared_scan_locks_its_range_against_phantoms() {
    let (mut g1, mut g2) = pair();
    let x = key_of(G2, 0);
    let below = Key::new([x.as_bytes(), b"/new"].concat()).expect("a key");
    let scan = Operation::Scan(Scan { from: x.clone(), to: None, limit: 10 });
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[put(&key_of(G1, 0), "1"), scan.clone()]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    assert_eq!(
        g2.transact(&transaction_of(2, &[put(&below, "phantom")])),
        None,
        "an absent key of the range is locked"
    );
    assert!(g2.transact(&transaction_of(3, &[put(&key_of(G2, 1), "elsewhere")])).is_some());
    cross_txn.commit(&mut g1, &mut g2, replies);
    assert!(g2.holds(&below, Some("phantom")));
    // The reverse: a scan waits for a possible insertion.
    let insert =
        CrossGroupTxn::new(transaction_of(4, &[put(&key_of(G1, 0), "2"), Operation::Delete(below.clone())]), 2);
    let replies = insert.prepare_both(&mut g1, &mut g2);
    assert_eq!(g2.transact(&transaction_of(5, std::slice::from_ref(&scan))), None);
    assert_eq!(g2.ledger.query(&[scan], &Grant::UNRESTRICTED), LedgerQueryResult::InDoubt);
    insert.commit(&mut g1, &mut g2, replies);
    assert!(g2.holds(&below, None));
}

#[test]
fn a_waiting_transaction_expires_and_a_copy_attaches_to_it() {
    let (mut g1, mut g2) = pair();
    let a = key_of(G1, 0);
    let x = key_of(G2, 0);
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[put(&a, "v"), put(&x, "v")]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    let append = transaction_of(2, &[Operation::Append(Put::new(x.clone(), value("!")))]);
    assert_eq!(g2.transact(&append), None);
    assert_eq!(g2.transact(&append), None, "a copy waits with it");
    cross_txn.commit(&mut g1, &mut g2, replies);
    assert!(g2.holds(&x, Some("v!")), "once");
    let cross_txn = CrossGroupTxn::new(transaction_of(3, &[put(&a, "w"), put(&x, "w")]), 3);
    cross_txn.prepare_both(&mut g1, &mut g2);
    let late = transaction_of(4, &[put(&x, "late")]);
    assert_eq!(g2.transact(&late), None);
    g2.time += LONG.0 + 1;
    let outputs = g2.run(Vec::new());
    assert_eq!(done(&outputs).map(|done| done.result), Some(TransferResult::Retry), "that is no outcome");
}

#[test]
fn a_transfer_of_a_transaction_has_taken_effect_under_its_own_id_too() {
    let (mut g1, mut g2) = pair();
    let inner = Operation::Transfer(move_money(77, 1, 2, 3));
    g1.committed(&transaction_of(1, std::slice::from_ref(&inner)));
    assert_eq!(g1.ledger.view().outcome(TxnId::from(&move_money(77, 1, 2, 3))), Some(Outcome::Committed));
    assert_eq!(g1.transfer(move_money(77, 1, 2, 3)), Some(COMMITTED));
    assert_eq!(g1.balance(1), 7, "it is known");
    let again = g1.transact(&transaction_of(2, &[inner])).expect("it does not wait");
    assert_eq!((again.result, g1.balance(1)), (rejected(Reason::IdConflict), 7));
    // While it is in doubt, its id is in progress.
    let cross_txn = CrossGroupTxn::new(transaction_of(3, &[Operation::Transfer(move_money(78, 1, 11, 2))]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.transfer(move_money(78, 1, 2, 2)), Some(TransferResult::Retry));
    let cancelled = g1.run_one(cancel(move_money(78, 1, 2, 2)));
    assert!(!cancelled.is_empty() && g1.ledger.view().outcome(TxnId::from(&move_money(78, 1, 2, 2))).is_none());
    cross_txn.commit(&mut g1, &mut g2, replies);
    assert_eq!(g1.transfer(move_money(78, 1, 2, 2)), Some(rejected(Reason::IdConflict)));
    assert_eq!((g1.balance(1), g2.balance(11)), (5, 12));
}

#[test]
fn a_vote_is_repeated_with_the_same_values() {
    let (mut g1, mut g2) = pair();
    let a = key_of(G1, 0);
    let x = key_of(G2, 0);
    g2.committed(&transaction_of(1, &[put(&x, "before")]));
    let add = Operation::Append(Put::new(x.clone(), value("+")));
    let cross_txn = CrossGroupTxn::new(transaction_of(2, &[put(&a, "v"), get(&x), add]), 1);
    g1.run_one(cross_txn.begin());
    let first = voted(&g2.run_one(cross_txn.prepare()));
    assert_eq!(first, voted(&g2.run_one(cross_txn.prepare())));
    assert_eq!(first.1.len(), 2);
}

/// A client that reads several groups twice detects changes by comparing versions.
#[test]
fn a_read_of_keys_and_accounts_has_versions_that_every_change_moves() {
    let (mut g1, mut g2) = pair();
    let a = key_of(G1, 0);
    let x = key_of(G2, 0);
    let operations = [get(&a), Operation::Read(AccountId(1))];
    let read_both = |fixture: &LedgerFixture| match fixture.ledger.query(&operations, &Grant::UNRESTRICTED) {
        LedgerQueryResult::Ready(found) => found,
        other => panic!("{other:?}"),
    };
    let first = read_both(&g1);
    g1.committed(&transaction_of(1, &[put(&key_of(G1, 1), "another"), pay(3, 4, 1)]));
    assert_eq!(read_both(&g1), first, "nothing of it has changed");
    g1.committed(&transaction_of(2, &[put(&a, "v")]));
    g1.committed(&transaction_of(3, &[Operation::Delete(a.clone())]));
    let second = read_both(&g1);
    assert_eq!(second[0].reply, first[0].reply);
    assert_ne!(second[0].version, first[0].version, "it was another in between");
    let cross_txn = CrossGroupTxn::new(transaction_of(4, &[put(&a, "w"), put(&x, "w")]), 1);
    cross_txn.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.ledger.query(&operations, &Grant::UNRESTRICTED), LedgerQueryResult::InDoubt);
    g1.run_one(cross_txn.decide(Verdict::Abort, Vec::new()));
    assert_ne!(read_both(&g1)[0].version, second[0].version, "it was in doubt in between");
    assert_eq!(g1.ledger.query(&[get(&x)], &Grant::UNRESTRICTED), LedgerQueryResult::Moved);
}

/// Runs transactions across both groups to completion, with their steps in random order.
struct Driver {
    fixtures: [LedgerFixture; 2],
    rng: Rng,
    open: Vec<RunningTxn>,
    counter: u64,
    committed: usize,
}

/// A transaction in progress. In both arrays, the coordinator comes first.
struct RunningTxn {
    cross_txn: CrossGroupTxn,
    votes: [Option<(VoteKind, Vec<OperationReply>)>; 2],
    sent: [bool; 2],
}

impl Driver {
    fn fixture(&mut self, group: GroupId) -> &mut LedgerFixture {
        &mut self.fixtures[usize::from(group.0) - 1]
    }

    fn start(&mut self, transaction: Transaction) {
        self.counter += 1;
        let cross_txn = CrossGroupTxn::new(transaction, self.counter);
        assert_eq!(cross_txn.participants.groups().len(), 2);
        self.open.push(RunningTxn { cross_txn, votes: [None, None], sent: [false; 2] });
    }

    fn take_votes(&mut self, outputs: &[ApplyOutput], place_of: impl Fn(&RunningTxn) -> usize) {
        for output in outputs {
            let ApplyOutput::Txn(TxnOutput::Voted { txn, vote, values, .. }) = output else { continue };
            if let Some(running) = self.open.iter_mut().find(|running| running.cross_txn.txn == *txn) {
                let place = place_of(running);
                running.votes[place] = Some((*vote, values.clone()));
            }
        }
    }

    /// Performs a random step of a random transaction.
    fn step(&mut self) {
        let index = self.rng.below(self.open.len() as u64) as usize;
        let place = self.rng.below(2) as usize;
        let running = &mut self.open[index];
        let group = running.cross_txn.participants.groups().nth(place).unwrap();
        if !running.sent[place] {
            running.sent[place] = true;
            let command = if place == 0 { running.cross_txn.begin() } else { running.cross_txn.prepare() };
            let outputs = self.fixture(group).run_one(unordered(command));
            return self.take_votes(&outputs, |running| {
                usize::from(running.cross_txn.participants.coordinator() != Some(group))
            });
        }
        if running.votes.iter().flatten().any(|(vote, _)| *vote != VoteKind::Yes) {
            return self.end(index, None);
        }
        let [Some(first), Some(second)] = running.votes.clone() else { return };
        let map = genesis(G1, LedgerLimits::default()).map;
        let replies =
            merged_replies(&running.cross_txn.action, &running.cross_txn.participants, [first.1, second.1], &map);
        self.end(index, Some(replies));
    }

    fn end(&mut self, index: usize, replies: Option<Vec<Reply>>) {
        let running = self.open.swap_remove(index);
        let verdict = if replies.is_some() { Verdict::Commit } else { Verdict::Abort };
        self.committed += usize::from(replies.is_some());
        let replies = replies.unwrap_or_default();
        let values = crate::swap_replies(&replies);
        let cross_txn = running.cross_txn;
        for (place, group) in cross_txn.participants.groups().enumerate() {
            if !running.sent[place] {
                continue;
            }
            let command = if place == 0 {
                cross_txn.decide(verdict, replies.clone())
            } else {
                cross_txn.resolve(verdict, values.clone())
            };
            let outputs = self.fixture(group).run_one(command);
            self.take_votes(&outputs, |running| {
                usize::from(running.cross_txn.participants.coordinator() != Some(group))
            });
        }
    }
}

/// The cycle test of FoundationDB: keys form a ring, and transactions rewire three successors according to what they
/// have read. The ring must stay intact under any interleaving.
#[test]
fn a_ring_over_two_groups_stays_whole_under_random_interleavings() {
    const LENGTH: usize = 8;
    for seed in 0..40 {
        let keys: Vec<Key> = (0..LENGTH).map(|n| key_of(if n % 2 == 0 { G1 } else { G2 }, n / 2)).collect();
        let fixtures = [LedgerFixture::new(G1), LedgerFixture::new(G2)];
        let mut driver = Driver { fixtures, rng: Rng::new(seed), open: Vec::new(), counter: 0, committed: 0 };
        for (n, key) in keys.iter().enumerate() {
            let group = if n % 2 == 0 { G1 } else { G2 };
            let next = ((n + 1) % LENGTH).to_string();
            driver.fixture(group).committed(&transaction_of(1000 + n as u128, &[put(key, &next)]));
        }
        let next = |driver: &Driver, n: usize| {
            let found = driver.fixtures[n % 2].ledger.query(&[get(&keys[n])], &Grant::UNRESTRICTED);
            let LedgerQueryResult::Ready(found) = found else { return None };
            let Reply::Value(Some(entry)) = &found[0].reply else { panic!("{found:?}") };
            entry.value.number().map(|number| number as usize)
        };

        // Each transaction swaps two neighbours in the ring, provided that the links it has read still hold.
        for id in 0..300u128 {
            let first = driver.rng.below(LENGTH as u64) as usize;
            let ring = (|| {
                let second = next(&driver, first)?;
                let third = next(&driver, second)?;
                Some((second, third, next(&driver, third)?))
            })();
            if let Some((second, third, fourth)) = ring {
                let number = |n: usize| n.to_string();
                let link = |from: usize, to: usize| is(&keys[from], Some(&number(to)));
                let rewire = |from: usize, to: usize| put(&keys[from], &number(to));
                let transaction = when(
                    id,
                    &[link(first, second), link(second, third), link(third, fourth)],
                    &[rewire(first, third), rewire(third, second), rewire(second, fourth)],
                );
                let map = genesis(G1, LedgerLimits::default()).map;
                if transaction.participants(&map).groups().len() == 2 {
                    driver.start(transaction);
                }
            }
            for _ in 0..driver.rng.below(6) {
                if !driver.open.is_empty() {
                    driver.step();
                }
            }
        }
        while !driver.open.is_empty() {
            driver.step();
        }

        // A walk along the ring visits every key once and returns to its start.
        let mut seen = vec![0];
        while seen.len() <= LENGTH {
            let at = seen[seen.len() - 1];
            seen.push(next(&driver, at).expect("nothing is in doubt at the end"));
        }
        let mut sorted = seen[..LENGTH].to_vec();
        sorted.sort_unstable();
        assert_eq!((seen[LENGTH], sorted), (0, (0..LENGTH).collect()), "seed {seed}: {seen:?}");
        assert!(driver.committed > 20, "seed {seed}: only {} committed", driver.committed);
    }
}

#[test]
fn a_batch_of_transactions_omits_plain_commits_from_its_results() {
    let mut fixture = LedgerFixture::new(G1);
    let key = key_of(G1, 0);
    let add = transaction_of(2, &[Operation::Add(Add { key: key.clone(), delta: 3 })]);
    fixture.committed(&transaction_of(4, &[put(&key, "4")]));
    let batch =
        [transaction_of(1, &[pay(1, 2, 1)]), add.clone(), when(3, &[is(&key, Some("4"))], &[put(&key, "x")]), add];
    let outputs = fixture.run_one(at_once(&batch));
    let revision = fixture.key_entry(&key).map(|entry| entry.revision);
    let item = |index, result, replayed, replies| {
        let revision = revision.filter(|_| result == COMMITTED);
        let done = TransactionDone { replayed, replies, revision, ..TransactionDone::from(result) };
        TransactionItem { index, done }
    };
    let number = Some(vec![Reply::Number(7)]);
    let expected = [
        item(1, COMMITTED, false, number.clone()),
        item(2, rejected(Reason::Condition), false, None),
        item(3, COMMITTED, true, number),
    ];
    assert_eq!(all_done(&outputs), expected);
    assert!(fixture.holds(&key, Some("7")));
}

#[test]
fn a_batch_of_transactions_stops_executing_when_its_response_is_full() {
    let mut fixture = LedgerFixture::new(G1);
    let key = key_of(G1, 0);
    let large = Value::new(vec![b'x'; VALUE_LIMIT]).expect("a value may have so many bytes");
    fixture.committed(&transaction_of(1, &[Operation::Put(Put::new(key.clone(), large))]));
    let batch: Vec<Transaction> = (2..14).map(|id| transaction_of(id, &[get(&key)])).collect();
    let outputs = fixture.run_one(at_once(&batch));
    let items = all_done(&outputs);
    let results: Vec<_> = items.iter().map(|item| (item.done.result, item.done.replies.is_some())).collect();
    let expected = [vec![(COMMITTED, true); 2], vec![(TransferResult::Retry, false); 10]].concat();
    assert_eq!(results, expected);
}
