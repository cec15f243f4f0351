//! The learner: fetches chosen entries from other replicas, and provides them to others.
//!
//! A chosen entry is the same everywhere, so any replica may provide it, and catching up needs no leader. The
//! [flow control](super::flow) sizes the requests, and decides when one is repeated.
//!
//! # Invariants
//!
//! - Only entries below the chosen length are sent, and never to a replica whose log is known to have forked from this
//!   one.
//! - Learned entries extend the chosen prefix without a gap, and leave the accepted ballot unchanged.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::paxos::window::LogWindow;
use crate::role::Event;
use drachma_protocol::ids::{Ballot, NodeId, Slot};
use drachma_protocol::log::lineage::LogStart;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::paxos::{ChosenEntries, FetchChosen};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::acceptor::{Acceptor, are_well_formed, check_leader_order};
use super::common::Context;
use super::executor::Executor;
use super::flow::{self, Flow, MAX_BYTES, PROBE_INTERVAL};
use super::log_reader::{LogReader, Purpose};

/// Maximum number of entries in a response. [`MAX_BYTES`] of small ones would take more than a millisecond to send.
const MAX_ENTRIES: u64 = 4096;

/// Adds another replica's chosen entries to the log. Returns false if they do not fit it.
pub(super) fn learn(
    node: NodeId,
    message: ChosenEntries,
    last_leader: Ballot,
    acceptor: &mut Acceptor,
    cx: &mut Context<'_>,
) -> bool {
    let from = acceptor.log().chosen();
    let before = acceptor.log().leader_before(from);
    let Some(entries) = valid_entries(node, message, from, before, last_leader, acceptor, cx) else { return false };
    if !entries.is_empty() {
        acceptor.learn(entries, cx.effects);
    }
    true
}

/// The entries of a message from the slot `from` on, if they can be applied there. `before` is the last leader among
/// the unapplied entries before that slot, and `last_leader` among the applied ones.
pub(super) fn valid_entries(
    node: NodeId,
    message: ChosenEntries,
    from: Slot,
    before: Ballot,
    last_leader: Ballot,
    acceptor: &mut Acceptor,
    cx: &mut Context<'_>,
) -> Option<Vec<Bytes>> {
    // A message that would leave a gap is the response to an earlier request.
    if message.start > from || !are_well_formed(node, &message.entries, cx) {
        return None;
    }
    let entries: Vec<Bytes> = message.entries.into_iter().skip(from.distance_from(message.start)).collect();
    let highest = entries.iter().filter_map(|entry| Entry::leader(entry)).max().unwrap_or_default();
    if !acceptor.is_plausible(highest, last_leader) {
        cx.effects.notice(Event::IgnoreMalformed, format!("{node}: no election can have used {highest}"));
        return None;
    }
    check_leader_order(node, &entries, before.max(last_leader), highest, cx).then_some(entries)
}

/// Fetches the chosen entries that this replica lacks.
#[derive(Clone, Debug, Default)]
pub(super) struct Learner {
    catch_up: Option<CatchUp>,
    // The catch-up's requests, for entries or for a snapshot.
    flow: Flow,
    // The sources that were given up, until they echo a probe.
    silent: BTreeSet<NodeId>,
    // The requests that update the log while the catch-up restores the state, and the position in the last one.
    update: Flow,
    update_from: Slot,
}

/// A catch-up: the node that is asked, the length to reach, and when to check on the request.
#[derive(Clone, Debug)]
struct CatchUp {
    from: NodeId,
    target: Slot,
    // The first missing position at the last request for entries.
    lacked: Option<Slot>,
    retry: Time,
}

