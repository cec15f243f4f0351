//! Three replicas without a leader, on disks whose files can be damaged.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use drachma_ledger::lsm::copy::{CopyStore, MemoryCopies};
use drachma_ledger::lsm::{FileContent, FileLayout, RowDevice, RowFile, StorageTask};
use drachma_ledger::snapshot::HistoryLog;
use drachma_ledger::snapshot::file::{self, LedgerSetup, SnapshotDevice, SnapshotName};
use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_protocol::ids::{ClusterId, Incarnation, NodeId, Origin};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::paxos::ChosenEntries;
use drachma_protocol::time::Time;

use super::*;
use crate::replica::{Replica, ReplicaConfig};
use crate::role::{Effect, Input, Message, Role};
use crate::testing;

/// The size of the tables, chosen so that a file of rows has two pages.
pub(super) const PARTS: usize = 2;
const CLUSTER: ClusterId = ClusterId(1);

/// A file's number and its bytes.
#[derive(Clone)]
pub(super) struct File(u64, pub(super) Arc<Mutex<Vec<u8>>>);

impl RowFile for File {
    fn read(&self, offset: u64, into: &mut [u8]) {
        for (to, byte) in into.iter_mut().zip(self.1.lock().unwrap().iter().skip(offset as usize)) {
            *to = *byte;
        }
    }

    fn read_at_once(&self, offset: u64, into: &mut [u8]) -> bool {
        self.read(offset, into);
        self.0.is_multiple_of(2) // Half of the files are in the page cache.
    }

    fn size(&self) -> u64 {
        self.1.lock().unwrap().len() as u64
    }

    fn number(&self) -> u64 {
        self.0
    }

    fn overwrite(&self, bytes: &[u8]) {
        *self.1.lock().unwrap() = bytes.to_vec();
    }
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) files: BTreeMap<u64, File>,
    pub(super) copies: MemoryCopies,
    created: u64,
    unfinished: Vec<u8>,
    pub(super) snapshot: (Slot, Vec<u8>),
}

impl RowDevice for Disk {
    type Error = Infallible;
    type File = File;

    fn create(&mut self) -> Result<File, Infallible> {
        self.created += 1_001;
        Ok(self.files.entry(self.created).or_insert(File(self.created, Arc::default())).clone())
    }

    fn append(&mut self, file: &mut File, bytes: &[u8]) -> Result<(), Infallible> {
        file.1.lock().unwrap().extend_from_slice(bytes);
        Ok(())
    }

    fn copies(&mut self) -> Option<&mut dyn CopyStore> {
        // Its own files must not get the numbers of copied ones.
        if !self.copies.0.is_empty() {
            self.created |= 1 << 32;
        }
        Some(&mut self.copies)
    }
}

impl SnapshotDevice for Disk {
    type Error = Infallible;

    fn begin_snapshot(&mut self, _: GroupId) -> Result<(), Infallible> {
        self.unfinished.clear();
        Ok(())
    }

    fn link(&mut self, _: GroupId, _: Slot, file: &dyn RowFile) -> Result<u64, Infallible> {
        if let Some((name, bytes)) = self.copies.0.iter().find(|(name, _)| name.number == file.number()) {
            self.files.insert(name.number, File(name.number, Arc::new(bytes.clone().into())));
        }
        Ok(0)
    }

    fn open_linked(&mut self, _: GroupId, _: Slot, number: u64) -> Result<Option<Arc<dyn RowFile>>, Infallible> {
        Ok(self.files.get(&number).map(|file| Arc::new(file.clone()) as Arc<dyn RowFile>))
    }

    fn append_snapshot(&mut self, _: GroupId, bytes: &[u8]) -> Result<(), Infallible> {
        self.unfinished.extend_from_slice(bytes);
        Ok(())
    }

    fn finish_snapshot(&mut self, _: GroupId, slot: Slot) -> Result<(), Infallible> {
        self.snapshot = (slot, std::mem::take(&mut self.unfinished));
        Ok(())
    }

    fn read_snapshot(
        &mut self,
        file: (GroupId, Slot, SnapshotCopy),
        at: u64,
        into: &mut [u8],
    ) -> Result<usize, Infallible> {
        let rest = self.snapshot.1.get(at as usize..).filter(|_| file.1 == self.snapshot.0).unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn record_damaged(&mut self, _: GroupId, _: Slot) {}
}

pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) disk: Disk,
    /// Whether it exchanges no messages.
    pub(super) is_cut_off: bool,
    /// Tasks whose debug output contains one of these strings are held back until `release`.
    pub(super) holds: &'static [&'static str],
    held: Vec<StorageTask>,
}

