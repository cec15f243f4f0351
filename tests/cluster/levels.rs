//! Consistency levels on real processes: what `any` may lose, what `all` reports with a replica down, what a session
//! sees through a lagging replica, and the age that a disconnected replica reports.

use std::time::{Duration, Instant};

use drachma_client::{Client, Level, LevelError, Options, SessionToken, Status};
use drachma_protocol::ids::{AccountId, ClusterId, GroupId, NodeId, Slot, TxnId};
use drachma_protocol::model::{Reason, Reply};
use rustix::process::{Signal, kill_process};

use crate::support::{TIMEOUT, TestCluster, text, time_limit, transfer, wait_until};

const GROUP: GroupId = GroupId(1);
/// Number of attempts: a leader without a majority accepts writes at level `any` only for a short time.
const TRIES: usize = 20;

/// A client that contacts this node first.
fn client_near(cluster: &TestCluster, node: NodeId) -> Client {
    let settings = cluster.local.settings();
    // And one of another group, in case the first does not respond.
    let other = cluster.members(GroupId(2))[0];
    let endpoints = [other, node].map(|node| settings.node_address(node).unwrap().to_owned()).to_vec();
    let options = Options { endpoints, ..cluster.local.client_options(Some(TIMEOUT)) };
    cluster.block_on(Client::connect(options)).unwrap()
}

/// The group's leader, and its followers.
fn followers(cluster: &mut TestCluster) -> (NodeId, Vec<NodeId>) {
    let leader = cluster.await_leader(GROUP, None);
    (leader, cluster.members(GROUP).into_iter().filter(|node| *node != leader).collect())
}

#[test]
fn a_write_that_was_accepted_at_level_any_is_lost_in_a_failover() {
    let mut cluster = TestCluster::by_range("a_write_that_was_accepted_at_level_any_is_lost_in_a_failover");
    let mut sent = Vec::new();
    let lost = (0..TRIES).find_map(|_| {
        let moving = transfer(cluster.rng.next_u128(), 1, 2, 1);
        sent.push((moving, cluster.block_on(cluster.client.transfer(moving, None)).status));

        // The leader accepts a write while both followers are down, and is killed before they return.
        let (leader, others) = followers(&mut cluster);
        for node in &others {
            cluster.local.kill(*node).unwrap();
        }
        let moving = transfer(cluster.rng.next_u128(), 1, 2, 1);
        let session = cluster.client.session();
        let done = cluster.block_on(session.transfer(moving, Level::Any, Some(Duration::from_millis(200)))).unwrap();
        cluster.local.kill(leader).unwrap();
        for node in &others {
            cluster.local.start(*node).unwrap();
        }
        for node in &others {
            cluster.runtime.block_on(cluster.local.wait_ready(*node, TIMEOUT)).unwrap();
        }
        let next = cluster.await_leader(GROUP, Some(leader));
        println!("{leader} said {:?}; {next} leads", done.answer.status);
        let settled = cluster.block_on(cluster.client.settle(TxnId::from(&moving), None)).status;
        sent.push((moving, settled));
        cluster.start_node(leader);
        (done.answer.status == Status::Accepted).then_some(settled)
    });
    assert_eq!(lost, Some(Status::Rejected(Reason::Cancelled)), "accepted, and gone with its leader");
    cluster.verify(&sent);
}

#[test]
fn level_any_warns_of_loss_and_is_refused_across_groups() {
    let cluster = TestCluster::by_range("level_any_warns_of_loss_and_is_refused_across_groups");
    let done = cluster.cli(&["transfer", "1", "2", "1", "--id", "a1", "--level", "ANY", "--output", "json"]);
    assert_eq!(done.status.code(), Some(0), "{done:?}");
    assert!(text(&done.stdout).contains("\"outcome\":\"accepted\""), "{done:?}");
    let warned = text(&done.stderr);
    assert!(warned.contains("a failover may lose it") && warned.contains("drachma txn show --id"), "{warned}");
    let over = cluster.cli(&["transfer", "1", "3001", "1", "--level", "eventual"]);
    assert_eq!(over.status.code(), Some(2), "{over:?}");
    assert!(text(&over.stderr).contains("within one group"), "{over:?}");
    let refused = cluster.block_on(cluster.client.session().transfer(transfer(9, 1, 3001, 1), Level::Any, None));
    assert_eq!(refused.err(), Some(LevelError::SeveralGroups));
    let settled = cluster.cli(&["txn", "cancel", "--id", "a1", "--account", "1"]);
    assert!(text(&settled.stdout).contains("committed"), "{settled:?}");
}

