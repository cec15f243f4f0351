//! Free ports for clusters that must not interfere with others.
//!
//! It is not sufficient that a port was free a moment ago. A node's port must also stay free while the node is down,
//! and the system assigns ports of its own range to outgoing connections. (A client that keeps trying to reach a node
//! that is down may even be connected to itself.) So ports are taken from below that range, in blocks whose first port,
//! the guard, stays bound while the cluster exists: two clusters never share a block.

use std::io;
use std::net::{Ipv4Addr, TcpListener};

const FIRST_PORT: u16 = 10_240;
const BLOCK_SIZE: u16 = 16;

/// Ports reserved for this process until this is dropped.
#[derive(Debug)]
pub struct Ports {
    _guards: Vec<TcpListener>,
    pub ports: Vec<u16>,
}

/// Reserves `count` ports that no process listens on. `seed` determines where the search starts.
///
/// # Errors
/// If fewer are free.
pub fn reserve(count: usize, seed: u64) -> io::Result<Ports> {
    let blocks = u64::from((first_ephemeral_port() - FIRST_PORT) / BLOCK_SIZE);
    let mut taken = Ports { _guards: Vec::new(), ports: Vec::new() };
    for step in 0..blocks {
        if taken.ports.len() >= count {
            break;
        }
        let block = (seed.wrapping_add(step) % blocks) as u16;
        let first = FIRST_PORT + block * BLOCK_SIZE;
        let Ok(guard) = bind(first) else { continue };
        taken._guards.push(guard);
        taken.ports.extend((first + 1..first + BLOCK_SIZE).filter(|port| bind(*port).is_ok()));
    }
    taken.ports.truncate(count);
    if taken.ports.len() < count {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, format!("fewer than {count} ports are free")));
    }
    Ok(taken)
}

/// A port for `up --port` whose `needed` ports are all free and in no reserved block. They are not reserved: the nodes
/// take them at once. `needed` returns `None` if a port does not suit. `seed` determines where the search starts.
pub fn find(seed: u64, needed: impl Fn(u16) -> Option<Vec<u16>>) -> Option<u16> {
    const ATTEMPTS: u64 = 200;
    /// A prime, so that the attempts spread over the range.
    const STRIDE: u64 = 1009;
    let is_free = |port: u16| bind(port).is_ok() && bind(port - port % BLOCK_SIZE).is_ok();
    let range = u64::from(first_ephemeral_port() - FIRST_PORT);
    let mut candidates = (0..ATTEMPTS).map(|step| FIRST_PORT + (seed.wrapping_add(step * STRIDE) % range) as u16);
    candidates.find(|port| needed(*port).is_some_and(|ports| ports.into_iter().all(is_free)))
}

fn bind(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}

/// The first port of the range from which the system assigns ports to outgoing connections.
fn first_ephemeral_port() -> u16 {
    const LINUX_DEFAULT: u16 = 32_768;
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let first = text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(LINUX_DEFAULT);
    // If the system uses nearly all ports itself, there is no better choice.
    if first < FIRST_PORT + 64 * BLOCK_SIZE { LINUX_DEFAULT } else { first }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_clusters_never_share_a_port() {
        let seed = u64::from(std::process::id());
        let first = reserve(40, seed).unwrap();
        let second = reserve(9, seed).unwrap();
        assert_eq!((first.ports.len(), second.ports.len()), (40, 9));
        assert!(second.ports.iter().all(|port| !first.ports.contains(port)));
        assert!(first.ports.iter().all(|port| *port < first_ephemeral_port()));
        let reserved = first.ports[0];
        let found = find(u64::from(reserved - FIRST_PORT), |port| Some(vec![port]));
        assert!(found.is_some_and(|port| port != reserved), "{found:?}");
    }
}
