//! The shared context for commands that talk to a running cluster.

use std::collections::BTreeSet;
use std::future::Future;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use drachma_admin::{Admin, Error};
use drachma_client::books::Books;
use drachma_client::{Client, ClientError, Identity, Options};
use drachma_config::{MovedPath, Settings, TlsMode};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{LeaderStatus, OperatorAnswer, OperatorCall};

use super::exit::{Exit, Failure, Outcome};
use super::globals::Globals;
use super::level::LevelArgs;
use super::output::{self, Format};
use super::target::Topology;
use crate::local::{ConfigOverrides, data, former_places, tls};

/// How often a running command checks whether the nodes still accept its identity.
const IDENTITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A connection to a running cluster, and the output format.
pub struct Context {
    pub client: Client,
    /// The named API on the same connection.
    pub books: Books,
    /// The configuration. It belongs to the cluster only if `verified`.
    pub settings: Settings,
    /// The cluster's id matches the configuration.
    pub verified: bool,
    pub format: Format,
    pub timeout: Duration,
    /// The consistency level of commands that do not set one.
    pub default_consistency: LevelArgs,
    /// The command is a line of a shell, which owns standard input.
    pub is_in_shell: bool,
}

impl Context {
    /// A context for an existing connection to the cluster of these settings.
    pub fn new(client: Client, settings: Settings, format: Format, timeout: Duration) -> Context {
        let books = Books::new(client.clone());
        let default_consistency = LevelArgs::default();
        Context { client, books, settings, verified: true, format, timeout, default_consistency, is_in_shell: false }
    }

    /// Connects as specified by the global options.
    ///
    /// # Errors
    /// Exit status 2 if the configuration is invalid, 3 if no node responds.
    pub async fn connect(globals: &Globals) -> Result<Context, Failure> {
        let mut settings = settings(globals)?;
        // Endpoints without a configuration may lead to any cluster; a configuration must be that of the cluster.
        let verified = globals.endpoints.is_empty() || globals.config.is_some();
        if verified {
            // If the nodes' directories are on this machine, they have the cluster's id.
            let is_plain = !settings.is_restored() && settings.known_id().is_none();
            settings = current_settings(globals, &settings);
            if is_plain && settings.is_restored() {
                let data = data_dir(globals, &settings);
                let message =
                    format!("{} has a restored cluster, which {} does not name", data.display(), settings.origin());
                return Err(
                    Failure::usage(message).hint("use the configuration that `drachma backup restore --prepare` wrote")
                );
            }
        }
        let endpoints = if globals.endpoints.is_empty() { settings.seeds(None) } else { globals.endpoints.clone() };
        let timeout = timeout(globals, &settings);
        let identity = identity(globals, &settings);
        let connected = if verified {
            connect(&settings, endpoints, identity, Some(timeout)).await
        } else {
            Client::connect(Options { endpoints, cluster: None, deadline: Some(timeout), identity, token: None }).await
        };
        let client = connected.map_err(|error| match error {
            ClientError::Waiting(_) => Failure::unavailable(error),
            ClientError::Unreachable(_) => {
                let hint = if globals.endpoints.is_empty() {
                    format!("the addresses are from {}; name others with --endpoints", settings.origin())
                } else {
                    "the addresses (HOST:PORT) are from --endpoints or DRACHMA_ENDPOINTS".to_owned()
                };
                Failure::unavailable(error).hint(format!("{hint}. `drachma up` starts a local cluster"))
            }
            ClientError::Protocol(_) | ClientError::Identity(_) => Failure::usage(error),
        })?;
        let mut context = Context { verified, ..Context::new(client, settings, globals.output, timeout) };
        context.set_timeout(globals);
        Ok(context)
    }

    /// Takes the timeout from the global options. Without one there, the default allows for a distant cluster.
    pub(crate) fn set_timeout(&mut self, globals: &Globals) {
        self.timeout = globals.timeout.unwrap_or(timeout(globals, &self.settings) + self.client.network_allowance());
    }

    /// Fails if the nodes have stopped accepting the identity, which a request cannot tell from an outage.
    pub(crate) fn require_accepted(&self) -> Result<(), Failure> {
        self.client.refusal().map_or(Ok(()), |reason| Err(refused_identity(&reason)))
    }

