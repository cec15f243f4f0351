//! Bundles: plain transfers to another group that are prepared and resolved together.
//!
//! ```text
//! client -> home: Bundle logged ---------> own votes -+-> client answered -> home: BundleEnd logged -+
//!             +-> target: Bundle logged -> votes -----+                                              v
//!                                                                                        target: BundleEnd logged
//! ```
//!
//! The votes are applied state of both groups, and nothing but them decides (no deadline, no cancellation, no new
//! leader). So every leader computes the same end from them, and the client gets its response as soon as both are
//! known. If both groups refuse a transfer, the home's reason counts. The end is sent to the target after it is applied
//! at home; until then, the target keeps its votes. Afterwards it gives no vote from which a deposed leader would draw
//! another final answer.
//!
//! Nothing in a bundle waits for an account. A transfer that would have to continues as a transaction of its own, which
//! can. While some bundles are in progress with a group, further transfers are gathered for the next one. So bundles
//! grow with the load, without a timer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use drachma_ledger::commit::votes::{merge_refusals, refusal_verdicts};
use drachma_protocol::ids::{Ballot, BundleId, GroupId};
use drachma_protocol::message::client::TransactionDone;
use drachma_protocol::message::command::{BUNDLE_LIMIT, BUNDLES_PER_TARGET, Bundle, BundleEnd, BundleGrants, Command};
use drachma_protocol::message::txn::{BundleRefusal, BundleVote, Probe, TxnMessage};
use drachma_protocol::model::{Action, Outcome, Transfer, TransferResult};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Time;
use drachma_protocol::wire::codec::{Encode, encode_array_len};

use super::peers::Peers;
use super::requests::{RequestItem, Requests};
use crate::role::local::Serve;
use crate::role::{Event, Timer};
use crate::two_phase_commit::bundle_ends::PendingBundleEnds;
use crate::two_phase_commit::role::Context;

/// A client's transfer that waits for a bundle.
#[derive(Clone, Debug)]
struct QueuedTransfer {
    item: RequestItem,
    transfer: Transfer,
}

impl QueuedTransfer {
    /// Continues as a transaction of its own.
    fn alone(self) -> (RequestItem, Action) {
        (self.item, Action::from(self.transfer))
    }
}

/// All bundles of a coordinator, and the transfers for the next ones.
#[derive(Clone, Debug, Default)]
pub(super) struct CoordinatorBundles {
    gathered: BTreeMap<GroupId, BundleQueue>,
    progress: BTreeMap<BundleId, BundlePhase>,
    ends: PendingBundleEnds,
    // Transfers whose id was in progress, with the bundle that refused them.
    busy: Vec<(BundleId, QueuedTransfer)>,
}

#[derive(Clone, Debug, Default)]
struct BundleQueue {
    items: VecDeque<QueuedTransfer>,
    // When the wait for a silent target ends. Meanwhile it counts as a peer with work, and so is probed.
    waits_until: Option<Time>,
    // The earliest deadline of a waiting client.
    until: Option<Time>,
}

impl BundleQueue {
    /// Begins, continues or ends the wait for a message from a silent target. Returns whether the transfers wait.
    ///
    /// A bundle cannot be aborted, so none begins with a group that may be down. But a target that is only slow must
    /// not get separate transactions: they cost it five times as much, so it would fall further behind. Transfers to a
    /// group that is known to be unavailable do not wait.
    fn await_target(&mut self, target: GroupId, is_silent: bool, peers: &mut Peers, cx: &mut Context<'_>) -> bool {
        let has_time = self.waits_until.is_none_or(|until| cx.now < until);
        let waits = is_silent && has_time && !cx.shared.leaders.unavailable(target);
        if waits && self.waits_until.is_none() {
            self.waits_until = Some(cx.now + cx.shared.inquiry_wait(target, 1));
            peers.add([target], cx.now + cx.shared.probe_after);
            cx.send(target, None, TxnMessage::Probe(Probe { group: cx.shared.me.group, ..Probe::default() }));
        } else if !waits && self.waits_until.take().is_some() {
            peers.remove([target]);
        }
        waits
    }
}

