//! The commands for keys and transactions, across several groups.

mod client;
mod lists;
mod revisions;

use drachma_formats::bytes::to_hex;
use drachma_protocol::ids::{GroupId, TransferId};
use drachma_protocol::model::{Key, Operation, Status, Transaction, VALUE_LIMIT};
use serde_json::{Value, json};

use crate::support::{TestCluster, configuration, text, wait_until};

/// The first key of the form `{beginning}{number}` that belongs to the group.
pub(crate) fn key_of(cluster: &TestCluster, group: GroupId, beginning: &str) -> String {
    let map = cluster.local.settings().shard_map();
    let mut names = (0..).map(|n| format!("{beginning}{n}"));
    names.find(|name| map.owner_of_key(&Key::new(name.clone()).unwrap()) == group).unwrap()
}

/// Every replica of the key's group shows it; a follower learns a little later that an entry is chosen.
fn shows_keys(cluster: &TestCluster, key: &str) {
    rows(cluster, 0, &["cluster", "audit"]);
    let db = rows(cluster, 0, &["db"]);
    let row = db.iter().find(|row| row["key"] == key).unwrap_or_else(|| panic!("{key} is not among {db:?}"));
    let replicas = row["replicas"].as_object().unwrap();
    assert!(replicas.len() == 3 && replicas.values().all(|value| value == "y"), "{row}");
    assert_eq!((&row["kind"], &row["down"]), (&"values".into(), &Value::Array(Vec::new())), "{row}");
    let table = stdout_and_stderr(cluster, 0, &["db"]).0;
    let line = table.lines().find(|line| line.split_whitespace().next() == Some(key));
    assert_eq!(line.map(|line| line.split_whitespace().filter(|word| *word == "y").count()), Some(3), "{table}");
}

