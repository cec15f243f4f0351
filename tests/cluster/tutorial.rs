//! Runs the `console` blocks of the README, the tutorial and the resharding guide, as written and in order, and
//! compares the output with the page.
//!
//! With `UPDATE_GOLDEN=1`, an output that differs is written to its page instead, unless the page abridges it.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use drachma_config::Settings;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::first_steps::row_of_ports;
use crate::support::{BINARY, ScratchDir, TestCluster, skip, wait_until};

pub(crate) const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// Stands in for cargo: puts the programs that it would build into target/debug. They are not symbolic links, through
/// which `drachma` would find its tools before the page has built them.
const CARGO: &str = r#"
provide() {
    mkdir -p target/debug
    for program; do
        [ -x "$BUILT/$program" ] || { echo "run 'cargo build --workspace' before this test"; return 1; }
        [ -e "target/debug/$program" ] || ln "$BUILT/$program" target/debug 2>/dev/null || cp "$BUILT/$program" target/debug
    done
}
cargo() {
    case "$*" in
        "run -- "*) provide drachma && target/debug/drachma "${@:3}" ;;
        build) provide drachma ;;
        "build --workspace") provide drachma drachma-bench drachma-verification ;;
        *) echo "the test does not know 'cargo $*'"; return 1 ;;
    esac
}"#;
/// The start and the end of a block of commands with their outputs.
const BLOCK: &str = "```console";
pub(crate) const FENCE: &str = "```";
/// The end of a here-document.
const END: &str = "END";
/// A line that stands for any number of lines.
const OMITTED: &str = "...";
/// The last line of a command that the reader interrupts.
const CTRL_C: &str = "^C";
/// The start of a line that the reader types into the running command.
const PROMPT: &str = "drachma> ";

/// A command as written in the page, with the lines that follow it there.
#[derive(Default)]
pub(crate) struct Example {
    pub(crate) command: String,
    pub(crate) shown: String,
}

impl Example {
    /// Whether the page shows this output.
    fn matches(&self, printed: &str) -> bool {
        let is_load = ["drachma bench ", "drachma chaos "].iter().any(|tool| self.command.starts_with(tool));
        let lines = |output: &str| -> Vec<String> {
            output.lines().filter(|line| !line.starts_with(PROMPT)).map(|line| stable_part(line, is_load)).collect()
        };
        lines_match(&lines(&self.shown), &lines(printed))
    }

    fn is_verbatim(&self) -> bool {
        !self.shown.lines().any(|line| line == OMITTED || line == CTRL_C || line.starts_with(PROMPT))
    }
}

fn lines_match(shown: &[String], printed: &[String]) -> bool {
    match shown {
        [] => printed.is_empty(),
        [line, rest @ ..] if line == OMITTED || line == CTRL_C => {
            (0..=printed.len()).any(|omitted| lines_match(rest, &printed[omitted..]))
        }
        [line, rest @ ..] => printed.first() == Some(line) && lines_match(rest, &printed[1..]),
    }
}

pub(crate) fn examples(block: &[&str]) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut lines = block.iter();
    while let Some(line) = lines.next() {
        let Some(command) = line.strip_prefix("$ ") else {
            let example = examples.last_mut().expect("a block begins with a command");
            example.shown += &format!("{line}\n");
            continue;
        };
        let mut command = format!("{command}\n");
        while command.ends_with("\\\n") {
            command += &format!("{}\n", lines.next().expect("the command continues"));
        }
        if command.contains("<<") {
            for line in lines.by_ref() {
                command += &format!("{line}\n");
                if *line == END {
                    break;
                }
            }
        }
        examples.push(Example { command, shown: String::new() });
    }
    examples
}

