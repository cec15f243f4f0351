//! The effect of a transaction on each key: it reads the previous value, writes a new one, or both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::model::{Condition, Key, KeyEntry, Operation, Reply, Transaction, Value};

use super::linear::KeyEffect;

/// The effect on a key.
#[derive(Default)]
struct Change {
    // The previous value, if known.
    before: Option<String>,
    after: Option<NewValue>,
}

/// What a transaction leaves in a key.
enum NewValue {
    Value(String),
    Appended(String),
    Unknown,
}

/// The effect of a transaction on each key. A key that does not exist counts as one without a value.
pub(super) fn steps(transaction: &Transaction, replies: &[Reply], keys: &BTreeSet<Key>) -> Vec<(Key, KeyEffect)> {
    let mut changes: BTreeMap<&Key, Change> = BTreeMap::new();
    for condition in &transaction.conditions {
        if let Condition::Is(is) = condition {
            changes.entry(&is.key).or_default().before = Some(value_text(is.value.as_ref()));
        }
    }
    for (index, operation) in transaction.operations.iter().enumerate() {
        let reply = replies.get(index);
        match (operation, reply) {
            (Operation::Get(key), Some(Reply::Value(entry))) => {
                changes.entry(key).or_default().before = Some(entry_text(entry.as_ref()));
            }
            (Operation::Scan(scan), Some(Reply::Rows(rows))) => {
                // A scan also observes the keys that it does not return: they have no value.
                let is_within = |key: &&Key| scan.covers(key) && rows.next.as_ref().is_none_or(|next| *key < next);
                for key in keys.range(&scan.from..).take_while(|key| key.part() == scan.from.part()).filter(is_within) {
                    let found = rows.rows.binary_search_by(|(other, _)| other.cmp(key));
                    changes.entry(key).or_default().before = Some(entry_text(found.ok().map(|at| &rows.rows[at].1)));
                }
            }
            (Operation::Put(put), _) => changes.entry(&put.key).or_default().set(value_text(Some(&put.value))),
            (Operation::Delete(key), _) => changes.entry(key).or_default().set(String::new()),
            (Operation::Append(put), _) => changes.entry(&put.key).or_default().append(&value_text(Some(&put.value))),
            (Operation::Add(add), Some(Reply::Number(number))) => {
                changes.entry(&add.key).or_default().add(*number, add.delta);
            }
            (Operation::Add(add), _) => changes.entry(&add.key).or_default().after = Some(NewValue::Unknown),
            (Operation::Swap(swap), Some(Reply::Swapped(had))) => {
                let left = value_text(had.left.as_ref());
                let right = value_text(had.right.as_ref());
                *changes.entry(&swap.left).or_default() = Change::from(left.clone(), right.clone());
                *changes.entry(&swap.right).or_default() = Change::from(right, left);
            }
            (Operation::Swap(swap), _) => {
                changes.entry(&swap.left).or_default().after = Some(NewValue::Unknown);
                changes.entry(&swap.right).or_default().after = Some(NewValue::Unknown);
            }
            _ => {}
        }
    }
    changes.into_iter().filter_map(|(key, change)| Some((key.clone(), change.step()?))).collect()
}

/// One character for each byte.
fn value_text(value: Option<&Value>) -> String {
    value.map_or_else(String::new, |value| value.as_bytes().iter().map(|byte| char::from(*byte)).collect())
}

fn entry_text(entry: Option<&KeyEntry>) -> String {
    value_text(entry.map(|entry| &entry.value))
}

impl Change {
    fn from(before: String, after: String) -> Change {
        Change { before: Some(before), after: Some(NewValue::Value(after)) }
    }

    fn set(&mut self, value: String) {
        self.after = Some(NewValue::Value(value));
    }

    fn append(&mut self, end: &str) {
        self.after = Some(match self.after.take() {
            None => NewValue::Appended(end.to_owned()),
            Some(NewValue::Value(value)) => NewValue::Value(value + end),
            Some(NewValue::Appended(first)) => NewValue::Appended(first + end),
            Some(NewValue::Unknown) => NewValue::Unknown,
        });
    }

    fn add(&mut self, number: i64, delta: i64) {
        // A value of 0 may have been a missing key.
        let before = number.checked_sub(delta).filter(|before| *before != 0 && self.after.is_none());
        self.before = self.before.take().or(before.map(|before| before.to_string()));
        self.set(number.to_string());
    }

    fn step(self) -> Option<KeyEffect> {
        let text = |text: String| -> Arc<str> { text.into() };
        Some(match (self.before, self.after) {
            (None, None) => return None,
            (_, Some(NewValue::Unknown)) => KeyEffect::UnknownWrite,
            (Some(before), None) => KeyEffect::Read(text(before)),
            (Some(before), Some(NewValue::Value(value))) => KeyEffect::Cas(text(before), text(value)),
            (Some(before), Some(NewValue::Appended(end))) => KeyEffect::Cas(text(before.clone()), text(before + &end)),
            (None, Some(NewValue::Value(value))) => KeyEffect::Write(text(value)),
            (None, Some(NewValue::Appended(end))) => KeyEffect::Append(text(end)),
        })
    }
}

/// The text of a step in a report.
pub(super) fn describe_step(step: &KeyEffect) -> String {
    let short = |text: &str| match text.char_indices().nth(64) {
        Some((end, _)) => format!("\"{}..\" ({} bytes)", text[..end].escape_default(), text.chars().count()),
        None => format!("\"{}\"", text.escape_default()),
    };
    match step {
        KeyEffect::Read(value) => format!("finds {}", short(value)),
        KeyEffect::Write(value) => format!("leaves {}", short(value)),
        KeyEffect::Cas(before, after) => format!("finds {}, leaves {}", short(before), short(after)),
        KeyEffect::Append(end) => format!("appends {}", short(end)),
        KeyEffect::Add(delta) => format!("adds {delta}"),
        KeyEffect::UnknownWrite => "leaves an unknown value".to_owned(),
    }
}
