//! Operator queries: pages of accounts and transfers, transactions in doubt, and digests. For totals, see
//! [`totals`](super::totals).

use drachma_protocol::ids::{ShardId, TxnId};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::operator::{
    AccountsCall, AccountsPage, IN_DOUBT_BYTES, InDoubtPage, InDoubtRow, KeysCall, KeysPage, OutcomesPage, PageCall,
    PostedDigest, PostedPage, ShardStatus, ShardsPage,
};
use drachma_protocol::model::{Action, BATCH_LIMIT, Operation, PostedTransfer, REPLIES_LIMIT, Transaction};
use drachma_protocol::wire::codec::Encode;
use xxhash_rust::xxh3::Xxh3;

use crate::commit::bundles::HeldItem;
use crate::digest::DigestSum;
use crate::history::{History, ROW_DISK_BYTES};
use crate::section::SectionRow;
use crate::shards::accounts::Residence;
use crate::shards::{AccountRef, keys, moves};
use crate::state::LedgerView;
use crate::users::UserNumber;

/// Maximum number of rows in a response, so that it fits a frame and takes a limited time.
const PAGE_LIMIT: usize = BATCH_LIMIT;

/// Maximum number of accounts examined for one page.
const SCAN_LIMIT: usize = 16_384;

/// Maximum number of transactions in doubt in a response.
const IN_DOUBT_LIMIT: usize = 1000;

/// Maximum number of transactions in doubt whose actions are included in a response.
const ACTIONS_LIMIT: usize = 100;

/// A position of an account has its shard in the upper bits, and the position within the shard below.
const SHARD_SHIFT: u32 = 32;

/// The postings that count among those at a page's positions, each with its position and user; and the next page's
/// position.
fn postings(history: &History, call: &PageCall) -> (impl Iterator<Item = (u64, PostedTransfer, UserNumber)>, u64) {
    let log = history.posted();
    let next = call.from.saturating_add(u64::from(call.limit).min(PAGE_LIMIT as u64)).min(log.len()).max(call.from);
    let rows = log.rows(call.from..next);
    (rows.filter_map(|(at, row)| Some((at, row.counted(at, history.row_owners())?, row.by))), next)
}

/// What a target knows of a bundled item: the transfers at its own accounts.
fn known_part(item: &HeldItem) -> Action {
    if !item.is_payment {
        return item.legs[0].transfer.into();
    }
    let transfers = item.legs.iter().map(|leg| Operation::Transfer(leg.transfer));
    Transaction::new(item.txn.id, Vec::new(), transfers.collect()).into()
}

