//! Accounts by shard, in creation order.

use std::hint::black_box;

use drachma_protocol::ids::{AccountId, ShardId, Slot};
use drachma_protocol::model::{Account, AccountControls, Flags, OPENING};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{wire_struct, wire_tags};
use smallvec::SmallVec;

use super::{AccountRef, Shard, Shards};
use crate::Genesis;
use crate::collections::usage::UsageByUser;
use crate::digest::DigestSum;
use crate::section::InvalidRow;

/// The result of looking up an account id.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AccountLookup {
    /// The account exists in this group.
    Local(AccountRef),
    /// The id belongs to this group, but there is no such account.
    NotFound,
    /// The id belongs to another group: either its birth shard is there, or the account has moved there.
    Remote,
    /// The id is outside all ranges, so the account can never exist.
    Unowned,
}

impl AccountLookup {
    /// Whether the id belongs to this group.
    pub(crate) fn is_own(self) -> bool {
        matches!(self, AccountLookup::Local(_) | AccountLookup::NotFound)
    }
}

/// The change of one side of an account, its debits or its credits.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct SideChange {
    /// The increase of posted and pending together.
    pub(crate) grows: u128,
    /// The increase of posted.
    pub(crate) posts: u128,
    /// The decrease of posted and pending together: the part of a pending amount that is not posted.
    pub(crate) frees: u128,
}

wire_struct!(SideChange { grows, posts, frees });

impl SideChange {
    /// The change by a transfer that is posted at once.
    pub(crate) fn of(amount: u128) -> SideChange {
        SideChange { grows: amount, posts: amount, frees: 0 }
    }

    pub(crate) fn is_none(&self) -> bool {
        *self == SideChange::default()
    }

    /// The sum of both; `None` if it does not fit.
    pub(crate) fn checked_add(self, other: SideChange) -> Option<SideChange> {
        Some(SideChange {
            grows: self.grows.checked_add(other.grows)?,
            posts: self.posts.checked_add(other.posts)?,
            frees: self.frees.checked_add(other.frees)?,
        })
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Balances {
    pub(crate) debits_pending: u128,
    pub(crate) debits_posted: u128,
    pub(crate) credits_pending: u128,
    pub(crate) credits_posted: u128,
}

/// How a row belongs to its shard.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Residence {
    /// The account is in its birth shard.
    Native,
    /// It has moved here from another shard.
    MovedIn,
    /// It has left. The row has no balances, and keeps its position in case the account returns.
    Departed,
}

/// The status that snapshots and copies store with each account.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AccountRowStatus {
    /// No transfer was posted to the account.
    Unused,
    /// Some transfer was.
    Posted,
    /// The account has left.
    Departed,
}
wire_tags!(AccountRowStatus { 1 => Unused, 2 => Posted, 3 => Departed });

/// The user data of an account, without the padding that would push its row beyond 128 bytes.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct UserData(u128, u64, u32);

/// An account and the group's bookkeeping for it, except for its [controls](super::controls). It fits in two cache
/// lines.
#[derive(Clone)]
#[repr(align(64))]
pub(crate) struct AccountRow {
    pub(crate) id: AccountId,
    pub(crate) balances: Balances,
    user_data: UserData,
    pub(crate) ledger: u32,
    pub(crate) code: u16,
    pub(crate) flags: Flags,
    /// Whether the account has in-doubt or waiting operations, which `admission` knows.
    pub(crate) busy: bool,
    /// Whether any transfer was posted here since the account was opened.
    pub(crate) has_posted: bool,
    pub(crate) residence: Residence,
    /// False only if the account has no controls and is not overdrawn. It saves lookups, and is not part of the
    /// replicated state.
    pub(crate) is_updated: bool,
    /// The slot of the last change ([`versions`](super::versions)). Not part of the replicated state.
    pub(crate) version: Slot,
}

const _: () = assert!(size_of::<AccountRow>() == 128);

/// The number of a row's [words](AccountRow::words).
pub(super) const WORDS: usize = 8;

