//! Scripted commands of a bundle for one ledger. Each trial tests one rule, and panics if that rule is broken.
//!
//! They hunt the planted bugs whose races neither seeds nor models reach soon. Accounts 1 and 2 are in the home, 3 and
//! 4 in the target, and each begins with 10.

use drachma_ledger::output::{ApplyOutput, ItemVerdict, TxnOutput};
use drachma_ledger::{Genesis, Ledger, LedgerLimits};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, Attempt, Ballot, BundleId, GroupId, ReplicaId, ShardGeneration, TransferId};
use drachma_protocol::message::bundle::{Bundle, BundleDecide, BundleGrants, BundleItem, BundleRefusal, BundleVote};
use drachma_protocol::message::command::{Begin, Capacity, Command, Entry, EntryContent, LeaderStart};
use drachma_protocol::model::{Action, Grant, Operation, Transaction, Transfer, TransferResult, TxnName};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime, Moment, Span};
use drachma_protocol::wire::codec::{Encode, to_vec};

use crate::bugs::Bug;

const HOME: GroupId = GroupId(1);
const TARGET: GroupId = GroupId(2);
const BALLOT: Ballot = Ballot { round: 1, replica: ReplicaId(1) };
const ID: BundleId = BundleId { home: HOME, target: TARGET, ballot: BALLOT, number: 1 };

/// The most items of one home that the target holds.
const CAPACITY: usize = 2;

/// The trial that finds a bug.
pub(crate) fn of(bug: Bug) -> Option<fn()> {
    Some(match bug {
        Bug::OwnIdIsPlain => a_transfer_with_its_own_id_is_no_item,
        Bug::MovedSideSkipped => a_side_that_has_left_the_home_aborts_its_item,
        Bug::LateBundleDecided => only_the_current_leader_decides,
        Bug::BundleIgnoresAttempt => an_attempt_keeps_its_id,
        Bug::PlainNeverWaits => reserved_money_is_not_promised_again,
        Bug::BundlesUnbounded => a_target_holds_no_more_than_its_capacity,
        _ => return None,
    })
}

fn map() -> ShardMap {
    let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
    ShardMap::new(Layout::Range(vec![range(1, 2), range(3, 4)]), vec![HOME, TARGET])
}

/// A group whose first leader has started.
fn started(group: GroupId) -> Ledger {
    let limits = LedgerLimits { in_doubt_per_group: CAPACITY, ..LedgerLimits::default() };
    let genesis = Genesis { group, map: map(), accounts: 4, initial_balance: 10, limits, ancestors: Vec::new() };
    let mut ledger = Ledger::new(1, &genesis);
    start_leader(&mut ledger, BALLOT);
    ledger
}

fn start_leader(ledger: &mut Ledger, ballot: Ballot) {
    apply(ledger, EntryContent::LeaderStart(LeaderStart { ballot, members: None, capacity: Capacity::default() }));
}

/// Applies an entry, and returns its last output for the roles of two-phase commit.
fn apply(ledger: &mut Ledger, content: EntryContent) -> Option<TxnOutput> {
    let mut outputs = Vec::new();
    ledger.begin(ledger.applied(), to_vec(&Entry { format: FORMAT, time: LogTime(1), date: Date(1), content }));
    while !ledger.apply(usize::MAX, &mut outputs) {}
    outputs.into_iter().rev().find_map(|output| if let ApplyOutput::Txn(event) = output { Some(event) } else { None })
}

fn leg(debit: u128, credit: u128, amount: u128) -> Transfer {
    Transfer { debit: AccountId(debit), credit: AccountId(credit), amount, ledger: 1, code: 1, ..Transfer::default() }
}

fn payment(number: usize, legs: &[Transfer]) -> Action {
    let name: TxnName = format!("payment-{number}@~1").parse().expect("a valid name");
    let operations = legs.iter().copied().map(Operation::Transfer).collect();
    Transaction::new(name.id(), Vec::new(), operations).named(name).into()
}

