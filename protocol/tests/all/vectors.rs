//! Compares `docs/reference/test-vectors.json` with the code: values and their encodings. `UPDATE_GOLDEN=1` rewrites
//! the file.

mod derived;
mod names;
mod rows;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, Ballot, ClusterId, Epoch, GroupId, NodeId, ReplicaId, Slot, TransferId, TxnId};
use drachma_protocol::message::client::{
    Call, CancelCall, CreatedDone, GroupNodes, MapCall, MapDone, NodeAddress, OutcomeDone, PingCall, PingDone,
    QueryCall, QueryDone, ReadCall, ReadDone, RefusalReason, Refused, Request, Response, TransactionDone,
    TransactionItem, TransactionsDone, TransfersDone, VersionedReply,
};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello, Welcome};
use drachma_protocol::message::level::{
    Level, PositionCall, PositionDone, ReplicaReadCall, ReplicaReadDone, WriteCall, WriteDone, WriteResult,
};
use drachma_protocol::message::operator::{
    LeaderHandoverCall, LeaderHandoverDone, LeaderHandoverResult, NoArguments, OperatorAnswer, OperatorCall,
    ReplaceDiskCall, ReplaceDiskDone, ReplaceDiskResult,
};
use drachma_protocol::model::{
    Account, Add, Balance, BalanceCondition, CaptureHold, Condition, CreateResult, Flags, Grant, IdRecord, ItemResult,
    Key, KeyCondition, KeyEntry, List, ListCursor, ListFilter, ListOf, ListPage, ListedRows, NewAccount, Operation,
    Outcome, PendingState, PendingTransfer, PlaceHold, PostedTransfer, Put, Reason, ReleaseHold, Reply, Revision, Scan,
    ScanRows, Sides, Swap, SwappedValues, Transaction, Transfer, TransferResult, UserRole,
};
use drachma_protocol::placement::layout::{AccountRange, HashLayout, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{Decode, Encode, Nothing, from_slice, to_vec};
use drachma_protocol::wire::frame::{self, FrameKind};
use drachma_protocol::wire::hex::from_hex;
use rmp::Marker;
use serde_json::{Map, Value, json};

const ABOUT: &str = "Bytes of the wire protocol, see wire-protocol.md. In `value`: an array is an array, a text is a text; \
                     {\"uint\": \"…\"} is a number from 2^53 up, {\"int\": \"…\"} one from -2^31 - 1 down, {\"bin\": \"…\"} a byte string (or a number from 2^64 \
                     up) in hexadecimal digits. `values`: the value and its one form. `frames`: whole frames; `value` \
                     is the body. `routes`: the shard of an account or key. `names`: the numbers and shards of names. \
                     `derived`: the content digests and ids that nodes compute from the bytes in `hex`. `refused`: bytes that are no value of that type.";

// The keys of every object are in alphabetical order, so it does not matter whether serde_json sorts them.

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    from_hex(text).unwrap()
}

/// Decodes MessagePack without any knowledge of types, as an independent check.
struct Plain<'a>(&'a [u8]);

impl Plain<'_> {
    fn take(&mut self, count: usize) -> &[u8] {
        let (head, rest) = self.0.split_at(count);
        self.0 = rest;
        head
    }

    fn number(&mut self, bytes: usize) -> u64 {
        self.take(bytes).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    fn length(&mut self, bytes: usize) -> usize {
        usize::try_from(self.number(bytes)).unwrap()
    }

    fn value(&mut self) -> Value {
        let marker = Marker::from_u8(self.take(1)[0]);
        match marker {
            Marker::Null => Value::Null,
            Marker::True => Value::Bool(true),
            Marker::False => Value::Bool(false),
            Marker::FixPos(number) => json!(number),
            Marker::U8 => uint(self.number(1)),
            Marker::U16 => uint(self.number(2)),
            Marker::U32 => uint(self.number(4)),
            Marker::U64 => uint(self.number(8)),
            Marker::FixNeg(number) => json!(number),
            Marker::I8 => json!(self.number(1) as u8 as i8),
            Marker::I64 => json!({ "int": (self.number(8) as i64).to_string() }),
            Marker::FixArray(length) => self.array(usize::from(length)),
            Marker::Array16 => {
                let length = self.length(2);
                self.array(length)
            }
            Marker::FixStr(length) => json!(String::from_utf8(self.take(usize::from(length)).to_vec()).unwrap()),
            Marker::Bin8 => {
                let length = self.length(1);
                json!({ "bin": hex(self.take(length)) })
            }
            other => panic!("no vector should need {other:?}"),
        }
    }

    fn array(&mut self, length: usize) -> Value {
        Value::Array((0..length).map(|_| self.value()).collect())
    }
}

