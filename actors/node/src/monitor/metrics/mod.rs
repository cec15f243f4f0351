//! Prometheus metrics, collected on request.
//!
//! Nothing is stored here. The counters are those of `status` and `performance`, and the roles' status comes from a
//! poll. So metrics cost nothing between two scrapes.

mod health;
pub(crate) mod http;
mod members;
mod moves;
mod placement;
mod ready;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use drachma_ledger::scrub::ScrubStatus;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::health::Problem;
use drachma_protocol::message::operator::{
    ActorStatus, ClocksStatus, Contended, InDoubtPage, LeaderPhase, LeaderStatus, ReplicaStatus,
};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::Span;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::monitor::group_view::{GroupView, oldest_in_doubt};
use crate::monitor::outcomes::OutcomeCounters;
use crate::monitor::performance::KindTotals;
use crate::monitor::problems::NodeHealth;
use crate::process::counters::CounterReading;
use crate::process::memory;
use crate::storage::SnapshotState;

pub(crate) use ready::{check as readiness, is_cut_off, is_isolated};

/// The bounds of the histogram of request latencies.
pub(crate) const LATENCY_BOUNDS: [Span; 15] = [
    Span(100),
    Span(250),
    Span(500),
    Span(1_000),
    Span(2_500),
    Span(5_000),
    Span(10_000),
    Span(25_000),
    Span(50_000),
    Span(100_000),
    Span(250_000),
    Span(500_000),
    Span(1_000_000),
    Span(2_500_000),
    Span(10_000_000),
];

/// All data for one scrape.
#[derive(Default)]
pub(crate) struct MetricsSnapshot {
    pub(crate) node: NodeId,
    /// Microseconds since the node started.
    pub(crate) uptime: u64,
    pub(crate) counters: Vec<CounterReading>,
    pub(crate) log: BTreeMap<&'static str, u64>,
    /// See [`NodeStorage::sync_times`](crate::storage::NodeStorage::sync_times).
    pub(crate) syncs: Vec<(u64, u64)>,
    /// The number of bytes that can still be queued for the log.
    pub(crate) log_credit: usize,
    pub(crate) snapshots: Vec<(GroupId, SnapshotState)>,
    pub(crate) scrub: Option<ScrubStatus>,
    pub(crate) actors: Vec<ActorStatus>,
    pub(crate) requests: Vec<KindTotals>,
    pub(crate) groups: BTreeMap<GroupId, GroupView>,
    pub(crate) map: Arc<ClusterMap>,
    pub(crate) health: NodeHealth,
    pub(crate) problems: Vec<Problem>,
    pub(crate) outcomes: OutcomeCounters,
}

impl MetricsSnapshot {
    /// Formats the data as OpenMetrics text.
    pub(crate) fn into_text(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut out = String::new();
        match text::encode(&mut out, &registry) {
            Ok(()) => out,
            Err(fmt::Error) => String::new(), // Writing to a string cannot fail.
        }
    }
}

impl fmt::Debug for MetricsSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricsSnapshot").finish_non_exhaustive()
    }
}

struct MetricsWriter<'a>(DescriptorEncoder<'a>);

type Labels<'a> = Vec<(&'static str, &'a str)>;

/// A line in a table of metrics: the name, the help text, and how to read the value. A name that ends in `_total` is a
/// counter's, and any other a gauge's.
type Metric<T> = (&'static str, &'static str, fn(&T) -> f64);

