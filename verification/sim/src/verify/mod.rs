//! Checks recorded histories for linearizability and strict serializability.
//!
//! [`jepsen`] reads the usual formats, [`clients`] our own. [`linear`] checks registers, keys and lists, [`totals`] the
//! totals of accounts, and `multi_key` operations on several of them at once.

mod changes;
pub mod clients;
pub mod edn;
mod formats;
pub mod jepsen;
pub mod linear;
mod multi_key;
mod search;
pub mod totals;

use std::collections::BTreeSet;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use jepsen::{Initial, Registers, SourceOperation};
use linear::{Budget, KeyEffect, Operation, RegisterState, SearchResult};

/// Search steps per key in the first round; each further round has eight times as many.
const FIRST_ROUND: u64 = 50_000;

pub type ShouldStop<'a> = &'a (dyn Fn() -> bool + Sync);

/// The result for a history.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// It has a valid explanation.
    Good,
    /// It has none. Comes with a small part that already has none, whatever the rest was.
    Bad {
        /// The subject, such as "key x" or "account 1"; empty for a single register.
        about: String,
        /// The operations of that part, in the order of their calls.
        part: Vec<SourceOperation>,
        /// The writes of the values that these have read, if other operations have written them.
        sources: Vec<SourceOperation>,
    },
    /// The time was not sufficient, or too many operations are open at the same time.
    Undecided {
        /// The keys without a result.
        keys: Vec<String>,
    },
    /// The result depends on this information, which the history does not have.
    Unclear(String),
    /// No operation has returned a value or a balance, so any order would explain the history.
    NothingRead,
}

pub struct HistorySize {
    pub operations: usize,
    pub keys: usize,
    pub accounts: usize,
}

/// A sub-history that is not linearizable.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct BadPart {
    index: usize,
    /// The time of the return that has no explanation.
    at: u64,
}

/// Operations that are checked separately.
struct SubHistory<'a> {
    about: String,
    operations: &'a [Operation],
}

impl SubHistory<'_> {
    fn has_read(&self) -> bool {
        let returned = self.operations.iter().filter(|operation| operation.returned.is_some());
        returned.flat_map(|operation| &operation.steps).any(|(_, step)| step.observes().is_some())
    }
}

/// Checks each key separately, because a history is linearizable if that of each key is (Herlihy and Wing, section
/// 3.3), and then the operations on several keys. All processors are used, and the keys take turns, so that a wrong one
/// is found while others are still being searched. Stops when `should_stop` returns true; what has no result by then is
/// undecided, never good.
pub fn check(registers: &Registers, should_stop: ShouldStop<'_>) -> Verdict {
    let has_accounts = registers.account_count > 0;
    let alone = registers.keys.iter().map(|(key, operations)| SubHistory {
        about: if key.is_empty() || has_accounts { key.clone() } else { format!("key {key}") },
        operations,
    });
    let word = if has_accounts { "accounts" } else { "keys" };
    let joint =
        registers.joint.iter().map(|(keys, operations)| SubHistory { about: format!("{word} {keys}"), operations });
    let parts: Vec<SubHistory<'_>> = alone.chain(joint).collect();
    let (initial, is_sure) = match initial(registers) {
        Ok(found) => found,
        Err(unclear) => return unless_always_bad(registers, &parts, Verdict::Unclear(unclear), should_stop),
    };
    match check_in_rounds(&parts, &initial, should_stop) {
        Ok(_) if !parts.iter().any(SubHistory::has_read) => Verdict::NothingRead,
        Ok(undecided) if undecided.is_empty() => Verdict::Good,
        Ok(undecided) => {
            Verdict::Undecided { keys: undecided.into_iter().map(|index| parts[index].about.clone()).collect() }
        }
        Err(BadPart { index, at }) => {
            let other = if is_sure { None } else { other_initial(registers, &parts[index], &initial, should_stop) };
            match other {
                Some(verdict) => unless_always_bad(registers, &parts, verdict, should_stop),
                None => counterexample(registers, &parts[index], &initial, at, should_stop),
            }
        }
    }
}

