//! Caps processes at a share of a core, with the `cpu` controller of cgroups v1 or v2.
//!
//! A run has a cgroup `drachma-bench-PID`, with one below it for each node. Threads that are exempt from the cap are in
//! the upper one. In v2 the lower ones are therefore *threaded*: only these may split a process.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use drachma::cli::exit::Failure;

const PREFIX: &str = "drachma-bench-";
/// The usual period of a quota. A short one keeps the pauses of a capped process short.
const PERIOD_MICROS: u64 = 20_000;
/// The smallest quota that the kernel accepts.
const MIN_QUOTA_MICROS: u64 = 1_000;
/// How often, and at which interval, the removal of a cgroup is tried while its processes end.
const REMOVAL_RETRIES: u32 = 100;
const REMOVAL_INTERVAL: Duration = Duration::from_millis(20);

/// A share of a core, in percent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quota(pub(super) u64);

impl Quota {
    /// The period in which a process gets this share.
    pub(super) fn period(self) -> Duration {
        let (_, period) = self.micros();
        Duration::from_micros(period)
    }

    /// The CPU time per period, and the period.
    fn micros(self) -> (u64, u64) {
        let quota = (PERIOD_MICROS * self.0 / 100).max(MIN_QUOTA_MICROS);
        (quota, quota * 100 / self.0)
    }
}

/// The interface of a hierarchy of cgroups.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Version {
    V1,
    V2,
}

/// A cgroup whose children have the `cpu` controller.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct ParentCgroup {
    path: PathBuf,
    pub(super) version: Version,
}

impl ParentCgroup {
    /// The root of the hierarchy with the `cpu` controller, given the text of `/proc/self/mounts`.
    pub(super) fn find(mounts: &str) -> Result<ParentCgroup, Failure> {
        let with_cpu = |line: &str| {
            let [_, path, kind, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let path = PathBuf::from(path);
            match kind {
                "cgroup" => options.split(',').any(|option| option == "cpu"),
                "cgroup2" => lists_cpu(&path.join("cgroup.controllers")),
                _ => false,
            }
            .then_some(path)
        };
        let path = mounts.lines().find_map(with_cpu);
        ParentCgroup::at(
            path.ok_or_else(|| Failure::usage("cannot cap nodes: no cgroups with the `cpu` controller are mounted"))?,
        )
    }

    pub(super) fn at(path: PathBuf) -> Result<ParentCgroup, Failure> {
        let control = path.join("cgroup.subtree_control");
        let failure = || Failure::usage(format!("cannot cap nodes: {} has no `cpu` controller", path.display()));
        if path.join("cpu.cfs_quota_us").exists() {
            Ok(ParentCgroup { path, version: Version::V1 })
        } else if lists_cpu(&control) {
            Ok(ParentCgroup { path, version: Version::V2 })
        } else if control.exists() {
            // That changes how the machine schedules its other programs, so it is left to the user.
            Err(failure().hint(format!("enable it with `echo +cpu >{}`", control.display())))
        } else {
            Err(failure())
        }
    }

    /// Creates the cgroups for this many processes. Also removes those that a killed run has left behind.
    pub(super) fn create(&self, count: u64) -> Result<Cgroups, Failure> {
        for entry in fs::read_dir(&self.path).map_err(|error| cgroup_error(&self.path, &error))?.flatten() {
            let name = entry.file_name();
            let owner = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
            if owner.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
                let _ = remove(&entry.path());
            }
        }
        let top = self.path.join(format!("{PREFIX}{}", std::process::id()));
        let version = self.version;
        fs::create_dir_all(&top).map_err(|error| cgroup_error(&top, &error))?;
        let cgroups =
            Cgroups { children: (1..=count).map(|number| top.join(format!("n{number}"))).collect(), top, version };
        for path in &cgroups.children {
            fs::create_dir_all(path).map_err(|error| cgroup_error(path, &error))?;
            if version == Version::V2 {
                write(path, "cgroup.type", "threaded")?;
            }
        }
        // Give each node the weight of any other process on the machine; by default they would share one weight. The
        // numbers are the kernel's default and maximum weights.
        match version {
            Version::V1 => write(&cgroups.top, "cpu.shares", (1024 * count).min(262_144))?,
            Version::V2 => {
                write(&cgroups.top, "cpu.weight", (100 * count).min(10_000))?;
                write(&cgroups.top, "cgroup.subtree_control", "+cpu")?;
            }
        }
        Ok(cgroups)
    }
}

