//! Every timestamp is a consistent cut. Sorted by timestamp, the changes of all groups form a serial history, and no
//! change ever appears below a group's watermark.
//!
//! The checker applies each group's log to a ledger of its own, so that it sees every watermark and every change of a
//! key, however soon the replicas drop them. The submodules check:
//!
//! - [`replay`]: the serial order, at the end of the run;
//! - `revisions`: the revisions and the expiry of keys, and reads and lists of them;
//! - `windows`: what the change stream has delivered;
//! - `backups`: what the stream's follower has stored;
//! - `books`: reports, lists and events;
//! - `controls`: floors, freezes and closings;
//! - `waits`: deadlocks, and the number of attempts;
//! - [`recovery`]: what is left after a disaster.
//!
//! The rules are in `docs/internals/change-stream.md`.

mod backups;
mod books;
mod controls;
pub mod recovery;
pub mod replay;
pub mod restored;
mod revisions;
pub(crate) mod waits;
mod windows;

use std::collections::BTreeMap;

use drachma_ledger::Ledger;
use drachma_ledger::output::{ApplyOutput, TxnOutput};
use drachma_protocol::ids::{AccountId, Attempt, BundleId, GroupId, MoveId, ShardId, Slot, TxnId};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{Command, EntryContent, Verdict as Ending};
use drachma_protocol::message::cut::{CutAnswer, CutRequest};
use drachma_protocol::message::moves::{Departure, DeparturePhase, HistoryCursor, MoveOutput};
use drachma_protocol::message::operator::{AccountsCall, KeysCall};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{
    Account, Action, Change, ChangeContent, Condition, Key, KeyEntry, Posting, Sides, UserName,
};
use drachma_protocol::time::{Date, Moment};
use drachma_protocol::wire::codec::to_vec;

use super::{Checker, ChosenEntry, FinalState, SentMessage, SentReply, Verdict};
use crate::faults::Swarm;
use crate::shape::ClusterShape;
use recovery::{Disaster, OldCopyRecovery, Recoveries};
use replay::{ReplayState, SerialOrder};
use revisions::{Application, KeyHistory};

/// Checks timestamps and watermarks, and everything that is read at a cut.
#[derive(Default)]
pub struct Cut {
    shape: Option<ClusterShape>,
    ledgers: BTreeMap<GroupId, Ledger>,
    /// The accounts before the first entry.
    opening: ReplayState,
    order: SerialOrder,
    /// Every change in each queue of each shard's keys, by its number.
    key_changes: BTreeMap<(ShardId, Option<UserName>), Vec<Change>>,
    key_history: KeyHistory,
    /// The simulated time of the latest message, in microseconds.
    now: u64,
    /// The source's last watermark before each committed move.
    handed_over: BTreeMap<MoveId, Moment>,
    /// The latest moment of the yes votes on each attempt.
    votes: BTreeMap<(TxnId, Attempt), Moment>,
    /// The moment of the votes on each open bundle.
    bundle_votes: BTreeMap<BundleId, Moment>,
    /// The auditor's questions, by correlation id.
    questions: BTreeMap<u64, CutRequest>,
    /// The date up to which each account was declared complete.
    complete: BTreeMap<AccountId, Date>,
    /// The latest closing of each ledger that any group has recorded.
    closed: BTreeMap<u32, Date>,
    /// The conditions of each undecided attempt.
    begun: BTreeMap<(TxnId, Attempt), Vec<Condition>>,
    /// The conditions of the transactions that have committed across groups.
    conditions: replay::Conditions,
    waits: waits::Waits,
    /// Only in a run with disasters.
    recoveries: Option<Recoveries>,
}

fn is_before(at: Moment, watermark: Moment) -> bool {
    at.timestamp < watermark.timestamp || at.date < watermark.date
}

fn accounts(ledger: &Ledger) -> Vec<(AccountId, Account)> {
    let mut accounts = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        let page = ledger.view().accounts_page(&AccountsCall { from, limit: 1000, changed: false, reserved: true });
        accounts.extend(page.accounts.into_iter().map(|account| (account.id, account)));
        next = page.next;
    }
    accounts
}

pub(crate) fn keys(ledger: &Ledger) -> Vec<(Key, KeyEntry)> {
    let mut keys = Vec::new();
    let mut call = KeysCall { shard: ShardId(0), from: None, limit: 1000 };
    loop {
        let page = ledger.view().keys_page(&call);
        keys.extend(page.rows);
        let Some((shard, key)) = page.next else { return keys };
        call.shard = shard;
        call.from = Some(key);
    }
}

