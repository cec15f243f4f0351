//! `drachma-bench figures`: throughput and latency of many kinds of raw transfers. `docs/reference/performance.md` shows
//! some of its rows.
//!
//! Each measurement is a separate run of this program with the options that the row shows. The rows take turns, round by
//! round, so that a temporary load on the machine affects all of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args;
use drachma::exit::{Exit, Failure, Outcome};
use drachma::local::temporary_directory;
use drachma::output;
use drachma_formats::units;

use crate::cost::Cost;
use crate::result::{ResultFile, RunResult};

/// `drachma-bench figures`.
#[derive(Args, Clone, Debug)]
pub(crate) struct FiguresOptions {
    /// Runs per row; the table shows their median, minimum and maximum
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Duration of a run
    #[arg(long, default_value = "4s", value_parser = units::parse)]
    duration: Duration,
    /// Another build of `drachma-bench`: run each row with both in turn, and compare them
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
    /// Names of the rows to measure [default: all that need no preload]
    #[arg(value_name = "ROW")]
    rows: Vec<String>,
}

/// One measurement: a workload and its options, for `run --embedded`. Without a workload it is `transfer`.
struct Row {
    name: &'static str,
    what: &'static str,
    options: &'static str,
}

impl Row {
    /// The words after `drachma-bench`.
    fn command(&self) -> impl Iterator<Item = &'static str> + use<> {
        let workload = self.options.starts_with("--").then_some("transfer");
        ["run"].into_iter().chain(workload).chain(self.options.split(' ')).chain(["--embedded"])
    }
}

const fn row(name: &'static str, what: &'static str, options: &'static str) -> Row {
    Row { name, what, options }
}

const ROWS: [Row; 32] = [
    row("batches", "batches of 8,189, one client", "--batch 8189 --clients 1"),
    row("batches-4", "the same, four in flight", "--batch 8189 --clients 1 --in-flight 4"),
    row(
        "large",
        "the same, 1,000,000 accounts, 20,000,000 ids stored",
        "--batch 8189 --clients 1 --in-flight 4 --accounts 1000000 --preload 20000000",
    ),
    row("singles", "single transfers, 1,000 clients", "--batch 1 --clients 1000 --connections 16"),
    row("singles-1000", "single transfers, 1,000 connections", "--batch 1 --clients 1000 --connections 1000"),
    row("singles-128", "single transfers, 128 connections", "--batch 1 --clients 128 --connections 128"),
    row("single", "one client", "--batch 1 --clients 1"),
    row("reads", "reads, 1,000 clients", "--batch 1 --clients 1000 --connections 16 --reads 100"),
    row("reads-128", "reads, 128 connections", "--batch 1 --clients 128 --connections 128 --reads 100"),
    row("hot", "half from one account", "--batch 1 --clients 1000 --connections 16 --hot 1 --hot-share 50"),
    row(
        "hot-reads",
        "the same, 1 % reads",
        "--batch 1 --clients 1000 --connections 16 --hot 1 --hot-share 50 --reads 1",
    ),
    row("hot-all", "nearly all from one account", "--batch 1 --clients 1000 --connections 16 --hot 1 --hot-share 99"),
    row(
        "local",
        "two groups, all transfers within one",
        "--groups 2 --batch 1 --clients 1000 --connections 16 --across 0",
    ),
    row(
        "across",
        "two groups, all transfers across",
        "--groups 2 --batch 1 --clients 1000 --connections 16 --across 100",
    ),
    row("half", "two groups, half across", "--groups 2 --batch 1 --clients 1000 --connections 16 --across 50"),
    row(
        "half-hot",
        "the same, half from one account",
        "--groups 2 --batch 1 --clients 1000 --connections 16 --across 50 --hot 1 --hot-share 50",
    ),
    row("single-local", "two groups, one client, within a group", "--groups 2 --batch 1 --clients 1 --across 0"),
    row("single-across", "two groups, one client, across", "--groups 2 --batch 1 --clients 1 --across 100"),
    row(
        "batches-local",
        "two groups of one replica, batches within a group",
        "--groups 2 --replicas 1 --batch 8189 --clients 2 --in-flight 2 --accounts 100000 --across 0",
    ),
    row(
        "batches-across",
        "the same, across",
        "--groups 2 --replicas 1 --batch 8189 --clients 2 --in-flight 2 --accounts 100000 --across 100",
    ),
    row(
        "loaded-local",
        "two groups of one replica, 4,000 clients, within a group",
        "--groups 2 --replicas 1 --batch 1 --clients 4000 --connections 2 --accounts 100000 --across 0",
    ),
    row(
        "loaded-across",
        "the same, across",
        "--groups 2 --replicas 1 --batch 1 --clients 4000 --connections 2 --accounts 100000 --across 100",
    ),
    row(
        "holds-local",
        "two groups of one replica, one hold a transaction, within a group",
        "--groups 2 --replicas 1 --batch 1 --clients 4000 --connections 2 --accounts 100000 --pending 100 --across 0",
    ),
    row(
        "holds-across",
        "the same, across",
        "--groups 2 --replicas 1 --batch 1 --clients 4000 --connections 2 --accounts 100000 --pending 100 --across 100",
    ),
    row(
        "alone-local",
        "two groups of one replica, one client, within a group",
        "--groups 2 --replicas 1 --batch 1 --clients 1 --across 0",
    ),
    row("alone-across", "the same, across", "--groups 2 --replicas 1 --batch 1 --clients 1 --across 100"),
    row("three", "three groups", "--groups 3 --batch 1 --clients 3000 --connections 16 --across 0"),
    row("keys", "three keys a transaction, and three reads", "cycle --clients 1000 --connections 16 --records 100000"),
    row("keys-across", "the same, two groups", "cycle --groups 2 --clients 1000 --connections 16 --records 100000"),
    row("batches-tls", "batches of 8,189, one client, with TLS", "--batch 8189 --clients 1 --tls"),
    row("singles-tls", "single transfers, 1,000 clients, with TLS", "--batch 1 --clients 1000 --connections 16 --tls"),
    row("single-tls", "one client, with TLS", "--batch 1 --clients 1 --tls"),
];

