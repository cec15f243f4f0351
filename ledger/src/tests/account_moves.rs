//! Tests account moves: their orders, and their races with transactions and other moves.
//!
//! An *order* is a request to start, pause or cancel a move. The *host* is the shard that receives an account.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::bundle::BundleRefusal;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::moves::{
    ACCOUNTS_PER_MOVE_LIMIT, AccountMove, AccountOrder, AccountSkipReason, CancelReason, CopyState, DeparturePhase,
    Destination, HostRefusal, MOVED_HOLDS_LIMIT, MoveAction, MoveCommand, MoveEnd, MoveOutput, OrderResult,
    REMEMBERED_ORDERS,
};
use drachma_protocol::message::operator::{
    AccountOrderCall, AccountOrderStatus, MovePhase, MovedAccountsCall, PageCall,
};
use drachma_protocol::model::{Flags, List, ListCursor, ListOf, ListedRows, Operation, PendingState, Sides};
use drachma_protocol::placement::account_locations::{MOVED_PER_CLUSTER_LIMIT, MOVED_PER_SHARD_LIMIT};
use drachma_protocol::wire::codec::Nothing;

use super::keys::{CrossGroupTxn, pay, transaction_of};
use super::lists::{ALL, ids, listed};
use super::moving::{MoveDriver, S0, move_shard, moves, progress, reloaded};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::LedgerQueryResult;
use crate::shards::moved_accounts;

const G3: GroupId = GroupId(3);
const S1: ShardId = ShardId(1);
const S2: ShardId = ShardId(2);
const CANCEL: MoveAction = MoveAction::Cancel(Nothing {});
const MOVED: Option<TransferResult> = Some(TransferResult::Moved);
const RETRY: Option<TransferResult> = Some(TransferResult::Retry);

fn to(group: GroupId) -> MoveAction {
    MoveAction::Start(Destination::new(group))
}

fn pair() -> (LedgerFixture, LedgerFixture) {
    (LedgerFixture::new(G1), LedgerFixture::new(G2))
}

fn account(id: u128, flags: Flags) -> NewAccount {
    NewAccount { id: AccountId(id), ledger: 1, code: 1, flags, ..NewAccount::default() }
}

impl LedgerFixture {
    /// Gives an order for accounts, each from the shard in which this group has it.
    fn order_accounts(&mut self, number: u64, action: MoveAction, accounts: &[u128], host: ShardId) -> OrderResult {
        let from = |account| self.ledger.locations().shard_of(account).unwrap_or(S0);
        let accounts = accounts.iter().map(|id| AccountId(*id));
        let accounts = accounts.map(|account| AccountMove { account, from: from(account), host }).collect();
        match moves(self.step(MoveCommand::OrderAccounts((1, AccountOrder { number, action, accounts })))).pop() {
            Some(MoveOutput::AccountsOrdered(1, result)) => result,
            other => panic!("{other:?}"),
        }
    }

    fn status(&self, number: u64) -> Option<AccountOrderStatus> {
        self.ledger.locations().account_order(AccountOrderCall { number }).order
    }

    fn skipped(&self, number: u64) -> Vec<(u128, AccountSkipReason)> {
        self.status(number).expect("an order").skipped.iter().map(|(account, why)| (account.0, *why)).collect()
    }

    fn generation(&self, shard: ShardId) -> u64 {
        self.ledger.view().map().generations[usize::from(shard.0)].0
    }

    fn postings(&self, account: u128) -> Vec<u128> {
        ids(self, List { of: ListOf::Account(AccountId(account)), ..ALL }).0
    }

    fn sides(&self) -> Vec<(u128, Sides)> {
        let page = self.ledger.view().posted_page(&PageCall { from: 0, limit: 100 });
        page.rows.iter().map(|row| (row.transfer.id.0, row.sides)).collect()
    }
}

