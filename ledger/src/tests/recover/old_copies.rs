//! Tests merges of disks that are older than their nodes' last state: volume snapshots, or leftover salvage files.

use drachma_protocol::log::record::{RecoveredLog, RememberedAck};

use super::*;

/// g1 with one payment at each of the dates 10, 20 and 30, in its entries 1 to 3; and g2, whose date is 100.
fn three_payments() -> (LedgerFixture, LedgerFixture) {
    let (mut g1, mut g2) = pair();
    for number in 1..=3 {
        g1.time = 10 * number;
        g1.committed(&transaction_of(number.into(), &[pay(1, 2, 1)]));
    }
    g2.time = 100;
    g2.run([]);
    (g1, g2)
}

/// The replica on one node, with this many chosen entries.
fn disk_of(node: u16, fixture: &LedgerFixture, length: usize) -> Vec<Disk> {
    disks(fixture, node, (length, length), None).split_off(usize::from(node) - 1)
}

/// The same disk, which has also seen the replica on n1 acknowledge this many entries of g1.
fn remembering(mut disk: Vec<Disk>, length: u64) -> Vec<Disk> {
    let ack = RememberedAck { replica: ReplicaId(1), ballot: attempt(1).ballot, length: Slot(length) };
    disk[0].0.marks.add(G1, &RecoveredLog { remembered: vec![ack], ..RecoveredLog::default() });
    disk
}

fn changed(mut disk: Vec<Disk>, change: impl FnOnce(&mut ReplicaLog)) -> Vec<Disk> {
    change(disk[0].0.replica.as_mut().unwrap());
    disk
}

#[test]
fn a_disk_with_less_than_it_has_acknowledged_does_not_vote() {
    let (g1, g2) = three_payments();
    let plan = |n1: Vec<Disk>, acknowledged| {
        let after = merge([n1, remembering(disk_of(3, &g1, 3), acknowledged), majority(&g2)]);
        assert_eq!(after.resend_from, Date(20));
        let recover::GroupPlan { is_healthy, old_copies, .. } = after.plan.groups[0].clone();
        assert_eq!(after.plan.exact_until.is_none(), is_healthy);
        (is_healthy, old_copies)
    };
    let old = (false, vec![NodeId(1)]);
    assert_eq!(plan(disk_of(1, &g1, 2), 2), (true, vec![]), "it merely lags");
    assert_eq!(plan(disk_of(1, &g1, 2), 3), old);
    assert_eq!(plan(disk_of(1, &g1, 3), 4), old, "the proof reaches beyond its holder's log");
    assert_eq!(plan(changed(disk_of(1, &g1, 3), |log| log.reached = Slot(2)), 3), old, "it has run, and learned");
    assert_eq!(plan(changed(disk_of(1, &g1, 3), |log| log.accepted = Ballot::default()), 2), old, "an older ballot");
    assert_eq!(plan(changed(disk_of(1, &g1, 2), |log| log.maybe_truncated = true), 3), (false, vec![]), "damage");
}

#[test]
fn an_old_copy_beside_a_current_majority_does_no_harm() {
    let (g1, g2) = three_payments();
    let after = merge([disk_of(1, &g1, 2), disk_of(2, &g1, 4), remembering(disk_of(3, &g1, 4), 4), majority(&g2)]);
    assert_eq!((after.plan.exact_until, after.balances([2])), (None, [13]));
    assert_eq!(after.plan.groups[0].old_copies, [NodeId(1)]);
}

#[test]
fn copies_that_nothing_contradicts_still_give_a_safe_date() {
    let (g1, g2) = three_payments();
    for count in [2, 3] {
        let after = merge([disks(&g1, count, (2, 2), None), majority(&g2)]);
        assert_eq!((after.plan.exact_until, after.resend_from), (None, Date(10)));
    }
    let after = merge([disks(&g1, 2, (2, 3), None), majority(&g2)]);
    assert_eq!(after.resend_from, Date(10), "a later leader may have replaced the tail");
    let after = merge([disks(&g1, 2, (2, 2), None), survivor(&g2, g2.log.len())]);
    assert_eq!(after.resend_from, Date(10), "the group without a majority is not the stalest");
}

