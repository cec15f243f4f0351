//! Answers [questions about cuts](drachma_protocol::message::cut), after a quorum has confirmed the leader.
//!
//! A *cut* is a timestamp at which all groups are read consistently. A group's *watermark* is the moment below which
//! its history is final. A *bookmark* is a position in that history, and *sums* are a trial balance.
//!
//! A question may have to wait until the group's watermark has reached a timestamp or a date. The watermark only moves
//! with entries, so the replica proposes `Advance` if the group is behind. The leader's clock cannot stand in for it: a
//! deposed leader's clock runs on while its successor writes below it. An idle cluster that gets no questions writes
//! nothing.

use std::collections::{BTreeMap, VecDeque};

use drachma_ledger::lsm::effort;
use drachma_ledger::{ChecksumScan, Ledger, TrialBalanceScan};
use drachma_protocol::ids::Origin;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{RefusalReason, Refused, Response};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::cut::{CutAnswer, CutRequest};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{Grant, ListCursor, PeriodFence, Permission};
use drachma_protocol::planted::planted;
use drachma_protocol::share::{Pool, eviction_victim};
use drachma_protocol::time::{Date, Moment, Span, Time, Timestamp};

use super::context::{ReadContext, or_lagging};
use super::throttle;
use crate::role::local::CutTicket;
use crate::role::{Effect, LocalMessage, Timer};

/// Maximum number of waiting questions, because each may be compared with all transactions in doubt after each entry.
const WAITING_LIMIT: usize = 64;
/// Maximum number of sums that are being computed. Each keeps a frozen copy of the accounts. A user has one at a time.
const SUMS_LIMIT: usize = 4;
/// Maximum number of rows since a bookmark. Beyond that, the client begins again.
const BOOKMARK_ROWS_LIMIT: u64 = 1_000_000;
/// How long a question about a period waits for transactions in doubt. Then the period is not complete.
const COMPLETE_TIMEOUT: Span = Span::from_millis(250);
/// Minimum interval between two `Advance` commands.
const ADVANCE_INTERVAL: Span = Span::from_millis(10);
/// The interval while the last one is not applied.
const ADVANCE_TIMEOUT: Span = Span::from_millis(1_000);
/// How far a reader may advance timestamps beyond the date. Beyond that, only as far as another group has come: a
/// reader must not be able to use up all timestamps.
const ADVANCE_LIMIT: Span = Span::from_millis(1_000);

/// The questions that are not answered yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Cuts {
    waiting: Vec<WaitingQuestion>,
    // The computations take turns, one slice each.
    running: VecDeque<RunningQuestion>,
    advanced: Option<ProposedAdvance>,
    // When to examine the waiting questions again, even without an entry.
    recheck_at: Option<Time>,
}

#[derive(Clone, Debug)]
struct WaitingQuestion {
    ticket: Box<CutTicket>,
    since: Time,
    /// Whether its fence is on its way into the log.
    is_proposed: bool,
}

#[derive(Clone, Debug)]
struct RunningQuestion {
    question: WaitingQuestion,
    computation: Computation,
}

/// The moment that the last `Advance` is to reach, and when it was proposed.
#[derive(Clone, Copy, Debug)]
struct ProposedAdvance {
    target: Moment,
    at: Time,
}

/// An answer that is computed in slices.
#[derive(Clone, Debug)]
enum Computation {
    Sums(Box<TrialBalanceScan>),
    Check(Box<ChecksumScan>),
}

enum QuestionState {
    Answer(Result<CutAnswer, RefusalReason>),
    Run(Computation),
    /// The question waits, and may need the group's next moment to be at least this.
    Wait(Moment),
    /// The question waits for this fence, which can be proposed now.
    Fence(PeriodFence),
}

/// What decides whether a question can be answered, besides the state.
#[derive(Clone, Copy)]
struct Conditions {
    watermark: Moment,
    /// Whether a computation may begin for the question's user.
    has_capacity: bool,
    /// The greatest timestamp that another group has reported.
    announced: Timestamp,
}

impl WaitingQuestion {
    fn deadline(&self) -> Time {
        self.since + self.ticket.call.deadline
    }

    /// The leader's date, which an idle group's own date lags behind.
    fn today(&self, now: Time) -> Date {
        self.ticket.today + now.since(self.since)
    }