fn uint(number: u64) -> Value {
    if number < 1 << 53 { json!(number) } else { json!({ "uint": number.to_string() }) }
}

fn plain(bytes: &[u8]) -> Value {
    let mut reader = Plain(bytes);
    let value = reader.value();
    assert!(reader.0.is_empty(), "a rest after the value");
    value
}

fn value<T: Encode + Decode>(kind: &str, name: &str, value: &T) -> Value {
    let bytes = to_vec(value);
    let again: T = from_slice(&bytes).unwrap();
    assert_eq!(to_vec(&again), bytes);
    json!({ "hex": hex(&bytes), "name": name, "type": kind, "value": plain(&bytes) })
}

fn numbers() -> Vec<Value> {
    let small = [0u64, 1, 127, 128, 255, 256, 65_535, 65_536, u64::from(u32::MAX), 1 << 32, (1 << 53) - 1, 1 << 53];
    let mut vectors: Vec<Value> =
        small.iter().chain([&u64::MAX]).map(|number| value("u64", &format!("{number}"), number)).collect();
    for number in [127u128, u128::from(u64::MAX), 1 << 64, u128::MAX] {
        vectors.push(value("u128", &format!("{number} as a 128-bit number"), &number));
    }
    vectors
}

fn transfer() -> Transfer {
    Transfer {
        id: TransferId(0x0192_4f5a_7b00_7000_8000_0000_0000_0001),
        debit: AccountId(17),
        credit: AccountId(4_211),
        amount: 250,
        ledger: 1,
        code: 1,
        ..Transfer::default()
    }
}

fn largest() -> Transfer {
    Transfer {
        id: TransferId(u128::MAX),
        debit: AccountId(u128::MAX),
        credit: AccountId(u128::MAX - 1),
        amount: u128::MAX,
        ledger: u32::MAX,
        code: u16::MAX,
        user_data_128: u128::MAX,
        user_data_64: u64::MAX,
        user_data_32: u32::MAX,
        effective_at: Date(0),
    }
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).unwrap()
}

fn text(text: &str) -> drachma_protocol::model::Value {
    drachma_protocol::model::Value::new(text.to_owned()).unwrap()
}

/// A transaction with every condition and every operation once.
fn transaction() -> Transaction {
    let balance = |negative, magnitude| Balance { negative, magnitude };
    let debit = AccountId(17);
    let credit = AccountId(4_211);
    let put = |name: &str, value: &str| Put::new(key(name), text(value));
    Transaction::new(
        TransferId(0xabc),
        vec![
            Condition::Is(KeyCondition { key: key("user/7"), value: None }),
            Condition::IsNot(KeyCondition { key: key("state"), value: Some(text("closed")) }),
            Condition::AtLeast(BalanceCondition { account: AccountId(17), balance: balance(false, 250) }),
            Condition::AtMost(BalanceCondition { account: AccountId(4_211), balance: balance(true, 1) }),
        ],
        vec![
            Operation::Transfer(Transfer { id: TransferId(0), ..transfer() }),
            Operation::Put(put("user/7", "Ada")),
            Operation::Delete(key("user/6")),
            Operation::Append(put("log", "one more")),
            Operation::Add(Add { key: key("count"), delta: -7 }),
            Operation::Swap(Swap { left: key("a"), right: key("b") }),
            Operation::Get(key("state")),
            Operation::Scan(Scan { from: key("user/1"), to: Some(key("user/9")), limit: 10 }),
            Operation::Read(AccountId(17)),
            Operation::Hold(PlaceHold {
                transfer: Transfer { id: TransferId(2), ..transfer() },
                timeout: Some(Span::from_millis(60_000)),
            }),
            Operation::Capture(Box::new(CaptureHold {
                id: TransferId(3),
                pending: TransferId(1),
                debit,
                credit,
                amount: Some(5),
                code: Some(7),
                ..CaptureHold::default()
            })),
            Operation::Release(ReleaseHold { id: TransferId(0), pending: TransferId(4), debit, credit }),
            Operation::Close(AccountId(18)),
            Operation::Open(AccountId(19)),
            Operation::Create(NewAccount { id: AccountId(20), ledger: 1, code: 1, ..NewAccount::default() }),
        ],
    )
}

