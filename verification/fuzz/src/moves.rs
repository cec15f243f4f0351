//! Generates move orders, commands and messages that often match each other.

use std::collections::BTreeSet;

use drachma_protocol::format::FORMAT;
use drachma_protocol::message::moves::{
    AccountMove, AccountOrder, AccountSkipReason, CancelReason, CopyProgress, CopyState, Destination, Handover,
    HistoryCursor, HostRefusal, MoveAction, MoveCommand, MoveEnd, MoveMessage, MoveOffer, MoveOrder, MovePiece,
    MoveSeal, ShardSummary, StreamId,
};
use drachma_protocol::message::operator::{
    AccountOrderCall, LocateAccountsCall, MoveAccountsCall, MoveCall, MovedAccountsCall, OperatorCall,
};
use drachma_protocol::message::txn::{MovedAccountsRequest, TxnMessage};
use drachma_protocol::placement::account_locations::MovedAccountList;

use drachma_protocol::ids::{AccountId, Ballot, MoveId, ShardGeneration, ShardId, Slot};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::model::{Account, PostedTransfer, Sides};
use drachma_protocol::placement::map::{MovedAccountTally, Ownership};
use drachma_protocol::time::{Date, Time};
use drachma_protocol::wire::codec::{Encode, Nothing};

use crate::input::FuzzInput;

