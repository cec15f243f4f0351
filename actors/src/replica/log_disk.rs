//! Tracks how much of a replica's log is on disk, and holds the messages that wait for it.

use std::collections::VecDeque;

use drachma_protocol::durable::{DurabilityGate, PersistToken};
use drachma_protocol::ids::Slot;
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::planted::planted;

use super::common::Context;
use crate::role::{Effect, Effects};

/// The progress of a log on its way to the disk.
#[derive(Clone, Debug)]
pub(super) struct LogDisk {
    pub(super) gate: DurabilityGate<PaxosMessage>,
    writes: VecDeque<PendingWrite>,
    length: Slot,
    chosen: Slot,
}

/// The log's length when a token was issued, and the chosen length in its records. Both are on disk once the token is
/// confirmed.
#[derive(Clone, Debug)]
struct PendingWrite {
    token: PersistToken,
    length: Slot,
    chosen: Slot,
}

impl LogDisk {
    /// For a recovered log with these lengths.
    pub(super) fn new(length: Slot, chosen: Slot) -> LogDisk {
        LogDisk { gate: DurabilityGate::default(), writes: VecDeque::new(), length, chosen }
    }

    /// The chosen length that a restart would find.
    pub(super) fn chosen(&self) -> Slot {
        self.chosen
    }

    /// The length of the log on disk.
    pub(super) fn length(&self) -> Slot {
        self.length
    }

    /// The token of the last records, unless they are on disk.
    pub(super) fn last_unwritten(&self) -> Option<PersistToken> {
        self.writes.back().map(|write| write.token)
    }

    /// Writes records; `length` is the log's length including them.
    pub(super) fn persist(&mut self, records: Vec<WalRecord>, length: Slot, effects: &mut Effects) {
        assert!(!records.is_empty(), "a token is only issued for records");
        let token = self.gate.next_token();
        let chosen = records.iter().map(WalRecord::chosen).max().unwrap_or_default();
        self.writes.push_back(PendingWrite { token, length, chosen });
        effects.push(Effect::Persist { token, records });
    }

    /// Everything up to this token is on disk.
    pub(super) fn on_persisted(&mut self, token: PersistToken) {
        while let Some(write) = self.writes.pop_front_if(|write| write.token <= token) {
            self.length = write.length;
            self.chosen = self.chosen.max(write.chosen);
        }
        self.gate.on_persisted(token);
    }

    /// The log was truncated at `slot`. Later entries that are on disk, or on their way there, no longer belong to it.
    pub(super) fn truncate(&mut self, slot: Slot) {
        self.length = self.length.min(slot);
        for write in &mut self.writes {
            write.length = write.length.min(slot);
        }
    }

    /// Sends the messages whose records are on disk. One sync may confirm thousands of entries; of several
    /// acknowledgements for one log, only the last is sent.
    pub(super) fn release(&mut self, cx: &mut Context<'_>) {
        let is_early = |message: &PaxosMessage| match message {
            PaxosMessage::Promise(_) => planted!(Bug::PromiseBeforeSync => true, else false),
            _ => planted!(Bug::AcceptedBeforeSync => true, else false),
        };
        while let Some((node, message)) = self.gate.release(is_early) {
            if !self.gate.ready().is_some_and(|(to, next)| to == node && supersedes(next, &message)) {
                cx.send_leader(node, message);
            }
        }
    }
}

/// Whether `next` acknowledges at least as much of the same log as `message`.
fn supersedes(next: &PaxosMessage, message: &PaxosMessage) -> bool {
    let (PaxosMessage::Accepted(next), PaxosMessage::Accepted(this)) = (next, message) else { return false };
    next.get().ballot == this.get().ballot && next.get().length >= this.get().length
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, NodeId};
    use drachma_protocol::message::address::{Address, RoleKind};

    use super::*;

    #[test]
    fn truncated_entries_do_not_count_as_on_disk() {
        let mut disk = LogDisk::new(Slot(3), Slot(0));
        let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
        disk.persist(vec![WalRecord::Chosen(Slot(0))], Slot(3), &mut effects);
        let Some(Effect::Persist { token, .. }) = effects.pop() else { panic!("the entry was not handed to the disk") };
        disk.truncate(Slot(1));
        assert_eq!(disk.length(), Slot(1));
        // Entries that were on their way to the disk do not count either.
        disk.on_persisted(token);
        assert_eq!(disk.length(), Slot(1));
    }
}
