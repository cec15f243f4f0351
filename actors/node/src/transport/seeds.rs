//! Finds peers that are not at the addresses in the cluster map, as after all nodes have moved at once.
//!
//! While a link is down, the node sends its map to whichever node responds at one of its seeds. That node learns this
//! node's address, opens its link, and sends its own map in turn. So one right address on either side is enough.

use std::collections::BTreeSet;
use std::error::Error;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_actors::gossip::persistent_peers;
use drachma_config::NodeConfig;
use drachma_framing::{ReadError, greet};
use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Hello};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::Span;
use drachma_protocol::wire::frame::LIMIT_HELLO;
use drachma_tls::Purpose;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use super::hello::LocalIdentity;
use super::link::Links;
use crate::process::clock::duration;
use crate::security::Security;

/// The shortest and the longest pause between two calls of a seed.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// The shortest timeout for one call, which takes three round trips with TLS.
const MIN_TIMEOUT: Span = Span::from_millis(2_000);
/// Maximum number of addresses of one name that are called.
const MAX_ADDRESSES: usize = 16;

type CallResult = Result<(), Box<dyn Error>>;

/// The seeds of a node that starts with `map`: those that it was given, and configured addresses that differ from the
/// map's. A node that has moved also tries all addresses in the map, because nodes may have exchanged them.
pub(crate) fn for_node(config: &NodeConfig, map: &ClusterMap) -> BTreeSet<String> {
    let differs = |(node, address): &&(NodeId, String)| {
        map.node(*node).is_none_or(|fact| fact.version > 0 && fact.address != *address)
    };
    let configured: Vec<_> = config.nodes.iter().filter(differs).collect();
    let has_moved = configured.iter().any(|(node, _)| *node == config.node);
    let old = map.present_nodes().filter(|_| has_moved).map(|fact| &fact.address);
    config.seeds.iter().chain(configured.iter().map(|(_, address)| address)).chain(old).cloned().collect()
}

/// Calls seeds for a node.
#[derive(Clone)]
pub(crate) struct PeerDiscovery {
    pub(crate) identity: LocalIdentity,
    pub(crate) links: Rc<Links>,
    pub(crate) security: Option<Arc<Security>>,
}

impl PeerDiscovery {
    /// Calls `seed` whenever that may help, until it is dropped.
    pub(crate) async fn run(self, seed: String) {
        let mut pause = SHORTEST_PAUSE;
        let mut call_time = DelayEstimate::default();
        loop {
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            if !self.may_help(&seed) {
                continue;
            }
            let limit = duration(call_time.timeout(MIN_TIMEOUT));
            let mut has_timed_out = false;
            // The name may not exist yet, or stand for several nodes.
            for address in lookup_host(&seed).await.into_iter().flatten().take(MAX_ADDRESSES) {
                let result = timeout(limit, Box::pin(self.introduce(address))).await;
                has_timed_out |= result.is_err();
                tracing::debug!(node = %self.identity.node, seed, %address, ?result, "called a seed");
            }
            if has_timed_out { call_time.back_off() } else { call_time.end_backoff() }
        }
    }

    /// Whether a peer is missing, and no node is known to be at `seed`.
    fn may_help(&self, seed: &str) -> bool {
        let states = self.links.states();
        let is_found = |node: NodeId| node == self.identity.node || states.contains(&(node, true));
        let is_missing =
            persistent_peers(&self.identity.view.map(), self.identity.node).into_iter().any(|node| !is_found(node));
        is_missing
            && self.identity.view.addresses().into_iter().all(|(node, address)| !is_found(node) || address != seed)
    }

    async fn introduce(&self, address: SocketAddr) -> CallResult {
        let called = self.call(address, Caller::Peer).await;
        let has_joined = self.identity.view.map().node(self.identity.node).is_some_and(|own| own.joined_with.is_some());
        match called.as_ref().err().and_then(|error| error.downcast_ref()) {
            // The other node was down while this one joined.
            Some(ReadError::Goodbye(reason)) if reason.refusal == ConnectionRefusal::Stranger && has_joined => {
                self.call(address, Caller::Operator).await
            }
            _ => called,
        }
    }

    async fn call(&self, address: SocketAddr, caller: Caller) -> CallResult {
        if let Some(security) = &self.security {
            let stream = TcpStream::connect(address).await?;
            let credentials = security.credentials();
            match drachma_tls::connect(stream, &credentials, None, Purpose::Peer).await {
                Ok((stream, certificate)) => {
                    let node = security.node_of(&certificate).filter(|node| *node != self.identity.node);
                    node.ok_or("not the valid certificate of another node")?;
                    return self.send_map(stream, caller).await;
                }
                Err(error) if security.allows_plain && drachma_tls::is_plain(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.send_map(TcpStream::connect(address).await?, caller).await
    }

    async fn send_map(&self, stream: impl AsyncRead + AsyncWrite, caller: Caller) -> CallResult {
        let hello = Hello { caller, ..self.identity.hello() };
        let mut greeted = greet(tokio::io::split(stream), &hello, LIMIT_HELLO).await?;
        let mut out = Vec::new();
        MapMessage::Map(self.identity.view.map()).encode_frame(&mut out, greeted.welcome.version);
        greeted.writer.write_all(&out).await?;
        Ok(greeted.writer.shutdown().await?)
    }
}
