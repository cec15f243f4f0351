//! Random histories of a group with everything that a snapshot must contain: waiting operations, transactions in doubt
//! of both kinds, cancels, swaps, scans, pending transfers and their ends, chains, closed and reopened accounts, and
//! balance histories.

use drachma_protocol::ids::{AccountId, Attempt, Ballot, Epoch, GroupId, ReplicaId, TransferId, TxnId};
use drachma_protocol::message::command::{
    Begin, Cancel, ClientCommand, Command, CommandKind, Decide, EntryContent, Forget, LeaderStart, Prepare,
    ReadCommand, Resolve, Verdict,
};
use drachma_protocol::message::operator::AccountsCall;
use drachma_protocol::model::{
    Action, Add, Balance, BalanceCondition, CaptureHold, Condition, Expire, Flags, Grant, Key, KeyCondition,
    NewAccount, Operation, PendingState, PendingTransfer, PlaceHold, Put, Reason, ReleaseHold, Reply, Scan, ScanRows,
    Sides, Swap, SwappedValues, Transaction, Transfer, TxnName, UserRole, Value,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::{Rng, test_rounds};
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{Nothing, to_vec};

use crate::output::{ApplyOutput, TxnOutput};
use crate::tests::bundles::{decision, end, id, part, reversed, yes};
use crate::tests::{G1, G2, LONG, LedgerFixture, attempt, attempt_at, client, create, genesis, move_money, sent_by};
use crate::{Ledger, LedgerLimits, swap_replies};

/// A group, and the operations tried so far.
pub(super) struct RandomHistory {
    pub(super) fixture: LedgerFixture,
    rng: Rng,
    map: ShardMap,
    last_bundle: u64,
    // Attempts that were begun or prepared, which may be ended repeatedly.
    tried: Vec<(Action, u64)>,
    // Pending transfers that were requested, and those that this group is to end.
    requested_holds: Vec<Transfer>,
    due: Vec<Expire>,
    round: u64,
    ids: u128,
    seen: Coverage,
}

/// How much of each kind of data existed, summed over all steps.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Coverage {
    in_doubt: u64,
    coordinated: u64,
    waiting: u64,
    keys: u64,
    posted: u64,
    committed: u64,
    due: u64,
    balances: u64,
    closed: u64,
    // Pending transfers: open, posted, voided, expired.
    pending: [u64; 4],
    // Pending transfers that expired by a transaction across both groups.
    expired_cross_group: u64,
    // Bundles that are open, and ends that are stored.
    bundles: [u64; 2],
}

impl Coverage {
    pub(super) fn add(&mut self, story: &RandomHistory) {
        let Coverage {
            in_doubt,
            coordinated,
            waiting,
            keys,
            posted,
            committed,
            due,
            balances,
            closed,
            pending,
            expired_cross_group,
            bundles,
        } = story.seen;
        self.in_doubt += in_doubt;
        self.coordinated += coordinated;
        self.waiting += waiting;
        self.keys += keys;
        self.posted += posted;
        self.committed += committed;
        self.due += due;
        self.balances += balances;
        self.closed += closed;
        self.expired_cross_group += expired_cross_group;
        for (sum, number) in self.pending.iter_mut().zip(pending) {
            *sum += number;
        }
        for (sum, number) in self.bundles.iter_mut().zip(bundles) {
            *sum += number;
        }
    }

    /// Checks that the histories contained everything.
    pub(super) fn check(&self) {
        println!("{self:?}");
        let Coverage {
            in_doubt,
            coordinated,
            waiting,
            keys,
            posted,
            committed,
            due,
            balances,
            closed,
            pending,
            expired_cross_group,
            bundles,
        } = *self;
        let all = [in_doubt, coordinated, waiting, keys, posted, committed, balances, closed];
        assert!(all.into_iter().all(|number| number > test_rounds(2_000)), "{self:?}");
        assert!(
            pending.into_iter().chain(bundles).all(|number| number > test_rounds(500))
                && due > test_rounds(50)
                && expired_cross_group > test_rounds(100),
            "{self:?}"
        );
    }

