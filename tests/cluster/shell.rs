//! Shell sessions, from a pipe and at a terminal.

use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::Value;

use crate::support::{ScratchDir, TIMEOUT, TestCluster, command, text};

/// A shell for this cluster. No file of the user is read or written.
fn shell(cluster: &TestCluster, home: &ScratchDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_drachma"));
    command.args(["shell", "--config"]).arg(cluster.local.data().join("cluster.toml")).args(arguments);
    command
        .env_remove("DRACHMA_CONFIG")
        .env_remove("DRACHMA_ENDPOINTS")
        .env_remove("DRACHMA_IDENTITY")
        .env("XDG_STATE_HOME", &home.0);
    command.current_dir(&home.0);
    command
}

/// The output of a shell for these lines.
pub(super) fn run_with_input(cluster: &TestCluster, home: &ScratchDir, arguments: &[&str], lines: &[u8]) -> Output {
    let mut command = shell(cluster, home, &[&["--timeout", "30s"], arguments].concat());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // It may end before it has read everything.
    let _ = child.stdin.take().unwrap().write_all(lines);
    child.wait_with_output().unwrap()
}

#[track_caller]
pub(super) fn expect_exit(output: &Output, status: i32) -> (String, String) {
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{out}{err}");
    assert!(!out.contains('\u{1b}') && !err.contains('\u{1b}') && !err.contains("drachma> "), "{out:?}{err:?}");
    (out, err)
}

