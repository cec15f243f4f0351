//! Rebuilds a lost state: the snapshot at which this replica's log begins is damaged or missing.
//!
//! The contents of a snapshot are chosen, so other replicas have them. The parts that only this replica knows, its
//! promise and accepted entries, are in its log, which is intact. So it continues to vote, and fetches the state: first
//! another replica's snapshot, then chosen entries up to the start of its own log. From there on it applies its own
//! entries. Nothing of this has to be written: it takes its own snapshot as soon as possible, and starts over if it
//! crashes before.
//!
//! Until then it cannot serve anything from its state, and does not campaign, because a leader must have
//! applied the chosen entries. It takes the current members from messages, because the ones in the entries on its way
//! are outdated.

use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::paxos::{ChosenEntries, FetchChosen};
use drachma_protocol::planted::planted;

use crate::replica::acceptor::Acceptor;
use crate::replica::common::Context;
use crate::replica::executor::Executor;
use crate::replica::learner::{is_filling_hole, send_chosen, valid_entries};
use crate::replica::prefix;
use crate::role::Event;

/// While the replica is restoring, the slot from which its own log continues. The end of a hole may be unknown, so all
/// entries are welcome that would be read from the disk.
pub(in crate::replica) fn gap_end(acceptor: &Acceptor, executor: &Executor) -> Option<Slot> {
    let end = if executor.lacks_state(acceptor) { acceptor.disk_start() } else { acceptor.log().start() };
    executor.is_restoring(acceptor).then_some(end)
}

/// Has another replica's entries before `until` applied, without writing them. Returns false if they do not fit.
pub(in crate::replica) fn fill_gap(
    node: NodeId,
    message: ChosenEntries,
    until: Slot,
    acceptor: &mut Acceptor,
    executor: &mut Executor,
    cx: &mut Context<'_>,
) -> bool {
    let from = executor.end();
    let before = executor.backlog().iter().filter_map(|entry| Entry::leader(entry)).max().unwrap_or_default();
    let Some(mut entries) = valid_entries(node, message, from, before, executor.last_leader(), acceptor, cx) else {
        return false;
    };
    entries.truncate(until.distance_from(from));
    cx.effects.trace(Event::Restored, || format!("{} entries from {node}", entries.len()));
    executor.enqueue(entries);
    true
}

