//! Tests the checkers of disks and applied entries: agreement, the committed prefix and equal states.

use drachma_protocol::durable::{DurabilityGate, Durable};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Ballot, Incarnation, ReplicaId};
use drachma_protocol::log::record::{AcceptRecord, LearnRecord, SynchroniseRecord};
use drachma_protocol::message::command::LeaderStart;
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::message::paxos::{
    Accept, Accepted, Commit, HeartbeatAck, PaxosMessage, Prepare, Promise, Synchronise,
};
use drachma_protocol::model::{Member, Members};

use super::*;

const NO_FINDINGS: [&str; 0] = [];

fn ballot(round: u64, replica: u32) -> Ballot {
    Ballot { round, replica: ReplicaId(replica) }
}

fn word(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A record that replaces the log from slot `from` on. Each of the `words` stands for one entry.
fn synchronise(round: u64, from: u64, words: &str, chosen: u64) -> WalRecord {
    let entries = words.split_whitespace().map(word).collect();
    let from = Slot(from);
    let chosen = Slot(chosen);
    WalRecord::Synchronise(SynchroniseRecord { ballot: ballot(round, 1), from, entries, chosen })
}

fn accept(slot: u64, text: &str, chosen: u64) -> WalRecord {
    WalRecord::Accept(AcceptRecord { slot: Slot(slot), chosen: Slot(chosen), entry: word(text) })
}

fn learn(start: u64, words: &str) -> WalRecord {
    let entries = words.split_whitespace().map(word).collect();
    WalRecord::Learn(LearnRecord { start: Slot(start), entries })
}

/// The disks of g1, on nodes 1 to 3.
struct Disks {
    builder: RunBuilder,
    tokens: u64,
}

impl Disks {
    fn new() -> Disks {
        let mut disks = Disks { builder: RunBuilder::new(), tokens: 0 };
        for node in 1..=3 {
            disks.starts(node, RecoveredLog::default());
        }
        disks
    }

    fn starts(&mut self, node: u16, recovered: RecoveredLog) {
        self.recovers(node, recovered, false);
    }

    fn recovers(&mut self, node: u16, recovered: RecoveredLog, damaged: bool) {
        let node = NodeId(node);
        self.builder.happens(move |checker| {
            checker.on_restart(&ReplicaStart { node, group: G1, recovered: &recovered, damaged })
        });
    }

    fn writes(&mut self, node: u16, record: WalRecord) {
        self.tokens += 1;
        let node = NodeId(node);
        let token = PersistToken(self.tokens);
        self.builder.happens(move |checker| {
            checker.on_persist(&LogWrite { node, group: G1, token, records: std::slice::from_ref(&record) })
        });
    }

    /// Makes everything that a node has written durable.
    fn syncs(&mut self, node: u16) {
        let node = NodeId(node);
        let token = PersistToken(self.tokens);
        self.builder.happens(move |checker| checker.on_durable(node, G1, token));
    }

    fn stores(&mut self, node: u16, record: WalRecord) {
        self.writes(node, record);
        self.syncs(node);
    }

    fn sends(&mut self, node: u16, role: RoleKind, message: PaxosMessage) {
        let from = address(G1, node, role);
        let to = address(G1, 9, role);
        let message = Message::Paxos(message);
        self.builder
            .happens(move |checker| checker.on_message(&SentMessage { from, to, message: &message, bytes: 1, at: 0 }));
    }

    fn sends_accepted(&mut self, node: u16, round: u64, length: u64) {
        let accepted = Accepted { ballot: ballot(round, 1), length: Slot(length), process_nonce: node.into() };
        self.sends(node, RoleKind::Replica, durable(accepted, PaxosMessage::Accepted));
    }

    fn failing_checkers(&self) -> Vec<&'static str> {
        self.builder.failing_checkers()
    }
}

/// A message whose claim is on disk.
fn durable<T>(value: T, message: fn(Durable<T>) -> PaxosMessage) -> PaxosMessage {
    let mut gate = DurabilityGate::default();
    gate.hold(NodeId(9), value, message);
    gate.release(|_| false).expect("nothing else was to be persisted").1
}

