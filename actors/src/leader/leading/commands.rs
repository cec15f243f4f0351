//! Collects commands for the next entry, and sends their results to the clients.

use std::collections::{BTreeMap, VecDeque};

use drachma_ledger::output::{ClientOutput, CommandResult};
use drachma_protocol::ids::{CommandRef, Origin, Slot};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{
    CreatedDone, OutcomeDone, RefusalReason, Refused, Response, TransactionDone, TransactionItem, TransactionsDone,
    TransfersDone,
};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::level::{Level, WriteDone, WriteResult};
use drachma_protocol::model::ItemResult;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Nothing;

use super::batch::{Batch, ClientWork, PendingCommand};
use super::consistency_levels::{AckLevel, PendingAcks};
use super::gathering::{BatchDelay, ENOUGH_BYTES};
use super::load_shedding::{self, AdmittedPart, PartialBatch};
use super::open_shards::OpenShards;
use super::shares::Shares;
use crate::leader::PipelineLimits;
use crate::leader::common::Context;
use crate::role::local::LARGE_ENTRY;
use crate::role::reserve::Reserve;
use crate::role::{Effect, Effects, Event, LocalMessage, Shortage};

/// Maximum size of an entry's commands in bytes; a larger command gets its own entry. Limited, because one step copies
/// the entry for up to six followers.
const ENTRY_BYTES: usize = 512 * 1024;
/// Maximum number of waiting commands that are refused at once.
const MAX_REFUSALS_PER_STEP: usize = 256;
/// The refusal of a command for lack of capacity: about a second's work is waiting, or memory is full. Also used
/// while the group has no date, because the client must do the same: pause, and try this node again.
pub(super) const OVERLOADED: Refused =
    Refused { why: RefusalReason::Overloaded, leader: None, after: Span::from_millis(50) };

/// The commands that are not applied yet, and the clients that wait for their results.
#[derive(Clone, Debug, Default)]
pub(super) struct Commands {
    limits: PipelineLimits,
    batch: Batch,
    // The clients of the proposed commands.
    waiting: BTreeMap<CommandRef, WaitingClient>,
    // Commands acknowledged when their entry is on the local disk, in the order of the log.
    unwritten: VecDeque<CommandRef>,
    // Whether the last entry had no space for any of the waiting clients' commands.
    clients_first: bool,
    reserve: Reserve,
    // Whether this node is low on memory.
    pub(super) is_memory_low: bool,
    pub(super) open: OpenShards,
    pub(super) shares: Shares,
    pub(super) batch_delay: BatchDelay,
}

/// A client that waits for the response to a command in the log.
#[derive(Clone, Debug)]
struct WaitingClient {
    origin: Origin,
    ack_level: AckLevel,
    // For a batch: the results so far, and the number still missing once the entry is applied.
    items: Vec<ItemResult>,
    open: Option<u32>,
    // Results that arrived before the batch's own, because its transfer was attached to an earlier one with the same
    // id.
    early: u32,
    // Whether each result is sent as soon as it exists.
    at_once: bool,
    // With `at_once`: the results that arrived before the batch's own, and must follow it.
    held: Vec<TransactionItem>,
    // Set if only a part of the batch was proposed.
    partial: Option<Box<PartialBatch>>,
}

impl WaitingClient {
    fn new(origin: Origin, ack_level: AckLevel, at_once: bool, partial: Option<Box<PartialBatch>>) -> WaitingClient {
        WaitingClient { origin, ack_level, items: Vec::new(), open: None, early: 0, at_once, held: Vec::new(), partial }
    }

    fn is_complete(&self) -> bool {
        self.open.is_some_and(|open| planted!(Bug::AnsweredWhileWaiting => true, else open == self.early))
    }

