//! `drachma transfer` and its subcommands; `transfer list` is in `lists`.

use clap::{Args, Subcommand};
use drachma_client::{Answer, Status, WithLevel};
use drachma_formats::json::{self, Conflict, Optional};
use drachma_formats::literals::Written;
use drachma_formats::transaction::fields::{EarlierFields, OneName, PostFields, TransferFields, VoidFields};
use drachma_formats::transaction::{Draft, NameFields, Step};
use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{Operation, Outcome as Settled, Transaction};

use super::level::{LevelArgs, Requests};
use super::lists::ListArgs;
use super::verdict::{blame, exit, verdict};
use super::{Context, lists, payment, rights, txn};
use crate::exit::{Exit, Failure, Outcome};
use crate::named::request::Request;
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
    naming: NameFields,
    #[command(flatten)]
    at: LevelArgs,
}

/// Without one of these, `transfer` makes a transfer.
#[derive(Clone, Debug, Subcommand)]
enum TransferCommand {
    /// Capture a named hold in full or in part; the rest is released
    Capture {
        #[command(flatten)]
        hold: EarlierFields,
        #[command(flatten)]
        naming: NameFields,
    },
    /// Release a named hold
    Release {
        #[command(flatten)]
        hold: OneName,
        #[command(flatten)]
        naming: NameFields,
    },
    /// Pay back a named payment or capture in full or in part; all reversals together never exceed it
    Reverse {
        #[command(flatten)]
        payment: EarlierFields,
        #[command(flatten)]
        naming: NameFields,
    },
    /// Post a raw pending transfer in full or in part; the rest is released
    Post {
        #[command(flatten)]
        post: PostFields,
        #[command(flatten)]
        at: LevelArgs,
    },
    /// Release a raw pending transfer
    Void {
        #[command(flatten)]
        void: VoidFields,
        #[command(flatten)]
        at: LevelArgs,
    },
    /// List posted transfers by account, reference, code or user data, or an account's pending transfers
    List(ListArgs),
}

impl TransferArgs {
    /// Its step in a transaction. A post or a void gets this id if it has none.
    ///
    /// # Errors
    /// If it is a list.
    pub(crate) fn step(&self, id: TransferId) -> Result<Step, String> {
        Ok(match (&self.command, &self.transfer) {
            (Some(TransferCommand::Capture { hold, .. }), _) => Step::Capture(hold.clone()),
            (Some(TransferCommand::Release { hold, .. }), _) => Step::Release(hold.of.0.clone()),
            (Some(TransferCommand::Reverse { payment, .. }), _) => Step::Reverse(payment.clone()),
            (Some(TransferCommand::Post { post, .. }), _) => Step::Operation(Operation::Post(post.post(id))),
            (Some(TransferCommand::Void { void, .. }), _) => Step::Operation(Operation::Void(void.void(id))),
            (Some(TransferCommand::List(_)), _) => return Err("a transaction cannot contain lists".to_owned()),
            (None, Some(fields)) => Step::Transfer(fields.clone().into()),
            (None, None) => return Err("a transfer needs a debit account, a credit account and an amount".to_owned()),
        })
    }

    /// Checks its words.
    ///
    /// # Errors
    /// What is wrong.
    pub(crate) fn check(&self) -> Result<(), String> {
        match &self.command {
            Some(TransferCommand::List(list)) => list.check(),
            _ => self.request().map(drop),
        }
    }

    /// A raw request has one operation, under its own id or a new one.
    fn request(&self) -> Result<Request, String> {
        use TransferCommand::{Capture, Release, Reverse};
        let naming = match &self.command {
            Some(Capture { naming, .. } | Release { naming, .. } | Reverse { naming, .. }) => naming,
            _ => &self.naming,
        };
        let id = drachma_client::new_id();
        let mut draft = Draft { naming: naming.clone(), steps: vec![self.step(id)?], ..Draft::default() };
        if draft.is_named() {
            return Request::of(&draft);
        }
        if let [Step::Transfer(fields)] = &mut draft.steps[..] {
            fields.id.get_or_insert(Written(id));
        }
        draft.unchecked().map(Request::Raw)
    }

    fn level(&self) -> &LevelArgs {
        match &self.command {
            Some(TransferCommand::Post { at, .. } | TransferCommand::Void { at, .. }) => at,
            _ => &self.at,
        }
    }
}

/// Makes a transfer, reserves an amount, or ends or reverses an earlier one: exactly once under its name or id.
///
/// # Errors
/// If standard output fails. The exit status is 1 if it was rejected, 6 if its id belongs to another transfer, 3 if its
/// outcome is unknown; then the command that gets a final answer is printed. It is also 3 if the level was not met.
pub(crate) async fn transfer(context: &Context, args: &TransferArgs) -> Outcome {
    if let Some(TransferCommand::List(list)) = &args.command {
        return lists::transfers(context, list).await;
    }
    let operation = match args.request().map_err(Failure::usage)? {
        Request::Named(name, payment) => return payment::pay(context, args.level(), &name, &payment).await,
        Request::Raw(mut transaction) => transaction.operations.remove(0),
    };
    let txn = operation.named().expect("it has an id");
    let Operation::Transfer(transfer) = operation else {
        return alone(context, args.level(), txn, operation).await;
    };
    let requests = Requests::open(context, args.level())?;
    let done = requests.transfer(transfer).await?;
    rights::explain(context, done.answer.status, &[operation]).await;
    told(context, &requests, txn, &done).await
}

/// Sends a single operation under its own id.
pub(super) async fn alone(context: &Context, at: &LevelArgs, txn: TxnId, operation: Operation) -> Outcome {
    let requests = Requests::open(context, at)?;
    let transaction = Transaction::new(txn.id, Vec::new(), vec![operation]);
    let WithLevel { answer: done, level_met } = txn::carry_out(&requests, &transaction).await?;
    let answer = Answer { status: done.status, replayed: done.replayed, attempts: done.attempts };
    told(context, &requests, txn, &WithLevel { answer, level_met }).await
}

/// Reports the outcome, and how to get a final answer if it is unknown.
async fn told(context: &Context, requests: &Requests<'_>, txn: TxnId, done: &WithLevel<Answer>) -> Outcome {
    let (TxnId { id, first }, exit) = (txn, exit(done.answer.status));
    let blame = blame(context, txn, done.answer.status).await;
    output::outcome(context.format, [json::Outcome { blame, ..row(id, &done.answer, requests.met(done.level_met)) }])?;
    explain_conflict(id, done.answer.status);
    if exit == Exit::Unavailable {
        output::remark("No final answer; `drachma health` may show why.");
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