/// A log as found at a restart. `promise` and `accepted` are the rounds of ballots; 0 means none.
fn recovered(promise: u64, accepted: u64, chosen: u64, tail: &str) -> RecoveredLog {
    RecoveredLog {
        start: Slot(0),
        promise: if promise == 0 { Ballot::default() } else { ballot(promise, 1) },
        accepted: if accepted == 0 { Ballot::default() } else { ballot(accepted, 1) },
        chosen: Slot(chosen),
        tail: tail.split_whitespace().map(word).collect(),
        ..RecoveredLog::default()
    }
}

#[test]
fn promises_that_go_back_and_acceptances_below_them_are_found() {
    let writes = |records: Vec<WalRecord>| {
        let mut disks = Disks::new();
        for record in records {
            disks.stores(1, record);
        }
        disks.failing_checkers()
    };
    assert_eq!(writes(vec![WalRecord::Promise(ballot(3, 1)), WalRecord::Promise(ballot(2, 2))]), ["ballots"]);
    assert_eq!(writes(vec![WalRecord::Promise(ballot(3, 1)), WalRecord::Promise(ballot(3, 2))]), NO_FINDINGS);
    let below = vec![synchronise(1, 0, "a", 0), WalRecord::Promise(ballot(2, 2)), accept(1, "b", 0)];
    assert_eq!(writes(below), ["ballots"]);
    assert_eq!(writes(vec![WalRecord::Promise(ballot(2, 2)), synchronise(1, 0, "a", 0)]), ["ballots"]);
    assert_eq!(
        writes(vec![WalRecord::Promise(ballot(1, 1)), synchronise(1, 0, "a", 0), accept(1, "b", 0)]),
        NO_FINDINGS
    );
}

#[test]
fn a_promise_that_a_restart_lost_is_found() {
    let restarts = |found: RecoveredLog, is_synced: bool, damaged: bool| {
        let mut disks = Disks::new();
        disks.writes(1, WalRecord::Promise(ballot(3, 1)));
        if is_synced {
            disks.syncs(1);
        }
        disks.recovers(1, found, damaged);
        disks.failing_checkers()
    };
    assert_eq!(restarts(recovered(0, 0, 0, ""), true, false), ["ballots"]);
    assert_eq!(
        restarts(recovered(0, 0, 0, ""), true, true),
        NO_FINDINGS,
        "losing damaged data is not the replica's fault"
    );
    assert_eq!(restarts(recovered(0, 0, 0, ""), false, false), NO_FINDINGS);
    assert_eq!(restarts(recovered(3, 0, 0, ""), true, false), NO_FINDINGS);
    assert_eq!(restarts(recovered(4, 0, 0, ""), true, false), ["ballots"], "it never promised that");
}

#[test]
fn entries_that_a_restart_lost_are_found() {
    let restarts = |found: RecoveredLog| {
        let mut disks = Disks::new();
        disks.stores(1, synchronise(1, 0, "a b", 0));
        disks.writes(1, accept(2, "c", 0));
        disks.starts(1, found);
        disks.failing_checkers()
    };
    assert_eq!(restarts(recovered(1, 1, 0, "a")), ["agreement"]);
    assert_eq!(restarts(recovered(1, 1, 0, "a b")), NO_FINDINGS);
    assert_eq!(restarts(recovered(1, 1, 0, "a b c")), NO_FINDINGS);
}

#[test]
fn a_promise_or_acceptance_sent_before_its_sync_is_found() {
    let promise = |is_synced: bool| {
        let mut disks = Disks::new();
        disks.writes(1, WalRecord::Promise(ballot(3, 2)));
        if is_synced {
            disks.syncs(1);
        }
        let ballot = ballot(3, 2);
        let accepted = Ballot::default();
        let slot = Slot(0);
        let entries = Vec::new();
        let incarnation = Incarnation(1);
        let promise = Promise {
            evidence: Box::default(),
            ballot,
            accepted,
            length: slot,
            chosen: slot,
            start: slot,
            entries,
            last: true,
            maybe_truncated: false,
            lost_tail: false,
            incarnation,
            clock: Date(0),
            reached: slot,
            request_number: 0,
            process_nonce: 0,
            recovered: Ballot::default(),
        };
        disks.sends(1, RoleKind::Replica, durable(promise, PaxosMessage::Promise));
        disks.failing_checkers()
    };
    assert_eq!((promise(false), promise(true)), (vec!["ballots"], vec![]));
    let accepted = |length| {
        let mut disks = Disks::new();
        disks.stores(1, synchronise(1, 0, "a", 0));
        disks.writes(1, accept(1, "b", 0));
        disks.sends_accepted(1, 1, length);
        disks.failing_checkers()
    };
    assert_eq!((accepted(2), accepted(1)), (vec!["agreement"], vec![]));
}

