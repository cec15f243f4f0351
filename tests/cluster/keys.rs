//! The commands for keys and transactions, across three groups.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;

use drachma_formats::bytes::to_hex;
use drachma_formats::transaction::file;
use drachma_protocol::ids::GroupId;
use drachma_protocol::model::{Condition, Key, Operation, Transaction};
use serde_json::Value;

use crate::support::{Rig, text};

/// The first key with this prefix that belongs to the group, in its own part.
pub(crate) fn key_of(rig: &Rig, group: GroupId, beginning: &str) -> String {
    let map = rig.cluster.settings().shard_map();
    let mut names = (0..).map(|n| format!("{beginning}{n}"));
    names.find(|name| map.owner_of_key(&Key::new(name.clone()).unwrap()) == group).unwrap()
}

/// Every replica of the key's group shows it; a follower learns a little later that an entry is chosen.
fn shows_keys(rig: &Rig, key: &str) {
    rows(rig, 0, &["audit"]);
    let db = rows(rig, 0, &["db"]);
    let row = db.iter().find(|row| row["key"] == key).unwrap_or_else(|| panic!("{key} is not among {db:?}"));
    let replicas = row["replicas"].as_object().unwrap();
    assert!(replicas.len() == 3 && replicas.values().all(|value| value == "y"), "{row}");
    assert_eq!((&row["kind"], &row["down"]), (&"values".into(), &Value::Array(Vec::new())), "{row}");
    let table = said(rig, 0, &["db"]).0;
    let line = table.lines().find(|line| line.split_whitespace().next() == Some(key));
    assert_eq!(line.map(|line| line.split_whitespace().filter(|word| *word == "y").count()), Some(3), "{table}");
}

/// The objects that a command prints, one per line; it must end with this status.
#[track_caller]
fn rows(rig: &Rig, status: i32, words: &[&str]) -> Vec<Value> {
    let output = rig.cli(&[words, &["--output", "json", "--timeout", "30s"]].concat());
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(status), "{words:?}: {out}{err}");
    out.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

/// Its standard output and standard error.
#[track_caller]
fn said(rig: &Rig, status: i32, words: &[&str]) -> (String, String) {
    let output = rig.cli(&[words, &["--timeout", "30s"]].concat());
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(status), "{words:?}: {out}{err}");
    (out, err)
}

#[test]
fn every_command_for_keys_does_what_it_says() {
    let mut rig = Rig::by_range("every_command_for_keys_does_what_it_says");
    let keys = rig.groups().into_iter().map(|group| key_of(&rig, group, "k")).collect::<Vec<_>>();
    let [a, b, c] = [&keys[0], &keys[1], &keys[2]].map(String::as_str);
    single_keys(&rig, a);
    compare_and_set(&rig, b);
    counters_and_scans(&rig);
    programs_get_what_was_put(&rig);
    pages_go_on_at_any_key(&rig);
    several_keys(&rig, [a, b, c]);
    lookups(&rig, c);
    rig.verify(&[]);
}

fn single_keys(rig: &Rig, key: &str) {
    let (out, err) = said(rig, 1, &["get", key]);
    assert!(out.is_empty() && err.contains(&format!("key {key} does not exist")), "{out}{err}");
    let put = rows(rig, 0, &["put", key, "one", "--id", "a1"]);
    assert_eq!((&put[0]["id"], &put[0]["outcome"]), (&format!("{:032x}", 0xa1).into(), &"committed".into()), "{put:?}");
    let again = rows(rig, 0, &["put", key, "one", "--id", "a1"]);
    assert_eq!(again[0]["replayed"], true, "{again:?}");
    let other = rows(rig, 6, &["put", key, "two", "--id", "a1"]);
    assert_eq!((&other[0]["outcome"], &other[0]["other_outcome"]), (&"id_conflict".into(), &"committed".into()));
    assert_eq!(said(rig, 0, &["get", key, "--level", "quorum"]).0, "one\n");
    assert_eq!(rows(rig, 0, &["append", key, "+two"])[0]["length"], 7);
    assert_eq!(rows(rig, 0, &["get", key])[0]["value"], "one+two");
    assert_eq!(said(rig, 0, &["get", key, "--hex"]).0, "6f6e652b74776f\n");
    rows(rig, 0, &["put", key, "00ff0a", "--hex"]);
    assert_eq!(rig.cli(&["get", key]).stdout, b"\x00\xff\n\n", "a file gets the value itself");
    assert_eq!(rows(rig, 0, &["get", key])[0]["value"], serde_json::json!({ "hex": "00ff0a" }));
    rows(rig, 0, &["del", key]);
    rows(rig, 0, &["del", key]);
    said(rig, 1, &["get", key]);
}

