//! Runs the command blocks of every page in the book, in order, and requires that they succeed. Unlike `tutorial.rs`,
//! it does not compare outputs.
//!
//! A page starts its cluster, and does what its prose asks of the reader, in comments `<!-- test: COMMAND -->`.
//! `guides.sh` has the functions for those, and `guides.txt` lists the blocks that do not run here.

use std::fs;
use std::process::Command;

use crate::first_steps::row_of_ports;
use crate::support::skip;
use crate::tutorial::{Example, FENCE, ROOT, Terminal, examples};

/// The most nodes that a page starts.
const NODES: u16 = 14;

/// Replacements, in order, in the pages' commands and in the sample configuration.
const STAND_INS: [(&str, &str); 10] = [
    // The sample cluster has no zones.
    ("leader_zones=a,b", "leader_zones="),
    // The stored backup of 0.4.0 is old.
    ("--into moved --standby", "--into moved --standby --max-age off"),
    ("s3://backups/", ""),
    ("/mnt/backups/", ""),
    ("https://shop.example", "http://127.0.0.1:9200"),
    ("wait=30", "wait=1"),
    ("3f9c01b2a7d4", "$(shop_token)"),
    ("deadline = \"2s\"", "deadline = \"60s\""),
    ("# address = \"127.0.0.1:7100\"", "address = \"127.0.0.1:7100\""),
    ("# address = \"127.0.0.1:9100\"", "address = \"127.0.0.1:9100\""),
];

fn is_left_out(target: &str) -> bool {
    include_str!("guides.txt").lines().any(|line| line.split(' ').next() == Some(target))
}

/// The commands of a block. There are none in a block of output, or of another language.
fn commands(fence: &str, block: &[&str]) -> String {
    let first = block.first().copied().unwrap_or_default();
    if first.starts_with("$ ") {
        examples(block).into_iter().map(|example| example.command).collect()
    } else if fence == "```sh" || (fence == FENCE && first.starts_with("drachma ")) {
        block.join("\n") + "\n"
    } else {
        String::new()
    }
}

/// A page's commands and test comments as one script.
fn script(page: &str) -> String {
    let text = fs::read_to_string(format!("{ROOT}/{page}")).unwrap();
    let mut script = String::new();
    let mut is_wanted = true;
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            let anchor = line.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-").replace('\'', "");
            is_wanted = !is_left_out(&format!("{page}#{anchor}"));
        } else if line.starts_with(FENCE) {
            let block: Vec<&str> = lines.by_ref().take_while(|line| *line != FENCE).collect();
            if is_wanted {
                script += &commands(line, &block);
            }
        } else if is_wanted && let Some(comment) = line.strip_prefix("<!-- test: ") {
            script.extend([comment.trim_end_matches(" -->"), "\n"]);
        }
    }
    script
}

/// Runs a page's script in a new directory, on free ports.
fn run(page: &str, script: &str) {
    let (_node_ports, n1) = row_of_ports(usize::from(NODES));
    let (_http_ports, lowest) = row_of_ports(usize::from(NODES));
    let (_metrics_ports, metrics) = row_of_ports(usize::from(NODES));
    let (_other_ports, other) = row_of_ports(1);
    let localise = |text: &str| {
        let text = STAND_INS.into_iter().fold(text.to_owned(), |text, (old, new)| text.replace(old, new));
        text.replace("base_port = 7101", &format!("base_port = {n1}"))
            .replace(":7100", &format!(":{}", lowest + NODES - 1))
            .replace(":9100", &format!(":{metrics}"))
            .replace(":9200", &format!(":{other}"))
    };
    let terminal = Terminal::new();
    terminal.0.file("cluster.toml", &localise(include_str!("../../cluster.toml")));
    let command = format!("PAGE='{ROOT}/{page}'\nsource '{ROOT}/tests/cluster/guides.sh'\n{}", localise(script));
    terminal.run(&Example { command, shown: String::new() });
}

#[test]
fn the_commands_of_every_page_succeed() {
    for program in ["curl", "openssl", "timeout"] {
        if Command::new(program).arg("--help").output().is_err() {
            return skip(&format!("there is no {program}"));
        }
    }
    let mut followed = 0;
    for link in include_str!("../../docs/SUMMARY.md").split("](").skip(1) {
        let page = format!("docs/{}", link.split(')').next().unwrap());
        let script = if is_left_out(&page) { String::new() } else { script(&page) };
        if !script.is_empty() {
            run(&page, &script);
            followed += 1;
        }
    }
    assert!(followed >= 14, "only {followed} pages have commands");
}
