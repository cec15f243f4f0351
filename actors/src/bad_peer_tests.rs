//! Tests that no input from other nodes makes a role panic or gets malformed entries into a log.

use bytes::Bytes;
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, Epoch, GroupId, Incarnation, NodeId, Origin, ReplicaId, ShardGeneration, Slot,
    TransferId, TxnId,
};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, QueryCall, RefusalReason, Request, Response};
use drachma_protocol::message::command::{Capacity, Entry, EntryContent, FORMAT, LeaderStart, Resolve, Verdict};
use drachma_protocol::message::paxos::{
    Accept, ChosenEntries, Commit, FetchChosen, Heartbeat, PreVoteReply, Prepare, Refused, StartElection, Synchronise,
};
use drachma_protocol::message::txn::Inquire;
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::{Grant, Key, Operation, Put, Value};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Date, LogTime, Moment, Span, Time};
use drachma_protocol::wire::codec::to_vec;

use crate::coordinator::Coordinator;
use crate::leader::{Leader, LeaderConfig, PipelineLimits};
use crate::participant::Participant;
use crate::paxos::testing::lone_config;
use crate::replica::{Replica, ReplicaConfig};
use crate::role::{Effect, Effects, Input, Message, Role};
use crate::testing::step;
use crate::two_phase_commit::TxnConfig;

const GROUP: GroupId = GroupId(1);
const BALLOT: Ballot = Ballot { round: 1, replica: ReplicaId(2) };
const REPLICA: Address = Address { node: NodeId(1), group: GROUP, role: RoleKind::Replica };

fn replica() -> Replica {
    replica_of(RecoveredLog { promise: BALLOT, ..RecoveredLog::default() })
}

fn replica_of(recovered: RecoveredLog) -> Replica {
    Replica::new(ReplicaConfig { founders: vec![NodeId(1), NodeId(2), NodeId(3)], seed: 7, ..lone_config() }, recovered)
}

/// Passes a message from the leader on node 2, then a turn; returns the reported events.
fn deliver(replica: &mut Replica, message: PaxosMessage) -> Vec<&'static str> {
    deliver_from(2, replica, message)
}

fn deliver_from(node: u16, replica: &mut Replica, message: PaxosMessage) -> Vec<&'static str> {
    let input = Input::Message { from: Address { node: NodeId(node), ..LEADER }, message: Message::Paxos(message) };
    let traces = step(replica, REPLICA, Time(0), [input, Input::Turn]).into_iter().filter_map(|effect| match effect {
        Effect::Trace(trace) => Some(trace.name()),
        _ => None,
    });
    traces.collect()
}

fn entry(format: u8) -> Bytes {
    to_vec(&Entry { format, time: LogTime(0), date: Date(0), content: EntryContent::Commands(Vec::new()) }).into()
}

fn synchronise(entries: Vec<Bytes>) -> PaxosMessage {
    let from = Slot(0);
    let start = Slot(0);
    let chosen = Slot(entries.len() as u64);
    PaxosMessage::Synchronise(Synchronise {
        ballot: BALLOT,
        from,
        start,
        entries,
        last: true,
        chosen,
        process_nonce: 7,
    })
}

#[test]
fn a_query_that_writes_is_refused_as_malformed() {
    let key = Key::new("k").unwrap();
    for confirmed in [false, true] {
        let operations = vec![Operation::Put(Put::new(key.clone(), Value::from(1)))];
        let call = Call::Query(QueryCall { operations, confirmed, deadline: Span(1), epoch: Epoch(1) });
        let request = Request { group: GROUP, call };
        let input = Input::Request { origin: Origin::default(), request, by: Grant::UNRESTRICTED };
        let answers: Vec<Response> = step(&mut replica(), REPLICA, Time(0), [input])
            .into_iter()
            .filter_map(|effect| match effect {
                Effect::Reply { response, .. } => Some(response),
                _ => None,
            })
            .collect();
        assert_eq!(answers, [Response::refused(RefusalReason::Malformed)]);
    }
}

/// Entries that no replica of this version could apply.
fn malformed() -> Vec<Bytes> {
    let good = entry(FORMAT);
    let truncated = good.slice(..good.len() - 1);
    let longer = Bytes::from([&good[..], &[0]].concat());
    // A well-formed entry whose command has the unknown tag 99.
    let unknown_command = Bytes::from_static(&[0x94, 1, 0, 0, 0x92, 2, 0x91, 0x92, 99, 0]);
    vec![Bytes::new(), Bytes::from_static(b"?"), truncated, longer, unknown_command, entry(0)]
}

#[test]
fn an_entry_of_a_newer_version_is_refused_and_not_called_malformed() {
    // Nothing after its format version can be relied on.
    for newer in [entry(FORMAT + 1), Bytes::from_static(&[0x97, FORMAT + 2, 0xc1])] {
        let mut replica = replica();
        assert_eq!(deliver(&mut replica, synchronise(vec![entry(FORMAT), newer])), ["ignore_newer"]);
    }
}

