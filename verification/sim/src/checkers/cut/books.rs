//! Compares the reads of the bookkeeper, the simulated client that requests reports, with the order of all changes.
//!
//! - A report equals a replay up to its cut, and no posting joins the period of a complete one.
//! - By effective dates, a report is complete once its closing is acknowledged, and never without one. If it uses a
//!   chart, that is the one which the closing has kept.
//! - Each closing follows its request, with that date and chart, and its totals equal a replay.
//! - A page of sorted accounts lacks none that was created below its cut.
//! - The pages of a list are the filtered stream, reversed.
//! - Events report each transaction once, with the money that it has posted, and no two events share an id.
//!
//! It has its own rules for lines, filters and rights. With the product it shares only the rendering of a record as a
//! receipt, which [`payments`](crate::checkers::payments) checks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use drachma_payments::{
    Effect, Event, EventContent, EventId, EventKind, LedgerRef, Ledgers, Line, Outcomes, Receipt, ReceiptKind, Report,
    ReportRequest, TransactionFilter, VerifiedRecord,
};
use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{
    AccountSelector, Change, ChangeContent, Chart, ClosingRequest, Freeze, GroupBy, Grouping, KeyEntry, Label,
    LedgerSetting, LineKey, LineSums, Operation, Outcome, Pattern, PendingState, PeriodFence, PlaceHold, Posting,
    Record, Sides, Transition, Turnover, TxnName,
};
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::stream::report::{ReportSums, SortedAccounts, SortedRequest, SumsRequest};
use drachma_protocol::time::{Date, DateBasis, Moment, Timestamp};

use super::replay::{ReplayState, transition};
use crate::checkers::Verdict;
use crate::history::{BooksRead, BooksRecord, History, ListedPage, StreamPosition};
use crate::users::Rights;

/// A debit account, a credit account and an amount.
type Movement = (AccountId, AccountId, u128);

/// An account with its whole history.
#[derive(Default)]
struct Account {
    ledger: u32,
    code: u16,
    name: Option<String>,
    created: Timestamp,
    /// Each with its effective date and its code. An opening balance has the date 0, and no code.
    postings: Vec<(Moment, Date, Option<u16>, Turnover)>,
}

/// All changes, arranged for the questions.
struct Books<'a> {
    all: &'a [Change],
    accounts: BTreeMap<AccountId, Account>,
    records: BTreeMap<StreamPosition, (Record, Receipt)>,
}

/// `all` is the order of all changes, and `opening` the state before them.
pub(super) fn check(all: &[Change], opening: &ReplayState, history: &History) -> Verdict {
    let books = Books::of(all, opening);
    books.check_closings()?;
    let mut ids = BTreeMap::new();
    for BooksRecord { invoked, rights, reading } in &history.books {
        let found = match reading {
            BooksRead::Report(request, sums) => {
                books.check_report(request, sums).map_err(|error| format!("{request:?}: {error}"))
            }
            BooksRead::Accounts(request, page) => {
                books.check_accounts_page(request, page).map_err(|error| format!("{request:?}: {error}"))
            }
            BooksRead::Transactions { filter, limit, cut, pages } => {
                books.check_list(filter, rights, *limit, *cut, pages).map_err(|error| format!("{filter:?}: {error}"))
            }
            BooksRead::Period { request, chart, report } => {
                let mut known =
                    history.closings.iter().filter(|closing| closing.closed.is_some_and(|at| at < *invoked));
                let is_due = known.any(|closing| request.until <= Some(closing.before));
                books
                    .check_period(request, chart.as_ref(), report, is_due)
                    .map_err(|error| format!("{request:?}: {error}"))
            }
            BooksRead::Events(span, events) => books
                .check_events(span, rights, events, &mut ids)
                .map_err(|error| format!("the events of {span:?}: {error}")),
        };
        found.map_err(|text| format!("asked by {} at {invoked} us, {text}", rights.user))?;
    }
    Ok(())
}

fn turnover(debits: u128, credits: u128) -> Turnover {
    Turnover { debits: debits.into(), credits: credits.into() }
}

fn matches(pattern: Option<&Pattern>, name: Option<&str>) -> bool {
    let Some(pattern) = pattern.map(Pattern::to_string) else { return true };
    name.is_some_and(|name| match pattern.split_once('*') {
        Some((head, tail)) => name.len() >= head.len() + tail.len() && name.starts_with(head) && name.ends_with(tail),
        None => name == pattern,
    })
}

