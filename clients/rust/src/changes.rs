//! Reads the change stream. It verifies that the cluster has the transaction before the reader's cursor, and asks the
//! leaders to confirm that the reader has caught up.
//!
//! A *window* contains the changes of all groups in a range of timestamps. To *prove* a cursor is to find the
//! transaction before it in the stream, which detects a cluster that has lost changes since it delivered them.

mod fetch;
mod prefetch;

use std::time::{Duration, SystemTime};

use drachma_payments::{Lister, Listing};
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, KeysRequest, ShardKeys, StreamOrigin};
use drachma_protocol::model::{Change, ChangeFilter};
use drachma_protocol::stream::{ChangeCursor, ChangeWindow, CursorError, OpeningWindows, StreamError, StreamReader};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::Nothing;
use tokio::time::Instant;

use crate::backoff::random;
use crate::race::within;
use crate::{Client, Inner};
pub(crate) use fetch::CachedCut;
use fetch::{Fetcher, ReaderState, ask_until_deadline, data_groups};
use prefetch::Prefetcher;

/// The memory that a window takes at most, unless the consumer chooses.
const WINDOW_BYTES: usize = 16 << 20;
/// How long the leaders' confirmation that a reader has caught up stays valid.
const CONFIRMED_FOR: Duration = Duration::from_secs(1);
/// How long a new window waits for that confirmation, beyond the allowance for a leader. Without it, the window is
/// not marked as current.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// A cursor that is further ahead of this machine's clock must be confirmed by the cluster.
const CLOCK_ERROR: Duration = Duration::from_secs(3600);

/// Why there is no next window.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ChangesError {
    /// The cursor is not one of this cluster, or the cluster has lost changes before it.
    #[error(transparent)]
    Cursor(#[from] CursorError),
    /// Changes of keys up to this timestamp are no longer kept. Changes of the ledger always are.
    #[error(
        "keys_trimmed: the cluster no longer has all changes of keys after this cursor; continue without keys, list them again, or \
         read a backup. [limits] key_change_bytes and key_change_seconds decide how many it keeps"
    )]
    KeysTrimmed(Timestamp),
    /// The user may not read this.
    #[error("the user may not read these changes")]
    Denied,
    /// The deadline has passed while the stream waited for these groups, or for a move. Nothing is lost: call again.
    #[error("the change stream is waiting for {}", names(.0))]
    Waiting(Vec<GroupId>),
    /// A transfer or a hold has only one side. All transactions before it have been delivered, and a node has been
    /// notified.
    #[error(
        "unreadable_change: one side of a transfer is missing from the history; run `drachma cluster audit`. To skip its transaction, \
         continue from {after}. The transaction is {}, and the side that exists is {:?}", row.txn, row.what
    )]
    Unreadable {
        /// The side that exists.
        row: Box<Change>,
        /// The position after its transaction.
        after: ChangeCursor,
    },
    /// The stream cannot continue.
    #[error(transparent)]
    Stream(#[from] StreamError),
}

fn names(groups: &[GroupId]) -> String {
    let names: Vec<_> = groups.iter().map(GroupId::to_string).collect();
    if names.is_empty() { "a move to end".to_owned() } else { names.join(", ") }
}

/// All changes of a cluster after a cursor, in one order and in whole transactions. The cluster keeps nothing for it.
///
/// ```no_run
/// # use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, Client};
/// # async fn follow(client: Client) -> Result<(), ChangesError> {
/// let start = ChangeCursor::start(client.cluster());
/// let mut changes = client.changes(start, ChangeFilter::LEDGER, None).await?.read_ahead();
/// while let Some(window) = changes.next(None).await? {
///     for rows in window.transactions() {
///         println!("{rows:?}");
///     }
///     println!("continue with {}", changes.cursor());
/// }
/// # Ok(()) }
/// ```
pub struct Changes {
    fetcher: Fetcher,
    reading: ReaderState,
    cursor: ChangeCursor,
    /// The first position that the consumer wants.
    from: ChangeCursor,
    is_proved: bool,
    /// When the reader began, or last lost a connection. Earlier confirmations by the leaders are ignored.
    started_at: Instant,
    filter: ChangeFilter,
    opening: OpeningWindows,
    /// A window that has been read, but not yet checked.
    held: Option<ChangeWindow>,
    reads_ahead: bool,
    prefetcher: Prefetcher,
    allows_gaps: bool,
    /// The gap at which it has stopped.
    trimmed: Option<Timestamp>,
}

