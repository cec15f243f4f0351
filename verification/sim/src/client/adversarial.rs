//! Unusual client requests. Each has a defined response, and none may change what it should not.

use bytes::Bytes;

use drachma_protocol::ids::{AccountId, GroupId, ShardId, TransferId, TxnId};
use drachma_protocol::message::client::{Call, CancelCall, ReadCall};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{BATCH_LIMIT, Flags, NewAccount, Transfer};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::to_vec;
use drachma_workload::Operation;

use super::Client;
use super::client_accounts::SpecialAccounts;
use super::exchange::RequestBody;
use super::names::name_of;
use crate::draw::{between, pick, shuffle};
use crate::history::{History, InvalidRequestRecord};

/// Ids of accounts that clients create at random; few, so that they collide.
const COLLIDING_ACCOUNTS: (u64, u64) = (100, 160);
/// Ids of accounts that only occur in requests without effect.
const UNUSED_ACCOUNTS: (u64, u64) = (8_000, 15_000);
/// How many of its latest operations a client usually repeats or looks up.
const RECENT: u64 = 60;

impl Client {
    /// Begins a random unusual operation. If it is not possible now, sends a transfer that is likely to be rejected.
    pub(super) fn adversarial(&mut self, now: u64, history: &mut History) {
        let done = match self.rng.below(11) {
            0 => self.look_up(now),
            1 => self.cancel_something(now),
            2 => self.retry_orphan(now, history),
            3 => self.send_late_rival(now, history),
            4 => self.send_concurrent_rivals(now, history),
            5 => self.create_something(now, history),
            6 | 7 => self.send_invalid(now, history),
            8 if self.rng.chance(50) => self.contend_for_account(now, history),
            _ => false,
        };
        if !done {
            let odd = self.odd_transfer();
            self.start_job(now, None, Operation::Transfers(vec![odd]), history);
        }
    }

    /// An id that the client has used or abandoned.
    fn some_id(&mut self) -> Option<TxnId> {
        if !self.orphans.is_empty() && self.rng.chance(50) {
            let index = self.rng.below(self.orphans.len() as u64) as usize;
            return self.orphans.iter().nth(index).copied();
        }
        self.sent_transfer().map(|transfer| TxnId::from(&transfer))
    }

    fn sent_transfer(&mut self) -> Option<Transfer> {
        // Records of old ids are stored differently from new ones.
        let from = if self.rng.chance(30) { 0 } else { (self.exchanges.len() as u64).saturating_sub(RECENT) };
        for _ in 0..8 {
            let number = from + self.rng.below((self.exchanges.len() as u64 - from).max(1));
            if let Some(RequestBody::Transfers { transfers, .. }) = self.exchanges.get(number as usize).map(|e| &e.body)
            {
                let transfers = transfers.clone();
                return Some(pick(&mut self.rng, &transfers));
            }
        }
        None
    }

    fn look_up(&mut self, now: u64) -> bool {
        let Some(txn) = self.some_id() else { return false };
        let Some(group) = self.map.owner_of(txn.first) else { return false };
        // Any replica can respond.
        if self.rng.chance(50) {
            self.routes.advance(group);
        }
        self.send_standalone(now, group, RequestBody::Lookup { txn, name: name_of(&self.exchanges, txn) });
        true
    }

    fn cancel_something(&mut self, now: u64) -> bool {
        let Some(txn) = self.some_id() else { return false };
        let Some(group) = self.map.owner_of(txn.first) else { return false };
        self.send_standalone(now, group, RequestBody::Cancel { txn, name: name_of(&self.exchanges, txn) });
        true
    }

    fn retry_orphan(&mut self, now: u64, history: &mut History) -> bool {
        let Some(txn) = self.some_id() else { return false };
        let Some(record) = history.transfers.get(&txn) else { return false };
        let transfer = record.transfer;
        self.start_job(now, None, Operation::Transfers(vec![transfer]), history);
        true
    }

    /// Sends different content under an id with an outcome.
    fn send_late_rival(&mut self, now: u64, history: &mut History) -> bool {
        let Some(transfer) = self.sent_transfer() else { return false };
        let is_settled = |record: &crate::history::TransferRecord| record.outcome().is_some();
        if !history.is_sole(&transfer) || !history.transfers.get(&TxnId::from(&transfer)).is_some_and(is_settled) {
            return false;
        }
        let rival = self.variation(transfer);
        self.send_rival(now, rival, history);
        true
    }

