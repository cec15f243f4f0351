//! Validates a configuration, and reports the position of each error.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::str::FromStr;
use std::time::Duration;

use drachma_actors::leader::PipelineLimits;
use drachma_formats::text_file::position;
use drachma_formats::units;
use drachma_ledger::LedgerLimits;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{GroupId, IdError, NodeId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::zones::{FIRST_PLACEMENT_GROUP, LEADER_ZONES_LIMIT};
use drachma_protocol::time::Span;
use toml::Spanned;

use super::MemorySettings;
use super::raw::{self, Number, Raw, Value};
use super::{
    Fsync, GROUPS_PER_NODE_LIMIT, GroupSettings, LogSettings, NODES_LIMIT, NodeSettings, OwnAddresses, REPLICAS_LIMIT,
    Settings, SettingsError, StorageConfig, Timers, address, http, placement, tls,
};

const MEBI: u128 = 1 << 20;

/// The text and its origin, to turn offsets into lines and columns.
pub struct ConfigSource<'a> {
    pub text: &'a str,
    /// The name of the file, or of its source, for errors.
    pub origin: &'a str,
}

impl ConfigSource<'_> {
    /// An error at a position of the text.
    pub fn error(&self, at: Range<usize>, message: impl Into<String>) -> SettingsError {
        let at = Some(position(self.text, at.start));
        SettingsError { origin: self.origin.to_owned(), at, message: message.into() }
    }

    pub fn file_error(&self, message: impl Into<String>) -> SettingsError {
        SettingsError { origin: self.origin.to_owned(), at: None, message: message.into() }
    }

    /// A number within its limits, or the default.
    pub(super) fn number(
        &self,
        name: &str,
        value: &Value<Number>,
        default: u128,
        allowed: RangeInclusive<u128>,
    ) -> Result<u128, SettingsError> {
        let Some(value) = value else { return Ok(default) };
        let number = value.get_ref().0;
        if allowed.contains(&number) {
            return Ok(number);
        }
        let (least, most) = allowed.into_inner();
        Err(self.error(value.span(), format!("{name} must be {least} to {most}, got {number}")))
    }

    fn span(
        &self,
        name: &str,
        value: &Value<String>,
        default: Duration,
        allowed: RangeInclusive<Duration>,
    ) -> Result<Span, SettingsError> {
        let Some(value) = value else { return Ok(units::span(default)) };
        let duration =
            units::parse(value.get_ref()).map_err(|message| self.error(value.span(), format!("{name}: {message}")))?;
        if allowed.contains(&duration) {
            return Ok(units::span(duration));
        }
        let least = units::show(*allowed.start());
        let most = units::show(*allowed.end());
        let message = format!("{name} must be {least} to {most}, got {}", value.get_ref());
        Err(self.error(value.span(), message))
    }

    /// An id; the error says what was expected.
    pub(super) fn id<T: FromStr<Err = IdError>>(&self, value: &Spanned<String>) -> Result<T, SettingsError> {
        value.get_ref().parse().map_err(|error: IdError| self.error(value.span(), error.to_string()))
    }
}

/// Settings that the sample of an earlier version has, and that therefore remain in many files.
const REMOVED_SETTINGS: [&str; 2] = ["sessions", "session_lifetime"];

/// The parser's message, unless it would make a removed setting look like a misspelled one.
fn explain_syntax_error(message: &str) -> String {
    match REMOVED_SETTINGS.iter().find(|name| message.starts_with(&format!("unknown field `{name}`"))) {
        Some(name) => format!("the setting `{name}` no longer exists; remove this line"),
        None => message.to_owned(),
    }
}

