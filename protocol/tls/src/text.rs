//! Edits the text of `access.toml`, or of the cluster's access list. Comments and layout stay as they are.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use drachma_protocol::model::UserName;
use drachma_protocol::placement::access::ACCESS_LIMIT;

use crate::access::{Access, NewUser, ledger_entry, named_ledgers};
use crate::error::FileError;
use crate::names::Domain;
use crate::rules::{Denial, LIST};
use crate::token::{Expiry, TokenHash};

/// A valid text, with its contents.
#[derive(Clone, Debug)]
pub struct AccessText {
    text: String,
    access: Access,
    // The name of this text in error messages.
    place: PathBuf,
}

impl AccessText {
    /// Checks a text. Errors name `place`.
    ///
    /// # Errors
    /// The first mistake, with its line.
    pub fn parse(text: String, place: &Path, domain: &Domain) -> Result<AccessText, FileError> {
        Ok(AccessText { access: Access::parse(&text, place, domain)?, text, place: place.to_owned() })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// The name of this text in error messages, usually its file.
    pub fn place(&self) -> &Path {
        &self.place
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Checks that it can be a cluster's access list.
    ///
    /// # Errors
    /// If it is too large, has a rescue user or a restriction that one of the user's roles overrides, or has no admin.
    pub fn check_as_list(&self) -> Result<(), FileError> {
        if self.text.len() > ACCESS_LIMIT {
            return Err(self.error(format!("it has {} bytes; the limit is {ACCESS_LIMIT}", self.text.len())));
        }
        if let Some(user) = self.access.rescuers().first() {
            let why = format!("{user} has `rescue = true`, which belongs in a node's access.toml, not in {LIST}");
            return Err(self.error(why));
        }
        if !self.access.has_admin() {
            return Err(self.error("it needs a user with the role admin, or the users could never be changed again"));
        }
        self.check_bounds()
    }

    fn check_bounds(&self) -> Result<(), FileError> {
        self.access.ineffective_bound().map_or(Ok(()), |why| Err(self.error(why)))
    }

    /// Revokes the tokens and certificates that single nodes refuse. Returns how many of them were still valid.
    ///
    /// # Errors
    /// If the layout of the text does not allow the edit.
    pub fn revoke_denied(&mut self, denials: &BTreeSet<Denial>) -> Result<usize, FileError> {
        let tokens = self.access.tokens().map(|(_, hash)| hash);
        let denied: Vec<TokenHash> = tokens.filter(|hash| denials.contains(&Denial::Token(hash.id()))).collect();
        let mut count = denied.len();
        for hash in denied {
            self.revoke_token(hash)?;
        }
        let mut text = self.text.clone();
        for denial in denials {
            if let Denial::Certificate(serial) = denial
                && !self.access.revokes(serial.as_str())
            {
                text += &format!("\n[[revoked]]\nserial = \"{serial}\"\n");
                count += 1;
            }
        }
        self.replace(text).map(|()| count)
    }

    /// Adds a user. `otherwise` says what the command does for an existing one.
    ///
    /// # Errors
    /// If the user exists, or its rights are invalid.
    pub fn add_user(&mut self, user: &NewUser, otherwise: &str) -> Result<(), FileError> {
        if self.access.has(&user.name) {
            let advice = format!("edit its entry to change the rights, or omit --role to {otherwise}");
            return Err(self.error(format!("{} already exists: {advice}", user.name)));
        }
        let mut text = self.text.clone();
        let mut known = named_ledgers(&text);
        for (number, name) in user.ledgers.iter().flatten() {
            // If the name has another number, from an earlier cluster, the second entry makes the text invalid.
            if let Some(name) = name
                && known.insert(name.clone(), Some(*number)) != Some(Some(*number))
            {
                text += &ledger_entry(name, *number);
            }
        }
        self.replace(text + &user.to_toml())?;
        self.check_bounds()
    }

    /// Adds a token's hash to a user. Without an expiry, the token is valid until it is revoked.
    ///
    /// # Errors
    /// If the user is not listed.
    pub fn add_token(&mut self, user: &UserName, token: TokenHash, expiry: Option<Expiry>) -> Result<(), FileError> {
        let text = self.access.with_token(&self.text, user, token, expiry).ok_or_else(|| self.unknown(user))?;
        self.replace(text).map_err(|_| self.error(format!("cannot add a token: write {user} as a [[user]] table")))
    }

    /// Removes a token, if it is listed.
    ///
    /// # Errors
    /// If the layout of the text does not allow the edit.
    pub fn revoke_token(&mut self, token: TokenHash) -> Result<(), FileError> {
        self.replace(self.access.without_token(&self.text, token))
    }

    /// Revokes a certificate of a node or a listed user, unless it is revoked.
    ///
    /// # Errors
    /// If the user is not listed.
    pub fn revoke_certificate(&mut self, owner: &UserName, serial: &crate::Serial) -> Result<(), FileError> {
        if self.access.revokes(serial.as_str()) {
            return Ok(());
        }
        let unknown = || self.error(format!("there is no user {owner}"));
        self.replace(self.access.with_revoked(&self.text, owner, serial).ok_or_else(unknown)?)
    }

    /// The name that a listed user's certificate must have.
    pub(crate) fn certified_name(&self, user: &UserName) -> Result<&str, FileError> {
        self.access.certified_name(user).ok_or_else(|| self.unknown(user))
    }

    fn replace(&mut self, text: String) -> Result<(), FileError> {
        // Drop the line number from the error, because it refers to a text that is never written.
        let parsed = AccessText::parse(text, &self.place, self.access.domain());
        *self = parsed.map_err(|error| self.error(error.message))?;
        Ok(())
    }

    fn unknown(&self, user: &UserName) -> FileError {
        self.error(format!("there is no user {user}: add --role to create one"))
    }

    fn error(&self, message: impl std::fmt::Display) -> FileError {
        FileError::new(&self.place, message)
    }
}
