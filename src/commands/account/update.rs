//! `drachma account update` and `drachma account updates`.

use clap::Args;
use drachma_client::books::{Payment, Period, TxnName};
use drachma_formats::literals::{LedgerWord, Word, name_argument, read};
use drachma_formats::transaction::fields::UpdateFields;
use drachma_protocol::time::Date;

use crate::cli::exit::{Failure, Outcome};
use crate::cli::level::LevelArgs;
use crate::cli::lists::ListPage;
use crate::cli::{Context, paging, payment};
use crate::named::{request, rows};

/// `drachma account update`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("ledger", |ledger| ledger.required(true)))]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    fields: UpdateFields,
    /// The name of the change, such as case-311:freeze. It takes effect once, so a late copy cannot undo a later change
    #[arg(long, value_parser = name_argument, allow_hyphen_values = true)]
    name: TxnName,
    /// Your own text to search by, such as a case number
    #[arg(long, value_name = "TEXT")]
    reference: Option<String>,
}

impl UpdateArgs {
    /// The request, unless a word is invalid.
    pub(super) fn payment(&self) -> Result<Payment, String> {
        let update = vec![request::update(&self.fields, &LedgerWord::default())?];
        Ok(Payment { update, reference: self.reference.clone(), ..Payment::default() })
    }
}

/// `drachma account updates`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpdatesArgs {
    /// The account
    pub(super) account: Word,
    /// Its ledger
    #[arg(long, value_parser = read::<LedgerWord>)]
    pub(super) ledger: LedgerWord,
    #[command(flatten)]
    page: ListPage,
}

/// Changes an account. Exit statuses as for [`payment::pay`].
pub(super) async fn update(context: &Context, args: &UpdateArgs) -> Outcome {
    payment::pay(context, &LevelArgs::default(), &args.name, &args.payment().map_err(Failure::usage)?).await
}

/// Lists the updates of an account. Exit status 1 if it does not exist, 2 if the page is invalid, 3 if a group does not respond in time.
pub(super) async fn updates(context: &Context, args: &UpdatesArgs) -> Outcome {
    let ListPage { newest, since, until, ref from, limit } = args.page;
    let account = request::account(&args.ledger, &args.account).map_err(Failure::usage)?;
    let period =
        Period { since: since.map(Date), until: until.map(Date), effective: None, newest: newest.then_some(true) };
    let (ledger, timeout) = (request::ledger(&args.ledger), Some(context.timeout));
    let (found, next) = paging::collect(paging::cursor(from)?, limit, async |page| {
        context.books.updates(&ledger, &account, period, page, timeout).await
    })
    .await?;
    paging::print(context, found.into_iter().map(rows::update).collect(), next)
}
