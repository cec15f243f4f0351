//! Turns a log into transaction records. Entries are applied again, to determine outcomes, new balances and new values.
//!
//! A [`ReplicaLogReader`] does that for a running replica; [`LogReplay`] for entries from any source.

mod arrivals;
mod bundles;
mod reader;
mod suffix;

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::output::{ApplyOutput, ClientOutput, CommandResult, TxnOutput};
use drachma_ledger::{Genesis, Ledger, LedgerQueryResult};
use drachma_protocol::ids::{AccountId, Attempt, BundleId, CommandRef, ShardId, Slot, TxnId};
use drachma_protocol::message::bundle::Bundle;
use drachma_protocol::message::client::{TransactionDone, TransactionItem, VersionedReply};
use drachma_protocol::message::command::{Begin, Command, CommandKind, Entry, EntryContent, Resolve, Verdict};
use drachma_protocol::model::{
    Account, Action, Balance, Change, ChangeContent, Grant, ItemResult, Key, Operation, Outcome, Reason, Reply, Swap,
    SwappedValues, Transaction, Transfer, TransferResult, TxnName, UserName, Value,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{from_slice, from_stored};

pub use reader::{LogItem, ReplicaLogReader};

use crate::Error;

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LogRecord {
    pub slot: Slot,
    pub date: Date,
    pub txn: TxnId,
    /// The name of the transaction, if it has one. Unknown if its start is only in a snapshot.
    pub name: Option<TxnName>,
    pub event: RecordEvent,
    /// For a start or a cancel: the user, if there is one.
    pub by: Option<UserName>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RecordEvent {
    Start,
    /// It has changed an account's balance to this.
    Update(AccountId, Balance),
    /// It has set a key to this value, or deleted it if there is none.
    Set(Key, Option<Value>),
    Commit,
    /// It was rejected for this reason, or this attempt was aborted if there is none.
    Abort(Option<Reason>),
}

/// A group's log, applied entry by entry.
pub struct LogReplay {
    genesis: Genesis,
    ledger: Ledger,
    accounts: BTreeMap<AccountId, Account>,
    keys: BTreeMap<Key, Value>,
    // The holds. A capture only names its hold, so the accounts and the amount are looked up here.
    holds: BTreeMap<TxnId, Transfer>,
    // The transactions that have started but not ended, each with the slot of its start.
    open: BTreeMap<TxnId, (Action, Slot)>,
    // The slot at which each shard from another group has last arrived.
    arrived: BTreeMap<ShardId, Slot>,
    // The slot at which each account with postings has last arrived from another group.
    arrived_accounts: BTreeMap<AccountId, Slot>,
    // Prepares without a vote so far.
    prepared: BTreeMap<(TxnId, Attempt), (Action, Option<UserName>)>,
    // The open bundles of other groups, each with the slot of its votes.
    bundles: BTreeMap<BundleId, (Bundle, Slot)>,
    // Commands that are partly waiting.
    waiting: BTreeMap<CommandRef, Vec<Action>>,
}

struct EntryRecords<'a> {
    slot: Slot,
    date: Date,
    commands: &'a [Command],
    /// Their `Begin` and `Resolve` steps, batched or not.
    steps: BTreeMap<(TxnId, Attempt), Vec<Command>>,
    /// Items of batches that were waiting and have ended in this entry.
    late: BTreeSet<(CommandRef, u32)>,
    /// Transactions that need no further record.
    seen: BTreeSet<TxnId>,
    /// Single transactions that were denied.
    denied: BTreeSet<CommandRef>,
    /// The user of the command whose records are being collected.
    by: Option<UserName>,
    /// The names of the transactions that start or end in this entry.
    names: BTreeMap<TxnId, TxnName>,
    list: Vec<LogRecord>,
}

impl EntryRecords<'_> {
    fn push(&mut self, txn: TxnId, event: RecordEvent) {
        let has_user = matches!(event, RecordEvent::Start | RecordEvent::Abort(Some(Reason::Cancelled)));
        let by = if has_user { self.by.clone() } else { None };
        let name = self.names.get(&txn).cloned();
        self.list.push(LogRecord { slot: self.slot, date: self.date, txn, name, event, by });
    }

    fn set_name(&mut self, txn: TxnId, name: Option<&TxnName>) {
        self.names.extend(name.map(|name| (txn, name.clone())));
    }

    /// Attributes the following records to the user of a client's command. A command of an earlier entry has its start
    /// record there.
    fn attribute_to(&mut self, at: CommandRef) {
        let command = if at.slot == self.slot { self.commands.get(at.index as usize) } else { None };
        self.by = command.and_then(|command| command.user(0)).cloned();
    }

    fn steps(&self, txn: TxnId, attempt: Attempt) -> impl Iterator<Item = &Command> {
        self.steps.get(&(txn, attempt)).into_iter().flatten()
    }

    fn resolve(&self, txn: TxnId, attempt: Attempt) -> Option<&Resolve> {
        self.steps(txn, attempt).find_map(|command| match command {
            Command::Resolve(resolve) => Some(resolve),
            _ => None,
        })
    }
}

