//! Derives the problems of a damaged disk.

use std::collections::BTreeMap;

use drachma_ledger::scrub::DiskHealth;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::operator::ReplicaStatus;
use drachma_protocol::time::{Span, Time};

use super::find::DetectedProblem;
use super::kinds;
use crate::monitor::group_view::GroupView;

/// A replica with a hole is out of service if it has applied nothing for this long, although it has chosen entries.
const STUCK_AFTER: Span = Span::from_millis(1_000);
/// The number of holes that a problem's text names.
const MAX_NAMED_HOLES: usize = 4;

/// The history from which a disk's problems are derived, together with its present damage.
#[derive(Debug, Default)]
pub(super) struct DamageTracker {
    pub(super) health: DiskHealth,
    /// Whether a file was found damaged since this was last cleared.
    pub(super) is_new: bool,
    /// The replicas that have entries to apply: the slot, and since when they are there.
    waiting: BTreeMap<GroupId, (Slot, Time)>,
}

impl DamageTracker {
    /// The findings for the node's `own` files, and for its replicas.
    pub(super) fn check(
        &mut self,
        now: Time,
        own: &DamageStatus,
        views: &BTreeMap<GroupId, GroupView>,
    ) -> Vec<DetectedProblem> {
        let mut found = Vec::new();
        let mut add = |group, kind, text| found.push(DetectedProblem { kind, group, peer: None, text });
        self.is_new |= self.health.note(now, GroupId::NONE, own);
        let mut is_open = own.open > 0;
        if is_open {
            add(None, &kinds::DISK_DAMAGED, format!("damaged, being repaired: {}", describe_holes(own, |_| true)));
        }
        for (group, replica) in views.iter().filter_map(|(group, view)| Some((*group, view.replica.as_ref()?))) {
            let damage = &*replica.damage;
            self.is_new |= self.health.note(now, group, damage);
            is_open |= damage.open > 0 || replica.is_restoring;
            let is_waiting = self.is_stuck(now, group, replica) && damage.holes.iter().any(|hole| !hole.is_covered);
            let is_stopped = is_waiting || replica.is_restoring;
            let effect = if replica.is_restoring {
                "; no state to serve from"
            } else if is_waiting {
                "; applying waits"
            } else {
                ""
            };
            if damage.holes.iter().any(|hole| hole.is_lost) {
                // The other replicas lack the same data, so they stop at the same entry.
                let kind =
                    if is_stopped || replica.maybe_truncated { &kinds::DATA_LOST_STOPS } else { &kinds::DATA_LOST };
                // A replica takes no snapshot in the middle of an entry, so the log that all groups share cannot be
                // truncated.
                let log = if is_waiting { "; the node's log grows until this ends" } else { "" };
                add(
                    Some(group),
                    kind,
                    format!(
                        "no replica has a good copy of {}{effect}{log}",
                        describe_holes(damage, |hole| hole.is_lost)
                    ),
                );
            }
            let kind = if is_stopped { &kinds::DISK_DAMAGED_STOPS } else { &kinds::DISK_DAMAGED };
            if damage.holes.iter().any(|hole| !hole.is_lost) {
                add(
                    Some(group),
                    kind,
                    format!("damaged, being repaired: {}{effect}", describe_holes(damage, |hole| !hole.is_lost)),
                );
            } else if damage.holes.is_empty() && replica.is_restoring {
                add(Some(group), kind, "no state to serve from; fetching it from the other replicas".to_owned());
            }
        }
        if let Some(since) = self.health.since_damage(now).filter(|_| !is_open) {
            add(None, &kinds::DISK_REPAIRED, format!("disk damage was repaired {} min ago", since.0 / 60_000_000));
        }
        if let Some(why) = self.health.failing(now) {
            add(None, &kinds::DISK_FAILING, format!("the disk is failing: {why}"));
        }
        found
    }

    fn is_stuck(&mut self, now: Time, group: GroupId, replica: &ReplicaStatus) -> bool {
        let before = self.waiting.remove(&group).filter(|(applied, _)| *applied == replica.applied);
        if replica.witness || replica.applied >= replica.chosen {
            return false;
        }
        let (_, since) = *self.waiting.entry(group).or_insert(before.unwrap_or((replica.applied, now)));
        now.since(since) >= STUCK_AFTER
    }
}

/// Names the first of some holes.
fn describe_holes(damage: &DamageStatus, is_wanted: fn(&Hole) -> bool) -> String {
    let mut holes = damage.holes.iter().filter(|hole| is_wanted(hole));
    let named = holes.by_ref().take(MAX_NAMED_HOLES).map(Hole::to_string).collect::<Vec<_>>().join(", ");
    if holes.next().is_some() { format!("{named}, and more") } else { named }
}
