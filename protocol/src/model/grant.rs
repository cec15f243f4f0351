//! Users and their rights.
//!
//! The node that admits a request looks up its user, and sends the rights along with it: into the log, and to other
//! groups. So all replicas decide alike, whichever access list their nodes have.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::key::Key;
use super::name::TxnName;
use super::permission::{Permission, Permissions, Roles, UserRole};
use crate::ids::{AccountId, TransferId};
use crate::planted::planted;
use crate::share::Pool;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

/// Maximum length in bytes of a user's name, and of a part of keys or a prefix of names in a user's rights.
pub const NAME_LIMIT: usize = 63;

/// Maximum number of ledgers in a user's rights, of parts of keys, and of prefixes of names. Each command in the log
/// carries them.
pub const BOUNDS_LIMIT: usize = 64;

/// The first bytes of a [personal id](Grant::personal_id).
const PERSONAL_MARK: [u8; 4] = *b"user";

/// The `max_amount` of a new user, in smallest units. An account's totals then overflow only after 2^40 transfers,
/// whose history would fill tens of terabytes; and a ledger with 18 decimals can still move 300 million at once.
pub const DEFAULT_MAX_AMOUNT: u128 = 1 << 88;

/// A user who may freeze can use a shared reserve while it holds at most the limit divided by this number.
const FREEZE_SHARE_DIVISOR: usize = 2048;

/// The name of a user: a DNS label in lower case, because it is part of the name in a certificate.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct UserName(Arc<str>);

impl UserName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for UserName {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<UserName, &'static str> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if !(1..=NAME_LIMIT).contains(&name.len()) || !name.bytes().all(is_allowed) || name.trim_matches('-') != name {
            return Err("a name of 1 to 63 lower-case letters, digits and hyphens, without a hyphen at either end");
        }
        Ok(UserName(name.into()))
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Encode for UserName {
    fn encode(&self, out: &mut Vec<u8>) {
        self.as_str().encode(out);
    }

    fn encoded_len(&self) -> usize {
        self.as_str().encoded_len()
    }
}

impl Decode for UserName {
    fn decode(reader: &mut Reader<'_>) -> Result<UserName, DecodeError> {
        reader.text()?.parse().map_err(DecodeError::Expected)
    }
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Rights {
    user: UserName,
    roles: Roles,
    /// The ledgers that the user may use; `None` for all.
    ledgers: Option<Vec<u32>>,
    /// Parts of keys; `None` for all.
    keys: Option<Vec<String>>,
    /// Prefixes of the names of transactions, without the colon that follows them; `None` for all.
    names: Option<Vec<String>>,
    /// In smallest units; `None` for any amount.
    max_amount: Option<u128>,
    /// Whether the cluster itself acts, to finish a closing. No access list can give this right.
    is_closer: bool,
}
wire_struct!(Rights { user, roles, ledgers, keys; names, max_amount, is_closer });

impl Rights {
    fn checked(self) -> Result<Rights, &'static str> {
        let keys = self.keys.as_deref().unwrap_or_default();
        if self.ledgers.as_ref().is_some_and(|ledgers| ledgers.len() > BOUNDS_LIMIT) || keys.len() > BOUNDS_LIMIT {
            return Err("at most 64 ledgers and 64 parts of keys");
        }
        if keys.iter().any(|part| part.len() > NAME_LIMIT || part.contains('/')) {
            return Err("parts of keys: the text before the first `/`, of at most 63 bytes");
        }
        let names = self.names.as_deref().unwrap_or_default();
        let is_prefix = |name: &String| name.len() <= NAME_LIMIT && !name.ends_with(':') && TxnName::is_valid(name);
        if names.len() > BOUNDS_LIMIT || !names.iter().all(is_prefix) {
            return Err(
                "at most 64 prefixes of names, each a name of at most 63 bytes, without the `:` that follows it",
            );
        }
        Ok(self)
    }
}

/// The user behind a request, with the rights that the user had when it was admitted. Cheap to clone.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Grant(Option<Arc<Rights>>);

impl Encode for Grant {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    #[inline]
    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }
}

