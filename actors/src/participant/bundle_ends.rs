//! Buffers `BundleEnd` commands (*ends*: the decisions of bundles) until the next proposal, so that they rarely need an
//! entry of their own.

use drachma_protocol::message::bundle::BundleEnd;
use drachma_protocol::message::command::Command;
use drachma_protocol::time::{Span, Time};

/// An end is proposed with the next commands, or after this time.
const DELAY: Span = Span::from_millis(2);

/// The ends that the participant will propose next.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingBundleEnds {
    ends: Vec<BundleEnd>,
    due: Option<Time>,
}

impl PendingBundleEnds {
    pub(super) fn push(&mut self, end: BundleEnd, now: Time) {
        self.ends.push(end);
        self.due.get_or_insert(now + DELAY);
    }

    /// Adds the ends to the proposals, if there are others, or it is time. They come first, because they release
    /// accounts.
    pub(super) fn propose(&mut self, proposals: &mut Vec<Command>, now: Time) {
        if !self.ends.is_empty() && (!proposals.is_empty() || self.due.is_some_and(|due| due <= now)) {
            self.due = None;
            proposals.splice(0..0, self.ends.drain(..).map(Command::BundleEnd));
        }
    }

    /// When they are proposed at the latest.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.due
    }

    pub(super) fn check(&self) {
        assert_eq!(self.ends.is_empty(), self.due.is_none(), "every end has a time at which it is proposed");
    }
}
