//! The learner: fetches chosen entries from other replicas, and provides them to others.
//!
//! A chosen entry is the same everywhere, so any replica may provide it, and catching up needs no leader.
//!
//! # Invariants
//!
//! - Only entries below the chosen length are sent, and never to a replica whose log is known to have forked from this
//!   one.
//! - Learned entries extend the chosen prefix without a gap, and leave the accepted ballot unchanged.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::paxos::PART_BYTES;
use crate::paxos::window::LogWindow;
use crate::role::{Effect, Effects, Event, Timer};
use drachma_protocol::ids::{Ballot, NodeId, Origin, Slot};
use drachma_protocol::log::lineage::{LogMark, LogStart};
use drachma_protocol::log::record::LogDamage;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::operator::{LogPage, OperatorAnswer, PageCall};
use drachma_protocol::message::paxos::{ChosenEntries, FetchChosen};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::Replica;
use super::acceptor::{are_well_formed, check_leader_order};
use super::common::Context;
use super::holes::{self, Holes};
use super::restore::{first_missing, lacks_state};
use super::row_repair::RowRepair;

/// Time after which a request for entries is repeated.
const RETRY_INTERVAL: Span = Span::from_millis(100);
/// Maximum number of reads from the disk in progress at which another one for an operator may begin.
const SHOW_LIMIT: usize = 16;

/// Entries being fetched from other replicas, or read back from the disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Learner {
    catch_up: Option<CatchUp>,
    fetches: VecDeque<Fetch>,
    pub(super) rows: RowRepair,
    pub(super) holes: Holes,
}

/// A catch-up in progress.
#[derive(Clone, Debug)]
struct CatchUp {
    from: NodeId,
    target: Slot,
    retry: Time,
}

/// The purpose of reading entries back from the disk. Results arrive in the order of the requests.
#[derive(Clone, Debug, Eq, PartialEq)]
enum Fetch {
    /// Apply them, from this slot on.
    Apply(Slot),
    /// Send them to another replica, from this slot on. The flag says whether that replica is filling a hole.
    Serve(NodeId, Slot, bool),
    /// Show them to an operator.
    Show(Origin, Slot),
}

impl Learner {
    pub(super) fn new(damage: LogDamage) -> Learner {
        Learner { holes: Holes::new(damage), ..Learner::default() }
    }

