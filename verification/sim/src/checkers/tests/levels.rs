//! Tests the checkers of reads at levels other than linearizable: sessions, ages, positions, and all replicas.

use drachma_protocol::durable::Durable;
use drachma_protocol::ids::Ballot;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::client::Call;
use drachma_protocol::message::client::VersionedReply;
use drachma_protocol::message::level::{Level, PositionCall, PositionDone, ReplicaReadCall, ReplicaReadDone};
use drachma_protocol::message::paxos::{Accepted, ReadIndex};
use drachma_protocol::model::{Operation, Reply};

use super::*;
use crate::history::{SessionRead, SessionWrite};

const NO_FINDINGS: [&str; 0] = [];
const CLIENT: u32 = 1;

fn session_read(level: Level, from: u64, until: u64, debits: u128, credits: u128) -> SessionRead {
    let found = Account { id: AccountId(1), debits_posted: debits, credits_posted: credits, ..Account::default() };
    let session = (1, 0);
    let account = AccountId(1);
    SessionRead { session, level, account, invoked: from, completed: until, found: Some(found) }
}

#[test]
fn a_session_that_misses_what_it_knows_or_falls_back_is_found() {
    let findings = |reads: Vec<SessionRead>, known_at: u64| {
        let mut builder = RunBuilder::new();
        builder.across(transfer(1, 1, 6, 3), 10, 20);
        let session = (1, 0);
        let account = AccountId(1);
        builder.history.session_writes.push(SessionWrite { session, at: known_at, account, debit: 3, credit: 0 });
        builder.history.session_reads.extend(reads);
        builder.failing_checkers()
    };
    let old = |from, until| session_read(Level::Session, from, until, 0, 10);
    let new = |from, until| session_read(Level::Session, from, until, 3, 10);
    assert_eq!(findings(vec![old(31, 32)], 30), ["levels"], "its own transfer is missing");
    assert_eq!(findings(vec![old(30, 32)], 30), NO_FINDINGS, "it was not told yet");
    assert_eq!(findings(vec![new(11, 12), old(13, 14)], 30), ["levels"], "it had seen more");
    assert_eq!(findings(vec![old(11, 12), new(13, 14)], 30), NO_FINDINGS);
    let any = session_read(Level::Any, 31, 32, 0, 10);
    assert_eq!(findings(vec![any.clone()], 30), NO_FINDINGS, "any replica may lag");
    assert_eq!(findings(vec![session_read(Level::Any, 31, 32, 1, 10)], 30), ["levels"], "a state that never existed");
    assert_eq!(
        findings(vec![session_read(Level::Any, 1, 2, 3, 10)], 30),
        ["levels"],
        "the transfer was not requested yet"
    );
}

