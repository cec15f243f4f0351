//! Reads at a *cut*, which is one timestamp for all groups: trial balances, state digests, and whether a period is
//! complete.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::cut::{
    CheckRequest, CompletenessRequest, CutAnswer, CutCall, CutRequest, StateCheck, TrialBalance, TrialBalanceRequest,
    cut_after,
};
use drachma_protocol::model::ListCursor;
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::Nothing;
use tokio::time::Instant;

use crate::all_groups::refresh_from_all_leaders;
use crate::backoff::Backoff;
use crate::batch::join_all;
use crate::moves::GroupError;
use crate::request::{AttemptResult, RetryLoop};
use crate::route::Route;
use crate::{Client, Inner, Status, single};

impl Client {
    /// The posted debits and credits of a ledger's accounts, by code. All groups are read at one cut, which includes
    /// everything that was acknowledged before the call. So debits equal credits even while transfers and moves are in
    /// progress, and none of them waits. Each group scans all its accounts, so this takes longer than other reads. It
    /// needs a reader of the ledger.
    ///
    /// # Errors
    /// `Denied`; `Unavailable` or `Unknown` if a group does not respond in time, or keeps a transaction in doubt.
    pub async fn trial_balance(&self, ledger: u32, deadline: Option<Duration>) -> Result<TrialBalance, Status> {
        let question = |cut, bookmark| CutRequest::Sums(TrialBalanceRequest { ledger, cut, bookmark });
        let accept = |answer| if let CutAnswer::Sums(sums) = answer { Some(sums) } else { None };
        let inner = &*self.inner;
        let until = self.until(deadline);
        let (cut, parts) = between_moves(inner, until, || at_one_cut(inner, &question, accept, until)).await?;
        Ok(TrialBalance::of_groups(cut, parts))
    }

    /// The digests of the whole state at one cut, which includes everything that was acknowledged before the call. A
    /// replay of the change stream must lead to them. It needs a reader of everything.
    ///
    /// # Errors
    /// As [`Client::trial_balance`].
    pub async fn check(&self, deadline: Option<Duration>) -> Result<StateCheck, Status> {
        let question = |cut, bookmark| CutRequest::Check(CheckRequest { cut, bookmark });
        let accept = |answer| if let CutAnswer::Check(digests) = answer { Some(digests) } else { None };
        let inner = &*self.inner;
        let until = self.until(deadline);
        let (cut, parts) = between_moves(inner, until, || at_one_cut(inner, &question, accept, until)).await?;
        Ok(StateCheck::of_groups(cut, parts))
    }

    /// A timestamp above every change that was acknowledged before the call, and above every change that is dated
    /// before `date`. It waits until that date has passed in all groups.
    ///
    /// # Errors
    /// As [`Client::trial_balance`].
    pub async fn cut(&self, date: Option<Date>, deadline: Option<Duration>) -> Result<Timestamp, Status> {
        let question = CutRequest::Reach(Moment { date: date.unwrap_or_default(), ..Moment::default() });
        let inner = &*self.inner;
        let until = self.until(deadline);
        between_moves(inner, until, || async {
            Ok(choose_cut(inner, &inner.router.route([]), &question, until).await?.0)
        })
        .await
    }

    /// A [cut](Client::cut) that every group has passed, so that a later read has all changes below it. A list of keys
    /// that begins after this call, and the change stream from this cut on, together miss no change.
    ///
    /// # Errors
    /// As [`Client::trial_balance`].
    pub async fn passed_cut(&self, deadline: Option<Duration>) -> Result<Timestamp, Status> {
        let question = |timestamp, _| CutRequest::Reach(Moment { timestamp, ..Moment::default() });
        let accept = |answer| matches!(answer, CutAnswer::Now(_)).then_some(());
        let inner = &*self.inner;
        let until = self.until(deadline);
        Ok(between_moves(inner, until, || at_one_cut(inner, &question, accept, until)).await?.0)
    }

