//! Tracks resource use per connection owner, so that more connections do not earn a larger share.

use std::cell::Cell;
use std::net::{IpAddr, Ipv6Addr};

use drachma_config::NodeLimits;
use drachma_protocol::model::UserName;

use tokio::sync::Notify;

/// All connections of an owner together may have this many times the unanswered requests that one connection may.
const CONNECTIONS: usize = 8;

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum ConnectionOwner {
    /// With TLS: the user, from any address.
    User(UserName),
    /// Without TLS: the [`network`] of the address.
    Address(IpAddr),
}

/// The unit that counts as one address. For IPv6 this is the /64 network, because a single machine usually has all of
/// it.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
        address => address,
    }
}

/// The sums over all connections of one owner.
#[derive(Debug, Default)]
pub(crate) struct OwnerUsage {
    /// The number of unanswered requests.
    pub(crate) requests: Cell<usize>,
    /// Their size in bytes.
    pub(crate) request_bytes: Cell<usize>,
    /// The size of incomplete frames in bytes.
    pub(crate) partial_bytes: Cell<usize>,
    /// The size of unread responses in bytes.
    pub(crate) answer_bytes: Cell<usize>,
    pub(crate) tunnels: Cell<usize>,
    /// Signals that the owner is no longer full.
    pub(crate) has_capacity: Notify,
}

impl OwnerUsage {
    /// Whether so much is unanswered that the owner's busy connections are not read.
    pub(crate) fn is_full(&self, limits: &NodeLimits) -> bool {
        self.requests.get() / CONNECTIONS >= limits.requests_per_client
            || self.request_bytes.get() / CONNECTIONS >= limits.request_bytes_per_client
    }

    pub(crate) fn admit(&self, bytes: usize) {
        self.requests.update(|count| count + 1);
        self.request_bytes.update(|sum| sum + bytes);
    }

    /// Removes requests with a total size of `bytes`.
    pub(crate) fn release(&self, requests: usize, bytes: usize, limits: &NodeLimits) {
        let was_full = self.is_full(limits);
        self.requests.update(|count| count - requests);
        self.request_bytes.update(|sum| sum - bytes);
        if was_full && !self.is_full(limits) {
            self.has_capacity.notify_waiters();
        }
    }
}
