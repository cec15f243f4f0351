//! The users in backups: no restore or recovery revives a revoked token or certificate. And the rights of a backup's
//! own user.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use drachma::local::data;
use drachma_client::Status;
use drachma_protocol::ids::GroupId;
use drachma_protocol::log::proof::MarkProof;
use drachma_protocol::message::members::ClaimsCall;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_tls::files;

use super::access::status;
use super::{N1, one_node};
use crate::support::{TIMEOUT, TestCluster, configuration, content, text, transfer, wait_until};

/// A cluster that has made a payment, and three tokens of one user.
fn start_cluster(name: &str) -> (TestCluster, [String; 3]) {
    let cluster = TestCluster::with_http(name, &configuration(1, &[&[1], &[1]]));
    let tokens = cluster.tokens(["shop --role poster", "shop", "shop"]);
    let paid = cluster.block_on(cluster.client_as("owner").transfer(transfer(7, 1, 1001, 1), None));
    assert_eq!(paid.status, Status::Committed);
    (cluster, tokens)
}

/// Revokes the second token in the list, and the third directly.
fn revoke(cluster: &TestCluster, [_, listed, direct]: &[String; 3]) {
    cluster.revoke_directly(direct);
    cluster.run_cli(0, &format!("access token revoke {listed}"));
}

/// Prepares a cluster with TLS. Returns the command's remarks, and the new configuration if there is one.
fn prepare(cluster: &TestCluster, options: &str) -> (String, Option<String>) {
    cluster.scratch.file("shape.toml", &one_node());
    let line = format!("--config shape.toml backup restore {options} --prepare new.toml");
    let output = cluster.scratch.run(&line.split(' ').collect::<Vec<_>>());
    let written = fs::read_to_string(cluster.scratch.path("new.toml")).ok();
    if let Ok(file) = fs::metadata(cluster.scratch.path("new.toml")) {
        assert_eq!(file.mode() & 0o777, 0o600);
    }
    assert_eq!(output.status.success(), fs::remove_file(cluster.scratch.path("new.toml")).is_ok(), "{output:?}");
    (text(&output.stderr), written)
}

fn statuses(cluster: &TestCluster, tokens: &[String; 3]) -> [u16; 3] {
    tokens.each_ref().map(|token| status(cluster, N1, token))
}

#[test]
fn a_restore_to_an_earlier_moment_has_the_newest_users_of_a_continuous_backup() {
    let (old, tokens) = start_cluster("users-followed");
    old.add_users(&["copier --role backup", "viewer --role reader --keys all"]);
    let backup = format!("{} --key {}", old.scratch.path("saved"), old.scratch.file("key", &"7".repeat(64)));
    let as_user = |user| format!("backup {backup} --identity {}", old.identity(user).display());
    old.assert_cli(1, &(as_user("viewer") + " --create"), "needs the role backup");
    old.run_cli(0, &(as_user("copier") + " --create"));
    let outdated = prepare(&old, &backup).1.unwrap();

    let objects = || content(&old.scratch.0.join("saved"));
    let verified = || old.run_cli(0, &format!("backup verify {backup}"));
    let before = verified().lines().last().unwrap().to_owned();
    let mut follower = old.spawn(&format!("{} --follow --timeout 30s", as_user("copier")));
    wait_until("the backup is running", || !verified().contains(&before));
    revoke(&old, &tokens);
    wait_until("it has the new list, although no payment followed", || verified().contains("access list g0/7"));
    follower.kill().and_then(|()| follower.wait()).unwrap();
    assert!(objects().keys().all(|file| !String::from_utf8_lossy(&fs::read(file).unwrap()).contains("copier")));

    old.assert_cli(0, &format!("access export --backup {backup}"), "is only revoked directly");
    assert!(prepare(&old, &format!("{backup} --access data/tls/access.last")).0.contains("is only revoked directly"));
    let (output, prepared) = prepare(&old, &format!("{backup} --before 7"));
    assert!(["g0/7, as of 20", " ago)", "1 direct revocation"].iter().all(|part| output.contains(part)), "{output}");
    let new = TestCluster::restored_with_http("users-restored", &prepared.unwrap(), &backup);
    assert_eq!(statuses(&new, &tokens), [200, 401, 401]);

    old.scratch.file("outdated.toml", &outdated);
    let line = format!("--config outdated.toml backup restore {backup} --into early");
    old.scratch.assert_line(2, &line, "have changed since --prepare");
}

