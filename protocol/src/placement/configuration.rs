//! Numbered configurations: the groups with their members, and the owners of shards, as the placer has seen them
//! change.
//!
//! They record history, and decide nothing: the groups' logs remain the truth.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::cluster::{ClusterMap, GROUPS_LIMIT, GroupFact, GroupStage};
use super::layout::SHARDS_LIMIT;
use super::map::{Ownership, ShardMap};
use super::policy::{Cooldown, Policy};
use crate::ids::ShardId;
use crate::time::Date;
use crate::wire::codec::{Encode, wire_struct};

/// Maximum number of configurations that are kept.
pub const CONFIGURATIONS_LIMIT: usize = 1000;
/// Fewer are kept if their differences take more bytes than this.
const CONFIGURATIONS_BYTES: usize = 4 << 20;

/// A configuration, or its difference from the one before.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Configuration {
    /// Counts from 1, without gaps. 0 is the empty configuration before the first.
    pub number: u64,
    /// When it was logged.
    pub date: Date,
    /// The groups, including closed ones, sorted.
    pub groups: Vec<GroupFact>,
    /// The owners of the shards, sorted.
    pub owners: Vec<Ownership>,
}
wire_struct!(Configuration { number, date, groups, owners });

impl Configuration {
    /// What these maps show beyond this configuration; `None` if nothing. A map that lags never takes anything back.
    pub fn difference(&self, map: &ClusterMap, shards: &ShardMap) -> Option<Configuration> {
        let is_new = |fact: &&GroupFact| match self.groups.binary_search_by_key(&fact.group, |known| known.group) {
            Ok(at) => {
                let known = &self.groups[at];
                let members = |group: &GroupFact| (group.stage, group.voters.clone(), group.read_only.clone());
                (fact.stage, fact.version) > (known.stage, known.version) && members(fact) != members(known)
            }
            Err(_) => fact.stage != GroupStage::Reserved,
        };
        let groups: Vec<GroupFact> = map.groups.iter().filter(is_new).cloned().collect();
        let all = (0..).map(ShardId).map_while(|shard| shards.ownership(shard));
        let owners: Vec<Ownership> =
            all.filter(|new| self.owner(new.shard).is_none_or(|old| old.generation < new.generation)).collect();
        let is_empty = groups.is_empty() && owners.is_empty();
        (!is_empty).then(|| Configuration { number: self.number + 1, date: Date(0), groups, owners })
    }

    pub fn owner(&self, shard: ShardId) -> Option<&Ownership> {
        self.owners.binary_search_by_key(&shard, |owner| owner.shard).ok().map(|at| &self.owners[at])
    }

    fn apply(&mut self, difference: &Configuration) {
        self.number = difference.number;
        self.date = difference.date;
        upsert(&mut self.groups, &difference.groups, |fact| fact.group);
        upsert(&mut self.owners, &difference.owners, |owner| owner.shard);
    }

    fn is_valid(&self) -> bool {
        self.groups.is_sorted_by(|one, two| one.group < two.group)
            && self.groups.iter().all(GroupFact::is_valid)
            && self.owners.is_sorted_by(|one, two| one.shard < two.shard)
            && self.owners.iter().all(|owner| usize::from(owner.shard.0) < SHARDS_LIMIT)
    }
}

