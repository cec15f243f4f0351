//! Searches for an order of the operations that explains the result of each.
//!
//! A node of the search consists of the next return, the values of the keys, and the set of open operations that have
//! taken effect. From there any open operation may take effect next, beginning with the one that returns (*just in
//! time*: Lowe, *Testing for linearizability*, 2017). Visited nodes are cached, so that none is expanded twice (Wing
//! and Gong, 1993, with Lowe's cache). If all returns have been passed, there is a valid order; if no node is left,
//! there is none.
//!
//! What keeps the number of nodes small:
//!
//! - A read that matches the current value takes effect at once: it changes nothing, and later it might not match.
//! - The value of a key must lead to its next reads: it must be a prefix of what they returned, or an operation still
//!   to come must write such a prefix. So orders that no read confirms are abandoned early.
//! - Values that no operation will read are forgotten, and all values that none has read count as equal, so nodes that
//!   differ only in them are one.
//! - A write that no read has seen takes effect immediately before another one that overwrites it.
//! - An operation of unknown outcome stays open until the end. If two nodes differ only in which of those have taken
//!   effect, the one with fewer can reach everything that the other can.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::linear::{Budget, KeyEffect, Operation, RegisterState, SearchResult};

/// Maximum number of operations open at the same time, including those of unknown outcome.
pub(super) const MAX_OPEN: usize = 128;
/// Maximum number of cached nodes, some hundred bytes each.
const MAX_NODES: usize = 5_000_000;
/// A value must lead to the results of this many next reads.
const NEXT_READS: usize = 8;

/// The total effect of an operation on a key.
#[derive(Clone, Debug, Default)]
struct KeyAccess {
    /// It depends on the previous value.
    reads: bool,
    /// The previous value that it requires.
    finds: Option<Arc<str>>,
    change: Change,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
enum Change {
    #[default]
    Nothing,
    Appends(Arc<str>),
    Writes(Arc<str>),
    Adds(i64),
    Anything,
}

struct SearchOperation<'a> {
    operation: &'a Operation,
    uses: BTreeMap<u32, KeyAccess>,
    only_reads: bool,
    /// The only key that it writes, if it reads nothing and no operation has read any part of what it wrote.
    hidden: Option<u32>,
    /// The return of an operation that has read something which only this one appends.
    found_by: Option<usize>,
    /// Its bit while it is open.
    bit: u128,
    /// The index of its return.
    return_index: Option<usize>,
    /// The number of its first step.
    first_step: u32,
}

struct Return {
    operation: usize,
    at: u64,
    /// The operations open at that time, the last to return first.
    open: Vec<u32>,
    /// The bits of those of unknown outcome.
    unknown: u128,
}

/// The operations that read or change a key.
#[derive(Default)]
struct KeyHistory {
    /// In the order of their returns; `unknown_readers` have no known outcome.
    readers: Vec<usize>,
    unknown_readers: Vec<usize>,
    /// In the order of their calls, with the latest return so far; `unknown_writers` have no known outcome.
    writers: Vec<(usize, u64)>,
    unknown_writers: Vec<usize>,
    /// Every value read, in order, without those that are prefixes of others, and the operation that read it.
    found: Vec<(Arc<str>, usize)>,
    /// It is a number that is added to: a value read does not determine the previous ones.
    is_sum: bool,
}

impl KeyHistory {
    /// Whether an operation has read a value that begins with this one.
    fn has_found(&self, beginning: &str) -> bool {
        let index = self.found.partition_point(|(found, _)| **found < *beginning);
        self.found.get(index).is_some_and(|(found, _)| found.starts_with(beginning))
    }
}

/// What can still happen to a value.
enum ValueFate {
    /// The read with this return can never get its result.
    DeadEnd(usize),
    Open,
    /// No operation will read it.
    Forgotten,
}

/// The elements appended to a key. They all end with the same character, so every value can be split into them again.
struct Elements<'a> {
    end: char,
    /// How often each is written.
    written: BTreeMap<&'a str, usize>,
    /// An operation that has read it.
    found: BTreeMap<&'a str, usize>,
}