/// A group with shards has a fence for every closing, even if it had no shard at the time.
fn check_fences(group: GroupId, ledger: &Ledger, closed: &BTreeMap<u32, Date>) -> Verdict {
    let open = closed.iter().find(|(number, before)| ledger.timeline().fence(**number) < **before);
    match open.filter(|_| !ledger.view().map().shards_of(group).is_empty()) {
        Some((number, before)) => Err(format!("{group} has shards, but no fence before {before:?} in ledger {number}")),
        None => Ok(()),
    }
}

impl Cut {
    /// Applies an entry; returns the changes and the outputs.
    fn apply(
        &mut self,
        ledger: &mut Ledger,
        chosen: &ChosenEntry<'_>,
    ) -> Result<(Vec<Change>, Vec<ApplyOutput>), String> {
        let from = ledger.timeline().end();
        let mut changes = Vec::new();
        let mut outputs = Vec::new();
        ledger.begin(chosen.slot, to_vec(chosen.entry));
        loop {
            let before = ledger.view().used().key_change_bytes;
            let is_finished = ledger.apply(1, &mut outputs);
            if ledger.view().used().key_change_bytes != before {
                self.collect_key_changes(chosen.group, ledger, &mut changes)?;
            }
            if is_finished {
                changes.extend(ledger.timeline().changes(from));
                return Ok((changes, outputs));
            }
        }
    }

    fn collect_key_changes(&mut self, group: GroupId, ledger: &Ledger, changes: &mut Vec<Change>) -> Verdict {
        for shard in ledger.view().map().shards_of(group) {
            for queue in ledger.timeline().key_queues(shard).into_iter().flatten() {
                let seen = self.key_changes.entry((shard, queue.user.cloned())).or_default();
                let before = seen.len();
                seen.extend(queue.changes(before as u64));
                changes.extend_from_slice(&seen[before..]);
                if (seen.len() as u64) < queue.numbers().end {
                    return Err(format!("{shard} never had change {} of the keys of {:?}", seen.len(), queue.user));
                }
            }
        }
        Ok(())
    }

