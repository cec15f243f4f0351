//! Tests holds (pending transfers), chains, both balance rules, and closed accounts.
//!
//! A hold *ends* when it is captured, is released or expires. A *chain* is a transaction whose transfers have ids of
//! their own.

use drachma_protocol::model::{
    Action, Balance, BalanceCondition, CaptureHold, Condition, Expire, Flags, Operation, PendingState, PlaceHold,
    ReleaseHold, Transaction,
};

use super::keys::{CrossGroupTxn, command, done, pair, pay, transaction_of, voted, when};
use super::*;

const FOR_EVER: Option<Span> = None;

/// A transaction that only places a hold, which has the transaction's id.
pub(super) fn create_hold(
    id: u128,
    debit: u128,
    credit: u128,
    amount: u128,
    timeout: impl Into<Option<Span>>,
) -> Transaction {
    transaction_of(
        id,
        &[Operation::Hold(PlaceHold { transfer: move_money(id, debit, credit, amount), timeout: timeout.into() })],
    )
}

/// Captures the hold `pending`, given as (id, debit account, credit account). An amount of `None` captures all of it.
pub(super) fn capture_hold(id: u128, pending: (u128, u128, u128), amount: Option<u128>) -> Transaction {
    let debit = AccountId(pending.1);
    let credit = AccountId(pending.2);
    let pending = TransferId(pending.0);
    transaction_of(
        id,
        &[Operation::Capture(Box::new(CaptureHold {
            id: TransferId(id),
            pending,
            debit,
            credit,
            amount,
            ..CaptureHold::default()
        }))],
    )
}

/// Releases the hold `pending`, given as (id, debit account, credit account).
pub(super) fn release_hold(id: u128, pending: (u128, u128, u128)) -> Transaction {
    let debit = AccountId(pending.1);
    let credit = AccountId(pending.2);
    let pending = TransferId(pending.0);
    transaction_of(id, &[Operation::Release(ReleaseHold { id: TransferId(id), pending, debit, credit })])
}

fn close(id: u128, account: u128) -> Transaction {
    transaction_of(id, &[Operation::Close(AccountId(account))])
}

fn open(id: u128, account: u128) -> Transaction {
    transaction_of(id, &[Operation::Open(AccountId(account))])
}

/// A transfer of a chain, with its own id.
fn member(id: u128, debit: u128, credit: u128, amount: u128) -> Operation {
    Operation::Transfer(move_money(id, debit, credit, amount))
}

impl LedgerFixture {
    /// Pending and posted debits, then pending and posted credits.
    pub(super) fn totals_of(&self, account: u128) -> [u128; 4] {
        let found = self.account(account);
        [found.debits_pending, found.debits_posted, found.credits_pending, found.credits_posted]
    }

    pub(super) fn result(&mut self, transaction: &Transaction) -> TransferResult {
        self.transact(transaction).expect("it does not wait").result
    }

    fn state(&self, id: u128, debit: u128) -> Option<PendingState> {
        let txn = TxnId { id: TransferId(id), first: AccountId(debit) };
        self.ledger.view().pending(txn).map(|pending| pending.state)
    }

    /// Applies an entry without commands at this time.
    fn wait_until(&mut self, time: u64) -> Vec<ApplyOutput> {
        self.time = time;
        self.run([])
    }
}

/// The cross-group holds that the ledger reports as due to expire.
fn due(outputs: &[ApplyOutput]) -> Vec<Expire> {
    let one = |output: &ApplyOutput| match output {
        ApplyOutput::Txn(TxnOutput::Due(expire)) => Some(*expire),
        _ => None,
    };
    outputs.iter().filter_map(one).collect()
}

fn new(id: u128, flags: Flags) -> NewAccount {
    NewAccount { id: AccountId(id), ledger: 1, code: 1, flags, ..NewAccount::default() }
}

#[test]
fn a_pending_transfer_reserves_and_its_end_posts_or_releases() {
    let mut fixture = LedgerFixture::new(G1);
    for id in 1..=3 {
        assert_eq!(fixture.result(&create_hold(id, 1, 2, 3, FOR_EVER)), COMMITTED);
    }
    assert_eq!((fixture.totals_of(1), fixture.totals_of(2)), ([9, 0, 0, 10], [0, 0, 9, 10]));
    assert_eq!(fixture.result(&capture_hold(11, (1, 1, 2), None)), COMMITTED);
    assert_eq!((fixture.totals_of(1), fixture.totals_of(2)), ([6, 3, 0, 10], [0, 0, 6, 13]));
    assert_eq!(fixture.result(&capture_hold(12, (2, 1, 2), Some(1))), COMMITTED);
    assert_eq!((fixture.totals_of(1), fixture.totals_of(2)), ([3, 4, 0, 10], [0, 0, 3, 14]));
    assert_eq!(fixture.result(&release_hold(13, (3, 1, 2))), COMMITTED);
    assert_eq!((fixture.totals_of(1), fixture.totals_of(2)), ([0, 4, 0, 10], [0, 0, 0, 14]));
    let states = [1, 2, 3].map(|id| fixture.state(id, 1));
    assert_eq!(states, [PendingState::Posted, PendingState::Posted, PendingState::Voided].map(Some));
    let posted: Vec<(u128, u128)> = fixture
        .ledger
        .history
        .posted()
        .rows(0..u64::MAX)
        .map(|(_, row)| (row.posted.transfer.id.0, row.posted.transfer.amount))
        .collect();
    assert_eq!(posted, [(11, 3), (12, 1)], "what is posted appears under the id of the posting");
}

