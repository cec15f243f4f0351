//! Writes the change stream of a running cluster to a backup.
//!
//! The chain of objects is the writer's only durable state. It may be killed at any moment, and any writer continues
//! after the last object. The next object has only one possible name, and is never overwritten, so concurrent writers
//! cannot fork the chain.

use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use drachma_client::{ChangeCursor, ChangeFilter, Changes, ChangesError, Client, CursorError, Status};
use drachma_ledger::backup::chain::{
    BackupHeader, BackupLink, BackupPart, BackupTip, KeyState, PackedParts, SavedUsers, UsersLocation, hash_of,
};
use drachma_protocol::ids::{ClusterId, ShardId};
use drachma_protocol::message::changes::{KeysRequest, StreamOrigin};
use drachma_protocol::message::cut::StateCheck;
use drachma_protocol::model::Change;
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::time::{Date, Timestamp};
use tokio::sync::watch;

use crate::log_marks::LogMarks;
use crate::missing_objects::MissingObjectScan;
use crate::read::{ChainPosition, StoredLink};
use crate::store::{BackupStore, IfMissing, RETRY_PAUSE, random};
use crate::{Backup, BackupAge, Error, KnownUsers};

/// The size of a window's rows in memory, in bytes.
pub(crate) const WINDOW_BYTES: usize = 16 << 20;
/// The size at which an object is stored, in bytes.
const OBJECT_BYTES: usize = 8 << 20;
/// How long changes wait for their object.
const OBJECT_PERIOD: Duration = Duration::from_secs(10);
/// The time between the checks of a continuous backup. On an idle cluster, only they show that the writer is alive.
const CHECK_PERIOD: Duration = Duration::from_secs(3600);
/// The timeout of a check, which reads all accounts and keys.
const CHECK_TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));
/// The timeout of other requests. They are repeated after it.
pub(crate) const TIMEOUT: Option<Duration> = Some(Duration::from_secs(3));
/// How often the leaders are asked for their current cut.
const CUT_POLL_PERIOD: Duration = Duration::from_secs(1);
/// The time between two small windows. A scan uses it; otherwise it spares the cluster many small requests.
const IDLE_PAUSE: Duration = Duration::from_millis(200);
/// How long a writer that is stopped may take. Docker kills it after 10 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);
/// The part of that time in which it reads the last changes.
const LAST_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// A run checks this many earlier objects, or this many bytes of them.
const SAMPLE_OBJECTS: usize = 32;
const SAMPLE_BYTES: usize = 32 << 20;
/// A run gives up the keys after this number of scans.
const MAX_KEY_SCANS: u32 = 10;
/// A request that succeeds only if the user may read everything. For any other user, the stream's origin would silently
/// lack the opening accounts.
const PROBE: KeysRequest = KeysRequest { shard: ShardId(0), from: None, watermark: Timestamp(0) };

impl Backup {
    /// Creates the backup of a cluster. Only a person can know that an empty location is meant to be new, and is not an
    /// unmounted volume or an emptied bucket, so [`Backup::resume`] never falls back to this.
    ///
    /// # Errors
    /// If the user may not read everything; if the location has a backup; if the store fails, or overwrites objects.
    pub async fn create(client: &Client, url: &str, key: Option<&Path>) -> Result<Backup, Error> {
        client.shard_keys(PROBE, None).await?;
        let origin = client.origin(None).await?;
        Backup::create_in(BackupStore::open(url, key, IfMissing::Create)?, client.cluster(), origin).await
    }

    /// Opens the existing backup of a cluster for writing.
    ///
    /// # Errors
    /// If the user may not read everything; if the location has another cluster's backup, or one with a missing or
    /// damaged object; if the store overwrites objects; those of [`Backup::open`].
    pub async fn resume(client: &Client, url: &str, key: Option<&Path>) -> Result<Backup, Error> {
        let backup = Backup::resume_in(BackupStore::open(url, key, IfMissing::Fail)?, client.cluster()).await?;
        let Err(error) = client.shard_keys(PROBE, None).await else { return Ok(backup) };
        // One group that does not respond must not keep the others from hearing of their losses.
        let is_lost = LogMarks::new(&backup.last).compare(client).await;
        Err(if is_lost { Error::Diverged(backup.store.url) } else { error.into() })
    }

