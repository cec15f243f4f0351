//! The trace viewer: cluster events as readable rows, and a web page that shows them.
//!
//! The simulator converts its runs to [`Row`]s, and [`Page`] writes them to a self-contained file for a browser.
//! [`description`] describes messages, records and commands.

pub mod description;
mod moves;
mod page;
mod row;

pub use description::Description;
pub use page::{Page, PageVerdict, escaped};
pub use row::{Row, RowKind};