impl Client {
    /// The state before the first change: the layout and the opening accounts.
    ///
    /// # Errors
    /// `Denied`, or `Waiting` if no group responds in time.
    pub async fn origin(&self, deadline: Option<Duration>) -> Result<StreamOrigin, ChangesError> {
        let group = |inner: &Inner| {
            let groups = data_groups(inner);
            groups.get(random() as usize % groups.len().max(1)).copied().unwrap_or(GroupId::NONE)
        };
        match ask_until_deadline(&self.inner, group, &ChangesCall::Origin(Nothing {}), self.until(deadline)).await? {
            ChangesAnswer::Origin(origin) if origin.is_valid() => Ok(origin),
            _ => Err(StreamError::Protocol.into()),
        }
    }

    /// The changes after a cursor that the user may read, and that the filter selects. From [`ChangeCursor::start`],
    /// the opening accounts come first.
    ///
    /// # Errors
    /// As [`Client::origin`], and if the cursor belongs to another cluster.
    pub async fn changes(
        &self,
        from: ChangeCursor,
        filter: ChangeFilter,
        deadline: Option<Duration>,
    ) -> Result<Changes, ChangesError> {
        let origin = self.origin(deadline).await?;
        let cursor = from.in_stream(self.cluster(), &origin)?;
        let mut reader = StreamReader::new(&origin.layout, cursor.timestamp, filter.clone(), WINDOW_BYTES);
        reader.skip(&cursor);
        Ok(Changes {
            reading: ReaderState::new(reader, Some(self.inner.router.disconnections())),
            opening: OpeningWindows::new(&origin, &cursor),
            fetcher: Fetcher::new(self),
            cursor,
            from: cursor,
            is_proved: !cursor.needs_proof(),
            started_at: Instant::now(),
            filter,
            held: None,
            reads_ahead: false,
            prefetcher: Prefetcher::default(),
            allows_gaps: false,
            trimmed: None,
        })
    }

    /// The cursor after all changes below a [cut](Client::cut). Unlike [`ChangeCursor::before`], it proves the last of
    /// them. Expiries and unrecorded writes of keys may follow it, unless it is [advanced](ChangeCursor::advanced_to) to
    /// the cut.
    ///
    /// # Errors
    /// As [`Client::origin`].
    pub async fn cursor_at(&self, cut: Timestamp, deadline: Option<Duration>) -> Result<ChangeCursor, ChangesError> {
        let mut fetcher = Fetcher::new(self);
        let newest = within(self.until(deadline), fetcher.newest_before(cut)).await;
        Ok(match newest.unwrap_or_else(|| Err(fetcher.waiting_error()))? {
            Timestamp(0) => ChangeCursor::before(self.cluster(), cut),
            newest => ChangeCursor::through(self.cluster(), newest),
        })
    }

    /// Checks that the cluster has the transaction before a cursor. A stream does that by itself.
    ///
    /// # Errors
    /// [`CursorError::Lost`] if it has not; those of [`Client::origin`].
    pub async fn prove(&self, cursor: ChangeCursor, deadline: Option<Duration>) -> Result<(), ChangesError> {
        let mut fetcher = Fetcher::new(self);
        within(self.until(deadline), fetcher.prove(cursor)).await.unwrap_or_else(|| Err(fetcher.waiting_error()))
    }

