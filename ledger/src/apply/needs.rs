//! Computes an operation's *needs* in this group: its locks, and its effects on accounts, for which their balance rules
//! must leave headroom.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, Slot, TxnId};
use drachma_protocol::model::{
    Action, CaptureHold, Condition, Key, LedgerSetting, NewAccount, Operation, Outcome, PendingRef, Permission, Reason,
    Rejection, RejectionCause, Scan, Subject, Transaction, Transfer, TxnName, Update,
};
use drachma_protocol::planted::planted;
use smallvec::SmallVec;

use crate::admission::bounds::Bound;
use crate::admission::in_doubt::check_new_account;
use crate::admission::lock_set::{AccountEffect, AccountEffects, LockSet};
use crate::admission::locks::Lock;
use crate::apply::capacity;
use crate::apply::transfer::{OperationError, check_content};
use crate::history::records;
use crate::shards::AccountRef;
use crate::shards::accounts::{AccountLookup, AccountRow, SideChange};
use crate::shards::keys;
use crate::shards::pending::PendingRow;
use crate::shards::scope::ShardScope;
use crate::state::LedgerState;

/// Collects the needs of a transaction.
pub(super) struct LockSetBuilder<'a> {
    state: &'a LedgerState,
    scope: ShardScope<'a>,
    effects: AccountEffects,
    // The positions of all effects except the first few.
    positions: BTreeMap<AccountRef, usize>,
    keys: SmallVec<KeyUse, 4>,
    // Locks on ranges of keys, pending transfers, and ids of accounts.
    others: Vec<Lock>,
    bounds: Vec<Bound>,
    // The accounts that the transaction creates here, and its effects on them. No other operation can use them before.
    created: BTreeMap<AccountId, (NewAccount, AccountEffect)>,
    // Whether some of the transaction's data is outside the scope.
    elsewhere: bool,
}

/// One use of a key by an operation. A transaction may use a key several times.
struct KeyUse {
    key: Key,
    written: bool,
}

/// The oldest overdue keys of its shard that a scan examines. Those that are not locked are soon gone anyway.
const OVERDUE_PER_SCAN: usize = 16;

const OVERFLOW: OperationError = OperationError::Rejected(Rejection::new(Reason::Overflow));

fn rejected_by(reason: Reason, account: AccountId) -> OperationError {
    OperationError::Rejected(Rejection::new(reason).or(RejectionCause::Account(account)))
}

fn add_to_effect(effect: &mut AccountEffect, debit: SideChange, credit: SideChange) -> Result<(), OperationError> {
    effect.debit = effect.debit.checked_add(debit).ok_or(OVERFLOW)?;
    effect.credit = effect.credit.checked_add(credit).ok_or(OVERFLOW)?;
    Ok(())
}

