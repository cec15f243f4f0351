//! Checks whether the totals read of an account can be explained by the transfers posted to it.
//!
//! The debits and credits of an account only grow, each by the amounts of transfers. A read includes everything that
//! was answered before it began, nothing that was requested after its end, and any part of what overlapped with it. So
//! each read gives a range for the total before the first operation, and the ranges of all reads must have a common
//! value. Also, a read that follows another one must not find less. This is sufficient for any number of reads and
//! transfers; no orders have to be tried.

use std::collections::BTreeMap;

/// An amount that the history may not give exactly. Both bounds are inclusive.
#[derive(Clone, Copy, Debug)]
pub struct AmountRange {
    pub min: i128,
    pub max: i128,
}

impl AmountRange {
    pub fn exactly(amount: i128) -> AmountRange {
        AmountRange { min: amount, max: amount }
    }
}

/// A transfer that was posted, or may have been.
#[derive(Clone, Copy, Debug)]
pub struct PossiblePosting {
    pub call: u64,
    /// When it was known to have taken effect; nothing if it never was.
    pub returned: Option<u64>,
    pub amount: AmountRange,
}

#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// The caller's name for it.
    pub name: usize,
    pub call: u64,
    /// When the response arrived.
    pub returned: u64,
    pub total: i128,
}

/// Cumulative sums by time.
pub(super) struct Sums(BTreeMap<u64, i128>);

impl Sums {
    pub(super) fn new(amounts: impl Iterator<Item = (u64, i128)>) -> Sums {
        let mut by_time: BTreeMap<u64, i128> = BTreeMap::new();
        for (at, amount) in amounts {
            let sum = by_time.entry(at).or_default();
            *sum = sum.saturating_add(amount);
        }
        let mut before = 0i128;
        for sum in by_time.values_mut() {
            before = before.saturating_add(*sum);
            *sum = before;
        }
        Sums(by_time)
    }

    pub(super) fn before(&self, time: u64) -> i128 {
        self.0.range(..time).next_back().map_or(0, |(_, sum)| *sum)
    }
}

/// One or two reads without an explanation; none if all are correct.
pub fn find_violation(posted: &[PossiblePosting], reads: &[Read]) -> Option<Vec<usize>> {
    let certain = Sums::new(posted.iter().filter_map(|transfer| Some((transfer.returned?, transfer.amount.min))));
    let possible = Sums::new(posted.iter().map(|transfer| (transfer.call, transfer.amount.max)));

    // Each read bounds the initial total from both sides. These are the tightest bounds, each with its read.
    let least = reads
        .iter()
        .map(|read| (read.total.saturating_sub(possible.before(read.returned.saturating_add(1))), read.name))
        .max();
    let most = reads.iter().map(|read| (read.total.saturating_sub(certain.before(read.call)), read.name)).min();
    let (least, highest_read) = least?;
    let (most, lowest_read) = most?;
    if least > most {
        return Some(vec![highest_read, lowest_read]);
    }
    if most < 0 {
        return Some(vec![lowest_read]);
    }
    find_regression(reads)
}

/// A read that found less than another one that had ended before it began.
fn find_regression(reads: &[Read]) -> Option<Vec<usize>> {
    let mut begun = reads.to_vec();
    let mut ended = reads.to_vec();
    begun.sort_by_key(|read| read.call);
    ended.sort_by_key(|read| read.returned);
    let mut ended = ended.into_iter().peekable();
    let mut most: Option<Read> = None;
    for read in begun {
        while let Some(before) = ended.next_if(|before| before.returned < read.call) {
            most = most.filter(|most| most.total >= before.total).or(Some(before));
        }
        if let Some(before) = most.filter(|before| before.total > read.total) {
            return Some(vec![before.name, read.name]);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn posted(call: u64, returned: Option<u64>, amount: i128) -> PossiblePosting {
        PossiblePosting { call, returned, amount: AmountRange::exactly(amount) }
    }

    fn violation(posted: &[PossiblePosting], reads: &[(u64, u64, i128)]) -> Option<Vec<usize>> {
        let read = |(name, (call, returned, total)): (usize, &(u64, u64, i128))| Read {
            name,
            call: *call,
            returned: *returned,
            total: *total,
        };
        find_violation(posted, &reads.iter().enumerate().map(read).collect::<Vec<_>>())
    }

    #[test]
    fn reads_have_what_was_answered_and_perhaps_what_ran_beside_them() {
        let transfers = [posted(10, Some(20), 5), posted(30, None, 2)];
        // For any initial total, here 100.
        assert_eq!(violation(&transfers, &[(1, 2, 100), (11, 12, 100), (13, 14, 105), (21, 22, 105)]), None);
        assert_eq!(violation(&transfers, &[(1, 2, 100), (31, 32, 107), (40, 41, 107)]), None);
        assert_eq!(violation(&transfers, &[(1, 2, 100), (50, 51, 105)]), None, "an unknown one may never arrive");
    }

    #[test]
    fn stale_reads_lost_and_doubled_transfers_and_money_from_nowhere_are_found() {
        let transfers = [posted(10, Some(20), 5), posted(30, None, 2)];
        assert_eq!(violation(&transfers, &[(1, 2, 100), (21, 22, 100)]), Some(vec![0, 1]), "stale, or lost");
        assert_eq!(violation(&transfers, &[(1, 2, 100), (21, 22, 110)]), Some(vec![1, 0]), "doubled");
        assert_eq!(violation(&transfers, &[(1, 2, 100), (5, 6, 105)]), Some(vec![1, 0]), "before it was requested");
        assert_eq!(violation(&transfers, &[(21, 22, 3)]), Some(vec![0]), "less than was posted");
        assert_eq!(violation(&transfers, &[(11, 12, 105), (13, 14, 100)]), Some(vec![0, 1]), "back in time");
        assert_eq!(violation(&transfers, &[(31, 32, 107), (33, 34, 105)]), Some(vec![0, 1]), "back in time, unknown");
    }
}
