//! What a [`Payer`](crate::Payer) or a [`Lookup`](crate::Lookup) asks its driver, and the driver's answers.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{
    Account, Decision, IdRecord, PendingTransfer, RecordReply, Status, Transaction, TxnName,
};

use crate::error::{Code, Error};
use crate::request::LedgerRef;
use crate::stored::VerifiedRecord;
use crate::view::{Ledger, Title};

/// The title of each transaction that has a visible record.
pub type Titles = BTreeMap<TxnId, Title>;

/// What the driver does next. It routes and retries until it has the [`DriverResponse`], or until its deadline.
///
/// Every read must be linearizable, unless the payer [accepts a local one](crate::Payer::accepts_local_read). The reads
/// of a list need not be a snapshot, and a list may be empty.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum DriverRequest<'a> {
    /// Look up a ledger. A definition never changes, so the driver may cache it.
    Ledger(LedgerRef),
    /// Look up the time zones of these ledgers. The driver may cache a zone, but not that a ledger has none yet.
    TimeZones(&'a [Ledger]),
    /// Read the record of a name.
    Record(&'a TxnName),
    /// Read the record of the payment's own name, which may belong to a far larger transaction. The payer keeps that
    /// record until it ends or pauses, so a driver of many payments limits how many do this at once.
    ExistingRecord(&'a TxnName),
    /// Read accounts.
    Accounts(Vec<AccountId>),
    /// Read the outcomes of ids.
    Outcomes(Vec<TxnId>),
    /// Read pending transfers.
    Holds(Vec<TxnId>),
    /// Read the [`title`](crate::title) of each of these transactions that has one.
    Titles(Vec<TxnId>),
    /// Send a transaction. Report a denial as `Unknown` if an earlier copy went unanswered: it may commit. A driver
    /// that cannot get it into the log may answer with the record of its name, if that exists.
    Transact(&'a Transaction),
    /// Back off, because another transaction has won a race.
    Pause,
}

/// The answer to a [`DriverRequest`]. A list has one item for each that was asked for, in order.
#[derive(Clone, Debug)]
pub enum DriverResponse {
    Ledger(Ledger),
    TimeZones(Vec<String>),
    /// The record, for [`DriverRequest::Record`] and [`DriverRequest::ExistingRecord`].
    Record(RecordReply),
    /// The accounts that exist.
    Accounts(Vec<Option<Account>>),
    /// The outcomes of the ids that have one.
    Outcomes(Vec<Option<IdRecord>>),
    /// The pending transfers that exist.
    Holds(Vec<Option<PendingTransfer>>),
    Titles(Titles),
    /// The result of the transaction.
    Transacted {
        status: Status,
        /// Whether it had its outcome before the copy that was answered.
        replayed: bool,
        /// The decision, if it has an outcome.
        decision: Option<Decision>,
    },
    /// The pause is over. The driver supplies a random number, so that no other client can predict the next ids of a
    /// hold.
    Paused(u32),
}

/// The result after an answer that does not fit its question. It claims nothing about the payment.
pub(crate) const UNKNOWN: Error = Error::Unknown(Status::Unknown);

/// The record of a name that must have one.
pub(crate) fn required_record(name: &TxnName, reply: RecordReply) -> Result<Box<VerifiedRecord>, Error> {
    let RecordReply::Found(record, _) = reply else {
        let detail = format!("{name} has no record that this user may see; it may still arrive");
        return Err(Error::refused(Code::NoSuchTransaction, detail));
    };
    Ok(Box::new(VerifiedRecord::from(*record)))
}
