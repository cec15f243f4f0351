//! Decides whether the parts of a backup are the history of a correct ledger.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{Change, ChangeContent, Operation, Outcome, PostingKind, Reason};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::wire_struct;

use super::Replay;
use super::chain::{BackupPart, BackupTip, FIRST_TIMESTAMP, KeyState};

/// Replays the parts of a backup. Its memory grows with the accounts, open holds and keys, but not with the history.
pub struct Verifier {
    pub books: Replay,
    layout: Layout,
    /// The first and last cut of each period with valid keys. The ledger alone can be restored at every cut.
    pub periods: Vec<(Timestamp, Timestamp)>,
    pub transactions: u64,
    /// The number of checks that have matched.
    pub checks: u64,
}
wire_struct!(Verifier { books, layout, periods, transactions, checks });

/// The sums over the accounts of a ledger. Reserved accounts and those of its definition do not count, although their
/// amounts do.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LedgerSums {
    pub accounts: u64,
    /// The posted debits, which equal the posted credits; `None` beyond 128 bits.
    pub posted: Option<u128>,
    /// The debits of open holds, which equal their credits; `None` beyond 128 bits.
    pub pending: Option<u128>,
}

impl Verifier {
    /// Before the first change.
    pub fn new(origin: &StreamOrigin) -> Verifier {
        let books = Replay::new(origin);
        let layout = origin.layout.clone();
        Verifier { books, layout, periods: vec![(FIRST_TIMESTAMP, FIRST_TIMESTAMP)], transactions: 0, checks: 0 }
    }

    /// Applies the next part; `tip` is the state after it. Appends each id that gets its outcome to `decided`. There
    /// are too many to remember here, so the caller must check that none comes twice.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn apply(&mut self, part: &BackupPart, tip: &BackupTip, decided: &mut Vec<TxnId>) -> Result<(), String> {
        if let BackupPart::Changes(batch) = part {
            for rows in batch.transactions() {
                self.apply_transaction(rows)?;
            }
        }
        Verifier::check_outcomes(part)?;
        decided.extend(part.rows().iter().filter_map(Verifier::decided_id));
        self.end_part(part, tip)
    }

    pub fn decided_id(row: &Change) -> Option<TxnId> {
        match &row.what {
            ChangeContent::Posted(posting) if posting.kind == PostingKind::Alone => {
                Some(TxnId::from(&posting.transfer))
            }
            ChangeContent::Outcome(outcome) => Some(outcome.id),
            _ => None,
        }
    }

    /// The step of [`Verifier::apply`] that needs no books, and can therefore run on any thread.
    ///
    /// # Errors
    /// If the rows of a transaction contradict its outcome or its record.
    pub fn check_outcomes(part: &BackupPart) -> Result<(), String> {
        let BackupPart::Changes(batch) = part else { return Ok(()) };
        for rows in batch.transactions() {
            agrees_with_outcome(rows).map_err(|fault| format!("transaction {} {fault}", rows[0].txn))?;
        }
        Ok(())
    }

    /// The step of [`Verifier::apply`] for each transaction.
    ///
    /// # Errors
    /// If the books do not allow it.
    pub fn apply_transaction(&mut self, rows: &[Change]) -> Result<(), String> {
        self.transactions += 1;
        for row in rows {
            let ChangeContent::Outcome(decided) = &row.what else { continue };
            // A conflict is the answer to an id that has another outcome.
            if decided.outcome == Outcome::Rejected(Reason::IdConflict) {
                return Err(format!("id {} has two outcomes", decided.id));
            }
            if self.layout.shard_of(decided.id.first).is_none() {
                return Err(format!("id {} has an outcome, but is in no shard", decided.id));
            }
        }
        self.books.apply(rows).map_err(|error| error.to_string())
    }

    /// The last step of [`Verifier::apply`].
    ///
    /// # Errors
    /// If the part is a check, and the books differ from it.
    pub fn end_part(&mut self, part: &BackupPart, tip: &BackupTip) -> Result<(), String> {
        part.apply_keys_and_checks(tip, &mut self.books).map_err(|error| error.to_string())?;
        self.checks += u64::from(matches!(part, BackupPart::Check(_)));
        if let KeyState::Valid(from) = tip.keys
            && from <= tip.end
        {
            self.periods.pop_if(|(first, _)| *first == from);
            self.periods.push((from, tip.end));
        }
        Ok(())
    }

    /// The sums of each ledger so far.
    ///
    /// # Errors
    /// If the debits of one differ from its credits.
    pub fn sums(&self) -> Result<BTreeMap<u32, LedgerSums>, String> {
        // Each total is a number of overflows and a remainder.
        let mut totals = BTreeMap::<u32, (u64, [(u64, u128); 4])>::new();
        for account in self.books.accounts() {
            let (accounts, totals) = totals.entry(account.ledger).or_default();
            *accounts += u64::from(!self.layout.is_reserved(account.id) && !account.id.is_definition());
            let amounts =
                [account.debits_posted, account.credits_posted, account.debits_pending, account.credits_pending];
            for ((overflows, total), amount) in totals.iter_mut().zip(amounts) {
                let (sum, has_overflowed) = total.overflowing_add(amount);
                *overflows += u64::from(has_overflowed);
                *total = sum;
            }
        }
        let exact = |(overflows, total): (u64, u128)| (overflows == 0).then_some(total);
        let sums = totals.into_iter().map(|(ledger, (accounts, [debits, credits, held, promised]))| {
            if debits == credits && held == promised {
                Ok((ledger, LedgerSums { accounts, posted: exact(debits), pending: exact(held) }))
            } else {
                Err(format!("the debits of ledger {ledger} differ from its credits"))
            }
        });
        sums.collect()
    }
}

