//! Records the folder of a release. A feature that stores something new needs a step here.
//!
//! The same requests run in two rounds. The first ends up in snapshots and history files, the second stays in the log.
//! Then the cluster is backed up, and stopped in the middle of its work.

mod access;
mod books;
mod keys;
mod payments;
mod unfinished;
mod year;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::model::Key;
use serde_json::{Value, json};

use super::step::{RecordedStep, command};
use super::{ANSWERS, BACKUPS, DATA, FOLLOW_UPS, NAMED_VECTORS, OPENAPI, OVERDUE, ROOT, Release, VECTORS, VERSION};
use super::{DATA_ONLY, PEER_VECTORS, SETTINGS, STATES, await_expiry, states, tar};
use crate::http::api::Api;
use crate::support::{ScratchDir, TestCluster, content, wait_until};
use books::Book;
use payments::{follow_ups, named_writes, raw_writes, reads, totals};
use year::Year;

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
[[group]]
id = "g3"
nodes = ["n2"]
[[group]]
id = "g4"
nodes = ["n3"]
[placement]
mode = "range"
ranges = [
  { first = 1, last = 10, group = "g1" },
  { first = 11, last = 20, group = "g1" },
  { first = 21, last = 30, group = "g2" },
  { first = 31, last = 40, group = "g2" },
  { first = 41, last = 50, group = "g3" },
  { first = 51, last = 60, group = "g4" },
]
[data_set]
accounts = 30
initial_balance = 1000
[limits]
holds = 30
key_change_bytes = 262144
# 95 years: changes of keys and replies have dates, and the tests do not depend on the day.
key_change_seconds = 3000000000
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

/// The number of the ledger JPY. No recorded answer includes its totals, so later writes can use it.
const YEN: u32 = 392;
/// Enough payments to new accounts that each kind of row fills a history file.
const CUSTOMERS: usize = 200;
/// The time in which the backups are taken and the nodes stop, before the last hold expires.
const LAST_HOLD: Duration = Duration::from_secs(40);
/// Every clone of the repository has all releases.
const MOST_BYTES: usize = 2_000_000;

