//! Transfers from one account to many others do not wait for each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use drachma_client::Status;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Transfer;
use tokio::task::JoinSet;

use crate::support::{TestCluster, env_number, transfer};

const CLIENTS: u64 = 64;

#[test]
fn many_clients_pay_out_of_one_account_and_none_waits() {
    let mut cluster = TestCluster::by_range("many_clients_pay_out_of_one_account_and_none_waits");
    let each = env_number("DRACHMA_PAYMENTS", 20);
    // Fund account 1 for all payments, by emptying other accounts, which have 10 each.
    let funding: Vec<Transfer> = (0..u128::from(CLIENTS * each / 10 + 1))
        .map(|n| transfer(cluster.rng.next_u128(), 101 + n * 5, 1, 10))
        .collect();
    let answers = cluster.block_on(cluster.client.transfers(&funding, None));
    assert!(answers.iter().all(|answer| answer.status == Status::Committed), "{answers:?}");
    let mut sent: Vec<_> = funding.iter().map(|transfer| (*transfer, Status::Committed)).collect();

    let leader = cluster.await_leader(GroupId(1), None);
    let client = cluster.client.clone();
    let done = Arc::new(AtomicBool::new(false));
    let watching = cluster.runtime.spawn({
        let done = Arc::clone(&done);
        async move {
            let mut max_waiting = 0;
            let mut max_in_doubt = 0;
            while !done.load(Ordering::SeqCst) {
                let call = OperatorCall::InDoubt(NoArguments {});
                let page = client.operator(leader, GroupId(1), call, crate::support::TIMEOUT).await;
                let Ok(OperatorAnswer::InDoubt(page)) = page else { panic!("{page:?}") };
                max_waiting = page.waiting.max(max_waiting);
                max_in_doubt = page.total.max(max_in_doubt);
            }
            (max_waiting, max_in_doubt)
        }
    });
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let client = cluster.client.clone();
        let mut rng = cluster.rng.fork();
        // In the two other groups.
        let credit = 3001 + number % 2 * 3000 + number;
        let paying = async move {
            let mut sent = Vec::new();
            for _ in 0..each {
                let paying = transfer(rng.next_u128(), 1, credit.into(), 1);
                sent.push((paying, client.transfer(paying, None).await.status));
            }
            sent
        };
        clients.spawn_on(paying, cluster.runtime.handle());
    }
    let paid = cluster.block_on(clients.join_all()).concat();
    done.store(true, Ordering::SeqCst);
    let (waiting, in_doubt) = cluster.block_on(watching).unwrap();
    println!("{} payments, at most {in_doubt} in doubt at once, {waiting} waiting", paid.len());
    assert!(paid.iter().all(|(_, status)| *status == Status::Committed), "{paid:?}");
    assert_eq!(waiting, 0, "what the account can pay is never queued");
    sent.extend(paid);
    cluster.verify(&sent);
}
