//! The pages of an account's list are its postings in order, without gaps or repetitions, even if its shard moves
//! between two pages. A list includes everything that was acknowledged before its newest end was read.

use super::versions::Versions;
use super::{Checker, FinalState, Verdict};
use crate::history::ListRecord;

/// Checks the paged lists of postings that clients have read.
pub struct Lists;

impl Checker for Lists {
    fn name(&self) -> &'static str {
        "lists"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let none = Versions::default();
        let mut lists = end.history.lists.iter();
        lists.try_for_each(|list| check_list(list, end.versions().get(&list.account).unwrap_or(&none)))
    }
}

fn check_list(list: &ListRecord, versions: &Versions) -> Verdict {
    let (Some(first), Some(last)) = (list.pages.first(), list.pages.last()) else { return Ok(()) };
    let mut positions = Vec::new();
    for txn in list.pages.iter().flat_map(|page| &page.rows) {
        let position = versions.changes.iter().position(|step| step.txn == *txn);
        positions
            .push(position.ok_or_else(|| format!("a list has {txn}, which was not posted to its account: {list:?}"))?);
    }
    let is_complete = last.next.is_none();
    // The positions that the list must cover, and when its newest end was read, if that end was reached.
    let (range, newest) = if list.newest {
        positions.reverse();
        let end = positions.last().map_or(0, |newest| newest + 1);
        let start = if is_complete { 0 } else { end.saturating_sub(positions.len()) };
        (start..end, (is_complete || end > 0).then_some(first.invoked))
    } else {
        (0..positions.len(), is_complete.then_some(last.invoked))
    };
    if !positions.iter().copied().eq(range.clone()) {
        return Err(format!("a list has the postings {positions:?} of its account, not {range:?}: {list:?}"));
    }
    match newest.map(|invoked| versions.min_version(invoked)).filter(|least| range.end < *least) {
        Some(least) => Err(format!("a list ends after {} postings, and {least} were known: {list:?}", range.end)),
        None => Ok(()),
    }
}
