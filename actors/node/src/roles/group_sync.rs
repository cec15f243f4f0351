//! Makes the roles of a group behave alike, whether they share a thread or not.
//!
//! **They see each other's messages in a consistent order.** A role delivers all messages of a handler run under one
//! lock, so no reaction to one of them overtakes another. For example, the leader has its `Serve` before the coordinator
//! proposes anything.
//!
//! **They hang together.** Other nodes only turn to another replica when this one is silent. A leader that kept sending
//! heartbeats beside a stuck coordinator would block the group's transactions forever, and so would a participant that
//! kept answering probes beside a stuck replica. They would also fill the stuck role's mailbox.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use drachma_protocol::message::address::RoleKind;
use drachma_protocol::time::{Span, Time};

use crate::process::clock::Clock;
use crate::process::locked;

/// The duration of a handler run from which its role counts as stuck. A run should take milliseconds.
const STUCK_AFTER: Span = Span::from_millis(1_000);
/// Interval at which the other roles then check whether the run has ended.
const CHECK_EVERY: Duration = Duration::from_millis(1);
/// Stands for the start of a run while a role is idle.
const IDLE: u64 = u64::MAX;

/// The state that the roles of one group on one node share.
pub(crate) struct GroupSync {
    delivery: Mutex<()>,
    /// The start of each role's current handler run.
    run_starts: [AtomicU64; RoleKind::ALL.len()],
}

impl Default for GroupSync {
    fn default() -> GroupSync {
        GroupSync { delivery: Mutex::default(), run_starts: RoleKind::ALL.map(|_| AtomicU64::new(IDLE)) }
    }
}

impl GroupSync {
    /// Begins a handler run, and returns its time. Blocks while another role is stuck.
    pub(crate) fn begin_run(&self, role: RoleKind, clock: &Clock) -> Time {
        loop {
            let now = clock.now();
            if self.try_begin_run(role, now) {
                return now;
            }
            std::thread::sleep(CHECK_EVERY);
        }
    }

    // A role that has to wait stays idle, so two roles never wait for each other.
    fn try_begin_run(&self, role: RoleKind, now: Time) -> bool {
        for other in RoleKind::ALL {
            let running_for = Span(now.0.saturating_sub(self.run_starts[other as usize].load(Relaxed)));
            if other != role && running_for >= STUCK_AFTER {
                return false;
            }
        }
        self.run_starts[role as usize].store(now.0, Relaxed);
        true
    }

    pub(crate) fn end_run(&self, role: RoleKind) {
        self.run_starts[role as usize].store(IDLE, Relaxed);
    }

    /// Keeps the group's other roles from delivering messages.
    pub(crate) fn lock_delivery(&self) -> MutexGuard<'_, ()> {
        locked(&self.delivery)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_run_in_parallel_until_one_is_stuck_and_continue_with_it() {
        let sync = GroupSync::default();
        assert!(sync.try_begin_run(RoleKind::Coordinator, Time(5)));
        // The other thread may have read the clock earlier.
        for now in [Time(4), Time(4) + STUCK_AFTER] {
            assert!(sync.try_begin_run(RoleKind::Leader, now));
            sync.end_run(RoleKind::Leader);
        }
        assert!(!sync.try_begin_run(RoleKind::Leader, Time(5) + STUCK_AFTER));

        sync.end_run(RoleKind::Coordinator);
        let much_later = Time(10 * STUCK_AFTER.0);
        assert!(sync.try_begin_run(RoleKind::Participant, much_later), "a waiting role is not stuck");
        assert!(sync.try_begin_run(RoleKind::Leader, much_later));
    }
}
