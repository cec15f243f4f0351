//! Feeds the checkers, counts events, and decides when a run is over.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId, ShardId, Slot};
use drachma_protocol::ledger::commit::table::Row;
use drachma_protocol::ledger::{Ledger, QueryState};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::operator::{AccountsCall, PageCall};
use drachma_protocol::model::{Account, Grant, Key, Operation, Posted, Reply, Scan, UserName, Value};
use drachma_protocol::time::{Date, Time};
use drachma_workload::hostile;
use drachma_workload::play::{Play, Rest};

use super::census::Group;
use super::events::Event;
use super::{SAMPLE_EVERY, World, bookkeeper, decay, follower, placing, restorer, upgrade};
use crate::checkers::rows::Stored;
use crate::checkers::{Applied, Checkers, Class, End, ReplicaView, Sample, State};
use crate::client::key_ranges::KeyRanges;
use crate::clock::EPOCH;
use crate::coverage::Kind;
use crate::ending::{Ending, NotJudged};
use crate::node::{Node, RoleSlot};

/// Up to this slot, the state of every replica is hashed after each slice of entries; later only at multiples of
/// [`SUMMED_EVERY`]. Hashing costs time in proportion to the number of accounts, and states that differ once stay
/// different.
const ALWAYS_SUMMED: Slot = Slot(64);
const SUMMED_EVERY: u64 = 8;
/// Time after the healing by which every leader knows the date, in microseconds.
const CLOCKS: u64 = 3_000_000;

/// What is still being done after the healing, when that was last looked at.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// The number of requests with a response, of rows in the backup, and of the bookkeeper's steps.
    answered: usize,
    /// The number of entries that replicas have to catch up on.
    missing: u64,
    /// When either last got better.
    at: u64,
}