    /// Whether an account will never get another posting or hold that is dated before `until`: that date has passed in
    /// its group, and no earlier transaction is in doubt there. A statement that is read after a `true` is final.
    ///
    /// # Errors
    /// `Denied`; `Unavailable` or `Unknown` if the group does not respond in time.
    pub async fn is_complete(
        &self,
        account: AccountId,
        until: Date,
        deadline: Option<Duration>,
    ) -> Result<bool, Status> {
        let question = CutRequest::Complete(CompletenessRequest { account, until });
        let call = |deadline, _| Call::Cut(CutCall { question: question.clone(), deadline });
        let accept =
            |response| if let Response::Cut(CutAnswer::Complete(complete)) = response { Some(complete) } else { None };
        // An id outside all ranges never gets a row.
        single::ask(&self.inner, account, self.until(deadline), call, accept).await.result.unwrap_or(Ok(true))
    }
}

/// Repeats an attempt until nothing moves during it.
async fn between_moves<T, F: Future<Output = Result<T, GroupError>>>(
    inner: &Inner,
    until: Option<Instant>,
    attempt: impl Fn() -> F,
) -> Result<T, Status> {
    let mut backoff = Backoff::for_moves();
    loop {
        match attempt().await {
            Ok(found) => return Ok(found),
            Err(GroupError::Failed(status)) => return Err(status),
            Err(GroupError::Moved(_)) if until.is_some_and(|until| until <= Instant::now()) => {
                return Err(Status::Unknown);
            }
            Err(GroupError::Moved(_)) => {
                single::pause(&mut backoff, until).await;
                refresh_from_all_leaders(inner, until).await?;
            }
        }
    }
}

/// The first round of a read: returns a cut, and each group's *bookmark*, a position in its history that the second
/// round passes back.
async fn choose_cut(
    inner: &Inner,
    route: &Route,
    question: &CutRequest,
    until: Option<Instant>,
) -> Result<(Timestamp, Vec<(GroupId, ListCursor)>), GroupError> {
    let groups: BTreeSet<GroupId> = route.shards().owners.iter().copied().collect();
    let now = |answer| if let CutAnswer::Now(position) = answer { Some(position) } else { None };
    let requests = groups.iter().map(|group| ask(inner, route, *group, question.clone(), now, until));
    let positions = join_all(requests).await.into_iter().collect::<Result<Vec<_>, GroupError>>()?;
    let cut = cut_after(positions.iter(), route.shards().owners.len()).ok_or(GroupError::Moved(None))?;
    Ok((cut, groups.into_iter().zip(positions.into_iter().map(|now| now.bookmark)).collect()))
}

/// Chooses a cut in a first round, and reads all groups at that cut in a second. Fails if something moves in between.
async fn at_one_cut<T>(
    inner: &Inner,
    question: &impl Fn(Timestamp, ListCursor) -> CutRequest,
    accept: fn(CutAnswer) -> Option<T>,
    until: Option<Instant>,
) -> Result<(Timestamp, Vec<T>), GroupError> {
    let route = &inner.router.route([]);
    let (cut, bookmarks) = choose_cut(inner, route, &CutRequest::Now(Nothing {}), until).await?;
    let requests =
        bookmarks.into_iter().map(|(group, bookmark)| ask(inner, route, group, question(cut, bookmark), accept, until));
    Ok((cut, join_all(requests).await.into_iter().collect::<Result<_, GroupError>>()?))
}

/// Asks a group until `accept` accepts an answer.
pub(crate) async fn ask<T>(
    inner: &Inner,
    route: &Route,
    group: GroupId,
    question: CutRequest,
    accept: fn(CutAnswer) -> Option<T>,
    until: Option<Instant>,
) -> Result<T, GroupError> {
    let call = |deadline| Call::Cut(CutCall { question: question.clone(), deadline });
    // A group's watermark may wait for the commit decisions of any other group.
    let needed = route.shards().owners.iter().copied().collect();
    let mut retries = RetryLoop::new(&inner.router, group, needed, until).routed_by(&route.routed);
    loop {
        match retries.next_response(&call).await {
            AttemptResult::Answer(Response::Cut(answer)) => match accept(answer) {
                Some(found) => return Ok(found),
                None => single::on_unexpected_response(&mut retries, group),
            },
            AttemptResult::Answer(_) => single::on_unexpected_response(&mut retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => return Err(GroupError::Moved(None)),
            AttemptResult::Refused(RefusalReason::Malformed) => return Err(Status::Unknown.into()),
            AttemptResult::Refused(_) => retries.retry(),
            AttemptResult::GaveUp => return Err(retries.status().into()),
        }
    }
}
