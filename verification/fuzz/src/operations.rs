//! Generates transactions that often conflict.

use drachma_protocol::ids::{AccountId, ShardId, TransferId, TxnId};
use drachma_protocol::model::{
    AccountName, Action, Add, Balance, BalanceCondition, CaptureHold, Condition, Freeze, HeldCondition, Key,
    KeyCondition, KeyEntry, KeyList, Label, LedgerDefinition, List, ListCursor, ListFilter, ListOf, NewAccount,
    Operation, OperationReply, PlaceHold, Put, Rejection, RejectionCause, ReleaseHold, Reply, Revision,
    RevisionCondition, Scan, ScanRows, Swap, SwappedValues, Transaction, TxnName, Update, Value,
};
use drachma_protocol::time::{Date, DateBasis, Span, Timestamp};
use drachma_protocol::wire::codec::{Nothing, to_vec};

use crate::input::FuzzInput;
use crate::values::shard_map;

/// One of a few transaction names. Some specify a home account after `@`: one that exists, one that may be created, or
/// one outside all ranges.
fn name(number: u128) -> TxnName {
    let names = ["a:1", "a:2@~1", "b:1", "b:2@~11", "c", "a:3@1:n0", "b:3@~999999"];
    names[number as usize % names.len()].parse().expect("a name")
}

