//! The JSON objects for accounts, transfers, outcomes and keys, as `--output json` prints them.
//!
//! Each object is one type, which lists its fields once. The type implements `Serialize`, and a [`Table`] derives its
//! columns from the same list. A field that is itself a [`Row`] is flattened, and a field without a value is omitted.
//!
//! ```
//! use drachma_formats::json::{Creation, Table};
//! use drachma_types::ids::AccountId;
//! use drachma_types::model::CreateResult;
//!
//! let row = Creation::new(AccountId(7), CreateResult::Created);
//! assert_eq!(serde_json::to_string(&row).unwrap(), r#"{"account":"7","result":"created"}"#);
//! assert_eq!(Table::of([row]).headers, ["account", "result"]);
//! ```

mod accounts;
mod cell;
mod keys;
pub mod named;
mod outcomes;
mod row;
#[cfg(test)]
mod tests;
mod transfers;

pub use accounts::{Account, AccountBalance, BalanceChange, Creation, Totals};
pub use cell::{Cell, Object, Whole, wide};
pub use keys::{Data, Entry};
pub use outcomes::{Age, Blame, Conflict, Found, Freshness, Lookup, Outcome, Reply, Swapped, Verdict};
pub use row::{Column, Decimal, Field, Optional, Row, Table, Wide};
pub use transfers::{AppliedTransfer, OpenTransfer, Payment, PendingTransfer, PostedTransfer, UserData};
