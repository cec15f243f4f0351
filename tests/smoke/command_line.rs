//! The binary from a user's point of view: exit statuses, and the errors for wrong input. No cluster is needed here.

use std::path::Path;
use std::process::{Command, Output};

use crate::support::{ScratchDir, command};

fn drachma(directory: &Path, arguments: &str) -> Output {
    command(directory, &arguments.split_whitespace().collect::<Vec<_>>()).output().unwrap()
}

#[track_caller]
fn refused(scratch: &ScratchDir, arguments: &str, status: i32, part: &str) {
    let output = drachma(&scratch.0, arguments);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{arguments}: {printed}");
    assert!(printed.contains(part), "{arguments}: {printed}");
    assert!(output.stdout.is_empty(), "{arguments}: {}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn wrong_usage_and_configuration_end_with_2_and_say_what_to_do() {
    let scratch = ScratchDir::new("usage");
    std::fs::write(scratch.0.join("bad.toml"), "[cluster]\nnmae = \"x\"\n").unwrap();
    refused(&scratch, "frobnicate", 2, "unrecognized subcommand");
    refused(&scratch, "cluster config check --config missing.toml", 2, "missing.toml: No such file");
    refused(
        &scratch,
        "cluster config check --config bad.toml",
        2,
        "bad.toml:2:1: unknown field `nmae`, expected one of `name`",
    );
    refused(&scratch, "up --config bad.toml", 2, "bad.toml:2:1: ");
    refused(&scratch, "node --id n1", 2, "n1 has no data, and there is no configuration");
    refused(&scratch, "node --id n1 --format", 2, "then run `drachma cluster init` once");
    refused(&scratch, "node --id n4 --join=a:1", 2, "name them with --endpoints");
    refused(&scratch, "--endpoints a:1 bench run transfer", 2, "the options of `bench` belong at the end");
    refused(&scratch, "node stop n77", 2, "there is no node n77");
    refused(&scratch, "node stop everything", 2, "got `everything`");
    refused(&scratch, "node ping --timeout 5", 2, "a whole number with a unit");
    refused(&scratch, "transfer 1 2 x", 2, "invalid value 'x'");
    refused(&scratch, "shell --config bad.toml", 2, "bad.toml:2:1: ");
    refused(&scratch, "shell file", 2, "unexpected argument 'file'");
}

#[test]
fn no_command_takes_a_remote_location_for_a_local_path() {
    let scratch = ScratchDir::new("locations");
    let of_backups = "backup,backup verify,backup restore,changes --backup,ledger export x --backup,\
                      backup recover merge x --backup";
    let of_files = "ledger export,backup recover --data x --into,backup recover collect --data x,\
                    backup restore x --prepare,reshard export,reshard plan,access cert create --dir,run x --history,\
                    backup restore x --into,kv get k --session,cluster config check --data,man";
    for (commands, place) in [(of_backups, "s3:/vault"), (of_backups, "user@host:x"), (of_files, "s3://vault/x")] {
        for subcommand in commands.split(',') {
            refused(&scratch, &format!("{subcommand} {place}"), 2, "looks like a remote location");
        }
    }
    assert!(scratch.content().is_empty());
}

#[test]
fn programs_read_errors_as_json_whatever_is_wrong() {
    let scratch = ScratchDir::new("json");
    std::fs::write(scratch.0.join("bad.toml"), "[cluster]\n\"n\\u001b[31m\\u202e\" = 1\n").unwrap();
    for (line, status, error, (member, part)) in [
        ("frobnicate --output json", 2, "unrecognized subcommand 'frobnicate'", ("hint", "Usage: drachma")),
        ("balance x --output=json", 2, "invalid value 'x'", ("hint", "")),
        (
            "cluster config check --config bad.toml --output json",
            2,
            "unknown field `n\u{1b}[31m\u{202e}`",
            ("at", "bad.toml:2:1"),
        ),
        ("balance 1 --endpoints 127.0.0.1:1 --timeout 300ms --output json", 3, "no node", ("hint", "drachma up")),
        ("run missing.csv --output json", 2, "missing.csv", ("hint", "")),
    ] {
        let output = drachma(&scratch.0, line);
        let printed = String::from_utf8(output.stderr).unwrap();
        let object: serde_json::Value =
            serde_json::from_str(&printed).unwrap_or_else(|wrong| panic!("{wrong}: {printed}"));
        assert_eq!((output.status.code(), &object["exit_status"]), (Some(status), &status.into()), "{printed}");
        assert!(object["error"].as_str().unwrap().contains(error), "{line}: {printed}");
        assert!(object[member].as_str().unwrap_or_default().contains(part), "{line}: {printed}");
        assert!(!printed.contains(['\u{1b}', '\u{202e}']), "{printed:?}");
    }
    refused(&scratch, "cluster config check --config bad.toml", 2, "unknown field `n\\u{1b}[31m\\u{202e}`");
}

#[test]
fn an_empty_environment_variable_counts_as_unset() {
    let scratch = ScratchDir::new("empty");
    let mut command = Command::new(env!("CARGO_BIN_EXE_drachma"));
    command.current_dir(&scratch.0).env("DRACHMA_CONFIG", "").env("DRACHMA_ENDPOINTS", "");
    let output = command.args(["cluster", "config", "check"]).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(String::from_utf8(output.stdout).unwrap().contains("the built-in sample"));
    let output = command.args(["--data", "d"]).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[test]
fn a_cluster_that_up_has_not_started_is_neither_stopped_nor_started() {
    let scratch = ScratchDir::new("down");
    refused(&scratch, "down", 3, "no cluster was started with `drachma up`");
    refused(&scratch, "node stop n1", 3, "start it with `drachma up`");
    for line in ["down", "node stop n1"] {
        refused(&scratch, line, 3, "Ctrl-C or SIGTERM");
    }
    refused(&scratch, "node start all", 3, "start it with `drachma up`");
}

/// A wiped disk is not formatted again like a new one.
#[test]
fn up_refuses_a_partial_set_of_directories_and_names_the_missing_ones() {
    let scratch = ScratchDir::new("partly");
    std::fs::create_dir_all(scratch.0.join("data/n2/something")).unwrap();
    refused(&scratch, "up", 2, "found data of n2, but none of n1, n3, n4");
    assert!(scratch.0.join("data/n2/something").exists());
    assert!(!scratch.0.join("data/n1").exists());
}

#[test]
fn adding_nodes_to_the_configuration_never_advises_deleting_data() {
    let scratch = ScratchDir::new("grown");
    let write = |nodes: usize| {
        let node = |number| format!("[[node]]\nid = \"n{number}\"\n");
        let ids: Vec<String> = (1..=nodes).map(|number| format!("\"n{number}\"")).collect();
        let nodes: String = (1..=nodes).map(node).collect();
        let text = format!("{nodes}[[group]]\nid = \"g1\"\nnodes = [{}]\n", ids.join(", "));
        std::fs::write(scratch.0.join("cluster.toml"), text).unwrap();
    };
    write(1);
    scratch.initialize();
    write(3);
    let output = drachma(&scratch.0, "cluster config check");
    assert_eq!(output.status.code(), Some(0));
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("  + node n2\n") && !printed.contains("--fresh"), "{printed}");
    refused(&scratch, "up --fresh", 2, "this deletes the data of n1 in");
    assert!(scratch.0.join("data/n1/identity").exists());
}

#[test]
fn a_node_of_a_parent_that_has_ended_does_not_start() {
    let scratch = ScratchDir::new("orphan");
    refused(&scratch, "node --id n1 --die-with-parent 999999999", 3, "has ended");
}

#[test]
fn the_configuration_is_checked_and_described() {
    let scratch = ScratchDir::new("check");
    let output = drachma(&scratch.0, "cluster config check --output json");
    assert_eq!(output.status.code(), Some(0));
    let text = String::from_utf8(output.stdout).unwrap();
    let value: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((value["nodes"].as_u64(), value["groups"].as_u64()), (Some(9), Some(3)), "{text}");
    let sample = include_str!("../../cluster.toml").replacen("\"n3\"]", "\"n3\", \"n4\"]", 1);
    std::fs::write(scratch.0.join("cluster.toml"), sample).unwrap();
    let output = drachma(&scratch.0, "cluster config check");
    assert_eq!(output.status.code(), Some(0));
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("warning: cluster.toml: g1 has 4 replicas"), "{printed}");
}

