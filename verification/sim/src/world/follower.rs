//! A client that follows the change stream with the real [`Reader`]. [`Cut`](crate::checkers::cut::Cut) judges its windows.
//!
//! It asks any replica, however stale, and often one group after the other. It crashes, and keeps only its position. Sometimes it
//! reads an earlier part again, mostly with a filter: moves have put those rows elsewhere by then.

use std::collections::BTreeMap;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::changes::ChangesCall;
use drachma_protocol::message::client::{Call, Request, Response, Why};
use drachma_protocol::message::cut::CutCall;
use drachma_protocol::model::ChangeFilter;
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::{Question, Reader, Step};
use drachma_protocol::time::{Span, Timestamp};

use super::World;
use super::events::Event;
use crate::checkers::Class;
use crate::draw::{between, exponential, pick};
use crate::history::WindowRecord;

/// Its number, counted from the first after the ordinary clients.
pub(super) const CLIENT: u32 = 6;
const DEADLINE: Span = Span::from_millis(500);
/// How long it tries to get the answers of one step, in microseconds.
const PATIENCE: u64 = 1_500_000;
const WINDOW_BYTES: [usize; 4] = [2_000, 50_000, 1 << 24, 1 << 24];

/// See the module.
pub(super) struct Follower {
    rng: Rng,
    asked: u64,
    /// It has had all rows below this.
    position: Timestamp,
    life: Option<Life>,
}

/// What a crash takes.
struct Life {
    reader: Reader,
    filter: ChangeFilter,
    /// Where its next window must begin.
    since: Timestamp,
    /// Where it stops, if it reads an earlier part again.
    end: Option<Timestamp>,
    /// Empty if it needs a new map.
    groups: Vec<GroupId>,
    /// The questions of the present step.
    calls: Vec<(GroupId, Call)>,
    /// Their answers, by index.
    answers: BTreeMap<usize, Option<Response>>,
    /// The index of each question, by correlation id.
    asked: BTreeMap<u64, usize>,
    /// When the step began.
    begun: u64,
}