#[test]
fn a_candidate_whose_ballot_is_not_durable_and_a_follower_of_two_are_found() {
    let campaigns = |is_synced: bool| {
        let mut disks = Disks::new();
        disks.writes(1, WalRecord::Promise(ballot(3, 1)));
        if is_synced {
            disks.syncs(1);
        }
        let accepted = Ballot::default();
        let slot = Slot(0);
        let incarnation = Incarnation(0xd1_0001);
        let ballot = ballot(3, 1);
        let prepare = Prepare { ballot, accepted, length: slot, chosen: slot, incarnation, request_number: 0 };
        disks.sends(1, RoleKind::Leader, PaxosMessage::Prepare(prepare));
        disks.failing_checkers()
    };
    assert_eq!((campaigns(false), campaigns(true)), (vec!["ballots"], vec![]));
    let follows = |round| {
        let mut disks = Disks::new();
        disks.writes(2, WalRecord::Promise(ballot(3, 1)));
        let ack = HeartbeatAck {
            free_space: u64::MAX,
            ballot: ballot(round, 1),
            round: 0,
            chosen: Slot(0),
            process_nonce: 2,
            clock: Date(0),
            digest: None,
            members: Default::default(),
            supported_format: FORMAT,
            snapshot_format: FORMAT,
            is_memory_full: false,
            reserve_share: 0,
            reserve_refill: 0,
            has_hole: false,
            copy: None,
            disk: Pressure::None,
        };
        disks.sends(2, RoleKind::Replica, PaxosMessage::HeartbeatAck(ack));
        disks.failing_checkers()
    };
    assert_eq!((follows(2), follows(3)), (vec!["ballots"], vec![]));
}

#[test]
fn a_ballot_that_is_continued_after_a_restart_or_by_another_is_found() {
    let commits = |node: u16, round: u64| {
        let mut disks = Disks::new();
        let commit = |round| PaxosMessage::Commit(Commit { ballot: ballot(round, 1), chosen: Slot(0) });
        disks.sends(1, RoleKind::Leader, commit(1));
        disks.starts(1, recovered(0, 0, 0, ""));
        disks.sends(node, RoleKind::Leader, commit(round));
        disks.failing_checkers()
    };
    assert_eq!(commits(1, 1), ["ballots"]);
    assert_eq!(commits(2, 2), ["ballots"], "the ballot is replica 1's");
    assert_eq!(commits(1, 2), NO_FINDINGS);
}

#[test]
fn a_rolled_back_replica_may_reuse_its_ballot_to_campaign_but_not_to_lead() {
    let after_restart = |is_old_copy: bool, leads: bool| {
        let mut disks = Disks::new();
        disks.stores(1, WalRecord::Promise(ballot(3, 1)));
        let commit = PaxosMessage::Commit(Commit { ballot: ballot(3, 1), chosen: Slot(0) });
        disks.sends(1, RoleKind::Leader, commit.clone());
        disks.recovers(1, if is_old_copy { recovered(0, 0, 0, "") } else { recovered(3, 0, 0, "") }, is_old_copy);
        disks.stores(1, WalRecord::Promise(ballot(3, 1)));
        let accepted = Ballot::default();
        let slot = Slot(0);
        let incarnation = Incarnation(0xd1_0001);
        let ballot = ballot(3, 1);
        let prepare = Prepare { ballot, accepted, length: slot, chosen: slot, incarnation, request_number: 0 };
        disks.sends(1, RoleKind::Leader, if leads { commit } else { PaxosMessage::Prepare(prepare) });
        disks.failing_checkers()
    };
    assert_eq!(after_restart(true, false), NO_FINDINGS, "the others have to see that its disk is old");
    assert_eq!(after_restart(true, true), ["ballots"]);
    assert_eq!(after_restart(false, false), ["ballots"]);
}

