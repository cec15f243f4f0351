//! Permissions, the roles that name sets of them, and the permissions that a request needs.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use crate::ids::AccountId;
use crate::planted::planted;
use crate::time::Date;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader};

use super::account::Flags;
use super::controls::Update;
use super::grant::{Grant, UserName};
use super::operation::{Condition, Operation, Subject};
use super::transaction::Transaction;
use super::transfer::Transfer;

use Permission::{
    Admin, Authors, Backdate, Backup, Books, Control, Force, Issue, Open, Operate, Pay, Read, Refund, Write,
};

/// One thing that a user may do. The order is part of the encoding of a [`Grant`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Permission {
    /// Reads accounts, transactions and keys. Every other permission but `Admin` includes it.
    Read,
    /// Writes keys, and uses or cancels ids and names. The permissions from `Pay` to `Books` include it.
    Write,
    /// Pays, holds, captures and releases.
    Pay,
    /// Reverses payments, up to their amounts.
    Refund,
    /// Extends `Pay` and `Open` to accounts without a floor, from which money can be created.
    Issue,
    /// Sets effective dates.
    Backdate,
    /// Forces a payment or a refund, in spite of the payer's floor and freeze.
    Force,
    /// Creates accounts, with their first metadata.
    Open,
    /// Changes the freeze, the overdraft limit and the metadata of accounts, and closes and reopens them.
    Control,
    /// Defines ledgers, sets their time zones and charts, and closes periods.
    Books,
    /// Sees which user has made a payment or a change.
    Authors,
    /// Runs the cluster, and reads everything for audits. Changes no account and no key.
    Operate,
    /// Reads what only a backup needs: the access list, authors, the digests of requests, and the replicas' status. It
    /// can stop a group only with a [proof](crate::log::proof) that the group has lost writes.
    Backup,
    /// Changes the access list, and so can give any user any permission.
    Admin,
}

impl Permission {
    pub const ALL: [Permission; 14] =
        [Read, Write, Pay, Refund, Issue, Backdate, Force, Open, Control, Books, Authors, Operate, Backup, Admin];

    /// Its name in the access list and in errors.
    pub fn as_str(self) -> &'static str {
        match self {
            Read => "read",
            Write => "write",
            Pay => "pay",
            Refund => "refund",
            Issue => "issue",
            Backdate => "backdate",
            Force => "force",
            Open => "open",
            Control => "control",
            Books => "books",
            Authors => "authors",
            Operate => "operate",
            Backup => "backup",
            Admin => "admin",
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Permissions(u16);

impl Permissions {
    pub const NONE: Permissions = Permissions(0);
    pub const ALL: Permissions = Permissions((1 << Permission::ALL.len()) - 1);

    #[inline]
    pub fn of<const N: usize>(all: [Permission; N]) -> Permissions {
        all.into_iter().fold(Permissions::NONE, Permissions::with)
    }

    /// This set with one more permission.
    #[must_use]
    #[inline]
    pub fn with(self, permission: Permission) -> Permissions {
        Permissions(self.0 | 1 << permission as u16)
    }

    #[inline]
    fn union(self, other: Permissions) -> Permissions {
        Permissions(self.0 | other.0)
    }

    #[inline]
    pub fn has(self, permission: Permission) -> bool {
        self.0 & 1 << permission as u16 != 0
    }

    /// Whether it contains all permissions of another set.
    #[inline]
    pub fn has_all(self, other: Permissions) -> bool {
        self.0 & other.0 == other.0
    }

    pub fn iter(self) -> impl Iterator<Item = Permission> {
        Permission::ALL.into_iter().filter(move |permission| self.has(*permission))
    }
}

/// A named set of permissions. A user has those of all its roles.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum UserRole {
    /// `Read`.
    Reader,
    /// `Pay`, `Refund` and `Issue`.
    Poster,
    /// A poster with `Open`, `Control` and `Books`.
    Manager,
    /// `Operate`.
    Operator,
    /// A poster with `Backdate`.
    Importer,
    /// `Admin`.
    Admin,
    /// A poster with `Force`.
    Forcer,
    /// `Backup`.
    Backup,
    /// A single permission under its own name, from which narrower users are composed.
    Only(Permission),
}

impl UserRole {
    /// The roles that together give every right in data groups.
    pub const DATA_ROLES: [UserRole; 6] = [
        UserRole::Reader,
        UserRole::Poster,
        UserRole::Manager,
        UserRole::Operator,
        UserRole::Importer,
        UserRole::Forcer,
    ];