/// A client's request that posts a pending transfer in full: the transaction and the posting share their id.
fn posting() -> Transaction {
    let transfer = transfer();
    let id = TransferId(5);
    let debit = transfer.debit;
    let credit = transfer.credit;
    let post = CaptureHold { id, pending: transfer.id, debit, credit, amount: None, ..CaptureHold::default() };
    Transaction::new(id, Vec::new(), vec![Operation::Capture(post.into())])
}

fn results() -> Vec<Value> {
    let mut vectors = Vec::new();
    let committed = [("Committed", Outcome::Committed)];
    let rejected = Reason::ALL.iter().map(|(reason, _)| (*reason, Outcome::Rejected(*reason)));
    for (name, outcome) in committed
        .map(|(name, outcome)| (name.to_owned(), outcome))
        .into_iter()
        .chain(rejected.map(|(reason, outcome)| (format!("rejected: {reason}"), outcome)))
    {
        vectors.push(value("Outcome", &name, &outcome));
        vectors.push(value("TransferResult", &name, &TransferResult::Done(outcome)));
    }
    for result in [
        TransferResult::Retry,
        TransferResult::Moved,
        TransferResult::Unavailable,
        TransferResult::Unknown,
        TransferResult::Denied,
    ] {
        vectors.push(value("TransferResult", &format!("{result:?}"), &result));
    }
    vectors
}

fn values() -> Vec<Value> {
    let mut vectors = numbers();
    vectors.push(value("bytes", "an empty byte string", &Bytes::new()));
    vectors.push(value("text", "a text", &"n1:4001".to_owned()));
    vectors.push(value("Transfer", "a transfer", &transfer()));
    vectors.push(value("Transfer", "the longest transfer", &largest()));
    vectors.push(value("[Transfer]", "the body of Transfers", &vec![transfer()]));
    let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS.with(Flags::HISTORY);
    let account =
        NewAccount { id: AccountId(9_001), ledger: 1, code: 7, flags, user_data_64: 300, ..NewAccount::default() };
    vectors.push(value("[NewAccount]", "the body of CreateAccounts", &vec![account]));
    for number in [-1, -32, -33, i64::MIN] {
        vectors.push(value("i64", &format!("{number}"), &number));
    }
    vectors.push(value("Transaction", "the body of Transaction and TransactOver", &transaction()));
    vectors.push(value("ListOf", "what is known of an id", &ListOf::Id(transfer().id)));
    let filter = ListFilter { account: Some(AccountId(17)), code: Some(7), user_data_64: 9, ..ListFilter::default() };
    vectors.push(value("ListOf", "an account's transfers with a code and user data", &ListOf::Matching(filter)));
    vectors.push(value("Transaction", "the posting of a pending transfer", &posting()));
    vectors.extend(results());
    vectors.extend(names::values());
    vectors.extend(rows::values());
    vectors
}

fn whole<T: Encode>(name: &str, kind: FrameKind, correlation: u64, body: &T) -> Value {
    let mut bytes = Vec::new();
    frame::encode(&mut bytes, frame::NEWEST, kind, correlation, body);
    let decoded = frame::decode(&bytes).unwrap();
    let value = plain(decoded.body);
    let hex = hex(&bytes);
    let kind = format!("{kind:?}");
    json!({ "correlation": uint(correlation), "hex": hex, "kind": kind, "name": name, "value": value })
}

fn command(kind: CommandKind, count: u32, body: Vec<u8>) -> Call {
    let deadline = Span::from_millis(2000);
    let epoch = Epoch(1);
    Call::Command(ClientCommand { kind, deadline, epoch, count, body: body.into() })
}