/// Runs the writes of a round, and returns them.
fn round(cluster: &TestCluster, api: &Api, n: u32) -> Vec<RecordedStep> {
    let steps = [raw_writes(n), Book(n).writes(), Year(n).writes(), named_writes(n)].concat();
    let openings = [Book(n).opening(), Year(n).opening()].concat();
    for step in openings.iter().chain(&steps).chain(&keys::writes(n)) {
        step.run(cluster, api);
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
    wait_until("all customers are paid", || {
        api.post("/v1/batch", batch.clone()).assert_status(200).json["committed"] == CUSTOMERS
    });
}

/// The slots of a group's files or folders with this extension among a node's snapshots.
fn slots(cluster: &TestCluster, node: NodeId, group: GroupId, extension: &str) -> Vec<u64> {
    let entries = fs::read_dir(cluster.local.data().join(format!("{node}/snapshots"))).unwrap();
    let start = format!("{group}-");
    let end = format!(".{extension}");
    let slot = |name: String| name.strip_prefix(&start)?.strip_suffix(&end)?.parse::<u64>().ok();
    entries.filter_map(|entry| slot(entry.unwrap().file_name().into_string().unwrap())).collect()
}

/// A key of a shard, which begins with `stem`.
fn key_in(cluster: &TestCluster, shard: ShardId, stem: &str) -> String {
    let map = cluster.local.settings().shard_map();
    let is_there = |key: &String| map.shard_of_key(&Key::new(key.clone()).unwrap()) == shard;
    (0..1000).map(|number| format!("{stem}-{number}")).find(is_there).unwrap()
}

/// Adds a long condition that fails to the log of a shard's group. It is in no row, and takes no space in an archive.
fn fill_log(cluster: &TestCluster, shard: ShardId) {
    cluster.run_cli(1, &format!("kv cas {} {} never", key_in(cluster, shard, "filler"), "x".repeat(100_000)));
}

/// Fills the logs until all groups but g3 have snapshots, g1 and g2 with history files.
fn force_snapshots(cluster: &TestCluster) {
    let needed = [(0, "snapshot"), (1, "snapshot"), (1, "history"), (2, "snapshot"), (2, "history")];
    let has_all = |node| needed.iter().all(|(group, kind)| !slots(cluster, node, GroupId(*group), kind).is_empty());
    wait_until("every replica has a snapshot", || {
        // These two shards are still in g1 and g2.
        fill_log(cluster, ShardId(1));
        fill_log(cluster, ShardId(2));
        cluster.nodes().into_iter().all(has_all)
    });
    wait_until("g4 has a snapshot", || {
        fill_log(cluster, ShardId(5));
        !slots(cluster, NodeId(3), GroupId(4), "snapshot").is_empty()
    });
}

/// Makes the shard of the last move large. That exceeds `key_change_bytes`, so the owner's changes of keys get a gap,
/// but the shop's do not. Returns the reads that show both.
fn add_ballast(cluster: &TestCluster) -> Vec<RecordedStep> {
    let part = key_in(cluster, ShardId(2), "ballast");
    for number in 0..8 {
        cluster.run_cli(0, &format!("kv put {part}/{number} {}", "x".repeat(60_000)));
    }
    // No account has this ledger, which leaves only the keys.
    vec![command(1, format!("changes --ledger 4040 --keys {part}")), command(0, "changes --ledger 4040 --keys orders")]
}

/// Returns a retry whose stored reply differs from the present value.
fn store_a_reply(cluster: &TestCluster) -> RecordedStep {
    let key = key_in(cluster, ShardId(1), "tally");
    let first = format!("kv add {key} 5 --id 301");
    cluster.run_cli(0, &first);
    cluster.run_cli(0, &format!("kv add {key} 1"));
    command(0, first).gives(json!([{"number": "5"}]))
}

fn highest_applied(cluster: &TestCluster, group: GroupId) -> u64 {
    cluster.members(group).into_iter().map(|node| cluster.totals(node, group).applied.0).max().unwrap()
}

fn write(release: &Release, file: &str, steps: impl Iterator<Item = RecordedStep>) {
    let lines: Vec<String> = steps.map(|step| serde_json::to_string(&step).unwrap()).collect();
    fs::write(release.0.join(file), lines.join("\n") + "\n").unwrap();
}

/// Writes the requests and the two archives.
fn record_cluster(release: &Release) {
    let mut cluster = TestCluster::with_http("record", CLUSTER);
    let api = Api::new(&cluster).as_user(&access::add_users(&cluster));
    for (ledger, number, scale) in [("EUR", 978, 2), ("PTS", 2, 0), ("JPY", YEN, 0)] {
        api.put(&format!("/v1/ledgers/{ledger}"), json!({"number": number, "scale": scale})).assert_status(201);
        api.put(&format!("/v1/ledgers/{ledger}/accounts/bank"), json!({"rule": "none"})).assert_status(201);
    }

    let first = round(&cluster, &api, 1);
    let cursor = api.get("/v1/changes?from=now").assert_status(200).json["cursor"].as_str().unwrap().to_owned();
    pay_customers(&api);
    cluster.run_cli(0, "account move 11 g2");
    cluster.run_cli(0, "shard move s0 g2");
    let key_changes = add_ballast(&cluster);
    let reply = store_a_reply(&cluster);
    force_snapshots(&cluster);
    let ends = [GroupId(1), GroupId(2)].map(|group| (group, highest_applied(&cluster, group)));
    let rights = access::change(&cluster);
    let second = round(&cluster, &api, 2);
    cluster.run_cli(0, "account move 12 g2");
    cluster.run_cli(0, "shard move s3 g1");

    // The reads come last, so they show a retry that pays again.
    let reads_of = |n| [reads(n), Book(n).reads(), Year(n).reads()].concat();
    let steps = [first, second, reads_of(1), reads_of(2), totals(&cursor)].concat();
    write(release, ANSWERS, steps.into_iter().map(|step| step.recorded(&cluster, &api)));
    let follow_ups_of = |n| [follow_ups(n), Book(n).follow_ups(), Year(n).follow_ups()].concat();
    // g3 has this key, and takes the last snapshot. The lock must be free again once the last hold has expired.
    let lock = keys::lock(&key_in(&cluster, ShardId(4), "lock"));
    write(release, FOLLOW_UPS, [1, 2].into_iter().flat_map(follow_ups_of).chain([lock.clone()]));
    let key_retries = [keys::writes(1), keys::writes(2), vec![keys::read(1), keys::read(2)]].concat();
    let unsaved = [rights, key_changes, vec![reply], key_retries].concat();
    let unsaved: Vec<_> = unsaved.into_iter().map(|step| step.recorded(&cluster, &api)).collect();

    let mut hold = first_payment("JPY", "shop");
    let started_at = Instant::now();
    lock.run(&cluster, &api);
    hold["hold"] = json!({"seconds": LAST_HOLD.as_secs()});
    api.pay(OVERDUE, &hold).assert_status(201);
    let backups = ScratchDir::new("backups");
    let key = backups.file("key", &"0f".repeat(32));
    cluster.run_cli(0, &format!("backup {} --create", backups.path("plain")));
    cluster.run_cli(0, &format!("backup {} --create --key {key}", backups.path("encrypted")));
    write(release, DATA_ONLY, unfinished::stop_halfway(&mut cluster, &api).into_iter().chain(unsaved));
    cluster.local.stop_all().unwrap();
    assert!(started_at.elapsed() < LAST_HOLD, "the last hold has expired too early; try again on an idle machine");
    for (group, end) in ends {
        let has_log = |node| slots(&cluster, node, group, "snapshot").iter().all(|slot| *slot <= end);
        assert!(cluster.nodes().into_iter().any(has_log), "no log of {group} has the second round; try again");
    }

    cluster.scratch.file("cluster.toml", CLUSTER);
    // Certificates would expire, so the tests create their own.
    let data = "--no-recursion data data/tls --recursion data/tls/access.toml data/n1 data/n2 data/n3 cluster.toml";
    let data: &str = &format!("{data} {}", access::TOKENS.join(" "));
    for (directory, archive, names) in [(&cluster.scratch, DATA, data), (&backups, BACKUPS, "plain encrypted key")] {
        let words: Vec<&str> = ["--owner=0", "--group=0"].into_iter().chain(names.split(' ')).collect();
        tar(directory, "-czf", &release.0.join(archive), &words);
    }
}

#[test]
#[ignore = "run once for each release; see tests/releases/README.md"]
fn record() {
    let target = Release::of(VERSION);
    assert!(!target.0.exists(), "{} exists, and a release is never recorded again", target.0.display());
    assert!(
        std::env::var_os("DRACHMA_NEXT_FORMAT").is_none(),
        "no release has the test format version; unset DRACHMA_NEXT_FORMAT"
    );

    // The folder appears only if it passes the tests.
    let scratch = ScratchDir::new("draft");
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
    draft.check_users();
    let files = content(&draft.0);
    let bytes: usize = files.values().map(Vec::len).sum();
    assert!(bytes <= MOST_BYTES, "{bytes} bytes are too many for the repository");
    if VERSION.contains('-') {
        return println!("{VERSION} is not a release, so nothing is stored; see CONTRIBUTING.md#make-a-release");
    }
    fs::create_dir_all(&target.0).unwrap();
    for (path, bytes) in files {
        fs::write(target.0.join(path.file_name().unwrap()), bytes).unwrap();
    }
}
