//! Shows named accounts in the output of commands that work with numbers.
//!
//! Text has `EUR/alice` and decimal amounts. JSON keeps the number and the smallest units, and adds the name and the
//! ledger. An account whose name cannot be read is shown like a numbered one.

use drachma_admin::names::{AccountNames, NamedAccount};
use drachma_client::books::{Amount, LedgerRef};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::Balance;

use super::Context;
use super::output::{self, Cell, Format};

/// An account with its name, if that is known.
pub(crate) struct ShownAccount {
    pub(crate) id: AccountId,
    named: Option<NamedAccount>,
}

impl ShownAccount {
    pub(crate) fn new(id: AccountId, names: &AccountNames) -> ShownAccount {
        ShownAccount { id, named: names.get(id) }
    }

    pub(crate) fn is_named(&self) -> bool {
        self.named.is_some()
    }

    pub(crate) fn cell(&self, format: Format) -> Cell {
        match (&self.named, format) {
            (Some(named), Format::Table) => Cell::text(named),
            _ => Cell::number(self.id),
        }
    }

    /// The name alone, for JSON.
    pub(crate) fn name(&self) -> Cell {
        Cell::maybe(self.named.as_ref().map(|named| &named.name))
    }

    /// The ledger of a named account, for JSON.
    pub(crate) fn ledger(&self) -> Cell {
        Cell::maybe(self.named.as_ref().map(|named| LedgerRef::from(&named.ledger)))
    }

    /// An amount in the account's ledger, given in its smallest unit.
    pub(crate) fn amount(&self, format: Format, units: Balance) -> Amount {
        match (&self.named, format) {
            (Some(named), Format::Table) => Amount::signed(units, named.ledger.scale),
            _ => Amount::signed(units, 0),
        }
    }
}

impl std::fmt::Display for ShownAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.named {
            Some(named) => named.fmt(f),
            None => self.id.fmt(f),
        }
    }
}

/// A row of a table whose first column is the account.
pub(crate) struct AccountRow {
    pub(crate) account: AccountId,
    pub(crate) cells: Vec<Cell>,
}

/// Prints rows under `account` and these further headers.
///
/// # Errors
/// If standard output fails.
pub(crate) async fn print_accounts(context: &Context, headers: &[&str], rows: Vec<AccountRow>) -> std::io::Result<()> {
    let format = context.format;
    let names = AccountNames::of(&context.admin(), rows.iter().map(|row| row.account)).await;
    let mut headers = [&["account"], headers].concat();
    if format == Format::Json {
        headers.extend(["account_name", "ledger"]);
    }
    let mut lines = Vec::new();
    for AccountRow { account, mut cells } in rows {
        let account = ShownAccount::new(account, &names);
        cells.insert(0, account.cell(format));
        if format == Format::Json {
            cells.extend([account.name(), account.ledger()]);
        }
        lines.push(cells);
    }
    output::print(format, &headers, &lines)
}
