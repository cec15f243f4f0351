//! Counts system calls with `perf`.

use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

pub(crate) struct SyscallCounter(Child);

impl SyscallCounter {
    /// Starts counting the system calls of these processes; `None` if `perf` is not installed.
    pub(crate) fn begin(processes: &[u32]) -> Option<SyscallCounter> {
        let processes: Vec<String> = processes.iter().map(u32::to_string).collect();
        let mut perf = Command::new("perf");
        perf.args(["stat", "-x", ",", "-e", "raw_syscalls:sys_enter", "-p", &processes.join(",")]);
        perf.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().ok().map(SyscallCounter)
    }

    /// Stops, and returns the count; `None` if this user may not trace system calls.
    pub(crate) fn end(self) -> Option<u64> {
        kill_process(Pid::from_child(&self.0), Signal::INT).ok()?;
        let report = self.0.wait_with_output().ok()?.stderr;
        String::from_utf8_lossy(&report).lines().find_map(|line| line.split(',').next()?.parse().ok())
    }
}
