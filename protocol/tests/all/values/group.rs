//! Arbitrary log entries, and messages within and between groups.

use drachma_protocol::durable::Durable;
use drachma_protocol::ids::{Attempt, BundleId, TxnId};
use drachma_protocol::log::claim::{Claim, ClaimSource, Claims, Dismissal};
use drachma_protocol::log::lineage::{Leadership, Lineage, LogMark};
use drachma_protocol::log::record::RememberedAck;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::bundle::{TxnBundle, TxnBundleReply};
use drachma_protocol::message::command::{
    Begin, Bundle, BundleEnd, Cancel, ClientCommand, Command, CommandKind, Decide, Entry, EntryContent, Forget,
    LeaderStart, Prepare, ReadCommand, Resolve, Verdict,
};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::message::paxos::{self, PaxosMessage};
use drachma_protocol::message::txn::{
    BundleEnded, BundleRefusal, BundleVote, Inquire, Ping, Probe, ProbeReply, Redirect, Relay, Resolved, TxnMessage,
    Vote, VoteKind,
};
use drachma_protocol::model::{Grant, Member, Outcome};
use drachma_protocol::placement::Participant;
use drachma_protocol::time::Time;
use drachma_protocol::wire::codec::{Encode, from_slice, to_vec};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::grant;
use super::operations::{action, answered, rejection, reply, txn_name};
use super::*;

prop_compose! {
    pub(crate) fn client_command()(
        kind in one_of(CommandKind::ALL), deadline in span(),
        epoch in epoch(), count in u32s(), body in bytes(),
    ) -> ClientCommand {
        ClientCommand { kind, deadline, epoch, count, body }
    }
}

prop_compose! {
    pub(crate) fn entry()(format in any::<u8>(), time in log_time(), date in date(), content in content()) -> Entry {
        Entry { format, time, date, content }
    }
}

// Boxed, here and below, because a strategy contains all its parts, which would overflow the stack in debug builds.
fn content() -> BoxedStrategy<EntryContent> {
    let member = || {
        (replica(), node(), incarnation()).prop_map(|(replica, node, incarnation)| Member {
            replica,
            node,
            incarnation,
        })
    };
    prop_oneof![
        members::members().prop_map(EntryContent::Members).boxed(),
        (ballot(), option::of(vec(member(), 0..7)), capacity()).prop_map(|(ballot, members, capacity)| {
            EntryContent::LeaderStart(LeaderStart { ballot, members, capacity })
        }),
        vec(command(), 0..5).prop_map(EntryContent::Commands).boxed(),
    ]
    .boxed()
}

fn command() -> BoxedStrategy<Command> {
    prop_oneof![
        (client_command(), grant()).prop_map(|(command, by)| Command::client(command, by)),
        (prepare(), grant()).prop_map(|(Prepare { txn, attempt, age, participants, action, deadline, .. }, by)| {
            Command::Begin(Begin { txn, attempt, age, participants, action, deadline, by })
        }),
        prepare().prop_map(Command::Prepare).boxed(),
        decide().prop_map(Command::Decide).boxed(),
        resolve().prop_map(Command::Resolve).boxed(),
        (vec((txn(), attempt()), 0..5), vec(bundle_id(), 0..3))
            .prop_map(|(ended, bundles)| Command::Forget(Forget { ended, bundles })),
        bundle().prop_map(Command::Bundle).boxed(),
        bundle_end().prop_map(Command::BundleEnd).boxed(),
        txn_bundle().prop_map(Command::TxnBundle).boxed(),
        moves::command().prop_map(Command::Move).boxed(),
        placer::command(),
        cut::timestamp().prop_map(Command::Advance).boxed(),
        cut::fence().prop_map(Command::Fence).boxed(),
        (account_id(), span()).prop_map(|(account, deadline)| Command::Read(ReadCommand { account, deadline })),
        (txn(), grant(), option::of(txn_name())).prop_map(|(txn, by, name)| Command::Cancel(Cancel { txn, by, name })),
    ]
    .boxed()
}

