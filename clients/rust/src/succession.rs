//! Finds the successor of a silent leader as soon as it is elected.
//!
//! Polling would find it late, or load the nodes during their election. So the group's other nodes get one small
//! request each, which they answer at the next sign of a leader. All requests of a client to the group share it.

use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, LeaderCall, Request, Response};
use tokio::time::timeout;

use crate::link::Link;
use crate::race::race;

/// How long to wait for responses, beyond a round trip. The next request that is still waiting then asks again.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The first leader that one of `nodes` names. It is `silent` itself if that node still sends heartbeats.
pub(crate) async fn next_leader(group: GroupId, silent: NodeId, nodes: Vec<Arc<Link>>) -> Option<NodeId> {
    let request = &Request { group, call: Call::Leader(LeaderCall { silent }) };
    let ask = |link: Arc<Link>| async move {
        let (connection, _) = link.connect().await.ok()?;
        let answer = connection.send(request).await.ok()?;
        match answer.await? {
            Response::Leader(done) => done.leader,
            _ => None,
        }
    };
    let round_trip = nodes.iter().map(|link| link.round_trip()).max().unwrap_or_default();
    let requests: Vec<_> = nodes.into_iter().map(ask).collect();
    timeout(TIMEOUT + round_trip, race(requests, Duration::ZERO)).await.ok().flatten()
}
