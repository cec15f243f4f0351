//! Tests bundles at their targets and at their home, and step batches.

use drachma_protocol::ids::{BundleId, ShardId};
use drachma_protocol::message::bundle::{
    BUNDLES_PER_TARGET, Bundle, BundleDecide, BundleEnd, BundleGrants, BundleItem, BundleRefusal, BundleVote,
};
use drachma_protocol::message::command::Forget;
use drachma_protocol::message::cut::CompletenessRequest;
use drachma_protocol::message::moves::MoveCommand;
use drachma_protocol::message::step_batch::batch_steps;
use drachma_protocol::model::{
    Balance, BalanceCondition, Condition, List, ListOf, ListedRows, Operation, Rejection, RejectionCause, Reply,
    TxnName, UserRole,
};
use drachma_protocol::wire::codec::Nothing;

use super::keys::{CrossGroupTxn, pair, pay, transaction_of, when};
use super::lists::{ALL, listed};
use super::moving::{MoveDriver, S0, move_shard, reloaded};
use super::names::{map, named, user};
use super::phases::create_hold;
use super::*;
use crate::admission::budget::STEPS_PER_USER;
use crate::output::{DecidedBundle, ItemVerdict};

const LATER: BundleRefusal = BundleRefusal::Later;

/// The part for g2 of the bundle `number` of g1's leader of `round`.
pub(crate) fn id(round: u64, number: u64) -> BundleId {
    BundleId { home: G1, target: G2, ballot: Ballot { round, replica: ReplicaId(1) }, number }
}

/// The same part of a bundle in the other direction.
pub(crate) fn reversed(id: BundleId) -> BundleId {
    BundleId { home: id.target, target: id.home, ..id }
}

/// A plain payment whose name is at account 101, which is in g1, but in another shard than its first accounts.
pub(super) fn payment(number: u32, operations: &[Operation]) -> Action {
    named(&format!("payment-{number}@~101").parse::<TxnName>().unwrap(), &[], operations).into()
}

pub(super) fn raw(transfers: &[Transfer]) -> Vec<Action> {
    transfers.iter().copied().map(Action::from).collect()
}

/// The group of each side. Accounts outside all ranges go to the target.
fn groups(id: BundleId, action: &Action) -> Vec<GroupId> {
    let accounts = action.transfers().flat_map(|transfer| [transfer.debit, transfer.credit]);
    let owners = accounts.map(|account| map().owner_of(account).unwrap_or(id.target));
    if action.transaction().is_some() { owners.collect() } else { vec![id.home, id.target] }
}

/// A target's part of a bundle with these items, each of which has a side there.
pub(crate) fn part(id: BundleId, items: &[Action]) -> Bundle {
    let mut body = Vec::new();
    for item in items {
        BundleItem::of(item.txn(&map()), item, &groups(id, item), id.target).encode(&mut body);
    }
    Bundle { id, count: items.len() as u32, body: body.into(), by: BundleGrants::default() }
}

/// The command that asks a target to vote on the credits of these transfers.
pub(super) fn bundle(id: BundleId, transfers: &[Transfer]) -> Command {
    Command::Bundle(part(id, &raw(transfers)))
}

/// The vote of a target that takes all its sides.
pub(crate) fn yes(id: BundleId, count: usize) -> BundleVote {
    BundleVote { id, count: count as u32, at: Moment::default(), refused: Vec::new() }
}

/// The decision on a bundle, with its number as the sequence number.
pub(crate) fn decision(id: BundleId, items: &[Action], vote: Option<BundleVote>) -> BundleDecide {
    BundleDecide {
        ballot: id.ballot,
        number: id.number,
        sequence: id.number,
        groups: items.iter().flat_map(|item| groups(id, item)).collect(),
        votes: vote.into_iter().collect(),
        by: BundleGrants::default(),
        body: items.iter().flat_map(to_vec).collect(),
    }
}

/// An end that commits the items at these positions.
pub(crate) fn end(id: BundleId, positions: &[u32]) -> Command {
    let mut end = BundleEnd::abort(id);
    for position in positions {
        end.commit(*position, Moment::default());
    }
    Command::BundleEnd(end)
}

fn vote_in(outputs: &[ApplyOutput]) -> Option<BundleVote> {
    outputs.iter().find_map(|output| match output {
        ApplyOutput::Txn(TxnOutput::BundleVoted(vote)) => Some(vote.clone()),
        _ => None,
    })
}