    /// The roles that have their own variants.
    #[inline]
    fn built_in() -> impl Iterator<Item = UserRole> {
        UserRole::DATA_ROLES.into_iter().chain([UserRole::Admin, UserRole::Backup])
    }

    fn all() -> impl Iterator<Item = UserRole> {
        UserRole::built_in().chain(Permission::ALL.map(UserRole::Only))
    }

    /// The role's name in the access list.
    pub fn as_str(self) -> &'static str {
        match self {
            UserRole::Reader => "reader",
            UserRole::Poster => "poster",
            UserRole::Manager => "manager",
            UserRole::Operator => "operator",
            UserRole::Importer => "importer",
            UserRole::Admin => "admin",
            UserRole::Forcer => "forcer",
            UserRole::Backup => "backup",
            UserRole::Only(permission) => permission.as_str(),
        }
    }

    /// Its permissions, with those that they include. Restored users rely on them, so they never change.
    #[inline]
    pub fn permissions(self) -> Permissions {
        let poster = Permissions::of([Read, Write, Pay, Refund, Issue]);
        match self {
            UserRole::Poster => poster,
            UserRole::Manager => poster.with(Open).with(Control).with(Books),
            UserRole::Importer => poster.with(Backdate),
            UserRole::Forcer => poster.with(Force),
            UserRole::Reader | UserRole::Only(Read) => Permissions::of([Read]),
            UserRole::Operator | UserRole::Only(Operate) => Permissions::of([Read, Authors, Operate]),
            UserRole::Backup | UserRole::Only(Backup) => Permissions::of([Read, Authors, Backup]),
            UserRole::Admin | UserRole::Only(Admin) => Permissions::of([Admin]),
            UserRole::Only(Authors) => Permissions::of([Read, Authors]),
            UserRole::Only(changes) => Permissions::of([Read, Write, changes]),
        }
    }

    /// Its encoding. A built-in role has the bits of those that it includes.
    #[inline]
    fn bits(self) -> u32 {
        match self {
            UserRole::Reader => 0b0001,
            UserRole::Poster => 0b0011,
            UserRole::Manager => 0b0111,
            UserRole::Operator => 0b1001,
            UserRole::Importer => 0b1_0011,
            UserRole::Admin => 0b10_0000,
            UserRole::Forcer => 0b100_0011,
            UserRole::Backup => 0b1000_0001,
            UserRole::Only(permission) => (Roles::BUILT_IN + 1) << permission as u32,
        }
    }
}

impl FromStr for UserRole {
    type Err = &'static str;

    fn from_str(word: &str) -> Result<UserRole, &'static str> {
        UserRole::all().find(|role| role.as_str() == word).ok_or(
            "reader, poster, manager, operator, importer, forcer, backup or admin; or a single permission: read, \
             write, pay, refund, issue, backdate, force, open, control, books, authors or operate",
        )
    }
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The roles of a user, with the permissions that follow from them. Only the roles are encoded.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Roles {
    bits: u32,
    pub(super) permissions: Permissions,
}

impl Roles {
    const BUILT_IN: u32 = 0xff;
    /// Those of a caller without a user.
    pub(super) const ALL: Roles = Roles { bits: Roles::BUILT_IN, permissions: Permissions::ALL };

    pub(super) fn of(roles: &[UserRole]) -> Roles {
        Roles::from_bits(roles.iter().fold(0, |bits, role| bits | role.bits()))
    }

    fn from_bits(bits: u32) -> Roles {
        let add = |all: Permissions, role: UserRole| {
            if bits & role.bits() == role.bits() { all.union(role.permissions()) } else { all }
        };
        // Every command is decoded with its roles, and most users have only built-in ones.
        let permissions = if bits <= Roles::BUILT_IN {
            UserRole::built_in().fold(Permissions::NONE, add)
        } else {
            UserRole::all().fold(Permissions::NONE, add)
        };
        Roles { bits, permissions }
    }

    /// Whether one of them is the role `reader`, or a built-in role that includes it.
    pub(super) fn include_reader(self) -> bool {
        self.bits & UserRole::Reader.bits() != 0
    }

