//! Commands that would do harm later, or elsewhere than they say, are refused; and errors name their true cause.

use std::fs;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::message::operator::OperatorCall;
use drachma_tls::{Authority, Domain, files};

use super::commands::UserDirectory;
use super::{N1, assert_refused, one_node};
use crate::support::tls::TLS;
use crate::support::{TestCluster, configuration, text, wait_until};

#[test]
fn no_change_of_certificates_costs_a_majority() {
    const REFUSAL: &str = "g1 would have no majority";
    let mut cluster = TestCluster::secure("needed-certificates", &[]);
    let [first, second] = ["n1", "n2"].map(|node| cluster.local.tls().serial(node).unwrap());
    let both = cluster.edited_access(|list| format!("{list}[[node]]\nid = 'n1'\nrevoked = ['{first}', '{second}']\n"));
    cluster.assert_cli(1, &both, REFUSAL);

    let old_file = fs::read_to_string(cluster.identity("n1")).unwrap();
    cluster.run_cli(0, "access cert renew n1");
    wait_until("n1 uses its new file", || cluster.counter(N1, "tls_reloads") == 1);
    cluster.run_cli(0, &format!("access cert revoke n1 --serial {first}"));
    let foreign = Authority::generate().unwrap().node(&Domain::default(), N1, 1).unwrap();
    for (file, why) in [(old_file, "is revoked: get a new one"), (foreign, "changes the CA in one step")] {
        files::write(&cluster.identity("n1"), &file).unwrap();
        wait_until("n1 refuses the file", || cluster.log(N1).contains(why));
    }
    cluster.assert_cli(1, "cluster rolling-restart n1 --command false --wait 1ms", "would not come back");

    cluster.local.kill(NodeId(3)).unwrap();
    cluster.assert_cli(1, &format!("access cert revoke n1 --serial {second}"), REFUSAL);
    cluster.assert_serves(1);
    // Without the placement group it would be revoked directly, and n2 could not return.
    cluster.local.kill(NodeId(2)).unwrap();
    cluster.assert_cli(1, "access cert revoke n2", REFUSAL);
}

#[test]
fn a_majority_is_only_stopped_on_purpose_and_a_revocation_without_it_outlasts_the_cluster() {
    let home = UserDirectory::new("needed-nodes", &(configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + TLS));
    let refused = |line: &str, status, why| home.scratch.refused(&line.split(' ').collect::<Vec<_>>(), status, &[why]);
    home.run("up --detach");
    home.run("access cert user till --role poster");
    for line in ["cluster init", "node start n1 --timeout 100ms", "node stop n1"] {
        refused(&format!("{line} --identity data/tls/till.pem"), 1, "needs the permission operate");
    }
    refused("node stop n2,n3 --timeout 2s", 1, "would cost a majority");
    home.run("node stop n3 --timeout 30s");
    refused("node stop n2 --timeout 2s", 1, "would cost a majority");
    home.run("node stop n2 --allow-downtime");
    refused("group member replace-disk n2 --discard --timeout 1s", 3, "n2");
    assert!(!home.scratch.0.join("data/n2.discarded-1").exists());

    refused("access cert revoke till --timeout 2s", 3, "directly: in force on 1 of 3 nodes");
    for line in ["node stop n1", "down", "up --detach --fresh --yes"] {
        home.run(line);
    }
    home.assert_refused("access whoami --identity data/tls/till.pem", "is revoked in the access list");
}

#[test]
fn a_leader_that_cannot_get_the_list_hands_over_to_a_voter_that_has_it() {
    let nodes = configuration(4, &[&[1, 2, 3], &[4]]).replace("[placement]\n", "[placement]\nnodes = ['n4']\n");
    let cluster = TestCluster::start("outdated-leader", &(nodes + TLS + "[chaos]\nallowed = true\n"));
    cluster.run_cli(0, "leader move g1 n1");
    let links = vec![LinkFaults { to: N1, cut: true, ..LinkFaults::default() }];
    cluster.ask(NodeId(4), GroupId::NONE.0, OperatorCall::Faults(FaultsCall { links, ..FaultsCall::default() }));
    cluster.cli(&["access", "cert", "user", "till", "--role", "poster", "--timeout", "3s"]);
    // n1 does not know this user.
    cluster.run_cli(0, &format!("transfer 1 2 1 --identity {}", cluster.identity("till").display()));
}

#[test]
fn a_removed_user_gets_a_clear_error_and_adding_it_again_keeps_its_revocations() {
    let cluster = TestCluster::start("removed-user", &one_node());
    cluster.assert_cli(
        2,
        "access cert user tenant --role admin,manager --ledgers 1 --names tenant",
        "cannot restrict tenant",
    );
    cluster.assert_cli(2, "access token create tenant --role operator,poster --keys shop", "cannot restrict tenant");
    assert!(!cluster.identity("tenant").exists());

    cluster.add_users(&["copier --role backup"]);
    fs::copy(cluster.identity("copier"), cluster.identity("stolen")).unwrap();
    cluster.run_cli(0, "access cert revoke copier");
    cluster.run_cli(0, "access cert renew copier");
    cluster.run_cli(0, "transfer 1 2 1");
    let spawn =
        |line: &str| cluster.spawn(&format!("{line} --timeout 5s --identity {}", cluster.identity("copier").display()));
    cluster.run_cli(0, "backup saved --create");
    let mut followers = [spawn("changes --follow --output json"), spawn("backup saved --follow")];
    std::io::Read::read_exact(followers[0].stdout.as_mut().unwrap(), &mut [0]).unwrap();
    wait_until("the backup runs", || cluster.scratch.0.join("saved/changes/000000000002").exists());

    cluster.edit_access(|list| list.rsplit_once("[[user]]").unwrap().0.to_owned());
    for follower in followers {
        let output = text(&follower.wait_with_output().unwrap().stderr);
        assert!(
            output.contains("no longer accept your identity") && output.contains("not in the access list"),
            "{output}"
        );
    }
    cluster.add_users(&["copier --role backup"]);
    assert_refused(cluster.connect_with(&cluster.identity("stolen")), "is revoked");
}

#[test]
fn the_configuration_of_another_cluster_does_not_lead_to_the_one_in_the_data_directory() {
    let home = UserDirectory::new("namesake", &one_node());
    home.run("up --detach --port 0");
    home.run("balance 1 --config cluster.toml");
    let own = fs::read_to_string(home.scratch.path("cluster.toml")).unwrap();
    let unused = home.ports.ports[2].to_string();
    home.scratch.file("other.toml", &own.replace(&home.ports.ports[1].to_string(), &unused));
    home.scratch.refused(&["balance", "1", "--config", "other.toml", "--timeout", "1s"], 3, &[&unused]);

    home.scratch
        .file("other.toml", "[cluster]\nname = 'far'\n[[node]]\nid = 'n1'\n[[group]]\nid = 'g1'\nnodes = ['n1']");
    home.assert_refused("down --config other.toml", "not `far`");
}