impl World<'_> {
    pub(super) fn count(&mut self, kind: Kind, name: &str) {
        if let Err(text) = self.coverage.add(kind, name) {
            self.fail("coverage", Class::Crash, text);
        }
    }

    /// Counts the transitions of a node's replicas, or of one of them, which are lost when they stop.
    pub(super) fn count_rows(&mut self, node: usize, only: Option<GroupId>) {
        let World { nodes, coverage, .. } = self;
        let meant = nodes[node].role_slots.iter().filter(|it| only.is_none_or(|group| group == it.address.group));
        for ledger in meant.filter_map(|role_slot| role_slot.role.ledger()) {
            for row in Row::ALL {
                let counted = coverage.add_many(Kind::Row, row.name(), ledger.view().rows().of(*row));
                debug_assert!(counted.is_ok(), "all transitions are listed");
            }
        }
    }

    /// Shows the checkers what a replica has applied, before any other role learns of it.
    pub(super) fn look(&mut self, node: usize, role_slot: usize) {
        let host = &self.nodes[node];
        let place = &host.role_slots[role_slot];
        let Some(ledger) = place.role.ledger() else { return };
        let from = place.applied;
        let until = ledger.applied();
        let begun = until.plus(usize::from(ledger.is_busy()));
        let group = place.address.group;
        let known = self.chosen.entry(group).or_default();
        let total = ledger.view().posted_page(&PageCall { from: 0, limit: 0 }).total;
        if until == from && !ledger.is_busy() && total == place.posted {
            return;
        }
        let is_due = until < ALWAYS_SUMMED || until.0.is_multiple_of(SUMMED_EVERY);
        let totals = (is_due && !ledger.is_busy()).then(|| ledger.view().totals());
        let mut entries = host.disk.appended(group, from, begun);
        let new = entries.get(known.len().saturating_sub(from.0 as usize)..).unwrap_or_default();
        let mut members = Vec::new();
        if from.0 as usize <= known.len() {
            members.extend(new.iter().filter_map(|entry| Entry::members(entry)));
            known.extend_from_slice(new);
        }
        if entries.len() < begun.distance_from(from) {
            // The state came from a snapshot and not from these entries.
            entries = known.get(from.0 as usize..begun.0 as usize).unwrap_or(entries);
        }
        let is_first = begun.0 as usize >= known.len();
        let shards = if is_first { self.newest.see(group, ledger, self.now) } else { None };
        let found = shards.map_or(Ok(()), |shards| self.checkers.ask(|checker| checker.on_shards(&shards)));
        let posted = self.newest.posted(group, ledger);
        let seen = Applied {
            node: host.id,
            group,
            from,
            until,
            begun,
            entries,
            posted: &posted,
            state: totals.as_ref().map(|totals| State { totals, time: ledger.time(), date: ledger.date() }),
        };
        let found = found.and_then(|()| self.checkers.applied(&seen));
        let closed = self.newly_closed(group, ledger);
        let place = &mut self.nodes[node].role_slots[role_slot];
        place.applied = until;
        place.posted = total;
        for members in members {
            self.on_members(node, group, members);
        }
        for is_needed in closed {
            self.on_closed(group, is_needed);
        }
        placing::look(self, node, role_slot);
        self.on_recovery(node);
        self.check(found);
    }

    /// The running replicas that are voters or read-only members of open groups, without the witnesses.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (&Node, &Ledger, GroupId)> {
        self.nodes.iter().flat_map(|node| {
            let replicas = node.role_slots.iter().filter(|role_slot| role_slot.address.role == RoleKind::Replica);
            let admitted = replicas.filter(|role_slot| self.is_member(role_slot.address.group, node.id));
            admitted.filter_map(move |role_slot| Some((node, role_slot.role.ledger()?, role_slot.address.group)))
        })
    }

    fn is_member(&self, group: GroupId, node: NodeId) -> bool {
        let is_read_only = self.census.members(group).is_some_and(|members| members.read_only.contains(&node));
        self.census.get(group).is_some_and(|group| !group.is_closed) && (is_read_only || self.admits(group, node))
    }

    /// The replicas that are checked at the end.
    pub(super) fn healthy_replicas(&self) -> impl Iterator<Item = (&Node, &Ledger, GroupId)> {
        self.replicas().filter(|(node, ..)| self.healthy.contains(&node.id))
    }

    pub(super) fn sample(&mut self) {
        self.at(self.now + SAMPLE_EVERY, Event::Sample);
        let mut checkers = std::mem::replace(&mut self.checkers, Checkers::none());
        let mut found = super::creation::check(self);
        for (node, ledger, group) in self.replicas() {
            let accounts = all_accounts(ledger);
            let lists: Vec<_> = ledger.tenancy().guest_lists(ShardId(0)).collect();
            let guests =
                lists.iter().flat_map(|list| list.accounts.iter().map(|guest| (*guest, list.of.shard))).collect();
            let sample =
                Sample { node: node.id, group, accounts: &accounts, map: ledger.view().map(), guests: &guests };
            found = found.and_then(|()| checkers.ask(|checker| checker.on_sample(&sample)));
        }
        self.checkers = checkers;
        self.check(found);
    }

    /// Whether everything has recovered, or has failed to in time. The run has its verdict then.
    pub(super) fn is_over(&mut self) -> bool {
        let stuck = self.unrest_with_broken_link().or_else(|| self.unrest());
        if stuck.is_some() && self.is_within_bound() {
            return false;
        }
        for node in 0..self.nodes.len() {
            self.count_rows(node, None);
        }
        match judge(self, stuck.as_deref()) {
            Ending::Failed(violation) => self.check(Err(violation)),
            ending => self.ending = ending,
        }
        true
    }

    /// The date of each group as seen by its leader, and the correct one.
    fn dates(&self) -> Vec<(GroupId, Date, Date)> {
        let now = Date(EPOCH + self.now);
        let healthy = self.nodes.iter().filter(|node| self.healthy.contains(&node.id));
        let leaders =
            healthy.flat_map(|node| node.role_slots.iter().map(move |role_slot| (node.clock(self.now), role_slot)));
        let date =
            |(clock, role_slot): (Time, &RoleSlot)| Some((role_slot.address.group, role_slot.role.date(clock)?, now));
        leaders.filter_map(date).collect()
    }

    /// The first key of each part used by the clients, with its owner.
    fn parts(&self) -> Vec<(GroupId, Key)> {
        let map = &self.newest.map;
        match self.swarm.clients.play.as_ref().map(Play::rest) {
            Some(Rest::Keys(keys) | Rest::Parts(keys)) => {
                keys.into_iter().map(|key| (map.owner_of_key(&key), key)).collect()
            }
            Some(Rest::Accounts(_)) => Vec::new(),
            None => {
                let parts = KeyRanges::of(&self.swarm.shape).parts.into_iter();
                parts.filter_map(|(_, part)| Key::new(part)).map(|key| (map.owner_of_key(&key), key)).collect()
            }
        }
    }

    /// Whether there is time left. The remaining work is finite but may be long and sequential, so the bound is
    /// extended as long as something gets its first response, or a replica catches up, within each extension.
    fn is_within_bound(&mut self) -> bool {
        let bound = self.swarm.bound();
        if self.now < self.since + self.swarm.safety + self.grace + bound {
            return true;
        }
        if self.swarm.liveness.is_some() {
            return false;
        }
        let Progress { answered, missing, at } = self.progress;
        let history = &self.history;
        let transfers = history.transfers.values().filter(|record| !record.answers.is_empty()).count();
        let transactions = history.transactions.values().chain(history.pending_accounts.values());
        let transactions = transactions.filter(|record| !record.answers.is_empty()).count();
        let read = self.newest.follower.rows + self.newest.bookkeeper.steps;
        let now_answered = transfers + transactions + self.shop.answers() + read;
        let now_missing = self.missing();
        if now_answered > answered || now_missing < missing {
            self.progress = Progress { answered: now_answered, missing: now_missing, at: self.now };
            return true;
        }
        self.now < at + bound
    }

    /// The number of entries that healthy replicas have not applied, but another one of their group has.
    fn missing(&self) -> u64 {
        let applied: Vec<(GroupId, Slot)> =
            self.healthy_replicas().map(|(_, ledger, group)| (group, ledger.applied())).collect();
        let behind = |(group, own): &(GroupId, Slot)| {
            let others = applied.iter().filter(|(other, _)| other == group).map(|(_, applied)| *applied);
            others.max().map_or(0, |first| first.distance_from(*own) as u64)
        };
        applied.iter().map(behind).sum()
    }

    /// The first client that lacks an answer.
    pub(super) fn waiting_client(&self) -> Option<String> {
        let waiting = self.clients.iter().enumerate().find(|(_, client)| !client.is_done());
        let waiting =
            waiting.map(|(number, client)| format!("client {number} still waits for {}", client.describe_open()));
        waiting.or_else(|| self.shop.unrest())
    }

    /// The first thing among the healed nodes and the clients that has not recovered yet.
    pub(super) fn unrest(&self) -> Option<String> {
        // Everything else may wait for a repair.
        if let Some(waiting) = decay::checks::unrest(self).or_else(|| self.waiting_client()) {
            return Some(waiting);
        }
        if let Some(down) = self.nodes.iter().find(|node| self.healthy.contains(&node.id) && !node.is_up()) {
            return Some(format!("{} has not come back", down.id));
        }
        if let Some((node, group)) = self.unnoticed() {
            return Some(format!("{node} runs on an old copy of its disk, and {group} has not noticed"));
        }
        if let Some(unsettled) = self.unsettled().filter(|_| self.swarm.clients.changing) {
            return Some(unsettled);
        }
        if let Some(unfinished) = upgrade::unrest(self) {
            return Some(unfinished);
        }
        if let Some(unknown) =
            self.unknown_owner().or_else(|| placing::unrest(self)).or_else(|| super::access::unrest(self))
        {
            return Some(unknown);
        }
        if let Some(unfinished) =
            restorer::unrest(self).or_else(|| follower::unrest(self)).or_else(|| bookkeeper::unrest(self))
        {
            return Some(unfinished);
        }
        if self.now < self.since + self.swarm.safety + CLOCKS {
            return Some("the clocks were set right just now".to_owned());
        }
        let mut lengths: BTreeMap<GroupId, Slot> = BTreeMap::new();
        for (node, ledger, group) in self.healthy_replicas() {
            if let Some(unfinished) = unfinished(group, node.id, ledger) {
                return Some(unfinished);
            }
            let applied = ledger.applied();
            let length = *lengths.entry(group).or_insert(applied);
            if length != applied {
                return Some(format!("{group} on {} has applied {applied}, another replica {length}", node.id));
            }
        }
        None
    }
}

