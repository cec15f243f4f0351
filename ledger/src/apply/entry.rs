//! Applies an entry: decodes its commands and runs them one by one.
//!
//! The work is divided into small steps, between which the replica can handle messages or wait for the disk. Replicas
//! pause at different steps, so neither the state nor the outputs may depend on where they pause.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::format::OLDEST;
use drachma_protocol::ids::{Attempt, CommandRef, Slot, TxnId};
use drachma_protocol::log::entry;
use drachma_protocol::log::lineage::Leadership;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, LeaderStart, Submission};
use drachma_protocol::message::moves::{MoveCommand, MoveOutput};
use drachma_protocol::message::step_batch::BatchedSteps;
use drachma_protocol::model::{Action, Key, Members, PeriodFence};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::{Decode, DecodeError, Reader};

use super::arrival::{self, PieceImport};
use super::batch::{AccountBatch, BatchBuffers, TransactionBatch, TransferBatch};
use super::bundle::{BundlePreparation, BundleResolution};
use super::bundle_decision::BundleDecision;
use super::decoded::{CommandEnd, DecodedAction, DecodedEntry, DecodedTransaction};
use super::transfer::stop_waiting;
use super::{close, departure, prefetch};
use crate::admission::budget::EntryBudget;
use crate::admission::budget::ORDINARY_STEPS;
use crate::admission::order::{QueuePosition, WaitPoint};
use crate::admission::queue::{QueuedKind, Requester};
use crate::history;
use crate::output::{ApplyOutput, ClientOutput, CommandResult};
use crate::shards::key_changes;
use crate::state::LedgerState;
use crate::users::Author;

const ENTRY_IS_VALID: &str = "a chosen entry is made by a leader and protected by checksums";

#[derive(Clone)]
pub(crate) struct EntryCursor {
    // The leader's clocks when it made the entry.
    time: LogTime,
    date: Date,
    entry: Bytes,
    // The beginning of the next command.
    position: CommandEnd,
    // The number of commands that are not yet decoded.
    remaining: u32,
    // The rest of the last command, if that is a step batch.
    steps: BatchedSteps,
    next: CommandRef,
    start: Option<LeaderStart>,
    members: Option<Members>,
    // Whether the first phase, which removes expired operations, is still running.
    expiring: bool,
    // The keys that the second phase has yet to delete; `None` before it.
    expired_keys: Option<std::vec::IntoIter<Key>>,
    // Decoded commands whose pages of the history are being read.
    ahead: VecDeque<DecodedCommand>,
    job: Option<ApplyJob>,
    buffers: BatchBuffers,
}

#[derive(Clone)]
struct DecodedCommand {
    command_ref: CommandRef,
    command: Command,
    /// The action of a `Begin` or `Prepare`, unless it is malformed.
    decoded: Option<DecodedAction>,
}

impl DecodedCommand {
    fn action(&self) -> Option<&Action> {
        self.decoded.as_ref().map(|decoded| &decoded.action)
    }
}

/// A command that takes more than one step.
#[derive(Clone)]
pub(super) enum ApplyJob {
    Transfers(Box<TransferBatch>),
    Accounts(Box<AccountBatch>),
    Transactions(Box<TransactionBatch>),
    /// May wait for pages of the history.
    Transaction(Box<UnbatchedTransaction>),
    Preparing(Box<BundlePreparation>),
    Deciding(Box<BundleDecision>),
    Ending(Box<BundleResolution>),
    Forget(std::vec::IntoIter<(TxnId, Attempt)>),
    /// The operations that waited when a shard began to drain.
    Drain(std::vec::IntoIter<QueuePosition>),
    Importing(Box<PieceImport>),
}

/// Commands of an entry whose pages of the history are prefetched together.
const COMMANDS_AHEAD: usize = 64;
/// The limit on the steps of their transactions. It bounds memory, because each id may pin two pages.
const STEPS_AHEAD: usize = 1024;
/// Records of a `Forget` that are loaded into the CPU cache together.
const RECORDS_AHEAD: usize = 16;