impl MetricsWriter<'_> {
    /// Writes the metrics, with one sample for each row. Each row has the values of the labels `names`.
    fn table<T, const N: usize>(
        &mut self,
        metrics: &[Metric<T>],
        names: [&'static str; N],
        rows: &[([String; N], &T)],
    ) -> fmt::Result {
        for (name, help, value) in metrics {
            let samples = rows
                .iter()
                .map(|(labels, row)| (names.into_iter().zip(labels.iter().map(String::as_str)).collect(), value(row)));
            match name.strip_suffix("_total") {
                Some(name) => self.counters(name, help, samples)?,
                None => self.gauges(name, help, samples)?,
            }
        }
        Ok(())
    }

    fn rows<T>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        rows: impl IntoIterator<Item = T>,
        mut row: impl FnMut(&mut MetricEncoder<'_>, T) -> fmt::Result,
    ) -> fmt::Result {
        let name = format!("drachma_{name}");
        let help = help.trim().trim_end_matches('.');
        let mut metric = self.0.encode_descriptor(&name, help, None, kind)?;
        rows.into_iter().try_for_each(|value| row(&mut metric, value))
    }

    /// Writes a counter; its name gets the suffix `_total`.
    fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'a>, f64)>,
    ) -> fmt::Result {
        self.rows(name, help, MetricType::Counter, rows, |metric, (labels, value)| {
            if labels.is_empty() {
                metric.encode_counter::<NoLabelSet, f64, f64>(&value, None)
            } else {
                metric.encode_family(&labels)?.encode_counter::<NoLabelSet, f64, f64>(&value, None)
            }
        })
    }

    fn gauges<'a>(&mut self, name: &str, help: &str, rows: impl IntoIterator<Item = (Labels<'a>, f64)>) -> fmt::Result {
        self.rows(name, help, MetricType::Gauge, rows, |metric, (labels, value)| {
            if labels.is_empty() {
                metric.encode_gauge(&value)
            } else {
                metric.encode_family(&labels)?.encode_gauge(&value)
            }
        })
    }

    fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'a>, LatencyHistogram)>,
    ) -> fmt::Result {
        self.rows(name, help, MetricType::Histogram, rows, |metric, (labels, times)| {
            let LatencyHistogram { sum, count, buckets } = times;
            if labels.is_empty() {
                metric.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
            } else {
                metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
            }
        })
    }
}

/// Latencies in seconds: their sum, their number, and the histogram, whose last bucket is unbounded.
struct LatencyHistogram {
    sum: f64,
    count: u64,
    buckets: Vec<(f64, u64)>,
}

impl LatencyHistogram {
    fn new(sum: u64, count: u64, buckets: impl Iterator<Item = (u64, u64)>) -> LatencyHistogram {
        let mut buckets: Vec<(f64, u64)> = buckets.map(|(bound, count)| (seconds(bound), count)).collect();
        // The counters are not read atomically, so there may be more in the buckets.
        let within = buckets.iter().map(|(_, count)| count).sum::<u64>();
        buckets.push((f64::INFINITY, count.saturating_sub(within)));
        LatencyHistogram { sum: seconds(sum), count: count.max(within), buckets }
    }
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

impl Collector for MetricsSnapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut writer = MetricsWriter(encoder);
        self.node(&mut writer)?;
        self.health(&mut writer)?;
        self.known_leaders(&mut writer)?;
        self.damage(&mut writer)?;
        self.log(&mut writer)?;
        self.snapshots(&mut writer)?;
        self.requests(&mut writer)?;
        self.outcomes(&mut writer)?;
        self.leaders(&mut writer)?;
        self.replicas(&mut writer)?;
        self.in_doubt(&mut writer)?;
        self.cluster(&mut writer)?;
        self.members(&mut writer)?;
        self.witness(&mut writer)?;
        placement::all(&self.groups, &mut writer)?;
        moves::shards(&self.groups, &mut writer)?;
        moves::moves(&self.groups, &mut writer)
    }
}

