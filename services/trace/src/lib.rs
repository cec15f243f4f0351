//! The trace viewer: cluster events as readable rows, and a web page that shows them.
//!
//! The simulator adds the events of a run to a [`Recording`] as [`Row`]s, and [`Page`] renders them as one HTML file.
//! [`description`] describes messages, records and commands.

mod category;
pub mod description;
mod moves;
mod page;
mod recording;
mod row;

pub use description::Description;
pub use page::{Page, PageVerdict, Tone};
pub use recording::Recording;
pub use row::{Category, Link, Row, RowKind};