#[test]
fn a_capture_inherits_the_holds_fields_unless_it_sets_them() {
    let (mut g1, mut g2) = pair();
    let template = Transfer { user_data_128: 1, user_data_64: 2, user_data_32: 3, ..move_money(1, 1, 11, 3) };
    let transfer = |id| Transfer { id: TransferId(id), ..template };
    let debit = template.debit;
    let credit = template.credit;
    let capture = |id, pending| CaptureHold {
        id: TransferId(id),
        pending: TransferId(pending),
        debit,
        credit,
        ..CaptureHold::default()
    };
    let own = CaptureHold { code: Some(7), user_data_128: Some(0), user_data_32: Some(9), ..capture(11, 1) };
    for (counter, posting, posted) in [
        (1, own, Transfer { code: 7, user_data_128: 0, user_data_32: 9, ..transfer(11) }),
        (3, capture(12, 2), transfer(12)),
    ] {
        let hold_operation = Operation::Hold(PlaceHold { transfer: transfer(posting.pending.0), timeout: FOR_EVER });
        for (counter, id, operation) in [
            (counter, posting.pending.0, hold_operation),
            (counter + 1, posting.id.0, Operation::Capture(posting.into())),
        ] {
            let cross_txn = CrossGroupTxn::new(transaction_of(id, &[operation]), counter);
            let replies = cross_txn.prepare_both(&mut g1, &mut g2);
            cross_txn.commit(&mut g1, &mut g2, replies);
        }
        for fixture in [&g1, &g2] {
            let last = fixture.ledger.history.posted().len() - 1;
            assert_eq!(fixture.ledger.history.posted().at(last).unwrap().posted.transfer, posted);
        }
    }
}

#[test]
fn a_pending_transfer_ends_once_and_every_wrong_end_has_its_reason() {
    let mut fixture = LedgerFixture::new(G1);
    for (id, credit) in [(1, 2), (2, 2), (3, 2), (4, 2)] {
        assert_eq!(fixture.result(&create_hold(id, 1, credit, 2, FOR_EVER)), COMMITTED);
    }
    assert_eq!(fixture.result(&capture_hold(11, (1, 1, 2), None)), COMMITTED);
    assert_eq!(fixture.result(&release_hold(12, (2, 1, 2))), COMMITTED);
    let cases = [
        (capture_hold(21, (1, 1, 2), None), Reason::PendingAlreadyPosted),
        (release_hold(22, (1, 1, 2)), Reason::PendingAlreadyPosted),
        (capture_hold(23, (2, 1, 2), None), Reason::PendingAlreadyVoided),
        (release_hold(24, (2, 1, 2)), Reason::PendingAlreadyVoided),
        (capture_hold(25, (9, 1, 2), None), Reason::PendingNotFound),
        (release_hold(26, (3, 2, 1)), Reason::PendingNotFound),
        (release_hold(27, (3, 105, 2)), Reason::PendingNotFound),
        (capture_hold(28, (3, 1, 3), None), Reason::PendingDifferentAccounts),
        (capture_hold(29, (3, 1, 2), Some(3)), Reason::ExceedsPendingAmount),
        (capture_hold(30, (3, 1, 2), Some(0)), Reason::ZeroAmount),
    ];
    let before = (fixture.totals_of(1), fixture.totals_of(2));
    for (ending, reason) in &cases {
        assert_eq!(fixture.result(ending), rejected(*reason), "{ending:?}");
        let again = fixture.transact(ending).expect("it does not wait");
        assert_eq!((again.result, again.replayed), (rejected(*reason), true), "a rejection is recorded");
    }
    assert_eq!((fixture.totals_of(1), fixture.totals_of(2)), before);
    assert_eq!(fixture.result(&capture_hold(31, (3, 1, 2), Some(2))), COMMITTED, "all that is pending");
    assert_eq!(fixture.result(&capture_hold(32, (4, 1, 2), Some(1))), COMMITTED);
    let again = fixture.transact(&capture_hold(32, (4, 1, 2), Some(1))).expect("it does not wait");
    assert_eq!((again.result, again.replayed), (COMMITTED, true), "and a posting takes effect once");
    assert_eq!(fixture.balance(1), 5);
}

#[test]
fn a_pending_transfer_that_expires_after_no_time_does_so_at_the_next_entry() {
    // Only the test format version accepts the very long timeout below.
    let mut fixture = LedgerFixture::at_format(drachma_protocol::format::NEXT, G1, LedgerLimits::default());
    fixture.time = 100;
    assert_eq!(fixture.result(&create_hold(1, 1, 2, 4, Span(0))), COMMITTED);
    assert_eq!(fixture.ledger.view().next_due(), Some(Date(100)), "an entry is due at once");
    fixture.run([]);
    assert_eq!((fixture.totals_of(1)[0], fixture.state(1, 1)), (0, Some(PendingState::Expired)));
    assert_eq!(fixture.result(&create_hold(2, 1, 2, 4, Span(u64::MAX))), COMMITTED);
    fixture.wait_until(u64::MAX - 1);
    assert_eq!(fixture.state(2, 1), Some(PendingState::Open), "a very long time is one, too");
    fixture.wait_until(u64::MAX);
    assert_eq!(fixture.state(2, 1), Some(PendingState::Open), "the last date means never");
    assert_eq!(fixture.ledger.view().next_due(), None);
}

