//! Plans and applies moves of accounts: under load, with failures, and with bad plans.

use std::ops::RangeInclusive;

use drachma_client::books::{Books, Cancellation};
use drachma_client::{Client, Level, SessionToken, Status};
use drachma_config::Settings;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId, TxnId};
use drachma_protocol::message::operator::{MovePhase, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{
    CaptureHold, ListCursor, Operation, Outcome, PendingState, PlaceHold, Reason, RecordReply, Reply, Transaction,
    Transfer, TxnName,
};
use serde_json::Value;
use tokio::task::JoinSet;

use super::moves::page;
use super::shell::{expect_exit, objects, run_with_input};
use crate::support::load::{Load, LoadPlan, assert_no_errors, outcomes};
use crate::support::raw::{capture, hold, with_code};
use crate::support::{TIMEOUT, TestCluster, text, transfer, wait_until};

const G1: GroupId = GroupId(1);
/// With this many transfers, an account takes minutes to move at 1 KiB/s.
const LONG_HISTORY: u128 = 6000;

impl TestCluster {
    /// Writes a file where commands find it.
    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::write(self.scratch.0.join(name), text).unwrap();
    }

    /// Gives accounts 1 and 2 a long history, and leaves their balances as they are.
    fn lengthen_history(&self) -> Vec<(Transfer, Status)> {
        let transfers: Vec<Transfer> = (1..=LONG_HISTORY).map(|id| transfer(id, 2 - id % 2, 1 + id % 2, 1)).collect();
        let answers = self.block_on(self.client.transfers(&transfers, None));
        assert!(answers.iter().all(|answer| answer.status == Status::Committed));
        transfers.into_iter().map(|transfer| (transfer, Status::Committed)).collect()
    }

    /// Waits until a move of accounts out of g1 is in this phase.
    fn await_accounts(&mut self, phase: MovePhase) {
        wait_until(&format!("a move of accounts in phase {phase:?}"), || {
            let leader = self.await_leader(G1, None);
            let found = self.try_ask(leader, G1, OperatorCall::Moves(NoArguments {}));
            matches!(
                found,
                Some(OperatorAnswer::Moves(page)) if page.accounts.iter().any(|moving| moving.progress.phase == phase)
            )
        });
    }

    /// The result of a command in JSON: the skipped accounts with their reasons, and the summary.
    fn skips(&self, status: i32, line: &str) -> (Vec<String>, Value) {
        let output = self.run_cli(status, &format!("{line} --output json"));
        let mut rows = objects(&output.lines().filter(|line| line.starts_with('{')).collect::<Vec<_>>().join("\n"));
        let summary = rows.pop().unwrap();
        (rows.iter().map(|row| format!("{} {}", row["account"], row["skipped"]).replace('"', "")).collect(), summary)
    }
}

/// Lines of a plan that move these accounts. `groups` is the old group and the new one, such as `g1 g2`.
fn plan_lines(accounts: RangeInclusive<u128>, groups: &str) -> String {
    accounts.map(|account| format!("{account} {groups}\n")).collect()
}

/// What clients have obtained before account 1 moves. Its balance is 9, of which 3 are held for the library, and 1 for
/// the command line.
struct StateBeforeMove {
    token: SessionToken,
    cursor: Option<ListCursor>,
    /// Clients with a stale map, each of which must discover the move by itself.
    clients: [Client; 7],
    /// The cursor that the command line has printed. Its session token is in the file `session`.
    printed: String,
}

impl StateBeforeMove {
    fn paid() -> Transfer {
        transfer(10_001, 1, 2000, 1)
    }

    fn cancelled_transfer() -> Transfer {
        transfer(10_002, 1, 2000, 1)
    }

    fn held() -> Transfer {
        transfer(10_003, 1, 2000, 3)
    }

    fn second_hold() -> Transfer {
        transfer(0xa000, 1, 2000, 1)
    }