/// The refusals in the votes on a bundle; `None` if there is no vote.
pub(super) fn refusals(outputs: &[ApplyOutput]) -> Option<Vec<(u32, BundleRefusal)>> {
    vote_in(outputs).map(|vote| vote.refused)
}

pub(super) fn is_ended(outputs: &[ApplyOutput]) -> bool {
    outputs.iter().any(|output| matches!(output, ApplyOutput::Txn(TxnOutput::BundleEnded(_))))
}

fn is_void(outputs: &[ApplyOutput]) -> bool {
    matches!(outputs, [ApplyOutput::Txn(TxnOutput::BundleVoid { .. })])
}

impl LedgerFixture {
    /// Votes as the target of a bundle.
    pub(super) fn vote(&mut self, id: BundleId, items: &[Action]) -> BundleVote {
        vote_in(&self.run_one(Command::Bundle(part(id, items)))).expect("a target votes")
    }

    /// Applies a decision as the home of a bundle.
    pub(super) fn decide_bundle(&mut self, decide: BundleDecide) -> DecidedBundle {
        let decided = self.run_one(Command::BundleDecide(decide)).into_iter().find_map(|output| match output {
            ApplyOutput::Txn(TxnOutput::BundleDecided(decided)) => Some(decided),
            _ => None,
        });
        decided.expect("the decision is not void")
    }

    /// Applies the end that a decision has for this group.
    pub(super) fn end_bundle(&mut self, id: BundleId, decided: &DecidedBundle) -> Vec<ApplyOutput> {
        let outputs = self.run_one(Command::BundleEnd(decided.ends.first().cloned().unwrap_or(BundleEnd::abort(id))));
        assert!(is_ended(&outputs));
        outputs
    }

    fn in_doubt(&self) -> u64 {
        self.ledger.view().totals().in_doubt
    }
}

/// Gets the target's votes on a bundle, and decides it. The end is still to come.
pub(super) fn vote_and_decide(
    home: &mut LedgerFixture,
    target: &mut LedgerFixture,
    id: BundleId,
    items: &[Action],
) -> DecidedBundle {
    let vote = target.vote(id, items);
    home.decide_bundle(decision(id, items, Some(vote)))
}

/// Runs a whole bundle from g1 to g2.
fn run(g1: &mut LedgerFixture, g2: &mut LedgerFixture, number: u64, items: &[Action]) -> Vec<Option<TransferResult>> {
    let decided = vote_and_decide(g1, g2, id(1, number), items);
    g2.end_bundle(id(1, number), &decided);
    results(&decided)
}

/// The result of each item; `None` if it has to be tried again.
pub(super) fn results(decided: &DecidedBundle) -> Vec<Option<TransferResult>> {
    let result = |verdict: &ItemVerdict| match verdict {
        ItemVerdict::Answer { result, .. } => Some(*result),
        _ => None,
    };
    decided.verdicts.iter().map(result).collect()
}

fn outcome(fixture: &LedgerFixture, item: &Action) -> Option<Outcome> {
    fixture.ledger.view().outcome(item.txn(&map()))
}

#[test]
fn the_home_decides_each_raw_transfer_on_its_own_side_and_the_vote() {
    let (mut g1, mut g2) = pair();
    let all = raw(&[
        move_money(1, 1, 11, 4),
        move_money(2, 1, 12, 7),
        move_money(3, 2, 99, 1),
        move_money(4, 105, 11, 1),
        move_money(0, 3, 11, 1),
    ]);
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), &all);
    let missing = rejected(Reason::NoSuchAccount);
    let expected = [COMMITTED, rejected(Reason::ExceedsCredits), missing, missing, rejected(Reason::ZeroId)];
    assert_eq!(results(&decided), expected.map(Some));
    assert_eq!((g1.balance(1), g1.in_doubt(), g2.balance(11), g2.in_doubt()), (6, 0, 10, 4));
    assert_eq!(outcome(&g1, &all[4]), None);

    (g1.ledger, g2.ledger) = (reloaded(&mut g1), reloaded(&mut g2));
    assert_eq!(g1.ledger.bundles().ends(), decided.ends, "a new leader sends it again");
    g2.end_bundle(id(1, 1), &decided);
    assert_eq!((g2.balance(11), g2.balance(12), g2.in_doubt()), (14, 10, 0));
    assert_eq!([0, 1].map(|at| outcome(&g2, &all[at])), [Some(Outcome::Committed), None]);
}

