//! The directory with a cluster's CA, identity files and `access.toml`.

use std::fmt::Display;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use drachma_types::ids::NodeId;
use drachma_types::model::UserName;

use crate::access::{Access, MaxAmount, NewUser};
use crate::authority::Authority;
use crate::error::FileError;
use crate::files::{self, Protection};
use crate::names::Domain;
use crate::token::{Token, TokenHash};

/// Validity of a node's certificate in days: 10 years, so that a forgotten renewal does not stop a cluster.
pub const NODE_DAYS: u16 = 3653;
/// The number of days within which a new node must join after its certificate was created.
pub const JOIN_DAYS: u16 = 3;
/// Default validity of a user's certificate in days.
pub const USER_DAYS: u16 = 365;

const ACCESS_HEADER: &str = "\
# The users of this cluster; see docs/guides/security.md. Every node needs the same file, and reloads it within seconds.
";

/// The TLS files of a cluster. A node needs only its own identity file and `access.toml`.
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

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The cluster's domain.
    pub fn domain(&self) -> &Domain {
        &self.domain
    }

    /// The identity file of a node or user.
    pub fn identity(&self, name: impl Display) -> PathBuf {
        self.path.join(format!("{name}.pem"))
    }

    /// The identity file of the first user.
    pub fn owner(&self) -> PathBuf {
        self.identity(NewUser::owner().name)
    }

    /// The file with the first user's token.
    pub fn owner_token(&self) -> PathBuf {
        self.owner().with_extension("token")
    }

    /// The path of `access.toml`.
    pub fn access(&self) -> PathBuf {
        self.path.join("access.toml")
    }

    /// The path of the CA's key.
    pub fn authority_key(&self) -> PathBuf {
        self.path.join("ca.key")
    }

    /// Creates the files that a cluster of these nodes lacks, and returns their paths. Never replaces one. `level` is the
    /// cluster's format level.
    ///
    /// # Errors
    /// If a node's file is missing and the CA's key is elsewhere, or a file operation fails.
    pub fn complete(&self, nodes: &[NodeId], level: u8) -> Result<Vec<PathBuf>, FileError> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        made.map_err(|error| FileError::new(&self.path, format!("cannot create it: {error}")))?;
        let _lock = self.lock()?;
        let mut created = Vec::new();
        let missing: Vec<NodeId> = nodes.iter().copied().filter(|node| !self.identity(node).exists()).collect();
        // A second CA would split the cluster.
        let signs = [self.authority_key(), self.identity("ca"), self.owner()];
        if missing.len() == nodes.len() && !signs.iter().any(|file| file.exists()) {
            let authority = Authority::generate().map_err(|error| FileError::new(&self.path, error))?;
            created.push(save(self.authority_key(), Ok(authority.key()))?);
            created.push(save(self.identity("ca"), Ok(authority.certificates().to_owned()))?);
        }
        for node in missing {
            created.push(self.issue_node(node, "", NODE_DAYS)?);
        }
        let owner = NewUser { max_amount: MaxAmount::default_at(level), ..NewUser::owner() };
        if !self.access().exists() {
            created.push(save(self.access(), Ok(ACCESS_HEADER.to_owned() + &owner.to_toml()))?);
        }
        let (_, access) = self.read_access()?;
        if !self.owner().exists() && access.has(&owner.name) && self.authority_key().exists() {
            created.push(self.issue_user(&access, &owner.name, USER_DAYS)?);
        }
        Ok(created)
    }

    /// Adds a user to `access.toml`, and creates the user's identity file.
    ///
    /// # Errors
    /// If the user exists, the rights are invalid, or the CA's key is elsewhere.
    pub fn add_user(&self, user: &NewUser, days: u16) -> Result<PathBuf, FileError> {
        let _lock = self.lock()?;
        let (text, access) = self.with_user(user, "renew the certificate")?;
        let file = self.issue_user(&access, &user.name, days)?;
        files::write(&self.access(), &text)?;
        Ok(file)
    }

    /// `access.toml` with a new user. `otherwise` says what the command does for an existing one.
    fn with_user(&self, user: &NewUser, otherwise: &str) -> Result<(String, Access), FileError> {
        let (text, access) = self.read_access()?;
        if access.has(&user.name) {
            let advice = format!("edit this file to change the rights, or omit --role to {otherwise}");
            return Err(FileError::new(&self.access(), format!("{} already exists: {advice}", user.name)));
        }
        self.checked(text + &user.to_toml())
    }

    fn checked(&self, text: String) -> Result<(String, Access), FileError> {
        let access = Access::parse(&text, &self.access(), &self.domain);
        Ok((text, access.map_err(|error| FileError::new(&self.access(), error.message))?))
    }

    /// Creates a token for a listed user, or for a `new` one, and adds its hash to `access.toml`.
    ///
    /// # Errors
    /// If the user is not listed or not new, or a file operation fails.
    pub fn add_token(&self, name: &UserName, new: Option<&NewUser>, is_lenient: bool) -> Result<Token, FileError> {
        let (_lock, path) = (self.lock()?, self.access());
        let (text, access) = new.map_or_else(|| self.read_access(), |new| self.with_user(new, "add a token"))?;
        let token = if is_lenient { Token::generate_lenient() } else { Token::generate() };
        let token = token.ok_or_else(|| FileError::new(&path, "the system has no random numbers"))?;
        let text = access.with_token(&text, name, token.digest()).ok_or_else(|| self.unknown(name))?;
        let by_hand = |_| FileError::new(&path, format!("cannot add a token: write {name} as a [[user]] table"));
        files::write(&path, &self.checked(text).map_err(by_hand)?.0)?;
        Ok(token)
    }

    /// Creates the owner's token and its file, unless the file exists or the owner was removed.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn complete_token(&self) -> Result<(), FileError> {
        let owner = NewUser::owner().name;
        if self.owner_token().exists() || !self.read_access()?.1.has(&owner) {
            return Ok(());
        }
        files::write(&self.owner_token(), &format!("{}\n", self.add_token(&owner, None, false)?.as_str()))
    }

    /// Removes a token from `access.toml`. `id` is its [id](TokenHash::id), its hash, or the token itself.
    ///
    /// # Errors
    /// If there is no such token, or a file operation fails.
    pub fn revoke_token(&self, id: &str) -> Result<(UserName, TokenHash), FileError> {
        let (_lock, path) = (self.lock()?, self.access());
        let (text, access) = self.read_access()?;
        let whole = id.parse().map(|token: Token| token.digest()).or_else(|_| id.parse()).ok();
        let found = access.tokens().find(|(_, hash)| Some(*hash) == whole || hash.id() == id);
        let (user, hash) =
            found.ok_or_else(|| FileError::new(&path, "no such token; `drachma token list` shows the ids"))?;
        files::write(&path, &self.checked(access.without_token(&text, hash))?.0)?;
        Ok((user, hash))
    }

    /// Replaces the identity file of a listed user. The old certificate stays valid until it expires or is revoked.
    ///
    /// # Errors
    /// If the user is not listed, or the CA's key is elsewhere.
    pub fn renew_user(&self, name: &UserName, days: u16) -> Result<PathBuf, FileError> {
        let _lock = self.lock()?;
        self.issue_user(&self.read_access()?.1, name, days)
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

    /// Replaces the identity file of a node, whether it has founded or joined the cluster, and keeps the file's seeds.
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

    fn issue_user(&self, access: &Access, name: &UserName, days: u16) -> Result<PathBuf, FileError> {
        let (certified, file) = (access.certified_name(name).ok_or_else(|| self.unknown(name))?, self.identity(name));
        let text = self.authority(&file)?.user(&self.domain, certified, days);
        save(file, text)
    }

    fn unknown(&self, name: &UserName) -> FileError {
        FileError::new(&self.access(), format!("there is no user {name}: add --role to create one"))
    }

    fn authority(&self, wanted: &Path) -> Result<Authority, FileError> {
        let (key, certificates) = (self.authority_key(), self.identity("ca"));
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
    pub fn read_access(&self) -> Result<(String, Access), FileError> {
        let text = files::read(&self.access(), Protection::Trusted)?;
        Access::parse(&text, &self.access(), &self.domain).map(|access| (text, access))
    }

    /// Makes concurrent commands take turns, so that none loses another's entry.
    fn lock(&self) -> Result<File, FileError> {
        let locked = File::open(&self.path).and_then(|directory| directory.lock().map(|()| directory));
        locked.map_err(|error| FileError::new(&self.path, format!("{error}; `drachma cert create` creates it")))
    }
}

fn save(file: PathBuf, text: Result<String, rcgen::Error>) -> Result<PathBuf, FileError> {
    let text = text.map_err(|error| FileError::new(&file, format!("cannot create the certificate: {error}")))?;
    files::write(&file, &text).map(|()| file)
}
