//! Real ledgers without the roles around them. Each request runs to its end before the next begins.

use bytes::Bytes;
use drachma_ledger::output::{ApplyOutput, CommandResult, TxnOutput};
use drachma_ledger::{Genesis, Ledger, LedgerLimits};
use drachma_protocol::format::NEXT;
use drachma_protocol::ids::{
    Attempt, Ballot, ClusterId, Epoch, GroupId, Incarnation, NodeId, ReplicaId, ShardGeneration, TxnId,
};
use drachma_protocol::message::command::{
    Begin, Cancel, Capacity, ClientCommand, Command, CommandKind, Decide, Entry, EntryContent, Forget, LeaderStart,
    Prepare, Resolve, Verdict,
};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{Action, Expire, Grant, Member, Members, Outcome, TransferResult};
use drachma_protocol::placement::Participants;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime, Moment, Span, Timestamp};
use drachma_protocol::wire::codec::to_vec;

use crate::ledger::apply;

/// The ballot of every group's only leader.
pub(super) const BALLOT: Ballot = Ballot { round: 1, replica: ReplicaId(1) };
/// A day in 2027.
const START_DATE: Date = Date(1_800_000_000_000_000);
const DEADLINE: Span = Span::from_millis(1_000);

pub(super) struct Group {
    pub(super) genesis: Genesis,
    pub(super) ledger: Ledger,
    pub(super) log: Vec<Bytes>,
}

pub(super) struct Cluster {
    pub(super) map: ShardMap,
    /// g1, g2 and so on.
    pub(super) groups: Vec<Group>,
    /// The index of the group of each entry, in the order of time.
    pub(super) order: Vec<usize>,
    pub(super) format_version: u8,
    pub(super) date: Date,
    /// The holds between groups that have expired.
    due: Vec<Expire>,
}

/// The three voters of every group.
pub(super) fn voters() -> Vec<Member> {
    let member = |number: u16| Member {
        replica: ReplicaId(number.into()),
        node: NodeId(number),
        incarnation: Incarnation::new(u128::from(number) << 8, false),
    };
    (1..=3).map(member).collect()
}

/// A ledger before its first entry.
pub(super) fn empty(genesis: &Genesis) -> Ledger {
    Ledger::with_parts(1, genesis, 16)
}

impl Cluster {
    /// Starts each group from the state that `initial` returns.
    pub(super) fn bootstrap(
        map: &ShardMap,
        format_version: u8,
        ancestors: Vec<(ClusterId, Timestamp)>,
        initial: impl Fn(&Genesis) -> Ledger,
    ) -> Cluster {
        let ids: Vec<_> = (1..).map(GroupId).take_while(|group| map.owners.contains(group)).collect();
        let group = |group: &GroupId| {
            let map = map.clone();
            let limits = LedgerLimits::default();
            let ancestors = ancestors.clone();
            let genesis = Genesis { group: *group, map, accounts: 2, initial_balance: 10, limits, ancestors };
            Group { ledger: initial(&genesis), genesis, log: Vec::new() }
        };
        let groups = ids.iter().map(group).collect();
        let order = Vec::new();
        let due = Vec::new();
        let mut cluster = Cluster { map: map.clone(), groups, order, format_version, date: START_DATE, due };
        let start = LeaderStart { ballot: BALLOT, members: Some(voters()), capacity: Capacity::default() };
        cluster.append_to_all(&EntryContent::LeaderStart(start));
        cluster
    }

    pub(super) fn ids(&self) -> Vec<GroupId> {
        self.groups.iter().map(|group| group.genesis.group).collect()
    }

    pub(super) fn group(&self, group: GroupId) -> &Group {
        &self.groups[usize::from(group.0) - 1]
    }

    fn append(&mut self, group: GroupId, content: EntryContent) -> Vec<ApplyOutput> {
        let index = usize::from(group.0) - 1;
        let time = LogTime(self.date.since(START_DATE).0);
        let entry = Bytes::from(to_vec(&Entry { format: self.format_version, time, date: self.date, content }));
        let outputs = apply(&mut self.groups[index].ledger, &entry, usize::MAX);
        self.groups[index].log.push(entry);
        self.order.push(index);
        self.due.extend(outputs.iter().filter_map(|output| match output {
            ApplyOutput::Txn(TxnOutput::Due(expire)) => Some(*expire),
            _ => None,
        }));
        outputs
    }

    fn append_to_all(&mut self, content: &EntryContent) {
        for group in self.ids() {
            drop(self.append(group, content.clone()));
        }
    }

    pub(super) fn run(&mut self, group: GroupId, command: Command) -> Vec<ApplyOutput> {
        self.append(group, EntryContent::Commands(vec![command]))
    }

