//! Computes a report, or a sorted page of accounts, from all groups at one cut, without IO.
//!
//! 1. A replica of each group loads the ledger's names. That may take long, so it comes before the cut.
//! 2. The leaders give the cut; for a period that has ended, once their watermarks have passed its end.
//! 3. They advance their watermarks to the cut.
//! 4. Any replicas return pages. The totals of the accounts, less the postings that are not below the cut, are the
//!    totals at the cut. Those, less the postings since a date, are the totals at that date.
//!
//! Names that appear only after the period drop out at the end, but may be too many to keep until then. The report then
//! restarts and goes *forward*: it adds up the named lines from the first posting to the period's end. That misses
//! nothing, because the opening accounts, whose balances have no postings, have no names.
//!
//! The report also restarts if a shard or an account moves meanwhile.

use std::collections::BTreeMap;

use crate::ids::{AccountId, GroupId};
use crate::message::client::Response;
use crate::message::cut::{CutAnswer, CutRequest, cut_after};
use crate::message::report::{
    BeyondPass, LinesPage, PostingsPass, ReportAnswer, ReportCall, ReportPageRequest, ReportPass, SORTED_LIMIT,
    SortedPass,
};
use crate::model::{
    Account, AccountName, AccountSelector, Grouping, LINES_LIMIT, LineKey, LineSums, ListCursor, Turnover,
};
use crate::planted::planted;
use crate::progress::fraction;
use crate::time::{Date, DateBasis, Moment, Timestamp};

/// The maximum number of lines before the last page. Those whose postings all follow the period drop out at the end.
const UNFINISHED_LINES_LIMIT: usize = 4 * LINES_LIMIT;

/// Asks for the sums of a ledger's accounts, by line. The opening accounts of `[data_set]` count at the date 0.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SumsRequest {
    pub ledger: u32,
    /// How accounts are combined into lines.
    pub grouping: Grouping,
    /// The start of the period, inclusive.
    pub since: Option<Date>,
    /// Its end, exclusive. It must not be before the start.
    pub until: Option<Date>,
    /// Which date of a posting counts.
    pub dated: DateBasis,
    /// Whether the sums before the period are wanted.
    pub balances: bool,
    /// Transfers with this code and an effective date are also summed as [`LineSums::closing_entries`].
    pub closing_code: Option<u16>,
}

impl SumsRequest {
    /// The start, unless nothing lies before it.
    fn start(&self) -> Option<Date> {
        self.since.filter(|since| *since > Date(0))
    }

    /// A period without a start is everything but the later postings.
    fn needs_accounts(&self) -> bool {
        self.balances || self.start().is_none()
    }

    /// The pass that goes forward from a date to the start of the period, or else to its end.
    fn forward(&self, since: Date) -> ReportPass {
        let grouping = self.grouping.clone();
        let until = self.start().filter(|_| since == Date(0)).or(self.until);
        ReportPass::Postings(PostingsPass { grouping, dated: self.dated, since, until, with_later: false, code: None })
    }

    fn postings(&self) -> Option<ReportPass> {
        let since = self.start().or(self.until)?;
        let with_later = self.needs_accounts();
        let SumsRequest { dated, until, .. } = *self;
        let grouping = self.grouping.clone();
        Some(ReportPass::Postings(PostingsPass { grouping, dated, since, until, with_later, code: None }))
    }