enum Side {
    Debit,
    Credit,
}

/// For swaps with keys in other groups: the values of those keys, by the index of the operation.
type RemoteSwaps = BTreeMap<usize, SwappedValues>;

impl LogReplay {
    /// The state before the first entry.
    pub fn new(genesis: Genesis) -> LogReplay {
        let ledger = Ledger::new(0, &genesis);
        LogReplay {
            genesis,
            ledger,
            accounts: BTreeMap::new(),
            keys: BTreeMap::new(),
            holds: BTreeMap::new(),
            open: BTreeMap::new(),
            arrived: BTreeMap::new(),
            arrived_accounts: BTreeMap::new(),
            prepared: BTreeMap::new(),
            bundles: BTreeMap::new(),
            waiting: BTreeMap::new(),
        }
    }

    pub fn next_slot(&self) -> Slot {
        self.ledger.applied()
    }

    /// Applies the entry of the next slot and returns its records.
    ///
    /// # Errors
    /// If it is not a valid entry.
    pub fn apply(&mut self, entry: &[u8]) -> Result<Vec<LogRecord>, Error> {
        let slot = self.next_slot();
        let decoded = decode(slot, entry)?;
        self.load_arrivals(&decoded);
        let commands = match decoded.content {
            EntryContent::LeaderStart(_) | EntryContent::Members(_) => Vec::new(),
            EntryContent::Commands(commands) => commands,
        };

        // Before applying, note which transactions already have an outcome, because their retries get no records. Also
        // index the steps of two-phase commits, to which the outputs refer only by id.
        let mut seen = BTreeSet::new();
        let mut steps = BTreeMap::<_, Vec<Command>>::new();
        for command in commands.iter().flat_map(Command::steps) {
            seen.extend(self.starts(&command).into_iter().filter(|txn| self.is_settled(*txn)));
            if let Command::Prepare(prepare) = &command
                && let Some(action) = prepare.action.decode()
            {
                self.prepared.insert((prepare.txn, prepare.attempt), (action, prepare.by.user().cloned()));
            }
            if let Command::Begin(Begin { txn, attempt, .. }) | Command::Resolve(Resolve { txn, attempt, .. }) = command
            {
                steps.entry((txn, attempt)).or_default().push(command);
            }
        }

        let unseen = self.unseen_key_changes();
        let outputs = apply_entry(&mut self.ledger, entry.to_vec());
        let late = outputs.iter().filter_map(|output| match output {
            ApplyOutput::Client(ClientOutput { command, result: CommandResult::Late(item) }) => {
                Some((*command, item.index))
            }
            _ => None,
        });
        let late = late.collect();
        let date = self.ledger.date();
        let mut records = EntryRecords {
            slot,
            date,
            commands: &commands,
            steps,
            late,
            seen,
            denied: BTreeSet::new(),
            by: None,
            names: BTreeMap::new(),
            list: Vec::new(),
        };
        // No transaction sees a key that expires in the same entry, so these come first.
        self.record_expiries(&unseen, &mut records);
        // In the order of the outputs, because values depend on it.
        for output in outputs {
            match output {
                ApplyOutput::Client(output) => self.on_client_output(output, &mut records),
                ApplyOutput::Txn(output) => self.on_txn_output(output, &mut records),
                ApplyOutput::Read(..) | ApplyOutput::ReadExpired(_) | ApplyOutput::Catalog(..) => {}
            }
        }

        self.begin_waiting(&mut records);
        self.refresh_keys(&records);
        let open = &self.open;
        let map = &self.genesis.map;
        self.waiting.retain(|_, actions| actions.iter().any(|action| open.contains_key(&action.txn(map))));
        Ok(records.list)
    }

