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

use drachma_protocol::ids::Slot;

use super::{Replica, holes};
use crate::role::{Effects, Event};

/// Whether the state ends before the local log begins.
pub(super) fn lacks_state(replica: &Replica) -> bool {
    replica.executor.ledger.applied() < replica.snapshots.start() && !replica.common.is_witness()
}

/// The start of the missing entries: of the state while it is being restored, otherwise of the log.
pub(super) fn first_missing(replica: &Replica) -> Slot {
    if replica.is_restoring() { replica.executor.end() } else { replica.acceptor.log().chosen() }
}

impl Replica {
    /// Whether the next entry to apply is not in the local log: the state ends before that begins, or at a
    /// [hole](super::holes).
    pub(super) fn is_restoring(&self) -> bool {
        lacks_state(self) || self.learner.holes.needs(self.executor.ledger.applied())
    }
}

/// Requests the next missing part, once the previous one is applied.
pub(super) fn request_next(replica: &mut Replica, effects: &mut Effects) {
    let has_work = replica.executor.ledger.is_busy() || !replica.executor.backlog.is_empty();
    if !replica.is_restoring() || replica.learner.source().is_some() || has_work {
        return;
    }
    let own = replica.common.config.node;
    let start = replica.snapshots.start();
    let missing_from = first_missing(replica);
    // Record this before looking for a source: if there is no other replica, the state counts as lost at once.
    if lacks_state(replica) {
        replica.learner.holes.on_before_start(missing_from);
    }
    let leader = replica.common.leader_node().filter(|node| *node != own);
    let Some(other) = leader.or_else(|| holes::sources(replica).first().copied()) else { return };
    if lacks_state(replica) && replica.snapshots.record_lost() {
        effects.notice(Event::Restore, format!("the snapshot at {start} is lost: other replicas have what it held"));
    }
    replica.learner.start(other, start.max(missing_from.next()), missing_from, &mut replica.common.with(effects));
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use bytes::Bytes;
    use drachma_ledger::{Genesis, Ledger, LedgerLimits};
    use drachma_protocol::ids::{AccountId, Ballot, Epoch, GroupId, Incarnation, NodeId, ReplicaId, TransferId};
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::PaxosMessage;
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::command::{
        ClientCommand, Command, CommandKind, Entry, EntryContent, FORMAT, LeaderStart,
    };
    use drachma_protocol::message::paxos::{ChosenEntries, Prepare};
    use drachma_protocol::model::{Grant, Member, Transfer};
    use drachma_protocol::placement::cluster::GroupFact;
    use drachma_protocol::placement::layout::{AccountRange, Layout};
    use drachma_protocol::placement::map::ShardMap;
    use drachma_protocol::time::{Date, LogTime, Span, Time};
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::replica::ReplicaConfig;
    use crate::role::{Effect, Input, Message, Role};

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
                session: None,
                sequence: 0,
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
            assert_eq!(holes::is_lost(&replica), is_lost);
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
            holes::is_lost(&replica)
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
                reached: None,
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
            assert_eq!(holes::is_lost(&replica), is_lost, "{role:?}");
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