/// A single-group transaction that is not part of a batch.
#[derive(Clone)]
pub(super) struct UnbatchedTransaction {
    by: Author,
    requester: Requester,
    deadline: LogTime,
    decoded: DecodedTransaction,
}

impl EntryCursor {
    /// Reads the head of an entry. `decoded` must be of the same entry.
    ///
    /// # Panics
    /// If the entry is malformed.
    pub(crate) fn new(
        slot: Slot,
        entry: Bytes,
        decoded: Option<Arc<DecodedEntry>>,
        buffers: BatchBuffers,
    ) -> EntryCursor {
        let mut cursor = EntryCursor {
            time: LogTime(0),
            date: Date(0),
            entry: Bytes::new(),
            position: CommandEnd { offset: 0, entry: decoded },
            remaining: 0,
            steps: BatchedSteps::default(),
            next: CommandRef { slot, index: 0 },
            start: None,
            members: None,
            expiring: true,
            expired_keys: None,
            ahead: VecDeque::new(),
            job: None,
            buffers,
        };
        let mut reader = Reader::new(&entry);
        cursor.read_head(&mut reader).expect(ENTRY_IS_VALID);
        cursor.position.offset = entry.len() - reader.remaining();
        cursor.entry = entry;
        cursor
    }

    fn read_head(&mut self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        let entry::EntryHeader { time, date, tag: content } = entry::decode_header(reader)?;
        self.time = time;
        self.date = date;
        // The tags are those of the entry's content in the wire format.
        match content {
            1 => self.start = Some(LeaderStart::decode(reader)?),
            2 => self.remaining = reader.array_len()?,
            3 => self.members = Some(Members::decode(reader)?),
            tag => return Err(DecodeError::Tag(tag)),
        }
        if self.remaining == 0 { reader.finish() } else { Ok(()) }
    }

    pub(crate) fn into_buffers(self) -> BatchBuffers {
        self.buffers
    }

    /// The leader's log time.
    pub(crate) fn time(&self) -> LogTime {
        self.time
    }

    /// The date proposed by the leader.
    pub(crate) fn date(&self) -> Date {
        self.date
    }

    fn next_command(&mut self) -> Option<DecodedCommand> {
        let (command, after) = match self.steps.next() {
            Some(step) => (step, self.steps.remaining()),
            None => (self.decode_command()?, 0),
        };
        let command_ref = CommandRef { index: self.next.index - 1, ..self.next };
        let decoded = self.position.action(&command, after);
        Some(DecodedCommand { command_ref, command, decoded })
    }

    /// Decodes the next command of the entry. The steps of a step batch follow it as commands of their own.
    fn decode_command(&mut self) -> Option<Command> {
        self.remaining = self.remaining.checked_sub(1)?;
        let mut reader = Reader::sharing(&self.entry, self.position.offset);
        let command = Command::decode(&mut reader).expect(ENTRY_IS_VALID);
        if self.remaining == 0 {
            reader.finish().expect(ENTRY_IS_VALID);
        }
        self.position.offset = self.entry.len() - reader.remaining();
        self.next.index += 1;
        if let Command::StepBatch(batch) = &command {
            self.steps = batch.clone().steps();
        }
        Some(command)
    }
}

pub(crate) fn client_output(command: CommandRef, result: CommandResult) -> ApplyOutput {
    ApplyOutput::Client(ClientOutput { command, result })
}