prop_compose! {
    fn participant()(group in group_id(), shards in vec(any::<u16>(), 0..10)) -> Participant {
        Participant { group, shards: shards.into_iter().map(ShardId).collect() }
    }
}

prop_compose! {
    fn prepare()(
        txn in txn(), attempt in attempt(), age in age(), participants in vec(participant(), 0..4),
        action in action(), deadline in span(),
    ) -> Prepare {
        Prepare {
            txn,
            attempt,
            age,
            participants: participants.into(),
            action: action.into(),
            deadline,
            by: Grant::UNRESTRICTED,
        }
    }
}

fn verdict() -> impl Strategy<Value = Verdict> {
    prop_oneof![Just(Verdict::Commit), Just(Verdict::Abort), rejection().prop_map(Verdict::Reject)]
}

fn resolve() -> impl Strategy<Value = Resolve> {
    let values = vec(answered(), 0..4);
    (txn(), attempt(), verdict(), moment(), values).prop_map(|(txn, attempt, verdict, at, values)| Resolve {
        txn,
        attempt,
        verdict,
        at,
        values,
    })
}

fn decide() -> impl Strategy<Value = Decide> {
    let replies = vec(reply(), 0..4);
    (txn(), attempt(), verdict(), moment(), replies).prop_map(|(txn, attempt, verdict, at, replies)| Decide {
        txn,
        attempt,
        verdict,
        at,
        replies,
    })
}

pub(crate) fn txn_message() -> impl Strategy<Value = TxnMessage> {
    prop_oneof![
        prepare().prop_map(TxnMessage::Prepare).boxed(),
        (txn(), attempt(), group_id(), vote_kind(), u64s(), moment(), vec(answered(), 0..4)).prop_map(
            |(txn, attempt, group, vote, counter, at, values)| {
                TxnMessage::Vote(Vote { txn, attempt, group, vote, counter, at, values })
            }
        ),
        resolve().prop_map(TxnMessage::Resolve).boxed(),
        (txn(), attempt(), group_id()).prop_map(|(txn, attempt, group)| TxnMessage::Resolved(Resolved {
            txn,
            attempt,
            group
        })),
        (txn(), attempt(), group_id()).prop_map(|(txn, attempt, group)| TxnMessage::Inquire(Inquire {
            txn,
            attempt,
            group
        })),
        (group_id(), option::of(node()), any::<bool>())
            .prop_map(|(group, leader, no_quorum)| { TxnMessage::Redirect(Redirect { group, leader, no_quorum }) }),
        (group_id(), attempts(), attempts(), vec(bundle_id(), 0..3)).prop_map(
            |(group, undecided, decided, bundles)| TxnMessage::Probe(Probe { group, undecided, decided, bundles })
        ),
        (group_id(), attempts(), vec(bundle_id(), 0..3))
            .prop_map(|(group, missing, bundles)| TxnMessage::ProbeReply(ProbeReply { group, missing, bundles })),
        bundle().prop_map(TxnMessage::Bundle).boxed(),
        (bundle_id(), moment(), vec((any::<u32>(), refusal()), 0..4))
            .prop_map(|(id, at, refused)| TxnMessage::BundleVote(BundleVote { id, at, refused })),
        bundle_end().prop_map(TxnMessage::BundleEnd).boxed(),
        txn_bundle().prop_map(TxnMessage::TxnBundle).boxed(),
        txn_bundle_reply().prop_map(TxnMessage::TxnBundleReply).boxed(),
        moves::message(),
        placer::message(),
        (group_id(), any::<bool>()).prop_map(|(group, is_response)| TxnMessage::Ping(Ping { group, is_response })),
        (address(), address(), moves::message())
            .prop_map(|(from, to, message)| TxnMessage::Relay(Relay::new(from, to, &message))),
        bundle_id().prop_map(|id| TxnMessage::BundleEnded(BundleEnded { id })),
    ]
}

prop_compose! {
    fn address()(node in node(), group in group_id(), role in 0..RoleKind::ALL.len()) -> Address {
        Address { node, group, role: RoleKind::ALL[role] }
    }
}

