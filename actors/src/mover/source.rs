//! The source side of a move: copies the shard, attempts the handover, and sends the decision to the target.
//!
//! # Invariants
//!
//! - A commit is proposed only while the shard is frozen, after the target has confirmed the seal of the same attempt.
//! - No piece is sent while that commit is pending.
//! - The target only hears of a decision that is applied here, and the record stays until the target has acknowledged
//!   it.

use drachma_protocol::ids::{Ballot, GroupId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::moves::{
    CancelReason, CopyProgress, CopyState, Departure, DeparturePhase, Handover, MoveCommand, MoveEnd, MoveMessage,
    PieceResponse, StreamId,
};
use drachma_protocol::message::operator::{AccountMoveStatus, MovePhase, MoveStatus};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::path::Path;
use super::stream::{CopyStream, HeldPiece, RetryTimer, URGENT_RETRY, Urgency};
use crate::role::{Event, LocalMessage, Timer};
use crate::two_phase_commit::role::Context;

/// The time for draining in the first attempt, and again for its last round.
const FIRST_LIMIT: Span = Span::from_millis(45);
/// On a long path, each of these steps gets at least this many [trips](super::path), or no attempt could succeed.
const LEAST_TRIPS: u64 = 3;

/// The pause after an attempt that has failed because the dates of the two groups were too far apart.
const DATE_MISMATCH_PAUSE: Span = Span::from_millis(1_000);

#[derive(Clone, Debug)]
pub(super) struct OutgoingMove {
    /// The move's record in the applied state.
    record: Departure,
    stream: Option<CopyStream>,
    attempt: Option<HandoverAttempt>,
    /// The last attempt whose end this mover has proposed.
    reopened: Option<u64>,
    attempts: u32,

    /// How long the last attempt has kept writes out.
    pause: Span,
    dates_differ: bool,
    formats_differ: bool,
    /// When to send the decision to the target; `None` once a command that ends the move or its record is proposed.
    announce: Option<RetryTimer>,
    due: Option<Time>,
}

/// An attempt of this mover, from its proposal on.
#[derive(Clone, Copy, Debug)]
struct HandoverAttempt {
    number: u64,
    /// When the shard began to drain.
    closed: Option<Time>,
    /// When its current step has taken too long.
    until: Option<Time>,
    /// Whether the commit is proposed. From then on only the log decides.
    is_committing: bool,
}

impl OutgoingMove {
    pub(super) fn new(record: Departure, now: Time) -> OutgoingMove {
        OutgoingMove {
            record,
            stream: None,
            attempt: None,
            reopened: None,
            attempts: 0,

            pause: Span(0),
            dates_differ: false,
            formats_differ: false,
            announce: Some(RetryTimer::at(now)),
            due: None,
        }
    }

    pub(super) fn target(&self) -> GroupId {
        self.record.to.target
    }

    /// Whether the shard may refuse writes that are proposed now.
    pub(super) fn is_handing_over(&self) -> bool {
        self.attempt.is_some() || self.record.phase.attempt().is_some()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due
    }

    /// Repeats unanswered messages at once, because they may be lost.
    pub(super) fn probe_now(&mut self, now: Time) {
        if let Some(stream) = &mut self.stream {
            stream.probe_now(now);
        }
        if let Some(timer) = &mut self.announce {
            timer.at = now;
        }
    }

    /// The time for each step of the current attempt.
    fn limit(&self) -> Span {
        let least = self.path().trips(LEAST_TRIPS);
        let doubled = Span(FIRST_LIMIT.max(least).0 << self.attempts.saturating_sub(1).min(20));
        doubled.min(self.record.to.longest_pause).max(least)
    }

    pub(super) fn path(&self) -> Path {
        self.stream.as_ref().map(|stream| stream.path).unwrap_or_default()
    }

    fn urgency(&self) -> Urgency {
        match (self.record.phase, self.attempt) {
            (DeparturePhase::Paused(_), _) => Urgency::Paused,
            (DeparturePhase::Frozen(frozen), Some(HandoverAttempt { number, .. })) if frozen == number => {
                Urgency::Seal(number)
            }
            (_, Some(_)) => Urgency::Fast,
            (_, None) => Urgency::Paced,
        }
    }

    pub(super) fn on_record(&mut self, record: Departure, cx: &mut Context<'_>) {
        let before = std::mem::replace(&mut self.record, record);
        assert!(before == record || !before.phase.is_decided(), "a decision is final");
        let detail = format!("{} to {}: {}", record.id, record.to.target, record.phase.kind());
        match record.phase {
            DeparturePhase::Draining(_) | DeparturePhase::Frozen(_) => cx.effects.trace(Event::Move, || detail),
            _ => cx.effects.notice(Event::Move, detail),
        }

        if before.to != record.to
            && let Some(stream) = &mut self.stream
        {
            stream.reset_pace(cx.now);
        }
        if matches!(before.phase, DeparturePhase::Paused(_)) {
            // The last round says nothing about what was written during the pause.
            if let Some(stream) = &mut self.stream {
                stream.rounds.delay_attempt(cx.now);
            }
        }

        // End the attempt if the record has left it, or restart its timer if it has reached its next step.
        let limit = self.limit();
        match &mut self.attempt {
            Some(attempt) if record.phase.attempt() != Some(attempt.number) => {
                let is_drain_pending = attempt.closed.is_none() && matches!(record.phase, DeparturePhase::Copying(_));
                if !is_drain_pending {
                    self.end_attempt(cx.now);
                }
            }
            Some(attempt) if before.phase != record.phase => {
                attempt.closed.get_or_insert(cx.now);
                attempt.until = Some(cx.now + limit);
            }
            _ => {}
        }

        if record.phase.is_decided() {
            self.announce = Some(RetryTimer::at(cx.now));
            cx.effects.send_local(RoleKind::Replica, LocalMessage::Release(record.id));
        }
    }

    /// Replaces the stream by one of the new format version. Finalizing the upgrade has ended every attempt that could
    /// be committed.
    pub(super) fn on_upgrade_finalized(&mut self, version: u8, cx: &mut Context<'_>) {
        if let Some(before) = self.copying().map(CopyStream::id) {
            cx.shared.last_number += 1;
            let id = StreamId { number: cx.shared.last_number, format_version: version, ..before };
            self.stream = Some(CopyStream::new(id, cx.now));
        }
    }

    fn end_attempt(&mut self, now: Time) {
        if let Some(closed) = self.attempt.take().and_then(|attempt| attempt.closed) {
            self.pause = now.since(closed);
        }
    }

    fn fail_attempt(&mut self, delay: Span, now: Time) {
        self.end_attempt(now);
        if let Some(stream) = &mut self.stream {
            stream.rounds.delay_attempt(now + delay);
        }
    }

    pub(super) fn on_pulled(&mut self, response: PieceResponse, cx: &mut Context<'_>) {
        let is_decided = self.record.phase.is_decided();
        if let Some(stream) = self.stream.as_mut().filter(|stream| stream.id() == response.piece.stream && !is_decided)
        {
            assert!(self.attempt.is_none_or(|attempt| !attempt.is_committing), "nothing follows the seal of a commit");
            stream.on_pulled(response, cx.now);
        }
    }

    /// Its stream, until the move is decided.
    fn copying(&self) -> Option<&CopyStream> {
        if self.record.phase.is_decided() { None } else { self.stream.as_ref() }
    }

    /// The ordered rate in bytes per second; 0 unless it copies.
    pub(super) fn rate(&self) -> u64 {
        if self.copying().is_some() && self.urgency() != Urgency::Paused { self.record.to.bytes_per_second } else { 0 }
    }

    /// Its next piece, if that waits for the group's pace.
    pub(super) fn held(&self) -> Option<HeldPiece> {
        self.copying()?.held(self.urgency())
    }

    /// The pieces that the target is working on.
    pub(super) fn in_flight(&self) -> u64 {
        self.copying().map_or(0, CopyStream::in_flight)
    }

    pub(super) fn send_held(&mut self, cx: &mut Context<'_>) {
        let urgency = self.urgency();
        if let Some(stream) = &mut self.stream {
            stream.send(&self.record, urgency, cx);
        }
    }

    pub(super) fn on_progress(
        &mut self,
        progress: &CopyProgress,
        proposals: &mut Vec<MoveCommand>,
        cx: &mut Context<'_>,
    ) {
        let urgency = self.urgency();
        let is_decided = self.record.phase.is_decided();
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.id() == progress.stream && !is_decided) else {
            return;
        };
        // A refusal is repeated with each piece, until the source has applied it.
        proposals.extend(progress.refusal.map(|refusal| MoveCommand::Skip((self.record.id, refusal))));
        self.formats_differ = progress.state == CopyState::LevelsDiffer;
        let reason = match progress.state {
            CopyState::LevelsDiffer => return, // The offer is repeated, as if there were no response.
            CopyState::NoRoom => CancelReason::TargetFull,
            CopyState::DiskFull => CancelReason::TargetDiskFull,
            CopyState::Differs => CancelReason::CopyDiffers,
            CopyState::Partial => return stream.on_progress(progress, &self.record, urgency, cx),
            CopyState::Complete | CopyState::DatesDiffer => {
                self.dates_differ = progress.state == CopyState::DatesDiffer;
                stream.on_progress(progress, &self.record, urgency, cx);
                if self.dates_differ && self.attempt.is_some_and(|attempt| !attempt.is_committing) {
                    self.fail_attempt(DATE_MISMATCH_PAUSE, cx.now);
                }
                return;
            }
        };
        if self.announce.take().is_some() {
            proposals.push(MoveCommand::GiveUp((self.record.id, reason)));
        }
    }

    /// Handles the target's acknowledgement of the decision.
    pub(super) fn on_ended(&mut self, proposals: &mut Vec<MoveCommand>) {
        if self.record.phase.is_decided() && self.announce.take().is_some() {
            proposals.push(MoveCommand::Forget(self.record.id));
        }
    }

    /// Does everything that is due. An attempt begins only if it `may_hand_over`.
    pub(super) fn advance(
        &mut self,
        ballot: Ballot,
        version: u8,
        may_hand_over: bool,
        proposals: &mut Vec<MoveCommand>,
        cx: &mut Context<'_>,
    ) {
        let Departure { id, phase, .. } = self.record;
        self.due = None;
        if phase.is_decided() {
            self.announce_decision(cx);
            planted!(Bug::MoveForgottenEarly => self.on_ended(proposals), else {});
            return;
        }
        if cx.shared.leaders.is_closed(self.target()) {
            if self.announce.take().is_some() {
                proposals.push(MoveCommand::GiveUp((id, CancelReason::TargetClosed)));
            }
            return;
        }
        if may_hand_over || self.attempt.is_some() {
            self.advance_attempt(proposals, cx);
        }
        // Reopen the shard, once, if its attempt has failed or was begun before this mover started to serve.
        if let Some(number) = phase.attempt().filter(|number| self.attempt.is_none_or(|own| own.number != *number))
            && planted!(Bug::FrozenForGood => self.attempts > 0, else true)
            && self.reopened.replace(number) != Some(number)
        {
            proposals.push(MoveCommand::Reopen(Handover { id, number }));
        }
        // A new stream empties the copy, so no commit may be on its way.
        if self.stream.is_none() && matches!(phase, DeparturePhase::Copying(_)) {
            cx.shared.last_number += 1;
            let stream = StreamId { id, ballot, number: cx.shared.last_number, format_version: version };
            self.stream = Some(CopyStream::new(stream, cx.now));
        }
        let urgency = self.urgency();
        if self.attempt.is_none_or(|attempt| !attempt.is_committing) {
            let next = self.stream.as_mut().and_then(|stream| stream.advance(&self.record, urgency, cx));
            self.due = next.into_iter().chain(self.attempt.and_then(|attempt| attempt.until)).min();
        }
    }

    /// Begins an attempt, commits it, or gives it up.
    fn advance_attempt(&mut self, proposals: &mut Vec<MoveCommand>, cx: &mut Context<'_>) {
        let Some(stream) = &self.stream else { return };
        let id = self.record.id;
        let urgency = self.urgency();
        let Some(attempt) = &mut self.attempt else {
            let is_open = matches!(self.record.phase, DeparturePhase::Copying(_));
            if is_open && stream.rounds.is_ready() {
                cx.shared.last_number += 1;
                let number = cx.shared.last_number;
                self.attempt = Some(HandoverAttempt { number, closed: None, until: None, is_committing: false });
                self.attempts = self.attempts.saturating_add(1);
                proposals.push(MoveCommand::Drain(Handover { id, number }));
            }
            return;
        };
        if attempt.is_committing {
            return;
        }

        // Only the seal of this attempt counts. The shard was open between attempts, so an earlier copy may lack
        // writes.
        if urgency == Urgency::Seal(attempt.number)
            && let Some(summary) = stream.complete(attempt.number)
        {
            attempt.is_committing = true;
            proposals.push(MoveCommand::Commit((Handover { id, number: attempt.number }, summary.clone())));
        } else if attempt.until.is_some_and(|until| until <= cx.now) {
            cx.effects.timer(Timer::MoverHandover);
            // At random, so that moves that hinder each other do not meet again.
            let delay = 2 * self.limit().0.max(1);
            self.fail_attempt(Span(delay + cx.shared.rng.below(delay)), cx.now);
        }
    }

    fn announce_decision(&mut self, cx: &mut Context<'_>) {
        let timeout = self.path().timeout(URGENT_RETRY);
        let Some(timer) = &mut self.announce else { return };
        if timer.is_due(timeout, cx.now) {
            let committed = if let DeparturePhase::Committed(at) = self.record.phase { Some(at) } else { None };
            let end = MoveEnd { id: self.record.id, committed, generation: self.record.generation };
            cx.send(self.record.to.target, None, TxnMessage::Move(MoveMessage::End(end)));
        }
        self.due = Some(timer.at);
    }

    pub(super) fn status(&self, cx: &Context<'_>) -> MoveStatus {
        let Departure { id, to, phase, .. } = self.record;
        let rounds = self.stream.as_ref().map(|stream| &stream.rounds);
        let is_silent = self.stream.as_ref().is_some_and(CopyStream::awaits_target)
            && !cx.shared.leaders.responds(to.target, cx.now);
        let waits_for =
            (is_silent || self.formats_differ).then_some(to.target).or(rounds.and_then(|rounds| rounds.waits_for));
        let (phase, waits_for, cancelled) = match MovePhase::of(phase) {
            (MovePhase::Copying, _) if waits_for.is_some() => (MovePhase::Waiting, waits_for, None),
            (MovePhase::Copying, _) if self.dates_differ => (MovePhase::DatesDiffer, None, None),
            (phase, cancelled) => (phase, None, cancelled),
        };
        MoveStatus {
            shard: id.shard,
            generation: id.generation,
            target: to.target,
            phase,
            bytes: self.stream.as_ref().map_or(0, CopyStream::bytes),
            bytes_per_second: rounds.map_or(0, |rounds| rounds.rate(cx.now)),
            rounds: rounds.map_or(0, |rounds| rounds.count),
            rows_left: rounds.map_or(0, |rounds| rounds.rows_left),
            attempts: u64::from(self.attempts),
            pause: self.pause.0,
            waits_for,
            cancelled,
        }
    }

    pub(super) fn account_status(&self, cx: &Context<'_>) -> AccountMoveStatus {
        AccountMoveStatus {
            order: self.record.id.order,
            accounts: self.record.size.accounts,
            progress: self.status(cx),
        }
    }

    /// The status that operators see once the move's record is deleted.
    pub(super) fn last_status(&self, cx: &Context<'_>) -> MoveStatus {
        let status = self.status(cx);
        MoveStatus {
            phase: if status.phase == MovePhase::Committed { MovePhase::Done } else { status.phase },
            ..status
        }
    }

    pub(super) fn summary(&self) -> String {
        format!("{} to {}: {:?}, {} attempts", self.record.id, self.target(), self.record.phase, self.attempts)
    }
}
