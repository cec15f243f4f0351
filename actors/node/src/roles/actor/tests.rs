//! Tests turns and timers of a running actor.

use std::sync::mpsc;
use std::time::Duration;

use actix::Recipient;
use drachma_actors::role::{Effect, Effects, Input};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{DirectoryId, GroupId, NodeId, ProcessId};
use drachma_protocol::log::record::RecoveredLog;

use crate::map_view::MapView;
use crate::process::clock::Clock;
use crate::process::counters::Counters;
use crate::process::tasks::Tasks;
use crate::roles::factory::RoleInit;
use crate::roles::group::{self, NodeEnvironment, ThreadLayout};
use crate::roles::mailbox::{GatewayMailbox, Mailbox, MailboxRegistry, MapDiscovery, Replies};
use crate::testing::{CLUSTER, ClosureFactory, TIMEOUT, TestLog, closure_role, roles_with};
use crate::transport::{LocalIdentity, Reachability, ReconnectSignal};

use super::*;

const GROUP: GroupId = GroupId(1);

struct NullGateway;

impl Actor for NullGateway {
    type Context = Context<Self>;
}

impl Handler<Replies> for NullGateway {
    type Result = ();
    fn handle(&mut self, _: Replies, _: &mut Context<Self>) {}
}

impl Handler<crate::roles::mailbox::InternalCalls> for NullGateway {
    type Result = ();

    fn handle(&mut self, _: crate::roles::mailbox::InternalCalls, _: &mut Context<Self>) {}
}

impl Handler<MapDiscovery> for NullGateway {
    type Result = ();
    fn handle(&mut self, _: MapDiscovery, _: &mut Context<Self>) {}
}

// Starts a group whose replica behaves as `act` defines.
async fn start_replica<A>(act: A) -> (Mailbox, Vec<Recipient<Halt>>)
where
    A: FnMut(Time, Input, &mut Effects, &mut Option<Time>) + Clone + Send + Sync + 'static,
{
    let registry = MailboxRegistry::new(GatewayMailbox::new(NullGateway.start(), Arc::new(MailboxGauge::default())));
    let node = NodeId(1);
    let directory = DirectoryId(1);
    let environment = NodeEnvironment {
        security: None,
        factory: Arc::new(ClosureFactory(move |_| roles_with(RoleKind::Replica, closure_role(act.clone())))),
        identity: LocalIdentity {
            cluster: CLUSTER,
            node,
            directory,
            process: ProcessId(1),
            view: MapView::new(Default::default(), &[]).0,
        },
        link_bytes: 0,
        mailbox_bytes: usize::MAX,
        memory: Arc::new(crate::process::memory::MemoryWatch::new(drachma_config::MemorySettings::default(), 1)),
        link_idle: Duration::from_secs(30),
        reconnect: ReconnectSignal::default(),
        reachability: Reachability::default(),
        clock: Clock::start(),
        registry: registry.clone(),
        log: TestLog::new(),
        counters: Arc::new(Counters::default()),
        faults: None,
        tasks: Tasks::default(),
    };
    let init = RoleInit { group: GROUP, map: Arc::default(), recovered: RecoveredLog::default(), ledger: None };
    let started = group::start(&environment, init, ThreadLayout::Main, environment.links(GROUP)).await;
    let replica = started.mailboxes[0].clone().unwrap();
    registry.insert(GROUP, started.mailboxes);
    for signal in started.start_signals {
        signal.send(()).unwrap();
    }
    (replica, started.halts)
}

fn in_system<T>(test: impl Future<Output = T>) -> T {
    actix_rt::System::new().block_on(async { tokio::time::timeout(TIMEOUT, test).await.unwrap() })
}

async fn receive<T>(seen: &mpsc::Receiver<T>) -> T {
    loop {
        if let Ok(value) = seen.try_recv() {
            return value;
        }
        tokio::task::yield_now().await;
    }
}