    /// Sends two contents under one id at the same time.
    fn send_concurrent_rivals(&mut self, now: u64, history: &mut History) -> bool {
        let drawn = self.draw_transfers()[0];
        let first = Transfer { id: TransferId(self.rng.next_u128()), ..drawn };
        let second = self.variation(first);
        self.send_rival(now, first, history);
        self.send_rival(now, second, history);
        true
    }

    fn send_rival(&mut self, now: u64, rival: Transfer, history: &mut History) {
        history.invoke_rival(now, rival);
        let (group, across) = self.route_of(&rival);
        let body = RequestBody::transfers(vec![rival], across);
        self.send_standalone(now, group, body);
    }

    /// A different transfer with the same id and debit account.
    fn variation(&mut self, transfer: Transfer) -> Transfer {
        match self.rng.below(5) {
            0 => Transfer { amount: transfer.amount.wrapping_add(1), ..transfer },
            1 => Transfer { user_data_64: transfer.user_data_64 + 1, ..transfer },
            2 if transfer.amount != 0 => Transfer { amount: 0, ..transfer },
            3 if transfer.credit != transfer.debit => Transfer { credit: transfer.debit, ..transfer },
            _ => {
                let other = self.transfers.account();
                let credit = if other == transfer.credit { AccountId(u128::from(u64::MAX)) } else { other };
                Transfer { credit, ..transfer }
            }
        }
    }

    /// A transfer that is usually rejected. Together they cover every reason.
    fn odd_transfer(&mut self) -> Transfer {
        let drawn = self.draw_transfers()[0];
        let transfer = Transfer { id: TransferId(self.rng.next_u128()), ..drawn };
        let specials = self.client_accounts.special.clone();
        let here = pick(&mut self.rng, &specials);
        let there = pick(&mut self.rng, &specials);
        match self.rng.below(14) {
            0 => Transfer { credit: transfer.debit, ..transfer },
            1 => Transfer { amount: 0, ..transfer },
            2 => Transfer { ledger: 2, ..transfer },
            3 => Transfer { credit: AccountId(1 << 100), ..transfer },
            4 => Transfer { debit: AccountId(1 << 100), ..transfer },
            5 => Transfer { credit: here.closed.id, ..transfer },
            6 => Transfer { debit: here.closed.id, ..transfer },
            7 => Transfer { debit: here.source.id, credit: there.debtor.id, ..transfer },
            8 => Transfer { debit: here.debtor.id, ..transfer },
            9 => Transfer { credit: here.foreign.id, ..transfer },
            10 => Transfer { debit: here.source.id, credit: there.foreign.id, ledger: 2, ..transfer },
            11 => Transfer { amount: u128::MAX, debit: here.source.id, ..transfer },
            12 if here.group != there.group || self.rng.chance(50) => {
                Transfer { amount: u128::MAX / 2, debit: here.source.id, credit: there.source.id, ..transfer }
            }
            12 => Transfer { amount: u128::MAX - 3, ..transfer },
            // The reserved account of a shard never pays.
            _ => Transfer { debit: ShardMap::reserved(ShardId(0)), ..transfer },
        }
    }

