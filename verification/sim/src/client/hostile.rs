//! Sends the requests of the [hostile workload](drachma_workload::hostile), with the same retries and faults as all
//! others. The checker [`hostile`](crate::checkers::hostile) checks their outcomes, and `cut` checks how the readers
//! handle their rows.

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Operation, Outcome};
use drachma_protocol::time::Date;
use drachma_workload::hostile::{Hostile, Request};

use super::exchange::RequestBody;
use super::{Client, batching};
use crate::history::{History, HostileRecord};

/// A few requests, or the opening of the accounts until that has committed.
pub(super) fn operation(client: &mut Client, now: u64, history: &mut History) {
    let is_open = history.hostile.values().flatten().any(|record| record.answers.contains(&Outcome::Committed));
    send(client, now, history, |hostile| if is_open { hostile.draw() } else { vec![hostile.setup()] });
}

/// Continues after the commit of a hostile transaction, whose date is only known if it has a name.
pub(super) fn follow_up(
    client: &mut Client,
    now: u64,
    operations: &[Operation],
    at: Option<Date>,
    history: &mut History,
) {
    if !client.stopped {
        send(client, now, history, |hostile| hostile.follow_ups(operations, at));
    }
}

fn send(client: &mut Client, now: u64, history: &mut History, draw: impl FnOnce(&mut Hostile<'_>) -> Vec<Request>) {
    let last_id = client.rng.next_u128();
    let requests = draw(&mut Hostile::new(&client.shape.map, last_id, &mut |bound| client.rng.below(bound)));
    for request in requests {
        let is_honest = matches!(request, Request::Honest(_));
        let mut record = |txn: TxnId, operations: Vec<Operation>| {
            history.hostile.entry(txn).or_default().push(HostileRecord { operations, is_honest, answers: Vec::new() });
        };
        match request {
            Request::Honest(transaction) | Request::Transaction(transaction) => {
                record(transaction.txn(&client.shape.map), transaction.operations.clone());
                batching::send_by_map(client, now, transaction);
            }
            Request::Transfer(transfer) => {
                record(TxnId::from(&transfer), vec![Operation::Transfer(transfer)]);
                let (group, across) = client.route_of(&transfer);
                let body = RequestBody::transfers(vec![transfer], across);
                client.send_standalone(now, group, body);
            }
            Request::Cancel(txn) => client.cancel(now, txn),
        }
    }
}
