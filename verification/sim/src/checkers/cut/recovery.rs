//! Checks the result of `recover` after a disaster, against the rows that the checker's own ledgers have written.
//!
//! A disaster is only pretended and the run continues, so there are three kinds of true rows:
//!
//! - *Applied* before it, on any replica. The promises are about these.
//! - Written by the *tail* of a healthy group: the entries of its best collected log that no replica had applied. An
//!   election could have chosen them, so the recovery must keep them, even if the run discards them later.
//! - *Future* rows. They show what a transaction that was in doubt really does. A healthy group that writes one for a
//!   transaction of the result had prepared it, so the recovery had all that it needs to derive the row. That is why
//!   most checks run at the end.
//!
//! Each transaction of the result is whole and has happened, every other one with a trace is listed, and with current
//! survivors none is missing. The keys are those that the kept requests give when they run in order (`keys`). Expiries
//! of keys and unrecorded writes show only there, because they have no permanent rows. `resend` then plays the clients.
//!
//! Old copies of disks may look healthy, so a recovery from them is only held to its report: it must have every row,
//! and every answer that a client has received, from before the date at which resending begins.

mod keys;
mod resend;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_ledger::backup::chain::BackupPart;
use drachma_ledger::recover::{OmissionCause, OmittedTransaction, RecoveryFinding, RecoveryPlan};
use drachma_protocol::ids::{GroupId, Slot, TransferId, TxnId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::command::{Begin, Command, CommandKind, Entry, EntryContent, Submission};
use drachma_protocol::model::{
    Change, ChangeContent, Condition, Flags, Key, KeyEntry, Operation, Outcome, OutcomeChange, PendingState,
    PendingTransfer, PeriodFence, Posting, PostingKind, Sides, Transaction, Transfer, Transition,
};
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::from_slice;

use super::Cut;
use super::backups::verify;
use super::replay::{decided, transition, with_sides};
use crate::backup;
use crate::checkers::{ChosenEntry, FinalState, Verdict};
use crate::history::StreamPosition;
use crate::shop::LEDGER;

/// The number of a run's recoveries after which the requests are resent. That needs a restore.
const MAX_RESENT_RECOVERIES: usize = 4;

/// A loss, and its recovery.
pub struct Disaster<'a> {
    /// The simulated time in microseconds.
    pub at: u64,
    /// What the recovery says it has used and lost.
    pub plan: &'a RecoveryPlan,
    /// The surviving replicas that the recovery has read.
    pub used: Vec<UsedReplica<'a>>,
    /// The entry that is said to panic, if there is one.
    pub stop: Option<&'a PanickingEntry>,
    /// Whether it had a backup, too.
    pub has_backup: bool,
    /// Whether every group has a survivor with all entries that any replica has applied.
    pub is_current: bool,
    /// The rows on the replicas that it has used.
    pub traces: Vec<Change>,
    /// The date from which its report tells clients to resend if no disk is an old copy.
    pub resend_from: Option<Date>,
    /// The origin of the result.
    pub origin: &'a StreamOrigin,
    /// The backup that the recovery has written.
    pub parts: &'a [BackupPart],
    /// The report.
    pub findings: Vec<RecoveryFinding>,
}

/// A recovery from disks of which any may be an old copy.
pub struct OldCopyRecovery<'a> {
    /// The simulated time in microseconds.
    pub at: u64,
    pub plan: &'a RecoveryPlan,
    /// The date from which its report tells clients to resend.
    pub resend_from: Date,
    /// The origin of the result.
    pub origin: &'a StreamOrigin,
    /// The backup that the recovery has written.
    pub parts: &'a [BackupPart],
}

/// The part of an [`OldCopyRecovery`] that is compared with the clients' answers at the end.
struct OldCopyResult {
    at: u64,
    resend_from: Date,
    outcomes: BTreeMap<TxnId, Outcome>,
}

/// The replica whose state stands for a group.
pub struct UsedReplica<'a> {
    pub group: GroupId,
    /// Whether it has all entries that any replica has applied, and could be elected.
    pub is_healthy: bool,
    /// The number of entries that it knows to be chosen.
    pub chosen: Slot,
    /// All its entries.
    pub log: &'a [Bytes],
}

