//! `drachma access cert replace-ca`: takes one step of replacing the CA, once the nodes show that it is safe.

use std::collections::BTreeSet;

use clap::Args;
use drachma_admin::access;
use drachma_tls::{Denial, Directory, NodeReports, Replacement, Step, StepOutcome};

use crate::cli::confirm::confirm;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::cli::users;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The steps, in order. Install the files that each one prints before you take the next. Each can be repeated.
  trust    creates the new CA, and adds it to ca.pem and to the nodes' files
  users    reissues the users' certificates
  nodes    reissues the certificates of the nodes and for HTTPS
  retire   removes the old CA from all files
  verify   checks that no node trusts the old CA")]
pub(super) struct ReplaceCaArgs {
    /// trust, users, nodes, retire or verify
    step: Step,
    /// Only check whether the step is safe now; exit status 1 if it is not
    #[arg(long)]
    check: bool,
    /// Do not ask about the clients that no node can check
    #[arg(long)]
    yes: bool,
    /// Take the step even if it cuts off nodes or users, or the cluster is unreachable
    #[arg(long, conflicts_with = "check")]
    force: bool,
}

/// What the nodes know.
#[derive(Default)]
struct Survey {
    reports: NodeReports,
    /// The serial numbers of revoked certificates.
    revoked: BTreeSet<String>,
}

/// # Errors
/// Exit status 1 if the step is out of order or unsafe, 2 if a file is unusable, 3 if the cluster is unreachable.
pub(super) async fn replace_ca(directory: &Directory, args: ReplaceCaArgs, globals: &Globals) -> Outcome {
    let ReplaceCaArgs { step, check, yes, force } = args;
    if force && step == Step::Verify {
        return Err(Failure::usage("the step `verify` cannot be forced"));
    }
    let replacement = match step.previous() {
        None if check => return say("The step `trust` is always safe"),
        None => Replacement::begin(directory)?,
        Some(previous) => after(directory, previous)?,
    };

    // A repeated step must also work while the cluster is down, because the chart repeats it at each upgrade.
    let is_new = replacement.step < step;
    let mut known = Survey::default();
    if is_new || replacement.reissues(directory, step)? {
        match survey(directory, globals).await {
            Ok(survey) => known = survey,
            Err(failure) if force => output::remark(format!("warning: nothing was checked: {}", failure.message)),
            Err(failure) => return Err(failure),
        }
    }
    if is_new {
        let obstacles = replacement.obstacles(step, &known.reports);
        let level = if force { "warning" } else { "waiting" };
        for obstacle in &obstacles {
            output::remark(format!("{level}: {}", output::printable(obstacle)));
        }
        if !obstacles.is_empty() && !force {
            return Err(Failure::failed(match step {
                Step::Verify => "the old CA is not replaced everywhere yet".to_owned(),
                _ => format!("the step `{step}` is not safe yet, so nothing was changed"),
            }));
        }
        let doubts = replacement.doubts(directory, step, &known.reports)?;
        if check || yes || force {
            for doubt in doubts {
                output::remark(format!("warning: {doubt}"));
            }
        } else if !doubts.is_empty() {
            confirm(&doubts.join("; "))?;
        }
    }
    if step == Step::Verify {
        let nodes = known.reports.len();
        return say(&format!("No node trusts the old CA (nodes: {nodes}). The CA is {}", replacement.new.title));
    } else if check {
        return say(&format!("No node knows of an obstacle to the step `{step}`"));
    }

    let local = users::last_seen(directory).into_iter().chain(directory.read_access());
    known.revoked.extend(local.flat_map(|users| users.access().revoked().clone()));
    let reached = step.max(replacement.step);
    print(&replacement.take(directory, step, &known.revoked)?, reached, globals)
}

fn say(verdict: &str) -> Outcome {
    output::remark(verdict);
    Ok(Exit::Done)
}

/// The directory's replacement, if it has come as far as `previous`.
fn after(directory: &Directory, previous: Step) -> Result<Replacement, Failure> {
    let next = match Replacement::load(directory)? {
        // Succeeding here would let a second replacement seem to proceed without its first step.
        Some(Replacement { step: Step::Retire, .. }) if previous < Step::Nodes => {
            let failure = Failure::failed("the last replacement has retired its old CA, and no other is under way");
            return Err(failure.hint("the step `verify` checks that one, and `trust` begins another"));
        }
        Some(replacement) if replacement.step >= previous => return Ok(replacement),
        Some(replacement) => replacement.step.next().unwrap_or(previous),
        None => Step::Trust,
    };
    Err(Failure::failed(format!("the step `{next}` has not been taken in {}", directory.path().display()))
        .hint("the steps are trust, users, nodes, retire and verify"))
}

async fn survey(directory: &Directory, globals: &Globals) -> Result<Survey, Failure> {
    let admin = users::connect(directory, globals).await?.admin();
    let lists = users::survey(&admin).await?;
    let mut revoked: BTreeSet<String> =
        users::lists(&lists, directory).flat_map(|list| list.revoked().clone()).collect();
    for denial in lists.pages().flat_map(|(_, page)| &page.denials) {
        if let Ok(Denial::Certificate(serial)) = denial.parse() {
            revoked.insert(serial.to_string());
        }
    }
    Ok(Survey { reports: access::certificate_reports(&admin).await, revoked })
}

fn print(StepOutcome { changed, skipped }: &StepOutcome, reached: Step, globals: &Globals) -> Outcome {
    let rows: Vec<Vec<Cell>> = changed.iter().map(|file| vec![Cell::text(file.display())]).collect();
    if !rows.is_empty() {
        output::print(globals.output, &["changed"], &rows)?;
    }
    for file in skipped {
        output::remark(format!("warning: {} is revoked or has expired, and was not reissued", file.display()));
    }
    let task = match reached {
        Step::Trust => "Install the nodes' files, and give ca.pem to each application that trusts the old one",
        Step::Users => "Install the users' files",
        Step::Nodes => "Install the nodes' files and any for HTTPS, and save a copy of the new ca.key",
        Step::Retire | Step::Verify => "Install all files, and give ca.pem to the applications again",
    };
    say(&format!("{task}. The next step is `{}`", reached.next().unwrap_or(reached)))
}
