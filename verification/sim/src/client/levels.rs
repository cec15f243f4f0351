//! Requests with consistency levels: transfers, reads from any replica, and requests for a group's position.
//!
//! Like the client library, a client has one session at a time, with the token that the library has. It is lost
//! when the client restarts.

use drachma_protocol::ids::{AccountId, ClusterId, GroupId, NodeId, Slot, TransferId, TxnId};
use drachma_protocol::message::client::Call;
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::level::{Level, PositionDone, ReplicaReadDone, WriteCall, WriteDone, WriteResult};
use drachma_protocol::message::token::SessionToken;
use drachma_protocol::model::{Outcome, Reply, Transfer};
use drachma_protocol::wire::codec::to_vec;

use super::Client;
use super::exchange::{RequestBody, outcomes};
use super::jobs::PartResult;
use super::owners::by_key;
use crate::draw::{between, pick};
use crate::history::{History, InvalidRequestRecord, SessionRead, SessionWrite};

const MAX_REPLICA_READ_COPIES: usize = 12;

#[derive(Debug)]
pub(super) struct ReadSession {
    /// Distinguishes it from sessions before the last restarts.
    number: u64,
    token: SessionToken,
}

impl Default for ReadSession {
    fn default() -> ReadSession {
        ReadSession { number: 0, token: SessionToken::new(ClusterId(0)) }
    }
}

impl ReadSession {
    /// Ends the session.
    pub(super) fn forget(&mut self) {
        *self = ReadSession { number: self.number + 1, ..ReadSession::default() };
    }
}

#[derive(Clone, Debug)]
pub(super) struct ReplicaRead {
    pub(super) account: AccountId,
    pub(super) level: Level,
    invoked: u64,
    /// If it needs the position of its group first: the token from before that was requested.
    before: Option<SessionToken>,
}

/// An account, with the amounts by which a transfer has debited and credited it.
pub(super) type BalanceChange = (AccountId, u128, u128);

impl Client {
    /// Performs a random operation with a consistency level.
    pub(super) fn at_level(&mut self, now: u64, history: &mut History) {
        match self.rng.below(20) {
            0..7 => self.read_random_account(now, Level::Session),
            7..11 => self.read_random_account(now, Level::Any),
            11..15 => self.write_at(now, false, history),
            15..18 => self.write_at(now, true, history),
            18 => {
                let group = pick(&mut self.rng, &self.groups);
                let everywhere = self.rng.chance(50);
                self.send_standalone(now, group, RequestBody::Position { everywhere, covers: Vec::new(), then: None });
            }
            _ => self.write_across_at_any(now, history),
        }
    }

    fn read_random_account(&mut self, now: u64, level: Level) {
        // Usually an account with transfers.
        let account = self.transfers.account();
        self.read_from_replica(now, account, level);
    }

    /// Reads an account. A session that has used its shard in another group first gets the position of this one,
    /// because a lagging replica may still have the shard from an earlier generation.
    pub(super) fn read_from_replica(&mut self, now: u64, account: AccountId, level: Level) {
        let group = self.group_of(account);
        let token = &self.read_session.token;
        let has_moved = self.map.in_token(account).is_some_and(|shard| token.needs_position(shard, group));
        let before = (level == Level::Session && has_moved).then(|| token.clone());
        let read = ReplicaRead { account, level, invoked: now, before };
        match read.before {
            Some(_) => self.send_standalone(
                now,
                group,
                RequestBody::Position { everywhere: false, covers: Vec::new(), then: Some(read) },
            ),
            None => self.send_replica_read(now, group, read),
        }
    }

    fn send_replica_read(&mut self, now: u64, group: GroupId, read: ReplicaRead) {
        let after = if read.level == Level::Session { self.read_session.token.slot(group) } else { Slot(0) };
        self.send_standalone(now, group, RequestBody::ReplicaRead { read, after });
    }

    /// A random node of the group, often the current or previous leader.
    pub(super) fn any_node(&mut self, group: GroupId) -> Option<NodeId> {
        if !self.stopped && self.rng.chance(40) {
            return self.routes.target(group);
        }
        let nodes = [self.routes.nodes(group), self.known_groups.read_only(group)].concat();
        (!nodes.is_empty()).then(|| pick(&mut self.rng, &nodes))
    }

