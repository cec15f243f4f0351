//! Serialises a configuration canonically, either whole or only its immutable part. The *shape* is that part as lines
//! of plain text, for comparing configurations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use drachma_formats::units;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::layout::{HashLayout, Layout};
use drachma_protocol::time::Span;

use super::{Fsync, Settings};

/// How the line of the placement group begins in a shape.
pub(super) const PLACEMENT_GROUP: &str = "placement group";

/// The settings that are fixed at bootstrap, with one fact per line, independent of the order in the file.
/// `cluster init` requires the same on all nodes.
pub(super) fn shape(settings: &Settings) -> String {
    let mut lines = vec![format!("cluster {}", settings.name)];
    lines.extend(settings.initial_map.nodes.iter().map(|fact| format!("node {}", fact.node)));
    for fact in &settings.initial_map.groups {
        let name =
            |node| if fact.witnesses.contains(node) { format!("and the witness {node}") } else { node.to_string() };
        let members: Vec<String> = fact.voters.iter().map(name).collect();
        let kind = if fact.is_data() { "group" } else { PLACEMENT_GROUP };
        lines.push(format!("{kind} {} of {}", fact.group, members.join(" ")));
    }
    match &settings.map.layout {
        Layout::Hash(HashLayout { shards, locality_bits }) => {
            lines.push(format!("placement by hash, {shards} shards, {locality_bits} locality bits"));
        }
        Layout::Range(ranges) => {
            lines.push(format!("placement by range, {} shards", ranges.len()));
            let owned = ranges.iter().zip(&settings.map.owners);
            lines.extend(owned.map(|(range, owner)| format!("accounts {} to {} in {owner}", range.first, range.last)));
        }
    }
    lines.push(format!("data set of {} accounts with {} each", settings.accounts, settings.initial_balance));
    let limits = &settings.limits;
    lines.push(format!("limit waiting {}", limits.waiting));
    lines.push(format!("limit in_doubt_per_group {}", limits.in_doubt_per_group));
    lines.extend(settings.restore.lines());
    lines.push(String::new());
    lines.join("\n")
}

/// The lines in which two shapes differ: `-` for the old, `+` for the new one. Empty if they are equal.
pub fn difference(before: &str, after: &str) -> String {
    let lines = |text: &'_ str| -> BTreeSet<String> { text.lines().map(str::to_owned).collect() };
    let old = lines(before);
    let new = lines(after);
    let removed = before.lines().filter(|line| !new.contains(*line)).map(|line| format!("  - {line}\n"));
    let added = after.lines().filter(|line| !old.contains(*line)).map(|line| format!("  + {line}\n"));
    removed.chain(added).collect()
}

/// A complete `cluster.toml` of the effective settings, with these read-only members. Nodes store it, and must still
/// read it after going back to an earlier version: so a new key is only written if it differs from its default.
pub(super) fn to_toml(settings: &Settings, read_only: &[(GroupId, NodeId)]) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ =
        write_immutable(&mut text, settings, Extent::Whole, read_only).and_then(|()| write_local(&mut text, settings));
    text
}

/// A `cluster.toml` of the settings that are fixed at bootstrap. Data directories keep it, so later versions must read
/// it with the same meaning: a key that is added later and absent here must have the value that clusters had before.
pub(super) fn bootstrap_toml(settings: &Settings) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = write_immutable(&mut text, settings, Extent::Immutable, &[]);
    text
}

