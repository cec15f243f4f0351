//! Creates a node's data directory for a cluster that exists.
//!
//! The node asks the cluster how it was created, and for its map. A node without a configuration also takes its
//! settings from there, and keeps them in its data directory.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_client::{Client, ClientError, Identity, Options};
use drachma_config::{NodeConfig, OwnAddresses, Settings, TlsMode, address};
use drachma_node::node::NodeError;
use drachma_node::storage::{self, JoiningDirectory, private};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::members::ClusterCall;
use drachma_protocol::message::operator::{BootstrapInfo, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult};
use drachma_tls::files::{self, Protection};
use drachma_tls::{Credentials, FileError};

use crate::cli::context::unexpected;
use crate::cli::exit::Failure;
use crate::cli::globals::Globals;
use crate::cli::survey::{ClusterSurvey, call_node, valid_map};
use crate::cli::version::supported_format;
use crate::cli::{connect, output};
use crate::local::{data, tls};

/// How long one search for the cluster lasts, unless a timeout is given.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a joining node waits for each response, unless a timeout is given.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node waits for its own name to resolve, unless a timeout is given, and the pause between two attempts.
const NAME_TIMEOUT: Duration = Duration::from_secs(120);
const NAME_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A node that needs a data directory.
pub(super) struct JoiningNode<'a> {
    pub(super) node: NodeId,
    /// The configuration on this machine, or the built-in sample.
    pub(super) settings: &'a Settings,
    /// The directory that contains its data directory.
    pub(super) root: &'a Path,
    pub(super) own: &'a OwnAddresses,
    pub(super) globals: &'a Globals,
}

pub(super) struct DiscoveredCluster {
    pub(super) client: Client,
    pub(super) survey: ClusterSurvey,
    /// The node's settings in it.
    pub(super) settings: Settings,
}