impl Learner {
    /// The replica from which this one catches up.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.catch_up.as_ref().map(|catch_up| catch_up.from)
    }

    /// The last source, unless it has fallen silent.
    pub(super) fn last_source(&self) -> Option<NodeId> {
        self.flow.source().filter(|node| !self.silent.contains(node))
    }

    /// When to check on the request.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.catch_up.as_ref().map(|catch_up| catch_up.retry)
    }

    /// Begins to fetch chosen entries from another replica, up to `target`. `lacks` is the first missing position.
    pub(super) fn start(&mut self, from: NodeId, target: Slot, lacks: Slot, cx: &mut Context<'_>) {
        assert!(lacks < target, "only missing entries are fetched");
        cx.effects.trace(Event::CatchUp, || format!("from {from} to {target}"));
        self.catch_up = Some(CatchUp { from, target, lacked: None, retry: cx.common.now });
        self.request_entries(lacks, cx);
    }

    /// Handles a hint that another replica knows of more chosen entries.
    pub(super) fn on_hint(
        &mut self,
        node: NodeId,
        chosen: Slot,
        acceptor: &Acceptor,
        executor: &Executor,
        cx: &mut Context<'_>,
    ) {
        let known = acceptor.log().chosen();
        if chosen <= known {
            return;
        }
        if self.catch_up.is_none() {
            self.start(node, chosen, executor.first_wanted(acceptor), cx);
        } else if executor.is_restoring(acceptor) {
            // Update the log without waiting for the state, because the leader may need this replica.
            if self.update.is_waiting() && self.update.source() == Some(node) && self.update_from == known {
                return self.update.probe(cx);
            }
            cx.send(node, cx.common.fetch(known, self.update.budget(node)));
            self.update.on_request(node, cx.common.now);
            self.update_from = known;
        }
    }

    /// Handles entries of this size that the catch-up can use, after which `lacks` is the first missing position.
    /// Returns false for a duplicate. If that caused a request, too, every later page would be sent twice.
    pub(super) fn on_entries(&mut self, node: NodeId, bytes: usize, lacks: Slot, now: Time) -> bool {
        let Some(catch_up) = &mut self.catch_up else { return true };
        if catch_up.lacked == Some(lacks) {
            return false;
        }
        // If an earlier source was only slow, its link is free now, whereas the other's carries a duplicate.
        if self.silent.remove(&node) {
            catch_up.from = node;
        }
        self.flow.on_response(node, bytes, now);
        true
    }

    /// Handles entries of this size that have updated the log while the state is being restored.
    pub(super) fn on_update(&mut self, node: NodeId, bytes: usize, now: Time) {
        self.update.on_response(node, bytes, now);
    }

    /// Handles the offer of a snapshot, or the requested piece.
    pub(super) fn on_piece(&mut self, node: NodeId, bytes: usize, now: Time) {
        self.flow.on_response(node, bytes, now);
    }

    /// Makes the catch-up in progress go at least as far as `chosen`.
    pub(super) fn raise_target(&mut self, chosen: Slot) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.target = catch_up.target.max(chosen);
        }
    }

    /// Whether the catch-up needs nothing more, if `lacks` is the first missing position.
    pub(super) fn has_reached_target(&self, lacks: Slot) -> bool {
        self.catch_up.as_ref().is_some_and(|catch_up| lacks >= catch_up.target)
    }

    /// Requests the next page, until all chosen entries have arrived. Then asks the leader for the rest of its log.
    pub(super) fn continue_catch_up(&mut self, acceptor: &mut Acceptor, executor: &Executor, cx: &mut Context<'_>) {
        let lacks = executor.first_wanted(acceptor);
        if !self.has_reached_target(lacks) {
            return self.request_entries(lacks, cx);
        }
        self.end_catch_up();
        cx.effects.trace(Event::CaughtUp, || format!("to {}", acceptor.log().chosen()));
        if let Some(leader) = cx.common.leader
            && leader.ballot >= acceptor.promise()
        {
            acceptor.request_missing(leader.node, leader.ballot, cx);
        }
    }

    /// Repeats the request to the next of the `others`, so that each gets its turn. Silent ones only get a probe.
    pub(super) fn ask_next(&mut self, others: &[NodeId], lacks: Slot, cx: &mut Context<'_>) {
        let Some(from) = self.source() else { return };
        self.silent.retain(|node| others.contains(node));
        for node in &self.silent {
            flow::send_probe(*node, cx);
        }
        let index = others.iter().position(|node| *node == from).map_or(0, |index| index + 1);
        let mut in_turn = others.iter().cycle().skip(index).take(others.len());
        // The entries applied so far may be from a time when this node was the only member.
        let next = in_turn.clone().find(|node| !self.silent.contains(node)).or(in_turn.next());
        self.turn_to(next.copied().unwrap_or(from), lacks, cx);
    }

    /// Takes a replica as the source of a snapshot, although no entries are missing, unless there is a source.
    pub(super) fn follow(&mut self, from: NodeId, now: Time) {
        self.catch_up.get_or_insert(CatchUp { from, target: Slot(0), lacked: None, retry: now + PROBE_INTERVAL });
    }

    /// Continues the catch-up with another replica. `lacks` is the first missing position.
    pub(super) fn turn_to(&mut self, node: NodeId, lacks: Slot, cx: &mut Context<'_>) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.from = node;
        }
        self.request_entries(lacks, cx);
    }

    fn request_entries(&mut self, lacks: Slot, cx: &mut Context<'_>) {
        let common = cx.common;
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.lacked = Some(lacks);
        }
        self.request(|bytes| common.fetch(lacks, bytes), cx);
    }

    /// Sends a request to the replica from which this one catches up. `message` gets the bytes to ask for.
    pub(super) fn request(&mut self, message: impl FnOnce(u64) -> PaxosMessage, cx: &mut Context<'_>) {
        if let Some(from) = self.source() {
            self.postpone_retry(cx.common.now);
            cx.send(from, message(self.flow.budget(from)));
            self.flow.on_request(from, cx.common.now);
        }
    }

    /// Postpones the next check on the request.
    pub(super) fn postpone_retry(&mut self, now: Time) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.retry = now + PROBE_INTERVAL;
        }
    }

    /// Stops waiting for a response, and postpones the next request.
    pub(super) fn pause(&mut self, now: Time) {
        self.flow.cancel();
        self.postpone_retry(now);
    }

    /// Whether the response to the last request may still come.
    pub(super) fn is_waiting(&self) -> bool {
        planted!(Bug::FixedRetry => false, else self.flow.is_waiting())
    }

    /// Probes the source. If that has been silent for at least `patience`, also looks for another among the `others`.
    pub(super) fn probe(&mut self, others: &[NodeId], patience: Span, cx: &mut Context<'_>) {
        self.postpone_retry(cx.common.now);
        self.flow.probe(cx);
        if self.flow.is_silent(patience, cx.common.now) {
            for node in others.iter().filter(|node| Some(**node) != self.source()) {
                flow::send_probe(*node, cx);
            }
        }
    }

    /// Handles the echo of a probe. A source may be replaced if it has been silent for at least `patience`.
    pub(super) fn on_echo(&mut self, node: NodeId, probed_at: Time, patience: Span, now: Time) -> Echo {
        self.update.on_echo(node, probed_at, now);
        self.silent.remove(&node);
        let Some(source) = self.source() else { return Echo::Nothing };
        if self.flow.on_echo(node, probed_at, now) {
            return Echo::Lost;
        }
        // Only an echo of a probe from the silence counts, so the source has had a round trip more.
        if node == source || !self.flow.is_silent(patience, probed_at.min(now)) {
            return Echo::Nothing;
        }
        self.flow.give_up();
        self.silent.insert(source);
        Echo::Replacement
    }

    /// The flows of its requests.
    pub(super) fn flows(&mut self) -> [&mut Flow; 2] {
        [&mut self.flow, &mut self.update]
    }

    /// Handles a broken connection to a node's process. Returns whether the request has to be repeated.
    pub(super) fn on_link_lost(&mut self, node: NodeId, now: Time) -> bool {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| catch_up.from == node) else { return false };
        catch_up.retry = now;
        self.flow.cancel();
        true
    }

    /// Ends the catch-up, because the entries have arrived in another way.
    pub(super) fn end_catch_up(&mut self) {
        self.catch_up = None;
        self.flow.cancel();
    }
}

