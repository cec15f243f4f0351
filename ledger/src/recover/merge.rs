//! Goes through the transactions of all salvages in the order of their timestamps, and keeps each one or leaves it out.
//!
//! The *cut* is the timestamp below which nothing is lost. A *draft* is a transaction reassembled from its surviving
//! rows, and the *books* are the accounts and holds that result from the transactions kept so far.
//!
//! A block is only read when the merge reaches its first row. So memory grows with the accounts, the open holds, the
//! recent changes of keys, and the ids that damaged shards have decided since the first loss.
//!
//! # Invariants
//!
//! - The output is in timestamp order, and no timestamp is split over two parts.
//! - A transaction is kept with all of its effects, or with none.
//! - Every prefix of the result obeys the accounts' rules, and no id has two outcomes.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, ClusterId, GroupId, ShardId, TxnId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{
    Account, AccountName, Change, ChangeContent, Flags, Key, KeyEntry, KeyParts, Label, Outcome, OutcomeChange,
    PendingState, PeriodFence, Record, Subject, Transaction, Transition,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Moment, Timestamp};

use super::collect::{RowBlock, Salvage, SalvageBlock};
use super::draft::{DraftTransaction, RowCopy, RowProof, RowSource, contradict, transition_of};
use super::evidence::{Evidence, FoundAttempt};
use super::finding::{NamedAccount, OmissionCause, OmittedTransaction, RecoveryFinding};
use super::keys::{BaseCopy, KeyRecovery, scan};
use super::plan::{GroupRollback, RecoveryPlan, SalvageSource, SourceOwners, certain_before, plan};
use crate::backup::chain::{BackupPart, ChangeBatch, FIRST_TIMESTAMP};
use crate::backup::{Replay, ReplayError};
use crate::history::footprint::name_hash;

/// The size of a part's rows in memory, in bytes.
const PART_BYTES: usize = 4 << 20;

/// Why salvages cannot be merged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum MergeError {
    #[error("nothing to merge: no collected replica has a state; collect a full replica, or add a backup")]
    Empty,
    /// The salvages come from different clusters.
    #[error("the collected data is from two clusters, {0} and {1}; remove that of the wrong one")]
    MixedClusters(ClusterId, ClusterId),
    /// A salvage, by its index, was not made by a collector.
    #[error("the collected data is invalid; collect it again")]
    Invalid(usize),
    /// Rows of this group are unreadable, and no backup has all changes up to this timestamp.
    #[error("rows of {0} are lost, and no backup has them")]
    LostRows(GroupId, Timestamp),
    /// Only the rows show that a group is not healthy. Merge again, and pass this to [`Merge::new`].
    #[error("{} lacks its part of a committed transaction", .0.group)]
    RolledBack(GroupRollback),
    /// The rows below the cut contradict each other.
    #[error("the collected data contradicts itself: {0}")]
    Books(#[from] ReplayError),
    #[error("the merged history does not lead to the totals that account {0} has in its healthy group")]
    TotalsDiffer(AccountId),
}

#[derive(Clone, Debug, PartialEq)]
pub enum MergeOutput {
    Part(BackupPart),
    Finding(RecoveryFinding),
}

/// The dates before which a merge has kept every transaction. Clients must resend the later ones.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ResendDates {
    /// Holds however old the collected disks are.
    pub safe: Date,
    /// Holds if each disk has its node's last state, which none can prove; `None` if everything is kept then. It is
    /// earlier than the date of the cut if a group's clock was behind.
    pub if_current: Option<Date>,
}

/// Turns salvages into the parts of a backup. Only the backup's end can be restored with keys.
pub struct Merge<'a> {
    cluster: ClusterId,
    origin: &'a StreamOrigin,
    plan: RecoveryPlan,
    /// Every transaction below this timestamp is kept.
    cut: Timestamp,
    sources: Vec<SalvageSource<'a>>,
    /// The owners of shards among the healthy sources.
    owners: SourceOwners<'a>,
    /// The owners among the sources that were rolled back.
    rolled_back_owners: SourceOwners<'a>,
    evidence: Evidence<'a>,
    keys: KeyRecovery<'a>,
    books: Replay,
    progress: MergeProgress,
    output: PartBuilder,
}

