//! Every command on a running cluster started by `drachma up --detach`.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use drachma::local::{LocalCluster, LocalOptions};
use drachma_client::{Client, Operation, PlaceHold, Span, Status, Transaction, TransferId};
use drachma_config::Settings;
use serde_json::Value;

use crate::support::raw::{capture, hold, release, single_transaction};
use crate::support::{ScratchDir, TIMEOUT, drachma, text, transfer, wait_until};

/// A cluster started by `up`; dropping it runs `down`.
struct DetachedCluster {
    config: String,
    data: String,
    // Reserves the ports.
    _ports: LocalCluster,
    scratch: ScratchDir,
}

impl DetachedCluster {
    /// Writes a configuration with free ports; starts nothing.
    fn prepare(name: &str) -> DetachedCluster {
        let scratch = ScratchDir::new(name);
        let own = scratch.0.join("config");
        let ports = LocalCluster::create(Settings::by_range(), own.clone(), LocalOptions::embedded()).unwrap();
        std::fs::create_dir_all(&own).unwrap();
        // As in the other tests' clusters, so that a busy machine causes no election.
        let toml = ports.settings().to_toml();
        let timeout = "leader_timeout = \"250ms\"";
        assert!(toml.contains(timeout), "{toml}");
        std::fs::write(own.join("cluster.toml"), toml.replace(timeout, "leader_timeout = \"1s\"")).unwrap();
        let path = |path: std::path::PathBuf| path.display().to_string();
        let config = path(own.join("cluster.toml"));
        let data = path(scratch.0.join("data"));
        DetachedCluster { config, data, _ports: ports, scratch }
    }

    fn run(&self, line: &str) -> Output {
        let mut words = vec!["--config", &self.config, "--data", &self.data];
        words.extend(line.split_whitespace());
        if !words.contains(&"--timeout") {
            words.extend(["--timeout", "30s"]);
        }
        drachma(&words)
    }

    /// Commits a raw transaction, which only the Rust client can send.
    #[track_caller]
    fn commit(&self, transaction: Transaction) {
        let data = std::path::PathBuf::from(&self.data);
        let cluster = LocalCluster::attach(Settings::load(Some(&data.join("cluster.toml"))).unwrap(), data).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(Client::connect(cluster.client_options(Some(TIMEOUT)))).unwrap();
        assert_eq!(runtime.block_on(client.transact(&transaction, None)).status, Status::Committed);
    }

    /// The standard output of a command, which must end with this status.
    #[track_caller]
    fn table(&self, status: i32, line: &str) -> String {
        let output = self.run(line);
        let out = text(&output.stdout);
        let err = text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{line}: {out}{err}");
        out
    }

    /// The JSON objects that it prints, one per line.
    #[track_caller]
    fn json(&self, status: i32, line: &str) -> Vec<Value> {
        let out = self.table(status, &format!("{line} --output json"));
        out.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
    }

    /// The same, with the expected number of objects.
    #[track_caller]
    fn rows(&self, count: usize, line: &str) -> Vec<Value> {
        let rows = self.json(0, line);
        assert_eq!(rows.len(), count, "{line}: {rows:?}");
        rows
    }
}

impl Drop for DetachedCluster {
    fn drop(&mut self) {
        let _ = self.run("down");
    }
}

/// A column, as a set of strings.
fn set(rows: &[Value], key: &str) -> BTreeSet<String> {
    rows.iter().map(|row| row[key].as_str().unwrap_or_else(|| panic!("no {key}: {row}")).to_owned()).collect()
}

fn names(prefix: &str, count: usize) -> BTreeSet<String> {
    (1..=count).map(|number| format!("{prefix}{number}")).collect()
}

