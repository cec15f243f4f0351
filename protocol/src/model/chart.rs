//! Charts of accounts, and the rule that gives each account its line in a report.
//!
//! Replicas, the client and the commands that read a backup all group by [`Grouping::line_of`], so their reports agree.

use std::fmt;
use std::ops::{AddAssign, SubAssign};
use std::str::FromStr;

use super::key::{Key, Value};
use super::name::AccountName;
use super::reserved::LedgerSetting;
use super::total::Total;
use super::transaction::Transaction;
use crate::ids::TransferId;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, from_slice, to_vec, wire_struct, wire_tags};

/// The maximum number of lines in a chart.
pub const CHART_LIMIT: usize = 200;

/// The maximum length of a line's label, in bytes.
pub const LABEL_LIMIT: usize = 100;

/// The maximum number of lines in a report that a cluster computes.
pub const LINES_LIMIT: usize = 10_000;

/// The label of the accounts that match no line of a chart.
pub const UNASSIGNED: &str = "unassigned";

/// The first field of a stored chart.
const VERSION: u8 = 1;

/// A name of an account, in which one `*` may stand for any text: `customer:*`, `*:fees` or `bank`. The text may be
/// empty, and may contain `:`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Pattern {
    text: String,
    star: Option<usize>,
}

impl Pattern {
    /// The text with which all its names begin.
    pub fn prefix(&self) -> &str {
        &self.text[..self.star.unwrap_or(self.text.len())]
    }

    /// The text after the `*`, if it has one.
    fn suffix(&self) -> Option<&str> {
        self.star.map(|star| &self.text[star + 1..])
    }

    pub fn matches(&self, name: &str) -> bool {
        name.strip_prefix(self.prefix())
            .is_some_and(|rest| self.suffix().map_or(rest.is_empty(), |suffix| rest.ends_with(suffix)))
    }

    /// Whether it matches every name that another one matches.
    fn covers(&self, other: &Pattern) -> bool {
        // No name has a `*`, so only this one's `*` can stand for the other's.
        if self.star.is_some() { self.matches(&other.text) } else { self == other }
    }
}

/// Refuses a pattern that no name can match.
impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Pattern, String> {
        if text.matches('*').count() > 1 {
            return Err("a pattern has at most one `*`".to_owned());
        }
        let example = |filler| text.replace('*', filler).parse::<AccountName>();
        example("a").or_else(|_| example("")).map_err(|error| format!("no account can match: {error}"))?;
        Ok(Pattern { text: text.to_owned(), star: text.find('*') })
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl Encode for Pattern {
    fn encode(&self, out: &mut Vec<u8>) {
        self.text.encode(out);
    }
}

impl Decode for Pattern {
    fn decode(reader: &mut Reader<'_>) -> Result<Pattern, DecodeError> {
        reader.text()?.parse().map_err(|_| DecodeError::Expected("the name of an account, with at most one `*`"))
    }
}

/// Selects accounts by name and code. An account must match each criterion that is set.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct AccountSelector {
    /// A matching name. An account without a name matches no pattern.
    pub pattern: Option<Pattern>,
    /// This code.
    pub code: Option<u16>,
}
wire_struct!(AccountSelector { pattern, code });

fn has_name(pattern: Option<&Pattern>, name: Option<&str>) -> bool {
    pattern.is_none_or(|pattern| name.is_some_and(|name| pattern.matches(name)))
}

impl AccountSelector {
    /// Whether it selects an account with this name and this code.
    pub fn selects(&self, name: Option<&str>, code: u16) -> bool {
        self.code.is_none_or(|wanted| wanted == code) && has_name(self.pattern.as_ref(), name)
    }

    fn covers(&self, other: &AccountSelector) -> bool {
        let covers = |own: &Pattern| other.pattern.as_ref().is_some_and(|pattern| own.covers(pattern));
        (self.code.is_none() || self.code == other.code) && self.pattern.as_ref().is_none_or(covers)
    }
}

/// The type of a chart's line, which gives its amounts their sign.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum AccountType {
    /// What the business owns: debits less credits.
    Asset,
    /// What it owes: credits less debits.
    Liability,
    /// What its owners have put in: credits less debits.
    Equity,
    /// What it earns: credits less debits.
    Income,
    /// What it spends: debits less credits.
    Expense,
}
wire_tags!(AccountType { 1 => Asset, 2 => Liability, 3 => Equity, 4 => Income, 5 => Expense });

