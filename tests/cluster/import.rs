//! A file that is repeated under its run id pays nothing twice, however it was changed.
//!
//! Before it pays, a run stores a *manifest* of its rows in the cluster, in pages named `RUN:manifest:N`. It also
//! cancels a name `RUN:sent:...` in each group, as a *marker* that reveals a lost manifest.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::model::{Naming, RecordReply, Status, Transaction, TxnName};
use xxhash_rust::xxh3::xxh3_128;

use crate::support::tls::TLS;
use crate::support::{TIMEOUT, TestCluster, configuration};

const CHANGED: &str = "changed or went missing";

fn cluster_with_accounts(name: &str, extra: &str) -> TestCluster {
    let cluster = TestCluster::start(name, &(configuration(2, &[&[1], &[2]]) + extra));
    for (ledger, number) in [("EUR", 978), ("USD", 840)] {
        cluster.run_cli(0, &format!("ledger define {ledger} --scale 2 --number {number}"));
        cluster.run_cli(0, &format!("account create bank --ledger {ledger} --rule none"));
        cluster.run_cli(0, &format!("account create a b c --ledger {ledger}"));
    }
    cluster
}

/// Imports a file under the run id with which `options` begins, and returns the output.
#[track_caller]
fn import(cluster: &TestCluster, status: i32, options: &str, file: &str) -> String {
    cluster.scratch.file("pay", file);
    let ledger = if file.starts_with('{') || options.contains("--ledger") { "" } else { " --ledger EUR" };
    cluster.run_cli(status, &format!("txn run pay{ledger} --run-id {options}"))
}

#[track_caller]
fn assert_refused(cluster: &TestCluster, options: &str, file: &str, part: &str) {
    let output = import(cluster, 2, options, file);
    assert!(output.contains("nothing was paid") && output.contains(part), "{file}: {output}");
}

#[track_caller]
fn assert_balances(cluster: &TestCluster, expected: &str) {
    let balances =
        ["a", "b", "c"].map(|account| cluster.columns(&format!("balance {account} --ledger EUR"), &["balance"]));
    assert_eq!(balances.join(", "), expected);
}

#[test]
fn a_corrected_word_or_another_mapping_is_refused() {
    let cluster = cluster_with_accounts("import-corrected", "");
    let file = "from,to,amount,Memo\nbank,a,310.00,wages\n";
    import(&cluster, 0, "one --column ignore=Memo", file);
    for options in [
        "metadata.memo=Memo",
        "name=Memo",
        "ignore=Memo --ledger USD",
        "ignore=Memo --code 2",
        "ignore=Memo --column from=to --column to=from",
        "reference=Memo --adopt",
    ] {
        assert_refused(&cluster, &format!("one --column {options}"), file, "line 2: one:");
    }
    import(&cluster, 0, "two", "from,to,amount,reference\nbank,b,310.00,wagse\n");
    let corrected = "from,to,amount,reference\nbank,c,1.00,new\nbank,b,310.00,wages\n";
    assert_refused(&cluster, "two", corrected, "committed, 310.00 EUR from bank to b, reference \"wagse\"");
    for advice in
        ["An added row is another payment", "Keep the wrong row", "`drachma txn cancel`", "`drachma txn reverse`"]
    {
        assert_refused(&cluster, "two", corrected, advice);
    }
    assert_balances(&cluster, "310.00, 310.00, 0.00");
}

