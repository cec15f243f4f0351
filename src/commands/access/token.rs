//! `drachma access token`: creates, lists and revokes bearer tokens for the HTTP API.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use drachma_formats::units;
use drachma_protocol::model::UserName;
use drachma_tls::{AccessText, Denial, Directory, Expiry, Token, TokenHash};

use crate::cli::block_on;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::grants::{RightsArgs, warn_of_shared_names};
use crate::cli::output::{self, Cell, Format};
use crate::cli::users::{self, UserStore};

/// `drachma access token`.
#[derive(Args, Clone, Debug)]
pub(crate) struct TokenArgs {
    /// Directory with access.toml [default: from the configuration]
    #[arg(long, global = true, value_name = "DIR", value_parser = crate::cli::files::local())]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum TokenCommand {
    /// Print a new token for a user; with --role, add the user first
    #[command(
        after_help = "The token is shown only once: only its hash is kept. A user may have several, for rotation."
    )]
    Create {
        /// Lower-case letters, digits and hyphens
        user: UserName,
        /// A lifetime such as `90d`, or a time such as `2027-03-01T00:00:00Z` [default: never]
        #[arg(long, value_name = "WHEN", value_parser = expiry)]
        expires: Option<Expiry>,
        #[command(flatten)]
        rights: RightsArgs,
    },
    /// List the ids of all tokens, and when they expire
    List,
    /// Revoke a token
    Revoke {
        /// Its id from `access token list`, or the token itself
        id: String,
    },
}

/// Runs an `access token` command.
///
/// # Errors
/// Exit status 2 if `access.toml` is unusable, or there is no such user or token. 1 if the change is refused, and 3 if
/// the placement group is down.
pub(crate) fn token(args: TokenArgs, globals: &Globals) -> Outcome {
    let (_, directory) = users::directory(args.dir, globals)?;
    block_on(async {
        match args.command {
            TokenCommand::Create { user, expires, rights } => {
                let token = Token::generate().ok_or_else(|| Failure::usage("the system has no random numbers"))?;
                create(&directory, user, token, expires, rights, globals).await
            }
            TokenCommand::List => {
                let users = UserStore::find(&directory, globals).await?.read().await?;
                let mut rows = Vec::new();
                for (user, hash) in users.access().tokens() {
                    let expiry = users.access().expiry(hash);
                    let state = match expiry {
                        Some(expiry) if expiry.has_passed() => "expired",
                        _ if users.access().is_due(hash) => "due",
                        _ => "valid",
                    };
                    rows.push([row((user, hash)), vec![Cell::text(state), Cell::maybe(expiry)]].concat());
                }
                output::print(globals.output, &["user", "id", "state", "expires"], &rows)?;
                Ok(Exit::Done)
            }
            TokenCommand::Revoke { id } => revoke(&directory, &id, globals).await,
        }
    })
}

fn expiry(text: &str) -> Result<Expiry, String> {
    let expiry = match units::parse(text) {
        Ok(lifetime) => Expiry::after(lifetime).ok_or("this lifetime ends after the year 9999")?,
        Err(_) => text.parse::<Expiry>().map_err(|form| format!("expected a lifetime such as `90d`, or {form}"))?,
    };
    if expiry.has_passed() { Err(format!("{expiry} has already passed")) } else { Ok(expiry) }
}

fn row((user, hash): (UserName, TokenHash)) -> Vec<Cell> {
    vec![Cell::text(user), Cell::text(hash.id())]
}

async fn create(
    directory: &Directory,
    user: UserName,
    token: Token,
    expires: Option<Expiry>,
    rights: RightsArgs,
    globals: &Globals,
) -> Outcome {
    let new = rights.user(&user, directory, globals).await?;
    let users = UserStore::find(directory, globals).await?;
    let changed = users.change(|users, _| {
        new.iter().try_for_each(|new| users.add_user(new, "add a token"))?;
        users.add_token(&user, token.digest(), expires)
    });
    let changed = changed.await?;
    match globals.output {
        // Print only the token, for `TOKEN=$(drachma access token create shop)`.
        Format::Table => output::line(token.as_str())?,
        Format::Json => {
            let row = [row((user.clone(), token.digest())), vec![Cell::text(token.as_str())]].concat();
            output::print(globals.output, &["user", "id", "token"], &[row])?;
        }
    }
    let exit = users.report_change(&format!("Added token {} of {user} to", token.digest().id()), &changed).await;
    if new.is_some() {
        warn_of_shared_names(&changed.users);
    }
    exit
}

async fn revoke(directory: &Directory, id: &str, globals: &Globals) -> Outcome {
    let admin = users::connect_for_list(directory, globals).await?;
    let survey = users::survey(&admin).await?;
    // Search every node's list, because the token may be gone from the newest one and still valid on a stale node.
    let (user, hash) = users::lists(&survey, directory).find_map(|list| list.find_token(id)).ok_or_else(|| {
        Failure::usage("no such token on any node that responds").hint("`drachma access token list` shows the ids")
    })?;
    let remove = |users: &mut AccessText| users.revoke_token(hash);
    let exit = users::revoke(&admin, directory, &Denial::Token(hash.id()), remove).await?;
    output::print(globals.output, &["user", "revoked"], &[row((user, hash))])?;
    Ok(exit)
}
