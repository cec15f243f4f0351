//! `drachma chaos` and `drachma sim` from a user's point of view.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

/// Runs lines of bash, in which `drachma` is the program under test. They find `cat`, whatever the test's PATH is.
fn bash(directory: &Path, lines: &str) -> Output {
    let script = format!("PATH=$PATH:/usr/bin:/bin\ndrachma() {{ \"$0\" \"$@\"; }}\n{lines}");
    let mut bash = Command::new("bash");
    bash.args(["-ec", &script, env!("CARGO_BIN_EXE_drachma-verification")]);
    bash.current_dir(directory).env_remove("DRACHMA_CONFIG").output().unwrap()
}

/// The commands that an incomplete command line suggests.
fn suggestion(directory: &Path, line: &str) -> String {
    let output = bash(directory, line);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{line}: {error}");
    let hint: Vec<&str> = error.lines().skip_while(|line| !line.starts_with("hint: ")).collect();
    let [_introduction, commands @ .., _further_reading] = &hint[..] else { panic!("{line}: {error}") };
    commands.join("\n")
}

#[test]
fn chaos_without_a_script_says_what_to_type() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for arguments in ["", "run", "run --sim", "--output table", "script.toml", "run missing.toml"] {
        let suggested = suggestion(&repository, &format!("drachma chaos {arguments}"));
        assert_eq!(suggested, "  drachma chaos run examples/faults/kill-leader.toml");
    }
}

// No node starts from a build with planted bugs.
#[cfg(not(feature = "planted"))]
#[test]
fn the_suggested_script_passes_on_real_processes_outside_the_repository() {
    let scratch = tempfile::tempdir().unwrap();
    let suggested = suggestion(scratch.path(), "drachma chaos");
    // On a slow machine, the script could end before a leader has been found. This fault waits for nothing.
    let suggested = suggested.replace(r#"at = "1s""#, r#"at = "0s""#).replace(r#""leader""#, r#""n1""#);
    let output = bash(scratch.path(), &format!("{suggested} --seed 1"));
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}{report}", String::from_utf8_lossy(&output.stderr));
    for part in ["9 replicas agree, money is conserved", "all faults were injected, 1 in total", "\nPASS: "] {
        assert!(report.contains(part), "{report}");
    }
}

#[cfg(not(feature = "planted"))]
#[test]
fn the_audit_looks_up_the_transactions_of_a_workload_without_transfers() {
    let scratch = tempfile::tempdir().unwrap();
    write_stalling_script(scratch.path());
    let script = "proves = 'p'\nworkload = 'smallbank'\nlength = '3s'";
    std::fs::write(scratch.path().join("s.toml"), script).unwrap();
    let output = bash(scratch.path(), "drachma chaos run s.toml --config c.toml --seed 1");
    let report = String::from_utf8_lossy(&output.stdout);
    let audit = report.lines().find(|line| line.contains(" audit: ")).unwrap_or_default();
    let is_checked = audit.starts_with("PASS") && audit.contains("committed transaction");
    assert!(is_checked && !audit.contains("transfer"), "{}{report}", String::from_utf8_lossy(&output.stderr));
}

/// A script on one node, which is paused as soon as a write has committed.
fn write_stalling_script(directory: &Path) {
    let cluster = "node = [{ id = 'n1' }]\ngroup = [{ id = 'g1', nodes = ['n1'] }]\n\
                   data_set = { accounts = 100, initial_balance = 100 }";
    std::fs::write(directory.join("c.toml"), cluster).unwrap();
    let script = "proves = 'p'\nlength = '1h'\nstep = [{ do = 'pause', on = 'after 1 commits' }]";
    std::fs::write(directory.join("s.toml"), script).unwrap();
}

