//! Limits the work of a step. No step may take longer than a millisecond: all replicas do the same work, so what stalls
//! one stalls all of them at the same slot, and a failover does not help.
//!
//! Simulated steps take no time, so their work is counted and priced. The prices are those of a slow core, rounded up.
//! They are meant to detect work that grows with the state or with a backlog, not to measure.

use drachma_actors::role::{Effect, LocalMessage, Message};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::command::Command;
use drachma_protocol::model::REPLICAS_LIMIT;
use drachma_protocol::wire::frame::LIMIT_PEER;

/// The most that a step may cost, in nanoseconds.
const MAX_STEP_COST: u64 = 1_000_000;
/// The most steps of costly operations in one entry: a few budgets of users, each exceeded by the largest transaction.
const MAX_ENTRY_STEPS: u64 = 65_536;
/// The cost of a ledger operation, in nanoseconds.
const OPERATION_COST: u64 = 1_000;
/// The cost of creating, queueing and encoding a message, record or response.
const MESSAGE_COST: u64 = 500;
/// The cost of passing an entry, command or row from one role to another.
const ITEM_COST: u64 = 50;
/// Bytes copied per nanosecond.
const BYTES_PER_NANOSECOND: u64 = 4;

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct StepCost {
    /// Operations of the ledger.
    pub(crate) operations: u64,
    /// Messages, records, answers.
    pub(crate) messages: u64,
    /// Entries, commands, rows.
    pub(crate) items: u64,
    /// Bytes of entries.
    pub(crate) bytes: u64,
    /// The steps of costly operations in a whole entry, for which later entries wait.
    pub(crate) entry_steps: u64,
}

impl StepCost {
    pub(crate) fn add(&mut self, effect: &Effect) {
        self.messages += 1;
        match effect {
            Effect::Send { message: Message::Paxos(message), .. } => self.add_paxos(message),
            Effect::Send { message: Message::Local(message), .. } => {
                self.items += match message {
                    LocalMessage::Serve(serve) => serve.coordinated.len() + serve.in_doubt.len(),
                    LocalMessage::Propose(commands) => commands.iter().flat_map(Command::steps).count(),
                    LocalMessage::Read(reads) => reads.reads.len(),
                    LocalMessage::Answers(answers) => answers.len(),
                    LocalMessage::Events(events) => events.len(),
                    _ => 0,
                } as u64;
            }
            Effect::Persist { records, .. } => self.items += records.len() as u64,
            Effect::Trace(_) => self.messages -= 1,
            _ => {}
        }
    }

    fn add_paxos(&mut self, message: &PaxosMessage) {
        let entries = match message {
            PaxosMessage::Promise(promise) => &promise.get().entries,
            PaxosMessage::Synchronise(synchronise) => &synchronise.entries,
            PaxosMessage::ChosenEntries(chosen) => &chosen.entries,
            PaxosMessage::Accept(accept) => {
                self.bytes += accept.entry.len() as u64;
                return;
            }
            _ => return,
        };
        self.items += entries.len() as u64;
        self.bytes += entries.iter().map(|entry| entry.len() as u64).sum::<u64>();
    }

    /// Whether it exceeds a limit. An entry cannot be split, so if there are `large_entries`, a step may copy two of
    /// the largest size to each follower besides.
    pub(crate) fn exceeds_limit(&self, large_entries: bool) -> bool {
        let allowed = if large_entries { 2 * REPLICAS_LIMIT * LIMIT_PEER } else { 0 };
        StepCost { bytes: self.bytes.saturating_sub(allowed as u64), ..*self }.cost() > MAX_STEP_COST
            || self.entry_steps > MAX_ENTRY_STEPS
    }

    /// The total cost in nanoseconds.
    fn cost(&self) -> u64 {
        self.operations * OPERATION_COST
            + self.messages * MESSAGE_COST
            + self.items * ITEM_COST
            + self.bytes / BYTES_PER_NANOSECOND
    }
}

#[cfg(test)]
mod tests {
    use drachma_actors::role::Effects;
    use drachma_protocol::ids::{GroupId, NodeId};
    use drachma_protocol::message::address::{Address, RoleKind};

    use super::*;

    #[test]
    fn a_full_slice_of_applying_is_allowed_and_two_are_not() {
        assert!(StepCost { operations: 512, messages: 600, ..StepCost::default() }.cost() <= MAX_STEP_COST);
        assert!(StepCost { operations: 1024, ..StepCost::default() }.cost() > MAX_STEP_COST);
    }

    #[test]
    fn what_grows_with_a_backlog_is_seen() {
        let me = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Coordinator };
        let mut effects = Effects::new(me);
        effects.send_local(RoleKind::Leader, LocalMessage::Propose(Vec::new()));
        let mut work = StepCost::default();
        while let Some(effect) = effects.pop() {
            for _ in 0..3000 {
                work.add(&effect);
            }
        }
        assert!(work.cost() > MAX_STEP_COST);
    }
}
