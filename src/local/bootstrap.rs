//! The file operations of bootstrapping a cluster: formatting a founder's directory, and recording the cluster's id.
//! The decisions are made in `drachma_actors::bootstrap`.
//!
//! A *founder* is a node of the initial cluster. Its *shape* is a summary of its configuration, which must be the same
//! on all founders.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use drachma_actors::bootstrap::{
    ClusterSpec, DiskBinding, EmptyNode, FounderAction, FounderState, Init, InitOrder, InitRefusal, InitStep,
};
use drachma_config::Settings;
use drachma_node::storage::{self, VacantDirectory};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_tls::files::{self, Protection};

use super::{LocalCluster, LocalError, data, tls};

/// Precedes the id in the shape that a node reports if its configuration has one.
pub(crate) const CONFIGURED_ID: &str = "the id of the existing cluster ";

/// The file with the cluster's id. It is outside the nodes' directories, so that a cluster which has lost all its disks
/// is not mistaken for a new one.
#[derive(Clone, Debug)]
pub(crate) struct ClusterIdFile(pub(crate) PathBuf);

impl ClusterIdFile {
    /// The record that belongs to a configuration file.
    pub(crate) fn beside(configuration: impl AsRef<Path>) -> ClusterIdFile {
        ClusterIdFile(configuration.as_ref().with_extension("id"))
    }

    /// The recorded id, unless `settings` restore that cluster, and so are meant to replace it.
    pub(crate) fn read(&self, settings: &Settings) -> Result<Option<ClusterId>, LocalError> {
        // A dangling link, as into a volume that is not mounted, must not count as a missing file.
        if self.0.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return Ok(None);
        }
        let text = files::read(&self.0, Protection::None).map_err(LocalError::data)?;
        let id = text.trim().parse().map_err(|_| {
            let file = self.0.display();
            LocalError::Data(format!(
                "{file} should contain a cluster's id; restore it, or delete it if there is no cluster"
            ))
        })?;
        let is_restored = settings.genesis(GroupId::NONE).ancestors.iter().any(|(ancestor, _)| *ancestor == id);
        Ok((!is_restored).then_some(id))
    }

    pub(crate) fn write(&self, id: ClusterId) -> Result<(), LocalError> {
        files::write(&self.0, &format!("{id}\n")).map_err(LocalError::data)
    }
}

/// A run of `init` for the cluster of these settings.
pub(crate) fn init_for(settings: &Settings, users: Option<String>) -> Init {
    let init = Init::new(settings.nodes().iter().map(|node| node.id).collect(), settings.shape(), users);
    if settings.is_restored() { init.with_restore(settings.initial_map().clone()) } else { init }
}

/// Advice for a refusal that the founders' restores have caused.
pub(crate) fn restore_advice(refusal: &InitRefusal) -> Option<&'static str> {
    match refusal {
        InitRefusal::NotRestored(_) => Some(
            "run `drachma backup restore URL` for each of them, with this configuration and without --standby. It \
             continues an interrupted restore or a standby",
        ),
        InitRefusal::OtherRestore(..) => Some(
            "use the configuration that `drachma backup restore --prepare` wrote, unchanged and without --single. If \
             the nodes were restored with different ones, choose one, and repeat the restore on the other nodes",
        ),
        InitRefusal::UnequalRestores(..) => {
            Some("empty both directories, and restore them again with the same version of Drachma")
        }
        _ => None,
    }
}

