//! The report of a merge. The file has one line for every finding, and then the summary; the terminal gets examples.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use drachma_backup::Verified;
use drachma_formats::date;
use drachma_protocol::model::Outcome;
use drachma_protocol::recover::{Finding, GroupPlan, LostRows, Plan, Repair};
use drachma_protocol::time::Timestamp;
use serde_json::json;

use super::{at, begin_file, unfinished};
use crate::cli::exit::Failure;
use crate::cli::output::{self, Cell, Format, Object};

/// The number of findings of each kind that the terminal gets.
const EXAMPLES: usize = 3;
/// The same for shards.
const SHARDS: usize = 8;
const GROUPS: [&str; 7] = ["group", "state", "collected", "voters", "used", "stopped_at", "mark"];

/// A report that is being written.
pub(super) struct Report {
    file: BufWriter<File>,
    path: PathBuf,
    plan: Plan,
    warnings: Vec<String>,
    /// For each kind of finding: their number, and the first transactions.
    kinds: BTreeMap<&'static str, (u64, Vec<String>)>,
    /// For each ledger: the sum that its suspense account has paid.
    suspense: BTreeMap<u32, u128>,
}

impl Report {
    /// Begins the unfinished file for `path`.
    pub(super) fn new(path: &Path, plan: &Plan, warnings: Vec<String>) -> Result<Report, Failure> {
        let (file, (kinds, suspense)) = (BufWriter::new(begin_file(path)?), Default::default());
        Ok(Report { file, path: unfinished(path), plan: plan.clone(), warnings, kinds, suspense })
    }

    /// Shows what is known before the merge runs.
    pub(super) fn show_plan(&self, format: Format) -> Result<(), Failure> {
        self.warnings.iter().for_each(|warning| output::remark(format!("warning: {warning}")));
        if format == Format::Json {
            return Ok(());
        }
        let Plan { groups, damaged, missing, awaited, exact_until } = &self.plan;
        output::print(format, &GROUPS, &Vec::from_iter(groups.iter().map(group_row)))?;
        for (shards, what) in [(damaged, "Shards without a healthy group"), (missing, "Shards on no surviving disk")] {
            if !shards.is_empty() {
                let rest =
                    if shards.len() > SHARDS { format!(" and {} more", shards.len() - SHARDS) } else { String::new() };
                output::line(format!("{what}: {}{rest}", output::list(shards.iter().take(SHARDS))))?;
            }
        }
        for GroupPlan { group, lost, .. } in groups.iter().filter(|it| !it.lost.is_empty()) {
            let count: u64 = lost.iter().fold(0, |sum, it| sum.saturating_add(it.count));
            output::line(format!("The backup stands in for {count} damaged rows of {group}."))?;
        }
        if !awaited.is_empty() {
            output::line(format!("Lost groups that transactions in doubt wait for: {}", output::list(awaited)))?;
        }
        Ok(output::line(match exact_until {
            None => "Nothing is lost.".to_owned(),
            Some(it) => format!(
                "Changes from {} on may be lost. Resend every request since then that was committed or unknown, under its id.",
                date::show(it.date.0)
            ),
        })?)
    }

    /// Writes a finding.
    pub(super) fn add(&mut self, finding: &Finding) -> Result<(), Failure> {
        let Finding { at: moment, txn, name, what } = finding;
        let (count, examples) = self.kinds.entry(what.kind()).or_default();
        *count += 1;
        if examples.len() < EXAMPLES {
            examples.push(name.as_ref().map_or_else(|| txn.to_string(), ToString::to_string));
        }
        if let Repair::Suspense(transfer) = what {
            let sum = self.suspense.entry(transfer.ledger).or_default();
            *sum = sum.saturating_add(transfer.amount);
        }
        let mut fields = vec![
            ("kind", Cell::text(what.kind())),
            ("at", Cell::moment(moment.date)),
            ("id", Cell::text(txn.id)),
            ("first", Cell::number(txn.first)),
            ("name", Cell::maybe(name.as_ref())),
        ];
        fields.extend(details(what));
        let line = output::json(&Object(fields)).map_err(Failure::failed)?;
        writeln!(self.file, "{line}").map_err(at(&self.path))
    }