    /// The replica from which this one catches up.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.catch_up.as_ref().map(|catch_up| catch_up.from)
    }

    /// When to repeat the request.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.catch_up.as_ref().map(|catch_up| catch_up.retry)
    }

    /// Begins to fetch chosen entries from another replica, up to `target`. `lacks` is the first missing position.
    pub(super) fn start(&mut self, from: NodeId, target: Slot, lacks: Slot, cx: &mut Context<'_>) {
        assert!(lacks < target, "only missing entries are fetched");
        cx.effects.trace(Event::CatchUp, || format!("from {from} to {target}"));
        self.catch_up = Some(CatchUp { from, target, retry: cx.common.now });
        self.request(cx.common.fetch(lacks), cx);
    }

    /// Takes a replica as the source of a snapshot, although no entries are missing, unless there is a source.
    pub(super) fn follow(&mut self, from: NodeId, now: Time) {
        self.catch_up.get_or_insert(CatchUp { from, target: Slot(0), retry: now + RETRY_INTERVAL });
    }

    /// Continues the catch-up with another replica. `lacks` is the first missing position.
    pub(super) fn turn_to(&mut self, node: NodeId, lacks: Slot, cx: &mut Context<'_>) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.from = node;
        }
        self.request(cx.common.fetch(lacks), cx);
    }

    /// Sends a request to the replica from which this one catches up.
    pub(super) fn request(&mut self, message: PaxosMessage, cx: &mut Context<'_>) {
        if let Some(from) = self.source() {
            self.postpone_retry(cx.common.now);
            cx.send(from, message);
        }
    }

    /// Postpones the repetition, because the response takes longer.
    pub(super) fn postpone_retry(&mut self, now: Time) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.retry = now + RETRY_INTERVAL;
        }
    }

    /// Handles a broken connection to a node's process. Returns whether the request has to be repeated.
    pub(super) fn on_link_lost(&mut self, node: NodeId, now: Time) -> bool {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| catch_up.from == node) else { return false };
        catch_up.retry = now;
        true
    }

    /// Ends the catch-up, because the entries have arrived in another way.
    pub(super) fn end_catch_up(&mut self) {
        self.catch_up = None;
    }

    /// Reads entries back to apply them from `from` on, unless this is in progress or has failed.
    pub(super) fn fetch_to_apply(&mut self, from: Slot, until: Slot, effects: &mut Effects) {
        if !self.fetches.contains(&Fetch::Apply(from)) && !self.holes.needs(from) {
            self.fetch(Fetch::Apply(from), from, until, effects);
        }
    }

    /// Sends chosen entries to another replica. Returns false if they are before `start`, where the log on disk begins.
    pub(super) fn serve(
        &mut self,
        node: NodeId,
        fetch: &FetchChosen,
        start: Slot,
        log: &LogWindow,
        cx: &mut Context<'_>,
    ) -> bool {
        let from = fetch.from;
        if from >= log.chosen() {
            return true;
        }
        if from >= log.start() {
            send_chosen(node, from, log.entries_from(from, log.chosen(), PART_BYTES), log, cx);
        } else if from < start {
            return false;
        } else if !self.fetches.iter().any(|other| matches!(other, Fetch::Serve(to, ..) if *to == node)) {
            self.fetch(Fetch::Serve(node, from, is_filling_hole(fetch)), from, log.start(), cx.effects);
        }
        true
    }

    /// Shows chosen entries to an operator. `start` is the beginning of the log on disk; earlier entries only exist in
    /// a snapshot.
    pub(super) fn show(&mut self, origin: Origin, call: PageCall, start: Slot, log: &LogWindow, effects: &mut Effects) {
        let from = Slot(call.from).max(start.min(log.start()));
        let chosen = log.chosen();
        // Both numbers come from the caller, so their sum may overflow.
        let until = chosen.min(Slot(from.0.saturating_add(u64::from(call.limit))));
        if from >= until {
            show_page(origin, from, Vec::new(), log, effects);
        } else if from >= log.start() {
            show_page(origin, from, log.entries_from(from, until, PART_BYTES), log, effects);
        } else if self.fetches.len() >= SHOW_LIMIT {
            effects.reply(origin, Response::refused(RefusalReason::Overloaded));
        } else {
            self.fetch(Fetch::Show(origin, from), from, until.min(log.start()), effects);
        }
    }

    fn fetch(&mut self, purpose: Fetch, from: Slot, until: Slot, effects: &mut Effects) {
        assert!(from < until, "at least one entry is requested");
        self.fetches.push_back(purpose);
        effects.push(Effect::Fetch { from, until, bytes: PART_BYTES });
    }
}

/// Asks all known nodes for entries beyond the `chosen` length, if this replica is not a voter. Without a leader, a new
/// member does not learn otherwise that its admission is chosen, and the old ones may be unable to campaign.
pub(super) fn fetch_from_all(chosen: Slot, cx: &mut Context<'_>) {
    if planted!(Bug::AdmissionNotSought => false, else cx.common.me.is_none() && !cx.common.is_witness()) {
        let others: Vec<NodeId> = cx.common.others().collect();
        for node in others {
            cx.send(node, cx.common.fetch(chosen));
        }
    }
}

/// Whether a replica requests entries that it has had itself. If they cannot be sent, it gets a response without
/// entries, so that it can tell when no replica has them.
fn is_filling_hole(fetch: &FetchChosen) -> bool {
    fetch.mark.is_some_and(|mark| fetch.from < mark.length)
}

fn send_chosen(node: NodeId, start: Slot, entries: Vec<Bytes>, log: &LogWindow, cx: &mut Context<'_>) {
    cx.send(node, PaxosMessage::ChosenEntries(ChosenEntries { start, entries, chosen: log.chosen() }));
}

