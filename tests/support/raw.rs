//! Requests that only the Rust client can make: holds with ids, and lists of raw transfers.

use drachma_client::{
    AccountId, CaptureHold, GroupId, List, ListFilter, ListOf, ListPage, ListedRows, Operation, PlaceHold,
    PostedTransfer, ReleaseHold, Sides, Status, Transaction, Transfer, TransferId, UserName,
};
use drachma_protocol::model::LIST_LIMIT;

use super::{TIMEOUT, TestCluster};

/// Reserves the amount of a transfer, without a timeout.
pub(crate) fn hold(transfer: Transfer) -> Operation {
    Operation::Hold(PlaceHold { transfer, timeout: None })
}

/// Captures a part of a hold, or all of it.
pub(crate) fn capture(id: u128, held: Transfer, amount: Option<u128>) -> Operation {
    let Transfer { id: pending, debit, credit, .. } = held;
    Operation::Capture(Box::new(CaptureHold {
        id: TransferId(id),
        pending,
        debit,
        credit,
        amount,
        ..CaptureHold::default()
    }))
}

pub(crate) fn release(id: u128, held: Transfer) -> Operation {
    Operation::Release(ReleaseHold { id: TransferId(id), pending: held.id, debit: held.debit, credit: held.credit })
}

/// The transaction of one operation, under that operation's id.
pub(crate) fn single_transaction(operation: Operation) -> Transaction {
    Transaction::new(operation.own_id().expect("an id").id, Vec::new(), vec![operation])
}

impl TestCluster {
    /// Sends one operation under its own id.
    pub(crate) fn submit(&self, operation: Operation) -> Status {
        match operation {
            Operation::Transfer(transfer) => self.block_on(self.client.transfer(transfer, Some(TIMEOUT))).status,
            other => self.block_on(self.client.transact(&single_transaction(other), Some(TIMEOUT))).status,
        }
    }

    /// Submits an operation, and asserts that it commits.
    #[track_caller]
    pub(crate) fn must_commit(&self, operation: Operation) {
        assert_eq!(self.submit(operation), Status::Committed);
    }

    async fn pages_in(&self, group: GroupId, of: ListOf) -> Result<Vec<ListPage>, Status> {
        let mut pages = Vec::new();
        let mut from = None;
        loop {
            let list = List { of, newest: false, since: None, until: None, from, limit: LIST_LIMIT };
            let mut page = self.client.list(group, list, Some(TIMEOUT)).await?;
            from = page.next.take();
            pages.push(page);
            if from.is_none() {
                return Ok(pages);
            }
        }
    }

    pub(crate) fn pages_of(&self, of: ListOf) -> Vec<ListPage> {
        let group = self.client.group_of(of.account().expect("the list of an account")).expect("an owner");
        self.block_on(self.pages_in(group, of)).unwrap()
    }

    /// The posted transfers of an account, with their users.
    pub(crate) fn posted_at(&self, account: u128) -> Vec<(PostedTransfer, Option<UserName>)> {
        posted(self.pages_of(ListOf::Account(AccountId(account))))
    }

    /// The number of matching transfers in all groups, counted at their debit accounts.
    pub(crate) fn count_posted(&self, filter: ListFilter) -> usize {
        let walk = || async {
            let mut pages = Vec::new();
            for group in self.groups() {
                pages.extend(self.pages_in(group, ListOf::Matching(filter)).await?);
            }
            Ok::<_, Status>(pages)
        };
        let pages = self.block_on(self.client.between_moves(Some(TIMEOUT), walk)).unwrap().unwrap();
        posted(pages).iter().filter(|(row, _)| row.sides != Sides::Credit).count()
    }
}

/// Selects the transfers with this code.
pub(crate) fn with_code(code: u16) -> ListFilter {
    ListFilter { code: Some(code), ..ListFilter::default() }
}

fn posted(pages: Vec<ListPage>) -> Vec<(PostedTransfer, Option<UserName>)> {
    let mut found = Vec::new();
    for ListPage { rows, by, .. } in pages {
        let ListedRows::Posted(rows) = rows else { panic!("{rows:?}") };
        found.extend(rows.into_iter().zip(by.into_iter().chain(std::iter::repeat(None))));
    }
    found
}
