//! A group on this node: its five actors and its links, all on one thread.

use std::rc::Rc;
use std::sync::Arc;

use actix::{AsyncContext, Context, Recipient};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::paxos::{Leader, Replica};
use drachma_protocol::role::{Input, Role};
use drachma_protocol::txn::{Coordinator, Mover, Participant};
use drachma_protocol::wal::record::Recovered;
use tokio::sync::{Notify, oneshot};

use crate::clock::Clock;
use crate::counters::Counters;
use crate::factory::{RoleFactory, RoleInit};
use crate::mailbox::{Gauge, GroupMailboxes, Halt, Mailbox, MailboxRegistry};
use crate::role_actor::{ActorRole, RoleActor};
use crate::security::Security;
use crate::shell::{Log, Shell, Wiring};
use crate::tasks::Tasks;
use crate::transport::{Faults, Identity, Links};

/// Everything that a group needs. Can be sent to another thread.
pub(crate) struct GroupPlan {
    pub(crate) group: GroupId,
    /// The recovered state of the group.
    pub(crate) recovered: Recovered,
    /// The state at which its log begins; `None` if that is the initial one.
    pub(crate) ledger: Option<Box<Ledger>>,
    /// Creates its roles.
    pub(crate) factory: Arc<dyn RoleFactory>,
    /// The node's identity.
    pub(crate) identity: Identity,
    /// All nodes with their addresses.
    pub(crate) nodes: Vec<(NodeId, String)>,
    /// Maximum number of bytes that wait for one peer.
    pub(crate) link_bytes: usize,
    /// Seeds the pauses of the links.
    pub(crate) seed: u64,
    pub(crate) clock: Clock,
    pub(crate) registry: MailboxRegistry,
    pub(crate) log: Arc<dyn Log>,
    pub(crate) counters: Arc<Counters>,
    /// The injected faults; `None` if fault injection is not allowed.
    pub(crate) faults: Option<Arc<Faults>>,
    /// `None` without TLS.
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) tasks: Tasks,
}

/// A group that is created but not running yet.
pub(crate) struct StartedGroup {
    /// The mailboxes of its roles.
    pub(crate) mailboxes: GroupMailboxes,
    /// Stop its roles.
    pub(crate) halts: Vec<Recipient<Halt>>,
    /// Wake up its links.
    pub(crate) bells: Vec<(NodeId, Arc<Notify>)>,
    /// Starts it.
    pub(crate) begin: oneshot::Sender<()>,
}

/// Creates a group on the current thread. It waits for `begin`, which must not be sent before the registry is filled.
pub(crate) fn start(plan: GroupPlan) -> StartedGroup {
    let own = plan.identity.node;
    let links = Links::new(own, &plan.nodes, plan.link_bytes, plan.counters.clone());
    let links = Rc::new(links.with_faults(plan.faults, plan.seed).with_security(plan.security));
    let wiring = Wiring {
        clock: plan.clock,
        registry: plan.registry.clone(),
        links: links.clone(),
        log: plan.log,
        counters: plan.counters,
    };
    let shell = |role, pure| Shell::new(Address { node: own, group: plan.group, role }, pure, wiring.clone());
    let birth = RoleInit {
        group: plan.group,
        directory: plan.identity.directory,
        recovered: plan.recovered,
        ledger: plan.ledger,
    };
    let [replica, leader, coordinator, participant, mover] = plan.factory.build(birth);
    let (replica, halt_replica) = start_role::<Replica>(replica, &shell);
    let (leader, halt_leader) = start_role::<Leader>(leader, &shell);
    let (coordinator, halt_coordinator) = start_role::<Coordinator>(coordinator, &shell);
    let (participant, halt_participant) = start_role::<Participant>(participant, &shell);
    let (mover, halt_mover) = start_role::<Mover>(mover, &shell);
    let (begin, begun) = oneshot::channel();
    let bells = links.bells();
    let (registry, group, identity, seed) = (plan.registry, plan.group, Rc::new(plan.identity), plan.seed);
    let tasks = plan.tasks;
    actix_rt::spawn(async move {
        if begun.await.is_err() {
            return; // The node failed to start.
        }
        let tell: Rc<dyn Fn(NodeId, bool)> = {
            let registry = registry.clone();
            Rc::new(move |node, up| {
                for mailbox in registry.group(group) {
                    mailbox.deliver(vec![Input::Link { node, up }], 0);
                }
            })
        };
        links.start(&identity, seed, &tell, &tasks);
        // An empty batch causes the first turn, after which the roles' deadlines apply.
        for mailbox in registry.group(group) {
            mailbox.deliver(Vec::new(), 0);
        }
    });
    StartedGroup {
        mailboxes: [replica, leader, coordinator, participant, mover],
        halts: vec![halt_leader, halt_coordinator, halt_participant, halt_mover, halt_replica],
        bells,
        begin,
    }
}

fn start_role<R: ActorRole>(
    role: Box<dyn Role>,
    shell: &impl Fn(RoleKind, Box<dyn Role>) -> Shell,
) -> (Mailbox, Recipient<Halt>) {
    let context = Context::<RoleActor<R>>::new();
    let address = context.address();
    let gauge = Arc::new(Gauge::default());
    context.run(RoleActor::new(shell(R::KIND, role), gauge.clone(), address.clone()));
    (Mailbox::new(address.clone().recipient(), gauge), address.recipient())
}
