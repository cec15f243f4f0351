//! Tests the checkers of answers to clients: linearizable reads, exactly-once execution and consistency levels.

use drachma_protocol::message::client::{Call, ReadCall, ReadDone};
use drachma_protocol::message::command::Cancel;
use drachma_protocol::model::Grant;

use super::*;

const NO_FINDINGS: [&str; 0] = [];

#[test]
fn a_stale_read_a_read_of_the_future_and_reads_that_go_back_are_found() {
    let after = |id, from, until, debits, credits| {
        let mut builder = RunBuilder::new();
        builder.across(transfer(1, 1, 6, 3), 10, 20).read(id, from, until, debits, credits);
        builder.failing_checkers()
    };
    // The checker of all accounts finds real-time violations of a single account, too.
    assert_eq!(after(1, 21, 22, 0, 10), ["reads", "serializable"]);
    assert_eq!(after(1, 20, 22, 0, 10), NO_FINDINGS);
    assert_eq!(after(6, 5, 9, 0, 13), ["reads", "serializable"]);
    assert_eq!(after(6, 5, 10, 0, 13), NO_FINDINGS);
    assert_eq!(after(6, 12, 13, 0, 11), ["reads"], "a state that never existed");
    let with_second_read_at = |second| {
        let mut builder = RunBuilder::new();
        builder.across(transfer(1, 1, 6, 3), 10, 20).read(6, 11, 12, 0, 13).read(6, second, 14, 0, 10);
        builder.failing_checkers()
    };
    assert_eq!(with_second_read_at(13), ["reads", "serializable"]);
    assert_eq!(with_second_read_at(12), NO_FINDINGS);
}

#[test]
fn a_read_that_does_not_find_an_account_that_exists_is_found() {
    let absent = |id: u128| {
        let mut builder = RunBuilder::new();
        let record = ReadRecord { account: AccountId(id), invoked: 1, completed: 2, found: None };
        builder.history.reads.push(record);
        builder.failing_checkers()
    };
    assert_eq!(absent(1), ["reads"]);
    assert_eq!(absent(99), NO_FINDINGS);
}

#[test]
fn a_rejection_that_no_moment_justifies_is_found() {
    let findings = |amount, credit_answered| {
        let mut builder = RunBuilder::new();
        builder.across(transfer(1, 6, 1, 9), 10, credit_answered);
        builder.rejected(transfer(2, 1, 2, amount), 30, 40, Reason::ExceedsCredits).failing_checkers()
    };
    assert_eq!(findings(15, 20), ["rejections"], "the credit was answered before");
    assert_eq!(findings(15, 30), NO_FINDINGS, "the credit may have come later");
    assert_eq!(findings(20, 20), NO_FINDINGS);
    assert_eq!(findings(10, 90), ["rejections"], "the opening balance is enough");
}

#[test]
fn a_later_debit_does_not_justify_a_rejection() {
    let findings = |debit_invoked| {
        let mut builder = RunBuilder::new();
        builder.within(transfer(1, 1, 2, 9), debit_invoked, 90);
        builder.rejected(transfer(2, 1, 3, 5), 30, 40, Reason::ExceedsCredits).failing_checkers()
    };
    assert_eq!(findings(41), ["rejections"]);
    assert_eq!(findings(40), NO_FINDINGS);
}

/// A credit from another group that is acknowledged but not posted counts, because `high` includes it.
#[test]
fn a_debit_rejected_though_a_decided_credit_covers_it_is_found() {
    let findings = |credit_answered| {
        let credit = transfer(1, 6, 1, 9);
        let other = transfer(2, 1, 2, 1);
        let mut builder = RunBuilder::new();
        // g1 posts the credit after a debit that was requested after the rejection.
        builder.requested(credit, 10, credit_answered, Outcome::Committed).posted(credit, Sides::Debit);
        builder.within(other, 50, 60).posted(credit, Sides::Credit);
        builder.rejected(transfer(3, 1, 2, 12), 30, 40, Reason::ExceedsCredits).failing_checkers()
    };
    assert_eq!(findings(20), ["rejections"]);
    assert_eq!(findings(35), NO_FINDINGS);
}

#[test]
fn a_reason_that_is_not_true_is_found() {
    let findings = |transfer, reason| {
        let mut builder = RunBuilder::new();
        builder.rejected(transfer, 1, 2, reason).failing_checkers()
    };
    let plain = transfer(1, 1, 2, 3);
    for reason in [Reason::NoSuchAccount, Reason::SameAccount, Reason::ZeroAmount, Reason::LedgerMismatch] {
        assert_eq!(findings(plain, reason), ["rejections"], "{reason}");
    }
    for reason in [Reason::Closed, Reason::Overflow, Reason::Condition, Reason::ExceedsDebits] {
        assert_eq!(findings(plain, reason), ["rejections"], "{reason}");
    }
    assert_eq!(findings(transfer(1, 1, 99, 3), Reason::NoSuchAccount), NO_FINDINGS);
    assert_eq!(findings(transfer(1, 1, 1, 3), Reason::SameAccount), NO_FINDINGS);
    assert_eq!(findings(transfer(1, 1, 2, 0), Reason::ZeroAmount), NO_FINDINGS);
    assert_eq!(findings(Transfer { ledger: 2, ..plain }, Reason::LedgerMismatch), NO_FINDINGS);
    assert_eq!(findings(transfer(1, 1, 2, u128::MAX), Reason::Overflow), NO_FINDINGS);
}

