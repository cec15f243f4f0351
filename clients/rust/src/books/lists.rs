//! Lists: ledgers, accounts, holds, updates, transactions, and the search by reference. A page fails if a group
//! is down.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_payments::{CursorKind, Lister, Listing, VerifiedRecord, check_reference, reference_hash};
use drachma_protocol::ids::{AccountId, Epoch, GroupId, TransferId, TxnId};
use drachma_protocol::model::{
    self, LIST_LIMIT, LedgerName, List, ListOf, ListPage, ListedRows, Reason, RecordReply, Sides,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Decode, Encode, Nothing, wire_struct};

use super::pay::RECORDS_AT_ONCE;
use super::{
    Account, AccountRef, AccountSelector, Books, CallDeadline, Code, ControlsChange, Cursor, Effect, Error, Ledger,
    LedgerRef, Line, OpenHold, PAGE_LIMIT, Page, Paging, Pattern, Period, Receipt, TransactionFilter, Transactions,
};
use crate::batch::join_all;
use crate::{ChangesError, Client, SortedAccounts, SortedRequest, Status, changes};

/// Maximum number of requests for one page. A node returns an empty page when its budget for a request is spent.
const MAX_REQUESTS_PER_PAGE: usize = 64;
/// Maximum number of lists that a walk begins at once.
const LISTS_AT_ONCE: usize = 16;

/// A position in the lists of all groups. It only holds while the shard map has this epoch.
#[derive(Clone)]
struct WalkPosition {
    epoch: Epoch,
    list: GroupList,
    cursor: Option<model::ListCursor>,
}
wire_struct!(WalkPosition { epoch, list, cursor });

/// One of the lists that a walk reads from each group.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct GroupList {
    group: GroupId,
    index: u8,
}
wire_struct!(GroupList { group, index });

/// The filter in the cursor of an account's updates.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct HistoryFilter {
    pub(super) account: AccountId,
    pub(super) range: DateRange,
    pub(super) newest: bool,
}
wire_struct!(HistoryFilter { account, range, newest });

/// The dates from `since` on, and before `until`.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct DateRange {
    pub(super) since: Option<Date>,
    pub(super) until: Option<Date>,
}
wire_struct!(DateRange { since, until });

fn cursor_mismatch() -> Error {
    Error::refused(Code::Invalid, "the cursor belongs to another list or filter")
}

pub(super) fn list_error(status: Status) -> Error {
    match status {
        Client::BAD_CURSOR => cursor_mismatch(),
        Status::Rejected(Reason::NoSuchAccount) => Error::refused(Code::NoSuchAccount, "the account does not exist"),
        status => status.into(),
    }
}

pub(super) fn unexpected_response() -> Error {
    Error::Unknown(Status::Unknown)
}

/// Checks the limit, and returns the cursor's filter and position.
pub(super) fn decode_paging<F: Decode, P: Decode>(
    paging: &Paging,
    of: CursorKind,
) -> Result<(Option<F>, Option<P>), Error> {
    if !(1..=PAGE_LIMIT).contains(&paging.limit) {
        return Err(Error::refused(Code::Invalid, format!("the limit must be 1 to {PAGE_LIMIT}")));
    }
    Ok(paging.cursor.as_ref().map(|cursor| cursor.open(of).ok_or_else(cursor_mismatch)).transpose()?.unzip())
}

/// Whether a part of a filter is either not given, or that of the cursor.
fn agrees<T: PartialEq>(given: Option<T>, stored: Option<T>) -> bool {
    given.is_none() || given == stored
}

/// The filter of a list of an account's history: that of its cursor, which must agree with what is given, or a new one.
pub(super) fn history_filter(
    account: AccountId,
    given: Period,
    of_cursor: Option<HistoryFilter>,
) -> Result<HistoryFilter, Error> {
    let range = DateRange { since: given.since, until: given.until };
    let filter = of_cursor.unwrap_or(HistoryFilter { account, range, newest: given.newest == Some(true) });
    let DateRange { since, until } = filter.range;
    let has_same_dates = agrees(given.since, since) && agrees(given.until, until);
    if filter.account != account || !agrees(given.newest, Some(filter.newest)) || !has_same_dates {
        return Err(cursor_mismatch());
    }
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        return Err(Error::refused(Code::Invalid, "the period ends before it begins"));
    }
    Ok(filter)
}

pub(super) fn page<T>(rows: Vec<T>, of: CursorKind, filter: &impl Encode, next: Option<impl Encode>) -> Page<T> {
    Page { rows, next: next.map(|next| Cursor::new(of, filter, &next)) }
}