    fn examine(&self, ledger: &mut Ledger, conditions: Conditions, now: Time) -> QuestionState {
        let timeline = ledger.timeline();
        let by = &self.ticket.by;
        match &self.ticket.call.question {
            CutRequest::Now(_) => QuestionState::Answer(Ok(CutAnswer::Now(timeline.now()))),
            CutRequest::Complete(question) => {
                let has_ended = question.until <= self.ticket.today.max(ledger.date());
                // Until the group's date has passed the end, the question waits for a commit, which may be slow.
                let longest = Span(self.ticket.call.deadline.0 / 2);
                let limit = if ledger.date() < question.until { longest } else { longest.min(COMPLETE_TIMEOUT) };
                let may_wait = now.since(self.since) < limit;
                match timeline.is_complete(*question, by) {
                    Ok(false) if has_ended && may_wait => {
                        QuestionState::Wait(Moment { date: question.until, ..Moment::default() })
                    }
                    found => QuestionState::Answer(found.map(CutAnswer::Complete)),
                }
            }
            CutRequest::Reach(wanted) if conditions.watermark.latest(*wanted) == conditions.watermark => {
                QuestionState::Answer(Ok(CutAnswer::Now(timeline.now())))
            }
            CutRequest::Reach(wanted) => {
                // A date in the future cannot be reached by an entry, only by waiting.
                let date = if wanted.date <= self.today(now) { wanted.date } else { Date::default() };
                QuestionState::Wait(Moment { date, ..self.advance_target(wanted.timestamp, conditions.announced, now) })
            }
            CutRequest::Sums(request) if by.has_in_ledger(Permission::Read, request.ledger) => {
                match self.at_cut(ledger, request.cut, &request.bookmark, conditions, now) {
                    Ok(from) => {
                        QuestionState::Run(Computation::Sums(Box::new(TrialBalanceScan::begin(ledger, request, from))))
                    }
                    Err(state) => *state,
                }
            }
            CutRequest::Check(request) if by.sees_digests() => {
                match self.at_cut(ledger, request.cut, &request.bookmark, conditions, now) {
                    Ok(from) => {
                        QuestionState::Run(Computation::Check(Box::new(ChecksumScan::begin(ledger, request.cut, from))))
                    }
                    Err(state) => *state,
                }
            }
            CutRequest::Fence(request) if planted!(Bug::ClientFences => by.has(Permission::Books), else by.is_closer()) => {
                self.at_fence(ledger, *request, now)
            }
            CutRequest::Sums(_) | CutRequest::Check(_) | CutRequest::Fence(_) => {
                QuestionState::Answer(Err(RefusalReason::Denied))
            }
        }
    }

    /// Waits for the fence's date, then for its entry, and last for the move of a frozen shard.
    fn at_fence(&self, ledger: &Ledger, fence: PeriodFence, now: Time) -> QuestionState {
        let timeline = ledger.timeline();
        if timeline.is_fenced(fence) {
            QuestionState::Answer(Ok(CutAnswer::Now(timeline.now())))
        } else if fence.before > ledger.date() && fence.before <= self.today(now) {
            QuestionState::Wait(Moment { date: fence.before, ..Moment::default() })
        } else if fence.before <= ledger.date() && fence.before > timeline.fence(fence.ledger) {
            QuestionState::Fence(fence)
        } else {
            QuestionState::Wait(Moment::default())
        }
    }

    /// The moment to which the group is advanced for a reader that waits for a timestamp.
    fn advance_target(&self, timestamp: Timestamp, announced: Timestamp, now: Time) -> Moment {
        let limit = Timestamp::from(self.today(now) + ADVANCE_LIMIT).max(announced.next());
        if timestamp > limit { Moment::default() } else { Moment { timestamp, ..Moment::default() } }
    }

