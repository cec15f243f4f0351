//! A hostile client: it reuses the ids that the engine derives, and sends extreme values in every field.
//!
//! The engine derives an id for each transfer that has none, and for each expiry of a hold. A *theft* is a request that
//! uses such an id itself, and its *victim* is the transfer that the id belongs to.
//!
//! Every reader must cope with whatever the ledger accepts: the change stream, statements, audits, backups, restores,
//! exports and recoveries. The simulator, the fuzzer `history` and a test on real processes all run this client. It
//! only uses named accounts in a ledger of its own, so it works on any cluster and beside any other workload.

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{
    AccountName, Balance, BalanceCondition, CaptureHold, Condition, Flags, HeldCondition, KEY_LIMIT, Key, Label,
    LedgerDefinition, MAX_NAME_LENGTH, Naming, NewAccount, Operation, PlaceHold, Put, Reason, ReleaseHold, SCALE_LIMIT,
    Transaction, Transfer, TxnName, Value,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{Encode, encode_array_len};

/// The ledger of all the client's accounts and transfers.
pub const LEDGER: u32 = u32::MAX;

/// An average Gregorian year, in microseconds.
const YEAR: u64 = 31_556_952_000_000;
/// The shortest timeout that no run outlasts.
pub const CENTURY: Span = Span(100 * YEAR);
/// The longest timeout that the client uses; it still ends within the calendar.
const LONGEST_TIMEOUT: Span = Span(7_800 * YEAR);
/// The timeout of the holds whose expiry ids the client steals.
const SHORT_TIMEOUT: Span = Span::from_millis(300);
/// The first microsecond of the year 10000.
const YEAR_10000: Date = Date(253_402_300_800_000_000);

/// The flags of each account, by index.
const ACCOUNT_FLAGS: [Flags; 9] = [
    Flags::NONE,
    Flags::HISTORY,
    Flags::NONE,
    Flags::HISTORY,
    Flags::CREDITS_MUST_NOT_EXCEED_DEBITS,
    Flags::NONE,
    Flags::HISTORY,
    Flags::NONE,
    Flags::DEBITS_MUST_NOT_EXCEED_CREDITS.with(Flags::HISTORY),
];
/// Only the accounts from this index on get huge amounts, so that the totals of the others never overflow.
const FIRST_HUGE_ACCOUNT: usize = 5;
/// The index of the account that is closed and reopened.
const CLOSING_ACCOUNT: usize = 2;

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Request {
    /// A payment with a new id, whose transfers have none. It must never get a conflict, even if a client takes their
    /// derived ids.
    Honest(Transaction),
    /// Any other transaction.
    Transaction(Transaction),
    Transfer(Transfer),
    Cancel(TxnId),
}

pub fn definition() -> LedgerDefinition {
    LedgerDefinition {
        name: "L".repeat(MAX_NAME_LENGTH).parse().expect("a valid name"),
        number: LEDGER,
        scale: SCALE_LIMIT,
    }
}

pub fn accounts() -> [(NewAccount, AccountName); ACCOUNT_FLAGS.len()] {
    std::array::from_fn(|index| {
        let width = if index == 0 { MAX_NAME_LENGTH } else { 1 };
        let name: AccountName = format!("{index:@<width$}").parse().expect("a valid name");
        let plain = NewAccount {
            id: name.account(LEDGER),
            ledger: LEDGER,
            flags: ACCOUNT_FLAGS[index],
            ..NewAccount::default()
        };
        let code = u16::MAX;
        let user_data_128 = u128::MAX;
        let user_data_64 = u64::MAX;
        let user_data_32 = u32::MAX;
        (
            if index % 2 == 0 {
                NewAccount { code, user_data_128, user_data_64, user_data_32, ..plain }
            } else {
                plain
            },
            name,
        )
    })
}

/// The limit that these operations of `txn` exceed, if any. Only a ledger at the test format version may commit such
/// operations. This deliberately shares no code with the ledger's own check.
pub fn excess(txn: TxnId, operations: &[Operation]) -> Option<&'static str> {
    let posts = |operation: &Operation| {
        matches!(operation, Operation::Transfer(_) | Operation::Capture(_)) && operation.own_id().is_none()
    };
    let is_derived =
        |id| operations.iter().enumerate().any(|(index, operation)| posts(operation) && txn.posting_id(index) == id);
    operations.iter().find_map(|operation| match operation {
        _ if operation.own_id().is_some_and(|own| is_derived(own.id)) => Some("two operations with one derived id"),
        Operation::Hold(hold) if hold.timeout > Some(LONGEST_TIMEOUT) => {
            Some("a hold that expires beyond the calendar")
        }
        Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. })
            if transfer.effective_at > Date::LAST =>
        {
            Some("an effective date beyond the calendar")
        }
        _ => None,
    })
}

