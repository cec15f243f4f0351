//! The format of the access list and of `access.toml`: users with their rights, and revoked certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{DEFAULT_MAX_AMOUNT, Grant, Permission, UserName, UserRole};
use rustls::pki_types::DnsName;
use serde::Deserialize;
use toml::{Spanned, Value};

use crate::certificate::{now, renewal_due_at};
use crate::credentials::VerifiedIdentity;
use crate::error::FileError;
use crate::names::Domain;
use crate::token::{Expiry, Token, TokenHash};

/// The owner of a certificate.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Principal {
    Node(NodeId),
    /// A user, with the current rights.
    User(Grant),
}

/// The checked contents of `access.toml`.
#[derive(Clone, Debug)]
pub struct Access {
    domain: Domain,
    // By the name in the certificate.
    grants: BTreeMap<String, Grant>,
    users: BTreeMap<UserName, UserLists>,
    // The users with `rescue = true`, whom a node admits by its own file even if the cluster's list does not.
    rescuers: BTreeSet<UserName>,
    // For each token: its user's rights, and its position in the text.
    tokens: BTreeMap<TokenHash, (Grant, Range<usize>)>,
    expiries: BTreeMap<TokenHash, TokenLifetime>,
    // One set for all entries, so that a serial number under the wrong name is still revoked.
    revoked: BTreeSet<String>,
    // The revoked certificates that are listed in the entry of a user.
    revoked_of_users: Vec<(UserName, Serial)>,
    // The users that have a `max_amount`, even if it is `unlimited`.
    bounded: BTreeSet<UserName>,
    ledger_numbers: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, Debug)]
struct TokenLifetime {
    expiry: Expiry,
    /// When its renewal becomes due, in seconds since 1970.
    due: i64,
}

/// Where in a user's entry to insert another token, or another revoked serial number.
#[derive(Clone, Debug)]
struct UserLists {
    tokens: InsertionPoint,
    revoked: InsertionPoint,
}

/// Where another item of a user's list goes in the text, and what goes before and after it.
#[derive(Clone, Debug)]
struct InsertionPoint(usize, String, &'static str);

impl InsertionPoint {
    fn new<T>(text: &str, user: &User, key: &str, list: Option<&Spanned<Vec<T>>>) -> InsertionPoint {
        let after_name = user.name.span().end;
        let next_line = text[after_name..].find(['\r', '\n']).map_or(text.len(), |end| after_name + end);
        match list {
            Some(list) => {
                InsertionPoint(list.span().start + 1, String::new(), if list.get_ref().is_empty() { "" } else { ", " })
            }
            None => InsertionPoint(next_line, format!("\n{key} = ["), "]"),
        }
    }

    fn insert(&self, text: &str, item: &str) -> String {
        let InsertionPoint(at, before, after) = self;
        format!("{}{before}{item}{after}{}", &text[..*at], &text[*at..])
    }
}

/// The serial number of a certificate, in hexadecimal digits without leading zeros.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Serial(pub(crate) String);

impl Serial {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Also accepts the forms that OpenSSL prints.
impl FromStr for Serial {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Serial, &'static str> {
        let digits = text.replace(':', "").to_ascii_lowercase();
        if !(1..=64).contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err("a hexadecimal serial number, as `drachma access cert show` prints it");
        }
        Ok(Serial(format!("{:0>1}", digits.trim_start_matches('0'))))
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The tables of `access.toml`, before they are checked.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAccess {
    #[serde(default)]
    user: Vec<User>,
    #[serde(default)]
    node: Vec<Node>,
    #[serde(default)]
    revoked: Vec<Revoked>,
    #[serde(default)]
    ledger: Vec<LedgerEntry>,
}

/// The number of a named ledger. Nodes need the list before they can read any ledger, so commands write it down.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LedgerEntry {
    name: Text,
    number: u32,
}

/// The `[[ledger]]` table that maps a ledger's name to its number. It can be appended to a list.
pub fn ledger_entry(name: &str, number: u32) -> String {
    format!("\n[[ledger]]\nname = {}\nnumber = {number}\n", Value::from(name))
}

/// The names of ledgers in a text, each with its number if the text has one. A malformed text has none.
pub fn named_ledgers(text: &str) -> BTreeMap<String, Option<u32>> {
    let Ok(written) = toml::from_str::<RawAccess>(text) else { return BTreeMap::new() };
    let used = written.user.iter().flat_map(|user| &user.ledgers).flatten();
    let mut ledgers: BTreeMap<_, _> =
        used.filter_map(|ledger| Some((ledger.get_ref().as_str()?.to_owned(), None))).collect();
    ledgers.extend(written.ledger.into_iter().map(|entry| (entry.name.into_inner(), Some(entry.number))));
    ledgers
}

/// A certificate whose owner is not known.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Revoked {
    serial: Text,
}

