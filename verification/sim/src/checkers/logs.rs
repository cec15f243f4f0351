//! The contents of all disks: the log of every replica of a group, as one hash per slot. Derives the sequence of each
//! leader, and what is chosen, from the records that replicas write and from when they become durable.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Ballot, Incarnation, NodeId, Slot};
use drachma_protocol::log::record::{LearnRecord, RecoveredLog, SynchroniseRecord, WalRecord};
use drachma_protocol::message::command::Entry;
use drachma_protocol::model::Member;

use super::Verdict;

/// The disks of a group's replicas.
#[derive(Default)]
pub struct Logs {
    founders: Vec<NodeId>,
    // The voters after each chosen entry that lists them, with its slot.
    voter_sets: Vec<(u64, Vec<Member>)>,
    // The voters that any entry lists, by its hash.
    voters_by_entry: BTreeMap<u64, Vec<Member>>,
    // Replicas that their nodes do not run any more. What they had on disk still counts.
    former: BTreeMap<(NodeId, Incarnation), Log>,
    sequences: BTreeMap<Ballot, Sequence>,
    // For each slot, the chosen entry, and the ballot under which this was first seen.
    chosen: Vec<(u64, Ballot)>,
    logs: BTreeMap<NodeId, Log>,
}

/// The entries accepted under one ballot, by slot. There may only be one per slot.
#[derive(Default)]
struct Sequence {
    entries: BTreeMap<u64, u64>,
    // The length up to the last entry that a quorum has on disk.
    quorum_length: u64,
}

impl Sequence {
    /// The number of entries of a log that belong to this sequence. Entries before its first known one are chosen.
    fn matches(&self, log: &[u64]) -> u64 {
        let Some((first, _)) = self.entries.first_key_value() else { return log.len() as u64 };
        self.matches_from(log, *first)
    }

    fn matches_from(&self, log: &[u64], from: u64) -> u64 {
        let own = log.iter().enumerate().skip(from as usize);
        let other =
            own.map(|(slot, hash)| (slot as u64, *hash)).find(|(slot, hash)| self.entries.get(slot) != Some(hash));
        other.map_or(log.len() as u64, |(slot, _)| slot)
    }
}

/// How much of a log matches the sequence of its ballot, and its length.
#[derive(Clone, Copy, Debug, Default)]
struct Extent {
    accepted: Ballot,
    length: u64,
    matched: u64,
}

#[derive(Default)]
struct Log {
    incarnation: Incarnation,
    accepted: Ballot,
    entries: Vec<u64>,
    // The greatest length that the node had at any restart, on any disk.
    max_length: u64,
    chosen: u64,
    matched: u64,
    on_disk: Extent,
    pending: VecDeque<(PersistToken, Extent)>,
    // The greatest length that was ever durable under each ballot.
    durable: BTreeMap<Ballot, Extent>,
}

impl Log {
    /// How much of a ballot's sequence it has or had on disk under that ballot.
    fn matched(&self, ballot: Ballot) -> u64 {
        self.durable.get(&ballot).map_or(0, |extent| extent.matched)
    }

    fn extent(&self) -> Extent {
        Extent { accepted: self.accepted, length: self.entries.len() as u64, matched: self.matched }
    }

    /// The minimum length after a restart. Learning chosen entries may have shortened the log.
    fn min_length(&self, accepted: Ballot) -> u64 {
        let extents = self.pending.iter().map(|(_, extent)| extent).chain([&self.on_disk]);
        let shorter = extents.map(|extent| if extent.accepted == accepted { extent.length } else { 0 });
        shorter.min().unwrap_or(0)
    }

    fn make_durable(&mut self, extent: Extent) {
        self.on_disk = extent;
        let most = self.durable.entry(extent.accepted).or_default();
        most.accepted = extent.accepted;
        most.length = most.length.max(extent.length);
        most.matched = most.matched.max(extent.matched);
    }
}

impl Logs {
    /// The disks of a group with these first members.
    pub fn new(founders: Vec<NodeId>) -> Logs {
        Logs { founders, ..Logs::default() }
    }

