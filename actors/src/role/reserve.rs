//! Divides the reserve of a full disk or memory between users.
//!
//! A full group still accepts captures, releases, deletions, cancellations and freezes. Each leaves a log entry and
//! permanent rows even if it is rejected, so each is charged to its user by its size.
//!
//! - **A share is a part of what is left now.** Every leader, coordinator and participant on a node counts on its own,
//!   and a new leader starts at zero. But whatever one of them lets through shrinks the shares at all others.
//! - **A share cannot be spent at once**, so that the measurements keep up.
//! - **A share of a disk refills quickly, but only while half of the reserve is free.** So a cluster with one user can
//!   finish its holds, and a patient user cannot take the other half. The node decides this, so no failover resets it.
//! - **A share of memory refills slowly, but always**, because only releases and deletions can end that shortage.
//! - **Freezes and retries are counted separately**, so that a user's captures keep neither out.
//!
//! A refusal gives no id an outcome, so none of this is replicated state.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::ids::TransferId;
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::model::{Grant, Operation, REPLIES_LIMIT, Transaction, UserName, VALUE_LIMIT};
use drachma_protocol::time::Time;
use drachma_protocol::wire::codec::Encode;

use super::{FreeSpace, MemoryState};

/// A user's share of a disk is the space that is left for such requests, divided by this.
const DISK_DIVISOR: u64 = 16;
/// A user's share of memory is the free memory times this. Rows go to disk, and only their indexes stay in memory,
/// which take less than a sixtieth of the charge.
const MEMORY_FACTOR: u64 = 8;
/// The share if no memory is free, because only releases and deletions can free any.
const LEAST_MEMORY_SHARE: u64 = 32 << 20;
/// The share if no disk space is left: about a hundred freezes, which fit into the log's preallocated segments.
const LEAST_SHARE: u64 = 128 << 10;
/// The seconds that it takes at least to spend a share.
const SPENDING_SECONDS: u64 = 8;
/// The seconds in which a spent share of a disk refills.
const DISK_REFILL_SECONDS: u64 = 60;
/// The bytes that a share of memory regains in a second. Spending them takes at most half a MiB of memory in an hour.
const MEMORY_REFILL: u64 = LEAST_MEMORY_SHARE / 3_600;
/// The number of admitted transactions whose retries are recognised.
const RECENT_LIMIT: usize = 1_024;
/// The charge for an outcome or an operation beyond its encoding: its row in the history, and the indexes.
const ROW_BYTES: usize = 256;

/// Which requests a group refuses for lack of memory or disk space, and how much of the others it accepts.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Shortage {
    pub pressure: Pressure,
    /// Whether a disk is among the causes.
    pub is_of_disk: bool,
    pub share: Share,
}

/// What one user may spend of a reserve; nothing without pressure.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Share {
    pub bytes: u64,
    /// The bytes that the user regains in a second.
    pub refill: u64,
}

impl Share {
    /// The share that fits into two reserves.
    pub(crate) fn within(self, other: Share) -> Share {
        Share { bytes: self.bytes.min(other.bytes), refill: self.refill.min(other.refill) }
    }
}

/// A user's share of a node's reserves.
pub(crate) fn share_of_node(disk: FreeSpace, memory: Option<MemoryState>) -> Share {
    let of_disk = disk.pressure().is_full().then(|| {
        let bytes = disk.free.saturating_sub(disk.kept_for_freezes()) / DISK_DIVISOR;
        Share { bytes, refill: if disk.free > disk.reserve / 2 { bytes / DISK_REFILL_SECONDS } else { 0 } }
    });
    let of_memory = memory.filter(|memory| memory.is_full).map(|memory| Share {
        bytes: memory.free.saturating_mul(MEMORY_FACTOR).max(LEAST_MEMORY_SHARE),
        refill: MEMORY_REFILL,
    });
    of_disk.into_iter().chain(of_memory).reduce(Share::within).unwrap_or_default()
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Purpose {
    Freeze,
    Retry,
    Other,
}

#[derive(Clone, Copy, Debug, Default)]
struct Spending {
    total: u64,
    /// The second of the last request, and the bytes spent in it.
    second: u64,
    in_second: u64,
}

/// What each user has spent through one role since its group's pressure last changed. Callers without a user count as
/// one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reserve {
    shortage: Shortage,
    spent: BTreeMap<(Option<UserName>, Purpose), Spending>,
    /// The ids that were admitted last, oldest first.
    recent: VecDeque<TransferId>,
}