#[test]
fn every_command_works_on_a_cluster_that_up_has_started() {
    let up = DetachedCluster::prepare("commands");
    assert_eq!(up.run("status --timeout 100ms").status.code(), Some(3), "nothing runs yet");
    let started = up.rows(1, "up --detach");
    assert_eq!((&started[0]["nodes"], &started[0]["groups"]), (&9.into(), &3.into()), "{started:?}");
    assert_eq!(up.run("up --detach").status.code(), Some(2), "it runs already");
    shows_its_state(&up);
    moves_money(&up);
    shows_the_transfers_in_state_and_logs(&up);
    keeps_accounts(&up);
    refuses_invalid_list_requests(&up);
    shows_what_is_available(&up);
    finds_ids(&up);
    moves_a_leader(&up);
    stops_and_starts_nodes(&up);
    replaces_a_disk(&up);
    exits_cleanly_on_a_closed_pipe(&up);
    exit_status_shows_whether_a_file_was_paid(&up);
    goes_down_and_comes_back(&up);
}

fn shows_its_state(up: &DetachedCluster) {
    let status = up.rows(9, "status");
    assert_eq!(set(&status, "node"), names("n", 9));
    for group in names("g", 3) {
        let leaders = status.iter().filter(|row| row["group"] == *group && row["state"] == "leader").count();
        assert_eq!(leaders, 1, "{group}: {status:?}");
    }
    let table = up.table(0, "status");
    assert_eq!(table.lines().count(), 10, "{table}");
    assert!(table.lines().next().is_some_and(|head| head.starts_with("group") && head.contains("applied")), "{table}");
    shows_its_actors(up);
    let leaders = up.rows(3, "leader");
    assert_eq!(set(&leaders, "group"), names("g", 3));
    let table = up.table(0, "leader");
    assert!(leaders.iter().all(|row| table.contains(row["leader"].as_str().unwrap())), "{table}");
    let ping = up.rows(9, "node ping");
    let processes: BTreeSet<u64> = ping.iter().map(|row| row["process"].as_u64().unwrap()).collect();
    assert_eq!((set(&ping, "node"), set(&ping, "state")), (names("n", 9), ["up".to_owned()].into()));
    assert_eq!(processes.len(), 9, "each node is a process: {ping:?}");
    assert!(ping.iter().all(|row| row["round_trip_us"].is_u64() && row["address"].is_string()), "{ping:?}");
    up.rows(0, "account holds --ledger 1");
    up.rows(0, "txn in-doubt");
}

/// A wrong request is an error and not an empty list.
fn refuses_invalid_list_requests(up: &DetachedCluster) {
    for (line, status, part) in [
        ("account statement ~9001 --ledger 1", 1, "has no account ~9001"),
        ("account holds ~9001 --ledger 1", 1, "has no account ~9001"),
        ("txn show --id a1 --account 9001", 1, "account 9001 does not exist"),
        ("txn cancel --id a1 --account 9001", 1, "account 9001 does not exist"),
        ("account statement ~1 --ledger 1 --since 2026-11-02 --until 2026-11-01", 2, "before"),
        ("log all --txn dead", 1, "is not in these logs"),
        ("log n1 --from 1000000", 1, "no log has entries from slot 1000000 on"),
        ("kv list b/2 --to b/1", 2, "the range is empty"),
    ] {
        let output = up.run(&format!("{line} --output json"));
        let printed = text(&output.stderr);
        let error: Value = serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{line}: {error}: {printed}"));
        assert_eq!((output.status.code(), &error["exit_status"]), (Some(status), &status.into()), "{line}: {printed}");
        assert!(error["error"].as_str().unwrap().contains(part) && output.stdout.is_empty(), "{line}: {printed}");
    }
    up.rows(0, "account holds ~1 --ledger 1");
}

