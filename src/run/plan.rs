//! Plans and validates a run before anything starts.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use drachma_client::Recorder;
use drachma_config::{Settings, TlsMode};
use drachma_formats::run_file::{Action, Scenario};
use drachma_formats::text_file;
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::Transfer;

use super::expect::Expectation;
use super::row_ids::RowIds;
use crate::cli::accounts::NUMBERED_LEDGER;
use crate::cli::exit::Failure;
use crate::cli::globals::Globals;
use crate::cli::output::Format;
use crate::cli::text::quoted;
use crate::cli::{current_settings, settings_without_warnings};
use crate::import::{CLIENTS_LIMIT, GENERATED_SUFFIX, content};
use crate::program::scripts::{Deadline, RunArgs};

pub(super) const ONLY_SCENARIOS: &str = "`drachma run` takes scenarios, with numbered accounts and whole amounts. To \
    import payments with names, use `drachma txn run FILE --ledger EUR --run-id ID`";
/// The default deadline of a row.
const DEADLINE: Duration = Duration::from_secs(2);
/// The deadline for embedded nodes, which may be unoptimised and share a busy machine. If enough of them are running,
/// the response will come, and a timeout would only make the result depend on the machine.
const EMBEDDED_DEADLINE: Duration = Duration::from_secs(60);
/// The deadline if too few embedded nodes are running, so that the response may never come.
const OUTAGE_DEADLINE: Duration = Duration::from_secs(5);

pub(super) struct RunPlan {
    pub(super) scenario: Scenario,
    /// The options with which `reshard plan` reads the same scenario.
    pub(super) reshard_options: String,
    pub(super) settings: Settings,
    pub(super) embedded: bool,
    /// Whether each set runs on a new cluster (`--isolate-sets`).
    pub(super) isolate: bool,
    pub(super) clients: usize,
    pub(super) deadline: Option<Duration>,
    /// Replaces `deadline` while too few nodes are running.
    pub(super) outage_deadline: Option<Duration>,
    pub(super) row_ids: RowIds,
    /// Whether the user gave the run id, so that rows may have been executed before. Otherwise a replayed response is
    /// only due to a retry within this run.
    pub(super) may_be_rerun: bool,
    /// Whether to continue a run whose earlier rows were not recorded in the cluster (`--adopt`).
    pub(super) adopt: bool,
    pub(super) expectation: Option<Expectation>,
    /// Whether to open the shell after each set (`--step`).
    pub(super) step: bool,
    pub(super) recorder: Option<Recorder>,
    pub(super) format: Format,
    pub(super) globals: Globals,
}

impl RunPlan {
    /// Whether the run rehearses failures, on a cluster of its own or with a file that stops nodes. Only then does it
    /// start nodes and cancel open rows at its end: real payments must stay repeatable, and nodes may be down for a
    /// reason.
    pub(super) fn is_rehearsal(&self) -> bool {
        self.embedded || self.scenario.needs_control()
    }

    /// Whether the cluster's data is deleted after the run.
    pub(super) fn is_temporary(&self) -> bool {
        self.embedded && self.data().is_none()
    }

    /// Reads the files and the configuration, and checks that they match.
    ///
    /// # Errors
    /// Exit status 2 if something is invalid.
    pub(super) fn new(args: &RunArgs, globals: &Globals) -> Result<RunPlan, Failure> {
        check(args)?;
        if let Some(data) = globals.data.as_ref().filter(|_| args.isolate_sets)
            && std::fs::read_dir(data).is_ok_and(|mut entries| entries.next().is_some())
        {
            let message = format!("{} is not empty, and --isolate-sets would erase it", data.display());
            return Err(Failure::usage(message).hint("name a new directory, or omit --data"));
        }
        let scenario = read(args, globals)?;
        let expectation = args.expect.as_deref().map(Expectation::read).transpose().map_err(Failure::usage)?;
        let settings = match &globals.config {
            // A configuration in the working directory belongs to another cluster.
            None if args.embedded => Settings::by_range().with_tls(TlsMode::Required),
            Some(config) if args.embedded => Settings::load(Some(config))?,
            _ => settings_without_warnings(globals)?,
        };
        let present = if args.embedded { settings.clone() } else { current_settings(globals, &settings) };
        let nodes: Vec<NodeId> = present.nodes().iter().map(|node| node.id).collect();
        scenario.check_nodes(&nodes).map_err(Failure::usage)?;
        if args.deadline == Some(Deadline(None)) && scenario.needs_control() {
            return Err(Failure::usage(
                "--deadline none waits for the final outcome of every row, which may never come in a file that stops \
                 nodes: set a deadline",
            ));
        }
        let record = |path: &PathBuf| {
            let file = |path: &PathBuf| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
            if file(path).is_some() && args.files.iter().chain(&args.expect).any(|input| file(input) == file(path)) {
                return Err(Failure::usage(format!("--history would overwrite the input {}", path.display())));
            }
            Recorder::create(path).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
        };
        let recorder = args.history.as_ref().map(record).transpose()?;
        let run_id = match &args.run_id {
            Some(id) => id.clone(),
            None => {
                let random = crate::id::random()
                    .map_err(|error| Failure::failed(format!("cannot generate a run id: {error}")))?;
                format!("{random:032x}{GENERATED_SUFFIX}")
            }
        };
        let row_ids = RowIds::new(&scenario, run_id).map_err(Failure::usage)?;
        Ok(RunPlan {
            scenario,
            reshard_options: reshard_options(args),
            settings,
            embedded: args.embedded,
            isolate: args.isolate_sets,
            clients: args.clients,
            deadline: deadline(args, EMBEDDED_DEADLINE),
            outage_deadline: deadline(args, OUTAGE_DEADLINE),
            row_ids,
            may_be_rerun: args.run_id.is_some(),
            adopt: args.adopt,
            expectation,
            step: args.step,
            recorder,
            format: globals.output,
            globals: globals.clone(),
        })
    }

