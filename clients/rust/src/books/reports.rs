//! Charts of accounts, and reports.

use std::time::Duration;

use drachma_types::model::{Operation, Reason, Reply};

use super::{Books, Chart, Code, Error, Ledger, LedgerRef, Report, ReportRequest, Until};
use crate::{ReportError, ReportFailure, Status, SumsRequest, new_id};

impl From<ReportFailure> for Error {
    fn from(failure: ReportFailure) -> Error {
        let code = match failure {
            ReportFailure::Status(status) => return status.into(),
            ReportFailure::Report(ReportError::TooManyLines) => Code::TooManyLines,
            ReportFailure::Report(_) | ReportFailure::TooOld(_) => Code::ReportFailed,
        };
        Error::refused(code, failure.to_string())
    }
}

impl Books {
    /// The sums of a ledger's accounts in a period, at one cut through all groups, which includes everything that was acknowledged
    /// before the call. It reads all accounts and the postings since the period's start, so a large ledger needs a long deadline.
    /// No payment waits for it, and dropping the call ends the work.
    ///
    /// # Errors
    /// [`Code::NoSuchChart`], [`Code::TooManyLines`], [`Code::ReportFailed`]; [`Code::Invalid`] for a request that makes no sense.
    pub async fn report(
        &self,
        ledger: &LedgerRef,
        request: &ReportRequest,
        deadline: Option<Duration>,
    ) -> Result<Report, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let chart = if request.needs_chart() { self.chart_of(&ledger, until).await? } else { None };
        let sums = SumsRequest {
            ledger: ledger.number,
            grouping: request.grouping(chart.as_ref())?,
            since: request.since,
            until: request.until,
            dated: request.dates,
            balances: request.balances,
        };
        let summed = self.client.report(&sums, until.left()).await?;
        Ok(Report::of(ledger, request, chart.as_ref(), summed.lines, summed.is_complete))
    }

    /// Replaces the chart of accounts of a defined ledger. Needs a manager of the ledger. It regroups all reports, also those of the
    /// past, and changes no account.
    ///
    /// # Errors
    /// [`Code::Invalid`] until an upgrade from 0.2.0 is finished, or if the group has no room for keys.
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
            status if answer.is_too_early || status == Status::Rejected(Reason::Cancelled) => {
                invalid("charts need format level 2; an operator enables it with `drachma upgrade finish`")
            }
            Status::Rejected(Reason::KeyBytesLimit) => invalid("the group is full: raise [limits] key_bytes"),
            status => Err(status.into()),
        }
    }

    /// A ledger's chart of accounts, if it has one.
    ///
    /// # Errors
    /// [`Code::NoSuchChart`] if a manager has written something else into its key.
    pub async fn chart(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Option<Chart>, Error> {
        let until = self.until(deadline);
        self.chart_of(&self.resolve(ledger, until).await?, until).await
    }

    async fn chart_of(&self, ledger: &Ledger, until: Until) -> Result<Option<Chart>, Error> {
        let replies = self.client.query(&[Operation::Get(Chart::key(ledger.number))], until.left()).await?;
        let [Reply::Value(value)] = &replies[..] else { return Err(Status::Unknown.into()) };
        let unreadable =
            || Error::refused(Code::NoSuchChart, format!("the chart of {ledger} is unreadable; set it again"));
        value.as_ref().map(|value| Chart::from_value(value).ok_or_else(unreadable)).transpose()
    }
}
