//! `drachma up`: runs every node of the configuration as a process on this machine.

use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use drachma_actors::bootstrap::InitRefusal;
use drachma_admin::count;
use drachma_client::{Client, Status, new_id};
use drachma_config::address::split;
use drachma_config::{Settings, TlsMode};
use drachma_node::signals::StopSignals;
use drachma_node::storage;
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{LedgerDefinition, Transaction};

use crate::cli::confirm::confirm;
use crate::cli::context::{print_config_warnings, written_settings};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell, Format};
use crate::cli::startup::{READY_TIMEOUT, bring_up};
use crate::cli::{block_on, data_dir, settings, users};
use crate::local::bootstrap::{ClusterIdFile, explain, restore_advice};
use crate::local::{ConfigOverrides, DirectoryLock, LocalCluster, LocalOptions, data, http_port, ports};

/// `drachma up`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpArgs {
    /// Return when the nodes are ready, and leave them running
    #[arg(long)]
    pub detach: bool,
    /// Run all groups on one node, for development and tests
    #[arg(long, conflicts_with = "join")]
    pub single: bool,
    /// The port of the HTTP API and the console; all other ports move with it, so n1 gets the next one. 0 picks free
    /// ports [default: from the configuration; 7100 in the sample]
    #[arg(long, conflicts_with = "join")]
    pub port: Option<u16>,
    /// Delete all existing data first, and forget an earlier --single or --port; asks for confirmation
    #[arg(long)]
    pub fresh: bool,
    /// Delete without asking; required without a terminal
    #[arg(long, requires = "fresh")]
    pub yes: bool,
    /// Add these new nodes to the running cluster, such as `n10 n11 n12`, and leave them running
    #[arg(long, value_name = "NODE", num_args = 1.., value_delimiter = ',', conflicts_with = "fresh")]
    pub join: Vec<NodeId>,
    /// The zone of the new nodes [default: from the configuration]
    #[arg(long, value_name = "NAME", value_parser = drachma_config::zone, requires = "join")]
    pub zone: Option<String>,
}

/// Starts the cluster; runs until interrupted, unless detached.
///
/// # Errors
/// Exit status 2 if the data or a node prevents the start, 3 if a group elects no leader.
pub(crate) fn up(args: UpArgs, globals: &Globals) -> Outcome {
    if !args.join.is_empty() {
        let settings = settings(globals)?;
        let data = data_dir(globals, &settings);
        let _lock = DirectoryLock::wait(&data)?;
        return join(LocalCluster::attach(settings, data)?, &args, globals);
    }

    let configured = written_settings(globals)?;
    let data = data_dir(globals, &configured);
    let lock = DirectoryLock::create(&data)?;
    let overrides = config_overrides(&configured, &data, &args)?;
    let settings = overrides.apply(configured.clone()).inspect(print_config_warnings)?;
    // With --port the user expects HTTP at that port. Otherwise the cluster can do without.
    let needs_http = overrides.port.is_some();
    let mut cluster =
        LocalCluster::create(settings, data, LocalOptions::detached())?.with_identity(globals.identity.clone());
    check_ports_free(cluster.settings(), needs_http)?;
    let old = prepare(&mut cluster, &args)?;
    overrides.save(&configured, cluster.data())?;
    if args.port.is_some() {
        cluster.move_joined()?;
    }

    if !matches!(old, OldData::Kept) {
        for warning in cluster.settings().missing_read_only() {
            output::remark(format!("warning: {warning}"));
        }
        users::warn_of_inherited_users(cluster.settings(), &cluster.tls());
    }
    if let Some(warning) = cluster.settings().unused_http(true) {
        output::remark(format!("warning: {warning}"));
    }
    if cluster.settings().tls_mode() != TlsMode::Off
        && let Err(error) = cluster.enable_http()
    {
        output::remark(format!("warning: the HTTP API and the console are off: {error}"));
    }
    if !matches!(old, OldData::Kept) {
        // Bootstrap after enabling HTTP, because the initial access list must include its token.
        cluster.initialize()?;
    }

    block_on(async {
        let mut stop = StopSignals::new()?;
        let began = Instant::now();
        let started = tokio::select! {
            started = bring_up(&mut cluster, globals.timeout.unwrap_or(READY_TIMEOUT)) => started.map(|()| true),
            () = stop.wait() => Ok(false),
        };
        match started {
            Ok(true) => {}
            Ok(false) => {
                cluster.stop_all()?;
                return Ok(Exit::Interrupted);
            }
            Err(failure) => {
                cluster.stop_all()?;
                return Err(failure);
            }
        }

        if let Err(failure) = users::ensure_owner_token(&cluster).await {
            output::remark(format!("warning: cannot create a token for the owner: {}", failure.message));
        }
        let took = began.elapsed();
        let has_demo = define_demo(&cluster).await;
        announce(&cluster, globals, old, has_demo, took, args.detach)?;
        if args.detach {
            return Ok(Exit::Done);
        }

        // In the foreground, let other commands control the nodes until a signal arrives.
        drop(lock);
        stop.wait().await;
        let _lock = DirectoryLock::wait(cluster.data())?;
        cluster.stop_all()?;
        Ok(Exit::Interrupted)
    })
}