    fn count(&mut self, ledger: &Ledger, outputs: &[ApplyOutput]) {
        self.bundles[0] += ledger.bundles().votes().len() as u64;
        self.bundles[1] += ledger.bundles().ends().len() as u64;
        let totals = ledger.view().totals();
        self.in_doubt += totals.in_doubt;
        self.coordinated += totals.coordinated;
        self.waiting += totals.waiting;
        self.keys += totals.keys;
        self.posted += totals.posted;
        self.committed += outputs.len() as u64;
        self.due +=
            outputs.iter().filter(|output| matches!(output, ApplyOutput::Txn(TxnOutput::Due(_)))).count() as u64;
        self.balances += ledger.history.balances().len();
        let all = AccountsCall { from: 0, limit: 8190, changed: false, reserved: false };
        let closed =
            ledger.view().accounts_page(&all).accounts.into_iter().filter(|account| account.flags.has(Flags::CLOSED));
        self.closed += closed.count() as u64;
        for pending in ledger.view().pending_transfers() {
            let state = match pending.state {
                PendingState::Open => 0,
                PendingState::Posted => 1,
                PendingState::Voided => 2,
                PendingState::Expired => 3,
            };
            self.pending[state] += 1;
            self.expired_cross_group += u64::from(state == 3 && pending.sides != Sides::Both);
        }
    }
}

impl RandomHistory {
    pub(super) fn new(seed: u64, limits: LedgerLimits) -> RandomHistory {
        RandomHistory {
            fixture: LedgerFixture::with(G1, limits),
            rng: Rng::new(seed),
            map: genesis(G1, limits).map,
            last_bundle: 0,
            tried: Vec::new(),
            requested_holds: Vec::new(),
            due: Vec::new(),
            round: 1,
            ids: 0,
            seen: Coverage::default(),
        }
    }

    pub(super) fn last_entry(&self) -> &[u8] {
        self.fixture.log.last().expect("there is an entry")
    }

    /// Applies another entry and returns its outputs.
    pub(super) fn step(&mut self) -> Vec<ApplyOutput> {
        self.fixture.time += if self.rng.chance(3) { 2_000_000_000 } else { self.rng.below(60_000) };
        let outputs = if self.rng.chance(2) {
            self.round += 1;
            let ballot = Ballot { round: self.round, replica: ReplicaId(1) };
            self.fixture.entry(EntryContent::LeaderStart(LeaderStart {
                ballot,
                members: None,
                capacity: drachma_protocol::message::command::Capacity::default(),
            }))
        } else {
            let commands: Vec<Command> = (0..1 + self.rng.below(4)).map(|_| self.command()).collect();
            self.fixture.run(commands)
        };
        for output in &outputs {
            if let ApplyOutput::Txn(TxnOutput::Due(expire)) = output {
                self.due.push(*expire);
            }
        }
        self.seen.count(&self.fixture.ledger, &outputs);
        outputs
    }

    fn command(&mut self) -> Command {
        let command = self.command_without_user();
        let number = to_vec(&command).len() % 5;
        sent_by(&Grant::new(format!("u{number}").parse().unwrap(), &UserRole::DATA_ROLES, None, None).unwrap(), command)
    }

    fn command_without_user(&mut self) -> Command {
        match self.rng.below(100) {
            0..18 => self.batch(),
            18..38 => {
                let transaction = self.transaction(false);
                self.client(CommandKind::Transaction, to_vec(&transaction), 1)
            }
            38..64 => self.attempt(),
            64..83 => self.end(),
            83 => self.bundle(),
            84..86 => self.end_of_bundle(),
            86..91 => self.accounts(),
            91..95 => Command::Read(ReadCommand { account: self.account(true), deadline: LONG }),
            95..97 => Command::Cancel(Cancel { txn: self.some_txn(), by: Grant::UNRESTRICTED, name: None }),
            _ => {
                let ended = (0..3).map(|_| (self.some_txn(), attempt(1 + self.rng.below(2))));
                Command::Forget(Forget { ended: ended.collect(), ..Forget::default() })
            }
        }
    }