    /// Sends transfers within a group or to others. After the latter, requests the positions of those groups.
    fn write_at(&mut self, now: u64, across: bool, history: &mut History) {
        let group = pick(&mut self.rng, &self.groups);
        let across = across && self.groups.len() > 1;
        let count = between(&mut self.rng, 1, 3);
        let drawn: Vec<Transfer> = (0..count).map(|_| self.transfers.draw_in(group, across)).collect();
        // If there are no such accounts, others are drawn, which do not belong into one request.
        let owner = |account| self.shape.map.owner_of(account);
        let fits = |transfer: &Transfer| {
            owner(transfer.debit) == Some(group) && (owner(transfer.credit) != Some(group)) == across
        };
        let transfers: Vec<Transfer> = drawn.into_iter().filter(fits).collect();
        if transfers.is_empty() {
            return self.read_random_account(now, Level::Any);
        }
        let levels = [Level::Session, Level::Session, Level::All, Level::Any, Level::Linearizable];
        let level = if across { Level::Session } else { pick(&mut self.rng, &levels) };
        for transfer in &transfers {
            history.invoke(now, *transfer);
        }
        for ((group, across), indexes) in by_key(&transfers, |transfer| self.route_of(transfer)) {
            let transfers = indexes.iter().map(|index| transfers[*index]).collect();
            self.send_standalone(now, group, RequestBody::at_level(transfers, across, level));
        }
    }

    /// Requests level `any` for a write across groups, which is impossible.
    fn write_across_at_any(&mut self, now: u64, history: &mut History) {
        let group = pick(&mut self.rng, &self.groups);
        let drawn = self.transfers.draw_in(group, self.groups.len() > 1);
        let transfers = vec![Transfer { id: TransferId(self.rng.next_u128()), ..drawn }];
        let Call::Command(command) = self.command(CommandKind::TransfersAcross, 1, to_vec(&transfers)) else {
            return;
        };
        let call = Call::Write(WriteCall { level: Level::Any, command });
        let record = history.invalid_requests.len();
        let accounts = Vec::new();
        let answers = Vec::new();
        history.invalid_requests.push(InvalidRequestRecord {
            defect: "several groups at level any",
            transfers,
            accounts,
            answers,
        });
        self.send_standalone(now, group, RequestBody::Invalid { call, record });
    }

    /// Handles the response to a write with a consistency level.
    pub(super) fn on_written(
        &mut self,
        now: u64,
        correlation: u64,
        done: &WriteDone,
        history: &mut History,
    ) -> Vec<(TxnId, Outcome)> {
        let number = super::request_number(correlation);
        let exchange = &self.exchanges[number];
        let RequestBody::Transfers { transfers, .. } = &exchange.body else { return Vec::new() };
        let group = exchange.group;
        let transfers = transfers.clone();
        let is_closed = exchange.is_closed;
        match &done.result {
            WriteResult::Accepted(_) if is_closed => Vec::new(),
            WriteResult::Accepted(_) => {
                // Their results are unknown, as if they had been abandoned.
                self.orphans.extend(transfers.iter().map(TxnId::from));
                if self.stopped {
                    self.unsettled.extend(transfers.iter().map(TxnId::from));
                }
                // At the end of the run, this begins to settle the next one.
                self.close(now, number, PartResult::Unknown, history);
                Vec::new()
            }
            WriteResult::Transfers(results) => {
                history.record_first_responses((self.number, correlation), &transfers, results);
                let outcomes = outcomes(transfers.len(), results);
                if done.slot > Slot(0) {
                    self.read_session.token.observe(group, done.slot);
                }
                if !is_closed && done.slot > Slot(0) && outcomes.iter().all(Option::is_some) {
                    let committed = committed(&transfers, &outcomes, history);
                    self.learn_own(now, group, &changes(&committed), history);
                }
                self.on_outcomes(now, correlation, &transfers, outcomes, history)
            }
            WriteResult::Transaction(_) => {
                history.mismatched_responses.push(format!("transfers were answered {done:?}"));
                Vec::new()
            }
        }
    }

    /// Transfers to other groups are final: requests the position of each group, so that the session sees them.
    pub(super) fn ask_positions(
        &mut self,
        now: u64,
        transfers: &[Transfer],
        outcomes: &[Option<Outcome>],
        history: &History,
    ) {
        let changes = changes(&committed(transfers, outcomes, history));
        for (group, indexes) in by_key(&changes, |(account, ..)| self.group_of(*account)) {
            let covers = indexes.iter().map(|index| changes[*index]).collect();
            self.send_standalone(now, group, RequestBody::Position { everywhere: false, covers, then: None });
        }
    }

