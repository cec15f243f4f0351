//! Restores and standbys, on real files and processes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, CursorError, Status, Timestamp};
use drachma_ledger::backup::chain::Envelope;
use drachma_protocol::format::NEXT;

use super::disks::{Tmpfs, mount};
use crate::support::{BINARY, ScratchDir, TIMEOUT, TestCluster, configuration, content, skip, transfer};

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
        let output = old.run_cli(0, &format!("backup restore {url} {options} --standby --into cut --output json"));
        let report = super::shell::objects(output.lines().next().unwrap()).remove(0);
        assert_eq!(
            report["transactions"].to_string().trim_matches('"'),
            (all.len() - dropped).to_string(),
            "{options}"
        );
        fs::remove_dir_all(old.scratch.0.join("cut")).unwrap();
    }
    let beyond = ChangeCursor::before(old.client.cluster(), Timestamp(u64::MAX));
    for (options, part) in [
        ("--at 2026-01-01".to_owned(), "depends on a time zone"),
        ("--at 2001-01-01T00:00:00Z".to_owned(), "no change before this date"),
        ("--before never".to_owned(), "no transaction `never`"),
        ("--at 2200-01-01T00:00:00Z".to_owned(), "ends before this date"),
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
    old.run_cli(0, &format!("backup {url} --create"));

    old.assert_cli(2, &format!("backup restore {url}"), "was not prepared for this backup");
    every_option_finds_its_cut(&old, &url);
    fs::write(&shape, configuration(3, &[&[1, 2, 3], &[1, 2, 3]])).unwrap();
    let words = ["--config", &shape, "backup", "restore", &url, "--before", "late", "--prepare", &prepared];
    let output = crate::support::command(&old.scratch.0, &words).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    old.scratch.assert_line(2, "--config new.toml backup restore backup", "never replaces data");
    old.scratch.assert_line(2, "--config new.toml backup restore backup --into x --at 1h", "already has a cut");
    old.scratch.assert_line(2, "--config new.toml backup restore backup --into x --node n4", "has no node n4");

    // Each node restores itself, and the cluster needs all of them.
    let scratch = ScratchDir::new("restore_new");
    fs::copy(&prepared, scratch.path("cluster.toml")).unwrap();
    for node in ["n1", "n2", "n3"] {
        assert_no_cluster(&scratch);
        scratch.run_line(0, &format!("backup restore {url} --node {node}"));
    }
    scratch.assert_line(0, &format!("backup restore {url}"), "are restored");
    scratch.run_line(0, &format!("backup restore {url} --prepare later.toml"));
    scratch.assert_line(2, &format!("--config later.toml backup restore {url}"), "with another configuration");
    // Repeating the command repairs a directory that has lost files.
    for folder in ["data/n2/snapshots", "data/n2/twins"] {
        fs::remove_dir_all(scratch.path(folder)).unwrap();
    }
    scratch.run_line(0, &format!("backup restore {url}"));
    let new = TestCluster::start_restored("restore_new", scratch);
    let origin = new.block_on(new.client.origin(Some(TIMEOUT))).unwrap();
    let [(ancestor, cut)] = origin.ancestors[..] else { panic!("{origin:?}") };
    assert_eq!(ancestor, old.local.settings().cluster_id());
    assert_ne!(ancestor, new.local.settings().cluster_id());
    let data = new.local.data().display().to_string();
    let output = crate::support::command(&old.scratch.0, &["--config", &shape, "--data", &data, "cluster", "audit"])
        .output()
        .unwrap();
    assert!(crate::support::text(&output.stderr).contains("has a restored cluster"), "{output:?}");
    new.scratch.assert_line(2, &format!("backup restore {url}"), "never replaces data");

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
    new.run_cli(0, &format!("backup {again} --create"));
    let verified = new.run_cli(0, &format!("backup verify {again}"));
    assert!(verified.contains("restorable  from") && !verified.contains("to the cluster's creation"), "{verified}");
}