/// Checks a whole configuration.
pub(super) fn settings(source: &ConfigSource<'_>) -> Result<Settings, SettingsError> {
    let raw: Raw = toml::from_str(source.text).map_err(|error| match error.span() {
        Some(span) => source.error(span, explain_syntax_error(error.message())),
        None => source.file_error(error.message()),
    })?;
    let mut warnings = Vec::new();
    let clocks = clocks(source, &raw.chaos)?;
    let listen = listen_host(source, &raw.cluster)?;
    let nodes = nodes(source, &raw, listen.as_deref())?;
    let mut facts = groups(source, &raw, &nodes, &mut warnings)?;
    let mut read_only = Vec::new();
    for fact in &mut facts {
        read_only.extend(fact.read_only.drain(..).map(|node| (fact.group, node)));
    }
    let groups: Vec<GroupSettings> =
        facts.iter().map(|fact| GroupSettings { id: fact.group, nodes: fact.voters.clone() }).collect();
    let zones = zones(source, &raw)?;
    let mut initial_map = ClusterMap::bootstrap(nodes.iter().map(|node| (node.id, node.address.clone())), facts);
    for fact in &mut initial_map.nodes {
        fact.zone = zones.get(&fact.node).cloned();
    }
    let initial_map = with_placement_group(source, &raw.placement, &nodes, initial_map)?;
    let accounts = accounts(source, &raw.data_set)?;
    let map = placement::map(source, &raw.placement, &groups, accounts)?;
    let initial_balance = initial_balance(source, &raw.data_set, accounts)?;
    let settings = Settings {
        origin: source.origin.to_owned(),
        name: name(source, &raw.cluster)?,
        id: raw.cluster.id.as_ref().map(|id| source.id(id)).transpose()?,
        data_dir: raw.cluster.data_dir.as_ref().map_or("data", |dir| dir.get_ref()).into(),
        moved: Vec::new(),
        listen,
        own: OwnAddresses::default(),
        listed: nodes.clone(),
        zones,
        leader_zones: leader_zones(source, &raw.placement)?,
        read_only,
        current_map: initial_map.clone(),
        initial_map,
        nodes,
        groups,
        map,
        timers: timers(source, &raw.timers)?,
        storage: storage(source, &raw.storage)?,
        limits: limits(source, &raw.limits)?,
        memory: memory(source, &raw.limits)?,
        thread_per_group: raw.limits.thread_per_group,
        accounts,
        initial_balance,
        restore: super::restore::check(source, &raw)?,
        restored_users: super::restore::users(&raw),
        log: log(source, &raw.log)?,
        metrics: None,
        http: http::Http::default(),
        tls: tls::check(source, raw.tls.as_ref())?,
        chaos: raw.chaos.allowed.unwrap_or(false),
        clocks,
        small_tables: small_tables(source, &raw.chaos)?,
        pipeline: pipeline(source, &raw.chaos)?,
        link_delay: link_delay(source, &raw.chaos)?,
        warnings,
    };
    let metrics = metrics(source, &raw.metrics, &settings)?;
    http::check(source, &raw.http, Settings { metrics, ..settings }).map(with_warnings)
}

/// Wall clocks that are deliberately wrong by this much: `-1h` is slow by an hour.
fn clocks(source: &ConfigSource<'_>, chaos: &raw::Chaos) -> Result<Vec<(NodeId, i64)>, SettingsError> {
    let clock = |(node, ahead): (&Spanned<String>, &Spanned<String>)| {
        if chaos.allowed != Some(true) {
            return Err(source.error(node.span(), "simulated clock errors need `allowed = true` in [chaos]"));
        }
        let (text, sign) = match ahead.get_ref().strip_prefix('-') {
            Some(text) => (text, -1),
            None => (ahead.get_ref().as_str(), 1),
        };
        let span = units::span(units::parse(text).map_err(|error| source.error(ahead.span(), error))?);
        Ok((source.id(node)?, sign * i64::try_from(span.0).unwrap_or(i64::MAX)))
    };
    chaos.clocks.iter().map(clock).collect()
}

fn small_tables(source: &ConfigSource<'_>, chaos: &raw::Chaos) -> Result<bool, SettingsError> {
    match chaos.small_tables.as_ref().filter(|setting| *setting.get_ref()) {
        Some(setting) => require_chaos(source, chaos, "small_tables = true", setting.span()).map(|()| true),
        None => Ok(false),
    }
}

fn pipeline(source: &ConfigSource<'_>, chaos: &raw::Chaos) -> Result<PipelineLimits, SettingsError> {
    let limit = |name: &str, switch: &Value<bool>, default: usize| match switch {
        Some(switch) if !switch.get_ref() => require_chaos(source, chaos, name, switch.span()).map(|()| 1),
        _ => Ok(default),
    };
    let default = PipelineLimits::default();
    Ok(PipelineLimits {
        entry_commands: limit("batching = false", &chaos.batching, default.entry_commands)?,
        window_slots: limit("pipelining = false", &chaos.pipelining, default.window_slots)?,
    })
}