    /// The last pass, which finds the period's closing entries.
    fn closing_entries(&self) -> Option<ReportPass> {
        Some(ReportPass::Postings(PostingsPass {
            code: Some(self.closing_code?),
            grouping: self.grouping.clone(),
            dated: self.dated,
            since: self.since.unwrap_or_default(),
            until: self.until,
            with_later: false,
        }))
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReportSums {
    /// The report includes exactly the postings below this timestamp.
    pub cut: Timestamp,
    /// Whether no posting can join the period: it goes by the dates of posting, and has ended in all groups.
    pub is_complete: bool,
    /// The lines with any sums; at most [`LINES_LIMIT`]. Without `balances`, those before the period are zero.
    pub lines: BTreeMap<LineKey, LineSums>,
}

/// Asks for a ledger's named accounts, in the order of the bytes of their names.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SortedRequest {
    pub ledger: u32,
    pub selector: AccountSelector,
    /// The last name of the page before.
    pub after: Option<AccountName>,
    /// The maximum number of accounts; more than 1,000 counts as that.
    pub limit: u32,
}

impl SortedRequest {
    /// The number of accounts to fetch: one more than the page holds, which shows whether more follow.
    fn wanted(&self) -> u32 {
        self.limit.min(SORTED_LIMIT - 1) + 1
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SortedAccounts {
    /// It lacks no account that was created below this timestamp, and its balances are no older. They are no snapshot.
    pub cut: Timestamp,
    /// The accounts, in order.
    pub accounts: Vec<(AccountName, Account)>,
    pub has_more: bool,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReporterRequest {
    /// Ask any replica with a state, and another one after any refusal but `Moved`. Prefer the same one, because each
    /// loads names for itself.
    Replica(ReportCall),
    /// Ask the leader.
    Leader(CutRequest),
}

/// What the driver of a reporter does next.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReporterStep {
    /// Ask these groups, and pass their answers to [`Reporter::on_answers`].
    Ask(Vec<(GroupId, ReporterRequest)>),
    /// The result of [`Reporter::sums`].
    Summed(ReportSums),
    /// The result of [`Reporter::sorted`].
    Sorted(SortedAccounts),
    /// Pause, get a newer shard map, and call [`Reporter::begin`]: something has moved, or a group has not answered.
    Remap,
}

/// Why there is no result.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ReportError {
    /// It would have more than [`LINES_LIMIT`] lines.
    #[error(
        "the report has more than {LINES_LIMIT} lines; lower its depth, narrow it by a pattern, or use `drachma ledger report`"
    )]
    TooManyLines,
    /// The replica that was asked has no memory for the ledger's names.
    #[error(
        "the nodes of {0} lack the memory for the ledger's names; give them more, add a read-only member, or report by code or \
         from a backup"
    )]
    NoMemory(GroupId),
    /// A replica lacks an account that has postings, or its name.
    #[error("the history lacks the creation of account {0}, so its money has no line; run `drachma cluster audit`")]
    Missing(AccountId),
    /// The sums contradict each other, so the history lacks postings.
    #[error("the postings do not add up to the accounts' totals; run `drachma cluster audit`")]
    Unbalanced,
    /// An answer does not fit its question.
    #[error("a node has answered with something other than what was requested")]
    Protocol,
}

/// Computes one report or page.
#[derive(Clone, Debug)]
pub struct Reporter {
    shards: usize,
    job: Job,
    groups: Vec<GroupId>,
    phase: Phase,
    cut: Timestamp,
    /// The groups that have more pages.
    open: Vec<GroupScan>,
    progress: Option<f64>,
}

/// A request, and what was found so far.
#[derive(Clone, Debug)]
enum Job {
    Sums {
        request: SumsRequest,
        /// The end of the period, if it has passed.
        ended: Option<Date>,
        /// Whether the named lines are added up from the first posting on.
        goes_forward: bool,
        lines: BTreeMap<LineKey, LineSums>,
    },
    Sorted {
        request: SortedRequest,
        accounts: BTreeMap<AccountName, Account>,
    },
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Names,
    Cut,
    Advancing,
    Pages,
}

/// The progress of reading one group.
#[derive(Clone, Debug)]
struct GroupScan {
    group: GroupId,
    bookmark: ListCursor,
    pass: ReportPass,
    from: u64,
    /// See [`BeyondPass::readings`].
    readings: Vec<(u64, u64)>,
}

impl Reporter {
    /// A report on a cluster with this many shards. If its period ends by `today`, the driver's date, it waits until
    /// that is so in all groups.
    pub fn sums(shards: usize, request: SumsRequest, today: Date) -> Reporter {
        let ended = request.until.filter(|until| *until <= today);
        Reporter::new(shards, Job::Sums { request, ended, goes_forward: false, lines: BTreeMap::new() })
    }

    /// A sorted page of accounts.
    pub fn sorted(shards: usize, request: SortedRequest) -> Reporter {
        Reporter::new(shards, Job::Sorted { request, accounts: BTreeMap::new() })
    }

