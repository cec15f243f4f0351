//! The committed prefix never changes. The entries that any replica has applied are the beginning of what every replica
//! applies, also after restarts. A replica applies the entries of its log without gaps.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use drachma_protocol::ids::{GroupId, NodeId};

use super::{AppliedEntries, Checker, Verdict};

/// Checks that all replicas apply the same entries in the same order.
#[derive(Default)]
pub struct Prefix {
    // For each slot, the hash of the entry, and the replica that applied it first.
    groups: BTreeMap<GroupId, Vec<(u64, NodeId)>>,
}

impl Checker for Prefix {
    fn name(&self) -> &'static str {
        "prefix"
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        let AppliedEntries { node, group, from, begun, entries, .. } = *applied;
        let known = self.groups.entry(group).or_default();
        let wanted = begun.distance_from(from);
        let has = entries.len();
        if has != wanted {
            return Err(format!("{group} on {node} applied {wanted} entries from {from}, but its log has {has}"));
        }
        for (slot, entry) in (from.0..).zip(entries) {
            let hash = xxh3_64(entry);
            match known.get(slot as usize) {
                None if known.len() as u64 == slot => known.push((hash, node)),
                None => return Err(format!("{group} on {node} applied slot {slot}, and nobody the one before")),
                Some((other, _)) if *other == hash => {}
                Some((_, first)) => {
                    return Err(format!("{group} on {node} applied another entry at slot {slot} than {first}"));
                }
            }
        }
        Ok(())
    }
}