/// A reserved amount is still in the posted balance, but cannot be spent.
fn shows_what_is_available(up: &DetachedCluster) {
    let within = transfer(0xc1, 500, 501, 4);
    let across = transfer(0xc2, 500, 3500, 1);
    up.commit(single_transaction(Operation::Hold(PlaceHold {
        transfer: within,
        timeout: Some(Span::from_millis(3_600_000)),
    })));
    up.commit(single_transaction(hold(across)));
    let balance = up.run("balance 500");
    assert_eq!((text(&balance.stdout), balance.status.code()), ("10\n".to_owned(), Some(0)), "one plain number");
    assert!(
        text(&balance.stderr).starts_with("available: 5; `drachma account holds '~500' --ledger 1`"),
        "{}",
        text(&balance.stderr)
    );
    let posted_and_available =
        |line: &str| (up.rows(1, line)[0]["balance"].clone(), up.rows(1, line)[0]["available"].clone());
    assert_eq!(posted_and_available("balance 500"), ("10".into(), "5".into()));
    assert_eq!(posted_and_available("account show 501"), ("10".into(), "10".into()), "what comes in is not there yet");
    let payees = |rows: &[Value]| rows.iter().map(|row| row["to"].clone()).collect::<Vec<_>>();
    let all = up.rows(2, "account holds --ledger 1");
    assert_eq!(payees(&all), ["~501", "~3500"]);
    assert!(all[0]["expires_at"].is_string() && all[1]["expires_at"].is_null(), "{all:?}");
    assert_eq!(payees(&up.rows(1, "account holds ~3500 --ledger 1")), ["~3500"]);
    up.commit(single_transaction(release(0xc3, within)));
    up.commit(single_transaction(release(0xc4, across)));
    assert_eq!(posted_and_available("balance 500"), ("10".into(), "10".into()));
    up.rows(0, "account holds --ledger 1");
}

/// For a script that pays salaries and checks the exit status.
fn exit_status_shows_whether_a_file_was_paid(up: &DetachedCluster) {
    let file = up.scratch.0.join("pay.csv");
    for (status, rows) in [
        (0, "b1,600,601,1"),
        (1, "b2,600,601,1000"),
        (1, "b4,600,9001,1\nb1,600,601,1"),
        (6, "b1,600,601,2\nb3,600,601,1000"),
    ] {
        std::fs::write(&file, format!("id,from,to,amount\n{rows}\n")).unwrap();
        up.table(status, &format!("run {}", file.display()));
    }
}

/// Lists just end if their reader has gone away; the outcome of a change goes to standard error.
fn exits_cleanly_on_a_closed_pipe(up: &DetachedCluster) {
    let run = |line: &str| {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_drachma"));
        command.args(["--config", &up.config, "--data", &up.data, "--timeout", "30s"]).args(line.split(' '));
        let output = command.stdout(writer).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{line}: {}", text(&output.stderr));
        text(&output.stderr)
    };
    let reported = run("transfer 8999 9000 1 --id f1");
    assert!(reported.contains("committed"), "{reported}");
    for list in [
        "status",
        "account list --ledger 1",
        "account statement ~9000 --ledger 1",
        "db",
        "cluster audit",
        "cluster audit --output json",
    ] {
        assert_eq!(run(list), "", "{list}");
    }
    run("log g3 --follow");
    let back = run("transfer 9000 8999 1 --id f2 --output json");
    assert!(back.contains("\"outcome\":\"committed\""), "{back}");
}

/// One actor per role and group, with the depth of its queue.
fn shows_its_actors(up: &DetachedCluster) {
    let actors = up.json(0, "status --actors");
    for number in 1..=9 {
        let node = format!("n{number}");
        let group = format!("g{}", (number - 1) / 3 + 1);
        let own_actors = actors.iter().filter(|row| row["node"] == *node && row["group"] == *group);
        let roles: Vec<&Value> = own_actors.collect();
        let names: BTreeSet<&str> = roles.iter().map(|row| row["role"].as_str().unwrap()).collect();
        assert_eq!(names, ["coordinator", "leader", "mover", "participant", "replica"].into(), "{node}: {actors:?}");
        assert_eq!(roles.len(), 5, "{node}");
        assert!(roles.iter().all(|row| row["depth"].is_u64() && row["handled"].as_u64() > Some(0)), "{roles:?}");
    }
    let table = up.table(0, "status --actors");
    assert!(table.starts_with("node") && table.contains("participant"), "{table}");
}

