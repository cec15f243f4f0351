//! Data directories that belong to another node.

use std::path::Path;
use std::process::Stdio;

use drachma::local::ports;

use crate::support::{KillOnDrop, ScratchDir, command, content, wait_until};

/// A configuration of two nodes with a group each. The port does not affect the cluster's identity.
fn text(port: u16, name: &str, balance: u32) -> String {
    let mut text = format!("[cluster]\nname = \"{name}\"\nbase_port = {port}\n");
    for n in [1, 2] {
        text += &format!("[[node]]\nid = \"n{n}\"\n[[group]]\nid = \"g{n}\"\nnodes = [\"n{n}\"]\n");
    }
    text + &format!("[data_set]\naccounts = 20\ninitial_balance = {balance}\n")
}

/// Both nodes, formatted in `data`.
fn formatted_nodes(name: &str) -> ScratchDir {
    let scratch = ScratchDir::new(name);
    scratch.file("cluster.toml", &text(free_port(), "one", 10));
    scratch.initialize();
    scratch
}

/// The first of two ports that stay free until the tests have ended.
fn free_port() -> u16 {
    let taken = ports::reserve(2, std::process::id().into()).unwrap();
    let first = taken.ports[0];
    std::mem::forget(taken);
    first
}

fn copy(from: &Path, to: &Path) {
    for (path, bytes) in content(from) {
        let target = to.join(path.strip_prefix(from).unwrap());
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        std::fs::write(target, bytes).unwrap();
    }
}

/// Refused with exit status 2, and not a byte has changed.
#[track_caller]
fn assert_refused(scratch: &ScratchDir, arguments: &[&str], parts: &[&str]) {
    let before = scratch.content();
    scratch.refused(arguments, 2, parts);
    assert!(scratch.content() == before, "{arguments:?} has changed something");
}

const N1: &[&str] = &["node", "--id", "n1"];

#[test]
fn the_directory_of_another_cluster_is_refused() {
    let scratch = formatted_nodes("other-cluster");
    scratch.file("other.toml", &text(free_port(), "other", 10));
    let names = ["configuration of cluster `other`, but", "data/n1 belongs to cluster `one`"];
    assert_refused(&scratch, &["node", "--id", "n1", "--config", "other.toml"], &names);
    assert_refused(&scratch, &["up", "--detach", "--config", "other.toml"], &names);
}