/// Starts further nodes on this machine, which join the running cluster.
fn join(mut cluster: LocalCluster, args: &UpArgs, globals: &Globals) -> Outcome {
    let nodes = &args.join;
    let zone = args.zone.as_deref();
    block_on(async { Ok(cluster.add_nodes(zone, nodes, globals.timeout.unwrap_or(READY_TIMEOUT)).await?) })?;
    let row = |node: &NodeId| {
        vec![Cell::text(node), Cell::maybe(cluster.settings().node_address(*node)), Cell::text("joined")]
    };
    output::print(globals.output, &["node", "address", "state"], &nodes.iter().map(row).collect::<Vec<_>>())?;
    Ok(Exit::Done)
}

/// The options of this start, together with those that the data directory keeps.
fn config_overrides(configured: &Settings, data: &Path, args: &UpArgs) -> Result<ConfigOverrides, Failure> {
    let kept = if args.fresh { ConfigOverrides::default() } else { ConfigOverrides::load(configured, data)? };
    // A host of a larger cluster has only one directory, so the map in it decides.
    let has_several = || -> Result<bool, Failure> {
        Ok(!data::inspect(configured, data)?.non_empty.is_empty()
            && data::settings_from_all(configured, data)?.nodes().len() > 1)
    };
    if args.single && !args.fresh && !kept.single && has_several()? {
        return Err(Failure::usage(format!(
            "{} has a cluster of several nodes, so --single cannot apply",
            data.display()
        ))
        .hint("start it without --single; or add --fresh to delete it, or --data DIR to keep both"));
    }
    let overrides = ConfigOverrides { single: args.single || kept.single, port: args.port.or(kept.port) };
    if overrides.port != Some(0) {
        return Ok(overrides);
    }

    // `--port 0`: search for a base port at which all the cluster's ports are free.
    let unmoved = ConfigOverrides { port: None, ..overrides }.apply(configured.clone())?;
    let needed = |port| {
        let all = listeners(&unmoved.clone().at_port(port).ok()?, true).ok()?;
        Some(all.iter().map(|(address, _)| split(address)).map(|(_, port)| port).collect())
    };
    let port = ports::find(crate::id::random()? as u64, needed);
    Ok(ConfigOverrides {
        port: Some(port.ok_or_else(|| Failure::usage("found no free ports; name one with --port"))?),
        ..overrides
    })
}

