//! Reads the command line of a program, and reports wrong usage.

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::Parser;
use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::exit::Failure;
use super::output::{self, Format};

/// A subcommand that users know from other systems, such as Redis.
struct ForeignCommand {
    parent: &'static str,
    names: &'static [&'static str],
    /// What to type instead.
    ours: &'static str,
}

const FOREIGN_COMMANDS: &[ForeignCommand] = &[
    ForeignCommand { parent: "kv", names: &["set"], ours: "put" },
    ForeignCommand { parent: "kv", names: &["setnx", "lock"], ours: "put --if-absent" },
    ForeignCommand { parent: "kv", names: &["setex", "expire", "lease"], ours: "put --ttl" },
    ForeignCommand { parent: "kv", names: &["mset", "txn"], ours: "mput" },
    ForeignCommand { parent: "kv", names: &["incr", "incrby", "decr", "decrby"], ours: "add" },
    ForeignCommand { parent: "kv", names: &["exists", "ttl"], ours: "get" },
    ForeignCommand { parent: "kv", names: &["keys", "ls"], ours: "list" },
    ForeignCommand { parent: "kv", names: &["rm", "delete", "unlink"], ours: "del" },
    ForeignCommand { parent: "txn", names: &["refund"], ours: "reverse" },
];

/// Parses a command line. For a foreign subcommand, the error suggests ours: by its spelling alone, `decr` would
/// suggest `del`.
pub(crate) fn matches(
    command: &mut clap::Command,
    words: impl IntoIterator<Item = impl Into<OsString>>,
) -> Result<clap::ArgMatches, clap::Error> {
    let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
    command.try_get_matches_from_mut(&words).map_err(|mut error| {
        if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
            && let Some(foreign) = FOREIGN_COMMANDS.iter().find(|foreign| {
                foreign.names.contains(&name.to_lowercase().as_str())
                    && words.windows(2).any(|pair| pair == [foreign.parent, name])
            })
        {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(foreign.ours.to_owned()));
        }
        error
    })
}

/// Reads the command line of a program. Empty environment variables are ignored.
///
/// # Errors
/// Wrong usage, or help.
pub fn parse<P: Parser>(words: impl IntoIterator<Item = OsString>) -> Result<P, clap::Error> {
    let mut command = without_empty_variables(P::command());
    let matches = matches(&mut command, words)?;
    P::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
}

fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    command
        .mut_args(|arg| if arg.get_env().is_some_and(is_empty) { arg.env(Resettable::Reset) } else { arg })
        .mut_subcommands(without_empty_variables)
}

/// Whether an unreadable command line requests errors as JSON.
pub(crate) fn wants_json(words: impl IntoIterator<Item = OsString>) -> bool {
    let words: Vec<OsString> = words.into_iter().take_while(|word| word != "--").collect();
    words.iter().any(|word| word == "--output=json") || words.windows(2).any(|pair| pair == ["--output", "json"])
}

/// The format for errors in the command line of this process.
pub(crate) fn error_format() -> Format {
    if wants_json(std::env::args_os()) { Format::Json } else { Format::Table }
}

/// Reads the command line of this process. If it requests help, prints it and ends the process. If it is incomplete,
/// `example` tells the user what to type.
///
/// # Errors
/// The exit status if the command line is wrong; the error was printed.
pub fn command_line<P: Parser>(example: Option<String>) -> Result<P, ExitCode> {
    parse(std::env::args_os()).map_err(|error| {
        let format = error_format();
        match (error.kind(), example) {
            (ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand, Some(example)) => {
                return Failure::usage("this command needs arguments").hint(example).report(format).into();
            }
            (ErrorKind::MissingRequiredArgument | ErrorKind::InvalidSubcommand, Some(example)) => {
                return Failure::from(error).hint(example).report(format).into();
            }
            _ => {}
        }
        if error.use_stderr() && format == Format::Json {
            return Failure::from(error).report(format).into();
        }
        // clap would echo unprintable arguments unescaped, and a script may pass on a customer's text.
        if error.use_stderr()
            && !std::env::args_os().all(|argument| argument.to_string_lossy().chars().all(output::is_printable))
        {
            return Failure::from(error).report(Format::Table).into();
        }
        error.exit()
    })
}
