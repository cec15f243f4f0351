//! Shards and moves in words.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::moves::CancelReason;
use drachma_protocol::message::operator::{MovePhase, MoveStatus};

use crate::output::{bytes, list};

/// Ascending shards as on the command line: `s1,s5-s9`.
pub(in crate::commands) fn shards(shards: impl IntoIterator<Item = ShardId>) -> String {
    let shards: Vec<ShardId> = shards.into_iter().collect();
    let runs = shards.chunk_by(|one, next| one.0 + 1 == next.0).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        one => list(one),
    });
    runs.collect::<Vec<_>>().join(",")
}

pub(super) fn is_in_progress(status: &MoveStatus) -> bool {
    !matches!(status.phase, MovePhase::Done | MovePhase::Cancelled)
}

/// A phase in one word.
pub(super) fn phase(phase: MovePhase) -> &'static str {
    match phase {
        MovePhase::Copying => "copying",
        MovePhase::Paused => "paused",
        MovePhase::Waiting | MovePhase::DatesDiffer => "waiting",
        MovePhase::Draining => "draining",
        MovePhase::Frozen => "frozen",
        MovePhase::Committed => "committed",
        MovePhase::Done => "done",
        MovePhase::Cancelled => "cancelled",
    }
}

/// How far a move is, what it waits for, or why it was cancelled.
pub(super) fn detail(status: &MoveStatus) -> Option<String> {
    let MoveStatus { shard, target, attempts, .. } = *status;
    let copied = format!("{} copied", bytes(status.bytes));
    Some(match (status.phase, status.waits_for, status.cancelled) {
        (MovePhase::Copying, ..) => {
            let tried = if attempts > 0 { format!(", handover attempts: {attempts}") } else { String::new() };
            format!(
                "{copied} at {}/s, round {}, {} rows left{tried}",
                bytes(status.bytes_per_second),
                status.rounds + 1,
                status.rows_left
            )
        }
        (MovePhase::Paused, ..) => format!("{copied}; `drachma shard move {shard} {target}` resumes"),
        (MovePhase::Waiting, Some(group), _) if group != target => format!("a transaction in doubt needs {group}"),
        (MovePhase::Waiting, ..) => format!("no response from {target}"),
        (MovePhase::DatesDiffer, ..) => format!("the clocks of {target} are behind those of the source"),
        (MovePhase::Draining | MovePhase::Frozen, ..) => format!("handover attempt {attempts}"),
        (MovePhase::Committed, ..) => format!("{target} has not confirmed it yet"),
        (MovePhase::Cancelled, _, Some(CancelReason::TargetFull)) => {
            format!("{target} has no room for it; see [limits] in the configuration")
        }
        (MovePhase::Cancelled, _, Some(CancelReason::TargetDiskFull)) => {
            format!("a node of {target} has too little free disk space for it")
        }
        (MovePhase::Cancelled, _, Some(CancelReason::CopyDiffers)) => {
            "the copy differed from the shard; run `drachma audit`".to_owned()
        }
        (MovePhase::Cancelled, _, Some(CancelReason::TargetClosed)) => format!("{target} is closed"),
        (MovePhase::Cancelled, ..) => "by an operator".to_owned(),
        (MovePhase::Done, ..) => return None,
    })
}

/// A move in one line, if it is in progress.
pub(in crate::commands) fn remark(status: &MoveStatus) -> Option<String> {
    let detail = detail(status).filter(|_| is_in_progress(status))?;
    Some(format!("{} to {}: {} ({detail})", status.shard, status.target, phase(status.phase)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_shards_are_a_range() {
        assert_eq!(shards([0, 2, 3, 4, 7].map(ShardId)), "s0,s2-s4,s7");
    }
}
