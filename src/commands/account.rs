//! `drachma account`: create, show, list, close, open, move.

use clap::{Args, Subcommand};
use drachma_client::Status;
use drachma_formats::json::{self, Creation};
use drachma_formats::literals::read;
use drachma_formats::transaction::fields::CreateFields;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::operator::{AccountsCall, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Account, CreateResult, Operation};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;

use super::level::WriteArgs;
use super::lists::HistoryArgs;
use super::paging::PageArgs;
use super::reshard::{self, MoveArgs};
use super::{Context, balance, context::unexpected, lists, transfer, txn};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

/// `drachma account`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// Create accounts; existing accounts with the same content are not changed
    Create(CreateFields),
    /// Show an account with its four totals
    Show {
        /// The account
        #[arg(value_parser = read::<AccountId>)]
        id: AccountId,
    },
    /// Close an account: it accepts no more transfers, and its pending transfers can only be voided
    Close(SwitchArgs),
    /// Reopen a closed account
    Open(SwitchArgs),
    /// Show an account's balances after each change, if it was created with `--history`
    History(HistoryArgs),
    /// Move accounts to another group, with their history; no request fails
    Move(MoveArgs),
    /// List all accounts, by id
    List {
        /// Include the shards' reserved accounts
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        page: PageArgs,
    },
}

/// `drachma account close` and `drachma account open`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SwitchArgs {
    /// The account
    #[arg(value_parser = read::<AccountId>)]
    pub(crate) account: AccountId,
    #[command(flatten)]
    pub(crate) request: WriteArgs,
}

/// Accounts per request.
const PAGE: u32 = 1000;

/// Runs the subcommand.
///
/// # Errors
/// See each subcommand.
pub(crate) async fn account(context: &Context, command: &AccountCommand) -> Outcome {
    match command {
        AccountCommand::Create(args) => create(context, args).await,
        AccountCommand::Show { id } => show(context, *id).await,
        AccountCommand::List { all, page } => list(context, *all, page).await,
        AccountCommand::History(args) => lists::history(context, args).await,
        AccountCommand::Move(args) => reshard::move_accounts(context, args).await,
        AccountCommand::Close(args) => switch(context, args, Operation::Close(args.account)).await,
        AccountCommand::Open(args) => switch(context, args, Operation::Open(args.account)).await,
    }
}

/// Exit status 1 if an account exists with different content or is outside all ranges, 3 if a response is missing.
async fn create(context: &Context, args: &CreateFields) -> Outcome {
    let accounts = args.accounts();
    let results = context.client.create_accounts(&accounts, Some(context.timeout)).await;
    if let Some(denied) = results.iter().position(|result| *result == Err(Status::Denied)) {
        super::rights::explain(context, Status::Denied, &[Operation::Create(accounts[denied])]).await;
    }
    let (mut rows, mut exit) = (Vec::new(), Exit::Done);
    let outside = accounts.iter().zip(&results).filter(|(_, result)| **result == Ok(CreateResult::Moved));
    let outside: Vec<AccountId> = outside.map(|(account, _)| account.id).collect();
    for (account, result) in accounts.iter().zip(results) {
        let status = match result {
            Ok(CreateResult::Created | CreateResult::Exists) => Exit::Done,
            Ok(_) | Err(Status::Denied) => Exit::Failed,
            Err(_) => Exit::Unavailable,
        };
        if exit.status() < status.status() {
            exit = status;
        }
        rows.push(match result {
            Ok(result) => Creation::new(account.id, result),
            Err(status) => Creation { account: account.id, result: status.name() },
        });
    }
    output::outcome(context.format, rows)?;
    for id in outside {
        let ranges = ranges(&context.client.map().map);
        output::remark(format!(
            "{id} is outside the configured ranges ({ranges}); see [placement] in the configuration"
        ));
    }
    Ok(exit)
}

/// The accounts that a cluster can have, such as `1-9000`; adjacent ranges are joined.
fn ranges(map: &ShardMap) -> String {
    let Layout::Range(ranges) = &map.layout else { return "all".to_owned() };
    let mut ranges: Vec<(u128, u128)> = ranges.iter().map(|range| (range.first.0, range.last.0)).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|next, range| {
        let is_adjacent = range.1.checked_add(1) == Some(next.0);
        if is_adjacent {
            range.1 = next.1;
        }
        is_adjacent
    });
    ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(", ")
}

/// Closes or opens an account. Exit status 1 if that is rejected, 3 if its outcome is unknown or the level was not met.
async fn switch(context: &Context, args: &SwitchArgs, operation: Operation) -> Outcome {
    transfer::alone(context, &args.request.at, txn::id(args.request.id), args.account, operation).await
}

/// Exit status 1 if the account does not exist, 3 if it cannot be read in time.
async fn show(context: &Context, id: AccountId) -> Outcome {
    let answer = context.client.read(id, Some(context.timeout)).await;
    let account = answer.account.map_err(|status| balance::not_read(&[id], status))?;
    let account = account.ok_or_else(|| balance::no_account(id))?;
    output::print_rows(context.format, [json::Account::from(&account)])?;
    Ok(Exit::Done)
}

/// Exit status 3 if a group has no leader.
async fn list(context: &Context, all: bool, page: &PageArgs) -> Outcome {
    let accounts = all_accounts(context, all).await?;
    page.print(context, accounts.iter().map(|account| (account.id.0, json::Account::from(account))))
}

/// The accounts of all groups, each once.
pub(super) async fn all_accounts(context: &Context, reserved: bool) -> Result<Vec<Account>, Failure> {
    let walk = || async {
        let mut accounts = Vec::new();
        for group in &context.topology().groups {
            accounts.extend(group_accounts(context, group.id, reserved).await?);
        }
        Ok(accounts)
    };
    context.between_moves(walk).await
}

/// The accounts of a group, as applied by its leader.
async fn group_accounts(context: &Context, group: GroupId, reserved: bool) -> Result<Vec<Account>, Failure> {
    let (node, _) = context.admin().elected(group).await.ok_or(drachma_admin::Error::NoLeader(group))?;
    let mut accounts = Vec::new();
    let mut from = Some(0);
    while let Some(position) = from {
        let call = AccountsCall { from: position, limit: PAGE, changed: false, reserved };
        match context.ask(node, group, OperatorCall::Accounts(call)).await? {
            OperatorAnswer::Accounts(page) => {
                accounts.extend(page.accounts);
                from = page.next;
            }
            other => return Err(unexpected(&other)),
        }
    }
    Ok(accounts)
}
