//! The cluster under test: temporary local processes, or an existing cluster.

use std::fmt::Write;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use drachma::cli;
use drachma::cli::exit::Failure;
use drachma::cli::globals::Globals;
use drachma::local::{LocalCluster, LocalOptions, temporary_directory};
use drachma_admin::audit::OpeningBalances;
use drachma_bench::http::HttpEndpoints;
use drachma_client::{Client, ClientError, Identity, Options as ClientOptions};
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::AccountId;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, Totals};
use drachma_protocol::model::{CreateResult, Flags, NewAccount, UserRole};
use drachma_tls::{AllowedKeys, NewUser, USER_DAYS};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::options::{FIRST_RUN, Options};
use crate::result::StoredCounts;

/// How long nodes may take to start and to elect leaders.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const DEADLINE: Duration = Duration::from_secs(10);
/// How long a node may take to report its state.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The initial balance of an account in a new cluster: more than any run spends.
const BALANCE: u64 = 1_000_000_000_000_000;

/// The environment variable that names another build for the nodes, with the same formats.
const OTHER_NODE: &str = "DRACHMA_BENCH_NODE";

pub(crate) struct Cluster {
    // Declared before the directory, so that the nodes end before their files are deleted.
    local: Option<LocalCluster>,
    endpoints: Vec<String>,
    identity: Identity,
    deadline: Duration,
    _detached: Option<Detached>,
    _directory: Option<TempDir>,
}

/// The data directory of detached nodes. Dropping it stops them, whichever command has started them.
struct Detached(PathBuf);

impl Drop for Detached {
    fn drop(&mut self) {
        // This fails if no node was started, which is fine.
        let _ = LocalCluster::started_in(self.0.clone()).and_then(|mut local| local.stop_all());
    }
}

