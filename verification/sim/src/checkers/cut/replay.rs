//! Replays the changes of all groups in the order of their timestamps.
//!
//! Every prefix must be a state that a single ledger could have had: whole transactions, and no broken rule. Reads,
//! conditions and trial balances must have seen the prefix that their timestamps name, and the last prefix is the state
//! of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::message::cut::CodeTotals;
use drachma_protocol::model::{
    Account, Change, ChangeContent, Condition, Flags, Key, KeyEntry, Operation, Outcome, PendingState, Posting,
    PostingKind, Reply, Sides, Subject, Transition,
};
use drachma_protocol::time::{Date, Moment, Timestamp};

use super::controls::{self, AccountHistories};
use super::revisions::holds_for_key;
use crate::checkers::{FinalState, Verdict};
use crate::history::{AuditRecord, History, TransactionRecord};

/// The rows of all groups, by transaction. A row with both sides is kept as two, as it is after a move.
#[derive(Default)]
pub(super) struct SerialOrder(BTreeMap<(Timestamp, TxnId), (Date, Vec<ChangeContent>)>);

/// The conditions of committed transactions.
pub(super) type Conditions = BTreeMap<(Timestamp, TxnId), Vec<Condition>>;

#[derive(Clone, Default)]
pub(super) struct ReplayState {
    pub(super) accounts: BTreeMap<AccountId, Account>,
    pub(super) keys: BTreeMap<Key, KeyEntry>,
}

pub(super) fn transition(row: &ChangeContent) -> Option<&Transition> {
    if let ChangeContent::Transition(transition) = row { Some(transition) } else { None }
}

/// The id that a row of `txn` decides, and the outcome.
pub(super) fn decided(txn: TxnId, row: &ChangeContent) -> Option<(TxnId, Outcome)> {
    match row {
        ChangeContent::Outcome(decided) => Some((decided.id, decided.outcome)),
        ChangeContent::Posted(Posting { kind: PostingKind::Alone, sides: Sides::Debit, .. }) => {
            Some((txn, Outcome::Committed))
        }
        _ => None,
    }
}

/// Whether the rows of `txn` commit `id`.
fn commits(txn: TxnId, rows: &[ChangeContent], id: TxnId) -> bool {
    rows.iter().any(|row| decided(txn, row) == Some((id, Outcome::Committed)))
}

pub(super) fn with_sides(row: &ChangeContent, sides: Sides) -> ChangeContent {
    match (row, transition(row)) {
        // An id moves with its debit account, so only that side says whether a posting is also an outcome.
        (ChangeContent::Posted(posted), _) if (sides, posted.kind) == (Sides::Credit, PostingKind::Alone) => {
            ChangeContent::Posted(Posting { sides, kind: PostingKind::Recorded, ..*posted })
        }
        (ChangeContent::Posted(posted), _) => ChangeContent::Posted(Posting { sides, ..*posted }),
        (_, Some(Transition::Hold(hold))) => {
            ChangeContent::Transition(Box::new(Transition::Hold(hold.with_sides(sides))))
        }
        _ => row.clone(),
    }
}

/// The account that a row with one side changes.
fn account_of(row: &ChangeContent) -> Option<AccountId> {
    match (row.transfer_and_sides(), row) {
        (Some((transfer, sides)), _) => Some(if sides == Sides::Debit { transfer.debit } else { transfer.credit }),
        (_, ChangeContent::Transition(transition)) => Some(transition.accounts()[0]),
        _ => None,
    }
}

impl SerialOrder {
    pub(super) fn add(&mut self, Change { at, txn, what, .. }: Change) -> Verdict {
        let (date, rows) = self.0.entry((at.timestamp, txn)).or_insert((at.date, Vec::new()));
        if *date != at.date {
            return Err(format!("{txn} has the date {date:?}, but {at:?} in {what:?}"));
        }
        match what.transfer_and_sides() {
            Some((_, Sides::Both)) => rows.extend([Sides::Debit, Sides::Credit].map(|side| with_sides(&what, side))),
            Some((_, side)) => rows.push(with_sides(&what, side)),
            None => rows.push(what),
        }
        Ok(())
    }

