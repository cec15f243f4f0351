//! Tests the format version of entries and snapshots. Each difference between versions is tested with its feature.

use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::ids::{AccountId, Incarnation, NodeId, ReplicaId};
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::model::{Member, Members, NewAccount};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::{from_slice, to_vec};

use super::{G1, LedgerFixture, genesis};
use crate::snapshot::{SnapshotDecodeError, SnapshotDecoder};
use crate::{Ledger, LedgerLimits};

fn load(fixture: &mut LedgerFixture, supported_format: u8) -> Result<Ledger, SnapshotDecodeError> {
    let mut decoder = SnapshotDecoder::with_parts(5, &genesis(G1, LedgerLimits::default()), 8)
        .with_supported_format(supported_format);
    let mut encoder = fixture.ledger.snapshot().encoder();
    std::iter::from_fn(|| encoder.next_chunk()).try_for_each(|chunk| decoder.push(&chunk))?;
    decoder.finish()
}

#[test]
fn a_snapshot_has_the_version_of_its_group_and_the_rows_of_all_versions() {
    let account = |id| NewAccount { id: AccountId(id), ledger: 1, code: 1, ..NewAccount::default() };
    let mut fixture = LedgerFixture::at_format(FORMAT, G1, LedgerLimits::default());
    fixture.create(&[account(101)]);
    assert_eq!(load(&mut fixture, FORMAT).map(|ledger| ledger.format_version()), Ok(FORMAT));
    let format_version = NEXT;
    fixture.entry(EntryContent::Members(Members { format_version, ..Members::default() }));
    fixture.run_one(super::create(&[account(100 + u128::from(format_version))]));
    assert_eq!(
        load(&mut fixture, format_version - 1).map(|ledger| ledger.format_version()),
        Err(SnapshotDecodeError::NewerFormat(format_version))
    );
    let loaded = load(&mut fixture, format_version).unwrap();
    assert_eq!(loaded.view().totals(), fixture.ledger.view().totals());
    assert!((0..2).all(|position| loaded.history.transitions().at(position).is_some()));
}

#[test]
fn an_entry_begins_with_its_version_and_an_upgrade_has_the_new_one() {
    let entry = |format, content| Entry { format, time: LogTime(3), date: Date(4), content };
    let voter = Member { replica: ReplicaId(1), node: NodeId(1), incarnation: Incarnation(1) };
    for format_version in FORMAT..=NEXT {
        let empty = entry(format_version, EntryContent::Commands(Vec::new()));
        // In MessagePack: `[version, time, date, [kind of content, []]]`.
        assert_eq!(to_vec(&empty), [0x94, format_version, 3, 4, 0x92, 2, 0x90]);
        assert_eq!(from_slice(&to_vec(&empty)), Ok(empty));

        let members = Members { format_version, ..Members::initial(vec![voter]) };
        let is_well_formed = |format, supported_format| {
            Entry::is_well_formed(&to_vec(&entry(format, EntryContent::Members(members.clone()))), supported_format)
        };
        assert!(
            is_well_formed(format_version, format_version)
                && !is_well_formed(format_version, format_version - 1)
                && !is_well_formed(format_version - 1, format_version)
        );
    }
}
