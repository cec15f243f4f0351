//! Tests each checker with a run that violates its property, which only this checker finds, and with a similar valid
//! run. The properties are numbered as in the parent module's table.

mod books;
mod clients;
mod disks;
mod groups;
mod keys;
mod levels;
mod moves;
mod orders;
mod payments;
mod whole;

use drachma_ledger::LedgerLimits;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, Epoch, Slot, TransferId};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::command::{Command, EntryContent};
use drachma_protocol::message::operator::LedgerTotals;
use drachma_protocol::model::{Flags, Outcome, Reason, Sides, Transfer};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::to_vec;

use super::*;

const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);

/// Two groups of three nodes, which own accounts 1 to 5 and 6 to 10. Each account starts with a balance of 10.
fn swarm() -> Swarm {
    let mut swarm = Swarm { rights: None, ..Swarm::draw(&mut Rng::new(1)) };
    let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
    let nodes = |first: u16| (first..first + 3).map(NodeId).collect();
    swarm.shape = ClusterShape {
        groups: vec![(G1, nodes(1)), (G2, nodes(4))],
        has_placement: false,
        zones: 0,
        leader_zone: None,
        holds: 0,
        lacks_memory: 0,
        erasure: 0,
        witnesses: 0,
        spares: Vec::new(),
        map: ShardMap::new(Layout::Range(vec![range(1, 5), range(6, 10)]), vec![G1, G2]),
        accounts: 10,
        initial_balance: 10,
        ancestors: Vec::new(),
        limits: LedgerLimits::default(),
        heartbeat: Span(1),
        leader_timeout: Span(10),
        probe_after: Span(1),
        inquire_after: Span(1),
        snapshot_every: u64::MAX,
        parts: 1,
    };
    swarm.kinds.clear();
    swarm.change_members(None);
    swarm.network.loss = 0;
    swarm.network.straggler = 0;
    swarm
}

fn transfer(id: u128, debit: u128, credit: u128, amount: u128) -> Transfer {
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    Transfer { id: TransferId(id), debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() }
}

fn account(id: AccountId, debits_posted: u128, credits_posted: u128) -> Account {
    Account {
        id,
        ledger: 1,
        code: 1,
        flags: Flags::DEBITS_MUST_NOT_EXCEED_CREDITS,
        debits_posted,
        credits_posted,
        ..Account::default()
    }
}

fn totals(applied: u64) -> Totals {
    Totals {
        applied: Slot(applied),
        digest: 0,
        accounts: 5,
        reserved_moved: 0,
        posted: 0,
        keys: 0,
        key_bytes: 0,
        ids: 0,
        in_doubt: 0,
        coordinated: 0,
        waiting: 0,
        ledgers: vec![LedgerTotals { ledger: 1, ..LedgerTotals::default() }],
        epoch: Epoch(1),
    }
}

fn address(group: GroupId, node: u16, role: RoleKind) -> Address {
    Address { node: NodeId(node), group, role }
}

fn entry(time: u64, commands: Vec<Command>) -> Bytes {
    let content = EntryContent::Commands(commands);
    Bytes::from(to_vec(&Entry { format: FORMAT, time: LogTime(time), date: Date(time), content }))
}

type Check = Box<dyn Fn(&mut dyn Checker) -> Verdict>;

/// A handwritten run: events, a client history and a final state. For client operations, `from` and `until` are the
/// times of the request and the response.
struct RunBuilder {
    swarm: Swarm,
    history: History,
    checks: Vec<Check>,
    entries: BTreeMap<GroupId, u64>,
    groups: BTreeMap<GroupId, Vec<ReplicaView>>,
    stuck: Option<&'static str>,
    // The final map, if shards have moved.
    map: Option<ShardMap>,
    // Additional observations, such as reads of several accounts.
    extra: Vec<serializable::Observation>,
}

impl RunBuilder {
    fn new() -> RunBuilder {
        let swarm = swarm();
        let mut groups = BTreeMap::new();
        for (group, nodes) in &swarm.shape.groups {
            let own = (1..=10).map(AccountId).filter(|id| swarm.shape.map.owner_of(*id) == Some(*group));
            let accounts: Vec<Account> = own.map(|id| account(id, 0, 10)).collect();
            let view = |node: &NodeId| ReplicaView {
                node: *node,
                totals: totals(9),
                posted: Vec::new(),
                accounts: accounts.clone(),
                pending: Vec::new(),
                keys: BTreeMap::new(),
                posted_by: Vec::new(),
                stored: None,
            };
            groups.insert(*group, nodes.iter().map(view).collect());
        }
        let checks = Vec::new();
        let entries = BTreeMap::new();
        let extra = Vec::new();
        RunBuilder { swarm, history: History::default(), checks, entries, groups, stuck: None, map: None, extra }
    }

    /// Adds an event, as the call that shows it to a checker.
    fn happens(&mut self, check: impl Fn(&mut dyn Checker) -> Verdict + 'static) -> &mut RunBuilder {
        self.checks.push(Box::new(check));
        self
    }