impl<'a> LockSetBuilder<'a> {
    fn new(state: &'a LedgerState, scope: ShardScope<'a>) -> LockSetBuilder<'a> {
        LockSetBuilder {
            state,
            scope,
            effects: AccountEffects::default(),
            positions: BTreeMap::new(),
            keys: SmallVec::new(),
            others: Vec::new(),
            bounds: Vec::new(),
            created: BTreeMap::new(),
            elsewhere: false,
        }
    }

    fn effect(&mut self, place: AccountRef) -> &mut AccountEffect {
        let known = self.effects.as_slice();
        let next = known.len();
        let position = match known.iter().take(AccountEffects::FEW).position(|effect| effect.place == place) {
            Some(position) => position,
            None if next < AccountEffects::FEW => next,
            None => *self.positions.entry(place).or_insert(next),
        };
        if position == next {
            self.effects.push(AccountEffect { place, ..AccountEffect::default() });
        }
        &mut self.effects.as_mut_slice()[position]
    }

    /// Checks that the new accounts allow the transaction's effects on them.
    fn check_created(&self) -> Result<(), OperationError> {
        self.created.values().try_for_each(|(new, effect)| {
            match check_new_account(&AccountRow::new((*new).into(), Slot(0)), effect) {
                Some(reason) => Err(rejected_by(reason, new.id)),
                None => Ok(()),
            }
        })
    }

    #[inline]
    fn into_lock_set(mut self) -> LockSet {
        if !self.keys.is_empty() {
            self.lock_keys();
        }
        // The order decides which account a rejection blames.
        self.effects.as_mut_slice().sort_unstable_by_key(|effect| effect.place);
        LockSet::new(self.effects, self.others, self.bounds)
    }

    fn lock_keys(&mut self) {
        // Sort the strongest use of each key first, so that it is the one kept.
        self.keys.sort_unstable_by(|left, right| left.key.cmp(&right.key).then(right.written.cmp(&left.written)));
        self.keys.dedup_by(|next, first| next.key == first.key);
        let lock = |KeyUse { key, written }| if written { Lock::Exclusive(key) } else { Lock::Shared(key) };
        self.others.extend(self.keys.drain(..).map(lock));
    }

    pub(super) fn of_action(
        state: &'a LedgerState,
        action: &Action,
        scope: ShardScope<'a>,
    ) -> Result<LockSet, OperationError> {
        match action {
            Action::Transfer(transfer) => {
                let effects = effects_in_scope(state, scope, transfer)?;
                match effects.first_outside_ledger(&state.shards, transfer.ledger) {
                    Some(account) => Err(rejected_by(Reason::LedgerMismatch, account)),
                    None => Ok(effects.into()),
                }
            }
            Action::Transaction(transaction) => LockSetBuilder::of_transaction(state, transaction, scope),
            Action::Expire(expire) => {
                let mut needs = LockSetBuilder::new(state, scope);
                needs.end_hold(expire.named(), None)?;
                let lock_set = needs.into_lock_set();
                if lock_set.is_empty() { Err(OperationError::Moved) } else { Ok(lock_set) }
            }
        }
    }

    /// The needs of a transaction in a scope. If that is the whole group, all of its data must be there.
    pub(super) fn of_transaction(
        state: &'a LedgerState,
        transaction: &Transaction,
        scope: ShardScope<'a>,
    ) -> Result<LockSet, OperationError> {
        let mut needs = LockSetBuilder::new(state, scope);
        let has_name = needs.check_names(transaction)?;
        if !state.clock.has_test_version()
            && let Some(rejection) =
                transaction.reject_if_misleading(|| transaction.txn(state.shards.map()), state.clock.date)
        {
            return Err(OperationError::Rejected(rejection));
        }

        // Creations come first, because operations may use the new accounts. Conditions lock or bound what they read,
        // so that they still hold at the commit.
        transaction.creations().try_for_each(|new| needs.creation(new))?;
        let first_guard = transaction.conditions.len() - transaction.guards().len();
        for (index, condition) in (0..).zip(&transaction.conditions) {
            match condition.subject() {
                Some(Subject::Account(account))
                    if index as usize >= first_guard && needs.holds_for_created(condition, account) => {}
                Some(Subject::Account(account)) => needs.condition(condition, account).map_err(|error| {
                    error.map(|rejection| Rejection { blame: Some(RejectionCause::Condition(index)), ..rejection })
                })?,
                Some(Subject::Key(key)) => planted!(Bug::ConditionUnlocked => {}, else needs.key(key, false)),
                Some(Subject::Name(_)) | None => {}
            }
        }
        for (index, operation) in (0..).zip(&transaction.operations) {
            let added = needs.operation(operation).and_then(|()| needs.check_id(operation, transaction));
            added.map_err(|error| error.map(|rejection| rejection.or(RejectionCause::Operation(index))))?;
        }

        needs.check_created()?;
        if !needs.created.is_empty() {
            let ledgers: Vec<u32> = needs.created.values().map(|(new, _)| new.ledger).collect();
            capacity::check_accounts(state, &ledgers, scope.viewer)?;
        }

        // The request was routed by an outdated map if a single-group transaction has data elsewhere, or a participant
        // has none here.
        if scope.is_whole() && needs.elsewhere {
            return Err(OperationError::Moved);
        }
        let lock_set = needs.into_lock_set();
        let is_elsewhere =
            planted!(Bug::ConditionUnlocked => false, Bug::ScanUnlocked => false, else lock_set.is_empty());
        if is_elsewhere && !has_name {
            return Err(OperationError::Moved);
        }
        Ok(lock_set)
    }

    /// Checks the conditions that nothing in doubt can change, and returns whether any name of the transaction is here.
    ///
    /// Names need no lock. A commit is final, and a name that is still undecided has not committed: its home, this
    /// group, is the first to know. Only one operation is in progress under the transaction's own name, as under any
    /// id.
    fn check_names(&mut self, transaction: &Transaction) -> Result<bool, OperationError> {
        let map = self.state.shards.map();
        let here = |name: &TxnName| Some(name.txn(map)).filter(|txn| self.scope.lookup(txn.first).is_own());
        let mut has_name = transaction.name().and_then(here).is_some();
        // Only its home may decide a name, even if all accounts are here.
        let mut elsewhere = transaction.name().is_some() && !has_name;
        for (index, condition) in (0..).zip(&transaction.conditions) {
            let reason = match condition {
                Condition::Never(reason) => *reason,
                Condition::Committed(name) => {
                    let Some(txn) = here(name) else {
                        elsewhere = true;
                        continue;
                    };
                    has_name = true;
                    let outcome = self.state.view().outcome(txn);
                    if is_committed(outcome) && planted!(Bug::HiddenNameCounts => true, else self.may_read(txn)) {
                        continue;
                    }
                    Reason::Condition
                }
                _ => continue,
            };
            return Err(OperationError::Rejected(Rejection::new(reason).or(RejectionCause::Condition(index))));
        }
        self.elsewhere |= elsewhere;
        Ok(has_name)
    }

    /// Whether the user may read the record of a name. Names are shared by all ledgers, so without this check another
    /// tenant could meet the user's condition with a payment in its own ledger.
    fn may_read(&self, txn: TxnId) -> bool {
        let Some(user) = self.scope.viewer().filter(|user| !user.has_in_all_ledgers(Permission::Read)) else {
            return true;
        };
        records::ledgers_of(&self.state.history, txn)
            .is_some_and(|ledgers| ledgers.into_iter().all(|ledger| user.has_in_ledger(Permission::Read, ledger)))
    }

    fn operation(&mut self, operation: &Operation) -> Result<(), OperationError> {
        match operation {
            Operation::Transfer(transfer) => self.transfer(transfer, SideChange::of(transfer.amount))?,
            Operation::Hold(hold) => {
                let reserved = SideChange { grows: hold.transfer.amount, ..SideChange::default() };
                self.transfer(&hold.transfer, reserved)?;
                self.others.push(Lock::Pending(TxnId::from(&hold.transfer)));
            }
            Operation::Capture(capture) => self.end_hold(capture.named(), Some(capture))?,
            Operation::Release(release) => self.end_hold(release.named(), None)?,
            Operation::Close(account) | Operation::Open(account) => {
                if let Some(place) = self.account(*account)? {
                    self.effect(place).reconfigured = true;
                }
            }
            Operation::Update(update) => self.update(update)?,
            Operation::Put(put) | Operation::Append(put) => self.key(&put.key, true),
            Operation::Delete(key) => self.key(key, true),
            Operation::Add(add) => self.key(&add.key, true),
            Operation::Swap(swap) => {
                self.key(&swap.left, true);
                self.key(&swap.right, true);
            }
            Operation::Get(key) => self.key(key, false),
            Operation::Scan(scan) => planted!(Bug::ScanUnlocked => {}, else self.range(scan)),
            Operation::Read(account) => self.read(*account)?,
            // Never part of a transaction.
            Operation::List(_)
            | Operation::Keys(_)
            | Operation::Record(_)
            | Operation::Label(_)
            | Operation::ReadHold(_)
            | Operation::Outcome(_) => self.elsewhere = true,
            Operation::Create(_) => {} // Already added by `of_transaction`.
        }
        Ok(())
    }

    fn key(&mut self, key: &Key, written: bool) {
        if self.scope.owns(key) {
            // An overdue key is deleted first, which is a write.
            let written = written || keys::is_overdue(&self.state.shards, key, self.state.clock.date);
            self.keys.push(KeyUse { key: key.clone(), written });
        } else {
            self.elsewhere = true;
        }
    }

    fn range(&mut self, scan: &Scan) {
        if self.scope.owns(&scan.from) {
            self.others.push(Lock::Range(scan.clone()));
            // Otherwise overlapping scans could keep these keys locked, and so alive.
            let LedgerState { shards, clock, .. } = self.state;
            let overdue = keys::overdue(shards, shards.map().shard_of_key(&scan.from), clock.date);
            for key in overdue.take(OVERDUE_PER_SCAN).filter(|key| scan.covers(key)) {
                self.key(key, true);
            }
        } else {
            self.elsewhere = true;
        }
    }

    fn read(&mut self, account: AccountId) -> Result<(), OperationError> {
        if let Some(place) = self.account(account)? {
            self.effect(place).read = true;
        }
        Ok(())
    }

    /// Whether a guard holds because the transaction creates its account, which is locked and empty until then.
    fn holds_for_created(&self, guard: &Condition, account: AccountId) -> bool {
        self.created.get(&account).is_some_and(|(new, _)| guard.holds_for(&(*new).into()))
    }

    /// Adds a condition on an account.
    fn condition(&mut self, condition: &Condition, account: AccountId) -> Result<(), OperationError> {
        if let Some(place) = self.account(account)? {
            let bound = Bound::of(condition, place);
            self.effect(place).read |= bound.is_none();
            self.bounds.extend(bound);
        }
        Ok(())
    }

    /// Adds the creation of an account. Locks its id, so that no other transaction creates it before this one is
    /// decided.
    fn creation(&mut self, new: &NewAccount) -> Result<(), OperationError> {
        match self.scope.lookup(new.id) {
            AccountLookup::Local(place) if !new.matches(&self.state.shards.scope(None).account(place)) => {
                return Err(rejected_by(Reason::ExistsDifferent, new.id));
            }
            AccountLookup::Local(_) => {}
            AccountLookup::NotFound if !self.state.shards.is_reserved(new.id) => {
                self.created.insert(new.id, (*new, AccountEffect::default()));
            }
            AccountLookup::NotFound | AccountLookup::Unowned => return Err(rejected_by(Reason::NoSuchAccount, new.id)),
            AccountLookup::Remote => {
                self.elsewhere = true;
                return Ok(());
            }
        }
        self.others.push(Lock::Account(new.id));
        Ok(())
    }

    /// The position of an account, if it belongs to this group.
    fn account(&mut self, account: AccountId) -> Result<Option<AccountRef>, OperationError> {
        match self.scope.lookup(account) {
            AccountLookup::Local(place) => Ok(Some(place)),
            AccountLookup::NotFound | AccountLookup::Unowned => Err(self.state.missing_account_error(account)),
            AccountLookup::Remote => {
                self.elsewhere = true;
                Ok(None)
            }
        }
    }

    /// Adds the effects of a transfer. `moved` changes the debit side of one account and the credit side of the other.
    fn transfer(&mut self, transfer: &Transfer, moved: SideChange) -> Result<(), OperationError> {
        check_content(self.state, transfer)?;
        let none = SideChange::default();
        for (account, debit, credit) in [(transfer.debit, moved, none), (transfer.credit, none, moved)] {
            let (ledger, effect) = if let Some((new, effect)) = self.created.get_mut(&account) {
                (new.ledger, effect)
            } else {
                let Some(place) = self.account(account)? else { continue };
                (self.state.shards.row(place).ledger, self.effect(place))
            };
            if ledger != transfer.ledger {
                return Err(rejected_by(Reason::LedgerMismatch, account));
            }
            add_to_effect(effect, debit, credit)?;
        }
        Ok(())
    }

    /// Adds an update of an account's controls. Like a closing, it waits until nothing is in doubt there, and locks the
    /// account. Otherwise a debit that was granted earlier could commit after a freeze.
    fn update(&mut self, update: &Update) -> Result<(), OperationError> {
        let fences = &self.state.admission.fences;
        let fence = fences.of(update.ledger);
        if update.setting == Some(LedgerSetting::Closing) && !fences.has_capacity_for(update.ledger, self.scope.viewer)
        {
            return Err(rejected_by(Reason::AccountsLimit, update.account));
        }
        let (ledger, flags, effect) = if let Some((new, effect)) = self.created.get_mut(&update.account) {
            (new.ledger, new.flags, effect)
        } else {
            let Some(place) = self.account(update.account)? else { return Ok(()) };
            let AccountRow { ledger, flags, .. } = *self.state.shards.row(place);
            (ledger, flags, self.effect(place))
        };
        if ledger != update.ledger {
            return Err(rejected_by(Reason::LedgerMismatch, update.account));
        }
        if update.overdraft_limit.is_some() && !flags.allows_limit() {
            return Err(rejected_by(Reason::NoFloor, update.account));
        }
        // A second line of defence: the closer has set the fence in every group.
        if update.closed_before.is_some_and(|date| date > fence) {
            return Err(rejected_by(Reason::Overflow, update.account));
        }
        effect.reconfigured |= planted!(Bug::UpdateUnlocked => false, else true);
        effect.updated = true;
        effect.forced = update.forced;
        Ok(())
    }

    /// Adds the end of a hold. `capture` is `None` for a release or an expiry.
    ///
    /// The effects are unknown while another transaction has locked the hold. The operation then waits for the lock,
    /// and its needs are computed again.
    fn end_hold(&mut self, named: PendingRef, capture: Option<&CaptureHold>) -> Result<(), OperationError> {
        if self.scope.lookup(named.txn.first) == AccountLookup::Unowned {
            // No group would look for the hold.
            return Err(rejected_by(Reason::NoSuchAccount, named.txn.first));
        }
        let lock = Lock::Pending(named.txn);
        let is_unlocked = !self.state.admission.is_locked(&lock);
        let has_same_credit = |row: &PendingRow| row.pending.transfer.credit == named.credit;
        let pending = self.scope.pending(named).filter(|_| is_unlocked).filter(has_same_credit);

        // The posting has the effective date of the capture, or else that of the hold. Either period may be closed.
        if let Some(row) = &pending
            && let Some(capture) = capture
        {
            let posted = capture.posted(&row.pending.transfer);
            let checked = planted!(Bug::HoldPassesFence => Ok(()), else self.state.admission.fences.check(&posted));
            checked.map_err(|reason: Reason| OperationError::Rejected(reason.into()))?;
        }

        let amount = capture.map(|capture| capture.amount);
        let ending = pending.map(|pending| pending.ending(amount)).unwrap_or_default();
        let none = SideChange::default();
        let mut here = false;
        for (account, debit, credit) in [(named.txn.first, ending, none), (named.credit, none, ending)] {
            match self.scope.lookup(account) {
                // Nothing is released at an account other than the named one: this will be a rejection.
                AccountLookup::Local(place) => {
                    here = true;
                    add_to_effect(self.effect(place), debit, credit)?;
                }
                AccountLookup::NotFound => here = true,
                AccountLookup::Remote => self.elsewhere = true,
                AccountLookup::Unowned => {} // The debit account's group rejects it.
            }
        }
        if planted!(Bug::PendingUnlocked => false, else here) {
            self.others.push(lock);
        }
        Ok(())
    }

    /// Checks that an operation's own id is unused, so that it cannot take effect both separately and in a transaction.
    fn check_id(&mut self, operation: &Operation, transaction: &Transaction) -> Result<(), OperationError> {
        let map = self.state.shards.map();
        let here = |txn: &TxnId| self.scope.lookup(txn.first).is_own();
        match operation.own_id().filter(here).filter(|txn| *txn != transaction.txn(map)) {
            Some(txn) if self.state.view().outcome(txn).is_some() => {
                Err(OperationError::Rejected(Reason::IdConflict.into()))
            }
            Some(txn) if self.state.is_in_progress(txn) => Err(OperationError::Busy),
            _ => Ok(()),
        }
    }
}

