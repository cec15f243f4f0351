//! Authorises operations. The gateway cannot, because only the state knows an account's ledger.
//!
//! - **Each group checks its own accounts**, before it looks at the operation's id. An account never changes its
//!   ledger, so an operation that waits is not checked again.
//! - **A denial is no outcome.** It is not recorded, and says nothing about the id: an earlier attempt, with other
//!   rights, may have committed.
//! - **An id belongs to the ledger of its account**, so that a user cannot use up the ids of another ledger. A missing
//!   account may still be created in any ledger, so its ids are open only to users of all ledgers, and to a user who
//!   is creating it. The ids of transactions that begin with a key belong to all users with keys in that shard,
//!   except for [personal ids](Grant::personal_id), which are derived from texts that others could guess.
//! - **A name belongs to the writers who may use it**, whatever their ledgers. A name's id is denied to every write
//!   that does not carry the name, even without authentication. Otherwise a raw call could cancel the name or use it
//!   up.
//! - **A name with an explicit home also counts as an id of that account**: only writers of the account's ledger may
//!   send or cancel it. Reading its outcome requires only the name's prefix. Otherwise a home in another ledger could
//!   hide a payment from the readers of its own.
//! - **The names in other ledgers are secret.** A named account of such a ledger, or the definition of its name, looks
//!   missing instead of being denied. Where a missing account would be denied, so is a hidden one.
//! - **A reserved key belongs to its ledger**, whose readers read it. Only an update changes it, even without
//!   authentication.
//! - **Only the state tells a refund from a payment, and which accounts have a floor.** See [`RefundProof`].
//! - **A protected id belongs to a reversal**, even without authentication, so that no writer can keep taking the id
//!   that a chargeback needs next.
//! - **`max_amount` bounds each transfer, hold and capture**, because totals grow by gross amounts, which need no
//!   funds. A transaction may have many: each leaves its row in the history, so they fill an account no faster than
//!   single transfers. Releases always pass.

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::Permission::{Control, Issue, Read, Write};
use drachma_protocol::model::{
    Action, Condition, Flags, Grant, IdRecord, Operation, Permission, PlaceHold, RefundProof, RefundedLeg, ReleaseHold,
    Reply, Subject, Transaction, Transfer, TransferResult, TxnName,
};
use drachma_protocol::planted::planted;

use crate::admission::locks::Lock;
use crate::history::outcomes::StoredOutcome;
use crate::history::records;
use crate::shards::accounts::AccountLookup;
use crate::shards::scope::visible_to;
use crate::state::LedgerState;

/// The reason why an operation is not allowed here and now.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AccessError {
    /// The user lacks a right.
    Denied,
    /// It depends on an account or a hold that a transaction in doubt creates.
    Undecided,
    /// It depends on an account of another group.
    Elsewhere,
}

impl From<AccessError> for TransferResult {
    fn from(error: AccessError) -> TransferResult {
        match error {
            AccessError::Denied => TransferResult::Denied,
            AccessError::Undecided => TransferResult::Retry,
            AccessError::Elsewhere => TransferResult::Moved,
        }
    }
}

impl From<AccessError> for VoteKind {
    fn from(error: AccessError) -> VoteKind {
        match error {
            AccessError::Denied => VoteKind::Denied,
            AccessError::Undecided => VoteKind::Expired,
            AccessError::Elsewhere => VoteKind::Moved,
        }
    }
}

impl From<AccessError> for RefusalReason {
    fn from(error: AccessError) -> RefusalReason {
        match error {
            AccessError::Denied => RefusalReason::Denied,
            AccessError::Undecided => RefusalReason::Overloaded,
            AccessError::Elsewhere => RefusalReason::Moved,
        }
    }
}

fn require(is_allowed: bool) -> Result<(), AccessError> {
    if is_allowed { Ok(()) } else { Err(AccessError::Denied) }
}