/// A reported result of a run.
#[derive(Clone, Copy)]
enum Figure {
    Rate,
    P50,
    P99,
    ReadP99,
    Cpu,
    NodesCpu,
}

impl Figure {
    /// Its value. Times are in milliseconds, except for CPU time in microseconds.
    fn of(self, run: &RunResult) -> Option<f64> {
        let milliseconds = |micros: u64| micros as f64 / 1e3;
        let reads = run.latency_us.get("balance");
        let main = run.latency_us.get("transfer").or(run.latency_us.get("transaction")).or(reads);
        match self {
            Figure::Rate => Some(run.committed_per_s + run.read_per_s),
            Figure::P50 => main.map(|latencies| milliseconds(latencies.p50)),
            Figure::P99 => main.map(|latencies| milliseconds(latencies.p99)),
            Figure::ReadP99 => reads.map(|latencies| milliseconds(latencies.p99)),
            Figure::Cpu => run.per_operation.as_ref().map(|cost| cost.cpu_us),
            Figure::NodesCpu => run.per_operation.as_ref().map(Cost::of_all_nodes),
        }
    }

    /// Three significant digits.
    fn told(value: f64) -> String {
        if value < 100.0 {
            return if value < 10.0 { format!("{value:.2}") } else { format!("{value:.1}") };
        }
        let unit = 10u64.pow(value.log10() as u32 - 2);
        let digits = ((value / unit as f64).round() as u64 * unit).to_string();
        let thousands = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
        thousands.collect::<Vec<_>>().join(",")
    }
}

/// The ratio of a result to that of another row, or the result alone.
struct Ratio {
    what: &'static str,
    figure: Figure,
    of: &'static str,
    to: Option<&'static str>,
}

