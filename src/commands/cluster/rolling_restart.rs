//! `drachma cluster rolling-restart`: restarts nodes one at a time, as local processes or with the operator's command.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use drachma_admin::restart::{self, RestartStep};
use drachma_admin::upgrade::FormatSurvey;
use drachma_admin::{Admin, Error};
use drachma_config::address::split;
use drachma_formats::units;
use drachma_protocol::ids::{GroupId, NodeId};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell, Format};
use crate::cli::progress::Progress;
use crate::cli::version::supported_format;
use crate::cli::{Context, block_on, data_dir, rights, settings_without_warnings};
use crate::local::LocalCluster;

/// `drachma cluster rolling-restart`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "A node stops only while its groups keep a caught-up majority without it, and after it has transferred \
                        its leaderships. The run ends at the first node that does not return. See docs/operations/upgrade.md.\n\
                        Exit status: 0 done; 1 a group needs the node, or the node was not restarted; 3 the node has not \
                        returned."
)]
pub(crate) struct RollingRestartArgs {
    /// The nodes, such as `n4 n5` [default: all]
    #[arg(value_name = "NODE", value_delimiter = ',')]
    pub nodes: Vec<NodeId>,
    /// Shell command that restarts one node, such as `ssh {host} systemctl restart drachma`; `{node}` is its id
    /// [default: restart the processes of `drachma up`]
    #[arg(long, value_name = "COMMAND")]
    pub command: Option<String>,
    /// The program for the nodes of `drachma up` [default: this one]
    #[arg(long, value_name = "PATH", conflicts_with = "command")]
    pub binary: Option<PathBuf>,
    /// Time limit for each wait: until a node may stop, has restarted, and has caught up
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = units::parse)]
    pub wait: Duration,
    /// Also restart the nodes of groups with fewer than three voters, which are unavailable meanwhile
    #[arg(long)]
    pub allow_downtime: bool,
    /// Only print the plan
    #[arg(long)]
    pub dry_run: bool,
}

/// Shorter waits are normal, and not shown.
const PROGRESS_DELAY: Duration = Duration::from_secs(3);
/// Interval between checks of a local process.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

enum Restarter {
    Local(Box<LocalCluster>),
    Commands(BTreeMap<NodeId, String>),
}

/// Restarts the nodes, and lists those that are done.
///
/// # Errors
/// Exit status 1 if a group needs a node, or a node was not restarted; 2 if the command or the program is unusable; 3
/// if a node does not return.
pub(crate) fn rolling_restart(args: &RollingRestartArgs, globals: &Globals) -> Outcome {
    block_on(async {
        let local = match args.command {
            Some(_) => None,
            None => Some(attach(args, globals).await?),
        };
        let context = Context::connect(globals).await?;
        rights::require_operator(&context).await?;
        let admin = context.admin();
        if local.is_some() && args.binary.is_none() {
            check_own_format_version(&admin).await?;
        }
        let steps = restart::plan(&admin, &args.nodes, args.allow_downtime).await?;
        let mut restarter = match local {
            Some(cluster) => Restarter::local(cluster, &steps)?,
            None => {
                let addresses: Vec<_> =
                    context.client.map().nodes.into_iter().map(|entry| (entry.node, entry.address)).collect();
                Restarter::Commands(commands(args.command.as_deref().unwrap_or_default(), &steps, &addresses)?)
            }
        };
        if args.dry_run {
            print_plan(&context, &steps, &restarter)?;
            return Ok(Exit::Done);
        }
        run(&admin, &steps, &mut restarter, args.wait, context.format).await
    })
}

