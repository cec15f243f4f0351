//! Cells for measured figures: rounded and with units in tables, whole numbers in JSON.

use std::time::Duration;

use super::output::{self, Cell, Format};

/// A latency, which JSON has in microseconds.
pub(crate) fn latency(format: Format, micros: u64) -> Cell {
    match format {
        Format::Table => Cell::Number(output::latency(micros)),
        Format::Json => Cell::number(micros),
    }
}

/// The number of events a second.
pub(crate) fn rate(format: Format, count: u64, period: Duration) -> Cell {
    let per_second = count as f64 / period.max(Duration::from_micros(1)).as_secs_f64();
    match format {
        Format::Table => Cell::Number(format!("{}/s", output::significant(per_second))),
        Format::Json => Cell::number(per_second as u64),
    }
}
