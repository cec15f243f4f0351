//! The node's requests to its own roles. They are routed and answered like those of a client.

use std::collections::BTreeMap;
use std::rc::Rc;

use drachma_protocol::ids::{GroupId, Origin};

use tokio::sync::oneshot;

/// The connection number of these requests. Clients are numbered from 1.
pub(super) const OWN_CONNECTION: u64 = 0;

pub(super) enum Purpose {
    /// A handover while the node keeps running. Its result is ignored.
    Handover,
    /// A handover before the node stops. All of them share the channel, so it closes with the last response.
    Shutdown { _done: Rc<oneshot::Sender<()>> },
    /// A part of the monitor's poll in progress.
    Status(GroupId),
}

#[derive(Default)]
pub(super) struct OwnRequests {
    // By correlation id.
    unanswered: BTreeMap<u64, Purpose>,
    last_correlation: u64,
}

impl OwnRequests {
    /// Registers a request, and returns the origin under which it is sent.
    pub(super) fn add(&mut self, purpose: Purpose) -> Origin {
        self.last_correlation += 1;
        self.unanswered.insert(self.last_correlation, purpose);
        Origin { connection: OWN_CONNECTION, correlation: self.last_correlation }
    }

    pub(super) fn remove(&mut self, correlation: u64) -> Option<Purpose> {
        self.unanswered.remove(&correlation)
    }

    /// Forgets the requests of a poll that has timed out, so that late responses do not count for the next one.
    pub(super) fn abandon_poll(&mut self) {
        self.unanswered.retain(|_, purpose| !matches!(purpose, Purpose::Status(_)));
    }
}