#[test]
fn a_pending_transfer_is_checked_like_a_transfer() {
    let mut fixture = LedgerFixture::new(G1);
    let cases = [
        (create_hold(1, 1, 1, 2, FOR_EVER), Reason::SameAccount),
        (create_hold(2, 1, 2, 0, FOR_EVER), Reason::ZeroAmount),
        (create_hold(3, 1, 105, 1, FOR_EVER), Reason::NoSuchAccount),
        (create_hold(4, 1, 2, 11, FOR_EVER), Reason::ExceedsCredits),
    ];
    for (pending, reason) in &cases {
        assert_eq!(fixture.result(pending), rejected(*reason));
    }
    assert_eq!(fixture.result(&create_hold(5, 1, 2, 10, FOR_EVER)), COMMITTED, "the limit");
    assert_eq!(fixture.result(&create_hold(6, 1, 2, 1, FOR_EVER)), rejected(Reason::ExceedsCredits), "one past it");
    assert_eq!(
        fixture.transfer(move_money(7, 2, 3, 11)),
        Some(rejected(Reason::ExceedsCredits)),
        "it is not there yet"
    );
    assert_eq!(fixture.transfer(move_money(5, 1, 2, 10)), Some(rejected(Reason::IdConflict)), "one id, two things");
    assert_eq!(fixture.result(&create_hold(5, 1, 2, 9, FOR_EVER)), rejected(Reason::IdConflict));
}

#[test]
fn held_amounts_count_towards_overflow() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[new(101, Flags::NONE), new(102, Flags::NONE)]);
    assert_eq!(fixture.result(&create_hold(1, 101, 102, u128::MAX - 5, FOR_EVER)), COMMITTED);
    assert_eq!(fixture.result(&create_hold(2, 101, 102, 6, FOR_EVER)), rejected(Reason::Overflow));
    assert_eq!(fixture.transfer(move_money(3, 101, 102, 6)), Some(rejected(Reason::Overflow)));
    assert_eq!(fixture.result(&create_hold(4, 101, 102, 5, FOR_EVER)), COMMITTED);
    assert_eq!(fixture.result(&capture_hold(5, (1, 101, 102), None)), COMMITTED, "a posting needs no room");
    assert_eq!(fixture.result(&capture_hold(6, (4, 101, 102), None)), COMMITTED);
    assert_eq!(fixture.totals_of(101), [0, u128::MAX, 0, 0]);
}

#[test]
fn holds_obey_the_credit_side_rule() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[new(101, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS)]);
    assert_eq!(fixture.result(&create_hold(1, 1, 101, 1, FOR_EVER)), rejected(Reason::ExceedsDebits));
    assert_eq!(fixture.result(&create_hold(2, 101, 2, 4, FOR_EVER)), COMMITTED);
    assert_eq!(
        fixture.result(&create_hold(3, 1, 101, 1, FOR_EVER)),
        rejected(Reason::ExceedsDebits),
        "only posted debits count"
    );
    assert_eq!(fixture.result(&capture_hold(4, (2, 101, 2), None)), COMMITTED);
    assert_eq!(fixture.result(&create_hold(5, 1, 101, 4, FOR_EVER)), COMMITTED, "the limit");
    assert_eq!(fixture.result(&create_hold(6, 1, 101, 1, FOR_EVER)), rejected(Reason::ExceedsDebits), "one past it");
    assert_eq!(fixture.result(&release_hold(7, (5, 1, 101))), COMMITTED);
    assert_eq!(fixture.transfer(move_money(8, 1, 101, 4)), Some(COMMITTED));
}

#[test]
fn a_transfer_waits_for_in_doubt_transactions_but_not_for_holds() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.result(&create_hold(1, 1, 2, 8, FOR_EVER)), COMMITTED);
    assert_eq!(fixture.transfer(move_money(2, 1, 3, 3)), Some(rejected(Reason::ExceedsCredits)), "8 are taken");
    assert_eq!(fixture.transfer(move_money(3, 2, 3, 11)), Some(rejected(Reason::ExceedsCredits)), "8 may never come");
    let credit = move_money(4, 11, 1, 5);
    assert_eq!(fixture.prepare(credit, 1), [VoteKind::Yes]);
    assert_eq!(fixture.transfer(move_money(5, 1, 3, 3)), None, "this is decided soon");
    assert_eq!(late(&fixture.resolve(credit, 1, Verdict::Commit))[0].2, COMMITTED);
}

