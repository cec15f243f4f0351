//! `drachma backup recover collect`: marks the directories of stopped nodes, and writes a *salvage file* for each,
//! which holds all that can be recovered from the node's replicas.
//!
//! A marked directory refuses to start. Otherwise the old cluster could acknowledge payments that the new one lacks.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use drachma_client::{Client, Identity, Options};
use drachma_config::LogSettings;
use drachma_ledger::recover::{KnownLogMarks, LostRows, Salvage, SalvagedState};
use drachma_node::storage::{self, StorageError, SurvivingDirectory};
use drachma_protocol::ids::{ClusterId, NodeId};
use drachma_protocol::time::Date;

use super::file::{self, CollectedNode, NodeMetadata, NodeUsers, SalvageFile};
use super::report::format_timestamp;
use super::{begin_file, commit_rename, lock_directory, path_error, tls_directories, unfinished_path};
use crate::cli::exit::Failure;
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell, Format};
use crate::cli::version::supported_format;
use crate::cli::watch::StatusLine;
use crate::cli::{block_on, confirm, logging};
use crate::local::data;

/// How long a listener has to identify itself as a node of the old cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Locks the data directories that `--data` names. They belong to different nodes of one cluster, and there is at least
/// one.
pub(super) fn lock_survivors(paths: &[PathBuf]) -> Result<Vec<SurvivingDirectory>, Failure> {
    let mut survivors: Vec<SurvivingDirectory> = Vec::new();
    for path in paths {
        for directory in directories(path)? {
            let new = SurvivingDirectory::open(&directory, supported_format()).map_err(unusable)?;
            let cluster = new.identity.cluster;
            let node = new.identity.node;
            if let Some(old) =
                survivors.iter().find(|other| other.identity.cluster != cluster || other.identity.node == node)
            {
                let relation = if old.identity.cluster == cluster { "the same node" } else { "different clusters" };
                let old = old.path.display();
                let new = new.path.display();
                return Err(Failure::usage(format!("{old} and {new} belong to {relation}; leave one out")));
            }
            survivors.push(new);
        }
    }
    Ok(survivors)
}

/// A data directory itself, or those that it contains.
fn directories(place: &Path) -> Result<Vec<PathBuf>, Failure> {
    if storage::identity(place).map_err(unusable)?.is_some() {
        return Ok(vec![place.to_owned()]);
    }
    let mut found = Vec::new();
    for node in data::nodes_with_suffix(place, "") {
        let directory = data::directory(place, node);
        if !data::is_empty(&directory)? {
            found.push(directory);
        }
    }
    if found.is_empty() {
        std::fs::metadata(place).map_err(path_error(place))?;
        return Err(Failure::usage(format!("{} is not a data directory, and contains none", place.display())));
    }
    Ok(found)
}

fn unusable(error: StorageError) -> Failure {
    Failure::usage(&error).hint(match error {
        StorageError::InUse { .. } => "stop all nodes of the cluster first, also the healthy ones",
        StorageError::EarlierVersion { .. } => {
            "if that cluster has lost its majority, run `drachma backup recover` with its own version first"
        }
        _ => "that advice needs a majority, so do not discard anything. For a recovery, repair this directory, or name only the other \
              ones with --data; it then counts as lost",
    })
}

/// The nodes of a cluster whose addresses accept connections. That is only a hint: another program may have taken a
/// port.
fn listening_nodes(survivor: &SurvivingDirectory) -> Vec<NodeId> {
    let listens = |address: &str| {
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        resolved.any(|socket| TcpStream::connect_timeout(&socket, PROBE_TIMEOUT).is_ok())
    };
    std::thread::scope(|scope| {
        let nodes = survivor.map.present_nodes();
        let probes: Vec<_> =
            nodes.map(|fact| scope.spawn(move || listens(&fact.address).then_some(fact.node))).collect();
        probes.into_iter().filter_map(|thread| thread.join().ok().flatten()).collect()
    })
}

/// Whether a node of this cluster responds at one of the addresses.
fn responds(cluster: ClusterId, endpoints: Vec<String>, identity: Identity) -> Result<bool, Failure> {
    let options = Options { endpoints, cluster: Some(cluster), deadline: Some(PROBE_TIMEOUT), identity, token: None };
    block_on(async { Ok(Client::connect(options).await.is_ok()) })
}

/// Refuses while a node of the survivors' cluster responds, and warns of listeners that it cannot identify.
fn check_stopped(survivors: &[SurvivingDirectory], globals: &Globals) -> Result<(), Failure> {
    let Some(survivor) = survivors.first() else { return Ok(()) };
    let listening = listening_nodes(survivor);
    if listening.is_empty() {
        return Ok(());
    }
    let facts = survivor.map.present_nodes().filter(|fact| listening.contains(&fact.node));
    let endpoints: Vec<String> = facts.map(|fact| fact.address.clone()).collect();
    let nodes = output::list(&listening);
    let owners = tls_directories(survivors, globals).into_iter().map(|directory| directory.owner());
    let files = globals.identity.iter().cloned().chain(owners.filter(|file| file.exists()));
    for identity in files.map(Identity::File).chain([Identity::None]) {
        if responds(survivor.identity.cluster, endpoints.clone(), identity)? {
            return Err(Failure::usage(format!("the old cluster is still running; check {nodes}"))
                .hint("stop all nodes first, or the new cluster will lack the payments that they acknowledge"));
        }
    }
    output::remark(format!(
        "warning: STILL RUNNING: something listens at the addresses of {nodes}. Stop all nodes: the new cluster lacks \
         whatever they acknowledge from now on. With TLS, pass --identity to check whether it is the old cluster"
    ));
    Ok(())
}

