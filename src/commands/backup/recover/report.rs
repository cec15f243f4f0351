//! The report of a merge. The file has one line for every finding, and then the summary; the terminal gets examples.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use drachma_backup::VerificationReport;
use drachma_formats::date;
use drachma_ledger::recover::{
    GroupPlan, LostRows, NamedAccount, OmittedTransaction, RecoveryFinding, RecoveryPlan, ResendDates,
};
use drachma_protocol::time::Timestamp;
use serde_json::json;

use super::{begin_file, path_error, unfinished_path};
use crate::cli::exit::Failure;
use crate::cli::output::{self, Cell, Format, Object};

/// The number of findings of each kind that the terminal gets.
const EXAMPLES_SHOWN: usize = 3;
/// The number of shards that the terminal gets in a list.
const SHARDS_SHOWN: usize = 8;
const GROUP_COLUMNS: [&str; 8] = ["group", "state", "collected", "old_copies", "voters", "used", "stopped_at", "mark"];
/// The one loss that leaves no trace and no bound: the later entries of such a group look like a complete history.
const ASSUMPTION: &str = "no group has ever resumed its work on old copies of its disks";

pub(super) struct RecoveryReport {
    file: BufWriter<File>,
    path: PathBuf,
    plan: RecoveryPlan,
    warnings: Vec<String>,
    kinds: BTreeMap<&'static str, FindingsOfKind>,
}

#[derive(Default)]
struct FindingsOfKind {
    count: u64,
    examples: Vec<String>,
}

impl RecoveryReport {
    /// Begins the unfinished file for `path`.
    pub(super) fn new(path: &Path, plan: &RecoveryPlan, mut warnings: Vec<String>) -> Result<RecoveryReport, Failure> {
        if plan.ignores_backup {
            warnings.push("the backup is not used, because it was continued after a group went back".to_owned());
        }
        for GroupPlan { group, old_copies, .. } in plan.groups.iter().filter(|plan| !plan.old_copies.is_empty()) {
            warnings.push(format!(
                "OLD COPY: the data of {} has less than {group} has seen it acknowledge, so it does not count as a voter. If a \
                 newer disk exists, or the salvage file is from an earlier time, collect it again",
                output::list(old_copies)
            ));
        }
        let file = BufWriter::new(begin_file(path)?);
        Ok(RecoveryReport { file, path: unfinished_path(path), plan: plan.clone(), warnings, kinds: BTreeMap::new() })
    }

    /// Shows what is known before the merge runs.
    pub(super) fn show_plan(&self, format: Format) -> Result<(), Failure> {
        for warning in &self.warnings {
            output::remark(format!("warning: {warning}"));
        }
        if format == Format::Json {
            return Ok(());
        }
        let RecoveryPlan { groups, damaged, missing, awaited, .. } = &self.plan;
        output::print(format, &GROUP_COLUMNS, &groups.iter().map(group_row).collect::<Vec<_>>())?;
        for (shards, title) in [(damaged, "Shards without a healthy group"), (missing, "Shards on no surviving disk")] {
            if !shards.is_empty() {
                let rest = if shards.len() > SHARDS_SHOWN {
                    format!(" and {} more", shards.len() - SHARDS_SHOWN)
                } else {
                    String::new()
                };
                output::line(format!("{title}: {}{rest}", output::list(shards.iter().take(SHARDS_SHOWN))))?;
            }
        }
        for GroupPlan { group, lost, .. } in groups.iter().filter(|plan| !plan.lost.is_empty()) {
            let count: u64 = lost.iter().fold(0, |sum, rows| sum.saturating_add(rows.count));
            output::line(format!("The backup stands in for {count} damaged rows of {group}."))?;
        }
        if !awaited.is_empty() {
            output::line(format!("Lost groups that transactions in doubt wait for: {}", output::list(awaited)))?;
        }
        Ok(())
    }

    pub(super) fn add(&mut self, finding: &RecoveryFinding) -> Result<(), Failure> {
        let FindingsOfKind { count, examples } = self.kinds.entry(finding.kind()).or_default();
        *count += 1;
        if examples.len() < EXAMPLES_SHOWN {
            examples.push(subject(finding));
        }
        let mut fields = vec![("kind", Cell::text(finding.kind()))];
        fields.extend(details(finding));
        let line = output::json(&Object(fields)).map_err(Failure::failed)?;
        writeln!(self.file, "{line}").map_err(path_error(&self.path))
    }