impl AccountType {
    /// The type as a word, such as `asset`.
    pub fn name(self) -> &'static str {
        match self {
            AccountType::Asset => "asset",
            AccountType::Liability => "liability",
            AccountType::Equity => "equity",
            AccountType::Income => "income",
            AccountType::Expense => "expense",
        }
    }

    /// Whether debits raise its amounts.
    pub fn grows_by_debits(self) -> bool {
        matches!(self, AccountType::Asset | AccountType::Expense)
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ChartLine {
    /// Its title in reports: 1 to [`LABEL_LIMIT`] bytes without control characters, unique in the chart.
    pub label: String,
    pub kind: AccountType,
    /// Its accounts, apart from those of earlier lines.
    pub selector: AccountSelector,
}
wire_struct!(ChartLine { label, kind, selector });

impl ChartLine {
    /// The invalid field and its problem, if there is one.
    fn validation_error(&self, earlier: &[ChartLine]) -> Option<(&'static str, String)> {
        let ChartLine { label, selector, .. } = self;
        Some(if label.trim_ascii().is_empty() || label.len() > LABEL_LIMIT || label.contains(char::is_control) {
            ("label", format!("a label has 1 to {LABEL_LIMIT} bytes, and no control characters"))
        } else if label == UNASSIGNED {
            ("label", format!("`{UNASSIGNED}` is the label of the accounts that match no line; choose another one"))
        } else if earlier.iter().any(|line| line.label == *label) {
            ("label", format!("an earlier line has the label `{label}`, too"))
        } else if *selector == AccountSelector::default() {
            ("match", format!("`{label}` needs `match` or `code`; `*` matches every name"))
        } else {
            let first = &earlier.iter().find(|line| line.selector.covers(selector))?.label;
            let member = if selector.pattern.is_some() { "match" } else { "code" };
            (
                member,
                format!("`{label}` would stay empty, because `{first}` takes all its accounts; the first match wins"),
            )
        })
    }
}

/// The reason why a chart is invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ChartError {
    /// The offending part as a JSON pointer, such as `/lines/3/match`.
    pub field: String,
    /// What is wrong.
    pub problem: String,
}

/// A ledger's chart of accounts. An account belongs to the first line that selects it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Chart {
    lines: Vec<ChartLine>,
    closing_code: Option<u16>,
}

struct StoredChart {
    version: u8,
    lines: Vec<ChartLine>,
    closing_code: Option<u16>,
}
wire_struct!(StoredChart { version, lines; closing_code });

impl Encode for Chart {
    fn encode(&self, out: &mut Vec<u8>) {
        StoredChart { version: VERSION, lines: self.lines.clone(), closing_code: self.closing_code }.encode(out);
    }
}

impl Decode for Chart {
    fn decode(reader: &mut Reader<'_>) -> Result<Chart, DecodeError> {
        let StoredChart { version, lines, closing_code } = Decode::decode(reader)?;
        match Chart::new(lines).and_then(|chart| chart.with_closing_code(closing_code)) {
            Ok(chart) if version == VERSION => Ok(chart),
            _ => Err(DecodeError::Expected("a valid chart of accounts")),
        }
    }
}

/// The chart of a closing. Its lines were compared with each other when it was set. That takes far longer than
/// reading it, and a restore reads every closing, so decoding checks each line only on its own.
pub(crate) struct KeptChart(pub(crate) Chart);

impl Decode for KeptChart {
    fn decode(reader: &mut Reader<'_>) -> Result<KeptChart, DecodeError> {
        let StoredChart { version, lines, closing_code } = Decode::decode(reader)?;
        let is_valid = version == VERSION
            && (1..=CHART_LIMIT).contains(&lines.len())
            && lines.iter().all(|line| line.validation_error(&[]).is_none());
        let chart = Chart { lines, closing_code: None }.with_closing_code(closing_code).ok().filter(|_| is_valid);
        chart.map(KeptChart).ok_or(DecodeError::Expected("a valid chart of accounts"))
    }
}

impl Chart {
    /// A chart with 1 to [`CHART_LIMIT`] lines.
    ///
    /// # Errors
    /// If a label is malformed or repeated, or a line selects nothing, or only accounts of an earlier line.
    pub fn new(lines: Vec<ChartLine>) -> Result<Chart, ChartError> {
        if !(1..=CHART_LIMIT).contains(&lines.len()) {
            let problem = format!("a chart has 1 to {CHART_LIMIT} lines, not {}", lines.len());
            return Err(ChartError { field: "/lines".to_owned(), problem });
        }
        for (index, line) in lines.iter().enumerate() {
            if let Some((member, problem)) = line.validation_error(&lines[..index]) {
                return Err(ChartError { field: format!("/lines/{index}/{member}"), problem });
            }
        }
        Ok(Chart { lines, closing_code: None })
    }