    /// Checks that each queue keeps its newest key changes, and reports up to which timestamp and for which keys it has
    /// dropped older ones. Otherwise a consumer could resume beyond a gap without noticing.
    fn check_key_changes(&self, group: GroupId, ledger: &Ledger) -> Verdict {
        for ((shard, user), seen) in &self.key_changes {
            let Some(mut queues) = ledger.timeline().key_queues(*shard) else { continue };
            let queue = queues.find(|queue| queue.user == user.as_ref());
            let queue = queue.ok_or_else(|| format!("{shard} in {group} lacks the changes of keys of {user:?}"))?;
            let numbers = queue.numbers();
            let (dropped, lost) = queue.dropped();
            let (gone, kept) = seen.split_at((numbers.start as usize).min(seen.len()));
            let greatest = gone.iter().map(|change| change.at.timestamp).max().unwrap_or_default();
            let is_reported =
                gone.iter().all(|change| matches!(&change.what, ChangeContent::Key((key, _)) if lost.has(key)));
            if dropped != greatest || !is_reported || !queue.changes(numbers.start).eq(kept.iter().cloned()) {
                let count = seen.len();
                return Err(format!(
                    "{shard} in {group} has {numbers:?} of {count} changes of keys of {user:?}, above {dropped:?} of {lost}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a new row is not below the watermark from before its entry, nor in a period that was declared
    /// complete.
    fn check_change(&self, change: &Change, watermark: Moment) -> Verdict {
        if is_before(change.at, watermark) {
            return Err(format!("after its watermark was {watermark:?}, it gets {change:?}"));
        }
        let ChangeContent::Posted(Posting { transfer, sides, .. }) = change.what else { return Ok(()) };
        let accounts = [(transfer.debit, Sides::Credit), (transfer.credit, Sides::Debit)];
        let mut accounts = accounts.into_iter().filter(|(_, other)| sides != *other);
        match accounts.find(|(id, _)| self.complete.get(id).is_some_and(|until| change.at.date < *until)) {
            Some((account, _)) => Err(format!("a period of {account} was complete, and gets {change:?}")),
            None => Ok(()),
        }
    }

    /// Checks that the target of a move never writes below the source's last watermark.
    fn check_move(&mut self, output: &ApplyOutput, watermark: Moment, next: Moment) -> Verdict {
        match output {
            ApplyOutput::Txn(TxnOutput::Move(MoveOutput::Changed(Departure {
                id,
                phase: DeparturePhase::Committed(_),
                ..
            }))) => _ = self.handed_over.entry(*id).or_insert(watermark),
            ApplyOutput::Txn(TxnOutput::Move(MoveOutput::Ended(id))) => {
                if let Some(promised) = self.handed_over.get(id).filter(|promised| is_before(next, **promised)) {
                    return Err(format!(
                        "it continues at {next:?} after {id:?}, whose source had the watermark {promised:?}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A commit is not earlier than any of its votes, however they have travelled.
    fn check_commit(&mut self, output: &ApplyOutput) -> Verdict {
        match *output {
            ApplyOutput::Txn(TxnOutput::Voted { txn, attempt, vote: VoteKind::Yes, at, .. }) => {
                let latest = self.votes.entry((txn, attempt)).or_insert(at);
                *latest = latest.latest(at);
                self.key_history.note_vote(txn, at.date);
            }
            ApplyOutput::Txn(TxnOutput::Decided { txn, attempt, verdict, at, .. }) => {
                let voted = self.votes.remove(&(txn, attempt));
                if let Some(voted) = voted.filter(|voted| verdict == Ending::Commit && is_before(at, *voted)) {
                    return Err(format!("it commits {txn} at {at:?}, before a vote at {voted:?}"));
                }
            }
            ApplyOutput::Txn(TxnOutput::BundleVoted(ref vote)) if vote.holds_any() => {
                self.bundle_votes.insert(vote.id, vote.at);
            }
            ApplyOutput::Txn(TxnOutput::BundleDecided(ref decided)) => {
                for end in &decided.ends {
                    let voted = self.bundle_votes.get(&end.id).copied().unwrap_or_default();
                    let mut moments = end.commits.iter().map(|commit| end.moment_of(*commit));
                    if let Some(at) = moments.find(|at| is_before(*at, voted)) {
                        return Err(format!("it commits in bundle {} at {at:?}, before a vote at {voted:?}", end.id));
                    }
                }
            }
            ApplyOutput::Txn(TxnOutput::BundleEnded(id)) => {
                self.bundle_votes.remove(&id);
            }
            _ => {}
        }
        Ok(())
    }

    /// Keeps the conditions of an attempt from its `Begin` until the replay, if it commits.
    fn note_conditions(&mut self, chosen: &ChosenEntry<'_>, outputs: &[ApplyOutput]) {
        for step in chosen.steps() {
            if let Command::Begin(begin) = step
                && let Some(whole) = begin.action.decode().as_ref().and_then(Action::transaction)
                && !whole.conditions.is_empty()
            {
                self.begun.insert((begin.txn, begin.attempt), whole.conditions.clone());
            }
        }
        for output in outputs {
            if let ApplyOutput::Txn(TxnOutput::Decided { txn, attempt, verdict, at, .. }) = *output
                && let Some(conditions) = self.begun.remove(&(txn, attempt))
                && verdict == Ending::Commit
            {
                self.conditions.insert((at.timestamp, txn), conditions);
            }
        }
    }

    fn apply_and_check(&mut self, ledger: &mut Ledger, chosen: &ChosenEntry<'_>) -> Verdict {
        let watermark = ledger.timeline().watermark();
        let epoch = ledger.view().map().epoch;
        let date = ledger.date().max(chosen.entry.date);
        let (changes, outputs) = self.apply(ledger, chosen)?;
        self.key_history.add(&changes, &Application { not_before: self.now, dates: date..=ledger.date().max(date) })?;
        if is_before(ledger.timeline().watermark(), watermark) {
            return Err(format!("its watermark goes back from {watermark:?} to {:?}", ledger.timeline().watermark()));
        }
        if let Some(recoveries) = &mut self.recoveries {
            let has_moved = ledger.view().map().epoch != epoch || !ledger.view().departures().is_empty();
            recoveries.record_entry(chosen, &changes, has_moved);
        }
        for change in changes {
            self.check_change(&change, watermark)?;
            if let Some(closing) = change.what.updated().filter(|update| update.account.is_definition()) {
                let closed = self.closed.entry(closing.ledger).or_default();
                *closed = closing.after.closed_before.max(*closed);
            }
            self.order.add(change)?;
        }
        self.note_conditions(chosen, &outputs);
        self.waits.on_entry(chosen.group, ledger, &outputs)?;
        outputs.iter().try_for_each(|output| self.check_commit(output))?;
        outputs.iter().try_for_each(|output| self.check_move(output, watermark, ledger.timeline().next()))?;
        if ledger.view().map().epoch == epoch {
            return Ok(());
        }
        check_fences(chosen.group, ledger, &self.closed)?;
        self.check_key_changes(chosen.group, ledger)
    }
}

impl Checker for Cut {
    fn name(&self) -> &'static str {
        "cut"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.shape = Some(swarm.shape.clone());
        self.recoveries = (swarm.disasters > 0).then(Recoveries::default);
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        let group = chosen.group;
        let slot = chosen.slot;
        // The tests of other checkers make up logs that no leader has begun.
        let is_first = slot == Slot(0) && matches!(chosen.entry.content, EntryContent::LeaderStart(_));
        if is_first && let Some(shape) = &self.shape {
            let ledger = Ledger::with_parts(0, &shape.genesis(group), 16);
            self.opening.accounts.extend(accounts(&ledger));
            self.ledgers.insert(group, ledger);
        }
        let Some(mut ledger) = self.ledgers.remove(&group) else { return Ok(()) };
        self.apply_and_check(&mut ledger, chosen).map_err(|text| format!("{group} at {slot}: {text}"))?;
        self.ledgers.insert(group, ledger);
        Ok(())
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        self.now = sent.at;
        Ok(())
    }

    fn on_request_copy(&mut self, _client: u32, correlation: u64, request: &Request) -> Verdict {
        if let (Call::Command(command), Some(shape)) = (&request.call, &self.shape) {
            self.waits.on_request_copy(command, &shape.map);
        }
        if let Call::Cut(call) = &request.call {
            self.questions.insert(correlation, call.question.clone());
        }
        Ok(())
    }

    fn on_reply(&mut self, reply: &SentReply<'_>) -> Verdict {
        let Response::Cut(answer) = reply.response else { return Ok(()) };
        let group = reply.from.group;
        let question = self.questions.get(&reply.to.correlation);
        match (question, answer, self.ledgers.get(&group).map(|ledger| ledger.timeline().watermark())) {
            (_, CutAnswer::Sums(sums), Some(watermark)) if watermark.timestamp < sums.cut => {
                return Err(format!("{group} has sums at {:?}, but only the watermark {watermark:?}", sums.cut));
            }
            (Some(CutRequest::Complete(question)), CutAnswer::Complete(true), _) => {
                let until = self.complete.entry(question.account).or_default();
                *until = question.until.max(*until);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_disaster(&mut self, disaster: &Disaster<'_>) -> Verdict {
        let Disaster { at, plan, .. } = disaster;
        self.check_disaster(disaster).map_err(|text| format!("a recovery at {at} us: {text}; the plan is {plan:?}"))
    }

    fn on_old_copies(&mut self, recovery: &OldCopyRecovery<'_>) -> Verdict {
        let OldCopyRecovery { at, plan, .. } = recovery;
        let checked = self.recoveries.as_mut().map_or(Ok(()), |recoveries| recoveries.check_old_copies(recovery));
        checked.map_err(|text| format!("a recovery from old copies at {at} us: {text}; the plan is {plan:?}"))
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut last = ReplayState::default();
        let mut kept = SerialOrder::default();
        for (group, ledger) in &self.ledgers {
            self.check_key_changes(*group, ledger)?;
            last.accounts.extend(accounts(ledger));
            last.keys.extend(keys(ledger));
            ledger.timeline().changes(HistoryCursor::default()).into_iter().try_for_each(|change| kept.add(change))?;
        }
        self.key_changes.values().flatten().try_for_each(|change| kept.add(change.clone()))?;
        self.order.check_equal(&kept)?;
        self.order.replay(self.opening.clone(), &self.conditions, end)?.check_equal(&last)?;
        let all = self.order.changes();
        // The tests of other checkers make up histories without logs.
        if !self.ledgers.is_empty() {
            self.key_history.check(end.history, &all)?;
        }
        self.recoveries.iter().try_for_each(|recoveries| recoveries.check(end))?;
        books::check(&all, &self.opening, end.history)?;
        if end.history.backup.is_empty() {
            return Ok(());
        }
        windows::check(&all, end)?;
        backups::check(&all, &last, end).map_err(|text| format!("the backup: {text}"))
    }
}
