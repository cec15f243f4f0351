//! Checks operations on several keys and accounts at once for strict serializability, as far as a history shows which
//! write came before which.
//!
//! **Keys.** If every value of a key was written once, a read tells which write it saw. It comes after that write, and
//! before every write that began after that one had ended. These constraints and real time must have no cycle (Adya's
//! dependencies; Elle finds violations in the same way). Keys with values that were written twice, or that no client
//! saw, give no constraints.
//!
//! **Accounts.** The debits and credits of an account only grow, so a read that found less comes before one that found
//! more; this is one of the same constraints. And the sum over several accounts changes only by transfers across their
//! border: two reads of the same accounts differ by no more than that. So a transfer between them of which only one
//! side was seen is detected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::Key;

use super::linear::KeyEffect;
use super::totals::{AmountRange, Sums};
use crate::checkers::graph::{EdgeReason, Graph, Interval, Node};

/// The effects of an operation on keys, and what it read of accounts.
#[derive(Debug)]
pub(super) struct MultiKeyOperation {
    /// The caller's name for it.
    pub(super) name: usize,
    pub(super) call: u64,
    pub(super) returned: Option<u64>,
    pub(super) steps: Vec<(Key, KeyEffect)>,
    /// For each account, the sum of its debits and credits.
    pub(super) turnover: BTreeMap<AccountId, i128>,
}

#[derive(Debug)]
pub(super) struct MultiAccountRead {
    /// The caller's name for it.
    pub(super) name: usize,
    pub(super) call: u64,
    pub(super) returned: u64,
    /// In order.
    pub(super) accounts: Vec<AccountId>,
    /// Credits minus debits, over all of them.
    pub(super) total: i128,
}

const DEBIT: usize = 0;
const CREDIT: usize = 1;

/// A transfer that took effect, or may have.
#[derive(Clone, Copy, Debug)]
pub(super) struct PossibleTransfer {
    pub(super) call: u64,
    pub(super) returned: Option<u64>,
    /// Indexed by [`DEBIT`] and [`CREDIT`].
    pub(super) sides: [AccountId; 2],
    pub(super) amount: AmountRange,
}

#[derive(Clone, Copy)]
struct Write {
    node: Node,
    call: u64,
    returned: Option<u64>,
}

/// The writes and reads of a key.
#[derive(Default)]
struct History {
    writes: BTreeMap<Arc<str>, Write>,
    reads: Vec<(Arc<str>, Node)>,
    /// It is impossible to say which write a read saw.
    is_unclear: bool,
}

/// Operations that cannot be ordered; none if all can.
pub(super) fn find_cycle(joints: &[MultiKeyOperation]) -> Option<Vec<usize>> {
    let mut graph = Graph::default();
    let mut keys: BTreeMap<&Key, History> = BTreeMap::new();
    let mut accounts: BTreeMap<AccountId, BTreeMap<i128, Vec<Node>>> = BTreeMap::new();
    let mut intervals = Vec::new();
    for joint in joints {
        let node = graph.add_operation(joint.name.to_string());
        intervals.push((node, Interval { begin: joint.call, end: joint.returned }));
        for (key, step) in &joint.steps {
            keys.entry(key).or_default().add(step, Write { node, call: joint.call, returned: joint.returned });
        }
        for (account, turnover) in &joint.turnover {
            accounts.entry(*account).or_default().entry(*turnover).or_default().push(node);
        }
    }
    for history in keys.values().filter(|history| !history.is_unclear) {
        history.add_dependencies(&mut graph);
    }
    for reads in accounts.values() {
        order_by_turnover(reads, &mut graph);
    }
    graph.add_real_time_edges(&intervals);
    let names = graph.smallest_cycle()?.0.into_iter().filter_map(|(name, _)| name.parse().ok());
    Some(names.collect())
}

/// A read that found less of an account comes before one that found more.
fn order_by_turnover(reads: &BTreeMap<i128, Vec<Node>>, graph: &mut Graph) {
    let mut before: Option<Node> = None;
    for nodes in reads.values() {
        let after = graph.add_helper();
        for node in nodes {
            if let Some(before) = before {
                graph.add_edge(before, *node, EdgeReason::FoundLess);
            }
            graph.add_edge(*node, after, EdgeReason::FoundLess);
        }
        before = Some(after);
    }
}