    /// A bundle of the other group, or the decision on one of this group, with some ids that exist.
    fn bundle(&mut self) -> Command {
        let own = self.rng.chance(50);
        let item = |story: &mut RandomHistory| {
            let here = story.account(true).0;
            let away = story.account(false).0;
            let (debit, credit) = if own { (here, away) } else { (away, here) };
            let transfer = move_money(story.id(), debit, credit, u128::from(1 + story.rng.below(9)));
            if story.rng.chance(50) {
                return Action::from(transfer);
            }
            let name: TxnName = format!("pay-{}@~{}", transfer.id.0, if own { 1 } else { 11 }).parse().unwrap();
            let legs = [transfer, move_money(0, credit, debit, 2)];
            let legs = legs.map(|leg| Operation::Transfer(Transfer { id: TransferId(0), ..leg }));
            Transaction::new(TransferId(0), Vec::new(), legs.to_vec()).named(name).into()
        };
        let items: Vec<Action> = (0..1 + self.rng.below(6)).map(|_| item(self)).collect();
        self.last_bundle += 1;
        let id = id(self.round, self.last_bundle);
        if own {
            Command::BundleDecide(decision(id, &items, Some(yes(id, items.len()))))
        } else {
            Command::Bundle(part(reversed(id), &items))
        }
    }

    /// An end that fits the votes of this group, or one that has no bundle.
    fn end_of_bundle(&mut self) -> Command {
        let open = self.fixture.ledger.bundles().votes();
        let Some(vote) = open.get(self.rng.below(1 + open.len() as u64) as usize) else {
            return end(reversed(id(self.round, self.last_bundle)), &[]);
        };
        let commits: Vec<u32> =
            (0..vote.count).filter(|at| vote.refusal(*at).is_none() && self.rng.chance(80)).collect();
        end(vote.id, &commits)
    }

    fn client(&mut self, kind: CommandKind, body: Vec<u8>, count: u32) -> Command {
        let deadline = Span(self.rng.below(2_000_000));
        let body = body.into();
        Command::client(ClientCommand { kind, deadline, epoch: Epoch(1), count, body }, Grant::UNRESTRICTED)
    }

    fn id(&mut self) -> u128 {
        if self.rng.chance(15) {
            return u128::from(self.rng.below(1 + self.ids as u64));
        }
        self.ids += 1;
        self.ids
    }

    /// Draws from few accounts, so that operations collide.
    fn account(&mut self, here: bool) -> AccountId {
        let number = match (here, self.rng.below(8)) {
            (true, 6) => 101 + self.rng.below(4),
            (true, 7) => 11,
            (true, _) => 1 + self.rng.below(3),
            (false, _) => 11 + self.rng.below(3),
        };
        AccountId(u128::from(number))
    }

    fn transfer(&mut self, is_cross_group: bool) -> Transfer {
        let home = self.account(true).0;
        let away = self.account(!is_cross_group).0;
        let (debit, credit) = if self.rng.chance(50) { (home, away) } else { (away, home) };
        Transfer {
            user_data_64: self.rng.below(3),
            ..move_money(self.id(), debit, credit, u128::from(1 + self.rng.below(9)))
        }
    }

    fn batch(&mut self) -> Command {
        let items: Vec<Transfer> = (0..1 + self.rng.below(4)).map(|_| self.transfer(false)).collect();
        client(CommandKind::Transfers, &items)
    }

