//! Fuzzes the replicated state machine with arbitrary log entries.

use drachma_ledger::Ledger;
use drachma_ledger::output::ApplyOutput;
use drachma_protocol::ids::{Ballot, ReplicaId, Slot};
use drachma_protocol::message::command::{Entry, EntryContent, FORMAT, LeaderStart};
use drachma_protocol::model::Grant;
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;

use crate::Checked;
use crate::input::FuzzInput;
use crate::values::genesis;

/// Maximum number of entries per input, so that a run takes milliseconds.
const ENTRIES: u64 = 200;
/// Number of reads of the history after them.
const READS: usize = 16;
/// Number of lists of keys after those.
const KEY_LISTS: usize = 4;

/// Entries with anything that clients and other groups can cause, applied in slices of different sizes by two replicas
/// whose hash tables have different seeds. Nothing panics, and both replicas have the same outputs and states.
///
/// Only what a leader itself guarantees is always valid: the ballots of first entries increase, and a `Begin` names its
/// own group first.
pub fn ledger_entry(data: &[u8]) -> Checked {
    let mut draw = FuzzInput::new(data);
    let mut one = Ledger::new(1, &genesis());
    let mut two = Ledger::new(0x9e37_79b9, &genesis());
    let mut leader = Ballot { round: 1, replica: ReplicaId(1) };
    let first = EntryContent::LeaderStart(LeaderStart {
        ballot: leader,
        members: Some(Vec::new()),
        capacity: drachma_protocol::message::command::Capacity::default(),
    });
    apply_both(&mut one, &mut two, &Entry { format: FORMAT, time: LogTime(0), date: Date(0), content: first }, 1);
    for _ in 0..ENTRIES {
        if draw.is_empty() {
            break;
        }
        let mut entry = draw.entry(leader);
        if let EntryContent::LeaderStart(start) = &mut entry.content {
            leader.round += 1;
            start.ballot = leader;
        }
        let slice = usize::from(draw.below(40)) + 1;
        apply_both(&mut one, &mut two, &entry, slice);
    }
    let mut draw = FuzzInput::new(data);
    for number in 0..READS + KEY_LISTS {
        let read = [if number < READS { draw.history_read() } else { draw.key_list() }];
        let [mine, other] = [&one, &two].map(|ledger| ledger.peek(&read, &Grant::UNRESTRICTED));
        assert_eq!(mine, other, "replicas have equal answers");
    }
    Checked::fully_if(one.view().totals().ids > 0)
}

fn apply_both(one: &mut Ledger, two: &mut Ledger, entry: &Entry, slice: usize) {
    let bytes = to_vec(entry);
    let mine = apply(one, &bytes, usize::MAX);
    let other = apply(two, &bytes, slice);
    assert_eq!(mine, other, "replicas have equal outputs");
    assert_eq!(one.view().totals(), two.view().totals(), "replicas have equal states");
    assert_eq!(one.view().in_doubt_page(), two.view().in_doubt_page(), "replicas have equal states");
}

pub(crate) fn apply(ledger: &mut Ledger, entry: &[u8], slice: usize) -> Vec<ApplyOutput> {
    let mut outputs = Vec::new();
    let slot = ledger.applied();
    ledger.begin(slot, entry.to_vec());
    while !ledger.apply(slice, &mut outputs) {}
    assert_eq!(ledger.applied(), Slot(slot.0 + 1), "one entry was applied");
    outputs
}
