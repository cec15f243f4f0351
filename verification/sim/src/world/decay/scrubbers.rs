//! Runs the scrubber of each node, and passes its findings on as a node does.

use std::collections::BTreeMap;

use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::role::Input;
use drachma_protocol::scrub::{self, Cursor, DataFile, Finding, Scrubber};
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wal::store::DamagedFile;

use super::super::World;
use super::super::events::Event;
use super::checks::NAME;
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::disk::Refusal;
use crate::trace_event::TraceEvent;

/// The scrubbers take all steps that are due at this interval, in microseconds. An event for each step would slow the simulator down.
pub(super) const TURN_EVERY: u64 = 50_000;

/// The scrubbers, by node.
#[derive(Default)]
pub(super) struct Scrubbers {
    running: BTreeMap<usize, Process>,
    /// The nodes that have had damage since a check of all their files last passed.
    unclean: BTreeMap<usize, String>,
}

/// The scrubber of one process.
struct Process {
    boot: u32,
    scrubber: Scrubber,
    /// The findings that wait for the end of the log's commit.
    for_log: Vec<DamagedFile>,
}

impl Scrubbers {
    /// Why `node disk check` would not pass on a node.
    pub(super) fn flaw_of(&self, node: usize) -> Option<&String> {
        self.unclean.get(&node)
    }
}

/// Gives each running node's scrubber a turn.
pub(in crate::world) fn on_turn(world: &mut World<'_>) {
    world.at(world.now + TURN_EVERY, Event::Scrub);
    for node in 0..world.nodes.len() {
        if world.nodes[node].is_up() && !world.nodes[node].paused {
            let findings = scrub(world, node);
            for finding in findings.iter() {
                report(world, node, finding);
            }
            check_all(world, node);
            if !findings.is_empty() {
                world.sync(node);
                world.run_node(node);
            }
        }
    }
}

fn scrub(world: &mut World<'_>, node: usize) -> Vec<Finding> {
    let now = world.now;
    let every = Span(world.swarm.decay.scrub_every);
    let host = &mut world.nodes[node];
    let running = &mut world.newest.decay.scrubbers.running;
    running.retain(|of, process| *of != node || process.boot == host.boot);
    let Process { scrubber, .. } = running.entry(node).or_insert_with(|| {
        let scrubber = Scrubber::new(every, Date(now), Cursor::from_bytes(&host.disk.device().cursor));
        Process { boot: host.boot, scrubber, for_log: Vec::new() }
    });
    let mut findings = Vec::new();
    while scrubber.deadline() <= Date(now) {
        findings.extend(scrubber.step(scrubber.deadline().max(Date(now.saturating_sub(TURN_EVERY))), &mut host.disk));
    }
    findings
}

fn report(world: &mut World<'_>, node: usize, finding: &Finding) {
    let id = world.nodes[node].id;
    let text = format!("{:?}: {}", finding.file, finding.flaw);
    world.count(Kind::Decay, "found by a scrubber");
    world.trace.event(world.now, b"scrub", || TraceEvent::Node(id, "scrubs", text.clone()));
    let host = &mut world.nodes[node];
    let decay = &mut world.newest.decay;
    // A crash may leave the two files of a snapshot different (hazard D29).
    let may_differ = matches!(finding.file, DataFile::Snapshot(..)) && host.boot > 1;
    if !(may_differ || host.damaged || host.rotten || host.disk.was_wounded()) {
        return world.fail(NAME, Class::Safety, format!("the scrubber of {id} reports an intact file: {text}"));
    }
    let replica = |group| Address { node: id, group, role: RoleKind::Replica };
    match finding.file {
        DataFile::Small(_) => host.disk.rewrite_own_files(),
        DataFile::Snapshot(group, slot, _) => _ = host.put(replica(group), Input::SnapshotDamaged(slot)),
        DataFile::History(group, _, file) => _ = host.put(replica(group), Input::HistoryDamaged { file }),
        DataFile::Promise(_) | DataFile::Summary | DataFile::Segment(_) => {
            decay.scrubbers.running.entry(node).and_modify(|process| process.for_log.extend(finding.of_log()));
        }
    }
    decay.scrubbers.unclean.insert(node, text);
}

/// Passes findings to the log of a node, between two commits.
///
/// # Errors
/// If its device fails.
pub(in crate::world) fn tell_log(world: &mut World<'_>, node: usize) -> Result<(), Refusal> {
    let host = &mut world.nodes[node];
    let process = world.newest.decay.scrubbers.running.get_mut(&node).filter(|it| it.boot == host.boot);
    for file in process.map(|process| std::mem::take(&mut process.for_log)).unwrap_or_default() {
        host.disk.report(file)?;
        host.tell_log_damage();
    }
    Ok(())
}

/// Once the faults have ended and a node's wounds are gone, checks all its files as `drachma node disk check` does. A repair may have
/// written a file with holes.
fn check_all(world: &mut World<'_>, node: usize) {
    let host = &mut world.nodes[node];
    let unclean = &mut world.newest.decay.scrubbers.unclean;
    // An abandoned wound stays for good, and the check must pass beside it.
    if host.disk.was_wounded() && host.wounds().iter().any(|(spot, wound)| !host.disk.is_abandoned(*spot, wound)) {
        unclean.entry(node).or_insert_with(|| "it had a wound".to_owned());
    } else if world.healed && !host.damaged && unclean.remove(&node).is_some() {
        let report = |file, _, flaw: Option<_>| unclean.extend(flaw.map(|flaw| (node, format!("{file:?}: {flaw}"))));
        scrub::check_all(&mut host.disk, report).expect("the simulated disk is never busy");
    }
}
