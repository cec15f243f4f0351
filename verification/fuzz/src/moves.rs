//! Generates move orders, commands and messages that often match each other.

use drachma_protocol::ids::{AccountId, Ballot, MoveId, ShardId, Slot, Term};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::moves::{
    CancelReason, CopyProgress, CopyState, Destination, Handover, HistoryCursor, MoveAction, MoveCommand, MoveEnd,
    MoveMessage, MoveOrder, Offer, Piece, Seal, ShardSummary, StreamId,
};
use drachma_protocol::message::txn::TxnMessage;
use drachma_protocol::model::{Account, Posted, Sides};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Encode, Nothing};

use crate::draw::Draw;

impl Draw<'_> {
    fn shard(&mut self) -> ShardId {
        ShardId(self.pick(&[0, 0, 1, 1, 2, 4096]))
    }

    fn term(&mut self) -> Term {
        Term(if self.once_in(8) { self.number() } else { 1 })
    }

    fn move_id(&mut self) -> MoveId {
        MoveId { shard: self.shard(), term: self.term(), source: self.group(), slot: Slot(self.below(4).into()) }
    }

    fn stream(&mut self) -> StreamId {
        let ballot = if self.once_in(4) { self.ballot() } else { Ballot::default() };
        StreamId { id: self.move_id(), ballot, number: self.below(3).into() }
    }

    fn history(&mut self) -> HistoryCursor {
        HistoryCursor { posted: self.number(), outcomes: self.number(), balances: self.number() }
    }

    fn offer(&mut self) -> Offer {
        Offer { stream: self.stream(), size: Capacity { accounts: self.number(), key_bytes: self.number() } }
    }

    /// A piece with accounts, posted transfers and any bytes; perhaps with the seal of an empty shard.
    fn piece(&mut self) -> Piece {
        let mut rows = Vec::new();
        for _ in 0..self.below(4) {
            match self.below(5) {
                0 | 1 => {
                    let account = Account { id: AccountId(self.below(14).into()), ledger: 1, ..Account::default() };
                    (6u8, (1u8, (self.below(3), account, false))).encode(&mut rows);
                }
                2 | 3 => {
                    let (sides, transaction) = (self.pick(Sides::ALL).0, self.once_in(4).then(|| self.txn()));
                    let posted =
                        Posted { transfer: self.transfer(), sides, posted_at: Date(self.number()), transaction };
                    (2u8, (posted, self.below(3))).encode(&mut rows);
                }
                _ => rows.extend(self.bytes()),
            }
        }
        let seal = self.once_in(2).then(|| Seal { attempt: 1, date: Date(0), summary: ShardSummary::default() });
        Piece { stream: self.stream(), number: self.below(3).into(), rows: rows.into(), history: self.history(), seal }
    }

    fn move_end(&mut self) -> MoveEnd {
        MoveEnd { id: self.move_id(), committed: self.once_in(2).then(|| Date(self.number())) }
    }

    /// An operator's order.
    pub(crate) fn order(&mut self) -> MoveOrder {
        let to = Destination { target: self.group(), bytes_per_second: self.number(), longest_pause: self.span() };
        let start = MoveAction::Start(to);
        let action = self.pick(&[start, start, MoveAction::Pause(Nothing {}), MoveAction::Cancel(Nothing {})]);
        MoveOrder { shard: self.shard(), term: self.term(), action }
    }

    /// A command that a mover may write to the log, except for a commit, which needs a real copy.
    pub(crate) fn move_command(&mut self) -> MoveCommand {
        let handover = Handover { id: self.move_id(), number: self.below(2).into() };
        match self.below(9) {
            0 => MoveCommand::Order((0, self.order())),
            1 => MoveCommand::Drain(handover),
            2 => MoveCommand::Reopen(handover),
            3 => MoveCommand::GiveUp((handover.id, CancelReason::TargetFull)),
            4 => MoveCommand::Forget(handover.id),
            5 => MoveCommand::Expect(self.offer()),
            6 | 7 => MoveCommand::Import(self.piece()),
            _ => MoveCommand::End(self.move_end()),
        }
    }

    /// The owner of a shard in a node's map.
    pub(crate) fn ownership(&mut self) -> Ownership {
        Ownership { shard: self.shard(), term: Term(self.number()), owner: self.group() }
    }

    /// A message of another group's mover.
    pub(crate) fn move_message(&mut self) -> TxnMessage {
        TxnMessage::Move(match self.below(5) {
            0 => MoveMessage::Offer(self.offer()),
            1 => MoveMessage::Piece(self.piece()),
            2 => MoveMessage::End(self.move_end()),
            3 => MoveMessage::Ended((self.move_id(), self.group())),
            _ => MoveMessage::Progress(CopyProgress {
                stream: self.stream(),
                target: self.group(),
                pieces: self.below(3).into(),
                history: self.history(),
                state: self.pick(CopyState::ALL).0,
            }),
        })
    }
}
