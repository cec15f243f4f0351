//! Describes moves.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::operator::{MovePhase, MoveStatus};

use super::{cancel_reason, is_in_progress};
use crate::text::bytes;

pub fn phase(phase: MovePhase) -> &'static str {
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
pub fn detail(status: &MoveStatus) -> Option<String> {
    let MoveStatus { shard, target, attempts, .. } = *status;
    let copied = format!("{} copied", bytes(status.bytes));
    Some(match (status.phase, status.waits_for) {
        (MovePhase::Copying, _) => {
            let tried = if attempts > 0 { format!(", handover attempts: {attempts}") } else { String::new() };
            format!(
                "{copied} at {}/s, round {}, {} rows left{tried}",
                bytes(status.bytes_per_second),
                status.rounds + 1,
                status.rows_left
            )
        }
        (MovePhase::Paused, _) if shard == ShardId::NONE => format!("{copied}; repeating the command resumes"),
        (MovePhase::Paused, _) => format!("{copied}; `drachma shard move {shard} {target}` resumes"),
        (MovePhase::Waiting, Some(group)) if group != target => format!("a transaction in doubt needs {group}"),
        (MovePhase::Waiting, _) => {
            format!(
                "no response from {target}; `drachma cluster health` or `drachma cluster upgrade status` may say why"
            )
        }
        (MovePhase::DatesDiffer, _) => format!("the clocks of {target} are behind those of the source"),
        (MovePhase::Draining | MovePhase::Frozen, _) => format!("handover attempt {attempts}"),
        (MovePhase::Committed, _) => format!("{target} has not confirmed it yet"),
        (MovePhase::Cancelled, _) => cancel_reason(status.cancelled, target),
        (MovePhase::Done, _) => return None,
    })
}

/// A move in one line, if it is in progress.
pub fn summary(status: &MoveStatus) -> Option<String> {
    if !is_in_progress(status) {
        return None;
    }
    let detail = detail(status)?;
    let subject = if status.shard == ShardId::NONE { "accounts".to_owned() } else { status.shard.to_string() };
    Some(format!("{subject} to {}: {} ({detail})", status.target, phase(status.phase)))
}
