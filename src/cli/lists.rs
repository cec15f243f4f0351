//! `drachma transfer list` and the history of a raw account.

use std::collections::BTreeMap;
use std::fmt::Display;

use clap::Args;
use drachma_client::Status;
use drachma_client::books::{Ledger, Line, Receipt};
use drachma_formats::date;
use drachma_formats::json::{BalanceChange, PendingTransfer, PostedTransfer};
use drachma_formats::literals::{Word, read};
use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::model::{
    BalancesAt, Cursor, Filter, LIST_LIMIT, List, ListOf, Listed, ListedRows, Posted, Reason, Sides, UserName,
};
use drachma_protocol::time::Date;

use super::exit::{Failure, Outcome};
use super::paging::{self, TransferKey};
use super::{Context, advice};
use crate::named::{LedgerArg, request, rows};

/// `drachma transfer list`. A transfer must satisfy all conditions.
#[derive(Args, Clone, Debug)]
#[command(group = clap::ArgGroup::new("of").required(true).multiple(true))]
pub struct ListArgs {
    /// Posted transfers of this account
    #[arg(long, value_name = "ACCOUNT", group = "of")]
    pub account: Option<Word>,
    /// List this account's pending transfers instead, including ended ones
    #[arg(long, value_name = "ACCOUNT", group = "of", conflicts_with = "account")]
    pub pending: Option<Word>,
    /// List the transfers and holds of the named transactions with this reference instead; --limit counts transactions
    #[arg(long, value_name = "TEXT", group = "of", conflicts_with_all = NOT_WITH_REFERENCE)]
    pub reference: Option<String>,
    /// Only transfers with this code
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u16>)]
    pub code: Option<u16>,
    /// Only transfers with this 128-bit user value
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u128>)]
    pub user_data_128: Option<u128>,
    /// Only transfers with this 64-bit user value
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u64>)]
    pub user_data_64: Option<u64>,
    /// Only transfers with this 32-bit user value
    #[arg(long, value_name = "N", group = "of", value_parser = read::<u32>)]
    pub user_data_32: Option<u32>,
    /// Only transfers in this ledger; needs one of the other conditions
    #[command(flatten)]
    pub ledger: LedgerArg,
    /// Which page
    #[command(flatten)]
    pub page: ListPage,
}

const NOT_WITH_REFERENCE: [&str; 9] =
    ["account", "pending", "code", "user_data_128", "user_data_64", "user_data_32", "newest", "since", "until"];

impl ListArgs {
    /// Checks its words.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.ledger.check(self.account.iter().chain(&self.pending))
    }
}

/// A page of a list.
#[derive(Args, Clone, Debug)]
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
    /// Continue from the cursor that the previous page printed; keep the other options
    #[arg(long, value_name = "CURSOR")]
    pub from: Option<String>,
    /// Maximum number of rows
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
}

/// `drachma account statement`.
#[derive(Args, Clone, Debug)]
pub struct HistoryArgs {
    /// The account
    pub account: Word,
    /// Its ledger
    #[command(flatten)]
    pub ledger: LedgerArg,
    /// Select the period by effective dates; the order stays that of posting. Needs a ledger with a name
    #[arg(long)]
    pub effective: bool,
    /// Which page
    #[command(flatten)]
    pub page: ListPage,
}

/// The minimum number of rows that a list of all groups requests at once: it must read all rows of its last date.
const SMALLEST_PAGE: u32 = 256;

/// A posted transfer with the group that listed it, and its user.
type Posting = (GroupId, Posted, Option<UserName>);

/// Postings by id and date.
type Changes = BTreeMap<(TransferId, Date), Option<Posted>>;

