//! A group on this node: its actors, their threads, and the links of each thread.
//!
//! Applying the log is the serial work that limits a group. So with enough cores, the roles that
//! [may lag](RoleKind::may_lag) run on a *transaction thread*. The leader stays with the replica, because each command
//! passes between them several times. A role only hears of the links on which it sends.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context, Recipient};
use actix_rt::Arbiter;
use drachma_actors::coordinator::Coordinator;
use drachma_actors::leader::Leader;
use drachma_actors::mover::Mover;
use drachma_actors::participant::Participant;
use drachma_actors::placer::Placer;
use drachma_actors::replica::Replica;
use drachma_actors::role::{Backlog, Input};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use tokio::sync::oneshot;

use crate::process::clock::Clock;
use crate::process::counters::Counters;
use crate::process::memory::MemoryWatch;
use crate::process::tasks::Tasks;
use crate::roles::actor::{ActorRole, RoleActor};
use crate::roles::driver::{RoleDriver, RoleWiring};
use crate::roles::factory::{RoleFactory, RoleInit, Roles};
use crate::roles::group_sync::GroupSync;
use crate::roles::mailbox::{GroupMailboxes, Halt, Mailbox, MailboxGauge, MailboxRegistry};
use crate::security::Security;
use crate::storage::NodeStorage;
use crate::transport::{Faults, LinkObserver, Links, LocalIdentity, Reachability, ReconnectSignal};

/// What the groups, the gateway and the monitor of a node share. Can be sent to another thread.
#[derive(Clone)]
pub(crate) struct NodeEnvironment {
    pub(crate) factory: Arc<dyn RoleFactory>,
    pub(crate) identity: LocalIdentity,
    /// Maximum number of bytes that wait for one peer, per group.
    pub(crate) link_bytes: usize,
    pub(crate) mailbox_bytes: usize,
    pub(crate) memory: Arc<MemoryWatch>,
    /// Time after which an unused link may be closed.
    pub(crate) link_idle: Duration,
    pub(crate) reconnect: ReconnectSignal,
    pub(crate) reachability: Reachability,
    pub(crate) clock: Clock,
    pub(crate) registry: MailboxRegistry,
    pub(crate) log: Arc<dyn NodeStorage>,
    pub(crate) counters: Arc<Counters>,
    /// The injected faults; `None` if fault injection is not allowed.
    pub(crate) faults: Option<Arc<Faults>>,
    /// `None` without TLS.
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) tasks: Tasks,
}

impl NodeEnvironment {
    /// A seed for the links' reconnection jitter. It differs for each node and group, because a directory's id is
    /// random.
    pub(crate) fn jitter_seed(&self, group: GroupId) -> u64 {
        let directory = self.identity.directory.0;
        (directory as u64) ^ (directory >> 64) as u64 ^ u64::from(group.0)
    }

    /// New links for a thread of a group, or with [`GroupId::NONE`] for the main thread.
    pub(crate) fn links(&self, group: GroupId) -> Rc<Links> {
        let links = Links::new(self.link_bytes, self.reconnect.clone(), self.counters.clone())
            .with_clock(self.clock)
            .with_reachability(self.reachability.clone())
            .with_faults(self.faults.clone(), self.jitter_seed(group))
            .with_security(self.security.clone());
        Rc::new(links)
    }
}

/// The threads on which a group runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ThreadLayout {
    /// All roles are on the node's main thread.
    Main,
    /// Coordinator and participant have a transaction thread, and the other roles are on the main thread.
    MainAndTxn,
    /// The other roles have a thread of their own, too.
    OwnAndTxn,
}

/// A group that is created but not running yet.
#[derive(Default)]
pub(crate) struct StartedGroup {
    pub(crate) mailboxes: GroupMailboxes,
    /// The addresses at which its roles are stopped.
    pub(crate) halts: Vec<Recipient<Halt>>,
    /// Each starts the roles of one thread. None may be sent before the registry has the mailboxes.
    pub(crate) start_signals: Vec<oneshot::Sender<()>>,
    /// Its roles on the main thread.
    pub(crate) main_roles: Vec<RoleKind>,
    /// Its own threads.
    pub(crate) threads: Vec<Arbiter>,
}

/// Passes the events of a thread's links to the roles on that thread.
struct GroupObserver {
    registry: MailboxRegistry,
    group: GroupId,
    roles: Vec<RoleKind>,
}

impl LinkObserver for GroupObserver {
    fn on_link(&self, node: NodeId, up: bool) {
        self.registry.deliver_to_each(self.group, &self.roles, &[Input::Link { node, up }]);
    }

    fn on_backlog(&self, backlog: Backlog) {
        self.registry.report_backlog(backlog);
    }

    fn persistent_peers(&self, map: &ClusterMap, _: NodeId) -> BTreeSet<NodeId> {
        map.group(self.group).into_iter().flat_map(GroupFact::nodes).collect()
    }
}

