//! Chooses a replica of each group, and finds out what may be lost (rule 1).

use std::collections::{BTreeMap, BTreeSet};

use super::collect::{Contents, ReplicaLog, Salvage};
use crate::ids::{AccountId, GroupId, NodeId, ShardId, Slot};
use crate::ledger::salvage::{Holding, LostRows, Stage};
use crate::model::{Members, Subject};
use crate::placement::layout::Layout;
use crate::quorum::Quorum;
use crate::time::Moment;

/// What a merge will use, and what it cannot vouch for.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Plan {
    /// The groups of which something was collected.
    pub groups: Vec<GroupPlan>,
    /// The shards that no healthy group has.
    pub damaged: Vec<ShardId>,
    /// Those of them that no replica has, or from which an account has moved to such a place. All that is left of them is in the
    /// backup, in the rows of other groups, and in copies of unknown age.
    pub missing: Vec<ShardId>,
    /// The groups that have left neither a majority nor a shard, but which a healthy group needs to end a bundle or a swap. A closed
    /// group looks like a lost one, so it may be among them.
    pub awaited: Vec<GroupId>,
    /// Nothing is lost that has a lower timestamp, or an earlier date; `None` if nothing is lost at all.
    pub exact_until: Option<Moment>,
}

/// What is left of a group.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct GroupPlan {
    /// The group.
    pub group: GroupId,
    /// The nodes whose replicas were collected.
    pub nodes: Vec<NodeId>,
    /// The number of its voters; 0 if that is not known.
    pub voters: usize,
    /// The node whose state is used; `None` if none has one.
    pub chosen: Option<NodeId>,
    /// Whether that state has everything that the group has acknowledged.
    pub is_healthy: bool,
    /// Whether it was set back to a copy of its disks. It may have gone on since, so its mark does not tell what it lacks.
    pub went_back: bool,
    /// The entry that could not be applied to its end.
    pub stopped: Option<Slot>,
    /// Up to here, the state is certain and complete.
    pub mark: Moment,
    /// Whether damage is the reason why it has stopped.
    pub is_at_hole: bool,
    /// The rows that the state lacks, and that a backup must have.
    pub lost: Vec<LostRows>,
}

/// A salvage that is used.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    /// Its index among all salvages.
    pub(super) salvage: usize,
    /// `None` for a backup.
    pub(super) group: Option<GroupId>,
    pub(super) is_healthy: bool,
    /// Whether its tail is as certain as the rest: its replica could be elected, or the tail is the beginning of a chosen entry that panics.
    pub(super) is_tail_chosen: bool,
    pub(super) contents: &'a Contents,
}

impl<'a> Source<'a> {
    /// Its last certain state.
    pub(super) fn certain(self) -> &'a Stage {
        if self.is_healthy { &self.contents.accepted } else { &self.contents.chosen }
    }

    /// That state, and the one after an uncertain tail.
    pub(super) fn stages(self) -> impl Iterator<Item = &'a Stage> {
        std::iter::once(self.certain()).chain((!self.is_healthy).then_some(&self.contents.accepted))
    }

    fn holdings(self) -> impl Iterator<Item = &'a Holding> {
        self.stages().flat_map(|stage| &stage.holdings)
    }
}

/// Whether the voters that survive would elect a replica with this log. It then has every chosen entry.
fn is_electable(best: &ReplicaLog, all: &[&ReplicaLog], members: &Members) -> bool {
    let is_behind =
        |it: &ReplicaLog| (it.accepted, it.length) <= (best.accepted, best.length) || it.length <= best.chosen;
    let votes = members.voters.iter().filter(|voter| {
        all.iter().any(|it| it.node == voter.node && voter.is(it.incarnation) && !it.maybe_truncated && is_behind(it))
    });
    !members.voters.is_empty() && Quorum::new(members.voters.len()).is_quorum(votes.count())
}

