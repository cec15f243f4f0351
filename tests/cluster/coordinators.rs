//! Kills the coordinator's leader between prepare and decide.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use drachma_client::{Client, Status};
use drachma_protocol::ids::{Attempt, GroupId, NodeId, TxnId};
use drachma_protocol::message::command::{Command, CommandKind, EntryContent};
use drachma_protocol::model::{Reason, Transfer};
use tokio::runtime::Builder;

use crate::support::load::{Load, LoadPlan, outcomes};
use crate::support::{TIMEOUT, TestCluster, batch, env_number, text, time_limit, transfer};

#[test]
fn a_coordinator_killed_between_prepare_and_decide_leaves_nothing_half_done() {
    let mut cluster = TestCluster::by_range("a_coordinator_killed_between_prepare_and_decide_leaves_nothing_half_done");
    let wanted = env_number("DRACHMA_ROUNDS", 5);
    let groups = cluster.groups();
    let mut sent = Vec::new();
    let mut hits = 0;
    let mut kills = 0;
    while hits < wanted {
        kills += 1;
        assert!(kills <= 30 * wanted, "{kills} kills, and only {hits} came between prepare and decide");
        let load =
            Load::start(&mut cluster, LoadPlan { clients: 32, across_percent: Some(100), ..LoadPlan::default() });
        load.wait_committed(50 + cluster.rng.below(100) as usize);
        let first = cluster.rng.below(groups.len() as u64) as usize;
        let coordinator = groups[first];
        let participant = groups[(first + 1) % groups.len()];
        let killed = cluster.await_leader(coordinator, None);
        let participant_leader = cluster.await_leader(participant, None);
        wait_for_a_prepared_transaction(&cluster, (participant, participant_leader), coordinator);
        cluster.local.kill(killed).unwrap();
        let orphans = prepared_transactions(&cluster, (participant, participant_leader), coordinator);
        let next = cluster.await_leader(coordinator, Some(killed));
        let undecided = orphans.difference(&decided_by_earlier_leaders(&cluster, coordinator, next)).count();
        println!("{coordinator}: {killed} was killed; of {} that had voted {undecided} were undecided", orphans.len());
        hits += u64::from(undecided > 0);
        load.wait_committed(50);
        cluster.start_node(killed);
        sent.extend(outcomes(&load.stop()));
    }
    println!("{hits} of {kills} kills came between prepare and decide");
    cluster.verify(&sent);
}

#[test]
fn a_coordinator_lost_before_begin_is_chosen_ends_the_attempt_but_not_the_transfer() {
    let mut cluster =
        TestCluster::by_range("a_coordinator_lost_before_begin_is_chosen_ends_the_attempt_but_not_the_transfer");
    let mut sent = warm_up(&mut cluster);
    let mut rounds = Rounds::new(5);
    while let Some(sending) = rounds.next_transfer(&mut cluster) {
        let client = cluster.client.clone();
        // The client has found the leader before the others are paused.
        assert!(cluster.block_on(client.read(sending.debit, None)).account.is_ok());
        let answer = rounds.lose_coordinator(&mut cluster, &sending, |cluster, _| {
            cluster.runtime.spawn(async move { client.transfer(sending, None).await })
        });
        let answer = cluster.block_on(answer).unwrap();
        assert_eq!(answer.status, Status::Committed, "{answer:?}");
        sent.push((sending, answer.status));
    }
    cluster.verify(&sent);
}

/// Prepares a client that sends the transfer with a deadline of 50 ms when it is signalled. It has its own thread, so
/// that the test cannot delay it.
fn impatient_client(cluster: &TestCluster, sending: Transfer) -> (mpsc::Sender<()>, JoinHandle<(Status, Duration)>) {
    let options = cluster.local.client_options(None);
    let (start, start_signal) = mpsc::channel();
    let (ready, is_ready) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(Client::connect(options)).unwrap();
        // Let the client find the leader before the other nodes are paused.
        assert!(runtime.block_on(client.read(sending.debit, Some(TIMEOUT))).account.is_ok());
        ready.send(()).unwrap();
        start_signal.recv().unwrap();
        let sent = Instant::now();
        let status = runtime.block_on(client.transfer(sending, Some(Duration::from_millis(50)))).status;
        (status, sent.elapsed())
    });
    is_ready.recv().unwrap();
    (start, thread)
}

