//! A small world for roles: the nodes of one group with their real roles, a network whose order the fuzzer determines,
//! disks that keep confirmed writes, and non-members that send anything.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use drachma_actors::coordinator::Coordinator;
use drachma_actors::leader::{Leader, LeaderConfig, PipelineLimits};
use drachma_actors::mover::Mover;
use drachma_actors::participant::Participant;
use drachma_actors::replica::{Replica, ReplicaConfig};
use drachma_actors::role::{Effect, Effects, Input, Message, Role};
use drachma_actors::two_phase_commit::TxnConfig;
use drachma_ledger::Ledger;
use drachma_ledger::lsm::{MemoryDevice, RowFile};
use drachma_ledger::snapshot::{Snapshot, file};
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::state::GroupLog;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Attempt, Ballot, ClusterId, GroupId, NodeId, Slot, TxnId};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::from_slice;

use crate::Checked;
use crate::values::{OWN_GROUP, genesis, incarnation, over_the_wire, shard_map};

/// Maximum number of messages in flight; others are lost, as in any network.
const MAX_IN_FLIGHT: usize = 256;
/// Maximum number of rounds per `run`, to stop roles that keep each other busy.
const MAX_ROUNDS: usize = 400;
/// The parts of a ledger's tables.
const PARTS: usize = 16;

/// A node's log: the written records, and how many of them are on disk.
#[derive(Default)]
struct Disk {
    records: Vec<WalRecord>,
    /// Unconfirmed tokens, each with the number of records up to it.
    unconfirmed: VecDeque<(PersistToken, usize)>,
    durable: usize,
    /// The state after the durable records.
    durable_log: GroupLog,
    /// The greatest durable length of the log under its ballot. Entries chosen under a higher ballot may have truncated
    /// the log since; a later acknowledgement of the old entries does no harm.
    reached: (Ballot, Slot),
    /// The state after all records.
    log: GroupLog,
    entries: Vec<Bytes>,
    /// The chunks of every snapshot, by offset.
    snapshots: BTreeMap<Slot, BTreeMap<u64, Bytes>>,
    /// The history files that they link to.
    linked: BTreeMap<u64, Arc<dyn RowFile>>,
    history: MemoryDevice,
}

impl Disk {
    /// The state that a node recovers after losing everything not on disk.
    fn restart(&mut self) -> RecoveredLog {
        self.records.truncate(self.durable);
        self.unconfirmed.clear();
        self.log = GroupLog::default();
        self.entries.clear();
        self.durable_log = GroupLog::default();
        self.durable = 0;
        let records = std::mem::take(&mut self.records);
        let count = records.len();
        for record in &records {
            self.append(over_the_wire(record));
        }
        self.confirm(count);
        self.log.recovered()
    }

    fn confirm(&mut self, until: usize) {
        for record in &self.records[self.durable..until] {
            let fits = self.durable_log.apply(record, RecordPosition { segment: 1, offset: 0 });
            assert!(fits.is_ok(), "what was written fits");
            let accepted = self.durable_log.recovered().accepted;
            let (reached_ballot, reached_length) = self.reached;
            let before = if reached_ballot == accepted { reached_length } else { Slot(0) };
            self.reached = (accepted, self.durable_log.len().max(before));
        }
        self.durable = until;
    }

    fn append(&mut self, record: WalRecord) {
        let position = RecordPosition { segment: 1, offset: self.records.len() as u32 };
        let old = self.entries.len();
        let fits = self.log.apply(&record, position);
        assert!(fits.is_ok(), "a replica writes what can follow: {fits:?}");
        match &record {
            WalRecord::Accept(accept) => self.entries.push(accept.entry.clone()),
            WalRecord::Synchronise(sync) => {
                self.entries.truncate(sync.from.0 as usize);
                self.entries.extend(sync.entries.iter().cloned());
            }
            WalRecord::Learn(learn) => {
                let start = learn.start.0 as usize;
                let shared = old.min(start + learn.entries.len());
                if self.entries[start..shared] != learn.entries[..shared - start] {
                    self.entries.truncate(start);
                }
                let skip = self.entries.len() - start;
                self.entries.extend(learn.entries.iter().skip(skip).cloned());
            }
            WalRecord::Snapshot(slot) => {
                // Empty placeholders stand for the entries that this node only got through the snapshot.
                self.entries.resize(old.max(slot.0 as usize), Bytes::new());
            }
            WalRecord::Promise(_)
            | WalRecord::Chosen(_)
            | WalRecord::Doubt(_)
            | WalRecord::Remember(_)
            | WalRecord::Neighbours(_)
            | WalRecord::Claims(_)
            | WalRecord::Skip(_) => {}
            WalRecord::Base(_) => unreachable!("only the log itself writes bases"),
        }
        assert_eq!(self.entries.len() as u64, self.log.len().0, "the entries are those of the log");
        self.records.push(record);
    }

