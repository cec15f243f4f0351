//! The checks after a run with `--http`: shard moves, a restore and a recovery, none of which may change a closed
//! period.

use std::collections::BTreeSet;
use std::path::Path;

use drachma::cli::exit::Failure;
use drachma::local::{LocalCluster, LocalOptions, data};
use drachma_admin::count;
use drachma_bench::http::HttpEndpoints;
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::rng::Rng;

use super::commands::{command, command_with, run};
use super::controls::ClosedPeriods;
use super::real::START_TIMEOUT;

/// The cluster into which a backup is restored.
const SHAPE: &str = r#"
node = [{ id = "n1" }]
group = [{ id = "g1", nodes = ["n1"] }, { id = "g2", nodes = ["n1"] }]
"#;

/// Checks that the closed periods of a run survive operations on the whole cluster.
pub(super) struct PostRunChecks {
    pub(super) closed: ClosedPeriods,
    /// The open data groups after the run.
    pub(super) groups: Vec<GroupFact>,
    pub(super) rng: Rng,
}

impl PostRunChecks {
    /// Moves all shards to the last group, and restores a backup.
    pub(super) async fn move_and_restore(&mut self, local: &LocalCluster) -> Result<String, String> {
        self.compare(local, "the faults").await?;
        if let [_, .., last] = &self.groups[..] {
            run(&mut command(local, &["shard", "move", "all", &last.group.to_string(), "--force"]))?;
            self.compare(local, "the moves").await?;
        }
        let backup = local.data().join("last-backup");
        run(command(local, &["backup", "--create"]).arg(&backup))?;
        self.restore(local, &backup, "a restore").await?;
        Ok(format!(
            "the reports of {} are the same after moves and a restore",
            count(self.closed.count(), "closed period")
        ))
    }

    /// Recovers from the loss of all but one disk of the last group. The nodes have stopped, and never start again.
    pub(super) async fn recover(&mut self, local: &LocalCluster) -> Result<String, String> {
        let has_state = |fact: &GroupFact, node: &NodeId| !fact.witnesses.contains(node);
        let mut survivors: BTreeSet<_> = self.groups.iter().flat_map(|fact| fact.voters.iter().copied()).collect();
        survivors.retain(|node| self.groups.last().is_none_or(|last| !last.voters.contains(node)));
        survivors.extend(
            self.groups.iter().filter_map(|fact| fact.voters.iter().copied().find(|voter| has_state(fact, voter))),
        );
        let salvage = local.data().join("salvage");
        let mut collect = command(local, &["backup", "recover", "collect", "--yes"]);
        for node in survivors {
            collect.arg("--data").arg(data::directory(local.data(), node));
        }
        run(collect.arg(&salvage))?;
        run(command(local, &["backup", "recover", "merge", "--yes"]).arg(&salvage))?;
        self.restore(local, &salvage.join("backup"), "a recovery").await?;
        Ok("the reports are the same after recovery from the loss of a majority".to_owned())
    }

    async fn restore(&mut self, old: &LocalCluster, backup: &Path, after: &str) -> Result<(), String> {
        let [shape, config, directory] =
            ["shape.toml", "toml", "data"].map(|extension| backup.with_extension(extension));
        std::fs::write(&shape, SHAPE).map_err(|error| format!("{}: {error}", shape.display()))?;
        run(command_with(old, &shape, &["backup", "restore"]).arg(backup).arg("--prepare").arg(&config))?;
        run(command_with(old, &config, &["backup", "restore"]).arg(backup).arg("--into").arg(&directory))?;
        let new = start(&config, &directory).await.map_err(|failure| format!("no cluster for {after}: {failure}"))?;
        self.compare(&new, after).await
    }

    async fn compare(&mut self, local: &LocalCluster, after: &str) -> Result<(), String> {
        let site = HttpEndpoints::of(local).map_err(|failure| failure.to_string())?;
        self.closed.check_unchanged(site, self.rng.fork()).await.map_err(|problem| format!("after {after}, {problem}"))
    }
}

async fn start(config: &Path, directory: &Path) -> Result<LocalCluster, Failure> {
    let settings = Settings::load(Some(config))?.with_tls(TlsMode::Required);
    let mut local = LocalCluster::create(settings, directory.to_owned(), LocalOptions::embedded())?;
    local.enable_http()?;
    local.start_fresh(START_TIMEOUT).await?;
    drachma::cli::users::ensure_owner_token(&local).await?;
    Ok(local)
}
