//! Ends the recorded cluster with a bundle and two transactions in doubt, and a move in progress.
//!
//! n3 and then n1 die at failpoints, so g4, g1 and g2 lose their majorities at known steps. g3 has its only replica on
//! n2. It continues, and takes a snapshot with its side of all four; the other sides stay in the logs.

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
const IN_G4: ShardId = ShardId(5);

/// Creates an account in JPY, and returns its name, which begins with `stem`.
fn open_in(cluster: &TestCluster, api: &Api, shard: ShardId, stem: &str, rule: &str) -> String {
    let map = cluster.local.settings().shard_map();
    let is_there = |name: &String| map.shard_of(name.parse::<AccountName>().unwrap().account(YEN)) == Some(shard);
    let name = (0..1000).map(|number| format!("{stem}-{number}")).find(is_there).unwrap();
    api.put(&format!("/v1/ledgers/JPY/accounts/{name}"), json!({"rule": rule})).assert_status(201);
    name
}

/// A request that the stop interrupts.
struct Interrupted {
    request: RecordedStep,
    /// The steps for after the next start.
    checks: Vec<RecordedStep>,
}

impl Interrupted {
    /// A request that has committed, and so must have these effects without a retry, and no others after one.
    fn committed(request: RecordedStep, effects: &[RecordedStep]) -> Interrupted {
        let checks = effects.iter().chain([&request]).chain(effects).cloned().collect();
        Interrupted { request, checks }
    }
}

fn account(name: &str) -> RecordedStep {
    RecordedStep::new(200, format!("GET /v1/ledgers/JPY/accounts/{name}"))
}

/// The plain payment that g4 commits in a bundle, without telling g3.
fn bundled(cluster: &TestCluster, api: &Api) -> Interrupted {
    let payer = open_in(cluster, api, IN_G4, "plain", "none");
    let payee = open_in(cluster, api, IN_G3, "plain", "no_overdraft");
    let payment = command(0, format!("pay {payer} {payee} 40 --ledger JPY --name bundled@{YEN}:{payer}"));
    let effects = [account(&payer).gives(json!({"balance": "-40"})), account(&payee).gives(json!({"balance": "40"}))];
    Interrupted::committed(payment, &effects)
}

/// The payment that g1 commits without telling g3.
fn decided(cluster: &TestCluster, api: &Api) -> Interrupted {
    let payer = open_in(cluster, api, IN_G1, "party", "none");
    let payee = open_in(cluster, api, IN_G3, "party", "no_overdraft");
    let name = format!("decided@{YEN}:{payer}");
    let key = key_in(cluster, IN_G3, "decided");
    let payment = command(0, "txn decided.txn").with(format!(
        "name = '{name}'\nledger = 'JPY'\n\
         [[operations]]\ntransfer = {{ debit = '{payer}', credit = '{payee}', amount = '70' }}\n\
         [[operations]]\nupdate = {{ account = '{payee}', frozen = 'debits', overdraft_limit = '9' }}\n\
         [[operations]]\nadd = {{ key = '{key}', number = 1 }}\n"
    ));
    let effects = [
        RecordedStep::new(200, format!("GET /v1/transactions/{name}")).gives(json!({"outcome": "committed"})),
        account(&payer).gives(json!({"balance": "-70"})),
        account(&payee).gives(json!({"balance": "70", "frozen": "debits", "overdraft_limit": "9"})),
        command(0, format!("kv get {key}")).gives(json!([{"value": "1"}])),
    ];
    Interrupted::committed(payment, &effects)
}

/// The transaction that g3 begins while g1 is down. Its attempt may commit or abort, so its checks begin with a retry.
fn undecided(cluster: &TestCluster) -> Interrupted {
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
    Interrupted { request: transaction, checks }
}

/// Sends a request, and lets its coordinator's node die just before it sends the decision.
fn kill_before_decision(cluster: &mut TestCluster, node: NodeId, request: &RecordedStep) {
    let trap = Some(Failpoint { step: FailpointStep::Resolve, before: true, pause: false });
    cluster.ask(node, 0, OperatorCall::Faults(FaultsCall { trap, ..FaultsCall::default() }));
    let _client = request.begin(cluster);
    wait_until("the node reaches the failpoint", || cluster.local.exit_status(node).is_some());
    assert!(cluster.log(node).contains("reached a failpoint"), "{}", cluster.log(node));
}

/// Stops all nodes. Returns the checks for after their next start.
pub(super) fn stop_halfway(cluster: &mut TestCluster, api: &Api) -> Vec<RecordedStep> {
    let bundled = bundled(cluster, api);
    let decided = decided(cluster, api);
    let undecided = undecided(cluster);
    // A failpoint only sees messages that leave their node, and n3 must not take a leadership with it.
    for line in ["leader move g1 n1", "leader move g2 n1"] {
        cluster.run_cli(0, line);
    }
    // Otherwise an earlier decision could reach the failpoint.
    cluster.quiescent_state();
    // At this rate the ballast takes minutes, also after the next start.
    cluster.run_cli(0, &format!("{MOVE} --rate 1KiB --detach"));
    wait_until("g3 has a part of the shard", || copied_bytes(cluster).is_some_and(|bytes| bytes > 0));
    kill_before_decision(cluster, N3, &bundled.request);
    kill_before_decision(cluster, N1, &decided.request);
    assert_eq!(cluster.totals(N2, G3).in_doubt, 2, "g3 waits for both decisions");

    let transaction = raw_transaction(0x302, undecided.request.file().unwrap());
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
    assert!(totals.in_doubt >= 2 && totals.coordinated > 0, "the attempt has timed out; try again on an idle machine");
    [bundled.checks, decided.checks, undecided.checks].concat()
}
