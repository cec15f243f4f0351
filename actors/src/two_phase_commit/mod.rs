//! Two-phase commit: how groups agree on a transaction, and why this is safe. The roles have folders of their own; this
//! one has the code that they share.
//!
//! # The problem
//!
//! A transfer moves money between two accounts. If both belong to one group, the log of that group decides alone.
//! Otherwise two logs must end with the same outcome, although messages between the groups are lost, duplicated and
//! delayed, any node may crash at any moment, and the client may retry anywhere, at any time.
//!
//! # The protocol
//!
//! Two-phase commit (Gray 1978) with a replicated coordinator, so no single failure blocks it. Gray and Lamport
//! ("Consensus on Transaction Commit", 2006) show that the classic protocol is the special case of a commit over
//! consensus that tolerates no faults: if its one coordinator fails, all participants block. Here every prepare and
//! every decision is an entry of a replicated log, so only the loss of a majority of a group blocks.
//!
//! The transaction's *home* coordinates: the group that owns its name, or else its first account or key. For a
//! transfer, that is the debit account. These are the steps of a single transaction. Raw transfers and plain
//! payments usually take a shorter way; see [Bundles](#bundles).
//!
//! 1. The coordinator proposes `Begin`, which contains the local prepare, to its own log, and at the same time sends
//!    `Prepare` to the other groups. Both contain an *attempt*, and all participants, each with the shards that it
//!    answers for.
//! 2. Each group logs its prepare. Applying it yields the group's *vote*, the same on every replica. A yes vote
//!    reserves everything needed to carry out either decision.
//! 3. When `Begin` is applied and all votes are yes, the coordinator proposes `Decide(commit)`. After a no vote it
//!    proposes `Decide(reject)` with the reason for the client. After any other vote, or at three quarters of the
//!    client's deadline, it proposes `Decide(abort)`, which ends the attempt but leaves the transaction's id usable.
//!    The client gets its response when `Decide` is applied.
//! 4. `Resolve` carries the decision to the other groups. When each has applied and acknowledged it, the coordinator's
//!    group deletes its record; one `Forget` covers many. An abort needs no acknowledgement.
//!
//! So a transfer between two groups takes four commands in two logs. Votes and acknowledgements are not logged, because
//! they are functions of the logs.
//!
//! # Division of work
//!
//! All decisions are made when log entries are applied, by the rules in the ledger. The two roles of a commit,
//! [`Coordinator`] and [`Participant`], are volatile: they turn messages into proposals, and outputs of applied entries
//! into messages. They run on the node of the group's leader. A new leader rebuilds them from the records in the log
//! ([`Serve`](crate::role::local::Serve)), which costs only time. A role that crashes, lags, repeats itself or acts
//! for a deposed leader can do no harm, because it only proposes, and the ledger validates each proposal when it
//! applies it.
//!
//! # Why it is safe
//!
//! **One decision.** The first `Decide` that is applied determines the verdict of a record. Clients and participants
//! only ever receive this verdict, from applied state. A `Decide` without its `Begin` has no effect, and
//! the coordinator proposes none before the `Begin` is applied.
//!
//! **A commit applies everywhere.** The coordinator proposes a commit only after a yes vote from every participant. A
//! yes vote is applied state of a replicated log; no deadline, failover or overload revokes it, only the
//! decision of the coordinator's group. A group does not acknowledge a decision that it cannot match to a record.
//!
//! **Attempts.** Prepares, votes and decisions belong to an attempt, named after the leader that began it. A retry is a
//! new attempt, and begins only after the end of the previous one is applied. So a yes vote of an old attempt never
//! meets the decision of a new one, nor an old abort a new yes vote.
//!
//! **Shards may move** between groups ([`mover`]). So an attempt names the responsible groups instead of looking them
//! up: its home, which coordinates it, and the participants with their shards. Each group carries out only the part
//! listed for it, even if it has received more of the transaction's shards since. Otherwise it could post a side that
//! another group posts, too. Votes, acknowledgements and inquiries go to the home. The outcome of an id moves with the
//! shard of its first account, and may arrive before the decision on what a group has prepared. So a group looks at
//! what it has prepared first, and only then at outcomes.
//!
//! **Accounts may move**, too. An attempt names the host shard of each account that its coordinator believes has moved,
//! and a group only votes yes if its accounts are where the attempt says. A yes vote keeps them there until the
//! decision.
//!
//! **Groups may close.** A group only closes when it holds nothing and all its decisions are acknowledged. From then on
//! the others answer in its place (`closed.rs`).
//!
//! **Links may break.** Messages between two leaders that cannot reach each other go through a third node (`paths.rs`).
//!
//! **Presumed abort** (Mohan, Lindsay and Obermarck 1986). A group without a record of an attempt may answer that it
//! was aborted. The original protocol does not force a log record for an abort, so its coordinator must know that no
//! commit can follow. Here ballots guarantee this. A leader serves after its first entry, which contains its ballot, is
//! applied; a `Begin` with an older ballot that is applied later has no effect. So an attempt that a
//! serving leader has no record of, and has not begun itself, can never commit. `coordinator/recovery.rs` lists all
//! cases in a table.
//!
//! **Exactly once.** The owner of a transaction's first account, and every participant of its attempt, keeps its id and
//! outcome. A second request finds the outcome (`Known`), and a second `Prepare` is answered from it, on the credit
//! side, too. A request that arrives while its transaction is in progress gets the same response.
//!
//! **Values.** A transaction may read values, and write values that another group holds (a swap). Reads hold locks from
//! prepare to resolve. The values travel in the votes; the decision contains all of them, and each resolve
//! those that its receiver writes.
//!
//! # Why it terminates
//!
//! Lost messages are replaced: the coordinator probes groups that owe it responses, and resends each `Prepare` and
//! `Resolve` that they lack (`coordinator/probes.rs`). Votes are repeated from applied state. Participants
//! inquire while a transaction is in doubt. A group that has a message never gets a copy. Preparing ends with
//! the client's deadline, which travels as remaining time because the groups' clocks differ. Messages that relieve an
//! overloaded system (decisions, acknowledgements, inquiries) are never refused.
//!
//! An attempt only waits in a group while it holds nothing in a higher one, so there are no deadlocks. If the first
//! attempt is blocked in a lower group, the second one asks the groups in ascending order (`coordinator/asking.rs`).
//! Queues are in order of arrival, so without failures, moves and timeouts, two attempts suffice.
//!
//! While the groups involved have majorities, nothing stays reserved for longer than its deadline plus a failover. An
//! ordered attempt has that deadline for each group that it asks, and for each queue. Without a majority, data may have
//! to stay reserved for longer.
//!
//! # Bundles
//!
//! Most transactions are raw transfers or *plain payments*: a name with transfers, and nothing else. And most of them
//! need not wait for anything. Those of one home that arrive together share one two-phase commit as the *items* of a
//! *bundle* (`coordinator/bundles.rs`). As in Spanner, the home skips its own prepare. As in OpenCBDC (Lovejoy et al.
//! 2023), the other groups, its *targets*, only see the sides that they post.
//!
//! 1. The coordinator assigns each side of each transfer to one group, and sends each target a `Bundle` with its sides.
//!    The home logs nothing.
//! 2. Each target logs it, and votes on each item without looking up its id. A yes reserves the item's net effects,
//!    within the same bounds and behind the same waiters as a prepare. Nothing waits.
//! 3. The coordinator proposes one `BundleDecide`, with the items, the assignment and the votes that have arrived. The
//!    home runs each item like a transaction within the group, on its own sides, and commits it only if every target
//!    has voted yes. Clients get their responses when that is applied.
//! 4. `BundleEnd` tells each target which items commit, and at which moments. It posts those, and releases the others.
//!
//! An item that would have to wait joins one more bundle, and then continues as an ordered attempt of the protocol
//! above. That protocol also runs everything with conditions, keys, holds, or transfers with ids of their own.
//!
//! **One outcome.** Only the owner of an id writes its outcome, in the step that finds it free and not in progress.
//! That is the rule for `Begin` and for transactions within the group, too. So of all items and attempts under an id,
//! at most one commits, and a cancel that comes first is simply the outcome. A payment's transfers have no ids of their
//! own, which only their debit accounts' groups could check.
//!
//! **Every side has one group.** `BundleDecide` contains the assignment, so a move cannot change it. The home checks
//! that the id and its own sides are still there and not frozen, and posts them in the same step. A target's yes keeps
//! its accounts in place until the end, and it posts only the sides that it has reserved.
//!
//! **A yes lasts until the decision.** A target only releases an item when an end arrives that does not commit it. Such
//! an end comes from the applied decision, or is presumed by a leader that neither runs the bundle nor has an end for
//! that target. In the second case the bundle has no commit left to post there, and will never get one:
//!
//! - An end with commits stays in the home's state until the target has applied it, and each leader takes it over.
//! - A leader runs each of its bundles until the first output for its one decision.
//! - The decision of an earlier leader is void after this leader's first entry. So is a copy of an applied decision,
//!   because decisions are numbered as they are proposed.
//! - A leader says nothing about the bundles of a later one.
//!
//! **Each side is posted once.** Applying an end closes the bundle, and raises the target's *mark* for that home to at
//! least the bundle's ballot and number. No bundle at or below the mark is opened again, so a repeated end finds
//! nothing to post, and is only acknowledged. A bundle that a later one has overtaken is refused for the same reason,
//! which costs its items a retry.
//!
//! **Rejections are true.** A no means that the item was impossible at one moment during its request, however the
//! transactions in doubt ended. It may be due to the item's own original, so the home looks for an outcome first.
//!
//! **Cuts.** Each item gets its own timestamp, above all votes, and a date that is not before any of its votes. An open
//! bundle holds back its target's watermark, and the home takes fresh timestamps. So a cut has all of an item or none
//! of it, and a finished statement gains no row. Reads of a target's accounts wait from the vote to the end.
//!
//! **It terminates.** The coordinator stops waiting for a target when that holds up other items or the answer to a
//! retry, when it is lost, or when a client's deadline has passed. A full target refuses at once. Late targets get
//! bundles of their own (`coordinator/lanes.rs`). Probes replace lost bundles and ends, and a target in doubt repeats
//! its votes.
//!
//! # Step batches
//!
//! The steps of other transactions, such as holds and payments with conditions, travel in
//! [batches](drachma_protocol::message::step_batch) if they need no values. The home logs one batch for all targets,
//! each target gets only its own transactions, and one message has its yes votes. The commits follow in the next
//! batches, which name each transaction.
//!
//! Unlike a bundle, a step batch only saves messages and commands. Applying it leaves the same records as its steps
//! would, and the home's log decides each transaction before its client gets a response. So:
//!
//! - **A lost group holds up only its own transactions,** and only until their deadline. If g3 is lost, a payment
//!   between g1 and g2 in the same batch commits at once, and one between all three is aborted, which frees its money
//!   in g1 and g2.
//! - **A cancel decides at once,** and a name that is undecided at its home has not committed.
//! - **A transaction that has to wait does so,** and one that is refused is decided alone, without a second attempt.
//! - **A new leader needs no batches.** It continues the records, and probes replace what is lost.
//!
//! Votes that travel together share their latest moment. A decision only has to be at least as late as its votes.
//!
//! [`Coordinator`]: crate::coordinator::Coordinator
//! [`Participant`]: crate::participant::Participant
//! [`mover`]: crate::mover

