//! `drachma run` as a new user meets it: the first example, and the shell between sets.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use crate::support::{ScratchDir, command, text};

/// Runs a command line in the repository's root. Returns standard output, with single blanks between its columns, and
/// standard error.
fn run(line: &str, input: impl Into<Stdio>) -> (String, String) {
    let arguments: Vec<&str> = line.split(' ').collect();
    let output = command(Path::new(env!("CARGO_MANIFEST_DIR")), &arguments).stdin(input).output().unwrap();
    let stdout = text(&output.stdout);
    let stderr = text(&output.stderr);
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    let lines = stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n");
    (lines.collect(), stderr)
}

#[track_caller]
fn assert_in_order(mut text: &str, parts: &[&str]) {
    for part in parts {
        text = text.split_once(part).unwrap_or_else(|| panic!("expected {part:?} in:\n{text}")).1;
    }
}

#[test]
fn the_first_example_needs_no_further_options() {
    let _turn = crate::take_turn();
    let (stdout, _) = run("run --embedded examples/runs/first.csv", Stdio::null());
    assert_in_order(
        &stdout,
        &[
            "3 balance of 1001 g1 5\n",
            "5 kill the first group's leader done\n",
            "7 pay 6 from 1001 to 6001 g1, g3 committed\n",
            "1001 0 2 agree, 1 down\n",
            "6001 20 3 agree\n",
            "8 rows: 5 committed, 1 read, 1 rejected\n",
            "audit: clean; money is conserved, 5 acknowledged, 0 missing, 0 doubled, 0 in doubt, 9 replicas\n",
        ],
    );
}

#[test]
fn commands_work_after_every_set_and_leave_the_results_unchanged() {
    let _turn = crate::take_turn();
    let scratch = ScratchDir::new("runner");
    let input = scratch.file("input", "help\ndb\nstatus\nleader\nlog\nperformance\nbench\nreshard\nnext\n\ndb\n");
    let (stdout, stderr) = run(
        "run --embedded --step examples/runs/sets.csv --expect examples/runs/sets.expected.json",
        File::open(input).unwrap(),
    );
    assert_in_order(&stderr, &["Set 1 is done; n2 is down.", "Set 2 is done; n4 is down.", "Set 3 is done."]);
    assert_in_order(
        &stdout,
        &[
            "db, status, leader, log, performance, bench, reshard",
            // db
            "\n1001 5 down 5\n",
            // status
            "\ng1 n2 down",
            // leader
            "group leader ballot",
            // log
            "# g1 on n1\n",
            "Update, 1001, 7>",
            "# g3 on n9\n",
            // performance
            "node request answered rate refused p50 p99 max\nn",
            // bench
            "\nread 120 0 ",
            "\ntransfer within a group 120 0 ",
            "\ntransfer across groups 120 0 ",
            // reshard
            "account from to transfers\n",
            "Across groups: 56 % now, 0 % afterwards",
            // The last row, and db after it.
            "balance of 3001 g2 7\n",
            "\n1001 10 10 10\n",
            "audit: clean; money is conserved, 8 acknowledged",
        ],
    );
}
