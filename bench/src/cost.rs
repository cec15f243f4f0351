//! The resources used by processes: CPU time, context switches, system calls, syncs and log entries, as counted by the
//! system and the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use serde::{Deserialize, Serialize};

/// How long a node may take to report its counts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The name of the load generator among the processes.
const CLIENT: &str = "client";

/// The resources used by a process since its start.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct ProcessUsage {
    /// Microseconds of CPU time.
    pub(crate) user: u64,
    pub(crate) system: u64,
    switches: u64,
    /// Peak resident memory in bytes.
    pub(crate) memory: u64,
}

/// The counts of a node since its start.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct NodeUsage {
    /// The process id; `None` if the node is on another machine.
    process: Option<u32>,
    used: Option<ProcessUsage>,
    syncs: u64,
    log_bytes: u64,
    /// In microseconds.
    uptime: u64,
}

/// The resources used per operation.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Cost {
    /// The processor time of all nodes; `None` unless each was on this machine, and responded before and after.
    pub(crate) nodes_cpu_us: Option<f64>,
    pub(crate) generator_cpu_us: f64,
    /// Those of all `processes`.
    pub(crate) context_switches: f64,
    /// `None` if they could not be counted.
    pub(crate) system_calls: Option<f64>,
    /// The syncs of all nodes' logs; `None` unless each node responded before and after.
    pub(crate) syncs: Option<f64>,
    /// The bytes that all nodes have written to their logs; `None` as for `syncs`.
    pub(crate) log_bytes: Option<f64>,
    /// The log entries of all groups.
    pub(crate) entries: f64,
    /// By process: `client`, or a node's name.
    pub(crate) processes: BTreeMap<String, ProcessCost>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct ProcessCost {
    user_us: f64,
    system_us: f64,
    context_switches: f64,
    /// The peak memory use of the whole run.
    peak_memory_mib: u64,
}

/// The resources used by all processes at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageSnapshot {
    /// `None` for a node that has not responded.
    nodes: BTreeMap<NodeId, Option<NodeUsage>>,
    /// The length of each group's log.
    entries: BTreeMap<GroupId, u64>,
    own: ProcessUsage,
}

impl UsageSnapshot {
    pub(crate) async fn now(client: &Client) -> UsageSnapshot {
        let mut snapshot = UsageSnapshot { own: process_usage("self").unwrap_or_default(), ..UsageSnapshot::default() };
        let map = client.map();
        let mut calls = Vec::new();
        for known in &map.nodes {
            snapshot.nodes.insert(known.node, None);
            calls.push((known.node, GroupId::NONE, OperatorCall::NodeStatus(NoArguments {})));
        }
        for group in &map.groups {
            calls.extend(
                group.nodes.iter().map(|node| (*node, group.group, OperatorCall::ReplicaStatus(NoArguments {}))),
            );
        }
        let answers = client.operators(calls.clone(), RESPONSE_TIMEOUT).await;
        for ((node, group, _), answer) in calls.into_iter().zip(answers) {
            match answer {
                Ok(OperatorAnswer::NodeStatus(status)) => {
                    let count = |name: &str| {
                        status.counters.iter().find(|counter| counter.name == name).map_or(0, |counter| counter.value)
                    };
                    let process = Some(status.process).filter(|process| is_node(*process, node));
                    let usage = NodeUsage {
                        process,
                        used: process.and_then(|process| process_usage(&process.to_string())),
                        syncs: count("log_syncs"),
                        log_bytes: count("log_bytes"),
                        uptime: status.uptime,
                    };
                    snapshot.nodes.insert(node, Some(usage));
                }
                Ok(OperatorAnswer::ReplicaStatus(replica)) => {
                    let entries = snapshot.entries.entry(group).or_default();
                    *entries = replica.chosen.0.max(*entries);
                }
                _ => {}
            }
        }
        snapshot
    }

    /// The measured processes: this one, and those of the nodes on this machine.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.node_processes().chain([std::process::id()]).collect()
    }

    pub(crate) fn node_processes(&self) -> impl Iterator<Item = u32> {
        self.nodes.values().flatten().filter_map(|node| node.process)
    }

    /// The resources used since `before`, per operation. `calls` are the system calls, if they were counted.
    pub(crate) fn since(&self, before: &UsageSnapshot, calls: Option<u64>, operations: u64) -> Cost {
        let per = |count: u64| (count as f64 / operations.max(1) as f64 * 1e6).round() / 1e6;
        let own = self.own.since(&before.own);
        let mut processes = BTreeMap::from([(CLIENT.to_owned(), own.per(&per))]);
        let mut switches = own.switches;
        let mut nodes_cpu = Some(0);
        let mut syncs = Some(0);
        let mut log_bytes = Some(0);
        for (id, node) in &self.nodes {
            let both = node.zip(before.nodes.get(id).copied().flatten());
            // The counts of a restarted node began at zero.
            let both = both.filter(|(now, earlier)| now.process == earlier.process && now.uptime >= earlier.uptime);
            syncs = syncs.zip(both).map(|(sum, (now, earlier))| sum + now.syncs.saturating_sub(earlier.syncs));
            log_bytes =
                log_bytes.zip(both).map(|(sum, (now, earlier))| sum + now.log_bytes.saturating_sub(earlier.log_bytes));
            let used = both.and_then(|(now, earlier)| Some(now.used?.since(&earlier.used?)));
            nodes_cpu = nodes_cpu.zip(used).map(|(sum, used)| sum + used.cpu());
            if let Some(used) = used {
                processes.insert(id.to_string(), used.per(&per));
                switches += used.switches;
            }
        }
        let new_entries =
            |(group, entries): (&GroupId, &u64)| Some(entries.saturating_sub(*before.entries.get(group)?));
        Cost {
            nodes_cpu_us: nodes_cpu.map(per),
            generator_cpu_us: per(own.cpu()),
            context_switches: per(switches),
            system_calls: calls.map(per),
            syncs: syncs.map(per),
            log_bytes: log_bytes.map(per),
            entries: per(self.entries.iter().filter_map(new_entries).sum()),
            processes,
        }
    }
}