/// A chosen entry that the only survivor of its group cannot apply to its end.
pub struct PanickingEntry {
    pub group: GroupId,
    pub slot: Slot,
    /// The rows that it has written before the panic.
    pub rows: Vec<Change>,
}

/// A row, and the entry that has written it.
struct WrittenRow {
    group: GroupId,
    slot: Slot,
    row: Change,
}

/// What the checker keeps in a run with disasters.
#[derive(Default)]
pub(super) struct Recoveries {
    /// All rows, in the order in which they were first applied.
    written_rows: Vec<WrittenRow>,
    /// The last entry of each group around which rows may have been copied, or left behind.
    moved: BTreeMap<GroupId, Slot>,
    /// The transactions in all logs, by the checksums of their digests.
    requests: BTreeMap<u128, Transaction>,
    /// The unrecorded ones among them, by their ids.
    unrecorded: BTreeMap<TransferId, Transaction>,
    results: Vec<RecoveryResult>,
    old_copy_results: Vec<OldCopyResult>,
}

/// Transactions without their keys, each side of a transfer as a row of its own.
#[derive(Default)]
struct Stream {
    transactions: BTreeMap<StreamPosition, (Date, Vec<ChangeContent>)>,
    outcomes: BTreeMap<TxnId, Outcome>,
}

/// What the healthy groups have after their tails.
#[derive(Default)]
struct HealthyGroups {
    groups: BTreeSet<GroupId>,
    tails: Vec<Change>,
}

struct RecoveryResult {
    at: u64,
    plan: RecoveryPlan,
    /// The number of rows written before the disaster.
    applied: usize,
    healthy: HealthyGroups,
    origin: StreamOrigin,
    /// Only if the requests are to be resent.
    parts: Option<Vec<BackupPart>>,
    /// The transactions of which a survivor has a row.
    traces: BTreeSet<StreamPosition>,
    stream: Stream,
    keys: BTreeMap<Key, KeyEntry>,
    findings: Vec<RecoveryFinding>,
}

fn position_of(row: &Change) -> StreamPosition {
    (row.at.timestamp, row.txn)
}

fn sides(row: &ChangeContent) -> Vec<ChangeContent> {
    match row.transfer_and_sides() {
        Some((_, Sides::Both)) => vec![with_sides(row, Sides::Debit), with_sides(row, Sides::Credit)],
        Some((_, side)) => vec![with_sides(row, side)],
        None if matches!(row, ChangeContent::Key(_)) => Vec::new(),
        None => vec![row.clone()],
    }
}

/// A posting may have got an outcome of its own beside it, from a participant's note.
fn is_same(one: &ChangeContent, other: &ChangeContent) -> bool {
    if matches!((one, other), (ChangeContent::Posted(_), ChangeContent::Posted(_))) {
        one.transfer_and_sides() == other.transfer_and_sides()
    } else {
        one == other
    }
}

/// The row of a hold, with another date of expiry.
fn with_expiry(row: &Change, expires_at: Date) -> Change {
    let mut row = row.clone();
    if let ChangeContent::Transition(change) = &mut row.what
        && let Transition::Hold(hold) = &mut **change
    {
        hold.expires_at = Some(expires_at);
    }
    row
}

/// The row of a transaction's own outcome.
fn own_outcome(txn: TxnId, rows: &[ChangeContent]) -> Option<&OutcomeChange> {
    rows.iter().find_map(|row| match row {
        ChangeContent::Outcome(decided) if decided.id == txn => Some(&**decided),
        _ => None,
    })
}

/// A side of a transfer; for a hold, with its state and the posted amount.
type Side = (Transfer, Sides, Option<(PendingState, u128)>);

/// The sides of a transaction's postings and holds, in order.
fn money(rows: &[ChangeContent]) -> Vec<Side> {
    let side = |row: &ChangeContent| {
        let (transfer, sides) = row.transfer_and_sides()?;
        Some((*transfer, sides, row.hold().map(|hold| (hold.state, hold.posted))))
    };
    let mut sides: Vec<_> = rows.iter().filter_map(side).collect();
    sides.sort_unstable();
    sides
}