#[test]
fn a_pending_transfer_expires_by_date_at_the_beginning_of_an_entry() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.time = 100;
    assert_eq!(fixture.result(&create_hold(1, 1, 2, 4, Span(50))), COMMITTED);
    assert_eq!(fixture.result(&create_hold(2, 1, 2, 4, Span(51))), COMMITTED);
    assert_eq!(fixture.ledger.view().next_due(), Some(Date(150)));
    fixture.wait_until(149);
    assert_eq!(fixture.totals_of(1), [8, 0, 0, 10]);
    fixture.time = 150;
    assert_eq!(fixture.result(&capture_hold(3, (1, 1, 2), None)), rejected(Reason::PendingExpired), "it has expired");
    assert_eq!(fixture.result(&release_hold(4, (1, 1, 2))), rejected(Reason::PendingExpired));
    assert_eq!((fixture.totals_of(1), fixture.totals_of(2)), ([4, 0, 0, 10], [0, 0, 4, 10]));
    assert_eq!(fixture.result(&capture_hold(5, (2, 1, 2), None)), COMMITTED, "one tick before its end");
    fixture.wait_until(1000);
    assert_eq!((fixture.state(1, 1), fixture.state(2, 1)), (Some(PendingState::Expired), Some(PendingState::Posted)));
    assert_eq!(fixture.ledger.view().next_expiry(), None);
}

#[test]
fn a_transfer_waits_for_the_decision_on_an_in_doubt_hold_or_release() {
    let (mut g1, mut g2) = pair();
    let reserve = CrossGroupTxn::new(create_hold(1, 1, 11, 8, FOR_EVER), 1);
    let replies = reserve.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.transfer(move_money(2, 1, 2, 3)), None, "it is covered only if the hold aborts");
    assert_eq!(g1.transfer(move_money(3, 1, 2, 11)), Some(rejected(Reason::ExceedsCredits)), "not even without it");
    reserve.commit(&mut g1, &mut g2, replies);
    assert_eq!(
        g1.ledger.view().outcome(TxnId { id: TransferId(2), first: AccountId(1) }),
        Some(Outcome::Rejected(Reason::ExceedsCredits))
    );
    let release = CrossGroupTxn::new(release_hold(4, (1, 1, 11)), 2);
    let replies = release.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.transfer(move_money(5, 1, 2, 3)), None, "it is covered only if the release commits");
    release.commit(&mut g1, &mut g2, replies);
    assert_eq!((g1.balance(1), g1.totals_of(1)[0], g2.totals_of(11)), (7, 0, [0, 0, 0, 10]));
}

#[test]
fn one_decision_ends_a_cross_group_hold_in_both_groups() {
    let (mut g1, mut g2) = pair();
    for (counter, id) in [(1, 1), (2, 2)] {
        let reserve = CrossGroupTxn::new(create_hold(id, 1, 11, 4, FOR_EVER), counter);
        let replies = reserve.prepare_both(&mut g1, &mut g2);
        reserve.commit(&mut g1, &mut g2, replies);
    }
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([8, 0, 0, 10], [0, 0, 8, 10]));
    let posting = CrossGroupTxn::new(capture_hold(3, (1, 1, 11), Some(3)), 3);
    let replies = posting.prepare_both(&mut g1, &mut g2);
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([8, 0, 0, 10], [0, 0, 8, 10]), "nothing before the decision");
    posting.commit(&mut g1, &mut g2, replies);
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([4, 3, 0, 10], [0, 0, 4, 13]));

    // Both groups reject the release of a captured hold, and one with the wrong accounts.
    let late = CrossGroupTxn::new(release_hold(4, (1, 1, 11)), 4);
    assert_eq!(voted(&g1.run_one(late.begin())).0, VoteKind::No(Reason::PendingAlreadyPosted.into()));
    assert_eq!(voted(&g2.run_one(late.prepare())).0, VoteKind::No(Reason::PendingAlreadyPosted.into()));
    let reason = Verdict::Reject(Reason::PendingAlreadyPosted.into());
    g1.run_one(late.decide(reason, Vec::new()));
    let wrong = CrossGroupTxn::new(release_hold(5, (2, 1, 12)), 5);
    assert_eq!(voted(&g1.run_one(wrong.begin())).0, VoteKind::No(Reason::PendingDifferentAccounts.into()));
    assert_eq!(voted(&g2.run_one(wrong.prepare())).0, VoteKind::No(Reason::PendingNotFound.into()));
    let unknown = CrossGroupTxn::new(release_hold(6, (7, 1, 11)), 6);
    assert_eq!(voted(&g2.run_one(unknown.prepare())).0, VoteKind::No(Reason::PendingNotFound.into()));
    for (id, fixture) in [(1, &g1), (1, &g2)] {
        assert_eq!(fixture.state(id, 1), Some(PendingState::Posted));
    }
    let totals = |fixture: &LedgerFixture| fixture.ledger.view().totals().ledgers[0];
    let one = totals(&g1);
    let other = totals(&g2);
    assert_eq!((one.debits_pending, one.credits_pending, other.debits_pending, other.credits_pending), (4, 0, 0, 4));
}

