//! The progress of erasure, for operators.

use serde::{Deserialize, Serialize};

use crate::time::{Date, Span};

/// The oldest data of a replica that may contain an overwritten or deleted value.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct RetentionStatus {
    /// The `key_change_seconds` in force in its group, in microseconds.
    pub period: Option<Span>,
    /// The date of its state.
    pub date: Date,
    /// Its state and its snapshot have no value that was replaced before this date. `None` if they have no replaced
    /// value at all.
    pub since: Option<Date>,
    /// What has that date, such as `a change of a key`.
    pub cause: String,
}

/// How far a node has erased.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ErasureStatus {
    /// Its files have no value that was overwritten or deleted before this date. 0 if that cannot be said of any date.
    pub before: Date,
    /// Whether that date is earlier than `key_change_seconds` allows.
    pub is_late: bool,
    /// What keeps it from advancing; empty if nothing does.
    pub cause: String,
}
