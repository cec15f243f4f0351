//! Measures the cost of each part of the throughput path, without disks, sockets or threads.
//!
//! `cargo bench -p drachma-actors` prints the time per transfer in each part. With a part and a number of rounds it
//! runs only that, so that a profiler can count instructions: subtract those of N rounds from those of 2N.
//!
//! The part [`stages`] prints a table instead: the serial time, log commands and log bytes of an ordinary payment.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "only the roles have no clock")]

mod cluster;
mod named;
mod stages;

use std::hint::black_box;
use std::time::Instant;

use bytes::Bytes;
use drachma_actors::replica::Replica;
use drachma_actors::role::{Effect, Effects, Input, Message, Role};
use drachma_ledger::output::{ApplyOutput, TxnOutput};
use drachma_ledger::{Genesis, Ledger, LedgerLimits};
use drachma_protocol::ids::{
    AccountId, Ballot, BundleId, Epoch, GroupId, Incarnation, NodeId, ReplicaId, Slot, TransferId,
};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::bundle::{BUNDLE_LIMIT, Bundle, BundleDecide, BundleItem};
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Entry, EntryContent, FORMAT};
use drachma_protocol::message::paxos::{Accept, Prepare, Synchronise};
use drachma_protocol::model::{
    Action, Condition, Grant, Key, KeyCondition, Operation, PlaceHold, Put, Transaction, Transfer, Value,
};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, LogTime, Span, Time};
use drachma_protocol::wire::codec::{Encode, from_slice, to_vec};

use cluster::Cluster;
use named::Shape;

const GROUP: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
const ACCOUNTS: u64 = 10_000;
/// Transfers in a large batch, and in a round of small ones.
const BATCH: usize = 8189;
const SINGLES: usize = 1024;

/// Generates transfers between random accounts, with ascending ids.
struct TransferSource {
    rng: Rng,
    next: u128,
}

impl TransferSource {
    fn new() -> TransferSource {
        TransferSource { rng: Rng::new(1), next: 1 << 64 }
    }

    fn transfer(&mut self) -> Transfer {
        self.next += 1;
        let debit = self.rng.below(ACCOUNTS) + 1;
        let credit = debit % ACCOUNTS + 1;
        let debit = AccountId(debit.into());
        let credit = AccountId(credit.into());
        Transfer { id: TransferId(self.next), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
    }

    fn command(&mut self, transfers: usize) -> ClientCommand {
        let body: Vec<Transfer> = (0..transfers).map(|_| self.transfer()).collect();
        command(CommandKind::Transfers, transfers as u32, to_vec(&body).into())
    }

    fn entry(&mut self, commands: usize, transfers: usize) -> Bytes {
        let commands = (0..commands).map(|_| Command::client(self.command(transfers), Grant::UNRESTRICTED)).collect();
        let content = EntryContent::Commands(commands);
        to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }).into()
    }
}

fn command(kind: CommandKind, count: u32, body: Bytes) -> ClientCommand {
    let deadline = Span::from_millis(1_000);
    ClientCommand { kind, deadline, epoch: Epoch(1), count, body }
}

fn genesis() -> Genesis {
    genesis_of(GROUP, 1)
}

/// One of several groups with as many accounts each.
fn genesis_of(group: GroupId, groups: u64) -> Genesis {
    let range = |number: u64| AccountRange {
        first: AccountId(u128::from(number * ACCOUNTS) + 1),
        last: AccountId(u128::from((number + 1) * ACCOUNTS)),
    };
    let owners = [GROUP, OTHER].into_iter().take(groups as usize).collect();
    let map = ShardMap::new(Layout::Range((0..groups).map(range).collect()), owners);
    Genesis {
        group,
        map,
        accounts: groups * ACCOUNTS,
        initial_balance: 1 << 60,
        limits: LedgerLimits::default(),
        ancestors: Vec::new(),
    }
}

fn codec(rounds: usize) -> usize {
    let body = TransferSource::new().command(BATCH).body;
    for _ in 0..rounds {
        let transfers: Vec<Transfer> = from_slice(black_box(&body)).expect("it was just encoded");
        assert_eq!(black_box(to_vec(&transfers)).len(), body.len());
    }
    rounds * BATCH
}

fn apply(rounds: usize, commands: usize, transfers: usize) -> usize {
    let mut ledger = Ledger::new(1, &genesis());
    let mut source = TransferSource::new();
    let mut outputs = Vec::new();
    for _ in 0..rounds {
        ledger.begin(ledger.applied(), source.entry(commands, transfers));
        while !ledger.apply(512, &mut outputs) {}
        outputs.clear();
    }
    assert_eq!(ledger.view().totals().posted, (rounds * commands * transfers) as u64);
    rounds * commands * transfers
}

