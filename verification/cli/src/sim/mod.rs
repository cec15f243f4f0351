//! `drachma sim`: searches for bugs in simulated clusters.

mod progress;
mod report;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use drachma_formats::units;
use drachma_protocol::time::Span;
use drachma_sim::checkers::ViolationClass;
use drachma_sim::failover;
use drachma_sim::plan::Plan;
use drachma_sim::roles::REAL;
use drachma_sim::run::{Hunt, HuntProgress, LINES};
use drachma_sim::shrink::ShrinkLimits;
use drachma_sim::trace::TraceRetention;
use drachma_sim::world::scale;

use crate::trace_file::{self, TraceFile};
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::{self, Cell, Format};
use progress::ProgressLine;
use report::Totals;

/// `drachma sim`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 passed; 1 safety violated; 4 a cluster did not come to rest (liveness); 5 an assertion \
                  failed; 3 the seed, or too many seeds, could not be judged; if several apply, the first of 1, 5, 4, 3; \
                  2 wrong usage; 130 interrupted."
)]
pub(crate) struct SimArgs {
    /// Run only this seed, and print the trace if it fails
    #[arg(long, value_name = "SEED")]
    pub seed: Option<u64>,
    /// Number of seeds to run [default: 100]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..), conflicts_with = "seed")]
    pub seeds: Option<u64>,
    /// First seed
    #[arg(long, value_name = "SEED", default_value_t = 0, conflicts_with = "seed")]
    pub from: u64,
    /// Number of threads [default: one per core]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// Write the trace to this file: as a web page if its name ends in `.html`, otherwise as text
    #[arg(long, value_name = "FILE", requires = "seed")]
    pub trace: Option<PathBuf>,
    #[arg(long, value_name = "SIZE", requires = "trace", value_parser = trace_file::parse_size)]
    #[arg(help = trace_file::LIMIT_HELP)]
    pub trace_limit: Option<usize>,
    /// Number of trace lines to print for a failure, and with `--seed` also for a success [default: 60]
    #[arg(long, value_name = "N")]
    pub lines: Option<usize>,
    /// Override what the seeds choose, such as `clients=1,operations=5,kinds=kill+pause,faults=2,safety=1.2s`
    #[arg(long, value_name = "SPEC", default_value = "", hide_default_value = true, long_help = with_help())]
    pub with: drachma_sim::plan::Overrides,
    /// Do not search for a smaller run with the same failure; implied by `--with`
    #[arg(long)]
    pub no_shrink: bool,
    /// Time limit of the search for a smaller run
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = units::parse)]
    pub shrink_for: Duration,
    /// Instead measure the downtime of a group that loses its leader, this many times
    #[arg(
        long,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with_all = ["seed", "seeds", "with", "trace"]
    )]
    pub failovers: Option<u64>,
    /// With --failovers: the round trip between the nodes
    #[arg(long, value_name = "DURATION", value_parser = short_delay, requires = "failovers")]
    pub round_trip: Option<Span>,
    /// With --failovers: the time of a sync
    #[arg(long, value_name = "DURATION", value_parser = short_delay, requires = "failovers")]
    pub sync: Option<Span>,
    /// Instead count the messages of idle clusters with this many groups, and of a shard's move, such as `3,30,100`
    #[arg(
        long,
        value_name = "GROUPS",
        value_delimiter = ',',
        value_parser = clap::value_parser!(u16).range(2..=300),
        conflicts_with_all = ["seed", "seeds", "with", "trace", "failovers"]
    )]
    pub scale: Vec<u16>,
    /// Check that planted bugs are found, these or all, one at a time; with `--seed` and one name, run that seed as its
    /// hunt does, unless `--with` replaces the hunt's options. Needs a debug build, or one with the feature `planted`
    #[arg(long, value_name = "NAME", num_args = 0..)]
    pub planted: Option<Vec<String>>,
}

fn with_help() -> String {
    format!("Override what the seeds choose. A list of: {}", drachma_sim::plan::Overrides::HELP)
}

/// The default number of seeds.
const SEEDS: u64 = 100;

/// Runs one seed or many, or measures failovers or the cost of large clusters.
///
/// # Errors
/// If writing to standard output or to the trace's file fails.
pub(crate) fn sim(args: &SimArgs, format: Format) -> Outcome {
    let mut with = args.with.clone();
    if let Some(names) = &args.planted {
        match (args.seed, &names[..]) {
            (None, names) => return super::planted::planted(names, args),
            (Some(_), [name]) => {
                // Use the hunt's options, so that a seed from its table reproduces the bug.
                let of_hunt = super::planted::plant(name)?;
                with = if with.is_empty() { of_hunt } else { with };
            }
            (Some(_), _) => {
                return Err(Failure::usage("a single seed needs a single planted bug: --seed N --planted NAME"));
            }
        }
    }
    if !args.scale.is_empty() {
        return scale(args, format);
    }
    let stop = progress::interruption()?;
    match (args.seed, args.failovers) {
        (Some(seed), _) => run_seed(args, &Plan { seed, with }, format, &stop),
        (None, Some(count)) => failovers(args, count, format, &stop),
        (None, None) => hunt(args, format, &stop),
    }
}

