//! Scripted tests of the two-phase commit roles. Each file in `scripts/` is a scenario, named after its claim, with
//! the complete trace.
//!
//! Groups g1 to g3 own the accounts 1 to 100, 101 to 200 and 201 to 300; g1 has the nodes n1 to n3, and so on. A script
//! begins with `coordinator` (of g1, on n1) or `participant` (of g2, on n4). A turn follows each command, except for
//! `at` (which sets the clock) and commands marked `+`. Notation: a transfer is `ID:DEBIT->CREDIT:AMOUNT`, a
//! transaction `ID@DEBIT`, an attempt `BALLOT#NUMBER`.

mod bundles;
mod cluster;
mod memory;
mod parse;
mod paths;
mod payments;
mod show;
mod steps;
mod users;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use drachma_ledger::output::TxnOutput;
use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, Origin, TransferId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::command::{
    Begin, ClientCommand, Command, CommandKind, Decide, Prepare, Resolve, Verdict,
};
use drachma_protocol::message::txn::{TxnMessage, Vote, VoteKind};
use drachma_protocol::model::{Grant, Key, Operation, OperationReply, Reason, Reply, Transaction, VALUE_LIMIT, Value};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Moment, Span, Time};
use drachma_protocol::wire::codec::to_vec;

use crate::coordinator::Coordinator;
use crate::golden;
use crate::participant::Participant;
use crate::role::local::LocalMessage;
use crate::role::{Effect, Input, Message, Role, Trace};
use crate::testing::{self, proposed, step};
use crate::two_phase_commit::TxnConfig;
use parse::Words;

/// The role under test, and its environment.
struct RoleFixture {
    me: Address,
    role: Box<dyn Role>,
    now: Time,
    deadline: Option<Time>,
    serve: parse::Records,
}

fn map() -> ShardMap {
    let range = |first: u128| AccountRange { first: AccountId(first), last: AccountId(first + 99) };
    ShardMap::new(Layout::Range(vec![range(1), range(101), range(201)]), vec![GroupId(1), GroupId(2), GroupId(3)])
}

fn config(me: Address) -> TxnConfig {
    let groups = (1..=3).map(|g: u16| (GroupId(g), (3 * g - 2..=3 * g).map(NodeId).collect()));
    TxnConfig {
        limit: 4,
        peer_limit: 3,
        bundles: 0,
        ping_after: None,
        ..TxnConfig::new(me, Routes::new(groups), map(), 7)
    }
}

/// A role on one of the nine nodes.
const fn at(node: u16, role: RoleKind) -> Address {
    Address { node: NodeId(node), group: GroupId(node.div_ceil(3)), role }
}

const COORDINATOR: Address = at(1, RoleKind::Coordinator);
const PARTICIPANT: Address = at(4, RoleKind::Participant);

/// A coordinator or a participant, whichever the configuration's address names.
fn role(config: TxnConfig) -> Box<dyn Role> {
    match config.me.role {
        RoleKind::Coordinator => Box::new(Coordinator::new(config)),
        _ => Box::new(Participant::new(config)),
    }
}

/// An input in the notation of the scripts.
fn input(me: Address, command: &str) -> Input {
    parse::input(me, command, &mut parse::Records::default())
}

/// A serving coordinator with room for 2,000 transactions.
fn serving_coordinator() -> Coordinator {
    let mut role = Coordinator::new(TxnConfig { limit: 2000, peer_limit: 2000, ..config(COORDINATOR) });
    step(&mut role, COORDINATOR, Time(0), [input(COORDINATOR, "serve ballot=5")]);
    role
}

/// What the coordinator proposes after an input and a turn.
fn proposals_after(role: &mut Coordinator, input: Input) -> Vec<Command> {
    proposed(&step(role, COORDINATOR, Time(0), [input, Input::Turn]))
}

/// Tells the coordinator what its replica has applied.
fn events(outputs: Vec<TxnOutput>) -> Input {
    Input::Message { from: at(1, RoleKind::Replica), message: Message::Local(LocalMessage::Events(outputs)) }
}

impl RoleFixture {
    fn new(kind: &str) -> RoleFixture {
        let config = match kind {
            "coordinator" => config(COORDINATOR),
            "coordinator with bundles" => TxnConfig { limit: 8, bundles: 1, ..config(COORDINATOR) },
            "coordinator with two bundles" => TxnConfig { limit: 8, bundles: 2, ..config(COORDINATOR) },
            "participant" => config(PARTICIPANT),
            other => panic!("a script begins with `coordinator` or `participant`, not `{other}`"),
        };
        RoleFixture {
            me: config.me,
            role: role(config),
            now: Time(0),
            deadline: None,
            serve: parse::Records::default(),
        }
    }