/// The cluster of `drachma up`, with a program that is known to run.
async fn attach(args: &RollingRestartArgs, globals: &Globals) -> Result<LocalCluster, Failure> {
    let settings = settings_without_warnings(globals)?;
    let data = data_dir(globals, &settings);
    let refusal = |reason: String| {
        Failure::usage(reason).hint("for other nodes, name the command that restarts one with --command")
    };
    let cluster = LocalCluster::attach(settings, data).map_err(|error| refusal(error.to_string()))?;
    // The cluster that is checked must be the one that is restarted.
    if let Some(other) = globals.endpoints.iter().find(|endpoint| !cluster.endpoints().contains(endpoint)) {
        let origin = cluster.settings().origin();
        return Err(refusal(format!("--endpoints or DRACHMA_ENDPOINTS names {other}, which is not in {origin}")));
    }
    let Some(binary) = &args.binary else { return Ok(cluster) };
    let binary = std::path::absolute(binary)?;
    check_program(&binary, args.wait)
        .await
        .map_err(|reason| Failure::usage(format!("cannot use {}: {reason}", binary.display())))?;
    Ok(cluster.with_executable(binary))
}

async fn check_program(binary: &Path, wait: Duration) -> Result<(), String> {
    let output = Command::new(binary).arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
    let output =
        timeout(wait, output).await.map_err(|_| format!("its --version has not ended within {}", units::show(wait)))?;
    let output = output.map_err(|error| error.to_string())?;
    match String::from_utf8_lossy(&output.stderr).lines().next() {
        _ if output.stdout.starts_with(b"drachma ") => Ok(()),
        Some(line) => Err(format!("its --version says: {}", output::printable(line))),
        None => Err("its --version is not that of drachma".to_owned()),
    }
}

/// Refuses to stop a node that this program is too old to start again. That mistake is easy to make, because `--binary`
/// is not remembered between runs.
async fn check_own_format_version(admin: &Admin) -> Result<(), Failure> {
    let survey = FormatSurvey::take(admin).await?;
    let Some((id, group)) = survey.groups.iter().find(|(_, group)| group.format_version > supported_format()) else {
        return Ok(());
    };
    let failure =
        Failure::usage(format!("this program is too old for {id}, which has format version {}", group.format_version));
    Err(failure.hint("call the new program, or name it with --binary"))
}

/// The command of each step's node. `all` has the addresses of all nodes of the cluster.
fn commands(
    template: &str,
    steps: &[RestartStep],
    all: &[(NodeId, String)],
) -> Result<BTreeMap<NodeId, String>, Failure> {
    let mut commands: BTreeMap<NodeId, String> = BTreeMap::new();
    for RestartStep { node, address, .. } in steps {
        // A node chooses its own address, and must not be able to run anything on this machine.
        let host = split(address).0;
        let is_plain = !host.starts_with('-')
            && host.chars().all(|character| character.is_ascii_alphanumeric() || ".:-_".contains(character));
        if !is_plain && template.contains("{host}") {
            let failure = Failure::usage(format!("the host of {node}, `{host}`, is not safe in a shell command"));
            return Err(failure.hint("use {node} instead of {host}"));
        }
        // A command that names only the host may also restart another node there, which has not been prepared for that.
        let is_by_host = template.contains("{host}") && !template.contains("{node}");
        let neighbour = all.iter().find(|(other, at)| other != node && split(at).0.eq_ignore_ascii_case(host));
        if is_by_host && let Some((other, _)) = neighbour {
            let failure = Failure::usage(format!("{node} and {other} share a host, so the command may restart both"));
            return Err(failure.hint("restart only one process, and name it with {node}"));
        }
        let command = template.replace("{node}", &node.to_string()).replace("{host}", host);
        if let Some((other, _)) = commands.iter().find(|(_, known)| **known == command) {
            let failure = Failure::usage(format!("{other} and {node} would have the same command, `{command}`"));
            return Err(failure.hint("tell them apart with {node} or {host}"));
        }
        commands.insert(*node, command);
    }
    Ok(commands)
}

fn print_plan(context: &Context, steps: &[RestartStep], restarter: &Restarter) -> io::Result<()> {
    let row = |step: &RestartStep| {
        vec![
            Cell::text(step.node),
            if step.is_up { Cell::text("up") } else { Cell::text(context.admin().absence(&[], step.node)) },
            Cell::list(&step.groups),
            Cell::list(&step.leads),
            Cell::list(&step.downtime),
            Cell::text(restarter.describe(step.node)),
            Cell::maybe(step.obstacle.as_ref()),
        ]
    };
    let headers = ["node", "state", "groups", "leads", "downtime", "runs", "obstacle"];
    output::print(context.format, &headers, &steps.iter().map(row).collect::<Vec<_>>())
}