impl LedgerState {
    /// Whether a prepared transaction creates an account of this group, which may therefore exist soon.
    pub(crate) fn is_being_created(&self, account: AccountId) -> bool {
        self.admission.is_locked(&Lock::Account(account))
    }

    /// The error for an account that does not exist here.
    pub(crate) fn missing_account_error(&self, account: AccountId) -> OperationError {
        if self.is_being_created(account) { OperationError::Busy } else { rejected_by(Reason::NoSuchAccount, account) }
    }
}

/// The effects of a transfer whose accounts must both belong to this group.
pub(super) fn single_group_effects(
    state: &LedgerState,
    transfer: &Transfer,
    accounts: [AccountLookup; 2],
) -> Result<AccountEffects, OperationError> {
    check_content(state, transfer)?;
    match accounts {
        [AccountLookup::Local(from), AccountLookup::Local(to)] => {
            let mut effects = AccountEffects::default();
            effects.push(AccountEffect::debit(from, transfer.amount));
            effects.push(AccountEffect::credit(to, transfer.amount));
            match effects.first_outside_ledger(&state.shards, transfer.ledger) {
                Some(account) => Err(rejected_by(Reason::LedgerMismatch, account)),
                None => Ok(effects),
            }
        }
        [AccountLookup::Local(_), AccountLookup::Remote] => Err(OperationError::Moved),
        [AccountLookup::NotFound, _] => Err(state.missing_account_error(transfer.debit)),
        _ => Err(state.missing_account_error(transfer.credit)),
    }
}

