//! Finds links that keep losing packets.
//!
//! TCP hides a loss as a short stall, which a probe seldom meets, and cannot tell from a busy processor. But the
//! operating system counts the packets that it sends again. Only Linux is asked; elsewhere no link counts as lossy.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use drachma_protocol::ids::NodeId;
use drachma_protocol::time::{Span, Time};

const SAMPLE_INTERVAL: Span = Span::from_millis(1_000);
/// The number of intervals by which a connection is judged.
const INTERVALS: usize = 10;
/// A lossy connection has resent packets in at least this many of them. One outage or one full queue affects fewer.
const LOSSY_INTERVALS: usize = 5;
/// It has also resent at least this share of its packets. TCP provokes smaller losses itself, to find a link's speed.
const LOSSY_PERCENT: u64 = 3;

/// The two ends of a TCP connection.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Endpoints {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
}

/// A connection's packets with data. The counters wrap around.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Packets {
    sent: u32,
    resent: u32,
}

/// The counters of one connection at the ends of its latest intervals.
#[derive(Default)]
struct History(VecDeque<Packets>);

impl History {
    fn add(&mut self, packets: Packets) {
        if self.0.len() > INTERVALS {
            self.0.pop_front();
        }
        self.0.push_back(packets);
    }

    /// The percentage of resent packets, if the connection is lossy.
    fn loss(&self) -> Option<u64> {
        let intervals = self.0.iter().zip(self.0.iter().skip(1));
        let lossy_intervals = intervals.filter(|(start, end)| start.resent != end.resent).count();
        let first = self.0.front()?;
        let last = self.0.back()?;
        let resent = u64::from(last.resent.wrapping_sub(first.resent));
        let percent = (100 * resent).checked_div(last.sent.wrapping_sub(first.sent).into())?;
        (lossy_intervals >= LOSSY_INTERVALS && percent >= LOSSY_PERCENT).then_some(percent)
    }
}

/// Watches the connections of a node's links.
#[derive(Default)]
pub(crate) struct LossMeter {
    histories: BTreeMap<(NodeId, Endpoints), History>,
    next_sample: Time,
}

impl LossMeter {
    /// The peers to which one of these connections is lossy, each with the percentage of the packets that were resent.
    pub(crate) fn measure(&mut self, connections: Vec<(NodeId, Endpoints)>, now: Time) -> BTreeMap<NodeId, u64> {
        self.histories.retain(|connection, _| connections.contains(connection));
        if now >= self.next_sample {
            self.next_sample = now + SAMPLE_INTERVAL;
            for (peer, endpoints) in connections {
                if let Some(packets) = count_packets(endpoints) {
                    self.histories.entry((peer, endpoints)).or_default().add(packets);
                }
            }
        }
        self.histories.iter().filter_map(|((peer, _), history)| Some((*peer, history.loss()?))).collect()
    }
}

#[cfg(not(target_os = "linux"))]
fn count_packets(_: Endpoints) -> Option<Packets> {
    None
}

/// Asks the kernel for a connection's `tcp_info`, as `ss` does. The layouts are those of sock_diag(7) and tcp(7).
/// Returns `None` if the connection has ended, or a sandbox forbids the question.
#[cfg(target_os = "linux")]
fn count_packets(Endpoints { local, remote }: Endpoints) -> Option<Packets> {
    use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    const INET_DIAG_INFO: u16 = 2;
    const REQUEST_BYTES: u32 = 72;
    // The sizes of `nlmsghdr` and `inet_diag_msg`, after which the response has its attributes.
    const FIRST_ATTRIBUTE: usize = 16 + 72;
    // The offsets of `tcpi_total_retrans` and `tcpi_data_segs_out`.
    const RESENT: usize = 100;
    const SENT: usize = 156;

    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]); // No sequence number or sender.
    request.extend([family.as_raw() as u8, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0]);
    request.extend(u32::MAX.to_ne_bytes()); // Any state.
    request.extend(local.port().to_be_bytes());
    request.extend(remote.port().to_be_bytes());
    for address in [local, remote] {
        let end = request.len() + 16;
        match address {
            SocketAddr::V4(address) => request.extend(address.ip().octets()),
            SocketAddr::V6(address) => request.extend(address.ip().octets()),
        }
        request.resize(end, 0);
    }
    request.extend([0; 4]); // Any interface.
    request.extend([u8::MAX; 8]); // No cookie.

    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG)).ok()?;
    rustix::net::send(&socket, &request, SendFlags::empty()).ok()?;
    let mut buffer = [0; 2048];
    let (length, _) = rustix::net::recv(&socket, &mut buffer, RecvFlags::empty()).ok()?;
    let response = &buffer[..length];

    let short = |at: usize| Some(u16::from_ne_bytes(*response.get(at..)?.first_chunk()?));
    if short(4)? != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    // An attribute has its length, its type, and its content.
    let mut at = FIRST_ATTRIBUTE;
    while short(at + 2)? != INET_DIAG_INFO {
        at += usize::from(short(at)?).next_multiple_of(4).max(4);
    }
    let info = response.get(at + 4..at + usize::from(short(at)?))?;
    let counter = |at: usize| Some(u32::from_ne_bytes(*info.get(at..)?.first_chunk()?));
    Some(Packets { sent: counter(SENT)?, resent: counter(RESENT)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The loss of a connection that has sent `sent` packets in each interval, and has resent these.
    fn loss(sent: u32, resent: &[u32]) -> Option<u64> {
        let mut total = Packets { sent: u32::MAX - 100, resent: u32::MAX - 2 };
        let mut history = History::default();
        history.add(total);
        for resent in resent {
            total = Packets { sent: total.sent.wrapping_add(sent), resent: total.resent.wrapping_add(*resent) };
            history.add(total);
        }
        history.loss()
    }

    #[test]
    fn only_a_large_loss_that_lasts_counts() {
        assert_eq!(loss(30, &[3; 5]), Some(10));
        assert_eq!(loss(30, &[0, 0, 20, 20, 0, 0]), None, "one outage");
        assert_eq!(loss(1_000, &[10; 10]), None, "a full link");
        assert_eq!(loss(0, &[0; 10]), None, "an idle link");
        assert_eq!(loss(30, &[[3; 6], [0; 6]].concat()), None, "a link that has recovered");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_kernel_counts_the_packets_of_a_connection() {
        use std::io::{Read, Write};
        use std::net::{TcpListener, TcpStream};

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        sender.set_nodelay(true).unwrap();
        let (mut receiver, local) = listener.accept().unwrap();
        let endpoints = Endpoints { local, remote: sender.peer_addr().unwrap() };
        for _ in 0..3 {
            sender.write_all(b"x").unwrap();
            receiver.read_exact(&mut [0]).unwrap();
        }
        match count_packets(endpoints) {
            Some(packets) => assert_eq!(packets.sent - packets.resent, 3),
            None => eprintln!("skipped: this kernel does not answer questions about sockets"),
        }
    }
}
