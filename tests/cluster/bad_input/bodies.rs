//! Malformed bodies in valid frames: every kind of call, on a running cluster.
//!
//! An unreadable request ends the connection with `Malformed`. A readable command with an unreadable body is still
//! chosen, and rejected by every replica in the same way.

use drachma_protocol::ids::{AccountId, Epoch, GroupId, TransferId, TxnId};
use drachma_protocol::message::activity::ActivityCall;
use drachma_protocol::message::client::{Call, CancelCall, MapCall, ReadCall, RefusalReason, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_protocol::message::operator::{AccountsCall, NoArguments, OperatorCall, OutcomesCall, PageCall};
use drachma_protocol::model::{BATCH_LIMIT, Flags, NewAccount, TransferResult};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::FrameKind;

use crate::support::{Received, TestCluster, raw_command, raw_frame, transfer};

const G1: GroupId = GroupId(1);

/// One of every call, none of which changes anything.
fn every_call(deadline: Span) -> Vec<Call> {
    let txn = TxnId { id: TransferId(u128::MAX), first: AccountId(199_999) };
    let page = |from, limit| PageCall { from, limit };
    let accounts = |from| AccountsCall { from, limit: 7, changed: false, reserved: true };
    let nothing = || NoArguments {};
    let operator = [
        OperatorCall::LeaderStatus(nothing()),
        OperatorCall::ReplicaStatus(nothing()),
        OperatorCall::NodeStatus(nothing()),
        OperatorCall::Accounts(accounts(0)),
        OperatorCall::Accounts(accounts(u64::MAX)),
        OperatorCall::Posted(page(0, u32::MAX)),
        OperatorCall::Posted(page(u64::MAX, u32::MAX)),
        OperatorCall::PostedDigest(page(u64::MAX, 3)),
        OperatorCall::Log(page(0, u32::MAX)),
        OperatorCall::Log(page(u64::MAX, u32::MAX)),
        OperatorCall::Log(page(1, 0)),
        OperatorCall::InDoubt(nothing()),
        OperatorCall::Totals(nothing()),
        OperatorCall::Outcomes(OutcomesCall { ids: vec![txn; 3] }),
        OperatorCall::Performance(nothing()),
        OperatorCall::Activity(ActivityCall { periods: u32::MAX }),
    ];
    let with = |kind, count, body| Call::Command(ClientCommand { deadline, ..raw_command(kind, count, body) });
    let no_account = to_vec(&vec![transfer(u128::MAX, 199_999, 199_998, 1)]);
    let new = vec![NewAccount { id: AccountId(1), ledger: 9, code: 9, flags: Flags::NONE, ..NewAccount::default() }];
    let mut calls = vec![
        Call::Read(ReadCall { account: AccountId(1), deadline, epoch: Epoch(1) }),
        Call::Read(ReadCall { account: AccountId(u128::MAX), deadline, epoch: Epoch(u64::MAX) }),
        Call::Cancel(CancelCall { txn: TxnId { first: AccountId(u128::MAX), ..txn }, deadline, name: None }),
        Call::Cancel(CancelCall { txn: TxnId { first: AccountId(1001), ..txn }, deadline, name: None }),
        Call::Lookup(CancelCall { txn, deadline, name: None }),
        Call::Map(MapCall { epoch: Epoch(u64::MAX), accounts: Vec::new() }),
        with(CommandKind::Transfers, 1, no_account.clone()),
        with(CommandKind::TransfersAcross, 1, no_account),
        with(CommandKind::CreateAccounts, 1, to_vec(&new)),
    ];
    calls.extend(operator.map(Call::Operator));
    calls
}

#[test]
fn every_call_to_every_group_with_every_deadline_is_answered() {
    let mut cluster = TestCluster::small("calls");
    for node in cluster.nodes() {
        let mut connection = cluster.raw_client(node);
        for group in [0, 1, 2, 3, u16::MAX] {
            for deadline in [0, 1, 5_000_000, u64::MAX] {
                for call in every_call(Span(deadline)) {
                    let response = connection.call(group, call.clone());
                    // The placement group serves only operators.
                    let is_served_by_group = matches!((group, &call), (1 | 2, _) | (0, Call::Operator(_)));
                    let is_served_by_node = matches!(
                        &call,
                        Call::Map(_)
                            | Call::Operator(
                                OperatorCall::NodeStatus(_) | OperatorCall::Performance(_) | OperatorCall::Activity(_)
                            )
                    );
                    if !is_served_by_group && !is_served_by_node {
                        assert_eq!(
                            refusal_reason(&response),
                            Some(RefusalReason::WrongNode),
                            "g{group} {call:?}: {response:?}"
                        );
                    }
                }
            }
        }
    }
    cluster.assert_unharmed();
}

#[test]
fn a_deadline_of_zero_is_over_at_once() {
    let mut cluster = TestCluster::small("deadline");
    let leader = cluster.leader(1);
    let mut connection = cluster.raw_client(leader);
    let command = |kind, body| Call::Command(ClientCommand { deadline: Span(0), ..raw_command(kind, 1, body) });
    let local = to_vec(&vec![transfer(1, 1, 2, 1)]);
    let across = to_vec(&vec![transfer(2, 1, 1001, 1)]);
    let before = cluster.quiescent_state();
    assert_eq!(connection.expect_refused(1, command(CommandKind::Transfers, local)), RefusalReason::Expired);
    let Response::Transfers(done) = connection.call(1, command(CommandKind::TransfersAcross, across)) else {
        panic!("no batch")
    };
    assert_eq!(done.items.iter().map(|item| item.result).collect::<Vec<_>>(), [TransferResult::Unknown]);
    assert_eq!(cluster.quiescent_state(), before);
    cluster.assert_unharmed();
}

fn refusal_reason(response: &Response) -> Option<RefusalReason> {
    match response {
        Response::Refused(refused) => Some(refused.why),
        _ => None,
    }
}

#[test]
fn a_request_with_missing_or_trailing_bytes_or_an_unknown_tag_is_malformed() {
    let mut cluster = TestCluster::small("requests");
    let before = cluster.quiescent_state();
    let leader = cluster.leader(1);
    let refused = |what: &str, body: &[u8]| {
        let mut connection = cluster.raw_client(leader);
        connection.send_bytes(&raw_frame(FrameKind::Request as u16, 9, body));
        assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Malformed, "{what}");
    };
    for call in every_call(Span(1)) {
        let body = to_vec(&Request { group: G1, call: call.clone() });
        for cut in 0..body.len() {
            refused(&format!("{call:?} cut at {cut}"), &body[..cut]);
        }
        refused(&format!("{call:?} and more"), &[&body[..], &[0]].concat());
        // `[group, [tag, value]]`: a number in a longer encoding, a wrong number of fields, unknown tags.
        refused("a longer form", &[&[0x92, 0xcc, 1], &body[2..]].concat());
        for (at, values) in [(0, [0x91u8, 0x93, 0x80, 0xc1]), (2, [0x91, 0x93, 0xa2, 0xc0]), (3, [0, 9, 0x7f, 0xff])] {
            for value in values {
                let mut bad = body.clone();
                bad[at] = value;
                refused(&format!("{call:?} with {value:#x} at {at}"), &bad);
            }
        }
    }
    refused("unknown operator call", &[0x92, 1, 0x92, 6, 0x92, 99, 0x90]);
    refused("a command of an unknown kind", &[0x92, 1, 0x92, 1, 0x97, 99, 0xc0, 1, 1, 1, 1, 0xc4, 0]);
    // Announces four thousand million ids in nine bytes.
    refused("an endless array", &[0x92, 1, 0x92, 6, 0x92, 10, 0x91, 0xdd, 0xff, 0xff, 0xff, 0xff, 0x92, 1, 1]);
    refused("nested arrays", &[0x91; 4_000]);
    assert_eq!(cluster.quiescent_state(), before);
    cluster.assert_unharmed();
}

