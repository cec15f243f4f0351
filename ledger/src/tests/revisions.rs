//! Tests the revisions of keys, and the writes that leave no outcome.

use drachma_protocol::ids::ClusterId;
use drachma_protocol::model::{Condition, Key, Operation, Put, Revision, RevisionCondition, Transaction};
use drachma_protocol::time::Timestamp;

use super::keys::{CrossGroupTxn, key_of, pair, put, transaction_of, value, when};
use super::*;
use crate::testing::moving::{move_shard, reloaded};

pub(super) fn has_revision(key: &Key, revision: Revision) -> Condition {
    Condition::Revision(RevisionCondition { key: key.clone(), revision })
}

pub(super) fn unrecorded(id: u128, key: &Key, revision: Revision, write: Operation) -> Transaction {
    Transaction { is_unrecorded: true, ..when(id, &[has_revision(key, revision)], &[write]) }
}

impl LedgerFixture {
    /// Commits a transaction, and returns its revision.
    pub(super) fn write(&mut self, transaction: &Transaction) -> Revision {
        self.transact(transaction).and_then(|done| done.revision).expect("it commits at once, and writes a key")
    }

    pub(super) fn result_of(&mut self, transaction: &Transaction) -> Option<TransferResult> {
        self.transact(transaction).map(|done| done.result)
    }
}

#[test]
fn a_revision_never_returns_after_a_deletion_or_a_move_to_a_group_whose_clock_is_behind() {
    let (mut g1, mut g2) = pair();
    let key = key_of(G1, 0);
    g1.time = 1_000;
    let first = g1.write(&transaction_of(1, &[put(&key, "a")]));
    let deleted = g1.write(&transaction_of(2, &[Operation::Delete(key.clone())]));
    let second = g1.write(&transaction_of(3, &[put(&key, "a")]));
    move_shard(g1.ledger.shards.map().shard_of_key(&key), &mut g1, &mut g2);
    assert_eq!(g2.key_entry(&key).map(|entry| entry.revision), Some(second));

    let stale = when(4, &[has_revision(&key, first)], &[put(&key, "b")]);
    assert_eq!(g2.result_of(&stale), Some(rejected(Reason::Condition)));
    let third = g2.write(&when(5, &[has_revision(&key, second)], &[put(&key, "b")]));
    assert!([first, deleted, second, third].is_sorted_by(|one, next| one < next));
    assert_eq!(g2.write(&transaction_of(1, &[put(&key, "a")])), first, "a retry learns its own revision");
}

#[test]
fn all_groups_give_a_transaction_the_same_revision() {
    let (mut g1, mut g2) = pair();
    let keys = [key_of(G1, 0), key_of(G2, 0)];
    let txn = CrossGroupTxn::new(transaction_of(1, &[put(&keys[0], "a"), put(&keys[1], "b")]), 1);
    let replies = txn.prepare_both(&mut g1, &mut g2);
    let decided = g1.run_one(txn.decide(Verdict::Commit, replies));
    let [ApplyOutput::Txn(TxnOutput::Decided { at, revision, .. })] = decided[..] else { panic!("{decided:?}") };
    let resolve = Resolve { txn: txn.txn, attempt: attempt(1), verdict: Verdict::Commit, at, values: Vec::new() };
    g2.run_one(Command::Resolve(resolve));
    assert_eq!([g1.key_entry(&keys[0]), g2.key_entry(&keys[1])].map(|entry| Some(entry?.revision)), [revision; 2]);
    assert!(revision.is_some());
}

#[test]
fn appending_nothing_keeps_the_revision_but_a_put_of_the_same_value_does_not() {
    let mut fixture = LedgerFixture::new(G1);
    let key = key_of(G1, 0);
    let first = fixture.write(&transaction_of(1, &[put(&key, "a")]));
    let nothing = Operation::Append(Put::new(key.clone(), value("")));
    fixture.committed(&transaction_of(2, std::slice::from_ref(&nothing)));
    assert_eq!(fixture.key_entry(&key).map(|entry| entry.revision), Some(first));
    let second = fixture.write(&transaction_of(3, &[put(&key, "a"), nothing]));
    assert_eq!(fixture.key_entry(&key).map(|entry| entry.revision), Some(second));
}

#[test]
fn an_unrecorded_write_commits_once_and_adds_nothing_to_the_history() {
    let mut fixture = LedgerFixture::new(G1);
    let key = key_of(G1, 0);
    let mut revision = fixture.write(&transaction_of(1, &[put(&key, "holder")]));
    let end = fixture.ledger.timeline().end();
    for id in 2..5 {
        let renewal = unrecorded(id, &key, revision, put(&key, "holder"));
        revision = fixture.write(&renewal);
        assert_eq!(fixture.result_of(&renewal), Some(rejected(Reason::Condition)));
    }
    fixture.write(&unrecorded(5, &key, revision, Operation::Delete(key.clone())));
    assert_eq!((fixture.key_entry(&key), fixture.ledger.timeline().end()), (None, end));
}

#[test]
fn only_a_write_that_cannot_commit_twice_may_be_unrecorded() {
    let [key, other] = [0, 1].map(|number| key_of(G1, number));
    let required = [has_revision(&key, Revision(7))];
    let nothing = Operation::Append(Put::new(key.clone(), value("")));
    for (conditions, operations) in [
        (&[][..], vec![put(&key, "a")]),
        (&required, vec![put(&other, "a")]),
        (&required, vec![nothing]),
        (&required, vec![put(&key, "a"), put(&other, "a")]),
    ] {
        let transaction = Transaction { is_unrecorded: true, ..when(1, conditions, &operations) };
        assert!(transaction.validation_error().is_some(), "{transaction:?}");
    }
    let forged_expiry = unrecorded(key.expiry_id().0, &key, Revision(7), Operation::Delete(key.clone()));
    assert!(forged_expiry.validation_error().is_some());
}

#[test]
fn a_snapshot_keeps_the_lead_of_a_restored_cluster() {
    let ancestors = vec![(ClusterId(1), Timestamp(5)), (ClusterId(2), Timestamp(9))];
    let restored = Genesis { ancestors, ..genesis(G1, LedgerLimits::default()) };
    let mut fixture = LedgerFixture::new(G1);
    fixture.ledger.state.clock.ancestry = Ledger::new(7, &restored).state.clock.ancestry;
    let ancestry = reloaded(&mut fixture).state.clock.ancestry;
    assert_eq!(ancestry.revision(Timestamp(9)), Revision::of(Timestamp(9), 2));
    assert_eq!([8, 9].map(|timestamp| ancestry.past_revision(Timestamp(timestamp)).is_some()), [false, true]);
}
