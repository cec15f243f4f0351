//! Runs the mover scripts: g1 and g2, each a real ledger and a real mover on one node, with a network in between.
//!
//! ```text
//! > move | pause | cancel [to=G] [rate=N]    an order for shard s0, which g1 owns at first
//! > accounts NUMBER [host=S]                 an order to move accounts 1, 2 and 11 from s0 to a shard of g2
//! > two                                      begins anew; g1 also has s2, and `move` and `write` take `shard=2`
//! > wait MS                                  time passes
//! > delay MS                                 from now on, a message takes this long
//! > lose KIND                                the next message of this kind is lost
//! > cut | heal                               all messages are lost, or none
//! > hold | release                           a transfer in s0 is prepared for g2, or aborted
//! > write N                                  g1 applies N transfers in s0
//! > load N MS                                it does so every 5 ms, for this long or until s0 has left
//! > lead G                                    a new leader starts
//! > raise G                                  the group finalizes an upgrade to the test format version
//! > room BYTES                               g2 has this much free disk space
//! > owner G                                  this group must have s0
//! > close                                    the order to close g1
//! > closed G                                 the other group learns that this one is closed
//! > brief                                    from now on, messages are not shown
//! > status                                    what operators see
//! ```
//!
//! The output has the time, and what each group logs, sends and answers. A proposal is applied at once; a message takes
//! 1 ms at first.

use std::collections::{BTreeMap, VecDeque};

use drachma_ledger::output::TxnOutput;
use drachma_ledger::{Ledger, MoveExport};
use drachma_protocol::format::NEXT;
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, Epoch, GroupId, MoveId, NodeId, Origin, ReplicaId, ShardGeneration, ShardId,
    TransferId, TxnId,
};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{
    Capacity, ClientCommand, Command, CommandKind, EntryContent, LeaderStart, Prepare, Resolve, Verdict,
};
use drachma_protocol::message::moves::{
    AccountMove, AccountOrder, Destination, MoveAction, MoveCommand, MoveMessage, MoveOrder, MoveOutput, PieceRequest,
};
use drachma_protocol::message::operator::{MoveAccountsCall, MoveCall, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Action, Grant, Members, Transfer};
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Moment, Span, Time};
use drachma_protocol::wire::codec::{Nothing, to_vec};

use super::Mover;
use crate::role::local::Serve;
use crate::role::{Effect, Input, LocalMessage, Message, Role};
use crate::testing;
use crate::two_phase_commit::TxnConfig;

fn map() -> ShardMap {
    let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
    ShardMap::new(Layout::Range(vec![range(1, 10), range(11, 20)]), vec![GroupId(1), GroupId(2)])
}

fn address(group: usize) -> Address {
    Address { node: NodeId(group as u16 + 1), group: GroupId(group as u16 + 1), role: RoleKind::Mover }
}

fn transfer(id: u128, debit: u128, credit: u128) -> Transfer {
    let id = TransferId(id);
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
}

struct Group {
    ledger: Ledger,
    mover: Mover,
    exports: BTreeMap<MoveId, MoveExport>,
}

/// Both groups and the network. A group is identified by its index: 0 for g1, and 1 for g2.
struct World {
    now: Time,
    groups: [Group; 2],
    inputs: VecDeque<(usize, Input)>,
    /// The messages in flight, each with its arrival time and its receiver.
    network: VecDeque<(Time, usize, TxnMessage)>,
    delay: Span,
    is_cut: bool,
    is_brief: bool,
    /// The kinds of message whose next one is lost.
    lose: Vec<String>,
    /// The number of transfers so far, which is also the last id.
    written: u128,
    trace: Vec<String>,
}

