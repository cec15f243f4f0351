//! Checks the promise of `docs/operations/upgrade.md#compatibility` against the files of every release, in
//! `tests/releases/VERSION/`.
//!
//! Only [`record`] writes such a folder, and only once. If a test here fails, the change would break users: fix the
//! change, not the folder. Tests take from the folders whatever may differ between releases, so one set of tests serves
//! them all.

mod hostile;
mod misleading;
mod old_commands;
mod old_history;
mod openapi;
mod record;
mod refusals;
mod states;
mod step;
mod upgrade;
mod vectors;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{MovePhase, NoArguments, OperatorAnswer, OperatorCall};
use serde_json::Value;

use crate::http::api::Api;
use crate::support::{ScratchDir, TestCluster, configuration, wait_until};
use step::RecordedStep;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const VERSION: &str = env!("CARGO_PKG_VERSION");
const RECORD: &str = "cargo test --workspace --test cluster releases::record -- --ignored";

/// `cluster.toml`, the data directories of its stopped nodes, `access.toml` and tokens.
const DATA: &str = "data.tar.gz";
/// The file there with the token of most requests.
const TOKEN: &str = "token";
/// A plain and an encrypted backup of that cluster, and the key.
const BACKUPS: &str = "backups.tar.gz";
/// Retries, conflicts and reads, with the release's answers. None changes the books.
const ANSWERS: &str = "answers.jsonl";
/// Requests that continue what the release has begun, such as the capture of its holds.
const FOLLOW_UPS: &str = "sequel.jsonl";
/// Requests that need its data directories or its tokens: about transactions in doubt, the access list, stored replies,
/// users' own idempotency keys and recent changes of keys.
const DATA_ONLY: &str = "data-only.jsonl";
/// The position and the digest of each replica in the data directories.
const STATES: &str = "states.txt";
/// The cluster's effective settings, as the release writes them.
const SETTINGS: &str = "settings.toml";
/// The name of a hold that was open when the cluster stopped, and has been overdue ever since.
const OVERDUE: &str = "overdue";
/// The move out of g2 that was in progress then.
const MOVE: &str = "shard move s2 g3";

/// Generated files, of which a release has copies under the same names.
const OPENAPI: &str = "services/http/openapi.json";
const VECTORS: &str = "docs/reference/test-vectors.json";
const NAMED_VECTORS: &str = "docs/reference/named-vectors.json";
/// `protocol/tests/all/peers.rs` checks the copies of this one.
const PEER_VECTORS: &str = "protocol/tests/peer-vectors.txt";

/// The folder of a release.
struct Release(PathBuf);

impl Release {
    fn of(version: &str) -> Release {
        Release(Path::new(ROOT).join("tests/releases").join(version))
    }

    /// Whether today's nodes take over its data directories, and speak with its programs. A minor release that gives
    /// that up deletes the files that only such an upgrade needs.
    fn upgrades_in_place(&self) -> bool {
        self.0.join(STATES).exists()
    }

    /// A folder of `tests/old-backups`, which has only some of a release's files.
    fn old_backup(name: &str) -> Release {
        Release(Path::new(ROOT).join("tests/old-backups").join(name))
    }

    /// Runs a check on all releases at once, because it mostly waits for their clusters.
    fn each(check: impl Fn(&Release) + Sync) {
        let entries = fs::read_dir(Path::new(ROOT).join("tests/releases")).unwrap();
        let folders: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
        assert!(!folders.is_empty(), "no release is recorded; run `{RECORD}`");
        // A test cluster takes the test's name from its thread.
        let test = thread::current().name().unwrap_or_default().to_owned();
        let check = &check;
        let failed: Vec<&PathBuf> = thread::scope(|scope| {
            let start = |folder: &PathBuf| {
                let release = Release(folder.clone());
                thread::Builder::new().name(test.clone()).spawn_scoped(scope, move || check(&release)).unwrap()
            };
            let checks: Vec<_> = folders.iter().map(start).collect();
            folders.iter().zip(checks).filter_map(|(folder, check)| check.join().is_err().then_some(folder)).collect()
        });
        assert!(failed.is_empty(), "failed on {failed:?}");
    }

    fn copy_of(&self, file: &str) -> PathBuf {
        self.0.join(Path::new(file).file_name().unwrap())
    }

    /// A generated file as it was in this release, and as it is today.
    fn then_and_now(&self, file: &str) -> [Value; 2] {
        [read_json(&self.copy_of(file)), today(file)]
    }

    fn unpack(&self, archive: &str) -> ScratchDir {
        let scratch = ScratchDir::new("release");
        tar(&scratch, "-xzf", &self.0.join(archive), &["--no-same-owner"]);
        scratch
    }