fn link_delay(source: &ConfigSource<'_>, chaos: &raw::Chaos) -> Result<Span, SettingsError> {
    if let Some(delay) = &chaos.link_delay {
        require_chaos(source, chaos, "link_delay", delay.span())?;
    }
    source.span("link_delay", &chaos.link_delay, Duration::ZERO, Duration::ZERO..=Duration::from_secs(1))
}

fn require_chaos(
    source: &ConfigSource<'_>,
    chaos: &raw::Chaos,
    setting: &str,
    at: Range<usize>,
) -> Result<(), SettingsError> {
    if chaos.allowed == Some(true) {
        return Ok(());
    }
    Err(source.error(at, format!("`{setting}` is for tests and measurements, and needs `allowed = true` in [chaos]")))
}

fn name(source: &ConfigSource<'_>, cluster: &raw::Cluster) -> Result<String, SettingsError> {
    let Some(name) = &cluster.name else { return Ok("drachma".to_owned()) };
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_' || c == '.';
    let text = name.get_ref();
    if text.is_empty() || text.len() > 64 || !text.chars().all(plain) {
        return Err(source.error(name.span(), "a name must have 1 to 64 letters, digits, `-`, `_` and `.`"));
    }
    Ok(text.clone())
}

fn listen_host(source: &ConfigSource<'_>, cluster: &raw::Cluster) -> Result<Option<String>, SettingsError> {
    let Some(listen) = &cluster.listen else { return Ok(None) };
    if listen.get_ref().parse::<std::net::IpAddr>().is_err() {
        let message = format!("listen must be an IP address without a port, got `{}`", listen.get_ref());
        return Err(source.error(listen.span(), message));
    }
    Ok(Some(listen.get_ref().clone()))
}

fn nodes(source: &ConfigSource<'_>, raw: &Raw, listen: Option<&str>) -> Result<Vec<NodeSettings>, SettingsError> {
    if raw.node.is_empty() {
        return Err(source.file_error("at least one [[node]] is needed"));
    }
    if raw.node.len() > NODES_LIMIT {
        let message = format!("there are {} nodes; at most {NODES_LIMIT} are allowed", raw.node.len());
        return Err(source.error(raw.node[NODES_LIMIT].id.span(), message));
    }
    let base = source.number("base_port", &raw.cluster.base_port, 7101, 1..=65_535)?;
    let mut nodes = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    for node in &raw.node {
        let id: NodeId = source.id(&node.id)?;
        if id.0 == 0 {
            return Err(source.error(node.id.span(), "nodes are numbered from 1: n1, n2 and so on"));
        }
        let (address, at) = match &node.address {
            Some(address) => (checked_address(source, address)?, address.span()),
            None => (default_address(source, node, id, base, listen)?, node.id.span()),
        };
        if let Some(other) = addresses.insert(address.clone(), id) {
            return Err(source.error(at, format!("{id} has the same address as {other}: {address}")));
        }
        if nodes.insert(id, NodeSettings { id, address }).is_some() {
            return Err(source.error(node.id.span(), format!("{id} is defined twice")));
        }
    }
    Ok(nodes.into_values().collect())
}

fn zones(source: &ConfigSource<'_>, raw: &Raw) -> Result<BTreeMap<NodeId, String>, SettingsError> {
    let zone = |(node, zone): (&raw::Node, &Spanned<String>)| {
        Ok((source.id(&node.id)?, super::zone(zone.get_ref()).map_err(|why| source.error(zone.span(), why))?))
    };
    raw.node.iter().filter_map(|node| Some((node, node.zone.as_ref()?))).map(zone).collect()
}

fn leader_zones(source: &ConfigSource<'_>, raw: &raw::Placement) -> Result<Option<Vec<String>>, SettingsError> {
    let Some(zones) = &raw.leader_zones else { return Ok(None) };
    if zones.get_ref().len() > LEADER_ZONES_LIMIT {
        return Err(source.error(zones.span(), format!("leader_zones may have at most {LEADER_ZONES_LIMIT} zones")));
    }
    let check = |zone: &Spanned<String>| super::zone(zone.get_ref()).map_err(|why| source.error(zone.span(), why));
    zones.get_ref().iter().map(check).collect::<Result<_, _>>().map(Some)
}