impl AccountRow {
    /// An account whose last change was at slot `version`.
    pub(crate) fn new(account: Account, version: Slot) -> AccountRow {
        let Account { id, ledger, code, flags, user_data_128, user_data_64, user_data_32, .. } = account;
        let Account { debits_pending, debits_posted, credits_pending, credits_posted, .. } = account;
        AccountRow {
            id,
            balances: Balances { debits_pending, debits_posted, credits_pending, credits_posted },
            user_data: UserData(user_data_128, user_data_64, user_data_32),
            ledger,
            code,
            flags,
            busy: false,
            has_posted: false,
            is_updated: account.controls != AccountControls::default() || account.overdraft() > 0,
            residence: Residence::Native,
            version,
        }
    }

    /// The row of a snapshot or a copy in `shard`.
    pub(super) fn stored(
        map: &ShardMap,
        shard: ShardId,
        (account, status): (Account, AccountRowStatus),
        version: Slot,
    ) -> AccountRow {
        let residence = match status {
            AccountRowStatus::Departed => Residence::Departed,
            _ if map.shard_of(account.id) == Some(shard) => Residence::Native,
            _ => Residence::MovedIn,
        };
        AccountRow { has_posted: status == AccountRowStatus::Posted, residence, ..AccountRow::new(account, version) }
    }

    /// The row that the account leaves behind.
    pub(super) fn departed(&self) -> AccountRow {
        let account = Account { id: self.id, ledger: self.ledger, ..Account::default() };
        AccountRow { residence: Residence::Departed, ..AccountRow::new(account, self.version) }
    }

    pub(crate) fn status(&self) -> AccountRowStatus {
        match self.residence {
            Residence::Departed => AccountRowStatus::Departed,
            _ if self.has_posted => AccountRowStatus::Posted,
            _ => AccountRowStatus::Unused,
        }
    }

    /// Validates a row from a snapshot or a copy: only ordinary accounts move, and they leave no balance behind.
    pub(super) fn is_valid(&self, map: &ShardMap) -> bool {
        let can_move = || map.shard_of(self.id).is_some() && !map.layout.is_reserved(self.id);
        match self.residence {
            Residence::Native => true,
            Residence::MovedIn => can_move(),
            Residence::Departed => can_move() && self.balances == Balances::default() && !self.is_updated,
        }
    }

    /// Whether it is the row of this account, and the account is here.
    fn is_live(&self, account: AccountId) -> bool {
        self.id == account && self.residence != Residence::Departed
    }

    /// The account as clients see it, with these controls.
    pub(crate) fn account(&self, controls: AccountControls) -> Account {
        let AccountRow { id, ledger, code, flags, .. } = *self;
        let UserData(user_data_128, user_data_64, user_data_32) = self.user_data;
        let Balances { debits_pending, debits_posted, credits_pending, credits_posted } = self.balances;
        Account {
            id,
            ledger,
            code,
            flags,
            user_data_128,
            user_data_64,
            user_data_32,
            debits_pending,
            debits_posted,
            credits_pending,
            credits_posted,
            controls,
        }
    }

    /// The replicated fields as numbers, for [packing](super::frozen). Those that change most have the lowest bits.
    pub(super) fn words(&self) -> [u128; WORDS] {
        let AccountRow {
            id,
            balances: Balances { debits_pending, debits_posted, credits_pending, credits_posted },
            user_data: UserData(user_data_128, user_data_64, user_data_32),
            ledger,
            code,
            flags,
            busy: _,
            is_updated: _,
            has_posted,
            residence,
            version: _,
        } = *self;
        let data = (u128::from(user_data_32) << 64) | u128::from(user_data_64);
        let bits = u16::from_le_bytes([((residence as u8) << 1) | u8::from(has_posted), flags.bits()]);
        let rest = (u128::from(ledger) << 32) | (u128::from(code) << 16) | u128::from(bits);
        [id.0, debits_pending, debits_posted, credits_pending, credits_posted, user_data_128, data, rest]
    }

    /// The row with these [words](AccountRow::words).
    pub(super) fn from_words(words: [u128; WORDS]) -> AccountRow {
        let [id, debits_pending, debits_posted, credits_pending, credits_posted, user_data_128, data, rest] = words;
        AccountRow {
            id: AccountId(id),
            balances: Balances { debits_pending, debits_posted, credits_pending, credits_posted },
            user_data: UserData(user_data_128, data as u64, (data >> 64) as u32),
            ledger: (rest >> 32) as u32,
            code: (rest >> 16) as u16,
            flags: Flags::from_bits((rest >> 8) as u8),
            busy: false,
            is_updated: false,
            has_posted: rest & 1 == 1,
            residence: [Residence::Native, Residence::MovedIn, Residence::Departed][usize::from(rest as u8 >> 1)],
            version: Slot(0),
        }
    }