    /// This chart with the transfer code of *closing entries*, which move income and expenses to retained earnings.
    /// Reports count them in balances, but not in a period's change.
    ///
    /// # Errors
    /// If transfers have that code by default.
    pub fn with_closing_code(self, closing_code: Option<u16>) -> Result<Chart, ChartError> {
        if matches!(closing_code, Some(0 | 1)) {
            let problem = "closing entries need a code of their own, from 2 to 65535".to_owned();
            return Err(ChartError { field: "/closing_code".to_owned(), problem });
        }
        Ok(Chart { closing_code, ..self })
    }

    /// The transfer code of closing entries, if it has one.
    pub fn closing_code(&self) -> Option<u16> {
        self.closing_code
    }

    pub fn lines(&self) -> &[ChartLine] {
        &self.lines
    }

    /// The key that holds the chart of a ledger.
    pub fn key(ledger: u32) -> Key {
        LedgerSetting::Chart.key(ledger)
    }

    /// The value of that key.
    pub fn to_value(&self) -> Value {
        Value::new(to_vec(self)).expect("the largest chart has 73 KB")
    }

    /// Decodes a stored chart; `None` if the value is not a valid one.
    pub fn from_value(value: &Value) -> Option<Chart> {
        from_slice(value.as_bytes()).ok()
    }

    /// The transaction that gives this chart to a defined ledger.
    pub fn put(&self, id: TransferId, ledger: u32) -> Transaction {
        LedgerSetting::Chart.transaction(id, ledger, self.to_value())
    }
}

/// How a report groups accounts into lines.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum GroupBy {
    /// The lines of the ledger's chart.
    Chart,
    Code,
    /// The names of accounts, cut after this many segments: 1 makes `customer` of `customer:alice`. It is at least 1,
    /// and 255 cuts no name.
    Name(u8),
}

impl Encode for GroupBy {
    fn encode(&self, out: &mut Vec<u8>) {
        let pair: (u8, u8) = match *self {
            GroupBy::Chart => (1, 0),
            GroupBy::Code => (2, 0),
            GroupBy::Name(depth) => (3, depth),
        };
        pair.encode(out);
    }
}

impl Decode for GroupBy {
    fn decode(reader: &mut Reader<'_>) -> Result<GroupBy, DecodeError> {
        match <(u8, u8)>::decode(reader)? {
            (1, 0) => Ok(GroupBy::Chart),
            (2, 0) => Ok(GroupBy::Code),
            (3, depth @ 1..) => Ok(GroupBy::Name(depth)),
            _ => Err(DecodeError::Expected("a chart, codes, or names with a depth")),
        }
    }
}

/// Identifies a line of a report. Lines are shown in this order.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum LineKey<S = String> {
    /// The line of the chart with this index.
    Chart(u8),
    /// The accounts with this code.
    Code(u16),
    /// The account with this name, and those below it.
    Name(S),
    /// The accounts that match no line of the chart; by name, those without a name.
    Unassigned,
}

impl LineKey<&str> {
    /// This key with an owned copy of its name.
    pub fn owned(self) -> LineKey {
        match self {
            LineKey::Chart(index) => LineKey::Chart(index),
            LineKey::Code(code) => LineKey::Code(code),
            LineKey::Name(name) => LineKey::Name(name.to_owned()),
            LineKey::Unassigned => LineKey::Unassigned,
        }
    }
}

impl Encode for LineKey {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            LineKey::Chart(index) => (1u8, index).encode(out),
            LineKey::Code(code) => (2u8, code).encode(out),
            LineKey::Name(name) => (3u8, name).encode(out),
            LineKey::Unassigned => (4u8, 0u8).encode(out),
        }
    }
}

