//! `drachma transfer`, `transfer post` and `transfer void`; `transfer list` is in `lists`.

use clap::{Args, Subcommand};
use drachma_client::{Answer, Status, WithLevel};
use drachma_formats::json::{self, Conflict, Optional, Verdict};
use drachma_formats::transaction::fields::{NEEDS_ID, NO_ID, PostFields, TransferFields, VoidFields};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Operation, Outcome as Settled, Transaction};

use super::level::{LevelArgs, Requests};
use super::lists::ListArgs;
use super::{Context, lists, rights, txn};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

/// `drachma transfer`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct TransferArgs {
    #[command(subcommand)]
    command: Option<TransferCommand>,
    #[command(flatten)]
    transfer: Option<TransferFields>,
    #[command(flatten)]
    at: LevelArgs,
}

/// Without one of these, `transfer` makes a transfer.
#[derive(Clone, Debug, Subcommand)]
enum TransferCommand {
    /// Post a pending transfer in full or in part; the rest is released
    Post {
        #[command(flatten)]
        post: PostFields,
        #[command(flatten)]
        at: LevelArgs,
    },
    /// Release a pending transfer
    Void {
        #[command(flatten)]
        void: VoidFields,
        #[command(flatten)]
        at: LevelArgs,
    },
    /// List posted transfers by account, code or user data, or an account's pending transfers
    List(ListArgs),
}

impl TransferArgs {
    /// The operation, under this id if no other one is given.
    ///
    /// # Errors
    /// If it is none, or a pending transfer would have id 0.
    pub(crate) fn operation(&self, id: TransferId) -> Result<Operation, String> {
        match (&self.command, &self.transfer) {
            (Some(TransferCommand::Post { post, .. }), _) => Ok(Operation::Post(post.post(id))),
            (Some(TransferCommand::Void { void, .. }), _) => Ok(Operation::Void(void.void(id))),
            (Some(TransferCommand::List(_)), _) => Err("a transaction cannot contain lists".to_owned()),
            (None, Some(fields)) => match fields.operation(id) {
                Operation::Pend(pend) if pend.transfer.id == NO_ID => Err(NEEDS_ID.to_owned()),
                operation => Ok(operation),
            },
            (None, None) => Err("a transfer needs a debit account, a credit account and an amount".to_owned()),
        }
    }

    fn level(&self) -> &LevelArgs {
        match &self.command {
            Some(TransferCommand::Post { at, .. } | TransferCommand::Void { at, .. }) => at,
            _ => &self.at,
        }
    }
}

/// Makes a transfer, reserves an amount, or posts or voids a reserved one: exactly once under its id.
///
/// # Errors
/// If standard output fails. The exit status is 1 if it was rejected, 6 if its id belongs to another transfer, 3 if its
/// outcome is unknown; then the command that gets a final answer is printed. It is also 3 if the level was not met.
pub(crate) async fn transfer(context: &Context, args: &TransferArgs) -> Outcome {
    if let Some(TransferCommand::List(list)) = &args.command {
        return lists::transfers(context, list).await;
    }
    let operation = args.operation(drachma_client::new_id()).map_err(Failure::usage)?;
    let TxnId { id, first } = operation.named().expect("it has an id");
    let Operation::Transfer(transfer) = operation else {
        return alone(context, args.level(), id, first, operation).await;
    };
    let requests = Requests::open(context, args.level())?;
    let done = requests.transfer(transfer).await?;
    rights::explain(context, done.answer.status, &[operation]).await;
    told(context, &requests, id, first, &done)
}

/// Sends a single operation under its own id. `first` is the account that the id belongs to.
pub(super) async fn alone(
    context: &Context,
    at: &LevelArgs,
    id: TransferId,
    first: AccountId,
    operation: Operation,
) -> Outcome {
    let requests = Requests::open(context, at)?;
    let transaction = Transaction::new(id, Vec::new(), vec![operation]);
    let WithLevel { answer: done, level_met } = txn::carry_out(&requests, &transaction).await?;
    let answer = Answer { status: done.status, replayed: done.replayed, attempts: done.attempts };
    told(context, &requests, id, first, &WithLevel { answer, level_met })
}