fn scale(args: &SimArgs, format: Format) -> Outcome {
    let mut rows = Vec::new();
    for groups in args.scale.iter().copied() {
        let found = scale::measure(&REAL, groups, args.from).map_err(Failure::failed)?;
        for (name, spread) in [("announced", found.announced), ("lost", found.lost)] {
            let numbers = [groups.into(), found.nodes, found.idle, found.links].map(Cell::number);
            let of_move = [spread.messages, spread.maps, spread.all].map(Cell::number);
            let time = spread.time.map_or(Cell::None, |time| Cell::number(time.div_ceil(1_000)));
            rows.push(numbers.into_iter().chain([Cell::text(name)]).chain(of_move).chain([time]).collect());
        }
    }
    let headers =
        ["groups", "nodes", "idle_per_s", "links", "move", "map_messages", "whole_maps", "all_messages", "ms"];
    output::print(format, &headers, &rows)?;
    Ok(Exit::Done)
}

pub(crate) fn threads(args: &SimArgs) -> usize {
    args.threads.map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from)
}

fn limits(args: &SimArgs) -> Option<ShrinkLimits> {
    (!args.no_shrink).then(|| ShrinkLimits { time: args.shrink_for, ..ShrinkLimits::default() })
}

fn exit_of(class: ViolationClass) -> Exit {
    match class {
        ViolationClass::Safety => Exit::Failed,
        ViolationClass::Crash => Exit::Crashed,
        ViolationClass::Liveness => Exit::Stuck,
    }
}

/// Runs many seeds, and prints each failure and a summary.
fn hunt(args: &SimArgs, format: Format, stop: &AtomicBool) -> Outcome {
    let count = args.seeds.unwrap_or(SEEDS);
    let threads = threads(args);
    let progress = HuntProgress::default();
    let started_at = Instant::now();
    let progress_line = ProgressLine::new(count);
    let hunt = Hunt {
        from: args.from,
        count,
        with: args.with.clone(),
        threads,
        lines: args.lines.unwrap_or(LINES),
        shrink: limits(args),
        stop,
        progress: &progress,
    };
    let summary = progress_line.during(&progress, || {
        REAL.hunt_for(&hunt, &|failure| {
            // If the reader has gone away, the exit status is sufficient.
            let _ = progress_line.suspend(|| output::line(report::failure(failure, format)));
        })
    });
    let totals = Totals { count, seconds: started_at.elapsed().as_secs_f64(), threads, from: args.from };
    output::line(report::summary(&summary, &totals, format))?;
    Ok(match summary.worst() {
        _ if stop.load(Ordering::Relaxed) => Exit::Interrupted,
        Some(class) => exit_of(class),
        None if summary.is_inconclusive() => Exit::Unavailable,
        None => Exit::Done,
    })
}

fn run_seed(args: &SimArgs, plan: &Plan, format: Format, stop: &AtomicBool) -> Outcome {
    let file = args.trace.clone().map(|path| TraceFile::new(path, args.trace_limit)).transpose()?;
    let lines = args.lines.unwrap_or(LINES);
    let keep = file.as_ref().map_or(TraceRetention::lines(args.lines.unwrap_or(0)), TraceFile::retention);
    let mut run = REAL.run_plan(plan, keep, u64::MAX);
    if let Some(file) = &file {
        file.write(&mut run, &plan.to_string(), |run| run.page(plan))?;
    }
    let Some(violation) = run.verdict.violation() else {
        let shown = args.lines.unwrap_or(0).min(run.lines.len());
        output::line(report::run(plan, &run, &run.lines[run.lines.len() - shown..], format))?;
        if stop.load(Ordering::Relaxed) {
            return Ok(Exit::Interrupted);
        }
        return Ok(if run.verdict.has_passed() { Exit::Done } else { Exit::Unavailable });
    };
    // With `--with` the run was shrunk already or chosen by hand, so it is shown unchanged.
    let shrinking = limits(args).filter(|_| args.with.is_empty()).map(|limits| (limits, stop));
    let failure = REAL.explain(plan, &run, violation, lines, shrinking);
    output::line(report::failure(&failure, format))?;
    Ok(exit_of(failure.violation.class))
}

/// Parses a delay with which a failover ends within the simulated minute.
fn short_delay(text: &str) -> Result<Span, String> {
    let delay = units::parse(text).map_err(|error| error.to_string())?;
    if delay > Duration::from_secs(2) {
        return Err("expected at most 2s".to_owned());
    }
    Ok(Span(delay.as_micros() as u64))
}

fn failovers(args: &SimArgs, count: u64, format: Format, stop: &AtomicBool) -> Outcome {
    let delays =
        failover::Delays { round_trip: args.round_trip.unwrap_or_default(), sync: args.sync.unwrap_or_default() };
    let found = failover::measure(&REAL, delays, args.from, count, threads(args), stop);
    output::line(report::failovers(&found, format))?;
    Ok(match found.unanswered {
        _ if stop.load(Ordering::Relaxed) => Exit::Interrupted,
        0 => Exit::Done,
        _ => Exit::Stuck,
    })
}