#[test]
fn a_deadline_shorter_than_the_failover_ends_in_unknown_and_a_cancel_is_final_for_ever() {
    let mut cluster =
        TestCluster::by_range("a_deadline_shorter_than_the_failover_ends_in_unknown_and_a_cancel_is_final_for_ever");
    let mut sent = warm_up(&mut cluster);
    let mut cancelled = Vec::new();
    let mut rounds = Rounds::new(2);
    while let Some(sending) = rounds.next_transfer(&mut cluster) {
        let (go, thread) = impatient_client(&cluster, sending);
        rounds.lose_coordinator(&mut cluster, &sending, |_, _| go.send(()).unwrap());
        let (status, took) = thread.join().unwrap();
        assert!(matches!(status, Status::Unknown | Status::Unavailable), "{status:?}");
        assert!(took < time_limit(Duration::from_secs(1)), "the client was told after {took:?}");
        let id = sending.id.to_string();
        let at = sending.debit.to_string();
        let started_at = Instant::now();
        let settled = cluster.cli(&["txn", "cancel", "--id", &id, "--account", &at, "--timeout", "10s"]);
        println!("{status:?} after {took:?}; settled within {:?}", started_at.elapsed());
        assert!(text(&settled.stdout).contains("cancelled"), "{settled:?}");
        cancelled.push(sending);
    }
    let assert_still_cancelled = |cluster: &TestCluster| {
        for sending in &cancelled {
            let again = cluster.block_on(cluster.client.transfer(*sending, Some(TIMEOUT)));
            assert_eq!(again.status, Status::Rejected(Reason::Cancelled), "{again:?}");
        }
    };
    assert_still_cancelled(&cluster);
    for node in cluster.nodes() {
        cluster.local.kill(node).unwrap();
    }
    cluster.start_all();
    assert_still_cancelled(&cluster);
    sent.extend(cancelled.iter().map(|sending| (*sending, Status::Rejected(Reason::Cancelled))));
    cluster.verify(&sent);
}

/// The transfer is not sent again: the participant has to inquire, and learns that the attempt is aborted.
#[test]
fn a_coordinator_lost_together_with_its_client_leaves_nothing_in_doubt() {
    let mut cluster = TestCluster::by_range("a_coordinator_lost_together_with_its_client_leaves_nothing_in_doubt");
    let mut sent = warm_up(&mut cluster);
    let mut rounds = Rounds::new(5);
    while let Some(sending) = rounds.next_transfer(&mut cluster) {
        rounds.lose_coordinator(&mut cluster, &sending, |cluster, leader| {
            cluster.raw_client(leader).send_request(1, COORDINATOR.0, batch(CommandKind::TransfersAcross, &[sending]));
        });
        let participant_leader = cluster.await_leader(PARTICIPANT, None);
        let end = Instant::now() + TIMEOUT;
        while !prepared_transactions(&cluster, (PARTICIPANT, participant_leader), COORDINATOR).is_empty() {
            assert!(Instant::now() < end, "{sending:?} stays in doubt");
        }
        let settled = cluster.block_on(cluster.client.settle((&sending).into(), None)).status;
        assert_eq!(settled, Status::Rejected(Reason::Cancelled), "an attempt without Begin has no effect");
        sent.push((sending, settled));
    }
    cluster.verify(&sent);
}

const COORDINATOR: GroupId = GroupId(1);
const PARTICIPANT: GroupId = GroupId(2);

/// Writes two entries in the coordinator's group. Until a follower has stored that the group's first entry is chosen, a
/// majority without the first leader does not continue, which is not what this tests.
fn warm_up(cluster: &mut TestCluster) -> Vec<(Transfer, Status)> {
    let mut sent = Vec::new();
    for _ in 0..2 {
        let moving = transfer(cluster.rng.next_u128(), 2999, 2998, 1);
        let status = cluster.block_on(cluster.client.transfer(moving, None)).status;
        assert_eq!(status, Status::Committed);
        sent.push((moving, status));
    }
    for node in cluster.members(COORDINATOR) {
        assert!(cluster.runtime.block_on(cluster.local.wait_caught_up(node, TIMEOUT)), "{node} has not caught up");
    }
    sent
}

