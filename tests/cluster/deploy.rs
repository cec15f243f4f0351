//! Runs the commands of `docs/operations/deploy.md` on hosts in namespaces.

use std::process::Command;

use crate::support::{skip, text};

/// The script's exit status if this machine cannot run it.
const SKIPPED: i32 = 77;

#[test]
#[ignore = "slow: ./check.sh slow-clusters"]
fn the_deployment_guide_works_on_separate_hosts() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/hosts/deploy.sh");
    let output = Command::new("bash").args([script, env!("CARGO_BIN_EXE_drachma")]).output().unwrap();
    let printed = text(&output.stdout) + &text(&output.stderr);
    if output.status.code() == Some(SKIPPED) {
        return skip(printed.trim_start_matches("skipped: "));
    }
    assert!(output.status.success() && printed.contains("\nPASSED\n"), "{printed}");
    println!("{printed}");
}