impl FuzzInput<'_> {
    pub(crate) fn key(&mut self) -> Key {
        let names = ["a", "b", "c", "d", "p/1", "p/2", "p/3", "p"];
        Key::new(self.pick(&names)).expect("none is empty or long")
    }

    pub(crate) fn value(&mut self) -> Value {
        match self.below(3) {
            0 => Value::from(i64::from(self.below(9)) - 4),
            1 => Value::from(i64::MAX),
            _ => Value::new(self.bytes()).unwrap_or_default(),
        }
    }

    fn some_value(&mut self) -> Option<Value> {
        self.once_in(2).then(|| self.value())
    }

    fn put(&mut self) -> Put {
        Put::new(self.key(), self.value())
    }

    /// A put with a lifetime, mostly one that ends between the dates of an input's entries. Some are out of range.
    fn put_with_ttl(&mut self) -> Put {
        let ttl = if self.once_in(4) { self.span() } else { Span::from_millis(self.below(30).into()) };
        Put { ttl: Some(ttl), ..self.put() }
    }

    /// Often that of one of the first writes at the date of an entry.
    fn revision(&mut self) -> Revision {
        Revision(Timestamp::from(Date(self.number())).0.saturating_add(self.below(4).into()))
    }

    fn key_entry(&mut self) -> KeyEntry {
        let expires_at = self.once_in(2).then(|| Date(self.number()));
        KeyEntry { value: self.value(), revision: self.revision(), expires_at }
    }

    /// A list of the keys with a prefix, or of any range, which may be empty or reversed.
    pub(crate) fn key_list(&mut self) -> Operation {
        let limit = u32::from(self.below(4));
        if self.once_in(2) {
            let prefix = self.pick(&["", "p", "p/", "a"]);
            return Operation::Keys(KeyList::with_prefix(prefix.as_bytes(), limit).expect("the prefix is short"));
        }
        let from = self.once_in(2).then(|| self.key());
        let to = self.once_in(2).then(|| self.key());
        Operation::Keys(KeyList { from, to, limit })
    }

    /// A renewal or a release that stores no outcome.
    fn unrecorded(&mut self, id: TransferId) -> Transaction {
        let put = self.put_with_ttl();
        let condition = Condition::Revision(RevisionCondition { key: put.key.clone(), revision: self.revision() });
        let operation = if self.once_in(3) { Operation::Delete(put.key) } else { Operation::Put(put) };
        Transaction { is_unrecorded: true, ..Transaction::new(id, vec![condition], vec![operation]) }
    }

    fn condition(&mut self) -> Condition {
        let account = AccountId(u128::from(self.below(14)));
        let balance = Balance { negative: self.once_in(4), magnitude: u128::from(self.below(30)) };
        match self.below(12) {
            4 => Condition::AvailableAtLeast(BalanceCondition { account, balance }),
            5 => Condition::HeldAtMost(HeldCondition { account, amount: balance.magnitude }),
            6 => Condition::NoHolds(account),
            7 => Condition::Committed(name(account.0)),
            8 => Condition::Never(self.reason()),
            9 => Condition::Revision(RevisionCondition { key: self.key(), revision: self.revision() }),
            0 => Condition::Is(KeyCondition { key: self.key(), value: self.some_value() }),
            1 => Condition::IsNot(KeyCondition { key: self.key(), value: self.some_value() }),
            2 => Condition::AtLeast(BalanceCondition { account, balance }),
            _ => Condition::AtMost(BalanceCondition { account, balance }),
        }
    }

    /// A cursor with the form of one of the lists, and any numbers.
    fn cursor(&mut self) -> Option<ListCursor> {
        // In MessagePack, 0x94 begins an array of four elements.
        let position = [self.number(), self.number()];
        let position =
            [&[0x94][..], &to_vec(&position[0]), &to_vec(&position[1]), &to_vec(&self.once_in(2)), &[self.below(2)]]
                .concat();
        let statement =
            [&[0x94, 1 + self.below(5)][..], &position, &to_vec(&vec![self.number(); 4]), &to_vec(&self.number())];
        let forms =
            [position.clone(), statement.concat(), to_vec(&(1 + self.below(2), self.number())), to_vec(&self.number())];
        ListCursor::new(&forms[usize::from(self.below(4))]).filter(|_| self.once_in(2))
    }

    /// A list, or a read of a single row.
    pub(crate) fn history_read(&mut self) -> Operation {
        let account = AccountId(u128::from(self.below(14)));
        let id = TransferId(u128::from(self.below(14)));
        let txn = TxnId { id, first: account };
        let dated = self.pick(&[DateBasis::Posted, DateBasis::Effective]);
        let of = match self.below(15) {
            0 => return Operation::ReadHold(txn),
            1 => return Operation::Outcome(txn),
            2 => return Operation::Label(account),
            3 if id.0 < 7 => return Operation::Record(name(id.0).txn(&shard_map())),
            3 => return Operation::Record(TxnId { id, first: AccountId::name_home(ShardId(self.below(3).into())) }),
            4 => ListOf::Entries((account, dated)),
            5 => ListOf::BalanceAt((account, dated)),
            6 => ListOf::Open(account),
            7 => ListOf::Pending(account),
            8 => ListOf::PendingWith(id.0),
            9 => ListOf::Accounts((self.below(3).into(), self.once_in(2).then_some(1))),
            10 => ListOf::Ledgers(Nothing {}),
            11 => ListOf::Balances(account),
            12 => ListOf::Id(id),
            13 => ListOf::Updates(account),
            _ => ListOf::Effective(ListFilter { code: Some(1), ..ListFilter::default() }),
        };
        let [since, until] = [(); 2].map(|()| self.once_in(2).then(|| Date(self.number())));
        Operation::List(List {
            of,
            newest: self.once_in(2),
            since,
            until,
            from: self.cursor(),
            limit: self.below(5).into(),
        })
    }

    pub(crate) fn operation(&mut self) -> Operation {
        // The high bits choose among related operations.
        let choice = self.byte();
        match choice % 16 {
            2 if choice >= 128 => Operation::Put(self.put_with_ttl()),
            4 if choice >= 240 => Operation::Append(self.put_with_ttl()),
            8 if choice >= 160 => self.key_list(),
            0 | 1 => {
                let mut transfer = self.transfer();
                if self.once_in(2) {
                    transfer.id = TransferId(0);
                }
                Operation::Transfer(transfer)
            }
            2 => Operation::Put(self.put()),
            3 => Operation::Delete(self.key()),
            4 => Operation::Append(self.put()),
            5 => Operation::Add(Add { key: self.key(), delta: i64::from(self.below(9)) - 4 }),
            6 => Operation::Swap(Swap { left: self.key(), right: self.key() }),
            7 => Operation::Get(self.key()),
            8 => {
                let from = self.key();
                let to = self.once_in(2).then(|| self.key());
                Operation::Scan(Scan { from, to, limit: u32::from(self.below(4)) })
            }
            9 => Operation::Read(AccountId(u128::from(self.below(14)))),
            10 => {
                Operation::Hold(PlaceHold { transfer: self.transfer(), timeout: self.once_in(2).then(|| self.span()) })
            }
            11 => {
                let id = self.own_id();
                let ReleaseHold { pending, debit, credit, .. } = self.release();
                let amount = self.once_in(2).then(|| u128::from(self.below(9)));
                let code = self.once_in(4).then_some(7);
                let user_data_64 = self.once_in(4).then_some(1);
                Operation::Capture(Box::new(CaptureHold {
                    id,
                    pending,
                    debit,
                    credit,
                    amount,
                    code,
                    user_data_64,
                    ..CaptureHold::default()
                }))
            }
            12 => Operation::Release(self.release()),
            13 => {
                let id = AccountId(u128::from(self.below(30)));
                Operation::Create(NewAccount { id, ..self.new_account() })
            }
            14 => Operation::Update(Update {
                overdraft_limit: self.once_in(2).then(|| self.below(9).into()),
                frozen: self.once_in(2).then(|| self.pick(&[Freeze::No, Freeze::No, Freeze::Debits, Freeze::All])),
                forced: self.once_in(3),
                ..Update::of(AccountId(u128::from(self.below(14))), 1)
            }),
            _ if self.once_in(2) => Operation::Close(AccountId(u128::from(self.below(14)))),
            _ => Operation::Open(AccountId(u128::from(self.below(14)))),
        }
    }

    fn own_id(&mut self) -> TransferId {
        TransferId(u128::from(self.below(8)))
    }

    /// The release operation for a transfer drawn by [`Self::transfer`].
    fn release(&mut self) -> ReleaseHold {
        let id = self.own_id();
        let transfer = self.transfer();
        ReleaseHold { id, pending: transfer.id, debit: transfer.debit, credit: transfer.credit }
    }

    /// A transaction that may be invalid.
    pub(crate) fn raw_transaction(&mut self) -> Transaction {
        let conditions = (0..self.below(3)).map(|_| self.condition()).collect();
        let operations = (0..self.below(5)).map(|_| self.operation()).collect();
        let id = u128::from(self.below(32));
        let mut transaction = Transaction::new(TransferId(id % 8), conditions, operations);
        let number = id as u32 % 2 + 1;
        let text = format!("n{}", id % 3);
        // The same draw selects the kind: unnamed, unrecorded, a ledger definition, named and creating a named account,
        // or just named.
        match id {
            ..17 => return transaction,
            17 => return Transaction { is_unrecorded: true, ..transaction },
            18..20 => return self.unrecorded(transaction.id),
            20..22 => {
                let definition = LedgerDefinition { name: text.parse().expect("a name"), number, scale: 2 };
                return Transaction::define(transaction.id, definition);
            }
            22..26 => {
                let name: AccountName = text.parse().expect("a name");
                transaction.operations.push(Operation::Create(NewAccount::new(name.account(1), number)));
                transaction.labels.push(Label::Account { ledger: 1, name });
            }
            _ => {}
        }
        let ledgers: Vec<_> =
            transaction.operations.iter().any(Operation::lacks_ledger).then_some(number).into_iter().collect();
        transaction.named(drachma_protocol::model::Naming { ledgers, ..name(id).into() })
    }

    /// An id; or the identity of a name, with its name, another one, or none.
    pub(crate) fn id_or_name(&mut self) -> (TxnId, Option<TxnName>) {
        let txn = self.txn();
        let named = name(txn.first.0);
        match txn.id.0 {
            5 => (named.txn(&shard_map()), txn.first.0.is_multiple_of(2).then(|| name(0))),
            6 | 7 => (named.txn(&shard_map()), Some(named)),
            _ => (txn, None),
        }
    }

    pub(crate) fn rejection(&mut self) -> Rejection {
        let reason = self.reason();
        let blames = [None, Some(RejectionCause::Account(AccountId(1))), Some(RejectionCause::Condition(u32::MAX))];
        Rejection { reason, blame: blames[reason as usize % blames.len()] }
    }

    /// A transfer, or a transaction as received from the network, with its id.
    pub(crate) fn action(&mut self) -> (TxnId, Action) {
        let transaction = if self.once_in(2) { Some(self.raw_transaction()) } else { None };
        let action = match transaction.filter(|transaction| transaction.validation_error().is_none()) {
            Some(transaction) => Action::from(transaction),
            None => Action::from(self.transfer()),
        };
        let txn = if self.once_in(16) { self.txn() } else { action.txn(&shard_map()) };
        (txn, action)
    }

    pub(crate) fn reply(&mut self) -> Reply {
        match self.below(6) {
            0 => Reply::Done(Nothing {}),
            1 => Reply::Value(self.once_in(2).then(|| self.key_entry())),
            2 => Reply::Rows(ScanRows { rows: vec![(self.key(), self.key_entry())], next: None }),
            3 => Reply::Number(i64::from(self.byte())),
            4 => Reply::Length(self.number()),
            _ => Reply::Swapped(SwappedValues { left: self.some_value(), right: self.some_value() }),
        }
    }

    pub(crate) fn replies(&mut self) -> Vec<Reply> {
        (0..self.below(5)).map(|_| self.reply()).collect()
    }

    pub(crate) fn answers(&mut self) -> Vec<OperationReply> {
        (0..self.below(4))
            .map(|_| OperationReply { operation: u32::from(self.below(5)), reply: self.reply() })
            .collect()
    }
}
