//! The cluster under test: temporary local processes, or an existing cluster.

use std::fmt::Write;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use drachma::cli;
use drachma::cli::exit::Failure;
use drachma::cli::globals::Globals;
use drachma::cli::output::remark;
use drachma::local::{LocalCluster, LocalOptions, temporary_directory, tls};
use drachma_admin::audit::OpeningBalances;
use drachma_bench::driver::cause_of;
use drachma_bench::http::HttpEndpoints;
use drachma_client::{Client, ClientError, Identity, Options as ClientOptions, Status};
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{CreateResult, Flags, NewAccount, Permission, UserRole};
use drachma_tls::{AllowedKeys, NewUser, Token, USER_DAYS};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::options::{FIRST_RUN, Options, Workload};

/// How long nodes may take to start and to elect leaders.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const DEADLINE: Duration = Duration::from_secs(10);
/// The initial balance of an account in a new cluster: more than any run spends.
pub(crate) const BALANCE: u64 = 1_000_000_000_000_000;

/// What to do if a user lacks a right.
pub(crate) const RIGHTS_HINT: &str =
    "use the owner's identity, or name a user with the roles `operator` and `manager` with --identity";
/// The `[placement]` of most clusters.
pub(crate) const BY_HASH: &str = "mode = \"hash\"";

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