#[test]
fn a_malformed_entry_is_not_synchronised() {
    for bad in malformed() {
        let mut replica = replica();
        assert_eq!(
            deliver(&mut replica, synchronise(vec![entry(FORMAT), bad.clone()])),
            ["ignore_malformed"],
            "{bad:?}"
        );
        assert_eq!((replica.chosen(), replica.accepted()), (Slot(0), Ballot::default()));
        deliver(&mut replica, synchronise(vec![entry(FORMAT)]));
        assert_eq!((replica.chosen(), replica.ledger().applied()), (Slot(1), Slot(1)), "the good one is");
    }
}

#[test]
fn a_malformed_entry_is_not_accepted() {
    for bad in malformed() {
        let mut replica = replica();
        deliver(&mut replica, synchronise(vec![entry(FORMAT)]));
        let accept = |entry| PaxosMessage::Accept(Accept { ballot: BALLOT, slot: Slot(1), chosen: Slot(2), entry });
        assert_eq!(deliver(&mut replica, accept(bad.clone())), ["ignore_malformed"], "{bad:?}");
        assert_eq!(replica.chosen(), Slot(1));
        deliver(&mut replica, accept(entry(FORMAT)));
        assert_eq!((replica.chosen(), replica.ledger().applied()), (Slot(2), Slot(2)), "the good one is");
    }
}

#[test]
fn an_out_of_order_entry_is_validated_when_the_gap_closes() {
    for bad in malformed() {
        let mut replica = replica();
        deliver(&mut replica, synchronise(vec![entry(FORMAT)]));
        let accept = |slot, entry| PaxosMessage::Accept(Accept { ballot: BALLOT, slot, chosen: Slot(3), entry });
        deliver(&mut replica, accept(Slot(2), bad.clone()));
        assert_eq!(deliver(&mut replica, accept(Slot(1), entry(FORMAT))), ["ignore_malformed"], "{bad:?}");
        assert_eq!((replica.chosen(), replica.ledger().applied()), (Slot(2), Slot(2)));
    }
}

#[test]
fn a_malformed_entry_is_not_learned() {
    for bad in malformed() {
        let mut replica = replica();
        let entries = vec![entry(FORMAT), bad.clone()];
        let chosen = PaxosMessage::ChosenEntries(ChosenEntries { start: Slot(0), entries, chosen: Slot(2) });
        assert_eq!(deliver(&mut replica, chosen), ["ignore_malformed"], "{bad:?}");
        assert_eq!(replica.chosen(), Slot(0));
    }
}

/// The leader role of a group of three, on node 1.
fn leader(promise: Ballot) -> Leader {
    Leader::new(LeaderConfig {
        node: NodeId(1),
        group: GROUP,
        founders: vec![NodeId(1), NodeId(2), NodeId(3)],
        incarnation: Incarnation(1),
        heartbeat: Span::from_millis(50),
        leader_timeout: Span::from_millis(300),
        restart_wait: Span(0),
        promise,
        capacity: Capacity::default(),
        seed: 7,
        supported_format: FORMAT,
        initial_format: FORMAT,
        pipeline: PipelineLimits::default(),
        first_members: None,
    })
}

const LEADER: Address = Address { node: NodeId(1), group: GROUP, role: RoleKind::Leader };

/// Passes this message from node 2 after the leader is lost, then a pre-vote reply that confirms the loss. Returns the
/// ballot of the election.
fn campaigns_with(leader: &mut Leader, incoming: Option<PaxosMessage>, effects: &mut Effects) -> Option<Ballot> {
    leader.step(leader.deadline().unwrap(), Input::Timer, effects);
    let now = leader.deadline().unwrap();
    let lost = PaxosMessage::PreVoteReply(PreVoteReply { round: 1, lost: true, ballot: BALLOT });
    for message in incoming.into_iter().chain([lost]) {
        let from = Address { node: NodeId(2), ..LEADER };
        leader.step(now, Input::Message { from, message: Message::Paxos(message) }, effects);
    }
    leader.ballot()
}

/// A ballot of the highest possible round, which no candidate could exceed.
const LAST: Ballot = Ballot { round: u64::MAX, replica: ReplicaId(2) };

#[test]
fn after_the_last_ballot_no_node_starts_an_election() {
    let mut effects = Effects::new(LEADER);
    assert_eq!(campaigns_with(&mut leader(LAST), None, &mut effects), None);
    let mut was_notified = false;
    while let Some(effect) = effects.pop() {
        was_notified |= matches!(&effect, Effect::Trace(trace) if trace.name() == "no_ballot_left");
        let prepare = matches!(effect, Effect::Send { message: Message::Paxos(PaxosMessage::Prepare(_)), .. });
        assert!(!prepare, "a ballot of a round that was used before");
    }
    assert!(was_notified, "an operator can see why");
}

