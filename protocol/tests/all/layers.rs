//! Checks the layers of this crate and of `drachma-types`: a file may only use its own folder and lower layers.
//!
//! Reads paths that begin with `crate::` from the sources, without comments and unit tests. Within a folder, `super::`
//! may only refer to the folder itself.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of each layer of `drachma-types`, lowest first. Modules in one row may not use each other, except in the
/// first two rows.
const TYPES: &[&[&str]] = &[
    &["wire", "table", "rng", "share", "planted"],
    &["ids", "time", "quorum", "durable", "format", "progress"],
    &["model", "wal"],
    &["placement"],
    &["message"],
    &["stream"],
];

/// The same for this crate. It has both its own modules and those that it re-exports.
const ENGINE: &[&[&str]] = &[
    &["wire", "collections", "rng", "share", "planted", "golden"],
    &["ids", "time", "quorum", "durable", "format", "progress"],
    &["model", "lsm", "wal"],
    &["placement", "message", "stream"],
    &["ledger", "balancer", "mirror", "bootstrap"],
    &["role"],
    &["paxos", "txn", "placer", "scrub"],
    &["recover"],
];

/// The same for the modules of `ledger`.
const LEDGER: &[&[&str]] = &[
    &["digest", "section", "genesis"],
    &["users", "meter"],
    &["history"],
    &["shards"],
    &["admission"],
    &["commit"],
    &["sessions", "replies"],
    &["moves"],
    &["state"],
    &["access"],
    &["apply", "query", "snapshot"],
    &["salvage", "restore"],
];

/// Test code outside `tests.rs` files and `tests` folders, which is exempt.
const TESTS: &[&str] =
    &["golden.rs", "paxos/testing.rs", "paxos/hang_tests.rs", "paxos/limit_tests.rs", "wal/properties.rs"];

/// Removes comments and unit tests.
fn code(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let line = |line: &str| match line.find("//") {
        Some(start) if !line[..start].contains('"') => line[..start].to_owned(),
        _ => line.to_owned(),
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

/// The names after `prefix` in a source text, including those in braces.
fn names_after(code: &str, prefix: &str) -> BTreeSet<String> {
    let name = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut names = BTreeSet::new();
    for (start, _) in code.match_indices(prefix) {
        let rest = &code[start + prefix.len()..];
        let Some(group) = rest.strip_prefix('{') else {
            names.insert(name(rest));
            continue;
        };
        let mut depth = 1;
        let mut expects_name = true;
        for (at, letter) in group.char_indices() {
            match letter {
                '{' => depth += 1,
                '}' if depth == 1 => break,
                '}' => depth -= 1,
                ',' if depth == 1 => expects_name = true,
                letter if expects_name && !letter.is_whitespace() => {
                    names.insert(name(&group[at..]));
                    expects_name = false;
                }
                _ => {}
            }
        }
    }
    names
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && path.file_name().is_none_or(|name| name != "tests") {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Whether a module may use another one, given their names in `layers`.
fn may_use(layers: &[&[&str]], user: &str, used: &str) -> bool {
    let layer = |module: &str| layers.iter().position(|names| names.contains(&module));
    let (Some(user_at), Some(used_at)) = (layer(user), layer(used)) else {
        panic!("`{user}` or `{used}` has no layer: give it one");
    };
    user == used || used_at < user_at || (used_at == user_at && used_at < 2)
}

/// The imports in the sources at `folder` that break the `layers`, as `file -> module`.
fn violations(folder: &str, layers: &[&[&str]]) -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut files = Vec::new();
    sources(&root, &mut files);
    assert!(files.len() > 50, "the sources are read");
    let mut found = BTreeSet::new();
    for path in &files {
        let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let module = file.split(['/', '.']).next().unwrap();
        if module == "lib" || TESTS.contains(&file) || file.ends_with("/tests.rs") {
            continue;
        }
        let code = code(&fs::read_to_string(path).unwrap());
        for used in names_after(&code, "crate::") {
            // Macros and constants of the crate itself belong to no module.
            if used.chars().all(|c| c.is_lowercase() || c == '_') && !may_use(layers, module, &used) {
                found.insert(format!("{file} -> {used}"));
            }
        }
        if code.contains("super::super::") {
            found.insert(format!("{file} -> super::super"));
        }
        let part = file.strip_prefix("ledger/").and_then(|rest| rest.split(['/', '.']).next());
        if let Some(part) = part.filter(|part| *part != "mod") {
            for used in names_after(&code, "crate::ledger::") {
                if used.chars().all(|c| c.is_lowercase() || c == '_') && !may_use(LEDGER, part, &used) {
                    found.insert(format!("{file} -> ledger::{used}"));
                }
            }
        }
    }
    found
}

#[test]
fn no_module_uses_a_higher_one() {
    for (folder, layers) in [("../crates/types/src", TYPES), ("src", ENGINE)] {
        let found = violations(folder, layers);
        assert!(found.is_empty(), "{folder}: use what lies below, or move what is used: {found:#?}");
    }
}