fn upsert<T: Clone, K: Ord>(rows: &mut Vec<T>, new: &[T], key: fn(&T) -> K) {
    for row in new {
        match rows.binary_search_by_key(&key(row), key) {
            Ok(at) => rows[at] = row.clone(),
            Err(at) => rows.insert(at, row.clone()),
        }
    }
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Configurations {
    /// The oldest one in full, and then the differences.
    kept: VecDeque<Arc<Configuration>>,
    newest: Arc<Configuration>,
    /// The encoded size of the differences.
    bytes: usize,
    pub cooldowns: Arc<BTreeMap<ShardId, Cooldown>>,
}

impl Configurations {
    pub fn newest(&self) -> &Configuration {
        &self.newest
    }

    /// The number of the oldest configuration that is kept; 0 if there is none.
    pub fn oldest(&self) -> u64 {
        self.kept.front().map_or(0, |oldest| oldest.number)
    }

    /// A configuration in full, if it is kept.
    pub fn get(&self, number: u64) -> Option<Configuration> {
        let mut found = Configuration::default();
        for difference in self.kept.iter().take_while(|kept| kept.number <= number) {
            found.apply(difference);
        }
        (found.number == number && number > 0).then_some(found)
    }

    /// The last move of each shard that has moved since the first configuration, or that balancing has tried to move.
    pub fn cooldowns(&self) -> &BTreeMap<ShardId, Cooldown> {
        &self.cooldowns
    }

    /// The oldest configuration in full, and then the differences.
    pub fn kept(&self) -> impl Iterator<Item = &Arc<Configuration>> {
        self.kept.iter()
    }

    /// Appends the next difference, and drops what exceeds the limits. Returns false if it is not the next one, or
    /// invalid.
    pub fn push(&mut self, difference: Configuration, policy: &Policy) -> bool {
        let before = self.newest.clone();
        let date = difference.date;
        let owners = difference.owners.clone();
        if before.number.checked_add(1) != Some(difference.number) || !self.load(Arc::new(difference)) {
            return false;
        }
        for now in owners {
            let Some(from) = before.owner(now.shard).map(|old| old.owner).filter(|from| *from != now.owner) else {
                continue;
            };
            let cooldown = Cooldown::after(self.cooldowns.get(&now.shard).copied(), (from, now.owner), date, policy);
            Arc::make_mut(&mut self.cooldowns).insert(now.shard, cooldown);
        }
        while self.kept.len() > CONFIGURATIONS_LIMIT || self.bytes > CONFIGURATIONS_BYTES {
            let Some(next) = self.kept.remove(1) else { break };
            self.bytes -= next.encoded_len();
            Arc::make_mut(&mut self.kept[0]).apply(&next);
        }
        true
    }

    /// Appends a row of a snapshot. Returns false if it does not follow the last one, or is invalid.
    pub fn load(&mut self, row: Arc<Configuration>) -> bool {
        let follows = self.kept.is_empty() || self.newest.number.checked_add(1) == Some(row.number);
        let is_known =
            |fact: &&GroupFact| self.newest.groups.binary_search_by_key(&fact.group, |known| known.group).is_ok();
        let groups = self.newest.groups.len() + row.groups.iter().filter(|fact| !is_known(fact)).count();
        if !follows || !row.is_valid() || groups > GROUPS_LIMIT || row.number == u64::MAX {
            return false;
        }
        self.bytes += if self.kept.is_empty() { 0 } else { row.encoded_len() };
        Arc::make_mut(&mut self.newest).apply(&row);
        self.kept.push_back(row);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{GroupId, NodeId, ReplicaId, ShardGeneration};
    use crate::placement::layout::Layout;

    fn maps() -> (ClusterMap, ShardMap) {
        let group = |id| GroupFact::bootstrap(GroupId(id), vec![NodeId(id)], Vec::new());
        (ClusterMap::bootstrap([], [group(1), group(2)]), ShardMap::new(Layout::hash(2), vec![GroupId(1); 2]))
    }

    /// Logs a configuration if the maps show anything new, and returns whether they did.
    fn log(all: &mut Configurations, (map, shards): &(ClusterMap, ShardMap)) -> bool {
        all.newest().difference(map, shards).is_some_and(|difference| all.push(difference, &Policy::default()))
    }

    #[test]
    fn only_new_members_and_owners_make_a_configuration() {
        let mut all = Configurations::default();
        let mut now = maps();
        assert!(log(&mut all, &now) && !log(&mut all, &now));
        now.0.groups[0].version = ReplicaId(2);
        now.0.groups[0].joining = vec![NodeId(3)];
        assert!(!log(&mut all, &now), "a learner is no member yet");
        now.0.groups[0] = GroupFact { version: ReplicaId(3), voters: vec![NodeId(3)], ..maps().0.groups[0].clone() };
        assert!(log(&mut all, &now) && !log(&mut all, &maps()), "a map that lags takes nothing back");
        let voters = |number| all.get(number).map(|configuration| configuration.groups[0].voters[0].0);
        assert_eq!([0, 1, 2, 3].map(voters), [None, Some(1), Some(3), None]);
        assert!(
            !all.push(Configuration { number: 2, ..Configuration::default() }, &Policy::default()),
            "a repeated proposal"
        );
    }

    #[test]
    fn the_newest_thousand_are_kept_with_the_last_move_of_each_shard() {
        let mut all = Configurations::default();
        let mut now = maps();
        let owner = |generation: u64| GroupId(2 - generation as u16 % 2);
        for generation in 1..=1200 {
            let moved = Ownership {
                generation: ShardGeneration(generation),
                owner: owner(generation),
                ..now.1.ownership(ShardId(1)).unwrap()
            };
            now.1.learn([moved]);
            assert!(log(&mut all, &now));
        }
        assert_eq!((all.oldest(), all.kept().count(), all.get(200)), (201, CONFIGURATIONS_LIMIT, None));
        for number in [201, 202, 1200] {
            let owners = all.get(number).unwrap().owners;
            assert_eq!((owners[0].owner, owners[1].owner, owners[1].generation.0), (GroupId(1), owner(number), number));
        }
        let last = Cooldown { since: Date(0), from: GroupId(1), doublings: 10 };
        assert_eq!([0, 1].map(|shard| all.cooldowns().get(&ShardId(shard)).copied()), [None, Some(last)]);
    }
}
