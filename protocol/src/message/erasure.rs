//! The progress of erasure, for operators.

use serde::{Deserialize, Serialize};

use crate::time::{Date, Span};

/// The oldest data of a replica that may contain an overwritten or deleted value.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct RetentionStatus {
    /// The retention period in force in the replica's group, which the setting `key_change_seconds` configures.
    pub period: Option<Span>,
    /// The date of the replica's state.
    pub date: Date,
    /// All old values in the replica's state and snapshot were replaced on or after this date. `None` if there are
    /// none. It is an upper bound for the node's [`ErasureStatus::before`].
    pub since: Option<Date>,
    /// The data that determines `since`, such as `a change of a key`.
    pub cause: String,
}

/// How far a node has erased.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ErasureStatus {
    /// The node's files contain no value that was overwritten or deleted before this date. 0 if no such date is known.
    pub before: Date,
    /// Whether `before` is earlier than `key_change_seconds` allows.
    pub is_late: bool,
    /// The reason why `before` does not advance; empty if there is none.
    pub cause: String,
}
