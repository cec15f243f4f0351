//! Charts of accounts, and reports.

use std::time::Duration;

use drachma_payments::{ReportMachine, stored_chart};
use drachma_types::model::{Operation, Reason, Reply};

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
    /// needs a long deadline. No payment waits for it, and dropping the call ends the work. Between two closings it
    /// uses their [kept totals](Books::keep_totals).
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

    /// Replaces the chart of accounts of a defined ledger. Needs a manager of the ledger. It regroups all reports, also
    /// those of the past, and changes no account.
    ///
    /// # Errors
    /// [`Code::Invalid`] if the group has no space for more keys.
    pub async fn set_chart(&self, ledger: &LedgerRef, chart: &Chart, deadline: Option<Duration>) -> Result<(), Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        if ledger.name.is_none() {
            return Err(Error::refused(Code::NoSuchLedger, format!("ledger {ledger} is not defined; define it first")));
        }
        let answer = self.client.transact(&chart.put(new_id(), ledger.number), until.left()).await;
        let invalid = |detail: &str| Err(Error::refused(Code::Invalid, detail));
        match answer.status {
            Status::Committed => Ok(()),
            Status::Rejected(Reason::KeyBytesLimit) => {
                invalid("the group or your share is full: raise [limits] key_bytes")
            }
            status => Err(status.into()),
        }
    }

    /// A ledger's chart of accounts, if it has one.
    ///
    /// # Errors
    /// [`Code::NoSuchChart`] if a manager has written something else into its key.
    pub async fn chart(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Option<Chart>, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let replies = self.client.query(&[Operation::Get(Chart::key(ledger.number))], until.left()).await?;
        let [Reply::Value(value)] = &replies[..] else { return Err(Status::Unknown.into()) };
        stored_chart(value.as_ref())
    }
}
