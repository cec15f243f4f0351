//! Creates a node's data directory: `drachma node --join` and `drachma node --format`.
//!
//! Both ask the running cluster how it was founded, and for its map. A node without a configuration also takes its settings
//! from there, and keeps them in its data directory.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_actors::storage::{self, Joining, private};
use drachma_client::{Client, ClientError, Identity, Options};
use drachma_config::{OwnAddresses, Settings, TlsMode, address};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::members::ClusterCall;
use drachma_protocol::message::operator::{Founding, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult};
use drachma_protocol::time::Date;
use drachma_tls::files::{self, Protection};
use drachma_tls::{Credentials, FileError};

use crate::cli::context::unexpected;
use crate::cli::exit::Failure;
use crate::cli::globals::Globals;
use crate::cli::survey::{PLACE, Survey, ask, valid_map};
use crate::cli::version::known_level;
use crate::cli::{connect, output};
use crate::local::{data, tls};

/// How long a node that is formatted looks for the others.
const OTHERS: Duration = Duration::from_secs(1);
/// How long a joining node waits for each response, unless a timeout is given.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a node waits for its own name to resolve, unless a timeout is given, and the pause between two attempts.
const NAME_TIMEOUT: Duration = Duration::from_secs(120);
const NAME_PAUSE: Duration = Duration::from_millis(250);

/// A node that needs a data directory.
pub(super) struct Applicant<'a> {
    pub(super) node: NodeId,
    /// The configuration on this machine, or the built-in sample.
    pub(super) settings: &'a Settings,
    /// The directory that contains its data directory.
    pub(super) root: &'a Path,
    /// The value of `--join`, which may be empty.
    pub(super) seeds: Option<&'a [String]>,
    pub(super) own: &'a OwnAddresses,
    pub(super) globals: &'a Globals,
}

