//! Executes membership changes, one entry at a time.
//!
//! A change first pauses proposals until all entries are chosen. Then one entry lists the new members, and nothing
//! follows it until majorities of both the old and the new members have accepted it. So the two sets can never decide
//! independently. A change only begins if both majorities respond, so one that cannot succeed does not stall the group.
//!
//! These are the reasons for a change, by priority:
//!
//! - **A dismissal.** A node that returns with less than it had acknowledged runs on an old copy of its disk. The disk
//!   is treated as lost: the node's place becomes vacant, and an operator may admit it again.
//! - **A replaced disk.** The new replica on a voter's node is a learner. When it has caught up, it takes the old one's
//!   place with a new id, so nothing that the lost one promised or accepted counts any more.
//! - **An operator's order**, which is first only recorded in the log, so that later leaders continue it.
//! - **A higher format version**: see [`upgrade`].
//! - **The steps of a recorded order**: see [`member_plan`].
//!
//! # Invariants
//!
//! - While a change is in flight, no other entry is.
//! - No entry removes its own proposer.

use std::collections::BTreeSet;

use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::command::EntryContent;
use drachma_protocol::message::members::{
    FinalizeUpgradeCall, FinalizeUpgradeResult, MembersCall, MembersDone, MembersResult,
};
use drachma_protocol::message::operator::{OperatorAnswer, ReplaceDiskCall, ReplaceDiskDone, ReplaceDiskResult};
use drachma_protocol::model::{Member, Members};
use drachma_protocol::time::Span;

use super::followers::{Follower, is_established};
use super::leader_handover::LeaderHandovers;
use super::member_plan::{self, MemberChangeStep};
use super::replication::Replication;
use super::upgrade::{self, PendingUpgrade};
use crate::leader::common::{Common, Context};
use crate::role::Event;

/// Time without a response from a new voter after which the operator is told that it is down.
const NEW_VOTER_TIMEOUT: Span = Span::from_millis(5_000);
/// Maximum number of operators that wait for the same disk.
const REQUESTERS_LIMIT: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct MemberChanges {
    phase: Phase,
    // Nodes that returned with less than they had acknowledged, until they are removed from the members.
    old_copies: BTreeSet<NodeId>,
    replacement: Option<DiskReplacement>,
    order: Option<PendingOrder>,
    upgrade: Option<PendingUpgrade>,
}

/// A node whose new disk is to be admitted, and the operators who wait for that.
#[derive(Clone, Debug)]
struct DiskReplacement {
    node: NodeId,
    requesters: Vec<Origin>,
}

/// An operator's order that is not in the log yet.
#[derive(Clone, Debug)]
struct PendingOrder {
    origin: Origin,
    // The members once it is recorded.
    next: Members,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Phase {
    /// Other entries are proposed.
    #[default]
    Idle,
    /// The proposed entries are being chosen.
    Drain,
    /// The entry that changes the members is proposed, and not applied yet.
    Change,
}

/// What the leader does next.
#[derive(Debug)]
#[must_use]
pub(super) enum ChangeAction {
    Continue,
    /// Propose other entries again, because no change is possible now.
    Resume,
    HandOver(NodeId),
}

impl MemberChanges {
    /// Whether nothing else may be proposed.
    pub(super) fn is_exclusive(&self) -> bool {
        self.phase != Phase::Idle
    }

    /// Whether a node runs on an old copy of its disk.
    pub(super) fn is_old_copy(&self, node: NodeId) -> bool {
        self.old_copies.contains(&node)
    }

    /// Records that a node runs on an old copy of its disk; returns whether this is new.
    pub(super) fn add_old_copy(&mut self, node: NodeId) -> bool {
        self.old_copies.insert(node)
    }

    pub(super) fn into_origins(self) -> impl Iterator<Item = Origin> {
        let orders = self.order.map(|order| order.origin).into_iter().chain(self.upgrade.map(|upgrade| upgrade.origin));
        self.replacement.into_iter().flat_map(|replacement| replacement.requesters).chain(orders)
    }