impl History {
    fn add(&mut self, step: &KeyEffect, write: Write) {
        let (read, written) = match step {
            KeyEffect::Read(value) => (Some(value), None),
            KeyEffect::Write(value) => (None, Some(value)),
            KeyEffect::Cas(before, after) => (Some(before), Some(after)),
            KeyEffect::Append(_) | KeyEffect::Add(_) | KeyEffect::UnknownWrite => return self.is_unclear = true,
        };
        // An operation without a known end may have read something else and written nothing.
        let read = read.filter(|_| write.returned.is_some());
        self.reads.extend(read.map(|value| (value.clone(), write.node)));
        if let Some(value) = written {
            self.is_unclear |= self.writes.insert(value.clone(), write).is_some();
        }
    }

    /// Orders each read after the write that it saw, and before the writes that began after that one had ended.
    fn add_dependencies(&self, graph: &mut Graph) {
        // A write without a known end may never have happened.
        let mut done: Vec<(Write, u64)> = self.writes.values().filter_map(|w| Some((*w, w.returned?))).collect();
        done.sort_by_key(|(write, _)| write.call);
        // For each index, the earliest end from there on.
        let mut ends = vec![u64::MAX; done.len() + 1];
        for (index, (_, returned)) in done.iter().enumerate().rev() {
            ends[index] = ends[index + 1].min(*returned);
        }
        for (value, reader) in &self.reads {
            let seen = self.writes.get(value);
            if let Some(seen) = seen.filter(|seen| seen.node != *reader) {
                graph.add_edge(seen.node, *reader, EdgeReason::Seen);
            }
            // A value that no operation wrote was there before all writes.
            let Some(end) = seen.map_or(Some(0), |seen| seen.returned) else { continue };
            let from = done.partition_point(|(write, _)| write.call <= end);
            // Only the first ones: real time orders the others after them.
            for (write, _) in done[from..].iter().take_while(|(write, _)| write.call <= ends[from]) {
                if write.node != *reader {
                    graph.add_edge(*reader, write.node, EdgeReason::NotSeen);
                }
            }
        }
    }
}

/// Two reads of the same accounts that contradict each other; none if there are none.
pub(super) fn find_fractured_read(reads: &[MultiAccountRead], moves: &[PossibleTransfer]) -> Option<Vec<usize>> {
    let mut sets: BTreeMap<&[AccountId], Vec<&MultiAccountRead>> = BTreeMap::new();
    for read in reads.iter().filter(|read| read.accounts.len() > 1) {
        sets.entry(&read.accounts).or_default().push(read);
    }
    let mut by_side = MovesBySide::new();
    for moved in moves {
        for (side, account) in moved.sides.into_iter().enumerate() {
            by_side.entry((account, side)).or_default().push(moved);
        }
    }
    let mut repeated = sets.into_iter().filter(|(_, reads)| reads.len() > 1);
    repeated.find_map(|(accounts, reads)| find_contradiction(&accounts.iter().copied().collect(), &reads, &by_side))
}

/// The transfers that debit or credit each account, so that a set of accounts only visits its own.
type MovesBySide<'a> = BTreeMap<(AccountId, usize), Vec<&'a PossibleTransfer>>;

