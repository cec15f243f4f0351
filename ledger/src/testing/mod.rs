//! A ledger with two small groups, and commands for it: for the tests of this crate and of the roles.
//!
//! In calls such as `begin(transfer, 1)` and `prepare(transfer, 1)`, the number is that of the attempt, which is
//! ordered. An empty list of votes usually means that the transaction waits.

#![allow(clippy::unwrap_used, clippy::wildcard_imports, reason = "it is test code")]

pub mod moving;

use bytes::Bytes;
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, Epoch, GroupId, ReplicaId, ShardGeneration, Slot, TransferId, TxnId,
};
use drachma_protocol::message::command::{
    Begin, Cancel, Capacity, ClientCommand, Command, CommandKind, Decide, Entry, EntryContent, FORMAT, LeaderStart,
    Prepare, ReadCommand, Resolve, Submission, Verdict,
};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{
    Action, Grant, ItemResult, NewAccount, Outcome, Reason, Transaction, Transfer, TransferResult,
};
use drachma_protocol::placement::Participants;
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime, Moment, Span};
use drachma_protocol::wire::codec::{Encode, to_vec};

use crate::output::{ApplyOutput, CommandResult, TxnOutput};
use crate::shards::accounts::AccountLookup;
use crate::{Genesis, Ledger, LedgerLimits};

pub const G1: GroupId = GroupId(1);
pub const G2: GroupId = GroupId(2);
/// The default deadline of commands.
pub const LONG: Span = Span(1_000_000);

/// g1 owns accounts 1 to 10, g2 11 to 20, each with 10 at the beginning. g1 also owns the ids 101 to 110, in another
/// shard, for tests that create accounts.
pub fn genesis(group: GroupId, limits: LedgerLimits) -> Genesis {
    let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
    let layout = Layout::Range(vec![range(1, 10), range(11, 20), range(101, 110)]);
    let map = ShardMap::new(layout, vec![G1, G2, G1]);
    Genesis { group, map, accounts: 20, initial_balance: 10, limits, ancestors: Vec::new() }
}

/// A ledger, and the log that it has applied.
#[derive(Clone)]
pub struct LedgerFixture {
    pub ledger: Ledger,
    pub time: u64,
    pub log: Vec<Vec<u8>>,
}

impl LedgerFixture {
    pub fn new(group: GroupId) -> LedgerFixture {
        LedgerFixture::with(group, LedgerLimits::default())
    }

    pub fn with(group: GroupId, limits: LedgerLimits) -> LedgerFixture {
        LedgerFixture::at_format(FORMAT, group, limits)
    }

    /// A group that was bootstrapped at this format version.
    pub fn at_format(format: u8, group: GroupId, limits: LedgerLimits) -> LedgerFixture {
        LedgerFixture::bootstrap(format, Ledger::new(7, &genesis(group, limits)))
    }

    /// Applies a group's first entry, which has this format version, to an empty ledger.
    pub fn bootstrap(format: u8, ledger: Ledger) -> LedgerFixture {
        let mut fixture = LedgerFixture { ledger, time: 0, log: Vec::new() };
        let ballot = Ballot { round: 1, replica: ReplicaId(1) };
        let members = Some(Vec::new());
        fixture.entry_at(
            format,
            EntryContent::LeaderStart(LeaderStart { ballot, members, capacity: Capacity::default() }),
        );
        fixture
    }

    /// Applies the first entry of a leader of this round.
    pub fn lead(&mut self, round: u64) {
        self.lead_with(round, Capacity::default());
    }

    /// Applies the first entry of a leader of this round whose node has this capacity.
    pub fn lead_with(&mut self, round: u64, capacity: Capacity) {
        let ballot = Ballot { round, replica: ReplicaId(1) };
        let outputs = self.entry(EntryContent::LeaderStart(LeaderStart { ballot, members: None, capacity }));
        assert_eq!(outputs, [], "a leader's first entry yields nothing here");
    }

    pub fn entry(&mut self, content: EntryContent) -> Vec<ApplyOutput> {
        self.entry_at(FORMAT, content)
    }

    pub(crate) fn entry_at(&mut self, format: u8, content: EntryContent) -> Vec<ApplyOutput> {
        let entry = to_vec(&Entry { format, time: LogTime(self.time), date: Date(self.time), content });
        let mut outputs = Vec::new();
        self.ledger.begin(self.ledger.applied(), entry.clone());
        while !self.ledger.apply(512, &mut outputs) {
            if self.ledger.is_reading() {
                self.run_tasks();
            }
        }
        self.log.push(entry);
        outputs
    }

