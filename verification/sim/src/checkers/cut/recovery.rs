//! Judges what `recover` makes of a disaster, by the rows that the checker's own ledgers have written.
//!
//! The run goes on after a disaster, so there are three kinds of true rows:
//!
//! - *Applied* before it, on any replica. The promises are about these.
//! - Written by the *tail* of a healthy group: the entries of its best collected log that no replica had applied. An election could
//!   have chosen them, so the recovery must keep them, even if the run discards them later.
//! - *Future* rows. They show what a transaction that was in doubt really does. A healthy group that writes one for a transaction
//!   of the result had prepared it, so the recovery had all that it needs to derive the row. That is why most is judged at the end.
//!
//! What a healthy group has applied is only promised while it has the shard or account. After a move to a lost group, it may have
//! swept the rows. Repairs shift later timestamps, so a transaction is known by its date and id.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, GroupId, ShardId, Slot, TxnId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{
    Change, Changed, KeptTotals, Key, Label, Outcome, Posting, PostingKind, Sides, Transfer, Transition, Value,
};
use drachma_protocol::recover::{Finding, Plan, Repair};
use drachma_protocol::stream::chain::Part;
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::from_slice;

use super::backups::verify;
use super::replay::{decided, transition, with_sides};
use super::{Cut, is_before};
use crate::backup;
use crate::checkers::{Chosen, End, Verdict};
use crate::shop::LEDGER;

/// A loss, and its recovery.
pub struct Disaster<'a> {
    /// The simulated time in microseconds.
    pub at: u64,
    /// What the recovery says it has used and lost.
    pub plan: &'a Plan,
    /// The replicas that it has used.
    pub used: Vec<Used<'a>>,
    /// The entry that is said to panic, if there is one.
    pub stop: Option<&'a Stop>,
    /// Whether it had a backup, too.
    pub has_backup: bool,
    /// The suspense account of each ledger.
    pub suspense: BTreeMap<u32, AccountId>,
    /// The origin of the result.
    pub origin: &'a StreamOrigin,
    /// The result.
    pub parts: &'a [Part],
    /// The report.
    pub findings: Vec<Finding>,
}

/// The replica whose state stands for a group.
pub struct Used<'a> {
    /// The group.
    pub group: GroupId,
    /// Whether it has all entries that any replica has applied, and could be elected.
    pub is_healthy: bool,
    /// The number of entries that it knows to be chosen.
    pub chosen: Slot,
    /// All its entries.
    pub log: &'a [Bytes],
}

/// A chosen entry that the only survivor of its group cannot apply to its end.
pub struct Stop {
    /// The group.
    pub group: GroupId,
    /// The entry.
    pub slot: Slot,
    /// The rows that it has written before the panic.
    pub rows: Vec<Change>,
}

type Place = (Date, TxnId);

/// A row, and the entry that has written it.
struct Fact {
    group: GroupId,
    slot: Slot,
    row: Change,
}

/// What the checker keeps in a run with disasters.
#[derive(Default)]
pub(super) struct Recoveries {
    /// All rows, in the order in which they were first applied.
    facts: Vec<Fact>,
    /// The last entry of each group around which rows may have been copied, or left behind.
    moved: BTreeMap<GroupId, Slot>,
    results: Vec<Recovered>,
}

/// Transactions without their keys, each side of a transfer as a row of its own.
#[derive(Default)]
struct Stream {
    transactions: BTreeMap<Place, (Timestamp, Vec<Changed>)>,
    outcomes: BTreeMap<TxnId, Outcome>,
}

/// What the healthy groups have after their tails.
#[derive(Default)]
struct Healthy {
    groups: BTreeSet<GroupId>,
    shards: BTreeSet<ShardId>,
    tails: Vec<Change>,
    /// The transfers of the bundles that are open in two of them, each with the timestamp that follows from the votes.
    voted: BTreeSet<(Timestamp, TxnId)>,
}

