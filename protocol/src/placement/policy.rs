//! The settings of balancing and repair, which operators change with `drachma cluster placement set`, and the cooldown
//! of moved shards.

use crate::ids::GroupId;
use crate::planted::planted;
use crate::time::{Date, Span};
use crate::wire::codec::{wire_struct, wire_tags};

const SECOND: u64 = 1_000_000;
const DAY: u64 = 86_400 * SECOND;
/// How often a shard's cooldown doubles at most: an hour becomes 43 days.
const DOUBLINGS_LIMIT: u8 = 10;

/// What the placer does about uneven load.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BalanceMode {
    /// Nothing.
    Off,
    /// It shows what it would move.
    Advise,
    /// It moves leaders and shards.
    On,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SettingUnit {
    /// The index of one of these words.
    Choice(&'static [&'static str]),
    /// Microseconds. Both bounds are allowed.
    Duration { least: u64, most: u64 },
    /// A percentage. Both bounds are allowed.
    Percent { least: u64, most: u64 },
}

macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $tag:literal $variant:ident $field:ident: $unit:expr, $default:expr;)+) => {
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub enum Setting {
            $($(#[doc = $doc])+ $variant,)+
        }
        wire_tags!(Setting { $($tag => $variant),+ });

        impl Setting {
            /// Its name on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Setting::$variant => stringify!($field)),+ }
            }

            /// Its allowed values.
            pub fn unit(self) -> SettingUnit {
                match self { $(Setting::$variant => $unit),+ }
            }
        }

        /// The value of each [`Setting`].
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub struct Policy {
            $($field: u64,)+
        }
        wire_struct!(Policy { $($field),+ });

        impl Default for Policy {
            fn default() -> Policy {
                Policy { $($field: $default),+ }
            }
        }

        impl Policy {
            /// The value of a setting, in its [unit](Setting::unit).
            pub fn get(&self, setting: Setting) -> u64 {
                match setting { $(Setting::$variant => self.$field),+ }
            }

            /// Changes a setting. Returns false, and changes nothing, if its unit does not allow the value.
            pub fn set(&mut self, setting: Setting, value: u64) -> bool {
                let is_allowed = setting.unit().allows(value);
                if is_allowed {
                    match setting { $(Setting::$variant => self.$field = value),+ }
                }
                is_allowed
            }
        }
    };
}

settings! {
    /// See [`BalanceMode`].
    1 Balance balance: SettingUnit::Choice(&["off", "advise", "on"]), 1;
    /// Whether a dead node is replaced from the spares.
    2 Repair repair: SettingUnit::Choice(&["off", "on"]), 1;
    /// The interval between a node's load reports.
    3 ReportEvery report_every: SettingUnit::Duration { least: SECOND / 20, most: 60 * SECOND }, 5 * SECOND;
    /// The period: how long a group must be overloaded before its shards move.
    4 SkewFor skew_for: SettingUnit::Duration { least: SECOND / 10, most: DAY }, 60 * SECOND;
    /// A group is overloaded if its thread is at least this busy, and its load is above `skew_above`.
    5 BusyAbove busy_above: SettingUnit::Percent { least: 0, most: 100 }, 50;
    /// The load, relative to the mean of all groups, above which a busy group is overloaded.
    6 SkewAbove skew_above: SettingUnit::Percent { least: 100, most: 1000 }, 125;
    /// How long a node must have been up before balancing involves its groups.
    7 UpFor up_for: SettingUnit::Duration { least: 0, most: DAY }, 300 * SECOND;
    /// How long balancing leaves a moved shard or leader alone; see [`Cooldown`].
    8 RestFor rest_for: SettingUnit::Duration { least: SECOND / 10, most: 30 * DAY }, 3600 * SECOND;
    /// The silence after which a node is dead.
    9 DeadAfter dead_after: SettingUnit::Duration { least: SECOND / 2, most: 30 * DAY }, 600 * SECOND;
    /// No copy begins that would fill a disk beyond this.
    10 DiskLimit disk_limit: SettingUnit::Percent { least: 0, most: 100 }, 80;
    /// A copy is cancelled once a disk is filled beyond this, or beyond `disk_limit` if that is higher.
    11 DiskCancel disk_cancel: SettingUnit::Percent { least: 0, most: 100 }, 90;
}

