//! Runs every command in the `console` blocks of the README and the tutorial, and compares the output with the page.
//!
//! With `UPDATE_GOLDEN=1` the outputs are written to the pages instead.

use std::path::Path;
use std::process::Command;

use drachma::local::{LocalCluster, LocalOptions};
use drachma_config::Settings;

use crate::support::{Rig, Scratch, skip, text};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// `cargo run` stands for the binary under test, with a deadline that suits a debug build on a busy machine.
const CARGO: &str = r#"cargo() { [ "$1 $2" = "run --" ] && shift 2 && drachma "$@" --deadline 60s; }"#;
/// The same for `curl`. `$HTTP` stands for the address in the pages.
const CURL: &str =
    "curl() { command curl --noproxy '*' --connect-to \"127.0.0.1:7100:$HTTP\" -H 'Prefer: wait=30' \"$@\"; }";
/// The start of a block of commands with their outputs.
const BLOCK: &str = "```console";
/// The end of a block, and of a text that is passed to a command.
const FENCE: &str = "```";
const END: &str = "END";
/// The last line of an output of which the page shows only the beginning.
const MORE: &str = "...\n";

/// A command as written in the page, with its output there.
struct Example {
    command: String,
    output: String,
}

/// The examples in the lines of a block.
fn examples(block: &[&str]) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut lines = block.iter();
    while let Some(line) = lines.next() {
        let Some(command) = line.strip_prefix("$ ") else {
            let example = examples.last_mut().expect("a block begins with a command");
            example.output += &format!("{line}\n");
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
        examples.push(Example { command, output: String::new() });
    }
    examples
}

/// The part of an output that does not change between runs: without random ids, dates, durations, absolute paths and
/// numbers of attempts.
fn lasting(output: &str) -> Vec<String> {
    let line = |line: &str| {
        let mut words: Vec<&str> =
            line.split(|c: char| c.is_whitespace() || c == '"').filter(|it| !it.is_empty()).collect();
        let is_id = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        if words.first().is_some_and(is_id) && words.get(1).is_some_and(|word| word.starts_with(char::is_alphabetic)) {
            words.pop();
        }
        // Even a first answer is a replay if the client has sent a copy. The balances show that nothing is paid twice.
        if line.contains(" committed") || line.contains(" rejected") {
            words.retain(|word| !["yes", "(replayed)"].contains(word));
        }
        let is_measured = line.contains("p50") || line.contains("committed/s");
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
    };
    output.lines().map(line).collect()
}

/// Runs a command in a directory, for the cluster of a configuration, and returns all that it prints. `http` is the address
/// of its HTTP API.
fn shell(directory: &Path, (config, http): (&Path, &str), command: &str) -> Result<String, String> {
    let binary = Path::new(env!("CARGO_BIN_EXE_drachma")).parent().expect("a directory");
    let mut shell = Command::new("sh");
    shell
        .arg("-c")
        .arg(format!("exec 2>&1\nPATH=$0:$PATH\n{CARGO}\n{CURL}\n{command}"))
        .arg(binary)
        .current_dir(directory);
    shell
        .env("HTTP", http)
        .env("DRACHMA_CONFIG", config)
        .env_remove("DRACHMA_ENDPOINTS")
        .env_remove("DRACHMA_IDENTITY");
    let output = shell.output().unwrap();
    // Tables have trailing blanks, and a slow command reports its progress.
    let is_progress = |line: &&str| line.split_once(" s  ").is_some_and(|(time, _)| time.trim().parse::<f64>().is_ok());
    let printed = text(&output.stdout);
    let printed =
        printed.lines().filter(|line| !is_progress(line)).map(|line| format!("{}\n", line.trim_end())).collect();
    if output.status.success() { Ok(printed) } else { Err(format!("{command}{printed}")) }
}

/// A configuration with a deadline that suits a debug build on a busy machine.
fn patient(configuration: &str) -> String {
    assert!(configuration.contains("deadline = \"2s\""), "{configuration}");
    configuration.replace("deadline = \"2s\"", "deadline = \"60s\"")
}

#[test]
fn the_tutorial_is_true() {
    let rig = Rig::start_with("the_tutorial_is_true", Settings::sample());
    let (scratch, config) = (Scratch::new("tutorial"), rig.cluster.data().join("patient.toml"));
    let original = std::fs::read_to_string(rig.cluster.data().join("cluster.toml")).unwrap();
    std::fs::write(&config, patient(&original)).unwrap();
    check(&Path::new(ROOT).join("docs/tutorial.md"), &|command| shell(&scratch.0, (&config, ""), command).unwrap());
}

/// `deploy/docker/test.sh` runs the README's commands for containers, and `clients/python/tests` its Python code.
#[test]
fn the_readme_is_true() {
    /// Stops the cluster that the README starts.
    struct Down<'a>(&'a Path, &'a Path);
    impl Drop for Down<'_> {
        fn drop(&mut self) {
            let _ = shell(self.0, (self.1, ""), "drachma down");
        }
    }

    if Command::new("curl").arg("--version").output().is_err() {
        return skip("there is no curl");
    }
    let scratch = Scratch::new("readme");
    std::os::unix::fs::symlink(Path::new(ROOT).join("examples"), scratch.0.join("examples")).unwrap();
    let ports = LocalCluster::create(Settings::sample(), scratch.0.join("data"), LocalOptions::embedded()).unwrap();
    let (config, sample) = (scratch.0.join("cluster.toml"), ports.settings().to_toml());
    // Nine more free ports, which the nodes use from the last one down.
    let more = LocalCluster::create(Settings::sample(), scratch.0.join("http"), LocalOptions::embedded()).unwrap();
    let http = more.endpoints().pop().unwrap();
    let sample = patient(&sample);
    std::fs::write(&config, format!("{sample}\n[http]\naddress = \"{http}\"\n")).unwrap();
    let _down = Down(&scratch.0, &config);
    // Without the variable, as in a fresh clone: `run --embedded` would use its configuration.
    let run = |command: &str| shell(&scratch.0, (Path::new(""), &http), command).unwrap();
    check(&Path::new(ROOT).join("README.md"), &run);
}

#[test]
fn the_readme_has_at_most_900_words() {
    let words = std::fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap().split_whitespace().count();
    assert!(words <= 900, "README.md has {words} words: move details to docs/");
}

/// Compares a page with the outputs of its commands, run one after the other, or updates it.
fn check(page: &Path, run: &dyn Fn(&str) -> String) {
    let old = std::fs::read_to_string(page).unwrap();
    let write = std::env::var_os("UPDATE_GOLDEN").is_some();
    let (mut new, mut count) = (String::new(), 0);
    let mut lines = old.lines();
    while let Some(line) = lines.next() {
        new += &format!("{line}\n");
        if line != BLOCK {
            continue;
        }
        let block: Vec<&str> = lines.by_ref().take_while(|line| *line != FENCE).collect();
        for Example { command, output } in examples(&block) {
            let mut printed = run(&command);
            if let Some(shown) = output.strip_suffix(MORE) {
                printed = printed.split_inclusive('\n').take(shown.lines().count()).chain([MORE]).collect();
            }
            if !write {
                assert_eq!(lasting(&printed), lasting(&output), "{command}(UPDATE_GOLDEN=1 writes it anew)");
            }
            new += &format!("$ {command}{printed}");
            count += 1;
        }
        new += &format!("{FENCE}\n");
    }
    assert!(count > 3, "{} has commands", page.display());
    if write {
        std::fs::write(page, new).unwrap();
    }
}