    fn new(shards: usize, job: Job) -> Reporter {
        Reporter {
            shards,
            job,
            groups: Vec::new(),
            phase: Phase::Names,
            cut: Timestamp(0),
            open: Vec::new(),
            progress: None,
        }
    }

    /// While it reads postings: the fraction of them that the slowest group has passed. Each pass begins anew.
    pub fn progress(&self) -> Option<f64> {
        self.progress
    }

    /// Begins, and drops what an earlier attempt has found. `groups` are those that own shards, as far as the driver
    /// knows.
    pub fn begin(&mut self, groups: &[GroupId]) -> ReporterStep {
        self.groups = groups.to_vec();
        let needs_names = match &mut self.job {
            Job::Sums { request, lines, .. } => {
                lines.clear();
                request.grouping.needs_names()
            }
            Job::Sorted { accounts, .. } => {
                accounts.clear();
                true
            }
        };
        if needs_names { self.request_names() } else { self.request_cut() }
    }

    /// Takes the answers to the last [`ReporterStep::Ask`], in its order; `None` after `Moved`, or if the driver has
    /// given up.
    ///
    /// # Errors
    /// If there will be no result.
    pub fn on_answers(&mut self, answers: Vec<Option<Response>>) -> Result<ReporterStep, ReportError> {
        self.progress = None;
        let Some(answers) = answers.into_iter().collect::<Option<Vec<Response>>>() else {
            return Ok(ReporterStep::Remap);
        };
        match self.phase {
            Phase::Names => {
                let mut is_loaded = true;
                for (group, answer) in self.groups.iter().zip(answers) {
                    is_loaded &= matches!(replica_answer(*group, answer)?, ReportAnswer::Loaded(_));
                }
                Ok(if is_loaded { self.request_cut() } else { self.request_names() })
            }
            Phase::Cut => self.on_cut(answers),
            Phase::Advancing => self.request_pages(),
            Phase::Pages if answers.len() != self.open.len() => Err(ReportError::Protocol),
            Phase::Pages => {
                for (scan, answer) in std::mem::take(&mut self.open).into_iter().zip(answers) {
                    let answer = replica_answer(scan.group, answer)?;
                    if matches!(scan.pass, ReportPass::Postings(_))
                        && let ReportAnswer::Lines(LinesPage { next: Some(next), posted, .. }) = &answer
                    {
                        self.progress = Some(fraction(*next, *posted).min(self.progress.unwrap_or(1.0)));
                    }
                    self.open.extend(self.job.add(scan, answer)?);
                }
                if self.job.switch_to_forward()? { Ok(self.begin(&self.groups.clone())) } else { self.request_pages() }
            }
        }
    }

    fn request_from_all(&mut self, phase: Phase, request: &ReporterRequest) -> ReporterStep {
        self.phase = phase;
        ReporterStep::Ask(self.groups.iter().map(|group| (*group, request.clone())).collect())
    }

    fn request_names(&mut self) -> ReporterStep {
        self.request_from_all(Phase::Names, &ReporterRequest::Replica(ReportCall::Names(self.job.ledger())))
    }

    fn request_cut(&mut self) -> ReporterStep {
        let ended = if let Job::Sums { ended, .. } = self.job { ended } else { None };
        let date = planted!(Bug::ReportBeforePeriodEnds => Date(0), else ended.unwrap_or_default());
        self.request_from_all(
            Phase::Cut,
            &ReporterRequest::Leader(CutRequest::Reach(Moment { date, ..Moment::default() })),
        )
    }

    fn on_cut(&mut self, answers: Vec<Response>) -> Result<ReporterStep, ReportError> {
        let position =
            |answer| if let Response::Cut(CutAnswer::Now(position)) = answer { Some(position) } else { None };
        let positions: Vec<_> =
            answers.into_iter().map(position).collect::<Option<_>>().ok_or(ReportError::Protocol)?;
        let Some(cut) = cut_after(positions.iter(), self.shards) else { return Ok(ReporterStep::Remap) };
        let pass = self.job.first_pass();
        let scans = self.groups.iter().zip(positions).map(|(group, position)| GroupScan {
            group: *group,
            bookmark: position.bookmark,
            pass: pass.clone(),
            from: 0,
            readings: Vec::new(),
        });
        self.cut = cut;
        self.open = scans.collect();
        let reach = CutRequest::Reach(Moment { timestamp: cut, ..Moment::default() });
        Ok(self.request_from_all(Phase::Advancing, &ReporterRequest::Leader(reach)))
    }

