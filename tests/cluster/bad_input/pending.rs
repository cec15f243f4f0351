//! Invalid pending transfers and chains, and transfers on closed accounts: each with its typed response.

use std::time::{Duration, Instant};

use drachma_client::{Linked, Status};
use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::model::{
    CaptureHold, List, ListOf, ListedRows, OPERATIONS_LIMIT, Operation, Outcome, PendingState, PlaceHold, Reason,
    ReleaseHold, Transaction,
};
use drachma_protocol::time::Span;

use crate::support::{TIMEOUT, TestCluster, transfer};

/// `timeout` is in milliseconds; 0 means that the hold never expires.
fn hold(id: u128, debit: u128, credit: u128, amount: u128, timeout: u64) -> Operation {
    Operation::Hold(PlaceHold {
        transfer: transfer(id, debit, credit, amount),
        timeout: (timeout > 0).then(|| Span::from_millis(timeout)),
    })
}

fn capture(id: u128, (pending, debit, credit): (u128, u128, u128), amount: Option<u128>) -> Operation {
    let pending = TransferId(pending);
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    Operation::Capture(Box::new(CaptureHold {
        id: TransferId(id),
        pending,
        debit,
        credit,
        amount,
        ..CaptureHold::default()
    }))
}

fn release(id: u128, (pending, debit, credit): (u128, u128, u128)) -> Operation {
    let pending = TransferId(pending);
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    Operation::Release(ReleaseHold { id: TransferId(id), pending, debit, credit })
}

impl TestCluster {
    fn submit_linked(&self, batch: Vec<(Operation, bool)>) -> Vec<Status> {
        let batch: Vec<Linked> = batch.into_iter().map(|(operation, linked)| Linked { operation, linked }).collect();
        let answers = self.block_on(self.client.linked(&batch, Some(TIMEOUT)));
        answers.into_iter().map(|answer| answer.status).collect()
    }

    /// Submits one operation, and checks that a retry gets the same response.
    fn one(&self, operation: Operation) -> Status {
        let first = self.submit_linked(vec![(operation.clone(), false)])[0];
        assert_eq!(self.submit_linked(vec![(operation, false)])[0], first);
        first
    }

    fn state_of(&self, account: u128, id: u128) -> Option<PendingState> {
        let group = self.client.map().map.owner_of(AccountId(account)).expect("an account of a group");
        self.pending(group, account).into_iter().find(|(found, _)| *found == id).map(|(_, state)| state)
    }

    fn pending(&self, group: GroupId, account: u128) -> Vec<(u128, PendingState)> {
        let of = ListOf::Pending(AccountId(account));
        let list = List { of, newest: true, since: None, until: None, from: None, limit: 1000 };
        let listed = self.block_on(self.client.list(group, list, Some(TIMEOUT))).unwrap();
        let ListedRows::Pending(rows) = listed.rows else { panic!("{listed:?}") };
        rows.into_iter().map(|row| (row.transfer.id.0, row.state)).collect()
    }
}

const fn rejected(reason: Reason) -> Status {
    Status::Rejected(reason)
}

