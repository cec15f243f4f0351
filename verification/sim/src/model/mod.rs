//! Models of the protocols, checked exhaustively within their bounds.
//!
//! A model is the real roles behind a thin adapter: in each state any message in flight may arrive next, any disk may
//! sync, any node may crash or start an election, as often as the bounds allow. The checker
//! ([stateright](https://docs.rs/stateright)) visits every reachable state. Properties that hold "always" are checked
//! in each of them; properties that hold "sometimes" show that the model does anything at all. Where the order of two
//! steps cannot matter, a model may try only one: see `arrives_first` in `commit/`.
//!
//! | file | content |
//! |---|---|
//! | `paxos/` | one group: three replicas, leaders that do not know of each other |
//! | `paxos/members` | the same group, while voters are exchanged |
//! | `paxos/losses` | elections after logs have lost their ends |
//! | `commit/` | two groups that commit transfers together, over idealised logs |
//! | `commit/moves` | the same groups, while a shard moves between them |
//! | `commit/bundles` | three groups with step batches or bundles; one group may be lost |
//! | `shared` | states made of digests, and cached steps |
//! | `network` | messages in flight, in no order |
//! | `explore` | the search and its report |
//!
//! Time only advances when a timer fires: the node's clock then jumps to its next deadline.

mod commit;
mod explore;
mod network;
mod paxos;
mod shared;

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::panic;

pub use explore::{Conclusion, PathStep, PropertyKind, PropertyResult, SearchProgress, SearchReport};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ModelName {
    /// Multi-Paxos within a group.
    Paxos,
    /// Two-phase commit between groups.
    Commit,
    /// Step batches or bundles among three groups.
    Bundles,
    /// Transactions that lock the same accounts in two groups.
    Waiting,
    /// The move of a shard between groups.
    Move,
    /// The exchange of members of a group.
    Members,
}

impl ModelName {
    pub const ALL: [ModelName; 6] = [
        ModelName::Paxos,
        ModelName::Commit,
        ModelName::Bundles,
        ModelName::Waiting,
        ModelName::Move,
        ModelName::Members,
    ];

    /// Its name on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            ModelName::Paxos => "paxos",
            ModelName::Commit => "commit",
            ModelName::Bundles => "bundles",
            ModelName::Waiting => "waiting",
            ModelName::Move => "move",
            ModelName::Members => "members",
        }
    }

    pub fn from_name(name: &str) -> Option<ModelName> {
        ModelName::ALL.into_iter().find(|model| model.as_str() == name)
    }

    /// The invariants that are checked only on request.
    pub const fn invariants(self) -> &'static [&'static str] {
        match self {
            ModelName::Paxos | ModelName::Members => paxos::INVARIANTS,
            ModelName::Commit => commit::INVARIANTS,
            ModelName::Bundles => commit::bundles::INVARIANTS,
            ModelName::Waiting | ModelName::Move => &[],
        }
    }
}

/// The order in which states are visited.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Search {
    /// Breadth first: paths are shortest.
    Breadth,
    /// Depth first: uses less memory.
    Depth,
    /// Random walks, which do not end by themselves.
    Simulation { seed: u64 },
}

