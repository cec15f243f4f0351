//! Sends the replica's snapshot to replicas that request entries from before it.
//!
//! The replica offers it, and the other one requests it piece by piece, and repeats requests for lost pieces. A piece
//! has as many chunks as suit the link, each with a checksum. Meanwhile no newer snapshot replaces this one, unless it
//! turns out to be damaged; the state itself is in memory. A replica that keeps starting over loses that privilege,
//! because repairs and the deletion of the node's log wait for the next snapshot.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use drachma_ledger::collections::table::PARTS;
use drachma_ledger::snapshot::file::{HEADER_BYTES, next_offset};
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::paxos::{FetchSnapshot, SnapshotPiece};
use drachma_protocol::time::{Span, Time};

use crate::replica::common::{Common, Context};
use crate::replica::flow::{self, MAX_BYTES, TARGET_DELAY};
use crate::role::{Effect, Event};

/// A snapshot that was requested this recently is not replaced, unless the log gets very long. A replica
/// that waits for a piece renews its request ten times as often, however slow its link is.
const PIN_PERIOD: Span = Span::from_millis(1_000);
/// For this long after such a request, only the log's size makes a snapshot due. The other replica has yet to load the
/// state, and would otherwise find the entries after it deleted, again and again.
const CATCH_UP_PERIOD: Span = Span::from_millis(60_000);
/// The number of offers of one snapshot, and of attempts by one replica to fetch it, that keep it from being replaced.
const PIN_LIMIT: u8 = 16;
/// Maximum number of requests for pieces that wait for the disk.
const READ_LIMIT: usize = 16;

/// The size at which a piece ends. Tests with small tables have small snapshots, which should still have several pieces.
fn piece_limit(common: &Common) -> u64 {
    MAX_BYTES * common.config.parts.min(PARTS) as u64 / PARTS as u64
}

/// Other replicas' requests for the snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotSender {
    // The time of the last request for a piece. No newer snapshot is taken for a while.
    asked: Option<Time>,
    // The pieces that are being read from the disk.
    reads: VecDeque<PieceRead>,
    // How often this snapshot was offered, and how often each node has requested its first piece.
    offers: u8,
    attempts: BTreeMap<NodeId, u8>,
    // The furthest entry that each of these nodes has requested since.
    positions: BTreeMap<NodeId, Slot>,
    // How often this process has begun to replace a snapshot by one of the same slot, and whether it is doing so.
    rewrites: u64,
    is_rewriting: bool,
}

#[derive(Clone, Debug)]
struct PieceRead {
    node: NodeId,
    request: FetchSnapshot,
    began_at: Time,
    // The chunks that have been read for it.
    chunks: Vec<u8>,
}

impl SnapshotSender {
    /// Pins the snapshot for an offer, up to a limit: a replica that can send but not receive keeps asking for offers.
    fn on_offer(&mut self, now: Time) {
        self.offers = self.offers.saturating_add(1);
        if self.offers <= PIN_LIMIT {
            self.asked = Some(now);
        }
    }

    /// Pins the snapshot for a request, up to a limit on attempts: a replica that cannot use it keeps starting over. A
    /// single attempt may take any time.
    fn on_request(&mut self, node: NodeId, fetch: &FetchSnapshot, now: Time) {
        // A request for no bytes only renews the pin.
        let begins_attempt = fetch.offset == HEADER_BYTES && fetch.bytes > 0;
        let attempts = self.attempts.entry(node).or_default();
        *attempts = attempts.saturating_add(u8::from(begins_attempt));
        if *attempts <= PIN_LIMIT {
            self.asked = Some(now);
        }
    }

    pub(super) fn on_replaced(&mut self) {
        self.offers = 0;
        self.attempts.clear();
        self.positions.clear();
    }

    pub(super) fn may_be_catching_up(&self, now: Time) -> bool {
        self.asked.is_some_and(|at| now < at + CATCH_UP_PERIOD)
    }

    pub(super) fn is_pinned(&self, now: Time) -> bool {
        self.asked.is_some_and(|at| now < at + PIN_PERIOD)
    }

    /// A snapshot of the same slot is about to replace this one. Their pieces must not be mixed.
    pub(super) fn begin_rewrite(&mut self) {
        self.rewrites += 1;
        self.is_rewriting = true;
    }

    pub(super) fn end_rewrite(&mut self) {
        self.is_rewriting = false;
    }

    /// The version of the snapshot. It differs between replicas, and between the processes of one.
    fn version(&self, common: &Common) -> u64 {
        common.config.process_nonce().wrapping_add(self.rewrites)
    }

    /// Returns an offer of the snapshot at `slot`, whose download needs `size` bytes of disk.
    pub(super) fn offer(&mut self, slot: Slot, size: u64, common: &Common) -> SnapshotPiece {
        self.on_offer(common.now);
        SnapshotPiece { slot, offset: 0, piece: Bytes::new(), size, version: self.version(common), has_files: false }
    }