fn is_within(date: Date, since: Option<Date>, until: Option<Date>) -> bool {
    since.is_none_or(|since| since <= date) && until.is_none_or(|until| date < until)
}

impl Account {
    fn is_selected(&self, selector: &AccountSelector) -> bool {
        matches(selector.pattern.as_ref(), self.name.as_deref()) && selector.code.is_none_or(|code| code == self.code)
    }

    fn line(&self, Grouping { by, pattern, chart, only }: &Grouping) -> Option<LineKey> {
        let index = chart.iter().take_while(|selector| !self.is_selected(selector)).count();
        let line = match (by, &self.name) {
            (GroupBy::Chart, _) if index < chart.len() => LineKey::Chart(index as u8),
            (GroupBy::Code, _) => LineKey::Code(self.code),
            (GroupBy::Name(depth), Some(name)) => {
                LineKey::Name(name.split(':').take(usize::from(*depth)).collect::<Vec<_>>().join(":"))
            }
            _ => LineKey::Unassigned,
        };
        let is_wanted = only.is_none_or(|only| usize::from(only) == index);
        (is_wanted && matches(pattern.as_ref(), self.name.as_deref())).then_some(line)
    }

    fn totals_at(&self, cut: Timestamp) -> Turnover {
        let mut totals = Turnover::default();
        for (.., amounts) in self.postings.iter().filter(|(at, ..)| at.timestamp < cut) {
            totals += *amounts;
        }
        totals
    }
}

/// Whether a user gets a record without knowing its name. Every tenant here has a prefix of names.
fn may_see(rights: &Rights, record: &Record) -> bool {
    rights.names.is_none_or(|prefix| record.name.as_str().split(':').next() == Some(prefix))
        && rights.ledger.is_none_or(|own| record.ledgers.iter().all(|ledger| *ledger == own))
}

fn has_text(receipt: &Receipt, text: &str) -> bool {
    let earlier = match &receipt.kind {
        ReceiptKind::Capture(of) | ReceiptKind::Release(of) | ReceiptKind::Reversal(of) => Some(of),
        ReceiptKind::Payment | ReceiptKind::Other => None,
    };
    let names = earlier.into_iter().chain([&receipt.name]).map(TxnName::as_str);
    let names = names.flat_map(|name| name.split('@').take(1).chain([name]));
    let others = receipt.reference.iter().chain(receipt.metadata.values()).map(String::as_str);
    names.chain(others).any(|own| own.eq_ignore_ascii_case(text))
}

/// Whether a filter selects a record; `None` if a forged note may decide it, in a record that moves no money.
fn selects(filter: &TransactionFilter, (record, receipt): &(Record, Receipt)) -> Option<bool> {
    let ledger = if let Some(LedgerRef::Number(number)) = filter.ledger { Some(number) } else { None };
    let operations = || record.operations.iter().map(|(_, operation)| operation);
    let effective = operations().find_map(|operation| match operation {
        Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. })
            if transfer.effective_at > Date(0) =>
        {
            Some(transfer.effective_at)
        }
        _ => None,
    });
    let date = effective.or(receipt.effective_at).filter(|_| filter.effective).unwrap_or(receipt.at);
    let has_account = |wanted: AccountId| {
        let mut used =
            operations().flat_map(|operation| operation.subjects()).flatten().filter_map(|subject| subject.account());
        used.any(|account| account == wanted)
            || receipt.transfers.iter().map(movement).any(|(debit, credit, _)| [debit, credit].contains(&wanted))
    };
    let [least, most] = [filter.min_amount, filter.max_amount].map(|amount| amount.map(|amount| amount.digits()));
    let amounts = least.unwrap_or(0)..=most.unwrap_or(u128::MAX);
    let has_amount = |line: &Line| Some(line.ledger.number) == ledger && amounts.contains(&line.amount.digits());
    let is_committed = receipt.outcome == Outcome::Committed;
    let is_selected = ledger.is_none_or(|ledger| record.ledgers.contains(&ledger))
        && filter.outcome.unwrap_or_default() != if is_committed { Outcomes::Rejected } else { Outcomes::Committed }
        && filter.account.as_ref().zip(ledger).is_none_or(|(account, ledger)| has_account(account.id(ledger)))
        && filter.text.as_ref().is_none_or(|text| has_text(receipt, text))
        && (filter.reference.is_none() || filter.reference == receipt.reference)
        && filter.metadata.iter().all(|(key, value)| receipt.metadata.get(key) == Some(value))
        && (least.or(most).is_none() || receipt.transfers.iter().any(has_amount))
        && is_within(date, filter.since, filter.until);
    let is_forged = receipt.kind == ReceiptKind::Other && record.operations.is_empty() && !record.note.is_empty();
    (!(filter.effective && is_forged)).then_some(is_selected)
}