    fn accounts(&mut self) -> Command {
        let new = |number: u128, flags| NewAccount {
            id: AccountId(number),
            ledger: 1,
            code: 1,
            flags,
            ..NewAccount::default()
        };
        let number = 101 + u128::from(self.rng.below(10));
        let also = [Flags::NONE, Flags::CLOSED, Flags::HISTORY, Flags::HISTORY][self.rng.below(4) as usize];
        let limited = Flags::CREDITS_MUST_NOT_EXCEED_DEBITS.with(Flags::HISTORY);
        let items = [new(number, Flags::NONE.with(also)), new(104, limited)];
        create(&items)
    }

    /// A key of this group, or of the other one.
    fn key(&mut self, here: bool) -> Key {
        let group = if here { G1 } else { G2 };
        key_of(&self.map, group, self.rng.below(3) as usize, self.rng.below(4) as usize)
    }

    fn operation(&mut self, here: bool) -> Operation {
        let key = self.key(here);
        let number = self.rng.below(100) as i64;
        match self.rng.below(18) {
            0 | 1 => Operation::Put(Put::new(key, number.into())),
            2 => Operation::Delete(key),
            3 => Operation::Append(Put::new(key, number.into())),
            4 => Operation::Add(Add { key, delta: number }),
            5 => Operation::Get(key),
            6 => Operation::Scan(Scan { from: key, to: None, limit: 3 }),
            7 => Operation::Read(self.account(here)),
            8 => {
                let right = self.key(!here);
                Operation::Swap(Swap { left: key, right })
            }
            9 | 10 => {
                let transfer = self.transfer(!here);
                self.hold(transfer)
            }
            11..14 => self.ending(),
            14 if self.rng.chance(40) => Operation::Close(self.account(here)),
            14 => Operation::Open(self.account(here)),
            15 => Operation::Create(NewAccount { id: self.account(here), ledger: 1, code: 1, ..NewAccount::default() }),
            _ => {
                let transfer = self.transfer(!here);
                let id = if self.rng.chance(50) { TransferId(0) } else { transfer.id };
                Operation::Transfer(Transfer { id, ..transfer })
            }
        }
    }

    /// Makes a hold of the transfer. The id 0 is replaced, because a hold must have an id.
    fn hold(&mut self, transfer: Transfer) -> Operation {
        let id = TransferId(transfer.id.0.max(1));
        let transfer = Transfer { id, user_data_32: self.rng.below(2) as u32, ..transfer };
        let timeout = self.rng.chance(80).then(|| Span(self.rng.below(2_000_000)));
        self.requested_holds.push(transfer);
        Operation::Hold(PlaceHold { transfer, timeout })
    }

    /// The end of a pending transfer, usually a recent one.
    fn ending(&mut self) -> Operation {
        let index_from_end = |len: u64, back: u64| len.saturating_sub(1 + back);
        let back = self.rng.below(6);
        let mut made = self.fixture.ledger.view().pending_transfers();
        made.sort_by_key(|pending| pending.made_at);
        let hold = match made.get(index_from_end(made.len() as u64, back) as usize).filter(|_| self.rng.chance(85)) {
            Some(pending) => pending.transfer,
            None => self
                .requested_holds
                .get(index_from_end(self.requested_holds.len() as u64, back) as usize)
                .copied()
                .unwrap_or_default(),
        };
        let Transfer { id: pending, debit, mut credit, .. } = hold;
        if self.rng.chance(3) {
            credit = self.account(true);
        }
        let id = if self.rng.chance(50) { TransferId(0) } else { TransferId(self.id()) };
        let amount = self.rng.chance(40).then(|| u128::from(1 + self.rng.below(6)));
        if self.rng.chance(65) {
            Operation::Capture(Box::new(CaptureHold { id, pending, debit, credit, amount, ..CaptureHold::default() }))
        } else {
            Operation::Release(ReleaseHold { id, pending, debit, credit })
        }
    }

    fn condition(&mut self, here: bool) -> Condition {
        let is = KeyCondition { key: self.key(here), value: None };
        let balance = Balance { negative: false, magnitude: u128::from(self.rng.below(12)) };
        match self.rng.below(4) {
            0 => Condition::Is(is),
            1 | 2 => Condition::IsNot(is),
            _ => Condition::AtLeast(BalanceCondition { account: self.account(here), balance }),
        }
    }

