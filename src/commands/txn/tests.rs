//! The forms of a transaction side by side: a file in TOML or JSON, lines of the shell, and a cell of a file for `run`.

use clap::Parser;
use drachma_formats::transaction::file;
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Operation, Transaction};

use super::HELP;
use crate::cli::Cli;
use crate::run::operations_of_cell;
use crate::shell::transaction_of_lines;

/// An entry of a file, the lines of a shell, and the cell with the same meaning. Some forms do not have everything.
const SAME: &[(&str, &str, &str)] = &[
    // Conditions.
    ("is = { key = 'a', value = '1' }", "is a 1", ""),
    ("is = { key = 'a', value = { hex = '00ff' } }", "is a 00ff --hex", ""),
    ("is_not = { key = 'a', value = '-x' }", "is_not a -- -x", ""),
    ("absent = 'a'", "absent a", ""),
    ("exists = 'a/b'", "exists a/b", ""),
    ("at_least = { account = 1, balance = -3 }", "at_least 1 -3", ""),
    ("at_most = { account = '1', balance = '5' }", "at_most 1 5", ""),
    // Keys.
    ("put = { key = 'a', value = '' }", "put a ''", ""),
    ("put = { key = 'a', value = { hex = 'FFa0' } }", "put a FFa0 --hex", ""),
    ("append = { key = 'a', value = 'b c' }", "append a 'b c'", ""),
    ("delete = 'a'", "del a|delete a", ""),
    ("add = { key = 'a', number = -5 }", "add a -5", ""),
    ("add = { key = 'a', number = 9223372036854775807 }", "add a 9223372036854775807|add a +9223372036854775807", ""),
    ("swap = { left = 'a', right = 'b' }", "swap a b", ""),
    ("get = 'a'", "get a|mget a|get a --hex", ""),
    ("scan = { from = 'a/' }", "scan a/|scan a/ --limit 1024|scan 612f --hex-keys", ""),
    ("scan = { from = 'a/1', to = 'a/2', limit = 5 }", "scan a/1 --to a/2 --limit 5", ""),
    // Accounts.
    ("read = 7", "balance 7|read 7", "(7)"),
    ("read = '340282366920938463463374607431768211455'", "read 340282366920938463463374607431768211455", ""),
    ("close = 7", "close 7", ""),
    ("open = 7", "open 7", ""),
    ("create = { id = 7 }", "create 7|create 7 --ledger 1 --code 1 --rule debits-must-not-exceed-credits", ""),
    (
        "create = { id = 7, ledger = 2, code = 3, rule = 'none', history = true, closed = true, user_data_128 = '4', \
         user_data_64 = 5, user_data_32 = 6 }",
        "create 7 --ledger 2 --code 3 --rule none --history --closed --user-data-128 4 --user-data-64 5 --user-data-32 6",
        "",
    ),
    (
        "create = { id = 7, rule = 'credits-must-not-exceed-debits' }",
        "create 7 --rule credits-must-not-exceed-debits",
        "",
    ),
    // Transfers.
    ("transfer = { debit = 1, credit = 2, amount = 3 }", "transfer 1 2 3|transfer 1 2 +3", "(1, 2, 3)"),
    ("transfer = { debit = 1, credit = 2, amount = '1000000' }", "transfer 1 2 1000000", "(1, 2, 1 000 000)"),
    (
        "transfer = { id = 'a1', debit = 1, credit = 2, amount = 3, ledger = 4, code = 5, user_data_128 = 6, \
         user_data_64 = 7, user_data_32 = 8 }",
        "transfer 1 2 3 --id A1 --ledger 4 --code 5 --user-data-128 6 --user-data-64 7 --user-data-32 8",
        "",
    ),
    ("pend = { id = 'a1', debit = 1, credit = 2, amount = 3 }", "transfer 1 2 3 --pending --id a1", "PEND(7, 1, 2, 3)"),
    (
        "pend = { id = 'a1', debit = 1, credit = 2, amount = 3, timeout = '30s' }",
        "transfer 1 2 3 --pending --id a1 --expires 30s",
        "PEND(7, 1, 2, 3, 30s)|pend(7,1,2,3,30s,all)",
    ),
    (
        "pend = { id = 'a1', debit = 1, credit = 2, amount = 3, ledger = 4, code = 5, user_data_128 = 6, \
         user_data_64 = 7, user_data_32 = 8, timeout = '1h' }",
        "transfer 1 2 3 --pending --id a1 --ledger 4 --code 5 --user-data-128 6 --user-data-64 7 --user-data-32 8 \
         --expires 1h",
        "",
    ),
    ("post = { pending = 'a1', debit = 1, credit = 2 }", "transfer post a1 1 2", "POST(7, 1, 2)|POST(7, 1, 2, all)"),
    (
        "post = { pending = 'a1', debit = 1, credit = 2, amount = 3, code = 5, user_data_128 = 6, user_data_64 = 7, \
         user_data_32 = 8 }",
        "transfer post a1 1 2 --amount 3 --code 5 --user-data-128 6 --user-data-64 7 --user-data-32 8",
        "POST(7, 1, 2, 3, code=5, user_data_128=6, user_data_64=7, user_data_32 = 8)",
    ),
    ("post = { id = 'b1', pending = 'a1', debit = 1, credit = 2 }", "transfer post a1 1 2 --id b1", ""),
    ("void = { pending = 'a1', debit = 1, credit = 2 }", "transfer void a1 1 2", "VOID(7, 1, 2)|Void( 7 ,1, 2, any)"),
    ("void = { id = 'b1', pending = 'a1', debit = 1, credit = 2 }", "transfer void a1 1 2 --id b1", ""),
];

