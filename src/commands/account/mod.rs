//! `drachma account`: creates, shows, changes and lists accounts.

mod create;
mod holds;
mod list;
mod moves;
mod show;
mod statement;
mod update;

use clap::Subcommand;

use crate::cli::action::{Action, Requires};
use crate::cli::exit::Failure;

/// `drachma account`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// Create accounts; existing accounts with the same content are not changed
    Create(create::CreateArgs),
    /// Show an account with its rule and its amounts
    Show(show::ShowArgs),
    /// List the accounts of a ledger
    List(list::ListArgs),
    /// Show an account's transfers, with the balance after each
    Statement(statement::StatementArgs),
    /// List the open holds of an account, or of a whole ledger
    Holds(holds::HoldsArgs),
    /// Freeze an account, give it an overdraft limit, or set its metadata
    Update(Box<update::UpdateArgs>),
    /// List who has changed an account's freeze, limit or metadata, and when
    Updates(statement::HistoryArgs),
    /// Close an account, so that it accepts no transfers; it needs a balance of zero and no holds
    Close(update::AccountArgs),
    /// Reopen a closed account
    Open(update::AccountArgs),
    /// Move accounts to another group, with their history; no request fails
    Move(moves::MoveArgs),
}

impl AccountCommand {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        Ok(match self {
            AccountCommand::Create(args) => args.action()?,
            AccountCommand::Show(args) => args.action()?,
            AccountCommand::List(args) => {
                Action::connected(Requires::Nothing, async move |context, _| list::list(context, &args).await)
            }
            AccountCommand::Statement(args) => {
                Action::connected(Requires::Nothing, async move |context, _| statement::statement(context, &args).await)
            }
            AccountCommand::Holds(args) => {
                Action::connected(Requires::Nothing, async move |context, _| holds::holds(context, &args).await)
            }
            AccountCommand::Update(args) => args.action()?,
            AccountCommand::Updates(args) => {
                Action::connected(Requires::Nothing, async move |context, _| statement::updates(context, &args).await)
            }
            AccountCommand::Close(args) => Action::connected(Requires::Nothing, async move |context, _| {
                update::set_closed(context, args, true).await
            }),
            AccountCommand::Open(args) => Action::connected(Requires::Nothing, async move |context, _| {
                update::set_closed(context, args, false).await
            }),
            AccountCommand::Move(args) => {
                args.ledger.check(&args.accounts).map_err(Failure::usage)?;
                Action::connected(Requires::Operator, async move |context, _| {
                    moves::move_accounts(context, &args).await
                })
            }
        })
    }
}
