//! Tests run file parsing.

use drachma_protocol::ids::{AccountId, NodeId, TransferId};
use drachma_protocol::model::Transfer;
use drachma_protocol::time::{Date, GivenDate};

use super::{Action, FileError, Level, Mapping, PaymentFile, PaymentOptions, PaymentRow, Scenario};
use crate::text_file::decode;

fn read(text: &str) -> Scenario {
    try_read(text).expect("readable")
}

fn try_read(text: &str) -> Result<Scenario, FileError> {
    let text = decode("f.csv", text.as_bytes().to_vec()).expect("UTF-8");
    let mut scenario = Scenario::new(1, 1);
    scenario.add("f.csv", text).map(|()| scenario)
}

/// A transfer with the ledger and the code that `try_read` uses as defaults.
fn of(debit: u128, credit: u128, amount: u128) -> Transfer {
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    Transfer { debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() }
}

fn transfer(debit: u128, credit: u128, amount: u128) -> Action {
    Action::Transfer(of(debit, credit, amount))
}

fn balance(account: u128) -> Action {
    Action::Balance(AccountId(account))
}

fn actions(scenario: &Scenario) -> Vec<Action> {
    (0..scenario.len()).map(|index| scenario.row(index).action).collect()
}

fn error(text: &str) -> FileError {
    let error = try_read(text).expect_err("unreadable");
    assert_eq!(error.file, "f.csv");
    error
}

const ALL_KINDS: &str = "Set Number,Transactions,Live Nodes\n\
    1,\"(163,  164, 1)\",\"[n1, n2]\"\n,\"(1, 2, 3, ANY)\",\n,(7),\n,\"(7, Quorum)\",\n,F(n3),\n,R(n3),\n,LF,\n";

#[test]
fn every_kind_of_row_is_read() {
    let scenario = read(ALL_KINDS);
    let expected = [
        transfer(163, 164, 1),
        transfer(1, 2, 3),
        balance(7),
        balance(7),
        Action::Fail(NodeId(3)),
        Action::Recover(NodeId(3)),
        Action::FailLeader,
    ];
    assert_eq!(actions(&scenario), expected);
    assert_eq!((scenario.row(0).text, scenario.row(0).set, scenario.row(6).index), ("(163,  164, 1)", 1, 6));
    assert_eq!((scenario.row(0).level, scenario.row(1).level), (Level::Linearizable, Level::Any));
    assert_eq!(scenario.sets()[0].live, Some(vec![NodeId(1), NodeId(2)]));
    assert!(scenario.needs_control() && scenario.has_live());
}

#[test]
fn header_crlf_byte_order_mark_and_missing_last_newline_change_nothing() {
    let expected = actions(&read(ALL_KINDS));
    let without_header = ALL_KINDS.split_once('\n').map(|(_, rest)| rest.to_owned()).expect("a header");
    let variants = [
        without_header.clone(),
        ALL_KINDS.replace('\n', "\r\n"),
        format!("\u{feff}{ALL_KINDS}"),
        format!("\u{feff}{}", without_header.replace('\n', "\r\n")),
        ALL_KINDS.trim_end().to_owned(),
        ALL_KINDS.replace("\n,", "\n\n,,,\n,"),
        ALL_KINDS.replace('"', ""),
        ALL_KINDS.replace(",\"", ", \"").replace("\",", "\" ,"),
    ];
    for text in variants {
        assert_eq!(actions(&read(&text)), expected, "{text:?}");
    }
    assert_eq!(read(&ALL_KINDS.replace('\n', "\r\n")).row(0).text, "(163,  164, 1)");
}

#[test]
fn a_cell_may_have_several_transactions_as_in_the_older_form() {
    let text =
        "1,\"(1, 2, 3); (4, 5, 6) ;(7)\",\"[S1, S2, S4]\",\"[S1, S4, S7]\"\n2,\"(8, 9, 1);F(S2)\",\"[S1]\",\"[S1]\"\n";
    let scenario = read(text);
    let expected = [transfer(1, 2, 3), transfer(4, 5, 6), balance(7), transfer(8, 9, 1), Action::Fail(NodeId(2))];
    assert_eq!(actions(&scenario), expected);
    assert_eq!(scenario.row(1).text, "(4, 5, 6)");
    assert_eq!(scenario.sets()[0].contact, [NodeId(1), NodeId(4), NodeId(7)]);
    assert_eq!(scenario.sets()[0].rows, 0..3);
    assert_eq!((scenario.row(3).set, scenario.sets()[1].rows.clone()), (2, 3..5));
}

