//! Watches the node's resident memory.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use drachma_actors::role::MemoryState;
use drachma_config::MemorySettings;
use drachma_protocol::message::memory::{MemoryStatus, is_near_limit};

use super::locked;

/// The memory that a small node reserves for the work in progress when its groups begin to refuse writes.
const HEADROOM: u64 = 64 << 20;

/// Compares the node's memory with its budget, whenever it is asked.
#[derive(Debug)]
pub(crate) struct MemoryWatch {
    settings: Mutex<MemorySettings>,
    groups: u64,
    is_full: AtomicBool,
    measured: Mutex<Option<Measurement>>,
}

/// The resident bytes in the last interval in which a role asked.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    interval: u64,
    resident: u64,
}

impl MemoryWatch {
    /// `groups` share the budget.
    pub(crate) fn new(settings: MemorySettings, groups: u64) -> MemoryWatch {
        let settings = Mutex::new(settings);
        MemoryWatch { settings, groups, is_full: AtomicBool::new(false), measured: Mutex::default() }
    }

    pub(crate) fn settings(&self) -> MemorySettings {
        *locked(&self.settings)
    }

    /// Adopts the present limit of the node's cgroup.
    pub(crate) fn refresh(&self) {
        let settings = self.settings().refreshed();
        *locked(&self.settings) = settings;
    }

    /// The memory state for the roles. Measuring is slow, so all calls with the same `interval` share one measurement.
    pub(crate) fn state(&self, interval: u64) -> MemoryState {
        let mut measured = locked(&self.measured);
        let resident = match *measured {
            Some(last) if last.interval == interval => last.resident,
            _ => anonymous(),
        };
        *measured = Some(Measurement { interval, resident });
        let is_low = is_near_limit(resident, self.settings().bytes());
        let is_full = self.update_is_full(resident);
        let free = self.settings().bytes().saturating_sub(resident);
        MemoryState { is_low, is_full, free, backlog: self.settings().backlog(self.groups) }
    }

    pub(crate) fn status(&self) -> MemoryStatus {
        let resident = anonymous();
        MemoryStatus { budget: self.settings().bytes(), resident, is_full: self.update_is_full(resident) }
    }

    /// The node is full at 95 % of its budget, a small one from 85 % on. It stays full until it has 3 % less, so that
    /// writes do not stop and start with every measurement.
    fn update_is_full(&self, resident: u64) -> bool {
        let budget = self.settings().bytes();
        let percent = budget / 100;
        let full = budget - HEADROOM.clamp(5 * percent, 15 * percent);
        let is_full = resident >= if self.is_full.load(Relaxed) { full - 3 * percent } else { full };
        self.is_full.store(is_full, Relaxed);
        is_full
    }
}

pub(crate) struct ResidentBytes {
    pub(crate) total: u64,
    file_backed: u64,
}

pub(crate) fn resident() -> Option<ResidentBytes> {
    // `statm` counts in pages, and `rustix::param::page_size` crashes under valgrind.
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let bytes = |name: &str| Some(text.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok()? << 10);
    let file_backed = bytes("RssFile:").unwrap_or(0) + bytes("RssShmem:").unwrap_or(0);
    Some(ResidentBytes { total: bytes("VmRSS:")?, file_backed })
}

/// Returns freed memory to the operating system. The allocator, mimalloc, only does so while it is in use, so an idle
/// node would keep its peak, and count it against its budget.
///
/// `mi_collect` would need unsafe code. But mimalloc also collects before it fails an allocation, so this requests one
/// that cannot succeed. With any other allocator, it does nothing.
pub(crate) fn release_free() {
    let mut never = Vec::<u8>::new();
    let is_reserved = never.try_reserve_exact(usize::MAX / 4).is_ok();
    std::hint::black_box((is_reserved, never));
}

/// The resident bytes that the kernel cannot drop; 0 if they are unknown.
fn anonymous() -> u64 {
    resident().map_or(0, |bytes| bytes.total.saturating_sub(bytes.file_backed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_is_only_reused_within_its_interval() {
        let mut settings = MemorySettings::default();
        settings.budget = Some(1 << 40);
        let watch = MemoryWatch {
            measured: Mutex::new(Some(Measurement { interval: 7, resident: 1 << 40 })),
            ..MemoryWatch::new(settings, 1)
        };
        assert_eq!([7, 7, 8].map(|interval| watch.state(interval).is_full), [true, true, false]);
    }

    #[test]
    fn a_node_is_full_shortly_before_its_budget_and_stays_so_for_a_while() {
        for (budget, full, free) in [(10_000u64, 9_500, 9_199), (512, 448, 432), (100, 85, 81)] {
            let mut settings = MemorySettings::default();
            settings.budget = Some(budget << 20);
            let watch = MemoryWatch::new(settings, 1);
            let results =
                [full - 1, full, free + 2, free, full - 1].map(|mebibytes: u64| watch.update_is_full(mebibytes << 20));
            assert_eq!(results, [false, true, true, false, false], "{budget} MiB");
        }
        assert!(anonymous() > 0);
    }
}