/// Adds the placement group to an initial map: on the configured nodes, or on the most suitable ones.
fn with_placement_group(
    source: &ConfigSource<'_>,
    raw: &raw::Placement,
    nodes: &[NodeSettings],
    mut map: ClusterMap,
) -> Result<ClusterMap, SettingsError> {
    let Some(written) = raw.nodes.clone() else { return Ok(map.with_placement_group()) };
    let id = Spanned::new(written.span(), String::new());
    let group = raw::Group { id, nodes: written, witness: None, read_only: Vec::new() };
    let founders = members(source, FIRST_PLACEMENT_GROUP, &group, nodes)?;
    map.learn_group(&GroupFact::bootstrap_placement(FIRST_PLACEMENT_GROUP, founders));
    Ok(map)
}

fn checked_address(source: &ConfigSource<'_>, address: &Spanned<String>) -> Result<String, SettingsError> {
    address::address(address.get_ref()).map_err(|message| source.error(address.span(), message))
}

fn default_address(
    source: &ConfigSource<'_>,
    node: &raw::Node,
    id: NodeId,
    base: u128,
    listen: Option<&str>,
) -> Result<String, SettingsError> {
    let port = base + u128::from(id.0) - 1;
    if port > 65_535 {
        let message = format!("{id} would have port {port} (base_port {base}, counted from n1); give it an address");
        return Err(source.error(node.id.span(), message));
    }
    // A node can listen on a wildcard address, but others need an address to connect to.
    let host = listen.and_then(|host| host.parse().ok()).filter(|ip: &std::net::IpAddr| !ip.is_unspecified());
    let host = host.unwrap_or(std::net::Ipv4Addr::LOCALHOST.into());
    let address = std::net::SocketAddr::new(host, port as u16).to_string();
    address::address(&address).map_err(|message| source.error(node.id.span(), message))
}

fn groups(
    source: &ConfigSource<'_>,
    raw: &Raw,
    nodes: &[NodeSettings],
    warnings: &mut Vec<String>,
) -> Result<Vec<GroupFact>, SettingsError> {
    if raw.group.is_empty() {
        return Err(source.file_error("at least one [[group]] is needed"));
    }
    let mut groups = BTreeMap::new();
    let mut hosted: BTreeMap<NodeId, usize> = BTreeMap::new();
    for group in &raw.group {
        let id: GroupId = source.id(&group.id)?;
        if id == FIRST_PLACEMENT_GROUP || id == GroupId::NONE {
            let message = "groups are numbered from g1 to g65534; g0 is reserved for the placement service";
            return Err(source.error(group.id.span(), message));
        }
        let mut members = members(source, id, group, nodes)?;
        let written = group.nodes.get_ref().iter().chain(&group.witness).chain(&group.read_only);
        for (node, written) in members.iter().zip(written) {
            let count = hosted.entry(*node).or_default();
            *count += 1;
            if *count > GROUPS_PER_NODE_LIMIT {
                let message = format!("{node} is in more than {GROUPS_PER_NODE_LIMIT} groups, which is the limit");
                return Err(source.error(written.span(), message));
            }
        }
        let read_only = members.split_off(members.len() - group.read_only.len());
        if members.len() % 2 == 0 {
            let have = members.len();
            let less = members.len() - 1;
            warnings.push(format!("{id} has {have} replicas: it survives no more failures than with {less}"));
        }
        let witnesses = members[group.nodes.get_ref().len()..].to_vec();
        if groups.insert(id, GroupFact { read_only, ..GroupFact::bootstrap(id, members, witnesses) }).is_some() {
            return Err(source.error(group.id.span(), format!("{id} is defined twice")));
        }
    }
    Ok(groups.into_values().collect())
}

/// The nodes of a group, then its witness, then its read-only members.
fn members(
    source: &ConfigSource<'_>,
    id: GroupId,
    group: &raw::Group,
    nodes: &[NodeSettings],
) -> Result<Vec<NodeId>, SettingsError> {
    let written = group.nodes.get_ref();
    if written.is_empty() || written.len() > REPLICAS_LIMIT {
        let message = format!("{id} must have 1 to {REPLICAS_LIMIT} nodes, got {}", written.len());
        return Err(source.error(group.nodes.span(), message));
    }
    if let Some(witness) = group.witness.as_ref().filter(|_| !(2..REPLICAS_LIMIT).contains(&written.len())) {
        let message = format!("{id} has a witness, so it must have 2 to {} other nodes", REPLICAS_LIMIT - 1);
        return Err(source.error(witness.span(), message));
    }
    if let Some(excess) = group.read_only.get(REPLICAS_LIMIT) {
        return Err(source.error(excess.span(), format!("{id} can have at most {REPLICAS_LIMIT} read-only members")));
    }
    let mut members: Vec<NodeId> = Vec::new();
    for name in written.iter().chain(&group.witness).chain(&group.read_only) {
        let node: NodeId = source.id(name)?;
        if !nodes.iter().any(|known| known.id == node) {
            let message = format!("{id} lists {node}, but there is no [[node]] with that id ({})", known_nodes(nodes));
            return Err(source.error(name.span(), message));
        }
        if members.contains(&node) {
            return Err(source.error(name.span(), format!("{id} lists {node} twice")));
        }
        members.push(node);
    }
    Ok(members)
}