/// The cgroups of a run. Dropping it removes them, so their processes must end first.
#[derive(Debug)]
pub(super) struct Cgroups {
    top: PathBuf,
    children: Vec<PathBuf>,
    version: Version,
}

impl Cgroups {
    /// Caps each process, except for the threads that are listed with it.
    pub(super) fn cap(&self, processes: &[(u32, Vec<u32>)], quota: Quota) -> Result<Caps<'_>, Failure> {
        assert_eq!(processes.len(), self.children.len(), "each process has its own cgroup");
        let caps = Caps(self);
        let (quota, period) = quota.micros();
        for ((process, exempt), path) in processes.iter().zip(&self.children) {
            let threads = match self.version {
                Version::V1 => {
                    write(path, "cpu.cfs_period_us", period)?;
                    write(path, "cpu.cfs_quota_us", quota)?;
                    "tasks"
                }
                Version::V2 => {
                    write(path, "cpu.max", format!("{quota} {period}"))?;
                    "cgroup.threads"
                }
            };
            write(path, "cgroup.procs", process)?;
            exempt.iter().try_for_each(|thread| write(&self.top, threads, thread))?;
        }
        Ok(caps)
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        let mut tries = 0..REMOVAL_RETRIES;
        while let Err(error) = remove(&self.top) {
            if error.kind() != ErrorKind::ResourceBusy || tries.next().is_none() {
                eprintln!("warning: cannot remove {}: {error}", self.top.display());
                return;
            }
            std::thread::sleep(REMOVAL_INTERVAL);
        }
    }
}

/// Caps in force. Dropping it lifts them: a capped process takes seconds even to end.
#[derive(Debug)]
pub(super) struct Caps<'a>(&'a Cgroups);

impl Caps<'_> {
    /// For each process, the number of periods so far in which it has used up its quota.
    pub(super) fn throttled_periods(&self) -> Result<Vec<u64>, Failure> {
        let of = |path: &PathBuf| {
            let path = path.join("cpu.stat");
            let text = fs::read_to_string(&path).map_err(|error| cgroup_error(&path, &error))?;
            Ok(crate::cost::labelled_number(&text, "nr_throttled"))
        };
        self.0.children.iter().map(of).collect()
    }
}

impl Drop for Caps<'_> {
    fn drop(&mut self) {
        for path in &self.0.children {
            // If that fails, the process only ends more slowly.
            let _ = match self.0.version {
                Version::V1 => write(path, "cpu.cfs_quota_us", -1),
                Version::V2 => write(path, "cpu.max", "max"),
            };
        }
    }
}

fn lists_cpu(file: &Path) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.split_whitespace().any(|word| word == "cpu"))
}

/// Sets a control file of a cgroup in a single write, because the kernel takes each write as one value.
fn write(cgroup: &Path, file: &str, value: impl std::fmt::Display) -> Result<(), Failure> {
    let path = cgroup.join(file);
    let file = OpenOptions::new().append(true).create(true).open(&path);
    file.and_then(|mut file| file.write_all(format!("{value}\n").as_bytes()))
        .map_err(|error| cgroup_error(&path, &error))
}

/// Removes a cgroup and those below it. Their files go with them.
fn remove(cgroup: &Path) -> io::Result<()> {
    for entry in fs::read_dir(cgroup)?.flatten().filter(|entry| entry.path().is_dir()) {
        fs::remove_dir(entry.path())?;
    }
    fs::remove_dir(cgroup)
}

fn cgroup_error(path: &Path, error: &io::Error) -> Failure {
    let failure = Failure::usage(format!("cannot cap nodes: {}: {error}", path.display()));
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            failure.hint("run this as root, or name a cgroup that you may write to with --cgroup")
        }
        _ => failure,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]
mod tests {
    use tempfile::TempDir;

    use super::*;

    /// A directory with these files, in place of a hierarchy.
    fn tree(files: &[(&str, &str)]) -> TempDir {
        let root = TempDir::new().unwrap();
        for (name, text) in files {
            fs::write(root.path().join(name), text).unwrap();
        }
        root
    }

