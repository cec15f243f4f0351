//! Shards and accounts that arrive from other groups: their balances and values do not follow from this group's
//! transactions.

use drachma_ledger::Ledger;
use drachma_protocol::ids::{ShardId, TxnId};
use drachma_protocol::message::command::{Command, Entry, EntryContent};
use drachma_protocol::message::moves::MoveCommand;
use drachma_protocol::message::operator::{AccountsCall, KeysCall};
use drachma_protocol::wire::codec::to_vec;

use super::{LogReplay, apply_entry};

/// Accounts or keys per page.
const PAGE: u32 = 4096;

impl LogReplay {
    /// Loads the shards and accounts that arrive with the next entry, as they are before its other commands change
    /// them.
    pub(super) fn load_arrivals(&mut self, entry: &Entry) {
        let EntryContent::Commands(commands) = &entry.content else { return };
        let is_end = |command: &&Command| matches!(command, Command::Move(MoveCommand::End(_)));
        let ends: Vec<Command> = commands.iter().filter(is_end).cloned().collect();
        if ends.is_empty() {
            return;
        }

        // Apply only the ends of the moves, to a copy of the ledger.
        let mut after = self.ledger.clone();
        apply_entry(&mut after, to_vec(&Entry { content: EntryContent::Commands(ends), ..entry.clone() }));
        let group = self.genesis.group;
        for shard in after.view().map().shards_of(group) {
            let before = self.ledger.view().map().ownership(shard);
            if before.is_some_and(|ownership| ownership.owner != group) {
                self.arrived.insert(shard, self.next_slot());
                self.load_keys(&after, shard);
            }
            if before != after.view().map().ownership(shard) {
                self.load_accounts(&after, shard);
            }
        }
        let holds = after.view().pending_transfers().into_iter();
        self.holds.extend(holds.map(|hold| (TxnId::from(&hold.transfer), hold.transfer)));
    }

    fn load_accounts(&mut self, ledger: &Ledger, shard: ShardId) {
        // The upper half of a position is the shard.
        let mut next = Some(u64::from(shard.0) << 32);
        while let Some(from) = next.filter(|from| from >> 32 == u64::from(shard.0)) {
            let page = ledger.view().accounts_page(&AccountsCall { from, limit: PAGE, changed: true, reserved: false });
            for account in page.accounts {
                if ledger.locations().shard_of(account.id) == Some(shard)
                    && self.ledger.locations().shard_of(account.id).is_none()
                {
                    self.arrived_accounts.insert(account.id, self.next_slot());
                    self.accounts.insert(account.id, account);
                }
            }
            next = page.next;
        }
    }

    fn load_keys(&mut self, ledger: &Ledger, shard: ShardId) {
        let map = &self.genesis.map;
        self.keys.retain(|key, _| map.shard_of_key(key) != shard);
        let mut next = Some(None);
        while let Some(from) = next {
            let page = ledger.view().keys_page(&KeysCall { shard, from, limit: PAGE });
            let rows = page.rows.into_iter().filter(|(key, _)| map.shard_of_key(key) == shard);
            self.keys.extend(rows.map(|(key, entry)| (key, entry.value)));
            next = page.next.filter(|(of, _)| *of == shard).map(|(_, key)| Some(key));
        }
    }
}
