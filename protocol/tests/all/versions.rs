//! Tests that programs of different versions understand each other's *tolerant* messages: those that may gain fields.
//!
//! Literal bytes are MessagePack: `0x9N` begins an array (a record or a list) of N items, `0xaN` a string of N bytes,
//! `0xc0` is nil, and a byte below 128 is that number.

use drachma_protocol::ids::{Ballot, ClusterId, GroupId, NodeId, ReplicaId};
use drachma_protocol::message::client::{MapDone, NodeAddress, Response};
use drachma_protocol::message::hello::{Caller, Goodbye, Hello, Welcome};
use drachma_protocol::message::operator::{
    ActorStatus, Counter, LeaderPhase, LeaderStatus, NoArguments, NodeStatus, OperatorAnswer, OperatorCall,
};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, from_slice, to_vec};
use drachma_protocol::wire::tolerant::Tolerant;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use crate::values;

/// [`LeaderStatus`] before leaders knew the clocks of the others.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct OlderLeaderStatus {
    phase: LeaderPhase,
    ballot: Ballot,
    leader: Option<NodeId>,
    no_quorum: bool,
    waiting: u64,
    in_flight: u64,
    elections: u64,
}
impl Tolerant for OlderLeaderStatus {}

/// [`NodeStatus`] with additional fields, also in its actors.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct NewerNodeStatus {
    node: NodeId,
    process: u32,
    uptime: u64,
    actors: Vec<NewerActorStatus>,
    counters: Vec<Counter>,
    version: String,
    supported_format: u8,
    memory: Box<drachma_protocol::message::memory::MemoryStatus>,
    erasure: Option<Box<drachma_protocol::message::erasure::ErasureStatus>>,
    is_debug_build: bool,
    sync_time: Option<drachma_protocol::time::Span>,
    #[serde(default)]
    zone: Option<String>,
    #[serde(default)]
    load: Vec<(GroupId, i64)>,
}
impl Tolerant for NewerNodeStatus {}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct NewerActorStatus {
    group: GroupId,
    role: String,
    depth: u64,
    handled: u64,
    #[serde(default)]
    busy: bool,
}

fn written(message: &impl Tolerant) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.write(&mut bytes);
    bytes
}

fn read<T: Tolerant>(bytes: &[u8]) -> Result<T, DecodeError> {
    T::read(&mut Reader::new(bytes))
}

fn leader_status() -> LeaderStatus {
    LeaderStatus {
        phase: LeaderPhase::Serving,
        ballot: Ballot { round: 3, replica: ReplicaId(2) },
        leader: Some(NodeId(2)),
        no_quorum: false,
        waiting: 4,
        in_flight: 300,
        elections: 1,
        pre_votes: 0,
        old_copies: Vec::new(),
        latency: Box::default(),
        clocks: None,
        differ: Vec::new(),
        forked: Vec::new(),
        followers: Vec::new(),
        members: None,
    }
}

fn older_leader_status() -> OlderLeaderStatus {
    let LeaderStatus { phase, ballot, leader, no_quorum, waiting, in_flight, elections, .. } = leader_status();
    OlderLeaderStatus { phase, ballot, leader, no_quorum, waiting, in_flight, elections }
}

fn node_status() -> NodeStatus {
    let actor = ActorStatus { group: GroupId(1), role: "leader".to_owned(), depth: 1, handled: 700 };
    let counter = Counter { name: "frames".to_owned(), value: 1 << 40 };
    NodeStatus {
        node: NodeId(1),
        process: 77,
        uptime: 5_000_000,
        actors: vec![actor.clone(), actor],
        counters: vec![counter],
        version: "0.2.0".to_owned(),
        supported_format: 1,
        memory: Box::default(),
        erasure: None,
        is_debug_build: true,
        sync_time: None,
    }
}

fn newer_node_status(busy: bool, zone: Option<&str>, load: Vec<(GroupId, i64)>) -> NewerNodeStatus {
    let NodeStatus {
        node,
        process,
        uptime,
        actors,
        counters,
        version,
        supported_format,
        memory,
        erasure,
        is_debug_build,
        sync_time,
    } = node_status();
    let newer = |ActorStatus { group, role, depth, handled }| NewerActorStatus { group, role, depth, handled, busy };
    let actors = actors.into_iter().map(newer).collect();
    NewerNodeStatus {
        node,
        process,
        uptime,
        actors,
        counters,
        version,
        supported_format,
        memory,
        erasure,
        is_debug_build,
        sync_time,
        zone: zone.map(str::to_owned),
        load,
    }
}

#[test]
fn an_older_program_ignores_the_fields_that_it_does_not_know() {
    let status = newer_node_status(true, Some("north"), vec![(GroupId(1), -5), (GroupId(2), 70_000)]);
    assert_eq!(from_slice(&written(&status)), Ok(node_status()));
    let status = LeaderStatus { differ: vec![NodeId(3)], ..leader_status() };
    assert_eq!(read(&to_vec(&status)), Ok(older_leader_status()));
}