#[test]
fn level_all_with_a_replica_down_is_committed_and_not_met() {
    let mut cluster = TestCluster::by_range("level_all_with_a_replica_down_is_committed_and_not_met");
    let short = Duration::from_secs(3);
    let all = |cluster: &TestCluster, arguments: &[&str], timeout: Duration| {
        let timeout = format!("{}s", timeout.as_secs());
        let done = cluster.cli(&[arguments, &["--level", "all", "--output", "json", "--timeout", &timeout]].concat());
        (done.status.code(), text(&done.stdout))
    };
    for (credit, id) in [("2", "b1"), ("3001", "b2")] {
        let (code, out) = all(&cluster, &["transfer", "1", credit, "1", "--id", id], time_limit(short));
        assert_eq!(code, Some(0), "{out}");
        assert!(out.contains("\"outcome\":\"committed\"") && out.contains("\"level_met\":true"), "{out}");
    }
    let (code, out) = all(&cluster, &["balance", "1"], time_limit(short));
    assert_eq!((code, out.contains("\"balance\":\"8\"")), (Some(0), true), "{out}");

    // With a follower down, requests take effect, but report that the level was not met.
    let (_, others) = followers(&mut cluster);
    cluster.local.kill(others[0]).unwrap();
    for (credit, id) in [("2", "b3"), ("3001", "b4")] {
        let (code, out) = all(&cluster, &["transfer", "1", credit, "1", "--id", id], short);
        assert_eq!(code, Some(3), "{out}");
        assert!(out.contains("\"outcome\":\"committed\"") && out.contains("\"level_met\":false"), "{out}");
    }
    let (code, out) = all(&cluster, &["balance", "1"], short);
    assert_eq!((code, out.contains("\"balance\":\"6\"")), (Some(3), true), "{out}");
    cluster.start_node(others[0]);
    let (code, out) = all(&cluster, &["balance", "1"], time_limit(short));
    assert_eq!(code, Some(0), "{out}");
}

#[test]
fn a_session_that_reads_through_a_follower_that_lags_waits_or_moves_on() {
    let mut cluster = TestCluster::by_range("a_session_that_reads_through_a_follower_that_lags_waits_or_moves_on");
    let mut sent = Vec::new();
    let (_, others) = followers(&mut cluster);
    let slow = others[0];
    let reader = client_near(&cluster, slow).session();
    let balance = |cluster: &TestCluster, level| {
        let (account, read) = cluster.block_on(reader.read(AccountId(2), level, None)).unwrap();
        (account.unwrap().balance().magnitude, read)
    };
    let pay = |cluster: &mut TestCluster, sent: &mut Vec<_>, credit| {
        // Each from a different account, so that none runs out of money.
        let moving = transfer(cluster.rng.next_u128(), 100 + sent.len() as u128, credit, 1);
        let done = cluster.block_on(reader.transfer(moving, Level::Session, None)).unwrap();
        assert!(done.level_met && done.answer.status == Status::Committed, "{done:?}");
        sent.push((moving, done.answer.status));
    };
    pay(&mut cluster, &mut sent, 2);
    assert_eq!(balance(&cluster, Level::Session).0, 11);
    // The follower is paused, so the client asks the next node.
    let process = cluster.process(slow);
    kill_process(process, Signal::STOP).unwrap();
    pay(&mut cluster, &mut sent, 2);
    assert_eq!(balance(&cluster, Level::Session).0, 12);
    // The follower resumes but lacks entries. It must not return an old balance.
    for round in 0..20 {
        pay(&mut cluster, &mut sent, 2);
        if round == 0 {
            kill_process(process, Signal::CONT).unwrap();
        }
        let (found, read) = balance(&cluster, Level::Session);
        assert_eq!(found, 13 + round, "{read:?}");
        assert!(read.slots[&GROUP] > Slot(0));
    }
    // A transfer across groups is visible in both, from any replica.
    let other = cluster.members(GroupId(2));
    for round in 0..20 {
        let moving = transfer(cluster.rng.next_u128(), 200 + round as u128, 3002, 1);
        let done = cluster.block_on(reader.transfer(moving, Level::Session, None)).unwrap();
        sent.push((moving, done.answer.status));
        let token: SessionToken = reader.token().to_string().parse().unwrap();
        let node = other[round % other.len()];
        let resumed = client_near(&cluster, node).resume(token).unwrap();
        let read = cluster.block_on(resumed.read(AccountId(3002), Level::Session, None)).unwrap();
        assert_eq!(read.0.unwrap().balance().magnitude, 11 + round as u128, "through {node}");
    }
    cluster.verify(&sent);
}

