//! The leader of each group, determined by polling the nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use tokio::task::AbortHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(40);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The known leaders, shared by all clones.
#[derive(Clone, Default)]
pub(super) struct Leaders(Arc<Mutex<BTreeMap<GroupId, NodeId>>>);

impl Leaders {
    pub(super) fn known(&self) -> BTreeMap<GroupId, NodeId> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn watch(&self, client: &Client, group: GroupId) -> AbortHandle {
        let known = self.0.clone();
        let client = client.clone();
        let ask = async move {
            loop {
                if let Some((leader, _)) = client.leader(group, RESPONSE_TIMEOUT).await {
                    known.lock().unwrap_or_else(PoisonError::into_inner).insert(group, leader);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::spawn(ask).abort_handle()
    }
}
