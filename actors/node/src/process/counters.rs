//! The node's named counters, as shown by `status`.
//!
//! A counter only grows (except for those named `*_open`). Any thread updates it with relaxed atomics. Nothing depends
//! on its value.

use std::sync::atomic::{AtomicU64, Ordering};

use drachma_protocol::message::operator::Counter;

use super::logging;

/// The description of the one counter that belongs to the process.
const LOG_LINES_DROPPED: &str = " Log lines lost because standard error was not read, or could not be written.";

#[derive(Debug, Default)]
pub(crate) struct AtomicCounter(AtomicU64);

impl AtomicCounter {
    pub(crate) fn increment(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Subtracts one, for things that are currently open.
    pub(crate) fn decrement(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

pub(crate) struct CounterReading {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) value: u64,
}

macro_rules! counters {
    ($(#[doc = $help:literal] $name:ident),+ $(,)?) => {
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(#[doc = $help] pub(crate) $name: AtomicCounter),+
        }

        impl Counters {
            /// Every counter, in a fixed order.
            pub(crate) fn all(&self) -> Vec<Counter> {
                let counter = |CounterReading { name, value, .. }| Counter { name: name.to_owned(), value };
                self.described().into_iter().map(counter).collect()
            }

            /// The same with their descriptions.
            pub(crate) fn described(&self) -> Vec<CounterReading> {
                let dropped =
                    CounterReading { name: "log_lines_dropped", help: LOG_LINES_DROPPED, value: logging::dropped() };
                vec![$(CounterReading { name: stringify!($name), help: $help, value: self.$name.get() }),+, dropped]
            }
        }
    };
}

counters! {
    /// Connections accepted.
    connections_accepted,
    /// Open connections, before or after Hello.
    connections_open,
    /// Connected clients.
    clients_open,
    /// Clients refused because of the connection limit, with no idle client to disconnect.
    connections_refused,
    /// Clients disconnected to make room for a new one: the one idle for longest.
    clients_gave_way,
    /// Other connections closed to make room for a new one: before Hello, or an older one of the same node.
    others_gave_way,
    /// Tunnels from clients through this node to another one.
    tunnels_open,
    /// Tunnels refused: the other node is unreachable, there are too many, or the caller has no certificate.
    tunnels_refused,
    /// Bytes passed through tunnels, in both directions.
    tunnel_bytes,
    /// Open connections to the HTTP API and the metrics.
    http_connections_open,
    /// Such connections that were closed because they were silent, or to make room for another.
    http_connections_closed,
    /// Requests that the HTTP API has answered.
    http_requests,
    /// Those without a valid token (401).
    http_unauthorized,
    /// Those that got no final answer (429 or 5xx).
    http_unavailable,
    /// Connections that the operating system failed to accept.
    accept_errors,
    /// Connections closed because Hello did not arrive in time.
    handshakes_timed_out,
    /// TLS handshakes completed.
    handshakes,
    /// Callers that failed the TLS handshake, or came without TLS although it is required.
    handshakes_failed,
    /// Open connections closed because their certificate, token, user or CA lost its access.
    connections_revoked,
    /// Changes of the node's identity file or access.toml that took effect.
    tls_reloads,
    /// Changes of these files that were ignored because the file is unusable.
    tls_reloads_failed,
    /// Hellos refused: wrong version or cluster, not a member, or a certificate without access.
    hello_refused,
    /// Frames over the size limit.
    frames_too_large,
    /// Frames with a wrong checksum.
    frames_bad_checksum,
    /// Frames that are malformed, unknown, or invalid in the connection's state.
    frames_malformed,
    /// Connections closed because the rest of a frame did not arrive in time.
    frames_late,
    /// Messages from other nodes delivered to a role.
    peer_messages,
    /// Messages from other nodes for a group without a replica on this node.
    peer_messages_misrouted,
    /// Paxos messages dropped because their sender is not a member of the group.
    peer_messages_not_member,
    /// Calls of placers and closers dropped because the sender is no voter of its group, or needs no such call.
    placer_calls_refused,
    /// Messages from other nodes dropped because the role's mailbox is full.
    peer_messages_dropped,
    /// Messages for a replica dropped because the log's queue is full.
    log_full_dropped,
    /// Records that had to wait for the log.
    log_full,
    /// Connections made to other nodes.
    links_made,
    /// Connections to other nodes lost.
    links_lost,
    /// Frames for another node dropped because its connection is down.
    link_down_dropped,
    /// Frames for another node dropped because its connection's buffer is full.
    link_full_dropped,
    /// Frames for another node dropped because they exceed the size limit: a bug.
    link_oversized_dropped,
    /// Whole cluster maps received from other nodes.
    maps_received,
    /// Digests of cluster maps received from other nodes.
    map_digests_received,
    /// Single changes of the cluster map received from other nodes.
    map_updates_received,
    /// Changes of the cluster map written to disk.
    maps_written,
    /// Facts refused because they concern another node or group of the same name.
    map_conflicts,
    /// Hellos refused because two processes run as the calling node.
    duplicate_nodes_refused,
    /// Replicas created because the cluster map names this node.
    replicas_created,
    /// Replicas deleted because their group's log has confirmed that they are no longer needed.
    replicas_deleted,
    /// Replicas stopped without that confirmation, whose files are kept in `aside` in the data directory.
    replicas_kept_aside,
    /// Requests accepted from clients.
    requests,
    /// Requests refused because the unanswered ones take too many bytes.
    requests_overloaded,
    /// Requests for a group without a replica on this node.
    requests_misrouted,
    /// Requests that were denied, wholly or in part, because their user lacks a right.
    requests_denied,
    /// Responses sent to clients.
    responses,
    /// Responses for which no client waits any more.
    responses_unwanted,
    /// Responses larger than a frame: a bug.
    responses_oversized,
    /// Clients disconnected because they do not read their responses.
    slow_clients_disconnected,
}

#[cfg(test)]
mod tests {
    use super::Counters;

    #[test]
    fn counts_are_reported_by_name() {
        let counters = Counters::default();
        counters.requests.add(3);
        counters.clients_open.increment();
        counters.clients_open.decrement();
        let value = |name: &str| counters.all().iter().find(|counter| counter.name == name).unwrap().value;
        assert_eq!((value("requests"), value("clients_open")), (3, 0));
    }
}