/// Orders a move, and offers its first stream.
pub(super) fn start(
    accounts: &[u128],
    host: ShardId,
    from: &mut LedgerFixture,
    target: &mut LedgerFixture,
) -> MoveDriver {
    let number = from.ledger.applied().0;
    let action = to(target.ledger.shards.group());
    assert_eq!(from.order_accounts(number, action, accounts, host), OrderResult::Accepted);
    MoveDriver::resume(ShardId::NONE, from, target)
}

pub(super) fn move_accounts(
    accounts: &[u128],
    host: ShardId,
    from: &mut LedgerFixture,
    to: &mut LedgerFixture,
) -> MoveEnd {
    let mut moving = start(accounts, host, from, to);
    assert_eq!(moving.round(from, to), CopyState::Partial);
    moving.finish(from, to)
}

/// The participants of a transfer for a coordinator that believes these accounts to have moved.
fn with_moved(transfer: Transfer, moved_accounts: &[(u128, ShardId)]) -> Participants {
    let hosts: std::collections::BTreeMap<_, _> =
        moved_accounts.iter().map(|(id, host)| (AccountId(*id), *host)).collect();
    Action::from(transfer).participants_with(&genesis(G1, LedgerLimits::default()).map, &hosts)
}

fn prepare_with(transfer: Transfer, moved_accounts: &[(u128, ShardId)]) -> Command {
    let Command::Prepare(command) = prepare(transfer, 1) else { panic!("a prepare") };
    Command::Prepare(Prepare { participants: with_moved(transfer, moved_accounts), ..command })
}

#[test]
fn an_account_takes_along_its_money_history_outcomes_and_replies() {
    let (mut g1, mut g2) = pair();
    g1.create(&[account(101, Flags::HISTORY)]);
    let paid = move_money(1, 1, 101, 4);
    let failed = move_money(2, 1, 2, 99);
    let read = transaction_of(3, &[Operation::Read(AccountId(1)), pay(2, 1, 1)]);
    let results = [g1.transfer(paid), g1.transfer(failed)];
    let replies = g1.transact(&read).expect("it does not wait").replies;
    move_accounts(&[1, 101], S1, &mut g1, &mut g2);
    assert_eq!([g2.transfer(paid), g2.transfer(failed)], results);
    assert_eq!(g2.transfer(Transfer { amount: 1, ..failed }), Some(rejected(Reason::IdConflict)));
    assert_eq!((g2.balance(1), g2.balance(101), g2.postings(1).len()), (7, 4, 2));
    assert_eq!(listed(&g2, List { of: ListOf::Balances(AccountId(101)), ..ALL }).unwrap().rows.len(), 1);
    assert_eq!((g1.sides().len(), g1.sides()[0].1, g2.sides()[0]), (1, Sides::Debit, (1, Sides::Both)));
    let flow = |fixture: &LedgerFixture| {
        let ledger = fixture.ledger.view().totals().ledgers[0];
        assert_eq!(ledger.sent.wrapping_sub(ledger.received), ledger.debits.wrapping_sub(ledger.credits));
        ledger.debits.wrapping_sub(ledger.credits)
    };
    assert_eq!((flow(&g1), flow(&g2)), (11, 11u128.wrapping_neg()));
    move_accounts(&[2], S1, &mut g1, &mut g2);
    assert_eq!(g2.transact(&read).map(|done| done.replies), Some(replies));
    assert_eq!((g2.transfer(move_money(4, 1, 11, 1)), g2.balance(1)), (Some(COMMITTED), 6));
}

#[test]
fn a_restart_does_not_repeat_garbage_collection_after_an_account_has_left() {
    let (mut g1, mut g2) = pair();
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert!(reloaded(&mut g1).needs_gc());
    g1.ledger.begin_gc();
    assert!(g1.ledger.gc_step(u64::MAX).is_none(), "the history is empty");
    assert!(!reloaded(&mut g1).needs_gc());
}

