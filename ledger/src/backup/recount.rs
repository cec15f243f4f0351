//! Computes the totals of closings a second way, from the change stream, to check those that the cluster has kept.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::Replay;
use super::chart_index::ChartIndex;
use smallvec::SmallVec;

use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{
    Change, ChangeContent, GroupBy, Label, LineKey, LineSums, Total, Transfer, Transition, Turnover,
};
use drachma_protocol::stream::OpeningWindows;
use drachma_protocol::stream::report::SumsRequest;
use drachma_protocol::time::{Date, DateBasis};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader};

use drachma_protocol::stream::closing::{KeptClosing, RECOMPUTED_CHARTS_LIMIT, are_alike};

/// What a [`Recount`] needs of the accounts and postings, in about 16 bytes for each posting. A closing's date and
/// chart follow its postings in the stream, so a reader keeps this journal instead of reading the stream twice.
#[derive(Default)]
pub struct PostingJournal {
    /// A sequence of values. A posting begins with the indexes of its accounts, and an account with `None`.
    block: Vec<u8>,
    /// The date of the block's last posting. The next one stores only its difference.
    date: Date,
}

impl PostingJournal {
    /// A journal with the opening accounts, which the books must have.
    pub fn opening(origin: &StreamOrigin, books: &Replay) -> PostingJournal {
        let mut journal = PostingJournal::default();
        for row in OpeningWindows::with_reserved(origin).flat_map(|window| window.rows) {
            journal.add(&row, books);
        }
        journal
    }

    /// Adds the next row that the books have accepted.
    pub fn add(&mut self, row: &Change, books: &Replay) {
        match &row.what {
            ChangeContent::Posted(posting) if posting.transfer.amount > 0 => {
                let Transfer { debit, credit, amount, effective_at, .. } = posting.transfer;
                let Some((debit, credit)) = books.account_index(debit).zip(books.account_index(credit)) else { return };
                Some((debit as u64, credit as u64)).encode(&mut self.block);
                amount.encode(&mut self.block);
                posting.transfer.dated_code().encode(&mut self.block);
                row.at.date.0.wrapping_sub(self.date.0).cast_signed().encode(&mut self.block);
                effective_at.encode(&mut self.block);
                self.date = row.at.date;
            }
            ChangeContent::Transition(transition) => {
                if let Transition::Created((account, label)) = &**transition {
                    let name = if let Some(Label::Account { name, .. }) = label { Some(name.as_str()) } else { None };
                    None::<(u64, u64)>.encode(&mut self.block);
                    (account.ledger, account.code, name).encode(&mut self.block);
                }
            }
            _ => {}
        }
    }

    /// The size of the current block, in bytes.
    pub fn bytes(&self) -> usize {
        self.block.len()
    }

    /// Ends the current block, and returns it for [`Recount::add`].
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(self).block
    }
}

/// A ledger's totals by code and by each of its latest charts, for both kinds of date.
const SERIES_LIMIT: usize = 2 * (1 + RECOMPUTED_CHARTS_LIMIT);

/// Recomputes the totals of closings from a [`PostingJournal`].
///
/// Its time does not grow with the number of closings. Those with an [old chart](RECOMPUTED_CHARTS_LIMIT) get only
/// their totals by code, so reports by that chart read postings, with the same result.
pub struct Recount {
    closings: Vec<KeptClosing>,
    by_ledger: BTreeMap<u32, Vec<Series>>,
    accounts: Vec<CountedAccount>,
}

/// An account is sorted into lines by its first posting in a closed period. Many have none.
struct CountedAccount {
    ledger: u32,
    code: u16,
    /// Only kept until then.
    name: Option<Box<str>>,
    /// From then on, the number of its line in each series of its ledger.
    lines: SmallVec<u16, 8>,
}

impl CountedAccount {
    fn sort_into(&mut self, all: &[Series]) {
        if !self.lines.is_empty() {
            return;
        }
        let name = self.name.take();
        // Both kinds of date group alike.
        for pair in all.chunks(2) {
            let line = pair[0].line_number(name.as_deref(), self.code);
            self.lines.extend([line, line]);
        }
    }
}

