//! Sends transactions that have an id instead of a name, and prints their outcomes.

use drachma_client::{Answer, Status, TransactionAnswer, WithLevel};
use drachma_formats::json::{self, Conflict, Optional};
use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{OPERATIONS_LIMIT, Outcome as Settled, Subject, Transaction};

use super::exit::{Exit, Failure, Outcome};
use super::level::RequestSender;
use super::verdict::{blame, exit, verdict};
use super::{Context, advice, output, text};

/// Reports the outcome, and how to get a final answer if it is unknown.
pub(crate) async fn report_transfer(
    context: &Context,
    requests: &RequestSender<'_>,
    txn: TxnId,
    done: &WithLevel<Answer>,
) -> Outcome {
    let TxnId { id, first } = txn;
    let exit = exit(done.answer.status);
    let blame = blame(context, txn, done.answer.status).await;
    output::print_outcome(
        context.format,
        [json::Outcome { blame, ..row(id, &done.answer, requests.level_met(done.level_met)) }],
    )?;
    explain_conflict(id, done.answer.status, "transfer", "payment");
    if exit == Exit::Unavailable {
        output::remark(advice::no_answer(None));
        output::remark("Outcome unknown. To get a final answer (cancels the transfer if it has not committed):");
        output::remark(format!("  drachma txn cancel --id {id} --account {first}"));
    }
    if exit == Exit::Done && done.answer.status == Status::Accepted {
        output::remark("Accepted, not final yet. To see the outcome:");
        output::remark(format!("  drachma txn show --id {id} --account {first}"));
    }
    // A denied request wrote nothing, so it cannot have missed its consistency level.
    Ok(requests.exit(exit, done.level_met || done.answer.status == Status::Denied))
}

pub(crate) fn row(id: TransferId, answer: &Answer, level_met: Optional<bool>) -> json::Outcome {
    let mut row = json::Outcome::new(id, verdict(answer.status), answer.replayed, answer.attempts);
    if let Status::IdConflict(other) = answer.status {
        let other = verdict(other.map_or(Status::Unknown, Status::from));
        row.conflict.0 = Some(Conflict { other_outcome: other.outcome, other_code: other.code });
    }
    json::Outcome { level_met, ..row }
}

/// Explains an id conflict on standard error, and what to do. `kind` names the request, and `purpose` what it is for.
fn explain_conflict(id: TransferId, status: Status, kind: &str, purpose: &str) {
    let Status::IdConflict(other) = status else { return };
    let other_outcome = match other {
        Some(Settled::Committed) => "it was committed".to_owned(),
        Some(Settled::Rejected(reason)) => format!("it was rejected: {reason}"),
        None => "its outcome is not known yet; `drachma txn show --id` shows it".to_owned(),
    };
    output::remark(format!("id {id} belongs to another {kind}; {other_outcome}. This one did not take effect."));
    output::remark(format!(
        "if it is a new {purpose}, give it a new id; if it is the same one, send it with the same content"
    ));
}

pub(crate) fn id_or_new(given: Option<TransferId>) -> TransferId {
    given.unwrap_or_else(drachma_client::new_id)
}

/// A problem of a transaction that can be found without the cluster.
pub(crate) fn validation_error(transaction: &Transaction) -> Option<String> {
    let count = transaction.conditions.len() + transaction.operations.len();
    if count > OPERATIONS_LIMIT {
        return Some(format!("{count} conditions and operations; a transaction can have at most {OPERATIONS_LIMIT}"));
    }
    transaction.validation_error().map(|fault| format!("expected {fault}"))
}

/// Runs a transaction created by a command; the error says what is wrong with it.
pub(crate) async fn execute(
    requests: &RequestSender<'_>,
    transaction: &Transaction,
) -> Result<WithLevel<TransactionAnswer>, Failure> {
    if let Some(fault) = validation_error(transaction) {
        return Err(Failure::usage(fault));
    }
    let done = requests.transact(transaction).await?;
    super::rights::explain(requests.context, done.answer.status, &transaction.operations).await;
    Ok(done)
}

