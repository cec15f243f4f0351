//! Decides whom a node admits, from the cluster's access list and the node's own exceptions.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use drachma_protocol::model::{Grant, Permission, UserName};
use drachma_protocol::placement::access::ACCESS_LIMIT;

use crate::access::{Principal, Serial};
use crate::credentials::VerifiedIdentity;
use crate::error::FileError;
use crate::text::AccessText;
use crate::token::TokenHash;

/// The name of the cluster's list in error messages.
pub const LIST: &str = "the access list";
/// Maximum number of denials of one node.
pub const DENIALS_LIMIT: usize = 10_000;

/// A token or certificate that one node refuses, whatever the list says. As text: `token ID` or
/// `certificate SERIAL`.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Denial {
    /// The token with this [id](TokenHash::id).
    Token(String),
    /// The certificate with this serial number.
    Certificate(Serial),
}

impl FromStr for Denial {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Denial, &'static str> {
        let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match text.split_once(' ') {
            Some(("token", id)) if is_id(id) => Ok(Denial::Token(id.to_owned())),
            Some(("certificate", serial)) => serial.parse().map(Denial::Certificate),
            _ => Err("`token` and the id of a token, or `certificate` and a serial number"),
        }
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Denial::Token(id) => write!(f, "token {id}"),
            Denial::Certificate(serial) => write!(f, "certificate {serial}"),
        }
    }
}

/// What a connection has presented: a certificate, and from an HTTP API also a token.
pub type CallerCredentials<'a> = (&'a VerifiedIdentity, Option<TokenHash>);

/// The rules in force on a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AccessRules {
    /// The node's `access.toml`. Only its `revoked` counts, and the certificates of its users with `rescue = true`.
    pub file: Arc<AccessText>,
    /// The cluster's access list. Without it the node admits only rescue users, because its file may list users who
    /// have since been revoked.
    pub list: Option<Arc<AccessText>>,
    pub denials: Arc<BTreeSet<Denial>>,
}

impl AccessRules {
    /// The rules of a node that has only its file.
    pub fn new(file: Arc<AccessText>) -> AccessRules {
        AccessRules { file, list: None, denials: Arc::default() }
    }

    /// The node's denials, and the certificates that only its file revokes.
    pub fn own_revocations(&self) -> BTreeSet<Denial> {
        let is_unlisted = |serial: &&String| !self.list.as_ref().is_some_and(|list| list.access().revokes(serial));
        let of_file = self.file.access().revoked().iter().filter(is_unlisted);
        of_file.map(|serial| Denial::Certificate(Serial(serial.clone()))).chain(self.denials.iter().cloned()).collect()
    }

    /// Whether the list, the file or a denial revokes a certificate.
    pub fn revokes(&self, serial: &str) -> bool {
        self.list.iter().chain([&self.file]).any(|text| text.access().revokes(serial))
            || self.denials.contains(&Denial::Certificate(Serial(serial.to_owned())))
    }

    /// The users whom only the file admits.
    pub fn rescuers(&self) -> Vec<UserName> {
        self.file.access().rescuers().iter().cloned().collect()
    }

    /// Looks up the owner of a verified certificate.
    ///
    /// # Errors
    /// The reason, if the certificate is revoked, or does not name exactly one node or listed user.
    pub fn identify(&self, identity: &VerifiedIdentity) -> Result<Principal, String> {
        let file = self.file.access();
        if self.denials.contains(&Denial::Certificate(Serial(identity.serial.clone()))) {
            return Err(format!("certificate {} is revoked on this node", identity.serial));
        }
        let by_file = file.identify(identity);
        let is_rescuer = |grant: &Grant| grant.user().is_some_and(|user| file.rescuers().contains(user));
        // The file only decides about nodes, rescue users and its own revocations. A revocation in the list overrides
        // it.
        let file_decides = match &by_file {
            Ok(Principal::Node(_)) => true,
            Ok(Principal::User(grant)) => is_rescuer(grant),
            Err(_) => file.revokes(&identity.serial),
        };
        match &self.list {
            Some(list) if !file_decides || list.access().revokes(&identity.serial) => {
                list.access().identify_in(identity, LIST)
            }
            None if !file_decides => Err(format!("this node lacks {LIST}")),
            _ => by_file,
        }
    }

    /// The rights of the user with a token.
    pub fn bearer(&self, token: TokenHash) -> Option<Grant> {
        let is_denied = !self.denials.is_empty() && self.denials.contains(&Denial::Token(token.id()));
        if is_denied { None } else { self.list.as_ref()?.access().bearer(token) }
    }

    /// When a token has expired, if it has.
    pub fn expired_at(&self, token: TokenHash) -> Option<crate::Expiry> {
        self.list.as_ref()?.access().expiry(token).filter(|expiry| expiry.has_passed())
    }

    /// These rules with a list.
    ///
    /// # Errors
    /// The first mistake of the text.
    pub fn with_list(&self, text: String) -> Result<AccessRules, FileError> {
        let list = AccessText::parse(text, Path::new(LIST), self.file.access().domain())?;
        Ok(AccessRules { list: Some(Arc::new(list)), ..self.clone() })
    }

    /// Checks a list that a caller submits.
    ///
    /// # Errors
    /// The reason, if the list is invalid, or the caller is not an admin both now and under that list. So admins cannot
    /// lock themselves out.
    pub fn check_list(&self, text: &str, caller: CallerCredentials<'_>) -> Result<(), String> {
        if text.len() > ACCESS_LIMIT {
            return Err(format!("{LIST} would have {} bytes; the limit is {ACCESS_LIMIT}", text.len()));
        }
        let next = self.with_list(text.to_owned()).map_err(|error| error.to_string())?;
        if let Some(list) = &next.list {
            list.check_as_list().map_err(|error| error.to_string())?;
        }
        self.check_admin(&next, caller)
    }

    /// Checks a denial that a caller adds.
    ///
    /// # Errors
    /// The reason, if there are too many, or the caller is no admin now or with that denial.
    pub fn check_denial(&self, denial: &Denial, caller: CallerCredentials<'_>) -> Result<(), String> {
        let mut next = self.clone();
        Arc::make_mut(&mut next.denials).insert(denial.clone());
        if next.denials.len() > DENIALS_LIMIT {
            return Err(format!("the node has {DENIALS_LIMIT} direct revocations, which is the limit"));
        }
        self.check_admin(&next, caller)
    }

    fn check_admin(&self, next: &AccessRules, caller: CallerCredentials<'_>) -> Result<(), String> {
        if !self.is_admin(caller) {
            return Err("this needs the role admin".to_owned());
        }
        if !next.is_admin(caller) {
            return Err("this would take the role admin from your own certificate or token: make the change as \
                        another admin, or with a new certificate"
                .to_owned());
        }
        Ok(())
    }

    fn is_admin(&self, (proof, token): CallerCredentials<'_>) -> bool {
        let grant = match (self.identify(proof), token) {
            (Ok(Principal::User(grant)), None) => Some(grant),
            (Ok(Principal::Node(_)), Some(token)) => self.bearer(token),
            _ => None,
        };
        grant.is_some_and(|grant| grant.has(Permission::Admin))
    }
}
