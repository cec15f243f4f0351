//! The network: connections opened by others ([`listener`], [`connection`]), and those that this node opens to its
//! peers ([`link`]). It handles frames, Hello, limits and budgets, and knows no roles: decoded frames go to the
//! [`InboundHandler`].
//!
//! All resources are limited by [`NodeLimits`]. [`slots`] decides which connection to evict at the limit.
//! Incoming data is limited by not reading clients with too many unanswered requests, refusing requests when the
//! node has too many, and dropping peers' messages for a full mailbox. Outgoing data is limited by dropping frames for
//! a peer whose link is full, and disconnecting clients that do not read. All of this is counted.
//!
//! With TLS, a connection first passes the [`handshake`] thread, and [`admission`] compares its Hello with its
//! certificate. Connection slots and budgets are divided by [`owner`]. [`duplicate_node`] keeps out two processes that
//! run as one node.
//!
//! A slow connection is not a dead one. The receiver reports a [`backlog`] that makes progress to the roles of both
//! nodes, and the sender replaces a connection only if a [`probe`] finds it silent.
//!
//! A client's connection may become a [`tunnel`] to another node. HTTP has a server of its own, [`web`].
//!
//! For tests of whole clusters, [`faults`] can be injected if the configuration allows it.

pub(crate) mod admission;
mod backlog;
pub(crate) mod client;
pub(crate) mod connection;
mod delay_line;
pub(crate) mod duplicate_node;
pub(crate) mod faults;
pub(crate) mod handshake;
pub(crate) mod handshake_queue;
pub(crate) mod hello;
mod injector;
pub(crate) mod link;
pub(crate) mod listener;
pub(crate) mod loss;
pub(crate) mod owner;
mod probe;
mod request_kind;
mod resolver;
pub(crate) mod seeds;
pub(crate) mod slots;
pub(crate) mod tunnel;
pub mod web;
pub(crate) mod writer;

#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod link_tests;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_actors::role::{Backlog, Input};
use drachma_config::NodeLimits;
use drachma_framing::reader::ReadBuffer;
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::Request;
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::model::Grant;
use drachma_protocol::share::Pool;

use crate::process::clock::Clock;
use crate::process::counters::Counters;
use crate::process::tasks::Tasks;
use crate::security::Security;
pub(crate) use client::ConnectedClient;
use duplicate_node::PeerProcesses;
pub(crate) use faults::Faults;
pub(crate) use hello::LocalIdentity;
pub(crate) use link::{LinkObserver, Links, Reachability, ReconnectSignal};
pub(crate) use request_kind::RequestKind;
use slots::ConnectionSlots;

/// Configures the socket of a connection: no delayed sending, and the operating system detects when the other side has
/// disappeared, so that the process need not wake up to check.
///
/// # Errors
/// If the operating system refuses. The connection still works.
pub(crate) fn configure_socket(stream: &tokio::net::TcpStream) -> std::io::Result<()> {
    use rustix::net::sockopt;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(60))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(10))?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    Ok(())
}

/// Receives decoded frames.
pub(crate) trait InboundHandler {
    /// A peer has sent a valid Hello.
    fn on_peer(&self, node: NodeId);
    /// Messages from one read, from a peer to one role, with a total size of `bytes`.
    fn on_messages(&self, to: Address, inputs: Vec<Input>, bytes: usize);
    /// A peer's bytes are arriving more slowly than they were sent.
    fn on_backlog(&self, backlog: Backlog);
    /// A node has sent a valid message about the cluster map. `from` is `None` for an introduction without TLS.
    fn on_map(&self, from: Option<NodeId>, message: &MapMessage);
    /// A client has sent a valid Hello.
    fn on_client(&self, client: Rc<ConnectedClient>);
    /// Accepted requests from one read of a client's connection.
    fn on_requests(&self, requests: Vec<(Origin, Request)>);
    fn on_client_gone(&self, connection: u64);
}