#[test]
fn the_set_number_is_one_where_the_file_has_none() {
    for text in ["\"(1, 2, 3)\"\nLF\n", "(1, 2, 3)\nLF", ",\"(1, 2, 3)\",\n,LF,\n", "Transactions\n\"(1, 2, 3)\"\nLF\n"]
    {
        let scenario = read(text);
        assert_eq!(actions(&scenario), [transfer(1, 2, 3), Action::FailLeader], "{text:?}");
        assert_eq!((scenario.row(1).set, scenario.sets().len()), (1, 1));
    }
    assert_eq!(read("\"(1, 2, 3)\",[n4]\n").sets()[0].live, Some(vec![NodeId(4)]));
}

#[test]
fn a_set_number_may_repeat_on_every_row_and_an_empty_list_means_all_nodes() {
    let scenario = read("1,(1),[]\n1,(2),\n2,(3),\n");
    let sets: Vec<_> = scenario.sets().iter().map(|set| (set.number, set.live.clone(), set.rows.clone())).collect();
    assert_eq!(sets, [(1, Some(Vec::new()), 0..2), (2, None, 2..3)]);
    assert!(!scenario.has_live() && !scenario.needs_control());
}

#[test]
fn a_set_without_rows_still_is_a_set() {
    let scenario = read("1,,\"[n1]\"\n2,(5),\n");
    assert_eq!(scenario.sets()[0].rows, 0..0);
    assert_eq!((scenario.row(0).set, scenario.len()), (2, 1));
}

#[test]
fn the_plain_form_is_known_by_its_header_or_its_first_row() {
    for text in
        ["from,to,amount\n1,2,3\n4,5,6\n", "1,2,3\n4,5,6", "\u{feff}From, To, Amount\r\n 1 , 2,3\r\n\r\n4,5,6\r\n"]
    {
        let scenario = read(text);
        assert_eq!(actions(&scenario), [transfer(1, 2, 3), transfer(4, 5, 6)], "{text:?}");
        assert_eq!((scenario.row(1).text, scenario.row(1).set), ("4,5,6", 1));
    }
    assert_eq!(read("\"1\",\"2\",\"3\"\n").row(0).text, "\"1\",\"2\",\"3\"");
    assert_eq!(read("").len(), 0);
    assert_eq!(read("from,to,amount\n").sets().len(), 1);
}

#[test]
fn a_header_names_the_columns_in_any_order() {
    for text in [
        "to,from,amount\n2,1,3\n",
        "Amount,To,From\n3,2,1\n",
        "from,amount,to\n1,3,2\n",
        "credit_account_id,debit_account_id,amount\n2,1,3\n",
        "PAYEE;PAYER;AMOUNT\n2;1;3\n",
        "amount\tdestination\tsource\n3\t2\t1\n",
        "\"to\",\"from\",\"amount\"\r\n\"2\",\"1\",\"3\"\r\n",
        ",to,,from,amount\n,2,,1,3\n",
    ] {
        assert_eq!(actions(&read(text)), [transfer(1, 2, 3)], "{text:?}");
    }
    let scenario = read("Transactions,Live Nodes,Set Number\n\"(1, 2, 3)\",[n1],7\nLF,,\n");
    assert_eq!(actions(&scenario), [transfer(1, 2, 3), Action::FailLeader]);
    assert_eq!((scenario.row(1).set, scenario.sets()[0].live.clone()), (7, Some(vec![NodeId(1)])));
}

#[test]
fn a_header_can_add_id_ledger_code_and_user_data_columns() {
    let text = "id,ledger,code,from,to,amount,user_data_128,user_data_64,user_data_32\n\
        a1,7,9,1,2,3,4,5,6\n550E8400-e29b-41d4-a716-446655440000,,,1,2,3\n";
    let scenario = read(text);
    let full = Transfer {
        id: TransferId(0xa1),
        ledger: 7,
        code: 9,
        user_data_128: 4,
        user_data_64: 5,
        user_data_32: 6,
        ..of(1, 2, 3)
    };
    let uuid = Transfer { id: TransferId(0x550e_8400_e29b_41d4_a716_4466_5544_0000), ..of(1, 2, 3) };
    assert_eq!(actions(&scenario), [full, uuid].map(Action::Transfer));
    assert_eq!((scenario.row(0).id(), read("1,2,3\n").row(0).id()), (Some(full.id), None));
}

