//! Accounts reserved for holds (pending transfers), captures and releases, chains, and closing. They are the same for
//! every client of a run.

use std::collections::BTreeSet;

use drachma_protocol::ids::{AccountId, GroupId, ShardId, TransferId};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{
    Balance, BalanceCondition, CaptureHold, Condition, Flags, NewAccount, Operation, PlaceHold, ReleaseHold,
    Transaction, Transfer,
};
use drachma_protocol::time::Span;

use super::names::maybe_named;
use super::owners::DRAWS;
use super::{Client, batching};
use crate::draw::{between, pick};
use crate::history::History;
use crate::shape::ClusterShape;

/// The code of these accounts; no other account has it.
pub const CODE: u16 = 77;
/// The code of transfers in chains.
pub const CHAINED: u16 = 78;
/// The longest timeout of a pending transfer, in microseconds.
pub const LONGEST_TIMEOUT: u64 = 2_000_000;
/// Number of recent pending transfers that a client remembers.
const REMEMBERED: usize = 12;

#[derive(Clone, Debug)]
pub struct PendingAccounts {
    /// Per group: two accounts without limits, one whose debits must not exceed its credits, one the other way round,
    /// and one that is repeatedly closed and reopened.
    pub groups: Vec<(GroupId, [NewAccount; 5])>,
    /// Two accounts, in different groups if there are several. At most one of them may owe anything, and then exactly
    /// one unit. Only the conditions of transactions enforce this, so write skew would break it.
    pub partners: [NewAccount; 2],
}

/// A pending transfer created by this client.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnHold {
    id: TransferId,
    debit: AccountId,
    credit: AccountId,
    amount: u128,
}

impl PendingAccounts {
    pub fn of(shape: &ClusterShape) -> PendingAccounts {
        let new = |group, number, flags| NewAccount {
            id: shape.fresh_account(group, number),
            ledger: 1,
            code: CODE,
            flags,
            ..NewAccount::default()
        };
        let accounts = |group: GroupId| {
            [
                new(group, 40, Flags::NONE),
                new(group, 41, Flags::HISTORY),
                new(group, 42, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS.with(Flags::HISTORY)),
                new(group, 43, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS),
                new(group, 44, Flags::NONE),
            ]
        };
        let group = |index: usize| shape.groups[index % shape.groups.len()].0;
        PendingAccounts {
            groups: shape.groups.iter().map(|(group, _)| (*group, accounts(*group))).collect(),
            partners: [new(group(0), 45, Flags::NONE), new(group(1), 46, Flags::NONE)],
        }
    }

    pub fn accounts(&self) -> impl Iterator<Item = NewAccount> {
        self.groups.iter().flat_map(|(_, accounts)| *accounts).chain(self.partners)
    }
}

impl Client {
    /// A random operation on these accounts.
    pub(super) fn pending_operation(&mut self, now: u64, history: &mut History) {
        match self.rng.below(100) {
            0..4 => {
                let all = self.pending_accounts.accounts().collect();
                self.start_job(now, None, drachma_workload::Operation::CreateAccounts(all), history);
            }
            4..38 => {
                let hold = self.draw_hold();
                self.send_single(now, Operation::Hold(hold), history);
                // Ended at once: while it is being created, or while its timeout expires.
                if self.rng.chance(20) {
                    let own_hold = *self.recent_holds.last().expect("just remembered");
                    self.end_pending(now, own_hold, history);
                }
            }
            38..68 => {
                let own_hold = self.pick_hold();
                self.end_pending(now, own_hold, history);
            }
            68..76 => self.chain(now, history),
            76..82 => self.pay_within_bounds(now, history),
            82..90 => self.change_partner(now, history),
            _ => {
                let account = self.switched_account();
                // Opened more often than closed, or nothing would move there.
                let operation = if self.rng.chance(40) { Operation::Close(account) } else { Operation::Open(account) };
                self.pending_transaction(now, None, Vec::new(), vec![operation], history);
            }
        }
    }

    /// One partner borrows if neither owes anything, or repays if the other one owes nothing. An implementation that
    /// checks a condition without locking lets both borrow, and then neither ever repays.
    fn change_partner(&mut self, now: u64, history: &mut History) {
        let mut partners = self.pending_accounts.partners.map(|account| account.id);
        if self.rng.chance(50) {
            partners.reverse();
        }
        let [own, other] = partners;
        let (_, accounts) = pick(&mut self.rng, &self.pending_accounts.groups.clone());
        let lender = accounts[0].id;
        let drawn = Transfer { amount: 1, ..self.pending_transfer(CHAINED) };
        let is =
            |account, magnitude| BalanceCondition { account, balance: Balance { negative: magnitude > 0, magnitude } };
        let (condition, transfer) = if self.rng.chance(50) {
            (Condition::AtLeast(is(own, 0)), Transfer { debit: own, credit: lender, ..drawn })
        } else {
            (Condition::AtMost(is(own, 1)), Transfer { debit: lender, credit: own, ..drawn })
        };
        let mut conditions = vec![condition, Condition::AtLeast(is(other, 0))];
        if self.rng.chance(50) {
            conditions.reverse();
        }
        self.pending_transaction(now, None, conditions, vec![Operation::Transfer(transfer)], history);
    }

