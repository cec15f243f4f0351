//! Every input of the corpus still passes, unchanged and with a few bytes changed: a short fuzzing run without a
//! fuzzer.

use std::collections::BTreeMap;
use std::fs;
use std::panic::catch_unwind;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use drachma_fuzz::Checked;
use drachma_protocol::planted::{AVAILABLE, plant};
use drachma_protocol::rng::{Rng, test_rounds};

/// A fuzz target with the name of its corpus.
type Target = (&'static str, fn(&[u8]) -> Checked);

const TARGETS: [Target; 17] = [
    ("cluster_toml", drachma_fuzz::cluster_toml),
    ("coordinator", drachma_fuzz::coordinator),
    ("frame", drachma_fuzz::frame),
    ("history", drachma_fuzz::history),
    ("history_page", drachma_fuzz::history_page),
    ("leader", drachma_fuzz::leader),
    ("ledger_entry", drachma_fuzz::ledger_entry),
    ("ledger_snapshot", drachma_fuzz::ledger_snapshot),
    ("log_recovery", drachma_fuzz::log_recovery),
    ("message", drachma_fuzz::message),
    ("participant", drachma_fuzz::participant),
    ("replica", drachma_fuzz::replica),
    ("run_file", drachma_fuzz::run_file),
    ("plan_file", drachma_fuzz::plan_file),
    ("handshake", drachma_fuzz::handshake),
    ("records", drachma_fuzz::records),
    ("tls_files", drachma_fuzz::tls_files),
];

/// One test runs at a time, because memory is measured, and bugs are planted, for the whole process.
static ALONE: Mutex<()> = Mutex::new(());

/// Enough for the choices of the longest history.
const HISTORY_BYTES: usize = 2048;

/// The minimum number of inputs in each corpus that reach their target's last checks.
const FULLY_CHECKED: usize = 3;

/// The inputs in a corpus archive, by file name.
fn unpack(archive: &Path) -> BTreeMap<String, Vec<u8>> {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let status = Command::new("tar").arg("-xzmf").arg(archive).current_dir(&folder).status().expect("tar is installed");
    assert!(status.success(), "cannot unpack {}", archive.display());
    let mut inputs = BTreeMap::new();
    for entry in fs::read_dir(&folder).expect("the unpacked corpus") {
        let entry = entry.expect("a file");
        inputs.insert(entry.file_name().display().to_string(), fs::read(entry.path()).expect("a readable file"));
    }
    inputs
}

/// Inserts, removes or changes up to four bytes.
fn change(bytes: &[u8], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..=rng.below(4) {
        let at = rng.below(bytes.len() as u64 + 1) as usize;
        match rng.below(3) {
            0 => bytes.insert(at, rng.next_u64() as u8),
            1 if at < bytes.len() => drop(bytes.remove(at)),
            _ if at < bytes.len() => bytes[at] ^= 1 << rng.below(8),
            _ => {}
        }
    }
    bytes
}

/// An input for the `history` target. Any bytes make a whole history, so it needs no coverage-guided corpus.
fn random_history(seed: u64) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    (0..HISTORY_BYTES).map(|_| rng.next_u64() as u8).collect()
}

/// `DRACHMA_HISTORIES` sets the number of histories.
#[test]
fn random_histories_pass_and_planted_bugs_do_not() {
    let _alone = ALONE.lock();
    let count = std::env::var("DRACHMA_HISTORIES").map_or(test_rounds(400), |text| text.parse().expect("a number"));
    for seed in 0..count {
        println!("history {seed}");
        drachma_fuzz::history(&random_history(seed));
    }
    for (bug, part) in [
        ("DerivedIdTaken", "two operations with one derived id"),
        ("DateUnbounded", "beyond the calendar"),
        ("SidesPairedById", "Unpaired"),
    ] {
        if AVAILABLE {
            plant(Some(bug));
            let panic = (0..50).find_map(|seed| catch_unwind(|| drachma_fuzz::history(&random_history(seed))).err());
            plant(None);
            let text = panic.and_then(|payload| payload.downcast::<String>().ok());
            assert!(text.as_ref().is_some_and(|text| text.contains(part)), "{}: {text:?}", bug);
        }
    }
}

#[test]
fn the_corpus_passes_as_it_is_and_changed() {
    let _alone = ALONE.lock();
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let fuzzers = fs::read_dir(corpus.with_file_name("targets")).expect("the fuzzers").count();
    assert_eq!(TARGETS.len(), fuzzers, "every fuzzer's corpus is replayed");
    let mut stale = Vec::new();
    for (name, target) in TARGETS {
        let inputs = unpack(&corpus.join(format!("{name}.tar.gz")));
        assert!(inputs.len() > 20, "{name} has a corpus");
        let mut fully_checked = 0;
        for (number, (file, bytes)) in inputs.iter().enumerate() {
            println!("{name}: {file}");
            fully_checked += usize::from(target(bytes) == Checked::Fully);
            // The same changes in every run; the fuzzers try others.
            target(&change(bytes, &mut Rng::new(number as u64)));
        }
        println!("{name}: {fully_checked} of {} inputs reach the last checks", inputs.len());
        if fully_checked < FULLY_CHECKED {
            stale.push(name);
        }
    }
    assert!(stale.is_empty(), "too few inputs reach the last checks of {stale:?}; add valid inputs to the corpus");
}