impl Cluster {
    /// Starts a cluster, or uses the running one.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn open(options: &Options) -> Result<Cluster, Failure> {
        if options.embedded {
            let tls = if options.tls { TlsMode::Required } else { TlsMode::Off };
            let cluster = Cluster::start(options.groups, options.replicas, options.accounts, options.data.clone(), tls);
            return Ok(Cluster { deadline: options.deadline, ..cluster.await? });
        }
        let globals =
            Globals { config: options.config.clone(), identity: options.identity.clone(), ..Globals::default() };
        let cluster = Cluster::running(&globals)?;
        let endpoints =
            if options.endpoints.is_empty() { cluster.endpoints.clone() } else { options.endpoints.clone() };
        Ok(Cluster { endpoints, deadline: options.deadline, ..cluster })
    }

    /// The running cluster of a configuration.
    ///
    /// # Errors
    /// If that is invalid.
    pub(crate) fn running(globals: &Globals) -> Result<Cluster, Failure> {
        let settings = cli::current_settings(globals, &cli::settings(globals)?);
        Ok(Cluster {
            local: None,
            endpoints: settings.seeds(None),
            identity: cli::identity(globals, &settings),
            deadline: DEADLINE,
            _detached: None,
            _directory: None,
        })
    }

    /// Starts a cluster with this many replicas per group.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn start(
        groups: u64,
        replicas: u64,
        accounts: u64,
        data: Option<PathBuf>,
        tls: TlsMode,
    ) -> Result<Cluster, Failure> {
        Cluster::of(&configuration(groups, replicas, accounts, "mode = \"hash\""), data, tls).await
    }

    /// Starts a cluster with this [`configuration`].
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn of(configuration: &str, data: Option<PathBuf>, tls: TlsMode) -> Result<Cluster, Failure> {
        Cluster::launch(configuration, data, tls, false, embedded_options()).await
    }

    /// Starts a cluster that serves HTTP, and so has TLS. It has as many named accounts as raw ones.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn with_http(
        groups: u64,
        replicas: u64,
        accounts: u64,
        data: Option<PathBuf>,
    ) -> Result<(Cluster, HttpEndpoints), Failure> {
        Cluster::with_http_as(embedded_options(), groups, replicas, accounts, data).await
    }

    /// Like `with_http`, with these options for its processes.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn with_http_as(
        options: LocalOptions,
        groups: u64,
        replicas: u64,
        accounts: u64,
        data: Option<PathBuf>,
    ) -> Result<(Cluster, HttpEndpoints), Failure> {
        let configuration = configuration(groups, replicas, accounts, "mode = \"hash\"");
        let mut cluster = Cluster::launch(&configuration, data, TlsMode::Required, true, options).await?;
        let site = HttpEndpoints::of(cluster.local()?)?;
        site.open_accounts(accounts, BALANCE).await.map_err(Failure::failed)?;
        Ok((cluster, site))
    }

    async fn launch(
        configuration: &str,
        data: Option<PathBuf>,
        tls: TlsMode,
        http: bool,
        options: LocalOptions,
    ) -> Result<Cluster, Failure> {
        let settings = Settings::parse(configuration, "the benchmark cluster")?.with_tls(tls);
        let directory = if data.is_none() { Some(temporary_directory()?) } else { None };
        let path = directory.as_ref().map(|directory| directory.path().to_owned()).or(data);
        let path = path.unwrap_or_default();
        let is_detached = !options.owned;
        let mut local = LocalCluster::create(settings, path, options)?;
        let detached = is_detached.then(|| Detached(local.data().to_owned()));
        if http {
            local.enable_http()?;
        }
        if is_on_tmpfs(local.data()) {
            let path = local.data().display();
            eprintln!(
                "warning: {path} is in memory, where syncs cost nothing; choose a directory on a disk with --data"
            );
        }
        // Flushes what other programs have written, so that the nodes' syncs need not wait for it.
        rustix::fs::syncfs(File::open(local.data())?).map_err(std::io::Error::from)?;
        local.start_fresh(START_TIMEOUT).await?;
        Ok(Cluster {
            endpoints: local.endpoints(),
            identity: local.identity(),
            local: Some(local),
            deadline: DEADLINE,
            _detached: detached,
            _directory: directory,
        })
    }

    /// A client with its own connections.
    ///
    /// # Errors
    /// If no node responds.
    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        let options = ClientOptions {
            endpoints: self.endpoints.clone(),
            cluster: None,
            deadline: Some(self.deadline),
            identity: self.identity.clone(),
            token: None,
        };
        Client::connect(options).await.map_err(|error| match error {
            ClientError::Identity(_) | ClientError::Protocol(_) => Failure::usage(error),
            ClientError::Waiting(_) => Failure::unavailable(error),
            ClientError::Unreachable(_) if self.local.is_some() => Failure::unavailable(error),
            ClientError::Unreachable(_) => Failure::unavailable(error).hint(format!(
                "is a cluster running at {}? Start one with `drachma up --detach`, or measure a temporary one:\n  \
                 {FIRST_RUN}",
                self.endpoints[0]
            )),
        })
    }

    fn local(&mut self) -> Result<&mut LocalCluster, Failure> {
        self.local.as_mut().ok_or_else(|| Failure::usage("only a benchmark's own cluster can be changed"))
    }

    /// Adds a user who may post everywhere; returns the options of its clients.
    ///
    /// # Errors
    /// If the cluster has no TLS.
    pub(crate) async fn add_poster(&mut self, name: &str) -> Result<ClientOptions, Failure> {
        let name = name.parse().map_err(Failure::usage)?;
        let local = self.local()?;
        let roles = vec![UserRole::Poster];
        let max_amount = None;
        let user = NewUser { name, roles, ledgers: None, keys: AllowedKeys::All, names: None, max_amount };
        let file = cli::users::change_local(local, |users| local.tls().add_user(users, &user, USER_DAYS)).await?;
        Ok(local.client_options(Some(DEADLINE)).with_identity(file))
    }

    /// Starts an operator's command, whose arguments are `words` followed by `paths`. Dropping the process kills it.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn spawn(&mut self, words: &str, paths: &[&Path]) -> Result<Child, Failure> {
        self.spawn_as(&std::env::current_exe()?, words, paths)
    }

    /// Like `spawn`, with another program.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn spawn_as(&mut self, program: &Path, words: &str, paths: &[&Path]) -> Result<Child, Failure> {
        let endpoints = self.endpoints.join(",");
        let data = self.local()?.data();
        let mut command = Command::new(program);
        command.args(words.split(' ')).args(paths).args(["--endpoints", &endpoints]);
        command.arg("--config").arg(data.join("cluster.toml")).arg("--data").arg(data);
        Ok(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?)
    }

    /// The initial balances of its accounts, if known.
    pub(crate) fn opening(&self) -> Option<OpeningBalances> {
        let settings = self.local.as_ref()?.settings();
        Some(OpeningBalances { accounts: settings.accounts(), balance: settings.initial_balance() })
    }
}

/// Nodes on free ports that end with this process.
fn embedded_options() -> LocalOptions {
    LocalOptions { executable: std::env::var_os(OTHER_NODE).map(PathBuf::from), ..LocalOptions::embedded() }
}

