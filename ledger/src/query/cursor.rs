//! Pages of an account's history, with cursors that stay valid when the account or its shard moves.
//!
//! A position only means something in one group. So a cursor also has the shard's generation, and a fingerprint of the
//! last row returned. In another generation, the list is searched for that row and continues after it. This works
//! because a move keeps the order of an account's rows.

use std::ops::Range;

use drachma_protocol::ids::{AccountId, ShardGeneration};
use drachma_protocol::model::{Grant, LIST_LIMIT, List, ListCursor, ListedRows, Permission};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Decode, Encode, from_slice, to_vec, wire_struct};
use xxhash_rust::xxh3::xxh3_64;

use crate::history::attribute::Attribute;
use crate::history::row_owners::OwnershipPeriod;
use crate::lsm::attribute_index::{AttributeIndex, Indexed, RowQuery};
use crate::users::UserNumber;

pub(super) struct Positioned<T> {
    pub(super) position: u64,
    pub(super) row: T,
}

impl<T: Indexed> Indexed for Positioned<T> {
    type Attribute = T::Attribute;

    fn attributes(&self) -> impl Iterator<Item = T::Attribute> {
        self.row.attributes()
    }

    fn date(&self) -> Date {
        self.row.date()
    }

    fn effective(&self) -> Date {
        self.row.effective()
    }

    fn ledger(&self) -> u32 {
        self.row.ledger()
    }
}

/// A page of a list, before the numbers of its users are turned into names.
pub(super) struct PageWithUsers {
    pub(super) rows: ListedRows,
    pub(super) next: Option<ListCursor>,
    /// The user of each row; empty if the list has no users.
    pub(super) users: Vec<UserNumber>,
}

impl PageWithUsers {
    pub(super) fn anonymous(rows: ListedRows, next: Option<ListCursor>) -> PageWithUsers {
        PageWithUsers { rows, next, users: Vec::new() }
    }
}

/// An account of this group whose rows are listed.
#[derive(Clone, Copy)]
pub(super) struct ListedAccount {
    pub(super) account: AccountId,
    pub(super) generation: ShardGeneration,
    pub(super) period: OwnershipPeriod,
}

/// The ledgers whose rows a user may list; `None` for all.
pub(super) fn readable_ledgers(by: &Grant) -> Option<Vec<u32>> {
    if by.has_in_all_ledgers(Permission::Read) {
        None
    } else if by.has(Permission::Read) {
        Some(by.ledgers().unwrap_or_default().to_vec())
    } else {
        Some(Vec::new())
    }
}

/// The content of a list's cursor; `None` for the first page, and `Err` if it is not one of this kind of list.
pub(super) fn decode_cursor<C: Decode>(list: &List) -> Result<Option<C>, ForeignCursor> {
    list.from.as_ref().map(|cursor| from_slice(cursor.as_bytes()).map_err(|_| ForeignCursor)).transpose()
}

/// A cursor of another kind of list, or one that no node has issued.
pub(super) struct ForeignCursor;

pub(super) fn encode_cursor(content: &impl Encode) -> ListCursor {
    ListCursor::new(&to_vec(content)).expect("the largest cursor, a statement's, has 113 bytes")
}

/// A place in the rows of an account.
#[derive(Clone, Copy)]
pub(super) struct AccountCursor {
    /// The shard's generation, in which the position is valid.
    pub(super) generation: ShardGeneration,
    pub(super) position: u64,
    /// Whether the search for the last row continues at the position.
    pub(super) is_seeking: bool,
    /// The fingerprint of the last row; 0 before the first.
    pub(super) last: u64,
}
wire_struct!(AccountCursor { generation, position, is_seeking, last });

/// The fingerprint of a row's content: 48 bits, never 0.
pub(super) fn fingerprint(content: &impl Encode) -> u64 {
    (xxh3_64(&to_vec(content)) >> 16).max(1)
}

/// The search for a page among the rows at `all` positions, which begins at `from`.
pub(super) fn index_query(
    list: &List,
    attribute: Attribute,
    all: Range<u64>,
    from: Option<u64>,
) -> RowQuery<Attribute> {
    let positions = match from {
        Some(from) if list.newest => all.start..all.end.min(from.saturating_add(1)),
        Some(from) => all.start.max(from)..all.end,
        None => all,
    };
    let until = list.until.map_or(Some(Date(u64::MAX)), |until| until.0.checked_sub(1).map(Date));
    let positions = if until.is_some() { positions } else { 0..0 };
    let dates = list.since.unwrap_or_default()..=until.unwrap_or_default();
    let dated = list.of.date_basis();
    let limit = list.limit.min(LIST_LIMIT) as usize;
    RowQuery { attribute, ledgers: None, positions, dates, dated, newest_first: list.newest, limit }
}

/// The rows of an account in a log.
pub(super) struct AccountRows<'a, T> {
    pub(super) index: &'a AttributeIndex,
    /// The positions at which it may have rows.
    pub(super) all: Range<u64>,
    /// The row at a position, unless it is from another ownership period.
    pub(super) row: &'a dyn Fn(u64) -> Option<T>,
    pub(super) attribute: Attribute,
    /// The generation of the account's shard. It grows with each move of the account.
    pub(super) generation: ShardGeneration,
    pub(super) fingerprint: fn(&T) -> u64,
}

impl<T: Indexed<Attribute = Attribute>> AccountRows<'_, T> {
    pub(super) fn at(&self, position: u64) -> Option<Positioned<T>> {
        Some(Positioned { position, row: (self.row)(position)? })
    }

    /// A page of the rows that satisfy `is_wanted`, and the place of the next one.
    pub(super) fn page(
        &self,
        list: &List,
        from: Option<AccountCursor>,
        is_wanted: impl Fn(&T) -> bool,
        row_budget: &mut usize,
    ) -> (Vec<T>, Option<AccountCursor>) {
        let AccountRows { index, attribute, generation, fingerprint, .. } = *self;
        let own = from.filter(|from| from.generation == generation);
        let last = from.map_or(0, |from| from.last);
        let mut search = index_query(list, attribute, self.all.clone(), own.map(|own| own.position));
        let row = |position| self.at(position);
        let next = |position, is_seeking, last| AccountCursor { generation, position, is_seeking, last };

        // After a move the position is meaningless, so find the last returned row first.
        if last != 0 && own.is_none_or(|own| own.is_seeking) {
            let found = index.find(RowQuery { limit: LIST_LIMIT as usize, ..search.clone() }, row_budget, row);
            match found.rows.iter().find(|at| fingerprint(&at.row) == last) {
                Some(last) if list.newest => search.positions.end = last.position,
                Some(last) => search.positions.start = last.position + 1,
                None => return (Vec::new(), found.next.map(|position| next(position, true, last))),
            }
        }

        let found = index.find_where(search, row_budget, row, |at| is_wanted(&at.row));
        let last = found.rows.last().map_or(last, |at| fingerprint(&at.row));
        (found.rows.into_iter().map(|at| at.row).collect(), found.next.map(|position| next(position, false, last)))
    }
}