/// Decides one item, all of whose debits are assigned to the home, after a yes of the target. `None` if that is void.
fn decide(home: &mut Ledger, item: &Action) -> Option<ItemVerdict> {
    let decide = BundleDecide {
        ballot: BALLOT,
        number: ID.number,
        sequence: 1,
        groups: item.transfers().flat_map(|_| [HOME, TARGET]).collect(),
        votes: vec![BundleVote { id: ID, count: 1, at: Moment::default(), refused: Vec::new() }],
        by: BundleGrants::default(),
        body: to_vec(item).into(),
    };
    match apply(home, EntryContent::Commands(vec![Command::BundleDecide(decide)])) {
        Some(TxnOutput::BundleDecided(decided)) => Some(decided.verdicts[0]),
        _ => None,
    }
}

/// The refusals of a new target, if account 3 pays each of these amounts to the home.
fn refusals(amounts: &[u128]) -> Vec<(u32, BundleRefusal)> {
    let mut body = Vec::new();
    for (number, amount) in amounts.iter().enumerate() {
        let item = payment(number, &[leg(3, 1, *amount)]);
        BundleItem::of(item.txn(&map()), &item, &[TARGET, HOME], TARGET).encode(&mut body);
    }
    let bundle = Bundle { id: ID, count: amounts.len() as u32, body: body.into(), by: BundleGrants::default() };
    match apply(&mut started(TARGET), EntryContent::Commands(vec![Command::Bundle(bundle)])) {
        Some(TxnOutput::BundleVoted(vote)) => vote.refused,
        other => panic!("the target does not vote: {other:?}"),
    }
}

#[cfg_attr(test, test)]
fn a_transfer_with_its_own_id_is_no_item() {
    let item = payment(1, &[Transfer { id: TransferId(7), ..leg(1, 3, 1) }]);
    assert_eq!(decide(&mut started(HOME), &item), None, "nobody has looked up the id");
}

#[cfg_attr(test, test)]
fn a_side_that_has_left_the_home_aborts_its_item() {
    let verdict = decide(&mut started(HOME), &payment(1, &[leg(1, 3, 1), leg(4, 3, 1)]));
    let moved = ItemVerdict::Answer { result: TransferResult::Moved, replayed: false, decision: None };
    assert_eq!(verdict, Some(moved), "nobody would debit account 4");
}

#[cfg_attr(test, test)]
fn only_the_current_leader_decides() {
    let mut home = started(HOME);
    start_leader(&mut home, Ballot { round: 2, ..BALLOT });
    assert_eq!(decide(&mut home, &payment(1, &[leg(1, 3, 1)])), None, "the new leader may have aborted the bundle");
}

#[cfg_attr(test, test)]
fn an_attempt_keeps_its_id() {
    let mut home = started(HOME);
    let item = Action::from(Transfer { id: TransferId(7), ..leg(1, 3, 1) });
    let begin = Begin {
        txn: item.txn(&map()),
        attempt: Attempt { generation: ShardGeneration(1), home: HOME, ballot: BALLOT, number: 2 },
        is_ordered: false,
        participants: item.participants(&map()),
        action: item.clone().into(),
        deadline: Span::from_millis(1000),
        by: Grant::UNRESTRICTED,
    };
    apply(&mut home, EntryContent::Commands(vec![Command::Begin(begin)]));
    assert_eq!(decide(&mut home, &item), Some(ItemVerdict::InProgress), "the attempt may still commit");
}

#[cfg_attr(test, test)]
fn reserved_money_is_not_promised_again() {
    assert_eq!(refusals(&[6, 6]), [(1, BundleRefusal::Later)]);
}

#[cfg_attr(test, test)]
fn a_target_holds_no_more_than_its_capacity() {
    assert_eq!(refusals(&[1; CAPACITY + 1]), [(CAPACITY as u32, BundleRefusal::Later)]);
}