impl World {
    fn new(map: &ShardMap) -> World {
        let group = |index| {
            let routes = Routes::new([0, 1].map(|index| (address(index).group, vec![address(index).node])));
            let genesis = testing::genesis(address(index).group, map.clone(), 30);
            let mover =
                Mover::new(TxnConfig { ping_after: None, ..TxnConfig::new(address(index), routes, map.clone(), 7) });
            Group { ledger: Ledger::with_parts(1, &genesis, 1), mover, exports: BTreeMap::new() }
        };
        let mut world = World {
            now: Time(0),
            groups: [0, 1].map(group),
            inputs: VecDeque::new(),
            network: VecDeque::new(),
            delay: Span::from_millis(1),
            is_cut: false,
            is_brief: false,
            lose: Vec::new(),
            written: 0,
            trace: Vec::new(),
        };
        for group in 0..2 {
            world.lead(group);
        }
        world.settle();
        world
    }

    fn record(&mut self, group: usize, text: &str) {
        self.trace.push(format!("  {:>5} ms  g{} {text}", self.now.0 / 1000, group + 1));
    }

    fn local(&mut self, group: usize, message: LocalMessage) {
        self.inputs.push_back((group, Input::Message { from: address(group), message: Message::Local(message) }));
    }

    fn apply(&mut self, group: usize, content: EntryContent) {
        let ledger = &mut self.groups[group].ledger;
        let epoch = ledger.view().map().epoch;
        let events = testing::apply(ledger, self.now, content);
        let map = ledger.view().map().clone();
        if map.epoch != epoch {
            self.record(group, &format!("has s0 at {} in {}", map.generations[0], map.owners[0]));
            self.local(group, LocalMessage::Owners(map.moved()));
        }
        for event in events.into_iter().filter(|event| matches!(event, TxnOutput::Move(_))) {
            if let TxnOutput::Move(MoveOutput::Changed(record)) = &event {
                self.record(group, &format!("is {}", record.phase.kind().to_lowercase()));
            }
            self.local(group, LocalMessage::Events(vec![event]));
        }
    }

    fn lead(&mut self, group: usize) {
        let ballot = Ballot { round: self.groups[group].ledger.view().leader().round + 1, replica: ReplicaId(1) };
        self.apply(
            group,
            EntryContent::LeaderStart(LeaderStart { ballot, members: None, capacity: Capacity::default() }),
        );
        let Group { ledger, exports, .. } = &mut self.groups[group];
        exports.clear();
        let serve = Serve {
            ballot,
            time: ledger.time(),
            date: ledger.date(),
            departures: ledger.view().departures(),
            format_version: ledger.format_version(),
            ..testing::serve(ledger.view().map().clone())
        };
        self.local(group, LocalMessage::Serve(serve));
    }

    fn pull(&mut self, group: usize, pull: PieceRequest) {
        let Group { ledger, exports, .. } = &mut self.groups[group];
        let export = exports.entry(pull.stream.id).or_insert_with(|| MoveExport::new(pull, 1));
        if !export.is_wanted(ledger) {
            return;
        }
        if !export.is_in_round() {
            ledger.begin_round(export);
        }
        let response = export.advance(ledger, 1 << 20).expect("a small shard");
        self.local(group, LocalMessage::Pulled(response));
    }

    fn send(&mut self, group: usize, message: TxnMessage) {
        let (kind, detail) = match &message {
            TxnMessage::Move(step @ MoveMessage::Piece(piece)) => {
                (step.kind(), format!(" {}{}", piece.number, if piece.seal.is_some() { ", sealed" } else { "" }))
            }
            TxnMessage::Move(step @ MoveMessage::Progress(progress)) => {
                (step.kind(), format!(" {} {:?}", progress.pieces, progress.state))
            }
            TxnMessage::Move(step) => (step.kind(), String::new()),
            other => (other.kind(), String::new()),
        };
        let lost = self.lose.iter().position(|lost| lost == kind).map(|at| self.lose.remove(at));
        let is_lost = self.is_cut || lost.is_some();
        if !self.is_brief {
            self.record(group, &format!("sends {kind}{detail}{}", if is_lost { " (lost)" } else { "" }));
        }
        if !is_lost && matches!(message, TxnMessage::Move(_)) {
            self.network.push_back((self.now + self.delay, 1 - group, message));
        }
    }

