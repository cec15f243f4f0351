//! `drachma cluster init`: creates a cluster from nodes that wait with empty or restored directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use drachma_actors::bootstrap::{FounderState, InitRefusal, InitStep};
use drachma_client::{Client, Identity};
use drachma_config::{Settings, TlsMode};
use drachma_node::waiting::{CallError, call_all};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_tls::{Credentials, Directory};
use tokio::time::sleep;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::cli::startup::{ClockSurvey, READY_TIMEOUT};
use crate::cli::survey::ClusterSurvey;
use crate::cli::{block_on, connect, data_dir, identity, settings};
use crate::local::bootstrap::{CONFIGURED_ID, ClusterIdFile, explain, init_for, restore_advice};
use crate::local::{DirectoryLock, tls};

/// The pause before nodes that were not ready are asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for a response of the running cluster.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const REPEAT_HINT: &str = "start `drachma node` on every node of the configuration, and repeat this command";

/// `drachma cluster init`.
#[derive(Args, Clone, Debug)]
pub(crate) struct InitArgs {
    /// The file that records the cluster's id; keep it outside the nodes' volumes [default: beside the configuration,
    /// cluster.id for cluster.toml]
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Give up the recorded cluster with this id, and create a new, empty one
    #[arg(long, value_name = "ID")]
    replace: Option<ClusterId>,
}

/// Creates the cluster unless it exists, and waits until its groups have begun.
///
/// # Errors
/// Exit status 1 if that would be a second cluster, 2 for a wrong configuration, identity or restore, 3 if a node does
/// not respond, or a group's clocks have never agreed.
pub(super) fn init(args: &InitArgs, globals: &Globals) -> Outcome {
    let settings = settings(globals)?;
    if settings.is_sample() {
        return Err(Failure::usage("there is no configuration to create a cluster from")
            .hint("name the nodes' configuration with --config or DRACHMA_CONFIG; `drachma up` starts the sample"));
    }

    // A recorded id prevents a second, empty cluster. An id in the configuration counts as a record.
    let record = match settings.known_id() {
        Some(id) if args.replace.is_some() => {
            return Err(Failure::usage(format!("{} has the id {id}, so --replace cannot apply", settings.origin()))
                .hint("first remove `id` from the configuration, here and on every node"));
        }
        Some(_) => ClusterIdFile(settings.origin().into()),
        None => args.record.clone().map_or_else(|| ClusterIdFile::beside(settings.origin()), ClusterIdFile),
    };
    let _lock = DirectoryLock::wait(&record.0.with_file_name("."))?;
    let identity = identity(globals, &settings);
    if identity == Identity::None && settings.tls_mode() != TlsMode::Off {
        return Err(Failure::usage(format!("{} has TLS, so this command needs an identity", settings.origin()))
            .hint("name owner.pem from `drachma access cert create` with --identity"));
    }
    let tls = tls::directory(&settings, &data_dir(globals, &settings));
    let copy = ClusterIdFile(tls.path().join(format!("{}.id", settings.name())));
    let mut recorded = if settings.known_id().is_some() { settings.known_id() } else { record.read(&settings)? };
    let mut source = record.0.clone();
    // Fall back to the copy, except for a restore: that creates no empty ledger, and may be tried several times with
    // the same certificates.
    if recorded.is_none() && !settings.is_restored() && copy.0.exists() {
        recorded = copy.read(&settings)?;
        source.clone_from(&copy.0);
    }

    let mut driver = InitDriver {
        addresses: if globals.endpoints.is_empty() { settings.endpoints() } else { globals.endpoints.clone() },
        credentials: identity.file().map(|file| Credentials::load(&file)).transpose()?,
        identity,
        tls,
        recorded,
        source,
        id_file: record,
        copy,
        settings,
        started_at: Instant::now(),
        timeout: globals.timeout.unwrap_or(READY_TIMEOUT),
        has_created: false,
    };
    let id = block_on(async {
        let id = driver.create(args.replace).await?;
        driver.wait_for_groups(id).await?;
        Ok(id)
    })?;
    let state = if driver.has_created { "created" } else { "exists" };
    let row = vec![Cell::text(id), Cell::text(state), Cell::text(driver.id_file.0.display())];
    output::print(globals.output, &["cluster", "state", "record"], &[row])?;
    Ok(Exit::Done)
}

/// Fails if a group refuses writes for lack of a date, and warns of other wrong clocks.
async fn check_clocks(client: &Client, groups: &[GroupId]) -> Result<(), Failure> {
    let survey = ClockSurvey::take(client, groups, RESPONSE_TIMEOUT).await;
    for line in &survey.wrong {
        output::remark(format!("warning: {line}; synchronise the clocks with NTP"));
    }
    if !survey.leaderless.is_empty() {
        let groups = output::list(&survey.leaderless);
        output::remark(format!(
            "warning: no leader has confirmed the clocks of {groups}; see `drachma cluster health`"
        ));
    }
    if survey.without_date.is_empty() {
        return Ok(());
    }
    let lines = survey.without_date.join("\n  ");
    Err(Failure::unavailable(format!("cluster {} exists, but has no date yet:\n  {lines}", client.cluster()))
        .hint("synchronise the clocks with NTP, and repeat this command"))
}

