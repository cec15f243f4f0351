//! Tests how a role's driver executes effects, and which inputs it drops.

use std::sync::Mutex;
use std::sync::atomic::Ordering;

use actix::{Actor, Context, Handler};
use bytes::Bytes;
use drachma_actors::role::{Effect, LocalMessage};
use drachma_ledger::{Genesis, Ledger, LedgerLimits};
use drachma_protocol::ids::{Ballot, GroupId, NodeId};
use drachma_protocol::log::record::TruncationRecord;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::paxos::{Accept, Commit};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;

use crate::roles::mailbox::{GatewayMailbox, Inbound, Mailbox, MailboxGauge, Replies};
use crate::testing::{TestLog, closure_role, response_of_size};

use super::*;

type Deliveries = Arc<Mutex<Vec<String>>>;

// Replaces another role or the gateway, and records each message with its contents.
struct Probe(&'static str, Deliveries);

impl Actor for Probe {
    type Context = Context<Self>;
}

impl Handler<Inbound> for Probe {
    type Result = ();
    fn handle(&mut self, inbound: Inbound, _: &mut Context<Self>) {
        let commands = |input: &Input| match input {
            Input::Message { message: Message::Local(LocalMessage::Propose(commands)), .. } => commands.len(),
            _ => panic!("only proposals are sent to this role"),
        };
        let counts: Vec<usize> = inbound.inputs.iter().map(commands).collect();
        self.1.lock().unwrap().push(format!("{} {counts:?}", self.0));
    }
}

impl Handler<Replies> for Probe {
    type Result = ();
    fn handle(&mut self, Replies(replies): Replies, _: &mut Context<Self>) {
        let correlations: Vec<u64> = replies.iter().map(|(origin, _)| origin.correlation).collect();
        self.1.lock().unwrap().push(format!("{} {correlations:?}", self.0));
    }
}

impl Handler<crate::roles::mailbox::InternalCalls> for Probe {
    type Result = ();

    fn handle(&mut self, _: crate::roles::mailbox::InternalCalls, _: &mut Context<Self>) {}
}

impl Handler<MapDiscovery> for Probe {
    type Result = ();
    fn handle(&mut self, _: MapDiscovery, _: &mut Context<Self>) {}
}

const GROUP: GroupId = GroupId(1);

fn me(role: RoleKind) -> Address {
    Address { node: NodeId(1), group: GROUP, role }
}

/// A driver for the role `pure`, with probes in place of all other actors.
fn driver_for(role: RoleKind, pure: Box<dyn Role>, log: &Arc<TestLog>) -> (RoleDriver, Deliveries) {
    let seen = Deliveries::default();
    let probe = |name| Probe(name, seen.clone()).start();
    let mailbox = |name| Mailbox::new(probe(name).recipient(), Arc::new(MailboxGauge::default()));
    let mailboxes = RoleKind::ALL.map(|role| Some(mailbox(name(role))));
    let gateway = GatewayMailbox::new(probe("gateway"), Arc::new(MailboxGauge::default()));
    let registry = MailboxRegistry::new(gateway);
    registry.insert(GROUP, mailboxes);
    let counters = Arc::new(Counters::default());
    let links = Rc::new(Links::new(0, Default::default(), counters.clone()));
    let memory = Arc::new(MemoryWatch::new(drachma_config::MemorySettings::default(), 1));
    let sync = Arc::default();
    let wiring = RoleWiring { clock: Clock::start(), registry, sync, links, log: log.clone(), counters, memory };
    (RoleDriver::new(me(role), pure, wiring), seen)
}

fn propose(count: usize) -> LocalMessage {
    let command = Command::Forget(drachma_protocol::message::command::Forget::default());
    LocalMessage::Propose(vec![command; count])
}

fn record() -> Vec<WalRecord> {
    vec![WalRecord::Doubt(TruncationRecord::default())]
}

fn origin(correlation: u64) -> Origin {
    Origin { connection: 1, correlation }
}

fn in_system<T>(test: impl Future<Output = T>) -> T {
    actix_rt::System::new().block_on(test)
}

/// Lets the other actors handle their messages.
async fn run_actors() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

#[test]
fn one_handler_run_is_one_message_to_each_sibling_and_to_the_gateway_in_order() {
    in_system(async {
        let log = TestLog::new();
        let mut number = 0;
        let pure = closure_role(move |_, _, effects, _| {
            number += 1;
            effects.send_local(RoleKind::Leader, propose(number));
            effects.push(Effect::Persist { token: PersistToken(number as u64), records: record() });
            effects.reply(origin(number as u64), response_of_size(1));
            effects.send_local(RoleKind::Participant, propose(10 + number));
        });
        let (mut driver, seen) = driver_for(RoleKind::Replica, pure, &log);
        driver.on_inputs(vec![Input::Turn, Input::Turn, Input::Turn]);
        assert_eq!(log.tokens(), [1, 2, 3], "records are sent at once");
        run_actors().await;
        assert!(seen.lock().unwrap().is_empty(), "messages are sent at the end");
        assert!(!driver.finish());
        run_actors().await;
        let mut deliveries = seen.lock().unwrap().clone();
        deliveries.sort();
        assert_eq!(deliveries, ["gateway [1, 2, 3]", "leader [1, 2, 3]", "participant [11, 12, 13]"]);
    });
}

#[test]
fn snapshots_do_not_wait_behind_refused_appends() {
    in_system(async {
        let log = TestLog::new();
        let pure = closure_role(|_, _, effects, _| {
            let map = ShardMap::new(Layout::hash(1), vec![GROUP]);
            let genesis = Genesis {
                group: GROUP,
                map,
                accounts: 0,
                initial_balance: 0,
                limits: LedgerLimits::default(),
                ancestors: Vec::new(),
            };
            effects.push(Effect::Persist { token: PersistToken(1), records: record() });
            effects.push(Effect::Snapshot(Ledger::new(0, &genesis).snapshot()));
            effects.push(Effect::ReadSnapshot { slot: Slot(7), offset: 64 });
        });
        let (mut driver, _) = driver_for(RoleKind::Replica, pure, &log);
        log.refusals.store(1, Ordering::SeqCst);
        driver.on_inputs(vec![Input::Turn]);
        assert_eq!(log.snapshots.lock().unwrap()[..], [(GROUP, Slot(0), None), (GROUP, Slot(7), Some(64))]);
        assert!(log.tokens().is_empty());
        driver.finish();
        assert_eq!(log.tokens(), [1]);
    });
}

#[test]
fn another_turn_is_asked_for_once() {
    in_system(async {
        let mut left = 1;
        let pure = closure_role(move |_, input, effects, _| {
            if matches!(input, Input::Turn) && left > 0 {
                left -= 1;
                effects.push(Effect::Continue);
            }
        });
        let (mut driver, _) = driver_for(RoleKind::Replica, pure, &TestLog::new());
        driver.turn();
        assert!(driver.finish());
        driver.turn();
        assert!(!driver.finish());
    });
}

#[test]
fn refused_appends_are_retried_in_order() {
    in_system(async {
        let log = TestLog::new();
        let mut token = 0;
        let pure = closure_role(move |_, _, effects, _| {
            token += 1;
            effects.push(Effect::Persist { token: PersistToken(token), records: record() });
        });
        let (mut driver, _) = driver_for(RoleKind::Replica, pure, &log);
        // Refuses the first append, its repetition before the second one, and the one at the end of the run.
        log.refusals.store(3, Ordering::SeqCst);
        driver.on_inputs(vec![Input::Turn, Input::Turn]);
        driver.finish();
        assert!(log.tokens().is_empty(), "the second may not overtake the first");
        assert!(driver.deadline().is_some(), "it is offered again automatically");
        driver.fire_timer();
        driver.finish();
        assert_eq!(log.tokens(), [1, 2]);
        assert_eq!(driver.deadline(), None);
        driver.on_inputs(vec![Input::Turn]);
        assert_eq!(log.tokens(), [1, 2, 3]);
    });
}

fn accept(node: u16, bytes: usize) -> Input {
    let entry = Bytes::from(vec![0; bytes]);
    let accept = Accept { ballot: Ballot::default(), slot: Slot(0), chosen: Slot(0), entry };
    let from = Address { node: NodeId(node), ..me(RoleKind::Leader) };
    Input::Message { from, message: Message::Paxos(PaxosMessage::Accept(accept)) }
}

fn commit(node: u16) -> Input {
    let from = Address { node: NodeId(node), ..me(RoleKind::Leader) };
    let commit = Commit { ballot: Ballot::default(), chosen: Slot(0) };
    Input::Message { from, message: Message::Paxos(PaxosMessage::Commit(commit)) }
}

#[test]
fn without_credit_entries_of_other_nodes_are_dropped_and_counted_and_nothing_else_is() {
    in_system(async {
        let log = TestLog::new();
        let taken = Arc::new(Mutex::new(0));
        let count = taken.clone();
        let pure =
            closure_role(move |_, input, _, _| *count.lock().unwrap() += i32::from(!matches!(input, Input::Turn)));
        let (mut driver, _) = driver_for(RoleKind::Replica, pure, &log);
        log.credit.store(LOG_RESERVE + 1_000, Ordering::SeqCst);
        driver.on_inputs(vec![accept(2, 600), accept(2, 400), accept(2, 1)]);
        assert_eq!(*taken.lock().unwrap(), 2, "entries accepted since the last turn count");
        driver.on_inputs(vec![commit(2), accept(1, 1_000_000)]);
        assert_eq!(*taken.lock().unwrap(), 4, "small messages pass, and entries of the own leader");
        driver.turn();
        driver.on_inputs(vec![accept(3, 1_001)]);
        assert_eq!(*taken.lock().unwrap(), 4);
        driver.on_inputs(vec![accept(3, 1_000)]);
        assert_eq!(*taken.lock().unwrap(), 5);
        assert_eq!(driver.wiring.counters.log_full_dropped.get(), 2);
    });
}

#[test]
fn while_records_wait_for_the_log_no_entries_are_let_in() {
    in_system(async {
        let log = TestLog::new();
        let pure = closure_role(|_, input, effects, _| {
            if matches!(input, Input::Turn) {
                effects.push(Effect::Persist { token: PersistToken(1), records: record() });
            }
        });
        let (mut driver, _) = driver_for(RoleKind::Replica, pure, &log);
        log.refusals.store(1, Ordering::SeqCst);
        driver.turn();
        driver.on_inputs(vec![accept(2, 10)]);
        assert_eq!(driver.wiring.counters.log_full_dropped.get(), 1);
        driver.finish();
        driver.on_inputs(vec![accept(2, 10)]);
        assert_eq!(driver.wiring.counters.log_full_dropped.get(), 1);
    });
}

#[test]
fn the_log_is_woken_once_per_run_and_only_waits_for_ready_groups_of_the_same_thread() {
    for (groups_on_thread, is_other_ready, at_once) in [(1, true, 1), (2, false, 1), (2, true, 0)] {
        in_system(async {
            let log = TestLog::new();
            let (mut driver, seen) = driver_for(RoleKind::Replica, closure_role(|_, _, _, _| {}), &log);
            let other = Mailbox::new(Probe("other", seen).start().recipient(), Arc::default());
            driver.wiring.registry.insert(GroupId(2), RoleKind::ALL.map(|_| Some(other.clone())));
            driver.wiring.links.set_group_count(groups_on_thread);
            if is_other_ready {
                other.deliver(Vec::new(), 0);
            }
            driver.turn();
            driver.persist(PersistToken(1), record());
            driver.persist(PersistToken(2), record());
            driver.finish();
            assert_eq!(log.wake_ups.load(Ordering::SeqCst), at_once);
            // The other group appends nothing, and the records must not wait for it to do so.
            run_actors().await;
            assert_eq!(log.wake_ups.load(Ordering::SeqCst), 1);
        });
    }
}
