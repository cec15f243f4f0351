//! Streams a shard's pieces to the target, with rate limiting, rounds and retransmission.
//!
//! A silent target gets the offer again, not the pieces. The offer goes through its log behind all pieces that it has,
//! so the response shows which of the earlier ones are missing. It repeats the time of the offer, because it says nothing
//! about pieces that were sent later.

use std::collections::VecDeque;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::moves::{
    CopyProgress, CopyState, Departure, HistoryCursor, MoveMessage, MoveOffer, MovePiece, PieceRequest, PieceResponse,
    ShardSummary, StreamId,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::path::Path;
use crate::role::{Event, LocalMessage, Timer};
use crate::two_phase_commit::role::Context;

/// The pause between two rounds.
const BETWEEN_ROUNDS: Span = Span::from_millis(5);
/// The pause between two rounds while a transaction in the shard waits for another group.
const WHILE_WAITING: Span = Span::from_millis(200);

/// After a round this short, or of two [trips](super::path), the next one can be the last.
const SHORT_ROUND: Span = Span::from_millis(20);

/// After this many rounds that were not clearly shorter than the one before, the rate is no longer limited, and a round
/// of [`SMALL_ROUND`] bytes counts as short. After twice as many, any round does: the attempts then slow the writes
/// down until the target has caught up.
const STALLS: u32 = 3;
const SMALL_ROUND: u64 = 1 << 20;

/// The shortest interval for repeating a message on which writes wait.
pub(super) const URGENT_RETRY: Span = Span::from_millis(10);
/// Backoff makes no interval longer than this, because the repetitions are small, and find the target's next leader.
const MAX_RETRY_INTERVAL: Span = Span::from_millis(1_000);

/// The target's leader may be silent for this many [trips](super::path) before another node is tried. Otherwise, with
/// slow commits, the seal of every attempt would go to a follower, because the piece before it is still unacknowledged.
const SILENT_TRIPS: u64 = 3;

/// When a message without a response is repeated.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryTimer {
    pub(super) at: Time,
    times: u32,
}

impl RetryTimer {
    pub(super) fn at(at: Time) -> RetryTimer {
        RetryTimer { at, times: 0 }
    }

    /// Whether it is due. If so, the next interval begins, which doubles each time from `first` on.
    pub(super) fn is_due(&mut self, first: Span, now: Time) -> bool {
        if now < self.at {
            return false;
        }
        self.at = now + Span(first.0 << self.times.min(8)).min(MAX_RETRY_INTERVAL).max(first);
        self.times = self.times.saturating_add(1);
        true
    }
}

/// The pace of all streams of a group together.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroupPace {
    last_due: Time,
    /// The size of that piece.
    last_bytes: u64,
}

impl GroupPace {
    pub(super) fn next(&self, bytes_per_second: u64) -> Time {
        self.last_due + Span(self.last_bytes.saturating_mul(1_000_000) / bytes_per_second.max(1))
    }

    /// Counts a piece that is sent now.
    pub(super) fn add(&mut self, bytes: u64, bytes_per_second: u64, now: Time) {
        // A late timer is made up for, but idle time earns no burst.
        self.last_due = self.next(bytes_per_second).max(Time(now.0.saturating_sub(BETWEEN_ROUNDS.0)));
        self.last_bytes = bytes;
    }
}

/// A piece that waits for the group's pace.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldPiece {
    pub(super) since: Time,
    pub(super) bytes: u64,
    /// Whether it also waits for the target's window.
    pub(super) is_gentle: bool,
}

/// The rounds of a stream. A round lasts from its first pull until the target has all of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Rounds {
    current: Option<OpenRound>,
    last: Option<EndedRound>,
    is_last_short: bool,
    /// The bytes of the largest one.
    largest: u64,
    /// Rounds that end before this time lead to no attempt.
    no_attempt_before: Time,
    ended: Time,
    /// The number of rounds that were not clearly shorter than the one before; see `STALLS`.
    stalls: u32,
    pub(super) count: u64,
    pub(super) rows_left: u64,
    pub(super) waits_for: Option<GroupId>,
}