/// The bounds of a model and of its search.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// Elections after the first one; in the models with several groups, changes of leadership of any group.
    pub elections: u8,
    /// Handovers of leadership; `paxos` only.
    pub moves: u8,
    /// Orders to start, pause or cancel a move; `move` only.
    pub orders: u8,
    /// The number of voters that are exchanged, 1 or 2 in `members`, otherwise 0.
    pub exchanged: u8,
    /// Whether the transfers need a second shard, in the other group; `move` only.
    pub across: bool,
    /// Whether the third group may be lost for good; `bundles` only.
    pub lost: bool,
    /// Maximum number of crashes on a path.
    pub crashes: u8,
    /// Crashes, out of `crashes`, after which the last record of the node's log is lost although it was synced; `paxos`
    /// only.
    pub doubts: u8,
    /// Messages delivered twice.
    pub duplicates: u8,
    /// Lost messages. A message that never arrives is equivalent to a lost one, so this only matters for liveness.
    pub drops: u8,
    /// Timers that fire; in `members`, how often a leader sends heartbeats.
    pub timers: u8,
    /// Client commands, at most 8; in `bundles`, the transactions of the one request, at most 4.
    pub commands: u8,
    /// Whether transfers are prepared in bundles; otherwise each is a transaction of its own. In `bundles`: whether
    /// the transactions are plain payments.
    pub bundles: bool,
    /// Whether the end of a bundle is proposed at once. Otherwise that takes one of the `timers` in each target, so
    /// that few bundles end within the bounds. Not for `paxos`.
    pub end_at_once: bool,
    /// Whether the first transfer's credit account is created at any time during the run, so that a new vote on the
    /// transfer may differ from an earlier one. `commit` only.
    pub late_account: bool,
    /// Whether that account is locked at first, and unlocked at any time: a refusal that leaves no outcome. In
    /// `bundles`, the account of the hold is locked instead, and the hold waits for it.
    pub locked_account: bool,
    /// How often a client may ask to cancel the first transfer or transaction. Not `paxos`.
    pub cancels: u8,
    /// How often a client may repeat a request that has no final response. Only `commit`, `bundles` and `waiting`.
    pub retries: u8,
    /// Invariants to check in addition to the default ones.
    pub invariants: Vec<String>,
    /// The maximum length of a path.
    pub depth: Option<usize>,
    pub states: Option<usize>,
    /// The number of threads. One thread visits states exactly by distance; several do so approximately and may miss
    /// some just below a bound of depth.
    pub threads: usize,
    /// Also search for a shortest path to every `Sometimes` property.
    pub examples: bool,
    pub search: Search,
}

impl Options {
    /// The default bounds of a model: a search of one or two minutes.
    pub fn of(model: ModelName) -> Options {
        let (elections, crashes, doubts, timers, commands) = match model {
            ModelName::Paxos => (1, 1, 1, 0, 1),
            ModelName::Commit => (1, 1, 0, 1, 1),
            ModelName::Bundles => (0, 1, 0, 0, 3),
            ModelName::Waiting => (1, 0, 0, 0, 2),
            ModelName::Move => (1, 1, 0, 0, 1),
            ModelName::Members => (0, 0, 0, 1, 0),
        };
        Options {
            elections,
            moves: 0,
            orders: u8::from(model == ModelName::Move),
            exchanged: u8::from(model == ModelName::Members),
            across: false,
            lost: model == ModelName::Bundles,
            crashes,
            doubts,
            duplicates: 0,
            drops: 0,
            timers,
            commands,
            bundles: false,
            end_at_once: false,
            late_account: false,
            locked_account: false,
            cancels: u8::from(model == ModelName::Bundles),
            retries: u8::from(model != ModelName::Waiting),
            invariants: Vec::new(),
            depth: None,
            states: None,
            threads: 2,
            examples: false,
            search: Search::Breadth,
        }
    }
}

/// A rule that a step can violate.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Rule {
    Agreement,
    AppliedPrefix,
    DurableBeforeSent,
    OneLogPerBallot,
    Assertion,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Rule::Agreement => "agreement",
            Rule::AppliedPrefix => "the applied prefix never changes",
            Rule::DurableBeforeSent => "durable before said",
            Rule::OneLogPerBallot => "one log per ballot",
            Rule::Assertion => "the roles' assertions hold",
        })
    }
}

/// A violated rule, with details. The model stops there.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct RuleViolation {
    rule: Rule,
    text: String,
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a role panicked".to_owned())
}

/// Searches a model. Calls `on_progress` a few times a second.
///
/// The assertions of the roles are part of what is checked, so their panics are caught and not printed.
pub fn check(model: ModelName, options: &Options, on_progress: &(dyn Fn(SearchProgress) + Sync)) -> SearchReport {
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let report = match model {
        ModelName::Paxos | ModelName::Members => explore::explore(&paxos::PaxosModel::new, options, on_progress),
        ModelName::Commit | ModelName::Bundles | ModelName::Waiting | ModelName::Move => {
            explore::explore(&|options| commit::CommitModel::new(model, options), options, on_progress)
        }
    };
    panic::set_hook(hook);
    report
}

/// Serves a model to a browser until the process ends.
///
/// # Panics
/// If it cannot listen on the address.
pub fn serve(model: ModelName, options: &Options, address: SocketAddr) {
    match model {
        ModelName::Paxos | ModelName::Members => explore::serve(paxos::PaxosModel::new(options), options, address),
        ModelName::Commit | ModelName::Bundles | ModelName::Waiting | ModelName::Move => {
            explore::serve(commit::CommitModel::new(model, options), options, address)
        }
    }
}