    /// The number of the next change in each queue of keys' changes; nothing if no key can expire.
    fn unseen_key_changes(&self) -> BTreeMap<(ShardId, Option<UserName>), u64> {
        let mut unseen = BTreeMap::new();
        if self.ledger.view().next_due().is_some() {
            for shard in self.ledger.view().map().shards_of(self.genesis.group) {
                for queue in self.ledger.timeline().key_queues(shard).into_iter().flatten() {
                    unseen.insert((shard, queue.user.cloned()), queue.numbers().end);
                }
            }
        }
        unseen
    }

    /// Records the expiries of keys, which have no command and no output, from the changes that the entry has added.
    fn record_expiries(&mut self, unseen: &BTreeMap<(ShardId, Option<UserName>), u64>, records: &mut EntryRecords<'_>) {
        let shards: BTreeSet<ShardId> = unseen.keys().map(|(shard, _)| *shard).collect();
        for shard in shards {
            for queue in self.ledger.timeline().key_queues(shard).into_iter().flatten() {
                let first = unseen.get(&(shard, queue.user.cloned())).copied().unwrap_or_default();
                for row in queue.changes(first.max(queue.numbers().start)).filter(Change::is_key_expiry) {
                    let ChangeContent::Key((key, _)) = row.what else { continue };
                    self.keys.remove(&key);
                    for event in [RecordEvent::Start, RecordEvent::Set(key, None), RecordEvent::Commit] {
                        records.push(row.txn, event);
                    }
                }
            }
        }
    }

    fn is_settled(&self, txn: TxnId) -> bool {
        self.ledger.view().outcome(txn).is_some()
    }

    /// Updates the known values of keys. Transactions that were waiting are reported before those that released them in
    /// the same entry, so the last reported value of a key may not be its current one.
    fn refresh_keys(&mut self, records: &EntryRecords<'_>) {
        for record in &records.list {
            let RecordEvent::Set(key, _) = &record.event else { continue };
            if let LedgerQueryResult::Ready(found) =
                self.ledger.peek(&[Operation::Get(key.clone())], &Grant::UNRESTRICTED)
                && let [VersionedReply { reply: Reply::Value(entry), .. }] = &found[..]
            {
                match entry {
                    Some(entry) => self.keys.insert(key.clone(), entry.value.clone()),
                    None => self.keys.remove(key),
                };
            }
        }
    }

    /// The actions requested by a client's command, of this entry or an earlier one that was waiting.
    fn requested_actions(&self, at: CommandRef, records: &EntryRecords<'_>) -> Vec<Action> {
        if at.slot != records.slot {
            return self.waiting.get(&at).cloned().unwrap_or_default();
        }
        records.commands.get(at.index as usize).map(actions).unwrap_or_default()
    }

