//! Runs the commands of `docs/guides/deploy.md` on hosts in namespaces, which `hosts.sh` creates.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::rig::text;

/// Own mounts, network and processes: nothing outlasts the command, or changes this machine.
const NAMESPACES: [&str; 6] = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
const PROGRAMS: &str = "bash curl flock ip nft nsenter runuser setpriv setsid timeout useradd";

/// The page's `sh` blocks, and between them the commands in its comments `<!-- test: COMMAND -->`.
fn script(page: &str) -> String {
    let (mut script, mut is_in_block) = (String::new(), false);
    for line in page.lines() {
        let hidden = line.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->"));
        if line.starts_with("```") {
            is_in_block = line == "```sh";
        } else if let Some(command) = hidden.or(is_in_block.then_some(line)) {
            script += &format!("{command}\n");
        }
    }
    script
}

#[test]
fn the_deployment_guide_works_on_separate_hosts() {
    // Some containers allow namespaces, but no bridges or packet filters.
    let probe = format!(
        "for program in {PROGRAMS}; do command -v $program || exit; done; \
         ip link add hub type bridge && ip link add type veth && nft add table inet probe"
    );
    let probe = Command::new("unshare").args(NAMESPACES).args(["sh", "-c", &probe]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        println!("skipped: needs root, network namespaces, and these programs: unshare {PROGRAMS}");
        return;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(root.join("docs/guides/deploy.md")).unwrap();
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).args(["timeout", "600", "bash"]).arg(root.join("tests/all/cluster/hosts.sh"));
    command.arg(root).arg(env!("CARGO_BIN_EXE_drachma")).arg(script(&page)).stdin(Stdio::null());
    command.env_remove("DRACHMA_CONFIG").env_remove("DRACHMA_ENDPOINTS").env_remove("DRACHMA_IDENTITY");
    let output = command.output().unwrap();
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.success() && printed.contains("\nPASSED\n"), "{printed}");
    println!("{printed}");
}
