//! The data directories of local nodes: inspecting, formatting and deleting them.

use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use drachma_config::Settings;
use drachma_node::storage::{self, DirectoryIdentity, VacantDirectory, private};
use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::cluster::ClusterMap;

use super::LocalError;

pub(super) const JOINED_SUFFIX: &str = ".joined";

/// The state of the data directories of a configuration.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Inventory {
    /// Nodes whose directory is missing or empty.
    pub empty: Vec<NodeId>,
    pub non_empty: Vec<NodeId>,
}

pub fn directory(data: &Path, node: NodeId) -> PathBuf {
    data.join(node.to_string())
}

/// The file that a running node locks, and in which it writes its process id.
pub(crate) fn lock_file(data: &Path, node: NodeId) -> PathBuf {
    directory(data, node).join("lock")
}

/// Whether a process uses a node's directory, even one that was started by hand.
pub fn is_in_use(data: &Path, node: NodeId) -> bool {
    File::open(lock_file(data, node)).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Inspects the directory of every node of the settings, and those of other nodes that have joined.
///
/// # Errors
/// If one cannot be read.
pub fn inspect(settings: &Settings, data: &Path) -> Result<Inventory, LocalError> {
    let mut inventory = Inventory::default();
    for node in settings.nodes() {
        let empty = is_empty(&directory(data, node.id))?;
        if empty {
            inventory.empty.push(node.id);
        } else {
            inventory.non_empty.push(node.id);
        }
    }
    // A node keeps a second copy of its identity file, and either copy proves that the directory is a node's.
    let is_other = |node: &NodeId| {
        settings.node_address(*node).is_none()
            && ["identity", "twins/identity"].iter().any(|file| directory(data, *node).join(file).exists())
    };
    inventory.non_empty.extend(nodes_with_suffix(data, "").into_iter().filter(is_other));
    Ok(inventory)
}

/// The nodes for which `data` has an entry named `{node}{suffix}`, in order.
pub(crate) fn nodes_with_suffix(data: &Path, suffix: &str) -> Vec<NodeId> {
    let entries = std::fs::read_dir(data).into_iter().flatten().flatten();
    let mut nodes: Vec<NodeId> =
        entries.filter_map(|entry| entry.file_name().to_str()?.strip_suffix(suffix)?.parse().ok()).collect();
    nodes.sort_unstable();
    nodes
}

/// The empty file which says that a node has joined on this machine. It outlasts the loss of the node's directory.
pub(super) fn joined_marker(data: &Path, node: NodeId) -> PathBuf {
    data.join(format!("{node}{JOINED_SUFFIX}"))
}

/// Whether a node has joined on another machine, so that nothing here may format or start it.
pub fn is_remote(settings: &Settings, data: &Path, node: NodeId) -> bool {
    let is_expected = settings.listed_address(node).is_some() || joined_marker(data, node).exists();
    !is_expected && matches!(read_directory_info(&directory(data, node)), Ok(None))
}

/// Whether a node runs on this machine. If it has a directory here, the map in that directory must list it. If it has
/// none, it must be a voter of some group, and must not have joined on another machine.
pub fn is_local(settings: &Settings, data: &Path, node: NodeId) -> bool {
    let directory = directory(data, node);
    match read_directory_info(&directory) {
        Ok(Some(info)) => info.map.node(node).is_some(),
        Ok(None) => {
            !is_remote(settings, data, node)
                && settings.cluster_map().open_groups().any(|group| group.voters.contains(&node))
        }
        // Count a damaged directory as local, so that starting the node reports the error.
        Err(_) => true,
    }
}

/// Whether a directory is missing or empty, or its creation is unfinished.
///
/// # Errors
/// If it cannot be read.
pub fn is_empty(directory: &Path) -> Result<bool, LocalError> {
    storage::is_vacant(directory).map_err(LocalError::data)
}

/// Formats the directory of one node, which must be missing or empty. It gets the newest map that the settings and the
/// other directories of the cluster have.
///
/// # Errors
/// If it is not empty, or a file operation fails.
pub fn format(settings: &Settings, data: &Path, node: NodeId) -> Result<(), LocalError> {
    format_with(settings, &newest_map(settings, data), data, node)
}

/// The map of the settings, merged with those of the cluster's intact directories.
pub fn newest_map(settings: &Settings, data: &Path) -> ClusterMap {
    let mut map = settings.cluster_map().clone();
    let cluster = settings.cluster_id();
    for node in nodes_with_suffix(data, "") {
        if let Ok(other) = storage::cluster_map(&directory(data, node), cluster, node) {
            map.merge(&other);
            // Keep the access list's version. Without it, a node formatted with this map would trust its access.toml,
            // which may still have revoked tokens.
            map.access = map.access.or(other.access);
        }
    }
    map
}

/// As [`format()`], with this map.
///
/// # Errors
/// As [`format()`].
pub fn format_with(settings: &Settings, map: &ClusterMap, data: &Path, node: NodeId) -> Result<(), LocalError> {
    lock_vacant(data, node)?.format(&identity(settings, node), map, None, None).map_err(LocalError::data)
}

/// Locks the directory of a node that has no data, and creates it if necessary.
pub(crate) fn lock_vacant(data: &Path, node: NodeId) -> Result<VacantDirectory, LocalError> {
    private::make_directory(data).map_err(|error| LocalError::io(format!("cannot use {}", data.display()), error))?;
    VacantDirectory::lock(&directory(data, node)).map_err(LocalError::data)
}

/// The identity of a node's directory in the cluster of these settings.
pub(crate) fn identity(settings: &Settings, node: NodeId) -> DirectoryIdentity {
    DirectoryIdentity { cluster: settings.cluster_id(), node, bootstrap: settings.bootstrap_toml() }
}

/// Deletes the directory of one node with everything in it. If a disk is mounted there, only its files are deleted.
///
/// # Errors
/// If a file operation fails.
pub fn wipe(data: &Path, node: NodeId) -> Result<(), LocalError> {
    let directory = directory(data, node);
    let removed = if is_mount_point(&directory) {
        contents(&directory).and_then(|paths| paths.iter().try_for_each(|path| remove(path)))
    } else {
        std::fs::remove_dir_all(&directory)
    };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(LocalError::io(format!("cannot remove {}", directory.display()), error))
        }
        _ => Ok(()),
    }
}

