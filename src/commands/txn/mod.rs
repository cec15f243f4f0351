//! `drachma txn`: runs, shows, lists and ends transactions.

mod in_doubt;
mod list;
pub(crate) mod run;
mod show;
#[cfg(test)]
mod tests;

use clap::Subcommand;

use crate::cli::action::{Action, Needs};
use crate::cli::exit::Failure;

/// `drachma txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// Run the transactions in a file, one after another
    #[command(after_help = run::HELP)]
    Run(Box<run::TxnArgs>),
    /// Show the outcome of a transfer or transaction
    Show(show::LookupArgs),
    /// List or search named transactions, newest first
    #[command(after_help = "A transaction has a row for each of its transfers.")]
    List(Box<list::TransactionsArgs>),
    /// List undecided cross-group transactions and their coordinators
    InDoubt,
}

impl TxnCommand {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        Ok(match self {
            TxnCommand::Run(args) => {
                Action::connected(Needs::Data, async move |context, _| run::txn(context, &args).await)
            }
            TxnCommand::Show(args) => {
                args.check().map_err(Failure::usage)?;
                Action::connected(Needs::Data, async move |context, _| show::lookup(context, &args).await)
            }
            TxnCommand::List(args) => {
                args.filter().map_err(Failure::usage)?;
                Action::connected(Needs::Data, async move |context, _| list::transactions(context, &args).await)
            }
            TxnCommand::InDoubt => {
                Action::connected(Needs::Operator, async |context, _| in_doubt::in_doubt(context).await)
            }
        })
    }
}
