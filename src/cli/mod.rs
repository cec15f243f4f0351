//! What commands share: options, the connection, output, paging and hints. Nothing here imports a command.

pub(crate) mod account_moves;
pub(crate) mod accounts;
pub(crate) mod action;
pub(crate) mod advice;
pub(crate) mod background;
pub(crate) mod backups;
pub(crate) mod confirm;
pub(crate) mod context;
pub(crate) mod dates;
pub(crate) mod events;
pub mod exit;
pub(crate) mod external;
pub(crate) mod figures;
pub(crate) mod files;
pub mod globals;
pub(crate) mod grants;
pub mod level;
pub(crate) mod logging;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod moves;
pub(crate) mod names;
pub mod output;
pub(crate) mod paging;
pub mod parsing;
pub(crate) mod payment;
pub(crate) mod placement_status;
pub mod progress;
pub(crate) mod raw;
pub mod rights;
pub(crate) mod startup;
pub(crate) mod survey;
pub(crate) mod tables;
pub mod target;
pub mod text;
pub mod users;
pub(crate) mod verdict;
pub mod version;
pub(crate) mod waiting;
pub(crate) mod watch;

pub use context::{
    Context, block_on, connect, current_settings, data_dir, identity, run_connected, settings,
    settings_without_warnings,
};
