//! Statements of accounts: by posting date or by effective date, in pages or as a whole.

use std::time::Duration;

use drachma_payments::{PostedTotals, SortedStatement, StatementPosition};
use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::model::{Balance, LIST_LIMIT, List, ListCursor, ListOf, ListedRows, StatementEntry};
use drachma_protocol::time::{Date, DateBasis};
use drachma_protocol::wire::codec::wire_struct;
use futures_util::TryFutureExt;
use futures_util::future::Either;

use super::lists::{
    DateRange, HistoryFilter, decode_paging, first_page, history_filter, list_error, page, unexpected_response,
};
use super::pay::RECORDS_AT_ONCE;
use super::{
    AccountRef, Amount, Books, CallDeadline, Code, CursorKind, Entry, Error, Ledger, LedgerRef, Page, Paging, Period,
    STATEMENT_LIMIT, Statement,
};
use crate::rows::{balance_list, finish_balance};
use crate::transaction;

/// The filter in a statement's cursor.
#[derive(Clone, Copy)]
struct StatementFilter {
    account: AccountId,
    range: DateRange,
    flags: StatementFlags,
}
wire_struct!(StatementFilter { account, range, flags });

#[derive(Clone, Copy)]
struct StatementFlags {
    newest: bool,
    /// Whether the first page was complete.
    complete: bool,
}
wire_struct!(StatementFlags { newest, complete });

/// A page of entries without their names and texts, and the balances at both ends of the whole period.
struct RawPage {
    page: Page<StatementEntry>,
    opening: Balance,
    closing: Balance,
}

/// How long a statement by effective dates waits for the ledger's closing date. Without that, it is not complete.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(1);

/// The entries that a statement has.
#[derive(Clone, Copy)]
struct Selection {
    account: AccountId,
    dates: DateBasis,
    range: DateRange,
    newest: bool,
    complete: bool,
}

impl Selection {
    fn filter(self) -> StatementFilter {
        let flags = StatementFlags { newest: self.newest, complete: self.complete };
        StatementFilter { account: self.account, range: self.range, flags }
    }

    /// Its entries in the order of posting.
    fn list(self) -> List {
        let DateRange { since, until } = self.range;
        List { since, until, ..first_page(ListOf::Entries((self.account, self.dates))) }
    }
}

fn entries_of(pages: Vec<ListedRows>) -> Result<Vec<StatementEntry>, Error> {
    let mut rows = Vec::new();
    for found in pages {
        let ListedRows::Entries(found) = found else { return Err(unexpected_response()) };
        rows.extend(found);
    }
    Ok(rows)
}

/// All entries of a period. Their texts may be large, so they are read a few entries at a time.
pub struct WholeStatement {
    /// As [`Statement::complete`].
    pub complete: bool,
    books: Books,
    ledger: Ledger,
    account: AccountId,
    rows: std::vec::IntoIter<StatementEntry>,
}

impl WholeStatement {
    /// The next entries; `None` after the last.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a group does not respond. The next call then tries the same entries again.
    pub async fn next_entries(&mut self, deadline: Option<Duration>) -> Result<Option<Vec<Entry>>, Error> {
        let Some(rows) = self.rows.as_slice().chunks(RECORDS_AT_ONCE).next() else { return Ok(None) };
        let entries = self.books.entries(&self.ledger, self.account, rows, self.books.until(deadline)).await?;
        self.rows.nth(RECORDS_AT_ONCE - 1);
        Ok(Some(entries))
    }
}