/// The addresses on which the nodes listen, each with what fails if it is taken, such as `n1 cannot listen`.
/// `with_http` adds the default HTTP ports of nodes that have none configured.
fn listeners(settings: &Settings, with_http: bool) -> Result<Vec<(String, String)>, Failure> {
    let mut all = Vec::new();
    for node in settings.nodes() {
        let id = node.id;
        let mut http = settings.http_address(node.id);
        if http.is_none() && with_http && settings.tls_mode() != TlsMode::Off {
            let too_low =
                || Failure::usage(format!("{id} would have no HTTP port, because these count down from --port"));
            http = Some(format!("127.0.0.1:{}", http_port(settings, id).ok_or_else(too_low)?));
        }
        let own = [
            (Some(node.address.clone()), "listen"),
            (http, "serve HTTP"),
            (settings.metrics_address(id), "serve metrics"),
        ];
        all.extend(own.into_iter().filter_map(|(address, verb)| Some((address?, format!("{id} cannot {verb}")))));
    }
    Ok(all)
}

/// Usually nodes cannot start because another cluster, started in a different directory, uses the same ports.
fn check_ports_free(settings: &Settings, with_http: bool) -> Result<(), Failure> {
    let taken = |address: &str| TcpListener::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
    let Some((address, consequence)) = listeners(settings, with_http)?.into_iter().find(|(address, _)| taken(address))
    else {
        return Ok(());
    };
    Err(Failure::usage(format!("{address} is in use, so {consequence} on it")).hint(
        "if another cluster uses it, run `drachma down` in the directory where it was started; otherwise choose other \
         ports with --port, where 0 picks free ones",
    ))
}

/// Checks the directories, and empties them for --fresh. Unless their data is kept, a cluster must be created next.
fn prepare(cluster: &mut LocalCluster, args: &UpArgs) -> Result<OldData, Failure> {
    let is_restored = cluster.settings().is_restored();
    if args.fresh && is_restored {
        return Err(Failure::usage(format!("{} has [restore], so --fresh cannot apply", cluster.settings().origin()))
            .hint("restore into an empty directory; for an empty ledger, use a configuration without [restore]"));
    }
    let mut found = data::inspect(cluster.settings(), cluster.data())?;
    let new_cluster = if is_restored { OldData::Restored } else { OldData::None };
    // An interrupted creation continues, although some directories may already be formatted.
    if !args.fresh && cluster.is_half_created() {
        return Ok(new_cluster);
    }
    if args.fresh {
        // A restore may have taken hours, so deleting one needs the same confirmation.
        let has_restore =
            |node: &NodeId| matches!(storage::restored(&data::directory(cluster.data(), *node), *node), Ok(Some(_)));
        found.non_empty.extend(found.empty.iter().copied().filter(has_restore));
    }
    if found.non_empty.is_empty() {
        if !args.fresh {
            refuse_if_recorded(cluster)?;
            check_restores(cluster)?;
        }
        if !is_restored {
            cluster.erase()?;
        }
        return Ok(new_cluster);
    }
    if args.fresh {
        if !args.yes {
            confirm(&format!(
                "this deletes the data of {} in {}",
                output::list(&found.non_empty),
                cluster.data().display()
            ))?;
        }
        cluster.erase()?;
        return Ok(OldData::Deleted);
    }
    for node in &found.non_empty {
        storage::refuse_collected(&data::directory(cluster.data(), *node)).map_err(Failure::usage)?;
    }
    cluster.adopt_stored_settings()?;
    print_config_warnings(cluster.settings());
    // New nodes in the configuration do not belong to the cluster, so they have not lost anything.
    let mut found = data::inspect(cluster.settings(), cluster.data())?;
    found.empty.retain(|node| data::is_local(cluster.settings(), cluster.data(), *node));
    if !found.empty.is_empty() {
        return Err(missing_disks(cluster.data(), &found, is_restored));
    }
    Ok(OldData::Kept)
}