/// What a merge remembers of the transactions so far, besides the books and the keys.
#[derive(Default)]
struct MergeProgress {
    /// The hashes of the names that transactions after the cut require, each with whether it has committed.
    required_names: BTreeMap<u64, bool>,
    /// The ids of the slots that reversals after the cut have found taken.
    required_slots: BTreeSet<TxnId>,
    /// The ids with an outcome, as far as a later transaction may need or repeat them.
    decided: BTreeSet<TxnId>,
    /// The ids that are in doubt, or only have an unproven outcome that is left out. A later transaction may still
    /// decide them.
    undecided: BTreeMap<TxnId, OmittedTransaction>,
    /// The earliest date of a decided transaction that is left out.
    first_left_out: Option<Date>,
    left_out_accounts: BTreeSet<AccountId>,
    /// Whether a transaction that is left out may have closed a closed account, or opened an open one. That leaves no
    /// row, so the account is unknown.
    has_left_out_unchanged: bool,
    /// The accounts of kept transactions that their groups still had in doubt.
    completed_accounts: BTreeSet<AccountId>,
    account_names: BTreeMap<AccountId, AccountName>,
    /// The accounts and keys in which a resubmitted request may find a different state than it did the first time.
    reordered_accounts: BTreeSet<AccountId>,
    reordered_keys: BTreeSet<Key>,
}

impl MergeProgress {
    fn named(&self, account: AccountId) -> NamedAccount {
        (account, self.account_names.get(&account).cloned())
    }
}

/// Divides the kept rows into parts.
#[derive(Default)]
struct PartBuilder {
    rows: Vec<Change>,
    bytes: usize,
    last: Timestamp,
    ready: Vec<MergeOutput>,
}

impl PartBuilder {
    fn add(&mut self, at: Timestamp, rows: Vec<Change>) {
        assert!(at >= self.last, "transactions are merged in timestamp order");
        if self.bytes >= PART_BYTES && at > self.last {
            self.end_part(at, Date(0));
        }
        self.bytes += rows.iter().map(Change::bytes).sum::<usize>();
        self.rows.extend(rows);
        self.last = at;
    }

    /// The changes of keys are not among the rows, so every part has a gap in them, and the backup ends with a scan.
    fn end_part(&mut self, until: Timestamp, complete: Date) {
        let rows = std::mem::take(&mut self.rows);
        let trimmed = Some(Timestamp(until.0 - 1));
        let batch = ChangeBatch { until, complete, trimmed, rows, lost: KeyParts::default() };
        self.ready.push(MergeOutput::Part(BackupPart::Changes(batch)));
        self.bytes = 0;
    }
}