#[test]
fn an_isolated_follower_never_understates_the_age_of_a_read() {
    let mut cluster = TestCluster::by_range("an_isolated_follower_never_understates_the_age_of_a_read");
    let (leader, others) = followers(&mut cluster);
    let alone = others[0];
    let other = others[1];
    let reader = client_near(&cluster, alone).session();
    let read = |cluster: &TestCluster| cluster.block_on(reader.read(AccountId(5), Level::Any, Some(TIMEOUT))).unwrap();
    let is_fresh = || read(&cluster).1.age.is_some_and(|age| age < Duration::from_secs(2));
    wait_until("the follower has heard from the new leader", is_fresh);
    let processes = [leader, other].map(|node| cluster.process(node));
    for process in &processes {
        kill_process(*process, Signal::STOP).unwrap();
    }
    let cut_off_at = Instant::now();
    // The test needs the node to be disconnected for this long.
    std::thread::sleep(Duration::from_secs(3));
    let min_age = cut_off_at.elapsed();
    let (account, old) = read(&cluster);
    for process in &processes {
        kill_process(*process, Signal::CONT).unwrap();
    }
    let age = old.age.expect("it has known it before");
    println!("after {min_age:?}: {age:?}");
    assert!(age >= min_age && matches!(old.replies[..], [Reply::Account(_)]), "{old:?}");
    assert_eq!(account.unwrap().balance().magnitude, 10);
    wait_until("its state is up to date again", is_fresh);
}

#[test]
fn a_session_file_persists_and_is_valid_only_for_its_cluster() {
    let cluster = TestCluster::by_range("a_session_file_persists_and_is_valid_only_for_its_cluster");
    let file = cluster.local.data().join("session");
    let path = file.display().to_string();
    let paid = cluster.cli(&["transfer", "1", "3001", "4", "--session", &path]);
    assert_eq!(paid.status.code(), Some(0), "{paid:?}");
    for (account, balance) in [("1", "6"), ("3001", "14")] {
        let read = cluster.cli(&["balance", account, "--session", &path]);
        assert_eq!((read.status.code(), text(&read.stdout).trim()), (Some(0), balance), "{read:?}");
    }
    let put = cluster.cli(&["kv", "put", "a/1", "x", "--session", &path]);
    assert_eq!(put.status.code(), Some(0), "{put:?}");
    let got = cluster.cli(&["kv", "get", "a/1", "--session", &path, "--level", "ryw"]);
    assert_eq!(text(&got.stdout).trim(), "x", "{got:?}");
    let token: SessionToken = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
    assert_eq!(token.cluster(), cluster.local.settings().cluster_id());
    let mut other = SessionToken::new(ClusterId(7));
    other.observe(GROUP, Slot(1));
    for (content, says) in [(other.to_string(), "another cluster"), ("hello".to_owned(), "not a session token")] {
        std::fs::write(&file, &content).unwrap();
        let refused = cluster.cli(&["balance", "1", "--session", &path]);
        assert_eq!(refused.status.code(), Some(2), "{refused:?}");
        assert!(text(&refused.stderr).contains(says), "{refused:?}");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), content, "it is left as it was");
    }
}