/// Reports the outcome, and how to get a final answer if it is unknown.
fn told(
    context: &Context,
    requests: &Requests<'_>,
    id: TransferId,
    first: AccountId,
    done: &WithLevel<Answer>,
) -> Outcome {
    let exit = exit(done.answer.status);
    output::outcome(context.format, [row(id, &done.answer, requests.met(done.level_met))])?;
    explain_conflict(id, done.answer.status);
    if exit == Exit::Unavailable {
        output::remark("Outcome unknown. To get a final answer (cancels the transfer if it has not committed):");
        output::remark(format!("  drachma lookup {id} --at {first} --cancel"));
    }
    if exit == Exit::Done && done.answer.status == Status::Accepted {
        output::remark("Accepted, not final yet. To see the outcome:");
        output::remark(format!("  drachma lookup {id} --at {first}"));
    }
    Ok(requests.exit(exit, done.level_met || done.answer.status == Status::Denied))
}

/// The row for the outcome of a write.
pub(super) fn row(id: TransferId, answer: &Answer, level_met: Optional<bool>) -> json::Outcome {
    let mut row = json::Outcome::new(id, verdict(answer.status), answer.replayed, answer.attempts);
    if let Status::IdConflict(other) = answer.status {
        let other = verdict(other.map_or(Status::Unknown, Status::from));
        row.conflict.0 = Some(Conflict { other_outcome: other.outcome, other_reason: other.reason });
    }
    json::Outcome { level_met, ..row }
}

/// Explains an id conflict on standard error, and what to do.
pub(super) fn explain_conflict(id: TransferId, status: Status) {
    let Status::IdConflict(other) = status else { return };
    let became = match other {
        Some(Settled::Committed) => "it was committed".to_owned(),
        Some(Settled::Rejected(reason)) => format!("it was rejected: {reason}"),
        None => "its outcome is not known yet; `drachma lookup` shows it".to_owned(),
    };
    output::remark(format!("id {id} belongs to another transfer; {became}. This one did not take effect."));
    output::remark("if it is a new payment, give it a new id; if it is the same one, send it with the same content");
}

/// The name and reason of an outcome.
pub(super) fn verdict(status: Status) -> Verdict {
    Verdict { outcome: status.name(), reason: if let Status::Rejected(reason) = status { Some(reason) } else { None } }
}

/// The exit status for an outcome.
pub(super) fn exit(status: Status) -> Exit {
    match status {
        Status::Committed | Status::Accepted => Exit::Done,
        Status::Rejected(_) | Status::Denied => Exit::Failed,
        Status::IdConflict(_) => Exit::IdConflict,
        Status::Unavailable | Status::Unknown => Exit::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use drachma_protocol::model::Reason;

    #[test]
    fn every_outcome_has_its_exit_status() {
        let of = |status| {
            let row = row(TransferId(255), &Answer { status, replayed: false, attempts: 2 }, Optional(None));
            (output::json(&row).unwrap(), exit(status).status())
        };
        let id = "\"id\":\"000000000000000000000000000000ff\"";
        assert_eq!(of(Status::Committed), (format!("{{{id},\"outcome\":\"committed\",\"attempts\":2}}"), 0));
        let rejected = format!("{{{id},\"outcome\":\"rejected\",\"reason\":\"exceeds_credits\",\"attempts\":2}}");
        assert_eq!(of(Status::Rejected(Reason::ExceedsCredits)), (rejected, 1));
        assert_eq!(of(Status::Accepted), (format!("{{{id},\"outcome\":\"accepted\",\"attempts\":2}}"), 0));
        let conflict = format!("{{{id},\"outcome\":\"id_conflict\",\"attempts\":2,\"other_outcome\":\"unknown\"}}");
        assert_eq!(of(Status::IdConflict(None)), (conflict, 6));
        assert_eq!(of(Status::Unavailable).1, 3);
        assert_eq!(of(Status::Unknown).1, 3);
    }
}
