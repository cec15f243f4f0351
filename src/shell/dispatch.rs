//! Executes a line: over the shell's connection, or as a separate process.

use std::ffi::OsString;
use std::process::{ExitStatus, Stdio};

use tokio::process;

use super::PausedRun;
use super::bench::bench;
use crate::cli::action::Action;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::level::LevelArgs;
use crate::cli::{Context, current_settings, identity, output, settings_without_warnings};
use crate::commands::cluster::ClusterCommand;
use crate::commands::node::{NodeArgs, NodeCommand, processes};
use crate::commands::reshard;
use crate::local::LocalCluster;
use crate::program::{Command, ParsedLine, Task, parse_line, renamed};

pub(super) struct Dispatcher {
    grammar: clap::Command,
    pub(super) globals: Globals,
    consistency: LevelArgs,
    /// Commands that send requests to a cluster share a connection, opened by the first of them.
    pub(super) connection: Option<Box<Context>>,
    // The user can answer questions.
    interactive: bool,
}

/// What the caller still has to do after a line.
pub(super) enum DispatchResult {
    /// Nothing: it was executed.
    Done(Exit),
    /// Run this built-in command of the shell.
    Builtin(String),
}

impl Dispatcher {
    /// Accepts everything that the command line does, and the shell's own words in `grammar`.
    pub(super) fn new(
        grammar: clap::Command,
        globals: Globals,
        consistency: LevelArgs,
        interactive: bool,
    ) -> Dispatcher {
        Dispatcher { grammar, globals, consistency, connection: None, interactive }
    }

    /// Executes the words of a line.
    ///
    /// # Errors
    /// Exit status 2 if they are not a command, else that of the command.
    pub(super) async fn execute(
        &mut self,
        words: &[String],
        run: Option<PausedRun<'_>>,
    ) -> Result<DispatchResult, Failure> {
        renamed::check(words)?;
        let (globals, command) = match parse_line(&self.grammar, words, &self.globals) {
            Ok(ParsedLine::Command(parsed)) => *parsed,
            Ok(ParsedLine::Builtin(word)) => return Ok(DispatchResult::Builtin(word)),
            Err(error) if error.use_stderr() => return Err(error.into()),
            Err(help) => {
                output::line(help.render().to_string().trim_end())?;
                return Ok(DispatchResult::Done(Exit::Done));
            }
        };
        let run = if globals.same_cluster(&self.globals) { run } else { None };
        let outcome = match (command, run) {
            (Command::Shell(_), _) => Err(Failure::usage("this is already a shell")),
            (Command::Reshard(args), Some(run)) if args.command.is_none() => {
                let options = run.reshard_options;
                self.run_interruptibly(&globals, async |context| {
                    reshard::preview_run(context, run.scenario, options).await
                })
                .await
            }
            (Command::Bench(args), run) if args.arguments.is_empty() => {
                self.run_interruptibly(&globals, async |context| bench(context, run.as_ref()).await).await
            }
            (Command::Bench(args), _) => self.run_process(&mut load_generator(&globals, &args.arguments)?).await,
            (Command::Chaos(_), _) => {
                // A script has a cluster of its own, and refuses the options that point to the shell's.
                let own = Globals { config: globals.config.clone(), output: globals.output, ..Globals::default() };
                self.run_process(this_program()?.args(own.arguments()).args(words)).await
            }
            (command, Some(PausedRun { embedded: Some(cluster), .. })) if controls_nodes(&command) => {
                // The old connection would retry a restarted node only after a pause.
                self.connection = None;
                control_embedded(cluster, &command, &globals).await
            }
            (command, _) => match command.task()? {
                Task::Action(Action::Connected(action)) => {
                    self.run_interruptibly(&globals, async |context| action.run(context, &globals).await).await
                }
                _ => self.run_process(this_program()?.args(globals.arguments()).args(words)).await,
            },
        };
        outcome.map(DispatchResult::Done)
    }

    /// Uses the shell's connection unless the line names another cluster. The user can interrupt it.
    async fn run_interruptibly(
        &mut self,
        globals: &Globals,
        command: impl AsyncFnOnce(&Context) -> Outcome,
    ) -> Outcome {
        if !self.interactive {
            return self.with_connection(globals, command).await;
        }
        tokio::select! {
            outcome = self.with_connection(globals, command) => outcome,
            _ = tokio::signal::ctrl_c() => {
                output::remark("interrupted: the request may still take effect");
                Ok(Exit::Interrupted)
            }
        }
    }

