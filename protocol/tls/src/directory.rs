//! The directory with a cluster's CA, identity files and `access.toml`.

use std::fmt::Display;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::UserName;

use crate::access::{NewUser, Serial};
use crate::authority::Authority;
use crate::certificate::{Certificate, DAY};
use crate::error::FileError;
use crate::files::{self, Protection};
use crate::names::Domain;
use crate::replacement::{Replacement, Step};
use crate::text::AccessText;
use crate::token::Token;

/// Validity of a node's certificate in days: 10 years, so that a forgotten renewal does not stop a cluster.
pub const NODE_DAYS: u16 = 3653;
/// The number of days within which a new node must join after its certificate was created.
pub const JOIN_DAYS: u16 = 3;
/// Default validity of a user's certificate in days.
pub const USER_DAYS: u16 = 365;
/// Maximum validity of a certificate in days.
pub const MAX_DAYS: u16 = 7300;

const ACCESS_HEADER: &str = "\
# The users of this cluster; see docs/operations/security.md. Once it exists, only `drachma access` changes them.
";

/// The TLS files of a cluster. A node needs only its own identity file, and `access.toml` until the cluster exists.
#[derive(Clone, Debug)]
pub struct Directory {
    path: PathBuf,
    domain: Domain,
}

impl Directory {
    /// The directory at `path`, which need not exist.
    pub fn new(path: PathBuf, domain: Domain) -> Directory {
        Directory { path, domain }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn domain(&self) -> &Domain {
        &self.domain
    }

    /// The identity file of a node or user.
    pub fn identity(&self, name: impl Display) -> PathBuf {
        self.path.join(format!("{name}.pem"))
    }

    /// The serial number in the identity file of a node or user.
    ///
    /// # Errors
    /// If the file is missing, or has no certificate.
    pub fn serial(&self, name: impl Display) -> Result<Serial, FileError> {
        self.certificate(name).map(|certificate| Serial(certificate.serial))
    }

    /// The number of days for which the certificate of a node or user was issued; `None` without a usable file.
    pub fn lifetime(&self, name: impl Display) -> Option<u16> {
        let Certificate { not_before, expires, .. } = self.certificate(name).ok()?;
        // Certificates are backdated by a day.
        u16::try_from(((expires - not_before + DAY / 2) / DAY - 1).clamp(1, MAX_DAYS.into())).ok()
    }

    fn certificate(&self, name: impl Display) -> Result<Certificate, FileError> {
        let file = self.identity(name);
        let text = files::read(&file, Protection::None)?;
        Ok(Certificate::all_in(&text).map_err(|message| FileError::new(&file, message))?.swap_remove(0))
    }

    /// The paths of all files `NAME.pem`, sorted.
    ///
    /// # Errors
    /// If there is none.
    pub fn pem_files(&self) -> Result<Vec<PathBuf>, FileError> {
        let unusable = |reason: String| {
            FileError::new(&self.path, format!("{reason}; `drachma access cert create` creates certificates"))
        };
        let entries = std::fs::read_dir(&self.path).map_err(|error| unusable(error.to_string()))?;
        let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "pem"));
        files.sort();
        if files.is_empty() { Err(unusable("no .pem files".to_owned())) } else { Ok(files) }
    }

    /// The identity file of the first user.
    pub fn owner(&self) -> PathBuf {
        self.identity(NewUser::OWNER)
    }

    /// The file with the first user's token.
    pub fn owner_token(&self) -> PathBuf {
        self.owner().with_extension("token")
    }

    /// The path of `access.toml`.
    pub fn access(&self) -> PathBuf {
        self.path.join("access.toml")
    }

    /// The file with the access list as this machine last saw it. Its presence also shows that the cluster has been
    /// created, even while the cluster is down.
    pub fn last_list(&self) -> PathBuf {
        self.path.join("access.last")
    }

    /// Writes [that file](Directory::last_list), if it can.
    pub fn save_last_list(&self, list: &str) {
        // The directory may be missing or read-only. Such a machine has no access.toml that a command could edit by
        // mistake.
        let _ = files::write(&self.last_list(), list);
    }

    /// Saves a cluster's first list, which must not replace a later one when `cluster init` is repeated.
    pub fn save_first_list(&self, list: &str) {
        if !self.last_list().exists() {
            self.save_last_list(list);
        }
    }

    pub fn authority_key(&self) -> PathBuf {
        self.path.join("ca.key")
    }

    /// The file with the state of a [`Replacement`].
    pub(crate) fn replacement(&self) -> PathBuf {
        self.path.join("ca.replacement")
    }

    /// Creates the files that a cluster of these nodes lacks, and returns their paths. Never replaces one. `users` is
    /// the text of a new `access.toml`; by default it has only the owner.
    ///
    /// # Errors
    /// If a node's file is missing and the CA's key is elsewhere, or a file operation fails.
    pub fn create_missing(&self, nodes: &[NodeId], users: Option<&str>) -> Result<Vec<PathBuf>, FileError> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        made.map_err(|error| FileError::new(&self.path, format!("cannot create it: {error}")))?;
        let _lock = self.lock()?;
        let mut created = Vec::new();
        let missing: Vec<NodeId> = nodes.iter().copied().filter(|node| !self.identity(node).exists()).collect();
        // A second CA would split the cluster.
        let ca_files = [self.authority_key(), self.identity("ca"), self.owner()];
        if missing.len() == nodes.len() && !ca_files.iter().any(|file| file.exists()) {
            let authority = Authority::generate().map_err(|error| FileError::new(&self.path, error))?;
            created.push(save(self.authority_key(), Ok(authority.key()))?);
            created.push(save(self.identity("ca"), Ok(authority.certificates().to_owned()))?);
        }
        for node in missing {
            created.push(self.issue_node(node, "", NODE_DAYS)?);
        }
        let owner = NewUser::owner();
        if !self.access().exists() {
            let text = users.map_or_else(|| ACCESS_HEADER.to_owned() + &owner.to_toml(), str::to_owned);
            created.push(save(self.access(), Ok(text))?);
        }
        let access = self.read_access()?;
        if !self.owner().exists() && access.access().has(&owner.name) && self.authority_key().exists() {
            created.push(self.issue_user(&access, &owner.name, USER_DAYS)?);
        }
        Ok(created)
    }

    /// Changes `access.toml`, unless `edit` fails.
    ///
    /// # Errors
    /// If `edit` fails, the file is invalid, or a file operation fails.
    pub fn edit<T>(&self, edit: impl FnOnce(&mut AccessText) -> Result<T, FileError>) -> Result<T, FileError> {
        let _lock = self.lock()?;
        let mut access = self.read_access()?;
        let result = edit(&mut access)?;
        files::write(&self.access(), access.text()).map(|()| result)
    }

    /// Adds a user to `access`, and creates the user's identity file.
    ///
    /// # Errors
    /// If the user exists, the rights are invalid, or the CA's key is elsewhere.
    pub fn add_user(&self, access: &mut AccessText, user: &NewUser, days: u16) -> Result<PathBuf, FileError> {
        access.add_user(user, "renew the certificate")?;
        self.issue_user(access, &user.name, days)
    }

    /// Creates the owner's token and its file, unless the file exists, the owner was removed, or the cluster exists
    /// already.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn create_owner_token(&self) -> Result<(), FileError> {
        let owner = NewUser::OWNER.parse().expect("a valid name");
        if self.owner_token().exists() || self.last_list().exists() || !self.read_access()?.access().has(&owner) {
            return Ok(());
        }
        let token =
            Token::generate().ok_or_else(|| FileError::new(&self.owner_token(), "the system has no random numbers"))?;
        self.edit(|access| access.add_token(&owner, token.digest(), None))?;
        files::write(&self.owner_token(), &format!("{}\n", token.as_str()))
    }

    /// Replaces the identity file of a user in `access`. The old certificate stays valid until it expires or is
    /// revoked.
    ///
    /// # Errors
    /// If the user is not listed, or the CA's key is elsewhere.
    pub fn renew_user(&self, access: &AccessText, name: &UserName, days: u16) -> Result<PathBuf, FileError> {
        let _lock = self.lock()?;
        self.issue_user(access, name, days)
    }

    /// Creates the identity file of a new node, with the addresses at which it finds the cluster.
    ///
    /// # Errors
    /// If the file exists, or the CA's key is elsewhere.
    pub fn join(&self, node: NodeId, seeds: &[String], zone: Option<&str>) -> Result<PathBuf, FileError> {
        let _lock = self.lock()?;
        if self.identity(node).exists() {
            return Err(FileError::new(&self.identity(node), "it already exists: delete it to get a new one"));
        }
        let zone = zone.map(|zone| format!("Zone: {zone}\n")).unwrap_or_default();
        self.issue_node(node, &format!("Seeds: {}\n{zone}", seeds.join(",")), NODE_DAYS)
    }

    /// Replaces the identity file of a node, whether it is a founder or has joined later, and keeps the file's seeds.
    ///
    /// # Errors
    /// If the CA's key is elsewhere.
    pub fn renew_node(&self, node: NodeId, days: u16) -> Result<PathBuf, FileError> {
        let _lock = self.lock()?;
        let old = files::read(&self.identity(node), Protection::Secret).unwrap_or_default();
        let is_kept = |line: &&str| line.starts_with("Seeds:") || line.starts_with("Zone:");
        let seeds: String = old.split_inclusive('\n').filter(is_kept).collect();
        self.issue_node(node, &seeds, days)
    }

    fn issue_node(&self, node: NodeId, header: &str, days: u16) -> Result<PathBuf, FileError> {
        let file = self.identity(node);
        let text = self.authority(&file)?.node(&self.domain, node, days);
        save(file, text.map(|text| header.to_owned() + &text))
    }

    fn issue_user(&self, access: &AccessText, name: &UserName, days: u16) -> Result<PathBuf, FileError> {
        let certified = access.certified_name(name)?;
        let file = self.identity(name);
        let authority = match Replacement::load(self)? {
            // Users change to the new CA one step before it takes the place of `ca.key`.
            Some(replacement) if replacement.step == Step::Users => replacement.authority(self)?,
            _ => self.authority(&file)?,
        };
        save(file, authority.user(&self.domain, certified, days))
    }

    pub(crate) fn authority(&self, wanted: &Path) -> Result<Authority, FileError> {
        let key = self.authority_key();
        let certificates = self.identity("ca");
        if !key.exists() {
            let advice = "create it where the CA's key is kept, and copy it here";
            return Err(FileError::new(wanted, format!("cannot create it without {}: {advice}", key.display())));
        }
        Authority::parse(&files::read(&key, Protection::Secret)?, files::read(&certificates, Protection::Trusted)?)
            .map_err(|message| FileError::new(&certificates, message))
    }

    /// The text of `access.toml`, and its contents.
    ///
    /// # Errors
    /// If it is missing, unprotected or invalid.
    pub fn read_access(&self) -> Result<AccessText, FileError> {
        self.read_file(&self.access())
    }

    /// Reads any file in the format of `access.toml`.
    ///
    /// # Errors
    /// If it is missing, unprotected or invalid.
    pub fn read_file(&self, file: &Path) -> Result<AccessText, FileError> {
        AccessText::parse(files::read(file, Protection::Trusted)?, file, &self.domain)
    }

    /// Makes concurrent commands take turns, so that none loses another's entry.
    pub(crate) fn lock(&self) -> Result<File, FileError> {
        let locked = File::open(&self.path).and_then(|directory| directory.lock().map(|()| directory));
        locked.map_err(|error| FileError::new(&self.path, format!("{error}; `drachma access cert create` creates it")))
    }
}

fn save(file: PathBuf, text: Result<String, rcgen::Error>) -> Result<PathBuf, FileError> {
    let text = text.map_err(|error| FileError::new(&file, format!("cannot create the certificate: {error}")))?;
    files::write(&file, &text).map(|()| file)
}
