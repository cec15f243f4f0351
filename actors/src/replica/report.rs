//! Reports the applied members to the leader and to the node's cluster map, once they are on disk; and the access list.
//!
//! Replicas are deleted because of these reports. So a report must stay true after a loss of power.

use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, ReplicaId, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::model::Members;
use drachma_protocol::placement::access::AccessVersion;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::planted::planted;

use super::acceptor::Acceptor;
use super::common::Context;
use crate::role::{Effect, Event};

/// A replica's past and pending reports.
#[derive(Clone, Debug, Default)]
pub(super) struct MembersReport {
    version: ReplicaId,
    // The version of the members in the node's cluster map, once the node has told it.
    mapped: Option<ReplicaId>,
    // The group's format version in that map.
    format_version: u8,
    // The next report, which is due when the disk has this chosen length.
    next: Option<(Slot, GroupFact)>,
    is_closed: bool,
    // The number of the last access list that the node was given.
    access: u64,
}

impl MembersReport {
    /// The version of the last members that a restart would find, in the log and in the node's cluster map. An older
    /// map may still make the node delete this replica, so it must not become a voter yet. A witness applies no
    /// members, and only has the map.
    pub(super) fn version(&self, is_witness: bool) -> ReplicaId {
        let applied = if is_witness { ReplicaId(u32::MAX) } else { self.version };
        self.mapped.map_or(applied, |mapped| mapped.min(applied))
    }

    /// The group's format version in the node's cluster map; 0 until the node has provided it. A replica that does not
    /// know that version cannot learn of it from the log.
    pub(super) fn format_version(&self) -> u8 {
        self.format_version
    }

    /// Whether the node's cluster map says that the group has chosen its first entry.
    pub(super) fn is_bootstrapped(&self) -> bool {
        planted!(Bug::FoundedAnew => false, Bug::FounderWithoutOrder => false, else self.mapped > Some(ReplicaId(0)))
    }

    /// Handles the groups in the node's cluster map. The node has done all that its earlier maps asked for.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], group: GroupId) {
        let fact = groups.iter().find(|fact| fact.group == group);
        self.mapped = fact.map(|fact| fact.version);
        self.format_version = fact.map_or(0, |fact| fact.format_version);
    }

    /// Handles new members, which the first `applied` entries lead to.
    pub(super) fn on_members(
        &mut self,
        members: &Members,
        applied: Slot,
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
        self.prepare(members, applied, acceptor, cx);
    }

    fn prepare(&mut self, members: &Members, applied: Slot, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        let config = &cx.common.config;
        let stage = if self.is_closed { GroupStage::Closed } else { GroupStage::Open };
        self.next =
            Some((applied, GroupFact { stage, ..GroupFact::of(config.group, config.founders.clone(), members) }));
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
        if let Some((_, fact)) = self.next.take_if(|(applied, _)| *applied <= written) {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use drachma_protocol::ids::NodeId;
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::{Address, RoleKind};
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
