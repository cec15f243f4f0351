//! `drachma backup recover` on real processes. `examples/recover.sh` covers several groups under load.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use drachma::local::data;
use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, Client, CursorError, Status};
use drachma_node::storage::LogReader;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{GroupId, NodeId};

use super::members::{keep_copy, put_back};
use super::quarantine::poison;
use super::scrub::flip;
use crate::support::{TIMEOUT, TestCluster, configuration, content, text, transfer, wait_until};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The last line of the report in a directory.
fn summary(directory: &Path) -> serde_json::Value {
    let report = std::fs::read_to_string(directory.join("report.jsonl")).unwrap();
    serde_json::from_str(report.lines().last().unwrap()).unwrap()
}

#[test]
fn one_command_recovers_a_group_from_one_disk_and_old_nodes_cannot_restart() {
    let mut cluster = TestCluster::start("recover_one", &configuration(3, &[&[1, 2, 3]]).replace("\"g2\"", "\"g1\""));
    let kept = "transfer 1 2 3 --id a1";
    let lost = "transfer 1 2 4 --id a2";
    let old_id = cluster.local.settings().cluster_id();
    let recover = "backup recover --data data/n3 --into new";
    let cursor = |cluster: &TestCluster| {
        ChangeCursor::before(old_id, cluster.block_on(cluster.client.cut(None, Some(TIMEOUT))).unwrap())
    };
    cluster.run_cli(0, kept);
    // A follower only learns with the next entry that this one is chosen.
    let early = cursor(&cluster);
    cluster.run_cli(0, "kv put greeting hello");
    cluster.quiescent_state();
    cluster.assert_cli(2, &format!("{recover} --yes"), "stop all nodes");

    // n3 misses the second transfer. Then n1 and n2 lose their disks.
    cluster.local.stop(&NODES[2..]).unwrap();
    cluster.run_cli(0, lost);
    let late = cursor(&cluster);
    for line in [recover, "backup recover collect --data data/n3 new"] {
        cluster.assert_cli(2, &format!("{line} --yes"), "the old cluster is still running");
    }
    cluster.local.kill_all(&NODES[..2]).unwrap();
    for node in &NODES[..2] {
        data::wipe(cluster.local.data(), *node).unwrap();
    }

    let survivor = data::directory(cluster.local.data(), NODES[2]);
    let new = cluster.scratch.0.join("new");
    let files = || content(&survivor).into_iter().filter(|(path, _)| !path.ends_with("lock")).collect::<Vec<_>>();
    let before = files();
    cluster.assert_cli(2, recover, "--yes");
    assert!(files() == before && !new.exists(), "a refusal changes nothing");

    // Collecting only marks the survivor's directory, which keeps its node from starting again.
    cluster.run_cli(0, "backup recover collect --data data new --yes");
    assert!(files().into_iter().filter(|(path, _)| !path.ends_with("collected")).eq(before));
    for start in ["node --id n3", "up --detach"] {
        let words: Vec<_> = ["--config", "data/cluster.toml"].into_iter().chain(start.split(' ')).collect();
        cluster.scratch.refused(&words, 2, &["must not start again", "docs/operations/recover.md"]);
    }
    cluster.assert_cli(2, "backup recover merge new", "NOT COLLECTED: n1, n2");

    // A damaged salvage file is refused. It consists of blocks, a head, and the head's length.
    let whole = std::fs::read(new.join("n3.salvage")).unwrap();
    let (rest, length) = whole.split_last_chunk().unwrap();
    let head = rest.len() - u64::from_be_bytes(*length) as usize;
    // A merge does not need every block, so the first case damages all of them.
    for places in [0..head, head + 20..head + 21, rest.len()..rest.len() + 1] {
        let mut bytes = whole.clone();
        for place in places.step_by(32) {
            bytes[place] ^= 1;
        }
        std::fs::write(new.join("n3.salvage"), bytes).unwrap();
        cluster.assert_cli(1, "backup recover merge new --yes", "n3.salvage is ");
    }
    assert!(!new.join("backup").exists());

    // The recovery starts afresh despite the leftovers of these runs, and of a restore that was killed.
    std::fs::create_dir_all(new.join("data.unfinished/n1/segments")).unwrap();
    std::fs::copy(new.join("n3.salvage"), new.join("n1.salvage")).unwrap();
    cluster.assert_cli(2, &format!("{recover} --yes"), "may be outdated");
    std::fs::remove_file(new.join("n1.salvage")).unwrap();
    cluster.assert_cli(0, &format!("{recover} --yes"), "majority lost");
    assert!(summary(&new)["resend_from_us"].is_u64());
    let done = content(&new);
    cluster.assert_cli(0, &format!("{recover} --yes"), "the result of the earlier run");
    cluster.assert_cli(2, "backup recover merge new --yes", "an earlier merge");
    cluster.assert_cli(2, &format!("{recover} --yes --backup other"), "other data or options");
    std::fs::rename(new.join("data"), new.join("moved")).unwrap();
    cluster.run_cli(0, &format!("{recover} --yes"));
    std::fs::rename(new.join("moved"), new.join("data")).expect("no second cluster is created");
    assert!(content(&new) == done, "nothing is overwritten");

    // The new cluster has only the first transfer. Resending both pays only the lost one, once.
    let old = cluster.start_recovered(&new);
    assert!(cluster.block_on(Client::connect(old.client_options(Some(Duration::from_millis(500))))).is_err());
    assert_eq!(cluster.run_cli(0, "balance 2"), "13\n");
    cluster.assert_cli(0, "kv get greeting", "hello");
    for line in [kept, lost, lost, "cluster audit"] {
        cluster.run_cli(0, line);
    }
    assert_eq!(cluster.run_cli(0, "balance 2"), "17\n");
    let open = |cursor| cluster.block_on(cluster.client.changes(cursor, ChangeFilter::ALL, None));
    assert!(open(early).is_ok());
    assert!(matches!(open(late), Err(ChangesError::Cursor(CursorError::Diverged(_)))));
}