    /// Flushes the history, and reads the pages that an entry waits for.
    pub fn run_tasks(&mut self) {
        while let Some(task) = self.ledger.next_task() {
            let Ok(()) = task.execute(&mut crate::lsm::MemoryDevice::default());
            self.ledger.collect_finished();
        }
    }

    /// Applies one entry with these commands.
    pub fn run(&mut self, commands: impl Into<Vec<Command>>) -> Vec<ApplyOutput> {
        self.entry(EntryContent::Commands(commands.into()))
    }

    pub fn run_one(&mut self, command: Command) -> Vec<ApplyOutput> {
        self.run([command])
    }

    /// Submits a transfer; returns its result, or `None` if it waits.
    pub fn transfer(&mut self, transfer: Transfer) -> Option<TransferResult> {
        let outputs = self.run_one(transfers(&[transfer]));
        let first = outputs.iter().find_map(transfers_done).expect("a batch is answered");
        match first {
            (items, 0) if items.is_empty() => Some(TransferResult::Done(Outcome::Committed)),
            (items, 0) => Some(items[0].result),
            _ => None,
        }
    }

    /// Prepares a transfer as participant; returns the votes.
    pub fn prepare(&mut self, transfer: Transfer, number: u64) -> Vec<VoteKind> {
        let outputs = self.run_one(prepare(transfer, number));
        votes(&outputs)
    }

    /// Begins a transfer as coordinator, and leaves it undecided; returns the votes.
    pub fn begin(&mut self, transfer: Transfer, number: u64) -> Vec<VoteKind> {
        let outputs = self.run_one(begin(transfer, number));
        assert!(
            outputs.iter().any(|output| matches!(output, ApplyOutput::Txn(TxnOutput::Begun { .. }))),
            "{outputs:?}"
        );
        votes(&outputs)
    }

    pub fn decide(&mut self, transfer: Transfer, number: u64, verdict: Verdict) -> Vec<ApplyOutput> {
        self.run_one(decide(transfer, number, verdict))
    }

    pub fn resolve(&mut self, transfer: Transfer, number: u64, verdict: Verdict) -> Vec<ApplyOutput> {
        self.run_one(resolve(transfer, number, verdict))
    }

    pub fn account(&self, account: u128) -> drachma_protocol::model::Account {
        let AccountLookup::Local(place) = self.ledger.shards.lookup(AccountId(account)) else {
            panic!("account {account} is not here");
        };
        self.ledger.shards.scope(None).account(place)
    }

    /// Credits posted less debits posted.
    pub fn balance(&self, account: u128) -> i128 {
        let account = self.account(account);
        account.credits_posted as i128 - account.debits_posted as i128
    }

    /// Creates accounts, and checks that this succeeds.
    pub fn create(&mut self, accounts: &[NewAccount]) {
        let outputs = self.run_one(create(accounts));
        let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
        let CommandResult::Created(results) = &output.result else { panic!("{outputs:?}") };
        assert!(results.iter().all(|result| *result == drachma_protocol::model::CreateResult::Created), "{results:?}");
    }

    /// Applies the same log to a second ledger in steps of `budget`, and checks that both end in the same state.
    pub fn assert_replays(
        &self,
        group: GroupId,
        limits: LedgerLimits,
        outputs: &[ApplyOutput],
        budget: usize,
        seed: u64,
    ) {
        let mut other = Ledger::new(seed, &genesis(group, limits));
        let mut again = Vec::new();
        for (slot, entry) in self.log.iter().enumerate() {
            other.begin(Slot(slot as u64), entry.clone());
            while !other.apply(budget, &mut again) {}
        }
        assert_eq!(again, outputs, "budget {budget}, seed {seed}");
        assert_eq!(other.view().totals(), self.ledger.view().totals(), "budget {budget}, seed {seed}");
    }
}

/// A transfer with ledger 1 and code 1.
pub fn move_money(id: u128, debit: u128, credit: u128, amount: u128) -> Transfer {
    Transfer {
        id: TransferId(id),
        debit: AccountId(debit),
        credit: AccountId(credit),
        amount,
        ledger: 1,
        code: 1,
        ..Transfer::default()
    }
}

