//! `drachma shell`: runs commands line by line.
//!
//! [`lines`] reads, [`words`] splits a line, the parser of the command line parses the words, and [`dispatch`] executes
//! them: those that send requests to a cluster share one connection for the whole session. [`block`] collects
//! transactions over several lines. `run --step` opens the same [`Shell`] after each set.

mod bench;
mod block;
mod complete;
mod dispatch;
mod history;
mod lines;
pub(crate) mod txn_line;
mod words;

use std::time::Duration;

use clap::Args;
use drachma_config::Settings;
use drachma_formats::run_file::Scenario;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::level::LevelArgs;
use crate::cli::output::{self, Cell, Format};
use crate::cli::{block_on, configured, present};
use crate::local::LocalCluster;
use crate::program::grammar;
use block::Block;
use complete::Names;
use dispatch::{Dispatcher, Said};
use lines::{LINE_LIMIT, Line, Lines};
pub(crate) use words::split;
use words::unfinished;

/// The transaction that is entered with these lines.
#[cfg(test)]
pub(crate) fn transaction_of_lines(
    args: crate::commands::txn::run::TxnArgs,
    lines: &str,
) -> Result<crate::named::request::Request, String> {
    block::transaction_of_lines(args, lines).map_err(|fault| fault.message)
}

const PROMPT: &str = "drachma> ";
const BLOCK_PROMPT: &str = "txn> ";
const NEXT: &str = "next";

/// `drachma shell`.
#[derive(Args, Clone, Debug)]
pub struct ShellArgs {
    /// Continue a script after errors; the first error sets the exit status
    #[arg(long)]
    pub keep_going: bool,
    /// How consistent the commands are that do not say so themselves
    #[command(flatten)]
    pub at: LevelArgs,
}

/// Executes lines until standard input ends. If it is a file or program, stops at the first error.
///
/// # Errors
/// If standard input fails. The exit status is that of the first line that failed, or 0 at a terminal.
pub fn shell(args: &ShellArgs, globals: &Globals) -> Outcome {
    // An invalid configuration is reported at once, before the first line.
    let settings = configured(globals)?;
    let exit = exit_word().about("End the session, like Ctrl-D");
    let mut shell = Shell::open(&[exit], globals.clone(), args.at.clone(), &present(globals, &settings));
    block_on(shell.run(args.keep_going))
}

fn exit_word() -> clap::Command {
    clap::Command::new("exit").visible_alias("quit")
}

/// A running shell.
pub(crate) struct Shell {
    lines: Lines,
    dispatcher: Dispatcher,
    block: Option<Block>,
    /// The number of the line where the last command began, from 1.
    number: u64,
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

/// The result of a line.
pub(crate) enum Step {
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

    fn open(own_words: &[clap::Command], globals: Globals, at: LevelArgs, settings: &Settings) -> Shell {
        let grammar = grammar(own_words);
        let format = globals.output;
        let lines = Lines::open(grammar.clone(), Names::from(settings));
        let dispatcher = Dispatcher::new(grammar, globals, at, lines.interactive());
        Shell { lines, dispatcher, block: None, number: 0, format }
    }

    /// Whether the lines are typed at a terminal.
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
        while let Step::Done(exit) = self.step(None).await? {
            if exit == Exit::Done || self.is_interactive() {
                continue;
            }
            if !keep_going {
                return Ok(exit);
            }
            first_failure.get_or_insert(exit);
        }
        let unfinished = self.discard_transaction().filter(|_| !self.is_interactive());
        Ok(first_failure.or(unfinished).unwrap_or(Exit::Done))
    }

    /// Reports a transaction that is still open at the end of the input, and returns the exit status for that.
    pub(crate) fn discard_transaction(&mut self) -> Option<Exit> {
        let block = self.block.take()?;
        let failure = Failure::usage("the transaction that starts here has no `commit`; it was not sent");
        Some(self.report(&failure, block.first))
    }

    /// Reads and executes a line, and reports its error.
    ///
    /// # Errors
    /// If standard input or output fails.
    pub(crate) async fn step(&mut self, run: Option<PausedRun<'_>>) -> Result<Step, Failure> {
        let prompt = if self.block.is_some() { BLOCK_PROMPT } else { PROMPT };
        self.number = self.lines.count() + 1;
        let syntax = |line: &str| self.block.as_ref().map_or(unfinished as _, |block| block.syntax(line));
        let line = self.lines.next(prompt, syntax).await;
        let line = line.map_err(|error| Failure::usage(format!("cannot read standard input: {error}")))?;
        let step =
            self.execute(line, run).await.unwrap_or_else(|failure| Step::Done(self.report(&failure, self.number)));
        match step {
            Step::Done(exit) => self.answered(exit)?,
            Step::Next => self.answered(Exit::Done)?,
            Step::Exit | Step::EndOfScript => {}
        }
        Ok(step)
    }

