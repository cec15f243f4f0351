//! Sends `Accept`: each new entry to all synchronised followers, and again to one that has missed it.

use bytes::Bytes;
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::command::{COMMAND_LIMIT, Entry, EntryContent};
use drachma_protocol::message::paxos::{Accept, Missing};
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{Encode, to_vec_with_capacity};

use super::Replication;
use crate::leader::common::Context;
use crate::paxos::PART_BYTES;

/// Enough for the fields of an entry besides its content.
const ENTRY_HEAD_BYTES: usize = 64;
/// Maximum size of an entry in bytes: its largest command, and its head.
const ENTRY_LIMIT: usize = COMMAND_LIMIT + ENTRY_HEAD_BYTES;
/// Maximum number of entries resent to a follower at once, besides the size limit of a part. The follower requests more
/// when it has these. This keeps the leader's steps short, however far a follower is behind.
const RESEND_SLOTS: usize = 64;

impl Replication {
    /// Appends an entry to the log and sends it to the followers; returns its size in bytes.
    pub(in crate::leader) fn append(&mut self, content: EntryContent, cx: &mut Context<'_>) -> usize {
        let is_first = matches!(content, EntryContent::LeaderStart(_));
        assert!(self.is_serving() || is_first, "nothing is proposed before the first entry is applied");
        let now = cx.common.now;
        self.record_idle_disk(now);

        // Entries use the group's format version, not this build's, so that every replica can read them.
        let time = self.clock.log_time(now);
        let date = self.clock.date(now);
        let config = &cx.common.config;
        let version = cx.common.membership.format_version().unwrap_or(config.initial_format);
        let format = planted!(Bug::LeaderWritesOwnLevel => config.supported_format, else version);
        let capacity = ENTRY_HEAD_BYTES + content.encoded_len();
        let entry = Bytes::from(to_vec_with_capacity(&Entry { format, time, date, content }, capacity));
        let slot = self.log.length();
        let chosen = self.log.chosen();
        let bytes = entry.len();
        assert!(bytes <= ENTRY_LIMIT, "an entry fits a frame, or no follower could accept it");

        self.log.append(entry.clone());
        self.timed_entry.get_or_insert((slot, now));
        self.followers.on_proposed(slot, now);
        // A window of one entry is meant to turn pipelining off.
        if self.in_flight() >= self.window_slots && self.window_slots > 1 {
            self.pacer.on_full(self.commit_time, now);
        }
        self.announced_chosen = chosen;
        self.commit_at = None; // The entry carries the chosen length.
        let accept = Accept { ballot: self.ballot, slot, chosen, entry };
        for (node, _) in self.followers.iter().filter(|(_, follower)| follower.synchronised) {
            cx.send(node, PaxosMessage::Accept(accept.clone()));
        }
        bytes
    }

    /// Handles a follower's request for missing entries.
    pub(in crate::leader) fn on_missing(&mut self, node: NodeId, missing: &Missing, cx: &mut Context<'_>) {
        if self.ballot != missing.ballot {
            return;
        }
        let now = cx.common.now;
        if self.followers.heard_from(node, missing.process_nonce, now).is_none() {
            return self.prepare_late(node, cx); // It has not promised, or has restarted since.
        }
        if self.followers.is_resent(node, missing.from) {
            return;
        }
        if !missing.synchronised {
            self.synchronise(node, missing.from, cx);
        } else if missing.from < self.log.start() {
            self.hint_chosen(node, missing.from, cx);
        } else {
            let until = self.resend(node, missing.from, cx);
            self.followers.on_resent(node, missing.from..until);
        }
    }

    /// Resends entries; returns the position after the last.
    fn resend(&self, node: NodeId, from: Slot, cx: &mut Context<'_>) -> Slot {
        let until = self.log.length().min(from.plus(RESEND_SLOTS));
        let entries = self.log.entries_from(from, until, PART_BYTES);
        let until = from.plus(entries.len());
        for (index, entry) in entries.into_iter().enumerate() {
            let ballot = self.ballot;
            let chosen = self.log.chosen();
            cx.send(node, PaxosMessage::Accept(Accept { ballot, slot: from.plus(index), chosen, entry }));
        }
        until
    }
}
