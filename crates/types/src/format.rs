//! Format levels, which let a newer build replace an older one node by node. `docs/internals/levels.md` has the rules.
//!
//! Each group has a level, in its [`Members`](crate::model::Members). It decides what the group writes and what applying an entry
//! does; the build never does (hazards G47, G48). Each node *knows* the levels up to a number in its configuration, and refuses
//! anything above it as written by a newer version.

/// The level of version 0.2.0, the first whose data later versions read.
pub const FIRST: u8 = 1;

/// The level of version 0.3.0. `docs/internals/levels.md` lists what it changes.
pub const SECOND: u8 = 2;

/// The highest level that a released node of this version knows, and the level of a new cluster.
pub const FORMAT: u8 = SECOND;

/// The last level that has changed the change stream, and so the contents of backups. Clients read both, so a level that changes
/// neither must not lock them out (hazard B27).
pub const STREAM: u8 = SECOND;

/// The test level, which stands in for that of the next version, so that tests can make this version the old one. It changes nothing
/// but the number, and no released node knows it.
pub const NEXT: u8 = FORMAT + 1;
