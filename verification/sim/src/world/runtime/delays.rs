//! Delays `Begin` commands, which start an attempt at a transaction, on their way from a coordinator to the leader on
//! the same node. Later proposals overtake them, or the node loses leadership meanwhile. In that case they arrive when
//! it leads again, under another ballot, and must be ignored.
//!
//! No Begin arrives twice: a copy that came after its attempt was forgotten would begin it again, and no coordinator
//! would end it.
//!
//! On request, also delays the messages whose races with a move of accounts are too short to be met by chance.

use drachma_actors::role::{Input, LocalMessage, Message};
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::moves::MoveMessage;
use drachma_protocol::message::step_batch::batch_steps;

use crate::coverage::{self, CoverageKind, Wire};
use crate::draw::{exponential, permille};
use crate::world::context::Context;
use crate::world::events::Event;

#[derive(Default)]
pub(crate) struct DelayedProposals {
    last_number: u64,
    held: Vec<DelayedProposal>,
}

struct DelayedProposal {
    number: u64,
    node: usize,
    boot: u32,
    from: Address,
    to: Address,
    begins: Vec<Command>,
    // Its node has lost the leadership since.
    deposed: bool,
}

impl DelayedProposals {
    /// Delays the Begins of a message; returns the rest, which arrives at once.
    pub(crate) fn intercept(
        &mut self,
        ctx: &mut Context<'_>,
        node: usize,
        boot: u32,
        from: Address,
        to: Address,
        message: Message,
    ) -> Message {
        match message {
            Message::Local(LocalMessage::Follow(follow)) => {
                let lost = self.held.iter_mut().filter(|held| held.node == node && held.from == to);
                for held in lost {
                    held.deposed = true;
                }
                Message::Local(LocalMessage::Follow(follow))
            }
            Message::Local(LocalMessage::Propose(commands)) if ctx.swarm.delayed_begins > 0 && !ctx.healed => {
                let is_begin = |command: &Command| matches!(command, Command::Begin(_));
                let steps: Vec<_> = commands.iter().flat_map(Command::steps).collect();
                if !steps.iter().any(is_begin) || !permille(&mut ctx.rng, ctx.swarm.delayed_begins) {
                    return Message::Local(LocalMessage::Propose(commands));
                }
                let (begins, others): (Vec<_>, Vec<_>) = steps.into_iter().partition(is_begin);
                let [begins, others] = [begins, others].map(|steps| batch_steps(steps, from.group));
                self.last_number += 1;
                let number = self.last_number;
                self.held.push(DelayedProposal { number, node, boot, from, to, begins, deposed: false });
                let at = ctx.now + 1 + exponential(&mut ctx.rng, ctx.swarm.mean_begin_delay);
                ctx.schedule_at(at, Event::DelayedProposal { number });
                Message::Local(LocalMessage::Propose(others))
            }
            other => other,
        }
    }

    pub(crate) fn on_due(&mut self, ctx: &mut Context<'_>, number: u64) {
        self.release(ctx, |held| held.number == number && !held.deposed, 0);
    }

    /// A coordinator starts to serve: what it proposed in an earlier term of its node arrives now.
    pub(crate) fn on_new_leadership(&mut self, ctx: &mut Context<'_>, node: usize, group: GroupId) {
        let delay = exponential(&mut ctx.rng, ctx.swarm.network.mean_delay);
        self.release(ctx, |held| held.node == node && held.from.group == group, delay);
    }

    pub(crate) fn release_all(&mut self, ctx: &mut Context<'_>) {
        self.release(ctx, |held| !held.deposed, 0);
    }

    fn release(&mut self, ctx: &mut Context<'_>, is_due: impl Fn(&DelayedProposal) -> bool, delay: u64) {
        let released: Vec<DelayedProposal> = self.held.extract_if(.., |held| is_due(held)).collect();
        for DelayedProposal { node, boot, from, to, begins, .. } in released {
            ctx.count(CoverageKind::Wire, coverage::wire(Wire::Late));
            let input = Input::Message { from, message: Message::Local(LocalMessage::Propose(begins)) };
            ctx.schedule_in(delay, Event::LocalInput { node, boot, to, input: Box::new(input) });
        }
    }
}

/// How long a message from another node waits before its role gets it, in microseconds.
pub(crate) fn message_delay(ctx: &mut Context<'_>, input: &Input) -> u64 {
    let Input::Message { message: Message::Txn(message), .. } = input else { return 0 };
    if ctx.swarm.late_moves == 0 || ctx.healed {
        return 0;
    }
    let (percent, units) = match message {
        // Coordinators name the former shard of an account.
        TxnMessage::MovedAccounts(_) => (100, 1),
        // The move has ended by then.
        TxnMessage::Move(MoveMessage::Offer(offer)) if offer.stream.id.is_account_move() => (10, 8),
        // A cancelled copy gets rows after the next one has begun. Accounts stay frozen while holds are due.
        TxnMessage::Move(MoveMessage::Piece(piece)) if piece.stream.id.is_account_move() => {
            (if piece.number == 0 || piece.seal.is_some() { 60 } else { 0 }, 1)
        }
        TxnMessage::Move(MoveMessage::End(end)) if end.id.is_account_move() && end.committed.is_none() => (100, 2),
        _ => return 0,
    };
    if ctx.rng.chance(percent) { units * ctx.swarm.late_moves } else { 0 }
}