    /// Whether any money has moved or is pending here since the account was opened. Never true for a reserved account.
    pub(crate) fn has_activity(&self) -> bool {
        self.has_posted || self.balances.debits_pending > 0 || self.balances.credits_pending > 0
    }
}

/// Adds the row at a position to a digest, except for derived data.
pub(crate) fn digest(
    shard: ShardId,
    position: u32,
    (account, status): &(Account, AccountRowStatus),
    sum: &mut DigestSum,
) {
    sum.row(b'a', &[account, &shard, &position, status]);
}

/// Accounts per chunk, the unit of packing after a snapshot. Smaller chunks make changes cheaper, larger ones
/// snapshots.
pub(super) const CHUNK: usize = 32;

impl Shards {
    /// Creates an account whose id is [`NotFound`](AccountLookup::NotFound), in the entry at `slot`.
    pub(crate) fn create(&mut self, account: Account, slot: Slot) {
        let shard = self.map.shard_of(account.id).expect("an id that was not found belongs to a shard of this group");
        self.add_ledger(account.ledger);
        insert(self, shard, account, slot.next());
    }

    /// Loads the index buckets of accounts together, and finds the likely row of each without reading it.
    pub(crate) fn likely_rows(&self, accounts: &[AccountId]) -> impl Iterator<Item = Option<AccountRef>> {
        black_box(accounts.iter().fold(0, |all, account| all | self.index.peek(account)));
        let is_here = move |number| self.has(AccountRef::from_number(number));
        accounts.iter().map(move |account| self.index.find(account, is_here).map(AccountRef::from_number))
    }

    /// Looks up pairs of accounts. It makes several passes over them, so that their cache misses overlap.
    pub(crate) fn lookup_all(&self, pairs: &[[AccountId; 2]], found: &mut Vec<[AccountLookup; 2]>) {
        let accounts = pairs.as_flattened();
        let mut likely: SmallVec<Option<AccountRef>, 64> = SmallVec::new();
        likely.extend(self.likely_rows(accounts));

        // Load these rows, by reading one field in each of their cache lines.
        let ends = |row: &AccountRow| row.balances.debits_pending as u64 | u64::from(row.busy);
        black_box(likely.iter().flatten().fold(0, |all, place| all | ends(self.row(*place))));

        // Confirm each guess, or fall back to a full lookup.
        let lookup = |at: usize| match likely[at] {
            Some(place) if self.row(place).is_live(accounts[at]) => AccountLookup::Local(place),
            _ => self.lookup(accounts[at]),
        };
        found.extend((0..pairs.len()).map(|pair| [lookup(2 * pair), lookup(2 * pair + 1)]));
    }

    pub(super) fn find_account(&self, account: AccountId) -> Option<AccountRef> {
        // The index also has departed rows, and the accounts of shards that have left, or are arriving.
        let is_match = |number| {
            let place = AccountRef::from_number(number);
            self.own.get(place.shard).and_then(|shard| shard.at(place.position)).is_some_and(|row| row.is_live(account))
        };
        self.index.find(&account, is_match).map(AccountRef::from_number)
    }

    /// Looks up an id. Reserved accounts, such as homes of names, are [`NotFound`](AccountLookup::NotFound) in their
    /// group.
    pub(crate) fn lookup(&self, account: AccountId) -> AccountLookup {
        // Homes of names are never in the index, so avoid the cache miss.
        if !account.is_name_home()
            && let Some(place) = self.find_account(account)
        {
            return AccountLookup::Local(place);
        }
        // The home of an account's names is where that account is, or would be created.
        let anchor = account.anchor();
        if anchor != account && self.find_account(anchor).is_some() {
            return AccountLookup::NotFound;
        }

        // An account that has moved away must not look missing, or it could be created a second time.
        let anchor = planted!(Bug::HomeAtBirthShard => account, else anchor);
        let has_left =
            |shard: &Shard| planted!(Bug::DepartedIsMissing => false, else shard.moved.moved_out.contains(&anchor));
        match self.map.shard_of(account).map(|shard| self.own.get(shard)) {
            Some(Some(shard)) if !has_left(shard) => AccountLookup::NotFound,
            Some(_) => AccountLookup::Remote,
            None => AccountLookup::Unowned,
        }
    }