/// A limited number of bytes or tunnels, shared by many users.
#[derive(Debug)]
pub(crate) struct Budget {
    used: Cell<usize>,
    limit: usize,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Budget {
        Budget { used: Cell::new(0), limit }
    }

    /// Takes some, even beyond the limit.
    pub(crate) fn take(&self, amount: usize) {
        self.used.set(self.used.get() + amount);
    }

    pub(crate) fn release(&self, amount: usize) {
        let left = self.used.get().checked_sub(amount);
        self.used.set(left.expect("only what was taken is returned"));
    }

    /// Whether an owner that holds `own` may take `more`. Peers have no owner.
    pub(crate) fn admits(&self, by: &Grant, own: Option<usize>, more: usize) -> bool {
        // With little memory, the largest request exceeds any share, and must not be refused forever.
        let own = own.filter(|_| self.used.get() > 0);
        let pool = Pool { limit: self.limit, used: self.used.get(), own };
        // Without a user, the owner is an address, which has a share, too.
        if by.user().is_some() { by.may_take(more, pool) } else { pool.admits(more) }
    }

    #[cfg(test)]
    pub(crate) fn used(&self) -> usize {
        self.used.get()
    }
}

/// State shared by all connections that others open.
pub(crate) struct ServerState {
    /// The node's identity, and the allowed callers.
    pub(crate) identity: LocalIdentity,
    pub(crate) limits: NodeLimits,
    pub(crate) counters: Arc<Counters>,
    pub(crate) clock: Clock,
    pub(crate) handler: Box<dyn InboundHandler>,
    /// The injected faults; `None` if fault injection is not allowed.
    pub(crate) faults: Option<Arc<Faults>>,
    /// `None` without TLS.
    pub(crate) security: Option<Arc<Security>>,
    /// The decrypted bytes of one read.
    pub(crate) decrypted: RefCell<Vec<u8>>,
    /// The read buffer of the thread.
    pub(crate) scratch: ReadBuffer,
    /// Size of clients' complete requests in bytes.
    pub(crate) requests: Rc<Budget>,
    /// Size of clients' incomplete frames in bytes.
    pub(crate) partial: Rc<Budget>,
    /// Size of peers' incomplete frames in bytes.
    pub(crate) peers: Rc<Budget>,
    /// Size of clients' unread responses in bytes.
    pub(crate) answers: Rc<Budget>,
    /// The number of tunnels.
    pub(crate) tunnels: Budget,
    pub(crate) tasks: Tasks,
    /// Decides which connections stay.
    pub(crate) slots: ConnectionSlots,
    /// The processes of other nodes.
    pub(crate) processes: RefCell<PeerProcesses>,
    /// The number of the last connection; never reused.
    pub(crate) last_connection: Cell<u64>,
}

impl ServerState {
    pub(crate) fn new(
        identity: LocalIdentity,
        limits: NodeLimits,
        counters: Arc<Counters>,
        clock: Clock,
        handler: Box<dyn InboundHandler>,
        tasks: Tasks,
    ) -> ServerState {
        ServerState {
            slots: ConnectionSlots::new(limits, identity.view.clone(), counters.clone()),
            identity,
            limits,
            clock,
            handler,
            faults: None,
            security: None,
            decrypted: RefCell::default(),
            tasks,
            scratch: ReadBuffer::default(),
            requests: Rc::new(Budget::new(limits.request_bytes)),
            partial: Rc::new(Budget::new(limits.partial_bytes)),
            peers: Rc::new(Budget::new(limits.peer_bytes)),
            answers: Rc::new(Budget::new(limits.answer_bytes)),
            tunnels: Budget::new(limits.tunnels),
            processes: RefCell::default(),
            last_connection: Cell::new(0),
            counters,
        }
    }

    fn next_connection(&self) -> u64 {
        self.last_connection.set(self.last_connection.get() + 1);
        self.last_connection.get()
    }
}
