//! Multi-Paxos in its log form: how the replicas of a group agree on one log, and why this is safe.
//!
//! # The problem
//!
//! A group has a few replicas, each on its own node. Nodes crash, restart and pause; messages are lost, duplicated,
//! delayed and reordered. Clients submit commands, and all replicas must apply the same commands in the same order. So
//! the group decides on one entry, a batch of commands, for each position of a shared log. An entry that is *chosen*
//! never changes, and choosing one takes only a majority of the replicas.
//!
//! # State of a replica
//!
//! Classical Multi-Paxos runs one instance of Paxos per position, each with its own ballot. Implementations of it tend
//! to fail at gaps between positions and at logs with mixed ballots. The log form (Sequence Paxos: Haridi, Kroll and
//! Carbone, *Lecture Notes on Leader-based Sequence Paxos*, 2020) decides on a growing sequence instead. The durable
//! state of a [`Replica`] has four parts:
//!
//! - `promise`: the highest ballot that it has promised; it accepts nothing under a lower one;
//! - `accepted`: the single ballot under which its log, as a whole, was last accepted;
//! - the log: entries without gaps;
//! - `chosen`: the length of the prefix that it knows to be chosen. Only this prefix is ever applied.
//!
//! # The protocol
//!
//! **Phase 1.** A candidate sends [`Prepare`] with a new ballot to all, beginning with its own replica. A replica that
//! has promised no higher ballot persists its promise and responds with [`Promise`]: its accepted ballot, its lengths,
//! and its entries after the chosen prefix. With promises from a majority, including its own, the candidate adopts the
//! log with the highest (accepted ballot, length). If another replica knows of a longer chosen prefix, the candidate
//! first fetches the missing entries unchanged; it never proposes anything at those positions.
//!
//! **Synchronise.** The leader first makes each follower's log identical to its own, starting at the follower's chosen
//! length: [`Synchronise`]. This happens once per ballot and follower, and one durable record makes it atomic: it
//! removes the old suffix, adds the new one, and sets `accepted` to the ballot. The leader's own replica is a follower
//! like any other.
//!
//! **Accept.** From then on the log only grows, one entry at a time, without gaps: [`Accept`]. The leader does not wait
//! between entries. A replica responds with [`Accepted`] and its log's length once the entries are on disk. An entry is
//! chosen when a majority has accepted it under the leader's ballot. The next accept carries the new chosen length; if
//! none follows soon, a [`Commit`] does.
//!
//! # Why it is safe
//!
//! Claim: if a sequence *s* is chosen under ballot *b*, then every log accepted under a ballot *b' ≥ b* begins with *s*
//! or is a prefix of a log that does.
//!
//! - *Within a ballot* there is one leader, and its log only grows. Synchronisation sets a replica to exactly that log,
//!   and later entries extend it without gaps, so all logs accepted under one ballot are prefixes of one sequence. No
//!   leader continues a ballot after a restart, so a ballot never has two sequences: other replicas only see a ballot
//!   whose round is at most one above the promise on the candidate's disk, and a new process begins two above it.
//! - *Across ballots*, by induction. The leader of *b' > b* has promises from a majority. One of these replicas, *R*,
//!   is in the majority that accepted *s* under *b*. *R* accepted before it promised, since it would have refused
//!   afterwards; so its promise shows an accepted ballot of at least *b*. The leader adopts the log with the highest
//!   accepted ballot, *a*, with *b ≤ a < b'*, and among those the longest. If *a = b*, all logs are prefixes of one
//!   sequence and the longest has at least *R*'s length, hence all of *s*. If *a > b*, that log begins with *s* by
//!   induction, because a log is accepted under *a* only after a synchronisation that contained it whole.
//!
//! There are no gaps to fill, no entry of an old ballot can surface behind a newer one, and the highest contiguous
//! position cannot mix ballots. So neither an old ballot nor a lagging candidate can change what is chosen.
//!
//! The argument depends on two more rules:
//!
//! - **Persist before sending.** A promise or an acceptance leaves a replica only when it is on disk. The type
//!   [`Durable`](drachma_protocol::durable::Durable) enforces this.
//! - **Chosen entries may come from any replica** ([`ChosenEntries`]), and do not change `accepted`. If they contradict
//!   the replica's own entries, they were chosen under a ballot higher than its `accepted`; its own suffix can then
//!   never be chosen, and is dropped. If they do not, they only extend its log by entries that every later leader has
//!   anyway. In neither case can a majority reach a different result.
//!
//! # Serving
//!
//! A leader's first entry, [`LeaderStart`], contains its ballot. The leader serves clients only when that entry is
//! chosen *and applied* at its own replica. A linearizable read needs two things: a quorum that has
//! responded to a round of heartbeats sent after the read arrived, and a replica that has applied everything chosen by
//! then. Neither depends on clocks, which only decide when a replica starts an election.
//!
//! # Elections
//!
//! A follower suspects its leader when a heartbeat is overdue, judging by the measured intervals, or at once when the
//! connection to the leader's process breaks. It first asks whether others have lost the leader, too
//! ([`PreVoteRequest`]), so a node that returns from a partition cannot depose a healthy leader. Heartbeats contain the
//! order of succession, so usually only one replica campaigns. After four failed elections in a row, a replica
//! campaigns less and less often, until a node returns or anything else changes.
//!
//! A leader steps down, and announces it, when it has not heard from a majority for an election timeout, or when its
//! own disk has not finished a write for that long while the others' disks have. Its own pauses do not count. To
//! hand over, a leader sends [`StartElection`] to its successor, which then skips the pre-vote but never
//! phase 1.
//!
//! # Uncertain logs
//!
//! A replica whose log may be truncated ([`Promise::maybe_truncated`]) may have forgotten entries that it accepted. In
//! phase 1 it counts only if the candidate has heard from *every* replica of the group, because the others with the
//! same entries are then included. Otherwise it abstains until a leader elected without it has synchronised it.
//!
//! A replica that has provably lost the end of its log also sets [`Promise::lost_tail`]. If such replicas are a
//! majority of any set of voters, all acceptors of a chosen entry may have lost it, so the group waits. Known old
//! copies of disks count towards that majority. Damage among a replica's chosen entries does not affect its vote: see
//! `replica/repair/holes.rs`.
//!
//! A wiped replica does not vote. Promises contain the replica's *incarnation*, a random number drawn when it is
//! created, and the group's first entry records which incarnations belong to it. The first leader therefore needs a
//! promise from every replica, unless bootstrapping has [fixed them](crate::bootstrap::first_members). A replica also
//! accepts and acknowledges nothing under a ballot that it has not promised itself. So a replica that is wiped under a
//! running leader has no promise for its ballot, reports this, and no longer counts.
//!
//! # Restarts
//!
//! A replica may restart with a different disk, or with an old copy of its disk that lacks entries it has acknowledged.
//! A leader therefore treats every process as new ([`Promise::process_nonce`]): its acknowledgements count only after
//! it has promised the leader's ballot, again if necessary. That promise shows what was on disk when the process
//! started, regardless of what it has learned since. If this is less than the replica had acknowledged, it counts as a
//! lost disk and leaves the group until an operator admits it again. Otherwise the leader synchronises it; until then
//! it accepts no entries, even if its log has the leader's ballot.
//!
//! If no replica that knows better is running, old copies can elect a leader, and the claim above fails.
//! `leader/forks.rs` stops the group as soon as a replica, another group or a backup reveals that.
//!
//! # Snapshots
//!
//! To bound its log, a replica periodically writes its state to disk in the background. Once the snapshot is durable,
//! the log begins there ([`WalRecord::Snapshot`]). A snapshot contains only applied and therefore chosen entries, so
//! nothing undecided is lost: the promise, the accepted ballot and all entries after the chosen length stay.
//!
//! A replica that needs entries which the others have already deleted receives a snapshot instead ([`SnapshotPiece`]).
//! Like [`ChosenEntries`], it raises the chosen length, and does not change `accepted` or the log after the snapshot.
//! The replica cannot compare the skipped entries with its own. If they differ, a majority has accepted under a higher
//! ballot than this replica's `accepted`; every majority of promises then shows a higher ballot, so no later leader
//! adopts the rest of this log.
//!
//! # Members
//!
//! The members of a group are part of its state: the first entry lists them, and [`Members`] entries change them. A
//! member is an incarnation of a replica, not a node. A change may exchange any number of voters. It is an ordinary
//! entry with two additional rules. It is proposed alone: everything before it is chosen, and nothing follows until it
//! is chosen, too. And it needs a majority of the old members and a majority of the new ones. The second rule is that
//! of Raft's joint consensus (Ongaro and Ousterhout, 2014, section 6).
//!
//! This is sufficient. Let *c* be a chosen change. A candidate that does not know of *c* needs a majority of the old
//! members; one of them has accepted *c*, so by the claim above *c* is in the log that the candidate adopts. The
//! candidate searches that log for changes and needs a majority of each set of members that it finds. So it also has
//! one of the new members, and cannot decide independently of a leader that counts them. If *c* is not chosen, no entry
//! after it is either, and either set may continue without it. A candidate knows the members for certain only up to its
//! last applied entry, so it waits until it has applied everything that it knows to be chosen.
//!
//! A new voter gets a replica id that was never used before, so ballots are never reused. Four more rules keep a
//! group from getting stuck in the midst of a change:
//!
//! - **The proposer decides whose votes count.** Every replica promises and accepts, whether it believes that it is a
//!   voter or not. Candidates and leaders count those that the members name; the others are learners.
//! - **A replica campaigns only if its applied entries make it a voter.** Any other replica that hears from no leader
//!   asks its peers what is chosen, and so learns of its admission.
//! - **No entry removes its own proposer.** The leader hands over first. One that adopts its own removal leads until
//!   that is applied.
//! - **A removed replica stays** until every majority of the new voters has one with the change on disk.
//!
//! `leader/leading/member_change.rs` has the steps, and `replica/witness.rs` a voter without a state.
//!
//! # Format versions
//!
//! The members include the group's [format version](drachma_protocol::format), so finalizing an upgrade is a change of
//! members in which all stay. It is proposed alone, and every later entry has the new version.
//! `leader/leading/upgrade.rs` decides when. A replica that does not know a version refuses its entries, as if they
//! were lost, which is always safe.
//!
//! # Limitations
//!
//! - Messages between the leader and the replica of one node go through memory, in order and without loss. The code
//!   would tolerate loss, as it does between nodes.
//!
//! Read on: [`replica`] for the acceptor and learner, [`leader`] for elections, batching and the pipeline. This
//! folder only has the code that both of them use.
//!
//! [`replica`]: crate::replica
//! [`leader`]: crate::leader
//! [`Replica`]: crate::replica::Replica
//! [`Prepare`]: drachma_protocol::message::paxos::Prepare
//! [`Promise`]: drachma_protocol::message::paxos::Promise
//! [`Promise::maybe_truncated`]: drachma_protocol::message::paxos::Promise::maybe_truncated
//! [`Promise::lost_tail`]: drachma_protocol::message::paxos::Promise::lost_tail
//! [`Promise::process_nonce`]: drachma_protocol::message::paxos::Promise::process_nonce
//! [`Synchronise`]: drachma_protocol::message::paxos::Synchronise
//! [`Accept`]: drachma_protocol::message::paxos::Accept
//! [`Accepted`]: drachma_protocol::message::paxos::Accepted
//! [`Commit`]: drachma_protocol::message::paxos::Commit
//! [`ChosenEntries`]: drachma_protocol::message::paxos::ChosenEntries
//! [`PreVoteRequest`]: drachma_protocol::message::paxos::PreVoteRequest
//! [`StartElection`]: drachma_protocol::message::paxos::StartElection
//! [`SnapshotPiece`]: drachma_protocol::message::paxos::SnapshotPiece
//! [`WalRecord::Snapshot`]: drachma_protocol::log::record::WalRecord::Snapshot
//! [`LeaderStart`]: drachma_protocol::message::command::LeaderStart
//! [`Members`]: drachma_protocol::model::Members

