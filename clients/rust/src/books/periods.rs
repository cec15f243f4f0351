//! Closes accounting periods, and drives the state machines of `drachma_payments` that read them.

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use drachma_payments::{PeriodAnswer, PeriodCloser, PeriodMachine, PeriodQuestion, TotalsWriter};
use drachma_types::ids::AccountId;
use drachma_types::model::{Operation, Reply};

use super::{Books, CallDeadline, Code, CreateOutcome, Date, Error, Ledger, LedgerRef};
use crate::all_groups::refresh_from_all_leaders;
use crate::backoff::Backoff;
use crate::{Status, cut, new_id, report, single};

/// Names the missing role in a denial, which a group does not do.
fn needs_manager(error: Error) -> Error {
    match error.code() {
        Some(Code::Denied) => Error::refused(Code::Denied, "the user needs the role manager in this ledger"),
        _ => error,
    }
}

impl Books {
    /// Closes a defined ledger's periods before a date, for good. Transfers with an earlier effective date are then
    /// rejected with `period_closed`, and reports and statements by effective dates can be complete. Needs a manager of
    /// the ledger, and every group. No payment waits for it. Call [`Books::keep_totals`] afterwards, to make reports of
    /// the period fast.
    ///
    /// Repeating it is harmless. After [`Error::Unknown`], do repeat it: some groups may reject such transfers already.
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
        let ledger = self.resolve(ledger, until).await?;
        let shards = self.client.inner.router.map().0.map.owners.len();
        let closer = PeriodCloser::new(shards, ledger.number, before, report::today(), new_id());
        let is_new = self.drive(closer, until).await.map_err(needs_manager)?;
        Ok(CreateOutcome { value: before, is_new })
    }

    /// Computes the totals of the ledger's chart at its last closing, and stores them. A report by chart and effective
    /// dates between two such closings then reads two keys. Returns false if the ledger has no chart or no closing.
    /// Needs a manager of the ledger, and as much time as a [report](Books::report). Repeat it after a change of what
    /// the chart's lines select.
    ///
    /// # Errors
    /// As [`Books::report`].
    pub async fn keep_totals(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<bool, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        self.drive(TotalsWriter::new(ledger.number, new_id()), until).await.map_err(needs_manager)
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
                let value = |reply| if let Reply::Value(value) = reply { Ok(value) } else { Err(Status::Unknown) };
                PeriodAnswer::Keys(replies.into_iter().map(value).collect::<Result<_, _>>()?)
            }
            PeriodQuestion::Leaders(question) => {
                PeriodAnswer::Leaders(cut::ask_all_leaders(&client.inner, &question, until.0).await?)
            }
            PeriodQuestion::Remap if until.has_passed() => return Err(Status::Unknown.into()),
            PeriodQuestion::Remap => {
                single::pause(backoff, until.0).await;
                refresh_from_all_leaders(&client.inner, until.0).await?;
                PeriodAnswer::Remapped
            }
            PeriodQuestion::Sums(request) => PeriodAnswer::Sums(client.report(&request, until.left()).await?),
            PeriodQuestion::Transact(transaction) => {
                PeriodAnswer::Transacted(client.transact(&transaction, until.left()).await.status)
            }
        })
    }
}
