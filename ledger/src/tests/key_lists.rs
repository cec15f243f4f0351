//! Tests lists of keys in any range.

use drachma_protocol::message::changes::full_ownership_checksum;
use drachma_protocol::model::{Key, KeyList, KeyPage, Operation, Reply, UserRole};

use super::keys::{CrossGroupTxn, key_of, pair, put, transaction_of, value};
use super::*;
use crate::LedgerQueryResult;
use crate::testing::moving::move_shard;

const KEYS: [&[u8]; 10] = [b"/app/a", b"a", b"a-1", b"a/", b"a/1", b"a0", b"b/1", b"user:1", b"user:2", b"\xff\xff"];

fn key(bytes: &[u8]) -> Key {
    Key::new(bytes.to_vec()).expect("a key")
}

fn filled() -> [LedgerFixture; 2] {
    let mut groups: [LedgerFixture; 2] = pair().into();
    for (id, key) in (1..).zip(KEYS.map(key)) {
        let owner = groups.iter_mut().find(|group| group.ledger.shards.owns(&key)).expect("one of them has it");
        owner.committed(&transaction_of(id, &[put(&key, "v")]));
    }
    let reserved = Key::of_ledger(1, "chart");
    for group in groups.iter_mut().filter(|group| group.ledger.shards.owns(&reserved)) {
        let state = &mut group.ledger.state;
        let stamp = state.clock.stamp(Default::default(), TxnId::default());
        state.shards.set_key(&reserved, Some(value("v").into()), Slot(0), stamp);
    }
    groups
}

fn page(group: &LedgerFixture, list: &KeyList, by: &Grant) -> Result<KeyPage, LedgerQueryResult> {
    match group.ledger.query(&[Operation::Keys(list.clone())], by) {
        LedgerQueryResult::Ready(found) => match &found[0].reply {
            Reply::Keys(page) => Ok(page.clone()),
            other => panic!("{other:?}"),
        },
        other => Err(other),
    }
}

fn all_shards(group: &LedgerFixture) -> u64 {
    full_ownership_checksum(&group.ledger.shards.map().layout)
}

/// All keys with a prefix, from pages of two.
fn listed(groups: &[LedgerFixture], prefix: &[u8], by: &Grant) -> Vec<Key> {
    let mut list = KeyList::with_prefix(prefix, 2).expect("a prefix");
    let mut keys = Vec::new();
    loop {
        let pages = groups.iter().filter_map(|group| page(group, &list, by).ok()).collect();
        let merged = KeyPage::merge(&list, pages, all_shards(&groups[0])).expect("no shard moves");
        keys.extend(merged.rows.into_iter().map(|(key, _)| key));
        let Some(next) = merged.next else { return keys };
        list.from = Some(next);
    }
}

#[test]
fn every_prefix_lists_its_keys_in_order_without_the_reserved_ones() {
    let groups = filled();
    for prefix in KEYS.iter().flat_map(|key| (0..=key.len()).map(|length| &key[..length])) {
        let expected: Vec<Key> = KEYS.into_iter().filter(|key| key.starts_with(prefix)).map(key).collect();
        assert_eq!(listed(&groups, prefix, &Grant::UNRESTRICTED), expected, "{}", prefix.escape_ascii());
    }
    assert_eq!(listed(&groups, Key::of_ledger(1, "").as_bytes(), &Grant::UNRESTRICTED), []);
}

#[test]
fn a_user_lists_only_its_own_parts() {
    let groups = filled();
    let parts = ["a", "", "a", "user:2"].map(str::to_owned).to_vec();
    let user = Grant::new("shop".parse().unwrap(), &[UserRole::Reader], None, Some(parts)).unwrap();
    assert_eq!(listed(&groups, b"", &user), [&b"/app/a"[..], b"a", b"a/", b"a/1", b"user:2"].map(key));
    assert_eq!(listed(&groups, b"user:", &user), [key(b"user:2")]);
    let other = KeyList::with_prefix(b"b/", 2).unwrap();
    assert!(groups.iter().all(|group| page(group, &other, &user) == Err(LedgerQueryResult::Denied)));
}

#[test]
fn pages_from_before_and_after_a_move_do_not_merge() {
    let [mut g1, mut g2] = filled();
    let all = KeyList::with_prefix(b"", 99).unwrap();
    let ask = |group: &LedgerFixture| page(group, &all, &Grant::UNRESTRICTED).unwrap();
    let before = [ask(&g1), ask(&g2)];
    move_shard(g1.ledger.shards.map().shard_of_key(&key_of(G1, 0)), &mut g1, &mut g2);
    let shards = all_shards(&g1);
    assert_eq!(KeyPage::merge(&all, vec![before[0].clone(), ask(&g2)], shards), None);
    assert_eq!(KeyPage::merge(&all, vec![ask(&g1), before[1].clone()], shards), None);
    assert_eq!(KeyPage::merge(&all, vec![ask(&g1), ask(&g2)], shards).map(|page| page.rows.len()), Some(KEYS.len()));
}

#[test]
fn a_list_waits_for_a_write_in_doubt_that_it_covers() {
    let (mut g1, mut g2) = pair();
    let written = key_of(G2, 0);
    let txn = CrossGroupTxn::new(transaction_of(1, &[put(&key_of(G1, 0), "a"), put(&written, "b")]), 1);
    let replies = txn.prepare_both(&mut g1, &mut g2);
    let rows = |group: &LedgerFixture, prefix: &[u8]| {
        page(group, &KeyList::with_prefix(prefix, 9).unwrap(), &Grant::UNRESTRICTED).map(|page| page.found.rows.len())
    };
    assert_eq!([rows(&g2, b"k"), rows(&g2, b"other")], [Err(LedgerQueryResult::InDoubt), Ok(0)]);
    txn.commit(&mut g1, &mut g2, replies);
    assert_eq!(rows(&g2, b"k"), Ok(1));
}
