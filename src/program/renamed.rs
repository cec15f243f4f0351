//! Recognizes the former names of commands and options, and reports their replacements.

use clap::Args;

use crate::cli::exit::Failure;
use crate::cli::globals::Globals;

/// Stands for a word that looks like a path.
const FILE: &str = "FILE";

/// Each former command, and the commands that replace it.
const RENAMED: &[(&str, &[&str])] = &[
    ("access adopt", &["cluster init", "access apply"]),
    ("account history", &["account statement"]),
    ("add", &["kv add"]),
    ("append", &["kv append"]),
    ("audit", &["cluster audit"]),
    ("cas", &["kv cas"]),
    ("cert", &["access cert"]),
    ("check", &["sim check"]),
    ("committed", &["log committed"]),
    ("config", &["cluster config"]),
    ("del", &["kv del"]),
    ("delete", &["kv del"]),
    ("disk", &["node disk"]),
    ("events", &["cluster events"]),
    ("export", &["ledger export"]),
    ("fail", &["node fail"]),
    ("get", &["kv get"]),
    ("group accept-loss", &["backup recover", "group claims"]),
    ("health", &["cluster health"]),
    ("in-doubt", &["txn in-doubt"]),
    ("lookup", &["txn show", "txn cancel"]),
    ("member", &["group member"]),
    ("mget", &["kv mget"]),
    ("mput", &["kv mput"]),
    ("pending", &["account holds"]),
    ("ping", &["node ping"]),
    ("placement", &["cluster placement"]),
    ("put", &["kv put"]),
    ("recover", &["backup recover"]),
    ("report", &["ledger report"]),
    ("restore", &["backup restore"]),
    ("rolling-restart", &["cluster rolling-restart"]),
    ("scan", &["kv list"]),
    ("start", &["node start"]),
    ("stop", &["node stop"]),
    ("swap", &["kv swap"]),
    ("token", &["access token"]),
    ("transactions", &["txn list"]),
    ("transfer capture", &["txn capture"]),
    ("transfer list", &["txn list", "account statement"]),
    ("transfer post", &["txn capture"]),
    ("transfer release", &["txn release"]),
    ("transfer reverse", &["txn reverse"]),
    ("transfer void", &["txn release"]),
    ("trial-balance", &["ledger trial-balance"]),
    ("txn FILE", &["txn run FILE"]),
    ("upgrade", &["cluster upgrade"]),
    ("verify", &["sim verify"]),
    ("version", &["--version"]),
    ("webhook", &["changes webhook"]),
    ("whoami", &["access whoami"]),
];

/// The options that `transfer` has lost to `pay`.
const OPTIONS_OF_PAY: [&str; 10] =
    ["name", "ledger", "pending", "hold", "expires", "sweep", "force", "reference", "metadata", "effective-at"];

/// Checks the words of a command line, without the program's name.
///
/// # Errors
/// Exit status 2 if they name a renamed command, or ask for its help.
pub fn check(words: &[impl AsRef<str>]) -> Result<(), Failure> {
    let typed = command_words(words);
    let is_typed = |former: &str| {
        former.split(' ').enumerate().all(|(position, expected)| match typed.get(position) {
            Some(word) if expected == FILE => word.contains(['.', '/']),
            word => word == Some(&expected),
        })
    };
    match RENAMED.iter().find(|(former, _)| is_typed(former)) {
        Some((former, replacements)) => {
            Err(Failure::usage(format!("`{former}` is now `{}`", replacements.join("` or `"))))
        }
        None if typed.first() == Some(&"transfer") => check_transfer(words),
        None if typed.first() == Some(&"node") => check_node(words),
        None if words.iter().take_while(|word| word.as_ref() != "--").any(|word| word.as_ref() == "--effective") => {
            Err(Failure::usage("`--effective` is now `--dates effective`"))
        }
        None => Ok(()),
    }
}

