//! The model `move`: the first shard moves between the two groups, while clients send transfers to both.
//!
//! Nodes also have the real [`Mover`](drachma_actors::mover::Mover), and the replica of a leader the real
//! [`MoveExport`]. A deposed leader gets no further pieces, but those that it has sent may still arrive.

use std::panic::{AssertUnwindSafe, catch_unwind};

use stateright::Property;

use drachma_ledger::{Ledger, MoveExport};
use drachma_protocol::ids::{AccountId, ShardGeneration, ShardId};
use drachma_protocol::message::command::{Command, CommandKind, Submission};
use drachma_protocol::message::moves::{
    CancelReason, CopyProgress, CopyState, Departure, DeparturePhase, Destination, MoveAction, MoveOrder, PieceRequest,
    PieceResponse,
};
use drachma_protocol::message::operator::{AccountsCall, PageCall};
use drachma_protocol::model::{Grant, Outcome, Sides};
use drachma_protocol::wire::codec::Nothing;

use super::node::{Answer, BALANCE, GROUPS, NodeInput, submit, transfer};
use super::{Action, CommitModel, Group, State, has_answer};
use crate::model::explore::Sometimes;
use crate::model::shared::{Hashed, digest};
use crate::model::{Options, panic_text};

const SHARD: ShardId = ShardId(0);
const TRANSFERS: usize = 4;

/// An export after its next piece, with that piece; or the text of a panic.
pub(super) type PieceResult = Result<(Hashed<ActiveExport>, PieceResponse), String>;

/// An export, and whether a piece is requested of it.
#[derive(Clone, Debug)]
pub(super) struct ActiveExport {
    export: MoveExport,
    is_pulled: bool,
}

/// What the properties need to know of a ledger with shards that move.
#[derive(Clone)]
pub(super) struct ShardState {
    /// The generation of the shard, if it is here.
    generation: Option<ShardGeneration>,
    departures: Vec<Departure>,
    arrivals: Vec<CopyProgress>,
    /// How often each transfer counts here on the side of its debit, and on that of its credit.
    posted: Vec<[u8; 2]>,
    /// The balances are those of the postings, and the totals agree with them.
    is_balanced: bool,
}

impl ShardState {
    pub(super) fn of(ledger: &Ledger, commands: u8) -> ShardState {
        let view = ledger.view();
        let rows = view.posted_page(&PageCall { from: 0, limit: 100 }).rows;
        let sides = |opposite: Sides| rows.iter().filter(move |row| row.sides != opposite).map(|row| row.transfer);
        let count = |number, opposite| sides(opposite).filter(|posted| *posted == transfer(number)).count() as u8;
        let accounts = view.accounts_page(&AccountsCall { from: 0, limit: 100, changed: false, reserved: false });
        let is_as_posted = accounts.accounts.iter().all(|account| {
            let debits: u128 =
                sides(Sides::Credit).filter(|side| side.debit == account.id).map(|side| side.amount).sum();
            let credits: u128 =
                sides(Sides::Debit).filter(|side| side.credit == account.id).map(|side| side.amount).sum();
            (account.debits_posted, account.credits_posted) == (debits, BALANCE + credits)
        });
        let ledgers = view.totals().ledgers;
        let adds_up = ledgers
            .iter()
            .all(|totals| totals.debits.wrapping_sub(totals.credits) == totals.sent.wrapping_sub(totals.received));
        ShardState {
            generation: view.shards_page().shards.iter().find(|row| row.shard == SHARD).map(|row| row.generation),
            departures: view.departures(),
            arrivals: view.arrivals(),
            posted: (0..commands).map(|number| [count(number, Sides::Credit), count(number, Sides::Debit)]).collect(),
            is_balanced: is_as_posted && adds_up,
        }
    }

    fn undecided(&self) -> Option<&Departure> {
        self.departures.iter().find(|record| !record.phase.is_decided())
    }

    /// The moves, for a step of a path.
    pub(super) fn describe(&self) -> String {
        let generation = self
            .generation
            .filter(|generation| *generation > ShardGeneration(1))
            .map(|generation| format!("; has {SHARD} in generation {}", generation.0));
        let leaves = self
            .departures
            .iter()
            .map(|departure| format!("; move to {}: {}", departure.to.target, departure.phase.kind()));
        let copies = self.arrivals.iter().map(|copy| format!("; copy of {} pieces: {:?}", copy.pieces, copy.state));
        generation.into_iter().chain(leaves).chain(copies).collect()
    }
}