#[test]
fn two_sequences_under_one_ballot_are_found() {
    let findings = |other: WalRecord| {
        let mut disks = Disks::new();
        disks.stores(1, synchronise(1, 0, "a b", 0));
        disks.stores(2, synchronise(1, 0, "a", 0));
        disks.stores(2, other);
        disks.failing_checkers()
    };
    assert_eq!(findings(accept(1, "x", 0)), ["agreement"]);
    assert_eq!(findings(accept(2, "c", 0)), ["agreement"], "a gap");
    assert_eq!(findings(accept(1, "b", 0)), NO_FINDINGS);
    assert_eq!(findings(synchronise(2, 1, "x", 1)), NO_FINDINGS, "another ballot may differ while nothing is chosen");
}

#[test]
fn an_entry_is_chosen_only_once_a_majority_has_synced_it() {
    let findings = |is_synced: bool, claim: WalRecord| {
        let mut disks = Disks::new();
        disks.stores(1, synchronise(1, 0, "a", 0));
        disks.writes(2, synchronise(1, 0, "a", 0));
        if is_synced {
            disks.syncs(2);
        }
        disks.writes(3, claim);
        disks.failing_checkers()
    };
    assert_eq!(findings(false, learn(0, "a")), ["agreement"]);
    assert_eq!(findings(true, learn(0, "a")), NO_FINDINGS);
    assert_eq!(findings(true, learn(0, "x")), ["agreement"], "chosen is something else");
    assert_eq!(findings(true, synchronise(2, 0, "a", 1)), NO_FINDINGS);
    assert_eq!(findings(true, synchronise(2, 0, "a b", 2)), ["agreement"]);
    assert_eq!(findings(true, WalRecord::Chosen(Slot(1))), ["agreement"], "it does not have it");
}

#[test]
fn a_later_ballot_without_what_was_chosen_is_found() {
    let findings = |record: WalRecord| {
        let mut disks = Disks::new();
        for node in 1..=2 {
            disks.stores(node, synchronise(2, 0, "a b", 0));
        }
        disks.stores(3, record);
        disks.failing_checkers()
    };
    assert_eq!(findings(synchronise(3, 0, "a x", 0)), ["agreement"]);
    assert_eq!(findings(synchronise(3, 0, "a", 0)), ["agreement"]);
    assert_eq!(findings(synchronise(3, 0, "a b x", 0)), NO_FINDINGS);
    assert_eq!(findings(synchronise(1, 0, "a x", 0)), NO_FINDINGS, "an older leader's does no harm");
}

/// Learned entries do not count for an older ballot with a different sequence.
#[test]
fn a_log_that_learned_something_else_is_not_counted_for_its_ballot() {
    let mut disks = Disks::new();
    disks.stores(1, synchronise(1, 0, "a b", 0));
    disks.stores(3, synchronise(1, 0, "a", 0));
    // Ballot 1 has its second entry on one disk only. Under ballot 2, nodes 1 and 2 choose another, and node 3 learns
    // it.
    disks.stores(2, synchronise(2, 0, "a x", 0));
    disks.stores(1, synchronise(2, 0, "a x", 0));
    disks.stores(3, learn(0, "a x"));
    assert_eq!(disks.failing_checkers(), NO_FINDINGS);
    disks.builder.applied(G1, 3, 0, Vec::new(), Vec::new());
    assert_eq!(disks.failing_checkers(), NO_FINDINGS);
}

