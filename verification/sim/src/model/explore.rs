//! Runs the checker on a model and reports its findings.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hash;
use std::net::SocketAddr;
use std::time::Duration;

use stateright::report::{ReportData, ReportDiscovery, Reporter};
use stateright::{Checker, CheckerBuilder, Expectation, HasDiscoveries, Model, Path, Property, UniformChooser};

use super::{Options, Search};

pub(super) trait ModelState: Clone + fmt::Debug + Hash + PartialEq + Send + Sync + 'static {}
impl<T: Clone + fmt::Debug + Hash + PartialEq + Send + Sync + 'static> ModelState for T {}

/// The requirements of the checker on a step.
pub(super) trait ModelAction: Clone + fmt::Debug + PartialEq + Send + Sync + 'static {}
impl<T: Clone + fmt::Debug + PartialEq + Send + Sync + 'static> ModelAction for T {}

/// A model that can describe its paths.
pub(super) trait Describe:
    Model<State: ModelState, Action: ModelAction> + Send + Sync + Sized + 'static
{
    fn describe(&self, action: &Self::Action) -> String;

    /// What the step changed, one line each.
    fn changes(&self, before: &Self::State, after: &Self::State) -> Vec<String>;

    /// What should happen sometimes. What the bounds rule out is not searched for.
    fn sometimes(&self) -> Vec<Sometimes<Self>>;
}

/// Something that should happen.
pub(super) struct Sometimes<M: Model> {
    pub(super) name: &'static str,
    pub(super) seen: fn(&M, &M::State) -> bool,
    /// The option that would allow it, if the bounds rule it out.
    pub(super) needs: Option<&'static str>,
}

impl<M: Model> Sometimes<M> {
    pub(super) fn new(name: &'static str, seen: fn(&M, &M::State) -> bool) -> Sometimes<M> {
        Sometimes { name, seen, needs: None }
    }

    /// Marks that it needs a fault or a command which the bounds may not allow.
    pub(super) fn needs(mut self, option: &'static str, given: bool) -> Sometimes<M> {
        if !given {
            self.needs.get_or_insert(option);
        }
        self
    }
}

