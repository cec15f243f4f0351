//! Authorises operations. The gateway cannot, because only the state knows an account's ledger.
//!
//! - **Each group checks its own accounts**, before it looks at the operation's id. An account never changes its
//!   ledger, so an operation that waits is not checked again.
//! - **A denial is no outcome.** It is not recorded, and says nothing about the id: an earlier attempt, with other
//!   rights, may have committed.
//! - **An id belongs to the ledger of its account**, so that a user cannot use up the ids of another ledger. A missing
//!   account may still be created in any ledger, so its ids are open only to users of all ledgers, and to a manager who
//!   is creating it. The ids of transactions that begin with a key belong to all users with keys in that shard.
//! - **A name belongs to the posters who may use it**, whatever their ledgers. A name's id is denied to every write
//!   that does not carry the name, even without authentication. Otherwise a raw call could cancel the name or use it
//!   up.
//! - **A name with an explicit home also counts as an id of that account**: only posters of the account's ledger may
//!   send or cancel it. Reading its outcome requires only the name's prefix. Otherwise a home in another ledger could
//!   hide a payment from the readers of its own.
//! - **The names in other ledgers are secret.** A named account of such a ledger, or the definition of its name, looks
//!   missing instead of being denied. Where a missing account would be denied, so is a hidden one.
//! - **A reserved key belongs to its ledger**, whose readers read it, and whose managers write it.
//! - **`max_amount` bounds each transfer, hold and capture**, because totals grow by gross amounts, which need no
//!   funds. A transaction may have many: each leaves its row in the history, so they fill an account no faster than
//!   single transfers. Releases always pass.

use crate::ids::{AccountId, TxnId};
use crate::ledger::admission::locks::Lock;
use crate::ledger::shards::accounts::AccountLookup;
use crate::ledger::shards::scope::visible_to;
use crate::ledger::state::LedgerState;
use crate::message::client::RefusalReason;
use crate::message::txn::VoteKind;
use crate::model::UserRole::{Manager, Poster, Reader};
use crate::model::{
    Action, CaptureHold, Condition, Grant, IdRecord, Operation, PlaceHold, ReleaseHold, Reply, Subject, Transaction,
    Transfer, TransferResult, TxnName, UserRole,
};
use crate::planted::{Bug, planted};

/// The reason why an operation is not allowed here and now.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum AccessError {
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

/// The home of a name, if it is a numbered account, whose ledger cannot be derived from the name.
fn raw_home(name: &TxnName) -> Option<AccountId> {
    name.home().filter(|home| !home.is_named())
}

/// A user's rights in the current state.
///
/// An operation that passes must look its accounts up through [`visible_to`], which hides the named accounts of other
/// ledgers.
#[derive(Clone, Copy)]
pub(super) struct AccessCheck<'a> {
    state: &'a LedgerState,
    grant: &'a Grant,
    /// Whether other groups check their own accounts.
    is_cross_group: bool,
}

