//! Reads after responses are never stale, whichever node is asked.

use std::time::Instant;

use drachma_client::{Client, Status};
use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::model::{Key, Operation, Put, Reply, Transaction, Value};
use drachma_protocol::rng::Rng;
use tokio::task::JoinSet;

use crate::rig::{Rig, setting, transfer};

const PAIRS: u64 = 64;

#[test]
fn a_transfer_that_was_answered_is_seen_through_every_other_node() {
    let mut rig = Rig::by_range("a_transfer_that_was_answered_is_seen_through_every_other_node");
    let reads = setting("DRACHMA_READS", 2000);
    let writer = rig.connect(0, None);
    // A separate connection for each node that is contacted first.
    let readers: Vec<Client> = (0..rig.nodes().len()).map(|first| rig.connect(first, None)).collect();
    let mut pairs = JoinSet::new();
    for pair in 0..PAIRS {
        let steps = reads / PAIRS + u64::from(pair < reads % PAIRS);
        // Two different groups, each in turn.
        let debit = pair % 3 * 3000 + pair + 1;
        let credit = (pair + 1 + pair / 3 % 2) % 3 * 3000 + pair + 1001;
        let bounce = bounce(writer.clone(), readers.clone(), (debit, credit), steps, rig.rng.fork());
        pairs.spawn_on(bounce, rig.runtime.handle());
    }
    let sent = rig.block_on(pairs.join_all()).concat();
    assert_eq!(sent.len() as u64, reads);
    println!("{reads} reads after transfers across groups, none old");
    rig.verify(&sent);
}

/// An amount moves from one account to the other and back. No other transfer uses them, so each read has one correct
/// result.
async fn bounce(
    writer: Client,
    readers: Vec<Client>,
    (left, right): (u64, u64),
    steps: u64,
    mut rng: Rng,
) -> Vec<(drachma_protocol::model::Transfer, Status)> {
    let mut sent = Vec::new();
    for step in 0..steps {
        let (debit, credit) = if step % 2 == 0 { (left, right) } else { (right, left) };
        let moving = transfer(rng.next_u128(), debit.into(), credit.into(), 1);
        let status = writer.transfer(moving, None).await.status;
        assert_eq!(status, Status::Committed, "{moving:?}");
        sent.push((moving, status));
        let reader = &readers[((left + step) % readers.len() as u64) as usize];
        let read = reader.read(AccountId(credit.into()), None).await;
        let account = read.account.unwrap().unwrap();
        let (credits, debits) =
            if step % 2 == 0 { (step / 2 + 1, step / 2) } else { (step.div_ceil(2), step.div_ceil(2)) };
        let expected = (u128::from(debits), u128::from(10 + credits));
        assert_eq!((account.debits_posted, account.credits_posted), expected, "step {step} of {left} and {right}");
    }
    sent
}

#[test]
#[ignore = "a measurement"]
fn measure_a_multi_get_against_single_reads() {
    let rig = Rig::by_range("measure_a_multi_get_against_single_reads");
    let rounds = setting("DRACHMA_READS", 2000) as usize;
    let map = rig.cluster.settings().shard_map();
    let mut left: Vec<(GroupId, usize)> = rig.groups().into_iter().zip([4, 3, 3]).collect();
    let mut keys = Vec::new();
    for key in (0..).map(|number| Key::new(format!("k{number}")).unwrap()) {
        let Some((_, left)) = left.iter_mut().find(|(group, left)| *group == map.owner_of_key(&key) && *left > 0)
        else {
            if keys.len() == 10 { break } else { continue }
        };
        *left -= 1;
        keys.push(key);
    }
    let operations = keys.iter().map(|key| Operation::Put(Put { key: key.clone(), value: Value::from(7) })).collect();
    let transaction = Transaction::new(TransferId(1), Vec::new(), operations);
    assert_eq!(rig.block_on(rig.client.transact(&transaction, None)).status, Status::Committed);
    let gets: Vec<Operation> = keys.into_iter().map(Operation::Get).collect();
    // In turn, so that other load on the machine affects all of them.
    let kinds =
        [("a read of one account", 0), ("a get of one key", 1), ("a multi-get of ten keys of three groups", 10)];
    let mut took = kinds.map(|_| Vec::with_capacity(rounds));
    for round in 0..rounds {
        for ((_, count), took) in kinds.iter().zip(&mut took) {
            let begun = Instant::now();
            rig.block_on(async {
                if *count == 0 {
                    return assert!(rig.client.read(AccountId(round as u128 % 9000 + 1), None).await.account.is_ok());
                }
                let first = if *count == 1 { round % gets.len() } else { 0 };
                let found = rig.client.query(&gets[first..first + count], None).await.unwrap();
                assert!(found.iter().all(|reply| *reply == Reply::Value(Some(Value::from(7)))), "{found:?}");
            });
            took.push(begun.elapsed());
        }
    }
    for ((name, _), took) in kinds.iter().zip(&mut took) {
        took.sort_unstable();
        let at = |permille: usize| took[(took.len() * permille / 1000).min(took.len() - 1)];
        println!("{name}: p50 {:?}, p90 {:?}, p99 {:?}", at(500), at(900), at(990));
    }
}
