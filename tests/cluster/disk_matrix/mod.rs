//! The matrix of disk faults. Each trial damages files on up to three nodes, always leaving one good copy of the data,
//! and checks that the cluster repairs itself without an operator.
//!
//! All trials start from a copy of one cluster with history files, snapshots and several log segments.
//! `./check.sh disks` runs them. `DRACHMA_FAULTS` selects some by comma-separated parts of their names, and
//! `DRACHMA_RANDOM_FAULTS` is the number of random ones.

mod accidents;
mod books;
mod damage;
mod faults;
mod sectors;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use drachma::local::data;
use drachma_protocol::ids::NodeId;
use drachma_protocol::rng::Rng;

use crate::disks::{Tmpfs, mount};
use crate::support::tls::TLS;
use crate::support::{ScratchDir, TIMEOUT, TestCluster, configuration, env_number, seed, skip, text, wait_until};
use books::ModelClient;
use damage::InjectedDamage;
use faults::{Accident, DamageKind, Fault, NodeActivity};
use sectors::Disk;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// How a trial ends. Only the first passes.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum TrialOutcome {
    Healed,
    /// A process has ended, or refuses to start.
    NodeDown,
    /// A request gets no final answer.
    GroupDown,
    WrongAnswer,
    /// The damage stays on the disk of a cluster that calls itself healthy.
    Unnoticed,
    /// The cluster serves, but does not become healthy.
    NeedsOperator,
    /// The test itself has failed.
    NotTried,
}

const OUTCOMES: [(TrialOutcome, &str); 7] = [
    (TrialOutcome::Healed, "healed"),
    (TrialOutcome::NodeDown, "node down"),
    (TrialOutcome::GroupDown, "group down"),
    (TrialOutcome::WrongAnswer, "wrong answer"),
    (TrialOutcome::Unnoticed, "harmful and unnoticed"),
    (TrialOutcome::NeedsOperator, "needs an operator"),
    (TrialOutcome::NotTried, "not tried"),
];

/// The result of a step of a trial. An error has the trial's outcome, and the evidence.
type Checked<T = ()> = Result<T, (TrialOutcome, String)>;

/// Two groups on three nodes, whose history files have 64 rows each.
fn settings(snapshot_every_bytes: u64, scrub_every: &str) -> String {
    configuration(3, &[&[1, 2, 3], &[1, 2, 3]])
        + &format!(
            "[chaos]\nallowed = true\nsmall_tables = true\n\
             [storage]\nsegment_bytes = 1048576\nsnapshot_every_bytes = {snapshot_every_bytes}\n\
             scrub_every = \"{scrub_every}\"\n"
        )
}

/// Runs a program that must succeed.
fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", text(&output.stderr));
}

/// A stopped cluster, from which the trials start.
struct Baseline {
    scratch: ScratchDir,
    dates: Vec<String>,
    snapshots: BTreeMap<NodeId, Vec<u8>>,
}

/// Starts a copy of the directories in `data`, on a `disk` if there is one. Only damage makes it take a snapshot.
fn copy_of(data: &Path, disk: Option<&Disk>, scrub_every: &str) -> TestCluster {
    let scratch = ScratchDir::new("disks");
    scratch.file("cluster.toml", &(settings(256 << 20, scrub_every) + TLS));
    let copy = scratch.0.join("data");
    match disk {
        Some(disk) => std::os::unix::fs::symlink(disk.path(), &copy).unwrap(),
        None => std::fs::create_dir(&copy).unwrap(),
    }
    // Unlike the standard library, it keeps hard links.
    run(Command::new("cp").arg("-a").args(["n1", "n2", "n3", "tls"].map(|name| data.join(name))).arg(copy.join(".")));
    TestCluster::resume("disks", scratch)
}

fn directory(cluster: &TestCluster, node: NodeId) -> PathBuf {
    data::directory(cluster.local.data(), node)
}

