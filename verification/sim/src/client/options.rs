//! Client behaviour, chosen once per seed.

use drachma_protocol::rng::Rng;
use drachma_workload::spec::WorkloadSpec;

use crate::draw::{between, pick};
use crate::slowness::Slowness;

/// Maximum number of operations that all clients together begin per second. Each end of an operation leads to a new
/// one, and some lead to several, so the load would grow without limit on a fast cluster, and a few such seeds would
/// take as long as all others. Some bugs need a high load, most do not.
const PACE: [u64; 3] = [10, 20, 80];

#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Mean pause between two operations, in microseconds.
    pub mean_pause: u64,
    /// Clients begin operations only at multiples of this time in microseconds, so that even a few operations coincide.
    pub beat: u64,
    pub operations: u64,
    /// Maximum average number of operations per second that a client begins.
    pub pace: u64,
    /// Maximum number of concurrent operations of a client.
    pub in_flight: u64,
    /// Maximum number of transfers in a request.
    pub largest_batch: u64,
    /// Percentage of reads among operations.
    pub reads: u64,
    /// Percentage of batches to other groups.
    pub across: u64,
    pub largest_amount: u64,
    /// The number of hot accounts.
    pub hot: u64,
    /// Percentage of transfers with hot accounts.
    pub hot_percent: u64,
    /// Time without a response after which a client tries another node, in microseconds.
    pub timeout: u64,
    /// The deadline of a request, in microseconds.
    pub deadline: u64,
    /// What the client knows of the links between the nodes, to give a large request more time.
    pub slowness: Slowness,
    /// Requests per 1,000 that are sent to a second node at once.
    pub second_copy: u64,
    /// Timeouts per 1,000 after which the client abandons the request.
    pub give_up: u64,
    /// Percentage of ids that are reused under another debit account.
    pub shared_ids: u64,
    /// Percentage of operations of the bank workload.
    pub bank: u64,
    /// Percentage of operations of the ledger workload.
    pub ledger: u64,
    /// Percentage of reads of several accounts at once.
    pub snapshots: u64,
    /// Percentage of unusual operations: lookups, cancels, conflicts, rejections, malformed requests.
    pub adversarial: u64,
    /// Requests per 1,000 of which another copy arrives long after.
    pub late_copies: u64,
    /// Mean delay of such a copy, in microseconds.
    pub late_delay: u64,
    /// Requests per 1,000 with a very short deadline.
    pub hurried: u64,
    /// Operations per 1,000 that begin a burst.
    pub bursts: u64,
    pub burst: u64,
    /// Operations per 1,000 after which the client restarts.
    pub restarts: u64,
    /// Transfers per 1,000 that are duplicated in their batch.
    pub doubles: u64,
    /// Percentage of operations over keys.
    pub keys: u64,
    /// Percentage of transactions over keys that involve several groups.
    pub keys_across: u64,
    /// Number of lists of each group in use at a time.
    pub lists: u64,
    /// Percentage of operations with revisions, lifetimes, locks and lists of keys.
    pub revisions: u64,
    /// Percentage of operations with pending transfers, chains and closed accounts.
    pub pending_accounts: u64,
    /// Percentage of operations with named accounts and shared names. Unless it is 0, some other transactions get
    /// names, too.
    pub names: u64,
    /// Percentage of operations that send several transactions with names or holds at once, so that they share batches.
    pub flurries: u64,
    /// Percentage of operations that aim at derived ids and at the extremes of every field.
    pub hostile: u64,
    /// Percentage of operations with a consistency level.
    pub levels: u64,
    /// Percentage of a session's reads of a moved account after which the token is handed to a client that knows of no
    /// moved accounts. It is 0 unless a plan sets it.
    pub handed_tokens: u64,
    /// Of 1,000 transfers that a new leader commits, the number that another client learns of at once, and reads.
    pub stale_read_probes: u64,
    /// Whether shards may move, so that valid requests may get the response `Moved`.
    pub shards_move: bool,
    /// Whether members and groups may change.
    pub members_change: bool,
    /// Percentage of operations that read a page of a list.
    pub pages: u64,
    /// If set, the clients play only this workload.
    pub play: Option<WorkloadSpec>,
}

impl ClientOptions {
    /// A flurry consists of transactions with names or holds, so it needs one of those, too.
    pub fn has_flurries(&self) -> bool {
        self.flurries > 0 && self.names + self.pending_accounts > 0
    }

    pub fn draw(rng: &mut Rng) -> ClientOptions {
        // Drawn from a separate stream, so that existing seeds otherwise stay the same.
        let mut own = Rng::new(rng.clone().next_u64() ^ 0x0076_6175_6c74);
        ClientOptions {
            pending_accounts: pick(&mut own, &[0, 10, 40, 80]),
            names: pick(&mut own.clone().fork(), &[0, 5, 15, 15, 50]),
            flurries: pick(&mut own.clone().fork().fork(), &[0, 5, 10, 10, 10, 25]),
            mean_pause: pick(rng, &[300_000, 1_000_000, 2_000_000]),
            beat: pick(&mut own, &[1, 200_000, 1_000_000]),
            operations: between(rng, 5_000, 20_000),
            pace: pick(&mut own, &PACE),
            in_flight: between(rng, 1, 4),
            largest_batch: pick(rng, &[1, 1, 3, 3, 30]),
            reads: pick(rng, &[0, 20, 50]),
            across: pick(rng, &[0, 30, 70, 100]),
            largest_amount: pick(rng, &[1, 20, 200]),
            hot: pick(rng, &[0, 2, 4]),
            hot_percent: pick(rng, &[50, 90]),
            timeout: pick(rng, &[100_000, 500_000, 2_000_000]),
            deadline: pick(rng, &[200_000, 1_000_000, 5_000_000]),
            slowness: Slowness::default(),
            second_copy: pick(rng, &[0, 0, 50, 300]),
            give_up: pick(rng, &[0, 0, 100, 500]),
            shared_ids: pick(rng, &[0, 0, 10]),
            bank: pick(rng, &[0, 0, 15, 40]),
            ledger: pick(rng, &[0, 0, 20, 50]),
            snapshots: pick(rng, &[0, 10, 30]),
            adversarial: pick(rng, &[0, 5, 15, 40]),
            late_copies: pick(rng, &[0, 0, 10, 100]),
            late_delay: pick(rng, &[100_000, 1_000_000, 8_000_000]),
            hurried: pick(rng, &[0, 0, 20, 200]),
            // Operations of a burst may start further bursts: fewer than one each, or the load grows without limit.
            bursts: pick(rng, &[0, 0, 1, 1]),
            burst: pick(rng, &[20, 40, 70]),
            restarts: pick(rng, &[0, 0, 5, 30]),
            doubles: pick(rng, &[0, 0, 100]),
            keys: pick(rng, &[0, 10, 30, 60, 100]),
            keys_across: pick(rng, &[0, 50, 100]),
            lists: between(rng, 1, 3),
            levels: 0,    // Drawn from a separate stream.
            hostile: 0,   // Likewise.
            revisions: 0, // Likewise.
            handed_tokens: 0,
            stale_read_probes: pick(&mut own, &[0, 1000, 1000]),
            shards_move: false,
            members_change: false,
            pages: 0,
            play: None,
        }
    }
}