fn find_contradiction(
    accounts: &BTreeSet<AccountId>,
    reads: &[&MultiAccountRead],
    moves: &MovesBySide<'_>,
) -> Option<Vec<usize>> {
    let crossing = |side: usize| {
        let own = accounts.iter().filter_map(move |account| moves.get(&(*account, side))).flatten();
        own.filter(move |moved| !accounts.contains(&moved.sides[1 - side]))
    };
    let certain = |side| Sums::new(crossing(side).filter_map(|moved| Some((moved.returned?, moved.amount.min))));
    let possible = |side| Sums::new(crossing(side).map(|moved| (moved.call, moved.amount.max)));
    let certain_out = certain(DEBIT);
    let possible_out = possible(DEBIT);
    let certain_in = certain(CREDIT);
    let possible_in = possible(CREDIT);
    // Minimum and maximum of the initial sum, if this read is correct.
    let before = |read: &MultiAccountRead| {
        let call = read.call;
        let end = read.returned.saturating_add(1);
        let most = possible_in.before(end).saturating_sub(certain_out.before(call));
        let least = certain_in.before(call).saturating_sub(possible_out.before(end));
        AmountRange { min: read.total.saturating_sub(most), max: read.total.saturating_sub(least) }
    };
    let highest = reads.iter().max_by_key(|read| before(read).min)?;
    let lowest = reads.iter().min_by_key(|read| before(read).max)?;
    (before(highest).min > before(lowest).max).then(|| vec![highest.name, lowest.name])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joint(name: usize, call: u64, steps: &[(&str, KeyEffect)]) -> MultiKeyOperation {
        let key = |name: &str| Key::new(name.to_owned()).expect("a key");
        let steps = steps.iter().map(|(name, step)| (key(name), step.clone())).collect();
        MultiKeyOperation { name, call, returned: Some(call + 5), steps, turnover: BTreeMap::new() }
    }

    fn read(value: &str) -> KeyEffect {
        KeyEffect::Read(value.into())
    }

    fn write(value: &str) -> KeyEffect {
        KeyEffect::Write(value.into())
    }

    #[test]
    fn a_read_that_sees_half_of_a_write_has_no_order() {
        let both = |name, call, value: &str| joint(name, call, &[("a", write(value)), ("b", write(value))]);
        let mut joints = vec![both(0, 10, "1"), both(1, 20, "2"), joint(2, 21, &[("a", read("2")), ("b", read("2"))])];
        assert_eq!(find_cycle(&joints), None);
        joints.push(joint(3, 22, &[("a", read("1")), ("b", read("2"))]));
        let mut found = find_cycle(&joints).expect("it cannot be ordered");
        found.sort_unstable();
        assert_eq!(found, [1, 3]);
        joints.pop();
        // Before the first write there was no value.
        joints.push(joint(3, 11, &[("a", read("")), ("b", read("1"))]));
        assert!(find_cycle(&joints).is_some());
    }

    #[test]
    fn values_that_were_written_twice_demand_nothing() {
        let joints = [
            joint(0, 10, &[("a", write("1")), ("b", write("1"))]),
            joint(1, 20, &[("a", write("1")), ("b", write("2"))]),
            joint(2, 30, &[("a", read("1")), ("b", read("2"))]),
        ];
        assert_eq!(find_cycle(&joints), None);
    }

    #[test]
    fn reads_that_saw_two_transfers_in_opposite_orders_have_no_order() {
        let a = AccountId(1);
        let b = AccountId(2);
        let c = AccountId(3);
        let read = |name, call, found: &[(AccountId, i128)]| MultiKeyOperation {
            turnover: found.iter().copied().collect(),
            ..joint(name, call, &[])
        };
        // One read finds what `a` has received but not what `b` has, the other the reverse. They read different
        // accounts.
        let mut joints = vec![read(0, 10, &[(a, 7), (b, 0)]), read(1, 12, &[(a, 7), (b, 7), (c, 0)])];
        assert_eq!(find_cycle(&joints), None);
        joints.push(read(2, 11, &[(a, 0), (b, 7), (c, 0)]));
        let mut found = find_cycle(&joints).expect("they cannot be ordered");
        found.sort_unstable();
        assert_eq!(found, [0, 2]);
    }

    #[test]
    fn several_accounts_change_only_by_what_crosses_their_border() {
        let a = AccountId(1);
        let b = AccountId(2);
        let outside = AccountId(3);
        let moved = |call, sides, amount| PossibleTransfer {
            call,
            returned: Some(call + 5),
            sides,
            amount: AmountRange::exactly(amount),
        };
        let moves = [moved(10, [a, b], 7), moved(20, [b, outside], 3)];
        let read = |name, call, total| MultiAccountRead { name, call, returned: call + 2, accounts: vec![a, b], total };
        assert_eq!(
            find_fractured_read(&[read(0, 1, 100), read(1, 11, 100), read(2, 22, 97), read(3, 30, 97)], &moves),
            None
        );
        // One account had been debited, the other not yet credited.
        assert_eq!(find_fractured_read(&[read(0, 1, 100), read(1, 12, 93)], &moves), Some(vec![0, 1]));
        assert_eq!(find_fractured_read(&[read(0, 1, 100), read(1, 30, 100)], &moves), Some(vec![1, 0]), "3 are gone");
    }

    #[test]
    fn the_last_of_many_sets_of_accounts_is_checked() {
        let read = |name: usize| {
            let accounts = vec![AccountId(1), AccountId(2 + name as u128 / 2)];
            MultiAccountRead { name, call: 1, returned: 2, accounts, total: if name == 1999 { 93 } else { 100 } }
        };
        assert_eq!(find_fractured_read(&(0..2000).map(read).collect::<Vec<_>>(), &[]), Some(vec![1998, 1999]));
    }
}
