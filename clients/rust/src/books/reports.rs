//! Charts of accounts, and reports.

use std::time::Duration;

use drachma_payments::{ReportMachine, stored_chart, stored_closing};
use drachma_protocol::model::{Key, Operation, Reason, Reply, Scan, Value};
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::time::Date;

use super::{Books, Chart, Code, Error, LedgerRef, Report, ReportRequest};
use crate::{ReportError, ReportFailure, Status, new_id};

impl From<ReportFailure> for Error {
    fn from(failure: ReportFailure) -> Error {
        let code = match failure {
            ReportFailure::Status(status) => return status.into(),
            ReportFailure::Report(ReportError::TooManyLines) => Code::TooManyLines,
            ReportFailure::Report(_) => Code::ReportFailed,
        };
        Error::refused(code, failure.to_string())
    }
}

impl Books {
    /// The sums of a ledger's accounts in a period, at one cut through all groups, which includes everything that was
    /// acknowledged before the call. It reads all accounts and the postings since the period's start, so a large ledger
    /// needs a long deadline. No payment waits for it, and dropping the call ends the work. A closed period uses the chart
    /// of its [closing](Books::kept_closing). By chart or by code, the totals of closings replace their postings.
    ///
    /// # Errors
    /// [`Code::NoSuchChart`], [`Code::TooManyLines`], [`Code::ReportFailed`]; [`Code::Invalid`] for a request that
    /// makes no sense.
    pub async fn report(
        &self,
        ledger: &LedgerRef,
        request: &ReportRequest,
        deadline: Option<Duration>,
    ) -> Result<Report, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        self.drive(ReportMachine::new(ledger, request.clone()), until).await
    }

    /// Replaces the chart of accounts of a defined ledger. Needs a manager of the ledger. It regroups the reports of
    /// open periods, and changes no account.
    ///
    /// # Errors
    /// [`Code::Invalid`] if the group has no space for more keys.
    pub async fn set_chart(&self, ledger: &LedgerRef, chart: &Chart, deadline: Option<Duration>) -> Result<(), Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        if ledger.name.is_none() {
            return Err(Error::refused(Code::NoSuchLedger, format!("ledger {ledger} is not defined; define it first")));
        }
        let status = self.transact(&chart.put(new_id(), ledger.number), until).await?;
        let invalid = |detail: &str| Err(Error::refused(Code::Invalid, detail));
        match status {
            Status::Committed => Ok(()),
            Status::Rejected(Reason::KeyBytesLimit) => {
                invalid("the group or your share is full: raise [limits] key_bytes")
            }
            status => Err(status.into()),
        }
    }

    /// The chart and totals of a ledger's first closing with this date or a later one.
    ///
    /// # Errors
    /// [`Code::ReportFailed`] if it is unreadable.
    pub async fn kept_closing(
        &self,
        ledger: u32,
        since: Date,
        deadline: Option<Duration>,
    ) -> Result<Option<KeptClosing>, Error> {
        stored_closing(&self.scan_rows(KeptClosing::first_since(ledger, since), deadline).await?)
    }

    pub(super) async fn scan_rows(&self, scan: Scan, deadline: Option<Duration>) -> Result<Vec<(Key, Value)>, Error> {
        match self.client.query(&[Operation::Scan(scan)], deadline).await?.pop() {
            Some(Reply::Rows(found)) => Ok(found.rows.into_iter().map(|(key, entry)| (key, entry.value)).collect()),
            _ => Err(Status::Unknown.into()),
        }
    }

    /// A ledger's chart of accounts, if it has one.
    ///
    /// # Errors
    /// [`Code::NoSuchChart`] if this version cannot read it.
    pub async fn chart(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Option<Chart>, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let replies = self.client.query(&[Operation::Get(Chart::key(ledger.number))], until.left()).await?;
        let [Reply::Value(entry)] = &replies[..] else { return Err(Status::Unknown.into()) };
        stored_chart(entry.as_ref().map(|entry| &entry.value))
    }
}
