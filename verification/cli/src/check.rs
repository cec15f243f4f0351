//! `drachma sim check`: explores a model of a protocol exhaustively within its bounds.

use std::io::IsTerminal;
use std::net::TcpListener;
use std::num::NonZeroUsize;

use clap::Args;
use drachma_sim::model::{
    self, Conclusion, ModelName, Options, PathStep, PropertyKind, PropertyResult, Search, SearchProgress, SearchReport,
};

use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output;

/// `drachma sim check`. What is not given has the model's own default.
#[derive(Args, Clone, Debug)]
pub(crate) struct CheckArgs {
    /// The model: `paxos`, `commit`, `bundles`, `waiting`, `move` or `members`
    pub model: String,
    /// Maximum number of steps of a path [default: all]
    #[arg(long, value_name = "N")]
    pub depth: Option<usize>,
    /// Stop after about this many states [default: all; a simulation: 1000000]
    #[arg(long, value_name = "N")]
    pub states: Option<NonZeroUsize>,
    /// Number of elections after the first; with several groups, failures of leaders
    #[arg(long, value_name = "N")]
    pub elections: Option<u8>,
    /// Number of leader handovers (only `paxos`)
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "1")]
    pub moves: Option<u8>,
    /// Number of orders to start, pause or cancel a move (only `move`) [default: 1]
    #[arg(long, value_name = "N")]
    pub orders: Option<u8>,
    /// Send the transfers to a second shard, in the other group (only `move`)
    #[arg(long)]
    pub across: bool,
    /// Number of voters to exchange (only `members`) [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=2))]
    pub exchanged: Option<u8>,
    /// Number of groups to lose for good, at any time (only `bundles`) [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=1))]
    pub lost: Option<u8>,
    /// Number of crashes
    #[arg(long, value_name = "N")]
    pub crashes: Option<u8>,
    /// Number of crashes that damage the last record of the node's log (only `paxos`) [default: 1]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "1")]
    pub doubt: Option<u8>,
    /// Number of timeouts; for `members`, how often a leader sends heartbeats
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "1")]
    pub timers: Option<u8>,
    /// Number of messages to lose
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "1")]
    pub lossy: Option<u8>,
    /// Number of messages to deliver twice
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "1")]
    pub duplicating: Option<u8>,
    /// Number of client commands, at most 4; for `bundles`, transactions in the one request
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=4))]
    pub commands: Option<u8>,
    /// Prepare the transfers in bundles, as nodes do; otherwise each is a transaction of its own (`commit` and
    /// `move`). For `bundles`: send plain payments instead of general transactions
    #[arg(long)]
    pub bundles: bool,
    /// Propose the end of a bundle at once, instead of after a timeout in each target (only with `--bundles`)
    #[arg(long, requires = "bundles")]
    pub end_at_once: bool,
    /// Create the first transfer's credit account at any time during the run, instead of before it (only `commit`)
    #[arg(long)]
    pub late_account: bool,
    /// Begin with that account locked by another transaction, which is aborted at any time (only `commit` and
    /// `bundles`)
    #[arg(long, conflicts_with = "late_account")]
    pub locked_account: bool,
    /// How often a client may ask to cancel the first transfer or transaction, at any time [default: 0; for `bundles`
    /// 1]
    #[arg(long, value_name = "N")]
    pub cancels: Option<u8>,
    /// How often a client may repeat a request that has no final response (only `commit`, `bundles` and `waiting`)
    /// [default: 1; for `waiting` 0]
    #[arg(long, value_name = "N")]
    pub retries: Option<u8>,
    /// Also check this invariant: `log-matching` or `lost-tails` (`paxos`, `members`), `votes-are-applied` (`commit`,
    /// `bundles`), `ends-are-known` (`commit`) or `decisions-follow-votes` (`bundles`)
    #[arg(long, value_name = "NAME")]
    pub invariant: Vec<String>,
    /// Number of threads [default: 2; with `--depth` 1, because more threads may skip states at that depth]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// Breadth first, which finds a shortest counterexample (the default)
    #[arg(long, group = "order")]
    pub bfs: bool,
    /// Depth first, which needs less memory
    #[arg(long, group = "order")]
    pub dfs: bool,
    /// Random walks
    #[arg(long, group = "order")]
    pub simulate: bool,
    /// Seed of the random walks
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    pub seed: u64,
    /// Show progress, and for each state that must be reachable, a shortest path to it
    #[arg(long)]
    pub verbose: bool,
    /// Instead serve an interactive explorer at this address, for a browser
    #[arg(long, value_name = "ADDRESS")]
    pub serve: Option<std::net::SocketAddr>,
    /// Plant this bug. Needs a build with the feature `planted`
    #[arg(long, value_name = "NAME")]
    pub plant: Option<String>,
}

