//! Replays the change stream, and checks that every prefix is a state that a ledger can have. The replayed state is
//! called the *books*.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::cut::StateCheck;
use drachma_protocol::model::{
    Account, AppliedUpdate, Change, ChangeContent, Chart, Checksums, ClosingRequest, Condition, ContentDigest, Flags,
    Freeze, HeldCondition, Key, KeyEntry, KeyParts, LedgerSetting, MetadataPair, Operation, Outcome, PendingState,
    PendingTransfer, PeriodFence, Put, Revision, Sides, Transaction, Transfer, Transition, UserName, Value, checksum,
};
use drachma_protocol::planted::planted;
use drachma_protocol::stream::OpeningWindows;
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

use super::BookedKeys;
use crate::collections::table::Table;

/// What is wrong with a stream.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ReplayError {
    /// A transaction cannot follow those before it.
    #[error("transaction {txn} at timestamp {}: {fault}", at.0)]
    Impossible {
        at: Timestamp,
        txn: TxnId,
        /// The rule that the transaction breaks.
        fault: String,
    },
    /// The changes lead to another state than the cluster had.
    #[error("the changes below timestamp {} do not lead to the {what} that the cluster had then", cut.0)]
    Differs {
        cut: Timestamp,
        /// The part of the state that differs.
        what: &'static str,
    },
}

/// Postings dated in a closed period. In version 0.3.0, a client could record a closing before all groups had its
/// fence. They are not a [`ReplayError`], because they stay in the history of every cluster that was restored from it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LatePostings {
    /// The number of their transactions.
    pub transactions: u64,
    /// The first of these transactions.
    pub first: TxnId,
    /// The timestamp of the last of them.
    pub last_at: Timestamp,
}
wire_struct!(LatePostings { transactions, first, last_at });

/// The digest of the accounts that have not changed since the last check. A backup has a check for every hour, so
/// hashing all accounts for each would take longer than replaying the changes.
#[derive(Clone, Default)]
struct UnchangedAccounts {
    digest: u128,
    /// Whether the digest includes the account with this index. Newer accounts have no entry.
    is_included: Vec<bool>,
    /// The indexes of the entries that are false.
    changed: Vec<usize>,
}

impl UnchangedAccounts {
    /// Takes an account out, before it changes.
    fn exclude(&mut self, index: usize, account: &Account) {
        if self.is_included.get(index) == Some(&true) {
            let mut sums = Checksums::default();
            sums.add_account(account);
            self.digest = self.digest.wrapping_sub(sums.accounts);
            self.is_included[index] = false;
            self.changed.push(index);
        }
    }

    fn digest_of_all(&self, accounts: &[BookedAccount]) -> u128 {
        let mut sums = Checksums { accounts: self.digest, ..Checksums::default() };
        for index in self.changed.iter().copied().chain(self.is_included.len()..accounts.len()) {
            sums.add_account(&accounts[index].account);
        }
        sums.accounts
    }

    fn include_all(&mut self, accounts: &[BookedAccount]) {
        self.digest = self.digest_of_all(accounts);
        for index in self.changed.drain(..) {
            self.is_included[index] = true;
        }
        self.is_included.resize(accounts.len(), true);
    }
}

#[derive(Clone)]
struct BookedAccount {
    account: Account,
    has_posted: bool,
}
wire_struct!(BookedAccount { account, has_posted });

const TABLE_PARTS: usize = 64;

/// The accounts, open holds and keys after some changes. It does not remember ids.
#[derive(Clone)]
pub struct Replay {
    /// In the order of creation.
    accounts: Vec<BookedAccount>,
    account_indexes: Table<AccountId, usize>,
    unchanged: UnchangedAccounts,
    holds: BTreeMap<TxnId, (PendingTransfer, Option<UserName>)>,
    /// The digest of the open holds, from the first check on. Like the keys, they are too many to hash for each.
    holds_digest: Option<u128>,
    /// The keys. After a gap in their changes, replace them with a scan.
    pub keys: BookedKeys,
    /// The keys that the last gap in a backup concerns. The others are right throughout.
    pub lost: KeyParts,
    /// Whether no scan has ended that gap yet.
    pub(super) is_in_gap: bool,
    outcomes: u128,
    /// The settings that updates have set, by their keys.
    settings: BTreeMap<Key, LedgerSetting>,
    /// The accounts whose metadata updates have changed, after their ledgers.
    with_metadata: BTreeSet<(u32, AccountId)>,
    /// The commits that may have set a chart in version 0.3.0, by the account that defines its ledger.
    chart_commits: BTreeMap<AccountId, Vec<(TransferId, ContentDigest)>>,
    /// Whether any account was updated. Until then, all have the default controls.
    has_updates: bool,
    /// The closings of all ledgers, oldest first.
    closings: Vec<PeriodFence>,
    /// The postings in closed periods, if there are any.
    pub late: Option<LatePostings>,
}

