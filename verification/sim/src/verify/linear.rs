//! Checks whether operations on registers or keys are linearizable: whether each seems to take effect at one moment
//! between its call and its return (Herlihy and Wing, *Linearizability*, 1990). An operation on several keys takes
//! effect on all of them at the same moment: that is strict serializability.
//!
//! The search is in [`search`](super::search). This file has the effects of operations, and finds the smallest part of
//! a wrong history that is still wrong.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ShouldStop;
use super::search::SearchPlan;

/// Search steps to spend on finding a smaller wrong part of a history.
const SHRINK_BUDGET: u64 = 400_000;
/// Search steps for one attempt at that.
const ATTEMPT_BUDGET: u64 = 20_000;

/// The value of a register or key.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum RegisterState {
    /// This value.
    Known(Arc<str>),
    /// An unknown value that ends with this.
    EndsWith(Arc<str>),
    /// An unknown number, plus this.
    Offset(i64),
    /// A value that no operation has read.
    Unseen,
}

impl RegisterState {
    pub fn known(text: &str) -> RegisterState {
        RegisterState::Known(text.into())
    }

    pub fn any() -> RegisterState {
        RegisterState::EndsWith("".into())
    }

    pub(super) fn may_be(&self, value: &str) -> bool {
        match self {
            RegisterState::Known(text) => **text == *value,
            RegisterState::EndsWith(end) => value.ends_with(&**end),
            RegisterState::Offset(_) => value.parse::<i64>().is_ok(),
            RegisterState::Unseen => false,
        }
    }

    /// Whether it can become this value by appending.
    pub(super) fn may_grow_to(&self, value: &str) -> bool {
        match self {
            RegisterState::Known(text) => value.starts_with(&**text),
            RegisterState::EndsWith(end) => value.contains(&**end),
            RegisterState::Offset(_) => true,
            RegisterState::Unseen => false,
        }
    }

    /// Whether it can become this value by adding a number between these two.
    pub(super) fn may_move_to(&self, value: &str, (least, most): (i64, i64)) -> bool {
        let (RegisterState::Known(text), Ok(value)) = (self, value.parse::<i64>()) else { return true };
        text.parse::<i64>().is_ok_and(|text| (text.saturating_add(least)..=text.saturating_add(most)).contains(&value))
    }

