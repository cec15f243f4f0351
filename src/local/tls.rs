//! Certificates for a local cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use drachma_client::{Identity, Options};
use drachma_config::{Settings, TlsMode};
use drachma_node::storage::{self, StoredAccess};
use drachma_protocol::ids::NodeId;
use drachma_tls::{AccessRules, AccessText, Directory, Domain, FileError};

use super::{LocalCluster, LocalError, data};

/// The TLS files of a configuration, if `data` contains the nodes' data directories.
pub fn directory(settings: &Settings, data: &Path) -> Directory {
    Directory::new(settings.tls_dir(data), Domain::new(settings.tls_domain()))
}

/// The identity of a command: the `named` file, else `fallback` if that exists and the configuration has TLS.
pub fn identity(settings: &Settings, named: Option<&Path>, fallback: PathBuf) -> Identity {
    let found = (settings.tls_mode() != TlsMode::Off && fallback.exists()).then_some(fallback);
    named.map(Path::to_owned).or(found).map_or(Identity::None, Identity::File)
}

/// The first access list of a new cluster; `None` if it needs none.
///
/// # Errors
/// If the list is missing or unusable.
pub fn initial_users(settings: &Settings, directory: &Directory) -> Result<Option<String>, FileError> {
    let place = PathBuf::from(format!("[restore] users in {}", settings.origin()));
    let users = match settings.restored_users() {
        Some(users) => AccessText::parse(users.text.clone(), &place, directory.domain())?,
        None if settings.tls_mode() == TlsMode::Off => return Ok(None),
        None if settings.is_restored() => {
            let advice = "it is missing: repeat `drachma backup restore --prepare` with [tls] in the configuration";
            return Err(FileError::new(&place, advice));
        }
        // An earlier cluster with the same certificates may have revoked what `access.toml` still has.
        None if directory.last_list().exists() => directory.read_file(&directory.last_list())?,
        None => directory.read_access()?,
    };
    users.check_as_list()?;
    Ok(Some(users.text().to_owned()))
}

impl LocalCluster {
    pub fn tls(&self) -> Directory {
        directory(&self.settings, &self.data)
    }

    /// The same cluster, reached with this identity file, if one is given, instead of the owner's.
    #[must_use]
    pub fn with_identity(mut self, file: Option<PathBuf>) -> LocalCluster {
        self.identity = file;
        self.client = None;
        self
    }

    /// Sets the TLS mode of the nodes that are started from now on.
    pub fn set_tls(&mut self, mode: TlsMode) {
        self.settings = self.settings.clone().with_tls(mode);
        self.is_saved = false;
    }

    /// The identity with which this process reaches the cluster.
    pub fn identity(&self) -> Identity {
        identity(&self.settings, self.identity.as_deref(), self.tls().owner())
    }

    pub fn client_options(&self, deadline: Option<Duration>) -> Options {
        let cluster = Some(self.settings.cluster_id());
        Options { endpoints: self.endpoints(), cluster, deadline, identity: self.identity(), token: None }
    }

    /// Copies the nodes' newest list and their direct revocations to the file from which the next cluster gets its
    /// users. Without that file, the user has chosen to start from `access.toml`.
    pub(super) fn keep_revocations(&self) -> Result<(), FileError> {
        let directory = self.tls();
        let file = directory.last_list();
        let read = |node| storage::stored_access(&data::directory(&self.data, node)).ok();
        let stored: Vec<StoredAccess> = data::nodes_with_suffix(&self.data, "").into_iter().filter_map(read).collect();
        let newest = stored.iter().filter_map(|node| node.list.as_ref()).max_by_key(|list| list.version.rank());
        let Some(newest) = newest else { return Ok(()) };
        if !file.exists() {
            return Ok(());
        }
        let denials = stored.iter().flat_map(|node| &node.denials).filter_map(|denial| denial.parse().ok());
        // If a node's list is missing, it may have been the newest one. The file may be as new, so prefer it.
        let mut users = if stored.iter().filter(|node| node.list.is_some()).count() < self.settings.nodes().len() {
            directory.read_file(&file)?
        } else {
            AccessText::parse(newest.text.clone(), &file, directory.domain())?
        };
        users.revoke_denied(&denials.collect())?;
        drachma_tls::files::write(&file, users.text())
    }

    /// Whether the nodes can never admit this process, because the cluster was created without TLS and has not been
    /// given an access list since. False if that cannot be told from this machine.
    pub(crate) fn lacks_access_list(&self) -> bool {
        let never_had_list = |node: &NodeId| {
            let directory = data::directory(&self.data, *node);
            storage::cluster_map(&directory, self.settings.cluster_id(), *node).is_ok_and(|map| map.access.is_none())
                && storage::stored_access(&directory).is_ok_and(|stored| stored.list.is_none())
        };
        let sources = self.settings.cluster_map().access_sources();
        self.settings.tls_mode() != TlsMode::Off
            && self.identity() != Identity::None
            && !sources.is_empty()
            && sources.iter().all(never_had_list)
            && self.tls().read_access().is_ok_and(|file| AccessRules::new(file.into()).rescuers().is_empty())
    }

    /// Creates the certificates that the cluster lacks, and the owner's token if it serves HTTP.
    pub(super) fn ensure_credentials(&self) -> Result<(), LocalError> {
        self.ensure_certificates(&self.local_nodes())?;
        if self.http_urls().is_empty() || self.settings.is_restored() {
            return Ok(());
        }
        self.tls().create_owner_token().map_err(|error| LocalError::Data(error.to_string()))
    }

    /// Creates the certificates that these nodes lack, if the cluster uses TLS.
    pub(super) fn ensure_certificates(&self, nodes: &[NodeId]) -> Result<(), LocalError> {
        if self.settings.tls_mode() == TlsMode::Off {
            return Ok(());
        }
        let users = self.settings.restored_users().map(|users| users.text.as_str());
        self.tls().create_missing(nodes, users).map(drop).map_err(|error| LocalError::Data(error.to_string()))
    }
}