fn choose(group: GroupId, salvages: &[Salvage], went_back: bool) -> (GroupPlan, Option<Source<'_>>) {
    let of_group = salvages.iter().enumerate().filter_map(|(index, it)| {
        Some((index, it.replica.as_ref().filter(|log| log.group == group)?, it.contents.as_ref()))
    });
    let logs = Vec::from_iter(of_group.clone().map(|(_, log, _)| log));
    let usable = of_group.filter_map(|(index, log, contents)| Some((index, log, contents?)));
    let is_healthy = |(_, log, it): &(usize, &ReplicaLog, &Contents)| {
        // During a change of members, the old voters may have chosen entries, too.
        let (old, new) = (it.chosen.members.as_ref(), it.accepted.members.as_ref());
        it.stopped.is_none()
            && new.is_some()
            && old.into_iter().chain(new).all(|members| is_electable(log, &logs, members))
            && logs.iter().all(|other| other.chosen <= log.length)
    };
    let elected =
        usable.clone().filter(is_healthy).max_by_key(|(_, log, it)| (it.lost.is_empty(), log.accepted, log.length));
    // Without a majority, a higher ballot does not show that a log has what another replica knows to be chosen.
    let best = elected.or_else(|| {
        usable.max_by_key(|(_, log, it)| {
            let reach = it.stopped.unwrap_or(log.length);
            (log.chosen.min(reach), log.accepted, reach, it.stopped.is_some(), !it.is_at_hole, it.lost.is_empty())
        })
    });
    let nodes = BTreeSet::from_iter(logs.iter().map(|log| log.node)).into_iter().collect();
    let plan = GroupPlan { group, nodes, went_back, ..GroupPlan::default() };
    let Some((salvage, log, contents)) = best else { return (plan, None) };
    let is_healthy = elected.is_some() && !went_back;
    let is_tail_chosen = elected.is_some() || contents.stopped.is_some_and(|slot| slot < log.chosen);
    let source = Source { salvage, group: Some(group), is_healthy, is_tail_chosen, contents };
    let (voters, mark) = (contents.accepted.members.as_ref().map_or(0, |it| it.voters.len()), source.certain().mark);
    let (stopped, is_at_hole, lost) = (contents.stopped, contents.is_at_hole, contents.lost.clone());
    (GroupPlan { voters, chosen: Some(log.node), is_healthy, stopped, mark, is_at_hole, lost, ..plan }, Some(source))
}

/// The shards of which some of the sources do not have everything. A copy only counts if the record of its commit survives: after
/// a cancelled move, the shard has gone on elsewhere. And only in a healthy group: any other may have the copy of an earlier
/// handover, which failed, and its mark says nothing of what the source has written since.
fn uncovered(layout: &Layout, sources: &[Source<'_>], counts: impl Fn(&Source<'_>) -> bool) -> Vec<ShardId> {
    let committed = BTreeSet::from_iter(sources.iter().flat_map(|it| &it.certain().departed));
    let holdings = Vec::from_iter(sources.iter().filter(|it| counts(it)).flat_map(|source| {
        source.holdings().filter(|it| it.arrival.is_none_or(|id| source.is_healthy && committed.contains(&id)))
    }));
    let guests = BTreeSet::from_iter(holdings.iter().flat_map(|it| &it.guests));
    let complete = holdings.iter().filter(|it| it.away.iter().all(|account| guests.contains(account)));
    let covered = BTreeSet::from_iter(complete.map(|it| it.shard));
    (0..layout.shards() as u16).map(ShardId).filter(|shard| !covered.contains(shard)).collect()
}

/// The groups from which a state needs something that does not move with their shards, and since when. A client may have its answer
/// already: from the refusal of a bundle's target, or from the home of a swap, whose record has the values that are still to be written.
fn needs(stage: &Stage) -> impl Iterator<Item = (GroupId, Moment)> {
    let swaps = stage.doubts.iter().filter(|it| !it.before.is_empty());
    let homes = swaps.filter_map(|it| Some((it.attempt.home, it.since?)));
    stage.bundles.iter().map(|(bundle, vote)| (bundle.id.target, vote.at)).chain(homes)
}

