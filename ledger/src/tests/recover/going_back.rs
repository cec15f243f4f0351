//! Tests that the merge detects a rollback: a majority of a group has restarted from old copies of its disks.

use super::*;

/// Returns the original g1, a rolled-back copy of g1 that has since spent all of account 1's money, and g2. `lost`
/// makes the changes that the rollback loses.
fn fork(lost: impl FnOnce(&mut LedgerFixture, &mut LedgerFixture)) -> [LedgerFixture; 3] {
    let (mut g1, mut g2) = pair();
    g1.time = 10;
    g1.committed(&transaction_of(1, &[pay(5, 6, 1)]));
    let mut copy = g1.clone();
    g1.time = 20;
    lost(&mut g1, &mut g2);
    copy.time = 50;
    copy.lead(2);
    copy.committed(&transaction_of(3, &[pay(1, 3, 10)]));
    copy.committed(&transaction_of(4, &[pay(7, 8, 1)]));
    [g1, copy, g2]
}

#[test]
fn another_nodes_log_mark_reveals_a_rollback_unless_it_is_dismissed() {
    let [g1, copy, g2] = fork(|g1, _| drop(g1.committed(&transaction_of(2, &[pay(1, 2, 10)]))));
    let mark = (G1, g1.ledger.lineage().mark(g1.ledger.applied()).unwrap());
    let mut observers = healthy(&g2);
    observers[0].0.marks.seen.push(mark);
    let plan = merge([majority(&copy), observers.clone()]).plan;
    assert_eq!((plan.groups[0].rolled_back, plan.exact_until.map(|cut| cut.date)), (true, Some(Date(10))));
    observers[1].0.marks.dismissed.push(mark);
    assert_eq!(merge([majority(&copy), observers]).plan.exact_until, None);
}

#[test]
fn the_other_side_of_a_transfer_reveals_a_rollback_and_money_is_spent_once() {
    let [_, copy, g2] = fork(|g1, g2| finish(g1, g2, transaction_of(2, &[pay(1, 11, 10)])));
    let Err(MergeError::RolledBack(found)) = merge_with([majority(&copy), healthy(&g2)], &[]) else { panic!() };
    let after = merge_with([majority(&copy), healthy(&g2)], &[found]).unwrap();
    assert_eq!((found.group, after.kinds(), after.balances([1, 11, 3, 8])), (G1, vec!["rule"], [0, 20, 10, 11]));
}

#[test]
fn a_backup_restores_rolled_back_changes_and_no_id_pays_twice() {
    let key = key_of(G1, 0);
    let [g1, mut copy, g2] = fork(|g1, _| drop(g1.committed(&transaction_of(4, &[pay(7, 8, 1), add(&key, 1)]))));
    copy.committed(&transaction_of(5, &[add(&key, 10)]));
    let all = || [majority(&copy), healthy(&g2), backup(rows_of(&g1), 30)];
    let Err(MergeError::RolledBack(found)) = merge_with(all(), &[]) else { panic!() };
    let after = merge_with(all(), &[found]).unwrap();
    assert_eq!(after.kinds(), ["id_taken", "dependent"]);
    assert_eq!((after.balances([3, 8]), after.value(&key)), ([20, 11], Some("1")));
}

#[test]
fn a_newer_disk_counts_beside_old_copies_whether_they_have_written_or_not() {
    let [g1, copy, g2] = fork(|g1, _| drop(g1.committed(&transaction_of(2, &[pay(1, 2, 10)]))));
    let newer = || disks(&g1, 3, (3, 3), None).split_off(2);
    let after = merge([disks(&copy, 2, (3, 3), None), newer(), healthy(&g2)]);
    assert_eq!((after.kinds(), after.balances([2])), (vec![], [20]));
    let after = merge([majority(&copy), newer(), healthy(&g2)]);
    assert_eq!((after.kinds(), after.balances([2, 3, 8])), (vec!["rule"], [20, 10, 11]));
}

#[test]
fn a_copy_whose_clock_has_gone_back_with_it_keeps_no_half_transaction() {
    let [_, mut copy, g2] = fork(|g1, g2| {
        g1.time = 100;
        finish(g1, g2, transaction_of(2, &[pay(9, 10, 7), pay(11, 12, 1)]));
    });
    copy.time = 200;
    copy.run([]);
    let Err(MergeError::RolledBack(found)) = merge_with([majority(&copy), healthy(&g2)], &[]) else { panic!() };
    let after = merge_with([majority(&copy), healthy(&g2)], &[found]).unwrap();
    assert_eq!((after.kinds(), after.plan.groups[0].watermark.date), (vec!["incomplete"], Date(10)));
}

#[test]
fn a_backup_that_has_followed_the_old_copies_is_not_used() {
    let [g1, copy, g2] = fork(|g1, _| drop(g1.committed(&transaction_of(2, &[pay(9, 10, 1)]))));
    let mut saved = backup(rows_of(&copy), 60);
    saved[0].0.marks.seen.push((G1, copy.ledger.lineage().mark(copy.ledger.applied()).unwrap()));
    let after = merge([majority(&copy), disks(&g1, 3, (3, 3), None).split_off(2), healthy(&g2), saved]);
    assert_eq!((after.plan.ignores_backup, after.kinds(), after.balances([10, 3])), (true, vec![], [11, 20]));
}