    /// Handles records written by a replica.
    ///
    /// # Errors
    /// If they contradict what another replica has accepted, or what is chosen.
    pub fn write(&mut self, node: NodeId, token: PersistToken, records: &[WalRecord]) -> Verdict {
        for record in records {
            match record {
                WalRecord::Accept(accept) => {
                    self.accept(node, accept.slot, &accept.entry)?;
                    self.check_chosen(node, accept.chosen)?;
                }
                WalRecord::Synchronise(record) => self.synchronise(node, record)?,
                WalRecord::Learn(record) => self.learn(node, record)?,
                WalRecord::Chosen(chosen) => self.check_chosen(node, *chosen)?,
                WalRecord::Snapshot(slot) => self.snapshot(node, *slot)?,
                WalRecord::Promise(_)
                | WalRecord::Doubt(_)
                | WalRecord::Base(_)
                | WalRecord::Remember(_)
                | WalRecord::Neighbours(_)
                | WalRecord::Claims(_)
                | WalRecord::Skip(_) => {}
            }
        }
        let log = self.logs.entry(node).or_default();
        log.pending.push_back((token, log.extent()));
        Ok(())
    }

    /// Marks everything that a replica has written up to `token` as durable.
    ///
    /// # Errors
    /// If this chooses two values for a slot.
    pub fn durable(&mut self, node: NodeId, token: PersistToken) -> Verdict {
        let log = self.logs.entry(node).or_default();
        let mut ballots = Vec::new();
        while let Some((_, extent)) = log.pending.pop_front_if(|(given, _)| *given <= token) {
            log.make_durable(extent);
            if ballots.last() != Some(&extent.accepted) {
                ballots.push(extent.accepted);
            }
        }
        ballots.into_iter().try_for_each(|ballot| self.advance_chosen(ballot))
    }

    /// Handles the start of a replica with its recovered log, which is durable.
    ///
    /// # Errors
    /// If it differs from what was written, or chooses two values for a slot.
    pub fn restart(&mut self, node: NodeId, recovered: &RecoveredLog, damaged: bool) -> Verdict {
        let incarnation = recovered.incarnation;
        let log = self.logs.entry(node).or_default();
        if log.incarnation != incarnation {
            let other =
                self.former.remove(&(node, incarnation)).unwrap_or_else(|| Log { incarnation, ..Log::default() });
            let old = std::mem::replace(log, other);
            self.former.insert((node, old.incarnation), old);
        }
        let least = log.min_length(recovered.accepted);
        log.max_length = log.max_length.max(log.entries.len() as u64);
        log.pending.clear();
        let chosen = recovered.chosen.0;
        let found = chosen + recovered.tail.len() as u64;
        let written = recovered.start.0.max(log.entries.len() as u64);
        if !damaged && !recovered.maybe_truncated && (found < least || chosen > written) {
            return Err(format!("had {least} entries on disk, wrote {}, and restarts with {found}", log.entries.len()));
        }
        log.entries.truncate(chosen as usize);
        if let Some(snapshot) =
            self.chosen.get(..recovered.start.0 as usize).filter(|prefix| prefix.len() as u64 > log.chosen)
        {
            // The log begins at a snapshot whose record it has never written.
            let kept = log.entries.split_off(log.entries.len().min(snapshot.len()));
            log.entries = snapshot.iter().map(|(hash, _)| *hash).chain(kept).collect();
        }
        if damaged && chosen <= log.max_length {
            // A disk may come back with more than an old copy of it, which was used meanwhile.
            log.entries.extend(self.chosen.iter().take(chosen as usize).skip(log.entries.len()).map(|(hash, _)| hash));
        }
        if (log.entries.len() as u64) < chosen {
            return Err(format!("restarts with {chosen} chosen entries, more than it ever had"));
        }
        log.entries.extend(recovered.tail.iter().map(|entry| xxh3_64(entry)));
        log.accepted = recovered.accepted;
        log.chosen = chosen;
        let sequence = self.sequences.entry(recovered.accepted).or_default();
        log.matched = sequence.matches(&log.entries);
        if log.accepted > Ballot::default() {
            log.make_durable(log.extent());
        }
        self.advance_chosen(recovered.accepted)
    }