fn query() -> Call {
    let operations = vec![Operation::Get(key("state")), Operation::Read(AccountId(17))];
    Call::Query(QueryCall { operations, confirmed: true, deadline: Span::from_millis(2000), epoch: Epoch(1) })
}

/// A partially posted pending transfer.
fn pending() -> PendingTransfer {
    PendingTransfer {
        transfer: transfer(),
        sides: Sides::Debit,
        made_at: Date(1_800_000_005_000_000),
        timeout: Some(Span::from_millis(60_000)),
        expires_at: Some(Date(1_800_000_065_000_000)),
        state: PendingState::Posted,
        ended_at: Some(Date(1_800_000_009_000_000)),
        posted: 100,
        begun_by: TxnId::from(&transfer()),
        ended_by: Some(TxnId { id: TransferId(42), first: transfer().debit }),
    }
}

/// A transfer that a transaction posted.
fn posted() -> PostedTransfer {
    let txn = TxnId { id: TransferId(42), first: transfer().debit };
    PostedTransfer {
        transfer: transfer(),
        sides: Sides::Both,
        posted_at: Date(1_800_000_005_000_000),
        transaction: Some(txn),
    }
}

/// A record of the id of a pending transfer.
fn recorded() -> IdRecord {
    let at = Date(1_800_000_005_000_000);
    let state = Some(PendingState::Voided);
    let txn = TxnId::from(&transfer());
    let transfer = Some(transfer());
    IdRecord {
        txn,
        outcome: Outcome::Committed,
        at,
        transfer,
        state,
        blame: None,
        transaction: None,
        is_reversal: false,
        is_imported: false,
    }
}

/// A request for the second page of an account's postings, newest first.
fn list() -> Call {
    let of = ListOf::Account(AccountId(17));
    let list = List {
        of,
        newest: true,
        since: Some(Date(1_800_000_000_000_000)),
        until: None,
        from: ListCursor::new(&[41]),
        limit: 100,
    };
    let operations = vec![Operation::List(list)];
    let deadline = Span::from_millis(2000);
    Call::Query(QueryCall { operations, confirmed: true, deadline, epoch: Epoch(1) })
}

/// Every kind of reply.
fn replies() -> Vec<Reply> {
    let rows = vec![(key("user/7"), text("Ada").into())];
    let revision = Revision(1_800_000_000_000_000_001);
    let lock = KeyEntry { value: text("open"), revision, expires_at: Some(Date(1_800_000_010_000_000)) };
    vec![
        Reply::Done(Nothing {}),
        Reply::Value(Some(lock)),
        Reply::Value(None),
        Reply::Account(Account { id: AccountId(17), ledger: 1, code: 1, credits_posted: 250, ..Account::default() }),
        Reply::Rows(ScanRows { rows, next: Some(key("user/8")) }),
        Reply::Number(-7),
        Reply::Length(8),
        Reply::Swapped(SwappedValues { left: Some(text("x")), right: None }),
        Reply::Listed(ListPage {
            rows: ListedRows::Pending(vec![pending()]),
            next: ListCursor::new(&[7]),
            by: Vec::new(),
        }),
        Reply::Listed(ListPage {
            rows: ListedRows::Posted(vec![posted()]),
            next: None,
            by: vec!["payments".parse().ok()],
        }),
        Reply::Listed(ListPage { rows: ListedRows::Recorded(vec![recorded()]), next: None, by: Vec::new() }),
    ]
}

fn write(level: Level) -> Call {
    match command(CommandKind::Transfers, 1, to_vec(&vec![transfer()])) {
        Call::Command(command) => Call::Write(WriteCall { level, command }),
        other => other,
    }
}

fn replica_read_call() -> ReplicaReadCall {
    let operations = vec![Operation::Get(key("state")), Operation::Read(AccountId(17))];
    let deadline = Span::from_millis(2000);
    ReplicaReadCall { operations, after: Slot(1230), settled: true, deadline, epoch: Epoch(1) }
}

fn written(result: WriteResult, slot: u64) -> Response {
    Response::Written(WriteDone { result, slot: Slot(slot), level_met: true })
}

