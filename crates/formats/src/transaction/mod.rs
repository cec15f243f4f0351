//! Transactions as users write them: on the command line, in TOML and in JSON.

mod draft;
pub mod fields;
pub mod file;

use drachma_types::model::{OPERATIONS_LIMIT, Transaction};

pub use draft::{Draft, NameFields, Step};

/// A problem of a transaction that can be found without the cluster.
pub fn fault(transaction: &Transaction) -> Option<String> {
    let count = transaction.conditions.len() + transaction.operations.len();
    if count > OPERATIONS_LIMIT {
        return Some(format!("{count} conditions and operations; a transaction can have at most {OPERATIONS_LIMIT}"));
    }
    transaction.fault().map(|fault| format!("expected {fault}"))
}