    fn execute(&mut self, group: usize, effect: Effect) {
        match effect {
            Effect::Continue => self.inputs.push_back((group, Input::Timer)),
            Effect::Send { to, message: Message::Txn(message) } => {
                assert_eq!(to.node, address(1 - group).node, "messages go to the leader");
                self.send(group, message);
            }
            Effect::Send { message: Message::Local(LocalMessage::Pull(pull)), .. } => self.pull(group, pull),
            Effect::Send { message: Message::Local(LocalMessage::OpenShards(open)), .. } => {
                self.record(
                    group,
                    &format!(
                        "takes early acknowledgements for {:?}",
                        open.iter().map(|shard| shard.0).collect::<Vec<_>>()
                    ),
                );
            }
            Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => {
                for command in &commands {
                    match command {
                        Command::Move(MoveCommand::Import(_) | MoveCommand::Expect(_)) => {}
                        Command::Move(command) => self.record(group, &format!("logs {}", command.kind())),
                        other => panic!("{other:?}"),
                    }
                }
                self.apply(group, EntryContent::Commands(commands));
            }
            Effect::Reply { response: Response::Operator(OperatorAnswer::Moves(page)), .. } => {
                for status in page.accounts {
                    self.record(
                        group,
                        &format!(
                            "shows order {}: {} accounts, {:?}",
                            status.order, status.accounts, status.progress.phase
                        ),
                    );
                }
                for status in page.moves {
                    let waits = status.waits_for.map_or(String::new(), |group| format!(" for {group}"));
                    self.record(
                        group,
                        &format!(
                            "shows {} to {}: {:?}{waits}, {} attempts",
                            status.shard, status.target, status.phase, status.attempts
                        ),
                    );
                }
            }
            Effect::Reply {
                response: Response::Operator(OperatorAnswer::Move(done) | OperatorAnswer::MoveAccounts(done)),
                ..
            } => {
                self.record(group, &format!("answers {:?}", done.result));
            }
            Effect::Reply { response: Response::Operator(OperatorAnswer::Close(done)), .. } => {
                self.record(group, &format!("answers {:?}", done.result));
            }
            Effect::Reply { response, .. } => panic!("{response:?}"),
            _ => {}
        }
    }

    /// Handles all inputs, each followed by a turn.
    fn settle(&mut self) {
        while let Some((group, input)) = self.inputs.pop_front() {
            let mover = &mut self.groups[group].mover;
            let mut effects = testing::step(mover, address(group), self.now, [input]);
            if self.inputs.iter().all(|(other, _)| *other != group) {
                effects.extend(testing::step(mover, address(group), self.now, [Input::Turn]));
                assert!(mover.deadline().is_none_or(|due| due > self.now), "nothing is left that is due");
            }
            for effect in effects {
                self.execute(group, effect);
            }
        }
    }

    fn wait(&mut self, span: Span) {
        let until = self.now + span;
        loop {
            let timers = self.groups.iter().filter_map(|group| group.mover.deadline());
            let Some(next) = timers.chain(self.network.front().map(|(at, ..)| *at)).min().filter(|next| *next <= until)
            else {
                self.now = until;
                return;
            };
            self.now = next;
            while let Some((_, to, message)) = self.network.pop_front_if(|(at, ..)| *at <= next) {
                self.inputs.push_back((to, Input::Message { from: address(1 - to), message: Message::Txn(message) }));
            }
            self.inputs.extend([(0, Input::Timer), (1, Input::Timer)]);
            self.settle();
        }
    }

    fn call(&mut self, call: OperatorCall) {
        let request = Request { group: GroupId(1), call: Call::Operator(call) };
        self.inputs.push_back((0, Input::Request { origin: Origin::default(), request, by: Grant::UNRESTRICTED }));
    }

    fn order(&mut self, shard: u16, action: MoveAction) {
        self.call(OperatorCall::Move(MoveCall {
            order: MoveOrder { shard: ShardId(shard), generation: ShardGeneration(1), action },
        }));
    }