#[cfg(test)]
mod backlog_tests;
#[cfg(test)]
mod hang_tests;
pub(crate) mod horizon;
#[cfg(test)]
mod leader_choice_tests;
#[cfg(test)]
mod limit_tests;
pub(crate) mod membership;
pub(crate) mod peer_progress;
#[cfg(test)]
mod pipeline_tests;
#[cfg(test)]
mod slow_election_tests;
#[cfg(test)]
mod standing_tests;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod window;

use bytes::Bytes;
use drachma_protocol::ids::{Ballot, NodeId};
use drachma_protocol::log::entry;
use drachma_protocol::message::command::Entry;
use drachma_protocol::planted::planted;

use crate::role::{Effects, Event};

/// Bytes of entries in one part of a promise, synchronisation or catch-up. A peer's frame can hold a part plus the
/// largest entry that a client can cause.
pub(crate) const PART_BYTES: usize = 1024 * 1024;

/// The size limit of a part. The planted bug that needs several parts uses tiny ones, because simulated transfers never
/// fill a large one.
pub(crate) fn part_bytes() -> usize {
    planted!(Bug::SynchronisedInParts => 1, else PART_BYTES)
}

/// Whether a node that supports format versions up to `known` can apply a peer's entries. Reports the reason if not.
pub(crate) fn can_apply(peer: NodeId, entries: &[Bytes], known: u8, effects: &mut Effects) -> bool {
    if entries.iter().all(|entry| Entry::is_well_formed(entry, known)) {
        return true;
    }
    match entry::unsupported_version(entries, known) {
        Some(version) => {
            let detail = format!("{peer} sends an entry written by a newer version, at format version {version}");
            effects.notice(Event::IgnoreNewer, detail);
        }
        None => effects.notice(Event::IgnoreMalformed, format!("{peer} sends bytes that are not a valid entry")),
    }
    false
}