fn show_page(origin: Origin, from: Slot, entries: Vec<Bytes>, log: &LogWindow, effects: &mut Effects) {
    let page = LogPage { from, entries, chosen: log.chosen() };
    effects.reply(origin, Response::Operator(OperatorAnswer::Log(page)));
}

/// Identifies the chosen entries, if their last leader is known.
pub(super) fn own_mark(replica: &Replica) -> Option<LogMark> {
    let log = replica.acceptor.log();
    // A leader that the log has skipped is in the snapshot.
    let has_state = !replica.common.is_witness() && !lacks_state(replica);
    log.mark().or_else(|| if has_state { replica.executor.ledger.lineage().mark(log.chosen()) } else { None })
}

/// Whether this node's chosen entries continue those of `mark`, as far as this replica can tell. While it reads its log
/// back after a start, it may not know yet.
pub(super) fn continues(replica: &Replica, mark: LogMark) -> bool {
    let own = replica.common.mark;
    let ledger = &replica.executor.ledger;
    let will_apply = !replica.common.is_witness() && !replica.is_restoring() && replica.executor.quarantine.is_none();
    let is_older = own.is_some_and(|own| mark.length < own.leadership.slot);
    let is_early = will_apply && is_older && ledger.applied() < mark.length;
    let forks = own.is_some_and(|own| own.contradicts(mark)) || ledger.lineage().contradicts(ledger.applied(), mark);
    planted!(Bug::OldCopyVotes => true, else !is_early && !forks)
}

/// Another replica has `length` chosen entries, of which the last is by the leader with the ballot `theirs`. Marks this
/// node's entries as chosen as far as they must be the same. Returns the last leader of this node's entries up to
/// there.
pub(super) fn choose_common_prefix(replica: &mut Replica, length: Slot, theirs: Ballot) -> Ballot {
    let acceptor = &mut replica.acceptor;
    let skipped = replica.snapshots.skipped();
    let chosen = acceptor.log().chosen();
    let accepted = acceptor.accepted();
    let common = length.min(acceptor.log().length());
    // The leader's first entry may be before the start of this log.
    let earlier = if chosen >= skipped.applied { skipped.leader } else { Ballot::default() };
    let earlier = earlier.max(replica.executor.ledger.view().leader());
    let leader = acceptor.log().leader_before(common.max(chosen)).max(earlier);

    // One ballot has only one sequence, so two logs whose entries up to here come from the same leader are equal.
    // Entries that were accepted under a lower ballot stay behind a fetched snapshot, but are not that leader's. A
    // snapshot hides no later leader of them, because a leader proposes nothing more until its first entry is chosen.
    if accepted == theirs || (accepted > theirs && leader == theirs) {
        acceptor.choose(common);
    }
    leader
}

impl Replica {
    /// Handles another replica's request for chosen entries.
    pub(super) fn on_fetch_chosen(&mut self, node: NodeId, fetch: &FetchChosen, effects: &mut Effects) {
        if fetch.mark.is_some_and(|mark| !continues(self, mark)) {
            // The logs may have forked, and these entries would replace some that only the requester has. The leader
            // learns of a fork from the requester's promises.
            return;
        }
        let is_beyond = planted!(Bug::AcceptedCopyRefused => false, else fetch.from >= self.acceptor.log().chosen());
        if is_beyond
            && is_filling_hole(fetch)
            && let Some(mark) = fetch.mark
        {
            // The last copy may be an entry that only the damaged replicas know to be chosen.
            choose_common_prefix(self, mark.length, mark.leadership.ballot);
        }

        // Answer a request that this replica cannot serve, so that the requester turns to another.
        let start = self.snapshots.start();
        let has_no_state = lacks_state(self) || self.common.is_witness();
        let ledger = &self.executor.ledger;
        let cx = &mut self.common.with(effects);
        if fetch.from < start.min(self.snapshots.skipped().start) {
            return cx.send(node, PaxosMessage::LogStart(self.snapshots.skipped()));
        }
        if is_filling_hole(fetch)
            && (fetch.from >= self.acceptor.log().chosen() || (fetch.from < start && has_no_state))
        {
            return send_chosen(node, fetch.from, Vec::new(), self.acceptor.log(), cx);
        }
        if fetch.mark.is_none() && fetch.from < start && has_no_state {
            // A replica that has lost its snapshot may have no mark. This tells it of no further entries, so it does
            // not ask again at once.
            let none = ChosenEntries { start: fetch.from, entries: Vec::new(), chosen: fetch.from };
            return cx.send(node, PaxosMessage::ChosenEntries(none));
        }

        if (start..self.acceptor.log().start()).contains(&fetch.from) {
            self.snapshots.on_log_read(node, fetch.from, cx.common.now);
        }
        // Send the entries if the log still has them, and otherwise what replaces them.
        if self.learner.serve(node, fetch, start, self.acceptor.log(), cx) || has_no_state {
            return;
        }
        if cx.common.membership.known().is_some_and(|members| members.is_witness(node)) {
            let applied = ledger.applied();
            let leader = ledger.view().leader();
            return cx.send(node, PaxosMessage::LogStart(LogStart { start, applied, leader }));
        }
        self.snapshots.offer(node, ledger, self.transfer.has_files(), cx);
    }

