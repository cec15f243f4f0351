//! A [hostile client](drachma_workload::hostile) harms no payment. Even if a derived id is taken, each request posts
//! exactly its own transfers, or none, as its answers say. An honest payment never gets a conflict. Below the test
//! format version, no request with an [excess](hostile::excess) commits.
//!
//! That the readers cope with these rows is part of [`cut`](super::cut) and [`rows`](super::rows).

use std::collections::BTreeMap;

use drachma_protocol::format::NEXT;
use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{Operation, Outcome, PostedTransfer, Reason, Transfer, TransferResult};
use drachma_protocol::wire::codec::to_vec;
use drachma_workload::hostile;

use super::{Checker, ChosenEntry, FinalState, Verdict, sides_of};
use crate::history::HostileRecord;

/// Checks the requests of hostile clients against the postings.
#[derive(Default)]
pub struct Hostile {
    /// Whether any group has applied an entry in the test format version.
    has_test_version: bool,
}

/// A key that identifies a posting: its id, or a hash of its content in the ledger where hostile clients reuse ids.
pub(super) fn identity(row: &PostedTransfer) -> TxnId {
    let own = TxnId::from(&row.transfer);
    if row.transfer.ledger != hostile::LEDGER {
        return own;
    }
    TxnId { id: TransferId(xxhash_rust::xxh3::xxh3_128(&to_vec(&(row.transaction, row.transfer)))), ..own }
}

/// Whether its transaction may have asked for the very same posting twice. This checker counts those.
pub(super) fn may_be_duplicate(row: &PostedTransfer) -> bool {
    row.transfer.ledger == hostile::LEDGER && row.transaction.is_some_and(|txn| txn.derives(row.transfer.id))
}

/// Each side of each posting, with whether it is the debit side, in any fixed order.
fn sorted(mut sides: Vec<(Transfer, bool)>) -> Vec<(Transfer, bool)> {
    sides.sort_by_cached_key(to_vec);
    sides
}

/// What the commit of a content posts. `holds` has the transfers of all holds.
fn postings(txn: TxnId, record: &HostileRecord, holds: &BTreeMap<TxnId, Transfer>) -> Vec<(Transfer, bool)> {
    let transfers = record.operations.iter().enumerate().filter_map(|(index, operation)| {
        let transfer = match operation {
            Operation::Transfer(transfer) => *transfer,
            Operation::Capture(post) => post.posted(holds.get(&post.named().txn)?),
            _ => return None,
        };
        Some(Transfer { id: operation.own_id().map_or(txn.posting_id(index), |own| own.id), ..transfer })
    });
    sorted(transfers.flat_map(|transfer| [(transfer, true), (transfer, false)]).collect())
}

impl Hostile {
    /// Checks the answers to all contents of one id against what was posted under it.
    fn check_id(
        &self,
        txn: TxnId,
        contents: &[HostileRecord],
        posted: &[(Transfer, bool)],
        holds: &BTreeMap<TxnId, Transfer>,
    ) -> Verdict {
        let check_may_commit = |record: &HostileRecord| match hostile::excess(txn, &record.operations) {
            Some(excess) if !self.has_test_version => Err(format!("the ledger has accepted {excess}")),
            _ => Ok(()),
        };
        for record in contents {
            for answer in &record.answers {
                let is_right = match *answer {
                    Outcome::Committed => check_may_commit(record).map(|()| postings(txn, record, holds) == posted)?,
                    Outcome::Rejected(Reason::IdConflict) => !record.is_honest,
                    rejected => posted.is_empty() || !TransferResult::Done(rejected).is_outcome(),
                };
                if !is_right {
                    return Err(format!("it was answered {answer:?}"));
                }
            }
        }
        match contents.iter().find(|record| postings(txn, record, holds) == posted) {
            _ if posted.is_empty() => Ok(()),
            Some(record) => check_may_commit(record),
            None => Err("no content posts that".to_owned()),
        }
    }
}

impl Checker for Hostile {
    fn name(&self) -> &'static str {
        "hostile"
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        self.has_test_version |= chosen.entry.format == NEXT;
        Ok(())
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut posted = BTreeMap::<TxnId, Vec<_>>::new();
        let mut holds = BTreeMap::new();
        for (_, replica) in end.furthest() {
            holds.extend(replica.pending.iter().map(|hold| (TxnId::from(&hold.transfer), hold.transfer)));
            for row in replica.posted.iter().filter(|row| row.transfer.ledger == hostile::LEDGER) {
                let sides = sides_of(row).map(|(_, is_debit)| (row.transfer, is_debit));
                posted.entry(row.transaction.unwrap_or(TxnId::from(&row.transfer))).or_default().extend(sides);
            }
        }
        for (txn, contents) in &end.history.hostile {
            let posted = sorted(posted.remove(txn).unwrap_or_default());
            let verdict = self.check_id(*txn, contents, &posted, &holds);
            verdict.map_err(|text| format!("{txn}: {text}; it has posted {posted:?}, and was sent as {contents:?}"))?;
        }
        posted.values().next().map_or(Ok(()), |sides| Err(format!("no client has asked for {sides:?}")))
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::AccountId;

    use super::*;

    #[test]
    fn a_lost_duplicate_an_accepted_one_and_a_rejected_honest_payment_are_found() {
        let txn = TxnId { id: TransferId(7), first: AccountId(1) };
        let holds = BTreeMap::new();
        let leg = Transfer { debit: AccountId(1), credit: AccountId(2), amount: 3, ..Transfer::default() };
        let duplicate = Transfer { id: txn.posting_id(0), ..leg };
        let passes = |has_test_version, legs: &[Transfer], answer, postings: usize| {
            let operations = legs.iter().copied().map(Operation::Transfer).collect();
            let record = HostileRecord { operations, is_honest: legs.len() == 1, answers: vec![answer] };
            let posted = sorted([(duplicate, true), (duplicate, false)].repeat(postings));
            Hostile { has_test_version }.check_id(txn, &[record], &posted, &holds).is_ok()
        };
        let committed = Outcome::Committed;
        let conflict = Outcome::Rejected(Reason::IdConflict);
        assert!(passes(true, &[leg, duplicate], committed, 2) && passes(false, &[leg, duplicate], conflict, 0));
        assert!(!passes(true, &[leg, duplicate], committed, 1) && !passes(false, &[leg, duplicate], committed, 2));
        assert!(passes(false, &[leg], committed, 1) && !passes(false, &[leg], committed, 2));
        assert!(!passes(false, &[leg], conflict, 0) && !passes(false, &[leg], Outcome::Rejected(Reason::Closed), 1));
    }
}