pub(crate) mod account_locations;
pub(crate) mod closed;
pub(crate) mod leaders;
pub(crate) mod outbox;
pub(crate) mod paths;
pub(crate) mod role;
#[cfg(test)]
mod tests;

use drachma_protocol::ids::{Attempt, TxnId};
use drachma_protocol::message::address::Address;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::Span;

/// Configuration of a coordinator, a participant or a mover.
#[derive(Clone, Debug)]
pub struct TxnConfig {
    /// This node and its group; the constructor sets the role.
    pub me: Address,
    /// The nodes of all groups, until [`Input::Groups`](crate::role::Input::Groups) changes them.
    pub routes: Routes,
    /// The initial owners of the shards.
    pub map: ShardMap,
    /// Seed for the jitter of retries; should differ between nodes.
    pub seed: u64,
    /// How long a group that owes the coordinator a response may be silent before it is probed.
    pub probe_after: Span,
    /// How long a transaction may be in doubt before the participant asks the coordinator's group. And how often the
    /// coordinator checks whether the target of a bundle is lost. Long round trips are added
    /// to this, and to `ping_after`.
    pub inquire_after: Span,
    /// How long a node of another group may leave messages unanswered before the path to it is tested, and a relay is
    /// sought. With `None`, messages always take the direct link.
    pub ping_after: Option<Span>,
    /// Coordinator: maximum number of client transfers in progress; further requests are refused as overloaded.
    /// Participant: maximum number of attempts in progress; further `Prepare`s are dropped, and the coordinator finds
    /// out when it probes.
    pub limit: usize,
    /// Coordinator: maximum number of transactions with one other group that are in progress, or decided but not
    /// acknowledged. Further ones wait if the group responds; otherwise they get `Retry` or `Unavailable`. Also the
    /// maximum number of items that wait for the bundles of a late group.
    pub peer_limit: usize,
    /// Coordinator: maximum number of bundles that await their votes, and as many again for each late group. With 0
    /// there are none: every transfer is a transaction of its own, and both roles send and propose every step alone.
    pub bundles: usize,
}

