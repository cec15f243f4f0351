//! A client that follows the change stream with the real [`Reader`], and writes a backup. [`Cut`](crate::checkers::cut::Cut) judges
//! both.
//!
//! It asks any replica, however stale, and often one group after the other. It scans the keys after a gap, and takes checks. It
//! crashes, and keeps only the stored objects. Sometimes it reads an earlier part again, mostly with a filter or with few rights: moves
//! have put those rows elsewhere by then. After the healing, its backup must reach the end of the history.

use std::collections::BTreeMap;

use bytes::Bytes;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, KeysQuestion, StreamOrigin};
use drachma_protocol::message::client::{Call, Request, Response, Why};
use drachma_protocol::message::cut::{Check, CheckQuestion, CutAnswer, CutCall, CutQuestion, cut_after};
use drachma_protocol::model::{Change, ChangeFilter, Changed};
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::chain::{BackupFounding, Flaw, KeyState, Packed, Part, Tip};
use drachma_protocol::stream::{Question, Reader, Step, StreamError, Window};
use drachma_protocol::time::{Span, Timestamp};
use drachma_protocol::wire::codec::Nothing;

use super::World;
use super::events::Event;
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::draw::{between, exponential, pick};
use crate::history::WindowRecord;
use crate::users::Rights;

/// Its number, counted from the first after the ordinary clients.
pub(super) const CLIENT: u32 = 6;
/// Its number when it reads with the rights of [`Rights::tenant`].
pub(super) const TENANT: u32 = 7;
/// The id of its backup.
const BACKUP: u128 = 1;
pub(super) const DEADLINE: Span = Span::from_millis(500);
/// How long it tries to get the answers of one step, in microseconds.
const PATIENCE: u64 = 1_500_000;
/// The mean time between two turns after the healing, in microseconds.
const HEALED_TURN: u64 = 20_000;
const LARGE: usize = 1 << 24;
const WINDOW_BYTES: [usize; 4] = [2_000, 50_000, LARGE, LARGE];

/// See the module.
pub(super) struct Follower {
    rng: Rng,
    asked: u64,
    /// The state after the last stored object.
    stored: Tip,
    /// The number of rows that it has added to the backup.
    pub(super) rows: usize,
    life: Option<Life>,
}

/// What a crash takes.
struct Life {
    reader: Reader,
    filter: ChangeFilter,
    /// Where its next window must begin.
    since: Timestamp,
    work: Work,
    /// It has begun after the healing, and does not crash.
    is_last: bool,
    /// Empty if it needs a new map.
    groups: Vec<GroupId>,
    /// What the present step is for.
    purpose: Purpose,
    /// Its questions.
    calls: Vec<(GroupId, Call)>,
    /// Their answers, by index.
    answers: BTreeMap<usize, Option<Response>>,
    /// The index of each question, by correlation id.
    asked: BTreeMap<u64, usize>,
    /// When the step began.
    begun: u64,
}

enum Work {
    Backup(Box<Writer>),
    /// It reads an earlier part again, as this client.
    Again {
        end: Timestamp,
        client: u32,
    },
}

struct Writer {
    /// The state after the parts.
    tip: Tip,
    parts: Packed,
    /// A check whose cut the stream has not reached, with the time when it was begun.
    check: Option<(u64, Check)>,
}

#[derive(Clone, Copy)]
enum Purpose {
    Stream,
    Scan,
    /// The first round of a check.
    Now,
    /// The second, with the time of the first.
    Check(u64, Timestamp),
}

impl Follower {
    pub(super) fn new(rng: Rng) -> Follower {
        // The checker tells its questions from the auditor's by their correlation ids.
        Follower { rng, asked: 1 << 32, stored: Tip::EMPTY, rows: 0, life: None }
    }
}

impl Life {
    fn end(&self) -> Option<Timestamp> {
        if let Work::Again { end, .. } = self.work { Some(end) } else { None }
    }

    fn begin_step(&mut self, now: u64, purpose: Purpose, calls: Vec<(GroupId, Call)>) {
        self.begun = now;
        self.purpose = purpose;
        self.calls = calls;
    }
}

pub(super) fn of_leader(question: CutQuestion) -> Call {
    Call::Cut(CutCall { question, deadline: DEADLINE })
}

/// The calls for the questions of a reader of the stream.
pub(super) fn stream_calls(questions: Vec<(GroupId, Question)>) -> Vec<(GroupId, Call)> {
    let call = |question| match question {
        Question::Replica(call) => Call::Changes(call),
        Question::Leader(question) => of_leader(question),
    };
    questions.into_iter().map(|(group, question)| (group, call(question))).collect()
}