fn known_nodes(nodes: &[NodeSettings]) -> String {
    const SHOWN: usize = 12;
    let mut names: Vec<String> = nodes.iter().take(SHOWN).map(|node| node.id.to_string()).collect();
    if nodes.len() > SHOWN {
        names.push("and more".to_owned());
    }
    format!("there are {}", names.join(", "))
}

fn timers(source: &ConfigSource<'_>, raw: &raw::Timers) -> Result<Timers, SettingsError> {
    let ms = Duration::from_millis;
    let heartbeat = source.span("heartbeat", &raw.heartbeat, ms(75), ms(1)..=ms(10_000))?;
    let leader_timeout = source.span("leader_timeout", &raw.leader_timeout, ms(250), ms(10)..=ms(60_000))?;
    let deadline = source.span("deadline", &raw.deadline, ms(2_000), ms(1)..=ms(3_600_000))?;
    if heartbeat.0.saturating_mul(3) >= leader_timeout.0 {
        let at = raw.heartbeat.as_ref().or(raw.leader_timeout.as_ref()).map_or(0..0, Spanned::span);
        let message = format!(
            "heartbeat ({}) must be below a third of leader_timeout ({})",
            units::show_span(heartbeat),
            units::show_span(leader_timeout)
        );
        return Err(source.error(at, message));
    }
    let start_wait = source.span("start_wait", &raw.start_wait, ms(0), ms(0)..=ms(3_600_000))?;
    Ok(Timers { heartbeat, leader_timeout, start_wait: raw.start_wait.is_some().then_some(start_wait), deadline })
}

/// The default of `scrub_every`.
pub(super) const SCRUB_EVERY: Duration = Duration::from_hours(7 * 24);

fn storage(source: &ConfigSource<'_>, raw: &raw::Storage) -> Result<StorageConfig, SettingsError> {
    let segment = source.number("segment_bytes", &raw.segment_bytes, 16 * MEBI, MEBI..=1024 * MEBI)?;
    let between = source.number("snapshot_every_bytes", &raw.snapshot_every_bytes, 256 * MEBI, MEBI..=1 << 50)?;
    Ok(StorageConfig {
        fsync: fsync(source, &raw.fsync)?,
        segment_bytes: segment as u64,
        snapshot_every_bytes: between as u64,
        scrub_every: source.span(
            "scrub_every",
            &raw.scrub_every,
            SCRUB_EVERY,
            Duration::from_secs(1)..=SCRUB_EVERY * 52,
        )?,
        supported_format: FORMAT,
    })
}

fn fsync(source: &ConfigSource<'_>, value: &Value<String>) -> Result<Fsync, SettingsError> {
    let Some(value) = value else { return Ok(Fsync::Always) };
    match value.get_ref().as_str() {
        "always" => Ok(Fsync::Always),
        "never" => Ok(Fsync::Never),
        text => {
            let interval = text.strip_prefix("interval:").and_then(|text| units::parse(text).ok());
            let least = Duration::from_millis(1);
            let most = Duration::from_secs(10);
            match interval.filter(|interval| (least..=most).contains(interval)) {
                Some(interval) => Ok(Fsync::Interval(units::span(interval))),
                None => {
                    let allowed = "`always`, `never` or `interval:10ms` (1ms to 10s)";
                    Err(source.error(value.span(), format!("fsync must be {allowed}, got `{text}`")))
                }
            }
        }
    }
}

fn limits(source: &ConfigSource<'_>, raw: &raw::Limits) -> Result<LedgerLimits, SettingsError> {
    let default = LedgerLimits::default();
    let count = |name, value, default: usize| {
        source.number(name, value, default as u128, 1..=MEBI).map(|number| number as usize)
    };
    Ok(LedgerLimits {
        waiting: count("waiting", &raw.waiting, default.waiting)?,
        in_doubt_per_group: count("in_doubt_per_group", &raw.in_doubt_per_group, default.in_doubt_per_group)?,
    })
}

