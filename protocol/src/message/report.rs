//! The calls of reports and of sorted lists of accounts. Any replica with a state answers them, a page at a time, and
//! keeps no job: each page may come from another replica. [`Reporter`](crate::stream::report::Reporter) adds them up.

use crate::ids::AccountId;
use crate::model::{Account, AccountName, AccountSelector, Grouping, LineKey, ListCursor, Turnover};
use crate::time::{Date, DateBasis, Timestamp};
use crate::wire::codec::{Nothing, wire_enum, wire_struct};

/// The maximum number of accounts in a [`SortedPage`]: those of a list's page, and one that tells whether more follow.
pub const SORTED_LIMIT: u32 = 1_001;

/// A question to any replica, from a reader of the ledger. At a hole in the history, the replica refuses with
/// `Lagging`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReportCall {
    /// Loads some more names of this ledger's accounts into memory.
    Names(u32),
    /// A page. `Moved` if the group has got or lost a shard or an account since the bookmark, `Lagging` if the replica
    /// has not reached the bookmark or the cut.
    Page(Box<ReportPageRequest>),
}
wire_enum!(ReportCall { 1 => Names, 2 => Page });

impl ReportCall {
    pub fn ledger(&self) -> u32 {
        match self {
            ReportCall::Names(ledger) => *ledger,
            ReportCall::Page(question) => question.ledger,
        }
    }

    /// Whether the replica needs the ledger's names for it.
    pub fn needs_names(&self) -> bool {
        let ReportCall::Page(question) = self else { return true };
        match &question.pass {
            ReportPass::Accounts(grouping)
            | ReportPass::Beyond(BeyondPass { grouping, .. })
            | ReportPass::Postings(PostingsPass { grouping, .. }) => grouping.needs_names(),
            ReportPass::Sorted(_) => true,
        }
    }
}

/// Asks for the next page of a pass over a group.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReportPageRequest {
    pub ledger: u32,
    /// The cut. It must be above the `last` that came with the bookmark.
    pub cut: Timestamp,
    /// From this group's [`GroupPosition`](super::cut::GroupPosition).
    pub bookmark: ListCursor,
    pub pass: ReportPass,
    /// 0 at first, then `next` of the last page. Valid on all replicas of the group.
    pub from: u64,
}
wire_struct!(ReportPageRequest { ledger, cut, bookmark, pass, from });

/// What a series of pages reads.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReportPass {
    /// The totals of the accounts, as they are when each page is read.
    Accounts(Grouping),
    /// The postings that those totals include, although they are not below the cut.
    Beyond(BeyondPass),
    /// The postings below the cut, from a date on.
    Postings(PostingsPass),
    /// The named accounts that come first by their names.
    Sorted(SortedPass),
}
wire_enum!(ReportPass { 1 => Accounts, 2 => Beyond, 3 => Postings, 4 => Sorted });

/// Selects the postings by which the pages of [`ReportPass::Accounts`] were ahead of the cut.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BeyondPass {
    /// How accounts are combined into lines.
    pub grouping: Grouping,
    /// For each of those pages, in order: its `from`, and its [`posted`](LinesPage::posted).
    pub readings: Vec<(u64, u64)>,
}
wire_struct!(BeyondPass { grouping, readings });

/// Selects the postings of a period.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PostingsPass {
    /// How accounts are combined into lines.
    pub grouping: Grouping,
    /// Which date of a posting counts.
    pub dated: DateBasis,
    /// The start of the period, inclusive.
    pub since: Date,
    /// Its end, exclusive.
    pub until: Option<Date>,
    /// Whether the postings after the period are read, too.
    pub with_later: bool,
    /// Only the transfers with this code and an effective date.
    pub code: Option<u16>,
}
wire_struct!(PostingsPass { grouping, dated, since, until, with_later; code });

/// Selects named accounts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SortedPass {
    /// Their names and their code.
    pub selector: AccountSelector,
    /// Only names after this one, in the order of their bytes.
    pub after: Option<AccountName>,
    /// Only names before this one. It may fall from page to page.
    pub before: Option<AccountName>,
    /// The maximum number of accounts; more than [`SORTED_LIMIT`] counts as that.
    pub limit: u32,
}
wire_struct!(SortedPass { selector, after, before, limit });

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReportAnswer {
    /// The replica has all names of the ledger.
    Loaded(Nothing),
    /// It has loaded some names, and done nothing else. Repeat the call.
    Loading(Nothing),
    Lines(LinesPage),
    Sorted(SortedPage),
    /// Its node lacks the memory to load the names. Another replica may have enough.
    NoMemory(Nothing),
    /// The replica lacks this account or its name, so its money has no line.
    Missing(AccountId),
}
wire_enum!(ReportAnswer { 1 => Loaded, 2 => Loading, 3 => Lines, 4 => Sorted, 5 => NoMemory, 6 => Missing });

/// The sums over some accounts or postings.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LinesPage {
    /// The lines that have any, each once.
    pub lines: Vec<PageLine>,
    /// Where the next page begins; `None` after the last.
    pub next: Option<u64>,
    /// The length of the group's log of postings when the page was read.
    pub posted: u64,
}
wire_struct!(LinesPage { lines, next, posted });

/// The sums of one line within a page.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PageLine {
    pub key: LineKey,
    /// The sum of everything that the page has read.
    pub all: Turnover,
    /// The part of it that lies in the period of a [`PostingsPass`].
    pub during: Turnover,
}
wire_struct!(PageLine { key, all, during });

/// The first accounts by name among those that a page has examined. Pages may overlap.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SortedPage {
    pub accounts: Vec<(AccountName, Account)>,
    /// Where the next page begins; `None` after the last.
    pub next: Option<u64>,
}
wire_struct!(SortedPage { accounts, next });