    pub(super) fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (&(timestamp, txn), (date, rows)) in &self.0 {
            let at = Moment { date: *date, timestamp };
            changes.extend(rows.iter().map(|what| Change { at, txn, by: None, what: what.clone() }));
        }
        changes
    }

    /// Moves change no row: the groups have at the end what they had when each row was new.
    pub(super) fn check_equal(&self, kept: &SerialOrder) -> Verdict {
        for key in self.0.keys().chain(kept.0.keys()) {
            let [new, now] = [self, kept].map(|order| order.0.get(key));
            let is_same = new.zip(now).is_some_and(|((date, new), (kept_date, now))| {
                date == kept_date && new.len() == now.len() && new.iter().all(|row| now.contains(row))
            });
            if !is_same {
                return Err(format!("the rows of {key:?} were {new:?}, and are {now:?}"));
            }
        }
        Ok(())
    }

    /// The timestamp and result of each id.
    pub(super) fn outcomes(&self) -> Result<BTreeMap<TxnId, (Timestamp, Outcome)>, String> {
        let mut outcomes = BTreeMap::new();
        for ((timestamp, txn), (_, rows)) in &self.0 {
            for row in rows {
                let Some((id, outcome)) = decided(*txn, row) else { continue };
                if let Some(other) =
                    outcomes.insert(id, (*timestamp, outcome)).filter(|earlier| earlier.0 != *timestamp)
                {
                    return Err(format!("{id} has an outcome at {:?}, and one at {timestamp:?}", other.0));
                }
            }
        }
        Ok(outcomes)
    }

    /// Returns the state after all changes.
    pub(super) fn replay(
        &self,
        mut state: ReplayState,
        conditions: &Conditions,
        end: &FinalState<'_>,
    ) -> Result<ReplayState, String> {
        let history = end.history;
        let outcomes = self.outcomes()?;
        let mut audits: Vec<_> = history.audits.iter().collect();
        audits.sort_by_key(|audit| std::cmp::Reverse(audit.balance.cut));
        let cuts =
            audits.iter().map(|audit| (audit.invoked, audit.balance.cut)).chain(history.backup.checked.iter().copied());
        let of_books = history.books.iter().filter_map(|record| Some((record.invoked, record.reading.cut()?)));
        let unrecorded = history.transactions.iter().filter(|(_, record)| record.transaction.is_unrecorded);
        let unrecorded: BTreeMap<_, _> =
            unrecorded.map(|(txn, record)| (TxnId::unrecorded(txn.id), (txn, record))).collect();
        let mut timestamps = BTreeMap::new();
        for (timestamp, txn) in self.0.keys() {
            timestamps.extend(unrecorded.get(txn).map(|(requested, _)| (**requested, *timestamp)));
        }
        timestamps.extend(outcomes.iter().map(|(txn, (timestamp, _))| (*txn, *timestamp)));
        check_cuts_are_fresh(cuts.chain(of_books), history, &timestamps)?;

        // Apply each transaction in turn, and check each trial balance when the replay reaches its cut.
        let mut histories = AccountHistories::new(history);
        for ((timestamp, txn), (date, rows)) in &self.0 {
            while let Some(audit) = audits.pop_if(|audit| audit.balance.cut <= *timestamp) {
                state.check_trial_balance(audit, end)?;
            }
            let record = history.transactions.get(txn).or_else(|| history.pending_accounts.get(txn));
            // The log names the content that has committed across groups. Within one, only the history does.
            let requested = record.filter(|record| record.is_recorded() && commits(*txn, rows, *txn));
            // An unrecorded write only has a row if it commits.
            let requested = requested.or_else(|| unrecorded.get(txn).map(|(_, record)| *record));
            let requested = requested.map(|record| &record.transaction.conditions);
            let required = conditions.get(&(*timestamp, *txn)).or(requested);
            check_whole(*timestamp, *txn, rows, &outcomes)
                .and_then(|()| required.into_iter().flatten().try_for_each(|one| state.check_condition(one)))
                .and_then(|()| record.map_or(Ok(()), |record| state.check_reads(*txn, record, rows)))
                .and_then(|()| state.apply(rows, *date))
                .and_then(|changed| histories.add(*txn, rows, &changed))
                .map_err(|text| format!("{txn} at {timestamp:?}: {text}"))?;
        }
        audits.iter().try_for_each(|audit| state.check_trial_balance(audit, end))?;
        histories.check()?;
        Ok(state)
    }
}

/// All rows of a transaction have its timestamp, and the outcome of an operation names the transaction.
fn check_whole(
    timestamp: Timestamp,
    txn: TxnId,
    rows: &[ChangeContent],
    outcomes: &BTreeMap<TxnId, (Timestamp, Outcome)>,
) -> Verdict {
    for row in rows {
        if let Some((transfer, sides)) = row.transfer_and_sides() {
            let other = if sides == Sides::Debit { Sides::Credit } else { Sides::Debit };
            if !rows.iter().any(|candidate| candidate.transfer_and_sides() == Some((transfer, other))) {
                return Err(format!("the other side of {row:?} is elsewhere"));
            }
        }
        let ChangeContent::Posted(posted) = row else { continue };
        for id in [txn, TxnId::from(&posted.transfer)] {
            let found = outcomes.get(&id).filter(|_| !commits(txn, rows, id));
            // A derived id has no outcome of its own, so one under that id belongs to another request.
            if let Some(found) = found.filter(|(at, _)| id == txn || (*at == timestamp && !txn.derives(id.id))) {
                return Err(format!("the outcome of {id} is apart from {row:?}: {found:?}"));
            }
        }
    }
    Ok(())
}

