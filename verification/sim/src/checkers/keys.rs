//! Transactions and queries over keys have a serial order that agrees with real time and with everything that was read,
//! and acknowledged transactions took effect exactly once.
//!
//! The order of writes is known for three kinds of keys (see [`KeyRange`]). A list contains its own history, because
//! every token belongs to one append of one transaction. A counter grows by one, so its value is a position. A chain is
//! only replaced on condition of its previous value. So every read has a position among the writes: after those that it
//! saw, and before those that it did not. These constraints, together with real time, must have no cycle. A condition
//! that held counts as a read. The other kinds of keys have invariants that must hold in every read and at the end: the
//! ring is intact, exchanged numbers are all present, and keys that are always written together in all groups have
//! equal values.
//!
//! Revisions, expiry and lists need the true changes of keys, so [`cut`](super::cut) checks them.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Condition, Key, Operation, Outcome, Put, Reason, Reply, Transaction, Value};
use drachma_protocol::wire::codec::to_vec;

use super::graph::{EdgeReason, Graph, Interval, Node};
use super::{Checker, FinalState, Verdict};
use crate::client::key_ranges::{KeyRange, KeyRanges, RING_KEYS, SWAP_KEYS, TOKEN_BYTES};
use crate::history::{History, TransactionRecord};

/// Minimum number of bytes of replies that a group stores.
const REPLY_CAPACITY: usize = 12 * 1024 * 1024;
/// Additional memory per stored reply.
const REPLY_OVERHEAD: usize = 200;

/// Checks that transactions and queries over keys are strictly serializable.
pub struct Keys;

impl Checker for Keys {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        end.history.transactions.iter().try_for_each(|(txn, record)| check_answers(*txn, record))?;
        if end.shape.erasure == 0 {
            check_replies_kept(end.history)?;
        }
        if end.history.opened {
            return Ok(()); // The keys of a workload have their own checker.
        }

        // Derive the order of the writes from the final values, then place every read among them.
        let mut state = Analysis::of(end);
        state.order_list_writes()?;
        state.order_chain_writes()?;
        state.add_reads()?;
        state.check_final_values()?;
        state.check_rejections()?;

        // A serial order exists if these dependencies and real time form no cycle.
        state.add_dependencies()?;
        state.graph.add_real_time_edges(&state.intervals);
        match state.graph.smallest_cycle() {
            None => Ok(()),
            Some(cycle) => Err(format!("no serial order exists: {cycle}")),
        }
    }
}

/// Checks that all answers to a transaction agree, and are possible.
fn check_answers(txn: TxnId, record: &TransactionRecord) -> Verdict {
    if !record.is_recorded() {
        return Ok(());
    }
    let Some((_, outcome)) = record.outcome() else { return Ok(()) };
    if record.outcomes().any(|(_, other)| other != outcome) {
        return Err(format!("{txn} was answered in different ways: {record:?}"));
    }
    if let Some(replies) = record.replies()
        && record.answers.iter().any(|answer| answer.replies.as_ref().is_some_and(|other| other != replies))
    {
        return Err(format!("{txn} yielded different things: {record:?}"));
    }
    let first = record.answers.iter().find(|answer| !answer.replayed && answer.outcome == Outcome::Committed);
    if first.is_some_and(|answer| answer.replies.is_none()) {
        return Err(format!("{txn} committed, and what it yielded was not said: {record:?}"));
    }
    match outcome {
        Outcome::Rejected(reason) if !is_possible(&record.transaction, reason) => {
            Err(format!("{txn} was not to be rejected so: {record:?}"))
        }
        Outcome::Committed if must_be_rejected(&record.transaction) => {
            Err(format!("{txn} was to be rejected: {record:?}"))
        }
        _ => Ok(()),
    }
}

/// Checks that the replies of a transaction are repeated to every client, as long as a group has the capacity to store
/// all of them.
fn check_replies_kept(history: &History) -> Verdict {
    let has_data = |replies: &Vec<Reply>| replies.iter().any(|reply| !matches!(reply, Reply::Done(_)));
    let recorded = || history.transactions.values().filter(|record| record.is_recorded());
    let bytes: usize = recorded()
        .filter_map(|record| record.replies())
        .map(|replies| REPLY_OVERHEAD + 2 * to_vec(replies).len())
        .sum();
    if bytes > REPLY_CAPACITY {
        return Ok(());
    }
    for record in recorded().filter(|record| record.replies().is_some_and(has_data)) {
        if let Some(without) = record.answers.iter().find(|answer| answer.replies.is_none()) {
            return Err(format!("what this had yielded was forgotten, {without:?}: {record:?}"));
        }
    }
    Ok(())
}

