//! `drachma account`: create, show, update, list, close, open, history, move.

mod holds;
mod moves;
mod statement;
mod update;

use clap::{Args, Subcommand};
use drachma_client::Status;
use drachma_client::books::{self, Code, Create, LedgerRef, Pattern};
use drachma_formats::json::{self, Creation, Optional, named};
use drachma_formats::literals::{LedgerWord, Word, read};
use drachma_formats::transaction::fields::CreateFields;
use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::message::operator::{AccountsCall, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Account, CreateResult, NewAccount, Operation};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;

use self::moves::MoveArgs;
use self::update::{UpdateArgs, UpdatesArgs};
use crate::cli::action::{Action, Needs};
use crate::cli::context::unexpected;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::WriteArgs;
use crate::cli::lists::{self, HistoryArgs};
use crate::cli::output::{self, Format};
use crate::cli::paging::{self, PageArgs};
use crate::cli::{Context, advice, raw};
use crate::named::{LedgerArg, Target, request, rows};

/// `drachma account`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// Create accounts; existing accounts with the same content are not changed
    Create(CreateFields),
    /// Show an account with its rule and its amounts
    Show {
        /// The account
        account: Word,
        #[command(flatten)]
        ledger: LedgerArg,
        /// Add its metadata; needs --ledger
        #[arg(long, requires = "ledger")]
        metadata: bool,
    },
    /// Freeze an account, give it an overdraft limit, or set its metadata
    Update(Box<UpdateArgs>),
    /// List who has changed an account's freeze, limit or metadata, and when
    Updates(UpdatesArgs),
    /// Close an account: it accepts no more transfers
    #[command(
        after_help = "In a ledger with a name, it needs a balance of zero and no holds. A raw account can always be closed; \
                            its pending transfers can then only be voided."
    )]
    Close(SwitchArgs),
    /// Reopen a closed account
    Open(SwitchArgs),
    /// Show an account's statement: its transfers, with the balance after each
    #[command(after_help = "A raw account must have been created with --history.")]
    Statement(HistoryArgs),
    /// List the holds of an account, or of all accounts
    #[command(after_help = "For undecided transactions across groups, see `drachma txn in-doubt`.")]
    Holds(holds::PendingArgs),
    /// Move accounts to another group, with their history; no request fails
    Move(MoveArgs),
    /// List the accounts of a ledger, or of all ledgers
    List(ListArgs),
}

/// `drachma account list`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) ledger: LedgerArg,
    /// Only accounts with this code
    #[arg(long, value_name = "N", requires = "ledger", value_parser = read::<u16>)]
    code: Option<u16>,
    /// Only accounts with such a name, in which one `*` stands for any text: 'customer:*'
    #[arg(long = "match", value_name = "PATTERN", requires = "ledger")]
    pattern: Option<Pattern>,
    /// Include the shards' reserved accounts
    #[arg(long, conflicts_with = "ledger")]
    all: bool,
    #[command(flatten)]
    page: PageArgs,
}

/// `drachma account close` and `drachma account open`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SwitchArgs {
    /// The account
    pub(crate) account: Word,
    #[command(flatten)]
    pub(crate) ledger: LedgerArg,
    #[command(flatten)]
    pub(crate) request: WriteArgs,
}

impl AccountCommand {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        self.check().map_err(Failure::usage)?;
        let needs = match &self {
            AccountCommand::Holds(args) if args.account.is_none() && args.ledger.named().is_none() => {
                Needs::OperatorAndData
            }
            AccountCommand::List(args) if args.ledger.ledger.is_none() => Needs::OperatorAndData,
            AccountCommand::Move(_) => Needs::OperatorAndData,
            _ => Needs::Data,
        };
        Ok(Action::connected(needs, async move |context, _| account(context, &self).await))
    }

    /// Checks its words.
    ///
    /// # Errors
    /// What is wrong.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            AccountCommand::Create(fields) => New::of(fields).map(drop),
            AccountCommand::Update(args) => args.payment().map(drop),
            AccountCommand::Updates(args) => request::account(&args.ledger, &args.account).map(drop),
            AccountCommand::Show { account, ledger, .. }
            | AccountCommand::Close(SwitchArgs { account, ledger, .. })
            | AccountCommand::Open(SwitchArgs { account, ledger, .. })
            | AccountCommand::Statement(HistoryArgs { account, ledger, .. }) => ledger.check([account]),
            AccountCommand::Holds(args) => args.ledger.check(&args.account),
            AccountCommand::Move(args) => args.ledger.check(&args.accounts),
            AccountCommand::List(args) if args.pattern.is_some() && args.ledger.name().is_none() => {
                Err("--match needs a ledger with a name".to_owned())
            }
            AccountCommand::List(_) => Ok(()),
        }
    }
}