#[test]
fn an_account_that_has_left_is_never_taken_for_missing() {
    let (mut g1, mut g2) = pair();
    move_accounts(&[1], S1, &mut g1, &mut g2);
    let mut g3 = LedgerFixture::new(G3);
    move_shard(S0, &mut g1.clone(), &mut g3);
    for home in [&mut g1, &mut g3] {
        home.ledger = reloaded(home);
        assert_eq!([home.transfer(move_money(1, 1, 2, 1)), home.transfer(move_money(2, 2, 1, 1))], [MOVED; 2]);
        assert_eq!(home.ledger.query(&[Operation::Read(AccountId(1))], &Grant::UNRESTRICTED), LedgerQueryResult::Moved);
        assert_eq!(
            home.ledger.outcome_for(TxnId::from(&move_money(1, 1, 2, 1)), None, &Grant::UNRESTRICTED),
            Err(RefusalReason::Moved)
        );
    }
    let outputs = g1.run_one(create(&[account(1, Flags::default())]));
    let moved = CommandResult::Created(vec![drachma_protocol::model::CreateResult::Moved]);
    assert!(matches!(&outputs[..], [ApplyOutput::Client(it)] if it.result == moved), "{outputs:?}");
    let asked = bundles::bundle(bundles::reversed(bundles::id(1, 1)), &[move_money(1, 11, 1, 1)]);
    let votes = bundles::refusals(&g1.run_one(asked));
    assert_eq!(votes, Some(vec![(0, BundleRefusal::Moved)]));
}

#[test]
fn a_group_votes_moved_unless_each_account_is_in_the_shard_that_the_attempt_names() {
    let (mut g1, mut g2) = pair();
    move_accounts(&[12], S2, &mut g2, &mut g1);
    move_accounts(&[2], S1, &mut g1, &mut g2);
    let vote = |transfer, moved_accounts| votes(&g2.clone().run_one(prepare_with(transfer, moved_accounts)));
    assert_eq!(vote(move_money(1, 1, 12, 4), &[]), [VoteKind::Moved], "nobody would post the credit");
    assert_eq!(vote(move_money(1, 1, 3, 4), &[(3, S1)]), [VoteKind::Moved], "the account has not moved");
    assert_eq!(vote(move_money(1, 1, 2, 4), &[(2, S1)]), [VoteKind::Yes]);
}

// A group that has nothing of an attempt votes `Moved` anyway. Here it has account 11, and only the check of each
// account's shard saves the credit.
#[test]
fn a_group_votes_moved_although_it_has_the_other_accounts_of_a_transaction() {
    let (mut g1, mut g2) = pair();
    let stale = CrossGroupTxn::new(transaction_of(1, &[pay(1, 12, 4), Operation::Read(AccountId(11))]), 1);
    assert_eq!(votes(&g2.clone().run_one(stale.prepare())), [VoteKind::Yes]);
    move_accounts(&[12], S2, &mut g2, &mut g1);
    assert_eq!(votes(&g2.run_one(stale.prepare())), [VoteKind::Moved]);
}

#[test]
fn an_account_that_arrives_after_the_vote_is_not_posted_again() {
    let (mut g1, mut g2) = pair();
    let transfer = move_money(1, 1, 11, 4);
    g1.begin(transfer, 1);
    g2.prepare(transfer, 1);
    g1.decide(transfer, 1, Verdict::Commit);
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert!(is_resolved(&g2.resolve(transfer, 1, Verdict::Commit)));
    assert_eq!((g2.balance(1), g2.balance(11), g2.postings(1)), (6, 14, vec![1]));
    move_accounts(&[1], S0, &mut g2, &mut g1);
    assert_eq!(g2.prepare(transfer, 1), [VoteKind::AlreadyCommitted], "the pinned outcome has stayed");
}

#[test]
fn the_generation_of_an_account_grows_with_each_move() {
    let (mut g1, mut g2) = pair();
    for _ in 0..2 {
        move_shard(S0, &mut g1, &mut g2);
        move_shard(S0, &mut g2, &mut g1);
    }
    let version =
        |fixture: &LedgerFixture| match fixture.ledger.query(&[Operation::Read(AccountId(1))], &Grant::UNRESTRICTED) {
            LedgerQueryResult::Ready(found) => found[0].version,
            other => panic!("{other:?}"),
        };
    let before = version(&g1);
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert_eq!((g1.generation(S0), g2.generation(S1)), (6, 7));
    move_accounts(&[1], S0, &mut g2, &mut g1);
    assert_eq!((g1.generation(S0), g2.generation(S1)), (9, 8));
    assert_ne!(version(&g1), before);
    assert!(matches!(g1.run_one(begin(move_money(1, 1, 11, 4), 1))[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]));
}

