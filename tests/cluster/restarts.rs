//! All nodes are killed at random times under load, and restarted.

use std::time::{Duration, Instant};

use drachma_client::Status;
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Add, Key, Operation, Reason, Transaction};

use crate::support::load::{Load, LoadPlan, outcomes};
use crate::support::{TestCluster, env_number, transfer};

#[test]
fn a_cluster_that_is_killed_whole_comes_back_with_all_it_acknowledged() {
    let mut cluster = TestCluster::by_range("a_cluster_that_is_killed_whole_comes_back_with_all_it_acknowledged");
    let rounds = env_number("DRACHMA_ROUNDS", 5);
    let started_at = Instant::now();
    let mut sent = Vec::new();
    for round in 1..=rounds {
        let load = Load::start(&mut cluster, LoadPlan::default());
        load.wait_committed(1 + cluster.rng.below(400) as usize);
        kill_all(&mut cluster);
        let down = Instant::now();
        cluster.start_all();
        println!("round {round} of {rounds}: up again after {:?}", down.elapsed());
        load.wait_committed(1 + cluster.rng.below(100) as usize);
        sent.extend(outcomes(&load.stop()));
        if round == rounds || round % 10 == 0 {
            cluster.verify(&sent);
        }
    }
    println!("{rounds} rounds took {:?}", started_at.elapsed());
}

/// Kills all nodes in random order: with equal chance at once, or up to 20 ms apart.
fn kill_all(cluster: &mut TestCluster) {
    let mut nodes = cluster.nodes();
    let at_once = cluster.rng.chance(50);
    while !nodes.is_empty() {
        let node = nodes.swap_remove(cluster.rng.below(nodes.len() as u64) as usize);
        if !at_once {
            // A random delay; nothing is waited for here.
            std::thread::sleep(Duration::from_micros(cluster.rng.below(20_000)));
        }
        cluster.local.kill(node).unwrap();
    }
}

/// A restarted client knows its ids and nothing else. It gets the same responses as before, whatever happened to the
/// nodes.
#[test]
fn a_client_that_restarts_with_the_same_ids_gets_the_same_answers() {
    let mut cluster = TestCluster::by_range("a_client_that_restarts_with_the_same_ids_gets_the_same_answers");
    let key = |text: &str| Key::new(text.to_owned()).unwrap();
    let add = |text| Operation::Add(Add { key: key(text), delta: 1 });
    let overdrawing = transfer(cluster.rng.next_u128(), 1, 3001, 11);
    let covered = transfer(cluster.rng.next_u128(), 1, 3001, 3);
    let increments = Transaction::new(TransferId(71), Vec::new(), vec![add("a"), add("b"), add("c")]);
    let mut answers = Vec::new();
    let mut sent = Vec::new();
    for round in 0..3 {
        let client = cluster.connect(round, Some(crate::support::TIMEOUT));
        let moved = [overdrawing, covered].map(|moving| cluster.block_on(client.transfer(moving, None)));
        let done = cluster.block_on(client.transact(&increments, None));
        assert!(moved.iter().all(|answer| round == 0 || answer.replayed), "{moved:?}");
        // Even the first answer may be a replay, if the client has sent a copy.
        assert!(done.replayed == (round > 0) || (round == 0 && done.attempts > 1), "{done:?}");
        answers.push((moved.map(|answer| answer.status), done.status, done.replies));
        if round == 0 {
            sent.extend([overdrawing, covered].into_iter().zip(moved.map(|answer| answer.status)));
            // One leader of each group is killed and restarted.
            for group in cluster.groups() {
                let leader = cluster.await_leader(group, None);
                cluster.local.kill(leader).unwrap();
                cluster.await_leader(group, Some(leader));
                cluster.start_node(leader);
            }
        } else {
            kill_all(&mut cluster);
            cluster.start_all();
        }
    }
    assert_eq!(answers[0].0, [Status::Rejected(Reason::ExceedsCredits), Status::Committed]);
    assert!(answers[0].2.is_some() && answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
    cluster.verify(&sent);
}