impl Decode for LineKey {
    fn decode(reader: &mut Reader<'_>) -> Result<LineKey, DecodeError> {
        reader.array_of(2)?;
        match reader.uint()? {
            1 => Decode::decode(reader).map(LineKey::Chart),
            2 => Decode::decode(reader).map(LineKey::Code),
            3 => Decode::decode(reader).map(LineKey::Name),
            4 if reader.uint()? == 0 => Ok(LineKey::Unassigned),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}

/// Which accounts a report has, and in which lines. It has no labels and no types: replicas do not need them.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Grouping {
    /// How accounts are grouped into lines.
    pub by: GroupBy,
    /// Only the accounts with a matching name.
    pub pattern: Option<Pattern>,
    /// The lines of the chart, if `by` or `only` needs them; at most [`CHART_LIMIT`].
    pub chart: Vec<AccountSelector>,
    /// Only the accounts of the chart's line with this index. The index after the last stands for those of no line.
    pub only: Option<u8>,
}

impl Encode for Grouping {
    fn encode(&self, out: &mut Vec<u8>) {
        ((self.by, &self.pattern), (&self.chart, self.only)).encode(out);
    }
}

impl Decode for Grouping {
    fn decode(reader: &mut Reader<'_>) -> Result<Grouping, DecodeError> {
        let ((by, pattern), (chart, only)) = Decode::decode(reader)?;
        let grouping =
            Some(Grouping { by, pattern, chart, only }).filter(|grouping| grouping.chart.len() <= CHART_LIMIT);
        grouping.ok_or(DecodeError::Expected("a chart of at most 200 lines"))
    }
}

impl Grouping {
    /// Whether the line of an account may depend on its name.
    pub fn needs_names(&self) -> bool {
        matches!(self.by, GroupBy::Name(_))
            || self.pattern.is_some()
            || self.chart.iter().any(|selector| selector.pattern.is_some())
    }

    /// Whether every account has a line. Debits then equal credits.
    pub fn selects_all(&self) -> bool {
        self.pattern.is_none() && self.only.is_none()
    }

    /// The line of an account; `None` if the report leaves it out.
    pub fn line_of<'a>(&self, name: Option<&'a str>, code: u16) -> Option<LineKey<&'a str>> {
        if !has_name(self.pattern.as_ref(), name) {
            return None;
        }
        let index = self.chart.iter().position(|selector| selector.selects(name, code));
        if self.only.is_some_and(|only| usize::from(only) != index.unwrap_or(self.chart.len())) {
            return None;
        }
        let cut = |name: &'a str, depth: u8| {
            let end = name.match_indices(':').nth(usize::from(depth.saturating_sub(1)));
            LineKey::Name(end.map_or(name, |(end, _)| &name[..end]))
        };
        let line = match self.by {
            GroupBy::Chart => index.map(|index| LineKey::Chart(index as u8)),
            GroupBy::Code => Some(LineKey::Code(code)),
            GroupBy::Name(depth) => name.map(|name| cut(name, depth)),
        };
        Some(line.unwrap_or(LineKey::Unassigned))
    }
}

/// The posted debits and credits of some accounts, in smallest units.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Turnover {
    /// Their debits.
    pub debits: Total,
    /// Their credits.
    pub credits: Total,
}
wire_struct!(Turnover { debits, credits });

impl Turnover {
    /// Whether nothing was posted.
    pub fn is_zero(&self) -> bool {
        *self == Turnover::default()
    }

    /// The remainder without a part; `None` if that has more debits or more credits.
    pub fn checked_sub(mut self, part: Turnover) -> Option<Turnover> {
        if part.debits > self.debits || part.credits > self.credits {
            return None;
        }
        self -= part;
        Some(self)
    }
}

impl AddAssign for Turnover {
    fn add_assign(&mut self, other: Turnover) {
        self.debits += other.debits;
        self.credits += other.credits;
    }
}

impl SubAssign for Turnover {
    fn sub_assign(&mut self, other: Turnover) {
        self.debits -= other.debits;
        self.credits -= other.credits;
    }
}

/// What the accounts of a line have posted.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LineSums {
    /// Before the period. A report without balances ignores it.
    pub before: Turnover,
    /// In the period.
    pub during: Turnover,
    /// The part of `during` that has the chart's [closing code](Chart::closing_code) and an effective date.
    pub closing_entries: Turnover,
}
wire_struct!(LineSums { before, during; closing_entries });

impl LineSums {
    /// Whether nothing was posted.
    pub fn is_zero(&self) -> bool {
        *self == LineSums::default()
    }
}

