//! Sends, shows and cancels named transactions, for `transfer`, `txn` and `lookup`.

use drachma_client::Status;
use drachma_client::books::{self, AccountRef, Cancellation, Code, Details, Payment, Receipt, TxnName};
use drachma_formats::json::{Blame, Optional, Verdict, named};
use drachma_protocol::model::Reason;

use super::exit::{Exit, Failure, Outcome};
use super::level::LevelArgs;
use super::output::{self, Format};
use super::verdict::{exit, verdict};
use super::{Context, rights};
use crate::named::{rows, status};

/// Sends a named transaction, and reports its outcome.
///
/// # Errors
/// Exit status 2 if it is invalid, 1 if the user lacks a right. The exit status is 1 if it was rejected, 6 if its name belongs to
/// another transaction, 3 if its outcome is unknown.
pub(crate) async fn pay(context: &Context, at: &LevelArgs, name: &TxnName, payment: &Payment) -> Outcome {
    at.require_linearizable(context)?;
    let paid = context.books.pay(name, payment, Some(context.timeout)).await;
    let (status, receipt) = status(&paid).map_err(|refusal| books::Error::Refused(refusal.clone()))?;
    output::outcome(context.format, [row(name, verdict(status), receipt)])?;
    match status {
        Status::Committed => {}
        Status::Rejected(reason) => {
            receipt.into_iter().for_each(|receipt| explain_digits(reason, receipt));
            advice(reason).into_iter().for_each(output::remark);
            output::remark("No money moved. The name keeps this outcome, so another attempt needs a new name");
        }
        Status::IdConflict(_) => {
            output::remark(format!("{name} is the name of another transaction. This one did not take effect."));
            output::remark(format!(
                "Before you try again under a new name, see what it did: drachma lookup --name {name}"
            ));
        }
        _ => {
            rights::explain(context, status, &[]).await;
            output::remark("No final answer; `drachma health` may show why.");
            output::remark(format!("Outcome unknown. Repeat the command with `--name {name}`: it never pays twice."));
            output::remark("Or get a final answer (cancels the transaction if it has not committed):");
            output::remark(format!("  drachma lookup --name {name} --cancel"));
        }
    }
    Ok(exit(status))
}

fn row(name: &TxnName, verdict: Verdict, receipt: Option<&Receipt>) -> named::Outcome {
    let amounts = |receipt: &Receipt| Vec::from_iter(receipt.transfers.iter().map(|line| line.amount.to_string()));
    named::Outcome {
        name: name.clone(),
        verdict,
        replayed: receipt.is_some_and(|receipt| receipt.replayed).then_some(true),
        amounts: Optional(receipt.map(amounts).filter(|amounts| !amounts.is_empty())),
        blame: receipt.map_or_else(Blame::default, rows::blame),
    }
}

/// What to do about a rejection by an account's terms or by a closing.
fn advice(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::NoFloor => "Only an account that was created with the rule no-overdraft can have an overdraft limit",
        Reason::Frozen => "`drachma account updates` shows the freeze; a manager ends it with `drachma account update`",
        Reason::PeriodClosed => "A closed period cannot be opened again; use an effective date after the closing",
        _ => return None,
    })
}

/// A missing account whose name is all digits was probably meant as a number.
fn explain_digits(reason: Reason, receipt: &Receipt) {
    if let (Reason::NoSuchAccount, Some(AccountRef::Name(name))) = (reason, &receipt.culprit.account)
        && let Ok(number) = name.as_str().parse::<u128>()
    {
        output::remark(format!(
            "In a ledger with a name, {name} is a name. The account with that number is '~{number}'"
        ));
    }
}

/// The record of a name; `None` if it has none that the user may see.
pub(crate) async fn find(context: &Context, name: &TxnName) -> Result<Option<Details>, Failure> {
    match context.books.get(name, Some(context.timeout)).await {
        Ok(details) => Ok(Some(details)),
        Err(error) if error.code() == Some(Code::NoSuchTransaction) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Shows a record and its transfers. The exit status is 0 if it has committed, otherwise 1.
pub(crate) fn show(context: &Context, details: &Details) -> Outcome {
    let status = Status::from(details.receipt.outcome);
    let (transaction, transfers) = rows::details(details, verdict(status));
    output::print_rows(context.format, [transaction])?;
    if !transfers.is_empty() {
        if context.format == Format::Table {
            output::line("")?;
        }
        output::print_rows(context.format, transfers)?;
    }
    Ok(exit(status))
}

/// Shows the record of a name, or that it has none yet. Exit status as for [`show`].
pub(crate) async fn lookup(context: &Context, name: &TxnName) -> Outcome {
    if let Some(details) = find(context, name).await? {
        return show(context, &details);
    }
    output::print_rows(context.format, [row(name, Verdict { outcome: "not_found", reason: None }, None)])?;
    output::remark("Not found yet; it may still arrive. Add `--cancel` to block it permanently");
    if name.home().is_none() {
        output::remark(format!("If it was sent with a home, that is part of its name, as in {name}@978:alice"));
    }
    Ok(Exit::Failed)
}

/// Forces a final outcome. The exit status is 0 if the name has committed, otherwise 1.
pub(crate) async fn cancel(context: &Context, name: &TxnName) -> Outcome {
    let (status, remark) = match context.books.cancel(name, Some(context.timeout)).await? {
        Cancellation::Never(reason) => {
            (Status::Rejected(reason), format!("No transaction will ever commit under the name {name}"))
        }
        Cancellation::AlreadyCommitted => {
            let undo = "to undo it, use `drachma transfer reverse` or `drachma transfer release`";
            (Status::Committed, format!("Nothing was undone. `drachma lookup --name {name}` shows what it did; {undo}"))
        }
    };
    output::outcome(context.format, [row(name, verdict(status), None)])?;
    output::remark(remark);
    Ok(exit(status))
}