    /// Adds a result. Returns the response once it is complete.
    fn on_result(&mut self, mut result: CommandResult) -> Option<Response> {
        if let Some(partial) = &self.partial {
            partial.restore(&mut result);
        }
        match result {
            CommandResult::Transfers { items, .. } if self.at_once => {
                return Some(Response::Transfers(TransfersDone { items }));
            }
            CommandResult::Late(item) if self.at_once => return Some(Response::Late(item)),
            CommandResult::Transfers { items, waiting: open } => {
                self.items.extend(items);
                assert!(self.open.replace(open).is_none(), "a batch is applied once");
            }
            CommandResult::Late(TransactionItem { index, done: TransactionDone { result, replayed, .. } }) => {
                self.items.push(ItemResult { index, result, replayed });
                self.early += 1;
            }
            CommandResult::Transaction(done) => return Some(Response::Transaction(done)),
            CommandResult::Transactions(items) => {
                return Some(Response::Transactions(TransactionsDone { items }));
            }
            CommandResult::Created(results) => return Some(Response::Created(CreatedDone { results })),
            CommandResult::Outcome(outcome) => {
                return Some(Response::Outcome(OutcomeDone { outcome: Some(outcome) }));
            }
            CommandResult::Refused(why) => return Some(Response::refused(why)),
        }
        assert!(self.open.is_none_or(|open| self.early <= open), "each transfer of a batch has one result");
        self.is_complete().then(|| {
            let mut items = std::mem::take(&mut self.items);
            items.sort_by_key(|item| item.index);
            Response::Transfers(TransfersDone { items })
        })
    }

    /// Sends a response to a command that is answered at once; returns whether it was the last one.
    fn send(&mut self, response: Response, effects: &mut Effects) -> bool {
        match (response, self.open) {
            (Response::Late(item), None) => self.held.push(item),
            (response @ Response::Late(_), Some(open)) => {
                self.open = Some(open.checked_sub(1).expect("each transfer or transaction has one result"));
                effects.reply(self.origin, response);
            }
            (response, _) => {
                let early = std::mem::take(&mut self.held);
                let open = response.waiting_indexes().len().checked_sub(early.len());
                self.open = Some(open.expect("only those that wait have late results") as u32);
                effects.reply(self.origin, response);
                for item in early {
                    effects.reply(self.origin, Response::Late(item));
                }
            }
        }
        self.open == Some(0)
    }
}

impl Commands {
    pub(super) fn new(limits: PipelineLimits) -> Commands {
        Commands { limits, ..Commands::default() }
    }

    /// Begins or ends refusing writes, here and in the roles that other groups send to.
    pub(super) fn set_shortage(&mut self, shortage: Shortage, effects: &mut Effects) {
        if self.reserve.shortage() != shortage {
            self.reserve.set(shortage);
            for role in [RoleKind::Coordinator, RoleKind::Participant, RoleKind::Mover] {
                effects.send_local(role, LocalMessage::Pressure(shortage));
            }
        }
    }

    /// Decides whether a client's command is proposed in full (`None`), in part, or refused.
    fn admit(&mut self, pending: &mut PendingCommand, now: Time) -> Result<Option<Box<PartialBatch>>, Refused> {
        if now.since(pending.arrived) >= pending.deadline {
            return Err(Refused { why: RefusalReason::Expired, leader: None, after: Span(0) });
        }
        if !self.reserve.pressure().is_full() {
            return Ok(None);
        }
        let bytes = pending.bytes();
        let by = &pending.by;
        match &mut pending.command {
            ClientWork::Cancel(..) => self.reserve.admit_cancel(bytes, by, now).then_some(None).ok_or(OVERLOADED),
            ClientWork::Command(command) => {
                match load_shedding::admit(command, |transaction| self.reserve.admit(transaction, by, now)) {
                    AdmittedPart::All => Ok(None),
                    AdmittedPart::Part(partial) => Ok(Some(Box::new(partial))),
                    AdmittedPart::Nothing => Err(OVERLOADED),
                }
            }
        }
    }