    pub(crate) fn is_reserved(&self, account: AccountId) -> bool {
        self.map.layout.is_reserved(account)
    }

    pub(crate) fn row(&self, place: AccountRef) -> &AccountRow {
        self.own.get(place.shard).expect(SHARD_IS_LOCAL).accounts.at(place.position as usize)
    }

    pub(crate) fn row_mut(&mut self, place: AccountRef) -> &mut AccountRow {
        row_mut(&mut self.own.0, place)
    }

    /// Records that the entry at `slot` changes an account.
    pub(crate) fn touch(&mut self, place: AccountRef, slot: Slot) {
        self.row_mut(place).version = slot.next();
    }

    /// The number of accounts, including reserved ones, but not those that have left.
    pub(crate) fn accounts(&self) -> usize {
        self.accounts.all
    }

    /// The number of accounts that clients can use.
    pub(crate) fn client_accounts(&self) -> u64 {
        self.accounts.by_ledger.total() as u64
    }

    /// All rows from `place` on, including departed ones, shard by shard, in the order of creation.
    pub(crate) fn accounts_from(&self, place: AccountRef) -> impl Iterator<Item = (AccountRef, &AccountRow)> {
        self.own.iter().skip_while(move |(id, _)| *id < place.shard).flat_map(move |(id, shard)| {
            let start = if id == place.shard { place.position } else { 0 };
            let rows = shard.accounts.from(start as usize).zip(start..);
            rows.map(move |(row, position)| (AccountRef { shard: id, position }, row))
        })
    }
}

fn insert(shards: &mut Shards, id: ShardId, account: Account, version: Slot) {
    assert!(!has_id(shards, id, account.id), "an account is created only once");
    push(shards, id, AccountRow::new(account, version), account.controls);
}

/// Appends a row to a shard that has none of its account.
pub(super) fn push(shards: &mut Shards, id: ShardId, row: AccountRow, controls: AccountControls) -> AccountRef {
    let account = row.id;
    let is_reserved = shards.is_reserved(row.id);
    let shard = shards.own.get_mut(id).expect("accounts are created in the shards of this group");
    let is_live = row.residence != Residence::Departed;
    shards.accounts.all += usize::from(is_live);
    if is_live && !is_reserved {
        shards.accounts.by_ledger.add(Some(&row.ledger), 1);
        shard.ledger_accounts.add(Some(&row.ledger), 1);
    }
    shard.moved.add(&shards.map, id, &row);
    let position = u32::try_from(shard.accounts.push(row)).expect("a shard has fewer than 2^32 accounts");
    shard.controls.set(position as usize, controls);
    shard.has_reserved_account |= is_reserved;
    let place = AccountRef { shard: id, position };
    if !is_reserved {
        shards.index.insert(&account, place.number());
    }
    place
}

/// The row of an account in a shard of this group, even if the account has left.
pub(super) fn row_in(shards: &Shards, id: ShardId, account: AccountId) -> Option<AccountRef> {
    let shard = shards.own.get(id)?;
    let is_match = |number| {
        let place = AccountRef::from_number(number);
        place.shard == id && shard.has_at(place.position, account)
    };
    shards.index.find(&account, is_match).map(AccountRef::from_number)
}

impl Shard {
    /// Its accounts, without the reserved one.
    pub(super) fn client_accounts(&self) -> u64 {
        self.ledger_accounts.total() as u64
    }

    /// Its accounts, with the reserved one.
    pub(super) fn live(&self) -> usize {
        self.accounts.len() - self.moved.departed
    }

    fn at(&self, position: u32) -> Option<&AccountRow> {
        ((position as usize) < self.accounts.len()).then(|| self.accounts.at(position as usize))
    }

    /// Whether the row at this position is that of an account, even if it has left.
    pub(super) fn has_at(&self, position: u32, account: AccountId) -> bool {
        self.at(position).is_some_and(|row| row.id == account)
    }
}

const SHARD_IS_LOCAL: &str = "a shard does not leave while anything refers to its accounts";

fn has_id(shards: &Shards, shard: ShardId, account: AccountId) -> bool {
    if shards.is_reserved(account) {
        shards.own.get(shard).is_some_and(|shard| shard.has_reserved_account)
    } else {
        shards.find_account(account).is_some()
    }
}