#[test]
fn a_newer_program_does_without_the_fields_that_an_older_one_lacks() {
    assert_eq!(from_slice(&written(&older_leader_status())), Ok(leader_status()));
    assert_eq!(read(&to_vec(&node_status())), Ok(newer_node_status(false, None, Vec::new())));
    // The shortest `Hello` of a client.
    let hello = Hello {
        lowest: 1,
        highest: 1,
        cluster: None,
        caller: Caller::Client,
        node: None,
        directory: None,
        process: None,
        token: None,
    };
    assert_eq!(from_slice(&[0x94, 1, 1, 0xc0, 2]), Ok(hello));
}

#[test]
fn fields_without_a_default_must_be_there_and_be_of_their_type() {
    // `[1, 2]` lacks the node, and `[1, 2, "3"]` has a string for it.
    assert_eq!(from_slice::<Welcome>(&[0x92, 1, 2]), Err(DecodeError::Field));
    assert_eq!(from_slice::<Welcome>(&[0x93, 1, 2, 0xa1, b'3']), Err(DecodeError::Field));
    assert_eq!(
        from_slice::<Welcome>(&[0x93, 1, 2, 3]),
        Ok(Welcome { version: 1, cluster: ClusterId(2), node: NodeId(3) })
    );
    assert_eq!(from_slice::<Welcome>(&[0x93, 1, 2, 0xcc, 3]), Err(DecodeError::Number), "3 in two bytes");
}

#[test]
fn deep_nesting_and_huge_lengths_exhaust_neither_stack_nor_memory() {
    // A `Welcome` with an unknown fourth field, which nests four million arrays.
    let deep = [&[0x94, 1, 2, 3][..], &vec![0x91; 4 << 20], &[0xc0]].concat();
    assert!(from_slice::<Welcome>(&deep).is_ok());
    assert_eq!(from_slice::<Welcome>(&deep[..deep.len() - 1]), Err(DecodeError::Truncated));
    // `0xdd` begins an array with a 32-bit length: first a list, then the record itself, claims 2^32 - 1 items.
    for bytes in [
        &[0x94, 0x95, 1, 0x92, 2, 0x92, 1, 0, 0x90, 0x90, 0x90, 0xdd, 255, 255, 255, 255][..],
        &[0xdd, 255, 255, 255, 255],
    ] {
        assert_eq!(from_slice::<MapDone>(bytes), Err(DecodeError::Truncated));
    }
}

/// Appends a field to the record that begins at `start` and ends with `bytes`.
fn grown(mut bytes: Vec<u8>, start: usize, field: &[u8]) -> Vec<u8> {
    match bytes[start] {
        0x90..0x9f => bytes[start] += 1,
        // From 16 fields on, the length takes two bytes of its own.
        0x9f => drop(bytes.splice(start..=start, [0xdc, 0, 16])),
        0xdc => bytes[start + 2] += 1,
        other => panic!("{other:#x} begins no record"),
    }
    [bytes, field.to_vec()].concat()
}

fn may_grow<T: Decode + Encode + PartialEq + std::fmt::Debug>(
    value: &T,
    start: usize,
    field: &[u8],
) -> Result<(), TestCaseError> {
    let read = from_slice::<T>(&grown(to_vec(value), start, field));
    prop_assert_eq!(read.as_ref(), Ok(value));
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_tolerant_message_may_grow(
        hello in values::of::<Hello>(),
        welcome in values::of::<Welcome>(),
        goodbye in values::of::<Goodbye>(),
        map in values::of::<MapDone>(),
        call in values::of::<OperatorCall>(),
        answer in values::of::<OperatorAnswer>(),
        field in values::of::<Response>(),
    ) {
        let field = to_vec(&field);
        // Without a token, the new field would take its place.
        may_grow(&Hello { token: Some(hello.token.unwrap_or_default()), ..hello }, 0, &field)?;
        may_grow(&welcome, 0, &field)?;
        may_grow(&goodbye, 0, &field)?;
        may_grow(&map, 0, &field)?;
        // These are `[tag, record]`, so the record begins at byte 2.
        may_grow::<OperatorCall>(&call, 2, &field)?;
        may_grow::<OperatorAnswer>(&answer, 2, &field)?;
    }
}

#[test]
fn a_call_without_arguments_may_get_some() {
    // `[9, [true]]`: the tag of `Totals`, and one unknown argument.
    assert_eq!(from_slice(&[0x92, 9, 0x91, 0xc3]), Ok(OperatorCall::Totals(NoArguments {})));
}

#[test]
fn records_in_lists_may_grow() {
    let address = |node, text: &str| NodeAddress { node: NodeId(node), address: text.to_owned() };
    let map = [0x95, 1, 0x92, 2, 0x92, 1, 0, 0x90, 0x90, 0x90];
    // `[[1, "a", nil], [2, "b"]]`: the first address has an unknown third field.
    let nodes = [0x92, 0x93, 1, 0xa1, b'a', 0xc0, 0x92, 2, 0xa1, b'b'];
    let bytes = [&[0x94][..], &map, &[0x90], &nodes, &[0xa0]].concat();
    assert_eq!(from_slice::<MapDone>(&bytes).map(|map| map.nodes), Ok(vec![address(1, "a"), address(2, "b")]));
}
