//! Moves of accounts out of g1.

use drachma_protocol::ids::AccountId;
use drachma_protocol::message::moves::{AccountMove, AccountOrder, AccountSkipReason};
use drachma_protocol::message::operator::AccountMoveStatus;
use drachma_protocol::placement::event::AccountsGoal;

use super::*;

fn account(id: u128) -> Goal {
    let accounts = vec![AccountMove { account: AccountId(id), from: ShardId(0), host: ShardId(1) }];
    Goal::Accounts(AccountsGoal { from: G1, to: G2, accounts })
}

impl PlacerFixture {
    pub(super) fn account_order(&mut self, AccountOrder { number, action, .. }: AccountOrder) -> OrderResult {
        let new = AccountOrderStatus {
            target: G2,
            phase: MovePhase::Copying,
            cancelled: None,
            accounts: 1,
            skipped: Vec::new(),
        };
        let order = self.accounts.entry(number).or_insert(new);
        if matches!(order.phase, MovePhase::Copying | MovePhase::Paused) {
            (order.phase, order.cancelled) = match action {
                MoveAction::Start(_) => (MovePhase::Copying, None),
                MoveAction::Pause(_) => (MovePhase::Paused, None),
                MoveAction::Cancel(_) => (MovePhase::Cancelled, Some(CancelReason::Ordered)),
            };
        }
        OrderResult::Accepted
    }

    pub(super) fn account_moves(&self) -> Vec<AccountMoveStatus> {
        let open =
            self.accounts.iter().filter(|(_, state)| matches!(state.phase, MovePhase::Copying | MovePhase::Paused));
        let status = |(order, state): (&u64, &AccountOrderStatus)| {
            let progress = MoveStatus { phase: state.phase, ..copying(ShardId::NONE, ShardGeneration(0), G2) };
            AccountMoveStatus { order: *order, accounts: state.accounts, progress }
        };
        open.map(status).collect()
    }

    fn account_phases(&self) -> Vec<MovePhase> {
        self.accounts.values().map(|state| state.phase).collect()
    }
}

#[test]
fn a_move_of_accounts_is_ordered_once_and_follows_its_event() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Reshard, vec![account(1), account(2)]);
    fixture.fail_over();
    fixture.order(CatalogOrder::Pause(1));
    assert_eq!(fixture.account_phases(), [MovePhase::Paused; 2]);
    // Submitting the same goals again resumes the paused event.
    fixture.submit(ClusterEventKind::Reshard, vec![account(1), account(2)]);
    assert_eq!(fixture.account_phases(), [MovePhase::Copying; 2]);
    fixture.accounts.first_entry().unwrap().get_mut().phase = MovePhase::Done;
    fixture.order(CatalogOrder::Cancel(1));
    assert_eq!(fixture.account_phases(), [MovePhase::Done, MovePhase::Cancelled]);
    assert_eq!((fixture.event(1).0, fixture.catalog.event(1).unwrap().done()), (EventState::Cancelled, 1));
}

#[test]
fn a_reshard_names_the_accounts_that_stay_and_moves_the_others() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Reshard, (0..=MOVES_LIMIT as u128).map(account).collect());
    fixture.accounts.first_entry().unwrap().get_mut().skipped.push((AccountId(7), AccountSkipReason::Missing));
    for _ in 0..2 {
        for order_status in fixture.accounts.values_mut() {
            order_status.phase = MovePhase::Done;
        }
        fixture.run(1_000);
    }
    let (state, detail) = fixture.event(1);
    assert!(state == EventState::Failed && detail.contains("stay in g1: 7 (it does not exist)"), "{state}: {detail}");
    assert_eq!(fixture.catalog.event(1).unwrap().done(), MOVES_LIMIT);
}