#[test]
fn the_home_lists_all_transfers_of_a_payment_under_its_id() {
    let item = payment(1, &[pay(11, 12, 3), pay(1, 13, 2)]);
    let (mut g1, mut g2) = pair();
    run(&mut g1, &mut g2, 1, std::slice::from_ref(&item));
    let txn = item.txn(&map());
    let page = listed(&g1, List { of: ListOf::Id(txn.id), ..ALL }).unwrap();
    let ListedRows::Recorded(records) = page.rows else { panic!("{page:?}") };
    let found: Vec<_> = records.iter().filter_map(|record| record.transfer).map(|it| (it.id, it.amount)).collect();
    assert_eq!(found, [(txn.posting_id(0), 3), (txn.posting_id(1), 2)]);
}

#[test]
fn a_payment_leaves_the_same_postings_and_record_as_its_attempt_would() {
    let item = payment(1, &[pay(1, 11, 3), pay(11, 12, 13), pay(2, 3, 1), pay(13, 1, 2)]);
    let (mut g1, mut g2) = pair();
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), std::slice::from_ref(&item));
    g2.ledger = reloaded(&mut g2);
    g2.end_bundle(id(1, 1), &decided);
    assert_eq!(outcome(&g2, &item), None, "a target stores no outcome");

    let (mut plain_g1, mut plain_g2) = pair();
    let attempt = CrossGroupTxn::of(item, 1);
    plain_g1.run([attempt.begin(), attempt.decide(Verdict::Commit, Vec::new())]);
    plain_g2.run([attempt.prepare(), attempt.resolve(Verdict::Commit, Vec::new())]);
    let rows = |fixture: &LedgerFixture| {
        fixture.ledger.timeline().changes(Default::default()).into_iter().map(|row| row.what).collect::<Vec<_>>()
    };
    assert_eq!((rows(&g1), rows(&g2)), (rows(&plain_g1), rows(&plain_g2)));
    assert_eq!([11, 12, 13].map(|account| g2.balance(account)), [0, 23, 8]);
}

#[test]
fn a_rejection_at_a_target_is_recorded_at_home_with_its_cause() {
    let (mut g1, mut g2) = pair();
    let item = payment(1, &[pay(1, 2, 1), pay(11, 1, 11)]);
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), &[item]);
    let [ItemVerdict::Answer { decision: Some(decision), .. }] = decided.verdicts[..] else { panic!("{decided:?}") };
    assert_eq!(decision.outcome, Outcome::Rejected(Reason::ExceedsCredits));
    assert_eq!(decision.blame, Some(RejectionCause::Account(AccountId(11))));
    assert_eq!((decided.ends, g1.balance(1), g2.ledger.bundles().votes()), (vec![], 10, vec![]));
}

#[test]
fn a_retry_gets_the_outcome_whatever_the_votes_say() {
    let (mut g1, mut g2) = pair();
    let all = [payment(1, &[pay(11, 1, 4)]), payment(1, &[pay(11, 1, 4)]), payment(1, &[pay(11, 1, 1)])];
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), &all);
    assert_eq!(results(&decided), [COMMITTED, COMMITTED, rejected(Reason::IdConflict)].map(Some));
    assert!(matches!(decided.verdicts[1], ItemVerdict::Answer { replayed: true, decision: Some(_), .. }));
    g2.end_bundle(id(1, 1), &decided);
    assert_eq!((g1.balance(1), g2.balance(11)), (14, 6), "the end tells the two copies apart by their positions");

    // The payer can no longer afford it, so the target says no.
    g2.transfer(move_money(9, 11, 12, 6));
    assert_eq!(run(&mut g1, &mut g2, 2, &all[..1]), [Some(COMMITTED)]);
    assert_eq!(results(&g1.decide_bundle(decision(id(1, 3), &all[..1], None))), [Some(COMMITTED)]);
    assert_eq!((g1.balance(1), g2.balance(11)), (14, 0));
}

