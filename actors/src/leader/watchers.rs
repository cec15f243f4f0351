//! Tells waiting clients about the next leader, so that they need not poll during an election.
//!
//! Safety does not depend on this: the response is only a hint.

use drachma_ledger::collections::usage::UsageByUser;
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::client::{LeaderCall, LeaderDone, RefusalReason, Refused, Response};
use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::time::{Span, Time};

use super::common::Context;

/// Maximum number of waiting clients.
const WATCHERS_LIMIT: usize = 65_536;
/// Time after which clients learn that there is no leader. It is checked at the role's other timers.
const LONGEST_WAIT: Span = Span::from_millis(1_000);

/// The clients that wait for the next sign of a leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Watchers {
    origins: Vec<Origin>,
    users: UsageByUser<UserName>,
    // When the first of them arrived.
    since: Time,
}

impl Watchers {
    /// Responds at once if this node leads, or trusts another leader than the silent one.
    pub(super) fn on_call(&mut self, origin: Origin, call: LeaderCall, by: &Grant, cx: &mut Context<'_>) {
        let common = &*cx.common;
        let is_usable =
            |node: &NodeId| *node == common.config.node || (*node != call.silent && !common.has_lost_leader());
        if let Some(leader) = common.leader.map(|leader| leader.node).filter(is_usable) {
            return cx.effects.reply(origin, Response::Leader(LeaderDone { leader: Some(leader) }));
        }
        if !by.may_take(1, UsageByUser::pool(&[&self.users], by.user(), WATCHERS_LIMIT)) {
            let refused = Refused { why: RefusalReason::Overloaded, leader: None, after: common.config.heartbeat };
            return cx.effects.reply(origin, Response::Refused(refused));
        }
        if self.origins.is_empty() {
            self.since = common.now;
        }
        self.users.add(by.user(), 1);
        self.origins.push(origin);
    }

    /// Responds to all, after a heartbeat or a won election, or with `None` if there was neither.
    pub(super) fn notify(&mut self, leader: Option<NodeId>, cx: &mut Context<'_>) {
        if !self.origins.is_empty() {
            self.users = UsageByUser::default();
            let answer = |origin| (origin, Response::Leader(LeaderDone { leader }));
            cx.common.answers.send(std::mem::take(&mut self.origins).into_iter().map(answer), cx.effects);
        }
    }

    /// Ends a wait that has lasted too long.
    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        if cx.common.now.since(self.since) >= LONGEST_WAIT {
            self.notify(None, cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::address::RoleKind;
    use drachma_protocol::message::client::Call;

    use super::*;
    use crate::paxos::testing::TestGroup;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// A group whose leader is n1.
    fn group() -> TestGroup {
        let mut group = TestGroup::new(3);
        for line in ["quiet", "run 1000"] {
            group.command(line);
        }
        assert!(group.leads(NODES[0]));
        group
    }

    fn watch(group: &mut TestGroup, node: u16, silent: u16) {
        group.submit(NodeId(node), RoleKind::Leader, Call::Leader(LeaderCall { silent: NodeId(silent) }));
    }

    fn named(leader: Option<NodeId>) -> Response {
        Response::Leader(LeaderDone { leader })
    }

    #[test]
    fn a_living_leader_is_named_at_once_or_at_its_next_heartbeat() {
        let mut group = group();
        let first = named(Some(NODES[0]));
        for (node, silent) in [(1, 1), (1, 2), (2, 3)] {
            watch(&mut group, node, silent);
        }
        assert_eq!(group.answers(), vec![first.clone(); 3]);
        watch(&mut group, 2, 1);
        assert_eq!(group.answers(), []);
        group.command("run 100");
        assert_eq!(group.answers(), [first]);
    }

    #[test]
    fn the_winner_and_its_follower_name_the_successor_as_soon_as_it_is_elected() {
        let mut group = group();
        group.command("cut n1");
        for node in [2, 3] {
            watch(&mut group, node, 1);
        }
        let winner = (0..400).find_map(|_| {
            let winner = NODES[1..].iter().copied().find(|node| group.leads(*node));
            if winner.is_none() {
                group.command("run 5");
            }
            winner
        });
        assert!(winner.is_some());
        assert_eq!(group.answers(), vec![named(winner); 2]);
    }

    #[test]
    fn clients_that_wait_for_a_leader_are_bounded_in_number_and_time() {
        let mut group = group();
        for line in ["cut n1", "cut n3"] {
            group.command(line);
        }
        watch(&mut group, 2, 1);
        group.command("run 900");
        assert_eq!(group.answers(), []);
        group.command("run 1000");
        assert_eq!(group.answers(), [named(None)]);
        for _ in 0..=WATCHERS_LIMIT {
            watch(&mut group, 2, 1);
        }
        let answers = group.answers();
        assert!(
            matches!(answers[..], [Response::Refused(Refused { why: RefusalReason::Overloaded, .. })]),
            "{answers:?}"
        );
    }
}