    /// The number of commands that are not proposed yet.
    pub(super) fn len(&self) -> usize {
        self.batch.len()
    }

    /// Adds commands of this node's roles. They are never refused under overload, since they finish the work that
    /// causes it. One that fits no frame can only come from a faulty peer. It is dropped like a lost message, because
    /// no follower could accept it.
    pub(super) fn push_internal(&mut self, commands: Vec<Command>, now: Time, effects: &mut Effects) {
        for command in commands {
            for by in command.grants() {
                self.shares.on_command(by, now);
            }
            let kind = command.kind();
            if !self.batch.push_internal(command) {
                effects.notice(Event::IgnoreMalformed, format!("a {kind} command is too large for a log entry"));
            }
        }
    }

    /// Adds a client's command, or refuses it if too many are waiting.
    pub(super) fn push(&mut self, pending: PendingCommand, effects: &mut Effects) {
        let origin = pending.origin;
        self.shares.on_command(&pending.by, pending.arrived);
        if !self.batch.push(pending) {
            effects.reply(origin, Response::Refused(OVERLOADED));
        }
    }

    /// Refuses all clients' commands that are not proposed yet, because the group cannot write.
    pub(super) fn refuse(&mut self, refusal: &Response, cx: &mut Context<'_>) {
        let refused = |origin| (origin, refusal.clone());
        cx.common.answers.send(self.batch.take_clients().into_origins().map(refused), cx.effects);
    }

    /// The commands of the entry at `slot`; `None` if there are none, or they wait for more. Refuses clients' commands
    /// that have expired, or for which there is no space.
    pub(super) fn next_entry(&mut self, slot: Slot, now: Time, effects: &mut Effects) -> Option<Vec<Command>> {
        let max_commands = self.limits.entry_commands;
        if self.batch_delay.is_open() && self.batch.len() < max_commands && !self.batch.has_bytes(ENOUGH_BYTES) {
            return None;
        }

        let mut commands = Vec::new();
        let blocked = self.shares.blocked(now);
        let mut bytes = 0;
        let mut refused = 0;
        // The first command always fits, so that one that exceeds the limit gets an entry of its own.
        let space = |commands: &[Command], bytes| match commands {
            [] => usize::MAX,
            _ if commands.len() >= max_commands => 0,
            _ => ENTRY_BYTES.saturating_sub(bytes),
        };
        let add_internal = |batch: &mut Batch, commands: &mut Vec<Command>, bytes: &mut usize| {
            while let Some(internal) = batch.pop_internal(space(commands, *bytes), &blocked) {
                *bytes += internal.bytes;
                commands.push(internal.command);
            }
        };

        if !self.clients_first {
            add_internal(&mut self.batch, &mut commands, &mut bytes);
        }
        let internal = commands.len();
        while let Some(mut pending) = self.batch.pop(space(&commands, bytes), &blocked) {
            let waited = now.since(pending.arrived);
            let partial = match self.admit(&mut pending, now) {
                Ok(partial) => partial,
                Err(refusal) => {
                    effects.reply(pending.origin, Response::Refused(refusal));
                    refused += 1;
                    if refused == MAX_REFUSALS_PER_STEP {
                        effects.push(Effect::Continue); // After a pause, thousands may have expired.
                        break;
                    }
                    continue;
                }
            };

            bytes += pending.bytes();
            let position = CommandRef { slot, index: commands.len() as u32 };
            let at_once =
                matches!(&pending.command, ClientWork::Command(request) if request.kind.is_answered_at_once());
            if let (AckLevel::At { level: Level::Any, until }, ClientWork::Command(command)) =
                (pending.ack_level, &pending.command)
                && !self.open.accepts(command, commands.is_empty())
            {
                pending.ack_level = AckLevel::At { level: Level::Session, until }; // The client gets the real results.
            }
            let before =
                self.waiting.insert(position, WaitingClient::new(pending.origin, pending.ack_level, at_once, partial));
            assert!(before.is_none(), "each command has its own place in the log");
            if matches!(pending.ack_level, AckLevel::At { level: Level::Any, .. }) {
                assert!(self.unwritten.back().is_none_or(|last| *last < position), "commands are proposed in order");
                self.unwritten.push_back(position);
            }
            commands.push(pending.into_command(waited));
        }

        // If the roles' commands have crowded out all clients, the clients go first in the next entry.
        self.clients_first = internal > 0 && commands.len() == internal && self.batch.has_clients();
        add_internal(&mut self.batch, &mut commands, &mut bytes);
        if bytes >= LARGE_ENTRY {
            self.shares.on_proposed(slot, &commands, now);
        }
        self.batch_delay.on_proposed(slot, &commands, now);
        if commands.is_empty() { None } else { Some(commands) }
    }