const RATIOS: [Ratio; 22] = [
    Ratio {
        what: "rate, half from one account, relative to uniform accounts",
        figure: Figure::Rate,
        of: "hot",
        to: Some("singles"),
    },
    Ratio {
        what: "rate, the same with 1 % reads, relative to none",
        figure: Figure::Rate,
        of: "hot-reads",
        to: Some("hot"),
    },
    Ratio { what: "p99 of these reads, ms", figure: Figure::ReadP99, of: "hot-reads", to: None },
    Ratio {
        what: "rate, half across, half from one account, relative to uniform accounts",
        figure: Figure::Rate,
        of: "half-hot",
        to: Some("half"),
    },
    Ratio {
        what: "rate, across groups, relative to within one",
        figure: Figure::Rate,
        of: "across",
        to: Some("local"),
    },
    Ratio { what: "CPU, across groups, relative to within one", figure: Figure::Cpu, of: "across", to: Some("local") },
    Ratio {
        what: "rate in batches, across groups, relative to within one",
        figure: Figure::Rate,
        of: "batches-across",
        to: Some("batches-local"),
    },
    Ratio {
        what: "CPU in batches, across groups, relative to within one",
        figure: Figure::Cpu,
        of: "batches-across",
        to: Some("batches-local"),
    },
    Ratio {
        what: "nodes' CPU in batches, across groups, relative to within one",
        figure: Figure::NodesCpu,
        of: "batches-across",
        to: Some("batches-local"),
    },
    Ratio {
        what: "nodes' CPU for single transfers, across groups, relative to within one",
        figure: Figure::NodesCpu,
        of: "loaded-across",
        to: Some("loaded-local"),
    },
    Ratio {
        what: "nodes' CPU for holds, across groups, relative to within one",
        figure: Figure::NodesCpu,
        of: "holds-across",
        to: Some("holds-local"),
    },
    Ratio {
        what: "p50 of one client with one replica a group, across groups, relative to within one",
        figure: Figure::P50,
        of: "alone-across",
        to: Some("alone-local"),
    },
    Ratio {
        what: "p50 of one client, across groups, relative to within one",
        figure: Figure::P50,
        of: "single-across",
        to: Some("single-local"),
    },
    Ratio {
        what: "CPU of one client, across groups, relative to within one",
        figure: Figure::Cpu,
        of: "single-across",
        to: Some("single-local"),
    },
    Ratio { what: "CPU, three groups, relative to one", figure: Figure::Cpu, of: "three", to: Some("singles") },
    Ratio {
        what: "CPU over keys, two groups, relative to one",
        figure: Figure::Cpu,
        of: "keys-across",
        to: Some("keys"),
    },
    Ratio {
        what: "CPU, a single transfer, relative to one in a batch",
        figure: Figure::Cpu,
        of: "singles",
        to: Some("batches"),
    },
    Ratio {
        what: "rate in batches, with TLS, relative to plain",
        figure: Figure::Rate,
        of: "batches-tls",
        to: Some("batches"),
    },
    Ratio {
        what: "CPU in batches, with TLS, relative to plain",
        figure: Figure::Cpu,
        of: "batches-tls",
        to: Some("batches"),
    },
    Ratio {
        what: "rate of single transfers, with TLS, relative to plain",
        figure: Figure::Rate,
        of: "singles-tls",
        to: Some("singles"),
    },
    Ratio {
        what: "CPU of single transfers, with TLS, relative to plain",
        figure: Figure::Cpu,
        of: "singles-tls",
        to: Some("singles"),
    },
    Ratio {
        what: "p50 of one client, with TLS, relative to plain",
        figure: Figure::P50,
        of: "single-tls",
        to: Some("single"),
    },
];

/// Measures all rows and prints them as tables in Markdown.
///
/// # Errors
/// If a row does not exist or a run fails. A run whose audit finds an error must not be published.
pub(crate) fn main(options: &FiguresOptions) -> Outcome {
    let rows = chosen(&options.rows).map_err(Failure::usage)?;
    let programs = Vec::from_iter([std::env::current_exe()?].into_iter().chain(options.against.clone()));
    let mut results = vec![Results::new(); programs.len()];
    for round in 1..=options.rounds {
        for row in &rows {
            eprintln!("round {round} of {}: {}", options.rounds, row.name);
            // Each build goes first in every second round.
            for turn in (0..programs.len()).map(|turn| (turn + round as usize) % programs.len()) {
                results[turn].entry(row.name).or_default().extend(measure(&programs[turn], row, options.duration)?);
            }
        }
    }
    output::line(tables(&rows, &results[0]))?;
    if let [own, other] = &results[..] {
        output::line(format!("The other build:\n\n{}\n{}", tables(&rows, other), comparison(&rows, own, other)))?;
    }
    Ok(Exit::Done)
}

/// The runs of each row, round by round.
type Results = BTreeMap<&'static str, Vec<RunResult>>;

fn measure(program: &Path, row: &Row, duration: Duration) -> Result<Vec<RunResult>, Failure> {
    let directory = temporary_directory()?;
    let path = directory.path().join("result.json");
    let mut run = Command::new(program);
    run.args(row.command()).args(["--ramp-up", "500ms", "--warmup", "1s", "--duration"]);
    run.arg(format!("{}ms", duration.as_millis())).arg("--json").arg(&path);
    let output = run.stdout(Stdio::piped()).stderr(Stdio::null()).output();
    let output = output.map_err(|error| Failure::usage(format!("{}: {error}", program.display())))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stdout);
        return Err(Failure::failed(format!("{}: {}\n{said}", row.name, output.status)));
    }
    let result: ResultFile = serde_json::from_str(&std::fs::read_to_string(&path)?).map_err(Failure::failed)?;
    Ok(result.into_runs())
}

/// The ratios of two builds within each round.
fn comparison(rows: &[&Row], own: &Results, other: &Results) -> String {
    let mut text =
        "| this build, relative to the other | rate | p50 | p99 | nodes' CPU |\n|---|---|---|---|---|\n".to_owned();
    for row in rows {
        let ratios = [Figure::Rate, Figure::P50, Figure::P99, Figure::NodesCpu].map(|figure| {
            let pairs = own[row.name].iter().zip(&other[row.name]);
            spread(pairs.filter_map(|(own, other)| Some(figure.of(own)? / figure.of(other)?)).collect())
        });
        text += &format!("| {} | {} |\n", row.name, ratios.join(" | "));
    }
    text
}

