//! Describes faults in plain words, for traces.

use std::collections::BTreeSet;
use std::fmt;

use drachma_protocol::ids::NodeId;

use super::{DiskDamage, FaultAction};
use crate::disk::Crash;
use crate::network::{Link, LinkFaultRates};
use crate::trace_event::Party;

/// Maximum number of links that are named.
const LINKS_NAMED: usize = 4;

impl FaultAction {
    /// Whether it waits for a node to reach some point of its work.
    pub(crate) fn sets_trap(&self) -> bool {
        matches!(self, FaultAction::CrashAt(..) | FaultAction::PauseAt(..) | FaultAction::CrashLoop(..))
    }
}

impl Crash {
    pub(crate) fn verb(self) -> &'static str {
        match self {
            Crash::Kill => "kill",
            Crash::PowerLoss { .. } => "cut the power of",
        }
    }

    pub(crate) fn cause(self) -> &'static str {
        match self {
            Crash::Kill => "process killed",
            Crash::PowerLoss { .. } => "power loss",
        }
    }
}

impl fmt::Display for FaultAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = |node: &Option<NodeId>| node.map_or("any node".to_owned(), |node| node.to_string());
        match self {
            FaultAction::Cut(links, length) => write!(f, "cut {} for {}", named(links), millis(*length)),
            FaultAction::Clog(clogs) => write!(f, "stall {}", named(&clogs.iter().map(|(link, _)| *link).collect())),
            FaultAction::Swizzle(stops) => {
                write!(f, "stall the links of {} in turn", list(stops.iter().map(|(node, ..)| node)))
            }
            FaultAction::Crash(node, crash, length) => write!(f, "{} {node} for {}", crash.verb(), millis(*length)),
            FaultAction::CrashAt(node, point, _, crash, length) => {
                write!(f, "{} {} {}, for {}", crash.verb(), target(node), point.name(), millis(*length))
            }
            FaultAction::CrashLoop(node, _, more) => write!(f, "crash {node} {} times in a row", more.len() + 1),
            FaultAction::Pause(node, length) => write!(f, "pause {node} for {}", millis(*length)),
            FaultAction::PauseAt(node, point, _, length) => {
                write!(f, "pause {} {}, for {}", target(node), point.name(), millis(*length))
            }
            FaultAction::Damage(node, damage, _) => write!(f, "{} {node}", damage_verb(*damage)),
            FaultAction::Rot(node) => write!(f, "{} {node}", damage_verb(DiskDamage::Rot)),
            FaultAction::Slow(node, step, length) => {
                write!(f, "slow {node} down to {} per step, for {}", millis(*step), millis(*length))
            }
            FaultAction::SlowSyncs { node, time, length } => {
                write!(f, "slow the syncs of {node} down to {}, for {}", millis(*time), millis(*length))
            }
            FaultAction::Blackout(crash, nodes) => {
                write!(f, "{} {}", crash.verb(), list(nodes.iter().map(|(node, _)| node)))
            }
            FaultAction::ClockJump(node, by) => write!(f, "advance the clock of {node} by {}", millis(*by)),
            FaultAction::ClockDrift(node, rate) => write!(f, "run the clock of {node} at {} %", *rate as f64 / 1e4),
            FaultAction::WallClock => f.write_str("set the wall clocks, some of them wrong"),
            FaultAction::LinkFaults(links, rates, length) => {
                write!(f, "{} on {} for {}", link_faults(rates), named(links), millis(*length))
            }
            FaultAction::Restart(node) => write!(f, "restart {node}"),
            FaultAction::Resume(node) => write!(f, "resume {node}"),
            FaultAction::LeaderHandover(group) => write!(f, "transfer the leadership of {group}"),
            FaultAction::MoveShard(source, target, _) => write!(f, "move a shard from {source} to {target}"),
            FaultAction::ChangeMembers(group, _) => write!(f, "change the members of {group}"),
            FaultAction::AddGroup(fact) => write!(f, "add group {}", fact.group),
            FaultAction::RemoveGroup(group) => write!(f, "remove group {group}"),
        }
    }
}

fn damage_verb(damage: DiskDamage) -> &'static str {
    match damage {
        DiskDamage::Rot => "flip a bit on the disk of",
        DiskDamage::Misread => "corrupt a disk read of",
        DiskDamage::Misdirect => "misdirect a disk write of",
        DiskDamage::Truncate => "truncate a file of",
        DiskDamage::Fill => "fill the disk of",
        DiskDamage::FailSync => "fail a disk sync of",
        DiskDamage::Wipe { .. } => "wipe the disk of",
    }
}

fn link_faults(rates: &LinkFaultRates) -> String {
    let shares = [
        ("drop", rates.loss),
        ("duplicate", rates.duplicate),
        ("corrupt", rates.corrupt),
        ("truncate", rates.truncate),
    ];
    let mut faults = Vec::new();
    for (verb, permille) in shares {
        if permille > 0 {
            faults.push(format!("{verb} {} % of messages", f64::from(permille) / 10.0));
        }
    }
    if rates.delay > 0 {
        faults.push(format!("delay messages by {}", millis(rates.delay)));
    }
    if rates.latency > 0 {
        faults.push(format!("add a latency of {}", millis(rates.latency)));
    }
    if let Some(bandwidth) = rates.bandwidth {
        faults.push(format!("limit the bandwidth to {bandwidth} bytes a second"));
    }
    faults.join(", ")
}

fn named(links: &BTreeSet<Link>) -> String {
    let first =
        links.iter().take(LINKS_NAMED).map(|(from, to)| format!("{}->{}", Party::from(*from), Party::from(*to)));
    match links.len().saturating_sub(LINKS_NAMED) {
        0 => list(first),
        more => format!("{} and {more} more links", list(first)),
    }
}

fn list(items: impl Iterator<Item = impl ToString>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

fn millis(micros: u64) -> String {
    if micros < 10_000 { format!("{} ms", micros as f64 / 1e3) } else { format!("{} ms", micros / 1_000) }
}