#[test]
fn no_answer_of_a_peer_uses_up_the_ballots() {
    let answers = [
        PaxosMessage::Refused(Refused {
            ballot: BALLOT,
            promised: LAST,
            incarnation: Incarnation(2),
            accepted: BALLOT,
            reached: None,
        }),
        PaxosMessage::PreVoteReply(PreVoteReply { round: 1, lost: true, ballot: LAST }),
        PaxosMessage::StartElection(StartElection { ballot: LAST, recent_moves: u8::MAX, is_requested: false }),
    ];
    for answer in answers {
        let ballot = campaigns_with(&mut leader(BALLOT), Some(answer.clone()), &mut Effects::new(LEADER));
        assert_eq!(ballot, Some(Ballot { round: 3, replica: ReplicaId(1) }), "after {answer:?}");
    }
}

fn prepare(ballot: Ballot) -> PaxosMessage {
    let accepted = Ballot::default();
    let length = Slot(0);
    let incarnation = Incarnation(2);
    PaxosMessage::Prepare(Prepare { ballot, accepted, length, chosen: length, incarnation, request_number: 0 })
}

fn heartbeat(ballot: Ballot) -> PaxosMessage {
    let length = Slot(0);
    let succession = Vec::new();
    let acknowledged = Vec::new();
    PaxosMessage::Heartbeat(Heartbeat {
        ballot,
        round: 1,
        length,
        chosen: length,
        succession,
        acknowledged,
        chosen_on_all_disks: Slot(0),
        may_skip_full_disks: false,
        standing: Default::default(),
    })
}

#[test]
fn no_candidate_or_leader_uses_up_the_ballots() {
    let mut replica = replica();
    for message in [prepare(LAST), heartbeat(LAST)] {
        assert_eq!(deliver(&mut replica, message), ["ignore_malformed"]);
        assert_eq!(replica.promise(), BALLOT);
    }
    let next = Ballot { round: 2, ..BALLOT };
    deliver(&mut replica, prepare(next));
    assert_eq!(replica.promise(), next, "an election is won as ever");
}

#[test]
fn a_ballot_far_ahead_is_promised_after_repeated_prepares() {
    let mut replica = replica();
    // Each message raises the highest plausible round by 2^32.
    let far = Ballot { round: 5 << 32, ..BALLOT };
    let tries = (1..100).find(|_| {
        deliver(&mut replica, prepare(far));
        replica.promise() == far
    });
    assert_eq!(tries, Some(5));
}

#[test]
fn only_the_owner_of_a_ballot_may_send_under_it() {
    let mut replica = replica();
    let accept = |slot| PaxosMessage::Accept(Accept { ballot: BALLOT, slot, chosen: slot, entry: entry(FORMAT) });
    let commit = || PaxosMessage::Commit(Commit { ballot: BALLOT, chosen: Slot(1) });
    for message in [synchronise(vec![entry(FORMAT)]), prepare(BALLOT), heartbeat(BALLOT)] {
        assert_eq!(deliver_from(3, &mut replica, message), ["ignore_non_member"]);
    }
    assert_eq!((replica.chosen(), replica.accepted()), (Slot(0), Ballot::default()));
    deliver(&mut replica, synchronise(vec![entry(FORMAT)]));
    for message in [accept(Slot(1)), commit()] {
        assert_eq!(deliver_from(3, &mut replica, message), ["ignore_non_member"]);
    }
    assert_eq!((replica.chosen(), replica.accepted()), (Slot(1), BALLOT));
    deliver(&mut replica, accept(Slot(1)));
    deliver(&mut replica, accept(Slot(2)));
    assert_eq!(replica.chosen(), Slot(2), "messages of its own node are accepted");
}

/// The first entry of a leader that is not the group's first.
fn start(ballot: Ballot) -> Bytes {
    let content = EntryContent::LeaderStart(LeaderStart { ballot, members: None, capacity: Capacity::default() });
    to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }).into()
}

