//! Reports runs as a table in Markdown and as a plot.

use std::collections::{BTreeMap, BTreeSet};

use plotters::prelude::{
    BLACK, ChartBuilder, Color, DrawingAreaErrorKind, IntoDrawingArea, LineSeries, Palette, Palette99, PathElement,
    SVGBackend, SeriesLabelPosition, WHITE,
};
use serde::{Deserialize, Serialize};

use super::run::{Bottleneck, ScaleMeasurement};
use super::{Partners, Setup, Workload, word};
use crate::experiments::spread::spread;

/// The size of the plot for one kind of partners.
const PANEL: (u32, u32) = (380, 380);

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

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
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
        "{}: {rate:.0}/s, nodes' CPU {nodes_cpu_us:.1} us, {sent_again} sent again, throttled {throttled:.0} %, generator \
         {generator:.0} %, limit: {}",
        title(setup),
        limit_word(Bottleneck::of(*throttled, *generator))
    )
}

/// The cost of a payment across groups, relative to one within a group, with which `group add` would predict this
/// ratio. `None` unless a known share of payments needs exactly two groups.
fn cost(setup: Setup, ratio: f64) -> Option<f64> {
    let groups = setup.groups as f64;
    let is_known = setup.groups > 1 && setup.partners == Partners::Random && setup.workload != Workload::NamedHash;
    // Solves `ratio = groups / (1 + across * (cost - 1))`, where `across = 1 - 1 / groups` is the fraction of payments
    // across groups.
    is_known.then(|| 1.0 + (groups / ratio - 1.0) / (1.0 - 1.0 / groups))
}

/// A row for each setup, with medians; rates and ratios also with their minimum and maximum.
pub(super) fn table(records: &[Record]) -> String {
    let mut text = "| | replicas | accounts | quota, % | clients | runs | per second | against one group | cost across | nodes' CPU, us \
                    | sent again | throttled, % | generator, % | limit |\n|---|---|---|---|---|---|---|---|---|---|---|---|---|---|\n"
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
            format!("{:.1}", row.median(|run| run.measured.nodes_cpu_us)),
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

/// Plots capacity against groups as an SVG, with a panel for each kind of partners. It has only the rows in which the
/// nodes were the bottleneck.
pub(super) fn plot(records: &[Record]) -> Result<String, String> {
    let valid = rows(records).into_iter().filter(|(setup, row)| setup.groups > 1 && row.limit() == Bottleneck::Nodes);
    let several: Vec<&Record> = valid.flat_map(|(_, row)| row.0).collect();
    if several.is_empty() {
        return Err("there is nothing to draw without runs of several groups whose nodes were the limit".to_owned());
    }
    let mut text = String::new();
    draw(&mut text, &several).map_err(|error| format!("cannot draw the plot: {error}"))?;
    Ok(text)
}

/// The median ratio by number of groups, for each workload and number of replicas.
fn curves(records: &[&Record], partners: Partners) -> BTreeMap<(Workload, u64), Vec<(f64, f64)>> {
    let mut ratios: BTreeMap<_, Vec<f64>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.setup.partners == partners) {
        let Setup { workload, replicas, groups, .. } = record.setup;
        ratios.entry(((workload, replicas), groups)).or_default().push(record.ratio());
    }
    let mut curves = BTreeMap::new();
    for ((curve, groups), ratios) in ratios {
        curves.entry(curve).or_insert_with(|| vec![(1.0, 1.0)]).push((groups as f64, median(ratios)));
    }
    curves
}

fn draw(text: &mut String, records: &[&Record]) -> Result<(), DrawingAreaErrorKind<std::io::Error>> {
    let panels: BTreeSet<_> = records.iter().map(|record| record.setup.partners).collect();
    let panels: Vec<_> = panels.into_iter().map(|partners| (partners, curves(records, partners))).collect();
    let points = || panels.iter().flat_map(|(_, curves)| curves.values().flatten());
    let right = points().map(|point| point.0).fold(1.0, f64::max);
    let top = points().map(|point| point.1).fold(right, f64::max);
    let whole = SVGBackend::with_string(text, (PANEL.0 * panels.len() as u32, PANEL.1)).into_drawing_area();
    whole.fill(&WHITE)?;
    for (area, (partners, curves)) in whole.split_evenly((1, panels.len())).iter().zip(&panels) {
        let caption = match partners {
            Partners::Random => "Random partners",
            Partners::Local => "Local partners",
            Partners::Communities => "Communities, after reshard apply",
        };
        let mut builder = ChartBuilder::on(area);
        builder.caption(caption, ("sans-serif", 18)).margin(12).x_label_area_size(36).y_label_area_size(44);
        let mut chart = builder.build_cartesian_2d(1.0..right, 0.0..top * 1.05)?;
        let mut mesh = chart.configure_mesh();
        mesh.light_line_style(WHITE).x_labels(right as usize).x_label_formatter(&|groups| format!("{groups:.0}"));
        mesh.x_desc("groups").y_desc("capacity, relative to one group").draw()?;
        let linear = ("linear".to_owned(), BLACK.mix(0.3), vec![(1.0, 1.0), (right, right)]);
        let measured = curves.iter().map(|((workload, replicas), points)| {
            let name = word(workload) + &if *replicas > 1 { format!(", {replicas} replicas") } else { String::new() };
            // The third colour of the palette is a yellow that is hard to see.
            let colour = *workload as usize + usize::from(*workload >= Workload::Holds);
            (name, Palette99::pick(colour).to_rgba(), points.clone())
        });
        for (name, colour, points) in measured.chain([linear]) {
            let series = chart.draw_series(LineSeries::new(points, colour.stroke_width(2)).point_size(2))?.label(name);
            series.legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], colour.stroke_width(2)));
        }
        chart.configure_series_labels().position(SeriesLabelPosition::UpperLeft).background_style(WHITE).draw()?;
    }
    whole.present()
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
        assert!(text.contains("| 3 | **300** (100 to 400) | **1.00** (0.50 to 1.50) | 3.0 |"), "{text}");
        assert!(text.ends_with("| nodes |\n") && advice(&records).is_empty(), "{text}");
    }

    #[test]
    fn a_row_that_the_generator_limits_gets_a_warning() {
        let mut limited = record(8, 300.0, 100.0);
        limited.measured.generator = 90.0;
        let expected = "warning: singles, random, 8 groups: the load generator was the limit; lower --quota";
        let records = [record(1, 100.0, 100.0), limited];
        assert_eq!(advice(&records), [expected]);
        assert!(plot(&records).is_err(), "it is not drawn");
    }

    #[test]
    fn saved_runs_are_drawn_with_a_panel_for_each_kind_of_partners() {
        let mut local = record(4, 400.0, 100.0);
        local.setup.partners = Partners::Local;
        let saved = [record(1, 100.0, 100.0), record(4, 190.0, 100.0), local]
            .map(|record| serde_json::to_string(&record).expect("it can be written"));
        let records = saved.map(|line| serde_json::from_str::<Record>(&line).expect("it can be read"));
        let text = plot(&records).expect("it can be drawn");
        assert!(["<svg", "Random partners", "Local partners", "singles"].iter().all(|part| text.contains(part)));
        assert!(plot(&records[..1]).is_err());
    }
}