    /// Acknowledges the commands that only had to reach the local disk, whose log has this length.
    pub(super) fn on_written(&mut self, length: Slot, effects: &mut Effects) {
        while let Some(position) = self.unwritten.pop_front_if(|position| position.slot < length) {
            let Some(waiting) = self.waiting.remove(&position) else { continue }; // Already applied and answered.
            let result = WriteResult::Accepted(Nothing {});
            let done = WriteDone { result, slot: Slot(0), level_met: true };
            effects.reply(waiting.origin, Response::Written(done));
        }
    }

    /// Handles the result of an applied command. `chosen` is the chosen length.
    pub(super) fn on_result(
        &mut self,
        output: ClientOutput,
        chosen: Slot,
        acks: &mut PendingAcks,
        effects: &mut Effects,
    ) {
        let Some(waiting) = self.waiting.get_mut(&output.command) else { return };
        let Some(response) = waiting.on_result(output.result) else { return };
        if waiting.at_once {
            if waiting.send(response, effects) {
                self.waiting.remove(&output.command);
            }
            return;
        }
        let origin = waiting.origin;
        let ack_level = waiting.ack_level;
        self.waiting.remove(&output.command);
        acks.answer(origin, ack_level, response, chosen, effects);
    }

    pub(super) fn check(&self) {
        self.batch.check();
    }

    /// The clients that wait: those whose command was proposed, and the others.
    pub(super) fn into_origins(self) -> (impl Iterator<Item = Origin>, impl Iterator<Item = Origin>) {
        (self.waiting.into_values().map(|waiting| waiting.origin), self.batch.into_origins())
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, Ballot, BundleId, GroupId, NodeId, TransferId, TxnId};
    use drachma_protocol::ids::{Attempt, MoveId};
    use drachma_protocol::ids::{Epoch, ShardId};
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::bundle::{Bundle, BundleGrants};
    use drachma_protocol::message::client::{Call, CancelCall, DEADLINE_LIMIT};
    use drachma_protocol::message::command::{ClientCommand, CommandKind};
    use drachma_protocol::message::command::{Decide, Resolve, Verdict};
    use drachma_protocol::message::memory::Pressure;
    use drachma_protocol::message::moves::{Handover, MoveCommand, ShardSummary};
    use drachma_protocol::message::step_batch::StepBatch;
    use drachma_protocol::model::{Grant, KEY_LIMIT, Key, Reply, ScanRows, Transfer, UserName};
    use drachma_protocol::placement::layout::{AccountRange, Layout};
    use drachma_protocol::placement::map::ShardMap;
    use drachma_protocol::time::Moment;
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::leader::leading::ClientCall;