/// What no form accepts: an entry, a line, a cell, and a part of the error of each.
const REFUSED: &[[(&str, &str); 3]] = &[
    // Unknown words, missing fields, and too many.
    [
        ("paint = 'a'", "unknown variant `paint`"),
        ("paint a", "unrecognized subcommand 'paint'"),
        ("PAINT(1)", "expected"),
    ],
    [("put = { key = 'a' }", "missing field `value`"), ("put a", "required"), ("", "")],
    [("put = { key = 'a', value = 'b', ttl = 1 }", "ttl"), ("put a b --ttl 1", "'--ttl'"), ("", "")],
    [("transfer = { debit = 1, credit = 2 }", "missing field `amount`"), ("transfer 1 2", "required"), ("(1, 2)", "")],
    [
        ("transfer = { debit = 1, credit = 2, amount = 3, timeout = '1s' }", "timeout"),
        ("transfer 1 2 3 --expires 1s", "--pending"),
        ("(1, 2, 3, 1s)", ""),
    ],
    [
        ("pend = { debit = 1, credit = 2, amount = 3 }", "id"),
        ("transfer 1 2 3 --pending", "needs an"),
        ("PEND(1, 2, 3)", "PEND(label, from, to, amount)"),
    ],
    [
        ("post = { debit = 1, credit = 2 }", "missing field `pending`"),
        ("transfer post 1 2", "required"),
        ("POST(1, 2)", "POST(label, from, to)"),
    ],
    // Accounts.
    [("read = 'x'", "whole number"), ("read x", "whole number"), ("(x)", "account")],
    [("read = -1", "number"), ("read -- -1", "whole number"), ("(-1)", "account")],
    [("read = 1.5", "whole number"), ("read 1.5", "whole number"), ("(1.5)", "account")],
    // Amounts.
    [
        ("transfer = { debit = 1, credit = 2, amount = -3 }", "number"),
        ("transfer 1 2 -- -3", "number"),
        ("(1, 2, -3)", "amount"),
    ],
    [
        ("transfer = { debit = 1, credit = 2, amount = '' }", "number"),
        ("transfer 1 2 ''", "number"),
        ("(1, 2, )", "amount"),
    ],
    [
        ("transfer = { debit = 1, credit = 2, amount = '5.00' }", "number"),
        ("transfer 1 2 5.00", "500 cents, not 5.00"),
        ("(1, 2, 5.00)", "500 cents, not 5.00"),
    ],
    [
        ("transfer = { debit = 1, credit = 2, amount = 5.0 }", "number"),
        ("transfer 1 2 5,00", "500 cents, not 5.00"),
        ("(1, 2, 5,00)", ""),
    ],
    [
        ("transfer = { debit = 1, credit = 2, amount = '340282366920938463463374607431768211456' }", "2^128"),
        ("transfer 1 2 340282366920938463463374607431768211456", "invalid value"),
        ("(1, 2, 340282366920938463463374607431768211456)", "2^128"),
    ],
    // Smaller numbers.
    [
        ("transfer = { debit = 1, credit = 2, amount = 3, code = 65536 }", "65536"),
        ("transfer 1 2 3 --code 65536", "invalid value"),
        ("POST(7, 1, 2, code=65536)", "65535"),
    ],
    [("add = { key = 'a', number = 'x' }", ""), ("add a x", ""), ("", "")],
    // Ids.
    [
        ("void = { pending = 'xyz', debit = 1, credit = 2 }", "hexadecimal digits"),
        ("transfer void xyz 1 2", "hexadecimal digits"),
        ("VOID(xyz, 1, 2)", "label"),
    ],
    [
        ("transfer = { id = '0', debit = 1, credit = 2, amount = 3 }", " not "),
        ("transfer 1 2 3 --id 0", " not "),
        ("", ""),
    ],
    // Durations.
    [
        ("pend = { id = 'a1', debit = 1, credit = 2, amount = 3, timeout = '0s' }", "more than"),
        ("transfer 1 2 3 --pending --id a1 --expires 0s", "more than"),
        ("PEND(7, 1, 2, 3, 0s)", "more than"),
    ],
    [
        ("pend = { id = 'a1', debit = 1, credit = 2, amount = 3, timeout = '5' }", "such as"),
        ("transfer 1 2 3 --pending --id a1 --expires 5", "such as"),
        ("PEND(7, 1, 2, 3, 5)", "duration"),
    ],
    // Keys and values.
    [("get = ''", "1 to 1024 bytes, got 0"), ("get ''", "1 to 1024 bytes, got 0"), ("", "")],
    [("get = 5", "expected a text"), ("", ""), ("", "")],
    [
        ("put = { key = 'a', value = { hex = '0' } }", "even number of hexadecimal digits"),
        ("put a 0 --hex", "even number of hexadecimal digits"),
        ("", ""),
    ],
    // Ranges.
    [
        ("scan = { from = 'a/1', to = 'b/1' }", "share the part before"),
        ("scan a/1 --to b/1", "share the part before"),
        ("", ""),
    ],
    // What only the whole transaction has.
    [("put = { key = 'a', value = 'b', id = 'a1' }", "id"), ("put a b --id a1", "the whole transaction"), ("", "")],
    [("", ""), ("get a --level any", "the whole transaction"), ("", "")],
    [("list = 1", "unknown variant `list`"), ("transfer list --account 1", "cannot contain lists"), ("", "")],
];

