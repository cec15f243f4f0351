//! Checks that a cluster does not mistake slowness for a failure. While nothing fails and nothing is lost, a group
//! keeps its leader, and few bytes are sent twice.
//!
//! These checks apply to slow runs: after the healing, or from the start if the run is calm.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_actors::role::Message;
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, Slot};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::Call;
use drachma_protocol::message::moves::{MoveMessage, StreamId};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::{PaxosMessage, TxnMessage};

use crate::checkers::ViolationClass;
use crate::world::cluster::Cluster;
use crate::world::context::Context;

/// The most leaders that a group may have in a row without an order or a restart: the winner of an election, its rival,
/// and two handovers to better nodes.
const MAX_LEADERS: u64 = 4;
/// The shortest interval at which roles repeat a request for data, in microseconds.
const FIRST_RETRY: u64 = 100_000;

#[derive(Default)]
pub(crate) struct SteadyChecks {
    leaders: BTreeMap<GroupId, Leaders>,
    streams: BTreeMap<StreamName, Stream>,
}

#[derive(Default)]
struct Leaders {
    ballot: Ballot,
    /// The nodes that have begun to lead since the last order or restart.
    unexplained: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum StreamKind {
    Accepts,
    CatchUp,
    Snapshot,
    Files,
    Move,
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct StreamName {
    receiver: NodeId,
    group: GroupId,
    /// A node may delete its replica, and later get a new one.
    incarnation: Option<Incarnation>,
    kind: StreamKind,
}

/// Names some data that a replica needs only once.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Unit {
    Accepted(Ballot, Slot),
    Chosen(Slot),
    Snapshot { slot: Slot, version: u64, offset: u64 },
    File { number: u64, offset: u64 },
    Move { stream: StreamId, number: u64 },
}

/// The data of one kind that was sent to one replica, by any sender.
#[derive(Default)]
struct Stream {
    units: BTreeSet<Unit>,
    senders: BTreeSet<NodeId>,
    new_bytes: u64,
    repeated_bytes: u64,
    largest_message: u64,
}

fn is_steady(ctx: &Context<'_>) -> bool {
    ctx.swarm.slowness.is_slow() && (ctx.healed || ctx.swarm.is_calm) && !ctx.is_scripted && !ctx.is_state_corrupted
}

impl SteadyChecks {
    /// A node that starts may have lost data, and may have led.
    pub(crate) fn on_start(&mut self, node: NodeId) {
        self.streams.retain(|name, _| name.receiver != node);
        for leaders in self.leaders.values_mut() {
            leaders.unexplained.clear();
        }
    }

    /// Some orders explain a new leader.
    pub(crate) fn on_call(&mut self, group: GroupId, call: &Call) {
        if let Call::Operator(OperatorCall::LeaderHandover(_) | OperatorCall::ChangeMembers(_)) = call {
            self.leaders.entry(group).or_default().unexplained.clear();
        }
    }

    pub(crate) fn on_sent(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &Cluster,
        from: Address,
        to: Address,
        message: &Message,
    ) {
        if !is_steady(ctx) || from.node == to.node {
            return;
        }
        if let Message::Paxos(PaxosMessage::Heartbeat(heartbeat)) = message {
            return self.on_leader(ctx, from, heartbeat.ballot);
        }
        let Some((kind, units)) = data_of(message) else { return };
        // A leader resends all entries after one that was lost before the healing.
        if kind == StreamKind::Accepts && !ctx.swarm.is_calm {
            return;
        }
        let incarnation =
            cluster.nodes.index_of(to.node).and_then(|node| cluster.nodes[node].disk.incarnation(to.group));
        let name = StreamName { receiver: to.node, group: to.group, incarnation, kind };
        // The healing may leave nodes down and links cut, and a damaged frame may still block a link.
        if !cluster.reaches(from.node, to.node) || cluster.transport.network.is_in_mid_frame() {
            self.streams.remove(&name);
            return;
        }
        let stream = self.streams.entry(name).or_default();
        stream.add(from.node, &units);
        let limit = stream.limit(ctx.swarm.slowness.commit_time());
        if stream.repeated_bytes > limit {
            let text = format!(
                "{kind:?} of {} on {}: nothing was lost, but {} bytes were sent again for {} new ones; the limit is {limit}",
                to.group, to.node, stream.repeated_bytes, stream.new_bytes
            );
            ctx.fail("resends", ViolationClass::Liveness, text);
        }
    }

