//! Today's code writes and computes what a release did, so that both can run in one cluster until
//! `cluster upgrade finish`.

use std::fs;

use drachma_config::Settings;
use drachma_ledger::recover::ReplicaLog;
use drachma_node::storage::{LogReader, SurvivingDirectory};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::NodeId;

use super::{DATA, Release, SETTINGS, STATES};

/// A line for each stored replica: its node, its group, and its position and digest after its snapshot and its whole
/// log.
///
/// No node runs, because a new leader would add entries, and with them change the digest.
pub(super) fn replayed(release: &Release) -> String {
    let scratch = release.unpack(DATA);
    let mut lines = Vec::new();
    for entry in fs::read_dir(scratch.0.join("data")).unwrap().map(Result::unwrap) {
        let Ok(node) = entry.file_name().to_string_lossy().parse::<NodeId>() else { continue };
        let mut survivor = SurvivingDirectory::open(&entry.path(), FORMAT).unwrap();
        // The survivor's own list lacks the placement group.
        let logs = LogReader::open(&entry.path(), FORMAT).unwrap();
        for (group, log) in logs.groups() {
            let replica = ReplicaLog::new(*group, node, &log.recovered());
            let totals = survivor.replay(&replica, |_| {}).unwrap().ledger().view().totals();
            assert_eq!(totals.applied, replica.length, "an entry of {group} on {node} panics");
            lines.push(format!("{node} {group} {} {:032x}\n", totals.applied.0, totals.digest));
        }
    }
    assert!(!lines.is_empty(), "the archive has no replica");
    lines.sort();
    lines.concat()
}

/// The release's logs give the same digests, and its settings are written without new keys. A node that joins stores
/// that text, and must still start after going back, but releases refuse keys that they do not know.
pub(super) fn check(release: &Release) {
    assert_eq!(replayed(release), fs::read_to_string(release.0.join(STATES)).unwrap());
    let text = fs::read_to_string(release.0.join(SETTINGS)).unwrap();
    assert_eq!(Settings::parse(&text, SETTINGS).unwrap().to_toml(), text);
}