pub(super) fn objects(out: &str) -> Vec<Value> {
    out.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

#[test]
fn a_session_on_a_pipe_carries_out_its_lines_and_stops_at_the_first_error() {
    let cluster = TestCluster::by_range("a_session_on_a_pipe_carries_out_its_lines_and_stops_at_the_first_error");
    let home = ScratchDir::new("shell-pipe");
    bench_and_reshard_change_nothing(&cluster, &home);
    lines_and_options(&cluster, &home);
    errors(&cluster, &home);
    errors_as_json(&cluster, &home);
    values_over_several_lines(&cluster, &home);
    sessions(&cluster, &home);
    assert!(!home.0.join("drachma").exists(), "only what is typed has a history");
    expect_exit(&run_with_input(&cluster, &home, &[], b"cluster audit\n"), 0);
}

fn bench_and_reshard_change_nothing(cluster: &TestCluster, home: &ScratchDir) {
    let (out, err) = expect_exit(&run_with_input(cluster, home, &[], b"bench\nreshard\n"), 0);
    assert!(out.contains("\nread ") && err.contains("only read"), "{out}{err}");
    assert!(out.contains("No transactions in the last 1h"), "{out}");
}

fn lines_and_options(cluster: &TestCluster, home: &ScratchDir) {
    let lines = b"# a comment, and a blank line\n\nkv put s/1 'a b' --id a1\nkv get s/1\n  kv get s/1 --output table\n\
        transfer 1 3001 2\naccess whoami\nexit\nfrobnicate\n";
    let (out, err) = expect_exit(&run_with_input(cluster, home, &["--output", "json"], lines), 0);
    // Each line ends with a report.
    let is_end = |line: &&str| line.starts_with("{\"line\":");
    let ends: Vec<&str> = out.lines().filter(is_end).collect();
    assert_eq!((ends.len(), ends[6]), (7, "{\"line\":7,\"exit_status\":0}"), "{out}");
    let rows: Vec<&str> = out.lines().filter(|line| !is_end(line)).collect();
    assert!(rows[0].contains("\"outcome\":\"committed\""), "{out}");
    assert!(rows[1].starts_with(r#"{"key":"s/1","value":"a b","revision":""#) && rows[2] == "a b", "{out}");
    assert!(rows[3].contains("committed") && rows[4].contains("roles"), "{out}");
    assert_eq!((rows.len(), err.as_str()), (5, ""));
    let (out, _) = expect_exit(&run_with_input(cluster, home, &[], b"help\nhelp transfer\n"), 0);
    assert!(out.contains("  balance ") && out.contains("  exit ") && out.contains("--level"), "{out}");
}

fn errors(cluster: &TestCluster, home: &ScratchDir) {
    // Wrong words, a rejection, a missing key: each has its status and line number, and nothing after it is executed.
    for (line, status, part) in [
        ("frobnicate", 2, "line 2: error: unrecognized subcommand 'frobnicate'"),
        ("kv put 'a", 2, "line 2: error: missing closing quote '"),
        ("kv put a", 2, "line 2: error: the following required arguments"),
        ("kv put a -", 2, "line 2: error: the shell cannot read a value from standard input"),
        ("shell", 2, "line 2: error: this is already a shell"),
        ("transfer 1 3001 1000000", 1, "line 2: error: ended with exit status 1"),
        ("kv get no/such/key", 1, "line 2: error: key no/such/key does not exist"),
        ("txn run missing.csv", 2, "line 2: error: missing.csv: No such file"),
        ("cluster config check --config missing.toml", 2, "line 2: error: ended with exit status 2"),
        ("balance 1 --endpoints 127.0.0.1:1 --timeout 300ms", 3, "line 2: error: "),
    ] {
        let lines = format!("kv put e/1 before\n{line}\nkv put e/2 after\n");
        let (out, err) = expect_exit(&run_with_input(cluster, home, &[], lines.as_bytes()), status);
        assert!(err.contains(part) && !out.contains("e/2"), "{line}: {out}{err}");
        expect_exit(&run_with_input(cluster, home, &[], b"kv get e/2\n"), 1);
    }
    let lines = b"kv get no/such/key\nfrobnicate\n\xff\nkv put e/3 after\nkv get e/3\n";
    let (out, err) = expect_exit(&run_with_input(cluster, home, &["--keep-going"], lines), 1);
    assert!(out.ends_with("after\n"), "{out}");
    for part in ["line 1: error: key ", "line 2: error: unrec", "line 3: error: the line is not UTF-8"] {
        assert!(err.contains(part), "{err}");
    }
    let long = [b"kv put e/4 ", "x".repeat(1 << 20).as_bytes(), b"\nkv get e/3\n"].concat();
    let (out, err) = expect_exit(&run_with_input(cluster, home, &["--keep-going"], &long), 2);
    assert!(err.contains("line 1: error: the line has more than 1048576 bytes") && out == "after\n", "{out}{err}");
}

/// No inner line of a value runs as a command.
fn values_over_several_lines(cluster: &TestCluster, home: &ScratchDir) {
    for (lines, value) in [
        ("kv put v/1 \"a\nkv put v/0 ran\nb\"", "a\nkv put v/0 ran\nb"),
        ("kv put v/1 'a\n\n# \"\nkv put v/0 ran\n'", "a\n\n# \"\nkv put v/0 ran\n"),
        ("kv put \\\nv/1 joined", "joined"),
    ] {
        let (out, _) = expect_exit(
            &run_with_input(cluster, home, &["--keep-going"], format!("{lines}\nkv get v/1\n").as_bytes()),
            0,
        );
        assert!(out.ends_with(&format!("\n{value}\n")), "{lines}: {out}");
    }
    let long = format!("kv put v/1 \"{}put v/0 ran\n\"\nfrobnicate\n", format!("{}\n", "x".repeat(1 << 19)).repeat(3));
    let (_, err) = expect_exit(&run_with_input(cluster, home, &["--keep-going"], long.as_bytes()), 2);
    assert!(err.contains("line 1: error: the line has more") && err.contains("line 6: error: unrec"), "{err}");
    for lines in [&b"kv put v/1 \"a\nkv put v/0 ran\n"[..], b"kv put v/1 \"a\n\xff\nkv put v/0 ran\n\"\n"] {
        expect_exit(&run_with_input(cluster, home, &["--keep-going"], lines), 2);
    }
    expect_exit(&run_with_input(cluster, home, &[], b"kv get v/0\n"), 1);
}

/// Errors as JSON: the line, the problem, and what to do.
fn errors_as_json(cluster: &TestCluster, home: &ScratchDir) {
    let lines =
        b"kv get no/such/key\nbalance x\nkv put $'\\377'\nbalance 9001\ncluster config check --config none.toml\ntransfer 1 2 999\n\
        kv put a\nkv get a --endpoints 127.0.0.1:1 --timeout 300ms\n";
    let (out, err) = expect_exit(&run_with_input(cluster, home, &["--keep-going", "--output", "json"], lines), 1);
    let errors = objects(&err);
    for (line, status, part) in [
        (1, 1, "key no/such/key does not exist"),
        (2, 2, "invalid value 'x'"),
        (3, 2, "is not supported"),
        (4, 1, "account 9001 does not exist"),
        (5, 2, "ended with exit status 2"),
        (6, 1, "ended with exit status 1"),
        (7, 2, "the following required arguments"),
        (8, 3, "no node responded"),
    ] {
        let found = errors.iter().find(|error| error["line"] == line).unwrap_or_else(|| panic!("{line}: {err}"));
        assert_eq!(found["exit_status"], status, "{found}");
        assert!(found["error"].as_str().unwrap().contains(part), "{found}");
        let end = format!("{{\"line\":{line},\"exit_status\":{status}}}");
        assert!(out.lines().any(|line| line == end), "{out}");
    }
}

/// A session token for all commands, kept for the next session.
fn sessions(cluster: &TestCluster, home: &ScratchDir) {
    let file = home.0.join("token");
    let token = || std::fs::read_to_string(&file).unwrap();
    expect_exit(&run_with_input(cluster, home, &["--session", "token"], b"kv put t/1 x\nkv get t/1\n"), 0);
    let first = token();
    expect_exit(&run_with_input(cluster, home, &["--session", "token"], b"kv mput t/1 y t/2 z\nkv get t/1\n"), 0);
    assert_ne!(token(), first, "the session continues");
    let (out, err) =
        expect_exit(&run_with_input(cluster, home, &["--level", "any"], b"kv get t/1 --level quorum\nkv get t/1\n"), 0);
    assert!(out.starts_with("y\n") && err.contains(" old") || err.contains("unknown"), "{out}{err}");
}

#[test]
fn a_session_outlives_its_nodes() {
    let mut cluster = TestCluster::by_range("a_session_outlives_its_nodes");
    let home = ScratchDir::new("shell-nodes");
    let mut command = shell(&cluster, &home, &["--timeout", "30s", "--keep-going"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut out = child.stdout.take().unwrap();
    let mut send_and_expect = |line: &str, part: &str| {
        stdin.write_all(line.as_bytes()).unwrap();
        let mut reported = String::new();
        let mut byte = [0];
        while !reported.contains(part) {
            assert_eq!(out.read(&mut byte).unwrap(), 1, "it ended: {reported}");
            reported.push(char::from(byte[0]));
        }
    };
    send_and_expect("kv put o/1 before\n", "committed");
    for node in cluster.nodes() {
        cluster.local.kill(node).unwrap();
    }
    cluster.start_all();
    send_and_expect("kv get o/1\n", "before\n");
    send_and_expect("kv put o/1 after\n", "committed");
    drop(stdin);
    assert_eq!(child.wait().unwrap().code(), Some(0));
    cluster.verify(&[]);
}

struct TerminalUser {
    keys: std::fs::File,
    screen: mpsc::Receiver<Vec<u8>>,
    shown: String,
    // The part of the output already checked.
    seen: usize,
}

impl TerminalUser {
    fn at(terminal: std::fs::File) -> TerminalUser {
        let (sender, screen) = mpsc::channel();
        let mut shows = terminal.try_clone().unwrap();
        std::thread::spawn(move || {
            let mut bytes = [0; 256];
            // On Linux, reading fails when the other side of the terminal has closed.
            while let Ok(count @ 1..) = shows.read(&mut bytes) {
                if sender.send(bytes[..count].to_vec()).is_err() {
                    return;
                }
            }
        });
        TerminalUser { keys: terminal, screen, shown: String::new(), seen: 0 }
    }

    fn types(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until this text appears in the output after the part already checked.
    #[track_caller]
    fn sees(&mut self, part: &str) {
        loop {
            if let Some(place) = self.shown[self.seen..].find(part) {
                self.seen += place + part.len();
                return;
            }
            match self.screen.recv_timeout(TIMEOUT) {
                Ok(bytes) => self.shown += &String::from_utf8_lossy(&bytes),
                Err(error) => panic!("{error}: no {part:?} after {:?} in {:?}", self.seen, self.shown),
            }
        }
    }
}

/// Starts a command on a new terminal.
fn at_terminal(inner: &Command, home: &ScratchDir) -> (Child, TerminalUser) {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
    let end = || std::fs::OpenOptions::new().read(true).write(true).open(&name).unwrap();
    let mut command = Command::new("setsid");
    command.args(["--ctty", "--wait"]).arg(inner.get_program()).args(inner.get_args());
    command.envs([("TERM", "xterm"), ("XDG_STATE_HOME", home.0.to_str().unwrap())]);
    let child = command.stdin(end()).stdout(end()).stderr(end()).spawn().unwrap();
    (child, TerminalUser::at(terminal.into()))
}

#[test]
fn ctrl_c_in_the_shell_of_a_run_ends_only_the_command() {
    let home = ScratchDir::new("shell-run");
    let rows = home.file("rows.csv", "1,2,3\n");
    let (mut child, mut user) = at_terminal(&command(&home.0, &["run", "--embedded", "--step", &rows]), &home);
    user.sees("drachma> ");
    user.types("log n1 --follow\r");
    user.sees("Commit>");
    user.types("\u{3}");
    user.sees("drachma> ");
    user.types("\r");
    user.sees("audit: clean");
    assert_eq!(child.wait().unwrap().code(), Some(0), "{}", user.shown);
}

#[test]
fn the_terminal_shell_has_completion_cancelling_and_history() {
    let cluster = TestCluster::by_range("the_terminal_shell_has_completion_cancelling_and_history");
    let home = ScratchDir::new("shell-hand");
    for visit in [1, 2] {
        let (mut child, mut user) = at_terminal(&shell(&cluster, &home, &["--timeout", "30s"]), &home);
        user.sees("drachma> ");
        if visit == 1 {
            // A cancelled line, a completed one, and a wrong one, after which the session continues.
            user.types("kv put h/1 dropped\u{3}");
            user.sees("drachma> ");
            user.types("bal\t1 2\r");
            user.sees("available");
            user.types("frobnicate\r");
            user.sees("unrecognized subcommand");
            user.sees("drachma> ");
            user.types("kv get h/1\r");
            user.sees("key h/1 does not exist");
            user.types("kv put h/2 typed\r");
            user.sees("committed");
        } else {
            // Arrow up twice recalls the second last line of the previous session.
            user.types("\u{1b}[A\u{1b}[A\r");
            user.sees("key h/1 does not exist");
            user.types("kv get h/2\r");
            user.sees("typed\r\n");
        }
        user.sees("drachma> ");
        user.types("\u{4}");
        assert_eq!(child.wait().unwrap().code(), Some(0), "{}", user.shown);
    }
    let mode = |path: &str| std::fs::metadata(home.0.join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("drachma"), mode("drachma/history")), (0o700, 0o600));
    let kept = std::fs::read_to_string(home.0.join("drachma/history")).unwrap();
    assert!(kept.contains("put h/2 typed\n") && !kept.contains("dropped"), "{kept}");
}