impl Applicant<'_> {
    /// Joins the cluster, unless the data directory has done so. Can be interrupted and repeated.
    pub(super) async fn join(&self) -> Result<(), Failure> {
        let (node, directory) = (self.node, self.directory());
        let resumed = Joining::resume(&directory, node).map_err(Failure::usage)?;
        if resumed.is_none() && !data::is_empty(&directory)? {
            return Ok(());
        }
        let address =
            self.own.address.as_deref().or(self.settings.listed_address(node).filter(|_| self.is_configured()));
        let address = address.ok_or_else(|| {
            Failure::usage(format!("{node} needs --address HOST:PORT, at which nodes and clients reach it"))
        })?;
        let timeout = self.globals.timeout.unwrap_or(PATIENCE);
        let client = self.connect(timeout).await?.map_err(no_seed)?;
        let survey = Survey::take(&client, timeout).await?;
        let settings = self.settings_in(&survey, &client)?;
        // A node that cannot start should not use up its id.
        self.check_address(settings.clone(), address)?;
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
        let level = map.founding_level();
        if level > known_level() {
            output::remark(format!(
                "warning: the cluster has format level {level}, so {node} can take no replica until it is upgraded"
            ));
        }
        Ok(())
    }

    /// Formats the directory for the cluster that the other nodes already form: then this node's disk was replaced, or it is
    /// a late one. If none responds, the cluster is new.
    pub(super) async fn format(&self) -> Result<(), Failure> {
        let node = self.node;
        if !self.is_configured() && self.seeds.is_none() {
            return Err(Failure::usage(format!("there is no configuration to format {node} with")).hint(
                "name the cluster's with --config or DRACHMA_CONFIG; or add --join HOST:PORT to take that of a running cluster",
            ));
        }
        let client = match self.connect(self.globals.timeout.unwrap_or(OTHERS)).await? {
            Ok(client) => client,
            Err(ClientError::Unreachable(_)) if self.seeds.is_none() && self.settings.node_address(node).is_some() => {
                self.format_with(self.settings)?;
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
        self.format_with(&settings)?;
        if !self.is_configured() {
            files::write(&storage::settings_file(&self.directory()), &settings.to_toml())?;
        }
        Ok(())
    }

    /// Formats the directory, and records the node's address if it was given one.
    fn format_with(&self, settings: &Settings) -> Result<(), Failure> {
        let mut map = data::newest_map(settings, self.root);
        if let Some(address) = &self.own.address {
            map.assert_address(self.node, address, None, Date(0));
        }
        Ok(data::format_with(settings, &map, self.root, self.node)?)
    }

    /// Checks that the node will be able to listen.
    fn check_address(&self, settings: Settings, address: &str) -> Result<(), Failure> {
        let map = ClusterMap::founding([(self.node, address.to_owned())], []);
        let settings = settings.with_map(map).of_node(self.node, self.own)?;
        let Some(config) = settings.node_config(self.node, PathBuf::new()) else { return Ok(()) };
        wait_for_name(&config.listen, self.globals.timeout)?;
        TcpListener::bind(&config.listen).map(drop).map_err(|error| cannot_listen(&config.listen, &error))
    }

    fn directory(&self) -> PathBuf {
        data::directory(self.root, self.node)
    }

    /// Whether the settings are meant for the cluster. The built-in sample never is.
    fn is_configured(&self) -> bool {
        !self.settings.is_sample()
    }

    fn settings_in(&self, survey: &Survey, client: &Client) -> Result<Settings, Failure> {
        survey.settings(self.is_configured().then(|| self.settings.clone()), client)
    }

    /// The node's identity file: the one that `--identity` names, else the one in its place.
    fn identity_file(&self) -> Option<PathBuf> {
        let own = tls::directory(self.settings, self.root).identity(self.node);
        let may_use_tls = !self.is_configured() || self.settings.tls_mode() != TlsMode::Off;
        self.globals.identity.clone().or(Some(own).filter(|own| may_use_tls && own.exists()))
    }

    // Connecting says what is wrong with the file.
    fn identity_text(&self) -> String {
        self.identity_file().and_then(|file| files::read(&file, Protection::None).ok()).unwrap_or_default()
    }

    /// The zone in the node's identity file.
    pub(super) fn zone_in_file(&self) -> Result<Option<String>, Failure> {
        let text = self.identity_text();
        let zone =
            text.lines().find_map(|line| line.strip_prefix("Zone:")).map(|zone| drachma_config::zone(zone.trim()));
        zone.transpose()
            .map_err(|why| Failure::usage(format!("the line `Zone:` in the identity file of {}: {why}", self.node)))
    }

    /// The addresses from the first source that has any: `--join`, `--endpoints`, the identity file.
    pub(super) fn given_seeds(&self) -> Vec<String> {
        let text = self.identity_text();
        let in_file = text.lines().filter_map(|line| line.strip_prefix("Seeds:")).flat_map(|list| list.split(','));
        let in_file = in_file.map(str::trim).filter(|seed| !seed.is_empty()).map(str::to_owned).collect();
        let sources = [self.seeds.unwrap_or_default().to_vec(), self.globals.endpoints.clone(), in_file];
        sources.into_iter().find(|seeds| !seeds.is_empty()).unwrap_or_default()
    }

    async fn connect(&self, timeout: Duration) -> Result<Result<Client, ClientError>, Failure> {
        let endpoints = Some(self.given_seeds()).filter(|seeds| !seeds.is_empty());
        let endpoints = endpoints.unwrap_or_else(|| self.settings.seeds(Some(self.node)));
        if let Some(file) = self.identity_file() {
            files::close_to_group(&file);
            files::read(&file, Protection::Secret)?;
        }
        let identity = self.identity_file().map_or(Identity::None, Identity::File);
        Ok(match self.is_configured() {
            true => connect(self.settings, endpoints, identity, Some(timeout)).await,
            false => {
                Client::connect(Options { endpoints, cluster: None, deadline: Some(timeout), identity, token: None })
                    .await
            }
        })
    }

    /// Puts the node's identity file and the cluster's `access.toml` in their places, unless they are there.
    fn install_tls(&self, settings: &Settings, founding: &Founding) -> Result<(), Failure> {
        if settings.tls_mode() == TlsMode::Off {
            return Ok(());
        }
        let (node, directory) = (self.node, tls::directory(settings, self.root));
        let advice =
            format!("`drachma access cert join {node}` creates the file of a new node; name it with --identity");
        let lacking = || Failure::usage(format!("the cluster uses TLS, and {node} has no certificate")).hint(&advice);
        let file = self.identity_file().ok_or_else(lacking)?;
        let text = files::read(&file, Protection::Secret)?;
        let checked = Credentials::parse(&text).and_then(|parsed| parsed.of_node(node, directory.domain()));
        checked.map_err(|message| Failure::from(FileError::new(&file, message)).hint(&advice))?;
        let used = settings.clone().with_node_identity(self.globals.identity.clone()).tls_config(node, self.root);
        for (path, text) in [(directory.identity(node), &text), (directory.access(), &founding.access)] {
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

    fn id_taken(&self, map: &ClusterMap) -> Failure {
        let node = self.node;
        let highest = map.nodes.iter().map(|fact| fact.node).chain([node]).max().unwrap_or(node);
        let other = format!("choose a new id, such as {}", NodeId(highest.0.saturating_add(1)));
        match map.node(node) {
            Some(fact) if fact.is_removed => {
                Failure::usage(format!("{node} was removed from this cluster, and its id is never used again")).hint(other)
            }
            _ => Failure::usage(format!("{node} is already a node of this cluster")).hint(format!(
                "{other}. If {node} has lost its disk, add --format, start it, and run `drachma group member replace-disk {node}`"
            )),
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
    let advice = match map.data_groups().any(|group| group.has(other)) {
        true => format!(
            "if this machine takes the place of {other}, keep that id: run this command with `--id {other} --format` and the \
             certificate of {other}, start the node, and run `drachma group member replace-disk {other}`. Otherwise give {node} another --address; once it runs, `drachma group member \
             replace {other} {node}` and `drachma node remove {other}` retire {other}"
        ),
        false => format!(
            "if {other} is gone for good, run `drachma node remove {other}`, and repeat this command. Otherwise give {node} another \
             --address"
        ),
    };
    Failure::usage(format!("{other} already has the address {address}, and keeps it while it is down")).hint(advice)
}

/// Waits until the name in an address to listen on resolves to this machine. A container may start before its name exists, or
/// while the name still stands for its predecessor.
pub(super) fn wait_for_name(listen: &str, timeout: Option<Duration>) -> Result<(), Failure> {
    if listen.parse::<SocketAddr>().is_ok() {
        return Ok(());
    }
    let ((name, _), begun, mut has_warned) = (address::split(listen), Instant::now(), false);
    while let Err(error) = UdpSocket::bind((name, 0)) {
        if begun.elapsed() >= timeout.unwrap_or(NAME_TIMEOUT) {
            return Err(cannot_listen(listen, &error));
        }
        if !std::mem::replace(&mut has_warned, true) {
            output::remark(format!(
                "warning: waiting until {name} resolves to this machine ({error}); --listen avoids this"
            ));
        }
        std::thread::sleep(NAME_PAUSE);
    }
    Ok(())
}

/// The failure of a node that cannot bind `address`.
pub(super) fn cannot_listen(address: &str, error: &io::Error) -> Failure {
    Failure::usage(format!("cannot listen on {address}: {error}")).hint(match error.kind() {
        ErrorKind::AddrInUse => "is the node already running? `drachma down` stops it; --address chooses another port",
        _ => "if the node has moved, name its new address with --address; behind a port mapping, add --listen 0.0.0.0",
    })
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