    fn take(cluster: &TestCluster) -> StateBeforeMove {
        let session = cluster.client.session();
        assert_eq!(
            cluster.block_on(session.transfer(StateBeforeMove::paid(), Level::Session, None)).unwrap().answer.status,
            Status::Committed
        );
        let cancelled =
            cluster.block_on(cluster.client.cancel(TxnId::from(&StateBeforeMove::cancelled_transfer()), None));
        assert_eq!(cancelled, Ok(Outcome::Rejected(Reason::Cancelled)));
        assert_eq!(
            cluster
                .block_on(cluster.client.hold(PlaceHold { transfer: StateBeforeMove::held(), timeout: None }, None))
                .status,
            Status::Committed
        );
        cluster.must_commit(hold(StateBeforeMove::second_hold()));
        let clients = std::array::from_fn(|first| cluster.connect(first, Some(TIMEOUT)));
        cluster.assert_cli(0, "balance 1 --session session", "9");
        let listed = cluster.run_cli(0, "account statement ~1 --ledger 1 --limit 2");
        let printed = listed.split_once("--from ").unwrap().1.trim().to_owned();
        StateBeforeMove { token: session.token(), cursor: page(cluster, &cluster.client, None, 2).1, clients, printed }
    }

    /// Checks that all of it is still right. Returns the transfers that it has committed.
    fn check(self, cluster: &TestCluster) -> [Transfer; 3] {
        let StateBeforeMove { token, cursor, clients, printed } = self;
        let resumed = clients[0].resume(token).unwrap();
        let account = || cluster.block_on(resumed.read(AccountId(1), Level::Session, None)).unwrap().0.unwrap();
        assert_eq!(account().balance().magnitude, 9);
        let again = cluster.block_on(clients[1].transfer(StateBeforeMove::paid(), None));
        assert_eq!((again.status, again.replayed), (Status::Committed, true));
        let late = cluster.block_on(
            clients[2].transfers(&[StateBeforeMove::cancelled_transfer(), transfer(10_004, 1, 2000, 7)], None),
        );
        assert_eq!([late[0].status, late[1].status], [Reason::Cancelled, Reason::ExceedsCredits].map(Status::Rejected));
        assert_eq!(page(cluster, &clients[3], cursor, 3).0, [3, 4, 5]);
        let Transfer { id: pending, debit, credit, .. } = StateBeforeMove::held();
        let states = || {
            cluster.block_on(clients[4].find(pending, None)).unwrap().iter().map(|row| row.state).collect::<Vec<_>>()
        };
        assert_eq!(states(), [Some(PendingState::Open)]);
        let post = CaptureHold { id: TransferId(10_005), pending, debit, credit, ..CaptureHold::default() };
        assert_eq!(cluster.block_on(clients[5].capture(post, None)).status, Status::Committed);
        assert_eq!(states(), [Some(PendingState::Posted)]);
        assert_eq!(
            cluster.block_on(clients[6].read(AccountId(1), None)).account.unwrap().unwrap().balance().magnitude,
            6
        );
        assert_eq!(clients[6].group_of(AccountId(1)), Some(GroupId(2)));

        assert_eq!(cluster.columns("balance 1 --session session", &["balance", "available"]), "6 5");
        let retry = format!("transfer 1 2000 1 --id {:x}", StateBeforeMove::paid().id.0);
        assert_eq!(cluster.columns(&retry, &["outcome", "replayed"]), "committed true");
        let entries = |options: &str| {
            let output = cluster.run_cli(0, &format!("account statement ~1 --ledger 1 {options} --output json"));
            serde_json::from_str::<Value>(&output).unwrap()["data"].as_array().unwrap().clone()
        };
        assert_eq!(entries(&format!("--limit 1 --from {printed}")), entries("--limit 3")[2..]);
        cluster.must_commit(capture(0xa001, StateBeforeMove::second_hold(), None));
        let posted = Transfer { id: TransferId(0xa001), ..StateBeforeMove::second_hold() };
        [StateBeforeMove::paid(), Transfer { id: post.id, ..StateBeforeMove::held() }, posted]
    }
}

