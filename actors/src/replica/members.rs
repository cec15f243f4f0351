//! Reports the applied members to the leader and to the node's cluster map, once they are on disk; and the access list.
//! Ignores candidates that are known not to be members.
//!
//! Replicas are deleted because of these reports. So a report must stay true after a loss of power.

use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::paxos::Prepare;
use drachma_protocol::model::Members;
use drachma_protocol::placement::access::AccessVersion;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::planted::planted;

use super::acceptor::Acceptor;
use super::common::{Common, Context};
use super::learner::send_chosen;
use crate::role::local::MembersApplied;
use crate::role::{Effect, Event, LocalMessage};

/// A replica's past and pending reports.
#[derive(Clone, Debug, Default)]
pub(super) struct MembersReport {
    version: ReplicaId,
    // The version of the members in the node's cluster map, once the node has told it.
    mapped: Option<ReplicaId>,
    // The group's format version in that map.
    format_version: u8,
    next: Option<PendingReport>,
    is_closed: bool,
    // The number of the last access list that the node was given.
    access: u64,
}

/// A report that is due once the disk has the chosen length `applied`.
#[derive(Clone, Debug)]
struct PendingReport {
    applied: Slot,
    fact: GroupFact,
}

impl MembersReport {
    /// The version of the last members that a restart would find, in the log and in the node's cluster map. An older
    /// map may still make the node delete this replica, so it must not become a voter yet. A witness applies no
    /// members, and only has the map.
    pub(super) fn version(&self, common: &Common) -> ReplicaId {
        let applied = if common.is_witness() { ReplicaId(u32::MAX) } else { self.version };
        self.mapped.map_or(applied, |mapped| mapped.min(applied))
    }

    /// The group's format version in the node's cluster map; 0 until the node has provided it. A replica that does not
    /// know that version cannot learn of it from the log.
    pub(super) fn format_version(&self) -> u8 {
        self.format_version
    }

    /// Whether the node's cluster map says that the group has chosen its first entry.
    fn is_bootstrapped(&self) -> bool {
        planted!(Bug::FoundedAnew => false, Bug::FounderWithoutOrder => false, else self.mapped > Some(ReplicaId(0)))
    }

    /// Whether the acceptor may consider a candidate at all.
    pub(super) fn admits_candidate(
        &self,
        node: NodeId,
        prepare: &Prepare,
        acceptor: &Acceptor,
        cx: &mut Context<'_>,
    ) -> bool {
        let log = acceptor.log();
        if is_excluded(node, prepare, cx.common) {
            // The candidate's replica learns from the chosen entries that it is out.
            cx.effects.notice(Event::IgnoreNotMember, format!("a candidate on {node} that is not a voter"));
            send_chosen(node, prepare.chosen, Vec::new(), log, cx);
            return false;
        }

        // A founder that starts late must be able to campaign, because only a witness may be left with the entries.
        let config = &cx.common.config;
        let may_be_late = node == config.node && config.has_fixed_founders && config.founders.len() > 1;
        let first = config.genesis.first_slot();
        if node == config.node && log.chosen() < first {
            return false; // It would begin a restored group without the snapshot.
        }
        if self.is_bootstrapped() && !may_be_late && prepare.length.max(log.length()) <= first {
            // Empty logs would bootstrap the group again. An added group needs every founder for that, so one that
            // knows better prevents it.
            cx.effects.trace(Event::IgnoreNotMember, || format!("an empty candidate on {node}"));
            return false;
        }
        true
    }

