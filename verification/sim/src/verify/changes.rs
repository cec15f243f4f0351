//! The effect of a transaction on each key: it reads the previous value, writes a new one, or both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::model::{Condition, Key, Operation, Reply, Transaction, Value};

use super::linear::Step;

/// The effect on a key.
#[derive(Default)]
struct Change {
    // The previous value, if known.
    before: Option<String>,
    left: Option<Left>,
}

/// What a transaction leaves in a key.
enum Left {
    Value(String),
    With(String),
    Something,
}

/// The effect of a transaction on each key. A key that does not exist counts as one without a value.
pub(super) fn steps(transaction: &Transaction, replies: &[Reply], keys: &BTreeSet<Key>) -> Vec<(Key, Step)> {
    let mut changes: BTreeMap<&Key, Change> = BTreeMap::new();
    for condition in &transaction.conditions {
        if let Condition::Is(is) = condition {
            changes.entry(&is.key).or_default().before = Some(held(is.value.as_ref()));
        }
    }
    for (index, operation) in transaction.operations.iter().enumerate() {
        let reply = replies.get(index);
        match (operation, reply) {
            (Operation::Get(key), Some(Reply::Value(value))) => {
                changes.entry(key).or_default().before = Some(held(value.as_ref()));
            }
            (Operation::Scan(scan), Some(Reply::Rows(rows))) => {
                let is_within = |key: &&Key| scan.covers(key) && rows.next.as_ref().is_none_or(|next| *key < next);
                for key in keys.range(&scan.from..).take_while(|key| key.part() == scan.from.part()).filter(is_within) {
                    let found = rows.rows.binary_search_by(|(other, _)| other.cmp(key));
                    changes.entry(key).or_default().before = Some(held(found.ok().map(|at| &rows.rows[at].1)));
                }
            }
            (Operation::Put(put), _) => changes.entry(&put.key).or_default().set(held(Some(&put.value))),
            (Operation::Delete(key), _) => changes.entry(key).or_default().set(String::new()),
            (Operation::Append(put), _) => changes.entry(&put.key).or_default().append(&held(Some(&put.value))),
            (Operation::Add(add), Some(Reply::Number(number))) => {
                changes.entry(&add.key).or_default().add(*number, add.delta);
            }
            (Operation::Add(add), _) => changes.entry(&add.key).or_default().left = Some(Left::Something),
            (Operation::Swap(swap), Some(Reply::Swapped(had))) => {
                let left = held(had.left.as_ref());
                let right = held(had.right.as_ref());
                *changes.entry(&swap.left).or_default() = Change::from(left.clone(), right.clone());
                *changes.entry(&swap.right).or_default() = Change::from(right, left);
            }
            (Operation::Swap(swap), _) => {
                changes.entry(&swap.left).or_default().left = Some(Left::Something);
                changes.entry(&swap.right).or_default().left = Some(Left::Something);
            }
            _ => {}
        }
    }
    changes.into_iter().filter_map(|(key, change)| Some((key.clone(), change.step()?))).collect()
}

/// One character for each byte.
fn held(value: Option<&Value>) -> String {
    value.map_or_else(String::new, |value| value.as_bytes().iter().map(|byte| char::from(*byte)).collect())
}

impl Change {
    fn from(before: String, after: String) -> Change {
        Change { before: Some(before), left: Some(Left::Value(after)) }
    }

    fn set(&mut self, value: String) {
        self.left = Some(Left::Value(value));
    }

    fn append(&mut self, end: &str) {
        self.left = Some(match self.left.take() {
            None => Left::With(end.to_owned()),
            Some(Left::Value(value)) => Left::Value(value + end),
            Some(Left::With(first)) => Left::With(first + end),
            Some(Left::Something) => Left::Something,
        });
    }

    fn add(&mut self, number: i64, delta: i64) {
        // A value of 0 may have been a missing key.
        let before = number.checked_sub(delta).filter(|before| *before != 0 && self.left.is_none());
        self.before = self.before.take().or(before.map(|before| before.to_string()));
        self.set(number.to_string());
    }

    fn step(self) -> Option<Step> {
        let text = |text: String| -> Arc<str> { text.into() };
        Some(match (self.before, self.left) {
            (None, None) => return None,
            (_, Some(Left::Something)) => Step::Something,
            (Some(before), None) => Step::Read(text(before)),
            (Some(before), Some(Left::Value(value))) => Step::Cas(text(before), text(value)),
            (Some(before), Some(Left::With(end))) => Step::Cas(text(before.clone()), text(before + &end)),
            (None, Some(Left::Value(value))) => Step::Write(text(value)),
            (None, Some(Left::With(end))) => Step::Append(text(end)),
        })
    }
}

/// The text of a step in a report.
pub(super) fn said(step: &Step) -> String {
    let short = |text: &str| match text.char_indices().nth(64) {
        Some((end, _)) => format!("\"{}..\" ({} bytes)", text[..end].escape_default(), text.chars().count()),
        None => format!("\"{}\"", text.escape_default()),
    };
    match step {
        Step::Read(value) => format!("finds {}", short(value)),
        Step::Write(value) => format!("leaves {}", short(value)),
        Step::Cas(before, after) => format!("finds {}, leaves {}", short(before), short(after)),
        Step::Append(end) => format!("appends {}", short(end)),
        Step::Add(delta) => format!("adds {delta}"),
        Step::Something => "leaves an unknown value".to_owned(),
    }
}
