//! Sequences of inputs to the roles: messages from peers with any content, requests, timers, confirmations of writes,
//! broken connections, crashes.
//!
//! Every node is complete, so messages between its own roles are true; only external input is invented. Until a peer
//! has lied about the group's own log, the replicas must agree.

use drachma_actors::role::{Input, Message};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Ballot, GroupId, NodeId, Origin, ReplicaId, Slot};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::paxos::{
    Accept, Accepted, Acknowledged, ChosenEntries, Commit, FetchChosen, FetchSnapshot, Heartbeat, HeartbeatAck,
    Missing, PreVoteReply, PreVoteRequest, Prepare, Promise, ReadIndex, ReadIndexReply, Refused, SnapshotPiece,
    StartElection, StateDigest, Synchronise,
};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::time::{Date, Time};
use drachma_protocol::wire::codec::{Encode, encode_array_len, from_slice};

use crate::Checked;
use crate::input::FuzzInput;
use crate::values::{OWN_GROUP, incarnation};
use crate::world::World;

/// Maximum number of steps per input, so that a run takes milliseconds.
const STEPS: usize = 400;

/// The replica of one of three nodes.
pub fn replica(data: &[u8]) -> Checked {
    drive(data, RoleKind::Replica, 3)
}

/// The leader of one of three nodes.
pub fn leader(data: &[u8]) -> Checked {
    drive(data, RoleKind::Leader, 3)
}

/// The coordinator of a group with one node, whose proposals are chosen and applied at once.
pub fn coordinator(data: &[u8]) -> Checked {
    drive(data, RoleKind::Coordinator, 1)
}

/// The participant and the mover of a group with one node; and, with the same bytes, a placer.
pub fn participant(data: &[u8]) -> Checked {
    let checked = drive(data, RoleKind::Participant, 1);
    crate::placement::placer(data);
    checked
}

fn drive(data: &[u8], target: RoleKind, count: u16) -> Checked {
    let mut draw = FuzzInput::new(data);
    let mut world = World::new(count);
    // Most of the interesting states need a leader that serves.
    if draw.below(4) < 3 {
        world.elect_leader();
    }
    for _ in 0..STEPS {
        if draw.is_empty() {
            break;
        }
        act(&mut world, &mut draw, target);
    }
    // Inputs that are still queued must not make a role panic either.
    world.run_without_faults(8);
    world.finish()
}

fn act(world: &mut World, draw: &mut FuzzInput<'_>, target: RoleKind) {
    let node = usize::from(draw.below(3)) % world.nodes.len();
    match draw.below(20) {
        0..=5 => inject(world, draw, target),
        6..=8 => request(world, draw),
        9 => world.run(node),
        10 => {
            let span = draw.span();
            world.advance_time(span);
        }
        11 => world.deliver(usize::from(draw.byte()), false),
        // Deliver a duplicate: the message also stays in the network.
        12 => world.deliver(usize::from(draw.byte()), true),
        13 => drop(world.network.remove(usize::from(draw.byte()))),
        14 => world.persist(node, usize::from(draw.below(4))),
        15 => {
            let kind = draw.pick(&RoleKind::ALL);
            world.next(node, kind);
        }
        16 => {
            let kind = draw.pick(&RoleKind::ALL);
            let is_turn = draw.pick(&[true, false]);
            world.step(node, kind, if is_turn { Input::Turn } else { Input::Timer });
        }
        17 => {
            let peer = NodeId(draw.pick(&[1, 2, 3, 21, 31]));
            let up = draw.once_in(2);
            for kind in RoleKind::ALL {
                world.step(node, kind, Input::Link { node: peer, up });
            }
        }
        18 => world.restart(node),
        _ if draw.once_in(16) => world.step(node, RoleKind::Coordinator, Input::Owners(vec![draw.ownership()])),
        _ => world.run_without_faults(usize::from(draw.below(8)) + 1),
    }
}

/// A client's request. The gateway sends each call to the responsible role; this sometimes uses another one.
fn request(world: &mut World, draw: &mut FuzzInput<'_>) {
    let call = draw.call();
    let kind = match &call {
        _ if draw.once_in(16) => draw.pick(&RoleKind::ALL),
        Call::Command(command) if command.kind.is_coordinated() => RoleKind::Coordinator,
        Call::Query(query) if !query.confirmed => RoleKind::Replica,
        Call::Lookup(_) | Call::ReplicaRead(_) | Call::Changes(_) | Call::Report(_) => RoleKind::Replica,
        Call::Operator(OperatorCall::Move(_) | OperatorCall::MoveAccounts(_) | OperatorCall::Moves(_)) => {
            RoleKind::Mover
        }
        Call::Operator(_) => draw.pick(&[RoleKind::Replica, RoleKind::Leader]),
        _ => RoleKind::Leader,
    };
    let origin = Origin { connection: u64::from(draw.below(3)), correlation: draw.number() };
    let group = if draw.once_in(16) { draw.group() } else { OWN_GROUP };
    world.step(0, kind, Input::Request { origin, request: Request { group, call }, by: draw.grant() });
}

