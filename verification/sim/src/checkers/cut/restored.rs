//! Checks a restored cluster by its rows. Below the cut they are those of the backup, all of them replay to its state,
//! and each id has the outcome that its retries received. Only the keys come from the product's own replay, which
//! `backups` has checked.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::ledger::{Genesis, Ledger};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{Change, Changed, Flags, Key, Outcome, Reason, Sides, Value};
use drachma_protocol::time::Timestamp;

use super::replay::{Order, State};
use super::windows::order_of;
use super::{accounts, books, has_fences, keys};
use crate::checkers::{End, Verdict, rows};
use crate::history::History;
use crate::shape::Shape;

/// What a backup has at a cut.
pub struct Restored {
    cut: Timestamp,
    order: Order,
    outcomes: BTreeMap<TxnId, (Timestamp, Outcome)>,
    keys: BTreeMap<Key, Value>,
}

impl Restored {
    /// From all rows of a backup, and its keys at the cut.
    ///
    /// # Errors
    /// If the rows contradict each other.
    pub fn new<'a>(
        rows: impl Iterator<Item = &'a Change>,
        keys: BTreeMap<Key, Value>,
        cut: Timestamp,
    ) -> Result<Restored, String> {
        let order =
            order_of(rows.filter(|row| row.at.timestamp < cut && !matches!(row.what, Changed::Key(_))).cloned())?;
        Ok(Restored { cut, outcomes: order.outcomes()?, order, keys })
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
    pub fn judge(
        &self,
        shape: &Shape,
        ledgers: &BTreeMap<GroupId, &Ledger>,
        answers: &[(TxnId, Outcome)],
        history: &History,
    ) -> Verdict {
        let mut opening = State { keys: self.keys.clone(), ..State::default() };
        let mut last = State::default();
        let mut all = Vec::new();
        for (group, ledger) in ledgers {
            let initial = Ledger::with_parts(0, &Genesis { ancestors: Vec::new(), ..shape.genesis(*group) }, 16);
            opening.accounts.extend(accounts(&initial));
            last.accounts.extend(accounts(ledger));
            last.keys.extend(keys(ledger));
            let own = ledger.timeline().changes(HistoryCursor::default());
            has_running_balances(ledger, &own)?;
            all.extend(own);
        }
        self.order.equals(&order_of(all.iter().filter(|row| row.at.timestamp < self.cut).cloned())?)?;
        let order = order_of(all)?;
        let groups = BTreeMap::new();
        books::judge(&order.changes(), &opening, history)?;
        order.replay(opening, &End::new(shape, history, &groups, None))?.equals(&last)?;
        let definitions = last.accounts.values().filter(|account| account.id == AccountId::of_ledger(account.ledger));
        let closed = definitions.map(|account| (account.ledger, account.terms.closed_before)).collect();
        ledgers.iter().try_for_each(|(group, ledger)| has_fences(*group, ledger, &closed))?;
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
fn has_running_balances(ledger: &Ledger, own: &[Change]) -> Verdict {
    let mut postings = BTreeMap::<AccountId, Vec<(u128, u128)>>::new();
    for row in own {
        let Changed::Posted(posting) = &row.what else { continue };
        let transfer = posting.transfer;
        let sides = posting.sides;
        postings.entry(transfer.debit).or_default().extend((sides != Sides::Credit).then_some((transfer.amount, 0)));
        postings.entry(transfer.credit).or_default().extend((sides != Sides::Debit).then_some((0, transfer.amount)));
    }
    for (id, _) in accounts(ledger).into_iter().filter(|(_, account)| account.flags.has(Flags::HISTORY)) {
        let mut before = (0, 0);
        let mut steps = Vec::new();
        for row in rows::balances(ledger, id) {
            steps.push((row.debits_posted.wrapping_sub(before.0), row.credits_posted.wrapping_sub(before.1)));
            before = (row.debits_posted, row.credits_posted);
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
