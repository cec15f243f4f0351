//! Delays Begins on their way from a coordinator to the leader on the same node. Later proposals arrive before them, or
//! the node loses leadership meanwhile. In that case they arrive when it leads again, under another ballot, and are
//! void (hazard S35).
//!
//! No Begin arrives twice: a copy that came after its attempt was forgotten would begin it again, and no coordinator
//! would end it.
//!
//! On request, also delays the messages whose races with a move of accounts are too short to be met by chance.

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::bundle::bundled;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::moves::MoveMessage;
use drachma_protocol::message::{LocalMessage, Message, TxnMessage};
use drachma_protocol::role::Input;

use super::World;
use super::events::Event;
use crate::coverage::{self, Kind, Wire};
use crate::draw::{exponential, permille};

/// The delayed proposals.
#[derive(Default)]
pub(super) struct Proposals {
    last: u64,
    held: Vec<Held>,
}

struct Held {
    number: u64,
    node: usize,
    boot: u32,
    from: Address,
    to: Address,
    begins: Vec<Command>,
    // Its node has lost the leadership since.
    deposed: bool,
}

impl World<'_> {
    /// Delays the Begins of a message; returns the rest, which arrives at once.
    pub(super) fn hold_up(
        &mut self,
        (node, boot): (usize, u32),
        (from, to): (Address, Address),
        message: Message,
    ) -> Message {
        match message {
            Message::Local(LocalMessage::Follow(follow)) => {
                let lost = self.late.held.iter_mut().filter(|held| held.node == node && held.from == to);
                for held in lost {
                    held.deposed = true;
                }
                Message::Local(LocalMessage::Follow(follow))
            }
            Message::Local(LocalMessage::Propose(commands)) if self.swarm.late > 0 && !self.healed => {
                let is_begin = |command: &Command| matches!(command, Command::Begin(_));
                let steps: Vec<_> = commands.iter().flat_map(Command::steps).collect();
                if !steps.iter().any(is_begin) || !permille(&mut self.rng, self.swarm.late) {
                    return Message::Local(LocalMessage::Propose(commands));
                }
                let (begins, others): (Vec<_>, Vec<_>) = steps.into_iter().partition(is_begin);
                let [begins, others] = [begins, others].map(|steps| bundled(steps, from.group));
                self.late.last += 1;
                let number = self.late.last;
                self.late.held.push(Held { number, node, boot, from, to, begins, deposed: false });
                let at = self.now + 1 + exponential(&mut self.rng, self.swarm.mean_late);
                self.at(at, Event::Late { number });
                Message::Local(LocalMessage::Propose(others))
            }
            other => other,
        }
    }

    pub(super) fn on_late(&mut self, number: u64) {
        self.let_come(|held| held.number == number && !held.deposed, 0);
    }

    /// A coordinator starts to serve: what it proposed in an earlier term of its node arrives now.
    pub(super) fn begin_again(&mut self, node: usize, group: GroupId) {
        let delay = exponential(&mut self.rng, self.swarm.network.mean_delay);
        self.let_come(|held| held.node == node && held.from.group == group, delay);
    }

    /// Ends all delays.
    pub(super) fn hurry(&mut self) {
        self.let_come(|held| !held.deposed, 0);
    }

    fn let_come(&mut self, which: impl Fn(&Held) -> bool, delay: u64) {
        let come: Vec<Held> = self.late.held.extract_if(.., |held| which(held)).collect();
        for Held { node, boot, from, to, begins, .. } in come {
            self.count(Kind::Wire, coverage::wire(Wire::Late));
            let input = Input::Message { from, message: Message::Local(LocalMessage::Propose(begins)) };
            self.at(self.now + delay, Event::Echo { node, boot, to, input: Box::new(input) });
        }
    }
}

/// How long a message from another node waits before its role gets it, in microseconds.
pub(super) fn lateness(world: &mut World<'_>, input: &Input) -> u64 {
    let Input::Message { message: Message::Txn(message), .. } = input else { return 0 };
    if world.swarm.late_moves == 0 || world.healed {
        return 0;
    }
    let (percent, units) = match message {
        // Coordinators name the former shard of an account (hazard P1).
        TxnMessage::Guests(_) => (100, 1),
        // The move has ended by then (hazard P4).
        TxnMessage::Move(MoveMessage::Offer(offer)) if offer.stream.id.is_of_accounts() => (10, 8),
        // A cancelled copy gets rows after the next one has begun (hazard P3). Accounts stay frozen while holds are due.
        TxnMessage::Move(MoveMessage::Piece(piece)) if piece.stream.id.is_of_accounts() => {
            (if piece.number == 0 || piece.seal.is_some() { 60 } else { 0 }, 1)
        }
        TxnMessage::Move(MoveMessage::End(end)) if end.id.is_of_accounts() && end.committed.is_none() => (100, 2),
        _ => return 0,
    };
    if world.rng.chance(percent) { units * world.swarm.late_moves } else { 0 }
}