/// The part of a line that does not change between runs: without random ids, dates, durations, absolute paths and
/// numbers of attempts. Under load, every number varies.
fn stable_part(line: &str, is_load: bool) -> String {
    let mut words: Vec<&str> =
        line.split(|c: char| c.is_whitespace() || c == '"').filter(|word| !word.is_empty()).collect();
    let is_id = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    if words.first().is_some_and(is_id) && words.get(1).is_some_and(|word| word.starts_with(char::is_alphabetic)) {
        words.pop();
    }
    // Even a first answer is a replay if the client has sent a copy. The balances show that nothing is paid twice.
    if line.contains(" committed") || line.contains(" rejected") {
        words.retain(|word| !["yes", "(replayed)"].contains(word));
    }
    let is_measured = is_load || line.contains("p50") || line.contains("committed/s");
    if line.ends_with(" ms)") {
        words.truncate(words.len() - 2);
    }
    let differs = |word: &str| {
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        let is_drawn = is_id(&word) && !word.starts_with("0000");
        is_drawn || word.starts_with('/') || digits >= 13 && word.len() < 32 || is_measured && digits > 0
    };
    let words: Vec<&str> = words.into_iter().map(|word| if differs(word) { "#" } else { word }).collect();
    words.join(" ")
}

/// A reader's terminal, in a directory with the repository's examples. Exported variables last from one command to the
/// next.
pub(crate) struct Terminal(pub(crate) ScratchDir);

impl Terminal {
    pub(crate) fn new() -> Terminal {
        let scratch = ScratchDir::new("drachma");
        std::os::unix::fs::symlink(Path::new(ROOT).join("examples"), scratch.0.join("examples")).unwrap();
        scratch.file(".variables", "");
        Terminal(scratch)
    }

    /// Runs a command that must succeed, and returns all that it prints.
    pub(crate) fn run(&self, example: &Example) -> String {
        let Example { command, shown } = example;
        let typed: String = shown.split_inclusive('\n').filter_map(|line| line.strip_prefix(PROMPT)).collect();
        let screen = self.0.path(".screen");
        let mut shell = Command::new("bash")
            .arg("-c")
            .arg(format!(
                "exec 2>&1\n{CARGO}\nsource ./.variables\ntrap : INT\ntrap 'export -p >.variables' EXIT\n{command}"
            ))
            .current_dir(&self.0.0)
            .env("BUILT", Path::new(BINARY).parent().unwrap())
            .env("no_proxy", "*")
            .env_remove("DRACHMA_CONFIG")
            .env_remove("DRACHMA_ENDPOINTS")
            .env_remove("DRACHMA_IDENTITY")
            .stdin(File::open(self.0.file(".keyboard", &typed)).unwrap())
            .stdout(File::create(&screen).unwrap())
            .process_group(0)
            .spawn()
            .unwrap();
        let printed = || without_progress(&fs::read_to_string(&screen).unwrap());
        if shown.lines().last() == Some(CTRL_C) {
            let _interrupt = Interrupt(Pid::from_child(&shell));
            wait_until(command, || example.matches(&printed()) || shell.try_wait().unwrap().is_some());
        }
        let status = shell.wait().unwrap();
        assert!(status.success(), "$ {command}{}{status}", printed());
        printed()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // A page that fails leaves its nodes running.
        self.0.run(&["down"]);
    }
}

/// Sends Ctrl-C to a process group when it is dropped, so also if the test fails.
struct Interrupt(Pid);

impl Drop for Interrupt {
    fn drop(&mut self) {
        // The command may have ended by itself.
        let _ = kill_process_group(self.0, Signal::INT);
    }
}

