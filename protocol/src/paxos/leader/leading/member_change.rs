//! Replaces a node's lost disk: its new directory becomes a member in place of the old one.
//!
//! There are four steps. **Learn**: the directory is not a member, so its replica does not vote. It reports its
//! progress in response to each heartbeat ([`Learner`]), and fetches chosen entries from other replicas. **Drain**:
//! when it is nearly up to date, nothing more is proposed until all entries are chosen. **Change**: one entry lists the
//! new members. Nothing follows it until the old members and the new ones have chosen it (hazard S24). **Count**: when
//! the replica has applied that entry, it knows its new id, promises, and is synchronised like all others. Only then
//! the operator gets the response.
//!
//! The replica gets a new id, so nothing that the lost directory promised or accepted under the old id counts any more
//! (hazard S25).
//!
//! **Dismissal.** A node that returns with less than it had acknowledged runs on an old copy of its disk. It is treated
//! like a lost one: an entry removes it from the members, with the last two of these steps. Its directory is no longer
//! a member, and an operator may admit it again.
//!
//! A change in progress ends with the leadership. The operator repeats the request at the next leader, which finds the
//! change completed or starts over.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Incarnation, NodeId, Origin, Slot};
use crate::message::client::Response;
use crate::message::command::Content;
use crate::message::operator::{OperatorAnswer, ReplaceDiskCall, ReplaceDiskDone, ReplaceDiskEnd};
use crate::message::paxos::Learner;
use crate::paxos::leader::common::{Common, Context};
use crate::role::Event;
use crate::time::{Span, Time};

use super::replication::Replication;

/// Maximum time for a new member to apply its admission and to promise.
const PATIENCE: Span = Span::from_millis(5_000);
/// Maximum number of operators that wait for the same change.
const REQUESTERS_LIMIT: usize = 64;

/// A directory on a node of the group that is not a member.
#[derive(Clone, Copy, Debug)]
struct NonMember {
    incarnation: Incarnation,
    applied: Slot,
    heard: Time,
}

/// A member change in progress.
#[derive(Clone, Debug)]
struct MemberChange {
    node: NodeId,
    incarnation: Incarnation,
    requesters: Vec<Origin>,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// The replica fetches the entries that were chosen when this round began. If that takes long, another round
    /// follows, so that little is missing in the end (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, section
    /// 4.2.1).
    Learn { target: Slot, since: Time },
    /// The proposed entries are being chosen.
    Drain,
    /// The entry that changes the members is proposed.
    Change,
    /// The entry is chosen, but since this time the new member has not promised yet. Until it does, one more failure
    /// could stop the group.
    Count { since: Time },
}

/// The next action of a change.
enum Action {
    Wait,
    Begin(Step),
    End(ReplaceDiskEnd),
}

impl MemberChange {
    /// Whether the change only removes a member.
    fn is_dismissal(&self) -> bool {
        self.incarnation == Incarnation(0)
    }
}

/// The member change of a leader, and the nodes that may need one.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberChanges {
    // Directories on the group's nodes that are not members.
    non_members: BTreeMap<NodeId, NonMember>,
    // Nodes that returned with less than they had acknowledged, until they are removed from the members.
    old_copies: BTreeSet<NodeId>,
    open: Option<MemberChange>,
}

impl MemberChanges {
    /// Whether nothing else may be proposed.
    pub(super) fn is_exclusive(&self) -> bool {
        self.open.as_ref().is_some_and(|open| matches!(open.step, Step::Drain | Step::Change))
    }

    /// Whether a node runs on an old copy of its disk.
    pub(super) fn is_old_copy(&self, node: NodeId) -> bool {
        self.old_copies.contains(&node)
    }

    /// Records that a node runs on an old copy of its disk; returns whether this is new.
    pub(super) fn add_old_copy(&mut self, node: NodeId) -> bool {
        self.old_copies.insert(node)
    }

    /// The directory on `node` that is not a member, if it has responded recently.
    fn non_member(&self, common: &Common, node: NodeId) -> Option<NonMember> {
        let timeout = common.config.leader_timeout;
        self.non_members.get(&node).copied().filter(|non_member| common.now.since(non_member.heard) < timeout)
    }

