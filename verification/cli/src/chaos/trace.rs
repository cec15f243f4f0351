//! The trace of a script that runs in the simulator: where it goes, and what its page says.

use std::path::Path;

use drachma_sim::world::RunOutcome;
use drachma_trace::{Page, PageVerdict, Tone};

use super::ChaosArgs;
use super::report::{CheckStatus, Report};
use crate::trace_file::TraceFile;
use drachma::cli::exit::Failure;

/// The file that `--trace` names, or else one beside the report of a simulated run.
///
/// # Errors
/// If it cannot be written, or if `--trace-limit` has no trace to limit.
pub(super) fn file(args: &ChaosArgs) -> Result<Option<TraceFile>, Failure> {
    // Nothing belongs beside a pipe or a device such as /dev/stdout.
    let report = args.html.as_deref().filter(|path| args.sim && (path.is_file() || !path.exists()));
    let Some(path) = args.trace.clone().or_else(|| report.map(|path| path.with_extension("trace.html"))) else {
        return match args.trace_limit {
            Some(_) => Err(Failure::usage("--trace-limit needs a trace").hint("add --trace FILE or --html FILE")),
            None => Ok(None),
        };
    };
    let file = TraceFile::new(path, args.trace_limit)?;
    if report.is_some_and(|report| file.is_at(report)) {
        return Err(Failure::usage("--trace and --html name the same file").hint("omit --trace, or name another file"));
    }
    Ok(Some(file))
}

/// The URL under which the report at `report` finds the viewer, if there are both.
pub(super) fn url(file: &TraceFile, report: Option<&Path>) -> Option<String> {
    file.url_from(report.filter(|_| file.is_page())?)
}

/// Writes the trace of the run that `report` judges.
///
/// # Errors
/// If writing fails.
pub(super) fn write(file: &TraceFile, report: &Report, mut run: RunOutcome) -> Result<(), Failure> {
    file.write(&mut run, &report.repeat_command(), |run| Page {
        subject: Path::new(&report.script).file_name().unwrap_or_default().to_string_lossy().into_owned(),
        command: report.repeat_command(),
        length: run.length,
        verdict: verdict(report),
        rows: std::mem::take(&mut run.lines),
    })
}

fn verdict(report: &Report) -> PageVerdict {
    let (tone, word) = match report.state() {
        CheckStatus::Pass => (Tone::Passed, "Passed"),
        CheckStatus::Undecided => (Tone::Undecided, "Undecided"),
        CheckStatus::Fail => (Tone::Failed, "Failed"),
    };
    let problems = report.verdicts.iter().filter(|verdict| verdict.state != CheckStatus::Pass);
    let problems: Vec<String> = problems.map(|verdict| format!("{}: {}", verdict.checker, verdict.text)).collect();
    PageVerdict { tone, headline: format!("{word}: {}", report.proves), detail: problems.join("; ") }
}

#[cfg(test)]
mod tests {
    use drachma_config::Settings;
    use drachma_sim::trace::TraceRetention;
    use serde_json::Value;

    use super::super::{CLUSTER, ChaosPlan, read, simulated};
    use super::*;

    const EXAMPLE: &str = "examples/faults/kill-coordinator.toml";
    /// The seed of the picture in the docs.
    const SEED: u64 = 1;

    fn example() -> ChaosPlan {
        let settings = Settings::parse(CLUSTER, "cluster.toml").unwrap();
        let text = include_str!("../../../../examples/faults/kill-coordinator.toml");
        let script = read::read(text, EXAMPLE, &settings).unwrap();
        let file = EXAMPLE.to_owned();
        ChaosPlan { file, script, settings, seed: SEED, history: None, http: false, overrides: String::new() }
    }

    fn text<'a>(row: &'a Value, field: &str) -> &'a str {
        row[field].as_str().unwrap_or_default()
    }

    #[test]
    fn tracing_does_not_change_a_run() {
        let (_, traced) = simulated::run_traced(&example(), TraceRetention::rows(100_000));
        let (_, untraced) = simulated::run_traced(&example(), TraceRetention::NOTHING);
        assert!(traced.dropped_lines > 0 && !traced.lines.is_empty());
        assert_eq!((traced.hash, traced.events), (untraced.hash, untraced.events));
    }

    // It depends on the order of events only, and not on times, nodes or ids.
    #[test]
    fn the_example_shows_a_transaction_that_commits_under_a_new_coordinator() {
        let (report, run) = simulated::run_traced(&example(), TraceRetention::rows(usize::MAX));
        assert_eq!(report.state(), CheckStatus::Pass, "{report}");
        let docs = include_str!("../../../../docs/internals/transactions.md");
        assert!(docs.contains(&report.repeat_command()), "the docs have this command");

        let rows: Vec<Value> = run.lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
        let (before, after) = rows.split_at(rows.iter().position(|row| row["kind"] == "down").expect("a crash"));
        let victim = format!("/{}/Coordinator", text(&after[0], "place"));
        let is_sent = |row: &Value, name: &str| row["kind"] == "sent" && row["name"] == name;
        let vote = before.iter().rfind(|row| is_sent(row, "Vote")).expect("a vote before the crash");
        assert!(vote["gist"] == "yes" && text(vote, "to").ends_with(&victim), "{vote}");
        let is_about_it = |row: &&Value| row["txns"].as_array().is_some_and(|txns| txns.contains(&vote["txns"][0]));
        assert!(!before.iter().filter(is_about_it).any(|row| is_sent(row, "Accept") && row["gist"] == "decide"));

        let mut rest = after.iter().filter(is_about_it);
        let mut next =
            |name| rest.find(|row| is_sent(row, name)).unwrap_or_else(|| panic!("no {name} after the crash"));
        let successor = text(next("Vote"), "to");
        assert!(successor.ends_with("/Coordinator") && !successor.ends_with(&victim), "{successor}");
        assert_eq!(next("Accept")["gist"], "decide");
        let resolve = next("Resolve");
        assert_eq!((text(resolve, "place"), text(resolve, "gist")), (successor, "commit"));
    }
}