/// The accounts to create.
enum New {
    Raw(Vec<NewAccount>),
    Named(Vec<Create>),
}

impl New {
    fn of(fields: &CreateFields) -> Result<New, String> {
        let usual = &LedgerWord::default();
        match fields.ledger(usual) {
            LedgerWord::Number(_) => fields.accounts(usual).map(New::Raw),
            LedgerWord::Name(_) => request::creations(fields, usual).map(New::Named),
        }
    }
}

/// Accounts per request.
const PAGE: u32 = 1000;

/// Runs the subcommand.
///
/// # Errors
/// See each subcommand.
pub(crate) async fn account(context: &Context, command: &AccountCommand) -> Outcome {
    match command {
        AccountCommand::Create(fields) => match New::of(fields).map_err(Failure::usage)? {
            New::Raw(accounts) => create(context, &accounts).await,
            New::Named(accounts) => create_named(context, &accounts).await,
        },
        AccountCommand::Update(args) => update::update(context, args).await,
        AccountCommand::Updates(args) => update::updates(context, args).await,
        AccountCommand::Show { account, ledger: LedgerArg { ledger: Some(ledger) }, metadata: true } => {
            show_with_metadata(context, ledger, account).await
        }
        AccountCommand::Show { account, ledger, .. } => {
            show(context, ledger.target(account).map_err(Failure::usage)?).await
        }
        AccountCommand::List(args) => list(context, args).await,
        AccountCommand::Statement(args) => match args.ledger.target(&args.account).map_err(Failure::usage)? {
            Target::Named(ledger, account) => statement::statement(context, &ledger, &account, args).await,
            Target::Raw(_) if args.effective => Err(Failure::usage("--effective needs a ledger with a name")
                .hint("`drachma ledger define` gives it one; then its account 42 is '~42'")),
            Target::Raw(account) => lists::history(context, account, &args.page).await,
        },
        AccountCommand::Holds(args) => holds::pending(context, args).await,
        AccountCommand::Move(args) => moves::move_accounts(context, args).await,
        AccountCommand::Close(args) => switch(context, args, true).await,
        AccountCommand::Open(args) => switch(context, args, false).await,
    }
}

/// Creates accounts one after the other, and stops at an error that the next ones would have, too.
async fn create_named(context: &Context, accounts: &[Create]) -> Outcome {
    let (mut rows, mut outcome) = (Vec::new(), Ok(Exit::Done));
    for create in accounts {
        let result = match context.books.create(create, Some(context.timeout)).await {
            Ok(made) if made.is_new => "created",
            Ok(_) => "exists",
            Err(error) if error.code() == Some(Code::ExistsDifferent) => {
                outcome = Ok(Exit::Failed);
                Code::ExistsDifferent.name()
            }
            Err(error) => {
                outcome = Err(error.into());
                break;
            }
        };
        rows.push(named::Creation { account: create.account.to_string(), result });
    }
    if !rows.is_empty() {
        output::outcome(context.format, rows)?;
    }
    outcome
}

