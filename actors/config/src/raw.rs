//! `cluster.toml` as written, before it is checked. Every value has its position in the text, for errors.

use std::collections::BTreeMap;

use drachma_formats::literals::SerdeLiteral;
use serde::Deserialize;
use toml::Spanned;

/// Sizes, counts and account ids. If a number does not fit in the 63 bits of a TOML integer, it is a string of digits.
pub(super) type Number = SerdeLiteral<u128>;

/// An optional value with its position.
pub(super) type Value<T> = Option<Spanned<T>>;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Raw {
    #[serde(default)]
    pub(super) cluster: Cluster,
    #[serde(default)]
    pub(super) node: Vec<Node>,
    #[serde(default)]
    pub(super) group: Vec<Group>,
    #[serde(default)]
    pub(super) placement: Placement,
    #[serde(default)]
    pub(super) timers: Timers,
    #[serde(default)]
    pub(super) storage: Storage,
    #[serde(default)]
    pub(super) limits: Limits,
    #[serde(default)]
    pub(super) data_set: DataSet,
    #[serde(default)]
    pub(super) log: Log,
    #[serde(default)]
    pub(super) metrics: Metrics,
    #[serde(default)]
    pub(super) http: Http,
    #[serde(default)]
    pub(super) chaos: Chaos,
    pub(super) tls: Option<Tls>,
    pub(super) restore: Option<Restore>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Restore {
    pub(super) cut: Spanned<String>,
    pub(super) backup: Option<Spanned<String>>,
    pub(super) keys: Option<Spanned<String>>,
    pub(super) date: Option<Spanned<String>>,
    #[serde(default)]
    pub(super) ancestors: Vec<Spanned<String>>,
    pub(super) users: Option<String>,
    #[serde(default)]
    pub(super) users_overridden: bool,
    pub(super) nonce: Spanned<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Tls {
    pub(super) mode: Value<String>,
    pub(super) dir: Value<String>,
    pub(super) domain: Value<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Cluster {
    pub(super) name: Value<String>,
    pub(super) id: Value<String>,
    pub(super) base_port: Value<Number>,
    pub(super) data_dir: Value<String>,
    pub(super) listen: Value<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Node {
    pub(super) id: Spanned<String>,
    pub(super) address: Value<String>,
    pub(super) zone: Value<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    pub(super) id: Spanned<String>,
    pub(super) nodes: Spanned<Vec<Spanned<String>>>,
    pub(super) witness: Value<String>,
    #[serde(default)]
    pub(super) read_only: Vec<Spanned<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Placement {
    pub(super) mode: Value<String>,
    pub(super) shards: Value<Number>,
    pub(super) locality_bits: Value<Number>,
    pub(super) ranges: Option<Spanned<Vec<Spanned<Range>>>>,
    pub(super) shards_file: Value<String>,
    pub(super) leader_zones: Option<Spanned<Vec<Spanned<String>>>>,
    pub(super) nodes: Option<Spanned<Vec<Spanned<String>>>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Range {
    pub(super) first: Spanned<Number>,
    pub(super) last: Spanned<Number>,
    pub(super) group: Spanned<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Timers {
    pub(super) heartbeat: Value<String>,
    pub(super) leader_timeout: Value<String>,
    pub(super) start_wait: Value<String>,
    pub(super) deadline: Value<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Storage {
    pub(super) fsync: Value<String>,
    pub(super) segment_bytes: Value<Number>,
    pub(super) snapshot_every_bytes: Value<Number>,
    pub(super) scrub_every: Value<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Limits {
    pub(super) waiting: Value<Number>,
    pub(super) in_doubt_per_group: Value<Number>,
    pub(super) accounts: Value<Number>,
    pub(super) key_bytes: Value<Number>,
    pub(super) key_change_bytes: Value<Number>,
    pub(super) key_change_seconds: Value<Number>,
    pub(super) holds: Value<Number>,
    pub(super) memory: Value<Number>,
    pub(super) thread_per_group: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DataSet {
    pub(super) accounts: Value<Number>,
    pub(super) initial_balance: Value<Number>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Log {
    pub(super) level: Value<String>,
    pub(super) format: Value<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Metrics {
    pub(super) address: Value<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Http {
    pub(super) address: Value<String>,
    pub(super) certificate: Value<String>,
    pub(super) tls: Value<String>,
    pub(super) threads: Value<Number>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Chaos {
    pub(super) allowed: Option<bool>,
    #[serde(default)]
    pub(super) clocks: BTreeMap<Spanned<String>, Spanned<String>>,
    pub(super) small_tables: Value<bool>,
    pub(super) batching: Value<bool>,
    pub(super) pipelining: Value<bool>,
    pub(super) link_delay: Value<String>,
}