/// The default limit of random walks, which do not end by themselves.
const SIMULATED_STATES: usize = 1_000_000;

/// Checks a model.
///
/// # Errors
/// If the model, invariant or bug does not exist, the address is in use, or standard output fails.
pub(crate) fn check(args: &CheckArgs) -> Outcome {
    let name = ModelName::from_name(&args.model).ok_or_else(|| {
        Failure::usage(format!(
            "unknown model `{}`; expected one of {}",
            args.model,
            ModelName::ALL.map(ModelName::as_str).join(", ")
        ))
    })?;
    let options = options(name, args)?;
    if let Some(bug) = &args.plant {
        super::planted::plant(bug)?;
    }
    output::line(bounds(name, &options))?;
    if let Some(address) = args.serve {
        // The library ends the process if it cannot listen, so this tries first.
        TcpListener::bind(address).map_err(|error| Failure::usage(format!("{address}: {error}")))?;
        output::line(format!("explore it at http://{address}"))?;
        model::serve(name, &options, address);
        return Ok(Exit::Done);
    }
    let live = args.verbose && std::io::stderr().is_terminal();
    let report = model::check(name, &options, &|progress| {
        if live {
            eprint!("\r{}", describe(progress));
        }
    });
    if live {
        eprintln!();
    }
    show(&report, &options, args.verbose)?;
    Ok(match report.conclusion() {
        Conclusion::Complete | Conclusion::Partial => Exit::Done,
        Conclusion::Undecided => Exit::Unavailable,
        Conclusion::Unreachable | Conclusion::Violated => Exit::Failed,
    })
}

