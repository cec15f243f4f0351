//! Tests the reading and the identities of rows. `tests/cluster/import.rs` tests manifests in a cluster.

use std::collections::BTreeSet;

use drachma_client::books::Date;
use drachma_formats::run_file::PaymentOptions;

use super::erasable::{Assignment, NameState, RequestDigest, assign};
use super::files::TransactionFiles;
use super::manifest::{ManifestEntry, Page, decode_page};
use super::*;
use crate::cli::exit::Failure;

/// The canonical text of each row of a payment file, from which the row's name is derived.
fn contents(text: &str) -> Result<Vec<String>, Failure> {
    let mut files = TransactionFiles::default();
    files.add("f", text.to_owned(), &PaymentOptions::default())?;
    files.rows().map(|row| Ok(content::of_payment(&row?.payment))).collect()
}

#[test]
fn a_named_row_keeps_its_name_however_it_is_written() {
    for text in [
        "ledger,from,to,amount\nEUR,a,b,20.5\n",
        "to;from;amount;ledger;reference\n\"b\"; a;020.50;EUR;\n",
        "{\"transfers\": [\n{\"ledger\": \"EUR\", \"from\": \"a\", \"to\": \"b\", \"amount\": \"20.50\"}]}",
    ] {
        assert_eq!(contents(text).unwrap(), ["pay EUR a b 20.5 1;"], "{text}");
    }
    assert_eq!(row_id("r", "content", 1), xxh3_128(b"r\0content\0\0\0\0\x01"));
}

#[test]
fn every_field_of_a_named_row_affects_its_identity() {
    let csv = "ledger,from,to,amount,code,effective_at,reference,metadata.a,metadata.b\n\
        EUR,a,b,1.0\nUSD,a,b,1.0\nEUR,b,a,1.0\nEUR,a,b,10.0\nEUR,a,b,1.0,2\nEUR,a,b,1.0,,2020-01-01\n\
        EUR,a,b,1.0,,,x\nEUR,a,b,1.0,,,,x\nEUR,a,b,1.0,,,,,x\nEUR,~1,b,1.0\nEUR,1,b,1.0\n";
    let distinct: BTreeSet<String> = contents(csv).unwrap().into_iter().collect();
    assert_eq!(distinct.len(), 11);
}

#[test]
fn the_canonical_text_of_every_field_is_stable() {
    let text = r#"{
        "transfers": [{"ledger": "L", "from": "a", "to": "b", "sweep": true, "force": true}],
        "effective_at": "1970-01-01T00:00:01Z", "reference": "r", "metadata": {"k": "v"}, "hold": {"seconds": 9},
        "create": [{"ledger": "L", "name": "b", "rule": "none"}],
        "update": [{"ledger": "L", "name": "b", "overdraft_limit": "1.50", "metadata": {"k": ""}}],
        "conditions": [
            {"ledger": "L", "account": "a", "at_least": "1.0"},
            {"ledger": "L", "account": "a", "at_most": "2.0", "of": "held"},
            {"key": "k", "equals": "v"}, {"key": "k", "exists": true}, {"committed": "n"}
        ],
        "writes": [
            {"key": "k", "put": "v"}, {"key": "k", "append": "v"}, {"key": "k", "add": 1}, {"key": "k", "delete": true}
        ]
    }"#;
    // The hexadecimal parts are MessagePack: `92c4016bc40176` is `["k", "v"]`, and `c0` is nil.
    let expected = "pay L a b all 1 force;at 1000000;reference 1 r;metadata 1 k 1 v;hold 9;create L b 00 1 true;\
        update L b c0 1.5;metadata 1 k 0 ;at_least L a balance 1;at_most L a held 2;is 92c4016bc40176;\
        is_not 92c4016bc0;committed n;put 92c4016bc40176;append 92c4016bc40176;add 92c4016b01;delete c4016b;";
    assert_eq!(contents(text).unwrap(), [expected]);
    let permanent = "pay L a b all 1 force;at 1000000;reference 1 r;metadata 1 k 1 v;hold 9;create L b 00 1 true;\
        update L b c0 1.5;with metadata;at_least L a balance 1;at_most L a held 2;is under 1 k;is_not under 1 k;\
        committed n;put under 1 k;append under 1 k;add under 1 k;delete under 1 k;";
    assert_eq!(permanent_content(text), permanent);
}

fn permanent_content(row: &str) -> String {
    let mut files = TransactionFiles::default();
    files.add("f", row.to_owned(), &PaymentOptions::default()).unwrap();
    let row = files.rows().next().unwrap().unwrap();
    content::permanent(&row.payment)
}

#[test]
fn no_erasable_value_affects_the_permanent_content() {
    for row in [
        r#"{"update": [{"ledger": "L", "name": "a", "metadata": {"born": "SECRET"}}]}"#,
        r#"{"update": [{"ledger": "L", "name": "a", "metadata": {"SECRET": "yes"}}]}"#,
        r#"{"writes": [{"key": "people/SECRET", "put": "SECRET"}]}"#,
        r#"{"writes": [{"key": "people/SECRET", "append": "SECRET"}]}"#,
        r#"{"writes": [{"key": "people/SECRET", "add": SECRET}]}"#,
        r#"{"writes": [{"key": "people/SECRET", "delete": true}]}"#,
        r#"{"conditions": [{"key": "people/SECRET", "equals": "SECRET"}]}"#,
        r#"{"conditions": [{"key": "people/SECRET", "exists": true}]}"#,
    ] {
        let [one, other] = ["7", "1987"].map(|secret| row.replace("SECRET", secret));
        assert_eq!(permanent_content(&one), permanent_content(&other), "{row}");
        assert_ne!(contents(&one).unwrap(), [permanent_content(&one)], "{row}");
    }
    let row = r#"{"metadata": {"k": "v"}, "update": [{"ledger": "L", "name": "a", "overdraft_limit": "1.0"}]}"#;
    assert_eq!(contents(row).unwrap(), [permanent_content(row)], "other rows keep the names that 0.4.0 gave them");
}

