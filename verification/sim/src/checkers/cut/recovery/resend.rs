//! Does what the guide tells clients after a recovery: restores the result into a real ledger, and resends their
//! requests in order.
//!
//! Every request that had committed is sent again, whether its client knew that or not. The posted totals and the keys
//! must then be those of the run. An account or a key may only differ once it is *disturbed*: by a request that may be
//! rejected now and is, by the expiry of a hold, by a kept transaction that the run has discarded, or for a key, by a
//! line of the report.
//!
//! Keys that may have lifetimes are disturbed from the start, and only `recovery::keys` checks them: a resent put
//! begins its lifetime again, and an unrecorded write is never resent. Of the other keys only the values are compared,
//! because a resent write gets a new revision.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::backup::Replay;
use drachma_ledger::backup::chain::{BackupPart, FIRST_TIMESTAMP};
use drachma_ledger::lsm::MemoryDevice;
use drachma_ledger::output::{ApplyOutput, CommandResult};
use drachma_ledger::recover::RecoveryFinding;
use drachma_ledger::{Genesis, Ledger, LedgerLimits};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, Ballot, ClusterId, Epoch, GroupId, ReplicaId, TransferId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::command::{
    Capacity, ClientCommand, Command, CommandKind, Entry, EntryContent, LeaderStart,
};
use drachma_protocol::model::{
    ChangeContent, ClosingRequest, Grant, Key, KeyEntry, Operation, Outcome, Posting, PostingKind, Reason, Revision,
    Sides, Subject, Transaction, Transfer, TransferResult, Transition, UserRole,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, LogTime, Span};
use drachma_protocol::wire::codec::to_vec;

use super::super::replay::transition;
use super::super::revisions::write_keys;
use super::super::{accounts, keys};
use super::{Recoveries, RecoveryResult, Stream, StreamPosition, position_of};
use crate::backup;
use crate::checkers::Verdict;
use crate::client::key_ranges::KeyRange;
use crate::restore::RestoreJob;

const GROUP: GroupId = GroupId(1);
/// The log time of an entry, so that no request has to wait for a budget.
const STEP: Span = Span::from_millis(1_000);

struct Cluster {
    ledger: Ledger,
    date: Date,
}

impl Cluster {
    fn restore(origin: &StreamOrigin, parts: &[BackupPart]) -> Result<Cluster, String> {
        let tips = backup::tips(origin, parts)?;
        let cut = tips.last().map_or(FIRST_TIMESTAMP, |tip| tip.end);
        let genesis = Genesis {
            group: GROUP,
            map: ShardMap::new(origin.layout.clone(), vec![GROUP; origin.layout.shards()]),
            accounts: origin.accounts,
            initial_balance: origin.initial_balance,
            limits: LedgerLimits::default(),
            ancestors: vec![(ClusterId(1), cut)],
        };
        // No operator repeats a closing here, and all keys must end as in the run.
        let job = RestoreJob { origin, parts, genesis, table_parts: 16, drops_closings: false };
        let ledger = job.load(&mut job.build(vec![GROUP], 0, &mut Rng::new(0))?, GROUP)?;
        let date = backup::rows(parts).map(|row| row.at.date).max().unwrap_or_default();
        let mut cluster = Cluster { ledger, date };
        let ballot = Ballot { round: 1, replica: ReplicaId(1) };
        let start = LeaderStart { ballot, members: Some(Vec::new()), capacity: Capacity::default() };
        cluster.apply(EntryContent::LeaderStart(start));
        Ok(cluster)
    }

    fn apply(&mut self, content: EntryContent) -> Vec<ApplyOutput> {
        let slot = self.ledger.applied();
        let entry = Entry { format: FORMAT, time: LogTime(slot.0 * STEP.0), date: self.date, content };
        let mut outputs = Vec::new();
        self.ledger.begin(slot, to_vec(&entry));
        while !self.ledger.apply(512, &mut outputs) {
            // A restore leaves a long history in files. Reading comes before the other tasks, and writes nothing.
            if self.ledger.is_reading() {
                let task = self.ledger.next_task().expect("the restored files are intact");
                let Ok(()) = task.execute(&mut MemoryDevice::default());
            }
        }
        outputs
    }