/// Whether the ids under an account may only be used with their names.
#[inline]
fn requires_name(account: AccountId) -> bool {
    planted!(
        Bug::NameHomeOpen => false,
        Bug::AccountHomeOpen => account.is_name_home() && account.anchor() == account,
        else account.is_name_home()
    )
}

/// Whether a transaction is only allowed while an account is missing. It must be retried instead of waiting, because a
/// waiting operation is not checked again, and another one may create the account first.
pub(crate) fn must_not_wait(transaction: &Transaction, by: &Grant) -> bool {
    !by.has(Control) && transaction.updates().any(|update| update.metadata)
}

/// The home of a name, if it is a numbered account, whose ledger cannot be derived from the name.
fn raw_home(name: &TxnName) -> Option<AccountId> {
    name.home().filter(|home| !home.is_named())
}

/// A user's rights in the current state.
///
/// An operation that passes must look its accounts up through [`visible_to`], which hides the named accounts of other
/// ledgers.
#[derive(Clone, Copy)]
pub(crate) struct AccessCheck<'a> {
    state: &'a LedgerState,
    grant: &'a Grant,
    /// Whether other groups check their own accounts.
    is_cross_group: bool,
}

impl<'a> AccessCheck<'a> {
    /// For an operation within this group.
    pub(crate) fn single_group(state: &'a LedgerState, grant: &'a Grant) -> AccessCheck<'a> {
        AccessCheck { state, grant, is_cross_group: false }
    }

    /// For this group's part of an operation across groups.
    pub(crate) fn cross_group(state: &'a LedgerState, grant: &'a Grant) -> AccessCheck<'a> {
        AccessCheck { state, grant, is_cross_group: true }
    }

    /// Checks a transfer whose debit and credit accounts are looked up already.
    #[inline]
    pub(crate) fn transfer(self, transfer: &Transfer, [debit, credit]: [AccountLookup; 2]) -> Result<(), AccessError> {
        require(!requires_name(transfer.debit) && self.grant.may_move(transfer.amount))?;
        require(!transfer.id.is_protected())?;
        if !self.grant.permissions().has_all(transfer.permissions().with(Issue)) {
            require(self.grant.permissions().has_all(transfer.permissions()))?;
            self.floor(transfer.debit)?;
        }
        if self.grant.ledgers().is_none() && self.grant.keys().is_none() {
            return Ok(());
        }
        require(self.grant.has_in_ledger(Write, transfer.ledger))?;
        planted!(Bug::ClaimedLedgerTrusted => return Ok(()), else {});
        self.owner(Write, transfer.debit, debit)?;
        self.account(Write, transfer.credit, credit)
    }

    /// Checks an action under its id.
    pub(crate) fn action(self, txn: TxnId, action: &Action) -> Result<(), AccessError> {
        match action {
            Action::Transfer(transfer) => {
                self.transfer(transfer, [transfer.debit, transfer.credit].map(|id| self.state.shards.lookup(id)))
            }
            Action::Transaction(transaction) => self.transaction(txn, transaction),
            Action::Expire(_) => Ok(()), // Clients cannot send it.
        }
    }

    /// Checks a transaction under its id.
    pub(crate) fn transaction(self, txn: TxnId, transaction: &Transaction) -> Result<(), AccessError> {
        require(!transaction.subjects().filter_map(Subject::account).any(requires_name))?;
        require(!transaction.forges_closing(self.grant) && !transaction.forges_follow_up())?;
        require(transaction.names_allowed_by(self.grant) && !transaction.misuses_protected_id())?;
        let mut conditions = transaction.conditions.iter().filter_map(Condition::subject);
        conditions.try_for_each(|subject| self.subject(Read, subject))?;
        require(self.grant.permissions().has_all(transaction.permissions()))?;
        if !self.grant.has_everywhere(Write) {
            self.operations(&transaction.operations)?;
            self.owners(txn, transaction)?;
        }
        require(planted!(Bug::ReservedKeysWritable => true, else !transaction.has_untyped_write()))?;
        if !self.grant.pays_freely() {
            self.debits(transaction)?;
        }
        if !self.grant.has(Control) {
            for update in transaction.updates().filter(|update| update.metadata) {
                self.first_metadata(txn, update.account)?;
            }
        }
        match self.grant.max_amount() {
            Some(_) => transaction.operations.iter().try_for_each(|operation| self.amount(operation)),
            None => Ok(()),
        }
    }

    /// Checks that each debit is a genuine refund, or comes from an account with a floor.
    fn debits(self, transaction: &Transaction) -> Result<(), AccessError> {
        for (index, operation) in transaction.operations.iter().enumerate() {
            match operation {
                Operation::Transfer(_) if transaction.is_refund(index) => {}
                Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => {
                    self.floor(transfer.debit)?;
                }
                Operation::Capture(capture) => {
                    self.floor(capture.debit)?;
                    // It could wait behind a transaction that creates both the account and the hold.
                    require(self.state.shards.lookup(capture.debit) != AccountLookup::NotFound)?;
                }
                _ => {}
            }
        }
        // Whether a user may name a source must not depend on whether it gives anything.
        for source in transaction.guards().iter().filter_map(|guard| guard.subject()?.account()) {
            self.floor(source)?;
        }
        transaction.refund_proof().map_or(Ok(()), |proof| self.refunds(transaction, proof))
    }

    /// Checks that an account has a floor, if it is here. Its rule never changes. A missing account either rejects the
    /// debit, or is created by the same transaction, which needs `Issue` unless it has a floor.
    fn floor(self, account: AccountId) -> Result<(), AccessError> {
        let shards = &self.state.shards;
        match visible_to(shards, Some(self.grant), account, shards.lookup(account)) {
            AccountLookup::Local(place) => {
                let has_floor = shards.row(place).flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
                require(planted!(Bug::FloorUnchecked => true, else has_floor))
            }
            AccountLookup::NotFound if self.state.is_being_created(account) => Err(AccessError::Undecided),
            _ => Ok(()),
        }
    }

    /// Checks those facts of a proof that this group has. No transaction commits without the groups of the others.
    fn refunds(self, transaction: &Transaction, proof: &RefundProof) -> Result<(), AccessError> {
        let LedgerState { shards, history, .. } = self.state;
        let payment = proof.of.txn(shards.map());
        if shards.lookup(payment.first) != AccountLookup::Remote {
            let record = records::refunded(history, payment).filter(|record| record.is_listed_for(self.grant));
            let paid = record.ok_or(AccessError::Denied)?.refundable_legs();
            for (leg, refund) in proof.transfers(transaction) {
                let is_true = paid.get(leg.leg as usize) == Some(&Some((refund.credit, refund.debit, leg.paid)));
                require(planted!(Bug::RefundUnchecked => true, else is_true))?;
            }
        }
        for (leg, refund) in proof.transfers(transaction) {
            require(leg.allows(&proof.of, refund))?;
            if shards.lookup(refund.debit).is_own() {
                require(self.has_earlier_reversals(&proof.of, leg, refund))?;
            }
        }
        Ok(())
    }

    /// Whether all slots before a refund's are taken, and their reversals are exactly the stated transfers.
    fn has_earlier_reversals(self, of: &TxnName, leg: &RefundedLeg, refund: &Transfer) -> bool {
        let skipped = leg.skipped_slot(of, refund).and_then(|slot| self.state.history.find(slot));
        if skipped.is_some_and(|outcome| outcome.is_imported()) {
            return false;
        }
        let mut stated = leg.earlier.iter();
        leg.taken_slots(of, refund).all(|slot| match self.state.history.find(slot) {
            None => false,
            Some(StoredOutcome::Row(row)) if row.is_reversal => stated.next().map(Transfer::digest) == Some(row.digest),
            Some(_) => true,
        })
    }

    /// Checks that an account is new, whose metadata a transaction sets without `Control`. Creating an account that
    /// exists is no error, so the creation alone proves nothing. A retry only gets its stored outcome.
    fn first_metadata(self, txn: TxnId, account: AccountId) -> Result<(), AccessError> {
        match self.state.shards.lookup(account) {
            AccountLookup::Local(_) => require(self.state.history.outcome(txn).is_some()),
            AccountLookup::NotFound if self.state.is_being_created(account) => Err(AccessError::Undecided),
            _ => Ok(()),
        }
    }

    /// Checks the amount of an operation. For a full capture, the debit account's group checks the amount of the hold.
    fn amount(self, operation: &Operation) -> Result<(), AccessError> {
        let capture = match operation {
            Operation::Capture(capture) if capture.amount.is_none() => capture,
            _ => return require(operation.amount().is_none_or(|amount| self.grant.may_move(amount))),
        };
        let LedgerState { shards, admission, .. } = self.state;
        let hold = capture.named().txn;
        if !matches!(
            visible_to(shards, Some(self.grant), hold.first, shards.lookup(hold.first)),
            AccountLookup::Local(_)
        ) {
            return Ok(());
        }
        match shards.scope(None).pending(capture.named()) {
            Some(row) => require(self.grant.may_move(row.pending.transfer.amount)),
            // The capture would wait for the hold, and waiting operations are not checked again.
            None if admission.is_locked(&Lock::Pending(hold)) || admission.queue().position_of(hold).is_some() => {
                Err(AccessError::Undecided)
            }
            None => Ok(()),
        }
    }

    /// Checks the accounts whose ids a transaction uses.
    fn owners(self, txn: TxnId, transaction: &Transaction) -> Result<(), AccessError> {
        self.personal_id(Write, txn)?;
        let owner = transaction.name().map_or_else(|| transaction.writes().then_some(txn.first), raw_home);
        let mut owners: Vec<_> = owner.into_iter().collect();
        let mut created = Vec::new();
        for operation in &transaction.operations {
            match operation {
                Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => {
                    owners.push(transfer.debit);
                }
                Operation::Capture(capture) => {
                    self.existing(Write, capture.credit)?;
                    owners.push(capture.debit);
                }
                Operation::Release(ReleaseHold { debit, credit, .. }) => {
                    self.existing(Write, *credit)?;
                    owners.push(*debit);
                }
                Operation::Create(new) if !self.state.shards.is_reserved(new.id) => created.push(new.id),
                _ => {}
            }
        }
        created.sort_unstable();
        owners.retain(|owner| created.binary_search(owner).is_err());
        owners.into_iter().try_for_each(|owner| self.ids(Write, owner))
    }

    /// Checks the ledgers, accounts and keys that operations name.
    pub(crate) fn operations(self, operations: &[Operation]) -> Result<(), AccessError> {
        operations.iter().try_for_each(|operation| {
            let permission = operation.access();
            require(self.grant.has(permission) && operation.is_within(self.grant))?;
            if let Operation::ReadHold(txn) | Operation::Outcome(txn) = operation {
                self.existing(permission, txn.first)?;
            }
            operation.subjects().into_iter().flatten().try_for_each(|subject| self.subject(permission, subject))
        })
    }

    /// Whether any of these reads is denied. Each is checked separately, so that an undecided account hides no denial.
    pub(crate) fn denies_any(self, reads: &[Operation]) -> bool {
        reads.chunks(1).any(|read| self.operations(read) == Err(AccessError::Denied))
    }

    /// Checks the stored replies of a transaction that is repeated. The other groups are not asked then.
    pub(crate) fn replies(self, replies: &[Reply]) -> Result<(), AccessError> {
        let is_hidden = |reply: &Reply| match reply {
            Reply::Account(account) => !self.grant.has_in_ledger(Read, account.ledger),
            _ => false,
        };
        require(!replies.iter().any(is_hidden))
    }

    /// Checks a cancel (`Write`) or a lookup (`Read`) of an id, or of the name that is given with it.
    pub(crate) fn id(self, permission: Permission, txn: TxnId, name: Option<&TxnName>) -> Result<(), AccessError> {
        let Some(name) = name else {
            require(permission == Read || !txn.id.is_protected())?;
            self.personal_id(permission, txn)?;
            return self.ids(permission, txn.first);
        };
        require(name.txn(self.state.shards.map()) == txn)?;
        self.subject(permission, Subject::Name(name))?;
        match raw_home(name) {
            Some(home) if permission != Read => self.ids(permission, home),
            _ => Ok(()),
        }
    }

    /// Checks that the id of a transaction that begins with a key is not another user's.
    fn personal_id(self, permission: Permission, txn: TxnId) -> Result<(), AccessError> {
        require(!(self.grant.is_excluded_from(permission, txn.id) && self.state.shards.is_reserved(txn.first)))
    }

    /// Checks the use of the ids under an account.
    fn ids(self, permission: Permission, account: AccountId) -> Result<(), AccessError> {
        if requires_name(account) {
            return require(permission == Read && self.grant.sees_all_names() && self.grant.has_in_all_ledgers(Read));
        }
        self.owner(permission, account, self.state.shards.lookup(account))
    }

    /// Checks an account that only has a history if it exists. If it has a name, a missing one is denied like a hidden
    /// one.
    fn existing(self, permission: Permission, account: AccountId) -> Result<(), AccessError> {
        if account.is_from_name() { self.ids(permission, account) } else { Ok(()) }
    }

    /// Whether the user may see the record of an id.
    pub(crate) fn sees(self, record: &IdRecord) -> bool {
        match record.transfer {
            // A transfer must not reveal the outcome of a name that the user may not use.
            Some(transfer) if !record.txn.first.is_name_home() => self.grant.has_in_ledger(Read, transfer.ledger),
            _ => self.id(Read, record.txn, None).is_ok(),
        }
    }

    /// Checks the use of an account or key.
    pub(crate) fn subject(self, permission: Permission, subject: Subject<'_>) -> Result<(), AccessError> {
        match subject {
            Subject::Account(_) if self.grant.has_in_all_ledgers(permission) => Ok(()),
            Subject::Account(account) => self.account(permission, account, self.state.shards.lookup(account)),
            Subject::Key(key) => {
                planted!(Bug::KeysUnbounded => Ok(()), else require(self.grant.has_for_key(permission, key)))
            }
            Subject::Name(name) if permission == Read => require(self.grant.may_see(name)),
            Subject::Name(name) => require(self.grant.may_decide(name)),
        }
    }

    /// Checks the use of an account's ids. A missing account requires the permission in all ledgers.
    fn owner(self, permission: Permission, account: AccountId, found: AccountLookup) -> Result<(), AccessError> {
        let map = self.state.shards.map();
        if !matches!(found, AccountLookup::Local(_)) && self.state.shards.is_reserved(account) {
            return require(
                self.grant.has_for_any_key(permission, |key| Some(map.shard_of_key(key)) == map.shard_of(account)),
            );
        }
        self.account(permission, account, found)?;
        let found = visible_to(&self.state.shards, Some(self.grant), account, found);
        require(
            matches!(found, AccountLookup::Local(_) | AccountLookup::Remote)
                || self.grant.has_in_all_ledgers(permission),
        )
    }

    /// Checks that the user has the permission in the account's ledger. A missing account passes, unless it is being
    /// created.
    fn account(self, permission: Permission, account: AccountId, found: AccountLookup) -> Result<(), AccessError> {
        require(self.grant.has(permission))?;
        match visible_to(&self.state.shards, Some(self.grant), account, found) {
            _ if self.grant.has_in_all_ledgers(permission) => Ok(()),
            AccountLookup::Local(place) => {
                require(self.grant.has_in_ledger(permission, self.state.shards.row(place).ledger))
            }
            AccountLookup::NotFound if self.state.is_being_created(account) => Err(AccessError::Undecided),
            AccountLookup::Remote if !self.is_cross_group => Err(AccessError::Elsewhere),
            AccountLookup::NotFound | AccountLookup::Unowned | AccountLookup::Remote => Ok(()),
        }
    }
}