    /// The state after a step; nothing if the step is impossible here.
    pub(super) fn after(&self, step: &KeyEffect) -> Option<RegisterState> {
        match step {
            KeyEffect::Read(value) => self.may_be(value).then(|| RegisterState::Known(value.clone())),
            KeyEffect::Write(value) => Some(RegisterState::Known(value.clone())),
            KeyEffect::Cas(old, new) => self.may_be(old).then(|| RegisterState::Known(new.clone())),
            KeyEffect::Append(end) => Some(match self {
                RegisterState::Known(text) => RegisterState::Known(format!("{text}{end}").into()),
                RegisterState::EndsWith(text) => RegisterState::EndsWith(format!("{text}{end}").into()),
                RegisterState::Offset(_) => RegisterState::EndsWith(end.clone()),
                RegisterState::Unseen => RegisterState::Unseen,
            }),
            KeyEffect::Add(delta) => match self {
                RegisterState::Known(text) => {
                    Some(RegisterState::known(&text.parse::<i64>().ok()?.checked_add(*delta)?.to_string()))
                }
                RegisterState::EndsWith(text) if text.is_empty() => Some(RegisterState::Offset(*delta)),
                RegisterState::EndsWith(_) => Some(RegisterState::any()),
                RegisterState::Offset(sum) => Some(RegisterState::Offset(sum.checked_add(*delta)?)),
                RegisterState::Unseen => Some(RegisterState::any()),
            },
            KeyEffect::UnknownWrite => Some(RegisterState::any()),
        }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum KeyEffect {
    Read(Arc<str>),
    Write(Arc<str>),
    /// Reads the first value and writes the second.
    Cas(Arc<str>, Arc<str>),
    Append(Arc<str>),
    /// Adds this to a number.
    Add(i64),
    UnknownWrite,
}

impl KeyEffect {
    pub(super) fn observes(&self) -> Option<&Arc<str>> {
        match self {
            KeyEffect::Read(value) | KeyEffect::Cas(value, _) => Some(value),
            KeyEffect::Write(_) | KeyEffect::Append(_) | KeyEffect::Add(_) | KeyEffect::UnknownWrite => None,
        }
    }

    /// The value that it writes, or the end of it, as far as known.
    pub(super) fn written(&self) -> Option<&Arc<str>> {
        match self {
            KeyEffect::Read(_) | KeyEffect::Add(_) | KeyEffect::UnknownWrite => None,
            KeyEffect::Write(value) | KeyEffect::Cas(_, value) | KeyEffect::Append(value) => Some(value),
        }
    }

    /// Whether a value may be the one that this step has written.
    pub(super) fn may_have_written(&self, value: &str) -> bool {
        match self {
            KeyEffect::Append(end) => !end.is_empty() && value.ends_with(&**end),
            _ => self.written().is_some_and(|left| **left == *value),
        }
    }
}

/// An operation with its call and return. The times may be any numbers that give their order.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The caller's name for it.
    pub name: usize,
    pub call: u64,
    /// When it returned; nothing if its outcome is unknown.
    pub returned: Option<u64>,
    /// Its steps in order: the number of a key, and the effect.
    pub steps: Vec<(u32, KeyEffect)>,
}

impl Operation {
    pub fn one(name: usize, call: u64, returned: Option<u64>, step: KeyEffect) -> Operation {
        Operation { name, call, returned, steps: vec![(0, step)] }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SearchResult {
    /// There is a valid order.
    Good,
    /// There is no valid order for the operations up to the return at this time.
    Bad(u64),
    /// The budget was not sufficient.
    Undecided,
    /// Too many operations are open at the same time, or the search needs too much memory.
    TooMany,
}

/// The amount of work that a check may take.
pub struct Budget<'a> {
    steps: u64,
    should_stop: ShouldStop<'a>,
}

impl<'a> Budget<'a> {
    /// At most this many steps, and only until `should_stop` returns true; it is called now and then.
    pub fn new(steps: u64, should_stop: ShouldStop<'a>) -> Budget<'a> {
        Budget { steps, should_stop }
    }

    /// Uses one step; false if none is left.
    pub(super) fn take(&mut self) -> bool {
        self.steps = self.steps.saturating_sub(1);
        self.steps > 0 && (!self.steps.is_multiple_of(4096) || !(self.should_stop)())
    }
}

/// Checks operations on keys that all begin with the value `initial`.
pub fn check(operations: &[Operation], initial: &RegisterState, budget: &mut Budget<'_>) -> SearchResult {
    match SearchPlan::new(relevant(operations), initial) {
        Some(plan) => plan.search(initial, budget),
        None => SearchResult::TooMany,
    }
}

/// Leaves out operations that cannot matter: those of unknown outcome that only read, or write only values that no
/// other one has read.
fn relevant(operations: &[Operation]) -> Vec<&Operation> {
    let mut seen: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for operation in operations {
        // What an operation of unknown outcome has read may be evidence that it took effect.
        let has_evidence =
            operation.returned.is_some() || operation.steps.iter().any(|(_, step)| step.written().is_some());
        for (key, step) in operation.steps.iter().filter(|_| has_evidence) {
            seen.entry(*key).or_default().extend(step.observes().map(|value| &**value));
        }
    }
    for values in seen.values_mut() {
        values.sort_unstable();
        values.dedup();
    }
    let matters = |(key, step): &(u32, KeyEffect)| match step {
        KeyEffect::UnknownWrite | KeyEffect::Add(_) => true,
        _ => step
            .written()
            .is_some_and(|left| seen.get(key).is_some_and(|seen| seen.iter().any(|value| value.contains(&**left)))),
    };
    let matters = |operation: &&Operation| operation.returned.is_some() || operation.steps.iter().any(matters);
    operations.iter().filter(matters).collect()
}

/// For operations without a valid order up to the return at `at`: a small subset that already has none, whatever the
/// others did. Returns their names, in the order of their calls.
pub fn shrink(operations: &[Operation], initial: &RegisterState, at: u64, should_stop: ShouldStop<'_>) -> Vec<usize> {
    let mut part: Vec<Operation> = operations
        .iter()
        .filter(|operation| operation.call < at)
        .map(|operation| Operation { returned: operation.returned.filter(|end| *end <= at), ..operation.clone() })
        .collect();
    let mut tries = Shrinker { initial: initial.clone(), left: SHRINK_BUDGET, should_stop };
    tries.end_early(&mut part);
    tries.begin_late(&mut part);
    tries.thin_out(&mut part);
    part.retain(|operation| operation.returned.is_some());
    part.sort_by_key(|operation| operation.call);
    part.iter().map(|operation| operation.name).collect()
}

/// Looks for smaller wrong subsets while the budget lasts.
struct Shrinker<'a> {
    initial: RegisterState,
    left: u64,
    should_stop: ShouldStop<'a>,
}

impl Shrinker<'_> {
    fn is_bad(&mut self, part: &[Operation], initial: &RegisterState) -> bool {
        let allowed = self.left.min(ATTEMPT_BUDGET);
        let mut budget = Budget::new(allowed, self.should_stop);
        let result = check(part, initial, &mut budget);
        self.left -= allowed - budget.steps;
        matches!(result, SearchResult::Bad(_))
    }