/// What the echo of a probe means for the catch-up.
pub(super) enum Echo {
    Nothing,
    /// No response is coming, so the request must be repeated.
    Lost,
    /// The source is silent, and the sender of the echo should replace it.
    Replacement,
}

/// What answers another replica's request for chosen entries.
pub(super) enum Source {
    /// The request is answered, or there is nothing to say.
    Nothing,
    /// The entries are being read from the disk.
    Disk,
    /// The log no longer has them, so the snapshot should be offered.
    Snapshot,
}

/// Handles another replica's request for chosen entries.
pub(super) fn on_fetch(
    node: NodeId,
    fetch: &FetchChosen,
    reader: &mut LogReader,
    acceptor: &Acceptor,
    executor: &Executor,
    cx: &mut Context<'_>,
) -> Source {
    let log = acceptor.log();
    let start = acceptor.disk_start();
    let from = fetch.from;
    if from >= log.chosen() {
        return Source::Nothing;
    }
    if fetch.bytes == 0 {
        send_chosen(node, from, Vec::new(), log, cx);
        return Source::Nothing;
    }
    let bytes = fetch.bytes.min(MAX_BYTES) as usize;
    let until = log.chosen().min(Slot(from.0 + MAX_ENTRIES));
    if from >= log.start() {
        send_chosen(node, from, log.entries_from(from, until, bytes), log, cx);
        return Source::Nothing;
    }
    if from >= start {
        if !reader.is_reading_for(node) {
            let purpose = Purpose::Send { node, is_filling_hole: is_filling_hole(fetch) };
            reader.read_up_to(bytes, purpose, from..log.start().min(until), cx.effects);
        }
        return Source::Disk;
    }
    if executor.lacks_state(acceptor) || cx.common.is_witness() {
        return Source::Nothing;
    }
    // A witness needs no state, only the position from which to continue.
    if cx.common.membership.known().is_some_and(|members| members.is_witness(node)) {
        let applied = executor.ledger().applied();
        cx.send(node, PaxosMessage::LogStart(LogStart { start, applied, leader: executor.last_leader() }));
        return Source::Nothing;
    }
    Source::Snapshot
}