#[test]
fn a_plan_is_applied_under_load_while_leaders_are_killed() {
    let mut cluster = TestCluster::by_range("a_plan_is_applied_under_load_while_leaders_are_killed");
    let mut sent = cluster.lengthen_history();
    let before = StateBeforeMove::take(&cluster);
    let load = Load::start(
        &mut cluster,
        LoadPlan { clients: 8, deadline: TIMEOUT, spare: Some(AccountId(1)), ..LoadPlan::default() },
    );
    cluster.write(
        "plan",
        plan_lines(1..=600, "g1 g2") + &plan_lines(3001..=3300, "g2 g3") + &plan_lines(6001..=6300, "g3 g1"),
    );
    load.wait_committed(300);

    // While a throttled move runs, the source, the target and the placement group each lose their leader.
    let slow = cluster.spawn("reshard apply plan --rate 1KiB --timeout 30s");
    for group in [G1, GroupId(2), GroupId(0)] {
        cluster.await_accounts(MovePhase::Copying);
        let leader = cluster.await_leader(group, None);
        cluster.local.kill(leader).unwrap();
        cluster.await_leader(group, Some(leader));
        load.wait_committed(100);
        cluster.start_node(leader);
    }
    cluster.run_cli(0, "reshard apply plan");
    let slow = slow.wait_with_output().unwrap();
    assert_eq!(expect_exit(&slow, 0).0, "1200 accounts moved\n", "{}", text(&slow.stderr));
    load.wait_committed(300);
    let answers = load.stop();
    assert_no_errors(&answers);

    sent.extend(outcomes(&answers));
    sent.extend(before.check(&cluster).map(|transfer| (transfer, Status::Committed)));
    cluster.verify(&sent);
    assert_eq!(cluster.columns("group list", &["group", "accounts"]), "g1 2700, g2 3300, g3 3000");
    assert_eq!(cluster.run_cli(0, "account list --ledger 1 --output json").lines().count(), 9000);
    let committed = sent.iter().filter(|(_, status)| *status == Status::Committed).count();
    assert_eq!(cluster.count_posted(with_code(1)), committed);
}

/// Three groups of one node, each with two shards of 100 accounts.
fn small_cluster(name: &str, limits: &str) -> TestCluster {
    let text = r#"
        node = [{ id = "n1" }, { id = "n2" }, { id = "n3" }]
        group = [{ id = "g1", nodes = ["n1"] }, { id = "g2", nodes = ["n2"] }, { id = "g3", nodes = ["n3"] }]
        cluster = { name = "small" }
        placement = { mode = "range", shards = 6 }
        data_set = { accounts = 600, initial_balance = 10000 }
    "#;
    TestCluster::start_with(name, Settings::parse(&format!("{text}limits = {{ {limits} }}"), "small").unwrap())
}

#[test]
fn after_a_run_the_shell_plans_and_applies_and_every_command_finds_the_accounts() {
    let cluster = small_cluster("after_a_run_the_shell_plans_and_applies_and_every_command_finds_the_accounts", "");
    // Nine circles, each with an account in every group.
    let circle = |n: u32| format!("{n},{0},1\n{0},{1},1\n{1},{n},1\n", n + 200, n + 400);
    cluster.write("pay.csv", (0..90).map(|round| circle(round % 9 + 1)).collect::<String>());
    let rows_across = |id: &str| {
        let rows = objects(
            &expect_exit(&cluster.cli(&["run", "pay.csv", "--run-id", id, "--deadline", "60s", "--output", "json"]), 0)
                .0,
        );
        rows.iter().filter(|row| row["groups"].as_array().is_some_and(|groups| groups.len() > 1)).count()
    };
    cluster.assert_cli(0, "reshard plan plan", "There are no transactions in that period");
    cluster.assert_cli(0, "reshard apply plan", "0 accounts moved");
    assert_eq!(rows_across("first"), 270);
    cluster.assert_cli(
        0,
        "reshard plan plan --from pay.csv",
        "100 % now, 0 % afterwards (on 270 transactions). plan has 18 moves.",
    );

    let (out, _) = expect_exit(
        &run_with_input(
            &cluster,
            &cluster.scratch,
            &[],
            b"reshard plan plan\nreshard apply plan\nreshard apply plan\n",
        ),
        0,
    );
    let planned = "Across groups: 100 % now, 0 % afterwards (on 90 later transactions). plan has 18 moves.";
    assert_eq!(out, format!("{planned}\n18 accounts moved\n0 accounts moved, 18 already in place\n"));
    assert_eq!(rows_across("second"), 0);
    assert_eq!(cluster.columns("reshard plan plan", &["moves", "sampled", "across_now"]), "0 540 0.0");

    cluster.run_cli(0, "account move 1,201,401 g3");
    assert_eq!(cluster.posted_at(1).len(), 40);
    cluster.assert_cli(0, "transfer 1 201 5 --id 7 --level all", "committed");
    cluster.assert_cli(0, "txn show --id 7 --account 1", "committed");
    cluster.assert_cli(0, "txn show --id 7", "committed");
    assert_eq!(cluster.columns("balance 1 201", &["number", "balance"]), "1 9995, 201 10005");
    cluster.assert_cli(0, "db n3", "10005");
    assert!(!cluster.run_cli(0, "db n2").contains("10005"));
    cluster.assert_cli(0, "log n3", "Update, 201, 10005>");
    cluster.assert_cli(0, "cluster audit", "clean");
    cluster.assert_cli(0, "group add g4 n1 --dry-run", "drachma reshard plan");
}

