//! The load generator as a new user meets it. No result depends on the machine's speed.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use drachma::local::ports;
use serde_json::Value;

fn bench(directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_drachma-bench"));
    command.env_remove("DRACHMA_CONFIG").env_remove("DRACHMA_ENDPOINTS").env_remove("DRACHMA_IDENTITY");
    command.args(arguments.split_whitespace()).current_dir(directory).output().unwrap()
}

/// The arguments that a failed command suggests.
#[track_caller]
fn suggestion(output: &Output, status: i32) -> String {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{error}");
    error.lines().find_map(|line| line.strip_prefix("  drachma bench ")).expect(&error).to_owned()
}

#[test]
fn the_suggested_run_is_measured_audited_and_drawn() {
    let scratch = tempfile::tempdir().unwrap();
    let suggested = suggestion(&bench(scratch.path(), ""), 2);
    // A count in place of the duration, so that a slow machine does the same work.
    let (run, _) = suggested.split_once(" --duration").unwrap();
    let options = "--count 200 --ramp-up 0s --warmup 0s --deadline 60s --seed 1 --json load.json --html load.html";
    let output = bench(scratch.path(), &format!("{run} {options}"));
    assert!(output.status.success(), "{output:?}");
    let read = |file| fs::read_to_string(scratch.path().join(file)).unwrap();
    let result: Value = serde_json::from_str(&read("load.json")).unwrap();
    assert!(result["outcomes"]["committed"].as_u64().unwrap() >= 200, "{result}");
    assert!(result["audit"]["acknowledged"].as_u64().unwrap() >= 200, "{result}");
    assert_eq!(result["audit"]["verdict"], "clean");
    assert!(read("load.html").contains("acknowledged writes checked"));
}

#[test]
fn without_a_workload_or_a_cluster_it_says_what_to_type() {
    let scratch = tempfile::tempdir().unwrap();
    let first_run = suggestion(&bench(scratch.path(), ""), 2);
    for incomplete in ["run", "run --embedded", "transfer"] {
        assert_eq!(suggestion(&bench(scratch.path(), incomplete), 2), first_run);
    }

    let reserved = ports::reserve(1, 0).unwrap();
    let address = format!("127.0.0.1:{}", reserved.ports[0]);
    let config = format!("[[node]]\nid = 'n1'\naddress = '{address}'\n[[group]]\nid = 'g1'\nnodes = ['n1']");
    for (file, option) in [("other.toml", "--config other.toml"), ("cluster.toml", "")] {
        fs::write(scratch.path().join(file), &config).unwrap();
        let output = bench(scratch.path(), &format!("run transfer --deadline 100ms {option}"));
        assert_eq!(suggestion(&output, 3), first_run);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(&address) && error.contains("`drachma up --detach`"), "{error}");
    }
}

#[test]
fn an_unwritable_report_is_refused_before_a_cluster_starts() {
    let scratch = tempfile::tempdir().unwrap();
    for command in ["run payments --embedded --data data", "replication", "scale"] {
        let output = bench(scratch.path(), &format!("{command} --html missing/load.html"));
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("cannot write missing/load.html"), "{output:?}");
    }
    assert!(!scratch.path().join("data").exists());
}

#[test]
fn a_temporary_cluster_never_erases_a_directory() {
    let scratch = tempfile::tempdir().unwrap();
    let books = scratch.path().join("data/n1/books");
    fs::create_dir_all(&books).unwrap();
    let output = bench(scratch.path(), "run bank --embedded --data data");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("data is not empty") && books.exists(), "{output:?}");
}