async fn run(
    admin: &Admin,
    steps: &[RestartStep],
    restarter: &mut Restarter,
    wait: Duration,
    format: Format,
) -> Outcome {
    let nodes: Vec<NodeId> = steps.iter().map(|step| step.node).collect();
    let mut report = RestartProgress {
        progress: Progress::indeterminate(),
        started_at: Instant::now(),
        last_event_at: Instant::now(),
    };
    let mut rows = Vec::new();
    let mut outcome = Ok(Exit::Done);
    for (done, step) in steps.iter().enumerate() {
        let begun = Instant::now();
        match restart_node(admin, step, &nodes[..done], restarter, wait, &mut report).await {
            Ok(handed_over) => rows.push(vec![
                Cell::text(step.node),
                Cell::text("restarted"),
                Cell::list(handed_over),
                Cell::number(begun.elapsed().as_millis() as u64),
            ]),
            Err(failure) => {
                let advice = failure.hint.as_ref().map_or_else(String::new, |hint| format!("{hint}. "));
                let left: Vec<String> = nodes[done..].iter().map(ToString::to_string).collect();
                let hint = format!("{advice}To continue, repeat the command with the nodes {}", left.join(" "));
                outcome = Err(failure.hint(hint));
                break;
            }
        }
    }
    report.progress.finish();
    if !rows.is_empty() {
        output::print(format, &["node", "state", "transferred", "ms"], &rows)?;
    }
    outcome
}

/// Returns the groups whose leadership was handed over.
async fn restart_node(
    admin: &Admin,
    step: &RestartStep,
    restarted: &[NodeId],
    restarter: &mut Restarter,
    wait: Duration,
    report: &mut RestartProgress,
) -> Result<Vec<GroupId>, Failure> {
    let node = step.node;
    let on_wait = |reason: &str| report.show_waiting(&format!("{node} cannot stop yet: {reason}"));
    let handed_over = restart::prepare(admin, step, restarted, wait, on_wait).await?;
    report.print_event(&format!("restarting {node} with `{}`", restarter.describe(node)));
    if !step.downtime.is_empty() {
        report.print_event(&format!("unavailable until it is back: {}", output::list(&step.downtime)));
    }
    let since = Instant::now();
    restarter.restart(node, wait).await?;
    let on_wait = |reason: &str| report.show_waiting(&format!("{node} is not back yet: {reason}"));
    tokio::select! {
        back = restart::await_return(admin, node, since, wait, on_wait) => back?,
        reason = restarter.wait_for_exit(node) => return Err(Error::NotBack { node, why: reason }.into()),
    }
    report.print_event(&format!("{node} is back"));
    Ok(handed_over)
}

impl Restarter {
    fn local(cluster: LocalCluster, steps: &[RestartStep]) -> Result<Restarter, Failure> {
        let here = cluster.local_nodes();
        match steps.iter().find(|step| !here.contains(&step.node)) {
            Some(RestartStep { node, .. }) => {
                let failure = Failure::usage(format!("{node} has joined on another machine, or in another directory"));
                Err(failure.hint("name only the local nodes, and restart the others with --command"))
            }
            None => Ok(Restarter::Local(Box::new(cluster))),
        }
    }

    /// The program or the command for a node.
    fn describe(&self, node: NodeId) -> String {
        match self {
            Restarter::Local(cluster) => cluster.executable().display().to_string(),
            Restarter::Commands(commands) => commands[&node].clone(),
        }
    }

    async fn restart(&mut self, node: NodeId, wait: Duration) -> Result<(), Failure> {
        match self {
            Restarter::Local(cluster) => {
                cluster.stop(&[node])?;
                let started = cluster.start(node);
                let ready = if started.is_ok() { cluster.wait_ready(node, wait).await } else { started };
                ready.map_err(|error| Error::NotBack { node, why: error.to_string() }.into())
            }
            Restarter::Commands(commands) => execute(&commands[&node], wait).await.map_err(|reason| {
                Failure::failed(format!("the command for {node} {reason}"))
                    .hint(format!("`drachma cluster health` shows whether {node} is down"))
            }),
        }
    }