/// The result of a recovery.
struct Recovered {
    at: u64,
    plan: Plan,
    /// The number of facts before the disaster.
    applied: usize,
    healthy: Healthy,
    suspense: Vec<AccountId>,
    stream: Stream,
    keys: BTreeMap<Key, Value>,
    findings: Vec<Finding>,
}

fn place(row: &Change) -> Place {
    (row.at.date, row.txn)
}

fn sides(row: &Changed) -> Vec<Changed> {
    match row.sided() {
        Some((_, Sides::Both)) => vec![with_sides(row, Sides::Debit), with_sides(row, Sides::Credit)],
        Some((_, side)) => vec![with_sides(row, side)],
        None if matches!(row, Changed::Key(_)) => Vec::new(),
        None => vec![row.clone()],
    }
}

/// A posting may have got an outcome of its own beside it, from a participant's note.
fn is_same(one: &Changed, other: &Changed) -> bool {
    if matches!((one, other), (Changed::Posted(_), Changed::Posted(_))) {
        one.sided() == other.sided()
    } else {
        one == other
    }
}

/// The row as a recovery derives it. A group whose clock is behind the date of a new hold counts the timeout from its own date, which
/// is unknown until it applies the commit.
fn with_whole_timeout(row: &Change) -> Change {
    let mut row = row.clone();
    if let Changed::Transition(it) = &mut row.what
        && let Transition::Hold(hold) = &mut **it
    {
        hold.expires_at = hold.expires_at.and(hold.timeout.map(|timeout| hold.made_at + timeout));
    }
    row
}

/// The suspense account that a row creates for the huge shortfalls of one account.
fn own_suspense(row: &Change) -> Option<AccountId> {
    let Transition::Created((new, Some(Label::Account { name, .. }))) = transition(&row.what)? else { return None };
    name.as_str().starts_with("suspense:").then_some(new.id)
}

fn posted(row: &Changed) -> Option<&Transfer> {
    if let Changed::Posted(posting) = row { Some(&posting.transfer) } else { None }
}

impl Stream {
    fn of<'a>(rows: impl Iterator<Item = &'a Change>) -> Stream {
        let mut stream = Stream::default();
        for row in rows {
            for side in sides(&row.what) {
                stream.outcomes.extend(decided(row.txn, &side));
                stream.transactions.entry(place(row)).or_insert((row.at.timestamp, Vec::new())).1.push(side);
            }
        }
        stream
    }

    fn rows(&self, place: Place) -> &[Changed] {
        self.transactions.get(&place).map_or(&[], |(_, rows)| rows)
    }

    /// The date before which a ledger is closed.
    fn closed_before(&self, ledger: u32) -> Date {
        let updates = self.transactions.values().flat_map(|(_, rows)| rows).filter_map(Changed::updated);
        updates.filter(|it| it.ledger == ledger).map(|it| it.after.closed_before).max().unwrap_or_default()
    }

    /// It has the outcome that a row gives, if any, and the row itself unless `may_differ`. A closing may be dropped.
    fn has(&self, row: &Change, may_differ: bool, why: &str) -> Verdict {
        let may_differ = may_differ || row.what.updated().is_some_and(|it| it.account.is_definition());
        let found = self.rows(place(row));
        let is_there = |side: &Changed| {
            decided(row.txn, side).is_none_or(|(id, outcome)| self.outcomes.get(&id) == Some(&outcome))
                && (may_differ || found.iter().any(|it| is_same(it, side)))
        };
        if sides(&row.what).iter().all(is_there) {
            return Ok(());
        }
        Err(format!("it lacks {row:?}, {why}; of that transaction it has {found:?}"))
    }
}