/// Compares the postings of a transaction with its outcome and its record. A lost transfer leaves the ledger balanced,
/// and a lost outcome lets a retry pay again.
fn agrees_with_outcome(rows: &[Change]) -> Result<(), &'static str> {
    let postings =
        rows.iter().filter_map(|row| if let ChangeContent::Posted(posting) = &row.what { Some(posting) } else { None });
    let outcome = rows.iter().find_map(|row| match &row.what {
        ChangeContent::Outcome(decided) if decided.id == row.txn => Some(decided),
        _ => None,
    });
    let Some(outcome) = outcome else {
        let needs_one = postings.clone().any(|posting| posting.kind != PostingKind::Alone);
        return if needs_one { Err("has postings, but no outcome") } else { Ok(()) };
    };
    if outcome.outcome != Outcome::Committed {
        return if postings.count() == 0 { Ok(()) } else { Err("was rejected, but has postings") };
    }
    if outcome.record.is_none() {
        return Ok(());
    }

    // Match the postings with the record's transfers. Only captures may remain.
    let record = outcome.decode_record().ok_or("has a record that cannot be decoded")?;
    let mut unlisted = BTreeMap::<(AccountId, AccountId, u128), u32>::new();
    for posting in postings {
        *unlisted.entry((posting.transfer.debit, posting.transfer.credit, posting.transfer.amount)).or_default() += 1;
    }
    let updated: BTreeSet<_> = rows.iter().filter_map(|row| row.what.updated()).map(|update| update.account).collect();
    let mut captures = 0;
    for (_, operation) in &record.operations {
        match operation {
            Operation::Transfer(transfer) => {
                let left =
                    unlisted.get_mut(&(transfer.debit, transfer.credit, transfer.amount)).filter(|left| **left > 0);
                *left.ok_or("lacks a posting that its record lists")? -= 1;
            }
            // The amount may be that of the hold, which is not in the record.
            Operation::Capture(_) => captures += 1,
            // A recovery by version 0.3.0 could drop a closing, and keep its record.
            Operation::Update(update) if update.closed_before.is_none() && !updated.contains(&update.account) => {
                return Err("lacks an update that its record lists");
            }
            _ => {}
        }
    }
    if unlisted.values().sum::<u32>() > captures { Err("has a posting that its record does not list") } else { Ok(()) }
}
