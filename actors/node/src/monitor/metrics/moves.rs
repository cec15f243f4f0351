//! Metrics for shards, and for moves of shards and accounts.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{MovePhase, MoveStatus, ShardStatus};

use super::{Metric, MetricsWriter, seconds};
use crate::monitor::group_view::GroupView;

fn name(phase: MovePhase) -> &'static str {
    match phase {
        MovePhase::Copying => "copying",
        MovePhase::Paused => "paused",
        MovePhase::Waiting => "waiting",
        MovePhase::DatesDiffer => "dates_differ",
        MovePhase::Draining => "draining",
        MovePhase::Frozen => "frozen",
        MovePhase::Committed => "committed",
        MovePhase::Done => "done",
        MovePhase::Cancelled => "cancelled",
    }
}

/// The shards that this node's replicas have.
pub(super) fn shards(groups: &BTreeMap<GroupId, GroupView>, writer: &mut MetricsWriter<'_>) -> fmt::Result {
    const GAUGES: [Metric<ShardStatus>; 4] = [
        ("shard_term", "Generation of a shard in this group: one more than the number of its moves", |shard| {
            shard.generation.0 as f64
        }),
        ("shard_accounts", "Accounts in a shard", |shard| shard.accounts as f64),
        ("shard_key_bytes", "Bytes of keys and values in a shard", |shard| shard.key_bytes as f64),
        ("shard_disk_bytes", "Estimated bytes of a shard on disk, with its history", |shard| shard.disk_bytes as f64),
    ];
    let rows = groups.iter().flat_map(|(group, view)| {
        view.shards.iter().map(move |status| ([group.to_string(), status.shard.to_string()], status))
    });
    writer.table(&GAUGES, ["group", "shard"], &rows.collect::<Vec<_>>())
}

/// The moves in progress from the groups that this node leads.
pub(super) fn moves(groups: &BTreeMap<GroupId, GroupView>, writer: &mut MetricsWriter<'_>) -> fmt::Result {
    const GAUGES: [Metric<MoveStatus>; 5] = [
        ("move_copied_bytes", "Bytes that the target of a move has acknowledged", |status| status.bytes as f64),
        ("move_bytes_per_second", "Rate of copying in the current or last round", |status| {
            status.bytes_per_second as f64
        }),
        ("move_rows_left", "Rows that the current round has yet to examine", |status| status.rows_left as f64),
        ("move_attempts", "Attempts to hand the shard or the accounts over", |status| status.attempts as f64),
        ("move_pause_seconds", "Time for which the last attempt has kept writes out", |status| seconds(status.pause)),
    ];
    let mut rows = Vec::new();
    for (group, view) in groups {
        let shards = view.moves.iter().map(|status| (status.shard.to_string(), status));
        // Several moves of accounts may have the same source and target.
        let accounts =
            view.account_moves.iter().map(|status| (format!("accounts-{:x}", status.order), &status.progress));
        let open = shards
            .chain(accounts)
            .filter(|(_, status)| !matches!(status.phase, MovePhase::Done | MovePhase::Cancelled));
        rows.extend(open.map(|(subject, status)| ([group.to_string(), subject, status.target.to_string()], status)));
    }
    writer.table(&GAUGES, ["group", "shard", "target"], &rows)?;
    let phases = rows.iter().map(|([group, shard, target], status)| {
        ([group, shard, target, &name(status.phase).to_owned()].map(String::clone), *status)
    });
    let gauge: Metric<MoveStatus> = ("move_phase", "Always 1; the phase of a move is a label", |_| 1.0);
    writer.table(&[gauge], ["group", "shard", "target", "phase"], &phases.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{ShardGeneration, ShardId};
    use drachma_protocol::message::operator::AccountMoveStatus;

    use super::*;
    use crate::monitor::metrics::MetricsSnapshot;

    #[test]
    fn moves_in_progress_have_their_phase_and_rate() {
        let status = |shard, phase| MoveStatus {
            shard: ShardId(shard),
            generation: ShardGeneration(1),
            target: GroupId(2),
            phase,
            bytes: 0,
            bytes_per_second: 500,
            rounds: 0,
            rows_left: 0,
            attempts: 0,
            pause: 0,
            waits_for: None,
            cancelled: None,
        };
        let view = GroupView {
            moves: vec![status(3, MovePhase::DatesDiffer), status(4, MovePhase::Done)],
            account_moves: vec![AccountMoveStatus {
                order: 0xab,
                accounts: 7,
                progress: status(ShardId::NONE.0, MovePhase::Frozen),
            }],
            ..GroupView::default()
        };
        let text = MetricsSnapshot { groups: [(GroupId(1), view)].into(), ..MetricsSnapshot::default() }.into_text();
        assert!(
            text.contains(r#"drachma_move_phase{group="g1",shard="s3",target="g2",phase="dates_differ"} 1"#),
            "{text}"
        );
        assert!(text.contains(r#"drachma_move_bytes_per_second{group="g1",shard="s3",target="g2"} 500"#), "{text}");
        assert!(text.contains(r#"{group="g1",shard="accounts-ab",target="g2",phase="frozen"} 1"#), "{text}");
        assert!(!text.contains("s4"), "{text}");
    }
}
