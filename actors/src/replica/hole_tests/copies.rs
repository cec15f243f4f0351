//! Tests how an empty replica copies the history files of a peer.

use drachma_ledger::lsm::copy::CopyName;
use drachma_protocol::message::paxos::{FetchFile, FilePiece};

use super::*;
use crate::role::FreeSpace;

const SOURCE: usize = 0;
const OTHER: usize = 1;
const EMPTY: usize = 2;

/// Two replicas that have the payments only in their snapshots, and an empty one.
fn with_empty_replica(fixture: &LedgerFixture) -> Group {
    let mut group = Group::new(fixture);
    for node in [SOURCE, OTHER] {
        group.choose([node], PAID);
        group.deliver(node, Input::SnapshotDue);
        group.restart(node);
    }
    group
}

/// Tells the empty replica that a peer has entries.
fn hint(group: &mut Group, from: usize) {
    let hint = ChosenEntries { start: Slot(0), entries: Vec::new(), chosen: Slot(PAID as u64) };
    group.receive(EMPTY, from, PaxosMessage::ChosenEntries(hint));
}

/// A copy whose network has lost all but the first pieces.
fn interrupted(fixture: &LedgerFixture, pieces: usize) -> Group {
    let mut group = with_empty_replica(fixture);
    group.pieces_left = pieces;
    hint(&mut group, SOURCE);
    group.pieces_left = usize::MAX;
    group.requested.clear();
    group
}

fn complete_copies(group: &Group) -> Vec<CopyName> {
    group.nodes[EMPTY].disk.copies.0.keys().copied().filter(|name| name.is_complete).collect()
}

fn files_of(group: &Group, node: usize) -> Vec<u64> {
    group.ledger(node).files().layout().iter().map(|file| file.layout.number).collect()
}

/// Asserts that the new replica has exactly the files of a peer, has met no damage, and recognises every retry.
fn assert_copied(group: &mut Group, source: usize, fixture: &LedgerFixture) {
    assert_eq!(files_of(group, EMPTY), files_of(group, source));
    assert!(group.nodes[EMPTY].disk.copies.0.is_empty(), "nothing is left over");
    assert!(!group.ledger(EMPTY).needs_gc());
    group.choose(0..3, fixture.log.len());
    assert_eq!(group.nodes[EMPTY].replica.damage().found, 0);
    group.assert_healed(fixture);
}

#[test]
fn a_copy_continues_with_its_source_and_its_complete_files_after_either_node_restarts() {
    let fixture = new_fixture();
    for (restarted, pieces) in [(SOURCE, 14), (EMPTY, 15)] {
        let mut group = interrupted(&fixture, pieces);
        let complete = complete_copies(&group);
        assert!(!complete.is_empty() && group.ledger(EMPTY).applied() == Slot(0));
        group.restart(restarted);
        hint(&mut group, OTHER);
        group.run(500);
        assert!(complete.iter().all(|name| !group.requested.contains(&name.number)), "after {pieces} pieces");
        assert_copied(&mut group, SOURCE, &fixture);
    }
}

#[test]
fn the_files_of_two_sources_are_never_mixed() {
    let fixture = new_fixture();
    let mut group = interrupted(&fixture, 15);
    // The test's disks number their files alike, so only the source and the seed tell them apart.
    assert_eq!(files_of(&group, SOURCE), files_of(&group, OTHER));
    group.nodes[SOURCE].is_cut_off = true;
    group.run(3_000);
    assert!(files_of(&group, OTHER).iter().all(|number| group.requested.contains(number)));
    assert_copied(&mut group, OTHER, &fixture);
}

#[test]
fn a_damaged_file_is_refused_and_its_source_repairs_it() {
    let fixture = new_fixture();
    let kinds: [&dyn Fn(FileContent) -> bool; 3] = [&rows(3), &|part| part == FileContent::Attributes(1), &is_run];
    for is_wanted in kinds {
        let mut group = with_empty_replica(&fixture);
        let damaged = group.flip(SOURCE, is_wanted, 0);
        hint(&mut group, SOURCE);
        assert!(group.ledger(EMPTY).applied() == Slot(0) && !files_of(&group, SOURCE).contains(&damaged));
        group.run(3_000);
        assert_copied(&mut group, SOURCE, &fixture);
    }
}

