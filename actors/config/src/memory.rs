//! A node's memory budget, and everything that is sized from it.
//!
//! | share | for |
//! |---|---|
//! | 20 % | the buffers of connections, and mailboxes |
//! | 10 % | rows of the history that are not flushed yet |
//! | 35 % | accounts, keys and open holds, in equal parts for the node's groups |
//! | 35 % | a second state while a snapshot is fetched, and the history's filters |

use std::fmt::Write;
use std::path::Path;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::command::Capacity;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::Span;

const MIB: u64 = 1 << 20;
/// The memory of an account, also while a snapshot is written. Its controls take 33 bytes of that, and count whether or
/// not it has any, so that no limit can refuse a freeze.
const ACCOUNT_BYTES: u64 = 233;
/// The memory of an open hold with both sides in the group.
const HOLD_BYTES: u64 = 500;

/// The settings of `[limits]` that concern memory; `None` for each that the configuration leaves open.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MemorySettings {
    /// `memory`: a node's budget in bytes.
    pub budget: Option<u64>,
    pub(crate) accounts: Option<u64>,
    pub(crate) key_bytes: Option<u64>,
    pub(crate) key_change_bytes: Option<u64>,
    pub(crate) key_change_seconds: Option<u64>,
    pub(crate) holds: Option<u64>,
    pub(crate) derived_from: Option<BudgetSource>,
}

/// What a budget was derived from, beside this machine's memory.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct BudgetSource {
    configured: Option<u64>,
    /// The number of nodes that share the machine.
    nodes: u64,
}

impl MemorySettings {
    /// A smaller budget than this many bytes is reported as a problem.
    pub const RECOMMENDED: u64 = 512 * MIB;

    /// The settings for one of `nodes` nodes that share this machine. A budget never exceeds what the machine has.
    #[must_use]
    pub fn on_this_machine(self, nodes: u64) -> MemorySettings {
        MemorySettings { derived_from: Some(BudgetSource { configured: self.budget, nodes }), ..self }.refreshed()
    }

    /// The same settings with the memory that is available now, since a container's limit can change while it runs.
    #[must_use]
    pub fn refreshed(self) -> MemorySettings {
        available(Path::new("/")).map_or(self, |all| self.within(all))
    }

    fn within(self, all: u64) -> MemorySettings {
        let Some(BudgetSource { configured, nodes }) = self.derived_from else { return self };
        MemorySettings { budget: Some(configured.unwrap_or(all / nodes.max(1)).min(all)), ..self }
    }

    /// The budget in bytes; without one, more than any machine has.
    pub fn bytes(self) -> u64 {
        self.budget.unwrap_or(1 << 50)
    }

    /// The bytes for buffers and mailboxes.
    pub fn buffers(self) -> u64 {
        self.bytes() / 5
    }

    /// The bytes of history that may wait behind a flush, in each of `groups` groups. The other half of the share is
    /// for the rows that are being flushed.
    pub fn backlog(self, groups: u64) -> u64 {
        self.bytes() / 20 / groups
    }

    /// The bytes for the state of each of `groups` groups.
    fn state(self, groups: u64) -> u64 {
        self.bytes() / 100 * 35 / groups
    }

    /// The limits of each of `groups` groups. A default fills half of the group's share, since few groups are full of
    /// everything.
    pub fn capacity(self, groups: u64) -> Capacity {
        let half = self.state(groups) / 2;
        let most = Capacity::default();
        Capacity {
            accounts: self.accounts.unwrap_or(most.accounts.min(half / ACCOUNT_BYTES)),
            key_bytes: self.key_bytes.unwrap_or(most.key_bytes.min(half)),
            key_change_bytes: self.key_change_bytes.unwrap_or(most.key_change_bytes.min(half / 2)),
            holds: self.holds.unwrap_or((half / HOLD_BYTES).max(1)),
            key_change_seconds: self.key_change_seconds.unwrap_or(0),
        }
    }

    /// `key_change_seconds`, if it is set.
    pub fn retention(self) -> Option<Span> {
        self.capacity(1).retention()
    }

    /// A warning if the limits that the configuration sets allow more than the share of one of `groups` groups.
    pub fn warning(self, groups: u64) -> Option<String> {
        let parts =
            [(self.accounts, ACCOUNT_BYTES), (self.key_bytes, 1), (self.key_change_bytes, 1), (self.holds, HOLD_BYTES)];
        let allowed: u64 = parts.into_iter().filter_map(|(limit, each)| Some(limit? * each)).sum();
        (allowed > self.state(groups)).then(|| {
            let allowed = allowed / MIB;
            let share = self.state(groups) / MIB;
            let budget = self.bytes() / MIB;
            format!(
                "[limits] allow {allowed} MiB for each group, but its share of a node with {budget} MiB is {share} MiB; \
                 lower `accounts`, `holds` or `key_bytes`, or remove them, so that they follow from `memory`"
            )
        })
    }

