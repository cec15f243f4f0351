//! `drachma backup` of real processes, to a directory and to an S3 server.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use drachma::local::{data, ports};
use drachma_client::{ChangeCursor, Status, Timestamp};
use drachma_ledger::backup::chain::{BackupLink, BackupPart, BackupTip, Envelope, PART_LIMIT, unpack};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{from_slice, to_vec};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::disks::{Tmpfs, mount};
use super::supervised::has_namespaces;
use crate::support::company_ca::CompanyCa;
use crate::support::raw::hold;
use crate::support::{KillOnDrop, TIMEOUT, TestCluster, configuration, skip, text, transfer, wait_until};

impl TestCluster {
    /// Pays 1 from each of these accounts of g1 to one of g2.
    fn pay_across(&self, accounts: std::ops::Range<u128>) {
        let transfers: Vec<_> = accounts.map(|account| transfer(account, account, account + 1000, 1)).collect();
        let answers = self.block_on(self.client.transfers(&transfers, Some(TIMEOUT)));
        assert!(answers.iter().all(|answer| answer.status == Status::Committed), "{answers:?}");
    }

    fn backup_json(&self, arguments: &str) -> Value {
        let output = self.run_cli(0, &format!("backup {arguments} --output json"));
        serde_json::from_str(output.lines().next().unwrap()).unwrap()
    }
}

/// The response to a request without a body; empty if the server is not there.
fn request(port: u16, line: &str) -> String {
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        // A server that is still starting may accept a connection, and never respond.
        stream.set_read_timeout(Some(std::time::Duration::from_secs(3))).unwrap();
        let _ = write!(stream, "{line} HTTP/1.0\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
        let _ = stream.read_to_string(&mut response);
    }
    response
}

/// A metric of the backup that serves them on this port; 0 if it does not respond.
fn metric(port: u16, name: &str) -> f64 {
    let page = request(port, "GET /metrics");
    let value = page.lines().find_map(|line| line.strip_prefix(&format!("drachma_backup_{name} ")));
    value.map_or(0.0, |value| value.parse().unwrap())
}

/// A command of the test cluster, run by another program.
fn wrapped_command(cluster: &TestCluster, program: &[&str], line: &str) -> Command {
    let inner = cluster.command(&line.split(' ').collect::<Vec<_>>());
    let mut command = Command::new(program[0]);
    command.args(&program[1..]).arg(inner.get_program()).args(inner.get_args()).args(["--timeout", "30s"]);
    command.current_dir(&cluster.scratch.0).stdin(Stdio::null());
    command
}

#[test]
fn a_continuous_backup_reports_a_missing_object_and_flushes_on_shutdown() {
    let cluster = TestCluster::start("backup-follow", &configuration(1, &[&[1], &[1]]));
    let reserved = ports::reserve(1, drachma::id::random().unwrap() as u64).unwrap();
    let port = reserved.ports[0];
    let [log, first, aside] = ["log", "b/changes/000000000001", "aside"].map(|name| cluster.scratch.0.join(name));
    let logged = || fs::read_to_string(&log).unwrap();
    let start = |program: &[&str], line: &str| {
        let file = File::create(&log).unwrap();
        KillOnDrop(
            wrapped_command(&cluster, program, line).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap(),
        )
    };
    let mut paid = 0;
    let follow = format!("backup b --follow --metrics 127.0.0.1:{port}");
    let mut pay = || {
        paid += 1;
        cluster.pay_across(paid..paid + 1);
        paid as u64
    };
    // Pays once more, sends the signal, and checks that the backup stored that payment before it exited.
    let mut stop = |mut follower: KillOnDrop, process: Pid, signal| {
        let paid = pay();
        kill_process(process, signal).unwrap();
        assert_eq!(follower.status(), Some(0), "{}", logged());
        let verified = cluster.backup_json("verify b");
        assert_eq!(verified["transactions"], paid);
        assert!(logged().contains(verified["hash"].as_str().unwrap()), "{}", logged());
    };
    let wait_until_stored = || wait_until("the backup has stored its check", || metric(port, "bytes_total") > 0.0);

    cluster.run_cli(0, "backup b --create");
    let follower = start(&["env"], &follow);
    wait_until_stored();
    fs::rename(&first, &aside).unwrap();
    // The cluster is idle, so no write notices it.
    wait_until("the object is missed", || logged().contains("000000000001 is missing"));
    assert!(metric(port, "age_seconds") >= 5.0);
    fs::rename(&aside, &first).unwrap();
    wait_until("the backup is current again", || logged().contains("there again") && metric(port, "age_seconds") < 5.0);
    let process = Pid::from_child(&follower.0);
    stop(follower, process, Signal::INT);

    if has_namespaces() {
        // In a container the command is process 1, for which the kernel has no default signal actions. SIGHUP is reset
        // because the tests may run under `nohup`.
        let unshare = ["env", "--default-signal=HUP", "unshare", "-pf", "--kill-child"];
        let first_process = |unshare: &KillOnDrop| crate::run::children(unshare.0.id())[0];
        let follower = start(&unshare, &follow);
        wait_until_stored();
        let process = first_process(&follower);
        stop(follower, process, Signal::TERM);
        // These commands have no graceful shutdown. They exit with 128 plus the signal's number.
        for (line, signal, status) in [
            ("changes --follow", Signal::TERM, 143),
            ("changes --follow", Signal::HUP, 129),
            ("log n1 --follow", Signal::INT, 130),
        ] {
            let mut command = start(&unshare, line);
            wait_until("the command prints", || !logged().is_empty());
            kill_process(first_process(&command), signal).unwrap();
            assert_eq!(command.status(), Some(status), "{line}");
        }
    }
    files_with_books_are_private(&cluster);
}