fn options(name: ModelName, args: &CheckArgs) -> Result<Options, Failure> {
    let defaults = Options::of(name);
    if let Some(unknown) = args.invariant.iter().find(|wanted| !name.invariants().contains(&wanted.as_str())) {
        let known = if name.invariants().is_empty() { "none".to_owned() } else { name.invariants().join(", ") };
        return Err(Failure::usage(format!("unknown invariant `{unknown}` of {}; expected {known}", name.as_str())));
    }
    if !args.bundles && args.invariant.iter().any(|wanted| wanted == "ends-are-known") {
        return Err(Failure::usage("the invariant `ends-are-known` checks only bundles; add `--bundles`".to_owned()));
    }
    if name != ModelName::Paxos && args.doubt.is_some() {
        return Err(Failure::usage("`--doubt` works only with the model `paxos`".to_owned()));
    }
    if name != ModelName::Paxos && args.moves.is_some() {
        return Err(Failure::usage("`--moves` works only with the model `paxos`".to_owned()));
    }
    if !matches!(name, ModelName::Commit | ModelName::Bundles | ModelName::Move) && args.bundles {
        return Err(Failure::usage("`--bundles` works only with the models `commit`, `bundles` and `move`".to_owned()));
    }
    if name != ModelName::Move && (args.orders.is_some() || args.across) {
        return Err(Failure::usage("`--orders` and `--across` work only with the model `move`".to_owned()));
    }
    if matches!(name, ModelName::Paxos | ModelName::Members) && args.cancels.is_some() {
        return Err(Failure::usage(
            "`--cancels` works only with the models `commit`, `bundles`, `waiting` and `move`".to_owned(),
        ));
    }
    if !matches!(name, ModelName::Commit | ModelName::Bundles | ModelName::Waiting) && args.retries.is_some() {
        return Err(Failure::usage(
            "`--retries` works only with the models `commit`, `bundles` and `waiting`".to_owned(),
        ));
    }
    if name != ModelName::Commit && args.late_account {
        return Err(Failure::usage("`--late-account` works only with the model `commit`".to_owned()));
    }
    if !matches!(name, ModelName::Commit | ModelName::Bundles) && args.locked_account {
        return Err(Failure::usage("`--locked-account` works only with the models `commit` and `bundles`".to_owned()));
    }
    if name != ModelName::Bundles && args.lost.is_some() {
        return Err(Failure::usage("`--lost` works only with the model `bundles`".to_owned()));
    }
    if name != ModelName::Members && args.exchanged.is_some() {
        return Err(Failure::usage("`--exchanged` works only with the model `members`".to_owned()));
    }

    let search = match (args.dfs, args.simulate) {
        (_, true) => Search::Simulation { seed: args.seed },
        (true, _) => Search::Depth,
        _ => Search::Breadth,
    };
    Ok(Options {
        elections: args.elections.unwrap_or(defaults.elections),
        moves: args.moves.unwrap_or(defaults.moves),
        orders: args.orders.unwrap_or(defaults.orders),
        exchanged: args.exchanged.unwrap_or(defaults.exchanged),
        across: args.across,
        lost: args.lost.map_or(defaults.lost, |groups| groups > 0),
        crashes: args.crashes.unwrap_or(defaults.crashes),
        doubts: args.doubt.unwrap_or(defaults.doubts),
        duplicates: args.duplicating.unwrap_or(defaults.duplicates),
        drops: args.lossy.unwrap_or(defaults.drops),
        timers: args.timers.unwrap_or(defaults.timers),
        commands: args.commands.unwrap_or(defaults.commands),
        bundles: args.bundles,
        end_at_once: args.end_at_once,
        late_account: args.late_account,
        locked_account: args.locked_account,
        cancels: args.cancels.unwrap_or(defaults.cancels),
        retries: args.retries.unwrap_or(defaults.retries),
        invariants: args.invariant.clone(),
        depth: args.depth,
        states: args.states.map(NonZeroUsize::get).or(args.simulate.then_some(SIMULATED_STATES)),
        // Several threads may skip states at a depth limit, so such a search has one thread by default.
        threads: args.threads.map_or(if args.depth.is_some() { 1 } else { defaults.threads }, usize::from),
        examples: args.verbose,
        search,
    })
}

fn bounds(name: ModelName, options: &Options) -> String {
    let Options { elections, moves, crashes, doubts, timers, drops, duplicates, commands, retries, .. } = options;
    // Only faults that can happen are listed. With several groups, a crash is one way in which a leader fails.
    let crashes = if matches!(name, ModelName::Paxos | ModelName::Members) { crashes } else { crashes.min(elections) };
    let doubts = doubts.min(crashes);
    let depth = options.depth.map_or("any depth".to_owned(), |depth| format!("at most {depth} steps"));
    let orders = match name {
        ModelName::Move => format!("{} orders", options.orders),
        ModelName::Bundles => {
            format!("{retries} retries, {} cancels, {} lost groups", options.cancels, u8::from(options.lost))
        }
        ModelName::Members => format!("{} voters exchanged", options.exchanged),
        ModelName::Commit | ModelName::Waiting => format!("{retries} retries"),
        ModelName::Paxos => format!("{moves} leader handovers"),
    };
    format!(
        "{}: {commands} commands, {elections} elections, {orders}, {crashes} crashes, {doubts} of them \
         with a damaged log, {timers} timers, {drops} losses, {duplicates} duplicates, {depth}, {} threads",
        name.as_str(),
        options.threads
    )
}

