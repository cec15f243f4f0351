//! Answers the [calls of reports](drachma_protocol::message::report) from the applied state, a page at a time.
//!
//! Nothing is frozen for a reader. Instead, each page of accounts reports the length of the log of postings when it was
//! read. So a later page can subtract exactly those postings beyond the cut that each account included then. Accounts
//! and rows have the same positions on all replicas, so each page may come from a different replica.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use drachma_protocol::ids::{AccountId, Epoch};
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::message::report::{
    BeyondPass, LinesPage, PageLine, PostingsPass, ReportAnswer, ReportCall, ReportPageRequest, ReportPass,
    SORTED_LIMIT, SortedPage, SortedPass,
};
use drachma_protocol::model::{AccountName, GroupBy, Grouping, LineKey, PostedTransfer, Sides, Turnover};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, DateBasis, Timestamp};
use drachma_protocol::wire::codec::{Nothing, from_slice};

use super::names::AccountNameCache;
use crate::Ledger;
use crate::history::attribute::Attribute;
use crate::history::posted::PostedRow;
use crate::lsm::attribute_index::Indexed;
use crate::lsm::dates::DateBounds;
use crate::lsm::effort;
use crate::lsm::row_log::RowScanner;
use crate::shards::AccountRef;
use crate::shards::accounts::{AccountLookup, Residence};
use crate::state::LedgerState;

/// The steps of a page, for each row that it may read. A step takes about as long as skipping an account, a name, or a
/// run of rows.
const STEPS_PER_ROW: usize = 24;
/// The steps for decoding a row, for finding an account or its name, and for a new line or account in the answer.
const DECODE_STEPS: usize = 12;
const FIND_STEPS: usize = 6;
const ANSWER_STEPS: usize = 16;
/// The steps for searching the index of a run, which may read a page from a file.
const SEARCH_STEPS: usize = 8 * STEPS_PER_ROW;
/// Lines of a chart that can be tried in one step.
const SELECTORS_PER_STEP: usize = 4;

impl Ledger {
    /// Answers a call after about as much work as reading `rows` rows. `names` must be those of the call's ledger, if
    /// it needs any. The user's rights must be checked before.
    ///
    /// # Errors
    /// See [`ReportCall`].
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn answer_report(
        &self,
        call: &ReportCall,
        mut names: Option<&mut AccountNameCache>,
        rows: usize,
    ) -> Result<ReportAnswer, RefusalReason> {
        assert!(!self.is_busy(), "a watermark is only valid between two entries");
        let state = &self.state;
        let request = if let ReportCall::Page(request) = call { Some((request, end_at(self, request)?)) } else { None };
        if let Some(names) = &mut names
            && !names.load(state, rows)?
        {
            return Ok(ReportAnswer::Loading(Nothing {}));
        }
        let Some((request, bookmark)) = request else { return Ok(ReportAnswer::Loaded(Nothing {})) };

        let names = names.as_deref();
        let steps = rows.saturating_mul(STEPS_PER_ROW);
        let page = |grouping| Page::new(state, request, names, grouping, steps);
        let (page, next) = match &request.pass {
            ReportPass::Sorted(pass) => {
                return Ok(sorted_page(state, names.ok_or(RefusalReason::Malformed)?, pass, request.from, steps));
            }
            ReportPass::Accounts(grouping) => {
                let mut page = page(grouping);
                let next = page.accounts();
                (page, next)
            }
            ReportPass::Beyond(pass) => {
                let end = pass.readings.iter().map(|(_, posted)| *posted).max().unwrap_or(0);
                if end > state.history.posted().len() {
                    return Err(RefusalReason::Lagging);
                }
                let mut page = page(&pass.grouping);
                let next = page.beyond(pass, request.from.max(bookmark.posted)..end);
                (page, next)
            }
            ReportPass::Postings(pass) => {
                let mut page = page(&pass.grouping);
                let next = page.postings(pass);
                (page, next)
            }
        };
        effort::spend((steps - page.steps) * effort::ROW / STEPS_PER_ROW);
        Ok(next.map_or_else(ReportAnswer::Missing, |next| page.end(next)))
    }
}

/// Where the history ended at the bookmark, if this replica has the same shards and accounts, and all their rows below
/// the cut.
fn end_at(ledger: &Ledger, request: &ReportPageRequest) -> Result<HistoryCursor, RefusalReason> {
    let (epoch, end): (Epoch, HistoryCursor) =
        from_slice(request.bookmark.as_bytes()).map_err(|_| RefusalReason::Malformed)?;
    let own = planted!(Bug::ReportOfAnyEpoch => epoch, else ledger.view().map().epoch);
    if own > epoch {
        return Err(RefusalReason::Moved);
    }
    if own < epoch || ledger.timeline().watermark().timestamp < request.cut {
        Err(RefusalReason::Lagging)
    } else {
        Ok(end)
    }
}