/// Whether a disk is mounted at a directory, or linked there. It can then be neither deleted nor renamed.
fn is_mount_point(directory: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.dev()).ok();
    device(directory).zip(directory.parent().and_then(device)).is_some_and(|(own, parent)| own != parent)
}

/// The entries of a directory, without the file system's own.
fn contents(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let paths: Vec<PathBuf> =
        std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    Ok(paths.into_iter().filter(|path| !path.ends_with("lost+found")).collect())
}

fn remove(path: &Path) -> std::io::Result<()> {
    if path.symlink_metadata()?.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }
}

/// Renames the directory of one node, so that the node can start from an empty one; returns the new path, if there was
/// a directory.
///
/// # Errors
/// If a file operation fails.
pub fn set_aside(data: &Path, node: NodeId) -> Result<Option<PathBuf>, LocalError> {
    let directory = directory(data, node);
    if is_empty(&directory)? {
        return Ok(None);
    }
    if is_mount_point(&directory) {
        let advice = "copy its files elsewhere and delete them, or mount an empty disk there; then repeat the command";
        return Err(LocalError::Data(format!(
            "{} is a mounted disk, and cannot be renamed: {advice}",
            directory.display()
        )));
    }
    let places = (1..).map(|number| data.join(format!("{node}.discarded-{number}")));
    let place = places.into_iter().find(|place| !place.exists()).expect("there are more numbers than directories");
    std::fs::rename(&directory, &place)
        .map_err(|error| LocalError::io(format!("cannot rename {}", directory.display()), error))?;
    Ok(Some(place))
}

/// The settings for the cluster to which a node's directory belongs; see [`Settings::for_existing_cluster`].
///
/// # Errors
/// If the directory is not formatted or is damaged, or the settings are those of another cluster.
pub fn settings_from_node(settings: &Settings, data: &Path, node: NodeId) -> Result<Settings, LocalError> {
    let directory = directory(data, node);
    if is_empty(&directory)? {
        return Err(LocalError::Data(format!("{} is missing or empty", directory.display())));
    }
    // Starting the node says what is wrong with a directory without an identity.
    read_directory_info(&directory)?
        .map_or_else(|| Ok(settings.clone()), |found| settings_for_directory(settings, found))
}

/// The settings for the cluster to which the directories of the nodes belong; unchanged if none is formatted.
///
/// # Errors
/// As for [`settings_from_node`], or if they belong to different clusters.
pub fn settings_from_all(settings: &Settings, data: &Path) -> Result<Settings, LocalError> {
    let directories = inspect(settings, data)?.non_empty.into_iter().map(|node| directory(data, node));
    let found = directories.filter_map(|directory| read_directory_info(&directory).transpose());
    settings_from_directories(settings, found.collect::<Result<_, LocalError>>()?)
}

/// As [`settings_from_all`], without the directories that cannot be read: the other nodes work without them.
///
/// # Errors
/// As for [`settings_from_node`], or if they belong to different clusters.
pub fn settings_from_intact(settings: &Settings, data: &Path) -> Result<Settings, LocalError> {
    let directories = inspect(settings, data)?.non_empty.into_iter().map(|node| directory(data, node));
    let found = directories.filter_map(|directory| read_directory_info(&directory).ok()?);
    settings_from_directories(settings, found.collect())
}

/// What a formatted directory says about its cluster.
struct DirectoryInfo {
    path: PathBuf,
    identity: DirectoryIdentity,
    map: ClusterMap,
}

fn settings_from_directories(settings: &Settings, found: Vec<DirectoryInfo>) -> Result<Settings, LocalError> {
    let mut found = found.into_iter();
    let Some(mut first) = found.next() else { return Ok(settings.clone()) };
    for other in found {
        if other.identity.cluster != first.identity.cluster {
            let one = first.path.display();
            let two = other.path.display();
            return Err(LocalError::Data(format!("{one} and {two} belong to different clusters")));
        }
        first.map.merge(&other.map);
        first.map.access = first.map.access.or(other.map.access);
    }
    settings_for_directory(settings, first)
}