/// Shows the checkers a client's answers to one transfer, each with its time.
fn answer(builder: &mut RunBuilder, client: u32, transfer: Transfer, answers: &[(u64, Outcome)]) {
    let record = TransferRecord { transfer, invoked: 1, answers: answers.to_vec() };
    builder.happens(move |checker| checker.on_answer(&TransferAnswer { client, record: &record }));
}

#[test]
fn an_answer_cancelled_without_a_cancel_in_the_log_is_found() {
    let findings = |is_logged: bool| {
        let mut builder = RunBuilder::new();
        let t = transfer(1, 1, 2, 3);
        if is_logged {
            let cancel = Command::Cancel(Cancel { txn: TxnId::from(&t), by: Grant::UNRESTRICTED, name: None });
            // Only calls the checker of rejections, because others would require the entry to be on disk.
            let bytes: Entry = from_slice(&entry(1, vec![cancel])).unwrap();
            builder.happens(move |checker| checker.on_entry(&ChosenEntry { group: G1, slot: Slot(0), entry: &bytes }));
        }
        builder.rejected(t, 1, 2, Reason::Cancelled).failing_checkers()
    };
    assert_eq!(findings(false), ["rejections"]);
    assert_eq!(findings(true), NO_FINDINGS);
}

#[test]
fn contradicting_answers_are_found_at_once() {
    let findings = |second| {
        let mut builder = RunBuilder::new();
        answer(&mut builder, 0, transfer(1, 1, 2, 3), &[(2, Outcome::Committed), (3, second)]);
        builder.failing_checkers()
    };
    assert_eq!(findings(Outcome::Rejected(Reason::ExceedsCredits)), ["exactly once"]);
    assert_eq!(findings(Outcome::Committed), NO_FINDINGS);
}

#[test]
fn an_answer_that_does_not_agree_with_what_was_posted_is_found() {
    let t = transfer(1, 1, 2, 3);
    let good = Outcome::Committed;
    let mut lost = RunBuilder::new();
    lost.requested(t, 1, 2, good);
    assert_eq!(lost.failing_checkers(), ["exactly once"]);
    assert_eq!(lost.posted(t, Sides::Both).failing_checkers(), NO_FINDINGS);
    let mut surprise = RunBuilder::new();
    surprise.rejected(t, 1, 2, Reason::Cancelled).posted(t, Sides::Both);
    assert_eq!(surprise.failing_checkers(), ["exactly once", "rejections"], "and nobody had cancelled it");
}

#[test]
fn a_double_posting_and_one_that_nobody_asked_for_are_found() {
    let t = transfer(1, 1, 2, 3);
    let mut twice = RunBuilder::new();
    twice.within(t, 1, 2).posted(t, Sides::Both);
    assert_eq!(twice.failing_checkers(), ["exactly once"]);
    let mut invented = RunBuilder::new();
    invented.posted(t, Sides::Both);
    assert_eq!(invented.failing_checkers(), ["exactly once"]);
    let mut other = RunBuilder::new();
    other.requested(t, 1, 2, Outcome::Committed).posted(Transfer { amount: 4, ..t }, Sides::Both);
    assert_eq!(other.failing_checkers(), ["exactly once"], "other content than was asked for");
}

#[test]
fn a_clients_reads_must_be_monotonic_and_include_its_writes() {
    let findings = |client: u32, from: u64, debits: u128| {
        let mut builder = RunBuilder::new();
        let read = |from, until, debits| {
            let found = Some(account(AccountId(1), debits, 10));
            ReadRecord { account: AccountId(1), invoked: from, completed: until, found }
        };
        answer(&mut builder, 0, transfer(1, 1, 2, 3), &[(5, Outcome::Committed)]);
        let first = read(8, 10, 7);
        let second = read(from, 30, debits);
        builder.happens(move |checker| checker.on_read(0, &first));
        builder.happens(move |checker| checker.on_read(client, &second));
        builder.failing_checkers()
    };
    assert_eq!(findings(0, 11, 6), ["levels"], "it had read 7");
    assert_eq!(findings(0, 10, 6), NO_FINDINGS, "the reads overlap");
    assert_eq!(findings(1, 11, 6), NO_FINDINGS, "this checker ignores reads of other clients");
    assert_eq!(findings(0, 6, 2), ["levels"], "it had been told of 3");
    assert_eq!(findings(0, 5, 2), NO_FINDINGS);
}

#[test]
fn a_read_that_misses_an_entry_applied_before_its_request_is_found() {
    let served = |slot: u64| {
        let mut builder = RunBuilder::new();
        builder.happens(move |checker| {
            if checker.name() != "freshness" {
                return Ok(()); // Other checkers would require the log.
            }
            let applied: Entry = from_slice(&entry(1, Vec::new())).unwrap();
            checker.on_entry(&ChosenEntry { group: G1, slot: Slot(4), entry: &applied })?;
            let call = ReadCall { account: AccountId(1), deadline: Span(1), epoch: Epoch(1) };
            checker.on_request_copy(1, 7, &Request { group: G1, call: Call::Read(call) })?;
            checker.on_entry(&ChosenEntry { group: G1, slot: Slot(5), entry: &applied })?;
            let response = Response::Read(ReadDone { account: None, slot: Slot(slot) });
            let from = address(G1, 1, RoleKind::Replica);
            let to = Origin { connection: 1, correlation: 7 };
            checker.on_reply(&SentReply { from, to, response: &response, applied: Slot(9), clock: Time(0) })
        });
        builder.failing_checkers()
    };
    assert_eq!(served(5), NO_FINDINGS);
    assert_eq!(served(4), ["freshness"]);
}
