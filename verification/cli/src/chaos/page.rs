//! Renders a report as a self-contained web page: faults over throughput and latency, and the verdicts.

use std::fmt::Write;
use std::time::Duration;

use drachma_admin::count;
use drachma_trace::escaped;

use super::report::{Event, Report, format_duration};

/// The width of the diagram, the heights of its parts, and its left margin.
const WIDTH: f64 = 1_200.0;
const CHART_HEIGHT: f64 = 150.0;
const LANE_HEIGHT: f64 = 16.0;
const LEFT_MARGIN: f64 = 70.0;
/// The approximate width of a letter in the diagram.
const LETTER_WIDTH: f64 = 6.2;
/// The number of intervals on the time axis.
const BUCKETS: usize = 200;
/// Minimum and maximum of the latency axis, in microseconds.
const LATENCIES: (f64, f64) = (100.0, 30_000_000.0);

const STYLE: &str = ":root{color-scheme:light dark;font:14px/1.5 system-ui,sans-serif}body{max-width:1290px;margin:2em \
                     auto;padding:0 1em}h1{font-size:1.4em;margin:0}table{border-collapse:collapse;margin:1em \
                     0}td,th{text-align:left;padding:.15em 1em .15em \
                     0;vertical-align:top}.pass{color:#18794e}.fail{color:#c62a2f;font-weight:bold}.undecided{color:#ad5700}svg{width:100%;height:auto}svg \
                     text{font-size:11px;fill:currentColor}.grid{stroke:currentColor;stroke-opacity:.15}.fault{fill:#c62a2f;fill-opacity:.35}.shade{fill:#c62a2f;fill-opacity:.06}.rate{fill:#3b7dd8;fill-opacity:.5}.median{fill:none;stroke:#18794e;stroke-width:1.5}.most{fill:none;stroke:#ad5700}.muted{opacity:.7}";

pub(super) fn render(report: &Report) -> String {
    let title = escaped(&format!("{} ({})", report.script, report.state().as_str()));
    let mut text = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{title}</title><style>{STYLE}</style><h1>{}</h1>",
        escaped(&report.proves)
    );
    let environment = if report.simulated { "simulated" } else { "real processes" };
    let workload = report.workload;
    let clients = report.clients;
    let seed = report.seed;
    // Writing to a string cannot fail.
    let _ = write!(
        text,
        "<p>{}, {environment}, workload {workload}, {}, seed {seed}<br>{}<br><code>{}</code></p>",
        escaped(&report.script),
        count(clients, "client"),
        escaped(&report.summary()),
        escaped(&report.repeat_command())
    );
    text.push_str("<table>");
    for verdict in &report.verdicts {
        let word = verdict.state.as_str();
        let checker = verdict.checker;
        let description = escaped(&verdict.text);
        let _ = write!(text, "<tr><td class=\"{word}\">{word}<td>{checker}<td>{description}");
    }
    text.push_str("</table>");
    diagram(&mut text, report);
    text.push_str("<table><tr><th>at<th>for<th>what");
    for Event { at, length, text: description } in &report.events {
        let lasts = length.map_or_else(String::new, format_duration);
        let _ = write!(text, "<tr><td>{}<td>{lasts}<td>{}", format_duration(*at), escaped(description));
    }
    text.push_str("</table></html>\n");
    text
}