/// A trial balance, a backup, a report or a list has everything that was acknowledged before it was asked for.
fn check_cuts_are_fresh(
    cuts: impl Iterator<Item = (u64, Timestamp)>,
    history: &History,
    timestamps: &BTreeMap<TxnId, Timestamp>,
) -> Verdict {
    let transfers = history.transfers.iter().map(|(txn, record)| (txn, record.answers.first().copied()));
    let transactions = history.all_transactions();
    let transactions =
        transactions.filter(|(_, record)| record.transaction.writes()).map(|(txn, record)| (txn, record.outcome()));
    let committed: Vec<_> = transfers
        .chain(transactions)
        .filter_map(|(txn, answer)| {
            let (at, _) = answer.filter(|(_, outcome)| *outcome == Outcome::Committed)?;
            Some((txn, at, *timestamps.get(txn)?))
        })
        .collect();
    for (invoked, cut) in cuts {
        if let Some((txn, ..)) = committed.iter().find(|(_, at, timestamp)| *at < invoked && *timestamp >= cut) {
            return Err(format!(
                "{txn} was acknowledged before {cut:?} was asked for at {invoked}, and is not below it"
            ));
        }
    }
    Ok(())
}

impl ReplayState {
    fn account(&mut self, id: AccountId) -> Result<&mut Account, String> {
        self.accounts.get_mut(&id).ok_or_else(|| format!("{id} does not exist yet"))
    }

    /// Applies a transaction with this date; returns the accounts that it has changed.
    fn apply(&mut self, rows: &[ChangeContent], date: Date) -> Result<Vec<Account>, String> {
        let mut before = BTreeMap::new();
        let mut reopened = BTreeSet::new();
        rows.iter().try_for_each(|row| self.check_open_period(row, date))?;
        // Creations come first, because the rows of different logs are in no order.
        for row in rows {
            if let Some(Transition::Created((new, _))) = transition(row)
                && self.accounts.insert(new.id, Account::from(*new)).is_some()
            {
                return Err(format!("{} exists already", new.id));
            }
        }
        for row in rows {
            if let Some(id) = account_of(row) {
                before.entry(id).or_insert(*self.account(id)?);
            }
            match (row, transition(row)) {
                (ChangeContent::Key((key, Some(entry))), _) => _ = self.keys.insert(key.clone(), entry.clone()),
                (ChangeContent::Key((key, None)), _) => _ = self.keys.remove(key),
                (_, Some(Transition::Switched(switch))) => {
                    let account = self.account(switch.account)?;
                    if account.flags.has(Flags::CLOSED) == switch.is_closed {
                        return Err(format!("{switch:?} changes nothing"));
                    }
                    let open = account.flags.without(Flags::CLOSED);
                    account.flags = if switch.is_closed { open.with(Flags::CLOSED) } else { open };
                    reopened.insert(switch.account);
                }
                (_, Some(Transition::Updated(updated))) => {
                    let account = self.account(updated.account)?;
                    controls::check_update(account, updated, date)?;
                    account.controls = updated.after;
                }
                _ => self.add_amount(row)?,
            }
        }
        for row in rows.iter().filter(|row| matches!(row, ChangeContent::Posted(_))) {
            let id = account_of(row).filter(|id| !reopened.contains(id));
            if id.is_some_and(|id| self.accounts[&id].flags.has(Flags::CLOSED)) {
                return Err(format!("a closed account gets {row:?}"));
            }
        }
        before.iter().try_for_each(|(id, before)| controls::check_controls(before, &self.accounts[id], rows))?;
        Ok(before.keys().map(|id| self.accounts[id]).collect())
    }

    /// No posting follows the closing of its period.
    fn check_open_period(&self, row: &ChangeContent, date: Date) -> Verdict {
        let ChangeContent::Posted(Posting { transfer, .. }) = row else { return Ok(()) };
        let effective = if transfer.effective_at > Date(0) { transfer.effective_at } else { date };
        match self
            .accounts
            .get(&AccountId::of_ledger(transfer.ledger))
            .map(|definition| definition.controls.closed_before)
        {
            Some(closed) if effective < closed => Err(format!("{row:?} follows the closing before {closed:?}")),
            _ => Ok(()),
        }
    }

