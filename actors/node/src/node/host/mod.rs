//! Reconciles the node's groups and replicas with its cluster map.
//!
//! The map is on disk before anything here acts on it, and the first thing after a start is to compare it with the log.
//! So a crash at any step only repeats the step. A replica is moved aside before it is taken out of the log. Its files
//! are only deleted if its group's log has confirmed that it is no longer needed, and, if the group has closed, its own
//! state has no shard.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use actix::{Addr, Recipient};
use actix_rt::Arbiter;
use drachma_actors::gossip::persistent_peers;
use drachma_actors::role::{Backlog, Input, LastState};
use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupStage, ReconcileAction};

use crate::gateway::{GatewayActor, GroupStopped};
use crate::map_sync::MapSyncDriver;
use crate::map_view::data_groups_of;
use crate::roles::factory::RoleInit;
use crate::roles::group::{self, NodeEnvironment, StartedGroup, ThreadLayout};
use crate::roles::mailbox::{Halt, MailboxRegistry};
use crate::storage::{LogClosed, blocking};
use crate::transport::{LinkObserver, Links};

/// Time for which the files of a replica stay aside after its confirmed removal. Short, because the space may be
/// needed.
const DELETION_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct GroupHost {
    environment: NodeEnvironment,
    gateway: Addr<GatewayActor>,
    links: Rc<Links>,
    observer: Rc<MainObserver>,
    map_sync: Rc<MapSyncDriver>,
    running: BTreeMap<GroupId, RunningGroup>,
    /// The groups as they were last announced to the roles.
    announced: Vec<GroupFact>,
    has_thread_per_group: bool,
}

struct RunningGroup {
    halts: Vec<Recipient<Halt>>,
    threads: Vec<Arbiter>,
}

/// Receives the events of the main thread's links.
struct MainObserver {
    map_sync: Rc<MapSyncDriver>,
    registry: MailboxRegistry,
    /// The groups that have roles on the main thread, with these roles.
    groups: RefCell<BTreeMap<GroupId, Vec<RoleKind>>>,
}

impl LinkObserver for MainObserver {
    fn on_link(&self, node: NodeId, up: bool) {
        if up {
            self.map_sync.with(|map_sync, _| map_sync.on_link_up(node));
        }
        for (group, roles) in self.groups.borrow().iter() {
            self.registry.deliver_to_each(*group, roles, &[Input::Link { node, up }]);
        }
    }

    fn on_backlog(&self, backlog: Backlog) {
        self.registry.report_backlog(backlog);
    }

    fn persistent_peers(&self, map: &ClusterMap, own: NodeId) -> BTreeSet<NodeId> {
        persistent_peers(map, own)
    }

    fn on_removed(&self, peer: NodeId) {
        self.map_sync.with(|map_sync, _| map_sync.on_removal(peer));
    }

    fn introduces_node(&self) -> bool {
        true
    }
}

/// The groups that `map` takes away from a node with these replicas.
pub(crate) fn groups_to_leave(
    map: &ClusterMap,
    node: NodeId,
    replicas: &BTreeMap<GroupId, RecoveredLog>,
) -> Vec<GroupId> {
    let actions =
        map.reconcile_actions(node, replicas.iter().map(|(group, recovered)| (*group, recovered.incarnation)));
    actions
        .into_iter()
        .filter_map(|action| if let ReconcileAction::DeleteReplica(group) = action { Some(group) } else { None })
        .collect()
}

impl GroupHost {
    /// A host without groups. `links` are those of the main thread.
    pub(crate) fn new(
        environment: NodeEnvironment,
        gateway: Addr<GatewayActor>,
        links: Rc<Links>,
        map_sync: Rc<MapSyncDriver>,
        has_thread_per_group: bool,
    ) -> GroupHost {
        let observer = Rc::new(MainObserver {
            map_sync: map_sync.clone(),
            registry: environment.registry.clone(),
            groups: RefCell::default(),
        });
        let announced = environment.identity.view.map().groups.clone();
        GroupHost {
            environment,
            gateway,
            links,
            observer,
            map_sync,
            running: BTreeMap::new(),
            announced,
            has_thread_per_group,
        }
    }

