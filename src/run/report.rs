//! Run output: JSON lines or a table on standard output, a progress bar on standard error.
//!
//! A run never ends because of its output: payments continue if the reader has gone away or the report's disk is full.
//! The totals then go to standard error at the end.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Stdout, Write};

use drachma_admin::audit::AuditVerdict;
use drachma_admin::count;
use drachma_admin::replicas::Absence;
use drachma_client::{Level, books};
use drachma_formats::run_file::{Action, Row};
use drachma_protocol::model::Reason;
use serde::{Serialize, Serializer};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};

use super::plan::RunPlan;
use super::summary::Summary;
use crate::cli::output::{self, Format};

/// Files with at least this many rows have a progress bar, and their table only shows rows that failed.
const LONG_FILE_ROWS: usize = 1000;
/// The table shows rates and latencies from this many rows on. With fewer, they mostly measure connecting and failing
/// over.
const MIN_ROWS_FOR_RATES: u64 = 100;

/// The line of an executed row. Fields without a value are omitted.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct RowLine<'a> {
    pub(super) index: usize,
    pub(super) set: u64,
    pub(super) row: &'a str,
    pub(super) kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) groups: Option<Vec<u16>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) level: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) level_met: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) age_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
    #[serde(rename = "final", skip_serializing_if = "Option::is_none")]
    pub(super) is_final: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replayed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<Amount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) attempts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) latency_us: Option<u64>,
}

/// A balance. In JSON it is a string, like all amounts.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
pub(super) struct Amount(#[serde(serialize_with = "output::wide")] pub(super) books::Amount);

#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum ReplicaBalance {
    Amount(Amount),
    /// Its node does not respond.
    Absent(#[serde(serialize_with = "absence")] Absence),
}

fn absence<S: Serializer>(absence: impl Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&absence)
}

/// An account whose totals have changed, with its balance on every replica.
#[derive(Debug, Serialize)]
pub(super) struct BalancesLine {
    kind: &'static str,
    set: u64,
    account: String,
    replicas: BTreeMap<String, ReplicaBalance>,
}

impl BalancesLine {
    pub(super) fn new(set: u64, account: String, replicas: BTreeMap<String, ReplicaBalance>) -> BalancesLine {
        BalancesLine { kind: "balances", set, account, replicas }
    }
}

#[derive(Serialize)]
struct RunLine<'a> {
    kind: &'static str,
    run_id: &'a str,
}

/// The final outcome of a transfer that was open.
#[derive(Serialize)]
struct FinalLine {
    kind: &'static str,
    index: usize,
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

pub(super) struct RunReport {
    format: Format,
    out: BufWriter<Stdout>,
    // The error after which nothing more is written.
    write_error: Option<io::Error>,
    bar: ProgressBar,
    is_long: bool,
    has_sets: bool,
    // Whether the last line of the table is a balance.
    in_balances: bool,
    // Whether a shell has interrupted the table.
    needs_header: bool,
}

impl RunReport {
    pub(super) fn new(plan: &RunPlan) -> RunReport {
        let format = plan.format;
        let rows = plan.scenario.len();
        let run_id = plan.row_ids.run_id.as_str();
        let is_long = rows >= LONG_FILE_ROWS;
        let has_sets = plan.scenario.sets().len() > 1;
        let bar = if is_long && !plan.step && io::stderr().is_terminal() {
            let rate = |state: &ProgressState, out: &mut dyn std::fmt::Write| {
                let _ = write!(out, "{}/s", output::significant(state.per_sec()));
            };
            let style = ProgressStyle::with_template("{bar:40} {pos}/{len} rows, {rate}, {eta} left")
                .map(|style| style.with_key("rate", rate));
            ProgressBar::with_draw_target(Some(rows as u64), ProgressDrawTarget::stderr())
                .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        } else {
            ProgressBar::hidden()
        };
        let out = BufWriter::new(io::stdout());
        let mut report = RunReport {
            format,
            out,
            write_error: None,
            bar,
            is_long,
            has_sets,
            in_balances: false,
            needs_header: false,
        };
        report.write(|out| match format {
            Format::Json => json(out, &RunLine { kind: "run", run_id }),
            Format::Table => {
                writeln!(out, "{}", heading(plan))?;
                if is_long {
                    writeln!(out, "{rows} rows; successful transfers and reads are not listed")?;
                }
                writeln!(out)?;
                table_header(out, has_sets)
            }
        });
        report.flush();
        report
    }