#[derive(Clone, Debug)]
enum BundlePhase {
    /// Votes are missing.
    Voting(Box<BundleVoting>),
    /// The end is being logged.
    Ending,
    /// The end is applied here, and the target has not acknowledged it.
    Ended(BundleEnd),
}

#[derive(Clone, Debug)]
struct BundleVoting {
    bundle: Bundle,
    // Empty if another leader began the bundle. Clients that no longer wait have no item.
    items: Vec<(Option<RequestItem>, Transfer)>,
    own: Option<BundleVote>,
    other: Option<BundleVote>,
    // The earliest deadline of a waiting client.
    until: Option<Time>,
}

/// The result for a client whose deadline has passed.
fn late_result(target: GroupId, cx: &Context<'_>) -> TransactionDone {
    let unavailable = cx.shared.leaders.unavailable(target);
    if unavailable { TransferResult::Unavailable.into() } else { TransferResult::Unknown.into() }
}

impl CoordinatorBundles {
    pub(super) fn gather(&mut self, target: GroupId, item: RequestItem, transfer: Transfer) {
        self.gathered.entry(target).or_default().items.push_back(QueuedTransfer { item, transfer });
    }

    /// Continues the bundles of the previous leader. Those without an end get the same one, from the same votes.
    pub(super) fn recover(&mut self, serve: &mut Serve, peers: &mut Peers, cx: &Context<'_>) {
        for prepared in std::mem::take(&mut serve.bundles) {
            planted!(Bug::BundlesForgotten => continue, else {});
            let id = prepared.bundle.id;
            let own = Some(prepared.vote);
            peers.add([id.target], cx.now);
            let voting = BundleVoting { bundle: prepared.bundle, items: Vec::new(), own, other: None, until: None };
            self.progress.insert(id, BundlePhase::Voting(Box::new(voting)));
            planted!(Bug::BundleAborted => self.abort(id, cx.now), else {});
        }
        for end in std::mem::take(&mut serve.bundle_ends) {
            peers.add([end.id.target], cx.now);
            self.progress.insert(end.id, BundlePhase::Ended(end));
        }
    }

    /// Begins the next bundles, and adds them to the proposals. Returns transfers that have to continue separately.
    pub(super) fn begin(
        &mut self,
        ballot: Ballot,
        requests: &mut Requests,
        peers: &mut Peers,
        proposals: &mut Vec<Command>,
        cx: &mut Context<'_>,
    ) -> Vec<(RequestItem, Action)> {
        let mut alone = Vec::new();
        for (target, gathered) in &mut self.gathered {
            let late = late_result(*target, cx);
            while let Some(QueuedTransfer { item, .. }) = gathered.items.front()
                && requests.deadline(*item) <= cx.now
            {
                requests.finish(*item, &late, cx.effects);
                gathered.items.pop_front();
            }

            let is_silent = !gathered.items.is_empty() && !cx.shared.leaders.responds(*target, cx.now);
            if !gathered.await_target(*target, is_silent, peers, cx) && is_silent {
                alone.extend(gathered.items.drain(..).map(QueuedTransfer::alone));
            } else if !is_silent && !gathered.items.is_empty() {
                let with_target = || self.progress.iter().filter(|(id, _)| id.target == *target);
                let voting = with_target().filter(|(_, progress)| matches!(progress, BundlePhase::Voting(_))).count();
                let capacity = BUNDLES_PER_TARGET.saturating_sub(with_target().count());
                for _ in 0..cx.shared.limits.bundles.saturating_sub(voting).min(capacity) {
                    if gathered.items.is_empty() {
                        break;
                    }
                    let voting = BundleVoting::new(ballot, *target, &mut gathered.items, requests, cx);
                    let bundle = voting.bundle.clone();
                    peers.add([*target], cx.now + cx.shared.probe_after);
                    self.progress.insert(bundle.id, BundlePhase::Voting(Box::new(voting)));
                    proposals.push(Command::Bundle(bundle.clone()));
                    cx.send(*target, None, TxnMessage::Bundle(bundle));
                }
            }
            gathered.until = gathered.items.front().map(|queued| requests.deadline(queued.item));
        }
        alone
    }