fn describe(progress: SearchProgress) -> String {
    let SearchProgress { generated, unique, depth, elapsed } = progress;
    format!("{generated} states, {unique} unique, {depth} steps deep, {:.1} s", elapsed.as_secs_f64())
}

fn show(report: &SearchReport, options: &Options, verbose: bool) -> Result<(), Failure> {
    output::line(describe(report.progress))?;
    output::line(match (report.is_broken(), report.exhausted) {
        (true, _) => "a property is violated: the search ended there".to_owned(),
        (false, true) => "every state within these bounds was visited".to_owned(),
        (false, false) => format!("more states exist within these bounds: {}", limit(options)),
    })?;
    for verdict in &report.verdicts {
        output::line(format!("  {}", describe_verdict(verdict, report.exhausted, verbose)))?;
        if let Some(path) = &verdict.path
            && (verdict.is_broken() || verbose)
        {
            show_path(path)?;
        }
    }
    output::line(conclusion(report))?;
    Ok(())
}

fn conclusion(report: &SearchReport) -> String {
    let (reached, possible) = report.reached();
    let share = format!("{reached} of {possible} `sometimes` properties");
    match report.conclusion() {
        Conclusion::Complete => "PASS: no state within these bounds violates a property".to_owned(),
        Conclusion::Partial => format!("PARTIAL: no violation in the visited states, which reach {share}"),
        Conclusion::Undecided if possible == 0 => {
            "UNDECIDED: these bounds rule out every `sometimes` property; add an option that one needs".to_owned()
        }
        Conclusion::Undecided => format!("UNDECIDED: the search reached only {share}; raise --depth or --states"),
        Conclusion::Unreachable => {
            "FAIL: something that should happen never does: the protocol or the model does too little".to_owned()
        }
        Conclusion::Violated => "FAIL: a property is violated".to_owned(),
    }
}

/// The limit that ended a search before everything was visited.
fn limit(options: &Options) -> String {
    match (options.search, options.depth, options.states) {
        (Search::Simulation { seed }, _, states) => {
            format!("visited {} at random from seed {seed}", states.unwrap_or(SIMULATED_STATES))
        }
        (_, Some(depth), None) => format!("the search ended at {depth} steps"),
        (_, None, Some(states)) => format!("the search ended after about {states}"),
        _ => "the search ended at its limit of steps or of states".to_owned(),
    }
}

fn describe_verdict(verdict: &PropertyResult, exhausted: bool, verbose: bool) -> String {
    let name = verdict.name;
    match (verdict.claim, &verdict.path, verdict.needs) {
        (PropertyKind::Always, None, _) if exhausted => format!("always     {name}: holds"),
        (PropertyKind::Always, None, _) => format!("always     {name}: holds in the visited states"),
        (PropertyKind::Always, Some(path), _) => format!("always     {name}: VIOLATED in {} steps", path.len()),
        (PropertyKind::Sometimes, None, Some(needs)) => {
            format!("sometimes  {name}: ruled out by the bounds, needs {needs}")
        }
        (PropertyKind::Sometimes, None, None) => format!("sometimes  {name}: NOT SEEN"),
        (PropertyKind::Sometimes, Some(path), _) if verbose => {
            format!("sometimes  {name}: seen in {} steps", path.len())
        }
        (PropertyKind::Sometimes, Some(_), _) => format!("sometimes  {name}: seen"),
    }
}

fn show_path(path: &[PathStep]) -> Result<(), Failure> {
    for (number, line) in path.iter().enumerate() {
        output::line(format!("    {:>3}. {}", number + 1, line.action))?;
        for change in &line.changes {
            output::line(format!("           {change}"))?;
        }
    }
    Ok(())
}
