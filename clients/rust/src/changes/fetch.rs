//! Drives a [`StreamReader`] or a [`Lister`] over the network, and searches the change stream for single timestamps.
//!
//! A *window* contains the changes of all groups in a range of timestamps. A *cut* is a timestamp at which all groups
//! can be read consistently.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use drachma_payments::{ListStep, Lister, Listing};
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, RowsRequest};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::cut::{CutAnswer, CutRequest, cut_after};
use drachma_protocol::model::ChangeFilter;
use drachma_protocol::stream::{
    ChangeCursor, ChangeWindow, CursorError, ReaderStep, StreamError, StreamReader, StreamRequest,
};
use drachma_protocol::time::{Moment, Timestamp};
use tokio::time::{Instant, sleep, sleep_until};

use super::ChangesError;
use crate::backoff::Backoff;
use crate::batch::join_all;
use crate::moves::GroupError;
use crate::race::{race, within};
use crate::{Client, Inner, Status, cut, replicas, single};

/// The minimum interval between two windows at the end of the stream, and between two polls of an idle cluster.
const POLL_EVERY: Duration = Duration::from_millis(10);
/// The time that followers get to apply an `Advance`.
const FOLLOWER_DELAY: Duration = Duration::from_millis(1);
/// After this long without an answer of a group, plus the allowance for its leader, the shard map is fetched again.
const GROUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a node gets to take the report of an unreadable row.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// The memory that a window of a search takes at most.
const SEARCH_BYTES: usize = 64 << 10;
/// The nanoseconds that a search for the last transaction looks back at first, and the factor by which that grows.
const FIRST_SEARCH: u64 = 1_000_000;
const SEARCH_GROWTH: u64 = 16;

/// The leaders' last cut, and when they were asked for it. The readers of a client share it, so a thousand cost as much
/// as one.
pub(crate) type CachedCut = tokio::sync::Mutex<Option<RequestedCut>>;

#[derive(Clone, Copy)]
pub(crate) struct RequestedCut {
    requested_at: Instant,
    cut: Timestamp,
}

/// The replica of a group that gets a request first.
#[derive(Clone, Copy, PartialEq)]
enum FirstReplica {
    /// A stream is much work, which the leader is spared.
    Follower,
    /// One on a preferred node, even if it leads, because a list takes several requests in a row.
    Preferred,
    Leader,
}

/// A reader between two windows.
pub(super) struct ReaderState {
    pub(super) reader: StreamReader,
    /// Whether it has never restarted.
    pub(super) is_new: bool,
    /// The client's count of disconnections when the reader learned its watermarks; `None` if disconnections do not
    /// matter.
    disconnections: Option<u64>,
    /// The requests during which the last call was interrupted. The next call resumes with them, because with a narrow
    /// filter a window may take longer than any deadline.
    unanswered: Option<Vec<(GroupId, StreamRequest)>>,
    poll_at: Instant,
}

impl ReaderState {
    pub(super) fn new(reader: StreamReader, disconnections: Option<u64>) -> ReaderState {
        ReaderState { reader, is_new: true, disconnections, unanswered: None, poll_at: Instant::now() }
    }

    pub(super) fn stop_at(&mut self, end: Option<Timestamp>) {
        self.reader.stop_at(end);
        self.unanswered = None; // Their window may reach beyond the end.
    }

    pub(super) fn is_disconnected(&self, client: &Client) -> bool {
        self.disconnections.is_some_and(|known| known != client.inner.router.disconnections())
    }

    /// Discards the replicas' earlier responses if a connection has ended since. Returns whether one has.
    pub(super) fn restart_if_disconnected(&mut self, client: &Client) -> bool {
        let is_disconnected = self.is_disconnected(client);
        if is_disconnected {
            self.reader.reset_progress();
            self.disconnections = Some(client.inner.router.disconnections());
            self.unanswered = None;
            self.is_new = false;
        }
        is_disconnected
    }
}

/// Sends a reader's requests to the groups. Its calls wait for as long as a group is down, and may be dropped at any
/// point.
pub(super) struct Fetcher {
    pub(super) client: Client,
    /// The groups whose answers are missing.
    awaited: Vec<GroupId>,
}

impl Fetcher {
    pub(super) fn new(client: &Client) -> Fetcher {
        Fetcher { client: client.clone(), awaited: Vec::new() }
    }

    /// The error of a call that was dropped.
    pub(super) fn waiting_error(&self) -> ChangesError {
        ChangesError::Waiting(self.awaited.clone())
    }