/// Counts the rounds in which the coordinator was lost after the participant's vote.
///
/// A leader steps down 250 ms after its followers are paused. On a busy machine the request may reach it later than that,
/// so the participant never votes. The test still checks the outcome of such a round, but does not count it.
struct Rounds {
    wanted: u64,
    hits: u64,
    misses: u64,
}

impl Rounds {
    /// How long a round waits for the vote.
    const PATIENCE: Duration = Duration::from_secs(10);

    fn new(wanted: u64) -> Rounds {
        Rounds { wanted: env_number("DRACHMA_ROUNDS", wanted), hits: 0, misses: 0 }
    }

    /// The transfer of the next round; `None` after the last.
    fn next_transfer(&self, cluster: &mut TestCluster) -> Option<Transfer> {
        let Rounds { wanted, hits, misses } = *self;
        assert!(misses <= 3 * wanted, "the participant voted in {hits} rounds, and did not in {misses}");
        (hits < wanted).then(|| transfer(cluster.rng.next_u128(), u128::from(1 + hits + misses), 3001, 1))
    }

    /// Pauses the coordinator's followers, so that its leader cannot get anything chosen. Then `send` sends a request
    /// to that leader, which is killed when the participant has voted. The followers are killed too, because the
    /// decision may be waiting in their sockets, and they elect one of them before the old leader comes back.
    fn lose_coordinator<T>(
        &mut self,
        cluster: &mut TestCluster,
        sending: &Transfer,
        send: impl FnOnce(&TestCluster, NodeId) -> T,
    ) -> T {
        let killed = cluster.await_leader(COORDINATOR, None);
        let at = (PARTICIPANT, cluster.await_leader(PARTICIPANT, None));
        let others: Vec<NodeId> = cluster.members(COORDINATOR).into_iter().filter(|node| *node != killed).collect();
        let has_voted = |cluster: &TestCluster| {
            prepared_transactions(cluster, at, COORDINATOR).iter().any(|(txn, _)| *txn == sending.into())
        };
        cluster.pause(&others);
        let sent = send(cluster, killed);
        let end = Instant::now() + Rounds::PATIENCE;
        let mut is_hit = false;
        while !is_hit && Instant::now() < end {
            is_hit = has_voted(cluster);
        }
        cluster.local.kill(killed).unwrap();
        if is_hit {
            assert!(has_voted(cluster), "a participant that voted yes never decides alone");
            self.hits += 1;
        } else {
            println!("the participant has not voted on {sending:?}");
            self.misses += 1;
        }
        for node in &others {
            cluster.local.kill(*node).unwrap();
            cluster.local.start(*node).unwrap();
        }
        for node in &others {
            cluster.runtime.block_on(cluster.local.wait_ready(*node, TIMEOUT)).unwrap();
        }
        cluster.await_leader(COORDINATOR, Some(killed));
        cluster.start_node(killed);
        sent
    }
}

/// The transactions prepared at a participant's replica that this group decides.
fn prepared_transactions(
    cluster: &TestCluster,
    (group, node): (GroupId, NodeId),
    coordinator: GroupId,
) -> BTreeSet<(TxnId, Attempt)> {
    let page = cluster.in_doubt(node, group).expect("the participant serves");
    let rows = page.rows.iter().filter(|row| !row.waiting && row.attempt.home == coordinator);
    rows.map(|row| (row.txn, row.attempt)).collect()
}

fn wait_for_a_prepared_transaction(cluster: &TestCluster, at: (GroupId, NodeId), coordinator: GroupId) {
    let end = Instant::now() + TIMEOUT;
    while prepared_transactions(cluster, at, coordinator).is_empty() {
        assert!(Instant::now() < end, "no transaction was in doubt");
    }
}

/// The decisions of the previous leader, according to the group's log.
fn decided_by_earlier_leaders(cluster: &TestCluster, group: GroupId, leader: NodeId) -> BTreeSet<(TxnId, Attempt)> {
    let mut decided = BTreeSet::new();
    let mut before_last_leader = BTreeSet::new();
    for entry in cluster.entries(leader, group) {
        match entry.content {
            EntryContent::Members(_) => {}
            EntryContent::LeaderStart(_) => before_last_leader = decided.clone(),
            EntryContent::Commands(commands) => {
                decided.extend(commands.iter().flat_map(Command::steps).filter_map(|step| match step {
                    Command::Decide(decide) => Some((decide.txn, decide.attempt)),
                    _ => None,
                }));
            }
        }
    }
    before_last_leader
}
