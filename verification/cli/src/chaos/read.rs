//! Parses a fault script. Every value is checked, and every error has its position.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use drachma_config::{ConfigSource, Settings, SettingsError};
use drachma_formats::units;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_sim::faults::TrapPoint;
use drachma_sim::script::{FOREVER, NodeSelector, Script, ScriptStep, Trigger, Verb, Workload};
use serde::Deserialize;
use toml::Spanned;

/// An optional value, with its position in the file.
type Value<T> = Option<Spanned<T>>;

const MAX_RUN_LENGTH: Duration = Duration::from_secs(86_400);
/// The allowed round trips and sync times. Nodes inject no longer ones.
const STEADY_TIMES: Range<Duration> = Duration::from_micros(10)..Duration::from_secs(10);
/// The units of a bandwidth, in bytes per second.
const BANDWIDTH_UNITS: [(&str, u64); 3] = [("kbit/s", 125), ("Mbit/s", 125_000), ("Gbit/s", 125_000_000)];
/// The allowed bandwidths in bytes per second: 10 kbit/s to 100 Gbit/s.
const BANDWIDTHS: RangeInclusive<u64> = 1_250..=12_500_000_000;

/// A script as written in the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    proves: Spanned<String>,
    #[serde(rename = "where")]
    place: Value<String>,
    because: Value<String>,
    workload: Value<String>,
    clients: Value<i64>,
    rate: Value<i64>,
    length: Value<String>,
    gap: Value<String>,
    #[serde(default)]
    backup: bool,
    #[serde(default)]
    locks: bool,
    #[serde(default)]
    step: Vec<RawStep>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawStep {
    at: Value<String>,
    on: Value<String>,
    every: Value<String>,
    #[serde(rename = "do")]
    verbs: Spanned<OneOrMore>,
    whom: Option<Spanned<OneOrMore>>,
    peers: Option<Spanned<OneOrMore>>,
    #[serde(rename = "for")]
    length: Value<String>,
    share: Value<i64>,
    by: Value<String>,
    times: Value<i64>,
    round_trip: Value<String>,
    bandwidth: Value<String>,
    sync_time: Value<String>,
}

/// `"a"` or `["a", "b"]`.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl OneOrMore {
    fn words(&self) -> &[String] {
        match self {
            OneOrMore::One(word) => std::slice::from_ref(word),
            OneOrMore::More(words) => words,
        }
    }
}

/// Parses the script in `text` for this cluster; `origin` names it in errors.
///
/// # Errors
/// With line and column, what is wrong, and what is allowed.
pub(super) fn read(text: &str, origin: &str, cluster: &Settings) -> Result<Script, SettingsError> {
    let source = ConfigSource { text, origin };
    let raw: Raw = toml::from_str(text).map_err(|error| match error.span() {
        Some(span) => source.error(span, error.message()),
        None => source.file_error(error.message()),
    })?;
    let reader = Reader { source, cluster };
    let length =
        reader.duration(&raw.length, Duration::from_secs(20), Duration::from_secs(1)..MAX_RUN_LENGTH, "length")?;
    let simulator_only = reader.simulator_only(&raw)?;
    let is_real = simulator_only.is_none();
    if raw.locks
        && let (false, Some(place)) = (is_real, &raw.place)
    {
        return reader.error_at(place.span(), "`locks` needs real processes; remove it, or where = \"sim\"");
    }
    let steps = raw.step.iter().map(|step| reader.step(step, length, is_real)).collect::<Result<_, _>>()?;
    Ok(Script {
        proves: raw.proves.into_inner(),
        simulator_only,
        workload: reader.workload(&raw.workload)?,
        clients: reader.number(&raw.clients, 8, 1..1_001, "clients")? as u32,
        rate: reader.number(&raw.rate, 200, 1..1_000_001, "rate")? as u64,
        length,
        gap: match &raw.gap {
            None => None,
            gap => Some(reader.duration(gap, MAX_RUN_LENGTH, Duration::from_millis(1)..MAX_RUN_LENGTH, "gap")?),
        },
        backup: raw.backup,
        locks: raw.locks,
        steps,
    })
}