fn replica_read(age: Option<Span>) -> Response {
    Response::ReplicaRead(ReplicaReadDone { slot: Slot(1234), age, found: Some(found()) })
}

fn requests() -> Vec<Value> {
    let txn = TxnId { id: TransferId(1), first: AccountId(17) };
    let deadline = Span::from_millis(2000);
    let account = NewAccount { id: AccountId(9_001), ledger: 1, code: 7, flags: Flags::NONE, ..NewAccount::default() };
    let calls = [
        ("a transfer within a group", 1, command(CommandKind::Transfers, 1, to_vec(&vec![transfer()]))),
        ("a transfer across groups", 1, command(CommandKind::TransfersAcross, 1, to_vec(&vec![transfer()]))),
        ("a transaction over groups", 1, command(CommandKind::TransactionAcross, 1, to_vec(&transaction()))),
        (
            "a transaction that may go beside others",
            1,
            command(CommandKind::TransactionsAtOnce, 1, to_vec(&vec![transaction()])),
        ),
        ("a read of keys", 1, query()),
        ("a page of an account's postings", 1, list()),
        ("a new account", 1, command(CommandKind::CreateAccounts, 1, to_vec(&vec![account]))),
        ("read an account", 2, Call::Read(ReadCall { account: AccountId(4_211), deadline, epoch: Epoch(1) })),
        ("cancel an id", 1, Call::Cancel(CancelCall { txn, deadline, name: None })),
        ("look an id up", 1, Call::Lookup(CancelCall { txn, deadline, name: None })),
        ("ask for the map", GroupId::NONE.0, Call::Map(MapCall::default())),
        ("does a node still work on a request", GroupId::NONE.0, Call::Ping(PingCall { request: 7 })),
        ("who is the user", GroupId::NONE.0, Call::Grant(Nothing {})),
        ("ask a node for its status", GroupId::NONE.0, Call::Operator(OperatorCall::NodeStatus(NoArguments {}))),
        ("a transfer of a session", 1, write(Level::Session)),
        ("a transfer that the leader's disk is enough for", 1, write(Level::Any)),
        ("how far is the group", 1, Call::Position(PositionCall { everywhere: true, deadline, epoch: Epoch(1) })),
        ("a read from any replica", 1, Call::ReplicaRead(replica_read_call())),
        (
            "have another node lead",
            1,
            Call::Operator(OperatorCall::LeaderHandover(LeaderHandoverCall { target: Some(NodeId(2)) })),
        ),
        (
            "the disk of a node was replaced",
            1,
            Call::Operator(OperatorCall::ReplaceDisk(ReplaceDiskCall { node: NodeId(3) })),
        ),
    ];
    let request = |(number, (name, group, call)): (u64, (&str, u16, Call))| {
        whole(name, FrameKind::Request, number, &Request { group: GroupId(group), call })
    };
    (1..).zip(calls).map(request).collect()
}

fn map() -> MapDone {
    let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
    MapDone {
        map: ShardMap::new(Layout::Range(vec![range(1, 3000), range(3001, 6000)]), vec![GroupId(1), GroupId(2)]),
        groups: vec![
            GroupNodes { group: GroupId(1), nodes: vec![NodeId(1), NodeId(2), NodeId(3)], ..GroupNodes::default() },
            GroupNodes {
                group: GroupId(2),
                nodes: vec![NodeId(4), NodeId(5), NodeId(6)],
                witnesses: vec![NodeId(6)],
                read_only: vec![NodeId(7)],
                version: ReplicaId(5),
            },
        ],
        nodes: vec![NodeAddress { node: NodeId(1), address: "127.0.0.1:4001".to_owned() }],
        name: "sample".to_owned(),
        closed: vec![GroupId(3)],
        removed: vec![NodeId(8)],
        placement: Some(GroupNodes { group: GroupId(0), nodes: vec![NodeId(3)], ..GroupNodes::default() }),
        located: vec![],
    }
}

fn found() -> Vec<VersionedReply> {
    replies().into_iter().take(2).map(|reply| VersionedReply { reply, version: Slot(1200) }).collect()
}

const COMMITTED: TransferResult = TransferResult::Done(Outcome::Committed);

