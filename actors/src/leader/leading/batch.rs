//! Buffers commands until the next proposal.
//!
//! A batch is closed when the pipeline has capacity, unless it is [gathering](super::gathering). Commands of this
//! node's roles come first, because other groups wait for them, but they never keep clients out of two entries in a
//! row. Users take turns, and so do each user's connections. So large batches do not starve single transfers, and a
//! user gains nothing by opening many connections.

use std::collections::{BTreeMap, VecDeque};

use drachma_ledger::collections::round_robin::{Queue, RoundRobin};
use drachma_protocol::ids::{Origin, TxnId};
use drachma_protocol::message::command::{COMMAND_LIMIT, Cancel, ClientCommand, Command};
use drachma_protocol::model::{Grant, TxnName, UserName};
use drachma_protocol::share::Pool;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Encode;

use super::consistency_levels::AckLevel;
use super::shares::{LARGE_STEP, Sender};

/// The minimum size in bytes that a command is charged for, because small commands cost time, too.
const MIN_COMMAND_BYTES: usize = 96;
/// Maximum size of waiting clients' commands in bytes: about a second's work, whether they are large or small.
const WAITING_BYTES: usize = 16 * 1024 * 1024;
/// If a connection's next command has waited this long, no more of its commands are accepted, so that clients still
/// wait for the responses to those that are. It is fixed because it limits the queue, not the time to commit.
const MAX_QUEUE_DELAY: Span = Span::from_millis(1_000);

#[derive(Clone, Debug)]
pub(in crate::leader) struct PendingCommand {
    pub(super) origin: Origin,
    pub(super) ack_level: AckLevel,
    pub(super) arrived: Time,
    pub(super) deadline: Span,
    pub(super) command: ClientWork,
    pub(super) by: Grant,
}

/// A client's request that needs an entry in the log.
#[derive(Clone, Debug)]
pub(super) enum ClientWork {
    Command(ClientCommand),
    Cancel(TxnId, Option<TxnName>),
}

impl PendingCommand {
    /// The bytes that the command is charged for in an entry.
    pub(super) fn bytes(&self) -> usize {
        // The `0u8` stands for the tag of the `Command`.
        let bytes = match &self.command {
            ClientWork::Command(command) => (0u8, (command, &self.by)).encoded_len(),
            ClientWork::Cancel(txn, name) => (0u8, (txn, &self.by, name)).encoded_len(),
        };
        bytes.max(MIN_COMMAND_BYTES)
    }

    /// The command for the log, after it has waited this long.
    pub(super) fn into_command(self, waited: Span) -> Command {
        let deadline = Span(self.deadline.0 - waited.0);
        let by = self.by;
        match self.command {
            ClientWork::Command(command) => Command::client(ClientCommand { deadline, ..command }, by),
            ClientWork::Cancel(txn, name) => Command::Cancel(Cancel { txn, by, name }),
        }
    }
}

/// A waiting command of one of this node's roles.
#[derive(Clone, Debug)]
pub(super) struct InternalCommand {
    pub(super) command: Command,
    /// What it is charged for in an entry: never less than its encoding.
    pub(super) bytes: usize,
}

impl InternalCommand {
    fn new(command: Command) -> InternalCommand {
        InternalCommand { bytes: command.encoded_len().max(MIN_COMMAND_BYTES), command }
    }
}

/// The waiting commands of one user.
#[derive(Clone, Debug, Default)]
struct UserQueue {
    connections: RoundRobin<u64, VecDeque<PendingCommand>>,
    bytes: usize,
}

impl Queue for UserQueue {
    fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }
}