/// Fails unless the directories have exactly the restore that the configuration names, or none if it names none.
fn check_restores(cluster: &LocalCluster) -> Result<(), Failure> {
    let settings = cluster.settings();
    if let Some(refusal) = cluster.refusal()?
        && let Some(advice) = restore_advice(&refusal)
    {
        return Err(Failure::usage(explain(&refusal, settings, &cluster.id_file().0)).hint(advice));
    }
    let unfinished = cluster.data().join(storage::RestoreDirectory::NAME);
    if !settings.is_restored() && !data::is_empty(&unfinished)? {
        return Err(Failure::usage(format!("{} has a standby or an unfinished restore", unfinished.display())).hint(
            "to finish it, see docs/operations/backup.md#restore-a-backup; for an empty ledger, use --data DIR",
        ));
    }
    Ok(())
}

/// Fails if a cluster's id is recorded here although no node has data. Volumes that are not mounted must not lead to a
/// new, empty ledger.
fn refuse_if_recorded(cluster: &LocalCluster) -> Result<(), Failure> {
    let settings = cluster.settings();
    let mut recorded = settings.known_id().map(|id| (id, settings.origin().into()));
    for record in [cluster.id_file(), ClusterIdFile::beside(settings.origin())] {
        recorded = recorded.or(record.read(settings)?.map(|id| (id, record.0)));
    }
    let Some((id, file)) = recorded else { return Ok(()) };
    let otherwise = if settings.is_restored() {
        "To give up that cluster with all its payments since the restore, delete that record"
    } else {
        "Only for a new, empty ledger, use `drachma up --fresh`"
    };
    Err(Failure::usage(explain(&InitRefusal::Recorded(id), settings, &file))
        .hint(format!("mount the nodes' volumes in {}. {otherwise}", cluster.data().display())))
}

/// The failure if only some nodes have data. The others are not formatted, because a node that has lost its disk must
/// not vote as if it had promised nothing.
fn missing_disks(root: &Path, found: &data::Inventory, is_restored: bool) -> Failure {
    let fresh = if is_restored { "" } else { ". To delete everything and start over, use `drachma up --fresh`" };
    Failure::usage(format!(
        "{}: found data of {}, but none of {}; a disk was lost, or is not mounted",
        root.display(),
        output::list(&found.non_empty),
        output::list(&found.empty)
    ))
    .hint(format!(
        "mount the missing disk, but never restore an old copy of it. If it is lost for good, follow \
         docs/operations/recover.md#replace-a-disk; if a group has lost its majority, docs/operations/recover.md{fresh}"
    ))
}

/// Names the sample's ledger `demo`, so that the first payment over HTTP is one request. Returns whether that payment
/// can commit. Other clusters are left alone, because a ledger's name can never change.
async fn define_demo(cluster: &LocalCluster) -> bool {
    let settings = cluster.settings();
    let has_accounts = settings.accounts() > 0;
    // A restored cluster has the ledgers of its backup.
    let is_sample = settings.name() == "sample" && !settings.is_restored();
    if !is_sample || !has_accounts {
        return false;
    }
    let Ok(name) = "demo".parse() else { return false };
    let Ok(client) = Client::connect(cluster.client_options(Some(READY_TIMEOUT))).await else { return false };
    // The user has not chosen a time zone, so that stays open.
    let definition = Transaction::define(new_id(), LedgerDefinition { name, number: 1, scale: 0 });
    client.transact(&definition, None).await.status == Status::Committed
}