impl Encode for Replay {
    fn encode(&self, out: &mut Vec<u8>) {
        self.accounts.encode(out);
        self.holds.encode(out);
        self.keys.encode(out);
        self.lost.encode(out);
        self.is_in_gap.encode(out);
        self.outcomes.encode(out);
        self.settings.encode(out);
        self.with_metadata.iter().collect::<Vec<_>>().encode(out);
        self.chart_commits.encode(out);
        self.has_updates.encode(out);
        self.closings.encode(out);
        self.late.encode(out);
    }
}

impl Decode for Replay {
    fn decode(reader: &mut Reader<'_>) -> Result<Replay, DecodeError> {
        let accounts = Vec::<BookedAccount>::decode(reader)?;
        let mut account_indexes = Table::new(0, TABLE_PARTS);
        for (index, BookedAccount { account, .. }) in accounts.iter().enumerate() {
            account_indexes.insert(account.id, index);
        }
        Ok(Replay {
            accounts,
            account_indexes,
            unchanged: UnchangedAccounts::default(),
            holds: Decode::decode(reader)?,
            holds_digest: None,
            keys: BTreeMap::decode(reader)?.into(),
            lost: Decode::decode(reader)?,
            is_in_gap: Decode::decode(reader)?,
            outcomes: Decode::decode(reader)?,
            settings: Decode::decode(reader)?,
            with_metadata: Vec::decode(reader)?.into_iter().collect(),
            chart_commits: Decode::decode(reader)?,
            has_updates: Decode::decode(reader)?,
            closings: Decode::decode(reader)?,
            late: Decode::decode(reader)?,
        })
    }
}

impl Replay {
    /// The books before the first change, with the opening accounts.
    pub fn new(origin: &StreamOrigin) -> Replay {
        let mut books = Replay::empty(TABLE_PARTS);
        for window in OpeningWindows::with_reserved(origin) {
            // An origin from outside may overflow a reserved account. A check then finds that the books differ.
            for rows in window.transactions() {
                _ = books.apply(rows);
            }
        }
        for booked in &mut books.accounts {
            booked.has_posted = false;
        }
        books
    }

    /// Books without accounts, whose table has this number of parts.
    fn empty(parts: usize) -> Replay {
        Replay {
            accounts: Vec::new(),
            account_indexes: Table::new(0, parts),
            unchanged: UnchangedAccounts::default(),
            holds: BTreeMap::new(),
            holds_digest: None,
            keys: BookedKeys::default(),
            lost: KeyParts::default(),
            is_in_gap: false,
            outcomes: 0,
            settings: BTreeMap::new(),
            with_metadata: BTreeSet::new(),
            chart_commits: BTreeMap::new(),
            has_updates: false,
            closings: Vec::new(),
            late: None,
        }
    }