/// Bodies that are not lists of `item`, with the count to send with them.
///
/// In MessagePack, `0x9N` begins an array of N items, `0xdc` and `0xdd` one with a 16-bit or 32-bit length, and `0x8N`
/// a map. `0xc0` is nil, and `0xc1` is never used.
fn bad_bodies(item: &[u8]) -> Vec<(&'static str, u32, Vec<u8>)> {
    let list = |head: &[u8], items: usize| [head, &item.repeat(items)].concat();
    let cut = |at: usize| list(&[0x91], 1)[..at].to_vec();
    let mut bodies = vec![
        ("no body", 0, Vec::new()),
        ("no body, counted", 1, Vec::new()),
        ("count too large", 2, list(&[0x91], 1)),
        ("count too small", 1, list(&[0x92], 2)),
        ("count of nothing", 0, list(&[0x91], 1)),
        ("count beyond everything", u32::MAX, list(&[0x91], 1)),
        ("both beyond everything", u32::MAX, list(&[0xdd, 0xff, 0xff, 0xff, 0xff], 1)),
        ("both at the limit", BATCH_LIMIT as u32, list(&[0xdc, 0x1f, 0xfe], 1)),
        ("a rest", 1, list(&[0x91], 2)),
        ("a rest of one byte", 1, [list(&[0x91], 1), vec![0]].concat()),
        ("fewer than announced", 2, list(&[0x92], 1)),
        ("a longer head", 1, list(&[0xdc, 0, 1], 1)),
        ("a map", 1, list(&[0x81], 1)),
        ("nil", 1, vec![0xc0]),
        ("never used", 1, vec![0xc1; 40]),
        ("a number", 1, vec![7]),
        ("a list of nothing", 1, vec![0x91, 0xc0]),
        ("a list of lists", 1, vec![0x91; 1000]),
        ("a list of empty lists", 1, vec![0x91, 0x90]),
    ];
    bodies.extend((1..item.len() + 1).map(|at| ("cut off", 1, cut(at))));
    // Nil instead of an item, or of its first field: no field is optional.
    bodies.extend((1..3).map(|at| {
        let mut bad = list(&[0x91], 1);
        bad[at] = 0xc0;
        ("nil for a field", 1, bad)
    }));
    bodies
}