/// Answers a request for entries that this replica lacks, too, so that the requester turns to another. Returns whether
/// it was such a request.
pub(in crate::replica) fn refuse_if_lacking(
    node: NodeId,
    fetch: &FetchChosen,
    acceptor: &mut Acceptor,
    executor: &Executor,
    cx: &mut Context<'_>,
) -> bool {
    let from = fetch.from;
    let is_beyond = planted!(Bug::AcceptedCopyRefused => false, else from >= acceptor.log().chosen());
    if is_beyond
        && is_filling_hole(fetch)
        && let Some(mark) = fetch.mark
    {
        // The last copy may be an entry that only the damaged replicas know to be chosen.
        prefix::choose_common(mark.length, mark.leadership.ballot, acceptor, executor);
    }

    let is_deleted = from < acceptor.disk_start();
    let is_gone = is_deleted && (executor.lacks_state(acceptor) || cx.common.is_witness());
    if is_deleted && from < acceptor.skipped().start {
        cx.send(node, PaxosMessage::LogStart(acceptor.skipped()));
    } else if is_filling_hole(fetch) && (from >= acceptor.log().chosen() || is_gone) {
        send_chosen(node, from, Vec::new(), acceptor.log(), cx);
    } else if fetch.mark.is_none() && is_gone {
        // A replica that has lost its snapshot may have no mark. This tells it of no further entries, so it does not
        // ask again at once.
        cx.send(node, PaxosMessage::ChosenEntries(ChosenEntries { start: from, entries: Vec::new(), chosen: from }));
    } else {
        return false;
    }
    true
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use bytes::Bytes;
    use drachma_ledger::{Genesis, Ledger, LedgerLimits};
    use drachma_protocol::ids::{AccountId, Ballot, Epoch, GroupId, Incarnation, ReplicaId, TransferId};
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, EntryContent, FORMAT, LeaderStart};
    use drachma_protocol::message::paxos::Prepare;
    use drachma_protocol::model::{Grant, Member, Transfer};
    use drachma_protocol::placement::cluster::GroupFact;
    use drachma_protocol::placement::layout::{AccountRange, Layout};
    use drachma_protocol::placement::map::ShardMap;
    use drachma_protocol::time::{Date, LogTime, Span, Time};
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::replica::{Replica, ReplicaConfig};
    use crate::role::{Effect, Effects, Input, Message, Role};

    const GROUP: GroupId = GroupId(1);

    fn genesis() -> Genesis {
        let range = AccountRange { first: AccountId(1), last: AccountId(100) };
        let map = ShardMap::new(Layout::Range(vec![range]), vec![GROUP]);
        Genesis {
            group: GROUP,
            map,
            accounts: 100,
            initial_balance: 1_000_000,
            limits: LedgerLimits::default(),
            ancestors: Vec::new(),
        }
    }

    fn has_lost_state(replica: &Replica) -> bool {
        replica.repair.is_lost(&replica.acceptor, &replica.executor, &replica.snapshots, &replica.common)
    }

    fn config() -> ReplicaConfig {
        let node = NodeId(3);
        let incarnation = Incarnation(3);
        let nodes = (1..=3).map(NodeId).collect();
        ReplicaConfig {
            node,
            group: GROUP,
            founders: nodes,
            has_fixed_founders: false,
            incarnation,
            genesis: genesis(),
            snapshot_every: u64::MAX,
            parts: 16,
            seed: 7,
            supported_format: FORMAT,
        }
    }

    /// An entry with `count` transfers, possibly more than one turn applies.
    fn batch(first: u128, count: u32) -> EntryContent {
        let transfer = |n: u32| {
            let id = TransferId(first + u128::from(n));
            let debit = AccountId(1);
            let credit = AccountId(2);
            Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
        };
        let transfers: Vec<Transfer> = (0..count).map(transfer).collect();
        EntryContent::Commands(vec![Command::client(
            ClientCommand {
                kind: CommandKind::Transfers,
                deadline: Span::from_millis(2000),
                epoch: Epoch(1),
                count,
                body: to_vec(&transfers).into(),
            },
            Grant::UNRESTRICTED,
        )])
    }

    fn log() -> Vec<Bytes> {
        let member =
            |n: u16| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation: Incarnation(n.into()) };
        let ballot = Ballot { round: 1, replica: ReplicaId(1) };
        let start = LeaderStart {
            ballot,
            members: Some((1..=3).map(member).collect()),
            capacity: drachma_protocol::message::command::Capacity::default(),
        };
        let contents = [EntryContent::LeaderStart(start), batch(1000, 1500), batch(5000, 1), batch(6000, 2)];
        contents
            .map(|content| to_vec(&Entry { format: FORMAT, time: LogTime(1), date: Date(1), content }).into())
            .to_vec()
    }

    #[test]
    fn entries_that_come_twice_while_one_is_applied_are_taken_once() {
        let entries = log();
        let length = Slot(entries.len() as u64);
        let mut expected = Ledger::with_parts(9, &genesis(), 16);
        for (slot, entry) in (0..).zip(&entries) {
            expected.begin(Slot(slot), entry.clone());
            assert!(expected.apply(usize::MAX, &mut Vec::new()));
        }
        let recovered = RecoveredLog { start: length, chosen: length, ..RecoveredLog::default() };
        let mut replica = Replica::new(config(), recovered);
        let node = config().node;
        let me = Address { node, group: GROUP, role: RoleKind::Replica };
        let from = NodeId(1);
        // Returns whether the replica wants another turn, its applied length, whether it is within an entry, and its
        // totals.
        let mut step = |input: Input| {
            let mut effects = Effects::new(me);
            replica.step(Time(1), input, &mut effects);
            let again = std::iter::from_fn(|| effects.pop()).any(|effect| matches!(effect, Effect::Continue));
            (again, replica.ledger().applied(), replica.ledger().is_busy(), replica.ledger().view().totals())
        };
        let answer = |start: u64| {
            let message =
                ChosenEntries { start: Slot(start), entries: entries[start as usize..].to_vec(), chosen: length };
            let message = Message::Paxos(PaxosMessage::ChosenEntries(message));
            Input::Message { from: Address { node: from, group: GROUP, role: RoleKind::Replica }, message }
        };
        step(Input::Turn);
        step(answer(0));
        let (_, applied, busy, _) = step(Input::Turn);
        assert!(applied == Slot(1) && busy, "the second entry is partly applied");
        step(answer(0));
        step(answer(1));
        assert!((0..100).any(|_| !step(Input::Turn).0), "the replica finishes restoring");
        let (_, applied, _, totals) = step(Input::Turn);
        assert_eq!((applied, totals.digest), (length, expected.view().totals().digest));
    }

    #[test]
    fn a_snapshot_is_lost_at_once_only_if_there_is_no_other_replica() {
        let node = config().node;
        let start = Slot(4);
        for (founders, is_lost) in [(vec![node], true), (config().founders, false)] {
            let recovered = RecoveredLog { start, chosen: start, ..RecoveredLog::default() };
            let mut replica = Replica::new(ReplicaConfig { founders, ..config() }, recovered);
            replica.step(
                Time(1),
                Input::Turn,
                &mut Effects::new(Address { node, group: GROUP, role: RoleKind::Replica }),
            );
            assert_eq!(has_lost_state(&replica), is_lost);
        }
    }

    #[test]
    fn nothing_is_lost_until_a_joining_node_has_refused_too() {
        let node = config().node;
        let start = Slot(4);
        let at = |node| Address { node, group: GROUP, role: RoleKind::Replica };
        let fact = GroupFact { joining: vec![NodeId(2)], ..GroupFact::bootstrap(GROUP, vec![node], Vec::new()) };
        let mut replica = Replica::new(config(), RecoveredLog { start, chosen: start, ..RecoveredLog::default() });
        let none = || {
            let none = ChosenEntries { start: Slot(0), entries: Vec::new(), chosen: start };
            Input::Message { from: at(NodeId(2)), message: Message::Paxos(PaxosMessage::ChosenEntries(none)) }
        };
        let is_lost = [Input::Groups(vec![fact]), Input::Turn, none(), none()].map(|input| {
            replica.step(Time(1), input, &mut Effects::new(at(node)));
            has_lost_state(&replica)
        });
        assert_eq!(is_lost, [false, false, false, true]);
    }

    #[test]
    fn a_restored_group_gets_no_candidate_without_its_snapshot() {
        let ballot = Ballot { round: 1, replica: ReplicaId(3) };
        let at = |role| Address { node: config().node, group: GROUP, role };
        let promises = |ancestors, start| {
            let config = ReplicaConfig { genesis: Genesis { ancestors, ..genesis() }, ..config() };
            let prepare = Prepare {
                ballot,
                accepted: Ballot::default(),
                length: Slot(0),
                chosen: Slot(0),
                incarnation: config.incarnation,
                request_number: 0,
            };
            let mut replica = Replica::new(config, RecoveredLog { start, chosen: start, ..RecoveredLog::default() });
            let message = Message::Paxos(PaxosMessage::Prepare(prepare));
            let input = Input::Message { from: at(RoleKind::Leader), message };
            replica.step(Time(1), input, &mut Effects::new(at(RoleKind::Replica)));
            replica.promise() == ballot
        };
        assert!(promises(Vec::new(), Slot(0)));
        for start in [Slot(0), drachma_ledger::RESTORED_SLOT] {
            assert!(!promises(
                vec![(drachma_protocol::ids::ClusterId(1), drachma_protocol::time::Timestamp(1))],
                start
            ));
        }
    }

    #[test]
    fn a_leaders_hint_is_no_refusal() {
        let start = Slot(4);
        let at = |node, role| Address { node: NodeId(node), group: GROUP, role };
        for (role, is_lost) in [(RoleKind::Leader, false), (RoleKind::Replica, true)] {
            let mut replica = Replica::new(config(), RecoveredLog { start, chosen: start, ..RecoveredLog::default() });
            let none = |node| {
                let none = ChosenEntries { start: Slot(0), entries: Vec::new(), chosen: start };
                Input::Message { from: at(node, role), message: Message::Paxos(PaxosMessage::ChosenEntries(none)) }
            };
            for input in [Input::Turn].into_iter().chain([1, 2, 1, 2].map(none)) {
                replica.step(Time(1), input, &mut Effects::new(at(3, RoleKind::Replica)));
            }
            assert_eq!(has_lost_state(&replica), is_lost, "{role:?}");
        }
    }

    /// Starts a replica with the whole log, of which its disk gives `entries`, `part` at a time. It gets no other
    /// inputs. Returns the first slot of each read, with the number of entries that were applied by then.
    fn read_back(entries: &[Bytes], part: usize) -> (Replica, Vec<(Slot, Slot)>) {
        let me = Address { node: config().node, group: GROUP, role: RoleKind::Replica };
        let mut replica =
            Replica::new(config(), RecoveredLog { chosen: Slot(log().len() as u64), ..RecoveredLog::default() });
        let mut inputs = VecDeque::from([Input::Turn]);
        let mut fetches = Vec::new();
        while let Some(input) = inputs.pop_front() {
            let mut effects = Effects::new(me);
            replica.step(Time(1), input, &mut effects);
            while let Some(effect) = effects.pop() {
                match effect {
                    // A replica's actor takes a turn only when it has no input.
                    Effect::Continue if !inputs.iter().any(|input| matches!(input, Input::Turn)) => {
                        inputs.push_back(Input::Turn)
                    }
                    Effect::Fetch { from, .. } => {
                        fetches.push((from, replica.ledger().applied()));
                        let entries = entries[from.0 as usize..].iter().take(part).cloned().collect();
                        inputs.push_back(Input::Fetched { start: from, entries });
                    }
                    _ => {}
                }
            }
        }
        (replica, fetches)
    }

    #[test]
    fn a_hole_behind_a_long_entry_is_requested_without_other_inputs() {
        let (replica, _) = read_back(&log()[..2], 2);
        assert_eq!((replica.ledger().applied(), replica.learner.source().is_some()), (Slot(2), true));
    }

    #[test]
    fn a_log_is_read_back_ahead_and_applied_without_other_inputs() {
        let entries = log();
        let length = Slot(entries.len() as u64);
        for part in 1..=entries.len() {
            let (replica, fetches) = read_back(&entries, part);
            assert_eq!(replica.ledger().applied(), length, "parts of {part}");
            assert_eq!(fetches.len(), entries.len().div_ceil(part), "parts of {part} are read once");
            // The second entry takes several slices.
            assert!(part > 2 || fetches.contains(&(Slot(2), Slot(1))), "parts of {part}: {fetches:?}");
        }
    }
}