    /// Whether the accounts, their rules and the closed periods allow these rows as the next transaction. This is
    /// stricter than [`apply`](Replay::apply), which must take everything that old backups have.
    pub fn allows(&self, transaction: &[Change]) -> bool {
        let rows = || transaction.iter().map(|row| &row.what);
        let mut trial = Replay { has_updates: self.has_updates, ..Replay::empty(1) };
        let accounts: BTreeSet<AccountId> = rows().filter_map(ChangeContent::accounts).flatten().collect();
        for account in accounts.into_iter().filter_map(|id| self.account(id)) {
            trial.account_indexes.insert(account.id, trial.accounts.len());
            trial.accounts.push(BookedAccount { account: *account, has_posted: false });
        }
        for id in rows().filter_map(ChangeContent::hold).map(|hold| TxnId::from(&hold.transfer)) {
            trial.holds.extend(self.open_hold(id).map(|open| (id, (*open, None))));
        }
        if trial.apply_rows(transaction).is_err() {
            return false;
        }
        let is_closed = |books: &Replay, id| books.account(id).is_some_and(|account| account.flags.has(Flags::CLOSED));
        // The trial has shown that a frozen account is forced. It may then receive as much as it pays.
        let refuses_credits = |id| {
            let Some((before, after)) = self.account(id).zip(trial.account(id)) else { return false };
            let received = after.credits_posted - before.credits_posted;
            let paid = after.debits_posted - before.debits_posted;
            before.controls.frozen == Freeze::All && (received > paid || after.credits_pending > before.credits_pending)
        };
        let is_refused = |transfer: &Transfer| {
            [transfer.debit, transfer.credit].into_iter().any(|id| is_closed(self, id) && is_closed(&trial, id))
                || refuses_credits(transfer.credit)
        };
        let begun = rows().filter(|row| row.hold().is_none_or(|hold| hold.state == PendingState::Open));
        !begun.filter_map(ChangeContent::transfer_and_sides).any(|(transfer, _)| is_refused(transfer))
            && transaction.first().is_none_or(|first| !self.is_late(rows(), first.at.date))
    }

    pub fn account(&self, id: AccountId) -> Option<&Account> {
        self.account_indexes.get(&id).map(|index| &self.accounts[*index].account)
    }

    /// The place of an account in the order of creation.
    pub(super) fn account_index(&self, id: AccountId) -> Option<usize> {
        self.account_indexes.get(&id).copied()
    }

    /// Whether a transfer was posted to an account. Opening balances do not count.
    pub fn has_posted(&self, id: AccountId) -> bool {
        self.account_indexes.get(&id).is_some_and(|index| self.accounts[*index].has_posted)
    }

