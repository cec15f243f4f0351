//! Invalid keys and transactions: at each limit and one beyond it, each with its typed response.

use drachma_client::{Status, TransactionAnswer};
use drachma_protocol::ids::{AccountId, Epoch, TransferId};
use drachma_protocol::message::client::{Call, QueryCall, RefusalReason, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{
    Add, Balance, BalanceCondition, Condition, KEY_LIMIT, Key, KeyCondition, OPERATIONS_LIMIT, Operation, Outcome, Put,
    Reason, Reply, SMALL_TRANSACTIONS_LIMIT, Scan, Swap, Transaction, TransferResult, VALUE_LIMIT, Value,
};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::to_vec;

use crate::support::{RawConnection, Received, TIMEOUT, TestCluster, raw_command, transfer};

fn key(text: impl Into<String>) -> Key {
    Key::new(text.into()).unwrap()
}

fn value(text: impl Into<String>) -> Value {
    Value::new(text.into()).unwrap()
}

fn put(name: &str, text: &str) -> Operation {
    Operation::Put(Put::new(key(name), value(text)))
}

fn get(name: &str) -> Operation {
    Operation::Get(key(name))
}

fn pay(debit: u128, credit: u128, amount: u128) -> Operation {
    Operation::Transfer(transfer(0, debit, credit, amount))
}

fn new_transaction(id: u128, operations: Vec<Operation>) -> Transaction {
    Transaction::new(TransferId(id), Vec::new(), operations)
}

fn conditional(id: u128, conditions: Vec<Condition>, operations: Vec<Operation>) -> Transaction {
    Transaction { conditions, ..new_transaction(id, operations) }
}

impl TestCluster {
    fn transact(&self, transaction: &Transaction) -> TransactionAnswer {
        self.block_on(self.client.transact(transaction, Some(TIMEOUT)))
    }

    #[track_caller]
    fn commits(&self, transaction: &Transaction) -> Vec<Reply> {
        let done = self.transact(transaction);
        assert_eq!(done.status, Status::Committed, "{transaction:?}");
        done.replies.unwrap()
    }

    /// Asserts a rejection, and that a retry gets the same one.
    #[track_caller]
    fn rejects(&self, transaction: &Transaction, reason: Reason) {
        for _ in 0..2 {
            assert_eq!(self.transact(transaction).status, Status::Rejected(reason), "{transaction:?}");
        }
    }

    #[track_caller]
    fn holds(&self, name: &str, expected: Option<&str>) {
        let replies = self.block_on(self.client.query(&[get(name)], Some(TIMEOUT))).unwrap();
        let [Reply::Value(entry)] = &replies[..] else { panic!("{name}: {replies:?}") };
        assert_eq!(entry.as_ref().map(|entry| &entry.value), expected.map(value).as_ref(), "{name}");
    }

    /// A connection to the leader of the group that owns a key, and the group.
    fn connection_to(&mut self, name: &str) -> (RawConnection, u16) {
        let group = self.client.map().map.owner_of_key(&key(name)).0;
        let leader = self.leader(group);
        (self.raw_client(leader), group)
    }

    /// A key of a group, in its own part.
    fn name_of(&self, group: u16) -> String {
        let map = self.client.map().map;
        (0..).map(|n| format!("k{n}")).find(|name| map.owner_of_key(&key(name.clone())).0 == group).unwrap()
    }
}

/// A transaction within one group as it is sent, with arbitrary bytes.
fn raw(body: Vec<u8>) -> Call {
    Call::Command(raw_command(CommandKind::Transaction, 1, body))
}

fn replaced(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let at = bytes.windows(from.len()).position(|part| part == from).expect("it is there");
    [&bytes[..at], to, &bytes[at + from.len()..]].concat()
}

#[test]
fn keys_and_values_at_their_limits_are_kept_and_one_byte_more_is_refused() {
    let mut cluster = TestCluster::small("sizes");
    let name = "k".repeat(KEY_LIMIT);
    cluster.commits(&new_transaction(1, vec![put(&name, "held")]));
    cluster.holds(&name, Some("held"));
    let (mut connection, group) = cluster.connection_to(&name);
    let good = to_vec(&new_transaction(2, vec![put(&name, "other")]));
    // `0xc4`, `0xc5` and `0xc6` begin a byte string with a length of one, two or four bytes: here 1,025 replaces 1,024.
    let long = [&[0xc5, 4, 1][..], name.as_bytes(), b"k"].concat();
    let bad = replaced(&good, &[&[0xc5, 4, 0][..], name.as_bytes()].concat(), &long);
    assert_eq!(connection.expect_refused(group, raw(bad)), RefusalReason::Malformed);
    assert_eq!(
        connection.expect_refused(group, raw(replaced(&good, &[0xc5, 4, 0], &[0xc4, 0]))),
        RefusalReason::Malformed,
        "an empty key"
    );
    cluster.holds(&name, Some("held"));

    let large = "v".repeat(VALUE_LIMIT);
    cluster.commits(&new_transaction(3, vec![put("large", &large)]));
    cluster.holds("large", Some(&large));
    let (mut connection, group) = cluster.connection_to("large");
    let good = to_vec(&new_transaction(4, vec![put("large", &large)]));
    let bad = replaced(&good, &[&[0xc6, 0, 4, 0, 0][..], large.as_bytes()].concat(), &{
        [&[0xc6, 0, 4, 0, 1][..], large.as_bytes(), b"v"].concat()
    });
    assert_eq!(connection.expect_refused(group, raw(bad)), RefusalReason::Malformed);
    let append = |id, text: &str| new_transaction(id, vec![Operation::Append(Put::new(key("large"), value(text)))]);
    cluster.rejects(&append(5, "v"), Reason::TooLarge);
    assert_eq!(cluster.commits(&append(6, "")), [Reply::Length(VALUE_LIMIT as u64)]);
    cluster.holds("large", Some(&large));

    let long = format!("{name}k");
    let output = cluster.cli(&["kv", "put", &long, "v"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("a key must have 1 to 1024 bytes, got 1025"));
    let file = |text: &str| format!(r#"{{"id": "large", "writes": [{{"key": "large", "put": "{text}"}}]}}"#);
    cluster.scratch.file("fits.json", &file(&large));
    cluster.scratch.file("over.json", &file(&format!("{large}v")));
    assert_eq!(cluster.cli(&["txn", "run", "fits.json"]).status.code(), Some(0));
    let output = cluster.cli(&["txn", "run", "over.json"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        printed.contains("over.json:1: /writes/0") && printed.contains("a value can have at most 262144 bytes"),
        "{printed}"
    );
    cluster.assert_unharmed();
}

#[test]
fn as_many_operations_as_the_limit_are_carried_out_and_one_more_is_refused() {
    let mut cluster = TestCluster::small("operations");
    let add = || Operation::Add(Add { key: key("counter"), delta: 1 });
    let replies = cluster.commits(&new_transaction(1, vec![add(); OPERATIONS_LIMIT]));
    assert_eq!(replies.last(), Some(&Reply::Number(OPERATIONS_LIMIT as i64)));
    let (mut connection, group) = cluster.connection_to("counter");
    let over = new_transaction(2, vec![add(); OPERATIONS_LIMIT + 1]);
    assert_eq!(connection.expect_refused(group, raw(to_vec(&over))), RefusalReason::Malformed);
    assert_eq!(cluster.transact(&over).status, Status::Unknown, "the library only knows that it is malformed");
    let exists = || Condition::IsNot(KeyCondition { key: key("counter"), value: None });
    let full = conditional(3, vec![exists(); OPERATIONS_LIMIT - 1], vec![add()]);
    cluster.commits(&full);
    let over = conditional(4, vec![exists(); OPERATIONS_LIMIT], vec![add()]);
    assert_eq!(connection.expect_refused(group, raw(to_vec(&over))), RefusalReason::Malformed, "conditions count, too");
    // Across both groups.
    let here = cluster.name_of(1);
    let there = cluster.name_of(2);
    let spread = |count: usize| (0..count).map(|n| put(if n % 2 == 0 { &here } else { &there }, "v")).collect();
    cluster.commits(&new_transaction(5, spread(OPERATIONS_LIMIT)));
    let over = to_vec(&new_transaction(6, spread(OPERATIONS_LIMIT + 1)));
    let leader = cluster.leader(1);
    let over = ClientCommand { kind: CommandKind::TransactionAcross, ..raw_command(CommandKind::Transaction, 1, over) };
    assert_eq!(cluster.raw_client(leader).expect_refused(1, Call::Command(over)), RefusalReason::Malformed);

    let query = |operations| {
        let deadline = Span(TIMEOUT.as_micros() as u64);
        Call::Query(QueryCall { operations, confirmed: true, deadline, epoch: Epoch(1) })
    };
    let answer = connection.call(group, query(vec![get("counter"); OPERATIONS_LIMIT]));
    assert!(matches!(answer, Response::Queried(_)), "{answer:?}");
    assert_eq!(
        connection.expect_refused(group, query(vec![get("counter"); OPERATIONS_LIMIT + 1])),
        RefusalReason::Malformed
    );
    assert_eq!(connection.expect_refused(group, query(vec![add()])), RefusalReason::Malformed, "a query only reads");
    cluster.holds("counter", Some("1025"));

    let mget = |count: usize| cluster.cli(&[vec!["kv", "mget"], vec!["counter"; count]].concat());
    assert_eq!(mget(OPERATIONS_LIMIT).status.code(), Some(0));
    let output = mget(OPERATIONS_LIMIT + 1);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("1025 conditions and operations"), "{printed}");
    cluster.assert_unharmed();
}

#[test]
fn small_transactions_across_groups_are_refused_together_beyond_their_limits() {
    let mut cluster = TestCluster::small("small-transactions");
    let leader = cluster.leader(1);
    let mut connection = cluster.raw_client(leader);
    let call =
        |count: usize, body| Call::Command(raw_command(CommandKind::TransactionsAcrossAtOnce, count as u32, body));
    let whole = |all: Vec<Transaction>| call(all.len(), to_vec(&all));
    let payments =
        |count: usize| (1..=count as u128).map(|n| new_transaction(n, vec![pay(n, 1000 + n, 1)])).collect::<Vec<_>>();
    let beside = |operations| whole([payments(1), vec![new_transaction(2, operations)]].concat());
    let sized = |bytes| vec![pay(900, 1900, 1), put("k", &"v".repeat(bytes))];
    let fits = (0..).take_while(|bytes| new_transaction(2, sized(*bytes)).is_small()).last().unwrap();
    let two = to_vec(&payments(2));
    let malformed = [
        whole(Vec::new()),
        whole(payments(SMALL_TRANSACTIONS_LIMIT + 1)),
        beside(Vec::new()),
        beside(vec![get("k")]),
        beside(sized(fits + 1)),
        call(1, two.clone()),
        call(3, two.clone()),
        call(2, two[..two.len() - 1].to_vec()),
        call(2, [&two[..], &[0]].concat()),
    ];
    for (index, call) in malformed.into_iter().enumerate() {
        assert_eq!(connection.expect_refused(1, call), RefusalReason::Malformed, "{index}");
    }
    // None is listed as a replay, so nothing of the above took effect.
    for valid in [payments(SMALL_TRANSACTIONS_LIMIT), vec![new_transaction(2, sized(fits))]] {
        let response = connection.call(1, whole(valid));
        // On a busy machine, some results follow later.
        let late = response.waiting_indexes().len();
        let Response::Transactions(done) = &response else { panic!("{response:?}") };
        let key_writes = done.items.iter().filter(|item| item.done.revision.is_some() && !item.done.replayed).count();
        assert_eq!(done.items.len(), late + key_writes, "{response:?}");
        for _ in 0..late {
            let received = connection.receive();
            let Received::Answer(_, Response::Late(item)) = received else { panic!("{received:?}") };
            assert_eq!((item.done.result, item.done.replayed), (TransferResult::Done(Outcome::Committed), false));
        }
    }
    cluster.assert_unharmed();
}

#[test]
fn conditions_handle_missing_keys_and_accounts() {
    let mut cluster = TestCluster::small("conditions");
    let here = cluster.name_of(1);
    let there = cluster.name_of(2);
    let is = |name: &str, text: Option<&str>| Condition::Is(KeyCondition { key: key(name), value: text.map(value) });
    let is_not =
        |name: &str, text: Option<&str>| Condition::IsNot(KeyCondition { key: key(name), value: text.map(value) });
    for (n, missing) in [(0, "missing"), (10, &there[..])] {
        let write = || vec![put(&here, "written")];
        cluster.rejects(&conditional(n + 1, vec![is(missing, Some("x"))], write()), Reason::Condition);
        cluster.rejects(&conditional(n + 2, vec![is(missing, Some(""))], write()), Reason::Condition);
        cluster.rejects(&conditional(n + 3, vec![is_not(missing, None)], write()), Reason::Condition);
        cluster.commits(&conditional(n + 4, vec![is(missing, None)], write()));
        cluster.commits(&conditional(n + 5, vec![is_not(missing, Some("x"))], write()));
    }
    let balance = Balance { negative: false, magnitude: 0 };
    for (n, account) in [(20, 199_999), (21, 299_999), (22, 5_000)] {
        let least = Condition::AtLeast(BalanceCondition { account: AccountId(account), balance });
        cluster.rejects(
            &conditional(n, vec![is(&here, Some("written")), least], vec![put(&here, "x")]),
            Reason::NoSuchAccount,
        );
        cluster.rejects(
            &new_transaction(n + 10, vec![put(&here, "x"), Operation::Read(AccountId(account))]),
            Reason::NoSuchAccount,
        );
    }
    cluster.holds(&here, Some("written"));
    cluster.assert_unharmed();
}

#[test]
fn an_account_in_several_operations_counts_by_its_net_effect() {
    let mut cluster = TestCluster::small("net");
    // Account 1 has 10: within g1, and across both groups.
    cluster.commits(&new_transaction(1, vec![pay(1, 2, 15), pay(2, 1, 10)]));
    cluster.commits(&new_transaction(2, vec![pay(1, 1001, 15), pay(1001, 1, 15), pay(1, 2, 1)]));
    cluster.rejects(&new_transaction(3, vec![pay(1, 2, 3), pay(1, 3, 2)]), Reason::ExceedsCredits);
    cluster.rejects(&new_transaction(4, vec![pay(1, 2, 3), pay(1, 1001, 2)]), Reason::ExceedsCredits);
    cluster.rejects(&new_transaction(5, vec![pay(1, 1, 1)]), Reason::SameAccount);
    cluster.rejects(&new_transaction(6, vec![pay(1, 2, 0), pay(1, 1001, 1)]), Reason::ZeroAmount);
    cluster.rejects(&new_transaction(7, vec![pay(1, 2, u128::MAX), pay(2, 1, u128::MAX)]), Reason::Overflow);
    cluster.commits(&new_transaction(8, vec![pay(1, 1001, 4)]));
    let read = |id| match cluster.block_on(cluster.client.read(AccountId(id), Some(TIMEOUT))).account {
        Ok(Some(account)) => account.balance().magnitude,
        other => panic!("{other:?}"),
    };
    assert_eq!((read(1), read(2), read(1001)), (0, 16, 14));
    cluster.assert_unharmed();
}

#[test]
fn an_add_that_overflows_or_finds_no_number_is_rejected() {
    let mut cluster = TestCluster::small("counters");
    let add = |name: &str, delta| Operation::Add(Add { key: key(name), delta });
    for (n, text) in [(1, "text"), (2, ""), (3, "007"), (4, "+1"), (5, "9223372036854775808"), (6, "1.5")] {
        cluster.commits(&new_transaction(100 + n, vec![put("wrong", text)]));
        cluster.rejects(&new_transaction(n, vec![put("beside", "x"), add("wrong", 1)]), Reason::NotANumber);
        cluster.holds("wrong", Some(text));
    }
    cluster.holds("beside", None);
    assert_eq!(cluster.commits(&new_transaction(10, vec![add("top", i64::MAX)])), [Reply::Number(i64::MAX)]);
    cluster.rejects(&new_transaction(11, vec![add("top", 1)]), Reason::Overflow);
    cluster.commits(&new_transaction(12, vec![add("bottom", i64::MIN)]));
    cluster.rejects(&new_transaction(13, vec![add("bottom", -1)]), Reason::Overflow);
    cluster.holds("top", Some("9223372036854775807"));
    cluster.holds("bottom", Some("-9223372036854775808"));
    let output = cluster.cli(&["kv", "add", "top", "1", "--output", "json"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("\"code\":\"overflow\""), "{output:?}");
    assert_eq!(cluster.cli(&["kv", "add", "top", "9223372036854775808"]).status.code(), Some(2));
    cluster.assert_unharmed();
}

#[test]
fn transactions_that_contradict_themselves_are_malformed() {
    let mut cluster = TestCluster::small("faults");
    let scan = |to: &str| Operation::Scan(Scan { from: key("a/1"), to: Some(key(to)), limit: 10 });
    let swap = |left: &str, right: &str| Operation::Swap(Swap { left: key(left), right: key(right) });
    let with_id = |id| Operation::Transfer(transfer(id, 1, 2, 1));
    let faults = [
        vec![],
        vec![get("a"), scan("b/1")],
        vec![swap("a", "a")],
        vec![swap("a", "b"), swap("b", "c")],
        vec![swap("a", "b"), put("b", "x")],
        vec![with_id(9), with_id(9)],
    ];
    for (n, operations) in (1..).zip(faults) {
        let (mut connection, group) = cluster.connection_to("a");
        let transaction = new_transaction(n, operations);
        assert_eq!(
            connection.expect_refused(group, raw(to_vec(&transaction))),
            RefusalReason::Malformed,
            "{transaction:?}"
        );
    }
    let (mut connection, group) = cluster.connection_to("a");
    let deadline = Span(TIMEOUT.as_micros() as u64);
    let apart = QueryCall { operations: vec![scan("b/1")], confirmed: true, deadline, epoch: Epoch(1) };
    assert_eq!(
        connection.expect_refused(group, Call::Query(apart)),
        RefusalReason::Malformed,
        "a scan over what is placed apart"
    );
    // Different content under a known id.
    cluster.commits(&new_transaction(50, vec![put("a", "1")]));
    cluster.commits(&new_transaction(50, vec![put("a", "1")]));
    assert_eq!(
        cluster.transact(&new_transaction(50, vec![put("a", "2")])).status,
        Status::IdConflict(Some(Outcome::Committed))
    );
    // Larger than a frame: no request is sent.
    let large = "v".repeat(VALUE_LIMIT);
    let too_large = new_transaction(51, (0..17).map(|n| put(&format!("a/{n}"), &large)).collect());
    assert_eq!(cluster.transact(&too_large).status, Status::Rejected(Reason::TooLarge));
    cluster.holds("a", Some("1"));
    cluster.assert_unharmed();
}

#[test]
fn an_oversized_reply_is_rejected_and_a_scan_is_paged() {
    let mut cluster = TestCluster::small("replies");
    let large = "v".repeat(VALUE_LIMIT);
    let names: Vec<String> = (0..9).map(|n| format!("large/{n}")).collect();
    for (n, half) in (1..).zip(names.chunks(5)) {
        cluster.commits(&new_transaction(n, half.iter().map(|name| put(name, &large)).collect()));
    }
    let gets: Vec<Operation> = names.iter().map(|name| get(name)).collect();
    assert_eq!(cluster.block_on(cluster.client.query(&gets[..7], Some(TIMEOUT))).map(|replies| replies.len()), Ok(7));
    let all = cluster.block_on(cluster.client.query(&gets, Some(TIMEOUT)));
    assert_eq!(all, Err(Status::Rejected(Reason::TooLarge)), "2 MiB and more");
    let scan = Operation::Scan(Scan { from: key("large/"), to: None, limit: 1024 });
    match &cluster.block_on(cluster.client.query(&[scan], Some(TIMEOUT))).unwrap()[..] {
        [Reply::Rows(found)] => {
            assert!((1..9).contains(&found.rows.len()), "{}", found.rows.len());
            assert_eq!(found.next, Some(key(&names[found.rows.len()][..])), "where to go on");
        }
        other => panic!("{other:?}"),
    }
    cluster.assert_unharmed();
}
