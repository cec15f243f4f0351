//! Runs the client library's example on a real cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{ScratchDir, TestCluster, text};

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn the_example_of_the_client_library_moves_money() {
    let example = build(&ScratchDir::new("outside").0);
    let mut cluster = TestCluster::by_range("the_example_of_the_client_library_moves_money");
    let run = || {
        let endpoints = cluster.local.endpoints().join(",");
        let output = Command::new(&example).env("DRACHMA_ENDPOINTS", endpoints).output().unwrap();
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
        text(&output.stdout)
    };
    let first = run();
    assert!(first.contains("before: 10 and 10") && first.contains("committed: "), "{first}");
    assert!(first.contains("after: 0 and 20"), "{first}");
    let second = run();
    assert!(second.contains("rejected: ") && second.contains("exceeds_credits"), "{second}");
    assert!(second.contains("after: 0 and 20"), "{second}");
    let id = first.lines().find_map(|line| line.strip_prefix("committed: ")).unwrap();
    let id = u128::from_str_radix(id, 16).unwrap();
    cluster.verify(&[(crate::support::transfer(id, 1, 2, 10), drachma_client::Status::Committed)]);
}

/// Builds the example as a crate outside the workspace, as a user does: the client library must provide all types that
/// its functions need. Dependencies that are already built for the workspace are reused.
fn build(directory: &Path) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // target/PROFILE/drachma
    let target = Path::new(env!("CARGO_BIN_EXE_drachma")).ancestors().nth(2).unwrap();
    std::fs::copy(root.join("Cargo.lock"), directory.join("Cargo.lock")).unwrap();
    std::fs::copy(root.join("clients/rust/examples/transfer.rs"), directory.join("main.rs")).unwrap();
    std::fs::write(directory.join("Cargo.toml"), MANIFEST.replace("ROOT", root.to_str().unwrap()) + &profile(root))
        .unwrap();
    let status = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--offline", "--target-dir"])
        .arg(target)
        .arg("--config")
        .arg(root.join(".cargo/config.toml"))
        .current_dir(directory)
        .status()
        .unwrap();
    assert!(status.success(), "the example does not build outside the workspace");
    target.join("debug/outside")
}

/// The workspace's profile, so that the C library of TLS is not compiled again.
fn profile(root: &Path) -> String {
    let manifest: toml::Table = std::fs::read_to_string(root.join("Cargo.toml")).unwrap().parse().unwrap();
    let dev = manifest["profile"]["dev"].clone();
    toml::to_string(&BTreeMap::from([("profile", BTreeMap::from([("dev", dev)]))])).unwrap()
}

/// The features of tokio are those of the workspace, so that its build is reused.
const MANIFEST: &str = r#"
[package]
name = "outside"
version = "0.0.0"
edition = "2024"

[[bin]]
name = "outside"
path = "main.rs"

[dependencies]
drachma-client = { path = "ROOT/clients/rust" }
tokio = { version = "1", features = ["rt-multi-thread", "macros", "process", "test-util"] }

[workspace]
"#;