fn transaction_item(index: u32, result: TransferResult, replies: Option<Vec<Reply>>) -> TransactionItem {
    TransactionItem { index, done: TransactionDone { replies, ..result.into() } }
}

fn responses() -> Vec<Value> {
    let item = |index, result, replayed| ItemResult { index, result, replayed };
    let rejected = TransferResult::Done(Outcome::Rejected(Reason::ExceedsCredits));
    let items = vec![
        item(3, rejected, false),
        item(8, TransferResult::Done(Outcome::Committed), true),
        item(9, TransferResult::Retry, false),
    ];
    let account = Account { id: AccountId(4_211), ledger: 1, code: 1, credits_posted: 250, ..Account::default() };
    let refused = Refused { why: RefusalReason::NotLeader, leader: Some(NodeId(3)), after: Span(0) };
    let lagging = Refused { why: RefusalReason::Lagging, leader: Some(NodeId(3)), after: Span(0) };
    let ballot = Ballot { round: 7, replica: ReplicaId(2) };
    let grant = Grant::new("payments".parse().unwrap(), &[UserRole::Poster], Some(vec![1, 2]), None).unwrap();
    let moved = LeaderHandoverDone { end: LeaderHandoverResult::Moved, leader: NodeId(2), ballot };
    let replica = Some(ReplicaId(4));
    let admitted = ReplaceDiskDone { end: ReplaceDiskResult::Admitted, replica, leader: NodeId(2), ballot };
    let responses = [
        ("all transfers committed", Response::Transfers(TransfersDone { items: Vec::new() })),
        ("all but three committed now", Response::Transfers(TransfersDone { items })),
        ("the account is new", Response::Created(CreatedDone { results: vec![CreateResult::Created] })),
        ("an account", Response::Read(ReadDone { account: Some(account), slot: Slot(1234) })),
        ("no such account", Response::Read(ReadDone { account: None, slot: Slot(1234) })),
        ("cancelled", Response::Outcome(OutcomeDone { outcome: Some(Outcome::Rejected(Reason::Cancelled)) })),
        ("no outcome", Response::Outcome(OutcomeDone { outcome: None })),
        ("the map", Response::Map(map().into())),
        ("another node leads", Response::Refused(refused)),
        ("the node still works on it", Response::Ping(PingDone { request: 7, waiting: true })),
        ("the user and its rights", Response::Grant(grant)),
        (
            "a transaction has committed",
            Response::Transaction(TransactionDone {
                result: TransferResult::Done(Outcome::Committed),
                replayed: false,
                replies: Some(replies()),
                decision: None,
                waited_for: None,
                revision: Some(Revision(1_800_000_000_000_000_002)),
            }),
        ),
        (
            "a condition of a transaction does not hold",
            Response::Transaction(TransactionDone {
                result: TransferResult::Done(Outcome::Rejected(Reason::Condition)),
                replayed: true,
                replies: None,
                decision: None,
                waited_for: None,
                revision: None,
            }),
        ),
        (
            "all but two of a batch of transactions committed now and yielded nothing",
            Response::Transactions(TransactionsDone {
                items: vec![
                    transaction_item(1, COMMITTED, Some(replies())),
                    transaction_item(7, TransferResult::Retry, None),
                ],
            }),
        ),
        ("keys and accounts of a group", Response::Queried(QueryDone { slot: Slot(1234), found: Some(found()) })),
        ("something is in doubt", Response::Queried(QueryDone { slot: Slot(1234), found: None })),
        ("the leader handover is done", Response::Operator(OperatorAnswer::LeaderHandover(moved))),
        ("the new disk is admitted", Response::Operator(OperatorAnswer::ReplaceDisk(admitted))),
        ("the leader's own disk has it", written(WriteResult::Accepted(Nothing {}), 0)),
        (
            "all of a batch has committed at a level",
            written(WriteResult::Transfers(TransfersDone { items: vec![] }), 1235),
        ),
        ("how far a group is", Response::Position(PositionDone { slot: Slot(1235), everywhere: true })),
        ("what a replica has read", replica_read(Some(Span::from_millis(3)))),
        ("what a replica has read that does not know its age", replica_read(None)),
        ("the replica lags", Response::Refused(lagging)),
        ("not at this level", Response::refused(RefusalReason::Level)),
    ];
    (1..).zip(&responses).map(|(number, (name, body))| whole(name, FrameKind::Response, number, body)).collect()
}