#[test]
fn a_capture_that_overtakes_its_holds_commit_waits_or_is_blocked() {
    let (mut g1, mut g2) = pair();
    let reserve = CrossGroupTxn::new(create_hold(1, 1, 11, 4, FOR_EVER), 5);
    let replies = reserve.prepare_both(&mut g1, &mut g2);
    assert_eq!(decided(&g1.run_one(reserve.decide(Verdict::Commit, replies))), Some(Verdict::Commit));
    // The client has its answer and captures the hold, while the other group does not know the decision yet.
    let capture = CrossGroupTxn::new(capture_hold(3, (1, 1, 11), None), 4);
    let one = voted(&g1.run_one(capture.begin()));
    assert_eq!(votes(&g2.run_one(capture.prepare())), [], "it waits, and is not told no");
    let outputs = g2.run_one(reserve.resolve(Verdict::Commit, Vec::new()));
    assert_eq!((one.0, votes(&outputs)), (VoteKind::Yes, vec![VoteKind::Yes]));
    capture.commit(
        &mut g1,
        &mut g2,
        vec![drachma_protocol::model::Reply::Done(drachma_protocol::wire::codec::Nothing {})],
    );
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([0, 4, 0, 10], [0, 0, 0, 14]));
}

/// A pending transfer of 4 from 1 to 11 that expires after 100, known in both groups.
fn timed() -> (LedgerFixture, LedgerFixture) {
    let (mut g1, mut g2) = pair();
    let reserve = CrossGroupTxn::new(create_hold(1, 1, 11, 4, Span(100)), 1);
    let replies = reserve.prepare_both(&mut g1, &mut g2);
    reserve.commit(&mut g1, &mut g2, replies);
    (g1, g2)
}

#[test]
fn a_cross_group_hold_expires_by_the_debit_sides_clock() {
    let (mut g1, mut g2) = timed();
    assert_eq!(due(&g1.wait_until(99)), []);
    let expire = due(&g1.wait_until(100))[..].to_vec();
    assert_eq!(expire.len(), 1);
    assert_eq!(due(&g2.wait_until(100_000_000)), [], "the other group's time says nothing");
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([4, 0, 0, 10], [0, 0, 4, 10]), "it is held until the decision");

    // A capture after the deadline is rejected.
    let late = CrossGroupTxn::new(capture_hold(2, (1, 1, 11), None), 2);
    assert_eq!(
        voted(&g1.run_one(late.begin())).0,
        VoteKind::No(Reason::PendingExpired.into()),
        "but nobody can post it any more"
    );
    assert_eq!(voted(&g2.run_one(late.prepare())).0, VoteKind::Yes, "the debit account's group judges");
    g1.run_one(late.decide(Verdict::Reject(Reason::PendingExpired.into()), Vec::new()));
    g2.run_one(late.resolve(Verdict::Reject(Reason::PendingExpired.into()), Vec::new()));

    // The expiry is itself a cross-group transaction.
    let end = CrossGroupTxn::of(Action::from(expire[0]), 3);
    assert_eq!(end.prepare_both(&mut g1, &mut g2), []);
    end.commit(&mut g1, &mut g2, Vec::new());
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([0, 0, 0, 10], [0, 0, 0, 10]));
    assert_eq!((g1.state(1, 1), g2.state(1, 1)), (Some(PendingState::Expired), Some(PendingState::Expired)));
    assert_eq!(due(&g1.wait_until(100_000_000)), []);
}

#[test]
fn a_prepared_capture_wins_over_a_later_expiry() {
    let (mut g1, mut g2) = timed();
    g1.time = 99;
    let posting = CrossGroupTxn::new(capture_hold(2, (1, 1, 11), None), 2);
    let replies = posting.prepare_both(&mut g1, &mut g2);
    let expire = due(&g1.wait_until(500));
    let end = CrossGroupTxn::of(Action::from(expire[0]), 3);
    assert_eq!(voted(&g1.run_one(unordered(end.begin()))).0, VoteKind::Blocked, "what is prepared is held");
    g1.run_one(end.decide(Verdict::Abort, Vec::new()));
    posting.commit(&mut g1, &mut g2, replies);
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([0, 4, 0, 10], [0, 0, 0, 14]));
    assert_eq!(due(&g1.wait_until(100_000_000)), []);
    let again = CrossGroupTxn { number: 9, ..end };
    assert_eq!(
        voted(&g1.run_one(again.begin())).0,
        VoteKind::No(Reason::PendingAlreadyPosted.into()),
        "a late try ends nothing"
    );
}

#[test]
fn a_hold_still_expires_after_an_aborted_capture() {
    let (mut g1, mut g2) = timed();
    let posting = CrossGroupTxn::new(capture_hold(2, (1, 1, 11), None), 2);
    posting.prepare_both(&mut g1, &mut g2);
    assert_eq!(due(&g1.wait_until(100)).len(), 1);
    g1.run_one(posting.decide(Verdict::Abort, Vec::new()));
    g2.run_one(posting.resolve(Verdict::Abort, Vec::new()));
    assert_eq!(due(&g1.wait_until(101)), [], "it has just been reported");
    let again = due(&g1.wait_until(100 + 1_000_000));
    assert_eq!(again.len(), 1, "the report is repeated with another id");
    let end = CrossGroupTxn::of(Action::from(again[0]), 3);
    assert_eq!(end.prepare_both(&mut g1, &mut g2), []);
    end.commit(&mut g1, &mut g2, Vec::new());
    assert_eq!((g1.state(1, 1), g2.state(1, 1)), (Some(PendingState::Expired), Some(PendingState::Expired)));
}