    pub(super) fn finalize_upgrade(&mut self) {
        self.format_version = NEXT;
        self.append_to_all(&EntryContent::Members(Members { format_version: NEXT, ..Members::initial(voters()) }));
    }

    /// Lets time pass, and ends the holds that expire.
    pub(super) fn wait(&mut self, span: Span) {
        self.date = self.date + span;
        for group in self.ids() {
            if self.group(group).ledger.view().next_due().is_some_and(|due| due <= self.date) {
                self.append(group, EntryContent::Commands(Vec::new()));
            }
        }
        while let Some(expire) = self.due.pop() {
            self.execute(&expire.into(), false);
        }
    }

    fn home(&self, txn: TxnId) -> GroupId {
        self.map.owner_of(txn.first).expect("with hashing, every account has a group")
    }

    pub(super) fn cancel(&mut self, txn: TxnId) {
        self.run(self.home(txn), Command::Cancel(Cancel { txn, by: Grant::UNRESTRICTED, name: None }));
    }

    /// Runs an action to its outcome. Unless `forgets` is set, the coordinator keeps its record, as if the
    /// acknowledgements were still on their way.
    pub(super) fn execute(&mut self, action: &Action, forgets: bool) -> Outcome {
        let txn = action.txn(&self.map);
        let participants = action.participants(&self.map);
        let (kind, body) = match action {
            // No coordinator begins an attempt with the id 0.
            _ if participants.is_cross_group() && txn.id.0 != 0 => {
                return self.coordinate(action, &participants, forgets);
            }
            Action::Transfer(transfer) => (CommandKind::Transfers, to_vec(&vec![**transfer])),
            Action::Transaction(transaction) => (CommandKind::Transaction, to_vec(&**transaction)),
            Action::Expire(_) => unreachable!("a group ends its own holds"),
        };
        let deadline = DEADLINE;
        let epoch = Epoch(1);
        let body = body.into();
        let command = ClientCommand { kind, deadline, epoch, count: 1, body };
        let outputs = self.run(self.home(txn), Command::client(command, Grant::UNRESTRICTED));
        let result = outputs.iter().find_map(|output| match output {
            ApplyOutput::Client(output) => match &output.result {
                CommandResult::Transaction(done) => Some(done.result),
                CommandResult::Transfers { items, .. } => {
                    Some(items.first().map_or(TransferResult::Done(Outcome::Committed), |item| item.result))
                }
                _ => None,
            },
            _ => None,
        });
        let Some(TransferResult::Done(outcome)) = result else { panic!("{action:?} has no outcome: {outputs:?}") };
        outcome
    }

    /// Runs two-phase commit by appending each step to the groups' logs.
    fn coordinate(&mut self, action: &Action, participants: &Participants, forgets: bool) -> Outcome {
        let txn = action.txn(&self.map);
        let number = self.order.len() as u64;
        let home = self.home(txn);
        let deadline = DEADLINE;
        let attempt = Attempt { generation: ShardGeneration(1), home, ballot: BALLOT, number };
        let mut verdict = Verdict::Commit;
        let mut at = Moment::default();
        for group in [home].into_iter().chain(participants.others()) {
            let participants = participants.clone();
            let action = action.clone().into();
            let by = Grant::UNRESTRICTED;
            let command = if group == home {
                Command::Begin(Begin { txn, attempt, is_ordered: true, participants, action, deadline, by })
            } else {
                Command::Prepare(Prepare { txn, attempt, is_ordered: true, participants, action, deadline, by })
            };
            let outputs = self.run(group, command);
            match outputs.last() {
                Some(ApplyOutput::Txn(TxnOutput::Known { outcome, .. })) => return *outcome,
                Some(ApplyOutput::Txn(TxnOutput::Voted { vote: VoteKind::Yes, at: voted, .. })) => {
                    at = at.latest(*voted)
                }
                Some(ApplyOutput::Txn(TxnOutput::Voted { vote: VoteKind::No(rejection), .. })) => {
                    verdict = Verdict::Reject(verdict.rejection().unwrap_or(*rejection));
                }
                _ => panic!("{group} has no vote on {txn}: {outputs:?}"),
            }
        }
        let outputs = self.run(home, Command::Decide(Decide { txn, attempt, verdict, at, replies: Vec::new() }));
        let Some(&ApplyOutput::Txn(TxnOutput::Decided { at, .. })) = outputs.last() else { panic!("{outputs:?}") };
        for group in participants.others() {
            self.run(group, Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
        }
        if forgets {
            self.run(home, Command::Forget(Forget { ended: vec![(txn, attempt)], bundles: Vec::new() }));
        }
        verdict.outcome().expect("it is no abort")
    }
}
