//! Runs the pure roles, each in an actix actor.
//!
//! The [`factory`] creates a group's roles, and [`group`] gives each a thread and an [`actor`]. Inputs wait in the
//! actor's [`mailbox`]. Its [`driver`] steps the role with them, and executes the effects.

mod actor;
mod driver;
pub mod factory;
pub(crate) mod group;
mod group_sync;
pub(crate) mod mailbox;