    /// A random valid transaction; with `is_cross_group`, it may involve both groups.
    fn transaction(&mut self, is_cross_group: bool) -> Transaction {
        loop {
            let conditions = (0..self.rng.below(2)).map(|_| self.condition(true)).collect();
            let count = if self.rng.chance(40) { 1 } else { 1 + self.rng.below(3) };
            let operations = (0..count).map(|_| {
                let here = !is_cross_group || self.rng.chance(50);
                self.operation(here)
            });
            let transaction = Transaction::new(TransferId(0), conditions, operations.collect());
            let id = match transaction.operations[..] {
                [Operation::Hold(PlaceHold { transfer, .. })] if self.rng.chance(50) => transfer.id,
                _ => TransferId(self.id()),
            };
            let transaction = Transaction { id, ..transaction };
            if transaction.validation_error().is_none() {
                return transaction;
            }
        }
    }

    /// An attempt of a transaction across both groups: a new one, or a retry.
    fn attempt(&mut self) -> Command {
        let known = self.tried.len() as u64;
        let (action, number) = if known > 0 && self.rng.chance(25) {
            let (action, number) = self.tried[self.rng.below(known) as usize].clone();
            (action, number + self.rng.below(2))
        } else {
            let turn = if self.due.is_empty() { self.rng.below(10) } else { 3 };
            let action = match turn {
                0 | 1 => self.transfer(true).into(),
                2 | 3 => self.expiry(),
                4..7 => {
                    let transfer = self.transfer(true);
                    let operations = vec![self.hold(transfer)];
                    Transaction::new(TransferId(transfer.id.0.max(1)), Vec::new(), operations).into()
                }
                7 => {
                    let operations = vec![self.ending()];
                    Transaction::new(TransferId(self.id()), Vec::new(), operations).into()
                }
                _ => Action::from(self.transaction(true)),
            };
            (action, 1)
        };
        self.tried.push((action.clone(), number));
        let is_ordered = self.rng.below(4) > 0;
        begin_or_prepare(&self.map, action, number, is_ordered, Span(self.rng.below(1_000_000)))
    }

    /// The expiry of a pending transfer, reported by this group or by the other one.
    fn expiry(&mut self) -> Action {
        if let Some(expire) = self.due.pop() {
            return Action::from(expire);
        }
        let mut made = self.fixture.ledger.view().pending_transfers().into_iter().rev();
        let of_the_other = |row: &PendingTransfer| row.sides == Sides::Credit && row.state == PendingState::Open;
        match made.find(of_the_other).map(|row| row.transfer) {
            Some(Transfer { id: pending, debit, credit, .. }) => {
                Action::from(Expire { id: TransferId(self.id()), pending, debit, credit })
            }
            None => self.transfer(true).into(),
        }
    }

    fn end(&mut self) -> Command {
        let known = self.tried.len() as u64;
        if known == 0 {
            return self.batch();
        }
        // Usually a recent one, because older ones have ended.
        let index = known - 1 - self.rng.below(known.min(6));
        let (action, number) = self.tried[index as usize].clone();
        let txn = action.txn(&self.map);
        let attempt = attempt_of(&self.map, &action, number);
        let verdict = match self.rng.below(10) {
            0..6 => Verdict::Commit,
            6..9 => Verdict::Abort,
            _ => Verdict::Reject(Reason::Condition.into()),
        };
        let replies: Vec<Reply> = match action.transaction() {
            Some(transaction) if verdict == Verdict::Commit => transaction.operations.iter().map(reply_to).collect(),
            _ => Vec::new(),
        };
        if owner(&self.map, &action) == Some(G1) {
            Command::Decide(Decide { txn, attempt, verdict, at: Date(7).into(), replies })
        } else {
            Command::Resolve(Resolve { txn, attempt, verdict, at: Date(9).into(), values: swap_replies(&replies) })
        }
    }

