//! `drachma txn`: runs, shows, lists and ends transactions.

mod by_id;
mod follow_up;
mod in_doubt;
mod list;
mod run;
mod show;

use clap::Subcommand;

use crate::cli::action::{Action, Requires};
use crate::cli::exit::Failure;

/// `drachma txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// Import payments from CSV, or run transactions in JSON
    Run(Box<run::RunArgs>),
    /// Show a transaction's outcome, and what has happened to it since
    #[command(after_help = "The exit status is 0 only if it has committed.")]
    Show(show::TxnSelectorArgs),
    /// List or search named transactions, newest first
    List(Box<list::ListArgs>),
    /// Force a final outcome: block a transaction permanently, unless it has committed
    #[command(after_help = "This undoes nothing. The exit status is 0 only if the transaction will never commit.")]
    Cancel(show::TxnSelectorArgs),
    /// Pay a hold in full or in part, and release the rest
    Capture(follow_up::AmountsArgs),
    /// Release a hold
    Release(follow_up::ReleaseArgs),
    /// Refund a payment or a capture in full or in part; all refunds together never exceed it
    Reverse(follow_up::AmountsArgs),
    /// List undecided transactions across groups, and the groups that they wait for
    InDoubt,
}

impl TxnCommand {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        Ok(match self {
            TxnCommand::Run(args) => {
                Action::connected(Requires::Nothing, async move |context, _| run::run(context, &args).await)
            }
            TxnCommand::Show(selection) => selection.show()?,
            TxnCommand::List(args) => args.action()?,
            TxnCommand::Cancel(selection) => selection.cancel()?,
            TxnCommand::Capture(args) => args.capture()?,
            TxnCommand::Release(args) => args.action()?,
            TxnCommand::Reverse(args) => args.reverse()?,
            TxnCommand::InDoubt => {
                Action::connected(Requires::Operator, async |context, _| in_doubt::in_doubt(context).await)
            }
        })
    }
}