impl<'a> Elements<'a> {
    /// Nothing if values cannot be split, or the key may have had elements before.
    fn of(
        key: &u32,
        history: &'a KeyHistory,
        asked: &'a [SearchOperation<'_>],
        initial: &RegisterState,
    ) -> Option<Elements<'a>> {
        let writers = history.writers.iter().map(|(index, _)| index).chain(&history.unknown_writers);
        let texts: Option<Vec<&Arc<str>>> = writers
            .map(|index| match &asked[*index].uses[key].change {
                Change::Appends(text) | Change::Writes(text) => Some(text),
                Change::Nothing | Change::Adds(_) | Change::Anything => None,
            })
            .collect();
        let texts = texts?;
        let end = texts.first()?.chars().last()?;
        if *initial != RegisterState::known("") || !texts.iter().all(|text| text.ends_with(end)) {
            return None;
        }
        let mut written = BTreeMap::new();
        let mut found = BTreeMap::new();
        for element in texts.into_iter().flat_map(|text| text.split_terminator(end)) {
            *written.entry(element).or_default() += 1;
        }
        for (text, finder) in &history.found {
            found.extend(text.split_terminator(end).map(|element| (element, *finder)));
        }
        Some(Elements { end, written, found })
    }

    /// An operation that has read an element which only this text contains.
    fn found_by(&self, text: &str) -> Option<usize> {
        let element = text.split_terminator(self.end).next()?;
        self.found.get(element).copied().filter(|_| self.written.get(element) == Some(&1))
    }
}

/// Operations, prepared for the search.
pub(super) struct SearchPlan<'a> {
    operations: Vec<SearchOperation<'a>>,
    returns: Vec<Return>,
    keys: BTreeMap<u32, KeyHistory>,
}