#[test]
fn a_header_that_is_not_understood_is_refused() {
    for (text, line, column, expected, found) in [
        ("from,to,sum,note\n1,2,3,4\n", 1, 13, "a column of payments", "`note`"),
        ("Konto,Betrag\n1,2\n", 1, 1, "a column of payments", "`Konto`"),
        ("\nfrom,payer,to,amount\n", 2, 6, "each column once, and `from` means the same", "`payer`"),
        ("from,to\n1,2\n", 1, 8, "a column `amount`", "nothing"),
        ("to,amount\n1,2\n", 1, 10, "a column `from`", "nothing"),
        ("from,to,amount (EUR)\n1,2,3\n", 1, 9, "a column of payments", "`amount (EUR)`"),
        ("set,from,to,amount\n1,1,2,3\n", 1, 5, "a column of scenarios", "`from`"),
        ("Set Number,Live Nodes\n1,[n1]\n", 1, 22, "a column `transactions`", "nothing"),
        ("from,to,amount,\n1,2,3,4\n", 2, 7, "nothing in a column without a name", "`4`"),
        ("amount\tfrom\tto\n3\t\t2\n", 2, 3, "an account", "nothing"),
        ("from\tto\tamount\n\t2\t3\n", 2, 1, "an account", "nothing"),
        ("from,to,amount,id\n1,2,3,\n", 2, 7, "an id", "nothing"),
        ("from,to,amount,id\n1,2,3\n", 2, 6, "a cell for each column", "nothing"),
        ("from,to,amount,id\n1,2,3,0\n", 2, 7, "an id", "`0`"),
        ("from,to,amount,id\n1,2,3,pay-7\n", 2, 7, "an id", "`pay-7`"),
        ("from,to,amount,code\n1,2,3,65536\n", 2, 7, "a whole number from 0 to 65535", "`65536`"),
    ] {
        let actual = error(text);
        assert_eq!((actual.line, actual.column), (line, column), "{text:?}: {actual:?}");
        assert!(actual.expected.starts_with(expected), "{text:?}: {actual:?}");
        assert_eq!(actual.found, found, "{text:?}");
    }
}

#[test]
fn an_amount_has_one_meaning_or_is_refused() {
    for amount in ["1000000", "1 000 000", "\"1 000 000\""] {
        assert_eq!(actions(&read(&format!("1,2,{amount}\n"))), [transfer(1, 2, 1_000_000)], "{amount}");
    }
    for amount in ["5.00", "\"5,00\"", "-5", "+5"] {
        let actual = error(&format!("1,2,{amount}\n"));
        assert_eq!(actual.line, 1, "{amount}");
        assert!(actual.expected.starts_with("an amount"), "{amount}: {actual:?}");
    }
    assert!(error("1,\"(1, 2, 5.00)\",\n").expected.contains("500 cents"));
}

#[test]
fn numbers_have_up_to_128_bits() {
    let scenario = read("1,2,340282366920938463463374607431768211455\n");
    assert_eq!(scenario.row(0).action, transfer(1, 2, u128::MAX));
    let FileError { line, column, expected, found, .. } = error("1,2,340282366920938463463374607431768211456\n");
    assert_eq!((line, column), (1, 5));
    assert!(expected.starts_with("an amount"), "{expected}");
    assert_eq!(found, "`340282366920938463463374607431768211456`");
}

#[test]
fn levels_are_read_in_any_case() {
    let words = ["LINEARIZABLE", "quorum", "ANY", "eventual", "All", "session", "RYW"];
    let text: String = words.iter().map(|word| format!("\"(1, {word})\"\n")).collect();
    let scenario = read(&text);
    let levels: Vec<String> = (0..words.len()).map(|index| scenario.row(index).level.to_string()).collect();
    assert_eq!(levels, ["linearizable", "linearizable", "any", "any", "all", "session", "session"]);
}

#[test]
fn several_files_are_carried_out_one_after_the_other() {
    let mut scenario = Scenario::new(1, 1);
    scenario.add("a", "1,2,3\n".to_owned()).expect("readable");
    scenario.add("b", "1,(7),\n2,(8),\n".to_owned()).expect("readable");
    scenario.add("c", "4,5,6".to_owned()).expect("readable");
    let rows: Vec<(u64, &str)> = (0..4).map(|index| (scenario.row(index).set, scenario.row(index).text)).collect();
    assert_eq!(rows, [(1, "1,2,3"), (1, "(7)"), (2, "(8)"), (1, "4,5,6")]);
    assert_eq!(scenario.sets().len(), 4);
    assert!(scenario.lines().eq([1, 1, 2, 1]));
}