fn compare_and_set(rig: &Rig, key: &str) {
    let wrong = rows(rig, 1, &["cas", key, "1", "2"]);
    assert_eq!((&wrong[0]["outcome"], &wrong[0]["reason"]), (&"rejected".into(), &"condition".into()), "{wrong:?}");
    rows(rig, 0, &["cas", key, "1", "--absent"]);
    assert_eq!(rows(rig, 1, &["cas", key, "1", "--absent"])[0]["reason"], "condition");
    rows(rig, 0, &["cas", key, "1", "2"]);
    assert_eq!(said(rig, 0, &["get", key]).0, "2\n");
    assert!(said(rig, 2, &["cas", key, "1"]).1.contains("KEY EXPECTED VALUE"));
    assert!(said(rig, 2, &["cas", key, "1", "2", "--absent"]).1.contains("KEY VALUE"));
}

fn counters_and_scans(rig: &Rig) {
    assert_eq!(rows(rig, 0, &["add", "c/1", "5"])[0]["number"], "5");
    assert_eq!(rows(rig, 0, &["add", "c/1", "-7"])[0]["number"], "-2");
    assert_eq!(rows(rig, 0, &["add", "c/3", "3"])[0]["number"], "3");
    assert_eq!(rows(rig, 0, &["add", "c/2", "2"])[0]["number"], "2");
    let names = |rows: &[Value]| rows.iter().map(|row| row["key"].as_str().unwrap().to_owned()).collect::<Vec<_>>();
    assert_eq!(names(&rows(rig, 0, &["scan", "c/"])), ["c/1", "c/2", "c/3"]);
    assert_eq!(names(&rows(rig, 0, &["scan", "c/2", "--to", "c/3"])), ["c/2"]);
    let (out, err) = said(rig, 0, &["scan", "c/", "--limit", "2"]);
    assert!(out.contains("c/2") && !out.contains("c/3") && err.contains("continue from c/3"), "{out}{err}");
    assert!(said(rig, 2, &["scan", "c/", "--to", "d/"]).1.contains("share the part before the first `/`"));
}

/// Different values and keys are also different in JSON.
fn programs_get_what_was_put(rig: &Rig) {
    for value in ["name: Zo\u{eb}\nport: 5", "a\\nb", "\u{1b}[31mred", "\u{202e}fdp", "\t\r", "{\"hex\":\"ff\"}"] {
        rows(rig, 0, &["put", "v/1", value]);
        assert_eq!(rows(rig, 0, &["get", "v/1"])[0]["value"], value);
        assert_eq!(said(rig, 0, &["get", "v/1"]).0, format!("{value}\n"));
        rows(rig, 0, &["put", &format!("v/{value}"), ""]);
        assert_eq!(rows(rig, 0, &["scan", &format!("v/{value}")])[0]["key"], format!("v/{value}"));
        let table = said(rig, 0, &["mget", "v/1"]).0;
        assert!(table.lines().count() == 2 && !table.contains(['\u{1b}', '\u{202e}', '\t']), "{table:?}");
    }
    // Numbers under keys and balances are exact in every language.
    assert_eq!(rows(rig, 0, &["add", "v/n", "9007199254740993"])[0]["number"], "9007199254740993");
    assert_eq!(rows(rig, 0, &["balance", "9000"])[0]["balance"], "10");
}

/// Each page says where the next one begins, in a form that can be pasted into a shell.
fn pages_go_on_at_any_key(rig: &Rig) {
    let keys: [&[u8]; 8] =
        [b"p/\0", b"p/\t1", b"p/\t2", b"p/\n", b"p/ 'b' $x", b"p/\\t1", "p/\u{202e}".as_bytes(), b"p/\xff"];
    let put =
        |key: &[u8]| format!("[[operations]]\nput = {{ key = {{ hex = \"{}\" }}, value = \"v\" }}\n", to_hex(key));
    let file = rig.cluster.data().join("keys.txn");
    std::fs::write(&file, keys.map(put).concat()).unwrap();
    rows(rig, 0, &["txn", file.to_str().unwrap()]);
    let mut sorted = keys.map(to_hex);
    sorted.sort();
    let (mut words, mut seen) = (vec!["p/".to_owned()], Vec::new());
    loop {
        let arguments: Vec<&str> =
            ["scan", "--limit", "1"].into_iter().chain(words.iter().map(String::as_str)).collect();
        let (row, err) = (rows(rig, 0, &arguments).remove(0), said(rig, 0, &arguments).1);
        seen.push(match &row["key"] {
            Value::String(key) if words.len() == 1 => to_hex(key.as_bytes()),
            Value::String(digits) => digits.clone(),
            other => other["hex"].as_str().unwrap().to_owned(),
        });
        let Some((how, from)) = err.trim_end().split_once("from ") else { break };
        // As `eval` reads it.
        let shell = std::process::Command::new("bash").args(["-c", &format!("printf %s {from}")]).output().unwrap();
        words = vec![text(&shell.stdout)];
        words.extend(how.contains("--hex-keys").then(|| "--hex-keys".to_owned()));
        assert!(!row["next"].is_null(), "{row}");
    }
    assert_eq!(seen, sorted);
}

