//! The leader of each group, determined by polling the nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use tokio::task::AbortHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(40);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The number of polls in a row without a leader after which a group counts as leaderless. One may just be slow.
const TOLERATED_MISSES: u32 = 3;

struct LastLeader {
    node: NodeId,
    /// The number of polls since it was last found.
    misses: u32,
}

/// The known leaders, shared by all clones.
#[derive(Clone, Default)]
pub(super) struct Leaders(Arc<Mutex<BTreeMap<GroupId, LastLeader>>>);

impl Leaders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, LastLeader>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last leader of each group, which may have failed since.
    pub(super) fn known(&self) -> BTreeMap<GroupId, NodeId> {
        self.lock().iter().map(|(group, leader)| (*group, leader.node)).collect()
    }

    /// The leaders that still respond.
    pub(super) fn serving(&self) -> Vec<(GroupId, NodeId)> {
        let leaders = self.lock();
        let serving = leaders.iter().filter(|(_, leader)| leader.misses < TOLERATED_MISSES);
        serving.map(|(group, leader)| (*group, leader.node)).collect()
    }

    pub(super) fn watch(&self, client: &Client, group: GroupId) -> AbortHandle {
        let leaders = self.clone();
        let client = client.clone();
        let ask = async move {
            loop {
                if let Some((node, _)) = client.leader(group, RESPONSE_TIMEOUT).await {
                    leaders.lock().insert(group, LastLeader { node, misses: 0 });
                } else if let Some(last) = leaders.lock().get_mut(&group) {
                    last.misses = last.misses.saturating_add(1);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::spawn(ask).abort_handle()
    }
}
