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
    let mut indexes: BTreeMap<(AccountId, Rule), Index> = BTreeMap::new();
    let mut found = Vec::new();
    for record in end.history.transfers.values() {
        let Some((answered, Outcome::Rejected(reason))) = record.answers.first().copied() else { continue };
        let (account, rule) = match reason {
            Reason::ExceedsCredits => (record.transfer.debit, Rule::DebitsWithinCredits),
            Reason::ExceedsDebits => (record.transfer.credit, Rule::CreditsWithinDebits),
            _ => continue,
        };
        let Some(versions) = all.get(&account) else { continue };
        let index = indexes.entry((account, rule)).or_insert_with(|| Index::new(versions, rule));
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

/// The balance rule that a transfer was rejected for.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Rule {
    DebitsWithinCredits,
    CreditsWithinDebits,
}

impl Rule {
    fn funds(self, debits: u128, credits: u128) -> Funds {
        match self {
            Rule::DebitsWithinCredits => Funds { given: credits, taken: debits },
            Rule::CreditsWithinDebits => Funds { given: debits, taken: credits },
        }
    }
}

/// Amounts as a [`Rule`] sees them: an account must not have more taken than given.
#[derive(Clone, Copy, Default)]
struct Funds {
    given: u128,
    taken: u128,
}

impl Funds {
    fn plus(self, other: Funds) -> Funds {
        Funds { given: self.given + other.given, taken: self.taken + other.taken }
    }
}

/// The effect of one transfer on an account.
#[derive(Clone, Copy)]
struct Change {
    funds: Funds,
    across: bool,
    invoked: u64,
    committed: Option<u64>,
}

/// What clients knew of an account once a transfer was acknowledged.
#[derive(Clone, Copy, Default)]
struct Acknowledged {
    at: u64,
    /// The sum of all transfers acknowledged so far.
    funds: Funds,
    /// The number of postings up to the last acknowledged transfer that took funds within the group. Those are posted
    /// before they are acknowledged.
    min_version: usize,
}

/// What clients had asked of an account once a transfer was requested.
struct Requested {
    at: u64,
    /// The transfer's index in the order of posting.
    position: usize,
    /// The sum that all transfers requested so far take.
    taken: u128,
    /// The latest acknowledgement of any of them.
    last_committed: u64,
}

/// The transfers of an account, indexed so that a rejection only examines concurrent ones: an account may have
/// thousands of both.
struct Index {
    // In the order of posting, with the sums before each.
    changes: Vec<Change>,
    sums: Vec<Funds>,
    // Both in the order of time.
    acknowledged: Vec<Acknowledged>,
    requested: Vec<Requested>,
    // The transfers without an answer.
    unanswered: Vec<usize>,
}

impl Index {
    fn new(versions: &Versions, rule: Rule) -> Index {
        let change = |step: &VersionStep| {
            let funds = rule.funds(step.debit, step.credit);
            Change { funds, across: step.across, invoked: step.invoked, committed: step.committed }
        };
        let changes: Vec<Change> = versions.changes.iter().map(change).collect();
        let mut sums = vec![rule.funds(versions.opening.debits, versions.opening.credits)];
        for (position, change) in changes.iter().enumerate() {
            sums.push(sums[position].plus(change.funds));
        }

        let numbered = || changes.iter().enumerate();
        let mut commits: Vec<(u64, usize)> =
            numbered().filter_map(|(position, change)| Some((change.committed?, position))).collect();
        commits.sort_unstable();
        let mut acknowledged = Vec::new();
        let mut funds = Funds::default();
        let mut min_version = 0;
        for (at, position) in commits {
            let change = changes[position];
            funds = funds.plus(change.funds);
            if change.funds.taken > 0 && !change.across {
                min_version = min_version.max(position + 1);
            }
            acknowledged.push(Acknowledged { at, funds, min_version });
        }

        let mut requests: Vec<(u64, usize)> = numbered().map(|(position, change)| (change.invoked, position)).collect();
        requests.sort_unstable();
        let mut requested = Vec::new();
        let mut taken = 0;
        let mut last_committed = 0;
        for (at, position) in requests {
            taken += changes[position].funds.taken;
            last_committed = last_committed.max(changes[position].committed.unwrap_or(0));
            requested.push(Requested { at, position, taken, last_committed });
        }
        let unanswered =
            numbered().filter(|(_, change)| change.committed.is_none()).map(|(position, _)| position).collect();
        Index { changes, sums, acknowledged, requested, unanswered }
    }

    fn evaluate(&self, txn: TxnId, demand: &Demand, versions: &Versions) -> Rejection {
        let concurrent = self.concurrent_with(demand);
        let count = self.acknowledged.partition_point(|known| known.at < demand.invoked);
        let known = self.acknowledged[..count].last().copied().unwrap_or_default();
        let justified = self.is_refused(demand, known, versions.max_version(demand.answered), &concurrent);
        Rejection { txn, justified, forced: self.forced(demand, known.funds.given, &concurrent, versions) }
    }