/// The open groups of the configuration, by whether they have had their first election.
struct InitialGroups {
    client: Client,
    started: Vec<GroupId>,
    unstarted: Vec<GroupId>,
}

/// Drives the `Init` state machine: calls the founders, and writes the files with the cluster's id.
struct InitDriver {
    settings: Settings,
    addresses: Vec<String>,
    identity: Identity,
    credentials: Option<Credentials>,
    tls: Directory,
    id_file: ClusterIdFile,
    /// A second record among the certificates, which an admin keeps when the configuration is checked out anew.
    copy: ClusterIdFile,
    recorded: Option<ClusterId>,
    /// The file that has `recorded`.
    source: PathBuf,
    started_at: Instant,
    timeout: Duration,
    has_created: bool,
}

impl InitDriver {
    async fn create(&mut self, replaces: Option<ClusterId>) -> Result<ClusterId, Failure> {
        // A cluster that exists needs no users from this machine.
        let users = tls::initial_users(&self.settings, &self.tls);
        let init = init_for(&self.settings, users.clone().unwrap_or_default());
        let mut init = init.with_record(self.recorded, replaces);
        let mut has_remarked = false;
        loop {
            let (answers, errors) = self.poll_founders().await?;
            let orders = match init.step(answers) {
                InitStep::Done(id) => return Ok(id),
                InitStep::Refuse(refusal) => return Err(self.refused(refusal)),
                InitStep::Wait(nodes) => {
                    let nodes = output::list(&nodes);
                    if !self.has_created && !std::mem::replace(&mut has_remarked, true) {
                        output::remark(format!("Waiting for {nodes}"));
                    }
                    self.pause_or_fail(
                        Failure::unavailable(format!("no response from {nodes}{errors}")).hint(REPEAT_HINT),
                    )
                    .await?;
                    continue;
                }
                _ if self.started_at.elapsed() >= self.timeout => {
                    return Err(
                        Failure::unavailable("the nodes have not finished in time; see their logs").hint(REPEAT_HINT)
                    );
                }
                InitStep::Send(orders) => orders,
                InitStep::Create(spec, orders) => {
                    // Record the id before any node is formatted, so that no cluster exists without its record.
                    self.write_record(spec.cluster)?;
                    if let Some(users) = &spec.users {
                        self.tls.save_first_list(users);
                        crate::cli::users::warn_of_inherited_users(&self.settings, &self.tls);
                    }
                    self.has_created = true;
                    orders
                }
            };
            // A new cluster does need its users, so fail before any node is bound to a cluster without them.
            if orders.iter().any(|order| order.bind.is_some()) {
                users.clone()?;
            }
            if !orders.is_empty() {
                call_all(&self.addresses, self.credentials.as_ref(), &orders).await;
            }
        }
    }

    /// The founders' answers, and a line for each address without one.
    async fn poll_founders(&self) -> Result<(BTreeMap<NodeId, FounderState>, String), Failure> {
        let mut answers = BTreeMap::new();
        let mut errors = String::new();
        let mut refusal = None;
        let results = call_all(&self.addresses, self.credentials.as_ref(), &[]).await;
        for (address, result) in self.addresses.iter().zip(results) {
            match result {
                Ok((node, answer)) => {
                    if answers.insert(node, answer).is_some() {
                        return Err(Failure::usage(format!(
                            "{node} responds both at {address} and at another address"
                        )));
                    }
                }
                Err(CallError::Unreachable(reason)) => errors += &format!("\n  {address}: {reason}"),
                Err(CallError::Refused(reason)) => refusal = Some(Failure::usage(format!("{address}: {reason}"))),
            }
        }
        let is_member = |node: &NodeId| matches!(answers.get(node), Some(FounderState::Member(_)));
        if self.settings.nodes().iter().any(|founder| is_member(&founder.id)) {
            // Refusals do not matter then: a node that has lost its disk may have lost its access.toml, too.
            return Ok((answers, errors));
        }
        if let Some(node) = answers.keys().find(|node| is_member(node)) {
            return Err(Failure::failed(format!("{node} belongs to a cluster, but no node of the configuration does"))
                .hint("mount the volumes of those nodes, and start them"));
        }
        refusal.map_or(Ok((answers, errors)), Err)
    }