impl MetricsSnapshot {
    fn node(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let node = self.node.to_string();
        let labels = vec![("version", env!("CARGO_PKG_VERSION")), ("node", node.as_str())];
        writer.gauges("build_info", "Always 1; the version and the node's id are labels", [(labels, 1.0)])?;
        writer.gauges("uptime_seconds", "Time since the process started", [(Labels::new(), seconds(self.uptime))])?;
        let resident = memory::resident().map(|bytes| (Labels::new(), bytes.total as f64));
        writer.gauges("resident_memory_bytes", "Resident memory of the process", resident)?;
        let expires = self.health.certificate_expires.map(|left| (Labels::new(), left as f64));
        writer.gauges("certificate_expires_seconds", "Time until a certificate in use expires", expires)?;
        for CounterReading { name, help, value } in &self.counters {
            let value = [(Labels::new(), *value as f64)];
            if name.ends_with("_open") {
                writer.gauges(name, help, value)?
            } else {
                writer.counters(name, help, value)?
            }
        }
        let groups: Vec<String> = self.actors.iter().map(|actor| actor.group.to_string()).collect();
        let rows = |value: fn(&ActorStatus) -> u64| {
            let pairs = self.actors.iter().zip(&groups);
            pairs.map(|(actor, group)| (labels_of(actor, group), value(actor) as f64)).collect::<Vec<_>>()
        };
        writer.gauges("mailbox_messages", "Messages waiting for a role", rows(|actor| actor.depth))?;
        writer.counters("mailbox_handled", "Messages handled by a role", rows(|actor| actor.handled))
    }

    fn log(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let value = |name: &str| self.log.get(name).copied().unwrap_or_default();
        let times = LatencyHistogram::new(value("log_sync_us"), value("log_syncs"), self.syncs.iter().copied());
        writer.histograms("log_sync_seconds", "Duration of a log sync", [(Labels::new(), times)])?;
        let spent = seconds(value("log_segment_us"));
        writer.counters("log_segment_seconds", "Time spent on creating log segments", [(Labels::new(), spent)])?;
        for (name, key, help) in [
            ("log_records", "log_records", "Records written to the log"),
            ("log_written_bytes", "log_bytes", "Bytes written to the log"),
            ("log_segments", "log_segments", "Log segments created"),
            ("log_fetches", "log_fetches", "Reads of entries from the log"),
            ("log_fetched_entries", "log_fetched_entries", "Entries read from the log"),
            ("log_refused", "log_refused", "Writes refused because the log's queue was full"),
        ] {
            writer.counters(name, help, [(Labels::new(), value(key) as f64)])?;
        }
        let used = [(Labels::new(), value("log_segments_used") as f64)];
        writer.gauges("log_segments_used", "Log segments on disk that are still needed", used)?;
        let free = [(Labels::new(), self.log_credit as f64)];
        writer.gauges("log_queue_free_bytes", "Free bytes in the log's queue", free)
    }

    fn snapshots(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        const ROWS: [Metric<SnapshotState>; 5] = [
            ("snapshot_entries", "Entries covered by the last snapshot; 0 if there is none", |state| {
                state.slot.0 as f64
            }),
            ("snapshot_bytes", "Size of the last snapshot", |state| state.bytes as f64),
            (
                "snapshot_seconds",
                "Time taken to write the last snapshot; 0 if it was written before this start",
                |state| state.took.as_secs_f64(),
            ),
            ("snapshot_writing", "1 while a snapshot is being written", |state| flag(state.writing)),
            ("snapshots_total", "Snapshots written", |state| state.written as f64),
        ];
        let rows = self.snapshots.iter().map(|(group, state)| ([group.to_string()], state));
        writer.table(&ROWS, ["group"], &rows.collect::<Vec<_>>())
    }

    fn requests(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let times = self.requests.iter().map(|kind| {
            let buckets = kind.buckets.iter().map(|(bound, count)| (bound.0, *count));
            (vec![("kind", kind.kind)], LatencyHistogram::new(kind.sum, kind.count, buckets))
        });
        let help = "Time from reading a request to its response, without refusals";
        writer.histograms("request_seconds", help, times.collect::<Vec<_>>())?;
        let refused = self.requests.iter().map(|kind| (vec![("kind", kind.kind)], kind.refused as f64));
        writer.counters("requests_refused", "Requests refused", refused.collect::<Vec<_>>())
    }

