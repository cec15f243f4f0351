//! The registered client sessions, and their stored responses.
//!
//! A session is identified by its id and the slot of its registration. So a delayed registration cannot revive an
//! expired session, whose retries would then be executed again.
//!
//! A session expires some log time after its last use, but not while one of its operations waits here. New sessions
//! never evict others. Sequence numbers count over all groups, so each group sees only some of them.
//!
//! A session belongs to the user who registered it, and counts towards that user's [share](drachma_protocol::share).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::Session;
use drachma_protocol::model::CreateResult;
use drachma_protocol::share::Pool;
use drachma_protocol::time::{LogTime, Span};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len};

use crate::collections::arena::{Arena, FrozenArena};
use crate::collections::table::Table;
use crate::digest::DigestSum;
use crate::genesis::LedgerLimits;
use crate::section::{InvalidRow, SectionRows};
use crate::users::UserNumber;

/// How many sequence numbers back a repeated request is recognised.
const WINDOW: u64 = 1024;

/// Maximum number of stored results per session, and in total. Older ones are removed first. If a response is removed,
/// a retry computes it again, and reports that the accounts exist instead of that they were created; nothing happens
/// twice.
const RESULTS_PER_SESSION: usize = 16_384;
const RESULTS_LIMIT: usize = 4_194_304;

#[derive(Clone)]
struct SessionRow {
    session: Session,
    owner: UserNumber,
    last_used: LogTime,
    /// The number of the session's operations in the wait queue.
    waiting: u32,
    highest_sequence: u64,
    /// In an `Arc`, so that copying a session after a snapshot does not copy its responses.
    answers: Arc<BTreeMap<u64, Vec<CreateResult>>>,
    /// The number of results in `answers`.
    results: usize,
}

impl SessionRow {
    fn digest(&self, sum: &mut DigestSum) {
        // The responses have their own sum.
        let SessionRow { session, owner, last_used, waiting, highest_sequence, answers: _, results: _ } = self;
        sum.row(b's', &[session, owner, last_used, waiting, highest_sequence]);
    }
}

/// Sessions per chunk, the unit of copying after a snapshot.
const CHUNK: usize = 64;

/// The status of a sequence number.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum SequenceStatus {
    /// The request has no response yet.
    New,
    /// The stored response to the request.
    Answered(Vec<CreateResult>),
    /// The number is older than the window.
    TooOld,
}

/// The sessions of a group.
#[derive(Clone)]
pub(crate) struct Sessions {
    limit: usize,
    lifetime: Span,
    rows: Arena<Option<SessionRow>, CHUNK>,
    /// The free positions. A new session takes the first one, so that positions are determined by the rows.
    free: BTreeSet<u32>,
    index: Table<Session, u32>,
    /// The number of sessions of each user.
    owned: BTreeMap<UserNumber, usize>,
    /// Sessions without waiting operations, by last use.
    idle: BTreeSet<(LogTime, Session)>,
    results: usize,
    /// The order-independent digest of the responses. Maintained, because there are many and few change at a time.
    sum: u128,
}

impl Sessions {
    pub(crate) fn new(seed: u64, limits: &LedgerLimits) -> Sessions {
        Sessions {
            limit: limits.sessions,
            lifetime: limits.session_lifetime,
            rows: Arena::new(),
            free: BTreeSet::new(),
            index: Table::new(seed, 64),
            owned: BTreeMap::new(),
            idle: BTreeSet::new(),
            results: 0,
            sum: 0,
        }
    }

    /// Registers a session, unless it is registered already. Returns false if the user has no capacity left, or another
    /// user owns the session.
    pub(crate) fn register(&mut self, session: Session, owner: UserNumber, now: LogTime) -> bool {
        if self.index.get(&session).is_some() {
            return self.belongs_to(session, owner);
        }
        let own = (owner != UserNumber::NONE).then(|| self.owned.get(&owner).copied().unwrap_or(0));
        let places = Pool { limit: self.limit, used: self.index.len(), own };
        if !places.admits(1) {
            return false;
        }
        let number = self.free.pop_first().unwrap_or_else(|| self.allocate_row());
        self.put(
            number,
            SessionRow {
                session,
                owner,
                last_used: now,
                waiting: 0,
                highest_sequence: 0,
                answers: Arc::default(),
                results: 0,
            },
        );
        true
    }

    fn allocate_row(&mut self) -> u32 {
        u32::try_from(self.rows.push(None)).expect("the limit of sessions is below 2^32")
    }