/// The failing checkers for the response to a replica read that demands position `after`. The replica asked for a read
/// index at time `asked`, when five entries were applied, and responds at time 100, when six are.
fn replica(after: u64, asked: u64, done: impl Fn() -> ReplicaReadDone + 'static) -> Vec<&'static str> {
    let mut builder = RunBuilder::new();
    builder.happens(move |checker| {
        if checker.name() != "replicas" {
            return Ok(()); // Other checkers would require the log.
        }
        let from = address(G1, 2, RoleKind::Replica);
        let to = address(G1, 1, RoleKind::Leader);
        let applied: Entry = from_slice(&entry(1, Vec::new())).unwrap();
        checker.on_entry(&ChosenEntry { group: G1, slot: Slot(4), entry: &applied })?;
        let message = Message::Paxos(PaxosMessage::ReadIndex(ReadIndex { nonce: 1, sent_at: Time(asked) }));
        checker.on_message(&SentMessage { from, to, message: &message, bytes: 1, at: 1 })?;
        let operations = vec![Operation::Read(AccountId(1))];
        let deadline = Span(1);
        let epoch = Epoch(1);
        let call = ReplicaReadCall { operations, after: Slot(after), settled: true, deadline, epoch };
        checker.on_request_copy(CLIENT, 7, &Request { group: G1, call: Call::ReplicaRead(call) })?;
        checker.on_entry(&ChosenEntry { group: G1, slot: Slot(5), entry: &applied })?;
        let response = Response::ReplicaRead(done());
        let to = Origin { connection: CLIENT.into(), correlation: 7 };
        checker.on_reply(&SentReply { from, to, response: &response, applied: Slot(6), clock: Time(100) })
    });
    builder.failing_checkers()
}

fn done(slot: u64, age: Option<u64>) -> ReplicaReadDone {
    ReplicaReadDone { slot: Slot(slot), age: age.map(Span), found: None }
}

#[test]
fn an_age_that_does_not_hold_and_a_read_below_what_was_asked_for_are_found() {
    assert_eq!(replica(5, 70, || done(5, Some(30))), NO_FINDINGS);
    assert_eq!(replica(6, 70, || done(5, Some(30))), ["replicas"], "less than was asked for");
    assert_eq!(replica(0, 70, || done(4, Some(30))), ["replicas"], "it lacks what was applied when it asked");
    assert_eq!(replica(0, 70, || done(5, Some(29))), ["replicas"], "it did not ask then");
    assert_eq!(replica(0, 70, || done(4, None)), NO_FINDINGS, "it does not know");
}

#[test]
fn replicas_that_return_different_values_at_one_position_are_found() {
    let findings = |second: u128| {
        let mut builder = RunBuilder::new();
        builder.happens(move |checker| {
            if checker.name() != "replicas" {
                return Ok(());
            }
            for (correlation, debits) in [(1, 3), (2, second)] {
                let operations = vec![Operation::Read(AccountId(1))];
                let after = Slot(0);
                let settled = false;
                let deadline = Span(1);
                let epoch = Epoch(1);
                let call = Call::ReplicaRead(ReplicaReadCall { operations, after, settled, deadline, epoch });
                checker.on_request_copy(CLIENT, correlation, &Request { group: G1, call })?;
                let account = Account { id: AccountId(1), debits_posted: debits, ..Account::default() };
                let found = vec![VersionedReply { reply: Reply::Account(account), version: Slot(1) }];
                let done = ReplicaReadDone { slot: Slot(5), age: None, found: Some(found) };
                let response = Response::ReplicaRead(done);
                let from = address(G1, correlation as u16, RoleKind::Replica);
                let to = Origin { connection: CLIENT.into(), correlation };
                checker.on_reply(&SentReply { from, to, response: &response, applied: Slot(5), clock: Time(1) })?;
            }
            Ok(())
        });
        builder.failing_checkers()
    };
    assert_eq!(findings(3), NO_FINDINGS);
    assert_eq!(findings(4), ["replicas"]);
}

#[test]
fn a_position_wrongly_reported_as_on_all_replicas_is_found() {
    let findings = |lengths: [u64; 3], slot: u64, everywhere: bool| {
        let mut builder = RunBuilder::new();
        builder.happens(move |checker| {
            if checker.name() != "replicas" {
                return Ok(());
            }
            for (node, length) in (1..).zip(lengths) {
                let ballot = Ballot::default();
                let length = Slot(length);
                let accepted: Durable<Accepted> =
                    from_slice(&to_vec(&Accepted { ballot, length, process_nonce: node.into() }))
                        .expect("what a replica may say");
                let message = Message::Paxos(PaxosMessage::Accepted(accepted));
                let from = address(G1, node, RoleKind::Replica);
                let to = address(G1, 1, RoleKind::Leader);
                checker.on_message(&SentMessage { from, to, message: &message, bytes: 1, at: 1 })?;
            }
            let call = Call::Position(PositionCall { everywhere: true, deadline: Span(1), epoch: Epoch(1) });
            checker.on_request_copy(CLIENT, 7, &Request { group: G1, call })?;
            let response = Response::Position(PositionDone { slot: Slot(slot), everywhere });
            let from = address(G1, 1, RoleKind::Leader);
            let to = Origin { connection: CLIENT.into(), correlation: 7 };
            checker.on_reply(&SentReply { from, to, response: &response, applied: Slot(5), clock: Time(1) })
        });
        builder.failing_checkers()
    };
    assert_eq!(findings([5, 5, 5], 5, true), NO_FINDINGS);
    assert_eq!(findings([5, 5, 4], 5, true), ["replicas"]);
    assert_eq!(findings([5, 5, 4], 5, false), NO_FINDINGS);
}