    pub(super) fn on_position(&mut self, now: u64, number: usize, done: &PositionDone, history: &mut History) {
        let exchange = &self.exchanges[number];
        let RequestBody::Position { covers, then, .. } = exchange.body.clone() else { return };
        let group = exchange.group;
        let is_closed = exchange.is_closed;
        self.read_session.token.observe(group, done.slot);
        if !is_closed {
            self.learn_own(now, group, &covers, history);
            if let Some(read) = then {
                self.send_replica_read(now, group, read);
            }
            self.close(now, number, PartResult::Unknown, history);
        }
    }

    /// Records that the session now sees these changes, because it has a later position of the group.
    fn learn_own(&mut self, now: u64, group: GroupId, changes: &[BalanceChange], history: &mut History) {
        for (account, debit, credit) in changes.iter().copied() {
            if let Some(shard) = self.map.in_token(account) {
                self.read_session.token.observe_shard(shard, group);
            }
            let session = (self.number, self.read_session.number);
            history.session_writes.push(SessionWrite { session, at: now, account, debit, credit });
        }
    }

    /// Handles the response to a read from a replica.
    pub(super) fn on_replica_read(&mut self, now: u64, number: usize, done: &ReplicaReadDone, history: &mut History) {
        let exchange = &self.exchanges[number];
        let (RequestBody::ReplicaRead { read, .. }, false) = (&exchange.body, exchange.is_closed) else { return };
        let ReplicaRead { account, level, invoked, before } = read.clone();
        let group = exchange.group;
        let found = match done.found.as_deref() {
            Some([found]) => match &found.reply {
                Reply::Account(found) if found.id == account => Some(*found),
                _ => None,
            },
            _ => {
                history.mismatched_responses.push(format!("one account was asked for, and {done:?} found"));
                None
            }
        };
        let may_hand_on = self.options.handed_tokens > 0 && !self.stopped && self.map.has_moved(account);
        let hands_on = may_hand_on && level == Level::Session && self.rng.chance(self.options.handed_tokens);
        if hands_on {
            // A new session that has only this read, so that it knows no position of the account's former groups.
            self.read_session.forget();
        }
        let token = &mut self.read_session.token;
        token.observe(group, done.slot);
        match (self.map.in_token(account), before) {
            (Some(shard), Some(before)) => token.confirm_shard(shard, group, &before),
            (Some(shard), None) => token.observe_shard(shard, group),
            (None, _) => {}
        }
        let session = (self.number, self.read_session.number);
        history.session_reads.push(SessionRead { session, level, account, invoked, completed: now, found });
        if hands_on {
            // It tries the birth shard, where a lagging replica may still have the account. It begins a microsecond
            // later, because a read is only checked against those that ended before it began.
            self.map.forget_account_locations();
            self.read_from_replica(now + 1, account, level);
        }
        self.close(now, number, PartResult::Unknown, history);
    }

    /// Handles a replica that has not applied enough, by trying another one.
    pub(super) fn on_lagging(&mut self, now: u64, correlation: u64, history: &mut History) {
        let number = super::request_number(correlation);
        if !self.stopped && self.exchanges[number].copies.len() >= MAX_REPLICA_READ_COPIES {
            return self.close(now, number, PartResult::Unknown, history);
        }
        self.retry_soon(now, correlation, drachma_protocol::time::Span(0), super::REFUSAL_PAUSE);
    }
}

/// The transfers that have committed and whose ids no other client uses.
fn committed(transfers: &[Transfer], outcomes: &[Option<Outcome>], history: &History) -> Vec<Transfer> {
    let pairs = transfers.iter().zip(outcomes);
    let good = pairs.filter(|(transfer, outcome)| **outcome == Some(Outcome::Committed) && history.is_sole(transfer));
    good.map(|(transfer, _)| *transfer).collect()
}

fn changes(transfers: &[Transfer]) -> Vec<BalanceChange> {
    transfers
        .iter()
        .flat_map(|transfer| [(transfer.debit, transfer.amount, 0), (transfer.credit, 0, transfer.amount)])
        .collect()
}