    fn put(&mut self, number: u32, state: SessionRow) {
        let before = self.index.insert(state.session, number);
        assert!(before.is_none(), "a session is registered only once");
        *self.owned.entry(state.owner).or_default() += 1;
        if state.waiting == 0 {
            self.idle.insert((state.last_used, state.session));
        }
        *self.rows.at_mut(number as usize) = Some(state);
    }

    /// Whether this user has registered the session.
    pub(crate) fn belongs_to(&self, session: Session, user: UserNumber) -> bool {
        let state = self.index.get(&session).and_then(|number| self.rows.at(*number as usize).as_ref());
        state.is_some_and(|state| state.owner == user)
    }

    fn state(&mut self, session: Session) -> Option<&mut SessionRow> {
        let number = *self.index.get(&session)?;
        self.rows.at_mut(number as usize).as_mut()
    }

    /// Records the use of a known session. To save updates, the time advances only in steps of a sixteenth of the
    /// lifetime. Expiry waits one such step longer.
    pub(crate) fn touch(&mut self, session: Session, sequence: u64, now: LogTime) {
        let grain = self.granularity();
        let Some(state) = self.state(session) else { return };
        state.highest_sequence = state.highest_sequence.max(sequence);
        let before = state.last_used;
        if state.waiting == 0 && now < before + grain {
            return;
        }
        state.last_used = now;
        if state.waiting == 0 {
            assert!(self.idle.remove(&(before, session)), "a session without waiting operations is idle");
            self.idle.insert((now, session));
        }
    }

    fn granularity(&self) -> Span {
        Span(self.lifetime.0 / 16)
    }

    /// Records that an operation of the session begins to wait.
    pub(crate) fn begin_waiting(&mut self, session: Session) {
        let Some(state) = self.state(session) else { return };
        state.waiting += 1;
        if state.waiting == 1 {
            let used = state.last_used;
            assert!(self.idle.remove(&(used, session)), "a session without waiting operations is idle");
        }
    }

    /// Records that an operation of the session no longer waits.
    pub(crate) fn end_waiting(&mut self, session: Session, now: LogTime) {
        let Some(state) = self.state(session) else { return };
        assert!(state.waiting > 0, "the session has a waiting operation");
        state.waiting -= 1;
        if state.waiting == 0 {
            state.last_used = now;
            self.idle.insert((now, session));
        }
    }

    /// Removes one expired session; returns false if there is none.
    pub(crate) fn expire_one(&mut self, now: LogTime) -> bool {
        let Some((used, session)) = self.idle.first().copied() else { return false };
        if now < used + self.lifetime + self.granularity() {
            return false;
        }
        self.idle.remove(&(used, session));
        let number = self.index.remove(&session).expect("an idle session is registered");
        let state = self.rows.at_mut(number as usize).take().expect("a registered session has a state");
        assert_eq!(state.waiting, 0, "a session does not expire while one of its operations waits");
        self.results -= state.results;
        *self.owned.get_mut(&state.owner).expect("every session was counted") -= 1;
        for (sequence, results) in state.answers.iter() {
            self.sum = self.sum.wrapping_sub(hash(session, *sequence, results));
        }
        self.free.insert(number);
        true
    }

    /// The status of a sequence number of a known session.
    pub(crate) fn sequence(&mut self, session: Session, sequence: u64) -> SequenceStatus {
        let Some(state) = self.state(session) else { return SequenceStatus::New };
        if let Some(answer) = state.answers.get(&sequence) {
            return SequenceStatus::Answered(answer.clone());
        }
        if state.highest_sequence >= WINDOW && sequence <= state.highest_sequence - WINDOW {
            SequenceStatus::TooOld
        } else {
            SequenceStatus::New
        }
    }

    /// Stores a response.
    pub(crate) fn store_response(&mut self, session: Session, sequence: u64, results: Vec<CreateResult>) {
        let capacity = RESULTS_LIMIT.saturating_sub(self.results);
        let mut sum = self.sum;
        let Some(state) = self.state(session) else { return };
        let mut freed = 0;
        let mut drop_first = |state: &mut SessionRow| {
            if let Some((oldest, old)) = Arc::make_mut(&mut state.answers).pop_first() {
                state.results -= old.len();
                freed += old.len();
                sum = sum.wrapping_sub(hash(session, oldest, &old));
            }
        };

        // Evict the responses that have left the window, and then the oldest ones until the new one fits.
        let horizon = state.highest_sequence.saturating_add(1).saturating_sub(WINDOW);
        while state.answers.first_key_value().is_some_and(|(oldest, _)| *oldest < horizon) {
            drop_first(state);
        }
        while !state.answers.is_empty() && state.results + results.len() > RESULTS_PER_SESSION {
            drop_first(state);
        }

        let mut added = 0;
        if results.len() <= capacity {
            added = results.len();
            state.results += added;
            sum = sum.wrapping_add(hash(session, sequence, &results));
            let before = Arc::make_mut(&mut state.answers).insert(sequence, results);
            assert!(before.is_none(), "a response is stored only once");
        }
        self.results = self.results + added - freed;
        self.sum = sum;
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert_eq!(self.index.len() + self.free.len(), self.rows.len(), "a row has a session, or is free");
        assert!(self.idle.len() <= self.index.len(), "only registered sessions are idle");
    }