fn files_with_books_are_private(cluster: &TestCluster) {
    let permissive = ["sh", "-c", r#"umask 0 && exec "$@""#, "sh"];
    cluster.scratch.file("rows.csv", "from,to,amount\n1,2,1\n");
    cluster.scratch.file("page.html", "");
    let nested = ["new", "new/b", "new/b/founding", "new/b/changes", "new/b/changes/000000000001"];
    for (line, paths) in [
        ("backup new/b --create", &nested[..]),
        ("ledger export out", &["out", "out/transfers.csv", "out/export.json"]),
        ("transfer 1 2 1 --id ff --session session", &["session"]),
        ("reshard export plan", &["plan"]),
        ("run rows.csv --run-id r --history history", &["history"]),
    ] {
        let output = wrapped_command(cluster, &permissive, line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        for path in paths {
            assert_eq!(cluster.scratch.0.join(path).metadata().unwrap().permissions().mode() & 0o077, 0, "{path}");
        }
    }
}

#[test]
fn a_backup_is_continued_over_a_failover_and_any_damage_is_named() {
    let mut cluster = TestCluster::small("backup");
    cluster.scratch.file("key", &"0f".repeat(32));
    cluster.scratch.file("wrong", &"f0".repeat(32));
    cluster.pay_across(1..101);
    cluster.run_cli(0, "kv put greeting hello");
    cluster.must_commit(hold(transfer(1 << 100, 500, 1500, 3)));
    cluster.run_cli(1, "transfer 501 1501 11");
    cluster.run_cli(0, "ledger define EUR --number 978 --scale 2");
    cluster.run_cli(0, "account create a b --ledger EUR --rule none");
    cluster.run_cli(0, "pay a b 1.00 --ledger EUR --name order-1");
    cluster.run_cli(0, "backup b --create --key key");
    let leader = cluster.await_leader(GroupId(1), None);
    cluster.local.kill(leader).unwrap();
    cluster.pay_across(101..151);
    let last = cluster.backup_json("b --key key");
    let verified = cluster.backup_json("verify b --key key");
    assert_eq!((&verified["hash"], &verified["checks"]), (&last["hash"], &2.into()));
    let sums = verified["ledgers"].as_array().unwrap().iter().find(|sums| sums["ledger"] == "1").unwrap();
    // The opening balances (2,000 accounts of 10), plus 150 transfers of 1.
    assert_eq!((&sums["debits"], &sums["held"]), (&"20150".into(), &"3".into()));
    let euros = verified["ledgers"].as_array().unwrap().iter().find(|sums| sums["ledger"] == "EUR").unwrap();
    assert_eq!(euros["accounts"], 2, "as in the trial balance, the ledger's definition is no account");

    // A missing or wrong key, and then a damaged, a foreign and a missing object.
    cluster.assert_cli(2, "backup verify b", "is encrypted");
    cluster.assert_cli(2, "backup verify b --key wrong", "another key");
    cluster.assert_cli(2, "backup b --key wrong", "another key");
    cluster.assert_cli(2, "backup verify nowhere", "there is no backup");
    cluster.run_cli(0, "backup other --create --key key");
    cluster.assert_cli(2, "backup verify other --key key --covers b", "with --old-key");
    assert_eq!(cluster.backup_json("verify other --key key --covers b --old-key key")["covers"], last["hash"]);
    let [first, foreign] = ["b", "other"].map(|name| cluster.scratch.0.join(name).join("changes/000000000001"));
    let mut bytes = fs::read(&first).unwrap();
    bytes[100] ^= 1;
    fs::write(&first, bytes).unwrap();
    cluster.assert_cli(1, "backup verify b --key key", "b/changes/000000000001 is damaged");
    cluster.assert_cli(1, "backup b --key key", "b/changes/000000000001 is damaged");
    fs::copy(foreign, &first).unwrap();
    cluster.assert_cli(1, "backup verify b --key key", "belongs to another backup");
    fs::remove_file(&first).unwrap();
    cluster.assert_cli(1, "backup verify b --key key", "b/changes/000000000001 is missing");
    cluster.assert_cli(1, "backup b --key key", "is missing");
}

#[test]
fn concurrent_writers_make_one_chain_and_another_cluster_is_refused() {
    let cluster = TestCluster::small("backup-writers");
    cluster.pay_across(1..101);
    let creators = [(); 3].map(|()| cluster.spawn("backup b --create --timeout 30s"));
    let mut statuses = creators.map(|creator| creator.wait_with_output().unwrap().status.code());
    statuses.sort();
    assert_eq!(statuses, [0, 2, 2].map(Some));
    let writers = [(); 3].map(|()| cluster.spawn("backup b --timeout 30s"));
    cluster.pay_across(101..201);
    for writer in writers {
        let output = writer.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    cluster.run_cli(0, "backup b");
    let verified = cluster.backup_json("verify b");
    assert_eq!((&verified["transactions"], &verified["checks"]), (&200.into(), &5.into()));

    let other = TestCluster::start("backup-other", &configuration(1, &[&[1], &[1]]));
    other.assert_cli(2, &format!("backup {}", cluster.scratch.path("b")), "has a backup of cluster");
    every_object_and_its_name_are_synced(&other);
    a_full_store_leaves_the_backup_intact(&other);
}

/// Moves the time at which the writer has last caught up, as if that had happened this many days ago.
fn backdate(backup: &Path, days: u64) {
    let last = fs::read_dir(backup.join("changes")).unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
    let envelope = Envelope::open(&fs::read(&last).unwrap().into()).unwrap();
    let mut link: BackupLink = from_slice(&envelope.content).unwrap();
    link.current_at = Some(Date(link.current_at.unwrap().0 - days * 86_400_000_000));
    fs::write(last, Envelope { content: to_vec(&link).into(), ..envelope }.seal()).unwrap();
}

#[test]
fn a_stale_backup_fails_checks_and_standbys_and_is_restored_with_a_warning() {
    const STANDBY: &str = "backup restore b --into standby --standby";
    const STALE: &str = "the backup is 90 days old";
    let cluster = TestCluster::start("backup-stale", &configuration(1, &[&[1], &[1]]));
    cluster.pay_across(1..3);
    cluster.run_cli(0, "backup b --create");
    cluster.assert_cli(0, STANDBY, "has no standby yet");
    cluster.pay_across(3..4);
    cluster.run_cli(0, "backup b");
    cluster.run_cli(0, "backup rotated --create");
    backdate(&cluster.scratch.0.join("b"), 90);

    for check in [STANDBY, "backup verify b", "backup verify b --covers rotated", "backup verify b --max-age 89d"] {
        cluster.assert_cli(1, check, STALE);
    }
    let report = cluster.run_cli(1, &format!("{STANDBY} --output json"));
    assert_eq!(super::shell::objects(report.lines().next().unwrap())[0]["transactions"], 3, "it is updated even so");
    assert_eq!(cluster.backup_json("verify b --max-age off")["age_seconds"].as_u64().unwrap() / 86_400, 90);
    cluster.run_cli(0, &format!("{STANDBY} --max-age 91d"));
    cluster.run_cli(0, "backup verify rotated --covers b");
    for reader in
        ["ledger export books --backup b", "changes --backup b", "backup restore b --prepare new.toml --into standby"]
    {
        cluster.assert_cli(0, reader, &format!("warning: {STALE}"));
    }
    cluster.scratch.assert_line(0, "--config new.toml backup restore b", &format!("warning: {STALE}"));

    // A run on an idle cluster stores no change, and still shows that the writer is alive.
    assert_eq!(cluster.backup_json("b")["changes"], 0);
    cluster.run_cli(0, "backup verify b");
    a_job_whose_backup_has_vanished_creates_none(&cluster);
}

fn a_job_whose_backup_has_vanished_creates_none(cluster: &TestCluster) {
    cluster.assert_cli(2, "backup b --create", "already has a backup");
    cluster.assert_cli(2, "backup job --create --follow", "start --follow without it");
    let unmounted = cluster.scratch.0.join("unmounted");
    fs::create_dir(&unmounted).unwrap();
    for line in ["backup unmounted", "backup unmounted --follow", "backup unmounted/b", "backup unmounted/b --follow"] {
        cluster.assert_cli(2, line, "there is no backup in unmounted");
    }
    assert!(fs::read_dir(unmounted).unwrap().next().is_none() && !cluster.scratch.0.join("job").exists());
}

fn every_object_and_its_name_are_synced(cluster: &TestCluster) {
    let strace = || {
        let mut command = Command::new("strace");
        command
            .args(["-f", "-y", "-o", "calls", "-e", "trace=fsync,fdatasync,link,linkat"])
            .current_dir(&cluster.scratch.0);
        command
    };
    if !strace().arg("true").output().is_ok_and(|output| output.status.success()) {
        return skip("tracing the syncs of a backup needs strace, and the right to use it");
    }
    let backup = cluster.command(&["backup", "new/synced", "--create", "--timeout", "30s"]);
    let output = strace().arg(backup.get_program()).args(backup.get_args()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let calls = fs::read_to_string(cluster.scratch.0.join("calls")).unwrap();
    let mut lines = calls.lines();
    for (call, path) in [
        ("sync(", "/new>"),
        ("sync(", "/founding#"),
        ("link", "/founding\""),
        ("sync(", "/synced>"),
        ("sync(", "/000000000001#"),
        ("link", "/000000000001\""),
        ("sync(", "/changes>"),
    ] {
        assert!(lines.any(|line| line.contains(call) && line.contains(path)), "{call} {path}, in this order:\n{calls}");
    }

    // As on FAT, and on many SMB and FUSE mounts.
    for (error, line) in [("EPERM", "backup share --create"), ("EOPNOTSUPP", "backup share")] {
        let inject = format!("--inject=link,linkat:error={error}");
        let output = wrapped_command(cluster, &["strace", "-f", "-o", "calls", "--trace=link,linkat", &inject], line)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(fs::read_to_string(cluster.scratch.0.join("calls")).unwrap().contains("INJECTED"));
    }
    assert_eq!(cluster.backup_json("verify share")["checks"], 2);
}

fn a_full_store_leaves_the_backup_intact(cluster: &TestCluster) {
    let directory = cluster.scratch.0.join("small");
    fs::create_dir(&directory).unwrap();
    if !mount("size=256k", &directory) {
        return skip("mounting a small file system for a full store needs root");
    }
    let _mounted = Tmpfs(directory.clone());
    let before = cluster.backup_json("small/b --create");
    assert!(fs::write(directory.join("filler"), vec![1; 1 << 20]).is_err());
    cluster.pay_across(1..11);
    let output = cluster.cli(&["backup", "small/b", "--timeout", "30s"]);
    assert!(output.status.code() == Some(3) && text(&output.stderr).contains("No space left"), "{output:?}");
    assert_eq!(cluster.backup_json("verify small/b")["hash"], before["hash"]);
    fs::remove_file(directory.join("filler")).unwrap();
    cluster.run_cli(0, "backup small/b");
    assert_eq!(cluster.backup_json("verify small/b")["transactions"], 10);
}

#[test]
fn keys_are_scanned_after_the_cluster_has_dropped_their_changes() {
    let cluster =
        TestCluster::start("backup-keys", &(configuration(1, &[&[1], &[1]]) + "[limits]\nkey_change_bytes = 1\n"));
    cluster.run_cli(0, "kv mput a 1 b 2 c 3");
    cluster.run_cli(0, "backup b --create");
    cluster.run_cli(0, "kv del a");
    cluster.run_cli(0, "kv put b 4");
    cluster.run_cli(0, "backup b");
    // The last check has compared the scanned keys with the cluster's.
    let verified = cluster.backup_json("verify b");
    let periods = verified["periods"].as_array().unwrap();
    assert!(periods.len() > 1, "{verified}");
    assert_eq!(periods.last().unwrap()["to"], verified["cursor"]);
    cluster.assert_cli(0, "backup verify b", "--without-keys");

    let from: ChangeCursor = periods.last().unwrap()["from"].as_str().unwrap().parse().unwrap();
    let in_gap = ChangeCursor::before(from.cluster, Timestamp(from.timestamp.0 - 1));
    cluster.assert_cli(2, &format!("backup restore b --cursor {in_gap} --prepare gap.toml"), "no valid keys at 20");
    cluster.run_cli(0, &format!("backup restore b --cursor {in_gap} --prepare gap.toml --without-keys"));
    checks_fail_while_the_end_is_in_a_gap(&cluster);
    a_restore_without_keys_has_the_balances(&cluster);
}

/// Leaves what a first run has stored if it is killed before its scan of the keys.
fn end_before_the_scan(backup: &Path) {
    let objects = backup.join("changes");
    let first = objects.join("000000000001");
    let envelope = Envelope::open(&fs::read(&first).unwrap().into()).unwrap();
    let mut link: BackupLink = from_slice(&envelope.content).unwrap();
    link.tip = BackupTip::EMPTY;
    for packed in std::mem::take(&mut link.parts) {
        let part @ BackupPart::Changes(_) = unpack(&packed, PART_LIMIT).unwrap() else { break };
        link.tip.advance(&part, 1).unwrap();
        link.parts.push(packed);
    }
    fs::remove_dir_all(&objects).and_then(|()| fs::create_dir(&objects)).unwrap();
    fs::write(first, Envelope { content: to_vec(&link).into(), ..envelope }.seal()).unwrap();
}

fn checks_fail_while_the_end_is_in_a_gap(cluster: &TestCluster) {
    const CHECKS: [&str; 2] = ["backup verify killed", "backup restore killed --into standby --standby"];
    cluster.run_cli(0, "backup killed --create");
    end_before_the_scan(&cluster.scratch.0.join("killed"));
    cluster.assert_cli(2, "backup restore killed --prepare whole.toml", "--without-lost-keys");
    for check in CHECKS {
        cluster.assert_cli(1, check, "ends in a gap of the keys");
    }
    cluster.run_cli(0, "backup killed");
    for line in CHECKS.into_iter().chain(["backup restore killed --prepare whole.toml"]) {
        cluster.run_cli(0, line);
    }
}

fn a_restore_without_keys_has_the_balances(old: &TestCluster) {
    old.pay_across(1..101);
    old.run_cli(0, "backup b");
    old.scratch.file("shape.toml", &configuration(4, &[&[1, 2, 3], &[4]]));
    let words = ["--config", "shape.toml", "backup", "restore", "b", "--without-keys", "--prepare", "new.toml"];
    let output = crate::support::command(&old.scratch.0, &words).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let prepared = fs::read_to_string(old.scratch.0.join("new.toml")).unwrap();
    let new = TestCluster::restored("backup-restored", &prepared, &old.scratch.path("b"));
    for line in ["balance 1", "balance 1100"] {
        assert_eq!(new.run_cli(0, line), old.run_cli(0, line));
    }
    new.assert_cli(1, "kv get b", "does not exist");
    new.run_cli(0, "cluster audit");
}

#[test]
fn a_cluster_on_older_disks_does_not_continue_its_backup() {
    let mut cluster = TestCluster::start("backup-fork", &configuration(1, &[&[1], &[1]]));
    let disk = data::directory(cluster.local.data(), NodeId(1));
    let copy = cluster.scratch.0.join("copy");
    cluster.pay_across(1..11);
    cluster.run_cli(0, "backup early --create");
    cluster.local.stop_all().unwrap();
    assert!(Command::new("cp").arg("-a").args([&disk, &copy]).status().unwrap().success());
    cluster.start_all();
    cluster.pay_across(11..21);

    // Put the old copy of the disk back while a continuous backup runs.
    let objects = cluster.scratch.0.join("b/changes");
    let log = cluster.scratch.0.join("backup.log");
    cluster.run_cli(0, "backup b --create");
    let mut follow = cluster.command(&["backup", "b", "--follow", "--timeout", "30s"]);
    let mut follower = KillOnDrop(follow.stderr(File::create(&log).unwrap()).spawn().unwrap());
    wait_until("it has stored an object", || objects.join("000000000002").exists());
    let logged = || fs::read_to_string(&log).unwrap();
    let waits = logged().matches("waiting for").count();
    cluster.local.stop_all().unwrap();
    wait_until("the backup waits", || logged().matches("waiting for").count() > waits);
    fs::remove_dir_all(&disk).unwrap();
    fs::rename(&copy, &disk).unwrap();
    cluster.local.start(NodeId(1)).unwrap();

    wait_until("the continuous backup ends", || follower.0.try_wait().unwrap().is_some());
    assert!(logged().contains("old disks"), "{}", logged());
    for group in cluster.groups() {
        wait_until("the backup has stopped the group", || crate::disks::is_stopped(&cluster, NodeId(1), group));
        cluster.run_cli(0, &format!("group claims {group} --dismiss backup --reason intended --yes"));
    }
    // Now the cluster is beyond the end of the backup.
    cluster.pay_across(21..41);
    cluster.assert_cli(2, "backup b", "old disks");
    assert_eq!(cluster.backup_json("verify b")["transactions"], 20);
    // The early backup contains none of the lost transfers, so it can be continued.
    cluster.run_cli(0, "backup early");
    assert_eq!(cluster.backup_json("verify early")["transactions"], 30);
    cluster.assert_cli(1, "backup verify early --covers b", "they first differ in transaction");
}

#[test]
fn a_group_that_is_down_does_not_hide_the_loss_of_another() {
    const N2: NodeId = NodeId(2);
    let mut cluster = TestCluster::start("backup-half", &configuration(2, &[&[1], &[2]]));
    let disk = data::directory(cluster.local.data(), N2);
    let copy = cluster.scratch.0.join("copy");
    cluster.local.stop_all().unwrap();
    assert!(Command::new("cp").arg("-a").args([&disk, &copy]).status().unwrap().success());
    cluster.start_all();
    cluster.run_cli(0, "transfer 1001 1002 1");
    cluster.run_cli(0, "backup b --create");
    cluster.local.stop_all().unwrap();
    fs::remove_dir_all(&disk).unwrap();
    fs::rename(&copy, &disk).unwrap();

    // The first read of a backup goes to g1, which stays down.
    cluster.local.start(N2).unwrap();
    wait_until("the backup has stopped g2", || {
        assert!(!cluster.cli(&["backup", "b", "--timeout", "1s"]).status.success());
        crate::disks::is_stopped(&cluster, N2, GroupId(2))
    });
}

/// Starts SeaweedFS on nine ports. The filer has the fifth, S3 the seventh, and S3 with TLS the ninth.
fn start_seaweedfs(directory: &Path, ports: &[u16]) -> std::io::Result<KillOnDrop> {
    let options = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3 -s3.port.iceberg=0 -master.peers=none \
                   -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0 \
                   -filer.localSocket=filer.sock -s3.localSocket=s3.sock -s3.cert.file=tls.pem -s3.key.file=tls.pem";
    let names = ["master", "volume", "filer", "s3"]
        .map(|service| [format!("-{service}.port"), format!("-{service}.port.grpc")]);
    let names = names.into_iter().flatten().chain(["-s3.port.https".to_owned()]);
    let ports = names.zip(ports).map(|(name, port)| format!("{name}={port}"));
    let mut command = Command::new("weed");
    command.args(options.split(' ')).args(ports).envs(S3_USER).current_dir(directory);
    command.stdout(Stdio::null()).stderr(File::create(directory.join("log"))?).spawn().map(KillOnDrop)
}

const S3_USER: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test")];

#[test]
fn a_continuous_backup_outlasts_a_crash_of_its_s3_server() {
    if let Err(error) = Command::new("weed").arg("version").output() {
        return skip(&format!("cannot run weed, the S3 server of SeaweedFS: {error}"));
    }
    let cluster = TestCluster::start("backup-s3", &configuration(1, &[&[1], &[1]]));
    let taken = ports::reserve(10, drachma::id::random().unwrap() as u64).unwrap();
    let directory = cluster.scratch.0.join("s3");
    let ports = &taken.ports;
    fs::create_dir(&directory).unwrap();
    let company = CompanyCa::new();
    fs::write(directory.join("tls.pem"), company.issue(&["127.0.0.1"])).unwrap();
    let server = start_seaweedfs(&directory, ports).unwrap();
    wait_until("the bucket exists", || {
        let response = request(ports[4], "POST /buckets/bucket/");
        response.contains(" 201 ") || response.contains("already exists")
    });
    wait_until("S3 responds", || !request(ports[6], "GET /").is_empty());
    let backup = |arguments: &[&str]| {
        let mut command = cluster.command(&["backup", "--output", "json", "--timeout", "30s"]);
        command.args(arguments).envs(S3_USER).env("AWS_ALLOW_HTTP", "true");
        command.env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", ports[6])).env("NO_PROXY", "127.0.0.1");
        command
    };
    let metric = |name: &str| metric(ports[9], name);
    let mistyped = backup(&["s3://bucket/ledger"]).output().unwrap();
    assert!(text(&mistyped.stderr).contains("there is no backup"), "{mistyped:?}");
    let created = backup(&["s3://bucket/ledger", "--create"]).output().unwrap();
    assert!(created.status.success(), "{created:?}");
    cluster.pay_across(1..101);
    let log = cluster.scratch.0.join("backup.log");
    let mut follow = backup(&["s3://bucket/ledger", "--follow", "--metrics", &format!("127.0.0.1:{}", ports[9])]);
    let mut follower = KillOnDrop(follow.stderr(File::create(&log).unwrap()).spawn().unwrap());
    let mut logged = || {
        let logged = fs::read_to_string(&log).unwrap();
        assert_eq!(follower.0.try_wait().unwrap(), None, "{logged}");
        logged
    };
    wait_until("the first object is stored", || {
        logged(); // Fails if the backup has exited.
        metric("changes_total") >= 100.0
    });

    drop(server);
    let stored = metric("changes_total");
    cluster.pay_across(101..201);
    wait_until("the backup waits", || logged().contains("waiting for the store"));
    assert!(metric("age_seconds") > 1.0);
    let _server = start_seaweedfs(&directory, ports).unwrap();
    wait_until("the backup continues", || {
        logged();
        metric("changes_total") >= stored + 100.0
    });

    // Verify over TLS, with an AWS profile: first with the wrong CA, then with the right one.
    let mut profile = cluster.command(&["backup", "verify", "s3://bucket/ledger", "--output", "json"]);
    let settings = format!(
        "[profile books]\naws_access_key_id = test\naws_secret_access_key = test\nendpoint_url = https://127.0.0.1:{}\n",
        ports[8]
    );
    profile.env_clear().env("AWS_PROFILE", "books").env("AWS_CONFIG_FILE", cluster.scratch.file("aws", &settings));
    let output =
        profile.env("AWS_CA_BUNDLE", cluster.scratch.file("other.pem", CompanyCa::new().root())).output().unwrap();
    assert!(text(&output.stderr).contains("certificate"), "{output:?}");
    let output = profile.env("AWS_CA_BUNDLE", cluster.scratch.file("ca.pem", company.root())).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["transactions"], 200);

    request(ports[4], "DELETE /buckets/bucket/ledger/changes/000000000001");
    wait_until("the object is missed", || logged().contains("000000000001 is missing"));
    drop(follower);
    for (name, port) in ["master", "volume", "filer", "s3"].iter().zip(ports.iter().skip(1).step_by(2)) {
        // No option moves these sockets.
        let _ = fs::remove_file(format!("/tmp/seaweedfs-{name}-grpc-{port}.sock"));
    }
}
