//! Metrics for the node's problems, disk, links and client outcomes.

use std::collections::BTreeSet;
use std::fmt;

use drachma_ledger::scrub::PassStatus;
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::message::health::{Impact, Problem};
use drachma_protocol::message::memory::MemoryStatus;

use super::{Labels, MetricsSnapshot, MetricsWriter, flag, seconds};
use crate::monitor::group_view::has_leader;
use crate::monitor::outcomes::OutcomeCount;
use crate::storage::DiskSpace;

/// A row whose labels own their values. Labels without a value are left out.
pub(super) type Row = (Vec<(&'static str, Option<String>)>, f64);

pub(super) fn borrowed(rows: &[Row]) -> impl Iterator<Item = (Labels<'_>, f64)> {
    rows.iter().map(|(labels, value)| {
        (labels.iter().filter_map(|(name, label)| Some((*name, label.as_deref()?))).collect(), *value)
    })
}

pub(super) fn label(name: &'static str, value: Option<impl ToString>) -> (&'static str, Option<String>) {
    (name, value.map(|value| value.to_string()))
}

impl MetricsSnapshot {
    pub(super) fn health(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let labels = |problem: &Problem| {
            let impact = match problem.impact {
                Impact::Warning => "warning",
                Impact::Replica => "replica",
                Impact::Group => "group",
            };
            vec![
                label("kind", Some(&problem.kind)),
                label("impact", Some(impact)),
                label("node", Some(self.node)),
                label("group", problem.group),
                label("peer", problem.peer),
            ]
        };
        // Several causes of a kind may have the same labels, and Prometheus refuses a series that occurs twice.
        let problems: BTreeSet<_> = self.problems.iter().map(labels).collect();
        let problems: Vec<Row> = problems.into_iter().map(|labels| (labels, 1.0)).collect();
        writer.gauges("problem", "1 while the node has a problem of this kind", borrowed(&problems))?;
        let links = self.health.links.iter().map(|(peer, is_up)| (vec![label("peer", Some(peer))], flag(*is_up)));
        let links: Vec<Row> = links.collect();
        writer.gauges("link_up", "1 if all connections to a peer are up", borrowed(&links))?;
        let space = |bytes: fn(DiskSpace) -> u64| self.health.space.map(|space| (Labels::new(), bytes(space) as f64));
        writer.gauges("disk_free_bytes", "Free space on the disk of the data directory", space(|disk| disk.free))?;
        writer.gauges("disk_size_bytes", "Size of the disk of the data directory", space(|disk| disk.total))?;
        writer.gauges("log_size_bytes", "Size of the log on disk", space(|disk| disk.log))?;
        let memory = |bytes: fn(&MemoryStatus) -> u64| {
            self.health.memory.as_ref().map(|status| (Labels::new(), bytes(status) as f64))
        };
        writer.gauges(
            "memory_budget_bytes",
            "The node's memory budget: [limits] memory",
            memory(|status| status.budget),
        )?;
        writer.gauges(
            "memory_used_bytes",
            "Resident memory that counts against the budget",
            memory(|status| status.resident),
        )?;
        let erased = self.health.erasure.as_ref().map(|erasure| (Labels::new(), seconds(erasure.before.0)));
        let help = "The node's files have no value of a key that was replaced before this Unix time";
        writer.gauges("erased_before_seconds", help, erased)?;
        let stalled = [(Labels::new(), seconds(self.health.stalled.0))];
        writer.gauges("disk_stalled_seconds", "How long the disk has not responded", stalled)
    }

    /// Covers every data group that this node votes in, even if the group's thread does not respond.
    pub(super) fn known_leaders(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let mut rows: Vec<Row> = Vec::new();
        for fact in self.map.data_groups().filter(|fact| fact.voters.contains(&self.node)) {
            let leader = self.groups.get(&fact.group).and_then(|view| view.leader.as_ref());
            rows.push((vec![label("group", Some(fact.group))], flag(leader.is_some_and(has_leader))));
        }
        writer.gauges("has_leader", "1 if this voter of a data group leads it, or follows a leader", borrowed(&rows))
    }

    pub(super) fn damage(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let rows = |value: fn(&DamageStatus) -> u64| -> Vec<Row> {
            let replicas =
                self.groups.iter().filter_map(|(group, view)| Some((Some(group), &*view.replica.as_ref()?.damage)));
            let parts = [(None, &self.health.damage)].into_iter().chain(replicas);
            parts.map(|(group, damage)| (vec![label("group", group)], value(damage) as f64)).collect()
        };
        writer.counters("damage_found", "Files found damaged or missing", borrowed(&rows(|damage| damage.found)))?;
        writer.counters("damage_repaired", "Damaged files repaired", borrowed(&rows(|damage| damage.repaired)))?;
        writer.gauges("damage_open", "Holes that are not repaired yet", borrowed(&rows(|damage| damage.open)))?;
        let passes = |value: fn(&PassStatus) -> f64| {
            let passes = self.scrub.iter().flat_map(|scrub| [("log", &scrub.log), ("history", &scrub.history)]);
            passes.map(move |(files, pass)| (vec![("files", files)], value(pass)))
        };
        let help = "Time since the scrubber began its last complete pass";
        writer.gauges("scrub_age_seconds", help, passes(|pass| seconds(pass.age.0)))?;
        let help = "Time within which the scrubber should find damage";
        writer.gauges("scrub_period_seconds", help, passes(|pass| seconds(pass.period.0)))?;
        writer.counters("scrub_read_bytes", "Bytes that the scrubber has read", passes(|pass| pass.bytes as f64))
    }

    pub(super) fn outcomes(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let row = |OutcomeCount { outcome, reason, count }| {
            (vec![label("outcome", Some(outcome)), label("reason", reason)], count as f64)
        };
        let results: Vec<Row> = self.outcomes.results().into_iter().map(row).collect();
        writer.counters("outcomes", "Results of transfers and transactions sent to clients", borrowed(&results))?;
        let refusals = self.outcomes.refusals().into_iter();
        let refusals: Vec<Row> = refusals.map(|(why, count)| (vec![("reason", Some(why))], count as f64)).collect();
        writer.counters("refusals", "Requests refused, by reason", borrowed(&refusals))
    }
}