    pub(super) fn on_order(
        &mut self,
        origin: Origin,
        call: &MembersCall,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) {
        let Some(members) = cx.common.membership.known().filter(|_| replication.is_serving()) else {
            return cx.effects.reply(origin, cx.common.refusal());
        };
        let is_heard = |member: &Member| {
            replication.followers.responsive(cx.common, member.node).is_some_and(|follower| follower.voter.is_some())
        };
        // Read-only members leave with the order itself, before any successor has caught up.
        let leaving = call.remove.iter().filter(|node| call.add.is_empty() || members.voter(**node).is_none());
        let leaving: Vec<_> = leaving.copied().collect();
        let has_hole = |follower: &Follower| follower.has_hole() == Some(true);
        let is_risky = member_plan::may_lose_last_copy(members, &leaving, has_hole, replication, cx.common);
        match member_plan::record(members, call, is_heard) {
            Ok(_) if is_risky => answer_order(origin, MembersResult::HasHole, cx),
            Ok(_) if self.order.is_some() => answer_order(origin, MembersResult::Busy, cx),
            Ok(next) => self.order = Some(PendingOrder { origin, next }),
            Err(result) => answer_order(origin, result, cx),
        }
    }

    /// Handles an operator's order to finalize an upgrade, which advances the format version by one. `round` is the
    /// last round of heartbeats.
    pub(super) fn on_finalize_upgrade(
        &mut self,
        origin: Origin,
        call: FinalizeUpgradeCall,
        round: u64,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) {
        let Some(version) =
            cx.common.membership.known().filter(|_| replication.is_serving()).map(|members| members.format_version)
        else {
            return cx.effects.reply(origin, cx.common.refusal());
        };
        match self.upgrade {
            _ if call.format_version <= version => upgrade::answer(origin, FinalizeUpgradeResult::Finalized, None, cx),
            Some(_) => upgrade::answer(origin, FinalizeUpgradeResult::Busy, None, cx),
            None => {
                self.upgrade = Some(PendingUpgrade::new(origin, version + 1, round, &replication.followers, cx.common))
            }
        }
    }

    /// Refuses the pending upgrade if it cannot be proposed.
    fn refuse_blocked_upgrade(&mut self, replication: &Replication, cx: &mut Context<'_>) {
        let (Some(order), Some(members)) = (self.upgrade, cx.common.membership.known()) else { return };
        // The time limit is for the reports. The entries in flight take as long as the disks need.
        if self.phase == Phase::Drain && order.members(members, &replication.followers).is_some() {
            return;
        }
        if let Some(refusal) = order.refusal(members, &replication.followers, cx.common.now) {
            self.upgrade = None;
            upgrade::answer(order.origin, refusal.result, refusal.node, cx);
        }
    }

    /// Handles an operator's request to admit the new disk of a node.
    pub(super) fn on_replace_disk(
        &mut self,
        origin: Origin,
        call: ReplaceDiskCall,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) {
        let Some(members) = cx.common.membership.known().filter(|_| replication.is_serving()) else {
            return cx.effects.reply(origin, cx.common.refusal());
        };
        let node = call.node;
        let end = match (&mut self.replacement, replication.followers.responsive(cx.common, node)) {
            _ if members.voter(node).is_none() => ReplaceDiskResult::NotMember,
            (Some(open), _) if open.node == node && open.requesters.len() < REQUESTERS_LIMIT => {
                return open.requesters.push(origin);
            }
            (Some(_), _) => ReplaceDiskResult::Busy,
            (None, None) => ReplaceDiskResult::Down,
            (None, Some(follower)) if is_admitted(follower, members, replication, cx.common) => {
                ReplaceDiskResult::Already
            }
            (None, Some(_)) => {
                self.replacement = Some(DiskReplacement { node, requesters: vec![origin] });
                return cx.effects.notice(Event::Admit, format!("the new replica on {node}"));
            }
        };
        answer_replacement([origin], node, end, replication, cx);
    }

