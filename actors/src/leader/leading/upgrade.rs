//! Decides whether a group's upgrade to the next format version may be finalized.
//!
//! Only an operator finalizes an upgrade, because until then every node can go back to its old build. Every replica,
//! voter or not, must support the new version, or it could not read the leader's entries. Only responses to heartbeats
//! that were sent after the order count: an earlier one may be from a process that has been replaced by an older build
//! since. A node that is downgraded even later refuses the entry, and abstains.

use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::members::{FinalizeUpgradeDone, FinalizeUpgradeResult};
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::model::Members;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::followers::{Follower, Followers, FormatReport};
use crate::leader::common::{Common, Context};

/// Why an upgrade cannot be finalized.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Obstacle {
    pub(super) result: FinalizeUpgradeResult,
    /// The node that blocks it, unless the group as a whole does.
    pub(super) node: Option<NodeId>,
}

const BUSY: Obstacle = Obstacle { result: FinalizeUpgradeResult::Busy, node: None };

/// An order that waits for the reports of all replicas, or for its entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingUpgrade {
    pub(super) origin: Origin,
    pub(super) format_version: u8,
    // The last round of heartbeats before the order.
    round: u64,
    // When it stops waiting for reports.
    until: Time,
}

impl PendingUpgrade {
    /// An order that has arrived after this `round` of heartbeats had begun.
    pub(super) fn new(
        origin: Origin,
        format_version: u8,
        round: u64,
        followers: &Followers,
        common: &Common,
    ) -> PendingUpgrade {
        let slowest = followers.iter().map(|(_, follower)| follower.round_trip.upper_bound()).max();
        let until = common.now + Span(2 * common.config.leader_timeout.0) + slowest.unwrap_or_default();
        PendingUpgrade { origin, format_version, round, until }
    }

    /// The members at the new format version, once nothing blocks the upgrade.
    pub(super) fn members(&self, members: &Members, followers: &Followers) -> Option<Members> {
        self.obstacle(members, followers)
            .is_none()
            .then(|| Members { format_version: self.format_version, ..members.next() })
    }

    /// Why the order is refused, unless it may still be proposed.
    pub(super) fn refusal(&self, members: &Members, followers: &Followers, now: Time) -> Option<Obstacle> {
        match self.obstacle(members, followers) {
            None | Some(Obstacle { result: FinalizeUpgradeResult::Down, .. }) if now < self.until => None,
            None => Some(BUSY),
            obstacle => obstacle,
        }
    }

    fn obstacle(&self, members: &Members, followers: &Followers) -> Option<Obstacle> {
        if !members.is_settled() {
            return Some(BUSY);
        }
        let obstacle_on = |node| {
            let result = self.check_report(followers.get(node).and_then(Follower::formats))?;
            Some(Obstacle { result, node: Some(node) })
        };
        let obstacles: Vec<Obstacle> = members.nodes().filter_map(obstacle_on).collect();
        planted!(Bug::RaisedByMajority => if 2 * obstacles.len() < members.nodes().count() { return None }, else {});
        // A report may still arrive, so a definite refusal goes first.
        obstacles.into_iter().min_by_key(|obstacle| obstacle.result == FinalizeUpgradeResult::Down)
    }

    /// Why a replica with this report is in the way.
    fn check_report(&self, report: Option<FormatReport>) -> Option<FinalizeUpgradeResult> {
        match report.filter(|report| report.round > self.round) {
            None => Some(FinalizeUpgradeResult::Down),
            Some(report) if report.known < self.format_version => Some(FinalizeUpgradeResult::OldBuild),
            // Otherwise a disk could have three format versions, and a build would have to read them all.
            Some(report) if report.stored < self.format_version - 1 => Some(FinalizeUpgradeResult::NoSnapshot),
            Some(_) => None,
        }
    }
}

pub(super) fn answer(origin: Origin, result: FinalizeUpgradeResult, node: Option<NodeId>, cx: &mut Context<'_>) {
    let format_version = cx.common.membership.known().expect("a serving leader knows the members").format_version;
    let done = FinalizeUpgradeDone { result, format_version, node };
    cx.effects.reply(origin, Response::Operator(OperatorAnswer::FinalizeUpgrade(done)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_must_be_fresh_know_the_version_and_follow_a_snapshot_of_the_version_before() {
        let upgrade = PendingUpgrade {
            origin: Origin { connection: 1, correlation: 1 },
            format_version: 3,
            round: 10,
            until: Time(0),
        };
        let check = |round, known, stored| upgrade.check_report(Some(FormatReport { round, known, stored }));
        assert_eq!(check(11, 3, 2), None);
        assert_eq!(
            (upgrade.check_report(None), check(10, 3, 2)),
            (Some(FinalizeUpgradeResult::Down), Some(FinalizeUpgradeResult::Down))
        );
        assert_eq!(check(11, 2, 2), Some(FinalizeUpgradeResult::OldBuild));
        assert_eq!(check(11, 3, 1), Some(FinalizeUpgradeResult::NoSnapshot));
    }
}