    /// Where the history ended at a bookmark, if a computation at the cut may begin now.
    fn at_cut(
        &self,
        ledger: &Ledger,
        cut: Timestamp,
        bookmark: &ListCursor,
        Conditions { watermark, announced, has_capacity }: Conditions,
        now: Time,
    ) -> Result<HistoryCursor, Box<QuestionState>> {
        let watermark = watermark.timestamp;
        let watermark = planted!(Bug::MarkFromLeadersClock => watermark.max(self.today(now).into()), else watermark);
        let from =
            ledger.since_bookmark(bookmark, BOOKMARK_ROWS_LIMIT).map_err(|why| QuestionState::Answer(Err(why)))?;
        if watermark >= cut && has_capacity {
            Ok(from)
        } else {
            Err(QuestionState::Wait(self.advance_target(cut, announced, now)).into())
        }
    }
}

impl Cuts {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.all().map(WaitingQuestion::deadline).chain(self.recheck_at).min()
    }

    fn all(&self) -> impl Iterator<Item = &WaitingQuestion> {
        self.waiting.iter().chain(self.running.iter().map(|running| &running.question))
    }

    /// Takes a question whose position is applied. It is examined with the next call of [`Cuts::serve`].
    pub(super) fn push(&mut self, ticket: Box<CutTicket>, cx: &mut ReadContext<'_>) {
        cx.throttle.charge(&ticket.by, throttle::CALL_COST);
        let own = self.all().filter(|other| other.ticket.by.user() == ticket.by.user()).count();
        if !ticket.by.may_take(1, Pool { limit: WAITING_LIMIT, used: self.waiting.len(), own: Some(own) }) {
            let refused =
                Response::Refused(Refused { why: RefusalReason::Overloaded, leader: None, after: ADVANCE_INTERVAL });
            let Some(displaced) = self.displace(own) else { return cx.effects.reply(ticket.origin, refused) };
            cx.effects.reply(displaced.ticket.origin, refused);
        }
        self.waiting.push(WaitingQuestion { ticket, since: cx.common.now, is_proposed: false });
    }

    /// Evicts the newest question of a greedier user, for one that has `own` questions. Without eviction, questions
    /// that wait for a distant date could fill the queue.
    fn displace(&mut self, own: usize) -> Option<WaitingQuestion> {
        let mut counts = BTreeMap::new();
        for waiting in self.waiting.iter().filter(|waiting| !waiting.ticket.by.is_essential()) {
            *counts.entry(waiting.ticket.by.user()).or_default() += 1;
        }
        let user = eviction_victim(counts, own)?;
        let newest = self.waiting.iter().rposition(|waiting| waiting.ticket.by.user() == user)?;
        Some(self.waiting.remove(newest))
    }

    /// Answers the questions that the applied state allows, and runs one slice of the next computation.
    pub(super) fn serve(&mut self, ledger: &mut Ledger, announced: Timestamp, cx: &mut ReadContext<'_>) {
        if !self.waiting.is_empty() && !ledger.is_busy() {
            self.examine(ledger, announced, cx);
        }
        // At the limit, a throttled user's computation continues, so that it does not block others from starting. The
        // user is delayed before its next read instead.
        let is_crowded = self.running.len() >= SUMS_LIMIT;
        let may_continue = |by: &Grant| is_crowded || cx.allows(by.user());
        let Some(next) = self.running.iter().position(|running| may_continue(&running.question.ticket.by)) else {
            return;
        };
        self.running.rotate_left(next);
        let RunningQuestion { question: waiting, computation } = &mut self.running[0];
        cx.throttle.charge(&waiting.ticket.by, cx.common.config.parts * effort::ROW);
        let result = or_lagging(|| match computation {
            Computation::Sums(computation) => {
                computation.step(ledger, cx.common.config.parts).map(|sums| sums.map(CutAnswer::Sums))
            }
            Computation::Check(computation) => {
                computation.step(ledger, cx.common.config.parts).map(|check| check.map(CutAnswer::Check))
            }
        });
        if let Some(result) = result.transpose() {
            reply(waiting.ticket.origin, result, cx);
            // Move this user's questions to the back, so that another user's computation starts next.
            self.waiting.sort_by_key(|other| other.ticket.by.user() == waiting.ticket.by.user());
            self.running.pop_front();
        } else {
            self.running.rotate_left(1);
        }
        cx.effects.push(Effect::Continue);
    }

    /// Whether sums may begin for this grant's user.
    fn has_capacity_for(&self, by: &Grant, cx: &ReadContext<'_>) -> bool {
        let is_own = |other: &RunningQuestion| by.user().is_some() && other.question.ticket.by.user() == by.user();
        let pool = Pool { limit: SUMS_LIMIT, used: self.running.len(), own: None }.with_reserve(by.is_essential());
        pool.admits(1) && !self.running.iter().any(is_own) && cx.allows(by.user())
    }

    fn examine(&mut self, ledger: &mut Ledger, announced: Timestamp, cx: &mut ReadContext<'_>) {
        let now = cx.common.now;
        let next = ledger.timeline().next();
        // Once for all questions, because it depends on all transactions in doubt.
        let watermark = ledger.timeline().watermark();
        let mut wanted = next;
        for waiting in std::mem::take(&mut self.waiting) {
            let has_capacity = self.has_capacity_for(&waiting.ticket.by, cx);
            match waiting.examine(ledger, Conditions { watermark, has_capacity, announced }, now) {
                QuestionState::Answer(result) => reply(waiting.ticket.origin, result, cx),
                QuestionState::Run(computation) => {
                    self.running.push_back(RunningQuestion { question: waiting, computation })
                }
                QuestionState::Wait(least) => {
                    wanted = wanted.latest(least);
                    self.waiting.push(waiting);
                }
                QuestionState::Fence(fence) => {
                    if !waiting.is_proposed {
                        cx.effects.send_local(RoleKind::Leader, LocalMessage::Propose(vec![Command::Fence(fence)]));
                    }
                    self.waiting.push(WaitingQuestion { is_proposed: true, ..waiting });
                }
            }
        }

        // One `Advance` serves all waiting questions. The pause before it is longer if the last one is not applied yet.
        let pause = |target: Moment| if next.latest(target) == next { ADVANCE_INTERVAL } else { ADVANCE_TIMEOUT };
        if wanted != next && self.advanced.is_none_or(|last| now >= last.at + pause(last.target)) {
            self.advanced = Some(ProposedAdvance { target: wanted, at: now });
            // The entry itself brings the date.
            let advance = Command::Advance(Timestamp(wanted.timestamp.0.saturating_sub(1)));
            cx.effects.send_local(RoleKind::Leader, LocalMessage::Propose(vec![advance]));
        }
        self.recheck_at = (!self.waiting.is_empty()).then(|| now + ADVANCE_INTERVAL);
    }

    /// Refuses the questions whose time is over. A turn follows, which examines the others.
    pub(super) fn on_timer(&mut self, cx: &mut ReadContext<'_>) {
        let now = cx.common.now;
        self.recheck_at = self.recheck_at.filter(|at| now < *at);
        for origin in self.all().filter(|waiting| now >= waiting.deadline()).map(|waiting| waiting.ticket.origin) {
            cx.effects.timer(Timer::ReplicaReadDeadline);
            reply(origin, Err(RefusalReason::Expired), cx);
        }
        self.waiting.retain(|waiting| now < waiting.deadline());
        self.running.retain(|running| now < running.question.deadline());
    }

    /// The clients that wait.
    pub(super) fn origins(&self) -> impl Iterator<Item = Origin> {
        self.all().map(|waiting| waiting.ticket.origin)
    }
}