pub fn client<T: Encode>(kind: CommandKind, items: &[T]) -> Command {
    let mut body = Vec::new();
    drachma_protocol::wire::codec::encode_array_len(&mut body, items.len());
    for item in items {
        item.encode(&mut body);
    }
    let count = items.len() as u32;
    let body = Bytes::from(body);
    Command::client(ClientCommand { kind, deadline: LONG, epoch: Epoch(1), count, body }, Grant::UNRESTRICTED)
}

pub fn sent_by(user: &Grant, mut command: Command) -> Command {
    match &mut command {
        Command::Client(Submission { by, .. })
        | Command::Begin(Begin { by, .. })
        | Command::Prepare(Prepare { by, .. })
        | Command::Cancel(Cancel { by, .. }) => *by = user.clone(),
        Command::Bundle(bundle) => assert!(bundle.by.set(0, user)),
        Command::BundleDecide(decide) => assert!(decide.by.set(0, user)),
        _ => {}
    }
    command
}

pub fn transfers(items: &[Transfer]) -> Command {
    client(CommandKind::Transfers, items)
}

pub fn create(items: &[NewAccount]) -> Command {
    client(CommandKind::CreateAccounts, items)
}

/// The attempt `number` of the leader of round 1 in g1.
pub fn attempt(number: u64) -> Attempt {
    attempt_at(G1, number)
}

/// The attempt `number` of the leader of round 1 in a group.
pub fn attempt_at(home: GroupId, number: u64) -> Attempt {
    Attempt { generation: ShardGeneration(1), home, ballot: Ballot { round: 1, replica: ReplicaId(1) }, number }
}

fn home(transfer: Transfer) -> GroupId {
    genesis(G1, LedgerLimits::default()).map.owner_of(transfer.debit).unwrap_or(G1)
}

pub fn participants(transfer: Transfer) -> Participants {
    Action::from(transfer).participants(&genesis(G1, LedgerLimits::default()).map)
}

/// Makes a `Begin` or `Prepare` that of a first attempt, which asks all groups at once. The others here are ordered.
pub fn unordered(mut command: Command) -> Command {
    if let Command::Begin(Begin { is_ordered, .. }) | Command::Prepare(Prepare { is_ordered, .. }) = &mut command {
        *is_ordered = false;
    }
    command
}

pub fn prepare_within(transfer: Transfer, number: u64, deadline: Span) -> Command {
    Command::Prepare(Prepare {
        txn: TxnId::from(&transfer),
        attempt: attempt_at(home(transfer), number),
        is_ordered: true,
        participants: participants(transfer),
        action: transfer.into(),
        deadline,
        by: Grant::UNRESTRICTED,
    })
}

/// A ledger with a transfer to account 1 in doubt.
pub fn with_credit_in_doubt() -> Ledger {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.prepare(move_money(1, 11, 1, 5), 1), [VoteKind::Yes]);
    fixture.ledger
}

pub fn prepare(transfer: Transfer, number: u64) -> Command {
    prepare_within(transfer, number, LONG)
}

pub fn begin(transfer: Transfer, number: u64) -> Command {
    Command::Begin(Begin {
        txn: TxnId::from(&transfer),
        attempt: attempt_at(home(transfer), number),
        is_ordered: true,
        participants: participants(transfer),
        action: transfer.into(),
        deadline: LONG,
        by: Grant::UNRESTRICTED,
    })
}

pub fn decide(transfer: Transfer, number: u64, verdict: Verdict) -> Command {
    Command::Decide(Decide {
        txn: TxnId::from(&transfer),
        attempt: attempt_at(home(transfer), number),
        verdict,
        at: Moment::default(),
        replies: Vec::new(),
    })
}

pub fn resolve(transfer: Transfer, number: u64, verdict: Verdict) -> Command {
    Command::Resolve(Resolve {
        txn: TxnId::from(&transfer),
        attempt: attempt_at(home(transfer), number),
        verdict,
        at: Moment::default(),
        values: Vec::new(),
    })
}

pub fn read(account: u128) -> Command {
    Command::Read(ReadCommand { account: AccountId(account), deadline: LONG })
}

pub fn cancel(transfer: Transfer) -> Command {
    Command::Cancel(Cancel { txn: TxnId::from(&transfer), by: Grant::UNRESTRICTED, name: None })
}

/// Reduces a no vote to its reason. Which operation a rejection blames has tests of its own.
pub fn unblamed(vote: VoteKind) -> VoteKind {
    if let VoteKind::No(rejection) = vote { VoteKind::No(rejection.reason.into()) } else { vote }
}