    fn request_pages(&mut self) -> Result<ReporterStep, ReportError> {
        self.phase = Phase::Pages;
        if self.open.is_empty() {
            return self.job.finish(self.cut);
        }
        let ledger = self.job.ledger();
        let cut = self.cut;
        let request = |scan: &GroupScan| {
            let bookmark = scan.bookmark.clone();
            let pass = scan.pass.clone();
            let request = ReportPageRequest { ledger, cut, bookmark, pass, from: scan.from };
            (scan.group, ReporterRequest::Replica(ReportCall::Page(Box::new(request))))
        };
        Ok(ReporterStep::Ask(self.open.iter().map(request).collect()))
    }
}

fn replica_answer(group: GroupId, answer: Response) -> Result<ReportAnswer, ReportError> {
    match answer {
        Response::Report(ReportAnswer::NoMemory(_)) => Err(ReportError::NoMemory(group)),
        Response::Report(ReportAnswer::Missing(account)) => Err(ReportError::Missing(account)),
        Response::Report(answer) => Ok(answer),
        _ => Err(ReportError::Protocol),
    }
}

impl Job {
    fn ledger(&self) -> u32 {
        match self {
            Job::Sums { request, .. } => request.ledger,
            Job::Sorted { request, .. } => request.ledger,
        }
    }

    fn first_pass(&self) -> ReportPass {
        match self {
            Job::Sums { request, goes_forward: true, .. } => request.forward(Date(0)),
            Job::Sums { request, .. } => match request.postings() {
                Some(postings) if !request.needs_accounts() => postings,
                _ => ReportPass::Accounts(request.grouping.clone()),
            },
            Job::Sorted { request, .. } => {
                let selector = request.selector.clone();
                let after = request.after.clone();
                ReportPass::Sorted(SortedPass { selector, after, before: None, limit: request.wanted() })
            }
        }
    }

    /// Whether it has too many lines, and must now go forward. It fails if that would not help.
    fn switch_to_forward(&mut self) -> Result<bool, ReportError> {
        let Job::Sums { request, goes_forward, lines, .. } = self else { return Ok(false) };
        if lines.len() <= UNFINISHED_LINES_LIMIT {
            return Ok(false);
        }
        let has_later = request.until.is_some() && request.needs_accounts();
        if std::mem::replace(goes_forward, true) || !has_later { Err(ReportError::TooManyLines) } else { Ok(true) }
    }