    fn on_leader(&mut self, ctx: &mut Context<'_>, leader: Address, ballot: Ballot) {
        let leaders = self.leaders.entry(leader.group).or_default();
        if ballot <= leaders.ballot {
            return;
        }
        leaders.ballot = ballot;
        leaders.unexplained.push(leader.node);
        if leaders.unexplained.len() as u64 > MAX_LEADERS {
            let text = format!("nothing fails, but {} was led by {:?} in turn", leader.group, leaders.unexplained);
            ctx.fail("leadership", ViolationClass::Liveness, text);
        }
    }
}

impl Stream {
    /// A new replica asks all its peers at once, so the first message of each sender repeats nothing.
    fn add(&mut self, sender: NodeId, units: &[(Unit, usize)]) {
        let is_first = self.senders.insert(sender);
        let mut size = 0;
        for &(unit, bytes) in units {
            if self.units.insert(unit) {
                self.new_bytes += bytes as u64;
            } else if !is_first {
                self.repeated_bytes += bytes as u64;
            }
            size += bytes as u64;
        }
        self.largest_message = self.largest_message.max(size);
    }

    /// The bytes that may be repeated: as many as were new. Besides, a role that has not measured the `delay` yet
    /// repeats a message at doubling intervals until the first answer arrives.
    fn limit(&self, delay: u64) -> u64 {
        let retries = u64::from((1 + delay / FIRST_RETRY).ilog2()) + 1;
        self.new_bytes + retries * self.largest_message
    }
}

/// The data in a message, with the size of each unit.
fn data_of(message: &Message) -> Option<(StreamKind, Vec<(Unit, usize)>)> {
    let entries = |start: Slot, entries: &[Bytes], unit: &dyn Fn(Slot) -> Unit| {
        entries.iter().enumerate().map(|(index, entry)| (unit(start.plus(index)), entry.len())).collect()
    };
    Some(match message {
        Message::Paxos(PaxosMessage::Accept(accept)) => {
            (StreamKind::Accepts, vec![(Unit::Accepted(accept.ballot, accept.slot), accept.entry.len())])
        }
        Message::Paxos(PaxosMessage::Synchronise(part)) => {
            (StreamKind::Accepts, entries(part.start, &part.entries, &|slot| Unit::Accepted(part.ballot, slot)))
        }
        Message::Paxos(PaxosMessage::ChosenEntries(page)) => {
            (StreamKind::CatchUp, entries(page.start, &page.entries, &Unit::Chosen))
        }
        Message::Paxos(PaxosMessage::SnapshotPiece(piece)) if !piece.piece.is_empty() => {
            let unit = Unit::Snapshot { slot: piece.slot, version: piece.version, offset: piece.offset };
            (StreamKind::Snapshot, vec![(unit, piece.piece.len())])
        }
        Message::Paxos(PaxosMessage::FilePiece(piece)) => {
            (StreamKind::Files, vec![(Unit::File { number: piece.file?, offset: piece.offset }, piece.bytes.len())])
        }
        Message::Txn(TxnMessage::Move(MoveMessage::Piece(piece))) => {
            (StreamKind::Move, vec![(Unit::Move { stream: piece.stream, number: piece.number }, piece.rows.len())])
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_with_backoff_stay_within_the_limit_and_those_at_a_fixed_interval_do_not() {
        let is_allowed = |copies| {
            let mut stream = Stream::default();
            for _ in 0..copies {
                stream.add(NodeId(1), &[(Unit::Chosen(Slot(1)), 500), (Unit::Chosen(Slot(2)), 300)]);
            }
            stream.repeated_bytes <= stream.limit(1_000_000)
        };
        // Sent after 0, 100, 300 and 700 ms; or every 100 ms.
        assert!(is_allowed(4));
        assert!(!is_allowed(10));
    }
}