#[test]
fn an_in_doubt_read_of_an_account_delays_the_expiry_of_its_holds() {
    let (mut g1, mut g2) = pair();
    assert_eq!(g1.result(&create_hold(1, 1, 2, 4, Span(100))), COMMITTED);
    let reading =
        CrossGroupTxn::new(transaction_of(2, &[Operation::Read(AccountId(2)), Operation::Read(AccountId(11))]), 1);
    let replies = reading.prepare_both(&mut g1, &mut g2);
    g1.wait_until(200);
    assert_eq!(g1.state(1, 1), Some(PendingState::Open), "what is read does not change");
    assert_eq!(g1.transact(&capture_hold(3, (1, 1, 2), None)), None);
    reading.commit(&mut g1, &mut g2, replies);
    let late = TxnId { id: TransferId(3), first: AccountId(1) };
    assert_eq!(g1.ledger.view().outcome(late), Some(Outcome::Rejected(Reason::PendingExpired)));
    g1.wait_until(200 + 20_000);
    assert_eq!((g1.state(1, 1), g1.totals_of(1)), (Some(PendingState::Expired), [0, 0, 0, 10]));
}

#[test]
fn conditions_that_overlap_do_not_keep_a_hold_from_expiring() {
    let mut g1 = LedgerFixture::new(G1);
    assert_eq!(g1.result(&create_hold(1, 1, 2, 10, Span(100))), COMMITTED);
    let emptied = Condition::AvailableAtMost(BalanceCondition { account: AccountId(1), balance: Balance::of(0, 0) });
    let skipping = |id| CrossGroupTxn::new(when(id, std::slice::from_ref(&emptied), &[pay(3, 11, 1)]), 1);
    assert_eq!(votes(&g1.run_one(skipping(2).begin())), [VoteKind::Yes]);
    assert_eq!(due(&g1.wait_until(200)), []);
    let [expire] = due(&g1.wait_until(1_000_200))[..] else { panic!("it is reported after a second") };

    let expiry = CrossGroupTxn::of(Action::from(expire), 1);
    assert_eq!(votes(&g1.run([expiry.begin(), skipping(3).begin()])), [], "the next condition waits behind it");
    assert_eq!(votes(&g1.run_one(skipping(2).decide(Verdict::Abort, Vec::new()))), [VoteKind::Yes]);
    let outputs = g1.run_one(expiry.decide(Verdict::Commit, Vec::new()));
    assert!(matches!(votes(&outputs)[..], [VoteKind::No(_)]));
    assert_eq!(g1.state(1, 1), Some(PendingState::Expired));
}

#[test]
fn a_chain_takes_effect_as_a_whole_and_each_member_once() {
    let mut fixture = LedgerFixture::new(G1);
    let chain = transaction_of(100, &[member(1, 1, 2, 10), member(2, 2, 3, 20), member(3, 3, 4, 30)]);
    assert_eq!(fixture.result(&chain), COMMITTED, "by its net effect");
    assert_eq!([1, 2, 3, 4].map(|account| fixture.balance(account)), [0, 0, 0, 40]);
    let broken = transaction_of(101, &[member(4, 4, 1, 5), member(5, 1, 2, 6)]);
    assert_eq!(fixture.result(&broken), rejected(Reason::ExceedsCredits));
    assert_eq!([1, 2, 3, 4].map(|account| fixture.balance(account)), [0, 0, 0, 40], "no part of it");
    assert_eq!(fixture.transfer(move_money(4, 4, 1, 5)), Some(COMMITTED), "its members' ids are open");
    assert_eq!(
        fixture.result(&transaction_of(102, &[member(6, 1, 2, 1), member(2, 2, 3, 1)])),
        rejected(Reason::IdConflict)
    );
    assert_eq!(fixture.transfer(move_money(3, 3, 4, 30)).map(|_| ()), Some(()), "a member is a transfer");
    let parts = [
        Operation::Hold(PlaceHold { transfer: move_money(7, 4, 1, 2), timeout: FOR_EVER }),
        member(8, 4, 1, 1),
        Operation::Close(AccountId(9)),
    ];
    assert_eq!(fixture.result(&transaction_of(103, &parts)), COMMITTED, "a chain may hold pending transfers");
    assert_eq!(fixture.totals_of(4)[0], 2);
    assert_eq!(fixture.result(&create_hold(7, 4, 1, 2, FOR_EVER)), rejected(Reason::IdConflict));
}

#[test]
fn a_chain_may_span_groups() {
    let (mut g1, mut g2) = pair();
    let reserve = Operation::Hold(PlaceHold { transfer: move_money(2, 11, 1, 10), timeout: FOR_EVER });
    let chain = CrossGroupTxn::new(transaction_of(100, &[member(1, 1, 11, 10), reserve, member(3, 11, 2, 10)]), 1);
    let replies = chain.prepare_both(&mut g1, &mut g2);
    chain.commit(&mut g1, &mut g2, replies);
    assert_eq!((g1.balance(1), g1.balance(2), g2.totals_of(11)), (0, 20, [10, 10, 0, 20]));
    let id = |id: u128, first: u128| TxnId { id: TransferId(id), first: AccountId(first) };
    let committed = Some(Outcome::Committed);
    assert_eq!((g1.ledger.view().outcome(id(1, 1)), g2.ledger.view().outcome(id(2, 11))), (committed, committed));
    // This hold debits an account of g2, but g1 coordinates its capture.
    let posting = CrossGroupTxn::new(
        transaction_of(101, &[pay(2, 1, 1), capture_hold(4, (2, 11, 1), Some(5)).operations[0].clone()]),
        2,
    );
    let replies = posting.prepare_both(&mut g1, &mut g2);
    posting.commit(&mut g1, &mut g2, replies);
    assert_eq!((g1.totals_of(1), g2.totals_of(11)), ([0, 10, 0, 16], [0, 15, 0, 20]));
}

