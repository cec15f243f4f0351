//! Plans membership changes: validates an operator's order, and picks the next step.

use drachma_protocol::ids::{Incarnation, NodeId};
use drachma_protocol::message::members::{MembersCall, MembersResult};
use drachma_protocol::model::{Member, MemberChange, Members, REPLICAS_LIMIT, RETIRED_LIMIT, are_distinct};
use drachma_protocol::planted::planted;
use drachma_protocol::quorum::Quorum;
use drachma_protocol::time::Span;

use super::followers::{Follower, is_established};
use super::leader_handover::best_successor;
use super::replication::Replication;
use crate::leader::common::Common;

/// Time without a response after which a replica no longer counts as a source of repairs. It covers a restart.
const SOURCE_TIMEOUT: Span = Span::from_millis(5_000);

#[derive(Debug)]
pub(super) enum MemberChangeStep {
    Propose(Members),
    /// Hand leadership over to this node, because no entry removes its own proposer.
    HandOver(NodeId),
}

/// The members after an order is recorded. `is_heard` tells which voters respond.
///
/// # Errors
/// Why the order is refused.
pub(super) fn record(
    members: &Members,
    call: &MembersCall,
    is_heard: impl Fn(&Member) -> bool,
) -> Result<Members, MembersResult> {
    check_names(members, call)?;
    let mut next = members.next();
    if call.cancel {
        return Ok(Members { change: MemberChange::default(), ..next });
    }
    let remove: Vec<NodeId> = call.remove.iter().copied().filter(|node| members.voter(*node).is_some()).collect();
    next.read_only.retain(|node| !call.remove.contains(node));
    next.read_only.extend(&call.add_read_only);
    next.change = MemberChange { add: call.add.clone(), add_witnesses: call.add_witnesses.clone(), remove };
    let staying = || members.voters.iter().filter(|member| !call.remove.contains(&member.node));
    let joining = next.change.joining().count();
    let voters = staying().count() + joining;
    let witnesses = staying().filter(|member| member.incarnation.is_witness()).count() + call.add_witnesses.len();
    let is_majority = |count| Quorum::new(voters).is_quorum(count);

    if voters > REPLICAS_LIMIT || next.read_only.len() > REPLICAS_LIMIT {
        return Err(MembersResult::TooMany);
    }
    if next.change.is_empty() {
        return Ok(next); // Only read-only members change.
    }
    if !Members::is_valid_size(voters, witnesses) {
        return Err(MembersResult::NoState);
    }
    if voters.is_multiple_of(2) && !call.even {
        return Err(MembersResult::Even);
    }
    if !is_majority(staying().filter(|member| is_heard(member)).count() + joining) {
        return Err(MembersResult::NoQuorum);
    }
    if members.retired.len() + next.change.remove.len() > RETIRED_LIMIT {
        return Err(MembersResult::Busy);
    }
    Ok(next)
}

/// Checks that an order was made for these members, and names the right nodes.
fn check_names(members: &Members, call: &MembersCall) -> Result<(), MembersResult> {
    let added = || call.add.iter().chain(&call.add_witnesses).chain(&call.add_read_only);
    let named = || added().chain(&call.remove);
    let is_member = |node: &NodeId| members.voter(*node).is_some() || members.read_only.contains(node);
    let is_promoted = |node: &NodeId| call.add.contains(node) && members.read_only.contains(node);

    if call.after != members.last {
        return Err(MembersResult::Outdated);
    }
    if named().count() > 4 * REPLICAS_LIMIT {
        return Err(MembersResult::TooMany);
    }
    if !are_distinct(named()) || call.cancel != (named().count() == 0) {
        return Err(MembersResult::Invalid);
    }
    if call.cancel {
        return if members.change.is_empty() { Err(MembersResult::Invalid) } else { Ok(()) };
    }
    if !members.change.is_empty() || added().any(|node| members.retired.contains(node)) {
        return Err(MembersResult::Busy);
    }
    if added().any(|node| is_member(node) && !is_promoted(node)) {
        return Err(MembersResult::AlreadyMember);
    }
    if !call.remove.iter().all(is_member) {
        return Err(MembersResult::NotMember);
    }
    Ok(())
}