/// The objects that a command prints, one per line; it must end with this status.
#[track_caller]
fn rows(cluster: &TestCluster, status: i32, words: &[&str]) -> Vec<Value> {
    let output = cluster.cli(&[words, &["--output", "json", "--timeout", "30s"]].concat());
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{words:?}: {out}{err}");
    out.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

/// Runs a command, which must end with this status.
#[track_caller]
fn stdout_and_stderr(cluster: &TestCluster, status: i32, words: &[&str]) -> (String, String) {
    let output = cluster.cli(&[words, &["--timeout", "30s"]].concat());
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{words:?}: {out}{err}");
    (out, err)
}

#[test]
fn every_command_for_keys_does_what_it_says() {
    let mut cluster = TestCluster::by_range("every_command_for_keys_does_what_it_says");
    let keys = cluster.groups().into_iter().map(|group| key_of(&cluster, group, "k")).collect::<Vec<_>>();
    let [a, b, c] = [&keys[0], &keys[1], &keys[2]].map(String::as_str);
    single_keys(&cluster, a);
    compare_and_set(&cluster, b);
    counters(&cluster);
    json_output_preserves_keys_and_values(&cluster);
    several_keys(&cluster, [a, b, c]);
    lookups(&cluster, c);
    cluster.verify(&[]);
}

fn single_keys(cluster: &TestCluster, key: &str) {
    let (out, err) = stdout_and_stderr(cluster, 1, &["kv", "get", key]);
    assert!(out.is_empty() && err.contains(&format!("key {key} does not exist")), "{out}{err}");
    let put = rows(cluster, 0, &["kv", "put", key, "one", "--id", "a1"]);
    assert_eq!((&put[0]["id"], &put[0]["outcome"]), (&format!("{:032x}", 0xa1).into(), &"committed".into()), "{put:?}");
    let again = rows(cluster, 0, &["kv", "put", key, "one", "--id", "a1"]);
    assert_eq!(again[0]["replayed"], true, "{again:?}");
    let other = rows(cluster, 6, &["kv", "put", key, "two", "--id", "a1"]);
    assert_eq!((&other[0]["outcome"], &other[0]["other_outcome"]), (&"id_conflict".into(), &"committed".into()));
    assert_eq!(stdout_and_stderr(cluster, 0, &["kv", "get", key, "--level", "quorum"]).0, "one\n");
    assert_eq!(rows(cluster, 0, &["kv", "append", key, "+two"])[0]["length"], 7);
    assert_eq!(rows(cluster, 0, &["kv", "get", key])[0]["value"], "one+two");
    assert_eq!(stdout_and_stderr(cluster, 0, &["kv", "get", key, "--hex"]).0, "6f6e652b74776f\n");
    let put = rows(cluster, 0, &["kv", "put", key, "00ff0a", "--hex"]).remove(0);
    let got = cluster.cli(&["kv", "get", key]);
    assert_eq!(got.stdout, b"\x00\xff\n\n", "a file gets the value itself");
    assert!(text(&got.stderr).contains("--raw leaves it out"), "{got:?}");
    assert_eq!(
        rows(cluster, 0, &["kv", "get", key]),
        [json!({"key": to_hex(key.as_bytes()), "value": "00ff0a", "revision": put["revision"], "hex": true})]
    );
    for (id, outcome, existed) in [("d1", "committed", true), ("d2", "not_found", false), ("d1", "committed", true)] {
        let row = rows(cluster, 0, &["kv", "del", key, "--id", id]).remove(0);
        assert_eq!((&row["outcome"], &row["deleted"]), (&outcome.into(), &existed.into()), "{row}");
    }
    // Version 0.4.0 sent a deletion without a condition.
    let old =
        Transaction::new(TransferId(0xd3), Vec::new(), vec![Operation::Delete(Key::new(key.to_owned()).unwrap())]);
    assert_eq!(cluster.block_on(cluster.client.transact(&old, None)).status, Status::Committed);
    let row = rows(cluster, 0, &["kv", "del", key, "--id", "d3"]).remove(0);
    assert_eq!((&row["outcome"], &row["deleted"]), (&"committed".into(), &Value::Null), "{row}");
    cluster.assert_cli(0, "kv del k*", "patterns are not supported");
    stdout_and_stderr(cluster, 1, &["kv", "get", key]);
}

fn compare_and_set(cluster: &TestCluster, key: &str) {
    let wrong = rows(cluster, 1, &["kv", "cas", key, "1", "2"]);
    assert_eq!((&wrong[0]["outcome"], &wrong[0]["code"]), (&"rejected".into(), &"condition".into()), "{wrong:?}");
    cluster.assert_cli(1, &format!("kv cas {key} 1 2"), &format!("Key {key} does not exist now"));
    rows(cluster, 0, &["kv", "cas", key, "1", "--absent"]);
    cluster.assert_cli(1, &format!("kv cas {key} 7 2"), &format!("Key {key} now has the value `1` (revision "));
    assert_eq!(rows(cluster, 1, &["kv", "cas", key, "1", "--absent"])[0]["code"], "condition");
    rows(cluster, 0, &["kv", "cas", key, "1", "2"]);
    assert_eq!(stdout_and_stderr(cluster, 0, &["kv", "get", key]).0, "2\n");
    assert!(stdout_and_stderr(cluster, 2, &["kv", "cas", key, "1"]).1.contains("KEY EXPECTED VALUE"));
    assert!(stdout_and_stderr(cluster, 2, &["kv", "cas", key, "1", "2", "--absent"]).1.contains("KEY VALUE"));
}

fn counters(cluster: &TestCluster) {
    assert_eq!(rows(cluster, 0, &["kv", "add", "c/1", "5"])[0]["number"], "5");
    assert_eq!(rows(cluster, 0, &["kv", "add", "c/1", "-7"])[0]["number"], "-2");
    let first = rows(cluster, 0, &["kv", "add", "c/1", "3", "--id", "c1"]).remove(0);
    rows(cluster, 0, &["kv", "put", "c/1", "-5"]);
    let again = rows(cluster, 0, &["kv", "add", "c/1", "3", "--id", "c1"]).remove(0);
    assert_eq!((&again["number"], &again["revision"]), (&"1".into(), &first["revision"]), "{again}");
}

/// Different values and keys are also different in JSON.
fn json_output_preserves_keys_and_values(cluster: &TestCluster) {
    for value in ["name: Zo\u{eb}\nport: 5", "a\\nb", "\u{1b}[31mred", "\u{202e}fdp", "\t\r", "{\"hex\":\"ff\"}"] {
        rows(cluster, 0, &["kv", "put", "v/1", value]);
        assert_eq!(rows(cluster, 0, &["kv", "get", "v/1"])[0]["value"], value);
        assert_eq!(stdout_and_stderr(cluster, 0, &["kv", "get", "v/1"]).0, format!("{value}\n"));
        rows(cluster, 0, &["kv", "put", &format!("v/{value}"), ""]);
        assert_eq!(rows(cluster, 0, &["kv", "list", &format!("v/{value}")])[0]["key"], format!("v/{value}"));
        let table = stdout_and_stderr(cluster, 0, &["kv", "mget", "v/1"]).0;
        assert!(table.lines().count() == 2 && !table.contains(['\u{1b}', '\u{202e}', '\t']), "{table:?}");
    }
    // Numbers under keys and balances are exact in every language.
    assert_eq!(rows(cluster, 0, &["kv", "add", "v/n", "9007199254740993"])[0]["number"], "9007199254740993");
    assert_eq!(rows(cluster, 0, &["balance", "9000"])[0]["balance"], "10");
}

fn several_keys(cluster: &TestCluster, [a, b, c]: [&str; 3]) {
    rows(cluster, 0, &["kv", "mput", a, "x", b, "y", c, "z"]);
    let values = |rows: &[Value]| rows.iter().map(|row| row["value"].clone()).collect::<Vec<_>>();
    assert_eq!(
        values(&rows(cluster, 0, &["kv", "mget", a, b, c, "none"])),
        ["x".into(), "y".into(), "z".into(), Value::Null]
    );
    assert!(stdout_and_stderr(cluster, 0, &["kv", "mget", a, "none"]).0.contains("(none)"));
    assert!(stdout_and_stderr(cluster, 2, &["kv", "mput", a, "x", b]).1.contains("the last key has no value"));
    let swapped = rows(cluster, 0, &["kv", "swap", a, b]);
    assert_eq!((&swapped[0]["left"], &swapped[0]["right"]), (&"y".into(), &"x".into()), "{swapped:?}");
    assert_eq!(values(&rows(cluster, 0, &["kv", "mget", a, b, c])), ["y", "x", "z"]);
    assert!(stdout_and_stderr(cluster, 2, &["kv", "swap", a, a]).1.contains("two different keys"));
    shows_keys(cluster, a);
    let log = rows(cluster, 0, &["log", "n1", "--limit", "100000"]);
    let sets = log.iter().filter(|row| row["key"] == a).map(|row| row["value"].clone()).collect::<Vec<_>>();
    assert!(sets.ends_with(&["x".into(), "y".into()]), "what the transactions have set: {sets:?}");
    let table = stdout_and_stderr(cluster, 0, &["log", "n1"]).0;
    assert!(table.contains(&format!(", Update, {a}, y>")), "{table}");
}

fn lookups(cluster: &TestCluster, key: &str) {
    rows(cluster, 0, &["kv", "put", key, "v", "--id", "b1"]);
    assert_eq!(rows(cluster, 0, &["txn", "show", "--id", "b1", "--key", key])[0]["outcome"], "committed");
    assert_eq!(rows(cluster, 1, &["txn", "show", "--id", "b2", "--key", key])[0]["outcome"], "not_found");
    assert_eq!(rows(cluster, 0, &["txn", "cancel", "--id", "b2", "--key", key])[0]["code"], "cancelled");
    assert_eq!(rows(cluster, 1, &["kv", "put", key, "w", "--id", "b2"])[0]["code"], "cancelled");
    assert_eq!(stdout_and_stderr(cluster, 0, &["kv", "get", key]).0, "v\n");
}

#[test]
fn an_unknown_write_prints_the_command_that_gets_a_final_answer() {
    let mut cluster = TestCluster::by_range("an_unknown_write_prints_the_command_that_gets_a_final_answer");
    let keys: Vec<String> = [1, 2].map(|group| key_of(&cluster, GroupId(group), "k")).into();
    for node in cluster.members(GroupId(2)) {
        cluster.local.kill(node).unwrap();
    }
    let output = cluster.cli(&["kv", "mput", &keys[0], "x", &keys[1], "y", "--id", "a1", "--timeout", "1s"]);
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{out}{err}");
    assert!(out.contains("unavailable") || out.contains("unknown"), "{out}");
    let line = err.lines().find_map(|line| line.trim().strip_prefix("drachma ")).unwrap_or_else(|| panic!("{err}"));
    assert_eq!(line, format!("txn cancel --id {:032x} --key={}", 0xa1, keys[0]));
    // An unrecorded write cannot be cancelled, and its id says nothing.
    let hint = cluster.run_cli(3, &format!("kv put {} z --if-revision 7", keys[1]));
    assert!(hint.contains("drachma kv get") && !hint.contains("cancel"), "{hint}");
    cluster.start_all();
    let settled = rows(&cluster, 0, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(settled[0]["code"], "cancelled", "{settled:?}");
    assert_eq!(rows(&cluster, 1, &["kv", "mput", &keys[0], "x", &keys[1], "y", "--id", "a1"])[0]["code"], "cancelled");
    cluster.verify(&[]);
}

/// Two groups on one node.
fn two_groups(name: &str) -> TestCluster {
    TestCluster::start(name, &configuration(1, &[&[1], &[1]]))
}

#[test]
fn a_value_from_standard_input_comes_back_byte_for_byte() {
    let cluster = two_groups("stdin");
    let with_input = |line: &str, input: &[u8]| {
        let path = cluster.scratch.path("input");
        std::fs::write(&path, input).unwrap();
        let words: Vec<&str> = line.split(' ').chain(["--timeout", "30s"]).collect();
        let output = cluster.command(&words).stdin(std::fs::File::open(path).unwrap()).output().unwrap();
        (output.status.code().unwrap(), text(&output.stderr))
    };
    let stored = || cluster.cli(&["kv", "get", "k", "--raw", "--timeout", "30s"]).stdout;
    for value in [&b""[..], b"line\n", b"\0\xff\r\n\n", &[7; VALUE_LIMIT]] {
        assert_eq!(with_input("kv put k -", value), (0, String::new()));
        assert_eq!(stored(), value);
    }
    assert_eq!(with_input("kv put k - --hex", b"2d\n").0, 0);
    assert_eq!(with_input("kv cas k - a", b"-").0, 0);
    assert_eq!(with_input("kv append k -", b"b").0, 0);
    for (line, input, part) in [
        ("kv put k -", &[7; VALUE_LIMIT + 1][..], "at most 262144 bytes"),
        ("kv put k - --hex", b"xy", "hexadecimal digits"),
        ("kv mput k - l -", b"x", "only one value"),
    ] {
        let (status, err) = with_input(line, input);
        assert!(status == 2 && err.contains(part), "{line}: {err}");
    }
    assert_eq!(stored(), b"ab");
}

#[test]
fn the_sample_transactions_of_keys_commit_once() {
    let cluster = TestCluster::small("the_sample_transactions_of_keys_commit_once");
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/transactions/keys.jsonl");
    let run = |status, run_id| rows(&cluster, status, &["txn", "run", sample, "--run-id", run_id]);
    assert_eq!(run(0, "first").len(), 2);
    assert!(run(0, "first").iter().all(|row| row["replayed"] == true));
    assert!(run(1, "second").iter().all(|row| row["code"] == "condition"));
    for (key, value) in [("stock/apple", "4\n"), ("journal", "restocked;\n"), ("sales", "1\n")] {
        assert_eq!(stdout_and_stderr(&cluster, 0, &["kv", "get", key]).0, value);
    }
    cluster.assert_cli(2, "txn run old.txn", "cannot be written in TOML");
    cluster.assert_cli(2, "txn run missing.json", "missing.json: No such file");
}

#[test]
fn several_keys_change_together_under_conditions_at_every_level() {
    let cluster = TestCluster::start("conditional-keys", &configuration(2, &[&[1], &[2]]));
    for level in ["linearizable", "all", "session", "any"] {
        let a = key_of(&cluster, GroupId(1), level);
        // The level `any` works only within one group.
        let b = if level == "any" { format!("{a}/b") } else { key_of(&cluster, GroupId(2), level) };
        let values = || cluster.run_cli(0, &format!("kv get {a}")) + &cluster.run_cli(0, &format!("kv get {b}"));
        cluster.run_cli(0, &format!("kv mput {a} 1 {b} 2 --if-absent {a} --if-absent {b}"));
        // At the level `any`, a write may be acknowledged before it has an outcome.
        let deciding = if level == "any" { "linearizable" } else { level };
        for unmet in [format!("--if {b} 1"), format!("--if-absent {b}")] {
            cluster.assert_cli(1, &format!("kv mput {a} 0 {b} 0 --if {a} 1 {unmet} --level {deciding}"), "condition");
        }
        assert_eq!(values(), "1\n2\n");
        cluster.run_cli(0, &format!("kv mput --if {a} 31 --if {b} 32 {a} 33 {b} 34 --hex --level {level}"));
        wait_until("both keys have changed", || values() == "3\n4\n");
    }
}