/// Lists posted or pending transfers.
///
/// # Errors
/// Exit status 1 if the account does not exist, 2 if the page is invalid, 3 if a group does not respond in time.
pub async fn transfers(context: &Context, args: &ListArgs) -> Outcome {
    if let Some(reference) = &args.reference {
        return search(context, reference, args).await;
    }
    let ListArgs { code, user_data_128, user_data_64, user_data_32, ref page, .. } = *args;
    if user_data_128 == Some(0) || user_data_64 == Some(0) || user_data_32 == Some(0) {
        return Err(Failure::usage("user data 0 means none, and cannot be listed"));
    }
    let named = match args.ledger.named() {
        Some(ledger) => Some(context.books.ledger(&ledger, Some(context.timeout)).await?),
        None => None,
    };
    let id = async |word: &Option<Word>| match word {
        Some(word) => context.account_id(&args.ledger, word).await.map(Some),
        None => Ok(None),
    };
    let filter = Filter {
        account: id(&args.account).await?,
        ledger: named.as_ref().map(|ledger| ledger.number).or(args.ledger.number()),
        code,
        user_data_128: user_data_128.unwrap_or(0),
        user_data_64: user_data_64.unwrap_or(0),
        user_data_32: user_data_32.unwrap_or(0),
    };
    let of = id(&args.pending).await?.map_or(ListOf::Matching(filter), ListOf::Pending);
    show(context, of, filter, page, named.as_ref()).await
}

/// Lists the transfers of the transactions with a reference.
async fn search(context: &Context, reference: &str, args: &ListArgs) -> Outcome {
    let (books, timeout) = (&context.books, Some(context.timeout));
    let ledger = match &args.ledger.ledger {
        Some(ledger) => Some(books.ledger(&request::ledger(ledger), timeout).await?.number),
        None => None,
    };
    let (from, limit) = (paging::cursor(&args.page.from)?, args.page.limit);
    let (mut found, next) =
        paging::collect(from, limit, async |page| books.search(Some(reference), page, timeout).await).await?;
    found.sort_by_key(|receipt| receipt.at);
    let is_wanted = |line: &&Line| ledger.is_none_or(|ledger| line.ledger.number == ledger);
    let rows =
        |it: &Receipt| Vec::from_iter(it.transfers.iter().filter(is_wanted).map(|line| rows::transfer(it, line)));
    paging::print(context, found.iter().flat_map(rows).collect(), next)
}

/// Shows an account's balances after each change, with the transfers posted: an account statement.
///
/// # Errors
/// See [`transfers`].
pub async fn history(context: &Context, account: AccountId, page: &ListPage) -> Outcome {
    show(context, ListOf::Balances(account), Filter::default(), page, None).await
}

/// Shows a page. Nodes do not filter pending transfers, so `filter` does. With a ledger, the rows have names.
async fn show(context: &Context, of: ListOf, filter: Filter, page: &ListPage, named: Option<&Ledger>) -> Outcome {
    let ListPage { newest, since, until, ref from, limit } = *page;
    if since.zip(until).is_some_and(|(since, until)| since >= until) {
        return Err(Failure::usage("--since must be before --until"));
    }
    let list = List { of, newest, since: since.map(Date), until: until.map(Date), from: None, limit };
    match of.account() {
        Some(account) => show_one(context, List { from: paging::cursor(from)?, ..list }, filter, account, named).await,
        // Merges the lists of all groups by date.
        None => {
            let after = paging::cursor(from)?;
            let (rows, next) = paging::first(context.between_moves(|| of_all(context, &list, after)).await?, limit);
            show_posted(context, rows.concat(), next, named).await
        }
    }
}

/// One page from one group.
async fn page(context: &Context, group: GroupId, list: &List) -> Result<Listed, Failure> {
    let asked = List { limit: list.limit.min(LIST_LIMIT), ..list.clone() };
    let found = context.client.list(group, asked, Some(context.timeout)).await;
    found.map_err(|status| match (status, list.of.account()) {
        (Status::Denied, Some(account)) => super::rights::denied(format!("read account {account}")),
        (Status::Denied, None) => super::rights::denied("read transfers".to_owned()),
        (Status::Rejected(Reason::NoSuchAccount), Some(account)) => advice::no_account(account),
        (Status::Rejected(Reason::NoHistory), Some(account)) => {
            Failure::failed(format!("account {account} was created without --history"))
                .hint("`transfer list --account` shows its transfers; only `account create --history` records balances")
        }
        (drachma_client::Client::BAD_CURSOR, _) => paging::wrong_cursor(),
        (_, account) => {
            let group = account.and_then(|account| context.client.group_of(account)).unwrap_or(group);
            Failure::unavailable(format!("timed out reading from {group}: {status:?}"))
                .hint("`drachma status` shows why")
        }
    })
}