    /// The next window; `None` if a connection has ended meanwhile.
    pub(super) async fn read(&mut self, reading: &mut ReaderState) -> Result<Option<ChangeWindow>, ChangesError> {
        let client = self.client.clone();
        let mut backoff = Backoff::for_moves();
        let mut leader_rounds = 0;
        sleep_until(reading.poll_at).await;
        let poll_at = Instant::now() + POLL_EVERY;
        let groups = data_groups(&client.inner);
        let mut step = match reading.unanswered.take() {
            Some(requests) if requests.iter().all(|(group, _)| groups.contains(group)) => ReaderStep::Ask(requests),
            _ => reading.reader.begin(&groups),
        };
        loop {
            step = match step {
                ReaderStep::Ask(requests) => {
                    reading.unanswered = Some(requests.clone());
                    leader_rounds += u32::from(matches!(requests.first(), Some((_, StreamRequest::Leader(_)))));
                    // A follower that is still behind after one round may be partitioned, so ask the leaders then.
                    let answers = self.ask_all(&requests, FirstReplica::Follower, leader_rounds > 1).await?;
                    reading.unanswered = None;
                    if reading.is_disconnected(&client) {
                        return Ok(None);
                    }
                    match reading.reader.on_answers(answers) {
                        Ok(step) => step,
                        Err(error) => return Err(report_unreadable_row(&client, error).await),
                    }
                }
                ReaderStep::Deliver(window) => {
                    // Only a reader that is behind continues at once.
                    let is_behind = window.until.0 - window.since.0 > 2 * POLL_EVERY.as_nanos() as u64;
                    reading.poll_at = if is_behind || window.rows.len() > 1000 { reading.poll_at } else { poll_at };
                    return Ok(Some(window));
                }
                ReaderStep::Wait => {
                    reading.poll_at = poll_at;
                    return Ok(Some(reading.reader.empty_window()));
                }
                ReaderStep::Remap => {
                    leader_rounds += 1;
                    single::pause(&mut backoff, None).await;
                    client.inner.router.learn_from_all().await;
                    reading.reader.begin(&data_groups(&client.inner))
                }
            };
        }
    }

    /// The next window of a reader that is far behind, with the reader after it; `None` after anything unusual.
    pub(super) async fn read_once(mut self, mut reader: StreamReader) -> Option<(StreamReader, ChangeWindow)> {
        let mut step = reader.begin(&data_groups(&self.client.inner));
        loop {
            let answers = match step {
                ReaderStep::Ask(requests) if matches!(requests.first(), Some((_, StreamRequest::Replica(_)))) => {
                    self.ask_all(&requests, FirstReplica::Follower, false).await.ok()?
                }
                ReaderStep::Deliver(window) => return Some((reader, window)),
                ReaderStep::Ask(_) | ReaderStep::Wait | ReaderStep::Remap => return None,
            };
            // Sorting takes milliseconds, so do it on another thread, while the runtime fetches other windows.
            let take = move || reader.on_answers(answers).ok().map(|step| (reader, step));
            (reader, step) = tokio::task::spawn_blocking(take).await.ok()??;
        }
    }

    /// Waits for work that needs all groups.
    pub(super) async fn await_all<T>(&mut self, work: impl Future<Output = T>) -> T {
        self.awaited = data_groups(&self.client.inner);
        let done = work.await;
        self.awaited.clear();
        done
    }

    /// A page of a list of transactions.
    pub(super) async fn list(&mut self, lister: &mut Lister) -> Result<Listing, ChangesError> {
        let client = self.client.clone();
        let mut backoff = Backoff::for_moves();
        let mut leader_rounds = 0;
        let mut step = lister.begin(&data_groups(&client.inner));
        loop {
            step = match step {
                ListStep::Ask(requests) => {
                    leader_rounds += u32::from(matches!(requests.first(), Some((_, StreamRequest::Leader(_)))));
                    // After the cut and one advance, a follower that is still behind may be partitioned: ask the
                    // leaders.
                    lister.on_answers(self.ask_all(&requests, FirstReplica::Preferred, leader_rounds > 2).await?)?
                }
                ListStep::Remap => {
                    leader_rounds += 1;
                    single::pause(&mut backoff, None).await;
                    client.inner.router.learn_from_all().await;
                    lister.begin(&data_groups(&client.inner))
                }
                ListStep::Done(listing) => return Ok(listing),
            };
        }
    }

    async fn ask_all(
        &mut self,
        requests: &[(GroupId, StreamRequest)],
        first: FirstReplica,
        suspects_followers: bool,
    ) -> Result<Vec<Option<Response>>, ChangesError> {
        self.awaited = requests.iter().map(|(group, _)| *group).collect();
        let inner = &*self.client.inner;
        let awaited = std::sync::Mutex::new(&mut self.awaited);
        let pending = requests.iter().map(|(group, request)| async {
            let answer = ask(inner, *group, request, first, suspects_followers).await;
            if let (Ok(Some(_)), Ok(mut awaited)) = (&answer, awaited.lock()) {
                awaited.retain(|other| *other != *group);
            }
            answer
        });
        join_all(pending).await.into_iter().collect()
    }