    /// The clients that wait for the change.
    pub(super) fn into_origins(self) -> impl Iterator<Item = Origin> {
        self.open.into_iter().flat_map(|open| open.requesters)
    }

    /// Handles an operator's request to admit the new disk of a node. Returns whether this begins a change.
    pub(super) fn on_call(
        &mut self,
        origin: Origin,
        call: ReplaceDiskCall,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) -> bool {
        if !replication.is_serving() {
            cx.effects.reply(origin, cx.common.refusal());
            return false;
        }
        let node = call.node;
        let end = if !cx.common.config.founders.contains(&node) {
            ReplaceDiskEnd::NotMember
        } else if let Some(open) = &mut self.open {
            if open.node == node && !open.is_dismissal() && open.requesters.len() < REQUESTERS_LIMIT {
                open.requesters.push(origin);
                return false;
            }
            ReplaceDiskEnd::Busy
        } else if let Some(NonMember { incarnation, .. }) = self.non_member(cx.common, node) {
            let step = Step::Learn { target: replication.log().chosen(), since: cx.common.now };
            self.open = Some(MemberChange { node, incarnation, requesters: vec![origin], step });
            cx.effects.note(Event::Admit, format!("{node} with directory {incarnation}"));
            return true;
        } else if replication.followers.hears(cx.common, node) {
            ReplaceDiskEnd::Already
        } else {
            ReplaceDiskEnd::Down
        };
        answer([origin], node, end, replication, cx);
        false
    }

    /// Handles a progress report of a replica that is not a member.
    pub(super) fn on_learner(
        &mut self,
        node: NodeId,
        learner: &Learner,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) {
        let Learner { incarnation, applied, .. } = *learner;
        if cx.common.membership.replica(node, incarnation).is_none() {
            self.non_members.insert(node, NonMember { incarnation, applied, heard: cx.common.now });
        } else if applied < replication.log().chosen() {
            // It is a member, but does not know it yet. If it promised before it knew the members, no other replica
            // tells it.
            replication.hint_chosen(node, applied, cx);
        }
    }

    /// Performs the steps of the change that are due. Begins to remove a node that is no longer trusted, if there is
    /// one and no other change is in progress. `is_transferring`: leadership is being transferred. Returns whether a
    /// change has failed, so that other entries can be proposed again.
    pub(super) fn advance(
        &mut self,
        is_transferring: bool,
        replication: &mut Replication,
        cx: &mut Context<'_>,
    ) -> bool {
        if !is_transferring {
            self.begin_dismissal(replication, cx.common);
        }
        let Some(open) = &self.open else { return false };
        let step = match self.next_action(open, is_transferring, replication, cx.common) {
            Action::Wait => return false,
            Action::End(end) => return self.end(end, replication, cx),
            Action::Begin(step) => step,
        };
        self.open.iter_mut().for_each(|open| open.step = step);
        match step {
            Step::Learn { .. } | Step::Count { .. } => false,
            Step::Drain => self.advance(is_transferring, replication, cx),
            Step::Change => self.propose(replication, cx),
        }
    }

    fn begin_dismissal(&mut self, replication: &Replication, common: &Common) {
        let Some(node) = self.old_copies.first().copied() else { return };
        let is_ready = self.open.is_none() && replication.is_serving();
        if is_ready && replication.followers.hears_quorum(&common.membership, common) {
            let incarnation = Incarnation(0);
            self.open = Some(MemberChange { node, incarnation, requesters: Vec::new(), step: Step::Drain });
        }
    }

