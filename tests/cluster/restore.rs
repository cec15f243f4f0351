//! A backup of three groups is restored into two, on real processes.

use drachma_backup::Backup;
use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, CursorError, Timestamp};
use drachma_protocol::format::NEXT;
use drachma_protocol::ids::ShardId;
use drachma_protocol::ledger::Restore;
use drachma_protocol::message::moves::MoveMessage;
use drachma_protocol::message::operator::{OperatorCall, RestoreCall};
use drachma_protocol::stream::chain::Envelope;

use crate::support::{TIMEOUT, TestCluster, configuration};

/// Commands, each with its exit status at the first time and at every repetition.
const PAYMENTS: [(i32, &str); 8] = [
    (0, "transfer 1 1001 3 --id a1"),
    (0, "transfer 2 3 4 --id a2"),
    (1, "transfer 4 1002 99 --id a3"),
    (0, "pay bank alice 50.00 --ledger EUR --name top-up"),
    (1, "pay alice bank 99.00 --ledger EUR --name too-much"),
    (0, "pay alice bank 5.00 --ledger EUR --hold forever --name auth"),
    (1, "pay alice bank 1.00 --ledger EUR --name cancelled"),
    (0, "kv put greeting hello --id a4"),
];

const READS: [&str; 6] =
    ["balance 1", "balance 1001", "balance 3", "balance 2000", "balance alice --ledger EUR", "kv get greeting"];

/// Simulates a restore that was killed midway: all shards are copied, but only the first is committed.
fn restore_partially(cluster: &mut TestCluster, url: &str, cut: Timestamp) {
    let backup = cluster.block_on(Backup::open(url, None)).unwrap();
    let mut restore = Restore::new(&backup.origin().layout, cut);
    let replay = backup.replay(cut, false, async |transaction, books| {
        restore.add(transaction, books);
        Ok::<(), drachma_backup::Error>(())
    });
    let books = cluster.block_on(replay).unwrap();
    for tables in restore.tables(&books) {
        restore.seal(tables).unwrap();
    }
    let map = cluster.local.settings().shard_map();
    let leaders = [cluster.leader(1), cluster.leader(2)];
    let send = |shard: ShardId, message| {
        let group = map.owner(shard).0;
        cluster.ask(leaders[usize::from(group) - 1], group, OperatorCall::Restore(RestoreCall::new(&message)));
    };
    for piece in restore.pieces() {
        let shard = piece.stream.id.shard;
        send(shard, MoveMessage::Offer(Restore::offer(shard)));
        send(shard, MoveMessage::Piece(piece));
    }
    send(ShardId(0), MoveMessage::End(restore.end(ShardId(0))));
}

/// Checks each option that chooses the point to restore to. The last transaction of the backup has the name `late`.
fn every_option_finds_its_cut(old: &TestCluster, url: &str) {
    let output = old.run_cli(0, &format!("changes --backup {url} --from 2001-01-01 --output json"));
    let all = super::shell::objects(&output);
    let [.., previous, late] = &all[..] else { panic!("{output}") };
    let [before, after, date, id] =
        [&previous["cursor"], &late["cursor"], &late["date"], &late["id"]].map(|value| value.as_str().unwrap());
    for (options, dropped) in [
        (format!("--at {date}"), 1),
        (format!("--before {id}"), 1),
        (format!("--cursor {before}"), 1),
        (format!("--cursor {after}"), 0),
    ] {
        let output = old.run_cli(0, &format!("backup restore {url} {options} --prepare cut.toml --output json"));
        let report = super::shell::objects(output.lines().next().unwrap()).remove(0);
        assert_eq!(
            report["transactions"].to_string().trim_matches('"'),
            (all.len() - dropped).to_string(),
            "{options}"
        );
        std::fs::remove_file(old.scratch.0.join("cut.toml")).unwrap();
    }
    let beyond = ChangeCursor::before(old.client.cluster(), Timestamp(u64::MAX));
    for (options, part) in [
        ("--at 2200-01-01".to_owned(), "ends before this date"),
        (format!("--cursor {beyond}"), "ends before this cursor"),
        (format!("--cursor {:032x}-{:016x}", 1, 1), "another cluster"),
    ] {
        old.assert_cli(2, &format!("backup restore {url} {options} --prepare cut.toml"), part);
    }
}