#[test]
fn a_closed_account_refuses_all_but_the_release_of_what_is_pending() {
    let mut fixture = LedgerFixture::new(G1);
    for id in 1..=2 {
        assert_eq!(fixture.result(&create_hold(id, 1, 2, 2, (id == 2).then_some(Span(50)))), COMMITTED);
    }
    assert_eq!(fixture.result(&close(3, 2)), COMMITTED);
    assert_eq!(fixture.result(&close(4, 2)), COMMITTED, "closing what is closed changes nothing");
    assert!(fixture.account(2).flags.has(Flags::CLOSED));
    let cases =
        [create_hold(5, 1, 2, 1, FOR_EVER), create_hold(6, 2, 3, 1, FOR_EVER), capture_hold(7, (1, 1, 2), None)];
    for case in &cases {
        assert_eq!(fixture.result(case), rejected(Reason::Closed), "{case:?}");
    }
    assert_eq!(fixture.transfer(move_money(8, 2, 3, 1)), Some(rejected(Reason::Closed)));
    assert_eq!(fixture.transfer(move_money(9, 3, 2, 1)), Some(rejected(Reason::Closed)));
    assert_eq!(fixture.result(&release_hold(10, (1, 1, 2))), COMMITTED);
    fixture.wait_until(50);
    assert_eq!((fixture.state(2, 1), fixture.totals_of(2)), (Some(PendingState::Expired), [0, 0, 0, 10]));
    assert_eq!(fixture.result(&open(11, 2)), COMMITTED);
    assert_eq!(fixture.result(&open(12, 105)), rejected(Reason::NoSuchAccount));
    assert_eq!(fixture.transfer(move_money(13, 3, 2, 1)), Some(COMMITTED));
    let again = fixture.transact(&close(3, 2)).expect("it does not wait");
    assert_eq!((again.result, again.replayed), (COMMITTED, true));
    assert!(!fixture.account(2).flags.has(Flags::CLOSED), "a copy of an old closing closes nothing");
}

#[test]
fn an_account_that_was_closed_is_still_the_one_that_was_created() {
    use drachma_protocol::model::CreateResult;
    let mut fixture = LedgerFixture::new(G1);
    let create = |fixture: &mut LedgerFixture, account| {
        let outputs = fixture.run_one(create(&[account]));
        match &outputs[..] {
            [ApplyOutput::Client(output)] => match &output.result {
                CommandResult::Created(results) => results[0],
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    };
    let account = new(101, Flags::HISTORY);
    assert_eq!(create(&mut fixture, account), CreateResult::Created);
    assert_eq!(fixture.result(&close(1, 101)), COMMITTED);
    assert_eq!(create(&mut fixture, account), CreateResult::Exists, "a copy of the request comes late");
    assert_eq!(create(&mut fixture, new(101, Flags::NONE)), CreateResult::ExistsDifferent);
}

#[test]
fn closing_an_account_waits_for_in_doubt_transactions() {
    let (mut g1, mut g2) = pair();
    let credit = move_money(1, 11, 1, 5);
    assert_eq!(g1.prepare(credit, 1), [VoteKind::Yes]);
    assert_eq!(g1.transact(&close(2, 1)), None, "it waits for the decision");
    let later = unordered(prepare(move_money(3, 12, 1, 5), 1));
    assert_eq!(votes(&g1.run_one(later)), [VoteKind::Blocked], "and later ones give way");
    let outputs = g1.resolve(credit, 1, Verdict::Commit);
    assert_eq!(done(&outputs).map(|done| done.result), Some(COMMITTED));
    assert_eq!((g1.balance(1), g1.account(1).flags.has(Flags::CLOSED)), (15, true));
    // While reopening is in doubt, it is unknown whether the account is closed.
    let opening = CrossGroupTxn::new(transaction_of(4, &[Operation::Open(AccountId(1)), pay(11, 12, 1)]), 20);
    let replies = opening.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.transfer(move_money(5, 1, 2, 1)), None);
    opening.commit(&mut g1, &mut g2, replies);
    assert_eq!(g1.ledger.view().outcome(TxnId { id: TransferId(5), first: AccountId(1) }), Some(Outcome::Committed));
}

/// If it were prepared on the closed account, the transfer could not be applied when it commits.
#[test]
fn a_transfer_that_waits_while_its_account_is_closed_is_rejected() {
    let (mut g1, mut g2) = pair();
    let closing = CrossGroupTxn::new(transaction_of(1, &[Operation::Close(AccountId(2)), pay(11, 12, 1)]), 1);
    let replies = closing.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.transfer(move_money(2, 1, 2, 1)), None);
    closing.commit(&mut g1, &mut g2, replies);
    let id = TxnId { id: TransferId(2), first: AccountId(1) };
    assert_eq!(g1.ledger.view().outcome(id), Some(Outcome::Rejected(Reason::Closed)));
}