    /// Writes the metrics, with one sample for each group that has responded.
    fn by_group<T>(
        &self,
        writer: &mut MetricsWriter<'_>,
        metrics: &[Metric<T>],
        select: fn(&GroupView) -> Option<&T>,
    ) -> fmt::Result {
        let rows = self.groups.iter().filter_map(|(group, view)| Some(([group.to_string()], select(view)?)));
        writer.table(metrics, ["group"], &rows.collect::<Vec<_>>())
    }

    fn leaders(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        const ROWS: [Metric<LeaderStatus>; 7] = [
            ("leader", "1 if this node leads the group and serves requests", |leader| {
                flag(leader.phase == LeaderPhase::Serving)
            }),
            ("no_quorum", "1 if this node cannot reach a quorum of the group", |leader| flag(leader.no_quorum)),
            (
                "differing_replicas",
                "On the leader: replicas whose state differs from the others; writing has stopped",
                |leader| leader.differ.len() as f64,
            ),
            ("ballot_round", "Round of the highest ballot known", |leader| leader.ballot.round as f64),
            ("elections_total", "Elections that this node started for lack of a leader", |leader| {
                leader.elections as f64
            }),
            ("waiting_commands", "Commands waiting to be proposed", |leader| leader.waiting as f64),
            ("in_flight_entries", "Entries proposed and not yet chosen", |leader| leader.in_flight as f64),
        ];
        self.by_group(writer, &ROWS, |view| view.leader.as_ref())?;
        self.clocks(writer)
    }

    /// Metrics of the clocks, at the leader of each group.
    fn clocks(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        const ROWS: [Metric<ClocksStatus>; 3] = [
            ("date_seconds", "The group's time, in seconds since 1970", |status| seconds(status.date.0)),
            (
                "clocks_agree",
                "1 if the wall clocks of a majority agree; otherwise the group's time runs on without them",
                |status| flag(status.agree),
            ),
            ("clock_offset_seconds", "Largest difference between a node's wall clock and the group's time", |status| {
                seconds(status.clocks.iter().map(|clock| clock.ahead.unsigned_abs()).max().unwrap_or(0))
            }),
        ];
        self.by_group(writer, &ROWS, |view| view.leader.as_ref()?.clocks.as_deref())
    }

    fn replicas(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        const ROWS: [Metric<ReplicaStatus>; 17] = [
            ("format_level_known", "Highest format version that this node knows", |replica| {
                f64::from(replica.supported_format)
            }),
            (
                "format_level",
                "Format version of the replica's data; below the known one until an upgrade is finalized",
                |replica| f64::from(replica.snapshot_format),
            ),
            ("accounts", "Accounts of the group", |replica| replica.used.accounts as f64),
            ("accounts_limit", "Maximum number of accounts of the group: [limits] accounts", |replica| {
                replica.capacity.accounts as f64
            }),
            ("key_bytes", "Memory of the group's keys and values", |replica| replica.used.key_bytes as f64),
            ("key_bytes_limit", "Maximum size of the group's keys and values: [limits] key_bytes", |replica| {
                replica.capacity.key_bytes as f64
            }),
            ("holds", "Open holds of the group; one between two groups counts half in each", |replica| {
                replica.holds.open as f64
            }),
            ("holds_limit", "Maximum number of open holds of the group: [limits] holds; 0 for none", |replica| {
                replica.holds.limit as f64
            }),
            ("key_change_bytes", "Bytes of the recent changes of keys that the group keeps", |replica| {
                replica.used.key_change_bytes as f64
            }),
            ("group_disk_bytes", "Bytes of the group's history, snapshot and log on this node", |replica| {
                replica.history.disk_bytes as f64
            }),
            ("history_cleaning", "1 while this replica has yet to give back disk space after a move", |replica| {
                flag(replica.history.is_collecting_garbage)
            }),
            ("move_rows_read_total", "Rows of the history that this replica has read for moves", |replica| {
                replica.history.rows_read as f64
            }),
            ("log_length_entries", "Entries of the group's log on this node", |replica| replica.length.0 as f64),
            ("chosen_entries", "Entries known to be chosen on this node", |replica| replica.chosen.0 as f64),
            ("applied_entries", "Entries applied on this node", |replica| replica.applied.0 as f64),
            ("apply_lag_entries", "Entries chosen and not yet applied on this node", |replica| {
                if replica.witness { 0.0 } else { replica.chosen.0.saturating_sub(replica.applied.0) as f64 }
            }),
            (
                "not_voting",
                "1 if this replica does not vote: its log tail may be lost, or it is not admitted yet",
                |replica| flag(replica.maybe_truncated || (replica.foreign && !replica.read_only)),
            ),
        ];
        self.by_group(writer, &ROWS, |view| view.replica.as_ref())
    }