    /// Leaves standard output to a shell, until the next row.
    pub(super) fn pause(&mut self) {
        self.needs_header = self.format == Format::Table;
        self.flush();
    }

    pub(super) fn print_row(&mut self, row: &Row<'_>, line: &RowLine<'_>) {
        self.bar.inc(1);
        let format = self.format;
        let is_long = self.is_long;
        let set = self.has_sets.then_some(line.set);
        self.end_balances();
        if std::mem::take(&mut self.needs_header) {
            self.write(|out| table_header(out, set.is_some()));
        }
        self.write(|out| match format {
            Format::Json => json(out, line),
            Format::Table if is_long && matches!(line.outcome, Some("committed" | "ok")) => Ok(()),
            Format::Table => {
                let groups: Vec<String> = line.groups.iter().flatten().map(|group| format!("g{group}")).collect();
                table_row(out, line.index, set, &describe_action(row), &groups.join(", "), &describe_result(line))
            }
        });
    }

    /// Prints accounts with their balances on every replica.
    pub(super) fn print_balances(&mut self, lines: &[BalancesLine]) {
        for line in lines {
            self.print_balance(line);
        }
    }

    fn print_balance(&mut self, line: &BalancesLine) {
        let format = self.format;
        let is_first = format == Format::Table && !std::mem::replace(&mut self.in_balances, true);
        let title = if self.has_sets { format!("replicas after set {}", line.set) } else { "replicas".to_owned() };
        self.write(|out| {
            if format == Format::Json {
                return json(out, line);
            }
            if is_first {
                writeln!(out, "\n{:>7}   balance  {title}", "account")?;
            }
            let (balance, replicas) = agreement(&line.replicas);
            writeln!(out, "{:>7} {balance:>9}  {replicas}", line.account)
        });
    }

    /// Prints the final outcome of a transfer whose outcome was not known at first.
    pub(super) fn print_final_outcome(&mut self, index: usize, reason: Option<Reason>) {
        self.end_balances();
        let format = self.format;
        let outcome = if reason.is_some() { "rejected" } else { "committed" };
        let reason = reason.map(|reason| reason.to_string());
        self.write(|out| match format {
            Format::Json => json(out, &FinalLine { kind: "final", index, outcome, reason }),
            Format::Table => {
                writeln!(out, "final outcome of row {index}: {}", describe_outcome(outcome, reason.as_deref()))
            }
        });
    }

    /// Prints the summary, on standard error if standard output has failed.
    ///
    /// # Errors
    /// If standard output failed for any reason except that it was closed.
    pub(super) fn print_summary(&mut self, summary: &Summary<'_>) -> io::Result<()> {
        self.bar.finish_and_clear();
        let format = self.format;
        self.write(|out| summarise(out, format, summary));
        self.flush();
        let Some(error) = self.write_error.take() else { return Ok(()) };
        // If standard error is lost, too, nothing else can be done.
        let _ = summarise(&mut io::stderr().lock(), format, summary);
        if format == Format::Table {
            output::remark(format!(
                "standard output was closed before the end of the report ({error}); the run continued.\nTo see every \
                 row, repeat it with `--run-id {}` and the same files; no payment is made twice.",
                summary.run_id
            ));
        }
        if error.kind() == ErrorKind::BrokenPipe { Ok(()) } else { Err(error) }
    }

    /// Flushes everything printed so far.
    pub(super) fn flush(&mut self) {
        self.write(Write::flush);
    }

    fn end_balances(&mut self) {
        if std::mem::take(&mut self.in_balances) {
            self.write(|out| writeln!(out));
        }
    }