pub(super) fn first_page(of: ListOf) -> List {
    List { of, newest: false, since: None, until: None, from: None, limit: LIST_LIMIT }
}

impl Books {
    /// Up to `limit` rows of the same lists in all groups, from a position, and the next position.
    async fn walk(
        &self,
        lists: &[ListOf],
        from: Option<WalkPosition>,
        limit: u32,
        until: CallDeadline,
    ) -> Result<(Vec<ListedRows>, Option<WalkPosition>), Error> {
        let once = || async {
            let map = self.client.inner.router.map();
            let epoch = map.map.epoch;
            let groups: BTreeSet<_> = map.map.owners.iter().copied().collect();
            let first = WalkPosition { epoch, list: GroupList { group: GroupId(0), index: 0 }, cursor: None };
            let WalkPosition { epoch: cursor_epoch, list: start, mut cursor } = from.clone().unwrap_or(first);
            // This is not an error yet: if this client's map is the outdated one, the walk is repeated with a newer
            // map.
            if cursor_epoch != epoch {
                return Ok(None);
            }
            let remaining: Vec<GroupList> = groups
                .iter()
                .flat_map(|group| (0..lists.len() as u8).map(|index| GroupList { group: *group, index }))
                .filter(|position| *position >= start)
                .collect();
            let mut remaining = &remaining[..];
            let mut pages = Vec::new();
            let mut left = limit;
            while left > 0 && pages.len() < MAX_REQUESTS_PER_PAGE && !remaining.is_empty() {
                // Many lists are short, so the next ones are read ahead. They share one more limit, because their pages
                // are wasted if the first list is long.
                let at_once = if cursor.is_some() { 1 } else { LISTS_AT_ONCE.min(remaining.len()) };
                let reads = remaining[..at_once].iter().enumerate().map(|(ahead, position)| {
                    let limit = if ahead == 0 { left } else { left.div_ceil(at_once as u32) };
                    let list = List { from: cursor.clone(), limit, ..first_page(lists[usize::from(position.index)]) };
                    self.client.list(position.group, list, until.left())
                });
                for (ahead, listed) in join_all(reads.collect::<Vec<_>>()).await.into_iter().enumerate() {
                    let listed = listed?;
                    if ahead > 0 && listed.rows.len() > left as usize {
                        break;
                    }
                    left = left.saturating_sub(listed.rows.len() as u32);
                    cursor = listed.next;
                    pages.push(listed.rows);
                    if cursor.is_none() {
                        remaining = &remaining[1..];
                    }
                    if cursor.is_some() || left == 0 {
                        break;
                    }
                }
            }
            Ok::<_, Status>(Some((pages, remaining.first().map(|&list| WalkPosition { epoch, list, cursor }))))
        };
        let found =
            crate::all_groups::between_moves(&self.client.inner, || until.0, once).await?.map_err(list_error)?;
        found
            .ok_or_else(|| Error::refused(Code::CursorExpired, "a shard or an account has moved; begin the list again"))
    }

    /// Whether any group has an account, open or closed, in the ledger with this number.
    pub(super) async fn has_accounts(&self, ledger: u32, until: CallDeadline) -> Result<bool, Error> {
        let mut from = None;
        loop {
            from = match self.walk(&[ListOf::Accounts((ledger, None))], from, 1, until).await {
                Ok((pages, _)) if pages.iter().any(|rows| rows.len() > 0) => return Ok(true),
                Ok((_, None)) => return Ok(false),
                Ok((_, next)) => next,
                Err(error) if error.code() == Some(Code::CursorExpired) => None,
                Err(error) => return Err(error),
            };
        }
    }

    /// Up to `list.limit` rows of an account's list, and the next cursor.
    pub(super) async fn read_account_list(
        &self,
        list: List,
        until: CallDeadline,
    ) -> Result<(Vec<ListedRows>, Option<model::ListCursor>), Error> {
        let first = self.client.list(GroupId::NONE, list.clone(), until.left()).await.map_err(list_error)?;
        self.finish_account_list(list, first, until).await
    }

    /// As [`Books::read_account_list`], after the response to the first request.
    pub(super) async fn finish_account_list(
        &self,
        mut list: List,
        mut listed: ListPage,
        until: CallDeadline,
    ) -> Result<(Vec<ListedRows>, Option<model::ListCursor>), Error> {
        let mut pages = Vec::new();
        loop {
            list.limit = list.limit.saturating_sub(listed.rows.len() as u32);
            list.from = listed.next;
            pages.push(listed.rows);
            if list.from.is_none() || list.limit == 0 || pages.len() == MAX_REQUESTS_PER_PAGE {
                return Ok((pages, list.from));
            }
            listed = self.client.list(GroupId::NONE, list.clone(), until.left()).await.map_err(list_error)?;
        }
    }

