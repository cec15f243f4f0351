//! Evaluates a transaction's conditions and operations on keys of this group.

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{
    Action, Condition, KEY_LIMIT, Key, KeyEntry, LedgerSetting, Operation, OperationReply, Put, REPLIES_LIMIT, Reason,
    Rejection, RejectionCause, Reply, Revision, Subject, Swap, SwappedValues, Transaction, VALUE_LIMIT, Value,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{Nothing, wire_struct};

use super::accounts::AccountLookup;
use super::keys;
use super::scope::ShardScope;
use crate::collections::small_map::SmallMap;
use crate::users::UserNumber;

/// The new value of a key, before the commit gives it a revision and dates its lifetime.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NewValue {
    pub(crate) value: Value,
    /// The lifetime that a put gives it.
    pub(crate) ttl: Option<Span>,
    /// Without a put: the expiry that it keeps.
    pub(crate) expires_at: Option<Date>,
}
wire_struct!(NewValue { value; ttl, expires_at });

impl NewValue {
    /// Its entry after a commit with this revision, at this date.
    pub(crate) fn into_entry(self, revision: Revision, today: Date) -> KeyEntry {
        let expires_at = self.ttl.map(|ttl| (today + ttl).min(Date::LAST)).or(self.expires_at);
        KeyEntry { value: self.value, revision, expires_at }
    }
}

impl From<&Put> for NewValue {
    fn from(put: &Put) -> NewValue {
        NewValue { value: put.value.clone(), ttl: put.ttl, expires_at: None }
    }
}

/// A value for a key that keeps its expiry.
pub(crate) fn keeping_expiry(scope: ShardScope<'_>, key: &Key, value: Value) -> NewValue {
    NewValue { value, ttl: None, expires_at: scope.entry(key).and_then(|entry| entry.expires_at) }
}

/// The new values of keys; `None` for a deletion.
pub(crate) type KeyWrites = SmallMap<Key, Option<NewValue>>;

/// The result of evaluating a transaction on the keys of this group.
#[derive(Default)]
pub(crate) struct Evaluation {
    /// Replies to the operations on local data, except for those that only return `Done`.
    pub(crate) replies: Vec<OperationReply>,
    /// Does not include swaps, which may write values of other groups.
    pub(crate) writes: KeyWrites,
    /// The size of the replies, and of the stored values that appends copy.
    pub(crate) bytes: usize,
}

/// Computes the replies and writes of a prepared transaction, whose locks and floors keep its conditions true.
pub(crate) fn evaluate_prepared(scope: ShardScope<'_>, transaction: &Transaction) -> Evaluation {
    let is_unprotected = planted!(Bug::FloorsNotKept => true, Bug::ConditionIgnoresDoubt => true, else false);
    debug_assert!(
        is_unprotected || failing_condition(scope, transaction).is_none(),
        "what a prepared transaction depends on is locked or bounded"
    );
    let mut evaluation = Evaluation::default();
    evaluate_operations(scope, transaction, &mut evaluation)
        .expect("a prepared transaction can be applied, because its locks are held");
    evaluation
}

fn failing_condition(scope: ShardScope<'_>, transaction: &Transaction) -> Option<usize> {
    transaction.conditions.iter().position(|condition| !condition_holds(scope, condition))
}

fn evaluate_operations(
    scope: ShardScope<'_>,
    transaction: &Transaction,
    evaluation: &mut Evaluation,
) -> Result<(), Rejection> {
    for (index, operation) in transaction.operations.iter().enumerate() {
        let blamed = |reason| Rejection::new(reason).or(RejectionCause::Operation(index as u32));
        let Some(reply) = evaluate_operation(scope, operation, evaluation).map_err(blamed)? else { continue };
        evaluation.bytes += reply.bytes();
        if evaluation.bytes > REPLIES_LIMIT {
            return Err(Reason::TooLarge.into());
        }
        evaluation.replies.push(OperationReply { operation: index as u32, reply });
    }
    Ok(())
}

/// Evaluates a transaction whose locks are free: checks its conditions, and computes its replies and writes.
/// After an error, `evaluation` still has the work done so far, so that it can be charged.
pub(crate) fn evaluate_new(
    scope: ShardScope<'_>,
    transaction: &Transaction,
    evaluation: &mut Evaluation,
) -> Result<(), Rejection> {
    if let Some(index) = failing_condition(scope, transaction) {
        return Err(Rejection::new(Reason::Condition).or(RejectionCause::Condition(index as u32)));
    }
    evaluate_operations(scope, transaction, evaluation)
}