fn quote(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

#[derive(Clone, Copy, PartialEq)]
enum Extent {
    Immutable,
    /// Also the other keys of the same tables.
    Whole,
}

/// Writes the tables that have keys which never change.
fn write_immutable(
    out: &mut String,
    settings: &Settings,
    extent: Extent,
    read_only: &[(GroupId, NodeId)],
) -> std::fmt::Result {
    let whole = extent == Extent::Whole;
    writeln!(out, "[cluster]\nname = {}", quote(&settings.name))?;
    if whole {
        if let Some(id) = settings.id {
            writeln!(out, "id = \"{id}\"")?;
        }
        writeln!(out, "data_dir = {}", quote(&settings.data_dir.display().to_string()))?;
        if let Some(listen) = &settings.listen {
            writeln!(out, "listen = {}", quote(listen))?;
        }
    }
    write_nodes(out, settings, whole)?;
    for fact in settings.initial_map.data_groups() {
        let full = fact.voters.iter().filter(|node| !fact.witnesses.contains(node));
        let members: Vec<String> = full.map(|node| format!("\"{node}\"")).collect();
        writeln!(out, "\n[[group]]\nid = \"{}\"\nnodes = [{}]", fact.group, members.join(", "))?;
        if let Some(witness) = fact.witnesses.first() {
            writeln!(out, "witness = \"{witness}\"")?;
        }
        let readers = read_only.iter().filter(|(group, _)| *group == fact.group);
        let readers: Vec<String> = readers.map(|(_, node)| format!("\"{node}\"")).collect();
        if !readers.is_empty() {
            writeln!(out, "read_only = [{}]", readers.join(", "))?;
        }
    }
    write_placement(out, settings, whole)?;
    let accounts = settings.accounts;
    let balance = settings.initial_balance;
    writeln!(out, "\n[data_set]\naccounts = {accounts}\ninitial_balance = \"{balance}\"")?;
    out.push_str(&settings.restore.table());
    let limits = &settings.limits;
    writeln!(out, "\n[limits]\nwaiting = {}", limits.waiting)?;
    writeln!(out, "in_doubt_per_group = {}", limits.in_doubt_per_group)?;
    if whole {
        settings.memory.write(out)?;
        settings.thread_per_group.map_or(Ok(()), |is_set| writeln!(out, "thread_per_group = {is_set}"))?;
    }
    Ok(())
}

/// Writes the first nodes, and if `whole` also the others that the configuration lists. Addresses may change, but every
/// node needs one.
fn write_nodes(out: &mut String, settings: &Settings, whole: bool) -> std::fmt::Result {
    let is_taken = |address: &String| settings.listed.iter().any(|node| node.address == *address);
    // A configured node may have the address of a first one that is gone, and addresses must differ.
    let first = settings.initial_map.nodes.iter().map(|fact| {
        if is_taken(&fact.address) {
            (fact.node, format!("localhost:{}", fact.node.0))
        } else {
            (fact.node, fact.address.clone())
        }
    });
    let listed = settings.listed.iter().filter(|node| whole || settings.initial_map.node(node.id).is_some());
    let nodes: BTreeMap<_, _> = first.chain(listed.map(|node| (node.id, node.address.clone()))).collect();
    for (node, address) in &nodes {
        writeln!(out, "\n[[node]]\nid = \"{node}\"\naddress = {}", quote(address))?;
        if let Some(zone) = settings.zones.get(node).filter(|_| whole) {
            writeln!(out, "zone = {}", quote(zone))?;
        }
    }
    Ok(())
}

fn write_local(out: &mut String, settings: &Settings) -> std::fmt::Result {
    let timers = &settings.timers;
    writeln!(out, "\n[timers]\nheartbeat = \"{}\"", units::show_span(timers.heartbeat))?;
    writeln!(out, "leader_timeout = \"{}\"", units::show_span(timers.leader_timeout))?;
    if let Some(wait) = timers.start_wait {
        writeln!(out, "start_wait = \"{}\"", units::show_span(wait))?;
    }
    writeln!(out, "deadline = \"{}\"", units::show_span(timers.deadline))?;
    let fsync = match settings.storage.fsync {
        Fsync::Always => "always".to_owned(),
        Fsync::Never => "never".to_owned(),
        Fsync::Interval(span) => format!("interval:{}", units::show_span(span)),
    };
    let segment = settings.storage.segment_bytes;
    let between = settings.storage.snapshot_every_bytes;
    writeln!(out, "\n[storage]\nfsync = \"{fsync}\"\nsegment_bytes = {segment}")?;
    writeln!(out, "snapshot_every_bytes = {between}")?;
    if settings.storage.scrub_every != units::span(crate::check::SCRUB_EVERY) {
        writeln!(out, "scrub_every = \"{}\"", units::show_span(settings.storage.scrub_every))?;
    }
    let format = if settings.log.json { "json" } else { "text" };
    writeln!(out, "\n[log]\nlevel = {}\nformat = \"{format}\"", quote(&settings.log.level))?;
    if let Some((host, port)) = &settings.metrics {
        writeln!(out, "\n[metrics]\naddress = {}", quote(&format!("{host}:{port}")))?;
    }
    let http = &settings.http;
    let certificate = http.certificate.as_ref().map(|file| file.display().to_string());
    let keys = [
        ("address", http.address.clone()),
        ("certificate", certificate),
        ("tls", http.is_tls_off.then(|| "off".into())),
    ];
    let mut keys: String =
        keys.into_iter().filter_map(|(key, value)| Some(format!("{key} = {}\n", quote(&value?)))).collect();
    keys.extend(http.threads.map(|threads| format!("threads = {threads}\n")));
    if !keys.is_empty() {
        write!(out, "\n[http]\n{keys}")?;
    }
    if let Some(mode) = settings.tls.mode {
        writeln!(out, "\n[tls]\nmode = \"{}\"\ndomain = {}", mode.name(), quote(&settings.tls.domain))?;
        if let Some(dir) = &settings.tls.dir {
            writeln!(out, "dir = {}", quote(&dir.display().to_string()))?;
        }
    }
    if settings.chaos {
        writeln!(out, "\n[chaos]\nallowed = true")?;
        if settings.small_tables {
            writeln!(out, "small_tables = true")?;
        }
        if settings.pipeline.entry_commands == 1 {
            writeln!(out, "batching = false")?;
        }
        if settings.pipeline.window_slots == 1 {
            writeln!(out, "pipelining = false")?;
        }
        if settings.link_delay > Span(0) {
            writeln!(out, "link_delay = \"{}\"", units::show_span(settings.link_delay))?;
        }
        for (node, ahead) in &settings.clocks {
            let sign = if *ahead < 0 { "-" } else { "" };
            let span = Span(ahead.unsigned_abs());
            writeln!(out, "clocks.{node} = \"{sign}{}\"", units::show_span(span))?;
        }
    }
    Ok(())
}

fn write_placement(out: &mut String, settings: &Settings, whole: bool) -> std::fmt::Result {
    writeln!(out, "\n[placement]")?;
    if let Some(zones) = settings.leader_zones.as_ref().filter(|_| whole) {
        let zones: Vec<String> = zones.iter().map(|zone| quote(zone)).collect();
        writeln!(out, "leader_zones = [{}]", zones.join(", "))?;
    }
    // Always written, so that neither other zones nor another version choose other nodes.
    if let Some(fact) = settings.initial_map.placement_group() {
        let nodes: Vec<String> = fact.voters.iter().map(|node| format!("\"{node}\"")).collect();
        writeln!(out, "nodes = [{}]", nodes.join(", "))?;
    }
    match &settings.map.layout {
        Layout::Hash(HashLayout { shards, locality_bits }) => {
            writeln!(out, "mode = \"hash\"\nshards = {shards}\nlocality_bits = {locality_bits}")
        }
        Layout::Range(ranges) => {
            writeln!(out, "mode = \"range\"\nranges = [")?;
            for (range, owner) in ranges.iter().zip(&settings.map.owners) {
                writeln!(out, "  {{ first = \"{}\", last = \"{}\", group = \"{owner}\" }},", range.first, range.last)?;
            }
            writeln!(out, "]")
        }
    }
}
