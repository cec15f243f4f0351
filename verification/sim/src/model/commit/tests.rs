//! Compares searches with and without the partial-order reduction, within small bounds.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::*;

/// What a complete search has reached.
struct Reached {
    states: usize,
    /// The hash of the groups, nodes and clients of each state, with whether nothing was in flight.
    situations: BTreeSet<(u64, bool)>,
}

fn search(options: &Options) -> Reached {
    let model = CommitModel::new(ModelName::Commit, options);
    let mut seen = BTreeSet::new();
    let mut situations = BTreeSet::new();
    let mut open = model.init_states();
    while let Some(state) = open.pop() {
        assert_eq!(state.violation, None);
        if seen.insert(hash(&state)) {
            situations.insert((hash(&(&state.groups, &state.nodes, &state.clients)), state.is_quiet()));
            open.extend(model.next_states(&state));
        }
    }
    Reached { states: seen.len(), situations }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[test]
fn delivering_to_followers_first_reaches_the_same_situations_in_fewer_states() {
    let bounds = Options { bundles: true, timers: 0, retries: 0, ..Options::of(ModelName::Commit) };
    for options in [Options { duplicates: 1, ..bounds.clone() }, Options { drops: 1, ..bounds }] {
        let reduced = search(&options);
        // A limit of depth turns the reduction off.
        let whole = search(&Options { depth: Some(usize::MAX), ..options });
        assert!(reduced.situations == whole.situations);
        assert!(reduced.states < whole.states, "{} of {} states", reduced.states, whole.states);
    }
}
