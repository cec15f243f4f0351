//! Records the folder of a release. A feature that stores something new needs a step here.
//!
//! The same requests run in two rounds. The first ends up in snapshots and history files, the second stays in the log.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Key;
use serde_json::{Value, json};

use super::step::Step;
use super::{ANSWERS, BACKUPS, DATA, NAMED_VECTORS, OPENAPI, OVERDUE, ROOT, Release, SEQUEL, VECTORS, VERSION};
use super::{PEER_VECTORS, SETTINGS, STATES, await_expiry, states, tar};
use crate::http::api::{Api, leg, one};
use crate::rig::{Rig, Scratch, content, until};

const CLUSTER: &str = r#"[cluster]
name = "release"
[[node]]
id = "n1"
[[node]]
id = "n2"
[[node]]
id = "n3"
[[group]]
id = "g1"
nodes = ["n1", "n2", "n3"]
[[group]]
id = "g2"
nodes = ["n1", "n2", "n3"]
[placement]
mode = "range"
ranges = [
  { first = 1, last = 10, group = "g1" },
  { first = 11, last = 20, group = "g1" },
  { first = 21, last = 30, group = "g2" },
  { first = 31, last = 40, group = "g2" },
]
[data_set]
accounts = 30
initial_balance = 1000
[tls]
mode = "required"
[timers]
leader_timeout = "1s"
[storage]
segment_bytes = 1048576
snapshot_every_bytes = 1048576
[chaos]
allowed = true
small_tables = true
"#;

/// Enough payments to new accounts that each kind of row fills a history file.
const CUSTOMERS: usize = 160;
/// The time in which the backups are taken and the nodes stop, before the last hold expires.
const LAST_HOLD: Duration = Duration::from_secs(20);
/// Every clone of the repository has all releases.
const MOST_BYTES: usize = 1_000_000;

fn command(status: i32, line: impl AsRef<str>) -> Step {
    Step::new(status, format!("drachma {}", line.as_ref()))
}

/// Requests of round `n` with numbers and ids. Each has the same status at every repetition.
fn raw_writes(n: u32) -> Vec<Step> {
    // One account of each shard.
    let [a, b, c, d] = [n, 10 + n, 20 + n, 30 + n];
    let transaction = format!(
        "[[conditions]]\nat_least = {{ account = {a}, balance = 1 }}\n\
         [[operations]]\ntransfer = {{ debit = {a}, credit = {c}, amount = 2 }}\n\
         [[operations]]\nadd = {{ key = \"count\", number = 1 }}\n"
    );
    vec![
        command(0, format!("account create {d} --history --code 7 --user-data-64 8")),
        command(0, format!("transfer {a} {b} 10 --id {n}01")),
        command(6, format!("transfer {a} {b} 11 --id {n}01")),
        command(0, format!("transfer {b} {d} 20 --id {n}02 --code 3 --user-data-128 4 --user-data-32 5")),
        command(6, format!("transfer {b} {d} 20 --id {n}02 --code 3 --user-data-128 4")),
        command(1, format!("transfer {a} {c} 9999 --id {n}03")),
        command(6, format!("transfer {a} {c} 1 --id {n}03")),
        command(1, format!("lookup {n}04 --at {a} --cancel")),
        command(1, format!("transfer {a} {c} 1 --id {n}04")),
        command(0, format!("transfer {b} {c} 30 --id {n}05 --pending")),
        command(0, format!("transfer post {n}05 {b} {c} --amount 25 --id {n}06")),
        command(6, format!("transfer post {n}05 {b} {c} --amount 26 --id {n}06")),
        command(0, format!("transfer {a} {b} 40 --id {n}07 --pending")),
        command(0, format!("transfer void {n}07 {a} {b} --id {n}08")),
        command(0, format!("transfer {b} {c} 50 --id {n}09 --pending")),
        command(0, format!("account close {} --id {n}10", 5 + n)),
        command(0, format!("put greeting/{n} hello --id {n}11")),
        command(6, format!("put greeting/{n} goodbye --id {n}11")),
        command(0, format!("txn mixed.txn --id {n}12")).with(transaction),
        command(0, format!("run raw.csv --deadline 30s --run-id raw-{n}"))
            .with(format!("from,to,amount\n{a},{c},5\n{a},{c},5\n")),
    ]
}