    fn on_client_output(&mut self, ClientOutput { command, result }: ClientOutput, records: &mut EntryRecords<'_>) {
        records.attribute_to(command);
        match result {
            CommandResult::Transfers { mut items, waiting } => {
                let batch = self.requested_actions(command, records);
                items.retain(|item| item.result != TransferResult::Waiting);
                self.record_batch(command, &batch, &items, waiting > 0, records);
                if waiting > 0 {
                    self.waiting.insert(command, batch);
                }
            }
            CommandResult::Late(item) => {
                let Some(action) = self.requested_actions(command, records).into_iter().nth(item.index as usize) else {
                    return;
                };
                self.end(action.txn(&self.genesis.map), verdict_of(item.done.result), &RemoteSwaps::new(), records);
            }
            // A denied request must not end another user's transaction under the same id.
            CommandResult::Transaction(done) if done.result == TransferResult::Denied => {
                records.denied.insert(command);
            }
            CommandResult::Transaction(result) => {
                if let Some(action) = self.requested_actions(command, records).into_iter().next() {
                    self.record_transaction(action, &result, records);
                }
            }
            CommandResult::Transactions(items) => {
                let results: BTreeMap<u32, TransactionDone> =
                    items.into_iter().map(|TransactionItem { index, done }| (index, done)).collect();
                let committed = TransactionDone::from(TransferResult::Done(Outcome::Committed));
                let batch = self.requested_actions(command, records);
                for (index, action) in (0..).zip(&batch) {
                    let txn = action.txn(&self.genesis.map);
                    let done = results.get(&index).unwrap_or(&committed);
                    if done.result == TransferResult::Waiting {
                        self.begin(txn, action.clone(), records);
                        self.waiting.insert(command, batch.clone());
                    } else if !self.open.contains_key(&txn) {
                        // If the transaction is open, this is a duplicate that found the queue full, which must not end
                        // the original.
                        self.record_transaction(action.clone(), done, records);
                    }
                }
            }
            CommandResult::Outcome(Outcome::Rejected(Reason::Cancelled)) => {
                let Some(Command::Cancel(cancel)) = records.commands.get(command.index as usize) else { return };
                let txn = cancel.txn;
                if records.seen.insert(txn) {
                    self.open.remove(&txn);
                    records.set_name(txn, cancel.name.as_ref());
                    records.push(txn, RecordEvent::Abort(Some(Reason::Cancelled)));
                }
            }
            _ => {}
        }
    }

    fn on_txn_output(&mut self, output: TxnOutput, records: &mut EntryRecords<'_>) {
        records.by = None;
        match output {
            TxnOutput::Begun { txn, attempt } => {
                let begun = records.steps(txn, attempt).find_map(|command| match command {
                    Command::Begin(begin) => Some((begin.action.decode()?, begin.by.user().cloned())),
                    _ => None,
                });
                if let Some((action, by)) = begun {
                    records.by = by;
                    self.begin(txn, action, records);
                }
            }
            TxnOutput::Voted { txn, attempt, .. } => {
                if let Some((action, by)) = self.prepared.remove(&(txn, attempt)) {
                    records.by = by;
                    self.begin(txn, action, records);
                }
            }
            TxnOutput::Decided { txn, verdict, replies, .. } => {
                let swapped =
                    replies.into_iter().enumerate().filter_map(|(position, reply)| swapped_values(position, reply));
                self.end(txn, Some(verdict), &swapped.collect(), records);
            }
            TxnOutput::Resolved { txn, attempt, .. } => {
                let Some(resolve) = records.resolve(txn, attempt) else { return };
                let values = resolve.values.iter();
                let swapped = values.filter_map(|value| swapped_values(value.operation as usize, value.reply.clone()));
                let verdict = resolve.verdict;
                let swapped = swapped.collect();
                self.end(txn, Some(verdict), &swapped, records);
            }
            TxnOutput::Move(_) => {}
            TxnOutput::BundleVoted(vote) => self.on_bundle_voted(&vote, records),
            TxnOutput::BundleEnded(id) => self.on_bundle_ended(id, records),
            TxnOutput::BundleDecided(decided) => self.on_bundle_decided(decided, records),
            TxnOutput::Queued { .. }
            | TxnOutput::Void { .. }
            | TxnOutput::BundleVoid { .. }
            | TxnOutput::Denied { .. }
            | TxnOutput::Known { .. }
            | TxnOutput::Due(_) => {}
        }
    }