/// The row for the outcome of a transaction.
pub(crate) async fn transaction_row(
    requests: &RequestSender<'_>,
    transaction: &Transaction,
    response: &WithLevel<TransactionAnswer>,
) -> json::Outcome {
    let context = requests.context;
    let TransactionAnswer { status, replayed, attempts, revision, .. } = response.answer;
    let row = row(transaction.id, &Answer { status, replayed, attempts }, requests.level_met(response.level_met));
    let blame = blame(context, transaction.txn(&context.client.map().map), status).await;
    json::Outcome { blame, revision: Optional(revision), ..row }
}

/// Prints the row of a transaction, and how to get a final answer if its outcome is unknown. Returns the exit status.
pub(crate) fn report_transaction(
    requests: &RequestSender<'_>,
    transaction: &Transaction,
    response: &WithLevel<TransactionAnswer>,
    row: json::Outcome,
) -> Result<Exit, Failure> {
    let context = requests.context;
    let done = &response.answer;
    let id = transaction.id;
    let exit = exit(done.status);
    output::print_outcome(context.format, [row])?;
    explain_conflict(id, done.status, "transaction", "write");
    if exit == Exit::Unavailable {
        let awaited = done.waited_for.and_then(|index| transaction.subjects().nth(index as usize));
        output::remark(advice::no_answer(awaited.map(|subject| subject.to_string()).as_deref()));
        if transaction.is_unrecorded {
            output::remark(
                "Outcome unknown. `drachma kv get` with `--output json` shows the key's value and revision. Repeating \
                 the command is safe, but its condition fails if this write has committed.",
            );
        } else {
            output::remark("Outcome unknown. To get a final answer (cancels the transaction if it has not committed):");
            output::remark(format!("  drachma txn cancel --id {id} {}", subject_option(context, transaction)));
        }
    }
    if exit == Exit::Done && done.status == Status::Accepted {
        output::remark("Accepted, not final yet. To see the outcome:");
        output::remark(format!("  drachma txn show --id {id} {}", subject_option(context, transaction)));
    }
    Ok(requests.exit(exit, response.level_met || response.answer.status == Status::Denied))
}

/// The account or key that the id of a transaction belongs to, as an option for `txn show` and `txn cancel`.
fn subject_option(context: &Context, transaction: &Transaction) -> String {
    let key = match transaction.subjects().next() {
        Some(Subject::Key(key)) => text::word(key.as_bytes()),
        _ => None,
    };
    match key {
        Some(key) => format!("--key={key}"),
        None => format!("--account {}", transaction.txn(&context.client.map().map).first),
    }
}

pub(crate) fn read_failure(status: Status) -> Failure {
    match status {
        Status::Rejected(reason) => Failure::failed(format!("rejected: {reason}")),
        Status::Denied => super::rights::denied("read these keys"),
        Status::Unavailable => Failure::unavailable(
            "unavailable: a group of these keys has no majority of running nodes; `drachma status` shows which",
        ),
        _ => Failure::unavailable("timed out reading the keys; a longer --timeout may help"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use drachma_protocol::model::Reason;

    #[test]
    fn every_outcome_has_its_exit_status() {
        let json_and_exit = |status| {
            let row = row(TransferId(255), &Answer { status, replayed: false, attempts: 2 }, Optional(None));
            (output::json(&row).unwrap(), exit(status).status())
        };
        let id = "\"id\":\"000000000000000000000000000000ff\"";
        assert_eq!(json_and_exit(Status::Committed), (format!("{{{id},\"outcome\":\"committed\",\"attempts\":2}}"), 0));
        let rejected = format!("{{{id},\"outcome\":\"rejected\",\"code\":\"exceeds_credits\",\"attempts\":2}}");
        assert_eq!(json_and_exit(Status::Rejected(Reason::ExceedsCredits)), (rejected, 1));
        assert_eq!(json_and_exit(Status::Accepted), (format!("{{{id},\"outcome\":\"accepted\",\"attempts\":2}}"), 0));
        let conflict = format!("{{{id},\"outcome\":\"id_conflict\",\"attempts\":2,\"other_outcome\":\"unknown\"}}");
        assert_eq!(json_and_exit(Status::IdConflict(None)), (conflict, 6));
        assert_eq!(json_and_exit(Status::Unavailable).1, 3);
        assert_eq!(json_and_exit(Status::Unknown).1, 3);
    }
}