    /// All accounts, including the reserved ones, in the order of creation.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.iter().map(|booked| &booked.account)
    }

    /// The open holds, each with its user.
    pub fn holds(&self) -> impl Iterator<Item = (&PendingTransfer, Option<&UserName>)> {
        self.holds.values().map(|(hold, by)| (hold, by.as_ref()))
    }

    pub fn open_hold(&self, id: TxnId) -> Option<&PendingTransfer> {
        self.holds.get(&id).map(|(hold, _)| hold)
    }

    /// The digest of all outcomes so far. Each shard of a cluster has a part of it.
    pub fn outcome_sum(&self) -> u128 {
        self.outcomes
    }

    /// Removes the reserved keys that are malformed, or that no update accounts for, and returns them. No request
    /// can write such a key, but a forged backup may have one. Closings stay, because their totals are recomputed.
    pub fn remove_forged_keys(&mut self) -> Vec<Key> {
        let forged = self.keys.iter().filter(|(key, entry)| key.is_reserved() && !self.is_genuine(key, entry));
        let forged: Vec<Key> = forged.map(|(key, _)| key.clone()).collect();
        for key in &forged {
            self.keys.remove(key);
        }
        forged
    }

    /// Removes the requests of unfinished closings, and returns them. The history may end before the last postings of
    /// their periods, so a restored cluster must not close those for good on its own.
    pub fn remove_unfinished_closings(&mut self) -> Vec<PeriodFence> {
        let removed = self.keys.extract_if(.., |key, _| ClosingRequest::ledger_of(key).is_some());
        removed.filter_map(|(key, entry)| Some(ClosingRequest::from_entry(&key, &entry.value)?.fence)).collect()
    }

    fn is_genuine(&self, key: &Key, KeyEntry { value, expires_at, .. }: &KeyEntry) -> bool {
        if expires_at.is_some() {
            return false;
        }
        if let Some(pair) = MetadataPair::of(key, Some(value)) {
            return self.with_metadata.contains(&(pair.ledger, pair.account));
        }
        if let Some(setting) = self.settings.get(key) {
            return setting.accepts(value);
        }
        PeriodFence::of_key(key).is_some() || self.is_old_chart(key, value)
    }

    /// Whether a key has a chart that version 0.3.0 has set. That took no update, so the proof is the digest of its
    /// transaction, which only a manager of the ledger could commit.
    fn is_old_chart(&self, key: &Key, value: &Value) -> bool {
        let Some(ledger) = LedgerSetting::Chart.ledger_of(key) else { return false };
        let Some(commits) = self.chart_commits.get(&AccountId::of_ledger(ledger)) else { return false };
        LedgerSetting::Chart.accepts(value)
            && commits.iter().rev().any(|(id, digest)| old_chart_transaction(*id, ledger, value).digest() == *digest)
    }

    /// Applies all rows of the next transaction.
    ///
    /// # Errors
    /// If it breaks a rule. The books are then meaningless.
    pub fn apply(&mut self, transaction: &[Change]) -> Result<(), ReplayError> {
        let Some(Change { at, txn, .. }) = transaction.first() else { return Ok(()) };
        if self.is_late(transaction.iter().map(|row| &row.what), at.date) {
            let late = self.late.get_or_insert(LatePostings { transactions: 0, first: *txn, last_at: at.timestamp });
            late.transactions += 1;
            late.last_at = at.timestamp;
        }
        self.apply_rows(transaction).map_err(|fault| ReplayError::Impossible { at: at.timestamp, txn: *txn, fault })
    }

    /// The date before which a ledger's periods are closed; 0 if none is.
    pub fn closed_before(&self, ledger: u32) -> Date {
        self.account(AccountId::of_ledger(ledger)).map_or(Date(0), |account| account.controls.closed_before)
    }

    /// The closings of all ledgers, oldest first, with what their keys hold. One whose key is missing, as in a gap of
    /// the keys, gets its ledger's latest chart.
    pub fn closings(&self) -> Vec<KeptClosing> {
        let closing = |fence: &PeriodFence| {
            let key = fence.key();
            let kept = self.keys.get(&key).and_then(|entry| KeptClosing::from_entry(&key, &entry.value));
            let latest_chart =
                || self.keys.get(&Chart::key(fence.ledger)).and_then(|entry| Chart::from_value(&entry.value));
            kept.unwrap_or_else(|| KeptClosing::new(*fence, latest_chart()))
        };
        self.closings.iter().map(closing).collect()
    }

    /// Replaces the keys of all closings by recomputed ones. Returns the closings whose keys were wrong: with other
    /// totals, unreadable, or never recorded.
    pub fn replace_closings(&mut self, recomputed: &[KeptClosing]) -> Vec<PeriodFence> {
        let recomputed: BTreeMap<_, _> = recomputed.iter().map(|kept| (kept.fence.key(), kept)).collect();
        let mut wrong = Vec::new();
        for (key, entry) in &self.keys {
            let Some(fence) = PeriodFence::of_key(key) else { continue };
            match (KeptClosing::from_entry(key, &entry.value), recomputed.get(key)) {
                (Some(kept), Some(right)) if kept.agrees_with(right) => {}
                _ => wrong.push(fence),
            }
        }
        let old: BTreeMap<_, _> = self.keys.extract_if(.., |key, _| PeriodFence::of_key(key).is_some()).collect();
        for (key, kept) in recomputed {
            let revision = old.get(&key).map_or(Revision::INITIAL, |entry| entry.revision);
            self.keys.insert(key, KeyEntry { value: kept.to_value(), revision, expires_at: None });
        }
        wrong
    }

    /// Whether the next transaction, with these rows and this date, posts into a closed period.
    fn is_late<'a>(&self, mut rows: impl Iterator<Item = &'a ChangeContent>, at: Date) -> bool {
        let is_closed = |transfer: &Transfer| transfer.effective_date(at) < self.closed_before(transfer.ledger);
        self.has_updates
            && rows.any(|row| matches!(row, ChangeContent::Posted(posting) if is_closed(&posting.transfer)))
    }

    /// The accounts whose freezes forbid the rows of the next transaction. A forced update lifts the whole freeze here,
    /// because a recovery by version 0.3.0 marked credits and holds that way, too.
    fn violated_freezes<'a>(&self, rows: impl Iterator<Item = &'a ChangeContent> + Clone) -> BTreeSet<AccountId> {
        let mut violated = BTreeSet::new();
        if !self.has_updates {
            return violated;
        }
        let freeze = |id| self.account(id).map_or(Freeze::No, |account| account.controls.frozen);
        // For each account whose debits are frozen: what is posted from it, and how much of that is captured.
        let mut debits = BTreeMap::<AccountId, [u128; 2]>::new();
        for row in rows.clone() {
            let Some((transfer, _)) = row.transfer_and_sides() else { continue };
            let hold = row.hold();
            let is_new = hold.is_none_or(|hold| hold.state == PendingState::Open);
            violated.extend(
                [transfer.debit, transfer.credit].into_iter().filter(|id| is_new && freeze(*id) == Freeze::All),
            );
            if freeze(transfer.debit) == Freeze::Debits {
                let sum = &mut debits.entry(transfer.debit).or_default()[usize::from(!is_new)];
                *sum = sum.saturating_add(hold.filter(|_| !is_new).map_or(transfer.amount, |hold| hold.posted));
            }
        }
        violated.extend(debits.into_iter().filter(|(_, [all, captured])| all > captured).map(|(id, _)| id));
        for updated in rows.filter_map(ChangeContent::updated).filter(|updated| updated.forced) {
            violated.remove(&updated.account);
        }
        violated
    }

    /// Balance rules are checked after the whole transaction, against the controls from before it.
    fn apply_rows(&mut self, transaction: &[Change]) -> Result<(), String> {
        let rows = || transaction.iter().map(|row| &row.what);
        let touched = || {
            rows()
                .filter_map(ChangeContent::transfer_and_sides)
                .flat_map(|(transfer, _)| [transfer.debit, transfer.credit])
        };
        if let Some(id) = self.violated_freezes(rows()).first() {
            return Err(format!("account {id} is frozen"));
        }

        // Note how far each account may be overdrawn, before the rows change that.
        let mut overdrafts = BTreeMap::new();
        if self.has_updates {
            let accounts = touched().filter_map(|id| self.account(id));
            overdrafts
                .extend(accounts.map(|account| (account.id, account.max_overdraft())).filter(|(_, most)| *most > 0));
        }
        overdrafts.extend(
            rows()
                .filter_map(ChangeContent::updated)
                .filter(|update| update.forced)
                .map(|update| (update.account, u128::MAX)),
        );
        transaction.iter().try_for_each(|row| self.apply_row(row, transaction))?;
        let mut accounts = touched().filter_map(|id| self.account(id));
        accounts.try_for_each(|account| check_rules(account, overdrafts.get(&account.id).copied().unwrap_or(0)))
    }

    fn apply_row(&mut self, row: &Change, transaction: &[Change]) -> Result<(), String> {
        if row
            .what
            .transfer_and_sides()
            .is_some_and(|(transfer, sides)| sides != Sides::Both || transfer.debit == transfer.credit)
        {
            return Err("a transfer has only one side".to_owned());
        }
        match &row.what {
            ChangeContent::Posted(posting) => self.post(&posting.transfer, transaction)?,
            ChangeContent::Outcome(decided) => {
                self.outcomes = self.outcomes.wrapping_add(checksum::of_outcome(row.at, row.txn, decided));
                if decided.id.first.is_definition()
                    && decided.outcome == Outcome::Committed
                    && transaction
                        .iter()
                        .all(|row| matches!(row.what, ChangeContent::Key(_) | ChangeContent::Outcome(_)))
                {
                    self.chart_commits
                        .entry(decided.id.first)
                        .or_default()
                        .extend(decided.digest.map(|digest| (decided.id.id, digest)));
                }
            }
            ChangeContent::Key((key, entry)) => self.keys.set(key, entry.as_ref()),
            ChangeContent::Transition(transition) => match &**transition {
                Transition::Created((new, _)) => {
                    if self.account_indexes.insert(new.id, self.accounts.len()).is_some() {
                        return Err(format!("account {} exists already", new.id));
                    }
                    self.accounts.push(BookedAccount { account: (*new).into(), has_posted: false });
                }
                Transition::Switched(switch) => {
                    let flags = &mut self.in_ledger(switch.account, switch.ledger)?.account.flags;
                    if flags.has(Flags::CLOSED) == switch.is_closed {
                        return Err(format!("account {} is closed or opened twice", switch.account));
                    }
                    *flags = if switch.is_closed { flags.with(Flags::CLOSED) } else { flags.without(Flags::CLOSED) };
                }
                Transition::Hold(hold) => self.hold(hold, row.by.as_ref())?,
                Transition::Updated(updated) => {
                    self.update(updated)?;
                    self.closings.extend(PeriodFence::of(updated));
                }
            },
        }
        Ok(())
    }

    fn in_ledger(&mut self, id: AccountId, ledger: u32) -> Result<&mut BookedAccount, String> {
        match self.account_index(id) {
            Some(index) if self.accounts[index].account.ledger == ledger => {
                self.unchanged.exclude(index, &self.accounts[index].account);
                Ok(&mut self.accounts[index])
            }
            _ => Err(format!("ledger {ledger} has no account {id}")),
        }
    }

    fn update(
        &mut self,
        &AppliedUpdate { account: id, ledger, before, after, metadata, setting, .. }: &AppliedUpdate,
    ) -> Result<(), String> {
        let BookedAccount { account, .. } = self.in_ledger(id, ledger)?;
        if account.controls != before {
            return Err(format!("account {id} does not have the controls that its update replaces"));
        }
        if (after.overdraft_limit > 0 && !account.flags.allows_limit()) || after.closed_before < before.closed_before {
            return Err(format!("account {id} gets a limit against its rules, or reopens a period"));
        }
        account.controls = after;
        match setting {
            Some(setting) => _ = self.settings.insert(setting.key(ledger), setting),
            None => self.has_updates = true,
        }
        if metadata {
            self.with_metadata.insert((ledger, id));
        }
        Ok(())
    }

    fn post(&mut self, transfer: &Transfer, transaction: &[Change]) -> Result<(), String> {
        for id in [transfer.debit, transfer.credit] {
            let BookedAccount { account, has_posted } = self.in_ledger(id, transfer.ledger)?;
            let switches = |row: &Change| match &row.what {
                ChangeContent::Transition(inner) => {
                    matches!(**inner, Transition::Switched(switch) if switch.account == id)
                }
                _ => false,
            };
            if account.flags.has(Flags::CLOSED) && !transaction.iter().any(switches) {
                return Err(format!("account {id} is closed"));
            }
            let total = if id == transfer.debit { &mut account.debits_posted } else { &mut account.credits_posted };
            *total = total.checked_add(transfer.amount).ok_or_else(|| format!("a total of account {id} overflows"))?;
            *has_posted = true;
        }
        Ok(())
    }

    fn hold(&mut self, hold: &PendingTransfer, by: Option<&UserName>) -> Result<(), String> {
        let transfer = &hold.transfer;
        let txn = TxnId::from(&hold.transfer);
        let begins = hold.state == PendingState::Open;
        let before = if begins { self.holds.insert(txn, (*hold, by.cloned())) } else { self.holds.remove(&txn) };
        let before = before.map(|(open, _)| open);
        if let Some(digest) = &mut self.holds_digest {
            let after = begins.then_some(hold);
            *digest = digest.wrapping_sub(digest_of_holds(&before)).wrapping_add(digest_of_holds(after));
        }
        let is_possible = before.map(|open| open.transfer) == (!begins).then_some(*transfer);
        if !is_possible || hold.posted > transfer.amount {
            return Err(format!("hold {txn} begins twice, or does not end as it has begun"));
        }
        for id in [transfer.debit, transfer.credit] {
            let BookedAccount { account, .. } = self.in_ledger(id, transfer.ledger)?;
            let total = if id == transfer.debit { &mut account.debits_pending } else { &mut account.credits_pending };
            let changed = if begins { total.checked_add(transfer.amount) } else { total.checked_sub(transfer.amount) };
            *total = changed.ok_or_else(|| format!("a total of account {id} overflows"))?;
        }
        Ok(())
    }

    /// Hashes the accounts, holds and keys, so that later checks only hash those that change.
    pub(super) fn hash_state(&mut self) {
        self.unchanged.include_all(&self.accounts);
        self.holds_digest = Some(self.holds_digest());
        self.keys.hash();
    }

    fn holds_digest(&self) -> u128 {
        self.holds_digest.unwrap_or_else(|| digest_of_holds(self.holds().map(|(hold, _)| hold)))
    }

    /// Compares the books, which must have exactly the changes below the check's cut, with the state that the cluster
    /// had.
    ///
    /// # Errors
    /// If they differ.
    pub fn check(&self, check: &StateCheck, with_keys: bool) -> Result<(), ReplayError> {
        let accounts = self.unchanged.digest_of_all(&self.accounts);
        let sums = Checksums { accounts, outcomes: self.outcomes, holds: self.holds_digest() };
        let keys_differ = with_keys
            && check.keys.as_ref().is_some_and(|keys| {
                let changed: BTreeSet<_> = keys.changed.iter().collect();
                let left_out = changed.into_iter().filter_map(|key| Some(checksum::of_key(key, self.keys.get(key)?)));
                left_out.fold(self.keys.digest(), u128::wrapping_sub) != keys.digest
            });
        let parts = [
            ("accounts", sums.accounts != check.sums.accounts),
            ("open holds", sums.holds != check.sums.holds),
            ("outcomes", planted!(Bug::OutcomesUnchecked => false, else sums.outcomes != check.sums.outcomes)),
            ("keys", keys_differ),
        ];
        let differing = parts.into_iter().find(|(_, differs)| *differs);
        differing.map_or(Ok(()), |(what, _)| Err(ReplayError::Differs { cut: check.cut, what }))
    }
}