#[test]
fn a_backup_that_a_newer_version_has_continued_is_only_restored_up_to_a_cut() {
    let old = TestCluster::start("continued_old", &configuration(1, &[&[1], &[1]]));
    let url = old.scratch.path("backup");
    let prepared = old.scratch.path("new.toml");
    let back_up = |payment: &str, options: &str| {
        old.run_cli(0, payment);
        old.run_cli(0, &format!("backup {url}{options}"));
        content(Path::new(&url))
    };
    let before = back_up("transfer 1 2 3 --id a1", " --create");
    let after = back_up("transfer 1 2 4 --id a2", "");
    for (path, bytes) in after.into_iter().filter(|(path, _)| !before.contains_key(path)) {
        let newer = Envelope { format_version: NEXT, ..Envelope::open(&bytes.into()).unwrap() };
        fs::write(path, newer.seal()).unwrap();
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

    old.assert_cli(2, &format!("backup restore {url} --standby --into standby"), "use a newer release");
    let new = TestCluster::restored("continued_new", &fs::read_to_string(&prepared).unwrap(), &url);
    // a1 was restored, so another amount conflicts with it. a2 was not, so its id is free.
    new.run_cli(6, "transfer 1 2 1 --id a1");
    new.run_cli(0, "transfer 1 2 1 --id a2");
}

const STANDBY: &str = "--config shape.toml backup restore backup --into data --standby";
const PREPARE: &str = "--config shape.toml backup restore backup --prepare cluster.toml";
const FINISH: &str = "backup restore backup";

/// A cluster, and another machine that has its `backup`, and a `shape.toml` whose history files are small.
struct Sites {
    old: TestCluster,
    spare: ScratchDir,
    paid: u128,
}

impl Sites {
    fn new(name: &str) -> Sites {
        let old = TestCluster::start(name, &configuration(1, &[&[1], &[1]]));
        let spare = ScratchDir::new(name);
        spare.file("shape.toml", &(configuration(2, &[&[1], &[2]]) + "[chaos]\nallowed = true\nsmall_tables = true\n"));
        let mut sites = Sites { old, spare, paid: 0 };
        sites.pay_and_back_up();
        sites
    }

    fn pay_and_back_up(&mut self) {
        let options = if self.paid == 0 { " --create" } else { "" };
        pay(&self.old, self.paid + 1..=self.paid + 100);
        self.paid += 100;
        self.old.run_cli(0, &format!("backup {}{options}", self.spare.path("backup")));
    }

    /// Starts the restored cluster, which must have every payment once, even after a retry.
    fn assert_restored(self) {
        assert!(!self.spare.0.join("data/restore").exists());
        let new = TestCluster::start_restored("finished", self.spare);
        for _ in 0..2 {
            assert_eq!(new.run_cli(0, "balance 2000").lines().next().unwrap(), (10 + self.paid).to_string());
            assert_eq!(new.posted_at(2000).len() as u128, self.paid);
            pay(&new, 1..=self.paid);
        }
        new.run_cli(0, "cluster audit");
    }
}

fn pay(cluster: &TestCluster, ids: std::ops::RangeInclusive<u128>) {
    for id in ids {
        assert_eq!(
            cluster.block_on(cluster.client.transfer(transfer(id, id, 2000, 1), None)).status,
            Status::Committed
        );
    }
}

/// Checks that the prepared cluster cannot be created from what is in `data`.
#[track_caller]
fn assert_no_cluster(scratch: &ScratchDir) {
    scratch.refused(&["up", "--port", "0"], 2, &["no finished restore"]);
}

fn files_in(scratch: &ScratchDir, directory: &str) -> Vec<PathBuf> {
    content(&scratch.0.join(directory)).into_keys().collect()
}

/// Flips a bit in the middle of a file, or flips it back.
fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_cut_before_a_word_that_matches_two_transactions_is_refused() {
    let old = TestCluster::start("restore_ambiguous", &configuration(1, &[&[1], &[1]]));
    for line in [
        "ledger define EUR --number 978 --scale 2",
        "account create bank --ledger EUR --rule none",
        "account create alice --ledger EUR",
        "transfer 1 2 1 --id 1a",
        "transfer 1 2 1 --id 2b",
        "transfer 1 2 1 --id 3c",
        "backup backup --create",
    ] {
        old.run_cli(0, line);
    }
    // The second matches are in another object of the backup.
    for line in ["transfer 3 4 1 --id 1a", "pay bank alice 1.00 --ledger EUR --name 2b", "backup backup"] {
        old.run_cli(0, line);
    }
    let restore = |word: &str| format!("backup restore backup --before {word} --prepare {word}.toml");
    old.assert_cli(2, &restore("1a"), "01a@3 of 20");
    old.assert_cli(2, &restore("2b"), "`2b` matches several transactions");
    let cuts = ["1a@1", "3c", "1a@3"].map(|word| {
        let output = old.run_cli(0, &restore(word));
        let announced = output.lines().find(|line| line.starts_with("Leaving out")).unwrap();
        announced.split_once(" of ").unwrap().1.to_owned()
    });
    assert!(cuts.is_sorted_by(|earlier, later| earlier < later), "{cuts:?}");
}

#[test]
fn a_standby_continues_only_its_own_restore_and_reads_only_what_is_new() {
    let mut sites = Sites::new("standby");
    sites.pay_and_back_up();
    sites.pay_and_back_up();
    sites.spare.run_line(0, &format!("{STANDBY} --before 20"));
    sites.spare.assert_line(0, STANDBY, "Continuing");
    for file in files_in(&sites.spare, "data") {
        for path in [file.as_path(), file.parent().unwrap()] {
            assert_eq!(fs::metadata(path).unwrap().mode() & 0o077, 0, "{}", path.display());
        }
    }

    let snapshots = content(&sites.spare.0.join("data/restore/snapshots"));
    sites.spare.assert_line(2, &format!("{STANDBY} --before 20"), "already restored beyond");
    sites.old.run_cli(0, &format!("backup {} --create", sites.spare.path("other")));
    sites.spare.assert_line(2, &STANDBY.replace("restore backup", "restore other"), "has a restore with");
    sites.spare.file("one.toml", &configuration(1, &[&[1]]).replace("g2", "g1"));
    sites.spare.assert_line(2, &STANDBY.replace("shape.toml", "one.toml"), "has a restore with");
    sites.spare.assert_line(2, &STANDBY.replace("data", &sites.old.scratch.path("data")), "never replaces data");
    assert!(content(&sites.spare.0.join("data/restore/snapshots")) == snapshots, "a refusal changes nothing");

    // This run ends after all groups have written their snapshots, and before the manifest names them.
    sites.pay_and_back_up();
    let obstacle = sites.spare.0.join("data/restore/manifest.next");
    fs::create_dir(&obstacle).unwrap();
    sites.spare.assert_line(1, STANDBY, "repeat the command");
    fs::remove_dir(obstacle).unwrap();

    sites.spare.run_line(0, PREPARE);
    assert_no_cluster(&sites.spare);
    sites.spare.assert_line(2, &STANDBY.replace("shape.toml", "cluster.toml"), "has a fixed cut");
    sites.spare.run_line(2, "backup restore other --into elsewhere");
    flip(&files_in(&sites.spare, "backup/changes")[0]);
    sites.spare.assert_line(0, &format!("{FINISH} --node n1"), "also has the groups of other nodes");
    assert_no_cluster(&sites.spare);
    sites.spare.run_line(0, FINISH);
    sites.assert_restored();
}

#[test]
fn a_standby_fails_as_soon_as_its_configuration_could_not_be_finished() {
    const NEEDED: &str = "needs [limits] key_bytes";
    let mut sites = Sites::new("standby-limits");
    let shape = fs::read_to_string(sites.spare.0.join("shape.toml")).unwrap();
    sites.spare.file("shape.toml", &format!("{shape}[limits]\nkey_bytes = 1000\n"));
    sites.spare.run_line(0, STANDBY);
    sites.old.run_cli(0, &format!("kv put large {}", "x".repeat(2000)));
    sites.pay_and_back_up();
    sites.spare.assert_line(1, STANDBY, NEEDED);
    sites.spare.run_line(0, "--config shape.toml backup restore backup --prepare small.toml --into small");
    sites.spare.assert_line(1, "--config small.toml backup restore backup", NEEDED);

    sites.spare.file("shape.toml", &shape);
    sites.spare.assert_line(0, STANDBY, "Continuing");
}

#[test]
fn damage_to_the_backup_or_the_standby_stops_a_restore() {
    let mut sites = Sites::new("standby-damage");
    sites.pay_and_back_up();
    sites.pay_and_back_up();
    let spare = &sites.spare;
    spare.run_line(0, PREPARE);
    let object = &files_in(spare, "backup/changes")[1];
    flip(object);
    spare.assert_line(1, FINISH, object.file_name().unwrap().to_str().unwrap());
    assert_no_cluster(spare);
    // A transaction before the damage can still be the cut.
    let before = |word: &str| format!("{} --before {word}", PREPARE.replace("cluster.toml", "early.toml"));
    spare.assert_line(1, &before("20"), "020@32` stops at the first match");
    spare.run_line(0, &before("20@32"));
    flip(object);

    spare.run_line(0, STANDBY);
    let manifest = spare.0.join("data/restore/manifest");
    flip(&manifest);
    spare.assert_line(2, FINISH, "damaged");
    flip(&manifest);

    // A missing file shows at once.
    let is_rows = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "rows");
    let all = files_in(spare, "data/restore/snapshots").into_iter().filter(is_rows);
    let rows = all.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    let link = spare.0.join("link");
    fs::rename(&rows, &link).unwrap();
    spare.assert_line(1, FINISH, "damaged or missing");
    assert_no_cluster(spare);
    fs::hard_link(&link, &rows).unwrap();

    // A flipped bit shows within a month of daily runs.
    flip(&link);
    let words: Vec<_> = STANDBY.split(' ').collect();
    assert!((0..30).any(|_| !spare.run(&words).status.success()));
    spare.assert_line(1, FINISH, "damaged or missing");
    flip(&link);
    spare.run_line(0, FINISH);
    sites.assert_restored();
}

