//! Format versions, which make rolling upgrades possible. `docs/internals/replication.md#format-versions` has the
//! rules.
//!
//! Each group stores its format version in its [`Members`](crate::model::Members). That version, and never the build,
//! decides what the group writes and what applying an entry does. Otherwise the first upgraded leader would write
//! entries that its followers cannot read, or two builds would apply one entry differently.
//!
//! Each node supports the versions up to a number in its configuration, and refuses anything newer.

/// The oldest format version that a group may have. Only a minor release may raise it, because clusters then have to
/// move through a backup.
pub const OLDEST: u8 = 3;

/// The newest format version that this release supports. New clusters start with it.
pub const FORMAT: u8 = 3;

/// The last format version that changed the change stream, and with it the contents of backups. Clients read both, so a
/// version that changes neither must not lock them out. It may therefore be lower than [`OLDEST`].
pub const STREAM: u8 = 3;

/// A format version for tests. It stands in for that of the next release, so that tests can upgrade from this one. No
/// released node supports it. It differs in two results:
///
/// - A group that is full of holds gives [another rejection](crate::model::Rejection::OF_TEST_VERSION), which must not
///   reach a group with an older format version.
/// - The ledger accepts [misleading](crate::model::Transaction::reject_if_misleading) requests. Old backups may have
///   their rows, so tests need a way to write them.
pub const NEXT: u8 = FORMAT + 1;