    /// Runs a command. If it hangs or fails because the nodes refuse the identity, also reports that cause. The exit
    /// status is not changed, because the outcome of a payment may still be unknown.
    pub(crate) async fn explaining_refusal(&self, command: impl Future<Output = Outcome>) -> Outcome {
        let mut command = Box::pin(command);
        let mut has_explained = false;
        loop {
            let ended = tokio::time::timeout(IDENTITY_CHECK_INTERVAL, &mut command).await.ok();
            let exit = ended.as_ref().map(|outcome| outcome.as_ref().map_or_else(|failure| failure.exit, |exit| *exit));
            if !has_explained
                && matches!(exit, None | Some(Exit::Unavailable))
                && let Err(refusal) = self.require_accepted()
            {
                Failure { exit: Exit::Unavailable, ..refusal }.report(self.format);
                has_explained = true;
            }
            if let Some(outcome) = ended {
                return outcome;
            }
        }
    }

    pub fn admin(&self) -> Admin {
        Admin::new(self.client.clone(), self.timeout)
    }

    /// The cluster's current nodes and groups, as far as the connection knows them. The configuration lists only the
    /// initial ones.
    pub fn topology(&self) -> Topology {
        Topology::from(&self.client.map())
    }

    /// Sends a request to one node.
    ///
    /// # Errors
    /// If it does not respond in time, with the reason.
    pub async fn call(&self, node: NodeId, group: GroupId, call: OperatorCall) -> Result<OperatorAnswer, ClientError> {
        self.client.operator(node, group, call, self.timeout).await
    }

    /// Sends the request to several nodes in parallel; returns one response each, in their order.
    pub async fn call_all(
        &self,
        calls: Vec<(NodeId, GroupId, OperatorCall)>,
    ) -> Vec<Result<OperatorAnswer, ClientError>> {
        self.client.operators(calls, self.timeout).await
    }

    /// Runs `walk`, which reads from all groups, and repeats it if a shard or an account has moved meanwhile.
    ///
    /// # Errors
    /// Those of `walk`. Exit status 3 if a group does not respond in time, or data keeps moving.
    pub async fn between_moves<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        walk: impl Fn() -> F,
    ) -> Result<T, Failure> {
        self.client.between_moves(Some(self.timeout), walk).await.map_err(|_| {
            Failure::unavailable("cannot read all groups: one does not respond, or data keeps moving")
                .hint("`drachma status` shows why")
        })?
    }

    /// The node that leads a group and serves requests, with its status.
    pub async fn leader(&self, group: GroupId) -> Option<(NodeId, LeaderStatus)> {
        self.client.leader(group, self.timeout).await
    }
}

/// Connects to the cluster of these settings, and checks its name. The cluster's id is checked, too, if it is
/// configured or the cluster's data is on this machine.
///
/// # Errors
/// If no node responds in time, or the nodes belong to another cluster.
pub async fn connect(
    settings: &Settings,
    endpoints: Vec<String>,
    identity: Identity,
    deadline: Option<Duration>,
) -> Result<Client, ClientError> {
    // Connect even without a required identity, to distinguish a cluster that is down from a missing identity file.
    let lacks_identity = identity == Identity::None && settings.tls_mode() == TlsMode::Required;
    let client =
        Client::connect(Options { endpoints, cluster: settings.known_id(), deadline, identity, token: None }).await?;
    if lacks_identity {
        let origin = settings.origin();
        let advice = "name your identity file with --identity, or the nodes' configuration with --config";
        return Err(ClientError::Identity(format!("{origin} requires TLS, but a node responded without it: {advice}")));
    }
    let found = client.map().name;
    let expected = settings.name();
    if found == expected {
        return Ok(client);
    }
    Err(ClientError::Protocol(format!("the nodes belong to cluster `{found}`, not to `{expected}`")))
}

/// The failure for an identity that was accepted when the command began.
pub(crate) fn refused_identity(reason: &str) -> Failure {
    Failure::usage(format!("the nodes no longer accept your identity: {reason}"))
        .hint("ask an admin to restore your user or renew its certificate, and repeat the command")
}

/// The failure for a response that does not match the request, as from a node of a different version.
pub(crate) fn unexpected(answer: &OperatorAnswer) -> Failure {
    Error::unexpected(answer).into()
}

