//! Prints the moves that `group add` and `group remove` plan, and the expected gain.

use drachma_actors::placer::plan::capacity::ThroughputGain;
use drachma_admin::group::{Forecast, MoveEstimate, Rebalance};
use drachma_admin::shard;
use drachma_protocol::ids::GroupId;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::progress::format_estimate;

use crate::cli::Context;
use crate::cli::exit::Failure;
use crate::cli::moves::MoveOptions;
use crate::cli::output::{self, Cell, Format};

/// From this share of transfers across groups on, locality is worth a hint.
const MANY_ACROSS: f64 = 0.2;
/// If that share rises by this much, the hint suggests a reshard plan.
const MORE_ACROSS: f64 = 0.05;

/// Shows the moves and the capacity afterwards: as the result of a dry run, otherwise as remarks.
pub(super) async fn show(context: &Context, rebalance: &Rebalance, options: &MoveOptions) -> Result<(), Failure> {
    for group in &rebalance.weaker {
        output::remark(format!(
            "warning: {group} has fewer voters than a group whose shards it gets, and survives fewer failures"
        ));
    }
    let Some(forecast) = rebalance.forecast(&context.admin(), options.pace.into()).await? else { return Ok(()) };
    let routes = &forecast.routes;
    let map = context.client.map().map;
    let row = |((from, to), route): (&(GroupId, GroupId), &MoveEstimate)| {
        let counts = [route.accounts, route.bytes, route.disk_bytes, route.seconds.ceil() as u64].map(Cell::number);
        [Cell::text(from), Cell::text(to), Cell::text(shard::ranges(&route.shards))].into_iter().chain(counts).collect()
    };
    let rows: Vec<Vec<Cell>> = routes.iter().map(row).collect();
    let headers = ["from", "to", "shards", "accounts", "bytes", "disk_bytes", "seconds"];
    if options.dry_run {
        output::print(context.format, &headers, &rows)?;
    } else if context.format == Format::Table {
        output::remark(output::table(&headers, &rows).trim_end());
    }
    output::remark(format!(
        "{} of {} shards {}: about {}, {}",
        routes.values().map(|route| route.shards.len()).sum::<usize>(),
        map.owners.len(),
        if options.dry_run { "would move" } else { "will move" },
        output::bytes(routes.values().map(|route| route.bytes).fold(0, u64::saturating_add)),
        format_estimate(forecast.seconds.ceil() as u64)
    ));
    let capacity = capacity(&forecast, &map.layout);
    if options.dry_run && context.format == Format::Table {
        output::line(capacity)?;
    } else {
        output::remark(capacity);
    }
    if let moved @ 1.. = map.moved_account_count() {
        output::remark(format!(
            "hint: {moved} moved accounts go with their host shards, which may separate accounts that pay each other. \
             Run `drachma reshard plan` again afterwards"
        ));
    }
    Ok(())
}

fn capacity(forecast: &Forecast, layout: &Layout) -> String {
    let source = match forecast.sample {
        Some(count) => format!("from the last {count} transfers"),
        None => "assuming random accounts; there are too few transfers to measure".to_owned(),
    };
    let mut rows = Vec::new();
    for (kind, gain) in &forecast.gains {
        let times = |factor: f64| Cell::text(format!("{:.1} times", rounded(factor)));
        rows.push(vec![
            Cell::text(kind.name),
            times(gain.on_busy_machines),
            times(gain.with_idle_cores),
            Cell::text(verdict(*gain)),
        ]);
    }
    let mut text = format!(
        "Transfers across groups: {:.0} % now, {:.0} % afterwards ({source})\n\
         Machines: {} now, {} afterwards (by the nodes' addresses)\n\
         Calculated throughput, relative to the present one:\n{}",
        forecast.across_now * 100.0,
        forecast.across_after * 100.0,
        forecast.machines_now,
        forecast.machines_after,
        output::table(&["payments", "on_busy_machines", "with_idle_cores", "gain"], &rows).trim_end()
    );
    if forecast.across_after >= MANY_ACROSS {
        text += "\nhint: raw transfers and holds cost several times as much across groups. ";
        text += &match layout {
            Layout::Hash(hash) => format!(
                "Numbered accounts stay together if their ids differ only in the lowest `locality_bits` bits \
                 ({} in this cluster)",
                hash.locality_bits
            ),
            Layout::Range(_) => "Keep ranges that pay each other in one group, with `drachma shard load`".to_owned(),
        };
        text += ". `drachma reshard plan` finds single accounts that should move";
    } else if forecast.sample.is_some() && forecast.across_after >= forecast.across_now + MORE_ACROSS {
        text += "\nhint: afterwards, `drachma reshard plan` shows whether moving accounts brings their partners together again";
    }
    text
}

/// A factor as it is shown. A smaller difference is within the error of the estimate.
fn rounded(factor: f64) -> f64 {
    (factor * 10.0).round() / 10.0
}

/// Says when throughput rises.
fn verdict(gain: ThroughputGain) -> &'static str {
    let rises = |factor: f64| rounded(factor) > 1.0;
    match (rises(gain.on_busy_machines), rises(gain.with_idle_cores)) {
        (true, true) => "yes",
        (true, false) => "only on busy machines",
        (false, true) => "only with idle cores",
        (false, false) => "none",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_agrees_with_the_factors_that_are_shown() {
        let verdict_of = |on_busy_machines| verdict(ThroughputGain { on_busy_machines, with_idle_cores: 1.2 });
        assert_eq!([1.04, 1.06, 1.14].map(verdict_of), ["only with idle cores", "yes", "yes"]);
    }
}