    /// The roles, without the built-in ones that another one includes.
    pub(super) fn list(self) -> Vec<UserRole> {
        let own = || UserRole::all().filter(|role| self.bits & role.bits() == role.bits());
        own().filter(|role| own().all(|other| other == *role || role.bits() & !other.bits() != 0)).collect()
    }
}

impl Encode for Roles {
    fn encode(&self, out: &mut Vec<u8>) {
        self.bits.encode(out);
    }

    fn encoded_len(&self) -> usize {
        self.bits.encoded_len()
    }
}

impl Decode for Roles {
    fn decode(reader: &mut Reader<'_>) -> Result<Roles, DecodeError> {
        u32::decode(reader).map(Roles::from_bits)
    }
}

/// The permissions for moving money with an effective date, which may be 0 for none.
#[inline]
fn dated(permission: Permission, effective_at: Date) -> Permissions {
    let needed = Permissions::of([permission]);
    if planted!(Bug::PosterImports => true, else effective_at == Date(0)) { needed } else { needed.with(Backdate) }
}

impl Transfer {
    /// The permissions that it needs as a payment. It also needs `Issue` if its debit account has no floor.
    #[inline]
    pub fn permissions(&self) -> Permissions {
        dated(Pay, self.effective_at)
    }
}

impl Operation {
    /// The permissions that it needs on its own, as far as they are known without the accounts.
    #[inline]
    pub fn permissions(&self) -> Permissions {
        match self {
            Operation::Transfer(transfer) => transfer.permissions(),
            Operation::Hold(hold) => hold.transfer.permissions(),
            Operation::Capture(capture) => dated(Pay, capture.effective_at),
            Operation::Release(_) => Permissions::of([Pay]),
            Operation::Create(new) if new.id.is_definition() => Permissions::of([Books]),
            Operation::Create(new) if new.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS) => Permissions::of([Open]),
            Operation::Create(_) => Permissions::of([Open, Issue]),
            Operation::Update(update) if update.account.is_definition() => Permissions::of([Books]),
            Operation::Update(update) if update.only_forces() => Permissions::of([Force]),
            Operation::Update(update) if update.forced => Permissions::of([Force, Control]),
            Operation::Update(_) | Operation::Close(_) | Operation::Open(_) => Permissions::of([Control]),
            _ => Permissions::of([self.access()]),
        }
    }

    /// `Write` or `Read`: the permission whose bounds apply to its ledgers and keys.
    #[inline]
    pub fn access(&self) -> Permission {
        if self.writes() { Write } else { Read }
    }
}

impl Transaction {
    /// The permissions that its operations and its note need, as far as they are known without the state. The groups
    /// check that its refunds are genuine, and that an account whose metadata it sets with `Open` alone is new.
    #[inline]
    pub fn permissions(&self) -> Permissions {
        let created = LazyCell::new(|| self.creations().map(|new| new.id).collect::<BTreeSet<_>>());
        let is_first_metadata = |update: &Update| {
            *update == Update { metadata: true, ..Update::of(update.account, update.ledger) }
                && created.contains(&update.account)
        };
        let needed = self.operations.iter().enumerate().map(|(index, operation)| match operation {
            Operation::Transfer(transfer) if self.is_refund(index) => dated(Refund, transfer.effective_at),
            // Its id may be that of a reversal, and it would then count as one.
            Operation::Transfer(transfer) if self.naming.is_some() && operation.own_id().is_some() => {
                transfer.permissions().with(Refund)
            }
            Operation::Update(update) if is_first_metadata(update) => Permissions::NONE,
            _ => operation.permissions(),
        });
        let claimed = self.follow_up().map_or(Permissions::NONE, |claim| Permissions::of([claim.needs]));
        needed.fold(claimed, Permissions::union)
    }

    /// Explains why it was denied to a user. The text follows from the request and the user's own rights alone, so it
    /// reveals nothing about other ledgers.
    pub fn explain_denial(&self, by: &Grant) -> String {
        let user = by.user().map_or("the user", UserName::as_str);
        format!("{user} {}", self.certain_cause(by).unwrap_or_else(|| self.possible_causes(by)))
    }