    fn write_snapshot(&mut self, snapshot: Snapshot) -> (Slot, u64) {
        let slot = snapshot.slot();
        let mut offset = 0;
        let mut writer = file::SnapshotWriter::new(ClusterId(1), OWN_GROUP, snapshot);
        let mut pieces = BTreeMap::new();
        while let Some(file) = writer.next_file() {
            self.linked.insert(file.number(), file);
        }
        while let Some(piece) = writer.next_piece() {
            let length = piece.len() as u64;
            pieces.insert(offset, Bytes::from(piece));
            offset += length;
        }
        self.snapshots.insert(slot, pieces);
        (slot, offset)
    }

    fn load(&self, slot: Slot, seed: u64) -> Ledger {
        let mut loader = file::SnapshotReader::new(slot, seed, &genesis(), PARTS);
        loop {
            let piece = &self.snapshots[&slot][&loader.offset()];
            if let Some(ledger) = loader.push(piece).expect("written entries can be read") {
                return *ledger;
            }
            let opened = loader.open_linked(&mut |number| self.linked.get(&number).cloned());
            opened.expect("linked files are kept");
        }
    }

    fn read(&self, from: Slot, until: Slot, bytes: usize) -> Vec<Bytes> {
        let until = (until.0 as usize).min(self.entries.len());
        let mut taken = 0;
        let wanted = self.entries.get(from.0 as usize..until).unwrap_or_default().iter();
        let fits = |entry: &&Bytes| {
            let fits = taken == 0 || taken + entry.len() <= bytes;
            taken += entry.len();
            fits
        };
        wanted.take_while(fits).cloned().collect()
    }
}

/// A node: its roles, their inputs, and its disk.
pub(crate) struct Node {
    id: NodeId,
    replica: Replica,
    others: BTreeMap<RoleKind, Box<dyn Role>>,
    mailboxes: BTreeMap<RoleKind, VecDeque<Input>>,
    disk: Disk,
    boots: u64,
    booted: Time,
}

impl Node {
    fn role(&mut self, kind: RoleKind) -> &mut dyn Role {
        match kind {
            RoleKind::Replica => &mut self.replica,
            _ => self.others.get_mut(&kind).expect("a node has every role").as_mut(),
        }
    }
}

/// The group and its environment.
pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    pub(crate) now: Time,
    pub(crate) network: VecDeque<(Address, Address, Message)>,
    /// Attempts mentioned in messages, so that invented messages can refer to them.
    pub(crate) known: Vec<(TxnId, Attempt)>,
    /// No peer has lied about the group's log.
    pub(crate) honest: bool,
    /// Lies have led to two different histories. Replicas are right to stop then, and the run ends.
    has_diverged: bool,
    chosen: Vec<Bytes>,
}

/// The routes to this group and to g2 and g3, whose messages are all invented by the fuzzer.
fn routes(members: &[NodeId]) -> Routes {
    let strangers = |group: u16| (GroupId(group), (1..=3).map(|n| NodeId(group * 10 + n)).collect());
    Routes::new([(OWN_GROUP, members.to_vec()), strangers(2), strangers(3)])
}

fn roles(
    id: NodeId,
    members: &[NodeId],
    recovered: RecoveredLog,
    ledger: Ledger,
    seed: u64,
) -> (Replica, BTreeMap<RoleKind, Box<dyn Role>>) {
    let leader = Leader::new(LeaderConfig {
        node: id,
        group: OWN_GROUP,
        founders: members.to_vec(),
        incarnation: incarnation(id),
        heartbeat: Span::from_millis(20),
        leader_timeout: Span::from_millis(100),
        restart_wait: Span(0),
        promise: recovered.promise,
        capacity: drachma_protocol::message::command::Capacity::default(),
        seed,
        supported_format: FORMAT,
        initial_format: FORMAT,
        pipeline: PipelineLimits::default(),
        first_members: None,
    });
    let config = ReplicaConfig {
        node: id,
        group: OWN_GROUP,
        founders: members.to_vec(),
        has_fixed_founders: false,
        incarnation: incarnation(id),
        genesis: genesis(),
        snapshot_every: 500,
        parts: PARTS,
        seed,
        supported_format: FORMAT,
    };
    let txn = |role| {
        let config = TxnConfig::new(Address { node: id, group: OWN_GROUP, role }, routes(members), shard_map(), seed);
        TxnConfig { limit: 12, peer_limit: 6, ..config }
    };
    let others: [(RoleKind, Box<dyn Role>); 4] = [
        (RoleKind::Leader, Box::new(leader)),
        (RoleKind::Coordinator, Box::new(Coordinator::new(txn(RoleKind::Coordinator)))),
        (RoleKind::Participant, Box::new(Participant::new(txn(RoleKind::Participant)))),
        (RoleKind::Mover, Box::new(Mover::new(txn(RoleKind::Mover)))),
    ];
    (Replica::with_ledger(config, recovered, ledger), others.into())
}