impl<'a> AccessCheck<'a> {
    /// For an operation within this group.
    pub(super) fn single_group(state: &'a LedgerState, grant: &'a Grant) -> AccessCheck<'a> {
        AccessCheck { state, grant, is_cross_group: false }
    }

    /// For this group's part of an operation across groups.
    pub(super) fn cross_group(state: &'a LedgerState, grant: &'a Grant) -> AccessCheck<'a> {
        AccessCheck { state, grant, is_cross_group: true }
    }

    /// Checks a transfer whose debit and credit accounts are looked up already.
    #[inline]
    pub(super) fn transfer(self, transfer: &Transfer, [debit, credit]: [AccountLookup; 2]) -> Result<(), AccessError> {
        require(!requires_name(transfer.debit) && self.grant.may_move(transfer.amount))?;
        if self.grant.has_everywhere(transfer.role()) {
            return Ok(());
        }
        require(self.grant.has_in_ledger(transfer.role(), transfer.ledger))?;
        planted!(Bug::ClaimedLedgerTrusted => return Ok(()), else {});
        self.owner(Poster, transfer.debit, debit)?;
        self.account(Poster, transfer.credit, credit)
    }

    /// Checks an action under its id.
    pub(super) fn action(self, txn: TxnId, action: &Action) -> Result<(), AccessError> {
        match action {
            Action::Transfer(transfer) => {
                self.transfer(transfer, [transfer.debit, transfer.credit].map(|id| self.state.shards.lookup(id)))
            }
            Action::Transaction(transaction) => self.transaction(txn, transaction),
            Action::Expire(_) => Ok(()), // Clients cannot send it.
        }
    }

    /// Checks a transaction under its id.
    pub(super) fn transaction(self, txn: TxnId, transaction: &Transaction) -> Result<(), AccessError> {
        require(!transaction.subjects().filter_map(Subject::account).any(requires_name))?;
        require(transaction.names_allowed_by(self.grant))?;
        let mut conditions = transaction.conditions.iter().filter_map(Condition::subject);
        conditions.try_for_each(|subject| self.subject(Reader, subject))?;
        if self.grant.has_everywhere(Manager) {
            require(transaction.operations.iter().all(|operation| operation.missing_role(self.grant).is_none()))?;
        } else {
            self.operations(&transaction.operations)?;
            self.owners(txn, transaction)?;
        }
        match self.grant.max_amount() {
            Some(_) => transaction.operations.iter().try_for_each(|operation| self.amount(operation)),
            None => Ok(()),
        }
    }

    /// Checks the amount of an operation. For a full capture, the debit account's group checks the amount of the hold.
    fn amount(self, operation: &Operation) -> Result<(), AccessError> {
        let Operation::Capture(capture @ CaptureHold { amount: None, .. }) = operation else {
            return require(operation.amount().is_none_or(|amount| self.grant.may_move(amount)));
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
        let owner = transaction.name().map_or_else(|| transaction.writes().then_some(txn.first), raw_home);
        let mut owners: Vec<_> = owner.into_iter().collect();
        let mut created = Vec::new();
        for operation in &transaction.operations {
            if let Operation::Capture(CaptureHold { credit, .. }) | Operation::Release(ReleaseHold { credit, .. }) =
                operation
            {
                self.existing(Poster, *credit)?;
            }
            match operation {
                Operation::Transfer(Transfer { debit, .. })
                | Operation::Hold(PlaceHold { transfer: Transfer { debit, .. }, .. })
                | Operation::Capture(CaptureHold { debit, .. })
                | Operation::Release(ReleaseHold { debit, .. }) => owners.push(*debit),
                Operation::Create(new) if !self.state.shards.is_reserved(new.id) => created.push(new.id),
                _ => {}
            }
        }
        created.sort_unstable();
        owners.retain(|owner| created.binary_search(owner).is_err());
        owners.into_iter().try_for_each(|owner| self.ids(Poster, owner))
    }

    /// Checks the ledgers, accounts and keys that operations name.
    pub(super) fn operations(self, operations: &[Operation]) -> Result<(), AccessError> {
        operations.iter().try_for_each(|operation| {
            let role = operation.role();
            require(operation.is_allowed_by(self.grant))?;
            if let Operation::ReadHold(txn) | Operation::Outcome(txn) = operation {
                self.existing(role, txn.first)?;
            }
            operation.subjects().into_iter().flatten().try_for_each(|subject| self.subject(role, subject))
        })
    }

    /// Whether any of these reads is denied. Each is checked separately, so that an undecided account hides no denial.
    pub(super) fn denies_any(self, reads: &[Operation]) -> bool {
        reads.chunks(1).any(|read| self.operations(read) == Err(AccessError::Denied))
    }

    /// Checks the stored replies of a transaction that is repeated. The other groups are not asked then.
    pub(super) fn replies(self, replies: &[Reply]) -> Result<(), AccessError> {
        let is_hidden = |reply: &Reply| match reply {
            Reply::Account(account) => !self.grant.has_in_ledger(Reader, account.ledger),
            _ => false,
        };
        require(!replies.iter().any(is_hidden))
    }

    /// Checks a cancel (`Poster`) or a lookup (`Reader`) of an id, or of the name that is given with it.
    pub(super) fn id(self, role: UserRole, txn: TxnId, name: Option<&TxnName>) -> Result<(), AccessError> {
        let Some(name) = name else { return self.ids(role, txn.first) };
        require(name.txn(self.state.shards.map()) == txn)?;
        self.subject(role, Subject::Name(name))?;
        match raw_home(name) {
            Some(home) if role != Reader => self.ids(role, home),
            _ => Ok(()),
        }
    }

    /// Checks the use of the ids under an account.
    fn ids(self, role: UserRole, account: AccountId) -> Result<(), AccessError> {
        if requires_name(account) {
            return require(role == Reader && self.grant.sees_all_names() && self.grant.has_in_all_ledgers(Reader));
        }
        self.owner(role, account, self.state.shards.lookup(account))
    }

    /// Checks an account that only has a history if it exists. If it has a name, a missing one is denied like a hidden
    /// one.
    fn existing(self, role: UserRole, account: AccountId) -> Result<(), AccessError> {
        if account.is_from_name() { self.ids(role, account) } else { Ok(()) }
    }

    /// Whether the user may see the record of an id.
    pub(super) fn sees(self, record: &IdRecord) -> bool {
        match record.transfer {
            // A transfer must not reveal the outcome of a name that the user may not use.
            Some(transfer) if !record.txn.first.is_name_home() => self.grant.has_in_ledger(Reader, transfer.ledger),
            _ => self.ids(Reader, record.txn.first).is_ok(),
        }
    }

    /// Checks the use of an account or key.
    pub(super) fn subject(self, role: UserRole, subject: Subject<'_>) -> Result<(), AccessError> {
        match subject {
            Subject::Account(_) if self.grant.has_in_all_ledgers(role) => Ok(()),
            Subject::Account(account) => self.account(role, account, self.state.shards.lookup(account)),
            Subject::Key(key) => {
                planted!(Bug::KeysUnbounded => Ok(()), else require(self.grant.has_for_key(role, key)))
            }
            Subject::Name(name) if role == Reader => require(self.grant.may_see(name)),
            Subject::Name(name) => require(self.grant.may_decide(name)),
        }
    }

    /// Checks the use of an account's ids. A missing account requires the role in all ledgers.
    fn owner(self, role: UserRole, account: AccountId, found: AccountLookup) -> Result<(), AccessError> {
        let map = self.state.shards.map();
        if !matches!(found, AccountLookup::Local(_)) && self.state.shards.is_reserved(account) {
            return require(
                self.grant.has_for_any_key(role, |key| Some(map.shard_of_key(key)) == map.shard_of(account)),
            );
        }
        self.account(role, account, found)?;
        let found = visible_to(&self.state.shards, Some(self.grant), account, found);
        require(matches!(found, AccountLookup::Local(_) | AccountLookup::Remote) || self.grant.has_in_all_ledgers(role))
    }

    /// Checks that the user has the role in the account's ledger. A missing account passes, unless it is being created.
    fn account(self, role: UserRole, account: AccountId, found: AccountLookup) -> Result<(), AccessError> {
        require(self.grant.has(role))?;
        match visible_to(&self.state.shards, Some(self.grant), account, found) {
            _ if self.grant.has_in_all_ledgers(role) => Ok(()),
            AccountLookup::Local(place) => require(self.grant.has_in_ledger(role, self.state.shards.row(place).ledger)),
            AccountLookup::NotFound if self.state.is_being_created(account) => Err(AccessError::Undecided),
            AccountLookup::Remote if !self.is_cross_group => Err(AccessError::Elsewhere),
            AccountLookup::NotFound | AccountLookup::Unowned | AccountLookup::Remote => Ok(()),
        }
    }
}
