//! Samples the state of the node apart from its groups: its disk, memory, links, certificates and access list.

use std::rc::Rc;

use drachma_protocol::message::erasure::ErasureStatus;
use drachma_protocol::time::{Span, Timestamp};

use super::disk::{self, DiskWatch};
use super::problems::{NodeHealth, RecentGrowth};
use crate::map_sync::MapSyncDriver;
use crate::process::logging;
use crate::roles::group::NodeEnvironment;
use crate::transport::loss::LossMeter;

/// What a sample needs beyond the node's present state.
#[derive(Default)]
pub(super) struct HealthWatch {
    disk: Rc<DiskWatch>,
    // Syncs that keep taking this long are a problem.
    slow_sync: Span,
    duplicates: RecentGrowth,
    oversized: RecentGrowth,
    lost_lines: RecentGrowth,
    kept_replicas: RecentGrowth,
    /// The first row of the change stream that a reader has reported as unreadable.
    pub(super) unreadable: Option<Timestamp>,
    loss: LossMeter,
}

impl HealthWatch {
    /// Begins to watch the disk, until the node stops. What counts as slow follows `leader_timeout`, which operators
    /// raise on slow machines.
    pub(super) fn start(node: &NodeEnvironment, leader_timeout: Span) -> HealthWatch {
        let watch = HealthWatch { slow_sync: Span(leader_timeout.0 / 2), ..HealthWatch::default() };
        node.tasks.spawn(disk::watch(node.log.clone(), node.clock, watch.disk.clone()));
        watch
    }

    /// The average duration of the log's latest syncs.
    pub(super) fn sync_time(&self) -> Option<Span> {
        self.disk.syncs.borrow().latest()
    }

    pub(super) fn sample(
        &mut self,
        node: &NodeEnvironment,
        map_sync: &MapSyncDriver,
        erasure: Option<ErasureStatus>,
    ) -> NodeHealth {
        let NodeEnvironment { reachability, security, counters, clock, memory, log, .. } = node;
        memory.refresh();
        if let Some(security) = security {
            security.set_shut_out(reachability.is_shut_out());
        }
        let now = clock.now();
        let duplicates = counters.duplicate_nodes_refused.get() + counters.map_conflicts.get();
        let oversized = counters.link_oversized_dropped.get() + counters.responses_oversized.get();
        NodeHealth {
            space: self.disk.space(),
            memory: Some(memory.status()),
            settings: memory.settings(),
            stalled: self.disk.stalled_for(now),
            slow_syncs: self.sync_time().filter(|_| self.disk.syncs.borrow().keep_exceeding(self.slow_sync, now)),
            damage: log.damage(),
            links: reachability.peers(),
            lossy_links: self.loss.measure(reachability.connections(), now),
            certificate_expires: security.as_ref().map(|security| security.expires_in()),
            certificate_due: security.iter().flat_map(|security| security.due()).collect(),
            untrusted_https: security.as_ref().and_then(|security| security.untrusted_https()),
            refusals: reachability.refusals(),
            is_revoked: security.as_ref().is_some_and(|security| security.is_revoked()),
            has_lost_lines: self.lost_lines.has_grown(logging::dropped(), now),
            reload_fails: security.as_ref().is_some_and(|security| security.reload_fails()),
            has_duplicates: self.duplicates.has_grown(duplicates, now),
            has_oversized: self.oversized.has_grown(oversized, now),
            unreadable: self.unreadable,
            erasure,
            access_lag: map_sync.access_lag().filter(|_| security.is_some()),
            rescuers: security.iter().flat_map(|security| security.rules().rescuers()).collect(),
            unverified: map_sync.unverified(),
            has_kept_replica: self.kept_replicas.has_grown(counters.replicas_kept_aside.get(), now),
        }
    }
}