    /// A cut above everything that was acknowledged before `oldest`.
    pub(super) async fn cut(&mut self, oldest: Instant) -> Result<Timestamp, ChangesError> {
        let client = self.client.clone();
        let mut backoff = Backoff::for_moves();
        self.awaited = data_groups(&client.inner);
        loop {
            let mut cached = client.inner.cached_cut.lock().await;
            if let Some(RequestedCut { cut, .. }) = cached.filter(|cached| cached.requested_at >= oldest) {
                self.awaited.clear();
                return Ok(cut);
            }
            let requested_at = Instant::now();
            let request = StreamRequest::Leader(CutRequest::Reach(Moment::default()));
            let requests: Vec<_> =
                data_groups(&client.inner).into_iter().map(|group| (group, request.clone())).collect();
            let now = |answer| if let Some(Response::Cut(CutAnswer::Now(now))) = answer { Some(now) } else { None };
            let positions: Vec<_> =
                self.ask_all(&requests, FirstReplica::Leader, false).await?.into_iter().filter_map(now).collect();
            if let Some(cut) = cut_after(positions.iter(), client.inner.router.map().map.owners.len()) {
                *cached = Some(RequestedCut { requested_at, cut });
                return Ok(cut);
            }
            drop(cached);
            single::pause(&mut backoff, None).await;
            client.inner.router.learn_from_all().await;
        }
    }

    fn search(&self, part: Range<Timestamp>, filter: ChangeFilter) -> ReaderState {
        let mut reader =
            StreamReader::new(&self.client.inner.router.map().map.layout, part.start, filter, SEARCH_BYTES);
        reader.stop_at(Some(part.end));
        ReaderState::new(reader, None)
    }

    /// Checks that the stream has the transaction before a cursor. A user who could not make a backup can only check
    /// its timestamp.
    pub(super) async fn prove(&mut self, cursor: ChangeCursor) -> Result<(), ChangesError> {
        if !cursor.needs_proof() {
            return Ok(());
        }
        let cursor = cursor.claim();
        let through = ChangeCursor::through(cursor.cluster, cursor.timestamp);
        let is_exact =
            cursor != through && self.client.grant(GROUP_TIMEOUT).await.is_ok_and(|grant| grant.sees_digests());
        let (claim, filter) = if is_exact { (cursor, ChangeFilter::LEDGER) } else { (through, ChangeFilter::NONE) };
        // An expiry and an unrecorded write have no other row than their key's.
        let keys = ChangeFilter { of_ledger: false, ..ChangeFilter::ALL };
        if self.finds(claim, filter, is_exact).await? || (cursor != through && self.finds(cursor, keys, false).await?) {
            return Ok(());
        }
        Err(CursorError::Lost.into())
    }

    /// Whether the rows that a filter selects at a cursor's timestamp prove it.
    async fn finds(
        &mut self,
        cursor: ChangeCursor,
        filter: ChangeFilter,
        needs_all_rights: bool,
    ) -> Result<bool, ChangesError> {
        let at = cursor.timestamp;
        let started_at = Instant::now();
        let Some(end) = at.0.checked_add(1) else { return Ok(false) };
        let mut reading = self.search(at..Timestamp(end), filter);
        reading.reader.skip(&ChangeCursor::through(cursor.cluster, at));
        if needs_all_rights {
            reading.reader.require_all_rights();
        }
        loop {
            if let Some(window) = self.read(&mut reading).await?.filter(|window| window.until > at) {
                return Ok(cursor.is_proved_by(&window));
            }
            // The replicas have not got that far. Only the leaders can tell whether they lag.
            match self.cut(started_at).await? {
                cut if cut <= at => return Ok(false),
                cut => reading.reader.expect(cut),
            }
        }
    }

    /// The timestamp of the last transaction below a cut; 0 if there is none. It looks further and further back, and
    /// bisects a part that has too many rows.
    pub(super) async fn newest_before(&mut self, cut: Timestamp) -> Result<Timestamp, ChangesError> {
        let mut newest = Timestamp(0);
        let mut low = 1;
        let mut high = cut.0;
        let mut width = FIRST_SEARCH;
        while low < high {
            let since = if newest > Timestamp(0) { low.midpoint(high) } else { high.saturating_sub(width).max(low) };
            let mut reading = self.search(Timestamp(since)..Timestamp(high), ChangeFilter::NONE);
            reading.reader.expect(cut);
            let mut found = Timestamp(0);
            while found == Timestamp(0) && !reading.reader.has_ended() {
                found = self.read(&mut reading).await?.map_or(found, |window| window.newest);
            }
            if found == Timestamp(0) {
                high = since;
                width = width.saturating_mul(SEARCH_GROWTH);
            } else {
                newest = found;
                low = if reading.reader.has_ended() { high } else { found.0 + 1 };
            }
        }
        Ok(newest)
    }
}

