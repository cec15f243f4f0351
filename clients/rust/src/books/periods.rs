//! Closes accounting periods, and drives the state machines of `drachma_payments` that read them.

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use drachma_payments::{ClosingRequester, PeriodAnswer, PeriodMachine, PeriodQuestion, check_closing_date};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{ClosingRequest, Operation, PeriodFence, Permission, Reply, UserName};

use super::{
    Books, CallDeadline, Code, CreateOutcome, Date, DateBasis, Error, GroupBy, Ledger, LedgerRef, Report, ReportRequest,
};
use crate::backoff::Backoff;
use crate::{Status, new_id, report, single};

impl Books {
    /// Closes a defined ledger's periods before a date, for good, and keeps its chart and totals. Transfers with an
    /// earlier effective date are then rejected with `period_closed`, and reports and statements by effective dates can
    /// be complete. Needs the permission `books`, every group, and the time of a few [reports](Books::report). No
    /// payment waits for it.
    ///
    /// Once the cluster has accepted the closing, it finishes it even if this call ends. Repeating it is harmless.
    ///
    /// # Errors
    /// [`Code::Invalid`] for a date in the future;
    /// [`Code::AlreadyClosed`] for a date before the last closing.
    pub async fn close_period(
        &self,
        ledger: &LedgerRef,
        before: Date,
        deadline: Option<Duration>,
    ) -> Result<CreateOutcome<Date>, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?.number;
        let by = self.bookkeeper(ledger, until).await?;
        let requester = ClosingRequester::new(PeriodFence { ledger, before }, by, report::today(), new_id());
        Ok(CreateOutcome { value: before, is_new: self.drive(requester, until).await? })
    }

    /// Checks a closing without making it. Returns the figures that it would make final, and their request: those since
    /// the last closing, by the ledger's chart or else by code.
    ///
    /// # Errors
    /// As [`Books::close_period`] and [`Books::report`].
    pub async fn preview_closing(
        &self,
        ledger: &LedgerRef,
        before: Date,
        deadline: Option<Duration>,
    ) -> Result<(ReportRequest, Report), Error> {
        let until = self.until(deadline);
        self.bookkeeper(self.resolve(ledger, until).await?.number, until).await?;
        let unfinished = self.closing_before(ledger, until.left()).await?;
        let since = self.closed_before(ledger, until.left()).await?.max(unfinished);
        check_closing_date(before, since.unwrap_or_default(), report::today())?;
        let by = if self.chart(ledger, until.left()).await?.is_some() { GroupBy::Chart } else { GroupBy::Code };
        let request =
            ReportRequest { since, until: Some(before), dates: DateBasis::Effective, ..ReportRequest::new(by) };
        let report = self.report(ledger, &request, until.left()).await?;
        Ok((request, report))
    }

    /// This client's user, who must be allowed to close the ledger's periods.
    async fn bookkeeper(&self, ledger: u32, until: CallDeadline) -> Result<Option<UserName>, Error> {
        let grant = self.client.grant(until.left().unwrap_or_default()).await.map_err(|_| Status::Unavailable)?;
        if !grant.has_in_ledger(Permission::Books, ledger) {
            return Err(Error::refused(Code::Denied, "the user lacks the permission `books` in this ledger"));
        }
        Ok(grant.user().cloned())
    }

    /// The date of the ledger's closing that the cluster has accepted and not finished yet, if there is one.
    ///
    /// # Errors
    /// As [`Books::ledger`].
    pub async fn closing_before(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Option<Date>, Error> {
        let until = self.until(deadline);
        let key = ClosingRequest::key(self.resolve(ledger, until).await?.number);
        let replies = self.client.query(&[Operation::Get(key.clone())], until.left()).await?;
        let [Reply::Value(entry)] = &replies[..] else { return Err(Status::Unknown.into()) };
        let request = entry.as_ref().and_then(|entry| ClosingRequest::from_entry(&key, &entry.value));
        Ok(request.map(|request| request.fence.before))
    }

    /// The date before which a ledger's periods are closed, if any are.
    ///
    /// # Errors
    /// As [`Books::ledger`].
    pub async fn closed_before(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Option<Date>, Error> {
        let until = self.until(deadline);
        self.closing_of(&self.resolve(ledger, until).await?, until.left()).await
    }

    pub(super) async fn closing_of(&self, ledger: &Ledger, deadline: Option<Duration>) -> Result<Option<Date>, Error> {
        if ledger.name.is_none() {
            return Ok(None);
        }
        let definition = self.client.read_account(AccountId::of_ledger(ledger.number), deadline).await.account?;
        Ok(definition.map(|account| account.controls.closed_before).filter(|date| *date > Date(0)))
    }

    /// Runs a machine until it has its result.
    pub(super) async fn drive<M: PeriodMachine>(
        &self,
        mut machine: M,
        until: CallDeadline,
    ) -> Result<M::Output, Error> {
        let mut backoff = Backoff::for_moves();
        let mut step = machine.begin();
        loop {
            let question = match step {
                Continue(question) => question,
                Break(result) => return result,
            };
            let answer = Box::pin(self.answer_for_period(question, &mut backoff, until)).await?;
            step = machine.on_answer(answer);
        }
    }

    async fn answer_for_period(
        &self,
        question: PeriodQuestion,
        backoff: &mut Backoff,
        until: CallDeadline,
    ) -> Result<PeriodAnswer, Error> {
        let client = &self.client;
        Ok(match question {
            PeriodQuestion::Account(id) => PeriodAnswer::Account(client.read_account(id, until.left()).await.account?),
            PeriodQuestion::Keys(keys) => {
                let reads: Vec<_> = keys.into_iter().map(Operation::Get).collect();
                let replies = client.query(&reads, until.left()).await?;
                let value = |reply| match reply {
                    Reply::Value(entry) => Ok(entry.map(|entry| entry.value)),
                    _ => Err(Status::Unknown),
                };
                PeriodAnswer::Keys(replies.into_iter().map(value).collect::<Result<_, _>>()?)
            }
            PeriodQuestion::Pause if until.has_passed() => return Err(Status::Unknown.into()),
            PeriodQuestion::Pause => {
                single::pause(backoff, until.0).await;
                PeriodAnswer::Paused
            }
            PeriodQuestion::Scan(scan) => PeriodAnswer::Scanned(self.scan_rows(scan, until.left()).await?),
            PeriodQuestion::Sums(request) => PeriodAnswer::Sums(client.report(&request, until.left()).await?),
            PeriodQuestion::Transact(transaction) => {
                PeriodAnswer::Transacted(client.transact(&transaction, until.left()).await.status)
            }
        })
    }
}