    /// Runs one command of a script, followed by a turn if `turn`, and returns its lines of the trace.
    fn run(&mut self, turn: bool, command: &str) -> Vec<String> {
        let mut lines = Vec::new();
        let mut words = Words::new(command);
        match words.verb() {
            "at" => {
                self.now = Time(0) + Span::from_millis(words.number());
                return lines;
            }
            "record" => self.serve.coordinated.push(words.record()),
            "doubt" => self.serve.in_doubt.push(words.doubt()),
            "open_bundle" => self.serve.bundle_votes.push(words.bundle_vote()),
            "ended_bundle" => self.serve.bundle_ends.push(words.bundle_end()),
            _ => {
                let input = parse::input(self.me, command, &mut self.serve);
                self.step(input, &mut lines);
            }
        }
        words.finish_if_local();
        if turn {
            self.step(Input::Turn, &mut lines);
        }
        let deadline = self.role.deadline();
        if deadline != self.deadline {
            lines.push(show::deadline(deadline));
            self.deadline = deadline;
        }
        lines
    }

    fn step(&mut self, input: Input, lines: &mut Vec<String>) {
        for effect in step(self.role.as_mut(), self.me, self.now, [input]) {
            // The commands show the time already; timer names are for statistics.
            if !matches!(&effect, Effect::Trace(Trace::Timer(_))) {
                lines.push(show::effect(&effect));
            }
        }
    }
}

fn play(name: &str) {
    let mut fixture = None;
    golden::script(&format!("two_phase_commit/scripts/{name}.txt"), |mark, command| match &mut fixture {
        None => {
            fixture = Some(RoleFixture::new(command));
            Vec::new()
        }
        Some(fixture) => fixture.run(mark == '>', command),
    });
}