    #[test]
    fn large_commands_across_groups_leave_every_second_entry_to_clients() {
        let mut commands = Commands::default();
        let mut effects = effects();
        let id = BundleId { home: GroupId(1), target: GroupId(2), ballot: Ballot::default(), number: 1 };
        let large = Bundle { id, count: 1, body: vec![0; ENTRY_BYTES].into(), by: BundleGrants::default() };
        commands.push_internal(vec![Command::Bundle(large); 4], Time(0), &mut effects);
        let has_client = [0, 1, 2, 3].map(|slot| {
            let command = ClientWork::Cancel(TxnId { id: TransferId(1), first: AccountId(1) }, None);
            let origin = Origin { connection: 1, correlation: slot };
            let by = Grant::UNRESTRICTED;
            let pending = PendingCommand {
                origin,
                ack_level: AckLevel::Result,
                arrived: Time(0),
                deadline: Span(1),
                command,
                by,
            };
            commands.push(pending, &mut effects);
            matches!(commands.next_entry(Slot(slot), Time(0), &mut effects).unwrap()[0], Command::Cancel(_))
        });
        assert_eq!(has_client, [false, true, false, true]);
    }

    #[test]
    fn without_batching_roles_and_connections_take_turns_and_nothing_is_gathered() {
        let mut commands = Commands::new(PipelineLimits { entry_commands: 1, ..PipelineLimits::default() });
        let mut effects = effects();
        // With batching, a step batch of this size holds the next entry back.
        let steps = Command::StepBatch(StepBatch { body: vec![0; 1024].into(), ..StepBatch::default() });
        commands.push_internal(vec![steps; 3], Time(0), &mut effects);
        for connection in [1, 1, 2] {
            let pending = PendingCommand {
                origin: Origin { connection, correlation: 0 },
                ack_level: AckLevel::Result,
                arrived: Time(0),
                deadline: Span(1),
                command: ClientWork::Cancel(TxnId::default(), None),
                by: Grant::UNRESTRICTED,
            };
            commands.push(pending, &mut effects);
        }

        let entries = (0..).map_while(|slot| commands.next_entry(Slot(slot), Time(0), &mut effects));
        let kinds: Vec<Vec<_>> = entries.map(|entry| entry.iter().map(Command::kind).collect()).collect();
        assert_eq!(kinds, [["StepBatch"], ["Cancel"]].repeat(3));
        let connections: Vec<_> = commands.waiting.values().map(|client| client.origin.connection).collect();
        assert_eq!(connections, [1, 2, 1]);
    }

