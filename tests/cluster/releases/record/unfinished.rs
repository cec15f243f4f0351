//! Ends the recorded cluster with two transactions in doubt and a move in progress.
//!
//! n3 stops, and n1 dies at a failpoint, so g1 and g2 lose their majorities at a known step. g3 has its only replica on
//! n2. It continues, and takes a snapshot with its side of both transactions and of the move; the other sides stay in
//! the logs.

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::faults::{Failpoint, FailpointStep, FaultsCall};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::model::AccountName;
use serde_json::json;

use super::{YEN, fill_log, key_in, slots};
use crate::http::api::Api;
use crate::releases::old_commands::raw_transaction;
use crate::releases::step::{RecordedStep, command};
use crate::releases::{MOVE, copied_bytes};
use crate::support::{TestCluster, wait_until};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const G3: GroupId = GroupId(3);
/// These shards never move.
const IN_G1: ShardId = ShardId(1);
const IN_G3: ShardId = ShardId(4);

/// Creates an account in JPY, and returns its name.
fn open_in(cluster: &TestCluster, api: &Api, shard: ShardId, rule: &str) -> String {
    let map = cluster.local.settings().shard_map();
    let is_there = |name: &String| map.shard_of(name.parse::<AccountName>().unwrap().account(YEN)) == Some(shard);
    let name = (0..1000).map(|number| format!("party-{number}")).find(is_there).unwrap();
    api.put(&format!("/v1/ledgers/JPY/accounts/{name}"), json!({"rule": rule})).assert_status(201);
    name
}

/// The payment that g1 commits without telling g3, and the checks that it takes effect there without a retry, and only
/// once.
fn decided(cluster: &TestCluster, api: &Api) -> (RecordedStep, Vec<RecordedStep>) {
    let payer = open_in(cluster, api, IN_G1, "none");
    let payee = open_in(cluster, api, IN_G3, "no_overdraft");
    let name = format!("decided@{YEN}:{payer}");
    let key = key_in(cluster, IN_G3, "decided");
    let payment = command(0, "txn decided.txn").with(format!(
        "name = '{name}'\nledger = 'JPY'\n\
         [[operations]]\ntransfer = {{ debit = '{payer}', credit = '{payee}', amount = '70' }}\n\
         [[operations]]\nupdate = {{ account = '{payee}', frozen = 'debits', overdraft_limit = '9' }}\n\
         [[operations]]\nadd = {{ key = '{key}', number = 1 }}\n"
    ));
    let account = |name: &str| RecordedStep::new(200, format!("GET /v1/ledgers/JPY/accounts/{name}"));
    let effects = [
        RecordedStep::new(200, format!("GET /v1/transactions/{name}")).gives(json!({"outcome": "committed"})),
        account(&payer).gives(json!({"balance": "-70"})),
        account(&payee).gives(json!({"balance": "70", "frozen": "debits", "overdraft_limit": "9"})),
        command(0, format!("kv get {key}")).gives(json!([{"value": "1"}])),
    ];
    let checks = effects.iter().chain([&payment]).chain(&effects).cloned().collect();
    (payment, checks)
}

/// The transaction that g3 begins while g1 is down, and its checks. Its attempt may commit or abort, so they begin with
/// a retry.
fn undecided(cluster: &TestCluster) -> (RecordedStep, Vec<RecordedStep>) {
    // 41 is in g3, and 39 in a shard that has moved to g1.
    cluster.run_cli(0, "account create ~41 ~39 --ledger JPY --rule none --no-history");
    let key = key_in(cluster, IN_G3, "undecided");
    let transaction = command(0, "txn undecided.txn --id 302").with(format!(
        "[[operations]]\ntransfer = {{ debit = 41, credit = 39, amount = 30, ledger = {YEN} }}\n\
         [[operations]]\nadd = {{ key = '{key}', number = 1 }}\n"
    ));
    let checks = vec![
        transaction.clone(),
        command(0, "balance 41").gives(json!([{"balance": "-30"}])),
        command(0, "balance 39").gives(json!([{"balance": "30"}])),
        command(0, format!("kv get {key}")).gives(json!([{"value": "1"}])),
    ];
    (transaction, checks)
}

/// Stops all nodes. Returns the checks for after their next start.
pub(super) fn stop_halfway(cluster: &mut TestCluster, api: &Api) -> Vec<RecordedStep> {
    let (decided, first) = decided(cluster, api);
    let (undecided, second) = undecided(cluster);
    // A failpoint only sees messages that leave their node, and n3 must not take a leadership with it.
    for line in ["leader move g1 n1", "leader move g2 n1"] {
        cluster.run_cli(0, line);
    }
    // Otherwise an earlier decision could reach the failpoint.
    cluster.quiescent_state();
    // At this rate the ballast takes minutes, also after the next start.
    cluster.run_cli(0, &format!("{MOVE} --rate 1KiB --detach"));
    wait_until("g3 has a part of the shard", || copied_bytes(cluster).is_some_and(|bytes| bytes > 0));
    cluster.local.stop(&[N3]).unwrap();

    let trap = Some(Failpoint { step: FailpointStep::Resolve, before: true, pause: false });
    cluster.ask(N1, 0, OperatorCall::Faults(FaultsCall { trap, ..FaultsCall::default() }));
    let client = decided.begin(cluster);
    wait_until("n1 reaches the failpoint", || cluster.local.exit_status(N1).is_some());
    drop(client);
    assert!(cluster.log(N1).contains("reached a failpoint"), "{}", cluster.log(N1));
    assert_eq!(cluster.totals(N2, G3).in_doubt, 1, "g3 waits for the decision");

    let transaction = raw_transaction(0x302, undecided.file().unwrap());
    let client = cluster.client.clone();
    // It makes progress whenever the test cluster waits for a node.
    cluster.runtime.spawn(async move { client.transact(&transaction, None).await });
    wait_until("g3 has begun its transaction", || cluster.totals(N2, G3).coordinated > 0);
    let begun = cluster.totals(N2, G3).applied.0;
    wait_until("g3 has a snapshot of all this", || {
        fill_log(cluster, IN_G3);
        slots(cluster, N2, G3, "snapshot").iter().any(|slot| *slot >= begun)
    });
    let totals = cluster.totals(N2, G3);
    cluster.local.kill(N2).unwrap();
    assert!(totals.in_doubt > 0 && totals.coordinated > 0, "the attempt has timed out; try again on an idle machine");
    first.into_iter().chain(second).collect()
}
