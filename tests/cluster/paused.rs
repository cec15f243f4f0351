//! A leader that is paused while another one is elected, and then resumes.

use drachma_client::Status;
use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId};
use drachma_protocol::message::client::{Call, ReadCall, RefusalReason, Response};
use drachma_protocol::message::operator::{LeaderPhase, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::time::Span;
use rustix::process::{Signal, kill_process};

use crate::support::load::{Load, LoadPlan, outcomes};
use crate::support::{RawConnection, Received, TIMEOUT, TestCluster, env_number, transfer};

/// Reads waiting in the paused leader's socket, and as many again that reach it after it has resumed.
const READS: usize = 50;

#[test]
fn a_deposed_leader_that_resumes_serves_no_stale_read() {
    let mut cluster = TestCluster::by_range("a_deposed_leader_that_resumes_serves_no_stale_read");
    let group = GroupId(1);
    let account = AccountId(7);
    let mut sent = Vec::new();
    for round in 0..env_number("DRACHMA_ROUNDS", 5) {
        let sleeper = cluster.await_leader(group, None);
        let process = cluster.process(sleeper);
        let mut connection = cluster.raw_client(sleeper);
        let before = read_balances(&mut connection, group, account, 1);
        assert_eq!(before, [Some(u128::from(10 + round))], "the leader serves");
        let load = Load::start(&mut cluster, LoadPlan { spare: Some(account), ..LoadPlan::default() });
        load.wait_committed(100);
        cluster.pause(&[sleeper]);
        // Requests of clients on the way to it stay there, and so do these reads.
        send_reads(&mut connection, group, account, READS);
        let next = cluster.await_leader(group, Some(sleeper));
        let paying = transfer(cluster.rng.next_u128(), 4000 + u128::from(round), account.0, 1);
        // With a new client, which does not know the old leader.
        let client = cluster.connect(usize::from(next.0 - 1), None);
        let status = cluster.block_on(client.transfer(paying, None)).status;
        assert_eq!(status, Status::Committed);
        sent.push((paying, status));
        load.wait_committed(100);
        kill_process(process, Signal::CONT).unwrap();
        let new_balance = u128::from(10 + round + 1);
        let mut answers = receive_balances(&mut connection, READS);
        answers.extend(read_balances(&mut connection, group, account, READS));
        let served = answers.iter().flatten().count();
        println!("{sleeper} slept, {next} leads; {served} of {} reads were served by the sleeper", answers.len());
        assert!(answers.iter().flatten().all(|value| *value == new_balance), "an old balance: {answers:?}");
        await_step_down(&cluster, group, sleeper);
        load.wait_committed(100);
        sent.extend(outcomes(&load.stop()));
    }
    cluster.verify(&sent);
}

/// Reads the balance this many times over the connection. A refused read gives `None`.
fn read_balances(
    connection: &mut RawConnection,
    group: GroupId,
    account: AccountId,
    times: usize,
) -> Vec<Option<u128>> {
    send_reads(connection, group, account, times);
    receive_balances(connection, times)
}

/// Sends this many reads, without waiting for the responses.
fn send_reads(connection: &mut RawConnection, group: GroupId, account: AccountId, times: usize) {
    let read = || Call::Read(ReadCall { account, deadline: Span(TIMEOUT.as_micros() as u64), epoch: Epoch(1) });
    for correlation in 1..=times as u64 {
        connection.send_request(correlation, group.0, read());
    }
}

fn receive_balances(connection: &mut RawConnection, count: usize) -> Vec<Option<u128>> {
    let value = |received| match received {
        Received::Answer(_, Response::Read(done)) => Some(done.account.unwrap().balance().magnitude),
        Received::Answer(_, Response::Refused(refused)) => {
            assert!(
                matches!(refused.why, RefusalReason::NotLeader | RefusalReason::NoQuorum | RefusalReason::Expired),
                "{refused:?}"
            );
            None
        }
        other => panic!("{other:?}"),
    };
    (0..count).map(|_| value(connection.receive())).collect()
}

/// Waits until the node knows that it does not lead, unless it has been elected again.
fn await_step_down(cluster: &TestCluster, group: GroupId, node: NodeId) {
    let status = |node| match cluster.ask(node, group.0, OperatorCall::LeaderStatus(NoArguments {})) {
        OperatorAnswer::LeaderStatus(status) => status,
        other => panic!("{node}: {other:?}"),
    };
    let others: Vec<NodeId> = cluster.members(group).into_iter().filter(|other| *other != node).collect();
    let end = std::time::Instant::now() + TIMEOUT;
    loop {
        let own = status(node);
        let known = others.iter().map(|other| status(*other).ballot).max();
        if own.phase == LeaderPhase::Following || Some(own.ballot) >= known {
            return;
        }
        assert!(std::time::Instant::now() < end, "{node} still thinks that it leads {group}");
    }
}
