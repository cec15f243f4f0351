//! Tells the other roles of this node what the executor has applied, and how far it has come.
//!
//! Outputs reach those roles only while this node serves.

use std::collections::BTreeMap;

use drachma_ledger::Ledger;
use drachma_ledger::output::{ApplyOutput, ClientOutput, TxnOutput};
use drachma_protocol::ids::{Ballot, Epoch, ShardId, Slot};
use drachma_protocol::log::lineage::Leadership;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::placement::catalog::CatalogResult;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, LogTime};

use super::acceptor::Acceptor;
use super::common::Context;
use super::executor::Executor;
use crate::role::local::{ApplyProgress, CatalogApplied, LARGE_ENTRY, Serve};
use crate::role::{Effects, LocalMessage};

/// Number of chosen but unapplied entries from which a serving replica counts as lagging: about a third of a second's
/// work if they are full.
const LAG_SLOTS: usize = 16;
/// Like `LAG_SLOTS`, but counted in steps, for entries with costly operations. It equals two entries in each of which a
/// user spends its whole budget.
const LAG_STEPS: usize = 8192;

/// What the other roles were told last, so that only changes are sent.
#[derive(Clone, Debug)]
pub(super) struct Announcer {
    // The last progress report to the leader role.
    last_report: Option<ApplyProgress>,
    // The end of the last large entry. A leader waits for these before it proposes more of them.
    large_end: Slot,
    // The epoch of the last map that the other roles were told.
    epoch: Epoch,
    // The unfinished closings that the serving mover was told.
    closings: BTreeMap<u32, Date>,
    // The last leadership that the leader role was told.
    leadership: Option<Leadership>,
    // The number of storage tasks finished so far.
    finished_tasks: u64,
}

impl Announcer {
    pub(super) fn new() -> Announcer {
        Announcer {
            last_report: None,
            large_end: Slot(0),
            epoch: Epoch(1),
            closings: BTreeMap::new(),
            leadership: None,
            finished_tasks: 0,
        }
    }

    /// Notes the end of the current entry if it is large. `bytes` is its size, or 0 if it was begun earlier.
    pub(super) fn before_applying(&mut self, bytes: usize, ledger: &Ledger) {
        if bytes >= LARGE_ENTRY {
            self.large_end = ledger.applied().next();
        }
    }

    /// Counts a finished storage task, before the ledger collects it.
    pub(super) fn on_task_done(&mut self, ledger: &Ledger) {
        // Tasks that repair a hole are no progress of the entry: a leader that waits too long must step down.
        self.finished_tasks += u64::from(ledger.files().awaited_file().is_none());
    }

    /// Tells the roles of this node to serve, because the first entry of its ballot is applied.
    pub(super) fn on_serving(&mut self, ballot: Ballot, ledger: &Ledger, cx: &mut Context<'_>) {
        self.closings =
            planted!(Bug::ClosingNotResumed => ledger.timeline().closing_dates().clone(), else BTreeMap::new());
        self.reset_report();
        send_serve(ballot, ledger, cx.effects);
        // The leader role adds the other disks when it has heard of them.
        cx.effects.send_local(RoleKind::Mover, LocalMessage::FreeSpace(cx.common.disk.available()));
    }

    /// Repeats the next progress report, because a new candidate or leader has not received any.
    pub(super) fn reset_report(&mut self) {
        self.last_report = None;
    }

    /// Tells the leader role if another leader's first entry was applied.
    pub(super) fn send_lineage(&mut self, ledger: &Ledger, effects: &mut Effects) {
        let lineage = ledger.lineage();
        if std::mem::replace(&mut self.leadership, lineage.last()) != lineage.last() {
            effects.send_local(RoleKind::Leader, LocalMessage::Lineage(lineage.clone()));
        }
    }

    /// Tells the other roles what the slice has changed in the placement and the periods.
    pub(super) fn send_changes(&mut self, executor: &Executor, effects: &mut Effects) {
        self.send_owners(executor.ledger(), effects);
        if executor.serving().is_some() {
            self.send_closings(executor.ledger(), effects);
        }
    }

    /// Tells the coordinator and the mover if the group has got or lost a shard or accounts, whether this node leads or
    /// not.
    fn send_owners(&mut self, ledger: &Ledger, effects: &mut Effects) {
        let map = ledger.view().map();
        if std::mem::replace(&mut self.epoch, map.epoch) != map.epoch {
            let lists: Vec<_> = ledger.locations().moved_account_lists(ShardId(0)).collect();
            if !lists.is_empty() {
                effects.send_local(RoleKind::Coordinator, LocalMessage::MovedAccounts(lists));
            }
            for role in [RoleKind::Coordinator, RoleKind::Mover] {
                effects.send_local(role, LocalMessage::Owners(map.moved()));
            }
        }
    }

    /// Tells a serving mover if a closing was accepted or recorded, or its request has moved.
    fn send_closings(&mut self, ledger: &Ledger, effects: &mut Effects) {
        let timeline = ledger.timeline();
        if self.closings != *timeline.closing_dates() {
            self.closings.clone_from(timeline.closing_dates());
            let closings = timeline.closings().into_iter().map(|request| timeline.with_earlier_closing(request));
            effects.send_local(RoleKind::Mover, LocalMessage::Closings(closings.collect()));
        }
    }