/// The verdict on a history whose initial values are in doubt, unless a part of it is wrong whatever they were.
fn unless_always_bad(
    registers: &Registers,
    parts: &[SubHistory<'_>],
    verdict: Verdict,
    should_stop: ShouldStop<'_>,
) -> Verdict {
    match check_in_rounds(parts, &RegisterState::any(), should_stop) {
        Ok(_) => verdict,
        Err(BadPart { index, at }) => counterexample(registers, &parts[index], &RegisterState::any(), at, should_stop),
    }
}

/// Shrinks a sub-history that is not linearizable to a small counterexample.
fn counterexample(
    registers: &Registers,
    part: &SubHistory<'_>,
    initial: &RegisterState,
    at: u64,
    should_stop: ShouldStop<'_>,
) -> Verdict {
    let smallest = linear::shrink(part.operations, initial, at, should_stop);
    let sources = sources(part.operations, &smallest);
    let sources_of = |names: Vec<usize>| names.into_iter().map(|name| registers.sources[name].clone()).collect();
    Verdict::Bad { about: part.about.clone(), part: sources_of(smallest), sources: sources_of(sources) }
}

/// For each value that some operations have read, the last write of it before they returned.
fn sources(operations: &[Operation], readers: &[usize]) -> Vec<usize> {
    let readers: BTreeSet<usize> = readers.iter().copied().collect();
    let mut sources = BTreeSet::new();
    for reader in operations.iter().filter(|operation| readers.contains(&operation.name)) {
        for (key, found) in reader.steps.iter().filter_map(|(key, step)| Some((key, step.observes()?))) {
            let writes = |writer: &&Operation| {
                let leaves = |(other, step): &(u32, KeyEffect)| other == key && step.may_have_written(found);
                reader.returned.is_some_and(|end| writer.call < end) && writer.steps.iter().any(leaves)
            };
            sources.extend(operations.iter().filter(writes).max_by_key(|writer| writer.call).map(|writer| writer.name));
        }
    }
    sources.difference(&readers).copied().collect()
}

/// Checks all parts in rounds of growing length. Returns the parts that stay undecided, or the first wrong one of the
/// first round that finds any. So the result does not depend on the number of threads.
fn check_in_rounds(
    parts: &[SubHistory<'_>],
    initial: &RegisterState,
    should_stop: ShouldStop<'_>,
) -> Result<Vec<usize>, BadPart> {
    let mut open: Vec<usize> = (0..parts.len()).collect();
    let mut given_up: Vec<usize> = Vec::new();
    let mut steps = FIRST_ROUND;
    while !open.is_empty() && !should_stop() {
        let results = parallel_map(&open, |index| {
            linear::check(parts[index].operations, initial, &mut Budget::new(steps, should_stop))
        });
        let bad = results.iter().filter_map(|(index, result)| match result {
            SearchResult::Bad(at) => Some(BadPart { index: *index, at: *at }),
            _ => None,
        });
        if let Some(first) = bad.min() {
            return Err(first);
        }
        open.clear();
        for (index, result) in results {
            match result {
                SearchResult::Undecided => open.push(index),
                SearchResult::TooMany => given_up.push(index),
                SearchResult::Good | SearchResult::Bad(_) => {}
            }
        }
        steps = steps.saturating_mul(8);
    }
    open.append(&mut given_up);
    open.sort_unstable();
    Ok(open)
}

/// Runs a function for each index, on all processors.
fn parallel_map<T: Send>(indexes: &[usize], each: impl Fn(usize) -> T + Sync) -> Vec<(usize, T)> {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(indexes.len());
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    let work = || {
        while let Some(index) = indexes.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = each(*index);
            results.lock().unwrap_or_else(PoisonError::into_inner).push((*index, result));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            drop(scope.spawn(work));
        }
        work();
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// The value of all keys before the first operation, and whether it is certain. It is the value returned by reads that
/// ended before any write was called.
///
/// # Errors
/// If keys began with different values: which ones.
fn initial(registers: &Registers) -> Result<(RegisterState, bool), String> {
    let (state, tried) = match &registers.initial {
        Initial::Given(state) => return Ok((state.clone(), true)),
        Initial::Usual { state, tried } => (state, tried),
    };
    let mut found: Option<(&Arc<str>, &str, usize)> = None;
    for (key, operations) in &registers.keys {
        let first_write = tried.get(key).map_or(u64::MAX, |tried| tried.first);
        let mut early = operations.iter().filter(|operation| operation.returned.is_some_and(|end| end < first_write));
        let Some((value, name)) =
            early.find_map(|operation| Some((operation.steps.first()?.1.observes()?, operation.name)))
        else {
            continue;
        };
        let (other, other_key, line) = *found.get_or_insert((value, key, registers.sources[name].call));
        if other != value {
            return Err(format!(
                "before its first write key {other_key} held `{}` (line {line}), and key {key} `{}` (line {}): if keys may \
                 begin with different values, say `--initial any`, else say which value is right",
                display_value(other),
                display_value(value),
                registers.sources[name].call
            ));
        }
    }
    Ok(found.map_or_else(|| (state.clone(), false), |(value, ..)| (RegisterState::Known(value.clone()), true)))
}

/// The verdict on operations that are wrong with the usual initial value, unless they are so with every value that an
/// early read has returned.
///
/// That includes the value of a failed write. To read it is a violation only if the key did not begin with it, and the
/// history cannot tell. No violation passes this way: the verdict is never `Good`, and with `--initial` the search is
/// exact. And once a write has replaced the initial value, a read of the failed one is `Bad` without a doubt.
fn other_initial(
    registers: &Registers,
    part: &SubHistory<'_>,
    usual: &RegisterState,
    should_stop: ShouldStop<'_>,
) -> Option<Verdict> {
    let (Initial::Usual { tried, .. }, RegisterState::Known(usual)) = (&registers.initial, usual) else { return None };
    // It may be read until a write has ended.
    let writes =
        part.operations.iter().filter(|operation| operation.steps.iter().any(|(_, step)| step.written().is_some()));
    let end = writes.filter_map(|operation| operation.returned).min().unwrap_or(u64::MAX);
    let early = part.operations.iter().filter(|operation| operation.call < end);
    let found: BTreeSet<&Arc<str>> = early.filter_map(|operation| operation.steps.first()?.1.observes()).collect();
    for value in found.into_iter().filter(|value| *value != usual) {
        match check_in_rounds(std::slice::from_ref(part), &RegisterState::Known(value.clone()), should_stop) {
            Err(_) => continue,
            Ok(undecided) if !undecided.is_empty() => {
                return Some(Verdict::Undecided { keys: vec![part.about.clone()] });
            }
            Ok(_) => {}
        }
        let key = part.about.strip_prefix("key ").unwrap_or_default();
        let has_failed = tried.get(key).is_some_and(|tried| tried.failed.contains(value));
        let warning = if has_failed { ", which is also the value of a failed write" } else { "" };
        let value = display_value(value);
        let usual = display_value(usual);
        let about = if part.about.is_empty() { "the register" } else { &part.about };
        let any = if registers.keys.len() > 1 {
            "; if keys may begin with different values, say `--initial any`"
        } else {
            ""
        };
        return Some(Verdict::Unclear(format!(
            "bad if {about} held `{usual}` before the first operation, and good if it held `{value}`{warning}: say \
             which, with `--initial {value}` or `--initial {usual}`{any}"
        )));
    }
    None
}

fn display_value(value: &str) -> String {
    match value.strip_suffix(jepsen::ELEMENT_END) {
        Some(elements) => format!("[{}]", elements.replace(jepsen::ELEMENT_END, " ")),
        None if value.is_empty() => "nil".to_owned(),
        None => value.to_owned(),
    }
}

#[cfg(test)]
mod tests;