impl SettingUnit {
    /// Whether a setting of this kind may have the value.
    pub fn allows(self, value: u64) -> bool {
        match self {
            SettingUnit::Choice(words) => value < words.len() as u64,
            SettingUnit::Duration { least, most } | SettingUnit::Percent { least, most } => {
                (least..=most).contains(&value)
            }
        }
    }
}

impl Policy {
    /// What the placer does about uneven load.
    pub fn balance(&self) -> BalanceMode {
        match self.balance {
            0 => BalanceMode::Off,
            1 => BalanceMode::Advise,
            _ => BalanceMode::On,
        }
    }

    /// Whether dead nodes are replaced.
    pub fn repairs(&self) -> bool {
        self.repair != 0
    }

    /// The value of a setting that is a duration.
    pub fn span(&self, setting: Setting) -> Span {
        Span(self.get(setting))
    }
}

/// The period after a shard's move in which balancing leaves it alone, so that an unsteady load cannot send it back and
/// forth.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Cooldown {
    /// The date of the move.
    pub since: Date,
    /// The group that the shard has left.
    pub from: GroupId,
    /// How often [`Setting::RestFor`] is doubled.
    pub doublings: u8,
}
wire_struct!(Cooldown { since, from, doublings });

impl Cooldown {
    /// The cooldown of a shard that moves `from` one group `to` another. It doubles if the shard returns, or moves on
    /// before twice its last cooldown is over, because it may be circling through three groups.
    pub fn after(last: Option<Cooldown>, (from, to): (GroupId, GroupId), now: Date, policy: &Policy) -> Cooldown {
        let doublings = last.map_or(0, |last| {
            let is_oscillating = last.from == to || now < last.since + Span(last.length(policy).0.saturating_mul(2));
            last.doublings.saturating_add(is_oscillating.into()).min(DOUBLINGS_LIMIT)
        });
        Cooldown { since: now, from, doublings }
    }

    /// The date from which balancing may move the shard again.
    pub fn end(self, policy: &Policy) -> Date {
        planted!(Bug::NoRest => self.since, else self.since + self.length(policy))
    }

    fn length(self, policy: &Policy) -> Span {
        Span(policy.rest_for.saturating_mul(1 << self.doublings.min(DOUBLINGS_LIMIT)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cooldown_doubles_when_a_shard_returns_or_circles() {
        let policy = Policy::default();
        let hour = 3600 * SECOND;
        // For moves given as (hour, from, to): the cooldown after each, in hours.
        let cooldowns = |moves: &[(u64, u16, u16)]| {
            let mut last = None;
            let cooldown = |(at, from, to): &(u64, u16, u16)| {
                let cooldown = Cooldown::after(last, (GroupId(*from), GroupId(*to)), Date(at * hour), &policy);
                last = Some(cooldown);
                cooldown.end(&policy).0 / hour - at
            };
            moves.iter().map(cooldown).collect::<Vec<_>>()
        };
        assert_eq!(cooldowns(&[(0, 1, 2), (100, 2, 1), (200, 1, 2), (300, 2, 3)]), [1, 2, 4, 4]);
        assert_eq!(cooldowns(&[(0, 1, 2), (1, 2, 3), (3, 3, 1), (7, 1, 2)]), [1, 2, 4, 8]);
    }

    #[test]
    fn a_setting_only_takes_the_values_of_its_unit() {
        for (setting, _) in Setting::ALL {
            let mut policy = Policy::default();
            assert!(setting.unit().allows(policy.get(*setting)), "{}", setting.name());
            assert!(!policy.set(*setting, u64::MAX) && policy == Policy::default());
        }
        let mut policy = Policy::default();
        assert_eq!((policy.balance(), policy.repairs()), (BalanceMode::Advise, true));
        assert!(policy.set(Setting::Balance, 2) && policy.set(Setting::Repair, 0));
        assert_eq!((policy.balance(), policy.repairs()), (BalanceMode::On, false));
    }
}
