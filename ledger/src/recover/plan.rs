//! Plans a merge: chooses a replica to represent each group, and computes the cut below which nothing is lost.
//!
//! Choosing a replica repeats phase 1 of Paxos offline. Every chosen entry is on a majority, so the most up-to-date log
//! of any majority has them all. Without a majority, a group is only certain up to the watermark of its best survivor.
//!
//! That argument needs current disks. An old copy, or a salvage from an earlier time, has forgotten what it helped to
//! choose, so it does not vote if any other disk remembers that it had acknowledged more. But no disk can prove that it
//! is current: all may be copies from one night. So the cut only says what the merge must check, and the date from
//! which clients resend comes from [`certain_before`], which trusts no majority.
//!
//! # Invariants
//!
//! - A healthy group has exactly one source, which has not been rolled back.
//! - Every missing shard also counts as damaged.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, GroupId, NodeId, ShardId, Slot};
use drachma_protocol::log::lineage::{Leadership, LogMark};
use drachma_protocol::log::record::RememberedAck;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{Member, Members, Subject};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::planted::planted;
use drachma_protocol::quorum::Quorum;
use drachma_protocol::time::{Date, Moment};

use super::collect::{ReplicaLog, Salvage, SalvagedState};
use crate::salvage::{LostRows, SalvagedShard, StateSummary};

/// The sources that a merge will use, and the data that may be lost.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RecoveryPlan {
    /// The groups of which something was collected.
    pub groups: Vec<GroupPlan>,
    /// The shards that no healthy group has.
    pub damaged: Vec<ShardId>,
    /// The damaged shards that no collected replica has, or that have moved an account to such a shard. Their data
    /// survives only in the backup, in the rows of other groups, and in copies of unknown age.
    pub missing: Vec<ShardId>,
    /// The groups that have left neither a majority nor a shard, but which a healthy group needs to end a swap.
    /// A closed group looks like a lost one, so it may be among them.
    pub awaited: Vec<GroupId>,
    /// The cut: the sources have every row with a lower timestamp, or an earlier date. `None` if they have all rows.
    /// Both assume that the healthy groups' disks are current.
    pub exact_until: Option<Moment>,
    /// Whether a backup is not used, because it has followed one branch of a forked log, and so may have half a
    /// transaction.
    pub ignores_backup: bool,
}

/// The surviving replicas of a group, and the one that represents it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct GroupPlan {
    pub group: GroupId,
    /// The nodes whose replicas were collected.
    pub nodes: Vec<NodeId>,
    /// The number of its voters; 0 if that is not known.
    pub voters: usize,
    /// The node whose state is used; `None` if none has one.
    pub chosen: Option<NodeId>,
    /// The collected voters that have less than another disk has seen them acknowledge. They do not vote.
    pub old_copies: Vec<NodeId>,
    /// Whether that state has everything that the group has acknowledged, provided that the other voters' disks are
    /// current.
    pub is_healthy: bool,
    /// Whether a majority has forgotten chosen entries, for example because old copies of its disks were restored. The
    /// group may have written new entries since.
    pub rolled_back: bool,
    /// The entry that could not be applied to its end.
    pub stopped: Option<Slot>,
    /// Up to here, the state is certain and complete.
    pub watermark: Moment,
    /// Whether damage is the reason why it has stopped.
    pub is_at_hole: bool,
    /// The rows that the state lacks, and that a backup must have.
    pub lost: Vec<LostRows>,
}

/// A group that lacks its part of a committed transaction, although its log seems complete up to there.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct GroupRollback {
    pub group: GroupId,
    /// The moment of the transaction that the group lacks.
    pub lacks: Moment,
}

/// A salvage that is used.
#[derive(Clone, Copy)]
pub(super) struct SalvageSource<'a> {
    /// Its index among all salvages.
    pub(super) salvage: usize,
    /// `None` for a backup.
    pub(super) group: Option<GroupId>,
    pub(super) is_healthy: bool,
    pub(super) rolled_back: bool,
    /// The source has all rows of its shards below this moment.
    pub(super) watermark: Moment,
    /// Whether its tail is as certain as the rest: its replica could be elected, or the tail is the beginning of a
    /// chosen entry that panics.
    pub(super) is_tail_chosen: bool,
    pub(super) contents: &'a SalvagedState,
}