/// Makes a node of g1 apply empty entries, which differ only in their `times`.
fn applies(builder: &mut RunBuilder, node: u16, from: u64, times: &[u64]) {
    let entries: Vec<Bytes> = times.iter().map(|time| entry(*time, Vec::new())).collect();
    let known = builder.entries.get(&G1).copied().unwrap_or_default();
    if from + entries.len() as u64 > known {
        // Store new entries on all disks first, so that the `agreement` checker considers them chosen.
        let records: Vec<WalRecord> = (from..)
            .zip(&entries)
            .map(|(slot, entry)| {
                WalRecord::Accept(AcceptRecord { slot: Slot(slot), chosen: Slot(0), entry: entry.clone() })
            })
            .collect();
        for node in (1..=3).map(NodeId) {
            let records = records.clone();
            let token = PersistToken(from + 1);
            builder.happens(move |checker| {
                checker.on_persist(&LogWrite { node, group: G1, token, records: &records })?;
                checker.on_durable(node, G1, token)
            });
        }
    }
    builder.applied(G1, node, from, entries, Vec::new());
}

#[test]
fn a_committed_prefix_that_changes_is_found() {
    let findings = |node: u16, times: &[u64]| {
        let mut builder = RunBuilder::new();
        applies(&mut builder, 1, 0, &[1, 2, 3]);
        applies(&mut builder, node, 0, times);
        builder.failing_checkers()
    };
    assert_eq!(findings(2, &[1, 9, 3]), ["prefix"]);
    assert_eq!(findings(1, &[1, 9, 3]), ["prefix"], "itself, after a restart");
    assert_eq!(findings(2, &[1, 2]), NO_FINDINGS);
}

#[test]
fn applying_what_the_log_does_not_have_is_found() {
    let mut builder = RunBuilder::new();
    builder.happens(|checker| {
        let node = NodeId(1);
        let from = Slot(0);
        let until = Slot(0);
        let seen = AppliedEntries {
            node,
            group: G1,
            from,
            until,
            begun: until,
            entries: &[word("a")],
            posted: &[],
            state: None,
        };
        checker.on_applied(&seen)
    });
    assert_eq!(builder.failing_checkers(), ["prefix"]);
}

#[test]
fn applying_what_is_not_chosen_is_found() {
    let mut builder = RunBuilder::new();
    builder.applied(G1, 1, 0, vec![entry(1, Vec::new())], Vec::new());
    assert_eq!(builder.failing_checkers(), ["agreement"]);
}

/// Reports the digest and log time of a node that has applied `until` entries.
fn state(builder: &mut RunBuilder, node: u16, until: u64, digest: u128, time: u64) {
    let totals = Totals { digest, ..totals(until) };
    builder.happens(move |checker| {
        let state = Some(AppliedState { totals: &totals, time: LogTime(time), date: Date(time) });
        let node = NodeId(node);
        let at = Slot(until);
        checker.on_applied(&AppliedEntries {
            node,
            group: G1,
            from: at,
            until: at,
            begun: at,
            entries: &[],
            posted: &[],
            state,
        })
    });
}

#[test]
fn two_states_at_a_length_and_a_log_time_that_goes_back_are_found() {
    let findings = |digest: u128, time: u64| {
        let mut builder = RunBuilder::new();
        // The second entry has an earlier time, so log time stays.
        applies(&mut builder, 1, 0, &[5, 3]);
        state(&mut builder, 1, 2, 7, 5);
        state(&mut builder, 2, 2, digest, time);
        builder.failing_checkers()
    };
    assert_eq!(findings(7, 5), NO_FINDINGS);
    assert_eq!(findings(8, 5), ["digests"]);
    assert_eq!(findings(7, 3), ["digests"]);
}

#[test]
fn replicas_that_end_unequal_are_found_and_those_that_lag_are_not() {
    let mut builder = RunBuilder::new();
    builder.replica(G1, 2).totals.digest = 1;
    assert_eq!(builder.failing_checkers(), ["digests"]);
    builder.replica(G1, 2).totals.applied = Slot(8);
    assert_eq!(builder.failing_checkers(), NO_FINDINGS);
}

/// The failing checkers if node 1 synchronises node `to` after these promises, each given as (node, incarnation,
/// whether its log may be truncated).
fn elected(promises: &[(u16, u128, bool)], to: u16) -> Vec<&'static str> {
    elected_after(None, promises, to)
}

