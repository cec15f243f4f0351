//! `drachma backup`: writes, verifies and restores backups, and recovers from a lost majority.

mod recover;
mod restore;
mod users;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Args, Subcommand};
use drachma_admin::count;
use drachma_backup::{Backup, BackupActivity, BackupAge, KnownUsers, VerificationReport, moment};
use drachma_client::books::Amount;
use drachma_client::{ChangeCursor, ChangesError};
use drachma_formats::bytes::to_hex;
use drachma_ledger::backup::chain::FIRST_TIMESTAMP;
use drachma_node::signals::StopSignals;
use drachma_protocol::model::LEDGERS_LIMIT;
use drachma_protocol::time::Timestamp;
use serde_json::json;
use tokio::sync::watch;

use self::users::{UNCONFIRMED, UserWatch};
use crate::cli::backups::{
    MaxAge, describe_age, warn_of_late_postings, warn_of_wrong_closings, with_interruptible_progress, with_progress,
};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::metrics::{metrics_page, serve_metrics};
use crate::cli::output::{self, Cell, Format};
use crate::cli::waiting::ClusterWait;
use crate::cli::{Context, block_on, waiting};

/// Words that are more likely a guess at a subcommand than the name of a new directory.
const GUESSED_COMMANDS: [&str; 16] = [
    "check", "create", "delete", "follow", "info", "init", "inspect", "list", "ls", "prune", "remove", "run", "show",
    "start", "status", "stop",
];

/// The arguments of `drachma backup`.
#[derive(Args, Debug)]
#[command(
    subcommand_negates_reqs = true,
    after_help = "The backup has everything that was acknowledged before the command began. A later run continues it. S3 is \
                  configured with AWS_PROFILE, or with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL \
                  and AWS_CA_BUNDLE. On SIGTERM or Ctrl-C it first stores what it has read."
)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(required = true, value_parser = crate::cli::files::location)]
    url: Option<String>,
    /// Begin a new backup; fails if there is one. Without it, the backup must exist
    #[arg(long)]
    create: bool,
    /// Keep running, and store new changes every 10 seconds
    #[arg(long)]
    follow: bool,
    /// The backup's encryption key: a file with 64 hexadecimal digits
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Serve the backup's age to Prometheus at this address
    #[arg(long, value_name = "ADDR")]
    metrics: Option<SocketAddr>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Check that a backup is complete and its books are right; needs no cluster
    Verify {
        /// A directory, or s3://BUCKET/PREFIX
        #[arg(value_parser = crate::cli::files::location)]
        url: String,
        /// Also prove that URL has the whole ledger history of the backup OLD; run this before deleting OLD
        #[arg(long, value_name = "OLD", value_parser = crate::cli::files::location)]
        covers: Option<String>,
        /// The encryption key of OLD; required if OLD is encrypted, even with the same key
        #[arg(long, value_name = "FILE", requires = "covers")]
        old_key: Option<PathBuf>,
        /// Fail if the backup's end is older than this; `off` accepts any age [default: 1d]
        #[arg(long, value_name = "DURATION|off", value_parser = MaxAge::parse)]
        max_age: Option<MaxAge>,
    },
    /// Build a new cluster's data from a backup, or keep a standby
    Restore(Box<restore::RestoreArgs>),
    /// Build a new cluster from the disks that survive a lost majority
    Recover(Box<recover::RecoverArgs>),
}