#[test]
fn a_leader_start_with_an_older_or_implausible_ballot_is_refused() {
    let bad = [Ballot::default(), LAST];
    let chosen = |start: u64, entries: Vec<Bytes>| {
        let chosen = Slot(start + entries.len() as u64);
        PaxosMessage::ChosenEntries(ChosenEntries { start: Slot(start), entries, chosen })
    };
    for bad in bad {
        let mut learner = replica();
        deliver(&mut learner, chosen(0, vec![start(BALLOT)]));
        assert_eq!(
            deliver(&mut learner, chosen(1, vec![entry(FORMAT), start(bad)])),
            ["ignore_malformed"],
            "learned {bad}"
        );
        assert_eq!((learner.chosen(), learner.ledger().view().leader()), (Slot(1), BALLOT));

        let mut replica = replica();
        assert_eq!(deliver(&mut replica, synchronise(vec![start(BALLOT), start(bad)])), ["ignore_malformed"], "{bad}");
        deliver(&mut replica, synchronise(vec![start(BALLOT)]));
        let accept = PaxosMessage::Accept(Accept { ballot: BALLOT, slot: Slot(1), chosen: Slot(2), entry: start(bad) });
        assert_eq!(deliver(&mut replica, accept), ["ignore_malformed"], "accepted {bad}");
        assert_eq!((replica.chosen(), replica.ledger().view().leader()), (Slot(1), BALLOT));
    }
}

#[test]
fn a_replica_that_has_applied_nothing_yet_knows_the_last_leader_of_its_log() {
    let recovered = RecoveredLog { promise: BALLOT, chosen: Slot(9), leader: BALLOT, ..RecoveredLog::default() };
    let mut replica = replica_of(recovered);
    let forged = ChosenEntries { start: Slot(9), entries: vec![start(Ballot::default())], chosen: Slot(10) };
    assert_eq!(deliver(&mut replica, PaxosMessage::ChosenEntries(forged)), ["ignore_malformed"]);
    assert_eq!(replica.chosen(), Slot(9));
}

/// Messages of another group are only accepted from nodes with a replica of that group.
#[test]
fn only_nodes_of_a_group_may_send_in_its_name() {
    let range = |first: u128| AccountRange { first: AccountId(first), last: AccountId(first + 99) };
    let layout = Layout::Range(vec![range(1), range(101)]);
    let map = ShardMap::new(layout, vec![GROUP, GroupId(2)]);
    let routes = || Routes::new([(GROUP, vec![NodeId(1)]), (GroupId(2), vec![NodeId(2)])]);
    let txn = TxnId { id: TransferId(7), first: AccountId(101) };
    let attempt = Attempt { generation: ShardGeneration(1), home: GroupId(2), ballot: BALLOT, number: 1 };
    let me = |role| Address { node: NodeId(1), group: GROUP, role };
    let mut participant = Participant::new(TxnConfig::new(me(RoleKind::Participant), routes(), map.clone(), 7));
    let mut coordinator = Coordinator::new(TxnConfig::new(me(RoleKind::Coordinator), routes(), map, 7));
    let resolve = Resolve { txn, attempt, verdict: Verdict::Commit, at: Moment::default(), values: Vec::new() };
    let resolve = TxnMessage::Resolve(resolve);
    let inquire = TxnMessage::Inquire(Inquire { txn, attempt, group: GroupId(2) });
    let mut is_heard = |node: u16, group: u16, message: &TxnMessage| {
        let from = Address { node: NodeId(node), group: GroupId(group), role: RoleKind::Leader };
        let mut effects = Effects::new(from);
        let input = Input::Message { from, message: Message::Txn(message.clone()) };
        match message {
            TxnMessage::Resolve(_) => participant.step(Time(0), input, &mut effects),
            _ => coordinator.step(Time(0), input, &mut effects),
        }
        // Neither leads, so the sender gets a redirection.
        matches!(effects.pop(), Some(Effect::Send { message: Message::Txn(TxnMessage::Redirect(_)), .. }))
    };
    for message in [resolve, inquire] {
        assert!(is_heard(2, 2, &message));
        assert!(!is_heard(3, 2, &message), "a node without a replica of the group");
        assert!(!is_heard(1, 1, &message), "another group's node in that one's name");
    }
}

/// The limit on bytes alone would allow more small entries than a step has time for.
#[test]
fn a_peer_that_asks_for_a_long_log_gets_at_most_4096_entries() {
    let mut replica = replica();
    let mut entries = vec![start(BALLOT)];
    entries.resize(5_000, entry(FORMAT));
    deliver(&mut replica, PaxosMessage::ChosenEntries(ChosenEntries { start: Slot(0), entries, chosen: Slot(5_000) }));
    assert_eq!(replica.chosen(), Slot(5_000));

    for (from, expected) in [(Slot(0), 4_096), (Slot(4_096), 904)] {
        let fetch = PaxosMessage::FetchChosen(FetchChosen { from, mark: None, bytes: u64::MAX });
        let input = Input::Message { from: Address { node: NodeId(3), ..REPLICA }, message: Message::Paxos(fetch) };
        let mut sent = Vec::new();
        for effect in step(&mut replica, REPLICA, Time(0), [input]) {
            if let Effect::Send { message: Message::Paxos(PaxosMessage::ChosenEntries(response)), .. } = effect {
                sent.push(response.entries.len());
            }
        }
        assert_eq!(sent, [expected], "from {from}");
    }
}