    fn record_batch(
        &mut self,
        at: CommandRef,
        batch: &[Action],
        items: &[ItemResult],
        some_wait: bool,
        records: &mut EntryRecords<'_>,
    ) {
        let results: BTreeMap<u32, &ItemResult> = items.iter().map(|item| (item.index, item)).collect();
        for (index, action) in (0..).zip(batch) {
            let txn = action.txn(&self.genesis.map);
            let item = results.get(&index);
            let nothing_new = item.is_some_and(|item| is_nothing_new(item.result, item.replayed));
            if nothing_new || self.open.contains_key(&txn) || !records.seen.insert(txn) {
                continue;
            }
            self.begin_unseen(txn, action.clone(), records);
            // A batch lists neither its committed items nor its waiting ones. An unlisted item has waited if it ends
            // later in this entry, or still has no outcome.
            let not_yet = records.late.contains(&(at, index)) || !self.is_settled(txn);
            let waits = some_wait && item.is_none() && not_yet;
            if !waits {
                let result = item.map_or(TransferResult::Done(Outcome::Committed), |item| item.result);
                self.end(txn, verdict_of(result), &RemoteSwaps::new(), records);
            }
        }
    }

    /// Records the end of a transaction within this group, and its start if that is missing.
    fn record_transaction(&mut self, action: Action, result: &TransactionDone, records: &mut EntryRecords<'_>) {
        let txn = action.txn(&self.genesis.map);
        if !self.open.contains_key(&txn) {
            if is_nothing_new(result.result, result.replayed) || !records.seen.insert(txn) {
                return;
            }
            self.begin_unseen(txn, action, records);
        }
        self.end(txn, verdict_of(result.result), &RemoteSwaps::new(), records);
    }

    /// Records the start of this entry's single transactions that are still waiting.
    fn begin_waiting(&mut self, records: &mut EntryRecords<'_>) {
        for (index, command) in (0..).zip(records.commands) {
            let at = CommandRef { slot: records.slot, index };
            if records.denied.contains(&at) {
                continue;
            }
            records.attribute_to(at);
            let waits = |action: &Action| self.ledger.is_in_progress(action.txn(&self.genesis.map));
            if let Some(action) = actions(command).into_iter().find(|action| is_transaction(command) && waits(action)) {
                self.waiting.insert(at, vec![action.clone()]);
                self.begin(action.txn(&self.genesis.map), action, records);
            }
        }
    }

    fn begin(&mut self, txn: TxnId, action: Action, records: &mut EntryRecords<'_>) {
        if !self.open.contains_key(&txn) && !records.seen.contains(&txn) {
            self.begin_unseen(txn, action, records);
        }
    }

    fn begin_unseen(&mut self, txn: TxnId, action: Action, records: &mut EntryRecords<'_>) {
        records.set_name(txn, name_of(&action));
        self.open.insert(txn, (action, records.slot));
        records.push(txn, RecordEvent::Start);
    }

    /// Ends an open transaction. Without a verdict, only its waiting ends.
    fn end(
        &mut self,
        txn: TxnId,
        verdict: Option<Verdict>,
        remote_swaps: &RemoteSwaps,
        records: &mut EntryRecords<'_>,
    ) {
        let Some((action, begun)) = self.open.remove(&txn) else { return };
        records.set_name(txn, name_of(&action));
        if matches!(verdict, Some(Verdict::Commit | Verdict::Reject(_))) {
            // Each duplicate request gets the verdict, too, but it is recorded only once.
            records.seen.insert(txn);
        }
        match verdict {
            Some(Verdict::Commit) => {
                match &action {
                    Action::Transfer(transfer) => self.post_all(txn, begun, std::iter::once(&**transfer), records),
                    Action::Expire(_) => {} // No balance changes.
                    Action::Transaction(transaction) => {
                        let transfers = self.posted_by(transaction);
                        self.post_all(txn, begun, transfers.iter(), records);
                        self.write_all(txn, begun, transaction, remote_swaps, records);
                    }
                }
                records.push(txn, RecordEvent::Commit);
            }
            Some(Verdict::Reject(rejection)) => records.push(txn, RecordEvent::Abort(Some(rejection.reason))),
            Some(Verdict::Abort) | None => records.push(txn, RecordEvent::Abort(None)),
        }
    }