/// One kind of totals, for all closings that group alike. A posting is added once, however many closings follow it.
struct Series {
    request: SumsRequest,
    chart: ChartIndex,
    /// By closing date: the closing's index, and the sums since the previous date by the number of their line.
    periods: BTreeMap<Date, (usize, BTreeMap<u16, LineSums>)>,
}

impl Series {
    /// An account's line as a number, which takes far less memory than its key.
    fn line_number(&self, name: Option<&str>, code: u16) -> u16 {
        if self.request.grouping.by == GroupBy::Code {
            code
        } else {
            self.chart.line_of(name, code).map_or(u16::MAX, |line| line as u16)
        }
    }

    /// Adds a posting between the lines with these numbers.
    fn post(&mut self, date: Date, debit: u16, credit: u16, amount: Total, code: Option<u16>) {
        let Some((_, (_, lines))) = self.periods.range_mut((Excluded(date), Unbounded)).next() else { return };
        for (number, debits, credits) in [(debit, amount, Total::ZERO), (credit, Total::ZERO, amount)] {
            let sums = lines.entry(number).or_default();
            sums.during += Turnover { debits, credits };
            if code.is_some() && code == self.request.closing_code {
                sums.closing_entries += Turnover { debits, credits };
            }
        }
    }

    fn line_key(&self, number: u16) -> LineKey {
        if self.request.grouping.by == GroupBy::Code {
            LineKey::Code(number)
        } else {
            u8::try_from(number).map_or(LineKey::Unassigned, LineKey::Chart)
        }
    }
}

impl Recount {
    /// Takes only the dates and the charts of the closings, oldest first.
    pub fn new(closings: impl IntoIterator<Item = KeptClosing>) -> Recount {
        let closings: Vec<_> = closings.into_iter().map(|kept| KeptClosing::new(kept.fence, kept.chart)).collect();
        let mut by_ledger = BTreeMap::<u32, Vec<Series>>::new();
        for (index, closing) in closings.iter().enumerate().rev() {
            let all = by_ledger.entry(closing.fence.ledger).or_default();
            for request in closing.requests() {
                let period = [(closing.fence.before, (index, BTreeMap::new()))];
                match all.iter().position(|series| are_alike(&series.request, &request)) {
                    Some(known) => all[known].periods.extend(period),
                    None if all.len() < SERIES_LIMIT => {
                        let chart = ChartIndex::new(&request.grouping.chart);
                        all.push(Series { request, chart, periods: period.into() });
                    }
                    None => {}
                }
            }
        }
        Recount { closings, by_ledger, accounts: Vec::new() }
    }

    /// Adds the next block of the journal.
    ///
    /// # Errors
    /// If it is not that block.
    pub fn add(&mut self, block: &[u8]) -> Result<(), DecodeError> {
        let reader = &mut Reader::stored(block);
        let mut posted_at = Date(0);
        while reader.remaining() > 0 {
            let Some((debit, credit)) = Option::<(u64, u64)>::decode(reader)? else {
                let (ledger, code, name) = <(u32, u16, Option<String>)>::decode(reader)?;
                let has_charts = self.by_ledger.get(&ledger).is_some_and(|all| all.len() > 2);
                let name = name.filter(|_| has_charts).map(String::into_boxed_str);
                self.accounts.push(CountedAccount { ledger, code, name, lines: SmallVec::new() });
                continue;
            };
            let amount = u128::decode(reader)?.into();
            let code = Option::<u16>::decode(reader)?;
            posted_at.0 = posted_at.0.wrapping_add_signed(i64::decode(reader)?);
            let effective_at = match Date::decode(reader)? {
                Date(0) => posted_at,
                given => given,
            };

            let accounts = self.accounts.get_disjoint_mut([debit as usize, credit as usize]);
            let [debit, credit] = accounts.map_err(|_| DecodeError::Expected("two known accounts"))?;
            let Some(all) = self.by_ledger.get_mut(&debit.ledger) else { continue };
            // Every closing is in the first series.
            if all[0].periods.last_key_value().is_none_or(|(before, _)| posted_at.min(effective_at) >= *before) {
                continue;
            }
            debit.sort_into(all);
            credit.sort_into(all);
            for (series, (debit, credit)) in all.iter_mut().zip(debit.lines.iter().zip(&credit.lines)) {
                let date = if series.request.dated == DateBasis::Posted { posted_at } else { effective_at };
                series.post(date, *debit, *credit, amount, code);
            }
        }
        Ok(())
    }

