//! Holds with ids, and chains, which only the Rust client sends.

use drachma_client::{Level, LevelError, Operation, Status, Transaction};
use drachma_protocol::model::Reason;

use crate::support::raw::{capture, hold, release, single_transaction};
use crate::support::{TIMEOUT, TestCluster, transfer};

fn pay(id: u128, debit: u128, credit: u128, amount: u128) -> Operation {
    Operation::Transfer(transfer(id, debit, credit, amount))
}

#[test]
fn holds_and_chains_span_groups_and_outlast_a_leader() {
    let mut cluster = TestCluster::by_range("holds_and_chains_span_groups_and_outlast_a_leader");
    let send = |cluster: &TestCluster, chain| {
        cluster.block_on(cluster.client.transact(&Transaction::of_chain(chain), Some(TIMEOUT))).status
    };
    let first = transfer(1, 1001, 3001, 5);
    cluster.must_commit(hold(first));
    cluster.must_commit(capture(2, first, Some(3)));
    assert_eq!(cluster.submit(release(3, first)), Status::Rejected(Reason::PendingAlreadyPosted));

    assert_eq!(send(&cluster, vec![pay(4, 1002, 3002, 4), pay(5, 3002, 6002, 12)]), Status::Committed);
    let too_much = vec![pay(6, 1003, 3003, 1), pay(7, 3003, 6003, 100)];
    assert_eq!(send(&cluster, too_much), Status::Rejected(Reason::ExceedsCredits));

    let second = transfer(8, 1004, 6004, 2);
    cluster.must_commit(hold(second));
    let leader = cluster.leader(1);
    cluster.local.kill(leader).unwrap();
    assert_eq!(send(&cluster, vec![pay(9, 1004, 1005, 1), release(10, second)]), Status::Committed);
    cluster.start_all();
    assert_eq!(cluster.columns("balance 1003 1004 3001", &["number", "balance"]), "1003 10, 1004 9, 3001 13");
    cluster.assert_cli(0, "cluster audit", "clean");
}

#[test]
fn holds_and_chains_support_consistency_levels() {
    let cluster = TestCluster::small("holds_and_chains_support_consistency_levels");
    let session = cluster.client.session();
    let send = |transaction, level| cluster.block_on(session.transact(&transaction, level, Some(TIMEOUT)));
    let held = transfer(1, 1, 2, 1);
    for (operation, level) in [(hold(held), Level::All), (release(2, held), Level::Session)] {
        let done = send(single_transaction(operation), level).unwrap();
        assert!(done.answer.status == Status::Committed && done.level_met, "{level}");
    }
    let chain = |last| Transaction::of_chain(vec![pay(3, 1, 2, 1), pay(4, 2, last, 1)]);
    assert!(matches!(send(chain(1001), Level::Any), Err(LevelError::SeveralGroups)));
    assert_eq!(send(chain(3), Level::Any).unwrap().answer.status, Status::Accepted);
    assert_eq!(send(chain(3), Level::Linearizable).unwrap().answer.status, Status::Committed);
}