impl AddAssign for LineSums {
    fn add_assign(&mut self, other: LineSums) {
        self.before += other.before;
        self.during += other.during;
        self.closing_entries += other.closing_entries;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> Pattern {
        text.parse().unwrap()
    }

    /// `customer:*`, `#2`, or `customer:*#2`.
    fn selector(text: &str) -> AccountSelector {
        let (name, code) = text.split_once('#').unwrap_or((text, ""));
        AccountSelector { pattern: name.parse().ok(), code: code.parse().ok() }
    }

    fn chart(lines: &[(&str, &str)]) -> Result<Chart, String> {
        let line = |(label, text): &(&str, &str)| ChartLine {
            label: (*label).to_owned(),
            kind: AccountType::Asset,
            selector: selector(text),
        };
        Chart::new(lines.iter().map(line).collect()).map_err(|error| error.field)
    }

    #[test]
    fn a_pattern_has_one_star_and_can_match() {
        let names = ["a", "aa", "a:b:a", "ab", "b"];
        let matching =
            |text| names.into_iter().filter(|name| pattern(text).matches(name)).collect::<Vec<_>>().join(" ");
        assert_eq!(
            ["a", "a*", "*a", "a*a", "*:a"].map(matching),
            ["a", "a aa a:b:a ab", "a aa a:b:a", "aa a:b:a", "a:b:a"]
        );
        for text in ["", "*a*", "a b", ":*", "ä*", "~1", &"a".repeat(256)] {
            assert!(text.parse::<Pattern>().is_err(), "{text}");
        }
        assert!(pattern(&format!("{}*", "a".repeat(255))).matches(&"a".repeat(255)));
    }

    #[test]
    fn a_line_may_overlap_an_earlier_one_but_not_vanish_behind_it() {
        for (first, second) in
            [("a:b:*", "a:*"), ("a", "a*"), ("a*", "*a"), ("a*#1", "a*"), ("*", "#1"), ("aa*", "a*a")]
        {
            assert!(chart(&[("A", first), ("B", second)]).is_ok(), "{first} {second}");
        }
        for (first, second) in [("a:*", "a:b:*"), ("a*", "a"), ("a", "a"), ("*a", "b*a#1"), ("#1", "a#1"), ("a", "")] {
            assert_eq!(chart(&[("A", first), ("B", second)]).unwrap_err(), "/lines/1/match", "{first} {second}");
        }
        assert_eq!(chart(&[("A", "#1"), ("B", "#1")]).unwrap_err(), "/lines/1/code");
        for label in ["A", " ", "a\n", UNASSIGNED, &"b".repeat(LABEL_LIMIT + 1)] {
            assert_eq!(chart(&[("A", "a"), (label, "b")]).unwrap_err(), "/lines/1/label");
        }
        assert_eq!(chart(&[]).unwrap_err(), "/lines");
    }

    #[test]
    fn a_stored_chart_keeps_its_bytes_and_the_largest_fits() {
        let small = chart(&[("A", "a*#2")]).unwrap();
        assert_eq!(small.to_value().as_bytes(), b"\x92\x01\x91\x93\xa1A\x01\x92\xa2a*\x02");
        assert_eq!(small.clone().with_closing_code(Some(1)).unwrap_err().field, "/closing_code");
        let with_code = small.with_closing_code(Some(99)).unwrap();
        assert_eq!(Chart::from_value(&with_code.to_value()), Some(with_code));
        assert_eq!(Chart::key(978).as_bytes(), b"\xffdrachma:978/chart");
        assert_eq!(Chart::from_value(&Value::from(7)), None);
        let texts: Vec<_> =
            (0..=CHART_LIMIT).map(|index| (format!("{index:LABEL_LIMIT$}"), format!("{index:0255}*#999"))).collect();
        let lines: Vec<_> = texts.iter().map(|(label, text)| (label.as_str(), text.as_str())).collect();
        let largest = chart(&lines[1..]).unwrap();
        assert_eq!(Chart::from_value(&largest.to_value()), Some(largest));
        assert_eq!(chart(&lines).unwrap_err(), "/lines");
    }

    #[test]
    fn an_account_is_in_the_first_line_that_selects_it() {
        use LineKey::{Code, Name, Unassigned};
        let accounts = [(Some("a:b:c"), 2), (Some("a:x"), 2), (Some("z"), 1), (None, 2), (None, 3)];
        let lines = |by, text: &str, only| {
            let chart = Vec::from(["a:b:*", "#2"].map(selector));
            let grouping = Grouping { by, pattern: text.parse().ok(), chart, only };
            assert_eq!(from_slice(&to_vec(&grouping)), Ok(grouping.clone()));
            accounts.map(|(name, code)| grouping.line_of(name, code))
        };
        let [first, second] = [0, 1].map(LineKey::Chart);
        assert_eq!(lines(GroupBy::Chart, "", None), [first, second, Unassigned, second, Unassigned].map(Some));
        assert_eq!(
            lines(GroupBy::Name(2), "", None),
            [Name("a:b"), Name("a:x"), Name("z"), Unassigned, Unassigned].map(Some)
        );
        assert_eq!(lines(GroupBy::Name(1), "a*", Some(1)), [None, Some(Name("a")), None, None, None]);
        assert_eq!(lines(GroupBy::Code, "", Some(2)), [None, None, Some(Code(1)), None, Some(Code(3))]);
    }
}