    /// Makes a replica apply `entries` from slot `from` on, and post the transfers in `posted`.
    fn applied(
        &mut self,
        group: GroupId,
        node: u16,
        from: u64,
        entries: Vec<Bytes>,
        posted: Vec<PostedTransfer>,
    ) -> &mut RunBuilder {
        let known = self.entries.entry(group).or_default();
        let new: Vec<(u64, Entry)> = (from..)
            .zip(&entries)
            .filter(|(slot, _)| slot >= known)
            .map(|(slot, bytes)| (slot, from_slice(bytes).unwrap()))
            .collect();
        *known += new.len() as u64;
        let until = Slot(from + entries.len() as u64);
        self.happens(move |checker| {
            for (slot, entry) in &new {
                checker.on_entry(&ChosenEntry { group, slot: Slot(*slot), entry })?;
            }
            let node = NodeId(node);
            let from = Slot(from);
            let seen = AppliedEntries {
                node,
                group,
                from,
                until,
                begun: until,
                entries: &entries,
                posted: &posted,
                state: None,
            };
            checker.on_applied(&seen)
        })
    }

    /// Adds a transfer with its request and answer.
    fn requested(&mut self, transfer: Transfer, from: u64, until: u64, outcome: Outcome) -> &mut RunBuilder {
        self.history.invoke(from, transfer);
        self.history.answer(until, TxnId::from(&transfer), outcome);
        self
    }

    fn posted(&mut self, transfer: Transfer, sides: Sides) -> &mut RunBuilder {
        let id = if sides == Sides::Credit { transfer.credit } else { transfer.debit };
        let group = self.swarm.shape.map.owner_of(id).unwrap();
        for view in self.groups.get_mut(&group).unwrap() {
            view.posted.push(PostedTransfer { transfer, sides, posted_at: Date(0), transaction: None });
            let ledger = &mut view.totals.ledgers[0];
            for account in &mut view.accounts {
                if account.id == transfer.debit {
                    account.debits_posted += transfer.amount;
                    ledger.debits += transfer.amount;
                    ledger.sent += if sides == Sides::Debit { transfer.amount } else { 0 };
                }
                if account.id == transfer.credit {
                    account.credits_posted += transfer.amount;
                    ledger.credits += transfer.amount;
                    ledger.received += if sides == Sides::Credit { transfer.amount } else { 0 };
                }
            }
        }
        self
    }

    /// Adds a committed transfer between groups, with its postings.
    fn across(&mut self, transfer: Transfer, from: u64, until: u64) -> &mut RunBuilder {
        self.requested(transfer, from, until, Outcome::Committed);
        self.posted(transfer, Sides::Debit).posted(transfer, Sides::Credit)
    }

    /// A transfer within a group.
    fn within(&mut self, transfer: Transfer, from: u64, until: u64) -> &mut RunBuilder {
        self.requested(transfer, from, until, Outcome::Committed).posted(transfer, Sides::Both)
    }

    fn rejected(&mut self, transfer: Transfer, from: u64, until: u64, reason: Reason) -> &mut RunBuilder {
        self.requested(transfer, from, until, Outcome::Rejected(reason))
    }

    /// Adds a read of account `id` that returned these posted debits and credits.
    fn read(&mut self, id: u128, from: u64, until: u64, debits: u128, credits: u128) -> &mut RunBuilder {
        let found = Some(account(AccountId(id), debits, credits));
        self.history.reads.push(ReadRecord { account: AccountId(id), invoked: from, completed: until, found });
        self
    }

    fn replica(&mut self, group: GroupId, index: usize) -> &mut ReplicaView {
        &mut self.groups.get_mut(&group).unwrap()[index]
    }

    fn end(&self) -> FinalState<'_> {
        let end = FinalState::new(&self.swarm.shape, &self.history, &self.groups, self.stuck);
        FinalState { map: self.map.as_ref().unwrap_or(end.map), ..end }
    }

    fn run_checker(&self, checker: &mut dyn Checker) -> Verdict {
        checker.on_begin(&self.swarm);
        for fact in &self.swarm.shape.cluster().groups {
            checker.on_bootstrap(fact);
        }
        self.checks.iter().try_for_each(|check| check(checker))?;
        checker.at_end(&self.end())
    }

    /// The checkers that find a violation, each called separately.
    fn failing_checkers(&self) -> Vec<&'static str> {
        let mut all = Checkers::all();
        all.checkers
            .iter_mut()
            .filter_map(|checker| self.run_checker(checker.as_mut()).err().map(|_| checker.name()))
            .collect()
    }

    /// The smallest cycle of the operations.
    fn cycle(&self) -> Option<String> {
        let mut observations = serializable::observations(&self.history);
        observations.extend(self.extra.iter().cloned());
        serializable::build(&self.end(), &observations).smallest_cycle().map(|cycle| cycle.to_string())
    }
}

#[test]
fn a_good_run_passes() {
    let mut builder = RunBuilder::new();
    builder.across(transfer(1, 1, 6, 3), 10, 20).rejected(transfer(2, 1, 7, 99), 10, 20, Reason::ExceedsCredits);
    builder.read(1, 30, 40, 3, 10).read(6, 15, 18, 0, 10).read(6, 15, 19, 0, 13);
    assert_eq!(builder.failing_checkers(), Vec::<&str>::new());
}

#[test]
fn every_property_has_its_number_and_the_first_finding_is_reported() {
    let table = include_str!("../mod.rs");
    for checker in Checkers::all().checkers {
        let file = checker.name().replace(' ', "_");
        assert!(table.contains(&format!("[`{file}`]")), "{file} is in no row of the table");
    }
    let mut builder = RunBuilder::new();
    builder.stuck = Some("stuck");
    let end = builder.end();
    assert_eq!(
        Checkers::all().check_each(|checker| checker.at_end(&end)).err().map(|v| v.class),
        Some(ViolationClass::Liveness)
    );
    assert!(canary::Canary.at_end(&end).is_err());
}
