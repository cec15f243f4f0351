//! Payments on three real nodes take effect exactly once, also across failures, moves and restores.
//!
//! Account 1 is in group g1, and account 1001 in g2. Each starts with 10.

use drachma_client::Status;
use drachma_protocol::ids::{AccountId, GroupId, NodeId};
use drachma_protocol::model::Transfer;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::support::{TIMEOUT, TestCluster, configuration, text, transfer, wait_until};
use crate::take_turn;

/// Two groups have three replicas each.
const REPLICAS: u64 = 6;

/// Pays 3 from account 1 to account 1001, and retries until the outcome is final.
fn pay(cluster: &TestCluster, id: u128) -> (Transfer, Status) {
    let transfer = transfer(id, 1, 1001, 3);
    let mut status = None;
    wait_until("the transfer has a final outcome", || {
        status = Some(cluster.block_on(cluster.client.transfer(transfer, Some(TIMEOUT))).status);
        status.is_some_and(|status| status.is_final())
    });
    (transfer, status.unwrap())
}

#[track_caller]
fn commit(cluster: &TestCluster, id: u128) -> (Transfer, Status) {
    let payment = pay(cluster, id);
    assert_eq!(payment.1, Status::Committed, "transfer {id}");
    payment
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn run(cluster: &TestCluster, line: &str) -> String {
    let arguments: Vec<&str> = line.split(' ').chain(["--timeout", "60s"]).collect();
    let output = cluster.cli(&arguments);
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stdout)
}

#[test]
fn transfers_across_groups_commit_until_the_funds_run_out() {
    let _turn = take_turn();
    let cluster = TestCluster::small("across-groups");
    let payments = [commit(&cluster, 1), commit(&cluster, 2), commit(&cluster, 3), pay(&cluster, 4)];
    assert!(matches!(payments[3].1, Status::Rejected(_)), "{payments:?}");
    cluster.verify_replicas(&payments, REPLICAS);
}

#[test]
fn a_group_serves_after_its_leader_is_killed() {
    let _turn = take_turn();
    let mut cluster = TestCluster::small("killed-leader");
    let before = commit(&cluster, 1);
    let leader = cluster.leader(1);
    cluster.local.kill_all(&[leader]).unwrap();
    commit(&cluster, 1);
    let after = commit(&cluster, 2);
    cluster.start_node(leader);
    cluster.verify_replicas(&[before, after], REPLICAS);
}

#[test]
fn a_committed_transfer_survives_a_crash_of_all_nodes() {
    let _turn = take_turn();
    let mut cluster = TestCluster::small("restart");
    let before = commit(&cluster, 1);
    cluster.local.kill_all(&cluster.nodes()).unwrap();
    cluster.start_all();
    let after = commit(&cluster, 2);
    cluster.verify_replicas(&[before, after], REPLICAS);
}

#[test]
fn a_shard_moves_with_its_balances_and_outcomes() {
    let _turn = take_turn();
    let cluster = TestCluster::small("shard-move");
    let before = commit(&cluster, 1);
    run(&cluster, "shard move s0 g2");
    wait_until("the map shows the move", || {
        let current = cluster.block_on(cluster.client.current_map(None)).unwrap();
        current.map.owner_of(AccountId(1)) == Some(GroupId(2))
    });
    commit(&cluster, 1);
    let after = commit(&cluster, 2);
    cluster.verify_replicas(&[before, after], REPLICAS);
}

#[test]
fn a_restored_backup_has_the_balances_and_answers_retries() {
    let _turn = take_turn();
    let mut original = TestCluster::small("backup");
    commit(&original, 1);
    run(&original, "backup copy --create");
    run(&original, "backup restore copy --prepare restored.toml");
    original.local.kill_all(&original.nodes()).unwrap();

    let settings = std::fs::read_to_string(original.scratch.path("restored.toml")).unwrap();
    let restored = TestCluster::restored("restored", &settings, &original.scratch.path("copy"));
    assert_eq!(run(&restored, "balance 1").trim(), "7");
    commit(&restored, 1);
    assert_eq!(run(&restored, "balance 1001").trim(), "13");
    run(&restored, "cluster audit");
}

/// Sends a request that must succeed to a node's HTTP API, and retries while its outcome is not final.
fn request(cluster: &TestCluster, node: NodeId, method: &Method, path: &str, body: &Value) -> Value {
    // Plain HTTP needs no root certificates, and the machine may have none.
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let mut answer = Value::Null;
    wait_until("the request has a final outcome", || {
        let request = client
            .request(method.clone(), cluster.http(node) + path)
            .bearer_auth(cluster.owner_token())
            .header("Content-Type", "application/json")
            .header("Idempotency-Key", "order-1")
            .body(body.to_string());
        let response = cluster.block_on(async { request.send().await }).unwrap();
        let status = response.status();
        answer = serde_json::from_slice(&cluster.block_on(response.bytes()).unwrap()).unwrap();
        let must_retry = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT].contains(&status);
        assert!(status.is_success() || must_retry, "{path}: {status} {answer}");
        !must_retry
    });
    answer
}

#[test]
fn a_payment_that_is_repeated_over_http_pays_once() {
    let _turn = take_turn();
    let cluster = TestCluster::with_http("http", &configuration(3, &[&[1, 2, 3], &[1, 2, 3]]));
    for (path, body) in [
        ("/v1/ledgers/EUR", json!({"number": 978, "scale": 2})),
        ("/v1/ledgers/EUR/accounts/bank", json!({"rule": "none"})),
        ("/v1/ledgers/EUR/accounts/alice", json!({})),
    ] {
        request(&cluster, NodeId(1), &Method::PUT, path, &body);
    }
    let payment = json!({"transfers": [{"ledger": "EUR", "from": "bank", "to": "alice", "amount": "20.00"}]});
    for node in cluster.nodes() {
        let receipt = request(&cluster, node, &Method::POST, "/v1/transactions", &payment);
        assert_eq!(receipt["outcome"], "committed", "{receipt}");
    }
    assert_eq!(run(&cluster, "balance alice --ledger EUR").trim(), "20.00");
}