    /// Reports the progress: a candidate waits for chosen entries to be applied, and a leader must know about expiry
    /// times and lag.
    pub(super) fn report_progress(&mut self, acceptor: &Acceptor, executor: &Executor, cx: &mut Context<'_>) {
        let promise = acceptor.promise();
        let chosen = acceptor.log().chosen();
        if Some(promise.replica) != cx.common.me {
            return;
        }
        let ledger = executor.ledger();
        let backlog = chosen.distance_from(ledger.applied());
        let erasure = planted!(Bug::IdleGroupKeepsValues => None, else ledger.view().next_erasure());
        let applied = ApplyProgress {
            applied: ledger.applied(),
            chosen,
            leader: ledger.view().leader(),
            time: ledger.time(),
            expiry: ledger.view().next_expiry(),
            due: ledger.view().next_due().into_iter().chain(erasure).min(),
            lags: backlog > LAG_SLOTS || backlog.saturating_mul(ledger.recent_cost()) > LAG_STEPS,
            awaits: ledger.is_reading().then_some(self.finished_tasks),
        };

        // Report only if a field has changed that matters in the leader role's phase. A former leader that campaigns
        // again may still serve its old ballot, so it is the promise that tells the two phases apart.
        let relevant = if executor.serving() == Some(promise) {
            let large = applied.applied.min(self.large_end);
            ApplyProgress { applied: large, chosen: Slot(0), time: LogTime(0), leader: Ballot::default(), ..applied }
        } else {
            ApplyProgress { time: LogTime(0), expiry: None, due: None, lags: false, ..applied }
        };
        if self.last_report.replace(relevant) != Some(relevant) {
            cx.effects.send_local(RoleKind::Leader, LocalMessage::Applied(applied));
        }
    }
}

/// Passes the slice's outputs to the roles that need them. A follower drops them.
pub(super) fn route(executor: &mut Executor, cx: &mut Context<'_>) {
    let is_serving = executor.serving().is_some();
    let outputs = executor.drain_outputs();
    if !is_serving || outputs.as_slice().is_empty() {
        return;
    }
    let mut answers: Vec<ClientOutput> = Vec::new();
    let mut coordinator: Vec<TxnOutput> = Vec::new();
    let mut participant: Vec<TxnOutput> = Vec::new();
    let mut mover: Vec<TxnOutput> = Vec::new();
    let mut placer = Vec::new();
    for output in outputs {
        match output {
            ApplyOutput::Client(answer) => answers.push(answer),
            ApplyOutput::Txn(event) => match &event {
                TxnOutput::Voted { attempt, .. } | TxnOutput::Queued { attempt, .. }
                    if attempt.home != cx.common.config.group =>
                {
                    participant.push(event);
                }
                TxnOutput::Resolved { .. } | TxnOutput::BundleVoted(_) | TxnOutput::BundleEnded(_) => {
                    participant.push(event)
                }
                TxnOutput::Move(_) => mover.push(event),
                _ => coordinator.push(event),
            },
            ApplyOutput::Read(..) | ApplyOutput::ReadExpired(_) => {} // The reads have seen these.
            ApplyOutput::Catalog(number, result) => placer.push((number, result)),
        }
    }

    if !placer.is_empty() {
        send_catalog(placer, executor.ledger(), cx.effects);
    }
    if !answers.is_empty() {
        cx.effects.send_local(RoleKind::Leader, LocalMessage::Answers(answers));
    }
    let roles = [(RoleKind::Coordinator, coordinator), (RoleKind::Participant, participant), (RoleKind::Mover, mover)];
    for (role, events) in roles {
        if !events.is_empty() {
            cx.effects.send_local(role, LocalMessage::Events(events));
        }
    }
}

fn send_serve(ballot: Ballot, ledger: &Ledger, effects: &mut Effects) {
    let serve = Serve {
        ballot,
        time: ledger.time(),
        date: ledger.date(),
        format_version: ledger.format_version(),
        map: ledger.view().map().clone(),
        coordinated: Vec::new(),
        in_doubt: Vec::new(),
        bundle_votes: Vec::new(),
        bundle_ends: Vec::new(),
        departures: Vec::new(),
    };
    effects.send_local(RoleKind::Leader, LocalMessage::Serve(serve.clone()));

    // Each role also gets the records that it must take over from the previous leader.
    let coordinated = ledger.view().coordinated();
    let bundle_ends = ledger.bundles().ends();
    let coordinated = Serve { coordinated, bundle_ends, ..serve.clone() };
    effects.send_local(RoleKind::Coordinator, LocalMessage::Serve(coordinated));

    let in_doubt = ledger.view().in_doubt();
    let bundle_votes = ledger.bundles().votes();
    let in_doubt = Serve { in_doubt, bundle_votes, ..serve.clone() };
    effects.send_local(RoleKind::Participant, LocalMessage::Serve(in_doubt));

    send_catalog(Vec::new(), ledger, effects);
    effects.send_local(RoleKind::Placer, LocalMessage::Serve(serve.clone()));
    let departures = Serve { departures: ledger.view().departures(), ..serve };
    effects.send_local(RoleKind::Mover, LocalMessage::Serve(departures));
}

fn send_catalog(results: Vec<(u64, CatalogResult)>, ledger: &Ledger, effects: &mut Effects) {
    let applied = CatalogApplied { catalog: ledger.catalog().clone(), date: ledger.date(), results };
    effects.send_local(RoleKind::Placer, LocalMessage::Catalog(applied));
}
