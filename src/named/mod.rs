//! Connects the text formats with the client's named API, [`drachma_client::books`]. Neither crate depends on the other.
//!
//! One rule decides what a word means: with a ledger's name, accounts are names and amounts are decimal; with its number, or
//! without a ledger, both are raw numbers. [`request`] turns words into requests, and [`rows`] turns results into rows.

mod ledgers;
pub mod request;
pub mod rows;

use clap::Args;
use drachma_client::Status;
use drachma_client::books::{AccountRef, Error, LedgerName, LedgerRef, Receipt, Refusal};
use drachma_formats::literals::{LedgerWord, Word, read};
use drachma_protocol::ids::AccountId;

pub use ledgers::{Ledgers, not_in_backup};

/// The option `--ledger` of a command that takes accounts.
#[derive(Args, Clone, Debug, Default)]
pub struct LedgerArg {
    /// The ledger. With a name, such as EUR, accounts are names and amounts are decimal; otherwise both are whole numbers
    #[arg(long, value_parser = read::<LedgerWord>)]
    pub ledger: Option<LedgerWord>,
}

/// An account in a command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Target {
    /// A number, which is unique in the cluster.
    Raw(AccountId),
    /// An account of a ledger that was given by its name.
    Named(LedgerRef, AccountRef),
}

impl LedgerArg {
    /// The ledger's name, if it is given by that.
    pub fn name(&self) -> Option<&LedgerName> {
        self.ledger.as_ref()?.name()
    }

    /// The ledger, if it is given by its name.
    pub fn named(&self) -> Option<LedgerRef> {
        self.name().cloned().map(LedgerRef::Name)
    }

    /// The ledger, if it is given by its number.
    pub fn number(&self) -> Option<u32> {
        self.ledger.as_ref()?.number()
    }

    /// The account that a word means.
    ///
    /// # Errors
    /// If it is not valid in this ledger.
    pub fn target(&self, account: &Word) -> Result<Target, String> {
        match self.named() {
            Some(ledger) => account.named().map(|account| Target::Named(ledger, account)),
            None => account.raw().map(Target::Raw),
        }
    }

    /// Checks that words are accounts.
    ///
    /// # Errors
    /// For the first one that is not.
    pub fn check<'a>(&self, accounts: impl IntoIterator<Item = &'a Word>) -> Result<(), String> {
        accounts.into_iter().try_for_each(|account| self.target(account).map(drop))
    }
}

/// The result of a payment as the status of a raw transaction, with its receipt if it has one.
///
/// # Errors
/// The refusal, if it was not executed.
pub fn status(paid: &Result<Receipt, Error>) -> Result<(Status, Option<&Receipt>), &Refusal> {
    match paid {
        Ok(receipt) => Ok((Status::Committed, Some(receipt))),
        Err(Error::Rejected(receipt)) => Ok((receipt.outcome.into(), Some(receipt))),
        Err(Error::Conflict(other)) => Ok((Status::IdConflict(other.as_ref().map(|other| other.outcome)), None)),
        Err(Error::Unknown(status)) => Ok((*status, None)),
        Err(Error::Refused(refusal)) => Err(refusal),
    }
}