    /// Starts the recovered groups that the map still names, and the main thread's links. Then reconciles the replicas
    /// with the map.
    pub(crate) async fn begin(
        &mut self,
        mut replicas: BTreeMap<GroupId, RecoveredLog>,
        mut ledgers: BTreeMap<GroupId, Box<Ledger>>,
    ) {
        let NodeEnvironment { identity, tasks, .. } = self.environment.clone();
        let map = identity.view.map();
        *self.map_sync.hosted.borrow_mut() =
            replicas.iter().map(|(group, recovered)| (*group, recovered.incarnation)).collect();
        for group in groups_to_leave(&map, identity.node, &replicas) {
            replicas.remove(&group);
        }
        let loaded: Vec<_> = ledgers.iter().map(|(group, ledger)| (*group, ledger.applied())).collect();
        let init = |(group, recovered)| RoleInit { group, map: map.clone(), recovered, ledger: ledgers.remove(&group) };
        self.start(replicas.into_iter().map(init).collect()).await;
        // Loading needs only one intact copy of each chunk, so damage in the other would go unnoticed.
        for (group, slot) in loaded {
            self.environment.log.compare_snapshot(group, slot);
        }
        let seed = self.environment.jitter_seed(GroupId::NONE);
        let idle = self.environment.link_idle;
        self.links.start(&identity, seed, idle, self.observer.clone(), &tasks);
        // The log is only closed after the host has stopped.
        let _ = self.reconcile().await;
    }

    /// Follows the map until the node stops, and then stops all groups. Returns their threads.
    pub(crate) async fn run(mut self) -> Vec<Arbiter> {
        let mut view = self.environment.identity.view.clone();
        let stopping = self.environment.tasks.stopping.clone();
        while stopping.run_until_cancelled(view.changed()).await.is_some() && self.reconcile().await.is_ok() {}
        let mut threads = Vec::new();
        for running in self.running.into_values() {
            halt(running.halts).await;
            threads.extend(running.threads);
        }
        threads
    }