impl World {
    /// A group with this many nodes that have never run.
    pub(crate) fn new(count: u16) -> World {
        let members: Vec<NodeId> = (1..=count).map(NodeId).collect();
        let node = |id: &NodeId| {
            let ledger = Ledger::with_parts(u64::from(id.0), &genesis(), PARTS);
            let (replica, others) = roles(*id, &members, RecoveredLog::default(), ledger, u64::from(id.0));
            let mailboxes = BTreeMap::new();
            let disk = Disk::default();
            Node { id: *id, replica, others, mailboxes, disk, boots: 1, booted: Time(0) }
        };
        World {
            nodes: members.iter().map(node).collect(),
            now: Time(0),
            network: VecDeque::new(),
            known: Vec::new(),
            honest: true,
            has_diverged: false,
            chosen: Vec::new(),
        }
    }

    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// The ballot that a node has promised, its chosen length, and the length of its log.
    pub(crate) fn state(&self, node: usize) -> (Ballot, Slot, Slot) {
        let node = &self.nodes[node];
        (node.replica.promise(), node.replica.chosen(), node.disk.log.len())
    }

    /// Passes one input to a role and carries out its effects.
    pub(crate) fn step(&mut self, node: usize, kind: RoleKind, input: Input) {
        // A data group has no placer, and its node drops what is sent to one.
        if self.has_diverged || kind == RoleKind::Placer {
            return;
        }
        let me = Address { node: self.nodes[node].id, group: OWN_GROUP, role: kind };
        let now = Time(self.now.0 - self.nodes[node].booted.0);
        let mut effects = Effects::new(me);
        let role = self.nodes[node].role(kind);
        role.step(now, input, &mut effects);
        // Computing the deadline must not panic either.
        let _ = role.deadline();
        while let Some(effect) = effects.pop() {
            self.carry_out(node, me, effect);
        }
        self.check(node);
    }

    fn carry_out(&mut self, node: usize, me: Address, effect: Effect) {
        match effect {
            Effect::Group(_) => {}
            Effect::Send { to, message } if to.node == me.node => {
                assert_eq!(to.group, OWN_GROUP, "a node has replicas of one group here");
                self.check_promise(node, &message);
                let input = Input::Message { from: me, message };
                self.nodes[node].mailboxes.entry(to.role).or_default().push_back(input);
            }
            Effect::Send { to, message } => {
                self.check_promise(node, &message);
                self.send(me, to, message);
            }
            Effect::Persist { token, records } => {
                let disk = &mut self.nodes[node].disk;
                for record in records {
                    disk.append(record);
                }
                disk.unconfirmed.push_back((token, disk.records.len()));
            }
            Effect::Fetch { from, until, bytes } => {
                let entries = self.nodes[node].disk.read(from, until, bytes);
                let input = Input::Fetched { start: from, entries };
                self.nodes[node].mailboxes.entry(me.role).or_default().push_back(input);
            }
            Effect::Snapshot(snapshot) => {
                let (slot, bytes) = self.nodes[node].disk.write_snapshot(snapshot);
                let input = Input::Snapshotted { slot, bytes };
                self.nodes[node].mailboxes.entry(me.role).or_default().push_back(input);
            }
            Effect::ReadSnapshot { slot, offset } => {
                let pieces = self.nodes[node].disk.snapshots.get(&slot);
                let piece = pieces.and_then(|pieces| pieces.get(&offset)).filter(|_| offset > 0).cloned();
                let input = Input::SnapshotRead { slot, offset, piece };
                self.nodes[node].mailboxes.entry(me.role).or_default().push_back(input);
            }
            Effect::RunTask(task) => {
                let Ok(()) = task.execute(&mut self.nodes[node].disk.history);
                self.nodes[node].mailboxes.entry(me.role).or_default().push_back(Input::TaskDone);
            }
            Effect::Reply { response, .. } => {
                over_the_wire::<drachma_protocol::message::client::Response>(&response);
            }
            // Every run ends with a turn.
            Effect::Continue
            | Effect::Trace(_)
            | Effect::Owners(_)
            | Effect::AccountLocations(_)
            | Effect::Access(_) => {}
        }
    }