fn check_node(words: &[impl AsRef<str>]) -> Result<(), Failure> {
    let has = |option: &str| words.iter().any(|word| word.as_ref().split('=').next() == Some(option));
    if has("--format") {
        return Err(Failure::usage("`node` has no --format: start the node without it").hint(
            "for a new cluster, then run `drachma cluster init` once; after the loss of a disk, run `drachma group member \
             replace-disk NODE`",
        ));
    }
    if has("--join") {
        return Err(Failure::usage("`node` has no --join: a node without data joins its cluster by itself")
            .hint("leave it out; if it named running nodes, name them with --endpoints"));
    }
    Ok(())
}

fn check_transfer(words: &[impl AsRef<str>]) -> Result<(), Failure> {
    let mut options = words.iter().filter_map(|word| word.as_ref().strip_prefix("--")?.split('=').next());
    let Some(option) = options.find(|option| OPTIONS_OF_PAY.contains(option)) else { return Ok(()) };
    Err(Failure::usage(format!("`transfer` has no --{option}: use `pay` for names, decimal amounts and holds"))
        .hint("for example: `drachma pay alice bob 20.00 --ledger EUR --name order-1`; `--hold 7d` only reserves it"))
}

/// The words up to the command's first own option, without `help` and the global options.
fn command_words(words: &[impl AsRef<str>]) -> Vec<&str> {
    let globals = Globals::augment_args(clap::Command::new("drachma"));
    let is_global = |name: &str| globals.get_arguments().any(|option| option.get_long() == Some(name));
    let mut found = Vec::new();
    let mut words = words.iter().map(|word| word.as_ref());
    while let Some(word) = words.next() {
        match word.strip_prefix("--") {
            // Every global option takes a value.
            Some(name) if is_global(name) => {
                words.next();
            }
            Some(option) if option.split_once('=').is_some_and(|(name, _)| is_global(name)) => {}
            Some(_) => break,
            None if word == "help" => {}
            None => found.push(word),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::command_tree;

    fn answer(line: &str) -> Option<String> {
        let words: Vec<&str> = line.split(' ').collect();
        check(&words).err().map(|failure| failure.message)
    }

    #[test]
    fn every_new_name_exists_and_no_former_one() {
        let mut tree = command_tree();
        tree.build();
        let exists = |path: &str| match path.strip_prefix("--") {
            Some(name) => tree.get_arguments().any(|option| option.get_long() == Some(name)),
            None => path.split(' ').try_fold(&tree, |command, word| command.find_subcommand(word)).is_some(),
        };
        for (former, present) in RENAMED {
            assert!(!exists(former), "{former}");
            for path in *present {
                assert!(exists(path.trim_end_matches(" FILE")), "{path}");
            }
        }
    }

    #[test]
    fn a_former_name_is_found_behind_options_and_help() {
        for line in ["health", "help health", "health --help", "--config a --output=json health --ignore disk_low"] {
            assert_eq!(answer(line).as_deref(), Some("`health` is now `cluster health`"), "{line}");
        }
        assert_eq!(answer("lookup a").as_deref(), Some("`lookup` is now `txn show` or `txn cancel`"));
        assert_eq!(answer("transfer help void").as_deref(), Some("`transfer void` is now `txn release`"));
        assert_eq!(answer("txn a.jsonl").as_deref(), Some("`txn FILE` is now `txn run FILE`"));
        assert_eq!(answer("txn list --effective").as_deref(), Some("`--effective` is now `--dates effective`"));
    }

    #[test]
    fn the_former_options_of_transfer_point_to_pay() {
        for line in ["transfer a b 1.00 --ledger EUR", "transfer --name=n 1 2 3", "transfer 1 2 3 --id 5 --pending"] {
            assert!(answer(line).is_some_and(|message| message.contains("use `pay`")), "{line}");
        }
    }

    #[test]
    fn values_are_not_mistaken_for_former_names() {
        for line in ["--data disk status", "kv get health", "transfer --session list 1 2 3", "txn run a.csv", "txn"] {
            assert_eq!(answer(line), None, "{line}");
        }
    }
}
