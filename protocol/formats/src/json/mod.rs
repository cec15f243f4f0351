//! The rows of `--output json` for which the HTTP API has no type: requests with ids or consistency levels.
//!
//! Each object is one type, which lists its fields once. The type implements `Serialize`, and a [`Table`] derives its
//! columns from the same list. A field that is itself a [`Row`] is flattened, and a field without a value is omitted.

mod cell;
mod keys;
mod outcomes;
mod row;
#[cfg(test)]
mod tests;

pub use cell::{Cell, JsonInteger, Object, wide};
pub use keys::ByteString;
pub use outcomes::{Age, Blame, Conflict, FoundTransaction, Freshness, Lookup, Outcome, Swapped, Verdict};
pub use row::{Column, Field, Optional, Row, Table};