    /// The closings in their given order, with their totals.
    pub fn finish(mut self) -> Vec<KeptClosing> {
        for series in self.by_ledger.values().flatten() {
            let mut totals = BTreeMap::<LineKey, LineSums>::new();
            for (index, lines) in series.periods.values() {
                for (number, sums) in lines {
                    *totals.entry(series.line_key(*number)).or_default() += *sums;
                }
                self.closings[*index].keep(&series.request, &totals);
            }
        }
        self.closings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use drachma_protocol::ids::{AccountId, TransferId, TxnId};
    use drachma_protocol::model::{
        AccountControls, AccountSelector, AccountType, Chart, ChartLine, NewAccount, PeriodFence, Posting, PostingKind,
        Put, Sides, Update, Value,
    };
    use drachma_protocol::placement::layout::Layout;
    use drachma_protocol::time::{Moment, Timestamp};

    const LEDGER: u32 = 978;

    fn fence(before: u64) -> PeriodFence {
        PeriodFence { ledger: LEDGER, before: Date(before) }
    }

    /// A chart whose only line has the accounts with this code.
    fn chart(code: u16) -> Chart {
        let selector = AccountSelector { pattern: None, code: Some(code) };
        let line = ChartLine { label: "Cash".to_owned(), kind: AccountType::Asset, selector };
        Chart::new(vec![line]).unwrap().with_closing_code(Some(99)).unwrap()
    }

    /// Account 1 pays account 2 in two periods, which end at the dates 20 and 50. Each account's code is its number.
    fn history() -> Vec<Change> {
        let transition = |transition| ChangeContent::Transition(Box::new(transition));
        let created = |id, code| {
            transition(Transition::Created((NewAccount { id, ledger: LEDGER, code, ..NewAccount::default() }, None)))
        };
        let paid = |amount, effective_at, code| {
            let between = Transfer { debit: AccountId(1), credit: AccountId(2), ..Transfer::default() };
            let transfer = Transfer { amount, ledger: LEDGER, code, effective_at: Date(effective_at), ..between };
            ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone })
        };
        let definition = AccountId::of_ledger(LEDGER);
        let closed = |earlier, before| {
            let update = Update { closed_before: Some(Date(before)), ..Update::of(definition, LEDGER) };
            let controls = AccountControls { closed_before: Date(earlier), ..AccountControls::default() };
            transition(Transition::Updated(update.applied_to(controls)))
        };
        let rows = [
            (1, created(definition, 0)),
            (2, created(AccountId(1), 1)),
            (3, created(AccountId(2), 2)),
            (19, paid(1, 0, 99)),
            (20, paid(10, 0, 1)),
            (30, paid(100, 19, 99)),
            (40, closed(0, 20)),
            (50, paid(1_000, 0, 1)),
            (60, closed(20, 50)),
        ];
        let txn = TxnId { id: TransferId(1), first: AccountId(1) };
        let at = |time| Moment { date: Date(time), timestamp: Timestamp(time) };
        rows.map(|(time, what)| Change { at: at(time), txn, by: None, what }).into()
    }

    fn origin() -> StreamOrigin {
        StreamOrigin { layout: Layout::hash(1), accounts: 0, initial_balance: 0, ancestors: Vec::new() }
    }

    /// The books after the history with these keys, and their recomputed closings.
    fn recounted(keys: impl IntoIterator<Item = Put>) -> (Replay, Vec<KeptClosing>) {
        let origin = origin();
        let mut books = Replay::new(&origin);
        for row in history() {
            books.apply(&[row]).unwrap();
        }
        books.keys.extend(keys.into_iter().map(|put| (put.key, put.value.into())));
        let mut recount = Recount::new(books.closings());
        let mut journal = PostingJournal::opening(&origin, &books);
        for rows in history().chunks(5) {
            for row in rows {
                journal.add(row, &books);
            }
            recount.add(&journal.take()).unwrap();
        }
        (books, recount.finish())
    }

    #[test]
    fn a_recount_uses_the_kept_chart_or_else_the_latest() {
        let latest = Put::new(Chart::key(LEDGER), chart(2).to_value());
        let (_, closings) = recounted([KeptClosing::new(fence(20), Some(chart(1))).put(), latest]);
        let first_lines = |kept: &KeptClosing| {
            let show = |request: &SumsRequest| {
                let (_, sums) = kept.totals(request).unwrap().pop_first().unwrap();
                format!("{} {} {}", sums.during.debits, sums.during.credits, sums.closing_entries.debits)
            };
            kept.requests().iter().map(show).collect::<Vec<_>>()
        };
        assert_eq!(first_lines(&closings[0]), ["101 0 0", "1 0 0", "101 0 100", "1 0 0"]);
        assert_eq!(first_lines(&closings[1]), ["111 0 0", "111 0 0", "0 111 0", "0 111 0"]);
    }

    #[test]
    fn false_totals_are_found_and_replaced_and_those_of_no_closing_are_dropped() {
        let mut forged = KeptClosing::new(fence(20), None);
        forged.keep(&forged.requests()[1], &BTreeMap::new());
        let (mut books, closings) = recounted([
            forged.put(),
            Put::new(fence(50).key(), Value::from(7)),
            KeptClosing::new(fence(70), None).put(),
        ]);
        assert_eq!(books.replace_closings(&closings), [20, 50, 70].map(fence));
        assert!(books.keys.keys().map(PeriodFence::of_key).eq([Some(fence(20)), Some(fence(50))]));
        assert_eq!(books.closings(), closings);
        assert_eq!(books.replace_closings(&closings), []);
    }

    /// Recounts the history for closings at the dates from 101 on, with the charts of these codes.
    fn with_charts(codes: impl IntoIterator<Item = u16>) -> Recount {
        let (books, _) = recounted([]);
        let closings = (101..).zip(codes).map(|(date, code)| KeptClosing::new(fence(date), Some(chart(code))));
        let mut recount = Recount::new(closings);
        let mut journal = PostingJournal::opening(&origin(), &books);
        for row in history() {
            journal.add(&row, &books);
        }
        recount.add(&journal.take()).unwrap();
        recount
    }

    #[test]
    fn only_the_latest_charts_get_totals_and_true_totals_of_older_ones_are_not_reported() {
        let kinds = |kept: &KeptClosing| kept.requests().iter().filter_map(|request| kept.totals(request)).count();
        let limit = RECOMPUTED_CHARTS_LIMIT as u16;
        let at_limit = with_charts((1..=limit).cycle().take(100)).finish();
        assert!(at_limit.iter().all(|kept| kinds(kept) == 4));

        let beyond = with_charts(1..=limit + 1).finish();
        assert_eq!(kinds(&beyond[0]), 2);
        assert_eq!(beyond[0].chart, Some(chart(1)));
        assert_eq!(beyond[1..usize::from(limit)], at_limit[1..usize::from(limit)]);
        assert!(at_limit[0].agrees_with(&beyond[0]));

        let mut forged = at_limit[0].clone();
        forged.keep(&forged.requests()[0], &BTreeMap::new());
        assert!(!forged.agrees_with(&beyond[0]), "its totals by code are still checked");
    }

    #[test]
    fn a_thousand_charts_cost_an_account_no_more_than_the_limit_and_one_without_postings_nothing() {
        let recount = with_charts(1..=1_000);
        let lines: Vec<_> = recount.accounts.iter().map(|account| account.lines.len()).collect();
        assert_eq!(lines, [0, 0, SERIES_LIMIT, SERIES_LIMIT]);
    }
}