impl JoiningNode<'_> {
    pub(super) async fn find(&self) -> Result<DiscoveredCluster, Failure> {
        let client = self.connect(self.globals.timeout.unwrap_or(SEARCH_TIMEOUT)).await?.map_err(no_seed)?;
        let survey = ClusterSurvey::take(&client, self.globals.timeout.unwrap_or(RESPONSE_TIMEOUT)).await?;
        let settings = survey.settings(self.is_configured().then(|| self.settings.clone()), &client)?;
        Ok(DiscoveredCluster { client, survey, settings })
    }

    /// Joins the cluster as a new node, or continues an attempt that was interrupted.
    pub(super) async fn join(
        &self,
        found: DiscoveredCluster,
        resumed: Option<JoiningDirectory>,
    ) -> Result<(), Failure> {
        let DiscoveredCluster { client, survey, settings } = found;
        let node = self.node;
        let directory = self.directory();
        let address = self.address().ok_or_else(|| {
            Failure::usage(format!("there is no node {node} in the running cluster"))
                .hint("a new node needs --address HOST:PORT, at which nodes and clients reach it")
        })?;
        let timeout = self.globals.timeout.unwrap_or(RESPONSE_TIMEOUT);

        // A node that cannot start should not use up its id.
        self.check_address(settings.clone(), address)?;
        self.install_tls(&settings, &survey.bootstrap)?;

        // Create the directory before joining. The order names it, so a repeated attempt is recognized as the same
        // node.
        let joining = match resumed {
            Some(joining) => joining,
            None => {
                data::format_with(&settings, &survey.map, self.root, node)?;
                let joining = JoiningDirectory::resume(&directory, node).map_err(Failure::usage)?;
                joining.ok_or_else(|| Failure::usage(format!("another process uses {}", directory.display())))?
            }
        };
        if storage::identity(&directory)
            .map_err(Failure::usage)?
            .is_none_or(|identity| identity.cluster != client.cluster())
        {
            return Err(Failure::usage(format!(
                "{} has begun to join another cluster: delete it",
                directory.display()
            )));
        }

        let order = ClusterOrder::Join((node, address.to_owned(), joining.directory()));
        let result = match call_node(&client, survey.first, OperatorCall::ChangeCluster(ClusterCall { order }), timeout)
            .await?
        {
            OperatorAnswer::ChangeCluster(done) => done.result,
            other => return Err(unexpected(&other)),
        };
        if let Some(refusal) = self.refusal(&result, address, &survey.map) {
            joining.discard().map_err(Failure::usage)?;
            return Err(refusal);
        }

        let map = valid_map(call_node(&client, survey.first, OperatorCall::Cluster(NoArguments {}), timeout).await?)?;
        let adopted = (!self.is_configured()).then(|| settings.to_toml());
        joining.finish(&map, adopted.as_deref()).map_err(Failure::usage)?;
        output::remark(format!("{node} has joined cluster `{}` at {address}", settings.name()));
        let version = map.bootstrap_format_version();
        if version > supported_format() {
            output::remark(format!(
                "warning: the cluster has format version {version}, so {node} can take no replica until it is upgraded"
            ));
        }
        Ok(())
    }

    /// Formats the directory of a node that the cluster knows. Only a founder has the first `users`.
    pub(super) fn format(&self, discovered: &DiscoveredCluster, users: Option<String>) -> Result<(), Failure> {
        self.install_tls(&discovered.settings, &discovered.survey.bootstrap)?;
        let identity = data::identity(&discovered.settings, self.node);
        let adopted = (!self.is_configured()).then(|| discovered.settings.to_toml());
        let directory = data::lock_vacant(self.root, self.node)?;
        directory.format(&identity, &discovered.survey.map, users, adopted.as_deref()).map_err(Failure::usage)
    }

    /// The node's address, if its command line or configuration has one.
    pub(super) fn address(&self) -> Option<&str> {
        let configured = if self.is_configured() { self.settings.listed_address(self.node) } else { None };
        self.own.address.as_deref().or(configured)
    }

    /// Whether the configuration lists the node, so that `init` would need it.
    pub(super) fn is_founder(&self) -> bool {
        self.is_configured() && self.settings.listed_address(self.node).is_some()
    }

    /// Logs a warning. Without a configuration, logging has not started yet.
    pub(super) fn warn(&self, text: &str) {
        if self.is_configured() {
            tracing::warn!("{text}");
        } else {
            output::remark(format!("warning: {text}"));
        }
    }

    /// The configuration that the node would have at `address`; `None` if it was removed.
    pub(super) fn config_at(&self, settings: Settings, address: &str) -> Result<Option<NodeConfig>, Failure> {
        let mut map = settings.cluster_map().clone();
        map.merge(&ClusterMap::bootstrap([(self.node, address.to_owned())], []));
        Ok(settings.with_map(map).of_node(self.node, self.own)?.node_config(self.node, self.directory()))
    }

    /// Checks that the node will be able to listen.
    fn check_address(&self, settings: Settings, address: &str) -> Result<(), Failure> {
        let Some(config) = self.config_at(settings, address)? else { return Ok(()) };
        wait_for_name(&config.listen, self.globals.timeout)?;
        TcpListener::bind(&config.listen).map(drop).map_err(|error| cannot_listen(&config.listen, &error))
    }

    pub(super) fn directory(&self) -> PathBuf {
        data::directory(self.root, self.node)
    }

    /// Whether the settings are meant for the cluster. The built-in sample never is.
    pub(super) fn is_configured(&self) -> bool {
        !self.settings.is_sample()
    }

    /// The node's identity file: the one that `--identity` names, or else its file in the TLS directory.
    fn identity_file(&self) -> Option<PathBuf> {
        let own = tls::directory(self.settings, self.root).identity(self.node);
        let may_use_tls = !self.is_configured() || self.settings.tls_mode() != TlsMode::Off;
        self.globals.identity.clone().or(Some(own).filter(|own| may_use_tls && own.exists()))
    }

    /// The text of the identity file, or an empty one if it is unreadable. Connecting reports that error.
    fn identity_text(&self) -> String {
        self.identity_file().and_then(|file| files::read(&file, Protection::None).ok()).unwrap_or_default()
    }

    pub(super) fn zone_in_file(&self) -> Result<Option<String>, Failure> {
        let text = self.identity_text();
        let zone =
            text.lines().find_map(|line| line.strip_prefix("Zone:")).map(|zone| drachma_config::zone(zone.trim()));
        zone.transpose().map_err(|reason| {
            Failure::usage(format!("the line `Zone:` in the identity file of {}: {reason}", self.node))
        })
    }

    /// The addresses of `--endpoints`, else those in the identity file.
    pub(super) fn given_seeds(&self) -> Vec<String> {
        let text = self.identity_text();
        let in_file = text.lines().filter_map(|line| line.strip_prefix("Seeds:")).flat_map(|list| list.split(','));
        let in_file = in_file.map(str::trim).filter(|seed| !seed.is_empty()).map(str::to_owned).collect();
        if self.globals.endpoints.is_empty() { in_file } else { self.globals.endpoints.clone() }
    }

    async fn connect(&self, timeout: Duration) -> Result<Result<Client, ClientError>, Failure> {
        let endpoints = Some(self.given_seeds()).filter(|seeds| !seeds.is_empty());
        let endpoints = endpoints.unwrap_or_else(|| self.settings.seeds(Some(self.node)));
        if endpoints.is_empty() {
            return Err(Failure::unavailable("there are no other nodes"));
        }
        if let Some(file) = self.identity_file() {
            files::remove_group_access(&file);
            files::read(&file, Protection::Secret)?;
        }
        let identity = self.identity_file().map_or(Identity::None, Identity::File);
        Ok(if self.is_configured() {
            connect(self.settings, endpoints, identity, Some(timeout)).await
        } else {
            Client::connect(Options { endpoints, cluster: None, deadline: Some(timeout), identity, token: None }).await
        })
    }

    /// Puts the node's identity file and the cluster's `access.toml` in their places, unless they are there.
    fn install_tls(&self, settings: &Settings, bootstrap: &BootstrapInfo) -> Result<(), Failure> {
        if settings.tls_mode() == TlsMode::Off {
            return Ok(());
        }
        let node = self.node;
        let directory = tls::directory(settings, self.root);
        let advice =
            format!("`drachma access cert join {node}` creates the file of a new node; name it with --identity");
        let lacking = || Failure::usage(format!("the cluster uses TLS, and {node} has no certificate")).hint(&advice);
        let file = self.identity_file().ok_or_else(lacking)?;
        let text = files::read(&file, Protection::Secret)?;
        let checked = Credentials::parse(&text).and_then(|parsed| parsed.of_node(node, directory.domain()));
        checked.map_err(|message| Failure::from(FileError::new(&file, message)).hint(&advice))?;
        let used = settings.clone().with_node_identity(self.globals.identity.clone()).tls_config(node, self.root);
        for (path, text) in [(directory.identity(node), &text), (directory.access(), &bootstrap.access)] {
            if path.exists() || text.is_empty() {
                continue;
            }
            let made =
                private::make_directory(directory.path()).map_err(|error| FileError::new(directory.path(), error));
            let written = made.and_then(|()| files::write(&path, text));
            // A copy is only needed for starts without --identity, and the directory may be read-only.
            if used.as_ref().is_some_and(|used| [&used.identity, &used.access].contains(&&path)) {
                written?;
            }
        }
        Ok(())
    }

    pub(super) fn id_taken(&self, map: &ClusterMap) -> Failure {
        let node = self.node;
        let highest = map.nodes.iter().map(|fact| fact.node).chain([node]).max().unwrap_or(node);
        let other = format!("choose a new id, such as {}", NodeId(highest.0.saturating_add(1)));
        match map.node(node) {
            Some(fact) if fact.is_removed => {
                Failure::usage(format!("{node} was removed from this cluster, and its id is never used again"))
                    .hint(other)
            }
            _ => Failure::usage(format!("{node} is already a node of this cluster"))
                .hint(format!("{other}. If this machine takes the place of {node}, stop the old one first")),
        }
    }

    fn refusal(&self, result: &ClusterResult, address: &str, map: &ClusterMap) -> Option<Failure> {
        match result {
            ClusterResult::Done(_) => None,
            ClusterResult::IdTaken(_) => Some(self.id_taken(map)),
            ClusterResult::AddressTaken(other) => Some(address_taken(self.node, *other, address, map)),
            _ => Some(Failure::usage(format!(
                "the cluster refuses {}: ids begin at n1, and their number is limited",
                self.node
            ))),
        }
    }
}

