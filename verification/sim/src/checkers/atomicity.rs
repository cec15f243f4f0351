//! No group commits what another one has aborted.
//!
//! Checked during the run, from the chosen entries and the postings:
//!
//! - A participant commits only what its coordinator's group has decided to commit and has posted itself.
//! - No participant releases a committed attempt before it has posted its part. (Afterwards an abort may be presumed,
//!   without consequences.)
//! - A commit is decided only when every participant has logged its prepare. It is posted by every group that logs it,
//!   and is forgotten only when every participant has logged it.
//! - The first end of a bundle that a target logs is its true one, and the home forgets it only after that.
//!   (Afterwards an abort may be presumed here, too.)
//!
//! At the end of the run, a transfer between groups is in both or in neither, and in a majority of every group no
//! transaction is in doubt, waiting, or still coordinated.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::collections::table::Table;
use drachma_protocol::ids::{Attempt, BundleId, GroupId, Slot, TxnId};
use drachma_protocol::message::bundle::BundleEnd;
use drachma_protocol::message::command::{Command, Decide, Resolve, Verdict as Ending};
use drachma_protocol::message::operator::Totals;
use drachma_protocol::model::{Action, PostedTransfer, Sides};
use drachma_protocol::placement::Participants;
use drachma_workload::spec::WorkloadSpec;

use super::pending::is_pending_account;
use super::{AppliedEntries, Checker, ChosenEntry, FinalState, Verdict};
use crate::faults::Swarm;

/// Checks that transactions across groups commit everywhere or nowhere.
pub struct Atomicity {
    // Whether all transfers are parts of transactions.
    only_transactions: bool,
    attempts: BTreeMap<TxnId, BTreeMap<Attempt, LoggedAttempt>>,
    // The transactions that the coordinator's group has posted.
    posted: Table<TxnId, ()>,
    // For each group, the transactions that participants must have posted by now, with the position of the entry that
    // says so.
    owed: BTreeMap<GroupId, BTreeMap<TxnId, Slot>>,
    // The first end of each bundle in the log of its target.
    bundles: BTreeMap<BundleId, BundleEnd>,
    // The transactions that participants have posted.
    posted_by_participants: Table<(GroupId, TxnId), ()>,
}

impl Default for Atomicity {
    fn default() -> Atomicity {
        // A table suffices, because the order does not matter, and every posting of every replica is looked up.
        Atomicity {
            only_transactions: false,
            attempts: BTreeMap::new(),
            posted: Table::new(0, 1),
            owed: BTreeMap::new(),
            bundles: BTreeMap::new(),
            posted_by_participants: Table::new(0, 1),
        }
    }
}

/// What the logs contain about one attempt.
#[derive(Default)]
struct LoggedAttempt {
    participants: Participants,
    // Whether it moves money, so that participants post it.
    posts: bool,
    // The first decision in the log of the coordinator's group. It counts, unless the id already had an outcome.
    decision: Option<Ending>,
    prepared: BTreeSet<GroupId>,
    committed: BTreeSet<GroupId>,
    // The groups that released it without having committed.
    released: BTreeSet<GroupId>,
}

impl LoggedAttempt {
    /// Whether a group is not a participant according to the `Begin`: a misdirected copy has no effect there.
    fn is_outsider(&self, group: GroupId) -> bool {
        self.participants.coordinator().is_some() && !self.participants.contains(group)
    }
}

impl Atomicity {
    fn attempt_mut(&mut self, txn: TxnId, attempt: Attempt) -> &mut LoggedAttempt {
        self.attempts.entry(txn).or_default().entry(attempt).or_default()
    }

