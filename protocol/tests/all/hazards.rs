//! Checks that the tests named in the tables of hazards and attacks of `docs/internals/hazards.md` exist.

use std::fs;
use std::path::Path;

/// The tests and scripts below a folder.
fn tests_in(folder: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            tests_in(&path, found);
        } else if extension == Some("txt") {
            found.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
        } else if extension == Some("rs") {
            let text = fs::read_to_string(&path).unwrap();
            let names = text.split("fn ").skip(1).filter_map(|rest| rest.split_once('('));
            found.extend(names.map(|(name, _)| name.to_owned()));
        }
    }
}

/// Checks the table in a section; returns how many numbers its rows have.
fn check(title: &str) -> usize {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut tests = Vec::new();
    for folder in [
        "protocol/src",
        "protocol/tests",
        "services/admin/src",
        "services/backup/src",
        "services/http/src",
        "crates/payments/src",
        "crates/trace/src",
        "crates/types/src",
        "actors/src",
        "clients/rust/tests",
        "verification/sim/src",
        "src",
        "tests",
    ] {
        tests_in(&root.join(folder), &mut tests);
    }
    let text = fs::read_to_string(root.join("docs/internals/hazards.md")).unwrap();
    let section = text.split("\n## ").find(|section| section.starts_with(title)).expect("the section");
    let rows =
        section.lines().filter(|line| line.starts_with('|') && line.as_bytes()[2..4].iter().any(u8::is_ascii_digit));
    let mut hazards = 0;
    for row in rows {
        let (what, listed) = row.trim_end_matches(" |").rsplit_once(" | ").expect("three columns");
        hazards += what.split(" | ").next().map_or(0, |numbers| numbers.split(", ").count());
        let names: Vec<&str> = listed.split('`').skip(1).step_by(2).collect();
        assert!(!names.is_empty() || listed.starts_with("impossible: "), "{row}");
        for name in names {
            let (start, end) = name.split_once('*').unwrap_or((name, ""));
            let fits = |test: &String| test.starts_with(start) && test.ends_with(end);
            assert!(tests.iter().any(fits), "there is no test `{name}`: {row}");
        }
    }
    hazards
}

#[test]
fn every_hazard_has_the_tests_that_are_listed() {
    assert_eq!(check("Hazards\n"), 38 + 16 + 15 + 48 + 8);
}

#[test]
fn every_hazard_of_balancing_has_the_tests_that_are_listed() {
    assert_eq!(check("Balancing and repair\n"), 8);
}

#[test]
fn every_hazard_of_the_http_api_has_the_tests_that_are_listed() {
    assert_eq!(check("The HTTP API\n"), 29);
}

#[test]
fn every_hazard_of_backups_has_the_tests_that_are_listed() {
    assert_eq!(check("The change stream and backups\n"), 32);
}

#[test]
fn every_hazard_of_lists_reports_and_events_has_the_tests_that_are_listed() {
    assert_eq!(check("Lists, reports and events\n"), 17);
}

#[test]
fn every_hazard_of_accounts_that_change_has_the_tests_that_are_listed() {
    assert_eq!(check("Accounts that change\n"), 11);
}

#[test]
fn every_hazard_of_closed_periods_has_the_tests_that_are_listed() {
    assert_eq!(check("Closed periods\n"), 6);
}

#[test]
fn every_hazard_of_disks_memory_and_access_has_the_tests_that_are_listed() {
    assert_eq!(check("Disks, memory and access\n"), 30);
}

#[test]
fn every_attack_has_the_tests_that_are_listed() {
    assert_eq!(check("Attacks\n"), 25);
}
