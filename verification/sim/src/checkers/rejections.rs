//! A rejection is an observation. A rejection for insufficient funds requires a moment between its request and its
//! answer at which the account did not allow the transfer, even if all transactions in doubt had ended favourably: with
//! at least the debits and credits known to clients, and at most the requested ones. All other reasons concern
//! unchangeable properties, and must be true. An id with the reason `cancelled` was cancelled by an entry of the log.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::message::command::{Command, EntryContent};
use drachma_protocol::model::{Account, Flags, Outcome, Reason, Transfer};

use super::versions::{VersionStep, Versions};
use super::{Checker, ChosenEntry, FinalState, Verdict};

/// Checks that the reason of every rejected transfer is true.
#[derive(Default)]
pub struct Rejections {
    cancelled: BTreeSet<TxnId>,
}

impl Checker for Rejections {
    fn name(&self) -> &'static str {
        "rejections"
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        if let EntryContent::Commands(commands) = &chosen.entry.content {
            let cancels = commands.iter().filter_map(|command| match command {
                Command::Cancel(cancel) => Some(cancel.txn),
                _ => None,
            });
            self.cancelled.extend(cancels);
        }
        Ok(())
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let accounts: BTreeMap<AccountId, Account> = end
            .furthest()
            .flat_map(|(_, replica)| replica.accounts.iter().map(|account| (account.id, *account)))
            .collect();
        for record in end.history.transfers.values() {
            // Checked at the end, because the rest of a large entry is applied after the answer.
            let cancelled = record.answers.iter().any(|(_, outcome)| *outcome == Outcome::Rejected(Reason::Cancelled));
            if cancelled && !self.cancelled.contains(&TxnId::from(&record.transfer)) {
                return Err(format!("answered as cancelled, but nobody has cancelled it: {record:?}"));
            }
            if let Some(Outcome::Rejected(reason)) = record.outcome()
                && !is_justified(end, &accounts, &record.transfer, reason)
            {
                return Err(format!("the reason of a rejection is not true: {record:?}"));
            }
        }
        let all = end.versions();
        match rejections(end, all).into_iter().find(|rejection| !rejection.justified) {
            None => Ok(()),
            Some(rejection) => {
                let record = end.history.transfers.get(&rejection.txn);
                Err(format!("at no moment between request and answer was this to be rejected: {record:?}"))
            }
        }
    }
}

/// Whether a reason that concerns contents and rules is true, as far as these cannot change.
fn is_justified(
    end: &FinalState<'_>,
    accounts: &BTreeMap<AccountId, Account>,
    transfer: &Transfer,
    reason: Reason,
) -> bool {
    let debit = accounts.get(&transfer.debit);
    let credit = accounts.get(&transfer.credit);
    let both = || debit.into_iter().chain(credit);
    let genesis = |account: AccountId| (1..=u128::from(end.shape.accounts)).contains(&account.0);
    match reason {
        Reason::ExceedsCredits => debit.is_some_and(|a| a.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS)),
        Reason::ExceedsDebits => credit.is_some_and(|a| a.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS)),
        Reason::NoSuchAccount => !genesis(transfer.debit) || !genesis(transfer.credit),
        Reason::SameAccount => transfer.debit == transfer.credit,
        Reason::ZeroAmount => transfer.amount == 0,
        Reason::ZeroId => transfer.id == TransferId(0),
        Reason::LedgerMismatch => both().any(|account| account.ledger != transfer.ledger),
        Reason::Closed => both().any(|account| account.flags.has(Flags::CLOSED)),
        Reason::Overflow => {
            let most = both().map(|account| account.debits_posted.max(account.credits_posted)).max();
            most.unwrap_or(0).checked_add(transfer.amount).is_none()
        }
        // Transfers have no conditions and no keys.
        Reason::Condition | Reason::TooLarge | Reason::NotANumber => false,
        // A transfer does not end a pending one, and batches have no chains.
        Reason::PendingNotFound
        | Reason::PendingAlreadyPosted
        | Reason::PendingAlreadyVoided
        | Reason::PendingExpired
        | Reason::ExceedsPendingAmount
        | Reason::PendingDifferentAccounts
        | Reason::LinkedEventFailed
        | Reason::LinkedEventChainOpen
        | Reason::ExistsDifferent
        | Reason::AccountsLimit
        | Reason::KeyBytesLimit
        | Reason::HoldsLimit
        | Reason::NoHistory => false,
        // Only the conditions of named transactions give these.
        Reason::ExceedsReversible
        | Reason::NotAHold
        | Reason::NotReversible
        | Reason::NoSuchTransaction
        | Reason::NotEmpty => false,
        // Only the shop updates accounts, and books with effective dates.
        Reason::Frozen | Reason::PeriodClosed | Reason::NoFloor => false,
        // No ledger decides this: it stands for a later version's reason.
        Reason::Other => false,
        // A conflict concerns content that the history does not have under this id.
        Reason::Cancelled | Reason::IdConflict => true,
    }
}