#[test]
fn a_replica_fetches_rows_if_no_source_repairs_its_index() {
    let fixture = new_fixture();
    let mut group = with_empty_replica(&fixture);
    for node in [SOURCE, OTHER] {
        group.flip(node, |part| part == FileContent::Attributes(1), 0);
        group.nodes[node].holds = &["repair"];
    }
    hint(&mut group, SOURCE);
    group.run(6_000);
    assert_eq!(group.ledger(EMPTY).view().totals(), group.ledger(SOURCE).view().totals());
    assert!(group.holes(EMPTY).is_empty() && group.nodes[EMPTY].disk.copies.0.is_empty());
}

#[test]
fn a_complete_file_that_cannot_be_opened_is_copied_again() {
    let fixture = new_fixture();
    let mut group = interrupted(&fixture, 15);
    let name = complete_copies(&group)[0];
    group.nodes[EMPTY].disk.copies.0.insert(name, Vec::new());
    group.run(1_000);
    assert_copied(&mut group, SOURCE, &fixture);
}

#[test]
fn a_copy_outlasts_the_snapshot_and_keeps_the_files_that_the_next_one_links() {
    let fixture = new_fixture();
    for is_loan_lost in [false, true] {
        let mut group = interrupted(&fixture, 15);
        let complete = complete_copies(&group);
        // The next snapshot has another run of ids, as after a merge.
        let run = group.file(SOURCE, is_run).number;
        group.choose([SOURCE], RETRIED);
        group.deliver(SOURCE, Input::HistoryDamaged { file: run });
        group.deliver(SOURCE, Input::SnapshotDamaged(Slot(PAID as u64)));
        assert_eq!(group.nodes[SOURCE].disk.snapshot.0, Slot(RETRIED as u64));
        if is_loan_lost {
            group.restart(SOURCE);
        }
        group.run(1_000);
        assert_eq!(group.ledger(EMPTY).applied(), Slot(RETRIED as u64));
        assert_eq!(files_of(&group, EMPTY).contains(&run), !is_loan_lost);
        assert!(complete.iter().all(|name| !group.requested.contains(&name.number)));
        group.choose(0..3, RETRIED);
        group.assert_healed(&fixture);
    }
}

#[test]
fn copied_rows_are_collected_if_their_shard_has_left_meanwhile() {
    let fixture = moved();
    let mut group = with_empty_replica(&fixture);
    group.pieces_left = 15;
    hint(&mut group, SOURCE);
    // A slow disk holds the copy up while the source collects its garbage.
    group.nodes[EMPTY].holds = &["copy"];
    group.pieces_left = usize::MAX;
    group.choose([SOURCE, OTHER], fixture.log.len());
    group.run(5_000);
    group.deliver(SOURCE, Input::SnapshotDue);
    group.release(EMPTY);
    group.run(5_000);
    assert_eq!(postings_in(group.ledger(EMPTY), 0..1_024), 0);
    group.assert_healed(&fixture);
}

#[test]
fn a_copy_that_does_not_fit_frees_its_files_and_waits_for_space() {
    let fixture = new_fixture();
    let mut group = interrupted(&fixture, 15);
    group.restart(EMPTY);
    group.deliver(EMPTY, Input::Space(FreeSpace { free: 1_000, reserve: 0 }));
    hint(&mut group, SOURCE);
    group.run(1_000);
    assert!(group.requested.is_empty() && group.nodes[EMPTY].disk.copies.0.is_empty());
    group.deliver(EMPTY, Input::Space(FreeSpace::UNLIMITED));
    group.run(1_000);
    assert_copied(&mut group, SOURCE, &fixture);
}

#[test]
fn impossible_requests_and_pieces_do_no_harm() {
    let fixture = new_fixture();
    let mut group = interrupted(&fixture, 0);
    for file in [None, Some(0), Some(files_of(&group, SOURCE)[0])] {
        for offset in [0, u64::MAX] {
            let fetch = FetchFile { file, offset, length: u64::MAX, is_suspect: false };
            group.receive(SOURCE, OTHER, PaxosMessage::FetchFile(fetch));
            let piece = FilePiece { file, offset, bytes: vec![7; 100].into() };
            group.receive(EMPTY, SOURCE, PaxosMessage::FilePiece(piece));
        }
    }
    assert!(group.sent.iter().all(|(_, bytes)| *bytes < 513 * 1024));
    group.run(500);
    assert_copied(&mut group, SOURCE, &fixture);
}