    /// The defined ledgers that the user may read, by name.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a group does not respond.
    pub async fn ledgers(&self, paging: &Paging, deadline: Option<Duration>) -> Result<Page<Ledger>, Error> {
        let (_, after) = decode_paging::<Nothing, LedgerName>(paging, CursorKind::Ledgers)?;
        let until = self.until(deadline);
        let limit = paging.limit as usize;
        let mut rows = BTreeSet::new();
        let mut from = None;
        loop {
            let (pages, next) = match self.walk(&[ListOf::Ledgers(Nothing {})], from, LIST_LIMIT, until).await {
                Err(error) if error.code() == Some(Code::CursorExpired) => {
                    from = None;
                    continue;
                }
                found => found?,
            };
            for rows_of_group in pages {
                let ListedRows::Ledgers(found) = rows_of_group else { return Err(unexpected_response()) };
                rows.extend(found.into_iter().filter(|ledger| after.as_ref().is_none_or(|after| ledger.name > *after)));
            }
            // Keep one row beyond the page, to know whether another page follows.
            rows = rows.into_iter().take(limit + 1).collect();
            from = next;
            if from.is_none() {
                let next = rows.iter().nth(limit - 1).filter(|_| rows.len() > limit).map(|last| last.name.clone());
                return Ok(page(
                    rows.into_iter().take(limit).map(Ledger::from).collect(),
                    CursorKind::Ledgers,
                    &Nothing {},
                    next,
                ));
            }
        }
    }