fn moves_money(up: &DetachedCluster) {
    let within = up.rows(1, "transfer 1 2 3 --id a1");
    let id = "000000000000000000000000000000a1";
    assert_eq!((&within[0]["id"], &within[0]["outcome"]), (&id.into(), &"committed".into()), "{within:?}");
    let again = up.rows(1, "transfer 1 2 3 --id a1");
    assert_eq!((&again[0]["outcome"], &again[0]["replayed"]), (&"committed".into(), &true.into()), "{again:?}");
    let other = up.json(6, "transfer 1 2 4 --id a1");
    assert_eq!((&other[0]["outcome"], &other[0]["other_outcome"]), (&"id_conflict".into(), &"committed".into()));
    assert!(up.table(6, "transfer 1 2 4 --id a1").contains("id_conflict"));
    let across = up.table(0, "transfer 1 3001 4 --id a2 --level quorum");
    assert!(across.contains("committed") && across.contains("00a2"), "{across}");
    let rejected = up.json(1, "transfer 2 6001 100 --id a3");
    assert_eq!((&rejected[0]["outcome"], &rejected[0]["code"]), (&"rejected".into(), &"exceeds_credits".into()));
    assert!(up.table(1, "transfer 2 6001 100 --id a3").contains("exceeds_credits"));
    assert_eq!(up.table(0, "balance 1"), "3\n");
    let several = up.rows(2, "balance 3001 1");
    assert_eq!((&several[0]["balance"], &several[1]["balance"]), (&"14".into(), &"3".into()), "{several:?}");
    assert!(text(&up.run("balance 1 9001").stderr).contains("account 9001 does not exist"));
    let point = text(&up.run("transfer 1 2 1.50").stderr);
    assert!(point.contains("in the ledger's smallest unit, without a point or comma"), "{point}");
    assert_eq!(up.rows(1, "balance 3001")[0]["balance"], "14");
    assert_eq!(up.table(1, "balance 9001"), "");

    assert_eq!(up.rows(1, "txn show --id a2 --account 1")[0]["outcome"], "committed");
    let unknown = up.json(1, "txn show --id a9 --account 1");
    assert_eq!(unknown[0]["outcome"], "not_found");
    assert_eq!(up.json(0, "txn cancel --id a9 --account 1")[0]["code"], "cancelled");
    assert!(up.table(1, "transfer 1 2 1 --id a9").contains("cancelled"));
    assert!(up.table(1, "txn cancel --id a2 --account 1").contains("committed"));
    // At any other account the id is unknown: a cancel there would seem to show that no money had moved.
    for line in
        ["txn show --id a2 --account 3001", "txn cancel --id a2 --account 3001", "txn cancel --id a2 --account 6001"]
    {
        let refused = up.run(line);
        let output = text(&refused.stderr);
        assert!(output.contains("has committed") && output.contains("--account 1"), "{line}: {output}");
        assert_eq!(refused.status.code(), Some(2), "{line}");
    }
}