/// The same with names.
fn named_writes(n: u32) -> Vec<Step> {
    let (alice, bob) = (&format!("alice-{n}"), &format!("bob-{n}"));
    let pay = |status, name: &str, body| Step::named(status, &format!("{name}-{n}"), "", body);
    let follow = |name: &str, of: &str, action: &str, body| {
        Step::named(201, &format!("{name}-{n}"), &format!("/{of}-{n}/{action}"), body)
    };
    let hold = |amount: &str, terms: Value| json!({"transfers": [leg(alice, bob, amount)], "hold": terms});
    let order = |reference: &str| {
        json!({
            "conditions": [
                {"committed": format!("top-up-{n}")},
                {"ledger": "EUR", "account": alice, "at_least": "1.00"},
            ],
            // A restore does not keep the order of two debits of one account, or of any two entries without `history`.
            "transfers": [leg(alice, bob, "20.00"), leg("bank", alice, "1.00")],
            "writes": [{"key": "orders", "add": 1}, {"key": "basket", "delete": true}],
            "reference": reference,
            "metadata": {"note": "für Bob"},
        })
    };
    let top_up = json!({
        "create": [{"ledger": "EUR", "name": alice, "code": 2}, {"ledger": "EUR", "name": bob, "history": false}],
        "transfers": [leg("bank", alice, "100.00")],
        "writes": [{"key": "basket", "put": "pears"}],
        "effective_at": "2020-02-29T12:00:00Z",
    });
    vec![
        pay(201, "top-up", top_up),
        pay(201, "order", order(&format!("invoice-{n}"))),
        pay(422, "order", order("another")),
        follow("refund", "order", "reverse", json!({"amounts": ["5.00", "0.00"]})),
        pay(402, "too-much", one(alice, bob, "999.00")),
        pay(422, "too-much", one(alice, bob, "1.00")),
        Step::new(200, format!("POST /v1/transactions/cancelled-{n}/cancel")),
        pay(402, "cancelled", one(alice, bob, "1.00")),
        Step::named(201, &format!("home-{n}@978:{alice}"), "", one(alice, bob, "2.00")),
        pay(201, "captured", hold("9.00", json!({"expires": false}))),
        follow("capture", "captured", "capture", json!({"amounts": ["7.00"]})),
        pay(201, "released", hold("8.00", json!({"expires": false}))),
        follow("release", "released", "release", json!({})),
        // For 95 years.
        pay(201, "open", hold("3.00", json!({"seconds": 3_000_000_000u32}))),
        command(0, format!("transfer {alice} {bob} 0.50 --ledger EUR --name typed-{n}")),
        command(0, format!("run named.csv --deadline 30s --ledger EUR --run-id named-{n}"))
            .with(format!("from,to,amount\n{alice},{bob},0.25\n")),
        pay(201, "expired", hold("4.00", json!({"seconds": 1}))),
    ]
}

fn reads(n: u32) -> Vec<Step> {
    let mut paths = vec![format!("transactions?reference=invoice-{n}"), format!("transactions/home-{n}@978:alice-{n}")];
    for name in ["top-up", "order", "too-much", "cancelled", "captured", "released", "open", "expired"] {
        paths.push(format!("transactions/{name}-{n}"));
    }
    for name in ["alice", "bob"] {
        paths.extend(["", "/entries", "/holds"].map(|part| format!("ledgers/EUR/accounts/{name}-{n}{part}")));
    }
    let mut lines = vec![format!("account statement {}", 30 + n), format!("get greeting/{n}")];
    for account in [n, 10 + n, 20 + n, 30 + n] {
        lines.extend([format!("account show {account}"), format!("transfer list --account {account}")]);
    }
    let gets = paths.into_iter().map(|path| Step::new(200, format!("GET /v1/{path}")));
    gets.chain(lines.into_iter().map(|line| command(0, line))).collect()
}

/// Reads of both rounds together. `cursor` is from the change stream between them.
fn totals(cursor: &str) -> Vec<Step> {
    vec![
        Step::new(200, "GET /v1/ledgers/EUR/trial-balance"),
        Step::new(200, "GET /v1/ledgers/PTS/trial-balance"),
        command(0, "mget count orders basket"),
        command(0, "changes --ledger 1"),
        command(0, "changes --ledger EUR"),
        command(0, format!("changes --ledger EUR --code 2 --from {cursor}")),
    ]
}

