//! Endless holds, keys and accounts for a group whose nodes each run in a cgroup of 512 MiB.
//!
//! It needs the right to create cgroups below its own, or below `DRACHMA_CGROUP`, and takes minutes.
//! `./check.sh memory` runs it with a release build as `DRACHMA_NODE`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_client::Status;
use drachma_protocol::ids::{AccountId, NodeId, TransferId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, ReplicaStatus};
use drachma_protocol::model::{Key, NewAccount, Operation, PlaceHold, Put, Reason, ReleaseHold, Transaction, Value};

use crate::support::{BINARY, ScratchDir, TIMEOUT, TestCluster, skip, text, transfer};

const LIMIT: u64 = 512 << 20;
const CLUSTER: &str = "[[node]]\nid = 'n1'\n[[node]]\nid = 'n2'\n[[node]]\nid = 'n3'\n[[group]]\nid = 'g1'\nnodes = ['n1', 'n2', 'n3']\n\
                       [data_set]\naccounts = 100\ninitial_balance = 1000000000\n[timers]\nleader_timeout = '2s'\n";
/// Limits so high that only a node's check of its own memory can stop a flood.
const NO_LIMITS: &str = "[limits]\naccounts = 1000000000\nholds = 1000000000\nkey_bytes = 100000000000\n";
/// Operations in a transaction, and transactions under way.
const SIZE: u128 = 500;
const UNDER_WAY: u128 = 8;
/// The rounds for which the flood continues once nothing commits.
const REFUSED_ROUNDS: u32 = 5;
/// The ids of releases begin here, above those of the flood.
const RELEASES: u128 = 1 << 64;

/// A cgroup for each node, which is removed when this is dropped.
struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    fn create() -> std::io::Result<Cgroups> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let find =
            |mark: &str, mount: &str| own.lines().find_map(|line| Some(format!("{mount}{}", line.split_once(mark)?.1)));
        let own = find(":memory:", "/sys/fs/cgroup/memory").or_else(|| find("0::", "/sys/fs/cgroup"));
        let parent = PathBuf::from(std::env::var("DRACHMA_CGROUP").ok().or(own).unwrap_or_default());
        let mut cgroups = Cgroups(Vec::new());
        for node in 1..=3 {
            let path = parent.join(format!("drachma-{}-n{node}", std::process::id()));
            fs::create_dir(&path)?;
            cgroups.0.push(path.clone());
            let file = ["memory.max", "memory.limit_in_bytes"]
                .map(|name| path.join(name))
                .into_iter()
                .find(|file| file.exists());
            fs::write(file.ok_or(std::io::ErrorKind::Unsupported)?, LIMIT.to_string())?;
        }
        Ok(cgroups)
    }

    /// A program that runs a node in its cgroup, as if that were its machine.
    fn launcher(&self, scratch: &ScratchDir) -> PathBuf {
        let node = std::env::var("DRACHMA_NODE").unwrap_or_else(|_| BINARY.to_owned());
        let prefix = self.0[0].to_str().unwrap().trim_end_matches("n1");
        let script = format!(
            "#!/bin/sh\n[ \"$1\" != node ] || echo $$ >'{prefix}'\"$3\"/cgroup.procs || exit\nunset {}\nexec '{node}' \"$@\"\n",
            drachma::local::NODES_VARIABLE
        );
        let path = PathBuf::from(scratch.file("node.sh", &script));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        for path in &self.0 {
            drop(fs::remove_dir(path));
        }
    }
}

fn hold(number: u128) -> Operation {
    Operation::Hold(PlaceHold { transfer: transfer(number, 1 + number % 50, 51 + number % 47, 1), timeout: None })
}

fn key(number: u128) -> Key {
    Key::new(format!("{number:x}")).unwrap()
}

fn put<const BYTES: usize>(number: u128) -> Operation {
    Operation::Put(Put::new(key(number), Value::new(vec![b'x'; BYTES]).unwrap()))
}

fn account(number: u128) -> Operation {
    Operation::Create(NewAccount::new(AccountId(number), 1))
}

fn resident(cluster: &TestCluster, node: NodeId) -> u64 {
    let OperatorAnswer::NodeStatus(status) = cluster.ask(node, 0, OperatorCall::NodeStatus(NoArguments {})) else {
        panic!()
    };
    assert_eq!(status.memory.budget, LIMIT, "{node} has found its cgroup");
    status.memory.resident
}