fn posted(row: &ChangeContent) -> Option<&Transfer> {
    if let ChangeContent::Posted(posting) = row { Some(&posting.transfer) } else { None }
}

impl Stream {
    fn of<'a>(rows: impl Iterator<Item = &'a Change>) -> Stream {
        let mut stream = Stream::default();
        for row in rows {
            for side in sides(&row.what) {
                stream.outcomes.extend(decided(row.txn, &side));
                let (_, sides) = stream.transactions.entry(position_of(row)).or_insert((row.at.date, Vec::new()));
                sides.push(side);
            }
        }
        stream
    }

    fn rows(&self, place: StreamPosition) -> &[ChangeContent] {
        self.transactions.get(&place).map_or(&[], |(_, rows)| rows)
    }

    /// The date before which a ledger is closed.
    fn closed_before(&self, ledger: u32) -> Date {
        let updates = self.transactions.values().flat_map(|(_, rows)| rows).filter_map(ChangeContent::updated);
        updates
            .filter(|update| update.ledger == ledger)
            .map(|update| update.after.closed_before)
            .max()
            .unwrap_or_default()
    }

    /// Checks that the stream has the outcome that a row gives, if any, and the row itself unless `may_differ`.
    fn check_contains(&self, row: &Change, may_differ: bool, why: &str) -> Verdict {
        let found = self.rows(position_of(row));
        let is_there = |side: &ChangeContent| {
            decided(row.txn, side).is_none_or(|(id, outcome)| self.outcomes.get(&id) == Some(&outcome))
                && (may_differ || found.iter().any(|own| is_same(own, side)))
        };
        if sides(&row.what).iter().all(is_there) {
            return Ok(());
        }
        Err(format!("it lacks {row:?}, {why}; of that transaction it has {found:?}"))
    }
}

impl Cut {
    /// What the healthy groups have after their tails.
    fn healthy(&self, used: &[UsedReplica<'_>]) -> Result<HealthyGroups, String> {
        let mut healthy = HealthyGroups::default();
        let mut scratch = Cut { key_changes: self.key_changes.clone(), ..Cut::default() };
        for &UsedReplica { group, log, .. } in used.iter().filter(|survivor| survivor.is_healthy) {
            // A new group that has applied nothing has no shard.
            let Some(mut ledger) = self.ledgers.get(&group).cloned() else { continue };
            while let Some(bytes) = log.get(ledger.applied().0 as usize) {
                let entry = from_slice(bytes).map_err(|error| format!("{group} has accepted no entry: {error}"))?;
                let chosen = ChosenEntry { group, slot: ledger.applied(), entry: &entry };
                healthy.tails.extend(scratch.apply(&mut ledger, &chosen)?.0);
            }
            healthy.groups.insert(group);
        }
        Ok(healthy)
    }

    /// Runs the checks that need no future rows, and keeps the result for the end of the run.
    pub(super) fn check_disaster(&mut self, disaster: &Disaster<'_>) -> Verdict {
        let Disaster { at, plan, origin, parts, .. } = *disaster;
        let tips = backup::tips(origin, parts)?;
        verify(origin, parts, &tips)?;
        if !tips.last().is_some_and(|tip| tip.has_keys_at(tip.end)) {
            return Err("its end cannot be restored with keys".to_owned());
        }

        // Collect the requests in the survivors' logs, to compare the result with them.
        let healthy = self.healthy(&disaster.used)?;
        let Some(recoveries) = &mut self.recoveries else { return Ok(()) };
        let pages = parts.iter().filter_map(|part| if let BackupPart::Keys(page) = part { Some(page) } else { None });
        for used in &disaster.used {
            // An entry may be chosen before any replica has applied it.
            let noted = self.ledgers.get(&used.group).map_or(Slot(0), |ledger| ledger.applied()).min(used.chosen);
            for entry in used.log.iter().skip(noted.0 as usize).filter_map(|bytes| from_slice(bytes).ok()) {
                recoveries.record_requests(&entry);
            }
        }
        let resent = recoveries.results.iter().filter(|result| result.parts.is_some()).count();
        let result = RecoveryResult {
            at,
            plan: plan.clone(),
            applied: recoveries.written_rows.len(),
            healthy,
            origin: origin.clone(),
            parts: (plan.exact_until.is_some() && resent < MAX_RESENT_RECOVERIES).then(|| parts.to_vec()),
            traces: disaster.traces.iter().map(position_of).collect(),
            stream: Stream::of(backup::rows(parts)),
            keys: pages.flat_map(|page| page.rows.iter().cloned()).collect(),
            findings: disaster.findings.clone(),
        };
        result.check_left_out(&disaster.traces, recoveries)?;
        result.check_request_effects(recoveries)?;
        keys::check(recoveries, &result, &disaster.traces)?;
        recoveries.check_applied_rows(&result, disaster)?;
        disaster.stop.map_or(Ok(()), |stop| recoveries.check_panicking_entry(&result, disaster, stop))?;
        recoveries.results.push(result);
        Ok(())
    }
}

impl Recoveries {
    /// Records the rows of an entry. `has_moved` if the group has gained or lost data with it, or is copying data out.
    pub(super) fn record_entry(
        &mut self,
        &ChosenEntry { group, slot, entry }: &ChosenEntry<'_>,
        rows: &[Change],
        has_moved: bool,
    ) {
        self.record_requests(entry);
        self.written_rows.extend(rows.iter().map(|row| WrittenRow { group, slot, row: row.clone() }));
        if has_moved {
            self.moved.insert(group, slot);
        }
    }