/// Where the next page begins, if there is one; or the account whose line is unknown.
type NextPage = Result<Option<u64>, AccountId>;

/// A page of sums that is being computed.
struct Page<'a> {
    state: &'a LedgerState,
    request: &'a ReportPageRequest,
    names: Option<&'a AccountNameCache>,
    grouping: &'a Grouping,
    needs_codes: bool,
    /// All sums of each line, and those of the period.
    lines: BTreeMap<LineKey<&'a str>, (Turnover, Turnover)>,
    steps: usize,
}

/// The postings that a pass may want.
struct Window {
    positions: Range<u64>,
    timestamps: Range<Timestamp>,
    dates: RangeInclusive<Date>,
    dated: DateBasis,
    code: Option<u16>,
}

impl<'a> Page<'a> {
    fn new(
        state: &'a LedgerState,
        request: &'a ReportPageRequest,
        names: Option<&'a AccountNameCache>,
        grouping: &'a Grouping,
        steps: usize,
    ) -> Page<'a> {
        let needs_codes = grouping.by == GroupBy::Code || grouping.chart.iter().any(|selector| selector.code.is_some());
        Page { state, request, names, grouping, needs_codes, lines: BTreeMap::new(), steps }
    }

    fn spend(&mut self, steps: usize) {
        self.steps = self.steps.saturating_sub(steps);
    }

    fn locate(&mut self, account: AccountId) -> Result<AccountRef, AccountId> {
        self.spend(FIND_STEPS);
        if let AccountLookup::Local(place) = self.state.shards.lookup(account) { Ok(place) } else { Err(account) }
    }

    fn add(&mut self, account: AccountId, code: u16, sums: Turnover, is_during: bool) -> Result<(), AccountId> {
        let name =
            self.names.filter(|_| account.is_named()).map(|names| names.get(account).ok_or(account)).transpose()?;
        let before = self.lines.len();
        if let Some(key) = self.grouping.line_of(name.filter(|name| !name.is_empty()), code) {
            let (all, during) = self.lines.entry(key).or_default();
            *all += sums;
            if is_during {
                *during += sums;
            }
        }
        let selecting = 1 + self.grouping.chart.len() / SELECTORS_PER_STEP;
        self.spend(selecting + name.map_or(0, |_| FIND_STEPS) + (self.lines.len() - before) * ANSWER_STEPS);
        Ok(())
    }

    /// Sums the current posted balances of the ledger's accounts.
    fn accounts(&mut self) -> NextPage {
        let state = self.state;
        for (place, row) in state.shards.accounts_from(AccountRef::from_number(self.request.from)) {
            if self.steps == 0 {
                return Ok(Some(place.number()));
            }
            self.spend(1);
            let debits = row.balances.debits_posted;
            let credits = row.balances.credits_posted;
            if row.ledger == self.request.ledger && row.residence != Residence::Departed && (debits, credits) != (0, 0)
            {
                self.add(row.id, row.code, Turnover { debits: debits.into(), credits: credits.into() }, false)?;
            }
        }
        Ok(None)
    }

    /// Sums the postings at or above the cut that the pages of accounts have included.
    fn beyond(&mut self, pass: &BeyondPass, positions: Range<u64>) -> NextPage {
        let timestamps = self.request.cut..Timestamp(u64::MAX);
        let dates = Date(0)..=Date(u64::MAX);
        let window = Window { positions, timestamps, dates, dated: DateBasis::Posted, code: None };
        self.read(&window, &|page, position, posted| {
            for (account, sums) in sides(posted) {
                let place = page.locate(account)?;
                let earlier = &pass.readings[..pass.readings.partition_point(|(from, _)| *from <= place.number())];
                if earlier.last().is_some_and(|(_, posted)| position < *posted) {
                    page.add(account, page.state.shards.row(place).code, sums, false)?;
                }
            }
            Ok(())
        })
    }

    /// Sums the postings below the cut that have the requested dates.
    fn postings(&mut self, pass: &PostingsPass) -> NextPage {
        let last = pass.until.filter(|_| !pass.with_later).map_or(u64::MAX, |until| until.0.saturating_sub(1));
        let window = Window {
            positions: self.request.from..self.state.history.posted().len(),
            timestamps: Timestamp(0)..planted!(Bug::ReportBeyondCut => Timestamp(u64::MAX), else self.request.cut),
            dates: pass.since..=Date(last),
            dated: pass.dated,
            code: pass.code,
        };
        self.read(&window, &|page, _, posted| {
            let is_during = pass.until.is_none_or(|until| date(posted, pass.dated) < until);
            for (account, sums) in sides(posted) {
                let place = page.needs_codes.then(|| page.locate(account)).transpose()?;
                page.add(account, place.map_or(0, |place| page.state.shards.row(place).code), sums, is_during)?;
            }
            Ok(())
        })
    }

    /// Calls `each` for the ledger's postings in a window, with their positions and the sides that count. It considers
    /// all runs, because any position can have any date.
    fn read(
        &mut self,
        window: &Window,
        each: &dyn Fn(&mut Self, u64, &PostedTransfer) -> Result<(), AccountId>,
    ) -> NextPage {
        let state = self.state;
        let Range { start: mut next, end } = window.positions.clone();
        let log = state.history.posted();
        let row_owners = state.history.row_owners();
        let mut scan = RowScanner::<PostedRow>::new(log.stored());
        let by = planted!(Bug::RunsByPostingDate => DateBasis::Posted, else window.dated);
        let dates = log.index().dates();
        let is_wanted =
            |runs: &DateBounds| runs.has_dates(&window.dates, by) && runs.has_timestamps(&window.timestamps);
        while next < end && self.steps > 0 {
            let Range { start: run_start, end: run_end } = dates.run_at(next);
            let mut left = next..end;
            let mut run_steps = 1;
            if dates.skip(&mut left, false, is_wanted) {
                next = left.start;
            } else if let Some(code) = window.code {
                // Closing entries are rare, so the index rules out nearly every run.
                let found = log.index().positions_with(run_start, &Attribute::Code(code), Some(&[self.request.ledger]));
                next = found.into_iter().find(|position| *position >= next).unwrap_or(run_end);
                run_steps = SEARCH_STEPS;
            }
            while next < run_end.min(end) && self.steps > 0 {
                self.spend(DECODE_STEPS);
                match scan.once(next) {
                    Some(row) if row.posted.transfer.ledger != self.request.ledger => {}
                    Some(row) if window.code.is_some() && window.code != row.posted.transfer.dated_code() => {}
                    Some(row)
                        if window.timestamps.contains(&row.moment().timestamp)
                            && window.dates.contains(&date(&row.posted, window.dated)) =>
                    {
                        row.counted(next, row_owners).map_or(Ok(()), |posted| each(self, next, &posted))?;
                    }
                    _ => {}
                }
                next += 1;
            }
            self.spend(run_steps);
        }
        Ok((next < end).then_some(next))
    }

    fn end(self, next: Option<u64>) -> ReportAnswer {
        let lines = self.lines.into_iter().map(|(key, (all, during))| PageLine { key: key.owned(), all, during });
        ReportAnswer::Lines(LinesPage { lines: lines.collect(), next, posted: self.state.history.posted().len() })
    }
}