impl Decode for Grant {
    fn decode(reader: &mut Reader<'_>) -> Result<Grant, DecodeError> {
        let rights = Option::<Rights>::decode(reader)?.map(Rights::checked).transpose();
        Ok(Grant(rights.map_err(DecodeError::Expected)?.map(Arc::new)))
    }
}

impl Grant {
    /// No user, and every right: for connections without TLS, and for the cluster's own work.
    pub const UNRESTRICTED: Grant = Grant(None);

    /// The grant of a user. `ledgers` and `keys`, the parts of keys before the first `/`, bound all roles but the
    /// operator's; `None` allows all.
    ///
    /// # Errors
    /// The expected form, if the bounds are too many or malformed.
    pub fn new(
        user: UserName,
        roles: &[UserRole],
        ledgers: Option<Vec<u32>>,
        keys: Option<Vec<String>>,
    ) -> Result<Grant, &'static str> {
        let roles = Roles::of(roles);
        Ok(Grant(Some(Arc::new(
            Rights { user, roles, ledgers, keys, names: None, max_amount: None, is_closer: false }.checked()?,
        ))))
    }

    /// The grant with which the cluster finishes a closing. It acts in the name of the closing's author, or without one
    /// as `cluster`.
    pub fn of_closer(author: Option<UserName>) -> Grant {
        let user = author.unwrap_or_else(|| UserName("cluster".into()));
        // As for a backup, tenants must not be able to keep it out of a queue.
        let roles = Roles::of(&[UserRole::Only(Permission::Books), UserRole::Backup]);
        let rights = Rights { user, roles, ledgers: None, keys: None, names: None, max_amount: None, is_closer: true };
        Grant(Some(Arc::new(rights)))
    }

    /// Whether it may set fences and record closings. No client may, not even without authentication.
    pub fn is_closer(&self) -> bool {
        self.0.as_ref().is_some_and(|rights| rights.is_closer)
    }

    /// The same grant for only those names of transactions that begin with one of the prefixes and a colon: `shop`
    /// allows `shop:order-1`, but not `shop` or `shopping:1`. `None` allows all. A grant without a user stays
    /// unrestricted.
    ///
    /// # Errors
    /// The expected form, if the prefixes are too many or malformed.
    pub fn with_names(self, names: Option<Vec<String>>) -> Result<Grant, &'static str> {
        let rights = self.0.map(|rights| Rights { names, ..Arc::unwrap_or_clone(rights) }.checked());
        Ok(Grant(rights.transpose()?.map(Arc::new)))
    }

    /// The same grant for only those transfers, holds and captures that have at most this amount; `None` allows any. A
    /// grant without a user stays unrestricted.
    #[must_use]
    pub fn with_max_amount(self, max_amount: Option<u128>) -> Grant {
        Grant(self.0.map(|rights| Arc::new(Rights { max_amount, ..Arc::unwrap_or_clone(rights) })))
    }

    /// The most that one of the user's transfers may move or hold, in smallest units; `None` for any amount.
    #[inline]
    pub fn max_amount(&self) -> Option<u128> {
        self.0.as_ref()?.max_amount
    }

    /// Whether one of the user's transfers may move or hold this amount.
    #[inline]
    pub fn may_move(&self, amount: u128) -> bool {
        planted!(Bug::AmountsUnbounded => true, else self.max_amount().is_none_or(|most| amount <= most))
    }

    /// The user's prefixes of names; `None` for all.
    pub fn names(&self) -> Option<&[String]> {
        self.0.as_ref()?.names.as_deref()
    }

    /// Whether a name is within the user's prefixes. Sending or cancelling its transaction [needs
    /// more](Grant::may_decide).
    pub fn may_use(&self, name: &TxnName) -> bool {
        // Older replicas only know the stored spelling, and must decide alike.
        let fits = |prefix: &String| name.stored().strip_prefix(prefix).is_some_and(|rest| rest.starts_with(':'));
        planted!(Bug::NamesUnbounded => true, else self.names().is_none_or(|prefixes| prefixes.iter().any(fits)))
    }

    /// Whether the user may send or cancel a name. Its record is stored with its home account, so the user must be a
    /// writer in that account's ledger. The ledger of a raw account is not checked here, because only the state has it.
    pub fn may_decide(&self, name: &TxnName) -> bool {
        let writes_in = |ledger| self.has_in_ledger(Permission::Write, ledger);
        let writes_at_home = self.has_in_all_ledgers(Permission::Write) || name.home_ledger().is_none_or(writes_in);
        self.has(Permission::Write) && self.may_use(name) && writes_at_home
    }

    /// Whether the user may know the outcome of a name. Operators read everything.
    pub fn may_see(&self, name: &TxnName) -> bool {
        self.sees_all_names() || (self.has(Permission::Read) && self.may_use(name))
    }

    /// Whether the user may know the outcome of every name.
    pub fn sees_all_names(&self) -> bool {
        self.has(Permission::Read) && self.bounds(Permission::Read).is_none_or(|rights| rights.names.is_none())
    }

    /// Whether the user may read all ledgers, keys and names.
    pub fn reads_everything(&self) -> bool {
        self.has_everywhere(Permission::Read) && self.sees_all_names()
    }

    /// Whether the user may read the access list.
    pub fn reads_access_list(&self) -> bool {
        [Permission::Backup, Permission::Operate, Permission::Admin].into_iter().any(|permission| self.has(permission))
    }

    /// Whether the user runs the cluster or backs it up, so that other users must not be able to keep it out.
    pub fn is_essential(&self) -> bool {
        self.0.is_some() && self.reads_access_list()
    }

    /// Whether the user may take `more` of a shared resource for a request. Callers without a user have no share.
    ///
    /// Most queues do not decode their requests, and so cannot recognise a freeze. Instead, a user who may freeze and
    /// holds almost nothing may use the reserve.
    #[inline]
    pub fn may_take(&self, more: usize, pool: Pool) -> bool {
        let Some(own) = self.user().and(pool.own) else { return Pool { own: None, ..pool }.admits(more) };
        let may_be_freeze = || self.has(Permission::Control) && own + more <= pool.limit.div_ceil(FREEZE_SHARE_DIVISOR);
        pool.admits(more) || pool.with_reserve(self.is_essential() || may_be_freeze()).admits(more)
    }

    /// The user, if there is one.
    pub fn user(&self) -> Option<&UserName> {
        self.0.as_ref().map(|rights| &rights.user)
    }

    #[inline]
    pub fn permissions(&self) -> Permissions {
        self.0.as_ref().map_or(Permissions::ALL, |rights| rights.roles.permissions)
    }

    /// Whether the user has this permission, in whichever ledger.
    #[inline]
    pub fn has(&self, permission: Permission) -> bool {
        self.permissions().has(permission)
    }

    /// Whether the user may pay from every account of its ledgers, so that neither floors nor refunds need a check.
    #[inline]
    pub fn pays_freely(&self) -> bool {
        self.permissions().has_all(Permissions::of([Permission::Pay, Permission::Issue]))
    }

    /// Whether the user sees authors in the change stream and in lists of updates. Built-in roles without any bound do
    /// so without `Authors`, because restored users keep their powers.
    pub fn sees_authors_of_changes(&self) -> bool {
        let is_reader = self.0.as_ref().is_some_and(|rights| rights.roles.include_reader());
        self.has(Permission::Authors) || (is_reader && self.reads_everything())
    }

    /// Whether the user gets the digests of all requests, and the checksums that cover them. A digest confirms a guess
    /// of a value that was erased, so only audits and backups get them.
    pub fn sees_digests(&self) -> bool {
        self.reads_everything() && (self.has(Permission::Backup) || self.has(Permission::Operate))
    }

    /// The rights whose bounds apply to a permission; `None` if there are no bounds. Operators read everything.
    #[inline]
    fn bounds(&self, permission: Permission) -> Option<&Rights> {
        self.0.as_deref().filter(|_| permission != Permission::Read || !self.has(Permission::Operate))
    }

    pub fn has_in_ledger(&self, permission: Permission, ledger: u32) -> bool {
        let ledgers = self.bounds(permission).and_then(|rights| rights.ledgers.as_ref());
        self.has(permission) && ledgers.is_none_or(|ledgers| ledgers.contains(&ledger))
    }

    /// Whether an account of a ledger must look missing to the user. Anyone can derive the number from a guessed name,
    /// so a denial would confirm the guess.
    #[inline]
    pub fn hides_account(&self, account: AccountId, ledger: u32) -> bool {
        account.is_from_name() && !self.has_in_ledger(Permission::Read, ledger)
    }

    pub fn has_in_all_ledgers(&self, permission: Permission) -> bool {
        self.has(permission) && self.bounds(permission).is_none_or(|rights| rights.ledgers.is_none())
    }

    /// Whether the user has this permission in all ledgers and for all keys.
    #[inline]
    pub fn has_everywhere(&self, permission: Permission) -> bool {
        self.has(permission)
            && self.bounds(permission).is_none_or(|rights| rights.ledgers.is_none() && rights.keys.is_none())
    }

    /// The parts of keys to which a permission is bound; `None` if it has no such bound.
    pub fn parts_for(&self, permission: Permission) -> Option<&[String]> {
        self.bounds(permission)?.keys.as_deref()
    }

    /// Whether the user has this permission for a key that satisfies `is`, which may only look at the key's part.
    pub fn has_for_any_key(&self, permission: Permission, is: impl Fn(&Key) -> bool) -> bool {
        let parts = self.parts_for(permission);
        let is = |part: &String| Key::new(format!("{part}/")).is_some_and(|key| is(&key));
        self.has(permission) && parts.is_none_or(|parts| parts.iter().any(is))
    }

    /// An id for a transaction on keys that other tenants cannot use up, cancel or look up, even if they guess `content`.
    ///
    /// It has the bytes `user`, two bytes of the SHA-256 of the user's name, and ten of that of the name, a zero and
    /// `content`. That must never change, or a retry after an upgrade would write again.
    ///
    /// One in 65,536 pairs of users has the same two bytes. Their ids differ, but are not protected from each other.
    pub fn personal_id(&self, content: &[u8]) -> TransferId {
        let user = self.user().map_or("", UserName::as_str);
        let hash = Sha256::new().chain_update(user).chain_update([0]).chain_update(content).finalize();
        let mut id = [0; 16];
        id[..4].copy_from_slice(&PERSONAL_MARK);
        id[4..6].copy_from_slice(&Sha256::digest(user)[..2]);
        id[6..].copy_from_slice(&hash[..10]);
        TransferId(u128::from_be_bytes(id))
    }

    /// Whether an id is closed to this user as [another's](Grant::personal_id). None is, to a user of all keys.
    pub fn is_excluded_from(&self, permission: Permission, id: TransferId) -> bool {
        let bytes = id.0.to_be_bytes();
        bytes.starts_with(&PERSONAL_MARK)
            && self.parts_for(permission).is_some()
            && bytes[..6] != self.personal_id(&[]).0.to_be_bytes()[..6]
    }

    /// The user's roles, without those that another one includes.
    pub fn roles(&self) -> Vec<UserRole> {
        self.0.as_ref().map_or(Roles::ALL, |rights| rights.roles).list()
    }

    /// The user's ledgers; `None` for all.
    pub fn ledgers(&self) -> Option<&[u32]> {
        self.0.as_ref()?.ledgers.as_deref()
    }

    /// The user's parts of keys; `None` for all.
    pub fn keys(&self) -> Option<&[String]> {
        self.0.as_ref()?.keys.as_deref()
    }

    /// Whether the user has this permission for a key. A [reserved key](Key::is_reserved) belongs to its ledger,
    /// whatever the user's parts of keys are. It is only written with an update, which needs a permission of its own.
    pub fn has_for_key(&self, permission: Permission, key: &Key) -> bool {
        if planted!(Bug::LedgerKeysOpen => true, else !key.is_reserved()) {
            return self.has_for_part(permission, key);
        }
        match key.ledger() {
            Some(ledger) => self.has_in_ledger(permission, ledger),
            None => self.has_in_all_ledgers(permission),
        }
    }

    fn has_for_part(&self, permission: Permission, key: &Key) -> bool {
        let parts = self.parts_for(permission);
        self.has(permission) && parts.is_none_or(|parts| parts.iter().any(|part| part.as_bytes() == key.part()))
    }
}
