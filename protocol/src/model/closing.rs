//! The request to close a period, which the cluster stores until it has finished the closing.

use super::chart::Chart;
use super::grant::{Grant, UserName};
use super::key::{Key, Value};
use super::operation::{Condition, KeyCondition, Operation, Put};
use super::period::PeriodFence;
use super::reserved::LedgerSetting;
use super::transaction::Transaction;
use crate::ids::{AccountId, TransferId};
use crate::wire::codec::{from_slice, to_vec, wire_struct};

/// A closing that is accepted, but not finished. A ledger has at most one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClosingRequest {
    pub fence: PeriodFence,
    /// The user who has sent it; `None` without authentication.
    pub by: Option<UserName>,
    /// The value of the ledger's [`Chart`] at that moment, which the closing keeps.
    pub chart: Option<Value>,
}
wire_struct!(ClosingRequest { fence, by, chart });

fn key_is(key: Key, value: Option<Value>) -> Condition {
    Condition::Is(KeyCondition { key, value })
}

impl ClosingRequest {
    /// The key that stores a ledger's request.
    pub fn key(ledger: u32) -> Key {
        LedgerSetting::Closing.key(ledger)
    }

    /// The ledger, if this is such a key.
    pub fn ledger_of(key: &Key) -> Option<u32> {
        LedgerSetting::Closing.ledger_of(key)
    }

    /// The request that a key with this value stores.
    pub fn from_entry(key: &Key, value: &Value) -> Option<ClosingRequest> {
        let ledger = ClosingRequest::ledger_of(key)?;
        let request: ClosingRequest = from_slice(value.as_bytes()).ok()?;
        (request.fence.ledger == ledger).then_some(request)
    }

    /// The request that a transaction stores.
    pub fn of(transaction: &Transaction) -> Option<ClosingRequest> {
        let [Operation::Update(_), Operation::Put(put)] = &transaction.operations[..] else { return None };
        ClosingRequest::from_entry(&put.key, &put.value)
    }

    /// A valid chart is far smaller than a value. Anything larger becomes a value that no group accepts.
    fn to_value(&self) -> Value {
        Value::new(to_vec(self)).unwrap_or_else(|| Value::from(0))
    }

    /// Holds for every defined ledger. As the first condition, it makes a transaction's id one of that ledger.
    fn is_defined(&self) -> Condition {
        Condition::NoHolds(AccountId::of_ledger(self.fence.ledger))
    }

    /// The transaction that submits it. It is rejected with `Condition` during another closing or if the chart has
    /// changed, with `PeriodClosed` unless the date is after the last closing, with `Overflow` if the date is in the
    /// future, and with `AccountsLimit` if too many ledgers have closed periods.
    pub fn transaction(&self, id: TransferId) -> Transaction {
        let ledger = self.fence.ledger;
        let conditions = vec![
            self.is_defined(),
            key_is(ClosingRequest::key(ledger), None),
            key_is(Chart::key(ledger), self.chart.clone()),
        ];
        Transaction::new(id, conditions, LedgerSetting::Closing.operations(ledger, self.to_value()).into())
    }

    /// The transaction that replaces it by the closing, with the write of the chart and totals that it keeps.
    pub fn record(&self, id: TransferId, kept: Put) -> Transaction {
        let key = ClosingRequest::key(self.fence.ledger);
        let mut transaction = self.fence.record(id);
        transaction.conditions = vec![self.is_defined(), key_is(key.clone(), Some(self.to_value()))];
        transaction.operations.extend([Operation::Delete(key), Operation::Put(kept)]);
        transaction
    }
}

impl Transaction {
    /// Whether it records a closing although its sender is no closer, or requests one in another form or name than
    /// [`ClosingRequest::transaction`] does for its sender.
    #[inline]
    pub fn forges_closing(&self, by: &Grant) -> bool {
        self.updates().any(|update| match update.setting {
            _ if update.closed_before.is_some() => !by.is_closer(),
            Some(LedgerSetting::Closing) => !self.is_closing_request_of(by),
            _ => false,
        })
    }

    fn is_closing_request_of(&self, by: &Grant) -> bool {
        let Some(request) = ClosingRequest::of(self) else { return false };
        request.by.as_ref() == by.user() && *self == request.transaction(self.id)
    }
}