/// Says why no cluster is created. `record` is where the id is recorded.
pub(crate) fn explain(refusal: &InitRefusal, settings: &Settings, record: &Path) -> String {
    let record = record.display();
    match refusal {
        InitRefusal::Recorded(id) => format!("{record} records cluster {id}, but none of its nodes has data"),
        InitRefusal::NotEmpty(node, id) => {
            format!("{node} still has the data of cluster {id}, so that is not replaced")
        }
        InitRefusal::OtherCluster { node, found, expected } => {
            format!("{node} belongs to cluster {found}, but {record} or another node has cluster {expected}")
        }
        InitRefusal::OtherShape(node, shape) => {
            let difference = drachma_config::difference(&settings.shape(), shape);
            format!("{node} has another configuration than {} (- here, + there):\n{difference}", settings.origin())
        }
        InitRefusal::NotRestored(nodes) => {
            let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
            format!("{} restores a backup, but there is no finished restore on {}", settings.origin(), nodes.join(", "))
        }
        InitRefusal::OtherRestore(node, shape) => {
            let difference = drachma_config::difference(&settings.shape(), shape);
            let difference = difference.trim_end();
            let origin = settings.origin();
            format!("{node} was restored with another configuration than {origin} (- here, + there):\n{difference}")
        }
        InitRefusal::UnequalRestores(group, [one, other]) => {
            format!("{one} and {other} have restored different data for {group}")
        }
    }
}

/// The directory of a node that may have no data. It is read for every decision, because a volume may be mounted or
/// emptied at any time.
pub(crate) struct Founder<'a> {
    settings: &'a Settings,
    root: &'a Path,
    shape: String,
    unbound: DiskBinding,
}

impl<'a> Founder<'a> {
    pub(crate) fn new(settings: &'a Settings, root: &'a Path, node: NodeId) -> Result<Founder<'a>, LocalError> {
        Ok(Founder { settings, root, shape: settings.shape(), unbound: unbound(node)? })
    }

    /// If the configuration names an existing cluster, adds that id to the reported shape, so that `cluster init`
    /// refuses this node.
    pub(crate) fn with_configured_id(mut self) -> Founder<'a> {
        self.shape.extend(self.settings.known_id().map(|id| format!("{CONFIGURED_ID}{id}\n")));
        self
    }

    /// Its state; `None` if it has data.
    pub(crate) fn state(&self) -> Result<Option<EmptyNode>, LocalError> {
        let directory = data::directory(self.root, self.unbound.node);
        if !storage::is_vacant(&directory).map_err(LocalError::data)? {
            return Ok(None);
        }
        let stored = storage::binding(&directory, self.unbound.node).map_err(LocalError::data)?;
        let binding = stored.unwrap_or_else(|| self.unbound.clone());
        let restored = storage::restored(&directory, self.unbound.node).map_err(LocalError::data)?;
        Ok(Some(EmptyNode { binding, shape: self.shape.clone(), restored }))
    }

    /// Carries out an order, unless it is outdated.
    pub(crate) fn execute(&mut self, order: InitOrder) -> Result<(), LocalError> {
        let node = self.unbound.node;
        let directory = data::lock_vacant(self.root, node)?;
        match self.state()?.and_then(|state| state.on_order(order)) {
            Some(FounderAction::Store(binding)) => {
                self.unbound = unbound(node)?;
                directory.bind(binding).map_err(LocalError::data)
            }
            Some(FounderAction::Create(spec)) => self.create(directory, spec),
            None => Ok(()),
        }
    }

    fn create(&self, directory: VacantDirectory, spec: ClusterSpec) -> Result<(), LocalError> {
        let settings = self.settings.clone().rebootstrapped(spec.cluster);
        let identity = data::identity(&settings, self.unbound.node);
        directory.format(&identity, settings.cluster_map(), spec.users, None).map_err(LocalError::data)
    }

    fn answer(&self) -> Result<(NodeId, FounderState), LocalError> {
        let node = self.unbound.node;
        if let Some(state) = self.state()? {
            return Ok((node, FounderState::Empty(state)));
        }
        let path = data::directory(self.root, node);
        let identity = storage::identity(&path).map_err(LocalError::data)?;
        let identity = identity.ok_or_else(|| LocalError::data(storage::StorageError::ForeignFiles { path }))?;
        Ok((node, FounderState::Member(identity.cluster)))
    }
}

fn unbound(node: NodeId) -> Result<DiskBinding, LocalError> {
    let random = crate::id::random().map_err(|error| LocalError::io("cannot draw a random id".to_owned(), error))?;
    Ok(DiskBinding::unbound(node, random))
}

