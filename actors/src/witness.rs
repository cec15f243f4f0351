//! Watches the disk of a node with a witness.
//!
//! A witness keeps every entry until all full replicas have it. So its log grows for as long as one of them is down.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::operator::Counter;

use crate::config::WitnessDisk;
use crate::shell::{Log, blocking};
use crate::storage::Space;
use crate::view::View;

/// Interval between two measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// Interval between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Less free space than this many bytes is always too little.
const LEAST_FREE: u64 = 1 << 30;

/// The last measurement; `None` on a node without a witness.
pub(crate) type Measured = Rc<Cell<Option<Space>>>;

/// Whether the disk is running low: at the latest when the log has taken a third of its room, so that the operator has
/// twice as much time left as has passed.
pub(crate) fn is_low(space: Space) -> bool {
    space.free < LEAST_FREE.max(space.log.saturating_mul(2))
}

/// The values that `status` shows.
pub(crate) fn status(space: Space) -> [Counter; 3] {
    [(WitnessDisk::LOG, space.log), (WitnessDisk::FREE, space.free), (WitnessDisk::LOW, is_low(space).into())]
        .map(|(name, value)| Counter { name: name.to_owned(), value })
}

/// Measures and warns until it is dropped.
pub(crate) async fn watch(node: NodeId, mut view: View, log: Arc<dyn Log>, measured: Measured) {
    let mut warned: Option<Instant> = None;
    loop {
        if !view.map().open_groups().any(|fact| fact.witnesses.contains(&node)) {
            measured.set(None);
            view.changed().await;
            continue;
        }
        measured.set(blocking(&log, |log| Ok(log.space())).await.ok().flatten());
        if let Some(Space { log, free }) = measured.get().filter(|space| is_low(*space))
            && warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
        {
            warned = Some(Instant::now());
            tracing::warn!(
                %node,
                log_bytes = log,
                free_bytes = free,
                "the disk of this witness is filling up. Its log grows while a full replica is down: bring that back, replace \
                 it, or add disk space"
            );
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_well_before_the_disk_is_full() {
        let low = |log: u64, free: u64| is_low(Space { log: log << 20, free: free << 20 });
        assert!(!low(64, 100_000) && !low(33_000, 67_000));
        assert!(low(34_000, 66_000) && low(16, 1_000));
    }
}
