//! `drachma account update`, `account close` and `account open`.

use clap::{ArgGroup, Args};
use drachma_client::books::{AccountRef, AccountUpdate, Amount, Freeze, LedgerName, Payment, TxnName};
use drachma_formats::literals::{name_argument, read};
use drachma_http::json::responses::Account;

use super::show::ACCOUNT_COLUMNS;
use crate::cli::accounts::ledger_name;
use crate::cli::action::Action;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::LevelArgs;
use crate::cli::{Context, payment, tables};

/// The account to change.
#[derive(Args, Debug)]
pub(crate) struct AccountArgs {
    /// The account
    account: AccountRef,
    /// Its ledger, such as EUR
    #[arg(long, value_parser = ledger_name)]
    ledger: LedgerName,
}

/// `drachma account update`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    target: AccountArgs,
    /// The name of the change, such as case-311:freeze. It takes effect once, so a late copy cannot undo a later change
    #[arg(long, value_parser = name_argument, allow_hyphen_values = true)]
    name: TxnName,
    /// What it rejects: `debits` for new debits and holds, `all` also for credits and captures, `no` for nothing
    #[arg(long, value_name = "no|debits|all", value_parser = read::<Freeze>, group = "change")]
    frozen: Option<Freeze>,
    /// How far its available amount may fall below zero; needs the rule no_overdraft
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, group = "change")]
    overdraft_limit: Option<Amount>,
    /// Your own data about the account, which can be erased; an empty value deletes the key; may be repeated
    #[arg(long, value_name = "KEY=VALUE", group = "change")]
    metadata: Vec<String>,
    /// Your own text to search by, such as a case number
    #[arg(long, value_name = "TEXT")]
    reference: Option<String>,
}

impl UpdateArgs {
    pub(super) fn action(self) -> Result<Action, Failure> {
        let update = AccountUpdate {
            ledger: self.target.ledger.into(),
            account: self.target.account,
            frozen: self.frozen,
            overdraft_limit: self.overdraft_limit,
            metadata: payment::metadata(&self.metadata)?,
        };
        Ok(payment::action(
            self.name,
            Payment { update: vec![update], reference: self.reference, ..Payment::default() },
        ))
    }
}

/// Closes or reopens an account. Exit status 1 if that is refused, 3 if its outcome is unknown.
pub(super) async fn set_closed(context: &Context, args: AccountArgs, is_closed: bool) -> Outcome {
    LevelArgs::default().require_linearizable(context)?;
    let account =
        context.books.set_closed(&args.ledger.into(), &args.account, is_closed, Some(context.timeout)).await?;
    tables::print_outcome(context.format, ACCOUNT_COLUMNS, [Account::from(account)])?;
    Ok(Exit::Done)
}