#[test]
fn only_the_accounts_of_a_move_drain_and_freeze() {
    let (mut g1, mut g2) = pair();
    let own = move_money(1, 1, 11, 4);
    let other = move_money(2, 2, 12, 4);
    assert_eq!([g1.begin(own, 1), g1.begin(other, 2)], [[VoteKind::Yes]; 2]);
    let mut moving = start(&[1], S1, &mut g1, &mut g2);
    g1.step(MoveCommand::Drain(moving.attempt(1)));
    assert_eq!(moving.phase(&g1), DeparturePhase::Draining(1));
    assert_eq!(
        [g1.prepare(move_money(3, 13, 1, 1), 1), g1.prepare(move_money(4, 13, 3, 1), 2)],
        [[VoteKind::Expired], [VoteKind::Yes]]
    );
    g1.decide(own, 1, Verdict::Commit);
    assert_eq!(moving.phase(&g1), DeparturePhase::Frozen(1));
    assert_eq!([g1.transfer(move_money(5, 4, 1, 1)), g1.transfer(move_money(6, 1, 4, 0))], [RETRY; 2]);
    assert_eq!(g1.transfer(move_money(7, 4, 5, 1)), Some(COMMITTED));
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Complete);
    assert_eq!(g2.transfer(move_money(8, 1, 11, 1)), MOVED, "a copy serves nothing");
    g2.step(MoveCommand::End(moving.commit(&mut g1, 1).unwrap()));
    assert_eq!(
        decided(&g1.decide(other, 2, Verdict::Commit)),
        Some(Verdict::Commit),
        "the new generation ends no attempt"
    );
    assert_eq!((g2.balance(1), g1.balance(2)), (6, 6));
}

#[test]
fn rows_of_a_cancelled_copy_or_an_earlier_ownership_period_do_not_count() {
    let (mut g1, mut g2) = pair();
    g1.transfer(move_money(1, 1, 2, 1));
    let mut cancelled = start(&[1], S1, &mut g1, &mut g2);
    let late = cancelled.pieces(&mut g1);
    assert_eq!(g1.order_accounts(cancelled.id.order, CANCEL, &[], S1), OrderResult::Accepted);
    move_accounts(&[1], S1, &mut g1, &mut g2);
    for piece in late {
        assert!(progress(g2.step(MoveCommand::Import(piece))).is_some());
    }
    assert_eq!((g2.postings(1), g2.sides()), (vec![1], vec![(1, Sides::Debit)]));
    g2.transfer(move_money(2, 1, 11, 1));
    move_accounts(&[1], S0, &mut g2, &mut g1);
    assert_eq!((g1.postings(1), g1.postings(2), g2.sides()), (vec![1, 2], vec![1], vec![(2, Sides::Credit)]));
    assert_eq!(
        g1.ledger.locations().moved_accounts_page(MovedAccountsCall { from: S0 }).lists,
        [],
        "it does not count as moved in its birth shard"
    );
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!((g2.postings(1), g2.balance(1)), (vec![1, 2], 8));
}

#[test]
fn late_messages_of_a_move_that_has_ended_are_acknowledged_and_change_nothing() {
    let (mut g1, mut g2) = pair();
    let moving = start(&[1], S1, &mut g1, &mut g2);
    let offer = moving.offer;
    let end = moving.finish(&mut g1, &mut g2);
    move_accounts(&[1], S0, &mut g2, &mut g1);
    assert_eq!((moves(g2.step(MoveCommand::Expect(offer))), g2.ledger.view().arrivals()), (vec![], vec![]));
    assert_eq!(moves(g2.step(MoveCommand::End(end))), [MoveOutput::Ended(end.id)]);
    assert_eq!(g2.transfer(move_money(1, 1, 11, 1)), MOVED);
    let moving = start(&[2], S1, &mut g1, &mut g2);
    assert_eq!(moves(g2.step(MoveCommand::End(MoveEnd { id: moving.id, ..end }))), [], "no commit without a copy");
}