/// Asks all known nodes whether they have entries beyond the `chosen` length, if this replica is not a voter. Without a
/// leader, a new member does not learn otherwise that its admission is chosen, and the old ones may be unable to
/// campaign.
///
/// The question is repeated until there is a leader, so it asks for no entries. The first answer starts a catch-up.
pub(super) fn fetch_from_all(chosen: Slot, cx: &mut Context<'_>) {
    if planted!(Bug::AdmissionNotSought => false, else cx.common.me.is_none() && !cx.common.is_witness()) {
        let others: Vec<NodeId> = cx.common.others().collect();
        for node in others {
            cx.send(node, cx.common.fetch(chosen, 0));
        }
    }
}

/// Whether a replica requests entries that it has had itself. If they cannot be sent, it gets a response without
/// entries, so that it can tell when no replica has them.
pub(super) fn is_filling_hole(fetch: &FetchChosen) -> bool {
    fetch.mark.is_some_and(|mark| fetch.from < mark.length)
}

/// Without entries, this is a hint that the chosen length is beyond `start`, or says that they are unavailable.
pub(super) fn send_chosen(node: NodeId, start: Slot, entries: Vec<Bytes>, log: &LogWindow, cx: &mut Context<'_>) {
    let bytes = size_of_entries(&entries);
    let response = PaxosMessage::ChosenEntries(ChosenEntries { start, entries, chosen: log.chosen() });
    flow::send_response(node, response, bytes, cx);
}

pub(super) fn size_of_entries(entries: &[Bytes]) -> usize {
    entries.iter().map(Bytes::len).sum()
}