/// Removes the progress reports of slow commands, and the trailing blanks of tables.
fn without_progress(output: &str) -> String {
    let is_progress = |line: &&str| line.split_once(" s  ").is_some_and(|(time, _)| time.trim().parse::<f64>().is_ok());
    output.lines().filter(|line| !is_progress(line)).map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Compares a page with the outputs of its commands, or updates it. `localise` replaces the page's addresses.
fn check(page: &str, terminal: &Terminal, localise: impl Fn(&str) -> String) {
    let path = Path::new(ROOT).join(page);
    let old = fs::read_to_string(&path).unwrap();
    assert!(old.contains(BLOCK), "{page} has no commands");
    let may_update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut new = String::new();
    let mut lines = old.lines();
    while let Some(line) = lines.next() {
        new += &format!("{line}\n");
        if line != BLOCK {
            continue;
        }
        let block: Vec<&str> = lines.by_ref().take_while(|line| *line != FENCE).collect();
        for Example { command, mut shown } in examples(&block) {
            let example = Example { command: localise(&command), shown: localise(&shown) };
            let printed = terminal.run(&example);
            if !example.matches(&printed) {
                assert!(
                    may_update && example.is_verbatim(),
                    "{page} shows:\n$ {command}{shown}\nBut the command prints:\n{printed}\n\
                     UPDATE_GOLDEN=1 updates the outputs that are not abridged."
                );
                shown = printed;
            }
            new += &format!("$ {command}{shown}");
        }
        new += &format!("{FENCE}\n");
    }
    if may_update {
        fs::write(path, new).unwrap();
    }
}

/// Checks a page that assumes a running sample cluster. Its commands get a deadline that suits a busy machine.
fn check_on_sample(test: &'static str, page: &str) {
    let cluster = TestCluster::start_with(test, Settings::sample());
    let original = fs::read_to_string(cluster.local.data().join("cluster.toml")).unwrap();
    assert!(original.contains("deadline = \"2s\""), "{original}");
    let config = cluster.local.data().join("patient.toml");
    fs::write(&config, original.replace("deadline = \"2s\"", "deadline = \"60s\"")).unwrap();
    let terminal = Terminal::new();
    let command = format!("export PATH=\"$BUILT:$PATH\" DRACHMA_CONFIG='{}'", config.display());
    terminal.run(&Example { command, ..Example::default() });
    check(page, &terminal, str::to_owned);
}

#[test]
fn the_tutorial_is_true() {
    check_on_sample("the_tutorial_is_true", "docs/tutorial.md");
}

#[test]
fn the_resharding_guide_is_true() {
    check_on_sample("the_resharding_guide_is_true", "docs/operations/rebalance.md");
}

/// Only two things differ from a fresh clone: the ports, and [`CARGO`].
#[test]
fn the_readme_is_true() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skip("there is no curl");
    }
    // The nodes' ports count up, and their HTTP ports down. No reserved row has room for both.
    let (_node_ports, n1) = row_of_ports(9);
    let (_http_ports, lowest) = row_of_ports(9);
    let http = format!("127.0.0.1:{}", lowest + 8);
    let localise =
        |text: &str| text.replace("127.0.0.1:7100", &http).replace("127.0.0.1:7109", &format!("127.0.0.1:{}", n1 + 8));
    let config = include_str!("../../cluster.toml")
        .replace("base_port = 7101", &format!("base_port = {n1}"))
        .replace("# address = \"127.0.0.1:7100\"", &format!("address = \"{http}\""));
    let terminal = Terminal::new();
    terminal.0.file("cluster.toml", &config);
    check("README.md", &terminal, localise);
    let report = fs::read_to_string(terminal.0.path("data/load.html")).unwrap();
    assert!(report.contains("over HTTP to 9 servers") && report.contains("3 groups of 3 replicas, TLS"));
}

#[test]
fn an_abridged_output_must_have_the_shown_lines_in_order() {
    let example = Example { shown: "a 1\n...\ndrachma> db\nb\nc\n".to_owned(), ..Example::default() };
    assert!(example.matches("a 1\nb\nx\nb\nc\n"));
    for printed in ["", "a 2\nb\nc\n", "x\na 1\nb\nc\n", "a 1\nb\nx\nc\n", "a 1\nc\nb\n", "a 1\nb\nc\nx\n"] {
        assert!(!example.matches(printed), "{printed}");
    }
}