/// Runs `drachma backup`.
///
/// # Errors
/// If the backup cannot be written, or is not correct.
pub(crate) fn backup(args: BackupArgs, globals: &Globals) -> Outcome {
    let has_write_options = args.create || args.follow || args.metrics.is_some();
    match (&args.command, &args.url) {
        (None, Some(word)) if GUESSED_COMMANDS.contains(&word.as_str()) && !Path::new(word).is_dir() => {
            Err(Failure::usage(format!("`backup` has no subcommand `{word}`")).hint(format!(
                "`drachma backup URL --create` begins a backup, and `drachma backup verify URL` shows what one has. \
                 For a new directory of this name, write ./{word}"
            )))
        }
        // Under a supervisor, this would begin a new backup whenever the location looks empty.
        (None, Some(url)) if args.create && args.follow => Err(Failure::usage("--create cannot be used with --follow")
            .hint(format!("run `drachma backup {url} --create` once, and then start --follow without it"))),
        (None, Some(url)) => block_on(async {
            let context =
                if args.follow { waiting::connect(globals).await? } else { Context::connect(globals).await? };
            context.explaining_refusal(write(url, &args, &context)).await
        }),
        (Some(BackupCommand::Restore(args)), None) if !has_write_options => restore::restore(args, globals),
        (Some(BackupCommand::Recover(args)), None) if !has_write_options => recover::recover(args, globals),
        (Some(BackupCommand::Verify { url, covers, old_key, max_age }), None) if !has_write_options => {
            block_on(async {
                let backup = Backup::open(url, args.key.as_deref()).await?;
                let old = match covers {
                    Some(url) => Some(open_old(url, old_key.as_deref()).await?),
                    None => None,
                };
                verify(&backup, old.as_ref(), *max_age, globals.output).await
            })
        }
        _ => Err(Failure::usage(
            "write the subcommand directly after `backup`, and without --create, --follow or --metrics",
        )),
    }
}

/// Opens the backup that `--covers` names, whose key has an option of its own.
async fn open_old(url: &str, key: Option<&Path>) -> Result<Backup, Failure> {
    match Backup::open(url, key).await {
        Err(drachma_backup::Error::Usage(text)) => Err(Failure::usage(text.replace(" --key", " --old-key"))),
        opened => Ok(opened?),
    }
}

async fn verify(backup: &Backup, old: Option<&Backup>, max_age: Option<MaxAge>, format: Format) -> Outcome {
    // Verification may take hours, during which the writer adds to the backup.
    let age = backup.age();
    let verified = with_interruptible_progress(backup.activity(), "verified", backup.verify_covering(old)).await?;
    let saved = backup.users().await?;
    restore::warn_if_ahead(backup.end());
    let exit = print(backup, old, age, &verified, &saved, format)?;
    if old.is_some_and(|old| old.cluster() != backup.cluster()) {
        output::remark(
            "warning: only the ledger is covered. The cluster was restored since the old backup, and keys are not \
             compared. Keep the old backup if that restore has left out any keys or account metadata",
        );
    }
    MaxAge::check(max_age, age)?;
    restore::rehearse(backup, &saved)?;
    if !verified.are_closings_right() {
        return Err(Failure::failed("the figures of a closed period have changed")
            .hint("the backup can be restored all the same"));
    }
    Ok(exit)
}

async fn open_for_writing(url: &str, args: &BackupArgs, context: &Context) -> Result<Backup, Failure> {
    if args.create {
        return Ok(Backup::create(&context.client, url, args.key.as_deref()).await?);
    }
    let mut wait = ClusterWait::default();
    let resumed = loop {
        match Backup::resume(&context.client, url, args.key.as_deref()).await {
            // An error of the store still ends the command, because it usually means wrong credentials.
            Err(error @ drachma_backup::Error::Changes(ChangesError::Waiting(_))) if args.follow => {
                context.require_accepted()?;
                wait.pause_after(error.into()).await?;
            }
            resumed => break resumed,
        }
    };
    resumed.map_err(|error| match error {
        drachma_backup::Error::NoBackup(_) => Failure::from(error).hint(
            "if there was one, check the location and its mount, and find out what has deleted it. To begin a new \
             backup, run the command once with --create instead of any --follow",
        ),
        _ => Failure::from(error),
    })
}

