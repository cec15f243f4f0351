//! Tests that a log deletes its entries by their age.

use bytes::Bytes;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::time::{Date, LogTime, Span};
use drachma_protocol::wire::codec::to_vec;

use super::trials::{G1, G2, LogFixture, OWNER, accept};
use crate::clock::{EPOCH, HOUR};

const WEEK: Span = Span(7 * 24 * HOUR);

fn entry(date: u64) -> Bytes {
    to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(date), content: EntryContent::Commands(Vec::new()) })
        .into()
}

fn is_on_disk(log: &LogFixture, entry: &[u8]) -> bool {
    let device = log.0.device();
    device.files().into_iter().any(|(file, _)| device.bytes(file).windows(entry.len()).any(|bytes| bytes == entry))
}

/// Runs a step of erasure, `hours` after the epoch, and returns the groups that it asks for a snapshot. Only the group
/// `willing` takes one, which covers the first entry.
fn step(log: &mut LogFixture, hours: u64, willing: GroupId) -> Vec<GroupId> {
    let asked = log.0.erase(Date(EPOCH + hours * HOUR), WEEK, false).expect("the device does not fail");
    if asked.contains(&willing) {
        log.snapshot(willing, Slot(1));
        log.commit(willing, &[WalRecord::Snapshot(Slot(1))]);
    }
    log.summarise();
    asked
}

#[test]
fn an_idle_log_loses_its_last_entry_within_a_day_however_often_it_restarts() {
    let mut log = LogFixture::new(OWNER, true);
    log.commit(G1, &[accept(0, entry(EPOCH))]);
    let segment = log.0.position().segment;
    for hours in 0..100 {
        log = LogFixture::open(log.stop()).0;
        let asked = step(&mut log, hours, G1);
        assert_eq!(asked, if hours == 13 { vec![G1] } else { Vec::new() }, "after {hours} hours");
        assert_eq!(is_on_disk(&log, &entry(EPOCH)), hours < 14, "after {hours} hours");
        assert_eq!(log.0.oldest_entry(), (hours < 14).then_some(Date(EPOCH)));
    }
    assert_eq!(log.0.position().segment, segment + 2, "a log without entries causes no work");
}

#[test]
fn a_group_that_takes_no_snapshot_stalls_erasure_without_filling_the_disk() {
    let mut log = LogFixture::new(OWNER, true);
    for group in [G1, G2] {
        log.commit(group, &[accept(0, entry(EPOCH)), WalRecord::Chosen(Slot(1))]);
    }
    let rounds = (0..100).filter(|hours| step(&mut log, *hours, G1).contains(&G2)).count();
    assert_eq!((rounds, log.0.segments(), log.0.oldest_entry()), (44, 2, Some(Date(EPOCH))));
    for hours in 100..104 {
        step(&mut log, hours, G2);
    }
    assert!(!is_on_disk(&log, &entry(EPOCH)) && log.0.oldest_entry().is_none());
}

#[test]
fn an_entry_from_before_the_clocks_agreed_ages_from_the_first_step_that_sees_it() {
    let mut log = LogFixture::new(OWNER, true);
    log.commit(G1, &[accept(0, entry(HOUR))]);
    assert_eq!(step(&mut log, 1000, G1), Vec::new(), "the node's clock is still ahead");
    for hours in 0..100 {
        let asked = step(&mut log, hours, G1);
        // The rounds in between need several steps.
        if !(14..24).contains(&hours) {
            assert_eq!(asked, if hours == 13 { vec![G1] } else { Vec::new() }, "after {hours} hours");
            assert_eq!(is_on_disk(&log, &entry(HOUR)), hours < 14, "after {hours} hours");
            assert_eq!(log.0.oldest_entry(), (hours < 14).then_some(Date(EPOCH)));
        }
    }
}

#[test]
fn restarts_do_not_postpone_the_erasure_of_an_entry_from_before_the_clocks_agreed() {
    let mut log = LogFixture::new(OWNER, true);
    log.commit(G1, &[accept(0, entry(HOUR))]);
    let mut rounds = Vec::new();
    for hours in 0..100 {
        log = LogFixture::open(log.stop()).0;
        rounds.extend(step(&mut log, hours, G1).iter().map(|_| hours));
        assert_eq!(is_on_disk(&log, &entry(HOUR)), hours == 0, "after {hours} hours");
        // An earlier date would have the node report a stall before it has had time for a snapshot.
        assert_eq!(log.0.oldest_entry(), (hours == 0).then_some(Date(EPOCH - 12 * HOUR - 1)));
    }
    assert_eq!(rounds, [0]);
}

#[test]
fn a_log_that_must_hurry_asks_for_snapshots_without_an_old_entry() {
    let mut log = LogFixture::new(OWNER, true);
    log.commit(G1, &[accept(0, entry(EPOCH))]);
    assert_eq!(log.0.erase(Date(EPOCH), WEEK, true), Ok(vec![G1]));
}
