//! Gives a node its data directory: `drachma node --join` and `drachma node --format`.
//!
//! Both ask the running cluster how it was founded, and for its map. A node without a configuration also takes its settings
//! from there, and keeps them in its data directory.

use std::fmt::Display;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use drachma_actors::storage::{self, Joining, private};
use drachma_client::{Client, ClientError, Identity, Options};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::ClusterCall;
use drachma_protocol::message::operator::{Founding, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult};
use drachma_tls::files::{self, Protection};
use drachma_tls::{Credentials, FileError};

use super::connect;
use super::context::unexpected;
use crate::cli::Globals;
use crate::exit::Failure;
use crate::local::{data, tls};
use crate::output;
use crate::settings::{Settings, TlsMode};

/// How long a node that is formatted looks for the others.
const OTHERS: Duration = Duration::from_secs(1);
/// How long a joining node waits for each response, unless a timeout is given.
const PATIENCE: Duration = Duration::from_secs(10);
const PLACE: &str = "the running cluster";

/// A node that needs a data directory.
pub(super) struct Applicant<'a> {
    pub(super) node: NodeId,
    /// The configuration on this machine, or the built-in sample.
    pub(super) settings: Settings,
    /// The directory that contains its data directory.
    pub(super) root: &'a Path,
    /// The value of `--join`, which may be empty.
    pub(super) seeds: Option<&'a [String]>,
    pub(super) address: Option<&'a str>,
    pub(super) globals: &'a Globals,
}

/// What a running cluster says about itself.
pub(super) struct Survey {
    /// The merged maps of the nodes that have responded.
    pub(super) map: ClusterMap,
    pub(super) founding: Founding,
    /// The lowest of these nodes. Two nodes that join at once both ask it, so only one gets an id (hazard G43).
    first: NodeId,
}

impl Survey {
    /// Asks all nodes.
    pub(super) async fn take(client: &Client, timeout: Duration) -> Result<Survey, Failure> {
        let mut nodes: Vec<NodeId> = client.map().nodes.iter().map(|it| it.node).collect();
        nodes.sort_unstable();
        let asked = nodes.iter().map(|node| (*node, GroupId::NONE, OperatorCall::Cluster(NoArguments {}))).collect();
        let (mut map, mut first, mut last) = (ClusterMap::default(), None, String::new());
        for (node, answer) in nodes.iter().zip(client.operators(asked, timeout).await) {
            match answer.map_err(Failure::unavailable).and_then(valid_map) {
                Ok(theirs) => {
                    map.merge(&theirs);
                    first.get_or_insert(*node);
                }
                Err(failure) => last = failure.message,
            }
        }
        let first = first.ok_or_else(|| Failure::unavailable(format!("no node has sent its cluster map: {last}")))?;
        match ask(client, first, OperatorCall::Founding(NoArguments {}), timeout).await? {
            OperatorAnswer::Founding(founding) => Ok(Survey { map, founding, first }),
            other => Err(unexpected(&other)),
        }
    }

    /// The settings for this cluster; without a configuration, those of the node that was asked.
    pub(super) fn settings(&self, own: Option<Settings>, client: &Client) -> Result<Settings, Failure> {
        let own = own.map_or_else(|| Settings::adopted(&self.founding.settings, PLACE), Ok)?;
        Ok(own.joined(client.cluster(), &self.founding.configuration, self.map.clone(), PLACE)?)
    }
}

async fn ask(client: &Client, node: NodeId, call: OperatorCall, timeout: Duration) -> Result<OperatorAnswer, Failure> {
    let answer = client.operator(node, GroupId::NONE, call, timeout).await;
    answer.map_err(|error| Failure::unavailable(error).hint("repeat the command; it continues where it stopped"))
}

fn valid_map(answer: OperatorAnswer) -> Result<ClusterMap, Failure> {
    let OperatorAnswer::Cluster(page) = answer else { return Err(unexpected(&answer)) };
    page.map.check().map_err(|why| Failure::unavailable(format!("a node has sent an invalid cluster map: {why}")))?;
    Ok(page.map)
}