/// The round that a promise on disk reserves: the next one. A candidate may use it before its new promise is on disk,
/// because a process that recovers the old promise skips it. A disk without a promise reserves nothing.
///
/// For example, after promising 4.r2, the replica r1 may ask others for 5.r1 at once. After a crash, its next ballot
/// is 6.r1.
pub(crate) fn reserved_round(promise: Ballot) -> Option<u64> {
    (promise != Ballot::default()).then(|| promise.round.saturating_add(1))
}

/// Whether the leaders' first entries among `entries` have ascending ballots, from `after` (the last one before them)
/// to `until`. Entries in any other order cannot be applied.
pub(crate) fn are_leaders_in_order(entries: &[Bytes], after: Ballot, until: Ballot) -> bool {
    let mut last = after;
    entries.iter().filter_map(|entry| Entry::leader(entry)).all(|ballot| {
        let follows = last <= ballot && ballot <= until;
        last = ballot;
        follows
    })
}

/// Splits entries into parts of about [`PART_BYTES`]. Returns at least one part, which may be empty.
pub(crate) fn split_into_parts(entries: &[Bytes]) -> Vec<Vec<Bytes>> {
    let mut parts = vec![Vec::new()];
    let mut bytes = 0;
    for entry in entries {
        if bytes > 0 && bytes + entry.len() > part_bytes() {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += entry.len();
        if let Some(part) = parts.last_mut() {
            part.push(entry.clone());
        }
    }
    parts
}