impl Books {
    /// A page of an account's posted transfers in a period, with its opening and closing balance. The first page also
    /// has the period's [updates](Books::updates). Cursors survive moves.
    ///
    /// By effective date, all pages show the period as it was at the first. Each reads and sorts the whole period, so
    /// ask for large pages.
    ///
    /// # Errors
    /// [`Code::NoSuchAccount`]; [`Code::Invalid`] if the period ends before it begins; [`Code::TooManyLines`] for more
    /// than [`STATEMENT_LIMIT`] entries by effective date.
    pub async fn statement(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        period: Period,
        paging: &Paging,
        deadline: Option<Duration>,
    ) -> Result<Statement, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let read = Box::pin(self.read_statement(&ledger, account.id(ledger.number), period, paging, until));
        Ok(self.with_account(&ledger, account, until, read).await?.1)
    }

    async fn read_statement(
        &self,
        ledger: &Ledger,
        account: AccountId,
        period: Period,
        paging: &Paging,
        until: CallDeadline,
    ) -> Result<Statement, Error> {
        let dates = period.dates(paging.cursor.as_ref());
        let (selection, raw) = match dates {
            DateBasis::Posted => {
                let (filter, from) = decode_paging(paging, CursorKind::Statement)?;
                let selection = self.select_entries(ledger, account, period, dates, filter, until).await?;
                (selection, Either::Left(self.posted_page(selection, from, paging.limit, until)))
            }
            DateBasis::Effective => {
                let (filter, from) = decode_paging(paging, CursorKind::SortedStatement)?;
                let selection = self.select_entries(ledger, account, period, dates, filter, until).await?;
                (selection, Either::Right(self.sorted_page(selection, from, paging.limit, until)))
            }
        };
        let entries = async {
            let raw = raw.await?;
            Ok((self.entries(ledger, account, &raw.page.rows, until).await?, raw))
        };
        let updates = async {
            if paging.cursor.is_some() {
                return Ok(Page { rows: Vec::new(), next: None });
            }
            let filter = HistoryFilter { account, range: selection.range, newest: selection.newest };
            self.updates_page(ledger, filter, None, paging.limit, until).await
        };
        let ((rows, raw), updates) = tokio::try_join!(entries, updates)?;
        let [opening, closing] = [raw.opening, raw.closing].map(|balance| Amount::signed(balance, ledger.scale));
        let page = Page { rows, next: raw.page.next };
        Ok(Statement { ledger: ledger.clone(), dates, opening, closing, complete: selection.complete, page, updates })
    }

    /// All entries of a [statement](Books::statement), such as for a file.
    ///
    /// # Errors
    /// As [`Books::statement`], but the limit also applies by posting date.
    pub async fn whole_statement(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        period: Period,
        deadline: Option<Duration>,
    ) -> Result<WholeStatement, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let id = account.id(ledger.number);
        let read = async {
            let selection = self.select_entries(&ledger, id, period, period.dates(None), None, until).await?;
            let rows = match selection.dates {
                DateBasis::Posted => {
                    self.all_entries(List { newest: selection.newest, ..selection.list() }, until).await?
                }
                DateBasis::Effective => self.sorted_page(selection, None, STATEMENT_LIMIT, until).await?.page.rows,
            };
            Ok((selection.complete, rows))
        };
        let (_, (complete, rows)) = self.with_account(&ledger, account, until, Box::pin(read)).await?;
        Ok(WholeStatement { complete, books: self.clone(), ledger, account: id, rows: rows.into_iter() })
    }

    /// Checks a period, also against the filter of a cursor, and finds out whether it is complete.
    async fn select_entries(
        &self,
        ledger: &Ledger,
        account: AccountId,
        period: Period,
        dates: DateBasis,
        filter: Option<StatementFilter>,
        until: CallDeadline,
    ) -> Result<Selection, Error> {
        let of_cursor = filter.map(|StatementFilter { account, range, flags }| HistoryFilter {
            account,
            range,
            newest: flags.newest,
        });
        let HistoryFilter { range, newest, .. } = history_filter(account, period, of_cursor)?;
        let was_complete = filter.is_some_and(|filter| filter.flags.complete);
        // Check completeness before reading, so that a period that is reported as complete has all its entries. Later
        // pages reuse the first page's result, because the pages that were already returned may lack entries.
        let complete = match range.until {
            _ if filter.is_some() => was_complete,
            // The ledger's definition may be in a group that is down, which must not fail the statement.
            Some(end) if dates == DateBasis::Effective => {
                let longest = CLOSING_TIMEOUT + self.client.inner.router.leader_allowance();
                let timeout = until.left().map(|left| longest.min(left / 2));
                self.closing_of(ledger, timeout).await.is_ok_and(|closed| Some(end) <= closed)
            }
            Some(end) => self.client.is_complete(account, end, until.left()).await?,
            None => false,
        };
        Ok(Selection { account, dates, range, newest, complete })
    }

    /// A page in the order of posting.
    async fn posted_page(
        &self,
        selection: Selection,
        from: Option<ListCursor>,
        limit: u32,
        until: CallDeadline,
    ) -> Result<RawPage, Error> {
        let is_first = from.is_none();
        let inner = &*self.client.inner;
        let list = List { newest: selection.newest, from, limit, ..selection.list() };
        let [at_start, at_end] = [Some(selection.range.since.unwrap_or_default()), selection.range.until]
            .map(|date| balance_list(selection.account, date, selection.dates));
        let lists = [list.clone(), at_start.clone(), at_end.clone()];
        let [entries, opening, closing] =
            transaction::lists(inner, GroupId::NONE, lists, until.0).await.map_err(list_error)?;
        let (pages, next) = self.finish_account_list(list, entries, until).await?;
        let rows = entries_of(pages)?;
        let (opening, closing) = tokio::try_join!(
            finish_balance(inner, at_start, opening, until.0),
            finish_balance(inner, at_end, closing, until.0)
        )?;
        // If that took further requests, a payment may have arrived in between. So if this page has the period's newest
        // entry, take the closing balance from that.
        let newest = match selection.newest {
            true if is_first => rows.first(),
            false if next.is_none() => rows.last(),
            _ => None,
        };
        let closing = newest.map_or(closing.balance(), StatementEntry::balance);
        let page = page(rows, CursorKind::Statement, &selection.filter(), next);
        Ok(RawPage { page, opening: opening.balance(), closing })
    }

    /// A page in the order of effective dates.
    async fn sorted_page(
        &self,
        selection: Selection,
        from: Option<StatementPosition>,
        limit: u32,
        until: CallDeadline,
    ) -> Result<RawPage, Error> {
        let statement = if let Some(position) = from {
            SortedStatement::resume(position, self.first_entries(selection.list(), position.entries(), until).await?)?
        } else {
            let start = Some(selection.range.since.unwrap_or_default());
            let opening = self.client.balance_at(selection.account, start, selection.dates, until.left());
            let (entries, opening) =
                tokio::try_join!(self.all_entries(selection.list(), until), opening.map_err(list_error))?;
            SortedStatement::new(
                PostedTotals { debits: opening.debits_posted, credits: opening.credits_posted },
                entries,
            )
        };
        let [opening, closing] = statement.balances();
        let (rows, next) = statement.page(selection.newest, limit);
        Ok(RawPage { page: page(rows, CursorKind::SortedStatement, &selection.filter(), next), opening, closing })
    }

    async fn all_entries(&self, list: List, until: CallDeadline) -> Result<Vec<StatementEntry>, Error> {
        let rows = self.first_entries(list, STATEMENT_LIMIT + 1, until).await?;
        if rows.len() > STATEMENT_LIMIT as usize {
            let detail = format!(
                "a statement by effective date or as a file has at most {STATEMENT_LIMIT} entries; choose a shorter \
                 period, or use `drachma ledger export`"
            );
            return Err(Error::refused(Code::TooManyLines, detail));
        }
        Ok(rows)
    }

    /// The first `count` entries of a list, or all if it has fewer.
    async fn first_entries(
        &self,
        mut list: List,
        count: u32,
        until: CallDeadline,
    ) -> Result<Vec<StatementEntry>, Error> {
        let mut rows = Vec::new();
        loop {
            list.limit = LIST_LIMIT.min(count - rows.len() as u32);
            let (pages, next) = self.read_account_list(list.clone(), until).await?;
            rows.extend(entries_of(pages)?);
            list.from = next;
            if list.from.is_none() || rows.len() >= count as usize {
                return Ok(rows);
            }
        }
    }

    /// Adds the names and texts to raw entries.
    async fn entries(
        &self,
        ledger: &Ledger,
        account: AccountId,
        rows: &[StatementEntry],
        until: CallDeadline,
    ) -> Result<Vec<Entry>, Error> {
        let others: Vec<AccountId> = rows.iter().map(|row| row.other).collect();
        let transactions: Vec<TxnId> = rows.iter().filter_map(|row| row.transaction).collect();
        let (others, titles) =
            tokio::try_join!(self.names(&others, until.left()), self.titles(&transactions, until.left()))?;
        let entries = rows.iter().zip(others).map(|(row, other)| {
            let title = row.transaction.and_then(|txn| titles.get(&txn));
            let payer = if row.is_debit { account } else { row.other };
            Entry {
                at: row.at,
                effective_at: Some(row.effective_at).filter(|date| *date != Date(0)),
                transaction: title.map(|title| title.name.clone()),
                id: row.transfer,
                other,
                amount: Amount::signed(Balance { negative: row.is_debit, magnitude: row.amount }, ledger.scale),
                balance: Amount::signed(row.balance(), ledger.scale),
                code: row.code,
                forced: title.is_some_and(|title| title.forced.contains(&payer)),
                reference: title.and_then(|title| title.reference.clone()),
                metadata: title.map(|title| title.metadata.clone()).unwrap_or_default(),
            }
        });
        Ok(entries.collect())
    }
}
