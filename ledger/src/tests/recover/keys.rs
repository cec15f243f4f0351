//! A key has the value that the kept transactions give it, or is absent and listed.

use super::*;
use crate::tests::key_expiry::put_for;
use crate::tests::revisions::unrecorded;

/// Makes a group drop all changes of keys, now and later.
fn drop_changes(fixture: &mut LedgerFixture) {
    fixture.lead_with(2, Capacity { key_change_bytes: 1, ..Capacity::default() });
    fixture.run([]);
}

#[test]
fn the_writes_of_a_transaction_that_is_left_out_are_undone_with_all_that_builds_on_them() {
    let (mut g1, mut g2) = pair();
    let [new, deleted, counter, replaced] = [0, 1, 2, 3].map(|number| key_of(G2, number));
    g2.committed(&transaction_of(1, &[put(&deleted, "old"), add(&counter, 1)]));
    let writes = [
        put(&new, "sold"),
        Operation::Delete(deleted.clone()),
        add(&counter, 10),
        put(&replaced, "first"),
        put(&key_of(G1, 0), "sold"),
    ];
    finish(&mut g2, &mut g1, named(&name_in(G2, "tickets", 0), &[], &writes));
    g2.committed(&transaction_of(2, &[add(&counter, 100), pay(11, 12, 1)]));
    g2.committed(&transaction_of(3, &[put(&replaced, "second")]));
    let after = merge([survivor(&g1, 1), majority(&g2)]);
    assert_eq!((after.kinds(), after.balances([11])), (vec!["incomplete", "dependent"], [10]));
    let values = [&new, &deleted, &counter, &replaced].map(|key| after.value(key));
    assert_eq!(values, [None, Some("old"), Some("1"), Some("second")]);
    assert_eq!(after.findings[2..], [RecoveryFinding::KeyOrder(replaced)]);
}

#[test]
fn an_earlier_value_that_was_dropped_comes_from_the_backup_or_the_key_is_lost() {
    let (mut g1, mut g2) = pair();
    let key = key_of(G2, 0);
    g2.committed(&transaction_of(1, &[put(&key, "old")]));
    let saved = backup(rows_of(&g2), 10);
    drop_changes(&mut g2);
    g2.lead(3);
    g2.time = 20;
    finish(&mut g1, &mut g2, transaction_of(2, &[pay(1, 2, 1), put(&key, "new")]));
    let after = merge([survivor(&g1, 1), majority(&g2)]);
    assert_eq!(after.value(&key), None);
    assert_eq!(after.findings[1..], [RecoveryFinding::LostKey(key.clone(), Value::new("new"))]);
    let after = merge([survivor(&g1, 1), majority(&g2), saved]);
    assert_eq!((after.kinds(), after.value(&key)), (vec!["incomplete"], Some("old")));
}

#[test]
fn footprints_reveal_writes_whose_changes_are_dropped() {
    let (mut g1, mut g2) = pair();
    let [good, bad] = [0, 1].map(|number| key_of(G2, number));
    drop_changes(&mut g2);
    g2.committed(&transaction_of(1, &[add(&good, 1)]));
    finish(&mut g1, &mut g2, transaction_of(2, &[pay(1, 2, 1), add(&bad, 1)]));
    let after = merge([survivor(&g1, 1), majority(&g2)]);
    assert_eq!([&good, &bad].map(|key| after.value(key)), [Some("1"), None]);
    assert_eq!(
        after.findings[1..],
        [RecoveryFinding::UnknownKeys(ShardId(1)), RecoveryFinding::LostKey(bad, Value::new("1"))]
    );
}

#[test]
fn a_shard_that_has_come_from_the_lost_group_may_have_writes_without_a_trace() {
    let (mut g1, mut g2) = pair();
    let key = (0..).map(|number| key_of(G1, number)).find(|key| names::map().shard_of_key(key) == ShardId(2)).unwrap();
    drop_changes(&mut g1);
    g1.committed(&transaction_of(1, &[pay(1, 2, 1), add(&key, 1)]));
    move_shard(ShardId(2), &mut g1, &mut g2);
    let after = merge([survivor(&g1, 1), majority(&g2)]);
    assert_eq!((after.value(&key), after.kinds()), (None, vec!["lost_key"; 2]), "resending would count twice");
}

#[test]
fn a_gap_in_a_backup_costs_only_the_keys_that_it_concerns() {
    let (mut g1, g2) = pair();
    let [flooded, other] = [0, 1].map(|number| key_of(G1, number));
    g1.committed(&transaction_of(1, &[put(&flooded, "old")]));
    g1.committed(&transaction_of(2, &[pay(1, 2, 1), put(&other, "paid")]));
    let saved = backup_with_gap(rows_of(&g1), 10, Some(KeyParts::of(&flooded)));
    let after = merge([survivor(&g1, 2), healthy(&g2), saved.clone()]);
    assert_eq!((after.balances([2]), after.value(&other), after.value(&flooded)), ([11], Some("paid"), None));
    assert!(after.findings.contains(&RecoveryFinding::LostKey(flooded.clone(), Value::new("old"))));
    g1.time = 20;
    g1.run([]);
    assert_eq!(merge([survivor(&g1, 4), healthy(&g2), saved]).value(&flooded), Some("old"));
}

#[test]
fn renewals_and_expiries_are_kept_unless_they_build_on_a_write_that_is_left_out() {
    let (mut g1, mut g2) = pair();
    let [renewed, expired, tainted, revived] = [0, 1, 2, 3].map(|number| key_of(G2, number));
    g2.committed(&transaction_of(1, &[put_for(&renewed, "a", 1), put_for(&expired, "a", 1), put(&revived, "old")]));
    let lost = [pay(1, 2, 1), put(&tainted, "lost"), put_for(&revived, "lost", 1)];
    finish(&mut g1, &mut g2, transaction_of(2, &lost));
    for (id, key) in [(3, &renewed), (4, &tainted)] {
        let revision = g2.key_entry(key).unwrap().revision;
        g2.committed(&unrecorded(id, key, revision, put_for(key, "b", 9)));
    }
    g2.time = 2_000;
    g2.run([]);
    assert_eq!([&expired, &revived].map(|key| g2.key_entry(key)), [None, None]);

    let after = merge([survivor(&g1, 1), majority(&g2)]);
    assert_eq!(after.kinds(), ["incomplete", "dependent"]);
    assert_eq!(after.books.keys.get(&renewed), g2.key_entry(&renewed).as_ref());
    assert_eq!([&expired, &tainted, &revived].map(|key| after.value(key)), [None, None, Some("old")]);
}