#[test]
fn the_role_backup_stops_a_group_that_went_back_but_no_healthy_one() {
    const G1: GroupId = GroupId(1);
    let (mut cluster, _) = start_cluster("backup-role");
    cluster.add_users(&["copier --role backup", "viewer --role reader --keys all"]);
    let backup = format!("backup saved --identity {}", cluster.identity("copier").display());
    let ask = |cluster: &TestCluster, user: &str, call: OperatorCall| {
        cluster.block_on(cluster.client_as(user).operator(N1, G1, call, TIMEOUT))
    };

    let status = || OperatorCall::ReplicaStatus(NoArguments {});
    assert!(ask(&cluster, "viewer", status()).is_err());
    let Ok(OperatorAnswer::ReplicaStatus(shown)) = ask(&cluster, "copier", status()) else { panic!("no status") };
    let mut forged: MarkProof = *shown.proof.unwrap();
    forged.mark.length = forged.mark.length.plus(1000);
    let claim = ClaimsCall { of_backup: Some(forged.mark), proof: Some(forged.into()), ..ClaimsCall::default() };
    assert!(ask(&cluster, "copier", OperatorCall::Claims(claim)).is_err());
    assert!(cluster.replica(N1, 1).claims.all().is_empty());

    let disk = data::directory(cluster.local.data(), N1);
    let copy = cluster.scratch.0.join("copy");
    cluster.local.stop_all().unwrap();
    assert!(Command::new("cp").arg("-a").args([&disk, &copy]).status().unwrap().success());
    cluster.start_all();
    cluster.run_cli(0, "transfer 1 2 1");
    cluster.run_cli(0, &format!("{backup} --create"));
    cluster.local.stop_all().unwrap();
    fs::remove_dir_all(&disk).unwrap();
    fs::rename(&copy, &disk).unwrap();
    cluster.start_all();

    cluster.assert_cli(2, &backup, "old disks");
    wait_until("the backup has stopped the group", || crate::disks::is_stopped(&cluster, N1, G1));
    let dismissal = ClaimsCall { dismiss: *cluster.replica(N1, 1).claims, ..ClaimsCall::default() };
    assert!(ask(&cluster, "copier", OperatorCall::Claims(dismissal)).is_err());
}

#[test]
fn a_file_overrides_the_list_and_is_required_for_a_backup_without_one() {
    let plain = TestCluster::start("users-none", &configuration(1, &[&[1], &[1]]));
    plain.assert_cli(2, "backup list", "./list");
    plain.run_cli(0, "backup ./list --create");
    plain.run_cli(0, "backup list");
    plain.run_cli(0, "backup saved --create");
    plain.assert_cli(0, "backup verify saved", "20000");
    plain.assert_cli(0, "backup verify saved", "no access list");
    let (output, prepared) = prepare(&plain, "saved");
    assert!(prepared.is_none() && output.contains("--access FILE"), "{output}");

    let (secure, _) = start_cluster("users-overridden");
    secure.run_cli(0, "backup saved --create");
    for cluster in [plain, secure] {
        let with_role = |role: &str| {
            let users = format!("[[user]]\nname = 'chosen'\nroles = ['{role}']\n");
            files::write(&cluster.scratch.0.join("users.toml"), &users).unwrap();
            prepare(&cluster, "saved --access users.toml")
        };
        assert!(with_role("reader").0.contains("needs a user with the role admin"));
        let prepared = with_role("admin").1.unwrap();
        assert!(prepared.contains("chosen") && !prepared.contains("shop"), "{prepared}");
    }
}

#[test]
fn a_recovery_takes_the_newest_users_that_survive_and_never_an_outdated_list() {
    let (mut cluster, tokens) = start_cluster("users-recovered");
    cluster.run_cli(0, "backup earlier --create");
    assert!(!prepare(&cluster, "earlier").0.contains("will admit these"));
    revoke(&cluster, &tokens);
    let output = prepare(&cluster, "earlier").0;
    let revoked = tokens[1].parse::<drachma_tls::Token>().unwrap().digest().id();
    for part in [revoked.as_str(), "access.last", "--access", "another data_dir"] {
        assert!(output.contains(part), "{output}");
    }
    // The recovery must not depend on the rights of any listed user.
    cluster.edit_access(|list| list.replace("\"manager\", ", ""));
    cluster.local.stop_all().unwrap();

    // This machine has seen a revocation that the survivor has missed.
    let last_list = cluster.local.tls().last_list();
    let seen = fs::read_to_string(&last_list).unwrap();
    let serial = "1d".repeat(20);
    files::write(&last_list, &format!("{seen}\n[[revoked]]\nserial = '{serial}'\n")).unwrap();
    let refusal = cluster.run_cli(2, "backup recover --data data/n1 --backup earlier --into new --yes");
    assert!(refusal.contains(&serial) && refusal.contains("--access"), "{refusal}");
    assert!(!cluster.scratch.0.join("new/data").exists());
    files::write(&last_list, &seen).unwrap();

    cluster.assert_cli(
        0,
        "backup recover --data data/n1 --backup earlier --into new --yes",
        "access list g0/6, as of 20",
    );
    let exported = cluster.run_cli(0, "access export --offline new/data/n1");
    let is_listed = |token: String| exported.contains(&token.parse::<drachma_tls::Token>().unwrap().digest().id());
    assert_eq!(tokens.map(is_listed), [true, false, false]);
    assert!(!exported.contains("rescue") && !exported.contains("manager"), "{exported}");

    for name in ["access", "twins/access"] {
        fs::remove_file(cluster.scratch.0.join("data/n1").join(name)).unwrap();
    }
    let again = "backup recover --data data/n1 --backup earlier --into again --yes";
    cluster.assert_cli(2, again, "access list g0/6 is lost");
    cluster.assert_cli(0, &format!("{again} --access data/tls/access.last"), "gets the users of");
}