fn frames() -> Vec<Value> {
    let cluster = ClusterId(0x1234_5678_9abc_def0_1234_5678_9abc_def0);
    let stranger = Hello {
        lowest: frame::NEWEST,
        highest: frame::NEWEST,
        cluster: None,
        caller: Caller::Client,
        node: None,
        directory: None,
        process: None,
        token: None,
    };
    let client = Hello { cluster: Some(cluster), ..stranger.clone() };
    let goodbye = Goodbye { refusal: ConnectionRefusal::Cluster, text: "another cluster".to_owned() };
    let mut vectors = vec![
        whole("a client that does not know the cluster", FrameKind::Hello, 0, &stranger),
        whole("a client that knows the cluster", FrameKind::Hello, 0, &client),
        whole("welcome", FrameKind::Welcome, 0, &Welcome { version: frame::NEWEST, cluster, node: NodeId(1) }),
        whole("goodbye", FrameKind::Goodbye, 0, &goodbye),
        whole("a tunnel to n2", FrameKind::Tunnel, 0, &NodeId(2)),
    ];
    vectors.extend(requests());
    vectors.extend(responses());
    vectors
}

fn routes() -> Vec<Value> {
    let ranges = map().map;
    let hashed = |locality_bits| {
        let layout = Layout::Hash(HashLayout { shards: 16, locality_bits });
        ShardMap::new(layout, vec![GroupId(1); 16])
    };
    let maps = [ranges, hashed(0), hashed(8), hashed(64)];
    let accounts = [0, 1, 255, 256, 3000, 3001, 6001, 1 << 64, u128::MAX, u128::MAX - 1, u128::MAX - 2];
    let route = |map: &ShardMap, account: u128| {
        let shard = map.shard_of(AccountId(account)).map(|shard| shard.0);
        json!({ "account": account.to_string(), "map": plain(&to_vec(map)), "shard": shard })
    };
    let keys = ["a", "user", "user/7", "user/8", "/", "\u{20ac}/x"];
    let of_key = |map: &ShardMap, text: &str| {
        json!({
            "key": text,
            "map": plain(&to_vec(map)),
            "shard": map.shard_of_key(&key(text)).0
        })
    };
    maps.iter()
        .flat_map(|map| accounts.map(|account| route(map, account)).into_iter().chain(keys.map(|k| of_key(map, k))))
        .collect()
}