#[test]
fn an_old_copy_is_reported_and_does_not_make_a_majority_for_a_recovery() {
    let mut cluster = TestCluster::start("recover_copy", &configuration(3, &[&[1, 2, 3]]).replace("\"g2\"", "\"g1\""));
    let [old, lost, lagging] = NODES;
    cluster.run_cli(0, "transfer 1 2 1");
    let copy = keep_copy(&mut cluster, old);

    // Without n2, every commit needs n1. The next heartbeats tell n3 how far n1 has come, and it stores that.
    cluster.local.stop(&[lost]).unwrap();
    cluster.run_cli(0, "transfer 1 2 2");
    let length = cluster.replica(lagging, 1).length;
    let directory = data::directory(cluster.local.data(), lagging);
    wait_until("n3 has stored what n1 has acknowledged", || {
        let Ok(log) = LogReader::open(&directory, FORMAT) else { return false };
        log.groups()[&GroupId(1)].recovered().remembered.iter().any(|ack| ack.replica.0 == 1 && ack.length >= length)
    });
    cluster.start_node(lost);
    cluster.local.stop(&[lagging]).unwrap();
    let since = UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    cluster.run_cli(0, "transfer 1 2 4");
    cluster.local.kill_all(&[old, lost]).unwrap();
    put_back(&cluster, old, &copy);

    cluster.local.start(old).unwrap();
    cluster.local.start(lagging).unwrap();
    wait_until("the old copy is a problem", || {
        text(&cluster.cli(&["cluster", "health"]).stdout).contains("n1 has started on an old copy of its disk")
    });
    cluster.local.stop(&[old, lagging]).unwrap();

    cluster.run_cli(0, "backup recover collect --data data/n1 --data data/n3 out --yes");
    cluster.assert_cli(0, "backup recover merge out --yes", "OLD COPY: the data of n1");
    let report = summary(&cluster.scratch.0.join("out"));
    assert!(
        report["resend_from_if_current"].is_string() && report["groups"][0]["state"] == "majority lost",
        "{report}"
    );
    assert!(report["resend_from_us"].as_u64().is_some_and(|date| date <= since), "{report}");
}

#[test]
fn a_recovery_keeps_everything_before_an_entry_that_panics() {
    let mut cluster = TestCluster::start("recover_entry", &configuration(1, &[&[1], &[1]]));
    cluster.run_cli(0, "transfer 1 2 3 --id a1");
    cluster.run_cli(0, "backup earlier --create");
    cluster.run_cli(0, "transfer 1 1001 4 --id a2");
    cluster.quiescent_state();
    cluster.local.stop(&NODES[..1]).unwrap();

    // Even a complete set of disks may be a copy.
    cluster.run_cli(0, "backup recover collect --data data/n1 whole --yes");
    cluster.assert_cli(0, "backup recover merge whole --yes", "No disk can prove that it is not an old copy");
    let report = summary(&cluster.scratch.0.join("whole"));
    assert!(report["resend_from_if_current"].is_null() && report["resend_from_us"].is_u64(), "{report}");
    std::fs::remove_file(data::directory(cluster.local.data(), NODES[0]).join("collected")).unwrap();

    let slot = poison(&cluster);

    cluster.assert_cli(
        0,
        "backup recover collect --data data/n1 out --yes",
        &format!("slot {slot} of g1 on n1 cannot be applied"),
    );
    cluster.run_cli(0, "backup recover merge out --backup earlier --yes");
    let groups = &summary(&cluster.scratch.0.join("out"))["groups"];
    assert!(groups[0]["stopped_at"] == slot.0 && groups[1]["state"] == "healthy", "{groups}");
    let changes = cluster.run_cli(0, "changes --backup out/backup --output json");
    assert!([0xa1, 0xa2].iter().all(|id| changes.contains(&format!("{id:032x}"))), "{changes}");
}

