//! What commands share: options, the connection, output, paging and hints. Nothing here imports a command.

pub(crate) mod account_moves;
pub(crate) mod action;
pub(crate) mod advice;
pub(crate) mod background;
pub(crate) mod backups;
pub(crate) mod beside;
pub(crate) mod confirm;
pub(crate) mod context;
pub(crate) mod events;
pub mod exit;
pub(crate) mod files;
pub mod globals;
pub(crate) mod grants;
pub mod level;
pub(crate) mod lists;
pub(crate) mod logging;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod moves;
pub(crate) mod outlook;
pub mod output;
pub(crate) mod paging;
pub mod parsing;
pub(crate) mod payment;
pub mod progress;
pub(crate) mod raw;
pub mod rights;
pub(crate) mod startup;
pub(crate) mod survey;
pub mod target;
pub mod text;
pub(crate) mod users;
pub(crate) mod verdict;
pub mod version;
pub(crate) mod watch;

pub use context::{Context, ask, block_on, configured, connect, data_dir, identity, present, settings, timeout};