/// Bytes that must be refused, and the type that refuses them.
fn refused() -> Vec<Value> {
    fn refuse<T: Decode>(kind: &str, why: &str, bytes: &str) -> Value {
        assert!(from_slice::<T>(&unhex(bytes)).is_err(), "{why}");
        json!({ "hex": bytes, "type": kind, "why": why })
    }
    let mut vectors = vec![
        refuse::<u64>("u64", "7 in two bytes", "cc07"),
        refuse::<u64>("u64", "255 in three bytes", "cd00ff"),
        refuse::<u64>("u64", "65535 in five bytes", "ce0000ffff"),
        refuse::<u64>("u64", "2^32-1 in nine bytes", "cf00000000ffffffff"),
        refuse::<u64>("u64", "a signed number", "d007"),
        refuse::<u64>("u64", "a negative number", "ff"),
        refuse::<u64>("u64", "a float", "cb3ff0000000000000"),
        refuse::<u64>("u64", "nothing", ""),
        refuse::<u64>("u64", "cut off", "cd01"),
        refuse::<u64>("u64", "a byte after the value", "0700"),
        refuse::<u16>("u16", "65536 does not fit", "ce00010000"),
        refuse::<u128>("u128", "2^64-1 as bytes", "c4100000000000000000ffffffffffffffff"),
        refuse::<u128>("u128", "a byte string of 15", "c40f00000000000001000000000000000000"),
        refuse::<bool>("bool", "a number for a truth", "01"),
        refuse::<Bytes>("bytes", "a short byte string with a long length", "c5000100"),
        refuse::<Bytes>("bytes", "a text for bytes", "a161"),
        refuse::<String>("text", "a short text with a long length", "d90161"),
        refuse::<String>("text", "not UTF-8", "a1ff"),
        refuse::<Vec<Transfer>>("[Transfer]", "2^32-1 elements announced, none there", "ddffffffff"),
        refuse::<Vec<u64>>("[u64]", "one element with a long length", "dc000107"),
        refuse::<PositionDone>("PositionDone", "a field too many", "9301c201"),
        refuse::<MapCall>("MapCall", "a field too few", "90"),
        refuse::<MapCall>("MapCall", "a map for a record", "81a565706f636801"),
        refuse::<Call>("Call", "an unknown tag", "921390"),
        refuse::<Flags>("Flags", "an unknown flag", "10"),
        refuse::<Outcome>("Outcome", "an unknown reason", "3f"),
        refuse::<Key>("Key", "an empty key", "c400"),
        refuse::<i64>("i64", "-1 in two bytes", "d0ff"),
        refuse::<i64>("i64", "7 as a signed number", "d007"),
        refuse::<Transaction>("Transaction", "without conditions and operations", "93019090"),
        refuse::<Transaction>("Transaction", "a key swapped with itself", "93019091920692c40161c40161"),
        refuse::<Transfer>("Transfer", "a default in the last, optional field", "9a07010203010100000000"),
        refuse::<Outcome>("Outcome", "Retry is no outcome", "40"),
        refuse::<TransferResult>("TransferResult", "an unknown result", "46"),
    ];
    let mut good = Vec::new();
    frame::encode(
        &mut good,
        frame::NEWEST,
        FrameKind::Request,
        8,
        &Request { group: GroupId::NONE, call: Call::Map(MapCall::default()) },
    );
    let damaged = |why: &str, change: fn(&mut Vec<u8>)| {
        let mut bytes = good.clone();
        change(&mut bytes);
        let ok = frame::decode(&bytes).is_ok() && frame::length(&bytes, frame::LIMIT_CLIENT).is_ok();
        assert!(!ok, "{why}");
        json!({ "hex": hex(&bytes), "type": "frame", "why": why })
    };
    vectors.push(damaged("a wrong checksum", |bytes| bytes[4] ^= 1));
    vectors.push(damaged("a flipped bit in the body", |bytes| *bytes.last_mut().unwrap() ^= 1));
    vectors.push(damaged("a length below the header's", |bytes| bytes[..4].copy_from_slice(&11u32.to_be_bytes())));
    vectors.push(damaged("a length over the limit", |bytes| {
        bytes[..4].copy_from_slice(&(4 * 1024 * 1024 - 8 + 1u32).to_be_bytes());
    }));
    vectors
}

/// Formats one vector per line, so that differences are easy to locate.
fn document() -> String {
    let sections = [
        ("values", values()),
        ("frames", frames()),
        ("routes", routes()),
        ("names", names::numbers()),
        ("derived", derived::vectors()),
        ("refused", refused()),
    ];
    let mut text = format!("{{\n\"about\": {},\n\"version\": {}", json!(ABOUT), frame::NEWEST);
    for (name, vectors) in sections {
        let lines: Vec<String> = vectors.iter().map(Value::to_string).collect();
        text.push_str(&format!(",\n\"{name}\": [\n{}\n]", lines.join(",\n")));
    }
    text.push_str("\n}\n");
    text
}

#[test]
fn the_vectors_are_the_codes() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/test-vectors.json");
    let expected = document();
    if std::env::var_os("UPDATE_GOLDEN").is_some_and(|value| value == "1") {
        std::fs::write(path, &expected).unwrap();
    }
    let found = std::fs::read_to_string(path).unwrap_or_default();
    for (number, (found, expected)) in (1..).zip(found.lines().zip(expected.lines())) {
        assert_eq!(found, expected, "line {number} of {path}; UPDATE_GOLDEN=1 writes it anew");
    }
    assert_eq!(found.lines().count(), expected.lines().count(), "UPDATE_GOLDEN=1 writes it anew");
    let parsed: Map<String, Value> = serde_json::from_str(&found).unwrap();
    assert!(["values", "frames", "routes", "refused"].iter().all(|name| parsed[*name].is_array()));
}
