//! Transfers between accounts 1 to N: uniform, zipfian or with hot accounts, within a group or across groups,
//! individually or in batches.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::model::{Account, Outcome, Transfer};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;

use crate::distributions::{Zipfian, exponential, scrambled_zipfian};
use crate::{Observation, Operation, Workload};

/// The code that marks a transfer as a hold: the client only reserves the amount.
pub const HOLD_CODE: u16 = 2;

/// How often an account is drawn again to find one in the wanted group; after that the last draw is used.
const TRIES: usize = 64;

/// How accounts are drawn. Zipfian distributions differ, so name the one used with every result.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Distribution {
    /// Each as often as any other.
    #[default]
    Uniform,
    /// Zipfian with exponent 0.99, not scrambled: account 1 is the most frequent (12.9 % with 1,000 accounts), then
    /// account 2. Takes eight bytes per account.
    Zipfian,
    /// YCSB's scrambled zipfian with exponent 0.99: the hottest account has 3.78 % of the draws for any number of
    /// accounts.
    ScrambledZipfian,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Amounts {
    /// Uniform from 1 to [`Settings::largest_amount`].
    Uniform,
    /// Exponential with this mean, at least 1: the usual mean is 10,000.
    Exponential(u64),
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Ids {
    #[default]
    Random,
    /// Sequential from [`Settings::first_id`] on. The ranges of the clients of a cluster must not overlap.
    Sequential,
    /// The time of [`Transfers::set_time`] in the upper 48 bits, the rest random but increasing within a stream, as in
    /// the client library.
    ByTime,
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// Accounts 1 to this number exist. At least two.
    pub accounts: u64,
    /// The distribution of the accounts that are not hot.
    pub distribution: Distribution,
    pub amounts: Amounts,
    pub ids: Ids,
    pub first_id: u128,
    /// The number of transfers per operation of [`Transfers::batch`].
    pub batch: u64,
    /// Percentage of operations that read an account instead.
    pub reads_percent: u64,
    /// The number of hot accounts; zero for none.
    pub hot: u64,
    /// Percentage of draws that hit a hot account.
    pub hot_percent: u64,
    /// Amounts are uniform from 1 to this number.
    pub largest_amount: u64,
    /// Percentage of transfers to another group. If missing, it results from the draw of the accounts.
    pub across_percent: Option<u64>,
    /// Percentage of transfers with the id of an earlier one under a different debit account, which is allowed: an id
    /// is unique per debit account.
    pub shared_id_percent: u64,
    /// Percentage of transfers with the code [`HOLD_CODE`].
    pub pending_percent: u64,
    /// The currency.
    pub ledger: u32,
    /// The code of the other transfers.
    pub code: u16,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            accounts: 10_000,
            distribution: Distribution::Uniform,
            amounts: Amounts::Uniform,
            ids: Ids::Random,
            first_id: 1,
            batch: 1,
            reads_percent: 0,
            hot: 0,
            hot_percent: 0,
            largest_amount: 1,
            across_percent: None,
            shared_id_percent: 0,
            pending_percent: 0,
            ledger: 1,
            code: 1,
        }
    }
}

/// An endless stream of transfers.
#[derive(Clone, Debug)]
pub struct Transfers {
    settings: Settings,
    map: ShardMap,
    rng: Rng,
    zipfian: Option<Zipfian>,
    ids_generated: u128,
    // The time for `Ids::ByTime`, in milliseconds, and the last id that was derived from it.
    time: u64,
    last_time_id: u128,
    // The last id with its debit account, if the id was new.
    fresh: Option<(TransferId, AccountId)>,
}

impl Transfers {
    /// The transfers determined by `seed`.
    ///
    /// # Panics
    /// If there are fewer than two accounts, or the largest amount is zero.
    pub fn new(settings: Settings, map: ShardMap, seed: u64) -> Transfers {
        assert!(settings.accounts >= 2, "a transfer has two sides");
        assert!(settings.largest_amount > 0, "an amount is not zero");
        let zipfian = (settings.distribution == Distribution::Zipfian).then(|| Zipfian::new(settings.accounts));
        let rng = Rng::new(seed);
        Transfers { settings, map, rng, zipfian, ids_generated: 0, time: 0, last_time_id: 0, fresh: None }
    }

    /// Another client's stream with the same settings. Its sequential ids begin at `first_id`.
    #[must_use]
    pub fn for_other_client(&self, seed: u64, first_id: u128) -> Transfers {
        let settings = Settings { first_id, ..self.settings.clone() };
        let map = self.map.clone();
        let zipfian = self.zipfian.clone();
        let rng = Rng::new(seed);
        Transfers { settings, map, rng, zipfian, ids_generated: 0, time: 0, last_time_id: 0, fresh: None }
    }