#[derive(Clone, Copy, Debug)]
struct OpenRound {
    begun: Time,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct EndedRound {
    took: Span,
    bytes: u64,
}

impl Rounds {
    /// Counts the bytes of a piece. A round that outgrows all earlier ones shows that clients write faster than the
    /// copy goes. Each further one would be longer by the same factor, so the rate is lifted at once.
    fn add(&mut self, bytes: u64, short: Span, now: Time) {
        let Some(OpenRound { begun, bytes: total }) = &mut self.current else { return };
        *total += bytes;
        if self.count > 0 && *total > self.largest && now.since(*begun) > short {
            self.stalls = self.stalls.max(STALLS);
        }
    }

    fn end(&mut self, short: Span, now: Time) {
        let Some(OpenRound { begun, bytes }) = self.current.take() else { return };
        let took = now.since(begun);
        self.is_last_short = took <= short;
        let is_stall = took > short && self.last.is_some_and(|last| took.0 > last.took.0 / 4 * 3);
        self.stalls = self.stalls.saturating_add(u32::from(is_stall));
        self.largest = self.largest.max(bytes);
        self.last = Some(EndedRound { took, bytes });
        self.ended = now;
        self.count += 1;
    }

    /// The next attempt follows a round that ends at `until` or later.
    pub(super) fn delay_attempt(&mut self, until: Time) {
        self.no_attempt_before = until;
    }

    /// When the next round should begin, unless it is urgent. While the copy keeps up, none is needed before the next
    /// attempt.
    fn next(&self) -> Time {
        if self.is_last_short { self.no_attempt_before } else { Time(0) }
    }

    /// Whether a round has just ended after which an attempt is worthwhile.
    pub(super) fn is_ready(&self) -> bool {
        if self.current.is_some() || self.waits_for.is_some() || self.ended < self.no_attempt_before {
            return false;
        }
        let Some(EndedRound { bytes, .. }) = self.last else { return false };
        self.is_last_short || (self.stalls >= STALLS && bytes <= SMALL_ROUND) || self.stalls >= 2 * STALLS
    }

    /// The rate of the current or last round, in bytes per second.
    pub(super) fn rate(&self, now: Time) -> u64 {
        let so_far = self.current.map(|round| EndedRound { took: now.since(round.begun), bytes: round.bytes });
        let EndedRound { took, bytes } = so_far.or(self.last).unwrap_or_default();
        bytes.saturating_mul(1_000_000) / took.0.max(1)
    }
}

/// How urgently pieces are needed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Urgency {
    /// Not at all.
    Paused,
    /// At the ordered rate.
    Paced,
    /// As fast as possible, because the shard drains.
    Fast,
    /// As fast as possible, up to the seal of the attempt with this number.
    Seal(u64),
}

#[derive(Clone, Debug)]
struct SentPiece {
    piece: MovePiece,
    /// When it was last sent.
    at: Time,
    /// If so, an acknowledgement may be of either copy, and measures no trip.
    is_repeated: bool,
}

#[derive(Clone, Debug)]
struct SentSeal {
    attempt: u64,
    summary: ShardSummary,
    /// Whether the target has reported that its copy matches.
    is_confirmed: bool,
}

#[derive(Clone, Debug)]
pub(super) struct CopyStream {
    id: StreamId,
    /// Where its history begins; `None` until the target has responded to the offer.
    start: Option<HistoryCursor>,
    unacknowledged: VecDeque<SentPiece>,
    acknowledged_pieces: u64,
    acknowledged_bytes: u64,
    /// From the request for a piece until it is sent.
    is_pulling: bool,
    /// The piece that the replica has made, and when.
    held: Option<(PieceResponse, Time)>,
    /// The earliest time for the next pull, unless it is urgent.
    next_pull: Time,
    /// While a response is missing: when to ask.
    probe: Option<RetryTimer>,
    /// Whether the offer was sent since the target's last response.
    is_probed: bool,
    /// The seal of the last piece, if it has one.
    seal: Option<SentSeal>,
    pub(super) rounds: Rounds,
    pub(super) path: Path,
}

impl CopyStream {
    /// A stream that is offered at once.
    pub(super) fn new(id: StreamId, now: Time) -> CopyStream {
        CopyStream {
            id,
            start: None,
            unacknowledged: VecDeque::new(),
            acknowledged_pieces: 0,
            acknowledged_bytes: 0,
            is_pulling: false,
            held: None,
            next_pull: now,
            probe: Some(RetryTimer::at(now)),
            is_probed: false,
            seal: None,
            rounds: Rounds::default(),
            path: Path::default(),
        }
    }

    pub(super) fn id(&self) -> StreamId {
        self.id
    }