/// Like [`elected`]. If `change` is set, node 3's incarnation was first replaced by 33, and the value says whether node
/// 1 has applied that change.
fn elected_after(change: Option<bool>, promises: &[(u16, u128, bool)], to: u16) -> Vec<&'static str> {
    let mut builder = RunBuilder::new();
    let member =
        |n: u16| Member { replica: ReplicaId(u32::from(n)), node: NodeId(n), incarnation: Incarnation(u128::from(n)) };
    let members = Some((1..=3).map(member).collect());
    let content = EntryContent::LeaderStart(LeaderStart {
        ballot: ballot(1, 1),
        members,
        capacity: drachma_protocol::message::command::Capacity::default(),
    });
    let first = Entry { format: FORMAT, time: LogTime(0), date: Date(0), content };
    let slot = Slot(0);
    builder.happens(move |checker| {
        if checker.name() != "elections" {
            return Ok(()); // Other checkers would require the log.
        }
        checker.on_entry(&ChosenEntry { group: G1, slot, entry: &first })?;
        let Some(has_applied) = change else { return Ok(()) };
        let new = Member { incarnation: Incarnation(33), replica: ReplicaId(4), ..member(3) };
        let members = Members { last: new.replica, voters: vec![member(1), member(2), new], ..Members::default() };
        let change = Entry { content: EntryContent::Members(members), ..first.clone() };
        checker.on_entry(&ChosenEntry { group: G1, slot: Slot(1), entry: &change })?;
        let until = Slot(1 + u64::from(has_applied));
        let node = NodeId(1);
        let entries = &[][..];
        let posted = &[][..];
        checker.on_applied(&AppliedEntries {
            node,
            group: G1,
            from: slot,
            until,
            begun: until,
            entries,
            posted,
            state: None,
        })
    });
    let mut send = |from: Address, to: u16, message: PaxosMessage| {
        let to = address(G1, to, RoleKind::Replica);
        let message = Message::Paxos(message);
        builder.happens(move |checker| {
            if checker.name() != "elections" {
                return Ok(());
            }
            checker.on_message(&SentMessage { from, to, message: &message, bytes: 1, at: 0 })
        });
    };
    for (node, incarnation, maybe_truncated) in promises {
        let promise = Promise {
            evidence: Box::default(),
            ballot: ballot(2, 1),
            accepted: Ballot::default(),
            length: slot,
            chosen: slot,
            start: slot,
            entries: Vec::new(),
            last: true,
            maybe_truncated: *maybe_truncated,
            lost_tail: false,
            incarnation: Incarnation(*incarnation),
            clock: Date(0),
            reached: slot,
            request_number: 0,
            process_nonce: 0,
            recovered: Ballot::default(),
        };
        let from = address(G1, *node, RoleKind::Replica);
        send(from, 1, durable(promise, PaxosMessage::Promise));
    }
    let ballot = ballot(2, 1);
    let entries = Vec::new();
    let message = Synchronise { ballot, from: slot, start: slot, entries, last: true, chosen: slot, process_nonce: 0 };
    send(address(G1, 1, RoleKind::Leader), to, PaxosMessage::Synchronise(message));
    builder.failing_checkers()
}

#[test]
fn a_leader_whom_too_few_have_elected_is_found() {
    assert_eq!(elected(&[(1, 1, false), (2, 2, false)], 2), NO_FINDINGS);
    assert_eq!(elected(&[(1, 1, false)], 1), ["elections"], "one of three");
    assert_eq!(elected(&[(1, 1, false), (2, 2, true)], 1), ["elections"], "one of them in doubt");
    assert_eq!(elected(&[(1, 1, false), (2, 2, true), (3, 3, true)], 1), NO_FINDINGS, "nobody is missing");
    assert_eq!(elected(&[(1, 1, false), (2, 7, false)], 1), ["elections"], "another directory");
    assert_eq!(elected(&[(1, 1, false), (2, 2, false), (3, 7, false)], 3), NO_FINDINGS, "it follows as a learner");
    assert_eq!(elected(&[(1, 1, false), (2, 2, false)], 3), ["elections"], "a follower that has not promised");
}

#[test]
fn a_leader_that_the_old_members_have_elected_is_found() {
    let old = [(1, 1, false), (3, 3, false)];
    assert_eq!(elected_after(Some(false), &old, 1), ["elections"], "of the new members only one has promised");
    let most = [(1, 1, false), (2, 2, false), (3, 3, false)];
    assert_eq!(elected_after(Some(false), &most, 3), NO_FINDINGS, "it does not know yet that the change is chosen");
    assert_eq!(elected_after(Some(true), &[(1, 1, false), (3, 33, false)], 3), NO_FINDINGS);
}