/// The configuration specified by the global options, as written.
///
/// # Errors
/// Exit status 2 if it is invalid, or its files are where only Drachma 0.4.0 looked for them.
pub(crate) fn written_settings(globals: &Globals) -> Result<Settings, Failure> {
    let settings = Settings::load(globals.config.as_deref())?;
    refuse_former_places(&settings, globals)?;
    Ok(settings)
}

/// Fails if the files of a configuration are relative to the working directory, and not to the configuration.
pub(crate) fn refuse_former_places(settings: &Settings, globals: &Globals) -> Result<(), Failure> {
    let Some(MovedPath { key, former, present }) = former_places::left_behind(settings, globals.data.as_deref()) else {
        return Ok(());
    };
    let former = std::path::absolute(former)?;
    let former = former.display();
    let key = key.name();
    let origin = settings.origin();
    Err(Failure::usage(format!(
        "{key} in {origin} means {}, which lacks the files in {former}. Paths are now relative to the \
         configuration's directory; Drachma 0.4.0 used the working directory",
        present.display()
    ))
    .hint(format!(
        "if those files belong to this cluster, set {key} to \"{former}\", or stop its nodes and move them. If not, \
         run the command in another directory"
    )))
}

/// The configuration specified by the global options, with the `--single` and `--port` that `up` has left in its data
/// directory.
///
/// # Errors
/// Exit status 2 if it is invalid.
pub fn settings_without_warnings(globals: &Globals) -> Result<Settings, Failure> {
    let settings = written_settings(globals)?;
    Ok(ConfigOverrides::load(&settings, &data_dir(globals, &settings))?.apply(settings)?)
}

/// Loads the configuration like `settings_without_warnings`, and prints its warnings to standard error.
///
/// # Errors
/// Exit status 2 if it is invalid.
pub fn settings(globals: &Globals) -> Result<Settings, Failure> {
    settings_without_warnings(globals).inspect(print_config_warnings)
}

/// Prints the warnings of a configuration; each once, although a command may read it several times.
pub(crate) fn print_config_warnings(settings: &Settings) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for warning in settings.warnings() {
        let line = format!("warning: {}: {warning}", settings.origin());
        if PRINTED.lock().unwrap_or_else(PoisonError::into_inner).insert(line.clone()) {
            output::remark(line);
        }
    }
}

/// Updates the settings with the nodes and groups that are recorded in the intact data directories on this machine, if
/// there are any.
pub fn current_settings(globals: &Globals, settings: &Settings) -> Settings {
    // Configurations of different clusters may have the same name and `data_dir`, as they do by default.
    let is_certain = globals.config.is_none() || globals.data.is_some() || settings.known_id().is_some();
    let shares_address = |joined: &Settings| {
        joined.cluster_map().nodes.iter().any(|fact| settings.listed_address(fact.node) == Some(fact.address.as_str()))
    };
    match data::settings_from_intact(settings, &data_dir(globals, settings)) {
        Ok(joined) if is_certain || shares_address(&joined) => joined,
        _ => settings.clone(),
    }
}

/// The directory with one data directory per node.
pub fn data_dir(globals: &Globals, settings: &Settings) -> PathBuf {
    globals.data.clone().unwrap_or_else(|| settings.data_dir().to_owned())
}

/// The identity of a command: from the global options, else the owner's if its file is on this machine.
pub fn identity(globals: &Globals, settings: &Settings) -> Identity {
    tls::identity(settings, globals.identity.as_deref(), tls::directory(settings, &data_dir(globals, settings)).owner())
}

fn timeout(globals: &Globals, settings: &Settings) -> Duration {
    globals.timeout.unwrap_or(Duration::from_micros(settings.timers().deadline.0))
}

/// Runs a future to completion on this thread.
///
/// # Errors
/// If the runtime cannot be created, or those of the future.
pub fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}

/// Runs a command that sends requests to a running cluster.
///
/// # Errors
/// Those of the command, and of [`Context::connect`].
pub fn run_connected(globals: &Globals, command: impl AsyncFnOnce(&Context) -> Outcome) -> Outcome {
    block_on(async {
        let context = Context::connect(globals).await?;
        command(&context).await
    })
}
