//! Collects the steps of transactions that a role sends in one turn, and sends them in batches.
//!
//! There is no timer: a single transaction waits for no other, and batches grow with the load. Any other message to the
//! same role first sends what was collected, because probes rely on the order of a link.

use std::collections::BTreeMap;

use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::step_batch::{STEPS_LIMIT, StepBatchBuilder, StepBatchReply, batch_steps};

use super::role::Context;
use crate::role::local::LocalMessage;

/// The pending steps for each receiver: a coordinator's prepares and decisions, or a participant's replies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox(BTreeMap<Address, Pending>);

#[derive(Clone, Debug, Default)]
struct Pending {
    steps: StepBatchBuilder,
    reply: StepBatchReply,
}

/// The message that asks a participant to propose this command.
pub(crate) fn message_of(command: Command) -> Option<TxnMessage> {
    match command {
        Command::Prepare(prepare) => Some(TxnMessage::Prepare(prepare)),
        Command::Resolve(resolve) => Some(TxnMessage::Resolve(resolve)),
        Command::StepBatch(batch) => Some(TxnMessage::StepBatch(batch)),
        _ => None,
    }
}

impl Context<'_> {
    /// Sends a message at the end of the turn if it can be batched, otherwise now.
    pub(crate) fn send_batched(&mut self, to: Address, message: TxnMessage) {
        let step = match message {
            _ if self.shared.limits.bundles == 0 => return self.send_to(to, message),
            TxnMessage::Prepare(prepare) => Command::Prepare(prepare),
            TxnMessage::Resolve(resolve) => Command::Resolve(resolve),
            other => return self.send_batched_reply(to, other),
        };
        let Some(between) = step.batched_between(to.group) else {
            self.flush(to);
            return self.send_to(to, message_of(step).expect("it was a message"));
        };
        while !self.shared.outbox.0.entry(to).or_default().steps.push(between, &step) {
            self.flush(to);
        }
    }

    fn send_batched_reply(&mut self, to: Address, message: TxnMessage) {
        let reply = &mut self.shared.outbox.0.entry(to).or_default().reply;
        if !reply.push(&message) {
            self.flush(to);
            self.send_to(to, message);
        } else if reply.count() == STEPS_LIMIT {
            self.flush(to);
        }
    }

    fn flush(&mut self, to: Address) {
        if let Some(Pending { mut steps, mut reply }) = self.shared.outbox.0.remove(&to) {
            for message in steps.take().and_then(message_of).into_iter().chain(reply.take()) {
                self.send_to(to, message);
            }
        }
    }

    /// Sends everything that was collected.
    pub(crate) fn flush_all(&mut self) {
        while let Some((to, _)) = self.shared.outbox.0.first_key_value() {
            self.flush(*to);
        }
    }

    /// Ends a turn's work: sends what was collected, and proposes the commands, which it removes.
    pub(crate) fn propose(&mut self, commands: &mut Vec<Command>) {
        self.flush_all();
        if !commands.is_empty() {
            let all = commands.drain(..);
            let group = self.shared.me.group;
            let all = if self.shared.limits.bundles > 0 { batch_steps(all, group) } else { all.collect() };
            self.effects.send_local(RoleKind::Leader, LocalMessage::Propose(all));
        }
    }
}