/// The outcome can be found by the id alone.
fn finds_ids(up: &DetachedCluster) {
    let found = |status: i32, id: &str| {
        let reported = |row: &Value| {
            ["debit", "credit", "amount", "outcome"].map(|name| row[name].as_str().unwrap_or_default().to_owned())
        };
        up.json(status, &format!("txn show --id {id}")).iter().map(reported).collect::<Vec<_>>()
    };
    assert_eq!(found(0, "a1"), [["1", "2", "3", "committed"]]);
    assert_eq!(found(0, "a2"), [["1", "3001", "4", "committed"]], "both groups have it");
    assert_eq!(found(1, "a3"), [["2", "", "", "rejected"]]);
    assert_eq!(found(1, "a9"), [["1", "", "", "rejected"]], "cancelled");
    assert_eq!(found(1, "aa"), [["", "", "", "not_found"]]);
    for (id, debit) in [(0xd1, 500), (0xd2, 3500)] {
        up.commit(single_transaction(hold(transfer(id, debit, 501, 2))));
        assert_eq!(found(0, &format!("{id:x}")), [[&debit.to_string(), "501", "2", "pending"]]);
    }
    up.commit(single_transaction(release(0xd5, transfer(0xd1, 500, 501, 2))));
    up.commit(single_transaction(capture(0xd3, transfer(0xd2, 3500, 501, 2), Some(1))));
    assert_eq!((found(0, "d1")[0][3].as_str(), found(0, "d2")[0][3].as_str()), ("voided", "posted"));
    assert_eq!(found(0, "d3"), [["3500", "501", "1", "committed"]]);
    // A payment and its fee in one transaction: neither has an id that the user knows.
    let transfers = [transfer(0, 500, 3500, 3), transfer(0, 500, 501, 1)];
    up.commit(Transaction::new(TransferId(0xd4), Vec::new(), transfers.map(Operation::Transfer).into()));
    let mut both = found(0, "d4");
    both.sort();
    assert_eq!(both, [["500", "3500", "3", "committed"], ["500", "501", "1", "committed"]]);
}

fn shows_the_transfers_in_state_and_logs(up: &DetachedCluster) {
    // A follower learns a little later that an entry is chosen; the audit waits for that.
    let audit = up.rows(1, "cluster audit");
    assert_eq!((&audit[0]["verdict"], &audit[0]["replicas"]), (&"clean".into(), &9.into()), "{audit:?}");
    assert!(up.table(0, "cluster audit").contains("clean"));

    let db = up.rows(3, "db");
    assert_eq!((&db[0]["account"], &db[0]["replicas"]["n2"]), (&"1".into(), &"3".into()), "{db:?}");
    assert_eq!((&db[2]["account"], &db[2]["replicas"]["n5"]), (&"3001".into(), &"14".into()), "{db:?}");
    assert_eq!(up.rows(1, "db n4")[0]["replicas"].as_object().unwrap().len(), 1);
    let table = up.table(0, "db g1");
    assert_eq!(table.lines().count(), 3, "{table}");

    for node in 4..=6 {
        let rows = up.rows(1, &format!("log committed n{node}"));
        assert_eq!((&rows[0]["sides"], &rows[0]["amount"]), (&"credit".into(), &"4".into()), "{rows:?}");
    }
    assert_eq!(up.rows(6, "log committed g1")[0]["id"], "000000000000000000000000000000a1");
    assert!(up.table(0, "log committed n1").contains("00a2"));

    let words = |rows: &[Value]| rows.iter().map(|row| row["record"].as_str().unwrap().to_owned()).collect::<Vec<_>>();
    let log = up.rows(4, "log n1 --txn a1");
    assert_eq!(words(&log), ["start", "update", "update", "commit"]);
    assert_eq!((&log[1]["account"], &log[1]["balance"]), (&"1".into(), &"7".into()), "{log:?}");
    assert_eq!(words(&up.rows(3, "log n4 --txn a2")), ["start", "update", "commit"]);
    let aborted = up.json(0, "log n1 --txn a3");
    assert_eq!(aborted.last().unwrap()["record"], "abort", "{aborted:?}");
    assert_eq!(up.rows(2, "log n1 --limit 2").len(), 2);
    let table = up.table(0, "log n1 --txn a1");
    assert!(table.contains(", Start>") && table.contains(", Update, 1, 7>") && table.contains(", Commit>"), "{table}");

    // The path of a transfer across two groups, from the logs of both, in a bundle or alone.
    let records = up.json(0, "log all --txn a2");
    for group in ["g1", "g2"] {
        assert!(records.iter().any(|row| row["group"] == group && row["record"] == "commit"), "{records:?}");
    }
    up.table(1, "log all --txn dead");

    let performance = up.json(0, "performance");
    let count: u64 = performance.iter().map(|row| row["count"].as_u64().unwrap()).sum();
    assert!(count > 0 && set(&performance, "kind").contains("query"), "{performance:?}");
    assert!(up.table(0, "performance").starts_with("node"));
}