    /// The transfers that a transaction posts, including the holds that it captures.
    fn posted_by(&mut self, transaction: &Transaction) -> Vec<Transfer> {
        let mut transfers = Vec::new();
        for operation in &transaction.operations {
            match operation {
                Operation::Transfer(transfer) => transfers.push(*transfer),
                Operation::Hold(hold) => {
                    self.holds.insert(TxnId::from(&hold.transfer), hold.transfer);
                }
                Operation::Capture(capture) => {
                    let held = self.holds.get(&TxnId { id: capture.pending, first: capture.debit });
                    transfers
                        .extend(held.map(|held| Transfer { amount: capture.amount.unwrap_or(held.amount), ..*held }));
                }
                _ => {}
            }
        }
        transfers
    }

    /// Posts the sides in this group, and records each account's new balance once.
    fn post_all<'a>(
        &mut self,
        txn: TxnId,
        begun: Slot,
        transfers: impl Iterator<Item = &'a Transfer>,
        records: &mut EntryRecords<'_>,
    ) {
        let mut balances: Vec<(AccountId, Balance)> = Vec::new();
        for transfer in transfers {
            for (account, side) in [(transfer.debit, Side::Debit), (transfer.credit, Side::Credit)] {
                // If the account has arrived since the transaction began, its former group has already posted this
                // side.
                let was_here = self.arrived_accounts.get(&account).is_none_or(|arrived| *arrived <= begun);
                if was_here && self.ledger.locations().shard_of(account).is_some() {
                    let balance = self.post(account, transfer.amount, side);
                    match balances.iter_mut().find(|(known, _)| *known == account) {
                        Some((_, latest)) => *latest = balance,
                        None => balances.push((account, balance)),
                    }
                }
            }
        }
        for (account, balance) in balances {
            records.push(txn, RecordEvent::Update(account, balance));
        }
    }

    fn post(&mut self, id: AccountId, amount: u128, side: Side) -> Balance {
        let is_initial = (1..=u128::from(self.genesis.accounts)).contains(&id.0);
        let opening = if is_initial { self.genesis.initial_balance } else { 0 };
        let account = self.accounts.entry(id).or_insert(Account { id, credits_posted: opening, ..Account::default() });
        let total = match side {
            Side::Debit => &mut account.debits_posted,
            Side::Credit => &mut account.credits_posted,
        };
        // Posted amounts were checked before; a wrong balance in the output is better than a panic.
        *total = total.saturating_add(amount);
        account.balance()
    }

    /// Writes the keys of this group, and records each new value once.
    fn write_all(
        &mut self,
        txn: TxnId,
        begun: Slot,
        transaction: &Transaction,
        remote_swaps: &RemoteSwaps,
        records: &mut EntryRecords<'_>,
    ) {
        let mut written: Vec<&Key> = Vec::new();
        for (index, operation) in transaction.operations.iter().enumerate() {
            let held = |key: &Key| self.keys.get(key).cloned();
            let values: Vec<(&Key, Option<Value>)> = match operation {
                Operation::Put(put) => vec![(&put.key, Some(put.value.clone()))],
                Operation::Delete(key) => vec![(key, None)],
                Operation::Append(put) => {
                    let before = held(&put.key).unwrap_or_default();
                    vec![(&put.key, Value::new([before.as_bytes(), put.value.as_bytes()].concat()))]
                }
                Operation::Add(add) => {
                    let before = held(&add.key).and_then(|value| value.number()).unwrap_or_default();
                    vec![(&add.key, Some(before.saturating_add(add.delta).into()))]
                }
                Operation::Swap(Swap { left, right }) => {
                    let there = remote_swaps.get(&index).cloned().unwrap_or_default();
                    let side = |key, there| if self.owns(key, begun) { held(key) } else { there };
                    vec![(left, side(right, there.right)), (right, side(left, there.left))]
                }
                _ => Vec::new(),
            };
            for (key, value) in values {
                if !self.owns(key, begun) {
                    continue;
                }
                match value {
                    Some(value) => self.keys.insert(key.clone(), value),
                    None => self.keys.remove(key),
                };
                if !written.contains(&key) {
                    written.push(key);
                }
            }
        }
        for key in written {
            records.push(txn, RecordEvent::Set(key.clone(), self.keys.get(key).cloned()));
        }
    }

    fn owns(&self, key: &Key, begun: Slot) -> bool {
        self.executes_part(self.genesis.map.shard_of_key(key), begun)
    }

    /// Whether this group executes a shard's part of a transaction that began at this slot. It does not if the shard
    /// has arrived since, because the former owner has already executed that part.
    fn executes_part(&self, shard: ShardId, begun: Slot) -> bool {
        let is_here = self.ledger.view().map().owner(shard) == self.genesis.group;
        is_here && self.arrived.get(&shard).is_none_or(|arrived| *arrived <= begun)
    }

    /// The transactions that a command may start.
    fn starts(&self, command: &Command) -> Vec<TxnId> {
        match command {
            Command::Begin(begin) => vec![begin.txn],
            Command::Prepare(prepare) => vec![prepare.txn],
            Command::Cancel(cancel) => vec![cancel.txn],
            command => actions(command).iter().map(|action| action.txn(&self.genesis.map)).collect(),
        }
    }
}