/// On which side of a rejected transfer another one must be.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Side {
    /// Without it, the funds would have been sufficient.
    Before,
    /// With it, the funds would have been sufficient.
    After,
}

/// A transfer rejected for insufficient funds.
#[derive(Debug)]
pub struct Rejection {
    /// The rejected transfer.
    pub txn: TxnId,
    /// Whether there was a moment at which the rejection was right.
    pub justified: bool,
    /// The transfers that must be on a certain side of it.
    pub forced: Vec<(TxnId, Side)>,
}

/// All rejections for insufficient funds.
pub fn rejections(end: &FinalState<'_>, all: &BTreeMap<AccountId, Versions>) -> Vec<Rejection> {
    let mut indexes: BTreeMap<(AccountId, bool), Index> = BTreeMap::new();
    let mut found = Vec::new();
    for record in end.history.transfers.values() {
        let Some((answered, Outcome::Rejected(reason))) = record.answers.first().copied() else { continue };
        let account = match reason {
            Reason::ExceedsCredits => record.transfer.debit,
            Reason::ExceedsDebits => record.transfer.credit,
            _ => continue,
        };
        let Some(versions) = all.get(&account) else { continue };
        let of_credits = reason == Reason::ExceedsCredits;
        let index = indexes.entry((account, of_credits)).or_insert_with(|| Index::new(versions, of_credits));
        let demand = Demand { amount: record.transfer.amount, invoked: record.invoked, answered };
        found.push(index.evaluate(TxnId::from(&record.transfer), &demand, versions));
    }
    found
}

/// The amount that a rejected transfer needed from an account, and when.
struct Demand {
    amount: u128,
    invoked: u64,
    answered: u64,
}

/// The effect of one transfer on an account.
#[derive(Clone, Copy)]
struct Change {
    gives: u128,
    takes: u128,
    across: bool,
    invoked: u64,
    committed: Option<u64>,
}

/// The transfers of an account, indexed so that a rejection only examines concurrent ones: an account may have
/// thousands of both.
struct Index {
    // In the order of posting, with the sums before each.
    changes: Vec<Change>,
    sums: Vec<(u128, u128)>,
    // In the order of acknowledgement: its time, the running totals (given, taken), and the number of postings up to
    // the last acknowledged transfer that took funds within the group. Those are posted before they are acknowledged.
    known: Vec<(u64, (u128, u128), usize)>,
    // In the order of the requests: its time, the transfer's position, the running total taken, and the latest
    // acknowledgement so far.
    asked: Vec<(u64, usize, u128, u64)>,
    // The transfers without an answer.
    unanswered: Vec<usize>,
}