/// Editing the configuration file does not change the identity of an existing cluster, for nodes or for clients.
#[test]
fn an_edited_configuration_locks_out_no_node_or_client() {
    let scratch = formatted_nodes("edited");
    let port = free_port();
    let output = |arguments: &[&str]| {
        let output = scratch.run(arguments);
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {printed}");
        (String::from_utf8(output.stdout).unwrap(), printed)
    };
    scratch.file("cluster.toml", &text(port, "one", 11).replace("[\"n2\"]", "[\"n1\", \"n2\"]"));
    let (_, printed) = output(&["up", "--detach", "--timeout", "30s"]);
    for part in [
        "warning: cluster.toml: only addresses",
        "  - data set of 20 accounts with 10 each\n",
        "  + data set of 20 accounts with 11 each\n",
        "  - group g2 of n2\n",
        "  + group g2 of n1 n2\n",
    ] {
        assert!(printed.contains(part), "{printed}");
    }
    assert_eq!(output(&["balance", "1"]).0, "10\n");
    // A client that does not find the directories knows only the name.
    assert_eq!(output(&["balance", "1", "--data", "elsewhere"]).0, "10\n");
    scratch.file("other.toml", &text(port, "other", 10));
    scratch.refused(&["balance", "1", "--config", "other.toml"], 2, &["belong to cluster `one`, not to `other`"]);
    // A node whose disk was replaced gets the cluster id and the bootstrap settings from the others, not from the file.
    output(&["node", "stop", "n1", "--allow-downtime"]);
    std::fs::remove_dir_all(scratch.0.join("data/n1")).unwrap();
    let _n1 = KillOnDrop(command(&scratch.0, N1).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    wait_until("n1 has a directory", || scratch.0.join("data/n1/identity").exists());
    let bootstrapped = |node: &str| {
        let text = std::fs::read_to_string(scratch.0.join("data").join(node).join("identity")).unwrap();
        let cluster = text.lines().find(|line| line.starts_with("cluster ")).unwrap().to_owned();
        (cluster, text.split_once("founding").unwrap().1.to_owned())
    };
    let balance = "initial_balance = \"10\"";
    assert!(bootstrapped("n1").0 == bootstrapped("n2").0 && bootstrapped("n1").1.contains(balance));
    scratch.refused(&["down"], 1, &["still running, but not as a process of `drachma up`: n1"]);
}

#[test]
fn the_directory_of_another_node_is_refused() {
    let scratch = formatted_nodes("other-node");
    std::fs::remove_dir_all(scratch.0.join("data/n1")).unwrap();
    copy(&scratch.0.join("data/n2"), &scratch.0.join("data/n1"));
    assert_refused(&scratch, N1, &["data/n1: belongs to n2, not to n1"]);
    let before = content(&scratch.0.join("data/n1"));
    scratch.refused(&["up", "--detach", "--timeout", "30s"], 2, &["n1 did not start", "belongs to n2, not to n1"]);
    assert_eq!(content(&scratch.0.join("data/n1")), before);
}

#[test]
fn a_directory_that_is_missing_empty_or_something_else_does_not_start() {
    let scratch = formatted_nodes("empty");
    let n1 = scratch.0.join("data/n1");
    std::fs::remove_dir_all(&n1).unwrap();
    assert_refused(&scratch, &["up", "--detach"], &["found data of n2, but none of n1"]);
    std::fs::create_dir(&n1).unwrap();
    assert_refused(&scratch, &["up", "--detach"], &["found data of n2, but none of n1"]);
    assert!(n1.is_dir());
    std::fs::write(n1.join("holiday.jpg"), "not a log").unwrap();
    assert_refused(&scratch, N1, &["data/n1: not a data directory"]);
}

#[test]
fn a_formatted_directory_is_not_formatted_again() {
    let scratch = formatted_nodes("again");
    assert_refused(&scratch, &["node", "--id", "n1", "--format"], &["has no --format"]);
}

#[test]
fn a_damaged_identity_is_refused() {
    let scratch = formatted_nodes("identity");
    let path = scratch.0.join("data/n1/identity");
    let good = std::fs::read(&path).unwrap();
    for (place, bytes) in [("flipped", flipped(&good)), ("cut", good[..good.len() / 2].to_vec()), ("empty", Vec::new())]
    {
        std::fs::write(&path, bytes).unwrap();
        println!("{place}");
        assert_refused(
            &scratch,
            N1,
            &["data/n1/identity: ", "the node cannot use its data directory without this file"],
        );
    }
}

#[test]
fn a_directory_of_another_version_is_refused_and_fresh_replaces_it() {
    let scratch = formatted_nodes("version");
    let path = scratch.0.join("data/n1/identity");
    let other = std::fs::read_to_string(&path).unwrap().replacen("format 8.", "format 9.", 1);
    std::fs::write(&path, &other).unwrap();
    let advice = ["written by another version of Drachma, in format 9", "`drachma up --fresh`"];
    assert_refused(&scratch, N1, &advice);
    scratch.refused(&["up", "--detach"], 2, &advice);
    let fresh = command(&scratch.0, &["up", "--detach", "--fresh", "--yes"]).output().unwrap();
    assert!(fresh.status.success(), "{fresh:?}");
    let down = command(&scratch.0, &["down"]).output().unwrap();
    assert!(down.status.success(), "{down:?}");
}

fn flipped(good: &[u8]) -> Vec<u8> {
    let mut bad = good.to_vec();
    let middle = bad.len() / 2;
    bad[middle] ^= 1;
    bad
}

#[test]
fn a_directory_in_use_is_refused_with_the_process_that_uses_it() {
    let scratch = formatted_nodes("in-use");
    let mut first = command(&scratch.0, N1).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut ready = String::new();
    let out = first.stdout.take().unwrap();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(out), &mut ready).unwrap();
    assert!(ready.starts_with("ready n1 "), "{ready}");
    let address = format!("127.0.0.1:{}", free_port());
    let holder = format!("in use by process {}", first.id());
    scratch.refused(&["node", "--id", "n1", "--address", &address], 2, &["data/n1/lock", &holder]);
    assert_eq!(first.try_wait().unwrap(), None, "the node that uses it continues");
    first.kill().unwrap();
    first.wait().unwrap();
}