prop_compose! {
    fn bundle_id()(home in group_id(), target in group_id(), ballot in ballot(), number in any::<u64>()) -> BundleId {
        BundleId { home, target, ballot, number }
    }
}

prop_compose! {
    fn bundle()(id in bundle_id(), count in any::<u32>(), body in bytes()) -> Bundle {
        Bundle { id, count, body , by: Default::default()}
    }
}

prop_compose! {
    fn bundle_end()(
        id in bundle_id(),
        count in any::<u32>(),
        at in option::of(moment()),
        refused in vec((any::<u32>(), verdict()), 0..4),
        body in bytes(),
    ) -> BundleEnd {
        BundleEnd { id, count, at, refused, body }
    }
}

prop_compose! {
    fn txn_bundle()(home in group_id(), target in group_id(), body in bytes()) -> TxnBundle {
        TxnBundle { home, target, body, by: Default::default() }
    }
}

prop_compose! {
    fn txn_bundle_reply()(
        group in group_id(), counter in u64s(), at in moment(), yes in attempts(), resolved in attempts(),
        waiting in attempts(),
    ) -> TxnBundleReply {
        TxnBundleReply { group, counter, at, yes, resolved, waiting }
    }
}

fn refusal() -> impl Strategy<Value = BundleRefusal> {
    prop_oneof![
        Just(BundleRefusal::Busy),
        Just(BundleRefusal::Later),
        Just(BundleRefusal::Moved),
        Just(BundleRefusal::Denied),
        Just(BundleRefusal::Known(Outcome::Committed)),
        reason().prop_map(BundleRefusal::No),
        reason().prop_map(|reason| BundleRefusal::Known(Outcome::Rejected(reason))),
    ]
}

fn attempts() -> impl Strategy<Value = Vec<(TxnId, Attempt)>> {
    vec((txn(), attempt()), 0..4)
}

fn vote_kind() -> impl Strategy<Value = VoteKind> {
    prop_oneof![
        Just(VoteKind::Yes),
        rejection().prop_map(VoteKind::No),
        Just(VoteKind::Die),
        Just(VoteKind::Expired),
        Just(VoteKind::AlreadyCommitted),
        Just(VoteKind::Moved),
        Just(VoteKind::Denied),
    ]
}

/// Decodes the value, because only the decoder and the gate can create a `Durable`.
fn durable<T: Encode>(value: &T) -> Durable<T>
where
    Durable<T>: drachma_protocol::wire::codec::Decode,
{
    from_slice(&to_vec(value)).unwrap()
}

fn entries() -> impl Strategy<Value = Vec<Bytes>> {
    vec(bytes(), 0..4)
}

pub(crate) fn paxos_message() -> impl Strategy<Value = PaxosMessage> {
    // Boxed, because a test's stack has no room for all of these.
    prop_oneof![election().boxed(), replication().boxed(), catching_up().boxed()]
}

fn election() -> impl Strategy<Value = PaxosMessage> {
    use paxos::{PreVoteReply, PreVoteRequest, Prepare, ReadIndex, ReadIndexReply, StartElection};
    prop_oneof![
        (u64s(), ballot()).prop_map(|(round, ballot)| PaxosMessage::PreVoteRequest(PreVoteRequest { round, ballot })),
        (u64s(), any::<bool>(), ballot()).prop_map(|(round, lost, ballot)| PaxosMessage::PreVoteReply(PreVoteReply {
            round,
            lost,
            ballot
        })),
        (ballot(), ballot(), slot(), slot(), incarnation(), option::of(slot()), u64s()).prop_map(
            |(ballot, accepted, length, chosen, incarnation, reached, request_number)| {
                PaxosMessage::Prepare(Prepare {
                    ballot,
                    accepted,
                    length,
                    chosen,
                    incarnation,
                    reached,
                    request_number,
                })
            }
        ),
        promise().prop_map(|promise| PaxosMessage::Promise(durable(&promise))),
        ballot().prop_map(|ballot| PaxosMessage::StartElection(StartElection { ballot })),
        (u64s(), u64s()).prop_map(|(nonce, asked)| PaxosMessage::ReadIndex(ReadIndex { nonce, sent_at: Time(asked) })),
        (u64s(), u64s(), slot()).prop_map(|(nonce, asked, chosen)| {
            PaxosMessage::ReadIndexReply(ReadIndexReply { request: ReadIndex { nonce, sent_at: Time(asked) }, chosen })
        }),
    ]
}