    fn effects() -> Effects {
        Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Leader })
    }

    /// A decision whose replies are `scans` keys of the maximum length.
    fn decision(scans: usize) -> Command {
        let replies = vec![Reply::Rows(ScanRows { rows: Vec::new(), next: Key::new(vec![b'k'; KEY_LIMIT]) }); scans];
        let txn = TxnId::default();
        let attempt = Attempt::default();
        Command::Decide(Decide { txn, attempt, verdict: Verdict::Commit, at: Moment::default(), replies })
    }

    /// The entries for these commands of the node's roles.
    fn entries(internal: Vec<Command>) -> Vec<Vec<Command>> {
        let mut commands = Commands::default();
        let mut effects = effects();
        commands.push_internal(internal, Time(0), &mut effects);
        let next = || {
            commands.shares.on_applied(Slot(1), Time(0));
            commands.next_entry(Slot(0), Time(0), &mut effects)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn entries_are_filled_by_the_encoded_size_of_their_commands() {
        let summary = ShardSummary { differences: vec![(u32::MAX, u128::MAX); 8000], ..ShardSummary::default() };
        let commit = Command::Move(MoveCommand::Commit((Handover { id: MoveId::default(), number: 1 }, summary)));
        for command in [decision(200), commit] {
            let sizes: Vec<_> = entries(vec![command; 30]).iter().map(|entry| to_vec(entry).len()).collect();
            assert!(sizes.len() == 15 && sizes.iter().all(|size| *size <= ENTRY_BYTES), "{sizes:?}");
        }
    }

    #[test]
    fn a_command_that_fits_no_frame_is_never_proposed() {
        assert_eq!(entries(vec![decision(4200), decision(1)]), [[decision(1)]]);
    }

    /// A leader's commands, with the slot of its next entry.
    struct Pipeline(Commands, u64);

    fn at(millis: u64) -> Time {
        Time(0) + Span::from_millis(millis)
    }

    impl Pipeline {
        fn send(&mut self, user: &str, kibibytes: usize) {
            let kind = CommandKind::Transaction;
            let deadline = Span(u64::MAX);
            let body = vec![0; kibibytes * 1024].into();
            let command = ClientCommand { kind, deadline, epoch: Epoch(1), count: 1, body };
            let command = ClientWork::Command(command);
            let by = Grant::new(user.parse().unwrap(), &[], None, None).unwrap();
            let origin = Origin::default();
            let ack_level = AckLevel::Result;
            self.0.push(PendingCommand { origin, ack_level, arrived: Time(0), deadline, command, by }, &mut effects());
        }

        /// The commands that can be proposed now, each as its user or its kind.
        fn proposed(&mut self, millis: u64) -> String {
            let mut names = Vec::new();
            while let Some(entry) = self.0.next_entry(Slot(self.1), at(millis), &mut effects()) {
                self.1 += 1;
                names.extend(
                    entry.iter().map(|command| command.user(0).map_or(command.kind().to_owned(), UserName::to_string)),
                );
            }
            names.join(" ")
        }

        fn apply(&mut self, millis: u64) {
            self.0.shares.on_applied(Slot(self.1), at(millis));
        }
    }

    #[test]
    fn a_user_has_two_batches_in_the_pipeline_and_more_while_it_is_alone() {
        let mut leader = Pipeline(Commands::default(), 0);
        for _ in 0..12 {
            leader.send("bulk", 400);
        }
        assert_eq!(leader.proposed(0), ["bulk"; 6].join(" "));
        leader.send("shop", 0);
        assert_eq!(leader.proposed(1), "shop");
        leader.apply(50);
        assert_eq!(leader.proposed(50), "bulk bulk");
        leader.apply(60_000);
        assert_eq!(leader.proposed(60_000), ["bulk"; 4].join(" "), "the other user has left");
    }

    #[test]
    fn a_huge_write_is_followed_by_a_pause_only_if_others_are_active() {
        let mut leader = Pipeline(Commands::default(), 0);
        for _ in 0..2 {
            leader.send("bulk", 3000);
        }
        assert_eq!(leader.proposed(0), "bulk");
        leader.apply(100);
        assert_eq!(leader.proposed(100), "bulk");
        leader.send("bulk", 3000);
        leader.send("shop", 0);
        leader.apply(180);
        assert_eq!([419, 420].map(|millis| leader.proposed(millis)), ["shop", "bulk"]);
    }

    #[test]
    fn large_transactions_across_groups_are_overtaken_but_not_by_their_own_steps() {
        let resolve = |id| {
            let txn = TxnId { id: TransferId(id), ..TxnId::default() };
            let attempt = Attempt::default();
            Command::Resolve(Resolve {
                txn,
                attempt,
                verdict: Verdict::Commit,
                at: Moment::default(),
                values: Vec::new(),
            })
        };
        let mut leader = Pipeline(Commands::default(), 0);
        // Only the first step batch has a step that must wait.
        let later =
            [0, 1].map(resolve).into_iter().chain([Command::Bundle(Bundle::default())]).chain([2, 3].map(resolve));
        let later = drachma_protocol::message::step_batch::batch_steps(later, GroupId(9));
        leader.0.push_internal([vec![decision(2100); 2], later].concat(), Time(0), &mut effects());
        assert_eq!((leader.proposed(0).as_str(), leader.0.len()), ("Decide Resolve Bundle StepBatch", 2));
        leader.apply(1);
        assert_eq!(leader.proposed(1), "Decide");
        leader.apply(2);
        assert_eq!(leader.proposed(2), "Resolve");
    }

    #[test]
    fn a_full_group_logs_only_a_users_share_of_transactions_batches_and_cancellations() {
        use drachma_protocol::model::{Operation, Transaction};

        let deletion = Operation::Delete(Key::new(vec![b'k'; KEY_LIMIT]).unwrap());
        let transaction = Transaction::new(TransferId(1), Vec::new(), vec![deletion]);
        let deadline = Span(u64::MAX);
        let command = |kind, count, body: Vec<u8>| {
            ClientWork::Command(ClientCommand { kind, deadline, epoch: Epoch(1), count, body: body.into() })
        };
        for work in [
            command(CommandKind::Transaction, 1, to_vec(&transaction)),
            command(CommandKind::TransactionsAtOnce, 9, to_vec(&vec![transaction.clone(); 9])),
            ClientWork::Cancel(TxnId::default(), None),
        ] {
            let mut commands = Commands::default();
            commands.set_shortage(Shortage { pressure: Pressure::Full, ..Shortage::default() }, &mut effects());
            let mut slot = Slot(0);
            let mut logged_bytes = |user: &str| {
                let pending = PendingCommand {
                    origin: Origin::default(),
                    ack_level: AckLevel::Result,
                    arrived: Time(0),
                    deadline,
                    command: work.clone(),
                    by: Grant::new(user.parse().unwrap(), &[], None, None).unwrap(),
                };
                commands.push(pending, &mut effects());
                slot = slot.next();
                commands.shares.on_applied(slot, Time(0));
                commands.next_entry(slot, Time(0), &mut effects()).map_or(0, |entry| to_vec(&entry).len())
            };
            let flood: usize = (0..400).map(|_| logged_bytes("greedy")).sum();
            assert!((1..128 << 10).contains(&flood), "{flood}");
            assert_eq!(logged_bytes("greedy"), 0);
            assert!(logged_bytes("honest") > 0);
        }
    }

    #[test]
    fn a_deadline_beyond_the_limit_counts_as_the_limit() {
        let call = Call::Cancel(CancelCall { txn: TxnId::default(), deadline: Span(u64::MAX), name: None });
        let call = ClientCall::new(Origin::default(), call, Grant::UNRESTRICTED, Time(0));
        assert!(matches!(call, Ok(ClientCall::Command(PendingCommand { deadline: DEADLINE_LIMIT, .. }))), "{call:?}");
    }

    #[test]
    fn a_write_that_may_meet_a_closed_shard_is_not_acknowledged_early() {
        let range = |id| AccountRange { first: AccountId(id), last: AccountId(id) };
        let map = ShardMap::new(Layout::Range(vec![range(1), range(2)]), vec![GroupId(1); 2]);
        let mut commands = Commands { open: OpenShards::new(&map, GroupId(1)), ..Commands::default() };
        let mut effects = effects();
        let body = to_vec(&vec![Transfer { debit: AccountId(1), credit: AccountId(2), ..Transfer::default() }]).into();
        let kind = CommandKind::Transfers;
        let deadline = Span(1);
        let command = ClientCommand { kind, deadline, epoch: Epoch(1), count: 1, body };
        let ack_level = AckLevel::At { level: Level::Any, until: Time(1) };
        let command = ClientWork::Command(command);
        let write = PendingCommand {
            origin: Origin::default(),
            ack_level,
            arrived: Time(0),
            deadline,
            command,
            by: Grant::UNRESTRICTED,
        };
        let mut is_acknowledged = |commands: &mut Commands, slot: Slot| {
            commands.push(write.clone(), &mut effects);
            commands.next_entry(slot, Time(0), &mut effects);
            commands.on_written(slot.next(), &mut effects);
            effects.pop().is_some()
        };
        assert!(is_acknowledged(&mut commands, Slot(0)));
        commands.open.set(vec![ShardId(0)]);
        assert!(!is_acknowledged(&mut commands, Slot(1)));
    }
}
