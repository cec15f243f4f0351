//! Checks a restored cluster by its rows. Below the cut they are those of the backup, all of them replay to its state,
//! and each id has the outcome that its retries received. Only the keys come from the product's own replay, which
//! `backups` has checked.

use std::collections::BTreeMap;

use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{Change, ChangeContent, Flags, Key, KeyEntry, Outcome, Reason, Sides};
use drachma_protocol::time::Timestamp;

use super::replay::{Conditions, ReplayState, SerialOrder};
use super::windows::order_of;
use super::{accounts, books, check_fences, keys};
use crate::checkers::{FinalState, Verdict, rows};
use crate::history::History;
use crate::shape::ClusterShape;

/// What a backup has at a cut.
pub struct RestorePoint {
    cut: Timestamp,
    order: SerialOrder,
    outcomes: BTreeMap<TxnId, (Timestamp, Outcome)>,
    keys: BTreeMap<Key, KeyEntry>,
}

impl RestorePoint {
    /// From all rows of a backup, and its keys at the cut.
    ///
    /// # Errors
    /// If the rows contradict each other.
    pub fn new<'a>(
        rows: impl Iterator<Item = &'a Change>,
        keys: BTreeMap<Key, KeyEntry>,
        cut: Timestamp,
    ) -> Result<RestorePoint, String> {
        let order =
            order_of(rows.filter(|row| row.at.timestamp < cut && !matches!(row.what, ChangeContent::Key(_))).cloned())?;
        Ok(RestorePoint { cut, outcomes: order.outcomes()?, order, keys })
    }

    /// The outcome of an id, if it is below the cut.
    pub fn outcome(&self, id: TxnId) -> Option<Outcome> {
        self.outcomes.get(&id).map(|(_, outcome)| *outcome)
    }

    /// Checks a ledger of each group of the new cluster at rest, the answers to retries, and what the bookkeeper has
    /// read there.
    ///
    /// # Errors
    /// The first difference.
    pub fn check(
        &self,
        shape: &ClusterShape,
        ledgers: &BTreeMap<GroupId, &Ledger>,
        answers: &[(TxnId, Outcome)],
        history: &History,
    ) -> Verdict {
        let mut opening = ReplayState { keys: self.keys.clone(), ..ReplayState::default() };
        let mut last = ReplayState::default();
        let mut all = Vec::new();
        for (group, ledger) in ledgers {
            let initial = Ledger::with_parts(0, &Genesis { ancestors: Vec::new(), ..shape.genesis(*group) }, 16);
            opening.accounts.extend(accounts(&initial));
            last.accounts.extend(accounts(ledger));
            last.keys.extend(keys(ledger));
            let own = ledger.timeline().changes(HistoryCursor::default());
            check_running_balances(ledger, &own)?;
            all.extend(own);
            // At rest, a group has deleted exactly the keys that are overdue. It may have dropped these changes.
            opening.keys.retain(|key, entry| shape.map.owner_of_key(key) != *group || !entry.is_overdue(ledger.date()));
        }
        self.order.check_equal(&order_of(all.iter().filter(|row| row.at.timestamp < self.cut).cloned())?)?;
        let order = order_of(all)?;
        let groups = BTreeMap::new();
        books::check(&order.changes(), &opening, history)?;
        order
            .replay(opening, &Conditions::new(), &FinalState::new(shape, history, &groups, None))?
            .check_equal(&last)?;
        let definitions = last.accounts.values().filter(|account| account.id == AccountId::of_ledger(account.ledger));
        let closed = definitions.map(|account| (account.ledger, account.controls.closed_before)).collect();
        ledgers.iter().try_for_each(|(group, ledger)| check_fences(*group, ledger, &closed))?;
        let outcomes = order.outcomes()?;
        for (id, (_, outcome)) in &outcomes {
            let home = shape.map.owner_of(id.first).and_then(|group| ledgers.get(&group));
            let found = home.and_then(|ledger| ledger.view().outcome(*id));
            if found != Some(*outcome) {
                return Err(format!("the rows of {id} say {outcome:?}, but a lookup finds {found:?}"));
            }
        }
        for (id, answer) in answers {
            // Another retry may have taken an id that was free, and a rejection of what is malformed is not recorded.
            let is_right = match outcomes.get(id) {
                Some((at, _)) if *at >= self.cut && *answer == Outcome::Rejected(Reason::IdConflict) => true,
                Some((_, outcome)) => outcome == answer,
                None => *answer != Outcome::Committed,
            };
            if !is_right {
                return Err(format!("a retry of {id} is told {answer:?}, but its rows say {:?}", outcomes.get(id)));
            }
        }
        Ok(())
    }
}

/// The stored balances of an account begin at zero, and rise by one of its postings at a time. `own` are the rows of
/// the group.
fn check_running_balances(ledger: &Ledger, own: &[Change]) -> Verdict {
    let mut postings = BTreeMap::<AccountId, Vec<(u128, u128)>>::new();
    for row in own {
        let ChangeContent::Posted(posting) = &row.what else { continue };
        let transfer = posting.transfer;
        let sides = posting.sides;
        postings.entry(transfer.debit).or_default().extend((sides != Sides::Credit).then_some((transfer.amount, 0)));
        postings.entry(transfer.credit).or_default().extend((sides != Sides::Debit).then_some((0, transfer.amount)));
    }
    for (id, _) in accounts(ledger).into_iter().filter(|(_, account)| account.flags.has(Flags::HISTORY)) {
        let mut debits = 0;
        let mut credits = 0;
        let mut steps = Vec::new();
        for row in rows::balances(ledger, id) {
            steps.push((row.debits_posted.wrapping_sub(debits), row.credits_posted.wrapping_sub(credits)));
            debits = row.debits_posted;
            credits = row.credits_posted;
        }
        let mut expected = postings.remove(&id).unwrap_or_default();
        for amounts in [&mut steps, &mut expected] {
            amounts.retain(|amount| *amount != (0, 0));
            amounts.sort_unstable();
        }
        if steps != expected {
            return Err(format!("the balances of {id} rise by {steps:?}, but its postings are {expected:?}"));
        }
    }
    Ok(())
}