impl ProcessUsage {
    fn since(&self, before: &ProcessUsage) -> ProcessUsage {
        ProcessUsage {
            user: self.user.saturating_sub(before.user),
            system: self.system.saturating_sub(before.system),
            switches: self.switches.saturating_sub(before.switches),
            memory: self.memory,
        }
    }

    /// The processor time in microseconds.
    pub(crate) fn cpu(&self) -> u64 {
        self.user + self.system
    }

    fn per(&self, per: &impl Fn(u64) -> f64) -> ProcessCost {
        ProcessCost {
            user_us: per(self.user),
            system_us: per(self.system),
            context_switches: per(self.switches),
            peak_memory_mib: self.memory >> 20,
        }
    }
}

/// Whether a process on this machine is that node. Nodes on other machines may have the same process ids.
pub(crate) fn is_node(process: u32, node: NodeId) -> bool {
    let line = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
    let id = node.to_string();
    words.windows(3).any(|words| words == [b"node".as_slice(), b"--id", id.as_bytes()])
}

/// Reads the usage of a process from `/proc`; `None` if it does not exist.
pub(crate) fn process_usage(process: &str) -> Option<ProcessUsage> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The fields follow the process name, which is in parentheses and may contain some itself. So split at the last
    // one.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let tick = 1_000_000 / rustix::param::clock_ticks_per_second();
    let time = |field: usize| fields.get(field)?.parse::<u64>().ok().map(|ticks| ticks * tick);
    // These are `utime` and `stime` of proc_pid_stat(5), counted from the field after the name.
    let mut used = ProcessUsage { user: time(11)?, system: time(12)?, ..ProcessUsage::default() };
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    used.memory = labelled_number(&status, "VmHWM:") * 1024;
    for thread in std::fs::read_dir(format!("/proc/{process}/task")).ok()?.flatten() {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        used.switches += labelled_number(&status, "voluntary_ctxt_switches:")
            + labelled_number(&status, "nonvoluntary_ctxt_switches:");
    }
    Some(used)
}

pub(crate) struct Thread {
    pub(crate) id: u32,
    pub(crate) name: String,
    /// The CPU time used so far.
    pub(crate) cpu: Duration,
}

pub(crate) fn threads(process: u32) -> impl Iterator<Item = Thread> {
    let thread = |entry: std::fs::DirEntry| {
        let read = |file| std::fs::read_to_string(entry.path().join(file)).ok();
        Some(Thread {
            id: entry.file_name().to_str()?.parse().ok()?,
            name: read("comm")?.trim_end().to_owned(),
            cpu: Duration::from_nanos(labelled_number(&read("schedstat").unwrap_or_default(), "")),
        })
    };
    std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten().filter_map(thread)
}

/// The number after a name at the beginning of a line.
pub(crate) fn labelled_number(text: &str, name: &str) -> u64 {
    let found = text.lines().find_map(|line| line.strip_prefix(name));
    found.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_used_something_and_is_no_node() {
        let before = process_usage("self").expect("it runs");
        let started_at = std::time::Instant::now();
        let mut after = before;
        while after.since(&before).user + after.since(&before).system == 0 {
            assert!(started_at.elapsed() < Duration::from_secs(60), "no processor time is counted: {after:?}");
            after = process_usage("self").expect("it runs");
        }
        assert!(after.memory > 1 << 20);
        assert!(!is_node(std::process::id(), NodeId(1)) && process_usage("nobody").is_none());
    }

    /// A snapshot of two nodes, of which only the first does any work.
    fn snapshot(user: u64, syncs: u64, entries: u64) -> UsageSnapshot {
        let used = Some(ProcessUsage { user, ..ProcessUsage::default() });
        let busy = NodeUsage { process: Some(7), used, syncs, log_bytes: 0, uptime: user };
        let idle = NodeUsage { process: Some(8), used: Some(ProcessUsage::default()), ..NodeUsage::default() };
        let nodes = BTreeMap::from([(NodeId(1), Some(busy)), (NodeId(2), Some(idle))]);
        UsageSnapshot { nodes, entries: BTreeMap::from([(GroupId(1), entries)]), own: ProcessUsage::default() }
    }

    #[test]
    fn costs_are_reported_per_operation() {
        let cost = snapshot(5000, 30, 160).since(&snapshot(1000, 10, 100), Some(7000), 1000);
        assert_eq!((cost.nodes_cpu_us, cost.system_calls), (Some(4.0), Some(7.0)));
        assert_eq!((cost.syncs, cost.entries, cost.processes["n1"].user_us), (Some(0.02), 0.06, 4.0));
    }

    #[test]
    fn the_cost_of_some_nodes_does_not_pass_for_that_of_all() {
        let before = snapshot(1000, 10, 100);
        let mut silent = snapshot(5000, 30, 160);
        silent.nodes.insert(NodeId(2), None);
        let restarted = snapshot(500, 30, 160);
        for after in [silent, restarted] {
            let cost = after.since(&before, None, 1000);
            assert_eq!((cost.nodes_cpu_us, cost.syncs), (None, None));
        }
    }
}