#[test]
fn rows_may_be_added_moved_and_saved_differently_but_not_removed() {
    let cluster = cluster_with_accounts("import-saved", "");
    import(&cluster, 0, "r", "bank,a,5.00\nbank,a,5.00\nbank,b,1.00\n");
    let saved = "\u{feff}Amount;Payee;Payer\r\n2.0;c;bank\r\n\"1.0\";\"b\";bank\r\n5.0;a;bank\r\n\r\n5.0;a;bank";
    import(&cluster, 0, "r", saved);
    assert_balances(&cluster, "10.00, 1.00, 2.00");
    assert_refused(&cluster, "r", "bank,a,5.00\nbank,b,1.00\nbank,c,2.00\n", "5.00 EUR from bank to a");
    assert_refused(&cluster, "r", "bank,a,5.00\nbank,a,5.00\nbank,b,1.00\n", "2.00 EUR from bank to c");
    let json = [("a", 5), ("a", 5), ("a", 5), ("b", 1), ("c", 2)].map(|(to, euros)| {
        format!(r#"{{"transfers": [{{"ledger": "EUR", "from": "bank", "to": "{to}", "amount": "{euros}.00"}}]}}"#)
    });
    import(&cluster, 0, "r", &json.join("\n"));
    assert_balances(&cluster, "15.00, 1.00, 2.00");
}

#[test]
fn a_copy_of_a_file_is_refused() {
    let cluster = cluster_with_accounts("import-copy", "");
    import(&cluster, 0, "r", "bank,a,5.00\n");
    cluster.scratch.file("copy", "bank,a,5.00\n");
    cluster.assert_cli(2, "txn run pay copy --ledger EUR --run-id r", "unexpected argument");
    assert_balances(&cluster, "5.00, 0.00, 0.00");
    cluster.scratch.file("scenario", "1,2,1\n3,4,1\n");
    for copy in ["1,2,1\n3,4,1\n", "to;from;amount\r\n4;3;1\r\n2;1;1\r\n", "1,2,1\n3,4,2\n"] {
        cluster.scratch.file("copy", copy);
        cluster.assert_cli(2, "run scenario copy --run-id s", "have the same transfer");
    }
}

#[test]
fn editing_a_name_or_a_rejected_row_is_refused() {
    let cluster = cluster_with_accounts("import-names", "");
    import(&cluster, 0, "named", "id,from,to,amount\n007,bank,a,1.00\n");
    for file in ["id,from,to,amount\n7,bank,a,1.00\n", "id,from,to,amount\n007,bank,a,2.00\n", "bank,a,1.00\n"] {
        assert_refused(&cluster, "named", file, "line 2: 007, committed");
    }
    assert!(import(&cluster, 1, "poor", "a,b,10.00\n").contains("add another one"));
    assert_refused(&cluster, "poor", "a,b,1.00\n", "rejected, 10.00 EUR from a to b");
    let output = import(&cluster, 1, "poor", "a,b,10.00\na,b,1.00\n");
    assert!(output.contains("may have been replaced") && !output.contains("add another one"), "{output}");
    assert_balances(&cluster, "0.00, 1.00, 0.00");
}

#[test]
fn a_file_is_checked_before_anything_is_recorded() {
    let cluster = cluster_with_accounts("import-checked", "");
    let first = "id,from,to,amount,ledger,effective_at,reference\nx,bank,a,1.00\n";
    for (row, part) in [
        ("y,bank,a,100", "100 needs a point"),
        ("y,bank,typo,1.00", "ledger EUR has no account typo"),
        ("y,bank,a,1.00,JPY", "no ledger is named JPY"),
        ("y,bank,a,1.00,,3026-01-01", "ahead"),
        (&format!("y,bank,a,1.00,,,{}", "r".repeat(256)), "a reference has 1 to 255 bytes"),
        ("x,bank,b,1.00", "x also names another payment, at pay:2"),
    ] {
        let output = import(&cluster, 2, "r", &format!("{first}{row}\n"));
        assert!(output.contains("pay:3: ") && output.contains(part), "{output}");
    }
    assert!(import(&cluster, 2, ".r", "bank,b,1.00\n").contains("must not begin with"));
    cluster.assert_cli(2, "txn run pay --ledger EUR", "pay:1: this payment has no name");
    for options in ["", " --ledger EUR", " --column from=1"] {
        cluster.assert_cli(2, &format!("run pay{options}"), "drachma txn run");
    }
    let body = r#"{"id": "x", "writes": [{"key": "k", "add": 1}]}"#;
    for file in ["id,from,to,amount,ledger\nx,bank,a,1.00,EUR\n", &(body.replace('x', "y") + body)] {
        cluster.scratch.file("named", file);
        cluster.assert_cli(2, "txn run named", "an import needs --run-id");
    }
    cluster.scratch.file("cents", "from,to,amount,ledger\n1,2,20,978\n");
    cluster.assert_cli(2, "run cents", "cents:2:1: ledger 978 is EUR, whose amounts are decimal");
    cluster.run_cli(0, "txn cancel r:manifest:1");
    import(&cluster, 0, "r", "bank,b,1.00\n");
    assert_refused(&cluster, "r", "bank,b,2.00\n", CHANGED);
    cluster.run_cli(0, "pay bank c 0.00 --ledger EUR --name taken:manifest:1");
    assert_refused(&cluster, "taken", "bank,b,2.00\n", "not a readable manifest");
    assert_balances(&cluster, "0.00, 1.00, 0.00");
}

/// Enough rows for two pages of a manifest, and for more output than a pipe holds.
fn long_file(last_row: &str) -> String {
    let rows: String = (0..400).map(|number| format!("{number:0>200},bank,a,0.01\n")).collect();
    format!("id,from,to,amount\n{rows}{last_row}\n")
}

#[test]
fn a_killed_import_has_recorded_every_row_before_its_first_payment() {
    let mut cluster = cluster_with_accounts("import-killed", "");
    cluster.scratch.file("pay", &long_file("last,bank,b,1.00"));
    let mut command = cluster.command(&["txn", "run", "pay", "--ledger", "EUR", "--run-id", "r", "--timeout", "60s"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(output.next().unwrap().unwrap().contains("committed"));
    child.kill().unwrap();
    child.wait().unwrap();
    assert_refused(&cluster, "r", &long_file("edited,bank,b,1.00"), "line 402: last, no outcome yet");

    cluster.local.kill(NodeId(2)).unwrap();
    import(&cluster, 3, "r", &long_file("last,bank,b,1.00"));
    cluster.start_all();
    import(&cluster, 0, "r --clients 32", &long_file("last,bank,b,1.00"));
    assert_balances(&cluster, "4.00, 1.00, 0.00");
}

#[test]
fn only_one_of_several_conflicting_imports_pays() {
    let cluster = cluster_with_accounts("import-concurrent", "");
    for round in 0..5 {
        let children = [0, 1, 2].map(|version| {
            let file = format!("pay-{version}");
            cluster.scratch.file(&file, &format!("from,to,amount,reference\nbank,a,1.00,\nbank,b,1.00,{version}\n"));
            cluster.spawn(&format!("txn run {file} --ledger EUR --run-id r{round} --timeout 60s"))
        });
        let mut statuses = children.map(|child| child.wait_with_output().unwrap().status.code());
        statuses.sort();
        assert_eq!(statuses, [0, 2, 2].map(Some));
    }
    assert_balances(&cluster, "5.00, 5.00, 0.00");
}

#[test]
fn manifests_also_protect_a_restricted_user() {
    let cluster = cluster_with_accounts("import-rights", TLS);
    cluster.add_users(&["shop --role poster --ledgers 1,978 --names shop --keys orders"]);
    let identity = format!("--identity {}", cluster.identity("shop").display());
    assert!(import(&cluster, 1, &format!("may {identity}"), "bank,a,1.00\n").contains("must begin with a prefix"));
    import(&cluster, 0, &format!("shop:may {identity}"), "bank,a,1.00\n");
    assert_refused(&cluster, &format!("shop:may {identity}"), "bank,a,2.00\n", CHANGED);
    assert_refused(&cluster, "shop:may", "bank,a,2.00\n", CHANGED);
    for (status, rows, part) in [(1, "1,2,1\n100001,2,1\n", "1 committed"), (2, "1,2,2\n100001,2,1\n", CHANGED)] {
        cluster.scratch.file("rows.csv", rows);
        cluster.assert_cli(status, &format!("run rows.csv --deadline 60s --run-id shop:raw {identity}"), part);
    }

    // No user gets a second manifest for a run id.
    import(&cluster, 0, "june", "id,from,to,amount\nshop:007,bank,b,1.00\n");
    let output = import(&cluster, 1, &format!("june {identity}"), "id,from,to,amount\nshop:7,bank,b,1.00\n");
    assert!(output.contains("--run-id shop:NAME"), "{output}");
    assert_balances(&cluster, "1.00, 1.00, 0.00");
    cluster.assert_cli(1, &format!("run rows.csv --deadline 60s --run-id june {identity}"), "may not use the run id");

    cluster.scratch.file("rows.csv", "id,from,to,amount\na1,3,4,1\n");
    let output = cluster.run_cli(0, &format!("run rows.csv --deadline 60s {identity}"));
    let run_id = output.split_whitespace().nth(1).unwrap();
    assert!(run_id.starts_with("shop:"), "{output}");
    cluster.scratch.file("rows.csv", "id,from,to,amount\na2,3,4,1\n");
    cluster.assert_cli(2, &format!("run rows.csv --deadline 60s --run-id {run_id}"), CHANGED);
}

fn restore_into_one_group(cluster: &TestCluster) -> TestCluster {
    cluster.run_cli(0, "backup saved --create");
    let backup = cluster.scratch.path("saved");
    let layout = cluster.scratch.file("one.toml", &configuration(1, &[&[1]]).replace("g2", "g1"));
    let prepared = cluster.scratch.run(&["--config", &layout, "backup", "restore", &backup, "--prepare", "new.toml"]);
    assert!(prepared.status.success(), "{prepared:?}");
    TestCluster::restored("import-copy", &std::fs::read_to_string(cluster.scratch.path("new.toml")).unwrap(), &backup)
}

#[test]
fn a_manifest_has_no_texts_and_survives_a_restore_into_another_layout() {
    let cluster = cluster_with_accounts("import-restored", "");
    let file = r#"{"writes": [{"key": "people/alice", "append": "secret"}]}"#;
    import(&cluster, 0, "r", file);
    let page = first_page(&cluster, "r");
    assert!(!["alice", "secret"].iter().any(|word| page.contains(word)), "{page}");
    let longer = format!("{file}\n{file}");
    import(&cluster, 0, "r", &longer);

    let restored = restore_into_one_group(&cluster);
    assert_refused(&restored, "r", file, CHANGED);
    import(&restored, 0, "r", &format!("{longer}\n{file}"));
    assert_eq!(restored.run_cli(0, "kv get people/alice"), "secretsecretsecret\n");
}

/// A row for each letter, which pays 1.00 to `a` and appends the letter to a key.
fn appending(letters: &str) -> String {
    let transfers = r#""transfers": [{"ledger": "EUR", "from": "bank", "to": "a", "amount": "1.00"}]"#;
    let row = |letter| format!("{{{transfers}, \"writes\": [{{\"key\": \"log/1\", \"append\": \"{letter}\"}}]}}\n");
    letters.chars().map(row).collect()
}

/// Lists rows in the first page of a run's manifest, without sending them.
fn write_first_page(cluster: &TestCluster, run_id: &str, rows: &str) {
    let name: TxnName = format!("{run_id}:manifest:1").parse().unwrap();
    let page =
        Transaction::default().named(Naming { note: format!("drachma manifest 1\n{rows}").into(), ..name.into() });
    let client = cluster.connect(0, Some(TIMEOUT));
    assert_eq!(cluster.block_on(client.transact(&page, None)).status, Status::Committed);
}

/// The text of the first page of a run's manifest.
fn first_page(cluster: &TestCluster, run_id: &str) -> String {
    let client = cluster.connect(0, Some(TIMEOUT));
    let page = format!("{run_id}:manifest:1").parse::<TxnName>().unwrap().txn(&client.map().map);
    let records = cluster.block_on(client.records(&[page], None)).unwrap();
    let [RecordReply::Found(record, _)] = &records[..] else { panic!("{records:?}") };
    String::from_utf8(record.note.to_vec()).unwrap()
}

#[test]
fn erasable_values_leave_no_trace_in_names_and_manifests_and_are_still_compared() {
    let cluster = cluster_with_accounts("import-erasable", "");
    let profile = |born: &str| {
        format!(
            r#"{{"id": "profile", "update": [{{"ledger": "EUR", "name": "b", "metadata": {{"born": "{born}"}}}}]}}"#
        )
    };
    import(&cluster, 0, "r --clients 8", &(appending("xy") + &profile("1987")));
    let other = cluster_with_accounts("import-erasable-other", "");
    import(&other, 0, "r", &(appending("pq") + &profile("1961")));
    // The hash of a row without an id is also its name.
    assert_eq!(first_page(&cluster, "r"), first_page(&other, "r"));

    assert_refused(&cluster, "r", &(appending("xz") + &profile("1987")), "line 2: r:");
    assert_refused(&cluster, "r", &(appending("xy") + &profile("1988")), "line 3: profile, committed");
    assert_refused(&cluster, "r", &(appending("x") + &profile("1987")), CHANGED);
    import(&cluster, 0, "r --clients 8", &(appending("zyx") + &profile("1987")));
    assert_eq!(cluster.run_cli(0, "kv get log/1"), "xyz\n");

    cluster.run_cli(0, "kv del log/1");
    let output = import(&cluster, 0, "r", &(appending("xyz") + &profile("1987")));
    assert!(output.contains("4 of them replayed"), "{output}");
    assert_balances(&cluster, "3.00, 0.00, 0.00");

    // These files have the same manifest, but give the same names to different rows.
    let racers = ["abcdefgh", "hgfedcba"].map(|letters| {
        other.scratch.file(letters, &appending(letters));
        other.spawn(&format!("txn run {letters} --run-id race --clients 8 --timeout 60s"))
    });
    for racer in racers {
        let output = racer.wait_with_output().unwrap();
        assert!(matches!(output.status.code(), Some(0 | 6)), "{output:?}");
    }
    import(&other, 0, "race", &appending("abcdefgh"));
    let mut appended = other.run_cli(0, "kv get log/1").trim().as_bytes().to_vec();
    appended.sort_unstable();
    assert_eq!(appended, b"abcdefghpq");
}

#[test]
fn rows_with_erasable_values_are_paid_once_after_an_old_run_or_a_lost_manifest() {
    let cluster = cluster_with_accounts("import-erasable-old", "");
    let fingerprint = |run_id: &str, write: &str| {
        format!("{:032x}", xxh3_128(format!("{run_id}\0pay EUR bank a 1 1;append {write};\0\0\0\0\0").as_bytes()))
    };
    let whole_row = |run_id, letter: char| fingerprint(run_id, &format!("92c4056c6f672f31c401{:02x}", letter as u8));
    let pay = |name: String, letter: &str| {
        cluster.scratch.file("row", &appending(letter).replacen('{', &format!(r#"{{"id": "{name}", "#), 1));
        cluster.run_cli(0, "txn run row");
    };

    // Version 0.4.0 has listed two rows, and paid the first.
    write_first_page(
        &cluster,
        "old",
        &format!("{} 1 name \n{} 2 name \n", whole_row("old", 'a'), whole_row("old", 'b')),
    );
    pay(format!("old:{}", whole_row("old", 'a')), "a");
    assert_refused(&cluster, "old", &appending("ax"), CHANGED);
    for _ in 0..2 {
        assert!(!import(&cluster, 0, "old", &appending("abc")).contains(&whole_row("old", 'c')));
    }

    // Only one row has survived of a run of 0.4.0, and one of a run of this version.
    pay(format!("lost:{}", whole_row("lost", 'e')), "e");
    import(&cluster, 0, "lost --adopt", &appending("de"));
    assert_refused(&cluster, "lost", &appending("dx"), CHANGED);
    pay(format!("new:{}", fingerprint("new", "under 3 log")), "f");
    assert_refused(&cluster, "new --adopt", &appending("xg"), CHANGED);
    import(&cluster, 0, "new --adopt", &appending("gf"));

    assert_eq!(cluster.run_cli(0, "kv get log/1"), "abcedfg\n");
    assert_balances(&cluster, "7.00, 0.00, 0.00");
}

#[test]
fn a_restored_run_that_lacks_pages_pays_nothing_new_until_it_is_adopted() {
    let first = "id,from,to,amount\n007,bank,a,1.00\n";
    let second = format!("{first}008,bank,b,1.00\n");
    let whole = cluster_with_accounts("import-whole", "");
    import(&whole, 0, "lost", first);
    import(&whole, 0, "grown", first);
    import(&whole, 0, "grown", &second);
    whole.scratch.file("rows.csv", "1,2,3\n1001,1002,3\n");
    whole.run_cli(0, "run rows.csv --deadline 60s --run-id raw");
    let cancelled = whole.columns("txn list --outcome rejected", &["id"]);
    let markers: Vec<&str> = cancelled.split([' ', ',', '\n']).filter(|name| name.contains(":sent:")).collect();
    let client = whole.connect(0, Some(TIMEOUT));
    let group_of = |name: &str| client.group_of(name.parse::<TxnName>().unwrap().txn(&client.map().map).first).unwrap();
    for revision in ["lost:sent:1", "grown:sent:2", "raw:sent:1"] {
        let is_marked = |group| markers.iter().any(|name| name.starts_with(revision) && group_of(name) == group);
        assert!(is_marked(GroupId(1)) && is_marked(GroupId(2)), "{revision}: {markers:?}");
    }

    // This history has the payments and the markers, but only the first page of one manifest.
    let partial = cluster_with_accounts("import-lossy", "");
    import(&partial, 0, "grown", first);
    partial.run_cli(0, "pay bank b 1.00 --ledger EUR --name 008");
    for marker in markers {
        partial.run_cli(0, &format!("txn cancel {marker}"));
    }
    // A lost revision has put a row before `y`, which was then paid under the second name of their series.
    let name = |number: u8| {
        let content = b"series\0pay EUR bank a 1 1;append under 3 log;\0\0\0\0";
        format!("{:032x}", xxh3_128(&[&content[..], &[number]].concat()))
    };
    write_first_page(&partial, "series", &format!("{} 1 name \n", name(0)));
    partial.scratch.file("row", &appending("y").replacen('{', &format!(r#"{{"id": "series:{}", "#, name(1)), 1));
    partial.run_cli(0, "txn run row");
    partial.run_cli(0, "txn cancel series:sent:2:0");
    let cluster = restore_into_one_group(&partial);
    assert_refused(&cluster, "series", &appending("y"), "without a manifest");
    import(&cluster, 0, "series --adopt", &appending("xy"));
    assert_eq!(cluster.run_cli(0, "kv get log/1"), "yx\n");
    import(&cluster, 0, "lost", first);
    assert_refused(&cluster, "lost --column ignore=id", first, "without a manifest");
    assert_refused(&cluster, "lost", &first.replace("007", "7"), "without a manifest");
    assert_refused(&cluster, "grown", &second.replace("008", "8"), "without a manifest");
    cluster.scratch.file("rows.csv", "1,2,3\n");
    cluster.assert_cli(2, "run rows.csv --deadline 60s --run-id raw --code 2", "without a manifest");
    import(&cluster, 0, "grown --adopt", &format!("{second}009,bank,c,1.00\n"));
    assert_refused(&cluster, "grown", &second, CHANGED);
    import(&cluster, 0, "new", "bank,c,1.00\n");
    assert_balances(&cluster, "3.00, 1.00, 2.00");
}

#[test]
fn an_edited_scenario_is_refused_also_under_a_generated_run_id() {
    let cluster = cluster_with_accounts("import-scenario", "");
    cluster.scratch.file("rows.csv", "1,(1),\n,\"(1, 1001, 1)\",\n");
    let output = cluster.run_cli(0, "run rows.csv --deadline 60s");
    let run_id = output.split_whitespace().nth(1).unwrap();
    for (status, run_id, rows, part) in [
        (2, run_id, "1,1001,2\n", "line 2: "),
        (0, run_id, "1,2,1\n1,1001,1\n", "2 committed"),
        (0, ".own", "id,from,to,amount\na1,1,2,1\n", "1 committed"),
        // An id belongs to its debit account, so this row would be paid, too.
        (2, ".own", "id,from,to,amount\na1,3,2,1\n", CHANGED),
    ] {
        cluster.scratch.file("rows.csv", rows);
        cluster.assert_cli(status, &format!("run rows.csv --deadline 60s --run-id {run_id}"), part);
    }
    assert_refused(&cluster, run_id, "bank,a,1.00\n", CHANGED);
    assert_eq!(cluster.run_cli(0, "balance 1"), "7\n");
}

#[test]
fn a_run_that_could_not_be_recorded_is_only_continued_with_adopt() {
    let mut cluster = TestCluster::start("import-unrecorded", &configuration(2, &[&[1, 2]]).replace("g2", "g1"));
    cluster.local.kill(NodeId(2)).unwrap();
    cluster.scratch.file("rows.csv", "1,2,1\n");
    let output = cluster.run_cli(3, "run rows.csv --deadline 1s");
    let run_id = output.split_whitespace().nth(1).unwrap();
    assert!(output.contains("--adopt"), "{output}");
    cluster.start_all();
    cluster.scratch.file("edited.csv", "1,2,2\n");
    cluster.assert_cli(2, &format!("run edited.csv --deadline 60s --run-id {run_id}"), "without a manifest");
    cluster.run_cli(0, &format!("run rows.csv --deadline 60s --run-id {run_id} --adopt"));
    cluster.assert_cli(2, &format!("run edited.csv --deadline 60s --run-id {run_id}"), CHANGED);
    assert_eq!(cluster.run_cli(0, "balance 1").lines().next(), Some("9"));
}

#[test]
fn the_first_page_of_a_manifest_does_not_vouch_for_later_rows() {
    let mut cluster = TestCluster::start("import-partial", &configuration(2, &[&[1], &[2]]));
    let client = cluster.connect(0, Some(TIMEOUT));
    let group_of_page = |run_id: &str, page: u16| {
        let name: TxnName = format!("{run_id}:manifest:{page}").parse().unwrap();
        client.group_of(name.txn(&client.map().map).first).unwrap()
    };
    let mut run_ids = (0..1000).map(|number| format!("r{number}.auto"));
    let run_id = run_ids.find(|id| (1..=2).all(|page| group_of_page(id, page) == GroupId(page))).unwrap();
    // A run without a manifest has paid the first row and the last one.
    for transfer in ["transfer 1 2 1", "transfer 3 4 1"] {
        let id = xxh3_128(format!("{run_id}\0{transfer};1 1 0 0 0\0\0\0\0\0").as_bytes());
        cluster.run_cli(0, &format!("{transfer} --id {id:032x}"));
    }
    let rows = "1,2,1\n".repeat(1700);
    cluster.scratch.file("rows.csv", &format!("{rows}3,4,1\n"));
    cluster.local.kill(NodeId(2)).unwrap();
    cluster.assert_cli(3, &format!("run rows.csv --run-id {run_id} --adopt"), "nothing was sent");
    cluster.start_all();
    cluster.assert_cli(0, &format!("txn show {run_id}:manifest:1"), "committed");
    cluster.scratch.file("rows.csv", &format!("{rows}3,4,2\n"));
    cluster.assert_cli(2, &format!("run rows.csv --deadline 60s --run-id {run_id}"), "without a manifest");
    assert_eq!(cluster.run_cli(0, "balance 3"), "9\n");
}
