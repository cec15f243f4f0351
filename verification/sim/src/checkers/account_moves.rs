//! Checks the moves of single accounts.
//!
//! - An account is either in exactly one shard, or in one committed move.
//! - It arrives at that move's target, at a generation above all that it has had.
//! - Take any states of the groups that together have each shard once. Their crossings (the shards' records of arrivals
//!   and departures) cancel out only if each account is in exactly one of these states. At the end of the run they
//!   cancel out.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::ids::{AccountId, GroupId, MoveId, ShardGeneration, ShardId};
use drachma_protocol::message::moves::DeparturePhase;
use drachma_protocol::placement::map::ShardMap;

use super::{Checker, FinalState, ShardsUpdate, Verdict};
use crate::faults::Swarm;

/// The number of each group's last states that are combined.
const STATES: usize = 4;

/// Checks that an account that moves between shards always has one owner.
#[derive(Default)]
pub struct AccountMoves {
    states: BTreeMap<GroupId, VecDeque<State>>,
    /// The last move that has frozen each account.
    frozen: BTreeMap<AccountId, MoveId>,
    /// The targets of the committed moves.
    committed: BTreeMap<MoveId, GroupId>,
    generations: BTreeMap<AccountId, ShardGeneration>,
}

#[derive(Clone)]
struct State {
    map: ShardMap,
    /// The shard of each tracked account, or `None` if it is not in this group. Other accounts are where `map` says.
    named: BTreeMap<AccountId, Option<ShardId>>,
}

impl State {
    fn has(&self, group: GroupId, account: AccountId) -> bool {
        self.named.get(&account).map_or(self.map.owner_of(account) == Some(group), Option::is_some)
    }
}

impl AccountMoves {
    /// Checks a group's report that an account is now in `shard`, or is not in the group.
    fn check_account(&mut self, shards: &ShardsUpdate<'_>, account: AccountId, shard: Option<ShardId>) -> Verdict {
        let group = shards.group;
        let has = |(group, states): (&GroupId, &VecDeque<State>)| {
            states.back().is_some_and(|state| state.has(*group, account))
        };
        let holders: Vec<GroupId> = self.states.iter().filter(|entry| has(*entry)).map(|(group, _)| *group).collect();
        if shard.is_some() && holders.iter().any(|other| *other != group) {
            return Err(format!("account {account} is in {group}, and in {holders:?}"));
        }
        let generation = shard.map(|shard| shards.map.generations[usize::from(shard.0)]);
        let before = generation.and_then(|generation| self.generations.insert(account, generation));
        if holders.contains(&group) == shard.is_some() {
            return Ok(());
        }
        // An account that does not exist is never frozen. It is wherever its birth shard is.
        let is_with_birth = shard == shards.map.shard_of(account).filter(|birth| shards.map.owner(*birth) == group);
        let is_moved = self.frozen.get(&account).map_or(is_with_birth, |id| {
            self.committed.get(id).is_some_and(|target| group == if shard.is_some() { *target } else { id.source })
        });
        if !is_moved {
            return Err(format!("{group} has account {account} in {shard:?} now, without a committed move"));
        }
        if generation.is_some() && generation <= before {
            Err(format!("account {account} arrives in {group} at {generation:?}, and has had {before:?}"))
        } else {
            Ok(())
        }
    }

    /// Checks the cut that consists of `old` for one group, and the newest states of the others.
    fn check_cut(&self, (other, old): (GroupId, &State), accounts: impl Iterator<Item = AccountId>) -> Verdict {
        let newest = self.states.iter().filter_map(|(group, states)| Some((*group, states.back()?)));
        let cut: Vec<_> = newest.map(|(group, state)| (group, if group == other { old } else { state })).collect();
        let mut map = old.map.clone();
        let mut owners = vec![0; old.map.owners.len()];
        for (group, state) in &cut {
            for shard in state.map.shards_of(*group).into_iter().map(|shard| usize::from(shard.0)) {
                map.moved_accounts[shard] = state.map.moved_accounts[shard];
                owners[shard] += 1;
            }
        }
        if owners.iter().any(|count| *count != 1) || !map.has_each_account_once() {
            return Ok(());
        }
        let mut counts =
            accounts.map(|account| (account, cut.iter().filter(|(group, state)| state.has(*group, account)).count()));
        match counts.find(|(account, count)| *count != 1 && map.shard_of(*account).is_some()) {
            Some((account, count)) => Err(format!("the crossings cancel, and {count} groups have account {account}")),
            None => Ok(()),
        }
    }
}

impl Checker for AccountMoves {
    fn name(&self) -> &'static str {
        "account moves"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        let initial = State { map: swarm.shape.map.clone(), named: BTreeMap::new() };
        self.states = initial.map.owners.iter().map(|group| (*group, [initial.clone()].into())).collect();
    }

    fn on_shards(&mut self, shards: &ShardsUpdate<'_>) -> Verdict {
        let committed =
            shards.departures.iter().filter(|departure| matches!(departure.phase, DeparturePhase::Committed(_)));
        self.committed.extend(committed.map(|departure| (departure.id, departure.to.target)));
        shards.account_shards.iter().try_for_each(|(account, shard)| self.check_account(shards, *account, *shard))?;
        self.frozen.extend(shards.frozen.iter().map(|(id, account)| (account.id, *id)));
        let states = self.states.entry(shards.group).or_default();
        if states.back().is_some_and(|last| last.map == *shards.map && last.named == *shards.account_shards) {
            return Ok(());
        }
        states.push_back(State { map: shards.map.clone(), named: shards.account_shards.clone() });
        states.drain(..states.len().saturating_sub(STATES));
        let mut all = self.states.iter().flat_map(|(group, states)| states.iter().map(|state| (*group, state)));
        all.try_for_each(|old| self.check_cut(old, shards.account_shards.keys().copied()))
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        if end.map.has_each_account_once() {
            Ok(())
        } else {
            Err(format!("the crossings do not cancel: {:?}", end.map.moved_accounts))
        }
    }
}
