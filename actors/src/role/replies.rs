//! Sends responses to many clients.

use std::collections::VecDeque;

use drachma_protocol::ids::Origin;
use drachma_protocol::message::client::Response;

use super::{Effect, Effects};

/// A queue of responses. Each turn sends a limited number, so that responding to everyone does not stall the group.
#[derive(Clone, Debug, Default)]
pub struct ReplyQueue(VecDeque<(Origin, Response)>);

impl ReplyQueue {
    /// Maximum number of responses per turn.
    const MAX_PER_TURN: usize = 256;

    /// Queues responses and sends the first ones at once.
    pub fn send(&mut self, answers: impl IntoIterator<Item = (Origin, Response)>, effects: &mut Effects) {
        self.0.extend(answers);
        self.on_turn(effects);
    }

    /// Sends the next responses.
    pub fn on_turn(&mut self, effects: &mut Effects) {
        for (to, response) in self.0.drain(..self.0.len().min(Self::MAX_PER_TURN)) {
            effects.reply(to, response);
        }
        if !self.0.is_empty() {
            effects.push(Effect::Continue);
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, NodeId};
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::client::RefusalReason;

    use super::*;

    #[test]
    fn many_answers_leave_in_slices_and_none_is_lost() {
        let me = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Leader };
        let all =
            (0..600).map(|n| (Origin { connection: 1, correlation: n }, Response::refused(RefusalReason::NotLeader)));
        let mut answers = ReplyQueue::default();
        let mut effects = Effects::new(me);
        let mut sent = Vec::new();
        answers.send(all, &mut effects);
        for slice in [256, 256, 88, 0] {
            let before = sent.len();
            let mut again = false;
            while let Some(effect) = effects.pop() {
                match effect {
                    Effect::Reply { to, .. } => sent.push(to.correlation),
                    Effect::Continue => again = true,
                    other => panic!("{other:?}"),
                }
            }
            assert_eq!((sent.len() - before, again), (slice, sent.len() < 600));
            answers.on_turn(&mut effects);
        }
        assert!(sent.iter().copied().eq(0..600));
    }
}
