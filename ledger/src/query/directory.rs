//! Lists the accounts of a ledger, and the defined ledgers, by the rows of their creations.
//!
//! The index leads to the rows of one ledger, so a page neither pays for the accounts of other ledgers nor reveals
//! anything about them.

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, Grant, LIST_LIMIT, Label, List, ListedRows, NewAccount, OPENING, Transition};
use drachma_protocol::wire::codec::wire_enum;

use super::cursor::{ForeignCursor, PageWithUsers, decode_cursor, encode_cursor, index_query, readable_ledgers};
use crate::history::attribute::Attribute;
use crate::history::transitions::TransitionRow;
use crate::lsm::attribute_index::{RowMatches, RowQuery, within_budget};
use crate::shards::accounts::{self, AccountLookup};
use crate::state::LedgerState;

/// Where a list of accounts continues.
enum DirectoryCursor {
    /// At the opening account with this id. They come first, and have no rows.
    Opening(u64),
    /// At this position of the log.
    Row(u64),
}
wire_enum!(DirectoryCursor { 1 => Opening, 2 => Row });

fn local_account(state: &LedgerState, account: AccountId) -> Option<Account> {
    let AccountLookup::Local(place) = state.shards.lookup(account) else { return None };
    Some(state.shards.scope(None).account(place))
}

/// The next creations with an attribute in some ledgers, of accounts that are here.
fn creations(
    state: &LedgerState,
    attribute: Attribute,
    ledgers: Option<Vec<u32>>,
    list: &List,
    from: Option<u64>,
    row_budget: &mut usize,
) -> RowMatches<(NewAccount, Option<Label>)> {
    let log = state.history.transitions();
    let row_owners = state.history.row_owners();
    let list = List { newest: false, since: None, until: None, from: None, ..*list };
    let search = RowQuery { ledgers, ..index_query(&list, attribute, 0..log.len(), from) };
    let row = |position| log.at(position).filter(|row: &TransitionRow| row.counted(position, row_owners).is_some());
    let RowMatches { rows, next } = log.index().find(search, row_budget, row);
    let created =
        |row: TransitionRow| if let Transition::Created(creation) = row.transition { Some(creation) } else { None };
    RowMatches { rows: rows.into_iter().filter_map(created).collect(), next }
}

/// A page of the group's accounts in a ledger. The user's rights must be checked before.
pub(super) fn accounts(
    state: &LedgerState,
    list: &List,
    (ledger, code): (u32, Option<u16>),
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    let limit = list.limit.min(LIST_LIMIT);
    let mut rows = Vec::new();
    let from = match decode_cursor(list)?.unwrap_or(DirectoryCursor::Opening(1)) {
        DirectoryCursor::Opening(first) if (ledger, code.unwrap_or(OPENING.1)) == OPENING => {
            // Account 0 may be of any ledger, and a cursor may be forged.
            for id in first.max(1)..=accounts::opening(&state.shards) {
                let found = within_budget(row_budget, || local_account(state, AccountId(id.into())));
                match found.filter(|found| found.is_none() || rows.len() < limit as usize) {
                    Some(found) => rows.extend(found.map(|account| (account, None))),
                    None => {
                        return Ok(PageWithUsers::anonymous(
                            ListedRows::Accounts(rows),
                            Some(encode_cursor(&DirectoryCursor::Opening(id))),
                        ));
                    }
                }
            }
            None
        }
        DirectoryCursor::Opening(_) => None,
        DirectoryCursor::Row(position) => Some(position),
    };
    let rest = List { limit: limit - rows.len() as u32, from: None, ..*list };
    let attribute = code.map_or(Attribute::Creation, Attribute::Code);
    let found = creations(state, attribute, Some(vec![ledger]), &rest, from, row_budget);
    rows.extend(found.rows.into_iter().filter_map(|(new, label)| Some((local_account(state, new.id)?, label))));
    Ok(PageWithUsers::anonymous(
        ListedRows::Accounts(rows),
        found.next.map(|position| encode_cursor(&DirectoryCursor::Row(position))),
    ))
}

/// A page of the ledgers that the user may read, and whose definitions by number are in this group.
pub(super) fn ledgers(
    state: &LedgerState,
    list: &List,
    by: &Grant,
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    let found = creations(state, Attribute::Definition, readable_ledgers(by), list, decode_cursor(list)?, row_budget);
    let defined = |(_, label)| if let Some(Label::Ledger(definition)) = label { Some(definition) } else { None };
    let rows = found.rows.into_iter().filter_map(defined).collect();
    Ok(PageWithUsers::anonymous(ListedRows::Ledgers(rows), found.next.as_ref().map(encode_cursor)))
}