    /// The greatest length of a replica's log that was on its disk under a ballot.
    pub fn durable_length(&self, node: NodeId, ballot: Ballot) -> u64 {
        self.logs.get(&node).and_then(|log| log.durable.get(&ballot)).map_or(0, |extent| extent.length)
    }

    /// The length of a ballot's log that a majority has or had on disk under it.
    pub fn quorum_length(&self, ballot: Ballot) -> Slot {
        Slot(self.sequences.get(&ballot).map_or(0, |sequence| sequence.quorum_length))
    }

    /// Checks that the entries of a replica up to `until` are chosen, because a majority has or had them on disk.
    ///
    /// # Errors
    /// If they are not.
    pub fn check_chosen(&mut self, node: NodeId, until: Slot) -> Verdict {
        let log = self.logs.entry(node).or_default();
        for slot in log.chosen..until.0 {
            let own = log.entries.get(slot as usize);
            let chosen = self.chosen.get(slot as usize).map(|(hash, _)| hash);
            match (own, chosen) {
                (None, _) => return Err(format!("takes slot {slot} for chosen, which it does not have")),
                (_, None) => return Err(format!("takes slot {slot} for chosen, which no majority has on disk")),
                (own, chosen) if own != chosen => {
                    return Err(format!("takes an entry for chosen at slot {slot}, where another one is"));
                }
                _ => {}
            }
        }
        log.chosen = log.chosen.max(until.0);
        Ok(())
    }

    fn accept(&mut self, node: NodeId, slot: Slot, entry: &Bytes) -> Verdict {
        let log = self.logs.entry(node).or_default();
        if slot.0 != log.entries.len() as u64 {
            return Err(format!("accepts slot {slot} after a log of {}", log.entries.len()));
        }
        let hash = hash_and_record_voters(&mut self.voters_by_entry, entry);
        let sequence = self.sequences.entry(log.accepted).or_default();
        if *sequence.entries.entry(slot.0).or_insert(hash) != hash {
            return Err(format!("accepts another entry at slot {slot} under {} than others did", log.accepted));
        }
        log.entries.push(hash);
        log.matched = sequence.matches_from(&log.entries, log.matched);
        Ok(())
    }

    fn synchronise(&mut self, node: NodeId, record: &SynchroniseRecord) -> Verdict {
        let ballot = record.ballot;
        let from = record.from.0;
        self.check_chosen(node, record.from)?;
        let end = from + record.entries.len() as u64;
        if self.chosen.get(end as usize).is_some_and(|(_, chosen)| *chosen < ballot) {
            return Err(format!("is given a log of {end} under {ballot}, shorter than what is chosen before it"));
        }
        let log = self.logs.entry(node).or_default();
        let sequence = self.sequences.entry(ballot).or_default();
        log.entries.truncate(from as usize);
        for (slot, entry) in (from..).zip(&record.entries) {
            let hash = hash_and_record_voters(&mut self.voters_by_entry, entry);
            if *sequence.entries.entry(slot).or_insert(hash) != hash {
                return Err(format!("is given another entry at slot {slot} under {ballot} than others were"));
            }
            let chosen = self.chosen.get(slot as usize);
            if chosen.is_some_and(|(other, chosen)| *other != hash && *chosen < ballot) {
                return Err(format!("is given an entry at slot {slot} under {ballot} where another one was chosen"));
            }
            log.entries.push(hash);
        }
        log.accepted = ballot;
        log.matched = sequence.matches(&log.entries);
        self.check_chosen(node, record.chosen)
    }

    fn learn(&mut self, node: NodeId, record: &LearnRecord) -> Verdict {
        self.check_chosen(node, record.start)?;
        let log = self.logs.entry(node).or_default();
        for (slot, entry) in (record.start.0 as usize..).zip(&record.entries) {
            let hash = xxh3_64(entry);
            if log.entries.get(slot).is_some_and(|own| *own != hash) {
                log.entries.truncate(slot);
            }
            if slot == log.entries.len() {
                log.entries.push(hash);
            }
        }
        let sequence = self.sequences.entry(log.accepted).or_default();
        log.matched = sequence.matches_from(&log.entries, log.matched.min(record.start.0));
        self.check_chosen(node, record.start.plus(record.entries.len()))
    }