impl Reserve {
    pub(crate) fn shortage(&self) -> Shortage {
        self.shortage
    }

    pub(crate) fn pressure(&self) -> Pressure {
        self.shortage.pressure
    }

    pub(crate) fn set(&mut self, shortage: Shortage) {
        if shortage.pressure != self.shortage.pressure {
            *self = Reserve::default();
        }
        self.shortage = shortage;
    }

    /// Whether a transaction may enter the log of the group that answers it. Charges its user if so.
    ///
    /// The values that it reads are kept for retries. In memory they are shared with their keys, but snapshots and the
    /// decisions of attempts write them to disk.
    #[inline]
    pub(crate) fn admit(&mut self, transaction: &Transaction, by: &Grant, now: Time) -> bool {
        if !self.pressure().is_full() {
            return true;
        }
        let most_read = |operation: &Operation| match operation {
            Operation::Get(_) if self.shortage.is_of_disk => VALUE_LIMIT,
            Operation::Scan(_) if self.shortage.is_of_disk => REPLIES_LIMIT / 2,
            _ => 0,
        };
        let replies = transaction.operations.iter().map(most_read).sum::<usize>().min(REPLIES_LIMIT);
        self.admit_with(transaction, replies, by, now)
    }

    /// As [`Reserve::admit`], for a participant, which stores no replies.
    pub(crate) fn admit_prepare(&mut self, transaction: &Transaction, by: &Grant, now: Time) -> bool {
        !self.pressure().is_full() || self.admit_with(transaction, 0, by, now)
    }

    /// Whether a cancellation of this encoded size may enter the log. Charges its user if so.
    pub(crate) fn admit_cancel(&mut self, bytes: usize, by: &Grant, now: Time) -> bool {
        match self.pressure() {
            Pressure::None => true,
            Pressure::Full => self.spend(2 * bytes + ROW_BYTES, by, Purpose::Other, now),
            Pressure::Exhausted => false,
        }
    }

    fn admit_with(&mut self, transaction: &Transaction, more: usize, by: &Grant, now: Time) -> bool {
        if self.pressure().refuses(transaction) {
            return false;
        }
        // It is written twice: to the log, and to the history.
        let written = 2 * transaction.encoded_len() + by.encoded_len();
        let rows = ROW_BYTES * (1 + transaction.operations.len());
        let purpose = if transaction.is_freeze() { Purpose::Freeze } else { Purpose::Other };
        let bytes = written + rows + more;
        if !self.spend(bytes, by, purpose, now) {
            return self.recent.contains(&transaction.id) && self.spend(bytes, by, Purpose::Retry, now);
        }
        if self.recent.len() == RECENT_LIMIT {
            self.recent.pop_front();
        }
        self.recent.push_back(transaction.id);
        true
    }