#[test]
fn a_cancel_before_the_decision_is_the_outcome() {
    let (mut g1, mut g2) = pair();
    let transfer = move_money(1, 1, 11, 4);
    let vote = g2.vote(id(1, 1), &raw(&[transfer]));
    g1.run_one(cancel(transfer));
    let decided = g1.decide_bundle(decision(id(1, 1), &raw(&[transfer]), Some(vote)));
    assert_eq!((results(&decided), decided.ends), (vec![Some(rejected(Reason::Cancelled))], vec![]));
}

#[test]
fn an_id_in_progress_or_a_missing_vote_commits_nothing() {
    let mut g1 = LedgerFixture::new(G1);
    let all = [move_money(1, 1, 11, 4), move_money(2, 2, 11, 4)];
    g1.begin(all[0], 1);
    let decided = g1.decide_bundle(decision(id(1, 1), &raw(&all), None));
    assert_eq!(decided.verdicts, [ItemVerdict::InProgress, ItemVerdict::Unanswered]);

    // Neither do votes that are for another bundle, too few, or out of order.
    let disordered = BundleVote { refused: vec![(1, LATER), (0, LATER)], ..yes(id(1, 4), 2) };
    for (number, vote) in [(2, yes(id(1, 1), 2)), (3, yes(id(1, 3), 1)), (4, disordered)] {
        let decided = g1.decide_bundle(decision(id(1, number), &raw(&all), Some(vote)));
        assert_eq!((decided.verdicts[1], decided.ends), (ItemVerdict::Unanswered, vec![]));
    }
}

/// Nothing is reserved for the home's own side, so its account may leave. No target would post it.
#[test]
fn an_item_aborts_if_its_name_or_a_side_of_its_home_has_moved_or_is_frozen() {
    let item = [payment(1, &[pay(11, 1, 4)])];
    for shard in [S0, ShardId(2)] {
        let (mut g1, mut g2) = pair();
        let vote = g2.vote(id(1, 1), &item);
        let mut frozen = g1.clone();
        let driver = MoveDriver::start(shard, &mut frozen, &mut g2.clone());
        frozen.step(MoveCommand::Drain(driver.attempt(1)));
        let decided = frozen.decide_bundle(decision(id(1, 1), &item, Some(vote.clone())));
        assert_eq!((decided.verdicts, decided.ends), (vec![ItemVerdict::Later], vec![]));

        move_shard(shard, &mut g1, &mut g2);
        let decided = g1.decide_bundle(decision(id(1, 1), &item, Some(vote)));
        assert_eq!(results(&decided), [Some(TransferResult::Moved)]);
        g2.end_bundle(id(1, 1), &decided);
        assert_eq!((g2.balance(11), outcome(&g1, &item[0]), outcome(&g2, &item[0])), (10, None, None));
    }
}

#[test]
fn a_target_posts_only_its_assigned_sides_and_keeps_their_shard_from_leaving() {
    let (mut g1, mut g2) = pair();
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), &[payment(1, &[pay(1, 11, 4)])]);
    move_shard(S0, &mut g1, &mut g2);
    let driver = MoveDriver::start(ShardId(1), &mut g2, &mut g1);
    g2.step(MoveCommand::Drain(driver.attempt(1)));
    let draining = driver.phase(&g2);
    g2.end_bundle(id(1, 1), &decided);
    assert_ne!(driver.phase(&g2), draining);
    assert_eq!((g2.balance(1), g2.balance(11)), (6, 14));
}

/// Only the group of the debit account knows that the id is used, and a target looks nothing up.
#[test]
fn a_transfer_with_an_id_of_its_own_is_never_bundled() {
    let (mut g1, mut g2) = pair();
    let transfer = move_money(7, 11, 12, 4);
    assert_eq!(g2.transfer(transfer), Some(COMMITTED));
    let item = [payment(1, &[Operation::Transfer(transfer)])];
    assert!(!item[0].transaction().unwrap().is_plain_payment());
    assert_eq!(g2.run_one(Command::Bundle(part(id(1, 1), &item))), []);
    assert!(is_void(&g1.run_one(Command::BundleDecide(decision(id(1, 1), &item, Some(yes(id(1, 1), 1)))))));
    assert_eq!((outcome(&g1, &item[0]), g2.in_doubt()), (None, 0));
}