    /// Waits until a local node has exited, and returns its last output. For other nodes it never returns.
    async fn wait_for_exit(&mut self, node: NodeId) -> String {
        let Restarter::Local(cluster) = self else { return std::future::pending().await };
        while cluster.is_running(node) {
            sleep(POLL_INTERVAL).await;
        }
        format!("it has exited: {}", cluster.log_tail(node))
    }
}

/// Runs a shell command. Its output goes to standard error, because standard output has the results.
async fn execute(line: &str, wait: Duration) -> Result<(), String> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).stdin(Stdio::null()).stdout(io::stderr()).kill_on_drop(true);
    match timeout(wait, command.status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("has failed ({status})")),
        Ok(Err(error)) => Err(format!("cannot be started: {error}")),
        // Killing the shell ends neither its children nor what they have begun on another host.
        Err(_) => Err(format!(
            "has not ended within {}, and may still stop the node: end it before you continue",
            units::show(wait)
        )),
    }
}

struct RestartProgress {
    progress: Progress,
    started_at: Instant,
    last_event_at: Instant,
}

impl RestartProgress {
    fn print_event(&mut self, text: &str) {
        self.last_event_at = Instant::now();
        self.progress.print_event(self.started_at.elapsed(), text);
    }

    fn show_waiting(&mut self, reason: &str) {
        if self.last_event_at.elapsed() >= PROGRESS_DELAY {
            self.progress.draw(self.started_at.elapsed(), |_| output::printable(reason).into_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(template: &str, addresses: &[&str]) -> Result<Vec<String>, String> {
        expand_for_first(addresses.len(), template, addresses)
    }

    /// The commands if only the first nodes are named.
    fn expand_for_first(named: usize, template: &str, addresses: &[&str]) -> Result<Vec<String>, String> {
        let step = |(node, address): (u16, &&str)| RestartStep {
            node: NodeId(node),
            address: (*address).to_owned(),
            is_up: true,
            groups: Vec::new(),
            leads: Vec::new(),
            downtime: Vec::new(),
            obstacle: None,
        };
        let steps: Vec<RestartStep> = (1..).zip(addresses).map(step).collect();
        let nodes: Vec<_> = steps.iter().map(|step| (step.node, step.address.clone())).collect();
        commands(template, &steps[..named], &nodes)
            .map(|all| all.into_values().collect())
            .map_err(|failure| failure.message)
    }

    #[test]
    fn each_node_has_its_own_command() {
        let both = expand("ssh {host} restart {node}", &["db-1.example:7101", "[::1]:7101"]).unwrap();
        assert_eq!(both, ["ssh db-1.example restart n1", "ssh ::1 restart n2"]);
        assert_eq!(expand("restart", &["a:1"]).unwrap(), ["restart"]);
        assert!(expand("restart", &["a:1", "b:1"]).unwrap_err().contains("n1 and n2 would have the same"));
    }

    #[test]
    fn a_command_for_a_host_is_refused_if_any_other_node_runs_there() {
        for named in [1, 2] {
            let refusal = expand_for_first(named, "ssh {host} reboot", &["a:1", "a:2"]).unwrap_err();
            assert!(refusal.contains("n1 and n2 share a host"), "{refusal}");
        }
        assert_eq!(expand_for_first(1, "ssh {host} reboot", &["a:1", "b:1", "b:2"]).unwrap(), ["ssh a reboot"]);
        assert_eq!(expand_for_first(1, "ssh {host} restart {node}", &["a:1", "a:2"]).unwrap(), ["ssh a restart n1"]);
        assert_eq!(expand_for_first(1, "restart", &["a:1", "a:2"]).unwrap(), ["restart"]);
    }

    #[test]
    fn an_address_cannot_inject_commands_or_options() {
        for address in ["a;reboot:1", "$(reboot):1", "a b:1", "-oProxyCommand:1"] {
            assert!(expand("ssh {host}", &[address]).unwrap_err().contains("not safe"), "{address}");
            assert_eq!(expand("restart {node}", &[address]).unwrap(), ["restart n1"]);
        }
    }
}
