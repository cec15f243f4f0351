//! Invalid transfers: each has its typed outcome, and moves no money.

use drachma_client::Status;
use drachma_protocol::ids::{AccountId, Epoch, GroupId, TransferId, TxnId};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::level::Level;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, OutcomesCall};
use drachma_protocol::model::{
    BATCH_LIMIT, CreateResult, Flags, NewAccount, Outcome, Reason, Transfer, TransferResult,
};
use drachma_protocol::wire::codec::to_vec;

use crate::support::{TIMEOUT, TestCluster, batch, raw_command, transfer};

const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);

impl TestCluster {
    #[track_caller]
    fn assert_rejected(&self, transfer: Transfer, reason: Reason) {
        let answer = self.block_on(self.client.transfer(transfer, Some(TIMEOUT)));
        assert_eq!(answer.status, Status::Rejected(reason), "{transfer:?}");
    }

    fn outcome(&self, id: u128, first: u128) -> Option<Outcome> {
        let txn = TxnId { id: TransferId(id), first: AccountId(first) };
        // Made final first, so that a lagging replica cannot hide it.
        self.block_on(self.client.lookup(txn, Some(TIMEOUT))).expect("an answer")
    }

    fn create(&self, new: &[NewAccount]) {
        let results = self.block_on(self.client.create_accounts(new, Some(TIMEOUT)));
        assert!(
            results.iter().all(|result| matches!(result, Ok(CreateResult::Created | CreateResult::Exists))),
            "{results:?}"
        );
    }
}

fn new_account(id: u128, ledger: u32, flags: Flags) -> NewAccount {
    NewAccount { id: AccountId(id), ledger, code: 1, flags, ..NewAccount::default() }
}

#[test]
fn an_invalid_transfer_gets_a_final_rejection_and_moves_no_money() {
    let mut cluster = TestCluster::small("rejected");
    cluster.create(&[
        new_account(100_001, 2, Flags::NONE),
        new_account(200_001, 2, Flags::NONE),
        new_account(100_002, 1, Flags::CLOSED),
        new_account(200_002, 1, Flags::CLOSED),
        new_account(100_003, 1, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS),
        new_account(200_003, 1, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS),
    ]);
    let before = cluster.quiescent_state();
    // Within g1, and from g1 to g2.
    let cases = [
        (transfer(1, 1, 2, 0), Reason::ZeroAmount),
        (transfer(2, 1, 1001, 0), Reason::ZeroAmount),
        (transfer(3, 1, 1, 5), Reason::SameAccount),
        (transfer(4, 1, 2, 11), Reason::ExceedsCredits),
        (transfer(5, 1, 1001, 11), Reason::ExceedsCredits),
        (transfer(6, 1, 2, u128::MAX), Reason::Overflow),
        (transfer(7, 1, 1001, u128::MAX), Reason::ExceedsCredits),
        (transfer(8, 1, 100_003, 1), Reason::ExceedsDebits),
        (transfer(9, 1, 200_003, 1), Reason::ExceedsDebits),
        (transfer(10, 1, 199_999, 1), Reason::NoSuchAccount),
        (transfer(11, 1, 299_999, 1), Reason::NoSuchAccount),
        (transfer(12, 1, 5_000, 1), Reason::NoSuchAccount), // Outside all ranges.
        (transfer(13, 199_999, 1, 1), Reason::NoSuchAccount),
        (transfer(14, 199_999, 1001, 1), Reason::NoSuchAccount),
        (transfer(15, 1, 100_001, 1), Reason::LedgerMismatch),
        (transfer(16, 1, 200_001, 1), Reason::LedgerMismatch),
        (Transfer { ledger: 2, ..transfer(17, 1, 2, 1) }, Reason::LedgerMismatch),
        (Transfer { ledger: 2, ..transfer(18, 1, 1001, 1) }, Reason::LedgerMismatch),
        (transfer(19, 1, 100_002, 1), Reason::Closed),
        (transfer(20, 1, 200_002, 1), Reason::Closed),
    ];
    for (transfer, reason) in cases {
        cluster.assert_rejected(transfer, reason);
        // Final: the same id gets the same response, whatever has changed since.
        cluster.assert_rejected(transfer, reason);
        assert_eq!(cluster.outcome(transfer.id.0, transfer.debit.0), Some(Outcome::Rejected(reason)), "{transfer:?}");
    }
    // Its id would belong to an account without an owner, so no group has a record of it.
    cluster.assert_rejected(transfer(21, 5_000, 1, 1), Reason::NoSuchAccount);
    let mut expected = before.clone();
    expected.get_mut(&G1).unwrap().ids += cases.len() as u64;
    // A participant that has voted yes keeps the outcome, too.
    let after = cluster.quiescent_state();
    expected.get_mut(&G2).unwrap().ids = after[&G2].ids;
    assert!(after[&G2].ids <= before[&G2].ids + cases.len() as u64);
    assert_eq!(after, expected, "only the ids that now have an outcome differ");
    cluster.assert_unharmed();
}

