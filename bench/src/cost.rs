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
    /// Known chosen entries, over all its groups.
    slots: u64,
}

/// The resources used per operation.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Cost {
    pub(crate) cpu_us: f64,
    pub(crate) user_us: f64,
    pub(crate) system_us: f64,
    pub(crate) context_switches: f64,
    /// `None` if they could not be counted.
    pub(crate) system_calls: Option<f64>,
    pub(crate) syncs: f64,
    pub(crate) slots_per_sync: f64,
    /// By process: `client`, or a node's name.
    pub(crate) processes: BTreeMap<String, ProcessCost>,
}

impl Cost {
    /// The CPU time of these nodes together, in microseconds.
    pub(crate) fn of_nodes(&self, nodes: impl Iterator<Item = NodeId>) -> f64 {
        nodes.filter_map(|node| self.processes.get(&node.to_string())).map(|cost| cost.user_us + cost.system_us).sum()
    }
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
    nodes: BTreeMap<NodeId, NodeUsage>,
    own: ProcessUsage,
}

impl UsageSnapshot {
    /// The current state. Nodes that do not respond are omitted.
    pub(crate) async fn now(client: &Client) -> UsageSnapshot {
        let mut spent = UsageSnapshot { nodes: BTreeMap::new(), own: process_usage("self").unwrap_or_default() };
        let map = client.map();
        for node in map.nodes.iter().map(|known| known.node) {
            let call = OperatorCall::NodeStatus(NoArguments {});
            let Ok(OperatorAnswer::NodeStatus(status)) =
                client.operator(node, GroupId::NONE, call, RESPONSE_TIMEOUT).await
            else {
                continue;
            };
            let syncs = status.counters.iter().find(|counter| counter.name == "log_syncs");
            let mut slots = 0;
            for group in map.groups.iter().filter(|group| group.nodes.contains(&node)) {
                let call = OperatorCall::ReplicaStatus(NoArguments {});
                if let Ok(OperatorAnswer::ReplicaStatus(replica)) =
                    client.operator(node, group.group, call, RESPONSE_TIMEOUT).await
                {
                    slots += replica.chosen.0;
                }
            }
            // A node on another machine reports a process id that may belong to another program here.
            let process = Some(status.process).filter(|process| is_node(*process, node));
            let used = process.and_then(|process| process_usage(&process.to_string()));
            spent
                .nodes
                .insert(node, NodeUsage { process, used, syncs: syncs.map_or(0, |counter| counter.value), slots });
        }
        spent
    }

    /// The measured processes: this one, and those of the nodes on this machine.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.node_processes().chain([std::process::id()]).collect()
    }

    pub(crate) fn node_processes(&self) -> impl Iterator<Item = u32> {
        self.nodes.values().filter_map(|node| node.process)
    }

    /// The resources used since `before`, per operation. `calls` are the system calls, if they were counted.
    pub(crate) fn since(&self, before: &UsageSnapshot, calls: Option<u64>, operations: u64) -> Cost {
        let per = |count: u64| (count as f64 / operations.max(1) as f64 * 1e6).round() / 1e6;
        let mut all = self.own.since(&before.own);
        let mut syncs = 0;
        let mut slots = 0;
        let mut processes = BTreeMap::from([(CLIENT.to_owned(), all.per(&per))]);
        for (id, node) in &self.nodes {
            let Some(earlier) = before.nodes.get(id) else { continue };
            // The counts of a restarted node began at zero.
            syncs += node.syncs.saturating_sub(earlier.syncs);
            slots += node.slots.saturating_sub(earlier.slots);
            if let (Some(used), Some(earlier)) = (node.used, earlier.used) {
                let used = used.since(&earlier);
                processes.insert(id.to_string(), used.per(&per));
                all = all.and(&used);
            }
        }
        Cost {
            cpu_us: per(all.user + all.system),
            user_us: per(all.user),
            system_us: per(all.system),
            context_switches: per(all.switches),
            system_calls: calls.map(per),
            syncs: per(syncs),
            slots_per_sync: (slots as f64 / syncs.max(1) as f64 * 100.0).round() / 100.0,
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

    fn and(&self, other: &ProcessUsage) -> ProcessUsage {
        ProcessUsage {
            user: self.user + other.user,
            system: self.system + other.system,
            switches: self.switches + other.switches,
            memory: self.memory + other.memory,
        }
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
fn is_node(process: u32, node: NodeId) -> bool {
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

    #[test]
    fn costs_are_reported_per_operation() {
        let node = |user, syncs, slots| NodeUsage {
            process: None,
            used: Some(ProcessUsage { user, ..ProcessUsage::default() }),
            syncs,
            slots,
        };
        let before =
            UsageSnapshot { nodes: BTreeMap::from([(NodeId(1), node(1000, 10, 100))]), own: ProcessUsage::default() };
        let after =
            UsageSnapshot { nodes: BTreeMap::from([(NodeId(1), node(5000, 30, 160))]), own: ProcessUsage::default() };
        let cost = after.since(&before, Some(7000), 1000);
        assert_eq!((cost.cpu_us, cost.system_calls, cost.syncs, cost.slots_per_sync), (4.0, Some(7.0), 0.02, 3.0));
        assert_eq!(cost.processes["n1"].user_us, 4.0);
    }
}
