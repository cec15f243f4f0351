//! The first version of the protocol: its nodes lack some calls, and its clients fail on a tag or a field that they do not know.

use super::changes::ChangesCall;
use super::client::{Call, Found, QueryCall, QueryDone, Response, TransactionDone};
use super::level::{ReplicaReadCall, ReplicaReadDone, WriteDone, WriteResult};
use super::operator::OperatorAnswer;
use crate::format::FIRST;
use crate::model::{
    Account, Flags, List, ListOf, Listed, ListedRows, Operation, Outcome, RecordReply, Reply, Terms, TransferResult,
};
use crate::wire::frame;

impl Call {
    /// The first version of the protocol in which a replica answers it.
    pub fn since(&self) -> u8 {
        let is_new = |it: &Operation| matches!(it, Operation::List(List { of: ListOf::Updates(_), .. }));
        match self {
            Call::Query(QueryCall { operations, .. }) | Call::ReplicaRead(ReplicaReadCall { operations, .. })
                if operations.iter().any(is_new) =>
            {
                frame::SECOND
            }
            Call::Changes(ChangesCall::Records(_)) | Call::Report(_) => frame::SECOND,
            _ => frame::FIRST,
        }
    }
}

impl Response {
    /// The same response without later reasons, terms and updates; `None` for the kinds that have none of them.
    /// The change stream is left as it is: a reader stops at a group of a later level.
    pub(super) fn with_first_values(&self) -> Option<Response> {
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
            Response::Operator(OperatorAnswer::Accounts(page)) => page.accounts.iter_mut().for_each(account),
            Response::Read(done) => done.account.iter_mut().for_each(account),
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

/// An account with a limit has no rule that such a client knows (hazard R19).
fn account(account: &mut Account) {
    if account.terms.overdraft_limit > 0 {
        account.flags = account.flags.without(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
    }
    account.terms = Terms::default();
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
        Reply::Record(RecordReply::Found(record, _)) => {
            outcome(&mut record.decision.outcome);
            record.operations.retain(|(_, operation)| !matches!(operation, Operation::Update(_)));
        }
        Reply::Account(it) => account(it),
        Reply::Listed(Listed { rows: ListedRows::Accounts(rows), .. }) => {
            rows.iter_mut().for_each(|(it, _)| account(it))
        }
        Reply::Recorded(Some(recorded)) => outcome(&mut recorded.outcome),
        Reply::Listed(Listed { rows: ListedRows::Recorded(rows), .. }) => {
            rows.iter_mut().for_each(|recorded| outcome(&mut recorded.outcome));
        }
        _ => {}
    }
}