#[test]
fn the_command_line_says_the_reason_and_ends_with_1() {
    let mut cluster = TestCluster::small("cli");
    let before = cluster.quiescent_state();
    let cases: [(&[&str], &str); 5] = [
        (&["1", "2", "0"], "zero_amount"),
        (&["1", "1", "5"], "same_account"),
        (&["1", "1001", "11"], "exceeds_credits"),
        (&["1", "199999", "1"], "no_such_account"),
        (&["5000", "1", "1"], "no_such_account"),
    ];
    for (arguments, reason) in cases {
        let output = cluster.cli(&[&["transfer", "--output", "json"], arguments].concat());
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
        let row: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one object");
        assert_eq!((&row["outcome"], &row["code"]), (&"rejected".into(), &reason.into()), "{row}");
    }
    for bad in [&["1", "2", "-1"][..], &["1", "2", "340282366920938463463374607431768211456"], &["x", "2", "1"]] {
        let output = cluster.cli(&[&["transfer"], bad].concat());
        assert_eq!(output.status.code(), Some(2), "{bad:?}: {output:?}");
    }
    let mut expected = before;
    expected.get_mut(&G1).unwrap().ids += 4;
    assert_eq!(cluster.quiescent_state(), expected);
    cluster.assert_unharmed();
}