/// Reports an unreadable row to a node, so that `cluster health` and the alerts show it.
async fn report_unreadable_row(client: &Client, error: StreamError) -> ChangesError {
    let StreamError::Unpaired(row) = error else { return error.into() };
    let inner = &*client.inner;
    let call = ChangesCall::Rows(RowsRequest::report_unreadable(row.at.timestamp));
    if let Some(group) = data_groups(inner).first() {
        // Best effort: the consumer gets the error even if no node gets the report.
        let _ =
            ask_any_replica(inner, *group, &call, FirstReplica::Follower, Some(Instant::now() + REPORT_TIMEOUT)).await;
    }
    ChangesError::Unreadable { after: ChangeCursor::after(client.cluster(), &row), row }
}

/// The groups that own shards. If the map is outdated, their watermarks do not cover all shards.
pub(super) fn data_groups(inner: &Inner) -> Vec<GroupId> {
    inner.router.map().map.owners.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Asks one group; `None` if something has moved, or it does not respond.
async fn ask(
    inner: &Inner,
    group: GroupId,
    request: &StreamRequest,
    first: FirstReplica,
    suspects_followers: bool,
) -> Result<Option<Response>, ChangesError> {
    let until = Some(Instant::now() + GROUP_TIMEOUT + inner.router.leader_allowance());
    match request {
        StreamRequest::Replica(call) => {
            let needs_leader = suspects_followers && matches!(call, ChangesCall::Watermark(_));
            let first = if needs_leader { FirstReplica::Leader } else { first };
            Ok(ask_any_replica(inner, group, call, first, until).await?.map(Response::Changes))
        }
        StreamRequest::Leader(request) => {
            match cut::ask(inner, &inner.router.route([]), group, request.clone(), Some, until).await {
                Ok(answer) => {
                    sleep(FOLLOWER_DELAY).await;
                    Ok(Some(Response::Cut(answer)))
                }
                Err(GroupError::Failed(Status::Denied)) => Err(ChangesError::Denied),
                Err(_) => Ok(None),
            }
        }
    }
}

/// Asks the replicas of a group in turn. No round begins after `until`, but a page that is on its way is awaited.
async fn ask_any_replica(
    inner: &Inner,
    group: GroupId,
    call: &ChangesCall,
    first: FirstReplica,
    until: Option<Instant>,
) -> Result<Option<ChangesAnswer>, ChangesError> {
    let mut backoff = Backoff::for_requests();
    while until.is_none_or(|until| Instant::now() < until) {
        let mut nodes = replicas::read_order(inner, group);
        let leader = inner.router.next_node(group, |_| false);
        nodes.sort_by_key(|node| (Some(*node) == leader) != (first == FirstReplica::Leader));
        if first == FirstReplica::Preferred {
            nodes.sort_by_key(|node| !inner.preferred_nodes.contains(node));
        }
        inner.router.sort_responsive_first(&mut nodes);
        if nodes.is_empty() {
            break;
        }
        let requests = nodes.into_iter().map(|node| async move {
            match replicas::ask_node(inner, (group, node), |_| Call::Changes(call.clone()), None).await? {
                Response::Changes(answer) => Some(Ok(Some(answer))),
                Response::Refused(refused) => match refused.why {
                    RefusalReason::Moved => Some(Ok(None)),
                    RefusalReason::Denied => Some(Err(ChangesError::Denied)),
                    RefusalReason::Malformed => Some(Err(StreamError::Protocol.into())),
                    _ => None,
                },
                _ => Some(Err(StreamError::Protocol.into())),
            }
        });
        if let Some(answer) = race(requests.collect(), inner.router.hedge_delay()).await {
            return answer;
        }
        single::pause(&mut backoff, until).await;
    }
    Ok(None)
}

/// Retries a call until the deadline. Before each attempt, `group` chooses the target from the newest map.
pub(super) async fn ask_until_deadline(
    inner: &Inner,
    group: impl Fn(&Inner) -> GroupId,
    call: &ChangesCall,
    until: Option<Instant>,
) -> Result<ChangesAnswer, ChangesError> {
    let mut backoff = Backoff::for_moves();
    loop {
        let group = group(inner);
        let soon = Instant::now() + GROUP_TIMEOUT;
        let asked = within(until, ask_any_replica(inner, group, call, FirstReplica::Follower, Some(soon))).await;
        if let Some(answer) = asked.transpose()?.flatten() {
            return Ok(answer);
        }
        if until.is_some_and(|until| until <= Instant::now()) {
            return Err(ChangesError::Waiting(vec![group]));
        }
        single::pause(&mut backoff, until).await;
        within(until, inner.router.learn_from_all()).await;
    }
}
