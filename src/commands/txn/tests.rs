//! The forms of a transaction side by side: a file in TOML or JSON, lines of the shell, and a cell of a file for `run`.

use clap::Parser;
use drachma_client::books::{self, Leg, Payment};
use drachma_formats::transaction::file;
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::Operation;

use super::run::{HELP, TxnArgs};
use crate::named::request::Request;
use crate::program::{Ask, Cli, Command};
use crate::run::operations_of_cell;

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
    ("at_least = { account = 1, balance = -3, of = 'available' }", "at_least 1 -3 --of available", ""),
    ("at_most = { account = 1, balance = 3, of = 'held' }", "at_most 1 3 --of held", ""),
    ("committed = 'order-1'", "committed order-1", ""),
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
    (
        "create = { id = 7 }",
        "create 7|create 7 --ledger 1 --code 1 --rule debits-must-not-exceed-credits|create 7 --rule no-overdraft --no-history",
        "",
    ),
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

/// The same for the named transaction `n` in the ledger EUR.
const NAMED: &[(&str, &str)] = &[
    ("at_least = { account = 'a', balance = '-3.5', of = 'available' }", "at_least a -3.5 --of available"),
    ("at_most = { account = 7, balance = 3, ledger = 1 }", "at_most 7 3 --ledger 1"),
    ("committed = 'order-1'", "committed order-1"),
    ("absent = 'a'", "absent a"),
    ("add = { key = 'a', number = -5 }", "add a -5"),
    ("create = { name = 'a' }", "create a|create a --history --ledger EUR"),
    ("create = { id = 'a', rule = 'none', code = 3, history = false }", "create a --rule none --code 3 --no-history"),
    ("transfer = { debit = '1', credit = '~2', amount = '3.00', code = 4 }", "transfer 1 ~2 3.00 --code 4"),
    ("transfer = { debit = 'a', credit = 'b', amount = 'all', ledger = 'USD' }", "transfer a b all --ledger USD"),
    ("pend = { debit = 'a', credit = 'b', amount = '1.0', timeout = '1m' }", "transfer a b 1.0 --hold --expires 60s"),
    ("transfer = { debit = 'a', credit = 'b', sweep = true }", "transfer a b --sweep|transfer a b all"),
    ("capture = { of = 'h' }", "transfer capture h|transfer capture h --full"),
    ("reverse = { of = 'p', full = true }", "transfer reverse p --full|transfer reverse p"),
    ("capture = { of = 'h', amounts = ['1.00', '0.0'] }", "transfer capture h 1.00 0.0"),
    ("release = 'h'", "transfer release h"),
    ("reverse = { of = 'p', amounts = ['1.00'] }", "transfer reverse p 1.00"),
];

fn transaction_of_lines(lines: &str) -> Result<Request, String> {
    crate::shell::transaction_of_lines(TxnArgs::default(), lines)
}

/// The transaction of the lines that follow `txn` with these options.
fn of_block(options: &str, lines: &str) -> Result<Request, String> {
    #[derive(Parser)]
    #[command(mut_arg("file", |file| file.required(false)))]
    struct Txn {
        #[command(flatten)]
        args: TxnArgs,
    }
    crate::shell::transaction_of_lines(Txn::parse_from(format!("txn {options}").split_whitespace()).args, lines)
}

fn of_file(entry: &str) -> Result<Request, String> {
    of_file_with("", entry)
}

fn of_file_with(top: &str, entry: &str) -> Result<Request, String> {
    let conditions = ["is ", "is_not ", "absent ", "exists ", "at_least ", "at_most ", "committed "];
    let list = if conditions.iter().any(|word| entry.starts_with(word)) { "conditions" } else { "operations" };
    let text = format!("{top}[[{list}]]\n{entry}\n");
    let read = file::toml(&text).and_then(|draft| Request::of(&draft));
    // JSON has the same fields.
    let table: serde_json::Value = toml::from_str(&text).expect("TOML");
    let json = file::json(&table.to_string()).and_then(|drafts| Request::of(&drafts[0]));
    assert_eq!(json.ok(), read.clone().ok(), "{entry}");
    // So have the lines of a shell.
    assert_eq!(transaction_of_lines(&text).ok(), read.clone().ok(), "{entry}");
    read
}