/// A node keeps its address until it is removed, even if it is dead.
fn address_taken(node: NodeId, other: NodeId, address: &str, map: &ClusterMap) -> Failure {
    let advice = if map.data_groups().any(|group| group.has(other)) {
        format!(
            "if this machine takes the place of {other}, keep that id: run this command with `--id {other}` and the \
             certificate of {other}, and then `drachma group member replace-disk {other}`. Otherwise give {node} another --address; once it runs, `drachma group member \
             replace {other} {node}` and `drachma node remove {other}` retire {other}"
        )
    } else {
        format!(
            "if {other} is gone for good, run `drachma node remove {other}`, and repeat this command. Otherwise give {node} another \
             --address"
        )
    };
    Failure::usage(format!("{other} already has the address {address}, and keeps it while it is down")).hint(advice)
}

/// Waits until the name in an address to listen on resolves to this machine. A container may start before its name
/// exists, or while the name still stands for its predecessor.
pub(super) fn wait_for_name(listen: &str, timeout: Option<Duration>) -> Result<(), Failure> {
    if listen.parse::<SocketAddr>().is_ok() {
        return Ok(());
    }
    let (name, _) = address::split(listen);
    let begun = Instant::now();
    let mut has_warned = false;
    while let Err(error) = UdpSocket::bind((name, 0)) {
        if begun.elapsed() >= timeout.unwrap_or(NAME_TIMEOUT) {
            return Err(cannot_listen(listen, &error));
        }
        if !std::mem::replace(&mut has_warned, true) {
            output::remark(format!(
                "warning: waiting until {name} resolves to this machine ({error}); --listen avoids this"
            ));
        }
        std::thread::sleep(NAME_RETRY_INTERVAL);
    }
    Ok(())
}

fn cannot_listen(address: &str, error: &io::Error) -> Failure {
    Failure::usage(format!("cannot listen on {address}: {error}")).hint(match error.kind() {
        ErrorKind::AddrInUse => "is the node already running? `drachma down` stops it; --address chooses another port",
        _ => "if the node has moved, name its new address with --address; behind a port mapping, add --listen 0.0.0.0",
    })
}

fn no_seed(error: ClientError) -> Failure {
    match error {
        ClientError::Unreachable(_) | ClientError::Waiting(_) => Failure::unavailable(error),
        ClientError::Protocol(_) | ClientError::Identity(_) => Failure::usage(error),
    }
}

pub(super) fn start_failure(error: &NodeError) -> Failure {
    match error {
        NodeError::Listen { address, error } => cannot_listen(address, error),
        NodeError::Serve { what, error: cause, .. } if cause.kind() == ErrorKind::AddrInUse => Failure::usage(format!(
            "{error}: another program uses that port; choose another with `[{what}] address` or --{what}"
        )),
        NodeError::Tls(error) => Failure::from(error.clone())
            .hint("a node needs its own identity file and access.toml; `drachma access cert create` creates them"),
        _ => Failure::usage(error),
    }
}