impl Baseline {
    fn prepare() -> Checked<Baseline> {
        let mut first = TestCluster::with_http("disks", &settings(1 << 20, "6s"));
        let mut books = ModelClient::open(&first);
        let mut snapshots = BTreeMap::new();
        for payments in [20, 480] {
            books.pay(payments)?;
            let applied = NODES.map(|node| first.replica(node, 1).applied.0).into_iter().max().unwrap();
            // Until the log has recorded a new snapshot, the old one stays, and a start goes back to it.
            while NODES.iter().any(|node| damage::snapshot_slots(&directory(&first, *node)).min() < Some(applied)) {
                books.pad();
                // Or the log would grow for as long as a slow disk takes, and every start would replay it.
                wait_until("the snapshots are written", || {
                    !NODES.iter().any(|node| damage::writes_snapshot(&directory(&first, *node)))
                });
            }
            if payments == 20 {
                first.local.stop_all().unwrap();
                snapshots = NODES.map(|node| (node, damage::snapshot_bytes(&directory(&first, node)))).into();
                first.start_all();
            }
        }
        first.local.stop_all().unwrap();

        let mut cluster = copy_of(first.local.data(), None, "6s");
        let mut books = ModelClient::of(&cluster, books.dates);
        let segments = |node: NodeId| damage::segments(&directory(&cluster, node)).len();
        // At least one full segment after every snapshot.
        let wanted = NODES.map(|node| (node, segments(node) + 2));
        while wanted.iter().any(|(node, count)| segments(*node) < *count) {
            books.pay(2)?;
            books.pad();
        }
        cluster.local.stop_all().unwrap();
        Ok(Baseline { scratch: cluster.scratch, dates: books.dates, snapshots })
    }
}

/// One fault, on its own cluster.
struct Trial<'a> {
    base: &'a Baseline,
    fault: &'a Fault,
    disk: Option<&'a Disk>,
    mounted: Vec<Tmpfs>,
    cluster: TestCluster,
    books: ModelClient,
}