impl<'a> SalvageSource<'a> {
    /// Its last certain state.
    pub(super) fn certain(self) -> &'a StateSummary {
        if self.is_healthy { &self.contents.accepted } else { &self.contents.chosen }
    }

    /// The last certain state, followed by the state after the tail if the tail is uncertain.
    pub(super) fn summaries(self) -> impl Iterator<Item = &'a StateSummary> {
        std::iter::once(self.certain()).chain((!self.is_healthy).then_some(&self.contents.accepted))
    }

    /// The date before which it has every row of its shards, even if all disks of its group are old copies.
    ///
    /// A later leader may have replaced the tail, so only chosen entries count. Nor does anything count from an
    /// election after the last row onwards. Old copies that were started before they were collected hold one, which has
    /// today's date, and any reader of the change stream then advances their watermark.
    fn certain_before(self) -> Date {
        let SalvagedState { chosen, elections, rows, .. } = self.contents;
        let last_write = chosen.lineage.mark(chosen.applied).map(|mark| chosen.lineage.last_write(mark));
        let last_row = rows.iter().filter(|block| !block.is_tail).map(|block| block.span.last).max();
        let idle = elections.iter().filter(|(slot, before)| {
            // A group's first election has no date before it.
            let follows_rows = before.date > Date(0) && last_row.is_none_or(|last| last < before.timestamp);
            follows_rows || last_write.is_some_and(|mark| *slot >= mark.length)
        });
        idle.map(|(_, before)| before.date).fold(chosen.watermark.date.min(self.watermark.date), Date::min)
    }

    fn salvaged_shards(self) -> impl Iterator<Item = &'a SalvagedShard> {
        self.summaries().flat_map(|summary| &summary.shards)
    }
}

/// The date before which the sources have every row, however old their disks are. It only assumes that no group has
/// continued on old copies.
pub(super) fn certain_before(sources: &[SalvageSource<'_>]) -> Option<Date> {
    let backups = sources.iter().filter(|source| source.group.is_none());
    let backed_up = backups.map(|backup| backup.watermark.date).max().unwrap_or_default();
    let owners = sources.iter().filter(|source| source.group.is_some() && source.salvaged_shards().count() > 0);
    // The merge takes the keys of a healthy group from its replica, even if a backup is newer.
    let date = |source: &SalvageSource<'_>| {
        if source.is_healthy { source.certain_before() } else { source.certain_before().max(backed_up) }
    };
    owners.map(date).min()
}

/// The collected logs of a group, and what any collected disk has seen its voters acknowledge.
struct Electorate<'a> {
    logs: Vec<&'a ReplicaLog>,
    acknowledged: Vec<RememberedAck>,
}

impl Electorate<'_> {
    fn log_of(&self, voter: &Member) -> Option<&ReplicaLog> {
        self.logs.iter().copied().find(|log| log.node == voter.node && voter.is(log.incarnation))
    }

    /// Whether a voter's log has less than it has acknowledged, and damage does not explain that.
    ///
    /// An election believes such a record only as far as its holder's own log goes, so that a wrong one cannot block
    /// the group. Here a wrong one only makes the merge check more.
    fn is_old_copy(&self, voter: &Member) -> bool {
        let Some(log) = self.log_of(voter).filter(|log| !log.maybe_truncated) else { return false };
        let mut known = self.acknowledged.iter().filter(|ack| ack.replica == voter.replica);
        planted!(
            Bug::RecoverCountsOldCopy => false,
            else known.any(|ack| (log.accepted, log.reached) < (ack.ballot, ack.length))
        )
    }

    /// Whether the voters that survive would elect a replica with this log. It then has every chosen entry.
    fn elects(&self, best: &ReplicaLog, members: &Members) -> bool {
        let is_behind =
            |log: &ReplicaLog| (log.accepted, log.length) <= (best.accepted, best.length) || log.length <= best.chosen;
        let votes = members.voters.iter().filter(|voter| {
            // Neither an old copy nor a log that may be truncated can vote: it may lack entries that it has
            // acknowledged.
            !self.is_old_copy(voter) && self.log_of(voter).is_some_and(|own| !own.maybe_truncated && is_behind(own))
        });
        !members.voters.is_empty() && Quorum::new(members.voters.len()).is_quorum(votes.count())
    }
}