fn memory(source: &ConfigSource<'_>, raw: &raw::Limits) -> Result<MemorySettings, SettingsError> {
    let number = |name, value: &Value<Number>, allowed| {
        source.number(name, value, 0, allowed).map(|number| value.is_some().then_some(number as u64))
    };
    let count = |name, value| number(name, value, 1..=1 << 40);
    Ok(MemorySettings {
        budget: number("memory", &raw.memory, 64 << 20..=1 << 50)?,
        accounts: count("accounts", &raw.accounts)?,
        key_bytes: count("key_bytes", &raw.key_bytes)?,
        key_change_bytes: count("key_change_bytes", &raw.key_change_bytes)?,
        key_change_seconds: number("key_change_seconds", &raw.key_change_seconds, 1..=1 << 32)?,
        holds: count("holds", &raw.holds)?,
        derived_from: None,
    })
}

fn accounts(source: &ConfigSource<'_>, raw: &raw::DataSet) -> Result<u64, SettingsError> {
    source.number("accounts", &raw.accounts, 0, 0..=StreamOrigin::ACCOUNTS_LIMIT.into()).map(|number| number as u64)
}

fn initial_balance(source: &ConfigSource<'_>, raw: &raw::DataSet, accounts: u64) -> Result<u128, SettingsError> {
    // The one reserved account of a shard owes the balances of all other accounts in it.
    let most = u128::MAX / u128::from(accounts.max(1));
    source.number("initial_balance", &raw.initial_balance, 0, 0..=most)
}

fn log(source: &ConfigSource<'_>, raw: &raw::Log) -> Result<LogSettings, SettingsError> {
    let level = raw.level.as_ref().map_or("info", |level| level.get_ref()).to_owned();
    if let Err(error) = LogSettings::filter(&level) {
        let at = raw.level.as_ref().map_or(0..0, Spanned::span);
        let allowed = "error, warn, info, debug, trace, off or a filter such as `info,drachma_node=debug`";
        return Err(source.error(at, format!("level must be {allowed}, got `{level}` ({error})")));
    }
    let json = match raw.format.as_ref().map(|format| (format.get_ref().as_str(), format.span())) {
        None | Some(("text", _)) => false,
        Some(("json", _)) => true,
        Some((other, at)) => {
            return Err(source.error(at, format!("format must be `text` or `json`, got `{other}`")));
        }
    };
    Ok(LogSettings { level, json })
}

/// The address for metrics. Nodes that share a host each need their own port, which no node may listen on.
fn metrics(
    source: &ConfigSource<'_>,
    raw: &raw::Metrics,
    settings: &Settings,
) -> Result<Option<(String, u16)>, SettingsError> {
    let Some(address) = &raw.address else { return Ok(None) };
    let text = address::bindable(address.get_ref());
    let nodes = &settings.nodes;
    let text = text.map_err(|message| source.error(address.span(), message))?;
    let invalid = |message: String| Err(source.error(address.span(), message));
    let Some((host, Ok(port))) = text.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) else {
        return invalid(format!("expected host:port, got `{text}`"));
    };
    for node in nodes {
        let own = u32::from(port) + u32::from(settings.port_offset(node.id));
        if own > u32::from(u16::MAX) {
            return invalid(format!("{} would serve its metrics at port {own} ({port}, counted from n1)", node.id));
        }
        let metrics_address = format!("{host}:{own}");
        let taken = |other: &&NodeSettings| other.address == metrics_address;
        if let Some(other) = nodes.iter().find(taken) {
            return invalid(format!(
                "{} would serve its metrics where {} listens: {}",
                node.id, other.id, other.address
            ));
        }
    }
    Ok(Some((host.to_owned(), port)))
}

fn with_warnings(mut settings: Settings) -> Settings {
    if settings.storage.fsync != Fsync::Always {
        let why =
            "a node loses its vote when its machine goes down, and a group that loses its majority needs a recovery";
        settings.warnings.push(format!("[storage] fsync is not `always`: {why}"));
    }
    if settings.chaos {
        let why = "any client can inject faults into the nodes; use this only for tests";
        settings.warnings.push(format!("[chaos] allowed is true: {why}"));
    }
    settings
}
