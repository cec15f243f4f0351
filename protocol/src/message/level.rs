//! Requests with a consistency level other than linearizable.
//!
//! [`WriteCall`] writes at level `any` or `session` within one group, [`ReplicaReadCall`] reads from any replica, and
//! [`PositionCall`] returns the position of a group's log, and whether every replica has reached it.
//!
//! A client builds the levels from these calls:
//!
//! - A write across groups is sent as a plain command, and cannot have the level `any`. After the response, the client
//!   asks every affected group for its position.
//! - A read at level `session` names the greatest slot that the session has seen in that group, and sets `settled`. If
//!   every replica refuses it as lagging, the client sends the leader a confirmed query.
//! - A read at level `any` names slot 0, and does not set `settled`.
//! - A read at level `all` is a confirmed query, followed by a read at that slot from every voter except witnesses.
//!   Values with the same version must be equal everywhere.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Slot};
use crate::model::Operation;
use crate::time::Span;
use crate::wire::codec::{wire_enum, wire_struct, wire_tags};

use super::client::{TransactionDone, TransfersDone, VersionedReply};
use super::command::ClientCommand;
use crate::wire::codec::Nothing;

/// The consistency level of a request.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Writes are chosen by a majority and applied; reads see everything that was acknowledged before.
    #[default]
    Linearizable,
    /// As linearizable, but writes also wait until every replica has accepted them.
    All,
    /// Reads see everything that this session has written and read.
    Session,
    /// Writes are acknowledged once they are on the leader's disk, and may be lost; reads come from any replica.
    Any,
}
wire_tags!(Level { 1 => Linearizable, 2 => All, 3 => Session, 4 => Any });

impl Level {
    /// The names accepted by [`FromStr`], for error messages.
    pub const NAMES: &'static str = "linearizable (or quorum), all, session (ryw) or any (eventual)";
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Linearizable => "linearizable",
            Level::All => "all",
            Level::Session => "session",
            Level::Any => "any",
        })
    }
}

impl FromStr for Level {
    type Err = String;

    /// Ignores case.
    fn from_str(text: &str) -> Result<Level, String> {
        match text.to_ascii_lowercase().as_str() {
            "linearizable" | "quorum" => Ok(Level::Linearizable),
            "all" => Ok(Level::All),
            "session" | "ryw" => Ok(Level::Session),
            "any" | "eventual" => Ok(Level::Any),
            _ => Err(format!("the levels are {}", Level::NAMES)),
        }
    }
}

/// A command of type `Transfers` or `Transaction`, with a consistency level.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct WriteCall {
    /// Determines when it is acknowledged.
    pub level: Level,
    pub command: ClientCommand,
}
wire_struct!(WriteCall { level, command });

#[derive(Clone, Debug, PartialEq)]
pub struct WriteDone {
    pub result: WriteResult,
    /// A position in the group's log: a replica that has applied the log up to here has applied the command. Zero at
    /// level `any`.
    pub slot: Slot,
    /// At level `all`: whether every replica has it; if not, the deadline was near. Always true at other levels.
    pub level_met: bool,
}
wire_struct!(WriteDone { result, slot, level_met });

/// The result of a command with a consistency level.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteResult {
    /// The command is on the leader's own disk. This is not an outcome: it may still be rejected, or lost with the
    /// leader.
    Accepted(Nothing),
    /// The results of its transfers, which are applied.
    Transfers(TransfersDone),
    /// The result of the transaction, which is applied.
    Transaction(TransactionDone),
}
wire_enum!(WriteResult { 1 => Accepted, 2 => Transfers, 3 => Transaction });

/// Requests a position in the group's log that includes everything acknowledged before this request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PositionCall {
    /// Whether to respond only when every replica has accepted the log up to that position, or the deadline is near.
    pub everywhere: bool,
    /// The client's remaining time.
    pub deadline: Span,
    /// The version of the shard map used for routing.
    pub epoch: Epoch,
}
wire_struct!(PositionCall { everywhere, deadline, epoch });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PositionDone {
    /// The chosen length, at a moment when a quorum had confirmed the leader after the request arrived.
    pub slot: Slot,
    /// Whether every replica has accepted the log up to here. Always false if this was not requested.
    pub everywhere: bool,
}
wire_struct!(PositionDone { slot, everywhere });

/// Reads keys and accounts of one group from any replica.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReplicaReadCall {
    /// `Get`, `Scan` and `Read` operations, at most as many as a transaction may have.
    pub operations: Vec<Operation>,
    /// The minimum length of the log that the replica must have applied.
    pub after: Slot,
    /// Whether to refuse the read while any of the data is in doubt. Otherwise it returns the state before the
    /// transactions in doubt.
    pub settled: bool,
    /// The client's remaining time. A replica that cannot respond refuses much earlier.
    pub deadline: Span,
    /// The version of the shard map used for routing.
    pub epoch: Epoch,
}
wire_struct!(ReplicaReadCall { operations, after, settled, deadline, epoch });

#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaReadDone {
    /// The position in the log at which it was read.
    pub slot: Slot,
    /// The maximum age of that state: it includes everything acknowledged at least this long ago. `None` if unknown.
    pub age: Option<Span>,
    /// The results, in the order of the request; `None` if they exceed the size limit of a reply.
    pub found: Option<Vec<VersionedReply>>,
}
wire_struct!(ReplicaReadDone { slot, age, found });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_have_names_and_aliases_in_any_case() {
        let read = |text: &str| text.parse::<Level>().map(|level| level.to_string());
        for (word, name) in [
            ("LINEARIZABLE", "linearizable"),
            ("quorum", "linearizable"),
            ("All", "all"),
            ("session", "session"),
            ("RYW", "session"),
            ("ANY", "any"),
            ("Eventual", "any"),
        ] {
            assert_eq!(read(word), Ok(name.to_owned()));
        }
        assert!(read("soon").is_err());
    }
}