fn movement(line: &Line) -> Movement {
    (line.from.id(line.ledger.number), line.to.id(line.ledger.number), line.amount.digits())
}

/// What an event says, as far as the rows of its transaction can tell.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
enum ComparableEvent {
    Created(AccountId),
    Switched(AccountId),
    /// With the freeze and the limit before and after it.
    Updated(AccountId, [(Freeze, u128); 2]),
    Closed(u32, Date),
    Setting(u32, LedgerSetting),
    Expired(TxnId),
    /// With what it has posted, if its note follows the rules of payments.
    Named(String, Option<Vec<Movement>>),
    Raw(TxnId, Vec<Movement>),
}

fn posted(lines: &[Line]) -> Vec<Movement> {
    let posts = |line: &&Line| matches!(line.effect, Effect::Posted | Effect::Captured | Effect::Reversed);
    sorted(lines.iter().filter(posts).map(movement))
}

fn sorted(movements: impl Iterator<Item = Movement>) -> Vec<Movement> {
    let mut movements: Vec<_> = movements.filter(|(.., amount)| *amount > 0).collect();
    movements.sort_unstable();
    movements
}

fn summarize(event: &Event) -> ComparableEvent {
    match &event.what {
        EventContent::Named(receipt) => {
            let lines = if event.kind() == EventKind::TransactionCommitted { &receipt.transfers[..] } else { &[] };
            ComparableEvent::Named(
                receipt.name.to_string(),
                (receipt.kind != ReceiptKind::Other).then(|| posted(lines)),
            )
        }
        EventContent::Raw { txn, transfers } => ComparableEvent::Raw(*txn, posted(transfers)),
        EventContent::Expired { hold, .. } => ComparableEvent::Expired(*hold),
        EventContent::Created { account, .. } => ComparableEvent::Created(account.id),
        EventContent::Switched { ledger, name, .. } => ComparableEvent::Switched(name.id(ledger.number)),
        EventContent::PeriodClosed { ledger, before, .. } => ComparableEvent::Closed(ledger.number, *before),
        EventContent::LedgerUpdated { ledger, setting, .. } => ComparableEvent::Setting(ledger.number, *setting),
        EventContent::Updated { ledger, name, change } => {
            let controls = [change.before, change.after].map(|state| (state.frozen, state.overdraft_limit.digits()));
            ComparableEvent::Updated(name.id(ledger.number), controls)
        }
    }
}