#[test]
fn an_id_with_other_content_is_refused_and_the_first_content_still_answers() {
    let mut cluster = TestCluster::small("conflict");
    let submit = |transfer| cluster.block_on(cluster.client.transfer(transfer, Some(TIMEOUT)));
    for first in [transfer(1, 1, 2, 3), transfer(2, 1, 1001, 3)] {
        assert_eq!(submit(first).status, Status::Committed);
        let others = [
            Transfer { amount: 4, ..first },
            Transfer { credit: AccountId(3), ..first },
            Transfer { credit: AccountId(1002), ..first },
            Transfer { credit: AccountId(199_999), ..first },
            Transfer { ledger: 2, ..first },
            Transfer { code: 2, ..first },
            Transfer { user_data_128: 1, ..first },
            Transfer { user_data_64: 1, ..first },
            Transfer { user_data_32: 1, ..first },
        ];
        let before = cluster.quiescent_state();
        for other in others {
            assert_eq!(submit(other).status, Status::IdConflict(Some(Outcome::Committed)), "{other:?}");
            assert_eq!(cluster.outcome(first.id.0, 1), Some(Outcome::Committed));
        }
        let again = submit(first);
        assert_eq!((again.status, again.replayed), (Status::Committed, true));
        assert_eq!(cluster.quiescent_state(), before, "a conflict is not recorded");
        // The same id under a different debit account is a different id.
        assert_eq!(submit(Transfer { debit: AccountId(4), ..first }).status, Status::Committed);
    }
    // Within one batch: one of the two takes effect, the other conflicts.
    let answers =
        cluster.block_on(cluster.client.transfers(&[transfer(9, 5, 6, 1), transfer(9, 5, 6, 2)], Some(TIMEOUT)));
    let mut statuses: Vec<Status> = answers.iter().map(|answer| answer.status).collect();
    statuses.sort_by_key(|status| *status != Status::Committed);
    assert_eq!(statuses, [Status::Committed, Status::IdConflict(Some(Outcome::Committed))]);
    let conflict = cluster.cli(&["transfer", "1", "2", "4", "--id", "1", "--output", "json"]);
    assert_eq!(conflict.status.code(), Some(6));
    let output = String::from_utf8_lossy(&conflict.stdout);
    assert!(
        output.contains(r#""outcome":"id_conflict""#) && output.contains(r#""other_outcome":"committed""#),
        "{output}"
    );
    cluster.assert_unharmed();
}

#[test]
fn amounts_that_overflow_are_rejected_and_the_largest_fits() {
    const ALL: u128 = u128::MAX;
    let mut cluster = TestCluster::small("overflow");
    let a = 100_011;
    let b = 100_012;
    let x = 200_011;
    let y = 200_012;
    cluster.create(&[a, b, x, y].map(|id| new_account(id, 3, Flags::NONE)));
    let in_ledger_3 = |id, debit, credit, amount| Transfer { ledger: 3, ..transfer(id, debit, credit, amount) };
    let submit = |transfer| cluster.block_on(cluster.client.transfer(transfer, Some(TIMEOUT))).status;
    assert_eq!(submit(in_ledger_3(1, a, b, ALL - 5)), Status::Committed);
    assert_eq!(submit(in_ledger_3(2, x, y, ALL)), Status::Committed);
    let before = cluster.quiescent_state();
    for (n, (debit, credit, amount)) in [
        (a, b, ALL),
        (a, b, 6),
        (a, x, 6), // The debit side, across groups.
        (y, b, 6), // The credit side, across groups.
        (x, y, 1),
        (x, a, 1),
        (b, y, 1),
    ]
    .into_iter()
    .enumerate()
    {
        cluster.assert_rejected(in_ledger_3(10 + n as u128, debit, credit, amount), Reason::Overflow);
    }
    let after = cluster.quiescent_state();
    for (group, state) in &after {
        assert_eq!((&state.changed, state.posted), (&before[group].changed, before[group].posted), "{group}");
        assert_eq!(state.ledgers, before[group].ledgers, "{group}");
    }
    assert_eq!(submit(in_ledger_3(3, a, b, 5)), Status::Committed, "exactly full");
    assert_eq!(submit(in_ledger_3(4, b, a, ALL)), Status::Committed, "and back");
    cluster.assert_unharmed();
}

#[test]
fn a_payment_with_the_id_0_is_refused_by_clients_and_nodes() {
    let mut cluster = TestCluster::small("zero");
    let before = cluster.quiescent_state();
    let refused = TransferResult::Done(Outcome::Rejected(Reason::ZeroId));
    let leader = cluster.leader(1);
    let mut connection = cluster.raw_client(leader);
    // Within g1, and from g1 to g2.
    for (kind, credit) in [(CommandKind::Transfers, 2), (CommandKind::TransfersAcross, 1001)] {
        let payment = transfer(0, 1, credit, 1);
        let answer = cluster.block_on(cluster.client.transfer(payment, Some(TIMEOUT)));
        assert_eq!((answer.status, answer.attempts), (Status::Rejected(Reason::ZeroId), 0));
        let session = cluster.client.session();
        let answer = cluster.block_on(session.transfer(payment, Level::Session, Some(TIMEOUT))).unwrap().answer;
        assert_eq!((answer.status, answer.attempts), (Status::Rejected(Reason::ZeroId), 0));
        let Response::Transfers(done) = connection.call(1, batch(kind, &[payment, payment])) else { panic!("a batch") };
        assert_eq!(done.items.iter().map(|item| item.result).collect::<Vec<_>>(), [refused; 2], "{kind:?}");
    }
    assert_eq!(cluster.quiescent_state(), before);
    cluster.assert_unharmed();
}

#[test]
fn a_batch_at_the_limit_is_answered_and_one_past_it_is_refused() {
    assert_eq!(BATCH_LIMIT, 8190);
    let mut cluster = TestCluster::small("batch");
    let leader = cluster.leader(1);
    let mut connection = cluster.raw_client(leader);
    // The largest transfers possible.
    let large = |n: u128, debit, credit| Transfer {
        id: TransferId(u128::MAX - n),
        debit: AccountId(debit),
        credit: AccountId(credit),
        amount: u128::MAX - n,
        ledger: u32::MAX,
        code: u16::MAX,
        user_data_128: u128::MAX,
        user_data_64: u64::MAX,
        user_data_32: u32::MAX,
        ..Transfer::default()
    };
    for (kind, credit, start) in [(CommandKind::Transfers, 2, 0), (CommandKind::TransfersAcross, 1002, 10_000)] {
        let transfers: Vec<Transfer> = (0..=BATCH_LIMIT as u128).map(|n| large(start + n, 1, credit)).collect();
        let before = cluster.quiescent_state();
        assert_eq!(connection.expect_refused(1, batch(kind, &transfers)), RefusalReason::Malformed, "{kind:?}");
        assert_eq!(cluster.quiescent_state(), before, "{kind:?}");
        let Response::Transfers(done) = connection.call(1, batch(kind, &transfers[..BATCH_LIMIT])) else {
            panic!("a batch at the limit is answered");
        };
        assert_eq!(done.items.len(), BATCH_LIMIT, "{kind:?}: all of another ledger, so all rejected");
        let reasons = done.items.iter().map(|item| item.result);
        assert!(
            reasons.clone().all(|result| result == TransferResult::Done(Outcome::Rejected(Reason::LedgerMismatch))),
            "{kind:?}: {:?}",
            reasons.take(5).collect::<Vec<_>>()
        );
    }
    let new: Vec<NewAccount> = (0..=BATCH_LIMIT as u128).map(|n| new_account(110_000 + n, 1, Flags::NONE)).collect();
    let create = |new: &[NewAccount]| {
        Call::Command(raw_command(CommandKind::CreateAccounts, new.len() as u32, to_vec(&new.to_vec())))
    };
    assert_eq!(connection.expect_refused(1, create(&new)), RefusalReason::Malformed);
    let Response::Created(done) = connection.call(1, create(&new[..BATCH_LIMIT])) else { panic!("created") };
    assert_eq!(done.results, vec![CreateResult::Created; BATCH_LIMIT]);
    let outcomes = |count: usize| {
        let txn = |n| TxnId { id: TransferId(n as u128), first: AccountId(1) };
        Call::Operator(OperatorCall::Outcomes(OutcomesCall { ids: (0..count).map(txn).collect() }))
    };
    assert_eq!(connection.expect_refused(1, outcomes(BATCH_LIMIT + 1)), RefusalReason::Malformed);
    let Response::Operator(OperatorAnswer::Outcomes(page)) = connection.call(1, outcomes(BATCH_LIMIT)) else {
        panic!("outcomes");
    };
    assert_eq!(page.outcomes.len(), BATCH_LIMIT);
    cluster.assert_unharmed();
}

#[test]
fn a_read_in_the_wrong_group_is_refused_whatever_its_epoch() {
    let mut cluster = TestCluster::small("epoch");
    let leader = cluster.leader(1);
    let mut connection = cluster.raw_client(leader);
    let moved = Epoch(u64::MAX);
    let read = |account| {
        Call::Read(drachma_protocol::message::client::ReadCall {
            account: AccountId(account),
            deadline: drachma_protocol::time::Span::from_millis(5_000),
            epoch: moved,
        })
    };
    assert_eq!(connection.expect_refused(1, read(1001)), RefusalReason::Moved, "an account of g2");
    cluster.assert_unharmed();
}
