//! `drachma pay`: a payment with names and decimal amounts.

use clap::Args;

use crate::cli::action::Action;
use crate::cli::exit::Failure;

/// `drachma pay`.
#[derive(Args, Debug)]
pub(crate) struct PayArgs {}

impl PayArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        Err(Failure::usage("use `drachma transfer --ledger`"))
    }
}