#[test]
fn a_payment_at_its_payers_home_replays_after_a_move_and_needs_no_other_group() {
    let mut cluster = small_cluster("a_payment_at_its_payers_home_replays_after_a_move_and_needs_no_other_group", "");
    let name = |number: u32| format!("order-{number}@~1").parse::<TxnName>().unwrap();
    let pay = |cluster: &TestCluster, client: &Client, number| {
        let operations = vec![Operation::Transfer(transfer(0, 1, 201, 1))];
        let payment = Transaction::new(TransferId(0), Vec::new(), operations).named(name(number));
        let answer = cluster.block_on(client.transact(&payment, Some(TIMEOUT)));
        (answer.status, answer.replayed)
    };
    assert_eq!(pay(&cluster, &cluster.client, 0), (Status::Committed, false));
    // Each has to find out about the move by itself.
    let [payer, reader, canceller] = [0, 1, 2].map(|first| cluster.connect(first, Some(TIMEOUT)));
    cluster.write("plan", "1 g1 g2\n");
    cluster.run_cli(0, "reshard apply plan");

    assert_eq!(pay(&cluster, &payer, 0), (Status::Committed, true));
    let read = cluster.block_on(reader.query(&[Operation::Record(name(0).txn(&reader.map().map))], None)).unwrap();
    assert!(matches!(&read[..], [Reply::Record(RecordReply::Found(stored, _))] if stored.name == name(0)), "{read:?}");
    let cancelled = cluster.block_on(Books::new(canceller).cancel(&name(0), None));
    assert!(matches!(cancelled, Ok(Cancellation::AlreadyCommitted)), "{cancelled:?}");

    let others = [NodeId(1), NodeId(3)];
    for node in &others {
        cluster.local.kill(*node).unwrap();
    }
    for number in 1..10 {
        assert_eq!(pay(&cluster, &payer, number), (Status::Committed, false));
    }
    for node in &others {
        cluster.start_node(*node);
    }
    assert_eq!(cluster.columns("balance 1 201", &["number", "balance"]), "1 9990, 201 10010");
    cluster.assert_cli(0, "cluster audit", "clean");
}

#[test]
fn lists_of_all_groups_and_the_audit_see_each_account_once_while_accounts_move() {
    let cluster = small_cluster("lists_of_all_groups_and_the_audit_see_each_account_once_while_accounts_move", "");
    let paid: Vec<Transfer> = (1..=200).map(|id| transfer(id, id, id + 200, 1)).collect();
    assert!(
        cluster.block_on(cluster.client.transfers(&paid, None)).iter().all(|answer| answer.status == Status::Committed)
    );
    let count = |line: &str| cluster.columns(line, &["ledger"]).split(", ").count();
    for groups in ["g1 g3", "g3 g2", "g2 g1"] {
        cluster.write("plan", plan_lines(1..=150, groups));
        let mut moving = cluster.spawn("reshard apply plan --timeout 30s");
        wait_until("the accounts have moved", || {
            let audit = cluster.spawn("cluster audit --timeout 30s");
            assert_eq!((count("account list --ledger 1"), cluster.count_posted(with_code(1))), (600, 200));
            expect_exit(&audit.wait_with_output().unwrap(), 0);
            moving.try_wait().unwrap().is_some()
        });
        assert_eq!(expect_exit(&moving.wait_with_output().unwrap(), 0).0, "150 accounts moved\n");
    }
}