    fn spend(&mut self, bytes: usize, by: &Grant, purpose: Purpose, now: Time) -> bool {
        let Share { bytes: share, refill } = self.shortage.share;
        let second = now.0 / 1_000_000;
        let spent = self.spent.entry((by.user().cloned(), purpose)).or_default();
        if second > spent.second {
            let total = spent.total.saturating_sub(refill.saturating_mul(second - spent.second));
            *spent = Spending { total, second, in_second: 0 };
        }
        let total = spent.total.saturating_add(bytes as u64);
        let in_second = spent.in_second.saturating_add(bytes as u64);
        let fits = total <= share.max(LEAST_SHARE) && in_second <= (share / SPENDING_SECONDS).max(LEAST_SHARE);
        if fits {
            *spent = Spending { total, second, in_second };
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::AccountId;
    use drachma_protocol::model::{Freeze, Key, Naming, ReleaseHold, TxnName, Update, UserRole};
    use drachma_protocol::time::Span;

    use super::*;

    const RESERVE: u64 = 256 << 20;

    fn user(name: &str) -> Grant {
        Grant::new(name.parse().unwrap(), &[UserRole::Manager], None, None).unwrap()
    }

    fn at(seconds: u64) -> Time {
        Time(0) + Span::from_millis(1_000 * seconds)
    }

    fn of(operations: Vec<Operation>) -> Transaction {
        Transaction::new(TransferId(1), Vec::new(), operations)
    }

    fn with_note(transaction: Transaction, bytes: usize) -> Transaction {
        let name: TxnName = "shop:1".parse().unwrap();
        transaction.named(Naming { note: vec![0; bytes].into(), ..name.into() })
    }

    fn release() -> Transaction {
        let release =
            ReleaseHold { id: TransferId(2), pending: TransferId(3), debit: AccountId(1), credit: AccountId(2) };
        of(vec![Operation::Release(release)])
    }

    fn freeze() -> Transaction {
        of(vec![Operation::Update(Update { frozen: Some(Freeze::All), ..Update::of(AccountId(1), 1) })])
    }

    fn shortage(free: u64) -> Shortage {
        let disk = FreeSpace { free, reserve: RESERVE };
        Shortage { pressure: disk.pressure(), is_of_disk: true, share: share_of_node(disk, None) }
    }

    fn reserve(free: u64) -> Reserve {
        let mut reserve = Reserve::default();
        reserve.set(shortage(free));
        reserve
    }

    /// Sends a transaction under new ids until it is refused, and returns the bytes that were admitted.
    fn flood(reserve: &mut Reserve, transaction: &Transaction, by: &Grant, second: u64) -> u64 {
        let mut transaction = transaction.clone();
        let mut bytes = 0;
        loop {
            let newest = reserve.recent.back().map_or(1 << 100, |id| id.0);
            transaction.id = TransferId(newest + 1);
            if !reserve.admit(&transaction, by, at(second)) {
                return bytes;
            }
            bytes += transaction.encoded_len() as u64;
        }
    }

    /// As `flood`, for retries of the last admitted transaction.
    fn repeat(reserve: &mut Reserve, transaction: &Transaction, by: &Grant, second: u64) -> u64 {
        let Some(&id) = reserve.recent.back() else { return 0 };
        let retry = Transaction { id, ..transaction.clone() };
        let admitted = (0..1_000_000).take_while(|_| reserve.admit(&retry, by, at(second))).count();
        (admitted * retry.encoded_len()) as u64
    }

    #[test]
    fn whatever_one_user_sends_for_a_month_the_others_still_get_through() {
        let long_key = Key::new(vec![b'k'; 1_000]).unwrap();
        let floods = [
            with_note(of(Vec::new()), 30_000),
            with_note(freeze(), 30_000),
            with_note(release(), 30_000),
            of(vec![Operation::Delete(long_key.clone()); 30]),
            of(vec![Operation::Get(long_key)]),
        ];
        let greedy = user("greedy");
        for transaction in floods {
            let mut free = RESERVE / 4 * 3 - 1;
            // The groups of one node share its disk, and nothing that they write is ever freed.
            let mut groups = vec![reserve(free); 8];
            for second in (0..60).chain((1..720).map(|hour| hour * 3_600)) {
                let measured = shortage(free);
                for group in &mut groups {
                    group.set(measured);
                    free -= 2 * flood(group, &transaction, &greedy, second);
                    free -= 2 * repeat(group, &transaction, &greedy, second);
                }
            }
            assert!((RESERVE / 4..RESERVE / 2).contains(&free), "{free}");
            for group in &mut groups {
                assert!(group.admit(&release(), &user("honest"), at(720 * 3_600)));
            }
        }
    }

    #[test]
    fn failovers_do_not_give_a_patient_user_the_second_half_of_the_reserve() {
        let by = user("greedy");
        let large = with_note(release(), 30_000);
        let mut free = RESERVE / 4 * 3 - 1;
        for _ in 0..4 {
            let mut leader = reserve(free);
            for hour in 0..100 {
                leader.set(shortage(free));
                free -= 2 * flood(&mut leader, &large, &by, hour * 3_600);
            }
        }
        assert!(free > RESERVE / 3, "{free}");
    }

    #[test]
    fn the_only_user_of_a_full_disk_releases_fifty_thousand_holds_in_five_minutes() {
        let mut free = RESERVE / 4 * 3 - 1;
        let mut reserve = reserve(free);
        let mut bytes = 0;
        for second in 0..300 {
            let admitted = flood(&mut reserve, &release(), &Grant::UNRESTRICTED, second);
            bytes += admitted;
            free -= 2 * admitted;
            reserve.set(shortage(free));
        }
        let count = bytes / Transaction { id: TransferId(1 << 100), ..release() }.encoded_len() as u64;
        assert!(count > 50_000, "{count}");
    }

    #[test]
    fn a_user_can_go_on_freeing_memory_after_its_share_has_shrunk() {
        let short_of_memory = |free| {
            let memory = MemoryState { is_low: true, is_full: true, free, backlog: 0 };
            let share = share_of_node(FreeSpace::UNLIMITED, Some(memory));
            Shortage { pressure: Pressure::Full, is_of_disk: false, share }
        };
        let by = user("shop");
        let key = Key::new(vec![b'k'; 1_000]).unwrap();
        let pop = of(vec![Operation::Get(key.clone()), Operation::Delete(key)]);
        let mut reserve = Reserve::default();
        reserve.set(short_of_memory(64 << 20));
        reserve.set(short_of_memory(0));
        let popped: u64 = (0..20).map(|second| flood(&mut reserve, &pop, &by, second)).sum();
        assert!(popped > 10 << 20, "reads are not charged: {popped}");
        assert!(flood(&mut reserve, &pop, &by, 21) > 0);
    }

    #[test]
    fn a_spent_share_leaves_room_for_freezes_and_retries() {
        let by = user("shop");
        let mut reserve = reserve(RESERVE / 2);
        let spent = [0, 1, 20].map(|second| flood(&mut reserve, &release(), &by, second));
        assert!(spent[0] > 0 && spent[1] == spent[0] && spent[2] == spent[0], "an eighth in each second: {spent:?}");
        for second in 21..30 {
            flood(&mut reserve, &release(), &by, second);
        }
        assert_eq!(flood(&mut reserve, &release(), &by, 3_600), 0);
        assert!(!reserve.admit_cancel(300, &by, at(3_600)));
        assert!(repeat(&mut reserve, &release(), &by, 3_600) > 0);
        assert!(reserve.admit(&freeze(), &by, at(3_600)));

        reserve.set(Shortage::default());
        assert!(reserve.admit(&with_note(release(), 200_000), &by, at(3_600)));
    }

    #[test]
    fn a_disk_without_any_space_takes_a_hundred_freezes_of_each_user() {
        let mut reserve = reserve(0);
        let freeze = Transaction { id: TransferId(1 << 100), ..with_note(freeze(), 300) };
        for by in [user("greedy"), user("honest"), Grant::UNRESTRICTED] {
            let count = flood(&mut reserve, &freeze, &by, 0) / freeze.encoded_len() as u64;
            assert!((100..110).contains(&count), "{count}");
            assert!(!reserve.admit(&freeze, &by, at(86_400)));
        }
        assert!(!reserve.admit(&release(), &user("other"), at(0)) && !reserve.admit_cancel(1, &user("other"), at(0)));
    }

    #[test]
    fn cancellations_and_the_values_read_are_charged() {
        let by = user("greedy");
        let mut small = reserve(RESERVE / 8 + 1);
        let cancelled = (0..1_000).take_while(|_| small.admit_cancel(384, &by, at(0))).count();
        assert_eq!(cancelled, 128);

        let read = of(vec![Operation::Get(Key::new("large").unwrap())]);
        let mut large = reserve(RESERVE / 2);
        assert_eq!((0..1_000).take_while(|_| large.admit(&read, &by, at(0))).count(), 4, "two are retries");
    }

    #[test]
    fn the_scarcer_resource_sets_the_share() {
        let memory = |is_full, free| Some(MemoryState { is_low: true, is_full, free, backlog: 0 });
        let full_disk = FreeSpace { free: RESERVE / 2, reserve: RESERVE };
        assert_eq!(share_of_node(FreeSpace::UNLIMITED, memory(false, 1 << 20)), Share::default());
        assert_eq!(share_of_node(FreeSpace::UNLIMITED, memory(true, 25 << 20)).bytes, 200 << 20);
        assert_eq!(share_of_node(FreeSpace::UNLIMITED, memory(true, 0)).bytes, 32 << 20);
        assert_eq!(share_of_node(full_disk, memory(true, 0)), Share { bytes: 6 << 20, refill: 0 });
    }

    #[test]
    fn a_large_record_is_new_work_whatever_its_operations() {
        for transaction in [of(Vec::new()), release(), freeze()] {
            let admits = |bytes| reserve(RESERVE / 2).admit(&with_note(transaction.clone(), bytes), &user("a"), at(0));
            assert_eq!([32_700, 32_768].map(admits), [true, false]);
        }
    }
}
