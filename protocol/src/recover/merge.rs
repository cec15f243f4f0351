//! Merges the rows of all salvages in the order of their timestamps.
//!
//! A block is only read when the merge reaches its first row. So memory grows with the accounts, the open holds and the keys of
//! one shard. Of the history, it keeps the ids of damaged shards since the last moment that is known exactly: all of them if a group
//! went back, or if a shard has no source.

use std::collections::{BTreeMap, BTreeSet};

use super::collect::{Block, RowBlock, Salvage};
use super::complete::{Draft, verdict};
use super::contest::{Claim, Contest, Place};
use super::keys::Keys;
use super::mend::Journal;
use super::plan::{Owners, Plan, Source, plan};
use crate::ids::{AccountId, ClusterId, GroupId, ShardId, TxnId};
use crate::ledger::salvage::Doubt;
use crate::message::changes::StreamOrigin;
use crate::message::command::{Bundle, Verdict};
use crate::message::txn::BundleVote;
use crate::model::{
    Account, Change, Changed, Decided, Fence, Key, Operation, Outcome, Posting, PostingKind, Sides, Subject,
    Transaction, Transfer, TxnName,
};
use crate::planted::{Bug, planted};
use crate::stream::ReplayError;
use crate::stream::chain::{FIRST, Part};
use crate::time::{Moment, Timestamp};
use crate::txn::bundle_verdicts;
use crate::wire::codec::from_slice;

/// Why salvages cannot be merged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum MergeError {
    /// There is no salvage with a state.
    #[error("nothing to merge: no collected replica has a state; collect a full replica, or add a backup")]
    Empty,
    /// They are of different clusters.
    #[error("the collected data is from two clusters, {0} and {1}; remove that of the wrong one")]
    Clusters(ClusterId, ClusterId),
    /// These ledgers have shortfalls of these sums, and no suspense account.
    #[error("lost changes leave shortfalls in {}; name a suspense account for each with --suspense LEDGER=ACCOUNT", sums(.0))]
    NoSuspense(Vec<(u32, u128)>),
    /// An account cannot be a suspense account.
    #[error("the suspense account {0} {1}; choose an unused number, or an open account of the ledger without rules")]
    Suspense(AccountId, &'static str),
    /// A salvage, by its index, was not made by a collector.
    #[error("the collected data is invalid; collect it again")]
    Invalid(usize),
    /// Rows of this group are unreadable, and no backup has all changes up to this timestamp.
    #[error("rows of {0} are lost, and no backup has them")]
    LostRows(GroupId, Timestamp),
    /// The rows contradict each other.
    #[error("the collected data contradicts itself: {0}")]
    Books(#[from] ReplayError),
    /// The merged history does not lead to an account of a healthy group.
    #[error("the merged history does not lead to the totals that account {0} has in its healthy group")]
    Differs(AccountId),
}

fn sums(ledgers: &[(u32, u128)]) -> String {
    Vec::from_iter(ledgers.iter().map(|(ledger, sum)| format!("ledger {ledger} ({sum})"))).join(", ")
}

/// Something that the recovery has decided.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Finding {
    /// When the transaction took effect; for an aborted one, when it was prepared.
    pub at: Moment,
    /// The transaction.
    pub txn: TxnId,
    /// Its name, if it has one and that is known.
    pub name: Option<TxnName>,
    /// The decision.
    pub what: Repair,
}

