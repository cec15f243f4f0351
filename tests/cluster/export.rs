//! Exports and trial balances as of a moment, from a cluster and from its backup; and the export of moved accounts.

use std::collections::BTreeMap;
use std::fs;

use drachma_ledger::backup::chain::{BackupLink, BackupPart, Envelope};
use drachma_protocol::message::cut::StateCheck;
use drachma_protocol::wire::codec::{from_slice, to_vec};
use serde_json::Value;

use super::shell::objects;
use crate::support::{TestCluster, configuration, text};

/// The objects that a command prints.
#[track_caller]
fn rows(cluster: &TestCluster, line: &str) -> Vec<Value> {
    let output = cluster.run_cli(0, &format!("{line} --output json"));
    objects(&output.lines().filter(|line| line.starts_with('{')).collect::<Vec<_>>().join("\n"))
}

fn files(cluster: &TestCluster, directory: &str) -> BTreeMap<String, String> {
    let entries = fs::read_dir(cluster.scratch.0.join(directory)).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())).collect()
}

/// These columns of the rows of ledger 978.
fn columns(file: &str, names: &str) -> Vec<String> {
    let line =
        |row: &Value| names.split(' ').map(|name| row[name].as_str().unwrap_or("-")).collect::<Vec<_>>().join(" ");
    objects(file).iter().filter(|row| row["ledger"] == 978).map(line).collect()
}

fn cli_output(cluster: &TestCluster, line: &str) -> String {
    let output = cluster.cli(&line.split(' ').chain(["--timeout", "30s"]).collect::<Vec<_>>());
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    text(&output.stdout)
}

#[test]
fn a_cluster_and_its_backup_give_the_same_books_as_of_a_moment() {
    let mut cluster = TestCluster::start("export", &configuration(2, &[&[1], &[2]]));
    for line in [
        "ledger define EUR --number 978 --scale 2",
        "account create bank --ledger EUR --rule none --code 2",
        "account create alice --ledger EUR",
        "account create shop --ledger EUR --code 3",
        "pay bank alice 50.00 --ledger EUR --name top-up --reference inv-1",
        "pay alice shop 15.00 --ledger EUR --hold forever --name card",
        "transfer 1 1001 3",
        "account move 1 g2",
    ] {
        cluster.run_cli(0, line);
    }
    let trial = |cluster: &TestCluster, words: &str| {
        ["EUR", "978", "1"]
            .map(|ledger| cli_output(cluster, &format!("ledger trial-balance --ledger {ledger} --as csv{words}")))
    };
    let live = trial(&cluster, "");
    assert_eq!(live[0], live[1], "a ledger's number also gives decimals");
    assert!(
        live[0].starts_with("code,accounts,debits,credits,balance\n") && live[0].ends_with("all,3,50.00,50.00,0.00\n")
    );
    let cursor = format!("--cursor {}", rows(&cluster, "ledger export then")[0]["cursor"].as_str().unwrap());
    cluster.run_cli(0, "txn capture card 12.00 --name paid");
    let at =
        format!("--at {}", rows(&cluster, "account statement shop --ledger EUR")[0]["data"][0]["at"].as_str().unwrap());

    // As of a moment before the capture, the hold is still pending.
    cluster.run_cli(0, &format!("ledger export dated {at} --as jsonl"));
    let dated = files(&cluster, "dated");
    let accounts = "name balance debits_pending";
    assert_eq!(columns(&dated["accounts.jsonl"], accounts), ["alice 5000 1500", "bank -5000 0", "shop 0 0"]);
    assert_eq!(columns(&dated["transfers.jsonl"], "name reference credit_name amount"), ["top-up inv-1 alice 5000"]);
    assert_eq!(columns(&dated["holds.jsonl"], "name state posted"), ["card pending 0"]);
    assert_eq!(columns(&dated["ledgers.jsonl"], "name"), ["EUR"]);
    for moment in [&at, &cursor] {
        assert_eq!(trial(&cluster, &format!(" {moment}")), live, "{moment}");
    }
    cluster.run_cli(0, "backup saved --create");
    let streams = ["", " --keys k", " --ledger EUR --account shop", &cursor.replace("--cursor", " --from")]
        .map(|words| (format!("changes --backup saved{words}"), cli_output(&cluster, &format!("changes{words}"))));
    saves_moved_accounts(&cluster);
    refuses_bad_input(&cluster, &cursor);
    escapes_text_in_files_and_output(&cluster);

    // With the cluster down, the backup alone gives the same results.
    for node in cluster.nodes() {
        cluster.local.kill(node).unwrap();
    }
    cluster.run_cli(0, &format!("ledger export dated-again {at} --as jsonl --backup saved"));
    cluster.run_cli(0, &format!("ledger export then-again {cursor} --backup saved"));
    assert!(files(&cluster, "dated-again") == dated && files(&cluster, "then-again") == files(&cluster, "then"));
    assert_eq!(trial(&cluster, &format!(" {at} --backup saved")), live);
    cluster.run_cli(0, "ledger export end --as jsonl --backup saved");
    let end = files(&cluster, "end");
    assert_eq!(columns(&end["accounts.jsonl"], accounts), ["alice 3800 0", "bank -5000 0", "shop 1200 0"]);
    assert_eq!(columns(&end["holds.jsonl"], "name state posted"), ["card posted 1200"]);
    for (line, expected) in streams {
        assert!(!expected.is_empty() && cli_output(&cluster, &line) == expected, "{line}");
    }
    cluster.assert_cli(2, &format!("changes --backup saved --from {:032x}-{:016x}", 1, 1), "another cluster");
    refuses_wrong_books(&cluster, &at);
}

