//! `drachma sim --planted`: checks that the simulator finds deliberately planted bugs. A *hunt* runs seeds until one
//! fails.

use drachma_protocol::planted;
use drachma_sim::bugs::Bug;
use drachma_sim::plan::Overrides;
use drachma_sim::planted::{Seeds, TABLE_HEADER, hunt, overrides};
use drachma_sim::roles::REAL;

use super::sim::{SimArgs, threads};
use drachma::cli::exit::{Exit, Failure, Outcome};

/// The number of seeds within which a bug must be found.
const SEEDS: u64 = 2000;

/// Hunts for the named bugs, or for all of them, one after the other, and prints a table.
///
/// # Errors
/// If this build has no planted bugs, a name is unknown, `--with` is given, or standard output fails.
pub(crate) fn planted(names: &[String], args: &SimArgs) -> Outcome {
    available()?;
    if !args.with.is_empty() {
        return Err(Failure::usage(
            "a hunt chooses its own options; use --with in a single run: --seed N --planted NAME",
        ));
    }
    let mut bugs = names.iter().map(|name| parse_bug(name)).collect::<Result<Vec<Bug>, Failure>>()?;
    if bugs.is_empty() {
        bugs = Bug::ALL.to_vec();
    }
    let seeds = Seeds { from: args.from, count: args.seeds.unwrap_or(SEEDS), threads: threads(args) };
    drachma::cli::output::line(TABLE_HEADER)?;
    let mut missed = 0;
    for bug in &bugs {
        let finding = hunt(&REAL, *bug, seeds);
        missed += usize::from(finding.found.is_none());
        drachma::cli::output::line(finding)?;
    }
    drachma::cli::output::line(format!("{} of {} found, from seed {}", bugs.len() - missed, bugs.len(), seeds.from))?;
    Ok(if missed == 0 { Exit::Done } else { Exit::Failed })
}

/// Plants a bug for the rest of this process, and returns the options of its hunt.
///
/// # Errors
/// If this build has no planted bugs, or the name is unknown.
pub(crate) fn plant(name: &str) -> Result<Overrides, Failure> {
    available()?;
    let bug = parse_bug(name)?;
    planted::plant(Some(bug.identifier()));
    Ok(overrides(bug))
}

fn available() -> Result<(), Failure> {
    if planted::AVAILABLE {
        return Ok(());
    }
    let how = "cargo run --release -p drachma-verification --features planted -- sim --planted";
    Err(Failure::usage(format!("this build contains no planted bugs; use `{how}`")))
}

fn parse_bug(name: &str) -> Result<Bug, Failure> {
    Bug::from_name(name).ok_or_else(|| {
        let known: Vec<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        Failure::usage(format!("unknown planted bug `{name}`; expected one of {}", known.join(", ")))
    })
}