/// Applies an entry with one command of a bundle, and returns what the other group is told.
fn apply_bundle_command(ledger: &mut Ledger, command: Command) -> TxnOutput {
    let content = EntryContent::Commands(vec![command]);
    let mut outputs = Vec::new();
    ledger.begin(ledger.applied(), to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }));
    while !ledger.apply(512, &mut outputs) {}
    let Some(ApplyOutput::Txn(output)) = outputs.pop() else { panic!("each command has an output") };
    output
}

/// Two groups that vote on, decide and end a bundle of transfers from one to the other.
fn bundles(rounds: usize) -> usize {
    let mut ledgers = [GROUP, OTHER].map(|group| Ledger::new(1, &genesis_of(group, 2)));
    let [home, target] = &mut ledgers;
    let mut source = TransferSource::new();
    for number in 1..=rounds as u64 {
        let mut credits = Vec::new();
        let mut actions = Vec::new();
        for _ in 0..BUNDLE_LIMIT {
            let transfer = source.transfer();
            let transfer = Transfer { credit: AccountId(transfer.credit.0 + u128::from(ACCOUNTS)), ..transfer };
            let action = Action::from(transfer);
            BundleItem::of((&transfer).into(), &action, &[GROUP, OTHER], OTHER).encode(&mut credits);
            action.encode(&mut actions);
        }
        let id = BundleId { home: GROUP, target: OTHER, ballot: Ballot::default(), number };
        let bundle = Bundle { id, count: BUNDLE_LIMIT as u32, body: credits.into(), by: Default::default() };
        let TxnOutput::BundleVoted(vote) = apply_bundle_command(target, Command::Bundle(bundle)) else {
            panic!("the target votes")
        };
        let decide = BundleDecide {
            number,
            sequence: number,
            groups: [GROUP, OTHER].repeat(BUNDLE_LIMIT),
            votes: vec![vote],
            body: actions.into(),
            ..BundleDecide::default()
        };
        let TxnOutput::BundleDecided(mut decided) = apply_bundle_command(home, Command::BundleDecide(decide)) else {
            panic!("the home decides")
        };
        apply_bundle_command(target, Command::BundleEnd(decided.ends.remove(0)));
    }
    let posted = ledgers.map(|ledger| ledger.view().totals().posted);
    assert_eq!(posted, [(rounds * BUNDLE_LIMIT) as u64; 2]);
    rounds * BUNDLE_LIMIT
}

/// A follower that accepts entries, but does not apply them.
fn append(rounds: usize) -> usize {
    let mut replica = cluster::replica(0, genesis());
    let address = |node, role| Address { node, group: GROUP, role };
    let mut effects = Effects::new(address(NodeId(1), RoleKind::Replica));
    let ballot = Ballot { round: 1, replica: ReplicaId(2) };
    let from = address(NodeId(2), RoleKind::Leader);
    let start = Slot(0);
    let sync =
        Synchronise { ballot, from: start, start, entries: Vec::new(), last: true, chosen: start, process_nonce: 1 };
    let accepted = Ballot::default();
    let incarnation = Incarnation(2);
    let prepare = Prepare { ballot, accepted, length: start, chosen: start, incarnation, request_number: 1 };
    let mut now = Time(0);
    let mut appended = 0;
    let mut step = |replica: &mut Replica, message| {
        now = now + Span(1);
        replica.step(now, Input::Message { from, message: Message::Paxos(message) }, &mut effects);
        while let Some(effect) = effects.pop() {
            if let Effect::Persist { token, records } = effect {
                appended += records.iter().filter(|record| matches!(record, WalRecord::Accept(_))).count();
                replica.step(now, Input::Persisted(token), &mut effects);
            }
        }
    };
    step(&mut replica, PaxosMessage::Prepare(prepare));
    step(&mut replica, PaxosMessage::Synchronise(sync));
    let entry = TransferSource::new().entry(1, BATCH);
    for slot in 0..rounds as u64 {
        let accept = Accept { ballot, slot: Slot(slot), chosen: Slot(0), entry: entry.clone() };
        step(&mut replica, PaxosMessage::Accept(accept));
    }
    assert_eq!(appended, rounds, "the follower has accepted every entry");
    rounds * BATCH
}

/// Everything that a group does for its clients.
fn group(rounds: usize, commands: usize, transfers: usize) -> usize {
    let mut cluster = Cluster::new(&genesis());
    let mut source = TransferSource::new();
    for _ in 0..rounds {
        cluster.request(GROUP, RoleKind::Leader, (0..commands).map(|_| source.command(transfers)));
    }
    assert_eq!(cluster.committed, rounds * commands);
    rounds * commands * transfers
}