prop_compose! {
    fn promise()(
        (ballot, accepted) in (ballot(), ballot()), (length, chosen, start) in (slot(), slot(), slot()),
        entries in entries(),
        last in any::<bool>(),
        maybe_truncated in any::<bool>(),
        incarnation in incarnation(),
        clock in date(),
        (reached, request_number, process_nonce, recovered) in (slot(), u64s(), u64s(), ballot()),
        (evidence, lost_tail) in (evidence(), any::<bool>()),
    ) -> paxos::Promise {
        paxos::Promise {
            ballot,
            accepted,
            length,
            chosen,
            start,
            entries,
            last,
            maybe_truncated,
            incarnation,
            clock,
            reached,
            request_number,
            process_nonce, recovered, evidence: Box::new(evidence), lost_tail,
        }
    }
}

prop_compose! {
    pub(super) fn mark()(ballot in ballot(), slot in slot(), date in date(), length in slot()) -> LogMark {
        LogMark { leadership: Leadership { ballot, slot, date }, length }
    }
}

pub(super) fn claims() -> impl Strategy<Value = Claims> {
    let claim = (option::of(node()), mark(), any::<bool>(), option::of(date()));
    let claim = claim.prop_map(|(node, mark, is_confirmed, dismissed)| Claim {
        source: node.map_or(ClaimSource::BACKUP, ClaimSource::Node),
        mark,
        is_confirmed,
        dismissal: dismissed.map(|date| Dismissal { user: "ann".parse().ok(), date, reason: "forged".to_owned() }),
    });
    vec(claim, 0..3).prop_map(|claims| claims.into_iter().collect())
}

pub(super) fn lineage() -> impl Strategy<Value = Lineage> {
    vec(mark(), 0..4).prop_map(|marks| {
        let mut lineage = Lineage::default();
        for mark in &marks {
            lineage.push(mark.leadership);
        }
        lineage
    })
}

prop_compose! {
    fn evidence()(
        is_unchecked in any::<bool>(), rows in vec((replica(), ballot(), slot()), 0..4), mark in option::of(mark()),
        lineage in lineage(), claims in claims(),
    ) -> paxos::RollbackEvidence {
        let remembered = rows.into_iter().map(|(replica, ballot, length)| RememberedAck {
            replica,
            ballot,
            length,
        }).collect();
        paxos::RollbackEvidence { is_unchecked, remembered, mark, lineage, claims }
    }
}

