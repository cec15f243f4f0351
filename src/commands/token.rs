//! `drachma token`: creates, lists and revokes bearer tokens for the HTTP API. It edits `access.toml`, and needs a running
//! cluster only to look up the names of ledgers.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use drachma_protocol::model::UserName;
use drachma_tls::{Directory, TokenHash};

use super::cert::{RightsArgs, warn_of_shared_names};
use super::{data_dir, settings};
use crate::exit::{Exit, Outcome};
use crate::globals::Globals;
use crate::local::tls;
use crate::output::{self, Cell, Format};

/// `drachma token`.
#[derive(Args, Clone, Debug)]
pub struct TokenArgs {
    /// Directory with access.toml [default: from the configuration]
    #[arg(long, global = true, value_name = "DIR", value_parser = crate::files::local())]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum TokenCommand {
    /// Print a new token for a user; with --role, add the user first
    #[command(
        after_help = "The token is shown only once: access.toml keeps its hash. A user may have several, for rotation."
    )]
    Create {
        /// Lower-case letters, digits and hyphens
        user: UserName,
        #[command(flatten)]
        rights: RightsArgs,
        /// Also accept the forms in which a missing member or the amount "all" means everything, and any effective date. Only
        /// for programs that were written for version 0.2.0
        #[arg(long)]
        lenient: bool,
    },
    /// List the ids of all tokens
    List,
    /// Remove a token from access.toml
    Revoke {
        /// Its id from `token list`, or the token itself
        id: String,
    },
}

/// Runs a `token` command.
///
/// # Errors
/// Exit status 2 if `access.toml` is unusable, or lacks the user or token.
pub fn token(args: TokenArgs, globals: &Globals) -> Outcome {
    let mut settings = settings(globals)?;
    if args.dir.is_some() {
        settings = settings.with_tls_dir(args.dir);
    }
    let (directory, format) = (tls::directory(&settings, &data_dir(globals, &settings)), globals.output);
    let row = |(user, hash): (UserName, TokenHash)| vec![Cell::text(user), Cell::text(hash.id())];
    match args.command {
        TokenCommand::Create { user, rights, lenient } => {
            let new = rights.user(&user, &directory, globals)?;
            let token = directory.add_token(&user, new.as_ref(), lenient)?;
            match format {
                // Alone, for `TOKEN=$(drachma token create shop)`.
                Format::Table => output::line(token.as_str())?,
                Format::Json => {
                    let row = [row((user.clone(), token.digest())), vec![Cell::text(token.as_str())]].concat();
                    output::print(format, &["user", "id", "token"], &[row])?;
                }
            }
            advise(&format!("Added token {} of {user} to", token.digest().id()), &directory, format);
            if new.is_some() {
                warn_of_shared_names(&directory);
            }
        }
        TokenCommand::List => {
            let rows: Vec<_> = directory.read_access()?.1.tokens().map(row).collect();
            output::print(format, &["user", "id"], &rows)?;
        }
        TokenCommand::Revoke { id } => {
            output::print(format, &["user", "revoked"], &[row(directory.revoke_token(&id)?)])?;
            advise("Removed it from", &directory, format);
        }
    }
    Ok(Exit::Done)
}

fn advise(change: &str, directory: &Directory, format: Format) {
    if format == Format::Table {
        let file = directory.access();
        output::remark(format!(
            "{change} {}; copy that to nodes on other machines. Nodes read it within two seconds",
            file.display()
        ));
    }
}
