//! Finds files that are still where Drachma 0.4.0 looked for them: relative to the working directory, instead of the
//! configuration's. Ignoring them would open empty books, or create a second CA.

use std::path::Path;

use drachma_config::{MovedPath, PathKey, Settings};
use drachma_node::storage::RestoreDirectory;
use drachma_protocol::ids::NodeId;

use super::data;

/// The first path of the settings whose former place has something that the present one lacks. `data` is the option
/// that replaces `data_dir`.
pub(crate) fn left_behind<'a>(settings: &'a Settings, data: Option<&Path>) -> Option<&'a MovedPath> {
    settings.moved_paths().iter().find(|MovedPath { key, former, present }| match key {
        PathKey::DataDir => data.is_none() && has_more_data(settings, former, present),
        PathKey::TlsDir => has_entries(former) && is_missing_or_empty(present),
        PathKey::HttpCertificate => former.is_file() && is_missing_or_empty(present),
    })
}

/// What a data directory has of a cluster, from the least to the most.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Contents {
    Nothing,
    /// Certificates or the record of an id, as on an admin's machine.
    Traces,
    /// The directory of a node, a standby or an unfinished restore.
    Ledger,
}

fn contents(directory: &Path) -> Contents {
    let has_node = data::nodes_with_suffix(directory, "").into_iter().any(|node| has_data(directory, node));
    if has_node || has_entries(&directory.join(RestoreDirectory::NAME)) {
        Contents::Ledger
    } else if has_entries(&directory.join("tls")) || directory.join("cluster.id").exists() {
        Contents::Traces
    } else {
        Contents::Nothing
    }
}

fn has_more_data(settings: &Settings, former: &Path, present: &Path) -> bool {
    // The nodes of one machine may have been started in different directories.
    let is_split = settings.nodes().iter().any(|node| has_data(former, node.id) && !has_data(present, node.id));
    is_split || contents(former) > contents(present)
}

/// A node's directory that this user cannot read counts as data.
fn has_data(directory: &Path, node: NodeId) -> bool {
    let own = data::directory(directory, node);
    own.is_dir() && !data::is_empty(&own).unwrap_or(false)
}

fn has_entries(directory: &Path) -> bool {
    directory.read_dir().is_ok_and(|mut entries| entries.next().is_some())
}

fn is_missing_or_empty(path: &Path) -> bool {
    !path.is_file() && !has_entries(path)
}
