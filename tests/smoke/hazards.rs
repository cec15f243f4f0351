//! Checks that every test that `docs/internals/hazards.md` lists exists.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const FOLDERS: [&str; 11] = [
    "actors",
    "bench/workload",
    "clients/payments",
    "clients/rust",
    "ledger",
    "protocol",
    "services",
    "src",
    "tests",
    "verification/cli",
    "verification/sim",
];

const TABLE_HEADER: &str = "| What could go wrong | Tests |\n|---|---|\n";

/// With fewer rows than this, the page has lost a hazard or was misread. Lower it if you remove one on purpose.
const MIN_HAZARDS: usize = 291;

/// Adds the names of the golden scripts and the functions below a folder. A function counts without `#[test]`, because
/// cases that share a cluster are plain functions that one test calls.
fn collect_names(folder: &Path, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            collect_names(&path, names);
        } else if extension == Some("txt") {
            names.insert(path.file_stem().unwrap().to_string_lossy().into_owned());
        } else if extension == Some("rs") {
            let source = fs::read_to_string(&path).unwrap();
            let signatures = source.split("fn ").skip(1).filter_map(|rest| rest.split_once('('));
            names.extend(signatures.map(|(name, _)| name.to_owned()));
        }
    }
}

/// Returns the rows of all tables. Every section must end with a table, so no row can be overlooked.
fn table_rows(page: &str) -> Vec<&str> {
    let mut rows = Vec::new();
    for section in page.split("\n## ").skip(1) {
        let (_, table) = section.split_once(TABLE_HEADER).unwrap_or_else(|| panic!("no table in: {section}"));
        rows.extend(table.lines());
    }
    rows
}

/// Returns the names in a row's last cell, of which there must be at least one.
fn listed_tests(row: &str) -> Vec<&str> {
    let cells = row.strip_suffix("` |").and_then(|cells| cells.rsplit_once(" | `"));
    let (_, tests) = cells.unwrap_or_else(|| panic!("this row does not end with a list of tests: {row}"));
    tests.split("`, `").collect()
}

#[test]
fn every_listed_test_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut existing = BTreeSet::new();
    for folder in FOLDERS {
        collect_names(&root.join(folder), &mut existing);
    }

    let page = fs::read_to_string(root.join("docs/internals/hazards.md")).unwrap();
    let rows = table_rows(&page);
    assert!(rows.len() >= MIN_HAZARDS, "the page has only {} hazards", rows.len());

    let missing: Vec<&str> = rows.into_iter().flat_map(listed_tests).filter(|name| !existing.contains(*name)).collect();
    assert!(missing.is_empty(), "these tests do not exist: {missing:#?}");
}