#[test]
fn a_shard_stays_while_accounts_move_to_or_from_it() {
    let (mut g1, mut g2) = pair();
    let mut moving = start(&[1], S1, &mut g1, &mut g2);
    moving.round(&mut g1, &mut g2);
    assert_eq!([g1.order(S0, to(G3)), g2.order(S1, to(G3))], [OrderResult::TooMany; 2]);
    g1.transfer(move_money(1, 1, 2, 4));
    moving.finish(&mut g1, &mut g2);
    let mut g3 = LedgerFixture::new(G3);
    let leaving = MoveDriver::start(S1, &mut g2, &mut g3);
    g2.order_accounts(7, to(G1), &[1], S0);
    assert_eq!(g2.skipped(7), [(1, AccountSkipReason::Moving)]);
    let mut refused = start(&[2], S1, &mut g1, &mut g2);
    refused.freeze(&mut g1, 1);
    assert_eq!(refused.round(&mut g1, &mut g2), CopyState::Partial);
    assert_eq!(
        g2.ledger.view().arrivals()[0].refusal,
        Some(HostRefusal { host: S1, reason: AccountSkipReason::HostMoving, capacity: 0 })
    );
    leaving.finish(&mut g2, &mut g3);
    assert_eq!(
        (g3.balance(1), g3.postings(1), g3.transfer(move_money(1, 1, 11, 1))),
        (6, vec![1], Some(rejected(Reason::IdConflict)))
    );
    assert_eq!(
        *g3.ledger.locations().moved_accounts_page(MovedAccountsCall { from: S0 }).lists[0].accounts,
        [AccountId(1)]
    );
}

#[test]
fn a_map_has_each_account_once_only_if_it_has_seen_both_ends_of_each_move() {
    let (mut g1, mut g2) = pair();
    let is_consistent = |one: &LedgerFixture, two: &LedgerFixture| {
        let mut map = one.ledger.view().map().clone();
        map.learn(two.ledger.view().map().moved());
        map.has_each_account_once()
    };
    let old1 = g1.clone();
    let old2 = g2.clone();
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert_eq!([is_consistent(&g1, &g2), is_consistent(&old1, &g2), is_consistent(&g1, &old2)], [true, false, false]);
    // One account each way: the counts would cancel.
    let middle2 = g2.clone();
    move_accounts(&[11], S0, &mut g2, &mut g1);
    assert_eq!(
        [is_consistent(&g1, &g2), is_consistent(&g1, &old2), is_consistent(&g1, &middle2)],
        [true, false, false]
    );
    move_shard(S1, &mut g2, &mut g1);
    assert!(is_consistent(&g1, &g2), "they move with their shard");
}

#[test]
fn the_sides_of_a_hold_split_and_merge_as_their_accounts_move() {
    let (mut g1, mut g2) = pair();
    for id in 1..=3 {
        g1.committed(&create_hold(id, 1, 2, 2, (id == 3).then_some(Span(500))));
    }
    g1.committed(&release_hold(4, (2, 1, 2)));
    move_accounts(&[2], S1, &mut g1, &mut g2);
    let state = |fixture: &LedgerFixture, id| {
        fixture.ledger.view().pending(TxnId::from(&move_money(id, 1, 2, 2))).map(|hold| (hold.sides, hold.state))
    };
    assert_eq!(
        [state(&g1, 1), state(&g2, 1)],
        [Sides::Debit, Sides::Credit].map(|sides| Some((sides, PendingState::Open)))
    );
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert_eq!((state(&g1, 1), g1.ledger.view().pending_transfers()), (None, vec![]));
    g2.time = 600;
    g2.committed(&capture_hold(5, (1, 1, 2), Some(1)));
    assert_eq!(
        [2, 3].map(|id| state(&g2, id)),
        [PendingState::Voided, PendingState::Expired].map(|end| Some((Sides::Both, end)))
    );
    assert_eq!(
        g2.transact(&capture_hold(6, (2, 1, 2), None)).map(|done| done.result),
        PendingState::Voided.refusal().map(rejected)
    );
    assert_eq!((g2.totals_of(1), g2.totals_of(2)), ([0, 1, 0, 10], [0, 0, 0, 11]));
    move_accounts(&[1, 2], S0, &mut g2, &mut g1);
    assert_eq!(g1.ledger.view().pending_transfers().len(), 3);
}

