//! Records of a log whose beginning is in a snapshot. It cannot be applied again, so there are no new balances and
//! values, and the outcomes of transactions within the group come from the replica.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{Slot, TxnId};
use drachma_protocol::message::command::{Begin, Command, EntryContent, Prepare, Verdict};
use drachma_protocol::model::{Outcome, Reason, TransferResult, TxnName, UserName};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Date;

use super::{LogRecord, RecordEvent, actions, decode, name_of, verdict_of};
use crate::Error;

/// The remaining log of a group, entry by entry.
pub(super) struct SuffixReplay {
    map: ShardMap,
    next: Slot,
    date: Date,
    started: BTreeMap<TxnId, Option<UserName>>,
    ended: BTreeSet<TxnId>,
    // The names of the transactions that have not ended.
    names: BTreeMap<TxnId, TxnName>,
}

pub(super) struct SuffixEntry {
    commands: Vec<Command>,
    /// Its transactions within this group and the items of this group's bundles, each once.
    pub(super) local_txns: Vec<TxnId>,
    date: Date,
}

impl SuffixReplay {
    /// The log from `next` on.
    pub(super) fn new(map: ShardMap, next: Slot) -> SuffixReplay {
        SuffixReplay {
            map,
            next,
            date: Date(0),
            started: BTreeMap::new(),
            ended: BTreeSet::new(),
            names: BTreeMap::new(),
        }
    }

    pub(super) fn next_slot(&self) -> Slot {
        self.next
    }

    /// Reads the entry of the next slot.
    ///
    /// # Errors
    /// If it is not a valid entry.
    pub(super) fn read(&self, entry: &[u8]) -> Result<SuffixEntry, Error> {
        let decoded = decode(self.next, entry)?;
        let commands = match decoded.content {
            EntryContent::LeaderStart(_) | EntryContent::Members(_) => Vec::new(),
            EntryContent::Commands(commands) => commands,
        };
        let local_txns: BTreeSet<TxnId> = commands.iter().flat_map(|command| self.local_txns(command)).collect();
        Ok(SuffixEntry { commands, local_txns: local_txns.into_iter().collect(), date: decoded.date })
    }

    /// The records of the entry of the next slot. `outcomes` are those of the transactions in
    /// [`SuffixEntry::local_txns`], as known by the replica.
    pub(super) fn records(
        &mut self,
        entry: &SuffixEntry,
        outcomes: &BTreeMap<TxnId, (Outcome, Option<UserName>)>,
    ) -> Vec<LogRecord> {
        let mut records = Vec::new();
        self.date = self.date.max(entry.date);
        for command in entry.commands.iter().flat_map(Command::steps) {
            self.add_names(&command);
            match &command {
                Command::Begin(begin) => self.start(begin.txn, command.user(0), &mut records),
                Command::Prepare(prepare) => self.start(prepare.txn, command.user(0), &mut records),
                Command::Decide(decide) => self.end(decide.txn, Some(decide.verdict), None, &mut records),
                Command::Resolve(resolve) => self.end(resolve.txn, Some(resolve.verdict), None, &mut records),
                command => {
                    for (index, txn) in (0..).zip(self.local_txns(command)) {
                        let by = command.user(index);
                        let known = outcomes.get(&txn);
                        if known.is_some_and(|(_, user)| user.as_ref() != by) {
                            continue; // The outcome is that of another user's command.
                        }
                        let outcome = known.map(|(outcome, _)| outcome);
                        let cancelled = outcome == Some(&Outcome::Rejected(Reason::Cancelled));
                        if !cancelled {
                            self.start(txn, by, &mut records);
                        }
                        if let Some(outcome) = outcome {
                            self.end(
                                txn,
                                verdict_of(TransferResult::Done(*outcome)),
                                by.filter(|_| cancelled),
                                &mut records,
                            );
                        }
                    }
                }
            }
        }
        self.next = self.next.next();
        records
    }

    fn add_names(&mut self, command: &Command) {
        let mut add = |txn: TxnId, name: Option<&TxnName>| {
            if let Some(name) = name.filter(|_| !self.ended.contains(&txn)) {
                self.names.insert(txn, name.clone());
            }
        };
        match command {
            Command::Begin(Begin { txn, action, .. }) | Command::Prepare(Prepare { txn, action, .. }) => {
                add(*txn, action.decode().as_ref().and_then(name_of));
            }
            Command::Cancel(cancel) => add(cancel.txn, cancel.name.as_ref()),
            command => {
                for action in actions(command) {
                    add(action.txn(&self.map), name_of(&action));
                }
            }
        }
    }

    fn local_txns(&self, command: &Command) -> Vec<TxnId> {
        match command {
            Command::Cancel(cancel) => vec![cancel.txn],
            command => actions(command).iter().map(|action| action.txn(&self.map)).collect(),
        }
    }

    fn start(&mut self, txn: TxnId, by: Option<&UserName>, records: &mut Vec<LogRecord>) {
        if !self.ended.contains(&txn) && self.started.insert(txn, by.cloned()) != Some(by.cloned()) {
            records.push(LogRecord {
                slot: self.next,
                date: self.date,
                txn,
                name: self.names.get(&txn).cloned(),
                event: RecordEvent::Start,
                by: by.cloned(),
            });
        }
    }

    fn end(&mut self, txn: TxnId, verdict: Option<Verdict>, by: Option<&UserName>, records: &mut Vec<LogRecord>) {
        if self.ended.contains(&txn) {
            return;
        }
        self.started.remove(&txn);
        let event = match verdict {
            Some(Verdict::Commit) => RecordEvent::Commit,
            Some(Verdict::Reject(rejection)) => RecordEvent::Abort(Some(rejection.reason)),
            Some(Verdict::Abort) | None => RecordEvent::Abort(None),
        };
        let name = self.names.get(&txn).cloned();
        if matches!(verdict, Some(Verdict::Commit | Verdict::Reject(_))) {
            self.ended.insert(txn);
            self.names.remove(&txn);
        }
        records.push(LogRecord { slot: self.next, date: self.date, txn, name, event, by: by.cloned() });
    }
}