    pub(super) fn end(
        mut self,
        verified: &VerificationReport,
        resend: ResendDates,
        format: Format,
    ) -> Result<(), Failure> {
        if resend.safe.0 > date::now() {
            let warning = "the cluster's dates are ahead of this machine's clock, so choose the requests to resend by the dates \
                           in their receipts, not by your own clock";
            output::remark(format!("warning: {warning}"));
            self.warnings.push(warning.to_owned());
        }
        let RecoveryPlan { groups, damaged, missing, awaited, .. } = &self.plan;
        let mut lost = Vec::new();
        for plan in groups {
            for LostRows { what, count, from, to } in &plan.lost {
                lost.push(json!({
                    "group": plan.group.to_string(),
                    "what": what,
                    "count": count,
                    "from": format_timestamp(*from),
                    "to": format_timestamp(*to),
                }));
            }
        }
        let groups = groups.iter().map(|group| Object(GROUP_COLUMNS.into_iter().zip(group_row(group)).collect()));
        let [damaged, missing] = [damaged, missing].map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>());
        let counts: BTreeMap<_, _> = self.kinds.iter().map(|(kind, found)| (*kind, found.count)).collect();
        let resend_from = date::show(resend.safe.0);
        let if_current = resend.if_current.map(|date| date::show(date.0));
        let summary = json!({
            "kind": "summary",
            "resend_from": resend_from,
            "resend_from_us": resend.safe.0,
            "resend_from_if_current": if_current,
            "assumes": ASSUMPTION,
            "groups": groups.collect::<Vec<_>>(),
            "damaged_shards": damaged,
            "missing_shards": missing,
            "lost_rows": lost,
            "awaited_groups": awaited.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "transactions": verified.transactions,
            "findings": counts,
            "warnings": self.warnings,
        });
        writeln!(self.file, "{summary}").and_then(|()| self.file.flush()).map_err(path_error(&self.path))?;
        if format == Format::Json {
            return Ok(output::json_line(&summary)?);
        }
        if !self.kinds.is_empty() {
            let rows = self
                .kinds
                .iter()
                .map(|(kind, found)| vec![Cell::text(kind), Cell::number(found.count), Cell::list(&found.examples)]);
            output::print(format, &["finding", "count", "first"], &rows.collect::<Vec<_>>())?;
        }
        output::line(format!(
            "The result is verified: it has {}.",
            drachma_admin::count(verified.transactions, "transaction")
        ))?;
        output::line(format!(
            "Transactions from {resend_from} on may be missing, in any group, and some have left no trace.\n\
             Resend every request since then that was committed or unknown, under its name or id, and in its order.\n\
             The result may differ where the report says `order`, and for conditions, sweeps and holds that expire.\n\
             That date assumes that {ASSUMPTION}. Otherwise use the copies' date."
        ))?;
        if resend.if_current == Some(resend.safe) {
            return Ok(());
        }
        let needed = if_current.map_or_else(
            || "only requests with an unknown outcome need resending".to_owned(),
            |date| format!("you may begin at {date}"),
        );
        Ok(output::line(format!(
            "No disk can prove that it is not an old copy, so that date is near the quietest group's last write.\n\
             If you have collected each node's latest disk, and no snapshot or earlier salvage file, {needed}."
        ))?)
    }
}

/// The date of a timestamp, rounded up.
pub(super) fn format_timestamp(timestamp: Timestamp) -> String {
    date::show(timestamp.0.div_ceil(1000))
}

fn group_row(group: &GroupPlan) -> Vec<Cell> {
    let state = match group {
        GroupPlan { chosen: None, .. } => "no usable replica",
        GroupPlan { is_at_hole: true, .. } => "stopped at damage",
        GroupPlan { stopped: Some(_), .. } => "an entry cannot be applied",
        GroupPlan { rolled_back: true, .. } => "went back in time",
        GroupPlan { is_healthy: true, .. } => "healthy",
        _ if 2 * group.nodes.len().saturating_sub(group.old_copies.len()) <= group.voters => "majority lost",
        _ => "too few intact replicas",
    };
    vec![
        Cell::text(group.group),
        Cell::text(state),
        Cell::list(&group.nodes),
        Cell::list(&group.old_copies),
        Cell::number(group.voters),
        Cell::maybe(group.chosen),
        group.stopped.map_or(Cell::None, Cell::number),
        group.chosen.map_or(Cell::None, |_| Cell::moment(group.watermark.date)),
    ]
}

fn account((id, name): &NamedAccount) -> String {
    name.as_ref().map_or_else(|| id.to_string(), ToString::to_string)
}

/// What a finding is about, for the terminal.
fn subject(finding: &RecoveryFinding) -> String {
    match finding {
        RecoveryFinding::LeftOut(OmittedTransaction { name: Some(name), .. }) => name.to_string(),
        RecoveryFinding::LeftOut(OmittedTransaction { txn, .. }) => txn.id.to_string(),
        RecoveryFinding::LostKey(key, _) | RecoveryFinding::KeyOrder(key) => key.as_bytes().escape_ascii().to_string(),
        RecoveryFinding::UnknownKeys(shard) => shard.to_string(),
        RecoveryFinding::AccountOrder(named) => account(named),
    }
}

fn details(finding: &RecoveryFinding) -> Vec<(&'static str, Cell)> {
    let bytes = |bytes: &[u8]| Cell::Bytes(bytes.to_vec());
    match finding {
        RecoveryFinding::LeftOut(OmittedTransaction { at, txn, name, accounts, cause }) => vec![
            ("cause", Cell::text(cause.name())),
            ("at", Cell::moment(at.date)),
            ("id", Cell::text(txn.id)),
            ("first", Cell::number(txn.first)),
            ("name", Cell::maybe(name.as_ref())),
            ("accounts", Cell::list(accounts.iter().map(account))),
        ],
        RecoveryFinding::LostKey(key, value) => vec![
            ("key", bytes(key.as_bytes())),
            ("last_value", value.as_ref().map_or(Cell::None, |value| bytes(value.as_bytes()))),
        ],
        RecoveryFinding::UnknownKeys(shard) => vec![("shard", Cell::text(shard))],
        RecoveryFinding::AccountOrder((id, name)) => {
            vec![("account", Cell::number(*id)), ("name", Cell::maybe(name.as_ref()))]
        }
        RecoveryFinding::KeyOrder(key) => vec![("key", bytes(key.as_bytes()))],
    }
}
