//! Decides whether a group's upgrade to the next format version may be finalized.
//!
//! Only an operator finalizes an upgrade, because until then every node can go back to its old build. Every replica,
//! voter or not, must support the new version, or it could not read the leader's entries. Only responses to heartbeats
//! that were sent after the order count: an earlier one may be from a process that has been replaced by an older build
//! since. A node that is downgraded even later refuses the entry, and abstains.

use crate::ids::{NodeId, Origin};
use crate::message::client::Response;
use crate::message::members::{RaiseDone, RaiseResult};
use crate::message::operator::OperatorAnswer;
use crate::model::Members;
use crate::paxos::leader::common::{Common, Context};
use crate::planted::{Bug, planted};
use crate::time::{Span, Time};

use super::followers::{Follower, Followers, LevelReport};

/// Why an upgrade cannot be finalized, and the node that blocks it.
type Obstacle = (RaiseResult, Option<NodeId>);

/// An order that waits for the reports of all replicas, or for its entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Raise {
    pub(super) origin: Origin,
    pub(super) level: u8,
    // The last round of heartbeats before the order.
    round: u64,
    // When it stops waiting for reports.
    until: Time,
}

impl Raise {
    /// An order that has arrived after this `round` of heartbeats had begun.
    pub(super) fn new(origin: Origin, version: u8, round: u64, common: &Common) -> Raise {
        Raise { origin, level: version, round, until: common.now + Span(2 * common.config.leader_timeout.0) }
    }

    /// The members at the new format version, once nothing blocks the upgrade.
    pub(super) fn members(&self, members: &Members, followers: &Followers) -> Option<Members> {
        self.obstacle(members, followers).is_none().then(|| Members { level: self.level, ..members.next() })
    }

    /// Why the order is refused, unless it may still be proposed.
    pub(super) fn refusal(&self, members: &Members, followers: &Followers, now: Time) -> Option<Obstacle> {
        match self.obstacle(members, followers) {
            None | Some((RaiseResult::Down, _)) if now < self.until => None,
            None => Some((RaiseResult::Busy, None)),
            obstacle => obstacle,
        }
    }

    fn obstacle(&self, members: &Members, followers: &Followers) -> Option<Obstacle> {
        if !members.is_settled() {
            return Some((RaiseResult::Busy, None));
        }
        let obstacle_on = |node| Some((self.judge(followers.get(node).and_then(Follower::levels))?, Some(node)));
        let obstacles: Vec<Obstacle> = members.nodes().filter_map(obstacle_on).collect();
        planted!(Bug::RaisedByMajority => if 2 * obstacles.len() < members.nodes().count() { return None }, else {});
        // A report may still arrive, so a definite refusal goes first.
        obstacles.into_iter().min_by_key(|(result, _)| *result == RaiseResult::Down)
    }

    /// Why a replica with this report is in the way.
    fn judge(&self, report: Option<LevelReport>) -> Option<RaiseResult> {
        match report.filter(|report| report.round > self.round) {
            None => Some(RaiseResult::Down),
            Some(report) if report.known < self.level => Some(RaiseResult::OldBuild),
            // Otherwise a disk could have three format versions, and a build would have to read them all.
            Some(report) if report.stored < self.level - 1 => Some(RaiseResult::NoSnapshot),
            Some(_) => None,
        }
    }
}

/// Responds to an order.
pub(super) fn answer(origin: Origin, (result, node): Obstacle, cx: &mut Context<'_>) {
    let version = cx.common.membership.known().expect("a serving leader knows the members").level;
    cx.effects.reply(origin, Response::Operator(OperatorAnswer::Raise(RaiseDone { result, level: version, node })));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_must_be_fresh_know_the_level_and_follow_a_snapshot_of_the_level_before() {
        let upgrade = Raise { origin: Origin { connection: 1, correlation: 1 }, level: 3, round: 10, until: Time(0) };
        let check = |round, known, stored| upgrade.judge(Some(LevelReport { round, known, stored }));
        assert_eq!(check(11, 3, 2), None);
        assert_eq!((upgrade.judge(None), check(10, 3, 2)), (Some(RaiseResult::Down), Some(RaiseResult::Down)));
        assert_eq!(check(11, 2, 2), Some(RaiseResult::OldBuild));
        assert_eq!(check(11, 3, 1), Some(RaiseResult::NoSnapshot));
    }
}