/// The digests of rows, each of which is a letter.
fn digests(rows: &str) -> Vec<RequestDigest> {
    rows.bytes().map(|row| [row; 32]).collect()
}

/// The states of names: the letter of the row that has used each, `.` if it is free, or `-` if it was cancelled.
fn states(names: &[u8]) -> Vec<NameState> {
    let state = |name: &u8| match *name {
        b'.' => NameState::Free,
        b'-' => NameState::Cancelled,
        row => NameState::Used { digest: [row; 32], at: Date(1) },
    };
    names.iter().map(state).collect()
}

#[test]
fn a_row_of_a_series_finds_its_name_wherever_it_is_in_the_file() {
    let assigned = |rows, names: &str| assign(&digests(rows), &states(names.as_bytes()));
    assert_eq!(assigned("abc", "..."), Ok(Assignment { numbers: vec![0, 1, 2], unsent: vec![0, 1, 2] }));
    assert_eq!(assigned("xba", "ab."), Ok(Assignment { numbers: vec![2, 1, 0], unsent: vec![0] }));
    assert_eq!(assigned("aab", "-a."), Ok(Assignment { numbers: vec![1, 0, 2], unsent: vec![1, 2] }));
    assert_eq!(assigned("axc", "abc"), Err(vec![1]));
    assert_eq!(assigned("ab", "aa"), Err(vec![1]));
    assert_eq!(assign(&digests("a"), &[NameState::Unreadable]), Err(vec![0]));
}

/// Lets two runs race in every order, after a recovery has kept any of the rows of an earlier run.
#[test]
fn no_row_of_a_series_is_paid_twice() {
    const FILES: [&str; 6] = ["abc", "acb", "bac", "bca", "cab", "cba"];
    /// A run first reads the names. Then it sends one row at each step, until a conflict.
    fn step(file: &str, to_send: &mut Option<Vec<(usize, u8)>>, names: &mut [u8]) {
        let Some(to_send) = to_send else {
            let Assignment { numbers, unsent } = assign(&digests(file), &states(names)).unwrap();
            *to_send = Some(unsent.iter().rev().map(|row| (numbers[*row], file.as_bytes()[*row])).collect());
            return;
        };
        match to_send.pop() {
            Some((number, row)) if names[number] == b'.' => names[number] = row,
            Some((number, row)) if names[number] != row => to_send.clear(),
            _ => {}
        }
    }
    for kept in ["...", "a..", ".b.", "..c", "ab.", "a.c", ".bc"] {
        for files in FILES.iter().flat_map(|one| FILES.map(|other| [*one, other])) {
            for schedule in (0..=u8::MAX).filter(|schedule| schedule.count_ones() == 4) {
                let mut names = kept.as_bytes().to_vec();
                let mut runs = [None, None];
                for run in (0..8).map(|bit| usize::from(schedule >> bit & 1)) {
                    step(files[run], &mut runs[run], &mut names);
                }
                names.sort_unstable();
                assert_eq!(names, b"abc", "{kept} {files:?} {schedule:08b}");
            }
        }
    }
}

#[test]
fn an_invalid_row_is_named_with_its_line() {
    for (text, expected) in [
        ("ledger,from,to,amount\nEUR,a b,c,1.0", "f:2: invalid value 'a b'"),
        ("ledger,from,to,amount\n\nEUR,a,c,\"1,50\"", "f:3: invalid value '1,50'"),
        ("ledger,from,to,amount\nEUR,a,c,all", "f:2: invalid value 'all'"),
        ("{\n}\n\n{\"operations\": []}", "f:4: /operations: unknown field"),
        ("{}\n{\"hold\": null}", "f:2: /hold"),
        ("{}\n{\"id\": null}", "f:2: /id"),
        ("{}\n{\n\"id\" ä", "f:2: expected `:` at line 3 column 6"),
        (r#"{"transfers": [{"ledger": "978", "from": "a", "to": "b", "amount": "1"}]}"#, "f:1: /transfers/0/ledger"),
        ("[{}]", "f:1: expected one object after another"),
    ] {
        let error = contents(text).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{text}: {error}");
    }
}

#[test]
fn a_page_has_its_stored_form_and_other_notes_are_not_pages() {
    let entries = vec![
        ManifestEntry { fingerprint: 0xab, line: 2, is_named: true, explicit_id: Some("order-1".into()) },
        ManifestEntry { fingerprint: 0xcd, line: 3, is_named: false, explicit_id: None },
    ];
    let rows = "000000000000000000000000000000ab 2 name order-1\n000000000000000000000000000000cd 3 id \n";
    assert_eq!(entries.iter().map(ManifestEntry::encode).collect::<String>(), rows);
    for (end, is_last) in [("", true), ("continued", false)] {
        let note = format!("drachma manifest 1\n{rows}{end}");
        assert_eq!(decode_page(note.as_bytes()), Some(Page { entries: entries.clone(), is_last }));
    }
    for note in [&b""[..], b"\xff", b"drachma manifest 2\n", b"drachma manifest 1\nab 2\n"] {
        assert_eq!(decode_page(note), None);
    }
}

#[test]
fn a_run_id_is_a_short_word() {
    assert!(["a-1_2.Z:/", &"x".repeat(64)].iter().all(|id| run_id(id).is_ok()));
    assert!(["", "a b", "a=b", "a/.b", "--adopt", &"x".repeat(65)].iter().all(|id| run_id(id).is_err()));
}
