//! The kinds of damage that disks suffer at any time, and how much of it a run has.

use std::collections::BTreeSet;

use drachma_protocol::rng::Rng;

use crate::draw::pick;

/// What is damaged.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Place {
    /// A file of history rows.
    Rows,
    /// A file of attributes, or a run of ids.
    Indexes,
    /// A snapshot or its twin.
    Snapshots,
    /// The log before its last summary.
    Log,
    /// The log after it.
    Tail,
    /// The summary of the log.
    Summary,
    /// The second copy of a promise.
    Promises,
    /// A copy of the cluster map.
    Map,
    /// A copy of the directory's identity.
    Identity,
}

impl Place {
    /// Every place, with its name in reports.
    pub const ALL: [(Place, &str); 9] = [
        (Place::Rows, "in rows"),
        (Place::Indexes, "in an index"),
        (Place::Snapshots, "in a snapshot"),
        (Place::Log, "in the log"),
        (Place::Tail, "in the log's tail"),
        (Place::Summary, "in the summary"),
        (Place::Promises, "in a promise"),
        (Place::Map, "in a map"),
        (Place::Identity, "in an identity"),
    ];
}

/// How it is damaged.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Manner {
    /// A bit flips.
    Flip,
    /// A block has zeros.
    Zeros,
    /// A block has bytes that belong elsewhere.
    Misdirected,
    /// A page, chunk or record was never written, or a small file not replaced.
    LostWrite,
    /// The end of a file is gone.
    Truncated,
    /// A file is gone.
    Missing,
    /// Reads of a block fail.
    ReadError,
}

impl Manner {
    /// Every manner, with its name in reports.
    pub const ALL: [(Manner, &str); 7] = [
        (Manner::Flip, "flipped bit"),
        (Manner::Zeros, "zeroed block"),
        (Manner::Misdirected, "misdirected block"),
        (Manner::LostWrite, "lost write"),
        (Manner::Truncated, "truncated file"),
        (Manner::Missing, "missing file"),
        (Manner::ReadError, "read error"),
    ];
}

/// The damage of a run.
#[derive(Clone, Debug, Default)]
pub struct DecayOptions {
    /// Mean time between two strikes in microseconds, if there are any. A strike may hit all replicas of a group.
    pub gap: Option<u64>,
    /// Where they hit.
    pub places: BTreeSet<Place>,
    /// How they hit.
    pub manners: BTreeSet<Manner>,
    /// One strike takes every copy of a unit.
    pub destroys: bool,
    /// Further strikes leave only a copy of an entry that its replica does not know to be chosen. Only on request, because they
    /// stop their group again and again.
    pub leaves_last_copy: bool,
    /// The time in which a scrubber reads everything, in microseconds.
    pub scrub_every: u64,
}

impl DecayOptions {
    /// Draws them. Half of the runs have only some places or manners, and so more of each.
    pub fn draw(rng: &mut Rng) -> DecayOptions {
        DecayOptions {
            gap: Some(pick(rng, &[500_000, 1_500_000, 1_500_000, 4_000_000])).filter(|_| rng.chance(95)),
            places: some(rng, &Place::ALL),
            manners: some(rng, &Manner::ALL),
            destroys: rng.chance(15),
            leaves_last_copy: false,
            scrub_every: pick(rng, &[1_000_000, 3_000_000, 6_000_000]),
        }
    }
}

fn some<T: Copy + Ord>(rng: &mut Rng, all: &[(T, &str)]) -> BTreeSet<T> {
    let share = pick(rng, &[50, 100]);
    let (sure, _) = pick(rng, all);
    all.iter().map(|(it, _)| *it).filter(|it| rng.chance(share) || *it == sure).collect()
}