/// The replica on a node, if it lacks so little that it may become a voter.
pub(super) fn caught_up(
    node: NodeId,
    members: &Members,
    replication: &Replication,
    common: &Common,
) -> Option<Incarnation> {
    let follower =
        replication.followers.responsive(common, node).filter(|follower| replication.is_nearly_caught_up(follower))?;
    // It must know the present members, whom it asks if the leader is lost in the midst of the change. So must its
    // node, which might delete it otherwise.
    let is_informed = follower.members >= members.last && !follower.is_older_than(members.format_version);
    follower.promised.filter(|promised| is_informed && promised.is_witness() == members.is_witness(node))
}

/// The next step of the change in progress, once all that join have caught up.
pub(super) fn exchange(members: &Members, replication: &Replication, common: &Common) -> Option<MemberChangeStep> {
    let change = &members.change;
    let own = common.config.node;
    let joining = change.joining().map(|node| Some((node, caught_up(node, members, replication, common)?)));
    let mut joining: Vec<(NodeId, Incarnation)> = joining.collect::<Option<_>>().filter(|_| !change.is_empty())?;

    // A leader that is to be removed hands over first.
    if change.remove.contains(&own) {
        if let Some(successor) = best_successor(&change.remove, replication, common) {
            return Some(MemberChangeStep::HandOver(successor));
        }
        let may_follow = |member: &Member| {
            let is_heard =
                replication.followers.responsive(common, member.node).is_some_and(|follower| follower.voter.is_some());
            is_heard && !member.incarnation.is_witness() && !change.remove.contains(&member.node)
        };
        if change.add.is_empty() || members.voters.iter().any(may_follow) {
            return None;
        }
        // No successor stays, so the others are exchanged first. One that joins waits to take this leader's place.
        joining.retain(|(node, _)| change.add.len() == 1 || *node != change.add[0]);
    }

    let leaving: Vec<_> = change.remove.iter().copied().filter(|node| *node != own).collect();
    let is_unsure = |follower: &Follower| follower.has_hole() != Some(false);
    let mut successors = joining
        .iter()
        .filter_map(|(node, _)| replication.followers.get(*node))
        .filter(|follower| !follower.is_witness());
    // A new replica that has caught up has every row, unless it has a hole. Then it may still need the replica that it
    // replaces.
    let is_risky = match successors.clone().next() {
        Some(_) => {
            successors.all(is_unsure) && leaving.iter().any(|node| is_source(*node, members, replication, common))
        }
        None => may_lose_last_copy(members, &leaving, is_unsure, replication, common),
    };
    if is_risky {
        return None;
    }

    let next = leaving.iter().fold(members.clone(), |next, node| next.retire(*node));
    Some(MemberChangeStep::Propose(
        joining.into_iter().fold(next, |next, (node, incarnation)| next.admit(node, incarnation)),
    ))
}

/// Whether one of the `leaving` replicas runs while a remaining full voter has a hole, of which it may have the last
/// copy.
pub(super) fn may_lose_last_copy(
    members: &Members,
    leaving: &[NodeId],
    has_hole: impl Fn(&Follower) -> bool,
    replication: &Replication,
    common: &Common,
) -> bool {
    let staying =
        members.voters.iter().filter(|member| !member.incarnation.is_witness() && !leaving.contains(&member.node));
    let mut heard = staying
        .filter_map(|member| replication.followers.responsive(common, member.node))
        .filter(|follower| follower.voter.is_some());
    heard.any(has_hole) && leaving.iter().any(|node| is_source(*node, members, replication, common))
}

/// Whether a member's replica can still send what it has. A witness has entries.
fn is_source(node: NodeId, members: &Members, replication: &Replication, common: &Common) -> bool {
    // A new replica votes as soon as its admission is proposed, before these members show it.
    let is_replaced = |follower: &Follower| {
        follower.voter.is_none() && members.voter(node).zip(follower.promised).is_some_and(|(old, new)| !old.is(new))
    };
    let runs = |follower: &Follower| common.now.since(follower.last_heard) < SOURCE_TIMEOUT && !is_replaced(follower);
    planted!(Bug::RemovedBesideHole => false, else replication.followers.get(node).is_some_and(runs))
}