impl<'a> Merge<'a> {
    /// Plans the merge. `rollbacks` lists what earlier runs on the same salvages have [found](MergeError::RolledBack).
    ///
    /// # Errors
    /// If the salvages are of different clusters, or none has a state; if rows are lost that no backup has.
    pub fn new(salvages: &'a [Salvage], rollbacks: &[GroupRollback]) -> Result<Merge<'a>, MergeError> {
        let usable = salvages.iter().find(|salvage| salvage.contents.is_some());
        let Salvage { cluster, origin, .. } = usable.ok_or(MergeError::Empty)?;
        for (index, salvage) in salvages.iter().enumerate() {
            if salvage.cluster != *cluster {
                return Err(MergeError::MixedClusters(*cluster, salvage.cluster));
            }
            if salvage.origin != *origin || !salvage.is_well_formed() {
                return Err(MergeError::Invalid(index));
            }
        }

        let (plan, sources) = plan(origin, salvages, rollbacks);
        // Unreadable rows are only tolerable if a backup reaches beyond the newest of them.
        let lost = plan.groups.iter().flat_map(|group| group.lost.iter().map(|rows| (rows.to, group.group)));
        if let Some((to, group)) = lost.max().filter(|(to, _)| *to >= end_of_backup(&sources)) {
            return Err(MergeError::LostRows(group, to));
        }

        let cut = plan.exact_until.map_or(Timestamp(u64::MAX), |cut| cut.timestamp.max(FIRST_TIMESTAMP));
        let owners = SourceOwners::new(&origin.layout, &sources, |source| source.is_healthy);
        Ok(Merge {
            cluster: *cluster,
            origin,
            plan,
            cut,
            evidence: Evidence::new(&sources),
            keys: KeyRecovery::new(&origin.layout, &sources, &owners, cut),
            books: Replay::new(origin),
            progress: MergeProgress { undecided: in_doubt(&sources), ..MergeProgress::default() },
            output: PartBuilder::default(),
            rolled_back_owners: SourceOwners::new(&origin.layout, &sources, |source| source.rolled_back),
            sources,
            owners,
        })
    }

    /// The sources that the merge will use, and what may be lost.
    pub fn plan(&self) -> &RecoveryPlan {
        &self.plan
    }

    /// The origin of the backup. The backup must have a new cluster id: its history is not that of the old cluster,
    /// whose cursors are only valid below the cut.
    pub fn origin(&self) -> StreamOrigin {
        let mut origin = self.origin.clone();
        // A cursor beyond a healthy group's watermark may have seen rows that its disks lack, if they are old copies.
        let healthy = self.sources.iter().filter(|source| source.is_healthy && !source.certain().shards.is_empty());
        let cut = healthy
            .map(|source| source.watermark.timestamp.max(FIRST_TIMESTAMP))
            .fold(self.cut.min(self.end().timestamp), Timestamp::min);
        for (_, earlier) in &mut origin.ancestors {
            *earlier = cut.min(*earlier);
        }
        origin.ancestors.push((self.cluster, cut));
        origin
    }

    /// A moment after all rows and votes of the sources.
    fn end(&self) -> Moment {
        let summaries = self.sources.iter().flat_map(|source| source.summaries());
        summaries
            .fold(Moment { timestamp: FIRST_TIMESTAMP, ..Moment::default() }, |end, summary| end.latest(summary.next))
    }

    /// Merges. `read` returns a block, given the index of its salvage and its number.
    ///
    /// # Errors
    /// Those of `read` and `out`, and any [`MergeError`]. The outputs are then useless.
    pub fn run<E: From<MergeError>>(
        mut self,
        mut read: impl FnMut(usize, u64) -> Result<SalvageBlock, E>,
        mut out: impl FnMut(MergeOutput) -> Result<(), E>,
    ) -> Result<ResendDates, E> {
        let mut blocks = Vec::new();
        for (index, source) in self.sources.iter().enumerate() {
            blocks.extend(source.contents.rows.iter().map(|block| (index, *block)));
        }

        // First pass: find the conflicts and dependencies of recent rows, reading the unproven rows first.
        // Each source knew the rows below its watermark when it wrote its tail, so those rows conflict with nothing.
        let floor = self.sources.iter().map(|source| source.watermark.timestamp).fold(self.cut, Timestamp::min);
        blocks.sort_by_key(|(source, block)| self.proof(*source, block) == RowProof::Chosen);
        for (source, block) in blocks.iter().filter(|(_, block)| block.span.last >= floor) {
            let found = self.read_rows(*source, block, &mut read)?;
            self.look_ahead(&found);
        }

        // Second pass: decide the transactions in timestamp order. Blocks are read in the order of their lowest
        // timestamps, so a transaction that is older than the next block has all of its surviving rows.
        blocks.sort_by_key(|(_, block)| block.span.first);
        let mut waiting = BTreeMap::<(Timestamp, TxnId), Vec<RowCopy>>::new();
        let mut rows = Vec::<RowCopy>::new();
        for next in blocks.iter().map(Some).chain([None]) {
            for found in rows {
                waiting.entry((found.row.change.at.timestamp, found.row.change.txn)).or_default().push(found);
            }
            while let Some(first) = waiting.first_entry()
                && let (timestamp, _) = *first.key()
                && next.is_none_or(|(_, block)| timestamp < block.span.first)
            {
                self.decide(first.remove())?;
                self.output.ready.drain(..).try_for_each(&mut out)?;
            }
            let Some((source, block)) = next else { break };
            rows = self.read_rows(*source, block, &mut read)?;
        }
        assert!(waiting.is_empty(), "every transaction is kept or left out");

        self.compare_accounts(&mut read)?;
        self.finish(&mut read, &mut out)?;
        // A backup does not show for certain that it has what a group has forgotten.
        let forks = self.sources.iter().filter(|source| source.rolled_back).map(|source| source.watermark.date);
        let if_current =
            self.plan.exact_until.map(|cut| forks.chain(self.progress.first_left_out).fold(cut.date, Date::min));
        let possible_loss =
            planted!(Bug::RecoverClaimsNoLoss => Some(Date(u64::MAX)), else certain_before(&self.sources));
        let safe =
            [if_current, self.progress.first_left_out, possible_loss].into_iter().flatten().min().unwrap_or_default();
        Ok(ResendDates { safe, if_current })
    }

    fn proof(&self, source: usize, block: &RowBlock) -> RowProof {
        if block.is_tail && !self.sources[source].is_tail_chosen { RowProof::Accepted } else { RowProof::Chosen }
    }

    fn read_rows<E: From<MergeError>>(
        &self,
        source: usize,
        block: &RowBlock,
        read: &mut impl FnMut(usize, u64) -> Result<SalvageBlock, E>,
    ) -> Result<Vec<RowCopy>, E> {
        let salvage = self.sources[source].salvage;
        let span = block.span.first.max(FIRST_TIMESTAMP)..=block.span.last;
        let proof = self.proof(source, block);
        let origin = RowSource { source, is_tail: block.is_tail };
        match read(salvage, block.number)? {
            SalvageBlock::Rows(rows) if rows.iter().all(|row| span.contains(&row.change.at.timestamp)) => {
                Ok(rows.into_iter().map(|row| RowCopy { proof, origin, row }).collect())
            }
            _ => Err(MergeError::Invalid(salvage).into()),
        }
    }

    /// Notes what late rows compete for, and what they require of earlier ones, so that the merge need not remember
    /// every id.
    fn look_ahead(&mut self, rows: &[RowCopy]) {
        for RowCopy { proof, row, .. } in rows {
            self.evidence.record(*proof, &row.change);
            let required = row.footprint.as_ref().and_then(|footprint| footprint.required.all()).unwrap_or_default();
            self.progress.required_names.extend(required.iter().map(|name| (*name, false)));
            // A reversal always requires its payment.
            if let ChangeContent::Outcome(decided) = &row.change.what
                && !required.is_empty()
            {
                let records = decided.decode_record().into_iter().chain(self.evidence.prepared_records(decided.id));
                self.progress.required_slots.extend(records.flat_map(|record| record.earlier_reversals()));
            }
        }
    }

    /// Keeps the transaction of these rows, or leaves it out.
    fn decide(&mut self, mut copies: Vec<RowCopy>) -> Result<(), MergeError> {
        copies.sort_by_key(|copy| copy.proof);
        // A tail that was not chosen may have given the same id another outcome at the same timestamp.
        let strongest = copies.partition_point(|other| other.proof == copies[0].proof);
        if contradict(&copies[..strongest], &copies[strongest..])
            && let Some(rival) = DraftTransaction::join(copies.split_off(strongest))
        {
            self.evidence.refute_tails(&rival);
            self.keys.leave_out(&rival);
        }

        let Some(mut draft) = DraftTransaction::join(copies) else { return Ok(()) };
        let attempts = self.evidence.attempts_of(&draft);
        if planted!(Bug::RecoverPresumesAbort) && attempts.iter().any(|found| found.attempt.since.is_some()) {
            return Ok(());
        }
        for row in &draft.rows {
            if let Some(Transition::Created((new, Some(Label::Account { name, .. })))) = transition_of(row) {
                self.progress.account_names.insert(new.id, name.clone());
            }
        }

        // First establish that the transaction happened at all.
        if draft.proof == RowProof::Chosen {
            self.check_owners(&draft)?;
        }
        let transaction = attempts.iter().find_map(|found| found.attempt.transaction.as_ref());
        if self.is_refuted(&draft, transaction) {
            self.evidence.refute_tails(&draft);
            self.leave_out(&draft, OmissionCause::Undecided);
            return Ok(());
        }

        // Below the cut nothing is lost, so a proven transaction must fit, or the input is corrupt. Any other
        // transaction may depend on a lost one, and is checked before it is kept.
        let completed = self.complete(&mut draft, transaction, &attempts);
        if draft.proof == RowProof::Chosen && draft.at.timestamp < self.cut {
            if completed.is_err() {
                let fault = "an account or a hold that it needs is missing".to_owned();
                return Err(ReplayError::Impossible { at: draft.at.timestamp, txn: draft.txn, fault }.into());
            }
            self.check_key_writes(&draft)?;
        } else if let Err(cause) = completed.and_then(|()| self.admit(&draft)) {
            self.leave_out(&draft, cause);
            return Ok(());
        }
        self.keep(&draft)
    }

    /// Checks that each healthy group has applied its part of a proven transaction, or still waits for the decision.
    ///
    /// This detects a group that was rolled back before any other node had learned of its progress, or further than its
    /// log shows.
    fn check_owners(&self, draft: &DraftTransaction) -> Result<(), MergeError> {
        for account in draft.witnesses() {
            // An owner that was rolled back still vouches for everything below its watermark.
            let rolled_back = self.rolled_back_owners.of_subject(Subject::Account(account));
            let rolled_back = rolled_back.filter(|owner| draft.at.timestamp < self.sources[*owner].watermark.timestamp);
            if let Some(owner) = self.owners.of_subject(Subject::Account(account)).or(rolled_back)
                && !draft.is_from(owner)
                && !self.evidence.has_voted(owner, draft)
                && self.sources[owner].contents.lost.is_empty()
                && let Some(group) = self.sources[owner].group
            {
                return Err(MergeError::RolledBack(GroupRollback { group, lacks: draft.at }));
            }
        }
        Ok(())
    }

    /// Checks that a proven transaction has all its writes of keys, if a healthy group ends before it. That group may
    /// be an old copy in which the transaction has only written keys, so that no row names it.
    fn check_key_writes(&self, draft: &DraftTransaction) -> Result<(), MergeError> {
        let at = draft.at.timestamp;
        let Some(footprint) = draft.footprint.as_ref().filter(|footprint| footprint.keys > 0) else { return Ok(()) };
        // A backup has no changes of keys, and a move may have dropped them.
        let are_countable =
            at >= end_of_backup(&self.sources) && self.sources.iter().all(|source| source.contents.accepted.moved < at);
        let may_lack = |(index, source): &(usize, &SalvageSource<'_>)| {
            source.is_healthy
                && source.watermark.timestamp <= at
                && !draft.is_from(*index)
                && !self.evidence.has_voted(*index, draft)
        };
        let suspects = self.sources.iter().enumerate().filter(may_lack).map(|(_, source)| source);
        match suspects.min_by_key(|source| source.watermark.timestamp).and_then(|source| source.group) {
            Some(group) if are_countable && self.keys.surviving_writes(draft) < footprint.keys as usize => {
                Err(MergeError::RolledBack(GroupRollback { group, lacks: draft.at }))
            }
            _ => Ok(()),
        }
    }

    /// Whether the chosen entries or the backup show that a transaction is not part of the history.
    fn is_refuted(&self, draft: &DraftTransaction, transaction: Option<&Transaction>) -> bool {
        let at = draft.at.timestamp;
        // The history is complete below the cut and up to the backup's end. A transaction in that range that appears
        // only in an uncertain tail, or only on a fork that the backup did not follow, is not part of it.
        match draft.proof {
            RowProof::Chosen => {
                draft.origins.iter().all(|origin| self.sources[origin.source].rolled_back)
                    && at < end_of_backup(&self.sources)
            }
            _ if planted!(Bug::RecoverTrustsTail) => false,
            RowProof::Accepted if at < self.cut.max(end_of_backup(&self.sources)) => true,
            RowProof::Accepted => self.evidence.refutes(draft, transaction, &self.owners),
        }
    }

    /// Derives the effects that no survivor has applied. Fails unless the transaction then has all of them.
    fn complete(
        &self,
        draft: &mut DraftTransaction,
        transaction: Option<&Transaction>,
        attempts: &[FoundAttempt<'_>],
    ) -> Result<(), OmissionCause> {
        let may_lack_effects = draft.at.timestamp >= self.cut && !draft.is_single_row();
        // A healthy target of a bundle does not hold back the cut, and has nothing but its own sides.
        let is_held = planted!(Bug::RecoverIgnoresOpenItems => false, else self.evidence.has_open_item(draft));

        // The operations come from a prepared attempt if one survives, and otherwise from the record of a name.
        let mut has_operations = true;
        if let Some(transaction) = transaction {
            draft.add_record(transaction);
            self.keys.complete(draft, transaction, attempts, self.origin.revision_at(draft.at.timestamp));
            draft.execute((0..).zip(&transaction.operations), &transaction.labels, &self.books)?;
        } else if (may_lack_effects || is_held)
            && !planted!(Bug::RecoverIgnoresRecords)
            && let Some(record) = record_of(draft)
        {
            let operations = record.operations.iter().map(|(index, operation)| (*index, operation));
            draft.execute(operations, &record.labels, &self.books)?;
        } else {
            has_operations = false;
        }
        draft.add_sides(&self.books);

        // Even a rejection may lack its record: after a move, garbage collection may remove a record before its
        // outcome.
        let lacks_record = draft.txn.first.is_name_home() && draft.outcome().is_none_or(|own| own.record.is_none());
        if lacks_record && draft.at.timestamp >= self.cut {
            return Err(OmissionCause::Incomplete);
        }

        // The footprint counts the effects in all groups, so it reveals those that were lost without a trace.
        if may_lack_effects {
            let footprint = draft.footprint.as_ref().ok_or(OmissionCause::Incomplete)?;
            let has_effects = (has_operations || draft.has_all_rows())
                && self.keys.surviving_writes(draft) == footprint.keys as usize;
            if !has_effects && !planted!(Bug::RecoverKeepsHalf) {
                return Err(OmissionCause::Incomplete);
            }
        }
        draft.remove_unchanged(&self.books);
        Ok(())
    }

    /// Checks that a whole transaction can follow those that are kept.
    fn admit(&self, draft: &DraftTransaction) -> Result<(), OmissionCause> {
        if draft.decided_ids().any(|id| self.progress.decided.contains(&id)) {
            return Err(OmissionCause::IdTaken);
        }
        if !self.has_requirements(draft) {
            return Err(OmissionCause::Dependent);
        }
        let closings: Vec<_> =
            draft.rows.iter().filter_map(ChangeContent::updated).filter_map(PeriodFence::of).collect();
        if closings.iter().any(|closing| !self.has_whole_period(*closing, draft))
            || draft.writes.keys().any(|key| self.is_total_of_open_period(key, &closings))
        {
            return Err(OmissionCause::OpenPeriod);
        }
        if self.books.allows(&draft.changes()) { Ok(()) } else { Err(OmissionCause::Rule) }
    }

    /// Whether the holds, names, earlier reversals and key values that a transaction depends on are all kept.
    fn has_requirements(&self, draft: &DraftTransaction) -> bool {
        let mut ended =
            draft.rows.iter().filter_map(ChangeContent::hold).filter(|hold| hold.state != PendingState::Open);
        if ended.any(|hold| self.books.open_hold(TxnId::from(&hold.transfer)).is_none()) {
            return false;
        }
        // Both depend on the key's last write: on its expiry, or on its revision.
        if draft.is_unrecorded() {
            return !self.keys.has_seen_other_values(draft);
        }
        let Some(footprint) = &draft.footprint else { return true };
        let Some(names) = footprint.required.all() else { return false };
        // A new reversal only counts those before the first free slot, so a gap would let it pay back too much.
        let record = if names.is_empty() { None } else { record_of(draft) };
        record.iter().flat_map(Record::earlier_reversals).all(|slot| self.progress.decided.contains(&slot))
            && names.iter().all(|name| self.progress.required_names.get(name) == Some(&true))
            && !(footprint.reads_keys && self.keys.has_seen_other_values(draft))
    }

    /// Whether no posting of a period can be missing at its closing: every survivor had the fence before its loss, and
    /// everything that was admitted until then is kept.
    fn has_whole_period(&self, closing: PeriodFence, draft: &DraftTransaction) -> bool {
        let covers = |fence: &PeriodFence| fence.ledger == closing.ledger && fence.before >= closing.before;
        let mut survivors = self.sources.iter().filter(|source| source.group.is_some() && !source.is_healthy);
        survivors.all(|source| !source.rolled_back && source.certain().fences.iter().any(covers))
            && self.plan.missing.is_empty()
            && self.plan.awaited.is_empty()
            && self.progress.first_left_out.is_none()
            && self.progress.undecided.values().all(|other| other.at.timestamp >= draft.at.timestamp)
    }

    /// Whether a key stores the totals of a period that is open in the result. They may be wrong, and would be trusted
    /// once the period is closed again. `closings` are those of the transaction that writes it.
    fn is_total_of_open_period(&self, key: &Key, closings: &[PeriodFence]) -> bool {
        PeriodFence::of_key(key).is_some_and(|closing| {
            !closings.contains(&closing) && closing.before > self.books.closed_before(closing.ledger)
        })
    }

    fn is_damaged(&self, subject: Subject<'_>) -> bool {
        self.owners.of_subject(subject).is_none()
    }

    fn keep(&mut self, draft: &DraftTransaction) -> Result<(), MergeError> {
        let at = draft.at.timestamp;
        assert!(
            draft.proof != RowProof::Accepted || at >= self.cut || planted!(Bug::RecoverTrustsTail),
            "an uncertain tail adds nothing below the cut"
        );

        let rows = draft.changes();
        self.books.apply(&rows)?;
        self.output.add(at, rows);
        if at >= self.cut {
            self.record_reordering(draft);
        }
        self.keys.keep(draft);
        if self.evidence.is_open(draft.txn) {
            self.progress.completed_accounts.extend(draft.accounts());
        }

        // Remember only the ids that may be decided again. A healthy group has already checked its own ids for
        // duplicates, and so has any other group below its watermark.
        let is_after_loss =
            at >= self.cut || self.sources.iter().any(|source| source.rolled_back && at >= source.watermark.timestamp);
        for id in draft.decided_ids() {
            self.progress.undecided.remove(&id);
            let may_repeat =
                self.evidence.is_open(id) || (is_after_loss && self.is_damaged(Subject::Account(id.first)));
            if may_repeat || self.progress.required_slots.contains(&id) {
                self.progress.decided.insert(id);
            }
        }
        if draft.txn.first.is_name_home() && draft.outcome().is_some_and(|own| own.outcome == Outcome::Committed) {
            self.progress.required_names.entry(name_hash(draft.txn.id)).and_modify(|is_kept| *is_kept = true);
        }
        Ok(())
    }

    /// Records the accounts and keys in which a kept transaction can change the result of an earlier one that is
    /// resubmitted. A transaction that was lost without a trace can only have touched damaged shards.
    fn record_reordering(&mut self, draft: &DraftTransaction) {
        let has_rule = |id: AccountId, rule| self.books.account(id).is_some_and(|account| account.flags.has(rule));
        let mut accounts = draft.unchanged.clone();
        for row in &draft.rows {
            if let Some((transfer, _)) = row.transfer_and_sides() {
                accounts.extend(Some(transfer.debit).filter(|id| has_rule(*id, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS)));
                accounts
                    .extend(Some(transfer.credit).filter(|id| has_rule(*id, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS)));
            } else if let Some(transition @ (Transition::Switched(_) | Transition::Updated(_))) = transition_of(row) {
                accounts.extend(transition.accounts());
                if self.progress.has_left_out_unchanged && matches!(transition, Transition::Switched(_)) {
                    self.progress.reordered_accounts.extend(transition.accounts());
                }
            }
        }
        accounts.retain(|id| self.is_damaged(Subject::Account(*id)) || self.progress.left_out_accounts.contains(id));
        self.progress.reordered_accounts.extend(accounts);
        for key in draft.writes.keys() {
            if self.is_damaged(Subject::Key(key)) || self.keys.is_tainted(key) {
                self.progress.reordered_keys.insert(key.clone());
            }
        }
    }

    /// Omits a transaction from the result. An unproven one is only reported at the end, since a later attempt may
    /// still decide its id.
    fn leave_out(&mut self, draft: &DraftTransaction, cause: OmissionCause) {
        self.keys.leave_out(draft);
        if draft.is_key_expiry() {
            return; // No client has to send it again.
        }
        let accounts: BTreeSet<AccountId> = draft.accounts().chain(draft.unchanged.iter().copied()).collect();
        self.progress.left_out_accounts.extend(&accounts);
        self.progress.has_left_out_unchanged |= draft.local.values().any(|local| local.unchanged > 0);
        let prepared = self.progress.undecided.remove(&draft.txn);
        let left_out = OmittedTransaction {
            at: draft.at,
            txn: draft.txn,
            name: record_of(draft).map(|record| record.name).or(prepared.and_then(|prepared| prepared.name)),
            accounts: accounts.into_iter().map(|account| self.progress.named(account)).collect(),
            cause,
        };
        if draft.at.timestamp >= self.cut || draft.proof == RowProof::Chosen {
            self.progress.first_left_out =
                Some(self.progress.first_left_out.unwrap_or(draft.at.date).min(draft.at.date));
        }
        if draft.proof == RowProof::Chosen {
            self.output.ready.push(MergeOutput::Finding(RecoveryFinding::LeftOut(left_out)));
        } else if !self.progress.decided.contains(&draft.txn) {
            self.progress.undecided.insert(draft.txn, left_out);
        }
    }

    /// Checks the result against the live accounts of the healthy groups, which do not depend on any row.
    fn compare_accounts<E: From<MergeError>>(
        &self,
        read: &mut impl FnMut(usize, u64) -> Result<SalvageBlock, E>,
    ) -> Result<(), E> {
        let compared = |account: &Account| {
            let Account { debits_posted, credits_posted, debits_pending, credits_pending, controls, .. } = *account;
            ([debits_posted, credits_posted, debits_pending, credits_pending], controls)
        };
        for (index, source) in self.sources.iter().enumerate().filter(|(_, source)| source.is_healthy) {
            for number in &source.contents.accounts {
                let SalvageBlock::Accounts(accounts) = read(source.salvage, *number)? else {
                    return Err(MergeError::Invalid(source.salvage).into());
                };
                for live in accounts.iter().filter(|live| !self.progress.left_out_accounts.contains(&live.id)) {
                    // The merge has completed transactions that were still in doubt there, so it may have posted more.
                    let agrees = |merged: &Account| {
                        if self.progress.completed_accounts.contains(&live.id) {
                            merged.debits_posted >= live.debits_posted && merged.credits_posted >= live.credits_posted
                        } else {
                            compared(merged) == compared(live)
                        }
                    };
                    if self.books.account(live.id).is_some_and(agrees) {
                        continue;
                    }
                    // If another healthy group has the account too, this one is an old copy from before a move.
                    let has_moved =
                        self.owners.of_subject(Subject::Account(live.id)).is_some_and(|owner| owner != index);
                    let rollback = source
                        .group
                        .filter(|_| has_moved)
                        .map(|group| GroupRollback { group, lacks: source.watermark });
                    return Err(rollback.map_or(MergeError::TotalsDiffer(live.id), MergeError::RolledBack).into());
                }
            }
        }
        Ok(())
    }

    /// Passes on the last rows, the keys, and the remaining findings.
    fn finish<E: From<MergeError>>(
        &mut self,
        read: &mut impl FnMut(usize, u64) -> Result<SalvageBlock, E>,
        out: &mut impl FnMut(MergeOutput) -> Result<(), E>,
    ) -> Result<(), E> {
        let end = self.end();
        let until = end.timestamp.max(self.output.last.next());
        self.output.end_part(until, end.date);
        self.output.ready.drain(..).try_for_each(&mut *out)?;
        for left_out in std::mem::take(&mut self.progress.undecided).into_values() {
            out(MergeOutput::Finding(RecoveryFinding::LeftOut(left_out)))?;
        }

        for shard in (0..self.origin.layout.shards() as u16).map(ShardId) {
            let mut keys = self.read_keys(self.keys.bases.get(&shard), read)?;
            for (key, entry) in self.read_keys(self.keys.replaced.get(&shard), read)? {
                if self.keys.is_unknown(&key) {
                    keys.entry(key).or_insert(entry);
                }
            }
            let saved = self.read_keys(self.keys.backups.get(&shard), read)?;
            for finding in self.keys.correct(shard, &mut keys, &saved) {
                out(MergeOutput::Finding(finding))?;
            }
            for (key, entry) in keys.extract_if(.., |key, _| self.is_total_of_open_period(key, &[])) {
                out(MergeOutput::Finding(RecoveryFinding::LostKey(key, Some(entry.value))))?;
            }
            for page in scan(keys, Timestamp(until.0 - 1)) {
                out(MergeOutput::Part(BackupPart::Keys(page)))?;
            }
        }
        let accounts =
            self.progress.reordered_accounts.iter().map(|id| RecoveryFinding::AccountOrder(self.progress.named(*id)));
        let keys = self.progress.reordered_keys.iter().cloned().map(RecoveryFinding::KeyOrder);
        accounts.chain(keys).map(MergeOutput::Finding).try_for_each(out)
    }

    fn read_keys<E: From<MergeError>>(
        &self,
        base: Option<&BaseCopy<'_>>,
        read: &mut impl FnMut(usize, u64) -> Result<SalvageBlock, E>,
    ) -> Result<BTreeMap<Key, KeyEntry>, E> {
        let mut keys = BTreeMap::new();
        let Some(base) = base else { return Ok(keys) };
        let salvage = self.sources[base.source].salvage;
        for number in &base.copy.blocks {
            let SalvageBlock::Keys(rows) = read(salvage, *number)? else {
                return Err(MergeError::Invalid(salvage).into());
            };
            keys.extend(rows);
        }
        Ok(keys)
    }
}

fn record_of(draft: &DraftTransaction) -> Option<Record> {
    draft.outcome().and_then(OutcomeChange::decode_record)
}

/// The timestamp below which a backup has all rows; 0 without one.
fn end_of_backup(sources: &[SalvageSource<'_>]) -> Timestamp {
    let backups = sources.iter().filter(|source| source.group.is_none());
    backups.map(|backup| backup.watermark.timestamp).max().unwrap_or_default()
}

/// The transactions on which a source has voted yes.
fn in_doubt(sources: &[SalvageSource<'_>]) -> BTreeMap<TxnId, OmittedTransaction> {
    let mut votes = Vec::new();
    for summary in sources.iter().flat_map(|source| source.summaries()) {
        for attempt in &summary.attempts {
            let name = attempt.transaction.as_ref().and_then(Transaction::name).cloned();
            votes.extend(attempt.since.map(|since| (since, attempt.txn, name)));
        }
        votes.extend(summary.bundled.iter().map(|item| (item.since, item.txn, None)));
    }
    // Several groups may have voted on a transaction. The earliest vote stands for it.
    votes.sort_by_key(|(at, ..)| at.timestamp);
    let mut in_doubt = BTreeMap::new();
    for (at, txn, name) in votes {
        in_doubt.entry(txn).or_insert(OmittedTransaction {
            at,
            txn,
            name,
            accounts: Vec::new(),
            cause: OmissionCause::Undecided,
        });
    }
    in_doubt
}