/// A collected replica with a state.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    salvage: usize,
    log: &'a ReplicaLog,
    contents: &'a SalvagedState,
}

impl<'a> Candidate<'a> {
    fn could_lead(self, electorate: &Electorate<'_>) -> bool {
        // During a change of members, the old voters may have chosen entries, too.
        let mut members = self.contents.chosen.members.iter().chain(&self.contents.accepted.members);
        self.contents.stopped.is_none()
            && self.contents.accepted.members.is_some()
            && members.all(|members| electorate.elects(self.log, members))
            && electorate.logs.iter().all(|other| other.chosen <= self.log.length)
    }

    /// Its chosen entries, without the elections at their end.
    fn last_write(self) -> Option<LogMark> {
        let StateSummary { lineage, applied, .. } = &self.contents.chosen;
        Some(lineage.last_write(lineage.mark(*applied)?))
    }

    fn has(self, mark: LogMark) -> bool {
        self.contents.accepted.lineage.has(self.contents.accepted.applied, mark)
    }

    /// Whether it has chosen other entries in the place of those of a mark.
    fn contradicts(self, mark: LogMark) -> bool {
        !self.has(mark) && self.contents.chosen.lineage.contradicts(self.contents.chosen.applied, mark)
    }

    /// The replica's watermark before the election at a slot; `None` if that is older than its snapshot.
    fn watermark_before(self, election: Slot) -> Option<Moment> {
        self.contents.elections.iter().find(|(slot, _)| *slot == election).map(|(_, mark)| *mark)
    }

    /// The replica's watermark at the point where its log diverged from the log with the `lost` entries, if that is
    /// known. A fork always begins with an election, because a group that was rolled back holds one before it writes
    /// again.
    fn watermark_at_fork(self, lost: LogMark) -> Option<Moment> {
        if !self.contradicts(lost) {
            return Some(self.contents.chosen.watermark);
        }
        let other = lost.leadership;
        let may_be_shared = |own: &Leadership| {
            *own == other || (own.slot < other.slot && own.ballot.round < other.ballot.round && own.date <= other.date)
        };
        self.watermark_before(self.contents.chosen.lineage.all().iter().find(|own| !may_be_shared(own))?.slot)
    }

    /// The watermark at the point where the logs of two collected replicas diverged.
    fn watermark_shared_with(self, other: Candidate<'a>) -> Option<Moment> {
        let first_of_its_own = |(one, other): (Candidate<'a>, Candidate<'a>)| {
            let theirs = other.contents.chosen.lineage.all();
            let since = theirs.first()?.slot;
            let own =
                one.contents.chosen.lineage.all().iter().find(|own| own.slot >= since && !theirs.contains(own))?;
            Some((own.slot, one.watermark_before(own.slot)))
        };
        // The logs diverge at the first election that only one of them has.
        let elections = [(self, other), (other, self)].into_iter().filter_map(first_of_its_own);
        let (_, watermark) = elections.min_by_key(|(slot, _)| *slot)?;
        watermark
    }

    /// The last watermark at which the log can have diverged, if only the moment of a lost row is known.
    fn watermark_below(self, lost: Moment) -> Option<Moment> {
        let SalvagedState { chosen, elections, .. } = self.contents;
        let marks = elections.iter().filter(|(slot, _)| *slot < chosen.applied).map(|(_, mark)| *mark);
        marks.chain([chosen.watermark]).rfind(|mark| mark.timestamp <= lost.timestamp)
    }

    fn source(self, is_healthy: bool) -> SalvageSource<'a> {
        let Candidate { salvage, log, contents } = self;
        SalvageSource {
            salvage,
            group: Some(log.group),
            is_healthy,
            rolled_back: false,
            watermark: if is_healthy { contents.accepted.watermark } else { contents.chosen.watermark },
            is_tail_chosen: is_healthy || contents.stopped.is_some_and(|slot| slot < log.chosen),
            contents,
        }
    }
}