pub(super) struct Group {
    pub(super) nodes: Vec<Node>,
    log: Vec<Bytes>,
    now: Time,
    inputs: VecDeque<(usize, Input)>,
    answers: Vec<Response>,
    /// The kind and the bytes of each delivered message.
    pub(super) sent: Vec<(&'static str, usize)>,
    /// The file of each delivered request for a piece.
    pub(super) requested: Vec<u64>,
    /// The number of pieces of files after which the network loses them.
    pub(super) pieces_left: usize,
}

fn address(node: usize) -> Address {
    Address { node: NodeId(node as u16 + 1), group: G1, role: RoleKind::Replica }
}

fn config(node: usize) -> ReplicaConfig {
    ReplicaConfig {
        node: address(node).node,
        group: G1,
        founders: (1..=3).map(NodeId).collect(),
        incarnation: Incarnation(node as u128 + 1),
        genesis: genesis(G1, LedgerLimits::default()),
        parts: PARTS,
        seed: node as u64 + 1,
        ..crate::paxos::testing::lone_config()
    }
}

impl Group {
    /// Replicas that have applied nothing, and can be given the entries of this fixture.
    pub(super) fn new(fixture: &LedgerFixture) -> Group {
        let node = |node| {
            let replica = Replica::new(config(node), RecoveredLog::default());
            Node { replica, disk: Disk::default(), is_cut_off: false, holds: &[], held: Vec::new() }
        };
        let nodes = (0..3).map(node).collect();
        let log = fixture.log.iter().cloned().map(Bytes::from).collect();
        Group {
            nodes,
            log,
            now: Time(1),
            inputs: VecDeque::new(),
            answers: Vec::new(),
            sent: Vec::new(),
            requested: Vec::new(),
            pieces_left: usize::MAX,
        }
    }

    pub(super) fn ledger(&self, node: usize) -> &Ledger {
        self.nodes[node].replica.ledger()
    }

    /// Tells replicas that the first entries are chosen.
    pub(super) fn choose(&mut self, nodes: impl IntoIterator<Item = usize>, length: usize) {
        for node in nodes {
            let entries = self.log[..length].to_vec();
            let chosen = Slot(length as u64);
            let message = PaxosMessage::ChosenEntries(ChosenEntries { start: Slot(0), entries, chosen });
            self.receive(node, (node + 1) % 3, message);
        }
    }

    pub(super) fn receive(&mut self, node: usize, from: usize, message: PaxosMessage) {
        self.deliver(node, Input::Message { from: address(from), message: Message::Paxos(message) });
    }

