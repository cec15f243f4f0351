//! Memory, log and messages are bounded per operation, as far as this is visible from outside: messages and bytes of
//! log per requested operation, entries in flight, transactions in doubt, waiting operations, and the size of a
//! message. Periodic messages (heartbeats, elections, repeated requests) are allowed in proportion to the elapsed time.
//! Runs without faults have strict bounds; with faults, resent messages are allowed, too. What a move sends to its
//! target counts as requested there, and is bounded by the size and duration of the move.

use std::collections::BTreeMap;

use bytes::Bytes;

use drachma_actors::role::{LocalMessage, Message};
use drachma_protocol::ids::{MoveId, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::moves::MoveMessage;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::REPLIES_LIMIT;
use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::event::EventAuthor;
use drachma_protocol::share::Pool;

use super::{AppliedEntries, AppliedState, Checker, FinalState, LogWrite, ReplicaStart, SentMessage, Verdict};
use crate::faults::Swarm;

/// Maximum size of a peer's frame in bytes.
const MAX_FRAME_BYTES: usize = 4 * 1024 * 1024 + 64 * 1024;
/// The usual number of entries in flight of a leader.
const WINDOW: u64 = 8;
/// Their maximum number, if choosing takes long. The leader's predecessor may have left as many.
const WIDEST_WINDOW: u64 = 32;

/// Messages of the protocols per operation and replica.
const MESSAGES_PER_OPERATION: u64 = 12;
/// Bytes of log per operation and replica.
const BYTES_PER_OPERATION: u64 = 1_500;
/// How often the log of a replica contains a request: in a transaction's begin, its prepare and its attempts.
const COPIES: u64 = 6;
/// Records of a log per operation and replica.
const RECORDS_PER_OPERATION: u64 = 6;
/// Operations without a request: elections, and the first entries of leaders. Every handover counts as a
/// request.
const BASE_OPERATIONS: u64 = 20;
/// With faults, everything in progress may be resent at this interval, in microseconds.
const RESEND_INTERVAL: u64 = 10_000;
/// The number of messages that the source of any move may send.
const MOVE_MESSAGES: u64 = 20;
/// The source may send one more message per this many bytes of rows.
const MOVE_BYTES: u64 = 1_000;
/// The source may send one more message per this many microseconds.
const MOVE_RESEND_INTERVAL: u64 = 1_000;

/// Entries of the placement group for each step of an event.
const STAGES: u64 = 4;

/// Checks that the cost of a run is proportional to the requested work.
#[derive(Default)]
pub struct Bounds {
    is_fault_free: bool,
    // The number of the client that aims at every limit.
    greedy: Option<u32>,
    heartbeat: u64,
    // The mean interval between handovers of leadership.
    leader_handover_interval: Option<u64>,
    groups: u64,
    replicas: u64,
    // The number of replicas that began empty, each of which may copy a whole log.
    created: u64,
    max_waiting: u64,
    max_in_doubt_per_group: u64,
    now: u64,
    usage: Usage,
    moves: BTreeMap<MoveId, MoveTraffic>,
}

/// What the source of a move has sent so far.
#[derive(Debug)]
struct MoveTraffic {
    // The time of the first message, in microseconds.
    since: u64,
    messages: u64,
    bytes: u64,
}

/// The requested work, and its cost.
#[derive(Debug, Default)]
struct Usage {
    // Copies of requests, plus one for each transfer of a transaction.
    work: u64,
    // Copies of requests and of the transfers in them.
    volume: u64,
    // Bytes of requests.
    request_bytes: u64,
    // The messages caused by operations, and the periodic ones.
    messages: u64,
    periodic_messages: u64,
    bytes: u64,
    records: u64,
}

impl Usage {
    fn add_request(&mut self, transfers: u64, is_transaction: bool, bytes: u64) {
        self.request_bytes += bytes;
        self.volume += 1 + transfers;
        self.work += 1 + if is_transaction { transfers } else { 0 };
    }
}

impl Bounds {
    /// Counts a message of a move. Each message from the source leads to an entry at the target, and to a response.
    fn count_move_message(&mut self, message: &MoveMessage) -> Verdict {
        let (id, bytes) = match message {
            MoveMessage::Offer(offer) => (offer.stream.id, 0),
            MoveMessage::Piece(piece) => (piece.stream.id, piece.rows.len() as u64),
            MoveMessage::End(end) => (end.id, 0),
            MoveMessage::Progress(_) | MoveMessage::Ended(_) => return Ok(()),
        };
        self.usage.add_request(0, false, bytes);
        let MoveTraffic { since, messages, bytes: total } =
            self.moves.entry(id).or_insert(MoveTraffic { since: self.now, messages: 0, bytes: 0 });
        *messages += 1;
        *total += bytes;
        let took = self.now - *since;
        if *messages > MOVE_MESSAGES + *total / MOVE_BYTES + took / MOVE_RESEND_INTERVAL {
            return Err(format!("{id} has sent {messages} messages with {total} bytes in {took} us"));
        }
        Ok(())
    }

    /// Checks the limits, which depend on the operations and the elapsed time.
    fn check_limits(&self) -> Verdict {
        let n = self.replicas.max(1);
        let usage = &self.usage;
        let base = BASE_OPERATIONS + self.leader_handover_interval.map_or(0, |gap| self.now / gap.max(1));
        let work = usage.work + base;
        let volume = usage.volume + base;
        let members = self.groups * n;
        let beats = self.now / self.heartbeat.max(1) + BASE_OPERATIONS;
        let resends = if self.is_fault_free { 0 } else { self.now / RESEND_INTERVAL + BASE_OPERATIONS };
        let logs = n + self.created;
        let kinds = [
            ("messages", usage.messages, MESSAGES_PER_OPERATION * n * work + WINDOW * members * resends),
            // A round of heartbeats for each read and each interval; in an election every node asks every other.
            ("messages that time brings", usage.periodic_messages, 4 * n * work + 4 * members * (beats + n * resends)),
            (
                "bytes of log",
                usage.bytes,
                logs * (BYTES_PER_OPERATION * volume + COPIES * usage.request_bytes)
                    * if self.is_fault_free { 1 } else { 3 },
            ),
            ("records of log", usage.records, RECORDS_PER_OPERATION * logs * volume + members * resends),
        ];
        match kinds.into_iter().find(|(_, count, most)| count > most) {
            Some((kind, count, most)) => Err(format!("{count} {kind}, more than {most}: {usage:?}, {n} replicas")),
            None => Ok(()),
        }
    }
}

impl Checker for Bounds {
    fn name(&self) -> &'static str {
        "bounds"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        let shape = &swarm.shape;
        self.is_fault_free = swarm.kinds.is_empty()
            && swarm.stalls == 0
            && swarm.upgrade.is_none()
            && swarm.network.loss == 0
            && swarm.network.straggler == 0
            && !swarm.clients.members_change;
        self.greedy = swarm.is_greedy().then_some(swarm.client_count);
        self.heartbeat = shape.heartbeat.0;
        self.leader_handover_interval = swarm.leader_handovers;
        self.replicas = shape.cluster().groups.iter().map(|fact| fact.voters.len() as u64).max().unwrap_or(0);
        if swarm.clients.members_change {
            self.replicas = shape.nodes().len() as u64;
        }
        // The queue has a reserve beyond its limit, for freezes and operators.
        self.max_waiting = Pool::ceiling(shape.limits.waiting) as u64;
        self.max_in_doubt_per_group = shape.limits.in_doubt_per_group as u64;
    }

    fn on_bootstrap(&mut self, _fact: &GroupFact) {
        self.groups += 1;
    }

    fn on_restart(&mut self, restarted: &ReplicaStart<'_>) -> Verdict {
        self.created += u64::from(self.now > 0 && restarted.recovered.chosen == Slot(0));
        Ok(())
    }

    fn on_request(&mut self, _client: u32, request: &Request) -> Verdict {
        let (transfers, is_transaction, bytes) = match &request.call {
            Call::Command(command) => {
                (u64::from(command.count), command.kind.is_coordinated(), command.body.len() as u64)
            }
            _ => (0, false, 0),
        };
        self.usage.add_request(transfers, is_transaction, bytes);
        Ok(())
    }

    fn on_request_copy(&mut self, client: u32, _correlation: u64, request: &Request) -> Verdict {
        if let (Call::Command(command), true) = (&request.call, self.greedy == Some(client)) {
            // The decision on a transaction across groups contains its replies.
            let replies = if command.kind.is_coordinated() { REPLIES_LIMIT } else { 0 };
            self.usage.add_request(1, true, (command.body.len() + replies) as u64);
        }
        match &request.call {
            Call::Operator(
                OperatorCall::Move(_)
                | OperatorCall::MoveAccounts(_)
                | OperatorCall::LeaderHandover(_)
                | OperatorCall::ChangeMembers(_)
                | OperatorCall::Close(_),
            ) => {
                self.usage.add_request(0, false, 0);
            }
            // It may have an `Advance` logged.
            Call::Cut(_) => self.usage.add_request(0, false, 0),
            // Each step logs a few stages and a configuration.
            Call::Operator(OperatorCall::Catalog(call)) => {
                let steps = if let CatalogOrder::Submit(event) = &call.order { event.goals.len() as u64 } else { 1 };
                self.usage.add_request(STAGES * steps, true, 0);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        self.now = sent.at;
        // A relayed message counts once, where it begins.
        let opened = match sent.message {
            Message::Txn(TxnMessage::Relay(relay)) if relay.from != sent.from => return Ok(()),
            Message::Txn(TxnMessage::Relay(relay)) => relay.open().map(Message::Txn),
            _ => None,
        };
        let message = opened.as_ref().unwrap_or(sent.message);
        if let Message::Txn(TxnMessage::Move(message)) = message {
            self.count_move_message(message)?;
        }
        if let (RoleKind::Placer, Message::Local(LocalMessage::Propose(commands))) = (sent.from.role, message) {
            for command in commands {
                if let Command::Catalog(catalog) = command
                    && let CatalogCommand::Order((CatalogOrder::Submit(event), EventAuthor::Placer(_))) = &catalog.1
                {
                    self.usage.add_request(STAGES * event.goals.len() as u64, true, 0);
                }
            }
        }
        if let Message::Txn(TxnMessage::Call(call)) = message {
            match &call.call {
                Call::Operator(order) if !order.is_change() => {}
                Call::Command(command) => self.usage.add_request(1, true, command.body.len() as u64),
                _ => self.usage.add_request(0, false, 0),
            }
        }
        if sent.from.node == sent.to.node {
            return Ok(());
        }
        if sent.bytes > MAX_FRAME_BYTES {
            return Err(format!("{} sends a message of {} bytes", sent.from.group, sent.bytes));
        }
        match message {
            Message::Paxos(PaxosMessage::Accept(accept)) => {
                self.usage.messages += 1;
                let under_way = accept.slot.0.saturating_sub(accept.chosen.0);
                if under_way > 2 * WIDEST_WINDOW {
                    return Err(format!("{} has {under_way} entries under way", sent.from.group));
                }
            }
            Message::Txn(
                TxnMessage::LogPosition(_)
                | TxnMessage::Reminder(_)
                | TxnMessage::Ping(_)
                | TxnMessage::AskMovedAccounts(_)
                | TxnMessage::MovedAccounts(_)
                | TxnMessage::Call(_)
                | TxnMessage::Answer(_),
            ) => self.usage.periodic_messages += 1,
            Message::Paxos(PaxosMessage::Accepted(_) | PaxosMessage::Commit(_)) | Message::Txn(_) => {
                self.usage.messages += 1;
            }
            Message::Paxos(_) | Message::Local(_) => self.usage.periodic_messages += 1,
        }
        Ok(())
    }

    fn on_persist(&mut self, persisted: &LogWrite<'_>) -> Verdict {
        let length = |entries: &[Bytes]| entries.iter().map(|entry| entry.len() as u64).sum::<u64>();
        for record in persisted.records {
            self.usage.records += 1;
            self.usage.bytes += match record {
                WalRecord::Accept(accept) => accept.entry.len() as u64,
                WalRecord::Synchronise(record) => length(&record.entries),
                WalRecord::Learn(record) => length(&record.entries),
                WalRecord::Promise(_)
                | WalRecord::Chosen(_)
                | WalRecord::Doubt(_)
                | WalRecord::Base(_)
                | WalRecord::Snapshot(_)
                | WalRecord::Remember(_)
                | WalRecord::Neighbours(_)
                | WalRecord::Claims(_)
                | WalRecord::Skip(_) => 0,
            };
        }
        Ok(())
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        let Some(AppliedState { totals, .. }) = applied.state else { return Ok(()) };
        // The limit applies to each group's prepares, and to the bundles of each other group: n + (n - 1) times.
        let max_in_doubt = self.max_in_doubt_per_group.saturating_mul((2 * self.groups).saturating_sub(1));
        let requested = self.usage.volume;
        if totals.waiting > self.max_waiting.min(requested) || totals.in_doubt > max_in_doubt.min(requested) {
            return Err(format!("{} on {} holds more than was asked for: {totals:?}", applied.group, applied.node));
        }
        Ok(())
    }

    fn at_end(&mut self, _end: &FinalState<'_>) -> Verdict {
        self.check_limits()
    }
}
