//! Reads a replica's log over the network.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use drachma_ledger::Genesis;
use drachma_protocol::ids::{GroupId, NodeId, Slot, TxnId};
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, OutcomesCall, PageCall};
use drachma_protocol::model::{Outcome, UserName};

use super::suffix::SuffixReplay;
use super::{LogRecord, LogReplay};
use crate::audit::OUTCOMES_PER_REQUEST;
use crate::{Admin, Error};

/// Entries per request.
const PAGE: u32 = 256;

/// Reads the applied entries of one replica from the beginning of its log.
pub struct ReplicaLogReader {
    node: NodeId,
    supported_format: u8,
    replay: LogReplay,
    /// Replaces `replay` if the beginning of the log has been deleted.
    suffix: Option<SuffixReplay>,
    /// The unread part of the last page.
    entries: VecDeque<Bytes>,
    /// Whether that page ended at the chosen length.
    is_last_page: bool,
    /// The entries before this slot are known not to panic, because the replica has applied them.
    applied: Slot,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LogItem {
    /// The records of an entry.
    Entry(Vec<LogRecord>),
    /// The entries before this slot are only in a snapshot. From here on, records have no balances and values.
    Gap(Slot),
}

impl ReplicaLogReader {
    /// A reader for the node's replica of the group of `genesis`, which must be the one that the cluster was
    /// bootstrapped with. It stops at an entry whose format version is above `supported_format`.
    pub fn new(node: NodeId, genesis: Genesis, supported_format: u8) -> ReplicaLogReader {
        ReplicaLogReader {
            node,
            supported_format,
            replay: LogReplay::new(genesis),
            suffix: None,
            entries: VecDeque::new(),
            is_last_page: false,
            applied: Slot(0),
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn group(&self) -> GroupId {
        self.replay.genesis.group
    }

    /// The slot of the next entry.
    fn position(&self) -> Slot {
        self.suffix.as_ref().map_or_else(|| self.replay.next_slot(), SuffixReplay::next_slot)
    }

    /// The next item; `None` at the present end of the log. Call it again to follow the log, or to retry after an
    /// error.
    ///
    /// # Errors
    /// If the node does not respond, or an entry is invalid, of a newer version, or the one at which the replica is
    /// quarantined.
    pub async fn next(&mut self, admin: &Admin) -> Result<Option<LogItem>, Error> {
        if self.entries.is_empty() && !self.is_last_page {
            let from = self.position();
            let call = OperatorCall::Log(PageCall { from: from.0, limit: PAGE });
            let page = match ask(admin, self.node, self.group(), call).await? {
                OperatorAnswer::Log(page) => page,
                other => return Err(Error::unexpected(&other)),
            };
            let end = Slot(page.from.0.saturating_add(page.entries.len() as u64));
            self.is_last_page = page.entries.is_empty() || end >= page.chosen;
            self.entries = page.entries.into();
            // The replica has replaced these entries by a snapshot. Without them, balances and values cannot be
            // replayed, so only starts and outcomes are reported from here on.
            if page.from != from {
                self.suffix = Some(SuffixReplay::new(self.replay.genesis.map.clone(), page.from));
                return Ok(Some(LogItem::Gap(page.from)));
            }
        }

        let Some(entry) = self.entries.front().cloned() else {
            self.is_last_page = false;
            return Ok(None);
        };
        if let Some(version) = Entry::format_version(&entry).filter(|version| *version > self.supported_format) {
            return Err(Error::NewerEntry { slot: self.position(), version });
        }
        if !self.is_next_applied(admin).await? {
            return Ok(None);
        }

        let node = self.node;
        let group = self.group();
        let records = match &mut self.suffix {
            None => self.replay.apply(&entry)?,
            Some(suffix) => {
                let page = suffix.read(&entry)?;
                let outcomes = outcomes(admin, node, group, &page.local_txns).await?;
                suffix.records(&page, &outcomes)
            }
        };
        // Remove the entry only now, so that a call after an error tries it again.
        self.entries.pop_front();
        Ok(Some(LogItem::Entry(records)))
    }

    /// Whether the replica has applied the next entry. One that panics there would do so in this process, too.
    async fn is_next_applied(&mut self, admin: &Admin) -> Result<bool, Error> {
        let node = self.node;
        let group = self.group();
        let slot = self.position();
        if slot >= self.applied {
            match ask(admin, node, group, OperatorCall::ReplicaStatus(NoArguments {})).await? {
                OperatorAnswer::ReplicaStatus(status) if status.quarantined.is_some_and(|at| at <= slot) => {
                    return Err(Error::Quarantined { node, group, slot });
                }
                // A witness applies nothing.
                OperatorAnswer::ReplicaStatus(status) if status.witness => self.applied = status.chosen,
                // It may still be replaying the entries before a quarantined one.
                OperatorAnswer::ReplicaStatus(status) => self.applied = status.quarantined.unwrap_or(status.applied),
                other => return Err(Error::unexpected(&other)),
            }
        }
        Ok(slot < self.applied)
    }
}

async fn ask(admin: &Admin, node: NodeId, group: GroupId, call: OperatorCall) -> Result<OperatorAnswer, Error> {
    admin.ask(node, group, call).await.map_err(|error| Error::NodeSilent(node, error))
}

/// The outcomes of transactions and their users, as known by a replica.
async fn outcomes(
    admin: &Admin,
    node: NodeId,
    group: GroupId,
    ids: &[TxnId],
) -> Result<BTreeMap<TxnId, (Outcome, Option<UserName>)>, Error> {
    let mut known = BTreeMap::new();
    for ids in ids.chunks(OUTCOMES_PER_REQUEST) {
        match ask(admin, node, group, OperatorCall::Outcomes(OutcomesCall { ids: ids.to_vec() })).await? {
            OperatorAnswer::Outcomes(page) => {
                let pairs = ids.iter().zip(page.outcomes).zip(page.by);
                known.extend(pairs.filter_map(|((txn, outcome), by)| Some((*txn, (outcome?, by)))));
            }
            other => return Err(Error::unexpected(&other)),
        }
    }
    Ok(known)
}