#[test]
fn the_side_of_a_hold_arrives_ended_while_the_other_awaits_the_decision() {
    let (mut g1, mut g2) = pair();
    let begun = CrossGroupTxn::new(create_hold(1, 1, 11, 4, None), 1);
    let replies = begun.prepare_both(&mut g1, &mut g2);
    begun.commit(&mut g1, &mut g2, replies);
    let posted = CrossGroupTxn::new(capture_hold(2, (1, 1, 11), None), 2);
    let replies = posted.prepare_both(&mut g1, &mut g2);
    g1.run_one(posted.decide(Verdict::Commit, replies));
    move_accounts(&[1], S1, &mut g1, &mut g2);
    assert!(is_resolved(&g2.run_one(posted.resolve(Verdict::Commit, Vec::new()))));
    assert_eq!((g2.totals_of(1), g2.totals_of(11)), ([0, 4, 0, 10], [0, 0, 0, 14]));
    assert_eq!(reloaded(&mut g2).view().totals(), g2.ledger.view().totals());
}

#[test]
fn no_hold_expires_while_one_of_its_accounts_is_frozen() {
    let (mut g1, mut g2) = pair();
    g1.committed(&create_hold(1, 1, 2, 4, Span(500)));
    g1.committed(&create_hold(2, 3, 1, 3, Span(500)));
    g1.committed(&create_hold(3, 3, 4, 1, Span(500)));
    let mut moving = start(&[1], S1, &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Complete);
    g1.time = 600;
    g1.run([]);
    assert_eq!((g1.totals_of(1), g1.totals_of(4)), ([4, 0, 3, 10], [0, 0, 0, 10]));
    let outputs = [g2.step(MoveCommand::End(moving.commit(&mut g1, 1).unwrap())), g2.run([])].concat();
    assert!(
        outputs
            .iter()
            .any(|output| matches!(output, ApplyOutput::Txn(TxnOutput::Due(due)) if due.pending == TransferId(1)))
    );
}

#[test]
fn cursors_of_postings_balances_and_holds_survive_a_move() {
    let (mut g1, mut g2) = pair();
    g1.create(&[account(101, Flags::HISTORY)]);
    g2.committed(&create_hold(9, 11, 12, 1, None));
    for id in 1..=3 {
        g1.transfer(move_money(id, 1, 101, 1));
        g1.committed(&create_hold(10 + id, 2, 101, 1, None));
    }
    let page = |fixture: &LedgerFixture, of, from: Option<ListCursor>| {
        listed(fixture, List { of, from, limit: 2, ..ALL }).unwrap()
    };
    let lists = [ListOf::Account, ListOf::Balances, ListOf::Pending].map(|of| of(AccountId(101)));
    let cursors = lists.map(|of| (of, page(&g1, of, None).next));
    let rest = |fixture: &LedgerFixture| {
        cursors.clone().map(|(of, from)| match page(fixture, of, from).rows {
            ListedRows::Posted(rows) => rows.iter().map(|row| row.transfer.id.0).collect::<Vec<_>>(),
            ListedRows::Balances(rows) => rows.iter().map(|row| row.transfer.0).collect(),
            ListedRows::Pending(rows) => rows.iter().map(|row| row.transfer.id.0).collect(),
            other => panic!("{other:?}"),
        })
    };
    move_accounts(&[101], S1, &mut g1, &mut g2);
    assert_eq!(rest(&g2), [vec![3], vec![2, 12], vec![13]]);
    move_accounts(&[101], S2, &mut g2, &mut g1);
    assert_eq!(rest(&g1), [vec![3], vec![2, 12], vec![13]]);
}