/// Commands that wait to be proposed.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    internal: VecDeque<InternalCommand>,
    // Steps of transactions that were set aside because their share is full, and their number for each transaction.
    parked: VecDeque<InternalCommand>,
    parked_steps: BTreeMap<TxnId, usize>,
    users: RoundRobin<Option<UserName>, UserQueue>,
    bytes: usize,
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.internal.len() + self.parked.len() + self.users.len()
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.users.is_empty()
    }

    /// Whether the commands take at least this many bytes.
    pub(super) fn has_bytes(&self, least: usize) -> bool {
        // Each takes at least `MIN_COMMAND_BYTES`, so a long queue need not be added up.
        let internal = self.internal.iter().chain(&self.parked).take(least.div_ceil(MIN_COMMAND_BYTES));
        self.bytes + internal.map(|internal| internal.bytes).sum::<usize>() >= least
    }

    /// Adds a command of this node's roles; returns false if it fits no frame.
    pub(super) fn push_internal(&mut self, command: Command) -> bool {
        let internal = InternalCommand::new(command);
        let fits = internal.bytes <= COMMAND_LIMIT;
        if fits {
            self.internal.push_back(internal);
        }
        fits
    }

    /// Adds a client's command; returns false if too many commands wait already, or have waited too long.
    pub(super) fn push(&mut self, pending: PendingCommand) -> bool {
        let bytes = pending.bytes();
        let user = pending.by.user().cloned();
        let connection = pending.origin.connection;
        let own = self.users.get(&user);
        let pool = Pool { limit: WAITING_BYTES, used: self.bytes, own: Some(own.map_or(0, |own| own.bytes)) };
        let first = own.and_then(|own| own.connections.get(&connection)?.front());
        let is_old = first.is_some_and(|first| pending.arrived.since(first.arrived) >= MAX_QUEUE_DELAY);
        if bytes > COMMAND_LIMIT || is_old || !pending.by.may_take(bytes, pool) {
            return false;
        }
        self.bytes += bytes;
        self.users.push(user, |own| {
            own.bytes += bytes;
            own.connections.push(connection, |queue| queue.push_back(pending));
        });
        true
    }

    /// The next command of this node's roles, if it fits in `space` bytes. Large steps of `blocked`
    /// transactions are overtaken, but never by a step of the same transaction.
    pub(super) fn pop_internal(&mut self, space: usize, blocked: &[Sender]) -> Option<InternalCommand> {
        if blocked.contains(&Sender::Transactions) {
            self.park();
        } else if !self.parked.is_empty() {
            let next = self.parked.pop_front_if(|next| next.bytes <= space)?;
            let txn = next.command.transaction().expect("only steps of transactions are parked");
            if let Some(steps @ 2..) = self.parked_steps.remove(&txn) {
                self.parked_steps.insert(txn, steps - 1);
            }
            return Some(next);
        }
        self.internal.pop_front_if(|next| next.bytes <= space)
    }

    /// Sets aside the large steps at the front, and the later steps of their transactions. A step batch with such a
    /// step is taken apart.
    fn park(&mut self) {
        while let Some(InternalCommand { command, bytes }) = self.internal.front() {
            let is_behind = |step: &Command| step.transaction().is_some_and(|txn| self.parked_steps.contains_key(&txn));
            match command.transaction() {
                Some(txn) if *bytes >= LARGE_STEP || is_behind(command) => {
                    *self.parked_steps.entry(txn).or_default() += 1;
                    self.parked.extend(self.internal.pop_front());
                }
                None if matches!(command, Command::StepBatch(_))
                    && !self.parked.is_empty()
                    && command.steps().any(|step| is_behind(&step)) =>
                {
                    let steps: Vec<_> = command.steps().collect();
                    self.internal.pop_front();
                    for step in steps.into_iter().rev() {
                        self.internal.push_front(InternalCommand::new(step));
                    }
                }
                _ => return,
            }
        }
    }

    /// The next command of a client whose user is not `blocked`, if it fits in `space` bytes.
    pub(super) fn pop(&mut self, space: usize, blocked: &[Sender]) -> Option<PendingCommand> {
        if !blocked.is_empty() && !self.users.skip_to(|user| !blocked.contains(&Sender::User(user.clone()))) {
            return None;
        }
        self.users.pop(|own| {
            let pending = own.connections.pop(|queue| queue.pop_front_if(|pending| pending.bytes() <= space))?;
            own.bytes -= pending.bytes();
            self.bytes -= pending.bytes();
            Some(pending)
        })
    }

    pub(super) fn check(&self) {
        assert!(self.bytes <= Pool::ceiling(WAITING_BYTES), "the size of waiting commands is limited");
        assert_eq!(self.bytes == 0, self.users.is_empty(), "only waiting commands take room");
    }

    pub(super) fn take_clients(&mut self) -> Batch {
        Batch { users: std::mem::take(&mut self.users), bytes: std::mem::take(&mut self.bytes), ..Batch::default() }
    }

    /// The clients whose commands wait.
    pub(super) fn into_origins(self) -> impl Iterator<Item = Origin> {
        self.users.into_queues().flat_map(|own| own.connections.into_queues()).flatten().map(|pending| pending.origin)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId};
    use drachma_protocol::model::UserRole;

    use super::*;

    fn cancel(connection: u64, millis: u64) -> PendingCommand {
        let txn = TxnId { id: TransferId(1), first: AccountId(1) };
        PendingCommand {
            origin: Origin { connection, correlation: millis },
            ack_level: AckLevel::Result,
            arrived: Time(0) + Span::from_millis(millis),
            deadline: Span::from_millis(10_000),
            command: ClientWork::Cancel(txn, None),
            by: Grant::UNRESTRICTED,
        }
    }

    fn cancel_by(user: &str, connection: u64) -> PendingCommand {
        PendingCommand { by: Grant::new(user.parse().unwrap(), &[], None, None).unwrap(), ..cancel(connection, 0) }
    }

    #[test]
    fn a_user_with_many_connections_gets_half_of_the_room_and_every_second_turn() {
        let mut batch = Batch::default();
        let admitted = (0..).take_while(|number| batch.push(cancel_by("greedy", 10 + number % 100))).count();
        assert_eq!(admitted, WAITING_BYTES / 2 / cancel_by("greedy", 0).bytes());
        assert!(batch.push(cancel_by("modest", 1)) && batch.push(cancel_by("modest", 1)));
        let served: Vec<u64> =
            (0..5).filter_map(|_| batch.pop(usize::MAX, &[])).map(|next| next.origin.connection).collect();
        assert_eq!(served, [10, 1, 11, 1, 12]);
    }

    #[test]
    fn twenty_greedy_users_leave_room_and_a_full_queue_still_takes_a_freeze() {
        let mut batch = Batch::default();
        for number in 0..20 {
            let pending = cancel_by(&format!("greedy{number}"), number);
            while batch.push(pending.clone()) {}
        }
        assert!((0..100).all(|_| batch.push(cancel_by("modest", 20))));
        while batch.push(cancel(21, 0)) {}
        let passes = [UserRole::Poster, UserRole::Manager, UserRole::Operator].map(|role| {
            let by = Grant::new(role.as_str().parse().unwrap(), &[role], None, None).unwrap();
            batch.push(PendingCommand { by, ..cancel(22, 0) })
        });
        assert_eq!(passes, [false, true, true]);
        batch.check();
    }

    #[test]
    fn only_a_connection_whose_commands_wait_too_long_is_refused() {
        let mut batch = Batch::default();
        assert!(batch.push(cancel(1, 0)) && batch.push(cancel(1, 999)));
        assert!(!batch.push(cancel(1, 1_000)));
        assert!(batch.push(cancel(2, 1_000)));
        assert_eq!(batch.pop(usize::MAX, &[]).map(|first| first.origin.connection), Some(1));
        assert!(batch.push(cancel(1, 1_001)), "the next command is younger");
    }
}