#[test]
fn cursors_end_with_the_oldest_copy() {
    let (g1, g2) = three_payments();
    let (salvages, _): (Vec<_>, Vec<_>) = [disks(&g1, 2, (2, 2), None), majority(&g2)].concat().into_iter().unzip();
    let (_, cut) = Merge::new(&salvages, &[]).unwrap().origin().ancestors[0];
    assert!(Timestamp::from(Date(10)) < cut && cut <= Timestamp::from(Date(20)), "{cut:?}");
}

#[test]
fn an_election_among_old_copies_does_not_make_them_current() {
    let (mut g1, g2) = three_payments();
    for round in [2, 3] {
        g1.time = 30 * round;
        g1.lead(round);
        assert_eq!(merge([majority(&g1), majority(&g2)]).resend_from, Date(30));
        assert_eq!(merge([survivor(&g1, g1.log.len()), majority(&g2)]).resend_from, Date(30));
    }
}

#[test]
fn a_reader_of_the_change_stream_does_not_make_old_copies_current() {
    let (mut g1, g2) = three_payments();
    g1.time = 60;
    g1.lead(2);
    g1.time = 70;
    g1.run([Command::Advance(Date(70).into())]);
    assert_eq!(merge([majority(&g1), majority(&g2)]).resend_from, Date(30));

    g1.time = 80;
    g1.committed(&transaction_of(4, &[pay(1, 2, 1)]));
    assert_eq!(merge([majority(&g1), majority(&g2)]).resend_from, Date(80), "an ordinary election");
}

#[test]
fn a_backup_moves_the_date_of_an_old_copy_only_as_far_as_it_reaches() {
    let (g1, g2) = three_payments();
    let with_backup = |until: u64| {
        let rows = rows_of(&g1).into_iter().filter(|row| row.at.date < Date(until)).collect();
        let survivors = [disk_of(1, &g1, 1), remembering(disk_of(3, &g1, 2), 2)].concat();
        let after = merge([survivors, majority(&g2), backup(rows, until)]);
        (after.resend_from, after.balances([2]))
    };
    assert_eq!([5, 25].map(with_backup), [(Date(10), [11]), (Date(25), [12])]);
}

#[test]
fn a_witness_reveals_that_the_copies_have_written_another_history() {
    let (g1, g2) = three_payments();
    let mark = g1.ledger.lineage().mark(g1.ledger.applied()).unwrap();
    let incarnation = Incarnation::new(3 << 8, true);
    let log =
        RecoveredLog { incarnation, leadership: Some(mark.leadership), chosen: mark.length, ..Default::default() };
    let mut copy = pair().0;
    copy.time = 50;
    copy.lead(2);
    for number in 4..8 {
        copy.committed(&transaction_of(number, &[pay(1, 3, 1)]));
    }
    let mut copies = majority(&copy);
    copies[0].0.marks.add(G1, &log);
    let after = merge([copies, majority(&g2)]);
    assert_eq!((after.plan.groups[0].rolled_back, after.resend_from), (true, Date(0)));
}

#[test]
fn a_copy_from_before_a_move_is_revealed_by_the_shards_new_owner() {
    let (mut g1, mut g2) = pair();
    let copy = majority(&g1);
    move_shard(S0, &mut g1, &mut g2);
    g2.time = 20;
    g2.committed(&transaction_of(1, &[pay(1, 2, 4)]));
    let all = || [copy.clone(), majority(&g2)];
    let Err(MergeError::RolledBack(found)) = merge_with(all(), &[]) else { panic!() };
    assert_eq!((found.group, merge_with(all(), &[found]).unwrap().balances([1, 2])), (G1, [6, 14]));
}

#[test]
fn a_transaction_whose_write_of_a_key_is_on_no_copy_is_not_kept_in_half() {
    let (mut g1, mut g2) = pair();
    let copy = majority(&g2);
    g1.time = 20;
    finish(&mut g1, &mut g2, transaction_of(1, &[pay(1, 2, 4), put(&key_of(G2, 0), "paid")]));
    assert_eq!(merge([majority(&g1), majority(&g2)]).balances([2]), [14]);
    let all = || [majority(&g1), copy.clone()];
    let Err(MergeError::RolledBack(found)) = merge_with(all(), &[]) else { panic!() };
    let after = merge_with(all(), &[found]).unwrap();
    assert_eq!((found.group, after.kinds(), after.balances([2])), (G2, vec!["incomplete"], [10]));
}