type Text = Spanned<String>;
/// An error, with its position in the text.
type SpannedError = (Range<usize>, String);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct User {
    name: Text,
    roles: Vec<Text>,
    ledgers: Option<Vec<Spanned<Value>>>,
    keys: Option<Spanned<Value>>,
    names: Option<Vec<String>>,
    max_amount: Option<Spanned<Value>>,
    certificate: Option<Text>,
    revoked: Option<Spanned<Vec<Text>>>,
    /// Whether its certificate counts beside the cluster's access list.
    #[serde(default)]
    rescue: bool,
    /// The hashes of bearer tokens, each alone or in a table with its expiry.
    tokens: Option<Spanned<Vec<Spanned<Value>>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Node {
    id: Text,
    revoked: Vec<Text>,
}

impl Access {
    /// Checks the text of the file at `path`.
    ///
    /// # Errors
    /// The first mistake, with its line.
    pub fn parse(text: &str, path: &Path, domain: &Domain) -> Result<Access, FileError> {
        Access::checked(text, domain).map_err(|(at, message)| {
            let line = 1 + text.bytes().take(at.start).filter(|byte| *byte == b'\n').count();
            FileError { place: format!("{}:{line}", path.display()), message }
        })
    }

    fn checked(text: &str, domain: &Domain) -> Result<Access, SpannedError> {
        let written: RawAccess =
            toml::from_str(text).map_err(|error| (error.span().unwrap_or(0..0), error.message().to_owned()))?;
        for node in &written.node {
            node.id.get_ref().parse::<NodeId>().map_err(|_| expected("a node such as n1", &node.id))?;
        }
        let of_nodes = written.node.iter().flat_map(|node| &node.revoked);
        let revoked = written.user.iter().flat_map(|user| &user.revoked).flat_map(Spanned::get_ref).chain(of_nodes);
        let revoked = revoked.chain(written.revoked.iter().map(|entry| &entry.serial));
        let mut access = Access {
            domain: domain.clone(),
            grants: BTreeMap::new(),
            users: BTreeMap::new(),
            rescuers: BTreeSet::new(),
            tokens: BTreeMap::new(),
            expiries: BTreeMap::new(),
            revoked: revoked.map(serial).collect::<Result<_, _>>()?,
            revoked_of_users: Vec::new(),
            bounded: BTreeSet::new(),
            ledger_numbers: BTreeMap::new(),
        };
        for LedgerEntry { name, number } in &written.ledger {
            if access.ledger_numbers.insert(name.get_ref().clone(), *number).is_some() {
                let advice = "remove its [[ledger]] tables, and `drachma access apply` adds the right one";
                return Err((name.span(), format!("the ledger {} has two numbers: {advice}", name.get_ref())));
            }
        }
        written.user.iter().try_for_each(|user| access.add(user, text))?;
        Ok(access)
    }

    fn add(&mut self, user: &User, text: &str) -> Result<(), SpannedError> {
        let wrong = |message: String| (user.name.span(), message);
        let name = user_name(&user.name)?;
        let roles = user.roles.iter().map(|role| role.get_ref().parse().map_err(|form| expected(form, role)));
        let roles: Vec<UserRole> = roles.collect::<Result<_, _>>()?;
        let keys = user.keys.as_ref().map_or(Ok(Some(Vec::new())), keys)?;
        let number = |written| ledger(written, &self.ledger_numbers);
        let ledgers = user.ledgers.as_ref().map(|all| all.iter().map(number).collect()).transpose()?;
        let grant = Grant::new(name.clone(), &roles, ledgers, keys)
            .and_then(|grant| grant.with_names(user.names.clone()))
            .map_err(|form| wrong(format!("the rights of {name}: expected {form}")))?
            .with_max_amount(user.max_amount.as_ref().map(max_amount).transpose()?.and_then(|amount| amount.0));
        if user.max_amount.is_some() {
            self.bounded.insert(name.clone());
        }
        let certified = match &user.certificate {
            Some(other) => self.other_name(other)?,
            None => self.domain.user(&name),
        };

        for written in user.revoked.iter().flat_map(Spanned::get_ref) {
            self.revoked_of_users.push((name.clone(), Serial(serial(written)?)));
        }
        if user.rescue {
            self.rescuers.insert(name.clone());
        }
        let lists = UserLists {
            tokens: InsertionPoint::new(text, user, "tokens", user.tokens.as_ref()),
            revoked: InsertionPoint::new(text, user, "revoked", user.revoked.as_ref()),
        };
        if self.users.insert(name.clone(), lists).is_some() {
            return Err(wrong(format!("{name} is defined twice")));
        }

        for written in user.tokens.iter().flat_map(Spanned::get_ref) {
            // The error does not quote the text, because that may be the secret token instead of its hash.
            let (hash, expiry) =
                token(written.get_ref()).map_err(|form| (written.span(), format!("expected {form}")))?;
            self.expiries.extend(expiry.map(|expiry| (hash, expiry)));
            if self.tokens.insert(hash, (grant.clone(), written.span())).is_some() {
                return Err((written.span(), format!("token {} is listed twice", hash.id())));
            }
        }
        match self.grants.insert(certified.clone(), grant) {
            Some(_) => Err(wrong(format!("{name} has the same certificate name as another user: {certified}"))),
            None => Ok(()),
        }
    }

    fn other_name(&self, written: &Text) -> Result<String, SpannedError> {
        let name = written.get_ref().to_ascii_lowercase();
        let is_of_node = self.domain.node_of(&name).is_some() || name == self.domain.any_node();
        if is_of_node || DnsName::try_from(name.as_str()).is_err() {
            return Err(expected("a DNS name that has no wildcard and is not a node's", written));
        }
        Ok(name)
    }

    /// Looks up the owner of a verified certificate.
    ///
    /// # Errors
    /// The reason, if the certificate is revoked, or does not name exactly one node or listed user.
    pub fn identify(&self, identity: &VerifiedIdentity) -> Result<Principal, String> {
        self.identify_in(identity, "access.toml")
    }

    /// Like `identify`, but error messages call this list `place`.
    pub(crate) fn identify_in(&self, identity: &VerifiedIdentity, place: &str) -> Result<Principal, String> {
        let Some(first) = identity.names.first() else {
            return Err("the certificate has no DNS name; its common name does not count".to_owned());
        };
        // Names are cut to the 253 characters that DNS allows, so that each error fits in a Goodbye frame.
        if self.revoked.contains(&identity.serial) {
            return Err(format!("certificate {} of {first:.253} is revoked in {place}", identity.serial));
        }
        let mut owners = identity.names.iter().filter_map(|name| match self.domain.node_of(name) {
            Some(node) => Some(Principal::Node(node)),
            None => self.grants.get(name).cloned().map(Principal::User),
        });
        match (owners.next(), owners.next()) {
            (Some(owner), None) => Ok(owner),
            (None, _) => Err(format!("{first:.253} is not in {place}")),
            (Some(_), Some(_)) => Err(format!("the certificate of {first:.253} names several users or nodes")),
        }
    }

    /// Names the users, tokens and certificates that this list admits, and `other` does not.
    pub fn admitted_beyond(&self, other: &Access) -> Vec<String> {
        let users = self.users.keys().filter(|user| !other.has(user)).map(|user| format!("user {user}"));
        let tokens = self.tokens().filter(|(_, hash)| !other.tokens.contains_key(hash));
        let tokens = tokens.map(|(user, hash)| format!("token {} of {user}", hash.id()));
        let certificates = other.revoked.difference(&self.revoked).map(|serial| format!("certificate {serial}"));
        users.chain(tokens).chain(certificates).collect()
    }

    pub fn has(&self, user: &UserName) -> bool {
        self.users.contains_key(user)
    }

    /// Whether the certificate with this serial number is revoked.
    pub fn revokes(&self, serial: &str) -> bool {
        self.revoked.contains(serial)
    }

    /// The serial numbers of the revoked certificates.
    pub fn revoked(&self) -> &BTreeSet<String> {
        &self.revoked
    }

    /// The revoked certificates of the users whom `next` no longer lists.
    pub fn revoked_of_removed(&self, next: &Access) -> impl Iterator<Item = Serial> {
        self.revoked_of_users.iter().filter(move |(user, _)| !next.has(user)).map(|(_, serial)| serial.clone())
    }

    /// Describes a restriction that one of its user's roles overrides. Parsing allows this, so that no node fails to
    /// start because of it.
    pub(crate) fn ineffective_bound(&self) -> Option<String> {
        self.grants.values().find_map(ineffective_bound)
    }

    /// The users with `rescue = true`.
    pub(crate) fn rescuers(&self) -> &BTreeSet<UserName> {
        &self.rescuers
    }

    /// Whether a user has the role `admin`.
    pub(crate) fn has_admin(&self) -> bool {
        self.grants.values().any(|grant| grant.has(Permission::Admin))
    }

    pub(crate) fn domain(&self) -> &Domain {
        &self.domain
    }

    /// Finds a token by its [id](TokenHash::id), its hash, or the token itself.
    pub fn find_token(&self, id: &str) -> Option<(UserName, TokenHash)> {
        let whole = id.parse().map(|token: Token| token.digest()).or_else(|_| id.parse()).ok();
        self.tokens().find(|(_, hash)| Some(*hash) == whole || hash.id() == id)
    }

    /// The rights of the user with a token, unless that has expired.
    pub fn bearer(&self, token: TokenHash) -> Option<Grant> {
        if self.expiry(token).is_some_and(Expiry::has_passed) {
            return None;
        }
        self.tokens.get(&token).map(|(grant, _)| grant.clone())
    }

    /// When a token expires, if it does.
    pub fn expiry(&self, token: TokenHash) -> Option<Expiry> {
        self.expiries.get(&token).map(|lifetime| lifetime.expiry)
    }

    /// Whether a token is still valid, but due for renewal, by the same rule as a certificate.
    pub fn is_due(&self, token: TokenHash) -> bool {
        self.expiries.get(&token).is_some_and(|lifetime| lifetime.due <= now() && !lifetime.expiry.has_passed())
    }

    /// The due tokens that their users depend on: those that are `in_use`, and those without a successor.
    pub fn due_tokens(&self, in_use: &[TokenHash]) -> Vec<(UserName, TokenHash)> {
        if !self.expiries.keys().any(|token| self.is_due(*token)) {
            return Vec::new();
        }
        let lasts = |token: &TokenHash| self.expiries.get(token).is_none_or(|lifetime| lifetime.due > now());
        let renewed: BTreeSet<UserName> =
            self.tokens().filter(|(_, token)| lasts(token)).map(|(user, _)| user).collect();
        let due = self.tokens().filter(|(_, token)| self.is_due(*token));
        due.filter(|(user, token)| in_use.contains(token) || !renewed.contains(user)).collect()
    }

    pub fn expired_tokens(&self) -> Vec<TokenHash> {
        self.expiries.iter().filter(|(_, lifetime)| lifetime.expiry.has_passed()).map(|(hash, _)| *hash).collect()
    }

    pub fn tokens(&self) -> impl Iterator<Item = (UserName, TokenHash)> {
        let all = self.tokens.iter().filter_map(|(hash, (grant, _))| Some((grant.user()?.clone(), *hash)));
        all.collect::<BTreeSet<_>>().into_iter()
    }

    /// The `text` that this was parsed from, with another token for a user; `None` if the user is not listed.
    pub(crate) fn with_token(
        &self,
        text: &str,
        user: &UserName,
        token: TokenHash,
        expiry: Option<Expiry>,
    ) -> Option<String> {
        let tokens = &self.users.get(user)?.tokens;
        let item = match expiry {
            Some(expiry) => {
                let created = Expiry::after(Duration::ZERO)?;
                format!(r#"{{ hash = "{token}", expires = "{expiry}", created = "{created}" }}"#)
            }
            None => format!(r#""{token}""#),
        };
        Some(tokens.insert(text, &item))
    }

    /// The `text` that this was parsed from, with a revoked certificate of a node or user; `None` if the user is not
    /// listed.
    pub(crate) fn with_revoked(&self, text: &str, owner: &UserName, serial: &Serial) -> Option<String> {
        match owner.as_str().parse::<NodeId>() {
            Ok(node) => Some(format!("{text}\n[[node]]\nid = \"{node}\"\nrevoked = [\"{serial}\"]\n")),
            Err(_) => self.users.get(owner).map(|lists| lists.revoked.insert(text, &format!("\"{serial}\""))),
        }
    }

    /// The `text` that this was parsed from, without a token.
    pub(crate) fn without_token(&self, text: &str, token: TokenHash) -> String {
        let Some((_, span)) = self.tokens.get(&token) else { return text.to_owned() };
        let rest = &text[span.end..];
        text[..span.start].to_owned()
            + rest.trim_start().strip_prefix(',').map_or(rest, |after_comma| after_comma.trim_start_matches(' '))
    }

    /// Two posters that have no ledger in common, but may use the same names. Each could use up or cancel the other's.
    pub fn shared_names(&self) -> Option<[&UserName; 2]> {
        fn overlap<T: PartialEq>(left: Option<&[T]>, right: Option<&[T]>) -> bool {
            let is_empty = left.is_some_and(<[T]>::is_empty) || right.is_some_and(<[T]>::is_empty);
            !is_empty && left.zip(right).is_none_or(|(left, right)| left.iter().any(|item| right.contains(item)))
        }
        let tenants = || {
            self.grants.values().filter(|grant| {
                grant.has(Permission::Write) && grant.ledgers().is_some_and(|ledgers| !ledgers.is_empty())
            })
        };
        let mut pairs = tenants().flat_map(|left| tenants().map(move |right| (left, right)));
        let (left, right) = pairs
            .find(|(left, right)| !overlap(left.ledgers(), right.ledgers()) && overlap(left.names(), right.names()))?;
        Some([left.user()?, right.user()?])
    }

    /// The posters without `max_amount`. Each can fill up the totals of an account, by paying a huge amount to and fro.
    pub fn unbounded_posters(&self) -> BTreeSet<&UserName> {
        let posters = self.grants.values().filter(|grant| grant.has(Permission::Pay)).filter_map(Grant::user);
        posters.filter(|user| !self.bounded.contains(user)).collect()
    }

    /// The name that a listed user's certificate must have.
    pub(crate) fn certified_name(&self, user: &UserName) -> Option<&str> {
        self.grants.iter().find(|(_, grant)| grant.user() == Some(user)).map(|(name, _)| name.as_str())
    }
}

fn ineffective_bound(grant: &Grant) -> Option<String> {
    let powers = [
        (UserRole::Admin, "can give itself any right"),
        (UserRole::Operator, "reads everything"),
        (UserRole::Backup, "must read everything"),
    ];
    let (role, power) = powers.into_iter().find(|(role, _)| grant.permissions().has_all(role.permissions()))?;
    let bounds = [
        ("ledgers", grant.ledgers().is_some()),
        ("names", grant.names().is_some()),
        ("keys", grant.keys().is_some_and(|parts| !parts.is_empty())),
        // The default only guards against mistakes.
        ("max_amount", role == UserRole::Admin && grant.max_amount().is_some_and(|most| most < DEFAULT_MAX_AMOUNT)),
    ];
    let (bound, _) = bounds.into_iter().find(|(_, is_set)| *is_set)?;
    Some(format!(
        "`{bound}` cannot restrict {}, because the role {role} {power}: give that role to a separate user without \
         this bound",
        grant.user()?
    ))
}

fn expected(form: &str, got: &Text) -> SpannedError {
    (got.span(), format!("expected {form}; got {:?}", got.get_ref()))
}

fn user_name(written: &Text) -> Result<UserName, SpannedError> {
    let name = written.get_ref();
    // Their files are in the same directory, and a node's requests are logged under its id.
    if name == "ca" || name.parse::<NodeId>().is_ok() {
        return Err(expected("a name other than `ca` and those of nodes", written));
    }
    name.parse().map_err(|form| expected(form, written))
}

fn ledger(written: &Spanned<Value>, numbers: &BTreeMap<String, u32>) -> Result<u32, SpannedError> {
    let number = match written.get_ref() {
        Value::String(name) => numbers
            .get(name)
            .copied()
            .ok_or("this ledger is not known here: define it in the running cluster, and use `drachma access apply`"),
        other => {
            other.as_integer().and_then(|number| u32::try_from(number).ok()).ok_or("expected a ledger's name or number")
        }
    };
    number.map_err(|message| (written.span(), message.to_owned()))
}

fn token(written: &Value) -> Result<(TokenHash, Option<TokenLifetime>), &'static str> {
    const FORM: &str = r#"the hash of a token, or { hash = "sha256:...", expires = "2027-03-01T00:00:00Z" }"#;
    let field = |key: &str| written.get(key).and_then(Value::as_str).ok_or(FORM);
    match written {
        Value::String(hash) => Ok((hash.parse()?, None)),
        Value::Table(table) if table.len() == 2 + usize::from(table.contains_key("created")) => {
            let expiry: Expiry = field("expires")?.parse()?;
            let created = if table.len() > 2 { field("created")?.parse::<Expiry>()?.seconds() } else { 0 };
            Ok((
                field("hash")?.parse()?,
                Some(TokenLifetime { expiry, due: renewal_due_at(created, expiry.seconds()) }),
            ))
        }
        _ => Err(FORM),
    }
}

fn keys(written: &Spanned<Value>) -> Result<Option<Vec<String>>, SpannedError> {
    if written.get_ref().as_str() == Some("all") {
        return Ok(None);
    }
    let wrong = |_| (written.span(), r#"keys must be "all", or a list such as ["orders"]"#.to_owned());
    written.get_ref().clone().try_into::<Vec<String>>().map(Some).map_err(wrong)
}

/// TOML's integers have only 64 bits, so larger amounts are strings.
fn max_amount(written: &Spanned<Value>) -> Result<MaxAmount, SpannedError> {
    let value = written.get_ref();
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.parse().map_err(|form| (written.span(), format!("max_amount must be {form}")))
}

fn serial(written: &Text) -> Result<String, SpannedError> {
    written.get_ref().parse().map(|Serial(digits)| digits).map_err(|form| expected(form, written))
}

/// The keys that a user may access.
#[derive(Clone, Debug)]
pub enum AllowedKeys {
    All,
    /// Keys with one of these parts before the first `/`.
    Parts(Vec<String>),
}

/// The most that one of a user's transfers may move or hold, in smallest units; `None` for any amount.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MaxAmount(pub Option<u128>);

impl MaxAmount {
    /// The limit of a new user.
    pub const DEFAULT: MaxAmount = MaxAmount(Some(DEFAULT_MAX_AMOUNT));
}

impl FromStr for MaxAmount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<MaxAmount, &'static str> {
        let form = r#"a whole number of smallest units below 2^128, such as "100000", or "unlimited""#;
        if text == "unlimited" { Ok(MaxAmount(None)) } else { text.parse().map(Some).map(MaxAmount).or(Err(form)) }
    }
}

impl fmt::Display for MaxAmount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(most) => write!(f, "{most}"),
            None => f.write_str("unlimited"),
        }
    }
}