    /// A transfer with conditions on balances. These drift around zero, so some conditions hold in every order of the
    /// transactions in doubt, some in none, and some must wait.
    fn pay_within_bounds(&mut self, now: u64, history: &mut History) {
        let transfer = self.pending_transfer(CHAINED);
        let mut conditions = Vec::new();
        for _ in 0..between(&mut self.rng, 1, 2) {
            let other = self.pending_account();
            let account = pick(&mut self.rng, &[transfer.debit, transfer.credit, other]);
            let is_lower = self.rng.chance(50);
            let negative = is_lower == self.rng.chance(80);
            let balance = Balance { negative, magnitude: between(&mut self.rng, 1, 100).into() };
            let compared = BalanceCondition { account, balance };
            conditions.push(match (self.rng.chance(50), is_lower) {
                (false, true) => Condition::AtLeast(compared),
                (false, false) => Condition::AtMost(compared),
                (true, true) => Condition::AvailableAtLeast(compared),
                (true, false) => Condition::AvailableAtMost(compared),
            });
        }
        self.pending_transaction(now, None, conditions, vec![Operation::Transfer(transfer)], history);
    }

    fn pending_account(&mut self) -> AccountId {
        let (_, accounts) = pick(&mut self.rng, &self.pending_accounts.groups.clone());
        pick(&mut self.rng, &accounts).id
    }

    /// A random group's account that is repeatedly closed and reopened.
    fn switched_account(&mut self) -> AccountId {
        let (_, accounts) = pick(&mut self.rng, &self.pending_accounts.groups.clone());
        accounts[4].id
    }

    fn pending_transfer(&mut self, code: u16) -> Transfer {
        let debit = self.pending_account();
        let mut credit = self.pending_account();
        if credit == debit && self.rng.chance(90) {
            credit = self.pending_account();
        }
        Transfer {
            id: TransferId(self.rng.next_u128()),
            debit,
            credit,
            amount: u128::from(between(&mut self.rng, 1, 50)),
            ledger: 1,
            code,
            user_data_64: self.rng.below(3),
            ..Transfer::default()
        }
    }

    fn draw_hold(&mut self) -> PlaceHold {
        let transfer = self.pending_transfer(CODE);
        let timeouts = [None, None, Some(0), Some(1), Some(30_000), Some(300_000), Some(LONGEST_TIMEOUT)];
        let timeout = pick(&mut self.rng, &timeouts).map(Span);
        let Transfer { id, debit, credit, amount, .. } = transfer;
        self.recent_holds.push(OwnHold { id, debit, credit, amount });
        if self.recent_holds.len() > REMEMBERED {
            self.recent_holds.remove(0);
        }
        PlaceHold { transfer, timeout }
    }

    /// Reserves an amount of an account in a shard, if that has one, for about as long as a handover takes.
    pub(super) fn hold_in(&mut self, now: u64, shard: ShardId, history: &mut History) {
        let drawn: Vec<Transfer> = (0..DRAWS).map(|_| self.pending_transfer(CODE)).collect();
        let is_in = |transfer: &Transfer| {
            [transfer.debit, transfer.credit].iter().any(|id| self.map.shard_of(*id) == Some(shard))
        };
        if let Some(transfer) = drawn.into_iter().find(is_in) {
            let longest = pick(&mut self.rng, &[3_000, 10_000, 50_000]);
            let timeout = Some(Span(between(&mut self.rng, 1, longest)));
            self.send_single(now, Operation::Hold(PlaceHold { transfer, timeout }), history);
        }
    }

    /// A recent pending transfer, possibly ended already, or one that never existed.
    fn pick_hold(&mut self) -> OwnHold {
        let mut own_hold = match self.recent_holds.len() as u64 {
            0 => OwnHold {
                id: TransferId(self.rng.next_u128()),
                debit: self.pending_account(),
                credit: self.pending_account(),
                amount: 1,
            },
            len => self.recent_holds[self.rng.below(len) as usize],
        };
        match self.rng.below(40) {
            0 => own_hold.id = TransferId(self.rng.next_u128()),
            1 => own_hold.credit = self.pending_account(),
            _ => {}
        }
        own_hold
    }