impl LedgerState {
    /// Takes one step of the entry, and returns whether the entry is finished.
    pub(crate) fn advance(&mut self, cursor: &mut EntryCursor, outputs: &mut Vec<ApplyOutput>) -> bool {
        if self.admission.budget.pay_debt() {
            // A large transaction runs in one step, and then uses up the following steps to pay for it.
            return false;
        }

        // The order of these cases determines results, so it must never change. Woken operations run before the next
        // command, and before the next item of a batch.
        if cursor.expiring {
            cursor.expiring = self.expire_one(outputs);
        } else if let Some(key) = cursor.expired_keys.get_or_insert_with(|| self.expired_keys().into_iter()).next() {
            self.expire_key(&key);
        } else if let Some(position) = self.admission.next_woken() {
            wake(self, position, outputs);
        } else if let Some(start) = cursor.start.take() {
            self.apply_leader_start(start, cursor);
        } else if let Some(members) = cursor.members.take() {
            change_members(self, members, outputs);
        } else if let Some(job) = cursor.job.take() {
            cursor.job = self.step_job(job, &mut cursor.buffers, outputs);
        } else if let Some(next) = cursor.ahead.pop_front() {
            cursor.job = self.apply_command(next, cursor, outputs);
        } else {
            self.history.unpin_pages();
            match cursor.next_command() {
                // After the last command, drop data that has outlived its retention, one item per step.
                None if key_changes::trim(&mut self.shards, self.capacity.key_change_bytes) || erase_one(self) => {}
                None => {
                    departure::freeze_drained(self, outputs);
                    return true;
                }
                // A client's command prefetches its own pages when it is opened.
                Some(next @ DecodedCommand { command: Command::Client(_), .. }) => {
                    cursor.job = self.apply_command(next, cursor, outputs);
                }
                Some(next) => self.look_ahead(next, cursor),
            }
        }
        false
    }

    /// Decodes several commands from `next` on, and requests their history pages so that the disk reads them together.
    /// Stops at a command that does its own prefetching, or may change which ids this group owns.
    fn look_ahead(&mut self, next: DecodedCommand, cursor: &mut EntryCursor) {
        cursor.ahead.reserve(COMMANDS_AHEAD);
        let mut next = Some(next);
        let mut steps = 0;
        while let Some(decoded) = next {
            steps += decoded.action().map_or(0, Action::steps);
            let is_last = cursor.ahead.len() + 1 == COMMANDS_AHEAD
                || steps >= STEPS_AHEAD
                || matches!(decoded.command, Command::Client(_) | Command::BundleDecide(_) | Command::Move(_));
            cursor.ahead.push_back(decoded);
            next = if is_last { None } else { cursor.next_command() };
        }

        if cursor.ahead.len() > 2 {
            let mut ahead = prefetch::CacheWarmer::new(self, cursor.ahead.len());
            for upcoming in &cursor.ahead {
                ahead.add_command(&upcoming.command, upcoming.action());
            }
            ahead.warm();
        }
        for upcoming in &cursor.ahead {
            prefetch::command(&mut self.history, &self.shards, &upcoming.command, upcoming.action());
        }
    }

    pub(crate) fn end_entry(&mut self) {
        self.admission.check();
        self.admission.budget = EntryBudget::default();
        self.clock.applied = self.clock.applied.next();
        self.history.unpin_pages();
        if cfg!(debug_assertions) {
            self.check();
        }
    }

    /// Applies the first entry of a new leader. From here on, a `Begin` or `BundleDecide` that an earlier leader
    /// proposed has no effect.
    fn apply_leader_start(&mut self, start: LeaderStart, cursor: &EntryCursor) {
        assert!(start.ballot >= self.clock.leader, "a leader's first entry follows those of lower ballots");
        self.clock.leader = start.ballot;
        self.clock.lineage.push(Leadership { ballot: start.ballot, slot: self.clock.applied, date: cursor.date() });
        let format_version = entry::format_version(&cursor.entry).unwrap_or(OLDEST);
        self.capacity = start.capacity;
        departure::reopen_all(self, &mut Vec::new());
        planted!(Bug::HoldsLostAtFailover => super::planted::release_old_prepares(self, Date(u64::MAX)), else {});
        if self.clock.members.is_none() {
            self.clock.members = start.initial_members(format_version);
        }
    }

