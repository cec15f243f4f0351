//! The change stream: drives a [`Reader`] over the network.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_types::ids::GroupId;
use drachma_types::message::changes::{ChangesAnswer, ChangesCall, KeysQuestion, ShardKeys, StreamOrigin};
use drachma_types::message::client::{Call, Response, Why};
use drachma_types::model::ChangeFilter;
use drachma_types::stream::{ChangeCursor, CursorError, Opening, Question, Reader, Step, StreamError, Window};
use drachma_types::time::Timestamp;
use drachma_types::wire::codec::Nothing;
use tokio::time::{Instant, sleep, sleep_until};

use crate::backoff::{Backoff, random};
use crate::batch::join_all;
use crate::moves::Miss;
use crate::race::{race, within};
use crate::{Client, Inner, Status, cut, replicas, single};

/// The memory that a window takes at most, unless the consumer chooses.
const WINDOW_BYTES: usize = 16 << 20;
/// The minimum interval between two windows at the end of the stream, and between two polls of an idle cluster.
const POLL_EVERY: Duration = Duration::from_millis(10);
/// The time that followers get to apply an `Advance`.
const FOLLOWER_DELAY: Duration = Duration::from_millis(1);
/// After this long without an answer of a group, the shard map is fetched again.
const GROUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why there is no next window.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ChangesError {
    /// The cursor is not one of this cluster.
    #[error(transparent)]
    Cursor(#[from] CursorError),
    /// Changes of keys up to this timestamp are no longer kept. Changes of the ledger always are.
    #[error(
        "keys_trimmed: the cluster no longer has all changes of keys after this cursor; continue without keys, scan them again, or \
         read a backup. [limits] key_change_bytes decides how many it keeps"
    )]
    KeysTrimmed(Timestamp),
    /// The user may not read this.
    #[error("the user may not read these changes")]
    Denied,
    /// The deadline has passed while the stream waited for these groups, or for a move. Nothing is lost: call again.
    #[error("the change stream is waiting for {}", names(.0))]
    Waiting(Vec<GroupId>),
    /// The stream cannot continue.
    #[error(transparent)]
    Stream(#[from] StreamError),
}

fn names(groups: &[GroupId]) -> String {
    let names = Vec::from_iter(groups.iter().map(GroupId::to_string));
    if names.is_empty() { "a move to end".to_owned() } else { names.join(", ") }
}

/// All changes of a cluster after a cursor, in one order and in whole transactions. The cluster keeps nothing for it.
///
/// ```no_run
/// # use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, Client};
/// # async fn follow(client: Client) -> Result<(), ChangesError> {
/// let mut changes = client.changes(ChangeCursor::start(client.cluster()), ChangeFilter::LEDGER, None).await?;
/// while let Some(window) = changes.next(None).await? {
///     window.transactions().for_each(|rows| println!("{rows:?}"));
///     println!("continue with {}", changes.cursor());
/// }
/// # Ok(()) }
/// ```
pub struct Changes {
    client: Client,
    cursor: ChangeCursor,
    filter: ChangeFilter,
    opening: Opening,
    reader: Reader,
    allows_gaps: bool,
    /// The gap at which it has stopped.
    trimmed: Option<Timestamp>,
    /// The groups whose answers are missing.
    awaited: Vec<GroupId>,
    /// The questions at which the last call was interrupted. With a narrow filter, a window may take longer than any deadline.
    unanswered: Option<Vec<(GroupId, Question)>>,
    poll_at: Instant,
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
        match insist(&self.inner, group, &ChangesCall::Origin(Nothing {}), self.until(deadline)).await? {
            ChangesAnswer::Origin(origin) if origin.is_possible() => Ok(origin),
            _ => Err(StreamError::Protocol.into()),
        }
    }

    /// The changes after a cursor that the user may read, and that the filter selects. From [`ChangeCursor::start`], the opening
    /// accounts come first.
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
        Ok(Changes {
            client: self.clone(),
            cursor,
            opening: Opening::new(&origin, &cursor),
            reader: Reader::new(&origin.layout, cursor.timestamp, filter.clone(), WINDOW_BYTES),
            filter,
            allows_gaps: false,
            trimmed: None,
            awaited: Vec::new(),
            unanswered: None,
            poll_at: Instant::now(),
        })
    }

    /// A page of a shard's present keys, from any replica. It needs a reader of everything.
    ///
    /// # Errors
    /// `Denied`, or `Waiting` if no replica of the shard has reached the question's mark in time.
    pub async fn shard_keys(
        &self,
        question: KeysQuestion,
        deadline: Option<Duration>,
    ) -> Result<ShardKeys, ChangesError> {
        let shard = question.shard;
        let group = |inner: &Inner| inner.router.map().0.map.ownership(shard).map_or(GroupId::NONE, |it| it.owner);
        match insist(&self.inner, group, &ChangesCall::Keys(question), self.until(deadline)).await? {
            ChangesAnswer::Keys(page) => Ok(page),
            _ => Err(StreamError::Protocol.into()),
        }
    }
}