    /// Replaces the first entries of a replica's log by a snapshot at `slot`. All of them are chosen; later entries
    /// stay.
    fn snapshot(&mut self, node: NodeId, slot: Slot) -> Verdict {
        let log = self.logs.entry(node).or_default();
        let Some(chosen) = self.chosen.get(..slot.0 as usize) else {
            return Err(format!("has a snapshot at {slot}, and {} entries are chosen", self.chosen.len()));
        };
        if slot.0 <= log.chosen {
            return Ok(()); // The log already has these entries as chosen.
        }
        let from = (log.chosen as usize).min(chosen.len());
        let kept = log.entries.split_off(log.entries.len().min(chosen.len()));
        log.entries.truncate(from);
        log.entries.extend(chosen[from..].iter().map(|(hash, _)| hash));
        log.entries.extend(kept);
        let sequence = self.sequences.entry(log.accepted).or_default();
        log.matched = sequence.matches(&log.entries);
        self.check_chosen(node, slot)
    }

    /// Marks what a quorum has on disk under a ballot as chosen.
    fn advance_chosen(&mut self, ballot: Ballot) -> Verdict {
        let Some(sequence) = self.sequences.get(&ballot) else { return Ok(()) };
        let known = sequence.entries.first_key_value().map_or(0, |(first, _)| first.saturating_sub(1));
        let longest = self.logs.values().chain(self.former.values()).map(|log| log.matched(ballot)).max();
        let mut held = sequence.quorum_length;
        for slot in held.max(known)..longest.unwrap_or(0) {
            let hash = self.sequences.get(&ballot).and_then(|sequence| sequence.entries.get(&slot)).copied();
            if slot > self.chosen.len() as u64 {
                break; // Its voters are not known yet.
            }
            if !self.has_quorum(ballot, slot, hash) {
                if hash.zip(self.chosen.get(slot as usize)).is_some_and(|(own, (chosen, _))| own != *chosen) {
                    // Another ballot has overtaken it. Voters that were admitted there do not count for the rest.
                    break;
                }
                continue;
            }
            held = slot + 1;
            let Some(hash) = hash else { continue };
            match self.chosen.get(slot as usize) {
                None => {
                    self.chosen.push((hash, ballot));
                    self.voter_sets.extend(self.voters_by_entry.get(&hash).map(|voters| (slot, voters.clone())));
                }
                Some((other, _)) if *other == hash => {}
                Some((_, first)) => {
                    return Err(format!("slot {slot} has two values: one chosen under {first}, one under {ballot}"));
                }
            }
        }
        self.sequences.entry(ballot).or_default().quorum_length = held;
        Ok(())
    }

    /// Whether a slot's entry is on disk under a ballot at a majority of the voters before the slot, and, if the entry
    /// lists new voters, at a majority of those too.
    fn has_quorum(&self, ballot: Ballot, slot: u64, hash: Option<u64>) -> bool {
        let has = |log: Option<&Log>| log.is_some_and(|log| log.matched(ballot) > slot);
        let is_majority = |voters: &Vec<Member>| {
            let log = |member: &Member| {
                let running = self.logs.get(&member.node).filter(|log| log.incarnation == member.incarnation);
                running.or_else(|| self.former.get(&(member.node, member.incarnation)))
            };
            2 * voters.iter().filter(|member| has(log(member))).count() > voters.len()
        };
        let before = self.voter_sets.iter().rfind(|(listed, _)| *listed < slot).map(|(_, voters)| voters);
        match (before, hash.and_then(|hash| self.voters_by_entry.get(&hash))) {
            (None, None) => {
                2 * self.founders.iter().filter(|node| has(self.logs.get(node))).count() > self.founders.len()
            }
            (before, after) => before.into_iter().chain(after).all(is_majority),
        }
    }
}

/// The hash of an entry. Remembers the voters that it lists, if any.
fn hash_and_record_voters(listed: &mut BTreeMap<u64, Vec<Member>>, entry: &[u8]) -> u64 {
    let hash = xxh3_64(entry);
    listed.extend(Entry::members(entry).map(|members| (hash, members.voters)));
    hash
}