/// A peer sends a message to the first node.
fn inject(world: &mut World, draw: &mut FuzzInput<'_>, target: RoleKind) {
    let kind = if draw.once_in(8) { draw.pick(&RoleKind::ALL) } else { target };
    let (from, message) = match kind {
        RoleKind::Replica | RoleKind::Leader => {
            let node = NodeId(draw.pick(&[2, 3, 2, 3, 2, 9]));
            let group = if draw.once_in(16) { draw.group() } else { OWN_GROUP };
            let role = if kind == RoleKind::Leader { RoleKind::Replica } else { RoleKind::Leader };
            let message = paxos_message(world, draw, node, kind);
            // Paxos cannot tolerate lies about promises, accepted entries or leaders, so agreement is no longer
            // checked. That holds for any sender, because it may be a member that the receiver has not heard of.
            world.honest &= group != OWN_GROUP;
            (Address { node, group, role }, Message::Paxos(message))
        }
        RoleKind::Coordinator | RoleKind::Participant | RoleKind::Mover | RoleKind::Placer => {
            let message = draw.txn_message(&world.known);
            world.learn(&message);
            let group = if draw.once_in(8) { GroupId(draw.pick(&[2, 2, 3, 3, 1, 9])) } else { message.sender_group() };
            let node = NodeId(group.0 * 10 + u16::from(draw.below(4)));
            if matches!(message, TxnMessage::Move(_)) {
                let from = Address { node, group, role: RoleKind::Mover };
                let message = Message::Txn(message);
                return world.step(0, RoleKind::Mover, Input::Message { from, message });
            }
            let other = if kind == RoleKind::Coordinator { RoleKind::Participant } else { RoleKind::Coordinator };
            (Address { node, group, role: other }, Message::Txn(message))
        }
    };
    world.step(0, kind, Input::Message { from, message });
}

/// A ballot close to the promise of the first node.
fn ballot_near(world: &World, draw: &mut FuzzInput<'_>, node: NodeId) -> Ballot {
    let (promise, ..) = world.state(0);
    match draw.below(8) {
        0..=3 => promise,
        4 | 5 => Ballot { round: promise.round.saturating_add(1), replica: ReplicaId(u32::from(node.0)) },
        6 => Ballot { round: promise.round.saturating_sub(1), replica: ReplicaId(u32::from(node.0)) },
        _ => draw.ballot(),
    }
}

/// A slot close to the chosen length or the end of the first node's log.
fn slot_near(world: &World, draw: &mut FuzzInput<'_>) -> Slot {
    let (_, chosen, length) = world.state(0);
    match draw.below(8) {
        0..=2 => chosen,
        3 | 4 => length,
        5 => Slot(chosen.0.saturating_sub(u64::from(draw.below(4)))),
        6 => length.plus(usize::from(draw.below(4))),
        _ => Slot(draw.number()),
    }
}