    /// Checks that a cursor from outside is not in the future. If it claims no transaction, a stream would accept it,
    /// and silently skip all changes until its time. It makes no request unless the cursor is more than an hour ahead
    /// of this machine's clock.
    ///
    /// # Errors
    /// [`CursorError::Malformed`] if it is in the future; those of [`Client::origin`].
    pub async fn require_past(&self, cursor: ChangeCursor, deadline: Option<Duration>) -> Result<(), ChangesError> {
        let clock = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        if cursor.txn.is_some() || Duration::from_nanos(cursor.timestamp.0) <= clock + CLOCK_ERROR {
            return Ok(());
        }
        let mut fetcher = Fetcher::new(self);
        let cut = within(self.until(deadline), fetcher.cut(Instant::now())).await;
        let cut = cut.unwrap_or_else(|| Err(fetcher.waiting_error()))?;
        if cursor.timestamp > cut { Err(CursorError::Malformed.into()) } else { Ok(()) }
    }

    /// A page of a shard's present keys, from any replica. It needs a reader of everything.
    ///
    /// # Errors
    /// `Denied`, or `Waiting` if no replica of the shard has reached the requested watermark in time.
    pub async fn shard_keys(
        &self,
        question: KeysRequest,
        deadline: Option<Duration>,
    ) -> Result<ShardKeys, ChangesError> {
        let shard = question.shard;
        let group =
            |inner: &Inner| inner.router.map().map.ownership(shard).map_or(GroupId::NONE, |ownership| ownership.owner);
        match ask_until_deadline(&self.inner, group, &ChangesCall::Keys(question), self.until(deadline)).await? {
            ChangesAnswer::Keys(page) => Ok(page),
            _ => Err(StreamError::Protocol.into()),
        }
    }
}

/// Reads a page of a list of transactions.
pub(crate) async fn list(
    client: &Client,
    lister: &mut Lister,
    until: Option<Instant>,
) -> Result<Listing, ChangesError> {
    let mut fetcher = Fetcher::new(client);
    within(until, fetcher.list(lister)).await.unwrap_or_else(|| Err(fetcher.waiting_error()))
}

impl Changes {
    /// Limits the memory that a window takes, unless all its rows have one timestamp. The default is 16 MiB.
    #[must_use]
    pub fn window_bytes(mut self, bytes: usize) -> Changes {
        self.reading.reader.set_window_bytes(bytes);
        self.opening.set_window_bytes(bytes);
        self
    }

    /// Fetches the next two windows in the background while the stream is far behind. It then catches up faster, and
    /// takes the memory of three windows.
    #[must_use]
    pub fn read_ahead(self) -> Changes {
        Changes { reads_ahead: true, ..self }
    }

    /// Fails with `Denied` as soon as the user may not make a backup, instead of leaving out rows or digests.
    #[must_use]
    pub fn with_all_rights(mut self) -> Changes {
        self.reading.reader.require_all_rights();
        self
    }

    /// Returns the outcomes of all commits that the user may read, also of those in which the filter selects no row.
    #[must_use]
    pub fn with_all_commits(mut self) -> Changes {
        self.reading.reader.keep_commits();
        self
    }

    /// Continues where changes of keys are missing, and reports that in [`ChangeWindow::trimmed`].
    #[must_use]
    pub fn across_gaps(self) -> Changes {
        Changes { allows_gaps: true, ..self }
    }

    /// Gives the timestamp of the last transaction before a cursor that proves nothing by itself. The stream fails if
    /// the cluster ever lacks it.
    #[must_use]
    pub fn after(self, newest: Option<Timestamp>) -> Changes {
        let Some(newest) = newest else { return self };
        Changes { cursor: ChangeCursor::through(self.cursor.cluster, newest), is_proved: false, ..self }
    }

    /// Ends the stream with the changes below a timestamp, such as that of [`Client::cut`]. It continues if the end is
    /// raised.
    pub fn stop_at(&mut self, end: Option<Timestamp>) {
        self.reading.stop_at(end);
    }

    /// The position after the last window: that of its last transaction, selected or not.
    pub fn cursor(&self) -> ChangeCursor {
        self.cursor
    }