/// Holds can still be ended, and refunds are still capped, and closed accounts still closed.
fn sequel(n: u32) -> Vec<Step> {
    let follow = |status, name: &str, action: String, body| Step::named(status, &format!("{name}-{n}"), &action, body);
    vec![
        follow(201, "late-capture", format!("/open-{n}/capture"), json!({"full": true})),
        follow(402, "second-capture", format!("/captured-{n}/capture"), json!({"full": true})),
        follow(402, "excess", format!("/order-{n}/reverse"), json!({"amounts": ["15.01", "0.00"]})),
        follow(201, "rest", format!("/order-{n}/reverse"), json!({"amounts": ["15.00", "0.00"]})),
        command(0, format!("transfer post {n}09 {} {} --id {n}20", 10 + n, 20 + n)),
        command(1, format!("transfer {n} {} 1 --id {n}21", 5 + n)),
    ]
}

/// Runs the writes of a round, and returns them.
fn round(rig: &Rig, api: &Api, n: u32) -> Vec<Step> {
    let steps: Vec<Step> = raw_writes(n).into_iter().chain(named_writes(n)).collect();
    for step in &steps {
        step.run(rig, api);
    }
    await_expiry(api, &format!("expired-{n}"));
    steps
}

/// A payment from the bank of a ledger without a scale to a new account.
fn first_payment(ledger: &str, name: &str) -> Value {
    json!({
        "create": [{"ledger": ledger, "name": name}],
        "transfers": [{"ledger": ledger, "from": "bank", "to": name, "amount": "5"}],
    })
}

fn pay_customers(api: &Api) {
    let item = |number| {
        let mut item = first_payment("PTS", &format!("c{number}"));
        item["id"] = json!(format!("p{number}"));
        item
    };
    let batch = json!({"transactions": (0..CUSTOMERS).map(item).collect::<Vec<_>>()});
    until("all customers are paid", || api.post("/v1/batch", batch.clone()).is(200).json["committed"] == CUSTOMERS);
}

/// The slots of a group's files or folders with this extension among a node's snapshots.
fn slots(rig: &Rig, node: NodeId, group: GroupId, extension: &str) -> Vec<u64> {
    let entries = fs::read_dir(rig.cluster.data().join(format!("{node}/snapshots"))).unwrap();
    let (start, end) = (format!("{group}-"), format!(".{extension}"));
    let slot = |name: String| name.strip_prefix(&start)?.strip_suffix(&end)?.parse::<u64>().ok();
    entries.filter_map(|entry| slot(entry.unwrap().file_name().into_string().unwrap())).collect()
}

/// Fills the logs until all groups have snapshots, the data groups with history files. The filler is a long condition
/// that fails, so it is in no row, and takes no room in an archive.
fn force_snapshots(rig: &Rig) {
    let map = rig.cluster.settings().shard_map();
    let key_in = |shard| {
        let is_there = |key: &String| map.shard_of_key(&Key::new(key.clone()).unwrap()) == shard;
        (0..1000).map(|number| format!("filler-{number}")).find(is_there).unwrap()
    };
    // These two shards never move.
    let (keys, long) = ([ShardId(1), ShardId(2)].map(key_in), "x".repeat(100_000));
    let needed = [(0, "snapshot"), (1, "snapshot"), (1, "history"), (2, "snapshot"), (2, "history")];
    let has_all = |node| needed.iter().all(|(group, kind)| !slots(rig, node, GroupId(*group), kind).is_empty());
    until("every replica has a snapshot", || {
        for key in &keys {
            rig.says(1, &format!("cas {key} {long} never"));
        }
        rig.nodes().into_iter().all(has_all)
    });
}

fn applied(rig: &Rig, group: GroupId) -> u64 {
    let of = |node| match rig.ask(node, group.0, OperatorCall::Totals(NoArguments {})) {
        OperatorAnswer::Totals(totals) => totals.applied.0,
        other => panic!("{other:?}"),
    };
    rig.nodes().into_iter().map(of).max().unwrap()
}

fn write(release: &Release, file: &str, steps: impl Iterator<Item = Step>) {
    let lines: Vec<String> = steps.map(|step| serde_json::to_string(&step).unwrap()).collect();
    fs::write(release.0.join(file), lines.join("\n") + "\n").unwrap();
}

