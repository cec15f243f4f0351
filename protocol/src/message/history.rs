//! The lines of a recorded history: JSON objects, in the format of `docs/reference/file-formats.md#histories`.

use serde::{Deserialize, Serialize};

use super::level::Level;
use crate::ids::{TransferId, TxnId};
use crate::model::{Operation, Reply, Transaction, Transfer};
use crate::wire::hex;

/// The start or the end of an operation.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct HistoryLine {
    pub client: u64,
    /// The operation's number, unique in the history.
    pub number: u64,
    /// Whether the operation begins, or how it ended.
    pub kind: LineKind,
    /// The request, if the operation begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<RecordedOperation>,
    /// The response, if the operation ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<RecordedAnswer>,
    /// When the operation began, in nanoseconds since the recording did.
    pub start: u64,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<u64>,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LineKind {
    /// The operation begins.
    Invoke,
    /// It took effect, or has read.
    Ok,
    /// It did not take effect, and never will.
    Fail,
    /// Unknown.
    Info,
}

/// A request, and its consistency level.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct RecordedOperation {
    #[serde(flatten)]
    pub request: RecordedRequest,
    pub level: Level,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "f", rename_all = "lowercase")]
pub enum RecordedRequest {
    Transfer {
        #[serde(with = "text")]
        id: TransferId,
        #[serde(with = "hex")]
        content: Transfer,
    },
    Transact {
        #[serde(with = "text")]
        id: TransferId,
        #[serde(with = "hex")]
        content: Transaction,
    },
    /// Reads at one position.
    Query {
        #[serde(with = "hex")]
        content: Vec<Operation>,
    },
    /// The cancellation of an operation.
    Cancel {
        #[serde(with = "text")]
        id: TransferId,
        #[serde(with = "hex")]
        content: TxnId,
    },
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct RecordedAnswer {
    pub outcome: RecordedOutcome,
    /// Whether the outcome existed before; only for writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replayed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// One reply per operation, if the response had them.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "hex")]
    pub replies: Option<Vec<Reply>>,
}

/// `docs/reference/file-formats.md` explains each of them.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordedOutcome {
    Ok,
    Committed,
    Rejected,
    Accepted,
    Unavailable,
    Unknown,
}

/// Ids as texts.
mod text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub(super) fn deserialize<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}