    fn add_amount(&mut self, row: &ChangeContent) -> Verdict {
        let (Some((transfer, sides)), Some(id)) = (row.transfer_and_sides(), account_of(row)) else { return Ok(()) };
        let account = self.account(id)?;
        let (posted, pending) = match sides {
            Sides::Debit => (&mut account.debits_posted, &mut account.debits_pending),
            _ => (&mut account.credits_posted, &mut account.credits_pending),
        };
        let (sum, changed) = match transition(row) {
            Some(Transition::Hold(hold)) if hold.state == PendingState::Open => {
                (pending.checked_add(transfer.amount), pending)
            }
            Some(_) => (pending.checked_sub(transfer.amount), pending),
            None => (posted.checked_add(transfer.amount), posted),
        };
        *changed = sum.ok_or_else(|| format!("{id} cannot take {row:?}"))?;
        Ok(())
    }

    /// A condition of a committed transaction holds after the changes before it.
    fn check_condition(&self, condition: &Condition) -> Verdict {
        let account = condition.subject().and_then(Subject::account).and_then(|id| self.accounts.get(&id));
        let holds = match condition {
            _ if let Some(Subject::Key(key)) = condition.subject() => holds_for_key(condition, self.keys.get(key)),
            // The checker of names has these.
            Condition::Committed(_) | Condition::Never(_) => true,
            // For a guard, an account that the transaction creates is empty.
            _ => condition.holds_for(&account.copied().unwrap_or_default()),
        };
        if holds { Ok(()) } else { Err(format!("it has committed, but {condition:?} is false for {account:?}")) }
    }

    /// The keys that a transaction has read, and the accounts that it has read and not changed, are as the changes
    /// before it have left them.
    fn check_reads(&self, txn: TxnId, record: &TransactionRecord, rows: &[ChangeContent]) -> Verdict {
        let first = record.answers.iter().filter(|answer| !answer.replayed).find_map(|answer| answer.replies.as_ref());
        let is_decided_here = record.is_recorded() && commits(txn, rows, txn);
        let Some(replies) = first.filter(|_| is_decided_here) else { return Ok(()) };
        for (operation, reply) in record.transaction.operations.iter().zip(replies) {
            let is_right = match (operation, reply) {
                (Operation::Get(key), Reply::Value(entry)) => self.keys.get(key) == entry.as_ref(),
                (Operation::Read(id), Reply::Account(account)) => {
                    self.accounts.get(id) == Some(account) || rows.iter().any(|row| account_of(row) == Some(*id))
                }
                _ => true,
            };
            if !is_right {
                return Err(format!("{operation:?} has returned {reply:?}, which is not the state at its timestamp"));
            }
        }
        Ok(())
    }

    /// Checks a trial balance against this state, which is the one at its cut.
    fn check_trial_balance(&self, audit: &AuditRecord, end: &FinalState<'_>) -> Verdict {
        let mut codes: BTreeMap<u16, CodeTotals> = BTreeMap::new();
        for account in
            self.accounts.values().filter(|account| account.ledger == audit.ledger && !account.id.is_definition())
        {
            let sum = codes.entry(account.code).or_insert(CodeTotals { code: account.code, ..CodeTotals::default() });
            sum.accounts += u64::from(!end.map.layout.is_reserved(account.id));
            sum.debits += account.debits_posted;
            sum.credits += account.credits_posted;
        }
        codes.retain(|_, sum| sum.accounts > 0 || sum.debits.max(sum.credits) > 0.into());
        if codes.values().eq(&audit.balance.codes) {
            return Ok(());
        }
        Err(format!("{audit:?} differs from the sums at its cut: {codes:?}"))
    }

    /// The changes lead to the state of the cluster.
    pub(super) fn check_equal(&self, last: &ReplayState) -> Verdict {
        for id in self.accounts.keys().chain(last.accounts.keys()) {
            let replayed = self.accounts.get(id);
            let found = last.accounts.get(id);
            if replayed != found {
                return Err(format!("the changes lead to {replayed:?}, but the cluster has {found:?}"));
            }
        }
        match self.keys.keys().chain(last.keys.keys()).find(|key| self.keys.get(key) != last.keys.get(key)) {
            Some(key) => Err(format!(
                "the changes of {key:?} lead to {:?}, but the cluster has {:?}",
                self.keys.get(key),
                last.keys.get(key)
            )),
            None => Ok(()),
        }
    }
}
