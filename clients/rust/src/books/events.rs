//! Events: the change stream with names and decimal amounts. The logic is in [`EventBatch`]; this module does its I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drachma_payments::{EventBatch, EventLookupResults, EventLookups, Ledgers};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{ChangeFilter, Grant, Pattern};
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::Timestamp;

use super::accounts::in_ledger;
use super::ledgers::GRANT_TIMEOUT;
use super::{Account, AccountRef, Books, Code, Error, Event, EventKind, LedgerRef};
use crate::batch::join_all;
use crate::changes::{Changes, ChangesError};

/// The memory of the rows of one page. Their events take a few times as much.
const WINDOW_BYTES: usize = 1 << 20;
/// Maximum number of ledgers or accounts that are read at once.
const READS_AT_ONCE: usize = 256;

/// The events after a cursor, in the order of the change stream. The cluster keeps nothing for it.
///
/// ```no_run
/// # use drachma_client::{ChangeCursor, books::Books};
/// # async fn follow(books: Books, stored: ChangeCursor) -> Result<(), Box<dyn std::error::Error>> {
/// let filter = books.change_filter(&"EUR".parse()?, None, None).await?;
/// let mut events = books.events(stored, filter, None).await?;
/// while let Some(page) = events.next(None).await? {
///     for event in &page.events {
///         println!("{} {}", event.id, event.kind().name());
///     }
///     println!("continue with {}", page.cursor);
/// }
/// # Ok(()) }
/// ```
pub struct Events {
    books: Books,
    grant: Grant,
    filter: ChangeFilter,
    kinds: Vec<EventKind>,
    changes: Changes,
    cursor: ChangeCursor,
    /// A page whose lookups have not succeeded yet.
    held: Option<(EventBatch, EventPage)>,
}

/// The events of some whole transactions.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EventPage {
    /// The events. There may be none although more follow.
    pub events: Vec<Event>,
    /// The position after the page. It advances even if the filter selects nothing.
    pub cursor: ChangeCursor,
    /// Whether the leaders have confirmed within the last second that nothing follows.
    pub is_current: bool,
    /// This page and the earlier ones have all events below this timestamp.
    pub until: Timestamp,
}

impl Events {
    /// Returns only events of these types; all if there are none.
    #[must_use]
    pub fn only(self, kinds: &[EventKind]) -> Events {
        Events { kinds: kinds.to_vec(), ..self }
    }

    /// As [`Changes::stop_at`].
    pub fn stop_at(&mut self, end: Option<Timestamp>) {
        self.changes.stop_at(end);
    }

    /// The position after the last page.
    pub fn cursor(&self) -> ChangeCursor {
        self.cursor
    }

    /// The next page; `None` at the end. An idle cluster gives an empty one every 10 ms. Nothing is lost if the future
    /// is dropped.
    ///
    /// # Errors
    /// After `Waiting`, call again. The others are final.
    pub async fn next(&mut self, deadline: Option<Duration>) -> Result<Option<EventPage>, ChangesError> {
        let until = self.books.until(deadline);
        let (batch, _) = match &mut self.held {
            Some(held) => held,
            empty => {
                let Some(window) = self.changes.next(until.left()).await? else { return Ok(None) };
                let mut batch = EventBatch::new(self.grant.clone()).only(&self.kinds);
                let mut before = self.cursor;
                batch.select(&self.filter);
                for rows in window.transactions() {
                    batch.push(before, rows);
                    before = rows.first().map_or(before, |row| ChangeCursor::after(before.cluster, row));
                }
                let cursor = self.changes.cursor();
                let is_current = window.is_current;
                empty.insert((batch, EventPage { events: Vec::new(), cursor, is_current, until: window.until }))
            }
        };
        let lookups = batch.lookups();
        let known = self
            .books
            .look_up_all(&lookups, until.left())
            .await
            .map_err(|error| self.books.stream_error(&lookups, &error))?;
        let page = self.held.take().map(|(batch, page)| EventPage { events: batch.finish(&known), ..page });
        self.cursor = self.changes.cursor();
        Ok(page)
    }
}

impl Books {
    /// The filter for the changes or events of a ledger, or of one of its accounts, which need not exist yet.
    ///
    /// # Errors
    /// As [`Books::ledger`].
    pub async fn change_filter(
        &self,
        ledger: &LedgerRef,
        account: Option<&AccountRef>,
        deadline: Option<Duration>,
    ) -> Result<ChangeFilter, Error> {
        let number = self.ledger(ledger, deadline).await?.number;
        Ok(ChangeFilter {
            ledger: Some(number),
            account: account.map(|account| account.id(number)),
            ..ChangeFilter::LEDGER
        })
    }