impl<'a> Books<'a> {
    fn of(all: &'a [Change], opening: &ReplayState) -> Books<'a> {
        let mut accounts = BTreeMap::<AccountId, Account>::new();
        let mut records = BTreeMap::new();
        for (id, account) in &opening.accounts {
            let postings =
                vec![(Moment::default(), Date(0), None, turnover(account.debits_posted, account.credits_posted))];
            accounts
                .insert(*id, Account { ledger: account.ledger, code: account.code, postings, ..Account::default() });
        }
        for Change { at, txn, what, .. } in all {
            if let Some(Transition::Created((new, label))) = transition(what) {
                let account = accounts.entry(new.id).or_default();
                account.ledger = new.ledger;
                account.code = new.code;
                account.created = at.timestamp;
                account.name =
                    if let Some(Label::Account { name, .. }) = label { Some(name.to_string()) } else { None };
            } else if let ChangeContent::Posted(Posting { transfer, sides, .. }) = what {
                let (id, amounts) = match sides {
                    Sides::Debit => (transfer.debit, turnover(transfer.amount, 0)),
                    _ => (transfer.credit, turnover(0, transfer.amount)),
                };
                let effective = if transfer.effective_at > Date(0) { transfer.effective_at } else { at.date };
                let code = (transfer.effective_at > Date(0)).then_some(transfer.code);
                accounts.entry(id).or_default().postings.push((*at, effective, code, amounts));
            } else if let ChangeContent::Outcome(decided) = what
                && let Some(record) = decided.decode_record()
            {
                let receipt = VerifiedRecord::from(record.clone()).receipt(&Ledgers::default(), false);
                records.insert((at.timestamp, *txn), (record, receipt));
            }
        }
        Books { all, accounts, records }
    }

    /// Checks that a report equals a replay of the postings below its cut.
    fn check_report(&self, request: &SumsRequest, sums: &ReportSums) -> Verdict {
        let lines = self.lines(request, sums.cut, sums.is_complete)?;
        if lines == sums.lines { Ok(()) } else { Err(format!("it has {sums:?}, but a replay gives {lines:?}")) }
    }

    /// Checks that each request is finished before the next, as requested and with true totals.
    fn check_closings(&self) -> Verdict {
        let mut requests = BTreeMap::new();
        for row in self.all {
            let ChangeContent::Key((key, Some(KeyEntry { value, .. }))) = &row.what else { continue };
            if let Some(request) = ClosingRequest::from_entry(key, value)
                && let Some(earlier) = requests.insert(request.fence.ledger, request)
            {
                return Err(format!("{earlier:?} is replaced before it has finished"));
            }
            let Some(kept) = KeptClosing::from_entry(key, value) else { continue };
            let chart = kept.chart.as_ref().map(Chart::to_value);
            let request = requests.remove(&kept.fence.ledger);
            if !request.as_ref().is_some_and(|request| request.fence == kept.fence && request.chart == chart) {
                return Err(format!("{kept:?} is recorded after {request:?}"));
            }
            for sums in kept.requests() {
                // No posting of the period may follow the closing.
                let lines = self.lines(&sums, row.at.timestamp, true)?;
                if kept.totals(&sums).as_ref() != Some(&lines) {
                    return Err(format!("a closing keeps {kept:?}, but a replay of {sums:?} gives {lines:?}"));
                }
            }
        }
        Ok(())
    }

    /// The chart and totals of the first closing of a period with this end, if the changes have its key.
    fn first_closing(&self, ledger: u32, until: Option<Date>) -> Option<KeptClosing> {
        let mut fences = self.all.iter().filter_map(|row| PeriodFence::of(row.what.updated()?));
        let wanted = PeriodFence::key(fences.find(|fence| fence.ledger == ledger && until <= Some(fence.before))?);
        self.all.iter().find_map(|row| match &row.what {
            ChangeContent::Key((key, Some(KeyEntry { value, .. }))) if *key == wanted => {
                KeptClosing::from_entry(key, value)
            }
            _ => None,
        })
    }

    /// A complete report has every posting that its period ever gets. It `is_due` if its closing was known.
    fn check_period(&self, request: &ReportRequest, chart: Option<&Chart>, report: &Report, is_due: bool) -> Verdict {
        let closing =
            if request.needs_chart() { self.first_closing(report.ledger.number, request.until) } else { None };
        if !report.complete {
            let is_due = is_due && closing.is_none_or(|closing| closing.chart.is_some());
            return if is_due { Err("its period is closed, but it is not complete".to_owned()) } else { Ok(()) };
        }
        let ReportRequest { since, until, dates: dated, balances, .. } = request.clone();
        let ledger = report.ledger.number;
        let mut updates = self.all.iter().filter_map(|row| row.what.updated());
        if !updates.any(|update| update.ledger == ledger && until <= Some(update.after.closed_before)) {
            return Err("it is complete, but its period was never closed".to_owned());
        }
        if let Some(kept) = closing.and_then(|closing| closing.chart)
            && chart != Some(&kept)
        {
            return Err(format!("it is complete by {chart:?}, but its closing has kept {kept:?}"));
        }
        let closing_code = request.closing_code(chart);
        let grouping = request.grouping(chart).map_err(|error| error.to_string())?;
        let lines = self.lines(
            &SumsRequest { ledger, grouping, since, until, dated, balances, closing_code },
            Timestamp(u64::MAX),
            true,
        )?;
        let expected = Report::of(report.ledger.clone(), request, chart, lines, true);
        if expected == *report { Ok(()) } else { Err(format!("it is {report:?}, but a replay gives {expected:?}")) }
    }

    /// The sums of the postings below a cut.
    fn lines(
        &self,
        request: &SumsRequest,
        cut: Timestamp,
        is_complete: bool,
    ) -> Result<BTreeMap<LineKey, LineSums>, String> {
        let mut lines = BTreeMap::<LineKey, LineSums>::new();
        for (id, account) in self.accounts.iter().filter(|(_, account)| account.ledger == request.ledger) {
            let mut own = LineSums::default();
            for (at, effective, code, amounts) in &account.postings {
                let date = if request.dated == DateBasis::Effective { *effective } else { at.date };
                match (is_within(date, None, request.until), at.timestamp < cut) {
                    (true, true) if is_within(date, request.since, None) => {
                        own.during += *amounts;
                        if code.is_some() && *code == request.closing_code {
                            own.closing_entries += *amounts;
                        }
                    }
                    (true, true) if request.balances => own.before += *amounts,
                    (true, false) if is_complete => {
                        return Err(format!("it is complete at {cut:?}, but {id} gets a posting at {at:?}"));
                    }
                    _ => {}
                }
            }
            if let Some(line) = account.line(&request.grouping).filter(|_| !own.is_zero()) {
                *lines.entry(line).or_default() += own;
            }
        }
        Ok(lines)
    }

    fn check_accounts_page(&self, request: &SortedRequest, page: &SortedAccounts) -> Verdict {
        let after = request.after.as_ref().map(ToString::to_string);
        let is_wanted = |account: &Account| {
            account.ledger == request.ledger && account.is_selected(&request.selector) && account.name > after
        };
        let wanted = self.accounts.iter().filter(|(_, account)| is_wanted(account));
        let wanted: BTreeMap<_, _> = wanted.map(|(id, account)| (&account.name, (id, account))).collect();
        let mut rows = page.accounts.iter().peekable();
        let mut has_more = false;
        for (name, (id, account)) in wanted {
            let least = account.totals_at(page.cut);
            match rows.next_if(|(own, _)| Some(own.to_string()) == *name) {
                Some((_, found)) => {
                    let totals = turnover(found.debits_posted, found.credits_posted);
                    if found.id != *id || totals.debits < least.debits || totals.credits < least.credits {
                        return Err(format!("{name:?} is {found:?}, but {id} has {least:?} at {:?}", page.cut));
                    }
                }
                None if rows.peek().is_none() && page.has_more => has_more = true,
                None if account.created < page.cut => return Err(format!("{page:?} lacks {name:?}")),
                None => {}
            }
        }
        let length = page.accounts.len();
        let limit = request.limit as usize;
        let is_right =
            rows.peek().is_none() && if page.has_more { has_more && length == limit } else { length <= limit };
        if is_right { Ok(()) } else { Err(format!("{page:?} has other accounts, or the wrong length")) }
    }

    /// Checks that the pages of a list have exactly the records that its filter selects and its user may see, newest
    /// first.
    fn check_list(
        &self,
        filter: &TransactionFilter,
        rights: &Rights,
        limit: u32,
        cut: Timestamp,
        pages: &[ListedPage],
    ) -> Verdict {
        let visible =
            self.records.range(..(cut, TxnId::default())).rev().filter(|(_, (record, _))| may_see(rights, record));
        let mut rest = visible
            .map(|(position, entry)| (position, &entry.1, selects(filter, entry)))
            .filter(|(_, _, is_selected)| *is_selected != Some(false));
        for (number, page) in pages.iter().enumerate() {
            for (position, receipt) in &page.rows {
                let next = rest.find(|(own, _, is_selected)| is_selected.is_some() || *own == position);
                if next.is_none_or(|(own, expected, _)| (own, expected) != (position, receipt)) {
                    return Err(format!("page {number} has {receipt:?} at {position:?}, but the stream has {next:?}"));
                }
            }
            let is_missed = |at: Date| !page.has_next || page.searched_to.is_none_or(|searched| at > searched);
            if let Some(missed) =
                rest.clone().find(|(_, receipt, is_selected)| is_selected.is_some() && is_missed(receipt.at))
            {
                return Err(format!("page {number} has searched to {:?}, but lacks {missed:?}", page.searched_to));
            }
            if page.rows.len() > limit as usize {
                return Err(format!("page {number} has {} rows, with a limit of {limit}", page.rows.len()));
            }
        }
        Ok(())
    }

    fn expected_events(&self, rows: &[Change], rights: &Rights) -> BTreeSet<ComparableEvent> {
        let is_own = |ledger| rights.ledger.is_none_or(|own| own == ledger);
        let mut events = BTreeSet::new();
        let mut postings = Vec::new();
        let mut moves_money = false;
        for row in rows {
            match (&row.what, transition(&row.what).filter(|change| is_own(change.ledger()))) {
                (ChangeContent::Posted(Posting { transfer, sides: Sides::Debit, .. }), _)
                    if is_own(transfer.ledger) =>
                {
                    postings.push((transfer.debit, transfer.credit, transfer.amount));
                }
                (_, Some(Transition::Created((new, _)))) if !new.id.is_definition() => {
                    events.insert(ComparableEvent::Created(new.id));
                }
                (_, Some(Transition::Switched(switch))) => _ = events.insert(ComparableEvent::Switched(switch.account)),
                (_, Some(Transition::Updated(update))) if update.account.is_definition() => {
                    events.extend(update.setting.map(|setting| ComparableEvent::Setting(update.ledger, setting)));
                    let has_changed = update.before != update.after;
                    if has_changed {
                        events.insert(ComparableEvent::Closed(update.ledger, update.after.closed_before));
                    }
                }
                (_, Some(Transition::Updated(update)))
                    if !update.forced || update.metadata || update.before != update.after =>
                {
                    events.insert(ComparableEvent::Updated(
                        update.account,
                        [update.before, update.after].map(|controls| (controls.frozen, controls.overdraft_limit)),
                    ));
                }
                (_, Some(Transition::Hold(hold))) if hold.state == PendingState::Expired => {
                    events.insert(ComparableEvent::Expired(TxnId::from(&hold.transfer)));
                }
                (_, Some(Transition::Hold(_))) => moves_money = true,
                _ => {}
            }
        }
        let moves_money = moves_money || !postings.is_empty();
        let postings = sorted(postings.into_iter());
        events.extend(
            match self.records.get(&(rows[0].at.timestamp, rows[0].txn)).filter(|(record, _)| may_see(rights, record)) {
                Some((_, receipt)) => Some(ComparableEvent::Named(
                    receipt.name.to_string(),
                    (receipt.kind != ReceiptKind::Other).then_some(postings),
                )),
                None => moves_money.then_some(ComparableEvent::Raw(rows[0].txn, postings)),
            },
        );
        events
    }

    /// Checks the events of a span of timestamps. `ids` has the stream position of each event so far, by its id.
    fn check_events(
        &self,
        span: &Range<Timestamp>,
        rights: &Rights,
        events: &[Event],
        ids: &mut BTreeMap<EventId, StreamPosition>,
    ) -> Verdict {
        let index = |at: Timestamp| self.all.partition_point(|row| row.at.timestamp < at);
        let position = |row: &Change| (row.at.timestamp, row.txn);
        let mut rest = events;
        for rows in self.all[index(span.start)..index(span.end)].chunk_by(|one, other| position(one) == position(other))
        {
            let expected = self.expected_events(rows, rights);
            let here = position(&rows[0]);
            let (own, later) = rest.split_at(expected.len().min(rest.len()));
            if own.iter().map(summarize).collect::<BTreeSet<ComparableEvent>>() != expected {
                return Err(format!("{here:?} must give {expected:?}, but the next ones are {own:?}"));
            }
            let own_ids: BTreeSet<_> = own.iter().map(|event| event.id).collect();
            if own_ids.len() < own.len() || own_ids.iter().any(|id| *ids.entry(*id).or_insert(here) != here) {
                return Err(format!("one of {own:?} has the id of another event"));
            }
            for (number, event) in own.iter().enumerate() {
                if event.at != rows[0].at.date || event.cursor.has_passed(&rows[0]) != (number + 1 == own.len()) {
                    return Err(format!("{event:?} has a wrong date or cursor for {here:?}"));
                }
            }
            rest = later;
        }
        rest.first().map_or(Ok(()), |event| Err(format!("no transaction explains {event:?}")))
    }
}
