//! The second copy of a group's promise: a file with two *slots* (fixed areas, unrelated to log slots), written
//! alternately, so that one is always intact.
//!
//! If only the log had the promise, truncating the log's tail would lose it, and the replica could break its promise. A
//! slot is written after the log is synced, so a crash damages at most one of the two copies. A damaged slot together
//! with a possibly truncated log means that a promise may be lost.
//!
//! | bytes of a slot | field |
//! |---|---|
//! | 0..4 | CRC32C of the rest |
//! | 4..12 | the text `DRACHPRO` |
//! | 12..28 | the replica |
//! | 28..30 | the group |
//! | 30..38 | counts the writes; the higher one is the newer |
//! | 38..46, 46..50 | the ballot: round, replica |
//! | 50..52 | version of the format. All versions have it here, and the same first 12 bytes |
//! | 52..512 | zeros |

use drachma_protocol::ids::{Ballot, GroupId, Incarnation, ReplicaId};

pub const SLOT_BYTES: usize = 512;
/// Offset of the second slot: on any disk in a different sector from the first, so that no write touches both.
pub const SECOND_SLOT_OFFSET: usize = 4096;
pub const FILE_BYTES: usize = SECOND_SLOT_OFFSET + SLOT_BYTES;

const MAGIC: [u8; 8] = *b"DRACHPRO";
const VERSION: u16 = 1;

/// The version of an intact slot that this build cannot read. Such a slot must not be mistaken for a torn one and
/// overwritten.
pub fn other_version(file: &[u8]) -> Option<u16> {
    [0, SECOND_SLOT_OFFSET].into_iter().find_map(|at| {
        let (checksum, rest) = file.get(at..at + SLOT_BYTES)?.split_first_chunk()?;
        let version = u16::from_be_bytes(*file[at + 50..].first_chunk()?);
        let is_intact = rest.starts_with(&MAGIC) && u32::from_be_bytes(*checksum) == crc32c::crc32c(rest);
        (is_intact && version != VERSION).then_some(version)
    })
}

/// Both slots of a group's promise file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PromiseSlots {
    incarnation: Incarnation,
    group: GroupId,
    /// The write count and ballot of each slot, if it is intact.
    slots: [Option<(u64, Ballot)>; 2],
}

impl PromiseSlots {
    /// Two slots without a promise, and the bytes of their file.
    pub fn new(incarnation: Incarnation, group: GroupId) -> (PromiseSlots, Vec<u8>) {
        let slots =
            PromiseSlots { incarnation, group, slots: [Some((0, Ballot::default())), Some((1, Ballot::default()))] };
        let mut file = vec![0; FILE_BYTES];
        file[..SLOT_BYTES].copy_from_slice(&slots.encode(0, Ballot::default()));
        file[SECOND_SLOT_OFFSET..].copy_from_slice(&slots.encode(1, Ballot::default()));
        (slots, file)
    }

    /// Decodes the file of a group. Slots that are damaged or belong to another replica count as missing.
    pub fn decode(incarnation: Incarnation, group: GroupId, file: &[u8]) -> PromiseSlots {
        let slot = |at: usize| {
            let bytes = file.get(at..at + SLOT_BYTES)?;
            let count = u64::from_be_bytes(*bytes[30..].first_chunk()?);
            let round = u64::from_be_bytes(*bytes[38..].first_chunk()?);
            let replica = ReplicaId(u32::from_be_bytes(*bytes[46..].first_chunk()?));
            let ballot = Ballot { round, replica };
            let own = PromiseSlots { incarnation, group, slots: [None; 2] };
            (bytes == own.encode(count, ballot)).then_some((count, ballot))
        };
        // No two writes have the same count, so a slot that equals the other was misdirected, and has replaced a
        // promise.
        let first = slot(0);
        PromiseSlots {
            incarnation,
            group,
            slots: [first, slot(SECOND_SLOT_OFFSET).filter(|second| Some(*second) != first)],
        }
    }

    pub fn promise(&self) -> Option<Ballot> {
        self.slots.iter().flatten().map(|(_, ballot)| *ballot).max()
    }

