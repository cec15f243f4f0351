//! `drachma account show`.

use clap::Args;
use drachma_http::json::responses::Account;

use crate::cli::accounts::{AccountTarget, LedgerArg, in_whole_units};
use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::tables::{self, Column};
use crate::cli::{Context, advice, output};

pub(super) const ACCOUNT_COLUMNS: &[Column] = &[
    Column::text("account", "/name"),
    Column::text("ledger", "/ledger"),
    Column::number("code", "/code"),
    Column::text("rule", "/rule"),
    Column::text("closed", "/closed"),
    Column::text("frozen", "/frozen"),
    Column::number("balance", "/balance"),
    Column::number("available", "/available"),
    Column::number("overdraft_limit", "/overdraft_limit"),
    Column::number("spendable", "/spendable"),
    Column::number("held", "/held"),
    Column::number("incoming", "/incoming"),
    Column::text("metadata", "/metadata"),
];

/// `drachma account show`.
#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    /// The account
    account: String,
    #[command(flatten)]
    ledger: LedgerArg,
    /// Add its metadata
    #[arg(long, requires = "ledger")]
    metadata: bool,
}

impl ShowArgs {
    pub(super) fn action(self) -> Result<Action, Failure> {
        let target = self.ledger.target(&self.account).map_err(Failure::usage)?;
        Ok(Action::connected(Requires::Nothing, async move |context, _| show(context, target, self.metadata).await))
    }
}

/// Exit status 1 if the account does not exist, 3 if it cannot be read in time.
async fn show(context: &Context, target: AccountTarget, with_metadata: bool) -> Outcome {
    let timeout = Some(context.timeout);
    let account = match target {
        AccountTarget::Numbered(id) => {
            let answer = context.client.read(id, timeout).await;
            let found = answer.account.map_err(|status| advice::read_failure(&[id], status))?;
            Account::from(in_whole_units(found.ok_or_else(|| advice::no_account(id))?))
        }
        AccountTarget::Named(ledger, name) => {
            let mut account = Account::from(context.books.account(&ledger, &name, timeout).await?);
            if with_metadata {
                let metadata = context.books.metadata(&ledger, &name, timeout).await?;
                if metadata.is_truncated {
                    let count = metadata.pairs.len();
                    output::remark(format!("These are only the first {count} pairs; deleting some shows the next"));
                }
                account = account.with_metadata(metadata);
            }
            account
        }
    };
    tables::print(context.format, ACCOUNT_COLUMNS, [account])?;
    Ok(Exit::Done)
}