pub(super) fn row_mut(shards: &mut [Option<Shard>], place: AccountRef) -> &mut AccountRow {
    let shard = shards[usize::from(place.shard.0)].as_mut().expect(SHARD_IS_LOCAL);
    let position = place.position as usize;
    if shard.accounts.is_shared(position) {
        shard.frozen_copies.pack(position);
    }
    shard.accounts.at_mut(position)
}

/// A row of a snapshot: the shard, the account, and its status. Within a shard, rows are in the order of creation.
pub(crate) type SnapshotRow = (ShardId, Account, AccountRowStatus);

impl Shards {
    /// Whether a reference points to an existing account.
    pub(crate) fn has(&self, place: AccountRef) -> bool {
        self.own.get(place.shard).is_some_and(|shard| (place.position as usize) < shard.accounts.len())
    }
}

/// The number of a group's accounts that clients can use, by ledger.
pub(crate) fn by_ledger(shards: &Shards) -> &UsageByUser<u32> {
    &shards.accounts.by_ledger
}

/// The greatest id of an opening account. Opening accounts exist from the bootstrap on, so the history does not record
/// their creation.
pub(crate) fn opening(shards: &Shards) -> u64 {
    shards.accounts.opening
}

/// The credits of an account before its first posting.
pub(crate) fn initial_credits(shards: &Shards, account: AccountId) -> u128 {
    if (1..=u128::from(opening(shards))).contains(&account.0) { shards.accounts.initial_balance } else { 0 }
}

/// Takes the number and the balance of the opening accounts from the genesis, because snapshots do not store them.
pub(crate) fn set_opening(shards: &mut Shards, genesis: &Genesis) {
    shards.accounts.opening = genesis.accounts;
    shards.accounts.initial_balance = genesis.initial_balance;
}

pub(super) fn create_opening_accounts(shards: &mut Shards, genesis: &Genesis) {
    set_opening(shards, genesis);
    let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
    let credits_posted = genesis.initial_balance;
    let template = Account { ledger: OPENING.0, code: OPENING.1, flags, credits_posted, ..Account::default() };
    match &genesis.map.layout {
        Layout::Hash(_) if !genesis.map.owners.contains(&genesis.group) => {}
        Layout::Hash(_) => {
            for number in 1..=u128::from(genesis.accounts) {
                let id = AccountId(number);
                let shard = genesis.map.shard_of(id).expect("in hash mode every id has a shard");
                if shards.own().has(shard) {
                    insert(shards, shard, Account { id, ..template }, Slot(0));
                }
            }
        }
        Layout::Range(ranges) => {
            for shard in genesis.map.shards_of(genesis.group) {
                // In range mode there is one range per shard. Configuration loading checks that they are disjoint.
                let range = ranges[usize::from(shard.0)];
                for number in range.first.0.max(1)..=range.last.0.min(u128::from(genesis.accounts)) {
                    insert(shards, shard, Account { id: AccountId(number), ..template }, Slot(0));
                }
            }
        }
    }

    // Each shard's reserved account takes the matching debits, so that the books balance.
    for shard in genesis.map.shards_of(genesis.group) {
        let id = ShardMap::reserved(shard);
        let accounts = shards.own.get(shard).map_or(0, |shard| shard.accounts.len()) as u128;
        let debits = accounts.checked_mul(genesis.initial_balance);
        let debits_posted = debits.expect("the opening balances of a shard fit 128 bits");
        insert(shards, shard, Account { id, ledger: 1, code: 1, debits_posted, ..Account::default() }, Slot(0));
    }
}

/// Loads the next row of a snapshot, taken before `slot`, and adds it to a digest.
pub(crate) fn load(shards: &mut Shards, row: SnapshotRow, slot: Slot, sum: &mut DigestSum) -> Result<(), InvalidRow> {
    let (shard, account, status) = row;
    if !shards.own().has(shard) {
        return Err("an account in a shard of another group");
    }
    let row = AccountRow::stored(&shards.map, shard, (account, status), slot);
    let is_twice = status != AccountRowStatus::Departed && has_id(shards, shard, account.id);
    if !row.is_valid(&shards.map) || is_twice || row_in(shards, shard, account.id).is_some() {
        return Err("an account in a shard that cannot have it, or twice");
    }
    let place = push(shards, shard, row, account.controls);
    digest(shard, place.position, &(account, status), sum);
    Ok(())
}