    fn end_pending(&mut self, now: u64, own_hold: OwnHold, history: &mut History) {
        let operation = match self.rng.below(5) {
            0..3 => Operation::Capture(self.draw_capture(own_hold).into()),
            _ => Operation::Release(self.draw_release(own_hold)),
        };
        self.send_single(now, operation, history);
    }

    fn draw_capture(&mut self, own_hold: OwnHold) -> CaptureHold {
        let OwnHold { id: pending, debit, credit, amount } = own_hold;
        let amount = match self.rng.below(10) {
            0..4 => None,
            4 => Some(amount + 1),
            5 => Some(amount),
            _ => Some(u128::from(self.rng.below(amount as u64))),
        };
        let id = TransferId(self.rng.next_u128());
        // Any subset of the fields works.
        let code = id.0.is_multiple_of(2).then_some(CHAINED);
        let user_data_64 = (id.0 % 4 < 2).then_some(3);
        CaptureHold { id, pending, debit, credit, amount, code, user_data_64, ..CaptureHold::default() }
    }

    fn draw_release(&mut self, own_hold: OwnHold) -> ReleaseHold {
        let OwnHold { id: pending, debit, credit, .. } = own_hold;
        ReleaseHold { id: TransferId(self.rng.next_u128()), pending, debit, credit }
    }

    /// A single operation under its own id.
    fn send_single(&mut self, now: u64, operation: Operation, history: &mut History) {
        let id = operation.own_id().map(|named| named.id);
        self.pending_transaction(now, id, Vec::new(), vec![operation], history);
    }

    /// A chain of several transfers, possibly with other operations.
    fn chain(&mut self, now: u64, history: &mut History) {
        let mut operations = Vec::new();
        for _ in 0..between(&mut self.rng, 1, 3) {
            operations.push(Operation::Transfer(self.pending_transfer(CHAINED)));
        }
        let own_hold = self.pick_hold();
        match self.rng.below(6) {
            0 => {
                operations.push(Operation::Hold(PlaceHold { transfer: self.pending_transfer(CHAINED), timeout: None }))
            }
            1 => operations.insert(0, Operation::Capture(self.draw_capture(own_hold).into())),
            2 => operations.push(Operation::Release(self.draw_release(own_hold))),
            3 => operations.insert(0, Operation::Close(self.switched_account())),
            4 => operations.extend(self.creations(&operations)),
            _ => {}
        }
        self.pending_transaction(now, None, Vec::new(), operations, history);
    }

    /// Pays between two accounts without limits, if a condition holds.
    pub(super) fn pay_if(&mut self, now: u64, condition: Condition, history: &mut History) {
        let debit = pick(&mut self.rng, &self.pending_accounts.groups).1[0].id;
        let credit = pick(&mut self.rng, &self.pending_accounts.groups).1[1].id;
        let mut operations = vec![Operation::Transfer(Transfer { debit, credit, ..self.pending_transfer(CHAINED) })];
        if self.rng.chance(50) {
            operations.extend(self.creations(&operations));
        }
        self.pending_transaction(now, None, vec![condition], operations, history);
    }

    /// Creates the accounts that the transfers use, since they may not exist yet.
    fn creations(&self, operations: &[Operation]) -> Vec<Operation> {
        let used: BTreeSet<AccountId> = operations
            .iter()
            .flat_map(|operation| match operation {
                Operation::Transfer(transfer) => vec![transfer.debit, transfer.credit],
                _ => Vec::new(),
            })
            .collect();
        self.pending_accounts.accounts().filter(|new| used.contains(&new.id)).map(Operation::Create).collect()
    }

    fn pending_transaction(
        &mut self,
        now: u64,
        id: Option<TransferId>,
        conditions: Vec<Condition>,
        operations: Vec<Operation>,
        history: &mut History,
    ) {
        let id = id.unwrap_or_else(|| TransferId(self.rng.next_u128()));
        let transaction = maybe_named(self, Transaction::new(id, conditions, operations));
        assert_eq!(transaction.validation_error(), None, "clients draw valid operations");
        let across = self.map.participants(&transaction).is_cross_group();
        let kind = if across || self.rng.chance(5) { CommandKind::TransactionAcross } else { CommandKind::Transaction };
        let txn = transaction.txn(&self.shape.map);
        history.transact_pending(now, txn, &transaction, kind == CommandKind::TransactionAcross);
        batching::send(self, now, kind, transaction);
    }
}