/// The members without the retired ones, once their removal [is established](is_established).
pub(super) fn release(members: &Members, replication: &Replication) -> Option<Members> {
    let knows = |member: &Member| replication.followers.has_on_disk(member, members.last);
    let is_safe = planted!(Bug::ReleasedUnreported => true, else is_established(members, knows));
    (is_safe && !members.retired.is_empty()).then(|| Members { retired: Vec::new(), ..members.next() })
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ReplicaId;

    use super::*;

    fn nodes(ids: &[u16]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Voters on n1 to n3, of which n3 is dead; n4 is read-only, and n5 retired.
    fn members() -> Members {
        let member =
            |n: u16| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation: Incarnation(n.into()) };
        Members { read_only: nodes(&[4]), retired: nodes(&[5]), ..Members::initial((1..=3).map(member).collect()) }
    }

    fn call(add: &[u16], remove: &[u16]) -> MembersCall {
        MembersCall { after: ReplicaId(3), add: nodes(add), remove: nodes(remove), ..MembersCall::default() }
    }

    fn validate(members: &Members, call: &MembersCall) -> Result<Members, MembersResult> {
        let next = record(members, call, |member| member.node != NodeId(3))?;
        assert!(next.check().is_ok() && next.last > members.last);
        Ok(next)
    }

    #[test]
    fn orders_that_make_no_sense_are_refused() {
        let cases = [
            (call(&[], &[]), MembersResult::Invalid),
            (call(&[6, 6], &[]), MembersResult::Invalid),
            (call(&[3], &[3]), MembersResult::Invalid),
            (MembersCall { cancel: true, ..call(&[], &[]) }, MembersResult::Invalid),
            (call(&[2, 6], &[]), MembersResult::AlreadyMember),
            (MembersCall { add_witnesses: nodes(&[4]), ..call(&[], &[3]) }, MembersResult::AlreadyMember),
            (call(&[6], &[7]), MembersResult::NotMember),
            (call(&[5], &[3]), MembersResult::Busy),
            (call(&[6], &[]), MembersResult::Even),
            (call(&[6, 7, 8, 9, 10, 11], &[]), MembersResult::TooMany),
            (call(&[], &[1, 2, 3]), MembersResult::NoState),
            (MembersCall { add_witnesses: nodes(&[6, 7]), ..call(&[], &[2, 3]) }, MembersResult::NoState),
            (MembersCall { add_witnesses: nodes(&[6, 7]), ..call(&[], &[]) }, MembersResult::NoState),
            (call(&[], &[1, 2]), MembersResult::NoQuorum),
            (MembersCall { even: true, ..call(&[], &[2]) }, MembersResult::NoQuorum),
        ];
        for (call, result) in cases {
            assert_eq!(validate(&members(), &call), Err(result), "{call:?}");
        }
    }

    #[test]
    fn a_read_only_member_is_promoted_or_removed_and_one_change_is_made_at_a_time() {
        assert_eq!(
            validate(&members(), &call(&[], &[4])).map(|next| (next.read_only, next.change.is_empty())),
            Ok((vec![], true))
        );
        let open = validate(&members(), &call(&[4], &[3])).unwrap();
        assert_eq!((&open.read_only, &open.change.add), (&nodes(&[4]), &nodes(&[4])));
        assert_eq!(open.admit(NodeId(4), Incarnation(4)).read_only, []);
        assert_eq!(validate(&open, &MembersCall { after: open.last, ..call(&[6], &[2]) }), Err(MembersResult::Busy));
        let cancelled = validate(&open, &MembersCall { after: open.last, cancel: true, ..call(&[], &[]) }).unwrap();
        assert_eq!(cancelled, Members { last: cancelled.last, ..members() });
    }

    #[test]
    fn an_order_for_earlier_members_is_refused_even_after_a_mere_removal() {
        let ordered = validate(&members(), &MembersCall { even: true, ..call(&[], &[3]) }).unwrap();
        let late = MembersCall { after: ordered.last, even: true, ..call(&[6], &[]) };
        assert_eq!(validate(&ordered.retire(NodeId(3)), &late), Err(MembersResult::Outdated));
    }
}