    fn send(&mut self, request: &Request) -> Result<Outcome, String> {
        let (kind, body) = match request.single {
            Some(transfer) => (CommandKind::Transfers, to_vec(&vec![transfer]).into()),
            None => (CommandKind::Transaction, to_vec(&request.transaction).into()),
        };
        let command = ClientCommand { kind, deadline: STEP, epoch: Epoch(1), count: 1, body };
        let outputs = self.apply(EntryContent::Commands(vec![Command::client(command, request.grant())]));
        for output in &outputs {
            let ApplyOutput::Client(output) = output else { continue };
            let result = match &output.result {
                CommandResult::Transaction(done) => done.result,
                CommandResult::Transfers { items, .. } if items.is_empty() => return Ok(Outcome::Committed),
                CommandResult::Transfers { items, .. } => items[0].result,
                _ => continue,
            };
            if let TransferResult::Done(outcome) = result {
                return Ok(outcome);
            }
        }
        Err(format!("{:?} gets no outcome: {outputs:?}", request.transaction))
    }

    /// Whether a guard of a transaction is false now. A guard is a condition, but its failure is reported as a conflict
    /// and leaves the name free. Any other conflict would mean that the recovery has kept the wrong content.
    fn fails_guard(&self, transaction: &Transaction) -> bool {
        let accounts: BTreeMap<_, _> = accounts(&self.ledger).into_iter().collect();
        transaction.guards().iter().any(|guard| {
            let account = guard.subject().and_then(Subject::account).and_then(|id| accounts.get(&id));
            account.is_some_and(|account| !guard.holds_for(account))
        })
    }
}

struct Request {
    transaction: Transaction,
    /// Its only transfer, if that was sent without a transaction.
    single: Option<Transfer>,
}

impl Request {
    /// The request that has committed these rows; `None` for a rejection or an expiry.
    fn of(recoveries: &Recoveries, (at, txn): StreamPosition, rows: &[ChangeContent]) -> Option<Request> {
        if let Some(transaction) = recoveries.committed(txn, rows) {
            return Some(Request { transaction: transaction.clone(), single: None });
        }
        let (operation, single) = rows.iter().find_map(|row| match (row, transition(row)) {
            (ChangeContent::Posted(Posting { transfer, kind, .. }), _) if *kind != PostingKind::Within => {
                Some((Operation::Transfer(*transfer), Some(*transfer)))
            }
            (_, Some(Transition::Created((new, _)))) => Some((Operation::Create(*new), None)),
            _ => None,
        })?;
        let unused = TransferId(u128::MAX / 3 - u128::from(at.0));
        Some(Request { transaction: Transaction::new(unused, Vec::new(), vec![operation]), single })
    }

    /// The rights to send it. Only its author may request a closing, and only a closer may record one.
    fn grant(&self) -> Grant {
        if let Some(author) = ClosingRequest::of(&self.transaction).and_then(|request| request.by) {
            Grant::new(author, &[UserRole::Manager], None, None).expect("it has no bounds")
        } else if self.transaction.updates().any(|update| update.closed_before.is_some()) {
            Grant::of_closer(None)
        } else {
            Grant::UNRESTRICTED
        }
    }

    /// Whether it may be rejected wherever it runs: by a condition, because its hold has expired or a total is full, or
    /// because only the test format version accepts it.
    fn may_fail(&self, (_, txn): StreamPosition, reason: Reason) -> bool {
        matches!(reason, Reason::Condition | Reason::PendingExpired | Reason::Overflow)
            || self.transaction.reject_if_misleading(|| txn, Date(0)).is_some()
    }
}

#[derive(Default)]
struct Subjects {
    accounts: BTreeSet<AccountId>,
    keys: BTreeSet<Key>,
}

impl Subjects {
    fn add_keys(&mut self, transaction: &Transaction) {
        for subject in transaction.subjects() {
            if let Subject::Key(key) = subject {
                self.keys.insert(key.clone());
            }
        }
    }

    fn add(&mut self, transaction: &Transaction) {
        self.accounts.extend(transaction.subjects().filter_map(Subject::account));
        self.add_keys(transaction);
    }
}