    /// Adds all sessions to a digest.
    pub(crate) fn digest(&self, sum: &mut DigestSum) {
        for state in self.rows.from(0).flatten() {
            state.digest(sum);
        }
        sum.add(self.sum);
    }

    /// The order-independent digest of the responses.
    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.index.len()
    }
}

/// The sessions in a snapshot; `None` in place of an expired one.
pub(crate) struct SessionsSnapshot(FrozenArena<Option<SessionRow>, CHUNK>);

/// A row of a snapshot.
pub(crate) struct SnapshotRow(Option<SessionRow>);

impl SectionRows for SessionsSnapshot {
    fn len(&self, _part: usize) -> usize {
        self.0.len()
    }

    fn encode(&self, _part: usize, row: usize, out: &mut Vec<u8>) {
        let Some(SessionRow { session, owner, last_used, waiting, highest_sequence, answers, results: _ }) =
            self.0.at(row)
        else {
            return None::<u8>.encode(out);
        };
        encode_array_len(out, 6);
        let head: [&dyn Encode; 5] = [session, owner, last_used, waiting, highest_sequence];
        for field in &head {
            field.encode(out);
        }
        encode_array_len(out, answers.len());
        for answer in answers.iter() {
            answer.encode(out);
        }
    }

    fn digest(&self, _part: usize, row: usize, sum: &mut DigestSum) {
        if let Some(state) = self.0.at(row) {
            state.digest(sum);
        }
    }
}

impl Decode for SessionRow {
    fn decode(reader: &mut Reader<'_>) -> Result<SessionRow, DecodeError> {
        reader.array_of(6)?;
        let session = Session::decode(reader)?;
        let owner = UserNumber::decode(reader)?;
        let last_used = LogTime::decode(reader)?;
        let waiting = u32::decode(reader)?;
        let highest_sequence = u64::decode(reader)?;
        let answers: Vec<(u64, Vec<CreateResult>)> = Vec::decode(reader)?;
        let results = answers.iter().map(|(_, results)| results.len()).sum();
        Ok(SessionRow {
            session,
            owner,
            last_used,
            waiting,
            highest_sequence,
            answers: Arc::new(answers.into_iter().collect()),
            results,
        })
    }
}

impl Decode for SnapshotRow {
    fn decode(reader: &mut Reader<'_>) -> Result<SnapshotRow, DecodeError> {
        Option::decode(reader).map(SnapshotRow)
    }
}

impl Sessions {
    /// Captures the current sessions.
    pub(crate) fn snapshot(&mut self) -> SessionsSnapshot {
        // Free positions and idle sessions are derived from the rows.
        let Sessions { limit: _, lifetime: _, rows, free: _, index: _, owned: _, idle: _, results: _, sum: _ } = self;
        SessionsSnapshot(rows.freeze())
    }

    /// Loads the next row of a snapshot.
    pub(crate) fn load(&mut self, SnapshotRow(state): SnapshotRow) -> Result<(), InvalidRow> {
        if self.rows.len() >= self.limit {
            return Err("more sessions than the limit");
        }
        let number = self.allocate_row();
        let Some(state) = state else {
            self.free.insert(number);
            return Ok(());
        };
        if self.index.get(&state.session).is_some() {
            return Err("a session twice");
        }
        self.results += state.results;
        for (sequence, results) in state.answers.iter() {
            self.sum = self.sum.wrapping_add(hash(state.session, *sequence, results));
        }
        self.put(number, state);
        Ok(())
    }
}

fn hash(session: Session, sequence: u64, results: &[CreateResult]) -> u128 {
    let mut row = vec![b'r'];
    session.encode(&mut row);
    sequence.encode(&mut row);
    encode_array_len(&mut row, results.len());
    for result in results {
        result.encode(&mut row);
    }
    xxhash_rust::xxh3::xxh3_128(&row)
}
