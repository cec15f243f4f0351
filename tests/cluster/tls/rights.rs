//! What each user may do, through raw calls, the client library and the command line.

use std::process::Output;

use drachma_client::{LookupError, Status};
use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, Slot, TransferId, TxnId};
use drachma_protocol::message::changes::ChangesCall;
use drachma_protocol::message::client::{Call, CancelCall, LeaderCall, MapCall, PingCall, QueryCall, ReadCall};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::cut::{CutCall, CutRequest};
use drachma_protocol::message::level::{Level, PositionCall, ReplicaReadCall, WriteCall};
use drachma_protocol::message::operator::{LeaderHandoverCall, NoArguments, OperatorCall, PageCall, ReplaceDiskCall};
use drachma_protocol::message::report::ReportCall;
use drachma_protocol::model::{NewAccount, Operation, PlaceHold, Transaction, Transfer, UserRole};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Nothing, to_vec};

use super::N1;
use crate::support::{TestCluster, raw_command, transfer};

/// Accounts of ledger 2 in the first and in the second group. The initial accounts are in ledger 1.
const SECOND_LEDGER: [u128; 2] = [100_001, 200_001];

/// One node with two groups, accounts in two ledgers, and these users.
fn start_cluster(name: &str, users: &[&str]) -> TestCluster {
    let cluster = TestCluster::start(name, &super::one_node());
    cluster.add_users(users);
    let accounts =
        SECOND_LEDGER.map(|id| NewAccount { id: AccountId(id), ledger: 2, code: 1, ..NewAccount::default() });
    assert!(cluster.block_on(cluster.client.create_accounts(&accounts, None)).iter().all(Result::is_ok));
    cluster
}

fn transaction(id: u128, operations: Vec<Operation>) -> Transaction {
    Transaction::new(TransferId(id), Vec::new(), operations)
}

/// Every kind of call, with the initials of the roles that may make it: reader, poster, manager and operator.
fn calls() -> Vec<(&'static str, Call)> {
    let account = AccountId(1);
    let deadline = Span::from_millis(5_000);
    let epoch = Epoch(1);
    let reads = || vec![Operation::Read(account)];
    let id = CancelCall { txn: TxnId::from(&transfer(9, 1, 2, 1)), deadline, name: None };
    let command = |kind, body| Call::Command(raw_command(kind, 1, body));
    let paying = |id, credit| transaction(id, vec![Operation::Transfer(transfer(0, 1, credit, 1))]);
    let write = |level| {
        Call::Write(WriteCall { level, command: raw_command(CommandKind::Transaction, 1, to_vec(&paying(8, 2))) })
    };
    let mut calls = vec![
        ("rpmo", Call::Map(MapCall { epoch, accounts: Vec::new() })),
        ("rpmo", Call::Ping(PingCall { request: 0 })),
        ("rpmo", Call::Grant(Nothing {})),
        ("rpmo", Call::Read(ReadCall { account, deadline, epoch })),
        ("rpmo", Call::Lookup(id.clone())),
        ("rpmo", Call::Query(QueryCall { operations: reads(), confirmed: true, deadline, epoch })),
        ("rpmo", Call::Cut(CutCall { question: CutRequest::Now(Nothing {}), deadline })),
        ("rpmo", Call::Changes(ChangesCall::Watermark(Nothing {}))),
        ("rpmo", Call::Report(ReportCall::Names(1))),
        ("rpmo", Call::Leader(LeaderCall { silent: NodeId(9) })),
        ("rpmo", Call::Position(PositionCall { everywhere: false, deadline, epoch })),
        (
            "rpmo",
            Call::ReplicaRead(ReplicaReadCall { operations: reads(), after: Slot(0), settled: true, deadline, epoch }),
        ),
        ("rpmo", command(CommandKind::Transaction, to_vec(&transaction(1, reads())))),
        ("pm", Call::Cancel(id)),
        ("pm", command(CommandKind::Transfers, to_vec(&vec![transfer(2, 1, 2, 1)]))),
        ("pm", command(CommandKind::TransfersAtOnce, to_vec(&vec![transfer(3, 1, 2, 1)]))),
        ("pm", command(CommandKind::TransfersAcross, to_vec(&vec![transfer(4, 1, 1001, 1)]))),
        ("pm", command(CommandKind::Transaction, to_vec(&paying(5, 2)))),
        ("pm", command(CommandKind::TransactionsAtOnce, to_vec(&vec![paying(6, 2)]))),
        ("pm", command(CommandKind::TransactionAcross, to_vec(&paying(7, 1001)))),
        ("pm", command(CommandKind::TransactionsAcrossAtOnce, to_vec(&vec![paying(11, 1001)]))),
        ("pm", write(Level::Any)),
        ("pm", write(Level::All)),
        ("m", command(CommandKind::CreateAccounts, to_vec(&vec![NewAccount::default()]))),
        ("m", command(CommandKind::Transaction, to_vec(&transaction(10, vec![Operation::Close(AccountId(3))])))),
    ];
    let of_operators = [
        OperatorCall::Log(PageCall { from: 0, limit: 1 }),
        OperatorCall::Totals(NoArguments {}),
        OperatorCall::LeaderStatus(NoArguments {}),
        OperatorCall::LeaderHandover(LeaderHandoverCall { target: None }),
        OperatorCall::ReplaceDisk(ReplaceDiskCall { node: N1 }),
        OperatorCall::Faults(Default::default()),
    ];
    calls.extend(of_operators.map(|call| ("o", Call::Operator(call))));
    assert!(
        Call::KINDS.iter().all(|(kind, _)| calls.iter().any(|(_, call)| call.kind() == *kind)),
        "a call is missing"
    );
    calls
}