    fn send(&mut self, from: Address, to: Address, message: Message) {
        let message = match message {
            Message::Paxos(message) => Message::Paxos(over_the_wire(&message)),
            Message::Txn(message) => {
                self.learn(&message);
                Message::Txn(over_the_wire(&message))
            }
            Message::Local(message) => panic!("{from:?} sends {message:?} to another node"),
        };
        if self.network.len() < MAX_IN_FLIGHT {
            self.network.push_back((from, to, message));
        }
    }

    /// Records the attempt mentioned in a message.
    pub(crate) fn learn(&mut self, message: &TxnMessage) {
        let attempt = match message {
            TxnMessage::StepBatch(batch) => {
                let prepares = batch.clone().steps().filter_map(|step| match step {
                    Command::Prepare(prepare) => Some(TxnMessage::Prepare(prepare)),
                    _ => None,
                });
                for prepare in prepares {
                    self.learn(&prepare);
                }
                return;
            }
            TxnMessage::StepBatchReply(reply) => {
                for vote in reply.votes() {
                    self.learn(&TxnMessage::Vote(vote));
                }
                return;
            }
            TxnMessage::Prepare(prepare) => (prepare.txn, prepare.attempt),
            TxnMessage::Vote(vote) => (vote.txn, vote.attempt),
            TxnMessage::Resolve(resolve) => (resolve.txn, resolve.attempt),
            TxnMessage::Resolved(resolved) => (resolved.txn, resolved.attempt),
            TxnMessage::Inquire(inquire) => (inquire.txn, inquire.attempt),
            TxnMessage::Redirect(_) | TxnMessage::Probe(_) | TxnMessage::ProbeReply(_) => return,
            TxnMessage::Bundle(_) | TxnMessage::BundleVote(_) => return,
            TxnMessage::BundleEnd(_) | TxnMessage::BundleEnded(_) => return,
            TxnMessage::Move(_)
            | TxnMessage::LogPosition(_)
            | TxnMessage::Reminder(_)
            | TxnMessage::Call(_)
            | TxnMessage::Answer(_)
            | TxnMessage::Ping(_)
            | TxnMessage::AskMovedAccounts(_)
            | TxnMessage::MovedAccounts(_)
            | TxnMessage::Relay(_) => return,
        };
        if !self.known.contains(&attempt) && self.known.len() < 64 {
            self.known.push(attempt);
        }
    }

    /// Checks that a message which promises durability is only sent after the write is on disk.
    fn check_promise(&self, node: usize, message: &Message) {
        let durable = &self.nodes[node].disk.durable_log;
        match message {
            Message::Paxos(PaxosMessage::Promise(promise)) => {
                assert!(durable.promise() >= promise.get().ballot, "a promise is on disk before it is sent");
            }
            Message::Paxos(PaxosMessage::Accepted(accepted)) => {
                let acknowledged = accepted.get();
                assert!(durable.promise() >= acknowledged.ballot, "accepted ballots were promised");
                let (ballot, length) = self.nodes[node].disk.reached;
                assert!(
                    ballot != acknowledged.ballot || length >= acknowledged.length,
                    "entries are on disk before they are acknowledged"
                );
            }
            _ => {}
        }
    }

    /// Confirms some of a node's writes.
    pub(crate) fn persist(&mut self, node: usize, tokens: usize) {
        for _ in 0..tokens {
            let disk = &mut self.nodes[node].disk;
            let Some((token, durable)) = disk.unconfirmed.pop_front() else { return };
            disk.confirm(durable);
            self.nodes[node].mailboxes.entry(RoleKind::Replica).or_default().push_back(Input::Persisted(token));
        }
    }

    /// Passes the next input to a role; false if there is none.
    pub(crate) fn next(&mut self, node: usize, kind: RoleKind) -> bool {
        let input = self.nodes[node].mailboxes.get_mut(&kind).and_then(VecDeque::pop_front);
        let Some(input) = input else { return false };
        self.step(node, kind, input);
        true
    }

    /// Runs a node until nothing is left: its inputs, its turns, its disk.
    pub(crate) fn run(&mut self, node: usize) {
        for _ in 0..MAX_ROUNDS {
            let mut busy = false;
            for kind in RoleKind::ALL {
                while self.next(node, kind) {
                    busy = true;
                }
                self.step(node, kind, Input::Turn);
            }
            busy |= self.nodes[node].mailboxes.values().any(|mail| !mail.is_empty());
            busy |= !self.nodes[node].disk.unconfirmed.is_empty();
            self.persist(node, usize::MAX);
            if !busy {
                return;
            }
        }
    }