/// Lists the replicas, asks for confirmation, and writes their salvage files into `out`.
pub(super) fn collect(
    survivors: Vec<SurvivingDirectory>,
    out: &Path,
    yes: bool,
    globals: &Globals,
) -> Result<(), Failure> {
    let format = globals.output;
    let rows = survivors.iter().flat_map(|survivor| {
        survivor.replicas.iter().map(|replica| {
            let doubt = replica.maybe_truncated.then_some("log tail may be lost");
            let remark = replica.incarnation.is_witness().then_some("witness").into_iter().chain(doubt);
            let place = [Cell::text(survivor.path.display()), Cell::text(replica.node), Cell::text(replica.group)];
            let log = [Cell::number(replica.length), Cell::number(replica.chosen), Cell::list(remark)];
            place.into_iter().chain(log).collect::<Vec<_>>()
        })
    });
    output::print(format, &["directory", "node", "group", "length", "chosen", "remark"], &rows.collect::<Vec<_>>())?;

    let target = |node| file::path(out, node);
    for collected in &survivors {
        // A damaged file is replaced, but not the only copy of another cluster's data.
        let old = SalvageFile::open(&target(collected.identity.node));
        if old.is_ok_and(|(old, _)| {
            old.salvages.iter().any(|stored| stored.salvage.cluster != collected.identity.cluster)
        }) {
            return Err(Failure::usage(format!(
                "{} has files of another cluster; choose another directory",
                out.display()
            )));
        }
    }

    let nodes = output::list(survivors.iter().map(|survivor| survivor.identity.node));
    check_stopped(&survivors, globals)?;
    if !yes {
        confirm::confirm(&format!(
            "this saves the data of {nodes} in {}; these nodes then refuse to start",
            out.display()
        ))?;
    }

    let _lock = lock_directory(out)?;
    // A disk error other than corruption ends the process, and is reported only in the log.
    logging::start_logging(&LogSettings { level: "error".to_owned(), json: format == Format::Json })?;
    // Mark all nodes before saving any, so that none can start again after an interruption and outdate its file.
    survivors.iter().try_for_each(SurvivingDirectory::mark_collected).map_err(Failure::usage)?;
    for survivor in survivors {
        let path = target(survivor.identity.node);
        save(survivor, &path)?;
        output::remark(format!("Wrote {}", path.display()));
    }
    Ok(())
}

/// Reports what could not be salvaged from a replica.
fn report_losses(contents: &SalvagedState, name: &str) {
    /// The most ranges of rows that the terminal gets. The report of the merge has all.
    const RANGES: usize = 20;
    if let Some(slot) = contents.stopped {
        let reason = if contents.is_at_hole { "is damaged, or needs a damaged row" } else { "cannot be applied" };
        output::remark(format!("The entry at slot {slot} of {name} {reason}; saved all before its failing step"));
    }
    for LostRows { what, count, from, to } in contents.lost.iter().take(RANGES) {
        output::remark(format!(
            "{name} has lost {count} rows of {what}, from {} to {}",
            format_timestamp(*from),
            format_timestamp(*to)
        ));
    }
    if contents.lost.len() > RANGES {
        output::remark(format!("{name} has lost {} more ranges of rows", contents.lost.len() - RANGES));
    }
}

/// Replays each replica of a node, and writes the results into one salvage file.
fn save(mut survivor: SurvivingDirectory, path: &Path) -> Result<(), Failure> {
    let mut file = SalvageFile::new(begin_file(path)?, &unfinished_path(path));
    let mut warnings = Vec::new();
    for replica in std::mem::take(&mut survivor.replicas) {
        let mut bar = StatusLine::new(1);
        let name = format!("{} on {}", replica.group, replica.node);
        let mut blocks = 0;
        let replayed = (!replica.incarnation.is_witness())
            .then(|| survivor.replay(&replica, |done| bar.advance(done, || format!("replaying {name}"))));
        let contents = match replayed {
            Some(Ok(collector)) => Some(collector.finish(|block| {
                blocks += 1;
                bar.advance(1.0, || format!("saved {blocks} blocks of {name}"));
                file.push(block)
            })?),
            Some(Err(error)) => {
                warnings.push(format!("the state of {name} cannot be used: {error}"));
                None
            }
            None => None,
        };
        drop(bar);
        if let Some(contents) = &contents {
            report_losses(contents, &name);
        }
        let cluster = survivor.identity.cluster;
        let origin = survivor.origin();
        file.add(Salvage { cluster, origin, replica: Some(replica), contents, marks: KnownLogMarks::default() });
    }

    // A last salvage without a replica carries the watermarks that this node has seen.
    let cluster = survivor.identity.cluster;
    file.add(Salvage {
        cluster,
        origin: survivor.origin(),
        replica: None,
        contents: None,
        marks: survivor.watermarks(),
    });
    for warning in &warnings {
        output::remark(format!("warning: {warning}"));
    }
    let now = Date(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64);
    let stored = storage::stored_access(&survivor.path).map_err(unusable)?;
    let users = NodeUsers { list: stored.list.as_deref().cloned(), denials: stored.denials };
    let source = CollectedNode { node: survivor.identity.node, collected_at: now, users };
    file.seal(NodeMetadata { source, map: survivor.map.clone(), warnings })?;
    commit_rename(path)
}