impl Cut {
    /// The ledger of each healthy group after its tail, and the rest of what is known of them.
    fn healthy(&self, used: &[Used<'_>]) -> Result<(Vec<Ledger>, Healthy), String> {
        let (mut ledgers, mut healthy, mut votes) = (Vec::new(), Healthy::default(), BTreeMap::new());
        let mut scratch = Cut { key_changes: self.key_changes.clone(), ..Cut::default() };
        for &Used { group, log, .. } in used.iter().filter(|it| it.is_healthy) {
            // A new group that has applied nothing has no shard.
            let Some(mut ledger) = self.ledgers.get(&group).cloned() else { continue };
            while let Some(bytes) = log.get(ledger.applied().0 as usize) {
                let entry = from_slice(bytes).map_err(|error| format!("{group} has accepted no entry: {error}"))?;
                let chosen = Chosen { group, slot: ledger.applied(), entry: &entry };
                healthy.tails.extend(scratch.apply(&mut ledger, &chosen)?.0);
            }
            for open in [true, false].into_iter().flat_map(|own| ledger.bundles().prepared(group, own)) {
                let Some(other) = votes.insert(open.bundle.id, open.vote.at.timestamp) else { continue };
                let transfers: Vec<Transfer> = from_slice(&open.bundle.body).map_err(|error| error.to_string())?;
                healthy.voted.extend(transfers.iter().map(|it| (other.max(open.vote.at.timestamp), TxnId::from(it))));
            }
            healthy.groups.insert(group);
            healthy.shards.extend(ledger.view().map().shards_of(group));
            ledgers.push(ledger);
        }
        Ok((ledgers, healthy))
    }

    /// Judges what can be judged at once, and keeps the result for the end.
    pub(super) fn judge_disaster(&mut self, disaster: &Disaster<'_>) -> Verdict {
        let Disaster { at, plan, origin, parts, .. } = *disaster;
        let tips = backup::tips(origin, parts)?;
        verify(origin, parts, &tips)?;
        if !tips.last().is_some_and(|tip| tip.has_keys_at(tip.end)) {
            return Err("its end cannot be restored with keys".to_owned());
        }
        let (ledgers, healthy) = self.healthy(&disaster.used)?;
        let Some(recoveries) = &mut self.recoveries else { return Ok(()) };
        let pages = parts.iter().filter_map(|part| if let Part::Keys(page) = part { Some(page) } else { None });
        let result = Recovered {
            at,
            plan: plan.clone(),
            applied: recoveries.facts.len(),
            healthy,
            suspense: disaster.suspense.values().copied().chain(backup::rows(parts).filter_map(own_suspense)).collect(),
            stream: Stream::of(backup::rows(parts)),
            keys: pages.flat_map(|page| page.rows.iter().cloned()).collect(),
            findings: disaster.findings.clone(),
        };
        for row in ledgers.iter().flat_map(|ledger| ledger.timeline().changes(HistoryCursor::default())) {
            result.stream.has(&row, false, "which a healthy group has")?;
        }
        result.judge_findings(&ledgers)?;
        recoveries.has_applied(&result, disaster)?;
        disaster.stop.map_or(Ok(()), |stop| recoveries.has_stopped(&result, disaster, stop))?;
        recoveries.results.push(result);
        Ok(())
    }
}

impl Recoveries {
    /// Takes in the rows of an entry. `has_moved` if the group has got or lost anything with it, or is copying something out.
    pub(super) fn note(&mut self, &Chosen { group, slot, .. }: &Chosen<'_>, rows: &[Change], has_moved: bool) {
        self.facts.extend(rows.iter().map(|row| Fact { group, slot, row: row.clone() }));
        if has_moved {
            self.moved.insert(group, slot);
        }
    }

    fn has_stayed(&self, group: GroupId, since: Slot) -> bool {
        self.moved.get(&group).is_none_or(|last| *last < since)
    }

    /// Nothing is lost before the moment that the plan names, and nothing that a survivor knows to be chosen.
    fn has_applied(&self, result: &Recovered, Disaster { used, stop, .. }: &Disaster<'_>) -> Verdict {
        let mut known = BTreeMap::from_iter(used.iter().map(|it| (it.group, it.chosen)));
        known.extend(stop.map(|stop| (stop.group, stop.slot)));
        for Fact { group, slot, row } in &self.facts {
            if result.plan.exact_until.is_none_or(|exact| is_before(row.at, exact)) {
                result.stream.has(row, false, "which is before any loss")?;
            } else if known.get(group).is_some_and(|known| slot < known) && self.has_stayed(*group, *slot) {
                result.stream.has(row, false, "which a survivor has")?;
            }
        }
        Ok(())
    }

