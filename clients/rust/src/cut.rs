//! Reads at a cut through all groups: trial balances, and whether a period is complete.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::client::{Call, Response, Why};
use drachma_protocol::message::cut::{
    CompleteQuestion, CutAnswer, CutCall, CutQuestion, SumsQuestion, TrialBalance, cut_after,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::Nothing;
use tokio::time::Instant;

use crate::all_groups::learn_all;
use crate::backoff::Backoff;
use crate::batch::join_all;
use crate::moves::Miss;
use crate::request::{AttemptResult, RetryLoop};
use crate::route::Route;
use crate::{Client, Inner, Status, single};

impl Client {
    /// The posted debits and credits of a ledger's accounts, by code. All groups are read at one cut, which includes everything that
    /// was acknowledged before the call. So debits equal credits even while transfers and moves are in progress, and none of them
    /// waits. Each group scans all its accounts, so this takes longer than other reads. It needs a reader of the ledger.
    ///
    /// # Errors
    /// `Denied`; `Unavailable` or `Unknown` if a group does not respond in time, or keeps a transaction in doubt.
    pub async fn trial_balance(&self, ledger: u32, deadline: Option<Duration>) -> Result<TrialBalance, Status> {
        let (inner, until, mut backoff) = (&*self.inner, self.until(deadline), Backoff::of_moves());
        loop {
            match at_one_cut(inner, ledger, until).await {
                Ok(balance) => return Ok(balance),
                Err(Miss::Over(status)) => return Err(status),
                Err(Miss::Moved(_)) if until.is_some_and(|until| until <= Instant::now()) => {
                    return Err(Status::Unknown);
                }
                Err(Miss::Moved(_)) => {
                    single::pause(&mut backoff, until).await;
                    learn_all(inner, until).await?;
                }
            }
        }
    }

    /// Whether an account will never get another posting or hold that is dated before `until`: that date has passed in its group,
    /// and no earlier transaction is in doubt there. A statement that is read after a `true` is final.
    ///
    /// # Errors
    /// `Denied`; `Unavailable` or `Unknown` if the group does not respond in time.
    pub async fn is_complete(
        &self,
        account: AccountId,
        until: Date,
        deadline: Option<Duration>,
    ) -> Result<bool, Status> {
        let question = CutQuestion::Complete(CompleteQuestion { account, until });
        let call = |deadline, _| Call::Cut(CutCall { question: question.clone(), deadline });
        let accept = |response| if let Response::Cut(CutAnswer::Complete(it)) = response { Some(it) } else { None };
        // An id outside all ranges never gets a row.
        single::ask(&self.inner, account, self.until(deadline), call, accept).await.result.unwrap_or(Ok(true))
    }
}

/// One attempt, which fails if something moves between its two rounds.
async fn at_one_cut(inner: &Inner, ledger: u32, until: Option<Instant>) -> Result<TrialBalance, Miss> {
    let route = &inner.router.route([]);
    let groups: BTreeSet<GroupId> = route.shards().owners.iter().copied().collect();
    let now = |answer| if let CutAnswer::Now(it) = answer { Some(it) } else { None };
    let asked = groups.iter().map(|group| ask(inner, route, *group, CutQuestion::Now(Nothing {}), now, until));
    let nows = join_all(asked).await.into_iter().collect::<Result<Vec<_>, Miss>>()?;
    let cut = cut_after(nows.iter(), route.shards().owners.len()).ok_or(Miss::Moved(None))?;
    let sums = |answer| if let CutAnswer::Sums(it) = answer { Some(it) } else { None };
    let asked = groups.iter().zip(nows).map(|(group, now)| {
        ask(inner, route, *group, CutQuestion::Sums(SumsQuestion { ledger, cut, bookmark: now.bookmark }), sums, until)
    });
    let parts = join_all(asked).await.into_iter().collect::<Result<Vec<_>, Miss>>()?;
    Ok(TrialBalance::of_groups(cut, parts))
}

/// Asks a group until `accept` accepts an answer.
async fn ask<T>(
    inner: &Inner,
    route: &Route,
    group: GroupId,
    question: CutQuestion,
    accept: fn(CutAnswer) -> Option<T>,
    until: Option<Instant>,
) -> Result<T, Miss> {
    let call = |deadline| Call::Cut(CutCall { question: question.clone(), deadline });
    // A mark waits for the decisions of any other group.
    let needed = route.shards().owners.iter().copied().collect();
    let mut retries = RetryLoop::new(&inner.router, group, needed, until).routed_by(&route.routed);
    loop {
        match retries.answer(&call).await {
            AttemptResult::Answer(Response::Cut(answer)) => match accept(answer) {
                Some(found) => return Ok(found),
                None => single::wrong_answer(&mut retries, group),
            },
            AttemptResult::Answer(_) => single::wrong_answer(&mut retries, group),
            AttemptResult::Refused(Why::Moved) => return Err(Miss::Moved(None)),
            AttemptResult::Refused(Why::Malformed) => return Err(Status::Unknown.into()),
            AttemptResult::Refused(_) => retries.again(false),
            AttemptResult::Over => return Err(retries.status().into()),
        }
    }
}
