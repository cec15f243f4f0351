//! Keeps the functions and types of `ledger`, `paxos`, `txn`, `placer` and `recover` small enough to read, and the simulator's two
//! large types from growing.
//!
//! `cargo test -p drachma-protocol --test all sizes -- --nocapture` prints the largest ones. Relies on the formatting of
//! rustfmt: an item ends with a brace in the column in which it begins.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::layers::{code, sources};

const FOLDERS: &[&str] = &["ledger", "paxos", "txn", "placer", "recover"];
const FUNCTION_LINES: usize = 60;
const FIELDS: usize = 12;
const METHODS: usize = 40;
/// The parts of the ledger's state are connected in one type: its limits are higher, and there is one for each file.
const STATE: (&str, usize, usize) = ("LedgerState", 70, 15);

/// The simulator's large types, each with its module and its maximum number of fields and methods. Never raise these
/// limits: give a new simulated part its own type, like `ShardMover`.
const SIMULATOR: [(&str, &str, usize, usize); 2] = [("World", "world", 46, 219), ("Client", "client", 32, 154)];

/// A definition or `impl` block: its type, and the index of its first and last line.
struct Block<'a> {
    name: &'a str,
    is_definition: bool,
    lines: std::ops::Range<usize>,
}

/// Whether a file holds tests or their helpers. A name such as `contest.rs` does not count.
fn is_test(file: &str) -> bool {
    file.split(['/', '_', '.']).any(|word| word == "tests" || word == "testing")
}

fn word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// The type of an inherent or trait `impl`: the last path before the brace, without its parameters.
fn implemented(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl")?.strip_suffix('{')?;
    let subject = rest.rsplit(" for ").next()?.trim();
    let subject = if rest.contains(" for ") { subject } else { subject.trim_start_matches(|c| c != ' ').trim_start() };
    let subject = if subject.is_empty() { rest.trim() } else { subject };
    Some(word(subject))
}

fn blocks<'a>(lines: &[&'a str]) -> Vec<Block<'a>> {
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let item = line.trim_start_matches("pub(crate) ").trim_start_matches("pub(super) ").trim_start_matches("pub ");
        let defined = item.strip_prefix("struct ").map(word);
        let Some(name) = defined.or_else(|| implemented(line)) else { continue };
        if line.ends_with('{') {
            let end = start + lines[start..].iter().position(|line| *line == "}").expect("each item ends");
            found.push(Block { name, is_definition: defined.is_some(), lines: start + 1..end });
        }
    }
    found
}

fn fields(body: &[&str]) -> usize {
    body.iter().filter(|line| line.starts_with("    ") && line.contains(": ")).count()
}

/// The lines of each function, by name. `indent` is its column.
fn functions<'a>(lines: &[&'a str], indent: &str) -> Vec<(&'a str, usize)> {
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let Some(item) = line.strip_prefix(indent).filter(|item| !item.starts_with(' ')) else { continue };
        let Some((before, name)) = item.split_once("fn ") else { continue };
        if before.contains(|c: char| !c.is_alphanumeric() && !" ()_:".contains(c)) {
            continue;
        }
        let end = format!("{indent}}}");
        let length = lines[start..].iter().position(|line| *line == end || line.ends_with(';') && !line.contains("  "));
        found.push((word(name), length.unwrap_or_default() + 1));
    }
    found
}

#[test]
fn functions_and_types_stay_small() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut long, mut wide, mut methods, mut of_state) = (Vec::new(), Vec::new(), BTreeMap::new(), BTreeMap::new());
    let mut counted = 0;
    for folder in FOLDERS {
        let mut files = Vec::new();
        sources(&root.join(folder), &mut files);
        for path in files {
            let file = path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned();
            if is_test(&file) {
                continue;
            }
            let code = code(&fs::read_to_string(&path).unwrap());
            let lines: Vec<&str> = code.lines().map(str::trim_end).collect();
            for (name, length) in functions(&lines, "").into_iter().chain(functions(&lines, "    ")) {
                counted += 1;
                if length > FUNCTION_LINES {
                    long.push(format!("{file}: {name} has {length} lines"));
                }
            }
            for block in blocks(&lines) {
                let body = &lines[block.lines];
                // Two roles of `txn` call what they do while they lead the same.
                let part = if *folder == "txn" { file.split(['/', '.']).nth(1).unwrap() } else { folder };
                let name = format!("{part}::{}", block.name);
                if block.is_definition {
                    let fields = fields(body);
                    if fields > FIELDS {
                        wide.push(format!("{file}: {name} has {fields} fields"));
                    }
                    continue;
                }
                let count = functions(body, "    ").len();
                if block.name == STATE.0 {
                    *of_state.entry(file.clone()).or_insert(0) += count;
                }
                *methods.entry(name).or_insert(0) += count;
            }
        }
    }
    assert!(counted > 1_000, "only {counted} functions were found");
    let mut largest: Vec<(&String, &usize)> = methods.iter().collect();
    largest.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    largest.iter().take(10).for_each(|(name, count)| println!("{count} methods: {name}"));
    assert!(long.is_empty(), "at most {FUNCTION_LINES} lines: {long:#?}");
    assert!(wide.is_empty(), "at most {FIELDS} fields: {wide:#?}");
    let (state, in_all, in_a_file) = STATE;
    let full: Vec<_> = of_state.iter().filter(|(_, count)| **count > in_a_file).collect();
    assert!(full.is_empty(), "at most {in_a_file} methods of `{state}` in a file: {full:#?}");
    for (name, count) in methods {
        let limit = if name.ends_with(state) { in_all } else { METHODS };
        assert!(count <= limit, "{name} has {count} methods, at most {limit}");
    }
}

#[test]
fn the_large_types_of_the_simulator_do_not_grow() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../verification/sim/src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    files.retain(|path| !path.ends_with("tests.rs"));
    for (name, module, most_fields, most_methods) in SIMULATOR {
        let (mut field_count, mut method_count) = (0, 0);
        for path in files.iter().filter(|path| path.with_extension("").starts_with(root.join(module))) {
            let code = code(&fs::read_to_string(path).unwrap());
            let lines: Vec<&str> = code.lines().map(str::trim_end).collect();
            for block in blocks(&lines).into_iter().filter(|block| block.name == name) {
                match block.is_definition {
                    true => field_count += fields(&lines[block.lines]),
                    false => method_count += functions(&lines[block.lines], "    ").len(),
                }
            }
        }
        println!("{name}: {field_count} fields, {method_count} methods");
        assert!(field_count > 0 && method_count > 0, "`{name}` was not found in `{module}`");
        assert!(field_count <= most_fields, "`{name}` has {field_count} fields, at most {most_fields}");
        assert!(method_count <= most_methods, "`{name}` has {method_count} methods, at most {most_methods}");
    }
}