impl Applicant<'_> {
    /// Joins the cluster, unless the data directory has done so. Can be interrupted and repeated.
    pub(super) async fn join(&self) -> Result<(), Failure> {
        let (node, directory) = (self.node, self.directory());
        let resumed = Joining::resume(&directory, node).map_err(Failure::usage)?;
        if resumed.is_none() && !data::is_empty(&directory)? {
            return Ok(());
        }
        let address = self.address.or(self.settings.listed_address(node).filter(|_| self.is_configured()));
        let address = address.ok_or_else(|| {
            Failure::usage(format!("{node} needs --address HOST:PORT, at which nodes and clients reach it"))
        })?;
        let timeout = self.globals.timeout.unwrap_or(PATIENCE);
        let client = self.connect(timeout).await?.map_err(no_seed)?;
        let survey = Survey::take(&client, timeout).await?;
        let settings = self.settings_in(&survey, &client)?;
        // A node that cannot start should not use up its id.
        check_address(settings.clone().with_address(node, address.to_owned())?, node, address)?;
        if resumed.is_none() && survey.map.node(node).is_some() {
            return Err(self.id_taken(&survey.map));
        }
        self.install_tls(&settings, &survey.founding)?;
        let joining = match resumed {
            Some(joining) => joining,
            None => {
                data::format_with(&settings, &survey.map, self.root, node)?;
                let joining = Joining::resume(&directory, node).map_err(Failure::usage)?;
                joining.ok_or_else(|| Failure::usage(format!("another process uses {}", directory.display())))?
            }
        };
        if storage::identity(&directory).map_err(Failure::usage)?.is_none_or(|it| it.cluster != client.cluster()) {
            return Err(Failure::usage(format!(
                "{} has begun to join another cluster: delete it",
                directory.display()
            )));
        }
        let order = ClusterOrder::Join((node, address.to_owned(), joining.directory()));
        let result =
            match ask(&client, survey.first, OperatorCall::ChangeCluster(ClusterCall { order }), timeout).await? {
                OperatorAnswer::ChangeCluster(done) => done.result,
                other => return Err(unexpected(&other)),
            };
        if let Some(refusal) = self.refusal(&result, address, &survey.map) {
            joining.discard().map_err(Failure::usage)?;
            return Err(refusal);
        }
        let map = valid_map(ask(&client, survey.first, OperatorCall::Cluster(NoArguments {}), timeout).await?)?;
        let adopted = (!self.is_configured()).then(|| settings.to_toml());
        joining.finish(&map, adopted.as_deref()).map_err(Failure::usage)?;
        output::remark(format!("{node} has joined cluster `{}` at {address}", settings.name()));
        Ok(())
    }

    /// Formats the directory for the cluster that the other nodes already form: then this node's disk was replaced, or it is
    /// a late one. If none responds, the cluster is new.
    pub(super) async fn format(&self) -> Result<(), Failure> {
        let node = self.node;
        let client = match self.connect(self.globals.timeout.unwrap_or(OTHERS)).await? {
            Ok(client) => client,
            Err(ClientError::Unreachable(_)) if self.seeds.is_none() && self.settings.node_address(node).is_some() => {
                data::format(&self.settings, self.root, node)?;
                output::remark(format!(
                    "No other node responds, so {node} is formatted for a new cluster. If it has lost its disk instead, do not start it: \
                     delete its directory, and format it with --join and the address of a running node"
                ));
                return Ok(());
            }
            Err(ClientError::Unreachable(_)) if self.seeds.is_none() => {
                return Err(missing(node, self.settings.origin()));
            }
            Err(error) => return Err(no_seed(error)),
        };
        let survey = Survey::take(&client, self.globals.timeout.unwrap_or(OTHERS)).await?;
        let settings = self.settings_in(&survey, &client)?;
        match survey.map.node(node) {
            None => return Err(missing(node, PLACE)),
            Some(fact) if fact.is_removed => return Err(self.id_taken(&survey.map)),
            Some(_) => self.install_tls(&settings, &survey.founding)?,
        }
        data::format(&settings, self.root, node)?;
        if !self.is_configured() {
            files::write(&storage::settings_file(&self.directory()), &settings.to_toml())?;
        }
        Ok(())
    }

    fn directory(&self) -> PathBuf {
        data::directory(self.root, self.node)
    }

    /// Whether the settings are meant for the cluster. The built-in sample is not, if other nodes are named.
    fn is_configured(&self) -> bool {
        !self.settings.is_sample() || self.seeds.is_none()
    }

    fn settings_in(&self, survey: &Survey, client: &Client) -> Result<Settings, Failure> {
        survey.settings(self.is_configured().then(|| self.settings.clone()), client)
    }

    /// The node's identity file: the one in its place, else the one that `--identity` names.
    fn identity_file(&self) -> Option<PathBuf> {
        let own = tls::directory(&self.settings, self.root).identity(self.node);
        let may_use_tls = !self.is_configured() || self.settings.tls_mode() != TlsMode::Off;
        Some(own).filter(|own| may_use_tls && own.exists()).or_else(|| self.globals.identity.clone())
    }

    /// The addresses from the first source that has any: `--join`, `--endpoints`, the identity file, the configuration.
    fn endpoints(&self) -> Result<Vec<String>, Failure> {
        let text =
            self.identity_file().map(|file| files::read(&file, Protection::Secret)).transpose()?.unwrap_or_default();
        let in_file = text.lines().filter_map(|line| line.strip_prefix("Seeds:")).flat_map(|list| list.split(','));
        let in_file = in_file.map(str::trim).filter(|seed| !seed.is_empty()).map(str::to_owned).collect();
        let others = self.settings.nodes().iter().filter(|other| other.id != self.node).map(|it| it.address.clone());
        let sources = [self.seeds.unwrap_or_default().to_vec(), self.globals.endpoints.clone(), in_file];
        Ok(sources.into_iter().find(|seeds| !seeds.is_empty()).unwrap_or_else(|| others.collect()))
    }

    async fn connect(&self, timeout: Duration) -> Result<Result<Client, ClientError>, Failure> {
        let (endpoints, identity) = (self.endpoints()?, self.identity_file().map_or(Identity::None, Identity::File));
        Ok(match self.is_configured() {
            true => connect(&self.settings, endpoints, identity, Some(timeout)).await,
            false => Client::connect(Options { endpoints, cluster: None, deadline: Some(timeout), identity }).await,
        })
    }

    /// Puts the node's identity file and the cluster's `access.toml` in their places, unless they are there.
    fn install_tls(&self, settings: &Settings, founding: &Founding) -> Result<(), Failure> {
        if settings.tls_mode() == TlsMode::Off {
            return Ok(());
        }
        let (node, directory) = (self.node, tls::directory(settings, self.root));
        let advice = format!("`drachma cert join {node}` creates the file of a new node; name it with --identity");
        let lacking = || Failure::usage(format!("the cluster uses TLS, and {node} has no certificate")).hint(&advice);
        let file = self.identity_file().ok_or_else(lacking)?;
        let text = files::read(&file, Protection::Secret)?;
        let checked = Credentials::parse(&text).and_then(|parsed| parsed.of_node(node, directory.domain()));
        checked.map_err(|message| Failure::from(FileError::new(&file, message)).hint(&advice))?;
        for (path, text) in [(directory.identity(node), &text), (directory.access(), &founding.access)] {
            if !path.exists() && !text.is_empty() {
                private::make_directory(directory.path())?;
                files::write(&path, text)?;
            }
        }
        Ok(())
    }

    fn id_taken(&self, map: &ClusterMap) -> Failure {
        let node = self.node;
        let highest = map.nodes.iter().map(|fact| fact.node).chain([node]).max().unwrap_or(node);
        let other = format!("choose a new id, such as {}", NodeId(highest.0.saturating_add(1)));
        match map.node(node) {
            Some(fact) if fact.is_removed => {
                Failure::usage(format!("{node} was removed from this cluster, and its id is never used again")).hint(other)
            }
            _ => Failure::usage(format!("{node} is already a node of this cluster")).hint(format!(
                "{other}. If {node} has lost its disk, add --format, start it, and run `drachma member replace-disk {node}`"
            )),
        }
    }

    fn refusal(&self, result: &ClusterResult, address: &str, map: &ClusterMap) -> Option<Failure> {
        match result {
            ClusterResult::Done(_) => None,
            ClusterResult::IdTaken(_) => Some(self.id_taken(map)),
            ClusterResult::AddressTaken(other) => {
                Some(Failure::usage(format!("{other} already has the address {address}")))
            }
            _ => Some(Failure::usage(format!(
                "the cluster refuses {}: ids begin at n1, and their number is limited",
                self.node
            ))),
        }
    }
}

/// Checks that the node will be able to listen.
fn check_address(settings: Settings, node: NodeId, address: &str) -> Result<(), Failure> {
    let map = ClusterMap::founding([(node, address.to_owned())], []);
    let Some(config) = settings.with_map(map).node_config(node, PathBuf::new()) else { return Ok(()) };
    let bound = TcpListener::bind(&config.listen).map(drop);
    bound.map_err(|error| Failure::usage(format!("cannot listen on {}: {error}", config.listen)))
}

fn no_seed(error: ClientError) -> Failure {
    match error {
        ClientError::Unreachable(_) => Failure::unavailable(error).hint("name running nodes with --join HOST:PORT"),
        ClientError::Protocol(_) | ClientError::Identity(_) => Failure::usage(error),
    }
}

/// The failure for a node that `place` does not have.
pub(super) fn missing(node: NodeId, place: impl Display) -> Failure {
    Failure::usage(format!("there is no node {node} in {place}")).hint("--join adds a new node to a running cluster")
}