/// What has happened in any group, and must stay true wherever the shard goes.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct PermanentFacts {
    /// For each transfer: whether its debit was posted, and its credit.
    posted: [[bool; 2]; TRANSFERS],
    /// Its first outcome at the owner of its debit account.
    outcomes: [Option<Answer>; TRANSFERS],
}

impl Group {
    pub(super) fn pull(&mut self, pull: PieceRequest) {
        let before =
            self.copying.as_ref().map(|copying| copying.export.clone()).filter(|export| export.stream() == pull.stream);
        let export = before.unwrap_or_else(|| MoveExport::new(pull, 1));
        self.copying = Some(Hashed::new(ActiveExport { export, is_pulled: true }));
    }

    /// Whether its replica owes a piece.
    pub(super) fn is_pulled(&self) -> bool {
        self.copying.as_ref().is_some_and(|copying| copying.is_pulled)
    }

    fn owns(&self, account: AccountId) -> bool {
        self.applied.ledger.view().map().owner_of(account) == Some(self.applied.group)
    }

    fn outcome(&self, number: usize) -> Option<Answer> {
        let outcome = self.applied.sides[number].outcome;
        outcome.map(|outcome| if outcome == Outcome::Committed { Answer::Committed } else { Answer::Rejected })
    }
}

impl State {
    /// Notes what a group has just applied, and ends an export whose move is decided.
    pub(super) fn note_facts(&mut self, index: usize) {
        let group = &mut self.groups[index];
        for (number, sides) in group.applied.shard_state.posted.iter().enumerate() {
            for (fact, count) in self.facts.posted[number].iter_mut().zip(sides) {
                *fact |= *count > 0;
            }
            let outcome = group.outcome(number).filter(|_| group.owns(transfer(number as u8).debit));
            self.facts.outcomes[number] = self.facts.outcomes[number].or(outcome);
        }
        group.copying = group.copying.take().filter(|copying| copying.export.is_wanted(&group.applied.ledger));
    }

    fn shard_states(&self) -> impl Iterator<Item = &ShardState> {
        self.groups.iter().map(|group| &group.applied.shard_state)
    }

    fn has_phase(&self, is: fn(DeparturePhase) -> bool) -> bool {
        self.shard_states().flat_map(|group| &group.departures).any(|record| is(record.phase))
    }

    /// Whether no record or copy is left, unless an operator has paused the move.
    pub(super) fn has_no_move(&self) -> bool {
        self.shard_states().all(|group| group.departures.is_empty() && group.arrivals.is_empty())
            || self.has_phase(|phase| matches!(phase, DeparturePhase::Paused(_)))
    }
}

impl CommitModel {
    /// Gives a node the owners in the other group's log.
    pub(super) fn announce_owners(&self, state: &mut State, node: usize) {
        let map = state.groups[1 - node / 2].applied.ledger.view().map().clone();
        state.usage.heard[node] = map.epoch.0 as u8;
        self.step_node(state, node, &NodeInput::Announced(map.moved()));
    }

    pub(super) fn move_actions(&self, state: &State, actions: &mut Vec<Action>) {
        // Announcements matter only to coordinators, and the first node of a group leads unless there are elections.
        let listens = |node: &usize| self.setup.across && (node.is_multiple_of(2) || self.options.elections > 0);
        let epoch = |node: usize| state.groups[1 - node / 2].applied.ledger.view().map().epoch.0 as u8;
        let is_behind = |node: &usize| epoch(*node) > state.usage.heard[*node].max(1);
        actions.extend((0..state.nodes.len()).filter(listens).filter(is_behind).map(Action::Hear));
        for (index, group) in state.groups.iter().enumerate() {
            if group.is_pulled() {
                actions.push(Action::Export(index));
            }
            // Once to each group, even after an answer: a copy of the request may be late.
            let unasked = (0..).zip(&state.clients).filter(|(_, client)| !client.asked[index]);
            let holdings = &group.applied.shard_state;
            let is_likely = |number: u8| {
                group.owns(transfer(number).debit) || !holdings.arrivals.is_empty() || !holdings.departures.is_empty()
            };
            actions.extend(
                unasked.filter(|(number, _)| is_likely(*number)).map(|(number, _)| Action::SubmitTo(number, index)),
            );
            let Some(generation) = holdings.generation.filter(|_| state.usage.orders < self.options.orders) else {
                continue;
            };
            let start = MoveAction::Start(Destination::new(GROUPS[1 - index]));
            let possible = match holdings.undecided().map(|record| record.phase) {
                None => vec![start],
                Some(DeparturePhase::Paused(_)) => vec![start, MoveAction::Cancel(Nothing {})],
                Some(_) => vec![MoveAction::Pause(Nothing {}), MoveAction::Cancel(Nothing {})],
            };
            let order = |action| Action::Order(index, MoveOrder { shard: SHARD, generation, action });
            actions.extend(possible.into_iter().map(order));
        }
    }

