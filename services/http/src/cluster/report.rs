//! The JSON of `GET /cluster`.

use serde::Serialize;

use crate::json::responses::Transfer;

/// The state of the cluster, according to the nodes that respond. It needs no quorum.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterReport {
    /// The cluster's name.
    pub name: String,
    /// When the nodes were asked.
    #[cfg_attr(test, schema(format = DateTime))]
    pub at: String,
    /// All nodes, by id.
    pub nodes: Vec<ClusterNode>,
    /// The data groups by id, then the placement group.
    pub groups: Vec<ClusterGroup>,
    /// All shards, by id.
    pub shards: Vec<ClusterShard>,
    /// The moves in progress, then the planned ones of the running event.
    pub moves: Vec<ClusterMove>,
    /// All open events and the last 20 ended ones, the newest first. Absent if the placement group has no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<Vec<ClusterEvent>>,
    /// Everything that needs an operator, as `drachma cluster health` lists it.
    pub problems: Vec<ClusterProblem>,
    /// The transactions across groups that are not decided everywhere.
    pub in_doubt: InDoubtList,
    /// Recent outcomes and latencies.
    pub activity: Activity,
}

/// A node.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterNode {
    /// Such as `n1`.
    pub id: String,
    /// Its address for other nodes and native clients.
    pub address: String,
    /// Its failure domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// `up`, `down`, `unreachable` if only other nodes hear it, or `refused` if a certificate is not accepted.
    pub state: &'static str,
    /// The time since its process started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uptime_seconds: Option<u64>,
    /// The average duration of its log's latest syncs, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_us: Option<u64>,
    /// Its files have no value of a key that was replaced before this date. Absent if it reports no such date.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(format = DateTime))]
    pub erased_before: Option<String>,
}

/// A group of replicas.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterGroup {
    /// Such as `g1`.
    pub id: String,
    /// Whether it is the placement group, which has no data and which no request needs.
    pub placement: bool,
    /// Why it does not serve. Absent if it serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
    /// The node that leads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The number of further voters that it survives losing.
    pub tolerates: u64,
    /// The change of its members that is in progress, such as `adding n10, removing n3`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    /// Its replicas, the voters first.
    pub replicas: Vec<ClusterReplica>,
    /// Operations per second, from the placement group's latest measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<u64>,
    /// How busy its leader's thread was in that measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub busy_percent: Option<u8>,
    /// The most disk space that one of its replicas takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_bytes: Option<u64>,
}

/// A replica of a group.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterReplica {
    /// Its node.
    pub node: String,
    /// `voter`, `witness`, `read-only`, `learner` or `retired`.
    pub role: String,
    /// Whether it has responded.
    pub responds: bool,
    /// The number of chosen log entries that it lacks, if the leader hears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// The average round trip from the leader to it, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// What is about to happen to it, such as `becomes a voter` or `leaves`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
}

/// A shard. Its size is absent if no replica of its group responds.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterShard {
    /// Such as `s0`.
    pub id: String,
    /// The group that owns it.
    pub group: String,
    /// The number of its accounts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accounts: Option<u64>,
    /// The number of its keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// An estimate of its disk space on each replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_bytes: Option<u64>,
}

/// A move of a shard, or of some accounts.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterMove {
    /// The shard. Absent for a move of accounts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// The source group.
    pub from: String,
    /// The target group.
    pub to: String,
    /// `planned`, `copying`, `paused`, `waiting`, `draining`, `frozen` or `committed`.
    pub phase: &'static str,
    /// The bytes that the target has acknowledged.
    pub bytes: u64,
    /// How far it is, or what it waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// A change of groups, members or shards, as `drachma cluster events` lists it.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterEvent {
    /// Its number.
    pub number: u64,
    /// Such as `move`, `replace` or `scale-up`.
    pub kind: String,
    /// `waiting`, `running`, `paused`, `cancelling`, `done`, `failed` or `cancelled`.
    pub state: String,
    /// The user who submitted it, or `placer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// What it concerns.
    pub subject: String,
    /// Why it was submitted. May be empty.
    pub reason: String,
    /// What it waits for, or why it has skipped steps. May be empty.
    pub detail: String,
    /// The number of its steps.
    pub steps: u64,
    /// The number of steps that have reached their goals.
    pub done: u64,
    /// When it was submitted.
    #[cfg_attr(test, schema(format = DateTime))]
    pub submitted_at: String,
    /// When it last changed.
    #[cfg_attr(test, schema(format = DateTime))]
    pub changed_at: String,
}

/// Something that needs an operator.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterProblem {
    /// A stable name, such as `node_down`.
    pub kind: String,
    /// Whether a data group does not serve.
    pub outage: bool,
    /// The node that it concerns, or that reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The group that it concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// What is wrong.
    pub detail: String,
    /// What to do. Commands are in backquotes.
    pub advice: String,
}

/// The transactions in doubt. Under load there are always some, each for milliseconds.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct InDoubtList {
    /// Their number. Above 1,000, one that several groups hold may count several times.
    pub total: u64,
    /// The groups of which no replica responds. They may hold further ones.
    pub silent: Vec<String>,
    /// The oldest 100.
    pub data: Vec<InDoubtTransaction>,
}

/// A transaction in doubt.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct InDoubtTransaction {
    /// Its name, or else its raw id.
    pub id: String,
    /// Whether `id` is a name.
    pub named: bool,
    /// Since when it has been in doubt.
    #[cfg_attr(test, schema(format = DateTime))]
    pub since: String,
    /// The group that decides it.
    pub home: String,
    /// The groups that have voted for it, and reserve its amounts until they learn the decision.
    pub held_by: Vec<String>,
    /// The groups that it waits for.
    pub waits_for: Vec<String>,
    /// Its transfers, as far as they are known. If a ledger's definition cannot be read now, a transfer has the
    /// ledger's number, and its amount in smallest units.
    pub transfers: Vec<Transfer>,
}

/// The writes that the responding nodes have answered.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Activity {
    /// The length of each period.
    pub period_seconds: u64,
    /// The periods, the oldest first.
    pub data: Vec<ActivityPeriod>,
}

/// The writes of one period. Latencies are measured in the nodes, without HTTP, and are at most an eighth too high.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ActivityPeriod {
    /// Its end.
    #[cfg_attr(test, schema(format = DateTime))]
    pub at: String,
    /// The number of transfers and transactions that committed, without replays.
    pub committed: u64,
    /// The number of those that were rejected.
    pub rejected: u64,
    /// The median latency in microseconds. Absent without writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_us: Option<u64>,
    /// The 99th percentile of the latency in microseconds. Absent without writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_us: Option<u64>,
}