    /// Advances the time, and fires the timers that are due.
    pub(crate) fn advance_time(&mut self, span: Span) {
        self.now = Time(self.now.0.saturating_add(span.0).min(u64::MAX / 4));
        for node in 0..self.nodes.len() {
            let own = Time(self.now.0 - self.nodes[node].booted.0);
            for kind in RoleKind::ALL.into_iter().filter(|kind| *kind != RoleKind::Placer) {
                if self.nodes[node].role(kind).deadline().is_some_and(|deadline| deadline <= own) {
                    self.step(node, kind, Input::Timer);
                }
            }
        }
    }

    /// Delivers the message at this index, if its receiver exists. With `keep`, a duplicate stays in the network.
    pub(crate) fn deliver(&mut self, index: usize, keep: bool) {
        if self.network.is_empty() {
            return;
        }
        let index = index % self.network.len();
        let (from, to, message) =
            if keep { self.network[index].clone() } else { self.network.remove(index).expect("it was just counted") };
        let target = self.nodes.iter().position(|node| node.id == to.node && to.group == OWN_GROUP);
        if let Some(node) = target {
            let input = Input::Message { from, message };
            self.nodes[node].mailboxes.entry(to.role).or_default().push_back(input);
        }
    }

    /// Restarts a node, which loses its memory and everything not on disk.
    pub(crate) fn restart(&mut self, node: usize) {
        let members = self.members();
        let now = self.now;
        let node = &mut self.nodes[node];
        node.boots += 1;
        node.booted = now;
        node.mailboxes.clear();
        let recovered = node.disk.restart();
        let seed = u64::from(node.id.0) + node.boots * 1000;
        let ledger = match recovered.start {
            Slot(0) => Ledger::with_parts(seed, &genesis(), PARTS),
            start => node.disk.load(start, seed),
        };
        (node.replica, node.others) = roles(node.id, &members, recovered, ledger, seed);
    }

    /// A period without faults: messages arrive, disks confirm, time passes.
    pub(crate) fn run_without_faults(&mut self, rounds: usize) {
        for _ in 0..rounds {
            for node in 0..self.nodes.len() {
                self.run(node);
            }
            for _ in 0..self.network.len() {
                self.deliver(0, false);
            }
            self.advance_time(Span::from_millis(5));
        }
    }

    /// No faults until the group has a leader whose first entry is applied.
    pub(crate) fn elect_leader(&mut self) {
        for _ in 0..60 {
            if self.nodes.iter().all(|node| node.replica.ledger().view().members().is_some()) {
                return;
            }
            self.run_without_faults(1);
        }
        panic!("a new group without faults has elected no leader");
    }

    /// Compares all chosen entries of all replicas, since the check after each step mostly looks at the last ones.
    pub(crate) fn finish(self) -> Checked {
        if !self.honest {
            return Checked::Partly;
        }
        for node in &self.nodes {
            let chosen = &node.disk.entries[..node.replica.chosen().0 as usize];
            assert!(self.chosen.starts_with(chosen), "{} has the chosen entries at the end", node.id);
        }
        Checked::fully_if(!self.chosen.is_empty())
    }

    /// Checks that chosen entries are the same everywhere, and never change.
    fn check(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let chosen = node.replica.chosen().0 as usize;
        assert!(chosen <= node.disk.entries.len(), "chosen entries were written");
        // Entries replaced by a snapshot are those that the others have chosen.
        for (own, chosen) in node.disk.entries[..chosen].iter_mut().zip(&self.chosen) {
            if own.is_empty() {
                own.clone_from(chosen);
            }
        }
        if !self.honest {
            self.has_diverged |= !are_leaders_in_order(&node.disk.entries[..chosen]);
            return;
        }
        let shared = chosen.min(self.chosen.len());
        // Compare all entries when a new one is chosen, and now and then; otherwise only the last two.
        let from = if chosen > self.chosen.len() || chosen.is_multiple_of(16) { 0 } else { shared.saturating_sub(2) };
        assert_eq!(node.disk.entries[from..shared], self.chosen[from..shared], "replicas agree on the chosen entries");
        self.chosen.extend(node.disk.entries[shared..chosen].iter().cloned());
    }
}

/// Whether each leader's first entry follows those of lower ballots.
fn are_leaders_in_order(entries: &[Bytes]) -> bool {
    let first = |entry: &Bytes| match from_slice::<Entry>(entry).ok()?.content {
        EntryContent::LeaderStart(start) => Some(start.ballot),
        _ => None,
    };
    entries.iter().filter_map(first).is_sorted()
}