impl LocalCluster {
    pub(crate) fn id_file(&self) -> ClusterIdFile {
        ClusterIdFile::beside(&self.config)
    }

    /// Whether the cluster's creation has begun in these directories, and was interrupted.
    pub(crate) fn is_half_created(&self) -> bool {
        let is_bound = |node| matches!(storage::binding(&data::directory(&self.data, node), node), Ok(Some(_)));
        self.settings.nodes().iter().any(|node| is_bound(node.id))
    }

    /// Why these directories cannot found the cluster, if they cannot. Changes nothing.
    pub(crate) fn refusal(&self) -> Result<Option<InitRefusal>, LocalError> {
        let answer = |node| Founder::new(&self.settings, &self.data, node)?.answer();
        let answers = self.settings.nodes().iter().map(|node| answer(node.id)).collect::<Result<_, _>>()?;
        Ok(match init_for(&self.settings, None).step(answers) {
            InitStep::Refuse(refusal) => Some(refusal),
            _ => None,
        })
    }

    /// Does what `drachma cluster init` does, but directly on the directories, before the nodes start.
    ///
    /// # Errors
    /// If a cluster is recorded and all of its data is missing, or a file operation fails.
    pub fn initialize(&mut self) -> Result<(), LocalError> {
        let nodes: Vec<NodeId> = self.settings.nodes().iter().map(|node| node.id).collect();
        self.ensure_certificates(&nodes)?;
        self.ensure_credentials()?;
        if !self.http.is_empty() {
            // A founder without a group has no directory yet, so it has not counted as local. Like a node that joins,
            // it does without HTTP if its port is taken.
            for node in &nodes {
                let _ = self.assign_http(*node);
            }
        }
        let users = tls::initial_users(&self.settings, &self.tls()).map_err(LocalError::data)?;
        let id_file = self.id_file();
        let founders = nodes.iter().map(|node| Founder::new(&self.settings, &self.data, *node));
        let mut founders = founders.collect::<Result<Vec<_>, _>>()?;
        let mut init = init_for(&self.settings, users).with_record(id_file.read(&self.settings)?, None);
        let id = loop {
            match init.step(founders.iter().map(Founder::answer).collect::<Result<BTreeMap<_, _>, _>>()?) {
                InitStep::Send(orders) => execute_all(&mut founders, orders)?,
                InitStep::Create(spec, orders) => {
                    // Record the id before any directory is formatted, so that no cluster exists without its record.
                    id_file.write(spec.cluster)?;
                    if let Some(users) = &spec.users {
                        self.tls().save_first_list(users);
                    }
                    execute_all(&mut founders, orders)?;
                }
                InitStep::Done(id) => break id,
                InitStep::Refuse(refusal) => {
                    let reason = explain(&refusal, &self.settings, &id_file.0);
                    let advice = restore_advice(&refusal).unwrap_or("`drachma up --fresh` starts over");
                    return Err(LocalError::Data(format!("{reason}; {advice}")));
                }
                InitStep::Wait(_) => unreachable!("a configuration has nodes, and each directory has answered"),
            }
        };
        self.settings = self.settings.clone().rebootstrapped(id);
        // The saved configuration and the client still have the previous cluster's id.
        self.is_saved = false;
        self.client = None;
        Ok(())
    }
}

/// Uses a thread for each founder, because they mostly wait for the disk.
fn execute_all(founders: &mut [Founder<'_>], orders: Vec<InitOrder>) -> Result<(), LocalError> {
    let mut orders: BTreeMap<NodeId, InitOrder> =
        orders.into_iter().map(|order| (order.seen.binding.node, order)).collect();
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for founder in founders {
            if let Some(order) = orders.remove(&founder.unbound.node) {
                threads.push(scope.spawn(move || founder.execute(order)));
            }
        }
        for thread in threads {
            thread.join().expect("formatting does not panic")?;
        }
        Ok(())
    })
}
