//! Ledgers and accounts in the arguments of commands.
//!
//! With `--ledger`, accounts are names and amounts are decimal. Without it, both are whole numbers.

use clap::Args;
use drachma_client::books::{self, AccountRef, Ledger, LedgerName, LedgerRef};
use drachma_formats::literals::read;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::Account;

/// The ledger of the numbered accounts that commands and the configuration create.
pub(crate) const NUMBERED_LEDGER: u32 = 1;

/// The option `--ledger` of a command that also takes numbered accounts.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct LedgerArg {
    /// The ledger, such as EUR. Without it, accounts are numbers and amounts are in the smallest unit (cents)
    #[arg(long)]
    pub(crate) ledger: Option<LedgerRef>,
}

#[derive(Clone, Debug)]
pub(crate) enum AccountTarget {
    /// A number, which is unique in the cluster.
    Numbered(AccountId),
    Named(LedgerRef, AccountRef),
}

impl LedgerArg {
    /// Parses an argument as an account: a name with `--ledger`, and a number without it.
    pub(crate) fn target(&self, word: &str) -> Result<AccountTarget, String> {
        match &self.ledger {
            Some(ledger) => Ok(AccountTarget::Named(ledger.clone(), account_name(word)?)),
            None => account_number(word).map(AccountTarget::Numbered),
        }
    }

    /// Checks that each argument parses as an account.
    pub(crate) fn check<'a>(&self, words: impl IntoIterator<Item = &'a String>) -> Result<(), String> {
        words.into_iter().try_for_each(|word| self.target(word).map(drop))
    }
}

pub(crate) fn account_name(word: &str) -> Result<AccountRef, String> {
    word.parse().map_err(|error| format!("invalid value '{word:.80}': {error}"))
}

pub(crate) fn account_number(word: &str) -> Result<AccountId, String> {
    read(word).map_err(|error| {
        format!("invalid value '{word:.80}': {error}. An account with a name needs its ledger, such as `--ledger EUR`")
    })
}

/// Reads the ledger of a write. A number is refused, because the client library would take amounts for smallest units.
pub(crate) fn ledger_name(word: &str) -> Result<LedgerName, String> {
    match word.parse()? {
        LedgerRef::Name(name) => Ok(name),
        LedgerRef::Number(_) => {
            Err("expected the ledger's name, such as EUR; `drachma ledger list` shows it".to_owned())
        }
    }
}

/// An account that was asked for by its number. Its amounts are whole units, whatever the scale of its ledger.
pub(crate) fn in_whole_units(account: Account) -> books::Account {
    books::Account::of(Ledger { name: None, number: account.ledger, scale: 0 }, AccountRef::Raw(account.id), account)
}

/// The message for a name that is not among the ledgers that a backup has `defined`.
pub(crate) fn not_in_backup(name: &LedgerName, defined: impl IntoIterator<Item = LedgerName>) -> String {
    let similar = defined.into_iter().find(|other| other.as_str().eq_ignore_ascii_case(name.as_str()));
    let advice = similar.map(|other| format!("; did you mean {other}?")).unwrap_or_default();
    format!("the backup has no ledger named {name} at that moment{advice}")
}
