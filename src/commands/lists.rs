//! `drachma transfer list` and `drachma account history`.

use std::collections::BTreeMap;

use clap::Args;
use drachma_client::Status;
use drachma_protocol::ids::{AccountId, GroupId, TransferId, TxnId};
use drachma_protocol::model::{
    Balance, BalancesAt, LIST_LIMIT, List, ListOf, Listed, ListedRows, PendingTransfer, Posted, Reason, Sides, UserName,
};
use drachma_protocol::time::Date;

use super::{Context, balance};
use crate::date;
use crate::exit::{Exit, Failure, Outcome};
use crate::literals::read;
use crate::output::{self, Cell};

/// `drachma transfer list`.
#[derive(Args, Clone, Copy, Debug)]
#[command(group = clap::ArgGroup::new("of").required(true))]
pub struct ListArgs {
    /// Posted transfers of this account
    #[arg(long, value_name = "ACCOUNT", group = "of", value_parser = read::<AccountId>)]
    pub account: Option<AccountId>,
    /// Posted transfers with this code
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u16>)]
    pub code: Option<u16>,
    /// Posted transfers with these 128 bits of user data
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u128>)]
    pub user_data_128: Option<u128>,
    /// Posted transfers with these 64 bits of user data
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u64>)]
    pub user_data_64: Option<u64>,
    /// Posted transfers with these 32 bits of user data
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u32>)]
    pub user_data_32: Option<u32>,
    /// The pending transfers of this account, ended or not
    #[arg(long, value_name = "ACCOUNT", group = "of", value_parser = read::<AccountId>)]
    pub pending: Option<AccountId>,
    /// Which page
    #[command(flatten)]
    pub page: ListPage,
}

/// A page of a list.
#[derive(Args, Clone, Copy, Debug)]
pub struct ListPage {
    /// Newest first
    #[arg(long)]
    pub newest: bool,
    /// Start date: 2026-11-01, yesterday, 2026-11-01T10:00:00Z, 3d (ago), or microseconds since 1970
    #[arg(long, value_name = "DATE", value_parser = date::parse)]
    pub since: Option<u64>,
    /// End date, exclusive; waits for transfers in doubt that may still get an earlier date
    #[arg(long, value_name = "DATE", value_parser = date::parse)]
    pub until: Option<u64>,
    /// Start of the page, as printed with the previous one; only for lists of one account
    #[arg(long)]
    pub from: Option<u128>,
    /// Maximum number of rows
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
}

/// `drachma account history`.
#[derive(Args, Clone, Copy, Debug)]
pub struct HistoryArgs {
    /// The account
    #[arg(value_parser = read::<AccountId>)]
    pub account: AccountId,
    /// Which page
    #[command(flatten)]
    pub page: ListPage,
}

/// Postings by id and date.
type Changes = BTreeMap<(TransferId, Date), Posted>;

const POSTED: [&str; 13] = [
    "group",
    "id",
    "debit",
    "credit",
    "amount",
    "ledger",
    "code",
    "user_data_128",
    "user_data_64",
    "user_data_32",
    "posted_at",
    "transaction",
    "by",
];
const PENDING: [&str; 11] =
    ["id", "debit", "credit", "amount", "code", "made_at", "timeout_us", "state", "ended_at", "posted", "by"];
const BALANCES: [&str; 10] = [
    "transfer",
    "at",
    "other_account",
    "amount",
    "balance",
    "debits_posted",
    "credits_posted",
    "debits_pending",
    "credits_pending",
    "transaction",
];

/// Lists posted or pending transfers.
///
/// # Errors
/// Exit status 1 if the account does not exist, 2 if the page is invalid, 3 if a group does not respond in time.
pub async fn transfers(context: &Context, args: ListArgs) -> Outcome {
    let of = args.account.map(ListOf::Account);
    let of = of.or(args.code.map(ListOf::Code)).or(args.user_data_128.map(ListOf::UserData128));
    let of = of.or(args.user_data_64.map(ListOf::UserData64)).or(args.user_data_32.map(ListOf::UserData32));
    let of = of.or(args.pending.map(ListOf::Pending)).ok_or_else(|| {
        Failure::usage(
            "say what to list: --account, --code, --user-data-128, --user-data-64, --user-data-32 or --pending",
        )
    })?;
    if matches!(of, ListOf::UserData128(0) | ListOf::UserData64(0) | ListOf::UserData32(0)) {
        return Err(Failure::usage("user data 0 means none, and cannot be listed"));
    }
    show(context, list(of, args.page)).await
}