    fn in_doubt(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        const ROWS: [Metric<InDoubtPage>; 2] = [
            ("in_doubt_transactions", "Transactions in doubt", |page| page.total as f64),
            ("waiting_operations", "Operations waiting in the queues of accounts", |page| page.waiting as f64),
        ];
        self.by_group(writer, &ROWS, |view| view.in_doubt.as_ref())?;
        let mut contended = Vec::new();
        for (group, view) in &self.groups {
            contended.extend(view.in_doubt.iter().flat_map(|page| contention_rows(*group, &page.contended)));
        }
        let help = "Operations waiting at each of a group's most contended accounts and keys";
        let waiting: Metric<Contended> = ("contended_waiting_operations", help, |one| one.waiting as f64);
        writer.table(&[waiting], ["group", "rank", "kind"], &contended)?;
        let help = "Age of the oldest transaction among the first 1,000 in doubt";
        let oldest: Metric<GroupView> = ("in_doubt_oldest_seconds", help, |view| seconds(oldest_in_doubt(view).0));
        self.by_group(writer, &[oldest], |view| view.in_doubt.as_ref().map(|_| view))
    }
}

fn flag(on: bool) -> f64 {
    f64::from(u8::from(on))
}

fn labels_of<'a>(actor: &'a ActorStatus, group: &'a str) -> Labels<'a> {
    // The gateway belongs to the node, not to a group.
    let group = (actor.group != GroupId::NONE).then_some(("group", group));
    group.into_iter().chain([("role", actor.role.as_str())]).collect()
}

/// Labels each account or key with its group, its rank and its kind. Reading the metrics takes no permission, so they
/// must not reveal which one it is.
fn contention_rows(group: GroupId, contended: &[Contended]) -> impl Iterator<Item = ([String; 3], &Contended)> {
    contended.iter().enumerate().map(move |(index, one)| {
        let kind = if one.account().is_some() { "account" } else { "key" };
        ([group.to_string(), (index + 1).to_string(), kind.to_owned()], one)
    })
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::AccountId;
    use drachma_protocol::model::{Key, Subject};

    use super::*;

    #[test]
    fn contention_is_labelled_without_keys_and_ids() {
        let key = Key::new("account 7").unwrap();
        let subjects = [Subject::Key(&key), Subject::Account(AccountId(7))];
        let contended = subjects.map(|subject| Contended { subject: subject.to_string(), waiting: 2 });
        let labels: Vec<_> = contention_rows(GroupId(3), &contended).map(|(labels, _)| labels).collect();
        assert_eq!(labels, [["g3", "1", "key"], ["g3", "2", "account"]]);
    }

    #[test]
    fn only_the_gateway_has_no_group() {
        let actor = |group| ActorStatus { group, role: "leader".to_owned(), depth: 0, handled: 0 };
        assert_eq!(labels_of(&actor(GroupId(0)), "g0"), [("group", "g0"), ("role", "leader")]);
        assert_eq!(labels_of(&actor(GroupId::NONE), "none"), [("role", "leader")]);
    }
}