impl LedgerView<'_> {
    /// A page of accounts, shard by shard, in the order of creation. Positions contain the shard in their upper 32
    /// bits, so always continue at `next`. A page may be shorter than the limit, or even empty, and still have a next
    /// one.
    pub fn accounts_page(self, call: &AccountsCall) -> AccountsPage {
        let mut page = AccountsPage { accounts: Vec::new(), next: None, applied: self.state.clock.applied };
        let Ok(shard) = u16::try_from(call.from >> SHARD_SHIFT) else { return page };
        let from = AccountRef { shard: ShardId(shard), position: call.from as u32 };
        let limit = (call.limit as usize).min(PAGE_LIMIT);
        for (looked_at, (place, row)) in self.state.shards.accounts_from(from).enumerate() {
            if page.accounts.len() == limit || looked_at == SCAN_LIMIT {
                page.next = Some(u64::from(place.shard.0) << SHARD_SHIFT | u64::from(place.position));
                break;
            }
            let reserved = self.state.shards.is_reserved(row.id);
            if row.residence != Residence::Departed && (row.has_posted || !call.changed) && (call.reserved || !reserved)
            {
                page.accounts.push(self.state.shards.scope(None).account(place));
            }
        }
        page
    }

    /// A page of posted transfers, in order: at most [`BATCH_LIMIT`].
    pub fn posted_page(self, call: &PageCall) -> PostedPage {
        let state = self.state;
        let log = self.state.history.posted();
        let (counted, next) = postings(&self.state.history, call);
        let (rows, by) = counted.map(|(_, posted, by)| (posted, state.users.name(by).cloned())).unzip();
        PostedPage { rows, by, total: log.len(), applied: state.clock.applied, next, epoch: self.map().epoch }
    }

    pub fn shards_page(self) -> ShardsPage {
        let shards = &self.state.shards;
        let map = self.map().clone();
        let status = |shard: ShardId| {
            let generation = moves::generation_of(shards, shard)?;
            let (size, keys) = shards.own().size(shard)?;
            let rows = self.state.history.rows_of(shard);
            let Capacity { accounts, key_bytes, .. } = size;
            let disk_bytes = size.disk_bytes().saturating_add(rows.saturating_mul(ROW_DISK_BYTES));
            let key_bytes = key_bytes - keys * keys::KEY_OVERHEAD as u64;
            Some(ShardStatus { shard, generation, accounts, keys, key_bytes, rows, disk_bytes })
        };
        let shards = map.shards_of(shards.group()).into_iter().filter_map(status).collect();
        ShardsPage { map, shards, applied: self.state.clock.applied }
    }

    pub fn outcomes_page(self, ids: &[TxnId]) -> OutcomesPage {
        let state = self.state;
        let found = ids.iter().map(|txn| {
            let found = state.history.outcome_by(*txn);
            found.map_or((None, None), |(outcome, by)| (Some(outcome), state.users.name(by).cloned()))
        });
        let (outcomes, by) = found.unzip();
        OutcomesPage { outcomes, applied: state.applied(), by }
    }

    /// A digest of the postings that count in a range of at most [`BATCH_LIMIT`] positions; `rows` is the number of
    /// positions.
    pub fn posted_digest(self, call: &PageCall) -> PostedDigest {
        let mut hash = Xxh3::new();
        let mut bytes = Vec::new();
        let (counted, next) = postings(&self.state.history, call);
        for (position, posted, _) in counted {
            bytes.clear();
            (position, posted).encode(&mut bytes);
            hash.update(&bytes);
        }
        PostedDigest {
            digest: hash.digest128(),
            rows: next - call.from,
            total: self.state.history.posted().len(),
            applied: self.state.clock.applied,
        }
    }

    /// A page of keys, shard by shard, in order, limited by the size of a response.
    pub fn keys_page(self, call: &KeysCall) -> KeysPage {
        let mut page = KeysPage { rows: Vec::new(), next: None, applied: self.state.clock.applied };
        let limit = (call.limit as usize).min(PAGE_LIMIT);
        let mut bytes = 0;
        for (shard, key, entry) in keys::from(&self.state.shards, call.shard, call.from.as_ref()) {
            bytes += entry.row_bytes(key);
            if page.rows.len() == limit || bytes > REPLIES_LIMIT {
                page.next = Some((shard, key.clone()));
                break;
            }
            page.rows.push((key.clone(), entry.clone()));
        }
        page
    }

    /// Transactions that are in doubt or wait to be prepared: at most 1,000, the oldest first.
    pub fn in_doubt_page(self) -> InDoubtPage {
        let mut held: Vec<_> = self.state.commits.participations().collect();
        held.sort_by_key(|held| held.since.date);
        let held = held.into_iter().take(IN_DOUBT_LIMIT).map(|held| InDoubtRow {
            txn: held.txn,
            attempt: held.attempt,
            since: held.since.date,
            waiting: held.waiting.is_some(),
            groups: held.participants.groups().collect(),
            action: Some(held.action.clone()),
        });
        let bundles = &self.state.commits.bundles;
        let bundled = bundles.items().take(IN_DOUBT_LIMIT).map(|(vote, item)| InDoubtRow {
            txn: item.txn,
            attempt: vote.id.as_attempt(),
            since: vote.at.date,
            waiting: false,
            groups: vec![vote.id.home, vote.id.target],
            action: Some(known_part(item)),
        });

        let mut rows: Vec<InDoubtRow> = held.chain(bundled).collect();
        rows.sort_by_key(|row| row.since);
        rows.truncate(IN_DOUBT_LIMIT);

        // Drop the actions that do not fit into the response.
        let mut budget = IN_DOUBT_BYTES;
        for (at, row) in rows.iter_mut().enumerate() {
            let wanted = row.action.as_ref().filter(|_| at < ACTIONS_LIMIT);
            match wanted.and_then(|action| budget.checked_sub(action.encoded_len())) {
                Some(left) => budget = left,
                None => row.action = None,
            }
        }

        InDoubtPage {
            rows,
            total: (self.state.commits.held_len() + bundles.held_len()) as u64,
            waiting: self.state.admission.queue().len() as u64,
            date: self.state.clock.date,
            contended: self.contended(),
        }
    }

    /// A short summary of what is in progress.
    pub fn summary(self) -> Vec<(&'static str, String)> {
        vec![
            ("applied", self.state.clock.applied.to_string()),
            ("date", format!("{} us since 1970", self.state.clock.date.0)),
            ("in doubt", self.state.commits.prepared_len().to_string()),
            ("in bundles", self.state.commits.bundles.held_len().to_string()),
            ("coordinated", self.state.commits.records_len().to_string()),
            ("waiting", self.state.admission.queue().len().to_string()),
        ]
    }

    /// Adds everything except the accounts to a digest.
    pub(crate) fn digest_all_but_accounts(self, sum: &mut DigestSum) {
        self.state.shards.digest_all_but_accounts(sum);
        sum.add(self.state.history.sum());
        sum.add(self.state.replies.sum());
        sum.add(self.state.moves.sum());
        sum.add(self.state.catalog.digest());
        self.state.users.digest(sum);
        self.state.commits.digest(sum);
        for (position, waiter) in self.state.admission.queue().iter() {
            waiter.digest(*position, sum);
        }
        for fence in &self.state.admission.fences.all() {
            SectionRow::digest(fence, sum);
        }
        let arrivals = self.state.admission.queue().arrivals();
        self.state.clock.digest(arrivals, self.state.capacity, self.map().epoch, sum);
    }
}