/// Writes the requests and the two archives.
fn record_cluster(release: &Release) {
    let mut rig = Rig::with_http("record", CLUSTER);
    let [token] = rig.tokens(["shop --role importer,manager --keys all"]);
    let api = Api::new(&rig).as_user(&token);
    for (ledger, number, scale) in [("EUR", 978, 2), ("PTS", 2, 0), ("JPY", 392, 0)] {
        api.put(&format!("/v1/ledgers/{ledger}"), json!({"number": number, "scale": scale})).is(201);
        api.put(&format!("/v1/ledgers/{ledger}/accounts/bank"), json!({"rule": "none"})).is(201);
    }

    let first = round(&rig, &api, 1);
    let cursor = api.get("/v1/changes?from=now").is(200).json["cursor"].as_str().unwrap().to_owned();
    pay_customers(&api);
    rig.says(0, "account move 11 g2");
    rig.says(0, "shard move s0 g2");
    force_snapshots(&rig);
    let ends: Vec<(GroupId, u64)> = rig.groups().into_iter().map(|group| (group, applied(&rig, group))).collect();
    let second = round(&rig, &api, 2);
    rig.says(0, "account move 12 g2");
    rig.says(0, "shard move s3 g1");

    // The reads come last, so they show a retry that pays again.
    let steps = [first, second, reads(1), reads(2), totals(&cursor)].into_iter().flatten();
    write(release, ANSWERS, steps.map(|step| step.recorded(&rig, &api)));
    write(release, SEQUEL, [1, 2].into_iter().flat_map(sequel));

    // In a ledger of its own, so that its expiry changes none of the answers.
    let (mut hold, begun) = (first_payment("JPY", "shop"), Instant::now());
    hold["hold"] = json!({"seconds": LAST_HOLD.as_secs()});
    api.pay(OVERDUE, &hold).is(201);
    let backups = Scratch::new("backups");
    let key = backups.file("key", &"0f".repeat(32));
    rig.says(0, &format!("backup {}", backups.path("plain")));
    rig.says(0, &format!("backup {} --key {key}", backups.path("encrypted")));
    // One log ends as after a crash.
    rig.cluster.kill(NodeId(3)).unwrap();
    rig.cluster.stop_all().unwrap();
    assert!(begun.elapsed() < LAST_HOLD, "the last hold has expired too early; try again on an idle machine");
    for (group, end) in ends {
        let has_log = |node| slots(&rig, node, group, "snapshot").iter().all(|slot| *slot <= end);
        assert!(rig.nodes().into_iter().any(has_log), "no log of {group} has the second round; try again");
    }

    rig.scratch.file("cluster.toml", CLUSTER);
    rig.scratch.file("token", &token);
    // Certificates would expire, so the tests create their own.
    let data =
        "--no-recursion data data/tls --recursion data/tls/access.toml data/n1 data/n2 data/n3 cluster.toml token";
    for (directory, archive, names) in [(&rig.scratch, DATA, data), (&backups, BACKUPS, "plain encrypted key")] {
        let words: Vec<&str> = ["--owner=0", "--group=0"].into_iter().chain(names.split(' ')).collect();
        tar(directory, "-czf", &release.0.join(archive), &words);
    }
}

#[test]
#[ignore = "run once for each release; see CONTRIBUTING.md"]
fn record() {
    let target = Release::of(VERSION);
    assert!(!VERSION.contains('-'), "{VERSION} is no release; set the version in Cargo.toml first");
    assert!(!target.0.exists(), "{} exists, and a release is never recorded again", target.0.display());
    assert!(
        std::env::var_os("DRACHMA_NEXT_LEVEL").is_none(),
        "no release has the test level; unset DRACHMA_NEXT_LEVEL"
    );

    // The folder appears only if it passes the tests.
    let scratch = Scratch::new("draft");
    let draft = Release(scratch.0.clone());
    for file in [OPENAPI, VECTORS, NAMED_VECTORS, PEER_VECTORS] {
        fs::copy(Path::new(ROOT).join(file), draft.copy_of(file)).unwrap();
    }
    record_cluster(&draft);
    let digests = states::replayed(&draft);
    assert_eq!(digests, states::replayed(&draft), "a digest depends on more than the log");
    fs::write(draft.0.join(STATES), digests).unwrap();
    let settings = Settings::parse(CLUSTER, "cluster.toml").unwrap().to_toml();
    assert_eq!(Settings::parse(&settings, SETTINGS).unwrap().to_toml(), settings);
    fs::write(draft.0.join(SETTINGS), settings).unwrap();
    draft.check_data();
    draft.check_backups();
    let files = content(&draft.0);
    let bytes: usize = files.values().map(Vec::len).sum();
    assert!(bytes <= MOST_BYTES, "{bytes} bytes are too many for the repository");
    fs::create_dir(&target.0).unwrap();
    for (path, bytes) in files {
        fs::write(target.0.join(path.file_name().unwrap()), bytes).unwrap();
    }
}