/// A new entry for the access list.
#[derive(Clone, Debug)]
pub struct NewUser {
    pub name: UserName,
    pub roles: Vec<UserRole>,
    /// The numbers of the user's ledgers, each with any name to write instead; `None` for all.
    pub ledgers: Option<Vec<(u32, Option<String>)>>,
    pub keys: AllowedKeys,
    /// The prefixes of the user's transaction names; `None` for all names.
    pub names: Option<Vec<String>>,
    /// `None` omits the setting, which leaves the user unbounded.
    pub max_amount: Option<MaxAmount>,
}

impl NewUser {
    /// The name of the first user.
    pub(crate) const OWNER: &str = "owner";

    /// The first user of a cluster, who may do everything.
    pub(crate) fn owner() -> NewUser {
        let name = NewUser::OWNER.parse().expect("a valid name");
        let roles = vec![UserRole::Manager, UserRole::Importer, UserRole::Operator, UserRole::Forcer, UserRole::Admin];
        NewUser {
            name,
            roles,
            ledgers: None,
            keys: AllowedKeys::All,
            names: None,
            max_amount: Some(MaxAmount::DEFAULT),
        }
    }

    pub(crate) fn to_toml(&self) -> String {
        let roles: Vec<&str> = self.roles.iter().map(|role| role.as_str()).collect();
        let written =
            |(number, name): &(u32, Option<String>)| name.as_deref().map_or(Value::from(*number), Value::from);
        let ledgers = self.ledgers.as_ref().map(|ledgers| Value::Array(ledgers.iter().map(written).collect()));
        let ledgers = ledgers.map(|ledgers| format!("ledgers = {ledgers}\n")).unwrap_or_default();
        let keys = match &self.keys {
            AllowedKeys::All => Value::from("all"),
            AllowedKeys::Parts(parts) => Value::from(parts.clone()),
        };
        let names = self.names.clone().map(|names| format!("names = {}\n", Value::from(names))).unwrap_or_default();
        let most = self.max_amount.map(|most| format!("max_amount = \"{most}\"\n")).unwrap_or_default();
        format!("\n[[user]]\nname = \"{}\"\nroles = {roles:?}\n{ledgers}{names}{most}keys = {keys}\n", self.name)
    }
}