    async fn execute(&mut self, line: Line, run: Option<PausedRun<'_>>) -> Result<Step, Failure> {
        let mut typed = String::new();
        let outcome = match line {
            Line::End if self.is_interactive() => return Ok(Step::Exit),
            Line::End => return Ok(Step::EndOfScript),
            Line::Interrupted => {
                if self.block.is_some() {
                    output::remark("the line was discarded; `abort` discards the whole transaction");
                } else {
                    output::remark("the line was discarded; to leave, type `exit` or Ctrl-D");
                }
                return Ok(Step::Done(Exit::Done));
            }
            Line::Text(text) => {
                let outcome = self.line(&text, run).await;
                typed = text;
                outcome
            }
            Line::TooLong => Err(Failure::usage(format!("the line has more than {LINE_LIMIT} bytes"))),
            Line::NotText => Err(Failure::usage("the line is not UTF-8; pass bytes with --hex")),
        };
        match &outcome {
            Ok(Step::Done(exit)) if *exit != Exit::Done && !self.lines.interactive() => {
                let failure =
                    Failure { exit: *exit, ..Failure::failed(format!("ended with exit status {}", exit.status())) };
                failure.report_line(self.format, Some(self.number));
            }
            // A transaction is never executed in part.
            Err(_) => {
                if let Some(block) = &mut self.block {
                    block.wrong.get_or_insert((self.number, typed));
                    if self.lines.interactive() {
                        output::remark(
                            "`commit` will refuse this transaction: `abort` discards it, `txn` starts a new one",
                        );
                    }
                }
            }
            Ok(_) => {}
        }
        outcome
    }

    /// Reports to a program that a line is complete, with its number: everything printed before belongs to it.
    fn answered(&self, exit: Exit) -> Result<(), Failure> {
        if self.format == Format::Json && !self.lines.interactive() {
            let row = vec![Cell::number(self.number), Cell::number(exit.status())];
            output::print(self.format, &["line", "exit_status"], &[row])?;
        }
        Ok(())
    }

    async fn line(&mut self, text: &str, run: Option<PausedRun<'_>>) -> Result<Step, Failure> {
        if self.block.is_some() {
            return self.block_line(text).await.map(Step::Done);
        }
        if run.is_some() && text.trim().is_empty() {
            return Ok(Step::Next);
        }
        let words = split(text).map_err(Failure::usage)?;
        if words.is_empty() {
            return Ok(Step::Done(Exit::Done));
        }
        match self.dispatcher.carry_out(&words, run).await? {
            Said::Done(exit) => return Ok(Step::Done(exit)),
            Said::Own(word) if word == NEXT => return Ok(Step::Next),
            Said::Own(_) => return Ok(Step::Exit),
            Said::Block(args) => self.block = Some(Block::new(*args, self.number)),
        }
        if self.lines.interactive() {
            output::remark(
                "one condition or operation per line, or TOML; `commit` sends the transaction, `abort` discards it",
            );
        }
        Ok(Step::Done(Exit::Done))
    }

    /// Processes a line of a transaction.
    async fn block_line(&mut self, text: &str) -> Outcome {
        match text.trim() {
            "end" | "commit" => return self.commit().await,
            "abort" => {
                self.block = None;
                return Ok(Exit::Done);
            }
            _ => {}
        }
        let Some(block) = &mut self.block else { return Ok(Exit::Done) };
        match block.add(text) {
            Ok(()) => Ok(Exit::Done),
            Err(error) if error.use_stderr() => Err(error.into()),
            Err(help) => {
                output::line(help.render().to_string().trim_end())?;
                Ok(Exit::Done)
            }
        }
    }

    async fn commit(&mut self) -> Outcome {
        let Some(block) = self.block.take() else { return Ok(Exit::Done) };
        let transaction = match block.transaction() {
            Ok(transaction) => transaction,
            Err(fault) => {
                let failure = Failure::usage(fault.message);
                let exit = self.report(&failure, fault.line.unwrap_or(self.number));
                return Err(Failure::silent(exit));
            }
        };
        self.dispatcher.transact(transaction, &block.args.at).await
    }

    /// Reports an error, with the line number unless the line was typed.
    fn report(&self, failure: &Failure, line: u64) -> Exit {
        failure.report_line(self.format, (!self.lines.interactive()).then_some(line))
    }
}