pub fn votes(outputs: &[ApplyOutput]) -> Vec<VoteKind> {
    let vote = |output: &ApplyOutput| match output {
        ApplyOutput::Txn(TxnOutput::Voted { vote, .. }) => Some(unblamed(*vote)),
        _ => None,
    };
    outputs.iter().filter_map(vote).collect()
}

pub fn is_resolved(outputs: &[ApplyOutput]) -> bool {
    outputs.iter().any(|output| matches!(output, ApplyOutput::Txn(TxnOutput::Resolved { .. })))
}

pub fn decided(outputs: &[ApplyOutput]) -> Option<Verdict> {
    outputs.iter().find_map(|output| match output {
        ApplyOutput::Txn(TxnOutput::Decided { verdict, .. }) => Some(*verdict),
        _ => None,
    })
}

/// If the output answers a batch, returns the results other than plain commits, and the number of waiting transfers.
pub fn transfers_done(output: &ApplyOutput) -> Option<(&Vec<ItemResult>, u32)> {
    match output {
        ApplyOutput::Client(output) => match &output.result {
            CommandResult::Transfers { items, waiting } => Some((items, *waiting)),
            _ => None,
        },
        _ => None,
    }
}

/// The results of transfers that had to wait, as (slot of the command, index in the batch, result).
pub fn late(outputs: &[ApplyOutput]) -> Vec<(u64, u32, TransferResult)> {
    let one = |output: &ApplyOutput| match output {
        ApplyOutput::Client(output) => match &output.result {
            CommandResult::Late(item) => Some((output.command.slot.0, item.index, item.done.result)),
            _ => None,
        },
        _ => None,
    };
    outputs.iter().filter_map(one).collect()
}

/// The balances in the results of reads; `None` for an account that does not exist.
pub fn reads(outputs: &[ApplyOutput]) -> Vec<Option<i128>> {
    let one = |output: &ApplyOutput| match output {
        ApplyOutput::Read(_, account) => Some(account.map(|a| a.credits_posted as i128 - a.debits_posted as i128)),
        _ => None,
    };
    outputs.iter().filter_map(one).collect()
}

pub const COMMITTED: TransferResult = TransferResult::Done(Outcome::Committed);

pub const fn rejected(reason: Reason) -> TransferResult {
    TransferResult::Done(Outcome::Rejected(reason))
}

/// A ledger with most of its rows in files, and an entry that needs them.
pub fn flushed_and_next() -> (Ledger, Vec<u8>) {
    let (fixture, ids) = flushed_fixture();
    let again: Vec<Transfer> = ids.iter().map(|txn| move_money(txn.id.0, 1, 2, 1)).collect();
    let content = EntryContent::Commands(vec![transfers(&again)]);
    (fixture.ledger, to_vec(&Entry { format: FORMAT, time: LogTime(fixture.time), date: Date(fixture.time), content }))
}

/// A fixture with single-part tables and most of its rows in files, and the ids of its transfers.
pub fn flushed_fixture() -> (LedgerFixture, Vec<TxnId>) {
    let mut fixture = LedgerFixture::new(G1);
    fixture.ledger = Ledger::with_parts(3, &genesis(G1, LedgerLimits::default()), 1);
    // Every third transfer is rejected, and so has a separate outcome.
    let transfer = |n: u128| move_money(n * 77 % 1009, 1, 2, u128::from(!n.is_multiple_of(3)));
    let all: Vec<Transfer> = (1..=400).map(transfer).collect();
    for some in all.chunks(100) {
        drop(fixture.run_one(transfers(some)));
    }
    let mut device = crate::lsm::MemoryDevice::default();
    while let Some(task) = fixture.ledger.next_task() {
        let Ok(()) = task.execute(&mut device);
        fixture.ledger.collect_finished();
    }
    (fixture, all.iter().map(TxnId::from).collect())
}

pub fn transaction_command(transaction: &Transaction) -> Command {
    Command::client(
        ClientCommand {
            kind: CommandKind::Transaction,
            deadline: LONG,
            epoch: Epoch(1),
            count: 1,
            body: to_vec(transaction).into(),
        },
        Grant::UNRESTRICTED,
    )
}

/// The number of postings that the history still has at these positions.
pub fn postings_in(ledger: &Ledger, positions: std::ops::Range<u64>) -> usize {
    ledger.state.history.posted().rows(positions).count()
}