    fn order_accounts(&mut self, number: u64, host: ShardId) {
        let accounts = [1, 2, 11].map(|id| AccountMove { account: AccountId(id), from: ShardId(0), host }).into();
        let order = AccountOrder { number, action: MoveAction::Start(Destination::new(GroupId(2))), accounts };
        self.call(OperatorCall::MoveAccounts(MoveAccountsCall { order }));
    }

    /// Prepares a transfer from g2 into the shard, or aborts it.
    fn hold(&mut self, is_held: bool) {
        let action = Action::from(transfer(1, 11, 1));
        let txn = TxnId { id: TransferId(1), first: AccountId(11) };
        let attempt = Attempt { generation: ShardGeneration(1), home: GroupId(2), ..Attempt::default() };
        let participants = action.participants(&map());
        let deadline = Span(1);
        let by = Grant::UNRESTRICTED;
        let command = if is_held {
            Command::Prepare(Prepare {
                txn,
                attempt,
                is_ordered: true,
                participants,
                action: action.into(),
                deadline,
                by,
            })
        } else {
            Command::Resolve(Resolve {
                txn,
                attempt,
                verdict: Verdict::Abort,
                at: Moment::default(),
                values: Vec::new(),
            })
        };
        self.apply(0, EntryContent::Commands(vec![command]));
    }

    fn write(&mut self, shard: u16, count: u32) {
        let ids = self.written + 1..=self.written + u128::from(count);
        let first = u128::from(shard) * 10;
        self.written = *ids.end();
        // The transfers go back and forth between two accounts, so neither runs out of money.
        let body =
            to_vec(&ids.map(|id| transfer(id, first + 2 + id % 2, first + 3 - id % 2)).collect::<Vec<_>>()).into();
        let kind = CommandKind::Transfers;
        let command = ClientCommand { kind, deadline: Span(1), epoch: Epoch(1), count, body };
        self.apply(0, EntryContent::Commands(vec![Command::client(command, Grant::UNRESTRICTED)]));
    }

    fn load(&mut self, count: u32, span: Span) {
        let until = self.now + span;
        while self.now < until && self.groups[0].ledger.view().map().owners[0] == GroupId(1) {
            self.write(0, count);
            self.wait(Span::from_millis(5));
        }
    }

    fn command(&mut self, line: &str) -> Vec<String> {
        let words: Vec<&str> = line.split(' ').collect();
        let key = |name: &str| words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        let shard = key("shard").map_or(0, |shard| shard.parse().unwrap());
        let index = |group: &str| usize::from(group.parse::<GroupId>().unwrap().0) - 1;
        match words[0] {
            "two" => {
                let ranges =
                    [1, 11, 21].map(|first| AccountRange { first: AccountId(first), last: AccountId(first + 9) });
                *self = World::new(&ShardMap::new(Layout::Range(ranges.into()), [1, 2, 1].map(GroupId).into()));
            }
            "move" => {
                let mut to = Destination::new(key("to").map_or(GroupId(2), |to| to.parse().unwrap()));
                to.bytes_per_second = key("rate").map_or(to.bytes_per_second, |rate| rate.parse().unwrap());
                self.order(shard, MoveAction::Start(to));
            }
            "accounts" => self.order_accounts(
                words[1].parse().unwrap(),
                ShardId(key("host").map_or(1, |host| host.parse().unwrap())),
            ),
            "pause" => self.order(shard, MoveAction::Pause(Nothing {})),
            "cancel" => self.order(shard, MoveAction::Cancel(Nothing {})),
            "status" => self.call(OperatorCall::Moves(NoArguments {})),
            "close" => self.call(OperatorCall::Close(NoArguments {})),
            "closed" => {
                let open = GroupFact::bootstrap(words[1].parse().unwrap(), Vec::new(), Vec::new());
                let other = 2 - usize::from(open.group.0);
                self.inputs.push_back((other, Input::Groups(vec![GroupFact { stage: GroupStage::Closed, ..open }])));
            }
            "room" => self.local(1, LocalMessage::FreeSpace(words[1].parse().unwrap())),
            "wait" => self.wait(Span::from_millis(words[1].parse().unwrap())),
            "delay" => self.delay = Span::from_millis(words[1].parse().unwrap()),
            "lose" => self.lose.push(words[1].to_owned()),
            "brief" => self.is_brief = true,
            "cut" | "heal" => self.is_cut = words[0] == "cut",
            "hold" | "release" => self.hold(words[0] == "hold"),
            "write" => self.write(shard, words[1].parse().unwrap()),
            "load" => self.load(words[1].parse().unwrap(), Span::from_millis(words[2].parse().unwrap())),
            "lead" => self.lead(index(words[1])),
            "raise" => {
                let group = index(words[1]);
                self.groups[group].exports.clear(); // A replica replaces them when the next stream pulls.
                self.apply(group, EntryContent::Members(Members { format_version: NEXT, ..Members::default() }));
            }
            "owner" => {
                let group = index(words[1]);
                assert_eq!(self.groups[group].ledger.view().map().owners[0], address(group).group);
            }
            other => panic!("no command {other}"),
        }
        self.settle();
        std::mem::take(&mut self.trace)
    }
}