impl<'a> SearchPlan<'a> {
    /// Nothing if too many operations are open at the same time.
    pub(super) fn new(operations: Vec<&'a Operation>, initial: &RegisterState) -> Option<SearchPlan<'a>> {
        let mut first_step = 0;
        let mut asked: Vec<SearchOperation<'a>> = operations
            .into_iter()
            .map(|operation| {
                let uses = uses(&operation.steps);
                let only_reads = uses.values().all(|access| access.change == Change::Nothing);
                first_step += operation.steps.len() as u32;
                let first_step = first_step - operation.steps.len() as u32;
                SearchOperation {
                    operation,
                    uses,
                    only_reads,
                    hidden: None,
                    found_by: None,
                    bit: 0,
                    return_index: None,
                    first_step,
                }
            })
            .collect();
        let returns = returns(&mut asked)?;
        let mut keys: BTreeMap<u32, KeyHistory> = BTreeMap::new();
        for (index, prepared) in asked.iter().enumerate() {
            for (key, how) in &prepared.uses {
                let history = keys.entry(*key).or_default();
                let is_known = prepared.return_index.is_some();
                if how.reads {
                    if is_known { &mut history.readers } else { &mut history.unknown_readers }.push(index);
                }
                match (&how.change, prepared.operation.returned) {
                    (Change::Nothing, _) => {}
                    (_, Some(end)) => history.writers.push((index, end)),
                    (_, None) => history.unknown_writers.push(index),
                }
            }
        }
        for history in keys.values_mut() {
            history.readers.sort_by_key(|index| asked[*index].return_index);
            history.writers.sort_by_key(|(index, _)| asked[*index].operation.call);
            let mut latest = 0;
            for (_, end) in &mut history.writers {
                latest = latest.max(*end);
                *end = latest;
            }
        }
        let mut plan = SearchPlan { operations: asked, returns, keys };
        plan.index_reads(initial);
        Some(plan)
    }

    /// Records the values that were read, and which writes they reveal.
    fn index_reads(&mut self, initial: &RegisterState) {
        for (index, asked) in self.operations.iter().enumerate() {
            for (key, step) in &asked.operation.steps {
                let history = self.keys.get_mut(key).expect("every used key is listed");
                history.is_sum |= matches!(step, KeyEffect::Add(_));
                history.found.extend(step.observes().map(|found| (found.clone(), index)));
            }
        }
        let mut hidden = Vec::new();
        let mut found_by = Vec::new();
        for (key, history) in self.keys.iter_mut().filter(|(_, history)| !history.is_sum) {
            history.found.sort_unstable();
            let next: Vec<Arc<str>> = history.found.iter().skip(1).map(|(found, _)| found.clone()).collect();
            let mut next = next.into_iter();
            history.found.retain(|(found, _)| next.next().is_none_or(|next| !next.starts_with(&**found)));
            let elements = Elements::of(key, history, &self.operations, initial);
            for (index, _) in &history.writers {
                let SearchOperation { operation, uses, .. } = &self.operations[*index];
                let finds = operation.steps.iter().any(|(_, step)| step.observes().is_some());
                let (Change::Appends(text) | Change::Writes(text), false, 1) = (&uses[key].change, finds, uses.len())
                else {
                    continue;
                };
                if !history.has_found(text) && !history.found.iter().any(|(found, _)| found.contains(&**text)) {
                    hidden.push((*index, *key));
                } else if let (Change::Appends(_), Some(elements)) = (&uses[key].change, &elements) {
                    found_by.extend(elements.found_by(text).map(|finder| (*index, finder)));
                }
            }
        }
        for (index, key) in hidden {
            self.operations[index].hidden = Some(key);
        }
        for (index, finder) in found_by {
            self.operations[index].found_by = self.operations[finder].return_index;
        }
    }

    /// Searches for a valid order.
    pub(super) fn search(&self, initial: &RegisterState, budget: &mut Budget<'_>) -> SearchResult {
        let mut values = Values::new(initial);
        let mut seen = VisitedNodes::default();
        let mut deepest = 0;
        let mut stack = vec![SearchNode { next: 0, held: Rc::from([]), taken: 0 }];
        while let Some(node) = stack.pop() {
            let node = match self.advance(node, &mut values) {
                Ok(Some(node)) => node,
                Ok(None) => return SearchResult::Good,
                Err(hopeless) => {
                    deepest = deepest.max(hopeless);
                    continue;
                }
            };
            deepest = deepest.max(node.next);
            let next = &self.returns[node.next];
            if !seen.insert(&node, next.unknown) {
                continue;
            }
            if seen.count > MAX_NODES {
                return SearchResult::TooMany;
            }
            for index in next.open.iter().map(|index| *index as usize) {
                if node.taken & self.operations[index].bit != 0 {
                    continue;
                }
                if !budget.take() {
                    return SearchResult::Undecided;
                }
                let taken = node.taken | self.operations[index].bit | self.hidden_by(index, next);
                match self.after(&node.held, index, node.next, taken, &mut values) {
                    Ok(Some(held)) => stack.push(SearchNode { held, taken, ..node }),
                    Ok(None) => {}
                    Err(hopeless) => deepest = deepest.max(hopeless),
                }
            }
        }
        SearchResult::Bad(self.returns[deepest].at)
    }

    /// The writes that take effect immediately before this one, which overwrites them.
    fn hidden_by(&self, index: usize, next: &Return) -> u128 {
        let asked = &self.operations[index];
        let (Some((key, how)), 1) = (asked.uses.first_key_value(), asked.uses.len()) else { return 0 };
        if how.reads || !matches!(how.change, Change::Writes(_)) {
            return 0;
        }
        let hidden =
            next.open.iter().map(|index| &self.operations[*index as usize]).filter(|asked| asked.hidden == Some(*key));
        hidden.fold(0, |bits, asked| bits | asked.bit)
    }

    /// Passes the returns of operations that have taken effect, and lets matching reads take effect. Nothing if no
    /// return is left; an error as from [`SearchPlan::after`].
    fn advance(&self, mut node: SearchNode, values: &mut Values) -> Result<Option<SearchNode>, usize> {
        loop {
            let Some(next) = self.returns.get(node.next) else { return Ok(None) };
            let bit = self.operations[next.operation].bit;
            if node.taken & bit != 0 {
                node.taken &= !bit;
                node.next += 1;
                continue;
            }
            let fits = next.open.iter().map(|index| *index as usize).find(|index| {
                let asked = &self.operations[*index];
                if node.taken & asked.bit != 0 || asked.return_index.is_none() {
                    return false;
                }
                if asked.hidden.is_some_and(|key| node.value(key) == Values::UNSEEN) {
                    return true;
                }
                if !asked.only_reads {
                    return false;
                }
                let changes_nothing = |(at, (key, _)): (usize, &(u32, KeyEffect))| {
                    let value = node.value(*key);
                    values.after(value, asked.first_step + at as u32, &asked.operation.steps[at].1) == Some(value)
                };
                asked.operation.steps.iter().enumerate().all(changes_nothing)
            });
            let Some(index) = fits else { return Ok(Some(node)) };
            node.taken |= self.operations[index].bit;
            node.held = self.after(&node.held, index, node.next, node.taken, values)?.expect("it matches");
        }
    }

    /// The values after an operation; nothing if it cannot take effect here. An error, with the return concerned, if
    /// that return can then never be explained.
    fn after(
        &self,
        held: &KeyValues,
        index: usize,
        next: usize,
        taken: u128,
        values: &mut Values,
    ) -> Result<Option<KeyValues>, usize> {
        let asked = &self.operations[index];
        let mut after = held.to_vec();
        for ((key, step), number) in asked.operation.steps.iter().zip(asked.first_step..) {
            let position = after.binary_search_by_key(key, |(key, _)| *key);
            let before = position.map_or(0, |position| after[position].1);
            let Some(value) = values.after(before, number, step) else { return Ok(None) };
            match position {
                Ok(position) => after[position].1 = value,
                Err(position) => after.insert(position, (*key, value)),
            }
        }
        let mut hopeless = None;
        after.retain_mut(|(key, value)| {
            if !asked.uses.contains_key(key) {
                return true;
            }
            if let RegisterState::Known(text) = &values.known[*value as usize]
                && !self.keys[key].is_sum
                && !self.keys[key].has_found(text)
            {
                // Values that no operation has read are all equivalent, which merges nodes of the search.
                *value = Values::UNSEEN;
            }
            if *value == Values::UNSEEN {
                hopeless = hopeless.max(asked.found_by);
            }
            match self.fate(*key, &values.known[*value as usize], next, taken) {
                ValueFate::Open => true,
                ValueFate::Forgotten => false,
                ValueFate::DeadEnd(position) => {
                    hopeless = hopeless.max(Some(position));
                    true
                }
            }
        });
        hopeless.map_or_else(|| Ok(Some(after.into())), Err)
    }

    /// Whether a value of a key may lead to the result of the key's next read.
    fn fate(&self, key: u32, value: &RegisterState, next: usize, taken: u128) -> ValueFate {
        let now = self.returns[next].at;
        let is_taken = |index: usize| {
            let SearchOperation { operation, bit, return_index, .. } = &self.operations[index];
            return_index.is_some_and(|return_index| return_index < next) || operation.call <= now && taken & bit != 0
        };
        let history = &self.keys[&key];
        let from = history.readers.partition_point(|index| self.operations[*index].return_index < Some(next));
        let mut readers = history.readers[from..].iter().copied().filter(|index| !is_taken(*index)).peekable();
        if readers.peek().is_none() && history.unknown_readers.iter().all(|index| is_taken(*index)) {
            return ValueFate::Forgotten;
        }

        // Each of the next reads must be reachable from this value, by the writes that may still come before it.
        let from = history.writers.partition_point(|(_, latest)| *latest < now);
        let hopeless = readers.take(NEXT_READS).find_map(|reader| {
            let return_index = self.operations[reader].return_index.expect("readers have returned");
            let found = self.operations[reader].uses[&key].finds.as_ref()?;
            let end = self.returns[return_index].at;
            let writers = history.writers[from..].iter().map(|(index, _)| *index);
            let writers = writers.take_while(|index| self.operations[*index].operation.call <= end);
            let changes = writers
                .chain(history.unknown_writers.iter().copied())
                .filter(|index| *index != reader && self.operations[*index].operation.call <= end && !is_taken(*index))
                .map(|index| &self.operations[index].uses[&key].change);
            let mut appends = false;
            let mut writes = false;
            let mut sums = (0i64, 0i64);
            for change in changes {
                match change {
                    Change::Nothing => {}
                    Change::Appends(_) => appends = true,
                    Change::Writes(text) => writes |= found.starts_with(&**text),
                    Change::Adds(delta) => {
                        sums = (sums.0.saturating_add(*delta.min(&0)), sums.1.saturating_add(*delta.max(&0)));
                    }
                    Change::Anything => return None,
                }
            }
            let leads = writes
                || sums != (0, 0) && value.may_move_to(found, sums)
                || if appends { value.may_grow_to(found) } else { value.may_be(found) };
            (!leads).then_some(return_index)
        });
        hopeless.map_or(ValueFate::Open, ValueFate::DeadEnd)
    }
}

fn uses(steps: &[(u32, KeyEffect)]) -> BTreeMap<u32, KeyAccess> {
    let mut uses: BTreeMap<u32, KeyAccess> = BTreeMap::new();
    for (key, step) in steps {
        let how = uses.entry(*key).or_default();
        // After its own write, an operation reads its own value.
        if !matches!(how.change, Change::Writes(_)) && step.observes().is_some() {
            if how.change == Change::Nothing && !how.reads {
                how.finds = step.observes().cloned();
            }
            how.reads = true;
        }
        how.change = match (std::mem::take(&mut how.change), step) {
            (change, KeyEffect::Read(_)) => change,
            (_, KeyEffect::Write(text) | KeyEffect::Cas(_, text)) => Change::Writes(text.clone()),
            (Change::Nothing, KeyEffect::Append(text)) => Change::Appends(text.clone()),
            (Change::Appends(first), KeyEffect::Append(text)) => Change::Appends(format!("{first}{text}").into()),
            (Change::Writes(first), KeyEffect::Append(text)) => Change::Writes(format!("{first}{text}").into()),
            (Change::Nothing, KeyEffect::Add(delta)) => Change::Adds(*delta),
            (_, KeyEffect::Append(_) | KeyEffect::Add(_) | KeyEffect::UnknownWrite) => Change::Anything,
        };
    }
    uses
}

/// Assigns each operation a bit for the time that it is open, and lists the returns; nothing if there are not enough
/// bits.
fn returns(asked: &mut [SearchOperation<'_>]) -> Option<Vec<Return>> {
    let mut events = Vec::new();
    for (index, SearchOperation { operation, .. }) in asked.iter().enumerate() {
        events.push((operation.call, false, index));
        events.extend(operation.returned.map(|at| (at, true, index)));
    }
    // Calls sort before returns of the same time, so such operations count as concurrent.
    events.sort_unstable();
    let mut slots: [Option<usize>; MAX_OPEN] = [None; MAX_OPEN];
    let mut returns = Vec::new();
    let mut unknown = 0;
    for (at, is_return, index) in events {
        if !is_return {
            let slot = slots.iter().position(Option::is_none)?;
            slots[slot] = Some(index);
            asked[index].bit = 1 << slot;
            unknown |= if asked[index].operation.returned.is_none() { 1 << slot } else { 0 };
            continue;
        }
        let mut open: Vec<u32> = slots.iter().flatten().map(|index| *index as u32).collect();
        open.sort_by_key(|index| Reverse(asked[*index as usize].operation.returned.unwrap_or(u64::MAX)));
        asked[index].return_index = Some(returns.len());
        returns.push(Return { operation: index, at, open, unknown });
        for slot in slots.iter_mut().filter(|slot| **slot == Some(index)) {
            *slot = None;
        }
    }
    Some(returns)
}

#[derive(Clone)]
struct SearchNode {
    next: usize,
    /// Keys with the numbers of their values, in order. Other keys have the initial value, or one that does not matter.
    held: KeyValues,
    /// The open operations that have taken effect.
    taken: u128,
}

impl SearchNode {
    fn value(&self, key: u32) -> u32 {
        self.held.binary_search_by_key(&key, |(key, _)| *key).map_or(0, |index| self.held[index].1)
    }
}

/// The written keys, each with the number of its value.
type KeyValues = Rc<[(u32, u32)]>;

/// The expanded nodes, each with the operations of unknown outcome that had taken effect.
#[derive(Default)]
struct VisitedNodes {
    nodes: BTreeMap<(usize, KeyValues, u128), Vec<u128>>,
    count: usize,
}

impl VisitedNodes {
    /// Adds a node, unless there is one that can reach everything that it can.
    fn insert(&mut self, node: &SearchNode, unknown: u128) -> bool {
        let others = self.nodes.entry((node.next, node.held.clone(), node.taken & !unknown)).or_default();
        // An operation of unknown outcome need never take effect, so a node that has used fewer of them dominates.
        let spent = node.taken & unknown;
        if others.iter().any(|other| other & !spent == 0) {
            return false;
        }
        others.retain(|other| spent & !other != 0);
        others.push(spent);
        self.count += 1;
        true
    }
}

/// Every value that a key has had in the search, by number, with the results of steps on it.
struct Values {
    known: Vec<RegisterState>,
    numbers: BTreeMap<RegisterState, u32>,
    steps: BTreeMap<(u32, u32), Option<u32>>,
}

impl Values {
    /// The number of [`RegisterState::Unseen`]; the initial value has 0.
    const UNSEEN: u32 = 1;

    fn new(initial: &RegisterState) -> Values {
        let numbers = BTreeMap::from([(initial.clone(), 0), (RegisterState::Unseen, Values::UNSEEN)]);
        Values { known: vec![initial.clone(), RegisterState::Unseen], numbers, steps: BTreeMap::new() }
    }

    /// The number of the value after a step, which has a number itself.
    fn after(&mut self, value: u32, number: u32, step: &KeyEffect) -> Option<u32> {
        if let Some(known) = self.steps.get(&(value, number)) {
            return *known;
        }
        let after = self.known[value as usize].after(step).map(|after| {
            let next = self.known.len() as u32;
            let number = *self.numbers.entry(after.clone()).or_insert(next);
            if number == next {
                self.known.push(after);
            }
            number
        });
        self.steps.insert((value, number), after);
        after
    }
}