    /// Sets the time for [`Ids::ByTime`], in milliseconds since any fixed point. It should not go back.
    pub fn set_time(&mut self, milliseconds: u64) {
        self.time = milliseconds;
    }

    pub fn batch(&mut self, size: u64) -> Vec<Transfer> {
        (0..size).map(|_| self.draw()).collect()
    }

    pub fn draw(&mut self) -> Transfer {
        let debit = self.account();
        let credit = self.credit_for(debit);
        self.between(debit, credit)
    }

    /// The next transfer whose debit account belongs to group `debit` and whose credit account belongs to another group
    /// if `across`, otherwise to the same one. For building batches. Draws any transfer if there are no such accounts.
    pub fn draw_in(&mut self, debit: GroupId, across: bool) -> Transfer {
        let mut from = self.account();
        let mut to = self.account();
        for _ in 0..TRIES {
            let owner = self.map.owner_of(from);
            if from != to && owner == Some(debit) && (owner != self.map.owner_of(to)) == across {
                break;
            }
            from = self.account();
            to = self.account();
        }
        if from == to {
            to = self.other_than(from);
        }
        self.between(from, to)
    }

    /// Draws an account; hot ones are more frequent.
    pub fn account(&mut self) -> AccountId {
        let Settings { accounts, hot, hot_percent, .. } = self.settings;
        if hot == 0 || !self.rng.chance(hot_percent) {
            let drawn = match (self.settings.distribution, &self.zipfian) {
                (Distribution::Zipfian, Some(zipfian)) => zipfian.draw(&mut self.rng),
                (Distribution::ScrambledZipfian, _) => scrambled_zipfian(&mut self.rng, accounts),
                _ => self.rng.below(accounts),
            };
            return AccountId(u128::from(drawn + 1));
        }
        // Hot accounts are spread over the whole range of ids, so that every group has some.
        let step = (accounts / hot).max(1);
        AccountId(u128::from((self.rng.below(hot) * step) % accounts + 1))
    }

    /// Whether the two sides belong to different groups.
    pub fn is_across(&self, transfer: &Transfer) -> bool {
        self.map.owner_of(transfer.debit) != self.map.owner_of(transfer.credit)
    }

    fn credit_for(&mut self, debit: AccountId) -> AccountId {
        let Some(percent) = self.settings.across_percent else { return self.other_than(debit) };
        let across = self.rng.chance(percent);
        let mut credit = self.other_than(debit);
        for _ in 0..TRIES {
            if (self.map.owner_of(credit) != self.map.owner_of(debit)) == across {
                break;
            }
            credit = self.other_than(debit);
        }
        credit
    }

    fn other_than(&mut self, account: AccountId) -> AccountId {
        for _ in 0..TRIES {
            let other = self.account();
            if other != account {
                return other;
            }
        }
        AccountId(account.0 % u128::from(self.settings.accounts) + 1)
    }

    fn between(&mut self, debit: AccountId, credit: AccountId) -> Transfer {
        let Settings { pending_percent, code, .. } = self.settings;
        let is_reserved = pending_percent > 0 && self.rng.chance(pending_percent);
        Transfer {
            id: self.id_for(debit),
            debit,
            credit,
            amount: u128::from(self.amount()),
            ledger: self.settings.ledger,
            code: if is_reserved { HOLD_CODE } else { code },
            ..Transfer::default()
        }
    }

    fn amount(&mut self) -> u64 {
        match self.settings.amounts {
            Amounts::Uniform => self.rng.below(self.settings.largest_amount) + 1,
            Amounts::Exponential(mean) => exponential(&mut self.rng, mean).max(1),
        }
    }

    fn new_id(&mut self) -> TransferId {
        self.ids_generated += 1;
        TransferId(match self.settings.ids {
            Ids::Random => self.rng.next_u128(),
            Ids::Sequential => self.settings.first_id + self.ids_generated - 1,
            Ids::ByTime => {
                let drawn = u128::from(self.time) << 80 | self.rng.next_u128() >> 48;
                self.last_time_id = drawn.max(self.last_time_id + 1);
                self.last_time_id
            }
        })
    }

    fn id_for(&mut self, debit: AccountId) -> TransferId {
        // An id is shared only once, so that it never returns to its first account.
        match self.fresh.take() {
            Some((id, first)) if first != debit && self.rng.chance(self.settings.shared_id_percent) => id,
            _ => {
                let id = self.new_id();
                self.fresh = Some((id, debit));
                id
            }
        }
    }
}

impl Workload for Transfers {
    fn next(&mut self) -> Option<Operation> {
        let Settings { reads_percent, batch, .. } = self.settings;
        let is_read = reads_percent > 0 && self.rng.chance(reads_percent);
        Some(if is_read { Operation::Read(self.account()) } else { Operation::Transfers(self.batch(batch)) })
    }