impl Index {
    /// With `of_credits`, credits give funds and debits take them; otherwise the reverse.
    fn new(versions: &Versions, of_credits: bool) -> Index {
        let sides = |(debit, credit): (u128, u128)| if of_credits { (credit, debit) } else { (debit, credit) };
        let change = |step: &VersionStep| {
            let (gives, takes) = sides((step.debit, step.credit));
            Change { gives, takes, across: step.across, invoked: step.invoked, committed: step.committed }
        };
        let changes: Vec<Change> = versions.changes.iter().map(change).collect();
        let mut sums = vec![sides(versions.opening)];
        for (position, change) in changes.iter().enumerate() {
            let (funds, used) = sums[position];
            sums.push((funds + change.gives, used + change.takes));
        }

        // Running totals in the order in which clients learned of the commits.
        let numbered = || changes.iter().enumerate();
        let after =
            |position: usize, change: &Change| if change.takes > 0 && !change.across { position + 1 } else { 0 };
        let mut known: Vec<(u64, (u128, u128), usize)> = numbered()
            .filter_map(|(position, change)| {
                Some((change.committed?, (change.gives, change.takes), after(position, change)))
            })
            .collect();
        known.sort_unstable();
        let mut gave = 0;
        let mut took = 0;
        let mut after = 0;
        for (_, (gives, takes), posted) in &mut known {
            gave += *gives;
            took += *takes;
            after = after.max(*posted);
            *gives = gave;
            *takes = took;
            *posted = after;
        }

        // Running totals in the order of the requests.
        let mut asked: Vec<(u64, usize, u128, u64)> = numbered()
            .map(|(position, change)| (change.invoked, position, change.takes, change.committed.unwrap_or(0)))
            .collect();
        asked.sort_unstable();
        let mut took = 0;
        let mut latest = 0;
        for (_, _, takes, committed) in &mut asked {
            took += *takes;
            latest = latest.max(*committed);
            *takes = took;
            *committed = latest;
        }
        let unanswered =
            numbered().filter(|(_, change)| change.committed.is_none()).map(|(position, _)| position).collect();
        Index { changes, sums, known, asked, unanswered }
    }

    fn evaluate(&self, txn: TxnId, demand: &Demand, versions: &Versions) -> Rejection {
        let concurrent = self.concurrent_with(demand);
        let known = self.known.partition_point(|(at, ..)| *at < demand.invoked).checked_sub(1);
        let (known, least) = known.map_or(((0, 0), 0), |last| (self.known[last].1, self.known[last].2));
        let most = versions.max_version(demand.answered);
        let justified = self.is_refused(demand, least, most, known, &concurrent);
        Rejection { txn, justified, forced: self.forced(demand, known.0, &concurrent, versions) }
    }

    /// The transfers that were concurrent with a rejected one: requested before its answer, and not known at its
    /// request.
    fn concurrent_with(&self, demand: &Demand) -> Vec<usize> {
        let until = self.asked.partition_point(|(at, ..)| *at <= demand.answered);
        let reaching = self.asked[..until].iter().rev().take_while(|(.., latest)| *latest >= demand.invoked);
        let ended = |position: &usize| self.changes[*position].committed.is_some_and(|at| at >= demand.invoked);
        let answered = reaching.map(|(_, position, ..)| *position).filter(ended);
        let asked = |position: &usize| self.changes[*position].invoked <= demand.answered;
        let mut concurrent: Vec<usize> = answered.chain(self.unanswered.iter().copied().filter(asked)).collect();
        concurrent.sort_unstable();
        concurrent
    }

    /// Whether any possible version refuses. A transfer within a group is posted before it is acknowledged. One with
    /// another group may be acknowledged first; it is then in doubt, and counts as posted.
    fn is_refused(
        &self,
        demand: &Demand,
        least: usize,
        most: usize,
        (gave, took): (u128, u128),
        concurrent: &[usize],
    ) -> bool {
        let unknown_before = |position: usize| {
            let before = concurrent.iter().take_while(|other| **other < position).map(|other| &self.changes[*other]);
            before.fold((0, 0), |(gives, takes), change| (gives + change.gives, takes + change.takes))
        };
        (least..=most.max(least)).take_while(|version| *version <= most).any(|version| {
            let (funds, used) = self.sums[version];
            // Add known transfers that are not posted in this version.
            let (gives, takes) = unknown_before(version);
            let gives_later = gave.saturating_sub(funds - self.sums[0].0 - gives);
            let takes_later = took.saturating_sub(used - self.sums[0].1 - takes);
            (used + takes_later).saturating_add(demand.amount) > funds + gives_later
        })
    }

