//! Membership changes are safe.
//!
//! - A group is bootstrapped once, and every change raises the version of its members.
//! - A replica reports only members that are on its disk.
//! - A voter's replica is deleted only after its group has closed, or once every majority of some later voters has a
//!   full replica with the removal on disk.
//! - A witness never campaigns. Once it votes, it drops only entries that are on the disks of all full replicas, or of
//!   a majority of the voters without it.
//! - A leader lets witnesses drop only entries that all full replicas have on disk as chosen.
//!
//! That entries are chosen by a majority of each set of voters is part of [`agreement`](super::agreement); that every
//! change completes, of [`liveness`](super::liveness).

use std::collections::{BTreeMap, VecDeque};

use drachma_actors::role::Message;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{GroupId, Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::model::Member;

use super::{Checker, ChosenEntry, LogWrite, ReplicaDeletion, ReplicaStart, SentMessage, Verdict};

/// Checks membership changes, witnesses, and the deletion of replicas.
#[derive(Default)]
pub struct Members {
    // The voters after each entry that lists them, with its slot.
    voter_sets: BTreeMap<GroupId, Vec<(Slot, Vec<Member>)>>,
    // The slot of the entry with each version of the members, except for the first.
    versions: BTreeMap<GroupId, BTreeMap<ReplicaId, Slot>>,
    logs: BTreeMap<(GroupId, NodeId), Log>,
    // The greatest chosen length that each replica has or had on disk.
    stored: BTreeMap<(GroupId, Incarnation), Slot>,
    // The same for the length of its log.
    written: BTreeMap<(GroupId, Incarnation), Slot>,
}

/// The log of the replica that a node runs.
#[derive(Default)]
struct Log {
    incarnation: Incarnation,
    length: Slot,
    chosen: Slot,
    pending: VecDeque<UnsyncedWrite>,
}

/// The extent that a log has on disk once the write with this token is synced.
struct UnsyncedWrite {
    token: PersistToken,
    chosen: Slot,
    length: Slot,
}

impl Log {
    fn write(&mut self, record: &WalRecord) {
        let (length, chosen) = match record {
            WalRecord::Accept(accept) => (accept.slot.next(), accept.chosen),
            WalRecord::Synchronise(sync) => (sync.from.plus(sync.entries.len()), sync.chosen),
            WalRecord::Learn(learn) => (self.length, learn.start.plus(learn.entries.len())),
            WalRecord::Chosen(slot) | WalRecord::Snapshot(slot) => (self.length, *slot),
            WalRecord::Promise(_)
            | WalRecord::Doubt(_)
            | WalRecord::Base(_)
            | WalRecord::Remember(_)
            | WalRecord::Neighbours(_)
            | WalRecord::Claims(_)
            | WalRecord::Skip(_) => {
                return;
            }
        };
        self.length = length.max(chosen);
        self.chosen = self.chosen.max(chosen);
    }
}

impl Members {
    fn voter_sets(&self, group: GroupId) -> &[(Slot, Vec<Member>)] {
        self.voter_sets.get(&group).map_or(&[], Vec::as_slice)
    }

    /// Whether a member has or had this many entries on disk as chosen.
    fn has_chosen(&self, group: GroupId, member: &Member, length: Slot) -> bool {
        self.stored.get(&(group, member.incarnation)).is_some_and(|stored| *stored >= length)
    }

    fn store(&mut self, group: GroupId, incarnation: Incarnation, chosen: Slot, length: Slot) {
        for (known, slot) in [(&mut self.stored, chosen), (&mut self.written, length)] {
            let known = known.entry((group, incarnation)).or_default();
            *known = slot.max(*known);
        }
    }

    /// Checks a replica's report that it has this version of the members on disk.
    fn check_report(&self, group: GroupId, node: NodeId, version: ReplicaId) -> Verdict {
        let slot = self.versions.get(&group).and_then(|versions| versions.get(&version));
        // A witness only reports its node's map.
        let log = self.logs.get(&(group, node)).filter(|log| !log.incarnation.is_witness());
        let stored = log.and_then(|log| self.stored.get(&(group, log.incarnation)));
        match slot.zip(stored) {
            Some((slot, stored)) if stored <= slot => Err(format!(
                "{group} on {node} reports the members at {slot}, and has {stored} entries on disk as chosen"
            )),
            _ => Ok(()),
        }
    }

    /// Whether any set of voters since `start` passes a test, which gets its full replicas and its size.
    fn any_set_since(&self, group: GroupId, start: Slot, test: impl Fn(Vec<&Member>, usize) -> bool) -> bool {
        let sets = self.voter_sets(group);
        let first = sets.partition_point(|(slot, _)| *slot < start).saturating_sub(1);
        let is_full = |member: &&Member| !member.incarnation.is_witness() && !member.incarnation.is_vacant();
        sets[first..].iter().any(|(_, voters)| test(voters.iter().filter(is_full).collect(), voters.len()))
    }

    /// Whether a leader may say that all full replicas have `length` entries on disk as chosen.
    fn is_kept(&self, group: GroupId, length: Slot) -> bool {
        let have_it = |full: Vec<&Member>, _| full.iter().all(|member| self.has_chosen(group, member, length));
        length == Slot(0) || self.voter_sets(group).is_empty() || self.any_set_since(group, length, have_it)
    }

    /// Whether a witness may drop the entries before `start`. Written entries count, because a witness that skips
    /// entries cannot wait until the others have recorded them as chosen.
    ///
    /// A witness that has voted for none of the entries only has spare copies, and is no worse off than if it had never
    /// had them. A full replica may still lack them, because an earlier witness has helped to choose them. That earlier
    /// witness must keep them, and is not deleted before every majority of the new voters has a full replica with them.
    fn may_drop(&self, group: GroupId, witness: Incarnation, start: Slot) -> bool {
        let earlier = self.voter_sets(group).iter().take_while(|(slot, _)| *slot < start);
        if !earlier.flat_map(|(_, voters)| voters).any(|voter| voter.incarnation == witness) {
            return true;
        }
        let has =
            |member: &&&Member| self.written.get(&(group, member.incarnation)).is_some_and(|length| *length >= start);
        self.any_set_since(group, start, |full, voters| {
            let count = full.iter().filter(has).count();
            count == full.len() || 2 * count > voters
        })
    }
}

impl Checker for Members {
    fn name(&self) -> &'static str {
        "members"
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        let voters = chosen.voters().map(|voters| (chosen.slot, voters.to_vec()));
        self.voter_sets.entry(chosen.group).or_default().extend(voters);
        let EntryContent::Members(members) = &chosen.entry.content else { return Ok(()) };
        let versions = self.versions.entry(chosen.group).or_default();
        if let Some((known, _)) = versions.last_key_value().filter(|(known, _)| **known >= members.last) {
            return Err(format!("the members of {} have version {} after {known}", chosen.group, members.last));
        }
        versions.insert(members.last, chosen.slot);
        Ok(())
    }

    fn on_restart(&mut self, restarted: &ReplicaStart<'_>) -> Verdict {
        let ReplicaStart { node, group, recovered, .. } = *restarted;
        let incarnation = recovered.incarnation;
        let chosen = recovered.chosen;
        let length = chosen.plus(recovered.tail.len());
        self.logs.insert((group, node), Log { incarnation, length, chosen, pending: VecDeque::new() });
        self.store(group, incarnation, chosen, length);
        Ok(())
    }

    fn on_persist(&mut self, persisted: &LogWrite<'_>) -> Verdict {
        let LogWrite { node, group, token, records } = *persisted;
        let log = self.logs.entry((group, node)).or_default();
        let mut dropped = None;
        for record in records {
            // A witness that lags behind all logs skips entries that it never had.
            if let WalRecord::Snapshot(start) = record
                && log.incarnation.is_witness()
                && *start <= log.length
            {
                dropped = Some(*start);
            }
            log.write(record);
        }
        log.pending.push_back(UnsyncedWrite { token, chosen: log.chosen, length: log.length });
        let witness = log.incarnation;
        match dropped.filter(|start| !self.may_drop(group, witness, *start)) {
            Some(start) => Err(format!(
                "the witness of {group} on {node} drops entries before {start}, which a full replica lacks"
            )),
            None => Ok(()),
        }
    }

    fn on_durable(&mut self, node: NodeId, group: GroupId, token: PersistToken) -> Verdict {
        let log = self.logs.entry((group, node)).or_default();
        let durable = std::iter::from_fn(|| log.pending.pop_front_if(|write| write.token <= token)).last();
        let incarnation = log.incarnation;
        if let Some(UnsyncedWrite { chosen, length, .. }) = durable {
            self.store(group, incarnation, chosen, length);
        }
        Ok(())
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        let Message::Paxos(message) = sent.message else { return Ok(()) };
        let node = sent.from.node;
        let group = sent.from.group;
        let first_entry = match message {
            PaxosMessage::HeartbeatAck(ack) => return self.check_report(group, node, ack.members),
            PaxosMessage::Heartbeat(heartbeat) if !self.is_kept(group, heartbeat.chosen_on_all_disks) => {
                return Err(format!(
                    "{node} lets witnesses of {group} drop entries before {}, which a full replica lacks",
                    heartbeat.chosen_on_all_disks
                ));
            }
            PaxosMessage::Prepare(_) => None,
            PaxosMessage::Accept(accept) => (accept.slot == Slot(0)).then_some(&accept.entry),
            PaxosMessage::Synchronise(sync) => sync.entries.first().filter(|_| sync.start == Slot(0)),
            _ => return Ok(()),
        };
        if self.logs.get(&(group, node)).is_some_and(|log| log.incarnation.is_witness()) {
            return Err(format!("the witness of {group} on {node} sends {} as a leader", message.kind()));
        }
        match (first_entry.and_then(|entry| Entry::members(entry)), self.voter_sets(group).first()) {
            (Some(new), Some((Slot(0), founders))) if new.voters != *founders => {
                Err(format!("{node} bootstraps {group} again, with {:?}", new.voters))
            }
            _ => Ok(()),
        }
    }

    fn on_replica_deletion(&mut self, deletion: &ReplicaDeletion) -> Verdict {
        let ReplicaDeletion { node, group, incarnation, is_closed } = *deletion;
        let sets = self.voter_sets(group);
        let is_voter =
            |(_, voters): &(Slot, Vec<Member>)| voters.iter().any(|member| member.incarnation == incarnation);
        let Some(last) = sets.iter().rposition(is_voter).filter(|_| !is_closed) else { return Ok(()) };
        let later = &sets[last + 1..];
        let Some((removal, _)) = later.first() else { return Err(format!("{node} deletes a voter of {group}")) };
        let knows =
            |member: &&Member| !member.incarnation.is_witness() && self.has_chosen(group, member, removal.next());
        if later.iter().any(|(_, voters)| 2 * voters.iter().filter(knows).count() >= voters.len()) {
            return Ok(());
        }
        Err(format!("{node} deletes its replica of {group}; too few voters have its removal at {removal} on disk"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_witness_must_keep_entries_from_the_one_that_makes_it_a_voter() {
        let group = GroupId(1);
        let member = |number: u16, is_witness| Member {
            replica: ReplicaId(number.into()),
            node: NodeId(number),
            incarnation: Incarnation::new(number.into(), is_witness),
        };
        let ahead = member(1, false);
        let behind = member(2, false);
        let old = member(3, true);
        let new = member(4, true);
        let mut checker = Members::default();
        checker
            .voter_sets
            .insert(group, vec![(Slot(0), vec![ahead, behind, old]), (Slot(20), vec![ahead, behind, new])]);
        checker.store(group, ahead.incarnation, Slot(30), Slot(30));
        checker.store(group, behind.incarnation, Slot(10), Slot(10));
        let may_drop = |witness: Member, start| checker.may_drop(group, witness.incarnation, Slot(start));
        assert!(may_drop(old, 10) && !may_drop(old, 11));
        assert!(may_drop(new, 20) && !may_drop(new, 21));
    }
}