    /// Takes the next step, if one is due. None is during a handover.
    pub(super) fn advance(
        &mut self,
        handovers: &LeaderHandovers,
        replication: &mut Replication,
        cx: &mut Context<'_>,
    ) -> ChangeAction {
        let is_ordered = self.order.is_some() || self.replacement.is_some() || self.upgrade.is_some();
        let is_wanted = is_ordered || !self.old_copies.is_empty();
        let is_settled = cx.common.membership.known().is_none_or(Members::is_settled);
        let is_ready = self.phase != Phase::Change && replication.is_serving() && !handovers.is_open();
        if !is_ready || (is_settled && !is_wanted && self.phase == Phase::Idle) {
            return ChangeAction::Continue;
        }

        self.end_replacement(replication, cx);
        self.refuse_blocked_upgrade(replication, cx);
        let before = std::mem::take(&mut self.phase);
        match self.next_step(replication, cx.common) {
            Some(MemberChangeStep::Propose(_)) if replication.in_flight() > 0 => self.phase = Phase::Drain,
            Some(MemberChangeStep::Propose(members)) => self.propose(members, replication, cx),
            Some(MemberChangeStep::HandOver(to)) if handovers.may_begin(cx.common.now) => {
                return ChangeAction::HandOver(to);
            }
            _ if before == Phase::Drain => return ChangeAction::Resume,
            _ => {}
        }
        ChangeAction::Continue
    }

    /// The first step that is wanted and possible.
    fn next_step(&self, replication: &Replication, common: &Common) -> Option<MemberChangeStep> {
        let members = common.membership.known()?;
        let dismissed = self.old_copies.iter().find_map(|node| members.voter(*node));
        let dismissal = dismissed.map(|member| members.admit(member.node, member.incarnation.vacated()));
        let order = self.order.as_ref().map(|order| order.next.clone());
        let upgrade = self.upgrade.and_then(|upgrade| upgrade.members(members, &replication.followers));
        let release = member_plan::release(members, replication);
        let wanted = [dismissal, self.admission(replication, common), order, upgrade, release];
        let exchange = member_plan::exchange(members, replication, common);
        wanted.into_iter().flatten().map(MemberChangeStep::Propose).chain(exchange).find(|step| match step {
            MemberChangeStep::Propose(next) => can_be_chosen(next, replication, common),
            MemberChangeStep::HandOver(_) => true,
        })
    }

    /// The members with the replica on the replaced disk, once it has caught up.
    fn admission(&self, replication: &Replication, common: &Common) -> Option<Members> {
        let node = self.replacement.as_ref()?.node;
        let members = common.membership.known()?;
        let incarnation = member_plan::caught_up(node, members, replication, common)?;
        members.voter(node).filter(|old| !old.is(incarnation)).map(|_| members.admit(node, incarnation))
    }

    /// Tells the operators who wait for a disk, if its replica [is admitted](is_admitted), or cannot be now.
    fn end_replacement(&mut self, replication: &Replication, cx: &mut Context<'_>) {
        let Some(DiskReplacement { node, .. }) = &self.replacement else { return };
        let Some(members) = cx.common.membership.known() else { return };
        let may_return = |follower: &Follower| {
            follower.voter.is_some() && cx.common.now.since(follower.last_heard) < NEW_VOTER_TIMEOUT
        };
        let may_learn = |member: &Member| replication.followers.member(member).is_some_and(may_return);
        let is_stuck = |next: Members| !can_be_chosen(&next, replication, cx.common);
        let end = match replication.followers.responsive(cx.common, *node) {
            _ if members.voter(*node).is_none() => ReplaceDiskResult::NotMember,
            None if replication.followers.get(*node).is_some_and(may_return) => return,
            None => ReplaceDiskResult::Down,
            Some(follower) if is_admitted(follower, members, replication, cx.common) => ReplaceDiskResult::Admitted,
            Some(follower) if follower.voter.is_some() && !is_established(members, may_learn) => {
                ReplaceDiskResult::NoQuorum
            }

            Some(_) if self.admission(replication, cx.common).is_some_and(is_stuck) => ReplaceDiskResult::NoQuorum,
            Some(_) => return,
        };
        let Some(DiskReplacement { node, requesters }) = self.replacement.take() else { return };
        match end {
            ReplaceDiskResult::Admitted => cx.effects.notice(Event::Admitted, format!("the new replica on {node}")),
            _ => cx.effects.notice(Event::NotAdmitted, format!("{node}: {end:?}")),
        }
        answer_replacement(requesters, node, end, replication, cx);
    }

