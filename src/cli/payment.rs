//! Sends named transactions, and reports their outcomes.

use std::collections::BTreeMap;

use clap::Args;
use drachma_client::Status;
use drachma_client::books::{Error, GivenDate, Payment, Receipt, Refusal, TxnName};
use drachma_formats::literals::{name_argument, read};
use drachma_http::Problem;
use drachma_http::json::responses::Transaction;
use drachma_protocol::model::Reason;
use serde::Serialize;

use super::action::{Action, Requires};
use super::exit::{Failure, Outcome};
use super::level::LevelArgs;
use super::verdict::exit;
use super::{Context, output, rights, tables, text};

/// A transaction's name, and what is stored with it.
#[derive(Args, Debug)]
pub(crate) struct RecordArgs {
    /// The name of this transaction, such as order-4711. A retry under the same name never pays twice
    #[arg(long, value_parser = name_argument, allow_hyphen_values = true)]
    name: TxnName,
    /// Your own text to search by, such as an invoice number
    #[arg(long, value_name = "TEXT")]
    reference: Option<String>,
    /// Your own data, which can never be erased; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    metadata: Vec<String>,
    /// The date for which a payment, capture or reversal counts, such as 2026-11-01; needs the permission backdate [default: now]
    #[arg(long, value_name = "DATE", value_parser = read::<GivenDate>)]
    effective_at: Option<GivenDate>,
}

impl RecordArgs {
    /// The command that sends a payment with these options.
    pub(crate) fn action(self, payment: Payment) -> Result<Action, Failure> {
        let metadata = metadata(&self.metadata)?;
        Ok(action(
            self.name,
            Payment { reference: self.reference, metadata, effective_at: self.effective_at, ..payment },
        ))
    }
}

/// The command that sends a named transaction.
pub(crate) fn action(name: TxnName, payment: Payment) -> Action {
    Action::connected(Requires::Nothing, async move |context, _| pay(context, &name, &payment).await)
}

/// Reads the values of `--metadata`.
pub(crate) fn metadata(pairs: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut metadata = BTreeMap::new();
    for pair in pairs {
        let Some((key, value)) = pair.split_once('=') else {
            return Err(Failure::usage(format!("--metadata takes KEY=VALUE, not `{pair}`")));
        };
        if metadata.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::usage(format!("--metadata has the key `{key}` twice")));
        }
    }
    Ok(metadata)
}

/// The body with which the HTTP API answers a payment.
#[derive(Serialize)]
pub(crate) struct PaymentResponse {
    #[serde(flatten)]
    transaction: Option<Transaction>,
    #[serde(flatten)]
    problem: Option<Problem>,
    /// The API says this in a header.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    replayed: bool,
}

impl PaymentResponse {
    pub(crate) fn new(name: &TxnName, result: Result<Receipt, Error>) -> PaymentResponse {
        let replayed = matches!(status(&result), Ok((_, Some(receipt))) if receipt.replayed);
        match result {
            Ok(receipt) => PaymentResponse { transaction: Some(receipt.into()), problem: None, replayed },
            Err(error) => {
                PaymentResponse { transaction: None, problem: Some(Problem::from(error).about(name)), replayed }
            }
        }
    }
}

/// The status of a payment, with its receipt if it has one; or else the refusal to execute it.
pub(crate) fn status(result: &Result<Receipt, Error>) -> Result<(Status, Option<&Receipt>), &Refusal> {
    match result {
        Ok(receipt) => Ok((Status::Committed, Some(receipt))),
        Err(Error::Rejected(receipt)) => Ok((receipt.outcome.into(), Some(receipt))),
        Err(Error::Conflict(other)) => Ok((Status::IdConflict(other.as_ref().map(|other| other.outcome)), None)),
        Err(Error::Unknown(status)) => Ok((*status, None)),
        Err(Error::Contended(_)) => Ok((Status::Unknown, None)),
        Err(Error::Refused(refusal)) => Err(refusal),
    }
}

/// Sends a named transaction, and prints its outcome with advice.
///
/// The exit status is 1 if it was rejected or the user lacks a right, 2 if it is invalid, 3 if its outcome is unknown,
/// and 6 if its name belongs to another transaction.
pub(crate) async fn pay(context: &Context, name: &TxnName, payment: &Payment) -> Outcome {
    // A shell may have a level or a session for all its commands.
    LevelArgs::default().require_linearizable(context)?;
    let result = context.books.pay(name, payment, Some(context.timeout)).await;
    let (status, receipt) = status(&result).map_err(|refusal| Error::Refused(refusal.clone()))?;
    let culprit = receipt.and_then(|receipt| receipt.culprit.account.as_ref()).map(ToString::to_string);
    let awaited = if let Err(Error::Contended(subject)) = &result { Some(subject.clone()) } else { None };
    tables::print_outcome(context.format, tables::PAYMENT, [PaymentResponse::new(name, result)])?;
    let quoted_name = text::quoted(name.as_str());
    match status {
        Status::Committed => {}
        Status::Rejected(reason) => {
            if let (Reason::NoSuchAccount, Some(account)) = (reason, culprit)
                && account.parse::<u128>().is_ok()
            {
                output::remark(format!("Here, {account} is a name. `drachma transfer` pays between numbered accounts"));
            }
            if let Some(advice) = advice(reason) {
                output::remark(advice);
            }
            output::remark("No money moved. The name keeps this outcome, so another attempt needs a new name");
        }
        Status::IdConflict(_) => {
            output::remark(format!("{name} is the name of another transaction. This one did not take effect."));
            output::remark(format!(
                "Before you try again under a new name, see what it did: drachma txn show {quoted_name}"
            ));
        }
        _ => {
            rights::explain(context, status, &[]).await;
            output::remark(super::advice::no_answer(awaited.as_deref()));
            output::remark("Outcome unknown. Repeat the command under the same name: it never pays twice.");
            output::remark("Or get a final answer (cancels the transaction if it has not committed):");
            output::remark(format!("  drachma txn cancel --name {quoted_name}"));
        }
    }
    Ok(exit(status))
}

/// What to do about a rejection, if its reason does not make that obvious.
fn advice(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::NoFloor => "Only an account that was created with the rule no_overdraft can have an overdraft limit",
        Reason::Frozen => "`drachma account updates` shows the freeze; a manager ends it with `drachma account update`",
        Reason::NotReversible => {
            "End a hold with `drachma txn release`, or reverse its capture. To undo a refund, make a new payment"
        }
        Reason::PeriodClosed => "A closed period cannot be opened again; use an effective date after the closing",
        _ => return None,
    })
}