    fn requested_until(&self, time: u64) -> &[Requested] {
        &self.requested[..self.requested.partition_point(|request| request.at <= time)]
    }

    /// The transfers that were concurrent with a rejected one: requested before its answer, and not known at its
    /// request.
    fn concurrent_with(&self, demand: &Demand) -> Vec<usize> {
        let newest_first = self.requested_until(demand.answered).iter().rev();
        let reaching = newest_first.take_while(|request| request.last_committed >= demand.invoked);
        let ended = |position: &usize| self.changes[*position].committed.is_some_and(|at| at >= demand.invoked);
        let answered = reaching.map(|request| request.position).filter(ended);
        let asked = |position: &usize| self.changes[*position].invoked <= demand.answered;
        let mut concurrent: Vec<usize> = answered.chain(self.unanswered.iter().copied().filter(asked)).collect();
        concurrent.sort_unstable();
        concurrent
    }

    /// Whether any possible version refuses. A transfer within a group is posted before it is acknowledged. One with
    /// another group may be acknowledged first; it is then in doubt, and counts as posted.
    fn is_refused(&self, demand: &Demand, known: Acknowledged, max_version: usize, concurrent: &[usize]) -> bool {
        let opening = self.sums[0];
        (known.min_version..=max_version).any(|version| {
            let posted = self.sums[version];
            let before = concurrent.iter().take_while(|other| **other < version);
            let unknown = before.fold(Funds::default(), |sum, other| sum.plus(self.changes[*other].funds));
            // Add known transfers that are not posted in this version.
            let given_later = known.funds.given.saturating_sub(posted.given - opening.given - unknown.given);
            let taken_later = known.funds.taken.saturating_sub(posted.taken - opening.taken - unknown.taken);
            (posted.taken + taken_later).saturating_add(demand.amount) > posted.given + given_later
        })
    }

    /// The concurrent transfers that alone made the difference, given the least funds in any order. Transfers that were
    /// known before the request precede it anyway.
    fn forced(&self, demand: &Demand, given: u128, concurrent: &[usize], versions: &Versions) -> Vec<(TxnId, Side)> {
        let taken = self.requested_until(demand.answered).last().map_or(0, |request| request.taken);
        let funds = self.sums[0].given + given;
        let used = self.sums[0].taken + taken;
        let Some(missing) = used.saturating_add(demand.amount).checked_sub(funds).filter(|missing| *missing > 0) else {
            return Vec::new();
        };
        let side = |position: &usize| {
            let change = self.changes[*position];
            let side = if change.funds.taken >= missing {
                Side::Before
            } else if change.funds.given >= missing {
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
    use crate::checkers::versions::Amounts;

    /// The same rules in a straightforward implementation, for comparison.
    fn evaluate_naively(demand: &Demand, versions: &Versions, rule: Rule) -> (bool, Vec<(TxnId, Side)>) {
        // Independent of `Rule::funds`, so that the comparison covers that, too.
        let sides = |debit: u128, credit: u128| match rule {
            Rule::DebitsWithinCredits => Funds { given: credit, taken: debit },
            Rule::CreditsWithinDebits => Funds { given: debit, taken: credit },
        };
        let opening = sides(versions.opening.debits, versions.opening.credits);
        let known = |step: &VersionStep| step.committed.is_some_and(|at| at < demand.invoked);
        let gives = |step: &VersionStep| sides(step.debit, step.credit).given;
        let takes = |step: &VersionStep| sides(step.debit, step.credit).taken;
        let taken = |step: &VersionStep| takes(step) > 0 && !step.across && known(step);
        let least = versions.changes.iter().rposition(taken).map_or(0, |index| index + 1);
        let late = |step: &VersionStep| if known(step) { gives(step) } else { 0 };
        let late_takes = |step: &VersionStep| if known(step) { takes(step) } else { 0 };
        let mut in_doubt: u128 = versions.changes.iter().map(late).sum();
        let mut taking: u128 = versions.changes.iter().map(late_takes).sum();
        let Funds { given: mut funds, taken: mut used } = opening;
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
        let least_funds = opening.given + possible().map(late).sum::<u128>();
        let most_used = opening.taken + possible().map(takes).sum::<u128>();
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
            let versions = Versions::new(Amounts { debits: 5, credits: 9 }, steps);
            for rule in [Rule::DebitsWithinCredits, Rule::CreditsWithinDebits] {
                let index = Index::new(&versions, rule);
                for _ in 0..20 {
                    let invoked = rng.below(120);
                    let demand =
                        Demand { amount: u128::from(rng.below(20)), invoked, answered: invoked + rng.below(40) };
                    let rejection = index.evaluate(TxnId::default(), &demand, &versions);
                    let plain = evaluate_naively(&demand, &versions, rule);
                    assert_eq!((rejection.justified, rejection.forced), plain, "round {round}");
                }
            }
        }
    }
}