    /// Passes an input to a replica, and everything that follows without time passing.
    pub(super) fn deliver(&mut self, node: usize, input: Input) {
        self.inputs.push_back((node, input));
        for step in 0.. {
            assert!(step < 20_000, "the replicas come to rest");
            let Some((node, input)) = self.inputs.pop_front() else { return };
            let turn = (!matches!(input, Input::Turn)).then_some(Input::Turn);
            let inputs = [input].into_iter().chain(turn);
            for effect in testing::step(&mut self.nodes[node].replica, address(node), self.now, inputs) {
                self.carry_out(node, effect);
            }
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect) {
        let node = &mut self.nodes[at];
        let input = match effect {
            Effect::Send { to, message: Message::Paxos(message) } if to.role == RoleKind::Replica => {
                let to = usize::from(to.node.0) - 1;
                if !node.is_cut_off && !self.nodes[to].is_cut_off {
                    match &message {
                        PaxosMessage::FetchFile(fetch) => self.requested.extend(fetch.file),
                        PaxosMessage::FilePiece(_) if self.pieces_left == 0 => return,
                        PaxosMessage::FilePiece(_) => self.pieces_left -= 1,
                        _ => {}
                    }
                    self.sent.push((message.kind(), to_vec(&message).len()));
                    self.inputs.push_back((to, Input::Message { from: address(at), message: Message::Paxos(message) }));
                }
                return;
            }
            Effect::RunTask(task) if node.holds.iter().any(|kind| format!("{task:?}").contains(kind)) => {
                return node.held.push(task);
            }
            Effect::RunTask(task) => {
                task.execute(&mut node.disk).unwrap();
                Input::TaskDone
            }
            Effect::Snapshot(snapshot) => {
                let slot = snapshot.slot();
                let Ok(bytes) = file::write(&mut node.disk, CLUSTER, G1, snapshot);
                bytes.map_or(Input::SnapshotAbandoned, |bytes| Input::Snapshotted { slot, bytes })
            }
            Effect::ReadSnapshot { slot, offset } => {
                Input::SnapshotRead { slot, offset, piece: file::read(&mut node.disk, G1, slot, offset).unwrap() }
            }
            Effect::Fetch { from, until, .. } => {
                Input::Fetched { start: from, entries: self.log[from.0 as usize..until.0 as usize].to_vec() }
            }
            Effect::Persist { token, .. } => Input::Persisted(token),
            Effect::Continue if self.inputs.iter().any(|(node, _)| *node == at) => return,
            Effect::Continue => Input::Turn,
            Effect::Reply { response, .. } => return self.answers.push(response),
            _ => return,
        };
        self.inputs.push_back((at, input));
    }

    /// Lets time pass.
    pub(super) fn run(&mut self, millis: u64) {
        let end = self.now + Span::from_millis(millis);
        let next = |group: &Group| (0..3).filter_map(|node| Some((group.nodes[node].replica.deadline()?, node))).min();
        while let Some((at, node)) = next(self).filter(|(at, _)| *at <= end) {
            self.now = at.max(self.now + Span(1));
            self.deliver(node, Input::Timer);
        }
        self.now = self.now.max(end);
    }

    /// Runs the tasks that were held back, and all later ones.
    pub(super) fn release(&mut self, node: usize) {
        self.nodes[node].holds = &[];
        for task in std::mem::take(&mut self.nodes[node].held) {
            self.carry_out(node, Effect::RunTask(task));
        }
        self.deliver(node, Input::Turn);
    }

    pub(super) fn ask(&mut self, node: usize, call: Call) -> Response {
        let request = Request { group: G1, call };
        self.deliver(node, Input::Request { origin: Origin::default(), request, by: Grant::UNRESTRICTED });
        self.answers.pop().expect("the request is answered at once")
    }

    /// Starts a replica again from its snapshot.
    pub(super) fn restart(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let config = config(at);
        let name = SnapshotName { cluster: CLUSTER, group: G1, slot: node.disk.snapshot.0 };
        let setup = LedgerSetup { seed: 9, genesis: &config.genesis, parts: PARTS };
        let ledger = match name.slot {
            Slot(0) => Ledger::with_parts(9, &config.genesis, PARTS),
            _ => file::load(&mut node.disk.clone(), &mut node.disk, name, setup, FORMAT).unwrap(),
        };
        let recovered = RecoveredLog { start: name.slot, chosen: node.replica.chosen(), ..RecoveredLog::default() };
        node.replica = Replica::with_ledger(config, recovered, ledger);
        self.deliver(at, Input::Turn);
    }

    /// The first file of the postings that has such a part.
    pub(super) fn file(&self, node: usize, is_wanted: impl Fn(FileContent) -> bool) -> FileLayout {
        self.file_in(HistoryLog::Posted, node, is_wanted)
    }

    fn file_in(&self, of: HistoryLog, node: usize, is_wanted: impl Fn(FileContent) -> bool) -> FileLayout {
        let mut files = self.ledger(node).files().layout().into_iter();
        files.find(|file| file.log == of && is_wanted(file.layout.part)).expect("there is such a file").layout
    }

    /// Flips a bit in a page. Returns the file's number.
    pub(super) fn flip(&mut self, node: usize, is_wanted: impl Fn(FileContent) -> bool, page: usize) -> u64 {
        self.flip_in(HistoryLog::Posted, node, is_wanted, page)
    }

    /// Like `flip`, in any log of the history.
    pub(super) fn flip_in(
        &mut self,
        log: HistoryLog,
        node: usize,
        is_wanted: impl Fn(FileContent) -> bool,
        page: usize,
    ) -> u64 {
        let file = self.file_in(log, node, is_wanted);
        self.nodes[node].disk.files[&file.number].1.lock().unwrap()[file.ends[page] as usize - 1] ^= 1;
        file.number
    }

    /// The open holes of a replica; lost ones end with `!`.
    pub(super) fn holes(&self, node: usize) -> Vec<String> {
        let holes = self.nodes[node].replica.damage().holes;
        holes.iter().map(|hole| format!("{hole}{}", if hole.is_lost { "!" } else { "" })).collect()
    }

    /// Asserts that the replicas have the state of this fixture and no holes, also after a restart.
    pub(super) fn assert_healed(&mut self, fixture: &LedgerFixture) {
        for node in 0..3 {
            for is_restarted in [false, true] {
                assert_eq!(self.holes(node), [""; 0], "node {node}, restarted: {is_restarted}");
                assert_eq!(self.ledger(node).view().totals(), fixture.ledger.view().totals(), "node {node}");
                assert!(self.ledger(node).files().verify_sums(), "node {node}, restarted: {is_restarted}");
                self.restart(node);
            }
        }
    }
}