fn diagram(text: &mut String, report: &Report) {
    let length = report.length.as_secs_f64();
    let x = |at: Duration| LEFT_MARGIN + (at.as_secs_f64() / length).min(1.0) * (WIDTH - LEFT_MARGIN);
    let faults: Vec<(&Event, Duration)> =
        report.events.iter().filter_map(|event| Some((event, event.at + event.length?))).collect();
    let lanes = lanes(&faults, report.length);
    let top = lanes.iter().max().map_or(0.0, |last| (last + 1) as f64 * LANE_HEIGHT) + 20.0;
    let height = top + 2.0 * CHART_HEIGHT + 60.0;
    let _ = write!(
        text,
        "<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"faults, rate and latency over time\">"
    );

    // Each fault is a labelled bar, with a shaded band across both charts.
    for ((event, end), lane) in faults.iter().zip(lanes) {
        let from = x(event.at);
        let y = lane as f64 * LANE_HEIGHT;
        let title = escaped(&event.text);
        let width = (x(*end) - from).max(2.0);
        let _ = write!(
            text,
            "<g><title>{title}</title><rect class=\"shade\" x=\"{from:.1}\" y=\"0\" width=\"{width:.1}\" height=\"{height}\"/>\
             <rect class=\"fault\" x=\"{from:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{}\"/>\
             <text x=\"{:.1}\" y=\"{}\">{title}</text></g>",
            LANE_HEIGHT - 3.0,
            from + 3.0,
            y + 11.0
        );
    }

    // Throughput, as a bar chart.
    let buckets = report.buckets(BUCKETS);
    let per_second = BUCKETS as f64 / length;
    let most = buckets.iter().map(|bucket| bucket.done as f64 * per_second).fold(1.0, f64::max);
    let step = (WIDTH - LEFT_MARGIN) / BUCKETS as f64;
    let bottom = top + CHART_HEIGHT;
    label(text, top, &format!("{most:.0}/s"));
    label(text, bottom, "0/s");
    for (index, bucket) in buckets.iter().enumerate() {
        let left = LEFT_MARGIN + index as f64 * step;
        let bar_height = bucket.done as f64 * per_second / most * CHART_HEIGHT;
        let y = bottom - bar_height;
        let _ = write!(
            text,
            "<rect class=\"rate\" x=\"{left:.1}\" y=\"{y:.1}\" width=\"{step:.2}\" height=\"{bar_height:.1}\"/>"
        );
    }

    // Latency, on a logarithmic axis. The lines break where there was no response.
    let top = bottom + 25.0;
    let bottom = bottom + 25.0 + CHART_HEIGHT;
    let (least, most) = LATENCIES;
    let y = |micros: f64| bottom - (micros.clamp(least, most) / least).ln() / (most / least).ln() * CHART_HEIGHT;
    for (micros, name) in [(1e3, "1 ms"), (1e4, "10 ms"), (1e5, "100 ms"), (1e6, "1 s"), (1e7, "10 s")] {
        label(text, y(micros), name);
    }
    for class in ["median", "most"] {
        let _ = write!(text, "<path class=\"{class}\" d=\"");
        let mut is_pen_down = false;
        for (index, bucket) in buckets.iter().enumerate() {
            let latency = if class == "median" { bucket.median } else { bucket.max };
            if bucket.done > 0 {
                let x = LEFT_MARGIN + (index as f64 + 0.5) * step;
                let y = y(latency.as_micros() as f64);
                let _ = write!(text, "{}{x:.1} {y:.1}", if is_pen_down { 'L' } else { 'M' });
            }
            is_pen_down = bucket.done > 0;
        }
        text.push_str("\"/>");
    }
    let _ = write!(
        text,
        "<text x=\"{LEFT_MARGIN}\" y=\"{}\">latency: median (green) and maximum (orange); above it responses per second; red: faults</text>",
        top - 8.0
    );

    // The time axis.
    for tenth in 0..=10 {
        let at = report.length * tenth / 10;
        let _ = write!(
            text,
            "<text class=\"muted\" x=\"{:.1}\" y=\"{}\">{:.1} s</text>",
            x(at) - 12.0,
            bottom + 16.0,
            at.as_secs_f64()
        );
    }
    text.push_str("</svg>");
}

fn label(text: &mut String, y: f64, name: &str) {
    let _ = write!(
        text,
        "<line class=\"grid\" x1=\"{LEFT_MARGIN}\" x2=\"{WIDTH}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/><text x=\"2\" y=\"{:.1}\">{name}</text>",
        y + 4.0
    );
}

/// The row of each fault, so that neither the faults nor their names overlap. `length` is that of the time axis.
fn lanes(faults: &[(&Event, Duration)], length: Duration) -> Vec<usize> {
    // For each row, the time from which it is free.
    let mut free: Vec<Duration> = Vec::new();
    let place = |(event, end): &(&Event, Duration)| {
        let lane = free.iter().position(|free| *free <= event.at).unwrap_or_else(|| {
            free.push(Duration::ZERO);
            free.len() - 1
        });
        let label_width = length.mul_f64(event.text.len() as f64 * LETTER_WIDTH / (WIDTH - LEFT_MARGIN));
        free[lane] = (*end).max(event.at + label_width);
        lane
    };
    faults.iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::super::report::tests::report;
    use super::*;

    #[test]
    fn the_page_shows_the_fault_and_the_dip_and_needs_nothing_else() {
        let text = render(&report());
        assert!(text.contains("kill &lt;n1>") && text.contains("longest gap 310 ms at 490 ms"), "{text}");
        assert!(!text.contains("http") && !text.contains("<script"), "nothing is fetched");
        let rates: Vec<&str> = text.split("class=\"rate\"").skip(1).collect();
        assert_eq!(rates.len(), BUCKETS);
        let is_empty = |part: &&str| part.contains("height=\"0.0\"");
        assert!(rates[110..150].iter().all(is_empty), "nothing was answered then");
        assert!(rates[..90].iter().any(|part| !is_empty(part)));
    }

    #[test]
    fn faults_at_the_same_time_have_rows_of_their_own() {
        let second = Duration::from_secs(1);
        let event = |at: u32| Event { at: second * at, length: Some(second * 8), text: String::new() };
        let events = [event(0), event(1), event(8), event(9)];
        let faults: Vec<(&Event, Duration)> = events.iter().map(|event| (event, event.at + second * 8)).collect();
        assert_eq!(lanes(&faults, second * 20), [0, 1, 0, 1]);
    }
}
