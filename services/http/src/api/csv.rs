//! Statements and reports as CSV (RFC 4180).

use axum::http::header::CONTENT_DISPOSITION;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use drachma_client::books::{AccountType, Calendar, DateBasis, Entry, Figures, ReportLine};
use drachma_formats::escape::{csv_quoted, escape, escape_formulas};

use crate::call::{Call, HandlerResult};

const COMPLETE: HeaderName = HeaderName::from_static("drachma-complete");
const DATES: HeaderName = HeaderName::from_static("drachma-dates");
const TIME_ZONE: HeaderName = HeaderName::from_static("drachma-time-zone");

pub(super) const STATEMENT_HEADER: &str = "at,effective_at,transaction,other,amount,balance,code,reference\r\n";

pub(super) fn of_entries(entries: &[Entry], dates: DateBasis, calendar: &Calendar) -> String {
    let row = |Entry { at, effective_at, transaction, other, amount, balance, code, reference, .. }: &Entry| {
        // A spreadsheet needs the column of the order in every row.
        let effective_at = if dates == DateBasis::Effective { effective_at.or(Some(*at)) } else { *effective_at };
        let at = calendar.show(*at);
        let effective_at = effective_at.map(|at| calendar.show(at)).unwrap_or_default();
        let transaction = transaction.as_ref().map(name_cell).unwrap_or_default();
        let other = name_cell(other);
        let reference = reference.as_deref().map(cell).unwrap_or_default();
        format!("{at},{effective_at},{transaction},{other},{amount},{balance},{code},{reference}\r\n")
    };
    entries.iter().map(row).collect()
}

pub(super) fn of_report(lines: &[ReportLine]) -> String {
    let row = |line: &ReportLine| {
        let Figures { opening, debits, credits, change, closing_entries, closing } = line.figures;
        let entries = closing_entries.map(|sum| format!("{sum},")).unwrap_or_default();
        let [opening, closing] = [opening, closing].map(|sum| sum.map(|sum| sum.to_string()).unwrap_or_default());
        let label = cell(&line.label);
        let kind = line.kind.map_or("", AccountType::name);
        format!("{label},{kind},{opening},{debits},{credits},{change},{entries}{closing}\r\n")
    };
    let has_entries = lines.iter().any(|line| line.figures.closing_entries.is_some());
    let entries = if has_entries { "closing_entries," } else { "" };
    let header = format!("label,type,opening,debits,credits,change,{entries}closing\r\n");
    lines.iter().map(row).fold(header, |text, row| text + &row)
}

pub(super) fn respond(
    call: Call,
    disposition: &'static str,
    text: String,
    dates: DateBasis,
    calendar: &Calendar,
    is_complete: bool,
) -> HandlerResult {
    let mut response = call.respond(StatusCode::OK, "text/csv; charset=utf-8", text.into())?;
    response.headers_mut().insert(CONTENT_DISPOSITION, HeaderValue::from_static(disposition));
    response.headers_mut().insert(DATES, HeaderValue::from_static(dates.name()));
    response.headers_mut().insert(TIME_ZONE, HeaderValue::try_from(calendar.name()).expect("a zone's name is ASCII"));
    response.headers_mut().insert(COMPLETE, HeaderValue::from_static(if is_complete { "true" } else { "false" }));
    Ok(response)
}

/// A name as a cell. It has no separators, but a spreadsheet would evaluate a leading `-` or `+`.
fn name_cell(name: &impl ToString) -> String {
    let name = name.to_string();
    if name.starts_with(['-', '+']) { cell(&name) } else { name }
}

/// Free text as a cell that no spreadsheet evaluates as a formula.
fn cell(text: &str) -> String {
    let text = escape(text, |character| character.is_control() && !matches!(character, '\t' | '\r' | '\n'));
    csv_quoted(&escape_formulas(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_never_a_formula() {
        for (text, written) in [
            ("inv-88", r#""inv-88""#),
            ("a\",=1", r#""a"",=1""#),
            ("=HYPERLINK(\"x\")", r#""'=HYPERLINK(""x"")""#),
            ("+1", "\"'+1\""),
            ("-1", "\"'-1\""),
            ("@SUM(1)", "\"'@SUM(1)\""),
            (" \t=1", "\"' \t'=1\""),
            ("a;=1; +2; b\r\n@c", "\"a;'=1;' +2; b\r\n'@c\""),
            ("a\0\u{1b}", r#""a\u{0}\u{1b}""#),
            ("＝1", "\"'＝1\""),
        ] {
            assert_eq!(cell(text), written);
        }
        assert_eq!(["-A1", "_a", "~7"].map(|text| name_cell(&text)), ["\"'-A1\"", "_a", "~7"]);
        assert_eq!(name_cell(&"+A1/B2"), "\"'+A1/B2\"");
    }
}