    fn propose(&mut self, members: Members, replication: &mut Replication, cx: &mut Context<'_>) {
        assert_eq!(replication.in_flight(), 0, "all entries before a member change are chosen");
        assert!(!cx.common.membership.is_changing(), "a change starts from the applied members");
        let own = cx.common.config.node;
        let me = cx.common.me();
        assert_eq!(members.voter(own).map(|member| member.replica), me, "no entry removes its own proposer");
        cx.effects.notice(Event::ChangeMembers, members.to_string());
        self.phase = Phase::Change;

        // The new voters join the quorum before the entry is sent, so it needs a majority of both sets.
        cx.common.membership = cx.common.membership.with(members.clone());
        replication.followers.update_members(&cx.common.membership, cx.common.now);
        replication.append(EntryContent::Members(members), cx);
    }

    pub(super) fn on_applied(&mut self, cx: &mut Context<'_>) {
        let membership = &cx.common.membership;
        if membership.is_changing() {
            return; // Later members are in the log.
        }
        let Some(members) = membership.known() else { return };
        self.phase = Phase::Idle;
        self.old_copies.retain(|node| members.voter(*node).is_some() && !membership.is_vacant(*node));
        let finalized = self.upgrade.take_if(|upgrade| upgrade.format_version <= members.format_version);
        if let Some(PendingOrder { origin, next }) = self.order.take() {
            answer_order(origin, if next == *members { MembersResult::Ordered } else { MembersResult::Outdated }, cx);
        }
        if let Some(order) = finalized {
            upgrade::answer(order.origin, FinalizeUpgradeResult::Finalized, None, cx);
        }
    }

    pub(super) fn check(&self, replication: &Replication) {
        for node in &self.old_copies {
            let counts = replication.followers.get(*node).is_some_and(|follower| follower.voter.is_some());
            assert!(!counts, "{node} counts, although it runs on an old copy of its disk");
        }
        assert!(self.phase != Phase::Change || replication.in_flight() <= 1, "nothing follows a member change");
    }
}

/// Whether a replica is a voter, knows that, and so do enough others that the group can lose another disk.
fn is_admitted(follower: &Follower, members: &Members, replication: &Replication, common: &Common) -> bool {
    let is_known = |id| is_established(members, |member| replication.followers.has_on_disk(member, id));
    follower.knows_it_votes(common) && follower.voter.is_some_and(is_known)
}

/// Whether these members are valid, and majorities of them and of the present ones have responded lately.
fn can_be_chosen(next: &Members, replication: &Replication, common: &Common) -> bool {
    let both = common.membership.with(next.clone());
    next.check().is_ok() && replication.followers.hears_quorum(&both, common.config.leader_timeout, common.now)
}

fn answer_order(origin: Origin, result: MembersResult, cx: &mut Context<'_>) {
    let members = cx.common.membership.known().expect("a serving leader knows the members").clone().into();
    cx.effects.reply(origin, Response::Operator(OperatorAnswer::ChangeMembers(MembersDone { result, members })));
}

fn answer_replacement(
    requesters: impl IntoIterator<Item = Origin>,
    node: NodeId,
    end: ReplaceDiskResult,
    replication: &Replication,
    cx: &mut Context<'_>,
) {
    let replica = replication.followers.get(node).and_then(|follower| follower.voter).filter(|_| end.is_member());
    let done = ReplaceDiskDone { end, replica, leader: cx.common.config.node, ballot: replication.ballot() };
    for requester in requesters {
        cx.effects.reply(requester, Response::Operator(OperatorAnswer::ReplaceDisk(done)));
    }
}