/// Shows an account's balances after each change, with the transfers posted: an account statement.
///
/// # Errors
/// See [`transfers`].
pub async fn history(context: &Context, args: HistoryArgs) -> Outcome {
    show(context, list(ListOf::Balances(args.account), args.page)).await
}

fn list(of: ListOf, page: ListPage) -> List {
    let ListPage { newest, since, until, from, limit } = page;
    List { of, newest, since: since.map(Date), until: until.map(Date), from, limit }
}

async fn show(context: &Context, list: List) -> Outcome {
    if let (Some(since), Some(until)) = (list.since, list.until)
        && since >= until
    {
        return Err(Failure::usage("--since must be before --until"));
    }
    match list.of.account() {
        Some(account) => show_one(context, list, account).await,
        None if list.from.is_some() => {
            Err(Failure::usage("--from works only for lists of one account; use --since or --until"))
        }
        None => show_all(context, list).await,
    }
}

/// The requested number of rows, page by page, from one group.
async fn pages(context: &Context, group: GroupId, mut list: List) -> Result<(Vec<Listed>, Option<u128>), Failure> {
    let (mut pages, mut left) = (Vec::new(), list.limit);
    loop {
        list.limit = left.min(LIST_LIMIT);
        let found = context.client.list(group, list, Some(context.timeout)).await;
        let Listed { rows, next, by } = found.map_err(|status| match (status, list.of.account()) {
            (Status::Denied, Some(account)) => super::rights::denied(format!("read account {account}")),
            (Status::Rejected(Reason::NoSuchAccount), Some(account)) => balance::no_account(account),
            (Status::Rejected(Reason::NoHistory), Some(account)) => Failure::failed(format!(
                "account {account} was created without --history"
            ))
            .hint("`transfer list --account` shows its transfers; only `account create --history` records balances"),
            _ => Failure::unavailable(format!("timed out reading from {group}: {status:?}"))
                .hint("`drachma status` shows why"),
        })?;
        let count = match &rows {
            ListedRows::Posted(rows) => rows.len(),
            ListedRows::Pending(rows) => rows.len(),
            ListedRows::Balances(rows) => rows.len(),
            ListedRows::Recorded(rows) => rows.len(),
        };
        left = left.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
        pages.push(Listed { rows, next, by });
        list.from = next;
        if next.is_none() || left == 0 {
            return Ok((pages, next));
        }
    }
}

/// The same from the group that owns an account.
pub(super) async fn pages_of(
    context: &Context,
    account: AccountId,
    list: List,
) -> Result<(Vec<Listed>, Option<u128>), Failure> {
    let group = context.client.map().map.owner_of(account).ok_or_else(|| balance::no_account(account))?;
    pages(context, group, list).await
}

async fn show_one(context: &Context, list: List, account: AccountId) -> Outcome {
    let (pages, next) = pages_of(context, account, list).await?;
    let group = context.client.map().map.owner_of(account).ok_or_else(|| balance::no_account(account))?;
    let changes = changes(context, account, &pages).await?;
    let mut rows = Vec::new();
    for page in &pages {
        match &page.rows {
            ListedRows::Posted(found) => {
                rows.extend(with_users(found, &page.by).map(|(row, by)| posted(group, row, by)))
            }
            ListedRows::Pending(found) => rows.extend(with_users(found, &page.by).map(|(row, by)| pending(row, by))),
            ListedRows::Balances(found) => {
                rows.extend(found.iter().map(|row| balances(row, changes.get(&(row.transfer, row.at)))));
            }
            ListedRows::Recorded(_) => {} // Lists by id: see `drachma lookup`.
        }
    }
    let headers = match list.of {
        ListOf::Pending(_) => &PENDING[..],
        ListOf::Balances(_) => &BALANCES[..],
        _ => &POSTED[..],
    };
    output::page(context.format, headers, rows, next.map(Cell::number))?;
    if let Some(next) = next {
        output::remark(format!("More rows exist; continue with --from {next}"));
    }
    Ok(Exit::Done)
}

/// The transfers posted at the changes in these rows, by id and date. Reserved and released amounts are not included.
async fn changes(context: &Context, account: AccountId, pages: &[Listed]) -> Result<Changes, Failure> {
    let rows = pages.iter().flat_map(|page| if let ListedRows::Balances(rows) = &page.rows { &rows[..] } else { &[] });
    let dates = rows.map(|row| row.at);
    let (Some(first), Some(Date(last))) = (dates.clone().min(), dates.max()) else { return Ok(Changes::new()) };
    let until = Some(Date(last.saturating_add(1)));
    let of = ListOf::Account(account);
    let list = List { of, newest: false, since: Some(first), until, from: None, limit: u32::MAX };
    let (pages, _) = pages_of(context, account, list).await?;
    let posted =
        pages.into_iter().flat_map(|page| if let ListedRows::Posted(rows) = page.rows { rows } else { Vec::new() });
    Ok(posted.map(|row| ((row.transfer.id, row.posted_at), row)).collect())
}