#[test]
fn a_turn_ends_after_all_queued_inputs() {
    in_system(async {
        let (sender, seen) = mpsc::channel();
        let (replica, _) = start_replica(move |_, input, _, _| {
            let code = match input {
                Input::Persisted(token) => token.0,
                Input::Turn => 0,
                _ => panic!("nothing else was sent"),
            };
            sender.send(code).unwrap();
        })
        .await;
        assert_eq!(receive(&seen).await, 0, "the first turn");
        for number in [1, 3, 5] {
            replica
                .deliver(vec![Input::Persisted(PersistToken(number)), Input::Persisted(PersistToken(number + 1))], 0);
        }
        for expected in [1, 2, 3, 4, 5, 6, 0] {
            assert_eq!(receive(&seen).await, expected);
        }
        replica.deliver(vec![Input::Persisted(PersistToken(7))], 0);
        assert_eq!((receive(&seen).await, receive(&seen).await), (7, 0), "a turn for the next input");
    });
}

#[test]
fn other_tasks_run_between_slices_of_work() {
    in_system(async {
        let (sender, seen) = mpsc::channel();
        let mut slices = 0;
        let (replica, _) = start_replica(move |_, input, effects, _| match input {
            Input::Turn if slices < 1_000_000 => {
                slices += 1;
                effects.push(Effect::Continue);
            }
            Input::Persisted(_) => {
                sender.send(slices).unwrap();
                slices = 1_000_000;
            }
            _ => {}
        })
        .await;
        // Without a pause between slices, this task would not run before the last one.
        for _ in 0..3 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        replica.deliver(vec![Input::Persisted(PersistToken(0))], 0);
        let done = receive(&seen).await;
        assert!(done > 0 && done < 1_000_000, "{done} slices");
    });
}

#[test]
fn the_timer_is_set_anew_when_the_deadline_comes_earlier() {
    in_system(async {
        let (sender, seen) = mpsc::channel();
        let (replica, _) = start_replica(move |now, input, _, deadline| match input {
            Input::Turn if deadline.is_none() => *deadline = Some(now + Span::from_millis(3_600_000)),
            Input::Persisted(_) => *deadline = Some(now + Span::from_millis(2)),
            Input::Timer => {
                sender.send((now, deadline.unwrap())).unwrap();
                *deadline = Some(now + Span::from_millis(3_600_000));
            }
            _ => {}
        })
        .await;
        for _ in 0..3 {
            replica.deliver(vec![Input::Persisted(PersistToken(0))], 0);
            let (now, deadline) = receive(&seen).await;
            assert!(now >= deadline);
        }
    });
}

#[test]
fn the_timer_does_not_fire_before_a_deadline_that_moved_away() {
    in_system(async {
        let (sender, seen) = mpsc::channel();
        let mut moved = 0;
        let (replica, _) = start_replica(move |now, input, _, deadline| match input {
            Input::Persisted(_) => {
                moved += 1;
                *deadline = Some(now + Span::from_millis(5 * moved));
            }
            Input::Timer => {
                sender.send((now, deadline.take().unwrap())).unwrap();
            }
            _ => {}
        })
        .await;
        for _ in 0..4 {
            replica.deliver(vec![Input::Persisted(PersistToken(0))], 0);
        }
        let (now, deadline) = receive(&seen).await;
        assert!(now >= deadline, "{now:?} {deadline:?}");
    });
}

#[test]
fn a_halted_actor_handles_no_more_inputs() {
    in_system(async {
        let (sender, seen) = mpsc::channel();
        let (replica, halts) = start_replica(move |_, input, _, _| {
            if let Input::Persisted(token) = input {
                sender.send(token.0).unwrap();
            }
        })
        .await;
        replica.deliver(vec![Input::Persisted(PersistToken(1))], 0);
        for halt in halts {
            halt.send(Halt).await.unwrap();
        }
        replica.deliver(vec![Input::Persisted(PersistToken(2))], 0);
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        assert_eq!(seen.try_iter().collect::<Vec<_>>(), [1]);
    });
}
