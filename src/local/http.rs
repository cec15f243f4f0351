//! The HTTP ports of a local cluster whose configuration has none.

use std::net::{Ipv4Addr, TcpListener};

use drachma_config::address::{on_this_machine, split};
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::NodeId;
use drachma_tls::Token;

use super::{LocalCluster, LocalError, ports};

/// The HTTP port of a node unless the configuration has one: below n1's own port, counting down. `None` if that would
/// be below 1.
pub fn http_port(settings: &Settings, node: NodeId) -> Option<u16> {
    let first = settings.nodes().first()?;
    let (_, port) = split(&first.address);
    let base = port.checked_sub(first.id.0)?;
    (base + 1).checked_sub(node.0).filter(|port| *port > 0)
}

impl LocalCluster {
    /// Lets the nodes serve HTTP on loopback; call it before they start. Unless the configuration has an address, n1
    /// gets the port below its own, n2 the one below that, and so on. A cluster on free ports gets further free ones.
    ///
    /// # Errors
    /// If the cluster has no TLS and so no users, or a port is taken.
    pub fn enable_http(&mut self) -> Result<(), LocalError> {
        if self.settings.tls_mode() == TlsMode::Off {
            return Err(LocalError::State("it needs users, and so [tls]".to_owned()));
        }
        let assigned = self.local_nodes().into_iter().try_for_each(|node| self.assign_http(node));
        assigned.inspect_err(|_| self.http.clear())
    }

    pub(super) fn assign_http(&mut self, node: NodeId) -> Result<(), LocalError> {
        if self.http_address(node).is_some() {
            return Ok(());
        }
        let port = if self.ports.is_empty() { self.default_http_port(node)? } else { self.free_port()? };
        self.http.insert(node.0, format!("127.0.0.1:{port}"));
        Ok(())
    }

    fn default_http_port(&self, node: NodeId) -> Result<u16, LocalError> {
        let port = http_port(&self.settings, node).unwrap_or(0);
        let is_free = || TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        if port == 0 || self.settings.node_listening_at(&format!("127.0.0.1:{port}")).is_some() || !is_free() {
            return Err(LocalError::State(format!(
                "{node} cannot use port {port}; choose others with --port or [http] address"
            )));
        }
        Ok(port)
    }

    /// A port that stays reserved while this cluster exists.
    pub(super) fn free_port(&mut self) -> Result<u16, LocalError> {
        let taken = ports::reserve(1, crate::id::random().unwrap_or(0) as u64);
        let taken = taken.map_err(|error| LocalError::io("cannot find a free port".to_owned(), error))?;
        let port = taken.ports[0];
        self.ports.push(taken);
        Ok(port)
    }

    fn http_address(&self, node: NodeId) -> Option<String> {
        self.http.get(&node.0).cloned().or_else(|| self.settings.http_address(node))
    }

    /// Where a program on this machine reaches a node's HTTP API, such as `http://127.0.0.1:7100`.
    pub fn http_url(&self, node: NodeId) -> Option<String> {
        let address = on_this_machine(&self.http_address(node)?);
        Some(format!("http{}://{address}", if self.settings.has_https() { "s" } else { "" }))
    }

    /// The URLs of all local nodes that serve HTTP.
    pub fn http_urls(&self) -> Vec<String> {
        self.local_nodes().into_iter().filter_map(|node| self.http_url(node)).collect()
    }

    /// The owner's token, which is created when the first node with HTTP starts.
    ///
    /// # Errors
    /// If its file is missing or unusable.
    pub fn owner_token(&self) -> Result<Token, LocalError> {
        Token::load(&self.tls().owner_token()).map_err(|error| LocalError::Data(error.to_string()))
    }
}