fn draw_filter(rng: &mut Rng, accounts: u64) -> ChangeFilter {
    let account = Some(AccountId(between(rng, 1, accounts.max(1)).into()));
    match rng.below(6) {
        0 => ChangeFilter::ALL,
        1 => ChangeFilter::LEDGER,
        2 => ChangeFilter { ledger: Some(pick(rng, &[1, 2])), ..ChangeFilter::ALL },
        3 => ChangeFilter { code: Some(1), ..ChangeFilter::LEDGER },
        4 => ChangeFilter { of_ledger: false, keys: Some(Bytes::new()), ..ChangeFilter::ALL },
        _ => ChangeFilter { account, ..ChangeFilter::LEDGER },
    }
}

fn start(world: &mut World<'_>, rng: &mut Rng) -> Result<Life, Flaw> {
    let swarm = world.swarm;
    let is_last = world.healed;
    let layout = swarm.shape.map.layout.clone();
    let accounts = swarm.shape.accounts;
    let initial_balance = swarm.shape.initial_balance;
    let origin = StreamOrigin { layout, accounts, initial_balance, ancestors: Vec::new() };
    let cluster = world.cluster();
    let tip = world.history.backup.resume(&BackupFounding { id: BACKUP, cluster, origin })?;
    let windows = &world.history.windows;
    let earlier = windows.get(rng.below(3 * windows.len() as u64 + 1) as usize).map(|it| it.window.since);
    let (since, filter, work) = match earlier.filter(|since| *since < tip.end && !is_last) {
        Some(since) if rng.chance(25) => (since, ChangeFilter::ALL, Work::Again { end: tip.end, client: TENANT }),
        Some(since) => (since, draw_filter(rng, accounts), Work::Again { end: tip.end, client: CLIENT }),
        None => {
            if tip != Tip::EMPTY {
                world.count(Kind::Backup, "writer resumed");
            }
            (tip.end, ChangeFilter::ALL, Work::Backup(Box::new(Writer { tip, parts: Packed::default(), check: None })))
        }
    };
    let bytes = if is_last { LARGE } else { pick(rng, &WINDOW_BYTES) };
    let reader = Reader::new(&swarm.shape.map.layout, since, filter.clone(), bytes);
    let (groups, calls, answers, asked) = Default::default();
    let purpose = Purpose::Stream;
    let mut life = Life { reader, filter, since, work, is_last, groups, purpose, calls, answers, asked, begun: 0 };
    life.reader.stop_at(life.end());
    Ok(life)
}

/// What the backup lacks of the healed cluster.
pub(super) fn unrest(world: &World<'_>) -> Option<String> {
    world.swarm.stream?;
    let owners =
        world.healthy_replicas().filter(|(_, ledger, group)| !ledger.view().map().shards_of(*group).is_empty());
    let last = owners.map(|(_, ledger, _)| ledger.timeline().last()).max().unwrap_or_default();
    let tip = &world.newest.follower.stored;
    (tip.checked <= last || !tip.has_keys_at(tip.end))
        .then(|| format!("the cluster is at {last:?}, its backup at {tip:?}"))
}

fn flawed(world: &mut World<'_>, flaw: &Flaw) {
    world.fail("cut", Class::Safety, format!("an object of the backup {flaw}"));
}

/// Its turn.
pub(super) fn on_turn(world: &mut World<'_>) {
    let Some(mean) = world.swarm.stream.filter(|_| world.altered.is_none()) else { return };
    let mut rng = world.newest.follower.rng.fork();
    let now = world.now;
    let is_healed = world.healed;
    let pause = exponential(&mut rng, if is_healed { HEALED_TURN } else { mean }).min(PATIENCE);
    world.at(now + 1 + pause, Event::Stream);
    if is_healed && unrest(world).is_none() {
        return;
    }
    let survives = |life: &Life| life.is_last || !is_healed && !rng.chance(if life.end().is_some() { 15 } else { 4 });
    let alive = world.newest.follower.life.take().filter(survives);
    let mut life = match alive.map_or_else(|| start(world, &mut rng), Ok) {
        Ok(life) => life,
        Err(flaw) => return flawed(world, &flaw),
    };
    if life.calls.is_empty() {
        next_step(world, &mut rng, &mut life);
    } else if now > life.begun + PATIENCE {
        finish_step(world, &mut rng, &mut life);
    }
    let only_one = !is_healed && rng.chance(25);
    ask(world, &mut rng, &mut life, only_one);
    keep(world, life);
}