/// The properties of a model: what must always hold, and what should happen within the bounds.
pub(super) fn properties<M: Describe>(model: &M, mut always: Vec<Property<M>>) -> Vec<Property<M>> {
    let possible = model.sometimes().into_iter().filter(|one| one.needs.is_none());
    always.extend(possible.map(|one| Property::sometimes(one.name, one.seen)));
    always
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PropertyKind {
    /// It holds in every state.
    Always,
    /// It holds in at least one state: the model does something.
    Sometimes,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PathStep {
    pub action: String,
    pub changes: Vec<String>,
}

/// The result for a property, with a path: a counterexample for `Always`, an example for `Sometimes`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PropertyResult {
    pub name: &'static str,
    pub claim: PropertyKind,
    /// A path to it, if one was found within the bounds. A counterexample is shortest if the search is breadth-first;
    /// an example needs [`Options::examples`].
    pub path: Option<Vec<PathStep>>,
    /// The bounds rule it out; this option would allow it.
    pub needs: Option<&'static str>,
}

impl PropertyResult {
    pub fn is_broken(&self) -> bool {
        self.claim == PropertyKind::Always && self.path.is_some()
    }

    /// Whether it should happen but was not found.
    pub fn is_missing(&self) -> bool {
        self.claim == PropertyKind::Sometimes && self.path.is_none() && self.needs.is_none()
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct SearchProgress {
    /// States generated, repeated ones included.
    pub generated: usize,
    /// Distinct states; for a simulation, the same as `generated`.
    pub unique: usize,
    /// Length of the longest path.
    pub depth: usize,
    /// Time since the search began.
    pub elapsed: Duration,
}

#[derive(Clone, Debug)]
pub struct SearchReport {
    pub progress: SearchProgress,
    /// Every state within the bounds of the model was visited; otherwise a bound of the search was reached.
    pub exhausted: bool,
    pub verdicts: Vec<PropertyResult>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Conclusion {
    /// Every state within the bounds is correct, and everything that should happen does.
    Complete,
    /// The search ended at a limit. The visited states are correct, and most of what should happen does.
    Partial,
    /// Too little has happened for the absence of a violation to mean anything.
    Undecided,
    /// Every state was visited, and something that should happen never does.
    Unreachable,
    /// An `Always` property is violated.
    Violated,
}

impl SearchReport {
    pub fn is_broken(&self) -> bool {
        self.verdicts.iter().any(PropertyResult::is_broken)
    }

    /// The numbers of `Sometimes` properties that were reached, and that the bounds allow.
    pub fn reached(&self) -> (usize, usize) {
        let is_reached = |verdict: &&PropertyResult| verdict.claim == PropertyKind::Sometimes && verdict.path.is_some();
        let reached = self.verdicts.iter().filter(is_reached).count();
        (reached, reached + self.verdicts.iter().filter(|verdict| verdict.is_missing()).count())
    }

    pub fn conclusion(&self) -> Conclusion {
        let (reached, possible) = self.reached();
        if self.is_broken() {
            Conclusion::Violated
        } else if self.exhausted && reached < possible {
            Conclusion::Unreachable
        } else if 2 * reached <= possible {
            Conclusion::Undecided
        } else if self.exhausted {
            Conclusion::Complete
        } else {
            Conclusion::Partial
        }
    }

    fn shortest_counterexample(&self) -> Option<usize> {
        let broken = self.verdicts.iter().filter(|verdict| verdict.is_broken());
        broken.filter_map(|verdict| verdict.path.as_ref().map(Vec::len)).min()
    }
}

struct ProgressReporter<'a> {
    on_progress: &'a (dyn Fn(SearchProgress) + Sync),
    last: SearchProgress,
}

impl<M: Model> Reporter<M> for ProgressReporter<'_> {
    fn report_checking(&mut self, data: ReportData) {
        self.last = SearchProgress {
            generated: data.total_states,
            unique: data.unique_states,
            depth: data.max_depth.saturating_sub(1),
            elapsed: data.duration,
        };
        if !data.done {
            (self.on_progress)(self.last);
        }
    }

    fn report_discoveries(&mut self, _: &M, _: BTreeMap<&'static str, ReportDiscovery<M>>) {}

    fn delay(&self) -> Duration {
        Duration::from_millis(200)
    }
}

/// The checker counts the states of a path from 1 and leaves out those at its bound.
fn bound(depth: usize) -> usize {
    depth + 2
}

fn builder<M: Describe>(model: M, options: &Options) -> CheckerBuilder<M> {
    let mut builder = model.checker().threads(options.threads).finish_when(HasDiscoveries::AnyFailures);
    if let Some(depth) = options.depth {
        builder = builder.target_max_depth(bound(depth));
    }
    if let Some(states) = options.states {
        builder = builder.target_state_count(states);
    }
    builder
}

/// Searches a model. After a counterexample it searches for shorter ones until there is none: the checker looks at many
/// states in parallel and keeps the last counterexample that it finds.
pub(super) fn explore<M: Describe>(
    make: &dyn Fn(&Options) -> M,
    options: &Options,
    on_progress: &(dyn Fn(SearchProgress) + Sync),
) -> SearchReport {
    let mut report = search(make, options, on_progress);
    if options.search != Search::Breadth {
        return report;
    }
    while let Some(steps) = report.shortest_counterexample().filter(|steps| *steps > 0) {
        let next = search(make, &exhaustive_to_depth(options, steps - 1), on_progress);
        if !next.is_broken() {
            return report;
        }
        report = next;
    }
    if options.examples && !report.is_broken() {
        find_examples(make, options, on_progress, &mut report);
    }
    report
}

/// A complete search up to some depth. With one thread, states are visited by distance, so none is left out.
fn exhaustive_to_depth(options: &Options, depth: usize) -> Options {
    Options { depth: Some(depth), threads: 1, ..options.clone() }
}

/// Replaces the paths of `Sometimes` properties by shortest ones: the checker keeps the last path that it finds.
fn find_examples<M: Describe>(
    make: &dyn Fn(&Options) -> M,
    options: &Options,
    on_progress: &(dyn Fn(SearchProgress) + Sync),
    report: &mut SearchReport,
) {
    let longest = report.verdicts.iter().filter_map(|verdict| verdict.path.as_ref().map(Vec::len)).max().unwrap_or(0);
    let mut open: Vec<&mut PropertyResult> =
        report.verdicts.iter_mut().filter(|verdict| verdict.path.is_some()).collect();
    for depth in 0..longest {
        if open.is_empty() {
            return;
        }
        let found = search(make, &exhaustive_to_depth(options, depth), on_progress).verdicts;
        open.retain_mut(|verdict| {
            let shorter = found.iter().find(|other| other.name == verdict.name).and_then(|other| other.path.clone());
            let is_found = shorter.is_some();
            if is_found {
                verdict.path = shorter;
            }
            !is_found
        });
    }
}

fn search<M: Describe>(
    make: &dyn Fn(&Options) -> M,
    options: &Options,
    on_progress: &(dyn Fn(SearchProgress) + Sync),
) -> SearchReport {
    let mut reporter = ProgressReporter { on_progress, last: SearchProgress::default() };
    let builder = builder(make(options), options);
    match options.search {
        Search::Breadth => report(&builder.spawn_bfs().join_and_report(&mut reporter), &reporter.last, options),
        Search::Depth => report(&builder.spawn_dfs().join_and_report(&mut reporter), &reporter.last, options),
        Search::Simulation { seed } => {
            let checker = builder.spawn_simulation(seed, UniformChooser);
            report(&checker.join_and_report(&mut reporter), &reporter.last, options)
        }
    }
}

fn report<M: Describe>(checker: &impl Checker<M>, progress: &SearchProgress, options: &Options) -> SearchReport {
    let model = checker.model();
    let mut paths = checker.discoveries();
    let mut verdict = |name, claim, needs| {
        let path = paths.remove(name).map(|path| lines(model, path));
        PropertyResult { name, claim, path, needs }
    };
    let always = model.properties().into_iter().filter(|property| property.expectation == Expectation::Always);
    let mut verdicts: Vec<PropertyResult> =
        always.map(|property| verdict(property.name, PropertyKind::Always, None)).collect();
    verdicts.extend(model.sometimes().into_iter().map(|one| verdict(one.name, PropertyKind::Sometimes, one.needs)));
    let broken = verdicts.iter().any(PropertyResult::is_broken);
    // With several threads, the checker may lose updates of the greatest depth, so it may have reached the limit.
    let hit_depth_limit = options.depth.is_some_and(|depth| options.threads > 1 || progress.depth + 1 >= bound(depth));
    let hit_state_limit = options.states.is_some_and(|states| progress.generated >= states);
    let exhaustive = !matches!(options.search, Search::Simulation { .. });
    // States beyond the bound were generated but not visited.
    let depth = options.depth.map_or(progress.depth, |depth| depth.min(progress.depth));
    let progress = SearchProgress { depth, ..*progress };
    SearchReport { progress, exhausted: exhaustive && !broken && !hit_depth_limit && !hit_state_limit, verdicts }
}

fn lines<M: Describe>(model: &M, path: Path<M::State, M::Action>) -> Vec<PathStep> {
    let steps = path.into_vec();
    let pairs = steps.iter().zip(steps.iter().skip(1));
    pairs
        .filter_map(|((before, action), (after, _))| {
            let action = model.describe(action.as_ref()?);
            Some(PathStep { action, changes: model.changes(before, after) })
        })
        .collect()
}

/// Serves the checker's explorer until the process ends.
pub(super) fn serve<M: Describe>(model: M, options: &Options, address: SocketAddr) {
    builder(model, options).serve(address);
}
