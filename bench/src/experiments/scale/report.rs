//! Reports runs as a table in Markdown and as a web page.

use std::collections::BTreeMap;

use drachma::cli::exit::Failure;
use drachma::cli::output::significant;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::run::{Bottleneck, ScaleMeasurement};
use super::{Partners, Setup, Workload, word};
use crate::conditions::{Host, ObservedCluster};
use crate::experiments::spread::{median, spread};
use crate::{page, summary};

/// A run: a line in a file of results.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub(super) setup: Setup,
    #[serde(flatten)]
    pub(super) measured: ScaleMeasurement,
    /// The rate of a single group in the same round.
    pub(super) one_group_rate: f64,
}

impl Record {
    fn ratio(&self) -> f64 {
        self.measured.rate / self.one_group_rate.max(f64::EPSILON)
    }
}

/// The runs of one setup; at least one.
struct Row<'a>(Vec<&'a Record>);

impl Row<'_> {
    fn all(&self, of: impl Fn(&Record) -> f64) -> Vec<f64> {
        self.0.iter().map(|record| of(record)).collect()
    }

    fn median(&self, of: impl Fn(&Record) -> f64) -> f64 {
        median(self.all(of))
    }

    fn limit(&self) -> Bottleneck {
        Bottleneck::of(self.median(|run| run.measured.throttled), self.median(|run| run.measured.generator))
    }
}

fn rows(records: &[Record]) -> BTreeMap<Setup, Row<'_>> {
    let mut rows = BTreeMap::new();
    for record in records {
        rows.entry(record.setup).or_insert(Row(Vec::new())).0.push(record);
    }
    rows
}

fn title(Setup { workload, partners, groups, .. }: Setup) -> String {
    match groups {
        1 => format!("{}, 1 group", word(&workload)),
        _ => format!("{}, {}, {groups} groups", word(&workload), word(&partners)),
    }
}

fn limit_word(limit: Bottleneck) -> &'static str {
    match limit {
        Bottleneck::Nodes => "nodes",
        Bottleneck::Generator => "load generator",
        Bottleneck::Waiting => "waiting",
    }
}

/// One run in a line.
pub(super) fn summary(setup: Setup, measured: &ScaleMeasurement) -> String {
    let ScaleMeasurement { rate, nodes_cpu_us, throttled, generator, sent_again, .. } = measured;
    format!(
        "{}: {}/s, {} µs in the nodes, {sent_again} resent, throttled {throttled:.0} %, generator {generator:.0} %, \
         limit: {}",
        title(setup),
        significant(*rate),
        significant(*nodes_cpu_us),
        limit_word(Bottleneck::of(*throttled, *generator))
    )
}

/// The cost of a payment across groups, relative to one within a group, with which `group add` would predict this
/// ratio. `None` unless a known share of payments needs exactly two groups.
fn cost(setup: Setup, ratio: f64) -> Option<f64> {
    let groups = setup.groups as f64;
    let is_known = setup.groups > 1
        && setup.partners == Partners::Random
        && !matches!(setup.workload, Workload::NamedHash | Workload::Http);
    // Solves `ratio = groups / (1 + across * (cost - 1))`, where `across = 1 - 1 / groups` is the fraction of payments
    // across groups.
    is_known.then(|| 1.0 + (groups / ratio - 1.0) / (1.0 - 1.0 / groups))
}

/// A row for each setup, with medians; rates and ratios also with their minimum and maximum.
pub(super) fn table(records: &[Record]) -> String {
    let mut text = "| | replicas | accounts | quota, % | clients | runs | per second | against one group \
                    | cost across groups | nodes' processor time, µs | resent | throttled, % | generator, % | limit |\n\
                    |---|---|---|---|---|---|---|---|---|---|---|---|---|---|\n"
        .to_owned();
    for (setup, row) in rows(records) {
        let cells = [
            title(setup),
            setup.replicas.to_string(),
            setup.accounts.to_string(),
            setup.quota.to_string(),
            setup.clients.to_string(),
            row.0.len().to_string(),
            spread(row.all(|run| run.measured.rate)),
            if setup.groups == 1 { "1".to_owned() } else { spread(row.all(Record::ratio)) },
            cost(setup, row.median(Record::ratio)).map_or_else(String::new, |cost| format!("{cost:.1}")),
            significant(row.median(|run| run.measured.nodes_cpu_us)),
            row.0.iter().map(|run| run.measured.sent_again).sum::<u64>().to_string(),
            format!("{:.0}", row.median(|run| run.measured.throttled)),
            format!("{:.0}", row.median(|run| run.measured.generator)),
            limit_word(row.limit()).to_owned(),
        ];
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// A warning for each row that does not show the capacity of the nodes.
pub(super) fn advice(records: &[Record]) -> Vec<String> {
    let warning = |(setup, row): (Setup, Row<'_>)| {
        let advice = match row.limit() {
            Bottleneck::Nodes => return None,
            Bottleneck::Generator => "the load generator was the limit; lower --quota",
            Bottleneck::Waiting => "no node was saturated; raise --clients, or stop other programs",
        };
        Some(format!("warning: {}: {advice}", title(setup)))
    };
    rows(records).into_iter().filter_map(warning).collect()
}

/// The report as a web page.
pub(super) fn page(records: &[Record], failure: Option<&Failure>) -> String {
    let mut data = Vec::new();
    for (setup, row) in rows(records) {
        data.push(json!({
            "title": title(setup),
            "setup": setup,
            "runs": row.0.len(),
            "rate": row.median(|run| run.measured.rate),
            "ratio": row.median(Record::ratio),
            "nodes_cpu_us": row.median(|run| run.measured.nodes_cpu_us),
            "limit": limit_word(row.limit()),
        }));
    }
    let host = Host::this();
    let is_debug_build = records.iter().any(|record| record.measured.is_debug_build);
    let mut warnings =
        summary::setup_warnings(&ObservedCluster { is_debug_build, ..ObservedCluster::default() }, &host);
    warnings.extend(advice(records).iter().map(|warning| warning.trim_start_matches("warning: ").to_owned()));
    let data = json!({ "rows": data, "warnings": warnings, "failure": failure.map(|failure| &failure.message) });
    page::render("Throughput by number of groups", include_str!("page.js"), &data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(groups: u64, rate: f64, one_group_rate: f64) -> Record {
        let workload = Workload::Singles;
        let partners = Partners::Random;
        let setup = Setup { workload, partners, replicas: 1, accounts: 1000, quota: 7, clients: 10, groups };
        let measured = ScaleMeasurement { rate, throttled: 99.0, generator: 30.0, ..ScaleMeasurement::default() };
        Record { setup, measured, one_group_rate }
    }

    #[test]
    fn each_run_is_compared_with_the_baseline_of_its_own_round() {
        let records = [record(2, 100.0, 100.0), record(2, 300.0, 200.0), record(2, 400.0, 800.0)];
        let text = table(&records);
        assert!(text.contains("| 3 | **300** (100 to 400) | **1.00** (0.500 to 1.50) | 3.0 |"), "{text}");
        assert!(text.ends_with("| nodes |\n") && advice(&records).is_empty(), "{text}");
    }

    #[test]
    fn a_row_that_the_generator_limits_gets_a_warning() {
        let mut limited = record(8, 300.0, 100.0);
        limited.measured.generator = 90.0;
        let expected = "warning: singles, random, 8 groups: the load generator was the limit; lower --quota";
        let records = [record(1, 100.0, 100.0), limited];
        assert_eq!(advice(&records), [expected]);
        assert!(page(&records, None).contains("the load generator was the limit"));
    }
}