    /// Sends many concurrent transfers into and out of an account whose credits are limited, by payers without
    /// sufficient funds for all. The result of each depends on transactions in doubt on both sides, so they wait, or are
    /// blocked and retried. Transfers from a closed account are rejected by their coordinator while they wait here.
    fn contend_for_account(&mut self, now: u64, history: &mut History) -> bool {
        let specials = self.client_accounts.special.clone();
        let special = pick(&mut self.rng, &specials);
        let elsewhere: Vec<SpecialAccounts> =
            specials.into_iter().filter(|other| other.group != special.group).collect();
        if elsewhere.is_empty() {
            return false;
        }
        if self.rng.chance(25) {
            let all = self.client_accounts.special.iter().flat_map(SpecialAccounts::all).collect();
            self.start_job(now, None, Operation::CreateAccounts(all), history);
        }
        let amount = u128::from(self.rng.below(self.shape.initial_balance as u64)) + 1;
        let mut transfers = Vec::new();
        let mut rivals = Vec::new();
        for _ in 0..between(&mut self.rng, 1, 2) {
            let other = pick(&mut self.rng, &elsewhere);
            let third = elsewhere.iter().copied().find(|third| third.group != other.group).unwrap_or(other);
            let drawn = self.transfers.draw_in(other.group, false);
            let mut pay = |debit, credit| {
                transfers.push(Transfer { id: TransferId(self.rng.next_u128()), debit, credit, amount, ..drawn });
            };
            // While the third group does not respond, its transactions stay in doubt at the other two, which therefore
            // retry.
            pay(special.debtor.id, third.source.id);
            pay(special.debtor.id, third.source.id);
            pay(drawn.debit, third.source.id);
            pay(drawn.debit, special.debtor.id);
            pay(other.closed.id, special.debtor.id);
            // Its payment to a neighbour waits, too, while the same id begins with different content.
            let near = Transfer { id: TransferId(self.rng.next_u128()), amount, ..drawn };
            rivals.extend([near, Transfer { credit: third.source.id, ..near }]);
        }
        shuffle(&mut self.rng, &mut transfers);
        self.start_job(now, None, Operation::Transfers(transfers), history);
        for rival in rivals {
            self.send_rival(now, rival, history);
        }
        true
    }

    /// Creates accounts: the special ones of a group, or any whose ids others use with other rules, or invalid ids.
    fn create_something(&mut self, now: u64, history: &mut History) -> bool {
        let specials = self.client_accounts.special.clone();
        let special = pick(&mut self.rng, &specials);
        let new = |id, flags| NewAccount { id, ledger: 1, code: 1, flags, ..NewAccount::default() };
        let accounts = match self.rng.below(4) {
            0 | 1 => special.all().to_vec(),
            2 => (0..between(&mut self.rng, 1, 4))
                .map(|_| {
                    let number = between(&mut self.rng, COLLIDING_ACCOUNTS.0, COLLIDING_ACCOUNTS.1);
                    let flags = pick(&mut self.rng, &[Flags::NONE, Flags::HISTORY, Flags::CLOSED]);
                    let user_data_32 = u32::from(flags.has(Flags::HISTORY));
                    NewAccount { user_data_32, ..new(self.shape.fresh_account(special.group, number), flags) }
                })
                .collect(),
            _ => {
                let own = self.transfers.account();
                let reserved = ShardMap::reserved(ShardId(0));
                let ids = [own, AccountId(1 << 100), AccountId(u128::MAX >> 1), reserved];
                ids.map(|id| new(id, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS)).to_vec()
            }
        };
        if self.rng.chance(50) {
            // A single command, regardless of the owners.
            self.open += 1;
            self.create(now, special.group, accounts, None, history);
        } else {
            self.start_job(now, None, Operation::CreateAccounts(accounts), history);
        }
        true
    }

    fn unused_account(&mut self, group: GroupId) -> NewAccount {
        let number = between(&mut self.rng, UNUSED_ACCOUNTS.0, UNUSED_ACCOUNTS.1 - 1);
        NewAccount {
            id: self.shape.fresh_account(group, number),
            ledger: 1,
            code: 1,
            flags: Flags::NONE,
            ..NewAccount::default()
        }
    }

    /// A valid transfer with a new id, for a request that must never be executed.
    fn unused_transfer(&mut self, group: GroupId, across: bool) -> Transfer {
        let drawn = self.transfers.draw_in(group, across);
        Transfer { id: TransferId(self.rng.next_u128()), ..drawn }
    }

    pub(super) fn command(&mut self, kind: CommandKind, count: u32, body: Vec<u8>) -> Call {
        let deadline = Span(self.options.deadline);
        let epoch = self.shape.map.epoch;
        Call::Command(ClientCommand { kind, deadline, epoch, count, body: Bytes::from(body) })
    }

    fn send_invalid(&mut self, now: u64, history: &mut History) -> bool {
        let group = pick(&mut self.rng, &self.groups);
        let bad = if self.rng.chance(60) { self.malformed(group) } else { self.misrouted(group) };
        let Some((defect, call, transfers, accounts)) = bad else { return false };
        let record = history.invalid_requests.len();
        history.invalid_requests.push(InvalidRequestRecord { defect, transfers, accounts, answers: Vec::new() });
        self.send_standalone(now, group, RequestBody::Invalid { call, record });
        true
    }