impl FuzzInput<'_> {
    fn shard(&mut self) -> ShardId {
        ShardId(self.pick(&[0, 0, 1, 1, 2, 4096]))
    }

    fn generation(&mut self) -> ShardGeneration {
        ShardGeneration(if self.once_in(8) { self.number() } else { 1 })
    }

    fn move_id(&mut self) -> MoveId {
        let (shard, generation, order) = if self.once_in(2) {
            (ShardId::NONE, ShardGeneration(0), self.below(2).into())
        } else {
            (self.shard(), self.generation(), 0)
        };
        MoveId { shard, generation, source: self.group(), slot: Slot(self.below(4).into()), order }
    }

    /// Up to three accounts, sorted.
    pub(crate) fn few_accounts(&mut self) -> Vec<AccountId> {
        let accounts: BTreeSet<AccountId> = (0..self.below(4)).map(|_| AccountId(self.below(14).into())).collect();
        accounts.into_iter().collect()
    }

    fn refusal(&mut self) -> HostRefusal {
        HostRefusal { host: self.shard(), reason: self.pick(AccountSkipReason::ALL).0, capacity: self.below(3).into() }
    }

    fn stream(&mut self) -> StreamId {
        let ballot = if self.once_in(4) { self.ballot() } else { Ballot::default() };
        StreamId { id: self.move_id(), ballot, number: self.below(3).into(), format_version: FORMAT }
    }

    pub(crate) fn history(&mut self) -> HistoryCursor {
        HistoryCursor {
            posted: self.number(),
            outcomes: self.number(),
            balances: self.number(),
            transitions: self.number(),
        }
    }

    fn offer(&mut self) -> MoveOffer {
        MoveOffer {
            sent_at: Time(self.number()),
            stream: self.stream(),
            size: Capacity {
                accounts: self.number(),
                key_bytes: self.number(),
                key_change_bytes: self.number(),
                ..Capacity::ZERO
            },
        }
    }

    /// A piece with manifests, accounts, posted transfers and any bytes; perhaps with the seal of an empty shard.
    fn piece(&mut self) -> MovePiece {
        // Rows are built by hand, as nested (tag, content) pairs. In MessagePack, 0x9N begins an array of N elements.
        let mut rows = Vec::new();
        for _ in 0..self.below(4) {
            match self.below(6) {
                5 => {
                    let hosts: Vec<_> =
                        self.few_accounts().into_iter().map(|account| (account, self.shard())).collect();
                    (6u8, (4u8, (hosts, self.number()))).encode(&mut rows);
                }
                0 if self.once_in(2) => {
                    rows.extend([0x92, 6, 0x92, 8]); // The tags of a table's row, and of a change of a key.
                    let number = self.below(3);
                    let stamp = (self.moment(), self.below(3), self.txn());
                    if self.once_in(2) {
                        (1u8, (self.number(), self.number())).encode(&mut rows)
                    } else {
                        (2u8, (number, (stamp, self.key(), self.once_in(2).then(|| self.value())))).encode(&mut rows)
                    }
                }
                0 | 1 => {
                    let account = Account { id: AccountId(self.below(14).into()), ledger: 1, ..Account::default() };
                    (6u8, (1u8, (self.below(3), account, 1 + self.below(3)))).encode(&mut rows);
                }
                2 | 3 => {
                    let sides = self.pick(Sides::ALL).0;
                    let transaction = self.once_in(4).then(|| self.txn());
                    let posted = PostedTransfer {
                        transfer: self.transfer(),
                        sides,
                        posted_at: Date(self.number()),
                        transaction,
                    };
                    rows.extend([0x92, 2, 0x95]); // The tag of the row, and the head of its five fields.
                    posted.encode(&mut rows);
                    self.once_in(2).encode(&mut rows);
                    for number in &[self.below(3), self.below(3), self.below(3)] {
                        number.encode(&mut rows);
                    }
                }
                _ => rows.extend(self.bytes()),
            }
        }
        let fences: Vec<_> = self.once_in(4).then(|| self.fence()).into_iter().collect();
        let seal =
            self.once_in(2).then(|| MoveSeal { attempt: 1, date: Date(0), summary: ShardSummary::default(), fences });
        MovePiece {
            stream: self.stream(),
            number: self.below(3).into(),
            rows: rows.into(),
            history: self.history(),
            seal: seal.map(Box::new),
        }
    }

    fn move_end(&mut self) -> MoveEnd {
        MoveEnd { id: self.move_id(), committed: self.once_in(2).then(|| self.moment()), generation: self.generation() }
    }

    fn move_action(&mut self) -> MoveAction {
        let to = Destination { target: self.group(), bytes_per_second: self.number(), longest_pause: self.span() };
        let start = MoveAction::Start(to);
        self.pick(&[start, start, MoveAction::Pause(Nothing {}), MoveAction::Cancel(Nothing {})])
    }

    fn order(&mut self) -> MoveOrder {
        MoveOrder { action: self.move_action(), shard: self.shard(), generation: self.generation() }
    }

    fn account_order(&mut self) -> AccountOrder {
        let accounts = self
            .few_accounts()
            .into_iter()
            .map(|account| AccountMove { account, from: self.shard(), host: self.shard() })
            .collect();
        AccountOrder { number: self.below(2).into(), action: self.move_action(), accounts }
    }

    /// An operator's order, or a question about accounts that move.
    pub(crate) fn move_call(&mut self) -> OperatorCall {
        match self.below(7) {
            0 | 1 => OperatorCall::Move(MoveCall { order: self.order() }),
            2 | 3 => OperatorCall::MoveAccounts(MoveAccountsCall { order: self.account_order() }),
            4 => OperatorCall::AccountOrder(AccountOrderCall { number: self.below(2).into() }),
            5 => OperatorCall::MovedAccounts(MovedAccountsCall { from: self.shard() }),
            _ => OperatorCall::LocateAccounts(LocateAccountsCall { accounts: self.few_accounts() }),
        }
    }

    /// A command that a mover may write to the log, except for a commit, which needs a real copy.
    pub(crate) fn move_command(&mut self) -> MoveCommand {
        let handover = Handover { id: self.move_id(), number: self.below(2).into() };
        match self.below(11) {
            0 => MoveCommand::Order((0, self.order())),
            1 => MoveCommand::Drain(handover),
            2 => MoveCommand::Reopen(handover),
            3 => MoveCommand::GiveUp((handover.id, CancelReason::TargetFull)),
            4 => MoveCommand::Forget(handover.id),
            5 => MoveCommand::Expect(self.offer()),
            6 | 7 => MoveCommand::Import(self.piece()),
            8 => MoveCommand::OrderAccounts((0, self.account_order())),
            9 => MoveCommand::Skip((handover.id, self.refusal())),
            _ => MoveCommand::End(self.move_end()),
        }
    }

    /// The owner of a shard in a node's map.
    pub(crate) fn ownership(&mut self) -> Ownership {
        let moved_accounts = MovedAccountTally { count: self.below(3).into(), crossings: self.number() };
        Ownership {
            shard: self.shard(),
            generation: ShardGeneration(self.number()),
            owner: self.group(),
            moved_accounts,
        }
    }

    /// A message of another group's mover.
    pub(crate) fn move_message(&mut self) -> TxnMessage {
        TxnMessage::Move(match self.below(7) {
            0 => MoveMessage::Offer(self.offer()),
            1 => MoveMessage::Piece(self.piece()),
            2 => MoveMessage::End(self.move_end()),
            3 => MoveMessage::Ended((self.move_id(), self.group())),
            4 => {
                return TxnMessage::AskMovedAccounts(MovedAccountsRequest {
                    group: self.group(),
                    shards: vec![(self.shard(), self.generation())],
                });
            }
            5 => {
                return TxnMessage::MovedAccounts(MovedAccountList {
                    of: self.ownership(),
                    accounts: self.few_accounts().into(),
                });
            }
            _ => MoveMessage::Progress(CopyProgress {
                stream: self.stream(),
                target: self.group(),
                pieces: self.below(3).into(),
                history: self.history(),
                state: self.pick(CopyState::ALL).0,
                refusal: self.once_in(4).then(|| self.refusal()),
                offered_at: self.once_in(2).then(|| Time(self.number())),
            }),
        })
    }
}
