//! A read sees everything that any replica had applied before it was sent. Clients can only detect some violations,
//! because most reads of a deposed leader look right if the missing transfers affected other accounts.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::message::client::{Call, Request, Response};

use super::{Checker, ChosenEntry, SentReply, Verdict};

/// Checks the log position at which each read is served.
#[derive(Default)]
pub struct Freshness {
    // The greatest applied length of each group.
    applied: BTreeMap<GroupId, Slot>,
    // The same at the time when a copy of a read was sent, by client and number.
    sent: BTreeMap<(u64, u64), Slot>,
}

impl Checker for Freshness {
    fn name(&self) -> &'static str {
        "freshness"
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        self.applied.insert(chosen.group, chosen.slot.next());
        Ok(())
    }

    fn on_request_copy(&mut self, client: u32, correlation: u64, request: &Request) -> Verdict {
        if let Call::Read(_) = request.call {
            let applied = self.applied.get(&request.group).copied().unwrap_or_default();
            self.sent.entry((client.into(), correlation)).or_insert(applied);
        }
        Ok(())
    }

    fn on_reply(&mut self, reply: &SentReply<'_>) -> Verdict {
        let Response::Read(read) = reply.response else { return Ok(()) };
        let served = reply.applied.min(read.slot);
        let Some(least) = self.sent.get(&(reply.to.connection, reply.to.correlation)) else { return Ok(()) };
        if served < *least {
            let node = reply.from.node;
            let group = reply.from.group;
            return Err(format!(
                "{group} on {node} serves a read at {served}, and {least} entries were applied before it was sent: {:?}",
                reply.to
            ));
        }
        Ok(())
    }
}