    /// A request whose body does not match its envelope.
    fn malformed(&mut self, group: GroupId) -> Option<InvalidRequest> {
        let across = self.rng.chance(50);
        let kind = if across { CommandKind::TransfersAcross } else { CommandKind::Transfers };
        let transfers: Vec<Transfer> =
            (0..between(&mut self.rng, 1, 4)).map(|_| self.unused_transfer(group, across)).collect();
        let mut count = transfers.len() as u32;
        let mut body = to_vec(&transfers);
        let defect = match self.rng.below(8) {
            0 => {
                body.truncate(self.rng.below(body.len() as u64) as usize);
                "truncated"
            }
            1 => {
                body.push(0);
                "a byte too many"
            }
            2 => {
                body = (0..self.rng.below(64)).map(|_| self.rng.next_u64() as u8).collect();
                "noise"
            }
            3 => {
                count = if self.rng.chance(50) { count + 1 } else { u32::MAX };
                "count too high"
            }
            4 => {
                count = 0;
                "count too low"
            }
            5 => {
                // An array of 2^32 - 1 items.
                body = vec![0xdd, 0xff, 0xff, 0xff, 0xff];
                count = u32::MAX;
                "no room for so many"
            }
            6 => {
                // One more than the limit of a batch.
                let size = BATCH_LIMIT as u32 + 1;
                body = [&[0xdd], size.to_be_bytes().as_slice(), &vec![0xc0; BATCH_LIMIT + 1]].concat();
                count = size;
                "a batch too large"
            }
            _ => {
                let account = self.unused_account(group);
                let mut body = to_vec(&vec![account]);
                body.push(0);
                let call = self.command(CommandKind::CreateAccounts, 1, body);
                return Some(("a byte after the accounts", call, Vec::new(), vec![account]));
            }
        };
        Some((defect, self.command(kind, count, body), transfers, Vec::new()))
    }

    /// A valid request, sent to a group that does not own its data.
    fn misrouted(&mut self, group: GroupId) -> Option<InvalidRequest> {
        if self.options.shards_move {
            // A move may make it valid. So ordinary requests go astray instead, and are retried.
            self.mistake_owner();
            return None;
        }
        let others: Vec<GroupId> = self.groups.iter().copied().filter(|other| *other != group).collect();
        if others.is_empty() {
            return None;
        }
        let other = pick(&mut self.rng, &others);
        let across = self.rng.chance(50);
        let owner = if self.rng.chance(50) { other } else { group };
        let transfer = self.unused_transfer(owner, across);
        // There may be no such accounts.
        let found = self.shape.map.owner_of(transfer.debit) == Some(owner)
            && (self.shape.map.owner_of(transfer.credit) != Some(owner)) == across;
        let deadline = Span(self.options.deadline);
        let epoch = self.shape.map.epoch;
        match self.rng.below(5) {
            0 if found && owner == other => {
                let read = Call::Read(ReadCall { account: transfer.debit, deadline, epoch });
                Some(("a read elsewhere", read, Vec::new(), Vec::new()))
            }
            1 if found && owner == other => {
                let cancel = Call::Cancel(CancelCall { txn: TxnId::from(&transfer), deadline, name: None });
                Some(("a cancel elsewhere", cancel, Vec::new(), Vec::new()))
            }
            // To another group, or with the kind for the other type of transfer.
            _ if found && (owner == other || !across) => {
                let kind =
                    if owner == other && !across { CommandKind::Transfers } else { CommandKind::TransfersAcross };
                let call = self.command(kind, 1, to_vec(&vec![transfer]));
                Some(("transfers elsewhere", call, vec![transfer], Vec::new()))
            }
            _ if found => {
                let call = self.command(CommandKind::Transfers, 1, to_vec(&vec![transfer]));
                Some(("a transfer across, not told so", call, vec![transfer], Vec::new()))
            }
            _ => None,
        }
    }
}

/// A description of the fault, the request, and its contents.
type InvalidRequest = (&'static str, Call, Vec<Transfer>, Vec<NewAccount>);