macro_rules! scripts {
    ($($name:ident),+ $(,)?) => {
        $(#[test] fn $name() { play(stringify!($name)); })+

        #[test]
        fn every_script_is_played() {
            let played: BTreeSet<String> = [$(stringify!($name)),+].map(str::to_owned).into();
            let found: BTreeSet<String> = golden::names("two_phase_commit/scripts").into_iter().collect();
            assert_eq!(played, found);
        }
    };
}

scripts! {
    a_participant_tells_its_date_with_its_vote,
    the_decision_has_the_latest_date_of_all_groups,
    a_batch_that_does_not_fit_waits_for_places,
    a_begin_that_is_late_is_kept_until_its_fate_is_known,
    a_bundle_is_answered_after_one_round,
    a_bundle_that_its_home_does_not_know_is_aborted,
    a_bundle_that_its_target_skips_is_probed_for,
    a_missing_vote_holds_up_only_its_own_items,
    a_transfer_that_waits_delays_no_other_of_a_request_at_once,
    a_credit_account_that_nobody_owns_is_rejected_by_the_own_group,
    a_decided_record_of_one_group_is_forgotten_t5,
    a_decision_never_overtakes_its_begin,
    a_decision_of_another_leader_is_told_as_replayed,
    a_deposed_coordinator_answers_and_redirects,
    a_deposed_participant_redirects,
    a_group_at_work_gets_no_copies,
    a_group_is_probed_when_its_leader_or_the_connection_is_lost,
    a_late_prepare_is_judged_by_the_ledger,
    a_lost_acknowledgement_is_repeated_from_applied_state,
    a_new_leader_repeats_the_stored_ends_and_aborts_the_rest,
    a_new_leader_of_a_home_gets_each_vote_once,
    a_new_leader_of_a_home_is_asked_at_once_t1,
    a_new_leader_is_asked_about_what_its_followers_were_asked_t1,
    an_inquiry_skips_dead_nodes_and_follows_one_hint_t1,
    a_new_participant_answers_from_state,
    a_new_term_refuses_what_waited_and_numbers_on,
    a_no_of_a_participant_rejects,
    a_participant_follows_the_coordinators_leader,
    a_participant_votes_on_a_bundle_and_asks_for_its_end,
    a_participant_without_a_majority_is_reported_as_unavailable,
    a_prepare_beyond_the_limit_is_dropped_and_a_resolve_never,
    a_prepare_is_proposed_once_and_its_vote_told_again,
    a_probe_for_lost_messages_is_not_postponed,
    a_probe_is_not_repeated_for_each_reply_of_two_leaders,
    a_probe_is_answered_with_what_is_missing,
    a_redirection_is_followed_at_once_but_not_for_ever,
    a_refusal_is_told_again_and_then_forgotten,
    a_rejection_is_the_first_in_the_order_of_the_transaction,
    a_request_that_comes_again_gets_the_same_answer,
    a_silent_leader_is_left_for_the_next_node,
    a_transfer_commits_when_all_have_voted_yes,
    a_turn_proposes_once,
    a_void_begin_is_tried_again,
    a_denial_ends_only_the_requests_of_its_user,
    the_denial_of_a_participant_is_an_abort,
    one_user_leaves_room_for_the_others,
    an_abort_is_sent_once_and_then_presumed,
    an_end_that_comes_to_nothing_is_tried_again,
    an_id_with_an_outcome_is_replayed,
    a_retry_begins_after_the_abort_is_applied,
    a_blocked_attempt_is_repeated_in_group_order,
    an_ordered_attempt_gets_its_time_again_in_each_group,
    a_new_leader_aborts_an_ordered_attempt_t3,
    expired_and_moved_are_no_answers,
    a_closed_home_has_aborted_what_is_still_in_doubt,
    a_closed_participant_has_acknowledged_and_votes_moved,
    a_closed_target_refuses_a_bundle_and_acknowledges_its_end,
    routes_follow_new_members_and_new_groups,
    inquiries_are_answered_by_the_table,
    lost_after_begin_and_late_the_attempt_is_aborted_t3,
    lost_after_begin_the_attempt_goes_on_t2,
    lost_after_begin_while_its_own_vote_waits,
    lost_after_decide_everybody_is_told_again_t4,
    lost_after_its_own_refusal_the_attempt_ends_t2,
    lost_before_begin_an_orphan_is_told_to_abort_t1,
    malformed_requests_are_refused,
    of_several_requests_for_a_transfer_one_is_told_first,
    only_what_is_applied_is_acknowledged,
    other_content_under_a_known_id_is_never_begun,
    preparing_ends_at_three_quarters_of_the_deadline,
    proposals_of_an_earlier_leadership_do_not_confuse_the_next,
    the_target_hears_the_end_of_a_bundle_when_it_is_applied,
    the_decision_that_is_applied_first_stands,
    the_home_that_the_attempt_names_decides_g4,
    too_much_is_refused_and_what_relieves_it_is_not,
    what_a_bundle_refuses_goes_on_or_is_rejected,
    what_a_participant_lacks_is_sent_again,
    what_is_due_is_ended_by_the_coordinator_itself,
    what_is_due_waits_for_its_place,
    what_is_in_doubt_asks_and_never_lets_go,
    what_is_not_for_this_group_has_moved,
}

#[test]
fn a_large_batch_is_begun_in_slices() {
    let mut role = serving_coordinator();
    let transfers: Vec<String> = (1..=1100).map(|id| format!("{id}:1->101:1")).collect();
    let mut request = Some(input(COORDINATOR, &format!("request 1 {}", transfers.join(" "))));
    let mut turns = Vec::new();
    for _ in 0..4 {
        let effects = step(&mut role, COORDINATOR, Time(0), request.take().into_iter().chain([Input::Turn]));
        let begins: usize = effects.iter().map(|effect| show::effect(effect).matches("Begin").count()).sum();
        turns.push((begins, effects.iter().any(|effect| matches!(effect, Effect::Continue))));
    }
    assert_eq!(turns, [(512, true), (512, true), (76, false), (0, false)]);
}

/// What applying a command yields if everything goes well.
fn applied(command: Command) -> Vec<TxnOutput> {
    let voted = |txn, attempt| {
        let vote = VoteKind::Yes;
        let values = Vec::new();
        TxnOutput::Voted { txn, attempt, vote, at: Moment::default(), values }
    };
    match command {
        Command::Begin(Begin { txn, attempt, .. }) => vec![TxnOutput::Begun { txn, attempt }, voted(txn, attempt)],
        Command::Prepare(Prepare { txn, attempt, .. }) => vec![voted(txn, attempt)],
        Command::Decide(Decide { txn, attempt, verdict, at, replies }) => {
            vec![TxnOutput::Decided { txn, attempt, verdict, leader: attempt.ballot, at, replies, revision: None }]
        }
        Command::Resolve(Resolve { txn, attempt, .. }) => vec![TxnOutput::Resolved { txn, attempt }],
        Command::Forget(_) => Vec::new(),
        other => panic!("{other:?} is not for two-phase commit"),
    }
}

/// A batch takes seconds, because each group applies only two commands per millisecond, and one of them applies nothing
/// for a while. No message is sent twice.
#[test]
fn a_slow_group_causes_no_resends() {
    const BATCH: usize = 2000;
    let ends = [COORDINATOR, PARTICIPANT];
    let mut roles = ends.map(|me| role(TxnConfig { limit: BATCH, peer_limit: BATCH, ..config(me) }));
    let mut inputs = ends.map(|me| vec![input(me, "serve ballot=5")]);
    let transfers: Vec<String> = (1..=BATCH).map(|id| format!("{id}:1->101:1")).collect();
    let request = format!("request 1 deadline=60000 {}", transfers.join(" "));
    inputs[0].push(input(COORDINATOR, &request));
    let mut proposed = [VecDeque::new(), VecDeque::new()];
    let mut sent = BTreeMap::<&str, usize>::new();

    // Side 0 is the coordinator, and side 1 the participant. Run both until the client gets its response.
    for millis in 0.. {
        let now = Time(0) + Span::from_millis(millis);
        for side in 0..2 {
            let is_stalled = side == 1 && (500..1_500).contains(&millis);
            let ready = if is_stalled { 0 } else { proposed[side].len().min(2) };
            let events = proposed[side].drain(..ready).flat_map(applied).collect();
            let from = Address { role: RoleKind::Replica, ..ends[side] };
            let events = Input::Message { from, message: Message::Local(LocalMessage::Events(events)) };
            let all = std::mem::take(&mut inputs[side]).into_iter().chain([events, Input::Timer, Input::Turn]);
            for effect in step(roles[side].as_mut(), ends[side], now, all) {
                match effect {
                    Effect::Send { message: message @ Message::Txn(_), .. } => {
                        let Message::Txn(kind) = &message else { continue };
                        *sent.entry(kind.kind()).or_default() += 1;
                        inputs[1 - side].push(Input::Message { from: ends[side], message });
                    }
                    Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => {
                        proposed[side].extend(commands);
                    }
                    Effect::Reply { .. } => {
                        assert!(millis > 2_000, "it takes longer than all intervals");
                        let copies = ["Prepare", "Vote", "Resolve"].map(|kind| sent[kind] - BATCH);
                        assert_eq!(copies[..2], [0; 2], "{sent:?}");
                        // An inquiry may cross the decision.
                        assert!(copies[2] < BATCH / 50, "{sent:?}");
                        assert!(sent["Probe"] < 200 && sent["Inquire"] <= BATCH, "{sent:?}");
                        return;
                    }
                    _ => {}
                }
            }
        }
    }
}

/// The decision on a transaction that reads this many values of maximum size in each of two groups.
fn decision_on(reads: [usize; 2]) -> Verdict {
    let map = map();
    let reads_of = |group: u16, count: usize| {
        let keys = (0..).map(|n| Key::new(format!("k{n}")).expect("a key"));
        keys.filter(|key| map.owner_of_key(key) == GroupId(group)).take(count).map(Operation::Get).collect::<Vec<_>>()
    };
    let operations = [reads_of(1, reads[0]), reads_of(2, reads[1])].concat();
    let value = Value::new(vec![0; VALUE_LIMIT]).expect("a value");
    let yields = |operations: std::ops::Range<usize>| -> Vec<OperationReply> {
        let one =
            |operation| OperationReply { operation: operation as u32, reply: Reply::Value(Some(value.clone().into())) };
        operations.map(one).collect()
    };
    let own = yields(0..reads[0]);
    let other = yields(reads[0]..operations.len());
    let transaction = Transaction::new(TransferId(7), Vec::new(), operations);
    let command = ClientCommand {
        kind: CommandKind::TransactionAcross,
        deadline: Span::from_millis(2000),
        epoch: Epoch(1),
        count: 1,
        body: to_vec(&transaction).into(),
    };
    let request = Request { group: COORDINATOR.group, call: Call::Command(command) };
    let mut role = serving_coordinator();
    let request = Input::Request { origin: Origin::default(), request, by: Grant::UNRESTRICTED };
    let [Command::Begin(begin)] = &proposals_after(&mut role, request)[..] else { panic!("a transaction begins") };

    // Both groups vote yes, each with the values that it has read.
    let txn = begin.txn;
    let attempt = begin.attempt;
    let vote = VoteKind::Yes;
    let at = Moment::default();
    let voted = TxnOutput::Voted { txn, attempt, vote, at, values: own };
    let own_vote = events(vec![TxnOutput::Begun { txn, attempt }, voted]);
    assert_eq!(proposals_after(&mut role, own_vote), [], "the other group must vote");
    let vote = Vote { txn, attempt, group: GroupId(2), vote, at, values: other };
    let other_vote = Input::Message { from: PARTICIPANT, message: Message::Txn(TxnMessage::Vote(vote)) };
    match &proposals_after(&mut role, other_vote)[..] {
        [Command::Decide(decide)] => decide.verdict,
        other => panic!("{other:?}"),
    }
}

/// A decided transaction must get a response. That has at most 2 MiB of replies: seven values of 256 KiB fit, and nine
/// do not.
#[test]
fn a_transaction_whose_replies_exceed_a_response_is_rejected() {
    assert_eq!(decision_on([4, 3]), Verdict::Commit);
    assert_eq!(
        decision_on([5, 4]),
        Verdict::Reject(Reason::TooLarge.into()),
        "the replies of each group alone would fit"
    );
}