/// The memory that an evaluated transaction adds to the keys in a scope.
pub(crate) fn key_growth(scope: ShardScope<'_>, transaction: &Transaction, evaluation: &Evaluation) -> usize {
    let bytes = |key: &Key, value: Option<&Value>| value.map_or(0, |value| keys::cost(key, value));
    let mut before = 0;
    let mut after = 0;
    for (key, new) in evaluation.writes.iter() {
        before += bytes(key, scope.value(key));
        after += bytes(key, new.as_ref().map(|new| &new.value));
    }
    for operation in &transaction.operations {
        let Operation::Swap(Swap { left, right }) = operation else { continue };
        for (key, other) in [(left, right), (right, left)].into_iter().filter(|(key, _)| scope.owns(key)) {
            before += bytes(key, scope.value(key));
            // The value comes from another group and is unknown, so assume the maximum size.
            let elsewhere = keys::KEY_OVERHEAD + key.as_bytes().len() + VALUE_LIMIT;
            after += if scope.owns(other) { bytes(key, scope.value(other)) } else { elsewhere };
        }
    }
    after.saturating_sub(before)
}

/// Whether a condition holds. One on another group's data passes here, because that group checks it.
fn condition_holds(scope: ShardScope<'_>, condition: &Condition) -> bool {
    match condition {
        Condition::Is(is) => !scope.owns(&is.key) || scope.value(&is.key) == is.value.as_ref(),
        Condition::IsNot(is) => !scope.owns(&is.key) || scope.value(&is.key) != is.value.as_ref(),
        Condition::Revision(required) => {
            let has_revision =
                |entry: &KeyEntry| planted!(Bug::RevisionUnchecked => true, else entry.revision == required.revision);
            !scope.owns(&required.key) || scope.entry(&required.key).is_some_and(has_revision)
        }
        _ => match condition.subject().and_then(Subject::account).map(|account| scope.lookup(account)) {
            Some(AccountLookup::Local(place)) => condition.holds_for(&scope.account(place)),
            _ => true,
        },
    }
}

/// Evaluates one operation. Returns its reply, unless that is `Done` or from another group.
fn evaluate_operation(
    scope: ShardScope<'_>,
    operation: &Operation,
    Evaluation { writes, bytes, .. }: &mut Evaluation,
) -> Result<Option<Reply>, Reason> {
    let stored = |key: &Key| {
        scope.entry(key).map(|entry| NewValue { value: entry.value.clone(), ttl: None, expires_at: entry.expires_at })
    };
    let reply = match operation {
        Operation::Put(put) if scope.owns(&put.key) => {
            // Another zone would move the bounds of every past day and month.
            let is_zone = LedgerSetting::TimeZone.ledger_of(&put.key).is_some();
            if is_zone && scope.value(&put.key).is_some_and(|zone| *zone != put.value) {
                return Err(Reason::ExistsDifferent);
            }
            let new = planted!(
                Bug::RenewalKeepsExpiry => match scope.entry(&put.key).and_then(|old| old.expires_at) {
                    Some(_) => keeping_expiry(scope, &put.key, put.value.clone()),
                    None => put.into(),
                },
                else put.into()
            );
            writes.insert(put.key.clone(), Some(new));
            return Ok(None);
        }
        Operation::Delete(key) if scope.owns(key) => {
            writes.insert(key.clone(), None);
            return Ok(None);
        }
        Operation::Append(put) if scope.owns(&put.key) => {
            // Take the value out, so that only the first append to a key copies it.
            let before = writes
                .remove(&put.key)
                .unwrap_or_else(|| stored(&put.key).inspect(|stored| *bytes += stored.value.as_bytes().len()));
            let before = before.unwrap_or_default();
            let value = before.value.extended(&put.value).ok_or(Reason::TooLarge)?;
            let length = value.as_bytes().len() as u64;
            writes.insert(put.key.clone(), Some(NewValue { value, ..before }));
            Reply::Length(length)
        }
        Operation::Add(add) if scope.owns(&add.key) => {
            let before = writes.get(&add.key).cloned().unwrap_or_else(|| stored(&add.key));
            let number = before.as_ref().map_or(Some(0), |before| before.value.number()).ok_or(Reason::NotANumber)?;
            let number = number.checked_add(add.delta).ok_or(Reason::Overflow)?;
            writes.insert(add.key.clone(), Some(NewValue { value: number.into(), ..before.unwrap_or_default() }));
            Reply::Number(number)
        }
        Operation::Swap(Swap { left, right }) => {
            let side = |key: &Key| if scope.owns(key) { scope.value(key).cloned() } else { None };
            if !scope.owns(left) && !scope.owns(right) {
                return Ok(None);
            }
            Reply::Swapped(SwappedValues { left: side(left), right: side(right) })
        }
        Operation::Get(key) if scope.owns(key) => Reply::Value(scope.entry(key).cloned()),
        Operation::Scan(scan) if scope.owns(&scan.from) => Reply::Rows(keys::scan(scope.shards, scan)),
        Operation::Read(account) => match scope.lookup(*account) {
            AccountLookup::Local(place) => Reply::Account(scope.account(place)),
            _ => return Ok(None),
        },
        _ => return Ok(None),
    };
    Ok(Some(reply))
}