/// Waits for the [process](Cluster::spawn) of a command, and returns its standard error followed by its standard
/// output.
///
/// # Errors
/// If it fails.
pub(crate) async fn output(words: &str, child: Child) -> Result<String, Failure> {
    let output = child.wait_with_output().await?;
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    if output.status.success() {
        Ok(printed)
    } else {
        Err(Failure::failed(format!("`drachma {words}` has failed: {printed}")))
    }
}

/// The `cluster.toml` of a cluster whose replicas run on separate nodes, and in which every account exists. `placement`
/// is the content of the `[placement]` table.
pub(crate) fn configuration(groups: u64, replicas: u64, accounts: u64, placement: &str) -> String {
    let mut text = format!(
        "[cluster]\nname = \"bench\"\n[placement]\n{placement}\n\
         [data_set]\naccounts = {accounts}\ninitial_balance = {BALANCE}\n"
    );
    // Set the limits, because the defaults depend on the machine's memory and the number of nodes, which would affect
    // the results.
    text.push_str("[limits]\naccounts = 10000000\nkey_bytes = 1073741824\nkey_change_bytes = 67108864\n");
    for group in 0..groups {
        let nodes: Vec<String> = (1..=replicas).map(|node| format!("\"n{}\"", group * replicas + node)).collect();
        // Writing to a string cannot fail.
        let _ = nodes.iter().try_for_each(|node| writeln!(text, "[[node]]\nid = {node}"));
        let _ = writeln!(text, "[[group]]\nid = \"g{}\"\nnodes = [{}]", group + 1, nodes.join(", "));
    }
    text
}

/// Whether the path is on a file system in memory, where a sync costs nothing, so that the results mean nothing for a
/// real cluster.
fn is_on_tmpfs(path: &Path) -> bool {
    const TMPFS: u64 = 0x0102_1994;
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type as u64 == TMPFS)
}

/// Ensures that accounts 1 to `count` exist. Missing ones are created without limits.
///
/// # Errors
/// If they cannot be created.
pub(crate) async fn ensure_accounts(client: &Client, count: u64) -> Result<(), Failure> {
    const BATCH_SIZE: u64 = 8000;
    let last = client.read(AccountId(u128::from(count)), None).await;
    if matches!(last.account, Ok(Some(_))) {
        return Ok(());
    }
    for from in (1..=count).step_by(BATCH_SIZE as usize) {
        let ids = from..=(from + BATCH_SIZE - 1).min(count);
        let account = |id| NewAccount {
            id: AccountId(u128::from(id)),
            ledger: 1,
            code: 1,
            flags: Flags::NONE,
            ..NewAccount::default()
        };
        let accounts: Vec<NewAccount> = ids.map(account).collect();
        for (account, created) in accounts.iter().zip(client.create_accounts(&accounts, None).await) {
            match created {
                Ok(CreateResult::Moved) => {
                    let failure = Failure::unavailable(format!("no group of this cluster owns account {}", account.id));
                    return Err(
                        failure.hint("use fewer accounts with --accounts, or a temporary cluster with --embedded")
                    );
                }
                Err(status) => {
                    let reason = format!("cannot create account {}: {status:?}", account.id);
                    return Err(Failure::unavailable(format!("{reason}; --accounts sets how many are needed")));
                }
                Ok(_) => {}
            }
        }
    }
    Ok(())
}

/// The numbers of ids, accounts and keys stored before a measurement, over all groups.
pub(crate) async fn count_stored(client: &Client) -> StoredCounts {
    let mut sums = StoredCounts::default();
    for group in client.map().groups {
        for node in group.nodes {
            let call = OperatorCall::Totals(NoArguments {});
            if let Ok(OperatorAnswer::Totals(Totals { ids, accounts, keys, .. })) =
                client.operator(node, group.group, call, RESPONSE_TIMEOUT).await
            {
                sums = StoredCounts { ids: sums.ids + ids, accounts: sums.accounts + accounts, keys: sums.keys + keys };
                break;
            }
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_of_its_own_has_the_groups_and_replicas_that_were_asked_for() {
        for (groups, replicas) in [(1, 1), (1, 3), (3, 3), (2, 5), (64, 7)] {
            let settings = Settings::parse(&configuration(groups, replicas, 10, "mode = \"hash\""), "a test")
                .expect("it is valid");
            let found = (settings.groups().len() as u64, settings.nodes().len() as u64);
            assert_eq!(found, (groups, groups * replicas));
            let mut memory = settings.memory();
            memory.budget = Some(64 << 20);
            let limits = memory.capacity(1);
            assert_eq!((limits.accounts, limits.key_bytes), (10_000_000, 1 << 30), "whatever the machine has");
        }
    }
}