fn is_possible(transaction: &Transaction, reason: Reason) -> bool {
    match reason {
        Reason::Condition => !transaction.conditions.is_empty(),
        // Enough appended digits make a value too long for a number.
        Reason::NotANumber | Reason::Overflow if transaction.operations.iter().any(adds_to_timed_key) => true,
        Reason::NotANumber | Reason::TooLarge => must_be_rejected(transaction),
        Reason::Cancelled => true,
        Reason::HoldsLimit | Reason::Other => super::pending::begins_holds(transaction),
        // An account without sufficient funds cannot pay.
        _ => transaction.operations.iter().any(|operation| matches!(operation, Operation::Transfer(_))),
    }
}

fn adds_to_timed_key(operation: &Operation) -> bool {
    matches!(operation, Operation::Add(add) if KeyRange::of(&add.key) == Some(KeyRange::Timed))
}

/// Whether it adds to a value that is not a number, or appends to one of the maximum size.
fn must_be_rejected(transaction: &Transaction) -> bool {
    let adds = |operation: &Operation| match operation {
        Operation::Add(add) => KeyRange::of(&add.key) == Some(KeyRange::Unordered),
        Operation::Append(put) => KeyRange::of(&put.key) == Some(KeyRange::Unordered),
        _ => false,
    };
    transaction.operations.iter().any(adds)
}

/// A key with numbered versions, or several keys that are always written together.
#[derive(Default)]
struct Versions {
    // The operation that wrote each version, as far as known. The first version is 1.
    writers: BTreeMap<u64, Node>,
    readers: Vec<(u64, Node)>,
}

/// The precedence graph under construction, and the known versions of each key.
struct Analysis<'a> {
    end: &'a FinalState<'a>,
    key_ranges: KeyRanges,
    graph: Graph,
    intervals: Vec<(Node, Interval)>,
    nodes: BTreeMap<TxnId, Node>,
    // The final values of the keys.
    final_values: BTreeMap<&'a Key, &'a Value>,
    versions: BTreeMap<Key, Versions>,
    // The version of the chain for each value.
    chain: BTreeMap<Value, u64>,
    chain_key: Option<Key>,
}

type ReadSet = BTreeMap<Key, Option<Value>>;