    fn steps(&self, file: &str) -> Vec<RecordedStep> {
        let text = fs::read_to_string(self.0.join(file)).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn replay(&self, file: &str, cluster: &TestCluster, api: &Api) {
        for step in self.steps(file) {
            step.run(cluster, api);
        }
    }

    /// The move continues, the transactions in doubt are decided, and the access list is in force.
    fn finish_its_work(&self, cluster: &mut TestCluster, api: &Api) {
        // The command below would also succeed if the move were forgotten.
        wait_until("the move continues", || copied_bytes(cluster).is_some());
        // Repeating the command lifts the recorded move's rate limit.
        cluster.assert_cli(0, MOVE, "moved");
        cluster.quiescent_state();
        self.replay(DATA_ONLY, cluster, api);
        // Unlike the nodes' copies, this needs the list of the placement group.
        cluster.assert_cli(0, "access token create newcomer --role reader", "access list");
    }

    /// The nodes get new ports and new certificates; everything else is as the release left it.
    fn check_data(&self) {
        let mut cluster = TestCluster::resume("release", self.unpack(DATA));
        let api = Api::new(&cluster).as_user(&fs::read_to_string(cluster.scratch.path(TOKEN)).unwrap());
        for node in cluster.nodes() {
            // A node that cannot read a snapshot would get the state from the others.
            let log = cluster.log(node);
            let data_groups = cluster.local.settings().groups_of(node).len();
            assert!(log.matches("snapshot loaded").count() > data_groups, "{node}: {log}");
        }
        vectors::a_client_connects(self, cluster.raw_connection(NodeId(1)));
        self.finish_its_work(&mut cluster, &api);
        await_expiry(&api, OVERDUE);
        cluster.run_cli(0, "cluster audit");
        self.replay(ANSWERS, &cluster, &api);
        // Old rows must also survive the newest format version, and a move.
        for line in ["cluster upgrade finish", "shard move all g2"] {
            cluster.run_cli(0, line);
        }
        self.replay(ANSWERS, &cluster, &api);
        self.replay(FOLLOW_UPS, &cluster, &api);
        cluster.run_cli(0, "cluster audit");
        let backups = self.unpack(BACKUPS);
        backups.assert_line(0, "access export --backup encrypted --key key", "name = \"till\"");
        // This compares all rows, old and new, with the live state.
        for command in ["backup", "backup verify"] {
            cluster.run_cli(0, &format!("{command} {}", backups.path("plain")));
        }
        // The move has changed no row of the stream.
        cluster.run_cli(0, "backup rotated --create");
        cluster.run_cli(0, &format!("backup verify rotated --covers {}", backups.path("plain")));
    }

    fn check_backups(&self) {
        let backups = self.unpack(BACKUPS);
        let url = backups.path("encrypted");
        let key = backups.path("key");
        let succeeds = |words: &[&str]| {
            let output = backups.run(words);
            assert!(output.status.success(), "{words:?}: {output:?}");
        };
        succeeds(&["backup", "verify", &backups.path("plain"), "--max-age", "off"]);
        succeeds(&["backup", "verify", &url, "--key", &key, "--max-age", "off"]);
        backups.assert_line(1, "backup verify plain --max-age 1ms", "--max-age is 1ms");
        let cluster = restore(&format!("{url} --key {key}"), &configuration(1, &[&[1], &[1]]));
        let api = Api::new(&cluster);
        await_expiry(&api, OVERDUE);
        self.replay(ANSWERS, &cluster, &api);
        self.replay(FOLLOW_UPS, &cluster, &api);
        cluster.run_cli(0, "cluster audit");
        // The restore has kept every field of every row.
        cluster.run_cli(0, "backup rotated --create");
        cluster.assert_cli(0, &format!("backup verify rotated --covers {url} --old-key {key}"), "only the ledger");
    }

    /// After a restore, each of its tokens has the same rights, and the revoked ones have none.
    fn check_users(&self) {
        let backups = self.unpack(BACKUPS);
        let data = self.unpack(DATA);
        let cluster = restore_with(&backups.path("plain"), &configuration(1, &[&[1], &[1]]), None);
        let api = Api::new(&cluster);
        let mut checked = 0;
        for step in self.steps(DATA_ONLY) {
            let Some(file) = step.token_file() else { continue };
            fs::copy(data.path(file), cluster.scratch.path(file)).unwrap();
            step.run(&cluster, &api);
            checked += 1;
        }
        assert!(checked > 0, "no stored request depends on its user");
    }
}

/// The users of a restored cluster, since the backup of a cluster without TLS has none.
const USERS: &str = r#"
[[user]]
name = "owner"
roles = ["manager", "importer", "operator", "forcer", "admin"]
keys = "all"
"#;

/// Restores a backup into a new cluster of this shape, with HTTP. `backup` is its path, and any options for it.
fn restore(backup: &str, shape: &str) -> TestCluster {
    restore_with(backup, shape, Some(USERS))
}

/// As [`restore`], with these users instead of the backup's.
fn restore_with(backup: &str, shape: &str, users: Option<&str>) -> TestCluster {
    let scratch = ScratchDir::new("shape");
    scratch.file("shape.toml", shape);
    let mut line = format!("--config shape.toml backup restore {backup} --prepare new.toml");
    if let Some(users) = users {
        scratch.file("users.toml", users);
        line += " --access users.toml";
    }
    let prepared = scratch.run(&line.split(' ').collect::<Vec<_>>());
    assert!(prepared.status.success(), "{prepared:?}");
    TestCluster::restored_with_http("restored", &fs::read_to_string(scratch.path("new.toml")).unwrap(), backup)
}

fn read_json(path: &Path) -> Value {
    serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap()
}

fn today(file: &str) -> Value {
    read_json(&Path::new(ROOT).join(file))
}

/// Archives keep hard links, empty folders and permissions, and shrink the log's preallocated segments.
fn tar(directory: &ScratchDir, mode: &str, archive: &Path, more: &[&str]) {
    let output = Command::new("tar").arg(mode).arg(archive).args(more).current_dir(&directory.0).output();
    assert!(
        output.as_ref().is_ok_and(|output| output.status.success()),
        "tar {mode} {}: {output:?}",
        archive.display()
    );
}

fn await_expiry(api: &Api, hold: &str) {
    wait_until("the hold expires", || api.transaction(hold).assert_status(200).json["hold"]["state"] == "expired");
}

/// The bytes that the target of [`MOVE`] has acknowledged; `None` unless it is being copied.
fn copied_bytes(cluster: &mut TestCluster) -> Option<u64> {
    let leader = cluster.leader(2);
    let OperatorAnswer::Moves(page) = cluster.try_ask(leader, GroupId(2), OperatorCall::Moves(NoArguments {}))? else {
        return None;
    };
    page.moves.iter().find(|status| status.phase == MovePhase::Copying).map(|status| status.bytes)
}

#[test]
fn every_release_is_recorded() {
    let changelog = fs::read_to_string(Path::new(ROOT).join("CHANGELOG.md")).unwrap();
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## ")?.split(' ').next());
    // A version such as 0.5.0-dev is not a release.
    let is_release = |version: &&str| version.chars().all(|c| c.is_ascii_digit() || c == '.');
    let this_minor = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"), ".");
    for version in headings.chain([VERSION]).filter(is_release) {
        let release = Release::of(version);
        assert!(release.0.is_dir(), "tests/releases/{version} is missing; in that version, run `{RECORD}`");
        assert!(
            release.upgrades_in_place() || !version.starts_with(this_minor),
            "only a minor release may refuse the data directories of {version}"
        );
    }
}

#[test]
fn the_data_directories_of_every_release_give_the_same_answers_or_are_refused_untouched() {
    Release::each(|release| {
        if release.upgrades_in_place() {
            states::check(release);
            release.check_data();
        } else {
            refusals::check_data(release);
        }
    });
}

#[test]
fn the_backups_of_every_release_are_restored() {
    Release::each(Release::check_backups);
}

#[test]
fn the_keys_of_a_backup_without_revisions_have_revision_1() {
    let backups = Release::of("0.4.0").unpack(BACKUPS);
    let cluster = restore(&backups.path("plain"), &configuration(1, &[&[1], &[1]]));
    let listed = crate::shell::objects(&cluster.run_cli(0, "kv list --output json"));
    assert!(listed.iter().all(|row| row["revision"] == "1" && row["expires_at"].is_null()), "{listed:?}");
    for (key, value) in [("greeting/1", "hello"), ("greeting/2", "hello"), ("count", "2")] {
        assert!(listed.iter().any(|row| row["key"] == key && row["value"] == value), "{key} is not in {listed:?}");
    }
    cluster.run_cli(0, "kv put greeting/1 goodbye --if-revision 1");
    cluster.assert_cli(1, "kv put greeting/1 again --if-revision 1", "now has the value `goodbye`");
    cluster.run_cli(0, "kv del greeting/2 --if-revision 1");
    cluster.assert_cli(1, "kv get greeting/2", "does not exist");
    cluster.run_cli(0, "cluster audit");
}

#[test]
fn the_users_of_every_release_are_restored() {
    Release::each(Release::check_users);
}