/// Runs the final checks. `stuck` describes what has not recovered in time, if anything.
fn judge(world: &mut World<'_>, stuck: Option<&str>) -> Ending {
    if world.ending.has_failed() {
        return world.ending.clone();
    }
    // A group that need not recover often does all the same. An idle one is at rest even without a quorum, and its
    // replicas may then lack what it has acknowledged, so it must also have a leader.
    let dates = world.dates();
    let has_leader = |group: &Group| dates.iter().any(|(led, ..)| *led == group.id());
    let has_recovered = stuck.is_none() && world.census.open().all(has_leader);
    if world.hopeless && !has_recovered {
        return Ending::NotJudged(NotJudged::TooManyDisksLost);
    }
    if stuck.is_some() && world.patient {
        return Ending::NotJudged(NotJudged::NotRecovered);
    }
    // The checkers read all rows, so none may have a hole.
    if let Err(violation) = decay::checks::at_end(world, stuck) {
        return Ending::Failed(violation);
    }
    let parts = world.parts();
    let mut groups: BTreeMap<GroupId, Vec<ReplicaView>> = BTreeMap::new();
    for (node, ledger, group) in world.healthy_replicas() {
        groups.entry(group).or_default().push(view(node.id, ledger, all_keys(ledger, group, &parts)));
    }
    let mut end = End::new(&world.swarm.shape, &world.history, &groups, stuck);
    end.map = &world.newest.map;
    end.whole = Some(&world.newest.whole);
    end.dates = dates;
    end.hosts = world.newest.hosts().clone();
    end.facts = world.census.open().map(Group::fact).collect();
    Ending::judge(&mut world.checkers, &end)
}