impl Trial<'_> {
    fn run(&mut self) -> Checked {
        let state = self.fault.state;
        // The elections and these payments make the files differ from their older versions.
        (0..10).try_for_each(|_| self.books.pay(2))?;
        match state {
            NodeActivity::Stopped | NodeActivity::Late => {
                // Nodes that stop together hand over, and the third might miss entries that the other two then lose.
                self.cluster.local.stop(&NODES[..1]).unwrap();
                self.cluster.local.stop(&NODES[1..]).unwrap();
            }
            NodeActivity::Crashed => {
                self.await_summaries()?;
                self.cluster.local.kill_all(&NODES).unwrap();
            }
            NodeActivity::Running | NodeActivity::Cold => {}
        }

        if let Some((accident, count)) = self.fault.accident {
            self.inject_accident(accident, &NODES[..count])?;
        }
        let inject_on = |(node, harm): (NodeId, _)| {
            damage::inject(self.base, (node, &directory(&self.cluster, node)), harm, self.disk)
        };
        let injected: Vec<InjectedDamage> = NODES.into_iter().zip(&self.fault.damage).map(inject_on).collect();
        if state == NodeActivity::Late {
            self.start(&NODES[..2])?;
            self.books.check_balances_if_served()?;
        }
        self.start(&NODES)?;
        if state != NodeActivity::Cold {
            self.read_everything()?;
        }
        self.await_repair(&injected)?;

        // The repairs must be durable, and complete.
        self.check_processes()?;
        self.cluster.local.stop(&NODES).unwrap();
        for node in NODES {
            let directory = directory(&self.cluster, node).display().to_string();
            self.command(&format!("node disk check {directory}"))
                .map_err(|output| (TrialOutcome::Unnoticed, output))?;
        }
        self.start(&NODES)?;
        self.books.check()?;
        self.command("cluster audit").map_err(|output| (TrialOutcome::WrongAnswer, output))?;
        self.check_processes()
    }

    /// A majority that loses entries after its last summaries must wait, so these have to cover the payments so far.
    fn await_summaries(&mut self) -> Checked {
        let paid = SystemTime::now() + Duration::from_millis(100);
        self.eventually(|trial| {
            let written = |node| {
                directory(&trial.cluster, node).join("summary").metadata().and_then(|metadata| metadata.modified())
            };
            let are_new = NODES.into_iter().all(|node| written(node).is_ok_and(|at| at > paid));
            if are_new { Ok(()) } else { Err((TrialOutcome::NotTried, "a node writes no summary".to_owned())) }
        })
    }

    fn start(&mut self, nodes: &[NodeId]) -> Checked {
        for node in nodes {
            self.cluster.local.start(*node).unwrap();
        }
        let TestCluster { local: cluster, runtime, .. } = &mut self.cluster;
        let ready = nodes.iter().try_for_each(|node| runtime.block_on(cluster.wait_ready(*node, TIMEOUT)));
        ready.map_err(|error| (TrialOutcome::NodeDown, error.to_string()))
    }

    fn check_processes(&mut self) -> Checked {
        let ended = NODES.into_iter().find(|node| self.cluster.local.exit_status(*node).is_some());
        ended.map_or(Ok(()), |node| Err((TrialOutcome::NodeDown, self.cluster.local.log_tail(node))))
    }

    /// Returns what a command has printed, as an error unless its exit status is 0.
    fn command(&self, line: &str) -> Result<String, String> {
        let output = self.cluster.cli(&line.split(' ').chain(["--timeout", "20s"]).collect::<Vec<_>>());
        let printed = text(&output.stdout) + &text(&output.stderr);
        if output.status.success() { Ok(printed) } else { Err(format!("`{line}`: {printed}")) }
    }

    /// Keeps paying until `attempt` succeeds. New payments read no old data, so they do not reveal damage.
    fn eventually<T>(&mut self, attempt: impl Fn(&Self) -> Checked<T>) -> Checked<T> {
        let end = Instant::now() + TIMEOUT;
        loop {
            self.check_processes()?;
            self.books.pay(1)?;
            match attempt(self) {
                Err(_) if Instant::now() < end => std::thread::sleep(Duration::from_millis(500)),
                result => return result,
            }
        }
    }

    /// Compares the books with each damaged replica as the leader, and then with a backup.
    fn read_everything(&mut self) -> Checked {
        for node in &NODES[..self.fault.damage.len().max(1)] {
            self.eventually(|trial| {
                trial.command(&format!("leader move g1 {node}")).map_err(|output| (TrialOutcome::NeedsOperator, output))
            })?;
            self.books.check()?;
        }
        self.command("backup saved --create").map_err(|output| (TrialOutcome::GroupDown, output))?;
        self.command("backup verify saved").map_err(|output| (TrialOutcome::WrongAnswer, output))?;
        let sums = self.command("ledger trial-balance --ledger PTS --backup saved --output json");
        match sums.map_err(|output| (TrialOutcome::WrongAnswer, output))? {
            sums if sums.contains(&format!(r#""debits":"{}""#, self.books.turnover())) => Ok(()),
            sums => Err((TrialOutcome::WrongAnswer, format!("the backup has {sums}"))),
        }
    }

    fn await_repair(&mut self, injected: &[InjectedDamage]) -> Checked {
        // A node that has lost many files at once suspects its disk.
        let loses_all = matches!(self.fault.accident, Some((Accident::Delete("" | "*") | Accident::Replace(""), _)));
        let line = format!("cluster health --ignore disk_low{}", if loses_all { ",disk_failing" } else { "" });
        let health = |trial: &Self| trial.command(&line).map_err(|output| (TrialOutcome::NeedsOperator, output));
        // The disks come first: on a busy machine, commands take the time of the repairs, which have a low priority.
        let repaired = self.eventually(|_| match injected.iter().find(|damage| damage.is_unrepaired()) {
            Some(damage) => Err((TrialOutcome::Unnoticed, format!("{damage} is still damaged"))),
            None => Ok(()),
        });
        if !matches!(repaired, Ok(()) | Err((TrialOutcome::Unnoticed, _))) {
            return repaired;
        }
        self.eventually(health).and(repaired)
    }
}

fn can_mount() -> bool {
    let scratch = ScratchDir::new("disks");
    mount("size=1m", &scratch.0).then(|| Tmpfs(scratch.0.clone())).is_some()
}

/// Runs a trial. With `DRACHMA_KEEP`, one that fails keeps its files.
fn try_fault(base: &Baseline, fault: &Fault) -> Checked {
    let not_tried = |_| (TrialOutcome::NotTried, "see the panic above".to_owned());
    let disk = fault.has(DamageKind::Unreadable).then(|| catch_unwind(Disk::mount).map_err(not_tried)).transpose()?;
    let scrub_every = if fault.accident.is_some() { "7d" } else { "6s" };
    let cluster = catch_unwind(AssertUnwindSafe(|| copy_of(&base.scratch.0.join("data"), disk.as_ref(), scrub_every)))
        .map_err(not_tried)?;
    let books = ModelClient::of(&cluster, base.dates.clone());
    let mut trial = Trial { base, fault, disk: disk.as_ref(), mounted: Vec::new(), cluster, books };
    let result = catch_unwind(AssertUnwindSafe(|| trial.run())).unwrap_or_else(|panic| Err(not_tried(panic)));
    // An exit explains every other failure.
    let result = result.or_else(|failure| trial.check_processes().and(Err(failure)));
    if result.is_err() && std::env::var_os("DRACHMA_KEEP").is_some() {
        let kept = std::env::temp_dir().join(format!("drachma-{}", fault.to_string().replace([' ', '/'], "_")));
        drop(Command::new("cp").arg("-aT").arg(trial.cluster.local.data().join(".")).arg(&kept).output());
        println!("kept: {}", kept.display());
    }
    result
}

#[test]
#[ignore = "takes a quarter of an hour; `./check.sh disks` runs it"]
fn every_fault_of_the_matrix_heals() {
    let mut rng = Rng::new(seed("every_fault_of_the_matrix_heals"));
    let mut faults = faults::all(&mut rng, env_number("DRACHMA_RANDOM_FAULTS", 20));
    if let Ok(parts) = std::env::var("DRACHMA_FAULTS") {
        faults.retain(|fault| parts.split(',').any(|part| fault.to_string().contains(part)));
    }
    if faults.iter().any(|fault| fault.has(DamageKind::Unreadable))
        && let Some(why) = Disk::missing_requirement()
    {
        skip(&format!("read errors need {why}"));
        faults.retain(|fault| !fault.has(DamageKind::Unreadable));
    }
    if !can_mount() {
        skip("filling a disk needs the right to mount");
        faults.retain(|fault| !matches!(fault.accident, Some((Accident::Fill, _))));
    }
    assert!(!faults.is_empty(), "no fault is selected");

    let base = Baseline::prepare().unwrap();
    let left = Mutex::new(faults.iter());
    let outcomes = Mutex::new(Vec::new());
    let next = || left.lock().unwrap().next();
    let work = || {
        while let Some(fault) = next() {
            let started_at = Instant::now();
            let (outcome, evidence) = try_fault(&base, fault).err().unwrap_or((TrialOutcome::Healed, String::new()));
            let name = fault.to_string();
            let seconds = started_at.elapsed().as_secs();
            println!(
                "{}",
                format!("{name:<40} {seconds:>3} s  {} {evidence}", OUTCOMES[outcome as usize].1).trim_end()
            );
            outcomes.lock().unwrap().push(outcome);
        }
    };
    let jobs = env_number("DRACHMA_JOBS", std::thread::available_parallelism().unwrap().get() as u64);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            drop(scope.spawn(work));
        }
    });

    let outcomes = outcomes.into_inner().unwrap();
    let counts = OUTCOMES
        .map(|(outcome, name)| format!("{} {name}", outcomes.iter().filter(|other| **other == outcome).count()));
    println!("{} trials: {}", outcomes.len(), counts.join(", "));
    assert!(outcomes.iter().all(|outcome| *outcome == TrialOutcome::Healed), "not every fault has healed");
}