/// Floods a new cluster until nothing commits, and for a while longer. `reason` is the rejection expected from a
/// configured limit. With `None` the limits are lifted, and the flood runs until memory is full.
fn flood(launcher: &Path, what: &str, operation: fn(u128) -> Operation, reason: Option<Reason>) {
    let mut cluster =
        TestCluster::start_as(launcher, "memory", &[CLUSTER, if reason.is_some() { "" } else { NO_LIMITS }].concat());
    let send = |cluster: &TestCluster, id, operations, deadline| {
        let client = cluster.client.clone();
        let transaction = Transaction::new(TransferId(id), Vec::new(), operations);
        cluster.runtime.spawn(async move { client.transact(&transaction, Some(deadline)).await.status })
    };
    let commits = |cluster: &TestCluster, id, operations| {
        cluster.block_on(send(cluster, id, operations, TIMEOUT)).unwrap() == Status::Committed
    };
    assert!(commits(&cluster, 10, vec![hold(1), hold(2), put::<1>(1)]));
    let warning = if reason.is_some() { "near_limit" } else { "memory_low" };
    let problems = |cluster: &TestCluster| text(&cluster.cli(&["cluster", "health"]).stdout);
    let mut last_id = 1 << 20;
    let mut refused = 0;
    let mut most = 0;
    let started_at = Instant::now();
    let mut committed_ids = Vec::new();
    let mut is_warned = false;
    // A limit rejects at once and finally. A node that is out of memory does not, so clients retry until their
    // deadline.
    let deadline = if reason.is_some() { TIMEOUT } else { Duration::from_secs(1) };
    while refused < REFUSED_ROUNDS {
        assert!(started_at.elapsed() < 10 * TIMEOUT, "{what}: nothing is refused");
        let ids = (last_id + SIZE + 1..).step_by(SIZE as usize + 1);
        let sent: Vec<_> = (0..UNDER_WAY)
            .map(|_| {
                last_id += SIZE + 1;
                send(&cluster, last_id, (1..=SIZE).map(|offset| operation(last_id + offset)).collect(), deadline)
            })
            .collect();
        let statuses: Vec<_> = sent.into_iter().map(|task| cluster.block_on(task).unwrap()).collect();
        let is_rejected = |status: &Status| Some(*status) == reason.map(Status::Rejected);
        let is_expected = |status: &Status| !status.is_final() || *status == Status::Committed || is_rejected(status);
        assert!(statuses.iter().all(is_expected), "{what}: {statuses:?}");
        // The last fifth of a limit takes several rounds, so the warning was seen after an earlier one.
        assert!(is_warned || !statuses.iter().any(is_rejected), "{what}: a rejection before the warning");
        let committed = statuses.iter().filter(|status| **status == Status::Committed).count();
        committed_ids
            .extend(statuses.iter().zip(ids).filter(|(status, _)| **status == Status::Committed).map(|(_, id)| id));
        most = cluster.nodes().into_iter().map(|node| resident(&cluster, node)).fold(most, u64::max);
        let needs_report = if reason.is_some() { !is_warned } else { committed == 0 };
        let report = if needs_report { problems(&cluster) } else { String::new() };
        is_warned |= report.contains(warning);
        // A slow round is no refusal.
        let is_refused =
            if reason.is_some() { statuses.iter().all(is_rejected) } else { report.contains("memory_full") };
        // One allocation may cross both memory thresholds, so this warning may come with the first refusal, but no
        // later.
        assert!(is_warned || !is_refused, "{what}: a refusal without a warning: {report}");
        refused = if is_refused { refused + 1 } else { 0 };
    }
    assert!(problems(&cluster).contains(warning), "{what}: {}", problems(&cluster));

    // Operations that free memory must still commit.
    let release = |number| {
        let Operation::Hold(PlaceHold { transfer, .. }) = hold(number) else { unreachable!() };
        let id = TransferId(RELEASES + number);
        let pending = transfer.id;
        Operation::Release(ReleaseHold { id, pending, debit: transfer.debit, credit: transfer.credit })
    };
    assert!(
        commits(&cluster, 11, vec![release(1)]) && commits(&cluster, 12, vec![Operation::Delete(key(1))]),
        "{what}"
    );
    // The state must also fit when it is loaded again.
    let leader = cluster.leader(1);
    cluster.local.kill(leader).unwrap();
    cluster.start_node(leader);
    assert!(commits(&cluster, 13, vec![release(2)]), "{what}");
    assert!(cluster.nodes().into_iter().all(|node| cluster.local.is_running(node)), "{what}: a node has ended");
    let ReplicaStatus { used, holds, .. } = cluster.replica(leader, 1);
    let accounts = used.accounts;
    let holds = holds.open;
    let bytes = used.key_bytes;
    let most = most >> 20;
    println!(
        "{what}: refused at {accounts} accounts, {holds} holds, {bytes} bytes of keys; at most {most} MiB resident"
    );
    if matches!(operation(1), Operation::Hold(_)) {
        // Oldest first, so that the table cannot just shrink at its end.
        for id in committed_ids {
            assert!(
                commits(&cluster, RELEASES + id, (1..=SIZE).map(|offset| release(id + offset)).collect()),
                "{what}"
            );
        }
        let payment = Operation::Transfer(transfer(15, 1, 2, 1));
        assert!(commits(&cluster, 14, vec![payment, hold(3)]), "{what}: payments do not resume");
    }
}

#[test]
#[ignore = "needs cgroups, and takes minutes: ./check.sh memory"]
fn a_flood_in_512_mib_gets_a_warning_and_then_refusals_and_ends_no_node() {
    let cgroups = match Cgroups::create() {
        Ok(cgroups) => cgroups,
        Err(error) => return skip(&format!("cannot create cgroups with a memory limit ({error}); set DRACHMA_CGROUP")),
    };
    let scratch = ScratchDir::new("memory-launcher");
    let launcher = cgroups.launcher(&scratch);
    let only = std::env::var("DRACHMA_FLOOD_OF").ok();
    for (what, operation, reason) in [
        ("holds", hold as fn(u128) -> Operation, Some(Reason::HoldsLimit)),
        ("keys", put::<1000>, Some(Reason::KeyBytesLimit)),
        ("small keys", put::<1>, Some(Reason::KeyBytesLimit)),
        ("accounts", account, Some(Reason::AccountsLimit)),
        ("unlimited holds", hold, None),
        ("unlimited keys", put::<1000>, None),
        ("unlimited small keys", put::<1>, None),
        ("unlimited accounts", account, None),
    ] {
        if only.as_ref().is_none_or(|only| only == what) {
            flood(&launcher, what, operation, reason);
        }
    }
}
