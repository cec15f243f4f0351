//! Checks that a script's faults have happened.
//!
//! A step that is due only attempts its fault: perhaps no node reaches its failpoint, a disk is spared, or a request to
//! move something is lost or refused. So a run collects the [`FaultEvidence`] that it sees, and passes only if every
//! step has evidence. Steps with the same effect are not distinguished.

use std::collections::BTreeSet;
use std::fmt;

use drachma_admin::count;
use drachma_sim::script::{Script, ScriptStep, Trigger, Verb};

use super::report::{CheckStatus, Verdict};

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum FaultEvidence {
    /// A node was killed at the point with this name.
    KilledAt(&'static str),
    /// A node was paused at the point with this name.
    PausedAt(&'static str),
    LinksFaulty,
    SyncsSlow,
    DiskDamaged,
    DiskFailed,
    LeaderMoved,
    ShardMoving,
    MembersChanged,
    GroupAdded,
    GroupRemoved,
}

impl FaultEvidence {
    /// The evidence that a verb of a step needs. Signals and simulated clocks act at once, and need none.
    fn required_for(step: &ScriptStep, verb: Verb) -> Option<FaultEvidence> {
        use Verb::*;
        if let Some(Trigger::Point(point)) = step.on {
            return Some(if verb == Pause {
                FaultEvidence::PausedAt(point.name())
            } else {
                FaultEvidence::KilledAt(point.name())
            });
        }
        match verb {
            Kill | Restart | Pause | Resume | Slow | PowerLoss | JumpClock | DriftClock | SetClocks => None,
            Lose | Duplicate | Delay | Corrupt | Break | Partition | Mute | Deafen | Bridge | Clog | Swizzle
            | Latency | Throttle | CutClients | LoseRequests | LoseAnswers => Some(FaultEvidence::LinksFaulty),
            SlowSync => Some(FaultEvidence::SyncsSlow),
            Flip | Rot | Misplace | Truncate | Wipe => Some(FaultEvidence::DiskDamaged),
            Misread | Fill | FailSync => Some(FaultEvidence::DiskFailed),
            Move => Some(FaultEvidence::LeaderMoved),
            MoveShard => Some(FaultEvidence::ShardMoving),
            Replace | Grow | Shrink | Relocate => Some(FaultEvidence::MembersChanged),
            AddGroup => Some(FaultEvidence::GroupAdded),
            RemoveGroup => Some(FaultEvidence::GroupRemoved),
        }
    }
}

/// Says that an effect was not seen.
struct Missing(FaultEvidence);

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            FaultEvidence::KilledAt(point) | FaultEvidence::PausedAt(point) => write!(f, "no node reached `{point}`"),
            FaultEvidence::LinksFaulty => f.write_str("no node confirmed a network fault"),
            FaultEvidence::SyncsSlow => f.write_str("no node confirmed a sync time"),
            FaultEvidence::DiskDamaged => f.write_str("no disk was damaged"),
            FaultEvidence::DiskFailed => f.write_str("no disk failed"),
            FaultEvidence::LeaderMoved => f.write_str("no leadership was transferred"),
            FaultEvidence::ShardMoving => f.write_str("no shard began to move"),
            FaultEvidence::MembersChanged => f.write_str("no group changed its members"),
            FaultEvidence::GroupAdded => f.write_str("no group was added"),
            FaultEvidence::GroupRemoved => f.write_str("no group was removed"),
        }
    }
}

/// Checks a run that attempted `attempts` faults. The `missed` steps, counted from 1, were never due.
pub(super) fn check(
    script: &Script,
    attempts: usize,
    missed: &[usize],
    was_seen: impl Fn(FaultEvidence) -> bool,
) -> Verdict {
    let mut problems = Vec::new();
    let mut is_every_attempt_certain = true;
    if script.steps.iter().flat_map(|step| &step.verbs).all(|verb| *verb == Verb::Resume) {
        problems.push("the script injects no fault; add a [[step]]".to_owned());
    }
    for (number, step) in (1..).zip(&script.steps) {
        let effects: BTreeSet<Option<FaultEvidence>> =
            step.verbs.iter().map(|verb| FaultEvidence::required_for(step, *verb)).collect();
        is_every_attempt_certain &= effects.iter().all(Option::is_none);
        if missed.contains(&number) {
            problems.push(format!("step {number} never ran"));
        } else if !effects.iter().any(|effect| effect.is_none_or(&was_seen)) {
            let missing: Vec<String> = effects.iter().flatten().map(|effect| Missing(*effect).to_string()).collect();
            problems.push(format!("step {number} had no effect: {}", missing.join(", and ")));
        }
    }
    let (state, text) = if !problems.is_empty() {
        (CheckStatus::Undecided, problems.join("; "))
    } else if is_every_attempt_certain {
        (CheckStatus::Pass, format!("all faults were injected, {attempts} in total"))
    } else {
        (CheckStatus::Pass, format!("every step took effect; {} attempted", count(attempts, "fault")))
    };
    Verdict { checker: "script", state, text }
}