fn several_keys(rig: &Rig, [a, b, c]: [&str; 3]) {
    rows(rig, 0, &["mput", a, "x", b, "y", c, "z"]);
    let values = |rows: &[Value]| rows.iter().map(|row| row["value"].clone()).collect::<Vec<_>>();
    assert_eq!(values(&rows(rig, 0, &["mget", a, b, c, "none"])), ["x".into(), "y".into(), "z".into(), Value::Null]);
    assert!(said(rig, 0, &["mget", a, "none"]).0.contains("(none)"));
    assert!(said(rig, 2, &["mput", a, "x", b]).1.contains("the last key has no value"));
    let swapped = rows(rig, 0, &["swap", a, b]);
    assert_eq!((&swapped[0]["left"], &swapped[0]["right"]), (&"y".into(), &"x".into()), "{swapped:?}");
    assert_eq!(values(&rows(rig, 0, &["mget", a, b, c])), ["y", "x", "z"]);
    assert!(said(rig, 2, &["swap", a, a]).1.contains("swapped"));
    shows_keys(rig, a);
    let log = rows(rig, 0, &["log", "n1", "--limit", "100000"]);
    let sets = log.iter().filter(|row| row["key"] == a).map(|row| row["value"].clone()).collect::<Vec<_>>();
    assert!(sets.ends_with(&["x".into(), "y".into()]), "what the transactions have set: {sets:?}");
    let table = said(rig, 0, &["log", "n1"]).0;
    assert!(table.contains(&format!(", Update, {a}, y>")), "{table}");
}

fn lookups(rig: &Rig, key: &str) {
    rows(rig, 0, &["put", key, "v", "--id", "b1"]);
    assert_eq!(rows(rig, 0, &["lookup", "b1", "--key", key])[0]["outcome"], "committed");
    assert_eq!(rows(rig, 1, &["lookup", "b2", "--key", key])[0]["outcome"], "not_found");
    assert_eq!(rows(rig, 1, &["lookup", "b2", "--key", key, "--cancel"])[0]["reason"], "cancelled");
    assert_eq!(rows(rig, 1, &["put", key, "w", "--id", "b2"])[0]["reason"], "cancelled");
    assert_eq!(said(rig, 0, &["get", key]).0, "v\n");
}

#[test]
fn an_unknown_write_prints_the_command_that_gets_a_final_answer() {
    let mut rig = Rig::by_range("an_unknown_write_prints_the_command_that_gets_a_final_answer");
    let keys: Vec<String> = [1, 2].map(|group| key_of(&rig, GroupId(group), "k")).into();
    for node in rig.members(GroupId(2)) {
        rig.cluster.kill(node).unwrap();
    }
    let output = rig.cli(&["mput", &keys[0], "x", &keys[1], "y", "--id", "a1", "--timeout", "1s"]);
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(3), "{out}{err}");
    assert!(out.contains("unavailable") || out.contains("unknown"), "{out}");
    let line = err.lines().find_map(|line| line.trim().strip_prefix("drachma ")).unwrap_or_else(|| panic!("{err}"));
    assert_eq!(line, format!("lookup {:032x} --key={} --cancel", 0xa1, keys[0]));
    rig.start_all();
    let settled = rows(&rig, 1, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(settled[0]["reason"], "cancelled", "{settled:?}");
    assert_eq!(rows(&rig, 1, &["mput", &keys[0], "x", &keys[1], "y", "--id", "a1"])[0]["reason"], "cancelled");
    rig.verify(&[]);
}

/// The sample files, in an order in which all of them commit.
const SAMPLES: [&str; 8] =
    ["basket.txn", "claim.txn", "purchase.txn", "snapshot.txn", "lines.jsonl", "swap.txn", "reserve.txn", "settle.txn"];