/// How clients reach a new cluster.
#[derive(Clone, Copy)]
enum Access {
    Binary(TlsMode),
    /// Also over HTTP, which needs TLS.
    Http,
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
        if !options.embedded {
            let cluster = Cluster::running(&globals(options))?;
            return Ok(Cluster { deadline: options.deadline, ..cluster });
        }
        let Options { groups, replicas, .. } = *options;
        let data = options.data.clone();
        let cluster = if options.workload == Workload::Payments {
            // Payments use named accounts, so it needs no raw ones.
            let configuration = configuration(groups, replicas, 0, BY_HASH);
            Cluster::launch(&configuration, data, Access::Http, embedded_options()).await?
        } else {
            let tls = if options.tls { TlsMode::Required } else { TlsMode::Off };
            let accounts = if options.workload == Workload::Transfer { options.accounts() } else { 0 };
            Cluster::start(groups, replicas, accounts, data, tls).await?
        };
        Ok(Cluster { deadline: options.deadline, ..cluster })
    }

    /// The cluster's HTTP API.
    ///
    /// # Errors
    /// If its addresses are unknown, or there is no token.
    pub(crate) fn http(&self, options: &Options) -> Result<HttpEndpoints, Failure> {
        if let Some(local) = &self.local {
            return HttpEndpoints::of(local);
        }
        let globals = globals(options);
        let settings = cli::settings(&globals)?;
        let data = cli::data_dir(&globals, &settings);
        let directory = tls::directory(&settings, &data);
        let urls = if options.url.is_empty() {
            // `drachma up` chooses ports if the configuration has none.
            let started = LocalCluster::attach(settings.clone(), data);
            started.map_or_else(|_| configured_urls(&settings), |local| local.http_urls())
        } else {
            options.url.clone()
        };
        if urls.is_empty() {
            let hint = "name its servers with --url. A cluster serves HTTP only if it has [tls]";
            return Err(Failure::usage("the cluster has no known HTTP address").hint(hint));
        }
        if options.ca.is_some() && !urls.iter().any(|url| url.starts_with("https:")) {
            return Err(Failure::usage("--ca has no effect, because no server uses HTTPS"));
        }
        let token = Token::load(options.token_file.as_ref().unwrap_or(&directory.owner_token()))
            .map_err(|error| Failure::usage(error).hint("name a file with a token with --token-file"))?;
        HttpEndpoints::new(&urls, &token, options.ca.as_ref().unwrap_or(&directory.identity("ca")))
    }

    /// The running cluster of a configuration.
    ///
    /// # Errors
    /// If that is invalid.
    pub(crate) fn running(globals: &Globals) -> Result<Cluster, Failure> {
        let settings = cli::current_settings(globals, &cli::settings(globals)?);
        Ok(Cluster {
            local: None,
            endpoints: if globals.endpoints.is_empty() { settings.seeds(None) } else { globals.endpoints.clone() },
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
        Cluster::of(&configuration(groups, replicas, accounts, BY_HASH), data, tls).await
    }

    /// Starts a cluster with this [`configuration`].
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn of(configuration: &str, data: Option<PathBuf>, tls: TlsMode) -> Result<Cluster, Failure> {
        Cluster::launch(configuration, data, Access::Binary(tls), embedded_options()).await
    }

    /// Like `of`, with TLS and HTTP.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn serving_http(configuration: &str) -> Result<Cluster, Failure> {
        Cluster::launch(configuration, None, Access::Http, embedded_options()).await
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
        let configuration = configuration(groups, replicas, accounts, BY_HASH);
        let mut cluster = Cluster::launch(&configuration, data, Access::Http, options).await?;
        let site = HttpEndpoints::of(cluster.local()?)?;
        site.open_accounts(accounts, BALANCE).await?;
        Ok((cluster, site))
    }

    async fn launch(
        configuration: &str,
        data: Option<PathBuf>,
        access: Access,
        options: LocalOptions,
    ) -> Result<Cluster, Failure> {
        let tls = match access {
            Access::Binary(tls) => tls,
            Access::Http => TlsMode::Required,
        };
        let settings = Settings::parse(configuration, "the benchmark cluster")?.with_tls(tls);
        // Creating a cluster erases its directory. That of a restored one has the data to begin with.
        if let Some(data) = data.as_ref().filter(|_| !settings.is_restored())
            && std::fs::read_dir(data).is_ok_and(|mut entries| entries.next().is_some())
        {
            let hint =
                "name a new directory. To measure the cluster that is there, start it, and omit --embedded and --data";
            return Err(Failure::usage(format!("{} is not empty, and would be erased", data.display())).hint(hint));
        }
        let directory = if data.is_none() { Some(temporary_directory()?) } else { None };
        let path = directory.as_ref().map(|directory| directory.path().to_owned()).or(data);
        let path = path.unwrap_or_default();
        let is_detached = !options.owned;
        let mut local = LocalCluster::create(settings, path, options)?;
        let detached = is_detached.then(|| Detached(local.data().to_owned()));
        if matches!(access, Access::Http) {
            local.enable_http()?;
        }
        if is_on_tmpfs(local.data()) {
            let path = local.data().display();
            remark(format!("warning: {path} is in memory, where a sync costs nothing; choose a disk with --data"));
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

    /// Whether the load generator has started it.
    pub(crate) fn is_temporary(&self) -> bool {
        self.local.is_some()
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.local.as_ref().is_some_and(|local| is_on_tmpfs(local.data()))
    }

    /// The processes of a cluster that the load generator has started.
    ///
    /// # Errors
    /// If it is another cluster.
    pub(crate) fn local(&mut self) -> Result<&mut LocalCluster, Failure> {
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

/// Where the options say that the running cluster is.
fn globals(options: &Options) -> Globals {
    // These are not the defaults of their options, which `--embedded` would refuse.
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let mut endpoints = options.endpoints.clone();
    if let Some(list) = variable("DRACHMA_ENDPOINTS").filter(|_| endpoints.is_empty()) {
        endpoints = list.split(',').map(str::to_owned).collect();
    }
    let identity = options.identity.clone().or_else(|| variable("DRACHMA_IDENTITY").map(PathBuf::from));
    Globals { config: options.config.clone(), endpoints, identity, ..Globals::default() }
}

/// The URLs of a configuration's nodes: each has the host of the node's address, and the port on which it serves HTTP.
fn configured_urls(settings: &Settings) -> Vec<String> {
    let scheme = if settings.has_https() { "https" } else { "http" };
    let url = |node| {
        let (host, _) = settings.node_address(node)?.rsplit_once(':')?;
        let listening = settings.http_address(node)?;
        let (_, port) = listening.rsplit_once(':')?;
        Some(format!("{scheme}://{host}:{port}"))
    };
    settings.nodes().iter().filter_map(|node| url(node.id)).collect()
}

/// Checks that the user may describe and audit the cluster, so that a measurement does not fail at its end.
///
/// # Errors
/// If it may not.
pub(crate) async fn check_rights(client: &Client) -> Result<(), Failure> {
    let grant = client.grant(DEADLINE).await.map_err(Failure::unavailable)?;
    match grant.user() {
        Some(user) if !grant.has(Permission::Operate) => {
            Err(Failure::failed(format!("the user {user} lacks the role `operator`, which the audit needs"))
                .hint(RIGHTS_HINT))
        }
        _ => Ok(()),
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
            let cannot_create = |cause: &str| format!("cannot create account {}: {cause}", account.id);
            let fewer = "use fewer accounts with --accounts, or a temporary cluster with --embedded";
            return Err(match created {
                Ok(CreateResult::Moved) => {
                    Failure::usage(cannot_create("no group of this cluster owns it")).hint(fewer)
                }
                Ok(CreateResult::Limit) => Failure::failed(cannot_create("its group is full")).hint(fewer),
                Ok(_) => continue,
                Err(Status::Denied) => Failure::failed(cannot_create("the user may not do that")).hint(RIGHTS_HINT),
                Err(status) => Failure::unavailable(cannot_create(&cause_of(client, status))),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_of_its_own_has_the_groups_and_replicas_that_were_asked_for() {
        for (groups, replicas) in [(1, 1), (1, 3), (3, 3), (2, 5), (64, 7)] {
            let settings =
                Settings::parse(&configuration(groups, replicas, 10, BY_HASH), "a test").expect("it is valid");
            let found = (settings.groups().len() as u64, settings.nodes().len() as u64);
            assert_eq!(found, (groups, groups * replicas));
            let mut memory = settings.memory();
            memory.budget = Some(64 << 20);
            let limits = memory.capacity(1);
            assert_eq!((limits.accounts, limits.key_bytes), (10_000_000, 1 << 30), "whatever the machine has");
        }
    }
}
