//! The faults of the matrix.

use std::fmt;

use drachma_protocol::rng::Rng;

/// What happens to a file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum DamageKind {
    Flip,
    Zero,
    Truncate,
    Missing,
    /// Two blocks have changed places.
    Swap,
    /// Its last writes are lost. A file that never changes has the contents of another one.
    Older,
    /// Reading one of its sectors fails with `EIO`.
    Unreadable,
}

/// A file of a node; of g1, if each group has one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum TargetFile {
    /// A full segment of the log.
    Log,
    /// The newest segment.
    Tail,
    Summary,
    Promises,
    Snapshot,
    SnapshotMirror,
    /// Rows of the history. Each node loses other ones.
    Rows,
    /// Their index by attributes.
    Attributes,
    /// The index by which a retry is recognised.
    Ids,
    Map,
    MapMirror,
    Identity,
    IdentityMirror,
}

/// What the nodes do when the damage comes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum NodeActivity {
    Stopped,
    /// They were killed.
    Crashed,
    /// They are stopped, and n3 starts only after the others have been asked for balances.
    Late,
    Running,
    /// They run, and nothing old is read until the scrubber has found the damage.
    Cold,
}

#[derive(Clone, Copy)]
pub(super) struct NodeDamage {
    pub(super) kind: DamageKind,
    pub(super) file: TargetFile,
    /// Where, in thousandths of the file's data.
    pub(super) position: usize,
}

/// What another program does to a running node. Names are relative to its directory, and may have wildcards.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Accident {
    Delete(&'static str),
    Empty(&'static str),
    /// An older copy is written into the same files.
    Overwrite(&'static str),
    /// An older copy takes its place.
    Replace(&'static str),
    /// It takes all free space. The node is also killed and restarted meanwhile.
    Fill,
}

/// Each accident, and the number of nodes that suffer it. Deleting every hard link of the history files hits only one
/// node, which must then repair them from a peer.
const ACCIDENTS: [(Accident, usize); 14] = [
    (Accident::Delete("segments"), 3),
    (Accident::Delete("snapshots"), 3),
    (Accident::Delete("history"), 3),
    (Accident::Delete("{identity,map,access,twins,lock,summary,promises}"), 3),
    (Accident::Delete("*"), 1),
    (Accident::Delete(""), 1),
    (Accident::Empty("segments/*.segment"), 3),
    (Accident::Overwrite("segments"), 3),
    (Accident::Replace("segments"), 3),
    (Accident::Replace("snapshots"), 3),
    (Accident::Replace(""), 3),
    (Accident::Fill, 1),
    (Accident::Fill, 2),
    (Accident::Fill, 3),
];

pub(super) struct Fault {
    /// The damage to n1, n2 and n3, in this order. Later nodes may have none.
    pub(super) damage: Vec<NodeDamage>,
    pub(super) state: NodeActivity,
    /// An accident instead, with its number of nodes.
    pub(super) accident: Option<(Accident, usize)>,
    is_random: bool,
}

impl Fault {
    pub(super) fn has(&self, kind: DamageKind) -> bool {
        self.damage.iter().any(|damage| damage.kind == kind)
    }
}

/// Such as `flip log x2 stopped`, or `random: zero map@310 + flip rows@72 cold`.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((accident, count)) = self.accident {
            return f.write_str(&format!("accident: {accident:?} x{count}").to_lowercase());
        }
        let place = |harm: &NodeDamage| if self.is_random { format!("@{}", harm.position) } else { String::new() };
        let mut harms: Vec<_> =
            self.damage.iter().map(|harm| format!("{:?} {:?}{}", harm.kind, harm.file, place(harm))).collect();
        harms.dedup();
        let title = match self.damage.len() {
            0 => "none".to_owned(),
            _ if self.is_random => format!("random: {}", harms.join(" + ")),
            count => format!("{} x{count}", harms.join(" + ")),
        };
        f.write_str(&format!("{title} {:?}", self.state).to_lowercase())
    }
}

/// Faults of every kind in every file, on each number of replicas.
type Block<'a> = (&'a [DamageKind], &'a [TargetFile], &'a [usize], NodeActivity);

