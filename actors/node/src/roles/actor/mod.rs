//! The actor around a [`RoleDriver`], with a separate type for each role of a group. It determines when turns end, and
//! owns the timer.
//!
//! | actor | receives | from |
//! |---|---|---|
//! | `RoleActor<Replica>` | Paxos messages | its leader and other replicas |
//! | | confirmations and data from the log | the log thread |
//! | `RoleActor<Leader>` | clients' commands and reads, all from one read of a socket at once | the gateway |
//! | | commands to propose | the other roles on this node |
//! | `RoleActor<Coordinator>` | transactions | the gateway |
//! | | votes and acknowledgements | the participants of other groups |
//! | `RoleActor<Participant>` | prepares and decisions | the coordinators of other groups |
//! | `RoleActor<Mover>` | orders to move shards | the gateway |
//! | | pieces of shards | its replica, and the movers of other groups |
//! | `RoleActor<Placer>` | events and settings | the gateway |
//! | | responses to its calls | the gateways of all nodes |
//!
//! Only the replica persists anything, so only it depends on the log's credit (see [`crate::roles::driver`]).
//!
//! **Turns.** After the first message of a turn, the actor sends itself [`EndOfTurn`], which arrives after everything
//! that is already waiting. This creates batches without timers. If a role requests another turn
//! ([`Effect::Continue`]), the actor first lets the runtime poll the sockets, because an actor that only messages
//! itself is never interrupted. So accepts, acknowledgements and heartbeats can overtake a large batch between its
//! slices.
//!
//! **The timer.** There is one per actor. It is reset only when it fires, or when the role's deadline moves to an
//! earlier time. Actix polls all pending futures of an actor each time it wakes up, so there must not be one per
//! request.
//!
//! [`Effect::Continue`]: drachma_actors::role::Effect::Continue

use std::marker::PhantomData;
use std::sync::Arc;

use actix::{Actor, ActorContext, Addr, AsyncContext, Context, Handler, SpawnHandle};
use drachma_actors::coordinator::Coordinator;
use drachma_actors::leader::Leader;
use drachma_actors::mover::Mover;
use drachma_actors::participant::Participant;
use drachma_actors::placer::Placer;
use drachma_actors::replica::Replica;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::time::{Span, Time};

use crate::process::clock::duration;
use crate::roles::driver::RoleDriver;
use crate::roles::mailbox::{EndOfTurn, Halt, Inbound, MailboxGauge};

/// Minimum duration of the timer: the resolution of the runtime's timers.
const RESOLUTION: Span = Span::from_millis(1);

pub(crate) trait ActorRole: 'static {
    const KIND: RoleKind;
}

impl ActorRole for Replica {
    const KIND: RoleKind = RoleKind::Replica;
}

impl ActorRole for Leader {
    const KIND: RoleKind = RoleKind::Leader;
}

impl ActorRole for Coordinator {
    const KIND: RoleKind = RoleKind::Coordinator;
}

impl ActorRole for Participant {
    const KIND: RoleKind = RoleKind::Participant;
}

impl ActorRole for Mover {
    const KIND: RoleKind = RoleKind::Mover;
}

impl ActorRole for Placer {
    const KIND: RoleKind = RoleKind::Placer;
}

/// The actor of one role of a group. Tests replace the role `R`.
pub(crate) struct RoleActor<R: ActorRole> {
    driver: RoleDriver,
    gauge: Arc<MailboxGauge>,
    // Its own address. Stored, because each clone costs two allocations.
    address: Addr<RoleActor<R>>,
    // Whether an `EndOfTurn` is waiting.
    is_in_turn: bool,
    timer: Option<(SpawnHandle, Time)>,
    role: PhantomData<fn() -> R>,
}

impl<R: ActorRole> RoleActor<R> {
    /// An actor that is idle until its first message.
    pub(crate) fn new(driver: RoleDriver, gauge: Arc<MailboxGauge>, address: Addr<RoleActor<R>>) -> RoleActor<R> {
        assert_eq!(driver.me().role, R::KIND, "each role has its own type of actor");
        RoleActor { driver, gauge, address, is_in_turn: false, timer: None, role: PhantomData }
    }

    fn schedule_end_of_turn(&mut self) {
        if !self.is_in_turn {
            self.is_in_turn = true;
            self.address.do_send(EndOfTurn);
        }
    }

    fn finish(&mut self, ctx: &mut Context<Self>) {
        if self.driver.finish() && !self.is_in_turn {
            self.is_in_turn = true;
            let address = self.address.clone();
            // `is_in_turn` ensures that there is at most one such task.
            actix_rt::spawn(async move {
                tokio::task::yield_now().await;
                address.do_send(EndOfTurn);
            });
        }
        self.arm_timer(ctx);
    }

    fn arm_timer(&mut self, ctx: &mut Context<Self>) {
        let Some(deadline) = self.driver.deadline() else { return };
        if let Some((handle, at)) = self.timer {
            if at <= deadline {
                return; // The timer fires early enough, and is then reset for the rest.
            }
            ctx.cancel_future(handle);
        }
        let wait = deadline.since(self.driver.now()).max(RESOLUTION);
        let handle = ctx.run_later(duration(wait), |actor, ctx| {
            actor.timer = None;
            if actor.driver.fire_timer() {
                // The role may have commands to propose after its timer.
                actor.schedule_end_of_turn();
            }
            actor.finish(ctx);
        });
        self.timer = Some((handle, deadline));
    }
}

impl<R: ActorRole> Actor for RoleActor<R> {
    type Context = Context<Self>;
}

impl<R: ActorRole> Handler<Inbound> for RoleActor<R> {
    type Result = ();

    fn handle(&mut self, Inbound { inputs, bytes }: Inbound, ctx: &mut Context<Self>) {
        self.gauge.handled(bytes);
        self.schedule_end_of_turn();
        self.driver.on_inputs(inputs);
        self.finish(ctx);
    }
}

impl<R: ActorRole> Handler<EndOfTurn> for RoleActor<R> {
    type Result = ();

    fn handle(&mut self, _: EndOfTurn, ctx: &mut Context<Self>) {
        self.is_in_turn = false;
        self.driver.turn();
        self.finish(ctx);
    }
}

impl<R: ActorRole> Handler<Halt> for RoleActor<R> {
    type Result = <Halt as actix::Message>::Result;

    fn handle(&mut self, _: Halt, ctx: &mut Context<Self>) -> Self::Result {
        // Nothing is persisted here: a stop only differs from a crash in that recovery is faster.
        ctx.stop();
        Some(self.driver.last_state())
    }
}

#[cfg(test)]
mod tests;