    async fn with_connection(&mut self, globals: &Globals, command: impl AsyncFnOnce(&Context) -> Outcome) -> Outcome {
        let connection = &mut self.connection;
        if !globals.same_cluster(&self.globals) {
            let context = Context::connect(globals).await?;
            return command(&Context { is_in_shell: true, ..context }).await;
        }
        if connection.is_none() {
            let context = Context::connect(globals).await?;
            let default_consistency = self.consistency.clone();
            *connection = Some(Box::new(Context { default_consistency, is_in_shell: true, ..context }));
        }
        let Some(context) = connection else { return Err(Failure::unavailable("not connected")) };
        context.format = globals.output;
        context.set_timeout(globals);
        let outcome = command(context).await;
        // The client reconnects to its nodes by itself, but it does not know a cluster that was created again or moved.
        let lost = matches!(&outcome, Ok(Exit::Unavailable) | Err(Failure { exit: Exit::Unavailable, .. }));
        if lost {
            *connection = None;
        }
        outcome
    }

    async fn run_process(&self, command: &mut process::Command) -> Outcome {
        // If the input is a file or program, its lines belong to this shell and not to the command.
        let input = if self.interactive { Stdio::inherit() } else { Stdio::null() };
        let mut child = command.stdin(input).kill_on_drop(true).spawn()?;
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

fn this_program() -> std::io::Result<process::Command> {
    Ok(process::Command::new(std::env::current_exe()?))
}

/// `drachma bench`, which takes no global options, and so finds the shell's cluster in its environment.
fn load_generator(globals: &Globals, arguments: &[OsString]) -> Result<process::Command, Failure> {
    let mut command = this_program()?;
    command.arg("bench").args(arguments);
    // The environment would override a configuration that the line names.
    if arguments.iter().any(|argument| argument.to_string_lossy().starts_with("--config")) {
        return Ok(command);
    }
    let settings = current_settings(globals, &settings_without_warnings(globals)?);
    let endpoints = if globals.endpoints.is_empty() { settings.seeds(None) } else { globals.endpoints.clone() };
    command.env("DRACHMA_ENDPOINTS", endpoints.join(","));
    if let Some(file) = identity(globals, &settings).file() {
        command.env("DRACHMA_IDENTITY", file);
    }
    Ok(command)
}

/// Whether a command starts or stops the nodes in the data directory.
fn controls_nodes(command: &Command) -> bool {
    match command {
        Command::Node(args) => {
            matches!(args.command, Some(NodeCommand::Fail(_) | NodeCommand::Stop(_) | NodeCommand::Start(_)))
        }
        Command::Up(_) | Command::Down | Command::Cluster(ClusterCommand::RollingRestart(_)) => true,
        Command::Run(args) => args.embedded,
        _ => false,
    }
}

/// Executes such a command on the nodes of this process, which no other process can control.
async fn control_embedded(cluster: &mut LocalCluster, command: &Command, globals: &Globals) -> Outcome {
    match command {
        Command::Node(NodeArgs { command: Some(NodeCommand::Fail(args)), .. }) => {
            processes::fail_in(cluster, args, globals)
        }
        Command::Node(NodeArgs { command: Some(NodeCommand::Stop(args)), .. }) => {
            processes::stop_in(cluster, &args.nodes, globals)
        }
        Command::Node(NodeArgs { command: Some(NodeCommand::Start(args)), .. }) => {
            processes::start_in(cluster, args, globals).await
        }
        _ => Err(Failure::usage("this command does not work on the cluster of `run --embedded`")
            .hint("`node fail n1`, `node stop n1` and `node start n1` control its nodes, and `exit` ends it")),
    }
}

fn exit_of(status: ExitStatus) -> Exit {
    let all = [Exit::Done, Exit::Failed, Exit::Usage, Exit::Unavailable, Exit::Stuck, Exit::Crashed, Exit::IdConflict];
    let known = all.into_iter().find(|exit| status.code() == Some(i32::from(exit.status())));
    // Otherwise the process was ended by a signal.
    known.unwrap_or(Exit::Interrupted)
}
