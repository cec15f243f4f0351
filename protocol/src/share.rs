//! Fair sharing of limited resources between users: queue capacity, connections, memory and storage.
//!
//! A user may hold `2 * free² / limit`, where `free` is the capacity that remains after its request. So a user alone
//! gets half, and greedy users that follow get 19, 9, 5 and 3 percent. The square matters: if each got half of the
//! rest, seven users would fill a queue of 64, and thirty would use up a gigabyte. The rule needs no setting and no
//! list of users.
//!
//! - A user above its share gets no more. It only [loses](eviction_victim) what it can simply acquire again.
//! - While one unit is free, a user that holds nothing gets it.
//! - Ordinary requests never exceed the limit. A reserve lies beyond it, for the work that must always get through.

/// A limited resource as one user sees it. All numbers have the same unit, which should be the true cost.
#[derive(Clone, Copy, Debug)]
pub struct Pool {
    /// The capacity for all users together.
    pub limit: usize,
    /// The amount in use, including `own`. It may exceed the limit.
    pub used: usize,
    /// The amount that this user holds. Anonymous callers have `None`, and are only bound by the limit.
    pub own: Option<usize>,
}

impl Pool {
    /// The limit plus the reserve, which adds an eighth.
    pub const fn ceiling(limit: usize) -> usize {
        limit.saturating_add(limit.div_ceil(8))
    }

    /// Adds the reserve for a backup, a freeze or an operator. They share it by the same rule, except that a first
    /// request only has to fit.
    #[must_use]
    pub fn with_reserve(self, is_essential: bool) -> Pool {
        if !is_essential {
            return self;
        }
        Pool { limit: Pool::ceiling(self.limit), own: self.own.filter(|own| *own > 0), ..self }
    }

    /// Whether the user may take `more` for a request in progress.
    #[inline]
    pub fn admits(self, more: usize) -> bool {
        self.admits_by(2, more)
    }

    /// Whether the user may store `more`. A full queue drains, but stored data stays, and half of a machine is too much
    /// to keep free. So a user alone gets 88 percent, and no user is refused while an eighth stays free.
    #[inline]
    pub fn admits_stored(self, more: usize) -> bool {
        self.admits_by(64, more)
    }

    #[inline]
    fn admits_by(self, factor: u128, more: usize) -> bool {
        let Some(free) = self.limit.checked_sub(self.used.saturating_add(more)) else { return more == 0 };
        let Some(own) = self.own else { return true };
        let wanted = own.saturating_add(more) as u128;
        // The last term is `wanted <= factor * free² / limit`, without the division.
        more == 0 || wanted == 1 || wanted * self.limit as u128 <= (free as u128).pow(2).saturating_mul(factor)
    }
}

/// Chooses whom to evict when a user that holds `own` units finds the resource full: the largest holder, unless the two
/// would only swap ranks. This is for long-lived resources, such as connections.
pub fn eviction_victim<H>(holders: impl IntoIterator<Item = (H, usize)>, own: usize) -> Option<H> {
    let (holder, most) = holders.into_iter().max_by_key(|(_, places)| *places)?;
    (most > own + 1).then_some(holder)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets a new user take all that it can get, and returns that.
    fn grab(limit: usize, used: &mut usize, is_essential: bool) -> usize {
        let mut own = 0;
        for more in std::iter::once(1).chain((0..32).rev().map(|bit| 1 << bit)) {
            if (Pool { limit, used: *used, own: Some(own) }).with_reserve(is_essential).admits(more) {
                own += more;
                *used += more;
            }
        }
        own
    }

    #[test]
    fn a_user_alone_gets_half_and_a_hundred_greedy_users_leave_room() {
        let mut used = 0;
        let shares: Vec<usize> = (0..101).map(|_| grab(100_000_000, &mut used, false)).collect();
        let percents: Vec<usize> = shares[..5].iter().map(|share| share / 1_000_000).collect();
        assert_eq!(percents, [50, 19, 9, 5, 3]);
        assert!(shares[100] > 5_000, "{}", shares[100]);
    }

    #[test]
    fn any_number_of_users_leave_the_reserve_and_a_greedy_operator_leaves_most_of_it() {
        let mut used = 0;
        for _ in 0..2_000 {
            grab(1_024, &mut used, false);
        }
        assert_eq!(used, 1_024);
        assert_eq!([true, true, false].map(|is_essential| grab(1_024, &mut used, is_essential)), [20, 15, 0]);
    }

    #[test]
    fn a_user_alone_stores_88_percent() {
        let pool = Pool { limit: 100, used: 0, own: Some(0) };
        assert!(pool.admits_stored(88) && !pool.admits_stored(89));
    }

    #[test]
    fn callers_without_a_user_have_only_the_limit_and_taking_nothing_is_always_allowed() {
        let pool = Pool { limit: 10, used: 4, own: None };
        assert_eq!([6, 7, usize::MAX].map(|more| pool.admits(more)), [true, false, false]);
        for used in [9, 11] {
            assert!(Pool { limit: 10, used, own: Some(used) }.admits(0));
        }
        assert!(Pool { limit: usize::MAX, used: 0, own: Some(0) }.with_reserve(true).admits(2));
    }
}
