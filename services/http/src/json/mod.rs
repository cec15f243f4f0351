//! The JSON of the API. The doc comments of its types are the descriptions in the OpenAPI document.

pub(crate) mod changes;
pub(crate) mod events;
pub(crate) mod reports;
pub(crate) mod requests;
pub(crate) mod responses;
#[cfg(test)]
mod tests;
pub(crate) mod text;