    /// Ignores all returns after the earliest one up to which there is no valid order.
    fn end_early(&mut self, part: &mut Vec<Operation>) {
        let until = |part: &[Operation], time: u64| -> Vec<Operation> {
            let called = part.iter().filter(|operation| operation.call < time);
            let cut = |operation: &Operation| Operation {
                returned: operation.returned.filter(|end| *end <= time),
                ..operation.clone()
            };
            called.map(cut).collect()
        };
        let mut times: Vec<u64> = part.iter().filter_map(|operation| operation.returned).collect();
        times.sort_unstable();
        let initial = self.initial.clone();
        let first = times.partition_point(|time| !self.is_bad(&until(part, *time), &initial));
        if let Some(time) = times.get(first) {
            *part = until(part, *time);
        }
    }

    /// Leaves out operations that ended before the latest moment from which on there is no valid order, whatever the
    /// values were then.
    fn begin_late(&mut self, part: &mut Vec<Operation>) {
        if !self.is_bad(part, &RegisterState::any()) {
            return; // The initial values matter.
        }
        self.initial = RegisterState::any();
        let behind = |part: &[Operation], time: u64| -> Vec<Operation> {
            part.iter().filter(|operation| operation.returned.is_none_or(|end| end > time)).cloned().collect()
        };
        let mut times: Vec<u64> = part.iter().filter_map(|operation| operation.returned).collect();
        times.sort_unstable();
        let bad = times.partition_point(|time| self.is_bad(&behind(part, *time), &RegisterState::any()));
        if let Some(time) = bad.checked_sub(1).map(|last| times[last]) {
            *part = behind(part, time);
        }
    }

