//! A group that has lost nothing never confirms a loss, however late, often or out of order the claims about it arrive.
//!
//! The faults of a run stay within what a group tolerates, so every stop is a false one.
//! `tests/simulations/rollbacks.rs` goes beyond that, and demands the stop.

use drachma_actors::role::Message;
use drachma_protocol::message::PaxosMessage;

use super::{Checker, SentMessage, Verdict};

/// Checks that no group stops for a loss of writes that did not happen.
pub struct FalseStops;

impl Checker for FalseStops {
    fn name(&self) -> &'static str {
        "stops"
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        let Message::Paxos(PaxosMessage::Claims(update)) = sent.message else { return Ok(()) };
        match update.claims.open().find(|claim| claim.is_confirmed) {
            Some(claim) => Err(format!("{} stops {} for {claim:?}", sent.from.node, sent.from.group)),
            None => Ok(()),
        }
    }
}
