//! A line of a transaction in a shell: a condition, or a command as its operation.

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use drachma_formats::transaction::fields::{CreateFields, NO_ID, WrittenCondition};
use drachma_protocol::model::{Operation, Transaction};

use crate::commands::account::SwitchArgs;
use crate::commands::balance::BalanceArgs;
use crate::commands::keys::KeyCommand;
use crate::commands::transfer::TransferArgs;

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
    /// Move money, or reserve it (`--pending --id ID`); `post` or `void` a pending transfer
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
}

/// The conditions and operations in the words of a line.
///
/// # Errors
/// The problem, or help.
pub(crate) fn read(words: &[String]) -> Result<Transaction, clap::Error> {
    let matches = Line::command().try_get_matches_from(words)?;
    if has_options_of_the_whole(&matches) {
        let message = "--id, --level and --session apply to the whole transaction: pass them to `txn`";
        return Err(wrong(message.to_owned()));
    }
    let mut transaction = Transaction::default();
    Line::from_arg_matches(&matches)?.word.add_to(&mut transaction).map_err(wrong)?;
    Ok(transaction)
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
    ["level", "session"].iter().any(is_given) || word != "transfer" && is_given(&"id")
}

impl Word {
    fn add_to(self, transaction: &mut Transaction) -> Result<(), String> {
        let operations = &mut transaction.operations;
        match self {
            Word::Condition(condition) => transaction.conditions.push(condition.try_into()?),
            Word::Key(command) => command.add_to(transaction)?,
            Word::Transfer(args) => operations.push(args.operation(NO_ID)?),
            Word::Balance(args) => operations.extend(args.ids.into_iter().map(Operation::Read)),
            Word::Close(args) => operations.push(Operation::Close(args.account)),
            Word::Open(args) => operations.push(Operation::Open(args.account)),
            Word::Create(fields) => operations.extend(fields.operations()),
        }
        Ok(())
    }
}