fn keeps_accounts(up: &DetachedCluster) {
    let exists = up.json(1, "account create 5 --code 2");
    assert_eq!(exists[0]["result"], "exists_different", "{exists:?}");
    assert_eq!(up.json(1, "account create 5 --rule none")[0]["result"], "exists_different");
    assert_eq!(up.rows(1, "account create 5")[0]["result"], "exists");
    assert_eq!(up.json(1, "account create 9001")[0]["result"], "outside_all_ranges");
    let output = text(&up.run("account create 9001").stderr);
    assert!(output.contains("9001 is outside the configured ranges (1-9000); see [placement]"), "{output}");
    let shown = up.rows(1, "account show 1");
    assert_eq!((&shown[0]["debits"], &shown[0]["credits"]), (&"7".into(), &"10".into()), "{shown:?}");
    assert_eq!(shown[0]["rule"], "no_overdraft");
    assert!(up.table(0, "account show 1").contains("no_overdraft"));
    assert_eq!(up.table(1, "account show 9001"), "");
    up.rows(9000, "account list --ledger 1");
}

fn moves_a_leader(up: &DetachedCluster) {
    let leader = up.rows(3, "leader")[0]["leader"].as_str().unwrap().to_owned();
    let next = ["n1", "n2", "n3"].into_iter().find(|node| *node != leader).unwrap();
    for (line, status, part) in [
        ("leader move g9 n1", 2, "there is no group g9"),
        ("leader move g1 n77", 2, "there is no node n77"),
        ("leader move g1 n4", 2, "n4 has no replica of g1; its nodes are n1, n2, n3"),
    ] {
        let output = up.run(line);
        let printed = text(&output.stderr);
        assert!(output.status.code() == Some(status) && printed.contains(part), "{line}: {printed}");
    }
    let moved = &up.rows(1, &format!("leader move g1 {next}"))[0];
    assert_eq!((&moved["group"], &moved["from"], &moved["leader"]), (&"g1".into(), &leader.into(), &next.into()));
    assert_eq!(up.rows(3, "leader")[0]["leader"], next);
    let again = up.run(&format!("leader move g1 {next}"));
    assert_eq!(again.status.code(), Some(0));
    assert!(text(&again.stderr).contains(&format!("{next} already leads g1")));
    // A node that is down cannot take over, and the leader continues.
    let third = ["n1", "n2", "n3"].into_iter().find(|node| *node != next && moved["from"] != **node).unwrap();
    up.table(0, &format!("node fail {third}"));
    let output = up.run(&format!("leader move g1 {third}"));
    assert_eq!(output.status.code(), Some(3), "{}", text(&output.stdout));
    assert!(text(&output.stderr).contains(&format!("{next} leads g1")), "{}", text(&output.stderr));
    up.table(0, &format!("node start {third}"));
}

fn stops_and_starts_nodes(up: &DetachedCluster) {
    let leader = up.rows(3, "leader")[1]["leader"].as_str().unwrap().to_owned();
    up.table(0, &format!("node stop {leader}"));
    // The others elect another leader; the client waits for it.
    assert_eq!(up.rows(1, "transfer 3001 3002 1 --id b1")[0]["outcome"], "committed");
    wait_until("the others notice that it is down", || {
        up.rows(9, "status").iter().any(|row| row["node"] == *leader && row["state"] == "down")
    });
    assert_eq!(up.json(3, "node ping").iter().filter(|row| row["state"] == "down").count(), 1);
    assert_ne!(up.rows(3, "leader")[1]["leader"], *leader);
    let db = up.json(0, "db g2");
    assert!(db.iter().all(|row| row["replicas"][leader.as_str()] == "down"), "{db:?}");
    assert_eq!(up.json(3, "cluster audit --timeout 1s")[0]["verdict"], "incomplete");
    up.table(0, &format!("node start {leader}"));
    assert_eq!(set(&up.rows(9, "node ping"), "state"), ["up".to_owned()].into());
    assert_eq!(up.rows(1, "cluster audit")[0]["verdict"], "clean");
    // A whole group.
    up.table(0, "node fail g3");
    wait_until("the transfer is unavailable", || {
        // It is unknown if g1 takes more than that second to say so.
        let outcome = &up.json(3, "transfer 1 6001 1 --id b2 --timeout 1s")[0]["outcome"];
        assert!(outcome == "unavailable" || outcome == "unknown", "{outcome}");
        outcome == "unavailable"
    });
    up.json(3, "leader");
    up.table(0, "node start g3");
    up.rows(3, "leader");
}

