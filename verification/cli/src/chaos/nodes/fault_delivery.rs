//! Sends each node the faults that it injects itself, and retries until it confirms them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::FaultsCall;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use tokio::task::JoinSet;

use crate::chaos::effects::FaultEvidence;

const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(300);

/// The faults requested from the nodes.
pub(super) struct FaultDelivery {
    client: Client,
    /// The confirmed faults of each node; `None` while a request is unconfirmed, because it may or may not be in
    /// effect.
    confirmed: BTreeMap<NodeId, Option<FaultsCall>>,
    requests: JoinSet<EndedRequest>,
    /// The number of the request whose confirmation is awaited.
    awaited: BTreeMap<NodeId, u64>,
    last_request: u64,
    /// The kinds of faults that any node has ever confirmed.
    pub(super) effects: BTreeSet<FaultEvidence>,
}

struct EndedRequest {
    node: NodeId,
    number: u64,
    /// The requested faults, if the node has confirmed them.
    confirmed: Option<FaultsCall>,
}

impl FaultDelivery {
    /// Nodes without faults: none has got a request since its start.
    pub(super) fn new(client: Client) -> FaultDelivery {
        FaultDelivery {
            client,
            confirmed: BTreeMap::new(),
            requests: JoinSet::new(),
            awaited: BTreeMap::new(),
            last_request: 0,
            effects: BTreeSet::new(),
        }
    }

    /// A node has a new process, which has got no request yet.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.awaited.remove(&node);
        self.confirmed.remove(&node);
    }

    /// Requests these faults from a node, unless it has them.
    pub(super) fn deliver(&mut self, node: NodeId, call: FaultsCall) {
        let known = self.confirmed.entry(node).or_insert_with(|| Some(FaultsCall::default()));
        if self.awaited.contains_key(&node) || known.as_ref() == Some(&call) {
            return;
        }
        *known = None;
        self.last_request += 1;
        self.awaited.insert(node, self.last_request);
        let client = self.client.clone();
        let number = self.last_request;
        self.requests.spawn(async move {
            let answer =
                client.operator(node, GroupId::NONE, OperatorCall::Faults(call.clone()), CONFIRMATION_TIMEOUT).await;
            let is_confirmed = matches!(answer, Ok(OperatorAnswer::Faults(done)) if done.allowed);
            EndedRequest { node, number, confirmed: is_confirmed.then_some(call) }
        });
    }

    /// Processes the confirmations since the last call; returns the nodes that no longer have a failpoint.
    pub(super) fn collect_confirmations(&mut self) -> Vec<NodeId> {
        let mut disarmed = Vec::new();
        while let Some(Ok(EndedRequest { node, number, confirmed })) = self.requests.try_join_next() {
            if let Some(call) = &confirmed {
                let has_link_fault = !call.links.is_empty() || call.requests_lost || call.answers_lost;
                self.effects.extend(has_link_fault.then_some(FaultEvidence::LinksFaulty));
                self.effects.extend((call.sync_time.0 > 0).then_some(FaultEvidence::SyncsSlow));
            }
            if self.awaited.get(&node) != Some(&number) {
                continue; // The response is from a process that has ended since.
            }
            self.awaited.remove(&node);
            if confirmed.as_ref().is_some_and(|call| call.trap.is_none()) {
                disarmed.push(node);
            }
            self.confirmed.insert(node, confirmed);
        }
        disarmed
    }

    /// Whether a node has confirmed a failpoint, or has a request that it has not confirmed.
    pub(super) fn may_have_failpoint(&self, node: NodeId) -> bool {
        match self.confirmed.get(&node) {
            Some(Some(call)) => call.trap.is_some(),
            Some(None) => true,
            None => false,
        }
    }

    /// Whether a node is known to have no faults.
    pub(super) fn is_fault_free(&self, node: NodeId) -> bool {
        self.confirmed.get(&node).is_none_or(|confirmed| *confirmed == Some(FaultsCall::default()))
    }
}