    async fn reconcile(&mut self) -> Result<(), LogClosed> {
        let node = self.environment.identity.node;
        let map = self.environment.identity.view.map();
        if map.groups != self.announced {
            self.announced.clone_from(&map.groups);
            for group in self.running.keys() {
                self.announce(*group);
            }
        }
        for group in self.running.keys() {
            self.send_map(*group);
        }

        let actions = map.reconcile_actions(node, self.map_sync.hosted.borrow().clone());
        for action in actions {
            match action {
                ReconcileAction::CreateReplica { group, is_witness } => {
                    let recovered =
                        blocking(&self.environment.log, move |log| log.create_replica(group, is_witness)).await?;
                    tracing::info!(
                        %node,
                        %group,
                        witness = is_witness,
                        incarnation = %recovered.incarnation,
                        "created a replica"
                    );
                    self.environment.counters.replicas_created.increment();
                    self.map_sync.hosted.borrow_mut().insert(group, recovered.incarnation);
                    self.start(vec![RoleInit { group, map: map.clone(), recovered, ledger: None }]).await;
                }
                ReconcileAction::DeleteReplica(group) => {
                    self.remove_replica(group, map.group(group).is_some_and(|fact| fact.stage == GroupStage::Closed))
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn remove_replica(&mut self, group: GroupId, is_closed: bool) -> Result<(), LogClosed> {
        let NodeEnvironment { identity, log, counters, tasks, .. } = self.environment.clone();
        let node = identity.node;
        let LastState { owns_shards, is_forked, .. } = self.stop(group).await;
        // A forked replica, or one that still owns shards of a closed group, may hold the only copy of some writes.
        let is_confirmed = self.map_sync.with(|map_sync, _| map_sync.take_confirmation(group))
            && !(is_forked || (is_closed && owns_shards));
        let kept = blocking(&log, move |log| log.move_aside(group, is_confirmed)).await?;
        blocking(&log, move |log| log.delete_replica(group)).await?;
        self.map_sync.hosted.borrow_mut().remove(&group);

        if let Some(path) = kept {
            counters.replicas_kept_aside.increment();
            if is_forked {
                let text = "stopped a replica that ran on an old copy of its disk. It may have acknowledged writes that its \
                            group lacks, so its files are kept";
                tracing::error!(%node, %group, path = %path.display(), "{text}");
                return Ok(());
            }
            tracing::warn!(
                %node,
                %group,
                path = %path.display(),
                "stopped a replica that is no longer needed, but kept its files, because its log does not confirm that. Delete \
                 them once `drachma cluster audit` passes"
            );
            return Ok(());
        }

        counters.replicas_deleted.increment();
        tracing::info!(%node, %group, "deleted a replica that its group no longer needs");
        tasks.spawn(async move {
            tokio::time::sleep(DELETION_DELAY).await;
            // If the node stops first, its next start does this.
            let _ = blocking(&log, |log| log.delete_confirmed()).await;
        });
        Ok(())
    }

    fn send_map(&self, group: GroupId) {
        let map = self.environment.identity.view.map();
        for role in [RoleKind::Leader, RoleKind::Placer] {
            // Only the placement group has a placer.
            let _ = self.environment.registry.deliver(group, role, vec![Input::Map(map.clone())]);
        }
    }

    fn announce(&self, group: GroupId) {
        for role in RoleKind::ALL.into_iter().filter(|role| *role != RoleKind::Leader) {
            // No group runs every role.
            let _ = self.environment.registry.deliver(group, role, vec![Input::Groups(self.announced.clone())]);
        }
        self.map_sync.send_owners(group, &self.map_sync.draft().owners);
    }

    /// Chooses the threads of a group that starts now. It keeps them until it stops.
    fn layout(&self, group: GroupId) -> ThreadLayout {
        let node = self.environment.identity.node;
        let map = self.environment.identity.view.map();
        // The placement group has little to do.
        if !self.has_thread_per_group || map.is_placement(group) {
            return ThreadLayout::Main;
        }
        // A node's only data group stays with the gateway, so that its local requests cross threads only for the log.
        if data_groups_of(&map, node) == 1 { ThreadLayout::MainAndTxn } else { ThreadLayout::OwnAndTxn }
    }

    // All groups get their mailboxes before any begins, so that no message between them is lost.
    async fn start(&mut self, groups: Vec<RoleInit>) {
        let mut started = Vec::new();
        let mut quarantines = Vec::new();
        for init in groups {
            let group = init.group;
            let parts = group::start(&self.environment, init, self.layout(group), self.links.clone()).await;
            let quarantine = blocking(&self.environment.log, move |log| Ok(log.quarantined(group))).await;
            quarantines.extend(quarantine.ok().flatten().map(|slot| (group, slot)));
            started.push((group, parts));
        }

        let mut waiting = Vec::new();
        for (group, StartedGroup { mailboxes, halts, start_signals, main_roles, threads }) in started {
            self.environment.registry.insert(group, mailboxes);
            waiting.push((group, start_signals));
            self.running.insert(group, RunningGroup { halts, threads });
            if !main_roles.is_empty() {
                self.observer.groups.borrow_mut().insert(group, main_roles);
            }
        }
        self.share_links();
        for (group, slot) in quarantines {
            self.environment.registry.quarantine(group, Some(slot));
        }

        for (group, start_signals) in waiting {
            self.announce(group);
            self.send_map(group);
            if let Some(roles) = self.observer.groups.borrow().get(&group) {
                let links = self.links.states().into_iter().map(|(node, up)| Input::Link { node, up });
                self.environment.registry.deliver_to_each(group, roles, &links.collect::<Vec<_>>());
            }
            for signal in start_signals {
                // The group's threads live until they are stopped here.
                let _ = signal.send(());
            }
        }
    }

    async fn stop(&mut self, group: GroupId) -> LastState {
        let Some(RunningGroup { halts, threads }) = self.running.remove(&group) else { return UNKNOWN_STATE };
        self.environment.registry.remove(group);
        let last = halt(halts).await;
        // This arrives after the roles' last responses. It fails if the node stops.
        let _ = self.gateway.send(GroupStopped(group)).await;
        for thread in threads {
            thread.stop();
            // A panic on that thread would have ended the process.
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
        self.observer.groups.borrow_mut().remove(&group);
        self.share_links();
        last
    }

    /// Tells the main thread's links how many data groups use them.
    fn share_links(&self) {
        let map = self.environment.identity.view.map();
        let groups = self.observer.groups.borrow();
        self.links.set_group_count(groups.keys().filter(|group| !map.is_placement(**group)).count());
    }
}

/// The state assumed for a role that has already stopped. It errs on the side of keeping the files.
const UNKNOWN_STATE: LastState = LastState { owns_shards: true, is_forked: false, applying: None };

/// Stops the roles of a group, and combines their last states.
async fn halt(roles: Vec<Recipient<Halt>>) -> LastState {
    let mut all = LastState::default();
    for role in roles {
        let last = role.send(Halt).await.ok().flatten().unwrap_or(UNKNOWN_STATE);
        all.owns_shards |= last.owns_shards;
        all.is_forked |= last.is_forked;
    }
    all
}

#[cfg(test)]
mod tests;