    /// The first commands of an entry that panics are kept, and nothing after them is applied (hazard B18).
    fn has_stopped(&self, result: &Recovered, disaster: &Disaster<'_>, stop: &Stop) -> Verdict {
        let Stop { group, slot, rows } = stop;
        if !result.plan.groups.iter().any(|it| (it.group, it.stopped) == (*group, Some(*slot))) {
            return Err(format!("{group} does not stop at {slot}"));
        }
        if !self.has_stayed(*group, *slot) {
            return Ok(());
        }
        // The group has really gone on, which a poisoned one cannot. So a vote in the entry may be refuted, and the rest with it.
        // And if a second group is lost, a transfer may lack its funding there.
        let dropped = result.findings.iter().find(|it| it.what == Repair::Dropped);
        let is_only_loss = self.facts.iter().all(|it| it.group == *group || result.healthy.groups.contains(&it.group));
        if is_only_loss && dropped.is_none_or(|first| rows.iter().any(|row| row.txn == first.txn)) {
            rows.iter().try_for_each(|row| result.stream.has(row, false, "which was applied before the panic"))?;
        }
        let is_private = |row: &Change| {
            matches!(row.what, Changed::Posted(Posting { sides: Sides::Both, kind: PostingKind::Alone, .. }))
        };
        let later = self.facts.iter().filter(|it| it.group == *group && it.slot >= *slot && !disaster.has_backup);
        let mut later = later.map(|it| &it.row).filter(|row| is_private(row) && !rows.contains(row));
        match later.find(|row| !result.stream.rows(place(row)).is_empty()) {
            Some(row) => Err(format!("it has {row:?}, which {group} has only written after the panic")),
            None => Ok(()),
        }
    }

    /// Judges all results by the whole run.
    pub(super) fn judge(&self, end: &End<'_>) -> Verdict {
        let truth = Stream::of(self.facts.iter().map(|fact| &fact.row));
        self.results.iter().try_for_each(|result| {
            let tails = Stream::of(result.healthy.tails.iter());
            let mut transactions = result.stream.transactions.keys();
            transactions
                .try_for_each(|place| result.is_true(*place, &truth, &tails))
                .and_then(|()| result.has_future(&self.facts[result.applied..]))
                .and_then(|()| result.has_closed_periods(&self.facts))
                .and_then(|()| result.has_answers(&truth, end))
                .and_then(|()| result.has_keys(&self.facts, &truth, end))
                .map_err(|text| format!("a recovery at {} us: {text}; the plan is {:?}", result.at, result.plan))
        })
    }
}

impl Recovered {
    /// A healthy account has all its rows, so it needs no repair. Nor does anything before the first loss.
    fn judge_findings(&self, healthy: &[Ledger]) -> Verdict {
        let is_healthy = |id: AccountId| {
            !self.suspense.contains(&id) && healthy.iter().any(|ledger| ledger.tenancy().shard_of(id).is_some())
        };
        for finding in &self.findings {
            let is_exact = self.is_exact(finding.at.timestamp);
            let is_wrong = match &finding.what {
                Repair::Completed | Repair::BundleEnded(_) | Repair::Dropped => false,
                Repair::Aborted => self.stream.outcomes.contains_key(&finding.txn),
                Repair::Suspense(it) => is_exact || is_healthy(it.debit) || is_healthy(it.credit),
                Repair::AccountRecreated(id) | Repair::AccountReopened(id) | Repair::FreezePassed(id) => {
                    is_exact || is_healthy(*id)
                }
                Repair::HoldRecreated(hold) | Repair::HoldVoided(hold) => is_exact || is_healthy(hold.first),
                Repair::Adopted | Repair::RecordRebuilt | Repair::PartlyLost | Repair::ClosingDropped(_) => is_exact,
                // A backup may have the rows without the keys.
                Repair::KeyLost(_) => self.plan.exact_until.is_none(),
            };
            if is_wrong {
                return Err(format!("it reports {finding:?}"));
            }
        }
        Ok(())
    }

