//! Tests the fences of closed periods: at each place that admits a posting, in snapshots, and in moves.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::bundle::BundleRefusal;
use drachma_protocol::message::moves::{CopyState, MoveCommand};
use drachma_protocol::model::{CaptureHold, LEDGERS_LIMIT, Operation, PeriodFence, PlaceHold};

use super::bundles::{bundle, end, id, is_ended, refusals};
use super::keys::transaction_of;
use super::moving::{MoveDriver, move_shard, reloaded};
use super::phases::{capture_hold, release_hold};
use super::*;

const OCTOBER: PeriodFence = PeriodFence { ledger: 1, before: Date(50) };
const CLOSED: TransferResult = rejected(Reason::PeriodClosed);

/// A group whose date has passed the fence.
fn november(group: GroupId) -> LedgerFixture {
    let mut fixture = LedgerFixture::new(group);
    fixture.time = 100;
    fixture.run([]);
    fixture
}

/// A transfer on the last day before the fence.
fn late_booking(id: u128, debit: u128, credit: u128, amount: u128) -> Transfer {
    Transfer { effective_at: Date(49), ..move_money(id, debit, credit, amount) }
}

impl LedgerFixture {
    /// Sets a fence, which the closing of that period needs.
    pub(super) fn fence(&mut self, fence: PeriodFence) {
        self.run_one(Command::Fence(fence));
        assert!(self.ledger.timeline().is_fenced(fence));
    }
}

#[test]
fn a_fence_rejects_only_earlier_effective_dates_of_its_ledger_also_after_a_snapshot() {
    let mut fixture = november(G1);
    fixture.fence(PeriodFence { ledger: 2, before: Date(90) });
    assert_eq!(fixture.transfer(late_booking(1, 1, 2, 1)), Some(COMMITTED));
    fixture.fence(OCTOBER);
    fixture.ledger = reloaded(&mut fixture);
    let first_day = Transfer { effective_at: OCTOBER.before, ..move_money(3, 1, 2, 1) };
    let results =
        [late_booking(2, 1, 2, 1), first_day, move_money(4, 1, 2, 1)].map(|transfer| fixture.transfer(transfer));
    assert_eq!(results, [CLOSED, COMMITTED, COMMITTED].map(Some));
    assert_eq!(fixture.result(&transaction_of(5, &[Operation::Transfer(late_booking(0, 1, 2, 1))])), CLOSED);
}

#[test]
fn a_fence_only_rises_and_needs_its_date_but_is_never_refused_for_room() {
    let mut fixture = november(G1);
    fixture.run([50, 40, 101].map(|date| Command::Fence(PeriodFence { ledger: 1, before: Date(date) })));
    assert_eq!(fixture.ledger.timeline().fence(1), Date(50));

    let last = PeriodFence { ledger: LEDGERS_LIMIT as u32 + 1, ..OCTOBER };
    fixture.run((2..=last.ledger).map(|ledger| Command::Fence(PeriodFence { ledger, ..OCTOBER })).collect::<Vec<_>>());
    assert!(fixture.ledger.timeline().is_fenced(last));
    fixture.fence(PeriodFence { ledger: 1, before: Date(100) });

    let mut source = november(G2);
    source.fence(PeriodFence { ledger: last.ledger + 1, ..last });
    let mut moving = MoveDriver::start(ShardId(1), &mut source, &mut fixture);
    moving.freeze(&mut source, 1);
    assert_eq!(moving.round(&mut source, &mut fixture), CopyState::Complete);
}

#[test]
fn a_vote_from_before_the_fence_still_commits_and_holds_the_watermark_back_until_then() {
    let mut g2 = november(G2);
    let import = late_booking(1, 1, 11, 1);
    assert_eq!(g2.prepare(import, 1), [VoteKind::Yes]);
    g2.fence(OCTOBER);
    let cut = g2.ledger.timeline().last().next();
    assert!(g2.ledger.timeline().watermark().timestamp < cut);
    assert_eq!(g2.prepare(import, 1), [VoteKind::Yes], "a yes is never taken back");
    g2.resolve(import, 1, Verdict::Commit);
    assert_eq!((g2.balance(11), g2.ledger.timeline().watermark().timestamp >= cut), (11, true));
}

#[test]
fn a_shard_takes_the_fences_of_its_group_along() {
    let mut g1 = november(G1);
    let mut g2 = november(G2);
    g1.fence(OCTOBER);
    g2.fence(PeriodFence { ledger: 2, before: Date(70) });
    move_shard(ShardId(0), &mut g1, &mut g2);
    assert_eq!([1, 2].map(|ledger| g2.ledger.timeline().fence(ledger)), [Date(50), Date(70)]);
    assert_eq!(g2.transfer(late_booking(1, 1, 2, 1)), Some(CLOSED));
}