fn of_file(entry: &str) -> Result<Transaction, String> {
    let conditions = ["is ", "is_not ", "absent ", "exists ", "at_least ", "at_most "];
    let list = if conditions.iter().any(|word| entry.starts_with(word)) { "conditions" } else { "operations" };
    let text = format!("[[{list}]]\n{entry}\n");
    let read = file::toml(&text);
    // JSON has the same fields.
    let table: serde_json::Value = toml::from_str(&text).expect("TOML");
    let json = file::json(&table.to_string());
    assert_eq!(json.is_ok(), read.is_ok(), "{entry}: {read:?}, {json:?}");
    if let (Ok(read), Ok(json)) = (&read, json) {
        assert_eq!(std::slice::from_ref(read), json, "{entry}");
    }
    // So have the lines of a shell.
    assert_eq!(transaction_of_lines(&text).ok(), read.clone().ok(), "{entry}");
    read
}

/// Whether the command line has the same words.
fn is_command(line: &str) -> bool {
    let words = crate::shell::split(line).expect("quoted");
    Cli::try_parse_from(std::iter::once("drachma".to_owned()).chain(words)).is_ok()
}

/// Ids, which cells derive from their content, are left out.
fn without_ids(mut operations: Vec<Operation>) -> Vec<Operation> {
    for operation in &mut operations {
        match operation {
            Operation::Transfer(transfer) => transfer.id = TransferId(0),
            Operation::Pend(pend) => pend.transfer.id = TransferId(0),
            Operation::Post(post) => (post.id, post.pending) = (TransferId(0), TransferId(0)),
            Operation::Void(void) => (void.id, void.pending) = (TransferId(0), TransferId(0)),
            _ => {}
        }
    }
    operations
}

fn written(forms: &str) -> impl Iterator<Item = &str> {
    forms.split('|').filter(|form| !form.is_empty())
}

#[test]
fn every_form_has_the_same_meaning() {
    for (entry, lines, cells) in SAME {
        let expected = of_file(entry).unwrap_or_else(|error| panic!("{entry}{error}"));
        for line in written(lines) {
            assert_eq!(transaction_of_lines(line).as_ref(), Ok(&expected), "{line}");
        }
        for cell in written(cells) {
            let operations = operations_of_cell(cell).unwrap_or_else(|error| panic!("{cell}: {error}"));
            assert_eq!(without_ids(operations), without_ids(expected.operations.clone()), "{cell}");
        }
    }
}

#[test]
fn every_form_refuses_the_same() {
    for [entry, line, cell] in REFUSED {
        let refused = |form: &str, part: &str, read: Result<String, String>| match read {
            Err(error) => assert!(error.contains(part), "{form}: {error}"),
            Ok(read) => panic!("{form} is accepted as {read}"),
        };
        let shown = |transaction: Transaction| format!("{transaction:?}");
        if !entry.0.is_empty() {
            refused(entry.0, entry.1, of_file(entry.0).map(shown));
        }
        if !line.0.is_empty() {
            refused(line.0, line.1, transaction_of_lines(line.0).map(shown));
        }
        if !cell.0.is_empty() {
            refused(cell.0, cell.1, operations_of_cell(cell.0).map(|operations| format!("{operations:?}")));
        }
    }
}

#[test]
fn lines_are_commands() {
    let commands = ["transfer", "balance", "get", "mget", "put", "mput", "del", "append", "cas", "add", "scan", "swap"];
    let is_shared = |line: &&str| line.split(' ').next().is_some_and(|word| commands.contains(&word));
    let lines = SAME.iter().flat_map(|(_, lines, _)| written(lines)).filter(is_shared);
    let more = ["mput a 1 b 2", "cas a 1 2", "cas a 1 --absent", "balance 1 2"];
    for line in lines.chain(more) {
        assert!(is_command(line), "{line}");
        assert!(transaction_of_lines(line).is_ok(), "{line}");
    }
}

#[test]
fn the_help_describes_every_word_and_the_manual_has_the_same_text() {
    for (entry, _, _) in SAME {
        let word = entry.split(' ').next().unwrap_or_default();
        assert!(HELP.contains(&format!("\n  {word} = ")), "{word}");
    }
    assert!(
        include_str!("../../../docs/reference/file-formats.md").contains(HELP),
        "docs/reference/file-formats.md differs from help.txt"
    );
}
