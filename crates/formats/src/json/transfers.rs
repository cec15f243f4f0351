//! Posted and pending transfers, as lists show them.

use drachma_types::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_types::model::{self, PendingState, Posted, Sides, Transfer, UserName};
use drachma_types::time::Date;

use super::row::row;
use super::{Optional, Wide};

row! {
    /// The fields that every list of transfers has.
    Payment {
        /// The transfer's id.
        id: TransferId,
        /// The debited account.
        debit: AccountId,
        /// The credited account.
        credit: AccountId,
        /// The amount in the ledger's smallest unit.
        amount: u128,
    }
}

impl From<&Transfer> for Payment {
    fn from(&Transfer { id, debit, credit, amount, .. }: &Transfer) -> Payment {
        Payment { id, debit, credit, amount }
    }
}

row! {
    /// The user's own data in an account or transfer; 0 means none.
    UserData {
        /// 128 bits, such as an order number.
        user_data_128: u128,
        /// 64 bits.
        user_data_64: Wide,
        /// 32 bits.
        user_data_32: u32,
    }
}

impl UserData {
    pub(super) fn new(user_data_128: u128, user_data_64: u64, user_data_32: u32) -> UserData {
        UserData { user_data_128, user_data_64: Wide(user_data_64), user_data_32 }
    }
}

row! {
    /// A posted transfer: `transfer list`.
    PostedTransfer {
        /// The group that listed it.
        group: GroupId,
        /// Its id, accounts and amount.
        payment: Payment,
        /// The ledger (currency) of both accounts.
        ledger: u32,
        /// The user's transfer type.
        code: u16,
        /// The user's own data.
        user_data: UserData,
        /// When it was posted.
        posted_at: Date,
        /// The transaction that contained it.
        transaction: Option<TransferId>,
        /// The user who sent it, in a cluster with TLS.
        by: Option<UserName>,
        /// Its effective date, if it has one.
        effective_at: Optional<Date>,
    }
}

impl PostedTransfer {
    /// The row for a transfer in a group's list.
    pub fn new(group: GroupId, row: &Posted, by: Option<UserName>) -> PostedTransfer {
        let transfer = &row.transfer;
        PostedTransfer {
            group,
            payment: transfer.into(),
            ledger: transfer.ledger,
            code: transfer.code,
            user_data: UserData::new(transfer.user_data_128, transfer.user_data_64, transfer.user_data_32),
            posted_at: row.posted_at,
            transaction: row.transaction.map(|txn| txn.id),
            by,
            effective_at: Optional((transfer.effective_at != Date(0)).then_some(transfer.effective_at)),
        }
    }
}

row! {
    /// A pending transfer, ended or not: `transfer list --pending`.
    PendingTransfer {
        /// Its id, accounts and reserved amount.
        payment: Payment,
        /// The user's transfer type.
        code: u16,
        /// When the amount was reserved.
        made_at: Date,
        /// Its timeout in microseconds.
        timeout_us: Option<u64>,
        /// Whether it is open, or how it ended.
        state: PendingState,
        /// When it ended.
        ended_at: Option<Date>,
        /// The part of the amount that was posted.
        posted: u128,
        /// The user who sent it, in a cluster with TLS.
        by: Option<UserName>,
    }
}

impl PendingTransfer {
    /// The row for a pending transfer in an account's list.
    pub fn new(row: &model::PendingTransfer, by: Option<UserName>) -> PendingTransfer {
        let model::PendingTransfer { ref transfer, made_at, timeout, state, ended_at, posted, .. } = *row;
        let (payment, code, timeout_us) = (transfer.into(), transfer.code, timeout.map(|timeout| timeout.0));
        PendingTransfer { payment, code, made_at, timeout_us, state, ended_at, posted, by }
    }
}

row! {
    /// A pending transfer that has not ended: `pending`.
    OpenTransfer {
        /// Its id, accounts and reserved amount.
        payment: Payment,
        /// The ledger (currency) of both accounts.
        ledger: u32,
        /// The user's transfer type.
        code: u16,
        /// When the amount was reserved.
        made_at: Date,
        /// When it will be released.
        expires_at: Option<Date>,
    }
}

impl From<&model::PendingTransfer> for OpenTransfer {
    fn from(row: &model::PendingTransfer) -> OpenTransfer {
        let model::PendingTransfer { ref transfer, made_at, expires_at, .. } = *row;
        OpenTransfer { payment: transfer.into(), ledger: transfer.ledger, code: transfer.code, made_at, expires_at }
    }
}

row! {
    /// A transfer that one replica has applied: `committed`.
    AppliedTransfer {
        /// The replica's node.
        node: NodeId,
        /// The replica's group.
        group: GroupId,
        /// Its id, accounts and amount.
        payment: Payment,
        /// Which accounts the group has: `debit`, `credit` or `both`.
        sides: &'static str,
        /// When it was posted.
        posted_at: Date,
        /// The user who sent it, in a cluster with TLS.
        by: Option<UserName>,
    }
}

impl AppliedTransfer {
    /// The row for a transfer in a replica's history.
    pub fn new(node: NodeId, group: GroupId, row: &Posted, by: Option<UserName>) -> AppliedTransfer {
        let sides = match row.sides {
            Sides::Debit => "debit",
            Sides::Credit => "credit",
            Sides::Both => "both",
        };
        AppliedTransfer { node, group, payment: (&row.transfer).into(), sides, posted_at: row.posted_at, by }
    }
}