/// Creates or extends a backup, together with the cluster's access list.
async fn write(url: &str, args: &BackupArgs, context: &Context) -> Outcome {
    let user_watch = UserWatch::new(context.client.clone());
    let mut was_confirmed = user_watch.begin(context.timeout).await?;
    let mut backup = open_for_writing(url, args, context).await?;
    // If the backup has a newer list than the cluster, the first confirmation was of another list.
    if user_watch.resume(backup.users().await?) && was_confirmed {
        was_confirmed = user_watch.begin(context.timeout).await?;
    }
    let is_confirmed = watch::Sender::new(was_confirmed);
    if let Some(address) = args.metrics {
        let activity = backup.activity();
        let began = SystemTime::now();
        let is_confirmed = is_confirmed.subscribe();
        serve_metrics(address, move || metrics(&activity.borrow(), *is_confirmed.borrow(), began)).await?;
    }

    let activity = backup.activity();
    let mut stop = StopSignals::new()?;
    let known = user_watch.known.subscribe();
    let stopped = async {
        stop.wait().await;
        user_watch.finish().await;
    };
    let work = async {
        tokio::select! {
            Err(denied) = user_watch.follow(&is_confirmed) => Err(denied),
            ended = backup.extend(&context.client, &known, args.follow, stopped) => ended.map_err(Failure::from),
        }
    };
    let is_done = with_progress(activity.clone(), "stored", work).await?;

    let BackupActivity { changes, bytes, alarm, .. } = activity.borrow().clone();
    if !is_done && !args.follow {
        let option = if args.create { ", without --create," } else { "" };
        output::remark(format!(
            "Interrupted after storing {changes} changes; run the command again{option} to finish the backup"
        ));
        return Ok(Exit::Interrupted);
    }
    let cursor = ChangeCursor::before(backup.cluster(), backup.end()).to_string();
    let hash = to_hex(backup.hash());
    match context.format {
        Format::Json => {
            output::json_line(&json!({ "changes": changes, "bytes": bytes, "cursor": cursor, "hash": hash }))?
        }
        Format::Table => output::line(format!(
            "Stored {changes} new changes ({}) in {url}\nend        {}\ncursor     {cursor}\nlast hash  {hash}\n\
             `drachma backup verify` checks whether all of it can be restored",
            output::bytes(bytes),
            moment(backup.end())
        ))?,
    }
    if !args.follow && !was_confirmed && !*is_confirmed.borrow() {
        return Err(Failure::unavailable(UNCONFIRMED).hint("the ledger is stored; see `drachma access status`"));
    }
    alarm.map_or(Ok(Exit::Done), |alarm| Err(Failure::failed(alarm)))
}

/// The page for Prometheus. A backup without changes is as old as the command.
fn metrics(activity: &BackupActivity, has_users: bool, began: SystemTime) -> String {
    // This machine's clock may have been set back since.
    let current_at = activity.current_at.filter(|time| time.elapsed().is_ok()).unwrap_or(began);
    let age = activity
        .intact_at
        .map_or(current_at, |intact_at| intact_at.min(current_at))
        .elapsed()
        .unwrap_or_default()
        .as_secs_f64();
    let rows = [
        ("age_seconds", "gauge", "The backup has every change that was acknowledged this long ago", age),
        ("users_confirmed", "gauge", "Whether the nodes confirm the access list", f64::from(has_users)),
        ("changes_total", "counter", "Changes that this process has stored", activity.changes as f64),
        ("bytes_total", "counter", "Bytes that this process has stored", activity.bytes as f64),
    ];
    metrics_page("backup", &rows)
}

