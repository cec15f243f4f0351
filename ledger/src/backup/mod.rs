//! The format of backups, and the checks of what they contain. `services/backup` reads and writes them.
//!
//! A backup is the change stream, stored as a [`chain`] of objects. [`Replay`] replays the changes, and checks that
//! every prefix is a state that a ledger can have. The [`Verifier`] does so for the parts of a backup, and [`recount`]
//! checks the totals of its closings. [`restore`](crate::restore) builds groups from one.

pub mod chain;
mod chart_index;
mod keys;
pub mod recount;
mod replay;
mod settings;
mod verifier;

pub use keys::BookedKeys;
pub use replay::{LatePostings, Replay, ReplayError};
pub use settings::SettingsSearch;
pub use verifier::{LedgerSums, Verifier};
