//! Proofs that a replica has applied certain entries, so that a backup can [claim](super::claim) them without being
//! trusted.
//!
//! A replica authenticates its log mark with a secret of its data directory. An old copy of that directory has the same
//! secret, and so recognises the mark as its own although it has forgotten the entries. The holder of a proof can only
//! repeat a true statement, which never stops a healthy group.

use std::fmt;

use sha2::{Digest, Sha256};

use super::lineage::LogMark;
use crate::ids::GroupId;
use crate::wire::codec::{to_vec, wire_struct};

/// A log mark, with the tag by which the node that has issued it recognises it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MarkProof {
    pub mark: LogMark,
    pub tag: u128,
}
wire_struct!(MarkProof { mark, tag });

/// The random secret of a data directory. It never leaves the node.
#[derive(Clone, Copy, Eq, PartialEq)]
pub struct ProofKey(pub u128);

impl ProofKey {
    /// Certifies that a group has chosen the entries of `mark`. The tag is half of a SHA-256, so unlike a whole one it
    /// cannot be extended to another message.
    pub fn prove(self, group: GroupId, mark: LogMark) -> MarkProof {
        let digest = Sha256::new().chain_update(self.0.to_be_bytes()).chain_update(to_vec(&(group, mark))).finalize();
        MarkProof { mark, tag: u128::from_be_bytes(std::array::from_fn(|index| digest[index])) }
    }

    /// Whether this key has issued the proof for this group.
    pub fn has_issued(self, group: GroupId, proof: MarkProof) -> bool {
        self.prove(group, proof.mark).tag == proof.tag
    }
}

impl fmt::Debug for ProofKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProofKey(secret)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Slot;

    #[test]
    fn a_proof_holds_only_for_its_key_its_group_and_its_mark() {
        let key = ProofKey(7);
        let mark = LogMark { length: Slot(9), ..LogMark::default() };
        let proof = key.prove(GroupId(1), mark);
        assert_eq!(proof.tag, 0x7ed6_fb8d_e541_a065_7212_1ebe_cfdd_1d56);
        assert!(key.has_issued(GroupId(1), proof));
        assert!(!key.has_issued(GroupId(2), proof) && !ProofKey(8).has_issued(GroupId(1), proof));
        assert!(!key.has_issued(GroupId(1), MarkProof { mark: LogMark { length: Slot(10), ..mark }, ..proof }));
    }
}