fn print(
    backup: &Backup,
    old: Option<&Backup>,
    age: BackupAge,
    verified: &VerificationReport,
    saved: &KnownUsers,
    format: Format,
) -> Outcome {
    let VerificationReport { objects, transactions, checks, checked, ledgers, definitions, periods, late, .. } =
        verified;
    warn_of_late_postings(*late);
    warn_of_wrong_closings(&verified.wrong_closings);
    if ledgers.len() > LEDGERS_LIMIT {
        output::remark(format!(
            "warning: the backup has {} ledgers, and a group can have accounts in {LEDGERS_LIMIT}, so a restore needs at \
             least {} groups. A standby checks whether a configuration has enough",
            ledgers.len(),
            ledgers.len().div_ceil(LEDGERS_LIMIT)
        ));
    }
    let cursor = |cut: Timestamp| ChangeCursor::before(backup.cluster(), cut).to_string();
    let hash = to_hex(backup.hash());
    let end = backup.end();
    let headers = ["ledger", "accounts", "debits", "credits", "held"];
    let mut rows = Vec::new();
    for (number, sums) in ledgers {
        let definition = definitions.get(number);
        // Every cluster has reserved accounts in ledger 1, even if it never uses that ledger.
        if definition.is_none() && sums.accounts == 0 && sums.posted == Some(0) && sums.pending == Some(0) {
            continue;
        }
        let ledger = definition.map_or_else(|| Cell::text(number), |definition| Cell::text(&definition.name));
        let scale = definition.map_or(0, |definition| definition.scale);
        let amount = |sum: Option<u128>| {
            sum.map_or_else(|| Cell::text("overflow"), |units| Cell::wide(Amount::of(units, scale)))
        };
        // The verification has proved that debits and credits are equal, so one sum fills both columns.
        rows.push(vec![
            ledger,
            Cell::number(sums.accounts),
            amount(sums.posted),
            amount(sums.posted),
            amount(sums.pending),
        ]);
    }
    if format == Format::Json {
        let ledgers: Vec<_> = rows.iter().map(|row| output::Object(headers.iter().zip(row).collect())).collect();
        let periods: Vec<_> =
            periods.iter().map(|(from, to)| json!({ "from": cursor(*from), "to": cursor(*to) })).collect();
        let (current_at, age_seconds) = match age {
            BackupAge::Known { end, age } => (Some(drachma_formats::date::show(end.0)), Some(age.as_secs())),
            BackupAge::Future(_) | BackupAge::Empty => (None, None),
        };
        output::json_line(&json!({
            "cluster": backup.cluster().to_string(),
            "objects": objects,
            "transactions": transactions,
            "checks": checks,
            "checked": checked.map(cursor),
            "cursor": cursor(end),
            "current_at": current_at,
            "age_seconds": age_seconds,
            "hash": hash,
            "ledgers": ledgers,
            "periods": periods,
            "covers": old.map(|old| to_hex(old.hash())),
            "access_list": saved.list.as_ref().map(|list| list.version.to_string()),
            "access_list_confirmed": saved.confirmed.map(|date| drachma_formats::date::show(date.0)),
            "wrong_closings": verified.wrong_closings.len(),
            "late_transactions": late.map_or(0, |late| late.transactions),
        }))?;
        return Ok(Exit::Done);
    }
    let verdict = if verified.are_closings_right() { "and its books are right" } else { "but its closings are wrong" };
    output::line(format!("The backup of cluster {} is intact, {verdict}.", backup.cluster()))?;
    output::print(format, &headers, &rows)?;
    let contents = [count(objects, "object"), count(transactions, "transaction"), count(checks, "check")];
    let mut lines = vec![format!("contents    {}", contents.join(", "))];
    // Before the gap in a restored cluster's keys lies only its creation, when it was still empty.
    for (from, to) in periods.iter().filter(|(_, to)| *to != FIRST_TIMESTAMP || *to == end) {
        lines.push(format!("restorable  from {} to {}", moment(*from), moment(*to)));
    }
    if *periods != [(FIRST_TIMESTAMP, end)] {
        lines.push(format!(
            "restorable  from the cluster's creation to {}, with --without-lost-keys or --without-keys",
            moment(end)
        ));
    }
    lines.push(match checked {
        Some(cut) => format!("checked     against the cluster's state up to {}", moment(*cut)),
        None => "checked     never against the cluster's state: no run of `drachma backup` has finished".to_owned(),
    });
    if let Some(old) = old {
        lines.push(format!(
            "covers      the old backup's ledger history, to its end at {}; not its earlier values of keys",
            moment(old.end())
        ));
        if old.cluster() != backup.cluster() {
            lines.push(format!(
                "restored    from cluster {}; keys that the restore left out are only in the old backup",
                old.cluster()
            ));
        }
    }
    lines.push(format!("age         it {}", describe_age(age)));
    lines.push(format!("users       {}", users::describe(saved)));
    lines.extend([format!("cursor      {}", cursor(end)), format!("last hash   {hash}")]);
    output::line(lines.join("\n"))?;
    Ok(Exit::Done)
}
