//! Renders results as a self-contained web page: comparisons, distributions and time series.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma_admin::audit::AuditVerdict;
use drachma_trace::escaped;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::{
    BLACK, ChartBuilder, Color, DrawingAreaErrorKind, IntoDrawingArea, IntoLogRange, LineSeries, Palette, Palette99,
    PathElement, SVGBackend, WHITE,
};

use crate::options::PageOptions;
use crate::result::{ResultFile, ResultPoint, RunResult};
use crate::run::write;

const SIZE: (u32, u32) = (1100, 360);
const STYLE: &str = "\
:root{font:14px/1.5 system-ui,sans-serif}body{max-width:1130px;margin:2em auto;padding:0 1em}h1{font-size:1.4em}\
h2{font-size:1.1em;margin:1.5em 0 0}table{border-collapse:collapse}td,th{text-align:right;padding:.15em .8em .15em 0}\
td:first-child,th:first-child{text-align:left}.bad{color:#c62a2f;font-weight:bold}svg{width:100%;height:auto}\
pre{white-space:pre-wrap;overflow-wrap:anywhere}";

/// `drachma-bench page`.
///
/// # Errors
/// If a result cannot be read, or the page cannot be written.
pub(crate) fn main(options: &PageOptions) -> Outcome {
    let mut runs = Vec::new();
    for path in &options.results {
        let invalid = |reason: String| Failure::usage(format!("{}: {reason}", path.display()));
        let text = drachma_formats::text_file::read_large(path).map_err(Failure::usage)?;
        let result: ResultFile = serde_json::from_str(&text)
            .map_err(|error| invalid(format!("not a result of `drachma-bench run --json`: {error}")))?;
        runs.extend(result.into_runs());
    }
    write(&options.page, &page(&runs).map_err(Failure::failed)?)?;
    Ok(Exit::Done)
}

struct Curve {
    name: String,
    points: Vec<(f64, f64)>,
}

/// The page of these runs.
///
/// # Errors
/// If a diagram cannot be drawn.
pub(crate) fn page(runs: &[RunResult]) -> Result<String, String> {
    let mut text = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>drachma-bench</title><style>{STYLE}</style><h1>drachma-bench</h1>"
    );
    table(&mut text, runs);
    for (option, points) in sweeps(runs) {
        let curve = Curve { name: "operations per second".to_owned(), points };
        diagram(&mut text, &format!("Operations per second, by {option}"), &[curve], Scale::Linear)?;
    }
    let over_time = |value: fn(&ResultPoint) -> f64| -> Vec<Curve> {
        let points = |run: &RunResult| run.over_time.iter().map(|point| (point.at_s, value(point))).collect();
        runs.iter().map(|run| Curve { name: run.name.clone(), points: points(run) }).collect()
    };
    diagram(&mut text, "Operations per second, over time (s)", &over_time(|point| point.per_s), Scale::Linear)?;
    let p99 = over_time(|point| milliseconds(point.p99));
    diagram(&mut text, "p99 latency (ms), over time (s)", &p99, Scale::Logarithmic)?;
    let title =
        "Latency (ms) of all but one half, one quarter, ... of the requests: 1 is the median, 10 one in a thousand";
    diagram(&mut text, title, &distributions(runs), Scale::Logarithmic)?;
    for run in runs {
        let host = serde_json::to_string(&run.host).unwrap_or_default();
        let configuration = escaped(&format!("{}\n{host}", run.configuration));
        let _ = write!(text, "<h2>{}</h2><pre>{configuration}</pre>", escaped(&run.name));
    }
    text.push_str("</html>\n");
    Ok(text)
}

/// Converts a latency to milliseconds. It is never zero, which a logarithmic scale cannot show.
fn milliseconds(micros: u64) -> f64 {
    micros.max(1) as f64 / 1e3
}

/// The rates of runs that differ in one option, which is in their names: `clients 10`.
fn sweeps(runs: &[RunResult]) -> BTreeMap<String, Vec<(f64, f64)>> {
    let mut sweeps: BTreeMap<String, Vec<(f64, f64)>> = BTreeMap::new();
    for run in runs {
        let Some((option, value)) = run.name.split_once(' ') else { continue };
        if let Ok(value) = value.parse() {
            sweeps.entry(option.to_owned()).or_default().push((value, run.committed_per_s + run.read_per_s));
        }
    }
    sweeps.retain(|_, points| points.len() > 1);
    for points in sweeps.values_mut() {
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
    }
    sweeps
}

/// The latency distribution of each run and kind of request: at `x`, the latency that one in `2^x` requests exceeds.
fn distributions(runs: &[RunResult]) -> Vec<Curve> {
    let mut curves = Vec::new();
    for run in runs {
        for (kind, latencies) in &run.latency_us {
            let halvings = latencies.halvings.iter().enumerate();
            let points = halvings.map(|(place, micros)| ((place + 1) as f64, milliseconds(*micros))).collect();
            curves.push(Curve { name: format!("{}: {kind}", run.name), points });
        }
    }
    curves
}

