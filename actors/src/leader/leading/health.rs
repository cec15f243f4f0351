//! Decides when a leader has to step down: when it has lost its quorum, or when its disk hangs.
//!
//! A leader that was paused, or whose thread was busy, has sent no heartbeats and read no responses. That silence says
//! nothing about its followers or its disk, so only the time in which it ran counts. If the followers have elected
//! another leader meanwhile, their first response deposes this one.

use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::replication::Replication;
use crate::leader::common::{Common, Context};
use crate::role::Event;
use crate::role::local::ApplyProgress;

/// Minimum time that an entry may wait for one task of the history; the limit is four times the log's if that is more.
/// A task reads many pages, and all groups of a node take turns. A disk that does not write is detected by the log.
const HISTORY_TIMEOUT: Span = Span::from_millis(1_000);

#[derive(Clone, Debug)]
pub(super) struct LeaderHealth {
    // When to check the quorum and the local disk next. Rounds for reads do not postpone it.
    next_check: Time,
    // Until then, the responses to the first heartbeats may be on their way.
    first_responses_by: Time,
    // The pauses within the last election timeout of running time.
    pauses: Vec<Pause>,
    history: Option<HistoryWait>,
    // Whether the local replica has a backlog of entries to apply. Proposing then pauses, because waiting commands can
    // still be refused, while chosen ones must be applied.
    lags: bool,
}

/// Applying waits for the history, and the number of finished storage tasks has not changed `since`.
#[derive(Clone, Copy, Debug)]
struct HistoryWait {
    finished_tasks: u64,
    since: Time,
}

/// A time in which the leader did not run, as shown by a late check.
#[derive(Clone, Debug)]
struct Pause {
    length: Span,
    // The number of checks since. Each stands for one heartbeat of running time.
    checks: u64,
}

/// The reason why a leader steps down.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum StepDown {
    /// There was no quorum for an election timeout.
    NoQuorum,
    /// The local disk has not written the log for an election timeout, although the others' disks have.
    LogDiskStalled,
    /// The local disk does not read the ledger's history.
    HistoryDiskStalled,
}

impl StepDown {
    fn reason(self) -> &'static str {
        match self {
            StepDown::NoQuorum => "no quorum is heard",
            StepDown::LogDiskStalled => "the local disk has stalled",
            StepDown::HistoryDiskStalled => "the local disk has stalled on the history",
        }
    }
}

impl LeaderHealth {
    /// The health of a leader that has just been elected.
    pub(super) fn new(common: &Common) -> LeaderHealth {
        LeaderHealth {
            next_check: common.now + common.config.heartbeat,
            first_responses_by: common.now + common.response_times.timeout(),
            pauses: Vec::new(),
            history: None,
            lags: false,
        }
    }

    pub(super) fn deadline(&self) -> Time {
        self.next_check
    }

    /// Whether a check is due; if so, the next one follows after a heartbeat.
    pub(super) fn is_due(&mut self, common: &Common) -> bool {
        if common.now < self.next_check {
            return false;
        }
        let period = common.config.heartbeat;
        for pause in &mut self.pauses {
            pause.checks += 1;
        }
        self.pauses.retain(|pause| pause.checks * period.0 < common.config.leader_timeout.0);
        let delay = common.now.since(self.next_check);
        if delay >= period {
            self.pauses.push(Pause { length: delay, checks: 0 });
        }
        self.next_check = common.now + period;
        true
    }

    fn with_pauses(&self, timeout: Span) -> Span {
        Span(timeout.0 + self.pauses.iter().map(|pause| pause.length.0).sum::<u64>())
    }

    /// Whether the local replica has a backlog of entries to apply.
    pub(super) fn lags(&self) -> bool {
        self.lags
    }

    pub(super) fn on_applied(&mut self, applied: &ApplyProgress, now: Time) {
        self.lags = applied.lags;

        // The wait counts from the last time that a task finished.
        self.history = applied.awaits.map(|finished_tasks| {
            let unchanged = self.history.filter(|wait| wait.finished_tasks == finished_tasks);
            unchanged.unwrap_or(HistoryWait { finished_tasks, since: now })
        });
    }

    fn history_hangs(&self, now: Time, timeout: Span) -> bool {
        let limit = self.with_pauses(HISTORY_TIMEOUT.max(Span(4 * timeout.0)));
        self.history.is_some_and(|wait| now.since(wait.since) >= limit)
    }

    /// Steps down if necessary. Then announces it, and returns until when this role follows.
    pub(super) fn step_down(&self, replication: &mut Replication, cx: &mut Context<'_>) -> Option<Time> {
        let now = cx.common.now;
        let timeout = cx.common.config.leader_timeout;
        let cause = planted!(Bug::LeadsAlone => None, else self.check(replication, cx.common))?;
        cx.effects.notice(Event::StepDown, cause.reason().to_owned());
        if self.history_hangs(now, timeout) {
            cx.effects.trace(Event::HistoryDiskStalled, String::new);
        }
        cx.common.no_quorum = cause == StepDown::NoQuorum;
        cx.common.leader = None;
        let until = cx.common.back_off();
        // A node whose disk hangs cannot win, so the others should campaign first.
        Some(if cause == StepDown::NoQuorum { until } else { until + timeout + timeout })
    }

    /// Whether the leader has to step down, and why.
    fn check(&self, replication: &mut Replication, common: &Common) -> Option<StepDown> {
        let now = common.now;
        let timeout = common.config.leader_timeout;
        // Disks may hang together, for instance on one machine or one storage network. Then another leader would be no
        // better off, and an election would have to wait for the disks, too. If the others' disks work, everything
        // proposed is soon chosen, because the local disk's backlog is limited.
        let others_write = replication.in_flight() == 0;
        let limit = self.with_pauses(timeout);
        let log_disk_stalls = replication.disk_stalled_for(now) >= self.with_pauses(replication.disk_timeout(common));
        if now >= self.first_responses_by && !replication.followers.hears_quorum(&common.membership, limit, now) {
            Some(StepDown::NoQuorum)
        } else if others_write && log_disk_stalls {
            Some(StepDown::LogDiskStalled)
        } else {
            self.history_hangs(now, timeout).then_some(StepDown::HistoryDiskStalled)
        }
    }
}