#[test]
fn a_repeated_decision_is_void_and_leaves_the_stored_end() {
    let mut g1 = LedgerFixture::new(G1);
    let holder = move_money(9, 2, 11, 8);
    g1.begin(holder, 1);
    let all = raw(&[move_money(1, 1, 11, 4), move_money(2, 2, 11, 4)]);
    let decide = decision(id(1, 5), &all, Some(yes(id(1, 5), 2)));
    let decided = g1.decide_bundle(BundleDecide { sequence: 1, ..decide.clone() });
    assert_eq!(results(&decided), [Some(COMMITTED), None]);

    // The second transfer could commit now, but its target is being told to release it.
    g1.decide(holder, 1, Verdict::Abort);
    g1.ledger = reloaded(&mut g1);
    for sequence in [1, 2] {
        assert!(is_void(&g1.run_one(Command::BundleDecide(BundleDecide { sequence, ..decide.clone() }))));
    }
    assert_eq!((g1.ledger.bundles().ends(), g1.balance(2)), (decided.ends, 10));
    g1.run_one(Command::Forget(Forget { ended: Vec::new(), bundles: vec![id(1, 5)] }));
    assert!(is_void(&g1.run_one(Command::BundleDecide(BundleDecide { sequence: 1, ..decide }))));

    let earlier = decision(id(1, 4), &all[1..], Some(yes(id(1, 4), 1)));
    assert_eq!(results(&g1.decide_bundle(BundleDecide { sequence: 2, ..earlier })), [Some(COMMITTED)]);
}

#[test]
fn the_decision_of_an_older_leader_is_void() {
    let mut g1 = LedgerFixture::new(G1);
    let all = raw(&[move_money(1, 1, 11, 4)]);
    g1.decide_bundle(decision(id(1, 7), &all, None));
    g1.lead(2);
    assert!(is_void(&g1.run_one(Command::BundleDecide(decision(id(1, 8), &all, Some(yes(id(1, 8), 1)))))));
    let decided = g1.decide_bundle(decision(id(2, 1), &all, Some(yes(id(2, 1), 1))));
    assert_eq!(results(&decided), [Some(COMMITTED)], "a new leader counts from 1");
}

#[test]
fn only_an_end_raises_the_mark_and_nothing_behind_it_is_reserved() {
    let mut g2 = LedgerFixture::new(G2);
    let all = [move_money(1, 1, 11, 4)];
    assert_eq!(g2.run_one(end(id(1, 8), &[0])), [], "a commit of an unknown bundle");
    for number in [8, 7] {
        assert_eq!(refusals(&g2.run_one(bundle(id(1, number), &all))), Some(vec![]), "8 has overtaken 7");
    }
    for _ in 0..2 {
        assert!(is_ended(&g2.run_one(end(id(1, 8), &[0]))));
        g2.ledger = reloaded(&mut g2);
        assert_eq!(refusals(&g2.run_one(bundle(id(1, 8), &all))), Some(vec![(0, LATER)]));
        assert_eq!((g2.balance(11), g2.in_doubt()), (14, 1));
    }
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 7), &all))), Some(vec![]), "an open bundle keeps its votes");
    assert!(is_ended(&g2.run_one(end(id(1, 7), &[]))));
    for number in [6, 7, 8] {
        assert_eq!(refusals(&g2.run_one(bundle(id(1, number), &all))), Some(vec![(0, LATER)]));
    }
    assert_eq!(refusals(&g2.run_one(bundle(id(2, 1), &all))), Some(vec![]), "a new leader counts from 1");
}

#[test]
fn an_end_that_contradicts_the_votes_has_no_effect() {
    let mut g2 = LedgerFixture::new(G2);
    g2.run_one(bundle(id(1, 1), &[move_money(1, 1, 99, 4), move_money(2, 1, 11, 4), move_money(3, 1, 12, 4)]));
    for positions in [&[0, 1][..], &[1, 1], &[2, 1], &[3]] {
        assert_eq!(g2.run_one(end(id(1, 1), positions)), [], "{positions:?}");
    }
    assert!(is_ended(&g2.run_one(end(id(1, 1), &[1]))));
    assert_eq!((g2.balance(11), g2.balance(12), g2.in_doubt()), (14, 10, 0));
}