    fn next_action(
        &self,
        open: &MemberChange,
        is_transferring: bool,
        replication: &Replication,
        common: &Common,
    ) -> Action {
        let (now, timeout) = (common.now, common.config.leader_timeout);
        let non_member = self.non_member(common, open.node);
        let non_member = non_member.filter(|non_member| non_member.incarnation == open.incarnation);
        let drained = replication.in_flight() == 0 && replication.is_serving();
        match (open.step, non_member) {
            (Step::Change, _) => Action::Wait,
            (Step::Drain, None) if open.is_dismissal() && !drained => Action::Wait,
            (Step::Drain, None) if open.is_dismissal() => Action::Begin(Step::Change),
            (Step::Count { .. }, _) if replication.followers.hears(common, open.node) => {
                Action::End(ReplaceDiskEnd::Admitted)
            }
            (Step::Count { since }, _) if now.since(since) < PATIENCE => Action::Wait,
            (Step::Count { .. }, _) | (_, None) => Action::End(ReplaceDiskEnd::Down),
            (Step::Learn { target, .. }, Some(non_member)) if non_member.applied < target => Action::Wait,
            (Step::Learn { since, .. }, _) if now.since(since) >= timeout => {
                Action::Begin(Step::Learn { target: replication.log().chosen(), since: now })
            }
            (Step::Learn { .. }, _) if is_transferring => Action::Wait,
            (Step::Learn { .. }, _) => Action::Begin(Step::Drain),
            (Step::Drain, _) if drained => Action::Begin(Step::Change),
            (Step::Drain, _) => Action::Wait,
        }
    }

    /// Proposes the new members, if enough of the others can choose the entry without the new one. Until it is chosen,
    /// nothing else can be. Returns whether the change has failed.
    fn propose(&mut self, replication: &mut Replication, cx: &mut Context<'_>) -> bool {
        assert_eq!(replication.in_flight(), 0, "all entries before a member change are chosen");
        assert!(self.is_exclusive(), "nothing follows a member change");
        let (Some(open), Some(known)) = (&self.open, cx.common.membership.known()) else { return false };
        let members = known.admit(open.node, open.incarnation);
        let next = cx.common.membership.with(members.clone());
        if !replication.followers.hears_quorum(&next, cx.common) {
            return self.end(ReplaceDiskEnd::NoQuorum, replication, cx);
        }
        cx.effects.note(Event::ChangeMembers, format!("{} becomes {}", open.node, members.last));
        cx.common.membership = next;
        replication.append(Content::Members(members), cx);
        false
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self, replication: &Replication) {
        for node in &self.old_copies {
            let counts = replication.followers.get(*node).is_some_and(|follower| follower.voter.is_some());
            assert!(!counts, "{node} counts, although it runs on an old copy of its disk");
        }
        let Some(open) = self.open.as_ref().filter(|open| open.is_dismissal()) else { return };
        assert!(
            self.is_exclusive() && open.requesters.is_empty(),
            "a dismissal waits for no new member and no operator"
        );
    }

    /// Handles a change of the known members. If it is the one in progress, the group continues, and the new member is
    /// being synchronised. Returns whether other entries can be proposed again.
    pub(super) fn on_applied(&mut self, common: &Common) -> bool {
        let membership = &common.membership;
        self.non_members.retain(|node, non_member| membership.replica(*node, non_member.incarnation).is_none());
        self.old_copies.retain(|node| !membership.is_vacant(*node));
        let Some(open) = &mut self.open else { return false };
        if open.is_dismissal() && membership.is_vacant(open.node) {
            self.open = None;
            return true;
        }
        let is_admitted = membership.replica(open.node, open.incarnation).is_some();
        if is_admitted {
            open.step = Step::Count { since: common.now };
        }
        is_admitted
    }

    /// Ends the change, and tells the operators. Returns whether it has failed.
    fn end(&mut self, end: ReplaceDiskEnd, replication: &Replication, cx: &mut Context<'_>) -> bool {
        let Some(MemberChange { node, incarnation, requesters, .. }) = self.open.take() else { return false };
        let is_admitted = end == ReplaceDiskEnd::Admitted;
        if is_admitted {
            cx.effects.note(Event::Admitted, format!("{incarnation} on {node}"));
        } else {
            cx.effects.note(Event::NotAdmitted, format!("{node}: {end:?}"));
        }
        answer(requesters, node, end, replication, cx);
        !is_admitted
    }
}

fn answer(
    requesters: impl IntoIterator<Item = Origin>,
    node: NodeId,
    end: ReplaceDiskEnd,
    replication: &Replication,
    cx: &mut Context<'_>,
) {
    let replica = replication.followers.get(node).and_then(|follower| follower.voter).filter(|_| end.is_member());
    let done = ReplaceDiskDone { end, replica, leader: cx.common.config.node, ballot: replication.ballot() };
    for requester in requesters {
        cx.effects.reply(requester, Response::Operator(OperatorAnswer::ReplaceDisk(done)));
    }
}