#[test]
fn a_parse_error_reports_its_line_and_column() {
    let cases: &[(&str, usize, usize, &str, &str)] = &[
        ("1,2,3\n1,x,3\n", 2, 3, "an account", "`x`"),
        ("from,to,amount\n1,x,3\n", 2, 3, "an account", "`x`"),
        ("1,2,3\n1,2\n", 2, 4, "from,to,amount", "nothing"),
        ("1,2,3\n1,2,3,4\n", 2, 7, "nothing after", "`4`"),
        ("1,2,-3\n", 1, 5, "an amount", "`-3`"),
        ("1,2,\n", 1, 5, "an amount", "nothing"),
        ("1,\"(1, 2, x)\",\n", 1, 11, "an amount", "`x`"),
        ("1,\"(1, 2, 3, soon)\",\n", 1, 14, "a level", "`soon`"),
        ("1,\"(1, 2)\",\n", 1, 8, "a level", "`2`"),
        ("1,\"(1, 2, 3, all, 5)\",\n", 1, 19, "a closing parenthesis", "`5`"),
        ("1,\"()\",\n", 1, 5, "an account", "nothing"),
        ("1,\"(1, 2, 3\",\n", 1, 12, "a closing parenthesis", "nothing"),
        ("1,\"(1, 2, 3); G(n1)\",\n", 1, 15, "(from, to, amount)", "`G(n1)`"),
        ("1,F(n),\n", 1, 5, "a node", "`n`"),
        ("1,F(3),\n", 1, 5, "a node", "`3`"),
        ("1,R(),\n", 1, 5, "a node", "nothing"),
        ("1,(1),\n,LE,\n", 2, 2, "(from, to, amount)", "`LE`"),
        ("1,(1),\"[n1, x]\"\n", 1, 13, "a node", "`x`"),
        ("1,(1),\"[n1, n2\"\n", 1, 15, "a closing bracket", "nothing"),
        ("1,(1),\"[n1]\"\n,(2),\"[n2]\"\n", 2, 7, "live nodes on the first row", "`[n2]`"),
        ("one,(1),\n", 1, 1, "a set number", "`one`"),
        ("1,(1),,,x\n", 1, 9, "at most four columns", "`x`"),
        ("1,\"(1)\" x,\n", 1, 9, "a comma after the closing quote", "`x,`"),
        ("1,(1),\n2,\"(2),\n", 2, 3, "a closing quote", "`the end of the file`"),
        ("1,\"(1,\n2, y)\",\n", 2, 4, "an amount", "`y`"),
    ];
    for (text, line, column, expected, found) in cases {
        let actual = error(text);
        assert_eq!((actual.line, actual.column), (*line, *column), "{text:?}: {actual:?}");
        assert!(actual.expected.starts_with(expected), "{text:?}: {actual:?}");
        assert_eq!(actual.found, *found, "{text:?}");
    }
}

#[test]
fn columns_count_characters() {
    assert_eq!(error("1,\"(1); ä\",\n").column, 9);
}

#[test]
fn an_unknown_node_is_reported_with_its_line_and_column() {
    let known = [NodeId(1), NodeId(2)];
    assert_eq!(read("1,(1),[n1]\n,F(n2),\n").check_nodes(&known), Ok(()));
    let error_position = |text: &str| {
        let error = read(text).check_nodes(&known).expect_err("unknown");
        (error.line, error.column, error.found)
    };
    assert_eq!(error_position("1,(1),[n1]\n,F(n3),\n"), (2, 2, "`n3`".to_owned()));
    assert_eq!(error_position("1,(1),\"[n1, n4]\"\n"), (1, 8, "`n4`".to_owned()));
    assert_eq!(error_position("1,(1),[n1],[S5]\n"), (1, 12, "`n5`".to_owned()));
}

#[test]
fn a_plain_row_takes_eight_bytes_beyond_its_text() {
    let line = "123,4567,1\n";
    let scenario = read(&line.repeat(100_000));
    assert_eq!(scenario.len(), 100_000);
    assert_eq!(scenario.row(99_999).action, transfer(123, 4567, 1));
    assert_eq!(size_of::<super::RowSpan>(), 8);
}