    fn log(&mut self, group: GroupId, slot: Slot, command: &Command) -> Verdict {
        match command {
            Command::Begin(begin) => {
                let logged = self.attempt_mut(begin.txn, begin.attempt);
                logged.participants.clone_from(&begin.participants);
                logged.posts = matches!(begin.action.decode(), Some(Action::Transfer(_)));
            }
            Command::Prepare(prepare) => {
                self.attempt_mut(prepare.txn, prepare.attempt).prepared.insert(group);
            }
            Command::Decide(decide) => self.decide(group, decide)?,
            Command::Resolve(resolve) => {
                self.resolve(group, resolve)?;
                let is_home = resolve.attempt.home == group;
                let logged = self.attempt_mut(resolve.txn, resolve.attempt);
                // If the posting has not been seen yet, the participant owes it by the time that it applies this slot.
                let must_post = !is_home && logged.posts && !logged.is_outsider(group);
                if must_post
                    && resolve.verdict == Ending::Commit
                    && self.posted_by_participants.get(&(group, resolve.txn)).is_none()
                {
                    self.owed.entry(group).or_default().insert(resolve.txn, slot);
                }
            }
            Command::Forget(forget) => {
                for (txn, attempt) in &forget.ended {
                    self.forget(group, *txn, *attempt)?;
                }
                if let Some(id) = forget.bundles.iter().find(|id| !self.bundles.contains_key(id)) {
                    return Err(format!("{group} forgets bundle {id}, which its target has not ended yet"));
                }
            }
            Command::BundleEnd(end) if end.id.target == group => {
                let first = self.bundles.entry(end.id).or_insert_with(|| end.clone());
                if !end.commits.is_empty() && *first != *end {
                    return Err(format!("{group} ends bundle {} in another way than before", end.id));
                }
            }
            Command::StepBatch(_) => unreachable!("it is logged step by step"),
            Command::Client(_)
            | Command::Read(_)
            | Command::Cancel(_)
            | Command::Bundle(_)
            | Command::BundleDecide(_)
            | Command::BundleEnd(_)
            | Command::Move(_)
            | Command::Catalog(_)
            | Command::Fence(_)
            | Command::Advance(_) => {}
        }
        Ok(())
    }

    fn decide(&mut self, group: GroupId, decide: &Decide) -> Verdict {
        let Decide { txn, attempt, verdict, .. } = *decide;
        let logged = self.attempt_mut(txn, attempt);
        logged.decision.get_or_insert(verdict);
        let is_missing = |other: &GroupId| *other != group && !logged.prepared.contains(other);
        match logged.participants.groups().find(is_missing) {
            Some(other) if verdict == Ending::Commit => {
                Err(format!("{group} decides to commit {txn} {attempt:?}, which {other} has not prepared"))
            }
            _ => Ok(()),
        }
    }

    /// A participant must post what it has logged as committed when it applies the entry.
    fn check_owed_postings(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        let group = applied.group;
        let Some(owed) = self.owed.get_mut(&group) else { return Ok(()) };
        owed.retain(|txn, _| self.posted_by_participants.get(&(group, *txn)).is_none());
        match owed.iter().find(|(_, slot)| **slot < applied.until && applied.state.is_some()) {
            Some((txn, slot)) => Err(format!("{group} commits {txn} at slot {slot}, and posts nothing")),
            None => Ok(()),
        }
    }

    fn resolve(&mut self, group: GroupId, resolve: &Resolve) -> Verdict {
        let Resolve { txn, attempt, verdict, .. } = *resolve;
        if attempt.home == group {
            return Ok(()); // A resolve in the deciding group has no effect.
        }
        let is_posted = self.posted.get(&txn).is_some();
        let logged = self.attempt_mut(txn, attempt);
        let decided = logged.decision == Some(Ending::Commit);
        if verdict == Ending::Commit {
            if !decided {
                return Err(format!("{group} commits {txn} {attempt:?}, which its coordinator never decided"));
            }
            if logged.released.contains(&group) {
                return Err(format!("{group} commits {txn} {attempt:?}, which it let go before"));
            }
            logged.committed.insert(group);
        } else if !logged.committed.contains(&group) {
            if decided && is_posted && !logged.is_outsider(group) {
                return Err(format!("{group} lets go of {txn} {attempt:?}, which is committed"));
            }
            logged.released.insert(group);
        }
        Ok(())
    }