    /// Proposes the ends, if it is time or there are other proposals.
    pub(super) fn propose_ends(&mut self, proposals: &mut Vec<Command>, now: Time) {
        self.ends.propose(proposals, now);
    }

    pub(super) fn on_own_vote(
        &mut self,
        vote: BundleVote,
        requests: &mut Requests,
        cx: &mut Context<'_>,
    ) -> Vec<(RequestItem, Action)> {
        let id = vote.id;
        if let Some(BundlePhase::Voting(voting)) = self.progress.get_mut(&id) {
            voting.own.get_or_insert(vote);
        }
        self.decide(id, requests, cx)
    }

    /// Handles the votes of a target. If the bundle has ended, the target has not heard it.
    pub(super) fn on_vote(
        &mut self,
        vote: BundleVote,
        serving: Ballot,
        requests: &mut Requests,
        cx: &mut Context<'_>,
    ) -> Vec<(RequestItem, Action)> {
        let id = vote.id;
        // `row` labels the trace event with the matching row of the inquiry table in `recovery.rs`.
        let (row, end) = match self.progress.get_mut(&id) {
            Some(BundlePhase::Voting(voting)) => {
                voting.other.get_or_insert(vote);
                return self.decide(id, requests, cx);
            }
            Some(BundlePhase::Ending) => return Vec::new(),
            Some(BundlePhase::Ended(end)) => ("I3", BundleEnd { body: Bytes::new(), ..end.clone() }),
            // A newer leader began this bundle, so this one cannot know its state.
            None if id.ballot > serving => return Vec::new(),
            // The bundle had no effect here, or the target has already applied its end and this vote is a late copy.
            // Either way it is safe to tell the target to release it.
            None => (if id.ballot < serving { "I4" } else { "I5" }, BundleEnd { id, ..BundleEnd::default() }),
        };
        cx.effects.trace(Event::Inquiry, || format!("{row} {id}"));
        cx.send(id.target, None, TxnMessage::BundleEnd(end));
        Vec::new()
    }

    /// Ends a bundle if all votes are there: answers the clients, and prepares the end for the log. Returns transfers
    /// that have to continue separately.
    fn decide(&mut self, id: BundleId, requests: &mut Requests, cx: &mut Context<'_>) -> Vec<(RequestItem, Action)> {
        let Some(BundlePhase::Voting(voting)) = self.progress.get_mut(&id) else { return Vec::new() };
        if voting.own.is_none() || voting.other.is_none() {
            return Vec::new();
        }
        let Some(BundlePhase::Voting(voting)) = self.progress.insert(id, BundlePhase::Ending) else {
            return Vec::new();
        };
        let BundleVoting { bundle, items, own: Some(own), other: Some(other), .. } = *voting else { return Vec::new() };
        let at = own.at.latest(other.at);
        let refusals = merge_refusals(own.refused.clone(), other.refused);
        let verdicts = refusal_verdicts(&bundle, &refusals, &own.refused);

        // Clients can be answered before the end is logged. Both votes are applied state, and any later leader derives
        // the same verdicts from them.
        let mut alone = Vec::new();
        let mut refused = refusals.iter().peekable();
        let committed = TransactionDone::from(TransferResult::Done(Outcome::Committed));
        for (index, (item, transfer)) in (0..).zip(items) {
            let refusal = refused.next_if(|(refused, _)| *refused == index).map(|(_, refusal)| *refusal);
            let Some(item) = item else { continue };
            let done = match refusal {
                None => {
                    requests.finish(item, &committed, cx.effects);
                    continue;
                }
                Some(BundleRefusal::Known(outcome)) => {
                    TransactionDone { replayed: true, ..TransferResult::Done(outcome).into() }
                }
                Some(BundleRefusal::No(reason)) => TransferResult::Done(Outcome::Rejected(reason)).into(),
                Some(BundleRefusal::Moved) => TransferResult::Moved.into(),
                Some(BundleRefusal::Denied) => TransferResult::Denied.into(),
                Some(BundleRefusal::Busy) => {
                    self.busy.push((id, QueuedTransfer { item, transfer }));
                    continue;
                }
                Some(BundleRefusal::Later) => {
                    alone.push((item, Action::from(transfer)));
                    continue;
                }
            };
            requests.finish(item, &done, cx.effects);
        }

        // The target must not get the end before it is applied here: it would forget its votes, which a new leader
        // still needs.
        let end = BundleEnd { id, count: bundle.count, at: Some(at), refused: verdicts, body: Bytes::new() };
        planted!(Bug::BundleEndTooEarly => cx.send(id.target, None, TxnMessage::BundleEnd(end.clone())), else {});
        self.ends.push(end, cx.now);
        alone
    }