fn decode(slot: Slot, entry: &[u8]) -> Result<Entry, Error> {
    from_stored(entry).map_err(|error| Error::InvalidEntry { slot, reason: error.to_string() })
}

fn apply_entry(ledger: &mut Ledger, entry: Vec<u8>) -> Vec<ApplyOutput> {
    const BUDGET: usize = 512;
    let mut outputs = Vec::new();
    ledger.begin(ledger.applied(), entry);
    while !ledger.apply(BUDGET, &mut outputs) {}
    outputs
}

/// The actions that a command decides here: those of a client, or the items of this group's bundle.
fn actions(command: &Command) -> Vec<Action> {
    let client = match command {
        Command::Client(client) => client,
        Command::BundleDecide(decide) => return decide.actions().collect(),
        _ => return Vec::new(),
    };
    match client.command.kind {
        CommandKind::Transfers | CommandKind::TransfersAtOnce => from_slice::<Vec<Transfer>>(&client.command.body)
            .map_or(Vec::new(), |batch| batch.into_iter().map(Action::from).collect()),
        CommandKind::Transaction => from_slice::<Transaction>(&client.command.body)
            .map_or(Vec::new(), |transaction| vec![Action::from(transaction)]),
        CommandKind::TransactionsAtOnce => from_slice::<Vec<Transaction>>(&client.command.body)
            .map_or(Vec::new(), |batch| batch.into_iter().map(Action::from).collect()),
        _ => Vec::new(),
    }
}

fn name_of(action: &Action) -> Option<&TxnName> {
    Some(&action.transaction()?.naming.as_ref()?.name)
}

fn is_transaction(command: &Command) -> bool {
    matches!(command, Command::Client(client) if client.command.kind == CommandKind::Transaction)
}

fn swapped_values(index: usize, reply: Reply) -> Option<(usize, SwappedValues)> {
    match reply {
        Reply::Swapped(swapped) => Some((index, swapped)),
        _ => None,
    }
}

/// Whether a result decides nothing: it repeats an earlier outcome, reports a conflict of ids, or is not final.
fn is_nothing_new(result: TransferResult, replayed: bool) -> bool {
    match result {
        TransferResult::Done(outcome) => replayed || outcome == Outcome::Rejected(Reason::IdConflict),
        _ => true,
    }
}

fn verdict_of(result: TransferResult) -> Option<Verdict> {
    match result {
        TransferResult::Done(Outcome::Committed) => Some(Verdict::Commit),
        TransferResult::Done(Outcome::Rejected(reason)) => Some(Verdict::Reject(reason.into())),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