    /// The accounts of a ledger, or those with a code, in no particular order. The rows are no snapshot.
    ///
    /// # Errors
    /// [`Code::CursorExpired`] after a move.
    pub async fn accounts(
        &self,
        ledger: &LedgerRef,
        code: Option<u16>,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Page<Account>, Error> {
        let until = self.until(deadline);
        let (filter, from) = decode_paging(paging, CursorKind::Accounts)?;
        let ledger = self.resolve(ledger, until).await?;
        let filter: (u32, Option<u16>) = filter.unwrap_or((ledger.number, code));
        let (filter_ledger, filter_code) = filter;
        if filter_ledger != ledger.number || !agrees(code, filter_code) {
            return Err(cursor_mismatch());
        }
        let (pages, next) = self.walk(&[ListOf::Accounts(filter)], from, paging.limit, until).await?;
        let mut rows = Vec::new();
        for found in pages {
            let ListedRows::Accounts(found) = found else { return Err(unexpected_response()) };
            rows.extend(
                found
                    .into_iter()
                    .map(|(raw, label)| Account::of(ledger.clone(), AccountRef::of(raw.id, label.as_ref()), raw)),
            );
        }
        Ok(page(rows, CursorKind::Accounts, &filter, next))
    }

    /// The named accounts of a ledger that match a pattern and have a code, in the order of the bytes of their names.
    /// The rows are no snapshot. A cursor stays valid whatever moves.
    ///
    /// # Errors
    /// [`Code::ReportFailed`] if no replica of a group can keep the names in memory.
    pub async fn accounts_by_name(
        &self,
        ledger: &LedgerRef,
        pattern: Option<&Pattern>,
        code: Option<u16>,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Page<Account>, Error> {
        let until = self.until(deadline);
        let (filter, last) = decode_paging::<(u32, AccountSelector), AccountId>(paging, CursorKind::Sorted)?;
        let ledger = self.resolve(ledger, until).await?;
        let (number, selector) =
            filter.unwrap_or_else(|| (ledger.number, AccountSelector { pattern: pattern.cloned(), code }));
        if number != ledger.number || !agrees(pattern, selector.pattern.as_ref()) || !agrees(code, selector.code) {
            return Err(cursor_mismatch());
        }
        // A cursor is too small for both a pattern and a name, so it holds the id of the last account.
        let after = match self.names(last.as_slice(), until.left()).await?.pop() {
            Some(AccountRef::Name(name)) => Some(name),
            Some(AccountRef::Raw(_)) => return Err(cursor_mismatch()),
            None => None,
        };
        let request = SortedRequest { ledger: number, selector, after, limit: paging.limit };
        let SortedAccounts { accounts, has_more, .. } = self.client.sorted(&request, until.left()).await?;
        let next = accounts.last().filter(|_| has_more).map(|(_, raw)| raw.id);
        let rows = accounts.into_iter().map(|(name, raw)| Account::of(ledger.clone(), AccountRef::Name(name), raw));
        Ok(page(rows.collect(), CursorKind::Sorted, &(number, request.selector), next))
    }

    /// The open holds from and for an account, oldest first.
    ///
    /// # Errors
    /// [`Code::NoSuchAccount`].
    pub async fn holds(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Page<OpenHold>, Error> {
        let until = self.until(deadline);
        let (filter, from) = decode_paging::<AccountId, _>(paging, CursorKind::Holds)?;
        let ledger = self.resolve(ledger, until).await?;
        let id = account.id(ledger.number);
        let read = async {
            if filter.is_some_and(|of_cursor| of_cursor != id) {
                return Err(cursor_mismatch());
            }
            self.read_account_list(List { from, limit: paging.limit, ..first_page(ListOf::Open(id)) }, until).await
        };
        let (_, (pages, next)) = self.with_account(&ledger, account, until, read).await?;
        let mut holds = Vec::new();
        for found in pages {
            let ListedRows::Pending(found) = found else { return Err(unexpected_response()) };
            holds.extend(found);
        }
        let accounts: Vec<AccountId> =
            holds.iter().flat_map(|hold| [hold.transfer.debit, hold.transfer.credit]).collect();
        let transactions: Vec<TxnId> = holds.iter().map(|hold| hold.begun_by).collect();
        let (names, titles) =
            tokio::try_join!(self.names(&accounts, until.left()), self.titles(&transactions, until.left()))?;
        let rows = holds.iter().zip(names.as_chunks().0).map(|(hold, [from, to])| {
            let amount = ledger.amount(hold.transfer.amount);
            let code = hold.transfer.code;
            let from = from.clone();
            let to = to.clone();
            let transfer = Line {
                ledger: ledger.clone(),
                from,
                to,
                amount,
                code,
                effect: Effect::Held,
                forced: false,
                fallback: false,
            };
            let title = titles.get(&hold.begun_by);
            // Only the debit account's group knows the date by its own clock.
            let expires_at = hold.expires_at.or(hold.timeout.map(|timeout| hold.made_at + timeout));
            OpenHold {
                transaction: title.map(|title| title.name.clone()),
                id: hold.transfer.id,
                transfer,
                at: hold.made_at,
                expires_at,
                reference: title.and_then(|title| title.reference.clone()),
            }
        });
        Ok(page(rows.collect(), CursorKind::Holds, &id, next))
    }

    /// A page of the changes of an account's freeze, limit and metadata in a period, each with its user.
    /// `period.effective` is ignored. Forced transfers are marked in the statement instead. Cursors survive moves.
    ///
    /// # Errors
    /// As [`Books::statement`].
    pub async fn updates(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        period: Period,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Page<ControlsChange>, Error> {
        let until = self.until(deadline);
        let (filter, from) = decode_paging(paging, CursorKind::Updates)?;
        let ledger = self.resolve(ledger, until).await?;
        let read = async {
            let filter = history_filter(account.id(ledger.number), period, filter)?;
            self.updates_page(&ledger, filter, from, paging.limit, until).await
        };
        Ok(self.with_account(&ledger, account, until, read).await?.1)
    }

    /// The changes of a defined ledger's settings and its closings, with their users, newest first.
    ///
    /// # Errors
    /// [`Code::NoSuchLedger`]; [`Code::Invalid`] for a cursor of another list.
    pub async fn ledger_updates(
        &self,
        ledger: &LedgerRef,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Page<model::UpdateRecord>, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let definition = AccountId::of_ledger(ledger.number);
        let filter = HistoryFilter { account: definition, range: DateRange { since: None, until: None }, newest: true };
        let (given, from) = decode_paging(paging, CursorKind::Updates)?;
        if given.unwrap_or(filter) != filter {
            return Err(cursor_mismatch());
        }
        if ledger.name.is_none() {
            return Ok(Page { rows: Vec::new(), next: None });
        }
        let (rows, next) = self.read_updates(filter, from, paging.limit, until).await?;
        Ok(page(rows, CursorKind::Updates, &filter, next))
    }

    async fn read_updates(
        &self,
        HistoryFilter { account, range, newest }: HistoryFilter,
        from: Option<model::ListCursor>,
        limit: u32,
        until: CallDeadline,
    ) -> Result<(Vec<model::UpdateRecord>, Option<model::ListCursor>), Error> {
        let list = List { of: ListOf::Updates(account), newest, since: range.since, until: range.until, from, limit };
        let (pages, next) = self.read_account_list(list, until).await?;
        let mut found = Vec::new();
        for rows in pages {
            let ListedRows::Updates(rows) = rows else { return Err(unexpected_response()) };
            found.extend(rows.into_iter().filter(|update| !update.updated.only_forces()));
        }
        Ok((found, next))
    }

    pub(super) async fn updates_page(
        &self,
        ledger: &Ledger,
        filter: HistoryFilter,
        from: Option<model::ListCursor>,
        limit: u32,
        until: CallDeadline,
    ) -> Result<Page<ControlsChange>, Error> {
        let (found, next) = self.read_updates(filter, from, limit, until).await?;
        let transactions: Vec<TxnId> = found.iter().map(|update| update.transaction).collect();
        let titles = self.titles(&transactions, until.left()).await?;
        let rows = found.into_iter().map(|update| {
            let name = titles.get(&update.transaction).map(|title| title.name.clone());
            ControlsChange::of(ledger, update, name)
        });
        Ok(page(rows.collect(), CursorKind::Updates, &filter, next))
    }

    /// The named transactions that match a filter and that the user may see, newest first. The first page has
    /// everything that was acknowledged before the call. The work for a page is limited, so it may be short or empty
    /// before the end. Cursors survive moves; with one, the filter may be the default.
    ///
    /// # Errors
    /// [`Code::Invalid`] for a bad filter, or the cursor of another list.
    /// [`Error::Unknown`] if a group does not respond, or a transaction stays in doubt.
    pub async fn transactions(
        &self,
        filter: &TransactionFilter,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Transactions, Error> {
        let until = self.until(deadline);
        let ledger = match &filter.ledger {
            Some(ledger) => Some(self.resolve(ledger, until).await?),
            None => None,
        };
        let map = self.client.inner.router.map();
        let mut lister = Lister::new(self.client.cluster(), &map.map.layout, filter, ledger.as_ref(), paging)?;
        let listed = Box::pin(changes::list(&self.client, &mut lister, until.0)).await;
        let Listing { rows: found, next, searched_to, .. } = listed.map_err(|error| match error {
            ChangesError::Denied => Status::Denied.into(),
            _ => unexpected_response(),
        })?;
        let mut rows = Vec::with_capacity(found.len());
        for (_, stored) in found {
            rows.push(self.render(stored, until).await?);
        }
        Ok(Transactions { page: Page { rows, next }, searched_to })
    }

    /// The transactions with a reference that have posted or held money, each once, in no particular order. A page has
    /// at most 128 rows. The reference may be `None` if there is a cursor.
    ///
    /// # Errors
    /// [`Code::CursorExpired`] after a move.
    pub async fn search(
        &self,
        reference: Option<&str>,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Page<Receipt>, Error> {
        let until = self.until(deadline);
        let (filter, from) = decode_paging::<String, _>(paging, CursorKind::Search)?;
        let filter = filter.unwrap_or_else(|| reference.unwrap_or_default().to_owned());
        if reference.is_some_and(|given| given != filter) {
            return Err(cursor_mismatch());
        }
        check_reference(&filter)?;
        let lists = [ListOf::UserData128, ListOf::PendingWith].map(|list| list(reference_hash(&filter)));
        let (pages, next) = self.walk(&lists, from, paging.limit.min(RECORDS_AT_ONCE as u32), until).await?;
        let mut hits: Vec<(TxnId, TransferId)> = Vec::new();
        for found in pages {
            match found {
                ListedRows::Posted(rows) => {
                    hits.extend(
                        rows.iter()
                            .filter(|row| row.sides != Sides::Credit)
                            .filter_map(|row| Some((row.transaction?, row.transfer.id))),
                    );
                }
                ListedRows::Pending(rows) => {
                    hits.extend(
                        rows.iter().filter(|row| row.sides != Sides::Credit).map(|row| (row.begun_by, row.transfer.id)),
                    );
                }
                _ => return Err(unexpected_response()),
            }
        }
        let named: BTreeSet<TxnId> = hits.iter().map(|(txn, _)| *txn).filter(|txn| txn.first.is_name_home()).collect();
        let named: Vec<_> = named.into_iter().collect();
        let mut rows = Vec::new();
        for (txn, reply) in named.iter().zip(self.client.known_records(&named, until.left()).await?) {
            let RecordReply::Found(record, _) = reply else { continue };
            let stored = VerifiedRecord::from(*record);
            if stored.listed_at(*txn, &filter).is_some_and(|id| hits.contains(&(*txn, id))) {
                rows.push(self.render(stored, until).await?);
            }
        }
        rows.sort_by_key(|receipt| receipt.at);
        Ok(page(rows, CursorKind::Search, &filter, next))
    }
}