    fn is_exact(&self, at: Timestamp) -> bool {
        self.plan.exact_until.is_none_or(|Moment { timestamp, .. }| at < timestamp)
    }

    fn findings_of(&self, (date, txn): Place) -> impl Iterator<Item = &Repair> {
        self.findings.iter().filter(move |it| (it.at.date, it.txn) == (date, txn)).map(|it| &it.what)
    }

    /// Whether the report has the repair that a row makes.
    fn is_reported(&self, row: &Changed) -> bool {
        self.findings.iter().any(|finding| match (&finding.what, transition(row)) {
            (Repair::Suspense(it), None) => posted(row) == Some(it),
            (Repair::Suspense(it), Some(Transition::Created((new, _)))) => [it.debit, it.credit].contains(&new.id),
            (Repair::Suspense(it), Some(Transition::Updated(updated))) => {
                updated.only_forces() && [it.debit, it.credit].contains(&updated.account)
            }
            (Repair::AccountRecreated(id), Some(Transition::Created((new, _)))) => new.id == *id,
            (Repair::AccountReopened(id), Some(Transition::Switched(switch))) => switch.account == *id,
            (Repair::HoldVoided(id), Some(Transition::Hold(hold))) => TxnId::from(&hold.transfer) == *id,
            _ => false,
        })
    }

    /// A transaction has really happened like this, or the report says otherwise. Before the first loss it has exactly its rows.
    fn is_true(&self, place: Place, truth: &Stream, tails: &Stream) -> Verdict {
        let ((timestamp, rows), txn) = (&self.stream.transactions[&place], place.1);
        // Both groups have voted on such a bundle, but its home may have given up on it.
        let is_guessed = |what: &Repair| matches!(what, Repair::Adopted | Repair::BundleEnded(_));
        if !tails.rows(place).is_empty() || self.findings_of(place).any(is_guessed) {
            return Ok(());
        }
        let is_right = match truth.transactions.get(&place) {
            None => rows.iter().all(|row| self.is_reported(row)),
            Some((at, real)) if self.is_exact(*at) && self.findings_of(place).next().is_none() => {
                at == timestamp && real.len() == rows.len() && rows.iter().all(|row| real.contains(row))
            }
            Some((at, real)) => {
                let mut postings = rows.iter().filter_map(posted);
                (at == timestamp || !self.is_exact(*at))
                    && postings.all(|own| real.iter().filter_map(posted).any(|it| it == own))
                    && rows
                        .iter()
                        .filter_map(|row| decided(txn, row))
                        .all(|(id, outcome)| id != txn || truth.outcomes.get(&id).is_none_or(|real| *real == outcome))
            }
        };
        if is_right {
            Ok(())
        } else {
            Err(format!("it has {rows:?} of {place:?}, but the run {:?}", truth.rows(place)))
        }
    }

    /// Whether a healthy group has prepared what it writes later, and the result must have it.
    fn is_due(&self, Fact { group, row, .. }: &Fact) -> bool {
        self.healthy.groups.contains(group)
            && (self.healthy.voted.contains(&(row.at.timestamp, row.txn)) || !self.stream.rows(place(row)).is_empty())
    }

    /// What healthy groups had in doubt is whole if it is there at all (hazard B17), and their bundles are there (hazard B25).
    fn has_future(&self, future: &[Fact]) -> Verdict {
        future.iter().filter(|fact| self.is_due(fact)).try_for_each(|Fact { row, .. }| {
            // A posting may stand for its outcome, and an account that is closed and opened again needs no row.
            let may_differ = matches!(row.what, Changed::Outcome(_))
                || matches!(transition(&row.what), Some(Transition::Switched(_)));
            let has = |row: &Change| self.stream.has(row, may_differ, "which a healthy group had prepared");
            has(row).or_else(|error| has(&with_whole_timeout(row)).or(Err(error)))
        })
    }