impl TxnConfig {
    /// The defaults: probe after 50 ms, inquire after 300 ms, ping after 100 ms, 65,536 in progress, 8,192
    /// transactions with one group, and 4 bundles.
    pub fn new(me: Address, routes: Routes, map: ShardMap, seed: u64) -> TxnConfig {
        TxnConfig {
            me,
            routes,
            map,
            seed,
            probe_after: Span::from_millis(50),
            inquire_after: Span::from_millis(300),
            ping_after: Some(Span::from_millis(100)),
            limit: 65_536,
            peer_limit: 8192,
            bundles: 4,
        }
    }
}

/// Maximum number of transactions in the summary of a role's state.
pub(crate) const SUMMARY_LIMIT: usize = 16;

/// Joins the first [`SUMMARY_LIMIT`] lines, one per transaction, and says how many are missing.
pub(crate) fn summarise(count: usize, lines: impl Iterator<Item = String>) -> String {
    let mut lines: Vec<String> = lines.take(SUMMARY_LIMIT).collect();
    if count > lines.len() {
        lines.push(format!("and {} more", count - lines.len()));
    }
    if lines.is_empty() { "none".to_owned() } else { lines.join("\n") }
}

/// An attempt, as traces show it.
pub(crate) fn label(txn: TxnId, attempt: Attempt) -> String {
    format!("{txn} {}#{}", attempt.ballot, attempt.number)
}