/// The plan for some salvages, and those of them that it uses.
pub(super) fn plan<'a>(layout: &Layout, salvages: &'a [Salvage], went_back: &[GroupId]) -> (Plan, Vec<Source<'a>>) {
    let groups = BTreeSet::from_iter(salvages.iter().filter_map(|it| Some(it.replica?.group)));
    let (groups, sources): (_, Vec<_>) =
        groups.into_iter().map(|group| choose(group, salvages, went_back.contains(&group))).unzip();
    let mut sources = Vec::from_iter(sources.into_iter().flatten());
    let (damaged, missing) = (uncovered(layout, &sources, |it| it.is_healthy), uncovered(layout, &sources, |_| true));
    // A mark speaks for the shards of its state, wherever they have gone since.
    let stale = sources.iter().filter(|it| !it.is_healthy && it.holdings().next().is_some());
    let is_unbounded = !missing.is_empty() || !went_back.is_empty();
    let marks = stale.clone().map(|it| it.certain().mark).chain(is_unbounded.then(Moment::default));
    let healthy = sources.iter().filter(|it| it.is_healthy);
    let covered = BTreeSet::from_iter(healthy.clone().chain(stale).filter_map(|it| it.group));
    let unmet = Vec::from_iter(healthy.flat_map(|it| needs(it.certain())).filter(|it| !covered.contains(&it.0)));
    let awaited = BTreeSet::from_iter(unmet.iter().map(|(group, _)| *group)).into_iter().collect();
    let mut exact_until = marks.chain(unmet.iter().map(|(_, since)| *since)).reduce(Moment::earliest);
    for (salvage, it) in salvages.iter().enumerate().filter(|(_, it)| it.replica.is_none()) {
        let Some(contents) = &it.contents else { continue };
        // A backup that ends within a gap of the keys has the ledger, but cannot vouch for everything.
        if !contents.keys.is_empty() {
            exact_until = exact_until.map(|mark| mark.latest(contents.chosen.mark));
        }
        sources.push(Source { salvage, group: None, is_healthy: false, is_tail_chosen: true, contents });
    }
    (Plan { groups, damaged, missing, awaited, exact_until }, sources)
}

/// Tells which healthy source owns an account or a key.
pub(super) struct Owners<'a> {
    layout: &'a Layout,
    shards: BTreeMap<ShardId, (usize, &'a Holding)>,
    guests: BTreeMap<AccountId, usize>,
}

impl<'a> Owners<'a> {
    pub(super) fn new(layout: &'a Layout, sources: &[Source<'a>]) -> Owners<'a> {
        let mut owners = Owners { layout, shards: BTreeMap::new(), guests: BTreeMap::new() };
        for (index, source) in sources.iter().enumerate().filter(|(_, it)| it.is_healthy) {
            for holding in source.holdings().filter(|it| it.arrival.is_none()) {
                owners.shards.insert(holding.shard, (index, holding));
                owners.guests.extend(holding.guests.iter().map(|guest| (*guest, index)));
            }
        }
        owners
    }

    pub(super) fn of_shard(&self, shard: ShardId) -> Option<usize> {
        self.shards.get(&shard).map(|(source, _)| *source)
    }

    pub(super) fn of(&self, subject: Subject<'_>) -> Option<usize> {
        match subject {
            Subject::Key(key) => self.of_shard(self.layout.shard_of_key(key)),
            Subject::Name(name) => self.of(Subject::Account(self.layout.home_of(name))),
            Subject::Account(account) => self.guests.get(&account.anchor()).copied().or_else(|| {
                let (source, holding) = self.shards.get(&self.layout.shard_of(account)?)?;
                holding.away.binary_search(&account.anchor()).is_err().then_some(*source)
            }),
        }
    }
}
