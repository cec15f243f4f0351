//! Runs the scrubber of each node, and passes its findings on as a node does.

use std::collections::BTreeMap;

use drachma_actors::role::Input;
use drachma_ledger::scrub::{self, DataFile, ScrubCursor, ScrubFinding, Scrubber};
use drachma_ledger::wal::store::DamagedFile;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::time::{Date, Span};

use super::repair_checks::NAME;
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::disk::DiskError;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::runtime::Runtime;

/// The scrubbers take all steps that are due at this interval, in microseconds. An event for each step would slow the
/// simulator down.
pub(crate) const TURN_EVERY: u64 = 50_000;

/// The scrubbers, by node.
#[derive(Default)]
pub(crate) struct Scrubbers {
    running: BTreeMap<usize, RunningScrubber>,
    /// The nodes that have had damage since a check of all their files last passed.
    unclean: BTreeMap<usize, String>,
}

struct RunningScrubber {
    boot: u32,
    scrubber: Scrubber,
    /// The findings that wait for the end of the log's commit.
    for_log: Vec<DamagedFile>,
}

impl Scrubbers {
    /// Why `node disk check` would not pass on a node.
    pub(crate) fn corruption_on(&self, node: usize) -> Option<&String> {
        self.unclean.get(&node)
    }

    fn advance(&mut self, ctx: &Context<'_>, nodes: &mut Nodes, node: usize) -> Vec<ScrubFinding> {
        let now = ctx.now;
        let every = Span(ctx.swarm.bit_rot.scrub_every);
        let host = &mut nodes[node];
        let running = &mut self.running;
        running.retain(|owner, process| *owner != node || process.boot == host.boot);
        let RunningScrubber { scrubber, .. } = running.entry(node).or_insert_with(|| {
            let scrubber = Scrubber::new(every, Date(now), ScrubCursor::from_bytes(&host.disk.device().cursor));
            RunningScrubber { boot: host.boot, scrubber, for_log: Vec::new() }
        });
        let mut findings = Vec::new();
        while scrubber.deadline() <= Date(now) {
            findings
                .extend(scrubber.step(scrubber.deadline().max(Date(now.saturating_sub(TURN_EVERY))), &mut host.disk));
        }
        findings
    }

    fn report(&mut self, ctx: &mut Context<'_>, nodes: &mut Nodes, node: usize, finding: &ScrubFinding) {
        let id = nodes[node].id;
        let text = format!("{:?}: {}", finding.file, finding.corruption);
        ctx.count(CoverageKind::BitRot, "found by a scrubber");
        ctx.record(b"scrub", || TraceEvent::Node(id, "scrubs", text.clone()));
        let host = &mut nodes[node];
        // A crash may leave the two files of a snapshot different.
        let may_differ = matches!(finding.file, DataFile::Snapshot(..)) && host.boot > 1;
        if !(may_differ || host.damaged || host.has_latent_damage || host.disk.has_had_faults()) {
            return ctx.fail(
                NAME,
                ViolationClass::Safety,
                format!("the scrubber of {id} reports an intact file: {text}"),
            );
        }
        let replica = |group| Address { node: id, group, role: RoleKind::Replica };
        match finding.file {
            DataFile::Metadata(_) => host.disk.rewrite_own_files(),
            DataFile::Snapshot(group, slot, _) => _ = host.enqueue_input(replica(group), Input::SnapshotDamaged(slot)),
            DataFile::History(group, _, file) => _ = host.enqueue_input(replica(group), Input::HistoryDamaged { file }),
            DataFile::Promise(_) | DataFile::Summary | DataFile::Segment(_) => {
                self.running.entry(node).and_modify(|process| process.for_log.extend(finding.as_log_damage()));
            }
        }
        self.unclean.insert(node, text);
    }

    /// Passes findings to the log of a node, between two commits.
    ///
    /// # Errors
    /// If its device fails.
    pub(crate) fn report_to_log(&mut self, nodes: &mut Nodes, node: usize) -> Result<(), DiskError> {
        let host = &mut nodes[node];
        let process = self.running.get_mut(&node).filter(|process| process.boot == host.boot);
        for file in process.map(|process| std::mem::take(&mut process.for_log)).unwrap_or_default() {
            host.disk.report(file)?;
            host.report_log_damage();
        }
        Ok(())
    }

    /// Once the faults have ended and a node's disk faults are gone, checks all its files as `drachma node disk check`
    /// does. A repair may have written a file with holes.
    fn check_all(&mut self, ctx: &Context<'_>, nodes: &mut Nodes, node: usize) {
        let host = &mut nodes[node];
        let unclean = &mut self.unclean;
        // An abandoned disk fault stays for good, and the check must pass beside it.
        if host.disk.has_had_faults()
            && host.disk_faults().iter().any(|(location, fault)| !host.disk.is_abandoned(*location, fault))
        {
            unclean.entry(node).or_insert_with(|| "it had a disk fault".to_owned());
        } else if ctx.healed && !host.damaged && unclean.remove(&node).is_some() {
            let report = |file, _, corruption: Option<_>| {
                unclean.extend(corruption.map(|corruption| (node, format!("{file:?}: {corruption}"))))
            };
            scrub::check_all(&mut host.disk, |_| {}, report).expect("the simulated disk is never busy");
        }
    }
}

/// Gives each running node's scrubber a turn.
pub(crate) fn on_turn(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
    ctx.schedule_in(TURN_EVERY, Event::Scrub);
    for node in 0..cluster.nodes.len() {
        if cluster.nodes[node].is_up() && !cluster.nodes[node].paused {
            let findings = runtime.bit_rot.scrubbers.advance(ctx, &mut cluster.nodes, node);
            for finding in &findings {
                runtime.bit_rot.scrubbers.report(ctx, &mut cluster.nodes, node, finding);
            }
            runtime.bit_rot.scrubbers.check_all(ctx, &mut cluster.nodes, node);
            if !findings.is_empty() {
                runtime.sync(ctx, cluster, node);
                runtime.run_node(ctx, cluster, node);
            }
        }
    }
}