#[test]
fn no_item_is_dated_before_its_vote_and_each_has_its_own_timestamp() {
    let (mut g1, mut g2) = pair();
    (g1.time, g2.time) = (50, 100);
    g2.run([]);
    let request = CompletenessRequest { account: AccountId(11), until: Date(100) };
    assert_eq!(g2.ledger.timeline().is_complete(request, &Grant::UNRESTRICTED), Ok(true));

    // The second payment spends what the first brings to the home.
    let all = [payment(1, &[pay(11, 1, 5)]), payment(2, &[pay(1, 12, 15)])];
    let vote = g2.vote(id(1, 1), &all);
    g2.time = 200;
    g2.run([]);
    assert_eq!(g2.ledger.timeline().watermark(), vote.at);
    let decided = g1.decide_bundle(decision(id(1, 1), &all, Some(vote.clone())));
    g2.end_bundle(id(1, 1), &decided);
    let moments = |fixture: &LedgerFixture| {
        let rows = fixture.ledger.timeline().changes(Default::default());
        rows.iter().filter(|row| row.what.transfer_and_sides().is_some()).map(|row| row.at).collect::<Vec<_>>()
    };
    let [first, second] = moments(&g2)[..] else { panic!("two postings") };
    assert_eq!((first.date, second.date, moments(&g1)), (Date(100), Date(100), vec![first, second]));
    assert!(vote.at.timestamp < first.timestamp && first.timestamp < second.timestamp);
}

#[test]
fn a_second_bundle_behind_the_end_settles_what_the_first_could_not() {
    let (mut g1, mut g2) = pair();
    let all: Vec<_> = (0..30).map(|number| payment(number, &[pay(11, 1, 1)])).collect();
    assert_eq!(run(&mut g1, &mut g2, 1, &all), [vec![Some(COMMITTED); 10], vec![None; 20]].concat());
    assert_eq!(run(&mut g1, &mut g2, 2, &all[10..]), [Some(rejected(Reason::ExceedsCredits)); 20]);
}

#[test]
fn reads_and_transfers_at_a_target_wait_for_the_end() {
    let (mut g1, mut g2) = pair();
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), &[payment(1, &[pay(11, 1, 4)])]);
    assert_eq!(g2.run_one(read(11)), []);
    assert_eq!(g2.transfer(move_money(2, 11, 12, 8)), None);
    assert_eq!(g2.vote(id(1, 2), &[payment(2, &[pay(1, 11, 1)])]).refused, [(0, LATER)], "the read must not starve");
    let outputs = g2.end_bundle(id(1, 1), &decided);
    assert_eq!((reads(&outputs), late(&outputs)[0].2), (vec![Some(6)], rejected(Reason::ExceedsCredits)));
}

#[test]
fn every_side_keeps_the_bounds_of_prepared_transactions() {
    let at_least = |account| {
        let balance = Balance { magnitude: 7, negative: false };
        Condition::AtLeast(BalanceCondition { account: AccountId(account), balance })
    };
    let guarded = CrossGroupTxn::new(when(1, &[at_least(1), at_least(11)], &[pay(2, 12, 1)]), 1);
    let (mut g1, mut g2) = pair();
    assert_eq!([votes(&g1.run_one(guarded.begin())), votes(&g2.run_one(guarded.prepare()))], [[VoteKind::Yes]; 2]);
    let legs = [pay(1, 13, 4), pay(11, 3, 4), pay(1, 13, 3), pay(11, 3, 3)];
    let all: Vec<_> = (0..).zip(legs).map(|(number, leg)| payment(number, &[leg])).collect();
    assert_eq!(run(&mut g1, &mut g2, 1, &all), [None, None, Some(COMMITTED), Some(COMMITTED)]);
}

#[test]
fn no_side_takes_the_money_that_an_earlier_waiter_needs() {
    let (mut g1, mut g2) = pair();
    g1.begin(move_money(1, 1, 12, 4), 1);
    g2.begin(move_money(2, 11, 2, 4), 1);
    assert_eq!((g1.transfer(move_money(3, 1, 2, 8)), g2.transfer(move_money(4, 11, 12, 8))), (None, None));
    assert_eq!(run(&mut g1, &mut g2, 1, &[payment(1, &[pay(1, 13, 1)]), payment(2, &[pay(11, 3, 1)])]), [None; 2]);
}

/// The home has aborted an attempt, but the target has not learned that yet when the same id commits in a bundle.
#[test]
fn a_commit_in_a_bundle_releases_a_stale_attempt_of_the_same_id() {
    let (mut g1, mut g2) = pair();
    let transfer = move_money(1, 1, 11, 4);
    assert_eq!(g2.prepare(transfer, 1), [VoteKind::Yes]);
    assert_eq!(run(&mut g1, &mut g2, 1, &raw(&[transfer])), [Some(COMMITTED)]);
    assert_eq!((g2.balance(11), g2.in_doubt()), (14, 0));
    assert!(is_resolved(&g2.resolve(transfer, 1, Verdict::Abort)));
    assert_eq!(g2.balance(11), 14);
}