    fn forget(&mut self, group: GroupId, txn: TxnId, attempt: Attempt) -> Verdict {
        let is_posted = self.posted.get(&txn).is_some();
        let logged = self.attempt_mut(txn, attempt);
        let late = logged.participants.groups().find(|other| *other != group && !logged.committed.contains(other));
        match late {
            Some(late) if is_posted && logged.decision == Some(Ending::Commit) => {
                Err(format!("{group} forgets {txn} {attempt:?}, which {late} has not committed yet"))
            }
            _ => Ok(()),
        }
    }

    fn post(&mut self, group: GroupId, row: &PostedTransfer) -> Verdict {
        let txn = TxnId::from(&row.transfer);
        // The group of the debit account coordinates.
        if row.sides == Sides::Credit {
            let known = self.posted.get(&txn).is_some();
            let text = || format!("{group} posts {:?}, and its coordinator's group has not", row.transfer);
            return if known { Ok(()) } else { Err(text()) };
        }
        self.posted.insert(txn, ());
        let attempts = self.attempts.get(&txn).into_iter().flat_map(BTreeMap::values);
        let mut committed = attempts.filter(|logged| logged.decision == Some(Ending::Commit));
        match committed.find_map(|logged| logged.released.iter().find(|other| !logged.is_outsider(**other))) {
            Some(other) => Err(format!("{group} posts {:?}, which {other} has let go", row.transfer)),
            None => Ok(()),
        }
    }
}

impl Checker for Atomicity {
    fn name(&self) -> &'static str {
        "atomicity"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.only_transactions = matches!(swarm.clients.play, Some(WorkloadSpec::Smallbank(_)));
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        chosen.steps().try_for_each(|command| {
            self.log(chosen.group, chosen.slot, &command).map_err(|text| format!("slot {}: {text}", chosen.slot))
        })
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        for row in applied.posted {
            self.posted_by_participants.insert((applied.group, TxnId::from(&row.transfer)), ());
        }
        // The members of a chain or transaction are posted under their own ids, which do not show who decides.
        let parts = self.only_transactions;
        let mut own = applied.posted.iter().filter(|row| !parts && !is_pending_account(&row.transfer));
        own.try_for_each(|row| self.post(applied.group, row))?;
        self.check_owed_postings(applied)
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        check_quiescent(end)?;
        let posted = end.posted();
        for (group, rows) in posted {
            for (txn, row) in rows {
                for (account, opposite) in [(row.transfer.debit, Sides::Credit), (row.transfer.credit, Sides::Debit)] {
                    let Some(other) = end.owner_of(account) else { continue };
                    let side = posted.get(&other).and_then(|rows| rows.get(txn));
                    if !side.is_some_and(|side| side.sides != opposite && side.transfer == row.transfer) {
                        return Err(format!("{group} posted {:?}, and {other} did not", row.transfer));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Checks that in a majority of every group no transaction is in doubt, waiting, or still coordinated.
fn check_quiescent(end: &FinalState<'_>) -> Verdict {
    for (group, replicas) in end.groups {
        let at_rest = |totals: &Totals| totals.in_doubt == 0 && totals.coordinated == 0 && totals.waiting == 0;
        let quiescent = replicas.iter().filter(|replica| at_rest(&replica.totals)).count();
        // A majority may consist of witnesses and one full replica.
        let fact = end.facts.iter().find(|fact| fact.group == *group);
        let majority = fact.map_or(1, |fact| (fact.voters.len() / 2 + 1).saturating_sub(fact.witnesses.len()));
        if quiescent < majority {
            let totals: Vec<_> = replicas.iter().map(|replica| (replica.node, &replica.totals)).collect();
            return Err(format!("{group} is at rest on {quiescent} replicas only: {totals:?}"));
        }
    }
    Ok(())
}
