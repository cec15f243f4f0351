//! `drachma transfer` and its subcommands; `transfer list` is in `lists`.

use clap::{Args, Subcommand};
use drachma_client::{Answer, Status};
use drachma_formats::json::Optional;
use drachma_formats::literals::Written;
use drachma_formats::transaction::fields::{EarlierFields, OneName, PostFields, TransferFields, VoidFields};
use drachma_formats::transaction::{Draft, NameFields, Step};
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::Operation;

use crate::cli::action::{Action, Needs};
use crate::cli::exit::{Failure, Outcome};
use crate::cli::level::{LevelArgs, Requests};
use crate::cli::lists::{self, ListArgs};
use crate::cli::raw::{alone, row, told};
use crate::cli::verdict::exit;
use crate::cli::{Context, output, payment, rights};
use crate::named::request::Request;

/// `drachma transfer`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct TransferArgs {
    #[command(subcommand)]
    command: Option<TransferCommand>,
    #[command(flatten)]
    transfer: Option<TransferFields>,
    #[command(flatten)]
    naming: NameFields,
    #[command(flatten)]
    at: LevelArgs,
}

/// Without one of these, `transfer` makes a transfer.
#[derive(Clone, Debug, Subcommand)]
enum TransferCommand {
    /// Capture a named hold in full or in part; the rest is released
    Capture {
        #[command(flatten)]
        hold: EarlierFields,
        #[command(flatten)]
        naming: NameFields,
    },
    /// Release a named hold
    Release {
        #[command(flatten)]
        hold: OneName,
        #[command(flatten)]
        naming: NameFields,
    },
    /// Pay back a named payment or capture in full or in part; all reversals together never exceed it
    Reverse {
        #[command(flatten)]
        payment: EarlierFields,
        #[command(flatten)]
        naming: NameFields,
    },
    /// Post a raw pending transfer in full or in part; the rest is released
    Post {
        #[command(flatten)]
        post: PostFields,
        #[command(flatten)]
        at: LevelArgs,
    },
    /// Release a raw pending transfer
    Void {
        #[command(flatten)]
        void: VoidFields,
        #[command(flatten)]
        at: LevelArgs,
    },
    /// List posted transfers by account, reference, code or user data, or an account's pending transfers
    List(ListArgs),
}

impl TransferArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        self.check().map_err(Failure::usage)?;
        Ok(Action::connected(Needs::Data, async move |context, _| transfer(context, &self).await))
    }

    /// Its step in a transaction. A post or a void gets this id if it has none.
    ///
    /// # Errors
    /// If it is a list.
    pub(crate) fn step(&self, id: TransferId) -> Result<Step, String> {
        Ok(match (&self.command, &self.transfer) {
            (Some(TransferCommand::Capture { hold, .. }), _) => Step::Capture(hold.clone()),
            (Some(TransferCommand::Release { hold, .. }), _) => Step::Release(hold.of.0.clone()),
            (Some(TransferCommand::Reverse { payment, .. }), _) => Step::Reverse(payment.clone()),
            (Some(TransferCommand::Post { post, .. }), _) => Step::Operation(Operation::Post(post.post(id))),
            (Some(TransferCommand::Void { void, .. }), _) => Step::Operation(Operation::Void(void.void(id))),
            (Some(TransferCommand::List(_)), _) => return Err("a transaction cannot contain lists".to_owned()),
            (None, Some(fields)) => Step::Transfer(fields.clone().into()),
            (None, None) => return Err("a transfer needs a debit account, a credit account and an amount".to_owned()),
        })
    }

    /// Checks its words.
    ///
    /// # Errors
    /// What is wrong.
    pub(crate) fn check(&self) -> Result<(), String> {
        match &self.command {
            Some(TransferCommand::List(list)) => list.check(),
            _ => self.request().map(drop),
        }
    }

    /// A raw request has one operation, under its own id or a new one.
    fn request(&self) -> Result<Request, String> {
        use TransferCommand::{Capture, Release, Reverse};
        let naming = match &self.command {
            Some(Capture { naming, .. } | Release { naming, .. } | Reverse { naming, .. }) => naming,
            _ => &self.naming,
        };
        let id = drachma_client::new_id();
        let mut draft = Draft { naming: naming.clone(), steps: vec![self.step(id)?], ..Draft::default() };
        if draft.is_named() {
            return Request::of(&draft);
        }
        if let [Step::Transfer(fields)] = &mut draft.steps[..] {
            fields.id.get_or_insert(Written(id));
        }
        draft.unchecked().map(Request::Raw)
    }

    fn level(&self) -> &LevelArgs {
        match &self.command {
            Some(TransferCommand::Post { at, .. } | TransferCommand::Void { at, .. }) => at,
            _ => &self.at,
        }
    }
}

/// Makes a transfer, reserves an amount, or ends or reverses an earlier one: exactly once under its name or id.
///
/// # Errors
/// If standard output fails. The exit status is 1 if it was rejected, 6 if its id belongs to another transfer, 3 if its
/// outcome is unknown; then the command that gets a final answer is printed. It is also 3 if the level was not met.
pub(crate) async fn transfer(context: &Context, args: &TransferArgs) -> Outcome {
    if let Some(TransferCommand::List(list)) = &args.command {
        return lists::transfers(context, list).await;
    }
    let operation = match args.request().map_err(Failure::usage)? {
        Request::Named(name, payment) => return payment::pay(context, args.level(), &name, &payment).await,
        Request::Raw(mut transaction) => transaction.operations.remove(0),
    };
    let txn = operation.named().expect("it has an id");
    let Operation::Transfer(transfer) = operation else {
        return alone(context, args.level(), txn, operation).await;
    };
    let requests = Requests::open(context, args.level())?;
    let done = requests.transfer(transfer).await?;
    rights::explain(context, done.answer.status, &[operation]).await;
    told(context, &requests, txn, &done).await
}
