//! Generates the command reference in `docs/reference` from the grammars of `drachma` and its tools, for their tests.

use std::path::Path;

use clap::{Arg, Command};

/// The variable that makes [`check`] write pages instead of comparing them.
const UPDATE: &str = "UPDATE_GOLDEN";

/// Compares a page in `docs/reference` with this title and text. If `UPDATE_GOLDEN` is set, writes it instead.
///
/// # Panics
/// If the page differs, or cannot be written.
pub fn check(file: &str, title: &str, text: &str) {
    let command = format!("{UPDATE}=1 cargo test --workspace --lib --bins command_reference");
    let page = format!("# {title}\n\n<!-- Generated from the help texts by `{command}`. -->\n{text}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference").join(file);
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    let is_current = std::fs::read_to_string(&path).is_ok_and(|found| found == page);
    assert!(is_current, "docs/reference/{file} differs from the help texts; update it with `{command}`");
}

/// A section for each visible subcommand of a program that is wanted, and for each of their subcommands.
pub fn sections(mut program: Command, is_wanted: impl Fn(&str) -> bool) -> String {
    program.build();
    let globals: Vec<&Arg> = program.get_arguments().filter(|arg| arg.is_global_set()).collect();
    subcommands(&program).filter(|it| is_wanted(it.get_name())).map(|it| section(it, "##", &globals)).collect()
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

fn section(command: &Command, level: &str, globals: &[&Arg]) -> String {
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let (name, about) = (command.get_bin_name().unwrap_or_default(), about(command));
    let mut text = format!("\n{level} {name}\n\n{about}.\n\n```text\n{}\n```\n", usage.join("\n"));
    text += &table(command.get_arguments().filter(|arg| !(arg.is_global_set() && globals.contains(arg))));
    match command.get_after_help().map(ToString::to_string) {
        // Indented text is laid out in columns.
        Some(notes) if notes.contains("\n ") => text += &format!("\n```text\n{}\n```\n", notes.trim_end()),
        Some(notes) => notes.lines().filter(|it| !it.is_empty()).for_each(|it| text += &format!("\n{}\n", escape(it))),
        None => {}
    }
    subcommands(command).fold(text, |text, inner| text + &section(inner, "###", globals))
}

fn about(command: &Command) -> String {
    escape(&command.get_about().cloned().unwrap_or_default().to_string())
}

/// Nothing if there are no visible arguments.
fn table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let row = |arg: &Arg| {
        let mut help = arg.get_long_help().or(arg.get_help()).cloned().unwrap_or_default().to_string();
        if arg.get_num_args().is_some_and(|count| count.takes_values()) {
            let values = arg.get_possible_values();
            let values = values.iter().filter(|value| !value.is_hide_set() && !arg.is_hide_possible_values_set());
            let values = values.map(|value| {
                format!("`{}`{}", value.get_name(), value.get_help().map_or_else(String::new, |it| format!(" ({it})")))
            });
            let defaults = arg.get_default_values().iter().filter(|_| !arg.is_hide_default_value_set());
            for (label, items) in [
                ("values", Vec::from_iter(values)),
                ("default", defaults.map(|value| value.display().to_string()).collect()),
                ("env", arg.get_env().iter().map(|name| format!("`{}`", name.display())).collect()),
            ] {
                if !items.is_empty() {
                    help += &format!(" [{label}: {}]", items.join(", "));
                }
            }
        }
        format!("| `{arg}` | {} |\n", escape(&help).replace('|', "\\|").replace('\n', " "))
    };
    // `placement --version N` is an ordinary option.
    let is_built_in =
        |arg: &Arg| ["help", "version"].contains(&arg.get_id().as_str()) && !arg.get_action().takes_values();
    let is_shown = |arg: &&Arg| !arg.is_hide_set() && !is_built_in(arg);
    let rows: String = arguments.filter(is_shown).map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | meaning |\n|---|---|\n{rows}") }
}

/// Keeps Markdown from reading `<` outside code as HTML.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate();
    Vec::from_iter(parts.map(|(at, part)| if at % 2 == 0 { part.replace('<', "&lt;") } else { part.to_owned() }))
        .join("`")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Cli;
    use super::help::{GROUPS, TOOLS};
    use super::*;

    #[test]
    fn the_command_reference_is_current() {
        let mut cli = Cli::command();
        cli.build();
        let mut index =
            "\n`drachma help COMMAND` prints the same texts. [The command line](command-line.md) has the conventions \
                         that all commands share.\n"
                .to_owned();
        for (title, names) in GROUPS {
            let file = format!("commands/{}.md", title.to_lowercase().replace(' ', "-"));
            index += &format!("\n## {title}\n\n| command | purpose |\n|---|---|\n");
            for name in names {
                let file = if *name == "bench" {
                    "commands/bench.md#drachma-bench-run"
                } else {
                    &format!("{file}#drachma-{name}")
                };
                index += &format!("| [`{name}`]({file}) | {} |\n", about(cli.find_subcommand(name).unwrap()));
            }
            // The tools check their own pages.
            if title != TOOLS {
                let sections = names.iter().map(|name| sections(Cli::command(), |it| it == *name));
                check(&file, &format!("Commands: {title}"), &sections.collect::<String>());
            }
        }
        index += &format!("\n## Global options\n{}", table(cli.get_arguments()));
        check("commands.md", "Commands", &index);
    }
}