/// Begins a scan, a check or a window.
fn next_step(world: &mut World<'_>, rng: &mut Rng, life: &mut Life) {
    if life.groups.is_empty() {
        let groups = world.census.data().map(|group| group.id());
        life.groups = groups.filter(|group| !world.newest.map.shards_of(*group).is_empty()).collect();
    }
    if let Work::Backup(writer) = &life.work
        && writer.check.is_none()
    {
        let is_rare = matches!(writer.tip.keys, KeyState::Missing(_)) && !life.is_last;
        if let Some(question) = writer.tip.next_scan().filter(|_| rng.chance(if is_rare { 15 } else { 60 })) {
            return scan(world, life, question);
        }
        if rng.chance(if life.is_last { 30 } else { 3 }) {
            let calls = life.groups.iter().map(|group| (*group, of_leader(CutQuestion::Now(Nothing {})))).collect();
            return life.begin_step(world.now, Purpose::Now, calls);
        }
    }
    let step = life.reader.begin(&life.groups);
    take_step(world, rng, life, step);
}

fn scan(world: &World<'_>, life: &mut Life, question: KeysQuestion) {
    let group = world.newest.map.owner(question.shard);
    life.begin_step(world.now, Purpose::Scan, vec![(group, Call::Changes(ChangesCall::Keys(question)))]);
}

fn keep(world: &mut World<'_>, life: Life) {
    world.newest.follower.life = Some(life).filter(|life| life.end() != Some(life.since));
}

/// Sends the questions that have no answer yet, or one of them.
fn ask(world: &mut World<'_>, rng: &mut Rng, life: &mut Life, only_one: bool) {
    let mut open: Vec<_> = (0..life.calls.len()).filter(|index| !life.answers.contains_key(index)).collect();
    if open.len() > 1 && only_one {
        open = vec![pick(rng, &open)];
    }
    let client = if let Work::Again { client, .. } = life.work { client } else { CLIENT };
    for index in open {
        let (group, call) = life.calls[index].clone();
        let leader = world.leaders.get(&group).filter(|_| matches!(call, Call::Cut(_)) && rng.chance(90));
        let nodes = leader.map_or_else(|| world.census.voters(group), |node| vec![*node]);
        if !nodes.is_empty() {
            world.newest.follower.asked += 1;
            let correlation = world.newest.follower.asked;
            life.asked.insert(correlation, index);
            world.ask(world.swarm.client_count + client, pick(rng, &nodes), correlation, &Request { group, call });
        }
    }
}

/// Uses the answers that have come.
fn finish_step(world: &mut World<'_>, rng: &mut Rng, life: &mut Life) {
    let calls = std::mem::take(&mut life.calls);
    let answers: Vec<_> = (0..calls.len()).map(|index| life.answers.remove(&index).flatten()).collect();
    life.asked.clear();
    match life.purpose {
        Purpose::Stream => {
            if rng.chance(2) {
                try_newer_level(world, &life.reader, &answers);
            }
            match life.reader.on_answers(answers) {
                Ok(step) => take_step(world, rng, life, step),
                Err(error) => {
                    world.fail("cut", Class::Safety, format!("the stream fails at {:?}: {error:?}", life.since))
                }
            }
        }
        _ if answers.contains(&None) => life.groups.clear(),
        Purpose::Scan => {
            let Some(Some(Response::Changes(ChangesAnswer::Keys(page)))) = answers.into_iter().next() else { return };
            add(world, rng, life, Part::Keys(page));
            world.count(Kind::Backup, "page of keys");
            let Work::Backup(writer) = &life.work else { return };
            match writer.tip.next_scan() {
                Some(question) if rng.chance(95) => scan(world, life, question),
                Some(_) => {}
                None => world.count(Kind::Backup, "scan finished"),
            }
        }
        Purpose::Now => {
            let now = |answer| if let Some(Response::Cut(CutAnswer::Now(now))) = answer { Some(now) } else { None };
            let nows: Vec<_> = answers.into_iter().filter_map(now).collect();
            let Some(cut) = cut_after(nows.iter(), world.newest.map.owners.len()) else { return life.groups.clear() };
            let check = |bookmark| of_leader(CutQuestion::Check(CheckQuestion { cut, bookmark }));
            let calls = calls.into_iter().zip(nows).map(|((group, _), now)| (group, check(now.bookmark))).collect();
            life.begin_step(world.now, Purpose::Check(life.begun, cut), calls);
        }
        Purpose::Check(begun, cut) => {
            let part = |answer| if let Some(Response::Cut(CutAnswer::Check(it))) = answer { Some(it) } else { None };
            if let Work::Backup(writer) = &mut life.work {
                writer.check = Some((begun, Check::of_groups(cut, answers.into_iter().filter_map(part))));
            }
            life.reader.stop_at(Some(cut));
            add_check(world, rng, life);
        }
    }
}

/// Had a replica been upgraded, the reader would stop (hazard B27).
fn try_newer_level(world: &mut World<'_>, reader: &Reader, answers: &[Option<Response>]) {
    let mut answers = answers.to_vec();
    let Some(Some(Response::Changes(ChangesAnswer::Mark(mark)))) = answers.last_mut() else { return };
    mark.level = FORMAT + 1;
    if !matches!(reader.clone().on_answers(answers), Err(StreamError::Level(_))) {
        world.fail("cut", Class::Safety, "the reader continues at a newer format level".to_owned());
    }
}