    fn record_requests(&mut self, entry: &Entry) {
        let EntryContent::Commands(commands) = &entry.content else { return };
        for step in commands.iter().flat_map(Command::steps) {
            let transactions: Vec<Transaction> = match step {
                Command::Client(Submission { command, .. }) => match command.kind {
                    CommandKind::Transaction => from_slice(&command.body).into_iter().collect(),
                    CommandKind::TransactionsAtOnce => from_slice(&command.body).unwrap_or_default(),
                    _ => continue,
                },
                Command::Begin(Begin { action, .. }) => {
                    action.decode().and_then(|action| action.transaction().cloned()).into_iter().collect()
                }
                Command::BundleDecide(decide) => {
                    decide.actions().filter_map(|action| action.transaction().cloned()).collect()
                }
                _ => continue,
            };
            let unrecorded = transactions.iter().filter(|request| request.is_unrecorded);
            self.unrecorded.extend(unrecorded.map(|request| (request.id, request.clone())));
            self.requests.extend(transactions.into_iter().map(|request| (request.digest().checksum(), request)));
        }
    }

    /// The transaction whose commit is among some rows.
    fn committed(&self, txn: TxnId, rows: &[ChangeContent]) -> Option<&Transaction> {
        let commit = own_outcome(txn, rows).filter(|decided| decided.outcome == Outcome::Committed)?;
        self.requests.get(&commit.digest?.checksum())
    }

    fn has_no_move_since(&self, group: GroupId, since: Slot) -> bool {
        self.moved.get(&group).is_none_or(|last| *last < since)
    }

    /// Nothing is lost before the cut or the report's date, or with current survivors. What a survivor knows to be
    /// chosen is kept or listed, and its rejections are kept.
    fn check_applied_rows(&self, result: &RecoveryResult, disaster: &Disaster<'_>) -> Verdict {
        let mut known: BTreeMap<_, _> = disaster.used.iter().map(|used| (used.group, used.chosen)).collect();
        known.extend(disaster.stop.map(|stop| (stop.group, stop.slot)));
        // No disk shows that a survivor is current. So a shard that has moved after the cut, and has dropped changes of
        // keys since, may have writes of transactions without a trace. So may one that comes from a backup with a gap.
        // Likewise, a closing may lack a posting.
        let has_moved = result.plan.groups.iter().any(|plan| self.moved.contains_key(&plan.group));
        let may_hide_writes = (has_moved || disaster.has_backup)
            && result.findings.iter().any(|line| matches!(line, RecoveryFinding::UnknownKeys(_)));
        for WrittenRow { group, slot, row } in self.written_rows.iter().filter(|written| !written.row.is_unrecorded()) {
            let has_survived =
                known.get(group).is_some_and(|known| slot < known) && self.has_no_move_since(*group, *slot);
            let is_rejection = matches!(&row.what, ChangeContent::Outcome(own) if own.outcome != Outcome::Committed);
            if result.is_exact(row.at.timestamp) {
                result.stream.check_contains(row, false, "which is before the cut")?;
            } else if disaster.resend_from.is_none_or(|date| row.at.date < date) {
                result.check_contains(row, "which is before the report's date")?;
            } else if disaster.is_current
                && !may_hide_writes
                && result.cause(row.txn) != Some(OmissionCause::OpenPeriod)
            {
                result.check_contains(row, "although all survivors are current")?;
            } else if has_survived && (is_rejection || result.cause(row.txn).is_none()) {
                result.check_contains(row, "which a survivor has")?;
            }
        }
        let mut tails = result.healthy.tails.iter().filter(|row| result.is_exact(row.at.timestamp));
        tails.try_for_each(|row| result.stream.check_contains(row, false, "which a healthy group has"))
    }