    /// The events after a cursor of the change stream, of the transactions that the filter selects. Its `keys` are
    /// ignored. It also selects a named transaction by the transfers in its receipt, even if they were rejected, or
    /// their amounts are zero.
    ///
    /// # Errors
    /// As [`Client::changes`](crate::Client::changes).
    pub async fn events(
        &self,
        from: ChangeCursor,
        filter: ChangeFilter,
        deadline: Option<Duration>,
    ) -> Result<Events, ChangesError> {
        let until = self.until(deadline);
        let filter = ChangeFilter { keys: None, ..filter };
        let changes = self.client.changes(EventBatch::start(from), EventBatch::source(&filter), until.left()).await?;
        let grant = self.client.grant(until.left().map_or(GRANT_TIMEOUT, |left| left.min(GRANT_TIMEOUT))).await;
        let all_groups =
            || self.client.map().map.owners.iter().copied().collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>();
        let grant = grant.map_err(|_| ChangesError::Waiting(all_groups()))?;
        let cursor = changes.cursor();
        let changes = changes.window_bytes(WINDOW_BYTES).with_all_commits();
        Ok(Events { books: self.clone(), grant, filter, kinds: Vec::new(), changes, cursor, held: None })
    }

    /// Looks up what an [`EventBatch`] needs, for callers that read the stream themselves. If `needs` is empty, it
    /// makes no request.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a group does not respond; [`Code::Denied`] if the user has lost a right since it read the
    /// rows.
    pub async fn look_up_all(
        &self,
        needs: &EventLookups,
        deadline: Option<Duration>,
    ) -> Result<EventLookupResults, Error> {
        let until = self.until(deadline);
        let mut ledgers = Ledgers::default();
        for chunk in needs.ledgers.chunks(READS_AT_ONCE) {
            let wanted: Vec<LedgerRef> = chunk.iter().copied().map(LedgerRef::Number).collect();
            let lookups: Vec<_> = wanted.iter().map(|ledger| self.resolve(ledger, until)).collect();
            for found in join_all(lookups).await {
                ledgers.0.push(found?);
            }
        }
        let (names, titles) =
            tokio::try_join!(self.names(&needs.names, until.left()), self.titles(&needs.records, until.left()))?;
        Ok(EventLookupResults { ledgers, names: needs.names.iter().copied().zip(names).collect(), titles })
    }

    /// A failed lookup as an error of the stream, with the groups that it may have waited for.
    fn stream_error(&self, needs: &EventLookups, error: &Error) -> ChangesError {
        if error.code() == Some(Code::Denied) {
            return ChangesError::Denied;
        }
        let ledgers = needs.ledgers.iter().filter(|number| self.cached(&LedgerRef::Number(**number)).is_none());
        let accounts = ledgers.map(|number| AccountId::of_ledger(*number)).chain(needs.names.iter().copied());
        let accounts = accounts.chain(needs.records.iter().map(|txn| txn.first));
        let groups: BTreeSet<_> = accounts.filter_map(|account| self.client.group_of(account)).collect();
        ChangesError::Waiting(groups.into_iter().collect())
    }

    /// The present amounts of the named accounts in these events that match a pattern, each once, by ledger and name.
    /// They include the events, and perhaps later ones, and are no snapshot. An account that does not exist is left
    /// out.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a group does not respond.
    pub async fn balances(
        &self,
        events: &[Event],
        pattern: &Pattern,
        deadline: Option<Duration>,
    ) -> Result<Vec<Account>, Error> {
        let until = self.until(deadline);
        let mut wanted = BTreeMap::new();
        let mut found = Vec::new();
        for (ledger, account) in events.iter().flat_map(Event::accounts) {
            if let AccountRef::Name(name) = account
                && pattern.matches(name.as_str())
            {
                wanted.insert((ledger.number, name.as_str()), (ledger, account));
            }
        }
        let wanted: Vec<_> = wanted.into_values().collect();
        for chunk in wanted.chunks(READS_AT_ONCE) {
            let ids: Vec<AccountId> = chunk.iter().map(|(ledger, account)| account.id(ledger.number)).collect();
            let accounts = self.read_accounts(&ids, until).await?;
            found.extend(chunk.iter().zip(accounts).filter_map(|((ledger, name), raw)| in_ledger(ledger, name, raw)));
        }
        Ok(found)
    }
}