    /// A transfer goes to the coordinator if the group has only its debit account; otherwise straight into the log.
    pub(super) fn submit_to(&self, state: &mut State, number: u8, index: usize) {
        state.clients[usize::from(number)].asked[index] = true;
        let group = &mut state.groups[index];
        if group.owns(transfer(number).debit) && !group.owns(transfer(number).credit) {
            let leader = group.leader;
            return self.step_node(state, leader, &NodeInput::Request(number));
        }
        let submission = Submission { command: submit(CommandKind::Transfers, number), by: Grant::UNRESTRICTED };
        group.pending.push(Hashed::new(vec![Command::Client(submission)]));
    }

    /// Makes the piece that a group's mover has requested, if it has.
    pub(super) fn export(&self, state: &mut State, index: usize) {
        let group = &mut state.groups[index];
        let Some(copying) = group.copying.take_if(|copying| copying.is_pulled) else { return };
        if !copying.export.is_wanted(&group.applied.ledger) {
            return;
        }
        let make = || {
            let mut ledger = group.applied.ledger.clone();
            let mut export = copying.export.clone();
            if !export.is_in_round() {
                ledger.begin_round(&mut export);
            }
            let pulled = export.advance(&ledger, usize::MAX / 2).expect("it may examine all rows");
            (Hashed::new(ActiveExport { export, is_pulled: false }), pulled)
        };
        let key = digest(&(group.applied.digest(), copying.digest()));
        match self
            .piece_cache
            .get(key, || catch_unwind(AssertUnwindSafe(make)).map_err(|panic| panic_text(panic.as_ref())))
        {
            Ok((copying, pulled)) => {
                group.copying = Some(copying);
                let leader = group.leader;
                self.step_node(state, leader, &NodeInput::Pulled(Box::new(pulled)));
            }
            Err(text) => state.record_violation(text),
        }
    }
}

pub(super) fn always() -> Vec<Property<CommitModel>> {
    vec![
        Property::always("one owner, or a complete copy after the commit", |_, state: &State| has_one_owner(state)),
        Property::always("nothing is lost or doubled", |_, state: &State| keeps_facts(state)),
        Property::always("atomicity", |_, state: &State| is_atomic(state)),
        Property::always("no copy differs", |_, state: &State| {
            !state.has_phase(|phase| phase == DeparturePhase::Cancelled(CancelReason::CopyDiffers))
                && state.shard_states().flat_map(|group| &group.arrivals).all(|copy| copy.state != CopyState::Differs)
        }),
        Property::always("what is answered is what happened", |_, state: &State| answers_are_true(state)),
    ]
}

fn has_one_owner(state: &State) -> bool {
    match state.shard_states().filter(|group| group.generation.is_some()).count() {
        0 => state.shard_states().flat_map(|group| &group.arrivals).any(|copy| {
            let commits = |record: &Departure| {
                record.id == copy.stream.id && matches!(record.phase, DeparturePhase::Committed(_))
            };
            copy.state == CopyState::Complete && state.shard_states().flat_map(|group| &group.departures).any(commits)
        }),
        owners => owners == 1,
    }
}

