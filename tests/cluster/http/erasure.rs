//! Deleted values leave every file, stream and new backup, and nodes report how far they are.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use drachma_ledger::backup::chain::{BackupLink, Envelope};
use drachma_ledger::snapshot::file::{CHUNK_HEAD_BYTES, HEADER_BYTES};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::wire::codec::from_slice;
use serde_json::json;

use super::start_with;
use crate::support::{TestCluster, text, wait_until};

const VALUE: &str = "12 Quince Lane, Wexford.";
const NAME: &str = "dana.okafor-1984";
const METADATA: &str = "passport X7719204";
const MARKERS: [&str; 3] = [VALUE, NAME, METADATA];
const SETTINGS: &str =
    "[storage]\nsegment_bytes = 1048576\nsnapshot_every_bytes = 1048576\n[limits]\nkey_change_seconds = 3600\n";

/// The bytes of a file, followed by all that is compressed in it. An unfinished snapshot is unpacked as far as it goes.
fn unpacked(path: &Path) -> Vec<u8> {
    // The node may have deleted it meanwhile.
    let bytes = Bytes::from(fs::read(path).unwrap_or_default());
    let mut all = bytes.to_vec();
    if bytes.starts_with(b"DRACHSNP") {
        let mut rest = bytes.get(HEADER_BYTES as usize..).unwrap_or_default();
        while let Some((head, after)) = rest.split_at_checked(CHUNK_HEAD_BYTES) {
            let [packed, plain] = [4, 8].map(|at| u32::from_be_bytes(head[at..at + 4].try_into().unwrap()) as usize);
            let Some((chunk, after)) = after.split_at_checked(packed).filter(|_| packed > 0) else { break };
            all.extend(lz4_flex::block::decompress(chunk, plain).unwrap());
            rest = after;
        }
    } else if bytes.starts_with(b"DRACHMAB") && !path.ends_with("founding") {
        for part in from_slice::<BackupLink>(&Envelope::open(&bytes).unwrap().content).unwrap().parts {
            all.extend(lz4_flex::block::decompress_size_prepended(&part).unwrap());
        }
    }
    all
}

/// Each marker with each file under a path that contains it.
fn find_markers(path: &Path) -> Vec<(&'static str, PathBuf)> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| find_markers(&entry.path())).collect();
    }
    let content = String::from_utf8_lossy(&unpacked(path)).into_owned();
    MARKERS.into_iter().filter(|marker| content.contains(marker)).map(|marker| (marker, path.to_owned())).collect()
}

fn has_all_markers(path: &Path) -> bool {
    find_markers(path).into_iter().map(|(marker, _)| marker).collect::<BTreeSet<_>>() == BTreeSet::from(MARKERS)
}

/// In microseconds since 1970.
fn erased_before(cluster: &TestCluster, node: NodeId) -> u64 {
    let OperatorAnswer::NodeStatus(status) = cluster.ask(node, 0, OperatorCall::NodeStatus(NoArguments {})) else {
        panic!("another answer");
    };
    status.erasure.map_or(0, |erasure| erasure.before.0)
}

#[test]
fn a_deleted_value_leaves_every_file_stream_and_new_backup() {
    let (mut cluster, api) = start_with("http-erasure", &[1, 2, 3], SETTINGS);
    let data = cluster.local.data().to_owned();
    let key = format!("customer/{NAME}");
    let directory = |node: NodeId| data.join(node.to_string());
    let metadata =
        |value: &str| json!({"update": [{"ledger": "EUR", "name": "bank", "metadata": {"document": value}}]});
    api.pay("address:1", &json!({"writes": [{"key": key, "put": VALUE}]})).assert_status(201);
    assert!(api.stream("/v1/changes", "keys=").0.contains(&BASE64_STANDARD.encode(VALUE)));
    // Enough for a snapshot on every replica of the key's group.
    for round in 0..80 {
        api.pay(&format!("ballast:{round}"), &json!({"writes": [{"key": "customer/0", "put": "x".repeat(30_000)}]}))
            .assert_status(201);
    }
    api.pay("document:1", &metadata(METADATA)).assert_status(201);
    for node in cluster.nodes() {
        let has_snapshot =
            || find_markers(&directory(node).join("snapshots")).iter().any(|(marker, _)| *marker == VALUE);
        wait_until("the markers are in the files", || has_snapshot() && has_all_markers(&directory(node)));
    }
    cluster.run_cli(0, "backup old --create");

    api.pay("address:2", &json!({"writes": [{"key": key, "delete": true}]})).assert_status(201);
    api.pay("document:2", &metadata("")).assert_status(201);
    let deleted = drachma_formats::date::now();
    cluster.run_cli(0, "backup early --create");
    assert!(
        has_all_markers(&data) && has_all_markers(&cluster.scratch.0.join("early")),
        "deleting alone erases nothing"
    );
    assert!(cluster.nodes().into_iter().all(|node| erased_before(&cluster, node) < deleted));

    // Shorten the retention of key changes to two seconds.
    let configuration = data.join("cluster.toml");
    let shortened =
        fs::read_to_string(&configuration).unwrap().replace("key_change_seconds = 3600", "key_change_seconds = 2");
    fs::write(&configuration, shortened).unwrap();
    for node in cluster.nodes() {
        cluster.restart(node);
    }
    // Nothing is sent from here on, so the idle groups must erase by themselves. What a node claims must be true at
    // once.
    for node in cluster.nodes() {
        wait_until("the node has erased", || erased_before(&cluster, node) > deleted + 2_000_000);
        assert_eq!(find_markers(&directory(node)), []);
    }
    cluster.assert_cli(0, "status", "are erased on all nodes.");
    cluster.assert_cli(0, "status --output json", r#""erased_before":"2"#);
    assert!(api.get("/v1/cluster").assert_status(200).json["nodes"][0]["erased_before"].is_string());

    api.stream("/v1/changes", "keys=").1.assert_problem(410, "keys_trimmed");
    for stream in ["changes", "events"] {
        let (page, last) = api.stream(&format!("/v1/{stream}"), "limit=1000");
        last.assert_status(200);
        let has = |marker: &str| page.contains(marker) || page.contains(&BASE64_STANDARD.encode(marker));
        assert!(page.contains("document:2") && !MARKERS.into_iter().any(has), "{page}");
    }
    cluster.run_cli(0, "backup new --create");
    cluster.run_cli(0, "backup verify new");
    assert_eq!([find_markers(&data), find_markers(&cluster.scratch.0.join("new"))], [[], []]);
    assert!(has_all_markers(&cluster.scratch.0.join("old")), "existing backups keep everything");
    // The request's digest stays, so a late retry writes nothing.
    api.pay("address:1", &json!({"writes": [{"key": key, "put": VALUE}]})).has(json!({"outcome": "committed"}));
    assert!(!text(&cluster.cli(&["kv", "get", &key]).stdout).contains(VALUE));

    // A removed replica that is still on disk stalls the erasure, which is reported.
    let aside = directory(NodeId(1)).join("aside/g9-1");
    let is_stalled = || {
        text(&cluster.cli(&["cluster", "health"]).stdout)
            .contains("not erased in time: a removed replica is kept in aside/")
    };
    fs::create_dir_all(&aside).unwrap();
    wait_until("the stall is reported", is_stalled);
    cluster.assert_cli(0, "status", "are erased on all nodes except n1.");
    cluster.assert_cli(0, "status --output json", r#""erased_except":["n1"]"#);
    fs::remove_dir(&aside).unwrap();
    wait_until("the stall has ended", || !is_stalled());
}
