//! Tests the format version of entries and snapshots. Each difference between versions is tested with its feature.

use super::{G1, World, genesis};
use crate::format::{FORMAT, NEXT};
use crate::ids::{AccountId, Incarnation, NodeId, ReplicaId};
use crate::ledger::snapshot::{SnapshotDecodeError, SnapshotDecoder};
use crate::ledger::{Ledger, Limits};
use crate::message::command::{Content, Entry};
use crate::model::{Member, Members, NewAccount};
use crate::time::{Date, LogTime};
use crate::wire::codec::{from_slice, to_vec};

fn load(world: &mut World, known: u8) -> Result<Ledger, SnapshotDecodeError> {
    let mut decoder = SnapshotDecoder::with_parts(5, &genesis(G1, Limits::default()), 8).knowing(known);
    let mut encoder = world.ledger.snapshot().encoder();
    std::iter::from_fn(|| encoder.next_chunk()).try_for_each(|chunk| decoder.push(&chunk))?;
    decoder.finish()
}

#[test]
fn a_snapshot_has_the_level_of_its_group_and_the_rows_of_all_levels() {
    let account = |id| NewAccount { id: AccountId(id), ledger: 1, code: 1, ..NewAccount::default() };
    let mut world = World::at_level(FORMAT, G1, Limits::default());
    world.create(&[account(101)]);
    assert_eq!(load(&mut world, FORMAT).map(|ledger| ledger.level()), Ok(FORMAT));
    let level = NEXT;
    world.entry(Content::Members(Members { level, ..Members::default() }));
    let session = world.register(u128::from(level) + 7);
    world.one(super::create(session, 1, &[account(100 + u128::from(level))]));
    assert_eq!(load(&mut world, level - 1).map(|ledger| ledger.level()), Err(SnapshotDecodeError::Level(level)));
    let loaded = load(&mut world, level).unwrap();
    assert_eq!(loaded.view().totals(), world.ledger.view().totals());
    assert!((0..2).all(|position| loaded.history.transitions().at(position).is_some()));
}

#[test]
fn an_entry_begins_with_its_level_and_a_raise_has_the_new_one() {
    let entry = |format, content| Entry { format, time: LogTime(3), date: Date(4), content };
    let voter = Member { replica: ReplicaId(1), node: NodeId(1), incarnation: Incarnation(1) };
    for level in FORMAT..=NEXT {
        let empty = entry(level, Content::Commands(Vec::new()));
        assert_eq!(to_vec(&empty), [0x94, level, 3, 4, 0x92, 2, 0x90]);
        assert_eq!(from_slice(&to_vec(&empty)), Ok(empty));

        let members = Members { level, ..Members::first(vec![voter]) };
        let is_taken =
            |format, known| Entry::is_well_formed(&to_vec(&entry(format, Content::Members(members.clone()))), known);
        assert!(is_taken(level, level) && !is_taken(level, level - 1) && !is_taken(level - 1, level));
    }
}
