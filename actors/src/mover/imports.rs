//! Keeps repeated pieces out of the target's log.
//!
//! A source cannot tell a slow target from one that has lost pieces, so it sends them again. If those copies were
//! logged, they would slow the target down further, and cause ever more of them.

use std::collections::BTreeMap;

use drachma_protocol::ids::MoveId;
use drachma_protocol::message::moves::StreamId;
use drachma_protocol::planted::planted;

/// The position of each incoming move.
#[derive(Clone, Debug, Default)]
pub(super) struct Imports(BTreeMap<MoveId, Import>);

#[derive(Clone, Debug)]
struct Import {
    stream: StreamId,
    // The number of pieces that are applied, or proposed in order by this leader.
    next: u64,
}

impl Imports {
    /// Records that this many pieces of a stream are applied.
    pub(super) fn on_progress(&mut self, stream: StreamId, pieces: u64) {
        let proposed = self.0.get(&stream.id).filter(|known| known.stream == stream).map_or(0, |known| known.next);
        self.0.insert(stream.id, Import { stream, next: pieces.max(proposed) });
    }

    /// Forgets a move, and the cancelled ones of its shard, whose ends may never come.
    pub(super) fn on_ended(&mut self, id: MoveId) {
        self.0.retain(|other, _| *other != id && (id.is_account_move() || other.shard != id.shard));
    }

    /// Whether this leader has applied an offer or a piece of a move.
    pub(super) fn has_begun(&self, id: MoveId) -> bool {
        self.0.contains_key(&id)
    }

    /// Whether a piece may be new, and so must be proposed.
    pub(super) fn admit(&mut self, stream: StreamId, number: u64) -> bool {
        let Some(Import { next, .. }) = self.0.get_mut(&stream.id).filter(|known| known.stream == stream) else {
            return true;
        };
        let is_new = number >= *next;
        *next += u64::from(number == *next);
        planted!(Bug::ImportWithoutCursor => true, else is_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_is_proposed_once_unless_one_before_it_was_lost() {
        let mut imports = Imports::default();
        let stream = StreamId::default();
        imports.on_progress(stream, 0);
        assert_eq!([0, 1, 3, 0, 1].map(|number| imports.admit(stream, number)), [true, true, true, false, false]);
        // The response to an offer that was logged before these pieces.
        imports.on_progress(stream, 0);
        assert_eq!([1, 2, 3, 3].map(|number| imports.admit(stream, number)), [false, true, true, false]);
        let newer = StreamId { number: 1, ..stream };
        imports.on_progress(newer, 0);
        assert!(imports.admit(newer, 0));
        imports.on_ended(stream.id);
        assert!(imports.0.is_empty());
    }
}
