//! The one way for a Rust test to leave out a check. The test programs of `bench` and the simulator include this file,
//! too.

use std::io::Write;

/// Reports that the current test leaves out a check, because this machine lacks a program or a right.
///
/// `check.sh` lists the lines that begin with `skipped: ` at its end, and `check.sh full` fails on them.
pub(crate) fn skip(why: &str) {
    let thread = std::thread::current();
    let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = format!("\nskipped: {}: {why}\n", thread.name().unwrap_or("a test"));
    // Not `eprintln!`, whose output the harness hides if the test passes. One write, so that no other test splits the
    // line.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}
