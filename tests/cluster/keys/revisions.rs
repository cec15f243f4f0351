//! Revisions and expiry on the command line, across moves and restores.

use std::fs;

use drachma_client::Revision;
use drachma_protocol::ids::GroupId;
use serde_json::Value;

use super::{key_of, rows, two_groups};
use crate::support::{TestCluster, configuration, wait_until};

#[track_caller]
fn json(cluster: &TestCluster, line: &str) -> Vec<Value> {
    rows(cluster, 0, &line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn revision(cluster: &TestCluster, line: &str) -> Revision {
    json(cluster, line)[0]["revision"].as_str().unwrap().parse().unwrap()
}

fn await_expiry(cluster: &TestCluster, key: &str) {
    wait_until("the key expires", || cluster.block_on(cluster.client.keys().get(key)).unwrap().is_none());
}

#[test]
fn a_write_can_require_a_revision_and_set_a_lifetime() {
    let cluster = two_groups("revisions");
    let first = revision(&cluster, "kv put k 1 --if-absent --ttl 1h");
    cluster.assert_cli(1, "kv put k 2 --if-absent", &format!("now has the value `1` (revision {first}, expires at "));
    let expiry = json(&cluster, "kv get k")[0]["expires_at"].as_str().unwrap().to_owned();
    let added = revision(&cluster, "kv add k 1");
    for line in ["kv list", "kv mget k"] {
        cluster.assert_cli(0, line, &format!("{added}  {expiry}  2"));
    }
    for line in ["kv put k 3", "kv del k"] {
        cluster.assert_cli(1, &format!("{line} --if-revision {first}"), &format!("(revision {added}, "));
    }

    cluster.assert_cli(1, &format!("kv add k {}", i64::MAX), "the sum would not fit in 64 bits");

    // Only a write with an id of its own stores its outcome.
    let unrecorded = json(&cluster, &format!("kv put k 3 --if-revision {added}")).remove(0);
    cluster.assert_cli(1, &format!("txn show --id {} --key k", unrecorded["id"].as_str().unwrap()), "not_found");
    assert!(json(&cluster, "kv get k")[0]["expires_at"].is_null(), "a put clears the expiry");
    let recorded = format!("kv del k --id a1 --if-revision {}", unrecorded["revision"].as_str().unwrap());
    let deleted = revision(&cluster, &recorded);
    assert_eq!(revision(&cluster, &recorded), deleted);
    cluster.assert_cli(1, &format!("kv del k --if-revision {deleted}"), "Key k does not exist now");

    let recreated = revision(&cluster, "kv cas k 1 --absent --ttl 1ms");
    assert!([first, added, deleted, recreated].is_sorted_by(|one, next| one < next));
    await_expiry(&cluster, "k");
}

#[test]
fn revisions_and_expiries_survive_a_move_and_a_restore() {
    let old = two_groups("keys-old");
    let [moved, staying] = [1, 2].map(|group| key_of(&old, GroupId(group), "k"));
    old.run_cli(0, &format!("kv put {moved}/lease 1 --ttl 1h"));
    old.run_cli(0, &format!("kv mput {moved} 2 {staying} 3"));
    let counter = key_of(&old, GroupId(1), "counter");
    let add = format!("kv add {counter} 5 --id c1");
    let added = revision(&old, &add);
    old.run_cli(0, "backup backup --create");
    let renewed = revision(&old, &format!("kv get {moved}/lease"));
    old.run_cli(0, &format!("kv put {moved}/lease 4 --ttl 2h --if-revision {renewed}"));
    let before = json(&old, "kv list k");
    assert_eq!(before.iter().filter(|row| row["expires_at"].is_string()).count(), 1, "{before:?}");
    old.run_cli(0, "shard move all g2");
    assert_eq!(json(&old, "kv list k"), before);
    let replay = json(&old, &add).remove(0);
    assert_eq!((&replay["number"], &replay["revision"]), (&"5".into(), &added.to_string().into()), "{replay}");

    // The backup must end while this key lives. On a slow machine, that takes a longer lifetime.
    let is_backed_up_alive = |seconds: &u32| {
        old.run_cli(0, &format!("kv put overdue 5 --ttl {seconds}s"));
        old.run_cli(0, "backup backup");
        old.block_on(old.client.keys().get("overdue")).unwrap().is_some()
    };
    assert!([1, 4, 16].iter().any(is_backed_up_alive));
    await_expiry(&old, "overdue");
    let lost = revision(&old, &format!("kv put {moved} lost"));
    old.run_cli(0, "backup verify backup");

    old.scratch.file("shape.toml", &configuration(1, &[&[1], &[1]]));
    old.scratch.run_line(0, "--config shape.toml backup restore backup --prepare new.toml");
    let prepared = fs::read_to_string(old.scratch.path("new.toml")).unwrap();
    let new = TestCluster::restored("keys-new", &prepared, &old.scratch.path("backup"));
    assert_eq!(json(&new, "kv list k"), before);
    await_expiry(&new, "overdue");
    // A backup has no replies, but a retry still adds nothing.
    new.assert_cli(0, &add, "its result is no longer known");
    assert_eq!(new.run_cli(0, &format!("kv get {counter}")), "5\n");
    new.run_cli(1, &format!("kv put {moved} stale --if-revision {lost}"));
    let kept = revision(&new, &format!("kv get {moved}"));
    let written = revision(&new, &format!("kv put {moved} 6 --if-revision {kept}"));
    // The lead over the lost revision is what clocks may be behind: nearly 30 days, in nanoseconds.
    assert!(written.0 > lost.0 + 29 * 86_400 * 1_000_000_000, "{written} after {lost}");
    new.run_cli(0, "cluster audit");
}