    /// Treats the outcomes of operations as unknown wherever the rest still has no valid order: of many at once first,
    /// then one by one.
    fn thin_out(&mut self, part: &mut [Operation]) {
        let mut size = part.len().next_power_of_two() / 2;
        while size > 0 {
            for first in (0..part.len()).step_by(size).rev() {
                let last = part.len().min(first + size);
                let returned: Vec<Option<u64>> =
                    part[first..last].iter_mut().map(|operation| operation.returned.take()).collect();
                let has_changed = returned.iter().any(Option::is_some);
                let initial = self.initial.clone();
                if has_changed && !self.is_bad(part, &initial) {
                    for (operation, returned) in part[first..last].iter_mut().zip(returned) {
                        operation.returned = returned;
                    }
                }
            }
            size /= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::rng::Rng;

    use super::*;
    use crate::draw::between;

    fn step(text: &str) -> KeyEffect {
        let words: Vec<&str> = text.split(' ').collect();
        match words[..] {
            ["r", value] => KeyEffect::Read(value.into()),
            ["w", value] => KeyEffect::Write(value.into()),
            ["c", old, new] => KeyEffect::Cas(old.into(), new.into()),
            ["a", end] => KeyEffect::Append(end.into()),
            _ => panic!("{text}"),
        }
    }

    /// Parses lines like `w 1: 0 5`, without a return if it is unknown.
    fn operations(lines: &[&str]) -> Vec<Operation> {
        let read = |(name, line): (usize, &&str)| {
            let (text, times) = line.split_once(": ").expect("a colon");
            let mut times = times.split(' ').map(|time| time.parse().expect("a time"));
            let call = times.next().expect("a call");
            let returned = times.next();
            Operation::one(name, call, returned, step(text))
        };
        lines.iter().enumerate().map(read).collect()
    }

    fn check_lines(lines: &[&str]) -> SearchResult {
        check(&operations(lines), &RegisterState::known("0"), &mut Budget::new(u64::MAX, &|| false))
    }

    fn core(lines: &[&str]) -> Vec<usize> {
        let operations = operations(lines);
        let initial = RegisterState::known("0");
        let result = check(&operations, &initial, &mut Budget::new(u64::MAX, &|| false));
        let SearchResult::Bad(at) = result else { panic!("{result:?}") };
        shrink(&operations, &initial, at, &|| false)
    }

    #[test]
    fn operations_that_overlap_take_effect_in_any_order_and_others_in_theirs() {
        assert_eq!(check_lines(&["w 1: 0 10", "r 0: 1 2", "r 1: 3 4", "r 1: 11 12"]), SearchResult::Good);
        assert_eq!(check_lines(&["w 1: 0 10", "r 1: 1 2", "r 0: 3 4"]), SearchResult::Bad(4), "back in time");
        assert_eq!(check_lines(&["w 1: 0 1", "r 0: 2 3"]), SearchResult::Bad(3), "stale");
        assert_eq!(check_lines(&["w 1: 0 1", "w 2: 2 9", "c 1 3: 3 4", "r 2: 10 11"]), SearchResult::Good);
        assert_eq!(check_lines(&["w 1: 0 1", "c 1 2: 2 5", "c 1 3: 2 6"]), SearchResult::Bad(6), "a lost update");
        assert_eq!(check_lines(&["a x: 0 5", "a y: 1 6", "r 0yx: 7 8"]), SearchResult::Good);
        assert_eq!(check_lines(&["a x: 0 1", "a y: 2 6", "r 0yx: 7 8"]), SearchResult::Bad(8));
    }

    #[test]
    fn what_is_unknown_may_take_effect_at_any_time_or_never() {
        assert_eq!(check_lines(&["w 1: 0", "r 0: 1 2", "r 1: 3 4"]), SearchResult::Good);
        assert_eq!(check_lines(&["w 1: 0", "r 1: 1 2", "r 0: 3 4"]), SearchResult::Bad(4));
        assert_eq!(check_lines(&["w 1: 5", "r 1: 1 2"]), SearchResult::Bad(2), "before it was called");
        assert_eq!(check_lines(&["w 1: 0", "w 1: 0", "r 1: 1 2", "w 0: 3 4", "r 1: 5 6"]), SearchResult::Good);
    }

    #[test]
    fn of_a_bad_history_the_part_is_told_that_is_bad_by_itself() {
        let mut lines: Vec<String> = (0..200).map(|n| format!("w {n}: {} {}", n * 10 + 1, n * 10 + 5)).collect();
        lines.extend((0..200).map(|n| format!("r {n}: {} {}", n * 10 + 6, n * 10 + 8)));
        lines.push("r 170: 1986 1987".to_owned());
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        assert_eq!(core(&lines), [198, 400], "the last write, and what was read after it");
        assert_eq!(core(&["w 1: 0 9", "r 1: 1 2", "r 0: 3 4"]), [1, 2]);
        assert_eq!(core(&["r 7: 1 2"]), [0]);
    }

    #[test]
    fn who_has_no_time_left_does_not_say_good() {
        let lines = ["w 1: 0 9", "w 2: 0 9", "w 3: 0 9", "r 2: 10 11"];
        let result = check(&operations(&lines), &RegisterState::known("0"), &mut Budget::new(3, &|| false));
        assert_eq!(result, SearchResult::Undecided);
        let many: Vec<Operation> = (0..=super::super::search::MAX_OPEN)
            .map(|name| Operation::one(name, 0, Some(1), KeyEffect::Write("1".into())))
            .collect();
        assert_eq!(
            check(&many, &RegisterState::known("0"), &mut Budget::new(u64::MAX, &|| false)),
            SearchResult::TooMany
        );
    }

    /// The same check by trying every order: the next operation may be any that was called before all remaining ones
    /// had returned.
    fn explained(left: &[&Operation], held: &BTreeMap<u32, RegisterState>) -> bool {
        if left.iter().all(|operation| operation.returned.is_none()) {
            return true;
        }
        let first_return = left.iter().filter_map(|operation| operation.returned).min().unwrap_or(u64::MAX);
        left.iter().enumerate().filter(|(_, operation)| operation.call < first_return).any(|(index, operation)| {
            let mut rest = left.to_vec();
            let mut held = held.clone();
            rest.remove(index);
            let mut fits = |(key, step): &(u32, KeyEffect)| {
                let after = held[key].after(step);
                after.map(|after| held.insert(*key, after)).is_some()
            };
            operation.steps.iter().all(&mut fits) && explained(&rest, &held)
        })
    }

    /// A random step of one kind: on registers, on strings with appends, or on numbers with additions.
    fn drawn(rng: &mut Rng, kind: u64) -> KeyEffect {
        let mut one = |values: &[&'static str]| values[rng.below(values.len() as u64) as usize];
        let numbers = ["0", "1", "2"];
        let texts = ["a", "b", "ab"];
        let longer = ["0", "0a", "0ab", "b", "ba", "aba", "0ba"];
        match (kind, one(&["read", "read", "write", "change"])) {
            (0, "read") => KeyEffect::Read(one(&numbers).into()),
            (0, "write") => KeyEffect::Write(one(&numbers).into()),
            (0, _) => KeyEffect::Cas(one(&numbers).into(), one(&numbers).into()),
            (1, "read") => KeyEffect::Read(one(&longer).into()),
            (1, "write") => KeyEffect::Write(one(&texts).into()),
            (1, _) => KeyEffect::Append(one(&texts).into()),
            (_, "read") => KeyEffect::Read(one(&["0", "1", "2", "-1", "3"]).into()),
            _ => KeyEffect::Add(if one(&["up", "down"]) == "up" { 1 } else { -1 }),
        }
    }

    #[test]
    fn it_is_the_same_as_trying_every_order() {
        let mut verdicts = [[0; 2]; 6];
        for seed in 0..4_000 {
            let mut rng = Rng::new(seed);
            let kind = seed % 3;
            let keys = 1 + seed / 3 % 2;
            let initial = if rng.chance(90) { RegisterState::known("0") } else { RegisterState::any() };
            let operations: Vec<Operation> = (0..between(&mut rng, 2, 7))
                .map(|name| {
                    let call = rng.below(16);
                    let returned = (!rng.chance(20)).then(|| call + 1 + rng.below(8));
                    // No two events at the same time, and returns after calls.
                    let returned = returned.map(|at| at * 32 + 16 + name);
                    let count = if keys == 1 { 1 } else { between(&mut rng, 1, 3) };
                    let steps = (0..count).map(|_| (rng.below(keys) as u32, drawn(&mut rng, kind))).collect();
                    Operation { name: name as usize, call: call * 32 + name, returned, steps }
                })
                .collect();
            let all: Vec<&Operation> = operations.iter().collect();
            let expected = explained(&all, &(0..2).map(|key| (key, initial.clone())).collect());
            let found = check(&operations, &initial, &mut Budget::new(u64::MAX, &|| false));
            assert_eq!(found == SearchResult::Good, expected, "seed {seed}: {found:?} {operations:?}");
            if let SearchResult::Bad(at) = found {
                let part = shrink(&operations, &initial, at, &|| false);
                assert!(!part.is_empty(), "seed {seed}: {operations:?}");
            }
            verdicts[(kind * 2 + keys - 1) as usize][usize::from(expected)] += 1;
        }
        assert!(verdicts.as_flattened().iter().all(|count| *count > 30), "{verdicts:?}");
    }
}
