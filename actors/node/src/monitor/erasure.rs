//! Drives the erasure of old values, and works out its progress from the ages of the log, the states and the snapshots.

use std::collections::BTreeMap;

use drachma_ledger::wal::erasure::{grace, is_due};
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::erasure::ErasureStatus;
use drachma_protocol::time::{Date, Span};

use crate::monitor::group_view::{GroupView, has_leader};
use crate::roles::group::NodeEnvironment;
use crate::storage::LogAge;

/// The log takes one step a second, so it cannot keep a shorter deadline.
const MIN_GRACE: Span = Span::from_millis(10_000);

/// Lets the log take its next step of erasure, and returns how far the node is; `None` if it erases nothing. `last` is
/// the previous result.
pub(super) fn step(
    node: &NodeEnvironment,
    views: &BTreeMap<GroupId, GroupView>,
    last: Option<&ErasureStatus>,
) -> Option<ErasureStatus> {
    let now = node.clock.date();
    let period = period(node.memory.settings().retention(), views)?;
    let age = node.log.erase(now, period, last.is_some_and(|last| is_urgent(last, now, period)))?;
    Some(progress(now, period, age, views, last))
}

/// The `key_change_seconds` of a node: its `own` setting, or else that of its groups' leaders.
fn period(own: Option<Span>, views: &BTreeMap<GroupId, GroupView>) -> Option<Span> {
    own.or_else(|| views.values().filter_map(|view| view.replica.as_ref()?.retention.period).max())
}

/// Whether the groups should take snapshots now, even if the log has no old entry: the period may be new or shorter.
fn is_urgent(status: &ErasureStatus, now: Date, period: Span) -> bool {
    is_due(status.before + period, now, period)
}

/// The erasure status at `now`. Each place that may hold old values gives a bound, and the oldest one counts.
fn progress(
    now: Date,
    period: Span,
    log: LogAge,
    views: &BTreeMap<GroupId, GroupView>,
    last: Option<&ErasureStatus>,
) -> ErasureStatus {
    let less_period = |date: Date| Date(date.0.saturating_sub(period.0));
    // A piece of a move has changes that are a period older than its entry.
    let mut bounds =
        vec![(less_period(now), String::new()), (less_period(log.since), "the log has old entries".into())];
    bounds.extend(log.has_aside.then(|| (Date(0), "a removed replica is kept in aside/".into())));
    let last = last.map_or(Date(0), |last| last.before);
    for (group, view) in views {
        let (Some(leader), Some(replica)) = (&view.leader, &view.replica) else {
            bounds.push((last, format!("{group} does not respond")));
            continue;
        };
        let retention = &replica.retention;
        bounds.extend(retention.since.map(|since| (since, format!("{group} keeps {}", retention.cause))));
        let has_state = !replica.witness && (replica.applied.0 > 0 || replica.is_restoring);
        if has_state && (!has_leader(leader) || replica.announced.is_some_and(|chosen| replica.applied < chosen)) {
            // It may have missed deletions, but only since it was last up to date.
            bounds.push((retention.date.max(last), format!("{group} is not up to date")));
        }
    }
    // Among equal bounds, the first names the cause.
    let (before, cause) = bounds.into_iter().min_by_key(|(date, _)| *date).unwrap_or_default();
    ErasureStatus { before, is_late: now.since(before + period) > grace(period).max(MIN_GRACE), cause }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::operator::{LeaderStatus, ReplicaStatus};

    use super::*;
    use crate::testing::follower;

    const DAY: u64 = 86_400_000_000;
    const WEEK: Span = Span(7 * DAY);

    fn views(change: impl Fn(&mut LeaderStatus, &mut ReplicaStatus)) -> BTreeMap<GroupId, GroupView> {
        let (mut leader, mut replica) = follower();
        replica.announced = Some(replica.applied);
        change(&mut leader, &mut replica);
        [(GroupId(1), GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() })].into()
    }

    #[test]
    fn the_oldest_data_decides_how_far_a_node_has_erased() {
        let now = Date(100 * DAY);
        let last = ErasureStatus { before: Date(80 * DAY), ..ErasureStatus::default() };
        let found = |log: LogAge, views: &BTreeMap<GroupId, GroupView>| {
            let status = progress(now, WEEK, log, views, Some(&last));
            (status.before.0 / DAY, status.is_late, is_urgent(&status, now, WEEK), status.cause)
        };
        let log = |day: u64| LogAge { since: Date(day * DAY), has_aside: false };
        let idle = views(|_, _| {});
        assert_eq!(found(log(100), &idle), (93, false, false, String::new()));
        assert_eq!(found(log(99), &idle), (92, false, true, "the log has old entries".to_owned()));
        assert_eq!(found(log(98), &idle), (91, true, true, "the log has old entries".to_owned()));
        assert_eq!(found(LogAge { has_aside: true, ..log(100) }, &idle).0, 0);
        let stale = views(|_, replica| {
            replica.retention.since = Some(Date(50 * DAY));
            replica.retention.cause = "its snapshot".to_owned();
        });
        assert_eq!(found(log(100), &stale), (50, true, true, "g1 keeps its snapshot".to_owned()));
        let cut_off = views(|leader, _| leader.leader = None);
        assert_eq!(found(log(100), &cut_off), (80, true, true, "g1 is not up to date".to_owned()));
        let behind = views(|_, replica| {
            replica.applied.0 = 1;
            replica.retention.date = Date(85 * DAY);
        });
        assert_eq!(found(log(100), &behind).0, 85);
        assert_eq!(found(log(100), &[(GroupId(1), GroupView::default())].into()).0, 80);
    }

    #[test]
    fn a_node_without_the_setting_follows_its_leaders() {
        let with = views(|_, replica| replica.retention.period = Some(WEEK));
        let without = views(|_, _| {});
        assert_eq!([period(None, &with), period(None, &without)], [Some(WEEK), None]);
        assert_eq!(period(Some(Span(DAY)), &with), Some(Span(DAY)));
    }
}