#[test]
fn chaos_refuses_an_unwritable_report_before_the_run_and_prints_one_that_fails_later() {
    let scratch = tempfile::tempdir().unwrap();
    write_stalling_script(scratch.path());
    for option in ["--html", "--history"] {
        let output = bash(scratch.path(), &format!("drachma chaos run s.toml --config c.toml {option} missing/r"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.starts_with("error: cannot write missing/r"), "{error}");
    }
    if cfg!(target_os = "linux") {
        let line = "drachma chaos run s.toml --config c.toml --sim --for 1s --trace t.txt --html /dev/full";
        let output = bash(scratch.path(), line);
        assert!(String::from_utf8_lossy(&output.stderr).contains("cannot write /dev/full"), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("latency: p50"), "{output:?}");
    }
}

#[test]
fn an_interrupted_chaos_run_keeps_its_measurements() {
    // No node starts from a build with planted bugs.
    let environments: &[&[&str]] = if cfg!(feature = "planted") { &[&["--sim"]] } else { &[&["--sim"], &[]] };
    for environment in environments {
        let scratch = tempfile::tempdir().unwrap();
        write_stalling_script(scratch.path());
        let mut command = Command::new(env!("CARGO_BIN_EXE_drachma-verification"));
        command.args("chaos run s.toml --config c.toml --html r.html --output json".split(' ')).args(*environment);
        let mut run = command.current_dir(&scratch).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut progress = BufReader::new(run.stderr.take().unwrap());
        assert!(progress.by_ref().lines().any(|line| line.unwrap().contains("pause n1")));
        kill_process(Pid::from_child(&run), Signal::INT).unwrap();
        let output = run.wait_with_output().unwrap();

        assert_eq!(output.status.code(), Some(130), "{environment:?}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(report["interrupted"] == true && report["verdict"] == "undecided", "{report}");
        assert!(report["committed"].as_u64() >= Some(1), "{report}");
        let page = std::fs::read_to_string(scratch.path().join("r.html")).unwrap();
        assert!(page.contains(r#""interrupted":true"#));
    }
}

#[test]
fn a_simulated_script_refuses_a_witness_instead_of_making_it_a_replica() {
    let scratch = tempfile::tempdir().unwrap();
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let sample = std::fs::read_to_string(format!("{root}/cluster.toml")).unwrap();
    let config = scratch.path().join("cluster.toml");
    let with_witness = "nodes = [\"n1\", \"n2\"]\nwitness = \"n3\"";
    std::fs::write(&config, sample.replace(r#"nodes = ["n1", "n2", "n3"]"#, with_witness)).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_drachma-verification"))
        .args(["chaos", "run", &format!("{root}/examples/faults/kill-leader.toml"), "--sim", "--config"])
        .arg(&config)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && printed.contains("cannot have witnesses"), "{printed}");
}

#[test]
fn verify_distinguishes_linearizable_violating_undecided_and_malformed_histories() {
    let scratch = tempfile::tempdir().unwrap();
    let drachma = |arguments: &str| {
        let program = env!("CARGO_BIN_EXE_drachma-verification");
        Command::new(program).args(arguments.split_whitespace()).current_dir(&scratch).output().unwrap()
    };
    let refused = |arguments: &str, part: &str| {
        let output = drachma(arguments);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{arguments}: {printed}");
        assert!(printed.contains(part), "{arguments}: {printed}");
    };
    let event = |process: u64, kind: &str, function: &str, value: &str| {
        format!("{{:process {process}, :type :{kind}, :f :{function}, :value {value}}}\n")
    };

    // A linearizable history passes, also with a byte order mark and Windows line endings.
    let mut good = String::new();
    for value in 0..1_000 {
        for (kind, function) in [("invoke", "write"), ("ok", "write"), ("invoke", "read"), ("ok", "read")] {
            good += &event(0, kind, function, &value.to_string());
        }
    }
    let verify = |text: &str, arguments: &str| {
        std::fs::write(scratch.path().join("history.edn"), text).unwrap();
        let output = drachma(&format!("sim verify history.edn {arguments}"));
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    assert_eq!(verify(&good, ""), (Some(0), "2000 operations on 1 key\nlinearizable\n".to_owned()));
    let windows = format!("\u{feff}{}", good.replace('\n', "\r\n"));
    assert_eq!(verify(&windows, "").0, Some(0));

    // A stale read fails, and the output points to it.
    let stale = good.clone() + &event(1, "invoke", "read", "nil") + &event(1, "ok", "read", "7");
    let (status, printed) = verify(&stale, "");
    assert_eq!(status, Some(1));
    assert!(
        printed.contains("not linearizable: no order explains these operations")
            && printed.contains("lines 4001 to 4002, process 1: :read 7"),
        "{printed}"
    );
    let (status, printed) = verify(&stale, "--output json");
    let printed: serde_json::Value = serde_json::from_str(&printed).unwrap();
    assert_eq!((status, &printed["verdict"]), (Some(1), &"not_linearizable".into()));
    assert_eq!(printed["part"][1]["return_line"], 4002);
    assert_eq!(printed["sources"][0]["operation"], ":write 7", "{printed}");
    // 24 transfers at once: it takes longer than a millisecond to find that no subset of them explains the last read.
    let transfers = |kind: &str| -> String {
        let transfer = |n: u64| format!("{{:from {}, :to {}, :amount {}}}", 1 + n % 2, 2 - n % 2, 2 << n);
        (0..24).map(|n| event(n, kind, "transfer", &transfer(n))).collect()
    };
    let read = |value: &str| event(99, "invoke", "read", "nil") + &event(99, "ok", "read", value);
    let concurrent = read("{1 0, 2 0}") + &transfers("invoke") + &read("{1 -3, 2 3}") + &transfers("ok");
    assert_eq!(verify(&concurrent, "--timeout 1ms").0, Some(3));
    assert_eq!(verify(&event(0, "invoke", "read", "nil"), "").0, Some(3), "no operation has returned");

    // The verdict depends on the initial value, so `--initial` is required.
    let zero = event(0, "invoke", "write", "3") + &read("0") + &event(0, "ok", "write", "3");
    assert_eq!((verify(&zero, "--initial 0").0, verify(&zero, "--initial nil").0), (Some(0), Some(1)));
    assert_eq!(verify(&zero, "--initial -1").0, Some(1));
    refused("sim verify history.edn", "history.edn: bad if the register held `nil` before the first operation");

    // Nemesis events are skipped; malformed and missing files are refused.
    let nemesis = read("nil") + "{:process :nemesis, :type :info, :f :kill, :value nil}";
    assert!(verify(&nemesis, "").1.contains("not checked: 1 events of the nemesis\n"));
    std::fs::write(scratch.path().join("history.edn"), event(0, "ok", "read", "7")).unwrap();
    refused("sim verify history.edn", "history.edn:1: process 0 returns from what it has not called");
    refused("sim verify missing.edn", "missing.edn: No such file");
}

#[test]
fn a_model_passes_only_if_its_search_has_seen_enough() {
    for (arguments, status, part) in [
        ("commit --elections 0 --timers 0", 0, "\nPASS: "),
        ("commit --elections 0 --timers 0", 0, " 0 crashes"),
        ("paxos --elections 0 --crashes 0 --depth 3", 0, "\nPARTIAL: "),
        ("paxos --depth 0", 3, "UNDECIDED: the search reached only 0 of 7"),
        ("commit --commands 0 --elections 0", 3, "UNDECIDED: these bounds rule out"),
        ("commit --invariant ends-are-known", 2, "add `--bundles`"),
        ("commit --states 0", 2, "--states"),
    ] {
        let output = bash(Path::new("."), &format!("drachma sim check {arguments} 2>&1"));
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(status) && report.contains(part), "{arguments}: {report}");
    }
}

#[test]
fn a_trace_that_exceeds_its_limit_says_so() {
    let scratch = tempfile::tempdir().unwrap();
    let short_run = "drachma sim --seed 1 --with size=small,groups=1,clients=1,safety=100ms";
    for file in ["t.html", "t.txt"] {
        let output = bash(scratch.path(), &format!("{short_run} --trace {file} --trace-limit 16KiB"));
        let remark = String::from_utf8_lossy(&output.stderr);
        assert!(remark.contains(&format!("Wrote the trace to {file}, without ")), "{output:?}");
        assert!(scratch.path().join(file).exists());
    }
}

#[test]
fn a_trace_that_cannot_be_written_is_refused_before_the_run() {
    let scratch = tempfile::tempdir().unwrap();
    std::fs::write(scratch.path().join("s.toml"), "proves = 'p'\nlength = '1h'").unwrap();
    std::fs::create_dir(scratch.path().join("taken.trace.html")).unwrap();
    for (options, part) in [
        ("--sim --trace missing/t.html", "cannot write missing/t.html"),
        ("--sim --html taken.html", "cannot write taken.trace.html"),
        ("--sim --html r.html --trace ./r.html", "name the same file"),
        ("--sim --trace-limit 1MiB", "--trace-limit needs a trace"),
        ("--trace t.html", "--sim"),
    ] {
        let output = bash(scratch.path(), &format!("drachma chaos run s.toml {options}"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(part), "{options}: {output:?}");
    }
}
