//! Malformed and misrouted requests are refused and change nothing, and valid requests are not refused as malformed.

use drachma_protocol::ids::TxnId;
use drachma_protocol::message::client::Response;
use drachma_protocol::model::{CreateResult, NewAccount, Outcome, Reason, Transfer, TransferResult};

use super::{Checker, FinalState, Verdict};
use crate::history::InvalidRequestRecord;

/// Checks the responses to invalid requests.
pub struct Refusals;

impl Checker for Refusals {
    fn name(&self) -> &'static str {
        "refusals"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        if let Some(mismatch) = end.history.mismatched_responses.first() {
            return Err(mismatch.clone());
        }
        for bad in &end.history.invalid_requests {
            if let Some((at, wrong)) = bad.answers.iter().find(|(_, response)| !is_refusal(bad, response)) {
                return Err(format!("at {at} this was answered {wrong:?}: {bad:?}"));
            }
            check_not_executed(end, &bad.transfers, &bad.accounts)?;
        }
        Ok(())
    }
}

fn is_refusal(bad: &InvalidRequestRecord, response: &Response) -> bool {
    match response {
        Response::Refused(_) => true,
        Response::Transfers(done) => {
            done.items.len() == bad.transfers.len()
                && done.items.iter().all(|item| {
                    matches!(item.result, TransferResult::Moved | TransferResult::Unknown | TransferResult::Denied)
                })
        }
        // Different content under an id may also be rejected as a conflict, or because the id was cancelled.
        Response::Transaction(done) => !matches!(done.result, TransferResult::Done(outcome)
            if !matches!(outcome, Outcome::Rejected(Reason::IdConflict | Reason::Cancelled))),
        Response::Created(done) => {
            done.results.iter().all(|result| matches!(result, CreateResult::Moved | CreateResult::Denied))
        }
        _ => false,
    }
}

/// Checks that no group has executed any of these.
fn check_not_executed(end: &FinalState<'_>, transfers: &[Transfer], accounts: &[NewAccount]) -> Verdict {
    for (group, replicas) in end.groups {
        let Some(replica) = replicas.first() else { continue };
        for transfer in transfers {
            if end.posted().get(group).is_some_and(|rows| rows.contains_key(&TxnId::from(transfer))) {
                return Err(format!("{group} posted {transfer:?}, which was never to be carried out"));
            }
        }
        for new in accounts {
            if replica.accounts.iter().any(|account| account.id == new.id) {
                return Err(format!("{group} created {new:?}, which was never to be carried out"));
            }
        }
    }
    Ok(())
}