fn table(text: &mut String, runs: &[RunResult]) {
    text.push_str(
        "<table><tr><th>run<th>request<th>committed/s<th>reads/s<th>p50 ms<th>p99 ms<th>p99.9 ms<th>max ms\
         <th>longest gap ms<th>CPU us<th>syncs<th>unknown<th>audit",
    );
    for run in runs {
        let cost = run.per_operation.clone().unwrap_or_default();
        let (is_good, verdict) = match run.audit.verdict {
            AuditVerdict::Clean => (run.workload_holds, "clean"),
            AuditVerdict::Incomplete => (false, "incomplete"),
            AuditVerdict::Violated => (false, "violated"),
        };
        for (kind, latencies) in &run.latency_us {
            // Writing to a string cannot fail.
            let _ = write!(
                text,
                "<tr><td>{}<td>{kind}<td>{:.1}<td>{:.1}",
                escaped(&run.name),
                run.committed_per_s,
                run.read_per_s
            );
            for micros in [latencies.p50, latencies.p99, latencies.p999, latencies.max] {
                let _ = write!(text, "<td>{:.3}", micros as f64 / 1e3);
            }
            let _ = write!(
                text,
                "<td>{}<td>{}<td>{}<td>{}<td{}>{verdict}",
                run.longest_gap_ms,
                cost.cpu_us,
                cost.syncs,
                run.outcomes.unknown,
                if is_good { "" } else { " class=\"bad\"" }
            );
        }
    }
    text.push_str("</table>");
}

#[derive(Clone, Copy)]
enum Scale {
    Linear,
    Logarithmic,
}

fn diagram(text: &mut String, title: &str, curves: &[Curve], scale: Scale) -> Result<(), String> {
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let maximum = |of: fn(&(f64, f64)) -> f64| points().map(of).fold(0.0, f64::max);
    let right = maximum(|point| point.0);
    let top = maximum(|point| point.1);
    if right <= 0.0 || top <= 0.0 {
        return Ok(()); // There is nothing to draw.
    }
    let bottom = points().map(|point| point.1).fold(top, f64::min);
    let _ = write!(text, "<h2>{title}</h2>");
    let drawn = match scale {
        Scale::Linear => draw(text, curves, right, 0.0..top * 1.05),
        Scale::Logarithmic => draw(text, curves, right, (bottom / 1.2..top * 1.2).log_scale()),
    };
    drawn.map_err(|error| format!("{title}: {error}"))
}

fn draw<Y>(
    text: &mut String,
    curves: &[Curve],
    right: f64,
    heights: Y,
) -> Result<(), DrawingAreaErrorKind<std::io::Error>>
where
    Y: AsRangedCoord<Value = f64>,
    Y::CoordDescType: ValueFormatter<f64>,
{
    let area = SVGBackend::with_string(text, SIZE).into_drawing_area();
    area.fill(&WHITE)?;
    let across: Range<f64> = 0.0..right;
    let mut builder = ChartBuilder::on(&area);
    builder.margin(10).x_label_area_size(30).y_label_area_size(70);
    let mut chart = builder.build_cartesian_2d(across, heights)?;
    chart.configure_mesh().light_line_style(WHITE).draw()?;
    for (number, curve) in curves.iter().enumerate() {
        let colour = Palette99::pick(number).to_rgba();
        let line = LineSeries::new(curve.points.iter().copied(), colour.stroke_width(2));
        let series = chart.draw_series(line)?.label(&curve.name);
        series.legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], colour));
    }
    chart.configure_series_labels().border_style(BLACK).background_style(WHITE.mix(0.8)).draw()?;
    area.present()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::Latencies;

    fn run(name: &str) -> RunResult {
        let latencies = Latencies {
            p50: 500,
            p99: 900,
            p999: 1000,
            max: 2000,
            halvings: vec![500, 700, 900],
            ..Latencies::default()
        };
        let point = |at_s| ResultPoint { at_s, per_s: 1000.0 * at_s, p99: 900, ..ResultPoint::default() };
        RunResult {
            name: name.to_owned(),
            committed_per_s: 1234.5,
            latency_us: BTreeMap::from([("transfer".to_owned(), latencies)]),
            over_time: vec![point(1.0), point(2.0)],
            workload_holds: true,
            ..RunResult::default()
        }
    }

    #[test]
    fn a_page_shows_every_run_and_is_self_contained() {
        let text = page(&[run("a <run>"), run("clients 10"), run("clients 1")]).expect("it can be drawn");
        assert_eq!(text.matches("<svg").count(), 4);
        assert!(text.contains("Operations per second, by clients"));
        assert!(text.contains("<td>a &lt;run><td>transfer<td>1234.5"), "{text}");
        assert!(!text.contains("<script") && !text.contains("src="), "nothing is fetched");
    }

    #[test]
    fn a_run_in_which_nothing_happened_has_a_page_all_the_same() {
        let nothing = RunResult { name: "nothing".to_owned(), ..RunResult::default() };
        assert!(page(&[nothing]).expect("it can be drawn").contains("nothing"));
    }
}