    /// Caps two processes at 7 % and lifts the caps. Returns what was written to each file but those of the second
    /// process.
    fn written(root: &TempDir) -> Vec<String> {
        let cgroups = ParentCgroup::at(root.path().to_owned()).unwrap().create(2).unwrap();
        let caps = cgroups.cap(&[(10, vec![11]), (20, vec![21, 22])], Quota(7)).unwrap();
        for (path, count) in cgroups.children.iter().zip([5, 6]) {
            fs::write(path.join("cpu.stat"), format!("nr_periods 9\nnr_throttled {count}\n")).unwrap();
        }
        assert_eq!(caps.throttled_periods().unwrap(), [5, 6]);
        drop(caps);
        let top = cgroups.top.clone();
        let mut all = Vec::new();
        for directory in cgroups.children.iter().chain([&top]) {
            for file in
                fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file())
            {
                let name = file.strip_prefix(&top).unwrap().display();
                let text = fs::read_to_string(&file).unwrap();
                all.push(format!("{name}: {}", text.trim_end().replace('\n', ", ")));
                // Unlike the kernel's files, these would keep their directory from being removed.
                fs::remove_file(&file).unwrap();
            }
        }
        drop(cgroups);
        assert!(!top.exists());
        all.retain(|line| !line.starts_with("n2/") && !line.contains("cpu.stat"));
        all.sort();
        all
    }

    #[test]
    fn caps_processes_and_exempts_threads_with_cgroups_v1() {
        let expected = [
            "cpu.shares: 2048",
            "n1/cgroup.procs: 10",
            "n1/cpu.cfs_period_us: 20000",
            "n1/cpu.cfs_quota_us: 1400, -1",
            "tasks: 11, 21, 22",
        ];
        assert_eq!(written(&tree(&[("cpu.cfs_quota_us", "-1")])), expected);
    }

    #[test]
    fn caps_processes_and_exempts_threads_with_cgroups_v2() {
        let expected = [
            "cgroup.subtree_control: +cpu",
            "cgroup.threads: 11, 21, 22",
            "cpu.weight: 200",
            "n1/cgroup.procs: 10",
            "n1/cgroup.type: threaded",
            "n1/cpu.max: 1400 20000, max",
        ];
        assert_eq!(written(&tree(&[("cgroup.subtree_control", "cpuset cpu memory")])), expected);
    }

    #[test]
    fn the_hierarchy_with_the_cpu_controller_is_found() {
        let v1 = tree(&[("cpu.cfs_quota_us", "-1")]);
        let bare = tree(&[("cgroup.controllers", "cpuset io")]);
        let v2 = tree(&[("cgroup.controllers", "cpu io"), ("cgroup.subtree_control", "cpu")]);
        let off = tree(&[("cgroup.controllers", "cpu io"), ("cgroup.subtree_control", "io")]);
        let mount = |root: &TempDir, rest: &str| format!("cgroup {} {rest} 0 0\n", root.path().display());
        let others = mount(&bare, "cgroup rw,cpuset") + &mount(&bare, "cgroup2 rw");
        let find = |last: String| ParentCgroup::find(&(others.clone() + &last));
        let found = |root: &TempDir, version| ParentCgroup { path: root.path().to_owned(), version };
        assert_eq!(find(mount(&v1, "cgroup rw,cpu,cpuacct")).unwrap(), found(&v1, Version::V1));
        assert_eq!(find(mount(&v2, "cgroup2 rw")).unwrap(), found(&v2, Version::V2));
        assert!(find(mount(&off, "cgroup2 rw")).unwrap_err().hint.unwrap().contains("echo +cpu"));
        assert!(find(String::new()).unwrap_err().message.contains("no cgroups with the `cpu` controller"));
    }

    #[test]
    fn the_cgroups_of_a_killed_run_are_removed_and_those_of_a_running_one_stay() {
        let root = tree(&[("cpu.cfs_quota_us", "-1")]);
        let [killed, running] = [u32::MAX, 1].map(|process| root.path().join(format!("{PREFIX}{process}")));
        for top in &[&killed, &running] {
            fs::create_dir_all(top.join("n1")).unwrap();
        }
        drop(ParentCgroup::at(root.path().to_owned()).unwrap().create(1).unwrap());
        assert!(!killed.exists() && running.exists());
    }

    #[test]
    fn missing_rights_come_with_advice() {
        let failure = cgroup_error(Path::new("/sys/fs/cgroup/x"), &ErrorKind::PermissionDenied.into());
        assert!(failure.hint.unwrap().contains("as root"));
    }

    #[test]
    fn a_small_share_gets_a_longer_period() {
        assert_eq!(
            [2, 5, 100].map(|percent| Quota(percent).micros()),
            [(1000, 50_000), (1000, 20_000), (20_000, 20_000)]
        );
    }
}
