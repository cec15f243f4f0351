//! The text formats that users write and read: literals, durations, dates, run files, plans and JSON output.
//!
//! Each has one parser, so an amount or an id has the same form on the command line and in every file. Parsers never
//! panic, and their errors say what is allowed. This crate needs no async runtime.

pub mod bytes;
pub mod date;
pub mod documents;
pub mod escape;
pub mod json;
pub mod literals;
pub mod plan_file;
pub mod run_file;
pub mod text_file;
pub mod units;