/// The attempt has committed at its home, and releasing it would lose the credit.
#[test]
fn a_retry_in_a_bundle_leaves_the_committed_attempt_held() {
    let (mut g1, mut g2) = pair();
    let first = move_money(1, 1, 11, 4);
    g1.begin(first, 1);
    g2.prepare(first, 1);
    g1.decide(first, 1, Verdict::Commit);
    let again = raw(&[first, move_money(1, 1, 11, 5)]);
    assert_eq!(run(&mut g1, &mut g2, 1, &again), [COMMITTED, rejected(Reason::IdConflict)].map(Some));
    assert!(is_resolved(&g2.resolve(first, 1, Verdict::Commit)), "the decision comes late");
    assert_eq!((g1.balance(1), g2.balance(11)), (6, 14));
}

#[test]
fn a_denial_is_not_recorded_and_hides_the_outcome() {
    let (mut g1, mut g2) = pair();
    let all = [payment(1, &[pay(11, 12, 1)]), payment(2, &[pay(11, 12, 1)])];
    assert_eq!(run(&mut g1, &mut g2, 1, &all[..1]), [Some(COMMITTED)]);
    let stranger = user(&[UserRole::Poster], Some(2), None);
    let asked = g2.run_one(sent_by(&stranger, Command::Bundle(part(id(1, 2), &all))));
    assert_eq!(refusals(&asked), Some(vec![(0, BundleRefusal::Denied), (1, BundleRefusal::Denied)]));
    let mut decide = decision(id(1, 2), &all, Some(yes(id(1, 2), 2)));
    assert!(decide.by.set(0, &stranger));
    assert_eq!(results(&g1.decide_bundle(decide)), [Some(TransferResult::Denied); 2]);

    let denied = BundleVote { refused: vec![(0, BundleRefusal::Denied)], ..yes(id(1, 3), 1) };
    let decided = g1.decide_bundle(decision(id(1, 3), &all[1..], Some(denied)));
    assert_eq!((results(&decided), outcome(&g1, &all[1])), (vec![Some(TransferResult::Denied)], None));
}

#[test]
fn a_target_limits_the_bundles_and_the_items_of_each_home() {
    let mut g2 = LedgerFixture::with(G2, LedgerLimits { in_doubt_per_group: 2, ..LedgerLimits::default() });
    let all = [1, 2, 3].map(|id| move_money(id, 1, 11, 1));
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 1), &all))), Some(vec![(2, LATER)]));
    let other_home = BundleId { home: GroupId(3), ..id(1, 1) };
    assert_eq!(refusals(&g2.run_one(bundle(other_home, &all[..2]))), Some(vec![]));

    let mut g2 = LedgerFixture::new(G2);
    for number in 1..=BUNDLES_PER_TARGET as u64 {
        assert_eq!(refusals(&g2.run_one(bundle(id(1, number), &all[..1]))), Some(vec![]));
    }
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 99), &all[..1]))), Some(vec![(0, BundleRefusal::Full)]));
    g2.run_one(end(id(1, 1), &[]));
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 99), &all[..1]))), Some(vec![]));
}

#[test]
fn long_payments_are_charged_to_their_user_in_every_group() {
    let (mut g1, mut g2) = pair();
    let legs: Vec<_> = (0..16).flat_map(|_| [pay(11, 12, 1), pay(12, 11, 1)]).collect();
    let affordable = STEPS_PER_USER / 8;
    let all: Vec<_> = (0..affordable as u32 + 2).map(|number| payment(number, &legs)).collect();
    let other = Grant::new("other".parse().unwrap(), &[UserRole::Poster], None, None).unwrap();
    let mut by = BundleGrants::default();
    assert!(by.set(0, &user(&[UserRole::Poster], None, None)) && by.set(affordable as u32 + 1, &other));

    let asked = g2.run_one(Command::Bundle(Bundle { by: by.clone(), ..part(id(1, 1), &all) }));
    assert_eq!(refusals(&asked), Some(vec![(affordable as u32, LATER)]));
    let decide = BundleDecide { by, ..decision(id(1, 1), &all, Some(yes(id(1, 1), all.len()))) };
    assert_eq!(results(&g1.decide_bundle(decide))[affordable - 1..], [Some(COMMITTED), None, Some(COMMITTED)]);
}