#[test]
fn config_check_shows_the_http_settings_and_warns_if_they_have_no_effect() {
    let scratch = ScratchDir::new("check-http");
    let check = |tables: &str| {
        let text = format!("[[node]]\nid = 'n1'\n[[group]]\nid = 'g1'\nnodes = ['n1']\n{tables}\nthreads = 3\n");
        std::fs::write(scratch.0.join("cluster.toml"), text).unwrap();
        let output = drachma(&scratch.0, "cluster config check --output json");
        let value: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(value["http_threads"].as_u64(), Some(3));
        (value["http"].to_string(), String::from_utf8(output.stderr).unwrap().contains("[http] has no effect"))
    };
    assert_eq!(check("[http]"), ("null".to_owned(), true));
    assert_eq!(check("[tls]\n[http]\naddress = '127.0.0.1:7100'"), (r#"["127.0.0.1:7100"]"#.to_owned(), false));
}

#[test]
fn a_command_that_has_moved_is_answered_with_its_new_name() {
    let scratch = ScratchDir::new("moved");
    refused(&scratch, "audit", 2, "`audit` is now `cluster audit`");
    refused(&scratch, "help member add", 2, "`member` is now `group member`");
    let answer = drachma(&scratch.0, "--output json transfer void 7 1 2");
    let error: serde_json::Value = serde_json::from_slice(&answer.stderr).unwrap();
    assert_eq!(error["error"], "`transfer void` is now `txn release`");

    let script = std::fs::File::open(scratch.file("script", "fail n1\nhelp get\n")).unwrap();
    let shell = command(&scratch.0, &["shell", "--keep-going"]).stdin(script).output().unwrap();
    let output = String::from_utf8(shell.stderr).unwrap();
    assert_eq!(shell.status.code(), Some(2), "{output}");
    assert!(output.contains("`fail` is now `node fail`") && output.contains("`get` is now `kv get`"), "{output}");
}

#[test]
fn version_and_completions_need_nothing() {
    let scratch = ScratchDir::new("version");
    let version = String::from_utf8(drachma(&scratch.0, "--version").stdout).unwrap();
    assert!(version.starts_with(concat!("drachma ", env!("CARGO_PKG_VERSION"), " (protocol ")), "{version}");
    let build = if cfg!(debug_assertions) { "debug build" } else { "release build" };
    assert!(version.contains("format versions ") && version.contains(build), "{version}");
    let completions = drachma(&scratch.0, "completions bash");
    assert!(String::from_utf8(completions.stdout).unwrap().contains("_drachma"));
}

#[test]
fn commands_and_their_subcommands_have_manual_pages() {
    let scratch = ScratchDir::new("man");
    assert!(drachma(&scratch.0, "man new/man1").status.success());
    let page = |name: &str| std::fs::read_to_string(scratch.0.join("new/man1").join(name)).unwrap();
    assert!(page("drachma.1").contains("DRACHMA_IDENTITY"));
    assert!(page("drachma-group-member-replace-disk.1").contains("Readmit a node"));
    assert!(page("drachma-group-member-replace-disk.1").contains(env!("CARGO_PKG_VERSION")));
    refused(&scratch, "man new/man1/drachma.1", 2, "cannot write to new/man1/drachma.1");
}

#[test]
fn a_reader_that_has_gone_away_is_no_error() {
    let scratch = ScratchDir::new("closed");
    let closed = || {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        writer
    };
    std::fs::write(scratch.0.join("even.toml"), EVEN).unwrap();
    for (arguments, status) in [
        ("--version", 0),
        ("--help", 0),
        ("completions bash", 0),
        ("cluster config check --config even.toml", 0),
        ("cluster config check --config missing.toml", 2),
    ] {
        // Standard error is closed, too.
        let mut command = Command::new(env!("CARGO_BIN_EXE_drachma"));
        command.args(arguments.split(' ')).current_dir(&scratch.0).stdout(closed()).stderr(closed());
        assert_eq!(command.status().unwrap().code(), Some(status), "{arguments}");
    }
}

/// A configuration with a warning.
const EVEN: &str = "[[node]]\nid = \"n1\"\n[[node]]\nid = \"n2\"\n[[group]]\nid = \"g1\"\nnodes = [\"n1\", \"n2\"]\n\
    [placement]\nmode = \"hash\"\n";

/// Saved on Windows, on an old Mac, or as UTF-16.
#[test]
fn files_are_read_however_their_lines_end() {
    let scratch = ScratchDir::new("files");
    let check = |name: &str, bytes: &[u8], arguments: &str| {
        std::fs::write(scratch.0.join(name), bytes).unwrap();
        let output = drachma(&scratch.0, arguments);
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let shards = "[placement]\nmode = \"range\"\nshards_file = \"shards.csv\"\n";
    std::fs::write(scratch.0.join("shards.csv"), "\u{feff}Shard,Cluster,Range\rD1,C1,1-10\r").unwrap();
    let by_range = EVEN.split("[placement]").next().unwrap().to_owned() + shards;
    for end in ["\n", "\r\n", "\r"] {
        let text = format!("\u{feff}{}", by_range.replace('\n', end));
        let (status, printed) = check("a.toml", text.as_bytes(), "cluster config check --config a.toml");
        assert_eq!(status, Some(0), "{end:?}: {printed}");
    }
    let wide: Vec<u8> = by_range.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, command) in [
        ("b.toml", "cluster config check --config b.toml"),
        ("b.csv", "run --embedded b.csv"),
        ("b.json", "run --embedded --expect b.json b.json"),
    ] {
        let (status, printed) = check(name, &wide, command);
        assert!(status == Some(2) && printed.contains(&format!("{name}: the file is UTF-16")), "{printed}");
    }
}

#[test]
fn a_command_whose_tool_is_not_built_says_how_to_build_it() {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("without-tools-{}", std::process::id()));
    for (folder, line) in [
        ("release", "`cargo build --release --workspace`\n"),
        ("debug", "`cargo build --workspace`\n"),
        ("bin", "`cargo build --release --workspace` in Drachma's sources, and copy it"),
    ] {
        // A link, because a fresh copy cannot be executed while another test's child process has inherited it open.
        let alone = root.join(folder).join("drachma");
        std::fs::create_dir_all(root.join(folder)).unwrap();
        std::fs::hard_link(env!("CARGO_BIN_EXE_drachma"), &alone).unwrap();
        for command in ["sim", "sim check", "chaos", "sim verify", "bench"] {
            let output = Command::new(&alone).args(command.split(' ')).arg("--help").output().unwrap();
            let printed = String::from_utf8(output.stderr).unwrap();
            let tool = if command == "bench" { "drachma-bench" } else { "drachma-verification" };
            assert_eq!(output.status.code(), Some(2), "{command}: {printed}");
            assert!(
                printed.contains(&format!("{folder}/{tool}, which does not exist")) && printed.contains(line),
                "{printed}"
            );
        }
    }
    std::fs::remove_dir_all(root).unwrap();
}
