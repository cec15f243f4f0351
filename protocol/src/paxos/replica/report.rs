//! Reports the applied members to the leader and to the node's cluster map, once they are on disk; and the access list.
//!
//! Replicas are deleted because of these reports. So a report must stay true after a loss of power (hazard G36).

use crate::ids::{GroupId, ReplicaId, Slot};
use crate::ledger::Ledger;
use crate::model::Members;
use crate::placement::cluster::{GroupFact, GroupStage};
use crate::planted::{Bug, planted};
use crate::role::{Effect, Event};
use crate::wal::record::Record;

use super::acceptor::Acceptor;
use super::common::Context;

/// What a replica has reported, and what it will.
#[derive(Clone, Debug, Default)]
pub(super) struct MembersReport {
    version: ReplicaId,
    // The version of the members in the node's cluster map, once the node has told it.
    mapped: Option<ReplicaId>,
    // The group's format level in that map.
    level: u8,
    // The next report, which is due when the disk has this chosen length.
    next: Option<(Slot, GroupFact)>,
    is_closed: bool,
    // The number of the last access list that the node was given.
    access: u64,
}

impl MembersReport {
    /// The version of the last members that a restart would find, in the log and in the node's cluster map. An older map may
    /// still make the node delete this replica, so it must not become a voter yet. A witness applies no members, and only has
    /// the map.
    pub(super) fn version(&self, is_witness: bool) -> ReplicaId {
        let applied = if is_witness { ReplicaId(u32::MAX) } else { self.version };
        self.mapped.map_or(applied, |mapped| mapped.min(applied))
    }

    /// The group's format level in the node's cluster map; 0 until the node has told it. A replica that does not know that level
    /// cannot learn of it from the log.
    pub(super) fn level(&self) -> u8 {
        self.level
    }

    /// Whether the node's cluster map says that the group has chosen its first entry.
    pub(super) fn has_begun(&self) -> bool {
        planted!(Bug::FoundedAnew => false, Bug::FounderWithoutOrder => false, else self.mapped > Some(ReplicaId(0)))
    }

    /// Handles the groups in the node's cluster map. The node has done all that its earlier maps asked for.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], group: GroupId) {
        let fact = groups.iter().find(|fact| fact.group == group);
        (self.mapped, self.level) = (fact.map(|fact| fact.version), fact.map_or(0, |fact| fact.level));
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
            let why = match cx.common.membership.is_vacant(config.node) {
                true => "this replica is an old copy, or was: the group goes on without it",
                false => "this replica is not the one that the group admitted",
            };
            cx.effects.note(Event::NotMember, why.to_owned());
        }
        self.prepare(members, applied, acceptor, cx);
    }

    fn prepare(&mut self, members: &Members, applied: Slot, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        let config = &cx.common.config;
        let stage = if self.is_closed { GroupStage::Closed } else { GroupStage::Open };
        self.next =
            Some((applied, GroupFact { stage, ..GroupFact::of(config.group, config.founders.clone(), members) }));
        acceptor.persist(vec![Record::Chosen(acceptor.log().chosen())], cx.effects);
    }

    /// Makes the report that is due. The end of the group is reported in the same way.
    pub(super) fn go_on(&mut self, ledger: &Ledger, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        if let Some(members) = ledger.view().members().filter(|_| ledger.is_closed() && !self.is_closed) {
            self.is_closed = true;
            self.prepare(members, ledger.applied(), acceptor, cx);
        }
        let written = planted!(Bug::ReportedBeforeDisk => ledger.applied(), else acceptor.written_chosen());
        if let Some((_, fact)) = self.next.take_if(|(applied, _)| *applied <= written) {
            self.version = fact.version;
            cx.effects.push(Effect::Group(fact));
        }
        // It is chosen, so it need not wait for this replica's disk.
        if let Some(list) = ledger.catalog().access.as_ref().filter(|list| list.version.number > self.access) {
            self.access = list.version.number;
            cx.effects.push(Effect::Access(list.clone()));
        }
    }
}
