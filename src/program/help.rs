//! Groups the commands in the top-level help.

/// The commands by topic, in the order in which a new user needs them. Each command is in exactly one group.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Get started", &["up", "down", "run", "shell", "console"]),
    ("Money and keys", &["pay", "transfer", "balance", "account", "txn", "ledger", "changes", "kv"]),
    ("Inspect", &["status", "leader", "db", "log", "performance"]),
    ("Operate", &["cluster", "node", "group", "shard", "reshard", "access", "backup"]),
    (TOOLS, &["bench", "chaos", "sim"]),
];
/// The group of the commands that other executables run.
const TOOLS: &str = "Test tools";

/// The first steps. `tests/cluster/first_steps.rs` runs them.
const EXAMPLE: &str = "  drachma up --single --detach                           # start one node
  drachma ledger define EUR --scale 2                    # euros, with two decimals
  drachma account create bank --ledger EUR --rule none   # may go below zero
  drachma account create ada --ledger EUR                # cannot overdraw
  drachma pay bank ada 20.00 --ledger EUR --name top-up  # a name never pays twice
  drachma balance ada --ledger EUR                       # prints 20.00";

/// An extension of [`clap::Command`], so that `#[command(...)]` can call it.
pub(super) trait GroupedHelp {
    /// Lists the visible subcommands by group: their names for `-h`, with descriptions for `--help`. Those in no group,
    /// a shell's own words, come last. Outside a shell, an example comes first.
    fn grouped_help(self) -> Self;
}

impl GroupedHelp for clap::Command {
    fn grouped_help(self) -> clap::Command {
        let header = *self.get_styles().get_header();
        let literal = *self.get_styles().get_literal();
        let names = self.get_subcommands().map(clap::Command::get_name);
        let builtins: Vec<&str> = names.filter(|name| GROUPS.iter().all(|(_, names)| !names.contains(name))).collect();
        let mut short = Vec::new();
        let mut long = Vec::new();
        for (title, names) in GROUPS.into_iter().chain([("Shell", &builtins[..])]) {
            let visible =
                names.iter().filter_map(|name| self.find_subcommand(name)).filter(|command| !command.is_hide_set());
            let (names, lines): (Vec<&str>, Vec<String>) = visible
                .map(|command| {
                    let name = command.get_name();
                    let about = command.get_about().cloned().unwrap_or_default();
                    (name, format!("  {literal}{name:11}{literal:#} {about}"))
                })
                .unzip();
            if !names.is_empty() {
                let note = if title == TOOLS { " (separate executables)" } else { "" };
                short.push(format!("  {title:15} {literal}{}{literal:#}{note}", names.join(" ")));
                long.push(format!("{header}{title}{note}:{header:#}\n{}", lines.join("\n")));
            }
        }
        let example = if self.is_no_binary_name_set() {
            String::new()
        } else {
            format!("{header}Example:{header:#}\n{EXAMPLE}\n\n")
        };
        // clap has only one heading for subcommands, so the lists take the place of another part.
        self.before_help(format!("{header}Commands:{header:#}\n{}", short.join("\n")))
            .before_long_help(long.join("\n\n"))
            .help_template(format!(
                "{{about-with-newline}}\n{example}{{usage-heading}} {{usage}}\n\n{{before-help}}{header}Options:{header:#}\n\
                 {{options}}{{after-help}}"
            ))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::program::Cli;

    fn visible(command: &clap::Command) -> impl Iterator<Item = &clap::Command> {
        command.get_subcommands().filter(|command| !command.is_hide_set())
    }

    #[test]
    fn help_lists_at_most_30_commands() {
        assert!(visible(&Cli::command()).count() <= 30, "make the new command a subcommand");
    }

    #[test]
    fn only_the_list_of_keys_has_an_alias() {
        let cli = Cli::command();
        let mut commands = vec![&cli];
        let mut aliases = Vec::new();
        while let Some(command) = commands.pop() {
            aliases.extend(command.get_all_aliases());
            commands.extend(command.get_subcommands());
        }
        // Users of Redis look for this name.
        assert_eq!(aliases, ["scan"]);
    }

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let cli = Cli::command();
        let mut commands: Vec<&str> = visible(&cli).map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands, "GROUPS in src/program/help.rs must name every command once");
    }

    #[test]
    fn short_help_names_the_commands_and_long_help_describes_each_in_one_line() {
        let mut cli = Cli::command().term_width(100);
        let short = cli.render_help().to_string();
        let long = cli.render_long_help().to_string();
        assert!(
            short.contains("\n  Money and keys  pay transfer balance ") && short.contains("--endpoints"),
            "{short}"
        );
        assert!(long.contains("\nMoney and keys:\n  pay ") && !long.contains("Shell:"), "{long}");
        assert!(short.contains("Commands:\n  Get started     up "), "{short}");
        assert!(long.contains("<COMMAND>\n\nGet started:\n  up "), "{long}");
        for command in visible(&Cli::command()) {
            let line = format!("  {:11} {}", command.get_name(), command.get_about().unwrap());
            assert!(line.len() <= 82, "shorten this, and move the details to `after_help`: {line}");
            assert_eq!(long.lines().filter(|printed| *printed == line).count(), 1, "{line}\n{long}");
        }
    }
}
