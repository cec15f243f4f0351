//! The first version of the protocol: its nodes lack some calls, and its clients fail on a reason that they do not know.

use super::changes::ChangesCall;
use super::client::{Call, Found, QueryDone, Response, TransactionDone};
use super::level::{ReplicaReadDone, WriteDone, WriteResult};
use super::operator::OperatorAnswer;
use crate::format::FIRST;
use crate::model::{Listed, ListedRows, Outcome, RecordReply, Reply, TransferResult};
use crate::wire::frame;

impl Call {
    /// The first version of the protocol in which a replica answers it.
    pub fn since(&self) -> u8 {
        match self {
            Call::Changes(ChangesCall::Records(_)) | Call::Report(_) => frame::SECOND,
            _ => frame::FIRST,
        }
    }
}

impl Response {
    /// The same response with [`Other`](crate::model::Reason::Other) for each later reason; `None` for the kinds without reasons.
    /// The change stream is left as it is: a reader stops at a group of a later level.
    pub(super) fn with_first_reasons(&self) -> Option<Response> {
        if matches!(self, Response::Changes(_) | Response::Report(_)) {
            return None;
        }
        let mut response = self.clone();
        match &mut response {
            Response::Transfers(done) | Response::Written(WriteDone { result: WriteResult::Transfers(done), .. }) => {
                done.items.iter_mut().for_each(|item| result(&mut item.result));
            }
            Response::Transaction(done)
            | Response::Written(WriteDone { result: WriteResult::Transaction(done), .. }) => transaction(done),
            Response::Transactions(done) => done.items.iter_mut().for_each(|item| transaction(&mut item.done)),
            Response::Late(item) => transaction(&mut item.done),
            Response::Outcome(done) => done.outcome.iter_mut().for_each(outcome),
            Response::Queried(QueryDone { found, .. }) | Response::ReplicaRead(ReplicaReadDone { found, .. }) => {
                found.iter_mut().flatten().for_each(|Found { reply: it, .. }| reply(it));
            }
            Response::Operator(OperatorAnswer::Outcomes(page)) => page.outcomes.iter_mut().flatten().for_each(outcome),
            _ => return None,
        }
        Some(response)
    }
}

fn outcome(outcome: &mut Outcome) {
    if let Outcome::Rejected(reason) = outcome {
        *reason = reason.at(FIRST);
    }
}

fn result(result: &mut TransferResult) {
    if let TransferResult::Done(it) = result {
        outcome(it);
    }
}

fn transaction(done: &mut TransactionDone) {
    result(&mut done.result);
    done.decision.iter_mut().for_each(|decision| outcome(&mut decision.outcome));
    done.replies.iter_mut().flatten().for_each(reply);
}

fn reply(reply: &mut Reply) {
    match reply {
        Reply::Record(RecordReply::Found(record, _)) => outcome(&mut record.decision.outcome),
        Reply::Recorded(Some(recorded)) => outcome(&mut recorded.outcome),
        Reply::Listed(Listed { rows: ListedRows::Recorded(rows), .. }) => {
            rows.iter_mut().for_each(|recorded| outcome(&mut recorded.outcome));
        }
        _ => {}
    }
}