fn reply(origin: Origin, result: Result<CutAnswer, RefusalReason>, cx: &mut ReadContext<'_>) {
    cx.effects.reply(origin, result.map_or_else(Response::refused, Response::Cut));
}

#[cfg(test)]
mod tests {
    use drachma_protocol::format::FORMAT;
    use drachma_protocol::ids::{Ballot, GroupId, NodeId, ReplicaId};
    use drachma_protocol::message::address::Address;
    use drachma_protocol::message::command::{Capacity, Entry, EntryContent, LeaderStart};
    use drachma_protocol::message::cut::{CheckRequest, CutCall, TrialBalanceRequest};
    use drachma_protocol::model::UserRole;
    use drachma_protocol::time::LogTime;
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::paxos::testing::{genesis, lone_config};
    use crate::replica::common::Common;
    use crate::replica::reads::throttle::ReadThrottle;
    use crate::role::{Effects, Message};

    struct Surroundings {
        common: Common,
        effects: Effects,
        throttle: ReadThrottle,
    }

    impl Surroundings {
        fn new() -> Surroundings {
            let effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
            Surroundings { common: Common::new(lone_config()), effects, throttle: ReadThrottle::default() }
        }

        fn cx(&mut self) -> ReadContext<'_> {
            ReadContext { common: &self.common, effects: &mut self.effects, throttle: &mut self.throttle }
        }
    }

    /// Asks for sums at a cut, once for each user, and takes a turn in which none ends. Returns whether it has proposed
    /// anything.
    fn ask(users: &[&str], cut: u64) -> (Cuts, bool) {
        let mut cuts = Cuts::default();
        let mut ledger = Ledger::new(1, &genesis());
        let mut around = Surroundings::new();
        around.common.config.parts = 0;
        for (connection, user) in (0..).zip(users) {
            let sums =
                TrialBalanceRequest { ledger: 1, cut: Timestamp(cut), bookmark: ledger.timeline().now().bookmark };
            let call = CutCall { question: CutRequest::Sums(sums), deadline: Span(1_000) };
            let by = Grant::new(user.parse().unwrap(), &[UserRole::Reader], None, None).unwrap();
            let ticket = CutTicket { origin: Origin { connection, correlation: 1 }, call, today: Date(0), by };
            cuts.push(Box::new(ticket), &mut around.cx());
        }
        cuts.serve(&mut ledger, Timestamp(0), &mut around.cx());
        (cuts, std::iter::from_fn(|| around.effects.pop()).any(|effect| matches!(effect, Effect::Send { .. })))
    }

    #[test]
    fn sums_take_turns_and_a_user_has_one_at_a_time() {
        let (cuts, _) = ask(&["a", "a", "b", "c", "d", "e"], 1);
        // Four run, without the second of user a. The first has had its slice, and has moved to the back.
        assert_eq!(
            cuts.running.iter().map(|running| running.question.ticket.origin.connection).collect::<Vec<_>>(),
            [2, 3, 4, 0]
        );
        assert_eq!(ask(&["a"; WAITING_LIMIT], 1).0.origins().count(), WAITING_LIMIT / 2);
    }

    #[test]
    fn a_user_pays_for_its_sums_before_it_gets_the_next() {
        let mut cuts = ask(&["a"], 1).0;
        let mut around = Surroundings::new();
        let by = Grant::new("a".parse().unwrap(), &[UserRole::Reader], Some(vec![1]), None).unwrap();
        cuts.running[0].question.ticket.by = by.clone();
        around.common.config.parts = 20_000;
        cuts.serve(&mut Ledger::new(1, &genesis()), Timestamp(0), &mut around.cx());
        around.throttle.settle(Time(0));
        for (now, has_capacity) in [(Time(29_999), false), (Time(30_000), true)] {
            around.common.now = now;
            assert_eq!(cuts.has_capacity_for(&by, &around.cx()), has_capacity);
        }
    }

    #[test]
    fn a_backup_is_checked_while_other_users_have_all_places_for_sums() {
        let (cuts, _) = ask(&["a", "b", "c", "d"], 1);
        for (role, has_capacity) in [(UserRole::Manager, false), (UserRole::Backup, true)] {
            let by = Grant::new("e".parse().unwrap(), &[role], None, None).unwrap();
            assert_eq!(cuts.has_capacity_for(&by, &Surroundings::new().cx()), has_capacity);
        }
    }

    #[test]
    fn sums_need_a_reader_of_their_ledger_checks_one_of_everything_and_fences_a_closer() {
        let mut ledger = Ledger::new(1, &genesis());
        let cut = Timestamp(1);
        let bookmark = ledger.timeline().now().bookmark;
        let by = Grant::new("u".parse().unwrap(), &[UserRole::Reader], Some(vec![2]), None).unwrap();
        let sums = |ledger| CutRequest::Sums(TrialBalanceRequest { ledger, cut, bookmark: bookmark.clone() });
        let questions = [sums(2), sums(1), CutRequest::Check(CheckRequest { cut, bookmark: bookmark.clone() })];
        let watermark = ledger.timeline().watermark();
        let is_denied = |question| {
            let call = CutCall { question, deadline: Span(1_000) };
            let ticket = Box::new(CutTicket { origin: Origin::default(), call, today: Date(0), by: by.clone() });
            let step = WaitingQuestion { ticket, since: Time(0), is_proposed: false }.examine(
                &mut ledger,
                Conditions { watermark, has_capacity: true, announced: Timestamp(0) },
                Time(0),
            );
            matches!(step, QuestionState::Answer(Err(RefusalReason::Denied)))
        };
        let fence = CutRequest::Fence(PeriodFence { ledger: 2, before: Date(1) });
        assert_eq!(questions.into_iter().chain([fence]).map(is_denied).collect::<Vec<_>>(), [false, true, true, true]);
    }

    #[test]
    fn only_a_closers_fence_is_proposed_once_and_confirmed_when_it_is_applied() {
        let apply = |ledger: &mut Ledger, content: EntryContent| {
            let entry = to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(100), content });
            ledger.begin(ledger.applied(), entry);
            while !ledger.apply(512, &mut Vec::new()) {}
        };
        let mut cuts = Cuts::default();
        let mut ledger = Ledger::new(1, &genesis());
        let mut around = Surroundings::new();
        let ballot = Ballot { round: 1, replica: ReplicaId(1) };
        let members = Some(Vec::new());
        apply(&mut ledger, EntryContent::LeaderStart(LeaderStart { ballot, members, capacity: Capacity::default() }));
        let call =
            CutCall { question: CutRequest::Fence(PeriodFence { ledger: 1, before: Date(50) }), deadline: Span(1_000) };
        let ticket = CutTicket { origin: Origin::default(), call, today: Date(100), by: Grant::of_closer(None) };
        let of_client = CutTicket { by: Grant::UNRESTRICTED, ..ticket.clone() };
        cuts.push(Box::new(of_client), &mut around.cx());
        cuts.serve(&mut ledger, Timestamp(0), &mut around.cx());
        assert!(matches!(around.effects.pop(), Some(Effect::Reply { response, .. }) if response.has_denial()));
        cuts.push(Box::new(ticket), &mut around.cx());
        let mut turn = |ledger: &mut Ledger| {
            cuts.serve(ledger, Timestamp(0), &mut around.cx());
            around.effects.pop()
        };
        let Some(Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. }) = turn(&mut ledger)
        else {
            panic!("nothing is proposed")
        };
        assert!(turn(&mut ledger).is_none());
        apply(&mut ledger, EntryContent::Commands(commands));
        assert!(matches!(turn(&mut ledger), Some(Effect::Reply { response: Response::Cut(CutAnswer::Now(_)), .. })));
        assert_eq!(ledger.timeline().fence(1), Date(50));
    }

    #[test]
    fn a_leaders_clock_is_no_watermark() {
        let mut ledger = Ledger::new(1, &genesis());
        let watermark = ledger.timeline().watermark();
        let bookmark = ledger.timeline().now().bookmark;
        // A deposed leader's clock runs on, while its successor writes below it.
        let today = Date(9_000_000);
        let cut = watermark.timestamp.next();
        for question in [
            CutRequest::Sums(TrialBalanceRequest { ledger: 1, cut, bookmark: bookmark.clone() }),
            CutRequest::Check(CheckRequest { cut, bookmark }),
            CutRequest::Reach(Moment { timestamp: cut, ..watermark }),
            CutRequest::Reach(Moment { date: today, ..watermark }),
        ] {
            let call = CutCall { question, deadline: Span(1_000) };
            let ticket = Box::new(CutTicket { origin: Origin::default(), call, today, by: Grant::UNRESTRICTED });
            let step = WaitingQuestion { ticket, since: Time(0), is_proposed: false }.examine(
                &mut ledger,
                Conditions { watermark, has_capacity: true, announced: Timestamp(0) },
                Time(0),
            );
            assert!(
                matches!(step, QuestionState::Wait(entry) if entry != Moment::default()),
                "only an entry moves the watermark"
            );
        }
    }

    #[test]
    fn a_reader_advances_timestamps_only_a_little_beyond_the_date() {
        let limit = Timestamp::from(Date(0) + ADVANCE_LIMIT).0;
        // The first cut is reached already, and the last is too far ahead, so only the second causes an `Advance`.
        assert_eq!([1, limit, limit + 1].map(|cut| ask(&["a"], cut).1), [false, true, false]);
    }
}