    /// The concurrent transfers that alone made the difference, given the least funds in any order. Transfers that were
    /// known before the request precede it anyway.
    fn forced(&self, demand: &Demand, gave: u128, concurrent: &[usize], versions: &Versions) -> Vec<(TxnId, Side)> {
        let until = self.asked.partition_point(|(at, ..)| *at <= demand.answered).checked_sub(1);
        let took = until.map_or(0, |last| self.asked[last].2);
        let funds = self.sums[0].0 + gave;
        let used = self.sums[0].1 + took;
        let Some(missing) = used.saturating_add(demand.amount).checked_sub(funds).filter(|missing| *missing > 0) else {
            return Vec::new();
        };
        let side = |position: &usize| {
            let change = self.changes[*position];
            let side = if change.takes >= missing {
                Side::Before
            } else if change.gives >= missing {
                Side::After
            } else {
                return None;
            };
            Some((versions.changes[*position].txn, side))
        };
        concurrent.iter().filter_map(side).collect()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId};
    use drachma_protocol::rng::Rng;

    use super::*;

    /// The same rules in a straightforward implementation, for comparison.
    fn evaluate_naively(demand: &Demand, versions: &Versions, of_credits: bool) -> (bool, Vec<(TxnId, Side)>) {
        let sides = |(debit, credit): (u128, u128)| if of_credits { (credit, debit) } else { (debit, credit) };
        let known = |step: &VersionStep| step.committed.is_some_and(|at| at < demand.invoked);
        let gives = |step: &VersionStep| sides((step.debit, step.credit)).0;
        let takes = |step: &VersionStep| sides((step.debit, step.credit)).1;
        let taken = |step: &VersionStep| takes(step) > 0 && !step.across && known(step);
        let least = versions.changes.iter().rposition(taken).map_or(0, |index| index + 1);
        let late = |step: &VersionStep| if known(step) { gives(step) } else { 0 };
        let late_takes = |step: &VersionStep| if known(step) { takes(step) } else { 0 };
        let mut in_doubt: u128 = versions.changes.iter().map(late).sum();
        let mut taking: u128 = versions.changes.iter().map(late_takes).sum();
        let (mut funds, mut used) = sides(versions.opening);
        let mut refused = false;
        for version in 0..=versions.max_version(demand.answered) {
            refused |= version >= least && used + taking + demand.amount > funds + in_doubt;
            let Some(step) = versions.changes.get(version) else { break };
            funds += gives(step);
            used += takes(step);
            in_doubt -= late(step);
            taking -= late_takes(step);
        }
        let possible = || versions.changes.iter().filter(|step| step.invoked <= demand.answered);
        let (funds, used) = sides(versions.opening);
        let least_funds = funds + possible().map(late).sum::<u128>();
        let most_used = used + possible().map(takes).sum::<u128>();
        let missing = (most_used + demand.amount).saturating_sub(least_funds);
        let side = |step: &&VersionStep| match (takes(step) >= missing, gives(step) >= missing) {
            _ if missing == 0 || known(step) => None,
            (true, _) => Some((step.txn, Side::Before)),
            (false, true) => Some((step.txn, Side::After)),
            (false, false) => None,
        };
        (refused, possible().filter_map(|step| side(&step)).collect())
    }

    #[test]
    fn the_index_agrees_with_the_naive_evaluation() {
        let mut rng = Rng::new(11);
        for round in 0..400 {
            let mut time = 0;
            let step = |id: u64, rng: &mut Rng| {
                time += rng.below(5);
                let out = rng.below(2) == 0;
                let amount = u128::from(rng.below(9)) + 1;
                VersionStep {
                    txn: TxnId { id: TransferId(u128::from(id)), first: AccountId(1) },
                    debit: if out { amount } else { 0 },
                    credit: if out { 0 } else { amount },
                    across: rng.below(2) == 0,
                    invoked: time,
                    committed: (rng.below(8) > 0).then(|| time + 1 + rng.below(30)),
                }
            };
            let steps: Vec<VersionStep> = {
                let mut step = step;
                (0..rng.below(40)).map(|id| step(id, &mut rng)).collect()
            };
            let versions = Versions::for_tests((5, 9), steps);
            for of_credits in [true, false] {
                let index = Index::new(&versions, of_credits);
                for _ in 0..20 {
                    let invoked = rng.below(120);
                    let demand =
                        Demand { amount: u128::from(rng.below(20)), invoked, answered: invoked + rng.below(40) };
                    let rejection = index.evaluate(TxnId::default(), &demand, &versions);
                    let plain = evaluate_naively(&demand, &versions, of_credits);
                    assert_eq!((rejection.justified, rejection.forced), plain, "round {round}");
                }
            }
        }
    }
}