    /// Handles entries read back from the disk.
    pub(super) fn on_fetched(&mut self, start: Slot, entries: Vec<Bytes>, effects: &mut Effects) {
        match self.learner.fetches.pop_front() {
            // A snapshot has replaced the backlog meanwhile, or is about to.
            Some(Fetch::Apply(slot)) if slot != self.executor.end() || self.is_restoring() => {
                effects.push(Effect::Continue);
            }
            Some(Fetch::Apply(slot)) if entries.is_empty() => {
                self.learner.holes.on_unreadable(slot, self.snapshots.start());
                effects.notice(
                    Event::Restore,
                    format!("the log has a hole at {slot}: requesting its entries from other replicas"),
                );
                effects.push(Effect::Continue);
            }
            Some(Fetch::Apply(slot)) => {
                assert_eq!(start, slot, "results arrive in the order of the requests");
                self.executor.refill_at = entries.len() / 2;
                self.executor.backlog.extend(entries);
                effects.push(Effect::Continue);
            }
            Some(Fetch::Serve(node, from, is_filling)) => {
                assert_eq!(start, from, "results arrive in the order of the requests");
                let is_hole = entries.is_empty() && from >= self.snapshots.start();
                // If the entry is applied here, a snapshot will soon replace it, and be offered instead.
                if !is_hole || (is_filling && self.executor.ledger.applied() <= from) {
                    send_chosen(node, start, entries, self.acceptor.log(), &mut self.common.with(effects));
                }
            }
            Some(Fetch::Show(origin, from)) => {
                assert_eq!(start, from, "results arrive in the order of the requests");
                show_page(origin, from, entries, self.acceptor.log(), effects);
            }
            None => panic!("the shell returned entries without a request"),
        }
    }

