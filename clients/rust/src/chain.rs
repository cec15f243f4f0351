//! Batches with chains: transfers and two-phase transfers, some of which are linked.
//!
//! Consecutive members with the flag `linked`, and the first one without it, form a chain, which takes effect as a
//! whole or not at all. A chain is sent as one transaction, whatever groups it involves. Members outside chains are
//! sent separately, plain transfers together as a batch.

use drachma_protocol::model::{OPERATIONS_LIMIT, Operation, Outcome, Reason, Transaction, Transfer};
use tokio::time::Instant;

use crate::batch::join_all;
use crate::conflict::first_with_outcome;
use crate::{Answer, Client, Status};

/// Maximum number of chains, and of single operations other than plain transfers, in progress at a time.
const MAX_CONCURRENT_CHAINS: usize = 512;

/// One member of a batch.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Linked {
    /// A transfer, a hold, or the capture or release of a hold, with its own id.
    pub operation: Operation,
    /// Whether it takes effect only together with the next member.
    pub linked: bool,
}

/// The chains of a batch, as index ranges. The last one may be open.
fn chains(batch: &[Linked]) -> Vec<std::ops::Range<usize>> {
    let mut chains = Vec::new();
    let mut start = 0;
    for (index, member) in batch.iter().enumerate() {
        if !member.linked || index + 1 == batch.len() {
            chains.push(start..index + 1);
            start = index + 1;
        }
    }
    chains
}

/// The member to which a chain's rejection is attributed; the others get `LinkedEventFailed`. It is the member that is
/// invalid by itself, otherwise the last one.
fn culprit(members: &[Linked], reason: Reason) -> usize {
    let is_culprit = |member: &Linked| match (&member.operation, reason) {
        (Operation::Transfer(transfer), Reason::ZeroAmount) => transfer.amount == 0,
        (Operation::Hold(hold), Reason::ZeroAmount) => hold.transfer.amount == 0,
        (Operation::Capture(capture), Reason::ZeroAmount) => capture.amount == Some(0),
        (Operation::Transfer(transfer), Reason::SameAccount) => transfer.debit == transfer.credit,
        (Operation::Hold(hold), Reason::SameAccount) => hold.transfer.debit == hold.transfer.credit,
        (
            Operation::Capture(_) | Operation::Release(_),
            Reason::PendingNotFound
            | Reason::PendingAlreadyPosted
            | Reason::PendingAlreadyVoided
            | Reason::PendingExpired
            | Reason::PendingDifferentAccounts
            | Reason::ExceedsPendingAmount,
        ) => true,
        _ => false,
    };
    members.iter().position(is_culprit).unwrap_or(members.len() - 1)
}

/// The answer for each member, given the result of the whole chain.
fn member_answers(members: &[Linked], answer: Answer) -> Vec<Answer> {
    let culprit = match answer.status {
        Status::Rejected(reason) => culprit(members, reason),
        Status::IdConflict(_) => members.len() - 1,
        _ => return vec![answer; members.len()],
    };
    blame_member(culprit, members.len(), answer)
}

/// Gives the status to one member, and `LinkedEventFailed` to all others.
fn blame_member(culprit: usize, members: usize, answer: Answer) -> Vec<Answer> {
    let failed = Status::Rejected(Reason::LinkedEventFailed);
    let status = |index| if index == culprit { answer.status } else { failed };
    (0..members).map(|index| Answer { status: status(index), ..answer }).collect()
}

/// The reason why a chain is invalid in any state, if it is.
fn refusal(members: &[Linked], transaction: &Transaction) -> Option<Reason> {
    let is_open = members.last().is_some_and(|last| last.linked);
    let fits = (1..=OPERATIONS_LIMIT).contains(&members.len());
    if is_open {
        Some(Reason::LinkedEventChainOpen)
    } else if !fits {
        Some(Reason::TooLarge)
    } else {
        // Missing or duplicate ids.
        transaction.validation_error().map(|_| Reason::IdConflict)
    }
}