/// The rows of all groups, and whether there are more. The two sides of a transfer become one row.
async fn of_all(context: &Context, list: List) -> Result<(Vec<(GroupId, Posted, Cell)>, bool), Failure> {
    let mut found: BTreeMap<TxnId, (GroupId, Posted, Cell)> = BTreeMap::new();
    let mut is_more = false;
    for group in &context.topology().groups {
        let (pages, next) = pages(context, group.id, list).await?;
        is_more |= next.is_some();
        for page in pages {
            let ListedRows::Posted(rows) = &page.rows else { continue };
            for (row, by) in with_users(rows, &page.by) {
                let txn = TxnId::from(&row.transfer);
                if row.sides == Sides::Debit || !found.contains_key(&txn) {
                    found.insert(txn, (group.id, *row, by));
                }
            }
        }
    }
    Ok((found.into_values().collect(), is_more))
}

/// Merges the lists of all groups by date.
async fn show_all(context: &Context, list: List) -> Outcome {
    let (mut rows, mut is_more) = context.between_moves(|| of_all(context, list)).await?;
    rows.sort_by_key(|(_, row, _)| (row.posted_at, row.transfer.id.0));
    if list.newest {
        rows.reverse();
    }
    let limit = list.limit as usize;
    is_more |= rows.len() > limit;
    let rows: Vec<Vec<Cell>> = rows.into_iter().take(limit).map(|(group, row, by)| posted(group, &row, by)).collect();
    output::print(context.format, &POSTED, &rows)?;
    if is_more {
        output::remark("More rows exist; raise --limit, or narrow the dates with --since and --until");
    }
    Ok(Exit::Done)
}

/// The rows of a page, each with its user, if the page has one for it.
pub(super) fn with_users<'a, T>(rows: &'a [T], by: &[Option<UserName>]) -> impl Iterator<Item = (&'a T, Cell)> {
    rows.iter().enumerate().map(|(place, row)| (row, Cell::maybe(by.get(place).and_then(Option::as_ref))))
}

fn posted(group: GroupId, row: &Posted, by: Cell) -> Vec<Cell> {
    let transfer = &row.transfer;
    vec![
        Cell::text(group),
        Cell::text(transfer.id),
        Cell::number(transfer.debit),
        Cell::number(transfer.credit),
        Cell::number(transfer.amount),
        Cell::number(transfer.ledger),
        Cell::number(transfer.code),
        Cell::number(transfer.user_data_128),
        Cell::wide(transfer.user_data_64),
        Cell::number(transfer.user_data_32),
        Cell::moment(row.posted_at),
        Cell::maybe(row.transaction.map(|txn| txn.id)),
        by,
    ]
}

fn pending(row: &PendingTransfer, by: Cell) -> Vec<Cell> {
    let transfer = &row.transfer;
    vec![
        Cell::text(transfer.id),
        Cell::number(transfer.debit),
        Cell::number(transfer.credit),
        Cell::number(transfer.amount),
        Cell::number(transfer.code),
        Cell::moment(row.made_at),
        row.timeout.map_or(Cell::None, |timeout| Cell::number(timeout.0)),
        Cell::text(row.state),
        row.ended_at.map_or(Cell::None, Cell::moment),
        Cell::number(row.posted),
        by,
    ]
}

fn balances(row: &BalancesAt, posted: Option<&Posted>) -> Vec<Cell> {
    let transaction = posted.and_then(|posted| posted.transaction);
    let posted = posted.map(|posted| &posted.transfer);
    let is_debit = posted.is_some_and(|transfer| transfer.debit == row.account);
    let other = posted.map(|transfer| if is_debit { transfer.credit } else { transfer.debit });
    let amount = posted.map(|transfer| Balance { negative: is_debit, magnitude: transfer.amount });
    vec![
        Cell::text(row.transfer),
        Cell::moment(row.at),
        other.map_or(Cell::None, Cell::number),
        amount.map_or(Cell::None, Cell::number),
        Cell::number(row.balance()),
        Cell::number(row.debits_posted),
        Cell::number(row.credits_posted),
        Cell::number(row.debits_pending),
        Cell::number(row.credits_pending),
        Cell::maybe(transaction.map(|txn| txn.id)),
    ]
}
