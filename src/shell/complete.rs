//! Tab completion: commands, options, their values, nodes and groups, and files.

use clap::{Arg, Command, ValueHint};
use drachma_config::Settings;
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

use crate::cli::text::quoted;

const LEVELS: [&str; 7] = ["linearizable", "quorum", "all", "session", "ryw", "any", "eventual"];

#[derive(Clone, Debug, Default)]
pub(super) struct ClusterNames {
    nodes: Vec<String>,
    groups: Vec<String>,
}

impl From<&Settings> for ClusterNames {
    fn from(settings: &Settings) -> ClusterNames {
        let nodes = settings.nodes().iter().map(|node| node.id.to_string()).collect();
        let groups = settings.groups().iter().map(|group| group.id.to_string()).collect();
        ClusterNames { nodes, groups }
    }
}

#[derive(Debug, Default, Eq, PartialEq)]
struct Candidates {
    words: Vec<String>,
    files: bool,
}

impl Candidates {
    fn of(words: impl IntoIterator<Item = impl Into<String>>) -> Candidates {
        Candidates { words: words.into_iter().map(Into::into).collect(), files: false }
    }
}

/// Completes the words of a line according to the grammar of the commands.
pub(super) struct Completion {
    grammar: Command,
    names: ClusterNames,
    files: FilenameCompleter,
}

impl Completion {
    pub(super) fn new(grammar: Command, names: ClusterNames) -> Completion {
        Completion { grammar, names, files: FilenameCompleter::new() }
    }

    /// The completions of a word that begins with `partial`, after the words in `before`.
    fn candidates(&self, before: &[String], partial: &str) -> Candidates {
        // Walk the earlier words to find the current subcommand, and the argument that the cursor is at.
        let mut command = &self.grammar;
        let mut awaits_value: Option<&Arg> = None;
        let mut position = 0;
        let mut accepts_options = true;
        for word in before {
            if awaits_value.take().is_some() {
                continue;
            }
            if accepts_options && word == "--" {
                accepts_options = false;
            } else if accepts_options && word.starts_with('-') {
                awaits_value = option(command, word);
            } else if let Some(inner) = command.find_subcommand(word) {
                command = inner;
                position = 0;
            } else {
                position += 1;
            }
        }
        let found = match awaits_value {
            Some(arg) => self.values(arg),
            None if accepts_options && partial.starts_with('-') => long_options(command),
            None => {
                let mut found = positional(command, position).map_or_else(Candidates::default, |arg| self.values(arg));
                if position == 0 {
                    found.words.extend(subcommands(command).map(str::to_owned));
                }
                found
            }
        };
        let words = found.words.into_iter().filter(|word| word.starts_with(partial)).collect();
        Candidates { words, files: found.files }
    }

    fn values(&self, arg: &Arg) -> Candidates {
        let ClusterNames { nodes, groups } = &self.names;
        let possible = arg.get_possible_values();
        match arg.get_id().as_str() {
            _ if !possible.is_empty() => Candidates::of(possible.iter().map(|value| value.get_name())),
            "target" => Candidates::of(nodes.iter().chain(groups).map(String::as_str).chain(["all"])),
            "node" => Candidates::of(nodes),
            "group" => Candidates::of(groups),
            "level" => Candidates::of(LEVELS),
            _ => {
                let hint = arg.get_value_hint();
                let files = matches!(hint, ValueHint::AnyPath | ValueHint::FilePath | ValueHint::DirPath);
                Candidates { words: Vec::new(), files }
            }
        }
    }
}

/// The option with this name, if it takes a value that is not in the same word.
fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let name = word.strip_prefix("--")?;
    command.get_arguments().find(|arg| arg.get_long() == Some(name) && arg.get_action().takes_values())
}

fn long_options(command: &Command) -> Candidates {
    let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
    Candidates::of(shown.filter_map(|arg| arg.get_long()).map(|name| format!("--{name}")))
}

fn subcommands(command: &Command) -> impl Iterator<Item = &str> {
    command.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name)
}

/// The argument at a position; the last one may take many values.
fn positional(command: &Command, position: usize) -> Option<&Arg> {
    let mut positionals = command.get_positionals();
    let many = |arg: &&Arg| arg.get_num_args().is_some_and(|range| range.max_values() > 1);
    positionals.nth(position).or_else(|| command.get_positionals().last().filter(many))
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let line = line.get(..at).unwrap_or(line);
        // Only files may have blanks in their names, and their completion finds the beginning by itself.
        let start = line.rfind([' ', '\t']).map_or(0, |blank| blank + 1);
        let partial = line[start..].trim_start_matches(['"', '\'']);
        let before: Vec<String> = shlex::Shlex::new(&line[..start]).collect();
        let Candidates { words, files } = self.candidates(&before, partial);
        if files {
            return self.files.complete_path(line, at);
        }
        let is_unique = words.len() == 1;
        let pair = |word: String| {
            let replacement = if is_unique { format!("{} ", quoted(&word)) } else { quoted(&word) };
            Pair { display: word, replacement }
        };
        Ok((start, words.into_iter().map(pair).collect()))
    }
}

impl Hinter for Completion {
    type Hint = String;
}
impl Highlighter for Completion {}
impl Validator for Completion {}
impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program;

    fn found(before: &str, partial: &str) -> Candidates {
        let completion = Completion::new(program::grammar(&[Command::new("exit")]), (&Settings::sample()).into());
        let before: Vec<String> = before.split_whitespace().map(str::to_owned).collect();
        completion.candidates(&before, partial)
    }

    #[test]
    fn commands_and_options_are_completed() {
        assert_eq!(found("", "bal"), Candidates::of(["balance"]));
        assert_eq!(found("", "ex"), Candidates::of(["exit"]));
        assert_eq!(found("group member", "li"), Candidates::of(["list"]));
        assert_eq!(found("account", "cl"), Candidates::of(["close"]));
        assert_eq!(found("balance 5", "--lev"), Candidates::of(["--level"]));
        assert_eq!(found("balance 5", "--out"), Candidates::of(["--output"]), "global options, too");
        assert_eq!(found("", "she"), Candidates::default(), "`shell` is not offered within a shell");
    }

    #[test]
    fn values_are_completed() {
        assert_eq!(found("balance 5 --level", "l"), Candidates::of(["linearizable"]));
        assert_eq!(found("balance 5 --output", ""), Candidates::of(["table", "json"]));
        assert_eq!(found("log", "a"), Candidates::of(["all"]));
        assert_eq!(found("log", "c"), Candidates::of(["committed"]));
        assert_eq!(found("db", "g"), Candidates::of(["g1", "g2", "g3"]));
        assert_eq!(found("node stop", "a"), Candidates::of(["all"]));
        assert_eq!(found("leader move", ""), Candidates::of(["g1", "g2", "g3"]));
        assert_eq!(found("leader move g1", "n1"), Candidates::of(["n1"]));
        assert_eq!(found("balance", ""), Candidates::default());
    }

    #[test]
    fn files_are_left_to_their_own_completion() {
        for before in ["txn run", "run", "run a", "balance 1 --session", "balance 1 --config"] {
            assert!(found(before, "x").files, "{before}");
        }
        assert!(!found("kv put", "x").files);
    }
}
