//! A group on this node: its actors and its links, all on one thread.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context, Recipient};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::paxos::{Leader, Replica};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placer::Placer;
use drachma_protocol::role::{Input, Role};
use drachma_protocol::txn::{Coordinator, Mover, Participant};
use tokio::sync::oneshot;

use crate::clock::Clock;
use crate::counters::Counters;
use crate::factory::{RoleFactory, RoleInit};
use crate::mailbox::{GroupMailboxes, Halt, Mailbox, MailboxGauge, MailboxRegistry};
use crate::memory::MemoryWatch;
use crate::role_actor::{ActorRole, RoleActor};
use crate::role_driver::{NodeStorage, RoleDriver, RoleWiring};
use crate::security::Security;
use crate::tasks::Tasks;
use crate::transport::{Faults, LinkObserver, Links, LocalIdentity, ReconnectSignal};

/// Everything that the groups of a node share. Can be sent to another thread.
#[derive(Clone)]
pub(crate) struct GroupEnvironment {
    /// Creates the roles.
    pub(crate) factory: Arc<dyn RoleFactory>,
    /// The node's identity.
    pub(crate) identity: LocalIdentity,
    /// Maximum number of bytes that wait for one peer, per group.
    pub(crate) link_bytes: usize,
    pub(crate) mailbox_bytes: usize,
    pub(crate) memory: Arc<MemoryWatch>,
    /// Time after which an unused link may be closed.
    pub(crate) link_idle: Duration,
    pub(crate) reconnect: ReconnectSignal,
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

impl GroupEnvironment {
    /// A seed for the links' reconnection jitter. It differs for each node and group, because a directory's id is
    /// random.
    pub(crate) fn seed(&self, group: GroupId) -> u64 {
        let directory = self.identity.directory.0;
        (directory as u64) ^ (directory >> 64) as u64 ^ u64::from(group.0)
    }

    /// New links for the thread of a group, or with [`GroupId::NONE`] for the main thread.
    pub(crate) fn links(&self, group: GroupId) -> Rc<Links> {
        let links = Links::new(self.link_bytes, self.reconnect.clone(), self.counters.clone());
        Rc::new(links.with_faults(self.faults.clone(), self.seed(group)).with_security(self.security.clone()))
    }
}

/// A group that is created but not running yet.
pub(crate) struct StartedGroup {
    /// The mailboxes of its roles.
    pub(crate) mailboxes: GroupMailboxes,
    /// The addresses at which its roles are stopped.
    pub(crate) halts: Vec<Recipient<Halt>>,
    /// Starts it.
    pub(crate) begin: oneshot::Sender<()>,
}

/// Passes the events of a group's own links to its roles.
struct GroupObserver(MailboxRegistry, GroupId);

impl LinkObserver for GroupObserver {
    fn on_link(&self, node: NodeId, up: bool) {
        self.0.deliver_to_all(self.1, &[Input::Link { node, up }]);
    }

    fn persistent_peers(&self, map: &ClusterMap, _: NodeId) -> BTreeSet<NodeId> {
        map.group(self.1).into_iter().flat_map(GroupFact::nodes).collect()
    }
}

/// Creates a group on the current thread. It waits for `begin`, which must not be sent before the registry has its
/// mailboxes. Without `shared` links it gets its own, which end with the thread.
pub(crate) fn start(environment: &GroupEnvironment, init: RoleInit, shared: Option<Rc<Links>>) -> StartedGroup {
    let GroupEnvironment { identity, clock, registry, log, counters, tasks, memory, .. } = environment.clone();
    let node = identity.node;
    let group = init.group;
    let has_own_links = shared.is_none();
    let links = shared.unwrap_or_else(|| environment.links(group));
    let wiring = RoleWiring { clock, registry: registry.clone(), links: links.clone(), log, counters, memory };
    let driver = |role, pure| RoleDriver::new(Address { node, group, role }, pure, wiring.clone());
    let mut mailboxes = GroupMailboxes::default();
    let mut halts = Vec::new();
    for (kind, role) in environment.factory.build(init) {
        let (mailbox, halt) = match kind {
            RoleKind::Replica => start_role::<Replica>(role, &driver, environment.mailbox_bytes),
            RoleKind::Leader => start_role::<Leader>(role, &driver, environment.mailbox_bytes),
            RoleKind::Coordinator => start_role::<Coordinator>(role, &driver, environment.mailbox_bytes),
            RoleKind::Participant => start_role::<Participant>(role, &driver, environment.mailbox_bytes),
            RoleKind::Mover => start_role::<Mover>(role, &driver, environment.mailbox_bytes),
            RoleKind::Placer => start_role::<Placer>(role, &driver, environment.mailbox_bytes),
        };
        mailboxes[kind as usize] = Some(mailbox);
        halts.push(halt);
    }
    // The replica, which comes first, stops last.
    halts.rotate_left(1);

    let (begin, begun) = oneshot::channel();
    let seed = environment.seed(group);
    let idle = environment.link_idle;
    actix_rt::spawn(async move {
        if begun.await.is_err() {
            return; // The node failed to start.
        }
        if has_own_links {
            links.start(&identity, seed, idle, Rc::new(GroupObserver(registry.clone(), group)), &tasks);
        }
        // An empty batch causes the first turn, after which the roles' deadlines apply.
        registry.deliver_to_all(group, &[]);
    });
    StartedGroup { mailboxes, halts, begin }
}

fn start_role<R: ActorRole>(
    role: Box<dyn Role>,
    driver: &impl Fn(RoleKind, Box<dyn Role>) -> RoleDriver,
    mailbox_bytes: usize,
) -> (Mailbox, Recipient<Halt>) {
    let context = Context::<RoleActor<R>>::new();
    let address = context.address();
    let gauge = Arc::new(MailboxGauge::new(mailbox_bytes));
    context.run(RoleActor::new(driver(R::KIND, role), gauge.clone(), address.clone()));
    (Mailbox::new(address.clone().recipient(), gauge), address.recipient())
}
