//! Damage in the data directories of version 0.2.0, which have format level 1.

use std::fs;
use std::path::{Path, PathBuf};

use drachma_protocol::format::FIRST;
use drachma_protocol::ids::NodeId;
use drachma_protocol::wire::codec::from_slice;

use super::{ANSWERS, DATA, OVERDUE, Release, TOKEN, await_expiry};
use crate::http::api::Api;
use crate::support::{Rig, content, until};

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

/// Version 0.2.0 ends its process at a damaged page, and renames the file. With one such file on each replica, the group stays down.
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
    let api = Api::new(&rig).as_user(&fs::read_to_string(rig.scratch.path(TOKEN)).unwrap());
    await_expiry(&api, OVERDUE);
    release.replay(ANSWERS, &rig, &api);
    rig.says(0, "cluster audit");
    let is_set_aside = |path: &PathBuf| path.extension().is_some_and(|it| it == "damaged");
    until("snapshots link the repaired files", || !(1..=3).any(|node| linked(&data, node).iter().any(is_set_aside)));
    for node in rig.nodes() {
        let status = rig.replica(node, 1);
        assert_eq!((status.damage.open, status.stored_level), (0, FIRST), "{node}");
        let log = rig.log(node);
        assert!(log.contains("history_repaired") && !log.contains("rebuilding the state"), "{node}: {log}");
    }
}

#[test]
fn at_level_1_a_damaged_or_truncated_log_is_refused_with_file_and_offset_and_left_as_it_is() {
    /// The last used segment.
    const SEGMENT: &str = "data/n1/log/00000006.log";
    let release = Release::of("0.2.0");
    // The rig provides certificates and ports. Its run has changed the log, so n1 gets the release's directory again.
    let mut rig = Rig::resume("damaged-log", release.unpack(DATA));
    rig.cluster.stop_all().unwrap();
    let (own, original) = (rig.scratch.0.join("data/n1"), release.unpack(DATA));
    fs::remove_dir_all(&own).unwrap();
    fs::rename(original.0.join("data/n1"), &own).unwrap();

    let address = rig.cluster.settings().listed_address(NodeId(1)).unwrap();
    let start = ["node", "--id", "n1", "--config", "data/cluster.toml", "--data", "data", "--address", address];
    let files = || {
        let mut files = content(&own);
        files.remove(&own.join("lock"));
        files
    };
    let is_refused = |what: &str, bytes: &[u8], last_offset: usize| {
        println!("{what}");
        fs::write(rig.scratch.0.join(SEGMENT), bytes).unwrap();
        let before = files();
        let said = rig.scratch.refused(&start, 2, &[SEGMENT, "damaged at offset ", "does not skip damage"]);
        let offset = said.split("damaged at offset ").nth(1).unwrap().split(':').next().unwrap();
        assert!(offset.parse::<usize>().unwrap() <= last_offset, "{what}: {said}");
        assert!(files() == before, "{what}: the directory was changed");
    };
    let good = fs::read(rig.scratch.0.join(SEGMENT)).unwrap();
    let written = good.iter().rposition(|byte| *byte != 0).unwrap();
    for at in [0, 9, 40, written / 4, written / 2, written * 3 / 4] {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        is_refused(&format!("flipped at {at}"), &bad, at);
    }
    for cut in [0, 17, written / 3, written - 5, written + 100, good.len() - 1] {
        is_refused(&format!("cut at {cut}"), &good[..cut], cut);
    }
    let (mut bad, at) = (good, written * 3 / 4);
    bad[at..at + 200].fill(0);
    is_refused("a lost write", &bad, at);
}