#[test]
fn a_leader_that_counts_what_was_accepted_under_another_ballot_is_found() {
    let announces_chosen = |chosen: u64| {
        let mut disks = Disks::new();
        for node in 1..=2 {
            disks.stores(node, synchronise(1, 0, "a b", 0));
        }
        disks.stores(1, synchronise(2, 0, "a b c", 0));
        let commit = |chosen| PaxosMessage::Commit(Commit { ballot: ballot(2, 1), chosen: Slot(chosen) });
        disks.sends(1, RoleKind::Leader, commit(1));
        disks.sends(1, RoleKind::Leader, commit(chosen));
        disks.failing_checkers()
    };
    assert_eq!((announces_chosen(1), announces_chosen(2)), (vec![], vec!["agreement"]));
}

/// Voters with these incarnations, each on the node with the incarnation's last digit.
fn voters(incarnations: &[Incarnation]) -> Vec<Member> {
    let member = |incarnation: &Incarnation| Member {
        replica: ReplicaId(incarnation.0 as u32),
        node: node_of(*incarnation),
        incarnation: *incarnation,
    };
    incarnations.iter().map(member).collect()
}

fn node_of(incarnation: Incarnation) -> NodeId {
    NodeId(incarnation.0 as u16 % 10)
}

fn bootstrap_entry(incarnations: &[Incarnation]) -> Entry {
    let capacity = drachma_protocol::message::command::Capacity::default();
    let start = LeaderStart { ballot: ballot(1, 1), members: Some(voters(incarnations)), capacity };
    Entry { format: FORMAT, time: LogTime(0), date: Date(0), content: EntryContent::LeaderStart(start) }
}

impl Disks {
    /// Starts a replica that has these entries on disk, and knows that the first `chosen` are chosen.
    fn starts_with_log(&mut self, incarnation: Incarnation, entries: &[Entry], chosen: u64) {
        let node = node_of(incarnation).0;
        self.starts(node, RecoveredLog { incarnation, ..RecoveredLog::default() });
        let entries = entries.iter().map(|entry| to_vec(entry).into()).collect();
        let record = SynchroniseRecord { ballot: ballot(1, 1), from: Slot(0), entries, chosen: Slot(chosen) };
        self.stores(node, WalRecord::Synchronise(record));
    }

    /// Shows that some replica has applied these entries.
    fn applied(&mut self, entries: &[Entry]) {
        for (slot, entry) in (0..).map(Slot).zip(entries.to_vec()) {
            self.builder.happens(move |checker| checker.on_entry(&ChosenEntry { group: G1, slot, entry: &entry }));
        }
    }
}

/// The disks of a group whose first entry is chosen, and its log: that entry, and one that replaces n3 by n4.
fn replacing() -> (Disks, [Entry; 2]) {
    let first = bootstrap_entry(&[1, 2, 3].map(Incarnation));
    let content = EntryContent::Members(Members::initial(voters(&[1, 2, 4].map(Incarnation))));
    let mut disks = Disks { builder: RunBuilder::new(), tokens: 0 };
    let log = [first.clone(), Entry { content, ..first }];
    disks.starts_with_log(Incarnation(1), &log, 0);
    disks.starts_with_log(Incarnation(3), &log, 0);
    (disks, log)
}

#[test]
fn a_change_that_no_majority_of_the_new_voters_has_is_not_chosen() {
    let findings = |other: u128| {
        let (mut disks, log) = replacing();
        disks.starts_with_log(Incarnation(other), &log, 0);
        disks.stores(1, WalRecord::Chosen(Slot(2)));
        disks.failing_checkers()
    };
    assert_eq!((findings(2), findings(4)), (vec![], vec![]));
    assert_eq!(findings(5), ["agreement"], "a learner");
    assert_eq!(findings(14), ["agreement"], "another replica on the new voter's node");
}