fn take_step(world: &mut World<'_>, rng: &mut Rng, life: &mut Life, step: Step) {
    match step {
        Step::Ask(questions) => life.begin_step(world.now, Purpose::Stream, stream_calls(questions)),
        Step::Deliver(window) => on_window(world, rng, life, window),
        Step::Wait => {}
        Step::Remap => life.groups.clear(),
    }
}

fn on_window(world: &mut World<'_>, rng: &mut Rng, life: &mut Life, window: Window) {
    let since = window.since;
    let until = window.until;
    let end = life.end();
    if since != life.since || until < since || end.is_some_and(|end| until > end) {
        let text = format!("a window from {since:?} to {until:?} follows {:?}, and the end is {end:?}", life.since);
        world.fail("cut", Class::Safety, text);
    }
    life.since = until;
    match life.work {
        Work::Again { client: TENANT, .. } => {
            let rights = Rights::tenant(TENANT);
            if let Some(row) = window.rows.iter().find(|row| !may_see(&rights, row)) {
                world.fail("grants", Class::Safety, format!("the stream shows {row:?} to {rights:?}"));
            }
            return;
        }
        Work::Again { .. } => {}
        Work::Backup(_) => {
            if window.trimmed.is_some() {
                world.count(Kind::Backup, "keys trimmed");
            }
            world.newest.follower.rows += window.rows.len();
            add(world, rng, life, window.clone().into());
            add_check(world, rng, life);
        }
    }
    world.history.windows.push(WindowRecord { filter: life.filter.clone(), window });
}

/// Whether a tenant may get this row. The stream must not show other tenants' names (hazard B26).
fn may_see(rights: &Rights, row: &Change) -> bool {
    let is_own = |ledger| rights.ledger == Some(ledger);
    row.by.is_none()
        && match &row.what {
            Changed::Posted(posting) => is_own(posting.transfer.ledger),
            Changed::Transition(transition) => is_own(transition.ledger()),
            Changed::Key((key, _)) => key.ledger().is_none_or(is_own),
            Changed::Outcome(decided) => decided.decoded().is_none_or(|record| {
                record.name.as_str().split(':').next() == rights.names && record.ledgers.into_iter().all(is_own)
            }),
        }
}

/// Adds a part to the next object, and may store that. A check is stored at once.
fn add(world: &mut World<'_>, rng: &mut Rng, life: &mut Life, part: Part) {
    let Work::Backup(writer) = &mut life.work else { return };
    let is_due = life.is_last || matches!(part, Part::Check(_)) || rng.chance(40);
    let mut added = writer.parts.add(part, &mut writer.tip, world.newest.map.owners.len());
    if added.is_ok() && is_due && !writer.parts.is_empty() {
        added = world.history.backup.append(BACKUP, std::mem::take(&mut writer.parts), &writer.tip);
        world.newest.follower.stored = writer.tip.clone();
        world.count(Kind::Backup, "object stored");
    }
    if let Err(flaw) = added {
        flawed(world, &flaw);
    }
}

/// Stores the check if the stream has reached its cut.
fn add_check(world: &mut World<'_>, rng: &mut Rng, life: &mut Life) {
    let Work::Backup(writer) = &mut life.work else { return };
    let end = writer.tip.end;
    let Some((begun, check)) = writer.check.take_if(|(_, check)| check.cut <= end) else { return };
    add(world, rng, life, Part::Check(check));
    life.reader.stop_at(None);
    world.history.backup.checked.push((begun, end));
    world.count(Kind::Backup, "check stored");
}

/// A response has arrived. After a refusal other than `Moved`, the next turn asks again.
pub(super) fn on_response(world: &mut World<'_>, correlation: u64, response: &Response) {
    let Some(mut life) = world.newest.follower.life.take().filter(|_| world.altered.is_none()) else { return };
    let refusal = if let Response::Refused(refused) = response { Some(refused.why) } else { None };
    if let Some(index) = life.asked.remove(&correlation).filter(|_| refusal.is_none_or(|why| why == Why::Moved)) {
        life.answers.insert(index, refusal.is_none().then(|| response.clone()));
        if life.answers.len() == life.calls.len() {
            let mut rng = world.newest.follower.rng.fork();
            finish_step(world, &mut rng, &mut life);
            // Only pages are sure to end, so all else waits for a turn.
            let is_page =
                matches!(life.calls.first(), Some((_, Call::Changes(ChangesCall::Rows(_) | ChangesCall::Keys(_)))));
            if is_page && (life.is_last || rng.chance(80)) {
                ask(world, &mut rng, &mut life, false);
            }
        }
    }
    keep(world, life);
}