/// What a replica's group still has to do.
pub(super) fn unfinished(group: GroupId, node: NodeId, ledger: &Ledger) -> Option<String> {
    if ledger.is_busy() {
        return Some(format!("{group} on {node} is in the midst of an entry"));
    }
    let totals = ledger.view().totals();
    if totals.in_doubt + totals.coordinated + totals.waiting > 0 {
        return Some(format!("{group} on {node} is not at rest: {totals:?}"));
    }
    let departures = ledger.view().departures();
    let arrivals = ledger.view().arrivals();
    if !departures.is_empty() || !arrivals.is_empty() {
        return Some(format!("{group} on {node} still has moves: {departures:?} {arrivals:?}"));
    }
    let is_near = |due: Date| due.since(ledger.date()).0 < hostile::CENTURY.0 / 2;
    if ledger.view().next_expiry().is_some() || ledger.view().next_due().is_some_and(is_near) {
        return Some(format!("{group} on {node} holds what is to expire"));
    }
    None
}

pub(super) fn all_accounts(ledger: &Ledger) -> Vec<Account> {
    let mut accounts = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        let page = ledger.view().accounts_page(&AccountsCall { from, limit: 1000, changed: false, reserved: true });
        accounts.extend(page.accounts);
        next = page.next;
    }
    accounts
}

/// Every key of the clients; nothing while a transaction is in doubt.
fn all_keys(ledger: &Ledger, group: GroupId, parts: &[(GroupId, Key)]) -> BTreeMap<Key, Value> {
    let mut keys = BTreeMap::new();
    let own = parts.iter().filter(|(owner, _)| *owner == group && !ledger.is_busy());
    for (_, part) in own {
        let mut next = Some(part.clone());
        while let Some(from) = next.take() {
            let scan = Operation::Scan(Scan { from, to: None, limit: 1000 });
            let QueryState::Ready(found) = ledger.query(&[scan], &Grant::UNRESTRICTED) else { break };
            for found in found {
                let Reply::Rows(rows) = found.reply else { continue };
                next = rows.next;
                keys.extend(rows.rows);
            }
        }
    }
    keys
}

/// Every posted transfer that counts, and the user of each.
pub(super) fn all_posted(ledger: &Ledger) -> (Vec<Posted>, Vec<Option<UserName>>) {
    let mut posted = Vec::new();
    let mut posted_by = Vec::new();
    let mut from = 0;
    while from < ledger.view().posted_page(&PageCall { from: 0, limit: 0 }).total {
        let page = ledger.view().posted_page(&PageCall { from, limit: 1000 });
        from = page.next;
        posted.extend(page.rows);
        posted_by.extend(page.by);
    }
    (posted, posted_by)
}

fn view(node: NodeId, ledger: &Ledger, keys: BTreeMap<Key, Value>) -> ReplicaView {
    let totals = ledger.view().totals();
    let (posted, posted_by) = all_posted(ledger);
    let accounts = all_accounts(ledger);
    let pending = ledger.view().pending_transfers();
    let stored = Stored::of(ledger, &accounts, &posted);
    ReplicaView { node, totals, posted, posted_by, accounts, keys, stored, pending }
}
