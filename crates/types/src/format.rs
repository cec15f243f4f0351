//! Format levels, which let a newer build replace an older one node by node. `docs/internals/levels.md` has the rules.
//!
//! Each group has a level, in its [`Members`](crate::model::Members). It decides what the group writes and what applying an entry
//! does; the build never does (hazards G47, G48). Each node *knows* the levels up to a number in its configuration, and refuses
//! anything above it as written by a newer version.

/// The lowest level that a group may have.
pub const OLDEST: u8 = 2;

/// The highest level that a released node of this version knows, and the level of a new cluster.
pub const FORMAT: u8 = 2;

/// The last level that has changed the change stream, and so the contents of backups. Clients read both, so a level that changes
/// neither must not lock them out (hazard B27).
pub const STREAM: u8 = 2;

/// The test level, which stands in for that of the next version, so that tests can make this version the old one. No
/// released node knows it. It differs in two results:
///
/// - A group that is full of holds gives [another rejection](crate::model::Rejection::OF_TEST_LEVEL), which must not
///   reach a group at a lower level.
/// - The ledger accepts [misleading](crate::model::Transaction::misleading) requests. Old backups may have their rows,
///   so tests need a way to write them.
pub const NEXT: u8 = FORMAT + 1;