    /// Applies a command. Returns the remaining work if it takes more than one step.
    fn apply_command(
        &mut self,
        next: DecodedCommand,
        cursor: &mut EntryCursor,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<ApplyJob> {
        self.admission.budget.add_debt(next.action().map_or(0, Action::steps));
        let DecodedCommand { command_ref, command, decoded } = next;
        match command {
            Command::Client(Submission { command, by }) => {
                assert!(cursor.ahead.is_empty(), "decoding stops at the end of a client's command");
                let end = cursor.position.clone();
                let buffers = &mut cursor.buffers;
                let by = self.users.author(by);
                match self.open_client_command(command_ref, end, &command, by, buffers) {
                    Ok(job @ ApplyJob::Transaction(_)) if self.history.lacks_pages() => return Some(job),
                    Ok(job) => return self.step_job(job, buffers, outputs),
                    Err(reason) => outputs.push(client_output(command_ref, CommandResult::Refused(reason))),
                }
            }
            Command::Begin(begin) => self.begin_transaction(begin, decoded, outputs),
            // Only a faulty coordinator sends a malformed one. It gets no vote.
            Command::Prepare(prepare) => self.prepare_transaction(prepare, decoded?, outputs),
            Command::Decide(decide) => self.decide_transaction(decide, outputs),
            Command::Resolve(resolve) => self.resolve_transaction(resolve, outputs),
            Command::Forget(forget) => {
                for id in forget.bundles {
                    self.commits.bundles.forget(id);
                }
                return Some(ApplyJob::Forget(forget.ended.into_iter()));
            }
            Command::Bundle(bundle) => return BundlePreparation::open(self, bundle, outputs).map(ApplyJob::Preparing),
            Command::BundleDecide(decide) => {
                assert!(cursor.ahead.is_empty(), "decoding stops at the end of a bundle's decision");
                return BundleDecision::open(self, decide, cursor.position.clone(), outputs).map(ApplyJob::Deciding);
            }
            Command::BundleEnd(end) => return BundleResolution::open(self, end, outputs).map(ApplyJob::Ending),
            Command::StepBatch(_) => {} // Its steps follow.
            Command::Move(command) => return apply_move_command(self, command, outputs),
            Command::Catalog(numbered) => {
                let (number, command) = *numbered;
                outputs.push(ApplyOutput::Catalog(
                    number,
                    Arc::make_mut(&mut self.catalog).apply(command, self.clock.date),
                ));
            }
            Command::Fence(fence) => raise_fence(self, fence),
            Command::Advance(timestamp) => self.clock.observe(timestamp),
            Command::Read(read) => self.read_when_quiescent(read, outputs),
            Command::Cancel(cancel) => {
                let result = self.cancel(cancel, outputs);
                outputs.push(client_output(command_ref, result));
            }
        }
        None
    }

    fn apply_unbatched(&mut self, unbatched: UnbatchedTransaction, outputs: &mut Vec<ApplyOutput>) -> Option<ApplyJob> {
        let UnbatchedTransaction { by, requester, deadline, decoded } = unbatched;
        let result = self.submit_transaction(&decoded, requester, &by, deadline);
        if let Some(result) = result {
            outputs.push(client_output(requester.command, CommandResult::Transaction(result)));
        }
        None
    }

    /// Checks the envelope of a client's command, and opens its body.
    fn open_client_command(
        &mut self,
        command_ref: CommandRef,
        end: CommandEnd,
        command: &ClientCommand,
        by: Author,
        buffers: &mut BatchBuffers,
    ) -> Result<ApplyJob, RefusalReason> {
        let deadline = self.clock.time + command.deadline;
        match command.kind {
            CommandKind::Transfers | CommandKind::TransfersAtOnce => {
                let batch = TransferBatch::open(command_ref, command, by, deadline, std::mem::take(buffers))
                    .ok_or(RefusalReason::Malformed)?;
                Ok(ApplyJob::Transfers(batch))
            }
            // The coordinator splits these up, so they are never logged as such.
            CommandKind::TransfersAcross
            | CommandKind::TransfersAcrossAtOnce
            | CommandKind::TransactionAcross
            | CommandKind::TransactionsAcrossAtOnce => Err(RefusalReason::Malformed),
            CommandKind::Transaction => {
                let mut reader = Reader::new(&command.body);
                let decoded = end.transaction(&mut reader, &command.body);
                let decoded = reader.finish().and(decoded).map_err(|_| RefusalReason::Malformed)?;
                let requester = Requester { command: command_ref, index: 0, is_unbatched: true };
                prefetch::transaction(&mut self.history, &self.shards, &decoded.transaction);
                let unbatched = UnbatchedTransaction { by, requester, deadline, decoded };
                Ok(ApplyJob::Transaction(Box::new(unbatched)))
            }
            CommandKind::TransactionsAtOnce => {
                let batch =
                    TransactionBatch::open(command_ref, end, command, by, deadline).ok_or(RefusalReason::Malformed)?;
                Ok(ApplyJob::Transactions(batch))
            }
            CommandKind::CreateAccounts => {
                let batch = AccountBatch::open(command_ref, command, by).ok_or(RefusalReason::Malformed)?;
                Ok(ApplyJob::Accounts(batch))
            }
        }
    }

    /// Takes one step of a job, and returns the job unless it is finished.
    fn step_job(
        &mut self,
        job: ApplyJob,
        buffers: &mut BatchBuffers,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<ApplyJob> {
        match job {
            ApplyJob::Transfers(batch) => self.step_transfers(batch, buffers, outputs).map(ApplyJob::Transfers),
            ApplyJob::Accounts(batch) => self.step_accounts(batch, outputs).map(ApplyJob::Accounts),
            ApplyJob::Transactions(batch) => self.step_transactions(batch, outputs).map(ApplyJob::Transactions),
            ApplyJob::Forget(mut ended) => {
                if ended.len().is_multiple_of(RECORDS_AHEAD)
                    && let Some(next) = ended.as_slice().get(..RECORDS_AHEAD)
                {
                    prefetch::warm_ended(&self.commits, next);
                }
                let (txn, attempt) = ended.next()?;
                self.commits.forget(txn, attempt, self.shards.group());
                Some(ApplyJob::Forget(ended))
            }
            ApplyJob::Drain(mut waiting) => {
                departure::evict_waiter(self, waiting.next()?, outputs);
                Some(ApplyJob::Drain(waiting))
            }
            ApplyJob::Importing(job) => job.step(self, outputs).map(ApplyJob::Importing),
            ApplyJob::Preparing(job) => job.step(self, outputs).map(ApplyJob::Preparing),
            ApplyJob::Deciding(job) => job.step(self, outputs).map(ApplyJob::Deciding),
            ApplyJob::Ending(job) => job.step(self, outputs).map(ApplyJob::Ending),
            ApplyJob::Transaction(unbatched) => self.apply_unbatched(*unbatched, outputs),
        }
    }
}

/// Drops one key change or stored reply that is older than `key_change_seconds`. Returns whether there was one.
fn erase_one(state: &mut LedgerState) -> bool {
    let until = state.capacity.retention().and_then(|period| state.clock.date.0.checked_sub(period.0)).map(Date);
    until.is_some_and(|until| key_changes::expire_one(&mut state.shards, until) || state.replies.expire_one(until))
}

/// Applies a new membership and its format version. A version that changes the layout of the state must convert it
/// here.
fn change_members(state: &mut LedgerState, members: Members, outputs: &mut Vec<ApplyOutput>) {
    let before = state.clock.format_version();
    let format_version = members.format_version;
    state.clock.members = Some(members);
    if format_version == before {
        return;
    }
    // A seal computed under the previous format version no longer describes the shard.
    departure::reopen_all(state, outputs);
    outputs.push(departure::mover_output(MoveOutput::Upgraded(format_version)));
}

/// Raises a fence, the date before which a ledger's periods are closed, unless it lies in the future. No fence is ahead
/// of the group's date, so transfers without an effective date need no check.
fn raise_fence(state: &mut LedgerState, fence: PeriodFence) {
    if fence.before <= state.clock.date {
        state.admission.fences.raise(fence);
    }
}

fn apply_move_command(
    state: &mut LedgerState,
    command: MoveCommand,
    outputs: &mut Vec<ApplyOutput>,
) -> Option<ApplyJob> {
    let may_change_owners = matches!(command, MoveCommand::Commit(_) | MoveCommand::Expect(_) | MoveCommand::End(_));
    match command {
        MoveCommand::Order((number, order)) => {
            let result = departure::order(state, order, outputs);
            outputs.push(departure::mover_output(MoveOutput::Ordered(number, result)));
        }
        MoveCommand::OrderAccounts((number, order)) => {
            let result = departure::order_accounts(state, order, outputs);
            outputs.push(departure::mover_output(MoveOutput::AccountsOrdered(number, result)));
        }
        MoveCommand::Skip((id, refusal)) => departure::skip_refused(state, id, refusal, outputs),
        MoveCommand::Drain(handover) => return departure::drain(state, handover, outputs),
        MoveCommand::Reopen(handover) => departure::reopen(state, handover, outputs),
        MoveCommand::Commit((handover, summary)) => departure::commit(state, handover, &summary, outputs),
        MoveCommand::GiveUp((id, reason)) => departure::give_up(state, id, reason, outputs),
        MoveCommand::Forget(id) => departure::forget(state, id, outputs),
        MoveCommand::Expect(offer) => arrival::accept_offer(state, offer, outputs),
        MoveCommand::Import(piece) => return PieceImport::open(state, piece, outputs).map(ApplyJob::Importing),
        MoveCommand::End(end) => arrival::end(state, end, outputs),
        MoveCommand::Close(number) => {
            outputs.push(departure::mover_output(MoveOutput::Closed(number, close::close(state))))
        }
    }
    if may_change_owners {
        state.history.set_row_owners(state.moves.row_owners(&state.shards), state.clock.applied.next());
    }
    None
}

/// Reconsiders a waiting operation, once the pages that it needs are in memory.
fn wake(state: &mut LedgerState, position: QueuePosition, outputs: &mut Vec<ApplyOutput>) {
    let before = history::prefetch::savepoint(&state.history);
    prefetch::waiter(state, position);
    if state.history.lacks_pages() {
        return state.admission.wake_again(position);
    }
    let line = state.admission.queue().get(position).map(|waiter| waiter.waits_at);
    state.reconsider(position, outputs);
    history::prefetch::release(&mut state.history, before);
    limit_waiting(state, position, line, outputs);
}

/// Charges for an operation that was reconsidered and still waits, and evicts it if the entry has had too many of
/// those. Otherwise a batch of credits to one account would recheck a large transaction there once per credit.
///
/// An ordinary payment that stays in its `line` is never evicted. It costs no more than the change that woke it, and
/// its eviction would wake the next one, until the whole line retries through the log.
fn limit_waiting(
    state: &mut LedgerState,
    position: QueuePosition,
    line: Option<WaitPoint>,
    outputs: &mut Vec<ApplyOutput>,
) {
    let Some(waiter) = state.admission.queue().get(position) else { return };
    let steps = match &waiter.kind {
        QueuedKind::Read(..) => return, // An account has at most one read.
        QueuedKind::Transfer(_) => 0,
        QueuedKind::Transaction(waiting) => waiting.transaction.steps(),
        QueuedKind::Prepare(txn, _) => state.commits.held(*txn).map_or(0, |held| held.action.steps()),
    };
    if steps <= ORDINARY_STEPS && line == Some(waiter.waits_at) {
        state.admission.budget.add_debt(steps);
    } else if !state.admission.budget.charge_recheck(steps) {
        stop_waiting(state, position, outputs);
    }
}