    /// Handles the groups in the node's cluster map. The node has done all that its earlier maps asked for.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], group: GroupId) {
        let fact = groups.iter().find(|fact| fact.group == group);
        self.mapped = fact.map(|fact| fact.version);
        self.format_version = fact.map_or(0, |fact| fact.format_version);
    }

    /// Handles the new members of the applied state, and tells the leader role.
    pub(super) fn on_members(
        &mut self,
        members: Members,
        ledger: &Ledger,
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        let config = &cx.common.config;
        if cx.common.me.is_none() && members.voter(config.node).is_some() {
            let why = if cx.common.membership.is_vacant(config.node) {
                "this replica is an old copy, or was: the group goes on without it"
            } else {
                "this replica is not the one that the group admitted"
            };
            cx.effects.notice(Event::NotMember, why.to_owned());
        }
        self.prepare(&members, ledger.applied(), acceptor, cx);
        let applied = MembersApplied { members, leader: ledger.view().leader(), applied: ledger.applied() };
        cx.effects.send_local(RoleKind::Leader, LocalMessage::Members(applied));
    }

    fn prepare(&mut self, members: &Members, applied: Slot, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        let config = &cx.common.config;
        let stage = if self.is_closed { GroupStage::Closed } else { GroupStage::Open };
        let fact = GroupFact { stage, ..GroupFact::of(config.group, config.founders.clone(), members) };
        self.next = Some(PendingReport { applied, fact });
        acceptor.persist(vec![WalRecord::Chosen(acceptor.log().chosen())], cx.effects);
    }

    /// Makes the report that is due. The end of the group is reported in the same way.
    pub(super) fn advance(&mut self, ledger: &Ledger, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        if ledger.is_closed()
            && !self.is_closed
            && let Some(members) = ledger.view().members()
        {
            self.is_closed = true;
            self.prepare(members, ledger.applied(), acceptor, cx);
        }
        let written = planted!(Bug::ReportedBeforeDisk => ledger.applied(), else acceptor.written_chosen());
        if let Some(PendingReport { fact, .. }) = self.next.take_if(|next| next.applied <= written) {
            self.version = fact.version;
            cx.effects.push(Effect::Group(fact));
        }
        // An applied access list is chosen, so it need not wait for this replica's disk. The node trusts its replicas,
        // so a list that names another group is ignored: a data group must not speak for the placement group.
        let is_new = |version: AccessVersion| version.group == cx.common.config.group && version.number > self.access;
        if let Some(list) = ledger.catalog().access.as_ref().filter(|list| is_new(list.version)) {
            self.access = list.version.number;
            cx.effects.push(Effect::Access(list.clone()));
        }
    }
}

/// Whether the applied entries prove that a candidate is not a voter. A candidate with a newer id is not excluded,
/// because this replica may have missed its admission.
fn is_excluded(node: NodeId, prepare: &Prepare, common: &Common) -> bool {
    let replica = prepare.ballot.replica;
    let is_old = |members: &Members| planted!(Bug::StrangersIgnored => true, else replica <= members.last);
    common.membership.known().is_some_and(is_old)
        && common.membership.applied_voter_id(node, prepare.incarnation) != Some(replica)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::Address;
    use drachma_protocol::message::command::{Command, Entry, EntryContent, FORMAT};
    use drachma_protocol::placement::access::AccessList;
    use drachma_protocol::placement::catalog::CatalogCommand;
    use drachma_protocol::placement::event::EventAuthor;
    use drachma_protocol::time::{Date, LogTime, Time};
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::paxos::testing::{genesis, lone_replica};
    use crate::role::{Effects, Input, Role};

    #[test]
    fn a_log_cannot_give_its_node_the_access_list_of_another_group() {
        let own = genesis().group;
        for (group, expected) in [(own, 1), (GroupId(0), 0)] {
            let list = AccessList { version: AccessVersion { group, number: 1 }, text: String::new() };
            let command = CatalogCommand::Access((Arc::new(list), EventAuthor::User(None)));
            let content = EntryContent::Commands(vec![Command::Catalog(Box::new((1, command)))]);
            let entry = Bytes::from(to_vec(&Entry { format: FORMAT, time: LogTime(1), date: Date(1), content }));
            let mut replica = lone_replica(RecoveredLog { chosen: Slot(1), ..RecoveredLog::default() });
            let mut effects = Effects::new(Address { node: NodeId(1), group: own, role: RoleKind::Replica });
            let fetched = Input::Fetched { start: Slot(0), entries: vec![entry] };
            for input in [Input::Turn, fetched, Input::Turn, Input::Turn] {
                replica.step(Time(1), input, &mut effects);
            }
            assert!(replica.ledger().catalog().access.is_some(), "the entry is applied");
            let lists = std::iter::from_fn(|| effects.pop()).filter(|effect| matches!(effect, Effect::Access(_)));
            assert_eq!(lists.count(), expected, "{group}");
        }
    }
}