/// The entries of a group that a node or a backup has seen chosen, and that no operator has dismissed.
fn chosen_marks(group: GroupId, salvages: &[Salvage], candidates: &[Candidate<'_>]) -> Vec<LogMark> {
    let seen = salvages.iter().flat_map(|salvage| &salvage.marks.seen).filter(|(of, _)| *of == group);
    let marks = seen.map(|(_, mark)| *mark).chain(candidates.iter().filter_map(|candidate| candidate.last_write()));
    let dismissed = salvages.iter().flat_map(|salvage| &salvage.marks.dismissed).filter(|(of, _)| *of == group);
    marks.filter(|mark| !dismissed.clone().any(|(_, other)| other.includes(*mark))).collect()
}

/// Chooses the replica that stands for a group. If its log has forked, and both branches have writes, each gets one.
fn choose<'a>(
    group: GroupId,
    salvages: &'a [Salvage],
    rollbacks: &[GroupRollback],
    bootstrap: Moment,
) -> (GroupPlan, Vec<SalvageSource<'a>>) {
    let mut logs = Vec::new();
    let mut candidates = Vec::new();
    for (salvage, Salvage { replica, contents, .. }) in salvages.iter().enumerate() {
        let Some(log) = replica.as_ref().filter(|log| log.group == group) else { continue };
        logs.push(log);
        candidates.extend(contents.as_ref().map(|contents| Candidate { salvage, log, contents }));
    }

    let acknowledged = salvages.iter().flat_map(|salvage| &salvage.marks.acknowledged);
    let acknowledged = acknowledged.filter(|(of, _)| *of == group).map(|(_, ack)| *ack).collect();
    let electorate = Electorate { logs, acknowledged };
    let marks = chosen_marks(group, salvages, &candidates);
    let lost_rows = rollbacks.iter().filter(|found| found.group == group).map(|found| found.lacks);
    let has_all =
        |candidate: Candidate<'_>| lost_rows.clone().next().is_none() && marks.iter().all(|mark| candidate.has(*mark));
    let has_forked = |candidate: Candidate<'_>| marks.iter().any(|mark| candidate.contradicts(*mark));
    // Without a majority, a higher ballot does not show that a log has what another replica knows to be chosen.
    candidates.sort_by_key(|candidate| {
        let Candidate { log, contents, .. } = candidate;
        let reach = contents.stopped.unwrap_or(log.length);
        let intact = (contents.stopped.is_some(), !contents.is_at_hole, contents.lost.is_empty());
        (!has_forked(*candidate), log.chosen.min(reach), log.accepted, reach, intact)
    });
    let electable = candidates.iter().filter(|other| other.could_lead(&electorate) && has_all(**other));
    let elected = electable.max_by_key(|other| (other.contents.lost.is_empty(), other.log.accepted, other.log.length));
    let nodes = electorate.logs.iter().map(|log| log.node).collect::<BTreeSet<_>>().into_iter().collect();
    // If no survivor could be elected, the last candidate in the order above has lost the least.
    let Some(&best) = elected.or(candidates.last()) else {
        return (GroupPlan { group, nodes, ..GroupPlan::default() }, Vec::new());
    };

    // A survivor that has the other branch of a fork becomes a second source.
    let is_lost = |mark: LogMark| marks.contains(&mark) && best.contradicts(mark);
    let rival = candidates.iter().copied().rfind(|other| other.last_write().is_some_and(is_lost));
    let mut sources = Vec::new();
    for candidate in std::iter::once(best).chain(rival) {
        let mut source = candidate.source(elected.is_some());
        source.rolled_back = !has_all(candidate) && (candidate.could_lead(&electorate) || has_forked(candidate));
        if source.rolled_back {
            // If the position of a fork is unknown, only the cluster's initial state is certain.
            for lost in marks.iter().copied().filter(|mark| !candidate.has(*mark)) {
                let rival = rival.filter(|rival| rival.has(lost) || best.has(lost));
                let fork =
                    rival.map_or_else(|| candidate.watermark_at_fork(lost), |rival| best.watermark_shared_with(rival));
                source.watermark = source.watermark.earliest(fork.unwrap_or(bootstrap));
            }
            for lost in lost_rows.clone() {
                source.watermark =
                    source.watermark.earliest(candidate.watermark_below(lost).unwrap_or(bootstrap)).earliest(lost);
            }
        }
        assert!(!(source.is_healthy && source.rolled_back), "a healthy group has all of its chosen entries");
        sources.push(source);
    }
    assert!(elected.is_none() || sources.len() == 1, "the log of a healthy group has not forked");

    let known_members = candidates.iter().flat_map(|candidate| &candidate.contents.chosen.members);
    let old_copies = known_members.flat_map(|members| &members.voters).filter(|voter| electorate.is_old_copy(voter));
    let plan = GroupPlan {
        group,
        nodes,
        voters: best.contents.accepted.members.as_ref().map_or(0, |members| members.voters.len()),
        chosen: Some(best.log.node),
        old_copies: old_copies.map(|voter| voter.node).collect::<BTreeSet<_>>().into_iter().collect(),
        is_healthy: elected.is_some(),
        rolled_back: sources[0].rolled_back,
        stopped: best.contents.stopped,
        watermark: sources.iter().map(|source| source.watermark).fold(sources[0].watermark, Moment::earliest),
        is_at_hole: best.contents.is_at_hole,
        lost: sources.iter().flat_map(|source| source.contents.lost.clone()).collect(),
    };
    (plan, sources)
}