/// Draws requests. All its choices come from one function, so a fuzzer can make them.
pub struct Hostile<'a> {
    map: &'a ShardMap,
    accounts: [(NewAccount, AccountName); ACCOUNT_FLAGS.len()],
    last_id: u128,
    below: &'a mut dyn FnMut(u64) -> u64,
}

impl<'a> Hostile<'a> {
    /// Its new ids follow `last_id`. `below` returns a number below its argument, which is at most 256.
    pub fn new(map: &'a ShardMap, last_id: u128, below: &'a mut dyn FnMut(u64) -> u64) -> Hostile<'a> {
        Hostile { map, accounts: accounts(), last_id, below }
    }

    /// A number below `bound`, for the caller's own choices.
    pub fn below(&mut self, bound: usize) -> usize {
        (self.below)(bound as u64) as usize
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == times - 1
    }

    fn id(&mut self) -> TransferId {
        self.last_id = self.last_id.wrapping_add(1);
        TransferId(self.last_id)
    }

    /// Defines the ledger, and creates the accounts. It may be repeated.
    pub fn setup(&mut self) -> Request {
        let mut transaction = Transaction::define(self.id(), definition());
        for (new, name) in &self.accounts {
            transaction.operations.push(Operation::Create(*new));
            transaction.labels.push(Label::Account { ledger: LEDGER, name: name.clone() });
        }
        Request::Transaction(transaction)
    }

    /// A few requests that belong together. They may arrive in any order.
    pub fn draw(&mut self) -> Vec<Request> {
        match self.below(13) {
            // An honest payment, and the theft of one of its ids.
            0..3 => {
                let legs = (0..=self.below(3)).map(|_| Operation::Transfer(self.transfer())).collect();
                let payment = self.transaction(legs);
                self.with_theft(payment)
            }
            // Two operations with the same id in one transaction.
            3 | 4 => {
                let victim = self.transfer();
                vec![self.colliding_ids(Operation::Transfer(victim), victim)]
            }
            // A hold with extreme values.
            5..8 => {
                let id = self.id();
                let transfer = self.extreme_transfer();
                let hold = self.hold(Transfer { id, ..transfer });
                vec![Request::Transaction(self.transaction(vec![hold]))]
            }
            // Transfers with extreme values, and a condition or a write.
            8 | 9 => {
                let legs = (0..=self.below(2)).map(|_| Operation::Transfer(self.extreme_transfer())).collect();
                let mut transaction = self.transaction(legs);
                self.decorate(&mut transaction);
                vec![Request::Transaction(transaction)]
            }
            // A single transfer or its cancellation, sometimes with an invalid id or account.
            10 => {
                let new = self.id().0;
                let transfer = self.extreme_transfer();
                let id = TransferId(self.pick(&[new, new, 0, 1, u128::MAX]));
                let known = transfer.credit.0;
                let credit = AccountId(self.pick(&[known, known, known, 0, 1 << 100, u128::MAX]));
                let single = Transfer { id, credit, ..transfer };
                vec![if self.once_in(4) { Request::Cancel(TxnId::from(&single)) } else { Request::Transfer(single) }]
            }
            // A named transaction with a forged note and no operations.
            11 => {
                let name = self.name();
                let note = self.forged_note().into();
                let naming = Naming { name, ledgers: vec![LEDGER], note, refund: None, guards: 0 };
                let mut transaction = Transaction::default().named(naming);
                // A note that refers to a missing payment only leaves a record if it asks for a rejection.
                if self.once_in(2) || transaction.forges_follow_up() {
                    transaction.conditions.push(Condition::Never(Reason::Overflow));
                }
                vec![Request::Transaction(transaction)]
            }
            _ => {
                // Opened more often than closed, and perhaps paid in the same transaction.
                let account = self.accounts[CLOSING_ACCOUNT].0.id;
                let leg = Operation::Transfer(self.transfer());
                let switch = if self.once_in(3) { Operation::Close(account) } else { Operation::Open(account) };
                vec![Request::Transaction(self.transaction(vec![switch, leg]))]
            }
        }
    }

    /// The requests that follow a committed hold: its capture or release, or a theft of the id under which it will
    /// expire. The theft needs `at`, the date of the commit.
    pub fn follow_ups(&mut self, operations: &[Operation], at: Option<Date>) -> Vec<Request> {
        let hold = operations.iter().find_map(|operation| {
            if let Operation::Hold(hold_operation) = operation { Some(*hold_operation) } else { None }
        });
        let Some(PlaceHold { transfer, timeout }) = hold else { return Vec::new() };
        let Transfer { id: pending, debit, credit, amount, .. } = transfer;
        if let Some(at) = at
            && timeout == Some(SHORT_TIMEOUT)
        {
            return vec![self.theft(Transfer { id: TxnId::from(&transfer).expiry_id(at + SHORT_TIMEOUT), ..transfer })];
        }
        let posting = CaptureHold {
            pending,
            debit,
            credit,
            amount: self.pick(&[None, None, Some(1), Some(amount), Some(amount.saturating_add(1))]),
            code: self.pick(&[None, Some(0), Some(u16::MAX)]),
            user_data_128: self.pick(&[None, Some(u128::MAX)]),
            ..CaptureHold::default()
        };
        let release = Operation::Release(ReleaseHold { id: TransferId(0), pending, debit, credit });
        match self.below(6) {
            0 => Vec::new(),
            1 => {
                let capture = self.transaction(vec![Operation::Capture(posting.into())]);
                let id = capture.txn(self.map).posting_id(0);
                let theft = self.theft(Transfer { id, ..posting.posted(&transfer) });
                self.in_any_order(Request::Honest(capture), theft)
            }
            2 => vec![self.colliding_ids(Operation::Capture(posting.into()), posting.posted(&transfer))],
            3 => {
                let id = self.id();
                let again = self.hold(Transfer { id, ..transfer });
                vec![Request::Transaction(self.transaction(vec![release, again]))]
            }
            _ => vec![Request::Transaction(self.transaction(vec![release]))],
        }
    }

    /// Two different accounts, from the one with this index on.
    fn pair(&mut self, from: usize) -> [AccountId; 2] {
        let count = ACCOUNT_FLAGS.len() - from;
        let debit = self.below(count);
        let credit = (debit + 1 + self.below(count - 1)) % count;
        [debit, credit].map(|index| self.accounts[from + index].0.id)
    }

    /// An ordinary transfer without an id.
    fn transfer(&mut self) -> Transfer {
        let [debit, credit] = self.pair(0);
        let amount = 1 + self.below(3) as u128;
        Transfer { debit, credit, amount, ledger: LEDGER, code: 1, ..Transfer::default() }
    }

    fn extreme_transfer(&mut self) -> Transfer {
        let mut transfer = self.transfer();
        if self.once_in(3) {
            [transfer.debit, transfer.credit] = self.pair(FIRST_HUGE_ACCOUNT);
            transfer.amount = self.pick(&[1 << 64, 1 << 126, (1 << 127) - 1, 1 << 127, u128::MAX - 9, u128::MAX]);
        }
        if self.once_in(2) {
            let Date(last) = Date::LAST;
            transfer.effective_at = Date(self.pick(&[1, last, last, last + 1, YEAR_10000.0, 1 << 63, u64::MAX]));
        }
        let ones = self.pick(&[0, u128::MAX]);
        let code = ones as u16;
        let user_data_64 = ones as u64;
        let user_data_32 = ones as u32;
        Transfer { code, user_data_128: ones, user_data_64, user_data_32, ..transfer }
    }

    fn hold(&mut self, transfer: Transfer) -> Operation {
        let timeouts =
            [SHORT_TIMEOUT.0, SHORT_TIMEOUT.0, 0, 1, CENTURY.0, LONGEST_TIMEOUT.0, 8_100 * YEAR, 1 << 63, u64::MAX];
        let timeout = (!self.once_in(4)).then(|| Span(self.pick(&timeouts)));
        Operation::Hold(PlaceHold { transfer, timeout })
    }

    /// A new name: short, of the maximum length, or with a home.
    fn name(&mut self) -> TxnName {
        let TransferId(id) = self.id();
        let home = 1 + self.below(ACCOUNT_FLAGS.len() - 1);
        let name = match self.below(3) {
            0 => format!("{id:x}"),
            1 => format!("{id:=<MAX_NAME_LENGTH$x}"),
            _ => format!("{id:x}@{LEDGER}:{home}"),
        };
        name.parse().expect("a valid name")
    }

    /// The note of a payment that its client sends only to record a rejection. Such a payment has no operations, so
    /// none of the engine's limits apply to the values in its note.
    fn forged_note(&mut self) -> Vec<u8> {
        let text = self.pick(&["", "\0", "\\.\r\n\"", "=1+1\u{1b}[2K\u{202e}"]).repeat(self.pick(&[1, 300]));
        let seconds = self.pick(&[None, Some(0), Some(u32::MAX)]);
        let culprit = self.pick(&[None, Some(0), Some(u32::MAX)]);
        let effect = 1 + u8::from(seconds.is_some());
        let ledger = self.pick(&[LEDGER, LEDGER, 0]);
        let mut note = Vec::new();
        let kind = self.pick(&[1u8, 1, 2, 3, 4]);
        let mut array = |count, fields: &[&dyn Encode]| {
            encode_array_len(&mut note, count);
            for field in fields {
                field.encode(&mut note);
            }
        };
        let digest = Value::new(&[0; 32][..]).expect("a short value");
        // Encoded by hand like a note of the payments crate: 11 fields, of which the fifth is a list with one step of 8
        // fields.
        array(11, &[&1u8, &digest, &kind, &(kind > 1).then(|| self.name())]);
        array(1, &[]);
        array(8, &[&effect, &ledger, &"1", &"~0", &u128::MAX, &u16::MAX, &0u32, &0u32]);
        let metadata = vec![(text.clone(), text.clone())];
        let rest: [&dyn Encode; 6] = [&seconds, &text, &metadata, &Date(u64::MAX), &true, &culprit];
        for field in &rest {
            field.encode(&mut note);
        }
        note
    }

    /// A transaction with a new id, or a new name.
    fn transaction(&mut self, operations: Vec<Operation>) -> Transaction {
        let transaction = Transaction::new(self.id(), Vec::new(), operations);
        if !self.once_in(2) {
            return transaction;
        }
        let name = self.name();
        // Nothing, a null character, no UTF-8, the beginning of a payment's note, and an array that claims 2^32 - 1
        // items.
        let note: &'static [u8] =
            self.pick(&[&[][..], &[0], &[0xff; 2_000], &[0x9b, 1], &[0xdd, 0xff, 0xff, 0xff, 0xff]]);
        let ledgers = self.pick(&[&[LEDGER][..], &[LEDGER], &[0, LEDGER, LEDGER]]).to_vec();
        transaction.named(Naming { name, ledgers, note: note.into(), refund: None, guards: 0 })
    }

    /// Adds a condition or a key.
    fn decorate(&mut self, transaction: &mut Transaction) {
        let [account, _] = self.pair(0);
        let magnitude = self.pick(&[0, u128::MAX]);
        let balance = Balance { negative: self.once_in(2), magnitude };
        let key: &'static [u8] = self.pick(&[&[0][..], b"/", &[0xff; KEY_LIMIT]]);
        let value: &'static [u8] = self.pick(&[&[][..], &[0], b"\\.\r\n\"\xff"]);
        let key = Key::new(key).expect("a valid key");
        let value = Value::new(value).expect("a short value");
        match self.below(6) {
            0 => transaction.conditions.push(Condition::AvailableAtLeast(BalanceCondition { account, balance })),
            1 => transaction.conditions.push(Condition::HeldAtMost(HeldCondition { account, amount: magnitude })),
            2 if transaction.naming.is_some() => transaction.conditions.push(Condition::Never(Reason::Overflow)),
            2 | 3 => transaction.operations.push(Operation::Delete(key)),
            _ => transaction.operations.push(Operation::Put(Put::new(key, value))),
        }
    }

    /// A transfer with the id of `victim`: either identical, or with another amount or credit account.
    fn imitation(&mut self, victim: Transfer) -> Transfer {
        let Transfer { credit, .. } = self.transfer();
        match self.below(4) {
            0 | 1 => victim,
            2 => Transfer { amount: 4, ..victim },
            _ => Transfer { credit, amount: 1, ..victim },
        }
    }

    /// A transaction with two operations: `operation`, which has no id and posts `victim`, and a second one that uses
    /// the id derived for the first.
    fn colliding_ids(&mut self, operation: Operation, victim: Transfer) -> Request {
        let duplicate = if self.once_in(5) { self.transfer() } else { self.imitation(victim) };
        let mut operations = vec![operation];
        let index = self.below(2);
        operations.insert(index, Operation::Transfer(duplicate));
        let mut transaction = self.transaction(operations);
        let duplicate = Transfer { id: transaction.txn(self.map).posting_id(1 - index), ..duplicate };
        transaction.operations[index] =
            if self.once_in(4) { self.hold(duplicate) } else { Operation::Transfer(duplicate) };
        Request::Transaction(transaction)
    }

    /// An honest payment, and a request that takes the id of one of its transfers.
    fn with_theft(&mut self, payment: Transaction) -> Vec<Request> {
        let legs: Vec<_> = payment.transfers().copied().collect();
        let index = self.below(legs.len());
        let theft = self.theft(Transfer { id: payment.txn(self.map).posting_id(index), ..legs[index] });
        self.in_any_order(Request::Honest(payment), theft)
    }

    fn in_any_order(&mut self, one: Request, other: Request) -> Vec<Request> {
        if self.once_in(2) { vec![other, one] } else { vec![one, other] }
    }

    /// Takes the id of `victim`, in any of the ways in which an id gets an outcome.
    fn theft(&mut self, victim: Transfer) -> Request {
        let thief = self.imitation(victim);
        let (id, operation) = match self.below(8) {
            0 | 1 => return Request::Transfer(thief),
            2 => return Request::Transfer(Transfer { amount: 0, ..thief }),
            3 => return Request::Cancel(TxnId::from(&victim)),
            4 | 5 => (self.id(), Operation::Transfer(thief)),
            6 => (victim.id, Operation::Transfer(Transfer { id: TransferId(0), ..thief })),
            _ => (victim.id, self.hold(thief)),
        };
        Request::Transaction(Transaction::new(id, Vec::new(), vec![operation]))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use drachma_protocol::ids::GroupId;
    use drachma_protocol::placement::layout::{HashLayout, Layout};
    use drachma_protocol::rng::Rng;

    use super::*;

    #[test]
    fn every_transaction_is_well_formed_and_every_excess_occurs() {
        let map = ShardMap::new(Layout::Hash(HashLayout { shards: 2, locality_bits: 0 }), vec![GroupId(1), GroupId(2)]);
        let mut rng = Rng::new(1);
        let mut below = |bound| rng.below(bound);
        let mut hostile = Hostile::new(&map, 1, &mut below);
        let mut requests = vec![hostile.setup()];
        let mut excesses = BTreeSet::new();
        for _ in 0..300 {
            requests.extend(hostile.draw());
        }
        while let Some(request) = requests.pop() {
            let (Request::Honest(transaction) | Request::Transaction(transaction)) = request else { continue };
            assert_eq!(transaction.validation_error(), None, "{transaction:?}");
            excesses.insert(excess(transaction.txn(&map), &transaction.operations));
            requests.extend(hostile.follow_ups(&transaction.operations, Some(Date(1))));
        }
        // The three limits, and `None`.
        assert_eq!(excesses.len(), 4, "{excesses:?}");
    }
}
