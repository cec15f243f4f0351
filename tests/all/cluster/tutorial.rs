//! Runs every command of the quick start and the tutorial, and compares the output with the page.
//!
//! With `DRACHMA_WRITE_TUTORIAL=1` the outputs are written to the pages instead.

use std::path::Path;
use std::process::Command;

use drachma_config::Settings;

use crate::cluster::common::{Scratch, World, text};

const PAGES: [&str; 2] = ["README.md", "docs/tutorial.md"];
/// The start of a block of commands with their outputs.
const BLOCK: &str = "```console";
/// The end of a block, and of a text that is passed to a command.
const FENCE: &str = "```";
const END: &str = "END";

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

/// The part of an output that does not change between runs: without random ids, dates, durations and numbers of
/// attempts.
fn lasting(output: &str) -> Vec<String> {
    let line = |line: &str| {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        let is_id = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        if words.first().is_some_and(is_id) && words.get(1).is_some_and(|word| word.starts_with(char::is_alphabetic)) {
            words.pop();
        }
        let is_measured = line.contains("p50") || line.contains("committed/s");
        let differs = |word: &str| {
            let digits = word.bytes().filter(u8::is_ascii_digit).count();
            let is_drawn = is_id(&word) && !word.starts_with("0000");
            is_drawn || digits >= 13 && word.len() < 32 || is_measured && digits > 0
        };
        let words: Vec<&str> = words.into_iter().map(|word| if differs(word) { "#" } else { word }).collect();
        words.join(" ")
    };
    output.lines().map(line).collect()
}

#[test]
fn the_quick_start_and_the_tutorial_are_true() {
    let world = World::start_with("the_quick_start_and_the_tutorial_are_true", Settings::sample());
    let scratch = Scratch::new("tutorial");
    let binary = Path::new(env!("CARGO_BIN_EXE_drachma")).parent().expect("a directory");
    let path = std::env::join_paths(
        std::iter::once(binary.to_owned()).chain(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())),
    );
    let run = |command: &str| {
        let mut shell = Command::new("sh");
        shell
            .arg("-c")
            .arg(format!("exec 2>&1\n{command}"))
            .current_dir(&scratch.0)
            .env("PATH", path.as_ref().unwrap());
        shell
            .env("DRACHMA_CONFIG", world.local.data().join("cluster.toml"))
            .env_remove("DRACHMA_ENDPOINTS")
            .env_remove("DRACHMA_IDENTITY");
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{command}{}", text(&output.stdout));
        // Tables have trailing blanks.
        text(&output.stdout).lines().map(|line| format!("{}\n", line.trim_end())).collect::<String>()
    };

    for page in PAGES {
        check(&Path::new(env!("CARGO_MANIFEST_DIR")).join(page), &run);
    }
}

/// Compares a page with the outputs of its commands, run one after the other, or updates it.
fn check(page: &Path, run: &dyn Fn(&str) -> String) {
    let old = std::fs::read_to_string(page).unwrap();
    let write = std::env::var_os("DRACHMA_WRITE_TUTORIAL").is_some();
    let (mut new, mut count) = (String::new(), 0);
    let mut lines = old.lines();
    while let Some(line) = lines.next() {
        new += &format!("{line}\n");
        if line != BLOCK {
            continue;
        }
        let block: Vec<&str> = lines.by_ref().take_while(|line| *line != FENCE).collect();
        for Example { command, output } in examples(&block) {
            let printed = run(&command);
            if !write {
                assert_eq!(lasting(&printed), lasting(&output), "{command}(DRACHMA_WRITE_TUTORIAL=1 writes it anew)");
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