    pub(super) fn bytes(&self) -> u64 {
        self.acknowledged_bytes
    }

    pub(super) fn awaits_target(&self) -> bool {
        self.probe.is_some()
    }

    /// The summary of the shard, if the target's copy is complete in this attempt.
    pub(super) fn complete(&self, attempt: u64) -> Option<&ShardSummary> {
        let seal = self.seal.as_ref()?;
        (seal.is_confirmed && planted!(Bug::OlderSealCounted => true, else seal.attempt == attempt))
            .then_some(&seal.summary)
    }

    /// Asks the target at once, if it owes a response.
    pub(super) fn probe_now(&mut self, now: Time) {
        if let Some(probe) = &mut self.probe {
            probe.at = now;
        }
    }

    /// Forgets the pause that an earlier rate has caused.
    pub(super) fn reset_pace(&mut self, now: Time) {
        self.next_pull = self.next_pull.min(now);
    }

    fn probe_delay(&self, urgency: Urgency, cx: &Context<'_>) -> Span {
        self.path.timeout(if matches!(urgency, Urgency::Seal(_)) { URGENT_RETRY } else { cx.shared.probe_after })
    }

    fn short_round(&self) -> Span {
        self.path.trips(2).max(SHORT_ROUND)
    }

    /// Keeps a piece that the replica has made until it is [sent](CopyStream::send).
    pub(super) fn on_pulled(&mut self, response: PieceResponse, now: Time) {
        assert!(self.held.replace((response, now)).is_none(), "the replica makes each piece once, on request");
    }

    /// Its next piece, if that waits for the group's pace. The end of a later round does not, so that rounds can become
    /// short.
    pub(super) fn held(&self, urgency: Urgency) -> Option<HeldPiece> {
        let (response, since) = self.held.as_ref()?;
        let is_paced = urgency == Urgency::Paced && self.rounds.stalls < STALLS;
        let held =
            HeldPiece { since: *since, bytes: response.piece.rows.len() as u64, is_gentle: self.rounds.stalls == 0 };
        (is_paced && (response.rows_left > 0 || self.rounds.count == 0)).then_some(held)
    }

    /// The pieces that the target is working on, as far as is known.
    pub(super) fn in_flight(&self) -> u64 {
        if self.is_probed { 0 } else { self.unacknowledged.len() as u64 }
    }

    /// Sends the piece that the replica has made, if there is one.
    pub(super) fn send(&mut self, record: &Departure, urgency: Urgency, cx: &mut Context<'_>) {
        let Some((PieceResponse { piece, rows_left, waits_for }, _)) = self.held.take() else { return };
        let next = self.acknowledged_pieces + self.unacknowledged.len() as u64;
        assert!(self.is_pulling && piece.number == next, "the replica makes each piece once, on request");
        let bytes = piece.rows.len() as u64;
        self.is_pulling = false;
        self.next_pull = self.next_pull + Span(bytes.saturating_mul(1_000_000) / record.to.bytes_per_second.max(1));
        self.rounds.rows_left = rows_left;
        self.rounds.waits_for = waits_for;
        self.rounds.add(bytes, self.short_round(), cx.now);
        let seal = piece.seal.as_ref().map(|seal| SentSeal {
            attempt: seal.attempt,
            summary: seal.summary.clone(),
            is_confirmed: false,
        });
        self.seal = planted!(Bug::OlderSealCounted => seal.or(self.seal.take()), else seal);
        self.probe = self.probe.or(Some(RetryTimer::at(cx.now + self.probe_delay(urgency, cx))));
        cx.send(record.to.target, None, TxnMessage::Move(MoveMessage::Piece(piece.clone())));
        self.unacknowledged.push_back(SentPiece { piece, at: cx.now, is_repeated: false });
    }