    /// Keeps the log for a replica that has fetched the snapshot, as long as it advances through the entries after it.
    /// Otherwise it would need the next snapshot, too, and might never catch up with a busy group.
    pub(super) fn on_log_read(&mut self, node: NodeId, from: Slot, now: Time) {
        if self.attempts.contains_key(&node) && self.positions.get(&node) < Some(&from) {
            self.positions.insert(node, from);
            self.asked = Some(now);
        }
    }

    /// Handles another replica's request for a piece. The current snapshot is that of `slot`.
    pub(super) fn on_fetch(&mut self, node: NodeId, fetch: &FetchSnapshot, slot: Slot, cx: &mut Context<'_>) {
        let is_replaced = self.is_rewriting || fetch.version != self.version(cx.common);
        if fetch.slot != slot || fetch.slot == Slot(0) || is_replaced {
            // The snapshot was deleted. If the replica still needs one, it requests entries again, and gets an offer of
            // the current one.
            cx.effects.trace(Event::SnapshotGone, || format!("{} for {node}", fetch.slot));
            return;
        }
        self.on_request(node, fetch, cx.common.now);
        if fetch.bytes > 0 && self.reads.len() < READ_LIMIT && !self.is_reading_for(node) {
            self.reads.push_back(PieceRead {
                node,
                request: fetch.clone(),
                began_at: cx.common.now,
                chunks: Vec::new(),
            });
            cx.effects.push(Effect::ReadSnapshot { slot: fetch.slot, offset: fetch.offset });
        }
    }

    pub(super) fn is_reading_for(&self, node: NodeId) -> bool {
        self.reads.iter().any(|read| read.node == node)
    }

    /// Adds a chunk that was read from the disk to its piece, and reads the next or sends the piece. Returns false if
    /// the requested chunk was unreadable. A later one only ends the piece, because it need not exist.
    pub(super) fn on_read(&mut self, slot: Slot, offset: u64, chunk: Option<Bytes>, cx: &mut Context<'_>) -> bool {
        let mut read = self.reads.pop_front().expect("the shell only returns requested pieces");
        let node = read.node;
        let FetchSnapshot { version, bytes, .. } = read.request;
        if let Some(chunk) = chunk {
            read.chunks.extend_from_slice(&chunk);
            let is_replaced = self.is_rewriting || version != self.version(cx.common);
            let is_enough = read.chunks.len() as u64 >= bytes.min(piece_limit(cx.common))
                || cx.common.now.since(read.began_at) >= TARGET_DELAY;
            if let Some(offset) = next_offset(offset, &chunk).filter(|_| !is_replaced && !is_enough) {
                self.reads.push_back(read);
                cx.effects.push(Effect::ReadSnapshot { slot, offset });
                return true;
            }
        } else if read.chunks.is_empty() {
            cx.effects.notice(Event::SnapshotGone, format!("{slot} at {offset} cannot be read, for {node}"));
            return false;
        }
        let length = read.chunks.len();
        let offset = read.request.offset;
        let piece = SnapshotPiece { slot, offset, piece: read.chunks.into(), size: 0, version, has_files: false };
        flow::send_response(node, PaxosMessage::SnapshotPiece(piece), length, cx);
        true
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self) {
        assert!(self.reads.len() <= READ_LIMIT, "the number of reads is limited");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_keeps_starting_over_does_not_hold_a_snapshot_indefinitely() {
        let mut sender = SnapshotSender::default();
        let mut now = Time(0);
        let mut holds = |sender: &mut SnapshotSender, request: &dyn Fn(&mut SnapshotSender, Time)| {
            let mut held = 0_u32;
            for _ in 0..300 {
                now = Time(now.0 + PIN_PERIOD.0);
                request(sender, now);
                held += u32::from(sender.is_pinned(now));
            }
            held
        };
        let fetch = |offset, bytes| FetchSnapshot { slot: Slot(1), offset, version: 1, bytes };
        let start_over = |sender: &mut SnapshotSender, now: Time| {
            sender.on_request(NodeId(1), &fetch(HEADER_BYTES, MAX_BYTES), now);
            sender.on_request(NodeId(1), &fetch(1000, MAX_BYTES), now);
        };
        for _ in 0..2 {
            assert_eq!(holds(&mut sender, &SnapshotSender::on_offer), u32::from(PIN_LIMIT));
            assert_eq!(holds(&mut sender, &start_over), u32::from(PIN_LIMIT));
            let continue_fetch = |sender: &mut SnapshotSender, now: Time| {
                sender.on_request(NodeId(2), &fetch(HEADER_BYTES, 0), now);
                sender.on_request(NodeId(2), &fetch(1000, MAX_BYTES), now);
            };
            assert_eq!(holds(&mut sender, &continue_fetch), 300, "one long attempt");
            sender.on_replaced();
        }
    }
}