    /// Whether both slots are intact. Otherwise one was torn by a crash, or damaged.
    pub fn is_intact(&self) -> bool {
        self.slots.iter().all(Option::is_some)
    }

    /// Records a promise. Returns the offset in the file and the bytes to write there. The newer intact slot stays
    /// unchanged.
    pub fn write(&mut self, promise: Ballot) -> (usize, Vec<u8>) {
        let count = |slot: usize| self.slots[slot].map(|(count, _)| count);
        let older = if count(0) <= count(1) { 0 } else { 1 };
        let next = count(0).max(count(1)).map_or(0, |count| count + 1);
        self.slots[older] = Some((next, promise));
        (older * SECOND_SLOT_OFFSET, self.encode(next, promise))
    }

    fn encode(&self, count: u64, promise: Ballot) -> Vec<u8> {
        let mut out = vec![0; 4];
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&self.incarnation.0.to_be_bytes());
        out.extend_from_slice(&self.group.0.to_be_bytes());
        out.extend_from_slice(&count.to_be_bytes());
        out.extend_from_slice(&promise.round.to_be_bytes());
        out.extend_from_slice(&promise.replica.0.to_be_bytes());
        out.extend_from_slice(&VERSION.to_be_bytes());
        out.resize(SLOT_BYTES, 0);
        let checksum = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_be_bytes());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: Incarnation = Incarnation(99);
    const GROUP: GroupId = GroupId(3);

    fn ballot(round: u64) -> Ballot {
        Ballot { round, replica: ReplicaId(2) }
    }

    fn file(promises: std::ops::RangeInclusive<u64>) -> Vec<u8> {
        let (mut slots, mut file) = PromiseSlots::new(REPLICA, GROUP);
        for round in promises {
            let (at, bytes) = slots.write(ballot(round));
            file[at..at + bytes.len()].copy_from_slice(&bytes);
            assert_eq!(PromiseSlots::decode(REPLICA, GROUP, &file), slots);
        }
        file
    }

    #[test]
    fn a_new_file_promises_nothing_and_is_whole() {
        let (slots, file) = PromiseSlots::new(REPLICA, GROUP);
        assert_eq!(PromiseSlots::decode(REPLICA, GROUP, &file), slots);
        assert_eq!((slots.promise(), slots.is_intact()), (Some(Ballot::default()), true));
    }

    #[test]
    fn a_torn_write_leaves_the_promise_before() {
        for last in 1..6 {
            let before = file(1..=last);
            let mut slots = PromiseSlots::decode(REPLICA, GROUP, &before);
            let (at, bytes) = slots.write(ballot(100));
            for cut in 1..bytes.len() {
                let mut torn = before.clone();
                torn[at..at + cut].copy_from_slice(&bytes[..cut]);
                let read = PromiseSlots::decode(REPLICA, GROUP, &torn);
                assert!(read.promise() >= Some(ballot(last)), "cut at {cut}");
                assert!(read.is_intact() || read.promise() == Some(ballot(last)), "cut at {cut}");
            }
        }
    }

    #[test]
    fn a_damaged_slot_is_written_next() {
        for broken in [0, SECOND_SLOT_OFFSET] {
            let mut file = file(1..=5);
            file[broken + 40] ^= 1;
            let mut slots = PromiseSlots::decode(REPLICA, GROUP, &file);
            assert!(!slots.is_intact());
            assert_eq!(slots.write(ballot(6)).0, broken);
            assert!(slots.is_intact());
        }
    }

    #[test]
    fn a_slot_that_was_written_over_the_other_is_damage() {
        let mut file = file(1..=2);
        file.copy_within(..SLOT_BYTES, SECOND_SLOT_OFFSET);
        assert!(!PromiseSlots::decode(REPLICA, GROUP, &file).is_intact());
    }

    #[test]
    fn the_slots_of_another_replica_or_group_are_not_taken() {
        let file = file(1..=2);
        assert_eq!(PromiseSlots::decode(Incarnation(98), GROUP, &file).promise(), None);
        assert_eq!(PromiseSlots::decode(REPLICA, GroupId(4), &file).promise(), None);
        assert_eq!(PromiseSlots::decode(REPLICA, GROUP, &[]).promise(), None);
    }
}
