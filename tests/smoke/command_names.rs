//! Checks that the commands which docs, scripts and messages name exist, and in the docs also their options. Many of
//! them run in no other test.

use clap::error::{ContextKind, ErrorKind};
use drachma::program::{command_tree, renamed};

use crate::docs::{Markdown, Repository, assert_none};

/// The files and folders that have the commands of earlier releases.
const HISTORICAL: [&str; 5] =
    ["CHANGELOG.md", "tests/old-backups/", "tests/releases/", "tests/cluster/releases/", file!()];

/// What is wrong with the commands in a text.
fn mistakes(tree: &clap::Command, text: &str) -> Vec<String> {
    let text = text.replace("\\\n", " ");
    let mut mistakes = Vec::new();
    for (start, name) in text.match_indices("drachma") {
        let before = &text[..start];
        // A script may have the program in a quoted variable.
        let Some(after) = text[start + name.len()..].trim_start_matches('"').strip_prefix(' ') else { continue };
        let line = after.split(['\n', '`', '"', '\'', ';', ')', '|', '\\']).next().unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        // Elsewhere the word may also be a user, a service or a package.
        let is_program = ["`", "\n", "$ ", "$(", "\"$"].iter().any(|mark| before.ends_with(mark));
        if let Err(failure) = renamed::check(&words) {
            mistakes.push(failure.message);
        } else if let Some(position) = unknown_word(tree, &words)
            && (is_program || position > 0)
        {
            mistakes.push(format!("there is no `{}`", words[..=position].join(" ")));
        }
    }
    mistakes
}

/// The position of a word that can only be a subcommand, but is none.
fn unknown_word(tree: &clap::Command, words: &[&str]) -> Option<usize> {
    let mut command = tree;
    for (position, word) in words.iter().enumerate() {
        let Some(subcommand) = command.find_subcommand(word) else {
            let is_name = !word.starts_with('-') && word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
            let needs_subcommand = command.has_subcommands() && command.get_positionals().next().is_none();
            return (is_name && needs_subcommand && *word != "help").then_some(position);
        };
        command = subcommand;
    }
    None
}

/// The same grammar, but every argument accepts any value, so also a placeholder.
fn with_any_values(command: clap::Command) -> clap::Command {
    let relax = |argument: clap::Arg| {
        if argument.get_action().takes_values() { argument.value_parser(clap::value_parser!(String)) } else { argument }
    };
    command.mut_args(relax).mut_subcommands(with_any_values)
}

/// The commands, options and surplus arguments in a page's code that the grammar does not know. Missing arguments are
/// no mistake, because prose often names only a part of a command.
fn unknown_arguments(grammar: &clap::Command, page: &str) -> Vec<String> {
    let code = Markdown::split(page).code.replace("\\\n", " ");
    let mut unknown = Vec::new();
    for line in code.lines() {
        for (start, _) in line.match_indices("drachma ") {
            let command = line[start..].split(['|', ';', '&', '<', '>', ')', '`']).next().unwrap();
            let words: Vec<String> = shlex::Shlex::new(command).collect();
            let is_program = ["", "$"].contains(&line[..start].trim())
                || words.get(1).is_some_and(|word| grammar.find_subcommand(word).is_some());
            if !is_program {
                continue;
            }
            let Err(error) = grammar.clone().try_get_matches_from(&words) else { continue };
            let context = match error.kind() {
                ErrorKind::UnknownArgument => ContextKind::InvalidArg,
                ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
                _ => continue,
            };
            let word = error.get(context).map(ToString::to_string).unwrap_or_default();
            // Other words are placeholders, such as `COMMAND` and `...`.
            if word.starts_with('-') || word.contains(char::is_lowercase) {
                unknown.push(format!("`{word}` in `{}`", command.trim()));
            }
        }
    }
    unknown
}

#[test]
fn every_command_line_in_the_docs_parses() {
    let grammar = with_any_values(command_tree());
    let repository = Repository::read();
    let mut problems = Vec::new();
    for (page, text) in repository.pages() {
        if !HISTORICAL.iter().any(|path| page.starts_with(path)) {
            problems.extend(unknown_arguments(&grammar, text).iter().map(|found| format!("{page}: unknown {found}")));
        }
    }
    assert_none(&problems);
}

#[test]
fn unknown_options_are_found_among_placeholders() {
    let page = "`drachma help COMMAND`, `drachma pay`, `--other` and `drachma node mark\nNODE --idle`\n\
                ```sh\ndrachma status | head --lines 1\nuntil drachma down --now; do :; done\n```";
    assert_eq!(
        unknown_arguments(&with_any_values(command_tree()), page),
        ["`--idle` in `drachma node mark NODE --idle`", "`--now` in `drachma down --now`"]
    );
}

#[test]
fn every_command_that_the_repository_names_exists() {
    let tree = command_tree();
    let mut problems = Vec::new();
    for (file, text) in Repository::read().0 {
        // The TypeScript client's build output may be out of date.
        if !HISTORICAL.iter().any(|path| file.starts_with(path)) && !file.contains("/dist/") {
            problems.extend(mistakes(&tree, &text).iter().map(|mistake| format!("{file}: {mistake}")));
        }
    }
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn moved_and_unknown_commands_are_found() {
    let text = "`drachma cluster audit` and `drachma backup vault`; chown drachma data\n\
                drachma frobnicate\n\"$drachma\" --config a.toml \\\n audit\nssh n1 drachma group member swap";
    assert_eq!(
        mistakes(&command_tree(), text),
        ["there is no `frobnicate`", "`audit` is now `cluster audit`", "there is no `group member swap`"]
    );
}