#[test]
fn three_groups_are_restored_into_two() {
    let three = configuration(3, &[&[1], &[2], &[3]]).replace("199999, group = \"g1\"", "199999, group = \"g3\"");
    let old = TestCluster::start("restore_old", &three);
    for line in [
        "ledger define EUR --number 978 --scale 2",
        "account create bank --ledger EUR --rule none",
        "account create alice --ledger EUR",
    ] {
        old.run_cli(0, line);
    }
    old.run_cli(0, "txn cancel cancelled");
    for (status, line) in &PAYMENTS {
        drop(old.run_cli(*status, line));
    }
    let before = READS.map(|line| old.run_cli(0, line));
    let late = "pay alice bank 7.00 --ledger EUR --name late";
    old.run_cli(0, late);
    let path = |name: &str| old.scratch.0.join(name).display().to_string();
    let url = path("backup");
    let shape = path("two.toml");
    let prepared = path("new.toml");
    old.run_cli(0, &format!("backup {url}"));

    old.assert_cli(2, &format!("backup restore {url}"), "not created for a restore");
    old.assert_cli(2, &format!("backup restore {url} --at 2001-01-01"), "no change before this date");
    old.assert_cli(2, &format!("backup restore {url} --before never"), "no transaction `never`");
    every_option_finds_its_cut(&old, &url);
    std::fs::write(&shape, configuration(3, &[&[1, 2, 3], &[1, 2, 3]])).unwrap();
    let words = ["--config", &shape, "backup", "restore", &url, "--before", "late", "--prepare", &prepared];
    let output = crate::support::command(&old.scratch.0, &words).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    // The new cluster serves nothing until its restore is complete.
    let mut new = TestCluster::start("restore_new", &std::fs::read_to_string(&prepared).unwrap());
    let origin = new.block_on(new.client.origin(Some(TIMEOUT))).unwrap();
    let [(ancestor, cut)] = origin.ancestors[..] else { panic!("{origin:?}") };
    assert_eq!(ancestor, old.local.settings().cluster_id());
    assert_ne!(ancestor, new.local.settings().cluster_id());
    for line in [
        "cluster audit",
        "changes",
        "balance 1",
        "transfer 1 2 1",
        "account list --ledger 1",
        "kv get a",
        "backup none",
        "cluster upgrade finish",
    ] {
        new.assert_cli(3, line, "restore of this cluster is unfinished");
    }
    let data = new.local.data().display().to_string();
    let output = crate::support::command(&old.scratch.0, &["--config", &shape, "--data", &data, "cluster", "audit"])
        .output()
        .unwrap();
    assert!(crate::support::text(&output.stderr).contains("has a restored cluster"), "{output:?}");
    restore_partially(&mut new, &url, cut);
    new.assert_cli(3, "cluster audit", "restore of this cluster is unfinished");
    new.run_cli(0, &format!("backup restore {url}"));
    new.assert_cli(2, &format!("backup restore {url}"), "already restored");

    for (status, line) in &PAYMENTS {
        drop(new.run_cli(*status, line));
    }
    new.assert_cli(1, PAYMENTS[6].1, "cancelled");
    assert_eq!(READS.map(|line| new.run_cli(0, line)), before, "nothing is lost, and no retry pays again");
    for line in [late, late, "txn release auth --name auth-end"] {
        new.run_cli(0, line);
    }
    new.assert_cli(0, "balance alice --ledger EUR", "43.00");
    new.run_cli(0, "cluster audit");

    // Cursors of the old cluster are valid up to the cut.
    let open = |at| new.block_on(new.client.changes(ChangeCursor::before(ancestor, at), ChangeFilter::ALL, None));
    assert!(open(cut).is_ok());
    assert!(matches!(open(Timestamp(cut.0 + 1)), Err(ChangesError::Cursor(CursorError::Diverged(_)))));
    // The digests of the new cluster's live state agree with a replay of its rows.
    let again = path("again");
    new.run_cli(0, &format!("backup {again}"));
    new.run_cli(0, &format!("backup verify {again}"));
}

#[test]
fn a_backup_that_a_newer_version_has_continued_is_only_restored_up_to_a_cut() {
    let old = TestCluster::start("continued_old", &configuration(1, &[&[1], &[1]]));
    let url = old.scratch.path("backup");
    let prepared = old.scratch.path("new.toml");
    let back_up = |payment: &str| {
        old.run_cli(0, payment);
        old.run_cli(0, &format!("backup {url}"));
        crate::support::content(std::path::Path::new(&url))
    };
    let before = back_up("transfer 1 2 3 --id a1");
    let after = back_up("transfer 1 2 4 --id a2");
    for (path, bytes) in after.into_iter().filter(|(path, _)| !before.contains_key(path)) {
        let newer = Envelope { format_version: NEXT, ..Envelope::open(&bytes.into()).unwrap() };
        std::fs::write(path, newer.seal()).unwrap();
    }

    old.assert_cli(2, &format!("backup verify {url}"), "use a newer release");
    let shape = old.scratch.file("shape.toml", &configuration(1, &[&[1], &[1]]));
    let prepare = |status: i32, cut: &[&str]| {
        let words = ["--config", shape.as_str(), "backup", "restore", url.as_str(), "--prepare", prepared.as_str()];
        let output = old.scratch.run(&[&words[..], cut].concat());
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        crate::support::text(&output.stderr)
    };
    assert!(prepare(2, &["--before", "a2"]).contains("reads the backup only up to"));
    let refusal = prepare(2, &[]);
    let cursor = refusal.split_once("--cursor ").unwrap().1.trim();
    assert!(prepare(0, &["--cursor", cursor]).contains("reads the backup only up to"));

    let new = TestCluster::start("continued_new", &std::fs::read_to_string(&prepared).unwrap());
    new.assert_cli(0, &format!("backup restore {url}"), "reads the backup only up to");
    // a1 was restored, so another amount conflicts with it. a2 was not, so its id is free.
    new.run_cli(6, "transfer 1 2 1 --id a1");
    new.run_cli(0, "transfer 1 2 1 --id a2");
}
