//! Recomputes the totals of closings from a journal in the scratch file, and keeps them until another period is closed.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::backup::recount::{PostingJournal, Recount};
use drachma_ledger::backup::{LatePostings, Replay};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{Change, Key, Value};
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

use crate::Error;
use crate::scratch::{Block, ScratchFile};
use crate::store::random;

/// The size at which a block of the journal is written, in bytes.
const BLOCK_BYTES: usize = 1 << 20;
/// A scrub reads one of this many blocks.
const SCRUB_STEP: usize = 30;

/// The journal of a reader, and its last recount. Flush it before encoding it.
pub(crate) struct ClosingCheck {
    blocks: Vec<Block>,
    unwritten: PostingJournal,
    last: LastRecount,
}

#[derive(Default)]
struct LastRecount {
    closings: Vec<(Key, Value)>,
    /// The latest of their dates. A change with an earlier date may alter the totals by date of posting.
    until: Date,
    /// Another late posting alters the totals by effective date.
    late: Option<LatePostings>,
}
wire_struct!(LastRecount { closings, until, late });

impl Encode for ClosingCheck {
    fn encode(&self, out: &mut Vec<u8>) {
        assert_eq!(self.unwritten.bytes(), 0, "the journal is flushed");
        (&self.blocks, &self.last).encode(out);
    }
}

impl Decode for ClosingCheck {
    fn decode(reader: &mut Reader<'_>) -> Result<ClosingCheck, DecodeError> {
        let (blocks, last) = Decode::decode(reader)?;
        Ok(ClosingCheck { blocks, unwritten: PostingJournal::default(), last })
    }
}

impl ClosingCheck {
    pub(crate) fn new(origin: &StreamOrigin, books: &Replay) -> ClosingCheck {
        let unwritten = PostingJournal::opening(origin, books);
        ClosingCheck { blocks: Vec::new(), unwritten, last: LastRecount::default() }
    }

    /// Adds the transaction that the books have just accepted.
    pub(crate) fn add(&mut self, rows: &[Change], books: &Replay, scratch: &mut ScratchFile) -> Result<(), Error> {
        for row in rows {
            self.unwritten.add(row, books);
            if row.at.date < self.last.until {
                self.last = LastRecount::default();
            }
        }
        if self.unwritten.bytes() >= BLOCK_BYTES { self.flush(scratch) } else { Ok(()) }
    }

    pub(crate) fn flush(&mut self, scratch: &mut ScratchFile) -> Result<(), Error> {
        if self.unwritten.bytes() > 0 {
            self.blocks.push(scratch.append(&self.unwritten.take())?);
        }
        Ok(())
    }

    /// Reads a sample of the journal, so that a standby is likely to report damage before a failover meets it.
    pub(crate) fn scrub(&self, scratch: &ScratchFile) -> Result<(), Error> {
        let first = usize::from_le_bytes(random()?) % self.blocks.len().clamp(1, SCRUB_STEP);
        for block in self.blocks.iter().skip(first).step_by(SCRUB_STEP) {
            scratch.read(block)?;
        }
        Ok(())
    }

    /// The closings of the books, with the totals of their postings.
    pub(crate) async fn recount(
        &mut self,
        books: &Replay,
        scratch: &mut ScratchFile,
    ) -> Result<Vec<KeptClosing>, Error> {
        let wanted = books.closings();
        let valid = self.last.closings.iter().filter(|_| self.last.late == books.late);
        let mut known: BTreeMap<Key, KeptClosing> =
            valid.filter_map(|(key, value)| Some((key.clone(), KeptClosing::from_entry(key, value)?))).collect();

        // One ledger's closing must not make a standby add up the postings of all the others again.
        let is_known = |kept: &KeptClosing| known.get(&kept.fence.key()).is_some_and(|old| old.chart == kept.chart);
        let changed: BTreeSet<u32> =
            wanted.iter().filter(|kept| !is_known(kept)).map(|kept| kept.fence.ledger).collect();
        let keys: Vec<Key> = wanted.iter().map(|kept| kept.fence.key()).collect();
        if !changed.is_empty() {
            self.flush(scratch)?;
            let mut recount = Recount::new(wanted.into_iter().filter(|kept| changed.contains(&kept.fence.ledger)));
            for block in &self.blocks {
                recount.add(&scratch.read(block)?).map_err(|_| scratch.damaged())?;
                tokio::task::yield_now().await;
            }
            known.extend(recount.finish().into_iter().map(|kept| (kept.fence.key(), kept)));
        }

        let recounted: Vec<_> = keys.iter().filter_map(|key| known.remove(key)).collect();
        self.last = LastRecount {
            closings: recounted.iter().map(|kept| (kept.fence.key(), kept.to_value())).collect(),
            until: recounted.iter().map(|kept| kept.fence.before).max().unwrap_or_default(),
            late: books.late,
        };
        Ok(recounted)
    }
}