impl<'a> Analysis<'a> {
    fn of(end: &'a FinalState<'a>) -> Analysis<'a> {
        let key_ranges = KeyRanges::of(end.shape);
        Analysis {
            end,
            chain_key: key_ranges.everywhere(KeyRange::Chain).into_iter().next(),
            key_ranges,
            graph: Graph::default(),
            intervals: Vec::new(),
            nodes: BTreeMap::new(),
            final_values: end.furthest().flat_map(|(_, replica)| &replica.keys).collect(),
            versions: BTreeMap::new(),
            chain: BTreeMap::new(),
        }
    }

    fn records(&self) -> impl Iterator<Item = (TxnId, &'a TransactionRecord)> + use<'a> {
        self.end.history.transactions.iter().map(|(txn, record)| (*txn, record))
    }

    /// The operation of a transaction that took effect.
    fn node(&mut self, txn: TxnId, record: &TransactionRecord) -> Node {
        if let Some(node) = self.nodes.get(&txn) {
            return *node;
        }
        let ended = record.outcome().map(|(at, _)| at);
        let end = ended.map_or_else(|| "unanswered".to_owned(), |at| at.to_string());
        let name = format!("{txn} {} [{}, {end}]", describe(&record.transaction), record.invoked);
        let node = self.graph.add_operation(name);
        self.intervals.push((node, Interval { begin: record.invoked, end: ended }));
        self.nodes.insert(txn, node);
        node
    }

    /// Checks that every token in a list belongs to one transaction that was not rejected, and that all its tokens are
    /// there.
    fn order_list_writes(&mut self) -> Verdict {
        let mut appended_by: BTreeMap<(&Key, &[u8]), TxnId> = BTreeMap::new();
        for (txn, record) in self.records() {
            appended_by.extend(appends(&record.transaction).map(|put| ((&put.key, put.value.as_bytes()), txn)));
        }
        let mut found: BTreeSet<(&Key, &[u8])> = BTreeSet::new();
        for (key, value) in self.final_values.clone() {
            if KeyRange::of(key) != Some(KeyRange::List) {
                continue;
            }
            for (index, token) in value.as_bytes().chunks(TOKEN_BYTES).enumerate() {
                let Some(txn) = appended_by.get(&(key, token)).copied() else {
                    return Err(format!("{key:?} has at {index} what was never to be appended to it: {token:02x?}"));
                };
                let record = &self.end.history.transactions[&txn];
                if let Some((_, Outcome::Rejected(reason))) = record.outcome() {
                    return Err(format!("{key:?} has at {index} what was rejected ({reason:?}): {record:?}"));
                }
                if !found.insert((key, token)) {
                    return Err(format!("{key:?} has twice what was appended once: {record:?}"));
                }
                let node = self.node(txn, record);
                self.versions.entry(key.clone()).or_default().writers.insert(index as u64 + 1, node);
            }
        }
        for (txn, record) in self.records() {
            let committed = matches!(record.outcome(), Some((_, Outcome::Committed)));
            let is_there = |put: &&Put| found.contains(&(&put.key, put.value.as_bytes()));
            let there = appends(&record.transaction).filter(is_there).count();
            let all = appends(&record.transaction).count();
            if (committed || there > 0) && there < all {
                return Err(format!("of {all} tokens of {txn} {there} are there: {record:?}"));
            }
        }
        Ok(())
    }

    /// Follows the chain from its last value to the first, using the condition of each write.
    fn order_chain_writes(&mut self) -> Verdict {
        let Some(first) = self.chain_key.clone() else { return Ok(()) };
        let mut by_value: BTreeMap<&Value, (TxnId, Option<&Value>)> = BTreeMap::new();
        for (txn, record) in self.records() {
            let put = record.transaction.operations.iter().find_map(|operation| match operation {
                Operation::Put(put) if KeyRange::of(&put.key) == Some(KeyRange::Chain) => Some(&put.value),
                _ => None,
            });
            if let (Some(value), Some(Condition::Is(is))) = (put, record.transaction.conditions.first()) {
                by_value.insert(value, (txn, is.value.as_ref()));
            }
        }
        let mut links = Vec::new();
        let mut current = self.final_values.get(&first).copied();
        while let Some(value) = current {
            let Some((txn, before)) = by_value.remove(value) else {
                return Err(format!("the chain has what was never put into it, or twice: {value:?}"));
            };
            links.push((value.clone(), txn));
            current = before;
        }
        for (index, (value, txn)) in links.into_iter().rev().enumerate() {
            let record = &self.end.history.transactions[&txn];
            if let Some((_, Outcome::Rejected(reason))) = record.outcome() {
                return Err(format!("the chain has what was rejected ({reason:?}): {record:?}"));
            }
            let node = self.node(txn, record);
            self.versions.entry(first.clone()).or_default().writers.insert(index as u64 + 1, node);
            self.chain.insert(value, index as u64 + 1);
        }
        for (txn, _) in by_value.into_values() {
            let record = &self.end.history.transactions[&txn];
            if matches!(record.outcome(), Some((_, Outcome::Committed))) {
                return Err(format!("committed, and not part of the chain: {record:?}"));
            }
        }
        Ok(())
    }

    /// Assigns a version to everything that was read.
    fn add_reads(&mut self) -> Verdict {
        for (txn, record) in self.records() {
            let committed = record.answers.iter().filter(|answer| answer.outcome == Outcome::Committed);
            if !record.is_recorded() {
                // Executed again for each request.
                for answer in committed {
                    let name = format!("{txn} {} [{}, {}]", describe(&record.transaction), record.invoked, answer.at);
                    let node = self.graph.add_operation(name);
                    self.intervals.push((node, Interval { begin: record.invoked, end: Some(answer.at) }));
                    let replies = answer.replies.as_deref().unwrap_or_default();
                    self.add_reads_of(node, &record.transaction, replies)?;
                }
            } else if matches!(record.outcome(), Some((_, Outcome::Committed))) || self.nodes.contains_key(&txn) {
                let node = self.node(txn, record);
                let replies = record.replies().map(Vec::as_slice).unwrap_or_default();
                self.add_reads_of(node, &record.transaction, replies)?;
            }
        }
        for query in &self.end.history.queries {
            let begin = query.invoked;
            let end = query.completed;
            let conditions = Vec::new();
            let operations = query.operations.clone();
            let read = Transaction { operations, conditions, ..Transaction::default() };
            let node = self.graph.add_operation(format!("query {} [{begin}, {end}]", describe(&read)));
            self.intervals.push((node, Interval { begin, end: Some(end) }));
            self.add_reads_of(node, &read, &query.replies)?;
        }
        Ok(())
    }

    fn add_reads_of(&mut self, node: Node, transaction: &Transaction, replies: &[Reply]) -> Verdict {
        let seen = self.read_set(transaction, replies)?;
        let context = |text: String| format!("{text}, in {}", describe(transaction));
        for (key, value) in &seen {
            self.add_reader(node, key, value.as_ref()).map_err(context)?;
        }
        self.check_invariants(&seen).map_err(context)?;
        for (operation, reply) in transaction.operations.iter().zip(replies) {
            match (operation, reply) {
                (Operation::Append(put), Reply::Length(length)) => {
                    self.check_append_position(put, *length).map_err(context)?
                }
                (Operation::Add(add), Reply::Number(number)) if !adds_to_timed_key(operation) => {
                    let versions = self.versions.entry(add.key.clone()).or_default();
                    if *number < 1 || versions.writers.insert(*number as u64, node).is_some() {
                        return Err(context(format!("{:?} had the number {number} twice, or out of order", add.key)));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The values of keys according to the replies. Within a range, absent keys count, too.
    fn read_set(&self, transaction: &Transaction, replies: &[Reply]) -> Result<ReadSet, String> {
        let mut all: Vec<(Key, Option<Value>)> = Vec::new();
        let is = |condition: &Condition| match condition {
            Condition::Is(is) => Some((is.key.clone(), is.value.clone())),
            _ => None,
        };
        all.extend(transaction.conditions.iter().filter_map(is));
        for (operation, reply) in transaction.operations.iter().zip(replies) {
            match (operation, reply) {
                (Operation::Get(key), Reply::Value(entry)) => {
                    all.push((key.clone(), entry.clone().map(|entry| entry.value)))
                }
                (Operation::Swap(swap), Reply::Swapped(held)) => {
                    all.push((swap.left.clone(), held.left.clone()));
                    all.push((swap.right.clone(), held.right.clone()));
                }
                (Operation::Scan(scan), Reply::Rows(rows)) => {
                    if let Some(wrong) = rows.rows.iter().find(|(key, _)| !scan.covers(key)) {
                        return Err(format!("{scan:?} found {wrong:?}"));
                    }
                    let found: BTreeSet<&Key> = rows.rows.iter().map(|(key, _)| key).collect();
                    let read = |key: &Key| scan.covers(key) && rows.next.as_ref().is_none_or(|next| key < next);
                    let known = self.final_values.keys().copied().filter(|key| read(key) && !found.contains(key));
                    all.extend(known.map(|key| (key.clone(), None)));
                    all.extend(rows.rows.iter().map(|(key, entry)| (key.clone(), Some(entry.value.clone()))));
                }
                _ => {}
            }
        }
        let mut seen = ReadSet::new();
        for (key, value) in all {
            if let Some(other) = seen.insert(key.clone(), value.clone())
                && other != value
            {
                return Err(format!("{key:?} held {other:?} and {value:?} at once"));
            }
        }
        Ok(seen)
    }

    fn version(&self, key: &Key, value: Option<&Value>) -> Result<Option<u64>, String> {
        let last = self.final_values.get(key).map_or(&[][..], |value| value.as_bytes());
        Ok(match KeyRange::of(key) {
            Some(KeyRange::List) => {
                let bytes = value.map_or(&[][..], Value::as_bytes);
                if !last.starts_with(bytes) || !bytes.len().is_multiple_of(TOKEN_BYTES) {
                    return Err(format!("{key:?} never held {value:?}"));
                }
                Some((bytes.len() / TOKEN_BYTES) as u64)
            }
            Some(KeyRange::Counter) => {
                let number = value.map_or(Some(0), Value::number);
                let most = self.final_values.get(key).copied().map_or(Some(0), Value::number);
                match number.filter(|number| *number >= 0 && Some(*number) <= most) {
                    Some(number) => Some(number as u64),
                    None => return Err(format!("{key:?} never held {value:?}")),
                }
            }
            Some(KeyRange::Chain) => match value.map(|value| self.chain.get(value).copied()) {
                None => Some(0),
                Some(Some(version)) => Some(version),
                Some(None) => return Err(format!("the chain never was {value:?}")),
            },
            _ => None,
        })
    }

    fn add_reader(&mut self, node: Node, key: &Key, value: Option<&Value>) -> Verdict {
        let Some(version) = self.version(key, value)? else { return Ok(()) };
        let key = match (KeyRange::of(key), &self.chain_key) {
            (Some(KeyRange::Chain), Some(first)) => first.clone(),
            _ => key.clone(),
        };
        self.versions.entry(key).or_default().readers.push((version, node));
        Ok(())
    }

    /// Checks that an append is at the reported position.
    fn check_append_position(&self, put: &Put, length: u64) -> Verdict {
        let end = length as usize;
        let last = self.final_values.get(&put.key).map_or(&[][..], |value| value.as_bytes());
        let is_list = KeyRange::of(&put.key) == Some(KeyRange::List);
        let own = end.checked_sub(TOKEN_BYTES).and_then(|begin| last.get(begin..end));
        if is_list && own != Some(put.value.as_bytes()) {
            return Err(format!("{:?} was not {length} long after {:?}", put.key, put.value));
        }
        Ok(())
    }

    /// Checks that keys written together have equal values, the ring is intact, and swaps have lost no number.
    fn check_invariants(&self, seen: &ReadSet) -> Verdict {
        for key_range in [KeyRange::Chain, KeyRange::Broadcast] {
            let mut values =
                seen.iter().filter(|(key, _)| KeyRange::of(key) == Some(key_range)).map(|(_, value)| value);
            let first = values.next();
            if let Some(other) = values.find(|other| Some(*other) != first) {
                return Err(format!("a mixture of {first:?} and {other:?}"));
            }
        }
        let numbers = |keys: &[Key]| -> Option<Vec<Option<i64>>> {
            keys.iter().map(|key| seen.get(key).map(|value| value.as_ref().and_then(Value::number))).collect()
        };
        if let Some(ring) = numbers(&self.key_ranges.spread(KeyRange::Ring, RING_KEYS)) {
            let mut at = 0;
            let mut steps = 0;
            while let Some(Some(next)) = ring.get(at).copied() {
                at = next as usize;
                steps += 1;
                if at == 0 || steps > RING_KEYS {
                    break;
                }
            }
            let is_new = ring.iter().all(Option::is_none);
            if !is_new && (at != 0 || steps != RING_KEYS) {
                return Err(format!("the ring is broken: {ring:?}"));
            }
        }
        if let Some(mut swapped) = numbers(&self.key_ranges.spread(KeyRange::Swapped, SWAP_KEYS)) {
            let found = swapped.clone();
            swapped.sort_unstable();
            let all: Vec<Option<i64>> = (0..SWAP_KEYS as i64).map(Some).collect();
            if swapped != all && swapped.iter().any(Option::is_some) {
                return Err(format!("numbers were lost or doubled: {found:?}"));
            }
        }
        Ok(())
    }

    fn check_final_values(&self) -> Verdict {
        let keys =
            [KeyRange::Chain, KeyRange::Broadcast].map(|key_range| self.key_ranges.everywhere(key_range)).concat();
        let rows =
            [self.key_ranges.spread(KeyRange::Ring, RING_KEYS), self.key_ranges.spread(KeyRange::Swapped, SWAP_KEYS)]
                .concat();
        let last = keys.into_iter().chain(rows).map(|key| {
            let value = self.final_values.get(&key).map(|value| (*value).clone());
            (key, value)
        });
        self.check_invariants(&last.collect()).map_err(|text| format!("at the end: {text}"))?;
        self.check_counters()
    }

    /// Checks that a counter has all acknowledged additions, and at most all requested ones.
    fn check_counters(&self) -> Verdict {
        let mut sums: BTreeMap<&Key, (i64, i64)> = BTreeMap::new();
        for (txn, record) in self.records() {
            let adds = record.transaction.operations.iter().filter_map(|operation| match operation {
                Operation::Add(add) if KeyRange::of(&add.key) == Some(KeyRange::Counter) => Some(add),
                _ => None,
            });
            let outcome = record.outcome().map(|(_, outcome)| outcome);
            let certain = outcome == Some(Outcome::Committed) || self.nodes.contains_key(&txn);
            for add in adds {
                let (least, most) = sums.entry(&add.key).or_default();
                *least += if certain { add.delta } else { 0 };
                *most += if certain || outcome.is_none() { add.delta } else { 0 };
            }
        }
        for (key, (least, most)) in sums {
            let number = self.final_values.get(key).copied().map_or(Some(0), Value::number);
            if number.is_none_or(|number| !(least..=most).contains(&number)) {
                return Err(format!("{key:?} is {number:?}, not from {least} to {most}"));
            }
        }
        Ok(())
    }

    /// Checks that a condition was not met at some moment between the request and the answer that reports this.
    fn check_rejections(&self) -> Verdict {
        let intervals: BTreeMap<Node, Interval> = self.intervals.iter().copied().collect();
        for (txn, record) in self.records() {
            let Some((at, Outcome::Rejected(Reason::Condition))) = record.outcome() else { continue };
            let [Condition::Is(is)] = &record.transaction.conditions[..] else { continue };
            let Ok(Some(version)) = self.version(&is.key, is.value.as_ref()) else { continue };
            let is_chain = KeyRange::of(&is.key) == Some(KeyRange::Chain);
            let key = self.chain_key.as_ref().filter(|_| is_chain).unwrap_or(&is.key);
            let made = self.versions.get(key).map(|versions| &versions.writers);
            let interval = |version: u64| made.and_then(|made| made.get(&version)).and_then(|node| intervals.get(node));
            let written_before_request = version == 0
                || interval(version).is_some_and(|interval| interval.end.is_some_and(|end| end < record.invoked));
            let length =
                self.final_values.get(&is.key).map_or(0, |value| (value.as_bytes().len() / TOKEN_BYTES) as u64);
            let is_last = if is_chain { version == self.chain.len() as u64 } else { version == length };
            let kept_until_answer = is_last || interval(version + 1).is_some_and(|interval| interval.begin > at);
            let is_ordered = is_chain || KeyRange::of(&is.key) == Some(KeyRange::List);
            if is_ordered && written_before_request && kept_until_answer {
                return Err(format!("the condition of {txn} held all the time: {record:?}"));
            }
        }
        Ok(())
    }

    /// Orders every read after the writes that it saw, and before those that it did not.
    fn add_dependencies(&mut self) -> Verdict {
        for versions in self.versions.values() {
            let in_order: Vec<Node> = versions.writers.values().copied().collect();
            for pair in in_order.windows(2).filter(|pair| pair[0] != pair[1]) {
                self.graph.add_edge(pair[0], pair[1], EdgeReason::Overwritten);
            }
            let mut own: BTreeMap<Node, u64> = BTreeMap::new();
            for (version, node) in &versions.writers {
                own.entry(*node).or_insert(*version);
            }
            for (version, node) in &versions.readers {
                if own.get(node).is_some_and(|own| version >= own) {
                    let text = self.intervals.iter().find(|(other, _)| other == node);
                    return Err(format!(
                        "an operation has read what it wrote itself, or later: version {version}, {text:?}"
                    ));
                }
                if let Some((_, writer)) =
                    versions.writers.range(..=version).next_back().filter(|(_, writer)| *writer != node)
                {
                    self.graph.add_edge(*writer, *node, EdgeReason::Seen);
                }
                if let Some((_, writer)) =
                    versions.writers.range(version + 1..).next().filter(|(_, writer)| *writer != node)
                {
                    self.graph.add_edge(*node, *writer, EdgeReason::NotSeen);
                }
            }
        }
        Ok(())
    }
}

fn appends(transaction: &Transaction) -> impl Iterator<Item = &Put> {
    transaction.operations.iter().filter_map(|operation| match operation {
        Operation::Append(put) if KeyRange::of(&put.key) == Some(KeyRange::List) => Some(put),
        _ => None,
    })
}

fn describe(transaction: &Transaction) -> String {
    format!("{:?} {:?}", transaction.conditions, transaction.operations)
}