/// The shards that the sources selected by `counts` do not have in full.
///
/// The incoming copy of a move only counts if the record of its commit survives, because after a cancelled move the
/// shard has continued elsewhere. It also counts only in a healthy group. Any other group may have the copy from an
/// earlier, failed handover, and its watermark says nothing about what the shard's owner has written since.
fn uncovered(
    layout: &Layout,
    sources: &[SalvageSource<'_>],
    counts: impl Fn(&SalvageSource<'_>) -> bool,
) -> Vec<ShardId> {
    let committed: BTreeSet<_> = sources.iter().flat_map(|source| &source.certain().departed).collect();
    let holdings: Vec<_> = sources
        .iter()
        .filter(|source| counts(source))
        .flat_map(|source| {
            source
                .salvaged_shards()
                .filter(|holding| holding.arrival.is_none_or(|id| source.is_healthy && committed.contains(&id)))
        })
        .collect();
    // A shard is only complete if every account that has left it is found at its new host.
    let moved_in: BTreeSet<_> = holdings.iter().flat_map(|holding| &holding.moved_in).collect();
    let complete = holdings.iter().filter(|holding| holding.moved_out.iter().all(|account| moved_in.contains(account)));
    let covered: BTreeSet<_> = complete.map(|holding| holding.shard).collect();
    (0..layout.shards() as u16).map(ShardId).filter(|shard| !covered.contains(shard)).collect()
}

/// The groups from which a state needs something that does not move with their shards, and since when. The home of a
/// swap may have answered its client already, and its record has the values that are still to be written.
fn needed_groups(summary: &StateSummary) -> impl Iterator<Item = (GroupId, Moment)> {
    let swaps = summary.attempts.iter().filter(|attempt| !attempt.before.is_empty());
    swaps.filter_map(|swap| Some((swap.attempt.home, swap.since?)))
}

/// Whether a backup has followed a group after that group was rolled back.
fn has_followed_fork(backup: &Salvage, source: &SalvageSource<'_>) -> bool {
    let StateSummary { lineage, applied, .. } = &source.contents.accepted;
    let is_after_fork = |mark: &LogMark| {
        let election = source.contents.elections.iter().find(|(slot, _)| *slot == mark.leadership.slot);
        election.map_or(source.watermark.date == Date(0), |(_, before)| before.timestamp >= source.watermark.timestamp)
    };
    let mut marks = backup.marks.seen.iter().filter(|(group, _)| source.rolled_back && source.group == Some(*group));
    marks.any(|(_, mark)| lineage.has(*applied, *mark) && is_after_fork(mark))
}

/// The plan for some salvages, and those of them that it uses.
pub(super) fn plan<'a>(
    origin: &StreamOrigin,
    salvages: &'a [Salvage],
    rollbacks: &[GroupRollback],
) -> (RecoveryPlan, Vec<SalvageSource<'a>>) {
    let restored = origin.ancestors.last().map(|(_, cut)| *cut);
    let bootstrap = Moment { timestamp: restored.unwrap_or_default(), date: Date(0) };
    let collected: BTreeSet<GroupId> = salvages.iter().filter_map(|salvage| Some(salvage.replica?.group)).collect();
    let mut groups = Vec::new();
    let mut sources = Vec::new();
    for group in collected {
        let (plan, chosen) = choose(group, salvages, rollbacks, bootstrap);
        groups.push(plan);
        sources.extend(chosen);
    }

    let damaged = uncovered(&origin.layout, &sources, |source| source.is_healthy);
    let missing = uncovered(&origin.layout, &sources, |_| true);
    assert!(missing.iter().all(|shard| damaged.binary_search(shard).is_ok()), "a missing shard has no healthy owner");

    // The cut is the earliest moment at which something may be lost. A source's watermark covers the shards of its
    // state, wherever they have moved since.
    let stale = sources
        .iter()
        .filter(|source| source.rolled_back || (!source.is_healthy && source.salvaged_shards().count() > 0));
    let watermarks = stale.clone().map(|source| source.watermark).chain((!missing.is_empty()).then(Moment::default));
    // A healthy group may still wait for another group, of which no source is left to answer.
    let healthy = sources.iter().filter(|source| source.is_healthy);
    let covered: BTreeSet<GroupId> = healthy.clone().chain(stale).filter_map(|source| source.group).collect();
    let needed = healthy.flat_map(|source| needed_groups(source.certain()));
    let unmet: Vec<_> = needed.filter(|(group, _)| !covered.contains(group)).collect();
    let awaited = unmet.iter().map(|(group, _)| *group).collect::<BTreeSet<_>>().into_iter().collect();
    let mut exact_until = watermarks.chain(unmet.iter().map(|(_, since)| *since)).reduce(Moment::earliest);

    // A backup has every row up to its end, so it can only move the cut forward.
    let mut ignores_backup = false;
    for (salvage, backup) in salvages.iter().enumerate().filter(|(_, salvage)| salvage.replica.is_none()) {
        let Some(contents) = &backup.contents else { continue };
        if sources.iter().any(|source| has_followed_fork(backup, source)) {
            ignores_backup = true;
            continue;
        }
        let watermark = contents.chosen.watermark;
        exact_until = exact_until.map(|cut| cut.latest(watermark));
        sources.push(SalvageSource {
            salvage,
            group: None,
            is_healthy: false,
            rolled_back: false,
            watermark,
            is_tail_chosen: true,
            contents,
        });
    }
    (RecoveryPlan { groups, damaged, missing, awaited, exact_until, ignores_backup }, sources)
}

/// Finds the source that owns an account or a key, among a subset of the sources.
pub(super) struct SourceOwners<'a> {
    layout: &'a Layout,
    shards: BTreeMap<ShardId, (usize, &'a SalvagedShard)>,
    moved_accounts: BTreeMap<AccountId, usize>,
}

impl<'a> SourceOwners<'a> {
    pub(super) fn new(
        layout: &'a Layout,
        sources: &[SalvageSource<'a>],
        counts: fn(&SalvageSource<'_>) -> bool,
    ) -> SourceOwners<'a> {
        let mut owners = SourceOwners { layout, shards: BTreeMap::new(), moved_accounts: BTreeMap::new() };
        for (index, source) in sources.iter().enumerate().filter(|(_, source)| counts(source)) {
            for holding in source.salvaged_shards().filter(|holding| holding.arrival.is_none()) {
                owners.shards.insert(holding.shard, (index, holding));
                owners.moved_accounts.extend(holding.moved_in.iter().map(|account| (*account, index)));
            }
        }
        owners
    }

    pub(super) fn of_shard(&self, shard: ShardId) -> Option<usize> {
        self.shards.get(&shard).map(|(source, _)| *source)
    }

    pub(super) fn of_subject(&self, subject: Subject<'_>) -> Option<usize> {
        match subject {
            Subject::Key(key) => self.of_shard(self.layout.shard_of_key(key)),
            Subject::Name(name) => self.of_subject(Subject::Account(self.layout.home_of(name))),
            Subject::Account(account) => self.moved_accounts.get(&account.anchor()).copied().or_else(|| {
                let (source, holding) = self.shards.get(&self.layout.shard_of(account)?)?;
                holding.moved_out.binary_search(&account.anchor()).is_err().then_some(*source)
            }),
        }
    }
}