#[test]
fn each_role_may_make_exactly_its_own_calls() {
    let users = UserRole::DATA_ROLES.map(|role| format!("{role} --role {role}"));
    let cluster = start_cluster("roles", &users.each_ref().map(String::as_str));
    let mut denied = 0;
    for role in ["reader", "operator", "poster", "manager"] {
        let mut line = cluster.raw_client_as(role, N1);
        for (allowed, call) in calls() {
            let response = line.call(1, call.clone());
            assert_eq!(response.has_denial(), !allowed.contains(&role[..1]), "{role}: {call:?}: {response:?}");
            denied += u64::from(response.has_denial());
        }
    }
    assert_eq!(cluster.counter(N1, "requests_denied"), denied);
    let log = cluster.log(N1);
    assert!(log.lines().any(|line| line.contains("denied a request") && line.contains("reader")), "{log}");
    let changes = log.lines().filter(|line| line.contains("changes the cluster"));
    // The owner has added the users.
    assert_eq!(changes.filter(|line| !line.contains(r#"user="owner" group=g0 call="SetAccess""#)).count(), 3, "{log}");
}

#[test]
fn a_user_of_another_ledger_and_a_reader_can_neither_move_money_nor_use_up_ids() {
    let cluster = start_cluster(
        "ledgers",
        &[
            "mallory --role manager --ledgers 2 --names all",
            "reader --role reader",
            "alice --role poster --ledgers 1 --names all",
        ],
    );
    let [mallory, reader, alice] = ["mallory", "reader", "alice"].map(|user| cluster.client_as(user));
    let [here, there] = SECOND_LEDGER;
    let in_second = |id, debit, credit| Transfer { ledger: 2, ..transfer(id, debit, credit, 1) };
    let read = |account| Operation::Read(AccountId(account));
    let honest = transfer(7, 1, 1001, 1);
    cluster.block_on(async {
        for stolen in
            [honest, transfer(7, 1, 2, 1), in_second(7, 1, here), in_second(7, 1, there), in_second(7, here, 1001)]
        {
            for client in [&mallory, &reader] {
                assert_eq!(client.transfer(stolen, None).await.status, Status::Denied, "{stolen:?}");
                assert_eq!(
                    client.hold(PlaceHold { transfer: stolen, timeout: None }, None).await.status,
                    Status::Denied
                );
            }
        }
        for operations in [vec![read(here), read(1001)], vec![read(here), Operation::Close(AccountId(1001))]] {
            assert_eq!(mallory.transact(&transaction(7, operations), None).await.status, Status::Denied);
        }
        assert_eq!(mallory.read(AccountId(1), None).await.account, Err(Status::Denied));
        assert_eq!(mallory.lookup(TxnId::from(&honest), None).await, Err(LookupError::Denied));
        assert_eq!(mallory.settle(TxnId::from(&honest), None).await.status, Status::Denied);
        assert_eq!(reader.transact(&transaction(7, vec![read(1), read(1001)]), None).await.status, Status::Committed);

        let paid = alice.transfer(honest, None).await;
        assert_eq!((paid.status, paid.replayed), (Status::Committed, false), "the id is still unused");
        let mixed = mallory.transfers(&[in_second(8, here, there), honest, in_second(9, there, here)], None).await;
        assert_eq!(
            mixed.iter().map(|answer| answer.status).collect::<Vec<_>>(),
            [Status::Committed, Status::Denied, Status::Committed]
        );
        assert_eq!(mallory.find(honest.id, None).await, Ok(Vec::new()));

        // Repeating another user's transaction must not return its replies.
        let peeking = transaction(10, vec![Operation::Open(AccountId(here)), read(1001)]);
        assert_eq!(cluster.client.transact(&peeking, None).await.status, Status::Committed);
        assert_eq!(mallory.transact(&peeking, None).await.status, Status::Denied);
        let call = OperatorCall::Totals(NoArguments {});
        assert!(mallory.operator(N1, GroupId(1), call, crate::support::TIMEOUT).await.is_err());
    });
    cluster.edit_access(|text| text.replace("[1]", "[3]"));
    assert_eq!(
        cluster.block_on(alice.transfer(honest, None)).status,
        Status::Denied,
        "open connections lose rights, too"
    );
}

#[track_caller]
fn assert_says(output: &Output, status: i32, part: &str) {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    assert!(output.status.code() == Some(status) && text.contains(part), "no `{part}` or {status} in {output:?}");
}

#[test]
fn the_command_line_says_which_right_is_missing_and_who_moved_money_or_accounts() {
    let mut cluster = start_cluster(
        "who",
        &["payments --role poster --ledgers 1 --names all --keys orders --max-amount 2", "ops --role operator"],
    );
    cluster.scratch.file("pay.csv", "from,to,amount\n3,1003,1\n");
    cluster.scratch.file("price.json", r#"{"id": "p", "writes": [{"key": "prices/1", "delete": true}]}"#);
    for line in ["ledger define one --number 1 --scale 0", "ledger define two --number 2 --scale 0"] {
        cluster.run_cli(0, line);
    }
    let of_payments = [
        (
            "access whoami --output json",
            0,
            r#"{"user":"payments","roles":["poster"],"permissions":["read","write","pay","refund","issue"],"ledgers":[1],"keys":["orders"]"#,
        ),
        ("transfer 1 1001 1", 0, "committed"),
        ("pay ~2 ~1002 1 --ledger one --hold forever --name held", 0, "committed"),
        ("access whoami", 0, "at most 2 smallest units"),
        ("transfer 1 2 3", 1, "payments may not move 3 at once: its max_amount is 2"),
        ("transfer 1 1001 3", 1, "its max_amount is 2"),
        ("pay ~1 ~1001 3 --ledger one --hold 1h --name large", 1, "max_amount"),
        ("transfer 100099 1 1", 1, "the paying account 100099 does not exist"),
        ("transfer 100001 1 1", 1, "may not use one of these accounts"),
        ("kv put orders/1 paid", 0, "committed"),
        ("run pay.csv", 0, "audit: skipped"),
        ("pay ~100001 ~200001 1 --ledger two --name other", 1, "may read no ledger named two"),
        ("kv put prices/1 0", 1, "payments may not write keys of `prices`"),
        ("kv get prices/1", 1, "denied"),
        ("txn run price.json", 1, "payments may not write keys of `prices`"),
        ("kv del prices/1", 1, "payments may not write keys of `prices`"),
        ("kv get prices/1 --level any", 1, "denied"),
        ("balance 100001", 1, "may not read account 100001"),
        ("account statement ~100001 --ledger 2", 1, "denied"),
        ("account create 100002", 1, "lacks the permission `open`"),
        ("status", 1, "it needs the permission operate"),
        ("cluster events", 1, "it needs the permission operate"),
    ];
    for (command, status, part) in of_payments {
        assert_says(&cluster.cli_as("payments", &command.split(' ').collect::<Vec<_>>()), status, part);
    }
    cluster.restart(N1);
    let of_ops = [
        ("transfer 1 2 1", 1, "ops lacks the permission `pay`"),
        ("log committed g2 --output json", 0, r#""by":"payments""#),
        ("txn show held --output json", 0, r#""by":"payments""#),
        ("log committed g1 --output json", 0, r#""by":"payments""#),
        ("log g2", 0, "Start> by payments"),
        ("cluster audit", 0, "clean"),
        ("account move 1001 g1 --timeout 30s", 0, "1 account moved"),
        ("cluster events --output json", 0, r#""by":"ops""#),
    ];
    for (command, status, part) in of_ops {
        assert_says(&cluster.cli_as("ops", &command.split(' ').collect::<Vec<_>>()), status, part);
    }
}
