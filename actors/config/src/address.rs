//! Addresses: where a node is reached, where it listens, and where it serves metrics.

use std::net::{IpAddr, SocketAddr};

use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::cluster::ADDRESS_LIMIT;

use super::{NodeSettings, Settings};

/// The addresses on a node's command line.
#[derive(Clone, Debug, Default)]
pub struct OwnAddresses {
    /// Where nodes and clients reach it.
    pub address: Option<String>,
    /// Where it listens; without a port, on that of its address.
    pub listen: Option<(IpAddr, Option<u16>)>,
    /// Where it serves metrics.
    pub metrics: Option<String>,
    /// Where it serves HTTP.
    pub http: Option<String>,
}

/// Checks an address to connect to, and returns its canonical form. Names are not resolved, because they may not exist
/// yet.
///
/// # Errors
/// Returns a description of the expected form.
pub fn address(text: &str) -> Result<String, String> {
    let checked = bindable(text)?;
    let Ok(socket) = checked.parse::<SocketAddr>() else { return Ok(checked) };
    let why = match socket.ip().to_canonical() {
        ip if ip.is_unspecified() => "is a wildcard, which belongs in `listen` or --listen",
        ip if ip.is_multicast() || ip == IpAddr::from([255; 4]) => "stands for many hosts",
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            "is link-local, so other machines need a zone of their own for it"
        }
        ip => return Ok(SocketAddr::new(ip, socket.port()).to_string()),
    };
    Err(format!("`{text}` {why}: give an address or name at which nodes and clients reach the node"))
}

/// Checks an address to listen on, which may be a wildcard.
///
/// # Errors
/// Returns a description of the expected form.
pub fn bindable(text: &str) -> Result<String, String> {
    if text.len() > ADDRESS_LIMIT {
        return Err(format!("an address must have at most {ADDRESS_LIMIT} bytes"));
    }
    let parts = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    match (parts.filter(|(_, port)| *port > 0), text.parse::<SocketAddr>()) {
        (None, _) => Err(format!("expected host:port with a port from 1 to 65535, got `{text}`")),
        (Some(_), Ok(socket)) => Ok(socket.to_string()),
        (Some((host, port)), _) if is_name(host) => Ok(format!("{}:{port}", host.to_ascii_lowercase())),
        _ => Err(format!(
            "expected host:port, such as node1.example.com:7101, 10.0.0.1:7101 or [fd00::1]:7101, got `{text}`"
        )),
    }
}

fn is_name(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_plain);
    // Resolvers take `0`, `0x0` and `127.1` for IP addresses. Container ids, which begin with any digit, are names.
    let is_number = |label: &str| match label.strip_prefix("0x") {
        Some(digits) => digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => label.len() <= 11 && label.bytes().all(|byte| byte.is_ascii_digit()),
    };
    host.split('.').all(is_label) && !host.split('.').all(is_number)
}

/// Reads an IP address with an optional port.
///
/// # Errors
/// Returns a description of the expected form.
pub fn listen(text: &str) -> Result<(IpAddr, Option<u16>), String> {
    match (text.parse::<SocketAddr>(), text.trim_matches(['[', ']']).parse()) {
        (Ok(socket), _) if socket.port() > 0 => Ok((socket.ip(), Some(socket.port()))),
        (_, Ok(ip)) => Ok((ip, None)),
        _ => Err(format!("expected an IP address with or without a port, such as 0.0.0.0 or [::]:7101, got `{text}`")),
    }
}

/// The host, without brackets, and the port of a checked address.
pub fn split(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

/// The address at which a program on the same machine reaches a listener: loopback instead of a wildcard.
pub fn on_this_machine(listening: &str) -> String {
    match split(listening) {
        ("0.0.0.0", port) => format!("127.0.0.1:{port}"),
        ("::", port) => format!("[::1]:{port}"),
        _ => listening.to_owned(),
    }
}

pub(super) fn is_loopback(address: &str) -> bool {
    let (host, _) = split(address);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

impl Settings {
    /// The address that a node binds to: its own, except for what `--listen` or `listen` say.
    pub(super) fn listen_address(&self, node: &NodeSettings) -> String {
        let configured = self.listen.as_ref().and_then(|host| Some((host.parse().ok()?, None)));
        match self.own.listen.or(configured) {
            Some((ip, port)) => {
                let (_, own_port) = split(&node.address);
                SocketAddr::new(ip, port.unwrap_or(own_port)).to_string()
            }
            None => node.address.clone(),
        }
    }

    /// The address on which a node serves its metrics.
    pub fn metrics_address(&self, node: NodeId) -> Option<String> {
        let configured = || {
            let (host, port) = self.metrics.as_ref()?;
            Some(format!("{host}:{}", port.saturating_add(self.port_offset(node))))
        };
        self.own.metrics.clone().or_else(configured)
    }

    /// How far a node's metrics or HTTP port is from the configured one: not at all if the node has its own host;
    /// otherwise counted from n1. Only the configuration counts, so that the port does not change with the cluster map.
    pub(super) fn port_offset(&self, node: NodeId) -> u16 {
        let Some(address) = self.node_address(node) else { return 0 };
        let (host, port) = split(address);
        let is_neighbour =
            |other: &NodeSettings| matches!(split(&other.address), (theirs, other) if theirs == host && other != port);
        if is_loopback(address) || self.listed.iter().any(is_neighbour) { node.0.saturating_sub(1) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_others_can_reach_is_published() {
        for (text, canonical) in [
            ("10.0.0.1:7101", "10.0.0.1:7101"),
            ("[FD00:0::1]:7101", "[fd00::1]:7101"),
            ("[::ffff:10.0.0.1]:1", "10.0.0.1:1"),
            ("Ledger-0.ledger.svc.:07101", "ledger-0.ledger.svc.:7101"),
            ("compose_n1_1:1", "compose_n1_1:1"),
            ("123456789012:1", "123456789012:1"),
        ] {
            assert_eq!(address(text).as_deref(), Ok(canonical));
        }
        let wildcards = ["0.0.0.0:1", "[::]:1", "[0::0]:1", "[::ffff:0.0.0.0]:1", "0:1", "0x0:1", "0.0:1", "*:1", ":1"];
        let others = ["::1:7101", "fd00::1", "[fe80::1%2]:1", "224.0.0.1:1", "255.255.255.255:1", "10.0.0.256:1"];
        let typos = ["http://a:1", "a b:1", "a..b:1", "$(POD_IP):1", "a:0", "a:65536", "a"];
        for wrong in wildcards.iter().chain(&others).chain(&typos) {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_node_listens_on_an_ip_address_with_or_without_a_port() {
        let port = |text| listen(text).ok().map(|(_, port)| port);
        assert_eq!(["0.0.0.0", "::", "[::]", "[::]:5"].map(port), [Some(None), Some(None), Some(None), Some(Some(5))]);
        assert_eq!(["host:5", "0.0.0.0:0", ":5"].map(port), [None; 3]);
    }
}