/// With small tables, 64 transfers make a file of rows, one of attributes, and one of ids.
const SMALL: &str = r#"
node = [{ id = "n1" }]
group = [{ id = "g1", nodes = ["n1"] }]
data_set = { accounts = 10, initial_balance = 1000 }
storage = { segment_bytes = 1048576, snapshot_every_bytes = 1048576 }
chaos = { allowed = true, small_tables = true }
"#;

#[test]
fn a_damaged_survivor_counts_up_to_its_first_hole_and_a_backup_must_have_its_lost_rows() {
    let mut cluster = TestCluster::start("recover_damaged", SMALL);
    let pay = |cluster: &TestCluster, ids: std::ops::Range<u128>| {
        let sent: Vec<_> = ids.map(|id| transfer(1000 + id * 77 % 211, 1, 2, 1)).collect();
        assert!(
            cluster
                .block_on(cluster.client.transfers(&sent, Some(TIMEOUT)))
                .iter()
                .all(|answer| answer.status == Status::Committed)
        );
    };
    pay(&cluster, 1..11);
    cluster.run_cli(0, "backup early --create");
    pay(&cluster, 11..81);
    cluster.run_cli(0, "backup late --create");
    let directory = data::directory(cluster.local.data(), NODES[0]);
    wait_until("the rows are in files", || std::fs::read_dir(directory.join("history")).unwrap().count() >= 3);
    // Enough for one snapshot, and not for a second.
    for _ in 0..18 {
        cluster.run_cli(0, &format!("kv put padding {}", "x".repeat(60_000)));
    }
    wait_until("the log begins at a snapshot", || cluster.replica(NODES[0], 1).start.0 > 0);
    pay(&cluster, 81..91);
    // The record of the second write will be damaged. That also loses the first, since only that record shows it as
    // chosen.
    cluster.run_cli(0, "kv put marker before");
    cluster.run_cli(0, "kv put marker amid-the-log");
    pay(&cluster, 91..96);
    // A retry, whose first outcome is in the files.
    pay(&cluster, 5..6);
    pay(&cluster, 96..101);
    cluster.quiescent_state();
    cluster.local.stop(&NODES[..1]).unwrap();

    let mut runs = 0;
    let mut collect = || {
        runs += 1;
        (format!("out{runs}"), cluster.run_cli(0, &format!("backup recover collect --data data/n1 out{runs} --yes")))
    };
    let payments = |out: &str, options: &str| {
        cluster.run_cli(0, &format!("backup recover merge {out}{options} --yes"));
        let changes = cluster.run_cli(0, &format!("changes --backup {out}/backup --output json"));
        (1..=100u128).filter(|id| changes.contains(&format!("\"{:032x}\"", 1000 + id * 77 % 211))).count()
    };
    let files = |extension: &str| -> Vec<PathBuf> {
        content(&directory)
            .into_keys()
            .filter(|path| path.extension().is_some_and(|actual| actual == extension))
            .collect()
    };
    let mut history = files("rows");
    history.retain(|path| path.starts_with(directory.join("snapshots")));

    // Damage each history file in turn. Indexes are rebuilt, but lost rows must come from a backup.
    let mut lost = Vec::new();
    for path in &history {
        flip(path, 9);
        let (out, output) = collect();
        if output.contains("g1 on n1 has lost 64 rows of postings, from 20") {
            lost.push((out, output))
        } else {
            assert_eq!(payments(&out, ""), 100, "an index is rebuilt: {output}")
        }
        flip(path, 9);
    }
    let [(out, output)] = &lost[..] else { panic!("one of {history:?} has the rows: {lost:?}") };
    assert!(history.len() >= 3 && output.contains("needs a damaged row"), "{output}");
    for options in ["", " --backup early"] {
        cluster.assert_cli(
            2,
            &format!("backup recover merge {out}{options} --yes"),
            "rows of g1 are lost, and no backup has them",
        );
    }
    assert_eq!(payments(out, " --backup late"), 95, "everything before the retry");
    let report = summary(&cluster.scratch.0.join(out));
    assert!(report["lost_rows"][0]["count"] == 64 && report["groups"][0]["state"] == "stopped at damage", "{report}");

    // Without the dates of the index, the backup must reach the snapshot.
    for path in &history {
        flip(path, std::fs::metadata(path).unwrap().len() - 12);
    }
    cluster.assert_cli(2, &format!("backup recover merge {} --backup late --yes", collect().0), "no backup has them");
    for path in &history {
        flip(path, std::fs::metadata(path).unwrap().len() - 12);
    }

    // Damage a record in the middle of the log.
    let marker = |path: &PathBuf| std::fs::read(path).unwrap().windows(12).position(|window| window == b"amid-the-log");
    let segments = files("segment");
    let (segment, offset) = segments.iter().find_map(|path| Some((path, marker(path)?))).unwrap();
    flip(segment, offset as u64);
    let (out, output) = collect();
    assert!(output.contains("of g1 on n1 is damaged"), "{output}");
    assert_eq!(payments(&out, ""), 90, "everything before the hole");
    assert!(summary(&cluster.scratch.0.join(out))["resend_from_us"].is_u64());
}
