//! The trace viewer: cluster events as readable rows, and a web page that shows them.
//!
//! The simulator converts its runs to [`Row`]s, and [`Page`] writes them to a self-contained file for a browser.
//! [`words`] describes messages, records and commands.

mod moves;
mod page;
mod row;
pub mod words;

pub use page::{Page, escaped};
pub use row::{Row, Sort};
pub use words::Words;