    fn write(&mut self, write: impl FnOnce(&mut BufWriter<Stdout>) -> io::Result<()>) {
        if self.write_error.is_none() {
            self.write_error = write(&mut self.out).err();
        }
    }
}

/// The first line of the table. It has the run id, which is needed to repeat the run. A temporary cluster allows no
/// repeat, and is described instead.
fn heading(plan: &RunPlan) -> String {
    if !plan.is_temporary() {
        return format!("run {}", plan.row_ids.run_id);
    }
    let settings = &plan.settings;
    let nodes = count(settings.nodes().len(), "node");
    let groups = count(settings.groups().len(), "group");
    let mut text = format!("A temporary cluster of {nodes} in {groups}.");
    if settings.accounts() > 0 {
        text += &format!(" Each account starts with {}.", settings.initial_balance());
    }
    text
}

fn table_header(out: &mut impl Write, has_sets: bool) -> io::Result<()> {
    table_row(out, "row", has_sets.then_some("set"), "action", "groups", "result")
}

fn table_row(
    out: &mut impl Write,
    index: impl Display,
    set: Option<impl Display>,
    action: &str,
    groups: &str,
    result: &str,
) -> io::Result<()> {
    let set = set.map(|set| format!(" {set:>4}")).unwrap_or_default();
    writeln!(out, "{index:>7}{set}  {action:32} {groups:<8} {result}")
}

/// A row in words, such as `pay 3 from 1001 to 1002`.
fn describe_action(row: &Row<'_>) -> String {
    let level = if row.level == Level::Linearizable { String::new() } else { format!(" ({})", row.level) };
    match &row.action {
        Action::Fail(node) => format!("kill {node}"),
        Action::Recover(node) => format!("restart {node}"),
        Action::FailLeader => "kill the first group's leader".to_owned(),
        Action::Balance(account) => format!("balance of {account}{level}"),
        Action::Transfer(transfer) => {
            format!("pay {} from {} to {}{level}", transfer.amount, transfer.debit, transfer.credit)
        }
    }
}

/// The balance on which an account's running replicas agree, and their number. Otherwise the balance on each replica.
fn agreement(replicas: &BTreeMap<String, ReplicaBalance>) -> (String, String) {
    let amount = |balance: &ReplicaBalance| match balance {
        ReplicaBalance::Amount(amount) => Some(amount.0.to_string()),
        ReplicaBalance::Absent(_) => None,
    };
    let up: Vec<String> = replicas.values().filter_map(amount).collect();
    let Some(agreed) = up.first().filter(|first| up.iter().all(|other| other == *first)) else {
        let each = replicas.iter().map(|(node, balance)| match balance {
            ReplicaBalance::Amount(amount) => format!("{node} {}", amount.0),
            ReplicaBalance::Absent(absence) => format!("{node} {absence}"),
        });
        return ("differs".to_owned(), each.collect::<Vec<_>>().join(", "));
    };
    let mut text = format!("{} {}", up.len(), if up.len() == 1 { "up" } else { "agree" });
    for absence in [Absence::Down, Absence::Refused] {
        let count = replicas.values().filter(|balance| **balance == ReplicaBalance::Absent(absence)).count();
        if count > 0 {
            text += &format!(", {count} {absence}");
        }
    }
    (agreed.clone(), text)
}

fn json(out: &mut impl Write, line: &impl Serialize) -> io::Result<()> {
    writeln!(out, "{}", output::json(line)?)
}

fn summarise(out: &mut impl Write, format: Format, summary: &Summary<'_>) -> io::Result<()> {
    if format == Format::Json {
        return json(out, summary);
    }
    let outcome = |(name, count): (&&str, &u64)| match *name {
        "ok" => format!("{count} read"),
        "committed" if summary.replayed > 0 => format!("{count} committed ({} replayed)", summary.replayed),
        _ => format!("{count} {name}"),
    };
    let outcomes: Vec<String> = summary.outcomes.iter().map(outcome).collect();
    let interrupted = if summary.interrupted { ", interrupted" } else { "" };
    writeln!(out, "\n{} rows: {}{interrupted}", summary.rows, outcomes.join(", "))?;
    if summary.level_not_met > 0 {
        writeln!(out, "consistency level not met: {}", count(summary.level_not_met as usize, "row"))?;
    }
    if summary.rows >= MIN_ROWS_FOR_RATES {
        let wall = output::latency((summary.wall_s * 1e6) as u64);
        let rate = output::significant(summary.committed_per_s);
        let gap = output::latency((summary.longest_gap_ms * 1e3) as u64);
        writeln!(out, "{rate} committed/s in {wall}; longest time without an answer: {gap}")?;
        for (kind, latency) in [("transfer", summary.latency_us.transfer), ("balance", summary.latency_us.balance)] {
            if let Some(latency) = latency {
                let [p50, p99, max] = [latency.p50, latency.p99, latency.max].map(output::latency);
                writeln!(out, "{kind} latency: p50 {p50}, p99 {p99}, max {max}")?;
            }
        }
    }
    let Some(audit) = summary.audit else { return writeln!(out, "audit: skipped; it needs the permission `operate`") };
    let verdict = match audit.verdict {
        AuditVerdict::Clean => "clean",
        AuditVerdict::Incomplete => "incomplete",
        AuditVerdict::Violated => "violated",
    };
    let conserved = match audit.conserved {
        Some(true) => "money is conserved",
        Some(false) => "money is not conserved",
        None => "totals not checked",
    };
    writeln!(
        out,
        "audit: {verdict}; {conserved}, {} acknowledged, {} missing, {} doubled, {} in doubt, {} replicas",
        audit.acknowledged, audit.missing, audit.doubled, audit.in_doubt, audit.replicas
    )?;
    audit.findings.iter().try_for_each(|finding| writeln!(out, "  {finding}"))
}

fn describe_outcome(outcome: &str, reason: Option<&str>) -> String {
    reason.map_or_else(|| outcome.to_owned(), |reason| format!("{outcome}: {reason}"))
}

/// The last column of a table's row.
fn describe_result(line: &RowLine<'_>) -> String {
    let Some(outcome) = line.outcome else {
        return if line.node.is_some() { "done" } else { "no leader" }.to_owned();
    };
    let mut text = match line.value {
        Some(value) => value.0.to_string(),
        None => describe_outcome(outcome, line.reason.as_deref()),
    };
    if line.reason == Some(Reason::ExceedsCredits.to_string()) {
        text += " (insufficient funds)";
    }
    if line.replayed == Some(true) {
        text += " (replayed)";
    }
    if line.level_met == Some(false) {
        text += " (level not met)";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balance(negative: bool, magnitude: u128) -> Amount {
        Amount(books::Amount::signed(drachma_protocol::model::Balance { negative, magnitude }, 0))
    }

    #[test]
    fn the_table_names_replicas_only_if_they_differ() {
        let shown = |amounts: [Option<u128>; 3]| {
            let balances = amounts.map(|amount| {
                amount.map_or(ReplicaBalance::Absent(Absence::Down), |units| {
                    ReplicaBalance::Amount(balance(false, units))
                })
            });
            let (balance, replicas) =
                agreement(&["n1", "n2", "n3"].map(str::to_owned).into_iter().zip(balances).collect());
            format!("{balance}: {replicas}")
        };
        assert_eq!(shown([Some(9), Some(9), Some(9)]), "9: 3 agree");
        assert_eq!(shown([None, Some(9), Some(9)]), "9: 2 agree, 1 down");
        assert_eq!(shown([None, None, Some(9)]), "9: 1 up, 2 down");
        assert_eq!(shown([Some(9), None, Some(7)]), "differs: n1 9, n2 down, n3 7");
    }

    #[test]
    fn fields_without_a_value_are_left_out() {
        let line =
            RowLine { index: 4, set: 2, row: "F(n3)", kind: "fail", node: Some("n3".into()), ..RowLine::default() };
        let text = r#"{"index":4,"set":2,"row":"F(n3)","kind":"fail","node":"n3"}"#;
        assert_eq!(serde_json::to_string(&line).expect("fine"), text);
    }

    #[test]
    fn rows_have_stable_json_keys() {
        let line = RowLine {
            index: 0,
            set: 1,
            row: "(7)",
            kind: "balance",
            id: Some("0a".into()),
            groups: Some(vec![1, 2]),
            level: Some("any".into()),
            level_met: Some(false),
            age_us: Some(70),
            outcome: Some("ok"),
            reason: Some("closed".into()),
            is_final: Some(true),
            replayed: Some(true),
            value: Some(balance(true, 5)),
            node: None,
            attempts: Some(1),
            latency_us: Some(600),
        };
        let text = concat!(
            r#"{"index":0,"set":1,"row":"(7)","kind":"balance","id":"0a","groups":[1,2],"level":"any","#,
            r#""level_met":false,"age_us":70,"outcome":"ok","reason":"closed","final":true,"replayed":true,"value":"-5","attempts":1,"latency_us":600}"#
        );
        assert_eq!(serde_json::to_string(&line).expect("fine"), text);
    }

    #[test]
    fn json_has_balances_as_strings_and_stopped_nodes_as_down() {
        let replicas = [
            ("n1".to_owned(), ReplicaBalance::Amount(balance(false, 9))),
            ("n2".to_owned(), ReplicaBalance::Absent(Absence::Down)),
        ];
        let line = BalancesLine::new(3, u128::MAX.to_string(), replicas.into());
        let text = concat!(
            r#"{"kind":"balances","set":3,"account":"340282366920938463463374607431768211455","#,
            r#""replicas":{"n1":"9","n2":"down"}}"#
        );
        assert_eq!(serde_json::to_string(&line).expect("fine"), text);
    }
}
