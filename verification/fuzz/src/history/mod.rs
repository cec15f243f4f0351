//! Checks that every reader of the history can handle every row that a ledger commits.

mod cluster;
mod readers;

use std::collections::VecDeque;

use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::ids::GroupId;
use drachma_protocol::model::{Action, Operation, Outcome, Reason};
use drachma_protocol::placement::layout::{HashLayout, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Span;
use drachma_workload::hostile::{self, Hostile, Request};

use crate::Checked;
use crate::input::FuzzInput;
use cluster::Cluster;
use readers::{Backup, SurvivingLog};

const SHARDS: u16 = 6;
/// Maximum number of turns of the client per input, so that a run takes milliseconds.
const TURNS: usize = 40;
/// The number of recoveries after a loss.
const LOSSES: usize = 3;

fn map_of(groups: u16) -> ShardMap {
    let owners = (0..SHARDS).map(|shard| GroupId(shard % groups + 1)).collect();
    ShardMap::new(Layout::Hash(HashLayout { shards: SHARDS, locality_bits: 0 }), owners)
}

/// A [hostile client](hostile) writes a history into the ledgers of up to three groups, at either format version. The
/// real readers must handle whatever the ledgers accept: the change stream and statements have every posting, the
/// backup verifies and restores into other groups, and a recovery from any loss gives such a backup, too. The ledger
/// rejects no honest payment for its ids, and below the test format version it accepts no [excess](hostile::excess).
pub fn history(data: &[u8]) -> Checked {
    let mut draw = FuzzInput::new(data);
    let map = map_of(draw.pick(&[2, 3, 1]));
    let other = map_of(draw.pick(&[1, 2, 3]));
    let mut cluster = Cluster::bootstrap(&map, draw.pick(&[NEXT, NEXT, FORMAT]), Vec::new(), cluster::empty);
    let turns = usize::from(draw.byte()) % TURNS;
    let mut below = |bound| u64::from(draw.byte()) % bound;
    let mut hostile = Hostile::new(&map, 1, &mut below);
    run_client(&mut cluster, &mut hostile, turns);

    let backup = Backup::take(&mut cluster);
    backup.restore(&other);
    let all: Vec<_> = cluster.groups.iter().map(|group| SurvivingLog::Majority(group.log.len())).collect();
    let recovered = backup.recover(&cluster, &all);
    assert_eq!(readers::sorted(recovered.rows()), readers::sorted(backup.rows()), "without a loss, nothing changes");
    for loss in 0..LOSSES {
        let remains = lose(&cluster, &mut hostile);
        let recovered = backup.recover(&cluster, &remains);
        if loss == 0 {
            recovered.restore(&other);
        }
    }
    Checked::fully_if(backup.rows().any(|row| row.what.transfer_and_sides().is_some()))
}

fn run_client(cluster: &mut Cluster, hostile: &mut Hostile<'_>, turns: usize) {
    let mut requests = VecDeque::from([hostile.setup()]);
    for _ in 0..turns {
        requests.extend(hostile.draw());
        // Other requests come between a request and its follow-ups.
        for _ in 0..requests.len() {
            let Some(request) = requests.pop_front() else { break };
            let operations = send(cluster, request, hostile.below(2) == 0);
            requests.extend(hostile.follow_ups(&operations, Some(cluster.date)));
            cluster.wait(Span::from_millis([1, 1, 1, 1, 0, 400][hostile.below(6)]));
        }
        if hostile.below(64) == 63 {
            cluster.finalize_upgrade();
        }
    }
}

/// Returns the operations of the request, if it is a transaction that commits.
fn send(cluster: &mut Cluster, request: Request, forgets: bool) -> Vec<Operation> {
    let is_honest = matches!(request, Request::Honest(_));
    let (operations, action) = match request {
        Request::Honest(transaction) | Request::Transaction(transaction) => {
            (transaction.operations.clone(), Action::from(transaction))
        }
        Request::Transfer(transfer) => (vec![Operation::Transfer(transfer)], transfer.into()),
        Request::Cancel(txn) => {
            cluster.cancel(txn);
            return Vec::new();
        }
    };
    let outcome = cluster.execute(&action, forgets);
    assert!(!is_honest || outcome != Outcome::Rejected(Reason::IdConflict), "an honest payment fails: {action:?}");
    if outcome != Outcome::Committed {
        return Vec::new();
    }
    let excess = hostile::excess(action.txn(&cluster.map), &operations);
    if cluster.format_version < NEXT {
        assert_eq!(excess, None, "the ledger has accepted {action:?}");
    }
    operations
}

/// Stops the cluster after any of its entries, and leaves some groups with one replica that lags, or with none.
fn lose(cluster: &Cluster, hostile: &mut Hostile<'_>) -> Vec<SurvivingLog> {
    // Draws a number from 1 to `all`; `all` once the input is used up.
    let mut up_to = |all: usize| all - (all - 1) * hostile.below(256) / 255;
    let past = &cluster.order[..up_to(cluster.order.len())];
    let spared = up_to(cluster.groups.len()) - 1;
    let remains = (0..cluster.groups.len()).map(|group| {
        let length = past.iter().filter(|other| **other == group).count().max(1);
        match up_to(8) {
            1..=4 if group == spared => SurvivingLog::Majority(length),
            1 => SurvivingLog::Nothing,
            2 => SurvivingLog::One { chosen: up_to(length), length },
            3 => SurvivingLog::Majority(length),
            _ => {
                let length = up_to(length);
                SurvivingLog::One { chosen: up_to(length).max(up_to(length)), length }
            }
        }
    });
    remains.collect()
}