#[test]
fn a_pending_transfer_ends_once_within_what_was_reserved_and_its_time() {
    let cluster = TestCluster::small("pending");
    let map = cluster.client.map().map;
    let other = (2..=2000).find(|id| map.owner_of(AccountId(*id)) != map.owner_of(AccountId(1))).unwrap_or(2);
    for (base, credit) in [(100, 2), (200, other)] {
        let named = |id| (base + id, 1, credit);
        for id in 1..=3 {
            assert_eq!(cluster.one(hold(base + id, 1, credit, 2, 0)), Status::Committed);
        }
        assert_eq!(cluster.one(capture(base + 11, named(1), Some(3))), rejected(Reason::ExceedsPendingAmount));
        assert_eq!(cluster.one(capture(base + 12, named(1), Some(0))), rejected(Reason::ZeroAmount));
        assert_eq!(cluster.one(capture(base + 13, named(1), Some(2))), Status::Committed, "at the limit");
        assert_eq!(cluster.one(capture(base + 14, named(1), None)), rejected(Reason::PendingAlreadyPosted));
        assert_eq!(cluster.one(release(base + 15, named(2))), Status::Committed);
        assert_eq!(cluster.one(release(base + 16, named(2))), rejected(Reason::PendingAlreadyVoided));
        assert_eq!(cluster.one(release(base + 17, named(9))), rejected(Reason::PendingNotFound));
        assert_eq!(cluster.one(release(base + 18, (base + 3, 1, 3))), rejected(Reason::PendingDifferentAccounts));
        assert_eq!(cluster.one(release(base + 19, named(3))), Status::Committed);
        assert_eq!(cluster.one(hold(base + 4, 1, credit, 2, 50)), Status::Committed);
        let until = Instant::now() + TIMEOUT;
        while cluster.state_of(1, base + 4) != Some(PendingState::Expired) {
            assert!(Instant::now() < until, "it expires by itself");
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(cluster.state_of(credit, base + 4), Some(PendingState::Expired), "on both sides");
        assert_eq!(cluster.one(capture(base + 20, named(4), None)), rejected(Reason::PendingExpired));
    }
}

#[test]
fn unterminated_oversized_or_failing_chains_take_no_effect() {
    let cluster = TestCluster::small("chains");
    let pay = |id, amount| Operation::Transfer(transfer(id, 1, 2, amount));
    let open = rejected(Reason::LinkedEventChainOpen);
    assert_eq!(
        cluster.submit_linked(vec![(pay(1, 1), false), (pay(2, 1), true), (pay(3, 1), true)]),
        [Status::Committed, open, open]
    );
    let failed = rejected(Reason::LinkedEventFailed);
    assert_eq!(
        cluster.submit_linked(vec![(pay(4, 1), true), (pay(5, 0), true), (pay(6, 1), false)]),
        [failed, rejected(Reason::ZeroAmount), failed]
    );
    let chain = vec![(pay(7, 1), true), (hold(8, 1, 2, 1, 0), true), (pay(9, 1), false)];
    assert_eq!(cluster.submit_linked(chain.clone()), [Status::Committed; 3]);
    assert_eq!(cluster.submit_linked(chain), [Status::Committed; 3], "the same chain is executed once");
    let taken = Status::IdConflict(Some(Outcome::Committed));
    assert_eq!(cluster.submit_linked(vec![(pay(10, 1), true), (pay(7, 1), false)]), [failed, taken]);
    let long = |count: u128| (1..=count).map(|n| (pay(1000 + n, 1), n < count)).collect::<Vec<_>>();
    let more = cluster.submit_linked(long(OPERATIONS_LIMIT as u128 + 1));
    assert_eq!(more.last(), Some(&rejected(Reason::TooLarge)));
}

#[test]
fn a_closed_account_accepts_only_releases() {
    let cluster = TestCluster::small("closed");
    assert_eq!(cluster.one(hold(1, 1, 2, 2, 0)), Status::Committed);
    let switch = |id, operation| {
        let transaction = Transaction::new(TransferId(id), vec![], vec![operation]);
        cluster.block_on(cluster.client.transact(&transaction, Some(TIMEOUT))).status
    };
    assert_eq!(switch(50, Operation::Close(AccountId(2))), Status::Committed);
    let closed = rejected(Reason::Closed);
    assert_eq!(cluster.one(hold(2, 1, 2, 1, 0)), closed);
    assert_eq!(cluster.one(Operation::Transfer(transfer(3, 2, 1, 1))), closed);
    assert_eq!(cluster.one(capture(4, (1, 1, 2), None)), closed);
    assert_eq!(cluster.one(release(5, (1, 1, 2))), Status::Committed);
    assert_eq!(switch(51, Operation::Open(AccountId(2))), Status::Committed);
    assert_eq!(switch(52, Operation::Open(AccountId(1 << 100))), rejected(Reason::NoSuchAccount));
    assert_eq!(cluster.one(Operation::Transfer(transfer(6, 1, 2, 1))), Status::Committed);
}