/// The requested number of rows of an account, page by page, and the cursor after them. Of pending transfers, only those
/// that match `filter`.
pub(crate) async fn pages_of(
    context: &Context,
    account: AccountId,
    mut list: List,
    filter: Filter,
) -> Result<(Vec<Listed>, Option<Cursor>), Failure> {
    let group = context.client.group_of(account).ok_or_else(|| advice::no_account(account))?;
    let mut pages = Vec::new();
    loop {
        let mut found = page(context, group, &list).await?;
        if let ListedRows::Pending(rows) = &mut found.rows {
            let mut matches = rows.iter().map(|row| filter.matches(&row.transfer));
            found.by.retain(|_| matches.next() == Some(true));
            rows.retain(|row| filter.matches(&row.transfer));
        }
        list.limit = list.limit.saturating_sub(u32::try_from(found.rows.len()).unwrap_or(u32::MAX));
        list.from = found.next.take();
        pages.push(found);
        if list.from.is_none() || list.limit == 0 {
            return Ok((pages, list.from));
        }
    }
}

async fn show_one(
    context: &Context,
    list: List,
    filter: Filter,
    account: AccountId,
    named: Option<&Ledger>,
) -> Outcome {
    let of = list.of;
    let (pages, next) = pages_of(context, account, list, filter).await?;
    let group = context.client.group_of(account).ok_or_else(|| advice::no_account(account))?;
    match of {
        ListOf::Pending(_) => {
            let rows = rows_of(&pages, |rows| if let ListedRows::Pending(rows) = rows { rows } else { &[] });
            match named {
                Some(ledger) => show_named(context, ledger, rows.map(|(row, _)| row.into()).collect(), next).await,
                None => paging::print(context, rows.map(|(row, by)| PendingTransfer::new(row, by)).collect(), next),
            }
        }
        ListOf::Balances(_) => {
            let changes = changes(context, account, &pages).await?;
            let rows = rows_of(&pages, balances)
                .map(|(row, _)| BalanceChange::new(row, changes.get(&(row.transfer, row.at)).and_then(Option::as_ref)));
            paging::print(context, rows.collect(), next)
        }
        _ => {
            show_posted(context, rows_of(&pages, posted).map(|(row, by)| (group, *row, by)).collect(), next, named)
                .await
        }
    }
}

async fn show_posted(
    context: &Context,
    rows: Vec<Posting>,
    next: Option<impl Display>,
    named: Option<&Ledger>,
) -> Outcome {
    let raw = |(group, row, by): Posting| PostedTransfer::new(group, &row, by);
    match named {
        Some(ledger) => show_named(context, ledger, rows.iter().map(|(_, row, _)| row.into()).collect(), next).await,
        None => paging::print(context, rows.into_iter().map(raw).collect(), next),
    }
}

async fn show_named(
    context: &Context,
    ledger: &Ledger,
    rows: Vec<rows::Listed>,
    next: Option<impl Display>,
) -> Outcome {
    paging::print(context, rows::listed(&context.books, ledger, &rows, context.timeout).await?, next)
}

/// The rows of one kind in these pages, each with its user.
fn rows_of<'a, T: 'a>(
    pages: &'a [Listed],
    kind: fn(&ListedRows) -> &[T],
) -> impl Iterator<Item = (&'a T, Option<UserName>)> {
    pages.iter().flat_map(move |page| with_users(kind(&page.rows), &page.by))
}

fn posted(rows: &ListedRows) -> &[Posted] {
    if let ListedRows::Posted(rows) = rows { rows } else { &[] }
}

fn balances(rows: &ListedRows) -> &[BalancesAt] {
    if let ListedRows::Balances(rows) = rows { rows } else { &[] }
}

