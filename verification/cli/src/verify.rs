//! `drachma sim verify`: checks a recorded history for linearizability.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use drachma_admin::count;
use drachma_formats::text_file;
use drachma_formats::units;
use drachma_sim::verify::clients::{self, ClientHistory};
use drachma_sim::verify::jepsen::{self, Registers, SourceOperation};
use drachma_sim::verify::{HistorySize, ShouldStop, Verdict, check};
use serde_json::json;

use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::globals::Globals;
use drachma::cli::output::{self, Format};

/// The default timeout of a check.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Explains [`Verdict::NothingRead`].
pub(crate) const NOTHING_READ: &str = "no read has returned a value, so any order explains the history";

/// `drachma sim verify`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "FILE is a history recorded by `run --history` or the client library, or one of Jepsen, Knossos, Elle \
                  or Porcupine: EDN, JSON or a table, of registers, key-value stores, lists, transactions or bank \
                  accounts. See docs/reference/file-formats.md#histories for the formats.\nExit status: 0 linearizable; 1 not linearizable: \
                  prints the operations that contradict each other; 2 unknown or ambiguous format; 3 undecided within \
                  --timeout (default 60 s), or nothing was read."
)]
pub(crate) struct VerifyArgs {
    /// The history
    pub file: PathBuf,
    /// Initial value of every register or key, such as 0; `any` if they may differ
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    pub initial: Option<String>,
}

/// A history in one of its formats.
enum History {
    Jepsen(Registers),
    Clients(ClientHistory),
}

impl History {
    /// Parses the text of a file.
    ///
    /// # Errors
    /// The number of the first invalid line, and the problem.
    fn read(text: &str, initial: Option<&str>) -> Result<History, (usize, String)> {
        if !clients::is_recorded(text) {
            return jepsen::read(text, initial).map(History::Jepsen).map_err(|error| (error.line, error.message));
        }
        if initial.is_some() {
            return Err((
                1,
                "--initial works only for histories of other tools: this one can start with any values".to_owned(),
            ));
        }
        clients::read(text).map(History::Clients).map_err(|error| (error.line, error.message))
    }

    fn size(&self) -> HistorySize {
        match self {
            History::Jepsen(registers) => registers.size(),
            History::Clients(recorded) => recorded.size(),
        }
    }

    fn check(&self, should_stop: ShouldStop<'_>) -> Verdict {
        match self {
            History::Jepsen(registers) => check(registers, should_stop),
            History::Clients(recorded) => recorded.check(should_stop),
        }
    }

    /// The kinds of operation that the check ignores, each with its number of occurrences.
    fn left_out(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let left_out = match self {
            History::Jepsen(registers) => &registers.left_out,
            History::Clients(recorded) => recorded.left_out(),
        };
        left_out.iter().map(|(kind, count)| (*kind, *count))
    }
}

/// Checks a history.
///
/// # Errors
/// If the file cannot be read or is not a history, or if standard output fails.
pub(crate) fn verify(args: &VerifyArgs, globals: &Globals) -> Outcome {
    let path = args.file.display();
    let text = text_file::read_large(&args.file).map_err(Failure::usage)?;
    let history = History::read(&text, args.initial.as_deref())
        .map_err(|(line, description)| Failure::usage(format!("{path}:{line}: {description}")))?;
    let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let started = Instant::now();
    let verdict = history.check(&|| started.elapsed() > timeout);
    if let Verdict::Unclear(description) = &verdict {
        return Err(Failure::usage(format!("{path}: {description}")));
    }
    match globals.output {
        Format::Json => output::line(verdict_json(&verdict, &history))?,
        Format::Table => {
            let HistorySize { operations, keys, accounts } = history.size();
            let accounts = if accounts > 0 { format!(", {}", count(accounts, "account")) } else { String::new() };
            output::line(format!("{} on {}{accounts}", count(operations, "operation"), count(keys, "key")))?;
            history
                .left_out()
                .try_for_each(|(description, count)| output::line(format!("not checked: {count} {description}")))?;
            verdict_lines(&verdict, timeout).into_iter().try_for_each(output::line)?;
        }
    }
    Ok(match verdict {
        Verdict::Good => Exit::Done,
        Verdict::Bad { .. } => Exit::Failed,
        Verdict::Undecided { .. } | Verdict::Unclear(_) | Verdict::NothingRead => Exit::Unavailable,
    })
}

fn verdict_lines(verdict: &Verdict, timeout: Duration) -> Vec<String> {
    match verdict {
        Verdict::Good => vec!["linearizable".to_owned()],
        Verdict::Unclear(what) => vec![what.clone()],
        Verdict::NothingRead => vec![format!("undecided: {NOTHING_READ}; record a workload with linearizable reads")],
        Verdict::Undecided { keys } => {
            vec![format!("undecided after {}: {}; --timeout gives more time", units::show(timeout), keys.join(", "))]
        }
        Verdict::Bad { about, part, sources } => {
            let which = if about.is_empty() { String::new() } else { format!(" of {about}") };
            let mut lines = vec![format!("not linearizable: no order explains these operations{which}")];
            lines.extend(part.iter().map(|operation| format!("  {}", describe_operation(operation))));
            if !sources.is_empty() {
                lines.push("the values that they read were written by:".to_owned());
                lines.extend(sources.iter().map(|operation| format!("  {}", describe_operation(operation))));
            }
            lines
        }
    }
}

fn describe_operation(SourceOperation { call, returned, process, what }: &SourceOperation) -> String {
    let what = elide_middle(what);
    match returned {
        Some(end) => format!("lines {call} to {end}, process {process}: {what}"),
        None => format!("line {call}, process {process}: {what}"),
    }
}

/// A long text without its middle, because differences are mostly at the end.
fn elide_middle(text: &str) -> String {
    const KEPT_AT_EACH_END: usize = 80;
    let count = text.chars().count();
    if count <= 3 * KEPT_AT_EACH_END {
        return text.to_owned();
    }
    let first: String = text.chars().take(KEPT_AT_EACH_END).collect();
    let last: String = text.chars().skip(count - KEPT_AT_EACH_END).collect();
    format!("{first} ... {} characters ... {last}", count - 2 * KEPT_AT_EACH_END)
}

fn verdict_json(verdict: &Verdict, history: &History) -> String {
    let HistorySize { operations, keys, accounts } = history.size();
    let source = |operation: &SourceOperation| {
        json!({
            "call_line": operation.call,
            "return_line": operation.returned,
            "process": operation.process,
            "operation": operation.what,
        })
    };
    let mut object = match verdict {
        Verdict::Good => json!({ "verdict": "linearizable" }),
        Verdict::Unclear(what) => json!({ "verdict": "unclear", "message": what }),
        Verdict::NothingRead => json!({ "verdict": "undecided", "undecided_keys": [], "message": NOTHING_READ }),
        Verdict::Undecided { keys } => json!({ "verdict": "undecided", "undecided_keys": keys }),
        Verdict::Bad { about, part, sources } => {
            let [part, sources] = [part, sources].map(|operations| operations.iter().map(source).collect::<Vec<_>>());
            json!({ "verdict": "not_linearizable", "about": about, "part": part, "sources": sources })
        }
    };
    for (name, count) in [("operations", operations), ("keys", keys), ("accounts", accounts)] {
        object[name] = count.into();
    }
    object["not_judged"] = history.left_out().collect();
    object.to_string()
}