    /// Adds a group's page; returns how the group continues, if it does.
    fn add(&mut self, mut scan: GroupScan, answer: ReportAnswer) -> Result<Option<GroupScan>, ReportError> {
        match (self, answer) {
            (_, ReportAnswer::Loading(_)) => Ok(Some(scan)),
            (Job::Sums { lines, .. }, ReportAnswer::Lines(page))
                if matches!(scan.pass, ReportPass::Postings(PostingsPass { code: Some(_), .. })) =>
            {
                for line in page.lines {
                    lines.entry(line.key).or_default().closing_entries += line.during;
                }
                Ok(page.next.map(|from| GroupScan { from, ..scan }))
            }
            (Job::Sums { request, goes_forward, lines, .. }, ReportAnswer::Lines(page)) => {
                let LinesPage { lines: found, next, posted } = page;
                let is_of_accounts = matches!(scan.pass, ReportPass::Accounts(_));
                let forward_from = match &scan.pass {
                    ReportPass::Postings(pass) if *goes_forward && !pass.with_later => Some(pass.since),
                    _ => None,
                };

                // Going backward, `before` starts with the accounts' totals, and later postings are subtracted. Going
                // forward, it is the sum of the earlier postings. Each line is computed in only one direction.
                let is_forward = |key: &LineKey| *goes_forward && matches!(key, LineKey::Name(_));
                for line in found.into_iter().filter(|line| is_forward(&line.key) == forward_from.is_some()) {
                    let sums = lines.entry(line.key).or_default();
                    if is_of_accounts || forward_from == Some(Date(0)) {
                        sums.before += line.all;
                    } else {
                        sums.during += line.during;
                        if forward_from.is_none() {
                            sums.before -= line.all;
                        }
                    }
                }
                // Postings arrive between the pages of accounts, so remember how many each page has included.
                if is_of_accounts && scan.readings.last().is_none_or(|(_, last)| *last != posted) {
                    scan.readings.push((scan.from, posted));
                }
                if let Some(from) = next {
                    return Ok(Some(GroupScan { from, ..scan }));
                }

                // This pass is complete; choose the next one.
                let readings = std::mem::take(&mut scan.readings);
                let pass = match scan.pass {
                    ReportPass::Accounts(grouping) => Some(ReportPass::Beyond(BeyondPass { grouping, readings })),
                    ReportPass::Beyond(_) => request.postings(),
                    ReportPass::Postings(_) => forward_from.map(|since| match request.start() {
                        Some(start) if since < start => request.forward(start),
                        _ => ReportPass::Accounts(request.grouping.clone()),
                    }),
                    ReportPass::Sorted(_) => None,
                };
                let pass = pass.or_else(|| request.closing_entries());
                let group = scan.group;
                let bookmark = scan.bookmark;
                Ok(pass.map(|pass| GroupScan { group, bookmark, pass, from: 0, readings: Vec::new() }))
            }
            (Job::Sorted { request, accounts }, ReportAnswer::Sorted(page)) => {
                let wanted = request.wanted() as usize;
                accounts.extend(page.accounts);
                while accounts.len() > wanted {
                    accounts.pop_last();
                }
                // Once the page is full, only names before its last one can still get into it.
                if let ReportPass::Sorted(pass) = &mut scan.pass {
                    pass.before = accounts.keys().next_back().filter(|_| accounts.len() == wanted).cloned();
                }
                Ok(page.next.map(|from| GroupScan { from, ..scan }))
            }
            _ => Err(ReportError::Protocol),
        }
    }

    fn finish(&mut self, cut: Timestamp) -> Result<ReporterStep, ReportError> {
        match self {
            Job::Sums { request, ended, lines, .. } => {
                let is_complete = ended.is_some() && request.dated == DateBasis::Posted;
                Ok(ReporterStep::Summed(ReportSums {
                    cut,
                    is_complete,
                    lines: finish_lines(request, std::mem::take(lines))?,
                }))
            }
            Job::Sorted { request, accounts } => {
                let mut accounts: Vec<_> = std::mem::take(accounts).into_iter().collect();
                let has_more = accounts.len() == request.wanted() as usize;
                accounts.truncate(request.wanted() as usize - 1);
                Ok(ReporterStep::Sorted(SortedAccounts { cut, accounts, has_more }))
            }
        }
    }
}

/// The lines after the last page.
fn finish_lines(
    request: &SumsRequest,
    mut lines: BTreeMap<LineKey, LineSums>,
) -> Result<BTreeMap<LineKey, LineSums>, ReportError> {
    let mut total = LineSums::default();
    let mut is_negative = false;
    for sums in lines.values_mut() {
        if !request.needs_accounts() {
            sums.before = Turnover::default();
        } else if request.start().is_none() {
            sums.during = std::mem::take(&mut sums.before);
        }
        total += *sums;
        is_negative |= sums.during.checked_sub(sums.closing_entries).is_none();
        // A sum that has fallen below zero has wrapped around.
        is_negative |= [sums.before, sums.during].iter().any(|sum| sum.debits.max(sum.credits).carries > u64::MAX / 2);
    }
    let is_whole = request.grouping.selects_all();
    if is_negative
        || (is_whole && [total.before, total.during, total.closing_entries].iter().any(|sum| sum.debits != sum.credits))
    {
        return Err(ReportError::Unbalanced);
    }
    // The opening accounts have no postings that could be subtracted.
    let is_empty = request.until == Some(Date(0));
    lines.retain(|_, sums| !is_empty && !sums.is_zero());
    if lines.len() > LINES_LIMIT { Err(ReportError::TooManyLines) } else { Ok(lines) }
}