/// The transfers posted at the changes in these rows, by id and date. Reserved and released amounts are not included.
/// `None` if different transfers have both in common.
async fn changes(context: &Context, account: AccountId, pages: &[Listed]) -> Result<Changes, Failure> {
    let rows = pages.iter().flat_map(|page| balances(&page.rows));
    let dates = rows.map(|row| row.at);
    let (Some(first), Some(Date(last))) = (dates.clone().min(), dates.max()) else { return Ok(Changes::new()) };
    let until = Some(Date(last.saturating_add(1)));
    let of = ListOf::Account(account);
    let list = List { of, newest: false, since: Some(first), until, from: None, limit: u32::MAX };
    let (pages, _) = pages_of(context, account, list, Filter::default()).await?;
    let mut changes = Changes::new();
    for (row, _) in rows_of(&pages, posted) {
        changes.entry((row.transfer.id, row.posted_at)).or_insert(Some(*row)).take_if(|it| it.transfer != row.transfer);
    }
    Ok(changes)
}

/// The first `list.limit + 1` transfers of all groups after a key, in the order of the list. The two sides of a transfer
/// become one row. Several transfers have one key if a client has used a derived id.
///
/// A group's rows are only nearly in the order of their dates. So each group is read to its end, but the period shrinks
/// as soon as enough rows are known, and the group skips the rows outside it.
async fn of_all(
    context: &Context,
    list: &List,
    after: Option<TransferKey>,
) -> Result<Vec<(TransferKey, Vec<Posting>)>, Failure> {
    let (newest, wanted) = (list.newest, (list.limit as usize).saturating_add(1));
    let mut list = List { limit: list.limit.saturating_add(1).max(SMALLEST_PAGE), ..list.clone() };
    let end_with = |list: &mut List, key: &TransferKey, is_latest: bool| match is_latest {
        true => list.until = Some(list.until.unwrap_or(Date(u64::MAX)).min(Date(key.date.0.saturating_add(1)))),
        false => list.since = list.since.max(Some(key.date)),
    };
    after.iter().for_each(|after| end_with(&mut list, after, newest));
    let mut found: BTreeMap<TransferKey, Vec<Posting>> = BTreeMap::new();
    for group in &context.topology().groups {
        loop {
            let Listed { rows: ListedRows::Posted(rows), next, by } = page(context, group.id, &list).await? else {
                return Err(Failure::unavailable("unexpected response from a node; does it run another version?"));
            };
            for (row, by) in with_users(&rows, &by) {
                let key = TransferKey::new(row.posted_at, &row.transfer);
                let is_after = after.is_none_or(|after| if newest { key < after } else { key > after });
                if is_after {
                    add_side(found.entry(key).or_default(), (group.id, *row, by));
                }
                if found.len() > wanted {
                    if newest {
                        found.pop_first()
                    } else {
                        found.pop_last()
                    };
                }
            }
            let last = if newest { found.first_key_value() } else { found.last_key_value() };
            last.iter().filter(|_| found.len() == wanted).for_each(|(key, _)| end_with(&mut list, key, !newest));
            list.from = next;
            if list.from.is_none() {
                break;
            }
        }
    }
    Ok(if newest { found.into_iter().rev().collect() } else { found.into_iter().collect() })
}

/// Adds a row to those with its key. Credit sides only count while no debit side is known.
fn add_side(rows: &mut Vec<Posting>, new: Posting) {
    let is_credit = |(_, row, _): &Posting| row.sides == Sides::Credit;
    rows.push(new);
    if !rows.iter().all(is_credit) {
        rows.retain(|row| !is_credit(row));
    }
}

/// The rows of a page, each with its user, if the page has one for it.
pub(crate) fn with_users<'a, T>(
    rows: &'a [T],
    by: &[Option<UserName>],
) -> impl Iterator<Item = (&'a T, Option<UserName>)> {
    rows.iter().enumerate().map(|(place, row)| (row, by.get(place).cloned().flatten()))
}
