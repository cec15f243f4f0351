//! Decodes and admits clients' commands across groups.

use drachma_protocol::ids::{Origin, TransferId};
use drachma_protocol::message::client::{DEADLINE_LIMIT, LOCKING_DEADLINE_LIMIT, RefusalReason, Refused, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::model::{
    Action, BATCH_LIMIT, Grant, SMALL_TRANSACTIONS_LIMIT, Transaction, Transfer, TransferResult,
};
use drachma_protocol::share::Pool;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Decode, Reader, from_slice};

use super::bundles::is_bundled;
use super::large::{MemoryOwner, has_memory};
use super::requests::RequestItem;
use super::serving::ServingCoordinator;
use crate::two_phase_commit::role::Context;

/// How long a client should wait before it retries, if too much is in progress.
const OVERLOADED_FOR: Span = Span::from_millis(50);

enum CommandBody {
    Transactions(Vec<Transaction>),
    Transfers(Vec<Transfer>),
}

impl CommandBody {
    /// Whether the whole request is refused under this memory or disk pressure.
    fn is_refused_at(&self, pressure: Pressure) -> bool {
        match self {
            CommandBody::Transactions(all) => all.iter().all(|transaction| pressure.refuses(transaction)),
            CommandBody::Transfers(_) => pressure.is_full(),
        }
    }

    /// Decodes a request; `None` if the number of items differs from the envelope's or exceeds the limit. That is
    /// checked before decoding, because a body of small items takes many times its size when decoded.
    fn decode(command: &ClientCommand) -> Option<CommandBody> {
        if command.kind == CommandKind::TransactionAcross {
            return from_slice(&command.body).ok().map(|transaction| CommandBody::Transactions(vec![transaction]));
        }
        let mut reader = Reader::new(&command.body);
        let count = reader.array_len().ok().filter(|count| *count == command.count)? as usize;
        if command.kind != CommandKind::TransactionsAcrossAtOnce {
            if !(1..=BATCH_LIMIT).contains(&count) {
                return None;
            }
            return from_slice(&command.body).ok().map(CommandBody::Transfers);
        }

        if !(1..=SMALL_TRANSACTIONS_LIMIT).contains(&count) {
            return None;
        }
        let next = |_| Transaction::decode(&mut reader).ok().filter(Transaction::is_small);
        let all = (0..count).map(next).collect::<Option<_>>()?;
        reader.finish().ok().map(|()| CommandBody::Transactions(all))
    }
}

/// Handles a client's transactions, or a batch of transfers to other groups, each of which is a transaction.
pub(super) fn on_command(
    serving: &mut ServingCoordinator,
    origin: Origin,
    command: &ClientCommand,
    by: Grant,
    cx: &mut Context<'_>,
) {
    let Some(body) = CommandBody::decode(command) else {
        return cx.effects.reply(origin, Response::refused(RefusalReason::Malformed));
    };
    let (count, memory, limit) = match &body {
        CommandBody::Transactions(all) if command.kind == CommandKind::TransactionAcross => {
            (1, all[0].memory(), LOCKING_DEADLINE_LIMIT)
        }
        CommandBody::Transactions(all) => (all.len(), 0, LOCKING_DEADLINE_LIMIT),
        CommandBody::Transfers(all) => (all.len(), 0, DEADLINE_LIMIT),
    };
    let is_admitted = has_capacity(serving, &by, count, cx.shared.limits.in_progress)
        && !body.is_refused_at(cx.shared.reserve.pressure())
        && has_memory(serving, &by, memory);
    if !is_admitted {
        let refused =
            Refused { why: RefusalReason::Overloaded, leader: Some(cx.shared.me.node), after: OVERLOADED_FOR };
        return cx.effects.reply(origin, Response::Refused(refused));
    }

    // Reserve a quarter of the deadline for the abort and the response.
    let deadline = command.deadline.min(limit);
    let prepare_deadline = cx.now + Span(deadline.0 - deadline.0 / 4);
    let review = cx.now + cx.shared.inquire_after;
    let items = serving.requests.open(origin, by.clone(), prepare_deadline, review, command);
    match body {
        CommandBody::Transactions(all) => {
            for (item, transaction) in items.zip(all) {
                admit(serving, item, transaction, memory, &by, cx);
            }
        }
        CommandBody::Transfers(all) => {
            for (item, transfer) in items.zip(all) {
                admit_transfer(serving, item, transfer, &by, cx);
            }
        }
    }
}

/// Whether a user may begin `count` more transactions.
fn has_capacity(serving: &ServingCoordinator, by: &Grant, count: usize, limit: usize) -> bool {
    let used = serving.requests.waiting().max(serving.txns.len());
    let pool = Pool { limit, used, own: Some(serving.requests.of_user(by)) };
    if limit < 2 * BATCH_LIMIT && count > 1 {
        // Under such a small limit, a batch may exceed any share, and must not be refused forever.
        return used + count <= limit && by.may_take(1, pool);
    }
    by.may_take(count, pool)
}

/// Queues a transaction, unless it is denied or refused. `memory` is its size, or 0 if it is small.
fn admit(
    serving: &mut ServingCoordinator,
    item: RequestItem,
    mut transaction: Transaction,
    memory: usize,
    by: &Grant,
    cx: &mut Context<'_>,
) {
    // Check the user's rights here, or all groups of the transaction would log it only to deny it.
    if !transaction.is_allowed_by(by) {
        return serving.requests.finish(item, &TransferResult::Denied.into(), cx.effects);
    }
    if !cx.shared.reserve.admit(&transaction, by, cx.now) {
        return serving.requests.finish(item, &TransferResult::Retry.into(), cx.effects);
    }
    if !transaction.keeps_id(by) {
        transaction.id = TransferId(cx.shared.rng.next_u128());
    }
    if memory > 0 {
        serving.queues.large.add(MemoryOwner::Request(item), transaction.txn(&cx.shared.map), by, memory);
    }
    queue(serving, item, transaction.into(), cx);
}

fn admit_transfer(
    serving: &mut ServingCoordinator,
    item: RequestItem,
    transfer: Transfer,
    by: &Grant,
    cx: &mut Context<'_>,
) {
    if !by.may_move(transfer.amount) {
        return serving.requests.finish(item, &TransferResult::Denied.into(), cx.effects);
    }
    queue(serving, item, transfer.into(), cx);
}

fn queue(serving: &mut ServingCoordinator, item: RequestItem, action: Action, cx: &Context<'_>) {
    if is_bundled(&action, cx) {
        serving.queue_for_bundle(item, action);
    } else {
        serving.backlog.push_back((item, action));
    }
}