#[test]
fn a_restore_continues_after_a_full_disk() {
    let mut sites = Sites::new("standby-full");
    let disk = sites.spare.0.join("data/restore");
    fs::create_dir_all(&disk).unwrap();
    if !mount("size=16m,mode=700", &disk) {
        return skip("mounting a small file system for a restore needs root");
    }
    let mounted = Tmpfs(disk.clone());
    sites.spare.run_line(0, STANDBY);
    sites.pay_and_back_up();
    sites.spare.run_line(0, PREPARE);
    let filler = disk.join("history/filler");
    assert!(fs::write(&filler, vec![1; 16 << 20]).is_err());
    let output = sites.spare.run(&FINISH.split(' ').collect::<Vec<_>>());
    assert!(!output.status.success() && crate::support::text(&output.stderr).contains("No space left"), "{output:?}");
    assert_no_cluster(&sites.spare);

    // The nodes' directories are on another disk, so they get copies.
    fs::remove_file(filler).unwrap();
    sites.spare.assert_line(0, FINISH, "Continuing");
    drop(mounted);
    fs::remove_dir(disk).unwrap();
    sites.assert_restored();
}

#[test]
fn a_restore_continues_after_a_kill_at_any_sync() {
    if !Command::new("strace").args(["-e", "trace=none", "true"]).output().is_ok_and(|output| output.status.success()) {
        return skip("killing a restore at a system call needs strace");
    }
    let mut sites = Sites::new("standby-kills");
    let run_with_kills = |scratch: &ScratchDir, line: &str| {
        // Each thread counts its own calls. So first stop the groups' threads, then only the main one.
        for (threads, calls) in [("-f", 8), ("-q", u16::MAX)] {
            for call in 1..calls {
                let mut strace = Command::new("strace");
                strace.args([threads, "-e", "trace=fsync", "-e", &format!("inject=fsync:signal=KILL:when={call}")]);
                let output = strace.arg(BINARY).args(line.split(' ')).current_dir(&scratch.0).output().unwrap();
                if let Some(status) = output.status.code() {
                    assert!(status == 0 && call > 1, "{output:?}");
                    break;
                }
            }
        }
    };
    run_with_kills(&sites.spare, STANDBY);
    sites.pay_and_back_up();
    sites.spare.run_line(0, PREPARE);
    run_with_kills(&sites.spare, FINISH);
    sites.assert_restored();
}