    pub(crate) async fn create_in(
        store: BackupStore,
        cluster: ClusterId,
        origin: StreamOrigin,
    ) -> Result<Backup, Error> {
        if store.last_number().await? > 0 || store.exists(0).await? {
            return Err(Error::Exists(store.url));
        }
        let header = store.seal(&BackupHeader { id: u128::from_le_bytes(random()?), cluster, origin })?;
        // After a lost response, the object that is in the way may be this call's own.
        if !store.create(0, &header).await? && store.get(0).await? != Some(header) {
            return Err(Error::Exists(store.url));
        }
        Backup::resume_in(store, cluster).await
    }

    pub(crate) async fn resume_in(store: BackupStore, cluster: ClusterId) -> Result<Backup, Error> {
        let last = store.last_number().await?;
        let bytes = match store.get(0).await? {
            Some(bytes) => bytes,
            None if last == 0 => return Err(Error::NoBackup(store.url)),
            None => return Err(Error::Missing(store.object_url(0))),
        };
        let mut backup = Backup::from_header(store, &bytes)?;
        let url = backup.store.url.clone();
        if backup.cluster() != cluster {
            return Err(Error::OtherCluster { url, found: backup.cluster(), expected: cluster });
        }
        // Test that the store refuses to overwrite an object. The bytes are the same, so a store that fails the test
        // loses nothing.
        if backup.store.create(0, &bytes).await? {
            let why = "so two writers could destroy a backup; use a store that supports `If-None-Match: *`";
            return Err(Error::Usage(format!("{url} ignores conditional writes, {why}")));
        }
        if last > 0 {
            MissingObjectScan::new(&backup).scan_sample(last).await?;
            backup.check_sample(last).await?;
            backup.last = backup.position_after(last).await?;
        }
        Ok(backup)
    }

