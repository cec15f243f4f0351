//! `drachma shell`: runs commands line by line.
//!
//! [`lines`] reads, [`words`] splits a line, the parser of the command line parses the words, and [`dispatch`] executes
//! them: those that send requests to a cluster share one connection until the shell ends.
//! `run --step` opens the same [`Shell`] after each set.

mod bench;
mod complete;
mod dispatch;
mod history;
mod lines;
mod words;

use std::time::Duration;

use drachma_config::Settings;
use drachma_formats::run_file::Scenario;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::level::LevelArgs;
use crate::cli::output::{self, Cell, Format};
use crate::cli::{block_on, current_settings, settings_without_warnings};
use crate::local::LocalCluster;
use crate::program::grammar;
use crate::program::scripts::ShellArgs;
use complete::ClusterNames;
use dispatch::{DispatchResult, Dispatcher};
use lines::{LINE_LIMIT, Line, LineReader};
use words::split;

const PROMPT: &str = "drachma> ";
const NEXT: &str = "next";

/// Executes lines until standard input ends. If it is a file or program, stops at the first error.
///
/// # Errors
/// If standard input fails. The exit status is that of the first line that failed, or 0 at a terminal.
pub(crate) fn shell(args: &ShellArgs, globals: &Globals) -> Outcome {
    // An invalid configuration is reported at once, before the first line.
    let settings = settings_without_warnings(globals)?;
    let exit = exit_word().about("End the session, like Ctrl-D");
    let mut shell =
        Shell::open(&[exit], globals.clone(), args.consistency.clone(), &current_settings(globals, &settings));
    block_on(shell.run(args.keep_going))
}

fn exit_word() -> clap::Command {
    clap::Command::new("exit").visible_alias("quit")
}

pub(crate) struct Shell {
    lines: LineReader,
    dispatcher: Dispatcher,
    /// The number of the line where the last command began, from 1.
    line_number: u64,
    format: Format,
}

/// The run that has opened a shell.
pub(crate) struct PausedRun<'a> {
    pub(crate) scenario: &'a Scenario,
    /// The options with which `reshard plan` reads the same scenario.
    pub(crate) reshard_options: &'a str,
    /// Whether the cluster's data is deleted after the run.
    pub(crate) is_temporary: bool,
    /// The nodes, if they belong to this process.
    pub(crate) embedded: Option<&'a mut LocalCluster>,
}

pub(crate) enum LineOutcome {
    /// It was executed, or its error was reported.
    Done(Exit),
    /// `next` or an empty line, in a run.
    Next,
    /// `exit` or Ctrl-D.
    Exit,
    /// The file or pipe has no more lines.
    EndOfScript,
}

impl Shell {
    /// The shell of `run --step`, which also has the word `next`.
    pub(crate) fn for_run(globals: Globals, settings: &Settings) -> Shell {
        let next = clap::Command::new(NEXT).about("Continue the run, like an empty line");
        let exit = exit_word().about("Skip the remaining sets and end the run, like Ctrl-D");
        Shell::open(&[next, exit], globals, LevelArgs::default(), settings)
    }

    fn open(builtins: &[clap::Command], globals: Globals, consistency: LevelArgs, settings: &Settings) -> Shell {
        let grammar = grammar(builtins);
        let format = globals.output;
        let lines = LineReader::open(grammar.clone(), ClusterNames::from(settings));
        let dispatcher = Dispatcher::new(grammar, globals, consistency, lines.interactive());
        Shell { lines, dispatcher, line_number: 0, format }
    }

    pub(crate) fn is_interactive(&self) -> bool {
        self.lines.interactive()
    }

    /// Makes the next command open a new connection.
    pub(crate) fn disconnect(&mut self) {
        self.dispatcher.connection = None;
    }

    /// Sets the timeout of the lines that have none of their own.
    pub(crate) fn set_timeout(&mut self, timeout: Option<Duration>) {
        self.dispatcher.globals.timeout = timeout;
    }