/// What the recovery has done with a transaction, or for it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Repair {
    /// It had committed, but not all of it was applied, or not all has survived.
    Completed,
    /// A survivor had accepted it, without knowing that it was chosen. It takes effect.
    Adopted,
    /// It was in a bundle that both groups had voted on, and gets this outcome.
    BundleEnded(Outcome),
    /// It was in doubt, and has no outcome. It may have been acknowledged, and can be sent again.
    Aborted,
    /// A survivor had accepted it, but it was not chosen, or might take the room of a certain change.
    Dropped,
    /// It has committed, but its record is lost, or a hold or an account that the record mentions.
    RecordRebuilt,
    /// It has committed, but a lost group had a share in it, and its operations are not known. Any of those that touched only
    /// that group are lost, and a retry does not make up for them.
    PartlyLost,
    /// It has committed, but its write of this key is lost. The key keeps its old value.
    KeyLost(Key),
    /// The creation of one of its accounts is lost. The new account has no rule, name or user data.
    AccountRecreated(AccountId),
    /// The reopening of one of its accounts is lost.
    AccountReopened(AccountId),
    /// The freeze of one of its accounts forbids it, because an unfreezing or its forcing is lost. It counts as forced, and the
    /// account stays frozen.
    FreezePassed(AccountId),
    /// It has closed a period, of which a transfer may be lost. The period is open again, and its kept totals are removed.
    ClosingDropped(Fence),
    /// The beginning of a hold that it ends is lost.
    HoldRecreated(TxnId),
    /// This hold has ended: it was adopted and had the id of one of its own, or it took its room and its end may be lost.
    HoldVoided(TxnId),
    /// Its funding is lost. This transfer with the suspense account comes right before it.
    Suspense(Transfer),
}

impl Repair {
    /// The name of the variant, in snake case.
    pub fn kind(&self) -> &'static str {
        match self {
            Repair::Completed => "completed",
            Repair::Adopted => "adopted",
            Repair::BundleEnded(_) => "bundle_ended",
            Repair::Aborted => "aborted",
            Repair::Dropped => "dropped",
            Repair::RecordRebuilt => "record_rebuilt",
            Repair::PartlyLost => "partly_lost",
            Repair::KeyLost(_) => "key_lost",
            Repair::AccountRecreated(_) => "account_recreated",
            Repair::AccountReopened(_) => "account_reopened",
            Repair::FreezePassed(_) => "freeze_passed",
            Repair::ClosingDropped(_) => "closing_dropped",
            Repair::HoldRecreated(_) => "hold_recreated",
            Repair::HoldVoided(_) => "hold_voided",
            Repair::Suspense(_) => "suspense",
        }
    }
}

/// An output of a merge.
#[derive(Clone, Debug, PartialEq)]
pub enum Merged {
    /// The next part of the backup.
    Part(Part),
    /// A line of the report.
    Finding(Finding),
}

/// What speaks for a row, the strongest first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Evidence {
    /// A chosen entry has written it.
    Chosen,
    /// It follows from both votes on a bundle.
    Votes,
    /// An entry has written it that may not be chosen.
    Tail,
}

/// One source's copy of a row.
struct Found {
    evidence: Evidence,
    source: usize,
    /// `None` for a row that follows from votes.
    block: Option<u64>,
    /// For a change of a key: whether the source's copy of the keys lacks it. Otherwise it only proves its transaction.
    is_write: bool,
    /// See [`RowBlock::repeat`].
    repeat: u32,
    row: Change,
}