fn replication() -> impl Strategy<Value = PaxosMessage> {
    use drachma_protocol::log::lineage::LogStart;
    use paxos::{Accept, Accepted, Acknowledged, Commit, Heartbeat, HeartbeatAck, StateDigest, Synchronise};
    prop_oneof![
        (ballot(), slot(), slot(), entries(), any::<bool>(), slot(), u64s()).prop_map(
            |(ballot, from, start, entries, last, chosen, process_nonce)| {
                PaxosMessage::Synchronise(Synchronise { ballot, from, start, entries, last, chosen, process_nonce })
            }
        ),
        (ballot(), slot(), slot(), bytes())
            .prop_map(|(ballot, slot, chosen, entry)| { PaxosMessage::Accept(Accept { ballot, slot, chosen, entry }) }),
        (ballot(), slot(), u64s()).prop_map(|(ballot, length, process_nonce)| {
            PaxosMessage::Accepted(durable(&Accepted { ballot, length, process_nonce }))
        }),
        (claims(), vec(mark(), 0..3))
            .prop_map(|(claims, met)| PaxosMessage::Claims(paxos::ClaimsUpdate { claims, satisfied: met })),
        (ballot(), slot()).prop_map(|(ballot, chosen)| PaxosMessage::Commit(Commit { ballot, chosen })),
        (ballot(), u64s(), slot(), slot(), vec(replica(), 0..7), vec((replica(), slot()), 0..7)).prop_map(
            |(ballot, round, length, chosen, succession, acknowledged)| {
                let row = |(replica, length)| Acknowledged { replica, length };
                let acknowledged = acknowledged.into_iter().map(row).collect();
                PaxosMessage::Heartbeat(Heartbeat {
                    ballot,
                    round,
                    length,
                    chosen,
                    succession,
                    acknowledged,
                    chosen_on_all_disks: Slot(0),
                    excuses_exhausted: round % 2 == 1,
                })
            }
        ),
        (ballot(), u64s(), slot(), u64s(), date(), option::of((slot(), any::<u128>()))).prop_map(
            |(ballot, round, chosen, process_nonce, clock, digest)| {
                let digest = digest.map(|(slot, digest)| StateDigest { slot, digest });
                PaxosMessage::HeartbeatAck(HeartbeatAck {
                    ballot,
                    round,
                    chosen,
                    process_nonce,
                    clock,
                    digest,
                    members: Default::default(),
                    free_space: round,
                    supported_format: round as u8,
                    snapshot_format: process_nonce as u8,
                    is_memory_full: process_nonce % 2 == 1,
                    has_hole: process_nonce % 3 == 1,
                    copy: members::copy_progress(round),
                    disk: [Pressure::None, Pressure::Full, Pressure::Exhausted][(round % 3) as usize],
                })
            }
        ),
        (ballot(), slot(), slot()).prop_map(|(leader, start, applied)| PaxosMessage::LogStart(LogStart {
            leader,
            start,
            applied
        })),
    ]
}

fn catching_up() -> impl Strategy<Value = PaxosMessage> {
    use paxos::{ChosenEntries, FetchChosen, FetchRows, FetchSnapshot, HistoryRows, Missing, Refused, SnapshotPiece};
    prop_oneof![
        (ballot(), ballot(), incarnation(), ballot(), option::of(slot())).prop_map(
            |(ballot, promised, incarnation, accepted, reached)| {
                PaxosMessage::Refused(Refused { ballot, promised, incarnation, accepted, reached })
            }
        ),
        (ballot(), any::<bool>(), slot(), u64s()).prop_map(|(ballot, synchronised, from, process_nonce)| {
            PaxosMessage::Missing(Missing { ballot, synchronised, from, process_nonce })
        }),
        (slot(), option::of(mark())).prop_map(|(from, mark)| PaxosMessage::FetchChosen(FetchChosen { from, mark })),
        (slot(), entries(), slot()).prop_map(|(start, entries, chosen)| {
            PaxosMessage::ChosenEntries(ChosenEntries { start, entries, chosen })
        }),
        (0..5u8, u64s(), option::of(mark()), option::of(slot()))
            .prop_map(|(log, first, mark, snapshot)| PaxosMessage::FetchRows(FetchRows { log, first, mark, snapshot })),
        (0..5u8, u64s(), entries(), slot()).prop_map(|(log, first, pages, swept)| PaxosMessage::HistoryRows(
            HistoryRows { log, first, pages, collected_at: swept }
        )),
        (slot(), u64s()).prop_map(|(slot, offset)| PaxosMessage::FetchSnapshot(FetchSnapshot {
            slot,
            offset,
            version: slot.0
        })),
        (slot(), u64s(), any::<Vec<u8>>()).prop_map(|(slot, offset, piece)| {
            PaxosMessage::SnapshotPiece(SnapshotPiece {
                slot,
                offset,
                piece: piece.into(),
                size: offset,
                version: slot.0,
                has_files: offset % 2 == 1,
            })
        }),
        (option::of(u64s()), u64s(), u64s(), any::<bool>()).prop_map(|(file, offset, length, is_suspect)| {
            PaxosMessage::FetchFile(paxos::FetchFile { file, offset, length, is_suspect })
        }),
        (option::of(u64s()), u64s(), any::<Vec<u8>>()).prop_map(|(file, offset, bytes)| {
            PaxosMessage::FilePiece(paxos::FilePiece { file, offset, bytes: bytes.into() })
        }),
    ]
}