#[test]
fn the_silence_after_a_response_does_not_count_against_a_leader() {
    let mut world = World::new(&map());
    // g2 knows a second node of g1, to which it would turn if it suspected the leader.
    let routes = Routes::new([(GroupId(1), vec![NodeId(1), NodeId(3)]), (GroupId(2), vec![NodeId(2)])]);
    world.groups[1].mover = Mover::new(TxnConfig { ping_after: None, ..TxnConfig::new(address(1), routes, map(), 7) });
    for line in ["lead g2", "move", "wait 1000", "owner g2"] {
        world.command(line);
    }

    // Move the shard back, long after g2's last response. The fixture asserts that every message goes to the leader.
    let back = MoveOrder {
        shard: ShardId(0),
        generation: ShardGeneration(2),
        action: MoveAction::Start(Destination::new(GroupId(1))),
    };
    world.apply(1, EntryContent::Commands(vec![Command::Move(MoveCommand::Order((1, back)))]));
    world.settle();
    world.command("wait 40");
    world.command("owner g1");
}

macro_rules! scripts {
    ($($name:ident),+ $(,)?) => {$(
        #[test]
        fn $name() {
            let mut world = World::new(&map());
            crate::golden::script(
                concat!("mover/scripts/", stringify!($name), ".txt"),
                |_, line| world.command(line)
            );
        }
    )+};
}

scripts!(
    a_copy_is_given_up_when_the_disk_of_the_target_runs_out,
    a_shard_that_the_disk_of_the_target_cannot_hold_is_refused,
    a_repeated_offer_needs_no_room_for_what_is_copied,
    a_shard_is_copied_frozen_and_handed_over,
    a_move_waits_for_its_source_when_the_target_is_raised,
    a_move_waits_for_its_target_when_the_source_is_raised,
    accounts_are_handed_over_or_skipped_if_the_target_lacks_their_host,
    lost_pieces_are_sent_again_when_the_target_lacks_them,
    the_pace_is_kept_and_a_pause_stops_the_copy,
    a_resumed_move_catches_up_before_it_stops_writes,
    the_window_grows_with_the_rate,
    a_long_path_gets_a_larger_window_and_no_piece_twice,
    two_moves_share_the_rate_of_their_group,
    two_moves_hand_over_one_at_a_time,
    a_new_leader_of_the_source_begins_a_new_stream,
    the_seal_of_a_failed_attempt_does_not_count,
    each_attempt_gets_twice_the_time,
    a_shard_moves_although_clients_write_faster_than_its_rate,
    a_group_closes_when_its_last_move_is_acknowledged,
    a_move_to_a_closed_group_is_cancelled,
    a_closed_target_has_acknowledged_the_decision,
    the_decision_is_repeated_until_it_is_acknowledged,
);
