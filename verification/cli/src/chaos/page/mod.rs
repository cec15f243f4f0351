//! Renders a report as a web page: the verdict, and a lane for each node above throughput and latency.

use std::time::Duration;

use drachma_report::{Document, Module};
use serde_json::{Value, json};

use super::measurements::Bucket;
use super::report::{Report, latencies_json};

const MODULES: [Module; 2] = [
    Module { name: "main.js", source: include_str!("main.js") },
    Module { name: "lanes.js", source: include_str!("lanes.js") },
];

/// The most points of a chart, and the fewest that show a run's course.
const MAX_POINTS: u64 = 200;
const MIN_POINTS: u64 = 20;
/// With fewer operations for a point, a chart would show mostly noise.
const OPERATIONS_PER_POINT: u64 = 25;

pub(super) fn render(report: &Report) -> String {
    let count = (report.measurements.counts.all() / OPERATIONS_PER_POINT).clamp(MIN_POINTS, MAX_POINTS);
    let interval = report.length.div_f64(count as f64).max(Duration::from_micros(1)).as_secs_f64();
    let point = |(index, bucket): (usize, &Bucket)| {
        let mut point = bucket.latencies.map_or_else(|| json!({}), latencies_json);
        point["at"] = ((index as f64 + 0.5) * interval).into();
        point["answered"] = (bucket.answered as f64 / interval).into();
        point["unanswered"] = (bucket.unanswered as f64 / interval).into();
        point
    };
    let buckets = report.measurements.buckets(report.length, count as usize);
    let mut data = report.to_json();
    data["points"] = buckets.iter().enumerate().map(point).collect::<Value>();
    let title = format!("{}: {}", report.state().as_str().to_uppercase(), report.proves);
    Document { title: &title, style: include_str!("style.css"), modules: &MODULES, data: &data }.render()
}