fn date(posted: &PostedTransfer, dated: DateBasis) -> Date {
    if dated == DateBasis::Posted { posted.posted_at } else { posted.effective() }
}

/// The accounts of a posting's sides, and what it adds to each.
fn sides(
    PostedTransfer { transfer, sides, .. }: &PostedTransfer,
) -> impl Iterator<Item = (AccountId, Turnover)> + use<> {
    let amount = transfer.amount.into();
    let none = Turnover::default();
    let debit = (*sides != Sides::Credit).then_some((transfer.debit, Turnover { debits: amount, ..none }));
    let credit = (*sides != Sides::Debit).then_some((transfer.credit, Turnover { credits: amount, ..none }));
    debit.into_iter().chain(credit)
}

/// The first accounts by name among the next chunks of names.
fn sorted_page(
    state: &LedgerState,
    names: &AccountNameCache,
    pass: &SortedPass,
    from: u64,
    steps: usize,
) -> ReportAnswer {
    let limit = pass.limit.min(SORTED_LIMIT) as usize;
    let selector = &pass.selector;
    let after = pass.after.as_ref().map(AccountName::as_str);
    let mut before = pass.before.as_ref().map(AccountName::as_str);
    let mut found = BTreeMap::new();
    let mut spent = 0;
    let mut next = None;
    for chunk in names.from(from) {
        if spent >= steps {
            next = Some(chunk.first);
            break;
        }
        for (name, account) in chunk.iter() {
            spent += 1;
            let is_between = before.is_none_or(|before| name < before) && after < Some(name);
            if !is_between || selector.pattern.as_ref().is_some_and(|pattern| !pattern.matches(name)) {
                continue;
            }
            spent += FIND_STEPS;
            let AccountLookup::Local(place) = state.shards.lookup(account) else { continue };
            if selector.code.is_none_or(|code| code == state.shards.row(place).code) {
                spent += ANSWER_STEPS;
                found.insert(name, place);
            }
            if found.len() > limit {
                before = found.pop_last().map(|(name, _)| name);
            }
        }
    }
    effort::spend(spent * effort::ROW / STEPS_PER_ROW);
    let account =
        |(name, place): (&str, AccountRef)| Some((name.parse().ok()?, state.shards.scope(None).account(place)));
    ReportAnswer::Sorted(SortedPage { accounts: found.into_iter().filter_map(account).collect(), next })
}