/// The console's address, and a request to try; nothing without HTTP. `console` is the command that opens it.
fn first_steps(cluster: &LocalCluster, has_demo: bool, console: &str) -> Option<String> {
    let url = cluster.http_urls().into_iter().next()?;
    let file = cluster.tls().owner_token();
    let here = std::env::current_dir().and_then(|here| here.canonicalize()).unwrap_or_default();
    let file = file.strip_prefix(here).unwrap_or(&file).display().to_string();
    let quoted = crate::cli::text::quoted(&file);
    let token = format!("-H \"Authorization: Bearer $(cat {quoted})\"");
    let request = if has_demo {
        format!(
            "A first payment:\n  curl {url}/v1/transactions {token} \\\n    -H 'Idempotency-Key: first' -H 'Content-Type: \
             application/json' \\\n    -d '{},\n         {}'",
            r#"{"create":[{"ledger":"demo","name":"bank","rule":"none"},{"ledger":"demo","name":"alice"}]"#,
            r#""transfers":[{"ledger":"demo","from":"bank","to":"alice","amount":"5"}]}"#
        )
    } else {
        format!("A first request:\n  curl {url}/v1/whoami {token}")
    };
    Some(format!("HTTP API and console: {url} (sign in with the token in {file}, or run {console})\n{request}"))
}

/// What became of the data that was there before the start.
#[derive(Clone, Copy, Debug)]
enum OldData {
    None,
    Deleted,
    Restored,
    Kept,
}

impl OldData {
    fn state(self) -> &'static str {
        match self {
            OldData::None => "new cluster",
            OldData::Deleted => "new cluster; deleted the old data",
            OldData::Restored => "restored cluster",
            OldData::Kept => "existing cluster",
        }
    }

    fn describe(self, data: &Path) -> String {
        let data = data.display();
        match self {
            OldData::None => format!("Created a new cluster in {data}"),
            OldData::Deleted => format!("Deleted the previous cluster's data in {data}, and created a new cluster"),
            OldData::Restored => format!("Created a new cluster from the restored data in {data}"),
            OldData::Kept => format!("Restarted the cluster in {data}"),
        }
    }
}

fn announce(
    cluster: &LocalCluster,
    globals: &Globals,
    old: OldData,
    has_demo: bool,
    took: Duration,
    detached: bool,
) -> Result<(), Failure> {
    let settings = cluster.settings();
    let format = globals.output;
    if format == Format::Json {
        let headers = ["kind", "nodes", "groups", "data", "state", "ready_ms", "http", "token_file"];
        let row = vec![
            Cell::text("up"),
            Cell::number(settings.nodes().len()),
            Cell::number(settings.groups().len()),
            Cell::text(cluster.data().display()),
            Cell::text(old.state()),
            Cell::number(took.as_millis() as u64),
            Cell::list(cluster.http_urls()),
            Cell::maybe(cluster.http_urls().first().map(|_| cluster.tls().owner_token().display().to_string())),
        ];
        output::print(format, &headers, &[row])?;
        return Ok(());
    }
    let nodes = count(settings.nodes().len(), "node");
    let groups = count(settings.groups().len(), "group");
    if !matches!(old, OldData::Kept) {
        for warning in settings.layout_warnings() {
            output::remark(format!("warning: {}: {warning}", settings.origin()));
        }
    }
    output::line(old.describe(cluster.data()))?;
    output::line(format!("up: {nodes}, {groups}, every group has a leader ({} ms)", took.as_millis()))?;
    if let Some(first) = settings.nodes().first() {
        output::line(format!("Endpoint: {} ({}; for --endpoints and the Rust client)", first.address, first.id))?;
    }
    let [config, data] = [("config", &globals.config), ("data", &globals.data)]
        .map(|(name, path)| path.as_ref().map(|path| format!(" --{name} {}", path.display())).unwrap_or_default());
    if let Some(steps) = first_steps(cluster, has_demo, &format!("`drachma console{config}{data}`")) {
        output::line(steps)?;
    } else if settings.tls_mode() == TlsMode::Off {
        output::line("No HTTP API, console or users: these need [tls] in the configuration")?;
    }
    let location = if data.is_empty() { config } else { data };
    let how = if detached { format!("`drachma down{location}`") } else { "Ctrl-C".to_owned() };
    output::line(format!("{how} stops the nodes"))?;
    Ok(())
}
