//! One valid history, and an invalid one for each rule.

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Add, KeyList, Put, RevisionCondition};

use super::*;
use crate::history::{BoundedKeyList, QueryRecord, TransactionAnswer};

/// Stands for the id of the key's expiry.
const EXPIRY: u128 = 0;
const FAILED: Outcome = Outcome::Rejected(Reason::Condition);

fn key() -> Key {
    Key::new("p/a").unwrap()
}

fn txn(id: u128) -> TxnId {
    TxnId { id: TransferId(id), first: AccountId(1) }
}

fn entry(value: i64, revision: u64, expires_at: Option<u64>) -> KeyEntry {
    KeyEntry { value: value.into(), revision: Revision(revision), expires_at: expires_at.map(Date) }
}

fn put(value: i64, ttl: Option<u64>) -> Operation {
    Operation::Put(Put { key: key(), value: value.into(), ttl: ttl.map(Span) })
}

/// A run in which times, dates and timestamps are all the same numbers.
#[derive(Default)]
struct Run {
    keys: KeyHistory,
    history: History,
}

impl Run {
    /// The key gets the value 1 at 10 and the value 2 at 20, with which it is due at 70.
    fn new() -> Run {
        let mut run = Run::default();
        run.row(1, 10, Some(entry(1, 10, None))).unwrap();
        run.request(2, 10, put(2, Some(50)));
        run.row(2, 20, Some(entry(2, 20, Some(70)))).unwrap();
        run.answer(2, 21, Outcome::Committed, Some(20));
        run
    }

    fn row(&mut self, id: u128, at: u64, entry: Option<KeyEntry>) -> Verdict {
        let moment = Moment { date: Date(at), timestamp: Timestamp(at) };
        let txn = TxnId::unrecorded(if id == EXPIRY { key().expiry_id() } else { TransferId(id) });
        let row = Change { at: moment, txn, by: None, what: ChangeContent::Key((key(), entry)) };
        self.keys.add(&[row], &Application { not_before: at, dates: Date(at)..=Date(at) })
    }

    /// Sends an unrecorded write that requires a revision, just after the write with that revision.
    fn request(&mut self, id: u128, revision: u64, operation: Operation) {
        let condition = Condition::Revision(RevisionCondition { key: key(), revision: Revision(revision) });
        let transaction = Transaction::new(TransferId(id), vec![condition], vec![operation]);
        self.history.transact(revision + 2, txn(id), &Transaction { is_unrecorded: true, ..transaction }, false);
    }

    fn answer(&mut self, id: u128, at: u64, outcome: Outcome, revision: Option<u64>) {
        let revision = revision.map(Revision);
        let answer = TransactionAnswer { at, outcome, replayed: false, replies: None, revision };
        self.history.answer_transaction(txn(id), answer);
    }

    fn read(&mut self, invoked: u64, completed: u64, found: Option<KeyEntry>) {
        let operations = vec![Operation::Get(key())];
        self.history.queries.push(QueryRecord { operations, replies: vec![Reply::Value(found)], invoked, completed });
    }

    fn list(&mut self, invoked: u64, completed: u64, entries: Vec<KeyEntry>) {
        let list = KeyList::with_prefix(b"p", 9).unwrap();
        let found = Some(ScanRows { rows: entries.into_iter().map(|entry| (key(), entry)).collect(), next: None });
        self.history.key_lists.push(KeyListRecord { client: 0, list, found, invoked, completed });
    }

    fn check(mut self) -> Verdict {
        self.keys.check(&self.history, &[])
    }
}

#[track_caller]
fn assert_fails(part: &str, change: impl FnOnce(&mut Run) -> Verdict) {
    let mut run = Run::new();
    let message = change(&mut run).and_then(|()| run.check()).unwrap_err();
    assert!(message.contains(part), "{message}");
}

#[test]
fn a_renewal_its_rejected_repetition_an_expiry_and_concurrent_reads_pass() {
    let mut run = Run::new();
    run.answer(2, 30, FAILED, None);
    run.row(EXPIRY, 70, None).unwrap();
    run.read(15, 40, Some(entry(1, 10, None)));
    run.read(15, 40, Some(entry(2, 20, Some(70))));
    run.list(30, 40, vec![entry(2, 20, Some(70))]);
    run.list(30, 70, Vec::new());
    assert_eq!(run.check(), Ok(()));
}

#[test]
fn a_revision_that_goes_back_and_an_early_expiry_are_found() {
    assert_fails("does not exceed", |run| run.row(3, 30, None).and_then(|()| run.row(4, 25, Some(entry(1, 25, None)))));
    assert_fails("revision of its timestamp", |run| run.row(3, 30, Some(entry(1, 20, None))));
    assert_fails("is no expiry", |run| run.row(EXPIRY, 69, None));
    assert_fails("is no expiry", |run| {
        run.row(3, 30, Some(entry(2, 30, None))).and_then(|()| run.row(EXPIRY, 70, None))
    });
}

#[test]
fn a_write_has_its_effect_and_its_revision_once() {
    assert_fails("has written keys at", |run| run.row(2, 30, Some(entry(2, 30, Some(80)))));
    assert_fails("but is told", |run| {
        run.answer(2, 30, Outcome::Committed, Some(21));
        Ok(())
    });
    let add = Operation::Add(Add { key: key(), delta: 1 });
    for (operation, expires_at) in [(add, None), (put(3, None), Some(70)), (put(3, Some(50)), Some(70))] {
        assert_fails("instead of", |run| {
            run.request(3, 20, operation);
            run.row(3, 30, Some(entry(3, 30, expires_at)))
        });
    }
    assert_fails("when it was overdue", |run| {
        run.request(3, 20, put(2, None));
        run.row(3, 70, Some(entry(2, 70, None)))
    });
}

#[test]
fn a_stale_read_an_early_absence_and_an_unfounded_rejection_are_found() {
    for found in [Some(entry(1, 10, None)), Some(entry(2, 10, Some(70))), Some(entry(2, 20, None)), None] {
        assert_fails("is read as", |run| {
            run.read(22, 69, found);
            run.row(EXPIRY, 70, None)
        });
    }
    assert_fails("held throughout", |run| {
        run.request(3, 20, put(2, None));
        run.answer(3, 30, FAILED, None);
        Ok(())
    });
}

#[test]
fn a_list_has_each_readable_key_once() {
    for (part, entries) in [("is read as None", Vec::new()), ("repeated", vec![entry(2, 20, Some(70)); 2])] {
        assert_fails(part, |run| {
            run.list(30, 40, entries);
            Ok(())
        });
    }
    let mut run = Run::new();
    run.list(30, 40, Vec::new());
    run.history.bounded_key_lists.push(BoundedKeyList { client: 0, at: 35, parts: vec!["q".to_owned()] });
    assert_eq!(run.check(), Ok(()));
}