impl Changes {
    /// Limits the memory that a window takes, unless all its rows have one timestamp. The default is 16 MiB.
    #[must_use]
    pub fn window_bytes(mut self, bytes: usize) -> Changes {
        self.reader.set_window_bytes(bytes);
        self.opening.set_window_bytes(bytes);
        self
    }

    /// Fails with `Denied` as soon as the user may not read everything, instead of leaving out rows.
    #[must_use]
    pub fn with_all_rights(mut self) -> Changes {
        self.reader.require_all_rights();
        self
    }

    /// Continues where changes of keys are missing, and reports that in [`Window::trimmed`].
    #[must_use]
    pub fn across_gaps(self) -> Changes {
        Changes { allows_gaps: true, ..self }
    }

    /// Ends the stream with the changes below a timestamp, such as that of [`Client::cut`]. It continues if the end is raised.
    pub fn stop_at(&mut self, end: Option<Timestamp>) {
        self.reader.stop_at(end);
        self.unanswered = None; // Their window may reach beyond the end.
    }

    /// The place after the last window.
    pub fn cursor(&self) -> ChangeCursor {
        self.cursor
    }

    /// The next window, which may have no rows; `None` at the end. An idle cluster gives an empty one every 10 ms. Nothing is lost if
    /// the future is dropped.
    ///
    /// # Errors
    /// After `Waiting`, call again. The others are final.
    pub async fn next(&mut self, deadline: Option<Duration>) -> Result<Option<Window>, ChangesError> {
        if let Some(mut window) = self.opening.next() {
            self.cursor = window.rows.last().map_or(self.cursor, |row| ChangeCursor::after(self.cursor.cluster, row));
            window.retain(&self.filter);
            return Ok(Some(window));
        }
        if let Some(trimmed) = self.trimmed {
            return Err(ChangesError::KeysTrimmed(trimmed));
        }
        if self.reader.has_ended() {
            return Ok(None);
        }
        let read = within(self.client.until(deadline), self.read()).await;
        let mut window = read.unwrap_or_else(|| Err(ChangesError::Waiting(self.awaited.clone())))?;
        if let Some(trimmed) = window.trimmed.filter(|_| !self.allows_gaps) {
            self.trimmed = Some(trimmed);
            return Err(ChangesError::KeysTrimmed(trimmed));
        }
        window.rows.drain(..window.rows.partition_point(|row| self.cursor.has_passed(row)));
        if window.until > self.cursor.timestamp {
            self.cursor = ChangeCursor::before(self.cursor.cluster, window.until);
        }
        Ok(Some(window))
    }

    async fn read(&mut self) -> Result<Window, ChangesError> {
        let (inner, mut backoff) = (&*self.client.inner, Backoff::of_moves());
        sleep_until(self.poll_at).await;
        let poll_at = Instant::now() + POLL_EVERY;
        let groups = data_groups(inner);
        let mut step = match self.unanswered.take() {
            Some(questions) if questions.iter().all(|(group, _)| groups.contains(group)) => Step::Ask(questions),
            _ => self.reader.begin(&groups),
        };
        loop {
            step = match step {
                Step::Ask(questions) => {
                    self.unanswered = Some(questions.clone());
                    let awaited = std::sync::Mutex::new(&mut self.awaited);
                    let note = |change: &dyn Fn(&mut Vec<GroupId>)| awaited.lock().map(|mut it| change(&mut it)).ok();
                    note(&|awaited| *awaited = questions.iter().map(|(group, _)| *group).collect());
                    let asked = questions.iter().map(|(group, question)| async {
                        let answer = ask(inner, *group, question).await;
                        if matches!(answer, Ok(Some(_))) {
                            note(&|awaited| awaited.retain(|other| *other != *group));
                        }
                        answer
                    });
                    let answers = join_all(asked).await.into_iter().collect::<Result<_, _>>()?;
                    self.unanswered = None;
                    self.reader.on_answers(answers)?
                }
                Step::Deliver(window) => {
                    // Only a reader that is behind continues at once.
                    let is_behind = window.until.0 - window.since.0 > 2 * POLL_EVERY.as_nanos() as u64;
                    self.poll_at = if is_behind || window.rows.len() > 1000 { self.poll_at } else { poll_at };
                    return Ok(window);
                }
                Step::Wait => {
                    self.poll_at = poll_at;
                    return Ok(self.reader.idle());
                }
                Step::Remap => {
                    single::pause(&mut backoff, None).await;
                    inner.router.learn_from_all().await;
                    self.reader.begin(&data_groups(inner))
                }
            };
        }
    }
}