    /// Writes the settings that are set. Earlier versions refuse keys that they do not know.
    pub(crate) fn write(self, out: &mut String) -> std::fmt::Result {
        let MemorySettings {
            budget,
            accounts,
            key_bytes,
            key_change_bytes,
            key_change_seconds,
            holds,
            derived_from: _,
        } = self;
        let all = [
            ("memory", budget),
            ("accounts", accounts),
            ("key_bytes", key_bytes),
            ("key_change_bytes", key_change_bytes),
            ("key_change_seconds", key_change_seconds),
            ("holds", holds),
        ];
        all.into_iter().try_for_each(|(name, value)| value.map_or(Ok(()), |value| writeln!(out, "{name} = {value}")))
    }
}

/// The number of groups that share a node's memory; at least 1. A node without any, such as a spare, may take the place
/// of the busiest one.
pub fn sharing_groups(map: &ClusterMap, node: Option<NodeId>) -> u64 {
    let of = |node: NodeId| {
        let full = map
            .data_groups()
            .filter(|fact| fact.nodes().any(|member| member == node) && !fact.witnesses.contains(&node));
        full.count() as u64
    };
    let own = node.map(of).filter(|groups| *groups > 0);
    own.or_else(|| map.present_nodes().map(|fact| of(fact.node)).max()).unwrap_or(1).max(1)
}

/// The machine's memory in bytes, or the limit of this process's cgroup or of one above it, whichever is the least.
fn available(root: &Path) -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).ok();
    let meminfo = read(Path::new("proc/meminfo"))?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let mut least = total.split_whitespace().next()?.parse::<u64>().ok()?.saturating_mul(1024);
    for line in read(Path::new("proc/self/cgroup")).unwrap_or_default().lines() {
        let (mount, files, cgroup): (_, &[&str], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            // Above `memory.high`, the kernel throttles a process until it is as good as dead.
            [_, "", cgroup] => ("sys/fs/cgroup", &["memory.max", "memory.high"], cgroup),
            [_, controllers, cgroup] if controllers.split(',').any(|controller| controller == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"], cgroup)
            }
            _ => continue,
        };
        // In a container, the mount's root may be the process's own cgroup, whatever its path.
        for file in files {
            let limit = |cgroup: &Path| read(&Path::new(mount).join(cgroup).join(file))?.trim().parse::<u64>().ok();
            least = Path::new(cgroup.trim_start_matches('/')).ancestors().filter_map(limit).fold(least, u64::min);
        }
    }
    Some(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(mebibytes: u64) -> MemorySettings {
        MemorySettings { budget: Some(mebibytes * MIB), ..MemorySettings::default() }
    }

    #[test]
    fn the_least_of_the_machine_and_its_cgroups_counts() {
        let found = |cgroups: &str, files: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            let always = [("proc/meminfo", "MemTotal:  1000 kB\nMemFree: 1 kB\n"), ("proc/self/cgroup", cgroups)];
            for (path, text) in always.iter().chain(files) {
                let path = root.path().join(path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            available(root.path()).unwrap()
        };
        assert_eq!(found("0::/a\n", &[("sys/fs/cgroup/a/memory.max", "max\n")]), 1_024_000);
        let nested = [("sys/fs/cgroup/a/b/memory.max", "900\n"), ("sys/fs/cgroup/a/memory.max", "700\n")];
        assert_eq!(found("0::/a/b\n", &nested), 700);
        let container = [("sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n")];
        assert_eq!(found("1:cpu:/\n4:memory:/docker/1\n0::/\n", &container), 500);
        let throttled = [("sys/fs/cgroup/a/memory.max", "900\n"), ("sys/fs/cgroup/a/memory.high", "600\n")];
        assert_eq!(found("0::/a\n", &throttled), 600);
    }

    #[test]
    fn the_budget_follows_a_limit_down_and_up_but_not_beyond_its_setting() {
        for (settings, expected) in [(MemorySettings::default(), [50, 2_000]), (budget(512), [100, 512])] {
            let lowered = settings.on_this_machine(2).within(100 * MIB);
            assert_eq!([lowered, lowered.within(4_000 * MIB)].map(|settings| settings.bytes() / MIB), expected);
        }
    }

    #[test]
    fn defaults_follow_from_the_budget_and_settings_win() {
        let small = budget(1_000).capacity(2);
        assert_eq!((small.accounts, small.key_bytes, small.holds), (393_778, 91_750_400, 183_500));
        let large = budget(64 << 10).capacity(1);
        assert_eq!(Capacity { holds: 0, ..large }, Capacity::default());
        let set = MemorySettings { accounts: Some(2_000_000), holds: Some(5), ..budget(1_000) };
        assert_eq!(set.capacity(2), Capacity { accounts: 2_000_000, holds: 5, ..small });
        assert!(set.warning(1).unwrap().starts_with("[limits] allow 444 MiB for each group, but its share"));
        assert_eq!((budget(64).warning(64), MemorySettings { accounts: Some(9), ..set }.warning(1)), (None, None));
    }
}