    async fn wait_for_groups(&mut self, id: ClusterId) -> Result<(), Failure> {
        loop {
            let failure = match self.initial_groups(id).await {
                Ok(groups) if groups.unstarted.is_empty() => {
                    return check_clocks(&groups.client, &groups.started).await;
                }
                Ok(groups) => {
                    let groups = output::list(&groups.unstarted);
                    Failure::unavailable(format!(
                        "cluster {id} exists, but the first election of {groups} needs a majority of the voters"
                    ))
                    .hint(format!(
                        "{REPEAT_HINT}. If one was emptied since, it has no vote: mount its old volume. If a majority is lost, \
                         only --replace {id} on emptied nodes helps, which loses all payments that other groups have taken"
                    ))
                }
                Err(failure) if failure.exit == Exit::Unavailable => failure,
                Err(failure) => return Err(failure),
            };
            self.pause_or_fail(failure).await?;
        }
    }

    /// Also records the cluster's id, once the cluster has turned out to be that of the configuration.
    async fn initial_groups(&mut self, id: ClusterId) -> Result<InitialGroups, Failure> {
        let settings = self.settings.clone().with_id(id);
        let connected = connect(&settings, self.addresses.clone(), self.identity.clone(), Some(RESPONSE_TIMEOUT)).await;
        let client = connected.map_err(|error| match error {
            drachma_client::ClientError::Unreachable(_) | drachma_client::ClientError::Waiting(_) => {
                Failure::unavailable(error).hint(REPEAT_HINT)
            }
            _ => Failure::usage(error),
        })?;
        crate::cli::rights::require_operator_of(&client, RESPONSE_TIMEOUT).await?;
        let survey = ClusterSurvey::take(&client, RESPONSE_TIMEOUT).await?;
        let settings = survey.settings(Some(settings), &client)?;
        self.write_record(id)?;
        let mut groups = InitialGroups { client, started: Vec::new(), unstarted: Vec::new() };
        for fact in survey.map.open_groups().filter(|fact| settings.initial_map().group(fact.group).is_some()) {
            let list = if fact.may_bootstrap() { &mut groups.unstarted } else { &mut groups.started };
            list.push(fact.group);
        }
        Ok(groups)
    }

    fn write_record(&mut self, id: ClusterId) -> Result<(), Failure> {
        if self.recorded != Some(id) || self.source != self.id_file.0 {
            let advice = "name a writable file outside the nodes' volumes with --record";
            self.id_file.write(id).map_err(|error| Failure::usage(error).hint(advice))?;
            self.recorded = Some(id);
            self.source.clone_from(&self.id_file.0);
        }
        // The directory may be read-only, and is missing without TLS.
        let _ = self.copy.write(id);
        Ok(())
    }

    /// Returns `failure` if the time is up.
    async fn pause_or_fail(&self, failure: Failure) -> Result<(), Failure> {
        sleep(POLL_INTERVAL).await;
        if self.started_at.elapsed() < self.timeout { Ok(()) } else { Err(failure) }
    }

    fn refused(&self, refusal: InitRefusal) -> Failure {
        let refusal = match (refusal, self.settings.known_id()) {
            // Nodes with this configuration include its id in their shape, the summary of the configuration that all
            // founders must share.
            (InitRefusal::OtherShape(..), Some(id)) => InitRefusal::Recorded(id),
            (InitRefusal::OtherShape(node, shape), None) => match shape.split_once(CONFIGURED_ID) {
                Some((_, id)) => {
                    return Failure::failed(format!("{node} is configured for cluster {}, but has no data", id.trim()))
                        .hint("mount the nodes' volumes. If the data is lost, see docs/operations/backup.md#restore-a-backup");
                }
                None => InitRefusal::OtherShape(node, shape),
            },
            (refusal, _) => refusal,
        };
        let reason = explain(&refusal, &self.settings, &self.source);
        match refusal {
            InitRefusal::Recorded(id) if self.settings.is_restored() && self.settings.known_id().is_none() => {
                Failure::failed(reason).hint(format!(
                    "mount the nodes' volumes. To give up that cluster with all its payments since the restore, add \
                     --replace {id}"
                ))
            }
            InitRefusal::Recorded(id) => {
                let how = if self.id_file.0 == Path::new(self.settings.origin()) {
                    "remove `id` from the configuration".to_owned()
                } else {
                    format!("add --replace {id}")
                };
                Failure::failed(reason).hint(format!(
                    "mount the nodes' volumes. If the data is lost, see docs/operations/backup.md#restore-a-backup. Only for a new, empty \
                     ledger, {how}"
                ))
            }
            InitRefusal::OtherShape(..) => Failure::usage(reason).hint("restart all nodes with the same configuration"),
            InitRefusal::NotRestored(_) | InitRefusal::OtherRestore(..) | InitRefusal::UnequalRestores(..) => {
                Failure::usage(reason).hint(restore_advice(&refusal).unwrap_or_default())
            }
            InitRefusal::NotEmpty(..) | InitRefusal::OtherCluster { .. } => {
                Failure::failed(reason).hint("check the addresses in the configuration, and which volumes are mounted")
            }
        }
    }
}