#[test]
fn two_ends_at_once_are_decided_one_after_the_other() {
    let (mut g1, mut g2) = pair();
    assert_eq!(g1.result(&create_hold(1, 1, 2, 4, FOR_EVER)), COMMITTED);
    let posting = CrossGroupTxn::new(
        transaction_of(2, &[capture_hold(3, (1, 1, 2), Some(1)).operations[0].clone(), pay(11, 12, 1)]),
        1,
    );
    let replies = posting.prepare_both(&mut g1, &mut g2);
    assert_eq!(g1.transact(&release_hold(4, (1, 1, 2))), None, "it waits for the decision");
    posting.commit(&mut g1, &mut g2, replies);
    let id = TxnId { id: TransferId(4), first: AccountId(1) };
    assert_eq!(g1.ledger.view().outcome(id), Some(Outcome::Rejected(Reason::PendingAlreadyPosted)));
    assert_eq!((g1.totals_of(1), g1.totals_of(2)), ([0, 1, 0, 10], [0, 0, 0, 11]));
}

#[test]
fn a_log_with_pending_transfers_replays_in_any_slices() {
    let mut fixture = LedgerFixture::new(G1);
    let mut outputs = Vec::new();
    for step in 0..200u128 {
        fixture.time += 7;
        let pending = (1000 + step / 3, 1 + step / 3 % 4, 5 + step / 3 % 4);
        let command = match step % 3 {
            0 => command(&create_hold(
                pending.0,
                pending.1,
                pending.2,
                1 + step % 5,
                (step % 7 > 0).then_some(Span((step % 7) as u64 * 5)),
            )),
            1 => command(&capture_hold(5000 + step, pending, (step % 2 == 0).then_some(1))),
            _ => command(&release_hold(5000 + step, pending)),
        };
        outputs.extend(fixture.run_one(command));
    }
    let ended =
        fixture.ledger.view().pending_transfers().iter().filter(|hold| hold.state != PendingState::Open).count();
    assert!(ended > 25, "{ended} have ended");
    for (budget, seed) in [(1, 3), (2, 4), (512, 5)] {
        fixture.assert_replays(G1, LedgerLimits::default(), &outputs, budget, seed);
    }
}

#[test]
fn missing_or_repeated_hold_ids_make_a_transaction_invalid() {
    let is_invalid = |id: u128, operations: &[Operation]| {
        Transaction::new(TransferId(id), Vec::new(), operations.to_vec()).validation_error().is_some()
    };
    let reserve = |id| Operation::Hold(PlaceHold { transfer: move_money(id, 1, 2, 1), timeout: FOR_EVER });
    let ending = |id, pending| capture_hold(id, (pending, 1, 2), None).operations[0].clone();
    assert!(
        !is_invalid(1, &[reserve(1)]) && !is_invalid(1, &[ending(1, 2)]),
        "alone it may share the transaction's id"
    );
    assert!(is_invalid(1, &[reserve(1), reserve(2)]), "but not beside others");
    assert!(is_invalid(1, &[reserve(0)]), "a pending transfer must have an id");
    assert!(is_invalid(1, &[reserve(2), ending(3, 2)]), "its id must be unique");
    assert!(is_invalid(1, &[reserve(2), reserve(2)]));
    let switch = [Operation::Close(AccountId(1)), Operation::Open(AccountId(1))];
    assert!(is_invalid(1, &switch));
}

#[test]
fn an_account_outside_all_ranges_rejects_every_operation_and_the_rest_of_its_transaction() {
    let pending = TransferId(42);
    let debit = AccountId(900);
    let credit = AccountId(901);
    let operations = [
        Operation::Capture(Box::new(CaptureHold { pending, debit, credit, amount: Some(5), ..CaptureHold::default() })),
        Operation::Capture(Box::new(CaptureHold {
            id: TransferId(8),
            pending,
            debit,
            credit,
            ..CaptureHold::default()
        })),
        Operation::Release(ReleaseHold { pending, debit, credit, ..ReleaseHold::default() }),
        Operation::Release(ReleaseHold { pending, debit, credit: AccountId(3), ..ReleaseHold::default() }),
        Operation::Hold(PlaceHold { transfer: move_money(42, 900, 901, 1), timeout: None }),
        pay(900, 901, 1),
        Operation::Close(debit),
        Operation::Open(debit),
        controls::limit(900, 1),
        Operation::Read(debit),
        Operation::Create(NewAccount { id: debit, ledger: 1, ..NewAccount::default() }),
    ];
    let rejected = Some(TransferResult::Done(Outcome::Rejected(Reason::NoSuchAccount)));
    for operation in operations {
        for both in [[pay(1, 2, 1), operation.clone()], [operation.clone(), pay(1, 2, 1)]] {
            let mut fixture = LedgerFixture::new(G1);
            let result = fixture.transact(&transaction_of(7, &both)).map(|done| done.result);
            assert_eq!((result, fixture.balance(2)), (rejected, 10), "{both:?}");
        }
        let across = CrossGroupTxn::new(transaction_of(7, &[pay(1, 11, 1), operation.clone()]), 1);
        assert_eq!(
            votes(&LedgerFixture::new(G1).run_one(across.begin())),
            [VoteKind::No(Reason::NoSuchAccount.into())],
            "{operation:?}"
        );
    }
}
