//! The records of bundled items. An item starts and ends in one entry, and only if that entry gives it an effect.
//!
//! A target does not report its votes. They may be on a retry, whose abort would look like the end of the original.

use drachma_ledger::output::{DecidedBundle, ItemVerdict};
use drachma_protocol::ids::BundleId;
use drachma_protocol::message::bundle::BundleVote;
use drachma_protocol::message::command::{Command, Verdict};
use drachma_protocol::model::{Operation, Transaction};

use super::{EntryRecords, LogReplay, RecordEvent, RemoteSwaps};

impl LogReplay {
    pub(super) fn on_bundle_decided(&mut self, decided: DecidedBundle, records: &mut EntryRecords<'_>) {
        let commands = records.commands;
        let decide = commands.iter().find_map(|command| match command {
            Command::BundleDecide(decide) if decide.ballot == decided.ballot && decide.number == decided.number => {
                Some(decide)
            }
            _ => None,
        });
        let Some(decide) = decide else { return };
        for ((index, action), verdict) in (0..).zip(decide.actions()).zip(decided.verdicts) {
            if let ItemVerdict::Answer { result, replayed: false, .. } = verdict
                && result.is_outcome()
            {
                records.by = decide.by.of(index).user().cloned();
                self.record_transaction(action, &result.into(), records);
            }
        }
    }

    pub(super) fn on_bundle_voted(&mut self, vote: &BundleVote, records: &EntryRecords<'_>) {
        for command in records.commands.iter().filter(|_| vote.holds_any()) {
            if let Command::Bundle(bundle) = command
                && bundle.id == vote.id
            {
                self.bundles.entry(bundle.id).or_insert_with(|| (bundle.clone(), records.slot));
            }
        }
    }

    pub(super) fn on_bundle_ended(&mut self, id: BundleId, records: &mut EntryRecords<'_>) {
        let Some((bundle, voted)) = self.bundles.remove(&id) else { return };
        let items = bundle.items().unwrap_or_default();
        let commands = records.commands;
        let end = commands.iter().find_map(|command| match command {
            Command::BundleEnd(end) if end.id == id => Some(end),
            _ => None,
        });
        for commit in end.into_iter().flat_map(|end| &end.commits) {
            let Some(item) = items.get(commit.position as usize) else { continue };
            let txn = item.txn();
            // The commit releases an attempt that is still held under the id.
            self.end(txn, Some(Verdict::Abort), &RemoteSwaps::new(), records);

            // An account that has arrived since the votes has brought its side along, so their slot is the start.
            let operations = item.legs.iter().map(|leg| Operation::Transfer(leg.transfer)).collect();
            self.open.insert(txn, (Transaction::new(txn.id, Vec::new(), operations).into(), voted));
            records.by = bundle.by.of(commit.position).user().cloned();
            records.push(txn, RecordEvent::Start);
            self.end(txn, Some(Verdict::Commit), &RemoteSwaps::new(), records);
        }
    }
}