fn sample(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/transactions").join(name).display().to_string()
}

#[test]
fn the_sample_transactions_cover_every_operation_and_condition_and_commit() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/transactions");
    let is_sample = |name: &String| name.ends_with(".txn") || name.ends_with(".jsonl");
    let names = std::fs::read_dir(here).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(
        names.filter(is_sample).collect::<BTreeSet<_>>(),
        SAMPLES.map(String::from).into(),
        "all samples are run"
    );
    let all: Vec<Transaction> = SAMPLES
        .iter()
        .flat_map(|name| file::read(Path::new(&sample(name))).unwrap())
        .map(|draft| draft.transaction().unwrap())
        .collect();
    let operations = all.iter().flat_map(|transaction| &transaction.operations);
    let covered: HashSet<_> = operations.map(std::mem::discriminant::<Operation>).collect();
    assert_eq!(covered.len(), 14, "every operation");
    let kind = |condition: &Condition| match condition {
        Condition::Is(is) => ("is", is.value.is_some()),
        Condition::IsNot(is) => ("is_not", is.value.is_some()),
        Condition::AtLeast(_) => ("at_least", true),
        Condition::AtMost(_) => ("at_most", true),
        Condition::AvailableAtLeast(_) => ("available_at_least", true),
        Condition::AvailableAtMost(_) => ("available_at_most", true),
        Condition::HeldAtLeast(_) => ("held_at_least", true),
        Condition::HeldAtMost(_) => ("held_at_most", true),
        // The first needs a named transaction, and files have no words for the others.
        Condition::Committed(_)
        | Condition::NoHolds(_)
        | Condition::Never(_)
        | Condition::PendingDebitsAtLeast(_)
        | Condition::PendingDebitsAtMost(_) => panic!("{condition:?}"),
    };
    let kinds: BTreeSet<_> = all.iter().flat_map(|transaction| &transaction.conditions).map(kind).collect();
    assert_eq!(kinds.len(), 10, "every condition on keys and amounts: {kinds:?}");

    let rig = Rig::by_range("the_sample_transactions_cover_every_operation_and_condition_and_commit");
    for name in SAMPLES {
        let rows = rows(&rig, 0, &["txn", &sample(name)]);
        let outcomes: Vec<&Value> = rows.iter().filter(|row| row["outcome"].is_string()).collect();
        assert_eq!(outcomes.len(), if name == "lines.jsonl" { 3 } else { 1 }, "{name}: {rows:?}");
        assert!(outcomes.iter().all(|row| row["outcome"] == "committed"), "{name}: {rows:?}");
        assert_eq!(said(&rig, 0, &["get", "journal"]).0, "restocked;\n");
    }
    for again in ["claim.txn", "purchase.txn"] {
        assert_eq!(rows(&rig, 1, &["txn", &sample(again)])[0]["reason"], "condition", "{again}");
    }
    assert_eq!(said(&rig, 0, &["get", "stock/apple"]).0, "4\n");
    assert_eq!(said(&rig, 0, &["balance", "6001"]).0, "13\n");
    assert_eq!(said(&rig, 0, &["get", "shelf-1"]).0, "pears\n", "swapped twice");
    let read = rows(&rig, 0, &["txn", &sample("snapshot.txn"), "--id", "c1"]);
    let yielded: Vec<(&Value, &Value)> = read[1..].iter().map(|row| (&row["does"], &row["operation"])).collect();
    assert_eq!(yielded.len(), 4, "a value, two rows, an account: {read:?}");
    assert_eq!((&read[1]["value"], &read[4]["balance"]), (&"restocked;".into(), &"7".into()), "{read:?}");
    let (table, _) = said(&rig, 0, &["txn", &sample("snapshot.txn")]);
    assert!(table.contains("stock/label") && table.contains("\\0\\xff"), "{table}");
    let replayed = rows(&rig, 0, &["txn", &sample("lines.jsonl")]);
    assert!(
        replayed.iter().filter(|row| row["outcome"].is_string()).all(|row| row["replayed"] == true),
        "{replayed:?}"
    );
    assert!(said(&rig, 2, &["txn", &sample("lines.jsonl"), "--id", "c2"]).1.contains("--id works only with"));
    assert!(said(&rig, 2, &["txn", &sample("plain.csv")]).1.contains("expected a file named .txn or .toml"));
    assert!(said(&rig, 2, &["txn", "missing.txn"]).1.contains("missing.txn: No such file"));
}
