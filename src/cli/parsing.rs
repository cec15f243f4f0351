//! Reads the command line of a program, and reports wrong usage.

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::Parser;
use clap::builder::Resettable;
use clap::error::ErrorKind;

use super::exit::Failure;
use super::output::{self, Format};

/// Reads the command line of a program. Empty environment variables are ignored.
///
/// # Errors
/// Wrong usage, or help.
pub fn parse<P: Parser>(words: impl IntoIterator<Item = OsString>) -> Result<P, clap::Error> {
    let mut command = without_empty_variables(P::command());
    let matches = command.try_get_matches_from_mut(words)?;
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