fn chosen(names: &[String]) -> Result<Vec<&'static Row>, String> {
    if names.is_empty() {
        return Ok(ROWS.iter().filter(|row| !row.options.contains("--preload")).collect());
    }
    let find = |name: &String| ROWS.iter().find(|row| row.name == name);
    let all = || ROWS.map(|row| row.name).join(", ");
    if let Some(unknown) = names.iter().find(|name| find(name).is_none()) {
        return Err(format!("unknown row `{unknown}`; expected one of {}", all()));
    }
    // In the order of the table, because some rows refer to the one before.
    Ok(ROWS.iter().filter(|row| names.iter().any(|name| row.name == name)).collect())
}

fn tables(rows: &[&Row], results: &Results) -> String {
    let mut text = "| | options | operations/s | p50, ms | p99, ms | CPU, us |\n|---|---|---|---|---|---|\n".to_owned();
    for row in rows {
        let runs = &results[row.name];
        let figures = [Figure::Rate, Figure::P50, Figure::P99, Figure::Cpu];
        let told = figures.map(|figure| spread(runs.iter().filter_map(|run| figure.of(run)).collect()));
        text += &format!("| {} | `{}` | {} |\n", row.what, row.options, told.join(" | "));
    }
    let mut ratios = String::new();
    for ratio in &RATIOS {
        let (Some(of), to) = (results.get(ratio.of), ratio.to.map(|to| results.get(to))) else { continue };
        let one = |(round, run): (usize, &RunResult)| match to {
            None => ratio.figure.of(run),
            Some(to) => Some(ratio.figure.of(run)? / ratio.figure.of(&to?[round])?),
        };
        let values: Vec<f64> = of.iter().enumerate().filter_map(one).collect();
        if !values.is_empty() {
            ratios += &format!("| {} | {} |\n", ratio.what, spread(values));
        }
    }
    if !ratios.is_empty() {
        text += &format!("\n| | measured |\n|---|---|\n{ratios}");
    }
    text
}

/// Median, minimum and maximum.
pub(crate) fn spread(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    match &values[..] {
        [] => String::new(),
        [only] => Figure::told(*only),
        [first, .., last] => {
            let [middle, first, last] = [values[values.len() / 2], *first, *last].map(Figure::told);
            format!("**{middle}** ({first} to {last})")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{Cli, Command};
    use crate::result::Latencies;
    use clap::Parser;

    #[test]
    fn every_row_can_be_run_and_every_ratio_is_one_of_rows() {
        for row in &ROWS {
            let words = ["drachma-bench"].into_iter().chain(row.command());
            let Command::Run(options) = Cli::parse_from(words).command else { panic!("{}", row.name) };
            assert!(options.each().is_ok(), "{}", row.name);
        }
        for ratio in &RATIOS {
            let of = [Some(ratio.of), ratio.to].into_iter().flatten().map(str::to_owned).collect::<Vec<_>>();
            assert!(chosen(&of).is_ok(), "{}", ratio.what);
        }
        assert!(chosen(&["none".to_owned()]).is_err_and(|error| error.contains("expected one of batches, ")));
    }

    #[test]
    fn tables_have_median_minimum_and_maximum_and_ratios_within_a_round() {
        let latencies = Latencies { p50: 5210, p99: 9000, ..Latencies::default() };
        let run = |committed_per_s: f64| RunResult {
            committed_per_s,
            latency_us: BTreeMap::from([("transfer".to_owned(), latencies.clone())]),
            per_operation: Some(Cost { cpu_us: 8.444, ..Cost::default() }),
            ..RunResult::default()
        };
        let results = BTreeMap::from([
            ("singles", [100_000.0, 200_000.0, 161_234.0].map(run).to_vec()),
            ("hot", [50_000.0, 200_000.0, 161_234.0].map(run).to_vec()),
        ]);
        let rows = chosen(&["singles".to_owned(), "hot".to_owned()]).expect("they exist");
        let text = tables(&rows, &results);
        assert!(text.contains("| **161,000** (100,000 to 200,000) | **5.21** (5.21 to 5.21) | **9.00**"), "{text}");
        assert!(text.contains("uniform accounts | **1.00** (0.50 to 1.00) |\n"), "{text}");
        let other = BTreeMap::from([("singles", results["hot"].clone())]);
        let text = comparison(&rows[..1], &results, &other);
        assert!(text.contains("| singles | **1.00** (1.00 to 2.00) | **1.00** (1.00 to 1.00) |"), "{text}");
    }
}
