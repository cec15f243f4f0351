//! Formatting helpers for messages.

use std::fmt::Display;

use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::moves::CancelReason;

/// Items separated by commas.
pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Formats ascending shards as ranges: `s1,s5-s9`.
pub fn ranges(shards: &[ShardId]) -> String {
    let runs = shards.chunk_by(|one, next| one.0.checked_add(1) == Some(next.0)).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        one => list(one),
    });
    runs.collect::<Vec<_>>().join(",")
}

/// Explains why a cancelled move was cancelled.
pub fn cancel_reason(reason: Option<CancelReason>, target: GroupId) -> String {
    match reason {
        Some(CancelReason::TargetFull) => format!("{target} has no room for it; see [limits] in the configuration"),
        Some(CancelReason::TargetDiskFull) => format!("a node of {target} has too little free disk space for it"),
        Some(CancelReason::CopyDiffers) => "the copy differed from its source; run `drachma audit`".to_owned(),
        Some(CancelReason::TargetClosed) => format!("{target} is closed"),
        Some(CancelReason::AllSkipped) => "all its accounts were skipped".to_owned(),
        _ => "by an operator".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_shards_are_a_range() {
        assert_eq!(ranges(&[0, 2, 3, 4, 7].map(ShardId)), "s0,s2-s4,s7");
    }
}