    /// The result is a valid backup, and has every row from before the report's date.
    pub(super) fn check_old_copies(&mut self, recovery: &OldCopyRecovery<'_>) -> Verdict {
        let OldCopyRecovery { at, resend_from, origin, parts, .. } = *recovery;
        verify(origin, parts, &backup::tips(origin, parts)?)?;
        let stream = Stream::of(backup::rows(parts));
        for WrittenRow { row, .. } in self.written_rows.iter().filter(|written| written.row.at.date < resend_from) {
            // A slow clock may date it early although it follows a lost change of its account's state.
            let may_differ = transition(&row.what).is_some();
            stream.check_contains(row, may_differ, "which is before the report's date")?;
        }
        self.old_copy_results.push(OldCopyResult { at, resend_from, outcomes: stream.outcomes });
        Ok(())
    }

    /// The first commands of an entry that panics are kept, and nothing after them is applied.
    fn check_panicking_entry(
        &self,
        result: &RecoveryResult,
        disaster: &Disaster<'_>,
        stop: &PanickingEntry,
    ) -> Verdict {
        let PanickingEntry { group, slot, rows } = stop;
        if !result.plan.groups.iter().any(|plan| (plan.group, plan.stopped) == (*group, Some(*slot))) {
            return Err(format!("{group} does not stop at {slot}"));
        }
        if !self.has_no_move_since(*group, *slot) {
            return Ok(());
        }
        for row in rows.iter().filter(|row| result.cause(row.txn).is_none() && !row.is_unrecorded()) {
            result.check_contains(row, "which was applied before the panic")?;
        }
        let is_private = |row: &Change| {
            matches!(row.what, ChangeContent::Posted(Posting { sides: Sides::Both, kind: PostingKind::Alone, .. }))
        };
        let later = self
            .written_rows
            .iter()
            .filter(|written| written.group == *group && written.slot >= *slot && !disaster.has_backup);
        let mut later = later.map(|written| &written.row).filter(|row| is_private(row) && !rows.contains(row));
        match later.find(|row| !result.stream.rows(position_of(row)).is_empty()) {
            Some(row) => Err(format!("it has {row:?}, which {group} has only written after the panic")),
            None => Ok(()),
        }
    }

    /// Checks all results against the rows of the whole run.
    pub(super) fn check(&self, end: &FinalState<'_>) -> Verdict {
        let truth = Stream::of(self.written_rows.iter().map(|fact| &fact.row));
        for OldCopyResult { at, resend_from, outcomes } in &self.old_copy_results {
            check_answers(outcomes, *at, &truth, end, |moment| moment.date < *resend_from).map_err(|text| {
                format!("a recovery from old copies at {at} us, complete before {resend_from:?}: {text}")
            })?;
        }
        self.results.iter().try_for_each(|result| {
            let is_exact = |moment: Moment| result.is_exact(moment.timestamp);
            let mut transactions = result.stream.transactions.keys();
            transactions
                .try_for_each(|place| result.check_transaction(*place, &truth))
                .and_then(|()| result.check_future_rows(&self.written_rows[result.applied..]))
                .and_then(|()| result.check_closed_periods(&self.written_rows))
                .and_then(|()| check_answers(&result.stream.outcomes, result.at, &truth, end, is_exact))
                .and_then(|()| resend::check(self, result, &truth))
                .map_err(|text| format!("a recovery at {} us: {text}; the plan is {:?}", result.at, result.plan))
        })
    }
}

impl RecoveryResult {
    fn left_out(&self) -> impl Iterator<Item = &OmittedTransaction> {
        self.findings
            .iter()
            .filter_map(|line| if let RecoveryFinding::LeftOut(left_out) = line { Some(left_out) } else { None })
    }

