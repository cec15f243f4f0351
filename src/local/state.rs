//! The state files by which later commands find the nodes started by `up`: `up.json`, and one file with the process id
//! of each node, so that commands running at the same time do not write the same file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use drachma_config::Settings;
use drachma_node::storage::private;
use drachma_protocol::ids::NodeId;
use serde::{Deserialize, Serialize};

use super::LocalError;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct UpState {
    /// The version of the program that has written it.
    #[serde(default)]
    pub(super) version: String,
    /// A hash of the whole configuration.
    pub(super) config: String,
    /// The configured addresses, by the number of the node.
    #[serde(default)]
    pub(super) addresses: BTreeMap<u16, String>,
    pub(super) nodes: Vec<String>,
    /// The HTTP addresses that `up` has chosen, by the number of the node.
    #[serde(default)]
    pub(super) http: BTreeMap<u16, String>,
}

impl UpState {
    pub(super) fn is_of_this_version(&self) -> bool {
        self.version == VERSION
    }

    /// Whether `up` was run with these settings. Another version has other keys and defaults, so its hash says nothing.
    /// Then the addresses must be the same; the data directories check the cluster's identity, and nodes start from the
    /// copy that `up` has made.
    pub(super) fn is_from(&self, settings: &Settings) -> bool {
        if self.is_of_this_version() {
            return self.config == fingerprint(settings);
        }
        self.addresses.iter().all(|(node, address)| settings.listed_address(NodeId(*node)) == Some(address.as_str()))
    }
}

/// A hash of the whole configuration, except for the directories, which the nodes' copy spells out. It is the same in
/// every working directory.
fn fingerprint(settings: &Settings) -> String {
    let compared = settings.clone().with_absolute_paths().with_data_dir(PathBuf::new()).with_tls_dir(None);
    format!("{:032x}", xxhash_rust::xxh3::xxh3_128(compared.to_toml().as_bytes()))
}

fn up_file(data: &Path) -> PathBuf {
    data.join("up.json")
}

fn pid_file(data: &Path, node: NodeId) -> PathBuf {
    data.join(format!("{node}.pid"))
}

/// Replaces a file atomically.
pub(super) fn write(path: &Path, text: &str) -> Result<(), LocalError> {
    private::replace(path, text.as_bytes())
        .map_err(|error| LocalError::io(format!("cannot write {}", path.display()), error))
}

pub(super) fn save(data: &Path, settings: &Settings, http: &BTreeMap<u16, String>) -> Result<(), LocalError> {
    let nodes = settings.nodes().iter().map(|node| node.id.to_string()).collect();
    let address = |node: NodeId| Some((node.0, settings.listed_address(node)?.to_owned()));
    let addresses = settings.nodes().iter().filter_map(|node| address(node.id)).collect();
    let version = VERSION.to_owned();
    let config = fingerprint(settings);
    store(data, &UpState { version, config, addresses, nodes, http: http.clone() })
}

/// Replaces the HTTP addresses, after a node has joined.
pub(super) fn save_http(data: &Path, http: &BTreeMap<u16, String>) -> Result<(), LocalError> {
    load(data)?.map_or(Ok(()), |state| store(data, &UpState { http: http.clone(), ..state }))
}

fn store(data: &Path, state: &UpState) -> Result<(), LocalError> {
    let text = serde_json::to_string(state).map_err(|error| LocalError::State(error.to_string()))?;
    write(&up_file(data), &text)
}

/// The state left by `up`, if any.
pub(super) fn load(data: &Path) -> Result<Option<UpState>, LocalError> {
    let path = up_file(data);
    match std::fs::read_to_string(&path) {
        Ok(text) => serde_json::from_str(&text)
            .map(Some)
            .map_err(|error| LocalError::State(format!("{} is damaged ({error}); remove it", path.display()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(LocalError::io(format!("cannot read {}", path.display()), error)),
    }
}

/// Deletes the state files of a cluster that is down.
pub(super) fn clear(data: &Path) {
    // A file that cannot be deleted is recognised as stale later.
    let _ = std::fs::remove_file(up_file(data));
}

pub(super) fn save_pid(data: &Path, node: NodeId, pid: u32) -> Result<(), LocalError> {
    write(&pid_file(data, node), &pid.to_string())
}

pub(super) fn load_pid(data: &Path, node: NodeId) -> Option<u32> {
    std::fs::read_to_string(pid_file(data, node)).ok()?.trim().parse().ok()
}

pub(super) fn clear_pid(data: &Path, node: NodeId) {
    let _ = std::fs::remove_file(pid_file(data, node));
}
