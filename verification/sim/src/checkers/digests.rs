//! Replicas have the same state at the same position: digest, totals and log time. Log time and date are the greatest
//! values of all entries so far, so they never go back. A shard that arrives brings a date, too.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::Totals;
use drachma_protocol::time::{Date, LogTime};

use super::{AppliedEntries, Checker, ChosenEntry, FinalState, Verdict};

/// Compares the states of replicas at equal log positions.
#[derive(Default)]
pub struct Digests {
    groups: BTreeMap<GroupId, Group>,
}

#[derive(Default)]
struct Group {
    // The log time and date after each entry.
    times: Vec<(LogTime, Date)>,
    // By applied length: the totals, and the node that reported them.
    states: BTreeMap<u64, (Totals, NodeId)>,
}

impl Checker for Digests {
    fn name(&self) -> &'static str {
        "digests"
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        let times = &mut self.groups.entry(chosen.group).or_default().times;
        let (time, date) = times.last().copied().unwrap_or_default();
        times.push((time.max(chosen.entry.time), date.max(chosen.date())));
        Ok(())
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        let AppliedEntries { node, group, until, .. } = *applied;
        let Some(state) = applied.state else { return Ok(()) };
        let known = self.groups.entry(group).or_default();
        let expected = known.times.get((until.0 as usize).wrapping_sub(1));
        let times = (state.time, state.date);
        if expected.is_some_and(|expected| *expected != times) {
            return Err(format!("{group} on {node} at {until}: {times:?} instead of {expected:?}"));
        }
        match known.states.get(&until.0) {
            None => {
                known.states.insert(until.0, (state.totals.clone(), node));
                Ok(())
            }
            Some((totals, _)) if totals == state.totals => Ok(()),
            Some((totals, first)) => {
                let own = state.totals;
                Err(format!("{group} at {until}: {node} has {own:?}, {first} had {totals:?}"))
            }
        }
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        for (group, first) in end.furthest() {
            for other in end.groups.get(&group).into_iter().flatten() {
                if other.totals.applied != first.totals.applied {
                    continue; // It lags; that is not this property.
                }
                if other.totals != first.totals || other.posted != first.posted || other.accounts != first.accounts {
                    let one = &first.totals;
                    let two = &other.totals;
                    return Err(format!("{group} ends unequal: {one:?} on {}, {two:?} on {}", first.node, other.node));
                }
            }
        }
        Ok(())
    }
}