#[test]
fn a_malformed_bundle_or_decision_has_no_effect() {
    let (mut g1, mut g2) = pair();
    let all = [Action::from(move_money(1, 1, 11, 4)), payment(1, &[pay(1, 11, 1)])];
    let damaged = |body: &Bytes| [body.slice(..body.len() - 1), [&body[..], b"\0"].concat().into()];
    let valid = part(id(1, 1), &all);
    let counts = [0, 1, 3, u32::MAX].map(|count| Bundle { count, ..valid.clone() });
    let bodies = damaged(&valid.body).map(|body| Bundle { body, ..valid.clone() });
    for bundle in counts.into_iter().chain(bodies).chain([Bundle { id: reversed(id(1, 1)), ..valid.clone() }]) {
        assert_eq!(g2.run_one(Command::Bundle(bundle)), []);
    }

    let valid = decision(id(1, 1), &all, Some(yes(id(1, 1), 2)));
    let groups = [vec![G1, G2], vec![G1, G1, G1, G2]].map(|groups| BundleDecide { groups, ..valid.clone() });
    let bodies = damaged(&valid.body).map(|body| BundleDecide { body, ..valid.clone() });
    for (sequence, decide) in (1..).zip(groups.into_iter().chain(bodies)) {
        assert!(is_void(&g1.run_one(Command::BundleDecide(BundleDecide { sequence, ..decide }))));
    }
    let conflict = BundleRefusal::No(Rejection::new(Reason::IdConflict));
    let vote = BundleVote { refused: vec![(0, conflict), (1, conflict)], ..yes(id(1, 9), 2) };
    g1.decide_bundle(decision(id(1, 9), &all, Some(vote)));
    assert_eq!((g1.ledger.view().totals().ids, g1.balance(1), g2.in_doubt()), (0, 10, 0));
}

#[test]
fn a_step_batch_has_the_effects_of_its_steps() {
    let all = [
        CrossGroupTxn::new(transaction_of(1, &[pay(1, 11, 8), pay(12, 2, 8)]), 50),
        CrossGroupTxn::new(create_hold(2, 5, 15, 3, None), 51),
        CrossGroupTxn::new(transaction_of(3, &[pay(1, 13, 5), pay(12, 3, 5)]), 40),
        CrossGroupTxn::new(transaction_of(4, &[pay(4, 14, 11), pay(16, 6, 11)]), 52),
    ];
    for group in [G1, G2] {
        let prepares = all.iter().map(|cross_txn| if group == G1 { cross_txn.begin() } else { cross_txn.prepare() });
        // Only the first two commit. They have two operations and one.
        let commits = all.iter().zip([2, 1]).map(|(cross_txn, operations)| match group {
            G1 => cross_txn.decide(Verdict::Commit, vec![Reply::Done(Nothing {}); operations]),
            _ => cross_txn.resolve(Verdict::Commit, Vec::new()),
        });
        // A client's command keeps its index, by which its response finds it.
        let steps: Vec<_> = prepares.chain(commits).collect();
        let after = transfers(&[move_money(9, 7, 8, 1)]);
        let mut alone = LedgerFixture::new(group);
        let mut together = LedgerFixture::new(group);
        let expected = alone.run(steps.clone());
        let outputs = together.run([batch_steps(steps, group), vec![after]].concat());
        let Some((ApplyOutput::Client(client), of_steps)) = outputs.split_last() else { panic!("{outputs:?}") };
        assert_eq!((of_steps, client.command.index), (&expected[..], 1));
        let is_queued = |output: &ApplyOutput| {
            matches!(
                output,
                ApplyOutput::Txn(TxnOutput::Queued { txn, .. }) if *txn == all[2].txn
            )
        };
        assert!(outputs.iter().any(is_queued), "{outputs:?}");
        let (paid, held) = if group == G1 { (1, 5) } else { (12, 15) };
        assert_eq!((together.balance(paid), together.totals_of(held)), (2, alone.totals_of(held)));
        together.assert_replays(group, LedgerLimits::default(), &outputs, 1, 9);
    }
}