    fn cause(&self, txn: TxnId) -> Option<OmissionCause> {
        self.left_out().find(|left_out| left_out.txn == txn).map(|left_out| left_out.cause)
    }

    /// Whether a key is absent, and the report says that it may have had a value.
    fn has_lost(&self, key: &Key) -> bool {
        let shard = self.origin.layout.shard_of_key(key);
        let is_about_key = |finding: &RecoveryFinding| match finding {
            RecoveryFinding::LostKey(lost, _) => lost == key,
            other => *other == RecoveryFinding::UnknownKeys(shard),
        };
        !self.keys.contains_key(key) && self.findings.iter().any(is_about_key)
    }

    /// It has a row from after the cut. The rows of an account's state may differ there, because an earlier change may
    /// be left out, and so may the expiry of a hold that is derived from its credit side. Other checks cover these.
    fn check_contains(&self, row: &Change, why: &str) -> Verdict {
        if self.stream.rows(position_of(row)).is_empty() && row.txn.id.0 != 0 {
            return Err(format!("it lacks {row:?}, {why}; the report has {:?}", self.cause(row.txn)));
        }
        self.stream.check_contains(row, transition(&row.what).is_some(), why)
    }

    /// A transaction with a trace is kept, or listed and free. The record of a name gives all its effects on accounts.
    fn check_left_out(&self, traces: &[Change], recoveries: &Recoveries) -> Verdict {
        // A client may use the id of an expiry, which has no outcome within a group.
        let is_expiry = |txn: TxnId| {
            let mut holds = traces.iter().filter(|row| row.txn == txn).filter_map(|row| row.what.hold());
            holds.any(|hold| hold.state == PendingState::Expired)
        };
        if let Some(used) =
            self.left_out().find(|own| self.stream.outcomes.contains_key(&own.txn) && !is_expiry(own.txn))
        {
            return Err(format!("it lists {used:?}, whose id is not free"));
        }
        for row in traces.iter().filter(|row| self.stream.rows(position_of(row)).is_empty() && !row.is_unrecorded()) {
            let rows = std::slice::from_ref(&row.what);
            let is_in_record = |operation: &Operation| operation.is_recorded() || !operation.writes();
            let follows_from_record = own_outcome(row.txn, rows).is_some_and(|own| own.record.is_some())
                && recoveries.committed(row.txn, rows).is_some_and(|own| own.operations.iter().all(is_in_record));
            match self.left_out().find(|own| own.txn == row.txn) {
                None if row.txn.id.0 != 0 && !self.stream.outcomes.contains_key(&row.txn) => {
                    return Err(format!("it neither keeps nor lists {row:?}"));
                }
                Some(own) if own.cause == OmissionCause::Incomplete && own.at == row.at && follows_from_record => {
                    return Err(format!("it leaves out {row:?}, although its record has all its effects"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Each kept request follows the names that it requires, and has had all its effects on the state of accounts.
    fn check_request_effects(&self, recoveries: &Recoveries) -> Verdict {
        let mut names = BTreeSet::new();
        let mut closed = BTreeMap::new();
        for ((_, txn), (_, rows)) in &self.stream.transactions {
            for transition in rows.iter().filter_map(transition) {
                match transition {
                    Transition::Created((new, _)) => _ = closed.insert(new.id, new.flags.has(Flags::CLOSED)),
                    Transition::Switched(switch) => _ = closed.insert(switch.account, switch.is_closed),
                    _ => {}
                }
            }
            let Some(request) = recoveries.committed(*txn, rows) else { continue };
            // Without a record, an operation that has changed nothing leaves no trace, like a condition.
            let is_named = request.name().is_some();
            let has_effect = |operation: &Operation| match operation {
                Operation::Create(new) if is_named && new.id.is_named() => closed.contains_key(&new.id),
                Operation::Close(account) if is_named => closed.get(account) == Some(&true),
                Operation::Open(account) if is_named => closed.get(account) != Some(&true),
                Operation::Update(update) => {
                    rows.iter().filter_map(ChangeContent::updated).any(|row| update.applied_to(row.before) == *row)
                }
                _ => true,
            };
            let is_unmet =
                |condition: &Condition| matches!(condition, Condition::Committed(name) if !names.contains(name));
            if request.conditions.iter().any(is_unmet) || !request.operations.iter().all(has_effect) {
                return Err(format!("it keeps {request:?} as {rows:?}, without a name or an effect"));
            }
            names.extend(request.name().cloned());
        }
        if let Some(finding) =
            self.findings.iter().find(|line| line.kind() != "left_out" && self.plan.exact_until.is_none())
        {
            return Err(format!("nothing is lost, but it reports {finding:?}"));
        }
        Ok(())
    }

    fn is_exact(&self, at: Timestamp) -> bool {
        self.plan.exact_until.is_none_or(|Moment { timestamp, .. }| at < timestamp)
    }

    /// Whether both the result and the run have decided a request at this place, and in the same way.
    fn matches_run(&self, place: StreamPosition, truth: &Stream) -> bool {
        let (_, txn) = place;
        let decision = |stream: &Stream| {
            let (date, rows) = stream.transactions.get(&place)?;
            let of_transfer = || Some((Outcome::Committed, Some(rows.iter().find_map(posted)?.digest())));
            let is_expiry = rows.iter().filter_map(ChangeContent::hold).any(|hold| hold.state == PendingState::Expired);
            let own = own_outcome(txn, rows).filter(|_| !is_expiry);
            Some((*date, own.map(|own| (own.outcome, own.digest)).or_else(of_transfer)))
        };
        decision(&self.stream).is_some_and(|own| Some(own) == decision(truth))
    }

    /// A transaction has all the postings, holds and ids that it has in the run, and no others. If the run has
    /// discarded it, a survivor had accepted it.
    fn check_transaction(&self, place: StreamPosition, truth: &Stream) -> Verdict {
        let (timestamp, txn) = place;
        let rows = self.stream.rows(place);
        let real = truth.rows(place);
        let is_right = if self.matches_run(place, truth) {
            let is_nested = |row: &&ChangeContent| matches!(row, ChangeContent::Outcome(own) if own.id != txn);
            let is_state = |row: &&ChangeContent| transition(row).is_some() && row.hold().is_none();
            let is_kept = |row: &ChangeContent| rows.contains(row);
            let has_state = |row: &ChangeContent| {
                let mut earlier = self.stream.transactions.range(..=place).flat_map(|(_, (_, rows))| rows);
                !matches!(transition(row), Some(Transition::Created(_)))
                    || earlier.any(|own| own.accounts() == row.accounts())
            };
            let record = |rows| own_outcome(txn, rows).and_then(|own| own.record.clone());
            money(rows) == money(real)
                && record(rows) == record(real)
                && rows.iter().filter(is_nested).count() == real.iter().filter(is_nested).count()
                && real.iter().filter(is_nested).all(is_kept)
                && real.iter().filter(is_state).all(|row| is_kept(row) || !self.is_exact(timestamp) && has_state(row))
        } else {
            // Below the cut, only the tail of a healthy group may differ from the run.
            let is_of_healthy_tail = self.healthy.tails.iter().any(|row| (row.at.timestamp, row.txn) == place);
            self.traces.contains(&place) && (is_of_healthy_tail || !self.is_exact(timestamp))
        };
        if is_right { Ok(()) } else { Err(format!("it has {rows:?} of {place:?}, but the run {real:?}")) }
    }

    /// Whether a healthy group has prepared what it writes later, and the result must have it.
    fn is_due(&self, WrittenRow { group, row, .. }: &WrittenRow) -> bool {
        self.healthy.groups.contains(group)
            && self.is_exact(row.at.timestamp)
            && !self.stream.rows(position_of(row)).is_empty()
    }

    /// Below the cut, what healthy groups had in doubt is whole if it is there at all.
    fn check_future_rows(&self, future: &[WrittenRow]) -> Verdict {
        future.iter().filter(|fact| self.is_due(fact)).try_for_each(|WrittenRow { row, .. }| {
            // A posting may stand for its outcome, and an account that is closed and opened again needs no row.
            let may_differ = matches!(row.what, ChangeContent::Outcome(_))
                || matches!(transition(&row.what), Some(Transition::Switched(_)));
            let has = |row: &Change| self.stream.check_contains(row, may_differ, "which a healthy group had prepared");
            let has_other_expiry = || self.other_expiries(row).any(|expiry| has(&with_expiry(row, expiry)).is_ok());
            has(row).or_else(|error| if has_other_expiry() { Ok(()) } else { Err(error) })
        })
    }

    /// The dates at which the hold of a future row may expire in the result, instead of its own.
    ///
    /// A group whose clock is behind the date of a new hold counts the timeout from its own date, which is unknown until
    /// it applies the commit. So a recovery derives the whole timeout, unless the commit is in the group's tail. Then it
    /// takes the date of that entry, even if the run discards it, and applies the commit later.
    fn other_expiries(&self, row: &Change) -> impl Iterator<Item = Date> {
        let hold = row.what.hold().filter(|hold| hold.expires_at.is_some());
        let whole = hold.and_then(|hold| Some(hold.made_at + hold.timeout?));
        let tails = self.healthy.tails.iter().filter(|tail| position_of(tail) == position_of(row));
        let is_same_hold = move |other: &&PendingTransfer| hold.is_some_and(|hold| hold.transfer == other.transfer);
        let in_tails = tails.filter_map(|tail| tail.what.hold()).filter(is_same_hold);
        whole.into_iter().chain(in_tails.filter_map(|other| other.expires_at))
    }

    /// A period that stays closed has every posting that it ever had, and only such a period keeps its totals.
    fn check_closed_periods(&self, facts: &[WrittenRow]) -> Verdict {
        let closed = self.stream.closed_before(LEDGER);
        if let Some(key) =
            self.keys.keys().find(|key| PeriodFence::of_key(key).is_some_and(|closing| closing.before > closed))
        {
            return Err(format!("it keeps {key:?}, but is only closed before {closed:?}"));
        }
        let is_closed = |row: &&Change| {
            posted(&row.what)
                .is_some_and(|transfer| transfer.ledger == LEDGER && transfer.effective_date(row.at.date) < closed)
        };
        let mut rows = facts.iter().map(|fact| &fact.row).filter(is_closed);
        rows.try_for_each(|row| self.stream.check_contains(row, false, "which is in a closed period"))
    }
}

/// Checks that a result has every outcome that a client had received by the time of the disaster, and whose moment
/// `is_promised`. Some rejections are not recorded.
fn check_answers(
    outcomes: &BTreeMap<TxnId, Outcome>,
    disaster_at: u64,
    truth: &Stream,
    FinalState { history, .. }: &FinalState<'_>,
    is_promised: impl Fn(Moment) -> bool,
) -> Verdict {
    let transfers = history.transfers.iter().map(|(txn, record)| (txn, record.answers.first().copied()));
    let transactions = history.all_transactions();
    let transactions =
        transactions.filter(|(_, record)| record.transaction.writes()).map(|(txn, record)| (txn, record.outcome()));
    let late = truth
        .transactions
        .iter()
        .filter(|((timestamp, _), (date, _))| !is_promised(Moment { date: *date, timestamp: *timestamp }));
    let late = late.flat_map(|((_, txn), (_, rows))| rows.iter().filter_map(|row| decided(*txn, row)));
    let late: BTreeMap<_, _> = late.into_iter().collect();
    for (txn, answer) in transfers.chain(transactions).filter(|(txn, _)| !late.contains_key(*txn)) {
        let Some((_, outcome)) = answer.filter(|(at, _)| *at < disaster_at) else { continue };
        if truth.outcomes.get(txn) == Some(&outcome) && outcomes.get(txn) != Some(&outcome) {
            return Err(format!("{txn} was answered with {outcome:?}, and has {:?}", outcomes.get(txn)));
        }
    }
    Ok(())
}