    /// A period that stays closed has every posting that it ever had, and only such a period keeps its totals (hazard R12).
    fn has_closed_periods(&self, facts: &[Fact]) -> Verdict {
        let closed = self.stream.closed_before(LEDGER);
        if let Some(key) = self.keys.keys().find(|key| KeptTotals::closing_of(key).is_some_and(|it| it.before > closed))
        {
            return Err(format!("it keeps {key:?}, but is only closed before {closed:?}"));
        }
        let is_closed = |row: &&Change| {
            posted(&row.what).is_some_and(|it| it.ledger == LEDGER && it.effective_date(row.at.date) < closed)
        };
        let mut rows = facts.iter().map(|fact| &fact.row).filter(is_closed);
        rows.try_for_each(|row| self.stream.has(row, false, "which is in a closed period"))
    }

    /// Before any loss, it has every outcome that a client had been told. Some rejections are not recorded.
    fn has_answers(&self, truth: &Stream, End { history, .. }: &End<'_>) -> Verdict {
        let transfers = history.transfers.iter().map(|(txn, it)| (txn, it.answers.first().copied()));
        let transactions = history.all_transactions();
        let transactions = transactions.filter(|(_, it)| it.transaction.writes()).map(|(txn, it)| (txn, it.outcome()));
        let late = truth.transactions.iter().filter(|(_, (at, _))| !self.is_exact(*at));
        let late = late.flat_map(|((_, txn), (_, rows))| rows.iter().filter_map(|row| decided(*txn, row)));
        let late = BTreeMap::from_iter(late);
        for (txn, answer) in transfers.chain(transactions).filter(|(txn, _)| !late.contains_key(*txn)) {
            let Some((_, told)) = answer.filter(|(at, _)| *at < self.at) else { continue };
            if truth.outcomes.get(txn) == Some(&told) && self.stream.outcomes.get(txn) != Some(&told) {
                return Err(format!("{txn} was answered with {told:?}, and has {:?}", self.stream.outcomes.get(txn)));
            }
        }
        Ok(())
    }

    /// The keys of healthy shards have all applied writes, and those of the transactions that were completed.
    fn has_keys(&self, facts: &[Fact], truth: &Stream, end: &End<'_>) -> Verdict {
        let commits = |row: &Changed| matches!(row, Changed::Outcome(it) if it.outcome == Outcome::Committed);
        let mut transactions = self.stream.transactions.iter();
        if transactions.any(|(place, (_, rows))| truth.rows(*place).is_empty() && rows.iter().any(commits)) {
            // The run has discarded this commit, so what it writes is not known.
            return Ok(());
        }
        let (applied, future) = facts.split_at(self.applied);
        let due = applied.iter().chain(future.iter().filter(|fact| self.is_due(fact))).map(|fact| &fact.row);
        let mut rows = Vec::from_iter(due.chain(&self.healthy.tails).filter(|row| matches!(row.what, Changed::Key(_))));
        rows.sort_by_key(|row| row.at.timestamp);
        let mut expected = BTreeMap::from_iter(self.keys.keys().map(|key| (key, None)));
        for row in rows {
            if let Changed::Key((key, value)) = &row.what {
                expected.insert(key, value.as_ref());
            }
        }
        let closed = self.stream.closed_before(LEDGER);
        let is_promised = |key: &Key| {
            KeptTotals::closing_of(key).is_none_or(|it| it.before <= closed)
                && (self.plan.exact_until.is_none() || self.healthy.shards.contains(&end.map.shard_of_key(key)))
                && !self.findings.iter().any(|it| matches!(&it.what, Repair::KeyLost(lost) if lost == key))
        };
        match expected.into_iter().find(|&(key, value)| self.keys.get(key) != value && is_promised(key)) {
            Some((key, value)) => Err(format!("{key:?} is {:?} instead of {value:?}", self.keys.get(key))),
            None => Ok(()),
        }
    }
}