    /// Ends a bundle without its votes.
    #[cfg(any(feature = "planted", debug_assertions))]
    fn abort(&mut self, id: BundleId, now: Time) {
        if let Some(BundlePhase::Voting(voting)) = self.progress.insert(id, BundlePhase::Ending) {
            let count = voting.bundle.count;
            let at = Some(drachma_protocol::time::Moment::default());
            let refused = (0..count).map(|index| (index, drachma_protocol::message::command::Verdict::Abort)).collect();
            self.ends.push(BundleEnd { id, count, at, refused, body: Bytes::new() }, now);
        }
    }

    /// Sends an end that is applied here to the target. Returns transfers that waited for it.
    pub(super) fn on_ended_here(&mut self, end: BundleEnd, cx: &mut Context<'_>) -> Vec<(RequestItem, Action)> {
        let id = end.id;
        cx.send(id.target, None, TxnMessage::BundleEnd(BundleEnd { body: Bytes::new(), ..end.clone() }));
        self.progress.insert(id, BundlePhase::Ended(end));

        // A busy transfer continues once its bundle and all earlier ones have ended, because any of them may hold its
        // id.
        let open = self.progress.iter().filter(|(_, progress)| !matches!(progress, BundlePhase::Ended(_)));
        let oldest = open.map(|(open, _)| if open.ballot == id.ballot { open.number } else { 0 }).min();
        let over = |(newest, _): &mut (BundleId, QueuedTransfer)| oldest.is_none_or(|oldest| newest.number < oldest);
        let mut alone = Vec::new();
        // Most are retries of overloaded clients, for which another bundle finds the outcome at little cost. An id that
        // is still in progress then belongs to a transaction, and only a transaction can wait for that.
        for (refused_by, mut queued) in self.busy.extract_if(.., over) {
            if std::mem::replace(&mut queued.item.was_busy, true) {
                alone.push(queued.alone());
            } else {
                self.gathered.entry(refused_by.target).or_default().items.push_back(queued);
            }
        }
        alone
    }

    /// Handles an acknowledgement. Returns whether it is the first one.
    pub(super) fn on_ended_there(&mut self, id: BundleId, peers: &mut Peers) -> bool {
        let is_first = matches!(self.progress.get(&id), Some(BundlePhase::Ended(_)));
        if is_first {
            self.progress.remove(&id);
            peers.remove([id.target]);
        }
        is_first
    }

    /// The bundles for which a target owes a vote or an acknowledgement.
    pub(super) fn owed(&self, target: GroupId) -> Vec<BundleId> {
        let is_owed = |(id, progress): &(&BundleId, &BundlePhase)| {
            id.target == target
                && match progress {
                    BundlePhase::Voting(voting) => voting.other.is_none(),
                    BundlePhase::Ending => false,
                    BundlePhase::Ended(_) => true,
                }
        };
        self.progress.iter().filter(is_owed).map(|(id, _)| *id).collect()
    }

    /// Whether the target's vote on an earlier bundle is missing. It votes in order, so that vote or its bundle is
    /// lost.
    pub(super) fn has_gap_before(&self, id: BundleId) -> bool {
        let first = BundleId { home: id.home, target: id.target, ..BundleId::default() };
        self.progress
            .range(first..id)
            .any(|(_, phase)| matches!(phase, BundlePhase::Voting(voting) if voting.other.is_none()))
    }