    /// Handles chosen entries, or a hint that there are some.
    pub(super) fn on_chosen_entries(&mut self, node: NodeId, message: ChosenEntries, effects: &mut Effects) {
        if message.entries.is_empty() {
            if !(self.is_restoring() && self.learner.holes.on_refused(node, message.start)) {
                self.on_chosen_hint(node, message.chosen, effects);
            }
            return;
        }

        // The end of a hole may be unknown, so all entries are welcome that would be read from the disk.
        let until = if lacks_state(self) { self.snapshots.start() } else { self.acceptor.log().start() };
        let is_earlier = self.is_restoring() && message.start < until;
        let chosen = if is_earlier { first_missing(self) } else { self.acceptor.log().chosen() };
        if message.start > chosen {
            return; // A response to an earlier request.
        }

        let cx = &mut self.common.with(effects);
        if !are_well_formed(node, &message.entries, cx) {
            return;
        }
        let skip = chosen.distance_from(message.start);
        let entries: Vec<Bytes> = message.entries.into_iter().skip(skip).collect();
        let highest = entries.iter().filter_map(|entry| Entry::leader(entry)).max().unwrap_or_default();
        let last_leader = self.executor.ledger.view().leader();
        if !self.acceptor.is_plausible(highest, last_leader) {
            return cx.effects.notice(Event::IgnoreMalformed, format!("{node}: no election can have used {highest}"));
        }
        // While the state is being restored, entries are appended to the backlog instead of the log.
        let before = if is_earlier {
            self.executor.backlog.iter().filter_map(|entry| Entry::leader(entry)).max().unwrap_or_default()
        } else {
            self.acceptor.log().leader_before(chosen)
        };
        if !check_leader_order(node, &entries, before.max(last_leader), highest, cx) {
            return;
        }

        if is_earlier {
            // Entries that the local log lacks are applied, but not written.
            let wanted = until.distance_from(first_missing(self));
            effects.trace(Event::Restored, || format!("{} entries from {node}", entries.len().min(wanted)));
            self.executor.backlog.extend(entries.into_iter().take(wanted));
            // The next part is requested once these are applied. A snapshot offered by another replica is no longer
            // needed.
            self.learner.end_catch_up();
            return self.transfer.give_up_fetching();
        }

        if !entries.is_empty() {
            self.acceptor.learn(entries, effects);
        }
        if self.is_restoring() {
            return; // Only the state is catching up; the leader updates the log.
        }
        self.transfer.give_up_fetching();
        let Some(catch_up) = &mut self.learner.catch_up else { return };
        catch_up.target = catch_up.target.max(message.chosen);
        self.continue_catch_up(effects);
    }

    /// Handles a hint that another replica knows of more chosen entries.
    pub(super) fn on_chosen_hint(&mut self, node: NodeId, chosen: Slot, effects: &mut Effects) {
        let known = self.acceptor.log().chosen();
        if chosen <= known {
            return;
        }
        let is_restoring = self.is_restoring();
        let lacks = first_missing(self);
        let cx = &mut self.common.with(effects);
        if self.learner.catch_up.is_none() {
            self.learner.start(node, chosen, lacks, cx);
        } else if is_restoring {
            // Update the log without waiting for the state, because the leader may need this replica.
            cx.send(node, cx.common.fetch(known));
        }
    }

    /// Requests the next page, until all chosen entries have arrived.
    pub(super) fn continue_catch_up(&mut self, effects: &mut Effects) {
        let Some(CatchUp { target, .. }) = self.learner.catch_up else { return };
        let lacks = first_missing(self);
        let cx = &mut self.common.with(effects);
        if lacks < target {
            return self.learner.request(cx.common.fetch(lacks), cx);
        }
        self.learner.catch_up = None;
        cx.effects.trace(Event::CaughtUp, || format!("to {}", self.acceptor.log().chosen()));
        if let Some((leader, ballot)) = cx.common.leader
            && ballot >= self.acceptor.promise()
        {
            self.acceptor.request_missing(leader, ballot, cx);
        }
    }

    /// Repeats the request, to each replica that may have the entries in turn.
    pub(super) fn retry_catch_up(&mut self, effects: &mut Effects) {
        let lacks = first_missing(self);
        let now = self.common.now;
        let Some(CatchUp { from, target, .. }) = self.learner.catch_up.clone().filter(|catch_up| now >= catch_up.retry)
        else {
            return;
        };
        if lacks >= target && self.transfer.is_idle() && !self.is_restoring() {
            return self.continue_catch_up(effects); // They were chosen again, under a new leader.
        }
        let others = holes::sources(self);
        let cx = &mut self.common.with(effects);
        planted!(Bug::CatchUpOnce => return self.learner.postpone_retry(now), else {});
        cx.effects.timer(Timer::ReplicaCatchUp);
        if cx.common.is_out_of_space() {
            self.transfer.drop_fetched();
            return self.learner.postpone_retry(now);
        }
        if self.transfer.retry(&mut self.learner, cx) {
            return;
        }

        let index = others.iter().position(|node| *node == from).map_or(0, |index| index + 1);
        // The entries applied so far may be from a time when this node was the only member.
        let next = others.get(index % others.len().max(1)).copied().unwrap_or(from);
        self.learner.turn_to(next, lacks, cx);
    }
}