impl Follower {
    pub(super) fn new(rng: Rng) -> Follower {
        // The checker tells its questions from the auditor's by their correlation ids.
        Follower { rng, asked: 1 << 32, position: Timestamp(1), life: None }
    }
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

fn start(world: &World<'_>, rng: &mut Rng) -> Life {
    let (position, windows, shape) = (world.newest.follower.position, &world.history.windows, &world.swarm.shape);
    let earlier = windows.get(rng.below(3 * windows.len() as u64 + 1) as usize).map(|it| it.window.since);
    let (since, end, filter) = match earlier.filter(|since| *since < position) {
        Some(since) => (since, Some(position), draw_filter(rng, shape.accounts)),
        None => (position, None, ChangeFilter::ALL),
    };
    let mut reader = Reader::new(&shape.map.layout, since, filter.clone(), pick(rng, &WINDOW_BYTES));
    reader.stop_at(end);
    let (answers, asked) = (BTreeMap::new(), BTreeMap::new());
    Life { reader, filter, since, end, groups: Vec::new(), calls: Vec::new(), answers, asked, begun: 0 }
}

/// Its turn.
pub(super) fn on_turn(world: &mut World<'_>) {
    let Some(mean) = world.swarm.stream.filter(|_| !world.healed) else { return };
    let (mut rng, now) = (world.newest.follower.rng.fork(), world.now);
    world.at(now + 1 + exponential(&mut rng, mean), Event::Stream);
    let alive = world.newest.follower.life.take().filter(|life| !rng.chance(if life.end.is_some() { 15 } else { 6 }));
    let mut life = alive.unwrap_or_else(|| start(world, &mut rng));
    if life.calls.is_empty() {
        if life.groups.is_empty() {
            let groups = world.census.data().map(|group| group.id());
            life.groups = groups.filter(|group| !world.newest.map.shards_of(*group).is_empty()).collect();
        }
        let step = life.reader.begin(&life.groups);
        take_step(world, &mut life, step);
    } else if now > life.begun + PATIENCE {
        finish_step(world, &mut life);
    }
    ask(world, &mut rng, &mut life);
    keep(world, life);
}

fn keep(world: &mut World<'_>, life: Life) {
    world.newest.follower.life = Some(life).filter(|life| life.end != Some(life.since));
}

/// Sends the questions that have no answer yet, or one of them.
fn ask(world: &mut World<'_>, rng: &mut Rng, life: &mut Life) {
    let mut open = Vec::from_iter((0..life.calls.len()).filter(|index| !life.answers.contains_key(index)));
    if open.len() > 1 && rng.chance(25) {
        open = vec![pick(rng, &open)];
    }
    for index in open {
        let (group, call) = life.calls[index].clone();
        let nodes = match call {
            Call::Cut(_) => Vec::from_iter(world.leaders.get(&group).copied()),
            _ => world.census.voters(group),
        };
        if !nodes.is_empty() {
            world.newest.follower.asked += 1;
            let correlation = world.newest.follower.asked;
            life.asked.insert(correlation, index);
            world.ask(world.swarm.client_count + CLIENT, pick(rng, &nodes), correlation, &Request { group, call });
        }
    }
}

/// Gives the reader the answers that have come.
fn finish_step(world: &mut World<'_>, life: &mut Life) {
    let answers = (0..life.calls.len()).map(|index| life.answers.remove(&index).flatten()).collect();
    life.calls.clear();
    life.asked.clear();
    match life.reader.on_answers(answers) {
        Ok(step) => take_step(world, life, step),
        Err(error) => world.fail("cut", Class::Safety, format!("the stream fails at {:?}: {error:?}", life.since)),
    }
}

fn take_step(world: &mut World<'_>, life: &mut Life, step: Step) {
    match step {
        Step::Ask(questions) => {
            let call = |question| match question {
                Question::Replica(call) => Call::Changes(call),
                Question::Leader(question) => Call::Cut(CutCall { question, deadline: DEADLINE }),
            };
            life.calls = questions.into_iter().map(|(group, question)| (group, call(question))).collect();
            life.begun = world.now;
        }
        Step::Deliver(window) => {
            let (since, until) = (window.since, window.until);
            if since != life.since || until < since || life.end.is_some_and(|end| until > end) {
                let text = format!(
                    "a window from {since:?} to {until:?} follows {:?}, and the end is {:?}",
                    life.since, life.end
                );
                world.fail("cut", Class::Safety, text);
            }
            life.since = until;
            if life.end.is_none() {
                world.newest.follower.position = until;
            }
            world.history.windows.push(WindowRecord {
                filter: life.filter.clone(),
                is_again: life.end.is_some(),
                window,
            });
        }
        Step::Wait => {}
        Step::Remap => life.groups.clear(),
    }
}

/// A response has arrived. After a refusal other than `Moved`, the next turn asks again.
pub(super) fn on_response(world: &mut World<'_>, correlation: u64, response: &Response) {
    let Some(mut life) = world.newest.follower.life.take().filter(|_| !world.healed) else { return };
    let refusal = if let Response::Refused(refused) = response { Some(refused.why) } else { None };
    if let Some(index) = life.asked.remove(&correlation).filter(|_| refusal.is_none_or(|why| why == Why::Moved)) {
        life.answers.insert(index, refusal.is_none().then(|| response.clone()));
        if life.answers.len() == life.calls.len() {
            finish_step(world, &mut life);
            // Only pages are sure to end, so all else waits for a turn.
            let mut rng = world.newest.follower.rng.fork();
            if matches!(life.calls.first(), Some((_, Call::Changes(ChangesCall::Rows(_))))) && rng.chance(60) {
                ask(world, &mut rng, &mut life);
            }
        }
    }
    keep(world, life);
}
