//! Starts and stops the node's groups, and creates and deletes their replicas, as its cluster map says.
//!
//! The map is on disk before anything here acts on it, and the first thing after a start is to compare it with the log. So a
//! crash at any step only repeats the step.
//!
//! The only group of a node runs on the main thread, and shares its links. Any further group has its own thread.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use actix::{Addr, Recipient};
use actix_rt::Arbiter;
use drachma_protocol::ids::{GroupId, Incarnation, NodeId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::placement::cluster::{ClusterMap, Duty, GroupFact};
use drachma_protocol::role::Input;
use drachma_protocol::wal::record::Recovered;
use tokio::sync::oneshot;

use crate::factory::RoleInit;
use crate::gateway::{GatewayActor, GroupGone};
use crate::group::{self, Environment, StartedGroup};
use crate::keeper::MapKeeper;
use crate::mailbox::{Halt, MailboxRegistry};
use crate::shell::blocking;
use crate::storage::Closed;
use crate::transport::{LinkObserver, Links};

/// The groups of a node.
pub(crate) struct Host {
    environment: Environment,
    gateway: Addr<GatewayActor>,
    links: Rc<Links>,
    observer: Rc<MainObserver>,
    /// The replicas in the log.
    stored: BTreeMap<GroupId, Incarnation>,
    running: BTreeMap<GroupId, Running>,
    /// The groups as the roles last got them.
    announced: Vec<GroupFact>,
}

struct Running {
    halts: Vec<Recipient<Halt>>,
    /// `None` on the main thread.
    thread: Option<Arbiter>,
}

/// Receives the events of the main thread's links.
struct MainObserver {
    keeper: Rc<MapKeeper>,
    registry: MailboxRegistry,
    /// The group on the main thread.
    group: Cell<Option<GroupId>>,
}

impl LinkObserver for MainObserver {
    fn on_link(&self, node: NodeId, up: bool) {
        if up {
            self.keeper.greet(node);
        }
        if let Some(group) = self.group.get() {
            self.registry.deliver_to_all(group, &[Input::Link { node, up }]);
        }
    }

    fn on_removed(&self) {
        self.keeper.learn_removal();
    }

    fn introduces(&self) -> bool {
        true
    }
}

/// The groups that `map` takes away from a node with these replicas.
pub(crate) fn leaving(map: &ClusterMap, node: NodeId, replicas: &BTreeMap<GroupId, Recovered>) -> Vec<GroupId> {
    let duties = map.duties(node, replicas.iter().map(|(group, recovered)| (*group, recovered.incarnation)));
    duties.into_iter().filter_map(|duty| if let Duty::Leave(group) = duty { Some(group) } else { None }).collect()
}

impl Host {
    /// A host without groups. `links` are those of the main thread.
    pub(crate) fn new(
        environment: Environment,
        gateway: Addr<GatewayActor>,
        links: Rc<Links>,
        keeper: Rc<MapKeeper>,
    ) -> Host {
        let observer = Rc::new(MainObserver { keeper, registry: environment.registry.clone(), group: Cell::new(None) });
        let announced = environment.identity.view.map().groups.clone();
        Host { environment, gateway, links, observer, stored: BTreeMap::new(), running: BTreeMap::new(), announced }
    }

    /// Starts the recovered groups that the map still names, and the main thread's links. Then does what is left to do.
    pub(crate) async fn begin(
        &mut self,
        mut replicas: BTreeMap<GroupId, Recovered>,
        mut ledgers: BTreeMap<GroupId, Box<Ledger>>,
    ) {
        let Environment { identity, tasks, .. } = self.environment.clone();
        let map = identity.view.map();
        self.stored = replicas.iter().map(|(group, recovered)| (*group, recovered.incarnation)).collect();
        for group in leaving(&map, identity.node, &replicas) {
            replicas.remove(&group);
        }
        let init = |(group, recovered)| RoleInit { group, map: map.clone(), recovered, ledger: ledgers.remove(&group) };
        self.start(replicas.into_iter().map(init).collect()).await;
        self.links.start(&identity, self.environment.seed(GroupId::NONE), self.observer.clone(), &tasks);
        // The log is only closed after the host has stopped.
        let _ = self.follow_map().await;
    }

    /// Follows the map until the node stops, and then stops all groups. Returns their threads.
    pub(crate) async fn run(mut self) -> Vec<Arbiter> {
        let (mut view, stopping) = (self.environment.identity.view.clone(), self.environment.tasks.stopping.clone());
        while stopping.run_until_cancelled(view.changed()).await.is_some() && self.follow_map().await.is_ok() {}
        let mut threads = Vec::new();
        for running in self.running.into_values() {
            halt(running.halts).await;
            threads.extend(running.thread);
        }
        threads
    }

    async fn follow_map(&mut self) -> Result<(), Closed> {
        let (node, map) = (self.environment.identity.node, self.environment.identity.view.map());
        if map.groups != self.announced {
            self.announced.clone_from(&map.groups);
            self.running.keys().for_each(|group| self.announce(*group));
        }
        for duty in map.duties(node, self.stored.clone()) {
            match duty {
                Duty::Enter { group, is_witness } => {
                    let recovered = blocking(&self.environment.log, move |log| log.enter(group, is_witness)).await?;
                    tracing::info!(%node, %group, witness = is_witness, incarnation = %recovered.incarnation, "created a replica");
                    self.environment.counters.replicas_created.bump();
                    self.stored.insert(group, recovered.incarnation);
                    self.start(vec![RoleInit { group, map: map.clone(), recovered, ledger: None }]).await;
                }
                Duty::Leave(group) => {
                    self.stop(group).await;
                    blocking(&self.environment.log, move |log| log.leave(group)).await?;
                    tracing::info!(%node, %group, "deleted a replica that the cluster map no longer names");
                    self.environment.counters.replicas_deleted.bump();
                    self.stored.remove(&group);
                }
            }
        }
        Ok(())
    }

    fn announce(&self, group: GroupId) {
        for role in [RoleKind::Replica, RoleKind::Coordinator, RoleKind::Participant, RoleKind::Mover] {
            // Only the host removes groups from the registry.
            let _ = self.environment.registry.deliver(group, role, vec![Input::Groups(self.announced.clone())]);
        }
    }

    // All groups get their mailboxes before any begins, so that no message between them is lost.
    async fn start(&mut self, groups: Vec<RoleInit>) {
        let alone = self.running.is_empty() && groups.len() == 1;
        let mut started = Vec::new();
        for init in groups {
            let group = init.group;
            let (parts, thread) = match alone {
                true => (group::start(&self.environment, init, Some(self.links.clone())), None),
                false => start_apart(self.environment.clone(), init).await,
            };
            started.push((group, parts, thread));
        }
        let mut begins = Vec::new();
        for (group, StartedGroup { mailboxes, halts, begin }, thread) in started {
            self.environment.registry.insert(group, mailboxes);
            self.running.insert(group, Running { halts, thread });
            begins.push((group, begin));
        }
        for (group, begin) in begins {
            self.announce(group);
            if alone {
                self.observer.group.set(Some(group));
                let links = self.links.states().into_iter().map(|(node, up)| Input::Link { node, up });
                self.environment.registry.deliver_to_all(group, &links.collect::<Vec<_>>());
            }
            // The group's thread lives until it is stopped here.
            let _ = begin.send(());
        }
    }

    async fn stop(&mut self, group: GroupId) {
        let Some(Running { halts, thread }) = self.running.remove(&group) else { return };
        self.environment.registry.remove(group);
        halt(halts).await;
        // This arrives after the roles' last responses. It fails if the node stops.
        let _ = self.gateway.send(GroupGone(group)).await;
        match thread {
            Some(thread) => {
                thread.stop();
                // A panic on that thread would have ended the process.
                let _ = tokio::task::spawn_blocking(move || thread.join()).await;
            }
            None => self.observer.group.set(None),
        }
    }
}

async fn halt(roles: Vec<Recipient<Halt>>) {
    for role in roles {
        // An error means that the actor has already stopped.
        let _ = role.send(Halt).await;
    }
}

async fn start_apart(environment: Environment, init: RoleInit) -> (StartedGroup, Option<Arbiter>) {
    let arbiter = Arbiter::new();
    let (done, parts) = oneshot::channel();
    arbiter.spawn_fn(move || {
        // The receiver waits below.
        let _ = done.send(group::start(&environment, init, None));
    });
    (parts.await.expect("a new thread runs its first task, and a panic there ends the process"), Some(arbiter))
}

#[cfg(test)]
mod tests;