/// Creates a group with its threads. Called on the main thread.
pub(crate) async fn start(
    environment: &NodeEnvironment,
    init: RoleInit,
    layout: ThreadLayout,
    main_links: Rc<Links>,
) -> StartedGroup {
    let group = init.group;
    let mut builder = GroupBuilder {
        environment: environment.clone(),
        group,
        sync: Arc::default(),
        txn_roles: Vec::new(),
        started: StartedGroup::default(),
    };
    if layout == ThreadLayout::OwnAndTxn {
        let create = move |builder: &mut GroupBuilder| builder.create_roles(init, layout, None);
        builder = builder.on_new_thread(group.to_string(), create).await;
    } else {
        builder.create_roles(init, layout, Some(main_links));
    }
    if layout != ThreadLayout::Main {
        let roles = std::mem::take(&mut builder.txn_roles);
        builder = builder.on_new_thread(format!("{group}-txn"), move |builder| builder.add_actors(roles, None)).await;
    }
    // The replica, which comes first, stops last.
    builder.started.halts.rotate_left(1);
    builder.started
}

/// Visits each thread of a new group, because actors and links must be created where they run.
struct GroupBuilder {
    environment: NodeEnvironment,
    group: GroupId,
    sync: Arc<GroupSync>,
    /// The roles that wait for the transaction thread.
    txn_roles: Roles,
    started: StartedGroup,
}

impl GroupBuilder {
    /// Gives the group another thread, and runs `work` there.
    async fn on_new_thread(
        mut self,
        name: String,
        work: impl FnOnce(&mut GroupBuilder) + Send + 'static,
    ) -> GroupBuilder {
        let thread = Arbiter::new();
        let (done, result) = oneshot::channel();
        thread.spawn_fn(move || {
            // An arbiter takes no name. This one only serves tools such as `top`, so a failure is harmless.
            let _ = std::fs::write("/proc/thread-self/comm", name);
            work(&mut self);
            // The receiver waits below.
            let _ = done.send(self);
        });
        let mut builder = result.await.expect("a new thread runs its first task, and a panic there ends the process");
        builder.started.threads.push(thread);
        builder
    }

    /// Creates all roles, and the actors of those that stay with the replica on the current thread.
    fn create_roles(&mut self, init: RoleInit, layout: ThreadLayout, main_links: Option<Rc<Links>>) {
        let mut roles = self.environment.factory.build(init);
        if layout != ThreadLayout::Main {
            self.txn_roles = roles.extract_if(.., |(kind, _)| kind.may_lag()).collect();
        }
        self.add_actors(roles, main_links);
    }

    /// Creates actors on the current thread. Without `main_links` they get their own, which end with the thread.
    fn add_actors(&mut self, roles: Roles, main_links: Option<Rc<Links>>) {
        let environment = &self.environment;
        let NodeEnvironment { identity, clock, registry, log, counters, tasks, memory, .. } = environment.clone();
        let node = identity.node;
        let group = self.group;
        let kinds: Vec<RoleKind> = roles.iter().map(|(kind, _)| *kind).collect();
        let is_on_main_thread = main_links.is_some();
        if is_on_main_thread {
            self.started.main_roles.clone_from(&kinds);
        }

        let links = main_links.unwrap_or_else(|| environment.links(group));
        let sync = self.sync.clone();
        let wiring =
            RoleWiring { clock, registry: registry.clone(), sync, links: links.clone(), log, counters, memory };
        for (kind, role) in roles {
            let driver = RoleDriver::new(Address { node, group, role: kind }, role, wiring.clone());
            let (mailbox, halt) = match kind {
                RoleKind::Replica => start_role::<Replica>(driver, environment.mailbox_bytes),
                RoleKind::Leader => start_role::<Leader>(driver, environment.mailbox_bytes),
                RoleKind::Coordinator => start_role::<Coordinator>(driver, environment.mailbox_bytes),
                RoleKind::Participant => start_role::<Participant>(driver, environment.mailbox_bytes),
                RoleKind::Mover => start_role::<Mover>(driver, environment.mailbox_bytes),
                RoleKind::Placer => start_role::<Placer>(driver, environment.mailbox_bytes),
            };
            self.started.mailboxes[kind as usize] = Some(mailbox);
            self.started.halts.push(halt);
        }

        let (begin, begun) = oneshot::channel();
        self.started.start_signals.push(begin);
        let seed = environment.jitter_seed(group);
        let idle = environment.link_idle;
        actix_rt::spawn(async move {
            if begun.await.is_err() {
                return; // The node failed to start.
            }
            if !is_on_main_thread {
                let observer = GroupObserver { registry: registry.clone(), group, roles: kinds.clone() };
                links.start(&identity, seed, idle, Rc::new(observer), &tasks);
            }
            // An empty batch causes the first turn, after which the roles' deadlines apply.
            registry.deliver_to_each(group, &kinds, &[]);
        });
    }
}

fn start_role<R: ActorRole>(driver: RoleDriver, mailbox_bytes: usize) -> (Mailbox, Recipient<Halt>) {
    let context = Context::<RoleActor<R>>::new();
    let address = context.address();
    let gauge = Arc::new(MailboxGauge::new(mailbox_bytes));
    context.run(RoleActor::new(driver, gauge.clone(), address.clone()));
    (Mailbox::new(address.clone().recipient(), gauge), address.recipient())
}