/// The replies in a vote. They are computed from locked data, so they are always the same.
pub(crate) fn vote_replies(scope: ShardScope<'_>, action: &Action) -> Vec<OperationReply> {
    let has_replies = |transaction: &&Transaction| transaction.operations.iter().any(Operation::has_reply);
    let Some(transaction) = action.transaction().filter(has_replies) else { return Vec::new() };
    evaluate_prepared(scope, transaction).replies
}

/// Whether `values` contain all values that swaps with keys of other groups write here.
pub(crate) fn has_values_for(scope: ShardScope<'_>, action: &Action, values: &[OperationReply]) -> bool {
    let Some(transaction) = action.transaction() else { return true };
    let mut operations = transaction.operations.iter().enumerate();
    operations.all(|(index, operation)| match operation {
        Operation::Swap(Swap { left, right }) if scope.owns(left) || scope.owns(right) => {
            swapped(values, index).is_some()
        }
        _ => true,
    })
}

/// The operations of a transaction that have their own ids, if this group owns those ids.
pub(crate) fn nested_operations<'a>(
    scope: ShardScope<'_>,
    txn: TxnId,
    transaction: &'a Transaction,
) -> Vec<(TxnId, &'a Operation)> {
    let is_here = |named: &TxnId| *named != txn && scope.lookup(named.first).is_own();
    transaction
        .operations
        .iter()
        .filter_map(|operation| Some((operation.own_id().filter(is_here)?, operation)))
        .collect()
}

/// The ids that the action of a transaction registers here in addition to the transaction's.
pub(crate) fn nested_ids(scope: ShardScope<'_>, txn: TxnId, action: &Action) -> impl Iterator<Item = TxnId> {
    let operations = action.transaction().map(|transaction| nested_operations(scope, txn, transaction));
    operations.unwrap_or_default().into_iter().map(|(named, _)| named)
}

/// The memory that moves to a user's share because its transaction overwrites the keys of other users.
pub(crate) fn bytes_taken_over(
    scope: ShardScope<'_>,
    transaction: &Transaction,
    evaluation: &Evaluation,
    by: UserNumber,
) -> usize {
    let cost_to_others = |key: &Key| keys::cost_to_others(scope.shards, key, by);
    let mut taken = 0;
    for (key, new) in evaluation.writes.iter() {
        taken += new.as_ref().map_or(0, |new| keys::cost(key, &new.value).min(cost_to_others(key)));
    }
    for operation in &transaction.operations {
        if let Operation::Swap(Swap { left, right }) = operation {
            taken += cost_to_others(left) + cost_to_others(right);
        }
    }
    taken
}

/// An upper limit for [`key_growth`] that reads no stored key.
pub(crate) fn max_key_growth(transaction: &Transaction, evaluation: &Evaluation) -> usize {
    let swaps = transaction.operations.iter().filter(|operation| matches!(operation, Operation::Swap(_))).count();
    let written = evaluation.writes.iter().filter_map(|(key, new)| Some(keys::cost(key, &new.as_ref()?.value)));
    written.sum::<usize>() + swaps * (keys::KEY_OVERHEAD + KEY_LIMIT + VALUE_LIMIT)
}

/// The previous values of a swap's keys.
pub(crate) fn swapped(values: &[OperationReply], index: usize) -> Option<&SwappedValues> {
    values.iter().find_map(|value| match &value.reply {
        Reply::Swapped(swapped) if value.operation as usize == index => Some(swapped),
        _ => None,
    })
}

/// Combines the replies of all groups into the replies to all operations.
pub fn merge_replies(transaction: &Transaction, answers: Vec<OperationReply>) -> Vec<Reply> {
    let mut replies = vec![Reply::Done(Nothing {}); transaction.operations.len()];
    for answered in answers {
        if let Some(reply) = replies.get_mut(answered.operation as usize) {
            *reply = answered.reply;
        }
    }
    replies
}

/// Extracts the previous values of the swaps' keys from a transaction's replies.
pub fn swap_replies(replies: &[Reply]) -> Vec<OperationReply> {
    let swaps = replies.iter().enumerate().filter(|(_, reply)| matches!(reply, Reply::Swapped(_)));
    swaps.map(|(index, reply)| OperationReply { operation: index as u32, reply: reply.clone() }).collect()
}