    pub(super) fn transfer(&self, index: usize) -> Option<Transfer> {
        self.row_ids.transfer(&self.scenario.row(index))
    }

    /// The directory of the nodes' data, if the user specifies one.
    pub(super) fn data(&self) -> Option<PathBuf> {
        self.globals.data.clone()
    }
}

fn deadline(args: &RunArgs, embedded_default: Duration) -> Option<Duration> {
    match args.deadline {
        Some(Deadline(given)) => given,
        None if args.embedded => Some(embedded_default),
        None => Some(DEADLINE),
    }
}

fn check(args: &RunArgs) -> Result<(), Failure> {
    if args.isolate_sets && !args.embedded {
        return Err(Failure::usage(
            "--isolate-sets deletes all data before each set, so it works only with --embedded",
        ));
    }
    if !(1..=CLIENTS_LIMIT).contains(&args.clients) {
        return Err(Failure::usage(format!("--clients must be 1 to {CLIENTS_LIMIT}")));
    }
    if !args.import_options.is_empty() {
        let message = "--ledger and --column are options of `drachma txn run`";
        return Err(Failure::usage(message).hint(ONLY_SCENARIOS));
    }
    Ok(())
}

fn read(args: &RunArgs, globals: &Globals) -> Result<Scenario, Failure> {
    let mut scenario = Scenario::new(NUMBERED_LEDGER, args.code);
    let mut first_rows = HashMap::new();
    // A rehearsal on data that is deleted afterwards cannot pay twice.
    let is_kept = !args.embedded || (globals.data.is_some() && !args.isolate_sets);
    let may_have_copies = args.run_id.is_some() && args.files.len() > 1 && is_kept;
    for file in &args.files {
        let name = file.display().to_string();
        let text = text_file::read_large(file).map_err(Failure::usage)?;
        let start = scenario.len();
        scenario.add(&name, text).map_err(|error| Failure::usage(error).hint(ONLY_SCENARIOS))?;
        if !may_have_copies {
            continue;
        }
        // If one file is a copy of another, the manifest would count its rows as further payments.
        for index in start..scenario.len() {
            let Action::Transfer(transfer) = scenario.row(index).action else { continue };
            let first = *first_rows.entry(content::of_transfer(&transfer)).or_insert(index);
            if first < start {
                let failure = Failure::usage(format!(
                    "nothing was paid, because {} and {} have the same transfer, so one file may be a copy",
                    scenario.location(first),
                    scenario.location(index)
                ));
                return Err(failure.hint("leave out the copy. To pay both transfers, put them into one file"));
            }
        }
    }
    Ok(scenario)
}

/// The options with which `reshard plan` reads the same scenario, each after a blank.
fn reshard_options(args: &RunArgs) -> String {
    args.files.iter().map(|file| format!(" --from {}", quoted(&file.to_string_lossy()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args() -> RunArgs {
        RunArgs {
            files: vec![],
            embedded: false,
            isolate_sets: false,
            clients: 1,
            deadline: None,
            run_id: None,
            adopt: false,
            import_options: Vec::new(),
            code: 1,
            history: None,
            expect: None,
            step: false,
        }
    }

    #[test]
    fn embedded_runs_wait_longer_unless_a_deadline_is_given() {
        let embedded = RunArgs { embedded: true, ..args() };
        let plan = RunPlan::new(&embedded, &Globals::default()).unwrap();
        assert_eq!(plan.deadline, Some(EMBEDDED_DEADLINE));
        assert_eq!(plan.outage_deadline, Some(OUTAGE_DEADLINE));
        for given in [None, Some(Duration::from_secs(1)), Some(Duration::from_secs(100))] {
            let args = RunArgs { deadline: Some(Deadline(given)), ..embedded.clone() };
            let plan = RunPlan::new(&args, &Globals::default()).unwrap();
            assert_eq!([plan.deadline, plan.outage_deadline], [given; 2]);
        }
        assert_eq!(deadline(&args(), EMBEDDED_DEADLINE), Some(DEADLINE));
    }

    #[test]
    fn invalid_run_options_are_usage_errors() {
        let status = |args: &RunArgs| check(args).map_err(|failure| failure.exit.status());
        assert_eq!(status(&args()), Ok(()));
        assert_eq!(status(&RunArgs { isolate_sets: true, ..args() }), Err(2));
        assert_eq!(status(&RunArgs { isolate_sets: true, embedded: true, ..args() }), Ok(()));
        assert_eq!(status(&RunArgs { clients: 0, ..args() }), Err(2));
        assert_eq!(status(&RunArgs { clients: CLIENTS_LIMIT + 1, ..args() }), Err(2));
    }
}