/// Checks that a file has the rows that its expectation refers to; returns the number of its sets.
fn check_expectation(csv: &str, expected: &[u8]) -> usize {
    let scenario = read(csv);
    let expected: serde_json::Value = serde_json::from_slice(expected).expect("JSON");
    let expected = expected.as_array().expect("an array");
    assert_eq!(scenario.len(), expected.len());
    for (index, object) in expected.iter().enumerate() {
        let row = scenario.row(index);
        assert_eq!(object["row"].as_str(), Some(row.text));
        assert_eq!((object["set"].as_u64(), object["kind"].as_str()), (Some(row.set), Some(row.action.kind())));
    }
    scenario.sets().len()
}

#[test]
fn the_samples_are_readable() {
    let first = include_str!("../../../../examples/runs/first.csv");
    assert_eq!(check_expectation(first, include_bytes!("../../../../examples/runs/first.expected.json")), 1);
    let plain = read(include_str!("../../../../examples/runs/plain.csv"));
    assert_eq!((plain.len(), plain.row(9).action), (10, transfer(4, 5, 11)));
}

#[test]
fn holds_and_chains_are_pointed_to_their_commands() {
    for (row, command) in [
        ("PEND(7, 1, 2, 3)", "drachma pay --hold"),
        ("post(7, 1, 2)", "drachma txn capture"),
        ("VOID(7, 1, 2)", "release"),
        ("(1, 2, 3) + (2, 3, 4)", "drachma txn run"),
    ] {
        let FileError { line, column, expected, .. } = error(&format!("1,\"{row}\",\n"));
        assert_eq!((line, column), (1, 4), "{row}");
        assert!(expected.contains(command), "{row}: {expected}");
    }
    assert!(error("from,to,amount,reference\n1,2,3\n").expected.starts_with("no name, reference"));
}

/// Reads a payment file for a ledger, with mappings that are separated by `|`.
fn mapped(ledger: &str, mappings: &str, text: &str) -> Result<Vec<PaymentRow>, String> {
    let mappings = mappings.split_terminator('|').map(str::parse).collect::<Result<_, _>>()?;
    let options = PaymentOptions { ledger: ledger.parse().ok(), code: None, mappings };
    let file = PaymentFile::new("f.csv", text.to_owned(), &options).map_err(|error| error.to_string())?;
    file.rows().collect::<Result<_, _>>().map_err(|error| error.to_string())
}

fn payment(line: usize, [from, to, amount]: [&str; 3]) -> PaymentRow {
    PaymentRow {
        line,
        name: None,
        ledger: "EUR".parse().expect("a name"),
        from: from.to_owned(),
        to: to.to_owned(),
        amount: amount.to_owned(),
        code: 1,
        reference: None,
        metadata: Default::default(),
        effective_at: None,
    }
}

#[test]
fn a_payment_file_needs_no_header_and_a_row_may_name_its_ledger() {
    for words in [["1", "bob", "2.50"], ["-a", "_b", "2.50"], ["_a", "-b", "2.50"]] {
        assert_eq!(mapped("EUR", "", &words.join(",")), Ok(vec![payment(1, words)]));
    }
    for default_ledger in ["", "USD"] {
        let rows = mapped(default_ledger, "", "\namount;from;to;ledger\n;;\n2.50;1;bob;EUR\n");
        assert_eq!(rows, Ok(vec![payment(4, ["1", "bob", "2.50"])]));
    }
}

#[test]
fn texts_of_payments_may_have_brackets_line_breaks_and_any_length() {
    for length in 55..135 {
        let long = "ä".repeat(length / 2) + &"x".repeat(length % 2);
        let text = format!("reference,from,to,amount\nsad :(,a,b,1\n\"x\n,y\",a,b,1\n{long},a,b,1\n\"{long}\",a,b,1");
        let expected = [(2, "sad :("), (3, "x\n,y"), (5, &long), (6, &long)].map(|(line, reference)| PaymentRow {
            reference: Some(reference.to_owned()),
            ..payment(line, ["a", "b", "1"])
        });
        assert_eq!(mapped("EUR", "", &text), Ok(expected.to_vec()));
    }
}