/// Exit status 1 if an account exists with different content or is outside all ranges, 3 if a response is missing.
async fn create(context: &Context, accounts: &[NewAccount]) -> Outcome {
    let results = context.client.create_accounts(accounts, Some(context.timeout)).await;
    if let Some(denied) = results.iter().position(|result| *result == Err(Status::Denied)) {
        crate::cli::rights::explain(context, Status::Denied, &[Operation::Create(accounts[denied])]).await;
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
async fn switch(context: &Context, args: &SwitchArgs, is_closing: bool) -> Outcome {
    let WriteArgs { id, at } = &args.request;
    match args.ledger.target(&args.account).map_err(Failure::usage)? {
        Target::Raw(first) => {
            let operation = if is_closing { Operation::Close(first) } else { Operation::Open(first) };
            raw::alone(context, at, TxnId { id: raw::id(*id), first }, operation).await
        }
        Target::Named(..) if id.is_some() => {
            Err(Failure::usage("--id is for raw accounts; this command can always be repeated"))
        }
        Target::Named(ledger, account) => {
            at.require_linearizable(context)?;
            let account = context.books.set_closed(&ledger, &account, is_closing, Some(context.timeout)).await?;
            output::outcome(context.format, [rows::account(&account)])?;
            Ok(Exit::Done)
        }
    }
}

/// Exit status 1 if the account does not exist, 3 if it cannot be read in time.
async fn show(context: &Context, account: Target) -> Outcome {
    let id = match account {
        Target::Raw(id) => id,
        Target::Named(ledger, account) => {
            let account = context.books.account(&ledger, &account, Some(context.timeout)).await?;
            output::print_rows(context.format, [rows::account(&account)])?;
            return Ok(Exit::Done);
        }
    };
    let answer = context.client.read(id, Some(context.timeout)).await;
    let account = answer.account.map_err(|status| advice::not_read(&[id], status))?;
    let account = account.ok_or_else(|| advice::no_account(id))?;
    output::print_rows(context.format, [json::Account::from(&account)])?;
    Ok(Exit::Done)
}

/// Exit statuses as for [`show`].
async fn show_with_metadata(context: &Context, ledger: &LedgerWord, account: &Word) -> Outcome {
    let (books, timeout) = (&context.books, Some(context.timeout));
    let (ledger, account) = (request::ledger(ledger), request::account(ledger, account).map_err(Failure::usage)?);
    let row = rows::account(&books.account(&ledger, &account, timeout).await?);
    let books::Metadata { pairs, is_truncated } = books.metadata(&ledger, &account, timeout).await?;
    let (count, metadata) = (pairs.len(), Optional(Some(pairs.into_iter().collect())));
    output::print_rows(context.format, [named::Account { metadata, ..row }])?;
    if is_truncated {
        output::remark(format!("These are only the first {count} pairs; deleting some shows the next"));
    }
    Ok(Exit::Done)
}

/// Exit status 3 if a group has no leader.
async fn list(context: &Context, args: &ListArgs) -> Outcome {
    let accounts = match &args.ledger.ledger {
        None => all_accounts(context, args.all).await?,
        Some(ledger @ LedgerWord::Number(_)) => {
            of_ledger(context, &request::ledger(ledger), args.code).await?.iter().map(|account| account.raw).collect()
        }
        Some(ledger) => {
            let row = |account: &books::Account| {
                let row = rows::account(account);
                let number = Optional(row.number.0.filter(|_| context.format == Format::Json));
                (row.account.clone(), named::Account { number, ..row })
            };
            if let Some(pattern) = &args.pattern {
                let (ledger, timeout) = (request::ledger(ledger), Some(context.timeout));
                let (from, limit) = (paging::cursor(&args.page.from)?, args.page.limit.unwrap_or(u32::MAX));
                let (accounts, next) = paging::collect(from, limit, async |page| {
                    context.books.accounts_by_name(&ledger, Some(pattern), args.code, page, timeout).await
                })
                .await?;
                return paging::print(context, accounts.iter().map(|it| row(it).1).collect(), next);
            }
            return args
                .page
                .print(context, of_ledger(context, &request::ledger(ledger), args.code).await?.iter().map(row));
        }
    };
    args.page.print(context, accounts.iter().map(|account| (account.id.0, json::Account::from(account))))
}

/// The accounts of a ledger, or those with a code. Needs only the right to read that ledger.
pub(super) async fn of_ledger(
    context: &Context,
    ledger: &LedgerRef,
    code: Option<u16>,
) -> Result<Vec<books::Account>, Failure> {
    let timeout = Some(context.timeout);
    context
        .between_moves(|| paging::all(async move |page| context.books.accounts(ledger, code, page, timeout).await))
        .await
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
