//! Gathers the steps of concurrent transactions across groups into few entries.
//!
//! Their steps, alone or in bundles, reach the leaders from different roles at different times. With space in
//! the window, each arrival would get its own entry, and with that its own messages and syncs. So an entry with a large
//! batch or bundle, which shows that many transactions are in progress, holds the next one back until it is chosen. A
//! lone payment is too small for that, and never waits. Nothing here affects safety.

use drachma_protocol::ids::Slot;
use drachma_protocol::message::bundle::{Bundle, BundleDecide};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::step_batch::StepBatch;
use drachma_protocol::time::{Span, Time};

use crate::role::{Effect, Effects};

/// The size in bytes from which the batches of an entry hold the next one back: the prepares of a few payments.
const BUSY_BYTES: usize = 512;
/// The size in bytes from which waiting commands are worth an entry anyway, so that large batches keep their pipeline.
pub(super) const ENOUGH_BYTES: usize = 32 * 1024;
/// The longest wait. Between distant nodes, a round trip would cost clients more than a further entry costs the nodes.
const MAX_WAIT: Span = Span::from_millis(2);

/// The entry for which commands wait, and until when.
#[derive(Clone, Debug, Default)]
pub(super) struct BatchDelay(Option<(Slot, Time)>);

impl BatchDelay {
    /// Whether commands wait for others, unless they have [`ENOUGH_BYTES`] or fill an entry.
    pub(super) fn is_open(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.map(|(_, until)| until)
    }

    /// Notes the commands of a new entry.
    pub(super) fn on_proposed(&mut self, slot: Slot, commands: &[Command], now: Time) {
        let batched = |command: &Command| match command {
            Command::StepBatch(StepBatch { body, .. })
            | Command::Bundle(Bundle { body, .. })
            | Command::BundleDecide(BundleDecide { body, .. }) => body.len(),
            _ => 0,
        };
        self.0 = (commands.iter().map(batched).sum::<usize>() >= BUSY_BYTES).then_some((slot, now + MAX_WAIT));
    }

    /// Ends the wait if the entry is among the `chosen` ones. The next entry follows a turn later, so that it also has
    /// the steps that result from applying this one.
    pub(super) fn after_turn(&mut self, chosen: Slot, effects: &mut Effects) {
        if self.0.take_if(|(slot, _)| *slot < chosen).is_some() {
            effects.push(Effect::Continue);
        }
    }

    /// Ends the wait if its time is over, and returns whether it did.
    pub(super) fn on_timer(&mut self, now: Time) -> bool {
        self.0.take_if(|(_, until)| *until <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, NodeId};
    use drachma_protocol::message::address::{Address, RoleKind};

    use super::*;

    #[test]
    fn a_chosen_entry_ends_the_wait_with_one_more_turn() {
        let batch = |bytes| Command::StepBatch(StepBatch { body: vec![0; bytes].into(), ..StepBatch::default() });
        let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Leader });
        let mut batch_delay = BatchDelay::default();
        batch_delay.on_proposed(Slot(4), &[batch(BUSY_BYTES - 1)], Time(0));
        assert!(!batch_delay.is_open());
        batch_delay.on_proposed(Slot(5), &[batch(BUSY_BYTES - 1), batch(1)], Time(0));
        let turns = [5, 6, 6].map(|chosen| {
            batch_delay.after_turn(Slot(chosen), &mut effects);
            (batch_delay.is_open(), matches!(effects.pop(), Some(Effect::Continue)))
        });
        assert_eq!(turns, [(true, false), (false, true), (false, false)]);
    }
}