fn digest_of_holds<'a>(holds: impl IntoIterator<Item = &'a PendingTransfer>) -> u128 {
    let mut sums = Checksums::default();
    for hold in holds {
        sums.add_hold(hold);
    }
    sums.holds
}

/// The transaction with which version 0.3.0 set a chart.
fn old_chart_transaction(id: TransferId, ledger: u32, value: &Value) -> Transaction {
    let definition = HeldCondition { account: AccountId::of_ledger(ledger), amount: 0 };
    let put = Put::new(LedgerSetting::Chart.key(ledger), value.clone());
    Transaction::new(id, vec![Condition::PendingDebitsAtLeast(definition)], vec![Operation::Put(put)])
}

/// Checks an account's balance rules. `overdraft` is the greatest overdraft that it may have.
fn check_rules(account: &Account, overdraft: u128) -> Result<(), String> {
    let exceeds = |posted: u128, pending, limit| posted.checked_add(pending).is_none_or(|sum| sum > limit);
    let limit = |flag, other| if account.flags.has(flag) { other } else { u128::MAX };
    let debits = limit(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS, account.credits_posted.saturating_add(overdraft));
    let credits = limit(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS, account.debits_posted);
    if exceeds(account.debits_posted, account.debits_pending, debits)
        || exceeds(account.credits_posted, account.credits_pending, credits)
    {
        return Err(format!("account {} breaks its rule", account.id));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::{AccountControls, NewAccount, Posting, PostingKind, Update};
    use drachma_protocol::model::{AccountSelector, AccountType, ChartLine, OutcomeChange, Reason};
    use drachma_protocol::placement::layout::Layout;
    use drachma_protocol::time::Moment;

    use super::*;

    #[test]
    fn a_posting_in_a_closed_period_is_counted_but_no_error() {
        let origin = StreamOrigin { layout: Layout::hash(1), accounts: 2, initial_balance: 10, ancestors: Vec::new() };
        let mut books = Replay::new(&origin);
        let definition = AccountId::of_ledger(1);
        let txn = |id| TxnId { id: TransferId(id), first: AccountId(1) };
        let paid = |date| {
            let debit = AccountId(1);
            let credit = AccountId(2);
            let effective_at = Date(date);
            let transfer = Transfer { debit, credit, amount: 1, ledger: 1, effective_at, ..Transfer::default() };
            ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone })
        };
        let closing = Update { closed_before: Some(Date(50)), ..Update::of(definition, 1) }
            .applied_to(AccountControls::default());
        let [defined, closed] =
            [Transition::Created((NewAccount::new(definition, 1), None)), Transition::Updated(closing)]
                .map(|transition| ChangeContent::Transition(Box::new(transition)));
        // Only the last two postings are late. Date 0 means no effective date, so that posting counts at date 100.
        for (id, what) in (1..).zip([defined, paid(49), closed, paid(50), paid(0), paid(49), paid(1)]) {
            books.apply(&[Change { at: Date(100).into(), txn: txn(id), by: None, what }]).unwrap();
        }
        assert_eq!(
            books.late,
            Some(LatePostings { transactions: 2, first: txn(6), last_at: Moment::from(Date(100)).timestamp })
        );
        assert_eq!(books.account(AccountId(1)).unwrap().debits_posted, 5);
    }

    fn chart(code: u16) -> Chart {
        let selector = AccountSelector { pattern: None, code: Some(code) };
        Chart::new(vec![ChartLine { label: "Cash".to_owned(), kind: AccountType::Asset, selector }]).unwrap()
    }

    #[test]
    fn an_update_proves_only_its_own_valid_keys() {
        let origin = StreamOrigin { layout: Layout::hash(1), accounts: 2, initial_balance: 0, ancestors: Vec::new() };
        let mut books = Replay::new(&origin);
        let definition = AccountId::of_ledger(1);
        let updated = |update: Update| Transition::Updated(update.applied_to(AccountControls::default()));
        for transition in [
            Transition::Created((NewAccount::new(definition, 1), None)),
            updated(Update { setting: Some(LedgerSetting::Chart), ..Update::of(definition, 1) }),
            updated(Update { metadata: true, ..Update::of(AccountId(1), 1) }),
        ] {
            let what = ChangeContent::Transition(Box::new(transition));
            books.apply(&[Change { at: Moment::default(), txn: TxnId::default(), by: None, what }]).unwrap();
        }
        let tier = |ledger, account| Key::of_account(ledger, AccountId(account), "tier").unwrap();
        let text = || Value::new("UTC").unwrap();
        for (key, value, is_kept) in [
            (Chart::key(1), chart(1).to_value(), true),
            (Chart::key(1), text(), false),
            (Chart::key(2), chart(1).to_value(), false),
            (LedgerSetting::TimeZone.key(1), text(), false),
            (Key::of_ledger(1, "other"), text(), false),
            (tier(1, 1), text(), true),
            (tier(1, 1), Value::new(vec![0xff]).unwrap(), false),
            (tier(1, 2), text(), false),
            (tier(2, 1), text(), false),
        ] {
            books.keys.insert(key.clone(), value.into());
            assert_eq!(books.remove_forged_keys().is_empty(), is_kept, "{key:?}");
            assert_eq!(books.keys.contains_key(&key), is_kept);
        }
    }

    #[test]
    fn an_old_chart_is_only_kept_with_the_commit_that_has_set_it() {
        let origin = StreamOrigin { layout: Layout::hash(1), accounts: 0, initial_balance: 0, ancestors: Vec::new() };
        let honest = old_chart_transaction(TransferId(7), 978, &chart(1).to_value());
        // In an old backup, a reader of the ledger may have put an id under its definition, too.
        let conditions = vec![Condition::Never(Reason::Condition)];
        let planted = Transaction { conditions, ..honest.clone() };
        // Returns the numbers of keys that are removed and kept.
        let left = |transaction: &Transaction, outcome, key: Key, code| {
            let txn = TxnId { id: transaction.id, first: AccountId::of_ledger(978) };
            let decided =
                OutcomeChange { id: txn, outcome, digest: Some(transaction.digest()), blame: None, record: None };
            let what = ChangeContent::Outcome(Box::new(decided));
            let mut books = Replay::new(&origin);
            books.apply(&[Change { at: Moment::default(), txn, by: None, what }]).unwrap();
            // As from a scan, after a gap.
            books.keys.insert(key, chart(code).to_value().into());
            (books.remove_forged_keys().len(), books.keys.len())
        };
        let committed = Outcome::Committed;
        let cancelled = Outcome::Rejected(Reason::Cancelled);
        assert_eq!(left(&honest, committed, Chart::key(978), 1), (0, 1));
        assert_eq!(left(&planted, committed, Key::new(b"plain".to_vec()).unwrap(), 1), (0, 1));
        for (transaction, outcome, key, code) in [
            (&planted, committed, Chart::key(978), 1),
            (&honest, cancelled, Chart::key(978), 1),
            (&honest, committed, Chart::key(978), 2),
            (&honest, committed, Chart::key(392), 1),
            (&honest, committed, Key::of_ledger(978, "other"), 1),
        ] {
            assert_eq!(left(transaction, outcome, key, code), (1, 0));
        }
    }
}