/// The effects of a transfer on the accounts in a scope. Other groups apply the rest.
pub(super) fn effects_in_scope(
    state: &LedgerState,
    scope: ShardScope<'_>,
    transfer: &Transfer,
) -> Result<AccountEffects, OperationError> {
    check_content(state, transfer)?;
    let mut effects = AccountEffects::default();
    let debit = AccountEffect::debit as fn(AccountRef, u128) -> AccountEffect;
    let both = [(transfer.debit, debit), (transfer.credit, AccountEffect::credit)];
    for (account, effect) in both {
        match scope.lookup(account) {
            AccountLookup::Local(place) => effects.push(effect(place, transfer.amount)),
            AccountLookup::NotFound | AccountLookup::Unowned => return Err(state.missing_account_error(account)),
            AccountLookup::Remote => {}
        }
    }
    if effects.as_slice().is_empty() { Err(OperationError::Moved) } else { Ok(effects) }
}

/// Whether the condition `Committed` holds for a name with this outcome.
fn is_committed(outcome: Option<Outcome>) -> bool {
    planted!(
        Bug::AnyOutcomeCommits => outcome.is_some(),
        Bug::ReversalUnordered => outcome.is_none_or(|known| known == Outcome::Committed),
        else outcome == Some(Outcome::Committed)
    )
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::TransferId;

    use super::*;
    use crate::LedgerLimits;
    use crate::tests::{G1, G2, LedgerFixture, genesis, move_money};

    #[test]
    fn any_number_of_accounts_has_one_effect_each_in_the_order_of_their_rows() {
        let fixture = LedgerFixture::new(G1);
        for last in 2..=10 {
            let chain = (2..=last).rev().map(|account| Operation::Transfer(move_money(0, account, account - 1, 1)));
            let transaction = Transaction::new(TransferId(1), Vec::new(), chain.clone().chain(chain).collect());
            let scope = fixture.ledger.shards.scope(None);
            let Ok(needs) = LockSetBuilder::of_transaction(&fixture.ledger, &transaction, scope) else {
                panic!("all accounts are here")
            };
            let found = needs.effects.as_slice().iter().map(|effect| (scope.row(effect.place).id, effect.debit.posts));
            assert!(found.eq((1..=last).map(|account| (AccountId(account), if account == 1 { 0 } else { 2 }))));
        }
    }

    #[test]
    fn a_group_with_all_accounts_but_not_the_name_does_not_run_a_transaction_alone() {
        let fixture = LedgerFixture::new(G1);
        let map = genesis(G1, LedgerLimits::default()).map;
        let mut names = (0..100).map(|number| format!("shop:{number}").parse::<TxnName>().unwrap());
        let name = names.find(|name| map.owner_of(name.txn(&map).first) == Some(G2)).unwrap();
        let operations = vec![Operation::Transfer(move_money(0, 1, 2, 1))];
        let transaction = Transaction::new(TransferId(0), Vec::new(), operations).named(name);
        let needs = LockSetBuilder::of_transaction(&fixture.ledger, &transaction, fixture.ledger.shards.scope(None));
        assert!(matches!(needs, Err(OperationError::Moved)));
    }
}