    fn on_result(&mut self, _observed: &Observation) {}
}

/// Checks the totals of accounts after all writes have ended: each must be the initial total, plus all committed
/// transfers, plus possibly some of unknown outcome. `transfers` are all that were requested, with their final
/// outcomes. Accounts that are in only one of the two lists are ignored.
///
/// # Errors
/// The first account whose totals are too low or too high.
pub fn check<'a>(
    opening: &[Account],
    closing: &[Account],
    transfers: impl IntoIterator<Item = (&'a Transfer, Option<Outcome>)>,
) -> Result<(), String> {
    // For each account: minimum and maximum of the debits, and of the credits.
    let mut moved: BTreeMap<AccountId, [(u128, u128); 2]> = BTreeMap::new();
    for (transfer, outcome) in transfers {
        let sure = if outcome == Some(Outcome::Committed) { transfer.amount } else { 0 };
        let most = if matches!(outcome, Some(Outcome::Rejected(_))) { 0 } else { transfer.amount };
        for (side, account) in [transfer.debit, transfer.credit].into_iter().enumerate() {
            let (lower, upper) = &mut moved.entry(account).or_default()[side];
            *lower = lower.saturating_add(sure);
            *upper = upper.saturating_add(most);
        }
    }
    for before in opening {
        let Some(after) = closing.iter().find(|account| account.id == before.id) else { continue };
        let [debits, credits] = moved.get(&before.id).copied().unwrap_or_default();
        let sides = [
            ("debits", before.debits_posted, after.debits_posted, debits),
            ("credits", before.credits_posted, after.credits_posted, credits),
        ];
        for (side, initial, last, (least, most)) in sides {
            let grown = last.checked_sub(initial);
            if !grown.is_some_and(|grown| (least..=most).contains(&grown)) {
                let id = before.id;
                return Err(format!("{side} of account {id}: {initial}, then {last}; {least} to {most} more expected"));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use drachma_protocol::placement::layout::{AccountRange, Layout};

    use super::*;

    fn map() -> ShardMap {
        let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
        ShardMap::new(Layout::Range(vec![range(1, 50), range(51, 100)]), vec![GroupId(1), GroupId(2)])
    }

    fn transfers(settings: Settings) -> Transfers {
        Transfers::new(Settings { accounts: 100, ..settings }, map(), 7)
    }

    #[test]
    fn a_seed_determines_the_transfers() {
        let draw = |seed| {
            let mut stream = Transfers::new(Settings { accounts: 100, ..Settings::default() }, map(), seed);
            (0..50).map(|_| stream.draw()).collect::<Vec<_>>()
        };
        assert_eq!(draw(3), draw(3));
        assert_ne!(draw(3), draw(4));
    }

    #[test]
    fn sides_differ_and_amounts_keep_to_their_range() {
        let mut stream = transfers(Settings { largest_amount: 3, ..Settings::default() });
        let drawn: Vec<Transfer> = (0..500).map(|_| stream.draw()).collect();
        assert!(drawn.iter().all(|t| t.debit != t.credit && (1..=100).contains(&t.debit.0)));
        let amounts: BTreeSet<u128> = drawn.iter().map(|t| t.amount).collect();
        assert_eq!(amounts, BTreeSet::from([1, 2, 3]));
    }

    #[test]
    fn the_share_across_groups_is_kept() {
        for (percent, expected) in [(0, 0..=0), (100, 1000..=1000), (50, 400..=600)] {
            let mut stream = transfers(Settings { across_percent: Some(percent), ..Settings::default() });
            let across = (0..1000).filter(|_| {
                let transfer = stream.draw();
                stream.is_across(&transfer)
            });
            let across = across.count();
            assert!(expected.contains(&across), "{across} of 1000 at {percent} %");
        }
    }

    #[test]
    fn hot_accounts_are_drawn_more_often() {
        let mut stream = transfers(Settings { hot: 2, hot_percent: 90, ..Settings::default() });
        let hot = (0..1000).filter(|_| [1, 51].contains(&stream.account().0)).count();
        assert!(hot > 850, "{hot} of 1000");
    }

    #[test]
    fn the_percentage_of_holds_matches_the_setting() {
        let mut stream = transfers(Settings { pending_percent: 30, ..Settings::default() });
        let reserved = stream.batch(1000).iter().filter(|transfer| transfer.code == HOLD_CODE).count();
        assert!((250..350).contains(&reserved), "{reserved} of 1000");
    }

    #[test]
    fn draw_in_debits_the_requested_group() {
        let mut stream = transfers(Settings::default());
        for across in [false, true] {
            for _ in 0..100 {
                let transfer = stream.draw_in(GroupId(2), across);
                assert_eq!(map().owner_of(transfer.debit), Some(GroupId(2)));
                assert_eq!(stream.is_across(&transfer), across);
            }
        }
    }

    #[test]
    fn an_id_is_shared_only_under_another_debit_account() {
        let mut stream = transfers(Settings { shared_id_percent: 50, ..Settings::default() });
        let drawn: Vec<Transfer> = (0..500).map(|_| stream.draw()).collect();
        let ids: BTreeSet<_> = drawn.iter().map(|t| t.id).collect();
        let keys: BTreeSet<_> = drawn.iter().map(|t| (t.id, t.debit)).collect();
        assert!(ids.len() < 400, "{} ids", ids.len());
        assert_eq!(keys.len(), drawn.len());
    }

    #[test]
    fn zipfian_accounts_prefer_the_first_and_scrambled_ones_another() {
        let hottest = |distribution| {
            let mut stream = transfers(Settings { distribution, ..Settings::default() });
            let mut counts = [0u32; 101];
            for _ in 0..10_000 {
                counts[stream.account().0 as usize] += 1;
            }
            let (account, count) = counts.into_iter().enumerate().max_by_key(|(_, count)| *count).unwrap();
            (account, count / 100)
        };
        // With 100 accounts, the first one has 19 % in an unscrambled distribution.
        assert!(matches!(hottest(Distribution::Zipfian), (1, 18..=20)), "{:?}", hottest(Distribution::Zipfian));
        let (account, percent) = hottest(Distribution::ScrambledZipfian);
        assert!(account != 1 && (3..=6).contains(&percent), "{account} has {percent} %");
        assert!(hottest(Distribution::Uniform).1 <= 1);
    }

    #[test]
    fn exponential_amounts_have_their_mean_and_are_never_zero() {
        let mut stream = transfers(Settings { amounts: Amounts::Exponential(10_000), ..Settings::default() });
        let amounts: Vec<u128> = (0..10_000).map(|_| stream.draw().amount).collect();
        let mean = amounts.iter().sum::<u128>() / 10_000;
        assert!((9_500..11_000).contains(&mean), "{mean}");
        assert!(amounts.iter().all(|amount| *amount > 0));
    }

    #[test]
    fn ids_are_sequential_or_grow_with_time_as_asked() {
        let mut stream = transfers(Settings { ids: Ids::Sequential, first_id: 7, ..Settings::default() });
        assert_eq!(stream.batch(3).iter().map(|t| t.id.0).collect::<Vec<_>>(), [7, 8, 9]);
        let mut stream = transfers(Settings { ids: Ids::ByTime, ..Settings::default() });
        let mut ids = Vec::new();
        for time in 1000..1100 {
            stream.set_time(time);
            ids.extend(stream.batch(5).iter().map(|t| t.id.0));
        }
        assert!(ids.is_sorted_by(|a, b| a < b));
        assert!((1098..=1099).contains(&(ids[499] >> 80)));
    }

    #[test]
    fn operations_are_batches_and_reads_in_their_shares() {
        let mut stream = transfers(Settings { batch: 8, reads_percent: 25, ..Settings::default() });
        let drawn: Vec<Operation> = (0..1000).filter_map(|_| stream.next()).collect();
        let reads = drawn.iter().filter(|operation| matches!(operation, Operation::Read(_))).count();
        assert!((200..300).contains(&reads), "{reads}");
        let full = |operation: &Operation| !matches!(operation, Operation::Transfers(batch) if batch.len() != 8);
        assert!(drawn.iter().all(full));
    }

    fn account(id: u128, debits: u128, credits: u128) -> Account {
        Account { id: AccountId(id), debits_posted: debits, credits_posted: credits, ..Account::default() }
    }

    #[test]
    fn account_totals_must_match_the_outcomes_of_the_transfers() {
        let transfer = |amount| Transfer { debit: AccountId(1), credit: AccountId(2), amount, ..Transfer::default() };
        let rejected = Some(Outcome::Rejected(drachma_protocol::model::Reason::ExceedsCredits));
        let requested = [(transfer(5), Some(Outcome::Committed)), (transfer(3), None), (transfer(50), rejected)];
        let check_totals = |debits, credits| {
            let opening = [account(1, 0, 10), account(2, 0, 10)];
            let closing = [account(1, debits, 10), account(2, 0, credits)];
            check(&opening, &closing, requested.iter().map(|(transfer, outcome)| (transfer, *outcome)))
        };
        assert_eq!(check_totals(5, 15), Ok(()));
        assert_eq!(check_totals(8, 18), Ok(()), "the unknown one may have taken effect");
        assert!(check_totals(4, 15).is_err(), "a committed transfer is missing");
        assert!(check_totals(9, 15).is_err(), "more was debited than ever requested");
        assert!(check_totals(5, 65).is_err(), "a rejected transfer was credited");
    }
}
