//! A line of a transaction in a shell: a condition, or a command as its operation.

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use drachma_formats::literals;
use drachma_formats::transaction::Step;
use drachma_formats::transaction::fields::{CreateFields, NO_ID, UpdateFields, WrittenCondition};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Operation, Transaction};

use crate::commands::account::SwitchArgs;
use crate::commands::balance::BalanceArgs;
use crate::commands::kv::KeyCommand;
use crate::commands::transfer::TransferArgs;
use crate::named::request::ONLY_RAW;
use crate::named::{LedgerArg, Target};

#[derive(Parser)]
#[command(
    name = "txn",
    about = "The conditions and operations of a transaction, one a line",
    no_binary_name = true,
    max_term_width = 120,
    after_help = "`commit` or `end` sends the transaction, `abort` discards it. Lines can also be TOML, as in files of \
                  transactions. Conditions and reads see the state before the transaction."
)]
struct Line {
    #[command(subcommand)]
    word: Word,
}

#[derive(Subcommand)]
enum Word {
    #[command(flatten)]
    Condition(WrittenCondition),
    #[command(flatten)]
    Key(KeyCommand),
    /// Move money, or reserve it (`--pending`); `capture`, `release`, `reverse`, `post` or `void` an earlier transfer
    Transfer(Box<TransferArgs>),
    /// Read the balances of accounts
    #[command(alias = "read")]
    Balance(BalanceArgs),
    /// Close an account
    Close(SwitchArgs),
    /// Open a closed account
    Open(SwitchArgs),
    /// Create accounts, which the transfers of the transaction may use
    Create(Box<CreateFields>),
    /// Freeze an account, give it an overdraft limit, or set its metadata
    Update(Box<UpdateFields>),
}

/// The conditions and operations in the words of a line.
///
/// # Errors
/// The problem, or help.
pub(crate) fn read(words: &[String]) -> Result<Vec<Step>, clap::Error> {
    let matches = Line::command().try_get_matches_from(words)?;
    if has_options_of_the_whole(&matches) {
        let message = "--id, --name, --reference, --metadata, --effective-at, --level and --session apply to the whole transaction: pass them to `txn`";
        return Err(wrong(message.to_owned()));
    }
    Line::from_arg_matches(&matches)?.word.steps().map_err(wrong)
}

/// An error in a line.
pub(crate) fn wrong(message: String) -> clap::Error {
    clap::Error::raw(clap::error::ErrorKind::ValueValidation, message)
}

/// Whether a command has an option that only the whole transaction can have. A transfer may have an id of its own.
fn has_options_of_the_whole(line: &ArgMatches) -> bool {
    let Some((word, mut command)) = line.subcommand() else { return false };
    while let Some((_, inner)) = command.subcommand() {
        command = inner;
    }
    let is_given = |option: &&str| matches!(command.try_contains_id(option), Ok(true));
    let options = ["name", "reference", "metadata", "effective_at", "level", "session"];
    options.iter().any(is_given) || word != "transfer" && is_given(&"id")
}

impl Word {
    fn steps(self) -> Result<Vec<Step>, String> {
        let raw = |operation: fn(AccountId) -> Operation, ledger: &LedgerArg, account: &literals::Word| match ledger
            .target(account)?
        {
            Target::Raw(account) => Ok(Step::Operation(operation(account))),
            Target::Named(..) => Err(ONLY_RAW.to_owned()),
        };
        Ok(match self {
            Word::Condition(condition) => vec![condition.try_into()?],
            Word::Key(command) => {
                let mut added = Transaction::default();
                command.add_to(&mut added)?;
                let conditions = added.conditions.into_iter().map(Step::Condition);
                conditions.chain(added.operations.into_iter().map(Step::Operation)).collect()
            }
            Word::Transfer(args) => vec![args.step(NO_ID)?],
            Word::Balance(BalanceArgs { date: Some(_), .. }) => {
                return Err("a transaction cannot read the past".to_owned());
            }
            Word::Balance(args) => {
                args.accounts.iter().map(|it| raw(Operation::Read, &args.ledger, it)).collect::<Result<_, _>>()?
            }
            Word::Close(args) => vec![raw(Operation::Close, &args.ledger, &args.account)?],
            Word::Open(args) => vec![raw(Operation::Open, &args.ledger, &args.account)?],
            Word::Create(fields) => vec![Step::Create(fields)],
            Word::Update(fields) => vec![Step::Update(fields)],
        })
    }
}