struct Reader<'a> {
    source: ConfigSource<'a>,
    cluster: &'a Settings,
}

impl Reader<'_> {
    fn error_at<T>(&self, at: Range<usize>, message: impl Into<String>) -> Result<T, SettingsError> {
        Err(self.source.error(at, message))
    }

    fn number(&self, value: &Value<i64>, default: i64, allowed: Range<i64>, name: &str) -> Result<i64, SettingsError> {
        let Some(value) = value else { return Ok(default) };
        let number = *value.get_ref();
        if allowed.contains(&number) {
            return Ok(number);
        }
        let message = format!("{name} must be {} to {}, got {number}", allowed.start, allowed.end - 1);
        self.error_at(value.span(), message)
    }

    /// Parses a duration, and returns it in microseconds.
    fn duration(
        &self,
        value: &Value<String>,
        default: Duration,
        allowed: Range<Duration>,
        name: &str,
    ) -> Result<u64, SettingsError> {
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(FOREVER);
        let Some(value) = value else { return Ok(micros(default)) };
        match units::parse(value.get_ref()) {
            Ok(duration) if duration >= allowed.start && duration <= allowed.end => Ok(micros(duration)),
            Ok(_) => {
                let least = units::show(allowed.start);
                let most = units::show(allowed.end);
                self.error_at(value.span(), format!("{name} must be {least} to {most}, got {}", value.get_ref()))
            }
            Err(message) => self.error_at(value.span(), format!("{name}: {message}")),
        }
    }

    /// If the script runs only in the simulator, returns its reason.
    fn simulator_only(&self, raw: &Raw) -> Result<Option<String>, SettingsError> {
        match (raw.place.as_ref().map(|place| place.get_ref().as_str()), &raw.because) {
            (None | Some("both"), None) => Ok(None),
            (Some("sim"), Some(because)) => Ok(Some(because.get_ref().clone())),
            (Some("sim"), None) => {
                let at = raw.place.as_ref().map_or(0..0, Spanned::span);
                self.error_at(at, "where is \"sim\"; say why with `because = \"...\"`")
            }
            (None | Some("both"), Some(because)) => self.error_at(
                because.span(),
                "`because` explains why a script runs only in the simulator: add where = \"sim\"",
            ),
            (Some(other), _) => {
                let at = raw.place.as_ref().map_or(0..0, Spanned::span);
                self.error_at(at, format!("where must be `both` or `sim`, got `{other}`"))
            }
        }
    }

    fn workload(&self, value: &Value<String>) -> Result<Workload, SettingsError> {
        let Some(value) = value else { return Ok(Workload::Transfer) };
        let found = Workload::ALL.into_iter().find(|workload| workload.as_str() == value.get_ref());
        found.map_or_else(
            || {
                let names = Workload::ALL.map(Workload::as_str);
                self.error_at(value.span(), unknown("workload", value.get_ref(), &names))
            },
            Ok,
        )
    }

    fn step(&self, raw: &RawStep, end: u64, is_real: bool) -> Result<ScriptStep, SettingsError> {
        let last = Duration::from_micros(end);
        let span = |value, usual, name| self.duration(value, usual, Duration::ZERO..last, name);
        let verbs = self.verbs(&raw.verbs, is_real)?;
        let on = raw.on.as_ref().map(|on| self.trigger(on, &verbs, is_real)).transpose()?;
        let every = match &raw.every {
            None => None,
            every => Some(self.duration(every, last, Duration::from_millis(10)..last, "every")?),
        };
        let selector = raw.whom.as_ref().map_or(Ok(NodeSelector::Any), |whom| self.node_selector(whom, "whom"))?;
        let peers = raw.peers.as_ref().map(|peers| self.peers(peers, &selector, &verbs)).transpose()?;
        self.check_amounts(raw, &verbs)?;
        let are_many = matches!(&selector, NodeSelector::All | NodeSelector::Group(_))
            || matches!(&selector, NodeSelector::Nodes(all) | NodeSelector::Zone { nodes: all, .. } if all.len() > 1);
        if are_many && let (Some(Trigger::Point(_)), Some(at)) = (on, &raw.whom) {
            return self
                .error_at(at.span(), "only one node at a time reaches a point in the protocol: name a node, or `any`");
        }
        Ok(ScriptStep {
            at: span(&raw.at, Duration::ZERO, "at")?,
            on,
            every,
            selector,
            peers,
            length: if raw.length.is_none() { FOREVER } else { span(&raw.length, last, "for")? },
            // From percent to per mille.
            share: self.number(&raw.share, 10, 1..101, "share")? as u32 * 10,
            by: self.duration(&raw.by, Duration::from_millis(20), Duration::from_micros(1)..MAX_RUN_LENGTH, "by")?,
            factor: self.number(&raw.times, 10, 2..1_001, "times")? as u32,
            round_trip: self.duration(&raw.round_trip, Duration::ZERO, STEADY_TIMES, "round_trip")?,
            bandwidth: raw.bandwidth.as_ref().map_or(Ok(0), |bandwidth| self.bandwidth(bandwidth))?,
            sync_time: self.duration(&raw.sync_time, Duration::ZERO, STEADY_TIMES, "sync_time")?,
            verbs,
        })
    }

    /// Checks that the faults without a default amount come with their keys, and the reverse.
    fn check_amounts(&self, raw: &RawStep, verbs: &[Verb]) -> Result<(), SettingsError> {
        for (verb, key, value, example) in [
            (Verb::Latency, "round_trip", &raw.round_trip, "30ms"),
            (Verb::Throttle, "bandwidth", &raw.bandwidth, "20Mbit/s"),
            (Verb::SlowSync, "sync_time", &raw.sync_time, "2ms"),
        ] {
            let word = verb.word();
            match value {
                None if verbs.contains(&verb) => {
                    let message = format!("`{word}` needs a `{key}`, such as {key} = \"{example}\"");
                    return self.error_at(raw.verbs.span(), message);
                }
                Some(value) if !verbs.contains(&verb) => {
                    return self.error_at(value.span(), format!("`{key}` has no effect without do = \"{word}\""));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Parses a bandwidth, and returns it in bytes per second.
    fn bandwidth(&self, value: &Spanned<String>) -> Result<u64, SettingsError> {
        let text = value.get_ref();
        let in_unit =
            |(unit, bytes): (&str, u64)| Some(text.strip_suffix(unit)?.parse::<u64>().ok()?.saturating_mul(bytes));
        let message = match BANDWIDTH_UNITS.into_iter().find_map(in_unit) {
            Some(bandwidth) if BANDWIDTHS.contains(&bandwidth) => return Ok(bandwidth),
            Some(_) => format!("bandwidth must be 10kbit/s to 100Gbit/s, got {text}"),
            None => format!(
                "bandwidth: expected a whole number with a unit, such as `500kbit/s`, `20Mbit/s` or `1Gbit/s`, got `{text}`"
            ),
        };
        self.error_at(value.span(), message)
    }

    /// Parses the other ends of the links of `whom`.
    fn peers(
        &self,
        written: &Spanned<OneOrMore>,
        whom: &NodeSelector,
        verbs: &[Verb],
    ) -> Result<NodeSelector, SettingsError> {
        if let Some(verb) = verbs.iter().find(|verb| !verb.has_peers()) {
            let allowed: Vec<&str> = Verb::all().filter(|verb| verb.has_peers()).map(Verb::word).collect();
            let message = format!("`peers` does not apply to `{}`, only to {}", verb.word(), allowed.join(", "));
            return self.error_at(written.span(), message);
        }
        let peers = self.node_selector(written, "peers")?;
        let is_one_node = match &peers {
            NodeSelector::Nodes(nodes) | NodeSelector::Zone { nodes, .. } => nodes.len() == 1,
            other => matches!(other, NodeSelector::Leader(Some(_))),
        };
        let needs_two_sides = verbs.iter().any(|verb| matches!(verb, Verb::Partition | Verb::Mute | Verb::Deafen));
        let is_drawn = matches!(peers, NodeSelector::Any | NodeSelector::Follower(_) | NodeSelector::Leader(None));
        if peers == *whom && (is_one_node || (needs_two_sides && !is_drawn)) {
            return self
                .error_at(written.span(), format!("`whom` and `peers` are both `{peers}`; name the other side"));
        }
        Ok(peers)
    }

    fn verbs(&self, written: &Spanned<OneOrMore>, is_real: bool) -> Result<Vec<Verb>, SettingsError> {
        let words = written.get_ref().words();
        if words.is_empty() {
            return self.error_at(written.span(), "`do` is empty");
        }
        let verb = |word: &String| match Verb::of(word) {
            None => {
                let all: Vec<&str> = Verb::all().map(Verb::word).collect();
                self.error_at(written.span(), unknown("fault", word, &all))
            }
            Some(verb) => match verb.simulator_only() {
                Some(why) if is_real => self.error_at(
                    written.span(),
                    format!("`{word}` works only in the simulator ({why}): add where = \"sim\" and a `because`"),
                ),
                _ => Ok(verb),
            },
        };
        words.iter().map(verb).collect()
    }

    /// Parses the `on` of a step.
    fn trigger(&self, on: &Spanned<String>, verbs: &[Verb], is_real: bool) -> Result<Trigger, SettingsError> {
        let text = on.get_ref().as_str();
        if let Some(group) = text.strip_prefix("leader of ").and_then(|rest| rest.strip_suffix(" elected")) {
            return self.group(on, group).map(Trigger::Elected);
        }
        let commits = text.strip_prefix("after ").and_then(|rest| rest.strip_suffix(" commits"));
        if let Some(count) = commits.and_then(|count| count.parse().ok()).filter(|count| *count > 0) {
            return Ok(Trigger::Committed(count));
        }
        if text == REMOVED {
            return Ok(Trigger::Removed);
        }
        let name = if text == BETWEEN { "after prepare" } else { text };
        let points = TrapPoint::all().into_iter().filter(|point| !is_real || point.step().is_some());
        let Some(point) = points.clone().find(|point| point.name() == name) else {
            if TrapPoint::all().iter().any(|point| point.name() == name) {
                let advice = "add where = \"sim\" and a `because`";
                return self.error_at(on.span(), format!("`{text}` works only in the simulator: {advice}"));
            }
            let mut all = vec!["leader of g1 elected", "after 1000 commits", REMOVED, BETWEEN];
            all.extend(points.map(TrapPoint::name));
            return self.error_at(on.span(), unknown("trigger", text, &all));
        };
        match verbs.iter().find(|verb| !verb.has_points()) {
            Some(verb) => self.error_at(
                on.span(),
                format!(
                    "at a point in the protocol a node can only be killed or paused; `{}` needs another trigger",
                    verb.word()
                ),
            ),
            None => Ok(Trigger::Point(point)),
        }
    }

    fn node_selector(&self, written: &Spanned<OneOrMore>, key: &str) -> Result<NodeSelector, SettingsError> {
        let words = written.get_ref().words();
        let group = |name: &str| self.group(written, name);
        match words {
            [word] => match word.as_str() {
                "all" => Ok(NodeSelector::All),
                "any" => Ok(NodeSelector::Any),
                "leader" => Ok(NodeSelector::Leader(None)),
                "follower" => Ok(NodeSelector::Follower(None)),
                word if word.starts_with(ZONE) => self.zone(written, &word[ZONE.len()..]),
                word => match (word.strip_prefix("leader of "), word.strip_prefix("follower of ")) {
                    (Some(name), _) => group(name).map(|group| NodeSelector::Leader(Some(group))),
                    (_, Some(name)) => group(name).map(|group| NodeSelector::Follower(Some(group))),
                    _ if word.starts_with('g') => group(word).map(NodeSelector::Group),
                    _ => self.node(written, word).map(|node| NodeSelector::Nodes(vec![node])),
                },
            },
            [] => self.error_at(written.span(), format!("`{key}` is empty")),
            words if words.iter().any(|word| word.starts_with(ZONE)) => {
                self.error_at(written.span(), "a list can only name nodes; write one step for each zone")
            }
            words => {
                words.iter().map(|word| self.node(written, word)).collect::<Result<_, _>>().map(NodeSelector::Nodes)
            }
        }
    }

    fn node<T>(&self, at: &Spanned<T>, name: &str) -> Result<NodeId, SettingsError> {
        let nodes: Vec<String> = self.cluster.nodes().iter().map(|node| node.id.to_string()).collect();
        match name.parse::<NodeId>().ok().filter(|node| self.cluster.node_address(*node).is_some()) {
            Some(node) => Ok(node),
            None => {
                let message = format!(
                    "unknown node `{name}`; expected {}, `all`, `any`, `leader`, `leader of g1`, `follower`, `follower \
                     of g1`, `g1` or `zone NAME`",
                    nodes.join(", ")
                );
                self.error_at(at.span(), message)
            }
        }
    }

    fn zone<T>(&self, at: &Spanned<T>, name: &str) -> Result<NodeSelector, SettingsError> {
        let facts = &self.cluster.cluster_map().nodes;
        let zones: BTreeSet<&str> = facts.iter().filter_map(|fact| fact.zone.as_deref()).collect();
        if zones.is_empty() {
            return self
                .error_at(at.span(), "the cluster has no zones; set `zone` in each [[node]] of its configuration");
        }
        if !zones.contains(name) {
            let zones = Vec::from_iter(zones).join(", ");
            return self.error_at(at.span(), format!("unknown zone `{name}`; expected one of {zones}"));
        }
        let nodes = facts.iter().filter(|fact| fact.zone.as_deref() == Some(name)).map(|fact| fact.node).collect();
        Ok(NodeSelector::Zone { name: name.to_owned(), nodes })
    }

    fn group<T>(&self, at: &Spanned<T>, name: &str) -> Result<GroupId, SettingsError> {
        let groups: Vec<String> = self.cluster.groups().iter().map(|group| group.id.to_string()).collect();
        match name.parse::<GroupId>().ok().filter(|group| self.cluster.group(*group).is_some()) {
            Some(group) => Ok(group),
            None => self.error_at(at.span(), format!("unknown group `{name}`; expected one of {}", groups.join(", "))),
        }
    }
}

/// The error for a `word` that is not `allowed`. It suggests a similar one, or else lists them all.
fn unknown(kind: &str, word: &str, allowed: &[&str]) -> String {
    let lowercase = word.to_lowercase();
    let distance = |other: &&&str| strsim::osa_distance(&lowercase, other);
    let most_typos = (word.len() / 3).clamp(1, 3);
    match allowed.iter().min_by_key(distance).filter(|closest| distance(closest) <= most_typos) {
        Some(closest) => format!("unknown {kind} `{word}`; did you mean `{closest}`?"),
        None => format!("unknown {kind} `{word}`; expected one of {}", allowed.join(", ")),
    }
}

/// What the name of a zone follows.
const ZONE: &str = "zone ";
/// A coordinator has requested votes but has not decided.
const BETWEEN: &str = "coordinator between prepare and decide";
/// Some node knows that a group has lost a voter.
const REMOVED: &str = "voter removed";
