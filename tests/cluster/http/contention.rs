//! Payments that wait at a busy account.

use drachma_protocol::ids::{AccountId, GroupId, NodeId};
use drachma_protocol::model::{AccountName, TxnName};
use serde_json::json;

use super::THREADS;
use super::api::{Api, Reply, one};
use crate::support::{TestCluster, text, wait_until};

/// Each group has one node, which can be stopped alone.
const CONFIGURATION: &str = r#"
node = [{ id = "n1" }, { id = "n2" }, { id = "n3" }]
group = [{ id = "g1", nodes = ["n1"] }, { id = "g2", nodes = ["n2"] }, { id = "g3", nodes = ["n3"] }]
"#;

#[test]
fn a_queue_is_visible_and_its_payments_commit_when_it_ends() {
    let mut cluster = TestCluster::with_http("http-contention", &format!("{CONFIGURATION}{THREADS}"));
    let map = cluster.client.map().map;
    let in_group = |group, prefix: &str, account: &dyn Fn(&str) -> AccountId| {
        let mut names = (0..).map(|number| format!("{prefix}-{number}"));
        names.find(|name| map.owner_of(account(name)) == Some(GroupId(group))).unwrap()
    };
    let account_in = |group, prefix| in_group(group, prefix, &|name| name.parse::<AccountName>().unwrap().account(978));
    let name_in = |group, prefix| in_group(group, prefix, &|name| name.parse::<TxnName>().unwrap().txn(&map).first);
    let (payer, neighbour, stranger) = (account_in(1, "payer"), account_in(1, "shop"), account_in(3, "shop"));

    let api = Api::new(&cluster);
    api.put("/v1/ledgers/EUR", json!({"number": 978, "scale": 2})).assert_status(201);
    api.put("/v1/ledgers/EUR/accounts/bank", json!({"rule": "none"})).assert_status(201);
    api.open(&[(&payer, "10.00"), (&neighbour, "0.00"), (&stranger, "0.00")]);
    let send = |name: &str, body: String| api.with("Idempotency-Key", name).send("POST", "/v1/transactions", body);

    // Otherwise a vote on one of the transactions above would pass for that on the blocker.
    wait_until("nothing is in doubt", || cluster.in_doubt(NodeId(1), GroupId(1)).is_some_and(|page| page.total == 0));

    // All of the payer's money is in doubt: g3 does not vote, and then the home is gone before it gives up.
    cluster.local.pause(NodeId(3)).unwrap();
    let blocker = name_in(2, "blocker");
    let _unanswered = send(&blocker, one(&payer, &stranger, "10.00").to_string());
    wait_until("g1 votes", || cluster.in_doubt(NodeId(1), GroupId(1)).is_some_and(|page| page.total > 0));
    cluster.local.kill_all(&[NodeId(2), NodeId(3)]).unwrap();

    let small = one(&payer, &neighbour, "1.00");
    let patient = [name_in(1, "first"), name_in(1, "second")];
    let waiting = patient.each_ref().map(|name| send(name, small.to_string()));
    // The ledger's name may be in a group that is down.
    let remark = format!("contended: account {payer} in ledger ");
    wait_until("status shows the queue", || text(&cluster.cli(&["status"]).stdout).contains(&remark));

    // On a busy machine, the deadline may pass before the group's answer arrives.
    let hasty = name_in(1, "hasty");
    let says_why = |reply: Reply| reply.text.contains(&format!("kept account {payer} busy"));
    wait_until("a payment says what it waited for", || {
        says_why(api.with("Prefer", "wait=2").pay(&hasty, &small).assert_problem(503, "unavailable"))
    });

    // The blocker can no longer commit once it is cancelled, and g3 is still down.
    cluster.start_node(NodeId(2));
    wait_until("the blocker is cancelled", || api.cancel(&blocker).status != 503);
    drop(waiting);
    for name in patient.iter().chain([&hasty]) {
        wait_until("the payment commits", || api.pay(name, &small).status == 201);
    }
    assert_eq!(api.balance(&payer), "7.00");
}