/// The owner of an account has every side that was ever posted to it, once, and the first outcome of each of its ids.
fn keeps_facts(state: &State) -> bool {
    let keeps = |group: &Group, number: usize| {
        let sent = transfer(number as u8);
        let holdings = &group.applied.shard_state;
        let expected = |side: usize, account| u8::from(group.owns(account) && state.facts.posted[number][side]);
        holdings.posted[number] == [expected(0, sent.debit), expected(1, sent.credit)]
            && (!group.owns(sent.debit) || group.outcome(number) == state.facts.outcomes[number])
    };
    let is_kept = |group: &Group| (0..state.clients.len()).all(|number| keeps(group, number));
    state.groups.iter().all(|group| group.applied.shard_state.is_balanced && is_kept(group))
}

/// No side is posted unless the transfer is committed, and a side that is not posted then is held by its owner.
fn is_atomic(state: &State) -> bool {
    (0..state.clients.len()).all(|number| {
        let sent = transfer(number as u8);
        let is_held = state.groups.iter().any(|group| group.owns(sent.credit) && group.applied.sides[number].is_held);
        match (state.facts.outcomes[number], state.facts.posted[number]) {
            (Some(Answer::Committed), [debit, credit]) => debit && (credit || is_held),
            (_, posted) => posted == [false; 2],
        }
    })
}

/// All responses to a transfer are its outcome.
fn answers_are_true(state: &State) -> bool {
    state.clients.iter().zip(state.facts.outcomes).all(|(client, outcome)| {
        !client.has_conflicting_answers && (client.answer.is_none() || client.answer == outcome)
    })
}

/// What should happen, and the bounds that it needs.
pub(super) fn sometimes(bounds: &Options) -> Vec<Sometimes<CommitModel>> {
    let order = |one: Sometimes<CommitModel>| one.needs("--orders 1", bounds.orders > 0);
    let orders = |one: Sometimes<CommitModel>| one.needs("--orders 2", bounds.orders > 1);
    let command = |one: Sometimes<CommitModel>| order(one.needs("--commands 1", bounds.commands > 0));
    let election = |one: Sometimes<CommitModel>| order(one.needs("--elections 1", bounds.elections > 0));
    let across = |one: Sometimes<CommitModel>| command(one.needs("--across", bounds.across));
    vec![
        order(Sometimes::new("the shard arrives, and nothing is left of its move", |_, state: &State| {
            state.groups[1].applied.shard_state.generation.is_some() && state.has_no_move()
        })),
        command(Sometimes::new("a committed transfer is in the shard that has arrived", |_, state: &State| {
            let is_copied = !state.clients[0].asked[1] && state.groups[1].applied.shard_state.posted[0][0] == 1;
            is_copied && has_answer(state, Answer::Committed)
        })),
        command(Sometimes::new("the target commits a transfer that the source has refused", |_, state: &State| {
            let is_refused = state.clients[0].asked[0] && state.groups[0].outcome(0).is_none();
            is_refused && state.groups[0].pending.is_empty() && has_answer(state, Answer::Committed)
        })),
        across(Sometimes::new("a shard drains while a transfer is in doubt", |_, state: &State| {
            state.has_phase(|phase| matches!(phase, DeparturePhase::Draining(_)))
        }))
        // A bundle holds nothing at its home, so that takes the transfer in the other direction.
        .needs("--commands 3", !bounds.bundles || bounds.commands > 2),
        across(Sometimes::new("a shard leaves the home of an undecided bundle", |_, state: &State| {
            let target = &state.groups[1].applied;
            target.shard_state.generation.is_some() && target.sides[0].is_held && state.facts.outcomes[0].is_none()
        }))
        .needs("--bundles", bounds.bundles),
        election(Sometimes::new(
            "a new leader of the source opens the shard of a complete copy",
            |_, state: &State| {
                let is_complete =
                    state.groups[1].applied.shard_state.arrivals.iter().any(|copy| copy.state == CopyState::Complete);
                is_complete
                    && state.groups[0].round > 1
                    && state.has_phase(|phase| matches!(phase, DeparturePhase::Copying(_)))
            },
        )),
        election(Sometimes::new("the target fails over while no group has the shard", |_, state: &State| {
            state.groups[1].deposed.is_some() && state.shard_states().all(|group| group.generation.is_none())
        })),
        orders(Sometimes::new("a move is cancelled", |_, state: &State| {
            state.has_phase(|phase| matches!(phase, DeparturePhase::Cancelled(_)))
        })),
        orders(Sometimes::new("the shard comes back", |_, state: &State| {
            state.groups[0].applied.shard_state.generation == Some(ShardGeneration(3))
        })),
    ]
}
