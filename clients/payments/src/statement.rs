//! Statements in the order of effective dates.
//!
//! Nodes list an account's entries in the order of posting, and never sort. So each page reads the period's entries,
//! and sorts them here. A late booking may belong before a page that was already returned. But it is posted after all
//! entries that the first page has read, so later pages leave it out by reading only that many.

use drachma_protocol::model::{Balance, StatementEntry};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::wire_struct;

use crate::error::{Code, Error};

/// Maximum number of entries in a statement that is read as a whole: by effective date, or for a file.
pub const STATEMENT_LIMIT: u32 = 100_000;

/// What an account has posted up to some point, in smallest units.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PostedTotals {
    pub debits: u128,
    pub credits: u128,
}
wire_struct!(PostedTotals { debits, credits });

/// Where a sorted statement continues.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StatementPosition {
    /// The number of entries that the first page has read.
    entries: u32,
    /// How many of them have been returned.
    returned: u32,
    opening: PostedTotals,
    closing: PostedTotals,
}
wire_struct!(StatementPosition { entries, returned, opening, closing });

impl StatementPosition {
    /// How many entries to read for [`SortedStatement::resume`]. The position may be forged.
    pub fn entries(&self) -> u32 {
        self.entries.clamp(1, STATEMENT_LIMIT)
    }
}

/// The entries of a period by effective date, with their running balances. Entries of one date keep the order of
/// posting.
pub struct SortedStatement {
    entries: Vec<StatementEntry>,
    position: StatementPosition,
}

impl SortedStatement {
    /// Sorts entries that are in the order of posting. `opening` has the totals before their period.
    pub fn new(opening: PostedTotals, mut entries: Vec<StatementEntry>) -> SortedStatement {
        entries.sort_by_cached_key(|entry| if entry.effective_at == Date(0) { entry.at } else { entry.effective_at });
        let PostedTotals { mut debits, mut credits } = opening;
        for entry in &mut entries {
            let total = if entry.is_debit { &mut debits } else { &mut credits };
            *total = total.saturating_add(entry.amount);
            entry.debits_posted = debits;
            entry.credits_posted = credits;
        }
        let closing = PostedTotals { debits, credits };
        let position = StatementPosition { entries: entries.len() as u32, returned: 0, opening, closing };
        SortedStatement { entries, position }
    }

    /// Continues a statement from the period's entries, in the order of posting.
    ///
    /// # Errors
    /// [`Code::CursorExpired`] if they do not add up to the first page's balances, as may happen after a restore.
    pub fn resume(position: StatementPosition, mut entries: Vec<StatementEntry>) -> Result<SortedStatement, Error> {
        entries.truncate(position.entries as usize);
        let mut statement = SortedStatement::new(position.opening, entries);
        statement.position.returned = position.returned.min(position.entries);
        if statement.position != position {
            return Err(Error::refused(Code::CursorExpired, "the entries have changed; begin the statement again"));
        }
        Ok(statement)
    }

    /// The opening and the closing balance.
    pub fn balances(&self) -> [Balance; 2] {
        [self.position.opening, self.position.closing].map(|totals| Balance::of(totals.credits, totals.debits))
    }

    /// Up to `limit` further entries, and the position after them if more follow.
    pub fn page(self, newest_first: bool, limit: u32) -> (Vec<StatementEntry>, Option<StatementPosition>) {
        let SortedStatement { mut entries, mut position } = self;
        if newest_first {
            entries.reverse();
        }
        entries.drain(..position.returned as usize);
        entries.truncate(limit as usize);
        position.returned += entries.len() as u32;
        (entries, (position.returned < position.entries).then_some(position))
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId};

    use super::*;

    fn entry(at: u64, effective_at: u64, amount: i128) -> StatementEntry {
        StatementEntry {
            at: Date(at),
            effective_at: Date(effective_at),
            transfer: TransferId(at.into()),
            transaction: None,
            other: AccountId(1),
            is_debit: amount < 0,
            amount: amount.unsigned_abs(),
            code: 1,
            debits_posted: 0,
            credits_posted: 0,
        }
    }

    /// A live entry, one that is dated ahead, and two late ones of the same date.
    fn posted() -> Vec<StatementEntry> {
        vec![entry(10, 0, -500), entry(11, 99, 1), entry(12, 5, 400), entry(13, 5, -30)]
    }

    fn balances(entries: &[StatementEntry]) -> Vec<String> {
        entries.iter().map(|entry| entry.balance().to_string()).collect()
    }

    #[test]
    fn late_bookings_between_pages_change_neither_entries_nor_balances() {
        for (newest_first, expected) in [(false, ["500", "470", "-30", "-29"]), (true, ["-29", "-30", "470", "500"])] {
            for limit in 1..=5 {
                let mut entries = posted();
                let (mut all, mut next) =
                    SortedStatement::new(PostedTotals { debits: 20, credits: 120 }, posted()).page(newest_first, limit);
                while let Some(position) = next {
                    entries.extend([entry(20, 1, 7), entry(21, 5, 7), entry(22, 0, 7)]);
                    let statement = SortedStatement::resume(position, entries.clone()).unwrap();
                    assert_eq!(statement.balances().map(|balance| balance.to_string()), ["100", "-29"]);
                    let (rows, after) = statement.page(newest_first, limit);
                    all.extend(rows);
                    next = after;
                }
                assert_eq!(balances(&all), expected);
            }
        }
    }

    #[test]
    fn a_position_that_does_not_fit_the_entries_has_expired() {
        let (_, next) = SortedStatement::new(PostedTotals { debits: 0, credits: 0 }, posted()).page(false, 1);
        let position = next.unwrap();
        for (position, entries) in [
            (position, posted()[..3].to_vec()),
            (position, vec![entry(1, 0, 1); 4]),
            (StatementPosition { returned: u32::MAX, ..position }, posted()),
            (
                StatementPosition { opening: PostedTotals { debits: u128::MAX, credits: u128::MAX }, ..position },
                posted(),
            ),
        ] {
            assert_eq!(SortedStatement::resume(position, entries).err().unwrap().code(), Some(Code::CursorExpired));
        }
        assert_eq!(StatementPosition { entries: u32::MAX, ..position }.entries(), STATEMENT_LIMIT);
    }
}