#[test]
fn a_wrong_plan_is_refused_and_each_account_that_stays_is_named() {
    let cluster = small_cluster("a_wrong_plan_is_refused_and_each_account_that_stays_is_named", "accounts = 250");
    for (plan, error) in [
        ("1 g1 g2\n2 g1 2", "plan:2:6: expected the account's new group"),
        ("1 g1 g2\n1 g1 g3", "plan:2:1: account 1 is already in line 1"),
        ("1 g1 g2\n2 g1  g4", "plan:2:7: there is no group g4 with accounts; the groups are g1, g2, g3"),
        ("1 g1 g0", "plan:1:6: "),
        ("1 g1 g2 s6", "plan:1:9: there is no shard s6"),
        ("601 g1 g2", "plan:1:1: 601 is outside the configured ranges"),
    ] {
        cluster.write("plan", plan);
        cluster.assert_cli(2, "reshard apply plan", error);
    }
    cluster.write("pay.csv", "1,2,3\n4,five,6\n");
    cluster.assert_cli(2, "reshard plan pay.csv", "pay.csv exists, and is no valid plan");
    cluster.assert_cli(2, "reshard plan new --from pay.csv", "pay.csv:2:3: expected");
    cluster.assert_cli(2, "reshard apply none", "none");
    cluster.assert_cli(2, "account move 1 g4", "there is no group g4");

    // Give account 5 too many open holds to be moved.
    cluster.block_on(async {
        let send_hold = |id| {
            let client = cluster.client.clone();
            let transfer = transfer(id, 5, 6, 1);
            async move { client.hold(PlaceHold { transfer, timeout: None }, None).await.status }
        };
        assert!(
            (1..=2049)
                .map(send_hold)
                .collect::<JoinSet<_>>()
                .join_all()
                .await
                .iter()
                .all(|status| *status == Status::Committed)
        );
    });
    cluster.assert_cli(0, "account move 2 g3", "1 account moved");
    cluster.write("plan", "1 g1 g2\n2 g1 g2\n3 g1 g2 s0\n5 g1 g2\n201 g1 g2");
    cluster.assert_cli(0, "reshard apply plan --dry-run", "1 account would move, 1 already in place, 3 skipped");
    let (skips, summary) = cluster.skips(1, "reshard apply plan");
    assert_eq!(skips, ["2 elsewhere", "3 no_host", "5 too_many_holds"]);
    assert_eq!(summary.to_string(), r#"{"in_place":1,"moved":1,"skipped":3}"#);

    // With 100 more accounts, g2 would exceed its limit of 250.
    cluster.write("plan", plan_lines(101..=200, "g1 g2") + "10 g1 g3");
    let output = cluster.run_cli(1, "reshard apply plan");
    assert!(output.contains("g2 has no room for it") && output.contains("1 account moved, 100 skipped"), "{output}");
    assert_eq!(cluster.columns("group list", &["group", "accounts"]), "g1 197, g2 201, g3 202");
    cluster.assert_cli(0, "cluster audit", "clean");
}

#[test]
fn pausing_and_cancelling_all_moves_include_the_plans_that_wait() {
    let cluster = small_cluster("pausing_and_cancelling_all_moves_include_the_plans_that_wait", "");
    cluster.lengthen_history();
    cluster.assert_cli(0, "account move 1 g2 --rate 1KiB --detach", "1 account moving");
    cluster.assert_cli(0, "account move 3 g2 --detach", "continues after event 1");
    cluster.assert_cli(0, "reshard pause", "Event 2 is paused");
    cluster.assert_cli(0, "reshard cancel", "Event 2 is cancelled");
    assert_eq!(cluster.columns("group list", &["group", "accounts"]), "g1 200, g2 200, g3 200");
}

#[test]
fn applying_a_plan_can_be_paused_cancelled_and_repeated_and_needs_its_target() {
    let mut cluster = small_cluster("applying_a_plan_can_be_paused_cancelled_and_repeated_and_needs_its_target", "");
    cluster.lengthen_history();
    cluster.write("plan", "1 g1 g2");
    cluster.assert_cli(0, "reshard apply plan --rate 1KiB --detach", "1 account moving");
    cluster.assert_cli(0, "reshard pause", "paused");
    cluster.await_accounts(MovePhase::Paused);
    cluster.assert_cli(0, "status", "accounts to g2: paused");
    cluster.assert_cli(0, "transfer 1 3 1", "committed");
    cluster.assert_cli(1, "account move 1 g3 --direct", "it is in another move");
    let resumed = cluster.spawn("reshard apply plan --rate 1KiB --timeout 30s");
    cluster.await_accounts(MovePhase::Copying);
    cluster.assert_cli(0, "reshard cancel", "cancelled");
    let (out, _) = expect_exit(&resumed.wait_with_output().unwrap(), 1);
    assert!(out.contains("not_moved  cancelled by an operator"), "{out}");
    assert_eq!(cluster.columns("cluster events", &["kind", "state"]), "reshard failed");

    cluster.local.kill(NodeId(2)).unwrap();
    cluster.assert_cli(3, "reshard apply plan", "g2 has no leader");
    cluster.start_all();
    cluster.assert_cli(0, "reshard apply plan", "1 account moved");
    assert_eq!(cluster.columns("group list", &["group", "accounts"]), "g1 199, g2 201, g3 200");
    cluster.assert_cli(0, "cluster audit", "clean");
}
