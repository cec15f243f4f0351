//! `drachma transfer`: a transfer of whole units between numbered accounts, at any consistency level.

use clap::Args;
use drachma_formats::literals::{Amount, Literal, read};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Operation, Transfer};

use crate::cli::accounts::NUMBERED_LEDGER;
use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Failure, Outcome};
use crate::cli::level::{LevelArgs, RequestSender};
use crate::cli::{Context, raw, rights};

/// `drachma transfer`.
#[derive(Args, Debug)]
pub(crate) struct TransferArgs {
    /// Number of the account to debit
    #[arg(value_parser = whole_number::<AccountId>)]
    debit: AccountId,
    /// Number of the account to credit
    #[arg(value_parser = whole_number::<AccountId>)]
    credit: AccountId,
    /// Amount in whole units
    #[arg(value_parser = whole_number::<Amount>)]
    amount: Amount,
    /// 1 to 32 hexadecimal digits, or a UUID. A retry with the same id and debit account takes effect only once
    /// [default: a new id]
    #[arg(long, value_parser = read::<TransferId>)]
    id: Option<TransferId>,
    /// Your own transfer type, such as 10 for top-ups
    #[arg(long, default_value_t = 1, value_parser = read::<u16>)]
    code: u16,
    #[command(flatten)]
    level: LevelArgs,
}

fn whole_number<T: Literal>(word: &str) -> Result<T, String> {
    read(word).map_err(|error| format!("{error}. For names and decimal amounts, use `drachma pay`"))
}

impl TransferArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        Ok(Action::connected(Requires::Nothing, async move |context, _| transfer(context, self).await))
    }
}

/// The exit status is 1 if the transfer was rejected, 6 if its id belongs to another transfer, and 3 if its outcome is
/// unknown or the level was not met.
async fn transfer(context: &Context, args: TransferArgs) -> Outcome {
    let TransferArgs { debit, credit, amount: Amount(amount), id, code, level } = args;
    let id = id.unwrap_or_else(drachma_client::new_id);
    let transfer = Transfer { id, debit, credit, amount, ledger: NUMBERED_LEDGER, code, ..Transfer::default() };
    let requests = RequestSender::open(context, &level)?;
    let done = requests.transfer(transfer).await?;
    rights::explain(context, done.answer.status, &[Operation::Transfer(transfer)]).await;
    raw::report_transfer(context, &requests, TxnId { id, first: debit }, &done).await
}