    pub(super) fn on_progress(
        &mut self,
        progress: &CopyProgress,
        record: &Departure,
        urgency: Urgency,
        cx: &mut Context<'_>,
    ) {
        let Some(new) = progress.pieces.checked_sub(self.acknowledged_pieces) else { return };
        if new > self.unacknowledged.len() as u64 {
            return;
        }
        if let Some(offered_at) = progress.offered_at {
            self.path.record(cx.now.since(offered_at));
        }
        // The target accepts pieces only in order, so the first missing one decides.
        let first_missing = self.unacknowledged.get(new as usize);
        let is_lost = first_missing.zip(progress.offered_at).is_some_and(|(sent, offered_at)| sent.at < offered_at);
        if new == 0 && !is_lost && self.start.is_some() {
            return;
        }

        self.start.get_or_insert(progress.history);
        for SentPiece { piece, at, is_repeated } in self.unacknowledged.drain(..new as usize) {
            self.acknowledged_bytes += piece.rows.len() as u64;
            if !is_repeated {
                self.path.on_acknowledged(cx.now.since(at), record.to.bytes_per_second);
            }
        }
        self.acknowledged_pieces = progress.pieces;
        self.is_probed = false;
        cx.shared.leaders.set_patience(record.to.target, self.path.trips(SILENT_TRIPS));

        if is_lost {
            for SentPiece { piece, at, is_repeated } in &mut self.unacknowledged {
                *at = cx.now;
                *is_repeated = true;
                cx.effects.trace(Event::SentAgain, || format!("piece {} of {}", piece.number, self.id.id));
                cx.send(progress.target, None, TxnMessage::Move(MoveMessage::Piece(piece.clone())));
            }
        }
        if !self.unacknowledged.is_empty() {
            self.probe = Some(RetryTimer::at(cx.now + self.probe_delay(urgency, cx)));
            return;
        }

        // The target has everything that was sent, which may confirm the seal and end the round.
        self.probe = None;
        if let Some(seal) = &mut self.seal {
            seal.is_confirmed |= progress.state == CopyState::Complete;
        }
        if self.rounds.rows_left == 0 && !self.is_pulling && self.rounds.current.is_some() {
            self.rounds.end(self.short_round(), cx.now);
            let pause = if self.rounds.waits_for.is_some() { WHILE_WAITING } else { BETWEEN_ROUNDS };
            self.next_pull = self.next_pull.max(cx.now + pause);
        }
    }

    /// Asks a silent target, and pulls the next piece if it may. Returns when it has to be called again.
    pub(super) fn advance(&mut self, record: &Departure, urgency: Urgency, cx: &mut Context<'_>) -> Option<Time> {
        if self.held(urgency).is_none() {
            self.send(record, urgency, cx);
        }
        let probe_delay = self.probe_delay(urgency, cx);
        if self.probe.as_mut().is_some_and(|probe| probe.is_due(probe_delay, cx.now)) {
            cx.effects.timer(Timer::MoverResend);
            self.is_probed = true;
            let offer = MoveOffer { stream: self.id, size: record.size, sent_at: cx.now };
            cx.send(record.to.target, None, TxnMessage::Move(MoveMessage::Offer(offer)));
        }

        let probe = self.probe.map(|probe| probe.at);
        let is_gentle = urgency == Urgency::Paced && self.rounds.stalls == 0;
        let rate = record.to.bytes_per_second;
        let window = if is_gentle { self.path.gentle_window(rate) } else { self.path.full_window(rate) };
        if self.is_pulling || self.unacknowledged.len() as u64 >= window {
            return probe;
        }
        let Some(history) = self.start else { return probe };

        // Decide when the next piece may be pulled.
        let is_in_round = self.rounds.rows_left > 0;
        let at = match urgency {
            Urgency::Paused => return probe,
            Urgency::Seal(attempt) if self.seal.as_ref().is_some_and(|seal| seal.attempt == attempt) => {
                return probe;
            }
            Urgency::Seal(_) => cx.now,
            _ if !is_in_round && !self.unacknowledged.is_empty() => return probe,
            Urgency::Fast if is_in_round => cx.now,
            Urgency::Paced if is_in_round && self.rounds.stalls >= STALLS => cx.now,
            Urgency::Paced if !is_in_round => self.next_pull.max(self.rounds.next()),
            Urgency::Fast | Urgency::Paced => self.next_pull,
        };
        if cx.now < at {
            return probe.into_iter().chain([at]).min();
        }

        // Timers are late by a millisecond or so, which must not lower the rate.
        self.next_pull = self.next_pull.clamp(Time(cx.now.0.saturating_sub(BETWEEN_ROUNDS.0)), cx.now);
        self.is_pulling = true;
        self.rounds.current.get_or_insert(OpenRound { begun: cx.now, bytes: 0 });
        cx.effects.send_local(RoleKind::Replica, LocalMessage::Pull(PieceRequest { stream: self.id, history }));
        probe
    }
}
