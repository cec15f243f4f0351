//! Requests that only the Rust client can make: holds with ids, and lists of raw transfers.

use drachma_client::{
    AccountId, Filter, GroupId, List, ListOf, Listed, ListedRows, Operation, Pend, PostPending, Posted, Sides, Status,
    Transaction, Transfer, TransferId, UserName, VoidPending,
};
use drachma_protocol::model::LIST_LIMIT;

use super::{PATIENCE, Rig};

/// Reserves the amount of a transfer, without a timeout.
pub(crate) fn hold(transfer: Transfer) -> Operation {
    Operation::Pend(Pend { transfer, timeout: None })
}

/// Captures a part of a hold, or all of it.
pub(crate) fn capture(id: u128, held: Transfer, amount: Option<u128>) -> Operation {
    let Transfer { id: pending, debit, credit, .. } = held;
    Operation::Post(PostPending { id: TransferId(id), pending, debit, credit, amount, ..PostPending::default() })
}

pub(crate) fn release(id: u128, held: Transfer) -> Operation {
    Operation::Void(VoidPending { id: TransferId(id), pending: held.id, debit: held.debit, credit: held.credit })
}

/// The transaction of one operation, under that operation's id.
pub(crate) fn alone(operation: Operation) -> Transaction {
    Transaction::new(operation.named().expect("an id").id, Vec::new(), vec![operation])
}

impl Rig {
    /// Sends one operation under its own id.
    pub(crate) fn submit(&self, operation: Operation) -> Status {
        match operation {
            Operation::Transfer(transfer) => self.block_on(self.client.transfer(transfer, Some(PATIENCE))).status,
            other => self.block_on(self.client.transact(&alone(other), Some(PATIENCE))).status,
        }
    }

    /// Submits an operation, and asserts that it commits.
    #[track_caller]
    pub(crate) fn must_commit(&self, operation: Operation) {
        assert_eq!(self.submit(operation), Status::Committed);
    }

    async fn pages_in(&self, group: GroupId, of: ListOf) -> Result<Vec<Listed>, Status> {
        let mut pages = Vec::new();
        let mut from = None;
        loop {
            let list = List { of, newest: false, since: None, until: None, from, limit: LIST_LIMIT };
            let mut page = self.client.list(group, list, Some(PATIENCE)).await?;
            from = page.next.take();
            pages.push(page);
            if from.is_none() {
                return Ok(pages);
            }
        }
    }

    /// All pages of an account's list.
    pub(crate) fn pages_of(&self, of: ListOf) -> Vec<Listed> {
        let group = self.client.group_of(of.account().expect("the list of an account")).expect("an owner");
        self.block_on(self.pages_in(group, of)).unwrap()
    }

    /// The posted transfers of an account, with their users.
    pub(crate) fn posted_at(&self, account: u128) -> Vec<(Posted, Option<UserName>)> {
        posted(self.pages_of(ListOf::Account(AccountId(account))))
    }

    /// The number of matching transfers in all groups, counted at their debit accounts.
    pub(crate) fn count_posted(&self, filter: Filter) -> usize {
        let walk = || async {
            let mut pages = Vec::new();
            for group in self.groups() {
                pages.extend(self.pages_in(group, ListOf::Matching(filter)).await?);
            }
            Ok::<_, Status>(pages)
        };
        let pages = self.block_on(self.client.between_moves(Some(PATIENCE), walk)).unwrap().unwrap();
        posted(pages).iter().filter(|(row, _)| row.sides != Sides::Credit).count()
    }
}

/// Selects the transfers with this code.
pub(crate) fn with_code(code: u16) -> Filter {
    Filter { code: Some(code), ..Filter::default() }
}

fn posted(pages: Vec<Listed>) -> Vec<(Posted, Option<UserName>)> {
    let mut found = Vec::new();
    for Listed { rows, by, .. } in pages {
        let ListedRows::Posted(rows) = rows else { panic!("{rows:?}") };
        found.extend(rows.into_iter().zip(by.into_iter().chain(std::iter::repeat(None))));
    }
    found
}