#[test]
fn a_command_whose_body_is_not_what_the_envelope_says_is_refused_by_all_replicas_alike() {
    let mut cluster = TestCluster::small("commands");
    let before = cluster.quiescent_state();
    let leader = cluster.leader(1);
    let mut connection = cluster.raw_client(leader);
    let local = to_vec(&transfer(1, 1, 2, 1));
    let across = to_vec(&transfer(1, 1, 1001, 1));
    let new =
        to_vec(&NewAccount { id: AccountId(150_000), ledger: 1, code: 1, flags: Flags::NONE, ..NewAccount::default() });
    let mut unknown_flags = new.clone();
    // Three empty fields of user data follow the flags.
    let flags = new.len() - 4;
    unknown_flags[flags] = 16;
    for (kind, item) in
        [(CommandKind::Transfers, local), (CommandKind::TransfersAcross, across), (CommandKind::CreateAccounts, new)]
    {
        let mut bodies = bad_bodies(&item);
        if kind == CommandKind::CreateAccounts {
            bodies.push(("unknown flags", 1, [&[0x91], &unknown_flags[..]].concat()));
        }
        for (what, count, body) in bodies {
            let call = Call::Command(raw_command(kind, count, body));
            assert_eq!(connection.expect_refused(1, call), RefusalReason::Malformed, "{kind:?}: {what}");
        }
    }
    assert_eq!(cluster.quiescent_state(), before);
    cluster.assert_unharmed();
}

#[test]
fn whatever_bytes_a_command_has_it_is_answered_and_the_replicas_agree() {
    const ROUNDS: u64 = 2_000;
    let mut cluster = TestCluster::small("mutated");
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    let mut rng = Rng::new(seed);
    let leader = cluster.leader(1);
    let mut connection = cluster.raw_client(leader);
    let new = |id| NewAccount { id: AccountId(id), ledger: 1, code: 1, flags: Flags::NONE, ..NewAccount::default() };
    let good = [
        (CommandKind::Transfers, to_vec(&vec![transfer(1 << 70, 3, 4, 1), transfer(2, 5, 6, 1)])),
        (CommandKind::TransfersAcross, to_vec(&vec![transfer(3 << 70, 3, 1004, 1), transfer(4, 5, 1006, 1)])),
        (CommandKind::CreateAccounts, to_vec(&vec![new(160_000), new(1 << 80)])),
    ];
    // Many at once, so that valid and malformed ones share a log entry.
    for correlation in 0..ROUNDS {
        let (kind, body) = &good[rng.below(good.len() as u64) as usize];
        let mut body = body.clone();
        let mut count = 2;
        for _ in 0..rng.below(3) {
            let at = rng.below(body.len() as u64) as usize;
            match rng.below(4) {
                0 => body[at] ^= 1 << rng.below(8),
                1 => body[at] = rng.next_u64() as u8,
                2 => body.truncate(at.max(1)),
                _ => count = rng.below(4) as u32,
            }
        }
        let command = raw_command(*kind, count, body);
        // Short, so that a transfer waiting for one in doubt gives up soon.
        let deadline = Span::from_millis(5_000);
        connection.send_request(correlation, 1, Call::Command(ClientCommand { deadline, ..command }));
    }
    let mut open: std::collections::BTreeSet<u64> = (0..ROUNDS).collect();
    let mut done = 0;
    let mut malformed = 0;
    while !open.is_empty() {
        match connection.receive() {
            Received::Answer(correlation, response) => {
                assert!(open.remove(&correlation), "{correlation} is answered twice");
                match refusal_reason(&response) {
                    None => done += 1,
                    Some(RefusalReason::Malformed) => malformed += 1,
                    Some(_) => {}
                }
            }
            other => panic!("{other:?}"),
        }
    }
    println!("{done} were carried out, {malformed} malformed");
    assert!(done > 0 && malformed > 0);
    cluster.assert_unharmed();
}