    /// Writes and shows the summary.
    pub(super) fn end(mut self, verified: &Verified, format: Format) -> Result<(), Failure> {
        let Plan { groups, damaged, missing, awaited, exact_until } = &self.plan;
        let lost = groups.iter().flat_map(|it| it.lost.iter().map(|rows| (it.group, rows)));
        let lost = Vec::from_iter(lost.map(|(group, LostRows { what, count, from, to })| {
            json!({ "group": group.to_string(), "what": what, "count": count, "from": shown(*from), "to": shown(*to) })
        }));
        let groups = groups.iter().map(|group| Object(GROUPS.into_iter().zip(group_row(group)).collect()));
        let [damaged, missing] = [damaged, missing].map(|all| Vec::from_iter(all.iter().map(ToString::to_string)));
        let counts = BTreeMap::from_iter(self.kinds.iter().map(|(kind, (count, _))| (*kind, *count)));
        let sums = BTreeMap::from_iter(self.suspense.iter().map(|(ledger, sum)| (ledger.to_string(), sum.to_string())));
        let resend = exact_until.map(|it| it.date.0);
        let summary = json!({
            "kind": "summary", "resend_from": resend.map(date::show), "resend_from_us": resend,
            "groups": Vec::from_iter(groups), "damaged_shards": damaged, "missing_shards": missing, "lost_rows": lost,
            "awaited_groups": Vec::from_iter(awaited.iter().map(ToString::to_string)),
            "transactions": verified.transactions, "findings": counts, "suspense": sums, "warnings": self.warnings,
        });
        writeln!(self.file, "{summary}").and_then(|()| self.file.flush()).map_err(at(&self.path))?;
        if format == Format::Json {
            return Ok(output::json_line(&summary)?);
        }
        if !self.kinds.is_empty() {
            let rows =
                self.kinds.iter().map(|(kind, it)| vec![Cell::text(kind), Cell::number(it.0), Cell::list(&it.1)]);
            output::print(format, &["finding", "count", "first"], &Vec::from_iter(rows))?;
        }
        for (ledger, sum) in &self.suspense {
            output::line(format!("The suspense account of ledger {ledger} pays {sum}."))?;
        }
        let (transactions, findings) = (verified.transactions, counts.values().sum::<u64>());
        Ok(output::line(format!("The result is verified: {transactions} transactions, {findings} findings."))?)
    }
}

/// The date of a timestamp, rounded up.
pub(super) fn shown(timestamp: Timestamp) -> String {
    date::show(timestamp.0.div_ceil(1000))
}

fn group_row(group: &GroupPlan) -> Vec<Cell> {
    let state = match group {
        GroupPlan { chosen: None, .. } => "no usable replica",
        GroupPlan { is_at_hole: true, .. } => "stopped at damage",
        GroupPlan { stopped: Some(_), .. } => "an entry cannot be applied",
        GroupPlan { went_back: true, .. } => "went back in time",
        GroupPlan { is_healthy: true, .. } => "healthy",
        _ if 2 * group.nodes.len() <= group.voters => "majority lost",
        _ => "too few intact replicas",
    };
    vec![
        Cell::text(group.group),
        Cell::text(state),
        Cell::list(&group.nodes),
        Cell::number(group.voters),
        Cell::maybe(group.chosen),
        group.stopped.map_or(Cell::None, Cell::number),
        group.chosen.map_or(Cell::None, |_| Cell::moment(group.mark.date)),
    ]
}

fn details(repair: &Repair) -> Vec<(&'static str, Cell)> {
    match repair {
        Repair::Completed | Repair::Adopted | Repair::Aborted | Repair::Dropped => Vec::new(),
        Repair::RecordRebuilt | Repair::PartlyLost => Vec::new(),
        Repair::BundleEnded(Outcome::Committed) => vec![("outcome", Cell::text("committed"))],
        Repair::BundleEnded(Outcome::Rejected(reason)) => {
            vec![("outcome", Cell::text("rejected")), ("reason", Cell::text(reason))]
        }
        Repair::KeyLost(key) => vec![("key", Cell::Bytes(key.as_bytes().to_vec()))],
        Repair::AccountRecreated(id) | Repair::AccountReopened(id) | Repair::FreezePassed(id) => {
            vec![("account", Cell::number(*id))]
        }
        Repair::ClosingDropped(it) => vec![("ledger", Cell::number(it.ledger)), ("before", Cell::moment(it.before))],
        Repair::HoldRecreated(hold) | Repair::HoldVoided(hold) => vec![("hold", Cell::text(hold))],
        Repair::Suspense(it) => vec![
            ("transfer", Cell::text(it.id)),
            ("ledger", Cell::number(it.ledger)),
            ("from", Cell::number(it.debit)),
            ("to", Cell::number(it.credit)),
            ("amount", Cell::number(it.amount)),
        ],
    }
}