    pub(super) fn resend(&self, target: GroupId, missing: &[BundleId], cx: &mut Context<'_>) {
        for id in missing.iter().filter(|id| id.target == target) {
            let message = match self.progress.get(id) {
                Some(BundlePhase::Voting(voting)) if voting.other.is_none() => {
                    TxnMessage::Bundle(voting.bundle.clone())
                }
                Some(BundlePhase::Ended(end)) => TxnMessage::BundleEnd(end.clone()),
                _ => continue,
            };
            cx.effects.trace(Event::SentAgain, || format!("{id}"));
            cx.send(target, None, message);
        }
    }

    /// Responds to clients whose deadline has passed. Their transfers continue, and may commit.
    pub(super) fn on_timer(&mut self, requests: &mut Requests, cx: &mut Context<'_>) {
        for (id, progress) in &mut self.progress {
            let BundlePhase::Voting(voting) = progress else { continue };
            if voting.until.is_none_or(|until| until > cx.now) {
                continue;
            }
            cx.effects.timer(Timer::CoordinatorDeadline);
            let late = late_result(id.target, cx);
            for (item, _) in &mut voting.items {
                if let Some(item) = item.take_if(|item| requests.deadline(*item) <= cx.now) {
                    requests.finish(item, &late, cx.effects);
                }
            }
            voting.until = voting.items.iter().filter_map(|(item, _)| *item).map(|item| requests.deadline(item)).min();
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let gathered = || self.gathered.values();
        let asked = gathered().filter_map(|gathered| gathered.waits_until);
        let until = self.progress.values().filter_map(|progress| match progress {
            BundlePhase::Voting(voting) => voting.until,
            BundlePhase::Ending | BundlePhase::Ended(_) => None,
        });
        asked.chain(gathered().filter_map(|gathered| gathered.until)).chain(until).chain(self.ends.deadline()).min()
    }

    pub(super) fn summary(&self) -> String {
        let gathered: usize = self.gathered.values().map(|gathered| gathered.items.len()).sum();
        format!("{} in progress, {gathered} transfers queued", self.progress.len())
    }

    /// Asserts its invariants. Takes constant time.
    pub(super) fn check(&self) {
        self.ends.check();
    }
}

impl BundleVoting {
    /// Makes a bundle of as many gathered transfers as fit.
    fn new(
        ballot: Ballot,
        target: GroupId,
        gathered: &mut VecDeque<QueuedTransfer>,
        requests: &Requests,
        cx: &mut Context<'_>,
    ) -> BundleVoting {
        cx.shared.last_number += 1;
        let id = BundleId { home: cx.shared.me.group, target, ballot, number: cx.shared.last_number };
        let mut by = BundleGrants::default();
        let mut count = 0;
        let mut until = None::<Time>;
        let mut request = None;
        for QueuedTransfer { item, .. } in gathered.iter().take(BUNDLE_LIMIT) {
            // A request's transfers are consecutive, and share its user and its deadline.
            if request.replace(item.request) != Some(item.request) {
                let user_of = planted!(Bug::BundleHasOneUser => gathered[0].item, else *item);
                if !by.set(count as u32, requests.grant(user_of)) {
                    break;
                }
                let give_up = requests.deadline(*item);
                until = Some(until.map_or(give_up, |until| until.min(give_up)));
            }
            count += 1;
        }
        assert!(count > 0, "a bundle has transfers");

        let mut body = Vec::with_capacity(8 + count * 64);
        encode_array_len(&mut body, count);
        for queued in gathered.range(..count) {
            queued.transfer.encode(&mut body);
        }
        let items = gathered.drain(..count).map(|queued| (Some(queued.item), queued.transfer)).collect();
        let bundle = Bundle { id, count: count as u32, body: Bytes::from(body), by };
        BundleVoting { bundle, items, own: None, other: None, until }
    }
}