fn read_directory_info(directory: &Path) -> Result<Option<DirectoryInfo>, LocalError> {
    if is_empty(directory)? {
        return Ok(None);
    }
    let with_map = |identity: DirectoryIdentity| {
        let map = storage::cluster_map(directory, identity.cluster, identity.node);
        map.map(|map| DirectoryInfo { path: directory.to_owned(), identity, map })
    };
    let found = storage::identity(directory).and_then(|identity| identity.map(with_map).transpose());
    found.map_err(|error| LocalError::Data(error.to_string()))
}

fn settings_for_directory(settings: &Settings, info: DirectoryInfo) -> Result<Settings, LocalError> {
    let DirectoryInfo { path, identity, map } = info;
    let place = path.display().to_string();
    let joined = settings.clone().for_existing_cluster(identity.cluster, &identity.bootstrap, map, &place);
    joined.map_err(|error| LocalError::Data(error.to_string()))
}

#[cfg(test)]
mod tests {
    use drachma_config::SAMPLE;
    use drachma_protocol::ids::ClusterId;

    use super::*;

    #[test]
    fn empty_and_used_directories_are_distinguished() {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().join("data");
        let settings = Settings::sample();
        assert_eq!(inspect(&settings, &data).unwrap().empty.len(), 9);
        std::fs::create_dir_all(directory(&data, NodeId(2))).unwrap();
        std::fs::create_dir_all(directory(&data, NodeId(3)).join("something")).unwrap();
        let inventory = inspect(&settings, &data).unwrap();
        assert_eq!((inventory.empty.len(), inventory.non_empty), (8, vec![NodeId(3)]));
        wipe(&data, NodeId(3)).unwrap();
        wipe(&data, NodeId(3)).unwrap();
        assert_eq!(inspect(&settings, &data).unwrap().non_empty, []);
    }

    #[test]
    fn a_directory_with_something_in_it_is_not_formatted() {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().join("data");
        std::fs::create_dir_all(directory(&data, NodeId(1)).join("something")).unwrap();
        let error = format(&Settings::sample(), &data, NodeId(1)).unwrap_err();
        assert!(error.to_string().contains("not empty"), "{error}");
    }

    #[test]
    fn a_changed_configuration_shuts_no_node_out() {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().join("data");
        let settings = Settings::sample().with_id(ClusterId(7));
        let missing = settings_from_node(&settings, &data, NodeId(1)).unwrap_err().to_string();
        assert!(missing.contains("is missing or empty"), "{missing}");
        for node in [1, 2].map(NodeId) {
            format(&settings, &data, node).unwrap();
        }

        let edited = |from: &str, to: &str| Settings::parse(&SAMPLE.replace(from, to), "edited.toml").unwrap();
        assert_eq!(settings_from_node(&edited("", ""), &data, NodeId(1)).unwrap().warnings(), [""; 0]);
        let changed = edited("shards = 64", "shards = 128");
        assert_ne!(changed.shape(), Settings::sample().shape());
        let joined_again = settings_from_node(&changed, &data, NodeId(1)).unwrap();
        assert_eq!(joined_again.cluster_id(), ClusterId(7));
        assert_eq!(joined_again.shard_map(), settings.shard_map());
        let warning = joined_again.warnings().join("");
        assert!(warning.contains("  - placement by hash, 64 shards") && warning.contains("  + placement by hash, 128"));
        assert_eq!(settings_from_all(&changed, &data).unwrap().cluster_id(), ClusterId(7));

        let moved = settings_from_node(&edited("base_port = 7101", "base_port = 9101"), &data, NodeId(1)).unwrap();
        assert_eq!(moved.node_address(NodeId(2)), Some("127.0.0.1:9102"));
    }

    #[test]
    fn the_data_of_another_cluster_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().join("data");
        let settings = Settings::sample().with_id(ClusterId(7));
        format(&settings, &data, NodeId(1)).unwrap();
        let refused = |settings: &Settings| settings_from_node(settings, &data, NodeId(1)).unwrap_err().to_string();
        let named = Settings::parse(&SAMPLE.replace("name = \"sample\"", "name = \"other\""), "a.toml").unwrap();
        assert!(refused(&named).contains("configuration of cluster `other`, but"), "{}", refused(&named));
        let numbered = Settings::sample().with_id(ClusterId(8));
        assert!(refused(&numbered).contains("belongs to cluster 00000000000000000000000000000007"));
        let lacking = Settings::parse(&SAMPLE.replace("\"n9\"", "\"n10\""), "a.toml").unwrap();
        let lacking = settings_from_node(&lacking, &data, NodeId(1)).unwrap();
        assert_eq!((lacking.nodes(), lacking.warnings().len()), (settings.nodes(), 1), "the map has the address");

        format(&numbered, &data, NodeId(2)).unwrap();
        let mixed = settings_from_all(&Settings::sample(), &data).unwrap_err().to_string();
        assert!(mixed.contains("belong to different clusters"), "{mixed}");
    }
}
