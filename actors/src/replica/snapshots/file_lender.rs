//! Lends the history files of the replica's snapshot to peers that [copy](super::file_copier) them.
//!
//! A peer that requests their list gets a *loan*: these files stay until it requests the next list, or falls silent. So
//! a copy of any length can finish, and delays no snapshot, merge or erasure here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use drachma_ledger::LendableFiles;
use drachma_ledger::lsm::file::is_whole;
use drachma_ledger::lsm::{ScanResult, StorageTask, TaskPriority};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::paxos::{FetchFile, FilePiece};
use drachma_protocol::time::{Span, Time};

use crate::replica::common::Context;
use crate::replica::flow;
use crate::role::{Effect, Effects};

/// Maximum size of a piece in bytes.
pub(super) const PIECE_LIMIT: u64 = 512 * 1024;
/// Maximum number of requests that wait for the disk.
const READ_LIMIT: usize = 32;
/// A loan ends this long after its last request.
const LOAN_PERIOD: Span = Span::from_millis(30_000);

/// The loans of a replica, and the reads for them.
#[derive(Clone, Debug, Default)]
pub(super) struct FileLender {
    loans: BTreeMap<NodeId, Loan>,
    reads: Vec<PendingRead>,
}

#[derive(Clone, Debug)]
struct Loan {
    files: Arc<LendableFiles>,
    last_request: Time,
}

#[derive(Clone, Debug)]
struct PendingRead {
    node: NodeId,
    fetch: FetchFile,
    outcome: ScanResult<ReadOutcome>,
}

#[derive(Debug)]
enum ReadOutcome {
    Piece(FilePiece),
    Intact,
    /// The file with this number, which the peer suspects, is damaged here, too.
    Damaged(u64),
}

/// Drops files in the background, because that may delete them. Their disk space must not wait for a long merge.
pub(super) fn release(files: Option<Arc<LendableFiles>>, effects: &mut Effects) {
    if files.is_some() {
        let files = Mutex::new(files);
        let free = move || *files.lock().unwrap_or_else(PoisonError::into_inner) = None;
        let (task, _result) = StorageTask::scan(TaskPriority::Scan, free);
        effects.push(Effect::RunTask(task));
    }
}

impl FileLender {
    /// Handles a peer's request. `current` has the files of the snapshot at which the log begins.
    pub(super) fn on_fetch(
        &mut self,
        node: NodeId,
        fetch: FetchFile,
        current: &Arc<LendableFiles>,
        cx: &mut Context<'_>,
    ) {
        let is_repeated = self.reads.iter().any(|read| read.node == node && read.fetch == fetch);
        if is_repeated || self.reads.len() >= READ_LIMIT {
            return;
        }
        // After a restart, the current snapshot still has most files of a forgotten loan.
        let Loan { files, last_request } =
            self.loans.entry(node).or_insert_with(|| Loan { files: current.clone(), last_request: Time(0) });
        *last_request = cx.common.now;
        let starts_new_list = fetch.file.is_none() && fetch.offset == 0;
        if starts_new_list && !Arc::ptr_eq(files, current) {
            release(Some(std::mem::replace(files, current.clone())), cx.effects);
        }
        let files = files.clone();
        let (task, outcome) = StorageTask::scan(TaskPriority::Scan, move || read(&files, fetch));
        self.reads.push(PendingRead { node, fetch, outcome });
        cx.effects.push(Effect::RunTask(task));
    }

    pub(super) fn is_reading_for(&self, node: NodeId) -> bool {
        self.reads.iter().any(|read| read.node == node)
    }

    /// Sends the pieces that have been read. Returns the numbers of the files that were found damaged.
    pub(super) fn on_task_done(&mut self, cx: &mut Context<'_>) -> Vec<u64> {
        let mut damaged = Vec::new();
        for PendingRead { node, outcome, .. } in self.reads.extract_if(.., |read| read.outcome.get().is_some()) {
            match outcome.get() {
                Some(Ok(ReadOutcome::Piece(piece))) => {
                    flow::send_response(node, PaxosMessage::FilePiece(piece.clone()), piece.bytes.len(), cx);
                }
                Some(Ok(ReadOutcome::Damaged(number))) => damaged.push(*number),
                _ => {}
            }
        }
        damaged
    }

    /// Ends the loans of silent peers.
    pub(super) fn expire(&mut self, now: Time, effects: &mut Effects) {
        for (_, loan) in self.loans.extract_if(.., |_, loan| now.since(loan.last_request) >= LOAN_PERIOD) {
            release(Some(loan.files), effects);
        }
    }
}

fn read(files: &LendableFiles, fetch: FetchFile) -> ReadOutcome {
    let FetchFile { file, offset, length, is_suspect } = fetch;
    let length = length.min(PIECE_LIMIT);
    let Some(number) = file else {
        let list = files.list();
        let size = list.len() as u64;
        let bytes = list.slice(offset.min(size) as usize..offset.saturating_add(length).min(size) as usize);
        return ReadOutcome::Piece(FilePiece { file, offset, bytes });
    };
    let Some(original) = files.file(number) else {
        return ReadOutcome::Piece(FilePiece { file, offset, bytes: Bytes::new() });
    };
    if is_suspect {
        // Read twice, because a disk error may be transient.
        let is_intact = (0..2).any(|_| is_whole(original));
        return if is_intact { ReadOutcome::Intact } else { ReadOutcome::Damaged(number) };
    }
    // Bytes that cannot be read stay zero, and fail the peer's check.
    let mut bytes = vec![0; length as usize];
    if offset < original.size() {
        original.read(offset, &mut bytes);
    }
    ReadOutcome::Piece(FilePiece { file, offset, bytes: bytes.into() })
}