/// Turns salvages into the parts of a backup. Only the backup's end can be restored with keys.
pub struct Merge<'a> {
    cluster: ClusterId,
    origin: &'a StreamOrigin,
    plan: Plan,
    sources: Vec<Source<'a>>,
    owners: Owners<'a>,
    contest: Contest,
    keys: Keys<'a>,
    journal: Journal,
    /// What the sources have prepared or just committed.
    doubts: BTreeMap<TxnId, Vec<(usize, &'a Doubt)>>,
    /// The ids that are in doubt and have no outcome so far.
    open: BTreeMap<TxnId, (Moment, Option<&'a TxnName>)>,
    /// The accounts that they touch.
    unsettled: BTreeSet<AccountId>,
    /// The rows that were read, and are not merged yet.
    pending: BTreeMap<Place, Vec<Found>>,
}

impl<'a> Merge<'a> {
    /// Plans the merge. `suspense` has the suspense account of each ledger; one that does not exist is created when it is needed.
    ///
    /// # Errors
    /// If the salvages are of different clusters, or none has a state; if a suspense account has an impossible number;
    /// if rows are lost that no backup has.
    pub fn new(salvages: &'a [Salvage], suspense: BTreeMap<u32, AccountId>) -> Result<Merge<'a>, MergeError> {
        Merge::after_going_back(salvages, suspense, &[])
    }

    /// The same if some groups were set back to copies of their disks. They are not healthy, so they get the sides that they have
    /// forgotten. No backup may be among the salvages: it has payments that these groups may have made again.
    ///
    /// # Errors
    /// As [`Merge::new`].
    pub fn after_going_back(
        salvages: &'a [Salvage],
        suspense: BTreeMap<u32, AccountId>,
        went_back: &[GroupId],
    ) -> Result<Merge<'a>, MergeError> {
        let usable = salvages.iter().position(|it| it.contents.is_some()).ok_or(MergeError::Empty)?;
        let (Salvage { cluster, origin, .. }, layout) = (&salvages[usable], &salvages[usable].origin.layout);
        if let Some(other) = salvages.iter().find(|it| it.cluster != *cluster) {
            return Err(MergeError::Clusters(*cluster, other.cluster));
        }
        if let Some(index) = salvages.iter().position(|it| it.origin != *origin || !it.is_possible()) {
            return Err(MergeError::Invalid(index));
        }
        let is_special = |id: AccountId| id.0 == 0 || id.is_name_home() || id.is_definition() || layout.is_reserved(id);
        if let Some(id) = suspense.values().find(|id| is_special(**id) || layout.shard_of(**id).is_none()) {
            return Err(MergeError::Suspense(*id, "is reserved, or outside the ranges of the layout"));
        }
        let (plan, sources) = plan(layout, salvages, went_back);
        let backups = sources.iter().filter(|it| it.group.is_none()).map(|it| it.certain().mark.timestamp);
        let lost = plan.groups.iter().flat_map(|it| it.lost.iter().map(|rows| (rows.to, it.group)));
        if let Some((to, group)) = lost.max().filter(|(to, _)| backups.max().is_none_or(|end| end <= *to)) {
            return Err(MergeError::LostRows(group, to));
        }
        let (owners, end) = (Owners::new(layout, &sources), end_of(&sources).timestamp);
        let (keys, journal) = (Keys::new(layout, &sources, &owners), Journal::new(origin, suspense, end));
        let (cluster, (contest, doubts, open, unsettled, pending)) = (*cluster, Default::default());
        Ok(Merge { cluster, origin, plan, sources, owners, contest, keys, journal, doubts, open, unsettled, pending })
    }

    /// What it will use, and what may be lost.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The origin of the backup. The backup must have a new cluster id: its history is not that of the old cluster, whose cursors
    /// are only valid while nothing is lost (hazard B15).
    pub fn origin(&self) -> StreamOrigin {
        let mut origin = self.origin.clone();
        let cut = self.plan.exact_until.unwrap_or(end_of(&self.sources)).timestamp.max(FIRST);
        origin.ancestors.iter_mut().for_each(|(_, earlier)| *earlier = cut.min(*earlier));
        origin.ancestors.push((self.cluster, cut));
        origin
    }

    /// Merges. `read` returns a block, given the index of its salvage and its number.
    ///
    /// # Errors
    /// Those of `read` and `out`, and any [`MergeError`]. The parts are then useless. [`MergeError::NoSuspense`] comes after all
    /// findings.
    pub fn run<E: From<MergeError>>(
        mut self,
        mut read: impl FnMut(usize, u64) -> Result<Block, E>,
        mut out: impl FnMut(Merged) -> Result<(), E>,
    ) -> Result<(), E> {
        self.note_doubts();
        self.end_bundles();
        let all =
            self.sources.iter().enumerate().flat_map(|(index, it)| it.contents.rows.iter().map(move |it| (index, *it)));
        let mut blocks = Vec::from_iter(all);
        blocks.sort_by_key(|(_, block)| block.span.0);
        self.hold_contest(&blocks, &mut read)?;
        self.count_turnover(&blocks, &mut read)?;
        for next in blocks.iter().map(Some).chain([None]) {
            while let Some(first) = self.pending.first_entry()
                && next.is_none_or(|(_, block)| first.key().0 < block.span.0)
            {
                let found = first.remove();
                self.settle(found)?;
                self.journal.ready.drain(..).try_for_each(&mut out)?;
            }
            let Some(&(source, block)) = next else { break };
            let evidence = self.evidence(source, &block);
            // The keys of a healthy group are taken after its tail, and those of any other before it.
            let is_write = block.is_tail && !self.sources[source].is_healthy;
            for row in self.rows(source, &block, &mut read)? {
                self.add(Found { evidence, source, block: Some(block.number), is_write, repeat: block.repeat, row });
            }
        }
        self.finish(&mut read, &mut out)
    }

    fn evidence(&self, source: usize, block: &RowBlock) -> Evidence {
        if block.is_tail && !self.sources[source].is_tail_chosen { Evidence::Tail } else { Evidence::Chosen }
    }

    fn rows<E: From<MergeError>>(
        &self,
        source: usize,
        RowBlock { number, span, .. }: &RowBlock,
        read: &mut impl FnMut(usize, u64) -> Result<Block, E>,
    ) -> Result<Vec<Change>, E> {
        let (salvage, span) = (self.sources[source].salvage, span.0.max(FIRST)..=span.1);
        match read(salvage, *number)? {
            Block::Rows(rows) if rows.iter().all(|row| span.contains(&row.at.timestamp)) => Ok(rows),
            _ => Err(MergeError::Invalid(salvage).into()),
        }
    }

    fn add(&mut self, found: Found) {
        self.pending.entry((found.row.at.timestamp, found.row.txn)).or_default().push(found);
    }

    fn note_doubts(&mut self) {
        for (index, source) in self.sources.iter().enumerate() {
            for doubt in source.stages().flat_map(|stage| &stage.doubts) {
                self.doubts.entry(doubt.txn).or_default().push((index, doubt));
                let Some(since) = doubt.since else { continue };
                self.open.insert(doubt.txn, (since, doubt.transaction.as_ref().and_then(Transaction::name)));
                self.contest.votes.entry((index, doubt.txn)).or_default().push((since.timestamp, doubt.digest));
            }
        }
    }

    /// Adds the rows of the bundles that have both votes. Their clients have their answers, and no group has a row (hazard B25).
    fn end_bundles(&mut self) {
        let mut votes = BTreeMap::<_, (&Bundle, [Option<(Evidence, usize, &BundleVote)>; 2])>::new();
        for (index, source) in self.sources.iter().enumerate() {
            let tail = if source.is_tail_chosen { Evidence::Votes } else { Evidence::Tail };
            for (stage, evidence) in source.stages().zip([Evidence::Votes, tail]) {
                for (bundle, vote) in &stage.bundles {
                    let (_, both) = votes.entry(bundle.id).or_insert((bundle, [None; 2]));
                    both[usize::from(source.group != Some(bundle.id.home))].get_or_insert((evidence, index, vote));
                }
            }
        }
        for (bundle, both) in votes.into_values() {
            let transfers: Vec<Transfer> = from_slice(&bundle.body).unwrap_or_default();
            for (_, source, vote) in both.into_iter().flatten() {
                for (index, transfer) in (0..).zip(&transfers) {
                    let (txn, vote_on) = (TxnId::from(transfer), (vote.at.timestamp, transfer.digest()));
                    self.contest.votes.entry((source, txn)).or_default().push(vote_on);
                    if vote.refused.binary_search_by_key(&index, |(index, _)| *index).is_err() {
                        self.open.insert(txn, (vote.at, None));
                    }
                }
            }
            let [Some(home), Some(target)] = planted!(Bug::RecoverAbortsBundles => [None; 2], else both) else {
                continue;
            };
            let (evidence, source) = (home.0, home.1).max((target.0, target.1));
            let (at, verdicts) =
                (home.2.at.latest(target.2.at), bundle_verdicts(bundle, &home.2.refused, &target.2.refused));
            let verdicts = BTreeMap::from_iter(verdicts);
            for (index, transfer) in (0..).zip(transfers) {
                let Some(what) = ended(transfer, verdicts.get(&index).copied().unwrap_or(Verdict::Commit)) else {
                    continue;
                };
                let row = Change { at, txn: TxnId::from(&transfer), by: bundle.by.of(index).user().cloned(), what };
                if self.origin.layout.shard_of(transfer.debit).is_some() {
                    self.add(Found { evidence, source, block: None, is_write: false, repeat: 0, row });
                }
            }
        }
    }

    /// Finds the certain rows that compete with uncertain ones. They may come later in the history.
    fn hold_contest<E: From<MergeError>>(
        &mut self,
        blocks: &[(usize, RowBlock)],
        read: &mut impl FnMut(usize, u64) -> Result<Block, E>,
    ) -> Result<(), E> {
        self.pending.values().flatten().for_each(|found| self.contest.enter(&found.row.what));
        let (certain, uncertain): (Vec<_>, Vec<_>) =
            blocks.iter().partition(|(source, block)| self.evidence(*source, block) == Evidence::Chosen);
        for &(source, block) in uncertain {
            self.rows(source, &block, read)?.iter().for_each(|row| self.contest.enter(&row.what));
        }
        // Each source has known the rows below its mark when it wrote its tail.
        let floor =
            self.sources.iter().map(|it| it.certain().mark.timestamp).min().filter(|_| !self.contest.is_empty());
        for &(source, block) in certain.into_iter().filter(|(_, it)| floor.is_some_and(|floor| it.span.1 >= floor)) {
            self.rows(source, &block, read)?.iter().for_each(|row| self.contest.award(row));
        }
        Ok(())
    }

    /// Adds up what each account gets from the first loss on.
    fn count_turnover<E: From<MergeError>>(
        &mut self,
        blocks: &[(usize, RowBlock)],
        read: &mut impl FnMut(usize, u64) -> Result<Block, E>,
    ) -> Result<(), E> {
        let Some(Moment { timestamp: since, .. }) = self.plan.exact_until else { return Ok(()) };
        for (source, block) in blocks.iter().filter(|(_, block)| block.span.1 >= since) {
            let rows = self.rows(*source, block, read)?;
            rows.iter()
                .filter(|row| row.at.timestamp >= since)
                .for_each(|row| self.journal.turnover.add_row(&row.what));
        }
        self.pending.values().flatten().for_each(|found| self.journal.turnover.add_row(&found.row.what));
        let actions = self.doubts.values().flatten().flat_map(|(_, doubt)| &doubt.transaction);
        actions.flat_map(|it| &it.operations).for_each(|operation| self.journal.turnover.add_operation(operation));
        Ok(())
    }

    /// Merges the rows of one transaction.
    fn settle(&mut self, mut found: Vec<Found>) -> Result<(), MergeError> {
        // The first source gives the rows that have no identity, so one that may lack some comes last.
        found.sort_by_key(|it| (it.evidence, !self.sources[it.source].contents.lost.is_empty(), it.source, it.block));
        let (evidence, Change { at, txn, .. }) = (found[0].evidence, &found[0].row);
        let (at, txn) = (*at, *txn);
        if found.iter().any(|it| it.evidence != evidence) {
            // A tail that was not chosen may have given the same id another outcome at the same timestamp.
            let of =
                |is: &dyn Fn(&Found) -> bool| verdict(txn, found.iter().filter(|it| is(it)).map(|it| &it.row.what));
            let both = of(&|it| it.evidence == evidence).zip(of(&|it| it.evidence != evidence));
            if both.is_some_and(|(stronger, weaker)| stronger != weaker) {
                found.retain(|it| it.evidence == evidence);
            }
        }
        let tails = found.iter().filter(|it| it.evidence == Evidence::Tail);
        let is_forked = tails.clone().any(|it| self.contest.forked.contains(&it.source));
        // A vote may be chosen although its bundle has come to nothing.
        let writers = Vec::from_iter(tails.filter(|it| it.block.is_some()).map(|it| it.source));
        let has_home = self.owners.of(Subject::Account(txn.first)).is_some()
            || found.iter().any(|it| !self.sources[it.source].is_healthy);
        let mut draft = Draft::join(at, txn, found.into_iter().map(|it| (it.source, it.is_write, it.repeat, it.row)));
        let mut doubts = self.doubts.get(&txn).cloned().unwrap_or_default();
        doubts.retain(|(_, doubt)| draft.commits(doubt));
        // Rows without an outcome may fit several contents, but an id commits only one.
        let digest = doubts.first().map(|(_, doubt)| doubt.digest);
        doubts.retain(|(_, doubt)| Some(doubt.digest) == digest);
        if planted!(Bug::RecoverPresumesAbort => doubts.iter().any(|(_, it)| it.since.is_some()), else false) {
            return Ok(());
        }
        let action = doubts.iter().find_map(|(_, doubt)| doubt.transaction.as_ref());
        draft.add_outcome(digest);
        let (name, loss) = self.complete(&mut draft, action, has_home);
        let is_unsafe = || is_forked || self.is_complete_at(at) || self.journal.is_tight(&draft);
        let is_refuted = || (evidence == Evidence::Tail && is_unsafe()) || !self.admits(&draft, action);
        if evidence != Evidence::Chosen && planted!(Bug::RecoverTrustsTail => false, else is_refuted()) {
            self.contest.forked.extend(writers);
            self.journal.report(&draft, name.as_ref(), Repair::Dropped);
            return Ok(());
        }
        let mut findings = Vec::from_iter(match evidence {
            Evidence::Tail => Some(Repair::Adopted),
            Evidence::Votes => draft.verdict().map(|(outcome, _)| Repair::BundleEnded(outcome)),
            Evidence::Chosen if draft.is_completed || doubts.iter().any(|(_, it)| it.since.is_some()) => {
                Some(Repair::Completed)
            }
            Evidence::Chosen => None,
        });
        findings.extend(loss.into_iter().chain(self.drop_closings(&mut draft)));
        findings.extend(action.into_iter().flat_map(|it| self.lost_keys(&draft, it, &doubts)).map(Repair::KeyLost));
        self.write_keys(&mut draft, &doubts, &mut findings);
        self.note_outcomes(&mut draft, evidence, !doubts.is_empty());
        findings.into_iter().for_each(|what| self.journal.report(&draft, name.as_ref(), what));
        self.journal.append(&mut draft, name.as_ref(), &|id| self.owners.of(Subject::Account(id)).is_none())
    }

    /// Whether the certain rows include all rows of a moment.
    fn is_complete_at(&self, at: Moment) -> bool {
        let mut backups = self.sources.iter().filter(|it| it.group.is_none());
        self.plan.exact_until.is_none_or(|exact| at.timestamp < exact.timestamp)
            || backups.any(|it| at.timestamp < it.certain().mark.timestamp)
    }

    /// Takes out the closings whose periods may lack a lost transfer, because they would claim to be final (hazard R12).
    fn drop_closings(&self, draft: &mut Draft) -> Vec<Repair> {
        let closings = || draft.rows.iter().filter_map(Changed::updated).filter(|it| it.account.is_definition());
        if closings().next().is_none() || self.is_complete_at(draft.at) {
            return Vec::new();
        }
        let fences = closings().map(|it| Fence { ledger: it.ledger, before: it.after.closed_before });
        let is_new = |it: &Fence| it.before > self.journal.books.closed_before(it.ledger);
        let findings = fences.filter(is_new).map(Repair::ClosingDropped).collect();
        draft.rows.retain(|row| row.updated().is_none_or(|it| !it.account.is_definition()));
        findings
    }

    /// Whether an uncertain transaction agrees with the history.
    fn admits(&self, draft: &Draft, action: Option<&Transaction>) -> bool {
        self.contest.admits(draft, action, &self.owners)
            && !draft.decided().any(|id| self.journal.decided.contains(&id))
            && self.journal.fits(draft)
    }

    /// Derives the missing rows. Returns the transaction's name, and what could not be derived. `has_home` if the group of its id
    /// has left its rows.
    fn complete(
        &self,
        draft: &mut Draft,
        action: Option<&Transaction>,
        has_home: bool,
    ) -> (Option<TxnName>, Option<Repair>) {
        let books = &self.journal.books;
        let may_lack_rows = self.plan.exact_until.is_some_and(|exact| draft.at.timestamp >= exact.timestamp);
        let record = draft.outcome().and_then(|it| it.decoded());
        let is_whole = match (action, &record) {
            (Some(it), _) => {
                draft.execute(&Vec::from_iter((0..).zip(it.operations.iter().cloned())), &it.labels, books)
            }
            (None, Some(it)) if may_lack_rows && it.decision.outcome == Outcome::Committed => {
                planted!(Bug::RecoverIgnoresRecords => true, else draft.execute(&it.operations, &it.labels, books))
            }
            (None, _) => true,
        };
        draft.add_sides(books);
        let is_unknown = may_lack_rows && action.is_none() && record.is_none() && draft.may_have_operations();
        let loss = match draft.add_record(action) || !is_whole {
            true => Some(Repair::RecordRebuilt),
            false => (is_unknown && (draft.is_completed || !has_home)).then_some(Repair::PartlyLost),
        };
        (record.map(|it| it.name).or(action.and_then(Transaction::name).cloned()), loss)
    }

    /// The keys that a transaction writes in groups whose survivors have not even prepared it.
    fn lost_keys(&self, draft: &Draft, action: &Transaction, doubts: &[(usize, &Doubt)]) -> BTreeSet<Key> {
        let subjects = action.operations.iter().filter(|it| it.writes()).flat_map(Operation::subjects).flatten();
        let keys = subjects.filter_map(|it| if let Subject::Key(key) = it { Some(key) } else { None });
        let prepared =
            doubts.iter().filter(|(_, it)| it.since.is_some()).flat_map(|(_, it)| it.writes.iter().chain(&it.before));
        let known = BTreeSet::from_iter(prepared.map(|(key, _)| key).chain(&draft.written));
        keys.filter(|key| !known.contains(key) && self.keys.is_older(key, draft.at.timestamp)).cloned().collect()
    }

    fn write_keys(&mut self, draft: &mut Draft, doubts: &[(usize, &Doubt)], findings: &mut Vec<Repair>) {
        let at = draft.at.timestamp;
        // A stale survivor may hold an earlier attempt, with older values.
        let last = doubts.iter().map(|(_, doubt)| doubt.attempt).max();
        let current = doubts.iter().filter(|(_, doubt)| Some(doubt.attempt) == last);
        let before = BTreeMap::from_iter(current.flat_map(|(_, doubt)| &doubt.before).map(|(key, it)| (key, it)));
        for &(source, doubt) in doubts.iter().filter(|(_, doubt)| doubt.since.is_some()) {
            doubt.writes.iter().for_each(|write| self.keys.write(source, at, write.clone()));
            for operation in doubt.transaction.iter().flat_map(|it| &it.operations) {
                let Operation::Swap(swap) = operation else { continue };
                for (key, other) in [(&swap.left, &swap.right), (&swap.right, &swap.left)] {
                    let is_written = draft.keys.iter().any(|(_, (written, _))| written == key);
                    if is_written || doubt.before.iter().all(|(own, _)| own != key) || !self.keys.lacks(source, at, key)
                    {
                        continue;
                    }
                    let lost = Repair::KeyLost(key.clone());
                    match before.get(other) {
                        Some(value) => self.keys.write(source, at, (key.clone(), (*value).clone())),
                        None if !findings.contains(&lost) => findings.push(lost),
                        None => {}
                    }
                }
            }
        }
        draft.keys.drain(..).for_each(|(source, write)| self.keys.write(source, at, write));
    }

    /// Records that the ids of a transaction have their outcomes.
    fn note_outcomes(&mut self, draft: &mut Draft, evidence: Evidence, was_in_doubt: bool) {
        let (place, txn) = (draft.place(), draft.txn);
        // An adopted change may have taken the id of an operation that only the transaction's action reveals.
        draft.rows.retain(
            |row| !matches!(row, Changed::Outcome(it) if it.id != txn && self.contest.is_lost(Claim::Id(it.id), place)),
        );
        if was_in_doubt || self.open.contains_key(&txn) {
            self.unsettled
                .extend(draft.rows.iter().filter_map(Changed::sided).flat_map(|(it, _)| [it.debit, it.credit]));
            self.unsettled.extend(draft.rows.iter().filter_map(Changed::updated).map(|it| it.account));
        }
        let may_be_lost = self.plan.exact_until.is_some_and(|exact| place.0 >= exact.timestamp);
        for id in draft.decided() {
            self.open.remove(&id);
            if may_be_lost && self.owners.of(Subject::Account(id.first)).is_none() {
                self.journal.decided.insert(id);
            }
        }
        for what in draft.rows.iter().filter(|_| evidence != Evidence::Chosen) {
            self.contest.award(&Change { at: draft.at, txn, by: None, what: what.clone() });
        }
    }

    /// Reports what stays in doubt, checks the result, and adds the keys.
    fn finish<E: From<MergeError>>(
        mut self,
        read: &mut impl FnMut(usize, u64) -> Result<Block, E>,
        out: &mut impl FnMut(Merged) -> Result<(), E>,
    ) -> Result<(), E> {
        for (txn, (at, name)) in std::mem::take(&mut self.open) {
            out(Merged::Finding(Finding { at, txn, name: name.cloned(), what: Repair::Aborted }))?;
        }
        if !self.journal.lacking.is_empty() {
            return Err(MergeError::NoSuspense(self.journal.lacking.into_iter().collect()).into());
        }
        for source in self.sources.iter().filter(|it| it.is_healthy) {
            for number in &source.contents.accounts {
                let Block::Accounts(accounts) = read(source.salvage, *number)? else {
                    return Err(MergeError::Invalid(source.salvage).into());
                };
                accounts.iter().try_for_each(|live| self.compare(live))?;
            }
        }
        let (end, last) = (end_of(&self.sources), self.journal.last);
        let until = end.timestamp.max(last.next());
        self.journal.end_part(until, end.date);
        self.journal.ready.drain(..).try_for_each(&mut *out)?;
        for shard in (0..self.origin.layout.shards() as u16).map(ShardId) {
            let (base, mut keys) = (self.keys.bases.get(&shard).copied(), BTreeMap::new());
            for (source, number) in base.iter().flat_map(|it| it.copy.blocks.iter().map(|number| (it.source, *number)))
            {
                let salvage = self.sources[source].salvage;
                let Block::Keys(rows) = read(salvage, number)? else { return Err(MergeError::Invalid(salvage).into()) };
                keys.extend(rows);
            }
            let mut pages = self.keys.scan(shard, keys, &self.journal.books, Timestamp(until.0 - 1)).into_iter();
            pages.try_for_each(|page| out(Merged::Part(Part::Keys(page))))?;
        }
        Ok(())
    }

    /// Checks the result against the live state of a healthy group, which does not depend on any row.
    fn compare(&self, live: &Account) -> Result<(), MergeError> {
        let totals = |it: &Account| [it.debits_posted, it.credits_posted, it.debits_pending, it.credits_pending];
        let terms = |it: &Account| (it.terms.overdraft_limit, it.terms.frozen);
        let may_differ = self.unsettled.contains(&live.id) || self.journal.suspense.get(&live.ledger) == Some(&live.id);
        let agrees = |merged: &Account| match may_differ {
            true => merged.debits_posted >= live.debits_posted && merged.credits_posted >= live.credits_posted,
            false => totals(merged) == totals(live) && terms(merged) == terms(live),
        };
        if self.journal.books.account(live.id).is_some_and(agrees) { Ok(()) } else { Err(MergeError::Differs(live.id)) }
    }
}

/// A moment after all rows and votes of the sources.
fn end_of(sources: &[Source<'_>]) -> Moment {
    let stages = sources.iter().flat_map(|it| it.stages());
    stages.fold(Moment { timestamp: FIRST, ..Moment::default() }, |end, stage| end.latest(stage.next))
}

/// The row that the end of its bundle gives a transfer.
fn ended(transfer: Transfer, verdict: Verdict) -> Option<Changed> {
    let outcome = verdict.outcome().filter(|_| verdict.is_final())?;
    Some(match verdict.rejection() {
        None => Changed::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone }),
        Some(rejection) => {
            let (id, digest) = (TxnId::from(&transfer), Some(transfer.digest()));
            Changed::Outcome(Box::new(Decided { id, outcome, digest, blame: rejection.blame, record: None }))
        }
    })
}