#[test]
fn what_a_voter_accepted_as_a_learner_of_a_deposed_leader_is_not_chosen() {
    let first = bootstrap_entry(&[1, 2, 3].map(Incarnation));
    let change = Entry {
        content: EntryContent::Members(Members::initial(voters(&[1, 2, 4].map(Incarnation)))),
        ..first.clone()
    };
    let at = |time| Entry { time: LogTime(time), content: EntryContent::Commands(Vec::new()), ..first.clone() };
    let mut disks = Disks { builder: RunBuilder::new(), tokens: 0 };
    // The old leader n1 gets two entries only to the learner n4.
    for node in 1..=4 {
        let lost = if node == 1 || node == 4 { vec![at(1), at(2)] } else { Vec::new() };
        disks.starts_with_log(Incarnation(node), &[vec![first.clone()], lost].concat(), 0);
    }
    // The new leader n2 replaces them, and makes n4 a voter.
    let entries: Vec<Bytes> = [change, at(3)].iter().map(|entry| to_vec(entry).into()).collect();
    let record = SynchroniseRecord { ballot: ballot(2, 2), from: Slot(1), entries, chosen: Slot(1) };
    for node in 2..=4 {
        disks.stores(node, WalRecord::Synchronise(record.clone()));
    }
    disks.stores(1, WalRecord::Promise(ballot(2, 2)));
    assert_eq!(disks.failing_checkers(), NO_FINDINGS);
}

#[test]
fn a_replica_that_is_deleted_too_soon_is_found() {
    let findings = |deleted: u128, informed: &[u16], is_closed: bool| {
        let (mut disks, log) = replacing();
        disks.starts_with_log(Incarnation(4), &log, 0);
        disks.applied(&log);
        for node in informed {
            disks.stores(*node, WalRecord::Chosen(Slot(2)));
        }
        let incarnation = Incarnation(deleted);
        let deletion = ReplicaDeletion { node: node_of(incarnation), group: G1, incarnation, is_closed };
        disks.builder.happens(move |checker| checker.on_replica_deletion(&deletion));
        disks.failing_checkers()
    };
    assert_eq!(findings(3, &[1, 4], false), NO_FINDINGS);
    assert_eq!(findings(3, &[1, 3], false), ["members"], "only one of the new voters knows");
    assert_eq!(findings(2, &[1, 4], false), ["members"], "it is still a voter");
    assert_eq!((findings(2, &[], true), findings(5, &[], false)), (vec![], vec![]), "a closed group, and a learner");
}

#[test]
fn a_witness_that_campaigns_or_drops_too_much_and_a_second_bootstrap_are_found() {
    let all = [Incarnation(1), Incarnation(2), Incarnation::new(3, true)];
    let bootstrapped = |entries_on_n2: usize| {
        let mut disks = Disks { builder: RunBuilder::new(), tokens: 0 };
        let log = [bootstrap_entry(&all)];
        disks.starts_with_log(all[2], &log, 0);
        disks.starts_with_log(all[0], &log, 0);
        disks.stores(1, WalRecord::Chosen(Slot(1)));
        disks.starts_with_log(all[1], &log[..entries_on_n2], 0);
        disks.applied(&log);
        disks
    };
    // The witness n3 may drop an entry only once both full replicas have it.
    let drops = |entries_on_n2| {
        let mut disks = bootstrapped(entries_on_n2);
        disks.stores(3, WalRecord::Snapshot(Slot(1)));
        disks.failing_checkers()
    };
    assert_eq!((drops(0), drops(1)), (vec!["members"], vec![]));
    // The witness never proposes, and no leader proposes different initial members.
    let proposes = |node: u16, first: &[Incarnation]| {
        let mut disks = bootstrapped(1);
        let entry = to_vec(&bootstrap_entry(first)).into();
        let accept = Accept { ballot: ballot(1, node.into()), slot: Slot(0), chosen: Slot(0), entry };
        disks.sends(node, RoleKind::Leader, PaxosMessage::Accept(accept));
        disks.failing_checkers()
    };
    assert_eq!((proposes(1, &all), proposes(3, &all)), (vec![], vec!["members"]));
    assert_eq!(proposes(1, &[11, 12, 13].map(Incarnation)), ["members"], "a group is bootstrapped only once");
}