/// Appends a state check with wrong sums to the backup's last object, and reseals the object so that its checksum is
/// valid.
fn refuses_wrong_books(cluster: &TestCluster, at: &str) {
    let last = fs::read_dir(cluster.scratch.0.join("saved/changes"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .max()
        .unwrap();
    let envelope = Envelope::open(&fs::read(&last).unwrap().into()).unwrap();
    let mut link: BackupLink = from_slice(&envelope.content).unwrap();
    link.parts.push(
        BackupPart::Check(StateCheck { cut: link.tip.end, sums: Default::default(), keys: None }).pack().unwrap(),
    );
    fs::write(last, Envelope { content: to_vec(&link).into(), ..envelope }.seal()).unwrap();
    for command in ["ledger export wrong", "ledger trial-balance --ledger EUR"] {
        cluster.assert_cli(1, &format!("{command} {at} --backup saved"), "the books are wrong");
    }
}

fn escapes_text_in_files_and_output(cluster: &TestCluster) {
    // Each reference as written in the request, as exported to CSV, and as exported to JSON.
    let references = [
        (r"a\u0000b", r"a\u{0}b", r"a\u{0}b"),
        (r"a\r\n\\.\nb", r"a\u{d}\u{a}\.\u{a}b", "a\r\n\\.\nb"),
        (r"\u001b[2K\u009b\u202e", "\\u{1b}[2K\\u{9b}\u{202e}", "\u{1b}[2K\u{9b}\u{202e}"),
        (r"C:\\u \\u{0}", r"C:\u \u{5c}u{0}", r"C:\u \u{5c}u{0}"),
    ];
    for (index, (reference, ..)) in references.iter().enumerate() {
        for (name, hold) in [("paid", ""), ("held", r#""hold": {"expires": false},"#)] {
            let text = format!(
                r#"{{"id": "{name}-{index}", "reference": "{reference}", {hold}
                "transfers": [{{"ledger": "EUR", "from": "bank", "to": "shop", "amount": "1.00"}}]}}"#
            );
            cluster.scratch.file("text.json", &text);
            cluster.run_cli(0, "txn run text.json");
        }
    }
    cluster.run_cli(0, "ledger export text");
    cluster.run_cli(0, "ledger export text-json --as jsonl");
    let csv = files(cluster, "text");
    let json = files(cluster, "text-json");
    for (index, (_, in_csv, in_json)) in references.iter().enumerate() {
        for (file, name) in [("transfers", format!("paid-{index}")), ("holds", format!("held-{index}"))] {
            assert!(csv[&format!("{file}.csv")].contains(&format!("\",{name},{in_csv},")), "{name}");
            let found = columns(&json[&format!("{file}.jsonl")], "name reference");
            assert!(found.contains(&format!("{name} {in_json}")), "{found:?}");
        }
    }
    let hostile = "\u{1b}[2K\u{9b}\u{202e}";
    cluster.run_cli(0, &format!("kv put k/{hostile} {hostile}"));
    for (status, line) in [
        (0, "account statement shop --ledger EUR".to_owned()),
        (0, "txn show paid-2".to_owned()),
        (0, "txn show held-2 --output json".to_owned()),
        (0, "kv list k/".to_owned()),
        (0, "log all".to_owned()),
        (0, format!("backup b{hostile} --create")),
        (2, format!("balance 1 --level {hostile}")),
    ] {
        let output = cluster.run_cli(status, &line);
        assert!(
            output.contains("202e") && !output.contains(['\0', '\u{1b}', '\u{9b}', '\u{202e}']),
            "{line:?}: {output:?}"
        );
    }
}

fn saves_moved_accounts(cluster: &TestCluster) {
    assert_eq!(rows(cluster, "reshard export hosts.txt")[0]["moves"], 1);
    // As after a restore.
    cluster.run_cli(0, "account move 1 g1");
    cluster.assert_cli(2, "reshard export hosts.txt", "hosts.txt exists");
    cluster.assert_cli(0, "reshard apply hosts.txt", "1 account moved");
    cluster.run_cli(0, "reshard export hosts-again.txt");
    let [first, second] = ["hosts.txt", "hosts-again.txt"].map(|name| fs::read(cluster.scratch.0.join(name)).unwrap());
    assert_eq!(text(&first), text(&second));
}

fn refuses_bad_input(cluster: &TestCluster, cursor: &str) {
    let unreached = format!("{}-7fffffffffffffff", &cursor[.."--cursor ".len() + 32]);
    for (status, words, part) in [
        (2, "then".to_owned(), "then exists"),
        (2, "missing/bad".to_owned(), "cannot write missing/bad"),
        (2, "bad --at 2200-01-01".to_owned(), "in the future"),
        (2, format!("bad --at {} --backup saved", drachma_formats::date::now()), "outside the backup"),
        (2, format!("bad {unreached} --backup saved"), "outside the backup"),
        (2, format!("bad --cursor {:032x}-{:016x}", 1, 1), "another cluster"),
        (3, format!("bad {unreached}"), "`drachma status`"),
    ] {
        cluster.assert_cli(status, &format!("ledger export {words}"), part);
    }

    // This export cannot end by itself, so it is killed while it runs.
    let leftovers = || {
        let names =
            fs::read_dir(&cluster.scratch.0).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("bad")).collect::<Vec<_>>()
    };
    assert!(leftovers().is_empty(), "a failed export leaves nothing: {:?}", leftovers());
    let mut export = cluster.spawn(&format!("ledger export bad {unreached} --timeout 10m"));
    cluster.wait_until("the export has begun", || !leftovers().is_empty());
    export.kill().unwrap();
    export.wait().unwrap();
    assert!(
        leftovers()
            .iter()
            .all(|name| name.starts_with("bad.partial-") && !files(cluster, name).contains_key("export.json"))
    );
}