/// Restores the result of a recovery, resends the requests, and compares the state with that of the run.
pub(super) fn check(recoveries: &Recoveries, result: &RecoveryResult, truth: &Stream) -> Verdict {
    let Some(parts) = &result.parts else { return Ok(()) };
    let mut cluster = Cluster::restore(&result.origin, parts)?;

    // Find what is disturbed from the start: by the report, or by kept transactions that the run has discarded.
    let mut disturbed = Subjects::default();
    let mut reordered = BTreeSet::new();
    for finding in &result.findings {
        match finding {
            RecoveryFinding::AccountOrder((account, _)) => _ = reordered.insert(*account),
            RecoveryFinding::KeyOrder(key) => _ = disturbed.keys.insert(key.clone()),
            _ => {}
        }
    }
    for subject in recoveries.requests.values().flat_map(Transaction::subjects) {
        if let Subject::Key(key) = subject
            && matches!(KeyRange::of(key), Some(KeyRange::Timed | KeyRange::Lock))
        {
            disturbed.keys.insert(key.clone());
        }
    }
    let mut guessed = BTreeSet::new();
    for (place, (_, rows)) in result.stream.transactions.iter().filter(|(place, _)| !result.matches_run(**place, truth))
    {
        let (_, txn) = *place;
        guessed.insert(txn);
        disturbed.accounts.extend(rows.iter().filter_map(ChangeContent::accounts).flatten().chain([txn.first]));
        if let Some(transaction) = recoveries.committed(txn, rows) {
            disturbed.add(transaction);
        }
    }

    // Replay the run for the expected state, and resend each request from after the cut.
    let applied: BTreeSet<StreamPosition> =
        recoveries.written_rows[..result.applied].iter().map(|fact| position_of(&fact.row)).collect();
    let opening = Replay::new(&result.origin);
    let mut totals: BTreeMap<_, _> =
        opening.accounts().map(|account| (account.id, [account.debits_posted, account.credits_posted])).collect();
    let mut values = BTreeMap::new();
    for (&place, (_, rows)) in &truth.transactions {
        let (timestamp, txn) = place;
        let is_kept = result.matches_run(place, truth);
        if !is_kept && !applied.contains(&place) {
            continue;
        }
        let Some(request) = Request::of(recoveries, place, rows) else {
            disturbed.accounts.extend(rows.iter().filter(|_| !is_kept).filter_map(ChangeContent::accounts).flatten());
            continue;
        };
        let transaction = &request.transaction;
        for row in rows {
            let ChangeContent::Posted(Posting { transfer, sides, .. }) = row else { continue };
            let (account, side) = if *sides == Sides::Debit { (transfer.debit, 0) } else { (transfer.credit, 1) };
            totals.entry(account).or_default()[side] += transfer.amount;
        }
        write_keys(&mut values, transaction, Revision::INITIAL, |_, _| Date(0));
        let has_disturbed_key = transaction.subjects().any(
            |subject| matches!(subject, Subject::Key(key) if disturbed.keys.contains(key) || result.has_lost(key)),
        );
        if guessed.contains(&txn) {
            disturbed.add(transaction);
            continue;
        }
        if result.is_exact(timestamp) {
            continue;
        }
        if has_disturbed_key {
            disturbed.add_keys(transaction);
        }
        let Outcome::Rejected(reason) = cluster.send(&request)? else { continue };
        let mut touched = transaction.subjects().filter_map(Subject::account);
        let may_be_rejected = has_disturbed_key
            || request.may_fail(place, reason)
            || (reason == Reason::IdConflict && cluster.fails_guard(transaction))
            || touched.any(|account| reordered.contains(&account) || disturbed.accounts.contains(&account));
        if is_kept || !may_be_rejected {
            return Err(format!("{transaction:?} is rejected with {reason} when it is resent; kept: {is_kept}"));
        }
        disturbed.add(transaction);
    }

    // Everything that is undisturbed must now be as in the run.
    for (id, account) in accounts(&cluster.ledger).into_iter().filter(|(id, _)| !disturbed.accounts.contains(id)) {
        let expected = totals.get(&id).copied().unwrap_or_default();
        if [account.debits_posted, account.credits_posted] != expected {
            return Err(format!("after resending, {account:?} does not have the totals {expected:?}"));
        }
    }
    let value = |(key, entry): (Key, KeyEntry)| (key, entry.value);
    let found: BTreeMap<_, _> = keys(&cluster.ledger).into_iter().map(value).collect();
    let values: BTreeMap<_, _> = values.into_iter().map(value).collect();
    let mut promised = found.keys().chain(values.keys()).filter(|key| !disturbed.keys.contains(key));
    match promised.find(|key| found.get(key) != values.get(key) && !result.has_lost(key)) {
        Some(key) => Err(format!("after resending, {key:?} is {:?} instead of {:?}", found.get(key), values.get(key))),
        None => Ok(()),
    }
}
