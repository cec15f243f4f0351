//! The kinds of damage that disks suffer at any time, and how much of it a run has.

use std::collections::BTreeSet;

use drachma_protocol::rng::Rng;

use crate::draw::pick;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum DamageSite {
    /// A file of history rows.
    Rows,
    /// A file of attributes, or a run of ids.
    Indexes,
    Snapshots,
    /// The log before its last summary.
    Log,
    /// The log after its last summary.
    Tail,
    Summary,
    /// The second copy of a promise.
    Promises,
    Map,
    Identity,
}

impl DamageSite {
    /// Every site, with its name in reports.
    pub const ALL: [(DamageSite, &str); 9] = [
        (DamageSite::Rows, "in rows"),
        (DamageSite::Indexes, "in an index"),
        (DamageSite::Snapshots, "in a snapshot"),
        (DamageSite::Log, "in the log"),
        (DamageSite::Tail, "in the log's tail"),
        (DamageSite::Summary, "in the summary"),
        (DamageSite::Promises, "in a promise"),
        (DamageSite::Map, "in a map"),
        (DamageSite::Identity, "in an identity"),
    ];
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum DamageKind {
    Flip,
    Zeros,
    /// A block has bytes that belong elsewhere.
    Misdirected,
    /// A page, chunk or record was never written, or a small file not replaced.
    LostWrite,
    /// The end of a file is gone.
    Truncated,
    Missing,
    /// Reads of a block fail.
    ReadError,
}

impl DamageKind {
    /// Every kind, with its name in reports.
    pub const ALL: [(DamageKind, &str); 7] = [
        (DamageKind::Flip, "flipped bit"),
        (DamageKind::Zeros, "zeroed block"),
        (DamageKind::Misdirected, "misdirected block"),
        (DamageKind::LostWrite, "lost write"),
        (DamageKind::Truncated, "truncated file"),
        (DamageKind::Missing, "missing file"),
        (DamageKind::ReadError, "read error"),
    ];
}

#[derive(Clone, Debug, Default)]
pub struct BitRotOptions {
    /// Mean time between two rounds of damage in microseconds, if there are any. A round may hit all replicas of a
    /// group.
    pub gap: Option<u64>,
    /// The files that may be damaged.
    pub sites: BTreeSet<DamageSite>,
    /// The ways in which they may be damaged.
    pub kinds: BTreeSet<DamageKind>,
    /// Once in the run, every copy of a page, an entry or a snapshot is destroyed.
    pub destroys: bool,
    /// Further damage leaves only a copy of an entry that its replica does not know to be chosen. Only on request,
    /// because it stops the group again and again.
    pub leaves_last_copy: bool,
    /// The time in which a scrubber reads everything, in microseconds.
    pub scrub_every: u64,
}

impl BitRotOptions {
    /// Draws the options. Half of the runs have only some sites or kinds, and so more of each.
    pub fn draw(rng: &mut Rng) -> BitRotOptions {
        let gap = pick(rng, &[500_000, 1_500_000, 1_500_000, 4_000_000]);
        BitRotOptions {
            gap: rng.chance(95).then_some(gap),
            sites: draw_subset(rng, &DamageSite::ALL),
            kinds: draw_subset(rng, &DamageKind::ALL),
            destroys: rng.chance(15),
            leaves_last_copy: false,
            scrub_every: pick(rng, &[1_000_000, 3_000_000, 6_000_000]),
        }
    }
}

fn draw_subset<T: Copy + Ord>(rng: &mut Rng, all: &[(T, &str)]) -> BTreeSet<T> {
    let share = pick(rng, &[50, 100]);
    let (required, _) = pick(rng, all);
    all.iter().map(|(item, _)| *item).filter(|item| rng.chance(share) || *item == required).collect()
}
