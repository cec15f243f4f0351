//! The access list in the simulated world: an admin who changes it, nodes that forge or lose it, and what must hold.
//!
//! - A node only takes lists that a placement group has logged, or the founders' first one (hazard D19).
//! - It never has an older list in force than its map names (hazard D20).
//! - After the healing, every node has the newest list, also of a group that has replaced another (hazard D21).

use std::collections::BTreeMap;
use std::sync::Arc;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::access::SetAccessCall;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::placement::keeper::MapMessage;
use drachma_protocol::rng::Rng;

use super::{World, placing, submitter};
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::draw::pick;

/// The lists that were logged and stored.
#[derive(Default)]
pub(super) struct Lists {
    /// The list with which the cluster was created. It is in no log.
    first: Option<Arc<AccessList>>,
    logged: Vec<Arc<AccessList>>,
    /// All that each node has written, in order.
    stored: BTreeMap<NodeId, Vec<Arc<AccessList>>>,
}

impl Lists {
    fn first_of(&self, group: GroupId) -> Option<&Arc<AccessList>> {
        self.first.as_ref().filter(|list| list.version.group == group)
    }
}

/// The admin's next call to the open placement group, if it makes one. A forger may act first.
pub(super) fn turn(world: &mut World<'_>, rng: &mut Rng) -> Option<OperatorCall> {
    let (group, catalog) = placing::catalog(world)?;
    let newest = catalog.access.as_ref().or(world.maps.lists.first_of(group));
    let after = newest.map_or(0, |list| list.version.number);
    let lacks_list = catalog.access.is_none() && !world.maps.lists.logged.is_empty();
    let is_due = if world.healed { lacks_list } else { rng.chance(50) };
    if !world.healed && rng.chance(20) {
        forge(world, group, rng);
    }
    is_due.then(|| OperatorCall::SetAccess(SetAccessCall { after, text: format!("{}", rng.next_u64()) }))
}

/// A node that is no voter of the placement group sends another one a list of its own.
fn forge(world: &mut World<'_>, group: GroupId, rng: &mut Rng) {
    let node = rng.below(world.nodes.len() as u64) as usize;
    let own = world.nodes[node].id;
    let voters = world.nodes[node].keeper.draft().access_sources();
    let others = world.nodes.iter().map(|it| it.id).filter(|it| *it != own && !voters.contains(it));
    let from = pick(rng, &others.chain([super::hearsay::LIAR]).into_iter().collect::<Vec<_>>());
    let list = AccessList { version: AccessVersion { group, number: 1_000 }, text: "forged".to_owned() };
    world.on_map(node, from, &MapMessage::AccessList(list.into()));
}

/// A node's replica has applied a list.
pub(super) fn on_applied(world: &mut World<'_>, node: usize, list: Arc<AccessList>) {
    if !world.maps.lists.logged.contains(&list) {
        world.maps.lists.logged.push(list.clone());
    }
    world.with_keeper(node, |keeper, _| keeper.on_own_access(list));
}

/// A node's keeper has taken a list.
pub(super) fn store(world: &mut World<'_>, node: usize, list: Arc<AccessList>) {
    let id = world.nodes[node].id;
    if !world.maps.lists.logged.contains(&list) && world.maps.lists.first.as_ref() != Some(&list) {
        world.fail("access", Class::Safety, format!("{id} takes {list:?}, which no placement group has logged"));
    }
    judge_age(world, node, list.version);
    world.count(Kind::Growth, "access list stored");
    world.maps.lists.stored.entry(id).or_default().push(list.clone());
    world.nodes[node].keeper.on_access_saved(list);
}

/// Gives a starting node its list. Now and then its disk has lost the last writes, or the whole file.
pub(super) fn on_start(world: &mut World<'_>, node: usize) {
    let id = world.nodes[node].id;
    let is_first_start = !world.maps.lists.stored.contains_key(&id);
    let stored = world.maps.lists.stored.entry(id).or_default();
    // The other runs stand for clusters that were created without TLS.
    if is_first_start && submitter::is_active(world.swarm) && !world.nodes[node].replaced() {
        let first = world.maps.lists.first.get_or_insert_with(|| AccessList::first(world.creation.users()).into());
        stored.push(first.clone());
    }
    if !stored.is_empty() && world.maps.rng.chance(20) {
        stored.truncate(world.maps.rng.below(stored.len() as u64) as usize);
    }
    let last = stored.last().cloned();
    world.with_keeper(node, |keeper, _| keeper.on_stored_access(last));
    if let Some(version) = world.nodes[node].keeper.access().held().map(|list| list.version) {
        judge_age(world, node, version);
    }
}

fn judge_age(world: &mut World<'_>, node: usize, version: AccessVersion) {
    let host = &world.nodes[node];
    if let Some(last) = host.disk.map.access.filter(|last| last.group == version.group && last.number > version.number)
    {
        world.fail("access", Class::Safety, format!("{} goes back from access list {last} to {version}", host.id));
    }
}

/// A healed node that lacks the newest list.
pub(super) fn unrest(world: &World<'_>) -> Option<String> {
    let (group, catalog) = placing::catalog(world)?;
    let Some(newest) = &catalog.access else {
        return (!world.maps.lists.logged.is_empty()).then(|| format!("{group} has no access list"));
    };
    let mut healthy = world.nodes.iter().filter(|it| world.healthy.contains(&it.id) && world.is_inside(it.id));
    healthy.find_map(|host| {
        let held = host.keeper.access().held();
        (held != Some(newest)).then(|| format!("{} has {held:?} instead of {newest:?}", host.id))
    })
}
