//! Parses a shell line: a command line without the program name.

use std::path::Path;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Subcommand};

use super::help::GroupedHelp;
use super::{Cli, Command};
use crate::cli::globals::Globals;
use crate::cli::parsing;

/// The meaning of a shell line.
#[derive(Debug)]
pub(crate) enum ParsedLine {
    Builtin(String),
    Command(Box<(Globals, Command)>),
}

/// The end of a shell's help, which stays on the screen after the long list of commands.
const FIRST_COMMANDS: &str = "Start with these, which need no arguments: db, status, leader, log, performance, bench, \
                              reshard.\n`node fail n1` and `node start n1` kill and restart a node. \
                              `help COMMAND` explains a command.";
const BENCH_HELP: &str = "Without arguments, it briefly measures reads, and on a temporary cluster also transfers. With \
                          arguments, it runs the load generator; `bench --help` lists them.";

/// The grammar for the lines of a shell with these built-in commands.
pub(crate) fn grammar(builtins: &[clap::Command]) -> clap::Command {
    let mut grammar = Cli::command()
        .mut_subcommand("shell", |shell| shell.hide(true))
        .mut_subcommand("bench", |bench| bench.after_help(BENCH_HELP))
        .after_help(FIRST_COMMANDS)
        .no_binary_name(true)
        .override_usage("COMMAND [ARGUMENT]... [OPTION]...")
        .subcommands(builtins)
        .grouped_help();
    // Adds the global options to every command, for completion.
    grammar.build();
    grammar
}

/// Parses a line. Global options that it does not set are taken from `defaults`.
///
/// # Errors
/// The text to print, which may also be help.
pub(crate) fn parse_line(
    grammar: &clap::Command,
    words: &[String],
    defaults: &Globals,
) -> Result<ParsedLine, clap::Error> {
    let matches = parsing::matches(&mut grammar.clone(), words)?;
    let name = matches.subcommand_name().ok_or_else(|| clap::Error::new(ErrorKind::MissingSubcommand))?;
    if !Command::has_subcommand(name) {
        return Ok(ParsedLine::Builtin(name.to_owned()));
    }
    let Cli { globals: line, command } = Cli::from_arg_matches(&matches)?;
    let is_given = |option: &str| matches.value_source(option) == Some(ValueSource::CommandLine);
    let mut globals = defaults.clone();
    if is_given("config") {
        globals.config = line.config;
    }
    if is_given("endpoints") {
        globals.endpoints = line.endpoints;
    }
    if is_given("identity") {
        globals.identity = line.identity;
    }
    if is_given("data") {
        globals.data = line.data;
    }
    if is_given("timeout") {
        globals.timeout = line.timeout;
    }
    if is_given("output") {
        globals.output = line.output;
    }
    Ok(ParsedLine::Command(Box::new((globals, command))))
}

impl Globals {
    /// Whether both refer to the same cluster, as the same user.
    pub(crate) fn same_cluster(&self, other: &Globals) -> bool {
        let place = |globals: &Globals| (globals.config.as_deref().map(Path::to_owned), globals.endpoints.clone());
        place(self) == place(other) && self.identity == other.identity
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::Format;
    use std::time::Duration;

    fn builtins() -> Vec<clap::Command> {
        vec![clap::Command::new("exit")]
    }

    fn parse(line: &str, defaults: &Globals) -> Result<ParsedLine, clap::Error> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse_line(&grammar(&builtins()), &words, defaults)
    }

    fn globals_of(line: &str, defaults: &Globals) -> Globals {
        match parse(line, defaults).unwrap() {
            ParsedLine::Command(parsed) => parsed.0,
            ParsedLine::Builtin(_) => panic!("a word of the shell's own"),
        }
    }

    #[test]
    fn global_options_of_the_session_hold_and_a_line_overrides_them() {
        let defaults = Globals {
            endpoints: vec!["a:1".into(), "b:2".into()],
            output: Format::Json,
            timeout: Some(Duration::from_secs(5)),
            ..Globals::default()
        };
        let kept = globals_of("balance 1", &defaults);
        assert_eq!((kept.output, kept.timeout), (Format::Json, defaults.timeout));
        assert!(kept.same_cluster(&defaults));
        for line in ["balance 1 --output table --timeout 1s", "--output table --timeout 1s balance 1"] {
            let other = globals_of(line, &defaults);
            assert_eq!((other.output, other.timeout), (Format::Table, Some(Duration::from_secs(1))), "{line}");
            assert!(other.same_cluster(&defaults));
        }
        assert!(!globals_of("balance 1 --endpoints c:3", &defaults).same_cluster(&defaults));
        assert!(!globals_of("balance 1 --config x.toml", &defaults).same_cluster(&defaults));
    }

    #[test]
    fn the_shell_parses_commands_and_builtins() {
        let defaults = Globals::default();
        assert!(matches!(parse("exit", &defaults), Ok(ParsedLine::Builtin(_))));
        assert!(matches!(parse("node ping", &defaults), Ok(ParsedLine::Command(_))));
        assert_eq!(parse("frobnicate", &defaults).unwrap_err().kind(), ErrorKind::InvalidSubcommand);
        assert_eq!(parse("help transfer", &defaults).unwrap_err().kind(), ErrorKind::DisplayHelp);
        assert_eq!(parse("drachma status", &defaults).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn a_name_may_begin_with_a_hyphen_unless_it_looks_like_an_option() {
        for line in [
            "pay a b 1.00 --ledger EUR --name KEY",
            "txn capture KEY 1.00 --name KEY",
            "txn release KEY --name a",
            "txn reverse --name a KEY",
            "txn cancel KEY",
            "txn show KEY",
            "log all --txn KEY",
            "backup restore backup --before KEY",
            "run transfers.csv --run-id KEY",
            "txn run payments.csv --run-id KEY",
        ] {
            let is_read = |key| parse(&line.replace("KEY", key), &Globals::default()).is_ok();
            assert!(["-Zq3_w", "-hZq3", "--Zq3", "_Zq3", "-7Zq3"].into_iter().all(is_read), "{line}");
            assert!(!["--pending", "--dry-run", "--expires=5s", "-h"].into_iter().any(is_read), "{line}");
        }
    }

    #[test]
    fn help_lists_the_first_commands_and_they_need_no_arguments() {
        let help = grammar(&builtins()).render_long_help().to_string();
        for name in ["db", "status", "leader", "log", "performance", "bench", "reshard"] {
            assert!(help.contains(&format!("\n  {name} ")) && FIRST_COMMANDS.contains(name), "{name}: {help}");
            assert!(parse(name, &Globals::default()).is_ok(), "{name}");
        }
        assert!(help.contains("  exit") && !help.contains("  shell ") && !help.contains("drachma up"), "{help}");
    }
}