fn replaces_a_disk(up: &DetachedCluster) {
    let directory = std::path::Path::new(&up.data).join("n2");
    up.table(0, "node fail n2");
    std::fs::remove_dir_all(&directory).unwrap();
    let refused = up.run("node start n2");
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("drachma group member replace-disk n2"), "{}", text(&refused.stderr));
    let row = &up.rows(1, "group member replace-disk n2")[0];
    assert_eq!((&row["state"], &row["replica"]), (&"admitted".into(), &"r4".into()), "{row}");
    assert_eq!(up.rows(1, "group member replace-disk n2")[0]["state"], "already a member");
    assert_eq!(up.rows(1, "cluster audit")[0]["verdict"], "clean");
    // The data of a node that is down is only discarded with the option for it.
    up.table(0, "node fail n2");
    for copy in ["identity", "twins/identity"] {
        std::fs::write(directory.join(copy), "something else").unwrap();
    }
    let refused = up.run("group member replace-disk n2");
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("--discard"), "{}", text(&refused.stderr));
    assert_eq!(up.rows(1, "group member replace-disk n2 --discard")[0]["replica"], "r5");
    assert!(directory.with_file_name("n2.discarded-1").join("identity").exists());
    assert_eq!(up.rows(1, "cluster audit")[0]["verdict"], "clean");
    assert_eq!(up.run("group member replace-disk n77").status.code(), Some(2));
    assert_eq!(up.run("group member replace-disk n2 --discard").status.code(), Some(2), "it runs");
}

fn goes_down_and_comes_back(up: &DetachedCluster) {
    // Running nodes are stopped, whatever the file says now.
    let good = std::fs::read_to_string(&up.config).unwrap();
    std::fs::write(&up.config, good.replace("name = ", "nmae = ")).unwrap();
    let stopped = up.rows(9, "down");
    std::fs::write(&up.config, good).unwrap();
    assert_eq!(set(&stopped, "node"), names("n", 9));
    assert_eq!(up.run("node ping --timeout 100ms").status.code(), Some(3));
    assert_eq!(up.run("down").status.code(), Some(3), "nothing runs");
    let started = up.rows(1, "up --detach");
    assert!(started[0]["state"].as_str().unwrap().contains("existing cluster"), "{started:?}");
    assert_eq!(up.table(0, "balance 3001"), "13\n");
    up.rows(9, "down");
    let refused = up.run("up --detach --fresh");
    assert_eq!(refused.status.code(), Some(2), "nobody can be asked here");
    assert!(text(&refused.stderr).contains("this deletes the data of n1, n2, n3"), "{}", text(&refused.stderr));
    assert!(up.table(0, "up --detach --fresh --yes").contains("Deleted the previous cluster's data"));
    assert_eq!(up.table(0, "balance 3001"), "10\n");
}

#[test]
fn an_audit_without_stable_totals_is_incomplete() {
    use drachma_admin::audit::{AuditVerdict, audit};

    let cluster = crate::support::TestCluster::small("not_still");
    // With no time to wait it has one round of totals, like an audit under load that never gets two equal ones.
    wait_until("only the sums are missing", || {
        let report = cluster.block_on(audit(&cluster.client, None, std::iter::empty(), std::time::Duration::ZERO));
        assert_eq!(report.verdict, AuditVerdict::Incomplete, "{report:?}");
        report.findings == ["the groups kept changing, so their sums were not compared"]
    });
}