/// Whether the command line has the same words.
fn is_command(line: &str) -> bool {
    let words = crate::shell::split(line).expect("quoted");
    let parsed = Cli::try_parse_from(std::iter::once("drachma".to_owned()).chain(words));
    matches!(parsed.map(|cli| cli.command), Ok(Command::Ask(ask)) if Ask::check(&ask).is_ok())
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
            let Request::Raw(expected) = &expected else { panic!("{entry} is named") };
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
        let shown = |transaction: Request| format!("{transaction:?}");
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
fn every_named_form_has_the_same_meaning() {
    for (entry, lines) in NAMED {
        let expected =
            of_file_with("name = 'n'\nledger = 'EUR'\n", entry).unwrap_or_else(|error| panic!("{entry}{error}"));
        assert!(matches!(&expected, Request::Named(_, payment) if **payment != Payment::default()), "{entry}");
        for line in written(lines) {
            assert_eq!(of_block("--name n --ledger EUR", line).as_ref(), Ok(&expected), "{line}");
        }
    }
    let top = "name = 'n'\nreference = 'r'\nmetadata = { a = 'b=c' }\neffective_at = '2020-01-01'\n";
    let options = "--name n --reference r --metadata a=b=c --effective-at 2020-01-01T00:00:00Z";
    assert_eq!(of_file_with(top, "delete = 'a'").unwrap(), of_block(options, "del a").unwrap());
}

#[test]
fn the_ledger_decides_what_accounts_and_amounts_mean() {
    let named = |options, line| match of_block(options, line) {
        Ok(Request::Named(name, payment)) => (name.to_string(), *payment),
        other => panic!("{line}: {other:?}"),
    };
    let payment = |ledger, from, to, amount| Payment::of([Leg::parse(ledger, from, to, amount).unwrap()]);
    assert_eq!(named("--name n", "transfer 1 2 300"), ("n".to_owned(), payment("1", "~1", "~2", "300")));
    assert_eq!(named("--name n", "transfer 1 ~2 3.00 --ledger EUR").1, payment("EUR", "1", "~2", "3.00"));
    assert_eq!(named("--ledger EUR", "transfer 1 2 300 --ledger 978").1, payment("978", "~1", "~2", "300"));
    assert_eq!(named("--ledger EUR", "transfer a b 1.0 --pending --expires 1m").1.hold, Some(books::Hold::Seconds(60)));
    assert_ne!(named("", "transfer release h").0, named("", "transfer release h").0, "each gets a new name");
    assert!(matches!(of_block("--ledger 978 --effective-at 2020-01-01", "transfer 1 2 3"), Ok(Request::Raw(it))
        if matches!(it.operations[..], [Operation::Transfer(it)] if it.ledger == 978 && it.effective_at.0 > 0)));
}

#[test]
fn a_named_transaction_refuses_what_only_raw_ones_have() {
    for (options, lines, part) in [
        ("--id 5", "transfer a b 1.0 --ledger EUR", "use --name"),
        ("--ledger EUR", "transfer a b 1.0 --id 5", "use --name"),
        ("--name n", "transfer 1 2 3 --user-data-64 5", "--reference and --metadata"),
        ("--name n", "transfer a b 1.0", "need a ledger with a name"),
        ("--ledger EUR", "transfer a b 1,0", "invalid value '1,0'"),
        ("--ledger EUR", "transfer 'a b' b 1.0", "invalid value 'a b'"),
        ("--ledger EUR", "transfer a b 1.0 --name x", "the whole transaction"),
        ("--ledger EUR", "transfer a b 1.0 --pending --expires 1500ms", "whole seconds"),
        ("--ledger EUR", "transfer a b 1.0 --pending\ntransfer a b 1.0", "operation 2: a named transaction holds all"),
        ("--ledger EUR", "create a --closed", "only raw accounts"),
        ("", "transfer release a\ntransfer reverse b", "only one other"),
        ("", "get a\ntransfer release a", "operation 1: a named transaction cannot read"),
        ("", "balance a --ledger EUR", "cannot read"),
        ("--name n", "transfer void a1 1 2", "instead of `post` or `void`"),
        ("--metadata a=1 --metadata a=2", "del a", "`a` twice"),
    ] {
        let error = of_block(options, lines).unwrap_err();
        assert!(error.contains(part), "{lines}: {error}");
    }
    let error = of_file_with("ledger = 'JPY'\n", "transfer = { debit = 'a', credit = 'b', amount = 5 }").unwrap_err();
    assert!(error.contains("put it in quotes"), "{error}");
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
    for entry in SAME.iter().map(|it| it.0).chain(NAMED.iter().map(|it| it.0)) {
        let word = entry.split(' ').next().unwrap_or_default();
        assert!(HELP.contains(&format!("\n  {word} = ")), "{word}");
    }
    assert!(
        include_str!("../../../docs/reference/file-formats.md").contains(HELP),
        "docs/reference/file-formats.md differs from help.txt"
    );
}