    /// Checks some objects, from a random one on. Reading all would make each run as long as a verification.
    async fn check_sample(&self, last: u64) -> Result<(), Error> {
        let start = 1 + u64::from_le_bytes(random()?) % last;
        let mut bytes = 0;
        for number in (start..=last).chain(1..start).take(SAMPLE_OBJECTS) {
            bytes += self.require_link(number).await?.size;
            if bytes >= SAMPLE_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Appends all that the cluster has acknowledged so far, and a check. With `follows`, it then continues
    /// indefinitely, and reports missing objects in its activity. It waits while a group is down. It also stores the
    /// `users`, and each change of them.
    ///
    /// When `stop` resolves, it stores what it has read, and returns `false` within 8 s.
    ///
    /// # Errors
    /// If the store stays unreachable, or the cluster's stream does not continue the backup; without `follows`, if an
    /// object has vanished. All stored objects remain valid.
    pub async fn extend(
        &mut self,
        client: &Client,
        users: &watch::Receiver<KnownUsers>,
        follows: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<bool, Error> {
        let scan = MissingObjectScan::new(self);
        let mut stop = pin!(stop);
        self.report_progress(0, 0, None);
        if follows {
            self.store.retry_timeout = Duration::MAX;
            // `resume` has just looked for missing objects.
            self.store.activity.send_modify(|activity| activity.intact_at = Some(SystemTime::now()));
            return tokio::select! {
                Err(error) = scan.run() => Err(error),
                ended = self.write(client, users, follows, stop) => ended,
            };
        }
        if !self.write(client, users, follows, &mut stop).await? {
            return Ok(false);
        }
        tokio::select! {
            found = scan.scan_sample(self.last.number) => found.map(|()| true),
            () = stop => Ok(false),
        }
    }

    /// Writes, and meanwhile compares the groups' logs with the marks.
    async fn write(
        &mut self,
        client: &Client,
        users: &watch::Receiver<KnownUsers>,
        follows: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<bool, Error> {
        let marks = LogMarks::new(&self.last);
        self.next_marks = marks.clone();
        let diverged = Error::Diverged(self.store.url.clone());
        if marks.compare(client).await {
            return Err(diverged);
        }
        let ended = tokio::select! {
            ended = self.write_changes(client, users, follows, stop) => ended,
            () = marks.watch(client) => return Err(diverged),
        };
        if ended.is_err() {
            // The stream may have noticed a loss first, and the group must still hear of it.
            marks.compare(client).await;
        }
        ended
    }

    async fn write_changes(
        &mut self,
        client: &Client,
        users: &watch::Receiver<KnownUsers>,
        follows: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<bool, Error> {
        let mut stop = pin!(stop);
        let mut is_overtaken = false;
        loop {
            let begin = async {
                if is_overtaken {
                    self.skip_to_end().await?;
                }
                WriterRun::begin(self, client, users, follows).await
            };
            let mut run = tokio::select! {
                run = begin => run?,
                () = &mut stop => return Ok(false),
            };
            match tokio::select! { ending = run.run() => Some(ending?), () = &mut stop => None } {
                Some(WriterOutcome::Done) => return Ok(true),
                Some(WriterOutcome::Overtaken) => is_overtaken = true,
                None => {
                    let place = run.backup.store.url.clone();
                    let cause = "timed out while storing the last changes; the next run reads them again".to_owned();
                    let stopped = tokio::time::timeout(STOP_TIMEOUT, run.stop()).await;
                    return stopped.unwrap_or(Err(Error::Store { place, cause })).map(|()| false);
                }
            }
        }
    }

    /// Moves the end past the objects of other writers.
    async fn skip_to_end(&mut self) -> Result<(), Error> {
        while let Some(StoredLink { link, hash, .. }) = self.read_link(self.last.number + 1).await? {
            self.last = ChainPosition::after(&link, hash);
        }
        self.report_progress(0, 0, None);
        Ok(())
    }

    /// Stores the next object, and returns its size; `None` if another writer was first.
    pub(crate) async fn append(&mut self, parts: Vec<Bytes>, tip: &BackupTip) -> Result<Option<usize>, Error> {
        self.append_link(parts, tip, None, None, None).await
    }

    /// Stores an object that has only these users. False if another writer was first.
    pub(crate) async fn append_users(&mut self, users: &KnownUsers) -> Result<bool, Error> {
        let tip = self.last.tip.clone();
        Ok(self.append_link(Vec::new(), &tip, users.to_saved(), users.confirmed, None).await?.is_some())
    }

    /// `users` are given if they have changed. `confirmed` is about the newest users, in whichever object they are.
    /// `current_at` is given if the parts have caught up with the cluster.
    async fn append_link(
        &mut self,
        parts: Vec<Bytes>,
        tip: &BackupTip,
        users: Option<SavedUsers>,
        confirmed: Option<Date>,
        current_at: Option<Date>,
    ) -> Result<Option<usize>, Error> {
        let number = self.last.number + 1;
        let previous = self.last.hash.clone();
        let users_at = match users {
            Some(_) => Some(UsersLocation { object: number, confirmed }),
            None => self.last.users_at.map(|last| UsersLocation { confirmed: last.confirmed.max(confirmed), ..last }),
        };
        let link = BackupLink {
            backup: self.header.id,
            number,
            previous,
            tip: tip.clone(),
            parts,
            users_at,
            users,
            marks: self.next_marks.marks(),
            proofs: self.next_marks.proofs(),
            current_at: current_at.or(self.last.current_at),
        };
        let bytes = self.store.seal(&link)?;
        if !self.store.create_after(&link.previous, number, &bytes).await? {
            return Ok(None);
        }
        self.last = ChainPosition::after(&link, hash_of(&bytes));
        Ok(Some(bytes.len()))
    }

    /// Reports stored changes. The end of an idle cluster's backup does not move, so `current_at` may be later.
    pub(crate) fn report_progress(&self, changes: u64, bytes: usize, current_at: Option<SystemTime>) {
        let stored = match self.age() {
            BackupAge::Known { end, .. } => Some(UNIX_EPOCH + Duration::from_micros(end.0)),
            BackupAge::Future(_) | BackupAge::Empty => None,
        };
        self.store.activity.send_modify(|activity| {
            activity.changes += changes;
            activity.bytes += bytes as u64;
            // A time in the future says nothing, and would make a writer that is far behind look current.
            let times = [activity.current_at, stored, current_at].into_iter().flatten();
            activity.current_at = times.filter(|time| *time <= SystemTime::now()).max();
            activity.last = self.last.number;
        });
    }
}

fn date_of(time: SystemTime) -> Date {
    Date(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}

#[derive(Eq, PartialEq)]
enum WriterOutcome {
    Done,
    /// Another writer has stored the next object.
    Overtaken,
}

/// The next object, while its parts are collected in memory.
#[derive(Default)]
struct Draft {
    parts: PackedParts,
    /// The same parts while they are being stored, which a stop may interrupt.
    finished: Vec<Bytes>,
    changes: u64,
    /// With these parts, the backup has all that was acknowledged before this time.
    current_at: Option<SystemTime>,
}

/// The work of a writer until another one overtakes it.
struct WriterRun<'a> {
    backup: &'a mut Backup,
    client: &'a Client,
    users: &'a watch::Receiver<KnownUsers>,
    /// The users that the backup has.
    stored_users: KnownUsers,
    changes: Changes,
    follows: bool,
    /// The state after the draft.
    tip: BackupTip,
    draft: Draft,
    /// The cluster's cut when the run began.
    goal: Timestamp,
    /// The timestamp of the run's first row, from which progress is measured.
    first: Option<Timestamp>,
    /// The cluster's cut at a recent time. Only leaders can tell the backup's age: a follower may be cut off.
    recent_cut: Timestamp,
    /// When the leaders were asked for that cut.
    recent_cut_at: SystemTime,
    /// The number of timeouts since the last window.
    timeouts: u32,
    /// The number of scans of all keys that this run has begun.
    scans: u32,
}

impl<'a> WriterRun<'a> {
    async fn begin(
        backup: &'a mut Backup,
        client: &'a Client,
        users: &'a watch::Receiver<KnownUsers>,
        follows: bool,
    ) -> Result<WriterRun<'a>, Error> {
        let tip = backup.last.tip.clone();
        let began = SystemTime::now();
        let goal = loop {
            if let Some(cut) = backup.leaders_result(client.cut(None, TIMEOUT).await).await? {
                break cut;
            }
        };
        // The cluster is behind its own backup, so it has lost transactions.
        if goal <= tip.newest && tip.newest > Timestamp(0) {
            return Err(Error::Diverged(backup.store.url.clone()));
        }
        let changes = backup.stream(client, tip.end, backup.compare_end(client).await?).await?;
        let draft = Draft::default();
        let stored_users = backup.users().await?;
        Ok(WriterRun {
            backup,
            client,
            users,
            stored_users,
            changes,
            follows,
            tip,
            draft,
            goal,
            first: None,
            recent_cut: goal,
            recent_cut_at: began,
            timeouts: 0,
            scans: 0,
        })
    }

    /// Reads the stream and stores objects. After reaching the goal, it scans any missing keys and then takes a check,
    /// which ends the run unless it follows the cluster.
    async fn run(&mut self) -> Result<WriterOutcome, Error> {
        let mut check = None::<StateCheck>;
        let mut checked_at = None::<SystemTime>;
        let mut stored_at = Instant::now();
        loop {
            // Read on, but not past the cut of a pending check, which belongs exactly there in the chain.
            let is_quiet = match &check {
                Some(check) if check.cut <= self.tip.end => false,
                _ => self.read().await?,
            };
            let reached = check.take_if(|check| check.cut <= self.tip.end);
            let is_checked = reached.is_some();
            if let Some(check) = reached {
                self.add(BackupPart::Check(check))?;
                self.changes.stop_at(None);
            }

            if is_checked || self.draft.parts.bytes >= OBJECT_BYTES || stored_at.elapsed() >= OBJECT_PERIOD {
                stored_at = Instant::now();
                if !self.store().await? {
                    return Ok(WriterOutcome::Overtaken);
                }
            }

            if is_checked && self.follows {
                checked_at = Some(SystemTime::now());
            } else if is_checked && self.tip.has_keys_at(self.tip.end) {
                return Ok(WriterOutcome::Done);
            } else if is_checked && self.scans >= MAX_KEY_SCANS {
                return Err(Error::KeysTooFast);
            }
            if check.is_some() || self.tip.end < self.goal {
                continue;
            }

            // The writer has caught up, so there is time for a check or for a scan of the keys.
            let has_keys = matches!(self.tip.keys, KeyState::Valid(_));
            // The backup's age is measured by the wall clock, so a step of that clock makes a check due, too.
            let is_recent = checked_at.is_some_and(|at| at.elapsed().is_ok_and(|age| age < CHECK_PERIOD));
            if (has_keys || self.scans >= MAX_KEY_SCANS) && !is_recent {
                check = self.check().await?;
            } else if is_quiet && has_keys {
                tokio::time::sleep(IDLE_PAUSE).await;
            } else if is_quiet {
                self.scan_keys().await?;
            }
        }
    }

    /// Stores the draft after [`WriterRun::run`] was interrupted, and then what the cluster has acknowledged since, if
    /// that is quick.
    async fn stop(&mut self) -> Result<(), Error> {
        let mut is_stored = self.store().await?;
        if is_stored {
            tokio::time::timeout(LAST_READ_TIMEOUT, self.catch_up()).await.unwrap_or(Ok(()))?;
            is_stored = self.store().await?;
        }
        if is_stored { Ok(()) } else { self.backup.skip_to_end().await }
    }

    async fn catch_up(&mut self) -> Result<(), Error> {
        let Ok(cut) = self.client.cut(None, TIMEOUT).await else { return Ok(()) };
        // The interruption may have dropped a window that the old stream has passed.
        let newest = Some(self.tip.newest).filter(|newest| *newest > Timestamp(0));
        self.changes = self.backup.stream(self.client, self.tip.end, newest).await?;
        while self.tip.end < cut && self.draft.parts.bytes < OBJECT_BYTES {
            self.read().await?;
        }
        Ok(())
    }

    /// Adds the next window. Returns whether the stream is quiet enough for a pause.
    async fn read(&mut self) -> Result<bool, Error> {
        let Some(window) = self.backup.next_window(&mut self.changes, &mut self.timeouts).await?.flatten() else {
            return Ok(false);
        };
        // A small window means that the writer keeps up, even if a busy cluster is always slightly ahead.
        let is_small = window.rows.iter().map(Change::bytes).sum::<usize>() < WINDOW_BYTES / 4;
        let is_quiet = window.is_current || is_small;
        self.first = self.first.or(window.rows.first().map(|row| row.at.timestamp));
        self.draft.changes += window.rows.len() as u64;
        self.add(window.into())?;
        // Having reached that cut, the draft has all that was acknowledged before the leaders were asked for it.
        if self.tip.end >= self.recent_cut {
            self.draft.current_at = Some(self.recent_cut_at);
            let now = SystemTime::now();
            if !now.duration_since(self.recent_cut_at).is_ok_and(|age| age < CUT_POLL_PERIOD)
                && let Some(cut) = self.backup.leaders_result(self.client.cut(None, TIMEOUT).await).await?
            {
                self.recent_cut = cut;
                self.recent_cut_at = now;
            }
        }
        if self.draft.parts.is_empty() {
            self.backup.report_progress(0, 0, self.draft.current_at);
        }
        let since_first = |timestamp: Timestamp| self.first.map_or(0, |first| timestamp.0.saturating_sub(first.0));
        let done = (since_first(self.tip.end) as f64 / since_first(self.goal).max(1) as f64).min(1.0);
        self.backup.store.activity.send_modify(|activity| {
            activity.position = self.tip.end;
            activity.done = done;
        });
        Ok(is_quiet)
    }

    /// Adds pages of keys for the length of one pause. The stream must be read in between, or the cluster drops more
    /// changes of keys, which leaves another gap.
    async fn scan_keys(&mut self) -> Result<(), Error> {
        let began = Instant::now();
        while let Some(request) = self.tip.next_scan()
            && began.elapsed() < IDLE_PAUSE
            && self.draft.parts.bytes < OBJECT_BYTES
            && let Some(page) = self.backup.stream_result(self.client.shard_keys(request, TIMEOUT).await)?
        {
            // Only the first page of a scan finds the keys missing.
            self.scans += u32::from(matches!(self.tip.keys, KeyState::Missing(_)));
            self.add(BackupPart::Keys(page))?;
        }
        Ok(())
    }

    /// Takes a check, and lets the stream stop at its cut.
    async fn check(&mut self) -> Result<Option<StateCheck>, Error> {
        // Moves the dates of quiet groups, so that reports as of now can use the backup. Nothing else depends on it.
        let _ = self.client.cut(Some(date_of(SystemTime::now())), TIMEOUT).await;
        self.read().await?;
        let check = self.backup.leaders_result(self.client.check(CHECK_TIMEOUT).await).await?;
        self.changes.stop_at(check.as_ref().map(|check| check.cut));
        Ok(check)
    }

    fn add(&mut self, part: BackupPart) -> Result<(), Error> {
        let added = self.draft.parts.add(part, &mut self.tip, self.backup.origin().layout.shards());
        added.map_err(|corruption| self.backup.store.corrupt(self.backup.last.number + 1, corruption))
    }

    /// Stores the draft if it has anything, and the users if they have changed. False if another writer was first.
    async fn store(&mut self) -> Result<bool, Error> {
        if !self.draft.parts.is_empty() {
            let finished = std::mem::take(&mut self.draft.parts).finish();
            self.draft.finished =
                finished.map_err(|corruption| self.backup.store.corrupt(self.backup.last.number + 1, corruption))?;
        }
        let mut users = self.stored_users.clone();
        users.merge(self.users.borrow().clone());
        let changed = if users.differ_from(&self.stored_users) { users.to_saved() } else { None };
        if self.draft.finished.is_empty() && changed.is_none() {
            return Ok(true);
        }
        // Without parts the object ends where the last one did: windows without rows stay in the draft.
        let tip = if self.draft.finished.is_empty() { self.backup.last.tip.clone() } else { self.tip.clone() };
        let current_at = self.draft.current_at.filter(|_| !self.draft.finished.is_empty()).map(date_of);
        let parts = self.draft.finished.clone();
        let appended = self.backup.append_link(parts, &tip, changed, users.confirmed, current_at).await?;
        let Some(size) = appended else { return Ok(false) };
        self.stored_users = users;
        if self.draft.finished.is_empty() {
            self.backup.report_progress(0, size, None);
            return Ok(true);
        }
        let Draft { changes, current_at, .. } = std::mem::take(&mut self.draft);
        self.backup.report_progress(changes, size, current_at);
        Ok(true)
    }
}

impl Backup {
    /// Opens the cluster's whole stream at a timestamp, after the transaction at `newest`. Waits while a group is down.
    async fn stream(&self, client: &Client, from: Timestamp, newest: Option<Timestamp>) -> Result<Changes, Error> {
        loop {
            let request = client.changes(ChangeCursor::before(client.cluster(), from), ChangeFilter::ALL, TIMEOUT);
            if let Some(changes) = self.stream_result(request.await)? {
                return Ok(changes
                    .window_bytes(WINDOW_BYTES)
                    .read_ahead()
                    .across_gaps()
                    .with_all_rights()
                    .after(newest));
            }
        }
    }

    /// The stream's next window, or its end; `None` if the request must be repeated. `timeouts` counts those
    /// repetitions: each drops the unfinished window, so a slow one needs more time at each attempt.
    pub(crate) async fn next_window(
        &self,
        changes: &mut Changes,
        timeouts: &mut u32,
    ) -> Result<Option<Option<ChangeWindow>>, Error> {
        let timeout = TIMEOUT.map(|base| base * (1 << (*timeouts).min(8)));
        let answer = self.stream_result(changes.next(timeout).await)?;
        *timeouts = if answer.is_some() { 0 } else { timeouts.saturating_add(1) };
        Ok(answer)
    }

    /// The answer of the stream; `None` if the request must be repeated.
    pub(crate) fn stream_result<T>(&self, answer: Result<T, ChangesError>) -> Result<Option<T>, Error> {
        self.store.set_waiting(answer.as_ref().err().map(ToString::to_string));
        match answer {
            Err(ChangesError::Waiting(_)) => Ok(None),
            Err(ChangesError::Cursor(CursorError::Lost)) => Err(Error::Diverged(self.store.url.clone())),
            answer => Ok(Some(answer?)),
        }
    }

    /// The answer of the leaders; `None`, after a pause, if the request must be repeated.
    async fn leaders_result<T>(&self, answer: Result<T, Status>) -> Result<Option<T>, Error> {
        match answer {
            Ok(answer) => Ok(Some(answer)),
            Err(Status::Denied) => Err(ChangesError::Denied.into()),
            Err(_) => {
                self.store.set_waiting(Some("waiting for a leader in every group; see `drachma status`".to_owned()));
                tokio::time::sleep(RETRY_PAUSE).await;
                Ok(None)
            }
        }
    }
}
