//! The file operations of bootstrapping a cluster: formatting a founder's directory, and recording the cluster's id.
//! The decisions are made in `drachma_protocol::bootstrap`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use drachma_actors::storage::{self, Vacant};
use drachma_config::Settings;
use drachma_protocol::bootstrap::{Action, Answer, Binding, Charter, EmptyNode, Init, Order, Refusal, Step};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_tls::files::{self, Protection};

use super::{LocalCluster, LocalError, data, tls};

/// Precedes the id in the shape that a node reports if its configuration has one.
pub(crate) const CONFIGURED_ID: &str = "the id of the existing cluster ";

/// The file with the cluster's id. It is outside the nodes' directories, so that a cluster which has lost all its disks
/// is not mistaken for a new one.
#[derive(Clone, Debug)]
pub(crate) struct Record(pub(crate) PathBuf);

impl Record {
    /// The record that belongs to a configuration file.
    pub(crate) fn beside(configuration: impl AsRef<Path>) -> Record {
        Record(configuration.as_ref().with_extension("id"))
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

/// Says why no cluster is created. `record` is where the id is recorded.
pub(crate) fn explain(refusal: &Refusal, settings: &Settings, record: &Path) -> String {
    let record = record.display();
    match refusal {
        Refusal::Recorded(id) => format!("{record} records cluster {id}, but none of its nodes has data"),
        Refusal::NotEmpty(node, id) => format!("{node} still has the data of cluster {id}, so that is not replaced"),
        Refusal::OtherCluster { node, found, expected } => {
            format!("{node} belongs to cluster {found}, but {record} or another node has cluster {expected}")
        }
        Refusal::OtherShape(node, shape) => {
            let difference = drachma_config::difference(&settings.shape(), shape);
            format!("{node} has another configuration than {} (- here, + there):\n{difference}", settings.origin())
        }
    }
}

/// The directory of a node that may have no data. It is read for every decision, because a volume may be mounted or
/// emptied at any time.
pub(crate) struct Founder<'a> {
    settings: &'a Settings,
    root: &'a Path,
    shape: String,
    unbound: Binding,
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
        Ok(Some(EmptyNode { binding: stored.unwrap_or_else(|| self.unbound.clone()), shape: self.shape.clone() }))
    }

    /// Carries out an order, unless it is outdated.
    pub(crate) fn obey(&mut self, order: Order) -> Result<(), LocalError> {
        let node = self.unbound.node;
        let directory = data::lock_vacant(self.root, node)?;
        match self.state()?.and_then(|state| state.on_order(order)) {
            Some(Action::Store(binding)) => {
                self.unbound = unbound(node)?;
                directory.bind(binding).map_err(LocalError::data)
            }
            Some(Action::Create(charter)) => self.create(directory, charter),
            None => Ok(()),
        }
    }

    fn create(&self, directory: Vacant, charter: Charter) -> Result<(), LocalError> {
        let settings = self.settings.clone().founded_again(charter.cluster);
        let identity = data::identity(&settings, self.unbound.node);
        directory.format(&identity, settings.cluster_map(), charter.users, None).map_err(LocalError::data)
    }

    fn answer(&self) -> Result<(NodeId, Answer), LocalError> {
        let node = self.unbound.node;
        if let Some(state) = self.state()? {
            return Ok((node, Answer::Empty(state)));
        }
        let path = data::directory(self.root, node);
        let identity = storage::identity(&path).map_err(LocalError::data)?;
        let identity = identity.ok_or_else(|| LocalError::data(storage::StorageError::Stranger { path }))?;
        Ok((node, Answer::Member(identity.cluster)))
    }
}

fn unbound(node: NodeId) -> Result<Binding, LocalError> {
    let random = crate::id::random().map_err(|error| LocalError::io("cannot draw a random id".to_owned(), error))?;
    Ok(Binding::unbound(node, random))
}

impl LocalCluster {
    pub(crate) fn record(&self) -> Record {
        Record::beside(&self.config)
    }

    /// Whether the cluster's creation has begun in these directories, and was interrupted.
    pub(crate) fn is_half_created(&self) -> bool {
        let is_bound = |node| matches!(storage::binding(&data::directory(&self.data, node), node), Ok(Some(_)));
        self.settings.nodes().iter().any(|node| is_bound(node.id))
    }

    /// Does what `drachma cluster init` does, but directly on the directories, before the nodes start.
    ///
    /// # Errors
    /// If a cluster is recorded and all of its data is missing, or a file operation fails.
    pub fn initialize(&mut self) -> Result<(), LocalError> {
        let nodes: Vec<NodeId> = self.settings.nodes().iter().map(|node| node.id).collect();
        self.complete_tls_of(&nodes)?;
        self.complete_tls()?;
        if !self.http.is_empty() {
            // A founder without a group has no directory yet, so it has not counted as local. Like a node that joins,
            // it does without HTTP if its port is taken.
            for node in &nodes {
                let _ = self.assign_http(*node);
            }
        }
        let users = tls::first_users(&self.settings, &self.tls()).map_err(LocalError::data)?;
        let record = self.record();
        let founders = nodes.iter().map(|node| Founder::new(&self.settings, &self.data, *node));
        let mut founders = founders.collect::<Result<Vec<_>, _>>()?;
        let mut init = Init::new(nodes, self.settings.shape(), users).with_record(record.read(&self.settings)?, None);
        let id = loop {
            match init.step(founders.iter().map(Founder::answer).collect::<Result<BTreeMap<_, _>, _>>()?) {
                Step::Send(orders) => obey_all(&mut founders, orders)?,
                Step::Create(charter, orders) => {
                    // Record the id before any directory is formatted, so that no cluster exists without its record.
                    record.write(charter.cluster)?;
                    if let Some(users) = &charter.users {
                        self.tls().remember_first(users);
                    }
                    obey_all(&mut founders, orders)?;
                }
                Step::Done(id) => break id,
                Step::Refuse(refusal) => {
                    let reason = explain(&refusal, &self.settings, &record.0);
                    return Err(LocalError::Data(format!("{reason}; `drachma up --fresh` starts over")));
                }
                Step::Wait(_) => unreachable!("a configuration has nodes, and each directory has answered"),
            }
        };
        self.settings = self.settings.clone().founded_again(id);
        self.noted = false;
        self.client = None;
        Ok(())
    }
}

/// Uses a thread for each founder, because they mostly wait for the disk.
fn obey_all(founders: &mut [Founder<'_>], orders: Vec<Order>) -> Result<(), LocalError> {
    let mut orders: BTreeMap<NodeId, Order> =
        orders.into_iter().map(|order| (order.seen.binding.node, order)).collect();
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for founder in founders {
            if let Some(order) = orders.remove(&founder.unbound.node) {
                threads.push(scope.spawn(move || founder.obey(order)));
            }
        }
        for thread in threads {
            thread.join().expect("formatting does not panic")?;
        }
        Ok(())
    })
}