/// Whether a file can suffer this. A full segment has no older version of its own, and the identity never changes.
fn is_possible(kind: DamageKind, file: TargetFile) -> bool {
    kind != DamageKind::Older || !matches!(file, TargetFile::Log | TargetFile::Identity | TargetFile::IdentityMirror)
}

/// The fixed faults, and a number of random ones.
pub(super) fn all(rng: &mut Rng, random: u64) -> Vec<Fault> {
    use DamageKind::{Flip, Missing, Older, Swap, Truncate, Unreadable, Zero};
    use NodeActivity::{Cold, Crashed, Late, Running, Stopped};
    use TargetFile::{Attributes, Identity, IdentityMirror, Ids, Log, Map, MapMirror, Promises, Rows, Snapshot};
    use TargetFile::{SnapshotMirror, Summary, Tail};
    const KINDS: [DamageKind; 7] = [Flip, Zero, Truncate, Missing, Swap, Older, Unreadable];
    const FILES: [TargetFile; 13] = [
        Log,
        Tail,
        Summary,
        Promises,
        Snapshot,
        SnapshotMirror,
        Rows,
        Attributes,
        Ids,
        Map,
        MapMirror,
        Identity,
        IdentityMirror,
    ];
    let blocks: [Block<'_>; 15] = [
        (&KINDS, &[Log, Tail, Summary, Promises, Snapshot, Rows, Map], &[1], Stopped),
        (&[Flip, Missing], &[SnapshotMirror, Attributes, Ids, MapMirror, Identity, IdentityMirror], &[1], Stopped),
        (&[Zero, Unreadable], &[Ids, Identity], &[1], Stopped),
        (&[Flip, Missing, Unreadable], &[Log, Snapshot, Rows, Map], &[1], Running),
        (&[Zero], &[Ids, Attributes], &[1], Running),
        (&[Truncate], &[Tail], &[1], Running),
        (&[Swap], &[Rows], &[1], Running),
        (&[Flip], &[Rows], &[1], Cold),
        (&[Flip], &FILES, &[3], Cold),
        (&[Flip], &[Log, Snapshot, Rows, Promises, Map], &[2, 3], Stopped),
        (&[Flip], &[Rows, Log], &[2, 3], Running),
        (&[Flip], &[Log, Tail, Snapshot], &[3], Crashed),
        (&[Unreadable], &[Log, Promises, Snapshot, Rows], &[3], Stopped),
        (&[Older], &[Tail], &[2], Stopped),
        (&[Older], &[Tail], &[1, 2], Late),
    ];
    let mut faults = Vec::new();
    let mut add = |damage: Vec<(DamageKind, TargetFile)>, state| {
        // Different entries on each node; and in a file of promises, different slots.
        let damage =
            damage.into_iter().zip([330, 670, 480]).map(|((kind, file), position)| NodeDamage { kind, file, position });
        faults.push(Fault { damage: damage.collect(), state, accident: None, is_random: false });
    };
    add(Vec::new(), Stopped);
    for (kinds, files, counts, state) in blocks {
        let pairs = files.iter().flat_map(|file| kinds.iter().map(|kind| (*kind, *file)));
        for pair in pairs.filter(|(kind, file)| is_possible(*kind, *file)) {
            for count in counts {
                add(vec![pair; *count], state);
            }
        }
    }
    add(vec![(Flip, Log), (Flip, Snapshot)], Stopped);
    add(vec![(Flip, Log), (Flip, Snapshot), (Flip, Rows)], Stopped);
    for accident in ACCIDENTS {
        faults.push(Fault { damage: Vec::new(), state: Running, accident: Some(accident), is_random: false });
    }

    // Each node loses another kind of file, so every unit keeps a copy wherever the damage is.
    for _ in 0..random {
        let mut files = FILES;
        rng.shuffle(&mut files);
        let harm = |file: &TargetFile| {
            let kind = KINDS[rng.below(KINDS.len() as u64) as usize];
            NodeDamage {
                kind: if is_possible(kind, *file) { kind } else { Flip },
                file: *file,
                position: rng.below(950) as usize,
            }
        };
        let damage = files[..3].iter().map(harm).collect();
        faults.push(Fault {
            damage,
            state: [Stopped, Running, Cold][rng.below(3) as usize],
            accident: None,
            is_random: true,
        });
    }
    faults
}
