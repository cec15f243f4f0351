//! Executes a line: over the session's connection, or as a separate process.

use std::io;
use std::process::{ExitStatus, Stdio};

use tokio::process;

use crate::cli::{Ask, Command, Parsed, parse_line};
use crate::commands::level::LevelArgs;
use crate::commands::txn::{self, TxnArgs};
use crate::commands::{Context, timeout};
use crate::exit::{Exit, Failure, Outcome};
use crate::globals::Globals;
use crate::named::request::Request;
use crate::output;

/// How to execute lines.
pub(crate) struct Dispatcher {
    grammar: clap::Command,
    /// The global options of the session.
    globals: Globals,
    at: LevelArgs,
    place: Place,
    // The user can answer questions.
    interactive: bool,
}

enum Place {
    // Commands that send requests to a cluster share a connection, opened by the first of them.
    Here(Option<Box<Context>>),
    // Standard output is in use, so commands print to standard error.
    Aside,
}

/// What the caller still has to do after a line.
pub(crate) enum Said {
    /// Nothing: it was executed.
    Done(Exit),
    /// Handle a word of the shell's own.
    Own,
    /// Read the block after `txn` without a file.
    Block(Box<TxnArgs>),
}

impl Dispatcher {
    /// Accepts everything that the command line does, and the shell's own words in `grammar`.
    pub(super) fn here(grammar: clap::Command, globals: Globals, at: LevelArgs, interactive: bool) -> Dispatcher {
        Dispatcher { grammar, globals, at, place: Place::Here(None), interactive }
    }

    /// Accepts only commands that send requests to a cluster, and prints everything to standard error.
    pub(crate) fn aside(grammar: clap::Command, globals: Globals) -> Dispatcher {
        Dispatcher { grammar, globals, at: LevelArgs::default(), place: Place::Aside, interactive: false }
    }

    /// Executes the words of a line.
    ///
    /// # Errors
    /// Exit status 2 if they are not a command, else that of the command.
    pub(crate) async fn carry_out(&mut self, words: &[String]) -> Result<Said, Failure> {
        let (globals, command) = match parse_line(&self.grammar, words, &self.globals) {
            Ok(Parsed::Command(parsed)) => *parsed,
            Ok(Parsed::Own) => return Ok(Said::Own),
            Err(error) => return self.told(error).map(Said::Done),
        };
        let is_aside = matches!(self.place, Place::Aside);
        match command {
            Command::Shell(_) => Err(Failure::usage("this is already a shell")),
            Command::Ask(Ask::Txn(args)) if args.file.is_none() && !is_aside => Ok(Said::Block(args)),
            Command::Ask(ask) if !is_aside => {
                ask.check()?;
                self.ask(&globals, async |context| ask.carry_out(context, &globals).await).await.map(Said::Done)
            }
            command if is_aside && !matches!(command, Command::Ask(_)) => {
                Err(Failure::usage("this command does not work here; `help` lists those that do"))
            }
            _ => self.process(&globals, words).await.map(Said::Done),
        }
    }

    /// Executes a transaction that was entered line by line.
    ///
    /// # Errors
    /// See [`txn::transactions`].
    pub(super) async fn transact(&mut self, transaction: Request, at: &LevelArgs) -> Outcome {
        let globals = self.globals.clone();
        self.ask(&globals, async |context| txn::transactions(context, vec![transaction], at).await).await
    }

    /// Help is a result; anything else is wrong usage.
    fn told(&self, error: clap::Error) -> Outcome {
        if error.use_stderr() {
            return Err(error.into());
        }
        let text = error.render().to_string();
        match self.place {
            Place::Here(_) => output::line(text.trim_end())?,
            Place::Aside => output::remark(text.trim_end()),
        }
        Ok(Exit::Done)
    }

    /// Uses the session's connection unless the line names another cluster. The user can interrupt it.
    async fn ask(&mut self, globals: &Globals, command: impl AsyncFnOnce(&Context) -> Outcome) -> Outcome {
        if !self.interactive {
            return self.asked(globals, command).await;
        }
        tokio::select! {
            outcome = self.asked(globals, command) => outcome,
            _ = tokio::signal::ctrl_c() => {
                output::remark("interrupted: the request may still take effect");
                Ok(Exit::Interrupted)
            }
        }
    }

    async fn asked(&mut self, globals: &Globals, command: impl AsyncFnOnce(&Context) -> Outcome) -> Outcome {
        let Place::Here(connection) = &mut self.place else {
            return Err(Failure::usage("not connected"));
        };
        if !globals.same_cluster(&self.globals) {
            let context = Context::connect(globals).await?;
            return command(&context).await;
        }
        if connection.is_none() {
            let context = Context::connect(globals).await?;
            *connection = Some(Box::new(Context { usual: self.at.clone(), ..context }));
        }
        let Some(context) = connection else { return Err(Failure::unavailable("not connected")) };
        (context.format, context.timeout) = (globals.output, timeout(globals, &context.settings));
        let outcome = command(context).await;
        // The client reconnects to its nodes by itself, but it does not know a cluster that was created again or moved.
        let lost = matches!(&outcome, Ok(Exit::Unavailable) | Err(Failure { exit: Exit::Unavailable, .. }));
        if lost {
            *connection = None;
        }
        outcome
    }

    /// Runs a command as a process of this executable: one that needs no connection, or whose output must be
    /// redirected.
    async fn process(&self, globals: &Globals, words: &[String]) -> Outcome {
        // If the input is a file or program, its lines belong to this shell and not to the command.
        let input = if self.interactive { Stdio::inherit() } else { Stdio::null() };
        let output = match self.place {
            Place::Here(_) => Stdio::inherit(),
            Place::Aside => Stdio::from(io::stderr()),
        };
        let mut command = process::Command::new(std::env::current_exe()?);
        command.args(globals.arguments()).args(words).stdin(input).stdout(output).kill_on_drop(true);
        let mut child = command.spawn()?;
        if !self.interactive {
            return Ok(exit_of(child.wait().await?));
        }
        loop {
            tokio::select! {
                ended = child.wait() => return Ok(exit_of(ended?)),
                // The terminal signals the process, too, which ends as it does without a shell.
                _ = tokio::signal::ctrl_c() => {}
            }
        }
    }
}

fn exit_of(status: ExitStatus) -> Exit {
    let all = [Exit::Done, Exit::Failed, Exit::Usage, Exit::Unavailable, Exit::Stuck, Exit::Crashed, Exit::IdConflict];
    let known = all.into_iter().find(|exit| status.code() == Some(i32::from(exit.status())));
    // Otherwise the process was ended by a signal.
    known.unwrap_or(Exit::Interrupted)
}
