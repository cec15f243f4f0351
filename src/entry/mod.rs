//! The start of the process: parses the command line, and runs its command.

mod init;

use std::process::ExitCode;

use crate::cli::action::Action;
use crate::cli::{block_on, parsing};
use crate::commands::node::NodeArgs;
use crate::program::{Cli, Command, Task, renamed};
use crate::{run, shell};

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let words: Vec<String> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    if let Err(failure) = renamed::check(&words) {
        return failure.report(parsing::error_format()).into();
    }
    let Cli { globals, command } = match parsing::command_line(None) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    // A node handles its signals from the start.
    if std::process::id() == 1
        && !matches!(command, Command::Node(NodeArgs { command: None, .. }))
        && let Some(status) = init::supervise()
    {
        return status;
    }
    drachma_node::node::abort_on_panic();
    let outcome = command.task().and_then(|task| match task {
        Task::Run(args) => run::run(&args, &globals),
        Task::Shell(args) => shell::shell(&args, &globals),
        Task::Action(Action::Standalone(run)) => run(&globals),
        Task::Action(Action::Connected(action)) => block_on(action.connect_and_run(&globals)),
    });
    let exit = outcome.unwrap_or_else(|failure| failure.report(globals.output));
    drachma_node::logging::flush();
    exit.into()
}