    fn some_txn(&mut self) -> TxnId {
        match self.tried.get(self.rng.below(40) as usize) {
            Some((action, _)) => action.txn(&self.map),
            None => TxnId { id: TransferId(self.id()), first: self.account(true) },
        }
    }
}

fn owner(map: &ShardMap, action: &Action) -> Option<GroupId> {
    map.owner_of(action.txn(map).first)
}

fn attempt_of(map: &ShardMap, action: &Action, number: u64) -> Attempt {
    attempt_at(owner(map, action).unwrap_or(G1), number)
}

fn key_of(map: &ShardMap, group: GroupId, part: usize, number: usize) -> Key {
    let parts = (0..).map(|n: u32| Key::new(format!("k{n}")).expect("a key"));
    let part = parts.filter(|key| map.owner_of_key(key) == group).nth(part).expect("there is always another key");
    if number == 0 { part } else { Key::new([part.as_bytes(), b"/", &[number as u8]].concat()).expect("a key") }
}

fn reply_to(operation: &Operation) -> Reply {
    match operation {
        Operation::Transfer(_) | Operation::Put(_) | Operation::Delete(_) => Reply::Done(Nothing {}),
        Operation::Hold(_) | Operation::Capture(_) | Operation::Release(_) => Reply::Done(Nothing {}),
        Operation::Close(_) | Operation::Open(_) | Operation::Create(_) | Operation::Update(_) => {
            Reply::Done(Nothing {})
        }
        Operation::List(_)
        | Operation::Keys(_)
        | Operation::Record(_)
        | Operation::Label(_)
        | Operation::ReadHold(_)
        | Operation::Outcome(_) => {
            unreachable!("transactions never contain one")
        }
        Operation::Append(_) => Reply::Length(7),
        Operation::Add(_) => Reply::Number(-7),
        Operation::Swap(_) => Reply::Swapped(SwappedValues { left: Some(Value::from(1)), right: None }),
        Operation::Get(_) => Reply::Value(Some(Value::from(2).into())),
        Operation::Scan(_) => Reply::Rows(ScanRows::default()),
        Operation::Read(_) => Reply::Account(drachma_protocol::model::Account::default()),
    }
}

/// Begins a transaction that this group coordinates, or prepares one of the other group.
fn begin_or_prepare(map: &ShardMap, action: Action, number: u64, is_ordered: bool, deadline: Span) -> Command {
    let txn = action.txn(map);
    let attempt = attempt_of(map, &action, number);
    let participants = action.participants(map);
    if owner(map, &action) == Some(G1) {
        Command::Begin(Begin {
            txn,
            attempt,
            is_ordered,
            participants,
            action: action.into(),
            deadline,
            by: Grant::UNRESTRICTED,
        })
    } else {
        Command::Prepare(Prepare {
            txn,
            attempt,
            is_ordered,
            participants,
            action: action.into(),
            deadline,
            by: Grant::UNRESTRICTED,
        })
    }
}

/// Begins a transaction across both groups.
pub(super) fn begin_cross_group(id: u128, operations: Vec<Operation>) -> Command {
    let map = genesis(G1, LedgerLimits::default()).map;
    let transaction = Transaction::new(TransferId(id), Vec::new(), operations);
    begin_or_prepare(&map, transaction.into(), 1, true, LONG)
}

/// A write to a key of the other group.
pub(super) fn put_elsewhere(map: &ShardMap) -> Operation {
    Operation::Put(Put::new(key_of(map, G2, 0, 0), Value::from(1)))
}

/// Submits a transaction within this group.
pub(super) fn run_transaction(fixture: &mut LedgerFixture, transaction: &Transaction) {
    let body = to_vec(transaction).into();
    let kind = CommandKind::Transaction;
    let deadline = LONG;
    let epoch = Epoch(1);
    fixture.run_one(Command::client(ClientCommand { kind, deadline, epoch, count: 1, body }, Grant::UNRESTRICTED));
}