#[test]
fn accounts_that_cannot_move_are_skipped_by_name_and_the_others_move() {
    let (mut g1, mut g2) = pair();
    let reserved = ShardMap::reserved(S0).0;
    g1.order_accounts(1, to(G2), &[2], S1);
    assert_eq!(g1.order_accounts(2, to(G2), &[1, 2, 11, 101, reserved], S1), OrderResult::Accepted);
    MoveDriver::resume(ShardId::NONE, &g1, &mut g2).finish(&mut g1, &mut g2);
    assert_eq!(
        g1.skipped(2),
        [
            (2, AccountSkipReason::Moving),
            (11, AccountSkipReason::NotHere),
            (101, AccountSkipReason::Missing),
            (reserved, AccountSkipReason::Reserved)
        ]
    );
    assert_eq!(g1.status(2).map(|status| (status.phase, status.accounts)), Some((MovePhase::Done, 1)));
    g1.order_accounts(3, to(G2), &[3], ShardId(77));
    assert_eq!(
        (g1.skipped(3), g1.status(3).unwrap().cancelled),
        (vec![(3, AccountSkipReason::NoHost)], Some(CancelReason::AllSkipped))
    );
    let many: Vec<u128> = (0..=ACCOUNTS_PER_MOVE_LIMIT as u128).collect();
    assert_eq!([&[][..], &[3, 3], &many].map(|all| g1.order_accounts(4, to(G2), all, S1)), [OrderResult::Invalid; 3]);
}

#[test]
fn orders_can_be_repeated_paused_and_cancelled() {
    let (mut g1, mut g2) = pair();
    let moving = start(&[1], S1, &mut g1, &mut g2);
    let order = |g1: &mut LedgerFixture, action| {
        (g1.order_accounts(moving.id.order, action, &[1], S1), g1.status(moving.id.order).unwrap().phase)
    };
    moving.freeze(&mut g1, 1);
    assert_eq!(order(&mut g1, MoveAction::Pause(Nothing {})), (OrderResult::Accepted, MovePhase::Paused));
    assert_eq!(
        (g1.transfer(move_money(1, 1, 2, 1)), order(&mut g1, to(G3)).0),
        (Some(COMMITTED), OrderResult::OtherTarget)
    );
    assert_eq!(order(&mut g1, to(G2)), (OrderResult::Accepted, MovePhase::Copying));
    assert_eq!(order(&mut g1, CANCEL), (OrderResult::Accepted, MovePhase::Cancelled));
    g1.step(MoveCommand::Forget(moving.id));
    assert_eq!(order(&mut g1, to(G2)), (OrderResult::Accepted, MovePhase::Cancelled), "a late copy starts nothing");

    // Newer orders displace this one from the group's memory.
    for number in 0..REMEMBERED_ORDERS as u64 {
        let accounts = vec![AccountMove { account: AccountId(11), from: S1, host: S1 }];
        g1.run_one(Command::Move(MoveCommand::OrderAccounts((
            1,
            AccountOrder { number: 1000 + number, action: to(G2), accounts },
        ))));
    }
    assert_eq!((g1.status(moving.id.order), g1.status(1000).is_some()), (None, true));
}

#[test]
fn the_holds_of_a_move_are_limited_even_if_they_grow_after_the_order() {
    let (mut g1, mut g2) = pair();
    g1.create(&[101, 102, 103, 104].map(|id| account(id, Flags::default())));
    let hold = |g1: &mut LedgerFixture, first: u128, count: usize, credit| {
        for id in (first..).take(count) {
            drop(g1.committed(&create_hold(id, 101, credit, 1, None)));
        }
    };
    hold(&mut g1, 1, MOVED_HOLDS_LIMIT / 2, 102);
    hold(&mut g1, 10_000, MOVED_HOLDS_LIMIT / 2, 103);
    hold(&mut g1, 20_000, 1, 104);
    let moving = start(&[101, 102, 103], S1, &mut g1, &mut g2);
    let number = moving.id.order;
    assert_eq!(g1.skipped(number), [(101, AccountSkipReason::TooManyHolds)]);
    hold(&mut g1, 30_000, 1, 102);
    moving.freeze(&mut g1, 1);
    assert_eq!(g1.skipped(number), [(101, AccountSkipReason::TooManyHolds), (103, AccountSkipReason::OrderFull)]);
    assert_eq!([103, 102].map(|id| g1.transfer(move_money(id, 1, id, 1))), [Some(COMMITTED), RETRY]);
}

