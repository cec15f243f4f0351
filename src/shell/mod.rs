//! `drachma shell`: runs commands line by line.
//!
//! [`lines`] reads, [`words`] splits a line, the parser of the command line parses the words, and [`dispatch`] executes
//! them: those that send requests to a cluster share one connection for the whole session. [`block`] collects
//! transactions over several lines. The prompt of `run --step` consists of the same parts.

mod block;
mod complete;
mod dispatch;
mod history;
mod lines;
mod words;

use clap::Args;

use crate::cli::grammar;
use crate::commands::level::LevelArgs;
use crate::commands::{block_on, configured, present};
use crate::exit::{Exit, Failure, Outcome};
use crate::globals::Globals;
use crate::output::{self, Cell, Format};
use block::Block;
pub(crate) use complete::Names;
pub(crate) use dispatch::{Dispatcher, Said};
pub(crate) use lines::{LINE_LIMIT, Line, Lines};
pub(crate) use words::{split, unfinished};

/// The transaction that is entered with these lines.
#[cfg(test)]
pub(crate) fn transaction_of_lines(
    args: crate::commands::txn::TxnArgs,
    lines: &str,
) -> Result<crate::named::request::Request, String> {
    block::transaction_of_lines(args, lines).map_err(|fault| fault.message)
}

const PROMPT: &str = "drachma> ";
const BLOCK_PROMPT: &str = "txn> ";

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
    block_on(async {
        let grammar = grammar(&own(), false);
        let lines = Lines::open(grammar.clone(), Names::from(&present(globals, &settings)));
        let dispatcher = Dispatcher::here(grammar, globals.clone(), args.at.clone(), lines.interactive());
        let (format, keep_going) = (globals.output, args.keep_going);
        let mut session = Session { lines, dispatcher, block: None, number: 0, keep_going, format };
        session.run().await
    })
}

/// The words that only a shell has.
fn own() -> [clap::Command; 1] {
    [clap::Command::new("exit").visible_alias("quit").about("End the session, like Ctrl-D")]
}

/// A running shell.
struct Session {
    lines: Lines,
    dispatcher: Dispatcher,
    block: Option<Block>,
    /// The number of the line where the last command began, from 1.
    number: u64,
    keep_going: bool,
    format: Format,
}

/// The result of a line.
enum Ended {
    With(Exit),
    Session,
}

impl Session {
    async fn run(&mut self) -> Outcome {
        let mut first = Exit::Done;
        if self.lines.interactive() {
            output::remark("`help` lists the commands, `help COMMAND` explains one; Ctrl-D exits");
        }
        loop {
            let ended = match self.next().await {
                Ok(Ended::Session) => break,
                Ok(Ended::With(exit)) => exit,
                Err(failure) => self.report(&failure, self.number),
            };
            self.answered(ended)?;
            if ended == Exit::Done || self.lines.interactive() {
                continue;
            }
            first = if first == Exit::Done { ended } else { first };
            if !self.keep_going {
                return Ok(first);
            }
        }
        if let Some(block) = self.block.take() {
            let failure = Failure::usage("the transaction that starts here has no `commit`; it was not sent");
            let exit = self.report(&failure, block.first);
            first = if first == Exit::Done && !self.lines.interactive() { exit } else { first };
        }
        Ok(first)
    }

    /// Reads and executes a line.
    async fn next(&mut self) -> Result<Ended, Failure> {
        let prompt = if self.block.is_some() { BLOCK_PROMPT } else { PROMPT };
        self.number = self.lines.count() + 1;
        let syntax = |line: &str| self.block.as_ref().map_or(unfinished as _, |block| block.syntax(line));
        let line = self.lines.next(prompt, syntax).await?;
        let mut typed = String::new();
        let outcome = match line {
            Line::End => return Ok(Ended::Session),
            Line::Interrupted => {
                if self.block.is_some() {
                    output::remark("the line was discarded; `abort` discards the whole transaction");
                }
                return Ok(Ended::With(Exit::Done));
            }
            Line::Text(text) => {
                let outcome = self.line(&text).await;
                typed = text;
                outcome
            }
            Line::TooLong => Err(Failure::usage(format!("the line has more than {LINE_LIMIT} bytes"))),
            Line::NotText => Err(Failure::usage("the line is not UTF-8; pass bytes with --hex")),
        };
        match &outcome {
            Ok(Ended::With(exit)) if *exit != Exit::Done && !self.lines.interactive() => {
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

    async fn line(&mut self, text: &str) -> Result<Ended, Failure> {
        if self.block.is_some() {
            return self.block_line(text).await.map(Ended::With);
        }
        let words = split(text).map_err(Failure::usage)?;
        if words.is_empty() {
            return Ok(Ended::With(Exit::Done));
        }
        match self.dispatcher.carry_out(&words).await? {
            Said::Done(exit) => return Ok(Ended::With(exit)),
            Said::Own => return Ok(Ended::Session),
            Said::Block(args) => self.block = Some(Block::new(*args, self.number)),
        }
        if self.lines.interactive() {
            output::remark(
                "one condition or operation per line, or TOML; `commit` sends the transaction, `abort` discards it",
            );
        }
        Ok(Ended::With(Exit::Done))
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