#[test]
fn a_named_payment_has_a_name_a_reference_metadata_and_an_effective_date() {
    let text = "id,from,to,amount,reference,effective_at,metadata.memo,metadata.till\n\
                +pay-7,a,b,1.00,inv-88,1970-01-02,\"a \"\"big\"\", red one\",\n";
    let expected = PaymentRow {
        name: "+pay-7".parse().ok(),
        reference: Some("inv-88".to_owned()),
        metadata: [("memo".to_owned(), "a \"big\", red one".to_owned())].into(),
        effective_at: Some(GivenDate::Local(Date(86_400_000_000))),
        ..payment(2, ["a", "b", "1.00"])
    };
    assert_eq!(mapped("EUR", "", text), Ok(vec![expected]));
    let raw = Transfer { effective_at: Date(86_400_000_000), ..of(1, 2, 3) };
    assert_eq!(actions(&read("from,to,amount,effective_at\n1,2,3,1970-01-02\n")), [Action::Transfer(raw)]);
}

#[test]
fn the_user_can_say_which_column_is_which() {
    for (mappings, text) in [
        ("from=Zahler|to=KONTO|amount=Betrag (Cent)|ignore=#", "#;Konto;Zahler;Betrag (Cent)\n9;2;1;3\n"),
        ("from=to|to=from", "from,to,amount\n2,1,3\n"),
        ("amount=net|ignore=amount|ignore=note", "from,to,amount,net,note\n1,2,4,3,x\n"),
        ("amount=1|to=2|ignore=3|from=4", "3,2,x,1\n"),
        ("amount=3", "from,to,total\n1,2,3\n"),
    ] {
        let expected = payment(text.lines().count(), ["1", "2", "3"]);
        assert_eq!(mapped("EUR", mappings, text), Ok(vec![expected]), "{mappings}");
    }
    let metadata = [("memo".to_owned(), "x".to_owned())].into();
    let expected = PaymentRow { name: "7".parse().ok(), metadata, ..payment(2, ["a", "b", "1.00"]) };
    let text = "No,from,to,amount,Text\n7,a,b,1.00,x\n";
    assert_eq!(mapped("EUR", "name=No|metadata.memo=Text", text), Ok(vec![expected]));
}

#[test]
fn invalid_payment_files_and_column_mappings_are_refused() {
    for (ledger, mappings, text, part) in [
        ("EUR", "from=Payer", "from,to,amount\n", "1:15: expected a column of its own for `--column from=Payer`"),
        ("EUR", "from=1|to=1", "a,to,amount\n", "a column of its own for `--column to=1`"),
        ("EUR", "amount=net", "from,to,amount,net\n", "1:16: expected each column once, and `amount` means the same"),
        ("EUR", "from=1|to=2|amount=3", "1,2,3,4\n", "1:7: expected nothing in a column without a name"),
        ("EUR", "from=1|from=2", "1,2,3\n", "and column 1 means the same"),
        ("EUR", "", "from,to,amount,name\n", "1:16: expected a column of payments"),
        ("EUR", "", "id,transaction_name,from,to,amount\n", "each column once"),
        ("EUR", "", "metadata.a,metadata.a,from,to,amount\n", "each column once"),
        ("EUR", "", "id,from,to,amount\n,a,b,1.0\n", "2:1: expected a name of"),
        ("EUR", "", "from,to,amount,id\na,b,1.0\n", "a cell for each column"),
        ("EUR", "", "from,to,amount,user_data_64\na,b,1.0,5\n", "2:9: expected no user data"),
        ("EUR", "", "from,to,amount,effective_at\na,b,1.0,today\n", "2:9: expected a date after 1970"),
        ("", "", "1,2,3\n", "1:1: expected a ledger's name"),
        ("EUR", "", "from,to,amount,ledger\n1,2,3,978\n", "2:7: expected a ledger's name"),
        ("EUR", "", "Set Number,Transactions\n", "`drachma run` takes scenarios"),
        ("EUR", "", "a,b,\"1\"0.00\n", "1:8: expected a comma after the closing quote"),
        ("EUR", "", "from,to,amount,reference\na,b,1.0,\"x\na,b,2.0,y\n", "2:9: expected a closing quote"),
    ] {
        let error = mapped(ledger, mappings, text).expect_err(text);
        assert!(error.contains(part), "{text:?}: {error}");
    }
    for mapping in ["", "from", "from=", "colour=a", "set=a", "metadata.=a"] {
        assert!(mapping.parse::<Mapping>().is_err(), "{mapping}");
    }
    let header =
        |count: usize| (0..count).fold("from,to,amount".to_owned(), |text, key| format!("{text},metadata.{key}"));
    assert!(mapped("EUR", "", &header(128)).is_ok() && mapped("EUR", "", &header(129)).is_err());
}