    /// The paying accounts whose absence would explain a denial, each once. An id belongs to its account's ledger, so
    /// only users of all ledgers may debit a missing account. Empty if the user's rights explain the denial anyway.
    pub fn payers_that_must_exist(&self, by: &Grant) -> Vec<AccountId> {
        if by.has_in_all_ledgers(Write) || self.certain_cause(by).is_some() {
            return Vec::new();
        }
        let payers = self.operations.iter().filter_map(|operation| match operation {
            Operation::Transfer(transfer) => Some(transfer.debit),
            Operation::Hold(hold) => Some(hold.transfer.debit),
            _ => None,
        });
        let mut seen: BTreeSet<AccountId> = self.creations().map(|new| new.id).collect();
        payers.filter(|payer| seen.insert(*payer)).collect()
    }

    fn certain_cause(&self, by: &Grant) -> Option<String> {
        let missing: Vec<_> = self.permissions().iter().filter(|needed| !by.has(*needed)).collect();
        if !missing.is_empty() {
            let names: Vec<_> = missing.iter().map(|permission| format!("`{permission}`")).collect();
            return Some(format!("lacks the permission {}", names.join(" and the permission ")));
        }
        if self.forges_follow_up() {
            return Some("may not refer to a payment in a note without the condition that it has committed".to_owned());
        }
        if self.misuses_protected_id() {
            return Some("may not use an id that is kept for reversals".to_owned());
        }
        let access = if self.writes() { Write } else { Read };
        if !by.has(access) {
            return Some(format!("lacks the permission `{access}`"));
        }
        if self.creations().any(|new| new.id.is_definition()) && !by.has_in_all_ledgers(Books) {
            return Some("may not define a ledger: that needs the permission `books` in all ledgers".to_owned());
        }
        if let Some(name) = self.name().filter(|name| !by.may_decide(name)) {
            return Some(format!("may not use the name {name}"));
        }
        if let Some(ledger) = self.ledgers().find(|ledger| !by.has_in_ledger(access, *ledger)) {
            return Some(format!("may not {access} in ledger {ledger}"));
        }
        let largest = self.operations.iter().filter_map(Operation::amount).max();
        if let Some((amount, most)) = largest.zip(by.max_amount())
            && amount > most
        {
            return Some(format!("may not move {amount} at once: its max_amount is {most}"));
        }
        let examined = self.conditions.iter().filter_map(Condition::subject).map(|subject| (Read, subject));
        let used = self.operations.iter().flat_map(|operation| {
            operation.subjects().into_iter().flatten().map(move |subject| (operation.access(), subject))
        });
        used.chain(examined).find_map(|(access, subject)| match subject {
            Subject::Key(key) if !by.has_for_key(access, key) => {
                Some(format!("may not {access} keys of `{}`", key.part().escape_ascii()))
            }
            Subject::Name(name) if !by.may_see(name) => Some(format!("may not use the name {name}")),
            _ => None,
        })
    }

    /// The causes that depend on the state, about which a group says nothing.
    fn possible_causes(&self, by: &Grant) -> String {
        let needed = self.permissions();
        let is_full_capture =
            |operation: &Operation| matches!(operation, Operation::Capture(capture) if capture.amount.is_none());
        let is_reserved = |subject| matches!(subject, Subject::Key(key) if key.is_reserved());
        let mut causes = Vec::new();
        if needed.has(Pay) && !by.has(Issue) {
            causes.push("lacks the permission `issue`, which a payment from an account without a floor needs");
        }
        if needed.has(Refund) && !by.pays_freely() {
            causes.push("needs the permissions `pay` and `issue` for a refund that the cluster cannot verify");
        }
        if !by.has(Control) && self.updates().any(|update| update.metadata) {
            causes.push("lacks the permission `control`, which the metadata of an existing account needs");
        }
        if by.max_amount().is_some() && self.operations.iter().any(is_full_capture) {
            causes.push("may not capture more than its max_amount");
        }
        if self.updates().next().is_none() && self.subjects().any(is_reserved) {
            causes.push("may not write reserved keys");
        }
        if let [Operation::Create(_)] = self.operations[..] {
            causes.push("may not create this account: that number is taken in another ledger");
        } else if causes.is_empty() || by.ledgers().is_some() {
            causes.push("may not use one of these accounts or keys, or a paying account does not exist");
        }
        causes.join("; or it ")
    }
}
