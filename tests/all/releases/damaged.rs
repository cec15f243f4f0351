//! Version 0.2.0 ends its process at a damaged page, and renames the file. With one such file on each replica, the group stays down.

use std::fs;
use std::path::{Path, PathBuf};

use drachma_protocol::format::FIRST;
use drachma_protocol::wire::codec::from_slice;

use super::{ANSWERS, DATA, OVERDUE, Release, await_expiry};
use crate::http::api::Api;
use crate::rig::{Rig, until};

/// The files that the snapshots of a node link.
fn linked(data: &Path, node: u64) -> Vec<PathBuf> {
    let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    entries(data.join(format!("n{node}/snapshots"))).flat_map(entries).collect()
}

/// The position of the first row in a file of rows; `None` for an index.
fn first_row(file: &[u8]) -> Option<u64> {
    let (rest, start) = file.split_last_chunk()?;
    let index = &rest[u64::from_be_bytes(*start) as usize + 10..];
    from_slice::<(Vec<u64>, bool, u64)>(index).ok().map(|(.., first)| first)
}

#[test]
fn groups_that_damaged_rows_have_stopped_under_0_2_0_serve_again() {
    let release = Release::of("0.2.0");
    let scratch = release.unpack(DATA);
    let data = scratch.0.join("data");
    // Each node loses other rows, in every log that has them.
    for node in 1..=3 {
        let mut count = 0;
        for path in linked(&data, node) {
            let mut bytes = fs::read(&path).unwrap();
            if first_row(&bytes) == Some(64 * (node - 1)) {
                bytes[20] ^= 1;
                fs::remove_file(&path).unwrap();
                fs::write(path.with_extension("damaged"), bytes).unwrap();
                count += 1;
            }
        }
        assert!(count >= 2, "n{node} has {count} such files");
    }
    let rig = Rig::resume("damaged-release", scratch);
    let api = Api::new(&rig).as_user(&fs::read_to_string(rig.scratch.path("token")).unwrap());
    await_expiry(&api, OVERDUE);
    release.replay(ANSWERS, &rig, &api);
    rig.says(0, "audit");
    let is_set_aside = |path: &PathBuf| path.extension().is_some_and(|it| it == "damaged");
    until("snapshots link the repaired files", || !(1..=3).any(|node| linked(&data, node).iter().any(is_set_aside)));
    for node in rig.nodes() {
        let status = rig.replica(node, 1);
        assert_eq!((status.damage.open, status.stored_level), (0, FIRST), "{node}");
        let log = rig.log(node);
        assert!(log.contains("history_repaired") && !log.contains("rebuilding the state"), "{node}: {log}");
    }
}
