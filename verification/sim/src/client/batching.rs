//! Transactions that share a command, as those of the client library's callers do. Across groups their steps then share
//! bundles.

use drachma_protocol::ids::TransferId;
use drachma_protocol::message::client::TransactionDone;
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{Operation, Outcome, Reply, SMALL_TRANSACTIONS_LIMIT, Transaction, TransferResult};
use drachma_protocol::wire::codec::{Nothing, to_vec};

use super::exchange::RequestBody;
use super::{Client, names};
use crate::draw::between;
use crate::history::{History, InvalidRequestRecord};

/// Maximum number of transactions in a command across groups. The coordinators of some runs have little capacity.
pub(super) const ACROSS_LIMIT: usize = 16;

/// Begins several payments, holds and their ends at the same moment.
pub(super) fn flurry(client: &mut Client, now: u64, history: &mut History) {
    if client.rng.chance(3) {
        return malformed(client, now, history);
    }
    for _ in 0..between(&mut client.rng, 2, 6) {
        client.begun += 1;
        let is_named = client.options.pending_accounts == 0 || client.rng.chance(40);
        if client.options.names > 0 && is_named {
            names::operation(client, now, history);
        } else {
            client.pending_operation(now, history);
        }
    }
}

/// Sends a transaction alone, as `kind`, or keeps it for a command with others.
pub(super) fn send(client: &mut Client, now: u64, kind: CommandKind, transaction: Transaction) {
    let across = kind.is_coordinated();
    // One that only reads may get its id from the coordinator.
    let fits = !across || (transaction.is_small() && transaction.writes());
    if !fits || !client.rng.chance(if across { 70 } else { 40 }) {
        return client.send_transaction(now, kind, transaction);
    }
    let txn = transaction.txn(&client.shape.map);
    client.batches.entry((client.group_of(txn.first), across)).or_default().push((txn, transaction));
}

/// As [`send`], through a coordinator if the client's map puts the transaction in several groups.
pub(super) fn send_by_map(client: &mut Client, now: u64, transaction: Transaction) {
    let across = client.map.participants(&transaction).is_cross_group();
    let kind = if across { CommandKind::TransactionAcross } else { CommandKind::Transaction };
    send(client, now, kind, transaction);
}

/// Adds the replies that a coordinator leaves out of the results of such a command, because all are `Done`.
pub(super) fn with_replies(across: bool, transaction: &Transaction, mut done: TransactionDone) -> TransactionDone {
    if across && done.result == TransferResult::Done(Outcome::Committed) {
        done.replies.get_or_insert_with(|| vec![Reply::Done(Nothing {}); transaction.operations.len()]);
    }
    done
}

/// Sends a command across groups that must be refused as a whole, although its first transaction is valid.
fn malformed(client: &mut Client, now: u64, history: &mut History) {
    let account = client.transfers.account();
    let id = TransferId(client.rng.next_u128());
    let transaction_of = |operations| Transaction::new(id, Vec::new(), operations);
    let valid = transaction_of(vec![Operation::Open(account)]);
    let (defect, all, missing) = match client.rng.below(5) {
        0 => ("a small transaction beside an empty one", vec![valid, transaction_of(Vec::new())], 0),
        1 => ("a small transaction beside a read", vec![valid, transaction_of(vec![Operation::Read(account)])], 0),
        2 => (
            "a small transaction beside a large one",
            vec![valid, transaction_of(vec![Operation::Open(account); 16])],
            0,
        ),
        3 => ("too many small transactions", vec![valid; SMALL_TRANSACTIONS_LIMIT + 1], 0),
        _ => ("fewer small transactions than announced", vec![valid], 1),
    };
    let call = client.command(CommandKind::TransactionsAcrossAtOnce, all.len() as u32 + missing, to_vec(&all));
    let group = client.group_of(account);
    let record = history.invalid_requests.len();
    history.invalid_requests.push(InvalidRequestRecord {
        defect,
        transfers: Vec::new(),
        accounts: Vec::new(),
        answers: Vec::new(),
    });
    client.send_standalone(now, group, RequestBody::Invalid { call, record });
}