    /// The next window, which may have no rows; `None` at the end. An idle cluster gives an empty one every 10 ms, but
    /// only while the leaders of all groups respond: a replica that is cut off looks idle, too. Nothing is lost if the
    /// future is dropped.
    ///
    /// # Errors
    /// After `Waiting`, call again. The others are final.
    pub async fn next(&mut self, deadline: Option<Duration>) -> Result<Option<ChangeWindow>, ChangesError> {
        if let Some(mut window) = self.opening.next() {
            self.cursor = self.cursor.past(&window, false);
            window.retain(&self.filter);
            return Ok(Some(window));
        }
        if let Some(trimmed) = self.trimmed {
            return Err(ChangesError::KeysTrimmed(trimmed));
        }
        let read = within(self.fetcher.client.until(deadline), self.read()).await;
        let Some(mut window) = read.unwrap_or_else(|| Err(self.fetcher.waiting_error()))? else { return Ok(None) };
        if !self.allows_gaps
            && let Some(trimmed) = window.trimmed
        {
            self.trimmed = Some(trimmed);
            return Err(ChangesError::KeysTrimmed(trimmed));
        }
        self.cursor = self.cursor.past(&window, self.filter.keys.is_some());
        window.rows.drain(..window.rows.partition_point(|row| self.from.has_passed(row)));
        Ok(Some(window))
    }

    /// Reads a window and checks it. Each step may be interrupted, and repeated.
    async fn read(&mut self) -> Result<Option<ChangeWindow>, ChangesError> {
        while self.held.is_none() {
            // The cluster may have restarted from older disks, and lost changes that were already delivered. So verify
            // the cursor again.
            if self.reading.restart_if_disconnected(&self.fetcher.client) {
                self.is_proved = false;
                self.started_at = Instant::now();
                self.prefetcher = Prefetcher::default();
            }
            let has_ended = self.reading.reader.has_ended();
            // A new reader's first window usually contains the proof, which saves a request.
            if !self.is_proved && (has_ended || !self.reading.is_new) {
                self.fetcher.prove(self.cursor).await?;
                self.is_proved = true;
            }
            if has_ended {
                return Ok(None);
            }
            self.held = match self.prefetcher.next(&mut self.reading, &mut self.fetcher).await {
                Some(window) => Some(window),
                None => self.fetcher.read(&mut self.reading).await?,
            };
            if self.reads_ahead && self.held.is_some() {
                self.prefetcher.begin(&self.reading.reader, &self.fetcher);
            }
        }
        let Some(window) = &mut self.held else { return Ok(None) };
        // The cursor's own change of a key may have been dropped. That is a gap, and no sign of a rollback.
        let is_own_gap =
            !self.allows_gaps && window.trimmed.is_some() && self.cursor.txn.is_some() && !self.cursor.is_through();
        if !self.is_proved && !is_own_gap && !self.cursor.is_proved_by(window) {
            self.fetcher.prove(self.cursor).await?;
        }
        self.is_proved = true;
        // A reader has missed nothing if it has passed the whole gap.
        if !self.allows_gaps && self.cursor.is_through() {
            window.trimmed.take_if(|trimmed| *trimmed <= self.cursor.timestamp);
        }

        // A partitioned replica also appears to have nothing newer, so only the leaders can confirm that the window is
        // current.
        window.is_current &= !self.reading.reader.has_ended();
        if window.is_current {
            let now = Instant::now();
            let oldest = now.checked_sub(CONFIRMED_FOR).map_or(self.started_at, |instant| instant.max(self.started_at));
            let is_idle = window.until == window.since;
            let until = now + CONFIRM_TIMEOUT + self.fetcher.client.inner.router.leader_allowance();
            let cut = within((!is_idle).then_some(until), self.fetcher.cut(oldest)).await.transpose()?;
            if let Some(cut) = cut {
                self.reading.reader.expect(cut);
            }
            window.is_current = cut.is_some_and(|cut| cut <= window.until);
        }
        Ok(self.held.take())
    }
}
