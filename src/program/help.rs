//! Groups the commands in the top-level help.

/// The commands by topic, in the order in which a new user needs them. Each command is in exactly one group.
pub(super) const GROUPS: [(&str, &[&str]); 9] = [
    ("Local cluster", &["up", "down", "start", "stop", "fail"]),
    (
        "Ledger",
        &[
            "account",
            "transfer",
            "balance",
            "pending",
            "lookup",
            "transactions",
            "txn",
            "changes",
            "webhook",
            "ledger",
            "trial-balance",
            "report",
            "export",
        ],
    ),
    ("Keys", &["get", "put", "del", "append", "cas", "add", "scan", "mget", "mput", "swap"]),
    (
        "Inspect",
        &[
            "console",
            "status",
            "health",
            "leader",
            "ping",
            "audit",
            "in-doubt",
            "performance",
            "log",
            "db",
            "committed",
            "whoami",
        ],
    ),
    (
        "Administer",
        &["node", "member", "group", "shard", "reshard", "events", "placement", "cert", "token", "access", "config"],
    ),
    ("Upgrade", &["rolling-restart", "upgrade"]),
    ("Backup and recovery", &["backup", "restore", "recover", "disk"]),
    ("Other", &["shell", "run", "completions", "man", "version"]),
    (TOOLS, &["sim", "check", "chaos", "verify", "bench"]),
];
/// The group of the commands that other executables run.
pub(super) const TOOLS: &str = "Test tools";

/// As many names as fit in 80 columns of `-h`.
const NAMES_PER_ROW: usize = 6;
/// The first steps. `tests/cluster/first_steps.rs` runs them.
const EXAMPLE: &str = "  drachma up --single --detach         # start one node, whose accounts 1 to 9000 have 10 each
  drachma transfer 1 2 5 --name first  # pay 5; a name never pays twice
  drachma balance 2                    # prints 15";

/// An extension of [`clap::Command`], so that `#[command(...)]` can call it.
pub(super) trait GroupedHelp {
    /// Lists the visible subcommands by group: their names for `-h`, with descriptions for `--help`. Those in no group, a shell's
    /// own words, come last. Outside a shell, an example comes first.
    fn grouped_help(self) -> Self;
}

impl GroupedHelp for clap::Command {
    fn grouped_help(self) -> clap::Command {
        let (header, literal) = (*self.get_styles().get_header(), *self.get_styles().get_literal());
        let names = self.get_subcommands().map(clap::Command::get_name);
        let own: Vec<&str> = names.filter(|name| GROUPS.iter().all(|(_, names)| !names.contains(name))).collect();
        let (mut short, mut long) = (Vec::new(), Vec::new());
        for (title, names) in GROUPS.into_iter().chain([("Shell", &own[..])]) {
            let visible = names.iter().filter_map(|name| self.find_subcommand(name)).filter(|it| !it.is_hide_set());
            let (names, lines): (Vec<&str>, Vec<String>) = visible
                .map(|command| {
                    let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
                    (name, format!("  {literal}{name:14}{literal:#} {about}"))
                })
                .unzip();
            if !names.is_empty() {
                let note = if title == TOOLS { " (separate executables)" } else { "" };
                // Wrapped here, because clap would not indent the rest.
                for (title, row) in std::iter::once(title).chain(std::iter::repeat("")).zip(names.chunks(NAMES_PER_ROW))
                {
                    short.push(format!("  {title:20} {literal}{}{literal:#}{note}", row.join(" ")));
                }
                long.push(format!("{header}{title}{note}:{header:#}\n{}", lines.join("\n")));
            }
        }
        let example = match self.is_no_binary_name_set() {
            true => String::new(),
            false => format!("{header}Example:{header:#}\n{EXAMPLE}\n\n"),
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

    use super::Cli;
    use super::*;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let cli = Cli::command();
        let mut commands: Vec<&str> = cli.get_subcommands().map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands, "GROUPS in src/cli/help.rs must name every command once");
    }

    #[test]
    fn short_help_names_the_commands_and_long_help_describes_each_in_one_line() {
        let mut cli = Cli::command().term_width(100);
        let (short, long) = (cli.render_help().to_string(), cli.render_long_help().to_string());
        assert!(
            short.contains("\n  Ledger               account transfer balance ") && short.contains("--endpoints"),
            "{short}"
        );
        assert!(long.contains("\nLedger:\n  account      ") && !long.contains("Shell:"), "{long}");
        assert!(short.contains("Commands:\n  Local cluster        up "), "{short}");
        assert!(long.contains("<COMMAND>\n\nLocal cluster:\n  up "), "{long}");
        for command in Cli::command().get_subcommands() {
            let line = format!("  {:14} {}", command.get_name(), command.get_about().unwrap());
            assert!(line.len() <= 82, "shorten this, and move the details to `after_help`: {line}");
            assert_eq!(long.lines().filter(|it| *it == line).count(), 1, "{line}\n{long}");
        }
    }
}