#[test]
fn a_group_does_not_confirm_a_fence_while_a_shard_may_leave_without_it() {
    let mut g1 = november(G1);
    let mut g2 = november(G2);
    let mut moving = MoveDriver::start(ShardId(0), &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    assert_eq!(moving.round(&mut g1, &mut g2), CopyState::Complete);
    g1.run_one(Command::Fence(OCTOBER));
    assert_eq!((g1.ledger.timeline().is_fenced(OCTOBER), g2.ledger.timeline().fence(1)), (false, Date(0)));

    let mut after_move = g1.clone();
    moving.commit(&mut after_move, 1).expect("the shard is frozen");
    let timeline = after_move.ledger.timeline();
    assert!(timeline.is_fenced(OCTOBER));
    assert!(
        timeline.now().shards.iter().all(|owned| owned.shard != ShardId(0)),
        "the answer does not cover that shard"
    );

    g1.step(MoveCommand::Reopen(moving.attempt(1)));
    assert!(g1.ledger.timeline().is_fenced(OCTOBER));
    moving.finish(&mut g1, &mut g2);
    assert_eq!(g2.ledger.timeline().fence(1), OCTOBER.before);
}

#[test]
fn a_retry_gets_its_stored_outcome() {
    let mut fixture = november(G1);
    let import = late_booking(1, 1, 2, 1);
    let transaction = transaction_of(2, &[Operation::Transfer(late_booking(0, 1, 2, 1))]);
    assert_eq!((fixture.transfer(import), fixture.result(&transaction)), (Some(COMMITTED), COMMITTED));
    fixture.fence(OCTOBER);
    assert_eq!((fixture.transfer(import), fixture.result(&transaction)), (Some(COMMITTED), COMMITTED));
    assert_eq!(fixture.balance(1), 8);
}

#[test]
fn waiting_operations_are_checked_against_a_new_fence() {
    let mut fixture = november(G1);
    let all = move_money(1, 1, 11, 10);
    assert_eq!(fixture.begin(all, 1), [VoteKind::Yes]);
    let transaction = transaction_of(3, &[Operation::Transfer(late_booking(0, 1, 2, 1))]);
    assert_eq!(fixture.transfer(late_booking(2, 1, 2, 1)), None);
    assert_eq!(fixture.transact(&transaction), None);
    assert_eq!(fixture.begin(late_booking(4, 1, 11, 1), 2), []);
    fixture.fence(OCTOBER);
    let outputs = fixture.decide(all, 1, Verdict::Abort);
    assert_eq!(votes(&outputs), [VoteKind::No(Reason::PeriodClosed.into())]);
    assert_eq!((fixture.transfer(late_booking(2, 1, 2, 1)), fixture.result(&transaction)), (Some(CLOSED), CLOSED));
    assert_eq!(fixture.balance(1), 10);
}

#[test]
fn votes_and_bundles_are_checked() {
    let mut g2 = november(G2);
    g2.fence(OCTOBER);
    assert_eq!(g2.prepare(late_booking(1, 1, 11, 1), 1), [VoteKind::No(Reason::PeriodClosed.into())]);
    let outputs = g2.run_one(bundle(id(1, 1), &[move_money(2, 1, 11, 1), late_booking(3, 1, 11, 1)]));
    assert_eq!(refusals(&outputs), Some(vec![(1, BundleRefusal::No(Reason::PeriodClosed.into()))]));
}

#[test]
fn a_bundle_ends_whatever_fence_has_come_since_its_vote() {
    let mut g2 = november(G2);
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 1), &[late_booking(3, 1, 11, 1)]))), Some(vec![]));
    g2.fence(OCTOBER);
    assert!(is_ended(&g2.run_one(end(id(1, 1), &[0]))));
    assert_eq!(g2.balance(11), 11);
}

#[test]
fn a_hold_does_not_hand_its_effective_date_to_a_posting_in_a_closed_period() {
    let mut fixture = november(G1);
    let hold =
        |id| transaction_of(id, &[Operation::Hold(PlaceHold { transfer: late_booking(id, 1, 2, 3), timeout: None })]);
    fixture.committed(&hold(1));
    fixture.fence(OCTOBER);
    let results =
        [hold(2), capture_hold(3, (1, 1, 2), None), release_hold(4, (1, 1, 2))].map(|request| fixture.result(&request));
    assert_eq!((results, fixture.totals_of(1)), ([CLOSED, CLOSED, COMMITTED], [0, 0, 0, 10]));
}

#[test]
fn the_effective_date_of_a_capture_replaces_that_of_its_hold() {
    for transfer in [move_money(1, 1, 2, 3), late_booking(1, 1, 2, 3)] {
        let mut fixture = november(G1);
        fixture.committed(&transaction_of(1, &[Operation::Hold(PlaceHold { transfer, timeout: None })]));
        fixture.fence(OCTOBER);
        let Transfer { id: pending, debit, credit, .. } = transfer;
        let mut capture = |id, effective_at| {
            let capture = CaptureHold { pending, debit, credit, effective_at, ..CaptureHold::default() };
            fixture.result(&transaction_of(id, &[Operation::Capture(capture.into())]))
        };
        assert_eq!(capture(2, Date(49)), CLOSED);
        assert_eq!(capture(3, Date(Date::LAST.0 + 1)), rejected(Reason::Overflow));
        assert_eq!(capture(4, OCTOBER.before), COMMITTED);
        assert_eq!(fixture.balance(1), 7);
    }
}