#[test]
fn a_full_host_takes_only_as_many_moved_accounts_as_fit() {
    let large = |group| {
        let map = ShardMap::new(Layout::hash(2), vec![G1, G2]);
        LedgerFixture {
            ledger: Ledger::new(7, &Genesis { map, accounts: 9_000, ..genesis(group, LedgerLimits::default()) }),
            time: 0,
            log: Vec::new(),
        }
    };
    let mut g1 = large(G1);
    let mut g2 = large(G2);
    let run = |fixture: &mut LedgerFixture, command| fixture.run_one(Command::Move(command));
    let own = (1..).map(AccountId).filter(|id| g1.ledger.shards.lookup(*id).is_own()).take(MOVED_PER_SHARD_LIMIT + 1);
    let all: Vec<_> = own.map(|account| AccountMove { account, from: S0, host: S1 }).collect();
    // Move one account more than fits, in orders of 500. The last order has the number 8.
    for (number, accounts) in (0..).zip(all.chunks(500)) {
        run(
            &mut g1,
            MoveCommand::OrderAccounts((1, AccountOrder { number, action: to(G2), accounts: accounts.to_vec() })),
        );
        let mut moving = MoveDriver::offered(ShardId::NONE, &g1, Default::default());
        run(&mut g2, MoveCommand::Expect(moving.offer));
        for is_frozen in [false, true] {
            if is_frozen {
                run(&mut g1, MoveCommand::Drain(moving.attempt(1)));
            }
            for piece in moving.pieces(&mut g1) {
                let refusal = progress(run(&mut g2, MoveCommand::Import(piece))).unwrap().refusal;
                if let Some(refusal) = refusal {
                    run(&mut g1, MoveCommand::Skip((moving.id, refusal)));
                }
            }
        }
        run(&mut g1, MoveCommand::Commit((moving.attempt(1), moving.summary.clone())));
        run(
            &mut g2,
            MoveCommand::End(MoveEnd {
                id: moving.id,
                committed: Some(Date(0).into()),
                generation: ShardGeneration(g1.generation(S0)),
            }),
        );
    }
    assert_eq!(moved_accounts::moved_into(&g2.ledger.shards, S1).unwrap().accounts.len(), MOVED_PER_SHARD_LIMIT);
    assert_eq!(g1.skipped(8), [(all[MOVED_PER_SHARD_LIMIT].account.0, AccountSkipReason::HostFull)]);
}

#[test]
fn a_full_target_refuses_accounts() {
    let (mut g1, mut g2) = pair();
    g2.lead_with(2, Capacity { accounts: 11, ..Capacity::default() });
    let moving = start(&[1, 2], S1, &mut g1, &mut g2);
    assert_eq!(progress(g2.step(MoveCommand::Expect(moving.offer))).map(|copy| copy.state), Some(CopyState::NoRoom));
}

#[test]
fn a_full_cluster_only_takes_orders_that_add_no_moved_accounts() {
    let mut map = genesis(G1, LedgerLimits::default()).map;
    map.moved_accounts[1].count = MOVED_PER_CLUSTER_LIMIT as u32;
    let order = |action, from, host| AccountOrder {
        number: 1,
        action,
        accounts: vec![AccountMove { account: AccountId(1), from, host }],
    };
    assert_eq!(
        [order(to(G2), S0, S1), order(to(G1), S1, S0), order(CANCEL, S0, S1)].map(|order| order.fits(&map)),
        [false, true, true]
    );
}