/// Executes a whole batch. Returns one answer for each member, in order.
pub(crate) async fn execute_linked(client: &Client, batch: &[Linked], deadline: Option<Instant>) -> Vec<Answer> {
    let unknown = Answer { status: Status::Unknown, replayed: false, attempts: 0 };
    let mut answers = vec![unknown; batch.len()];
    let mut plain: Vec<(usize, Transfer)> = Vec::new();
    let mut others: Vec<(std::ops::Range<usize>, Transaction)> = Vec::new();
    for chain in chains(batch) {
        let members = &batch[chain.clone()];
        if let [Linked { operation: Operation::Transfer(transfer), linked: false }] = members {
            plain.push((chain.start, *transfer));
            continue;
        }
        let operations = members.iter().map(|member| member.operation.clone()).collect();
        let transaction = Transaction::of_chain(operations);
        match refusal(members, &transaction) {
            Some(Reason::LinkedEventChainOpen) => {
                let status = Status::Rejected(Reason::LinkedEventChainOpen);
                for index in chain {
                    answers[index] = Answer { status, ..unknown };
                }
            }
            Some(reason) => {
                let status = Status::from(Outcome::Rejected(reason));
                for (index, answer) in chain.zip(member_answers(members, Answer { status, ..unknown })) {
                    answers[index] = answer;
                }
            }
            None => others.push((chain, transaction)),
        }
    }

    // Send the plain transfers and the chains concurrently.
    let transfers: Vec<Transfer> = plain.iter().map(|(_, transfer)| *transfer).collect();
    let chained = async {
        let mut done = Vec::with_capacity(others.len());
        for chunk in others.chunks(MAX_CONCURRENT_CHAINS) {
            let calls = chunk.iter().map(|(_, transaction)| client.execute_transaction(transaction, deadline));
            done.extend(join_all(calls).await);
        }
        done
    };
    let (single, chained) = tokio::join!(client.execute_transfers(&transfers, deadline), chained);

    for ((index, _), answer) in plain.iter().zip(single) {
        answers[*index] = answer;
    }
    for ((chain, _), done) in others.into_iter().zip(chained) {
        let answer = Answer { status: done.status, replayed: done.replayed, attempts: done.attempts };
        let members = &batch[chain.clone()];
        let mut per_member = member_answers(members, answer);
        if matches!(answer.status, Status::IdConflict(_)) && members.len() > 1 {
            // The conflict belongs to the member whose id has an outcome.
            let ids = members.iter().filter_map(|member| member.operation.own_id()).collect();
            if let Some((index, outcome)) = first_with_outcome(&client.inner, ids, deadline).await {
                per_member =
                    blame_member(index, members.len(), Answer { status: Status::IdConflict(Some(outcome)), ..answer });
            }
        }
        for (index, answer) in chain.zip(per_member) {
            answers[index] = answer;
        }
    }
    answers
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId};

    use super::*;

    fn member(id: u128, amount: u128, linked: bool) -> Linked {
        let debit = AccountId(1);
        let credit = AccountId(2);
        let transfer =
            Transfer { id: TransferId(id), debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() };
        Linked { operation: Operation::Transfer(transfer), linked }
    }

    fn transaction(members: &[Linked]) -> Transaction {
        Transaction::of_chain(members.iter().map(|member| member.operation.clone()).collect())
    }

    #[test]
    fn a_chain_ends_with_the_first_member_that_is_not_linked() {
        let batch: Vec<Linked> = [false, true, true, false, false, true].map(|linked| member(1, 1, linked)).into();
        assert_eq!(chains(&batch), [0..1, 1..4, 4..5, 5..6]);
        assert_eq!(chains(&batch[..5]), [0..1, 1..4, 4..5]);
        assert!(chains(&[]).is_empty());
    }

    #[test]
    fn an_open_or_oversized_chain_or_one_with_duplicate_ids_is_refused() {
        let open = [member(1, 1, true), member(2, 1, true)];
        assert_eq!(refusal(&open, &transaction(&open)), Some(Reason::LinkedEventChainOpen));
        let whole = [member(1, 1, true), member(2, 1, false)];
        assert_eq!(refusal(&whole, &transaction(&whole)), None);
        let twice = [member(1, 1, true), member(1, 1, false)];
        assert_eq!(refusal(&twice, &transaction(&twice)), Some(Reason::IdConflict));
        let most: Vec<Linked> =
            (1..=OPERATIONS_LIMIT as u128).map(|id| member(id, 1, id < OPERATIONS_LIMIT as u128)).collect();
        assert_eq!(refusal(&most, &transaction(&most)), None);
        let more = [vec![member(9999, 1, true)], most].concat();
        assert_eq!(refusal(&more, &transaction(&more)), Some(Reason::TooLarge));
    }

    #[test]
    fn one_member_gets_the_reason_and_the_others_linked_event_failed() {
        let chain = [member(1, 1, true), member(2, 0, true), member(3, 1, false)];
        let reasons = |reason| {
            let answer = Answer { status: Status::Rejected(reason), replayed: false, attempts: 1 };
            member_answers(&chain, answer).into_iter().map(|answer| answer.status).collect::<Vec<_>>()
        };
        let failed = Status::Rejected(Reason::LinkedEventFailed);
        assert_eq!(reasons(Reason::ZeroAmount), [failed, Status::Rejected(Reason::ZeroAmount), failed]);
        assert_eq!(reasons(Reason::ExceedsCredits), [failed, failed, Status::Rejected(Reason::ExceedsCredits)]);
    }

    #[test]
    fn the_same_chain_is_the_same_transaction_and_another_one_is_not() {
        let chain = [member(1, 1, true), member(2, 1, false)];
        assert_eq!(transaction(&chain), transaction(&chain));
        // Fixed, because clients in other languages derive the same id.
        assert_eq!(transaction(&chain).id, TransferId(46361719837499378709282246372646211039));
        assert_ne!(transaction(&chain).id, transaction(&[member(1, 2, true), member(2, 1, false)]).id);
    }
}