/// Two groups that commit transactions, each of which compares and writes a key in both.
fn transactions(rounds: usize) -> usize {
    let mut cluster = Cluster::new(&genesis_of(GROUP, 2));
    let map = genesis_of(GROUP, 2).map;
    let key_of = |group, number: u64| {
        let mut names = (0..).map(|part: u64| Key::new(format!("{part}-{number}")).expect("it is short"));
        names.find(|key| map.owner_of_key(key) == group).expect("every group owns keys")
    };
    let keys: Vec<[Key; 2]> =
        (0..SINGLES as u64).map(|number| [key_of(GROUP, number), key_of(OTHER, number)]).collect();
    for round in 0..rounds {
        let command = |(number, keys): (usize, &[Key; 2])| {
            let put = |key: &Key| Operation::Put(Put::new(key.clone(), Value::from(round as i64)));
            let before = round.checked_sub(1).map(|before| Value::from(before as i64));
            let is = |key: &Key| Condition::Is(KeyCondition { key: key.clone(), value: before.clone() });
            let id = TransferId((1 << 64) + (round * SINGLES + number) as u128);
            let operations = keys.iter().map(put).collect();
            let transaction = Transaction::new(id, keys.iter().map(is).collect(), operations);
            command(CommandKind::TransactionAcross, 1, to_vec(&transaction).into())
        };
        cluster.request(GROUP, RoleKind::Coordinator, keys.iter().enumerate().map(command));
    }
    assert_eq!(cluster.committed, rounds * SINGLES);
    rounds * SINGLES
}

/// Two groups that commit many holds at a time, each for an account of the other group. No two holds of a round share
/// an account.
fn holds_across(rounds: usize) -> usize {
    const TOGETHER: usize = 128;
    let mut cluster = Cluster::new(&genesis_of(GROUP, 2));
    for round in 0..rounds {
        let hold = |number: usize| {
            let [debit, credit] = [1, ACCOUNTS + 1].map(|first| AccountId((first + 2 * number as u64).into()));
            let id = TransferId((1 << 64) + (round * SINGLES + number) as u128);
            let transfer = Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() };
            Transaction::of_chain(vec![Operation::Hold(PlaceHold {
                transfer,
                timeout: Some(Span::from_millis(600_000)),
            })])
        };
        let all: Vec<_> = (0..SINGLES).map(hold).collect();
        let command =
            |some: &[Transaction]| command(CommandKind::TransactionsAcrossAtOnce, TOGETHER as u32, to_vec(some).into());
        cluster.request(GROUP, RoleKind::Coordinator, all.chunks(TOGETHER).map(command));
    }
    assert_eq!(cluster.committed, rounds * SINGLES / TOGETHER);
    rounds * SINGLES
}

/// A name, a default number of rounds, and a function that runs some rounds and returns the number of transfers.
type Benchmark = (&'static str, usize, fn(usize) -> usize);

/// The parts, each with a number of rounds that takes a moment.
const BENCHMARKS: &[Benchmark] = &[
    ("codec", 300, codec),
    ("apply-batch", 300, |rounds| apply(rounds, 1, BATCH)),
    ("apply-singles", 1000, |rounds| apply(rounds, SINGLES, 1)),
    ("append", 3000, append),
    ("bundles", 300, bundles),
    ("group-batch", 100, |rounds| group(rounds, 1, BATCH)),
    ("group-singles", 300, |rounds| group(rounds, SINGLES, 1)),
    ("transactions", 50, transactions),
    ("holds-across", 20, holds_across),
    ("named-local", 64, |rounds| named::pay(rounds, Shape { groups: 1, legs: &[[0, 2]], is_tagged: false })),
    ("named-across", 32, |rounds| named::pay(rounds, Shape { groups: 2, legs: &[[0, 2]], is_tagged: false })),
    ("tagged-local", 64, |rounds| named::pay(rounds, Shape { groups: 1, legs: &[[0, 2], [0, 1]], is_tagged: true })),
    ("legs-across", 32, |rounds| {
        named::pay(rounds, Shape { groups: 2, legs: &[[0, 1], [0, 2], [2, 3]], is_tagged: false })
    }),
];

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with("--")).collect();
    let rounds = arguments.get(1).map(|rounds| rounds.parse().expect("the second argument is a number of rounds"));
    let is_wanted = |name: &str| arguments.first().is_none_or(|wanted| wanted == name);
    for (name, usual, part) in BENCHMARKS.iter().filter(|(name, ..)| is_wanted(name)) {
        let begin = Instant::now();
        let transfers = part(rounds.unwrap_or(*usual));
        println!("{name:14} {:8.1} ns a transfer", begin.elapsed().as_nanos() as f64 / transfers as f64);
    }
    if is_wanted("stages") {
        stages::print(rounds.unwrap_or(stages::ROUNDS));
    }
}
