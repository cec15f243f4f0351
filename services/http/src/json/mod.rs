//! The JSON of the API, which the command line shares.
//!
//! The doc comments of its types are the descriptions in the OpenAPI document.

pub(crate) mod changes;
pub(crate) mod events;
pub mod keys;
pub mod reports;
pub mod requests;
pub mod responses;
#[cfg(test)]
mod tests;
pub mod text;