fn paxos_message(world: &World, draw: &mut FuzzInput<'_>, node: NodeId, to: RoleKind) -> PaxosMessage {
    let ballot = ballot_near(world, draw, node);
    let accepted = ballot_near(world, draw, node);
    let slot = slot_near(world, draw);
    let chosen = slot_near(world, draw);
    let start = slot_near(world, draw);
    let entries: Vec<_> = (0..draw.below(4)).map(|_| draw.entry_bytes(accepted)).collect();
    let last = !draw.once_in(4);
    let incarnation = if draw.once_in(16) { incarnation(NodeId(9)) } else { incarnation(node) };
    let for_leader = if to == RoleKind::Leader { !draw.once_in(8) } else { draw.once_in(8) };
    match (for_leader, draw.below(9)) {
        (true, 0) => PaxosMessage::PreVoteRequest(PreVoteRequest { round: draw.number(), ballot }),
        (true, 1) => PaxosMessage::PreVoteReply(PreVoteReply { round: draw.number(), lost: draw.once_in(2), ballot }),
        (true, 2) => durable(
            4,
            &Promise {
                ballot,
                accepted,
                length: slot,
                chosen,
                start,
                entries,
                last,
                maybe_truncated: draw.once_in(4),
                lost_tail: false,
                incarnation,
                clock: Date(draw.number()),
                reached: slot_near(world, draw),
                request_number: u64::from(draw.below(4)),
                process_nonce: draw.below(3).into(),
                recovered: ballot_near(world, draw, node),
                evidence: Box::default(),
            },
        ),
        (true, 3) => durable(7, &Accepted { ballot, length: slot, process_nonce: draw.below(3).into() }),
        (true, 4) => {
            let digest = draw.once_in(2).then(|| StateDigest { slot: start, digest: draw.below(3).into() });
            let round = draw.number();
            let process_nonce = draw.below(3).into();
            let clock = Date(draw.number());
            PaxosMessage::HeartbeatAck(HeartbeatAck {
                ballot,
                round,
                chosen,
                process_nonce,
                clock,
                digest,
                members: accepted.replica,
                free_space: u64::MAX,
                supported_format: FORMAT,
                snapshot_format: FORMAT,
                is_memory_full: round % 4 == 3,
                reserve_share: round << 16,
                reserve_refill: round,
                has_hole: round % 5 == 4,
                copy: None,
                disk: [Pressure::None, Pressure::Full, Pressure::Exhausted][(round % 7).saturating_sub(4) as usize],
            })
        }
        (true, 5) => PaxosMessage::StartElection(StartElection { ballot, recent_moves: 0, is_requested: false }),
        (true, 6) if draw.once_in(2) => {
            PaxosMessage::ReadIndex(ReadIndex { nonce: draw.number(), sent_at: Time(draw.number()) })
        }
        (true, 6) => {
            let promised = ballot_near(world, draw, node);
            let reached = draw.once_in(2).then_some(slot);
            PaxosMessage::Refused(Refused { ballot, promised, incarnation, accepted, reached })
        }
        (true, _) => {
            let synchronised = draw.once_in(2);
            PaxosMessage::Missing(Missing { ballot, synchronised, from: slot, process_nonce: draw.below(3).into() })
        }
        (false, 0) if draw.once_in(4) => {
            let question = ReadIndex { nonce: draw.number(), sent_at: Time(draw.number()) };
            PaxosMessage::ReadIndexReply(ReadIndexReply { request: question, chosen })
        }
        (false, 0) => {
            let question = u64::from(draw.below(4));
            PaxosMessage::Prepare(Prepare {
                ballot,
                accepted,
                length: slot,
                chosen,
                incarnation,
                request_number: question,
            })
        }
        (false, 1) => {
            let from = if draw.once_in(4) { slot } else { start };
            PaxosMessage::Synchronise(Synchronise {
                ballot,
                from,
                start,
                entries,
                last,
                chosen,
                process_nonce: draw.below(3).into(),
            })
        }
        (false, 2) => {
            let entry = entries.into_iter().next().unwrap_or_default();
            PaxosMessage::Accept(Accept { ballot, slot, chosen, entry })
        }
        (false, 3) => PaxosMessage::Commit(Commit { ballot, chosen }),
        (false, 4) => {
            let succession = (0..draw.below(4)).map(|n| ReplicaId(u32::from(n))).collect();
            let acknowledged = (0..draw.below(4))
                .map(|n| Acknowledged { replica: ReplicaId(u32::from(n)), length: slot_near(world, draw) })
                .collect();
            let round = draw.number();
            PaxosMessage::Heartbeat(Heartbeat {
                ballot,
                round,
                length: slot,
                chosen,
                succession,
                acknowledged,
                chosen_on_all_disks: start,
                may_skip_full_disks: round % 2 == 1,
                standing: Default::default(),
            })
        }
        (false, 5) => PaxosMessage::FetchChosen(FetchChosen { from: slot, mark: None, bytes: chosen.0 }),
        (false, 6) => {
            // A snapshot's first version is the seed of its replica.
            let version = 1 + chosen.0 % 3 + 1000 * (start.0 % 2);
            PaxosMessage::FetchSnapshot(FetchSnapshot { slot, offset: draw.number(), version, bytes: chosen.0 })
        }
        (false, 7) => {
            // A snapshot offer, or arbitrary bytes.
            let piece = entries.into_iter().next().filter(|_| draw.once_in(2)).unwrap_or_default();
            let offset = if draw.once_in(2) { 64 } else { draw.number() };
            PaxosMessage::SnapshotPiece(SnapshotPiece {
                slot,
                offset,
                piece,
                size: 0,
                version: 0,
                has_files: offset != 64,
            })
        }
        (false, _) => PaxosMessage::ChosenEntries(ChosenEntries { start: slot, entries, chosen }),
    }
}

/// Forges a `Promise` (wire tag 4) or an `Accepted` (7). Only a confirmed write can construct these, so this decodes
/// them from bytes, as if they came from the network.
fn durable(tag: u64, content: &impl Encode) -> PaxosMessage {
    let mut bytes = Vec::new();
    encode_array_len(&mut bytes, 2);
    tag.encode(&mut bytes);
    content.encode(&mut bytes);
    from_slice(&bytes).expect("a message with its tag can be read")
}