    async fn run(&mut self, keep_going: bool) -> Outcome {
        if self.is_interactive() {
            output::remark("`help` lists the commands, `help COMMAND` explains one; Ctrl-D exits");
        }
        let mut first_failure = None;
        while let LineOutcome::Done(exit) = self.step(None).await? {
            if exit == Exit::Done || self.is_interactive() {
                continue;
            }
            if !keep_going {
                return Ok(exit);
            }
            first_failure.get_or_insert(exit);
        }
        Ok(first_failure.unwrap_or(Exit::Done))
    }

    /// Reads and executes a line, and reports its error.
    ///
    /// # Errors
    /// If standard input or output fails.
    pub(crate) async fn step(&mut self, run: Option<PausedRun<'_>>) -> Result<LineOutcome, Failure> {
        self.line_number = self.lines.count() + 1;
        let line = self.lines.next(PROMPT).await;
        let line = line.map_err(|error| Failure::usage(format!("cannot read standard input: {error}")))?;
        let step = self
            .execute(line, run)
            .await
            .unwrap_or_else(|failure| LineOutcome::Done(self.report(&failure, self.line_number)));
        match step {
            LineOutcome::Done(exit) => self.print_line_status(exit)?,
            LineOutcome::Next => self.print_line_status(Exit::Done)?,
            LineOutcome::Exit | LineOutcome::EndOfScript => {}
        }
        Ok(step)
    }

    async fn execute(&mut self, line: Line, run: Option<PausedRun<'_>>) -> Result<LineOutcome, Failure> {
        let outcome = match line {
            Line::End if self.is_interactive() => return Ok(LineOutcome::Exit),
            Line::End => return Ok(LineOutcome::EndOfScript),
            Line::Interrupted => {
                output::remark("the line was discarded; to leave, type `exit` or Ctrl-D");
                return Ok(LineOutcome::Done(Exit::Done));
            }
            Line::Text(text) => self.execute_text(&text, run).await,
            Line::TooLong => Err(Failure::usage(format!("the line has more than {LINE_LIMIT} bytes"))),
            Line::NotText => Err(Failure::usage("the line is not UTF-8; pass bytes with --hex")),
        };
        if let Ok(LineOutcome::Done(exit)) = outcome
            && exit != Exit::Done
            && !self.lines.interactive()
        {
            let failure = Failure { exit, ..Failure::failed(format!("ended with exit status {}", exit.status())) };
            failure.report_line(self.format, Some(self.line_number));
        }
        outcome
    }

    /// Reports to a program that a line is complete, with its number: everything printed before belongs to it.
    fn print_line_status(&self, exit: Exit) -> Result<(), Failure> {
        if self.format == Format::Json && !self.lines.interactive() {
            let row = vec![Cell::number(self.line_number), Cell::number(exit.status())];
            output::print(self.format, &["line", "exit_status"], &[row])?;
        }
        Ok(())
    }

    async fn execute_text(&mut self, text: &str, run: Option<PausedRun<'_>>) -> Result<LineOutcome, Failure> {
        if run.is_some() && text.trim().is_empty() {
            return Ok(LineOutcome::Next);
        }
        let words = split(text).map_err(Failure::usage)?;
        if words.is_empty() {
            return Ok(LineOutcome::Done(Exit::Done));
        }
        Ok(match self.dispatcher.execute(&words, run).await? {
            DispatchResult::Done(exit) => LineOutcome::Done(exit),
            DispatchResult::Builtin(word) if word == NEXT => LineOutcome::Next,
            DispatchResult::Builtin(_) => LineOutcome::Exit,
        })
    }

    /// Reports an error, with the line number unless the line was typed.
    fn report(&self, failure: &Failure, line: u64) -> Exit {
        failure.report_line(self.format, (!self.lines.interactive()).then_some(line))
    }
}