/// The groups that own shards. If the map is outdated, their marks do not cover all shards.
fn data_groups(inner: &Inner) -> Vec<GroupId> {
    Vec::from_iter(BTreeSet::from_iter(inner.router.map().0.map.owners.iter().copied()))
}

/// Asks one group; `None` if something has moved, or it does not respond.
async fn ask(inner: &Inner, group: GroupId, question: &Question) -> Result<Option<Response>, ChangesError> {
    let until = Some(Instant::now() + GROUP_TIMEOUT);
    match question {
        Question::Replica(call) => Ok(any_replica(inner, group, call, until).await?.map(Response::Changes)),
        Question::Leader(question) => {
            match cut::ask(inner, &inner.router.route([]), group, question.clone(), Some, until).await {
                Ok(answer) => {
                    sleep(FOLLOWER_DELAY).await;
                    Ok(Some(Response::Cut(answer)))
                }
                Err(Miss::Over(Status::Denied)) => Err(ChangesError::Denied),
                Err(_) => Ok(None),
            }
        }
    }
}

/// Asks the replicas of a group in turn, followers first.
async fn any_replica(
    inner: &Inner,
    group: GroupId,
    call: &ChangesCall,
    until: Option<Instant>,
) -> Result<Option<ChangesAnswer>, ChangesError> {
    let mut backoff = Backoff::of_requests();
    while until.is_none_or(|until| Instant::now() < until) {
        let mut nodes = replicas::in_turn(inner, group);
        // Not always, because the only follower may be cut off from its leader.
        let leader = inner.router.next(group, |_| false).filter(|_| !random().is_multiple_of(8));
        nodes.sort_by_key(|node| Some(*node) == leader);
        inner.router.by_silence(&mut nodes);
        if nodes.is_empty() {
            break;
        }
        let asked = nodes.into_iter().map(|node| async move {
            match replicas::ask_node(inner, (group, node), |_| Call::Changes(call.clone()), until).await? {
                Response::Changes(answer) => Some(Ok(Some(answer))),
                Response::Refused(refused) => match refused.why {
                    Why::Moved => Some(Ok(None)),
                    Why::Denied => Some(Err(ChangesError::Denied)),
                    Why::Malformed => Some(Err(StreamError::Protocol.into())),
                    _ => None,
                },
                _ => Some(Err(StreamError::Protocol.into())),
            }
        });
        if let Some(answer) = race(asked.collect(), inner.router.hedge_delay()).await {
            return answer;
        }
        single::pause(&mut backoff, until).await;
    }
    Ok(None)
}

/// Asks until the deadline, each time the group that `group` chooses by the newest map.
async fn insist(
    inner: &Inner,
    group: impl Fn(&Inner) -> GroupId,
    call: &ChangesCall,
    until: Option<Instant>,
) -> Result<ChangesAnswer, ChangesError> {
    let mut backoff = Backoff::of_moves();
    loop {
        let (group, soon) = (group(inner), Instant::now() + GROUP_TIMEOUT);
        if let Some(answer) = any_replica(inner, group, call, Some(until.map_or(soon, |it| it.min(soon)))).await? {
            return Ok(answer);
        }
        if until.is_some_and(|until| until <= Instant::now()) {
            return Err(ChangesError::Waiting(vec![group]));
        }
        single::pause(&mut backoff, until).await;
        within(until, inner.router.learn_from_all()).await;
    }
}
